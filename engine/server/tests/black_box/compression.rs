//! Compressed values look plain to clients, snapshots, the AOF and replicas, in memory and on the SSD.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::PermissionsExt;

use redis::{Commands, Connection};
use testkit::{Server, info_field, path_text, run, wait_for_field, wait_until};

const ON: [&str; 6] = ["--compression", "yes", "--enable-debug-command", "yes", "--maxmemory", "64mb"];

fn value(key: usize) -> String {
    format!(r#"{{"id":{key},"name":"customer","orders":{}}}"#, key * 7919).repeat(20 + key % 100)
}

fn count(client: &mut Connection, field: &str) -> usize {
    info_field(client, field).parse().unwrap()
}

/// Stores the keys `c:0` and so on, and waits until all are compressed.
fn fill(client: &mut Connection, key_count: usize) {
    for first in (0..key_count).step_by(200) {
        let pairs = Vec::from_iter((first..first + 200).map(|key| (format!("c:{key}"), value(key))));
        let _: () = client.mset(&pairs).unwrap();
        wait_for_field(client, "compression_keys", &(first + 200).to_string());
    }
}

#[test]
fn commands_give_the_same_replies_and_data_as_without_compression() {
    let servers = [&ON[..], &ON[2..]].map(Server::start);
    let mut clients = servers.each_ref().map(Server::client);
    fill(&mut clients[0], 200);
    (0..200).for_each(|key| clients[1].set(format!("c:{key}"), value(key)).unwrap());
    let commands = "GET $|STRLEN $|GETRANGE $ 5 50|APPEND $ x|SETRANGE $ 3 abc|SETBIT $ 9 1|BITCOUNT $|\
        BITPOS $ 0|DUMP $|\
        BITFIELD $ INCRBY u8 0 1|BITOP NOT c:not $|RENAME $ c:new|COPY $ other DB 1|MOVE $ 2|GETDEL $|GETEX $ PERSIST|\
        SET $ v GET|SET $ v NX|DIGEST $|MGET $ c:199|LCS $ c:100 LEN|INCR $|PFADD $ a|TYPE $|OBJECT ENCODING $|VGET $|\
        EXPIREAT $ 9999999999|VDEL $ VER 1 STALE 60000|EVAL return(redis.call('GET',KEYS[1])) 1 $";
    for (key, command) in commands.split('|').enumerate() {
        for command in [command, "GET $"].map(|it| it.replace('$', &format!("c:{key}"))) {
            let [compressed, plain] = clients.each_mut().map(|client| run(client, &command));
            assert_eq!(compressed, plain, "{command}");
        }
        clients.iter_mut().for_each(|client| _ = run(client, &format!("PERSIST c:{key}")));
    }
    assert_eq!(run(&mut clients[0], "DEBUG RELOAD"), "ok");
    assert_eq!(run(&mut clients[0], "DEBUG DIGEST"), run(&mut clients[1], "DEBUG DIGEST"));
}

#[test]
fn hot_and_excluded_keys_are_plain() {
    let server = Server::start(&[&ON[..], &["--compression-exclude", "c:secret"]].concat());
    let client = &mut server.client();
    let _: () = client.set("c:secret", value(0)).unwrap();
    fill(client, 200);
    (0..3).for_each(|_| assert_eq!(client.get("c:1").ok(), Some(value(1))));
    wait_for_field(client, "compression_keys", "199");
    run(client, "CONFIG SET compression no");
    assert!((0..800).all(|read| client.get(format!("c:{}", read / 4)).ok() == Some(value(read / 4))));
    // The cores follow the setting at their next maintenance.
    assert!(count(client, "compression_keys") > 150, "reads have expanded the values");
}

#[test]
fn a_hot_key_in_use_stays_plain_while_others_come_and_go() {
    let server = Server::start(&[&ON[..], &["--threads", "1"]].concat());
    let client = &mut server.client();
    fill(client, 3000);
    let size = |client: &mut Connection| redis::cmd("MEMORY").arg("USAGE").arg("c:99").query::<usize>(client).unwrap();
    let read = |client: &mut Connection, key| assert_eq!(client.get(format!("c:{key}")).ok(), Some(value(key)));
    wait_until("the key is plain", || {
        read(client, 99);
        size(client) > value(99).len()
    });
    for key in 100..3000 {
        [99, key, key, key].into_iter().for_each(|key| read(client, key));
        assert!(size(client) > value(99).len(), "it was compressed for the sake of c:{key}");
    }
    assert!(count(client, "compression_keys") > 1500, "the keys that are no longer used stay plain");
}

#[test]
fn more_data_than_memory_fits_again_after_a_restart_and_on_a_replica() {
    let (dir, flags) = (tempfile::tempdir().unwrap(), [&ON[..], &["--threads", "1", "--save", "9999 1"]].concat());
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    fill(&mut client, 20_000);
    assert!(count(&mut client, "compression_plain_bytes") > 64_000_000);
    let digest = run(&mut client, "DEBUG DIGEST");
    server.stop();
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    let replica = Server::start(&[&ON[..], &["--replicaof", &format!("127.0.0.1 {}", server.port)]].concat());
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    wait_for_field(&mut replica.client(), "compression_keys", "20000");
    assert!([&mut client, &mut replica.client()].into_iter().all(|client| run(client, "DEBUG DIGEST") == digest));
}

/// Stores `count` copies of an 8,000-byte page that compresses only with a dictionary for its `style`.
fn store_pages(client: &mut Connection, style: u64, count: usize) {
    let word = |at| BuildHasherDefault::<DefaultHasher>::new().hash_one((style, at)).to_le_bytes();
    let page = Vec::from_iter((0..1000).flat_map(word));
    (0..count).for_each(|key| client.set(format!("c:{style}:{key}"), &page).unwrap());
}

#[test]
fn data_that_fits_only_with_replaced_dictionaries_is_warned_about() {
    let mut server = Server::start(&[&ON[..], &["--threads", "1"]].concat());
    let client = &mut server.client();
    store_pages(client, 1, 100);
    wait_for_field(client, "compression_keys", "100");
    store_pages(client, 1, 6000);
    wait_until("the dictionary is replaced", || {
        store_pages(client, 2, 500);
        count(client, "compression_dictionaries") > 1
    });
    server.log_line("the data may not fit after a restart");
}

#[test]
fn the_ssd_keeps_its_dictionaries_encrypted_and_misses_without_them() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (path, keys, file) = (path_text(dir.path()), dir.path().join("keys"), dir.path().join("dictionaries"));
    fs::write(&keys, "ab".repeat(32))
        .and_then(|()| fs::set_permissions(&keys, PermissionsExt::from_mode(0o600)))
        .unwrap();
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "256mb", "--l2-key-file", path_text(&keys)];
    let (server, mut client) = Server::start_in(dir.path(), &[&ON[..], &tier].concat());
    fill(&mut client, 200);
    server.stop();
    let stored = fs::read(&file).unwrap();
    assert!(!stored.windows(8).any(|it| it == b"customer"));

    let (server, mut client) = Server::start_in(dir.path(), &tier);
    (0..100).for_each(|key| wait_until("it is read", || client.get(format!("c:{key}")).ok() == Some(value(key))));
    server.stop();

    fs::remove_file(&file).unwrap();
    let (mut server, mut client) = Server::start_in(dir.path(), &tier);
    assert_eq!(run(&mut client, "GET c:100"), "nil");
    server.log_line("a missing `dictionaries` file");
    server.stop();

    fs::write(&file, &stored[..stored.len() - 1]).unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &tier);
    assert!((100..200).all(|key| run(&mut client, &format!("GET c:{key}")) == "nil"));
    assert!(server.stop().contains("the compressed values on the SSD are lost"));
}

