//! `pinion-ctl` against a cluster: `doctor`, and the operations with their plans, confirmations and failures.

use std::io::Write;

use redis::Commands;
use testkit::{Authority, Server, free_port, path_text, query, wait_until};

use crate::cluster::{Member, client, join, replicate};
use crate::ctl::{Finished, QUIET, command, ctl, on_terminal, watch_until};

const KEYS: usize = 300;

/// Two primaries with half of the slots each and `KEYS` keys between them, and other nodes without slots.
fn cluster<const COUNT: usize>() -> [Member; COUNT] {
    cluster_of(Member::start_with)
}

fn cluster_of<const COUNT: usize>(start: impl Fn(&[&str]) -> Member) -> [Member; COUNT] {
    let members = [(); COUNT].map(|()| start(&QUIET));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    (2..=COUNT).for_each(|count| join(&members[..count]));
    let voters = format!("cluster_voters:{}", if COUNT < 5 { 3 } else { 5 });
    members.iter().for_each(|member| member.wait_for_reply("CLUSTER INFO", |info| info.contains(&voters)));
    let mut client = client(&members[0]);
    (0..KEYS).for_each(|number| client.set(format!("key:{number}"), number).unwrap());
    for member in &members {
        // The status is sampled once a second, so it can date from before a new node's first lease.
        wait_until("the status shows a lease, and all nodes with their health", || {
            let json = ctl(&member.server, "cluster status --json").json();
            let nodes = json["cluster"]["nodes"].as_array().cloned().unwrap_or_default();
            let are_known = nodes.len() == COUNT && nodes.iter().all(|node| node["score"].is_number());
            are_known && json["cluster"]["has_lease"] == true
        });
    }
    members
}

/// Runs `pinion-ctl cluster` against a node.
fn operate(member: &Member, arguments: &str) -> Finished {
    ctl(&member.server, &format!("cluster {arguments}"))
}

fn address(member: &Member) -> String {
    format!("127.0.0.1:{}", member.server.port)
}

/// A node's own line of CLUSTER NODES.
fn own_line(member: &Member) -> String {
    let nodes: String = query(&mut member.server.client(), "CLUSTER NODES");
    nodes.lines().find(|line| line.contains("myself")).unwrap().to_owned()
}

#[track_caller]
fn assert_all_keys(member: &Member) {
    let mut client = client(member);
    (0..KEYS).for_each(|number| assert_eq!(client.get(format!("key:{number}")), Ok(Some(number))));
}

#[test]
fn doctor_lists_each_problem_of_a_cluster_once() {
    let mut members = cluster::<3>();
    wait_until("the cluster is healthy", || ctl(&members[0].server, "doctor").code == 0);
    ctl(&members[0].server, "doctor").prints(0, "3 of 3 nodes answered");
    (0..5).for_each(|_| assert!(members[2].ask("AUTH nobody wrong").contains("WRONGPASS")));
    members[1].server.kill();
    wait_until("doctor finds the dead node and the failed logins", || {
        let (doctor, failing) = (ctl(&members[0].server, "doctor --json"), address(&members[2]));
        let (ids, json) = (doctor.problems(), doctor.json());
        let count = |id: &str| ids.iter().filter(|it| *it == id).count();
        let mut problems = json["problems"].as_array().unwrap().iter();
        let is_located = problems.any(|it| it["id"] == "failed-logins" && it["node"] == failing.as_str());
        doctor.code == 2 && is_located && ["slots-unserved", "unreachable", "failed-logins"].map(count) == [1; 3]
    });
    wait_until("the slots are counted", || operate(&members[0], "status").stdout.contains("8,192 slots served"));
}

#[test]
fn doctor_reaches_the_other_nodes_on_their_tls_ports() {
    let authority = Authority::default();
    let files = authority.issue("node");
    let ports = [free_port(), free_port()].map(|port| port.to_string());
    let start = |port: &String| Member::start_with(&[&files.flags()[..], &QUIET, &["--tls-port", port]].concat());
    let members = ports.each_ref().map(start);
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    let [ca, certificate, key] = [&files.ca, &files.certificate, &files.key].map(|path| path_text(path));
    let arguments = format!("doctor -p {} --cacert {ca} --cert {certificate} --key {key}", ports[0]);
    wait_until("both nodes answer", || Finished::of(&mut command(&arguments)).stdout.contains("2 of 2 nodes"));
}

