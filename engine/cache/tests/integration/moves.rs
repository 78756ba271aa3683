//! Shards move between cores while clients of both use them.

use std::collections::BTreeSet;

use cache::{
    Cache, CacheOptions, CacheSettings, ClientIndex, ClientOrigin, CoreId, CoreSet, Job, JobState, MemoryBudget,
    MoveError, Now, Outcome, PrimaryRole, ReplicaRole, Routing, SLOT_COUNT, SaveState, ScriptCache, Shards,
    shard_count,
};
use protocol::memcache::{Limits, Parsed, parse};
use protocol::{Arg, Reply, Request, Version};
use rig::{START_MS, on_the_wire, render, words};

const CORES: usize = 2;
const MEMORY_BYTES: u64 = 32 << 20;

/// Two cores with one client each. Calls between the cores are synchronous.
struct Pair {
    caches: [Cache; CORES],
    clients: [ClientIndex; CORES],
    now: Now,
}

/// The cache of one of the cores of `budget`.
fn cache_of(core: u16, budget: &MemoryBudget, now: Now) -> Cache {
    let core_count = budget.core_count();
    let options = CacheOptions {
        routing: Routing::with_seed(7),
        shard_count: shard_count(core_count),
        core: CoreId(core),
        core_count,
        host_memory_bytes: 1 << 30,
        config: Box::new(CacheSettings { maxmemory: MEMORY_BYTES, ..CacheSettings::default() }),
        stopwatch: || 0,
        memory_budget: budget.clone(),
        script_cache: ScriptCache::default(),
        saves: SaveState::default(),
        replica_role: ReplicaRole::default(),
        primary_role: PrimaryRole::default(),
    };
    let mut cache = Cache::new(options).expect("the host has memory");
    cache.begin_tick(now);
    cache
}

impl Pair {
    fn new() -> Pair {
        let now = Now { unix_ms: START_MS, mono_us: 1_000_000 };
        let budget = MemoryBudget::new(CORES);
        let mut caches = [0, 1].map(|core| cache_of(core, &budget, now));
        let clients = [0, 1].map(|core: usize| caches[core].connect(ClientOrigin::default(), now));
        Pair { caches, clients, now }
    }

    fn cache(&mut self, core: usize) -> &mut Cache {
        &mut self.caches[core]
    }

    fn advance_ms(&mut self, ms: u64) {
        self.now.unix_ms += ms;
        self.now.mono_us += ms * 1000;
        let now = self.now;
        self.caches.iter_mut().for_each(|cache| cache.begin_tick(now));
    }

    fn maintain(&mut self) {
        for core in 0..CORES {
            let calls = (0..1_000_000).find(|_| !self.cache(core).maintain());
            assert!(calls.is_some(), "maintenance terminates");
        }
    }

    /// Runs commands of the client on `core` and compares the replies; the expectation `...` allows any.
    #[track_caller]
    fn check(&mut self, core: usize, exchanges: &[(&str, &str)]) {
        for (command, expected) in exchanges {
            let found = self.run(core, command);
            if *expected != "..." {
                assert_eq!(&found, expected, "{command:.100} on core {core}");
            }
        }
    }

    /// The reply to a command of the client on `core`.
    fn run(&mut self, core: usize, command: &str) -> String {
        let words = words(command);
        let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
        let (request, client) = (Request::new(&args), self.clients[core]);
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let version = self.cache(core).session(client).version();
        let mut reply = Reply::new(&mut bytes, &mut splices, version);
        let prepared = self.cache(core).prepare(client, request);
        match self.cache(core).execute(client, &prepared, request, &mut reply) {
            Outcome::Done | Outcome::Close => {}
            Outcome::OtherCore { core: owner, .. } => {
                let caller = self.cache(core).caller(client);
                if prepared.needs_attachment() {
                    let mut attachment = self.cache(core).take_attachment(client, &prepared, request);
                    self.cache(owner.index()).execute_attached(
                        (&caller, &mut attachment),
                        &prepared,
                        request,
                        &mut reply,
                    );
                } else {
                    self.cache(owner.index()).execute_for(&caller, &prepared.for_owner(), request, &mut reply);
                }
            }
            Outcome::Job(mut job) => self.finish(core, &mut job, command, &mut reply),
            Outcome::Queued { .. } => unreachable!("there is no SSD"),
            Outcome::FanOut(_) | Outcome::OtherNode { .. } => {
                panic!("{command} fans out, which this rig does not support")
            }
        }
        render(&on_the_wire(&bytes, &splices))
    }

