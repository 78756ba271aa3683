//! The journal: a core's buffer of Redis commands to propagate to replicas and the AOF.
//!
//! ```text
//!   event --propagate--> commands --take--> chunk --> the replication stream of all cores
//! ```
//!
//! Invariants
//! - Applying a chunk to the core's previous state yields its current state.
//! - A group (the effects of one command or EXEC) of two or more commands is wrapped in MULTI and EXEC. A group that
//!   spans cores is written by the core that borrowed their data.
//! - With several cores, a chunk is divided into records. Each has a position in the serial order of all cores.
//! - A chunk is self-contained: it records its starting database and never ends inside a group.
//!
//! Absent on purpose: the choice of commands (see `propagate`), and the consumers of the chunks.

/// A sequence of RESP-encoded commands.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The encoded commands.
    pub bytes: Vec<u8>,
    /// The database of the first command.
    pub database: usize,
    /// The database selected after the last command.
    pub database_after: usize,
    /// A change could not be expressed as commands, so replicas need a full sync and the AOF a rewrite.
    pub is_broken: bool,
    /// With several cores, the records that make up `bytes`. Their positions do not decrease.
    pub records: Vec<RecordEnd>,
}

/// A position in the serial order of all cores' commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SerialPosition {
    /// The ticket of a batch.
    pub ticket: u64,
    /// The order within that batch.
    pub step: u64,
}

impl SerialPosition {
    /// The position after all commands of a batch, and before the next batch.
    pub fn after(ticket: u64) -> SerialPosition {
        SerialPosition { ticket, step: u64::MAX }
    }
}

/// The end of a record: the commands of a chunk that have the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordEnd {
    /// Its offset in the chunk.
    pub at: usize,
    /// The record's position.
    pub position: SerialPosition,
    /// The database selected after the record.
    pub database_after: u8,
    /// The record forms one transaction with the other parts at its position.
    pub is_part: bool,
}

/// Borrowed commands, with the fields of a `Chunk`.
#[derive(Clone, Copy, Debug)]
pub struct Commands<'a> {
    /// The encoded commands.
    pub bytes: &'a [u8],
    /// The database of the first command.
    pub database: usize,
    /// The database selected after the last command.
    pub database_after: usize,
}

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";

impl Chunk {
    /// All its commands.
    pub fn commands(&self) -> Commands<'_> {
        Commands { bytes: &self.bytes, database: self.database, database_after: self.database_after }
    }

    /// The commands of one record.
    #[inline]
    pub fn record(&self, index: usize) -> Commands<'_> {
        let (end, before) = (&self.records[index], self.records[..index].last());
        let (from, database) = before.map_or((0, self.database), |it| (it.at, it.database_after.into()));
        Commands { bytes: &self.bytes[from..end.at], database, database_after: end.database_after.into() }
    }

    /// Allocated bytes.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.records.capacity() * size_of::<RecordEnd>()
    }
}

impl Commands<'_> {
    /// Writes them to a stream whose current database is `selected` (`None` if unknown), adding SELECT if needed.
    #[inline]
    pub fn write(&self, selected: &mut Option<usize>, mut write: impl FnMut(&[u8])) {
        let mut rest = self.bytes;
        if *selected != Some(self.database) {
            // Redis puts the SELECT inside the transaction, and some consumers check for that.
            if let Some(after) = rest.strip_prefix(MULTI) {
                write(MULTI);
                rest = after;
            }
            write(&request(&[b"SELECT", self.database.to_string().as_bytes()]));
        }
        write(rest);
        *selected = Some(self.database_after);
    }
}

/// The most bytes of an unfinished group that the journal holds back. It drops a larger group, and is broken once that
/// ends, so that replicas and the AOF get its effects in one snapshot.
const OPEN_BYTES_MAX: usize = 64 << 20;
/// The room that is left after a long argument, so that the next few bytes do not double the buffer.
const SPARE_BYTES: usize = 4096;
/// The number of a group that belongs to no client command.
const OWN_GROUP: u64 = u64::MAX;

