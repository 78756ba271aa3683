//! Invalidation through a replication slot and through LISTEN/NOTIFY. The tests check the invalidated keys as soon as
//! the worker reports that it has caught up, so they also fail if it reports that too early.

use crate::harness::{Harness, INVALIDATE, dsn_through, now_ms, product_database, template};
use testkit::{Gate, Postgres, wait_until};

pub const UPDATE: &str = "UPDATE product SET body = 'new' WHERE id = 1";
const IS_SLOT_FREE: &str = "SELECT NOT active FROM pg_replication_slots";

/// Runs each statement, and checks that it invalidates the expected keys, or changes the stamp if "flush" is expected.
#[track_caller]
pub fn check(postgres: &Postgres, harness: &Harness, steps: &[(&str, &str)]) {
    let mut session = postgres.session();
    for (sql, expected) in steps {
        let (_, before) = harness.catch_up();
        session.sql(sql);
        let (keys, after) = harness.catch_up();
        assert_eq!(if before == after { keys.join(" ") } else { "flush".into() }, *expected, "{sql}");
    }
}

/// Checks that the worker does not report having caught up, although it keeps polling the database.
#[track_caller]
pub fn check_not_caught_up(postgres: &Postgres, harness: &Harness) {
    let (since_ms, mut session) = (now_ms(), postgres.session());
    let sql = "SELECT max(query_start) FROM pg_stat_activity WHERE application_name = 'pinion'";
    for _ in 0..12 {
        let last = session.sql(sql);
        wait_until("the worker polls again", || session.sql(sql) != last);
    }
    assert!(harness.seen().heard_ms <= since_ms);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn changes_invalidate_their_keys_or_flush() {
    let postgres = product_database();
    postgres.sql("CREATE SCHEMA s; CREATE TABLE s.product (id int); ALTER PUBLICATION \"Pub\" ADD TABLE s.product");
    let steps = [
        ("INSERT INTO product VALUES (4), (5)", "p:4 p:5"),
        (UPDATE, "p:1"),
        ("UPDATE product SET id = 6 WHERE id = 2", "p:2 p:6"),
        ("VACUUM ANALYZE product; DELETE FROM product WHERE id = 3", "p:3"),
        ("INSERT INTO s.product VALUES (1); TRUNCATE s.product", ""),
        ("BEGIN; DELETE FROM product", ""),
        ("ROLLBACK; SET synchronous_commit = off", ""),
        (UPDATE, "p:1"),
        ("ALTER TABLE product ALTER body TYPE text USING 'other'", "flush"),
        ("ALTER TABLE product ADD n serial UNIQUE", "flush"),
        ("ALTER TABLE product REPLICA IDENTITY USING INDEX product_n_key; UPDATE product SET id = -id", "flush"),
        ("UPDATE product SET id = -id", "flush"),
        ("TRUNCATE product", "flush"),
    ];
    check(&postgres, &Harness::start(&postgres.settings(), &[INVALIDATE]), &steps);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn partitions_count_as_their_table() {
    let postgres = product_database();
    for via_root in [false, true] {
        postgres.sql(&format!(
            "DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s;
             CREATE TABLE s.\"P\" (id int PRIMARY KEY, body text) PARTITION BY LIST (id);
             CREATE TABLE s.a (body text, id int NOT NULL); ALTER TABLE s.\"P\" ATTACH PARTITION s.a FOR VALUES IN (1);
             ALTER PUBLICATION \"Pub\" SET TABLE s.\"P\";
             ALTER PUBLICATION \"Pub\" SET (publish_via_partition_root = {via_root})"
        ));
        let steps = [
            ("INSERT INTO s.a VALUES ('7', 1)", "p:1"),
            ("CREATE TABLE s.b PARTITION OF s.\"P\" DEFAULT", "flush"),
            ("UPDATE s.\"P\" SET id = 2", "p:1 p:2"),
            ("TRUNCATE s.b", "flush"),
            ("DROP TABLE s.a", "flush"),
        ];
        check(&postgres, &Harness::start(&postgres.settings(), &[&INVALIDATE.replace("product", "s.\"P\"")]), &steps);
    }
}

/// A key invalidated before its commit is visible would be refilled with the old row for a whole TTL.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_that_waits_for_a_standby_is_held_until_it_is_visible() {
    let mut postgres = product_database();
    postgres.set("synchronous_standby_names", "absent");
    postgres.restart();
    let harness = Harness::start(&postgres.settings(), &[INVALIDATE]);
    harness.catch_up();
    let mut session = postgres.session();
    session.send(UPDATE);
    postgres.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    postgres.wait_for("SELECT bool_or(sent_lsn >= pg_current_wal_flush_lsn()) FROM pg_stat_replication");
    harness.check(&["1"], &["one"]);
    assert!(harness.seen().keys.is_empty());
    check_not_caught_up(&postgres, &harness);
    postgres.set("synchronous_standby_names", "");
    wait_until("the key is reported", || harness.seen().keys == ["p:1"]);
    harness.check(&["1"], &["new"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn restarts_of_either_side_keep_the_stamp_and_miss_nothing() {
    let mut postgres = product_database();
    let (dir, templates) = (tempfile::tempdir().unwrap(), vec![template(&postgres.settings(), &[INVALIDATE])]);
    let harness = Harness::start_in(dir.path(), templates.clone());
    let (_, stamp) = harness.catch_up();
    postgres.restart();
    postgres.sql(UPDATE);
    let lsn = postgres.sql("SELECT pg_current_wal_lsn()");
    assert_eq!(harness.catch_up(), (vec!["p:1".into()], stamp));
    postgres.wait_for(&format!("SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots"));
    harness.seen().held = Some(Vec::new());
    postgres.sql("DELETE FROM product WHERE id = 2");
    // Keep checking until the worker is due to confirm its WAL position to PostgreSQL.
    (0..6).for_each(|_| check_not_caught_up(&postgres, &harness));
    drop(harness);
    postgres.sql("DELETE FROM product WHERE id = 3");
    postgres.stop();
    let harness = Harness::start_in(dir.path(), templates);
    wait_until("the stored stamp is passed on", || harness.seen().stamp == stamp);
    postgres.restart();
    assert_eq!(harness.catch_up(), (vec!["p:2".into(), "p:3".into()], stamp));
    // A crash may lose asynchronous commits that were visible, and so cached.
    postgres.crash();
    postgres.restart();
    assert_ne!(harness.catch_up().1, stamp);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_gap_gives_a_new_stamp() {
    let postgres = product_database();
    let (dir, templates) = (tempfile::tempdir().unwrap(), vec![template(&postgres.settings(), &[INVALIDATE])]);
    let (_, mut stamp) = Harness::start_in(dir.path(), templates.clone()).catch_up();
    postgres.set("max_slot_wal_keep_size", "2MB");
    for sql in [
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots",
        "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots",
        "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 5000000)); CHECKPOINT",
        "DROP PUBLICATION \"Pub\"; DELETE FROM product WHERE id = 2; CREATE PUBLICATION \"Pub\" FOR ALL TABLES",
    ] {
        postgres.wait_for(IS_SLOT_FREE);
        postgres.session().sql(&format!("{UPDATE}; {sql}"));
        let harness = Harness::start_in(dir.path(), templates.clone());
        let before = std::mem::replace(&mut stamp, harness.catch_up().1);
        assert!(stamp != before && harness.client().stats().gaps == 1, "{sql}");
        check(&postgres, &harness, &[(UPDATE, "p:1")]);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_worker_is_not_caught_up_while_changes_may_be_missing() {
    let postgres = product_database();
    let proxy = Gate::before(postgres.port);
    let harness = Harness::start(&dsn_through(&proxy), &[INVALIDATE]);
    let (_, stamp) = harness.catch_up();
    proxy.hold_greeting("replication");
    postgres.sql(UPDATE);
    check_not_caught_up(&postgres, &harness);
    proxy.repair();
    assert_eq!(harness.catch_up(), (vec!["p:1".into()], stamp));

    postgres.sql("ALTER PUBLICATION \"Pub\" DROP TABLE product");
    check_not_caught_up(&postgres, &harness);
    let mut session = postgres.session();
    session.sql(&format!("BEGIN; {UPDATE}"));
    postgres.sql("ALTER PUBLICATION \"Pub\" ADD TABLE product");
    check_not_caught_up(&postgres, &harness);
    let stamp = harness.seen().stamp;
    session.sql("COMMIT");
    assert_ne!(harness.catch_up().1, stamp);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn many_changes_are_delivered_in_bounded_calls_and_unapplied_ones_are_replayed() {
    let postgres = product_database();
    let dir = tempfile::tempdir().unwrap();
    let second = template(&postgres.settings(), &[INVALIDATE, "name = 'q'", "key = 'q:{id:i64}'"]);
    let harness = Harness::start_in(dir.path(), vec![template(&postgres.settings(), &[INVALIDATE]), second]);
    harness.catch_up();
    assert_eq!(postgres.sql("SELECT count(*) FROM pg_replication_slots"), "1");
    harness.seen().held = Some(Vec::new());
    postgres.sql("INSERT INTO product SELECT generate_series(11, 50010)");
    wait_until("the calls in flight are at their bound", || harness.seen().keys.len() == 32 * 1024);
    harness.check(&["1"], &["one"]);
    assert_eq!(harness.seen().keys.drain(..).count(), 32 * 1024);
    harness.seen().held = None;
    assert_eq!(harness.catch_up().0.len(), 100_000);
    drop(harness);

    let read = "read = 'SELECT body, id FROM product WHERE body = ANY($1)'";
    let lines = [read, &INVALIDATE.replace("'id'", "'body'"), "key = 'p:{id:text}'"];
    let harness = Harness::start(&postgres.settings(), &lines);
    let too_large = "INSERT INTO product SELECT -n, repeat('x', 1000000) || n FROM generate_series(1, 20) n";
    let too_long = "INSERT INTO product VALUES (4, repeat('x', 17000000))";
    check(
        &postgres,
        &harness,
        &[("INSERT INTO product VALUES (0, 'x')", "p:x"), (too_large, "flush"), (too_long, "flush")],
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn notifications_invalidate_keys_and_a_lost_connection_flushes() {
    let postgres = product_database();
    let harness = Harness::start(&postgres.settings(), &["invalidate = { channel = 'News', max-lag-ms = 200 }"]);
    let steps = [
        ("SELECT pg_notify('News', id::text) FROM product", "p:1 p:2 p:3"),
        ("NOTIFY other, '1'", ""),
        ("NOTIFY \"News\"", "flush"),
        ("NOTIFY \"News\", '007'", "flush"),
        ("SELECT pg_terminate_backend(pid, 50000) FROM pg_stat_activity WHERE query ^@ 'LISTEN'", "flush"),
        ("NOTIFY \"News\", '7'", "p:7"),
    ];
    check(&postgres, &harness, &steps);
    assert_eq!(harness.client().stats().gaps, 1);
}