#[test]
fn a_flush_drops_the_dictionaries_and_new_values_get_new_ones() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (path, file) = (path_text(dir.path()), dir.path().join("dictionaries"));
    let flags = [&ON[..], &["--l2-path", path, "--l2-index-path", path, "--l2-size", "256mb"]].concat();
    let has_values = || fs::read(&file).is_ok_and(|it| it.windows(8).any(|it| it == b"customer"));
    // The last server starts with the values and the dictionary of the one before it.
    for (flags, flush, is_warm) in
        [(&ON[..], "FLUSHDB", false), (&flags, "FLUSHALL", false), (&flags, "FLUSHALL", true)]
    {
        let (server, mut client) = Server::start_in(dir.path(), flags);
        assert_eq!(has_values(), is_warm);
        if !is_warm {
            fill(&mut client, 200);
        }
        ["SELECT 1", "FLUSHDB", "SELECT 0"].iter().for_each(|command| assert_eq!(run(&mut client, command), "ok"));
        wait_until("it is read", || client.get("c:7").ok() == Some(value(7)));
        assert_eq!(run(&mut client, flush), "ok");
        wait_until("they are gone", || count(&mut client, "compression_dictionaries") == 0 && !has_values());
        fill(&mut client, 200);
        server.stop();
    }
}
