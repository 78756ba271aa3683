//! The test rig: a tier over an in-memory disk, whose operations complete when and how the test decides.

use item::{Draft, Fields, Key, KeyPlace, Keyspace, Record};
use l2::raw::Words;
use l2::{
    AdmissionOptions, DataKey, DiskOp, Fetched, Geometry, Item, LookUp, Offer, ReadId, Rejection, Salt, Tier,
    TierOptions,
};

/// The slot of a test key: its last byte.
pub fn slot_of(key: &[u8]) -> u16 {
    key.last().copied().unwrap_or(0).into()
}

/// A key that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub keyspace: u16,
    pub hash: u64,
    pub bytes: Vec<u8>,
}

impl Name {
    pub fn new(keyspace: u16, text: &str) -> Name {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(text.as_bytes(), 7);
        Name { keyspace, hash, bytes: text.into() }
    }

    pub fn key(&self) -> Key<'_> {
        Key { keyspace: Keyspace(self.keyspace), place: KeyPlace { slot: 0, hash: self.hash }, bytes: &self.bytes }
    }
}

/// An item's record as in memory, with long values outside it.
pub fn record_of(name: &Name, value: &[u8], expires_at_ms: Option<u64>) -> (Vec<u8>, bool) {
    let is_long = value.len() > item::INLINE_VALUE_BYTES_MAX;
    let held = if is_long { &[0; 8][..] } else { value };
    let draft = Draft { key: name.key(), is_stub: is_long, value: held, fields: Fields::until(expires_at_ms) };
    let mut bytes = vec![0; draft.span().expect("it fits").bytes()];
    draft.encode(&mut bytes).expect("it fits");
    (bytes, is_long)
}

pub fn value_of(item: &Item<'_>) -> Vec<u8> {
    item.value.unwrap_or(item.record.value()).to_vec()
}

/// The outcome of a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Whole,
    /// Reports an error, after writing this many blocks if it is a write.
    Failed(usize),
    /// Flips one bit of the data read or written.
    Rotten(usize),
    /// Writes to the wrong offset and reports success.
    Misdirected(u64),
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum Given {
    Value { value: Vec<u8>, promotes: bool },
    Length(usize),
    Miss,
    Reclaim,
}

pub struct Rig {
    pub tier: Tier,
    pub budget: l2::ReadBudget,
    pub room: l2::ReadRoom,
    pub options: TierOptions,
    pub disk: Vec<u8>,
    pub under_way: Vec<DiskOp>,
    pub now_ms: u64,
}

/// Options for a small tier: six regions of 256 KiB, the size of one write buffer.
pub fn small() -> TierOptions {
    let admission = AdmissionOptions { ttl_ms_min: 10, bytes_per_second: None, seen_min: 2, pieces_max: 8 };
    let geometry = Geometry { region_bytes: 1 << 18, region_count: 6 };
    TierOptions {
        geometry,
        buckets: 64,
        identity: 9,
        new_era: 1,
        is_encrypted: false,
        shard_count: 8,
        slot_of,
        admission,
    }
}

pub fn limits(value_bytes: usize) -> l2::SizeLimits {
    l2::SizeLimits {
        value_bytes,
        collection_bytes: value_bytes,
        unwritten_bytes: 4 * value_bytes,
        walked_bytes: 0,
        moved_bytes: 1000,
    }
}

/// Opens a tier as a starting process does.
fn begin(options: &TierOptions, words: Words) -> Tier {
    let mut tier = Tier::open(options, words);
    if options.is_encrypted {
        tier.encrypt(&[(0, DataKey([7; 32]))], Salt::draw());
    }
    tier
}

impl Rig {
    pub fn new(options: TierOptions) -> Rig {
        let words = Words::in_memory(l2::words_for(&options));
        let disk = vec![0; options.geometry.file_bytes() as usize];
        let tier = begin(&options, words);
        let (budget, room) = Default::default();
        Rig { tier, budget, room, options, disk, under_way: Vec::new(), now_ms: 1000 }
    }

    /// A rig with an encrypted disk.
    pub fn encrypted(options: TierOptions) -> Rig {
        Rig::new(TierOptions { is_encrypted: true, ..options })
    }

    /// A second rig that continues from a copy of the disk and the shared state, as if started from a disk image.
    pub fn copy(&mut self) -> Rig {
        let mut saved = Vec::new();
        let words = self.end_process();
        words.save(&mut saved).expect("memory takes all");
        self.start(words);
        let words = Words::in_memory(l2::words_for(&self.options));
        words.load(words.len(), &mut &saved[..]).expect("they are as many");
        let mut copy = Rig::new(self.options);
        copy.disk.clone_from(&self.disk);
        copy.start(words);
        copy
    }

    /// Kills the process and starts the next. Operations in flight never complete.
    pub fn kill(&mut self) {
        self.damage(|_| {});
    }

    /// Kills the process, lets `damage` modify the shared state, and starts the next process.
    pub fn damage(&mut self, damage: impl FnOnce(&Words)) {
        let killed = self.end_process();
        damage(&killed);
        self.start(killed);
    }

    /// Ends the process and returns its shared state.
    fn end_process(&mut self) -> Words {
        let words = Words::in_memory(l2::words_for(&self.options));
        std::mem::replace(&mut self.tier, Tier::open(&self.options, words)).into_words()
    }

