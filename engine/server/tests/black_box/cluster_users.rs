//! Users in a cluster: one change reaches every node, and nodes log in to each other whatever the passwords are.

use redis::Connection;
use testkit::{exchange, query, read_to_close, run, wait_for_reply};

use crate::acl::log_in;
use crate::cluster::{Member, join, replicate, three_primaries, wait_for_voters};

const ADMIN: &str = "admin pass";
const JOINS_AS_ADMIN: [&str; 4] = ["--masteruser", "admin", "--masterauth", "pass"];

/// Creates the user `admin`, and turns the default user off.
fn lock_down(member: &Member) -> Connection {
    assert_eq!(member.ask("ACL SETUSER admin on >pass ~* &* +@all"), "ok");
    let mut admin = log_in(&member.server, ADMIN);
    assert_eq!(run(&mut admin, "ACL SETUSER default off -@all resetkeys"), "ok");
    admin
}

/// Two primaries, and a replica of the first. `k2` is on the first, and `k1` on the second.
fn with_replica(flags: &[&str]) -> [Member; 3] {
    let members = [(); 3].map(|()| Member::start_with(flags));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    members
}

#[test]
fn a_change_has_reached_every_node_when_it_returns() {
    let members = three_primaries();
    // A node that has no lease yet is not waited for.
    for (member, key) in members.iter().zip(["b", "c", "a"]) {
        member.wait_for_reply(&format!("GET {key}"), |reply| !reply.contains("down"));
    }
    std::thread::scope(|scope| {
        for (number, member) in members.iter().enumerate() {
            scope.spawn(move || assert_eq!(member.ask(&format!("ACL SETUSER app on >pass{number} +ping")), "ok"));
        }
    });
    let mut streams = members.each_ref().map(|member| member.server.connect());
    for stream in &mut streams {
        exchange(stream, b"AUTH app pass0\r\nAUTH app pass1\r\nAUTH app pass2\r\n", b"+OK\r\n+OK\r\n+OK\r\n");
    }
    assert!(members[1].ask("ACL SETUSER app +nothing").contains("Unknown command or category"));
    assert_eq!(members[2].ask("ACL DELUSER app"), "int(1)");
    members.iter().for_each(|member| assert!(member.ask("AUTH app pass0").contains("WRONGPASS")));
    streams.iter_mut().for_each(|stream| assert_eq!(read_to_close(stream), b""));
    let mut stream = members[0].server.connect();
    exchange(&mut stream, b"MULTI\r\nACL DELUSER app\r\nEXEC\r\n", b"+OK\r\n+QUEUED\r\n*1\r\n-ERR In a cluster");
}

#[test]
fn a_cluster_works_with_the_default_user_off() {
    let mut members = with_replica(&["--cluster-proxy", "yes"]);
    let mut admin = lock_down(&members[0]);
    // Forwarding, and replication after a restart.
    wait_for_reply(&mut admin, "SET k1 forwarded", |reply| reply == "ok");
    members[2].server.kill();
    members[2].restart();
    assert!(members[2].ask("PING").contains("NOAUTH"));
    let mut replica = log_in(&members[2].server, ADMIN);
    testkit::wait_for_field(&mut replica, "master_link_status", "up");

    // A new node joins with a user's password, and gets a slot with its key.
    let new = Member::start_with(&JOINS_AS_ADMIN);
    let id = new.id();
    assert_eq!(new.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[1].server.port)), "ok");
    // The node closes the connections of the default user when it gets the users.
    new.wait_for_reply("PING", |reply| reply.contains("NOAUTH"));
    wait_for_reply(&mut admin, "SET k2 migrated", |reply| reply == "ok");
    wait_for_reply(&mut admin, &format!("PINION MOVE-SLOTS {id} 449 449"), |reply| reply == "ok");
    wait_for_reply(&mut log_in(&new.server, ADMIN), "GET k2", |reply| reply.contains("migrated"));

    // A node without credentials cannot.
    let mut stranger = Member::start();
    assert_eq!(stranger.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[1].server.port)), "ok");
    assert!(stranger.server.log_line("CLUSTER MEET with").contains("NOAUTH"));
}

#[test]
fn a_forwarded_request_gains_no_permissions() {
    let members = with_replica(&["--cluster-proxy", "yes"]);
    let mut admin = lock_down(&members[0]);
    assert_eq!(run(&mut admin, "ACL SETUSER app on >pass ~k1 +@all"), "ok");
    wait_for_reply(&mut admin, "SET {k1}other 1", |reply| reply == "ok");
    let mut app = log_in(&members[0].server, "app pass");
    assert_eq!(run(&mut app, "SET k1 1"), "ok");
    assert!(run(&mut app, "GET {k1}other").contains("No permissions to access a key"));
    assert_eq!(query::<i64>(&mut app, "EVAL return(#ARGV+redis.call('GET',KEYS[1])) 1 k1 a b"), 3);
    // The last argument imitates the name that a node adds.
    for last in ["a", "\0pinion-user\0admin"] {
        let reply = run(&mut app, &format!("EVAL return(redis.call('GET','{{k1}}other')) 1 k1 {last}"));
        assert!(reply.contains("ACL failure in script"), "{reply}");
        assert_eq!(query::<String>(&mut admin, &format!("EVAL return(ARGV[1]) 1 k1 {last}")), last);
    }
    let mut stream = members[0].server.connect_memcached();
    exchange(&mut stream, b"set login 0 0 8\r\napp pass\r\n", b"STORED\r\n");
    exchange(
        &mut stream,
        b"get {k1}other\r\nget k1\r\n",
        b"CLIENT_ERROR access denied\r\nVALUE k1 0 1\r\n1\r\nEND\r\n",
    );
}
