//! Origins with a fake database: the test decides when a query reads its row and when it is answered.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use cache::{CoreId, Database, Fetched, Origins, Query, Row, RowValue, SlowQuery, Source, Template, Writes};
use keyspace::Random;
use rig::{Rig, START_MS, Written, words};

use crate::journal::set_stream_full;

const KEYS: usize = 3;

struct Queue(mpsc::Sender<Query>);

impl Database for Queue {
    fn send(&self, queries: Vec<Query>) {
        queries.into_iter().for_each(|query| self.0.send(query).expect("the test holds the receiver"));
    }

    fn warm(&self) {}

    fn stats(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    fn slow_queries(&self) -> Vec<SlowQuery> {
        Vec::new()
    }
}

fn template() -> Template {
    Template {
        name: "p".to_owned(),
        prefix: b"p:".into(),
        suffix: Vec::new(),
        is_id: Arc::new(|id| matches!(id, [b'0'..=b'9'])),
        fingerprint: 1,
        ttl_ms: 1000,
        jitter: 0.0,
        beta: 0.0,
        stale_while_revalidate_ms: 0,
        stale_if_error_ms: 0,
        negative_ttl_ms: 200,
        lag_ms_max: None,
        tags: vec!["t".to_owned()],
        keep_ms: 0,
        private_stamp: None,
        writes: Writes::Rows,
        refetches: true,
        is_warmed: false,
        is_edge: false,
    }
}

struct Fixture {
    rig: Rig,
    origins: Arc<Origins>,
    source: Arc<Source>,
    queries: mpsc::Receiver<Query>,
    core_count: u16,
}

/// The last line of a reply; empty if it is deferred.
fn text(written: &Written) -> String {
    String::from_utf8_lossy(&written.bytes).lines().last().unwrap_or_default().to_owned()
}

fn row(version: u64) -> Result<Option<Row>, String> {
    Ok(Some(Row { value: RowValue::String(version.to_string().into()), version: Some(version), revision: None }))
}

fn fetched(row: Result<Option<Row>, String>) -> Fetched {
    Fetched { row, written: Ok(()), has_deleted: false, took_us: 500, is_cacheable: true, current_at_ms: None }
}

impl Fixture {
    fn new(mut rig: Rig, template: Template) -> Fixture {
        let (core_count, (queue, queries)) = (rig.cache().shards.core_count(), mpsc::channel());
        let origins = Arc::new(Origins::new(core_count));
        let source = origins.create(template, Box::new(Queue(queue)));
        origins.publish(vec![Arc::clone(&source)]);
        rig.node().each(|cache| cache.set_origins(Arc::clone(&origins)));
        Fixture { rig, origins, source, queries, core_count: core_count as u16 }
    }

    fn run(&mut self, command: &str) -> String {
        let args: Vec<_> = words(command).into_iter().map(Into::into).collect();
        let written = self.rig.node().run(&args, &mut 0);
        self.rig.node().each(|cache| cache.flights.send_queries());
        text(&written)
    }

    /// Answers the only pending query, and returns the replies to the deferred requests.
    #[track_caller]
    fn answer(&mut self, row: Result<Option<Row>, String>) -> Vec<String> {
        self.queries.try_recv().expect("a query").answer(fetched(row));
        assert!(self.queries.try_recv().is_err(), "a second query");
        self.poll_origins()
    }

    fn poll_origins(&mut self) -> Vec<String> {
        let cores = (0..self.core_count).chain(0..self.core_count).map(CoreId);
        let replies =
            cores.flat_map(|core| self.rig.node().poll_origins(core)).map(|(_, written)| text(&written)).collect();
        self.rig.node().each(|cache| cache.flights.send_queries());
        replies
    }

    /// Reports `p:1` as changed. The receiver gets a message when that has been applied.
    fn change(&mut self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel();
        self.origins.changed(vec![b"p:1".into(); 2], Box::new(move || _ = sender.send(())));
        self.poll_origins();
        receiver
    }

