//! Secrets, keys and certificates that are replaced in their files, without a signal.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use testkit::{Authority, Server, free_port, path_text, run, wait_for_field, wait_for_reply, wait_until};

use crate::observability::{get, start_with};
use crate::status::wait_for_status;
use crate::tls::ping;

/// A directory whose files are replaced as in a Kubernetes volume: by swapping a symbolic link.
struct Volume(tempfile::TempDir);

impl Volume {
    fn with(files: &[(&str, &str)]) -> Volume {
        let volume = Volume(tempfile::tempdir().unwrap());
        files.iter().for_each(|(name, _)| symlink(format!("..data/{name}"), volume.path(name)).unwrap());
        volume.replace(files);
        volume
    }

    fn path(&self, name: &str) -> String {
        path_text(&self.0.path().join(name)).to_owned()
    }

    fn replace(&self, files: &[(&str, &str)]) {
        let version = tempfile::tempdir_in(self.0.path()).unwrap().keep();
        files.iter().for_each(|(name, content)| fs::write(version.join(name), content).unwrap());
        symlink(version, self.path("..next")).unwrap();
        fs::rename(self.path("..next"), self.path("..data")).unwrap();
    }
}

#[track_caller]
fn wait_for_failed_reloads(server: &Server, expected: &[&str]) {
    wait_for_status(server, &format!("the failed reloads are {expected:?}"), |status| {
        let has_problem = status.problems.iter().any(|problem| problem.id == "reload-failed");
        status.security.failed_reloads == expected && has_problem != expected.is_empty()
    });
}

#[test]
fn an_expired_certificate_fails_readiness_until_a_valid_one_replaces_it() {
    let (authority, port) = (Authority::default(), free_port());
    let (files, client) = (authority.issue("server"), authority.issue("client").options());
    let (server, http) = start_with(&[&files.flags()[..], &["--tls-port", &port.to_string()]].concat());
    fs::write(&files.key, "garbage").unwrap();
    wait_for_failed_reloads(&server, &["TLS"]);
    assert!(ping(port, &client).is_ok());
    authority.issue_for("server", Duration::from_secs(8));
    wait_until("it is not ready", || get(http, "/readyz").contains("certificate has expired"));
    assert!(get(http, "/livez").contains("200 OK") && ping(port, &client).is_err());
    authority.issue("server");
    wait_until("it is ready", || get(http, "/readyz").contains("200 OK"));
    assert!(ping(port, &client).is_ok());
    wait_for_failed_reloads(&server, &[]);
}

#[test]
fn a_primary_and_its_replica_move_to_a_new_password() {
    let volume = Volume::with(&[("all", "\u{feff}old\r\n"), ("one", "old"), ("pinion.toml", "")]);
    let (mut primary, config) =
        (Server::start(&["--requirepass-file", &volume.path("all")]), volume.path("pinion.toml"));
    let one = volume.path("one");
    let variables = [("PINION_MASTERAUTH_FILE", &one[..]), ("PINION_CONFIG", &config)];
    let replica = Server::start_under("true", &["--replicaof", &format!("127.0.0.1 {}", primary.port)], &variables);
    let (mut admin, mut follower) = (primary.client(), replica.client());
    let accepted = || ["old", "new"].map(|it| run(&mut primary.client(), &format!("AUTH {it}")) == "ok");
    assert_eq!(run(&mut admin, "AUTH old"), "ok");
    for (all, expected) in [("old\nnew\n", [true, true]), ("new\n", [false, true])] {
        volume.replace(&[("all", all), ("one", "new"), ("pinion.toml", "")]);
        wait_until(all, || accepted() == expected);
    }
    wait_for_reply(&mut admin, "CLIENT KILL TYPE replica", |reply| reply == "int(1)");
    primary.log_line("disconnected: CLIENT KILL");
    assert_eq!(run(&mut admin, "SET k later"), "ok");
    wait_for_reply(&mut follower, "GET k", |reply| reply.contains("later"));
    assert_eq!(run(&mut follower, "CONFIG REWRITE"), "ok");
    assert!(!fs::read_to_string(&config).unwrap().contains("masterauth"));
}

#[test]
fn the_acl_file_is_followed_unless_that_would_discard_changes() {
    let volume = Volume::with(&[("acl", "user app on >old")]);
    let server = Server::start(&["--aclfile", &volume.path("acl")]);
    let logs_in = |password| run(&mut server.client(), &format!("AUTH app {password}")) == "ok";
    volume.replace(&[("acl", "")]);
    wait_for_failed_reloads(&server, &["aclfile"]);
    volume.replace(&[("acl", "user app on >new")]);
    wait_until("only the new password works", || logs_in("new") && !logs_in("old"));
    wait_for_failed_reloads(&server, &[]);
    assert_eq!(run(&mut server.client(), "ACL SETUSER app off"), "ok");
    volume.replace(&[("acl", "user app on >newer")]);
    wait_for_failed_reloads(&server, &["aclfile"]);
    assert!(!logs_in("newer") && run(&mut server.client(), "ACL LOAD") == "ok" && logs_in("newer"));
    wait_for_failed_reloads(&server, &[]);
}

