//! A simulated server: its cache, the propagator that serves its replicas, and its files.
//!
//! ```text
//!   client or primary --commands--> cache --journal--> propagator --> replicas, AOF
//! ```
//!
//! Absent on purpose: the reactor and its ring, which the other simulations test.

use std::fs::File;
use std::io::BufReader;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};

use cache::rdb::Piece;
use cache::{
    Cache, CacheOptions, ClientIndex, ClientOrigin, CoreId, Effect, JournalEvent, Now, Outcome, PendingReplica,
    Primary, PrimaryRole, ReplicaRole, Routing, SaveState, ScriptCache, SlotMap,
};
use durability::persistence::aof::{self, AofLog, Manifest, Replay};
use durability::replication::primary::{Propagator, PropagatorParts, SnapshotSender, create_propagator};
use protocol::resp::{Limits, Parsed, parse};
use protocol::{Arg, Reply, Request, Version};
use reactor::{Core, CoreMessage, Mesh, ReplicationEvent, ReplicationSink, SnapshotSink};
use settings::{LiveSettings, Loaded as LoadedSettings, Settings};

use super::state_log::{Entry, Keys};
use super::writer;
use crate::terms::SimSettings;
use crate::{disks, time, trace};

/// The interval of the server's periodic sampling.
const SAMPLE_EVERY_US: u64 = 100_000;
/// Snapshot items serialized per step.
const ITEMS_PER_STEP: usize = 3;
/// The propagator answers any request within this many turns.
const PROPAGATOR_TURNS_MAX: usize = 100;

/// A single-core server that is driven by direct calls.
pub struct Server {
    /// Cache, journal and snapshots.
    pub core: Core,
    /// The session that runs all client commands.
    client: ClientIndex,
    propagator: Propagator,
    post: Receiver<CoreMessage>,
    sampled_us: u64,
}

/// Writes snapshots for replicas and for AOF rewrites.
struct SnapshotWriter {
    copier: SnapshotSender,
    saves: SaveState,
}

/// Wraps the core's channel to the propagator so that `wait` returns at once. Waiting would deadlock, as both run on
/// one thread. It is also unnecessary, as the propagator always runs before a reply is used.
struct NonBlockingSink(Box<dyn ReplicationSink>);

impl ReplicationSink for NonBlockingSink {
    fn send(&mut self, news: ReplicationEvent) {
        self.0.send(news);
    }

    fn wait(&mut self) {}

    fn spare(&mut self) -> Vec<u8> {
        self.0.spare()
    }
}

impl SnapshotSink for SnapshotWriter {
    fn put(&mut self, number: u64, pieces: Vec<Piece>, is_last: bool) {
        match self.copier.take(number, &pieces, is_last) {
            Ok(false) => {}
            Ok(true) => self.saves.ended(number, Ok(()), 0),
            Err(why) => self.give_up(number, &why),
        }
    }

    fn backlog_bytes(&self) -> usize {
        0
    }

    fn take_written(&mut self) -> Option<Vec<u8>> {
        None
    }

    fn give_up(&mut self, number: u64, why: &str) {
        self.copier.abandon();
        self.saves.ended(number, Err(why.to_owned()), 0);
    }
}

