//! The status document, its problems, and the dashboard's routes and login.

use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use status::{History, KeyLists, Permitted, Severity, Status};
use testkit::{Server, exchange, query, run, wait_until};

use crate::observability::{get, raw, start_with, value};

/// Waits for a status that satisfies `is_expected`, and returns it.
#[track_caller]
pub fn wait_for_status(server: &Server, what: &str, is_expected: impl Fn(&Status) -> bool) -> Status {
    let mut status = Status::default();
    wait_until(what, || {
        // A node that loses its lease closes the connections that wait for a reply.
        let mut client = server.client();
        let Ok(json) = redis::cmd("PINION").arg("STATUS").query::<String>(&mut client) else { return false };
        status = serde_json::from_str(&json).unwrap();
        is_expected(&status)
    });
    status
}

fn has(status: &Status, id: &str) -> bool {
    status.problems.iter().any(|problem| problem.id == id)
}

fn body<T: serde::de::DeserializeOwned>(response: &str) -> T {
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap_or_else(|_| panic!("{response}"))
}

fn keys(port: u16, login: &str, headers: &str) -> String {
    let authorization = format!("Authorization: Basic {}", BASE64_STANDARD.encode(login));
    raw(port, &format!("GET /api/keys HTTP/1.1\r\n{headers}\r\n{authorization}\r\nConnection: close\r\n\r\n"))
}

#[test]
fn reads_of_both_protocols_are_counted_once_and_kept_in_the_history() {
    let (server, port) = start_with(&[]);
    let mut client = server.client();
    for command in ["SET k v", "GET k", "MGET k k none"] {
        run(&mut client, command);
    }
    exchange(&mut server.connect_memcached(), b"get k\r\nget none\r\n", b"VALUE k 0 1\r\nv\r\nEND\r\nEND\r\n");
    let mut history = History::default();
    wait_until("the history has the reads", || {
        history = body(&get(port, "/api/history"));
        history.points.iter().any(|point| point.p50_us.is_some() && point.misses > 0.0)
    });
    let newer: History = body(&get(port, &format!("/api/history?since={}", history.points[0].time_ms)));
    assert!(newer.points.iter().all(|point| point.time_ms > history.points[0].time_ms));
    assert!(get(port, "/api/history?since=x").starts_with("HTTP/1.1 400"));
    wait_until("all are sampled", || get(port, "/metrics").contains("pinion_reads_total{result=\"miss\"} 2\n"));
    let page = get(port, "/metrics");
    let reads =
        ["memory", "ssd", "origin", "miss"].map(|it| value(&page, &format!("pinion_reads_total{{result=\"{it}\"}}")));
    assert_eq!(reads, [4.0, 0.0, 0.0, 2.0]);
    assert_eq!(value(&page, "pinion_memcached_request_duration_seconds_count"), 2.0);
    let status: Status = body(&get(port, "/api/status"));
    assert!(status.problems.iter().all(|problem| problem.severity == Severity::Notice), "{status:?}");
}

#[test]
fn a_full_memory_is_reported_everywhere_until_it_is_ignored() {
    let (server, port) = start_with(&["--maxmemory", "64mb", "--maxmemory-policy", "noeviction"]);
    let mut client = server.client();
    assert_eq!(query::<String>(&mut client, "MEMORY DOCTOR"), "No memory problems detected.\n");
    let value_text = "x".repeat(100_000);
    assert!((0..1000).any(|key| redis::cmd("SET").arg(key).arg(&value_text).exec(&mut client).is_err()));
    let status = wait_for_status(&server, "the memory is full", |status| status.errors.out_of_memory > 0);
    assert_eq!((status.problems[0].id.as_str(), status.problems[0].severity), ("memory-full", Severity::Critical));
    assert!(value(&get(port, "/metrics"), "pinion_problem{problem=\"memory-full\"}") >= 2.0);
    assert_eq!(run(&mut client, "CONFIG RESETSTAT"), "ok");
    // Without further writes it remains a warning.
    let status = wait_for_status(&server, "no write is refused", |status| status.errors.out_of_memory == 0);
    assert_eq!((status.problems[0].id.as_str(), status.problems[0].severity), ("memory-full", Severity::Warning));
    assert!(run(&mut client, "CONFIG SET ignore-problems memory").contains("unknown problem"));
    assert_eq!(run(&mut client, "CONFIG SET ignore-problems hot-key,memory-full"), "ok");
    wait_for_status(&server, "it is ignored", |status| !has(status, "memory-full"));
}