/// The commands that one core has yet to propagate.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    chunk: Chunk,
    /// The number of the group (one client command or EXEC) that was written last, or 0.
    group: u64,
    /// The offset in `chunk` at which `group` starts.
    group_at: usize,
    /// The number of commands in `group` so far.
    group_len: usize,
    /// Commands of `group` have been dropped.
    is_group_dropped: bool,
    /// Whether the next commands belong to `group`.
    is_of_group: bool,
    /// The database that is selected at `group_at`.
    database_before: usize,
    /// Commands that are not allowed in a transaction, to be written after the group.
    deferred: Vec<u8>,
    /// Such commands are among those that follow the last record.
    has_deferred: bool,
    /// A change could not be expressed as commands.
    pub is_broken: bool,
    /// A random value that no list contains, used to address a list element by value.
    pub marker: [u8; 16],
    /// All readers are Pinion nodes, as in a cluster, so one command can carry a string with its flags and marks.
    pub sends_flags: bool,
    /// Redis or Valkey may read the stream.
    pub has_stock_reader: bool,
    pub scratch: Vec<u8>,
}

impl Journal {
    /// Creates an empty journal. `random` generates its marker.
    pub fn new(mut random: impl FnMut() -> u64) -> Journal {
        let mut marker = [0; 16];
        marker.as_chunks_mut::<8>().0.iter_mut().for_each(|part| part.copy_from_slice(&random().to_le_bytes()));
        Journal { marker, ..Journal::default() }
    }

    /// Sets the database and the group (0 for none) of the commands that follow.
    pub fn begin(&mut self, database: usize, group: u64) {
        if !self.deferred.is_empty() {
            // The deferred commands may touch the same keys as the next ones, so they go first.
            self.end_group();
        }
        if group != 0 && group != self.group {
            self.end_group();
            (self.group, self.group_at, self.group_len) = (group, self.chunk.bytes.len(), 0);
            self.database_before = self.chunk.database_after;
        }
        self.is_of_group = group != 0;
        self.select(database);
    }

    /// Appends commands that a replica must apply all or none of. If there are several, they join the last group, which
    /// may still be open, or else form their own.
    pub fn push_atomically(&mut self, database: usize, push: impl FnOnce(&mut Journal)) {
        self.begin(database, 0);
        let (is_own, len_before) = (self.group == 0, self.group_len);
        self.begin(database, if is_own { OWN_GROUP } else { self.group });
        push(self);
        if is_own {
            self.end_group();
        } else if self.group_len == len_before + 1 {
            self.group_len = len_before;
        }
        self.is_of_group = false;
    }

    fn select(&mut self, database: usize) {
        if self.chunk.bytes.is_empty() {
            (self.chunk.database, self.database_before) = (database, database);
        } else if self.chunk.database_after != database {
            let number = database.to_string();
            write(&mut self.chunk.bytes, &[b"SELECT", number.as_bytes()]);
        }
        self.chunk.database_after = database;
    }

    /// Appends a command.
    pub fn push(&mut self, args: &[&[u8]]) {
        self.push_all(args, std::iter::empty());
    }

