//! `pinion-ctl inspect`, and what `doctor` says about a replica whose primary has something that Pinion lacks.

use testkit::{RedisServer, Server, program_from, query, run, wait_until};

use crate::ctl::{QUIET, ctl};

#[test]
#[ignore = "needs Redis 8.8 or later in PINION_TEST_REDIS_NEWEST"]
fn what_would_not_carry_over_is_listed_before_and_named_after_a_replica_has_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--databases", "32", "--repl-diskless-sync-delay", "0"];
    let (redis, mut client) =
        RedisServer::start_program(&program_from("PINION_TEST_REDIS_NEWEST"), directory.path(), &flags);
    let server = Server::start(&[&QUIET[..], &["--maxmemory", "64mb", "--maxmemory-policy", "noeviction"]].concat());
    let inspect = || ctl(&server, &format!("inspect --from 127.0.0.1:{}", redis.port));
    query::<()>(&mut client, "SET fine 1");
    inspect().prints(0, "Inspected 1 key on 1 server.\nEverything would carry over.");
    query::<()>(&mut client, "CONFIG SET notify-keyspace-events Ex");
    inspect().prints(1, "notify-keyspace-events is \"xE\" there, and \"\" in Pinion.");

    let long_key = format!("SET {} 1", "k".repeat(20_000));
    for (writes, listed, named) in [
        (&["ARSET private 0 a"][..], "The key 'private' in db0 has the type array", ["the command ARSET", "an array"]),
        (
            &["VADD private VALUES 1 1 a"],
            "Pinion lacks VADD, which has had 1 call",
            ["the command VADD", "module type"],
        ),
        (&[&long_key], "a name above the limit of 16.0 KiB", ["a key above 16 KiB", "a key of 20000 bytes"]),
        (&["SELECT 20", "SET private 1"], "db20 has 1 key", ["a database above 15", "keys in database 20"]),
    ] {
        let follow = format!("REPLICAOF 127.0.0.1 {}", redis.port);
        assert_eq!([run(&mut client, "FLUSHALL"), run(&mut server.client(), &follow)], ["ok", "ok"]);
        testkit::wait_for_info(&mut server.client(), &["master_link_status:up"]);
        wait_until("the stream flows", || {
            run(&mut client, "SET fine 1") == "ok" && run(&mut client, "WAIT 1 100") == "int(1)"
        });
        writes.iter().for_each(|write| _ = query::<redis::Value>(&mut client, write));
        inspect().prints(2, listed);
        // The replica stops at the command, and then at the value in the snapshot.
        for cause in named {
            wait_until(cause, || ctl(&server, "doctor").stdout.contains(cause));
            assert!(!run(&mut server.client(), "PINION STATUS").contains("private"));
            assert_eq!(["REPLICAOF NO ONE", &follow].map(|command| run(&mut server.client(), command)), ["ok", "ok"]);
        }
        assert_eq!(run(&mut server.client(), "REPLICAOF NO ONE"), "ok");
    }
    // The snapshot now leaves database 20 selected, but no command uses it.
    let follow = format!("REPLICAOF 127.0.0.1 {}", redis.port);
    assert_eq!([run(&mut client, "FLUSHDB"), run(&mut server.client(), &follow)], ["ok", "ok"]);
    testkit::wait_for_info(&mut server.client(), &["master_link_status:up"]);
    assert_eq!(["SELECT 0", "SET after 1", "SELECT 20"].map(|command| run(&mut client, command)), ["ok"; 3]);
    wait_until("the write arrives", || run(&mut server.client(), "EXISTS after") == "int(1)");
    assert!(!run(&mut server.client(), "INFO replication").contains("DB index"));
    for command in ["SETRANGE large 9000000 x", "ACL SETUSER default -config"] {
        query::<redis::Value>(&mut client, command);
    }
    let report = inspect();
    report.prints(2, "'large' in db20 has a string above 8.0 MiB");
    report.prints(2, "settings   Not checked: ");
    ctl(&server, "inspect --from 127.0.0.1:1").fails(2, "127.0.0.1:1");
}
