//! Cluster nodes that lose files, fall behind or lose their majority.

use std::fs;

use cluster_sim::wait_until;
use redis::Commands;
use testkit::{query, run};

use crate::members::{
    Member, join, primaries, replicate, replicated, simulated, standalone, three_primaries, wait_for_voters,
};

const SYNCED: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Waits until a node redirects `k2` to `owner`. It must acknowledge no write meanwhile.
#[track_caller]
fn wait_for_redirect(member: &Member, owner: &Member) {
    // A node closes the connection if its lease ends during a request.
    wait_until("the old primary redirects", || {
        let reply = member.ask("SET k2 stale");
        assert_ne!(reply, "ok", "two primaries");
        reply.contains(&format!("449 127.0.0.1:{}", owner.server.port))
    });
}

/// Waits until `primary` accepts a write, and a replica acknowledges it.
#[track_caller]
fn write_replicated(primary: &Member, command: &str) {
    let mut client = primary.server.client();
    wait_until(format!("a replica has {command}"), || {
        run(&mut client, command) == "ok" && run(&mut client, "WAIT 1 100") == "int(1)"
    });
}

/// Kills the primary after it has acknowledged a write that its replica cannot receive.
fn kill_after_unreplicated_write([primary, _, replica]: &mut [Member; 3], command: &str) {
    assert_eq!(primary.ask("CONFIG SET repl-timeout 1"), "ok");
    replica.server.freeze();
    primary.wait_for_reply("INFO replication", |info| info.contains("connected_slaves:0"));
    primary.wait_for_reply(command, |reply| reply == "ok");
    primary.server.kill();
    replica.server.resume();
}

#[test]
fn a_replaced_primary_that_lacks_a_file_returns_as_a_replica() {
    simulated(|| {
        let mut members = replicated(&[]);
        for (file, old, new) in [("nodes.log", 0, 2), ("nodes.conf", 2, 0)] {
            let id = members[old].id();
            members[old].server.kill();
            members[new].wait_for_reply("SET k2 new", |reply| reply == "ok");
            fs::remove_file(members[old].directory.join(file)).unwrap();
            members[old].start_again();
            wait_for_redirect(&members[old], &members[new]);
            assert_eq!(members[old].id(), id);
            write_replicated(&members[new], "SET k2 newer");
            wait_for_voters(&members);
            members[old]
                .wait_for_reply("CLUSTER NODES", |nodes| nodes.contains("myself,slave") && !nodes.contains("fail"));
        }
    });
}

#[test]
fn a_restarted_primary_keeps_files_that_are_newer_than_its_replica() {
    simulated(|| {
        let mut members = replicated(&[&SYNCED[..], &["--cluster-node-timeout", "4000"]].concat());
        write_replicated(&members[0], "SET k2 old");
        kill_after_unreplicated_write(&mut members, "SET k2 new");
        members[0].start_again();
        members[0].wait_for_reply("GET k2", |reply| reply.contains("bulk") || reply.contains("449"));
        assert_eq!(members[0].server.client().get("k2"), Ok("new".to_owned()));
    });
}

#[test]
fn a_demoted_primary_sets_its_files_aside() {
    simulated(|| {
        let mut members = replicated(&SYNCED);
        kill_after_unreplicated_write(&mut members, "SET k2 unreplicated");
        members[2].wait_for_reply("GET k2", |reply| reply == "nil");
        members[0].start_again();
        let line = members[0].server.log_line("its data is set aside in");
        write_replicated(&members[2], "SET k2 new");
        let (_server, mut client) = standalone(line.rsplit(' ').next().unwrap().as_ref(), &SYNCED);
        assert_eq!(client.get("k2"), Ok("unreplicated".to_owned()));
    });
}

#[test]
fn a_restarted_replica_takes_over_from_a_primary_that_has_lost_its_data() {
    simulated(|| {
        let mut members = replicated(&SYNCED);
        let mut writer = members[0].server.client();
        assert_eq!([run(&mut writer, "SET k2 kept"), run(&mut writer, "WAITAOF 1 1 0")][1], "array([int(1), int(1)])");
        members.iter_mut().rev().for_each(|member| member.server.kill());
        fs::remove_dir_all(members[0].directory.join("appendonlydir")).unwrap();
        members.iter_mut().rev().for_each(|member| member.start_again());
        wait_for_redirect(&members[0], &members[2]);
        members[2].wait_for_reply("GET k2", |reply| reply.contains("kept"));
    });
}

#[test]
fn a_primary_whose_slots_were_given_away_sets_its_files_aside() {
    simulated(|| {
        let members = [(); 3].map(|()| Member::start_with(&SYNCED));
        assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        wait_for_voters(&members);
        assert_eq!([members[0].ask("SET k2 abandoned"), members[0].ask("CLUSTER SAVECONFIG")], ["ok", "ok"]);
        let (id, [mut old, other, _third]) = (members[0].id(), members);
        old.server.kill();
        assert!(other.server.log_line("16384 slots are not served").ends_with(&format!("PINION DRAIN {id}")));
        other.wait_for_reply("GET k2", |reply| reply.contains("its master is down"));
        other.wait_for_reply(&format!("PINION DRAIN {id}"), |count| count == "int(16384)");
        other.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
        old.start_again();
        let line = old.server.log_line("its data is set aside in");
        old.wait_for_reply("DBSIZE", |count| count == "int(0)");
        let (_server, mut client) = standalone(line.rsplit(' ').next().unwrap().as_ref(), &SYNCED);
        assert_eq!(client.get("k2"), Ok("abandoned".to_owned()));
    });
}

