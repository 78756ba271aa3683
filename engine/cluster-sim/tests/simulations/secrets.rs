//! The credentials of nodes: the cluster's secret, its rotation, and the password for joining.

use std::fs;

use cluster_sim::{directory, wait_until};
use testkit::{path_text, run};

use crate::members::{Member, join, replicated, simulated, wait_for_reply};
use crate::users::{ADMIN, lock_down, log_in};

/// Five voters, of which the first has all slots. No node has a password that lets it join again.
fn five_nodes() -> ([Member; 5], [String; 5]) {
    let members = [(); 5].map(|()| Member::start_with(&["--cluster-proxy", "yes"]));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    members[0].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_voters:5"));
    let ids = members.each_ref().map(Member::id);
    lock_down(&members[0]);
    (members, ids)
}

#[track_caller]
fn wait_for_log(member: &Member, text: &str) {
    wait_until(text, || member.server.log().contains(text));
}

#[track_caller]
fn wait_until_serving(member: &Member) {
    wait_for_reply(&mut log_in(&member.server, ADMIN), "SET k v", |reply| reply == "ok");
}

#[test]
fn a_member_that_is_down_during_rotations_returns_and_a_forgotten_node_does_not() {
    simulated(|| {
        let (mut members, ids) = five_nodes();
        let mut admin = log_in(&members[0].server, ADMIN);
        members[3..].iter_mut().for_each(|member| member.server.kill());
        assert_eq!(run(&mut admin, &format!("CLUSTER FORGET {}", ids[4])), "ok");
        assert!(run(&mut admin, "PINION ROTATE-SECRET").contains("the old secret stays valid"));
        members[4].start_again();
        wait_for_log(&members[4], "has not admitted this node yet: wrong password");
        members[3].start_again();
        members[..3].iter().for_each(|member| wait_for_log(member, "secret has been replaced"));
        wait_until_serving(&members[3]);
        wait_for_log(&members[4], "refuses this node");
        assert!(!run(&mut admin, "CLUSTER NODES").contains(&ids[4]));
    });
}

#[test]
fn a_node_that_is_forgotten_while_it_runs_loses_its_links_and_never_gets_the_new_secret() {
    simulated(|| {
        let (mut members, ids) = five_nodes();
        let mut admin = log_in(&members[0].server, ADMIN);
        members.iter().for_each(wait_until_serving);
        assert!(run(&mut admin, "CLIENT LIST").contains(&ids[4]));
        for member in &members[..4] {
            assert_eq!(run(&mut log_in(&member.server, ADMIN), &format!("CLUSTER FORGET {}", ids[4])), "ok");
        }
        wait_for_log(&members[0], "secret has been replaced");
        wait_for_reply(&mut admin, "CLIENT LIST", |list| !list.contains(&ids[4]) && list.contains(&ids[3]));
        members[4].server.kill();
        members[4].start_again();
        wait_for_log(&members[4], "refuses this node");
        assert_eq!(run(&mut admin, "PINION ROTATE-SECRET"), "ok");
        members[..4].iter().for_each(wait_until_serving);
    });
}

#[test]
fn a_forgotten_leader_does_not_create_the_new_secret() {
    simulated(|| {
        let members = [(); 4].map(|()| Member::start());
        assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        let leader = members[0].id();
        members[1].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_voters:3") && info.contains(&leader));
        assert_eq!(run(&mut lock_down(&members[1]), &format!("CLUSTER FORGET {leader}")), "ok");
        wait_for_log(&members[1], "secret has been replaced");
        wait_for_log(&members[0], "refuses this node");
        wait_until_serving(&members[1]);
    });
}

#[test]
fn only_the_cluster_password_lets_a_node_join_whatever_the_default_user_may_do() {
    simulated(|| {
        let file = directory().join("password");
        fs::write(&file, "nodes\n").unwrap();
        let flags = ["--cluster-password-file", path_text(&file), "--user", "default on nopass ~* +@all -flushall"];
        let members = replicated(&flags);
        let mut admin = lock_down(&members[0]);
        let new = [&["--masteruser", "admin", "--masterauth", "pass"], &flags].map(|flags| Member::start_with(flags));
        new.iter().for_each(|node| _ = node.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[1].server.port)));
        wait_for_log(&new[0], "wrong password");
        wait_for_reply(&mut admin, "CLUSTER INFO", |info| info.contains("cluster_known_nodes:4"));
    });
}
