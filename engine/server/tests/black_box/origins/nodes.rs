//! Several nodes in front of one bucket or directory: replicas, failovers and slot migrations.

use std::io::Write;

use redis::Commands;
use testkit::{Fault, exchange, read_until, run, wait_for_reply, wait_until};

use super::store::{Store, check, requests_for_absent_keys, stat, stored, wait_for_stat};
use super::wait_for_value;
use crate::cluster::{join, replicate, wait_for_voters};
use crate::cluster_changes::{move_slot, pair};

const ONLY_WRITER: &str = "write = true, only-writer = true";

#[test]
fn a_promoted_replica_trusts_neither_its_items_nor_an_old_filter() {
    let store = Store::directory(ONLY_WRITER);
    let replica = store.server();
    wait_for_stat(&mut replica.client(), "filter_ready", |is_ready| is_ready == 1);
    let primary = store.server();
    let (mut writer, mut reader) = (primary.client(), replica.client());
    check(&mut reader, &[(&format!("REPLICAOF 127.0.0.1 {}", primary.port), "ok")]);
    wait_for_reply(&mut writer, "INFO replication", |info| info.contains("state=online"));
    check(&mut writer, &[("SET o:a old EX 900", "ok"), ("SET o:evicted v", "ok"), ("SET o:gone v", "ok")]);
    check(&mut writer, &[("FLUSHALL", "ok"), ("GET o:a", "old"), ("DEL o:gone", "int(1)"), ("SET k v", "ok")]);
    wait_for_value(&mut reader, "k", Some("v"));
    check(&mut reader, &[("GET o:a", "old"), ("GET o:evicted", "\"v\""), ("GET o:gone", "nil")]);
    assert_eq!(["hits", "gets", "filter_saved"].map(|name| stat(&mut reader, name)), [1, 2, 0]);
    // These stand for writes that the primary has acknowledged, but not replicated.
    ["a", "b"].iter().for_each(|name| store.put(name, b"new"));
    primary.stop();
    check(&mut reader, &[("REPLICAOF NO ONE", "ok"), ("GET o:a", "new"), ("GET o:b", "new")]);
    wait_for_stat(&mut reader, "filter_ready", |is_ready| is_ready == 1);
    assert_eq!(requests_for_absent_keys(&mut reader, "absent", 100), 0);
}

#[test]
fn a_node_that_gains_a_slot_finds_what_its_last_owner_wrote() {
    let store = Store::directory(ONLY_WRITER);
    let members = pair(|| store.member(&[]));
    for turn in 0..4 {
        let (from, to) = (&members[turn % 2], &members[1 - turn % 2]);
        wait_for_stat(&mut from.server.client(), "filter_ready", |is_ready| is_ready == 1);
        from.wait_for_reply(&format!("SET o:{{k2}}{turn} v"), |reply| reply == "ok");
        check(&mut from.server.client(), &[("FLUSHALL", "ok")]);
        move_slot(from, to);
        assert_eq!(to.server.client().get::<_, String>(format!("o:{{k2}}{turn}")).expect("GET"), "v");
    }
    assert_eq!(members.map(|member| stat(&mut member.server.client(), "second_writer")), [0, 0]);
}

/// One write of the old primary is held up after it was prepared, and one before.
#[test]
#[ignore = "needs MinIO"]
fn a_deposed_primary_replaces_no_write_of_its_successor() {
    let store = Store::bucket("write = true");
    let members = pair(|| store.member(&[]));
    replicate(&members);
    let (mut stream, mut successor) = (members[0].server.connect(), members[1].server.client());
    exchange(&mut stream, b"SET o:{k2}put old\r\n", b"+OK\r\n");
    store.proxy().inject(Fault::Stall, "PUT", "put", 1);
    store.proxy().inject(Fault::Stall, "HEAD", "head", 1);
    stream.write_all(b"SET o:{k2}put late\r\nSET o:{k2}head late\r\nPING\r\n").expect("the server reads");
    wait_until("both writes are held up", || store.proxy().held_count() == 2);
    members[1].fail_over();
    members[1].wait_for_reply("SET o:{k2}head new", |reply| reply == "ok");
    check(&mut successor, &[("DEL o:{k2}put", "int(1)")]);
    store.proxy().heal();
    let replies = String::from_utf8(read_until(&mut stream, b"+PONG\r\n")).expect("text");
    assert_eq!(replies.matches("no longer accepts writes").count(), 2, "{replies}");
    assert_eq!([stored(&mut successor, "o:{k2}put"), stored(&mut successor, "o:{k2}head")], [None, Some("new".into())]);
}

#[test]
#[ignore = "needs MinIO"]
fn acknowledged_writes_survive_the_death_of_their_primary() {
    let store = Store::bucket(ONLY_WRITER);
    let mut members = [0; 3].map(|_| store.member(&[]));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    let mut writer = members[0].server.client();
    for command in ["SET o:kept v", "SET o:changed old", "SET o:gone v", "WAIT 1 0"] {
        wait_until(command, || ["ok", "int(1)"].contains(&&run(&mut writer, command)[..]));
    }
    for command in ["SET o:changed new", "DEL o:gone", "SET o:added v"] {
        wait_until(command, || ["ok", "int(1)"].contains(&&run(&mut writer, command)[..]));
    }
    members[0].server.kill();
    members[2].wait_for_reply("SET k v", |reply| reply == "ok");
    let mut client = members[2].server.client();
    check(&mut client, &[("GET o:kept", "\"v\"")]);
    assert_eq!(["not_modified", "read_bytes"].map(|name| stat(&mut client, name)), [1, 0]);
    wait_for_stat(&mut client, "filter_ready", |is_ready| is_ready == 1);
    check(&mut client, &[("GET o:changed", "new"), ("GET o:gone", "nil"), ("GET o:added", "\"v\"")]);
}
