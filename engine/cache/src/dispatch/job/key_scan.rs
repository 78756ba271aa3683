//! KEYS as a job: it scans the keyspace in slices, each on the core that owns it.

use hashbrown::HashSet;
use interface::CommandError;
use interface::spec::Command;
use interface::steps::LARGE_REPLY_BYTES;
use interface::text::glob::{self, Case};
use item::Keyspace;
use keyspace::{CoreSet, SSD_CURSOR, SsdScan};
use protocol::Reply;
use xxhash_rust::xxh3::xxh3_128;

use super::keys_turn::KeysRequest;
use super::listing::{Found, Listing};
use super::ssd_scan::{Goal, SsdKeyScan};
use super::{JobState, SLICE_KEYS};
use crate::cluster::HiddenKeys;
use crate::dispatch::{Cache, Gather};

/// The hashes of keys, in many sets, so that none takes long to grow.
#[derive(Debug)]
struct Seen(Vec<HashSet<u128>>);

impl Seen {
    const SETS: usize = 1024;

    fn insert(&mut self, hash: u128) -> bool {
        self.0[hash as usize % Seen::SETS].insert(hash)
    }
}

#[derive(Debug, Default)]
pub(super) struct KeyScan {
    keyspace: Keyspace,
    pub pattern: Vec<u8>,
    cursor: u64,
    pub found: Found,
    /// If the SSD is scanned afterwards: the hashes of the keys in `found`, since it has some of them too.
    seen: Option<Seen>,
    /// The slice that another core is scanning.
    pub remote_slice: Option<Gather>,
    /// `None` if it never waits for memory.
    pub request: Option<Box<KeysRequest>>,
}

impl KeyScan {
    pub fn new(keyspace: Keyspace, pattern: &[u8], scans_ssd: bool) -> KeyScan {
        let seen = scans_ssd.then(|| Seen(vec![HashSet::new(); Seen::SETS]));
        KeyScan { keyspace, pattern: pattern.to_vec(), seen, ..KeyScan::default() }
    }

    /// Starts a KEYS command, or starts it again.
    pub fn of(request: Box<KeysRequest>) -> KeyScan {
        let scan = KeyScan::new(request.keyspace, &request.pattern, request.scans_ssd);
        KeyScan { request: Some(request), ..scan }
    }

    /// Scans the next slice, locally or on the core that owns it.
    ///
    /// # Errors
    /// Memory has been scanned, and this job continues on the SSD.
    pub fn run(&mut self, cache: &mut Cache, reply: &mut Reply<'_>) -> Result<JobState, Box<SsdKeyScan>> {
        let (keyspace, cursor, listing) = (self.keyspace, self.cursor, self.found.listing);
        // Lines may repeat a key, so that their number needs no memory.
        let is_array = listing == Listing::Array;
        let hashes = self.seen.as_ref().filter(|_| is_array).map(|_| Vec::new());
        let slice = match &mut self.remote_slice {
            Some(gather) if !gather.is_complete() => return Ok(JobState::QueriesCores),
            Some(gather) => gather.take_results::<Slice>().pop().expect("one core was asked"),
            None => match cache.shards.owner_of_cursor(cursor) {
                Some(core) if !cache.shards.held_cores().contains(core) => {
                    let pattern = self.pattern.clone();
                    let visit = move |cache: &mut Cache| {
                        Slice::visit(cache, keyspace, cursor, listing, &pattern, hashes.clone())
                    };
                    self.remote_slice = Some(Gather::new(Some(Command::KEYS), CoreSet::only(core), visit));
                    return Ok(JobState::QueriesCores);
                }
                Some(_) | None => Slice::visit(cache, keyspace, cursor, listing, &self.pattern, hashes),
            },
        };
        self.remote_slice = None;
        let Some(next) = slice.next else { return Ok(JobState::More) };
        self.found.add(slice.found, slice.found_count);
        if let Some(seen) = &mut self.seen {
            slice.hashes.into_iter().flatten().for_each(|hash| _ = seen.insert(hash));
        }
        self.cursor = next;
        self.found.stream(reply);
        if self.request.is_none() && cache.lacks_reply_memory && self.found.bytes > LARGE_REPLY_BYTES {
            cache.reply_error(&CommandError::NO_ROOM_FOR_REPLY, reply);
            return Ok(JobState::Done);
        }
        if next != 0 && !self.found.is_full() {
            return Ok(JobState::More);
        }
        if let Some((mut seen, scan)) = self.seen.take().zip(SsdScan::at(SSD_CURSOR)) {
            let (pattern, found) = (std::mem::take(&mut self.pattern), std::mem::take(&mut self.found));
            let is_new = move |key: &[u8], _| {
                glob::matches(&pattern, key, Case::Sensitive) && (!is_array || seen.insert(xxh3_128(key)))
            };
            let mut rest = Box::new(SsdKeyScan::new(keyspace, scan, Box::new(is_new), Goal::All, found));
            rest.request = self.request.take();
            return Err(rest);
        }
        self.found.write(reply);
        Ok(JobState::Done)
    }
}

/// The result of scanning one slice.
#[derive(Debug)]
struct Slice {
    /// The next cursor; `None` if the shard has moved to another core.
    next: Option<u64>,
    /// Encoded keys.
    found: Vec<u8>,
    found_count: usize,
    /// Their hashes, if those are wanted.
    hashes: Option<Vec<u128>>,
}

impl Slice {
    /// Visits the keys from `cursor` on.
    fn visit(
        cache: &Cache,
        keyspace: Keyspace,
        cursor: u64,
        listing: Listing,
        pattern: &[u8],
        mut hashes: Option<Vec<u128>>,
    ) -> Slice {
        let (mut found, mut found_count) = (Vec::new(), 0);
        let count = if listing == Listing::Array { SLICE_KEYS } else { SLICE_KEYS / 8 };
        let (matches_all, first) = (glob::matches_all(pattern), glob::first_literal(pattern));
        let hidden = HiddenKeys::of(&cache.cluster);
        let next = cache.shards.scan(keyspace, cursor, count, |key, item| {
            let may_match = first.is_none() || key.first() == first;
            if (matches_all || may_match && glob::matches(pattern, key, Case::Sensitive)) && !hidden.contains(key) {
                let idle_s = || cache.shards.idle_s(&cache.shards.key_of(keyspace, key)).unwrap_or(0);
                listing.encode(item, || cache.now.unix_ms / 1000 - idle_s(), &mut found);
                found_count += 1;
                hashes.iter_mut().for_each(|hashes| hashes.push(xxh3_128(key)));
            }
        });
        Slice { next, found, found_count, hashes }
    }
}