    /// Appends a command whose arguments are `first` followed by `more`.
    pub fn push_all<'w>(&mut self, first: &[&[u8]], more: impl ExactSizeIterator<Item = &'w [u8]>) {
        self.group_len += usize::from(self.is_of_group);
        begin_request(&mut self.chunk.bytes, first.len() + more.len());
        first.iter().for_each(|arg| write_arg(&mut self.chunk.bytes, arg));
        more.for_each(|arg| write_arg(&mut self.chunk.bytes, arg));
    }

    /// Appends a command with one argument, which is given in two parts.
    pub fn push_joined(&mut self, name: &[u8], [prefix, rest]: [&[u8]; 2]) {
        let into = self.begin_joined(name, prefix, rest.len());
        [rest, b"\r\n"].iter().for_each(|part| into.extend_from_slice(part));
    }

    /// Like `push_joined`, where the second part is the encoded command with `args`.
    pub fn push_nested(&mut self, name: &[u8], prefix: &[u8], args: &[&[u8]]) {
        let header_bytes = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 4;
        let arg_bytes: usize = args.iter().map(|arg| header_bytes(arg.len()) + arg.len() + 2).sum();
        let into = self.begin_joined(name, prefix, header_bytes(args.len()) + arg_bytes);
        write(into, args);
        into.extend_from_slice(b"\r\n");
    }

    /// Appends a command up to the last `rest_bytes` of its one argument.
    fn begin_joined(&mut self, name: &[u8], prefix: &[u8], rest_bytes: usize) -> &mut Vec<u8> {
        let (into, length) = (&mut self.chunk.bytes, prefix.len() + rest_bytes);
        self.group_len += usize::from(self.is_of_group);
        // `write_arg` must find its own spare room too.
        into.reserve(length + 2 * SPARE_BYTES);
        begin_request(into, 2);
        write_arg(into, name);
        begin_arg(into, length);
        into.extend_from_slice(prefix);
        into
    }

    /// Appends a command over elements of `width` arguments each, split into several commands if it is long.
    pub fn push_split<'w>(&mut self, first: &[&[u8]], width: usize, args: impl Iterator<Item = &'w [u8]> + Clone) {
        let mut rest = args.peekable();
        while rest.peek().is_some() {
            let (mut count, mut bytes) = (0, 0);
            for arg in rest.clone() {
                (count, bytes) = (count + 1, bytes + arg.len());
                if count % width == 0 && is_full(count, bytes) {
                    break;
                }
            }
            self.group_len += usize::from(self.is_of_group);
            begin_request(&mut self.chunk.bytes, first.len() + count);
            first.iter().for_each(|arg| write_arg(&mut self.chunk.bytes, arg));
            rest.by_ref().take(count).for_each(|arg| write_arg(&mut self.chunk.bytes, arg));
        }
    }

    /// Appends a Pinion-only command. Redis would abort a whole transaction on it, so it does not count towards
    /// wrapping a group in MULTI, and is deferred until after EXEC if Redis or Valkey reads the stream.
    pub fn push_pinion_only(&mut self, args: &[&[u8]]) {
        write(if self.has_stock_reader { &mut self.deferred } else { &mut self.chunk.bytes }, args);
    }

    /// Appends a command that must stay outside any transaction.
    pub fn push_deferred(&mut self, first: &[&[u8]], more: &[&[u8]]) {
        begin_request(&mut self.deferred, first.len() + more.len());
        first.iter().chain(more).for_each(|arg| write_arg(&mut self.deferred, arg));
    }

    /// Drops the commands that the last group has so far.
    #[cold]
    fn drop_group(&mut self) {
        self.chunk.bytes.truncate(self.group_at);
        (self.chunk.database_after, self.group_len, self.is_group_dropped) = (self.database_before, 0, true);
    }

    fn end_group(&mut self) {
        if self.is_group_dropped {
            self.drop_group();
            (self.is_group_dropped, self.is_broken) = (false, true);
        }
        if self.group != 0 && self.group_len > 1 {
            let multi = request(&[b"MULTI"]);
            self.chunk.bytes.splice(self.group_at..self.group_at, multi);
            write(&mut self.chunk.bytes, &[b"EXEC"]);
        }
        (self.group, self.group_len) = (0, 0);
        if !self.deferred.is_empty() {
            self.has_deferred = true;
            self.chunk.bytes.append(&mut self.deferred);
        }
    }

    /// Makes the commands since the last record a record at `position`. With `is_open`, the last group may get more
    /// commands, and is left out.
    #[inline]
    pub fn end_record(&mut self, position: SerialPosition, is_part: bool, is_open: bool) {
        let (at, database_after) = if is_open && self.group != 0 {
            (self.group_at, self.database_before)
        } else {
            self.end_group();
            (self.chunk.bytes.len(), self.chunk.database_after)
        };
        if at > self.chunk.records.last().map_or(0, |last| last.at) {
            let is_part = !std::mem::take(&mut self.has_deferred) && is_part;
            self.chunk.records.push(RecordEnd { at, position, database_after: database_after as u8, is_part });
        }
    }

    /// Moves the commands of `other`, the journal of a borrowed core, to the end of this journal.
    pub fn absorb(&mut self, other: &mut Journal) {
        self.is_broken |= std::mem::take(&mut other.is_broken);
        if !other.deferred.is_empty() {
            other.end_group();
            self.end_group();
        }
        if other.chunk.bytes.is_empty() {
            return;
        }
        let is_other = other.group != 0 && other.group != self.group;
        if is_other {
            self.end_group();
        }
        self.select(other.chunk.database);
        if is_other {
            self.database_before = other.database_before;
            (self.group, self.group_at) = (other.group, self.chunk.bytes.len() + other.group_at);
        }
        self.chunk.bytes.append(&mut other.chunk.bytes);
        self.chunk.database_after = other.chunk.database_after;
        self.group_len += other.group_len;
        (other.group, other.group_len) = (0, 0);
    }

    /// Takes the commands written since the last call, if any, and continues in the buffer `spare`. `is_open` means
    /// that the last group may get more commands; it then stays in the journal.
    /// Commands that are in no record yet form the record `last`, if there is one.
    pub fn take(&mut self, mut spare: Vec<u8>, is_open: bool, last: Option<(SerialPosition, bool)>) -> Option<Chunk> {
        if self.is_empty() {
            return None;
        }
        let is_open = is_open && self.group != 0;
        if is_open && (self.is_group_dropped || self.chunk.bytes.len() - self.group_at > OPEN_BYTES_MAX) {
            self.drop_group();
            self.chunk.bytes.shrink_to_fit();
        }
        last.into_iter().for_each(|(position, is_part)| self.end_record(position, is_part, is_open));
        if is_open {
            spare.extend_from_slice(&self.chunk.bytes[self.group_at..]);
            self.chunk.bytes.truncate(self.group_at);
            let (database, database_after) = (self.database_before, self.chunk.database_after);
            let rest = Chunk { bytes: spare, database, database_after, ..Chunk::default() };
            self.group_at = 0;
            let chunk = Chunk { database_after: database, ..std::mem::replace(&mut self.chunk, rest) };
            let is_broken = std::mem::take(&mut self.is_broken);
            return (is_broken || !chunk.bytes.is_empty()).then_some(Chunk { is_broken, ..chunk });
        }
        self.end_group();
        self.chunk.is_broken = std::mem::take(&mut self.is_broken);
        // Commands that need no database keep using the last one.
        let next = Chunk { bytes: spare, database_after: self.chunk.database_after, ..Chunk::default() };
        Some(std::mem::replace(&mut self.chunk, next))
    }

    /// The database that was selected last.
    pub fn selected(&self) -> usize {
        self.chunk.database_after
    }

    /// The size of the commands that have not been taken.
    pub fn pending_bytes(&self) -> usize {
        self.chunk.bytes.len() + self.deferred.len()
    }

    /// True if there is nothing to take.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunk.bytes.is_empty() && self.deferred.is_empty() && !self.is_broken && !self.is_group_dropped
    }
}

