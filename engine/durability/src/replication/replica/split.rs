//! Divides the replication stream into rounds, which all cores apply in parallel, and the commands between them.
//!
//! ```text
//!   rounds: writes of one key, PUBLISH, and short transactions of those, such as an MSET
//!       |  a command that needs several keys at once, or all (RENAME, FLUSHALL)    ^  a stretch without any
//!       v                                                                          |
//!   serial: the first core forwards and borrows as for any client
//! ```
//!
//! Both go to the first core on one connection, which keeps them in order.
//!
//! Absent on purpose: the streams of Redis and Valkey. They are applied serially, so that nothing runs after a command
//! that Pinion does not support, and one core keeps up with a primary that writes on one thread.

use cache::{MESSAGE_SLOT, Routing, SLOT_COUNT, initial_owner, shard_count};
use client::RawCommand;

use super::in_place::single_key_write;
use super::progress::Outbox;
use crate::persistence::ssd_commands::{is_demotion, unwrapped};

/// Rounds resume after this many commands or transactions that could be in one. Serial commands share loans, and a
/// round between them would prevent that.
const SERIAL_STRETCH: usize = 128;
/// A transaction with more commands or bytes is applied serially, instead of being buffered until its end.
const BUFFERED_COMMANDS_MAX: usize = 512;
const BUFFERED_BYTES_MAX: usize = 64 * 1024;
/// A longer command is sent by itself, because its value would be copied twice in a round.
const COMMAND_BYTES_MAX: usize = 32 * 1024;
/// A round ends once one core has this many commands, since that core serves no client until it has run them.
const COMMANDS_PER_CORE_MAX: usize = 512;

/// What a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    /// It is MULTI, EXEC or SELECT, which a round expresses in its index.
    Nothing,
    /// The core that owns the slot at this position.
    Slot(u16),
    /// The first core, but no loan.
    Connection,
    Several,
}

/// Decides how each command of the stream is applied.
pub struct Splitter {
    routing: Routing,
    /// For each core, its commands in the open round, unless shards have moved.
    counts: Vec<usize>,
    /// The commands of an unfinished transaction are `buffered[..count]`. The others keep their allocations.
    buffered: Vec<(RawCommand, Needs)>,
    count: usize,
    buffered_bytes: usize,
    is_in_transaction: bool,
    /// How many more commands or transactions are applied serially, even if they could be in a round.
    serial_left: usize,
}

impl Splitter {
    /// Creates a splitter for a server with `core_count` cores.
    pub fn new(routing: Routing, core_count: usize) -> Splitter {
        Splitter {
            routing,
            counts: vec![0; core_count],
            buffered: Vec::new(),
            count: 0,
            buffered_bytes: 0,
            is_in_transaction: false,
            serial_left: 0,
        }
    }

    /// Takes the next command, and leaves a spare one in its place. Adds it to `outbox`, unless it is part of an
    /// unfinished transaction.
    pub fn push(&mut self, command: &mut RawCommand, outbox: &mut Outbox) {
        let needs = self.needs_of(command);
        self.is_in_transaction = command.is("multi") || self.is_in_transaction && !command.is("exec");
        self.buffered_bytes += command.bytes().len();
        if self.count == self.buffered.len() {
            self.buffered.push((RawCommand::default(), needs));
        }
        std::mem::swap(&mut self.buffered[self.count].0, command);
        self.buffered[self.count].1 = needs;
        self.count += 1;
        let is_long = self.count >= BUFFERED_COMMANDS_MAX || self.buffered_bytes >= BUFFERED_BYTES_MAX;
        if needs == Needs::Several || self.is_in_transaction && is_long {
            self.serial_left = SERIAL_STRETCH;
        } else if self.is_in_transaction && self.serial_left == 0 {
            return;
        }
        let buffered = std::mem::take(&mut self.buffered);
        let commands = &buffered[..std::mem::take(&mut self.count)];
        if self.serial_left > 0 {
            self.serial_left -= usize::from(!self.is_in_transaction);
            // A Pinion primary sends no relative TTL.
            commands.iter().for_each(|(command, _)| outbox.add(command, || 0));
        } else if needs == Needs::Connection {
            outbox.add_unbatched(&commands[0].0);
        } else {
            self.add_to_round(commands, outbox);
        }
        (self.buffered, self.buffered_bytes) = (buffered, 0);
    }

    /// Adds a command, or a whole transaction.
    fn add_to_round(&mut self, commands: &[(RawCommand, Needs)], outbox: &mut Outbox) {
        let (mut is_first, mut is_full) = (true, false);
        for (command, needs) in commands {
            if let Needs::Slot(slot) = *needs {
                is_full |= self.count(slot, outbox);
                outbox.add_to_round(command, slot, std::mem::take(&mut is_first));
            } else {
                outbox.skip(command);
            }
        }
        if is_full {
            outbox.close_round();
        }
    }

    /// A faster `push` for the usual stream. Adds the complete single-key writes at the start of `bytes` to `outbox`,
    /// and returns their length.
    pub fn split_writes(&mut self, bytes: &[u8], outbox: &mut Outbox) -> usize {
        if self.is_in_transaction || self.serial_left > 0 {
            return 0;
        }
        let mut rest = bytes;
        while let Some((command, key)) = single_key_write(rest).filter(|it| it.0.len() <= COMMAND_BYTES_MAX) {
            let slot = self.routing.map.position(cache::slot(key));
            let is_full = self.count(slot, outbox);
            outbox.add_write_to_round(command, slot);
            if is_full {
                outbox.close_round();
            }
            rest = &rest[command.len()..];
        }
        bytes.len() - rest.len()
    }