impl Server {
    /// Starts a server, and loads the files that an earlier one left in its directory.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn start(settings: &Settings, now: Now) -> Result<Server, String> {
        families::register();
        let loaded =
            LoadedSettings { settings: settings.clone(), requested: settings.clone(), ..LoadedSettings::default() };
        let facts = settings::HostLimits { memory_bytes: 1 << 30, clients_max: 1000, cpus: 256 };
        let live = LiveSettings::new(loaded, facts);
        let (primary_role, replica_role, saves) =
            (PrimaryRole::default(), ReplicaRole::default(), SaveState::default());
        primary_role.enable();
        replica_role.enable();
        let options = CacheOptions {
            routing: Routing { seed: 1, map: SlotMap::default() },
            shard_count: cache::shard_count(1),
            core: CoreId(0),
            core_count: 1,
            memory_budget: cache::MemoryBudget::default(),
            host_memory_bytes: 1 << 30,
            config: Box::new(live.clone()),
            stopwatch: time::stopwatch,
            script_cache: ScriptCache::default(),
            saves: saves.clone(),
            replica_role: replica_role.clone(),
            primary_role: primary_role.clone(),
        };
        let cache = Cache::new(options).map_err(|error| error.to_string())?;
        let mut core = Core::new(cache, SimSettings::generous().connection_limits(), Mesh::single_core());
        core.progress.is_fatal = true;
        core.cache.begin_tick(now);
        let client = core.cache.connect(ClientOrigin::default(), now);
        let manifest = if settings.appendonly { Some(aof::open(Default::default(), settings)?.0) } else { None };
        if let Some(manifest) = &manifest {
            read_files(&mut core, manifest, &replica_role, &primary_role, now)?;
        }
        let log = manifest
            .map(|manifest| AofLog::open(Default::default(), manifest, true, Default::default()))
            .transpose()
            .map_err(|error| error.to_string())?;
        let (sender, post) = mpsc::channel();
        let has_ended = Box::new(|| false);
        let links = durability::replication::primary::PropagatorInputs {
            inboxes: vec![sender.into()],
            saves,
            log,
            cluster: None,
            report_fatal: |line| eprintln!("{line}"),
            has_ended,
        };
        let PropagatorParts { propagator, mut core_senders, snapshot_channels, .. } =
            create_propagator(primary_role, live.clone(), links)?;
        let copier = SnapshotSender::new(snapshot_channels, live, 1);
        core.saver.sink = Some(Box::new(SnapshotWriter { copier, saves: core.cache.saves.clone() }));
        core.saver.items_per_tick = ITEMS_PER_STEP;
        core.replication.sink =
            core_senders.pop().map(|sink| Box::new(NonBlockingSink(sink)) as Box<dyn ReplicationSink>);
        if settings.appendonly {
            core.cache.end_replay();
        }
        Ok(Server { core, client, propagator, post, sampled_us: 0 })
    }

    /// Runs one step of the core's and the propagator's background work.
    pub fn step(&mut self, now: Now) {
        let core = &mut self.core;
        core.cache.begin_tick(now);
        core.cache.maintain();
        if now.mono_us - self.sampled_us >= SAMPLE_EVERY_US {
            self.sample(now);
        }
        self.propagate(now);
        let core = &mut self.core;
        if core.cache.primary_role.wants_full_sync() {
            core.replication.begin_full_sync(&mut core.cache);
            self.propagator.turn(now);
        }
        self.core.saver.advance(&mut self.core.cache, self.core.now.mono_us, false);
        self.propagator.turn(now);
        while let Ok(CoreMessage::SetPrimary(primary)) = self.post.try_recv() {
            self.core.cache.apply_failover_role(primary);
            self.propagate(now);
        }
    }

    /// Runs the work that is due every 100 ms.
    pub fn sample(&mut self, now: Now) {
        self.sampled_us = now.mono_us;
        self.core.cache.sample();
    }

    /// Flushes the journal to the propagator and applies pending effects. Returns the new replica if a PSYNC created
    /// one.
    fn propagate(&mut self, now: Now) -> Option<PendingReplica> {
        self.core.flush_journal();
        self.propagator.turn(now);
        let mut found = None;
        for effect in self.core.cache.take_effects() {
            match effect {
                Effect::DetachPrimary(_) => self.core.cache.finish_detach(),
                Effect::AttachReplica { pending_replica, .. } => found = Some(pending_replica),
                _ => {}
            }
        }
        found
    }

    /// Runs a command and returns its reply.
    ///
    /// # Errors
    /// The command does not complete at once.
    pub fn run(&mut self, words: &[&[u8]], now: Now) -> Result<Vec<u8>, String> {
        let reply = execute(&mut self.core.cache, self.client, words)?;
        self.propagate(now);
        Ok(reply)
    }

    /// Runs a replica's handshake on a new session. Returns the pending replica, or the reply that rejected it.
    ///
    /// # Errors
    /// A command does not complete at once.
    pub fn handshake(&mut self, requests: &[&[&[u8]]], now: Now) -> Result<Result<PendingReplica, String>, String> {
        let client = self.core.cache.connect(ClientOrigin::default(), now);
        let mut reply = Vec::new();
        for request in requests {
            reply = execute(&mut self.core.cache, client, request)?;
        }
        let pending_replica = self.propagate(now);
        self.core.cache.disconnect(client);
        Ok(pending_replica.ok_or_else(|| String::from_utf8_lossy(&reply).trim_end().to_owned()))
    }

    /// Hands a new replica's socket to the propagator.
    pub fn attach_replica(&mut self, socket: OwnedFd, pending_replica: PendingReplica, now: Now) {
        self.core.replication.send(ReplicationEvent::NewReplica(socket.into(), pending_replica));
        self.propagator.turn(now);
    }

    /// Sends the propagator an event that is ordered after all writes so far.
    pub fn mark(&mut self, mark: JournalEvent, now: Now) {
        self.core.replication.send(ReplicationEvent::Mark(mark));
        self.propagator.turn(now);
    }

    /// The position at which this server's own stream ended when it became a replica.
    pub fn own_stream_end(&mut self, now: Now) -> Option<cache::StreamPosition> {
        for _ in 0..PROPAGATOR_TURNS_MAX {
            if let Some(place) = self.core.cache.primary_role.take_final_position() {
                return place;
            }
            self.propagator.turn(now);
        }
        None
    }

    /// The primary that it replicates.
    pub fn primary(&self) -> Option<Primary> {
        self.core.cache.replica_role.stats().primary
    }

    /// True if clients are served.
    pub fn serves(&self) -> bool {
        !self.core.cache.saves.is_loading()
    }

    /// True if its AOF contains all its data.
    pub fn is_written(&self) -> bool {
        self.propagator.has_whole_aof()
    }

    /// Evicts every key that can be evicted.
    pub fn evict(&mut self, now: Now) {
        disks::evict_all(&mut self.core.cache);
        self.propagate(now);
    }

    /// Counters that change with every write.
    pub fn changes(&self) -> (u64, u64) {
        let shards = &self.core.cache.shards;
        (shards.changes(), shards.key_count())
    }

    /// Reads all keys as a client sees them.
    ///
    /// # Errors
    /// A read does not complete at once.
    pub fn keys(&mut self, now: Now) -> Result<Keys, String> {
        let (mut found, mut database) = (Keys::new(), None);
        let mut ask = |words: &[&[u8]]| execute(&mut self.core.cache, self.client, words);
        for key in writer::keys() {
            if database != Some(key.db) {
                ask(&[b"SELECT", key.db.to_string().as_bytes()])?;
                database = Some(key.db);
            }
            let dump = ask(&[b"DUMP", &key.name])?;
            if dump.starts_with(b"$-1") || dump.starts_with(b"_") {
                continue;
            }
            let start = dump.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let payload = dump[start..dump.len() - 2].to_vec();
            let deadline = ask(&[b"PEXPIRETIME", &key.name])?;
            let deadline = std::str::from_utf8(&deadline[1..]).ok().and_then(|text| text.trim_end().parse().ok());
            found.insert(key, Entry { payload, expires_at_ms: deadline });
        }
        // The reads may have expired keys, which must be propagated.
        self.propagate(now);
        Ok(found)
    }
}

