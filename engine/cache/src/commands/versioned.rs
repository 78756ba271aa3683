//! VGET, VSET and VDEL, which add versions and leases for clients that fill the cache themselves.
//!
//! ```text
//! VGET LEASE -> [value, version, token, stale]     with a token: fetch the value, then VSET it with the token
//!                                                  no value and no token: another client is filling it; retry
//! ```

use data::keys::tag::add_tag;
use data::string::set::ExpiryOption;
use data::string::{GET, reply_text};
use interface::spec::{ACCESS_DELETE, ACCESS_UPDATE, Keys, Spec, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found, Text, value_of};
use item::{Fields, Key, Marks};
use keyspace::{Change, ItemCopy, TOMBSTONE_MS};
use l1::Put;
use protocol::Reply;

use crate::dispatch::{Cache, Outcome, Queue};
use crate::origins::LeaseHolder;

const _: () = assert!(TOMBSTONE_MS == 60_000, "an error text states this limit");

/// The options of VGET.
#[derive(Default)]
struct LeaseOptions {
    lease_ms: u64,
    /// A value that expires within this time is due for a refresh.
    refresh_ms: u64,
    is_nowait: bool,
}

pub(crate) const VGET: Spec = Spec {
    name: "vget",
    arity: -2,
    syntax: "key [LEASE milliseconds] [REFRESH milliseconds] [NOWAIT]",
    flags: flag::READONLY | flag::FAST,
    summary: "Returns a value and its version. With LEASE, one client fills a missing key while others wait.",
    ..GET
};

pub(crate) fn vget(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (key, now_ms, start) = (call.key(), cache.now.unix_ms, reply.mark());
    let options = (call.len() > 2).then(|| LeaseOptions::parse(call)).transpose()?;
    let text = cache.read(&key).string()?;
    let Some(options) = options else {
        match text {
            Some(_) => reply_versioned(text, 2, reply),
            None => reply.null(),
        }
        return Ok(Outcome::Done);
    };
    reply_versioned(text, 4, reply);
    let (is_missing, is_stale) = (text.is_none(), text.is_some_and(|text| text.record.marks().is_stale));
    let is_due =
        text.and_then(|text| text.record.expires_at_ms()).is_some_and(|at_ms| at_ms - now_ms < options.refresh_ms);
    // Grant no lease to a client that has already waited for a fill and now reads a temporary copy of its result, nor
    // for a key that the server itself fetches from an origin.
    let may_lease = !cache.shards.has_overlay() && !cache.flights.has_origin(&cache.clients, call.client, key.bytes);
    let mut token = None;
    if may_lease && (is_missing || is_stale || is_due) {
        let holder = cache.shards.lease(&key, &[]).and_then(|lease| lease.holder.downcast_ref::<LeaseHolder>());
        match holder.map(|LeaseHolder(flight)| flight.clone()) {
            Some(mut flight) if is_missing && !options.is_nowait && cache.may_block() => {
                if flight.has_completed() {
                    // The clients that waited for this lease have timed out. Give it a new flight, on which later
                    // clients can wait.
                    let holder = LeaseHolder::client(&key);
                    flight = holder.0.clone();
                    cache.shards.set_lease_holder(&key, Box::new(holder));
                }
                reply.rewind(start);
                return Ok(Outcome::queued(Queue::Origin(cache.flights.watch(cache.now, &flight))));
            }
            Some(_) => {}
            None => token = Some(grant(cache, &key, now_ms + options.lease_ms)?),
        }
    }
    reply_number(token, reply);
    reply.integer(is_stale.into());
    Ok(Outcome::Done)
}

fn grant(dataset: &mut Dataset, key: &Key<'_>, until_ms: u64) -> Result<u64, CommandError> {
    if dataset.is_replica() {
        return Err(CommandError::text("READONLY a replica cannot grant leases; use its primary"));
    }
    if dataset.shards.has_many_leases(key) {
        return Err(CommandError::text("TRYAGAIN too many outstanding leases; fill their keys or use shorter leases"));
    }
    Ok(dataset.shards.grant_lease(key, until_ms, Box::new(LeaseHolder::client(key))))
}

