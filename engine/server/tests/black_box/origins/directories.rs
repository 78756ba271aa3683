//! A directory as the origin.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use redis::Commands;
use testkit::{path_text, wait_until};

use super::store::{self, Store, check, has_problem, stat, stored, wait_for_stat};
use super::wait_for_value;

#[test]
fn files_are_read_under_their_own_names() {
    store::check_reads(&Store::directory(""));
}

#[test]
fn sets_and_deletes_reach_the_directory_with_their_ttls() {
    let store = Store::directory("");
    store::check_writes(&store);
    check(&mut store.server().client(), &[("SET o:d/plain v", "ok"), ("SET o:d x", "both a file and a directory")]);
    assert_eq!([store.get("d/plain"), store.get("n")], [Some(b"v".into()), None]);
    assert_eq!(fs::read_dir(store.root().join(".pinion/staging")).unwrap().count(), 0);
}

#[test]
fn a_replaced_file_keeps_its_mode_and_a_delete_leaves_no_empty_directory() {
    let store = Store::directory("write = true");
    ["a/b/c/file", "a/other"].iter().for_each(|name| store.put(name, b"old"));
    let (server, path) = (store.server(), store.root().join("a/b/c/file"));
    let mut client = server.client();
    for (before, after) in [(0o600, 0o600), (0o664, 0o664), (0o4755, 0o755)] {
        fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
        check(&mut client, &[("SET o:a/b/c/file new", "ok")]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, after);
    }
    check(&mut client, &[("DEL o:a/b/c/file", "int(1)"), ("SET o:a/b v", "ok"), ("DEL o:a/b o:a/other", "int(2)")]);
    assert!(!store.root().join("a").exists());
}

#[test]
fn a_file_that_is_too_large_to_cache_is_refused_unless_allowed_and_is_reported() {
    let store = Store::directory("");
    [("fits", 8 << 20), ("large", (8 << 20) + 1)].iter().for_each(|(name, len)| store.put(name, &vec![0; *len]));
    for (settings, reply, counts) in [("", "max-object-bytes", [0, 1]), ("max-object-bytes = 9000000", "int(", [1, 0])]
    {
        store.configure(settings);
        let server = store.server_with(&["--maxmemory", "64mb"]);
        let mut client = server.client();
        check(&mut client, &[("STRLEN o:fits", "int("), ("MEMORY USAGE o:fits", "int("), ("STRLEN o:large", reply)]);
        assert_eq!(["oversized_fills", "oversized_refusals"].map(|name| stat(&mut client, name)), counts);
        wait_until("it is reported", || {
            check(&mut client, &[("STRLEN o:large", reply)]);
            has_problem(&mut client, "origin-oversized")
        });
    }
}

#[test]
fn an_immutable_file_is_written_once() {
    store::check_immutable_writes(&Store::directory(""));
}

#[test]
fn an_unchanged_file_is_not_read_again() {
    store::check_revalidation(&Store::directory(""));
}

#[test]
fn the_filter_answers_for_absent_files() {
    store::check_filter(&Store::directory(""));
}

#[test]
fn a_second_writer_of_a_directory_turns_the_filter_off() {
    store::check_second_writer(&Store::directory(""));
}

#[test]
fn nothing_outside_the_root_is_read_or_written() {
    let store = Store::directory("write = true");
    fs::create_dir(store.path("outside")).and_then(|()| fs::write(store.path("outside/secret"), "secret")).unwrap();
    symlink(store.path("outside"), store.root().join("directory")).unwrap();
    symlink(store.path("outside/secret"), store.root().join("file")).unwrap();
    assert!(Command::new("mkfifo").arg(store.root().join("fifo")).status().unwrap().success());
    let link = "symbolic link";
    check(
        &mut store.server().client(),
        &[
            ("GET o:file", link),
            ("GET o:directory/secret", link),
            ("SET o:directory/secret x", link),
            ("DEL o:directory/secret", link),
            ("GET o:fifo", "regular file"),
            ("GET o:../outside/secret", "nil"),
            ("SET o:../outside/secret x", "ok"),
            ("SET o:file x", "ok"),
        ],
    );
    assert_eq!(fs::read(store.path("outside/secret")).unwrap(), b"secret");
}

#[test]
fn an_unmounted_directory_is_an_error_and_not_a_miss() {
    let store = Store::directory("write = true");
    store.put("a", b"1");
    fs::rename(store.root(), store.path("away")).unwrap();
    let mut server = store.server();
    let mut client = server.client();
    check(&mut client, &[("GET o:a", "cannot open the directory"), ("SET o:b 1", "cannot open the directory")]);
    fs::create_dir(store.root()).unwrap();
    check(&mut client, &["GET o:c", "SET o:d 1", "DEL o:e"].map(|command| (command, "the directory is empty")));
    assert!(server.log_line("the breaker is open").contains("mount its file system"));
    assert!(store.check().unwrap_err().contains("the directory is empty"));
    fs::rename(store.path("away"), store.root()).unwrap();
    wait_for_value(&mut client, "o:a", Some("1"));
}

