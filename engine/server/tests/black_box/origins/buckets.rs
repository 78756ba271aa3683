//! An S3 bucket as the origin, with a real MinIO behind a proxy that injects faults.

use std::fs;
use std::io::Write;

use testkit::{Fault, Minio, exchange, read_until, run, wait_until};

use super::store::{self, Store, check, requests_for_absent_keys, stat, stored, wait_for_stat};
use super::wait_for_value;

#[test]
#[ignore = "needs MinIO"]
fn objects_are_read_under_their_own_names() {
    store::check_reads(&Store::bucket(""));
}

#[test]
#[ignore = "needs MinIO"]
fn sets_and_deletes_reach_the_bucket_with_their_ttls() {
    store::check_writes(&Store::bucket(""));
}

#[test]
#[ignore = "needs MinIO"]
fn an_immutable_object_is_written_once() {
    store::check_immutable_writes(&Store::bucket(""));
}

#[test]
#[ignore = "needs MinIO"]
fn an_unchanged_object_is_revalidated_without_its_body() {
    store::check_revalidation(&Store::bucket(""));
}

#[test]
#[ignore = "needs MinIO"]
fn the_filter_answers_for_absent_objects_of_a_paged_listing() {
    let store = Store::bucket("");
    store::check_filter(&store);
    assert!(store.proxy().count("GET", "continuation-token") > 0);
}

#[test]
#[ignore = "needs MinIO"]
fn the_filter_has_an_object_whose_directory_is_an_object_too() {
    let store = Store::bucket("write = true, only-writer = true");
    let keys = ["o:a", "o:a/b", "o:a/b/c", "o:d/e", "o:d"];
    let server = store.server();
    keys.iter().for_each(|key| check(&mut server.client(), &[(&format!("SET {key} v"), "ok")]));
    server.stop();
    let next = store.server();
    wait_for_stat(&mut next.client(), "filter_ready", |is_ready| is_ready == 1);
    keys.iter().for_each(|key| assert_eq!(stored(&mut next.client(), key).as_deref(), Some("v"), "{key}"));
}

#[test]
#[ignore = "needs MinIO"]
fn ten_thousand_readers_cost_one_request_and_block_no_other_key() {
    let store = Store::bucket("");
    ["a", "b"].iter().for_each(|name| store.put(name, b"v"));
    store.proxy().inject(Fault::Stall, "GET", "/p/a", 1);
    let server = store.server();
    let mut herd: Vec<_> = (0..500).map(|_| server.connect()).collect();
    herd.iter_mut().for_each(|stream| stream.write_all(&b"GET o:a\r\n".repeat(20)).expect("the server reads"));
    let mut client = server.client();
    // If the key's core falls behind, a pipeline continues only after its first replies.
    wait_for_stat(&mut client, "misses", |count| count >= 500);
    check(&mut client, &[("SET k v", "ok"), ("GET o:b", "\"v\"")]);
    wait_until("the request has arrived", || store.proxy().held_count() == 1);
    store.proxy().heal();
    herd.iter_mut().for_each(|stream| exchange(stream, b"", &b"$1\r\nv\r\n".repeat(20)));
    assert_eq!(store.proxy().count("GET", "/p/a"), 1);
}

#[test]
#[ignore = "needs MinIO"]
fn requests_are_counted_as_the_bucket_sees_them() {
    let store = Store::bucket("write = true");
    let server = store.server();
    let mut client = server.client();
    store.proxy().inject(Fault::SlowDown, "", "/p/a", 2);
    store.proxy().inject(Fault::DropResponse, "PUT", "/p/b", 1);
    let steps =
        [("GET o:a", "nil"), ("SET o:a 1", "ok"), ("SET o:a 2", "ok"), ("DEL o:a", "int(1)"), ("SET o:b 1", "ok")];
    check(&mut client, &steps);
    let [gets, heads, puts, deletes] =
        ["gets", "heads", "puts", "deletes"].map(|name| stat(&mut client, name) as usize);
    assert_eq!([gets, heads, puts + deletes], ["GET", "HEAD", "PUT"].map(|method| store.proxy().count(method, "")));
    // Three PUTs probe the service. A write of a cached key needs no HEAD.
    assert_eq!([gets, heads, puts, deletes], [3, 3, 7, 1]);
}

#[test]
#[ignore = "needs MinIO"]
fn a_stalled_bucket_fails_in_bounded_time_and_logs_one_line() {
    let store = Store::bucket("timeout-ms = 1000, pool = 8");
    store.put("a", b"v");
    let server = store.server();
    let mut client = server.client();
    wait_for_value(&mut client, "o:a", Some("v"));
    store.proxy().inject(Fault::Stall, "", "", usize::MAX);
    let keys = Vec::from_iter((0..200).map(|number| format!("o:{number}")));
    check(&mut client, &[(&format!("MGET {}", keys.join(" ")), "timeout")]);
    wait_for_stat(&mut client, "failing", |is_failing| is_failing == 1);
    check(&mut client, &[("GET o:other", "the bucket is failing"), ("GET o:a", "\"v\""), ("SET k v", "ok")]);
    assert!(store.proxy().count("GET", "") - store.proxy().count("GET", "probe") <= 20);
    store.proxy().heal();
    wait_for_value(&mut client, "o:other", None);
    let log = server.stop();
    assert!(log.contains("did not answer within 1000 ms"), "{log}");
    assert_eq!(log.matches("the breaker is open").count(), 1, "{log}");
}