pub(crate) const VSET: Spec = Spec {
    name: "vset",
    arity: -3,
    syntax: "key value [VER version/integer] [LEASE token/integer] \
             [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds] \
             [TAG tag [TAG tag ...]]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_UPDATE),
    summary: "Sets a key unless it has had a higher version or the lease was revoked.",
    ..GET
};

pub(crate) fn vset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, now_ms) = (call.key(), dataset.now.unix_ms);
    let (mut version, mut token, mut tags, mut expiry) = (None, None, Vec::new(), ExpiryOption::default());
    let mut rest = call.args_from(3).iter().map(|arg| arg.bytes());
    while let Some(option) = rest.next() {
        if option.eq_ignore_ascii_case(b"ver") && version.is_none() {
            version = Some(parse_u64(rest.next())?);
        } else if option.eq_ignore_ascii_case(b"lease") && token.is_none() {
            token = Some(parse_u64(rest.next())?);
        } else if option.eq_ignore_ascii_case(b"tag") {
            add_tag(&mut tags, rest.next().ok_or(CommandError::SYNTAX)?)?;
        } else if !expiry.take(option, &mut rest, b"") || expiry.has_keyword {
            return Err(CommandError::SYNTAX);
        }
    }
    version.or(token).ok_or(CommandError::text("ERR VSET needs VER, LEASE or both"))?;
    let expires_at_ms = expiry.resolve(call, now_ms)?;
    let is_revoked = token.is_some() && dataset.shards.lease(&key, &tags).map(|lease| lease.token) != token;
    let is_old = version.is_some_and(|version| version < dataset.shards.version_min(&key, token.is_some()));
    if is_old || is_revoked {
        // Wake the clients that wait on this lease, so that they retry.
        dataset.shards.end_lease_if(&key, |lease| Some(lease.token) == token);
        reply.null();
        return Ok(());
    }
    let lease = dataset.shards.end_lease_if(&key, |_| true);
    let block = Marks { version, tags: &tags, ..Marks::default() }.write(&mut dataset.scratch);
    let put = Put { value: value_of(call.request.args()[2]), fields: Fields { block, ..Fields::until(expires_at_ms) } };
    dataset.shards.commit(Change::Put { key, put })?;
    if let Some(holder) = lease.as_ref().and_then(|lease| lease.holder.downcast_ref::<LeaseHolder>()) {
        holder.deliver(|| dataset.shards.peek(&key).map(|item| ItemCopy::new(&key, item.value, item.record.fields())));
    }
    reply.ok();
    Ok(())
}

pub(crate) const VDEL: Spec = Spec {
    name: "vdel",
    arity: -4,
    syntax: "key VER version/integer [STALE milliseconds]",
    flags: flag::WRITE | flag::FAST | flag::ONLY_EXPIRES,
    keys: Keys::one(ACCESS_DELETE),
    summary: "Deletes a key unless it has a higher version, and rejects lower versions afterwards.",
    ..GET
};

