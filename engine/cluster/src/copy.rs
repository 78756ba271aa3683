//! Positions in a shard's history of writes, by which its copies are compared.
//!
//! ```text
//!   term 5  ----------+---x      the old primary's last writes, which no replica got
//!   term 9            +------>   its successor
//! ```
//!
//! Invariants
//! - Only a primary that the leader has chosen begins a term, and that term is higher than the one it continues.
//! - A copy has every write up to its position. Copies with the same writes have the same position, however long their
//!   primary has been idle.
//!
//! Absent on purpose: clocks.

use std::fmt;

use crate::NodeId;

/// A term starts with the view's epoch, shifted left by this. The rest counts the streams of one primary.
const EPOCH_SHIFT: u32 = 16;
/// The start of a replication ID that names its shard and term.
const ID_PREFIX: &str = "70696e31";
/// The number of earlier terms that a node remembers.
const ENDS_MAX: usize = 32;
/// The number of those that a snapshot stores.
const STORED_ENDS_MAX: usize = 5;

/// A point in a shard's history. The default stands for no data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// A part of the shard's ID.
    pub shard: u32,
    /// Identifies a replication stream; 0 if that is unknown.
    pub term: u64,
    /// The offset after the last write in that stream.
    pub offset: u64,
}

impl Position {
    /// The position of data from Redis or an older version. It is better than none, and worse than any other.
    pub const UNKNOWN: Position = Position { shard: 0, term: 0, offset: 1 };

    /// The value of `shard` for a shard ID.
    pub fn shard_of(id: NodeId) -> u32 {
        id.parts()[0] as u32
    }

    /// Parses the text that `Display` writes.
    pub fn parse(text: &[u8]) -> Option<Position> {
        let (shard, rest) = str::from_utf8(text).ok()?.split_once(':')?;
        let (term, offset) = rest.split_once(':')?;
        Some(Position { shard: shard.parse().ok()?, term: term.parse().ok()?, offset: offset.parse().ok()? })
    }

    /// Parses the positions among words that are separated by spaces.
    pub fn parse_all(text: &[u8]) -> Vec<Position> {
        text.split(|byte| *byte == b' ').filter_map(Position::parse).collect()
    }

    /// The epoch in which the term's primary began to serve.
    pub fn epoch(self) -> u64 {
        self.term >> EPOCH_SHIFT
    }

    /// Replaces the start of a random replication ID with the shard and the term, from which replicas read them.
    pub fn stream_id(self, random_id: &str) -> String {
        let start = format!("{ID_PREFIX}{:08x}{:012x}", self.shard, self.term);
        format!("{start}{}", &random_id[start.len()..])
    }

    fn in_stream(id: &str, offset: u64) -> Option<Position> {
        let number = |digits| u64::from_str_radix(id.strip_prefix(ID_PREFIX)?.get(digits)?, 16).ok();
        Some(Position { shard: number(0..8)? as u32, term: number(8..20).filter(|term| *term > 0)?, offset })
    }

    /// True if a primary with this [`ShardCopy::history`] is known to have every write up to here.
    pub fn is_in(self, history: &[Position]) -> bool {
        history.iter().any(|end| (end.shard, end.term) == (self.shard, self.term) && end.offset >= self.offset)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}", self.shard, self.term, self.offset)
    }
}

/// What a node knows about its copy of its shard's data.
#[derive(Clone, Debug, Default)]
pub struct ShardCopy {
    /// How far the data goes.
    pub position: Position,
    /// This node is the primary that writes the position's term.
    pub is_writer: bool,
    /// The position is known: the files are loaded, or other data has replaced them.
    pub is_loaded: bool,
    /// The loaded files are known to have every acknowledged write, so no replica can have more.
    pub is_complete: bool,
    /// The replica from which this node fetches newer writes before it serves, and its position.
    pub donor: Option<(NodeId, Position)>,
    /// Where the earlier terms of this copy ended.
    ends: Vec<Position>,
    /// The later terms of the stream that this replica follows, oldest first, while it is still in an earlier one.
    ahead: Vec<Position>,
    /// The offset in that stream at which the position's term began, if this replica has passed it.
    term_start: u64,
    /// The data comes from files without a position, so a replica's files may have been newer.
    is_from_unknown: bool,
    /// This replica has been assigned to another shard, whose sync has not replaced the data yet.
    pub is_reassigned: bool,
}

impl ShardCopy {
    /// Records the position and the ends of earlier terms that were stored with the files.
    pub fn note_loaded(&mut self, position: Position, ends: &[Position], is_complete: bool) {
        if !std::mem::replace(&mut self.is_loaded, true) {
            (self.position, self.ends, self.is_complete) = (position, ends.to_vec(), is_complete);
            self.is_from_unknown = position == Position::UNKNOWN;
        }
    }

    /// Records that a full sync has removed the data.
    pub fn clear(&mut self) {
        if !self.is_writer {
            *self = ShardCopy { is_loaded: true, donor: self.donor, ..ShardCopy::default() };
        }
    }

