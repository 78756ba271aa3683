//! Replaces the server in tests: runs a worker and records the calls to its sink.

use origin::{Answer, Change, Client, Handle, Options, Query, Sink, Template, Value};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};
use testkit::{Postgres, WAIT_TIMEOUT, wait_until};

pub const INVALIDATE: &str = "invalidate = { publication = 'Pub', table = 'product', key = 'id', max-lag-ms = 200 }";
pub const ROW_BYTES_MAX: usize = 1 << 20;
pub const WRITE: &str = "write = 'UPDATE product SET body = $2, version = version + 1 WHERE id = $1'";

/// Starts a PostgreSQL with a table of three products.
pub fn product_database() -> Postgres {
    let postgres = Postgres::start();
    postgres.sql(
        "CREATE TABLE product (id int PRIMARY KEY, body text, version bigint DEFAULT 1);
         INSERT INTO product VALUES (1, 'one'), (2, 'two'), (3, NULL); CREATE PUBLICATION \"Pub\" FOR TABLE product",
    );
    postgres
}

/// The template for products, with `lines` added or replacing the defaults. `servers` is a connection string, or the
/// settings that contain them.
pub fn template(servers: &str, lines: &[&str]) -> Template {
    let servers = if servers.starts_with("dsn") { servers.into() } else { format!("dsn = '{servers}'") };
    let read = "read = 'SELECT id, body FROM product WHERE id = ANY($1);'";
    let mut all = vec!["name = 'p'", "key = 'p:{id:i64}'", "timeout-ms = 50000", read];
    all.retain(|default| lines.iter().all(|line| line.split(' ').next() != default.split(' ').next()));
    all.extend(lines);
    origin::templates("test", &format!("[[origin]]\n{servers}\n{}", all.join("\n"))).unwrap().remove(0)
}

pub fn check(templates: &[Template]) -> Result<Vec<String>, String> {
    origin::check(templates, &bucket::Access::default())
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

#[derive(Default)]
pub struct Seen {
    pub keys: Vec<String>,
    pub warmed: Vec<String>,
    pub stamp: u64,
    pub stamp_count: usize,
    pub heard_ms: u64,
    pub failing: Vec<bool>,
    /// While `Some`, the callbacks that confirm changes are collected here instead of called.
    pub held: Option<Vec<Box<dyn FnOnce() + Send>>>,
}

/// Records the keys of all templates, and the rest only of the first.
struct RecordingSink {
    seen: Arc<Mutex<Seen>>,
    is_first: bool,
}

impl RecordingSink {
    fn note(&self, change: impl FnOnce(&mut Seen)) {
        if self.is_first {
            change(&mut self.seen.lock().unwrap());
        }
    }
}

impl Sink for RecordingSink {
    fn home(&self, _: origin::HomeEvent) {}

    fn changed(&self, keys: Vec<Vec<u8>>, applied: Box<dyn FnOnce() + Send>) {
        let mut seen = self.seen.lock().unwrap();
        seen.keys.extend(keys.into_iter().map(|key| String::from_utf8(key).unwrap()));
        match &mut seen.held {
            Some(held) => held.push(applied),
            None => applied(),
        }
    }

    fn stamp(&self, stamp: u64) {
        self.note(|seen| (seen.stamp, seen.stamp_count) = (stamp, seen.stamp_count + 1));
    }

    fn caught_up(&self, unix_ms: u64) {
        self.note(|seen| seen.heard_ms = unix_ms);
    }

    fn failing(&self, is_failing: bool) {
        self.note(|seen| seen.failing.push(is_failing));
    }

    fn warm(&self, keys: Vec<Vec<u8>>) {
        self.note(|seen| seen.warmed.extend(keys.into_iter().map(|key| String::from_utf8(key).unwrap())));
    }

    fn cluster_id(&self) -> Option<u64> {
        None
    }

    fn term(&self, _: Option<&[u8]>) -> Option<u64> {
        Some(0)
    }
}

pub struct Harness {
    running: Option<(Handle, JoinHandle<()>)>,
    /// The client of the first template.
    client: Option<Client>,
    seen: Arc<Mutex<Seen>>,
}

impl Harness {
    /// Starts a worker whose state directory is not writable.
    pub fn start(servers: &str, lines: &[&str]) -> Harness {
        Harness::start_in(&std::env::current_exe().unwrap(), vec![template(servers, lines)])
    }

    pub fn start_in(dir: &Path, templates: Vec<Template>) -> Harness {
        Harness::start_on("test", dir, templates)
    }

    pub fn start_on(host: &str, dir: &Path, templates: Vec<Template>) -> Harness {
        let (dir, host, access) = (dir.into(), host.into(), bucket::Access::default());
        let options = Options { dir, host, place: "1".into(), row_bytes_max: ROW_BYTES_MAX, access };
        let (handle, worker, _) = origin::open(options).unwrap();
        let running = Some((handle, thread::spawn(|| worker.run())));
        let mut harness = Harness { running, client: None, seen: Arc::default() };
        harness.configure(templates);
        harness
    }

    pub fn configure(&mut self, templates: Vec<Template>) {
        let first = templates.first().map(|template| template.name.clone());
        let attach = |template: &Template, _, client| {
            let is_first = first.as_ref() == Some(&template.name);
            self.client = is_first.then_some(client).or(self.client.take());
            Box::new(RecordingSink { seen: self.seen.clone(), is_first }) as Box<dyn Sink>
        };
        self.running.as_mut().unwrap().0.configure(templates, attach).unwrap();
    }

    pub fn client(&self) -> &Client {
        self.client.as_ref().unwrap()
    }

    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap()
    }

    /// Sends requests as one batch: `id` reads, `id=value` writes, and `&` joins writes into a transaction.
    pub fn send(&self, requests: &[&str]) -> Vec<Receiver<Answer>> {
        let parts = requests.iter().flat_map(|it| it.split_inclusive('&').chain(it.is_empty().then_some("")));
        let (queries, receivers) = parts.map(|part| query(&format!("p:{part}"))).unzip();
        self.client().send(queries);
        receivers
    }

    /// The answer to one request with a whole key.
    pub fn get(&self, request: &str) -> String {
        let (query, receiver) = query(request);
        self.client().send(vec![query]);
        show(receiver.recv_timeout(WAIT_TIMEOUT).unwrap())
    }

    /// Waits for a stamp other than the initial one.
    pub fn wait_for_flush(&self) {
        wait_until("the template is flushed", || self.seen().stamp_count > 1);
    }

    #[track_caller]
    pub fn check(&self, requests: &[&str], expected: &[&str]) {
        check_answers(self.send(requests), expected);
    }

    /// Waits until all changes up to now have been delivered. Returns the keys since the last call, and the stamp.
    #[track_caller]
    pub fn catch_up(&self) -> (Vec<String>, u64) {
        let now_ms = now_ms();
        wait_until("the change stream has caught up", || self.seen().heard_ms > now_ms);
        let mut seen = self.seen();
        (std::mem::take(&mut seen.keys), seen.stamp)
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        let (handle, thread) = self.running.take().unwrap();
        drop(handle);
        let _ = thread.join();
    }
}

