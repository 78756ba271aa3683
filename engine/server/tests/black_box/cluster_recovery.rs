//! Cluster nodes with a damaged or a long log, or too little memory.

use std::fs;
use std::io::Write;

use redis::Commands;
use testkit::info_field;

use crate::cluster::{Member, join, replicate, wait_for_voters};

/// The primary of `k2`, another primary, and a replica of the first. Any one of them may fail.
fn replicated(flags: &[&str]) -> [Member; 3] {
    let members = [(); 3].map(|()| Member::start_with(flags));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    members
}

#[test]
fn a_damaged_log_is_used_or_refused_with_a_remedy() {
    const PAGE: usize = 4096;
    let mut member = Member::start();
    assert_eq!(member.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    member.wait_for_reply("SET k 1", |reply| reply == "ok");
    assert_eq!(member.ask("CLUSTER SAVECONFIG"), "ok");
    member.server.kill();
    let path = member.directory.path().join("nodes.log");
    let (whole, mut refusals) = (fs::read(&path).unwrap(), 0);
    let used = whole.chunks(PAGE).enumerate().filter(|(_, page)| page.iter().any(|byte| *byte != 0));
    for (index, page) in used.take(16) {
        let mut damaged = whole.clone();
        damaged[index * PAGE..][..page.len()].fill(0);
        fs::write(&path, damaged).unwrap();
        if let Err(failure) = member.start_again() {
            let line = failure.stderr.trim_end();
            assert!(line.contains("nodes.log is damaged") && line.contains("move it away"), "page {index}: {line}");
            assert_eq!((failure.status.code(), line.lines().count()), (Some(1), 1), "page {index}: {line}");
            refusals += 1;
        }
        member.server.kill();
    }
    assert!(refusals > 0);
    fs::remove_file(&path).unwrap();
    member.start_again().unwrap();
    member.wait_for_reply("SET k 2", |reply| reply == "ok");
}

#[test]
fn a_primary_that_was_leased_while_it_loaded_begins_a_term_before_it_serves() {
    let mut member = Member::start_with(&["--save", "3600 1", "--cluster-node-timeout", "20000"]);
    assert_eq!(member.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    member.wait_for_reply("SET k 1", |reply| reply == "ok");
    let fill = "for n = 1, 50000 do redis.call('SET', '{k}' .. n, n) end";
    redis::cmd("EVAL").arg(fill).arg(1).arg("k").exec(&mut member.server.client()).unwrap();
    let saved_term = |member: &Member| {
        assert_eq!(member.ask("SAVE"), "ok");
        let snapshot = fs::read(member.directory.path().join("dump.rdb")).unwrap();
        let head = String::from_utf8_lossy(&snapshot[..1000]);
        let positions = head.split_once("pinion-position").unwrap().1.chars().skip(1);
        let positions = String::from_iter(positions.take_while(|it| it.is_ascii_digit() || ": ".contains(*it)));
        positions.rsplit(':').nth(1).unwrap().parse::<u64>().unwrap()
    };
    let before = saved_term(&member);
    member.server.kill();
    member.restart();
    member.wait_for_reply("SET k 2", |reply| reply == "ok");
    assert!(saved_term(&member) > before);
}

#[test]
#[ignore = "slow"]
fn a_new_node_receives_a_log_of_several_megabytes() {
    let mut members = vec![Member::start()];
    let scattered: Vec<u16> = (0..16384).step_by(2).collect();
    let mut client = members[0].server.client();
    for turn in 0..120 {
        let (command, count) = if turn % 2 == 0 { ("ADDSLOTS", 8192) } else { ("DELSLOTS", 0) };
        redis::cmd("CLUSTER").arg(command).arg(&scattered).exec(&mut client).unwrap();
        members[0].wait_for_reply("CLUSTER INFO", |info| info.contains(&format!("slots_assigned:{count}\\r")));
    }
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    members.push(Member::start());
    join(&members);
}

#[test]
#[ignore = "needs a host without other tests, which would degrade the replica too"]
fn a_degraded_primary_hands_its_role_to_a_healthy_replica() {
    let members = replicated(&[]);
    let mut client = members[0].server.client();
    (0..40).for_each(|number| client.set(format!("{{k2}}{number}"), "x".repeat(1 << 20)).expect("SET"));
    // The data takes half of this limit, and the program the rest.
    assert_eq!(members[0].ask("CONFIG SET maxmemory-policy noeviction maxmemory 80mb"), "ok");
    members.iter().for_each(|member| assert_eq!(member.ask("CONFIG SET cluster-auto-handover yes"), "ok"));
    members[2].wait_for_reply("ROLE", |role| role.contains("master"));
    members[2].wait_for_reply("DBSIZE", |count| count == "int(41)");
    assert!(members[2].ask("CLUSTER FAILOVERS").contains("planned"));
}

#[test]
fn a_replaced_primary_does_not_keep_stopping_its_cores_while_it_loads() {
    let [mut old, _other, new] = replicated(&["--appendonly", "yes"]);
    old.server.kill();
    new.wait_for_reply("SET k2 1", |reply| reply == "ok");
    let files = fs::read_dir(old.directory.path().join("appendonlydir")).unwrap().map(|file| file.unwrap().path());
    let last = files.filter(|path| path.to_string_lossy().ends_with(".incr.aof")).max().unwrap();
    let commands = client::request(["INCR", "k2"]).repeat(1_000_000);
    fs::OpenOptions::new().append(true).open(last).unwrap().write_all(&commands).unwrap();
    old.restart();
    old.wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    let number = |name| info_field(&mut old.server.client(), name).parse::<u64>().unwrap();
    let [loans, seconds] = ["pinion_loans", "uptime_in_seconds"].map(number);
    assert!(loans <= 50 + 20 * seconds, "{loans} loans in {seconds} s");
}
