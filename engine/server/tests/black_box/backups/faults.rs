//! Backups and restores while the disk, the bucket or the limit of processes fails them halfway.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fs::{CWD, Mode, mkfifoat};
use testkit::{Fault, Server, path_text, run, wait_for_field, wait_for_reply, wait_until};

use super::s3::Bucket;
use super::{Share, back_up, digest, entries, fill};
use crate::ctl::ctl;

#[test]
fn a_restore_survives_the_loss_of_its_local_copy_or_keeps_the_old_files() {
    for has_bucket in [true, false] {
        let (share, directory) = (Share::new(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        let path = path_text(directory.path());
        let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb", "--l2-snapshots", "yes"];
        let (server, mut client) = share.server("a", &[&tier[..], &["--dir", path, "--save", "9999 1"]].concat());
        fill(&mut client);
        let (id, before) = (back_up(&server), digest(&mut client));
        run(&mut client, "SET later 1");
        // With a tier, a restore waits for a running snapshot only between its verification and its load.
        let pipe = directory.path().join("temp-pinion-dump.rdb");
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        run(&mut client, "BGSAVE");
        let mut snapshot = File::open(&pipe).unwrap();
        fs::remove_file(&pipe).unwrap();
        run(&mut client, &format!("PINION RESTORE a REPLACE {id}"));
        let parts = share.path(&format!("a/data/{id}"));
        let bytes = fs::metadata(directory.path().join("dump.rdb")).unwrap().len();
        wait_for_reply(&mut client, "PINION BACKUP-JOB 2", |job| {
            job.contains("verifying") && job.matches(&bytes.to_string()).count() == 2
        });
        let mut open = fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().map(|it| it.unwrap().path());
        let copy = open.find(|path| fs::metadata(path).is_ok_and(|it| it.nlink() == 0 && it.len() == bytes));
        File::options().write(true).open(copy.unwrap()).unwrap().set_len(bytes / 2).unwrap();
        if !has_bucket {
            fs::remove_dir_all(parts).unwrap();
        }
        io::copy(&mut snapshot, &mut io::sink()).unwrap();
        let end = if has_bucket { "\"done\"" } else { "its old files are in" };
        wait_for_reply(&mut client, "PINION BACKUP-JOB 2", |job| job.contains(end));
        assert_eq!(digest(&mut client) == before, has_bucket);
        let kept = entries(directory.path()).into_iter().find(|name| name.starts_with("before-restore-"));
        assert_eq!(kept.is_some_and(|it| directory.path().join(it).join("dump.rdb").exists()), !has_bucket);
    }
}

#[test]
#[ignore = "needs PINION_TEST_MINIO"]
fn failed_retention_is_a_warning_until_it_succeeds() {
    let bucket = Bucket::start();
    let (server, _) = bucket.server(&["--backup-keep", "1"]);
    back_up(&server);
    bucket.proxy.inject(Fault::Respond(403, ""), "DELETE", "manifests", usize::MAX);
    ctl(&server, "backup").prints(1, "Old backups cannot be deleted");
    let is_reported = || ctl(&server, "doctor").stdout.contains("Old backups cannot be deleted");
    wait_until("doctor reports it", is_reported);
    bucket.proxy.heal();
    back_up(&server);
    wait_until("doctor no longer reports it", || !is_reported());
}

#[test]
#[ignore = "needs prlimit and setpriv"]
fn the_limit_of_processes_fails_a_restore_and_delays_a_full_sync() {
    // The limit does not apply to root, so root runs the server as another user with the same access to files.
    const NOBODY: u32 = 65534;
    let (share, is_root) = (Share::new(), rustix::process::geteuid().is_root());
    let caps = "--inh-caps +dac_override --ambient-caps +dac_override";
    let other_user = format!("exec setpriv --reuid {NOBODY} {caps} \"$0\" \"$@\"");
    let flags = share.flags("a", &["--threads", "1", "--dir", path_text(share.directory.path())]);
    let mut server = Server::start_under(if is_root { &other_user } else { "" }, &flags, &[]);
    let (pid, mut client) = (server.pid().to_string(), server.client());
    let set_limit = |limit: &str| {
        let mut command = Command::new("prlimit");
        if is_root {
            command.uid(NOBODY);
        }
        assert!(command.args(["--pid", &pid, &format!("--nproc={limit}:")]).status().unwrap().success());
    };
    run(&mut client, "SET k v");
    let (id, primary) = (back_up(&server), Server::start(&["--repl-diskless-sync-delay", "0"]));
    set_limit("1");
    run(&mut client, &format!("PINION RESTORE a REPLACE {id}"));
    server.log_line("restore failed: cannot start a thread");
    run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    server.log_line("ulimit -u");
    assert_eq!(run(&mut client, "EXISTS k"), "int(1)");
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nproc).current;
    set_limit(&limit.map_or("unlimited".to_owned(), |it| it.to_string()));
    wait_for_field(&mut client, "master_link_status", "up");
}