    /// Counts a command that is about to join the round. True if the round should end after it.
    #[inline]
    fn count(&mut self, slot: u16, outbox: &Outbox) -> bool {
        if outbox.is_round_empty() {
            self.counts.fill(0);
        }
        let (position, shards) = (usize::from(slot), shard_count(self.counts.len()));
        let core = initial_owner(position * shards / usize::from(SLOT_COUNT), shards, self.counts.len());
        self.counts[core.index()] += 1;
        self.counts[core.index()] >= COMMANDS_PER_CORE_MAX
    }

    fn needs_of(&self, command: &RawCommand) -> Needs {
        let of_key = |key: &[u8]| match command.bytes().len() > COMMAND_BYTES_MAX && !self.is_in_transaction {
            true => Needs::Connection,
            false => Needs::Slot(self.routing.map.position(cache::slot(key))),
        };
        if self.is_in_transaction && command.bytes().len() >= BUFFERED_BYTES_MAX {
            return Needs::Several;
        }
        if is_demotion(command) {
            return of_key(command.arg(1));
        }
        if let Some(inner) = unwrapped(command) {
            return single_key_write(&inner).map_or(Needs::Several, |(_, key)| of_key(key));
        }
        if let Some(index) = cache::only_written_key(command.arg(0), command.arg(1), command.args().len()) {
            return of_key(command.arg(index));
        }
        if command.is("publish") && command.args().len() == 3 {
            return if of_key(b"") == Needs::Connection { Needs::Several } else { Needs::Slot(MESSAGE_SLOT) };
        }
        if command.is("select") || command.is(if self.is_in_transaction { "exec" } else { "multi" }) {
            return Needs::Nothing;
        }
        let is_local = !self.is_in_transaction && (command.is("ping") || command.is("replconf"));
        if is_local { Needs::Connection } else { Needs::Several }
    }
}

#[cfg(test)]
mod tests {
    use client::{Reader, request};

    use super::*;
    use crate::replication::replica::{Position, Progress};

    /// Splits a stream for two cores, and replies to it. Returns the requests, a round as its number of commands, and
    /// the database after the stream.
    fn apply(commands: &[&str], is_in_place: bool) -> (String, u64) {
        let stream = Vec::from_iter(commands.iter().flat_map(|text| request(Vec::from_iter(text.split(' ')))));
        let (position, mut splitter) = (Position::default(), Splitter::new(Routing::with_seed(1), 2));
        let (mut outbox, mut progress) = (Outbox::new(&position).for_cores(2), Progress::new(&position));
        let (mut input, mut command) = (Reader::new(&stream[..]), RawCommand::default());
        while command.read(&mut input).is_ok() {
            splitter.push(&mut command, &mut outbox);
            if is_in_place {
                input.consume(splitter.split_writes(input.buffered(), &mut outbox));
            }
        }
        outbox.mark_in_flight(&mut progress);
        let (mut sent, mut names) = (Reader::new(outbox.bytes()), Vec::new());
        while command.read(&mut sent).is_ok() {
            progress.feed(b"+OK\r\n");
            names.push(match command.arg(1) {
                b"round" => (command.arg(2).len() / 8).to_string(),
                _ => String::from_utf8_lossy(command.arg(0)).into_owned(),
            });
        }
        let (offset, database) = progress.exact_position().unwrap();
        assert_eq!(offset, stream.len() as u64);
        (names.join(" "), database)
    }

    #[test]
    fn only_commands_that_need_several_keys_at_once_are_serial() {
        let large = format!("SET a {}", "v".repeat(COMMAND_BYTES_MAX));
        let table: [(&[&str], &str, u64); 7] = [
            (&["SET a 1", "HSET b f v", "UNLINK a", "PING", "XGROUP SETID a g 0"], "3 PING 1", 0),
            (&["SET a 1", "MULTI", "SET a 1", "SELECT 1", "SET b 1", "EXEC", "PUBLISH a m"], "4", 1),
            (&["SELECT 3"], "0", 3),
            (&["SELECT 3", "SET b 1", &large, "SET b 1"], "1 SELECT SET 1", 3),
            (&["SET a 1", "DEL a b", "SET a 1"], "1 DEL SET", 0),
            (&["SET a 1", "MULTI", "SET a 1", "RENAME a b", "EXEC"], "1 MULTI SET RENAME EXEC", 0),
            (&["MOVE a 1"], "REPLCONF MOVE EXEC", 0),
        ];
        for ((commands, names, database), is_in_place) in table.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            assert_eq!(apply(commands, is_in_place), (names.to_owned(), database), "{commands:?}");
        }
    }

    #[test]
    fn a_round_is_bounded_for_each_core_and_never_divides_a_transaction() {
        let commands = [&["SET a 1"; COMMANDS_PER_CORE_MAX - 1][..], &["MULTI", "DEL a", "DEL a", "EXEC", "DEL a"]];
        assert_eq!(apply(&commands.concat(), true).0, format!("{} 1", COMMANDS_PER_CORE_MAX + 1));
    }

    #[test]
    fn a_long_transaction_is_serial_to_its_end_and_rounds_resume_later() {
        let sets = ["SET a 1"; 2 * BUFFERED_COMMANDS_MAX];
        let (names, _) = apply(&[&["MULTI"][..], &sets, &["EXEC"], &sets[..SERIAL_STRETCH + 1]].concat(), true);
        assert_eq!(names, format!("MULTI {}EXEC {}2", "SET ".repeat(sets.len()), "SET ".repeat(SERIAL_STRETCH - 1)));
    }
}
