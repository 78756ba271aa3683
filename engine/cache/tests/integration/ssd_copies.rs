//! Replicas and snapshots have the items on the SSD too, and never an older value of them.

use cache::rdb::{Encoder, FileEntry, FileParser, Options};
use cache::{Cache, CoreId};
use rig::Rig;

use crate::cores::Random;
use crate::journal::{Pair, any_command, contents, key, set_stream_full};

const SEEDS: u64 = 8;
const STEPS: usize = 1500;
const COMPARED_EVERY: usize = 100;

/// A server that moves items to its SSD only on request.
fn with_ssd() -> Rig {
    let mut rig = Rig::on_disk();
    rig.node().keep_in_memory();
    rig.check(&[("CONFIG SET l2-transfer-rate 0", "+OK")]);
    rig
}

fn any_key(random: &mut Random) -> String {
    let kind = random.one_of(&["s", "l", "e", "h", "z", "x"]).to_owned();
    key(random, &kind)
}

/// Runs `then` on a connection of its own, which is in no transaction and is not the primary's link.
fn as_other_client<T>(rig: &mut Rig, then: impl FnOnce(&mut Rig) -> T) -> T {
    let client = rig.switch_client();
    let result = then(rig);
    rig.leave_for(client);
    result
}

fn contents_of(rig: &mut Rig) -> Vec<String> {
    as_other_client(rig, |rig| contents(rig.node()))
}

fn demote_some(rig: &mut Rig, random: &mut Random, count: u64) {
    as_other_client(rig, |rig| {
        for _ in 0..count {
            rig.run(&format!("SELECT {}", random.below(3)));
            rig.run(&format!("PINION DEMOTE {}", any_key(random)));
        }
    });
    if random.below(2) == 0 {
        rig.cache().shards.observers.write_tiers();
        rig.node().settle_disk();
    }
}

#[track_caller]
fn assert_same(expected: &[String], found: &[String], context: &str) {
    let only = |one: &[String], other: &[String]| one.iter().find(|line| !other.contains(line)).cloned();
    let (missing, extra) = (only(expected, found).unwrap_or_default(), only(found, expected).unwrap_or_default());
    let context = &context[context.floor_char_boundary(context.len().saturating_sub(5000))..];
    assert!(expected == found, "{context}\nmissing: {missing:.1000}\nextra:   {extra:.1000}");
}

/// Empties the replica's SSD, and has the primary send its items again, a slice per call of `Cache::maintain`.
fn restart_ssd_sync(pair: &mut Pair) {
    pair.replica.cache().shards.drop_slots_on_ssd(&Vec::from_iter(0..cache::SLOT_COUNT));
    pair.primary.cache().primary_role.request_ssd_sync();
}

fn finish_ssd_sync(pair: &mut Pair) {
    while as_other_client(&mut pair.primary, |rig| rig.run("INFO l2")).contains("l2_sync_in_progress:1") {
        pair.primary.cache().maintain();
        pair.primary.node().settle_disk();
    }
}

#[test]
fn items_for_replicas_wait_for_a_long_queue() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    pair.primary.run("SET key value");
    pair.primary.run("PINION DEMOTE key");
    pair.primary.cache().shards.observers.write_tiers();
    pair.primary.node().settle_disk();
    pair.carry();
    restart_ssd_sync(&mut pair);
    for is_long in [true, false] {
        pair.primary.cache().replication.is_queue_long = is_long;
        for _ in 0..1000 {
            pair.primary.cache().maintain();
            pair.primary.node().settle_disk();
        }
        assert_eq!(pair.carry().contains("SSD-STORE"), !is_long);
    }
}

