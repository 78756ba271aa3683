//! The test rig: a server's caches without the server, driven by text.
//!
//! A command is a line of words, in single quotes if they are empty or contain spaces. A reply is rendered as `+OK`,
//! `-ERR ...`, `:1`, `'bulk'`, `nil` (RESP2) or `null` (RESP3), `[array]`, `{map}`, `<set>`. Time advances only through
//! `advance_ms`.
//!
//! Every command runs on three nodes: one core, three cores with the clients distributed over them, and one core whose
//! items are all on the SSD when a command starts. All must give the expected replies and block alike. A test that
//! accesses the cache directly, or sets memory limits, uses only the first node.
#![deny(unsafe_code)]

pub mod disk;
mod node;
mod settings;
mod startup;
mod text;

use std::cell::Cell;

use bytes::Bytes;

use cache::{Cache, ClientIndex, CoreId, Job, JobState, Now};

pub use self::node::{Node, Written};
use self::settings::Settings;
pub use self::text::{on_the_wire, render, words};

/// The time at which every rig starts.
pub const START_MS: u64 = 1_700_000_000_000;

/// Number of cores of the multi-core node.
const MANY_CORES: usize = 3;

/// Nodes with one client each, which get the same commands.
pub struct Rig {
    nodes: Vec<Node>,
}

/// The job of a blocked command, on each node.
pub struct Blocked(Vec<Job>);

/// Runs commands on a new cache and compares the replies; the expectation `...` allows any.
#[track_caller]
pub fn check(exchanges: &[(&str, &str)]) {
    Rig::new().check(exchanges);
}

impl Default for Rig {
    fn default() -> Self {
        Rig::new()
    }
}

impl Rig {
    /// A rig with the default settings.
    pub fn new() -> Rig {
        Rig::with(&[])
    }

    /// A rig whose settings differ from the defaults by `settings`.
    pub fn with(settings: &[(&str, &str)]) -> Rig {
        // Test memory limits on a single core only, since several cores would not evict the same keys.
        let is_about_memory = settings.iter().any(|(name, _)| name.starts_with("maxmemory"));
        Rig::on(if is_about_memory { &[1] } else { &[1, MANY_CORES] }, settings)
    }

    /// A rig with a single node of `core_count` cores.
    pub fn on_cores(core_count: usize) -> Rig {
        Rig::on(&[core_count], &[])
    }

    /// Like `on_cores`, with settings that differ from the defaults.
    pub fn on_cores_with(core_count: usize, settings: &[(&str, &str)]) -> Rig {
        Rig::on(&[core_count], settings)
    }

    fn on(core_counts: &[usize], settings: &[(&str, &str)]) -> Rig {
        NS_PER_READING.set(0);
        let now = Now { unix_ms: START_MS, mono_us: 1_000_000 };
        let node = |&core_count| Node::new(core_count, &Settings::new(settings), stopwatch, now);
        let mut nodes: Vec<Node> = core_counts.iter().map(node).collect();
        if core_counts.len() > 1 {
            nodes.push(Node::on_disk(&Settings::new(settings), stopwatch, now));
        }
        Rig { nodes }
    }

    /// Keeps only the single-core node.
    pub fn alone(mut self) -> Rig {
        self.cache();
        self
    }

    /// A rig of one node whose items are on an SSD.
    pub fn on_disk() -> Rig {
        let mut rig = Rig::new();
        rig.nodes.drain(..2);
        rig
    }

    /// Drops the SSD node, for tests of what only concerns memory.
    pub fn in_memory(mut self) -> Rig {
        self.nodes.truncate(2);
        self
    }

    /// The first node's cache. Drops the other nodes.
    pub fn cache(&mut self) -> &mut Cache {
        self.nodes.truncate(1);
        self.node().cache(CoreId(0))
    }

    /// The first node. Drops the other nodes.
    pub fn node(&mut self) -> &mut Node {
        self.nodes.truncate(1);
        NODE.set(0);
        &mut self.nodes[0]
    }

    /// Calls `each` with every node. Each node has its own stopwatch.
    pub fn on_each<T>(&mut self, mut each: impl FnMut(&mut Node) -> T) -> Vec<T> {
        let nodes = self.nodes.iter_mut().enumerate();
        let answers = nodes.map(|(index, node)| {
            NODE.set(index);
            each(node)
        });
        answers.collect()
    }

