//! Compressed values look plain to clients, snapshots, the AOF and replicas, in memory and on the SSD.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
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

/// Bytes that compress only with a dictionary for their `style`.
fn noise(style: usize, bytes: usize) -> Vec<u8> {
    let word = |at| BuildHasherDefault::<DefaultHasher>::new().hash_one((style, at)).to_le_bytes();
    Vec::from_iter((0..bytes / 8).flat_map(word))
}

fn store(client: &mut Connection, prefix: &str, keys: Range<usize>, value: impl Fn(usize) -> Vec<u8>) {
    let mut pipeline = redis::pipe();
    keys.for_each(|key| _ = pipeline.set(format!("{prefix}{key}"), value(key)).ignore());
    pipeline.exec(client).unwrap();
}

/// The number of compressed values, and the bytes that they save beyond the size of the dictionaries.
fn savings(client: &mut Connection) -> [usize; 2] {
    let [keys, plain, stored, dictionaries] = ["keys", "plain_bytes", "stored_bytes", "dictionary_bytes"]
        .map(|name| count(client, &format!("compression_{name}")));
    [keys, plain.saturating_sub(stored + dictionaries)]
}

/// Checks that each kind of copy of what `write` stores is compressed as well as the original.
fn check_copies(threads: &str, write: fn(&mut Connection)) {
    let flags = [&ON[..], &["--threads", threads, "--maxmemory-policy", "noeviction"]].concat();
    let from_snapshot = [&flags[..], &["--save", "9999 1"]].concat();
    let from_aof = [&flags[..], &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]].concat();
    let dir = tempfile::tempdir().unwrap();
    let (primary, mut client) = Server::start_in(dir.path(), &from_aof);
    let address = format!("127.0.0.1 {}", primary.port);
    let start_replica = || {
        let replica = Server::start(&[&flags[..], &["--replicaof", &address]].concat());
        wait_for_field(&mut replica.client(), "master_link_status", "up");
        replica
    };
    let follower = start_replica();
    write(&mut client);
    let (original, key_count) = (savings(&mut client), run(&mut client, "DBSIZE"));
    let digest = run(&mut client, "DEBUG DIGEST");
    let check = |copy: &str, client: &mut Connection| {
        wait_until(format!("{copy} saves as much as {original:?}"), || {
            let mut pairs = savings(client).into_iter().zip(original);
            pairs.all(|(copy, original)| copy >= original - original / 50) && run(client, "DBSIZE") == key_count
        });
        assert_eq!(run(client, "DEBUG DIGEST"), digest, "{copy}");
    };
    check("a full sync", &mut start_replica().client());
    check("the replication stream", &mut follower.client());
    assert_eq!(run(&mut client, "SAVE"), "ok");
    drop(follower);
    primary.stop();
    for (copy, flags) in [("the AOF", from_aof), ("the snapshot", from_snapshot)] {
        let (server, mut client) = Server::start_in(dir.path(), &flags);
        check(copy, &mut client);
        assert_eq!(run(&mut client, "SET new value"), "ok", "{copy}");
        drop(server);
    }
}

/// The first families take all room for dictionaries. The later ones are larger, so a load would train on them first.
fn write_many_families(client: &mut Connection) {
    let (mut letters, mut key_count) = ('a'..='z', 0);
    for (style, letter) in letters.by_ref().enumerate() {
        let page = noise(style, 1000);
        // A family has to compete with the others for its samples to be taken.
        wait_until("the family has a dictionary", || {
            store(client, &format!("{letter}:"), key_count..key_count + 50, |_| page.clone());
            key_count += 50;
            count(client, "compression_dictionaries") > style
        });
        wait_for_field(client, "compression_keys", &key_count.to_string());
        // A dictionary takes up to 300 KB.
        if count(client, "compression_dictionary_bytes") + 300_000 > (64 << 20) / 32 {
            break;
        }
    }
    for (style, letter) in (100..108).zip(letters) {
        let value = |key| [noise(style, 4000), noise(style * 1000 + key, 4000)].concat();
        store(client, &format!("{letter}:"), 0..150, value);
    }
    assert!(count(client, "compression_keys") < key_count + 700, "several families have no dictionary");
}

