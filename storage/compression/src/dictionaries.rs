//! The state that the cores and the trainer share, and the file that keeps its dictionaries for the SSD tier.
//!
//! ```text
//!   "PINDICT1" | for each, current last: length, u32 | family | length, u32 | content | ... | XXH3 of all that, u64
//! ```

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Waker;

use xxhash_rust::xxh3::xxh3_64;

use crate::dictionary::{Dictionary, LEVEL};
use crate::samples::Bins;
use crate::updates::Sent;

const MAGIC: &[u8] = b"PINDICT1";

/// The settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Values are compressed. Those that already are stay readable without it.
    pub is_on: bool,
    /// Keys with these prefixes are neither sampled nor compressed.
    pub excluded: Vec<String>,
    /// `maxmemory`, from which the bounds follow.
    pub memory_bytes: usize,
}

/// A family that the trainer has examined.
#[derive(Clone)]
pub(crate) struct Family {
    pub prefix: Box<[u8]>,
    /// `None` if it does not compress, or there is no room for its dictionary.
    pub dictionary: Option<Arc<Dictionary>>,
    /// What the dictionary achieved when the family was last trained.
    pub ratio: f64,
}

impl Family {
    pub fn id(&self) -> Option<u32> {
        self.dictionary.as_ref().map(|it| it.id())
    }
}

/// What a compressor needs to know. It is replaced, never changed.
#[derive(Clone, Default)]
pub(crate) struct Catalog {
    pub options: Options,
    /// Sorted by prefix.
    pub families: Vec<Family>,
    /// A replaced dictionary whose memory is needed, so its values should be compressed again.
    pub retired: Option<u32>,
    /// Grows whenever stored values may have become compressible.
    pub round: u64,
    /// The calls of `Dictionaries::flush`.
    pub flush_count: u64,
    /// The dictionaries at the last of them. A snapshot may still hold some, but no stored value does.
    pub flushed: Vec<Weak<Dictionary>>,
    /// The dictionaries that updates have replaced, oldest first.
    pub replaced: Vec<Weak<Dictionary>>,
    /// The dictionaries that updates have added.
    pub adopted_count: u64,
    /// Grows when this server's followers need all its families again.
    pub lead_count: u64,
}

impl Catalog {
    #[inline]
    pub fn family(&self, prefix: &[u8]) -> Option<&Family> {
        self.families.binary_search_by(|it| (*it.prefix).cmp(prefix)).ok().map(|at| &self.families[at])
    }

    pub fn is_flushed(&self, dictionary: &Arc<Dictionary>) -> bool {
        self.flushed.iter().any(|it| it.as_ptr() == Arc::as_ptr(dictionary))
    }

    pub fn set(&mut self, family: Family) {
        self.families.retain(|it| it.prefix != family.prefix);
        self.families.insert(self.families.partition_point(|it| it.prefix < family.prefix), family);
    }
}

#[derive(Default)]
pub(crate) struct Shared {
    /// Counts the changes of `catalog`.
    pub version: AtomicU64,
    catalog: Mutex<Arc<Catalog>>,
    /// Oldest first.
    all: Mutex<Vec<Weak<Dictionary>>>,
    held_bytes: AtomicUsize,
    pub bins: Mutex<Bins>,
    /// Complete samples wait for the trainer, or it is working on them.
    pub is_due: AtomicBool,
    pub is_following: AtomicBool,
    pub adopting: Mutex<()>,
    /// The state of the replication stream and the AOF, and the `version` that they are known to have all of.
    pub sent: Mutex<Sent>,
    pub sent_version: AtomicU64,
    watcher: OnceLock<Waker>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A handle to the dictionaries of a server.
#[derive(Clone, Default)]
pub struct Dictionaries(pub(crate) Arc<Shared>);

impl fmt::Debug for Dictionaries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.all().fmt(f)
    }
}

impl Dictionaries {
    /// Has `watcher` woken when `is_on`, `is_training_due` or `file_version` changes.
    pub fn watch(&self, watcher: Waker) {
        self.0.watcher.get_or_init(|| watcher);
    }

    pub(crate) fn notify(&self) {
        self.0.watcher.get().into_iter().for_each(Waker::wake_by_ref);
    }

    /// Applies the settings. Returns true if compression is on, or has been.
    pub fn configure(&self, options: Options) -> bool {
        let before = self.catalog();
        let is_used = options.is_on || before.round > 0;
        if is_used && options != before.options {
            *lock(&self.0.bins) = Bins::default();
            // Updates are ignored while compression is off, so it could not follow on from there.
            self.0.is_following.fetch_and(options.is_on, Ordering::Relaxed);
            self.publish(|catalog| (catalog.options, catalog.round) = (options, catalog.round + 1));
            self.notify();
        }
        is_used
    }

