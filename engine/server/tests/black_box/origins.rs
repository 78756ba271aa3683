//! Read-through, write-through and invalidation, with a real PostgreSQL as the origin.

mod buckets;
mod directories;
mod edges;
mod nodes;
mod store;

use std::io::Write;
use std::process::{Command, Stdio};

use redis::{Commands, Connection};
use tempfile::NamedTempFile;
use testkit::{Postgres, Server, Session, exchange, path_text, read_until, run, wait_for_reply, wait_until};

use crate::cluster::{Member, join, replicate};

const SCHEMA: &str = "CREATE TABLE product (id bigint PRIMARY KEY, body text CHECK (body <> 'bad'), version bigint);
    INSERT INTO product SELECT id, 'v' || id, 1 FROM generate_series(1, 3000) id;
    CREATE PUBLICATION cache_pub FOR TABLE product";
const SETTINGS: &str = r#"
[[origin]]
name = "product"
DSN
key = "product:{id:i64}"
read = "SELECT id, body, version FROM product WHERE id = ANY($1)"
write = "UPDATE product SET body = $2, version = version + 1 WHERE id = $1"
version = "version"
timeout-ms = 30000
slow-ms = 1
invalidate = { publication = "cache_pub", table = "product", key = "id", max-lag-ms = 20000 }

[[origin]]
name = "row"
DSN
key = "row:{id:i64}"
type = "hash"
read = "SELECT id, body, id / 2.0::float AS half FROM product WHERE id = ANY($1)"
timeout-ms = 30000
"#;

/// A database of products, and a settings file with templates for it.
struct Database {
    postgres: Postgres,
    file: NamedTempFile,
}

impl Database {
    fn open() -> Database {
        let (postgres, file) = (Postgres::start(), NamedTempFile::new().expect("a file"));
        postgres.sql(SCHEMA);
        let database = Database { postgres, file };
        database.configure(SETTINGS);
        database
    }

    fn configure(&self, settings: &str) {
        std::fs::write(&self.file, settings.replace("DSN", &self.postgres.settings())).expect("a file");
    }

    fn path(&self) -> &str {
        path_text(self.file.path())
    }

    fn server(&self) -> Server {
        let server = Server::start(&["--threads", "4", self.path()]);
        wait_for_stats(&server, "behind=0,");
        server
    }

    /// A primary with all slots, and a node with none.
    fn pair(&self) -> [Member; 2] {
        let members =
            [0; 2].map(|_| Member::start_in(tempfile::tempdir().expect("a temporary directory"), &[self.path()]));
        assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        members.iter().for_each(|member| wait_for_stats(&member.server, "behind=0,"));
        members
    }

    /// Blocks all queries until the returned session commits.
    fn lock(&self) -> Session {
        let mut session = self.postgres.session();
        session.sql("BEGIN; LOCK product");
        session
    }
}

#[track_caller]
fn wait_for_stats(server: &Server, part: &str) {
    wait_for_reply(&mut server.client(), "INFO origin", |info| info.contains(part));
}