    /// A fixture in which `p:1` is cached with version 1.
    fn filled(template: Template) -> Fixture {
        let mut fixture = Fixture::new(Rig::with(&[("enable-debug-command", "yes")]).alone(), template);
        assert_eq!(fixture.run("GET p:1"), "");
        assert_eq!(fixture.answer(row(1)), ["1"]);
        fixture
    }
}

#[test]
fn rows_are_served_but_not_stored_while_the_replication_stream_is_full() {
    let mut fixture = Fixture::new(Rig::on_cores(1), template());
    for (is_full, size) in [(true, ":0"), (false, ":1")] {
        set_stream_full(&mut fixture.rig, is_full);
        fixture.run("GET p:1");
        assert_eq!(fixture.answer(row(1)), ["1"]);
        assert_eq!(fixture.run("DBSIZE"), size);
    }
}

#[test]
fn one_query_serves_all_readers_while_its_shard_moves() {
    let mut fixture = Fixture::new(Rig::on_cores(3), template());
    for (core, command) in [(0, "GET p:1"), (1, "EXISTS p:1"), (2, "STRLEN p:1"), (2, "MGET p:1"), (0, "PING")] {
        (0..12).for_each(|shard| assert_eq!(fixture.run(&format!("PINION MOVE-SHARD {shard} {core}")), "+OK"));
        fixture.run(command);
    }
    assert_eq!(fixture.answer(row(70)), ["70", ":1", ":2", "70"]);
    assert_eq!([fixture.run("VGET p:1"), fixture.run("GET p:x")], [":70", "$-1"]);
}

#[test]
fn a_stale_value_is_served_within_its_bounds_and_no_longer() {
    let mut fixture =
        Fixture::filled(Template { stale_while_revalidate_ms: 100, stale_if_error_ms: 500, ..template() });
    let down = || Err("it is down".to_owned());
    fixture.rig.advance_ms(1099);
    assert_eq!([fixture.run("GET p:1"), fixture.run("GET p:1")], ["1", "1"]);
    fixture.rig.advance_ms(1);
    assert_eq!(fixture.run("GET p:1"), "");
    assert_eq!(fixture.answer(down()), ["1"]);
    assert_eq!(fixture.run("GET p:1"), "1");
    fixture.rig.advance_ms(399);
    assert_eq!(fixture.run("GET p:1"), "");
    fixture.rig.advance_ms(1);
    assert_eq!(fixture.answer(down()), ["-ORIGIN p: it is down"]);
}

#[test]
fn a_tracked_value_is_invalidated_once_it_is_no_longer_fresh() {
    let kept = || Template { keep_ms: 90_000, stale_while_revalidate_ms: 5000, ..template() };
    let check = |fixture: &mut Fixture, after_ms, expected: &[&str]| {
        fixture.rig.advance_ms(after_ms);
        fixture.poll_origins();
        assert_eq!(Vec::from_iter(fixture.rig.node().messages().into_iter().map(|it| it.1)), expected);
    };
    let tracking = |read| {
        let mut fixture = Fixture::filled(kept());
        ["HELLO 3", "CLIENT TRACKING ON", read].iter().for_each(|command| drop(fixture.run(command)));
        fixture
    };
    for read in ["GET p:1", "MGET k p:1", "PINION FETCH p:1 99", "EVAL return(redis.call([[get]],KEYS[1])) 1 p:1"] {
        let mut fixture = tracking(read);
        check(&mut fixture, 999, &[]);
        assert_eq!(fixture.rig.cache().origin_poll_us(), Some(1000));
        check(&mut fixture, 1, &["['invalidate' ['p:1']]"]);
        assert_eq!(fixture.run("GET p:1"), "1");
        check(&mut fixture, 0, &["['invalidate' ['p:1']]"]);
    }
    let mut fixture = tracking("GET p:1");
    let shorter = fixture.origins.create(Template { ttl_ms: 10, ..kept() }, Box::new(Queue(mpsc::channel().0)));
    fixture.origins.publish(vec![shorter]);
    check(&mut fixture, 0, &["['invalidate' null]"]);
    check(&mut fixture, 1000, &[]);
}

#[test]
fn a_value_is_read_again_when_the_changes_lag() {
    let mut fixture = Fixture::filled(Template { lag_ms_max: Some(100), ..template() });
    fixture.source.set_heard_ms(START_MS + 400);
    fixture.rig.advance_ms(499);
    assert_eq!(fixture.run("GET p:1"), "1");
    fixture.rig.advance_ms(1);
    assert_eq!(fixture.run("GET p:1"), "");
    assert_eq!(fixture.answer(row(2)), ["2"]);
    // After a reload the value is fetched again: a loaded file may predate database changes that were already applied.
    assert_eq!(["GET p:1", "DEBUG RELOAD", "GET p:1"].map(|command| fixture.run(command)), ["2", "+OK", ""]);
}

#[test]
fn missing_row_is_cached_until_invalidated() {
    let ends: [fn(&mut Fixture); 4] = [
        |fixture| fixture.rig.advance_ms(200),
        |fixture| drop(fixture.run("DEL p:2")),
        |fixture| drop(fixture.run("INVALIDATE TAG origin:p")),
        |fixture| fixture.origins.changed(vec![b"p:2".into()], Box::new(|| ())),
    ];
    let mut fixture = Fixture::filled(template());
    assert_eq!(fixture.run("GET p:2"), "");
    for end in ends {
        assert_eq!(fixture.answer(Ok(None)), ["$-1"]);
        assert_eq!(fixture.run("GET p:2"), "$-1");
        end(&mut fixture);
        fixture.poll_origins();
        assert_eq!(fixture.run("GET p:2"), "");
    }
}

#[test]
fn a_hot_key_is_refreshed_before_it_expires() {
    let (mut fixture, mut queries) = (Fixture::filled(Template { beta: 1.0, jitter: 0.1, ..template() }), 0);
    for _ in 0..4000 {
        (0..10).for_each(|_| assert_eq!(fixture.run("GET p:1"), "1"));
        fixture.rig.advance_ms(5);
        queries += fixture.queries.try_iter().map(|query| query.answer(fetched(row(1)))).count();
        fixture.poll_origins();
    }
    assert!((20..25).contains(&queries), "{queries} queries in 20 times to live");
}

#[test]
fn a_hot_key_keeps_its_value_only_until_it_is_replaced_or_its_time_is_up() {
    type End = fn(&mut Fixture);
    let ends: [(End, &str); 4] = [
        (|fixture| drop(fixture.answer(row(2))), "2"),
        (|fixture| drop(fixture.answer(Err("it is down".to_owned()))), ""),
        (|fixture| fixture.rig.advance_ms(50), ""),
        (|fixture| (drop(fixture.change()), drop(fixture.answer(row(2)))).0, ""),
    ];
    for (end, expected) in ends {
        let mut fixture = Fixture::filled(Template { lag_ms_max: Some(900), ..template() });
        (0..20).for_each(|_| assert_eq!(fixture.run("GET p:1"), "1"));
        let applied = fixture.change();
        assert!(fixture.run("GET p:1") == "1" && applied.try_recv().is_err());
        end(&mut fixture);
        fixture.poll_origins();
        assert!(applied.try_recv().is_ok());
        assert_eq!(fixture.run("GET p:1"), expected);
    }
    let mut cold = Fixture::filled(Template { lag_ms_max: Some(900), ..template() });
    assert!(cold.change().try_recv().is_ok() && cold.queries.try_recv().is_err());
}

#[test]
fn a_row_is_cached_only_as_far_as_its_answer_allows() {
    let mut fixture = Fixture::new(Rig::on_cores(1), Template { lag_ms_max: Some(100), ..template() });
    let from_standby = Fetched { current_at_ms: Some(START_MS - 40), ..fetched(row(1)) };
    for (answer, expected) in [(Fetched { is_cacheable: false, ..fetched(row(1)) }, ""), (from_standby, "1")] {
        fixture.run("GET p:1");
        fixture.queries.try_recv().unwrap().answer(answer);
        assert!(fixture.poll_origins().contains(&"1".to_owned()));
        assert_eq!(fixture.run("GET p:1"), expected);
    }
    fixture.rig.advance_ms(60);
    assert_eq!(fixture.run("GET p:1"), "");
}

#[test]
fn a_reload_keeps_items_only_if_their_values_stay_the_same() {
    for (next, expected) in [
        (Some(Template { ttl_ms: 2000, ..template() }), "1"),
        (Some(Template { fingerprint: 8, ..template() }), ""),
        (None, "$-1"),
    ] {
        let mut fixture = Fixture::filled(template());
        fixture.run("GET p:2");
        let (queue, _queries) = mpsc::channel();
        fixture.origins.publish(Vec::from_iter(next.map(|next| fixture.origins.create(next, Box::new(Queue(queue))))));
        assert_eq!(fixture.answer(row(2)), ["2"]);
        assert_eq!([fixture.run("GET p:1"), fixture.run("OBJECT ENCODING p:2")], [expected, "$-1"]);
    }
}

#[test]
fn a_write_that_the_database_would_not_see_is_refused() {
    let mut fixture = Fixture::filled(template());
    for command in [
        "APPEND p:1 x",
        "SET p:1 x NX",
        "SETEX p:1 x 60",
        "SET p:1 x EX",
        "SET p:1 x 5 5",
        "MSET k v p:1 x",
        "RENAME p:1 k",
        "VSET p:1 x VER 9",
        "HSET p:2 f v",
    ] {
        assert!(fixture.run(command).starts_with("-ORIGIN p: only a plain SET"), "{command}");
    }
    assert_eq!(["GET p:1", "SELECT 1", "APPEND p:1 x"].map(|command| fixture.run(command)), ["1", "+OK", ":1"]);
}

#[test]
fn a_copy_of_another_row_is_not_served() {
    let mut fixture = Fixture::filled(template());
    assert_eq!(["COPY p:1 k DB 1", "SELECT 1"].map(|command| fixture.run(command)), [":1", "+OK"]);
    assert!(fixture.run("COPY k p:2 DB 0").starts_with("-ORIGIN p: only a plain SET"));
    assert_eq!(["SELECT 0", "GET p:2"].map(|command| fixture.run(command)), ["+OK", ""]);
    assert!(fixture.run("SORT l GET p:*").starts_with("-ERR BY, GET and STORE"));
}

#[test]
fn lease_wait_ends_after_a_second_or_with_the_lease() {
    let mut fixture = Fixture::new(Rig::on_cores(3), template());
    assert_eq!([fixture.run("VGET k LEASE 60000"), fixture.run("VGET k LEASE 50")], [":0", ""]);
    fixture.rig.advance_ms(1000);
    assert_eq!(fixture.poll_origins(), [":0"]);
    assert_eq!([fixture.run("VGET k LEASE 50"), fixture.run("INVALIDATE PREFIX k")], ["", "+OK"]);
    assert_eq!(fixture.poll_origins(), [""; 0]);
    assert_eq!(fixture.run(&format!("VSET k v LEASE {}", START_MS << 10)), "$-1");
    assert_eq!(fixture.poll_origins(), [":0"]);
}

#[test]
fn lease_waiters_get_the_value_or_retry() {
    for (command, reply) in [("VSET k v VER 3", "$1\r\nv\r\n:3"), ("DEL k", "$-1\r\n$-1"), ("PING", "$-1\r\n$-1")] {
        let mut fixture = Fixture::new(Rig::on_cores(1), template());
        assert_eq!([fixture.run("VGET k LEASE 50"), fixture.run("VGET k LEASE 50")], [":0", ""]);
        fixture.run(command);
        fixture.rig.advance_ms(if command == "PING" { 50 } else { 0 });
        fixture.rig.maintain();
        let replies = fixture.rig.node().poll_origins(CoreId(0));
        assert_eq!(String::from_utf8_lossy(&replies[0].1.bytes), format!("*4\r\n{reply}\r\n$-1\r\n:0\r\n"));
    }
}

/// Reads, writes, commits and invalidations in random order.
struct RandomRun {
    fixture: Fixture,
    random: Random,
    /// For each key: the version in the database, and the lowest version that a new read may return.
    versions: [u64; KEYS],
    floors: Arc<[AtomicU64; KEYS]>,
    /// Queries that have read their rows but are not answered yet.
    answers: Vec<(Query, u64)>,
    /// The lowest allowed version for each deferred request, until it is answered.
    deferred: Vec<Option<u64>>,
}

impl RandomRun {
    fn step(&mut self) {
        let (key, core) = (self.random.below(KEYS as u64) as usize, self.random.below(self.fixture.core_count.into()));
        match self.random.below(24) {
            0..8 => self.ask(&format!("GET p:{key}"), self.floors[key].load(Ordering::Relaxed)),
            8..11 => self.take_query(),
            11..14 if !self.answers.is_empty() => {
                let (query, version) = self.answers.swap_remove(self.random.below(self.answers.len() as u64) as usize);
                query.answer(fetched(if self.random.below(8) == 0 { Err("down".to_owned()) } else { row(version) }));
            }
            14..19 => self.poll_origins(core as u16),
            19 => self.commit(key),
            20 if self.random.below(3) == 0 => {
                // The writer must read its own write immediately.
                self.floors[key].fetch_max(self.versions[key] + 1, Ordering::Relaxed);
                self.ask(&format!("SET p:{key} next"), 0);
            }
            21 => drop(self.fixture.run(&format!("PINION MOVE-SHARD {} {core}", self.random.below(12)))),
            22 => self.fixture.rig.advance_ms(self.random.below(400)),
            _ => self.fixture.rig.maintain(),
        }
    }

