//! PINION SYNC, and the local cache of `pinion-client`.

#![allow(clippy::disallowed_methods, reason = "a staleness bound is a time, and holds however slow the test is")]

use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pinion_client::{Builder, Client, Error, LoadError, Loaded, Tls};
use testkit::{
    Authority, Gate, RawConnection, RedisServer, Server, TIMEOUT, exchange, info_field, read_until, run,
    wait_for_field, wait_until,
};
use tokio::runtime::Runtime;

use crate::cluster::{Member, join, primaries, replicate, wait_for_voters};
use crate::cluster_changes::{move_slot, pair};

const BOUND: Duration = Duration::from_millis(100);
/// A bound under which every cached value is served until it is invalidated.
const HOUR: Duration = Duration::from_secs(3600);

/// A client on a runtime of its own, like one in another process.
struct App {
    client: Client,
    runtime: Runtime,
}

impl App {
    fn start(port: u16, bound: Duration) -> App {
        App::with(builder(port).max_staleness(bound)).unwrap()
    }

    fn with(builder: Builder) -> Result<App, Error> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Ok(App { client: runtime.block_on(builder.connect())?, runtime })
    }

    fn get(&self, key: &str) -> Result<String, Error> {
        let value = self.runtime.block_on(self.client.get(key))?;
        Ok(value.map_or("nil".to_owned(), |value| String::from_utf8_lossy(&value).into_owned()))
    }

    fn set(&self, key: &str, value: &str) {
        self.runtime.block_on(self.client.set(key, value, None)).unwrap();
    }

    fn load(&self, key: &str, loader: impl FnOnce() -> Result<Loaded, &'static str>) -> Result<Vec<u8>, String> {
        let load = self.client.get_or_load(key, HOUR, || async { loader() });
        self.runtime.block_on(load).map(Vec::from).map_err(|error: LoadError<_>| error.to_string())
    }

    /// Call it after a write. Reads until it gets the new value, or a read fails if `new` is `None`.
    #[track_caller]
    fn assert_bounded(&self, key: &str, new: Option<&str>) {
        let written = Instant::now();
        wait_until("the old value is gone", || {
            let (age, found) = (written.elapsed(), self.get(key).ok());
            assert!(found.is_none() || found.as_deref() == new || age < BOUND, "{found:?} after {age:?}");
            found.as_deref() == new
        });
    }
}

fn builder(port: u16) -> Builder {
    Client::builder(&format!("redis://127.0.0.1:{port}")).timeout(TIMEOUT)
}

fn calls(server: &Server, command: &str) -> u64 {
    let info: String = testkit::query(&mut server.client(), "INFO commandstats");
    let rest = info.split_once(&format!("cmdstat_{command}:calls=")).map_or("0", |(_, rest)| rest);
    rest.split(',').next().unwrap().parse().unwrap()
}

fn tracking_connection(server: &Server) -> RawConnection {
    let mut connection = server.connect();
    connection.write_all(b"HELLO 3\r\nCLIENT TRACKING ON\r\n").unwrap();
    read_until(&mut connection, b"*0\r\n+OK\r\n");
    connection
}

#[test]
fn sync_is_answered_after_the_invalidations_from_all_cores() {
    let server = Server::start(&["--threads", "4"]);
    let mut readers = [(); 2].map(|()| tracking_connection(&server));
    let mut writer = server.connect();
    for number in 1000..1300 {
        readers.iter_mut().for_each(|reader| exchange(reader, format!("GET {number}\r\n").as_bytes(), b"_\r\n"));
        exchange(&mut writer, format!("SET {number} v\r\n").as_bytes(), b"+OK\r\n");
        let replies = format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n$4\r\n{number}\r\n+OK\r\n+OK\r\n");
        readers.iter_mut().for_each(|reader| exchange(reader, b"PINION SYNC\r\nPINION SYNC\r\n", replies.as_bytes()));
    }
}

