//! Pinion as a primary: replicas of Pinion and Redis, chained replication, SYNC and FAILOVER.

use testkit::{
    RawConnection, RedisServer, Server, exchange, read_to_close, run, wait_for_info, wait_for_reply, wait_until,
};

use crate::replica_link::stream_of;
use crate::snapshots::{fill, read_back};

#[test]
#[ignore = "needs redis-server on the PATH"]
fn a_redis_replica_syncs_and_resumes_after_a_disconnect() {
    let mut server = Server::start(&[]);
    let mut client = server.client();
    fill(&mut client);
    let directory = tempfile::tempdir().unwrap();
    let port = server.port.to_string();
    // A read-only replica would refuse FCALL.
    let flags = ["--replica-read-only", "no", "--replicaof", "127.0.0.1", &port];
    let (replica, mut redis) = RedisServer::start(directory.path(), &flags);
    wait_for_info(&mut client, &[&format!("port={},state=online", replica.port)]);
    assert_eq!(run(&mut client, "WAIT 1 60000"), "int(1)");
    assert_eq!(read_back(&mut redis), read_back(&mut client));
    for round in 1..=3 {
        for _ in 0..1000 {
            run(&mut client, "INCR counter");
        }
        redis::pipe().atomic().cmd("LPUSH").arg("log").arg(round).cmd("INCR").arg("rounds").exec(&mut client).unwrap();
        run(&mut client, "SET soon 1 PX 1");
        run(&mut client, "COPY log other REPLACE");
        run(&mut client, "SPOP letters");
        assert_eq!(run(&mut redis, "CLIENT KILL TYPE master"), "int(1)");
        server.log_line("partial resync from");
    }
    run(&mut client, "FUNCTION DELETE lib");
    // Delete the key that is about to expire, or DBSIZE may briefly count it on only one side.
    run(&mut client, "DEL soon");
    assert_eq!(run(&mut client, "WAIT 1 60000"), "int(1)");
    assert_eq!(read_back(&mut redis), read_back(&mut client));
    assert_eq!(run(&mut redis, "GET counter"), "bulk-string('\"3000\"')");
    assert!(run(&mut redis, "FCALL f 0").contains("Function not found"));
}

#[test]
fn replicas_can_be_chained() {
    let first = Server::start(&[]);
    let second = Server::start(&["--replicaof", &format!("127.0.0.1 {}", first.port)]);
    let [mut primary, mut middle] = [first.client(), second.client()];
    wait_for_info(&mut middle, &["master_link_status:up"]);
    let third = Server::start(&["--replicaof", &format!("127.0.0.1 {}", second.port)]);
    let mut last = third.client();
    wait_for_info(&mut last, &["master_link_status:up"]);
    fill(&mut primary);
    assert_eq!(run(&mut primary, "WAIT 1 60000"), "int(1)");
    let expected = read_back(&mut primary);
    assert_eq!(read_back(&mut middle), expected);
    wait_until("the last replica has the same data", || read_back(&mut last) == expected);
    assert!(run(&mut middle, "WAIT 1 0").contains("cannot be used with replica instances"));
    assert!(run(&mut middle, "ROLE").contains("connected"));
}

#[test]
fn min_replicas_to_write_rejects_writes_without_a_replica() {
    let server = Server::start(&["--min-replicas-to-write", "1"]);
    let mut client = server.client();
    wait_for_reply(&mut client, "SET k 1", |reply| reply.contains("NOREPLICAS"));
    assert!(run(&mut client, "EVAL return{redis.call('incr',KEYS[1])} 1 k").contains("NOREPLICAS"));
    assert_eq!(run(&mut client, "GET k"), "nil");
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    wait_for_reply(&mut client, "SET k 1", |reply| !reply.contains("NOREPLICAS"));
    assert_eq!(run(&mut client, "WAIT 1 60000"), "int(1)");
    assert_eq!(run(&mut replica.client(), "GET k"), "bulk-string('\"1\"')");
    drop(replica);
    wait_for_reply(&mut client, "SET k 1", |reply| reply.contains("NOREPLICAS"));
}

