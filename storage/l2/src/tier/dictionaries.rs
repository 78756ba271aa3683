//! Keeps the dictionaries of a tier's compressed values alive.
//!
//! Invariant: a value whose dictionary is missing counts as invalid, so no read or walk yields it.

use std::cell::Cell;
use std::sync::Arc;

use compression::{Dictionaries, Dictionary};
use item::Record;

use super::Tier;

#[derive(Default)]
pub(super) struct Held {
    source: Dictionaries,
    /// Each with the sequence number of the newest region that may use it.
    dictionaries: Vec<(Arc<Dictionary>, u64)>,
    /// How often a value lacked its dictionary.
    pub(super) missing_count: Cell<u64>,
}

impl Tier {
    /// Sets where dictionaries come from. What the tier already has may use any of the present ones.
    pub fn use_dictionaries(&mut self, source: &Dictionaries) {
        let has_items = self.has_used_regions();
        let dictionaries = source.all().into_iter().filter(|_| has_items).map(|it| (it, self.sequence())).collect();
        self.held = Held { source: source.clone(), dictionaries, ..Held::default() };
    }

    /// Call after a flush of all keyspaces. A running backup still needs the dictionaries, so they then stay.
    pub fn release_dictionaries(&mut self) {
        if self.retained.is_none() {
            self.held.dictionaries.clear();
        }
    }

    /// False if it has started empty, and has written nothing since.
    pub fn has_used_regions(&self) -> bool {
        (0..self.geometry.region_count).any(|region| !self.shared.is_empty(region))
    }

    #[cold]
    pub(super) fn has_dictionary(&self, record: Record<'_>) -> bool {
        let is_held =
            self.held.dictionaries.iter().any(|(it, _)| it.id() == compression::id_of(record.compressed_value()));
        self.held.missing_count.update(|count| count + u64::from(!is_held));
        is_held
    }

    #[cold]
    pub(super) fn hold_dictionary(&mut self, record: Record<'_>) {
        let (id, sequence) = (compression::id_of(record.compressed_value()), self.sequence());
        match self.held.dictionaries.iter_mut().find(|(it, _)| it.id() == id) {
            Some((_, newest)) => *newest = sequence,
            None => self.held.dictionaries.extend(self.held.source.find(id).map(|it| (it, sequence))),
        }
    }

    pub(super) fn drop_unused_dictionaries(&mut self) {
        if !self.held.dictionaries.is_empty() {
            let oldest = self.oldest_sequence();
            self.held.dictionaries.retain(|(_, newest)| oldest <= *newest);
        }
    }
}
