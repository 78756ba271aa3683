//! Backups to MinIO, through a proxy that stalls, throttles and truncates.

use std::fs;
use std::process::{Command, Stdio};

use redis::Connection;
use testkit::{Fault, FaultProxy, Minio, Server, free_port, path_text, run, wait_for_field, wait_until};

use super::{COMMON, NO_PERIODS, back_up, digest, fill};
use crate::ctl::{QUIET, command, ctl};

pub struct Bucket {
    pub minio: Minio,
    pub proxy: FaultProxy,
    endpoint: String,
}

impl Bucket {
    pub fn start() -> Bucket {
        let minio = Minio::start();
        let proxy = FaultProxy::start(minio.port);
        Bucket { endpoint: proxy.endpoint(), minio, proxy }
    }

    pub fn flags<'f>(&'f self, more: &[&'f str]) -> Vec<&'f str> {
        [&Minio::flags(&self.endpoint)[..], &["--backup-url", "s3://test/p", "--backup-name", "a"], &NO_PERIODS, more]
            .concat()
    }

    pub fn server(&self, more: &[&str]) -> (Server, Connection) {
        let server = Server::start(&self.flags(&[&COMMON[..], &QUIET, more].concat()));
        let client = server.client();
        (server, client)
    }
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn throttling_lost_responses_and_truncated_downloads_are_retried() {
    let bucket = Bucket::start();
    let (server, mut client) = bucket.server(&[]);
    fill(&mut client);
    bucket.proxy.inject(Fault::SlowDown, "PUT", "000001", 2);
    bucket.proxy.inject(Fault::DropResponse, "PUT", "manifests", 1);
    back_up(&server);
    assert_eq!(bucket.proxy.count("PUT", "000001"), 3);
    bucket.proxy.inject(Fault::Truncate, "GET", "000001", 2);
    let (new, mut restored) = bucket.server(&[]);
    ctl(&new, "restore --yes").prints(0, "200 keys restored");
    assert_eq!(digest(&mut restored), digest(&mut client));

    bucket.proxy.inject(Fault::SlowDown, "PUT", "000001", usize::MAX);
    ctl(&server, "backup").fails(2, "throttling");
    assert_eq!(bucket.minio.list("p/a/data").len(), 3, "the first part of the failed backup is deleted");
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn a_stalled_bucket_holds_up_neither_saves_nor_full_syncs_nor_a_shutdown() {
    let bucket = Bucket::start();
    let (server, mut client) = bucket.server(&["--save", "9999 1"]);
    fill(&mut client);
    bucket.proxy.inject(Fault::Stall, "PUT", "data", usize::MAX);
    run(&mut client, "PINION BACKUP");
    wait_until("the upload stalls", || bucket.proxy.held_count() > 0);
    let _replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    assert_eq!([run(&mut client, "SET k v"), run(&mut client, "WAIT 1 0")], ["ok", "int(1)"]);
    testkit::wait_for_reply(&mut client, "SAVE", |reply| reply == "ok");
    ctl(&server, "list").prints(0, "0 backups");
    wait_for_field(&mut client, "backup_in_progress", "1");
    server.stop();

    let (impatient, _) = bucket.server(&["--backup-timeout", "1"]);
    ctl(&impatient, "backup").fails(2, "timed out");
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn an_upload_that_a_kill_has_cut_is_not_restored_and_is_deleted() {
    let bucket = Bucket::start();
    let (mut server, mut client) = bucket.server(&[]);
    run(&mut client, "SET first 1");
    let first = back_up(&server);
    fill(&mut client);
    bucket.proxy.inject(Fault::Stall, "PUT", "000002", 1);
    let mut waiting = command(&format!("-p {} backup", server.port)).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the upload stalls", || bucket.proxy.held_count() > 0);
    server.kill();
    assert_eq!(waiting.wait().unwrap().code(), Some(2));
    bucket.proxy.release();
    assert_eq!(bucket.minio.list("p/a/data").len(), 4);

    let again = Server::try_start(server.port, &bucket.flags(&[])).unwrap();
    ctl(&again, "restore --yes").prints(0, "1 key restored");
    let second = back_up(&again);
    assert_eq!(bucket.minio.list("p/a/data"), [first, second].map(|id| format!("p/a/data/{id}/000000")));
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn backups_beyond_the_first_page_of_a_listing_are_found() {
    let bucket = Bucket::start();
    (0..1001).for_each(|number| bucket.minio.put(&format!("p/a/data/0-not-ours/{number}"), b"x"));
    let (server, mut client) = bucket.server(&["--backup-keep", "1"]);
    run(&mut client, "SET k v");
    let ids = [back_up(&server), back_up(&server)];
    assert!(bucket.proxy.count("GET", "continuation-token") > 0);
    assert_eq!(bucket.minio.list("p/a/manifests"), [format!("p/a/manifests/{}.json", ids[1])]);
    assert!(bucket.minio.get("p/a/data/0-not-ours/0").is_some());
    ctl(&bucket.server(&[]).0, "restore --yes").prints(0, "1 key restored");
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn a_refused_key_is_reported_and_a_rotated_one_is_picked_up() {
    let (minio, directory) = (Minio::start(), tempfile::tempdir().unwrap());
    let (endpoint, secret) = (minio.endpoint(), directory.path().join("secret"));
    fs::write(&secret, "wrong-secret\n").unwrap();
    let flags = [&Minio::flags(&endpoint)[..4], &["--bucket-secret-key-file", path_text(&secret)], &QUIET].concat();
    let flags = [&flags[..], &["--backup-url", "s3://test"]].concat();
    let server = Server::start(&flags);
    wait_until("the problem is reported", || ctl(&server, "doctor").stdout.contains("access was refused"));
    ctl(&server, "restore --yes").fails(2, "access was refused");
    let loading = [&flags[..], &["--backup-on-shutdown", "yes", "--save", "9999 1"]].concat();
    let failure = Server::try_start(free_port(), &loading).err().unwrap();
    assert!(failure.stderr.contains("access was refused"), "{failure:?}");
    fs::write(&secret, Minio::SECRET).unwrap();
    wait_until("the new key is used", || ctl(&server, "backup").code == 0);
    let log = server.stop();
    assert!(!log.contains("wrong-secret") && !log.contains(Minio::SECRET), "{log}");

    let variables = [("AWS_ACCESS_KEY_ID", Minio::KEY_ID), ("AWS_SECRET_ACCESS_KEY", Minio::SECRET)];
    let flags = ["--bucket-endpoint", &endpoint, "--backup-url", "s3://absent", "--bucket-session-token", "hidden"];
    let server = Server::start_under("unset AWS_SESSION_TOKEN", &flags, &variables);
    ctl(&server, "list").fails(2, "the bucket does not exist");
    assert!(!run(&mut server.client(), "CONFIG GET bucket-*").contains("hidden"));
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn check_config_and_doctor_name_a_missing_permission() {
    let bucket = Bucket::start();
    let (server, _) = bucket.server(&[]);
    let check = |more: &[&str]| {
        let mut pinion = Command::new(env!("CARGO_BIN_EXE_pinion"));
        pinion.args([
            "--check-config",
            "--port",
            &free_port().to_string(),
            "--memcached-port",
            "0",
            "--metrics-bind",
            "",
        ]);
        let output = pinion.args(bucket.flags(more)).output().unwrap();
        (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(check(&[]), None);
    for (method, text) in [("PUT", "cannot write"), ("GET", "cannot read"), ("DELETE", "cannot delete")] {
        bucket.proxy.inject(Fault::Respond(403, ""), method, "probe", usize::MAX);
        assert!(check(&[]).unwrap().contains(text) && check(&["--offline"]).is_none(), "{method}");
        ctl(&server, "doctor").prints(1, text);
        bucket.proxy.heal();
    }
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn failed_backups_do_not_pile_up_and_retention_spares_one_that_is_being_restored() {
    let bucket = Bucket::start();
    let ((server, _), (_target, mut client)) = (bucket.server(&["--backup-keep", "1"]), bucket.server(&[]));
    bucket.proxy.inject(Fault::Respond(403, ""), "PUT", "manifests", 3);
    (0..3).for_each(|_| assert_eq!(ctl(&server, "backup").code, 2));
    assert_eq!(bucket.minio.list("p/a/data").len(), 1);

    let id = back_up(&server);
    bucket.proxy.inject(Fault::Stall, "GET", "000000", 1);
    run(&mut client, &format!("PINION RESTORE a REPLACE {id}"));
    wait_until("the download stalls", || bucket.proxy.held_count() > 0);
    back_up(&server);
    ctl(&server, &format!("delete {id} --yes")).fails(2, "is being restored");
    bucket.proxy.release();
    testkit::wait_for_reply(&mut client, "PINION BACKUP-JOB 1", |job| job.contains("\"done\""));

    bucket.proxy.inject(Fault::Respond(403, "<Code>QuotaExceeded</Code>"), "PUT", "", 1);
    ctl(&server, "backup").fails(2, "QuotaExceeded");
    assert_eq!(bucket.minio.list("p/a/data").len(), 1, "a full bucket is pruned too");
}