fn query(request: &str) -> (Query, Receiver<Answer>) {
    let (joins_next, request) = (request.ends_with('&'), request.trim_end_matches('&'));
    let (key, write) = request.split_once('=').map_or((request, None), |(key, value)| (key, Some(value.into())));
    let (sender, receiver) = channel();
    let write = write.map(|value| Change::Set { value, expires_at_ms: None, flags: 0 });
    (
        Query {
            key: key.into(),
            write,
            cached: None,
            joins_next,
            done: Box::new(move |answer| drop(sender.send(answer))),
        },
        receiver,
    )
}

/// Checks each answer against `expected`, where an entry `!text` stands for an error that contains `text`.
#[track_caller]
pub fn check_answers(receivers: Vec<Receiver<Answer>>, expected: &[&str]) {
    assert_eq!(receivers.len(), expected.len());
    for (receiver, expected) in receivers.iter().zip(expected) {
        let found = show(receiver.recv_timeout(WAIT_TIMEOUT).unwrap());
        let is_error = |part| found.starts_with('!') && found.contains(part) && !found.contains(['\r', '\n']);
        assert!(expected.strip_prefix('!').map_or(found == *expected, is_error), "{found:?} is not {expected:?}");
    }
}

fn show(answer: Answer) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let row = match answer.row {
        Err(error) => format!("!{error}"),
        Ok(None) => "-".into(),
        Ok(Some(row)) => {
            let value = match row.value {
                Value::String(value) => text(&value),
                Value::Unchanged => unreachable!("no revision was sent"),
                Value::Hash(pairs) => pairs.iter().map(|(name, value)| text(name) + "=" + &text(value) + ";").collect(),
                Value::Dump { .. } => unreachable!("only a home has dumps"),
            };
            value + &row.version.map_or(String::new(), |version| format!("@{version}"))
        }
    };
    let source =
        answer.current_at_ms.map_or(if answer.is_cacheable { "" } else { " uncached" }, |_| " from the standby");
    answer.written.err().map_or(String::new(), |error| format!("!{error} / ")) + &row + source
}

/// The connection string that leads through a proxy. It rules out TLS, so that the proxy sees the startup message.
pub fn dsn_through(proxy: &testkit::Gate) -> String {
    format!("postgres://postgres@127.0.0.1:{}?sslmode=disable", proxy.port)
}