#[test]
fn sync_sends_a_length_prefixed_snapshot() {
    let server = Server::start(&[]);
    run(&mut server.client(), "SET k value");
    let mut tool = server.connect();
    exchange(&mut tool, b"SYNC\r\n", b"");
    let snapshot = read_snapshot(&mut tool);
    assert!(snapshot.starts_with(b"REDIS00") && snapshot.windows(5).any(|bytes| bytes == b"value"));
    run(&mut server.client(), "SET k 2");
    exchange(&mut tool, b"", b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n2\r\n");
}

#[test]
fn a_primary_sends_its_last_writes_before_it_becomes_a_replica() {
    let server = Server::start(&[]);
    let (mut client, silent) = (server.connect(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let demotion = format!("SET k last\r\nREPLICAOF 127.0.0.1 {}\r\n", silent.local_addr().unwrap().port());
    for _ in 0..10 {
        let mut tool = server.connect();
        exchange(&mut tool, b"SYNC\r\n", b"");
        read_snapshot(&mut tool);
        exchange(&mut client, b"SET k 1\r\n", b"+OK\r\n");
        exchange(&mut tool, b"", &stream_of("SELECT 0;SET k 1"));
        exchange(&mut client, demotion.as_bytes(), b"+OK\r\n+OK\r\n");
        assert_eq!(read_to_close(&mut tool), stream_of("SET k last"));
        exchange(&mut client, b"REPLICAOF NO ONE\r\n", b"+OK\r\n");
    }
}

/// Reads `$LENGTH` and the snapshot, skipping the keep-alive newlines before it.
fn read_snapshot(tool: &mut RawConnection) -> Vec<u8> {
    use std::io::Read;
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") || line.len() < 3 {
        let mut byte = [0];
        tool.read_exact(&mut byte).expect("the server sends a length");
        if line.is_empty() && byte == *b"\n" {
            continue;
        }
        line.push(byte[0]);
    }
    let length =
        String::from_utf8_lossy(&line).trim().strip_prefix('$').and_then(|text| text.parse().ok()).expect("a length");
    let mut snapshot = vec![0; length];
    tool.read_exact(&mut snapshot).expect("the server sends the snapshot");
    snapshot
}

#[test]
fn failover_swaps_roles_repeatedly() {
    let first = Server::start(&[]);
    let mut client = first.client();
    assert!(run(&mut client, "FAILOVER").contains("requires connected replicas"));
    let mut second = Server::start(&["--replicaof", &format!("127.0.0.1 {}", first.port)]);
    let mut other = second.client();
    wait_for_info(&mut client, &["state=online"]);
    for round in 1..=4 {
        let [primary, replica] = if round % 2 == 1 { [&mut client, &mut other] } else { [&mut other, &mut client] };
        assert_eq!(run(primary, "INCR rounds"), format!("int({round})"));
        assert_eq!(run(primary, "FAILOVER TIMEOUT 10000"), "ok");
        wait_for_info(replica, &["role:master"]);
        wait_for_info(primary, &["master_link_status:up"]);
        assert!(run(primary, "SET k 1").contains("read only replica"));
        wait_for_info(replica, &["state=online"]);
    }
    assert_eq!(run(&mut client, "GET rounds"), "bulk-string('\"4\"')");
    assert_eq!(run(&mut other, "GET rounds"), "bulk-string('\"4\"')");
    second.log_line("partial resync from");
}

/// Tools wait until INFO shows `no-failover` before they send REPLICAOF, which is refused during a failover.
#[test]
fn info_reports_a_failover_until_the_replica_has_answered() {
    let primary = Server::start(&[]);
    let mut client = primary.client();
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_info(&mut client, &["state=online"]);
    replica.freeze();
    assert_eq!(run(&mut client, &format!("FAILOVER TO 127.0.0.1 {} FORCE TIMEOUT 50", replica.port)), "ok");
    wait_for_info(&mut client, &["role:slave"]);
    let report = run(&mut client, "INFO replication");
    replica.signal("-CONT");
    assert!(report.contains("master_failover_state:failover-in-progress"), "{report}");
    wait_for_info(&mut client, &["master_failover_state:no-failover"]);
    assert_eq!(run(&mut client, "REPLICAOF NO ONE"), "ok");
}

const DEMOTED: &[u8] = b"-UNBLOCKED force unblock from blocking operation, instance state changed";

fn with_replica() -> (Server, redis::Connection, Server) {
    let primary = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let mut client = primary.client();
    wait_for_info(&mut replica.client(), &["master_link_status:up"]);
    wait_for_info(&mut client, &["state=online"]);
    (primary, client, replica)
}

fn send(server: &Server, command: &str) -> RawConnection {
    let mut connection = server.connect();
    exchange(&mut connection, format!("{command}\r\n").as_bytes(), b"");
    connection
}

#[test]
fn a_pause_is_ended_only_by_its_owner() {
    for [first, last] in [["CLIENT UNPAUSE", "FAILOVER ABORT"], ["FAILOVER ABORT", "CLIENT UNPAUSE"]] {
        let (primary, mut client, replica) = with_replica();
        replica.freeze();
        for command in ["SET n 1", "CLIENT PAUSE 600000 WRITE", "FAILOVER", first] {
            assert_eq!(run(&mut client, command), "ok");
        }
        let mut writer = send(&primary, "INCR n");
        // Cores look for the end of a failover every 100 ms.
        run(&mut client, "WAIT 2 300");
        assert_eq!(testkit::query::<u64>(&mut client, "GET n"), 1, "{first}");
        assert_eq!(run(&mut client, last), "ok");
        exchange(&mut writer, b"", b":2\r\n");
    }
}

#[test]
fn failover_abort_restores_the_primary_before_it_replies() {
    let (primary, mut client, replica) = with_replica();
    replica.freeze();
    assert_eq!(run(&mut client, &format!("FAILOVER TO 127.0.0.1 {} FORCE TIMEOUT 50", replica.port)), "ok");
    wait_for_info(&mut client, &["role:slave"]);
    exchange(&mut primary.connect(), b"FAILOVER ABORT\r\nSET k 1\r\n", b"+OK\r\n+OK\r\n");
    replica.signal("-CONT");
    wait_for_reply(&mut replica.client(), "EXISTS k", |reply| reply == "int(1)");
}

#[test]
fn only_a_successful_failover_unblocks_clients() {
    for fails in [false, true] {
        let (mut primary, mut client, replica) = with_replica();
        let mut blocked = ["BLPOP q 0", "WAIT 2 0", "WAITAOF 0 2 0"].map(|command| send(&primary, command));
        wait_for_info(&mut client, &["blocked_clients:3"]);
        if fails {
            run(&mut replica.client(), "CONFIG SET requirepass secret");
        }
        assert_eq!(run(&mut client, "FAILOVER"), "ok");
        if fails {
            primary.log_line("remains the primary");
            wait_for_reply(&mut client, "RPUSH q job", |reply| reply == "int(1)");
            exchange(&mut blocked[0], b"", b"*2\r\n$1\r\nq\r\n$3\r\njob\r\n");
            wait_for_info(&mut client, &["blocked_clients:2"]);
        } else {
            wait_for_reply(&mut replica.client(), "RPUSH q job", |reply| reply == "int(1)");
            blocked.iter_mut().for_each(|connection| exchange(connection, b"", DEMOTED));
            wait_for_reply(&mut client, "LLEN q", |reply| reply == "int(1)");
        }
    }
}

#[test]
fn only_a_replica_with_a_copy_offers_itself_to_sentinel() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let follow = format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port());
    let (_primary, mut client, replica) = with_replica();
    let check = |client: &mut redis::Connection, priority: &str, has_synced: bool| {
        assert_eq!(run(client, &follow), "ok");
        assert_eq!(testkit::info_field(client, "slave_priority"), priority);
        assert_eq!(testkit::info_field(client, "master_link_down_since_seconds") != "-1", has_synced);
    };
    check(&mut replica.client(), "100", true);
    check(&mut client, "0", false);
    assert_eq!([run(&mut client, "REPLICAOF NO ONE"), run(&mut client, "SET k 1")], ["ok", "ok"]);
    check(&mut client, "100", false);
}