/// True if a command with this many arguments and bytes should take no more elements.
pub(super) fn is_full(args: usize, bytes: usize) -> bool {
    const ARGS_MAX: usize = 2048;
    const BYTES_MAX: usize = 256 * 1024;
    args >= ARGS_MAX || bytes >= BYTES_MAX
}

fn begin_request(into: &mut Vec<u8>, args: usize) {
    into.push(b'*');
    write_number(into, args as u64);
    into.extend_from_slice(b"\r\n");
}

#[inline]
fn begin_arg(into: &mut Vec<u8>, length: usize) {
    into.push(b'$');
    write_number(into, length as u64);
    into.extend_from_slice(b"\r\n");
}

fn write_arg(into: &mut Vec<u8>, arg: &[u8]) {
    if arg.len() > SPARE_BYTES {
        into.reserve(arg.len() + SPARE_BYTES);
    }
    begin_arg(into, arg.len());
    into.extend_from_slice(arg);
    into.extend_from_slice(b"\r\n");
}

fn write(into: &mut Vec<u8>, args: &[&[u8]]) {
    begin_request(into, args.len());
    args.iter().for_each(|arg| write_arg(into, arg));
}

/// Encodes a command as a RESP request.
pub(super) fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes, args);
    bytes
}

fn write_number(into: &mut Vec<u8>, number: u64) {
    let mut digits = Digits::default();
    into.extend_from_slice(digits.of(number));
}

