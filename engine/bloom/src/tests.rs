//! Tests of the commands, and of the encoding against payloads from Redis.

use keyspace::rdb;
use proptest::prelude::*;
use rig::{Rig, check};

#[test]
fn a_filter_grows_and_forgets_nothing() {
    let mut rig = Rig::new();
    let items = |range: std::ops::Range<u32>| range.map(|it| format!("item:{it}")).collect::<Vec<_>>().join(" ");
    rig.run(&format!("BF.MADD f {}", items(0..5000)));
    assert!(!rig.run(&format!("BF.MEXISTS f {}", items(0..5000))).contains(":0"));
    let false_count = rig.run(&format!("BF.MEXISTS f {}", items(5000..25_000))).matches(":1").count();
    assert!((100..260).contains(&false_count), "{false_count}");
    rig.check(&[("BF.INFO f FILTERS", "[:6]"), ("BF.INFO f CAPACITY", "[:6300]"), ("TYPE f", "+MBbloom--")]);
}

#[test]
fn a_nonscaling_filter_refuses_items_when_it_is_full() {
    check(&[
        ("BF.RESERVE f 0.001 2 NONSCALING", "+OK"),
        ("BF.RESERVE f 0.001 2", "-ERR item exists"),
        ("BF.MADD f a a b a c d", "[:1 :0 :1 :0 -ERR non scaling filter is full]"),
        ("BF.ADD f c", "-ERR non scaling filter is full"),
        ("BF.CARD f", ":2"),
        ("BF.INFO f EXPANSION", "[nil]"),
        ("BF.DEBUG f", "['size:2' 'bytes:8 bits:64 hashes:10 hashwidth:64 capacity:2 size:2 ratio:0.001']"),
    ]);
}

#[test]
fn a_replica_accepts_an_item_that_did_not_fit_on_its_primary() {
    let mut rig = Rig::on_cores(1).alone();
    let client = rig.node().index();
    rig.cache().start_as_replica();
    rig.cache().attach_primary(client);
    rig.check(&[("BF.INSERT f CAPACITY 1 NONSCALING ITEMS a b", "[:1 :0]"), ("BF.ADD f c", ":0"), ("BF.CARD f", ":1")]);
}

#[test]
fn bad_requests_create_nothing() {
    check(&[
        ("BF.RESERVE f 1 10", "-ERR error rate must be in the range (0.000000, 1.000000)"),
        ("BF.RESERVE f 0.1 0", "-ERR capacity must be in the range [1, 1073741824]"),
        ("BF.RESERVE f 0.1 10 EXPANSION 2 NONSCALING", "-Nonscaling filters cannot expand"),
        ("BF.RESERVE f 1e-300 1000000000", "-ERR Insufficient memory to create filter"),
        ("BF.INSERT f NOCREATE ITEMS a", "-ERR not found"),
        ("BF.INSERT f CAPACITY 10 ITEMS", "-ERR wrong number of arguments for 'bf.insert' command"),
        ("BF.LOADCHUNK f 1 nonsense", "-ERR received bad data"),
        ("BF.INFO f", "-ERR not found"),
        ("BF.EXISTS f a", ":0"),
        ("DBSIZE", ":0"),
    ]);
}

#[test]
fn a_filter_that_cannot_grow_keeps_its_items() {
    let mut rig = Rig::new();
    rig.check(&[("BF.RESERVE f 1e-300 32768 EXPANSION 32768", "+OK"), ("BF.ADD f first", ":1")]);
    let items = Vec::from_iter((0..32_768).map(|it| it.to_string()));
    let replies = rig.run(&format!("BF.MADD f {}", items.join(" ")));
    assert!(replies.ends_with(":1 -OOM command not allowed when used memory > 'maxmemory'.]"));
    rig.check(&[("BF.CARD f", ":32768"), ("BF.EXISTS f first", ":1")]);
}

#[test]
fn a_filter_is_copied_in_chunks() {
    let mut rig = Rig::new().alone();
    rig.check(&[("BF.INSERT f CAPACITY 2 ITEMS a b c d e f g", "..."), ("BF.SCANDUMP f -1", "[:0 '']")]);
    let shards = &rig.cache().shards;
    let item = shards.peek(&shards.key_of(shards.keyspace(0), b"f")).unwrap();
    let mut commands = Vec::new();
    keyspace::ModuleType::rebuild(&crate::encoding::Bloom, b"g", keyspace::ModuleValue::of_item(&item), &mut |args| {
        commands.push(Vec::from_iter(args.iter().map(|it| it.to_vec())));
    });
    assert_eq!(commands.len(), 4);
    for command in commands {
        assert_eq!(rig.run_args(&Vec::from_iter(command.iter().map(Vec::as_slice))), "+OK");
    }
    assert_eq!(rig.bulk("DUMP g"), rig.bulk("DUMP f"));
    rig.check(&[("BF.LOADCHUNK g 12 12345678", "-ERR invalid chunk - Too big for current filter")]);
}