#[test]
fn a_stalled_core_is_reported_over_http() {
    let (server, port) = start_with(&["--enable-debug-command", "yes"]);
    wait_for_status(&server, "the first sample", |_| true);
    server.connect().write_all(b"DEBUG SLEEP 600\r\n").unwrap();
    wait_until("the core is stalled", || has(&body(&get(port, "/api/status")), "stalled"));
}

#[test]
fn a_stuck_script_is_reported_and_its_errors_name_no_key() {
    let (server, port) = start_with(&["--busy-reply-threshold", "10"]);
    assert!(run(&mut server.client(), "EVAL error({err=KEYS[1]}) 1 session:abc").contains("session:abc"));
    let page = get(port, "/metrics");
    assert!(!page.contains("session:abc") && value(&page, "pinion_error_replies_total{code=\"other\"}") == 1.0);
    let mut stuck = server.connect();
    stuck.write_all(b"EVAL \"while true do end\" 0\r\n").unwrap();
    wait_for_status(&server, "the script is busy", |status| has(status, "busy-script"));
    wait_until("it is not healthy", || get(port, "/healthz").contains("requests get -BUSY"));
    assert!(get(port, "/livez").starts_with("HTTP/1.1 200"));
    assert_eq!(run(&mut server.client(), "SCRIPT KILL"), "ok");
    wait_until("it is healthy", || get(port, "/healthz").starts_with("HTTP/1.1 200"));
    wait_for_status(&server, "it has ended", |status| !has(status, "busy-script"));
}

