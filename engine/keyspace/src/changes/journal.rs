//! Journal: what has happened on a core since it was last taken, in Redis's own words, for those who have copies.
//!
//! ```text
//!   event --retell--> commands --take--> chunk --> the stream of all cores
//! ```
//!
//! Invariants
//! - Who has what was here before, and runs a chunk, has what is here.
//! - Commands of one group stand between MULTI and EXEC, unless it is one alone. A group of several cores is written
//!   by the core that had the data of all.
//! - A chunk is complete by itself: it names the database that it begins in, and ends no group in the middle.
//!
//! Absent on purpose: what the commands are (`retell`), and who reads them.

/// Commands in a row, as requests.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// All of them.
    pub bytes: Vec<u8>,
    /// The database that the first one is for.
    pub database: usize,
    /// The one that is selected after the last.
    pub database_after: usize,
    /// Something has happened that no command tells: whoever has a copy needs another one.
    pub is_broken: bool,
}

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";

impl Chunk {
    /// Writes it where `selected` is the database so far; `None`: nobody knows.
    pub fn write(&self, selected: &mut Option<usize>, mut write: impl FnMut(&[u8])) {
        let mut rest = &self.bytes[..];
        if *selected != Some(self.database) {
            // Redis selects inside a transaction, and there are those who look.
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

/// What a group that is not complete may take; then copies see a part of it.
const OPEN_BYTES_MAX: usize = 64 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    chunk: Chunk,
    /// The group that was written last; 0: none.
    group: u64,
    /// Where it begins.
    group_at: usize,
    /// Commands of it so far.
    group_len: usize,
    /// The next commands are some of it.
    is_of_group: bool,
    /// The database that was selected before it.
    database_before: usize,
    /// Commands that come behind it, as a transaction may not have them.
    apart: Vec<u8>,
    /// Something has happened that it cannot tell.
    pub is_broken: bool,
    /// What no list has, to name an element by.
    pub marker: [u8; 16],
    /// Its readers are Pinions, as in a cluster: a string is sent with its flags and marks in one command.
    pub tells_flags: bool,
    /// Redis or Valkey may read it.
    pub has_stock_reader: bool,
    pub scratch: Vec<u8>,
}

impl Journal {
    /// An empty one. `random` makes its marker.
    pub fn new(mut random: impl FnMut() -> u64) -> Journal {
        let mut marker = [0; 16];
        marker.chunks_exact_mut(8).for_each(|part| part.copy_from_slice(&random().to_le_bytes()));
        Journal { marker, ..Journal::default() }
    }

    /// The next commands are for this database, and belong to this group; 0: to none.
    pub fn begin(&mut self, database: usize, group: u64) {
        if !self.apart.is_empty() {
            // They may be about what comes now.
            self.end_group();
        }
        if group != 0 && group != self.group {
            self.end_group();
            (self.group, self.group_at, self.group_len) = (group, self.chunk.bytes.len(), 0);
            self.database_before = if self.chunk.bytes.is_empty() { database } else { self.chunk.database_after };
        }
        self.is_of_group = group != 0;
        self.select(database);
    }

    fn select(&mut self, database: usize) {
        if self.chunk.bytes.is_empty() {
            self.chunk.database = database;
        } else if self.chunk.database_after != database {
            let number = database.to_string();
            write(&mut self.chunk.bytes, &[b"SELECT", number.as_bytes()]);
        }
        self.chunk.database_after = database;
    }

    /// Appends a command.
    pub fn push(&mut self, words: &[&[u8]]) {
        self.push_all(words, std::iter::empty());
    }

    /// Appends a command with more words behind the first ones.
    pub fn push_all<'w>(&mut self, first: &[&[u8]], more: impl ExactSizeIterator<Item = &'w [u8]>) {
        self.group_len += usize::from(self.is_of_group);
        begin_request(&mut self.chunk.bytes, first.len() + more.len());
        first.iter().for_each(|word| write_word(&mut self.chunk.bytes, word));
        more.for_each(|word| write_word(&mut self.chunk.bytes, word));
    }

    /// Appends a command about many elements of `width` words each, as several if it would be long.
    pub fn push_split<'w>(&mut self, first: &[&[u8]], width: usize, words: impl Iterator<Item = &'w [u8]> + Clone) {
        let mut rest = words.peekable();
        while rest.peek().is_some() {
            let (mut count, mut bytes) = (0, 0);
            for word in rest.clone() {
                (count, bytes) = (count + 1, bytes + word.len());
                if count % width == 0 && is_full(count, bytes) {
                    break;
                }
            }
            self.group_len += usize::from(self.is_of_group);
            begin_request(&mut self.chunk.bytes, first.len() + count);
            first.iter().for_each(|word| write_word(&mut self.chunk.bytes, word));
            rest.by_ref().take(count).for_each(|word| write_word(&mut self.chunk.bytes, word));
        }
    }