    /// Reboots the machine, which keeps only the disk.
    pub fn reboot(&mut self) {
        self.start(Words::in_memory(l2::words_for(&self.options)));
    }

    fn start(&mut self, words: Words) {
        self.under_way.clear();
        self.options.new_era += 1;
        self.tier = begin(&self.options, words);
    }

    /// Offers an evicted item.
    pub fn offer(&mut self, name: &Name, value: &[u8], expires_at_ms: Option<u64>, uses: u8) -> Result<(), Rejection> {
        let (bytes, is_long) = record_of(name, value, expires_at_ms);
        let record = Record::parse(&bytes).expect("it was just made");
        let offer =
            Offer { record, hash: name.hash, value: is_long.then_some(value), shared: None, uses, may_retry: false };
        self.tier.offer(&offer, self.now_ms)
    }

    /// Starts the reads of large values that fit.
    pub fn admit(&mut self) {
        for _ in 0..2 {
            self.budget.review(0, self.room, self.now_ms);
            self.budget.admit(std::slice::from_mut(&mut self.tier), false);
        }
    }

    /// Accepts the tier's queued operations, and checks that no read overlaps a pending write.
    pub fn accept(&mut self) {
        self.admit();
        self.under_way.extend(std::iter::from_fn(|| self.tier.next_op()));
        for op in &self.under_way {
            let DiskOp::Read { at, bytes, .. } = op else { continue };
            let is_over_it = |op: &DiskOp| match op {
                DiskOp::Write(write) => {
                    write.at() < at + *bytes as u64 && *at < write.at() + write.bytes().len() as u64
                }
                DiskOp::Read { .. } => false,
            };
            assert!(!self.under_way.iter().any(is_over_it), "{op:?} of {:?}", self.under_way);
        }
    }

    /// Completes one operation. For a read, returns its ID and result.
    pub fn end(&mut self, which: usize, end: End) -> Option<(ReadId, Given)> {
        match self.under_way.swap_remove(which) {
            DiskOp::Read { id, at, bytes } => {
                let mut read = self.disk[at as usize..][..bytes].to_vec();
                if let End::Rotten(bit) = end {
                    read[bit / 8 % bytes] ^= 1 << (bit % 8);
                }
                let read = (!matches!(end, End::Failed(_))).then_some(&mut *read);
                let given = match self.tier.read_done(id, read, self.now_ms) {
                    Fetched::Hit { item, promotes } => Given::Value { value: value_of(&item), promotes },
                    Fetched::Miss => Given::Miss,
                    Fetched::Large(large) => Given::Value { value: value_of(&large.item()), promotes: true },
                    Fetched::Described { length, .. } => Given::Length(length),
                    Fetched::Continued => return None,
                    Fetched::Background => Given::Reclaim,
                };
                Some((id, given))
            }
            DiskOp::Write(write) => {
                let mut bytes = write.bytes().to_vec();
                let mut at = write.at() as usize;
                match end {
                    End::Whole => {}
                    End::Failed(blocks) => bytes.truncate(blocks * l2::BLOCK_BYTES),
                    End::Rotten(bit) => {
                        let length = bytes.len();
                        bytes[bit / 8 % length] ^= 1 << (bit % 8);
                    }
                    End::Misdirected(to) => at = to as usize,
                }
                let room = self.disk.len() - at;
                bytes.truncate(room);
                self.disk[at..][..bytes.len()].copy_from_slice(&bytes);
                self.tier.write_done(write.id(), !matches!(end, End::Failed(_)));
                None
            }
        }
    }

    /// Completes every queued or running write.
    pub fn write_all(&mut self) {
        self.tier.flush_buffers();
        self.accept();
        while let Some(at) = self.under_way.iter().position(|op| matches!(op, DiskOp::Write(_))) {
            self.end(at, End::Whole);
        }
    }

    /// Runs until nothing is in flight and returns the results of the reads.
    pub fn settle(&mut self) -> Vec<(ReadId, Given)> {
        let mut given = Vec::new();
        loop {
            // One round finishes reclaiming a region, and the next may start another.
            (0..2).for_each(|_| self.tier.advance(self.now_ms));
            self.accept();
            if self.under_way.is_empty() {
                return given;
            }
            given.extend(self.end(0, End::Whole));
        }
    }

    /// Looks up a key and waits for the result.
    pub fn get(&mut self, name: &Name) -> Option<Vec<u8>> {
        let read = match self.tier.look_up(&name.key(), true, self.now_ms) {
            LookUp::Absent => return None,
            LookUp::Found(item) => return Some(value_of(&item)),
            LookUp::Reading(read) => read,
        };
        let ended = self.settle().into_iter().find(|(id, _)| *id == read);
        match ended.expect("it was asked for").1 {
            Given::Value { value, .. } => Some(value),
            Given::Length(_) | Given::Miss | Given::Reclaim => None,
        }
    }

    /// Starts a read for the test to complete.
    pub fn begin(&mut self, name: &Name) -> ReadId {
        let LookUp::Reading(read) = self.tier.look_up(&name.key(), true, self.now_ms) else {
            panic!("it is on the disk")
        };
        self.accept();
        read
    }

    /// Completes a started read.
    pub fn end_read(&mut self, read: ReadId, end: End) -> Given {
        let is_it = |op: &DiskOp| matches!(op, DiskOp::Read { id, .. } if *id == read);
        let at = self.under_way.iter().position(is_it).expect("the read is in flight");
        self.end(at, end).expect("it is a read").1
    }
}