    fn ask(&mut self, command: &str, floor: u64) {
        match &self.fixture.run(command)[..] {
            "" => self.deferred.push(Some(floor)),
            reply => check_version(reply, floor),
        }
    }

    fn take_query(&mut self) {
        let Ok(query) = self.fixture.queries.try_recv() else { return };
        let version = &mut self.versions[usize::from(query.key()[2] - b'0')];
        *version += u64::from(query.write.is_some());
        self.answers.push((query, *version));
    }

    fn poll_origins(&mut self, core: u16) {
        for (number, written) in self.fixture.rig.node().poll_origins(CoreId(core)) {
            check_version(&text(&written), self.deferred[number].take().expect("a request is answered once"));
        }
        self.fixture.rig.node().each(|cache| cache.flights.send_queries());
    }

    /// Changes a row outside of the cache, and invalidates it in one of several ways.
    fn commit(&mut self, key: usize) {
        self.versions[key] += 1;
        let (floors, version) = (Arc::clone(&self.floors), self.versions[key]);
        let applied = move || _ = floors[key].fetch_max(version, Ordering::Relaxed);
        let commands = [&format!("DEL p:{key}"), "INVALIDATE TAG t", "INVALIDATE PREFIX p", "FLUSHDB"];
        match self.random.below(8) as usize {
            way @ 0..4 => drop(self.fixture.run(commands[way])),
            4 => self.fixture.origins.set_stamp(&self.fixture.source, self.random.below(u64::MAX)),
            _ => return self.fixture.origins.changed(vec![format!("p:{key}").into()], Box::new(applied)),
        }
        applied();
    }
}

fn check_version(reply: &str, floor: u64) {
    let is_right = ["+OK", "-ORIGIN p: down"].contains(&reply) || reply.parse().is_ok_and(|it: u64| it >= floor);
    assert!(is_right, "{reply} after version {floor}");
}

#[test]
fn no_order_of_fills_and_invalidations_leaves_an_old_value() {
    for seed in testkit::seeds(90) {
        println!("seed {seed}");
        let rig = if seed % 3 == 0 { Rig::on_disk() } else { Rig::on_cores(3) };
        let (stale_while_revalidate_ms, stale_if_error_ms, lag_ms_max) = (500, 90_000, Some(u64::MAX));
        let template = Template { stale_while_revalidate_ms, stale_if_error_ms, lag_ms_max, beta: 9.0, ..template() };
        let (versions, floors, answers, deferred) = Default::default();
        let mut random_run = RandomRun {
            fixture: Fixture::new(rig, template),
            random: Random::new(seed),
            versions,
            floors,
            answers,
            deferred,
        };
        (0..1500).for_each(|_| random_run.step());
        (0..1500).for_each(|_| random_run.take_query());
        random_run.answers.drain(..).for_each(|(query, version)| query.answer(fetched(row(version))));
        (0..30).for_each(|turn| random_run.poll_origins(turn % random_run.fixture.core_count));
        assert!(random_run.deferred.len() > 20 && random_run.deferred.iter().all(Option::is_none));
    }
}

#[test]
fn watch_notices_a_row_that_is_created() {
    let mut fixture = Fixture::new(Rig::with(&[]).alone(), template());
    assert_eq!((fixture.run("GET p:1"), fixture.answer(Ok(None))), (String::new(), vec!["$-1".to_owned()]));
    assert_eq!(fixture.run("WATCH p:1"), "+OK");
    fixture.change();
    assert_eq!(["MULTI", "SET k v", "EXEC"].map(|command| fixture.run(command)), ["+OK", "+QUEUED", "*-1"]);
}
