//! Clusters that form from seeds, and find their nodes again through them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cluster_sim::kernel::{self, HostId};
use cluster_sim::{Server, directory, wait_until};
use testkit::{query, run};

use crate::members::{Member, free_port, join, simulated, standalone, wait_for_voters};

/// Starts a node on `port` with the files in `directory`, or without files.
fn start(port: u16, seeds: &[u16], directory: Option<PathBuf>) -> Member {
    let seeds: Vec<String> = seeds.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let directory = directory.unwrap_or_else(cluster_sim::directory);
    Member::start_on(port, directory, &["--cluster-seeds", &seeds.join(",")])
}

fn wait_for_nodes<'m>(members: impl IntoIterator<Item = &'m Member>, count: usize) {
    for member in members {
        let known = format!("cluster_known_nodes:{count}\\r");
        member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok") && info.contains(&known));
    }
}

#[test]
fn seeds_that_all_lose_their_files_form_no_second_cluster() {
    simulated(|| {
        let ports = [(); 3].map(|()| free_port());
        let seeds = ports.map(|port| start(port, &ports, None));
        wait_for_nodes(&seeds, 3);
        let others = [(); 3].map(|()| start(free_port(), &ports, None));
        wait_for_nodes(&others, 6);
        seeds.iter().for_each(|seed| seed.server.kill());
        let seeds = ports.map(|port| start(port, &ports, None));
        let (id, mut has_recovered) = (others[0].id(), false);
        wait_until("the seeds have joined", || {
            // The seeds may or may not have been a majority of the voters.
            has_recovered = has_recovered || others[0].ask("PINION RECOVER") == "ok";
            let lists = seeds.each_ref().map(|seed| seed.ask("CLUSTER NODES"));
            assert!(lists.iter().all(|nodes| nodes.contains(&id) || !nodes.contains("-16383")), "a second cluster");
            lists.iter().all(|nodes| nodes.contains(&id))
        });
    });
}

#[test]
fn nodes_that_all_restart_on_new_ports_find_each_other() {
    simulated(|| {
        let ports = [(); 3].map(|()| free_port());
        let members = ports.map(|port| start(port, &ports, None));
        wait_for_nodes(&members, 3);
        wait_for_voters(&members);
        let stop = |member: Member| (member.server.stop(), member.directory).1;
        let (directories, ports) = (members.map(stop), [(); 3].map(|()| free_port()));
        let members: Vec<Member> =
            directories.into_iter().zip(ports).map(|(it, port)| start(port, &ports, Some(it))).collect();
        wait_for_nodes(&members, 3);
        members[0]
            .wait_for_reply("CLUSTER NODES", |nodes| ports.iter().all(|port| nodes.contains(&format!(":{port}@"))));
    });
}

const SAVES: [&str; 2] = ["--save", "3600 1"];

/// The directory of a standalone server that has saved `keys`.
fn saved(keys: &[&str]) -> PathBuf {
    let directory = directory();
    let (server, mut client) = standalone(&directory, &SAVES);
    keys.iter().for_each(|key| assert_eq!(run(&mut client, &format!("SET {key} value")), "ok"));
    server.stop();
    directory
}

fn key_counts(members: &[Member]) -> Vec<u64> {
    members.iter().map(|member| query(&mut member.server.client(), "DBSIZE")).collect()
}

#[test]
fn nodes_on_the_files_of_a_redis_cluster_keep_their_keys() {
    simulated(|| {
        let ids = ["1", "2", "3"].map(|digit| digit.repeat(40));
        let members = [(0, "b"), (1, "a"), (2, "b")].map(|(at, key)| {
            let roles = ["master - 0 0 1 connected 0-8191", "master - 0 0 2 connected 8192-16383"].map(str::to_owned);
            let roles = roles.into_iter().chain([format!("slave {} 0 0 1 connected", ids[0])]).enumerate();
            let lines =
                roles.map(|(it, role)| format!("{} :0@0 {}{role}\n", ids[it], if it == at { "myself," } else { "" }));
            let directory = saved(&[key]);
            let text = lines.collect::<String>() + "vars currentEpoch 2 lastVoteEpoch 0\n";
            fs::write(directory.join("nodes.conf"), text).unwrap();
            Member::start_in(directory, &SAVES)
        });
        join(&members[..2]);
        members[0].wait_for_reply("GET b", |reply| reply.contains("value"));
        members[1].wait_for_reply("GET a", |reply| reply.contains("value"));
        // The former replica owns no slot, and its copy may be the only one.
        let meet = format!("CLUSTER MEET 127.0.0.1 {}", members[0].server.port);
        members[2].wait_for_reply(&meet, |reply| reply.contains("has 1 keys in slots that it does not own"));
        assert_eq!(key_counts(&members), [1, 1, 1]);
        assert_eq!([members[2].ask("FLUSHALL"), members[2].ask(&meet)], ["ok", "ok"]);
        wait_for_nodes(&members, 3);
    });
}