#[test]
fn a_replica_with_a_tier_has_every_key_of_its_primary() {
    for seed in 0..SEEDS {
        let (mut pair, random, mut transcript) = (Pair::new(with_ssd(), with_ssd()), &mut Random(seed), String::new());
        for step in 1..=STEPS {
            // Writes that have been admitted still run when a pause begins.
            pair.primary.cache().shards.set_writes_paused(seed >= SEEDS / 2 && step % 20 > 10, false);
            match any_command(random) {
                Some(command) => {
                    pair.primary.run(&command);
                    transcript += &format!("> {command:.200}\n");
                }
                None => pair.advance_ms(random.below(500)),
            }
            let count = random.below(8);
            demote_some(&mut pair.primary, random, count);
            if step % COMPARED_EVERY == 70 && seed % 2 == 0 {
                pair.carry();
                restart_ssd_sync(&mut pair);
            }
            pair.primary.cache().maintain();
            transcript += &pair.carry();
            // The replica's own clients bring items into its memory that its primary has on the SSD.
            as_other_client(&mut pair.replica, |rig| rig.run(&format!("OBJECT ENCODING {}", any_key(random))));
            pair.replica.cache().maintain();
            pair.replica.node().settle_disk();
            if step % COMPARED_EVERY == 0 {
                finish_ssd_sync(&mut pair);
                pair.primary.maintain();
                transcript += &pair.carry();
                // The replica is read first, because reading the primary promotes items and so sends them again.
                let found = contents_of(&mut pair.replica);
                assert_same(&contents_of(&mut pair.primary), &found, &format!("{transcript}seed {seed}, step {step}"));
                pair.carry();
                transcript.clear();
            }
        }
    }
}

#[test]
fn a_write_to_a_key_that_only_the_replica_still_has_removes_it_there() {
    let writes = [
        "DEL k",
        "EXPIRE k 100",
        "HDEL k old",
        "HSET k new 2",
        "HINCRBY k old 1",
        "GETDEL k",
        "LPOP k",
        "SETNX k x",
        "RENAME k other",
        "MOVE k 1",
        "SUNIONSTORE k nothing",
        "EVAL 'return redis.call([[hdel]], [[k]], [[old]])' 0",
    ];
    for (write, is_promoted) in writes.into_iter().flat_map(|write| [(write, false), (write, true)]) {
        let mut pair = Pair::new(with_ssd(), with_ssd());
        pair.primary.check(&[("HSET k old 1", ":1"), ("PINION DEMOTE k", ":1")]);
        pair.carry();
        // The primary's SSD drops the item, as when its region is reused. Replicas are not told of that.
        pair.primary.check(&[("PINION SSD-DROP", "+OK")]);
        pair.primary.cache().shards.take_journal(Vec::new);
        if is_promoted {
            as_other_client(&mut pair.replica, |rig| rig.check(&[("OBJECT ENCODING k", "'listpack'")]));
        }
        pair.primary.run(write);
        pair.carry();
        let found = contents_of(&mut pair.replica);
        assert_same(&contents_of(&mut pair.primary), &found, write);
    }
}

#[test]
fn what_a_replicas_client_promotes_leaves_memory_again() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    pair.primary.check(&[("SET k value", "+OK"), ("PINION DEMOTE k", ":1")]);
    pair.carry();
    as_other_client(&mut pair.replica, |rig| {
        rig.check(&[("DBSIZE", ":1"), ("CONFIG SET l2-scan no", "+OK")]);
        rig.check(&[("DBSIZE", ":0"), ("GET k", "'value'"), ("DBSIZE", ":1")]);
        rig.advance_ms(1000);
        rig.maintain();
        rig.check(&[("DBSIZE", ":0"), ("GET k", "'value'")]);
    });
}

/// Its own replicas have the item only on their SSDs, so an edit must be preceded by the whole value.
#[test]
fn a_promoted_replica_propagates_what_its_clients_had_promoted() {
    let mut first = Pair::new(with_ssd(), with_ssd());
    first.primary.check(&[("RPUSH k a", ":1"), ("PINION DEMOTE k", ":1")]);
    first.carry();
    first.replica.switch_client();
    first.replica.check(&[("LLEN k", ":1"), ("CONFIG SET l2-scan no", "+OK"), ("DBSIZE", ":1")]);
    // The rig has no link to a primary that REPLICAOF NO ONE could end.
    first.replica.node().each(Cache::end_replay);
    let mut second = Pair::new(first.replica, with_ssd());
    second.primary.check(&[("RPUSH k b", ":2")]);
    second.carry();
    as_other_client(&mut second.replica, |rig| rig.check(&[("LRANGE k 0 -1", "['a' 'b']")]));
}