pub(crate) fn vdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let is = |at: usize, word: &[u8]| call.arg(at).eq_ignore_ascii_case(word);
    let stale_ms = match call.len() {
        4 if is(2, b"ver") => 0,
        6 if is(2, b"ver") && is(4, b"stale") => parse_u64(Some(call.arg(5)))?,
        _ => return Err(CommandError::SYNTAX),
    };
    let (key, version, now_ms) = (call.key(), parse_u64(Some(call.arg(3)))?, dataset.now.unix_ms);
    let old = dataset.shards.peek_stored(&key).map(|item| item.record);
    let (exists, marks) = (old.is_some(), old.map(item::Record::marks).unwrap_or_default());
    if marks.version > Some(version) {
        reply.integer(0);
        return Ok(());
    }
    if exists && stale_ms > 0 {
        let stale_until_ms = now_ms + stale_ms.min(TOMBSTONE_MS);
        let at_ms = old.and_then(item::Record::expires_at_ms).map_or(stale_until_ms, |at_ms| at_ms.min(stale_until_ms));
        let block = Marks { is_stale: true, is_claimed: false, ..marks }.write(&mut dataset.scratch);
        dataset.shards.commit(Change::Mark { key, block })?;
        // Assign a new CAS value. memcached clients use it as their lease, so this rejects any fill that started
        // earlier.
        let cas = dataset.shards.next_cas(key.place.slot);
        dataset.commit(Change::SetCas { key, cas })?;
        // Skip the expiry time on a replica, where commands from the primary run with `now_ms` 0. The primary
        // propagates it separately.
        if now_ms > 0 {
            dataset.commit(Change::Expire { key, at_ms: Some(at_ms) })?;
        }
    } else {
        dataset.commit(Change::Remove { key })?;
    }
    dataset.shards.add_tombstone(&key, version);
    if dataset.shards.observers.is_journaled() {
        let words: Vec<&[u8]> = call.request.args().iter().map(|arg| arg.bytes()).collect();
        dataset.shards.propagate_pinion_command(key.keyspace, &words);
    }
    reply.integer(exists.into());
    Ok(())
}

