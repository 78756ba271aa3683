//! The Raft log and vote, as openraft reads and writes them.
//!
//! Invariant: an appended entry is readable at once: from memory until it is on disk, and from the file afterwards.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use prost::Message;
use redb::{ReadableDatabase, ReadableTable, WriteTransaction};

use super::{LOG, PURGED, Store, VOTE, failed, note};
use crate::member::lock;
use crate::raft::{Entry, LogId, Types, Vote};
use crate::{codec, wire};

/// One message to a follower takes no more entries once it has this many bytes.
const BATCH_BYTES_MAX: usize = 256 << 10;

type Range = (Bound<u64>, Bound<u64>);

impl Store {
    /// True if this node follows the leader with this vote, and has the entry `previous` on disk.
    pub(crate) fn has_accepted(&self, vote: &wire::Vote, previous: Option<&wire::LogId>) -> bool {
        let is_synced = |id: &wire::LogId| {
            let log = self.database().ok()?.begin_read().ok()?.open_table(LOG).ok()?;
            let entry = wire::Entry::decode(log.get(id.index).ok()??.value()).ok()?;
            Some(entry.id == Some(*id))
        };
        *lock(&self.0.vote) == Some(*vote) && previous.is_none_or(|id| is_synced(id) == Some(true))
    }

    /// Reads the entries of a range, and stops after the one that reaches `bytes_max`.
    fn entries(&self, range: Range, bytes_max: usize) -> io::Result<Vec<Entry>> {
        // Memory is read first: an entry leaves it only after it has reached the file.
        let unsynced = lock(&self.0.unsynced);
        let in_range = unsynced.iter().filter(|(index, _)| range.contains(index));
        let mut newest: BTreeMap<u64, Vec<u8>> = in_range.map(|(index, entry)| (*index, entry.clone())).collect();
        drop(unsynced);
        let log = self.database()?.begin_read().map_err(failed)?.open_table(LOG).map_err(failed)?;
        let (mut stored, mut entries, mut bytes) = (log.range(range).map_err(failed)?, Vec::new(), 0);
        while bytes < bytes_max {
            let entry = match stored.next().transpose().map_err(failed)? {
                Some((index, entry)) => newest.remove(&index.value()).unwrap_or_else(|| entry.value().to_vec()),
                None => match newest.pop_first() {
                    Some((_, entry)) => entry,
                    None => break,
                },
            };
            bytes += entry.len();
            entries.push(read_entry(&entry)?);
        }
        Ok(entries)
    }
}

/// Decodes an entry of the log. Rejects a payload of an unknown kind, which protobuf would drop, leaving what looks
/// like a blank entry.
pub(super) fn read_entry(bytes: &[u8]) -> io::Result<Entry> {
    let entry = wire::Entry::decode(bytes).map_err(io::Error::other)?;
    if entry.payload.is_none() && entry.encoded_len() != bytes.len() {
        return Err(codec::Malformed("this version does not know an entry of the log").into());
    }
    Ok(codec::read_entry(entry)?)
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.entries((range.start_bound().cloned(), range.end_bound().cloned()), usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries((Bound::Included(start), Bound::Excluded(end)), BATCH_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(match self.read::<wire::Vote>(VOTE)? {
            Some(vote) => Some(codec::read_vote(Some(vote))?),
            None => None,
        })
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let unsynced = lock(&self.0.unsynced).values().next_back().cloned();
        let purged = self.read::<wire::LogId>(PURGED)?.map(codec::read_log_id);
        let log = self.database()?.begin_read().map_err(failed)?.open_table(LOG).map_err(failed)?;
        let last = unsynced.or(log.last().map_err(failed)?.map(|(_, entry)| entry.value().to_vec()));
        let last = last.map(|entry| read_entry(&entry)).transpose()?.map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = codec::vote(vote);
        *lock(&self.0.vote) = Some(vote);
        self.write_synced(move |write| note(write, VOTE, &vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<(u64, Vec<u8>)> =
            entries.into_iter().map(|entry| (entry.log_id.index, codec::entry(&entry).encode_to_vec())).collect();
        lock(&self.0.unsynced).extend(entries.iter().cloned());
        let (store, indexes) = (self.clone(), entries.iter().map(|(index, _)| *index).collect::<Vec<_>>());
        let write = move |write: &WriteTransaction| {
            let mut log = write.open_table(LOG).map_err(failed)?;
            entries.iter().try_for_each(|(index, entry)| log.insert(index, &entry[..]).map_err(failed).map(drop))
        };
        let on_synced = move |result: io::Result<()>| {
            if result.is_ok() {
                lock(&store.0.unsynced).retain(|index, _| indexes.binary_search(index).is_err());
            }
            callback.io_completed(result);
        };
        self.submit(Box::new(write), Some(Box::new(on_synced)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first = last.map_or(0, |last| last.index + 1);
        self.write_synced(move |write| remove(write, (Bound::Included(first), Bound::Unbounded))).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let purged = codec::log_id(&last);
        let purge = move |write: &WriteTransaction| {
            note(write, PURGED, &purged)?;
            remove(write, (Bound::Unbounded, Bound::Included(last.index)))
        };
        self.write_synced(purge).await
    }
}

fn remove(write: &WriteTransaction, range: Range) -> io::Result<()> {
    write.open_table(LOG).map_err(failed)?.retain_in(range, |_, _| false).map_err(failed)
}
