//! Passes a server's dictionaries to the copies of its data: snapshots, the AOF and replicas.
//!
//! Which families have dictionaries, and from which samples, depends on the order of past writes. A server that loads
//! the data cannot find that out by training. It *follows* the writer instead: it applies these updates, and does not
//! train until it leads again.
//!
//! ```text
//!   | BEGIN |                                     the writer compresses, and all its families come next
//!   | END |                                       it no longer does
//!   | FAMILY | ratio, f64 | prefix | dictionary | what new values of a family use; the dictionary may be absent
//!   | FORGET | prefix |                           the family has to be examined again
//!   | RETIRE | ID, u32 |                          its values are compressed again; the ID may be absent
//!   | OLDER | prefix | dictionary |               a dictionary that some keys of a snapshot name
//!
//!   prefix: | length, u8 | bytes |                dictionary: | level, u8 | content |
//! ```
//!
//! Invariant: copies carry plain values, so an update that is lost, repeated or unknown can only cost memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::dictionaries::{Catalog, Family, lock};
use crate::dictionary::{FAST_LEVEL, LEVEL};
use crate::samples::{Bins, DICTIONARY_BYTES_MAX};
use crate::training::{DICTIONARIES_MAX, FAMILIES_MAX};
use crate::{Dictionaries, Dictionary};

const BEGIN: u8 = 0;
const END: u8 = 1;
const FAMILY: u8 = 2;
const FORGET: u8 = 3;
const RETIRE: u8 = 4;
const OLDER: u8 = 5;

/// A follower's dictionaries take at most `maxmemory` divided by this, unless there is only one. That is above the
/// trainer's bound, because the writer may have more memory, and may free a dictionary earlier.
const MEMORY_DIVISOR: usize = 8;
/// Its bounds on dictionaries and families are the trainer's times this.
const COUNT_FACTOR: usize = 2;

/// The families and their dictionaries at one moment.
#[derive(Clone)]
pub struct Checkpoint(Arc<Catalog>);

impl std::fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Checkpoint({} families)", self.0.families.len())
    }
}

impl Checkpoint {
    /// The updates that give a follower this state.
    pub fn updates(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut sent = Sent::default();
        std::iter::from_fn(move || sent.next_update(&self.0))
    }

    /// The IDs of the dictionaries in those updates.
    pub fn ids(&self) -> Vec<u32> {
        self.0.families.iter().filter_map(Family::id).collect()
    }
}

/// What a sequence of updates has told its followers. It keeps no dictionary alive.
#[derive(Default)]
pub(crate) struct Sent {
    /// `Catalog::lead_count` at the last BEGIN; `None` before it, and after END.
    lead_count: Option<u64>,
    /// Prefixes and dictionary IDs, sorted by prefix.
    families: Vec<(Box<[u8]>, Option<u32>)>,
    retired: Option<u32>,
}

impl Sent {
    /// `None` once the followers know all of `catalog`.
    fn next_update(&mut self, catalog: &Catalog) -> Option<Vec<u8>> {
        let lead_count = catalog.options.is_on.then_some(catalog.lead_count);
        if self.lead_count != lead_count {
            *self = Sent { lead_count, ..Sent::default() };
            return Some(vec![if lead_count.is_some() { BEGIN } else { END }]);
        }
        lead_count?;
        // Removals go first, since they make room.
        if let Some(at) = self.families.iter().position(|(prefix, _)| catalog.family(prefix).is_none()) {
            return Some(encode(&[FORGET], &self.families.remove(at).0, None));
        }
        if std::mem::replace(&mut self.retired, catalog.retired) != catalog.retired {
            return Some([RETIRE].into_iter().chain(catalog.retired.into_iter().flat_map(u32::to_le_bytes)).collect());
        }
        let is_sent = |at: usize, it: &Family| {
            self.families.get(at).is_some_and(|(prefix, id)| (prefix, *id) == (&it.prefix, it.id()))
        };
        let (at, family) = catalog.families.iter().enumerate().find(|(at, it)| !is_sent(*at, it))?;
        self.families.retain(|(prefix, _)| *prefix != family.prefix);
        self.families.insert(at, (family.prefix.clone(), family.id()));
        let head = [&[FAMILY][..], &family.ratio.to_le_bytes()].concat();
        Some(encode(&head, &family.prefix, family.dictionary.as_deref()))
    }
}

impl Dictionary {
    /// The update that offers this dictionary to the keys that name its ID.
    pub fn to_update(&self) -> Vec<u8> {
        encode(&[OLDER], &self.family, Some(self))
    }
}

