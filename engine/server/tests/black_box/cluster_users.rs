//! Users in a cluster: one change reaches every node, and nodes log in to each other whatever the passwords are.

use std::fs;
use std::io::Write;

use redis::{Connection, ConnectionLike};
use testkit::{exchange, path_text, query, read_to_close, run, wait_for_reply, wait_until};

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
fn a_paused_primary_does_not_serve_a_user_that_was_deleted_meanwhile() {
    let members = three_primaries();
    wait_for_voters(&members);
    assert_eq!(members[0].ask("ACL SETUSER app on >pass ~* +@all"), "ok");
    let paused = &members[2];
    paused.wait_for_reply("SET a 1", |reply| reply == "ok");
    assert_eq!(paused.ask("CONFIG SET cluster-proxy yes"), "ok");
    let mut clients = [(); 4].map(|()| log_in(&paused.server, "app pass"));
    assert_eq!(run(&mut clients[0], "READONLY"), "ok");
    paused.server.freeze();
    assert_eq!(members[0].ask("ACL DELUSER app"), "int(1)");
    // Without the others, the node cannot learn of the change, unless that was already on its way.
    members[..2].iter().for_each(|member| member.server.freeze());
    paused.server.signal("-CONT");
    for (client, command) in clients.iter_mut().zip(["GET a", "SET a 2", "KEYS *", "PUBLISH channel message"]) {
        assert!(
            redis::cmd(command.split(' ').next().unwrap())
                .arg(Vec::from_iter(command.split(' ').skip(1)))
                .exec(client)
                .is_err(),
            "{command}"
        );
    }
    // The node never confirmed the change, so the reply had to wait for its lease to expire.
    assert!(paused.ask("GET a").contains("cannot reach a majority"));
    members[..2].iter().for_each(|member| member.server.signal("-CONT"));
    paused.wait_for_reply("GET a", |reply| reply.contains('1') && reply.contains("string"));
    assert!(paused.ask("AUTH app pass").contains("WRONGPASS"));
}

#[test]
fn a_node_without_a_lease_refuses_requests_for_data() {
    let members = three_primaries();
    assert_eq!(members[0].ask("ACL SETUSER app on >pass ~* &* +@all"), "ok");
    members[2].wait_for_reply("SET a 1", |reply| reply == "ok");
    wait_for_voters(&members);
    members[..2].iter().for_each(|member| member.server.freeze());
    wait_until("the lease has expired", || members[2].ask("GET a").contains("cannot reach a majority"));
    let mut client = log_in(&members[2].server, "app pass");
    for allowed in ["READONLY", "CONFIG SET cluster-proxy yes"] {
        assert_eq!(run(&mut client, allowed), "ok");
    }
    for refused in ["GET a", "GET b", "KEYS *", "FLUSHALL", "PUBLISH channel message", "ACL SETUSER app on"] {
        assert!(run(&mut client, refused).contains("cannot reach a majority"), "{refused}");
    }
}

/// A node that lost its lease, as during an election, used to close the connection that waited for the change.
#[test]
fn a_change_is_answered_although_its_node_loses_its_lease_meanwhile() {
    let members = three_primaries();
    wait_for_voters(&members);
    members[2].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_users_version:1"));
    members[2].wait_for_reply("SET a 1", |reply| reply == "ok");
    members[..2].iter().for_each(|member| member.server.freeze());
    let mut stream = members[2].server.connect();
    stream.write_all(b"ACL SETUSER app on\r\n").unwrap();
    wait_until("the lease has expired", || members[2].ask("GET a").contains("cannot reach a majority"));
    members[..2].iter().for_each(|member| member.server.signal("-CONT"));
    exchange(&mut stream, b"", b"+OK\r\n");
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
fn a_login_on_a_node_that_lacks_the_current_users_does_not_outlive_them() {
    let flags = ["--cluster-proxy", "yes", "--user", "app on >old ~* +@all", "--user", "same on >pass +ping"];
    let mut members = with_replica(&flags);
    let mut admin = lock_down(&members[0]);
    let is_closed = |client: &mut Connection| redis::cmd("PING").exec(client).is_err() && !client.is_open();

    // A node that is down during the change, and cannot learn of it after its restart.
    members[2].server.kill();
    assert_eq!(run(&mut admin, "ACL SETUSER app resetpass >new"), "ok");
    members[..2].iter().for_each(|member| member.server.freeze());
    members[2].start_again().unwrap();
    let mut late = log_in(&members[2].server, "app old");
    assert!(run(&mut late, "PSYNC ? -1").contains("not serving"));
    members[..2].iter().for_each(|member| member.server.signal("-CONT"));
    wait_until("the old password's connection is closed", || is_closed(&mut late));

    // A node that has yet to join.
    let new = Member::start_with(&[&flags[..], &JOINS_AS_ADMIN].concat());
    let mut early = [new.server.client(), log_in(&new.server, "app old")];
    let mut unchanged = log_in(&new.server, "same pass");
    assert!(new.ask("PSYNC ? -1").contains("not serving"));
    new.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[1].server.port));
    wait_until("the early connections are closed", || early.iter_mut().all(is_closed));
    assert!(run(&mut unchanged, "PING").contains("PONG"));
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

/// Nodes used to present the password that they had started with, so a restarted node was locked out.
#[test]
fn a_node_that_restarts_with_a_new_password_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let (file, mut members) = (directory.path().join("password"), three_primaries());
    for member in &members {
        member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_users_version:1"));
    }
    // A second change ensures that the node's disk has the first one, the secret, before the node is killed.
    assert_eq!(members[2].ask("ACL SETUSER app"), "ok");
    members[..2].iter().for_each(|member| assert_eq!(member.ask("CONFIG SET requirepass old"), "ok"));
    fs::write(&file, "new\n").unwrap();
    members[2].server.kill();
    members[2].more_flags = vec!["--requirepass-file".to_owned(), path_text(&file).to_owned()];
    members[2].restart();
    wait_for_reply(&mut log_in(&members[2].server, "new"), "SET a 1", |reply| reply == "ok");
}

#[test]
fn users_survive_a_recovery_and_a_reset() {
    let mut members = with_replica(&[]);
    lock_down(&members[0]);
    members[..2].iter_mut().for_each(|member| member.server.kill());
    let mut admin = log_in(&members[2].server, ADMIN);
    wait_for_reply(&mut admin, "PINION RECOVER", |reply| reply == "ok");
    wait_for_reply(&mut admin, "ACL SETUSER app on >pass +ping", |reply| reply == "ok");
    members[1].restart();
    wait_until("the old node has the new user", || members[1].ask("AUTH app pass") == "ok");
    let mut admin = log_in(&members[1].server, ADMIN);
    wait_for_reply(&mut admin, "CLUSTER RESET", |reply| reply == "ok");
    wait_for_reply(&mut admin, "CLUSTER INFO", |info| info.contains("cluster_known_nodes:1\\r"));
    assert!(members[1].ask("PING").contains("NOAUTH"));
}
