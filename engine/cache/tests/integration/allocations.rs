//! GET hit, GET miss, an overwriting SET and INCR allocate nothing once the cache is warm.

use cache::{
    Cache, CacheOptions, CacheSettings, ClientIndex, ClientOrigin, CoreId, Now, PrimaryRole, ReplicaRole, Routing,
    SaveState, ScriptCache,
};
use protocol::{Arg, Reply, Request, Spliced, Version};
use testkit::{CountingAllocator, allocation_count};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// A cache with one client, and a reply buffer large enough never to grow.
struct Warm {
    cache: Cache,
    client: ClientIndex,
    bytes: Vec<u8>,
    splices: Vec<Spliced>,
}

impl Warm {
    fn new() -> Warm {
        let options = CacheOptions {
            routing: Routing::with_seed(1),
            shard_count: 8,
            core: CoreId(0),
            core_count: 1,
            memory_budget: cache::MemoryBudget::default(),
            host_memory_bytes: 1 << 30,
            config: Box::new(CacheSettings { maxmemory: 64 << 20, ..CacheSettings::default() }),
            stopwatch: || 0,
            script_cache: ScriptCache::default(),
            saves: SaveState::default(),
            replica_role: ReplicaRole::default(),
            primary_role: PrimaryRole::default(),
        };
        let mut cache = Cache::new(options).expect("the host has memory");
        let now = Now { unix_ms: 1_700_000_000_000, mono_us: 0 };
        cache.begin_tick(now);
        let client = cache.connect(ClientOrigin::default(), now);
        Warm { cache, client, bytes: Vec::with_capacity(4096), splices: Vec::new() }
    }

    fn run(&mut self, words: &[&[u8]], expected: &[u8]) {
        const WORDS_MAX: usize = 4;
        let mut args = [Arg::new(b""); WORDS_MAX];
        for (arg, word) in args.iter_mut().zip(words) {
            *arg = Arg::new(word);
        }
        let request = Request::new(&args[..words.len()]);
        self.bytes.clear();
        let mut reply = Reply::new(&mut self.bytes, &mut self.splices, Version::Resp2);
        let prepared = self.cache.prepare(self.client, request);
        self.cache.prefetch_items(&[prepared], |it| it);
        self.cache.execute(self.client, &prepared, request, &mut reply);
        assert_eq!(self.bytes, expected);
    }
}

#[track_caller]
fn allocates_nothing(mut act: impl FnMut()) {
    let before = allocation_count();
    for _ in 0..1000 {
        act();
    }
    assert_eq!(allocation_count() - before, 0);
}

#[test]
fn get_hit_allocates_nothing() {
    let mut warm = Warm::new();
    warm.run(&[b"SET", b"key", b"value"], b"+OK\r\n");
    allocates_nothing(|| warm.run(&[b"GET", b"key"], b"$5\r\nvalue\r\n"));
}

#[test]
fn get_miss_allocates_nothing() {
    let mut warm = Warm::new();
    allocates_nothing(|| warm.run(&[b"GET", b"key"], b"$-1\r\n"));
}

#[test]
fn overwriting_set_allocates_nothing() {
    let mut warm = Warm::new();
    warm.run(&[b"SET", b"key", b"value"], b"+OK\r\n");
    allocates_nothing(|| warm.run(&[b"SET", b"key", b"other"], b"+OK\r\n"));
    warm.run(&[b"GET", b"key"], b"$5\r\nother\r\n");
}

#[test]
fn incr_allocates_nothing() {
    let mut warm = Warm::new();
    warm.run(&[b"SET", b"number", b"100000"], b"+OK\r\n");
    let mut number = 100_000;
    allocates_nothing(|| {
        number += 1;
        // Build the expected reply by hand, because `format!` would allocate.
        let mut expected = *b":000000\r\n";
        let mut rest = number;
        for digit in expected[1..7].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        warm.run(&[b"INCR", b"number"], &expected);
    });
}
