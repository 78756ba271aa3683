//! Reads of keys that a computation names only while it runs, as SORT does with BY and GET.
//!
//! The closure lists a slice of names and pauses, and its job reads them under a loan. All cores log the keys that
//! change meanwhile.
//!
//! Invariant: a result is used only if no key that was read has changed or expired since.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use interface::Found;
use interface::spec::sort_pattern::SortPattern;
use interface::steps::{PREFETCHED_KEYS, SLICE_BYTES, SLICE_KEYS, SplitIndex, Strings};
use item::{KEY_BYTES_MAX, Key, Keyspace};
use keyspace::{KeyLog, Stepper, Type};

use crate::accounts::Account;
use crate::dispatch::Cache;

/// The memory of a hash in `State::hashes`.
const HASH_BYTES: usize = 16;
/// One command's lookups take at most this fraction of the account of replies, which leaves room for its reply.
const ACCOUNT_DIVISOR: u64 = 4;

/// One value that a computation asks for.
#[derive(Clone, Copy)]
pub(crate) enum Wanted<'a> {
    /// A value that it already has.
    Known(Option<&'a [u8]>),
    /// The value of the key or field that a pattern names for an element.
    Stored(SortPattern<'a>, &'a [u8]),
}

/// A string, or the value of a hash field.
pub(crate) struct StoredValue<'c> {
    pub bytes: &'c [u8],
    large: Option<&'c Bytes>,
    expires_at_ms: Option<u64>,
}

impl Cache {
    /// The most memory for the lookups of one command.
    pub(crate) fn lookup_bytes_max(&self) -> u64 {
        let is_full = self.lacks_reply_memory || self.accounts.is_full(Account::Replies);
        if is_full { 0 } else { self.accounts.bounds[Account::Replies] / ACCOUNT_DIVISOR }
    }

    /// Reads a string, or a field of a hash, without counting an access.
    pub(crate) fn peek_value(&self, key: &Key<'_>, field: Option<&[u8]>) -> Option<StoredValue<'_>> {
        let item = (key.bytes.len() <= KEY_BYTES_MAX).then(|| self.shards.peek(key))??;
        let expires_at_ms = item.record.expires_at_ms();
        let Some(field) = field else {
            let text = Some(item).string().ok()??;
            return Some(StoredValue { bytes: text.bytes, large: text.large, expires_at_ms });
        };
        let found = keyspace::Elements::of(&item, Type::Hash)?.get(field, self.now.unix_ms)?;
        let expires_at_ms = expires_at_ms.into_iter().chain(found.expires_at_ms).min();
        Some(StoredValue { bytes: found.value, large: found.large, expires_at_ms })
    }
}

/// What a computation and its job share.
pub(crate) struct Lookups(RefCell<State>);

struct State {
    keyspace: Keyspace,
    /// The values to read next. Their ranges are parts of `text`.
    queue: VecDeque<Queued>,
    text: Vec<u8>,
    values: Strings,
    /// The hashes of the keys of each call of `read`.
    hashes: Vec<SplitIndex<u64>>,
    /// The memory of those, and of the values that the closure has taken.
    kept_bytes: usize,
    /// The first expiry time of a value that was read, in Unix milliseconds.
    valid_until_ms: u64,
    /// The values are of no use, so no more are read.
    is_stale: bool,
}

enum Queued {
    Known(Option<Range<usize>>),
    Stored { name: Range<usize>, field: Option<Range<usize>> },
}

impl Lookups {
    pub(super) fn new(keyspace: Keyspace) -> Lookups {
        Lookups(RefCell::new(State {
            keyspace,
            queue: VecDeque::new(),
            text: Vec::new(),
            values: Strings::default(),
            hashes: Vec::new(),
            kept_bytes: 0,
            valid_until_ms: u64::MAX,
            is_stale: false,
        }))
    }

    /// For the closure: reads `count` values. If the computation is abandoned, it returns fewer.
    pub fn read<'w>(&self, count: usize, wanted: impl Iterator<Item = Wanted<'w>>, stepper: &Stepper<'_>) -> Strings {
        let hashes = SplitIndex::new(count, stepper);
        self.0.borrow_mut().hashes.push(hashes);
        self.0.borrow_mut().values = Strings::with_capacity(count);
        for value in wanted.take_while(|_| !self.0.borrow().is_stale) {
            let is_full = self.0.borrow_mut().enqueue(value);
            if is_full {
                stepper.pause();
            }
        }
        stepper.pause();
        let mut state = self.0.borrow_mut();
        state.kept_bytes += state.values.held_bytes();
        std::mem::take(&mut state.values)
    }