impl LeaseOptions {
    fn parse(call: &Call<'_>) -> Result<LeaseOptions, CommandError> {
        let (mut options, mut rest) = (LeaseOptions::default(), call.args_from(2).iter().map(|arg| arg.bytes()));
        while let Some(option) = rest.next() {
            if option.eq_ignore_ascii_case(b"lease") {
                options.lease_ms = parse_u64(rest.next())?;
            } else if option.eq_ignore_ascii_case(b"refresh") {
                options.refresh_ms = parse_u64(rest.next())?;
            } else if option.eq_ignore_ascii_case(b"nowait") {
                options.is_nowait = true;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        let is_lease = (1..=TOMBSTONE_MS).contains(&options.lease_ms);
        is_lease
            .then_some(options)
            .ok_or(CommandError::text("ERR LEASE is required and must be 1 to 60000 milliseconds"))
    }
}

/// Parses an option's non-negative integer value.
fn parse_u64(word: Option<&[u8]>) -> Result<u64, CommandError> {
    let number = number::parse(word.ok_or(CommandError::SYNTAX)?);
    number.and_then(|number| u64::try_from(number).ok()).ok_or(CommandError::NOT_INTEGER)
}

/// Starts an array of `length` elements with the value and its version.
fn reply_versioned(text: Option<Text<'_>>, length: usize, reply: &mut Reply<'_>) {
    reply.array(length);
    match &text {
        Some(text) => reply_text(reply, text),
        None => reply.null(),
    }
    reply_number(text.and_then(|text| text.record.marks().version), reply);
}

fn reply_number(number: Option<u64>, reply: &mut Reply<'_>) {
    match number {
        Some(number) => reply.integer(number as i64),
        None => reply.null(),
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, START_MS, check};

    use super::*;

    /// The token of a shard's first lease.
    const TOKEN: u64 = START_MS << 10;

    #[test]
    fn an_older_version_is_rejected_after_any_kind_of_deletion() {
        for command in ["PING", "DEL k", "SET k plain", "RENAME k l", "VDEL k VER 5", "INVALIDATE TAG t", "PEXPIRE k 1"]
        {
            let mut rig = Rig::new();
            rig.check(&[
                ("VGET k", "nil"),
                ("VSET k new VER 5 TAG t", "+OK"),
                ("VGET k", "['new' :5]"),
                (command, "..."),
            ]);
            rig.advance_ms(2);
            rig.check(&[("VSET k old VER 4", "nil")]);
            (0..100).for_each(|_| rig.maintain());
            rig.check(&[("VSET k old VER 4", "nil"), ("VSET k new VER 5", "+OK"), ("GET k", "'new'")]);
        }
    }

    #[test]
    fn vdel_spares_a_newer_version_and_is_remembered_for_a_minute() {
        let mut rig = Rig::new();
        rig.check(&[("VSET k v VER 5", "+OK"), ("VDEL k VER 4", ":0"), ("VDEL k VER 9", ":1"), ("VDEL k VER 7", ":0")]);
        rig.advance_ms(TOMBSTONE_MS - 1);
        rig.maintain();
        rig.check(&[("VSET k v VER 8", "nil")]);
        rig.advance_ms(1);
        rig.maintain();
        rig.check(&[("VSET k v VER 8", "+OK"), ("DEL k", ":1"), ("FLUSHALL", "+OK"), ("VSET k v VER 1", "+OK")]);
    }

    #[test]
    fn older_versions_are_rejected_even_when_evictions_exceed_the_tombstones() {
        let mut rig = Rig::with(&[("maxmemory", "16777216"), ("maxmemory-policy", "allkeys-lru")]);
        let value = "v".repeat(1000);
        (0..40_000).for_each(|key| assert_eq!(rig.run(&format!("VSET {key} {value} VER 5")), "+OK"));
        assert!(rig.cache().shards.removal_counts().evicted > 20_000);
        (0..40_000).for_each(|key| assert_eq!(rig.run(&format!("VSET {key} old VER 4")), "nil", "{key}"));
    }

    #[test]
    fn invalidating_a_key_revokes_its_lease() {
        let (granted, fill) = (format!("[nil nil :{TOKEN} :0]"), format!("VSET k v LEASE {TOKEN} TAG t"));
        let voiding = ["DEL k", "SET k w", "VDEL k VER 0", "FLUSHDB", "INVALIDATE TAG t", "INVALIDATE PREFIX k"];
        let harmless = ["DEL l", "INVALIDATE TAG u", "INVALIDATE PREFIX kk", "VSET k w LEASE 1"];
        for (command, reply) in voiding.map(|it| (it, "nil")).into_iter().chain(harmless.map(|it| (it, "+OK"))) {
            let mut rig = Rig::new();
            rig.check(&[
                ("VGET k LEASE 100", &granted),
                ("VGET k LEASE 100 NOWAIT", "[nil nil nil :0]"),
                (command, "..."),
            ]);
            (0..100).for_each(|_| rig.maintain());
            rig.check(&[(&fill, reply), (&fill, "nil")]);
        }
        let mut rig = Rig::new();
        rig.check(&[("VGET k LEASE 100", &granted)]);
        rig.advance_ms(100);
        rig.check(&[(&fill, "nil")]);
    }

    #[test]
    fn one_client_refreshes_while_the_others_get_the_old_value() {
        check(&[
            ("VSET k old VER 1 PX 90000", "+OK"),
            ("VGET k LEASE 100 REFRESH 500", "['old' :1 nil :0]"),
            ("VGET k LEASE 100 REFRESH 95000", &format!("['old' :1 :{TOKEN} :0]")),
            ("VDEL k VER 2 STALE 50000", ":1"),
            ("PTTL k", ":50000"),
            ("VGET k LEASE 100", &format!("['old' :1 :{} :1]", TOKEN + 1)),
            ("VGET k LEASE 100", "['old' :1 nil :1]"),
            (&format!("VSET k new VER 2 LEASE {}", TOKEN + 1), "+OK"),
            ("VGET k LEASE 100", "['new' :2 nil :0]"),
        ]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        check(&[
            ("VSET k v EX 10", "-ERR VSET needs VER, LEASE or both"),
            ("VSET k v VER -1", "-ERR value is not an integer or out of range"),
            ("VSET k v VER 1 TAG", "-ERR syntax error"),
            ("VSET k v VER 1 ''", "-ERR syntax error"),
            ("VSET k v VER 1 EX 0", "-ERR invalid expire time in 'vset' command"),
            ("VGET k NOWAIT", "-ERR LEASE is required and must be 1 to 60000 milliseconds"),
            ("VDEL k VER 1 STALE", "-ERR syntax error"),
        ]);
    }
}
