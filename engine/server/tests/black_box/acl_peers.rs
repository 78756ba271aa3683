//! The ACL rules of the newest Redis and Valkey: their names, their categories, and Valkey's database rules.

use std::collections::BTreeSet;

use redis::Connection;
use testkit::{RawConnection, RedisServer, Server, exchange, info_field, program_from, query, run};

const DENIED: &str = "-NOPERM No permissions to access database";
const APP: &str = "ACL SETUSER app on nopass ~* &* +@all db=1,2";

#[test]
fn a_user_is_confined_to_its_databases() {
    let server = Server::start(&[]);
    check_databases(server.port, &mut server.client());
}

#[test]
#[ignore = "needs Valkey 9.1 or later in PINION_TEST_VALKEY"]
fn rules_and_categories_are_those_of_valkey() {
    let directory = tempfile::tempdir().unwrap();
    let (peer, mut client) = RedisServer::start_program(&program_from("PINION_TEST_VALKEY"), directory.path(), &[]);
    check_names(&mut client);
    check_databases(peer.port, &mut client);
}

#[test]
#[ignore = "needs Redis 8.8 or later in PINION_TEST_REDIS_NEWEST"]
fn rules_and_categories_are_those_of_the_newest_redis() {
    let (directory, program) = (tempfile::tempdir().unwrap(), program_from("PINION_TEST_REDIS_NEWEST"));
    let (_peer, mut client) = RedisServer::start_program(&program, directory.path(), &[]);
    check_names(&mut client);
}

/// A rule may name each command and category of `peer`, and the commands that both have are in the same categories.
fn check_names(peer: &mut Connection) {
    let server = Server::start(&[]);
    let own = &mut server.client();
    let names = |client: &mut Connection, command: &str| BTreeSet::from_iter(query::<Vec<String>>(client, command));
    let (commands, categories) = (names(peer, "COMMAND LIST"), names(peer, "ACL CAT"));
    let all = commands.iter().cloned().chain(categories.iter().map(|name| format!("@{name}")));
    let refused: Vec<_> =
        all.filter(|name| run(own, &format!("ACL SETUSER u reset +{name} -{name}")) != "ok").collect();
    assert!(refused.is_empty(), "add to spec/absent.rs: {refused:?}");
    let common = &commands & &names(own, "COMMAND LIST");
    for category in &categories & &names(own, "ACL CAT") {
        let command = format!("ACL CAT {category}");
        let different = &(&names(own, &command) ^ &names(peer, &command)) & &common;
        assert!(different.is_empty(), "@{category}: {different:?}");
    }
}

fn check_databases(port: u16, admin: &mut Connection) {
    assert_eq!(run(admin, APP), "ok");
    let mut stream = RawConnection::open(port);
    let mut check = |request: &str, reply: &str| {
        exchange(&mut stream, format!("{request}\r\n").as_bytes(), format!("{reply}\r\n").as_bytes());
    };
    check("AUTH app any\r\nPING\r\nSWAPDB 1 2", "+OK\r\n+PONG\r\n+OK");
    for request in ["GET k", "WATCH k", "DBSIZE", "EVAL return(1) 0"] {
        check(request, DENIED);
    }
    check("MULTI\r\nSELECT 1\r\nGET k\r\nEXEC", "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n$-1");
    for request in ["SELECT 0", "MOVE k 0", "COPY a b DB 0", "SWAPDB 0 1", "FLUSHALL"] {
        check(request, DENIED);
    }
    check("SELECT 99", "-ERR DB index is out of range");
    check("SET k v\r\nMOVE k 2\r\nFLUSHDB", "+OK\r\n:1\r\n+OK");
    assert_eq!(info_field(admin, "acl_access_denied_db"), "9");
    check("EVAL \"return redis.pcall('select',0)\" 0", "-ERR ACL failure in script: No permissions to access database");
    check("EVAL \"redis.call('select',2) return redis.call('exists',KEYS[1])\" 1 k", ":1");
    check("MULTI\r\nGET k", "+OK\r\n+QUEUED");
    assert_eq!(run(admin, "ACL SETUSER app db=2"), "ok");
    check(
        "EXEC",
        "*1\r\n-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
         command is no longer allowed for the following reason: no permission",
    );
    assert!(run(admin, "ACL GETUSER app").contains("db=2"));
}