    /// For the closure: true if its result will not be used.
    pub fn is_abandoned(&self) -> bool {
        self.0.borrow().is_stale
    }

    /// True if the closure waits for `read_slice`.
    pub(super) fn is_waiting(&self) -> bool {
        !self.0.borrow().queue.is_empty()
    }

    /// The memory in use, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        let state = self.0.borrow();
        state.kept_bytes + state.values.held_bytes()
    }

    /// True if all values that were read are still current.
    pub(super) fn is_current(&self, log: &KeyLog, now_ms: u64) -> bool {
        let State { hashes, valid_until_ms, is_stale, .. } = &mut *self.0.borrow_mut();
        let was_read = |hash| hashes.iter_mut().any(|index| index.part(hash).find(hash, |it| *it == hash).is_some());
        *is_stale |= log.take().is_none_or(|changed| changed.into_iter().any(was_read)) || now_ms >= *valid_until_ms;
        !*is_stale
    }

    /// Reads queued values. The shards of all cores must be here.
    pub(super) fn read_slice(&self, cache: &Cache) {
        let state = &mut *self.0.borrow_mut();
        state.is_stale |= cache.has_busy_data();
        let bytes_max = state.values.copied_bytes + SLICE_BYTES;
        while !state.is_stale && !state.queue.is_empty() && state.values.copied_bytes < bytes_max {
            state.read_group(cache);
        }
    }

    /// Ends the reads. The result frees their index.
    pub(super) fn abandon(&self) -> impl FnOnce(&Stepper<'_>) + use<> {
        let mut state = self.0.borrow_mut();
        state.is_stale = true;
        let hashes = std::mem::take(&mut state.hashes);
        |stepper| hashes.into_iter().for_each(|index| index.free(stepper))
    }
}

impl State {
    /// Returns true if the queue has a whole slice.
    fn enqueue(&mut self, wanted: Wanted<'_>) -> bool {
        if self.queue.is_empty() {
            self.text.clear();
        }
        let mut copy = |parts: &[&[u8]]| {
            let start = self.text.len();
            parts.iter().for_each(|part| self.text.extend_from_slice(part));
            start..self.text.len()
        };
        self.queue.push_back(match wanted {
            Wanted::Known(bytes) => Queued::Known(bytes.map(|bytes| copy(&[bytes]))),
            Wanted::Stored(SortPattern { before, after, field }, element) => {
                Queued::Stored { name: copy(&[before, element, after]), field: field.map(|field| copy(&[field])) }
            }
        });
        self.queue.len() >= SLICE_KEYS || self.text.len() >= SLICE_BYTES
    }

    /// Reads as many values as are prefetched together.
    fn read_group(&mut self, cache: &Cache) {
        let (count, text, keyspace) = (self.queue.len().min(PREFETCHED_KEYS), &self.text, self.keyspace);
        let place_of = |queued: &Queued| match queued {
            Queued::Known(_) => None,
            Queued::Stored { name, .. } => Some(cache.shards.place(&text[name.clone()])),
        };
        let places: Vec<_> = self.queue.iter().take(count).filter_map(place_of).collect();
        cache.shards.prefetch_all(keyspace, &places);
        let (mut places, hashes) = (places.into_iter(), self.hashes.last_mut().expect("`read` has added an index"));
        for queued in self.queue.drain(..count) {
            match queued {
                Queued::Known(part) => self.values.push(part.map(|part| &text[part]), None),
                Queued::Stored { name, field } => {
                    let place = places.next().expect("each name has a place");
                    hashes.part(place.hash).entry(place.hash, |it| *it == place.hash, |it| *it).or_insert(place.hash);
                    self.kept_bytes += HASH_BYTES;
                    let value =
                        cache.peek_value(&Key { keyspace, place, bytes: &text[name] }, field.map(|it| &text[it]));
                    let value = value.as_ref();
                    self.valid_until_ms =
                        self.valid_until_ms.min(value.and_then(|it| it.expires_at_ms).unwrap_or(u64::MAX));
                    self.values.push(value.map(|it| it.bytes), value.and_then(|it| it.large));
                }
            }
        }
    }
}
