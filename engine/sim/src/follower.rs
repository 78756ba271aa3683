//! A simulated replica, which loads a snapshot and applies the replication stream.
//!
//! ```text
//!   cores --snapshot pieces, then stream chunks, in arrival order--> stored
//!   faults end --> load the snapshot, apply the chunks --> equal to the primary?
//! ```

use std::sync::{Arc, Mutex, MutexGuard};

use cache::rdb::Piece;
use cache::{
    Cache, CacheOptions, Chunk, ClientIndex, ClientOrigin, CoreId, Now, Outcome, PrimaryRole, ReplicaRole, Routing,
    SaveState, ScriptCache, SlotMap,
};
use protocol::{Arg, Reply, Request, Version};
use reactor::{Core, ReplicationEvent, ReplicationSink};

use crate::copies;
use crate::history::History;
use crate::terms::SimSettings;
use crate::{time, trace};

/// Number of consecutive full syncs requested.
const COPIES: usize = 3;

/// The replica after it has loaded a snapshot.
struct Replica {
    cache: Cache,
    client: ClientIndex,
    database: usize,
}

#[derive(Default)]
struct Stream {
    /// The number of the snapshot in progress.
    awaited: Option<u64>,
    /// The last completed snapshot.
    copy: Option<Vec<Piece>>,
    /// The stream after that snapshot.
    chunks: Vec<Chunk>,
    /// Number of completed full syncs.
    copies: usize,
}

/// Records a primary's output and replays it on a replica.
#[derive(Clone, Default)]
pub struct Follower {
    stream: Arc<Mutex<Stream>>,
    /// The replication state shared with the cores.
    pub primary_role: PrimaryRole,
    is_there: bool,
}

impl Follower {
    /// Creates a replica that requests a full sync, or none if `!is_there`.
    pub fn new(is_there: bool) -> Follower {
        let follower = Follower { is_there, ..Follower::default() };
        follower.primary_role.set_wants_full_sync(is_there);
        follower
    }

    fn lock(&self) -> MutexGuard<'_, Stream> {
        self.stream.lock().expect("the lock is not poisoned")
    }

    /// Subscribes to a core's replication stream.
    pub fn equip(&self, node: &mut Core) {
        if self.is_there {
            node.replication.sink = Some(Box::new(self.clone()));
        }
    }

    /// True if there is no replica, or it has a snapshot.
    pub fn is_settled(&self) -> bool {
        !self.is_there || self.lock().copy.is_some()
    }

    /// Stores a completed snapshot.
    pub fn take(&self, number: u64, pieces: Vec<Piece>) {
        let mut stream = self.lock();
        if stream.awaited == Some(number) {
            (stream.awaited, stream.copy) = (None, Some(pieces));
            stream.copies += 1;
            self.primary_role.set_wants_full_sync(stream.copies < COPIES);
        }
    }

    /// Asks for another snapshot if the one that has failed was this replica's.
    pub fn retry(&self, number: u64) {
        if self.lock().awaited.take_if(|awaited| *awaited == number).is_some() {
            self.primary_role.set_wants_full_sync(true);
        }
    }

    /// Applies the stream so far, and compares the keys with the primary's.
    ///
    /// # Errors
    /// The first difference, or a command that the replica rejects.
    pub fn check(&self, history: &History, terms: &SimSettings, now: Now, forgets: bool) -> Result<(), String> {
        let mut stream = self.lock();
        let Some(copy) = stream.copy.take() else { return Ok(()) };
        let mut replica = Replica::load(&copy, terms, now)?;
        stream.chunks.drain(..).try_for_each(|chunk| replica.run(&chunk))?;
        let cache = &mut replica.cache;
        cache.begin_full_sync().ok_or("the replica is loading")?;
        let mut pieces = Vec::new();
        while !cache.shards.advance_snapshot(usize::MAX) {
            pieces.extend(cache.shards.observers.take_snapshot());
        }
        pieces.extend(cache.shards.observers.take_snapshot());
        copies::check_latest(history, &pieces, now.unix_ms, forgets).map_err(|fault| format!("of a replica: {fault}"))
    }
}