/// A stack buffer for a decimal number.
#[derive(Default)]
pub(super) struct Digits([u8; 20]);

impl Digits {
    /// Formats `number` and returns its digits.
    pub fn of(&mut self, mut number: u64) -> &[u8] {
        let mut at = self.0.len();
        loop {
            at -= 1;
            self.0[at] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                return &self.0[at..];
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(chunk: &Chunk) -> String {
        let text = String::from_utf8_lossy(&chunk.bytes).into_owned();
        let args = text.split("\r\n").filter(|line| !line.starts_with(['$', '*']) && !line.is_empty());
        args.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_nested_command_equals_its_encoding_as_an_argument() {
        for length in [0, 9, 10, 99, 100, 100_000] {
            let (value, [mut nested, mut joined]) = (vec![b'v'; length], [(); 2].map(|()| Journal::default()));
            let args = vec![&value[..]; if length == 10 { 10 } else { 2 }];
            nested.push_nested(b"PING", b"prefix ", &args);
            joined.push_joined(b"PING", [b"prefix ", &request(&args)]);
            assert!(nested.chunk == joined.chunk, "{length}");
        }
    }

    #[test]
    fn groups_of_several_commands_are_transactions() {
        let mut journal = Journal::default();
        for (database, group, arg) in [(0, 1, "a"), (0, 2, "b"), (0, 0, "x"), (3, 2, "c"), (3, 4, "d"), (3, 0, "e")] {
            journal.begin(database, group);
            journal.push(&[arg.as_bytes()]);
        }
        let chunk = journal.take(Vec::new(), false, None).unwrap();
        assert_eq!(text(&chunk), "a MULTI b x SELECT 3 c EXEC d e");
        assert_eq!((chunk.database, chunk.database_after), (0, 3));
        assert_eq!(journal.take(Vec::new(), false, None), None);
        journal.begin(2, 4);
        journal.push(&[b"f"]);
        let chunk = journal.take(Vec::new(), false, None).unwrap();
        assert_eq!((text(&chunk).as_str(), chunk.database, chunk.database_after), ("f", 2, 2));
    }

    #[test]
    fn an_open_group_stays_until_it_is_complete() {
        let mut journal = Journal::default();
        for (database, group, arg) in [(0, 1, "a"), (3, 2, "b"), (3, 2, "c")] {
            journal.begin(database, group);
            journal.push(&[arg.as_bytes()]);
        }
        let chunk = journal.take(Vec::new(), true, None).expect("the first group is complete");
        assert_eq!((text(&chunk).as_str(), chunk.database_after), ("a", 0));
        assert_eq!(journal.take(Vec::new(), true, None), None);
        journal.begin(0, 2);
        journal.push(&[b"d"]);
        let chunk = journal.take(Vec::new(), false, None).expect("the second group is complete");
        assert_eq!((text(&chunk).as_str(), chunk.database), ("MULTI SELECT 3 b c SELECT 0 d EXEC", 0));
    }

    #[test]
    fn a_group_that_is_too_large_to_hold_is_never_taken_in_parts() {
        let mut journal = Journal::default();
        for (group, arg) in [(1, &b"a"[..]), (2, &vec![b'b'; OPEN_BYTES_MAX])] {
            journal.begin(0, group);
            journal.push(&[arg]);
        }
        let chunk = journal.take(Vec::new(), true, None).expect("the first group is complete");
        assert_eq!((text(&chunk).as_str(), chunk.is_broken, journal.pending_bytes()), ("a", false, 0));
        journal.begin(0, 2);
        journal.push(&[b"c"]);
        assert_eq!(journal.take(Vec::new(), true, None), None);
        journal.begin(0, 2);
        journal.push(&[b"d"]);
        let chunk = journal.take(Vec::new(), false, None).expect("the second group has ended");
        assert!(chunk.is_broken && chunk.bytes.is_empty() && journal.is_empty());
    }

    /// Each step begins a command in one of two journals, perhaps without writing it, and is followed by
    /// nothing, or by a take with an open group. Every command names its database.
    #[test]
    fn every_command_reaches_its_database_however_chunks_are_cut() {
        const STEPS: u32 = 4;
        const CHOICES: usize = 32;
        for mut case in 0..CHOICES.pow(STEPS) {
            let (mut own, mut other, mut chunks) = (Journal::default(), Journal::default(), Vec::new());
            for step in 0..STEPS {
                let [database, is_grouped, writes, is_other, takes] = [0, 1, 2, 3, 4].map(|bit| case >> bit & 1);
                case /= CHOICES;
                let journal = if is_other == 1 { &mut other } else { &mut own };
                journal.begin(database, is_grouped as u64 * u64::from(1 + step / 2));
                if writes == 1 {
                    journal.push(&[format!("in{database}").as_bytes()]);
                }
                if takes == 1 {
                    own.absorb(&mut other);
                    chunks.extend(own.take(Vec::new(), true, Some(<_>::default())));
                } else if is_grouped == 0 {
                    own.end_record(SerialPosition::default(), false, true);
                }
            }
            own.absorb(&mut other);
            chunks.extend(own.take(Vec::new(), false, Some(<_>::default())));
            for chunk in &chunks {
                assert_eq!(chunk.records.last().map(|last| last.at), Some(chunk.bytes.len()));
                check_databases(chunk.commands());
                (0..chunk.records.len()).for_each(|index| check_databases(chunk.record(index)));
            }
        }
    }

    fn check_databases(chunk: Commands<'_>) {
        let (text, mut selected) = (text(&Chunk { bytes: chunk.bytes.into(), ..Chunk::default() }), chunk.database);
        for word in text.split(' ') {
            selected = word.parse().unwrap_or(selected);
            assert!(!word.starts_with("in") || word == format!("in{selected}"), "from {}: {text}", chunk.database);
        }
        assert_eq!(selected, chunk.database_after, "from {}: {text}", chunk.database);
    }

    #[test]
    fn deferred_commands_follow_the_transaction() {
        let mut journal = Journal::default();
        for arg in ["a", "b"] {
            journal.begin(0, 1);
            journal.push(&[arg.as_bytes()]);
        }
        journal.push_deferred(&[b"x"], &[b"y"]);
        journal.begin(0, 1);
        journal.push(&[b"c"]);
        assert_eq!(
            text(&journal.take(Vec::new(), false, None).expect("the journal is not empty")),
            "MULTI a b EXEC x y c"
        );
    }

    #[test]
    fn changes_to_borrowed_data_join_the_group() {
        let (mut own, mut other) = (Journal::default(), Journal::default());
        own.begin(0, 7);
        own.push(&[b"a"]);
        other.begin(1, 7);
        other.push(&[b"b"]);
        own.absorb(&mut other);
        own.begin(0, 8);
        own.push(&[b"c"]);
        other.begin(0, 9);
        other.push(&[b"d"]);
        own.absorb(&mut other);
        own.absorb(&mut other);
        assert_eq!(text(&own.take(Vec::new(), false, None).unwrap()), "MULTI a SELECT 1 b EXEC SELECT 0 c d");
    }
}