#[test]
fn key_names_need_a_login_with_the_matching_rights() {
    let (server, port) = start_with(&["--slowlog-log-slower-than", "0"]);
    let mut client = server.client();
    redis::cmd("SET").arg(b"covert\xff\n").arg("x".repeat(5000)).exec(&mut client).unwrap();
    assert_eq!(run(&mut client, "ACL SETUSER viewer on >pass:word +pinion|bigkeys ~other:*"), "ok");
    assert!(
        keys(port, "viewer:pass:word", "Host: x")
            .contains(r#""largest_keys":{"denied":"This user lacks the ACL rule %R"#)
    );
    assert_eq!(run(&mut client, "ACL SETUSER viewer %R~*"), "ok");
    let lists: KeyLists = body(&keys(port, "viewer:pass:word", "Host: cache.example"));
    assert!(matches!(&lists.largest_keys, Permitted::Entries(it) if it[0].key == r"covert\xff\x0a"), "{lists:?}");
    assert!(matches!((&lists.hot_keys, &lists.slow_commands), (Permitted::Denied(_), Permitted::Denied(_))));
    let lists = keys(port, ":", "Host: localhost:1");
    assert!(lists.contains(r#""arguments":["SET","covert"#) && !lists.contains("pass:word"), "{lists}");
    assert_eq!(run(&mut client, "ACL SETUSER viewer off"), "ok");
    for (response, code) in [
        (get(port, "/api/keys"), 401),
        (get(port, "/api/advice"), 401),
        (keys(port, "viewer:pass:word", "Host: localhost"), 401),
        (keys(port, "(node):", "Host: localhost"), 401),
        (keys(port, ":", "Host: rebound.example"), 403),
        (keys(port, ":", "Host: localhost\r\nX-Forwarded-For: 192.0.2.1"), 403),
    ] {
        assert!(response.starts_with(&format!("HTTP/1.1 {code}")) && !response.contains("covert"), "{response}");
    }
    assert!(run(&mut client, "ACL LOG 1").contains("dashboard"));
    wait_for_status(&server, "the logins are counted", |status| status.errors.failed_logins == 2);
    assert!(["/", "/metrics", "/api/status", "/api/history"].iter().all(|path| !get(port, path).contains("covert")));
    assert!(get(port, "/").contains("content-security-policy: default-src 'none'"));
}

#[test]
fn the_busiest_commands_and_clients_are_named() {
    let (server, port) = start_with(&[]);
    let (mut pool, mut reads) = ([(); 5].map(|()| server.client()), redis::pipe());
    pool.iter_mut().for_each(|client| query(client, "CLIENT SETNAME covert"));
    (0..200).for_each(|key| _ = reads.hget(key, "f"));
    wait_until("the pool is first", || {
        pool.iter_mut().for_each(|client| reads.exec(client).unwrap());
        let lists: KeyLists = body(&keys(port, ":", "Host: localhost"));
        let Permitted::Entries(clients) = lists.clients else { panic!("{lists:?}") };
        let top = &clients[0];
        (&*top.name, &*top.command, top.connections) == ("covert", "hget", 5) && top.requests > 0.0
    });
    let status = wait_for_status(&server, "HGET is listed", |status| {
        reads.exec(&mut server.client()).unwrap();
        status.commands.iter().any(|it| it.name == "hget" && it.requests >= 20.0 && it.time_share > 0.0)
    });
    assert!(!format!("{status:?}").contains("covert"));
    assert_eq!(run(&mut pool[0], "ACL SETUSER default -client|list"), "ok");
    assert!(keys(port, ":", "Host: localhost").contains(r#""clients":{"denied""#));
}

#[test]
fn large_requests_are_logged_whether_or_not_they_arrive_at_once() {
    let server = Server::start(&["--commandlog-request-larger-than", "1000"]);
    let mut client = server.client();
    for (key, bytes) in [("a", 900), ("b", 1000), ("c", 2 << 20)] {
        redis::cmd("SET").arg(key).arg("x".repeat(bytes)).exec(&mut client).unwrap();
        redis::cmd("GET").arg(key).exec(&mut client).unwrap();
    }
    type Log = Vec<(u64, u64, u64, Vec<String>, String, String)>;
    let mut logged = |kind: &str| -> Vec<(u64, String)> {
        let log: Log = query(&mut client, &format!("COMMANDLOG GET -1 {kind}"));
        log.into_iter().map(|(_, _, bytes, args, ..)| (bytes, args[..2].join(" "))).collect()
    };
    wait_until("both are logged", || logged("large-request") == [(2_097_184, "SET c".into()), (1029, "SET b".into())]);
    wait_until("one is logged", || logged("large-reply") == [(2_097_164, "GET c".into())]);
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_finds_the_hot_key() {
    let server = Server::start(&[]);
    let mut requests = redis::pipe();
    for key in 0..2000 {
        requests.set(key, "v").get(key).get(key).get(key);
    }
    requests.set("hot", "v");
    for _ in 0..5000 {
        requests.get("hot");
    }
    requests.exec(&mut server.client()).unwrap();
    let mut cli = std::process::Command::new("redis-cli");
    let output =
        String::from_utf8(cli.args(["-p", &server.port.to_string(), "--hotkeys"]).output().unwrap().stdout).unwrap();
    assert!(output.lines().find(|line| line.starts_with("hot key found")).unwrap().ends_with("hot\""), "{output}");
}

mod with_other_servers {
    use super::*;
    use crate::cluster::{three_primaries, wait_for_voters};

    #[test]
    fn both_ends_of_a_broken_replication_link_report_it() {
        let mut primary = Server::start(&[]);
        let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
        let mut client = primary.client();
        testkit::wait_for_info(&mut client, &["state=online"]);
        assert_eq!(["SET k first", "WAIT 1 0"].map(|it| run(&mut client, it)), ["ok", "int(1)"]);
        replica.freeze();
        assert_eq!(run(&mut primary.client(), "SET k v"), "ok");
        let status = wait_for_status(&primary, "the replica lags", |status| has(status, "replica-lagging"));
        assert!(status.replication.replicas[0].lag_bytes > 0, "{status:?}");
        replica.signal("-CONT");
        wait_for_status(&primary, "it has caught up", |status| !has(status, "replica-lagging"));
        primary.kill();
        wait_for_status(&replica, "the link is down", |status| has(status, "primary-link-down"));
    }

    #[test]
    #[ignore = "needs redis-server"]
    fn a_replica_that_waits_for_its_snapshot_is_syncing_and_not_down() {
        let directory = tempfile::tempdir().unwrap();
        let (primary, _) = testkit::RedisServer::start(
            directory.path(),
            &["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "600"],
        );
        let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
        let has_waited = |status: &Status| status.replication.primary.as_ref().is_some_and(|link| link.down_s >= 5);
        let status = wait_for_status(&replica, "it has waited", has_waited);
        assert!(!has(&status, "primary-link-down"), "{status:?}");
    }

    #[test]
    fn a_node_links_to_the_others_and_charts_their_sum() {
        let ports = [(); 2].map(|()| testkit::free_port());
        let members =
            ports.map(|port| crate::cluster::Member::start_with(&["--metrics-bind", &format!("127.0.0.1:{port}")]));
        assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        crate::cluster::join(&members);
        let url = format!("http://127.0.0.1:{}/", ports[1]);
        let has_link =
            |status: &Status| status.cluster.iter().flat_map(|it| &it.nodes).any(|node| node.dashboard == url);
        wait_for_status(&members[0].server, "the link has arrived", has_link);
        let misses = |path| body::<History>(&get(ports[0], path)).points.iter().map(|point| point.misses).sum::<f64>();
        wait_until("the other node's reads are charted", || {
            members[1].ask("GET none");
            misses("/api/cluster-history") > 0.0
        });
        assert_eq!(misses("/api/history"), 0.0);
    }

    #[test]
    fn every_node_reports_the_problems_of_the_others_and_of_the_cluster() {
        let mut members = three_primaries();
        wait_for_voters(&members);
        (0..5).for_each(|_| assert!(members[1].ask("AUTH nobody wrong").contains("WRONGPASS")));
        let status = wait_for_status(&members[0].server, "it has arrived", |status| has(status, "failed-logins"));
        let node = status.problems.into_iter().find(|problem| problem.id == "failed-logins").unwrap().node;
        assert_eq!(node, Some(format!("127.0.0.1:{}", members[1].server.port)));
        members[2].server.kill();
        wait_for_status(&members[0].server, "a primary is down", |status| has(status, "slots-unserved"));
        members[1].server.kill();
        let status = wait_for_status(&members[0].server, "no majority", |status| has(status, "no-majority"));
        assert_eq!(status.problems[0].id, "no-majority");
    }
}

#[test]
fn a_name_with_a_colon_logs_in_and_gets_only_its_own_lists() {
    let users = ["--user", "team on nopass", "--user", "team:ops on >pass:word ~* +@all db=0"];
    let (_server, port) = start_with(&[&users[..], &["--rename-command", "SLOWLOG", ""]].concat());
    let lists = keys(port, "team:ops:pass:word", "Host: cache.example");
    assert!(lists.contains(r#""largest_keys":{"denied":"This user lacks the ACL rule alldbs"#), "{lists}");
    assert!(lists.contains("rename-command hides slowlog|get"), "{lists}");
}

#[test]
fn a_replica_above_its_memory_limit_is_reported() {
    let primary = Server::start(&[]);
    let replica = Server::start(&["--maxmemory", "64mb", "--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (mut client, value) = (primary.client(), "x".repeat(1_000_000));
    testkit::wait_for_field(&mut replica.client(), "master_link_status", "up");
    (0..70).for_each(|key| redis::cmd("SET").arg(key).arg(&value).exec(&mut client).unwrap());
    wait_for_status(&replica, "it is reported", |status| has(status, "memory-over-limit"));
}
