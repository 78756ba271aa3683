//! Every failed login reaches ACL LOG, INFO and the log, and an unfinished ACL file is never applied.

use std::fs::{self, File};
use std::io::Write;
use std::thread;

use testkit::{Authority, Server, exchange, free_port, info_field, path_text, run, wait_for_field, wait_until};

use crate::acl::log_in;
use crate::cluster::Member;
use crate::observability::raw;
use crate::tls;

#[track_caller]
fn check_reports(server: &mut Server, admin: &mut redis::Connection, [field, entry, line]: [&str; 3]) {
    wait_until(format!("INFO counts {entry}"), || info_field(admin, field) != "0");
    let log = run(admin, "ACL LOG");
    assert!(log.contains(entry), "{log}");
    server.log_line(line);
    assert_eq!([run(admin, "CONFIG RESETSTAT"), run(admin, "ACL LOG RESET")], ["ok"; 2]);
}

#[test]
fn a_wrong_password_is_reported_on_every_port() {
    type Attempt = fn(&Server, u16);
    let attempts: [(&str, Attempt); 4] = [
        ("nobody", |server, _| exchange(&mut server.connect(), b"HELLO 3 AUTH nobody x\r\n", b"-WRONGPASS")),
        ("(node)", |server, _| exchange(&mut server.connect(), b"AUTH (node) x\r\n", b"-WRONGPASS")),
        ("(node)", |server, _| exchange(&mut server.connect_memcached(), b"set a 0 0 8\r\n(node) x\r\n", b"CLIENT_")),
        ("dashboard", |_, port| {
            raw(port, "GET /api/keys HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YTpi\r\nConnection: close\r\n\r\n");
        }),
    ];
    for (entry, attempt) in attempts {
        let (mut server, http_port) = crate::observability::start_with(&["--requirepass", "secret"]);
        let mut admin = log_in(&server, "secret");
        attempt(&server, http_port);
        check_reports(&mut server, &mut admin, ["acl_access_denied_auth", entry, "wrong password from"]);
        wait_for_field(&mut admin, "acl_access_denied_auth", "0");
    }
}

#[test]
fn a_node_with_a_wrong_password_is_reported() {
    let [mut own, other] = ["secret", "other"].map(|password| {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port);
        let file = directory.path().join("password");
        fs::write(&file, password).unwrap();
        Member::start_on(port, directory, &["--cluster-password-file", path_text(&file)])
    });
    other.ask(&format!("CLUSTER MEET 127.0.0.1 {} {}", own.server.port, own.cluster_port));
    let mut admin = own.server.client();
    check_reports(&mut own.server, &mut admin, ["acl_access_denied_auth", "(node)", "wrong password from"]);
}

#[test]
fn a_certificate_without_a_user_or_of_another_ca_is_reported() {
    let (authority, field) = (Authority::default(), "acl_access_denied_tls_cert");
    let files = authority.issue("server");
    let (mut server, port) = tls::start(&files, "--tls-port", &["--tls-auth-clients-user", "CN"]);
    let mut admin = server.client();
    exchange(&mut tls::open(port, &authority.issue("nobody")), b"PING\r\n", b"+PONG\r\n");
    check_reports(&mut server, &mut admin, [field, "nobody", "names no enabled user"]);
    let other = Authority::default();
    let stranger = other.issue("stranger");
    let options = ::tls::Options { ca_file: files.options().ca_file, ..stranger.options() };
    assert!(tls::ping(port, &options).is_err());
    check_reports(&mut server, &mut admin, [field, "tls-cert", "TLS error with"]);
}

#[test]
fn an_acl_file_is_applied_only_once_its_writer_has_closed_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("users.acl");
    let begin = |text: &str| {
        let mut file = File::create(&path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    };
    let mut file = begin("# The users\r");
    let server = thread::scope(|scope| {
        let log = directory.path().join("log");
        let redirect = format!("exec 2>{}", path_text(&log));
        let path = path_text(&path);
        let starting = scope.spawn(move || Server::start_under(&redirect, &["--aclfile", path], &[]));
        wait_until("the server waits", || fs::read_to_string(&log).is_ok_and(|it| it.contains("still writing")));
        file.write_all(b"user default on >old ~* +@all\r").unwrap();
        drop(file);
        starting.join().unwrap()
    });
    assert!(run(&mut server.client(), "GET k").contains("NOAUTH"));
    let mut admin = log_in(&server, "old");
    fs::write(&path, "user default on >old ~* +@all\nuser app on nopass\n").unwrap();
    wait_until("the user exists", || run(&mut admin, "ACL USERS").contains("app"));
    let mut file = begin("user default on >old ~* +@all\nuser app on nopass ~* +@all");
    wait_until("the change is held back", || run(&mut admin, "PINION STATUS").contains("reload-failed"));
    assert!(!run(&mut admin, "ACL GETUSER app").contains("+@all"));
    file.write_all(b" -flushall\n").unwrap();
    drop(file);
    wait_until("the whole rule applies", || run(&mut admin, "ACL GETUSER app").contains("+@all -flushall"));
}