/// Runs a command and returns its reply.
///
/// # Errors
/// The command does not complete at once.
pub fn execute(cache: &mut Cache, client: ClientIndex, words: &[&[u8]]) -> Result<Vec<u8>, String> {
    let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word)).collect();
    let (request, mut bytes, mut splices) = (Request::new(&args), Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
    let prepared = cache.prepare(client, request);
    match cache.execute(client, &prepared, request, &mut reply) {
        Outcome::Done => Ok(bytes),
        _ => Err(format!("{} does not end", words.iter().map(|word| trace::shown(word)).collect::<Vec<_>>().join(" "))),
    }
}

/// Runs at most `most` complete commands from `stream`. Returns their replies and the number of bytes consumed.
///
/// # Errors
/// A command does not complete at once.
pub fn execute_stream(
    cache: &mut Cache,
    client: ClientIndex,
    stream: &[u8],
    most: usize,
) -> Result<(Vec<u8>, usize), String> {
    let (mut replies, mut at) = (Vec::new(), 0);
    for _ in 0..most {
        let mut words = Vec::new();
        match parse(&stream[at..], &Limits::default(), &mut words) {
            Parsed::Request { consumed, .. } => {
                at += consumed;
                let words: Vec<&[u8]> = words.iter().map(|word| word.bytes()).collect();
                replies.extend(execute(cache, client, &words)?);
            }
            Parsed::Nothing { consumed } => at += consumed,
            Parsed::Incomplete => break,
        }
    }
    Ok((replies, at))
}

/// Loads a snapshot.
///
/// # Errors
/// It is corrupt or does not fit.
pub fn load_snapshot(cache: &mut Cache, copy: impl std::io::Read) -> Result<u64, String> {
    cache.load_file(copy).map_err(|fault| format!("the snapshot cannot be loaded: {fault}"))
}

/// Loads the AOF.
fn read_files(
    core: &mut Core,
    manifest: &Manifest,
    replica_role: &ReplicaRole,
    primary_role: &PrimaryRole,
    now: Now,
) -> Result<(), String> {
    let cache = &mut core.cache;
    cache.start_as_replica();
    let client = cache.connect(ClientOrigin::default(), now);
    cache.attach_primary(client);
    if let Some(base) = &manifest.base {
        let path: PathBuf = manifest.path_of(base);
        let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        load_snapshot(cache, BufReader::new(file))?;
    }
    let replay = Replay {
        environment: Default::default(),
        files: manifest.changes.iter().map(|part| (manifest.path_of(part), 0)).collect(),
        post: mpsc::channel().0.into(),
        replica_role: replica_role.clone(),
        primary_role: primary_role.clone(),
        may_be_truncated: true,
        may_be_damaged: false,
    };
    let mut commands = Vec::new();
    replay.write(&mut commands)?;
    let mut rest = &commands[..];
    while !rest.is_empty() {
        let (reply, taken) = execute_stream(cache, client, rest, 1)?;
        let (command, behind) = rest.split_at(taken);
        if taken == 0 {
            return Err("the AOF ends in the middle of a command".to_owned());
        }
        if reply.starts_with(b"-") || reply.windows(3).any(|bytes| bytes == b"\r\n-") {
            let (command, reply) = (trace::shown(command), trace::shown(&reply));
            return Err(format!("a command of the AOF failed: {command}: {reply}"));
        }
        rest = behind;
    }
    Ok(())
}
