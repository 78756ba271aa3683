//! Decides which families get a dictionary, and when it is renewed. One call takes tens of milliseconds.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::dictionaries::{Family, lock};
use crate::{Dictionaries, Dictionary, Samples};

/// The dictionaries take at most `maxmemory` divided by this, unless there is only one.
const MEMORY_DIVISOR: usize = 32;
pub(crate) const DICTIONARIES_MAX: usize = 64;
pub(crate) const FAMILIES_MAX: usize = 256;
/// A family that compresses less is left alone.
const RATIO_MIN: f64 = 1.4;
/// A dictionary is trained again if its ratio has fallen by this factor, and replaced if the new one gains as much.
const RENEWAL_FACTOR: f64 = 1.1;

impl Dictionaries {
    /// True from when samples are complete until `take_samples` finds none.
    pub fn is_training_due(&self) -> bool {
        self.0.is_due.load(Ordering::Acquire)
    }

    /// The next samples to train with. Call it when training is due, and otherwise a few times per second.
    pub fn take_samples(&self) -> Option<Samples> {
        let mut bins = lock(&self.0.bins);
        self.0.is_due.store(bins.has_full(), Ordering::Release);
        let mut samples = bins.take()?;
        samples.flush_count = self.flush_count();
        Some(samples)
    }

    /// Examines a family. Returns the ratio of its new dictionary, if it gets one. `store` is called before any value
    /// uses that dictionary, and returns false to discard it.
    pub fn train(&self, samples: &Samples, store: impl FnOnce() -> bool) -> Option<f64> {
        let before = self.catalog().family(&samples.family).cloned();
        let mut family = before.unwrap_or(Family { prefix: samples.family.clone(), dictionary: None, ratio: 1.0 });
        let ratio = family.dictionary.as_ref().map_or(1.0, |dictionary| samples.ratio_with(dictionary));
        let is_large = |dictionary: &Arc<Dictionary>| 2 * dictionary.content.len() > samples.dictionary_bytes();
        if ratio * RENEWAL_FACTOR >= family.ratio && family.dictionary.as_ref().is_some_and(is_large) {
            return None;
        }
        let better = samples.train().map(|dictionary| (samples.ratio_with(&dictionary), dictionary));
        let better = better.filter(|(new, _)| *new >= RATIO_MIN.max(ratio * RENEWAL_FACTOR));
        if better.is_none() {
            family.ratio = ratio;
            family.dictionary.take_if(|_| ratio * RENEWAL_FACTOR < RATIO_MIN);
        }
        let added = better.filter(|(_, it)| self.make_room(it)).and_then(|(new, it)| Some((new, self.register(it)?)));
        let added = added.filter(|_| store()).map(|(new, dictionary)| {
            (family.ratio, family.dictionary) = (new, Some(dictionary));
            new
        });
        self.publish(|catalog| {
            if catalog.flush_count != samples.flush_count {
                return;
            }
            let is_crowded = catalog.families.len() >= FAMILIES_MAX;
            catalog.families.retain(|it| it.dictionary.is_some() || !is_crowded);
            // Other families may have stored values that found no place among the samples.
            catalog.round += u64::from(added.is_some() || catalog.family(&family.prefix).is_none() && !is_crowded);
            catalog.set(family);
        });
        lock(&self.0.bins).forget(&samples.family);
        added
    }

    /// True if `new` fits, if need be without the unused ones. Otherwise asks the shards to give up a replaced one.
    fn make_room(&self, new: &Dictionary) -> bool {
        let (catalog, ids) = (self.catalog(), Vec::from_iter(self.all().iter().map(|it| it.id())));
        let others_bytes_max = (catalog.options.memory_bytes / MEMORY_DIVISOR).saturating_sub(new.held_bytes());
        let excess_bytes = self.held_bytes().saturating_sub(others_bytes_max);
        if ids.len() < DICTIONARIES_MAX && excess_bytes == 0 {
            return true;
        }
        let current = || catalog.families.iter().flat_map(|it| &it.dictionary);
        let unused = Vec::from_iter(current().filter(|it| Arc::strong_count(it) == 1));
        let fits = !unused.is_empty() && unused.iter().map(|it| it.held_bytes()).sum::<usize>() >= excess_bytes;
        let retired = ids.into_iter().find(|id| !fits && current().all(|it| it.id() != *id));
        self.publish(|catalog| {
            catalog.families.retain(|it| unused.iter().all(|unused| unused.family != it.prefix));
            catalog.round += u64::from(std::mem::replace(&mut catalog.retired, retired) != retired);
        });
        fits
    }
}