    /// A client's index in the cache of the single core.
    pub fn client_index(&mut self, client: usize) -> ClientIndex {
        self.node().index_of(client)
    }

    /// Runs commands and compares the replies; the expectation `...` allows any.
    #[track_caller]
    pub fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (i, (command, expected)) in exchanges.iter().enumerate() {
            for (found, node) in self.replies(command).iter().zip(0..) {
                if *expected != "..." {
                    assert_eq!(found, expected, "reply {i}, to {command:.100}, of node {node}");
                }
            }
        }
    }

    /// Runs one command to completion and renders its reply.
    pub fn run(&mut self, command: &str) -> String {
        self.replies(command).swap_remove(0)
    }

    /// Compares the push messages since the last call, as (client, message).
    #[track_caller]
    pub fn check_messages(&mut self, expected: &[(usize, &str)]) {
        for (found, node) in self.on_each(Node::messages).iter().zip(0..) {
            let found: Vec<(usize, &str)> = found.iter().map(|(client, text)| (*client, &text[..])).collect();
            assert_eq!(found, expected, "messages of node {node}");
        }
    }

    /// The reply of every node.
    pub fn replies(&mut self, command: &str) -> Vec<String> {
        self.on_each(|node| node.text(command))
    }

    /// Runs one command. Returns its reply and, first, the number of time slices that it ran in (0 if it finished at
    /// once).
    pub fn run_as_job(&mut self, command: &str) -> (usize, String) {
        let args = args(command);
        let run = |node: &mut Node| {
            let mut slices = 0;
            let written = node.run(&args, &mut slices);
            (slices, shown(&written))
        };
        self.on_each(run).swap_remove(0)
    }

    /// The large values that the reply to `command` refers to.
    pub fn splices(&mut self, command: &str) -> Vec<Bytes> {
        let args = args(command);
        let written = self.on_each(|node| node.run(&args, &mut 0)).swap_remove(0);
        written.splices.into_iter().map(|spliced| spliced.value).collect()
    }

    /// The content of a command's bulk reply.
    pub fn bulk(&mut self, command: &str) -> Vec<u8> {
        let args = args(command);
        let written = self.on_each(|node| node.run(&args, &mut 0)).swap_remove(0);
        let start = written.bytes.iter().position(|byte| *byte == b'\n').expect("a header") + 1;
        written.bytes[start..written.bytes.len() - 2].to_vec()
    }

    /// The reply to a request with binary arguments.
    pub fn run_args(&mut self, args: &[&[u8]]) -> String {
        let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.on_each(|node| shown(&node.run(&args, &mut 0))).swap_remove(0)
    }

    /// Sets a large value by reference, as a connection would.
    pub fn set_large(&mut self, key: &str, value: &Bytes) {
        self.on_each(|node| {
            // The other nodes get copies, because a shared value is not changed in place.
            let value = if NODE.get() == 0 { value.clone() } else { Bytes::copy_from_slice(value) };
            let args = [Bytes::from_static(b"SET"), Bytes::copy_from_slice(key.as_bytes()), value];
            assert_eq!(node.run(&args, &mut 0).bytes, b"+OK\r\n");
        });
    }

    /// Moves the clocks forward.
    pub fn advance_ms(&mut self, ms: u64) {
        self.on_each(|node| {
            node.now.unix_ms += ms;
            node.now.mono_us += ms * 1000;
            node.begin_tick();
        });
    }

    /// From now on each reading of the stopwatch is `ns` after the last one.
    pub fn use_stopwatch(&mut self, ns: u64) {
        NS_PER_READING.set(ns);
    }

    /// Advances the stopwatch.
    pub fn advance_stopwatch(&mut self, ns: u64) {
        self.on_each(|_| READINGS_NS.with(|readings| readings[NODE.get()].set(readings[NODE.get()].get() + ns)));
    }

    /// Runs commands as one batch.
    pub fn batch(&mut self, commands: &[&str]) {
        self.on_each(|node| {
            node.each(Cache::begin_batch);
            for command in commands {
                node.text(command);
            }
            node.each(Cache::end_batch);
        });
    }

    /// Takes one sample of the statistics, as a server does ten times per second.
    pub fn sample(&mut self) {
        self.on_each(|node| node.each(Cache::sample));
    }

    /// Runs maintenance until there is nothing left to do.
    pub fn maintain(&mut self) {
        self.on_each(Node::maintain);
    }

    /// All keys that a SCAN with `options` returns.
    pub fn scan(&mut self, options: &str) -> Vec<String> {
        self.scan_while(options, |_| {})
    }

    /// Like `scan`, with `each_step` called between the steps.
    pub fn scan_while(&mut self, options: &str, mut each_step: impl FnMut(&mut Rig)) -> Vec<String> {
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        loop {
            let reply = self.run(&format!("SCAN {cursor} {options}"));
            let mut texts = reply.split('\'').skip(1).step_by(2);
            cursor = texts.next().expect("a cursor").to_owned();
            found.extend(texts.map(str::to_owned));
            if cursor == "0" {
                return found;
            }
            each_step(self);
        }
    }

    /// Replaces the client by a new one.
    pub fn reconnect(&mut self) {
        self.on_each(|node| {
            node.disconnect(node.client);
            node.client = node.connect();
        });
    }

    /// Adds a client that does nothing.
    pub fn connect_another(&mut self) {
        self.on_each(Node::connect);
    }

    /// Changes a setting through another, authenticated client.
    pub fn change_setting(&mut self, name: &str, value: &str) {
        let own = self.switch_client();
        self.run("AUTH secret");
        self.check(&[(&format!("CONFIG SET {name} '{value}'"), "+OK")]);
        self.leave_for(own);
    }

    /// Starts a command that will block.
    pub fn begin(&mut self, command: &str) -> Blocked {
        let args = args(command);
        let begin = |node: &mut Node| {
            let mut written = Written::default();
            let job = node.begin(&args, &mut written);
            *job.unwrap_or_else(|| panic!("{command} does not wait: {}", shown(&written)))
        };
        Blocked(self.on_each(begin))
    }

    /// The reply to a request that was too large to be buffered.
    pub fn refuse_oversized(&mut self) -> String {
        self.on_each(|node| shown(&node.refuse_oversized())).swap_remove(0)
    }

    /// Resumes a blocked command; returns its reply if it has finished.
    pub fn resume(&mut self, blocked: &mut Blocked) -> Option<String> {
        let mut jobs = blocked.0.iter_mut();
        let replies = self.on_each(|node| {
            let (mut written, job) = (Written::default(), jobs.next().expect("there is one job per node"));
            let mut state = JobState::More;
            while state == JobState::More {
                state = node.resume(job, &mut written);
            }
            (!matches!(state, JobState::Waits(_))).then(|| shown(&written))
        });
        assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
        replies.into_iter().next().expect("there is a node")
    }

    /// Switches to a new client, and returns the previous one, which stays connected.
    pub fn switch_client(&mut self) -> usize {
        let other = self.on_each(Node::connect)[0];
        self.switch_to(other)
    }

    /// Disconnects the current client and switches to `client`.
    pub fn leave_for(&mut self, client: usize) {
        let left = self.switch_to(client);
        self.disconnect(left);
    }

    /// Disconnects a client.
    pub fn disconnect(&mut self, client: usize) {
        self.on_each(|node| node.disconnect(client));
    }

    /// Switches to `client`, and returns the previous one, which stays connected.
    pub fn switch_to(&mut self, client: usize) -> usize {
        self.on_each(|node| std::mem::replace(&mut node.client, client))[0]
    }
}

thread_local! {
    // Per thread, because tests run in parallel.
    static NS_PER_READING: Cell<u64> = const { Cell::new(0) };
    // One per node.
    static READINGS_NS: [Cell<u64>; 3] = const { [Cell::new(0), Cell::new(0), Cell::new(0)] };
    static NODE: Cell<usize> = const { Cell::new(0) };
}

fn stopwatch() -> u64 {
    READINGS_NS.with(|readings| {
        let reading = &readings[NODE.get()];
        reading.set(reading.get() + NS_PER_READING.get());
        reading.get()
    })
}

fn args(command: &str) -> Vec<Bytes> {
    words(command).into_iter().map(Bytes::from).collect()
}

/// A reply as text.
fn shown(written: &Written) -> String {
    render(&on_the_wire(&written.bytes, &written.splices))
}
