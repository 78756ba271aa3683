//! TLS, logins, several hosts, standbys and switchovers.

use crate::changes::{UPDATE, check};
use crate::harness::{Harness, INVALIDATE, WRITE, dsn_through, product_database, template};
use std::process::Command;
use testkit::{Authority, Gate, Postgres, TlsFiles, free_port, path_text, wait_until};

/// The check opens a connection for queries and one for replication.
#[track_caller]
fn check_login(dsn: &str, expected: &str) {
    let found =
        crate::harness::check(&[template(dsn, &[INVALIDATE])]).map_or_else(|error| error, |lines| lines.concat());
    assert!(found.contains(expected), "{dsn}: {found}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn every_sslmode_checks_what_libpq_checks() {
    let (mut postgres, authority, stranger) = (product_database(), Authority::default(), Authority::default());
    postgres.sql(
        "CREATE USER app SUPERUSER PASSWORD U&'m\\00B2\\00A0x'; CREATE USER plain SUPERUSER; \
        CREATE USER holder SUPERUSER",
    );
    let port = postgres.port;
    let dsn = |host: &str, more: &str| {
        format!(
            "host={host}.example hostaddr=127.0.0.1 port={port} dbname=postgres user=app password=m²\\\u{a0}x {more}"
        )
    };
    check_login(&dsn("db", ""), ": ok");
    check_login(&dsn("db", "sslmode=require"), "does not offer TLS");
    check_login(&dsn("db", "channel_binding=require"), "does not offer channel binding");
    let (server, client, other) = (authority.issue("db"), authority.issue("holder"), stranger.issue("db"));
    postgres.enable_tls(
        &server,
        "hostssl all app all scram-sha-256\nhostssl all holder all cert\nhostnossl all plain all trust",
    );
    let [ca, other_ca, certificate, key] =
        [&server.ca, &other.ca, &client.certificate, &client.key].map(|it| path_text(it));
    for (host, more, expected) in [
        ("db", "sslmode=disable", "pg_hba.conf"),
        ("db", "sslmode=allow", ": ok"),
        ("db", "", ": ok"),
        ("db", "user=plain", ": ok"),
        ("db", "user=plain sslmode=require", "pg_hba.conf"),
        ("db", "password=wrong", "password authentication failed"),
        ("other", "sslmode=require channel_binding=require", ": ok"),
        ("db", &format!("sslmode=require sslrootcert={other_ca}"), "not signed by a valid CA of sslrootcert"),
        ("other", &format!("sslmode=verify-ca sslrootcert={ca}"), ": ok"),
        ("db", &format!("sslmode=verify-ca sslrootcert={other_ca}"), "not signed"),
        ("db", &format!("sslmode=verify-full sslrootcert={ca}"), ": ok"),
        ("other", &format!("sslmode=verify-full sslrootcert={ca}"), "for another host"),
        ("db", "sslmode=verify-full sslrootcert=/missing", "cannot be read"),
        ("db", "user=holder sslmode=require", "certificate"),
        ("db", &format!("user=holder sslcert={certificate} sslkey={key}"), ": ok"),
    ] {
        check_login(&dsn(host, more), expected);
    }
    let harness = Harness::start(&dsn("db", &format!("sslmode=verify-full sslrootcert={ca}")), &[WRITE, INVALIDATE]);
    check(&postgres, &harness, &[(UPDATE, "p:1")]);
    let large = "x".repeat(900_000);
    harness.check(&[&format!("1={large}"), &format!("2={large}")], &[&large, &large]);
    assert_eq!(
        postgres.sql("SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'app'"),
        "t"
    );
}

#[test]
#[ignore = "needs PostgreSQL and openssl"]
fn a_chain_with_a_version_1_certificate_is_verified() {
    let (mut postgres, dir) = (product_database(), tempfile::tempdir().unwrap());
    let script = "echo basicConstraints=CA:TRUE > ca.ext; echo basicConstraints=CA:FALSE > plain.ext
        request() { openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout $1.key -subj /CN=$1; }
        request root > root.csr; openssl x509 -req -in root.csr -signkey root.key -extfile ca.ext -out root.crt
        for kind in ca plain; do
            request $kind | openssl x509 -req -CA root.crt -CAkey root.key -extfile $kind.ext -out $kind.crt
            request localhost | openssl x509 -req -CA $kind.crt -CAkey $kind.key | cat - $kind.crt > $kind.chain
            mv localhost.key $kind.chain.key
        done";
    assert!(Command::new("sh").args(["-ec", script]).current_dir(&dir).output().unwrap().status.success());
    for (kind, expected) in [("ca", ": ok"), ("plain", "TLS with localhost failed")] {
        let [certificate, key, ca] =
            [&format!("{kind}.chain"), &format!("{kind}.chain.key"), "root.crt"].map(|it| dir.path().join(it));
        let dsn = format!(
            "{} host=localhost hostaddr=127.0.0.1 sslmode=verify-full sslrootcert={}",
            postgres.dsn(),
            path_text(&ca)
        );
        postgres.enable_tls(&TlsFiles { certificate, key, ca }, "");
        check_login(&dsn, expected);
    }
}

fn hosts(ports: &[u16]) -> String {
    format!(
        "postgres://postgres@{}/postgres",
        Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",")
    )
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_host_that_fits_is_chosen_also_after_a_failover() {
    let mut primary = product_database();
    let standby = primary.standby();
    let read = "read = 'SELECT id, pg_is_in_recovery() FROM product WHERE id = ANY($1)'";
    for (ports, target, expected) in [
        (&[free_port(), standby.port, primary.port][..], "any", "true"),
        (&[standby.port, primary.port], "read-write", "false"),
        (&[primary.port, standby.port], "prefer-standby", "true"),
        (&[primary.port], "prefer-standby", "false"),
        (&[primary.port], "standby", "!not a standby"),
    ] {
        Harness::start(&format!("{}?target_session_attrs={target}", hosts(ports)), &[read]).check(&["1"], &[expected]);
    }
    let harness = Harness::start(&hosts(&[standby.port, primary.port]), &[WRITE, INVALIDATE]);
    harness.check(&["1=a"], &["a"]);
    let (_, stamp) = harness.catch_up();
    primary.crash();
    harness.check(&["2"], &["!"]);
    standby.sql("SELECT pg_promote()");
    assert_ne!(harness.catch_up().1, stamp);
    wait_until("writes go to the new primary", || harness.get("p:1=b") == "b");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn queries_and_changes_end_up_on_the_same_server_when_its_address_moves() {
    let old = product_database();
    let (new, proxy) = (old.standby(), Gate::before(old.port));
    let harness = Harness::start(&dsn_through(&proxy), &[INVALIDATE]);
    harness.check(&["1"], &["one"]);
    harness.catch_up();
    new.sql("SELECT pg_promote()");
    new.sql(UPDATE);
    proxy.lead_to(new.port);
    // The pool keeps its connection to a server that still takes itself for the primary.
    old.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = 'pinion'");
    new.wait_for("SELECT count(*) = 1 FROM pg_replication_slots WHERE active");
    let (_, stamp) = harness.catch_up();
    harness.check(&["1"], &["new"]);
    // Now it is the stream that stays behind.
    proxy.lead_to(old.port);
    new.sql(
        "SELECT pg_terminate_backend(pid, 50000) FROM pg_stat_activity WHERE query ~ 'ANY' AND pid <> pg_backend_pid()",
    );
    wait_until("both have moved", || harness.get("p:1") == "one");
    assert_ne!(harness.catch_up().1, stamp);
}

fn wait_for_replay(primary: &Postgres, standby: &Postgres) {
    let lsn = primary.sql("SELECT pg_logical_emit_message(true, '', ''::text)");
    standby.wait_for(&format!("SELECT pg_last_wal_replay_lsn() > '{lsn}'"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_answers_only_for_keys_whose_changes_it_has_replayed() {
    let primary = product_database();
    let mut standby = primary.standby();
    let servers = format!("{}\nstandby-dsn = '{}'", primary.settings(), standby.dsn());
    let lines = [WRITE, &INVALIDATE.replace("200", "20000")];
    assert!(crate::harness::check(&[template(&servers, &lines)]).unwrap()[0].contains("standby"));
    let harness = Harness::start(&servers, &lines);
    harness.catch_up();
    wait_for_replay(&primary, &standby);
    wait_until("the standby is used", || harness.get("p:1") == "one from the standby");
    standby.sql("SELECT pg_wal_replay_pause()");
    standby.wait_for("SELECT pg_get_wal_replay_pause_state() = 'paused'");
    check(&primary, &harness, &[(UPDATE, "p:1")]);
    harness.check(&["1", "2"], &["new", "two from the standby"]);
    harness.check(&["2=b", "2"], &["b", "b"]);
    standby.sql("SELECT pg_wal_replay_resume()");
    wait_for_replay(&primary, &standby);
    wait_until("the standby is used again", || harness.get("p:1") == "new from the standby");
    standby.crash();
    harness.check(&["1"], &["new"]);
}