#[test]
fn a_collection_that_is_read_from_the_ssd_reaches_a_replica_in_one_transaction() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    // Field TTLs make a hash of any size take several commands.
    pair.primary.check(&[("HSET k a 1 b 2", ":2"), ("HEXPIRE k 100 FIELDS 1 a", "[:1]"), ("PINION DEMOTE k", ":1")]);
    pair.carry();
    pair.primary.check(&[("HLEN k", ":2")]);
    let stream = pair.carry();
    let transaction = stream.split_once("MULTI\n").and_then(|(_, rest)| rest.split_once("EXEC\n"));
    assert!(transaction.is_some_and(|(it, _)| it.starts_with("DEL k\nHSET k a 1 b 2\nHPEXPIREAT k ")), "{stream}");
}

#[test]
fn a_read_on_the_primary_costs_a_replica_no_write_but_a_change_does() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    let mut demote_after = |command: &str| {
        pair.primary.run(command);
        pair.primary.check(&[("PINION DEMOTE k", ":1")]);
        pair.carry();
        pair.replica.cache().shards.observers.write_tiers();
        pair.replica.node().settle_disk();
        pair.replica.cache().shards.tier_report().stats.admitted
    };
    assert_eq!(["RPUSH k a", "LLEN k", "LLEN k", "RPUSH k b", "LLEN k"].map(&mut demote_after), [1, 1, 1, 2, 2]);
    as_other_client(&mut pair.replica, |rig| rig.check(&[("LRANGE k 0 -1", "['a' 'b']")]));
    pair.primary.check(&[("PINION SSD-PROMOTE k BEGIN", "-ERR only a primary may send this command")]);
}

#[test]
fn a_promotion_does_not_keep_a_replicas_copy_from_before_a_flush() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    pair.primary.check(&[("SET k value", "+OK"), ("PINION DEMOTE k", ":1")]);
    pair.carry();
    pair.replica.cache().shards.observers.write_tiers();
    pair.replica.node().settle_disk();
    pair.replica.cache().shards.clear_all();
    pair.primary.check(&[("GET k", "'value'"), ("PINION DEMOTE k", ":1")]);
    pair.carry();
    as_other_client(&mut pair.replica, |rig| rig.check(&[("GET k", "'value'")]));
}

#[test]
fn reads_from_the_ssd_are_not_propagated_while_writes_are_paused() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    pair.primary.check(&[("SADD a 1", ":1"), ("SADD b 2", ":1"), ("PINION DEMOTE a", ":1"), ("PINION DEMOTE b", ":1")]);
    pair.carry();
    pair.primary.check(&[("CLIENT PAUSE 100000 WRITE", "+OK"), ("SINTERCARD 2 a b", ":0"), ("SCARD a", ":1")]);
    assert_eq!(pair.carry(), "");
    pair.primary.check(&[("CLIENT UNPAUSE", "+OK"), ("SADD a 3", ":1"), ("COPY b c", ":1")]);
    pair.carry();
    let found = contents_of(&mut pair.replica);
    assert_same(&contents_of(&mut pair.primary), &found, "");
}

#[test]
fn reads_from_the_ssd_add_nothing_to_a_full_stream() {
    let mut pair = Pair::new(with_ssd(), with_ssd());
    for key in ["a", "b", "c"] {
        pair.primary.check(&[(&format!("SADD {key} 1"), ":1"), (&format!("PINION DEMOTE {key}"), ":1")]);
    }
    pair.primary.cache().shards.observers.write_tiers();
    pair.primary.node().settle_disk();
    pair.carry();
    set_stream_full(&mut pair.primary, true);
    // Every item is larger than what may wait for the SSD.
    let options = keyspace::SsdOptions { waiting_bytes_max: 0, ..Default::default() };
    pair.primary.cache().shards.set_ssd_options(options);
    pair.primary.check(&[("SCARD a", ":1"), ("SRANDMEMBER a", "'1'"), ("SCARD a", ":1")]);
    let mut waiting = pair.primary.begin("SINTERCARD 2 b c");
    for _ in 0..3 {
        pair.primary.advance_ms(60_000);
        pair.primary.maintain();
        assert_eq!(pair.primary.resume(&mut waiting), None);
    }
    assert_eq!(pair.carry(), "");
    set_stream_full(&mut pair.primary, false);
    assert_eq!(pair.primary.resume(&mut waiting).as_deref(), Some(":1"));
}

