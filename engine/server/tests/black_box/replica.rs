//! Pinion as a replica of Redis.

use testkit::{RedisServer, Server, exchange, run, wait_for_info};

use crate::snapshots::{fill, read_back};

#[test]
#[ignore = "needs redis-server on the PATH"]
fn a_replica_of_redis_syncs_and_resumes_after_a_disconnect() {
    let directory = tempfile::tempdir().unwrap();
    let (primary, mut redis) = RedisServer::start(directory.path(), &["--repl-diskless-sync-delay", "0"]);
    fill(&mut redis);
    let expected = read_back(&mut redis);
    let server = Server::start(&[]);
    let mut client = server.client();
    run(&mut client, "SET own 1");
    let (mut waiting, mut queueing) = (server.connect(), server.connect());
    exchange(&mut waiting, b"PING\r\nBLPOP log 0\r\n", b"+PONG\r\n");
    exchange(&mut queueing, b"MULTI\r\nSET own 1\r\n", b"+OK\r\n+QUEUED\r\n");
    assert_eq!(run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "ok");
    wait_for_info(&mut client, &["master_link_status:up"]);
    assert_eq!(read_back(&mut client), expected, "the replica's earlier data is gone");
    exchange(&mut waiting, b"", b"-UNBLOCKED force unblock from blocking operation");
    exchange(&mut queueing, b"EXEC\r\n", b"-EXECABORT Transaction discarded because of: READONLY");
    let published = b"+OK\r\n+QUEUED\r\n*1\r\n:0\r\n";
    exchange(&mut server.connect(), b"MULTI\r\nPUBLISH news 1\r\nEXEC\r\n", published);
    for round in 1..=3 {
        for _ in 0..1000 {
            run(&mut redis, "INCR counter");
        }
        redis::pipe().atomic().cmd("LPUSH").arg("log").arg(round).cmd("INCR").arg("rounds").exec(&mut redis).unwrap();
        run(&mut redis, "CLIENT KILL TYPE replica");
        run(&mut redis, "SET soon 1 PX 1");
    }
    testkit::wait_for_reply(&mut redis, "GET soon", |reply| reply == "nil");
    assert_eq!(run(&mut redis, "WAIT 1 60000"), "int(1)");
    let found = ["GET counter", "LRANGE log 0 -1", "GET rounds", "GET soon"].map(|command| run(&mut client, command));
    assert_eq!(
        found,
        ["GET counter", "LRANGE log 0 -1", "GET rounds", "GET soon"].map(|command| run(&mut redis, command))
    );
    assert_eq!(found[0], "bulk-string('\"3000\"')");
    let statistics = run(&mut redis, "INFO stats");
    assert!(statistics.contains("sync_full:1\\r") && !statistics.contains("sync_partial_ok:0"), "{statistics}");
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn a_replica_accepts_writes_only_after_replicaof_no_one() {
    let directory = tempfile::tempdir().unwrap();
    let (primary, mut redis) = RedisServer::start(directory.path(), &[]);
    run(&mut redis, "CONFIG SET requirepass hush");
    let address = format!("127.0.0.1 {}", primary.port);
    let own = tempfile::tempdir().unwrap();
    let flags = ["--dir", own.path().to_str().unwrap(), "--save", "3600 1"];
    let server = Server::start(&flags);
    (0..3000).for_each(|number| _ = run(&mut server.client(), &format!("SET old:{number} 1")));
    server.signal("-TERM");
    server.wait();
    let mut server = Server::start(&[&flags[..], &["--replicaof", &address]].concat());
    let mut client = server.client();
    server.log_line("the primary requires a password: set masterauth");
    let mut queueing = server.connect();
    exchange(&mut queueing, b"MULTI\r\nGET old:1\r\n", b"+OK\r\n+QUEUED\r\n");
    assert_eq!(run(&mut client, "CONFIG SET replica-serve-stale-data no"), "ok");
    let errors = ["GET old:1", "EVAL return{redis.call('get',KEYS[1])} 1 k"].map(|command| run(&mut client, command));
    assert!(errors[0].contains("MasterDown") && errors[1].contains("on a stale replica"), "{errors:?}");
    exchange(&mut queueing, b"EXEC\r\n", b"-EXECABORT Transaction discarded because of: MASTERDOWN");
    assert_eq!(run(&mut client, "CONFIG SET masterauth hush"), "ok");
    wait_for_info(&mut client, &["master_link_status:up"]);
    assert_eq!(run(&mut client, "DBSIZE"), "int(0)", "the keys from the replica's snapshot are gone");
    for command in ["SET k 1", "EVAL return{redis.call('incr',KEYS[1])} 1 k", "FLUSHALL"] {
        let reply = run(&mut client, command);
        assert!(reply.contains("read only replica"), "{command}: {reply}");
    }
    run(&mut redis, "SET k 1");
    assert_eq!(run(&mut redis, "WAIT 1 60000"), "int(1)");
    assert_eq!(run(&mut client, "REPLICAOF NO ONE"), "ok");
    assert_eq!(run(&mut client, "INCR k"), "int(2)");
    run(&mut redis, "SET k 7");
    assert!(run(&mut client, "ROLE").contains("master"));
    assert_eq!(run(&mut client, "INCR k"), "int(3)");
}
