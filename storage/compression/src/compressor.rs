//! A shard's view of the dictionaries. It compresses values, and passes some of them to the trainer.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use crate::dictionaries::Catalog;
use crate::{Dictionaries, Dictionary, family_of};

/// One in this many written values is sampled: of a family with a dictionary, and of one without.
const SAMPLED_EVERY: [u32; 2] = [31, 251];
/// A family's samples take `maxmemory` divided by this, within `SAMPLE_BYTES`.
const SAMPLE_DIVISOR: usize = 256;
const SAMPLE_BYTES: [usize; 2] = [256 << 10, 1 << 20];
/// The most replaced dictionaries that are tried on one stored value.
const REPLACED_TRIED_MAX: usize = 3;

/// Compresses the values of one shard.
pub struct Compressor {
    dictionaries: Dictionaries,
    catalog: Arc<Catalog>,
    version: u64,
    write_count: u32,
    /// While it is set, this dictionary takes the place of every family's.
    pub chosen: Option<Arc<Dictionary>>,
}

impl Compressor {
    /// It compresses nothing before the first `refresh`.
    pub fn new(dictionaries: Dictionaries) -> Compressor {
        Compressor { dictionaries, catalog: Arc::default(), version: 0, write_count: 0, chosen: None }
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
        has_dictionary == Some(true) || self.chosen.is_some()
    }

    /// Compresses a value that `offer` has accepted. Returns false if it should stay plain.
    pub fn compress(&self, key: &[u8], value: &[u8], into: &mut Vec<u8>) -> bool {
        let dictionary = self.chosen.as_ref().or_else(|| self.catalog.family(family_of(key))?.dictionary.as_ref());
        crate::VALUE_BYTES.contains(&value.len()) && dictionary.is_some_and(|it| it.compress(value, into))
    }

    /// Like `compress`, for a value that was stored earlier, and returns the dictionary. Updates can arrive faster than
    /// stored values are compressed, so a dictionary that they have replaced may suit the value better.
    pub fn compress_stored(&self, key: &[u8], value: &[u8], into: &mut Vec<u8>) -> Option<Arc<Dictionary>> {
        let current = self.catalog.family(family_of(key))?.dictionary.as_ref()?;
        let (mut best, mut other) = (self.compress(key, value, into).then(|| Arc::clone(current)), Vec::new());
        let is_usable = |it: &Arc<Dictionary>| it.family == current.family && self.catalog.retired != Some(it.id());
        let replaced = self.catalog.replaced.iter().rev().filter_map(Weak::upgrade).filter(is_usable);
        for dictionary in replaced.take(REPLACED_TRIED_MAX) {
            if dictionary.compress(value, &mut other) && (best.is_none() || other.len() < into.len()) {
                std::mem::swap(into, &mut other);
                best = Some(dictionary);
            }
        }
        best
    }

    #[cold]
    fn sample(&self, key: &[u8], value: &[u8], is_new: bool) {
        if self.dictionaries.is_following() {
            return;
        }
        let bytes_max = (self.catalog.options.memory_bytes / SAMPLE_DIVISOR).clamp(SAMPLE_BYTES[0], SAMPLE_BYTES[1]);
        if self.dictionaries.0.bins.try_lock().is_ok_and(|mut bins| bins.add(family_of(key), is_new, value, bytes_max))
        {
            self.dictionaries.0.is_due.store(true, Ordering::Release);
            self.dictionaries.notify();
        }
    }
}
