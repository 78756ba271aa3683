//! The SSD tier with replicas, the AOF, snapshots, failovers and slot migration, on data larger than memory.

use std::path::Path;

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{RedisServer, Server, info_field, path_text, query, run, wait_for_field, wait_until, wait_until_loaded};

use crate::cluster::{Member, join, wait_for_voters};

/// About one and a half times the memory.
const KEYS: usize = 12_000;

/// A temporary directory under the target directory, because tmpfs may not support direct I/O.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

fn ssd_flags(directory: &Path) -> [&str; 12] {
    let path = path_text(directory);
    [
        // The buffers of four event loops leave too little of this memory for items.
        "--threads",
        "1",
        "--maxmemory",
        "40mb",
        "--l2-queue-us",
        "10000000",
        "--l2-path",
        path,
        "--l2-index-path",
        path,
        "--l2-size",
        "256mb",
    ]
}

fn start(directory: &Path, more: &[&str]) -> (Server, Connection) {
    Server::start_in(directory, &[&ssd_flags(directory)[..], more].concat())
}

fn value(key: usize, version: usize) -> String {
    format!("{key:05} {version} ").repeat(500)
}

/// Stores all keys, slowly enough that the disk takes them.
fn fill(client: &mut Connection) {
    let mut missing = Vec::from_iter(0..KEYS);
    wait_until("every key is stored", || {
        for keys in missing.chunks(100) {
            let mut pipe = redis::pipe();
            keys.iter().for_each(|key| _ = pipe.set(format!("key:{key}"), value(*key, 0)));
            pipe.exec(client).expect("SET");
        }
        missing = missing_keys(client, |_| Some(0));
        missing.len() < KEYS / 200
    });
    assert!(info_field(client, "l2_keys").parse::<usize>().unwrap() > KEYS / 4, "much of the data is on the SSD");
}

/// The keys that should exist and do not. The others must have the value of their version.
fn missing_keys(client: &mut Connection, version_of: impl Fn(usize) -> Option<usize>) -> Vec<usize> {
    let mut missing = Vec::new();
    for keys in Vec::from_iter(0..KEYS).chunks(50) {
        let mut pipe = redis::pipe();
        keys.iter().for_each(|key| _ = pipe.get(format!("key:{key}")));
        for (key, found) in keys.iter().zip(pipe.query::<Vec<Option<String>>>(client).expect("GET")) {
            let expected = version_of(*key).map(|version| value(*key, version));
            assert!(found.is_none() || found == expected, "key {key} has an old value");
            missing.extend((found != expected).then_some(*key));
        }
    }
    missing
}

/// The version of each key after `change`.
fn changed(key: usize) -> Option<usize> {
    [None, Some(1)].get(key % 50).copied().unwrap_or(Some(0))
}

/// Deletes some keys and overwrites others.
fn change(client: &mut Connection) {
    for key in (0..KEYS).step_by(50) {
        redis::pipe()
            .del(format!("key:{key}"))
            .set(format!("key:{}", key + 1), value(key + 1, 1))
            .exec(client)
            .unwrap();
    }
}

#[track_caller]
fn assert_nearly_all(client: &mut Connection, version_of: impl Fn(usize) -> Option<usize>) {
    let missing = missing_keys(client, version_of).len();
    assert!(missing <= KEYS / 50, "{missing} keys are missing: {}", run(client, "INFO l2"));
}

fn await_sync(primary: &mut Connection, replica: &mut Connection) {
    wait_for_field(replica, "master_link_status", "up");
    wait_for_field(replica, "l2_sync_in_progress", "0");
    wait_until("the replica has every write", || query::<usize>(primary, "WAIT 1 100") >= 1);
}

