//! Loads a snapshot or AOF at startup and distributes its keys to the cores.
//!
//! Clients get `-LOADING` until the load ends. A damaged file stops the server unless `load-damaged` is set.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cache::rdb::{FileEntry, FileParser};
use cache::{
    Clustering, CoreId, DATABASE_COUNT, ReplicaRole, Routing, SLOT_COUNT, SaveState, StreamPosition, initial_owner,
};
use cluster::Position;
use environment::Environment;
use reactor::{Clock, HostClock, SnapshotInput};
use settings::{ModuleValues, Settings, human_bytes};

use l2::DataKey;

use crate::persistence::aof::{self, Replay};
use crate::persistence::data_files::DataFiles;
use crate::persistence::distributor::Distributor;
use crate::persistence::load_plan::LoadPlan;
use crate::persistence::sealed::{self, SnapshotSource};
use crate::persistence::shard_position::{self, Mark};
use crate::persistence::{keep, key_file, replica_position};

/// The interval of progress messages in the log, in seconds.
const LOG_EVERY_S: u64 = 5;
const PROGRESS_EVERY_ENTRIES: u64 = 4096;
/// If the load evicts more than 1 in this many keys, the snapshot file is preserved instead of being replaced by the
/// next save.
const EVICTED_SHARE_MAX: u64 = 10;

/// A distributor and the receiving end for each core.
pub(crate) type Distribution = (Distributor, Vec<SnapshotInput>);

/// The assignment of shards to cores at startup.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The environment of the node.
    pub environment: Environment,
    /// Maps keys to slots.
    pub routing: Routing,
    /// The total number of shards.
    pub shard_count: usize,
    /// The number of cores.
    pub core_count: usize,
}

impl Layout {
    /// Creates a distributor for this layout.
    pub fn distributor(self) -> Distribution {
        Distributor::new(self.environment, self.core_count, Box::new(move |key| self.core_of(key)))
    }

    fn core_of(self, key: &[u8]) -> CoreId {
        let slot = usize::from(self.routing.place(key).slot);
        initial_owner(slot * self.shard_count / usize::from(SLOT_COUNT), self.shard_count, self.core_count)
    }
}

/// Reads a file while the cores run.
pub struct Loader {
    path: PathBuf,
    source: Option<SnapshotSource>,
    bytes: u64,
    saves: SaveState,
    stop: Arc<AtomicBool>,
    module_values: ModuleValues,
    load_damaged: bool,
    distributor: Distributor,
    skipped: u64,
    /// For an AOF: the commands that follow the base.
    replay: Option<Replay>,
    /// The encryption keys for the AOF's incremental files.
    keys: Vec<DataKey>,
    /// State for the load at startup; `None` for DEBUG LOADAOF.
    start: Option<Start>,
    /// The last position that the files have named.
    mark: Option<Mark>,
    /// The ends of the earlier terms that the snapshot has named.
    ends: Vec<Position>,
}

/// State that only the load at startup needs.
pub struct Start {
    /// Notified when the whole snapshot is loaded.
    pub files: DataFiles,
    /// Receives the data's position in the primary's stream.
    pub replica_role: ReplicaRole,
    /// Receives the data's position in its shard's history.
    pub clustering: Option<Clustering>,
    /// They follow the files until the load ends.
    pub dictionaries: cache::compression::Dictionaries,
    /// Which parts of a snapshot to load.
    pub plan: LoadPlan,
    /// The loaded data's position in the primary's stream, and the database selected there; `None` if they are unknown,
    /// or the load was incomplete.
    pub position: Option<(StreamPosition, u64)>,
}

