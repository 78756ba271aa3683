//! Backups of a cluster: restores onto other layouts, and a late upload from a deposed primary.

use std::ops::RangeInclusive;

use redis::Commands;
use testkit::{Fault, query, run, wait_until};

use super::s3::Bucket;
use super::{Share, back_up, entries};
use crate::cluster::{Member, client, join, replicate};
use crate::ctl::ctl;

/// A primary for each range, and a replica of the first.
fn start(slots: &[RangeInclusive<u16>], flags: &[&str]) -> Vec<Member> {
    let members: Vec<Member> = (0..=slots.len()).map(|_| Member::start_with(flags)).collect();
    for (member, slots) in members.iter().zip(slots) {
        assert_eq!(member.ask(&format!("CLUSTER ADDSLOTSRANGE {} {}", slots.start(), slots.end())), "ok");
    }
    join(&members);
    replicate(&members);
    members
}

fn key_count(member: &Member) -> usize {
    query(&mut member.server.client(), "DBSIZE")
}

#[test]
fn a_cluster_is_restored_onto_any_number_of_nodes() {
    let share = Share::new();
    let flags = ["--backup-url", &share.url];
    let old = start(&[0..=9999, 10000..=16383], &flags);
    let value = |number: usize| number.to_string().repeat(if number < 20 { 200_000 } else { 1 });
    let mut writer = client(&old[0]);
    (0..500).for_each(|number| writer.set(format!("key:{number}"), value(number)).unwrap());
    assert_eq!(ctl(&old[2].server, "backup --json").json()["backups"].as_array().unwrap().len(), 2);
    assert!(entries(share.directory.path())[0].starts_with("cluster-"));
    drop(old);

    let new = start(&[0..=4999, 5000..=11999, 12000..=16383], &flags);
    ctl(&new[1].server, "restore --yes").fails(3, "give --replace");
    ctl(&new[1].server, "restore --yes --replace").prints(0, "501 keys restored");
    assert_eq!(new[..3].iter().map(key_count).sum::<usize>(), 501);
    assert_eq!(key_count(&new[3]), key_count(&new[0]), "the replica has followed");
    let mut reader = client(&new[0]);
    assert!((0..500).all(|number| reader.get::<_, String>(format!("key:{number}")).unwrap() == value(number)));

    let (standalone, _) = share.server("standalone", &[]);
    ctl(&standalone, "restore --yes").prints(0, "501 keys restored");
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn a_late_upload_from_a_deposed_primary_neither_wins_nor_deletes_its_successors() {
    let bucket = Bucket::start();
    let members = start(&[0..=16383], &bucket.flags(&["--backup-keep", "1"]));
    assert_eq!(members[0].ask("SET k old"), "ok");
    bucket.proxy.inject(Fault::Stall, "PUT", "manifests", 1);
    members[0].ask("PINION BACKUP");
    wait_until("the manifest is held", || bucket.proxy.held_count() > 0);
    members[1].fail_over();
    members[1].wait_for_reply("SET k new", |reply| reply == "ok");
    let id = back_up(&members[1].server);
    bucket.proxy.release();
    members[0].wait_for_reply("PINION BACKUP-JOB 1", |job| job.contains("\"done\""));
    // As if the deposed primary's clock had been ahead.
    let [late, _] = <[String; 2]>::try_from(bucket.minio.list("p/a/manifests")).unwrap();
    let mut manifest: serde_json::Value = serde_json::from_slice(&bucket.minio.get(&late).unwrap()).unwrap();
    manifest["taken_ms"] = (manifest["taken_ms"].as_u64().unwrap() + 3_600_000).into();
    bucket.minio.put(&late, manifest.to_string().as_bytes());

    let standalone = testkit::Server::start(&bucket.flags(&[]));
    ctl(&standalone, "restore --yes").prints(0, &id);
    assert!(run(&mut standalone.client(), "GET k").contains("new"));
    let id = back_up(&members[1].server);
    assert_eq!(bucket.minio.list("p/a/manifests"), [format!("p/a/manifests/{id}.json")]);
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn a_restore_fails_if_its_primary_is_deposed_meanwhile() {
    let bucket = Bucket::start();
    let members = start(&[0..=9999, 10000..=16383], &bucket.flags(&[]));
    back_up(&members[0].server);
    assert_eq!(members[0].ask("FLUSHALL"), "ok");
    bucket.proxy.inject(Fault::Stall, "GET", "000000", 1);
    let ids = bucket.minio.list("p/a/manifests").join(" ").replace("p/a/manifests/", "").replace(".json", "");
    let job: u64 = query(&mut members[0].server.client(), &format!("PINION RESTORE a IF-EMPTY {ids}"));
    wait_until("the download stalls", || bucket.proxy.held_count() > 0);
    assert!(members[0].ask("GET k2").contains("loading"));
    assert_eq!(members[2].ask("CLUSTER FAILOVER FORCE"), "ok");
    members[2].wait_for_reply("SET k2 new", |reply| reply == "ok");
    bucket.proxy.release();
    members[0].wait_for_reply(&format!("PINION BACKUP-JOB {job}"), |job| job.contains("changed during the restore"));
    assert!(!members[0].ask(&format!("PINION BACKUP-JOB {job}")).contains("now empty"));
    members[0].wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    let mut reader = members[0].server.client();
    run(&mut reader, "READONLY");
    assert_eq!(query::<Option<String>>(&mut reader, "GET k2").unwrap(), "new");
}
