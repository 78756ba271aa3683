//! Tags, versions and leases across cluster nodes, replicas, the AOF and the SSD tier.

use std::io::Write;

use redis::Commands;
use testkit::{Server, exchange, run, wait_for_reply, wait_until_loaded};

use crate::cluster::{Member, client, join, primaries, replicate};

#[test]
fn a_lease_lets_one_client_fill_while_the_others_wait() {
    let server = Server::start(&["--threads", "4"]);
    let mut filler = server.client();
    let (_, _, token, _): ((), (), u64, u8) =
        redis::cmd("VGET").arg(&["k", "LEASE", "60000"]).query(&mut filler).expect("a token");
    let mut others: Vec<_> = (0..50).map(|_| server.connect()).collect();
    others
        .iter_mut()
        .for_each(|stream| stream.write_all(b"VGET k LEASE 60000\r\nINCR {k}n\r\n").expect("the server reads"));
    wait_for_reply(&mut filler, "GET {k}n", |count| count.contains("50"));
    assert_eq!(run(&mut filler, &format!("VSET k v VER 3 LEASE {token}")), "ok");
    others.iter_mut().for_each(|stream| exchange(stream, b"", b"*4\r\n$1\r\nv\r\n:3\r\n$-1\r\n:0\r\n"));
}

#[test]
fn invalidation_reaches_all_nodes_during_a_migration() {
    let members = primaries([0..=8191, 8192..=16383]);
    let (mut client, keys) = (client(&members[0]), Vec::from_iter((0..20).map(|number| format!("k{number}"))));
    let set = |key| redis::cmd("VSET").arg(key).arg(&["v", "VER", "7", "TAG", "t"]).clone();
    redis::cmd("VSET").arg(&["{k2}kept", "v", "VER", "7", "TAG", "u"]).exec(&mut client).expect("VSET");
    assert_eq!(members[0].ask(&format!("PINION MOVE-SLOTS {} 0 8000", members[1].id())), "ok");
    for turn in 0..60 {
        keys.iter().for_each(|key| set(key).exec(&mut client).expect("VSET"));
        assert_eq!(members[turn % 2].ask(["INVALIDATE TAG t", "INVALIDATE PREFIX k"][turn / 2 % 2]), "ok");
        keys.iter().for_each(|key| assert!(!client.exists::<_, bool>(key).expect("EXISTS"), "{key} in turn {turn}"));
    }
    members[1].wait_for_reply("VGET {k2}kept", |answer| answer.contains("int(7)"));
    assert_eq!([members[0].ask("INVALIDATE TAG u"), members[1].ask("GET {k2}kept")], ["ok", "nil"]);
}

/// Commands that leave the keys `a` and `h` with the tag `u`, invalidate `b`, and leave a version tombstone for `c`.
const CHANGES: [&str; 6] =
    ["VSET a v VER 7 TAG u", "HSET h f v", "TAG h u", "SET b v TAG t", "VDEL c VER 9", "INVALIDATE TAG t"];

fn check_changes(server: &Server) {
    let requests = b"GET b\r\nVSET c v VER 8\r\nVGET a\r\nHLEN h\r\nINVALIDATE TAG u\r\nGET a\r\nHLEN h\r\n";
    exchange(&mut server.connect(), requests, b"$-1\r\n$-1\r\n*2\r\n$1\r\nv\r\n:7\r\n:1\r\n+OK\r\n$-1\r\n:0\r\n");
}

#[test]
fn a_promoted_replica_keeps_tags_and_tombstones() {
    let [primary] = primaries([0..=16383]);
    let members = [primary, Member::start()];
    join(&members);
    replicate(&members);
    members[0].wait_for_reply("WAIT 1 100", |count| count == "int(1)");
    CHANGES.iter().for_each(|command| drop(members[0].ask(command)));
    members[1].fail_over();
    members[1].wait_for_reply("EXISTS a", |answer| answer == "int(1)");
    check_changes(&members[1].server);
}

#[test]
fn the_append_only_file_has_tags_and_tombstones() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().display().to_string();
    let flags = ["--dir", &path, "--threads", "4", "--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(&flags);
    wait_until_loaded(&mut server.client());
    CHANGES.iter().for_each(|command| drop(run(&mut server.client(), command)));
    server.kill();
    let server = Server::start(&flags);
    wait_until_loaded(&mut server.client());
    check_changes(&server);
}

#[test]
fn invalidated_ssd_items_stay_invalid_after_a_kill() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let path = directory.path().display().to_string();
    let flags = ["--threads", "4", "--l2-path", &path, "--l2-size", "128mb", "--l2-index-path", &path];
    let server = Server::start(&flags);
    let changes = b"SET a v TAG t\r\nSET p:1 v\r\nVSET b v VER 7 TAG u\r\n\
                    SADD a1 m\r\nSADD a2 m\r\nSET c v TAG w\r\nINVALIDATE TAG w\r\n";
    exchange(&mut server.connect(), changes, b"+OK\r\n+OK\r\n+OK\r\n:1\r\n:1\r\n+OK\r\n+OK\r\n");
    server.signal("-TERM");
    server.wait();
    let mut server = Server::start(&flags);
    exchange(&mut server.connect(), b"INVALIDATE TAG t\r\nINVALIDATE PREFIX p:\r\n", b"+OK\r\n+OK\r\n");
    server.kill();
    let server = Server::start(&flags);
    exchange(&mut server.connect(), b"EXISTS a p:1 c\r\nVSET b old VER 6\r\nGET b\r\n", b":0\r\n$-1\r\n$1\r\nv\r\n");
    // One of the keys is on another core's SSD, where a multi-key command must find it too.
    exchange(&mut server.connect(), b"SUNION a1\r\nSUNION a2\r\n", b"*1\r\n$1\r\nm\r\n*1\r\n$1\r\nm\r\n");
}

#[test]
fn any_node_serves_meta_commands() {
    let requests =
        b"ms YQ0KYg== 2 b q\r\nEN\r\nmg YQ0KYg== b v k q\r\nmd YQ0KYg== q b\r\nmg YQ0KYg== q b\r\nmg q\r\nmn\r\n";
    for member in &primaries([0..=8191, 8192..=16383]) {
        exchange(&mut member.server.connect_memcached(), requests, b"VA 2 kYQ0KYg== b\r\nEN\r\nEN\r\nMN\r\n");
    }
}