/// Opens the snapshot, if it exists and `save` is set. Returns a loader and the receiving end for each core.
///
/// # Errors
/// The file exists but cannot be read.
pub fn open(
    settings: &Settings,
    layout: Layout,
    saves: &SaveState,
    stop: &Arc<AtomicBool>,
    start: Start,
) -> Result<Option<(Loader, Vec<SnapshotInput>)>, String> {
    if settings.save.is_empty() {
        return Ok(None);
    }
    let path = settings.dir.join(&settings.dbfilename);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file,
    };
    let opened = key_file::save_keys(settings).and_then(|keys| {
        let opened =
            file.and_then(|file| Ok((file.metadata()?.len(), sealed::open(layout.environment.file(file), &keys)?)));
        opened.map_err(|error| unreadable(&path, &error))
    });
    let (bytes, source) = match opened {
        Err(why) if start.plan.skips_keys => {
            tracing::warn!("no functions are loaded: {why}");
            return Ok(None);
        }
        opened => opened?,
    };
    let opened = Opened { path, source: Some(source), bytes };
    let (loader, intakes) = loader(settings, layout.distributor(), (saves, stop), opened, None);
    Ok(Some((loader.at_start(start), intakes)))
}

/// Opens an AOF: its base, if it has one, and the commands that follow.
///
/// # Errors
/// The base or the key file cannot be read.
pub fn open_base(
    settings: &Settings,
    distribution: Distribution,
    common: (&SaveState, &Arc<AtomicBool>),
    base: Option<PathBuf>,
    mut replay: Replay,
) -> Result<(Loader, Vec<SnapshotInput>), String> {
    let keys = key_file::save_keys(settings)?;
    let mut opened = Opened { path: aof::directory(settings), source: None, bytes: 0 };
    if let Some(path) = base {
        let failed = |error| format!("cannot read {}, the base of the append-only file: {error}", path.display());
        let file = File::open(&path).map_err(failed)?;
        opened.bytes = file.metadata().map_err(failed)?.len();
        if aof::is_snapshot(&path).map_err(failed)? {
            opened.source = Some(sealed::open(replay.environment.file(file), &keys).map_err(failed)?);
        } else {
            replay.files.insert(0, (path.clone(), 0));
        }
        opened.path = path;
    }
    let (loader, intakes) = loader(settings, distribution, common, opened, Some(replay));
    Ok((Loader { keys, ..loader }, intakes))
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => "run Pinion as the file's owner, or change the owner",
        _ => "fix that, or move the file away to start empty",
    };
    format!("cannot read {}: {error}; {remedy}", path.display())
}

/// An opened file to load.
struct Opened {
    path: PathBuf,
    source: Option<SnapshotSource>,
    bytes: u64,
}

fn loader(
    settings: &Settings,
    (distributor, intakes): Distribution,
    (saves, stop): (&SaveState, &Arc<AtomicBool>),
    Opened { path, source, bytes }: Opened,
    replay: Option<Replay>,
) -> (Loader, Vec<SnapshotInput>) {
    saves.set_loading(true);
    let loader = Loader {
        path,
        source,
        bytes,
        saves: saves.clone(),
        stop: Arc::clone(stop),
        module_values: settings.module_values,
        load_damaged: settings.load_damaged,
        distributor,
        skipped: 0,
        replay,
        keys: Vec::new(),
        start: None,
        mark: None,
        ends: Vec::new(),
    };
    (loader, intakes)
}

impl Loader {
    /// Marks this as the load at startup.
    pub fn at_start(self, start: Start) -> Loader {
        Loader { start: Some(start), ..self }
    }

