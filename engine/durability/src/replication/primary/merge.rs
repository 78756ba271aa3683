//! Merges the cores' chunks into the serial order of their commands.
//!
//! ```text
//!   core 0: [7.1] [7.4] [8 and after]
//!   core 1: [7.2] [7.4]                  floors: batches up to 7 are complete --> 7.1, 7.2, MULTI 7.4 7.4 EXEC
//! ```
//!
//! Invariants
//! - A record is released only once every batch up to its ticket is complete, and so has been flushed.
//! - A core's records keep their order. Records with equal positions keep the order of their arrival.
//! - The parts of one command are released together, as a transaction.
//! - Any other event follows all chunks that have arrived before it.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use cache::{Chunk, Commands, SerialPosition};
use reactor::{Floor, ReplicationEvent};

/// A merged chunk is released once it has this size. A larger record is not copied into one.
const MERGED_BYTES_MAX: usize = 64 * 1024;
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// A position, and the number of events that have arrived earlier.
type Rank = (SerialPosition, u64);

/// A chunk whose records from index `next` on are not released yet.
struct HeldChunk {
    chunk: Chunk,
    arrival: u64,
    next: usize,
}

impl HeldChunk {
    fn rank(&self) -> Rank {
        (self.chunk.records[self.next].position, self.arrival)
    }
}

/// What comes next in the stream.
pub enum Released<'a> {
    /// Commands of any cores.
    Commands(Commands<'a>),
    /// An event of this core. It is a chunk only if that has no records.
    Event(usize, ReplicationEvent),
    /// The buffer of a chunk of this core, all of which has been released.
    Spent(usize, Vec<u8>),
}

/// The events that wait for earlier ones.
#[derive(Default)]
pub struct Merge {
    floors: Vec<Arc<Floor>>,
    /// For each core, its chunks.
    lanes: Vec<VecDeque<HeldChunk>>,
    /// The cores whose lane is not empty, by the rank of its first record.
    heads: BinaryHeap<Reverse<(Rank, usize)>>,
    events: VecDeque<(Rank, usize, ReplicationEvent)>,
    arrival_count: u64,
    /// The highest position that has arrived.
    latest: SerialPosition,
    held_bytes: usize,
    /// Released commands that have not been handed on.
    merged: Merged,
}

impl Merge {
    /// Creates a merge for the cores with these floors.
    pub fn new(floors: Vec<Arc<Floor>>) -> Merge {
        Merge { lanes: floors.iter().map(|_| VecDeque::new()).collect(), floors, ..Merge::default() }
    }

    /// Adds the next event of `core`.
    pub fn push(&mut self, core: usize, event: ReplicationEvent) {
        let arrival = self.arrival_count;
        self.arrival_count += 1;
        match event {
            ReplicationEvent::Chunk(chunk) if !chunk.records.is_empty() => {
                self.latest = chunk.records.last().map_or(self.latest, |last| last.position.max(self.latest));
                self.held_bytes += chunk.held_bytes();
                let held = HeldChunk { chunk, arrival, next: 0 };
                if self.lanes[core].is_empty() {
                    self.heads.push(Reverse((held.rank(), core)));
                }
                self.lanes[core].push_back(held);
            }
            event => self.events.push_back(((self.latest, arrival), core, event)),
        }
    }

    /// A ticket up to which all batches are complete. Their chunks have been sent, but may have yet to be pushed.
    pub fn complete_ticket(&self) -> u64 {
        self.floors.iter().map(|floor| floor.get() - 1).fold(self.latest.ticket, u64::min)
    }

    /// The number of events that have been pushed.
    pub fn arrival_count(&self) -> u64 {
        self.arrival_count
    }

    /// How many of the first events have all been released.
    pub fn released_count(&self) -> u64 {
        let chunks = self.heads.iter().map(|Reverse(((_, arrival), _))| *arrival);
        chunks.chain(self.events.front().map(|((_, arrival), ..)| *arrival)).fold(self.arrival_count, u64::min)
    }

