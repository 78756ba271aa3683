//! What clients see of a cluster's replicas, addresses and failovers.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use redis::Value;
use testkit::{Authority, Gate, exchange, query, read_to_close, run, wait_until};

use crate::cluster::{Member, join, primaries, replicate, wait_for_voters};
use crate::cluster_changes::pair;

#[test]
fn a_blocked_client_is_redirected_by_a_failover_and_the_shard_keeps_its_id() {
    let members = pair(Member::start);
    replicate(&members);
    let (shard_id, mut stream) = (members[0].ask("CLUSTER MYSHARDID"), members[0].server.connect());
    stream.write_all(b"BLPOP k2 0\r\n").unwrap();
    members[0].wait_for_reply("INFO clients", |clients| clients.contains("blocked_clients:1"));
    members[1].fail_over();
    exchange(&mut stream, b"", format!("-MOVED 449 127.0.0.1:{}\r\n", members[1].server.port).as_bytes());
    for member in &members {
        assert_eq!(member.ask("CLUSTER MYSHARDID"), shard_id);
        member.wait_for_reply("CLUSTER SHARDS", |shards| {
            shards.contains(&shard_id) && !shards.contains("replication-offset\"'), int(0)")
        });
    }
}

#[test]
fn a_replica_is_offered_only_once_it_has_the_data_and_never_publishes() {
    let members = pair(Member::start);
    let gate = Gate::before(members[0].server.port);
    let (moved, replica) = (format!("449 127.0.0.1:{}", gate.port), members[1].id());
    let (primary_id, mut primary) = (members[0].id(), members[0].server.client());
    assert_eq!(run(&mut primary, &format!("CONFIG SET cluster-announce-port {}", gate.port)), "ok");
    members[1].wait_for_reply("GET k2", |reply| reply.contains(&moved));
    // The replica's requests do not reach the primary.
    gate.hold([true, false]);
    assert_eq!(members[1].ask(&format!("CLUSTER REPLICATE {primary_id}")), "ok");
    testkit::wait_until("the replica is listed as loading", || {
        let shards = run(&mut primary, "CLUSTER SHARDS");
        shards.contains("loading")
            && shards.contains("replica\"")
            && !run(&mut primary, "CLUSTER SLOTS").contains(&replica)
    });
    members[1].wait_for_reply("ROLE", |role| role.contains("slave"));
    let mut reader = members[1].server.client();
    assert_eq!(run(&mut reader, "READONLY"), "ok");
    assert!(run(&mut reader, "GET k2").contains(&moved));
    gate.hold([false, false]);
    members[0].wait_for_reply("CLUSTER SLOTS", |slots| slots.contains(&replica));
    assert_eq!(run(&mut reader, "GET k2"), "nil");
    assert!(run(&mut reader, "SPUBLISH k2 hello").contains(&moved));
}

#[test]
fn a_replica_that_has_keys_can_change_its_primary() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let members = [first, second, Member::start()];
    join(&members);
    replicate(&members);
    assert_eq!(members[1].ask("SET k1 1"), "ok");
    assert_eq!(members[2].ask(&format!("CLUSTER REPLICATE {}", members[1].id())), "ok");
    members[2].wait_for_reply("KEYS *", |keys| keys == "array([bulk-string('\"k1\"')])");
}

#[test]
fn a_request_forwarded_to_a_frozen_primary_fails_at_its_failover() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let members = [first, second, Member::start()];
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    let mut items = members[1].server.connect_memcached();
    exchange(&mut items, b"get {k2}first\r\n", b"VALUE {k2}first 0 1\r\n1\r\nEND\r\n");
    members[0].server.freeze();
    items.write_all(b"get {k2}first\r\n").unwrap();
    wait_until("the replica has taken over", || members[2].ask("EXISTS k2") == "int(0)");
    // The link's own timeout would end the wait only after 15 s.
    items.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut line = String::new();
    BufReader::new(&mut items).read_line(&mut line).unwrap();
    // The frozen node is also the Raft leader. If the election outlasts this node's lease, it closes the connection.
    assert!(line.starts_with("SERVER_ERROR") || line.is_empty(), "{line}");
    wait_until("the new primary answers", || {
        let (mut items, mut reply) = (members[1].server.connect_memcached(), String::new());
        items.write_all(b"get {k2}first\r\nquit\r\n").unwrap();
        items.read_to_string(&mut reply).is_ok() && reply == "VALUE {k2}first 0 1\r\n1\r\nEND\r\n"
    });
}

#[test]
fn announced_addresses_reach_all_nodes_and_survive_a_failover() {
    let members = pair(Member::start);
    // The gates stand for a container's port mapping.
    let gates = [members[1].server.port, members[1].cluster_port].map(Gate::before);
    let [port, bus_port] = gates.each_ref().map(|gate| gate.port.to_string());
    let settings = format!("cluster-announce-port {port} cluster-announce-bus-port {bus_port}");
    assert_eq!(members[1].ask(&format!("CONFIG SET {settings} cluster-announce-hostname cache2.example")), "ok");
    members[0].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&format!(":{port}@{bus_port},cache2.example")));
    replicate(&members);
    members[1].fail_over();
    members[0].wait_for_reply("GET k2", |reply| reply.contains(&format!("449 127.0.0.1:{port}")));
    members[1].wait_for_reply("INFO replication", |info| info.contains("state=online"));
    assert_eq!(query::<Value>(&mut members[0].server.client(), "CLUSTER SAVECONFIG"), Value::Okay);
    assert!(std::fs::read_to_string(members[0].directory.path().join("nodes.conf")).unwrap().contains("myself,slave"));
}

