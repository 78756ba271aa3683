//! A node that leaves its cluster with CLUSTER RESET, and the nodes that stay.

use std::io::Write;
use std::time::Duration;

use redis::Value;

use crate::members::{Member, join, simulated, three_primaries, wait_for_voters};

#[test]
fn a_node_that_is_reset_while_it_applies_a_change_forms_a_new_cluster() {
    simulated(|| {
        for leader_sync_ms in [0, 300, 350] {
            let members = [(); 2].map(|()| Member::start());
            assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
            join(&members);
            members[0].wait_for_reply("ACL SETUSER first", |reply| reply == "ok");
            // A change of the users waits for the disk while it is applied.
            members[1].server.process.host().with(|host| host.sync_time = Duration::from_millis(300));
            let mut admin = members[0].server.connect();
            admin.write_all(b"ACL SETUSER second\r\n").unwrap();
            members[0].wait_for_reply("ACL USERS", |users| users.contains("second"));
            // The reset first waits for a commit, so this varies the moment at which it discards the log.
            members[0].server.process.host().with(|host| host.sync_time = Duration::from_millis(leader_sync_ms));
            let mut operator = members[1].server.connect();
            operator.write_all(b"CLUSTER RESET\r\n").unwrap();
            // Let the disk finish all writes of the old state machine before the new one reads the file.
            let is_alone = |info: &str| info.contains("cluster_known_nodes:1");
            members[1]
                .wait_for_reply("ACL USERS", |it| it.contains("second") || is_alone(&members[1].ask("CLUSTER INFO")));
            members[1].server.process.stall("pinion-control", Duration::from_secs(1));
            members[1].wait_for_reply("CLUSTER INFO", is_alone);
            members.iter().for_each(|member| member.server.kill());
        }
    });
}

#[test]
fn a_reset_is_complete_when_it_replies_and_deletes_no_acknowledged_write() {
    simulated(|| {
        let members = [(); 2].map(|()| Member::start_with(&["--threads=4"]));
        let node = &members[1];
        assert_eq!(node.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        node.wait_for_reply("EXISTS k2", |reply| reply == "int(0)");
        node.server.process.stall("pinion-control", Duration::from_millis(300));
        let mut operator = node.server.connect();
        operator.write_all(b"CLUSTER RESET\r\n").unwrap();
        node.wait_for_reply("INFO commandstats", |stats| stats.contains("cluster|reset"));
        assert!(node.ask("SET k2 1").contains("not served"));

        assert_eq!(node.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        node.wait_for_reply("DEL k2", |reply| reply == "int(0)");
        assert!(node.ask("CLUSTER RESET SOON").contains("syntax error"));
        for _ in 0..2 {
            let replies = node.server.client().send(&["CLUSTER RESET HARD", "CLUSTER SLOTS"]);
            assert_eq!(replies, [Value::Okay, Value::Array(Vec::new())]);
        }
    });
}

#[test]
fn the_other_primaries_keep_serving_after_the_leader_is_reset() {
    simulated(|| {
        let members = three_primaries();
        wait_for_voters(&members);
        assert!(members[0].ask("CLUSTER INFO").contains(&format!("cluster_leader:{}", members[0].id())));
        // During a slow election, they send their reports through any other node.
        for member in &members[1..] {
            member.server.process.host().with(|host| host.sync_time = Duration::from_millis(60));
        }
        assert_eq!(members[0].ask("CLUSTER RESET"), "ok");
        members[1].wait_for_reply("CLUSTER INFO", |info| !info.contains("cluster_slots_fail:0"));
        assert_eq!([members[1].ask("SET c 1"), members[2].ask("SET a 1")], ["ok", "ok"]);
    });
}

#[test]
fn a_node_whose_disk_is_full_while_it_joins_or_resets_goes_on_afterwards() {
    simulated(|| {
        let members = [(); 2].map(|()| Member::start());
        assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        for (count, command) in [format!("CLUSTER MEET 127.0.0.1 {}", members[0].server.port), "CLUSTER RESET".into()]
            .into_iter()
            .enumerate()
        {
            let server = &members[1].server;
            members[1].wait_for_reply("CLUSTER INFO", |info| !info.contains("cluster_voters:0"));
            server.process.host().with(|host| host.is_full = true);
            members[1].ask(&command);
            cluster_sim::wait_until("the disk fails", || server.log().matches("takes no part in its").count() > count);
            server.process.host().with(|host| host.is_full = false);
            cluster_sim::wait_until("it resumes", || server.log().matches("can be written again").count() > count);
            if count == 0 {
                members[1].wait_for_reply("CLUSTER INFO", |info| !info.contains("cluster_voters:0"));
                join(&members);
            }
        }
    });
}
