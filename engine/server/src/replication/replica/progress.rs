//! Tracks how far the primary's commands have been applied, by matching the cores' replies against the commands sent.
//!
//! ```text
//!   commands --Outbox--> cores --replies--> Progress: the offset after the last applied command
//! ```
//!
//! Each core has its own connection. A stream that `Splitter` has split uses all of them, and any other only the first.
//!
//! The first core forwards commands to other cores, where they run in parallel, so later commands could be applied
//! before an earlier one fails. The outbox therefore wraps a command that can fail, and those after it, between
//! `REPLCONF batch` and `EXEC`. The first core runs this batch in order, with exclusive access to the other shards.
//!
//! Invariants
//! - The applied offset is never inside a transaction or a batch.
//! - It never passes a command that failed.
//!
//! Absent on purpose: sockets and threads.

use std::borrow::Cow;
use std::collections::VecDeque;

use client::{Decoder, RETAINED_BYTES_MAX, RawCommand, request};

use super::commands::{is_infallible, number_at, with_absolute_expiry};
use super::handshake::Position;
use crate::persistence::ssd_commands::{ALL_ITEMS_SENT, unwrapped};
use crate::reactor::replication::PARTED;
use crate::replication::proof::Question;

/// The most commands in one batch. The first core runs the batch while the other cores wait.
const BATCH_COMMANDS_MAX: usize = 512;

/// A point in the stream from which a partial resync can resume.
#[derive(Clone, Copy)]
struct Checkpoint {
    offset: u64,
    database: u64,
    /// The primary's latest timestamp in the stream before this point; 0 if there was none on this connection.
    time_ms: u64,
}

/// An entry in the queue of commands in flight.
enum Pending {
    /// A reply is expected from this core, and advances the offset to this checkpoint; `None` inside a transaction or a
    /// batch.
    Reply(usize, Option<Checkpoint>),
    /// The primary has requested an acknowledgement here.
    AckRequest,
    /// The primary has answered a question here, in this epoch. That counts at the next checkpoint.
    Answer { sent_us: u64, epoch: u64 },
}

/// Commands that are buffered for the cores.
pub struct Outbox {
    checkpoint: Checkpoint,
    /// A MULTI has been added, and its EXEC has not.
    is_in_transaction: bool,
    /// Commands that can fail are wrapped in batches.
    uses_batches: bool,
    /// Commands in the open batch; 0 if none is open.
    batch_len: usize,
    /// The outbox holds a batch with no acknowledgement request after it, so the sender may pause after sending.
    may_pause: bool,
    has_ssd_items: bool,
    has_last_ssd_item: bool,
    /// The link of this replica's questions.
    link: Option<u64>,
    /// The epoch in the last answer to any replica, until it is taken.
    primary_epoch: Option<u64>,
    /// The commands for each core.
    lanes: Vec<Lane>,
    /// The size of all lanes, in bytes.
    len: usize,
    pending: Vec<Pending>,
}

#[derive(Default)]
struct Lane {
    bytes: Vec<u8>,
    /// The database that the core's connection has selected, once it has run these commands.
    database: u64,
}

impl Outbox {
    /// Creates an outbox for the stream after `position`.
    pub fn new(position: &Position) -> Outbox {
        let checkpoint = Checkpoint { offset: position.offset, database: position.database, time_ms: 0 };
        Outbox {
            checkpoint,
            is_in_transaction: false,
            uses_batches: false,
            batch_len: 0,
            may_pause: false,
            has_ssd_items: false,
            has_last_ssd_item: false,
            link: None,
            primary_epoch: None,
            lanes: vec![Lane::default()],
            len: 0,
            pending: Vec::new(),
        }
    }

    /// Adapts the outbox to a server with `core_count` cores.
    #[must_use]
    pub fn for_cores(self, core_count: usize) -> Outbox {
        Outbox { uses_batches: core_count > 1, lanes: (0..core_count).map(|_| Lane::default()).collect(), ..self }
    }

    /// Makes the answers to the questions of `link` count.
    #[must_use]
    pub fn for_link(self, link: Option<u64>) -> Outbox {
        Outbox { link, ..self }
    }

    /// The primary's epoch, if it has sent one since the last call.
    pub fn take_primary_epoch(&mut self) -> Option<u64> {
        self.primary_epoch.take()
    }

    /// True if the sender may pause after sending: the outbox holds a batch with no acknowledgement request after it.
    pub fn may_pause(&self) -> bool {
        self.may_pause
    }