#[test]
fn a_snapshot_with_the_ssd_is_point_in_time() {
    for seed in 0..SEEDS * 4 {
        let (mut rig, random) = (with_ssd(), &mut Random(seed));
        let write = |rig: &mut Rig, random: &mut Random| {
            // A flush or ban also takes the SSD's items out of a running snapshot.
            let command = any_command(random).filter(|it| !it.starts_with("FLUSH") && !it.starts_with("INVALIDATE"));
            command.into_iter().for_each(|command| _ = rig.run(&command));
            demote_some(rig, random, 3);
        };
        (0..300).for_each(|_| write(&mut rig, random));
        let expected = contents_of(&mut rig);
        demote_some(&mut rig, random, 100);
        rig.cache().shards.begin_snapshot_of(1, Vec::new(), cache::SsdPart::Remaining);
        let mut pieces = Vec::new();
        loop {
            (0..random.below(30)).for_each(|_| write(&mut rig, random));
            let shards = &mut rig.cache().shards;
            let is_done = shards.advance_snapshot(20) && shards.advance_snapshot_of_ssd(false) == cache::Progress::Done;
            pieces.extend(shards.observers.take_snapshot());
            if is_done {
                break;
            }
            rig.node().settle_disk();
        }
        let file = Encoder::new(Options::default()).file(&pieces);
        let (mut parser, mut on_ssd) = (FileParser::new(&file[..]).unwrap(), Vec::new());
        while let Some(entry) = parser.next().unwrap() {
            on_ssd.extend(if let FileEntry::Item { notes, .. } = entry { Some(notes.is_on_ssd) } else { None });
        }
        assert!(on_ssd.len() == expected.len() && on_ssd.contains(&true), "seed {seed}: each key is there once");
        for mut loaded in [with_ssd(), Rig::on_cores(1)] {
            Cache::load_file(loaded.node().cache(CoreId(0)), &file[..]).unwrap();
            assert_same(&expected, &contents_of(&mut loaded), &format!("seed {seed}"));
        }
    }
}

#[test]
fn scan_finds_keys_that_move_between_the_tiers() {
    let mut rig = with_ssd();
    let keys = Vec::from_iter((0..600).map(|number| format!("key:{number:03}")));
    keys.iter().for_each(|key| _ = rig.run(&format!("SET {key} 0")));
    keys.iter().step_by(2).for_each(|key| _ = rig.run(&format!("PINION DEMOTE {key}")));
    rig.check(&[("RPUSH list a", ":1"), ("SET gone 1", "+OK"), ("PINION DEMOTE list", ":1")]);
    rig.check(&[("PINION DEMOTE gone", ":1"), ("DEL gone", ":1"), ("KEYS [gl]*", "['list']")]);
    assert_eq!(rig.scan("TYPE list"), ["list"]);
    let mut moved = keys.iter().enumerate();
    let mut found = rig.scan_while("MATCH key:*", |rig| {
        for (number, key) in moved.by_ref().take(20) {
            rig.run(&if number % 2 == 0 { format!("INCR {key}") } else { format!("PINION DEMOTE {key}") });
        }
    });
    found.sort();
    found.dedup();
    assert_eq!(found, keys);
    rig.check(&[("DBSIZE", ":601"), ("MULTI", "+OK"), ("KEYS list", "+QUEUED")]);
    assert!(rig.run("EXEC").contains("cannot list the keys on the SSD"));
    rig.check(&[("CONFIG SET l2-scan no", "+OK"), ("KEYS list", "[]")]);
}

