//! A simulated replica's end of the link to its primary, from the reply to PSYNC to the replication stream.
//!
//! ```text
//!   Handshake --+CONTINUE--> Stream
//!       \--+FULLRESYNC--> Transfer (the old data is kept) --complete--> Load (the old data is deleted) --> Stream
//! ```

use std::io;

use cache::{Cache, ClientIndex, ClientOrigin, Now};
use client::{RawCommand, Reader};
use durability::replication::replica::{Outbox, Position, Progress, PsyncReply, parse_psync_reply};
use reactor::PARTED;

use super::server::{Server, execute_stream, load_snapshot};
use super::wire::Wire;

/// The interval between REPLCONF ACKs.
const ACK_EVERY_US: u64 = 1_000_000;

/// The stage of a link.
enum Stage {
    Handshake,
    /// Receiving the snapshot that corresponds to this stream position. Holds its EOF marker once that has arrived.
    Transfer(Position, Option<Vec<u8>>),
    /// The snapshot has arrived and is to be loaded.
    Load(Position, Vec<u8>),
    Stream(Box<Streaming>),
}

/// The state of applying the replication stream.
struct Streaming {
    outbox: Outbox,
    progress: Progress,
    /// The session that executes the commands.
    client: ClientIndex,
    /// Commands that are queued but not executed.
    pending: Vec<u8>,
    acked_us: u64,
}

/// A replica's link to its primary.
pub struct Link {
    /// The connection to the primary.
    pub wire: Wire,
    /// The revision of the replication target (set by REPLICAOF) for which this link was opened.
    revision: u64,
    stage: Stage,
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// No change of stage.
    None,
    /// A partial resync has succeeded.
    Continued,
    /// All data was deleted for a full sync.
    Emptied,
    /// The full sync is complete.
    Copied,
}

impl Link {
    /// Creates a link that has just sent PSYNC.
    pub fn new(wire: Wire, revision: u64) -> Link {
        Link { wire, revision, stage: Stage::Handshake }
    }

    /// True if it is applying the replication stream.
    pub fn is_online(&self) -> bool {
        matches!(self.stage, Stage::Stream(_))
    }

    /// Processes the bytes that have arrived, and executes at most `commands` commands.
    ///
    /// # Errors
    /// The replica cannot apply what its primary sent.
    pub fn step(
        &mut self,
        server: &mut Server,
        position: &mut Position,
        commands: usize,
        now: Now,
    ) -> Result<Event, String> {
        match &mut self.stage {
            Stage::Handshake => {
                let Some(line) = line(&mut self.wire.arrived) else { return Ok(Event::None) };
                match parse_psync_reply(&line).map_err(|error| error.to_string())? {
                    PsyncReply::Continue(id) => {
                        position.id = id.unwrap_or_else(|| position.id.clone());
                        self.begin_stream(server, position, now);
                        Ok(Event::Continued)
                    }
                    PsyncReply::FullResync(next) => {
                        self.stage = Stage::Transfer(next, None);
                        server.core.cache.replica_role.update_stats(self.revision, |stats| stats.is_syncing = true);
                        Ok(Event::None)
                    }
                }
            }
            Stage::Transfer(_, mark @ None) => {
                let Some(head) = line(&mut self.wire.arrived) else { return Ok(Event::None) };
                let name = head.strip_prefix("$EOF:").ok_or_else(|| format!("expected a snapshot, got {head}"))?;
                *mark = Some(name.as_bytes().to_vec());
                Ok(Event::None)
            }
            Stage::Transfer(next, Some(mark)) => {
                let arrived = &mut self.wire.arrived;
                let Some(end) = arrived.windows(mark.len()).position(|bytes| bytes == mark) else {
                    return Ok(Event::None);
                };
                let snapshot = arrived.drain(..end + mark.len()).take(end).collect();
                self.stage = Stage::Load(next.clone(), snapshot);
                *position = Position::default();
                server.core.cache.replica_role.update_stats(self.revision, |stats| stats.offset = 0);
                server.core.cache.clear_for_full_sync();
                server.core.cache.take_effects();
                Ok(Event::Emptied)
            }
            Stage::Load(next, snapshot) => {
                let database = load_snapshot(&mut server.core.cache, &snapshot[..])?;
                *position = Position { database, ..next.clone() };
                server.core.cache.saves.set_loading(false);
                server.core.cache.set_loading(false);
                self.begin_stream(server, position, now);
                Ok(Event::Copied)
            }
            Stage::Stream(streaming) => {
                streaming.take(&mut self.wire.arrived, now)?;
                let must_ack = streaming.run(&mut server.core.cache, commands)?;
                if must_ack || now.mono_us - streaming.acked_us >= ACK_EVERY_US {
                    streaming.acked_us = now.mono_us;
                    let offset = streaming.progress.offset();
                    server.core.cache.replica_role.update_stats(self.revision, |stats| stats.offset = offset);
                    // A closed connection is reported by the next `pass`.
                    let _ = self.wire.send(&client::request(["REPLCONF", "ACK", &offset.to_string()]));
                }
                Ok(Event::None)
            }
        }
    }

