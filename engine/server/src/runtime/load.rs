//! Load: reads a snapshot's file at the start, and deals its keys out to the cores.
//!
//! Until all is there clients are answered `-LOADING`. What cannot be read ends the server, unless it is told to go on.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cache::rdb::{Part, Parts};
use cache::{CoreId, DATABASE_COUNT, Routing, SLOT_COUNT, Saves, first_owner};

use crate::pace::clock::{Clock, HostClock};
use crate::reactor::load::Intake;
use crate::runtime::aof::Replay;
use crate::runtime::deal::Dealer;
use crate::runtime::notify;
use crate::runtime::saves;
use crate::runtime::sealed::{self, SnapshotSource};
use crate::settings::{ModuleValues, Settings, binary};

/// How often the log says how far it is, in seconds.
const TELL_EVERY_S: u64 = 5;
const TELL_EVERY_PARTS: u64 = 4096;
/// How long it sleeps between two looks at the cores.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// A dealer, and what each core is given.
pub type Dealt = (Dealer, Vec<Intake>);

/// Where a shard is when the server starts.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// From keys to places.
    pub routing: Routing,
    /// Shards of all cores.
    pub shard_count: usize,
    /// Cores.
    pub core_count: usize,
}

impl Layout {
    /// Whatever takes keys to their cores.
    pub fn dealer(self) -> Dealt {
        Dealer::new(self.core_count, Box::new(move |key| self.core_of(key)))
    }

    fn core_of(self, key: &[u8]) -> CoreId {
        let slot = usize::from(self.routing.place(key).slot);
        first_owner(slot * self.shard_count / usize::from(SLOT_COUNT), self.shard_count, self.core_count)
    }
}

/// Reads a file while the cores run.
pub struct Loader {
    path: PathBuf,
    source: Option<SnapshotSource>,
    bytes: u64,
    saves: Saves,
    stop: Arc<AtomicBool>,
    module_values: ModuleValues,
    load_damaged: bool,
    dealer: Dealer,
    skipped: u64,
    /// Of an append-only file: what comes behind.
    replay: Option<Replay>,
}

/// Opens the file of the last snapshot, if the settings want it read and it is there: a loader, and the end of each
/// core.
///
/// # Errors
/// One line: it is there and cannot be read.
pub fn open(
    settings: &Settings,
    layout: Layout,
    saves: &Saves,
    stop: &Arc<AtomicBool>,
) -> Result<Option<(Loader, Vec<Intake>)>, String> {
    if settings.save.is_empty() {
        return Ok(None);
    }
    let path = settings.dir.join(&settings.dbfilename);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file,
    };
    let keys = saves::keys(settings)?;
    let opened = file.and_then(|file| Ok((file.metadata()?.len(), sealed::open(file, &keys)?)));
    let (bytes, source) = opened.map_err(|error| unreadable(&path, &error))?;
    let opened = Opened { path, source: Some(source), bytes };
    Ok(Some(loader(settings, layout.dealer(), (saves, stop), opened, None)))
}

/// The same for the base of an append-only file, if there is one, and the commands behind it.
///
/// # Errors
/// One line: it cannot be read.
pub fn open_base(
    settings: &Settings,
    dealt: Dealt,
    common: (&Saves, &Arc<AtomicBool>),
    base: Option<PathBuf>,
    mut replay: Replay,
) -> Result<(Loader, Vec<Intake>), String> {
    let Some(path) = base else {
        let opened = Opened { path: settings.dir.clone(), source: None, bytes: 0 };
        return Ok(loader(settings, dealt, common, opened, Some(replay)));
    };
    let opened = File::open(&path).and_then(|mut file| {
        let mut beginning = Vec::new();
        (&mut file).take(MAGIC.len() as u64).read_to_end(&mut beginning)?;
        file.rewind()?;
        Ok((file.metadata()?.len(), beginning == MAGIC, sealed::open(file, &[])?))
    });
    let (bytes, is_snapshot, source) = opened.map_err(|error| unreadable(&path, &error))?;
    if !is_snapshot {
        // It is one of commands alone.
        replay.files.insert(0, (path.clone(), 0));
    }
    let opened = Opened { path, source: is_snapshot.then_some(source), bytes };
    Ok(loader(settings, dealt, common, opened, Some(replay)))
}

/// What every snapshot begins with.
const MAGIC: &[u8] = b"REDIS";

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}; mend that, or move the file away to start empty", path.display())
}

/// A file that is to be read.
struct Opened {
    path: PathBuf,
    source: Option<SnapshotSource>,
    bytes: u64,
}

fn loader(
    settings: &Settings,
    (dealer, intakes): Dealt,
    (saves, stop): (&Saves, &Arc<AtomicBool>),
    Opened { path, source, bytes }: Opened,
    replay: Option<Replay>,
) -> (Loader, Vec<Intake>) {
    saves.set_loading(true);
    let loader = Loader {
        path,
        source,
        bytes,
        saves: saves.clone(),
        stop: Arc::clone(stop),
        module_values: settings.module_values,
        load_damaged: settings.load_damaged,
        dealer,
        skipped: 0,
        replay,
    };
    (loader, intakes)
}

