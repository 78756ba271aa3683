//! A server with large values, whose ticks are measured one by one.

use cache::{Account, CacheSettings, WaitReason, WaitReasons};
use client::Value;
use protocol::resp::reply::parse_reply;
use reactor::{BUDGET_NS, MemoryLoad, Progress, Share};
use uring::Wait;

use super::requests::{Request, Word};
use super::{Measured, Size, ValueType};
use crate::prompt::{self, Host, PromptCore};
use crate::time::VirtualTime;

const MEMORY_BYTES_PER_CORE: u64 = 4 << 30;
/// The wire that prepares the values, and the one of the measured requests.
const SETUP_WIRE: usize = 0;
const MEASURED_WIRE: usize = 1;
/// The virtual time of a tick. After the last, the server gets a few milliseconds for its periodic work.
const TICK_US: u64 = 20;
const IDLE_MS: usize = 3;

/// How ticks are measured.
#[derive(Clone, Copy)]
pub struct Meter {
    /// The cost of this thread so far.
    pub read: fn() -> u64,
    /// The clock that the server's budget goes by, in nanoseconds.
    pub stopwatch: fn() -> u64,
    /// What the process does after each tick. Returns true if it has more to do.
    pub after_tick: fn() -> bool,
}

/// The cores of the server, and the state of its values.
pub struct LargeServer {
    cores: Vec<PromptCore>,
    time: VirtualTime,
    meter: Meter,
    size: Size,
    /// The two keys with large values and the destination. They belong to the last core, and clients to the first.
    keys: [String; 3],
    value_type: Option<ValueType>,
    /// For each large value, its DUMP and what `fingerprint` says while it is unchanged.
    originals: Vec<(Vec<u8>, Value)>,
    /// What clients have waited for.
    waits: WaitReasons,
}

impl LargeServer {
    /// Starts a server.
    pub fn new(core_count: usize, size: Size, meter: Meter) -> LargeServer {
        let time = VirtualTime::default();
        time.pass(1_000_000);
        let host =
            Host { memory_bytes_per_core: MEMORY_BYTES_PER_CORE, stopwatch: meter.stopwatch, budget_ns: BUDGET_NS };
        let mut cores = prompt::cores_on(host, mesh::mesh(core_count), &CacheSettings::default(), &time);
        let shards = &cores[0].core().cache.shards;
        let is_far = |name: &String| shards.owner(shards.slot(name.as_bytes())).index() == core_count - 1;
        let mut names = (0..).map(|number| format!("large:{number}")).filter(is_far);
        let keys = std::array::from_fn(|_| names.next().expect("every core has keys"));
        let mut server = LargeServer {
            cores,
            time,
            meter,
            size,
            keys,
            value_type: None,
            originals: Vec::new(),
            waits: WaitReasons::default(),
        };
        server.exchange(SETUP_WIRE, &[]);
        server.cores[0].ring().connect(SETUP_WIRE);
        server
    }

    /// The size of its values.
    pub fn size(&self) -> Size {
        self.size
    }

    /// Runs a request on values of a type, from a new connection. `None` if it fails.
    pub fn measure(&mut self, request: &Request, value_type: ValueType) -> Option<Measured> {
        self.measure_all(std::slice::from_ref(request), value_type)
    }

    /// Like `measure`, for a pipeline.
    pub fn measure_all(&mut self, requests: &[Request], value_type: ValueType) -> Option<Measured> {
        self.prepare(value_type);
        let input = self.encode(requests);
        self.cores[0].ring().connect(MEASURED_WIRE);
        let (costs, output) = self.exchange(MEASURED_WIRE, &input);
        self.disconnect();
        if output.starts_with(b"-") {
            return None;
        }
        self.repair(value_type);
        let (longest, total) = (costs.iter().copied().max()?, costs.iter().sum());
        Some(Measured { request: requests.last()?.clone(), value_type, longest, total })
    }

    /// Runs requests while clients of another core fill an account. Returns true if one has had to wait for that
    /// account.
    pub fn waits_while_full(&mut self, account: Account, requests: &[Request], value_type: ValueType) -> bool {
        self.prepare(value_type);
        let (input, mut share) = (self.encode(requests), Share::default());
        self.set_full(account, &mut share, true);
        self.cores[0].ring().connect(MEASURED_WIRE);
        self.waits = WaitReasons::default();
        self.exchange(MEASURED_WIRE, &input);
        let has_waited = WaitReason::of(account).is_some_and(|reason| self.waits.contains(reason));
        self.set_full(account, &mut share, false);
        self.disconnect();
        self.repair(value_type);
        has_waited
    }

    /// Reports the load of a further core, whose account is full or empty.
    fn set_full(&mut self, account: Account, share: &mut Share, is_full: bool) {
        let (core, mut load) = (self.cores[0].core(), MemoryLoad::default());
        if is_full {
            let bytes = core.cache.memory_limit() / 3;
            load.accounts[account] = bytes;
            match account {
                Account::Requests => load.waiting_bytes = 1,
                Account::Replies => load.largest_unread_bytes = 1 << 20,
                Account::RemovedValues => load.referenced_bytes = bytes,
                Account::Snapshot => load.snapshots = 1,
                _ => {}
            }
        }
        core.mesh.loads.exchange(share, load);
        core.cache.primary_role.set_stream_usage(0, is_full && account == Account::Replication);
        self.exchange(SETUP_WIRE, &[]);
        let accounts = &self.cores[0].core().cache.accounts;
        assert!(!is_full || accounts.is_full(account), "the cores have not noticed {account:?}");
    }