    /// Reads the file and waits until the cores have stored all of it. Clients are served afterwards.
    ///
    /// # Errors
    /// The file cannot be loaded. The server is told to stop.
    pub fn run(mut self) -> Result<(), String> {
        let mut clock = HostClock::new(self.distributor.report.environment);
        let began_us = clock.now().mono_us;
        let result = self.read(&mut clock);
        self.distributor.finish(|| self.stop.load(Ordering::Relaxed));
        if self.is_stopped() {
            return Ok(());
        }
        let result = result.and_then(|()| self.check_cores());
        // Memory matches the files exactly only if nothing failed, was skipped or was evicted. With `load-damaged`, the
        // AOF replay below may skip commands, so assume that it does.
        let is_exact =
            result.is_ok() && self.skipped + self.evicted() == 0 && !(self.replay.is_some() && self.load_damaged);
        let is_whole = result.is_ok() && !self.skips_keys();
        let finished = self.keep_if_incomplete(result).and_then(|()| self.replay());
        if self.is_stopped() {
            return Ok(());
        }
        let finished = finished.and_then(|commands| self.finish_start(is_exact).map(|()| commands));
        let commands = finished.inspect_err(|_| self.stop.store(true, Ordering::Relaxed))?;
        self.publish_position(is_whole, commands.unwrap_or(0));
        self.report(commands, (clock.now().mono_us - began_us) / 1000);
        self.saves.set_loading(false);
        Ok(())
    }

    /// Replays an AOF's commands after its base and returns their number; `None` for a plain snapshot.
    fn replay(&mut self) -> Result<Option<u64>, String> {
        let Some(replay) = &self.replay else { return Ok(None) };
        let (commands, mark) = replay.run(&self.keys, Some(&self.path))?;
        self.mark = mark.or(self.mark);
        replay.settle();
        Ok(Some(commands))
    }

    /// The last step of startup before clients are served. `is_exact` means that memory holds exactly the files' data.
    fn finish_start(&self, is_exact: bool) -> Result<(), String> {
        let Some(start) = &self.start else { return Ok(()) };
        if is_exact && !start.plan.skips_keys {
            start.replica_role.set_restored(start.position.clone());
        }
        // Also on a replica, whose primary may send no dictionaries.
        start.dictionaries.lead();
        start.plan.finish()
    }

    /// Tells a cluster node how far its data goes.
    fn publish_position(&self, is_whole: bool, commands: u64) {
        let Some(clustering) = self.start.as_ref().and_then(|start| start.clustering.as_ref()) else { return };
        let has_data = self.bytes + commands > 0 || self.mark.is_some();
        let unknown =
            Mark { position: if has_data { Position::UNKNOWN } else { Position::default() }, is_complete: false };
        let Mark { position, is_complete } = self.mark.filter(|_| is_whole).unwrap_or(unknown);
        clustering.copy().note_loaded(position, &self.ends, is_complete);
        if !has_data {
            clustering.set_has_copy(false);
        }
    }

    /// Keys that were evicted during the load.
    fn evicted(&self) -> u64 {
        self.distributor.report.evicted.load(Ordering::Relaxed)
    }

    /// True if memory holds nearly all of the file. A cache that was saved when full may evict a few keys.
    fn has_loaded_all(&self) -> bool {
        self.skipped == 0
            && self.evicted() <= self.distributor.report.stored.load(Ordering::Relaxed) / EVICTED_SHARE_MAX
    }