#[track_caller]
fn wait_for_value(client: &mut Connection, key: &str, value: Option<&str>) {
    wait_until(key, || client.get::<_, Option<String>>(key).is_ok_and(|found| found.as_deref() == value));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_thundering_herd_costs_one_query_and_blocks_no_other_key() {
    let database = Database::open();
    let server = database.server();
    let mut herd: Vec<_> = (0..200).map(|_| server.connect()).collect();
    // A connection waits for only two replies at a time until it knows their size.
    for (stream, id) in herd.iter_mut().zip(100..) {
        exchange(stream, format!("GET product:{id}\r\n").as_bytes(), format!("$4\r\nv{id}\r\n").as_bytes());
    }
    let mut lock = database.lock();
    // One client at a time: if the row's core fell behind, INCR would wait for the replies before it.
    for (stream, count) in herd.iter_mut().zip(1..) {
        stream.write_all(b"GET row:7\r\nHGET row:7 body\r\nINCR n\r\n").expect("the server reads");
        wait_for_stats(&server, &format!("misses={},", 2 * count));
    }
    let mut client = server.client();
    wait_for_value(&mut client, "n", Some("200"));
    (0..8).for_each(|shard| drop(run(&mut client, &format!("PINION MOVE-SHARD {shard} {}", 1 - shard / 4))));
    lock.sql("COMMIT");
    let replies = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n$2\r\nv7\r\n:";
    herd.iter_mut().for_each(|stream| exchange(stream, b"", replies));
    wait_for_stats(&server, "misses=400,refreshes=0,fills=1,void_fills=0,queries=1,");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn every_kind_of_read_goes_to_the_origin() {
    let database = Database::open();
    let server = database.server();
    for (request, reply) in [
        ("MGET product:1 k product:0 product:2", "*4 $2 v1 $-1 $-1 $2 v2"),
        ("EXISTS product:3 product:4 product:-1 product:03", ":2"),
        ("VGET product:5", "*2 $2 v5 :1"),
        ("HGETALL row:5", "*4 $4 body $2 v5 $4 half $3 2.5"),
        ("MULTI\r\nGET product:6\r\nHLEN row:6\r\nEXEC", "+OK +QUEUED +QUEUED *2 $2 v6 :2"),
        ("EVAL \"return redis.call('get',KEYS[1])\" 1 product:7", "$2 v7"),
        ("WATCH product:20\r\nGET product:20\r\nMULTI\r\nEXEC", "+OK $3 v20 +OK *0"),
        ("SELECT 1\r\nMULTI\r\nSELECT 0\r\nGET product:21\r\nEXEC", "+OK +OK +QUEUED +QUEUED *2 +OK $3 v21"),
        ("LCS product:18 product:28", "$2 v8"),
        ("CLIENT PAUSE 1\r\nGET product:8\r\nMGET product:9 product:10", "+OK $2 v8 *2 $2 v9 $3 v10"),
    ] {
        let reply = format!("{}\r\n", reply.replace(' ', "\r\n"));
        exchange(&mut server.connect(), format!("{request}\r\n").as_bytes(), reply.as_bytes());
    }
    let values = b"VALUE product:11 0 3\r\nv11\r\nEND\r\nVALUE product:12 0 3\r\nv12\r\nEND\r\n";
    exchange(&mut server.connect_memcached(), b"get product:11\r\ngat 9 product:-2 product:12\r\n", values);
    database.postgres.sql("INSERT INTO product VALUES (9000, repeat('x', 3000), 1)");
    let long = format!("$3000\r\n{}\r\n", "x".repeat(3000)).repeat(50);
    exchange(&mut server.connect(), "HGET row:9000 body\r\n".repeat(50).as_bytes(), long.as_bytes());
    let (keys, values): (Vec<_>, Vec<_>) = (1..=3000).map(|id| (format!("product:{id}"), format!("v{id}"))).unzip();
    assert_eq!(server.client().mget::<_, Vec<String>>(keys).expect("MGET"), values);
    assert!(run(&mut server.client(), "PINION SLOW-QUERIES").contains("product:"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_client_reads_its_own_write() {
    let database = Database::open();
    let server = database.server();
    let requests =
        b"GET product:1\r\nSET product:1 a\r\nGET product:1\r\nSET product:1 b\r\nDEL product:0\r\nVGET product:1\r\n";
    exchange(&mut server.connect(), requests, b"$2\r\nv1\r\n+OK\r\n$1\r\na\r\n+OK\r\n:0\r\n*2\r\n$1\r\nb\r\n:3\r\n");
    exchange(&mut server.connect_memcached(), b"set product:1 0 0 1\r\nc\r\n", b"STORED\r\n");
    let mut client = server.client();
    assert!(run(&mut client, "SET product:1 bad").contains("violates check constraint"));
    assert!(run(&mut client, "HSET row:1 body x").contains("change it there"));
    assert_eq!(client.get::<_, String>("product:1").expect("GET"), "c");
    assert_eq!(database.postgres.sql("SELECT body, version FROM product WHERE id = 1"), "c|4");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_reaches_the_cache_and_its_tracking_clients() {
    let database = Database::open();
    let server = database.server();
    let (mut client, mut tracking) = (server.client(), server.connect());
    let mut send_and_expect = |request: &str, end: &str| {
        tracking.write_all(request.as_bytes()).unwrap();
        read_until(&mut tracking, end.as_bytes());
    };
    wait_for_value(&mut client, "product:0", None);
    wait_for_value(&mut client, "product:1", Some("v1"));
    send_and_expect("HELLO 3\r\nCLIENT TRACKING ON\r\nGET product:1\r\n", "v1\r\n");
    database.postgres.sql("UPDATE product SET id = 0 WHERE id = 1");
    send_and_expect("", "invalidate\r\n*1\r\n$9\r\nproduct:1\r\n");
    assert_eq!(run(&mut client, "GET product:1"), "nil");
    wait_for_value(&mut client, "product:0", Some("v1"));
    database.postgres.sql("TRUNCATE product");
    send_and_expect("", "invalidate\r\n_\r\n");
    assert_eq!(run(&mut client, "GET product:0"), "nil");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_database_outage_fails_only_the_keys_of_its_templates() {
    let mut database = Database::open();
    // A pooler would keep its clients waiting instead.
    database.configure(&SETTINGS.replace("DSN", &format!("dsn = '{}'", database.postgres.dsn())));
    let (server, path) = (database.server(), database.path().to_owned());
    let check =
        || Command::new(env!("CARGO_BIN_EXE_pinion")).args([&path, "--check-config"]).output().expect("pinion runs");
    let mut client = server.client();
    assert!(check().status.success(), "{:?}", check());
    wait_for_value(&mut client, "product:1", Some("v1"));
    database.postgres.stop();
    assert!(!check().status.success());
    assert!(run(&mut client, "GET product:2").contains("ORIGIN"));
    exchange(
        &mut server.connect_memcached(),
        b"get product:2 k\r\nget product:2\r\n",
        b"END\r\nSERVER_ERROR ORIGIN product: ",
    );
    exchange(&mut server.connect(), b"SET k v\r\nGET product:1\r\n", b"+OK\r\n$2\r\nv1\r\n");
    let mut stream = server.connect();
    stream.write_all(b"MGET k product:1 product:2 product:3 k\r\nMGET k product:1\r\n").expect("the server reads");
    let replies = String::from_utf8(read_until(&mut stream, b"*2\r\n$1\r\nv\r\n$2\r\nv1\r\n")).expect("text");
    assert!(replies.starts_with("-ORIGIN product: ") && replies.lines().count() == 6, "{replies}");
    let offline = Command::new(env!("CARGO_BIN_EXE_pinion")).args([&path, "--check-config", "--offline"]).output();
    assert!(offline.expect("pinion runs").status.success());
    database.postgres.restart();
    database.postgres.sql("UPDATE product SET body = 'new' WHERE id = 1");
    wait_for_value(&mut client, "product:1", Some("new"));
    for command in ["CONFIG SET timeout 77", "CONFIG REWRITE"] {
        assert_eq!(run(&mut client, command), "ok");
    }
    assert!(String::from_utf8_lossy(&check().stdout).contains("product"), "the file keeps its templates");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_slot_migrates_while_its_query_is_in_flight() {
    let database = Database::open();
    let (members, mut lock) = (database.pair(), database.lock());
    let mut stream = members[0].server.connect();
    let slot: u16 = testkit::query(&mut members[0].server.client(), "CLUSTER KEYSLOT product:1");
    // While the node holds requests for its new slots, the SET would wait for the reply to the GET.
    members[0].wait_for_reply("EXISTS {product:1}", |answer| answer == "int(0)");
    stream.write_all(b"GET product:1\r\nSET product:1 a\r\nSET sent 1\r\n").expect("the server reads");
    members[0].wait_for_reply("EXISTS sent", |answer| answer == "int(1)");
    assert_eq!(members[0].ask(&format!("PINION MOVE-SLOTS {} {slot} {slot}", members[1].id())), "ok");
    members[0].wait_for_reply("EXISTS {product:1}", |answer| answer.contains("127.0.0.1"));
    lock.sql("COMMIT");
    exchange(&mut stream, b"", b"$2\r\nv1\r\n-MOVED ");
    exchange(&mut members[0].server.connect_memcached(), b"get product:1\r\n", b"VALUE product:1 0 1\r\na\r\nEND\r\n");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_replica_serves_replicated_rows_and_queries_the_origin_for_others() {
    let database = Database::open();
    let members = database.pair();
    replicate(&members);
    exchange(&mut members[0].server.connect(), b"GET product:1\r\nWAIT 1 0\r\n", b"$2\r\nv1\r\n:1\r\n");
    let mut reader = members[1].server.client();
    assert_eq!(run(&mut reader, "READONLY"), "ok");
    wait_for_value(&mut reader, "product:1", Some("v1"));
    wait_for_value(&mut reader, "product:2", Some("v2"));
    wait_for_stats(&members[1].server, ",hits=1,negative_hits=0,stale_hits=0,misses=1,");
    assert!(run(&mut reader, "EVAL_RO return(redis.call('get',KEYS[1])) 1 product:3").contains("v3"));
    database.postgres.sql("UPDATE product SET body = 'new' WHERE id = 1");
    wait_for_value(&mut reader, "product:1", Some("new"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn mset_and_pipelined_sets_are_written_in_batches() {
    let database = Database::open();
    let server = database.server();
    let requests = b"MSET product:1 a product:2 x product:3 c product:2 b\r\nMGET product:1 product:2 product:3\r\n";
    exchange(&mut server.connect(), requests, b"+OK\r\n*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n");
    let mut client = server.client();
    for (command, error) in [("product:2 bad", "check constraint"), ("product:0 x", "no row"), ("k x", "keys alone")] {
        assert!(run(&mut client, &format!("MSET product:1 x {command}")).contains(error), "{command}");
        wait_for_value(&mut client, "product:1", Some("a"));
    }
    let sets: String = (1001..=3000).map(|id| format!("SET product:{id} w\r\n")).collect();
    exchange(&mut server.connect(), sets.as_bytes(), "+OK\r\n".repeat(2000).as_bytes());
    let written = "SELECT count(*), count(DISTINCT xmin::text) < 1000 FROM product WHERE body = 'w'";
    assert_eq!(database.postgres.sql(written), "2000|t");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn sighup_adds_changes_and_removes_origins() {
    let database = Database::open();
    database.configure("");
    let mut server = Server::start(&["--threads", "4", database.path()]);
    let mut client = server.client();
    let mut reload = |settings: &str, logged: &str| {
        database.configure(settings);
        server.signal("-HUP");
        server.log_line(logged);
    };
    reload(SETTINGS, "added product, added row");
    wait_for_reply(&mut client, "INFO origin", |info| info.contains("behind=0,"));
    (1..9).for_each(|id| wait_for_value(&mut client, &format!("product:{id}"), Some(&format!("v{id}"))));
    reload(&SETTINGS.replace("key =", "kye ="), "keeping the old origins");
    let mut lock = database.lock();
    reload(&SETTINGS.replace("slow-ms = 1", "ttl-s = 900"), "origins: changed product");
    assert_eq!(client.get::<_, String>("product:1").expect("GET"), "v1");
    lock.sql("UPDATE product SET body = 'new' WHERE id = 1; COMMIT");
    wait_for_value(&mut client, "product:1", Some("new"));
    reload(&SETTINGS.replace("id, body, ", "id, upper(body), "), "changed product, changed row");
    wait_for_value(&mut client, "product:2", Some("V2"));
    reload("", "removed product, removed row");
    wait_for_value(&mut client, "product:2", None);
    database.postgres.wait_for("SELECT count(*) = 0 FROM pg_replication_slots");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_origin_is_warmed_after_a_start_and_after_a_promotion() {
    let database = Database::open();
    database.configure(&SETTINGS.replace("slow-ms = 1", "warm = 'SELECT id FROM product WHERE id <= 100'"));
    let primary = database.server();
    wait_for_stats(&primary, "misses=0,refreshes=0,fills=100,");
    let replica = Server::start(&[database.path(), "--replicaof", "127.0.0.1", &testkit::free_port().to_string()]);
    wait_for_stats(&replica, "behind=0,");
    assert!(!run(&mut replica.client(), "INFO origin").contains("warmed=100"));
    assert_eq!(run(&mut replica.client(), "REPLICAOF NO ONE"), "ok");
    wait_for_stats(&replica, "misses=0,refreshes=0,fills=100,");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_replica_does_not_serve_rows_that_its_primary_has_loaded_from_a_snapshot() {
    let (database, dir) = (Database::open(), tempfile::tempdir().expect("a temporary directory"));
    let start = || Server::start(&[database.path(), "--dir", path_text(dir.path()), "--save", "3600 1"]);
    let (mut first, replica) = (start(), database.server());
    wait_for_stats(&first, "behind=0,");
    wait_for_value(&mut first.client(), "product:1", Some("v1"));
    exchange(&mut first.connect(), b"SET k v\r\nSAVE\r\n", b"+OK\r\n+OK\r\n");
    first.kill();
    database.postgres.sql("UPDATE product SET body = 'new' WHERE id = 1");
    database.postgres.wait_for(&format!(
        "SELECT bool_and(confirmed_flush_lsn >= '{}') FROM pg_replication_slots WHERE active",
        database.postgres.sql("SELECT pg_current_wal_lsn()")
    ));
    // Without a stream, the primary does not remove the row later on.
    database.configure(&SETTINGS.replace("cache_pub", "missing"));
    let (primary, mut client) = (start(), replica.client());
    assert_eq!(run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "ok");
    wait_for_value(&mut client, "k", Some("v"));
    assert_eq!(run(&mut client, "DBSIZE"), "int(2)");
    assert_eq!(client.get::<_, String>("product:1").expect("GET"), "new");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_shop_example_starts_with_one_command_and_its_origins_follow_each_other() {
    /// Ends the script with SIGTERM, so that it stops its servers.
    struct Script(std::process::Child);
    impl Drop for Script {
        fn drop(&mut self) {
            let _ = (Command::new("kill").arg(self.0.id().to_string()).status(), self.0.wait());
        }
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = dir.path().join("socket");
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/shop/run"));
    command.args(["--port", "0", "--memcached-port", "0", "--metrics-bind", "", "--unixsocket", path_text(&socket)]);
    command.env("PINION", env!("CARGO_BIN_EXE_pinion")).stdout(Stdio::null()).stderr(Stdio::null());
    let _script = Script(command.spawn().expect("the script runs"));
    let url = redis::Client::open(format!("unix://{}", socket.display())).expect("a URL");
    wait_until("the server listens", || url.get_connection().is_ok());
    let mut client = url.get_connection().expect("a connection");
    wait_for_reply(&mut client, "INFO origin", |info| info.contains("warmed=3") && !info.contains("behind=1"));
    let lines = r#"[{"order_id":2,"number":1,"product_id":1,"quantity":5}]"#;
    wait_for_value(
        &mut client,
        "order:2",
        Some(&format!(r#"{{"id":2,"customer_id":8,"status":"open","lines":{lines}}}"#)),
    );
    wait_for_value(&mut client, "wishes:8", Some(r#"[{"customer_id":8,"name":"Fountain pen","price_cents":2900}]"#));
    wait_for_reply(&mut client, "MSET stock:1 119 stock:2 13", |reply| reply == "ok");
    wait_for_reply(&mut client, "HGET product:2 stock", |reply| reply.contains("13"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_disabled_trigger_is_reported() {
    let database = Database::open();
    database.postgres.sql(
        "CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY c; RETURN NULL; END';
         CREATE TRIGGER tell AFTER UPDATE ON product EXECUTE FUNCTION tell()",
    );
    let last = &SETTINGS[SETTINGS.rfind("[[origin]]").unwrap()..];
    database.configure(&format!("{last}invalidate = {{ channel = 'c' }}"));
    assert!(!database.server().stop().contains("no enabled trigger"));
    let mut server = database.server();
    database.postgres.sql("ALTER TABLE product DISABLE TRIGGER tell");
    server.log_line("product, which has no enabled trigger");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_switchover_leaves_no_slot_on_the_former_primary() {
    let mut database = Database::open();
    let new = database.postgres.standby();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", database.postgres.port, new.port);
    database.configure(&SETTINGS.replace("DSN", &format!("dsn = 'postgres://postgres@{hosts}/postgres'")));
    let mut server = database.server();
    let old = &mut database.postgres;
    old.sql("SELECT pg_create_logical_replication_slot('pinion_other', 'pgoutput')");
    old.sql(&format!("COPY (SELECT) TO '{}/standby.signal'", old.sql("SHOW data_directory")));
    old.stop();
    new.sql("SELECT pg_promote()");
    server.log_line("a former primary may still retain WAL");
    old.restart();
    old.wait_for("SELECT string_agg(slot_name, ',') = 'pinion_other' FROM pg_replication_slots");
}