#[test]
fn a_key_that_was_read_after_its_tag_was_invalidated_stays_cached() {
    let server = Server::start(&[]);
    let mut reader = tracking_connection(&server);
    reader.write_all(b"SET k v TAG t\r\nINVALIDATE TAG t\r\nGET k\r\nECHO end\r\n").unwrap();
    let before = read_until(&mut reader, b"end\r\n");
    wait_until("the item is freed", || run(&mut server.client(), "DBSIZE") == "int(0)");
    reader.write_all(b"PINION SYNC\r\nECHO end\r\n").unwrap();
    let replies = String::from_utf8([before, read_until(&mut reader, b"end\r\n")].concat()).unwrap();
    assert!(replies.contains("invalidate\r\n_\r\n") && !replies.contains("\r\nk\r\n"), "{replies:?}");
    run(&mut server.client(), "SET k w");
    exchange(&mut reader, b"PINION SYNC\r\n", b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n+OK\r\n");
}

#[test]
fn sync_covers_a_missing_key_whose_slot_has_moved_and_needs_a_lease() {
    let mut members = pair(Member::start);
    let mut reader = tracking_connection(&members[0].server);
    exchange(&mut reader, b"GET k2\r\n", b"_\r\n");
    move_slot(&members[0], &members[1]);
    assert_eq!(members[1].ask("SET k2 v"), "ok");
    exchange(&mut reader, b"PINION SYNC\r\n", b">2\r\n$10\r\ninvalidate\r\n_\r\n");
    // The first node is the only voter.
    members[0].server.kill();
    members[1].wait_for_reply("GET k2", |reply| reply.contains("Down"));
    exchange(&mut tracking_connection(&members[1].server), b"PINION SYNC\r\n", b"-CLUSTERDOWN");
}

#[test]
fn values_are_served_locally_until_they_change() {
    let server = Server::start(&[]);
    let (app, mut other) = (App::start(server.port, HOUR), server.client());
    let changes = [("SET k 1", "1"), ("APPEND k 2", "12"), ("FLUSHALL", "nil"), ("SET k 3 TAG t", "3")];
    for (change, value) in [&changes[..], &[("INVALIDATE TAG t", "nil"), ("SET k 4", "4")]].concat() {
        run(&mut other, change);
        wait_until(change, || app.get("k").unwrap() == value);
        // A spurious invalidation may still be on its way.
        wait_until("the value is cached", || {
            let before = calls(&server, "get");
            (0..100).all(|_| app.get("k").unwrap() == value) && calls(&server, "get") == before
        });
    }
    for number in 0..300 {
        app.set("k", &number.to_string());
        assert_eq!(app.get("k").unwrap(), number.to_string());
    }
    run(&mut other, "CLIENT KILL TYPE normal SKIPME yes");
    run(&mut other, "SET k after");
    wait_until("the values of a closed connection are gone", || app.get("k").unwrap() == "after");
    run(&mut other, "LPUSH list a");
    assert!(app.get("list").unwrap_err().to_string().starts_with("WRONGTYPE"));
}

#[test]
fn a_value_ends_with_its_ttl_even_if_the_server_has_not_removed_it() {
    let server = Server::start(&[]);
    let (app, mut other) = (App::start(server.port, HOUR), server.client());
    run(&mut other, "SET k v PX 300");
    app.get("k").unwrap();
    run(&mut other, "CLIENT PAUSE 3600000 WRITE");
    wait_until("the key has expired", || app.get("k").unwrap() == "nil");
}

#[test]
fn no_read_is_older_than_the_bound_in_a_one_way_partition() {
    let server = Server::start(&[]);
    let (gate, mut other) = (Gate::before(server.port), server.client());
    let start = |bound| App::with(builder(gate.port).max_staleness(bound).timeout(Duration::from_secs(2)));
    for held in [[false, true], [true, false]] {
        run(&mut other, "SET k old");
        let (mut apps, synced) = (Vec::new(), calls(&server, "pinion|sync"));
        wait_until("both clients have the value", || {
            apps = [BOUND, HOUR].into_iter().filter_map(|bound| start(bound).ok()).collect();
            apps.iter().filter(|app| app.get("k").is_ok()).count() == 2
        });
        wait_until("the proof is renewed", || apps[0].get("k").is_ok() && calls(&server, "pinion|sync") > synced + 6);
        gate.hold(held);
        run(&mut other, "SET k new");
        if held[1] {
            apps[0].assert_bounded("k", None);
            assert_eq!(apps[1].get("k").unwrap(), "old", "tracking alone has no bound");
        } else {
            wait_until("reads fail", || apps[0].get("k").is_err());
        }
        gate.hold([false; 2]);
        apps[0].assert_bounded("k", Some("new"));
    }
}

#[test]
fn a_client_follows_a_migration_and_the_failover_of_a_stopped_primary() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let members = [first, second, Member::start()];
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    let app = App::with(builder(members[2].server.port).timeout(Duration::from_secs(3))).unwrap();
    let set = |member: &Member, value| member.wait_for_reply(&format!("SET k2 {value}"), |reply| reply == "ok");
    app.assert_bounded("k2", Some("nil"));
    for (from, to, value) in [(0, 1, "moved"), (1, 0, "back")] {
        move_slot(&members[from], &members[to]);
        set(&members[to], value);
        app.assert_bounded("k2", Some(value));
    }
    members[0].server.freeze();
    set(&members[2], "promoted");
    app.assert_bounded("k2", Some("promoted"));
}

