//! Hot key copies: the strings of other cores that this core's clients read most, served without forwarding.
//!
//! ```text
//! read of a remote key --> its entry: cold ------------------------------> forwarded
//!                                     read repeatedly --> forwarded, asks for a copy --> the reply brings one
//!                                     has a copy ------> epoch unchanged? --yes--> served here
//! ```
//!
//! Each core chooses for itself, so nothing is broadcast. A key whose copy ends before it was used is not asked for
//! again for a while, so a key that is written as often as it is read costs little.
//!
//! Invariants
//! - A copy is used only if its owner's epoch is unchanged when the read runs (see `keyspace::Epochs`).
//! - The owner learns of the reads, so that it neither evicts the key nor misses it in HOTKEYS.

use item::{Key, Keyspace};
use keyspace::{CopyGrant, CoreId, Epochs};

/// Keys share this many entries.
const ENTRY_COUNT: usize = 4096;
/// A key gets a copy at this score. Each read adds one, and each read of another key with the same entry takes one.
const SCORE_WANTED: i8 = 4;
/// The score of a key whose copy is in use.
const SCORE_USED: i8 = 16;
/// The score after asking for a copy, until that is used.
const SCORE_ASKED: i8 = -16;
/// After this many reads from a copy, the next goes to the owner and reports them.
const UNREPORTED_READS_MAX: u8 = 250;
/// A copy is freed after this many calls of `sweep` without a read.
const IDLE_SWEEPS_MAX: u8 = 10;
/// Keeps the idle time of a key whose copy is read below a second.
const UNREPORTED_SWEEPS_MAX: u8 = 9;

/// The copies that one envelope brings back.
#[derive(Debug, Default)]
pub struct Grants {
    epochs: Option<Epochs>,
    list: Vec<(Header, u64)>,
    /// The key and the value of each.
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Header {
    keyspace: Keyspace,
    key_bytes: u32,
    value_bytes: u32,
    flags: u32,
    expires_at_ms: Option<u64>,
    epoch: u64,
}

#[derive(Debug)]
struct HotCopy {
    header: Header,
    owner: CoreId,
    unreported_reads: u8,
    idle_sweeps: u8,
    /// The sweeps since the owner last saw a read.
    unreported_sweeps: u8,
    was_used: bool,
    /// The next read goes to the owner, to report the others.
    is_report_due: bool,
    /// The key, then the value.
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    tag: u16,
    score: i8,
    has_copy: bool,
}

/// What to do with a read.
pub(crate) enum Lookup<'a> {
    /// Reply with this value and these memcached flags.
    Hit(&'a [u8], u32),
    /// Forward it. With `Some`, ask for a copy, and report this many reads from the last one.
    Miss(Option<u8>),
}

/// The copies of one core.
#[derive(Debug, Default)]
pub(crate) struct HotCopies {
    /// Empty if copies are disabled.
    entries: Box<[Entry]>,
    copies: Box<[Option<Box<HotCopy>>]>,
    /// The epochs of each core that has granted a copy.
    epochs: Vec<Option<Epochs>>,
    /// The memory of the copies, without the tables.
    held_bytes: usize,
}

impl Grants {
    /// True if there are none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Allocated bytes.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.list.capacity() * size_of::<(Header, u64)>()
    }

    pub(crate) fn push(&mut self, key: &Key<'_>, grant: CopyGrant<'_>) {
        let CopyGrant { value, flags, expires_at_ms, epoch } = grant;
        let (key_bytes, value_bytes) = (key.bytes.len() as u32, value.len() as u32);
        let header = Header { keyspace: key.keyspace, key_bytes, value_bytes, flags, expires_at_ms, epoch };
        self.list.push((header, key.place.hash));
        self.bytes.extend_from_slice(key.bytes);
        self.bytes.extend_from_slice(value);
    }

    pub(crate) fn set_epochs(&mut self, epochs: &Epochs) {
        self.epochs.get_or_insert_with(|| epochs.clone());
    }
}