    /// The number of buffered bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if nothing is buffered.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds the next command of the stream, to be applied through the first core.
    pub fn add(&mut self, command: &RawCommand, now_ms: impl FnMut() -> u64) {
        self.select(0);
        if self.uses_batches {
            self.batch(command);
        }
        let rewritten = self.unwrap(command).or_else(|| with_absolute_expiry(command, now_ms).map(Cow::Owned));
        self.push(0, command, rewritten.as_deref().unwrap_or(command.bytes()));
    }

    /// Adds the next command of a split stream, to be applied by `core`.
    pub fn add_for(&mut self, core: usize, command: &RawCommand) {
        self.select(core);
        let unwrapped = self.unwrap(command);
        self.push(core, command, unwrapped.as_deref().unwrap_or(command.bytes()));
    }

    /// Adds the command that empties the SSD tier, before the stream.
    pub fn drop_ssd_items(&mut self) {
        self.write(0, &request(["PINION", "SSD-DROP"]), Some(self.checkpoint));
    }

    /// True if the outbox has items that the primary sends from its SSD in bulk.
    pub fn has_ssd_items(&self) -> bool {
        self.has_ssd_items
    }

    /// True once after the primary has said that it has sent all items from its SSD.
    pub fn take_last_ssd_item(&mut self) -> bool {
        std::mem::take(&mut self.has_last_ssd_item)
    }

    fn unwrap<'c>(&mut self, command: &'c RawCommand) -> Option<Cow<'c, [u8]>> {
        unwrapped(command).inspect(|_| self.has_ssd_items |= command.is("ping"))
    }

    /// Like `add_for`, for an encoded write that is not part of a transaction.
    #[inline]
    pub fn add_write_for(&mut self, core: usize, command: &[u8]) {
        debug_assert!(!self.is_in_transaction && self.batch_len == 0, "the stream can resume after this write");
        self.select(core);
        self.checkpoint.offset += command.len() as u64;
        self.write(core, command, Some(self.checkpoint));
    }

    /// Makes a core's connection select the stream's database, if it has not.
    #[inline]
    fn select(&mut self, core: usize) {
        if self.lanes[core].database != self.checkpoint.database {
            self.write_select(core);
        }
    }

    #[cold]
    fn write_select(&mut self, core: usize) {
        self.lanes[core].database = self.checkpoint.database;
        self.write(core, &request(["SELECT", &self.checkpoint.database.to_string()]), None);
    }

    /// Adds `command`, which is sent as `bytes`.
    fn push(&mut self, core: usize, command: &RawCommand, bytes: &[u8]) {
        self.checkpoint.offset += command.bytes().len() as u64;
        if command.is("select") {
            self.checkpoint.database = number_at(command, 1).unwrap_or(0);
            self.lanes[core].database = self.checkpoint.database;
        } else if command.is("ping") {
            self.checkpoint.time_ms = number_at(command, 1).unwrap_or(self.checkpoint.time_ms);
            self.has_last_ssd_item |= command.arg(1) == ALL_ITEMS_SENT;
            if let Some((Question { link, sent_us }, epoch)) = Question::parse_answer(command.arg(1)) {
                self.primary_epoch = Some(epoch);
                self.pending.extend((self.link == Some(link)).then_some(Pending::Answer { sent_us, epoch }));
            }
        }
        self.is_in_transaction = command.is("multi") || self.is_in_transaction && !command.is("exec");
        let checkpoint = (!self.is_in_transaction && self.batch_len == 0).then_some(self.checkpoint);
        if command.is("replconf") {
            // A PING takes the place of GETACK: its reply shows that all earlier commands have run.
            self.write(core, &request(["PING"]), checkpoint);
            self.pending.push(Pending::AckRequest);
            self.may_pause = false;
        } else {
            self.write(core, bytes, checkpoint);
        }
    }

    #[inline]
    fn write(&mut self, core: usize, bytes: &[u8], checkpoint: Option<Checkpoint>) {
        self.lanes[core].bytes.extend_from_slice(bytes);
        self.len += bytes.len();
        self.pending.push(Pending::Reply(core, checkpoint));
    }

    /// Opens, extends or closes the batch for the command that is added next.
    fn batch(&mut self, command: &RawCommand) {
        let is_unbatched = self.is_in_transaction || ["multi", "exec", "replconf"].iter().any(|name| command.is(name));
        if is_unbatched || self.batch_len == BATCH_COMMANDS_MAX {
            self.close_batch();
        }
        if is_unbatched || self.batch_len == 0 && is_infallible(command) {
            return;
        }
        if self.batch_len == 0 {
            self.write(0, &request(["REPLCONF", "batch", "1"]), None);
            self.may_pause = true;
        }
        self.batch_len += 1;
    }

    fn close_batch(&mut self) {
        if std::mem::take(&mut self.batch_len) > 0 {
            self.write(0, &request(["EXEC"]), Some(self.checkpoint));
        }
    }

    /// Records the buffered commands as in flight. Send `bytes_for` each core, then call `clear`.
    pub fn mark_in_flight(&mut self, progress: &mut Progress) {
        self.close_batch();
        progress.lanes.resize_with(self.lanes.len(), LaneProgress::default);
        progress.pending.extend(self.pending.drain(..));
    }

    /// The buffered commands for a core.
    pub fn bytes_for(&self, core: usize) -> &[u8] {
        &self.lanes[core].bytes
    }

    /// Empties the buffers.
    pub fn clear(&mut self) {
        for lane in &mut self.lanes {
            lane.bytes.clear();
            lane.bytes.shrink_to(RETAINED_BYTES_MAX);
        }
        (self.len, self.may_pause, self.has_ssd_items) = (0, false, false);
    }
}