    /// The memory of the chunks that wait.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// True if an event other than a chunk waits.
    pub fn holds_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Releases everything up to `ticket`, in order.
    pub fn release(&mut self, ticket: u64, mut emit: impl FnMut(Released<'_>)) {
        loop {
            let head = self.heads.peek().map(|head| head.0);
            if let Some((_, core, event)) = self.events.pop_front_if(|(rank, ..)| head.is_none_or(|it| *rank < it.0)) {
                self.merged.flush(&mut emit);
                emit(Released::Event(core, event));
                continue;
            }
            match head {
                Some(((position, _), core)) if position.ticket <= ticket => self.release_command(core, &mut emit),
                _ => return self.merged.flush(&mut emit),
            }
        }
    }

    /// Releases the first record, which is of `core`, and the other parts of its command.
    fn release_command(&mut self, mut core: usize, emit: &mut impl FnMut(Released<'_>)) {
        let mut is_in_transaction = false;
        loop {
            self.heads.pop();
            if std::mem::take(&mut self.lanes[core][0].chunk.is_broken) {
                self.merged.flush(emit);
                emit(Released::Event(core, ReplicationEvent::Chunk(Chunk { is_broken: true, ..Chunk::default() })));
            }
            let held = &self.lanes[core][0];
            let (end, record) = (held.chunk.records[held.next], held.chunk.record(held.next));
            if end.is_part && !is_in_transaction {
                is_in_transaction = is_several(record.bytes)
                    || self.has_part(core, 1, end.position)
                    || self.next_part(end.position).is_some();
                if is_in_transaction {
                    self.merged.add(Commands { bytes: MULTI, database_after: record.database, ..record }, emit);
                }
            }
            if !is_in_transaction {
                self.merged.add(record, emit);
                return self.advance(core, emit);
            }
            self.merged.add_unwrapped(record, emit);
            self.advance(core, emit);
            let Some(next) = self.next_part(end.position) else {
                let database = usize::from(end.database_after);
                return self.merged.add(Commands { bytes: EXEC, database, database_after: database }, emit);
            };
            core = next;
        }
    }

    /// The core of the first record, if that is a part of the command at `position`.
    fn next_part(&self, position: SerialPosition) -> Option<usize> {
        self.heads.peek().map(|head| head.0.1).filter(|core| self.has_part(*core, 0, position))
    }

    /// True if the record at `index` of a core's lane is a part of the command at `position`.
    fn has_part(&self, core: usize, index: usize, position: SerialPosition) -> bool {
        let mut ends = self.lanes[core].iter().flat_map(|held| &held.chunk.records[held.next..]);
        ends.nth(index).is_some_and(|end| end.is_part && end.position == position)
    }

    /// Moves a lane, whose entry has been removed from `heads`, to its next record.
    fn advance(&mut self, core: usize, emit: &mut impl FnMut(Released<'_>)) {
        let lane = &mut self.lanes[core];
        lane[0].next += 1;
        if let Some(HeldChunk { chunk, .. }) = lane.pop_front_if(|held| held.next == held.chunk.records.len()) {
            self.held_bytes -= chunk.held_bytes();
            emit(Released::Spent(core, chunk.bytes));
        }
        self.heads.extend(lane.front().map(|held| Reverse((held.rank(), core))));
    }
}

/// Collects small records, so that the stream and the AOF are not called for each.
#[derive(Default)]
struct Merged {
    bytes: Vec<u8>,
    database: usize,
    database_after: usize,
}

impl Merged {
    fn add(&mut self, commands: Commands<'_>, emit: &mut impl FnMut(Released<'_>)) {
        if self.bytes.len() + commands.bytes.len() > MERGED_BYTES_MAX {
            self.flush(emit);
            if commands.bytes.len() > MERGED_BYTES_MAX {
                return emit(Released::Commands(commands));
            }
        }
        if self.bytes.is_empty() {
            (self.database, self.database_after) = (commands.database, commands.database);
        }
        commands.write(&mut Some(self.database_after), |bytes| self.bytes.extend_from_slice(bytes));
        self.database_after = commands.database_after;
    }

    /// Adds commands without their MULTI and EXEC, since transactions cannot be nested.
    fn add_unwrapped(&mut self, commands: Commands<'_>, emit: &mut impl FnMut(Released<'_>)) {
        let (mut rest, mut database) = (commands.bytes, commands.database);
        while !rest.is_empty() {
            let bytes = rest.split_off(..command_len(rest)).expect("a record ends with a command");
            if bytes != MULTI && bytes != EXEC {
                // A SELECT among the commands is passed on like any other, so only the first needs a database.
                self.add(Commands { bytes, database, database_after: commands.database_after }, emit);
                database = commands.database_after;
            }
        }
    }

    fn flush(&mut self, emit: &mut impl FnMut(Released<'_>)) {
        if !self.bytes.is_empty() {
            let Merged { bytes, database, database_after } = self;
            emit(Released::Commands(Commands { bytes, database: *database, database_after: *database_after }));
            self.bytes.clear();
        }
    }
}

/// True if `bytes` has more than one command, not counting a SELECT at its start.
fn is_several(bytes: &[u8]) -> bool {
    let bytes = if bytes.starts_with(b"*2\r\n$6\r\nSELECT\r\n") { &bytes[command_len(bytes)..] } else { bytes };
    !bytes.is_empty() && command_len(bytes) < bytes.len()
}

/// The length of the first command in `bytes`, which the journal has encoded.
fn command_len(bytes: &[u8]) -> usize {
    protocol::scan_request(bytes, |_| {}).expect("the journal has whole commands")
}

#[cfg(test)]
mod tests {
    use cache::RecordEnd;
    use client::request;

    use super::*;

    /// A chunk of records, each with its ticket, step and commands. Commands in lower case are parts.
    fn chunk(database: usize, records: &[(u64, u64, &str)]) -> ReplicationEvent {
        let mut chunk = Chunk { database, database_after: database, ..Chunk::default() };
        for (ticket, step, commands) in records {
            commands.split(' ').for_each(|name| chunk.bytes.extend(request([name])));
            let (position, is_part) =
                (SerialPosition { ticket: *ticket, step: *step }, commands.contains(char::is_lowercase));
            chunk.records.push(RecordEnd { at: chunk.bytes.len(), position, database_after: database as u8, is_part });
        }
        ReplicationEvent::Chunk(chunk)
    }

    fn release(merge: &mut Merge) -> String {
        let (mut stream, mut selected) = (Vec::new(), Some(0));
        merge.release(merge.complete_ticket(), |released| match released {
            Released::Commands(commands) => commands.write(&mut selected, |bytes| stream.extend_from_slice(bytes)),
            Released::Event(..) => stream.extend(request(["event"])),
            Released::Spent(..) => {}
        });
        let text = String::from_utf8(stream).unwrap();
        Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$']))).join(" ")
    }

    fn merge() -> (Merge, Arc<Floor>) {
        let floors = [(); 3].map(|()| Arc::new(Floor::default()));
        (Merge::new(floors.to_vec()), Arc::clone(&floors[2]))
    }

    #[test]
    fn records_and_events_wait_for_earlier_batches() {
        let (mut merge, floor) = merge();
        floor.set(8);
        merge.push(0, chunk(0, &[(7, 1, "A"), (7, 3, "C"), (9, 1, "F")]));
        merge.push(1, chunk(0, &[(7, 2, "B"), (7, u64::MAX, "D")]));
        merge.push(1, ReplicationEvent::FullSyncStarted(1));
        assert_eq!((release(&mut merge).as_str(), merge.released_count()), ("A B C D", 0));
        merge.push(1, chunk(0, &[(8, 1, "E"), (10, 1, "G")]));
        floor.set(u64::MAX);
        assert_eq!((release(&mut merge).as_str(), merge.released_count()), ("E F event G", 4));
        assert_eq!(merge.held_bytes(), 0);
    }

    #[test]
    fn the_parts_of_a_command_become_one_transaction() {
        let (mut merge, _) = merge();
        merge.push(0, chunk(0, &[(7, 1, "a"), (7, 2, "MULTI b c EXEC"), (7, 3, "e"), (7, 4, "f g")]));
        merge.push(1, chunk(0, &[(7, 2, "d")]));
        merge.push(2, chunk(5, &[(8, 1, "H")]));
        assert_eq!(release(&mut merge), "a MULTI b c d EXEC e MULTI f g EXEC SELECT 5 H");
    }
}
