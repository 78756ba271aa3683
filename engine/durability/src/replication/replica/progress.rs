//! Tracks how far the primary's commands have been applied, by matching replies against the requests sent.
//!
//! ```text
//!   commands --Outbox--> first core --replies--> Progress: the offset after the last applied command
//! ```
//!
//! The first core forwards commands to other cores, where they run in parallel, so later commands could be applied
//! before an earlier one fails. The outbox therefore wraps a command that can fail, and those after it, between
//! `REPLCONF batch` and `EXEC`. The first core runs this batch in order, with exclusive access to the other shards.
//! `Splitter` puts most commands of a Pinion primary into rounds instead, each of which gets one reply.
//!
//! Invariants
//! - The applied offset is never inside a transaction, a batch or a round.
//! - It never passes a command that failed.
//!
//! Absent on purpose: sockets and threads.

use std::borrow::Cow;
use std::collections::VecDeque;

use cache::{DATABASE_COUNT, RoundBuilder};
use client::{Decoder, RETAINED_BYTES_MAX, RawCommand, request};
use reactor::PARTED;

use super::commands::{is_infallible, number_at, with_absolute_expiry};
use super::handshake::Position;
use crate::persistence::ssd_commands::{ALL_ITEMS_SENT, unwrapped};
use crate::replication::proof::Question;

/// The most commands in one batch. The first core runs the batch while the other cores wait.
const BATCH_COMMANDS_MAX: usize = 512;
/// A round ends once its commands have this size.
const ROUND_BYTES_MAX: usize = 128 * 1024;

/// A point in the stream from which a partial resync can resume.
#[derive(Clone, Copy)]
struct Checkpoint {
    offset: u64,
    database: u64,
    /// The primary's latest timestamp in the stream before this point; 0 if there was none on this connection.
    time_ms: u64,
    /// The offset after the last write; 0 if there was none on this connection.
    written: u64,
}

/// An entry in the queue of commands in flight.
enum Pending {
    /// A reply is expected, and advances the offset to this checkpoint; `None` inside a transaction or a batch.
    Reply(Option<Checkpoint>),
    /// The primary has requested an acknowledgement here.
    AckRequest,
    /// The primary has answered a question here, in this epoch. That counts at the next checkpoint.
    Answer { sent_us: u64, epoch: u64 },
}

/// Commands that are buffered for the first core.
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
    /// The requests, apart from the open round.
    bytes: Vec<u8>,
    /// The database that the connection has selected, once it has run them.
    database: u64,
    round: RoundBuilder,
    /// The checkpoint has moved since the last request.
    is_round_open: bool,
    pending: Vec<Pending>,
}

impl Outbox {
    /// Creates an outbox for the stream after `position`.
    pub fn new(position: &Position) -> Outbox {
        let checkpoint = Checkpoint { offset: position.offset, database: position.database, time_ms: 0, written: 0 };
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
            bytes: Vec::new(),
            database: 0,
            round: RoundBuilder::default(),
            is_round_open: false,
            pending: Vec::new(),
        }
    }

    /// Adapts the outbox to a server with `core_count` cores.
    #[must_use]
    pub fn for_cores(self, core_count: usize) -> Outbox {
        Outbox { uses_batches: core_count > 1, ..self }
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
        self.bytes.len() + self.round.command_bytes()
    }

    /// True if nothing is buffered.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.is_round_open
    }

    /// Adds the next command of the stream.
    pub fn add(&mut self, command: &RawCommand, now_ms: impl FnMut() -> u64) {
        self.close_round();
        // A snapshot can leave a database selected that Pinion lacks. That matters only once a command uses it.
        let needs_none = || ["ping", "replconf", "multi", "select"].iter().any(|name| command.is(name));
        if self.checkpoint.database < DATABASE_COUNT as u64 || !needs_none() {
            self.select();
        }
        if self.uses_batches {
            self.batch(command);
        }
        let rewritten = self.unwrap(command).or_else(|| with_absolute_expiry(command, now_ms).map(Cow::Owned));
        self.push(command, rewritten.as_deref().unwrap_or(command.bytes()));
    }

    /// Like `add`, for a command that needs no loan, although it can fail.
    pub(super) fn add_unbatched(&mut self, command: &RawCommand) {
        self.close_round();
        self.close_batch();
        self.select();
        let unwrapped = self.unwrap(command);
        self.push(command, unwrapped.as_deref().unwrap_or(command.bytes()));
    }

    /// Adds the next command of the stream to the round. `is_first` is false for the later commands of a transaction.
    pub(super) fn add_to_round(&mut self, command: &RawCommand, slot: u16, is_first: bool) {
        self.extend_round(command.bytes().len());
        let unwrapped = self.unwrap(command);
        self.round.add(unwrapped.as_deref().unwrap_or(command.bytes()), slot, self.checkpoint.database, is_first);
    }

    /// Like `add_to_round`, for an encoded write that is not part of a transaction.
    #[inline]
    pub(super) fn add_write_to_round(&mut self, command: &[u8], slot: u16) {
        self.extend_round(command.len());
        self.round.add(command, slot, self.checkpoint.database, true);
    }

    /// Makes the round pass a MULTI, EXEC or SELECT.
    pub(super) fn skip(&mut self, command: &RawCommand) {
        self.extend_round(command.bytes().len());
        self.is_in_transaction = command.is("multi") || self.is_in_transaction && !command.is("exec");
        if command.is("select") {
            self.checkpoint.database = number_at(command, 1).unwrap_or(0);
        }
    }

    /// Moves the end of the round past `len` bytes of the stream. Begins a new round if it is full.
    #[inline]
    fn extend_round(&mut self, len: usize) {
        if self.round.command_bytes() >= ROUND_BYTES_MAX && !self.is_in_transaction {
            self.close_round();
        }
        self.close_batch();
        self.checkpoint.offset += len as u64;
        self.checkpoint.written = self.checkpoint.offset;
        self.is_round_open = true;
    }

    /// True if the round has no command.
    #[inline]
    pub(super) fn is_round_empty(&self) -> bool {
        self.round.command_bytes() == 0
    }

    /// Ends the round, if one is open.
    #[inline]
    pub(super) fn close_round(&mut self) {
        if std::mem::take(&mut self.is_round_open) {
            self.round.finish(&mut self.bytes);
            self.pending.push(Pending::Reply(Some(self.checkpoint)));
        }
    }

    /// Adds the command that empties the SSD tier, before the stream.
    pub fn drop_ssd_items(&mut self) {
        self.write(&request(["PINION", "SSD-DROP"]), Some(self.checkpoint));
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

    /// Makes the connection select the stream's database, if it has not.
    #[inline]
    fn select(&mut self) {
        if self.database != self.checkpoint.database {
            self.database = self.checkpoint.database;
            self.write(&request(["SELECT", &self.database.to_string()]), None);
        }
    }

    /// Adds `command`, which is sent as `bytes`.
    fn push(&mut self, command: &RawCommand, bytes: &[u8]) {
        self.checkpoint.offset += command.bytes().len() as u64;
        if !command.is("ping") && !command.is("replconf") || unwrapped(command).is_some() {
            self.checkpoint.written = self.checkpoint.offset;
        }
        if command.is("select") {
            self.checkpoint.database = number_at(command, 1).unwrap_or(0);
            self.database = self.checkpoint.database;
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
            self.write(&request(["PING"]), checkpoint);
            self.pending.push(Pending::AckRequest);
            self.may_pause = false;
        } else {
            self.write(bytes, checkpoint);
        }
    }

    #[inline]
    fn write(&mut self, bytes: &[u8], checkpoint: Option<Checkpoint>) {
        self.bytes.extend_from_slice(bytes);
        self.pending.push(Pending::Reply(checkpoint));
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
            self.write(&request(["REPLCONF", "batch", "1"]), None);
            self.may_pause = true;
        }
        self.batch_len += 1;
    }

    #[inline]
    fn close_batch(&mut self) {
        if std::mem::take(&mut self.batch_len) > 0 {
            self.write(&request(["EXEC"]), Some(self.checkpoint));
        }
    }

    /// Records the buffered commands as in flight. Send `bytes`, then call `clear`.
    pub fn mark_in_flight(&mut self, progress: &mut Progress) {
        self.close_round();
        self.close_batch();
        progress.pending.extend(self.pending.drain(..));
    }

    /// The buffered requests.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Empties the buffer.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES_MAX.max(2 * ROUND_BYTES_MAX));
        (self.may_pause, self.has_ssd_items) = (false, false);
    }
}