#[test]
fn nothing_changes_without_a_confirmation() {
    let members = cluster::<3>();
    let planned = operate(&members[0], "rebalance --dry-run --json").json();
    let moves = planned["plan"]["moves"].as_array().unwrap();
    assert_eq!(moves.iter().map(|it| it["slots"].as_u64().unwrap()).sum::<u64>(), 5461, "{planned}");
    assert!(planned["result"] == "planned" && moves.iter().all(|it| it["to"] == members[2].id().as_str()));
    operate(&members[0], "rebalance").fails(3, "give --yes");
    operate(&members[0], "drain 127.0.0.1:1 --yes").fails(3, "has no node");
    for (answer, code) in [("\n", 3), ("y\n", 0)] {
        assert!(own_line(&members[2]).ends_with("connected"), "it has slots already");
        let (mut child, mut terminal) = on_terminal(command(&format!("cluster rebalance -h {}", address(&members[0]))));
        watch_until(&mut terminal, "Continue? [y/N]");
        terminal.write_all(answer.as_bytes()).unwrap();
        watch_until(&mut terminal, if code == 0 { "moved 5,461 slots" } else { "nothing was changed" });
        assert_eq!(child.wait().unwrap().code(), Some(code));
    }
    assert_all_keys(&members[2]);
    operate(&members[2], "rebalance").prints(0, "Nothing to do");
}

#[test]
#[ignore = "slow"]
fn a_drained_shard_is_removed_even_through_its_own_primary() {
    let members = cluster::<5>();
    replicate(&members);
    let id = members[0].id();
    operate(&members[1], &format!("drain {} --yes", address(&members[4]))).fails(3, "is a replica of");
    operate(&members[1], &format!("drain {} --yes", &id[..10])).prints(0, "--forget");
    assert!(own_line(&members[0]).ends_with("connected"));
    operate(&members[0], &format!("drain {id} --forget --yes")).prints(0, "has left the cluster");
    assert!(members[1].ask("CLUSTER INFO").contains("cluster_known_nodes:3"));
    assert_all_keys(&members[1]);
}

#[test]
#[ignore = "slow"]
fn a_drain_that_evicts_says_so_before_and_afterwards() {
    let members = cluster::<3>();
    let drain = format!("drain {} --yes", address(&members[0]));
    assert!(!operate(&members[0], &format!("{drain} --dry-run")).stdout.contains("WARNING"));
    assert_eq!(members[0].ask("CONFIG SET maxmemory 256mb"), "ok");
    assert_eq!(members[2].ask("CONFIG SET maxmemory 32mb"), "ok");
    let mut source = members[0].server.client();
    // Half of these keys belong to the other primary, and are refused. The small node may get only a fifth of the rest.
    (0..800).for_each(|number| _ = source.setrange::<_, _, ()>(format!("large:{number}"), 250_000, "x"));
    let (drained, small) = (operate(&members[0], &drain), address(&members[2]));
    drained.prints(0, &format!("WARNING: {small} gets more data than fits"));
    drained.prints(0, &format!("{small} has evicted"));
}

#[test]
fn a_migration_that_cannot_finish_fails_the_command() {
    let members = cluster::<3>();
    assert_eq!(members[2].ask("CONFIG SET min-replicas-to-write 1"), "ok");
    operate(&members[0], "rebalance --yes --wait 1").fails(2, "no progress for 1 s");
}

#[test]
fn the_keys_of_a_dead_primary_are_abandoned_only_on_request() {
    let mut members = cluster::<3>();
    members[1].server.kill();
    // It has not been marked down yet.
    let drain = format!("drain {} --yes", address(&members[1]));
    let refused = operate(&members[0], &drain);
    refused.prints(3, "ALL KEYS in its 8,192 slots ARE LOST");
    refused.fails(3, "--abandon-data");
    operate(&members[0], &format!("{drain} --abandon-data")).prints(0, "has no slots");
    members[2].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_ok:16384"));
}