/// The payload is from Redis 8.8, after the same BF.INSERT.
#[test]
fn a_filter_has_the_bits_and_the_encoding_of_redis() {
    let hex = "07813016e5a289bef80402030202020502020202047b14ae47e17a743f020804e9862fb2350e26400240400200050802\
               44208c1052092102020204047b14ae47e17a643f0209044af7d49edef02840024040020005083800000700c001000201\
               000e003971cdf59baf670d";
    let payload = Vec::from_iter((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()));
    let mut rig = Rig::new();
    assert_eq!(rig.run_args(&[b"RESTORE", b"k", b"0", &payload]), "+OK");
    rig.check(&[("BF.MEXISTS k a b c d", "[:1 :1 :1 :0]"), ("BF.INSERT own CAPACITY 2 ITEMS a b c", "[:1 :1 :1]")]);
    assert_eq!(rdb::strip_footer(&rig.bulk("DUMP own")), rdb::strip_footer(&payload));
}

#[test]
fn a_large_filter_is_loaded_in_chunks() {
    let mut rig = Rig::new().alone().in_memory();
    let items = (0..300).map(|it| it.to_string()).collect::<Vec<_>>().join(" ");
    rig.check(&[(&format!("BF.INSERT f CAPACITY 100 EXPANSION 20000 ITEMS {items}"), "...")]);
    let payload = rig.bulk("DUMP f");
    let (kind, content) = rdb::strip_footer(&payload).unwrap().split_at(1);
    let file = [b"REDIS0009", kind, b"\x01f", content, b"\xff\0\0\0\0\0\0\0\0"].concat();
    let mut chunks = Vec::new();
    let entry = rdb::FileParser::new(&file[..]).unwrap().next_in_chunks(&mut |_, chunk| chunks.push(chunk)).unwrap();
    let Some(rdb::FileEntry::Item { value, .. }) = entry else { panic!("{entry:?}") };
    chunks.push(value);
    assert!(chunks.len() > 30 && chunks.iter().all(|chunk| chunk.len() <= 64 << 10), "{}", chunks.len());
    let options = rdb::DecodeOptions { now_ms: 0, seed: 0, limits: &|_| keyspace::PackingLimits::NONE };
    let mut decoder = rdb::Decoder::begin(&chunks[0], options);
    chunks[1..].iter().for_each(|chunk| decoder.feed(chunk));
    let Some(keyspace::Built::Object(object)) = decoder.finish() else { panic!("the filter is not loaded") };
    let (loaded, own) = (keyspace::Pages::of_object(&*object).unwrap(), &rig.cache().shards);
    let item = own.peek(&own.key_of(own.keyspace(0), b"f")).unwrap();
    let whole = |it: &keyspace::Pages| (it.head.clone(), it.parts(0..it.body_bytes()).collect::<Vec<_>>().concat());
    assert!(whole(loaded) == whole(keyspace::ModuleValue::of_item(&item).pages()));
}

proptest! {
    #[test]
    fn a_damaged_payload_is_refused_or_usable(changes in proptest::collection::vec((0usize..999, any::<u8>()), 1..4)) {
        let mut rig = Rig::on_cores(1);
        rig.run("BF.INSERT f CAPACITY 2 ITEMS a b c");
        let mut payload = rdb::strip_footer(&rig.bulk("DUMP f")).unwrap().to_vec();
        let length = payload.len();
        changes.into_iter().for_each(|(at, byte)| payload[at % length] = byte);
        rdb::append_footer(&mut payload, 9);
        if rig.run_args(&[b"RESTORE", b"g", b"0", &payload]) == "+OK" && rig.run("TYPE g") == "+MBbloom--" {
            rig.check(&[("BF.MADD g d e f g h i j k", "..."), ("BF.DEBUG g", "..."), ("BF.INFO g", "...")]);
            let is_added = rig.run("BF.ADD g last").starts_with(':');
            prop_assert!(!is_added || rig.run("BF.EXISTS g last") == ":1");
        }
    }
}