impl Dictionaries {
    /// The state for a snapshot; `None` if compression is off.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        Some(Checkpoint(self.catalog())).filter(|it| it.0.options.is_on)
    }

    /// The next update for the replication stream and the AOF, if one is due. Only one caller gets each.
    #[inline]
    pub fn next_update(&self) -> Option<Vec<u8>> {
        let version = self.0.version.load(Ordering::Acquire);
        if self.0.sent_version.load(Ordering::Relaxed) == version {
            return None;
        }
        let mut sent = self.0.sent.try_lock().ok()?;
        let update = sent.next_update(&self.catalog());
        if update.is_none() {
            self.0.sent_version.store(version, Ordering::Relaxed);
        }
        update
    }

    /// Applies an update, unless compression is off or the update is invalid. Returns the dictionary of
    /// `Dictionary::to_update`, which lasts only while the caller or a value holds it.
    pub fn follow(&self, update: &[u8]) -> Option<Arc<Dictionary>> {
        let (kind, mut rest) = update.split_first().filter(|_| self.is_on())?;
        match *kind {
            BEGIN => {
                self.0.is_following.store(true, Ordering::Relaxed);
                *lock(&self.0.bins) = Bins::default();
            }
            END => self.lead(),
            FAMILY => {
                let ratio = f64::from_le_bytes(rest.split_off(..size_of::<f64>())?.try_into().ok()?);
                let prefix = take_prefix(&mut rest)?;
                let dictionary = if rest.is_empty() { None } else { Some(self.adopt(prefix, rest)?) };
                self.publish(|catalog| catalog.follow(Family { prefix: prefix.into(), dictionary, ratio }));
            }
            FORGET => {
                let prefix = take_prefix(&mut rest)?;
                self.publish(|catalog| catalog.families.retain(|it| *it.prefix != *prefix));
            }
            RETIRE => {
                let retired = rest.try_into().ok().map(u32::from_le_bytes);
                self.publish(|it| it.round += u64::from(std::mem::replace(&mut it.retired, retired) != retired));
            }
            OLDER => return self.adopt(take_prefix(&mut rest)?, rest),
            _ => {}
        }
        None
    }

    /// True while another server's updates take the place of training.
    #[inline]
    pub fn is_following(&self) -> bool {
        self.0.is_following.load(Ordering::Relaxed)
    }

    /// Resumes training, and starts the updates for this server's own followers over.
    pub fn lead(&self) {
        if self.0.version.load(Ordering::Acquire) > 0 {
            // Stored values were not sampled meanwhile.
            let was_following = self.0.is_following.swap(false, Ordering::Relaxed);
            self.publish(|catalog| {
                catalog.replaced.clear();
                catalog.lead_count += 1;
                catalog.round += u64::from(was_following);
            });
        }
    }

    /// Finds or builds an encoded dictionary. `None` if it is invalid, or there is no room for it.
    fn adopt(&self, prefix: &[u8], encoded: &[u8]) -> Option<Arc<Dictionary>> {
        let (level, content) = encoded.split_first().map(|(level, content)| (i32::from(*level), content))?;
        if ![LEVEL, FAST_LEVEL].contains(&level) || content.len() > DICTIONARY_BYTES_MAX {
            return None;
        }
        // Every core of a load gets the update.
        let (_adopting, all) = (lock(&self.0.adopting), self.all());
        let (id, catalog) = (Dictionary::id_for(prefix, content), self.catalog());
        let dictionary = match all.iter().find(|it| it.id() == id) {
            Some(known) if !catalog.is_flushed(known) => return Some(Arc::clone(known)),
            Some(flushed) => Arc::clone(flushed),
            None => {
                let new = Dictionary::new(prefix, content.to_vec(), level)?;
                let fits = all.len() < COUNT_FACTOR * DICTIONARIES_MAX
                    && self.held_bytes() + new.held_bytes() <= catalog.options.memory_bytes / MEMORY_DIVISOR;
                (fits || all.is_empty()).then(|| self.register(new))??
            }
        };
        self.publish(|catalog| {
            catalog.flushed.retain(|it| it.as_ptr() != Arc::as_ptr(&dictionary));
            catalog.adopted_count += 1;
        });
        self.notify();
        Some(dictionary)
    }
}

impl Catalog {
    fn follow(&mut self, family: Family) {
        let before = self.family(&family.prefix).cloned();
        if before.is_none() && self.families.len() >= COUNT_FACTOR * FAMILIES_MAX {
            return;
        }
        let before = before.and_then(|it| it.dictionary);
        if before.as_ref().map(|it| it.id()) != family.id() {
            self.replaced.retain(|it| {
                it.strong_count() > 0 && before.as_ref().is_none_or(|old| it.as_ptr() != Arc::as_ptr(old))
            });
            self.replaced.extend(before.as_ref().map(Arc::downgrade));
            self.round += u64::from(family.dictionary.is_some());
        }
        self.set(family);
    }
}

fn encode(head: &[u8], prefix: &[u8], dictionary: Option<&Dictionary>) -> Vec<u8> {
    let mut update = [head, &[prefix.len() as u8], prefix].concat();
    if let Some(dictionary) = dictionary {
        update.push(dictionary.level as u8);
        update.extend_from_slice(&dictionary.content);
    }
    update
}

fn take_prefix<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = *rest.split_off_first()?;
    rest.split_off(..usize::from(length))
}
