//! Write commands of Redis 8 and Valkey 9: every form that these servers propagate is applied, and Pinion's own
//! append-only file replays their options. The commands are in `newer_commands.txt`.

use std::path::Path;

use redis::{Connection, Value};
use testkit::{RedisServer, Server, program_from, query, run};

const COMMANDS: &str = include_str!("newer_commands.txt");
const COMPATIBILITY: &str = include_str!("../../../../docs/reference/compatibility.md");
const DURABLE: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

fn start_peer(program: &str, directory: &Path) -> (RedisServer, Connection) {
    RedisServer::start_program(program, directory, &[&DURABLE[..], &["--aof-use-rdb-preamble", "no"]].concat())
}

/// Runs the commands in those sections of `newer_commands.txt` whose heading names one of `servers`.
fn write_all(client: &mut Connection, servers: &[&str]) {
    let mut is_selected = false;
    for line in COMMANDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            is_selected = line.trim_matches(['[', ']']).split(' ').any(|name| servers.contains(&name));
        } else if is_selected {
            line.split("; ").for_each(|command| _ = query::<Value>(client, command));
        }
    }
}

/// One line for each key of databases 0 to 3, with its expiry time and its value.
fn contents(client: &mut Connection) -> Vec<String> {
    let mut lines = Vec::new();
    for database in (0..4).rev() {
        query::<()>(client, &format!("SELECT {database}"));
        for key in sorted(client, "KEYS *") {
            let expiry = run(client, &format!("PEXPIRETIME {key}"));
            lines.push(format!("{database} {key} {expiry} {}", value(client, &key)));
        }
    }
    assert!(lines.len() > 60, "{lines:?}");
    lines
}

fn sorted(client: &mut Connection, command: &str) -> Vec<String> {
    let mut names: Vec<String> = query(client, command);
    names.sort();
    names
}

fn value(client: &mut Connection, key: &str) -> String {
    match query::<String>(client, &format!("TYPE {key}")).as_str() {
        "string" if key.starts_with("p:") => run(client, &format!("PFCOUNT {key}")),
        "string" => run(client, &format!("GET {key}")),
        "list" => run(client, &format!("LRANGE {key} 0 -1")),
        "set" => sorted(client, &format!("SMEMBERS {key}")).join(" "),
        "zset" => format!("{:?}", query::<Vec<(String, f64)>>(client, &format!("ZRANGE {key} 0 -1 WITHSCORES"))),
        "hash" => {
            let fields = sorted(client, &format!("HKEYS {key}"));
            let values = run(client, &format!("HMGET {key} {}", fields.join(" ")));
            let ask_ttls = format!("HPEXPIRETIME {key} FIELDS {} {}", fields.len(), fields.join(" "));
            let ttls = key.starts_with("f:").then(|| run(client, &ask_ttls));
            format!("{fields:?} {values} {ttls:?}")
        }
        "stream" => {
            let pending: Vec<(String, String, i64, i64)> = query(client, &format!("XPENDING {key} g - + 100"));
            let pending: Vec<_> = pending.into_iter().map(|(id, consumer, _, count)| (id, consumer, count)).collect();
            let groups: Vec<Vec<Value>> = query(client, &format!("XINFO GROUPS {key}"));
            // Name, consumers, pending entries and the last delivered id.
            let groups: Vec<_> = groups.iter().map(|group| &group[..8]).collect();
            format!("{} {pending:?} {groups:?}", run(client, &format!("XRANGE {key} - +")))
        }
        other => panic!("{key} has the type {other}"),
    }
}

fn assert_contents(client: &mut Connection, expected: &[String]) {
    let found = contents(client);
    found.iter().zip(expected).for_each(|(found, expected)| assert_eq!(found, expected));
    assert_eq!(found.len(), expected.len());
}