/// The replies of one core.
#[derive(Default)]
struct LaneProgress {
    replies: Decoder,
    /// Replies that have arrived before those to earlier commands on other cores.
    early_count: usize,
    /// The core has reported that it will run no more commands, because this server was promoted.
    is_detached: bool,
}

/// The commands in flight, and the offset up to which the stream is applied.
pub struct Progress {
    pending: VecDeque<Pending>,
    applied: Checkpoint,
    lanes: Vec<LaneProgress>,
    error: Option<String>,
    /// The time and epoch of an answer that waits for a checkpoint, and of the last that has reached one.
    answer: Option<(u64, u64)>,
    confirmed: Option<(u64, u64)>,
}

impl Progress {
    /// Starts tracking at `position`.
    pub fn new(position: &Position) -> Progress {
        let applied = Checkpoint { offset: position.offset, database: position.database, time_ms: 0 };
        let (pending, error, answer, confirmed) = Default::default();
        Progress { pending, applied, lanes: vec![LaneProgress::default()], error, answer, confirmed }
    }

    /// The time and epoch of the last answer before which everything is applied.
    pub fn confirmed(&self) -> Option<(u64, u64)> {
        self.confirmed
    }

    /// The applied offset.
    pub fn offset(&self) -> u64 {
        self.applied.offset
    }

    /// The offset and the selected database, if the data matches them exactly: nothing is in flight or has failed.
    pub fn exact_position(&self) -> Option<(u64, u64)> {
        (self.pending.is_empty() && self.error.is_none()).then_some((self.applied.offset, self.applied.database))
    }

    /// True if no command is in flight.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Every write that the primary acknowledged before this time on its clock has been applied; 0 if unknown.
    pub fn time_ms(&self) -> u64 {
        self.applied.time_ms
    }

    /// The error of the first command that failed.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Consumes replies from a core. True if the primary expects an acknowledgement now.
    pub fn feed(&mut self, core: usize, bytes: &[u8]) -> bool {
        self.lanes.resize_with(self.lanes.len().max(core + 1), LaneProgress::default);
        let lane = &mut self.lanes[core];
        lane.replies.feed(bytes);
        loop {
            let on_error = |text: &[u8]| _ = self.error.get_or_insert_with(|| String::from_utf8_lossy(text).into());
            match lane.replies.next_reply(on_error) {
                Ok(Some(PARTED)) => lane.is_detached = true,
                Ok(Some(_)) => lane.early_count += usize::from(self.error.is_none()),
                Ok(None) => break,
                Err(error) => {
                    self.error.get_or_insert_with(|| error.to_string());
                    break;
                }
            }
        }
        self.advance()
    }

    /// Moves the offset past the commands that have been answered, up to the first that has not.
    fn advance(&mut self) -> bool {
        let mut must_ack = false;
        while let Some(front) = self.pending.front() {
            match *front {
                Pending::AckRequest => must_ack = true,
                Pending::Answer { sent_us, epoch } => self.answer = Some((sent_us, epoch)),
                Pending::Reply(core, _) if self.lanes[core].early_count == 0 => break,
                Pending::Reply(core, checkpoint) => {
                    self.lanes[core].early_count -= 1;
                    self.applied = checkpoint.unwrap_or(self.applied);
                    self.confirmed = self.answer.take_if(|_| checkpoint.is_some()).or(self.confirmed);
                }
            }
            self.pending.pop_front();
        }
        must_ack
    }