    fn finish(&mut self, core: usize, job: &mut Job, command: &str, reply: &mut Reply<'_>) {
        let client = self.clients[core];
        loop {
            match self.cache(core).run_job(client, job, reply) {
                JobState::Done | JobState::Close => return,
                JobState::More => {}
                JobState::Waits(_) => panic!("{command} waits"),
                JobState::QueriesCores => {
                    let (cores, question) = job.take_task().expect("the task was not taken yet");
                    for asked in cores.iter() {
                        let answer = question.run(self.cache(asked.index()));
                        job.put_result(asked, answer);
                    }
                }
                JobState::Borrows { is_quiet, .. } => {
                    assert_eq!(is_quiet, command.starts_with("PINION MOVE-SHARD"));
                    self.lend(core);
                    assert_eq!(self.cache(core).run_job(client, job, reply), JobState::Done);
                    return self.take_back(core);
                }
            }
        }
    }

    fn lend(&mut self, core: usize) {
        let data = self.cache(1 - core).shards.lend();
        self.cache(core).shards.add_borrowed(data);
    }

    fn take_back(&mut self, core: usize) {
        let borrowed: Vec<_> = self.cache(core).shards.return_borrowed().collect();
        borrowed.into_iter().for_each(|(guest, data)| self.cache(guest.index()).take_back(data));
    }

    /// The response to a memcached request for keys of `core`, sent to that core.
    fn run_text(&mut self, core: usize, input: &[u8]) -> String {
        let (mut args, mut bytes, mut splices) = (Vec::new(), Vec::new(), Vec::new());
        let parsed = parse(input, &Limits::default(), &mut args);
        assert!(matches!(parsed, Parsed::Request { .. }), "the request is complete");
        let (request, client) = (Request::new(&args), self.clients[core]);
        let prepared = self.cache(core).prepare_memcache(request);
        let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
        assert!(matches!(self.cache(core).execute(client, &prepared, request, &mut reply), Outcome::Done));
        String::from_utf8_lossy(&on_the_wire(&bytes, &splices)).replace("\r\n", "|")
    }

    /// Moves a shard, using the client of either core.
    #[track_caller]
    fn move_shard(&mut self, number: usize, to: usize) {
        let core = number % CORES;
        self.check(core, &[(&format!("PINION MOVE-SHARD {number} {to}"), "+OK")]);
        assert_eq!(self.cache(0).usage().limit_bytes + self.cache(1).usage().limit_bytes, MEMORY_BYTES);
        let owned: Vec<usize> = (0..CORES).flat_map(|core| self.numbers(core)).collect();
        assert_eq!(owned.len(), shard_count(CORES));
        assert!(self.numbers(to).contains(&number) && self.numbers(to).is_sorted());
    }

    fn numbers(&mut self, core: usize) -> Vec<usize> {
        self.cache(core).shards.accesses().map(|(number, _)| number).collect()
    }

    /// All keys that a SCAN on `core` returns, with `each_step` called between its steps.
    fn scan(&mut self, core: usize, mut each_step: impl FnMut(&mut Pair)) -> Vec<String> {
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        loop {
            let reply = self.run(core, &format!("SCAN {cursor} COUNT 7"));
            let mut texts = reply.split('\'').skip(1).step_by(2);
            cursor = texts.next().expect("a cursor").to_owned();
            found.extend(texts.map(str::to_owned));
            if cursor == "0" {
                return found;
            }
            each_step(self);
        }
    }
}

/// A sequence of (shard, core) moves, some of them to the shard's current core.
const TOUR: &[(usize, usize)] =
    &[(2, 1), (5, 0), (2, 0), (0, 1), (1, 1), (2, 1), (3, 1), (5, 1), (5, 1), (7, 0), (0, 0), (4, 0), (1, 0), (7, 1)];

#[test]
fn keys_are_the_same_before_and_after_and_from_both_cores() {
    let mut pair = Pair::new();
    let large = "v".repeat(100_000);
    for i in 0..200 {
        pair.check(i % 2, &[(&format!("SET k{i} v{i}"), "+OK"), (&format!("SET t{i} v EX {}", 100 + i), "+OK")]);
    }
    pair.check(0, &[("SELECT 3", "+OK")]);
    for i in 0..20 {
        pair.check(0, &[(&format!("SET k{i} {i}{large}"), "+OK")]);
    }
    for (round, (number, to)) in TOUR.iter().enumerate() {
        pair.move_shard(*number, *to);
        for i in 0..200 {
            let core = 1 - (i + round) % 2;
            pair.check(0, &[("SELECT 0", "+OK")]);
            let ttl = format!(":{}", 100 + i);
            pair.check(core, &[(&format!("GET k{i}"), &format!("'v{i}'")), (&format!("TTL t{i}"), &ttl)]);
        }
        pair.check(1, &[("INCR n", &format!(":{}", round + 1)), ("RENAME n x", "+OK"), ("RENAME x n", "+OK")]);
        pair.check(1, &[("MSETNX m 1 o 2", ":1"), ("GETDEL m", "'1'"), ("GETDEL o", "'2'"), ("DBSIZE", ":401")]);
        pair.check(0, &[("SELECT 3", "+OK"), ("DBSIZE", ":20")]);
        for i in 0..20 {
            pair.check(0, &[(&format!("GET k{i}"), &format!("'{i}{large}'"))]);
        }
        pair.maintain();
    }
    pair.advance_ms(199_000);
    pair.maintain();
    pair.check(1, &[("DBSIZE", ":301"), ("TTL t150", ":51"), ("GET t50", "nil")]);
}