fn cache(terms: &SimSettings) -> Cache {
    families::register();
    let options = CacheOptions {
        routing: Routing { seed: 1, map: SlotMap::default() },
        shard_count: cache::shard_count(1),
        core: CoreId(0),
        core_count: 1,
        memory_budget: cache::MemoryBudget::default(),
        host_memory_bytes: 1 << 30,
        config: Box::new(terms.cache_settings()),
        stopwatch: time::stopwatch,
        script_cache: ScriptCache::default(),
        saves: SaveState::default(),
        replica_role: ReplicaRole::default(),
        primary_role: PrimaryRole::default(),
    };
    Cache::new(options).expect("the host has memory")
}

impl Replica {
    /// Creates a replica from a snapshot.
    fn load(copy: &[Piece], terms: &SimSettings, now: Now) -> Result<Replica, String> {
        let mut cache = cache(terms);
        cache.begin_tick(now);
        cache.start_as_replica();
        let client = cache.connect(ClientOrigin::default(), now);
        cache.attach_primary(client);
        cache
            .load_file(&copies::file_of(copy)[..])
            .map_err(|fault| format!("a replica cannot load its copy: {fault}"))?;
        Ok(Replica { cache, client, database: 0 })
    }

    fn run(&mut self, chunk: &Chunk) -> Result<(), String> {
        trace::line(|| {
            format!("the replica applies a chunk from database {} to {}", chunk.database, chunk.database_after)
        });
        if chunk.database != self.database {
            self.request(&[b"SELECT", chunk.database.to_string().as_bytes()])?;
        }
        let mut rest = &chunk.bytes[..];
        while !rest.is_empty() {
            let count = number(&mut rest);
            let words: Vec<&[u8]> = (0..count)
                .map(|_| {
                    let length = number(&mut rest);
                    let (word, behind) = rest.split_at(length);
                    rest = &behind[2..];
                    word
                })
                .collect();
            self.request(&words)?;
        }
        self.database = chunk.database_after;
        Ok(())
    }

    fn request(&mut self, words: &[&[u8]]) -> Result<(), String> {
        let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word)).collect();
        let (request, mut bytes, mut splices) = (Request::new(&args), Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
        let prepared = self.cache.prepare(self.client, request);
        let outcome = self.cache.execute(self.client, &prepared, request, &mut reply);
        let shown = || words.iter().map(|word| trace::shown(word)).collect::<Vec<_>>().join(" ");
        trace::line(|| format!("  {}", shown()));
        if !matches!(outcome, Outcome::Done) || bytes.first() == Some(&b'-') {
            return Err(format!("a replica answers {} to {}", trace::shown(&bytes), shown()));
        }
        Ok(())
    }
}

/// Parses the number of a RESP header line.
fn number(rest: &mut &[u8]) -> usize {
    let end = rest.iter().position(|byte| *byte == b'\r').expect("a line has an end");
    let number = std::str::from_utf8(&rest[1..end]).ok().and_then(|text| text.parse().ok());
    *rest = &rest[end + 2..];
    number.expect("a line has a number")
}

impl ReplicationSink for Follower {
    fn send(&mut self, news: ReplicationEvent) {
        let mut stream = self.lock();
        match news {
            ReplicationEvent::Chunk(chunk) if chunk.is_broken => {
                *stream = Stream { copies: stream.copies, ..Stream::default() };
                self.primary_role.set_wants_full_sync(true);
            }
            ReplicationEvent::Chunk(chunk) => stream.chunks.push(chunk),
            ReplicationEvent::FullSyncStarted(number) => {
                stream.awaited = Some(number);
                stream.copy = None;
                stream.chunks.clear();
                self.primary_role.set_wants_full_sync(false);
            }
            ReplicationEvent::Mark(_)
            | ReplicationEvent::NewReplica(..)
            | ReplicationEvent::AwaitReplica(..)
            | ReplicationEvent::FlushAof(_) => {}
        }
    }

    fn wait(&mut self) {}

    fn spare(&mut self) -> Vec<u8> {
        Vec::new()
    }
}