    fn skips_keys(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.plan.skips_keys)
    }

    /// Logs the result of the load and records it for INFO.
    fn report(&self, commands: Option<u64>, took_ms: u64) {
        if self.skips_keys() {
            return tracing::info!("loaded 0 keys, and the functions, in {took_ms} ms from {}", self.path.display());
        }
        let report = &self.distributor.report;
        let [stored, expired] = [&report.stored, &report.expired].map(|count| count.load(Ordering::Relaxed));
        let evicted = self.evicted();
        let stored = stored.saturating_sub(evicted);
        self.saves.note_load(|load| (load.keys, load.expired_keys) = (stored, expired));
        let (bytes, path) = (human_bytes(self.bytes), self.path.display());
        match commands {
            Some(commands) => {
                let keys = self.saves.stats().load.keys_after_replay;
                tracing::info!(
                    "loaded {keys} keys in {took_ms} ms from the append-only file {path}: {stored} from the base file, \
                     then {commands} commands"
                );
            }
            None => tracing::info!("loaded {stored} keys, {bytes}, in {took_ms} ms from {path}; {expired} had expired"),
        }
        let excess_bytes = self.saves.stats().load.excess_bytes;
        if commands.is_some() && excess_bytes > 0 {
            tracing::warn!(
                "the loaded keys exceed maxmemory by {}: some are evicted now, from the append-only file too; \
                 raise maxmemory to keep them",
                human_bytes(excess_bytes)
            );
        }
        let skipped_ssd_keys = self.saves.stats().load.skipped_ssd_keys;
        if skipped_ssd_keys > 0 {
            tracing::warn!(
                "up to {skipped_ssd_keys} keys of the append-only file were on an SSD tier, and are dropped because \
                 l2-path is not set"
            );
        } else if evicted > 0 {
            tracing::warn!("{evicted} more keys of {path} were evicted during the load; raise maxmemory to keep them");
        }
        if self.skipped > 0 {
            tracing::warn!("{} module values were skipped", self.skipped);
        }
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn read(&mut self, clock: &mut HostClock) -> Result<(), String> {
        let path = self.path.clone();
        let fix =
            "restore it from a backup, move it away to start empty, or load the readable part with --load-damaged yes";
        let began_s = clock.now().unix_ms / 1000;
        let bytes = self.bytes;
        self.saves.note_load(|load| (load.began_s, load.bytes) = (began_s, bytes));
        let Some(source) = self.source.take() else { return Ok(()) };
        let is_plain = matches!(source, sealed::Opened::Plain(_));
        let mut parts = FileParser::new(source).map_err(|error| format!("{} {error}; {fix}", path.display()))?;
        let (mut database, mut logged_s) = (0, began_s);
        for count in 1u64.. {
            let part = self
                .distributor
                .next_part(&mut parts)
                .map_err(|error| format!("{} {error}, {}; {fix}", path.display(), parts.location()))?;
            match part {
                None => {
                    if let Some(start) = self.start.as_mut().filter(|_| self.replay.is_none()) {
                        start.position =
                            replica_position::snapshot_position(|name| parts.aux_field(name).map(<[u8]>::to_vec));
                    }
                    self.ends = Position::parse_all(parts.aux_field(shard_position::AUX_FIELD).unwrap_or_default());
                    self.mark = self.ends.pop().map(|position| Mark { position, is_complete: false });
                    if is_plain {
                        self.find_commands(parts.position());
                    }
                    return Ok(());
                }
                Some(FileEntry::Database(number)) => {
                    database = usize::try_from(number).unwrap_or(usize::MAX);
                    if database >= DATABASE_COUNT {
                        return Err(format!(
                            "{} has keys of database {number}, but only databases 0 to {} exist; {fix}",
                            path.display(),
                            DATABASE_COUNT - 1
                        ));
                    }
                }
                Some(FileEntry::Library(code)) => self.distributor.library(code),
                Some(FileEntry::Index { database, definition }) => self.distributor.index(database, &definition),
                // The SSD tier's own dictionaries are newer.
                Some(FileEntry::Dictionaries(_)) if self.skips_keys() => {}
                Some(FileEntry::Dictionaries(update)) => self.distributor.dictionaries(&update),
                Some(FileEntry::Item { key, expires_at_ms, notes, value }) => {
                    let is_skipped =
                        |start: &Start| start.plan.skips(database, notes.is_on_ssd, || clock.now().unix_ms);
                    // Mark a skipped key as expired: the core then drops it, along with any chunks of its value that it
                    // has received.
                    let expires_at_ms =
                        if self.start.as_ref().is_some_and(is_skipped) { Some(0) } else { expires_at_ms };
                    self.distributor.item(database, key, expires_at_ms, notes, value);
                }
                Some(FileEntry::Module { key, name }) => self.skip_module_value(key.as_deref(), &name)?,
            }
            if self.is_stopped() {
                return Ok(());
            }
            if count % PROGRESS_EVERY_ENTRIES == 0 {
                self.report_progress(parts.position(), clock.now().unix_ms / 1000, &mut logged_s);
            }
        }
        Ok(())
    }

    /// Adds the rest of the base file, from byte `at`, to the replay. In an AOF from before Redis 7, commands follow
    /// the snapshot in the same file.
    fn find_commands(&mut self, at: u64) {
        if let Some(replay) = &mut self.replay
            && at < self.bytes
        {
            replay.files.insert(0, (self.path.clone(), at));
        }
    }

    /// Records the progress for INFO, and logs it at intervals.
    fn report_progress(&self, loaded_bytes: u64, now_s: u64, logged_s: &mut u64) {
        self.saves.note_load(|load| load.loaded_bytes = loaded_bytes);
        if now_s >= *logged_s + LOG_EVERY_S {
            *logged_s = now_s;
            let percent = loaded_bytes * 100 / self.bytes.max(1);
            let keys = self.distributor.report.stored.load(Ordering::Relaxed);
            tracing::info!("loading {}: {percent} %, {keys} keys so far", self.path.display());
        }
    }

    fn skip_module_value(&mut self, key: Option<&[u8]>, name: &str) -> Result<(), String> {
        if key.is_none() && name == cache::rdb::SEARCH_MODULE {
            let path = self.path.display();
            tracing::warn!("{path} may have search indexes of Redis, which are not loaded; run FT.CREATE again");
        }
        // A module's own metadata is not user data.
        let Some(key) = key else { return Ok(()) };
        let key = String::from_utf8_lossy(key).escape_debug().to_string();
        if self.module_values == ModuleValues::Refuse {
            return Err(format!(
                "{} has a value of the module type {name}, in key \"{key}\", which Pinion cannot read; \
                 --module-values skip ignores such values",
                self.path.display()
            ));
        }
        if self.skipped < MODULES_NAMED_MAX {
            tracing::warn!("skipped key \"{key}\", a value of the module type {name}");
        }
        self.skipped += 1;
        Ok(())
    }

    /// Fails if the cores could not store everything.
    fn check_cores(&self) -> Result<(), String> {
        let fix = "restore it from a backup, or continue without that data with --load-damaged yes";
        self.distributor.take_error().map_or(Ok(()), |error| Err(format!("{}: {error}; {fix}", self.path.display())))
    }

    /// Fails on a load error unless `load-damaged` is set. Preserves a file that was not fully loaded, since the next
    /// save or rewrite would replace it.
    fn keep_if_incomplete(&self, result: Result<(), String>) -> Result<(), String> {
        let suffix = match result {
            // Only the functions were loaded. The file needs no copy here, because the next save preserves it.
            _ if self.skips_keys() => {
                result.err().into_iter().for_each(|error| tracing::warn!("functions may be missing: {error}"));
                return Ok(());
            }
            Err(error) if !self.load_damaged => return Err(error),
            Err(error) => {
                tracing::error!("{error}. The server continues with the data that was read");
                "damaged"
            }
            Ok(()) if self.skipped > 0 && self.replay.is_some() => "kept",
            Ok(()) => {
                if let Some(start) = self.start.as_ref().filter(|_| self.has_loaded_all() && self.replay.is_none()) {
                    start.files.note_current_snapshot();
                }
                return Ok(());
            }
        };
        let name = self.path.display();
        let kept = match &self.replay {
            // The manifest lists the base until the next rewrite, so link the file instead of renaming it.
            Some(replay) => {
                replay.primary_role.request_rewrite();
                keep::link(&self.path, suffix)
            }
            None => keep::move_aside(&self.path, suffix),
        };
        match kept {
            Ok(kept) => tracing::warn!("{name} is kept as {}", kept.display()),
            // Not fatal: a save does not replace a snapshot that it cannot preserve.
            Err(error) if self.replay.is_none() => tracing::error!("cannot rename {name}: {error}"),
            Err(error) => return Err(format!("cannot keep a copy of {name}: {error}; free space in its directory")),
        }
        Ok(())
    }
}

/// The most skipped module keys that are logged by name.
const MODULES_NAMED_MAX: u64 = 20;
