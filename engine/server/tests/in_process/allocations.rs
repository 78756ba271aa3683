//! A warm connection is served without allocating, measured over the whole reactor with a real ring.

use std::ffi::OsString;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use cache::{Cache, CacheOptions, CoreId, PrimaryRole, ReplicaRole, Routing, SaveState, ScriptCache};
use protocol::Protocol;
use reactor::{Core, HostClock, Listener, Mesh, Reactor, Scope};
use server::runtime::start;
use settings::{HostLimits, LiveSettings, Startup};
use testkit::{CountingAllocator, allocation_count};
use uring::{EpollRing, KernelRing, Ring, Setup, Socket, Wait};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// A reactor and its client on one thread: the test writes, ticks, and reads.
struct Fixture<R> {
    reactor: Reactor<R, HostClock>,
    client: UnixStream,
    reply: Vec<u8>,
}

impl<R: Ring> Fixture<R> {
    fn new(ring: R) -> Fixture<R> {
        Fixture::with_protocol(Protocol::Resp, ring)
    }

    fn with_protocol(protocol: Protocol, ring: R) -> Fixture<R> {
        families::register();
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("sock");
        let listener = UnixListener::bind(&path).expect("a writable directory");
        let facts = HostLimits { memory_bytes: 1 << 30, clients_max: 100, cpus: 256 };
        let flags = ["pinion", "--maxclients", "100", "--maxmemory", "256mb"].map(OsString::from);
        let read_file = |_: &std::path::Path| Err(ErrorKind::NotFound.into());
        let Ok(Startup::Run(loaded)) = settings::load(flags, &settings::Environment::default(), &read_file, &facts)
        else {
            panic!("plain settings")
        };
        let live = LiveSettings::new(*loaded, facts);
        let options = CacheOptions {
            routing: Routing::with_seed(1),
            shard_count: 8,
            core: CoreId(0),
            core_count: 1,
            memory_budget: cache::MemoryBudget::default(),
            host_memory_bytes: facts.memory_bytes,
            config: Box::new(live.clone()),
            // A command that is preempted would count as slow, and its entry in the slow log allocates.
            stopwatch: || 1,
            script_cache: ScriptCache::default(),
            saves: SaveState::default(),
            replica_role: ReplicaRole::default(),
            primary_role: PrimaryRole::default(),
        };
        let node = Core::new(
            Cache::new(options).expect("memory"),
            start::connection_limits(&live.settings()),
            Mesh::single_core(),
        );
        let socket = Socket::from(std::os::fd::OwnedFd::from(listener));
        let listener = Listener { socket, address: String::new(), protocol, scope: Scope::Shared };
        let reactor = Reactor::new(ring, HostClock::default(), node, vec![listener]);
        let client = UnixStream::connect(&path).expect("the server reads");
        client.set_nonblocking(true).expect("a socket option");
        Fixture { reactor, client, reply: vec![0; 64 * 1024] }
    }

    /// Sends `request`, ticks until `expected` has come back.
    fn exchange(&mut self, request: &[u8], expected: &[u8]) {
        self.client.write_all(request).expect("the socket has room");
        let mut got = 0;
        // Every tick makes progress, so this bound is never reached.
        for _ in 0..10_000 {
            self.reactor.tick(Wait::No).expect("the ring works");
            match self.client.read(&mut self.reply[got..]) {
                Ok(count) => got += count,
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            if got >= expected.len() {
                break;
            }
        }
        // Compared as bytes, because converting to text would allocate.
        assert!(self.reply[..got] == *expected, "got {:?}", String::from_utf8_lossy(&self.reply[..got]));
    }

    /// Repeats an exchange, and asserts that it does not allocate after a warm-up.
    fn check(&mut self, request: &[u8], expected: &[u8]) {
        for _ in 0..50 {
            self.exchange(request, expected);
        }
        let before = allocation_count();
        for _ in 0..50 {
            self.exchange(request, expected);
        }
        assert_eq!(allocation_count() - before, 0, "{:?} allocates", String::from_utf8_lossy(request));
    }
}

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n";
const GET: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
const MISS: &[u8] = b"*2\r\n$3\r\nGET\r\n$4\r\nnone\r\n";

#[test]
#[ignore = "needs io_uring"]
fn warm_connections_allocate_nothing_on_io_uring() {
    check_all(|| KernelRing::new(Setup::default()).expect("an io_uring"));
}

#[test]
fn warm_connections_allocate_nothing_on_epoll() {
    check_all(|| EpollRing::new(Setup::default()).expect("an epoll instance"));
}

fn check_all<R: Ring>(new_ring: impl Fn() -> R) {
    check_connection(new_ring());
    check_pipeline(new_ring());
    check_memcached(new_ring());
}

fn check_connection(ring: impl Ring) {
    let mut fixture = Fixture::new(ring);
    fixture.exchange(SET, b"+OK\r\n");
    fixture.check(GET, b"$5\r\nvalue\r\n");
    fixture.check(MISS, b"$-1\r\n");
    fixture.check(SET, b"+OK\r\n");
    fixture.check(b"PING\r\n", b"+PONG\r\n");
    fixture.exchange(b"SET n 999999\r\n", b"+OK\r\n");
    // A command's first call allocates its latency histogram.
    fixture.exchange(b"INCR n\r\n", b":1000000\r\n");
    let expected: Vec<String> = (1_000_001..1_000_050).map(|n| format!(":{n}\r\n")).collect();
    let before = allocation_count();
    for expected in &expected {
        fixture.exchange(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n", expected.as_bytes());
    }
    assert_eq!(allocation_count() - before, 0, "INCR allocates");
}

fn check_pipeline(ring: impl Ring) {
    let mut fixture = Fixture::new(ring);
    fixture.exchange(SET, b"+OK\r\n");
    let request = [GET, SET, MISS, GET].concat().repeat(16);
    let expected = b"$5\r\nvalue\r\n+OK\r\n$-1\r\n$5\r\nvalue\r\n".repeat(16);
    fixture.check(&request, &expected);
}

fn check_memcached(ring: impl Ring) {
    let mut fixture = Fixture::with_protocol(Protocol::Memcache, ring);
    fixture.check(b"set k 5 0 5\r\nvalue\r\n", b"STORED\r\n");
    fixture.check(b"get k\r\n", b"VALUE k 5 5\r\nvalue\r\nEND\r\n");
    fixture.check(b"get none\r\n", b"END\r\n");
    fixture.check(b"gets k\r\n", b"VALUE k 5 5 1\r\nvalue\r\nEND\r\n");
    fixture.check(b"touch k 0\r\ncas k 0 0 1 9\r\nx\r\n", b"TOUCHED\r\nEXISTS\r\n");
    fixture.check(b"set n 0 0 2\r\n10\r\ndecr n 1\r\nincr n 1\r\n", b"STORED\r\n9\r\n10\r\n");
    let keys = " k".repeat(100);
    let values = "VALUE k 5 5\r\nvalue\r\n".repeat(100);
    fixture.check(format!("get{keys}\r\n").as_bytes(), format!("{values}END\r\n").as_bytes());
    let pipeline = "get k\r\n".repeat(100);
    let replies = "VALUE k 5 5\r\nvalue\r\nEND\r\n".repeat(100);
    fixture.check(pipeline.as_bytes(), replies.as_bytes());
}