/// Checks that Pinion loads the peer's snapshot and AOF, and that each of the peer's write commands is served or
/// documented as missing.
fn check_peer(variable: &str, name: &str) {
    let program = program_from(variable);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (peer, mut client) = start_peer(&program, directory.path());
    write_all(&mut client, &[name]);
    let payload: Vec<u8> = query(&mut client, "DUMP z:1");
    for command in ["RESTORE", "RESTORE-ASKING"] {
        redis::cmd(command).arg(command).arg(1_000_000).arg(&payload).exec(&mut client).expect("the server answers");
    }
    let expected = contents(&mut client);
    let snapshot = tempfile::tempdir().expect("a temporary directory");
    query::<()>(&mut client, "SAVE");
    std::fs::copy(directory.path().join("dump.rdb"), snapshot.path().join("dump.rdb")).expect("the peer has saved");
    let (_loader, mut loaded) = Server::start_in(snapshot.path(), &["--save", "3600 1"]);
    assert_contents(&mut loaded, &expected);
    let writes = sorted(&mut client, "COMMAND LIST FILTERBY ACLCAT write");
    drop(peer);
    let (_server, mut client) = Server::start_in(directory.path(), &DURABLE);
    assert_contents(&mut client, &expected);
    let known = sorted(&mut client, "COMMAND LIST");
    for command in writes.iter().filter(|command| !known.contains(&command.to_lowercase())) {
        let shown = command.to_uppercase().replace('|', " ");
        assert!(
            COMPATIBILITY.contains(&shown),
            "{shown} is neither served nor listed in docs/reference/compatibility.md"
        );
    }
}

#[test]
#[ignore = "needs Redis 8.8 or later in PINION_TEST_REDIS_NEWEST"]
fn commands_propagated_by_the_newest_redis_are_applied() {
    check_peer("PINION_TEST_REDIS_NEWEST", "redis");
}

#[test]
#[ignore = "needs Valkey 9.1 or later in PINION_TEST_VALKEY"]
fn commands_propagated_by_valkey_are_applied() {
    check_peer("PINION_TEST_VALKEY", "valkey");
}

#[test]
fn the_aof_replays_every_option() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = Server::start_in(directory.path(), &DURABLE);
    write_all(&mut client, &["pinion", "pinion-field-ttls"]);
    let expected = contents(&mut client);
    server.signal("-KILL");
    server.wait();
    let (_server, mut client) = Server::start_in(directory.path(), &DURABLE);
    assert_contents(&mut client, &expected);
}

/// The retry of an idempotent XADD must be recognized wherever the stream has gone.
#[test]
#[ignore = "needs Redis 8.8 or later in PINION_TEST_REDIS_NEWEST"]
fn a_retry_is_recognized_after_a_restart_a_promotion_and_a_dump() {
    const ADD: &str = "XADD s IDMP producer 1 * a b";
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut server, mut client) = Server::start_in(directories[0].path(), &DURABLE);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    testkit::wait_for_info(&mut client, &["state=online"]);
    let first = run(&mut client, ADD);
    assert_eq!([run(&mut client, "WAIT 1 0"), run(&mut replica.client(), "REPLICAOF NO ONE")], ["int(1)", "ok"]);
    let (_peer, mut redis) = start_peer(&program_from("PINION_TEST_REDIS_NEWEST"), directories[1].path());
    let payload: Vec<u8> = query(&mut client, "DUMP s");
    redis::cmd("RESTORE").arg("s").arg(0).arg(payload).exec(&mut redis).unwrap();
    server.kill();
    let (_server, restarted) = Server::start_in(directories[0].path(), &DURABLE);
    for mut client in [replica.client(), redis, restarted] {
        assert_eq!([run(&mut client, ADD), run(&mut client, "XLEN s")], [&first, "int(1)"]);
    }
}

#[test]
#[ignore = "needs redis-server 7.0 or later on the PATH"]
fn redis_7_replays_the_effects_of_options_that_it_lacks() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = Server::start_in(directory.path(), &DURABLE);
    write_all(&mut client, &["pinion"]);
    let expected = contents(&mut client);
    server.signal("-KILL");
    server.wait();
    let (_peer, mut client) = start_peer("redis-server", directory.path());
    assert_contents(&mut client, &expected);
}