    /// Gives up all dictionaries and samples, which consist of parts of values. Call it when all values are gone.
    pub fn flush(&self) {
        if self.0.version.load(Ordering::Acquire) == 0 {
            return;
        }
        let (flushed, mut bins) = (self.all().iter().map(Arc::downgrade).collect(), lock(&self.0.bins));
        *bins = Bins::default();
        self.publish(|it| (it.families, it.flushed, it.flush_count) = (Vec::new(), flushed, it.flush_count + 1));
        drop(bins);
        self.lead();
        self.notify();
    }

    /// Changes when a flush or an update has outdated the file.
    pub fn file_version(&self) -> u64 {
        let catalog = self.catalog();
        catalog.flush_count + catalog.adopted_count
    }

    /// The calls of `flush`.
    pub fn flush_count(&self) -> u64 {
        self.catalog().flush_count
    }

    /// Whether values are being compressed.
    pub fn is_on(&self) -> bool {
        self.catalog().options.is_on
    }

    /// The dictionary with this ID, if anything still holds it.
    pub fn find(&self, id: u32) -> Option<Arc<Dictionary>> {
        self.all().into_iter().find(|it| it.id() == id)
    }

    /// All dictionaries, oldest first.
    pub fn all(&self) -> Vec<Arc<Dictionary>> {
        let all = Vec::from_iter(lock(&self.0.all).iter().filter_map(Weak::upgrade));
        self.0.held_bytes.store(all.iter().map(|it| it.held_bytes()).sum(), Ordering::Relaxed);
        all
    }

    /// Their memory when they were last listed.
    pub fn held_bytes(&self) -> usize {
        self.0.held_bytes.load(Ordering::Relaxed)
    }

    /// Encodes all dictionaries since the last flush.
    pub fn to_file(&self) -> Vec<u8> {
        let (mut file, catalog) = (MAGIC.to_vec(), self.catalog());
        let mut all = self.all();
        all.sort_by_key(|it| catalog.family(&it.family).and_then(Family::id) == Some(it.id()));
        for part in all.iter().filter(|it| !catalog.is_flushed(it)).flat_map(|it| [&it.family, &it.content]) {
            file.extend((part.len() as u32).to_le_bytes());
            file.extend_from_slice(part);
        }
        file.extend(xxh3_64(&file).to_le_bytes());
        file
    }

    /// Adds the dictionaries of a file, which last while the caller or a value holds them; `None` if it is damaged.
    pub fn load(&self, file: &[u8]) -> Option<Vec<Arc<Dictionary>>> {
        let (content, _) = file.split_last_chunk().filter(|(content, sum)| xxh3_64(content).to_le_bytes() == **sum)?;
        let (mut rest, mut loaded) = (content.strip_prefix(MAGIC)?, Vec::new());
        let mut next = || {
            let length = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
            rest.split_off(..length as usize)
        };
        while let Some((prefix, content)) = next().zip(next()) {
            loaded.push(self.register(Dictionary::new(prefix, content.to_vec(), LEVEL)?)?);
            // Its ratio is unknown, so the first samples are compared with a new dictionary.
            self.publish(|it| {
                it.set(Family { prefix: prefix.into(), dictionary: loaded.last().cloned(), ratio: f64::MAX })
            });
        }
        Some(loaded)
    }

    /// `None` if another dictionary has its ID.
    pub(crate) fn register(&self, dictionary: Dictionary) -> Option<Arc<Dictionary>> {
        let dictionary = self.find(dictionary.id()).is_none().then(|| Arc::new(dictionary))?;
        let mut all = lock(&self.0.all);
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&dictionary));
        self.0.held_bytes.fetch_add(dictionary.held_bytes(), Ordering::Relaxed);
        Some(dictionary)
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&lock(&self.0.catalog))
    }

    pub(crate) fn publish(&self, change: impl FnOnce(&mut Catalog)) {
        change(Arc::make_mut(&mut lock(&self.0.catalog)));
        self.0.version.fetch_add(1, Ordering::Release);
    }
}

/// Decompresses values of any dictionary that something else holds, and takes a lock only for one that is new to it.
#[derive(Default)]
pub struct Decompressor {
    /// The server's dictionaries.
    pub dictionaries: Dictionaries,
    known: Vec<(u32, Weak<Dictionary>)>,
}

impl Decompressor {
    /// The plain value; `None` if it is damaged, or its dictionary is gone.
    pub fn decompress(&mut self, compressed: &[u8]) -> Option<Vec<u8>> {
        let id = crate::id_of(compressed);
        let known = self.known.iter().find(|(known, _)| *known == id).and_then(|(_, it)| it.upgrade());
        if known.is_none() {
            self.known = self.dictionaries.all().iter().map(|it| (it.id(), Arc::downgrade(it))).collect();
        }
        known.or_else(|| self.dictionaries.find(id))?.decompress(compressed)
    }
}
