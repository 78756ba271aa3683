//! Keeps the target equal to one source primary, after the snapshot.
//!
//! Invariant: a changed key stays noted until the target has returned the state that was read from the source.

use std::time::{Duration, Instant};
use std::{mem, thread};

use client::key_slot;

use super::entry::{BATCH_BYTES_MAX, BATCH_KEYS_MAX, Entry};
use super::feed::{Changes, END_CHANNEL, Feed, State};
use super::peer::{Key, quoted};
use super::router::Router;
use super::source::Primary;
use crate::failure::{Failure, Kind};
use crate::link::info_number;

const POLL_EVERY: Duration = Duration::from_millis(1);

pub struct Copier {
    pub feed: Feed,
    /// Keys that the scan of the source has compared.
    pub compared_count: u64,
    /// Copies of changed keys.
    pub updated_count: u64,
    /// False once keys without a TTL may be gone and still counted: hashes with field TTLs, and invalidated keys.
    pub has_exact_count: bool,
    /// The first stream that has had idempotent producers.
    idempotent_stream: Option<Key>,
    /// The position of the scan of the source; `None` after its end.
    cursor: Option<String>,
    /// After a flush: the target primaries that have yet to be scanned for stale keys, each with its cursor.
    stale: Vec<(usize, String)>,
    /// Changed keys that have been taken from the feed.
    pending: Vec<Key>,
    /// How many keys are read at once. It follows the size of the values.
    window: usize,
    source: Primary,
    router: Router,
}

impl Copier {
    pub fn start(source: Primary, router: Router) -> Copier {
        Copier {
            feed: Feed::start(source.peer.clone(), router.clone()),
            compared_count: 0,
            updated_count: 0,
            has_exact_count: true,
            idempotent_stream: None,
            cursor: Some("0".to_owned()),
            stale: Vec::new(),
            pending: Vec::new(),
            window: 1,
            source,
            router,
        }
    }

    /// Continues the comparison of all keys of the source. Returns true once it is complete.
    pub fn compare(&mut self, deadline: Instant) -> Result<bool, Failure> {
        while let Some(cursor) = self.cursor.as_ref().filter(|_| Instant::now() < deadline) {
            let (next, keys) = self.source.peer.scan(cursor)?;
            (self.cursor, self.compared_count) = (next, self.compared_count + keys.len() as u64);
            self.repair(keys)?;
        }
        Ok(self.cursor.is_none())
    }

    /// Copies the keys that have changed before this call. Returns false if some are left at the deadline.
    pub fn catch_up(&mut self, deadline: Instant) -> Result<bool, Failure> {
        let goal = info_number(&self.source.peer.text(&["INFO", "replication"])?, "master_repl_offset");
        if !self.copy_pending(deadline)? || !self.await_feed(deadline, |state| state.offset >= Some(goal))? {
            return Ok(false);
        }
        let Changes { keys, invalidations, has_flush, .. } = mem::take(&mut self.feed.state()?.changes);
        // These can also delete the copy of a later write, but its key is among these changes or later ones.
        for invalidation in invalidations {
            self.router.primaries[0].call(&invalidation)?;
            self.has_exact_count = false;
        }
        if has_flush {
            self.stale = (0..self.router.primaries.len()).map(|index| (index, "0".to_owned())).collect();
        }
        self.pending.extend(keys);
        self.copy_pending(deadline)
    }

    /// The last `catch_up`, once the source refuses writes.
    pub fn finish(&mut self, deadline: Instant) -> Result<bool, Failure> {
        // Pinion's offset can trail its acknowledged writes, but a message follows them in the stream.
        if self.source.is_pinion {
            self.feed.state()?.has_ended = false;
            self.source.peer.call(&["PUBLISH", END_CHANNEL, ""])?;
        }
        Ok(self.await_feed(deadline, |state| state.has_ended || !self.source.is_pinion)? && self.catch_up(deadline)?)
    }

    /// The number of changed keys that wait to be copied.
    pub fn backlog(&self) -> u64 {
        (self.pending.len() + self.feed.state().map_or(0, |state| state.changes.keys.len())) as u64
    }

    /// A line for each thing that the source has beside keys and values, and that Pinion cannot store.
    pub fn omissions(&self) -> Vec<String> {
        let modules = self.feed.state().map(|state| state.modules.clone()).unwrap_or_default();
        let modules = modules.iter().map(|name| format!("the data that the module {name} has outside of keys"));
        let stream = self.idempotent_stream.as_deref().map(quoted);
        let producers = stream.map(|key| format!("the idempotent producers of streams such as {key}"));
        modules.chain(producers).map(|what| format!("Not imported: {what}.")).collect()
    }

    fn await_feed(&self, deadline: Instant, is_ready: impl Fn(&State) -> bool) -> Result<bool, Failure> {
        while !is_ready(&*self.feed.state()?) {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            thread::sleep(POLL_EVERY);
        }
        Ok(true)
    }

    fn copy_pending(&mut self, deadline: Instant) -> Result<bool, Failure> {
        while Instant::now() < deadline {
            if let Some((index, cursor)) = self.stale.pop() {
                let (next, mut keys) = self.router.primaries[index].scan(&cursor)?;
                self.stale.extend(next.map(|next| (index, next)));
                keys.retain(|key| self.source.slots.iter().any(|slots| slots.contains(&key_slot(key))));
                self.repair(keys)?;
            } else if self.pending.is_empty() {
                break;
            } else {
                let keys = self.pending.split_off(self.pending.len().saturating_sub(self.window));
                let entries = self.read(&keys)?;
                self.store(&entries)?;
            }
        }
        Ok(self.stale.is_empty() && self.pending.is_empty())
    }

    /// Compares keys, and copies those that differ. Under writes, some always do.
    fn repair(&mut self, mut keys: Vec<Key>) -> Result<(), Failure> {
        while !keys.is_empty() {
            let entries = self.read(&keys.split_off(keys.len().saturating_sub(self.window)))?;
            let differing = self.router.differing(&entries)?;
            self.store(&differing)?;
        }
        Ok(())
    }

    fn read(&mut self, keys: &[Key]) -> Result<Vec<Entry>, Failure> {
        let read = if self.source.is_pinion { Entry::export } else { Entry::dump };
        let entries = read(&mut self.source.peer, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        let bytes: usize = entries.iter().map(|entry| entry.key.len() + entry.payload.len()).sum();
        self.window = (keys.len() * BATCH_BYTES_MAX / (bytes + 1)).clamp(1, BATCH_KEYS_MAX.min(self.window * 4));
        self.has_exact_count &= !entries.iter().any(Entry::has_field_ttls);
        if let Some(stream) = entries.iter().find(|entry| entry.has_producers()) {
            self.idempotent_stream.get_or_insert_with(|| stream.key.clone());
        }
        Ok(entries)
    }

    /// Writes entries to the target, and reads them back.
    fn store(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        self.router.write(entries)?;
        self.updated_count += entries.len() as u64;
        self.router.differing(entries)?.first().map_or(Ok(()), |entry| {
            let causes = "the cluster may be evicting, or have other writers";
            Err(Kind::Failed.because(format!("the key {} differs after its copy; {causes}", quoted(&entry.key))))
        })
    }
}
