//! Reads and writes, including schema changes, outages and dead connections.

use crate::harness::{Harness, INVALIDATE, ROW_BYTES_MAX, WRITE, check_answers, dsn_through, product_database};
use testkit::{Gate, wait_until};

const READ_ALL: &str = "read = 'SELECT * FROM product WHERE id = ANY($1) -- all'";
const IS_BLOCKED: &str = "SELECT count(*) = 1 FROM pg_locks WHERE NOT granted";

#[test]
#[ignore = "needs PostgreSQL"]
fn keys_share_a_query_and_a_bad_one_fails_alone() {
    let postgres = product_database();
    postgres.sql("ALTER TABLE product DROP CONSTRAINT product_pkey");
    postgres.sql("INSERT INTO product VALUES (4, 'a', 1), (4, 'b', 1), (5, 'c', -1)");
    let harness = Harness::start(&postgres.settings(), &[READ_ALL, "version = 'version'", "slow-ms = 0"]);
    harness.check(
        &["1", "1", "3", "4", "5", "9", "99999999999", "01"],
        &["one@1", "one@1", "-", "!more than one", "!version", "-", "-", "!does not match"],
    );
    assert_eq!(harness.client().stats().queries, 1);
    assert_eq!(harness.client().slow_queries()[0].first_key, b"p:1");
    postgres.sql("INSERT INTO product SELECT n, n, NULL FROM generate_series(100, 2599) n");
    let ids: Vec<String> = (100..2600).map(|id| id.to_string()).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    harness.check(&ids, &ids);
    assert_eq!(harness.client().stats().queries, 4);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn ids_and_values_of_any_type_pass_as_text() {
    let postgres = product_database();
    let uuid = "0123abcd-0000-4000-8000-00000000ffff";
    for (id_column, id_type, id, body_column, value) in [
        ("int2", "i64", "-7", "numeric", "1.50"),
        ("int8", "i64", "9223372036854775807", "timestamptz", "2020-01-02 03:04:05+00"),
        ("uuid", "uuid", uuid, "jsonb", "{\"a\": 1}"),
        ("text", "text", " '\",}\\é,", "bool", "true"),
        ("varchar(9)", "text", "NULL", "int[]", "{1,2}"),
        ("positive", "i64", "7", "mood", "glad"),
        ("int4", "i64", "1", "char(5)", "ab"),
        ("int4", "i64", "1", "inet", "10.0.0.1/32"),
        ("mood", "text", "glad", "positive", "1"),
        ("int4", "i64", "0", "bytea", "\0\\x00"),
    ] {
        postgres.sql(&format!(
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TYPE mood AS ENUM ('glad');
             CREATE DOMAIN positive int CHECK (VALUE > 0); CREATE TABLE product (id {id_column}, body {body_column})"
        ));
        let lines = [&format!("key = 'p:{{id:{id_type}}}'"), "write = 'INSERT INTO product VALUES ($1, $2)'"];
        Harness::start(&postgres.settings(), &lines).check(&[id, &format!("{id}={value}"), id], &["-", value, value]);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_changed_schema_is_prepared_again() {
    let postgres = product_database();
    let harness = Harness::start(&postgres.settings(), &[READ_ALL, "type = 'hash'"]);
    harness.check(&["1", "3"], &["body=one;version=1;", "version=1;"]);
    for (change, id, expected) in [
        ("RENAME body TO name", "1", "name=one;version=1;"),
        ("DROP name, ADD size int DEFAULT 5", "1", "version=1;size=5;"),
        ("ALTER id TYPE int8 USING id * 10000000000", "10000000000", "version=1;size=5;"),
        ("RENAME id TO gone", "1", "!does not exist"),
        ("RENAME gone TO id", "1", "-"),
    ] {
        postgres.sql(&format!("ALTER TABLE product {change}"));
        harness.check(&[id], &[expected]);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn writes_keep_their_order_and_are_never_repeated() {
    let postgres = product_database();
    let harness = Harness::start(&postgres.settings(), &[READ_ALL, "version = 'version'", WRITE]);
    harness.check(&["1", "1=a", "1=b", "1", "9=x"], &["one@1", "a@2", "b@3", "b@3", "!changed no row / -"]);
    harness.check(&["1=\0\r\n"; 10], &["!22021) / b@3"; 10]);
    assert!(harness.seen().failing.is_empty());

    let harness = Harness::start(&postgres.dsn(), &[WRITE, "pool = 1"]);
    harness.check(&["1"], &["b"]);
    let mut session = postgres.session();
    session.sql("BEGIN; SELECT FROM product FOR UPDATE");
    let answers = harness.send(&["1=c"]);
    postgres.wait_for(IS_BLOCKED);
    session.sql("SELECT pg_terminate_backend(pid, 50000) FROM pg_locks WHERE NOT granted; COMMIT");
    check_answers(answers, &["!may still take effect / b"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_restart_costs_no_error_and_an_outage_opens_the_breaker() {
    let mut postgres = product_database();
    let harness = Harness::start(&postgres.dsn(), &[]);
    harness.check(&["1"], &["one"]);
    postgres.restart();
    harness.check(&["1"], &["one"]);
    postgres.stop();
    (0..5).for_each(|_| harness.check(&["1"], &["!connecting"]));
    harness.check(&["1"], &["!the database is failing"]);
    postgres.restart();
    wait_until("a probe closes the breaker", || harness.seen().failing == [true, false]);
    harness.check(&["1"], &["one"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn dead_and_hanging_connections_leave_no_query_unanswered() {
    let postgres = product_database();
    let proxy = Gate::before(postgres.port);
    let harness = Harness::start(&dsn_through(&proxy), &[WRITE, "max-waiting = 2"]);
    for (request, expected) in [("1", "one"), ("1", "one"), ("1=a", "a")] {
        proxy.expire_connections();
        harness.check(&[request], &[expected]);
    }
    proxy.hold([true; 2]);
    Harness::start(&dsn_through(&proxy), &[WRITE, "timeout-ms = 50"]).check(&["1", "1=b", "1"], &["!timeout"; 3]);
    let answers = harness.send(&["1", "2", "3"]);
    let client = harness.client().clone();
    drop(harness);
    check_answers(answers, &["!stopping", "!stopping", "!max-waiting"]);
    assert_eq!(client.stats().refused, 1);
    proxy.repair();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_busy_database_cancels_abandoned_queries_and_serves_over_one_connection() {
    let postgres = product_database();
    postgres.sql("CREATE USER app PASSWORD 'secret' CONNECTION LIMIT 1; GRANT ALL ON product TO app");
    let mut session = postgres.session();
    session.sql("BEGIN; LOCK product");
    let impatient = Harness::start(&postgres.dsn(), &["timeout-ms = 200"]);
    wait_until("PostgreSQL cancels a query", || {
        impatient.check(&["1"], &["!timeout"]);
        postgres.log().contains("statement timeout")
    });
    drop(impatient);
    postgres.wait_for("SELECT bool_and(granted) FROM pg_locks");

    let harness = Harness::start(&format!("{} user=app password=secret", postgres.dsn()), &[]);
    let mut answers = harness.send(&["1"]);
    postgres.wait_for(IS_BLOCKED);
    answers.extend(harness.send(&["1"]));
    wait_until("a second connection is refused", || postgres.log().contains("too many connections"));
    session.sql("COMMIT");
    check_answers(answers, &["one", "one"]);
    assert_eq!(harness.client().stats().queries, 2, "a later read must not join a query in flight");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_error_that_one_row_causes_fails_only_its_key() {
    let postgres = product_database();
    let read = "read = 'SELECT id, 10 / (id - 2) FROM product WHERE id = ANY($1)'";
    let harness = Harness::start(&postgres.settings(), &[read]);
    (0..6).for_each(|_| harness.check(&["1", "2", "3", "4"], &["-10", "!division by zero", "10", "-"]));
    assert!(harness.seen().failing.is_empty());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_limit_applies_to_each_key() {
    let postgres = product_database();
    let harness =
        Harness::start(&postgres.settings(), &["read = 'SELECT id, body FROM product WHERE id = ANY($1) LIMIT 1'"]);
    harness.check(&["1", "2", "99999999999", "4"], &["one", "two", "-", "-"]);
    assert_eq!(harness.client().stats().queries, 1);
    let read = "read = 'SELECT id, body FROM product WHERE id = ANY($1) OR version = ANY($1)'";
    Harness::start(&postgres.settings(), &[read]).check(&["1", "2"], &["one", "two"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn large_rows_are_read_a_few_at_a_time_and_one_over_the_limit_fails_alone() {
    let postgres = product_database();
    postgres.sql(&format!(
        "INSERT INTO product SELECT n, repeat('x', 500000) FROM generate_series(10, 69) n;
         UPDATE product SET body = repeat('x', {ROW_BYTES_MAX}) WHERE id = 2"
    ));
    let harness = Harness::start(&postgres.settings(), &["pool = 1"]);
    harness.check(&["1", "2", "3"], &["one", "!over the limit", "-"]);
    harness.check(&["1"], &["one"]);
    let ids = Vec::from_iter((10..70).map(|id| id.to_string()));
    harness.check(&Vec::from_iter(ids.iter().map(String::as_str)), &[&"x".repeat(500_000)[..]; 60]);
    assert!(harness.client().stats().queries >= 2 + 60 / 8);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn writes_share_a_transaction_and_fail_by_request() {
    let postgres = product_database();
    postgres.sql(
        "INSERT INTO product SELECT generate_series(4, 8); ALTER TABLE product ADD UNIQUE (body) INITIALLY DEFERRED",
    );
    let harness = Harness::start(&postgres.settings(), &[WRITE]);
    harness.check(&["1=a", "2=b", "9=x", "3=c&4=d"], &["a", "b", "!changed no row", "c", "d"]);
    assert_eq!(postgres.sql("SELECT count(DISTINCT xmin::text) FROM product WHERE id <= 4"), "1");
    harness.check(
        &["5=e", "1=f&9=g", "2=h&3=\0", "6=d", "7=i&8=j"],
        &["e", "!no row / a", "!no row / -", "!22021) / b", "!22021) / c", "!23505) / -", "i", "j"],
    );
    assert_eq!(postgres.sql("SELECT string_agg(version::text, '' ORDER BY id) FROM product"), "22222122");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn warming_names_its_keys_on_request_and_after_a_gap() {
    let postgres = product_database();
    let harness =
        Harness::start(&postgres.settings(), &[INVALIDATE, "warm = 'SELECT id FROM product WHERE id < 3 ORDER BY 1'"]);
    harness.client().warm();
    wait_until("the keys are named", || harness.seen().warmed == ["p:1", "p:2"]);
    assert!(harness.seen().heard_ms > 0);
    postgres
        .sql("DROP PUBLICATION \"Pub\"; DELETE FROM product WHERE id = 1; CREATE PUBLICATION \"Pub\" FOR ALL TABLES");
    postgres.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication");
    wait_until("they are named again", || harness.seen().warmed.ends_with(&["p:2".into(), "p:2".into()]));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_batch_that_times_out_is_not_committed_later() {
    let postgres = product_database();
    postgres.sql("INSERT INTO product SELECT generate_series(4, 9)");
    let write = "write = 'UPDATE product SET body = $2 || pg_sleep(0.15)::text WHERE id = $1'";
    let harness = Harness::start(&postgres.settings(), &[write, "timeout-ms = 200"]);
    harness.check(&["4=a", "5=a", "6=a", "7=a", "8=a", "9=a"], &["!timeout"; 6]);
    postgres.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE xact_start IS NOT NULL");
    assert_eq!(postgres.sql("SELECT count(*) FROM product WHERE body = 'a'"), "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn commits_that_wait_for_a_standby_take_no_more_connections_than_the_pool_has() {
    let mut postgres = product_database();
    postgres.sql("INSERT INTO product SELECT generate_series(4, 999)");
    postgres.set("synchronous_standby_names", "absent");
    postgres.restart();
    let harness = Harness::start(&postgres.dsn(), &[WRITE, "timeout-ms = 100", "pool = 2"]);
    let (waiting, mut ids) = ("FROM pg_stat_activity WHERE wait_event = 'SyncRep'", 4..);
    wait_until("a commit has waited for long", || {
        harness.check(&[&format!("{}=a", ids.next().unwrap())], &["!timeout"]);
        postgres.sql(&format!("SELECT bool_or(now() - query_start > '2 s') {waiting}")) == "t"
    });
    assert_eq!(postgres.sql(&format!("SELECT count(*) {waiting}")), "1");
    wait_until("reads go on", || harness.get("p:1") == "one");
}