#[test]
fn a_class_overrides_a_looser_bound_of_the_client() {
    let [member] = primaries([0..=16383]);
    for class in ["s: STRICT", "s:b: BOUNDED 100"] {
        assert_eq!(member.ask(&format!("PINION SET-CONSISTENCY {class}")), "ok");
    }
    let app = App::start(member.server.port, HOUR);
    (0..10).for_each(|_| assert_eq!(app.get("s:k").unwrap(), "nil"));
    assert_eq!(calls(&member.server, "get"), 10);
    wait_until("a bounded key is cached", || {
        let before = calls(&member.server, "get");
        (0..10).all(|_| app.get("s:b:k").is_ok()) && calls(&member.server, "get") == before
    });
    let synced = calls(&member.server, "pinion|sync");
    wait_until("its proof is renewed", || {
        app.get("s:b:k").is_ok() && calls(&member.server, "pinion|sync") > synced + 3
    });
}

#[test]
fn a_replica_is_never_read() {
    let [first, second] = [(); 2].map(|()| Server::start(&[]));
    let app = App::with(builder(first.port).seed(&format!("127.0.0.1:{}", second.port))).unwrap();
    app.set("k", "old");
    app.get("k").unwrap();
    run(&mut first.client(), "REPLICAOF 127.0.0.1 1");
    run(&mut second.client(), "SET k new");
    app.assert_bounded("k", Some("new"));
    assert!(App::with(builder(first.port)).err().unwrap().to_string().contains("is a replica"));
}

#[test]
fn fifty_clients_that_miss_a_key_run_one_loader() {
    let (server, loads) = (Server::start(&[]), AtomicUsize::new(0));
    let loader = || {
        loads.fetch_add(1, Ordering::Relaxed);
        wait_for_field(&mut server.client(), "tracking_total_items", "50");
        Ok("v".into())
    };
    thread::scope(|scope| {
        for _ in 0..50 {
            let app = App::with(builder(server.port).lease(Duration::from_secs(60))).unwrap();
            scope.spawn(move || assert_eq!(app.load("k", loader).unwrap(), b"v"));
        }
    });
    assert_eq!(loads.into_inner(), 1);
}

#[test]
fn a_load_that_fails_is_cancelled_or_is_outdated_stores_nothing() {
    let server = Server::start(&[]);
    let app = App::with(builder(server.port).lease(Duration::from_secs(60))).unwrap();
    assert_eq!(app.load("k", || Err("no database")).unwrap_err(), "no database");
    let (began, has_begun) = tokio::sync::oneshot::channel();
    let loader = || began.send(()).map(|()| std::future::pending::<Result<Loaded, ()>>()).unwrap();
    app.runtime.block_on(async {
        tokio::select! {
            _ = app.client.get_or_load("k", HOUR, loader) => unreachable!("it is cancelled"),
            _ = has_begun => {}
        }
    });
    for change in ["DEL k", "INVALIDATE TAG t"] {
        let loader = || Ok((run(&mut server.client(), change), Loaded::new("old").tag("t")).1);
        assert_eq!((app.load("k", loader).unwrap(), app.get("k").unwrap()), (b"old".into(), "nil".into()));
    }
    app.runtime.block_on(app.client.delete_version("k", 2)).unwrap();
    for (version, stored) in [(1, "nil"), (2, "v")] {
        app.load("k", || Ok(Loaded::new("v").version(version))).unwrap();
        assert_eq!(app.get("k").unwrap(), stored);
    }
    assert_eq!(calls(&server, "vset"), 6, "each load has ended its lease");
    assert!(app.runtime.block_on(app.client.delete("k")).unwrap());
}

#[test]
fn a_user_needs_few_permissions_and_tls_checks_the_name() {
    let authority = Authority::default();
    let files = authority.issue("node");
    let (server, port) = crate::tls::start(&files, "--tls-port", &[]);
    let mut admin = server.client();
    run(&mut admin, "ACL SETUSER app on >secret ~app:* +@read +@write +@connection");
    let tls = Tls::from_files(&files.ca, Some((&files.certificate, &files.key))).unwrap();
    let start = |tls, password| App::with(builder(port).tls(tls).user("app", password).max_staleness(HOUR));
    let refusal = |tls, password| start(tls, password).err().unwrap().to_string();
    assert!(refusal(tls.clone(), "secret").contains("not valid for name"));
    let tls = tls.server_name("node.example");
    assert!(refusal(tls.clone(), "wrong").starts_with("WRONGPASS"));
    let (app, large) = (start(tls.clone(), "secret").unwrap(), "x".repeat(2 << 20));
    app.set("app:k", &large);
    assert!(app.get("app:k").unwrap() == large && app.get("k").unwrap_err().to_string().starts_with("NOPERM"));
    assert_eq!(info_field(&mut admin, "tracking_clients"), "1");
    run(&mut admin, "ACL SETUSER app -pinion|sync");
    assert!(refusal(tls, "secret").starts_with("NOPERM"));
}

#[test]
#[ignore = "needs redis-server"]
fn redis_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, _) = RedisServer::start(directory.path(), &[]);
    assert!(App::with(builder(redis.port)).err().unwrap().to_string().contains("does not know PINION SYNC"));
}