/// The restored voter and one that is behind elect a leader that lacks a migration, which the third node has applied.
#[test]
fn a_voter_that_is_restored_from_a_backup_causes_no_second_primary() {
    simulated(|| {
        let mut members = three_primaries();
        wait_for_voters(&members);
        members[0].server.kill();
        let paths = ["nodes.log", "nodes.conf"].map(|name| members[0].directory.join(name));
        let backup = paths.each_ref().map(|path| fs::read(path).unwrap());
        members[0].start_again();
        members[0].wait_for_reply("SET k2 1", |reply| reply == "ok");
        members[2].server.kill();
        members[1].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains("fail"));
        for slot in (440..=449).map(|slot| slot.to_string()) {
            assert_eq!(members[0].ask(&format!("PINION MOVE-SLOTS {} {slot} {slot}", members[1].id())), "ok");
            members[1].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&format!("{slot} 5461-")));
        }
        members[1].server.freeze();
        members[0].server.kill();
        paths.iter().zip(backup).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
        [0, 2].into_iter().for_each(|index| members[index].start_again());
        members[0].wait_for_reply("SET k2 2", |reply| reply == "ok");
        members[1].server.resume();
        // Either history may win, depending on the terms of the two leaders.
        wait_until("one node redirects to the other", || {
            let replies = [0, 1, 0].map(|index| members[index].ask("SET k2 3"));
            assert_ne!(replies, ["ok"; 3], "two primaries");
            replies.contains(&"ok".to_owned()) && replies.iter().any(|reply| reply.contains("449 127.0.0.1"))
        });
        members[1].wait_for_reply("SET k0 1", |reply| reply == "ok");
    });
}

#[test]
fn a_replica_that_must_not_fail_over_is_promoted_only_by_an_operator() {
    simulated(|| {
        for setting in ["cluster-replica-no-failover yes", "replica-priority 0"] {
            let members = replicated(&[]);
            assert_eq!(members[2].ask(&format!("CONFIG SET {setting}")), "ok");
            members[0].server.kill();
            members[1].wait_for_reply("GET k2", |reply| reply.contains("its master is down"));
            let info: String = query(&mut members[1].server.client(), "CLUSTER INFO");
            assert!(info.contains("cluster_state:fail") && info.contains("cluster_slots_fail:8192"), "{info}");
            members[1].wait_for_reply("CLUSTER HEALTH", |health| {
                let lags =
                    health.split("lag-ms\"'), int(").skip(1).filter_map(|rest| rest.split(')').next()?.parse().ok());
                lags.max() >= Some(1_000_u64)
            });
            let advice = format!("run CLUSTER FAILOVER FORCE at 127.0.0.1:{}", members[2].server.port);
            assert!(members[1].server.log_line("8192 slots are not served").ends_with(&advice));
            members[2].wait_for_reply("CLUSTER FAILOVER TAKEOVER", |reply| reply == "ok");
            members[2].wait_for_reply("EXISTS {k2}first", |reply| reply == "int(1)");
        }
    });
}

#[test]
fn the_log_says_that_promoting_an_empty_replica_gives_up_the_keys() {
    simulated(|| {
        let mut members = replicated(&[]);
        [2, 0].into_iter().for_each(|index| members[index].server.kill());
        members[2].start_again();
        let advice = format!("give up its keys with CLUSTER FAILOVER FORCE at 127.0.0.1:{}", members[2].server.port);
        assert!(members[1].server.log_line("8192 slots are not served").ends_with(&advice));
    });
}

#[test]
fn a_node_that_was_forgotten_while_it_was_down_joins_again() {
    simulated(|| {
        let mut members = replicated(&[]);
        let id = members[2].id();
        members[2].server.kill();
        members[0].wait_for_reply(&format!("CLUSTER FORGET {id}"), |reply| reply == "ok");
        members[0].wait_for_reply("CLUSTER NODES", |nodes| !nodes.contains(&id));
        members[2].start_again();
        members[0].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&id));
        members[2].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
    });
}

#[test]
fn one_of_two_nodes_recovers_and_the_other_is_fenced() {
    simulated(|| {
        let [primary] = primaries([0..=16383]);
        let mut members = [primary, Member::start()];
        join(&members);
        replicate(&members);
        assert!(members[1].ask("PINION RECOVER").contains("has a majority"));
        members[0].server.kill();
        members[1].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:fail"));
        assert!(members[1].ask("CLUSTER FAILOVER TAKEOVER").contains("run PINION RECOVER"));
        assert_eq!(members[1].ask("PINION RECOVER"), "ok");
        members[1].wait_for_reply("EXISTS {k2}first", |reply| reply == "int(1)");
        // It is the only voter of its old log, so it has a majority.
        members[0].start_again();
        wait_for_redirect(&members[0], &members[1]);
        write_replicated(&members[1], "SET k2 new");
    });
}

#[test]
fn a_lost_majority_that_returns_joins_the_recovered_cluster() {
    simulated(|| {
        let mut members = replicated(&[]);
        members[..2].iter_mut().for_each(|member| member.server.kill());
        members[2].wait_for_reply("PINION RECOVER", |reply| reply == "ok");
        members[2].wait_for_reply("EXISTS {k2}first", |reply| reply == "int(1)");
        members[..2].iter_mut().for_each(|member| member.start_again());
        wait_for_redirect(&members[0], &members[2]);
        members[1].wait_for_reply("SET k1 1", |reply| reply == "ok");
        wait_for_voters(&members);
    });
}
