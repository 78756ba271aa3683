//! What each command of the table tells the eviction policies about its keys.

use std::collections::BTreeSet;

use interface::Module;
use interface::spec::{Command, Spec, flag, syntax};
use rig::Rig;

/// The commands that do not count as an access in Redis, and the one with which a migration reads a key.
const UNCOUNTED: [&str; 10] =
    ["exists", "type", "ttl", "pttl", "expiretime", "pexpiretime", "object", "memory", "watch", "pinion export"];
const KEYS: [&str; 3] = ["a", "b", "c"];
/// How to make a value of each type under the key `k`.
const VALUES: [&[&str]; 7] = [
    &["SET k 1"],
    &["PFADD k 1"],
    &["HSET k 1 1 2 2"],
    &["RPUSH k 1 2 3"],
    &["SADD k 1 2"],
    &["ZADD k 1 1 2 2"],
    &["XADD k 1 1 1", "XGROUP CREATE k 1 0"],
];

/// A key's access count and value.
fn state(rig: &mut Rig, name: &str) -> Option<(u8, Vec<u8>)> {
    let shards = &rig.cache().shards;
    let item = shards.peek(&shards.key_of(shards.keyspace(0), name.as_bytes()))?;
    let mut value = Vec::from(item.record.expires_at_ms().unwrap_or(0).to_le_bytes());
    cache::rdb::write(&item, 0, &mut value);
    Some((item.frequency, value))
}

/// Each command with keys, with its required arguments, and also with each condition that it may take.
fn examples() -> Vec<(&'static Spec, Vec<&'static str>)> {
    let mut examples = Vec::new();
    for spec in Command::all().iter().map(|command| command.spec()).filter(|spec| !spec.keys.is_empty()) {
        let mut keys = KEYS.into_iter().cycle();
        let words = syntax::example(spec, &mut |argument| match argument.kind {
            syntax::Kind::Key => keys.next(),
            _ => Module::of(spec)?.sample.values(argument.name).first().copied(),
        });
        for condition in ["NX", "XX", "GT"].into_iter().filter(|it| spec.syntax.contains(it)) {
            examples.extend((2..=words.len()).map(|at| (spec, [&words[..at], &[condition], &words[at..]].concat())));
        }
        examples.push((spec, words));
    }
    examples
}

/// Runs every command with keys on unused values of every type. For each key that is still there afterwards,
/// `is_right` gets the command's name, whether it has changed the key, and whether it has counted an access.
fn check(policy: &str, is_right: impl Fn(&str, bool, bool) -> bool) {
    let mut rig = Rig::with(&[("maxmemory-policy", policy)]).alone().in_memory();
    let (mut wrong, mut checked) = (BTreeSet::new(), BTreeSet::new());
    let samples = interface::modules().iter().map(|module| (module.sample.create)("k", 3, 100));
    let values = VALUES.map(|all| Vec::from_iter(all.iter().map(|it| it.split(' ').map(str::to_owned).collect())));
    for requests in values.into_iter().chain(samples) {
        requests.iter().for_each(|words: &Vec<String>| _ = crate::modules::run(&mut rig, words));
        let payload = rig.bulk("DUMP k");
        for (spec, words) in examples() {
            if spec.group == "pubsub" || spec.flags & flag::BLOCKING != 0 && words[0].starts_with('x') {
                continue;
            }
            rig.reconnect();
            rig.run("FLUSHALL");
            KEYS.iter().for_each(|key| _ = rig.run_args(&[b"RESTORE", key.as_bytes(), b"0", &payload]));
            let before = state(&mut rig, "a").expect("the key exists");
            if rig.run(&words.join(" ")).starts_with('-') {
                continue;
            }
            checked.insert(spec.name);
            for (key, (count, value)) in
                KEYS.iter().filter(|key| words.contains(key)).filter_map(|key| Some((key, state(&mut rig, key)?)))
            {
                if !is_right(spec.name, value != before.1, count > before.0) {
                    wrong.insert(format!("{}: {key}", words.join(" ")));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(checked.len() >= 170, "only {} commands ran", checked.len());
}

#[test]
fn every_command_counts_as_an_access_where_it_does_in_redis() {
    check("allkeys-lfu", |name, _, is_counted| {
        is_counted != UNCOUNTED.iter().any(|it| name.replace('|', " ").starts_with(it))
    });
}

#[test]
fn only_changes_count_for_least_recently_modified() {
    let is_write =
        |name: &str| Command::all().iter().any(|it| it.spec().name == name && it.spec().flags & flag::WRITE != 0);
    check(
        "allkeys-lrm",
        |name, has_changed, is_counted| if has_changed { is_counted } else { !is_counted || is_write(name) },
    );
}