    /// Makes this node the writer of a new term, as the primary of a shard in the view of `epoch`.
    pub fn begin_term(&mut self, shard: u32, epoch: u64) {
        let last = self.position;
        (self.ahead, self.term_start) = (Vec::new(), 0);
        self.ends.retain(|end| end.term < last.term);
        self.ends.push(last);
        self.ends.retain(|end| end.shard == shard && end.term > 0);
        self.ends.drain(..self.ends.len().saturating_sub(ENDS_MAX));
        let term = (epoch << EPOCH_SHIFT).max(self.ends.last().map_or(0, |end| end.term) + 1);
        self.position = Position { shard, term, offset: 0 };
        (self.is_writer, self.is_loaded, self.is_complete) = (true, true, false);
    }

    /// Records that this node has loaded a snapshot at `offset` of the stream `id`, whose primary has `history`.
    /// Returns the term of the stream.
    pub fn follow(&mut self, id: &str, offset: u64, history: &[Position]) -> u64 {
        let start = Position::in_stream(id, 0).unwrap_or(Position::UNKNOWN);
        if !self.is_writer && (start.term != self.position.term || start.term == 0) {
            (self.position, self.ends) = (start, history.iter().copied().filter(|end| end.term > 0).collect());
            (self.is_from_unknown, self.term_start) = (false, 0);
        }
        (self.is_complete, self.ahead) = (false, Vec::new());
        self.advance(start.term, offset);
        start.term
    }

    /// Like `follow`, after a partial resync. A replica that lacks the last writes of its term stays in that term until
    /// it has them, or it would rank above a replica that has more.
    pub fn resume(&mut self, id: &str, history: &[Position]) -> u64 {
        let own = self.position;
        let term = Position::in_stream(id, 0).map_or(0, |start| start.term);
        let ahead = history.iter().skip_while(|end| (end.shard, end.term) != (own.shard, own.term));
        let ahead = Vec::from_iter(ahead.copied());
        if self.is_writer || own.term == 0 || ahead.last().is_none_or(|open| open.term != term) {
            return self.follow(id, 0, history);
        }
        (self.ahead, self.is_complete, self.is_from_unknown) = (ahead, false, false);
        self.ends = history.iter().copied().filter(|end| end.term > 0).collect();
        self.advance(term, own.offset);
        term
    }

    /// Records that the data has the writes up to `offset` in the stream of `term`.
    pub fn advance(&mut self, term: u64, offset: u64) {
        if term == 0 || term != self.ahead.last().unwrap_or(&self.position).term {
            return;
        }
        while let [end, next, ..] = self.ahead[..]
            && end.offset <= offset.max(self.position.offset).max(self.term_start)
        {
            (self.position, self.term_start) = (Position { offset: 0, ..next }, self.term_start.max(end.offset));
            self.ahead.remove(0);
        }
        if offset > self.term_start {
            self.position.offset = self.position.offset.max(offset);
        }
    }

    /// What a snapshot stores: the ends of the latest earlier terms, and then the position. `None` if that is unknown.
    pub fn to_text(&self) -> Option<String> {
        let ends = self.ends[self.ends.len().saturating_sub(STORED_ENDS_MAX)..]
            .iter()
            .filter(|end| end.term < self.position.term);
        (self.position.term > 0)
            .then(|| Vec::from_iter(ends.chain([&self.position]).map(Position::to_string)).join(" "))
    }

    /// The end of each term whose writes this node has. Empty unless it is the writer. It starts with
    /// [`Position::UNKNOWN`] if this node began to serve from files without a position.
    pub fn history(&self) -> Vec<Position> {
        let open = Position { offset: u64::MAX, ..self.position };
        let start = self.is_from_unknown.then_some(Position::UNKNOWN);
        start.iter().chain(&self.ends).copied().chain([open]).filter(|_| self.is_writer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_has_the_writes_up_to_its_promotion_and_no_later_ones() {
        let (mut old, mut new) = (ShardCopy::default(), ShardCopy::default());
        old.begin_term(7, 5);
        old.advance(old.position.term, 100);
        new.follow(&old.position.stream_id(&"f".repeat(40)), 100, &old.history());
        assert_eq!(Position::parse(new.position.to_string().as_bytes()), Some(old.position));
        new.begin_term(7, 5);
        assert!(new.position.term > old.position.term && old.position.is_in(&new.history()));
        assert_eq!(Position::parse_all(new.to_text().unwrap().as_bytes()), [old.position, new.position]);
        old.advance(old.position.term, 101);
        assert!(!old.position.is_in(&new.history()));
    }

    #[test]
    fn a_replica_that_resumes_behind_a_promotion_enters_the_new_term_only_when_it_has_caught_up() {
        let (mut old, mut new, mut late) = (ShardCopy::default(), ShardCopy::default(), ShardCopy::default());
        old.begin_term(7, 5);
        let id = |copy: &ShardCopy| copy.position.stream_id(&"f".repeat(40));
        new.follow(&id(&old), 100, &old.history());
        late.follow(&id(&old), 60, &old.history());
        new.begin_term(7, 6);
        new.begin_term(7, 7);
        let (first, last) = (old.position.term, late.resume(&id(&new), &new.history()));
        for (offset, expected) in
            [(0, (first, 60)), (99, (first, 99)), (100, (last, 0)), (100, (last, 0)), (120, (last, 120))]
        {
            late.advance(last, offset);
            assert_eq!((late.position.term, late.position.offset), expected);
        }
    }

    #[test]
    fn a_stream_of_redis_or_an_older_version_has_no_term() {
        let mut copy = ShardCopy::default();
        copy.follow(&"f".repeat(40), 100, &[]);
        assert_eq!(copy.position, Position::UNKNOWN);
    }
}