    /// Appends a command that only Pinion knows. Redis would discard a whole transaction for it, so it makes none of
    /// the command before, and ends the transaction if such a replica reads along.
    pub fn push_own(&mut self, words: &[&[u8]]) {
        write(if self.has_stock_reader { &mut self.apart } else { &mut self.chunk.bytes }, words);
    }

    /// Appends a command that a transaction may not have.
    pub fn push_apart(&mut self, first: &[&[u8]], more: &[&[u8]]) {
        begin_request(&mut self.apart, first.len() + more.len());
        first.iter().chain(more).for_each(|word| write_word(&mut self.apart, word));
    }

    fn end_group(&mut self) {
        if self.group != 0 && self.group_len > 1 {
            let multi = request(&[b"MULTI"]);
            self.chunk.bytes.splice(self.group_at..self.group_at, multi);
            write(&mut self.chunk.bytes, &[b"EXEC"]);
        }
        (self.group, self.group_len) = (0, 0);
        self.chunk.bytes.append(&mut self.apart);
    }

    /// Takes over what a command here has done to data of another core, which has that journal.
    pub fn absorb(&mut self, other: &mut Journal) {
        self.is_broken |= std::mem::take(&mut other.is_broken);
        if !other.apart.is_empty() {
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
        let database_before =
            if self.chunk.bytes.is_empty() { other.chunk.database } else { self.chunk.database_after };
        self.select(other.chunk.database);
        if is_other {
            self.database_before = database_before;
            (self.group, self.group_at) = (other.group, self.chunk.bytes.len() + other.group_at);
        }
        self.chunk.bytes.append(&mut other.chunk.bytes);
        self.chunk.database_after = other.chunk.database_after;
        self.group_len += other.group_len;
        (other.group, other.group_len) = (0, 0);
    }

    /// Takes what was written since the last time, and goes on in `spare`. `None` if there is nothing. If the last
    /// group `is_open` it stays here until it is complete, or too long.
    pub fn take(&mut self, mut spare: Vec<u8>, is_open: bool) -> Option<Chunk> {
        if self.is_empty() {
            return None;
        }
        if is_open && self.group != 0 && self.chunk.bytes.len() - self.group_at <= OPEN_BYTES_MAX {
            spare.extend_from_slice(&self.chunk.bytes[self.group_at..]);
            self.chunk.bytes.truncate(self.group_at);
            let (database, database_after) = (self.database_before, self.chunk.database_after);
            let rest = Chunk { bytes: spare, database, database_after, is_broken: false };
            self.group_at = 0;
            let chunk = Chunk { database_after: database, ..std::mem::replace(&mut self.chunk, rest) };
            let is_broken = std::mem::take(&mut self.is_broken);
            return (is_broken || !chunk.bytes.is_empty()).then_some(Chunk { is_broken, ..chunk });
        }
        self.end_group();
        self.chunk.is_broken = std::mem::take(&mut self.is_broken);
        // What concerns no database goes on in the one that was used last.
        let next = Chunk { bytes: spare, database_after: self.chunk.database_after, ..Chunk::default() };
        Some(std::mem::replace(&mut self.chunk, next))
    }

    /// The database that was selected last.
    pub fn selected(&self) -> usize {
        self.chunk.database_after
    }

    /// True if there is nothing to take.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunk.bytes.is_empty() && self.apart.is_empty() && !self.is_broken
    }
}

