//! Backups to the simulated bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_sim::kernel::{bucket_objects, chance, lose_object, pick, random, set_bucket_faults};
use cluster_sim::{Connection, directory, poll_until};
use testkit::{query, run};

use crate::members::{ask_owner, replicated, simulated, simulated_with_seeds, standalone, wait_for_reply};

#[test]
fn a_successor_loads_the_backup_of_a_clean_shutdown_but_not_after_a_crash() {
    simulated(|| {
        let url = format!("--backup-url=file://{}", directory().display());
        let start =
            || standalone(&directory(), &[&url, "--backup-name=shop", "--backup-on-shutdown=yes", "--save=3600 1"]);
        let (first, mut client) = start();
        assert_eq!(run(&mut client, "SET key old"), "ok");
        first.stop();
        let (second, mut client) = start();
        assert_eq!(query::<String>(&mut client, "GETSET key new"), "old");
        second.kill();
        assert_eq!(run(&mut start().1, "GET key"), "nil");
    });
}

#[test]
fn a_restore_that_is_reported_as_done_survives_a_failover() {
    simulated(|| {
        let url = format!("--backup-url=file://{}", directory().display());
        let members = replicated(&[&url, "--backup-name=shop", "--appendonly=yes"]);
        let finish = |command: &str| {
            let job: u64 = query(&mut members[0].server.client(), command);
            members[0].wait_for_reply(&format!("PINION BACKUP-JOB {job}"), |state| state.contains("\"done\""));
        };
        assert_eq!(members[0].ask("SET k2 saved"), "ok");
        finish("PINION BACKUP");
        assert_eq!(members[0].ask("SET k2 mistake"), "ok");
        let line = members[0].server.log_line(" stored: ");
        finish(&format!("PINION RESTORE shop REPLACE {}", line.split_whitespace().nth(2).unwrap()));
        members[0].server.kill();
        assert_eq!(ask_owner(&members, "GET k2"), redis::Value::BulkString("saved".into()));
    });
}

/// One server takes, prunes and deletes backups while another restores them, and the bucket and the disk fail.
#[test]
fn a_restore_is_complete_or_changes_nothing() {
    simulated_with_seeds(10, || {
        let (url, keep) = (format!("--backup-url=file://{}", directory().display()), random(1..=2));
        let flags =
            format!("{url} --backup-name=a --backup-keep={keep} --rdbcompression=no --enable-debug-command=yes");
        let start = || standalone(&directory(), &Vec::from_iter(flags.split(' ')));
        let ((_, mut source), (server, mut target)) = (start(), start());
        let mut digests = BTreeMap::new();
        if chance(2) {
            run(&mut source, "SETRANGE two-parts 8400000 x");
        }
        for round in 0..4 {
            let percent = if round == 0 { 0 } else { pick(&[0, 2, 15]) };
            set_bucket_faults(percent, Duration::from_millis(pick(&[0, 5, 20])));
            let (saved, before) = (change(&mut source), change(&mut target));
            let is_full = chance(10);
            server.process.host().with(|host| host.is_full = is_full);
            let (ids, backup) = (backup_ids(), query(&mut source, "PINION BACKUP"));
            if !ids.is_empty() {
                let id = pick(&ids);
                poll_until(Duration::from_millis(20), "a random moment", || chance(25));
                let restore = query(&mut target, &format!("PINION RESTORE a REPLACE {id}"));
                poll_until(Duration::from_millis(20), "a random moment", || chance(25));
                match random(0..5) {
                    0 => bucket_objects(&format!("a/data/{id}")).last().into_iter().for_each(|it| lose_object(it)),
                    1 => _ = run(&mut source, &format!("PINION DELETE-BACKUP a {id}")),
                    _ => {}
                }
                let outcome = await_job(&mut target, restore);
                wait_for_reply(&mut target, "DBSIZE", |reply| reply.starts_with("int"));
                let expected = if outcome.is_ok() { &digests[&id] } else { &before };
                assert_eq!(&query::<String>(&mut target, "DEBUG DIGEST"), expected, "{outcome:?}");
            }
            let outcome = await_job(&mut source, backup);
            assert!(outcome.is_ok() || percent > 0, "{outcome:?}");
            // A backup that has failed exists if only the last response was lost.
            backup_ids().into_iter().for_each(|id| _ = digests.entry(id).or_insert(saved.clone()));
        }
        set_bucket_faults(0, Duration::ZERO);
        let job = query(&mut source, "PINION BACKUP");
        await_job(&mut source, job).unwrap();
        let ids = backup_ids();
        assert!(bucket_objects("a/data").iter().all(|part| ids.iter().any(|id| part.contains(id))), "parts are left");
        server.process.host().with(|host| host.is_full = false);
        let job = query(&mut target, &format!("PINION RESTORE a REPLACE {}", ids.join(" ")));
        await_job(&mut target, job).unwrap();
    });
}

/// Makes random writes, and returns the digest of the data.
fn change(client: &mut Connection) -> String {
    let writes =
        ["SET s", "RPUSH l", "SADD t", "APPEND s"].map(|it| format!("{it}{} {}", random(0..9), random(0..999)));
    client.send(&writes.each_ref().map(String::as_str));
    if chance(10) {
        run(client, "FLUSHALL");
    }
    query(client, "DEBUG DIGEST")
}

fn backup_ids() -> Vec<String> {
    bucket_objects("a/manifests").iter().map(|name| name.replace("a/manifests/", "").replace(".json", "")).collect()
}

fn await_job(client: &mut Connection, job: u64) -> Result<(), String> {
    let mut reply = String::new();
    poll_until(Duration::from_millis(50), "the job ends", || {
        reply = run(client, &format!("PINION BACKUP-JOB {job}"));
        !reply.contains("\"running\"")
    });
    reply.contains("\"done\"").then_some(()).ok_or(reply)
}
