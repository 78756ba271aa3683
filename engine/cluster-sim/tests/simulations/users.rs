//! Users in a cluster whose nodes stall, restart or lose their leases.

use std::fs;
use std::io::Write;

use cluster_sim::{Connection, Server, directory, wait_until};
use redis::ConnectionLike;
use testkit::{exchange, path_text, run};

use crate::members::{Member, replicated, simulated, three_primaries, wait_for_reply, wait_for_voters};

pub const ADMIN: &str = "admin pass";
const JOINS_AS_ADMIN: [&str; 4] = ["--masteruser", "admin", "--masterauth", "pass"];

/// A connection that has logged in with `credentials`: a user and a password.
pub fn log_in(server: &Server, credentials: &str) -> Connection {
    let mut client = server.client();
    assert_eq!(run(&mut client, &format!("AUTH {credentials}")), "ok", "{credentials}");
    client
}

/// Creates the user `admin`, and turns the default user off.
pub fn lock_down(member: &Member) -> Connection {
    assert_eq!(member.ask("ACL SETUSER admin on >pass ~* &* +@all"), "ok");
    let mut admin = log_in(&member.server, ADMIN);
    assert_eq!(run(&mut admin, "ACL SETUSER default off -@all resetkeys"), "ok");
    admin
}

#[test]
fn a_paused_primary_does_not_serve_a_user_that_was_deleted_meanwhile() {
    simulated(|| {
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
        paused.server.resume();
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
        members[..2].iter().for_each(|member| member.server.resume());
        paused.wait_for_reply("GET a", |reply| reply.contains('1') && reply.contains("string"));
        assert!(paused.ask("AUTH app pass").contains("WRONGPASS"));
    });
}

#[test]
fn a_node_without_a_lease_refuses_requests_for_data() {
    simulated(|| {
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
    });
}

/// A node that lost its lease, as during an election, used to close the connection that waited for the change.
#[test]
fn a_change_is_answered_although_its_node_loses_its_lease_meanwhile() {
    simulated(|| {
        let members = three_primaries();
        wait_for_voters(&members);
        members[2].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_users_version:1"));
        members[2].wait_for_reply("SET a 1", |reply| reply == "ok");
        members[..2].iter().for_each(|member| member.server.freeze());
        let mut stream = members[2].server.connect();
        stream.write_all(b"ACL SETUSER app on\r\n").unwrap();
        wait_until("the lease has expired", || members[2].ask("GET a").contains("cannot reach a majority"));
        members[..2].iter().for_each(|member| member.server.resume());
        exchange(&mut stream, b"", b"+OK\r\n");
    });
}

#[test]
fn a_login_on_a_node_that_lacks_the_current_users_does_not_outlive_them() {
    simulated(|| {
        let flags = ["--cluster-proxy", "yes", "--user", "app on >old ~* +@all", "--user", "same on >pass +ping"];
        let mut members = replicated(&flags);
        let mut admin = lock_down(&members[0]);
        let is_closed = |client: &mut Connection| redis::cmd("PING").exec(client).is_err() && !client.is_open();

        // A node that is down during the change, and cannot learn of it after its restart.
        members[2].server.kill();
        assert_eq!(run(&mut admin, "ACL SETUSER app resetpass >new"), "ok");
        members[..2].iter().for_each(|member| member.server.freeze());
        members[2].start_again();
        let mut late = log_in(&members[2].server, "app old");
        assert!(run(&mut late, "PSYNC ? -1").contains("not serving"));
        members[..2].iter().for_each(|member| member.server.resume());
        wait_until("the old password's connection is closed", || is_closed(&mut late));

        // A node that has yet to join.
        let new = Member::start_with(&[&flags[..], &JOINS_AS_ADMIN].concat());
        let mut early = [new.server.client(), log_in(&new.server, "app old")];
        let mut unchanged = log_in(&new.server, "same pass");
        assert!(new.ask("PSYNC ? -1").contains("not serving"));
        new.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[1].server.port));
        wait_until("the early connections are closed", || early.iter_mut().all(is_closed));
        assert!(run(&mut unchanged, "PING").contains("PONG"));
    });
}

/// Nodes used to present the password that they had started with, so a restarted node was locked out.
#[test]
fn a_node_that_restarts_with_a_new_password_comes_back() {
    simulated(|| {
        let directory = directory();
        let (file, mut members) = (directory.join("password"), three_primaries());
        for member in &members {
            member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_users_version:1"));
        }
        // A second change ensures that the node's disk has the first one, the secret, before the node is killed.
        assert_eq!(members[2].ask("ACL SETUSER app"), "ok");
        members[..2].iter().for_each(|member| assert_eq!(member.ask("CONFIG SET requirepass old"), "ok"));
        fs::write(&file, "new\n").unwrap();
        members[2].server.kill();
        members[2].more_flags.extend(["--requirepass-file".to_owned(), path_text(&file).to_owned()]);
        members[2].restart();
        wait_for_reply(&mut log_in(&members[2].server, "new"), "SET a 1", |reply| reply == "ok");
    });
}

#[test]
fn users_survive_a_recovery_and_a_reset() {
    simulated(|| {
        let mut members = replicated(&[]);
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
    });
}