/// All keys are in one shard, whose 64 regions wrap around. Each call of SCAN reads four of them.
#[test]
fn scan_finds_keys_that_move_while_a_full_tier_reuses_its_regions() {
    fn store(rig: &mut Rig, key: &str, bytes: usize) {
        rig.run_args(&[b"SET", key.as_bytes(), &vec![b'x'; bytes]]);
        rig.run(&format!("PINION DEMOTE {key}"));
        rig.node().settle_disk();
    }
    let (mut rig, mut steps) = (with_ssd(), 0);
    let fill = |rig: &mut Rig, regions: usize| (0..regions * 5).for_each(|_| store(rig, "{a}filler", 200_000));
    store(&mut rig, "{a}key:promoted", 1);
    fill(&mut rig, 50);

    store(&mut rig, "{a}key:rewritten", 1);
    let found = rig.scan_while("MATCH *key:*", |rig| {
        steps += 1;
        if steps == 1 {
            rig.run("APPEND {a}key:promoted y");
            fill(rig, 20);
        } else if steps == 6 {
            store(rig, "{a}key:rewritten", 2);
        }
    });
    assert!(["{a}key:promoted", "{a}key:rewritten"].iter().all(|key| found.iter().any(|it| it == key)), "{found:?}");
}

#[test]
fn a_large_value_that_has_lost_a_chunk_is_not_listed() {
    let mut rig = with_ssd();
    for key in (0..100).map(|number| format!("{{a}}{number}")) {
        rig.run_args(&[b"SET", key.as_bytes(), &vec![b'x'; 900_000]]);
        rig.run(&format!("PINION DEMOTE {key}"));
        for _ in 0..10 {
            rig.maintain();
            rig.node().each(|cache| cache.shards.observers.write_tiers());
            rig.node().settle_disk();
        }
    }
    let mut listed = rig.scan("");
    listed.sort_by_key(|key| (key.len(), key.clone()));
    assert!((1..100).contains(&listed.len()), "{listed:?}");
    rig.check(&[(&format!("STRLEN {}", listed[0]), ":900000")]);
}

#[test]
fn dbsize_and_randomkey_cover_the_ssd() {
    let mut rig = with_ssd();
    rig.run_args(&[b"SET", b"large", &vec![b'x'; 600_000]]);
    rig.check(&[("MSET cold 1 hot 1 banned 1", "+OK"), ("SET brief 1 PX 100", "+OK")]);
    ["large", "cold", "banned", "brief"].iter().for_each(|key| _ = rig.run(&format!("PINION DEMOTE {key}")));
    rig.check(&[("DBSIZE", ":5"), ("SELECT 1", "+OK"), ("DBSIZE", ":0"), ("SELECT 0", "+OK")]);
    rig.run("INVALIDATE PREFIX ban");
    rig.advance_ms(100);
    let mut waiting = rig.begin("DBSIZE");
    let size = (0..400).find_map(|_| {
        rig.advance_ms(1);
        rig.maintain();
        rig.resume(&mut waiting)
    });
    assert_eq!(size.unwrap(), ":3");
    let picked = std::collections::BTreeSet::from_iter((0..100).map(|_| rig.run("RANDOMKEY")));
    assert_eq!(Vec::from_iter(picked), ["'cold'", "'hot'", "'large'"]);
    rig.check(&[("TOUCH cold large", ":2"), ("DBSIZE", ":3"), ("PINION DEMOTE cold", ":1"), ("DBSIZE", ":3")]);
    rig.check(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("MULTI", "+OK"), ("KEYS *", "+QUEUED"), ("EXEC", "[[]]")]);
}

/// Regression: one round of eviction took more than the write buffers hold, so a load lost keys on a slow disk.
#[test]
fn a_round_of_eviction_fits_into_the_write_buffers() {
    let mut rig = with_ssd();
    let value = vec![b'v'; 8000];
    // One hash tag puts all keys into one shard.
    (0..1000).for_each(|key| _ = rig.run_args(&[b"SET", format!("{{tag}}{key}").as_bytes(), &value]));
    rig.check(&[("CONFIG SET maxmemory 4mb", "+OK")]);
    // The disk completes no write meanwhile.
    (0..100).for_each(|_| _ = rig.cache().maintain());
    let stats = rig.cache().shards.tier_report().stats;
    assert!(stats.admitted > 100, "{stats:?}");
    assert_eq!(rig.cache().shards.dropped_items(), 0, "{stats:?}");
}