impl Loader {
    /// Reads the file and waits until the cores have all of it. After that clients are served.
    ///
    /// # Errors
    /// One line: what cannot be read and where, and what to do. The server is told to stop.
    pub fn run(mut self) -> Result<(), String> {
        let mut clock = HostClock::new();
        let began_us = clock.now().mono_us;
        let result = self.read(&mut clock);
        self.dealer.finish();
        while !self.dealer.is_done() && !self.is_stopped() {
            std::thread::sleep(LOOK_EVERY);
        }
        if self.is_stopped() {
            return Ok(());
        }
        if let Err(fault) = result.and_then(|()| self.find_fault()) {
            if !self.load_damaged {
                self.stop.store(true, Ordering::Relaxed);
                return Err(fault);
            }
            self.put_aside(&fault);
        }
        let [keys, expired_keys] =
            [&self.dealer.report.stored, &self.dealer.report.expired].map(|count| count.load(Ordering::Relaxed));
        self.saves.note_load(|load| (load.keys, load.expired_keys) = (keys, expired_keys));
        let replayed = self.replay();
        if self.is_stopped() {
            return Ok(());
        }
        if let Err(fault) = replayed {
            self.stop.store(true, Ordering::Relaxed);
            return Err(fault);
        }
        let took_ms = (clock.now().mono_us - began_us) / 1000;
        let (bytes, path) = (binary(self.bytes), self.path.display());
        tracing::info!("loaded {keys} keys, {bytes}, in {took_ms} ms from {path}; {expired_keys} had expired");
        if self.skipped > 0 {
            tracing::warn!("{} values of modules were left out", self.skipped);
        }
        self.saves.set_loading(false);
        notify::tell(notify::READY);
        Ok(())
    }

    /// Has the cores run what an append-only file has behind its base.
    fn replay(&self) -> Result<(), String> {
        let Some(replay) = &self.replay else { return Ok(()) };
        let commands = replay.run()?;
        replay.settle();
        tracing::info!("{commands} commands of the append-only file have run");
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn read(&mut self, clock: &mut HostClock) -> Result<(), String> {
        let path = self.path.clone();
        let mend =
            "restore it from a copy, move it away to start empty, or take what can be read with --load-damaged yes";
        let began_s = clock.now().unix_ms / 1000;
        let bytes = self.bytes;
        self.saves.note_load(|load| (load.began_s, load.bytes) = (began_s, bytes));
        let Some(source) = self.source.take() else { return Ok(()) };
        let mut parts = Parts::new(source).map_err(|fault| format!("{} {fault}; {mend}", path.display()))?;
        let (mut database, mut told_s) = (0, began_s);
        for count in 1u64.. {
            let part =
                parts.next().map_err(|fault| format!("{} {fault}, {}; {mend}", path.display(), parts.place()))?;
            match part {
                None => {
                    self.find_commands(parts.position());
                    return Ok(());
                }
                Some(Part::Database(number)) => {
                    database = usize::try_from(number).unwrap_or(usize::MAX);
                    if database >= DATABASE_COUNT {
                        return Err(format!(
                            "{} has keys of database {number}, and there are 0 to {} here; {mend}",
                            path.display(),
                            DATABASE_COUNT - 1
                        ));
                    }
                }
                Some(Part::Library(code)) => self.dealer.library(code),
                Some(Part::Item { key, expires_at_ms, notes, value }) => {
                    self.dealer.item(database, key, expires_at_ms, notes, value);
                }
                Some(Part::Module { key, name }) => self.meet_module(key.as_deref(), &name)?,
            }
            if self.is_stopped() {
                return Ok(());
            }
            if count % TELL_EVERY_PARTS == 0 {
                self.tell(parts.position(), clock.now().unix_ms / 1000, &mut told_s);
            }
        }
        Ok(())
    }

    /// In an append-only file of before Redis 7 commands come behind the snapshot.
    fn find_commands(&mut self, at: u64) {
        if let Some(replay) = &mut self.replay
            && at < self.bytes
        {
            replay.files.insert(0, (self.path.clone(), at));
        }
    }

    /// Says how far it is.
    fn tell(&self, loaded_bytes: u64, now_s: u64, told_s: &mut u64) {
        self.saves.note_load(|load| load.loaded_bytes = loaded_bytes);
        if now_s >= *told_s + TELL_EVERY_S {
            *told_s = now_s;
            let percent = loaded_bytes * 100 / self.bytes.max(1);
            let keys = self.dealer.report.stored.load(Ordering::Relaxed);
            tracing::info!("loading {}: {percent} %, {keys} keys so far", self.path.display());
        }
    }

    fn meet_module(&mut self, key: Option<&[u8]>, name: &str) -> Result<(), String> {
        // What a module keeps for itself is no data of anybody.
        let Some(key) = key else { return Ok(()) };
        let key = String::from_utf8_lossy(key).escape_debug().to_string();
        if self.module_values == ModuleValues::Refuse {
            return Err(format!(
                "{} has a value of the module type {name}, in key \"{key}\", and there are no modules here; \
                 --module-values skip leaves such values out",
                self.path.display()
            ));
        }
        if self.skipped < MODULES_NAMED_MAX {
            tracing::warn!("left out: key \"{key}\", a value of the module type {name}");
        }
        self.skipped += 1;
        Ok(())
    }

    /// What the cores could not take over.
    fn find_fault(&self) -> Result<(), String> {
        let mend = "restore it from a copy, or go on without that with --load-damaged yes";
        self.dealer.fault().map_or(Ok(()), |fault| Err(format!("{}: {fault}; {mend}", self.path.display())))
    }

    /// Keeps a file of which not all was read from being written over.
    fn put_aside(&self, fault: &str) {
        let name = format!("{}.damaged", self.path.display());
        tracing::error!("{fault}. The server goes on with what was read");
        let kept = match &self.replay {
            // Its manifest names it until there is another one.
            Some(replay) => {
                replay.feeding.ask_rewrite();
                fs::copy(&self.path, &name).map(drop)
            }
            None => fs::rename(&self.path, Path::new(&name)),
        };
        match kept {
            Ok(()) => tracing::warn!("the file is kept as {name}"),
            Err(error) => tracing::error!("cannot keep it as {name}: {error}; the next snapshot takes its place"),
        }
    }
}

/// Keys with values of modules that the log names.
const MODULES_NAMED_MAX: u64 = 20;