/// All clients of a core share its link, so a request that follows on the same connection stands for theirs.
#[test]
fn an_oversized_request_or_reply_does_not_break_the_link_to_another_node() {
    let members = pair(|| Member::start_with(&["--cluster-proxy", "yes"]));
    assert_eq!(members[0].ask("CONFIG SET proto-max-bulk-len 1mb"), "ok");
    let (mut stream, value) = (BufReader::new(members[1].server.connect()), "x".repeat(2 << 20));
    for (request, start) in [
        (&["EVAL", "return {err = 'ERR ' .. string.rep('e', 70000)}", "1", "k"][..], "-ERR eee"),
        (&["EVAL", "return {ok = string.rep('s', 700000)}", "1", "k"], "+sss"),
        (&["SET", "k", &value], "-OOM "),
    ] {
        let requests = [client::request(request), client::request(["EXISTS", "k"])].concat();
        stream.get_mut().write_all(&requests).unwrap();
        let [reply, next] = [(); 2].map(|()| (&mut stream).lines().next().unwrap().unwrap());
        assert!(reply.starts_with(start) && next == ":0", "{reply:.100}, {next}");
    }
}

#[test]
fn a_request_across_nodes_can_have_thousands_of_keys() {
    let members = primaries([0..=8191, 8192..=16383]);
    let mut client = members[0].server.client();
    for command in ["CONFIG SET cluster-proxy yes", "SET k1 1", "SET k2 2", "SET k2999 3"] {
        assert_eq!(run(&mut client, command), "ok", "{command}");
    }
    let keys: String = (0..3000).map(|number| format!(" k{number}")).collect();
    let mut values = vec![None; 3000];
    (values[1], values[2], values[2999]) = (Some(1), Some(2), Some(3));
    assert_eq!(query::<Vec<Option<u32>>>(&mut client, &format!("MGET{keys}")), values);
    let items = b"VALUE k1 0 1\r\n1\r\nVALUE k2 0 1\r\n2\r\nVALUE k2999 0 1\r\n3\r\nEND\r\n";
    exchange(&mut members[0].server.connect_memcached(), format!("get{keys}\r\n").as_bytes(), items);
    assert!(run(&mut client, &format!("DEL k1{}", " k2".repeat(100_000))).contains("up to 100000 keys"));
    assert_eq!(run(&mut client, &format!("DEL{keys}")), "int(3)");
}

#[test]
fn full_nodes_refuse_clients_but_still_forward_migrate_replicate_and_fail_over() {
    const REFUSAL: &[u8] = b"-ERR max number of clients reached\r\n";
    let authority = Authority::default();
    let files = authority.issue("node");
    for tls in [Vec::new(), [&files.flags()[..], &["--tls-cluster", "yes"]].concat()] {
        // A node whose lease lapses on a busy host closes connections, and this test cannot open new ones.
        let flags = [&tls[..], &["--cluster-proxy", "yes", "--cluster-node-timeout", "5000"]].concat();
        let members = pair(|| Member::start_with(&flags));
        // This succeeds once all nodes have the cluster's secret.
        members[0].wait_for_reply("ACL SETUSER app", |reply| reply == "ok");
        let (ids, mut clients) = (members.each_ref().map(Member::id), members.each_ref().map(|it| it.server.client()));
        let mut ask = |node: usize, command: &str| run(&mut clients[node], command);
        (0..2).for_each(|node| assert_eq!(ask(node, "CONFIG SET maxclients 1"), "ok"));
        for request in ["PING\r\nPING\r\n", "AUTH (node) wrong\r\nPING\r\n"] {
            let mut stream = members[0].server.connect();
            stream.write_all(request.as_bytes()).unwrap();
            assert_eq!(read_to_close(&mut stream), REFUSAL, "{request}");
        }
        let silent: Vec<_> = (0..150).map(|_| members[0].server.connect()).collect();
        wait_until("a write is forwarded", || ask(1, "SET k2 1") == "ok");
        for (from, to) in [(0, 1), (1, 0)] {
            assert_eq!(ask(from, &format!("PINION MOVE-SLOTS {} 449 449", ids[to])), "ok");
            wait_until("the slot has moved", || ask(from, "DBSIZE") == "int(0)" && ask(to, "KEYS *").contains("k2"));
        }
        assert_eq!(ask(1, &format!("CLUSTER REPLICATE {}", ids[0])), "ok");
        wait_until("the replica is in sync", || ask(1, "INFO replication").contains("master_link_status:up"));
        wait_until("the primary knows that", || ask(0, "INFO replication").contains("state=online"));
        assert_eq!(ask(1, "CLUSTER FAILOVER"), "ok");
        wait_until("the replica has taken over", || ask(1, "ROLE").contains("master"));
        silent.into_iter().for_each(|mut stream| assert_eq!(read_to_close(&mut stream), REFUSAL));
    }
}