/// True if a command about elements takes no more of them after so many words and bytes.
pub(super) fn is_full(words: usize, bytes: usize) -> bool {
    const WORDS_MAX: usize = 2048;
    const BYTES_MAX: usize = 256 * 1024;
    words >= WORDS_MAX || bytes >= BYTES_MAX
}

fn begin_request(into: &mut Vec<u8>, words: usize) {
    into.push(b'*');
    write_number(into, words as u64);
    into.extend_from_slice(b"\r\n");
}

fn write_word(into: &mut Vec<u8>, word: &[u8]) {
    into.push(b'$');
    write_number(into, word.len() as u64);
    into.extend_from_slice(b"\r\n");
    into.extend_from_slice(word);
    into.extend_from_slice(b"\r\n");
}

fn write(into: &mut Vec<u8>, words: &[&[u8]]) {
    begin_request(into, words.len());
    words.iter().for_each(|word| write_word(into, word));
}

/// A command as a request.
pub fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes, words);
    bytes
}

fn write_number(into: &mut Vec<u8>, number: u64) {
    let mut digits = Digits::default();
    into.extend_from_slice(digits.of(number));
}

/// The text of a number.
#[derive(Default)]
pub(super) struct Digits([u8; 20]);

impl Digits {
    /// Writes it.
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
        let words = text.split("\r\n").filter(|line| !line.starts_with(['$', '*']) && !line.is_empty());
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn groups_of_several_commands_are_transactions() {
        let mut journal = Journal::default();
        for (database, group, word) in [(0, 1, "a"), (0, 2, "b"), (0, 0, "x"), (3, 2, "c"), (3, 4, "d"), (3, 0, "e")] {
            journal.begin(database, group);
            journal.push(&[word.as_bytes()]);
        }
        let chunk = journal.take(Vec::new(), false).unwrap();
        assert_eq!(text(&chunk), "a MULTI b x SELECT 3 c EXEC d e");
        assert_eq!((chunk.database, chunk.database_after), (0, 3));
        assert_eq!(journal.take(Vec::new(), false), None);
        journal.begin(2, 4);
        journal.push(&[b"f"]);
        let chunk = journal.take(Vec::new(), false).unwrap();
        assert_eq!((text(&chunk).as_str(), chunk.database, chunk.database_after), ("f", 2, 2));
    }

    #[test]
    fn an_open_group_stays_until_it_is_complete() {
        let mut journal = Journal::default();
        for (database, group, word) in [(0, 1, "a"), (3, 2, "b"), (3, 2, "c")] {
            journal.begin(database, group);
            journal.push(&[word.as_bytes()]);
        }
        let chunk = journal.take(Vec::new(), true).expect("the first group is complete");
        assert_eq!((text(&chunk).as_str(), chunk.database_after), ("a", 0));
        assert_eq!(journal.take(Vec::new(), true), None);
        journal.begin(0, 2);
        journal.push(&[b"d"]);
        let chunk = journal.take(Vec::new(), false).expect("so is the second");
        assert_eq!((text(&chunk).as_str(), chunk.database), ("MULTI SELECT 3 b c SELECT 0 d EXEC", 0));
    }

    #[test]
    fn some_commands_stand_apart_from_transactions() {
        let mut journal = Journal::default();
        for word in ["a", "b"] {
            journal.begin(0, 1);
            journal.push(&[word.as_bytes()]);
        }
        journal.push_apart(&[b"x"], &[b"y"]);
        journal.begin(0, 1);
        journal.push(&[b"c"]);
        assert_eq!(text(&journal.take(Vec::new(), false).expect("all")), "MULTI a b EXEC x y c");
    }

    #[test]
    fn what_was_done_to_data_of_other_cores_is_part_of_the_group() {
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
        assert_eq!(text(&own.take(Vec::new(), false).unwrap()), "MULTI a SELECT 1 b EXEC SELECT 0 c d");
    }
}
