//! INVALIDATE, which deletes keys by tag or prefix. The `keyspace` crate implements the deletion as *bans*, which hide
//! the keys at once and free them in the background.

use interface::spec::{Spec, category, flag};
use interface::{Call, CommandError};
use item::Ban;
use keyspace::tag_of;
use protocol::Reply;

use crate::dispatch::{Cache, ClusterWide, Job, Outcome};

/// The most tags or prefixes in one INVALIDATE. The limit exists because the command pauses all cores while it runs.
const NAMES_MAX: usize = 1024;
const _: () = assert!(NAMES_MAX == 1024, "the error text states this limit");

pub(crate) const INVALIDATE: Spec = Spec {
    name: "invalidate",
    arity: -3,
    syntax: "<kind: TAG | PREFIX> name [name ...]",
    flags: flag::WRITE | flag::BORROWS_ALL | flag::NOSCRIPT | flag::NO_MULTI,
    categories: category::KEYSPACE | category::DANGEROUS,
    group: "generic",
    summary: "Deletes all keys in the database with any of these tags or prefixes, on all nodes.",
    complexity: "O(N) where N is the number of names. Memory is reclaimed in the background.",
    ..Spec::PLAIN
};

pub(crate) fn invalidate(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let words: Vec<&[u8]> = call.request.args().iter().map(|arg| arg.bytes()).collect();
    let (is_tag, names) = (words[1].eq_ignore_ascii_case(b"tag"), &words[2..]);
    if !is_tag && !words[1].eq_ignore_ascii_case(b"prefix") {
        return Err(CommandError::SYNTAX);
    }
    if names.len() > NAMES_MAX {
        return Err(CommandError::text("ERR too many names; invalidate 1024 at a time"));
    }
    if !is_tag && names.iter().any(|name| name.is_empty()) {
        return Err(CommandError::text("ERR the prefix is empty; FLUSHDB removes all keys"));
    }
    for name in names {
        cache.shards.ban(call.keyspace, if is_tag { Ban::Tag(tag_of(name)) } else { Ban::Prefix(name) });
    }
    cache.shards.propagate_pinion_command(call.keyspace, &words);
    match cache.cluster.membership.as_ref().filter(|_| !cache.is_replicated(call)) {
        None => reply.ok(),
        Some(it) if cache.clients.get(call.client).is_peer => reply.integer(it.cluster_state.view.epoch() as i64),
        Some(_) => return Ok(Outcome::Job(Box::new(Job::event(ClusterWide::begin(cache, call))))),
    }
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn invalidating_a_tag_deletes_existing_keys_but_not_later_ones() {
        check(&[
            ("SET a 1 TAG t TAG u EX 100", "+OK"),
            ("SET b 1 TAG u", "+OK"),
            ("HSET h f 1", ":1"),
            ("TAG h t", ":1"),
            ("TAG missing t", ":0"),
            ("INVALIDATE TAG t", "+OK"),
            ("MGET a b", "[nil '1']"),
            ("HSET h g 2", ":1"),
            ("HGETALL h", "['g' '2']"),
            ("SET a 2 NX TAG t", "+OK"),
            ("TAG b t", ":1"),
            ("MGET a b", "['2' '1']"),
            ("INVALIDATE TAG x t", "+OK"),
            ("EXISTS a b h", ":1"),
        ]);
    }

    #[test]
    fn tags_survive_modification_but_not_overwrite() {
        let kept =
            ["INCR k", "APPEND k 123456789", "INCRBYFLOAT k 0.5", "SETRANGE k 99 x", "EXPIRE k 99", "RENAME k l"];
        let cases = kept.map(|command| (command, ":0")).into_iter();
        for (command, left) in cases.chain([("COPY k l", ":0"), ("SET k 2", ":1")]) {
            check(&[("SET k 1 TAG t", "+OK"), (command, "..."), ("INVALIDATE TAG t", "+OK"), ("EXISTS k l", left)]);
        }
    }

    #[test]
    fn invalidating_a_prefix_affects_one_database() {
        check(&[
            ("MSET user:1 a user: b use c", "+OK"),
            ("COPY user:1 user:1 DB 1", ":1"),
            ("WATCH user:1", "+OK"),
            ("INVALIDATE PREFIX user:", "+OK"),
            ("MULTI", "+OK"),
            ("EXEC", "nil"),
            ("MGET user:1 user: use", "[nil nil 'c']"),
            ("KEYS *", "['use']"),
            ("MEMORY USAGE user:1", "nil"),
            ("SELECT 1", "+OK"),
            ("GET user:1", "'a'"),
            ("INVALIDATE PREFIX ''", "-ERR the prefix is empty; FLUSHDB removes all keys"),
            ("INVALIDATE KEY k", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_snapshot_keeps_tags_and_omits_invalidated_keys() {
        let mut rig = Rig::with(&[("enable-debug-command", "yes")]).in_memory();
        rig.check(&[("SET a 1 TAG t", "+OK"), ("VSET b 1 VER 7 TAG u", "+OK"), ("INVALIDATE TAG t", "+OK")]);
        rig.check(&[("DEBUG RELOAD", "+OK"), ("DBSIZE", ":1"), ("VGET b", "['1' :7]"), ("INVALIDATE TAG u", "+OK")]);
        (0..100).for_each(|_| rig.maintain());
        rig.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn too_many_tags_change_nothing() {
        let tag = format!("TAG k {}", (0..32).map(|tag| tag.to_string()).collect::<Vec<_>>().join(" "));
        let error = "-ERR a key can have at most 31 tags";
        check(&[("SET k 1", "+OK"), (&tag, error), ("INVALIDATE TAG 0", "+OK"), ("GET k", "'1'")]);
    }
}