    fn begin_stream(&mut self, server: &mut Server, position: &Position, now: Now) {
        let cache = &mut server.core.cache;
        let client = cache.connect(ClientOrigin::default(), now);
        cache.attach_primary(client);
        cache.replica_role.update_stats(self.revision, |stats| {
            (stats.is_connected, stats.is_syncing) = (true, false);
            (stats.offset, stats.replication_id) = (position.offset, position.id.clone());
        });
        let (outbox, progress) = (Outbox::new(position), Progress::new(position));
        let streaming = Streaming { outbox, progress, client, pending: Vec::new(), acked_us: 0 };
        self.stage = Stage::Stream(Box::new(streaming));
    }

    /// Ends the link after a disconnect or a new REPLICAOF. Queued commands are still executed, unless `has_parted`
    /// says that the replica has been promoted.
    ///
    /// # Errors
    /// The replica cannot apply what its primary sent.
    pub fn end(self, server: &mut Server, position: &mut Position, has_parted: bool) -> Result<(), String> {
        let cache = &mut server.core.cache;
        cache.replica_role.update_stats(self.revision, |stats| {
            (stats.is_connected, stats.is_syncing) = (false, false);
        });
        let Stage::Stream(mut streaming) = self.stage else { return Ok(()) };
        if has_parted {
            streaming.progress.feed(PARTED);
        } else {
            streaming.run(cache, usize::MAX)?;
        }
        cache.disconnect(streaming.client);
        streaming.progress.end(position);
        cache.replica_role.update_stats(self.revision, |stats| stats.offset = position.offset);
        Ok(())
    }
}

impl Streaming {
    /// Queues the complete commands that have arrived.
    fn take(&mut self, arrived: &mut Vec<u8>, now: Now) -> Result<(), String> {
        let (mut command, mut at) = (RawCommand::default(), 0);
        loop {
            match command.read(&mut Reader::new(&arrived[at..])) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(format!("the stream {}: {error}", crate::trace::shown(&arrived[at..]))),
            }
            at += command.consumed();
            self.outbox.add(&command, || now.unix_ms);
        }
        arrived.drain(..at);
        self.outbox.mark_in_flight(&mut self.progress);
        self.pending.extend_from_slice(self.outbox.bytes());
        self.outbox.clear();
        Ok(())
    }

    /// Executes at most `commands` commands. Returns true if the primary has asked for an acknowledgement.
    fn run(&mut self, cache: &mut Cache, commands: usize) -> Result<bool, String> {
        let (replies, taken) = execute_stream(cache, self.client, &self.pending, commands)?;
        self.pending.drain(..taken);
        let must_ack = self.progress.feed(&replies);
        match self.progress.error() {
            Some(refused) => Err(format!("a replicated command failed: {refused}")),
            None => Ok(must_ack),
        }
    }
}

/// Takes the next complete line, skipping the empty ones that are keepalives.
fn line(arrived: &mut Vec<u8>) -> Option<String> {
    loop {
        let end = arrived.iter().position(|byte| *byte == b'\n')?;
        let line: Vec<u8> = arrived.drain(..=end).collect();
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        if !line.is_empty() {
            return Some(line);
        }
    }
}