#[test]
fn a_live_primary_is_replaced_with_its_keys() {
    let mut members = cluster::<4>();
    let [old, other, new] = [0, 1, 3].map(|index| address(&members[index]));
    operate(&members[0], &format!("replace {old} {other} --yes")).fails(3, "has slots");
    operate(&members[0], &format!("replace {old} {new} --yes")).prints(0, "has replaced");
    members[0].server.kill();
    assert!(own_line(&members[3]).ends_with(" 0-8191"));
    assert!(members[1].ask("CLUSTER INFO").contains("cluster_known_nodes:3"));
    members[1..].iter().for_each(|it| it.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok")));
    assert_all_keys(&members[1]);
}

fn start_with_ssd(flags: &[&str]) -> Member {
    let directory = tempfile::tempdir().unwrap();
    let path = path_text(directory.path()).to_owned();
    let tier = ["--l2-path", &path, "--l2-index-path", &path, "--l2-size", "64mb", "--l2-transfer-rate", "1mb"];
    Member::start_in(directory, &[flags, &tier].concat())
}

#[test]
fn keys_on_the_ssd_that_a_node_cannot_take_are_reported() {
    let started = std::cell::Cell::new(0);
    let members = cluster_of::<3>(|flags| {
        if started.replace(started.get() + 1) < 2 { start_with_ssd(flags) } else { Member::start_with(flags) }
    });
    for (member, key) in members.iter().zip(["k2", "k1"]) {
        member.wait_for_reply(&format!("SET {key} v"), |reply| reply == "ok");
        assert_eq!(member.ask(&format!("PINION DEMOTE {key}")), "int(1)");
    }
    let [first, second, without_tier] = members.each_ref().map(address);
    operate(&members[1], &format!("replace {first} {without_tier} --yes")).prints(1, "lacks 1 key of the SSD tier");
    operate(&members[1], &format!("drain {second} --yes")).prints(1, "has no SSD tier, and lacks about 1 key");
}

#[test]
fn a_replacement_waits_for_the_items_on_the_ssd() {
    let members = cluster_of::<3>(start_with_ssd);
    let (mut old, value) = (members[0].server.client(), "x".repeat(10_000));
    let keys = (0..600).map(|number| format!("cold:{number}"));
    let keys: Vec<String> = keys.filter(|key| old.set::<_, _, ()>(key, &value).is_ok()).collect();
    keys.iter().for_each(|key| assert!(query::<bool>(&mut old, &format!("PINION DEMOTE {key}"))));
    let replace = format!("replace {} {} --yes", address(&members[0]), address(&members[2]));
    operate(&members[1], &replace).prints(0, "has replaced");
    let mut new = client(&members[2]);
    keys.iter().for_each(|key| assert_eq!(new.strlen(key), Ok(value.len()), "{key}"));
}

#[test]
fn a_dead_primary_is_replaced_by_an_empty_node() {
    let mut members = cluster::<4>();
    members[0].server.kill();
    let replace = format!("replace {} {} --yes", address(&members[0]), address(&members[3]));
    operate(&members[1], &replace).fails(3, "--abandon-data");
    operate(&members[1], &format!("{replace} --abandon-data")).prints(0, "has replaced");
    assert!(own_line(&members[3]).ends_with(" 0-8191"));
    members[3].wait_for_reply("SET k2 new", |reply| reply == "ok");
}

#[test]
fn a_failover_is_planned_unless_it_is_forced() {
    let mut members = cluster::<3>();
    replicate(&members);
    let [first, second] = [0, 1].map(|index| address(&members[index]));
    operate(&members[1], &format!("failover {second} --yes")).fails(3, "without a live replica");
    operate(&members[1], &format!("failover {first} --yes")).prints(0, "No write was lost");
    assert!(own_line(&members[2]).ends_with(" 0-8191"));
    assert_all_keys(&members[1]);

    assert_eq!(members[0].ask("CONFIG SET cluster-replica-no-failover yes"), "ok");
    members[0].wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    operate(&members[1], &format!("failover {first} --force --dry-run")).prints(0, "WARNING");
    members[2].server.kill();
    operate(&members[1], &format!("failover {first} --yes")).fails(3, "--force");
    operate(&members[1], &format!("failover {first} --takeover --yes")).prints(0, "is the primary");
    members[0].wait_for_reply("SET k2 new", |reply| reply == "ok");
}

#[test]
fn recover_restores_a_lost_majority_and_names_what_is_left_to_do() {
    let mut members = cluster::<3>();
    replicate(&members);
    operate(&members[2], "recover --yes").fails(3, "nothing to recover");
    members[..2].iter_mut().map(|member| &mut member.server).for_each(Server::kill);
    wait_until("the majority is lost", || operate(&members[2], "status").stdout.contains("no majority;"));
    operate(&members[2], "rebalance --yes").fails(3, "cluster recover");
    let recovered = operate(&members[2], "recover --yes");
    recovered.prints(0, &format!("Not served: 8,192 slots of {}", address(&members[1])));
    members[2].wait_for_reply("GET {k2}first", |reply| reply.contains("bulk"));
}