/// The commands in flight, and the offset up to which the stream is applied.
pub struct Progress {
    pending: VecDeque<Pending>,
    applied: Checkpoint,
    replies: Decoder,
    /// The core has reported that it will run no more commands, because this server was promoted.
    is_detached: bool,
    error: Option<String>,
    /// The time and epoch of an answer that waits for a checkpoint, and of the last that has reached one.
    answer: Option<(u64, u64)>,
    confirmed: Option<(u64, u64)>,
}

impl Progress {
    /// Starts tracking at `position`.
    pub fn new(position: &Position) -> Progress {
        let applied = Checkpoint { offset: position.offset, database: position.database, time_ms: 0, written: 0 };
        let (pending, error, answer, confirmed) = Default::default();
        Progress { pending, applied, replies: Decoder::default(), is_detached: false, error, answer, confirmed }
    }

    /// The time and epoch of the last answer before which everything is applied.
    pub fn confirmed(&self) -> Option<(u64, u64)> {
        self.confirmed
    }

    /// The applied offset.
    pub fn offset(&self) -> u64 {
        self.applied.offset
    }

    /// The offset after the last applied write; 0 if there was none on this connection.
    pub fn written_offset(&self) -> u64 {
        self.applied.written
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

    /// Consumes replies. True if the primary expects an acknowledgement now.
    pub fn feed(&mut self, bytes: &[u8]) -> bool {
        self.replies.feed(bytes);
        let mut count = 0;
        loop {
            let on_error = |text: &[u8]| _ = self.error.get_or_insert_with(|| String::from_utf8_lossy(text).into());
            match self.replies.next_reply(on_error) {
                Ok(Some(PARTED)) => self.is_detached = true,
                Ok(Some(_)) => count += usize::from(self.error.is_none()),
                Ok(None) => break,
                Err(error) => {
                    self.error.get_or_insert_with(|| error.to_string());
                    break;
                }
            }
        }
        self.advance(count)
    }

    /// Moves the offset past `count` requests that have been answered.
    fn advance(&mut self, mut count: usize) -> bool {
        let mut must_ack = false;
        while let Some(front) = self.pending.front() {
            match *front {
                Pending::AckRequest => must_ack = true,
                Pending::Answer { sent_us, epoch } => self.answer = Some((sent_us, epoch)),
                Pending::Reply(_) if count == 0 => break,
                Pending::Reply(checkpoint) => {
                    count -= 1;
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
            Pending::Reply(_) => self.is_detached,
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
            replies.as_bytes().chunks(3).for_each(|piece| _ = progress.feed(piece));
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
        progress.feed(b"+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
        assert_eq!(progress.confirmed(), None);
        progress.feed(b"*3\r\n:1\r\n+a\r\n+b\r\n");
        assert_eq!(progress.confirmed(), Some((100, 101)));
    }
}
