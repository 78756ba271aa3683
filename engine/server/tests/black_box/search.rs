//! Search indexes across restarts, replicas, eviction and the SSD tier.

use std::ops::Range;

use redis::{Connection, Value};
use testkit::{Server, path_text, query, run, wait_for_field, wait_for_reply, wait_until_loaded};

use crate::data_files::{AOF, SAVE};
use crate::replica_link::stream_of;

const CREATE: &str = "FT.CREATE i PREFIX 1 doc: SCHEMA n NUMERIC";
const DOCUMENT_BYTES: usize = 4000;

fn store(client: &mut Connection, prefix: &str, numbers: Range<u32>) {
    store_sized(client, prefix, numbers, DOCUMENT_BYTES);
}

fn store_sized(client: &mut Connection, prefix: &str, numbers: Range<u32>, bytes: usize) {
    for chunk in Vec::from_iter(numbers).chunks(50) {
        let mut pipe = redis::pipe();
        for number in chunk {
            pipe.hset_multiple(format!("{prefix}{number}"), &[("n", number.to_string()), ("text", "x".repeat(bytes))]);
        }
        pipe.exec(client).expect("the server answers");
    }
}

/// The numbers of the documents that the index finds.
fn found(client: &mut Connection) -> Vec<u32> {
    let reply: Vec<Value> = query(client, "FT.SEARCH i * NOCONTENT SORTBY n LIMIT 0 100000");
    let number = |key: &Value| redis::from_redis_value_ref::<String>(key).unwrap()[4..].parse().unwrap();
    reply[1..].iter().map(number).collect()
}

/// The numbers of the documents that exist.
fn existing(client: &mut Connection, numbers: Range<u32>) -> Vec<u32> {
    let mut pipe = redis::pipe();
    numbers.clone().for_each(|number| _ = pipe.exists(format!("doc:{number}")));
    let exists: Vec<bool> = pipe.query(client).expect("the server answers");
    numbers.zip(exists).filter_map(|(number, exists)| exists.then_some(number)).collect()
}

#[test]
fn an_index_survives_a_restart_a_full_sync_and_a_failover() {
    for flags in [&SAVE[..], &AOF] {
        let directory = tempfile::tempdir().unwrap();
        let (server, mut client) = Server::start_in(directory.path(), flags);
        for command in [CREATE, "FT.ALIASADD a i", "FT.CREATE gone SCHEMA t TAG", "FT.DROPINDEX gone"] {
            assert_eq!(run(&mut client, command), "ok");
        }
        store(&mut client, "doc:", 0..300);
        server.stop();
        let (primary, mut client) = Server::start_in(directory.path(), flags);
        let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
        let mut reader = replica.client();
        wait_for_field(&mut reader, "master_link_status", "up");
        assert_eq!(run(&mut client, "FT.ALTER a SCHEMA ADD text TEXT"), "ok");
        wait_for_reply(&mut reader, "FT.SEARCH a @text:xx* LIMIT 0 0", |reply| reply == "array([int(300)])");
        assert!(run(&mut reader, "FT.DROPINDEX i").contains("read only"));
        assert_eq!(run(&mut reader, "REPLICAOF NO ONE"), "ok");
        store(&mut reader, "doc:", 300..301);
        assert_eq!(found(&mut reader), Vec::from_iter(0..301));
        assert_eq!(query::<Vec<String>>(&mut reader, "FT._LIST"), ["i"]);
    }
}

#[test]
fn a_full_server_without_eviction_answers_a_first_word_query_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [&["--maxmemory", "32mb", "--maxmemory-policy", "noeviction"][..], &SAVE].concat();
    let (server, mut client) = Server::start_in(directory.path(), &flags);
    assert_eq!(run(&mut client, "FT.CREATE i SCHEMA t TEXT"), "ok");
    let text = |number: u32| (0..100).fold("hello".to_owned(), |text, word| format!("{text} w{number}x{word}"));
    let mut write = |number: &u32| redis::cmd("HSET").arg(number).arg("t").arg(text(*number)).exec(&mut client).is_ok();
    let expected = format!("array([int({})])", (0..).take_while(&mut write).count());
    assert_eq!(run(&mut client, "FT.SEARCH i hello LIMIT 0 0"), expected);
    server.stop();
    let (_server, mut client) = Server::start_in(directory.path(), &flags);
    wait_until_loaded(&mut client);
    assert_eq!(run(&mut client, "FT.SEARCH i hello LIMIT 0 0"), expected);
}

#[test]
fn a_replicated_change_that_cannot_be_applied_is_skipped_with_a_warning() {
    let refused = "FT._CREATEIFNX g SCHEMA g GEO;FT._ALTERIFNX g SCHEMA ADD t TAG;FT.ALIASUPDATE a g;SET k v";
    for (commands, why) in [(refused, "does not support GEO"), ("FT._DROPINDEXIFX alias;SET k v", "none was dropped")] {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("appendonly.aof"), stream_of(commands)).unwrap();
        let (mut server, mut client) = Server::start_in(directory.path(), &AOF);
        wait_for_reply(&mut client, "EXISTS k", |reply| reply == "int(1)");
        assert!(server.log_line("skipped a replicated change").contains(why));
    }
}

#[test]
fn with_an_ssd_tier_the_index_has_exactly_the_keys_that_exist() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let flags = ["--maxmemory", "48mb", "--l2-path", path, "--l2-size", "256mb", "--l2-index-path", path];
    let flags = [&flags[..], &["--l2-queue-us", "10000000", "--threads", "4"], &SAVE].concat();
    let (server, mut client) = Server::start_in(directory.path(), &flags);
    // The documents go to the SSD before they have an index.
    for round in 0..5 {
        store_sized(&mut client, "doc:", 100 * round..100 * (round + 1), 700);
        store(&mut client, "filler:", 4000 * round..4000 * (round + 1));
    }
    let before = existing(&mut client, 0..500);
    assert_eq!(run(&mut client, CREATE), "ok");
    assert_eq!(found(&mut client), before);
    assert!(before.len() > 250, "{}", before.len());

    // These cannot all be in memory, so they stay where they are.
    let count: u64 = query(&mut client, "DBSIZE");
    assert_eq!(run(&mut client, "FT.CREATE all PREFIX 1 filler: SCHEMA n NUMERIC"), "ok");
    if count > 15_000 {
        assert!(run(&mut client, "FT.SEARCH all *").contains("the index cannot be built"));
    }
    assert_eq!(run(&mut client, "FT.DROPINDEX all"), "ok");

    store_sized(&mut client, "doc:", 500..15_000, 700);
    server.stop();
    let (_server, mut client) = Server::start_in(directory.path(), &flags);
    wait_until_loaded(&mut client);
    testkit::wait_until("the index equals the keys, between two evictions", || {
        let found = found(&mut client);
        assert!((1000..14_000).contains(&found.len()), "{}", found.len());
        found == existing(&mut client, 0..15_000)
    });
}
