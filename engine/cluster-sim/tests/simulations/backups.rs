//! Backups to the simulated bucket.

use cluster_sim::directory;
use testkit::{query, run};

use crate::members::{ask_owner, replicated, simulated, standalone};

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