    /// Advances `position` to the applied offset. Clears it if a command failed, or if one after that offset may have
    /// run.
    pub fn end(self, position: &mut Position) {
        let has_not_run = |pending: &Pending| match *pending {
            Pending::Reply(core, _) => self.lanes[core].is_detached && self.lanes[core].early_count == 0,
            Pending::AckRequest | Pending::Answer { .. } => true,
        };
        if self.error.is_some() || !self.pending.iter().all(has_not_run) {
            *position = Position::default();
        } else {
            (position.offset, position.database) = (self.applied.offset, self.applied.database);
        }
    }
}

#[cfg(test)]
mod tests {
    use client::Reader;

    use super::*;

    #[test]
    fn the_position_survives_only_if_every_outcome_is_known() {
        let sent = [&["INCR", "k"][..], &["MULTI"], &["INCR", "k"], &["EXEC"]].map(request);
        let (first, all) = (sent[0].len() as u64, sent.concat().len() as u64);
        for (replies, expected) in [
            (":1\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n", Some(all)),
            (":1\r\n+OK\r\n+PARTED\r\n", Some(first)),
            (":1\r\n+OK\r\n", None),
            (":1\r\n+OK\r\n+QUEUED\r\n*1\r\n-ERR no\r\n", None),
        ] {
            let mut position = Position { id: "id".to_owned(), ..Position::default() };
            let (mut outbox, mut progress) = (Outbox::new(&position), Progress::new(&position));
            for bytes in &sent {
                let mut command = RawCommand::default();
                command.read(&mut Reader::new(&bytes[..])).unwrap();
                outbox.add(&command, || 0);
            }
            outbox.mark_in_flight(&mut progress);
            replies.as_bytes().chunks(3).for_each(|piece| _ = progress.feed(0, piece));
            progress.end(&mut position);
            assert_eq!(position.known().map(|_| position.offset), expected, "{replies:?}");
        }
    }

    #[test]
    fn an_answer_counts_for_its_own_link_once_its_batch_has_run() {
        let answer = |link, sent_us| Question { link, sent_us }.answer(sent_us + 1);
        let position = Position::default();
        let (mut outbox, mut progress) =
            (Outbox::new(&position).for_cores(2).for_link(Some(7)), Progress::new(&position));
        for bytes in [request(["INCR", "k"]), answer(7, 100), answer(8, 200)] {
            let mut command = RawCommand::default();
            command.read(&mut Reader::new(&bytes[..])).unwrap();
            outbox.add(&command, || 0);
        }
        assert_eq!(outbox.take_primary_epoch(), Some(201));
        outbox.mark_in_flight(&mut progress);
        progress.feed(0, b"+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
        assert_eq!(progress.confirmed(), None);
        progress.feed(0, b"*3\r\n:1\r\n+a\r\n+b\r\n");
        assert_eq!(progress.confirmed(), Some((100, 101)));
    }

    #[test]
    fn the_offset_of_a_split_stream_does_not_pass_the_slowest_core() {
        let sent = request(["SET", "k", "v"]);
        let mut command = RawCommand::default();
        command.read(&mut Reader::new(&sent[..])).unwrap();
        // The commands go to cores 0, 1 and 0. Each core first gets a SELECT.
        for (replies, applied, is_exact) in [
            (["+OK\r\n+OK\r\n+OK\r\n", "+OK\r\n+OK\r\n"], 3, true),
            (["+OK\r\n+OK\r\n+OK\r\n", ""], 1, false),
            (["+OK\r\n+OK\r\n+OK\r\n", "+PARTED\r\n"], 1, false),
            (["+OK\r\n+OK\r\n+PARTED\r\n", "+PARTED\r\n"], 1, true),
            (["+OK\r\n+OK\r\n+PARTED\r\n", ""], 1, false),
            (["+OK\r\n+OK\r\n+OK\r\n", "+OK\r\n-ERR no\r\n"], 1, false),
        ] {
            let mut position = Position { id: "id".to_owned(), offset: 0, database: 5 };
            let (mut outbox, mut progress) = (Outbox::new(&position).for_cores(2), Progress::new(&position));
            [0, 1, 0].into_iter().for_each(|core| outbox.add_for(core, &command));
            outbox.mark_in_flight(&mut progress);
            assert_eq!(outbox.bytes_for(1), [request(["SELECT", "5"]), sent.clone()].concat());
            replies.iter().enumerate().for_each(|(core, replies)| _ = progress.feed(core, replies.as_bytes()));
            assert_eq!(progress.offset(), applied * sent.len() as u64, "{replies:?}");
            progress.end(&mut position);
            assert_eq!(position.known().is_some(), is_exact, "{replies:?}");
        }
    }
}