/// One family changes its style, and keeps the values of its first dictionary. No dictionary can hold both styles.
fn write_two_generations(client: &mut Connection) {
    let [old, new] = [1, 2].map(|style| noise(style, 24_000));
    let page = |style: &[u8], key: usize| style[key % 3 * 8000..][..8000].to_vec();
    store(client, "c:old", 0..100, |key| page(&old, key));
    wait_for_field(client, "compression_keys", "100");
    store(client, "c:old", 100..1000, |key| page(&old, key));
    store(client, "c:new", 0..200, |key| page(&new, key));
    wait_until("the dictionary is replaced", || {
        store(client, "c:temporary", 0..100, |key| page(&new, key));
        let _: () = client.del(Vec::from_iter((0..100).map(|key| format!("c:temporary{key}")))).unwrap();
        count(client, "compression_dictionaries") > 1
    });
    store(client, "c:new", 200..500, |key| page(&new, key));
    wait_for_field(client, "compression_keys", "1500");
}

#[test]
fn copies_fit_with_more_families_than_dictionaries_on_one_core() {
    check_copies("1", write_many_families);
}

#[test]
fn copies_fit_with_more_families_than_dictionaries_on_four_cores() {
    check_copies("4", write_many_families);
}

#[test]
fn copies_fit_with_replaced_dictionaries() {
    check_copies("4", write_two_generations);
}

#[test]
fn a_restarted_server_and_a_promoted_replica_train_again() {
    let (dir, flags) = (tempfile::tempdir().unwrap(), [&ON[..], &["--save", "9999 1"]].concat());
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    fill(&mut client, 200);
    server.stop();
    let (server, client) = Server::start_in(dir.path(), &flags);
    let replica = Server::start(&[&ON[..], &["--replicaof", &format!("127.0.0.1 {}", server.port)]].concat());
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    assert_eq!(run(&mut replica.client(), "REPLICAOF NO ONE"), "ok");
    for mut client in [client, replica.client()] {
        // A client cannot send updates, such as this one that stops the training.
        let update = "pinion-dictionaries \0";
        assert_eq!(redis::cmd("PING").arg(update).query::<String>(&mut client).unwrap(), update);
        store(&mut client, "d:", 0..100, |_| noise(1, 8000));
        wait_for_field(&mut client, "compression_keys", "300");
    }
}

#[test]
fn a_snapshot_has_dictionaries_only_with_compression_and_encrypts_them() {
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("keys");
    fs::write(&keys, "ab".repeat(32)).unwrap();
    fs::set_permissions(&keys, PermissionsExt::from_mode(0o600)).unwrap();
    let encrypted = ["--save-key-file", path_text(&keys)];
    for (flags, command, is_readable) in [
        (&[][..], "PING", true),
        (&encrypted, "PING", false),
        (&[], "CONFIG SET compression no", false),
        (&[], "FLUSHALL", false),
    ] {
        let (_server, mut client) =
            Server::start_in(dir.path(), &[&ON[..], &["--rdbcompression", "no"], flags].concat());
        let _: () = client.set("other", 1).unwrap();
        fill(&mut client, 200);
        let _: () = client.del(Vec::from_iter((0..200).map(|key| format!("c:{key}")))).unwrap();
        run(&mut client, command);
        assert_eq!(run(&mut client, "SAVE"), "ok");
        let file = fs::read(dir.path().join("dump.rdb")).unwrap();
        assert_eq!(file.windows(8).any(|it| it == b"customer"), is_readable, "{flags:?} {command}");
        fs::remove_file(dir.path().join("dump.rdb")).unwrap();
    }
}

#[test]
fn the_ssd_of_a_replica_keeps_the_dictionaries_of_its_primary() {
    let (primary, dir) = (Server::start(&ON), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    fill(&mut primary.client(), 200);
    let (path, address) = (path_text(dir.path()), format!("127.0.0.1 {}", primary.port));
    let flags = [&ON[..], &["--l2-path", path, "--l2-index-path", path, "--l2-size", "256mb"]].concat();
    let (replica, mut client) = Server::start_in(dir.path(), &[&flags[..], &["--replicaof", &address]].concat());
    wait_for_field(&mut client, "master_link_status", "up");
    assert_eq!(run(&mut client, "REPLICAOF NO ONE"), "ok");
    wait_until("the file is written", || dir.path().join("dictionaries").exists());
    replica.stop();
    let (_server, mut client) = Server::start_in(dir.path(), &flags);
    (0..200).for_each(|key| wait_until("it is read", || client.get(format!("c:{key}")).ok() == Some(value(key))));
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
