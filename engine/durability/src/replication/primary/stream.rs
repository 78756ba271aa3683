//! The replication stream: its ID, its backlog, and the rule for accepting a partial resync.
//!
//! Invariant: a replica that resumes at `resume_offset` misses no byte and gets none twice, under either replication
//! ID.

use cache::{Commands, StreamPosition};
use environment::random_name;

use super::backlog::{Backlog, Room};

/// The stream that this server produces. The default value stands for no stream.
#[derive(Default)]
pub struct ReplicationStream {
    /// The replication ID; empty if there is no stream.
    pub id: String,
    /// The retained tail.
    pub backlog: Backlog,
    /// The selected database; `None` makes the next chunk start with SELECT.
    pub database: Option<usize>,
    /// The term of the shard's history that it carries; 0 unless this server is a primary in a cluster.
    pub term: u64,
    /// The offset after the last write.
    pub written: u64,
    /// The previous replication ID, and the offset up to which that stream and this one are identical.
    pub previous: Option<StreamPosition>,
    /// After a promotion, the deadline for learning `previous`, in monotonic microseconds. No replica is served until
    /// then or until it is known.
    pub pending_until_us: Option<u64>,
    /// This server is a replica, and has passed the stream on to a replica of its own.
    pub is_relayed: bool,
}

impl ReplicationStream {
    /// Starts a stream with a random ID.
    pub fn start() -> ReplicationStream {
        ReplicationStream { id: random_name(), ..ReplicationStream::default() }
    }

    /// Returns `offset` if a replica of the stream `id` can resume there; `None` if it needs a full sync.
    pub fn resume_offset(&self, id: &str, offset: u64) -> Option<u64> {
        let is_current = id == self.id && !id.is_empty();
        let is_previous = self.previous.as_ref().is_some_and(|(previous, end)| previous == id && offset <= *end);
        let is_retained = (self.backlog.start()..=self.backlog.end()).contains(&offset);
        ((is_current || is_previous) && is_retained).then_some(offset)
    }

    /// Appends commands.
    pub fn push(&mut self, commands: Commands<'_>, room: &Room<'_>) {
        commands.write(&mut self.database, |bytes| self.backlog.push_within(bytes, room));
        self.written = self.backlog.end();
    }
}

#[cfg(test)]
mod tests {
    use client::request;
    use proptest::prelude::*;

    use super::*;

    /// A model of a replica.
    #[derive(Clone, Debug, Default)]
    struct Reader {
        /// The replication ID that it knows.
        id: String,
        /// The total number of bytes that it has.
        offset: u64,
        read: Vec<u8>,
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// A write in a database.
        Write(usize, u8),
        /// A reader takes at most this many bytes.
        Read(usize, usize),
        /// A reader reconnects.
        Reconnect(usize),
        /// The backlog is trimmed to this many bytes.
        Trim(u64),
        /// A fully synced replica is promoted, and continues the stream under a new ID.
        Promote,
    }

    fn steps() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (0usize..3, any::<u8>()).prop_map(|(database, byte)| Step::Write(database, byte)),
            8 => (0usize..3, 1usize..200).prop_map(|(reader, most)| Step::Read(reader, most)),
            3 => (0usize..3).prop_map(Step::Reconnect),
            1 => (0u64..600).prop_map(Step::Trim),
            1 => Just(Step::Promote),
        ]
    }

    proptest! {
        #[test]
        fn a_resumed_replica_misses_nothing(steps in prop::collection::vec(steps(), 1..300)) {
            let mut stream = ReplicationStream::start();
            // Every byte of the stream, under any ID.
            let mut all = Vec::new();
            let mut readers = vec![Reader { id: stream.id.clone(), ..Reader::default() }; 3];
            for step in steps {
                match step {
                    Step::Write(database, byte) => {
                        let bytes = request([&[byte; 3][..usize::from(byte % 4)], b"x"]);
                        let before = stream.backlog.end();
                        let directory = "".as_ref();
                        let room = Room { needed_offset: 0, bytes_max: u64::MAX, directory, disk_bytes_min: 0 };
                        stream.push(Commands { bytes: &bytes, database, database_after: database }, &room);
                        let mut at = before;
                        while at < stream.backlog.end() {
                            let piece = stream.backlog.slice_from(at).unwrap();
                            all.extend_from_slice(piece);
                            at += piece.len() as u64;
                        }
                    }
                    Step::Read(reader, most) => {
                        let reader = &mut readers[reader];
                        let piece = stream.backlog.slice_from(reader.offset).unwrap();
                        let piece = &piece[..piece.len().min(most)];
                        reader.read.extend_from_slice(piece);
                        reader.offset += piece.len() as u64;
                    }
                    Step::Reconnect(reader) => {
                        let reader = &mut readers[reader];
                        if stream.resume_offset(&reader.id, reader.offset) != Some(reader.offset) {
                            // A full sync.
                            (reader.offset, reader.read) = (stream.backlog.end(), all.clone());
                        }
                        reader.id.clone_from(&stream.id);
                    }
                    Step::Trim(bytes) => {
                        let end = stream.backlog.end();
                        let needed = readers.iter().map(|reader| reader.offset).min().unwrap_or(end);
                        stream.backlog.drop_before(needed.min(end.saturating_sub(bytes)));
                    }
                    Step::Promote => {
                        let previous = (stream.id.clone(), stream.backlog.end());
                        stream = ReplicationStream::start();
                        stream.backlog.shift(previous.1);
                        stream.previous = Some(previous);
                        for reader in &mut readers {
                            if stream.resume_offset(&reader.id, reader.offset).is_none() {
                                (reader.offset, reader.read) = (stream.backlog.end(), all.clone());
                            }
                            reader.id.clone_from(&stream.id);
                        }
                    }
                }
            }
            for reader in &readers {
                prop_assert_eq!(reader.offset, reader.read.len() as u64);
                prop_assert!(all.starts_with(&reader.read));
            }
        }
    }
}