#[test]
fn a_seed_with_keys_stays_alone_until_it_owns_their_slots() {
    simulated(|| {
        let ports = [(); 3].map(|()| free_port());
        let seeds = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let flags = [&SAVES[..], &["--cluster-seeds", &seeds]].concat();
        let members = [(0, &["a", "b", "c"][..]), (1, &[]), (2, &[])]
            .map(|(at, keys)| Member::start_on(ports[at], saved(keys), &flags));
        assert!(members[0].server.log_line("does not join its seeds").contains("CLUSTER ADDSLOTSRANGE 0 16383"));
        // It admits no other node either.
        let other = Member::start();
        assert_eq!(other.ask(&format!("CLUSTER MEET 127.0.0.1 {}", ports[0])), "ok");
        other.server.log_line("has 3 keys in slots that it does not own");

        assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        wait_for_nodes(&members, 3);
        members[0].wait_for_reply("GET a", |reply| reply.contains("value"));
        assert_eq!(key_counts(&members), [3, 0, 0]);
    });
}

/// Nodes that start simultaneously may form two groups at first; these must not wait for each other forever.
#[test]
fn seeds_that_see_each_other_in_pairs_become_one_cluster() {
    simulated(|| {
        let ports = [(); 4].map(|()| free_port());
        let start_apart = |pair: [usize; 2]| {
            let members = pair.map(|at| start(ports[at], &ports, None));
            members.iter().for_each(|member| _ = member.server.log_line("no answer from"));
            members
        };
        let mut first = start_apart([0, 1]);
        first.iter().for_each(|member| member.server.kill());
        let second = start_apart([2, 3]);
        first.iter_mut().for_each(Member::start_again);
        wait_for_nodes(first.iter().chain(&second), 4);
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_pauses_at_any_moment_of_its_first_start_joins_afterwards() {
    simulated(|| {
        let first = Member::start();
        assert_eq!(first.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        for (count, after_us) in (2..).zip([500, 1000, 1500, 2000, 3000]) {
            let (port, seeds) = (free_port(), format!("--cluster-seeds=127.0.0.1:{}", first.server.port));
            let server = Server::spawn(HostId::add(), port, &directory(), &["--cluster-enabled=yes", &seeds]);
            let due = kernel::now() + Duration::from_micros(after_us);
            wait_until("the pause is due", || kernel::now() >= due);
            server.process.stall("", Duration::from_secs(12));
            wait_for_nodes([&first], count);
        }
    });
}

#[test]
fn a_node_that_crashes_right_after_its_admission_and_is_forgotten_joins_again() {
    simulated(|| {
        let ports = [(); 3].map(|()| free_port());
        let members = ports.map(|port| start(port, &ports, None));
        wait_for_nodes(&members, 3);
        let seeds = format!("--cluster-seeds=127.0.0.1:{}", ports[0]);
        for (count, after_ms) in (4..).zip([0, 2, 10, 50]) {
            let (port, directory, flags) = (free_port(), directory(), ["--cluster-enabled=yes", &seeds]);
            let (host, address) = (HostId::add(), format!(":{port}@"));
            let server = Server::spawn(host, port, &directory, &flags);
            let find = || query::<String>(&mut members[0].server.client(), "CLUSTER NODES");
            wait_until("the node is admitted", || find().contains(&address));
            let due = kernel::now() + Duration::from_millis(after_ms);
            wait_until("the crash is due", || kernel::now() >= due);
            server.kill();
            let id = find().lines().find(|line| line.contains(&address)).unwrap()[..40].to_owned();
            members[0].wait_for_reply(&format!("CLUSTER FORGET {id}"), |reply| reply == "ok");
            wait_for_nodes(&members, count - 1);
            let _server = Server::spawn(host, port, &directory, &flags);
            wait_for_nodes(&members, count);
        }
    });
}
