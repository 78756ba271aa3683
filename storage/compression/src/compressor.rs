//! A shard's view of the dictionaries. It compresses values, and passes some of them to the trainer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::dictionaries::Catalog;
use crate::{Dictionaries, Dictionary, family_of};

/// One in this many written values is sampled: of a family with a dictionary, and of one without.
const SAMPLED_EVERY: [u32; 2] = [31, 251];
/// A family's samples take `maxmemory` divided by this, within `SAMPLE_BYTES`.
const SAMPLE_DIVISOR: usize = 256;
const SAMPLE_BYTES: [usize; 2] = [256 << 10, 1 << 20];

/// Compresses the values of one shard.
pub struct Compressor {
    dictionaries: Dictionaries,
    catalog: Arc<Catalog>,
    version: u64,
    write_count: u32,
}

impl Compressor {
    /// It compresses nothing before the first `refresh`.
    pub fn new(dictionaries: Dictionaries) -> Compressor {
        Compressor { dictionaries, catalog: Arc::default(), version: 0, write_count: 0 }
    }

    /// The server's dictionaries.
    pub fn dictionaries(&self) -> &Dictionaries {
        &self.dictionaries
    }

    /// Follows the settings and the trainer. Returns true if stored values may have become compressible.
    #[inline]
    pub fn refresh(&mut self) -> bool {
        let version = self.dictionaries.0.version.load(Ordering::Acquire);
        std::mem::replace(&mut self.version, version) != version
            && std::mem::replace(&mut self.catalog, self.dictionaries.catalog()).round != self.catalog.round
            && self.catalog.options.is_on
    }

    /// True if a value should be compressed again, so that its dictionary can be freed.
    pub fn is_retired(&self, compressed: &[u8]) -> bool {
        self.catalog.retired == Some(crate::id_of(compressed))
    }

    /// True if new values of its family no longer use this dictionary.
    pub fn is_replaced(&self, dictionary: &Dictionary) -> bool {
        let current = self.catalog.family(&dictionary.family).and_then(|family| family.dictionary.as_ref());
        current.is_none_or(|it| it.id() != dictionary.id())
    }

    /// May take a value as a sample. Returns true if there is a dictionary for it. Only writes renew dictionaries.
    #[inline]
    pub fn offer(&mut self, key: &[u8], value: &[u8], is_write: bool) -> bool {
        let options = &self.catalog.options;
        if !options.is_on || options.excluded.iter().any(|prefix| key.starts_with(prefix.as_bytes())) {
            return false;
        }
        let has_dictionary = self.catalog.family(family_of(key)).map(|family| family.dictionary.is_some());
        self.write_count = self.write_count.wrapping_add(is_write.into());
        if has_dictionary
            .is_none_or(|has| is_write && self.write_count.is_multiple_of(SAMPLED_EVERY[usize::from(!has)]))
        {
            self.sample(key, value, has_dictionary.is_none());
        }
        has_dictionary == Some(true)
    }

    /// Compresses a value that `offer` has accepted. Returns false if it should stay plain.
    pub fn compress(&self, key: &[u8], value: &[u8], into: &mut Vec<u8>) -> bool {
        let dictionary = self.catalog.family(family_of(key)).and_then(|family| family.dictionary.as_ref());
        crate::VALUE_BYTES.contains(&value.len()) && dictionary.is_some_and(|it| it.compress(value, into))
    }

    #[cold]
    fn sample(&self, key: &[u8], value: &[u8], is_new: bool) {
        let bytes_max = (self.catalog.options.memory_bytes / SAMPLE_DIVISOR).clamp(SAMPLE_BYTES[0], SAMPLE_BYTES[1]);
        if self.dictionaries.0.bins.try_lock().is_ok_and(|mut bins| bins.add(family_of(key), is_new, value, bytes_max))
        {
            self.dictionaries.0.is_due.store(true, Ordering::Release);
            self.dictionaries.notify();
        }
    }
}