    fn disconnect(&mut self) {
        self.cores[0].ring().hang_up(MEASURED_WIRE);
        self.exchange(MEASURED_WIRE, &[]);
        if !self.cores[0].ring().is_receiving(SETUP_WIRE) {
            // CLIENT KILL has closed it.
            self.cores[0].ring().connect(SETUP_WIRE);
        }
    }

    fn encode(&self, requests: &[Request]) -> Vec<u8> {
        let mut input = Vec::new();
        for request in requests {
            let words = request.words.iter().map(|word| match word {
                Word::Text(text) => text.as_bytes(),
                Word::Key(number) => self.keys[*number].as_bytes(),
                Word::Destination => self.keys[2].as_bytes(),
                Word::Payload => self.originals.first().map_or(&[][..], |(payload, _)| payload),
            });
            client::encode(words, &mut input);
        }
        input
    }

    /// Runs a request that is not measured.
    pub(super) fn ask(&mut self, words: &[&[u8]]) -> Value {
        let (_, output) = self.exchange(SETUP_WIRE, &client::request(words));
        parse_reply(&output).ok().flatten().expect("a complete reply").0
    }

    /// Creates the values of a type, unless they exist.
    fn prepare(&mut self, value_type: ValueType) {
        if self.value_type.replace(value_type) == Some(value_type) {
            return;
        }
        self.ask(&[b"FLUSHALL"]);
        self.originals.clear();
        for number in 0..if value_type == ValueType::Keys { 1 } else { 2 } {
            let key = self.keys[number].clone();
            let (_, output) =
                self.exchange(SETUP_WIRE, &value_type.requests(&key, number * self.size.elements / 2, self.size));
            assert!(
                !output.windows(2).any(|it| it == b"\n-") && !output.starts_with(b"-"),
                "cannot create {value_type:?}"
            );
            if let Some(payload) = self.ask(&[b"DUMP", key.as_bytes()]).as_bytes() {
                self.ask(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]);
                let fingerprint = self.fingerprint(&key);
                self.originals.push((payload.to_vec(), fingerprint));
            }
        }
    }

    /// Undoes the changes that would make later requests cheaper.
    fn repair(&mut self, value_type: ValueType) {
        if value_type == ValueType::Keys {
            let count = self.ask(&[b"DBSIZE"]).as_integer().unwrap_or(0);
            self.value_type.take_if(|_| count < self.size.elements as i64);
            return;
        }
        let [first, second, destination] = self.keys.clone();
        let cleanup: [&[&str]; 6] = [
            &["DEL", &destination],
            &["SELECT", "1"],
            &["FLUSHDB"],
            &["SELECT", "0"],
            &["PERSIST", &first],
            &["PERSIST", &second],
        ];
        self.exchange(SETUP_WIRE, &cleanup.map(client::request).concat());
        let originals = std::mem::take(&mut self.originals);
        for (key, (payload, fingerprint)) in [first, second].iter().zip(&originals) {
            if self.fingerprint(key) != *fingerprint {
                self.ask(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]);
                assert_eq!(self.fingerprint(key).items()[0], fingerprint.items()[0], "cannot restore {key}");
            }
        }
        self.originals = originals;
    }

    /// A value's type and rough size, and the rough state of a stream's groups.
    fn fingerprint(&mut self, key: &str) -> Value {
        let bytes = self.ask(&[b"MEMORY", b"USAGE", key.as_bytes()]).as_integer().unwrap_or(0);
        let groups = self.ask(&[b"XINFO", b"GROUPS", key.as_bytes()]);
        Value::Array(vec![self.ask(&[b"TYPE", key.as_bytes()]), Value::Integer(bytes >> 15), groups])
    }

    /// Sends `input`, and runs the cores until they are idle. Returns the cost of each tick, and the output.
    fn exchange(&mut self, wire: usize, mut input: &[u8]) -> (Vec<u64>, Vec<u8>) {
        let (mut costs, mut idle_ms) = (Vec::new(), 0);
        while idle_ms < IDLE_MS {
            let arrived = self.cores[0].ring().arrive_some(wire, input);
            input = &input[arrived..];
            let mut is_busy = arrived > 0;
            for core in &mut self.cores {
                let before = (self.meter.read)();
                let progress = core.tick(Wait::No).expect("this ring never fails");
                is_busy |= (self.meter.after_tick)() || !matches!(progress, Progress::Idle(_));
                item::work::count_bytes(core.ring().unsent_copied_bytes());
                costs.push((self.meter.read)() - before);
                core.ring().complete_sends();
            }
            let connections = &mut self.cores[0].core().connections;
            for index in connections.slots() {
                let wait = connections.at(index).and_then(|connection| reactor::wait_of(connection, false));
                wait.into_iter().for_each(|wait| _ = self.waits.set(wait.reason, true));
            }
            is_busy |= self.cores.iter().any(PromptCore::is_ready);
            idle_ms = if is_busy { 0 } else { idle_ms + 1 };
            self.time.pass(if is_busy { TICK_US } else { 1000 });
        }
        (costs, std::mem::take(&mut self.cores[0].ring().wires[wire].output))
    }
}