#[test]
fn small_cursors_and_memcached_dumps_cover_the_items_on_the_ssd() {
    let directory = directory();
    let (server, mut client) = start(directory.path(), &[]);
    fill(&mut client);
    let (keys, cursors) = crate::listings::iterate(&mut client, "SCAN _ COUNT 100");
    assert!(cursors.iter().all(|cursor| cursor.parse::<i32>().is_ok()), "{cursors:?}");
    let lines = crate::listings::dump(&server, "stats cachedump 1 0");
    let dumped = std::collections::BTreeSet::from_iter(lines.iter().filter_map(|line| line.split(' ').nth(1)));
    assert!(
        [keys.len(), dumped.len()].iter().all(|count| *count >= KEYS - KEYS / 50),
        "{} {}",
        keys.len(),
        dumped.len()
    );
}

#[test]
fn a_replica_gets_the_items_on_the_ssd_and_keeps_them_when_promoted() {
    let directories = [directory(), directory()];
    let (mut primary, mut client) = start(directories[0].path(), &["--l2-transfer-rate", "32mb"]);
    fill(&mut client);
    let (_replica, mut replica) =
        start(directories[1].path(), &["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_field(&mut replica, "master_link_status", "up");
    change(&mut client);
    await_sync(&mut client, &mut replica);
    assert_eq!(info_field(&mut client, "sync_full"), "1");
    assert_nearly_all(&mut replica, changed);
    wait_until("the replica's memory mirrors the primary's", || {
        info_field(&mut replica, "db0") == info_field(&mut client, "db0")
    });
    primary.kill();
    assert_eq!(run(&mut replica, "REPLICAOF NO ONE"), "ok");
    assert_nearly_all(&mut replica, changed);
}

#[test]
fn a_sync_ends_only_once_all_cores_have_sent_their_items() {
    let directories = [directory(), directory()];
    let (primary, mut client) = start(directories[0].path(), &["--threads", "2"]);
    fill(&mut client);
    let (_replica, mut replica) =
        start(directories[1].path(), &["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    await_sync(&mut client, &mut replica);
    wait_for_field(&mut client, "l2_sync_left_bytes", "0");
    assert_eq!(query::<usize>(&mut client, "WAIT 1 0"), 1);
    assert_nearly_all(&mut replica, |_| Some(0));
    assert_eq!(primary.stop().matches("the items on the SSD have been sent").count(), 1);
}

/// Such a primary does not propagate the deletion of a key that it lacks.
#[test]
fn a_replica_drops_its_ssd_items_for_a_primary_without_a_tier() {
    let directories = [directory(), directory()];
    let (mut primary, mut client) = start(directories[0].path(), &[]);
    let follow = ["--replicaof", &format!("127.0.0.1 {}", primary.port)];
    let (plain, (_tiered, mut replica)) = (Server::start(&follow), start(directories[1].path(), &follow));
    wait_until("both replicas are online", || query::<usize>(&mut client, "WAIT 2 100") == 2);
    ["SET k old", "PINION DEMOTE k", "SET other 1"].iter().for_each(|command| _ = run(&mut client, command));
    wait_until("both replicas have the writes", || query::<usize>(&mut client, "WAIT 2 100") == 2);
    wait_for_field(&mut replica, "l2_sync_in_progress", "0");
    assert_eq!((query(&mut replica, "GET k"), query(&mut plain.client(), "DBSIZE")), (Some("old".to_owned()), 1));
    primary.kill();
    let mut client = plain.client();
    assert_eq!(run(&mut client, "REPLICAOF NO ONE"), "ok");
    assert_eq!(run(&mut replica, &format!("REPLICAOF 127.0.0.1 {}", plain.port)), "ok");
    ["DEL k", "SET other 2"].iter().for_each(|command| _ = run(&mut client, command));
    await_sync(&mut client, &mut replica);
    assert_eq!(query::<Option<String>>(&mut replica, "GET k"), None);
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_replica_has_what_is_in_memory() {
    let directories = [directory(), directory(), directory()];
    let (primary, mut client) = start(directories[0].path(), &[]);
    let port = primary.port.to_string();
    let (_redis, mut redis) = RedisServer::start(directories[1].path(), &["--replicaof", "127.0.0.1", &port]);
    wait_for_field(&mut redis, "master_link_status", "up");
    ["SET a 1", "SET b 1", "PINION DEMOTE a", "PINION DEMOTE b"].iter().for_each(|it| _ = run(&mut client, it));
    // The items for this replica pass through the stream that Redis reads too.
    let (_replica, mut replica) = start(directories[2].path(), &["--replicaof", &format!("127.0.0.1 {port}")]);
    await_sync(&mut client, &mut replica);
    assert_eq!(query::<usize>(&mut client, "INCR b"), 2);
    wait_until("both replicas have the writes", || query::<usize>(&mut client, "WAIT 2 100") == 2);
    assert_eq!(query::<[Option<u8>; 2]>(&mut replica, "MGET a b"), [Some(1), Some(2)]);
    assert_eq!(query::<[Option<u8>; 2]>(&mut redis, "MGET a b"), [None, Some(2)]);
    assert_eq!(info_field(&mut redis, "unexpected_error_replies"), "0");
}

#[test]
fn the_aof_has_the_items_on_the_ssd() {
    let (directory, flags) = (directory(), ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let (mut server, mut client) = start(directory.path(), &[]);
    fill(&mut client);
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    change(&mut client);
    wait_until("the AOF has every write", || query::<[u8; 2]>(&mut client, "WAITAOF 1 0 100")[0] == 1);
    server.kill();
    let (server, mut client) = start(directory.path(), &flags);
    assert_nearly_all(&mut client, changed);
    server.stop();

    // A server without a tier does not log the deletion of keys that it lacks, so they must stay gone.
    let (mut server, mut client) = Server::start_in(directory.path(), &[&flags[..], &["--maxmemory", "64mb"]].concat());
    server.log_line("are dropped because l2-path is not set");
    (0..KEYS).step_by(10).for_each(|key| _ = run(&mut client, &format!("DEL key:{key}")));
    server.stop();
    let (_server, mut client) = start(directory.path(), &flags);
    missing_keys(&mut client, |key| changed(key).filter(|_| key % 10 != 0));
}

#[test]
fn a_snapshot_larger_than_memory_becomes_the_aof_within_the_limit() {
    let (directory, flags) = (directory(), ["--appendonly", "yes"]);
    let (server, mut client) = Server::start_in(directory.path(), &["--maxmemory", "128mb", "--save", "3600 1"]);
    (0..KEYS).for_each(|key| _ = client.set::<_, _, ()>(format!("key:{key}"), value(key, 0)));
    server.stop();
    let (mut server, mut client) = start(directory.path(), &flags);
    assert!(info_field(&mut client, "used_memory_peak").parse::<usize>().unwrap() <= 40 << 20);
    change(&mut client);
    assert_eq!(run(&mut client, "INVALIDATE PREFIX key:2"), "ok");
    wait_until("the AOF has every write", || query::<[u8; 2]>(&mut client, "WAITAOF 1 0 100")[0] == 1);
    server.kill();
    let (_server, mut client) = start(directory.path(), &flags);
    assert_nearly_all(&mut client, |key| changed(key).filter(|_| !key.to_string().starts_with('2')));
}

#[test]
fn failover_prefers_the_replica_that_has_all_items() {
    let directories = [directory(), directory(), directory()];
    let (primary, mut client) = start(directories[0].path(), &[]);
    let follow = ["--replicaof", &format!("127.0.0.1 {}", primary.port)];
    // Filled first, because the stream to a replica that lags could take all of this little memory.
    fill(&mut client);
    let (_complete, mut complete) = start(directories[1].path(), &follow);
    await_sync(&mut client, &mut complete);
    assert_eq!(run(&mut client, "CONFIG SET l2-transfer-rate 1mb"), "ok");
    let (_late, mut late) = start(directories[2].path(), &follow);
    wait_until("both replicas are online", || query::<usize>(&mut client, "WAIT 2 100") == 2);
    // Only the incomplete replica can catch up at first.
    assert_eq!(run(&mut complete, "CLIENT PAUSE 1000 ALL"), "ok");
    assert_eq!([run(&mut client, "SET k v"), run(&mut client, "FAILOVER")], ["ok", "ok"]);
    wait_for_field(&mut client, "role", "slave");
    wait_for_field(&mut client, "master_failover_state", "no-failover");
    assert_eq!([info_field(&mut complete, "role"), info_field(&mut late, "role")], ["master", "slave"]);
}

#[test]
fn a_snapshot_and_scan_include_the_ssd() {
    let (directories, flags) = ([directory(), directory()], ["--save", "3600 1", "--l2-snapshots", "yes"]);
    let (_server, mut client) = start(directories[0].path(), &flags);
    fill(&mut client);
    change(&mut client);
    let count = KEYS - KEYS / 50 - missing_keys(&mut client, changed).len();
    assert!(query::<usize>(&mut client, "DBSIZE").abs_diff(count) < 50);
    let mut scanned: Vec<String> = client.scan().unwrap().map(Result::unwrap).collect();
    let listed = query::<Vec<String>>(&mut client, "KEYS *");
    scanned.sort();
    scanned.dedup();
    assert!(scanned.len().abs_diff(count) < 50 && listed.len().abs_diff(count) < 50, "{} of {count}", scanned.len());

    assert_eq!(run(&mut client, "SAVE"), "ok");
    std::fs::copy(directories[0].path().join("dump.rdb"), directories[1].path().join("dump.rdb")).unwrap();
    let (_server, mut client) = start(directories[1].path(), &flags);
    assert_nearly_all(&mut client, changed);
}

#[test]
fn large_values_go_to_the_ssd_in_chunks() {
    const FILL: &str = "for i = 1, 20000 do
        redis.call('RPUSH', 'list', 'element:' .. i)
        redis.call('SADD', 'set', 'a-long-member:' .. i)
        redis.call('ZADD', 'zset', i / 7, 'member:' .. i)
        redis.call('HSET', 'hash', 'field:' .. i, 'value:' .. i)
        redis.call('XADD', 'stream', i .. '-1', 'text', 'abcdefghijklmnopqrstuvwxyz')
        redis.call('APPEND', 'string', 'a-part-of-the-text:' .. i)
    end";
    const NAMES: [&str; 6] = ["list", "set", "zset", "hash", "stream", "string"];
    let directories = [directory(), directory()];
    let (primary, mut client) = start(directories[0].path(), &["--enable-debug-command", "yes"]);
    redis::cmd("EVAL").arg(FILL).arg(0).exec(&mut client).unwrap();
    let digests = |client: &mut Connection| {
        NAMES.map(|name| {
            (run(client, &format!("OBJECT ENCODING {name}")), run(client, &format!("DEBUG DIGEST-VALUE {name}")))
        })
    };
    let expected = digests(&mut client);
    NAMES.iter().for_each(|name| assert_eq!(query::<u8>(&mut client, &format!("PINION DEMOTE {name}")), 1));
    wait_for_field(&mut client, "l2_admitted", "6");
    let follow = ["--enable-debug-command", "yes", "--replicaof", &format!("127.0.0.1 {}", primary.port)];
    let (_replica, mut replica) = start(directories[1].path(), &follow);
    await_sync(&mut client, &mut replica);
    assert_eq!(run(&mut replica, "REPLICAOF NO ONE"), "ok");
    for client in [&mut client, &mut replica] {
        assert_eq!((query(client, "DBSIZE"), info_field(client, "l2_keys")), (6, "6".to_owned()));
        assert_eq!(digests(client).map(|(_, digest)| digest), expected.clone().map(|(_, digest)| digest));
    }
}

/// Two cluster nodes with tiers. The first owns all slots and the data.
fn filled_pair() -> ([Member; 2], [TempDir; 2]) {
    let directories = [directory(), directory()];
    let members = directories.each_ref().map(|it| Member::start_with(&ssd_flags(it.path())));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    fill(&mut members[0].server.client());
    (members, directories)
}

#[test]
fn a_planned_failover_keeps_the_items_on_the_ssd() {
    let ([first, second], _directories) = filled_pair();
    assert_eq!(first.ask("CONFIG SET l2-transfer-rate 1mb"), "ok");
    assert_eq!(second.ask(&format!("CLUSTER REPLICATE {}", first.id())), "ok");
    wait_for_field(&mut second.server.client(), "master_link_status", "up");
    assert!(second.ask("CLUSTER FAILOVER").contains("still receiving the items"));
    assert_eq!(first.ask("CONFIG SET l2-transfer-rate 0"), "ok");
    change(&mut first.server.client());
    for (old, new) in [(&first, &second), (&second, &first)] {
        await_sync(&mut old.server.client(), &mut new.server.client());
        new.wait_for_reply("CLUSTER FAILOVER", |reply| reply == "ok");
        new.wait_for_reply("GET key:0", |reply| reply == "nil");
        wait_until_loaded(&mut old.server.client());
        assert_nearly_all(&mut new.server.client(), changed);
    }
}

#[test]
#[ignore = "slow"]
fn a_complete_replica_takes_over_with_the_newer_writes_of_an_incomplete_one() {
    let directories = [directory(), directory(), directory()];
    let mut members = directories.each_ref().map(|it| Member::start_with(&ssd_flags(it.path())));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    wait_for_voters(&members);
    let [primary, complete, late] = &mut members;
    let (mut client, follow) = (primary.server.client(), format!("CLUSTER REPLICATE {}", primary.id()));
    fill(&mut client);
    assert_eq!(complete.ask(&follow), "ok");
    await_sync(&mut client, &mut complete.server.client());
    assert_eq!([primary.ask("CONFIG SET l2-transfer-rate 1mb"), late.ask(&follow)], ["ok", "ok"]);
    wait_for_field(&mut late.server.client(), "master_link_status", "up");
    wait_until("both have a write", || {
        run(&mut client, "SET k old") == "ok" && run(&mut client, "WAIT 2 100") == "int(2)"
    });

    // Without its link, it finds no later write in its socket either.
    complete.server.freeze();
    assert_eq!(run(&mut client, "CLIENT KILL TYPE replica"), "int(2)");
    wait_for_field(&mut client, "sync_partial_ok", "1");
    assert_eq!([run(&mut client, "SET k new"), run(&mut client, "WAIT 1 0")], ["ok", "int(1)"]);
    primary.server.kill();
    complete.server.signal("-CONT");
    complete.wait_for_reply("GET k", |reply| reply.contains("new"));
    assert_nearly_all(&mut complete.server.client(), |_| Some(0));
    await_sync(&mut complete.server.client(), &mut late.server.client());
    let mut readonly = late.server.client();
    assert_eq!(run(&mut readonly, "READONLY"), "ok");
    assert_nearly_all(&mut readonly, |_| Some(0));
}

#[test]
#[ignore = "slow"]
fn a_migration_carries_the_items_on_the_ssd_with_their_changes() {
    let ([source, target], _directories) = filled_pair();
    assert_eq!(source.ask("CONFIG SET l2-transfer-rate 4mb"), "ok");
    assert_eq!(source.ask(&format!("PINION MOVE-SLOTS {} 0 16383", target.id())), "ok");
    let read_bytes = || info_field(&mut source.server.client(), "l2_disk_read_bytes").parse::<u64>().unwrap();
    let before = read_bytes();
    wait_until("the source has read part of its SSD", || read_bytes() > before + (1 << 20));
    change(&mut source.server.client());
    // On the source alone, as if the target had got its part of the command before these keys.
    let mut peer = source.server.client();
    assert_eq!(run(&mut peer, "PINION PEER"), "ok");
    assert!(run(&mut peer, "INVALIDATE PREFIX key:2").starts_with("int("));
    assert_eq!(source.ask("CONFIG SET l2-transfer-rate 0"), "ok");
    target.wait_for_reply("GET key:0", |reply| reply == "nil");
    assert_nearly_all(&mut target.server.client(), |key| changed(key).filter(|_| !key.to_string().starts_with('2')));
}

#[test]
fn a_cancelled_migration_leaves_no_items_on_the_targets_ssd() {
    let ([source, target], _directories) = filled_pair();
    assert_eq!(source.ask("CONFIG SET l2-transfer-rate 1mb"), "ok");
    assert_eq!(source.ask(&format!("PINION MOVE-SLOTS {} 0 16383", target.id())), "ok");
    let mut client = target.server.client();
    wait_until("the target's SSD has items", || info_field(&mut client, "l2_admitted") != "0");
    assert_eq!(source.ask("CLUSTER CANCELSLOTMIGRATIONS"), "ok");
    wait_until("the target has no keys", || query::<usize>(&mut client, "DBSIZE") == 0);
}

#[test]
fn a_tier_that_fills_during_a_full_sync_is_logged_and_has_no_wrong_value() {
    let directories = [directory(), directory()];
    let (primary, mut client) = start(directories[0].path(), &["--l2-transfer-rate", "32mb"]);
    fill(&mut client);
    let mut numbers = KEYS..;
    wait_until("the primary's tier has twice the size of the replica's", || {
        let mut pipe = redis::pipe();
        numbers.by_ref().take(200).for_each(|key| _ = pipe.set(format!("key:{key}"), value(key, 0)));
        pipe.exec(&mut client).expect("SET");
        info_field(&mut client, "l2_written_bytes").parse::<u64>().unwrap() > 128 << 20
    });
    let (mut replica, mut reader) = start(directories[1].path(), &["--l2-size", "64mb"]);
    run(&mut reader, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    await_sync(&mut client, &mut reader);
    assert_ne!(info_field(&mut reader, "l2_evicted"), "0");
    replica.log_line("drops its oldest items during a full sync");
    assert_ne!(info_field(&mut reader, "l2_transfer_dropped"), "0");
    assert!(!missing_keys(&mut reader, |_| Some(0)).is_empty());
}

#[test]
fn prefetch_from_the_ssd_never_brings_back_an_old_value() {
    let directory = directory();
    // At the usual limit, the prefetch table and full write buffers would leave no room for items.
    let flags = ["--prefetch-memory", "4mb", "--maxmemory", "64mb", "--threads", "2"];
    let (_server, mut client) = start(directory.path(), &flags);
    let client_bytes: usize = info_field(&mut client, "mem_clients_normal").parse().expect("a size");
    assert!(client_bytes < 1 << 20, "the table counts as client buffers: {client_bytes} bytes");
    fill(&mut client);
    let (mut versions, mut keys) = (vec![0; KEYS], (0..KEYS).cycle());
    wait_until("prefetched keys are read", || {
        for key in keys.by_ref().take(500) {
            // The next key is written while its prefetch is in progress.
            let (mut pipe, next) = (redis::pipe(), (key + 1) % KEYS);
            pipe.get(format!("key:{key}"));
            if key % 10 == 0 {
                versions[next] += 1;
                pipe.set(format!("key:{next}"), value(next, versions[next])).ignore();
            }
            let (found,): (Option<String>,) = pipe.query(&mut client).expect("GET");
            assert!(found.is_none_or(|found| found == value(key, versions[key])), "key {key} has an old value");
        }
        info_field(&mut client, "prefetch_hits").parse::<usize>().expect("a count") > 2000
    });
}