#[test]
#[ignore = "needs MinIO"]
fn a_failed_read_is_never_a_miss_or_a_short_value() {
    let store = Store::bucket("");
    store.put("a", &[b'x'; 5000]);
    for (fault, error) in [(Fault::Truncate, "interrupted"), (Fault::SlowDown, "throttling")] {
        let server = store.server();
        store.proxy().inject(fault, "GET", "", usize::MAX);
        check(&mut server.client(), &[("GET o:a", error)]);
        store.proxy().heal();
        wait_until("the object is read", || run(&mut server.client(), "STRLEN o:a") == "int(5000)");
    }
    fs::write(store.path("secret"), "hunter2-wrong").unwrap();
    let wrong_key =
        format!("access-key-id = '{}', secret-key-file = '{}'", Minio::KEY_ID, store.path("secret").display());
    for (settings, error) in [
        (&wrong_key[..], "access was refused"),
        ("anonymous = true", "access was refused"),
        ("url = 's3://missing/p'", "the bucket does not exist"),
    ] {
        store.configure(&format!("write = true, {settings}"));
        let server = store.server();
        check(&mut server.client(), &["GET o:a", "GET o:none", "SET o:b 1", "DEL o:c"].map(|it| (it, error)));
        let (checked, log) = (store.check().unwrap_err(), server.stop());
        assert!(checked.contains(error) && !(checked + &log).contains("hunter2"), "{log}");
    }
}

#[test]
#[ignore = "needs MinIO"]
fn an_archived_object_fails_alone_and_a_proxys_page_is_no_value() {
    let store = Store::bucket("");
    store.put("a", b"v");
    let server = store.server();
    let mut client = server.client();
    let archived = Fault::Respond(403, "<Error><Code>InvalidObjectState</Code></Error>");
    store.proxy().inject(archived, "GET", "/p/archived", usize::MAX);
    store.proxy().inject(Fault::Respond(200, "Please log in"), "GET", "/p/page", usize::MAX);
    (0..20).for_each(|number| check(&mut client, &[(&format!("GET o:archived{number}"), "InvalidObjectState")]));
    check(&mut client, &[("GET o:a", "\"v\""), ("GET o:page", "the response is not one of S3")]);
}

/// With equal values or a real delete, the object would return to the state that the late PUT expects.
#[test]
#[ignore = "needs MinIO"]
fn a_late_put_replaces_no_newer_write() {
    let store = Store::bucket("write = true, timeout-ms = 1500");
    let server = store.server();
    let mut client = server.client();
    let cases = [
        (["SET o:0 old", "SET o:0 late", "SET o:0 old"], Some("old")),
        (["GET o:1", "SET o:1 late", "DEL o:1"], None),
        (["DEL o:2", "SET o:2 late", "DEL o:2"], None),
        (["SET o:3 old", "DEL o:3", "SET o:3 old"], Some("old")),
    ];
    let succeed = |client: &mut _, command| wait_until(command, || !run(client, command).contains("ORIGIN"));
    for (number, ([first, late, newer], _)) in cases.iter().enumerate() {
        succeed(&mut client, first);
        store.proxy().inject(Fault::Stall, "PUT", &format!("/p/{number}"), 1);
        check(&mut client, &[(late, "the write may still take effect")]);
        succeed(&mut client, newer);
    }
    assert_eq!(store.proxy().held_count(), cases.len());
    store.proxy().heal();
    for (number, (_, expected)) in cases.iter().enumerate() {
        assert_eq!(stored(&mut client, &format!("o:{number}")).as_deref(), *expected, "{number}");
    }
}

#[test]
#[ignore = "needs MinIO"]
fn a_write_with_an_unknown_outcome_leaves_no_old_value_and_no_false_miss() {
    let store = Store::bucket("write = true, only-writer = true, timeout-ms = 1500");
    let server = store.server();
    let mut client = server.client();
    wait_for_stat(&mut client, "filter_ready", |is_ready| is_ready == 1);
    check(&mut client, &[("SET o:a old", "ok")]);
    store.proxy().inject(Fault::StallResponse, "PUT", "", 2);
    for key in ["o:a", "o:b"] {
        check(&mut client, &[(&format!("SET {key} new"), "may still take effect")]);
        wait_until("the key is read", || !run(&mut client, &format!("GET {key}")).contains("ORIGIN"));
        check(&mut client, &[(&format!("GET {key}"), "new")]);
    }
}

#[test]
#[ignore = "needs MinIO"]
fn the_filter_is_used_only_once_it_is_complete() {
    let store = Store::bucket("write = true, only-writer = true");
    store.put("a", b"v");
    store.proxy().inject(Fault::SlowDown, "GET", "list-type", 4);
    store.proxy().inject(Fault::StallResponse, "GET", "list-type", 1);
    let mut server = store.server();
    server.log_line("cannot list the objects for the filter");
    wait_until("the bucket has been listed", || store.proxy().held_count() == 1);
    let mut stream = server.connect();
    stream.write_all(b"SET o:during v\r\n").expect("the server reads");
    assert_eq!(read_until(&mut stream, b"\r\n"), b"+OK\r\n");
    let mut client = server.client();
    assert_eq!(requests_for_absent_keys(&mut client, "early", 10), 10);
    store.proxy().heal();
    wait_for_stat(&mut client, "filter_ready", |is_ready| is_ready == 1);
    assert_eq!(requests_for_absent_keys(&mut client, "late", 10), 0);
    ["o:a", "o:during"].iter().for_each(|key| assert_eq!(stored(&mut client, key).as_deref(), Some("v")));
}

#[test]
#[ignore = "needs MinIO"]
fn a_second_writer_of_a_bucket_turns_the_filter_off() {
    store::check_second_writer(&Store::bucket(""));
}