#[test]
fn shard_move_does_not_affect_watch() {
    let mut pair = Pair::new();
    for (change, expected) in [("GET k", "[+PONG]"), ("SET k 2", "nil"), ("DEL k", "nil"), ("SET other 1", "[+PONG]")] {
        for number in 0..shard_count(CORES) {
            pair.check(1, &[("SET k 1", "+OK"), ("SET other 1", "+OK")]);
            pair.check(0, &[("WATCH k", "+OK")]);
            let core = usize::from(pair.numbers(1).contains(&number));
            pair.move_shard(number, 1 - core);
            pair.check(1, &[(change, "...")]);
            pair.check(0, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", expected)]);
            pair.move_shard(number, core);
        }
    }
    assert_eq!([0, 1].map(|core| pair.cache(core).client_resources().watched_keys), [0, 0]);
}

/// CAS values are counted per core, but the new owner must not reissue one that a client got from the old owner.
#[test]
fn a_cas_number_is_not_given_out_again_by_the_new_owner() {
    let mut pair = Pair::new();
    let number = usize::from(cache::slot(b"k")) * shard_count(CORES) / usize::from(SLOT_COUNT);
    pair.move_shard(number, 0);
    assert_eq!(pair.run_text(0, b"set k 0 0 1\r\na\r\n"), "STORED|");
    assert_eq!(pair.run_text(0, b"gets k\r\n"), "VALUE k 0 1 2|a|END|");
    pair.move_shard(number, 1);
    assert_eq!(pair.run_text(1, b"gets k\r\n"), "VALUE k 0 1 2|a|END|");
    assert_eq!(pair.run_text(1, b"set k 0 0 1\r\nb\r\n"), "STORED|");
    assert_eq!(pair.run_text(1, b"gets k\r\n"), "VALUE k 0 1 5|b|END|");
    assert_eq!(pair.run_text(1, b"cas k 0 0 1 2\r\nc\r\n"), "EXISTS|");
    pair.move_shard(number, 0);
    assert_eq!(pair.run_text(0, b"cas k 0 0 1 5\r\nc\r\n"), "STORED|");
}

#[test]
fn scan_returns_every_key_while_shards_move() {
    let mut pair = Pair::new();
    for i in 0..500 {
        pair.check(0, &[(&format!("SET k{i} v"), "+OK")]);
    }
    for core in [0, 1] {
        let mut step = 0;
        let found = pair.scan(core, |pair| {
            let (number, to) = TOUR[step % TOUR.len()];
            pair.move_shard(number, to);
            step += 1;
        });
        assert!(step > TOUR.len());
        assert_eq!(found.len(), 500, "each once, as nothing else changes");
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>().len(), 500);
    }
    let keys = pair.run(1, "KEYS *");
    assert_eq!(keys.split(' ').count(), 500);
}

#[test]
fn a_core_without_shards_serves_its_clients() {
    let mut pair = Pair::new();
    for number in 0..shard_count(CORES) {
        pair.move_shard(number, 1);
    }
    assert!(pair.numbers(0).is_empty());
    for core in [0, 1] {
        pair.check(core, &[("DBSIZE", ":0"), ("RANDOMKEY", "nil"), ("KEYS *", "[]"), ("SCAN 0", "['0' []]")]);
        pair.check(core, &[(&format!("SET k {}", "v".repeat(1_000_000)), "+OK"), ("RANDOMKEY", "'k'")]);
        pair.check(core, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("DEL k", "+QUEUED"), ("EXEC", "[:1]")]);
        pair.check(core, &[("SWAPDB 0 1", "+OK"), ("FLUSHALL", "+OK")]);
    }
    pair.maintain();
    let usage = pair.cache(0).usage();
    assert_eq!((usage.segments_used, usage.index_bytes), (0, 0));
    assert!(usage.limit_bytes > 0 && pair.cache(0).value_bytes_max() == pair.cache(1).value_bytes_max());
}

