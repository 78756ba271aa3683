//! Distributes the keys of a snapshot or full sync to the cores that own them.
//!
//! ```text
//!   file entries --> one batch per core --bounded queue--> that core's reactor
//! ```

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};

use cache::rdb::{FileEntry, FileError, FileParser};
use cache::{CoreId, Routing};
use environment::{Environment, FOREVER};
use reactor::{LoadReport, Loaded, SlotOwners, SnapshotInput};

/// Bytes of keys and values sent to a core at once.
const BATCH_BYTES: usize = 64 * 1024;
/// The capacity of each core's queue, in batches.
const BATCHES_MAX: usize = 16;
/// An item's overhead besides key and value.
const ITEM_BYTES: usize = 64;

/// Maps a key to the core that owns it.
type CoreOf = Box<dyn Fn(&[u8]) -> CoreId + Send>;

/// The sending end of a load.
pub struct Distributor {
    core_of: CoreOf,
    queues: Vec<SyncSender<Vec<Loaded>>>,
    batches: Vec<(Vec<Loaded>, usize)>,
    /// The results that the cores report.
    pub report: Arc<LoadReport>,
}

impl Distributor {
    /// Creates a distributor and the receiving end for each core.
    pub fn new(environment: Environment, core_count: usize, core_of: CoreOf) -> (Distributor, Vec<SnapshotInput>) {
        let report = Arc::new(LoadReport { environment, ..LoadReport::default() });
        let (queues, intakes) = (0..core_count)
            .map(|_| {
                let (queue, batches) = mpsc::sync_channel(BATCHES_MAX);
                (queue, SnapshotInput::new(batches, Arc::clone(&report)))
            })
            .unzip();
        let batches = (0..core_count).map(|_| (Vec::new(), 0)).collect();
        (Distributor { core_of, queues, batches, report }, intakes)
    }

    /// Like `new`, with the owners given by slot range.
    pub fn for_owners(
        environment: Environment,
        core_count: usize,
        routing: Routing,
        owners: SlotOwners,
    ) -> (Distributor, Vec<SnapshotInput>) {
        let core_of = move |key: &[u8]| {
            let slot = routing.place(key).slot;
            owners.iter().find(|(slots, _)| slots.contains(&slot)).map_or(CoreId(0), |(_, core)| *core)
        };
        Distributor::new(environment, core_count, Box::new(core_of))
    }

    /// Reads the next entry of a file. For a large value, all chunks but the last are sent to its core during the read;
    /// the caller must pass the returned entry to `item`, which sends the last chunk.
    ///
    /// # Errors
    /// Any error of the parser.
    pub fn next_part<R: Read>(&mut self, parts: &mut FileParser<R>) -> Result<Option<FileEntry>, FileError> {
        self.next_part_if(parts, |_| true)
    }

    /// Like `next_part`, but drops the chunks of unwanted keys. The caller must drop their entries too.
    ///
    /// # Errors
    /// Any error of the parser.
    pub fn next_part_if<R: Read>(
        &mut self,
        parts: &mut FileParser<R>,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<FileEntry>, FileError> {
        parts.next_in_chunks(&mut |key, chunk| {
            if is_wanted(key) {
                let (core, bytes) = ((self.core_of)(key), chunk.len());
                self.send(core, Loaded::Chunk(chunk), bytes);
            }
        })
    }

    /// Sends a key with its value.
    pub fn item(
        &mut self,
        database: usize,
        key: Vec<u8>,
        expires_at_ms: Option<u64>,
        notes: cache::rdb::KeyAux,
        value: Vec<u8>,
    ) {
        let (core, bytes) = ((self.core_of)(&key), key.len() + value.len());
        self.send(core, Loaded::Item { database, key, expires_at_ms, notes, value }, bytes);
    }

    /// Sends a function library.
    pub fn library(&mut self, code: Vec<u8>) {
        self.send(CoreId(0), Loaded::Library(code), 0);
    }

    /// Sends an index. One that this version cannot read counts as an error of the load.
    pub fn index(&mut self, database: usize, definition: &[u8]) {
        match cache::load_index(definition) {
            Ok(index) => (0..self.queues.len()).for_each(|core| {
                self.send(CoreId(core as _), Loaded::Index(database, Arc::clone(&index)), definition.len());
            }),
            Err(why) => {
                let mut error = self.report.error.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                error.get_or_insert(format!("a search index cannot be loaded: {why}"));
            }
        }
    }

    /// Sends an update of the compression dictionaries.
    pub fn dictionaries(&mut self, update: &[u8]) {
        let update = Arc::<[u8]>::from(update);
        for core in 0..self.queues.len() {
            self.send(CoreId(core as _), Loaded::Dictionaries(Arc::clone(&update)), update.len());
        }
    }

    fn send(&mut self, core: CoreId, loaded: Loaded, bytes: usize) {
        let (batch, batch_bytes) = &mut self.batches[core.index()];
        batch.push(loaded);
        *batch_bytes += bytes + ITEM_BYTES;
        if *batch_bytes >= BATCH_BYTES {
            // An oversized batch is followed by empty ones, one queue entry per `BATCH_BYTES`, so that the queue's
            // capacity also bounds its size in bytes.
            for _ in 0..(std::mem::take(batch_bytes) / BATCH_BYTES).min(BATCHES_MAX + 1) {
                self.report.environment.send(&self.queues[core.index()], std::mem::take(batch));
            }
        }
    }

    /// Flushes all batches, and waits until the cores have stored everything. False if the server stops first.
    pub fn finish(&mut self, has_stopped: impl Fn() -> bool) -> bool {
        for ((batch, _), queue) in self.batches.iter_mut().zip(&self.queues) {
            self.report.environment.send(queue, std::mem::take(batch));
        }
        self.queues.clear();
        let is_done = || self.report.done.load(std::sync::atomic::Ordering::Acquire) >= self.batches.len();
        self.report.environment.wait_until(FOREVER, || is_done() || has_stopped());
        is_done()
    }

    /// An error message if the cores could not store everything.
    pub fn take_error(&self) -> Option<String> {
        if let Some(fault) = self.report.error.lock().ok().and_then(|mut fault| fault.take()) {
            return Some(fault);
        }
        let homeless = self.report.no_room.load(std::sync::atomic::Ordering::Relaxed);
        (homeless > 0).then(|| {
            format!(
                "this host has no room for {homeless} keys; set a maxmemory-policy that evicts, or use a larger host"
            )
        })
    }
}