#[test]
fn encrypted_files_follow_their_key_and_outlast_a_broken_key_file() {
    let ([old, new], directory) = (["01", "02"].map(|digits| digits.repeat(32)), tempfile::tempdir().unwrap());
    let volume = Volume::with(&[("keys", &old)]);
    let (keys, dir) = (volume.path("keys"), path_text(directory.path()));
    let flags = ["--dir", dir, "--l2-path", dir, "--l2-index-path", dir, "--l2-size", "64mb", "--l2-key-file", &keys];
    let flags = [&flags[..], &["--save-key-file", &keys]].concat();
    let server = Server::start(&flags);
    volume.replace(&[("keys", "broken")]);
    wait_for_failed_reloads(&server, &["save-key-file", "l2-key-file"]);
    assert_eq!(run(&mut server.client(), "SAVE"), "ok");
    volume.replace(&[("keys", &new)]);
    // The snapshot still needs the old key.
    wait_for_failed_reloads(&server, &["save-key-file"]);
    assert_eq!(["SAVE", "SET k v"].map(|command| run(&mut server.client(), command)), ["ok"; 2]);
    wait_for_failed_reloads(&server, &[]);
    server.stop();
    volume.replace(&[("keys", &old)]);
    assert!(Server::try_start(free_port(), &flags).err().unwrap().stderr.contains("the key of the data"));
    volume.replace(&[("keys", &new)]);
    wait_for_reply(&mut Server::start(&flags).client(), "GET k", |reply| reply.contains("\"v\""));
}

#[test]
fn an_origin_follows_its_password_and_keeps_its_old_certificate() {
    let (authority, volume) = (Authority::default(), Volume::with(&[("password", "wrong")]));
    let (files, config) = (authority.issue("edge"), volume.path("pinion.toml"));
    let (home, port) = crate::tls::start(&authority.issue("home"), "--tls-port", &["--requirepass", "right"]);
    let ([_, certificate, _, key, _, ca], password) = (files.flags(), volume.path("password"));
    let origin = format!(
        "[[origin]]\nname = 'o'\nkey = 'o:{{n:i64}}'\nurl = 'rediss://127.0.0.1:{port}'\nserver-name = 'home.example'\n\
         ca-file = '{ca}'\ncert-file = '{certificate}'\nkey-file = '{key}'\npassword-file = '{password}'"
    );
    fs::write(&config, origin).unwrap();
    let (edge, mut admin) = (Server::start(&[&config]), home.client());
    assert_eq!(["AUTH right", "MSET o:1 one o:2 two"].map(|command| run(&mut admin, command)), ["ok"; 2]);
    volume.replace(&[("password", "right")]);
    wait_for_reply(&mut edge.client(), "GET o:1", |reply| reply.contains("\"one\""));
    fs::write(key, "garbage").unwrap();
    wait_for_failed_reloads(&edge, &["origins"]);
    run(&mut admin, "CLIENT KILL TYPE normal");
    wait_for_reply(&mut edge.client(), "GET o:2", |reply| reply.contains("\"two\""));
}

#[test]
fn a_replica_checks_the_name_of_its_primary_or_reports_that_it_does_not() {
    let authority = Authority::default();
    let (files, (_primary, port)) =
        (authority.issue("replica"), crate::tls::start(&authority.issue("cache"), "--tls-port", &[]));
    let address = format!("127.0.0.1 {port}");
    let flags = ["--tls-replication", "yes", "--replicaof", &address, "--tls-expected-peer-name", "other.example"];
    let mut replica = Server::start(&[&files.flags()[..], &flags].concat());
    replica.log_line("tls-expected-peer-name");
    let mut client = replica.client();
    assert_eq!(run(&mut client, "CONFIG SET tls-expected-peer-name cache.example"), "ok");
    wait_for_field(&mut client, "master_link_status", "up");
    redis::cmd("CONFIG").arg(&["SET", "tls-expected-peer-name", ""]).exec(&mut client).unwrap();
    wait_for_status(&replica, "it is reported", |it| it.problems.iter().any(|it| it.id == "tls-peer-name-unchecked"));
}

#[test]
fn a_new_node_that_could_never_join_its_seeds_does_not_start() {
    let flags = ["--cluster-seeds", "127.0.0.1:1", "--cluster-port", "1", "--user", "default on nopass ~* +get"];
    let failure = Server::try_start(free_port(), &flags).err().unwrap().stderr;
    assert!(failure.contains("give all nodes the same cluster-password-file"), "{failure}");
}

#[test]
fn a_replica_is_disconnected_when_its_user_is_deleted_or_may_not_sync() {
    check_revocation("ACL DELUSER copy", "int(1)", "its user has been deleted");
    check_revocation("ACL SETUSER copy -psync", "ok", "its user may no longer run PSYNC");
}

fn check_revocation(command: &str, reply: &str, reason: &str) {
    let mut primary = Server::start(&["--user", "copy on >pass +psync +replconf +ping"]);
    let address = format!("127.0.0.1 {}", primary.port);
    let replica = Server::start(&["--replicaof", &address, "--masteruser", "copy", "--masterauth", "pass"]);
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    assert_eq!(run(&mut primary.client(), command), reply);
    primary.log_line(reason);
    wait_for_field(&mut replica.client(), "master_link_status", "down");
}