#[test]
fn the_loss_of_a_delayed_flush_is_logged() {
    for command in ["FAILOVER", "SHUTDOWN"] {
        let (mut primary, _, _replica) = with_replica();
        exchange(&mut primary.connect_memcached(), b"flush_all 600\r\n", b"OK\r\n");
        primary.log_line("can cancel it");
        let _operator = send(&primary, command);
        primary.log_line("is lost; repeat it");
    }
}

/// Neither server may flush its data for a full sync from the other, which would then be empty too.
#[test]
fn two_servers_that_replicate_each_other_keep_their_data() {
    let first = Server::start(&[]);
    let second = Server::start(&["--replicaof", &format!("127.0.0.1 {}", first.port)]);
    let [mut client, mut other] = [first.client(), second.client()];
    run(&mut client, "SET k 1");
    wait_for_info(&mut other, &["master_link_status:up"]);
    assert_eq!(run(&mut client, "WAIT 1 60000"), "int(1)");
    assert_eq!(run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", second.port)), "ok");
    wait_for_info(&mut other, &["master_link_status:down"]);
    for server in [&mut client, &mut other] {
        assert_eq!(run(server, "REPLICAOF NO ONE"), "ok");
        assert_eq!(run(server, "GET k"), "bulk-string('\"1\"')");
    }
}

/// After another error, Redis falls back to SYNC and sends no acknowledgements, so WAIT and FAILOVER hang.
#[test]
fn a_sync_of_the_own_primary_is_refused_with_an_error_that_redis_retries() {
    let primary = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_info(&mut replica.client(), &["master_link_status:up"]);
    let request = format!("REPLCONF listening-port {}\r\nPSYNC ? -1\r\n", primary.port);
    let replies = b"+OK\r\n-NOMASTERLINK this server is a replica of the requesting server\r\n";
    exchange(&mut replica.connect(), request.as_bytes(), replies);
}

/// A primary that does not reply must not keep the settings locked.
#[test]
fn an_unresponsive_primary_blocks_no_commands() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    let server = Server::start(&[]);
    let mut client = server.client();
    assert_eq!(run(&mut client, &format!("REPLICAOF 127.0.0.1 {port}")), "ok");
    let _accepted = silent.accept().unwrap();
    for command in ["CONFIG SET timeout 7", "REPLICAOF NO ONE", "SET k 1"] {
        assert_eq!(run(&mut client, command), "ok", "{command}");
    }
}