impl HotCopy {
    fn held_bytes(&self) -> usize {
        size_of::<HotCopy>() + self.bytes.capacity()
    }
}

impl HotCopies {
    /// Enables copies, or disables and frees them.
    pub fn set_enabled(&mut self, is_enabled: bool, core_count: usize) {
        if !is_enabled || core_count == 1 {
            *self = HotCopies::default();
        } else if self.entries.is_empty() {
            self.entries = vec![Entry::default(); ENTRY_COUNT].into();
            self.copies = (0..ENTRY_COUNT).map(|_| None).collect();
            self.epochs = vec![None; core_count];
        }
    }

    /// Counts a read of another core's key. Returns true if it has a copy or should get one; then call `look_up`.
    #[inline]
    pub fn is_hot(&mut self, hash: u64) -> bool {
        let Some(entry) = self.entries.get_mut(index(hash)) else { return false };
        if entry.tag == tag(hash) {
            entry.score += i8::from(entry.score < SCORE_WANTED);
            return entry.has_copy || entry.score >= SCORE_WANTED;
        }
        if entry.score > 1 {
            entry.score -= 1;
        } else {
            *entry = Entry { tag: tag(hash), score: 1, has_copy: false };
        }
        false
    }

    /// Looks up the copy of a hot key.
    #[inline]
    pub fn look_up(&mut self, key: &Key<'_>, now_ms: u64) -> Lookup<'_> {
        let (hash, entry) = (key.place.hash, &mut self.entries[index(key.place.hash)]);
        let Some(copy) = self.copies[index(hash)].as_deref_mut().filter(|_| entry.has_copy) else {
            (entry.score, entry.has_copy) = (SCORE_ASKED, false);
            return Lookup::Miss(Some(0));
        };
        let (header, (name, value)) = (&copy.header, copy.bytes.split_at(copy.header.key_bytes as usize));
        let is_valid = self.epochs[copy.owner.index()].as_ref().is_some_and(|epochs| epochs.of(hash) == header.epoch)
            && header.keyspace == key.keyspace
            && name == key.bytes
            && header.expires_at_ms.is_none_or(|at_ms| now_ms < at_ms);
        if !is_valid {
            (entry.score, entry.has_copy) = (SCORE_ASKED, false);
            return Lookup::Miss(copy.was_used.then_some(copy.unreported_reads));
        }
        (entry.score, copy.was_used, copy.idle_sweeps) = (SCORE_USED, true, 0);
        if std::mem::take(&mut copy.is_report_due) || copy.unreported_reads == UNREPORTED_READS_MAX {
            copy.unreported_sweeps = 0;
            return Lookup::Miss(Some(std::mem::take(&mut copy.unreported_reads)));
        }
        copy.unreported_reads += 1;
        Lookup::Hit(value, header.flags)
    }

    /// Stores the copies from core `owner`, as far as they fit into `bytes_max`, and empties `grants`.
    pub fn store(&mut self, owner: CoreId, grants: &mut Grants, bytes_max: usize) {
        let epochs = grants.epochs.take();
        if let Some(known) = self.epochs.get_mut(owner.index()) {
            *known = epochs;
            let mut rest = &grants.bytes[..];
            for (header, hash) in &grants.list {
                let bytes = rest.split_off(..(header.key_bytes + header.value_bytes) as usize);
                self.store_one(owner, (*header, *hash), bytes.expect("each grant has its bytes"), bytes_max);
            }
        }
        grants.list.clear();
        grants.bytes.clear();
    }

    fn store_one(&mut self, owner: CoreId, (header, hash): (Header, u64), bytes: &[u8], bytes_max: usize) {
        let (entry, place) = (&mut self.entries[index(hash)], &mut self.copies[index(hash)]);
        let others_bytes = self.held_bytes - place.as_deref().map_or(0, HotCopy::held_bytes);
        if others_bytes + size_of::<HotCopy>() + bytes.len() > bytes_max {
            return;
        }
        let fresh = |bytes| HotCopy {
            header,
            owner,
            unreported_reads: 0,
            idle_sweeps: 0,
            unreported_sweeps: 0,
            was_used: false,
            is_report_due: false,
            bytes,
        };
        let copy = place.get_or_insert_with(|| Box::new(fresh(Vec::new())));
        let is_in_use = entry.has_copy && entry.tag == tag(hash);
        if !is_in_use {
            **copy = fresh(std::mem::take(&mut copy.bytes));
        }
        (copy.header, copy.owner) = (header, owner);
        copy.bytes.clear();
        copy.bytes.shrink_to(2 * bytes.len());
        copy.bytes.reserve_exact(bytes.len());
        copy.bytes.extend_from_slice(bytes);
        self.held_bytes = others_bytes + copy.held_bytes();
        *entry = Entry { tag: tag(hash), score: entry.score.max(SCORE_WANTED), has_copy: true };
    }

    /// Frees the copies that are no longer read, and has the others report their reads. Call with each sweep.
    pub fn sweep(&mut self) {
        if self.held_bytes == 0 {
            return;
        }
        for (place, entry) in self.copies.iter_mut().zip(&mut self.entries) {
            let Some(copy) = place else { continue };
            // A key that is read only now and then gains nothing from a copy if every other read is a report.
            copy.unreported_sweeps += 1;
            copy.is_report_due =
                copy.unreported_reads >= SCORE_USED as u8 || copy.unreported_sweeps >= UNREPORTED_SWEEPS_MAX;
            copy.idle_sweeps += 1;
            if copy.idle_sweeps > IDLE_SWEEPS_MAX {
                self.held_bytes -= copy.held_bytes();
                (*place, entry.score, entry.has_copy) = (None, 0, false);
            }
        }
    }

    /// The memory of the copies, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

#[inline]
fn index(hash: u64) -> usize {
    (hash >> 8) as usize % ENTRY_COUNT
}

#[inline]
fn tag(hash: u64) -> u16 {
    (hash >> 48) as u16
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use item::KeyPlace;

    use super::*;

    const KEY: Key<'static> = Key { keyspace: Keyspace(0), place: KeyPlace { slot: 0, hash: 1 << 48 }, bytes: b"k" };
    const EXPIRES_AT_MS: u64 = 1000;
    const EPOCH_COUNT: usize = 4096;

    #[derive(Debug, PartialEq, Eq)]
    enum Read {
        Forwarded,
        /// Forwarded with a request for a copy, and this many reads to report.
        Asked(u8),
        Served(Vec<u8>),
    }

    /// The copies of a core, and the epochs of the core that owns the keys.
    struct Fixture {
        copies: HotCopies,
        epochs: Epochs,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut copies = HotCopies::default();
            copies.set_enabled(true, 2);
            Fixture { copies, epochs: Epochs((0..EPOCH_COUNT).map(|_| AtomicU64::new(0)).collect()) }
        }

        fn with_copy() -> Fixture {
            let mut fixture = Fixture::new();
            assert_eq!(fixture.reads_until_asked(), SCORE_WANTED as usize);
            fixture.grant(b"old", usize::MAX);
            fixture
        }

        fn grant(&mut self, value: &[u8], bytes_max: usize) {
            let (mut grants, epoch) = (Grants::default(), self.epochs.of(KEY.place.hash));
            grants.push(&KEY, CopyGrant { value, flags: 0, expires_at_ms: Some(EXPIRES_AT_MS), epoch });
            grants.set_epochs(&self.epochs);
            self.copies.store(CoreId(1), &mut grants, bytes_max);
            assert!(grants.is_empty());
        }

        fn write(&self) {
            self.epochs.0.iter().for_each(|epoch| _ = epoch.fetch_add(1, Ordering::Release));
        }

        fn read(&mut self, key: &Key<'_>, now_ms: u64) -> Read {
            if !self.copies.is_hot(key.place.hash) {
                return Read::Forwarded;
            }
            match self.copies.look_up(key, now_ms) {
                Lookup::Hit(value, _) => Read::Served(value.to_vec()),
                Lookup::Miss(reads) => reads.map_or(Read::Forwarded, Read::Asked),
            }
        }

        fn reads_until_asked(&mut self) -> usize {
            (1..1000).find(|_| matches!(self.read(&KEY, 0), Read::Asked(_))).unwrap()
        }
    }

    #[test]
    fn a_copy_is_served_until_a_write_and_then_asked_for_again() {
        let mut fixture = Fixture::with_copy();
        assert_eq!(fixture.read(&KEY, 0), Read::Served(b"old".into()));
        fixture.write();
        assert_eq!(fixture.read(&KEY, 0), Read::Asked(1));
        fixture.grant(b"newer", usize::MAX);
        assert_eq!(fixture.read(&KEY, 0), Read::Served(b"newer".into()));
    }

    #[test]
    fn a_copy_serves_only_its_own_key_before_it_expires() {
        for (key, now_ms, is_served) in [
            (KEY, EXPIRES_AT_MS - 1, true),
            (KEY, EXPIRES_AT_MS, false),
            (Key { bytes: b"same hash", ..KEY }, 0, false),
            (Key { keyspace: Keyspace(1), ..KEY }, 0, false),
        ] {
            let read = Fixture::with_copy().read(&key, now_ms);
            assert_eq!(matches!(read, Read::Served(_)), is_served, "{key:?} at {now_ms}");
        }
    }

    #[test]
    fn a_copy_that_ends_unused_delays_the_next() {
        let mut fixture = Fixture::with_copy();
        fixture.write();
        assert_eq!(fixture.read(&KEY, 0), Read::Forwarded);
        assert_eq!(fixture.reads_until_asked(), (SCORE_WANTED - SCORE_ASKED) as usize);
    }

    #[test]
    fn keys_that_alternate_in_one_entry_are_not_hot() {
        let (mut fixture, rival) = (Fixture::new(), Key { place: KeyPlace { slot: 0, hash: 2 << 48 }, ..KEY });
        assert!([KEY, rival].iter().cycle().take(100).all(|key| fixture.read(key, 0) == Read::Forwarded));
    }

    #[test]
    fn reads_are_reported_after_a_maximum_and_after_a_sweep() {
        let mut fixture = Fixture::with_copy();
        assert_eq!(fixture.reads_until_asked(), usize::from(UNREPORTED_READS_MAX) + 1);
        (0..20).for_each(|_| _ = fixture.read(&KEY, 0));
        fixture.copies.sweep();
        assert_eq!(fixture.read(&KEY, 0), Read::Asked(20));
        assert_eq!(fixture.read(&KEY, 0), Read::Served(b"old".into()));
    }

    #[test]
    fn an_idle_copy_is_freed() {
        let mut fixture = Fixture::with_copy();
        (0..IDLE_SWEEPS_MAX).for_each(|_| fixture.copies.sweep());
        assert!(fixture.copies.held_bytes() > 0);
        fixture.copies.sweep();
        assert_eq!((fixture.copies.held_bytes(), fixture.read(&KEY, 0)), (0, Read::Forwarded));
    }

    #[test]
    fn a_copy_over_the_memory_limit_is_not_stored() {
        let (mut fixture, bytes) = (Fixture::new(), size_of::<HotCopy>() + b"kold".len());
        fixture.grant(b"old", bytes - 1);
        assert_eq!(fixture.copies.held_bytes(), 0);
        fixture.grant(b"old", bytes);
        assert_eq!(fixture.copies.held_bytes(), bytes);
    }

    #[test]
    fn disabling_frees_the_copies_and_ignores_late_grants() {
        let mut fixture = Fixture::with_copy();
        fixture.copies.set_enabled(false, 2);
        fixture.grant(b"late", usize::MAX);
        assert_eq!((fixture.copies.held_bytes(), fixture.read(&KEY, 0)), (0, Read::Forwarded));
    }
}