#[test]
fn the_request_limit_refuses_what_it_cannot_serve_in_time() {
    let store = Store::directory("max-requests-per-second = 1, timeout-ms = 1900");
    let server = store.server();
    check(&mut server.client(), &[("MGET o:1 o:2 o:3 o:4 o:5 o:6 o:7 o:8", "max-requests-per-second")]);
    let counts = ["gets", "limited", "failing"].map(|name| stat(&mut server.client(), name));
    assert!(counts[0] <= 2 && counts[0] + counts[1] == 8 && counts[2] == 0, "{counts:?}");
}

#[test]
fn a_reload_changes_the_objects_of_a_key() {
    let store = Store::directory("only-writer = true");
    ["a", "v2/a"].iter().for_each(|name| store.put(name, name.as_bytes()));
    let mut server = store.server();
    let mut client = server.client();
    wait_for_stat(&mut client, "filter_ready", |is_ready| is_ready == 1);
    wait_for_value(&mut client, "o:a", Some("a"));
    store.put("v2/b", b"b");
    store.configure("only-writer = true, object = 'v2/{name}'");
    server.signal("-HUP");
    server.log_line("origins: changed o");
    wait_for_value(&mut client, "o:a", Some("v2/a"));
    assert_eq!(stored(&mut client, "o:b").as_deref(), Some("b"));
}

#[test]
fn a_get_falls_through_memory_and_ssd_and_no_old_value_returns() {
    const COUNT: usize = 1500;
    let store = Store::directory("write = true");
    let value = |number: usize| format!("{number:08}").repeat(4000);
    (0..COUNT).for_each(|number| store.put(&number.to_string(), value(number).as_bytes()));
    let tier = store.path("tier");
    fs::create_dir(&tier).unwrap();
    let flags = ["--maxmemory", "64mb", "--l2-size", "256mb", "--l2-queue-us", "10000000", "--l2-path"];
    let start = || store.server_with(&[&flags[..], &[path_text(&tier), "--l2-index-path", path_text(&tier)]].concat());
    let server = start();
    let mut client = server.client();
    wait_until("the cache holds all objects", || {
        let before = stat(&mut client, "gets");
        (0..COUNT).for_each(|it| assert!(client.get::<_, String>(format!("o:{it}")).expect("GET") == value(it)));
        stat(&mut client, "gets") == before
    });
    assert_ne!(testkit::info_field(&mut client, "l2_keys"), "0", "some are only on the SSD");
    let expected = |number: usize| [Some("new".into()), None, Some(value(number))][number % 15 / 7].clone();
    for number in (0..COUNT).step_by(5) {
        let command = ["SET o:N new", "DEL o:N", "GET o:N"][number % 15 / 7].replace('N', &number.to_string());
        check(&mut client, &[(&command, ["ok", "int(1)", ""][number % 15 / 7])]);
    }
    let verify = |client: &mut redis::Connection| {
        for number in (0..COUNT).step_by(5) {
            assert!(
                client.get::<_, Option<String>>(format!("o:{number}")).expect("GET") == expected(number),
                "{number}"
            );
        }
    };
    verify(&mut client);
    server.stop();
    // Another server may have written while this one was down.
    store.put("1", b"changed");
    let server = start();
    verify(&mut server.client());
    assert_eq!(server.client().get::<_, String>("o:1").expect("GET"), "changed");
}

#[test]
fn a_client_that_tracks_a_prefix_is_told_when_a_value_or_a_miss_is_no_longer_fresh() {
    let store = Store::directory("ttl-s = 1, negative-ttl-s = 1");
    store.put("a", b"old");
    let server = store.server();
    for (key, reply) in [("o:a", "old\r\n"), ("o:b", "_\r\n")] {
        let mut stream = server.connect();
        testkit::run(&mut server.client(), &format!("GET {key}"));
        testkit::exchange(&mut stream, format!("HELLO 3\r\nCLIENT TRACKING ON BCAST\r\nGET {key}\r\n").as_bytes(), b"");
        testkit::read_until(&mut stream, reply.as_bytes());
        testkit::read_until(&mut stream, format!("invalidate\r\n*1\r\n$3\r\n{key}\r\n").as_bytes());
    }
}

#[test]
fn a_replica_reports_that_it_lacks_the_origins_of_its_primary() {
    let store = Store::directory("");
    store.put("a", b"v");
    let server = store.server();
    let mut replica = testkit::Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    testkit::wait_for_field(&mut replica.client(), "master_link_status", "up");
    wait_for_value(&mut server.client(), "o:a", Some("v"));
    replica.log_line("lacks its primary's origins");
}