#[test]
fn maxmemory_holds_after_moves_of_full_shards() {
    let mut pair = Pair::new();
    let value = "v".repeat(10_000);
    for i in 0..4000 {
        pair.check(i % 2, &[(&format!("SET k{i} {value}"), "+OK")]);
    }
    for number in [0, 1, 2] {
        pair.move_shard(number, 1);
    }
    pair.maintain();
    for i in 4000..8000 {
        pair.check(i % 2, &[(&format!("SET k{i} {value}"), "+OK")]);
    }
    pair.maintain();
    let usages = [0, 1].map(|core| pair.cache(core).usage());
    let charged_bytes = usages[0].charged_bytes + usages[1].charged_bytes;
    assert!((MEMORY_BYTES * 8 / 10..=MEMORY_BYTES).contains(&charged_bytes), "{usages:?}");
    assert!(usages[1].effective_limit_bytes > 5 * usages[0].effective_limit_bytes / 2, "{usages:?}");
}

#[test]
fn move_of_unknown_shard_or_to_unknown_core_fails() {
    let mut pair = Pair::new();
    pair.check(0, &[("PINION MOVE-SHARD 8 0", "-ERR no such shard"), ("PINION MOVE-SHARD 0 2", "-ERR no such core")]);
    pair.lend(0);
    assert_eq!(pair.cache(0).shards.move_shard(8, CoreId(0)), Err(MoveError::NoShard));
    assert_eq!(pair.cache(0).shards.move_shard(0, CoreId(2)), Err(MoveError::NoCore));
    assert_eq!(pair.cache(0).shards.move_shard(6, CoreId(0)), Ok(()));
    pair.take_back(0);
    assert_eq!(pair.numbers(0), [0, 1, 2, 3, 6]);
    let shards = pair.run(1, "PINION SHARDS");
    let cores: Vec<&str> = shards.split("'core' :").skip(1).map(|rest| &rest[..1]).collect();
    assert_eq!(cores, ["0", "0", "0", "0", "1", "1", "0", "1"]);
}

/// A command that waits to borrow other cores' data must recompute those cores after a shard move. Otherwise it would
/// write a key to a core that no longer owns it.
#[test]
fn loan_is_requested_again_after_a_shard_move() {
    const COUNT: usize = 3;
    let now = Now { unix_ms: START_MS, mono_us: 1_000_000 };
    let budget = MemoryBudget::new(COUNT);
    let [mut home, mut second, mut third] = [0, 1, 2].map(|core| cache_of(core, &budget, now));
    let client = home.connect(ClientOrigin::default(), now);
    let number = |key: &str| usize::from(cache::slot(key.as_bytes())) * shard_count(COUNT) / usize::from(SLOT_COUNT);
    let key_in = |shards: std::ops::Range<usize>| {
        (0..).map(|i| format!("k{i}")).find(|key| shards.contains(&number(key))).expect("some key is there")
    };
    let keys = [key_in(0..4), key_in(4..8)];
    let words = ["MSETNX", &keys[0], "1", &keys[1], "2"];
    let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
    let prepared = home.prepare(client, Request::new(&args));
    let Outcome::Job(mut job) = home.execute(client, &prepared, Request::new(&args), &mut reply) else {
        panic!("keys on two cores need a job")
    };
    let two = CoreSet::first(2);
    let borrows = |cores| JobState::Borrows { cores, is_quiet: false };
    assert_eq!(home.run_job(client, &mut job, &mut reply), borrows(two));
    second.shards.add_borrowed(home.shards.lend());
    second.shards.add_borrowed(third.shards.lend());
    second.shards.move_shard(number(&keys[1]), CoreId(2)).expect("there is such a shard");
    let mut parted = second.shards.return_borrowed().map(|(_, data)| data);
    home.take_back(parted.next().expect("the first borrowed shards"));
    third.take_back(parted.next().expect("the second"));
    home.shards.add_borrowed(second.shards.lend());
    assert_eq!(home.run_job(client, &mut job, &mut reply), borrows(CoreSet::first(COUNT)));
    home.shards.add_borrowed(third.shards.lend());
    assert_eq!(home.run_job(client, &mut job, &mut reply), JobState::Done);
    let keys_of = |data: &Shards| data.stats().iter().map(|stats| stats.keys).sum::<u64>();
    let counts: Vec<u64> = home.shards.return_borrowed().map(|(_, data)| keys_of(&data)).collect();
    assert_eq!((keys_of(&home.shards), counts), (1, vec![0, 1]));
    assert_eq!(bytes, b":1\r\n");
}
