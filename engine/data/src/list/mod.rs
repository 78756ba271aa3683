//! List commands, except those that block or search.

pub(crate) mod search;

use std::ops::Range;

use interface::spec::{
    ACCESS_DELETE, ACCESS_INSERT, ACCESS_METADATA, ACCESS_READ, ACCESS_TAKE, ACCESS_UPDATE, Keys, Spec, category, flag,
};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, with_names};
use item::Key;
use keyspace::{EditOp, Elements, EventNames, Source, Type};
use protocol::{Arg, Reply};

use crate::collection::{continue_if, index_range, parse_count, parse_mpop};

/// This many removed elements are freed in steps, after their command.
const FREED_LATER_MIN: usize = 16 * 1024;

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The head.
    Left,
    /// The tail.
    Right,
}

impl Side {
    /// Parses LEFT or RIGHT.
    pub fn parse(word: &[u8]) -> Result<Side, CommandError> {
        match () {
            () if word.eq_ignore_ascii_case(b"left") => Ok(Side::Left),
            () if word.eq_ignore_ascii_case(b"right") => Ok(Side::Right),
            () => Err(CommandError::SYNTAX),
        }
    }

    /// The index at which to insert at this end.
    fn insert_index(self) -> usize {
        match self {
            Side::Left => 0,
            Side::Right => usize::MAX,
        }
    }

    /// The indexes of the `count` elements at this end of a list of length `len`.
    fn indexes(self, count: usize, len: usize) -> Range<usize> {
        match self {
            Side::Left => 0..count.min(len),
            Side::Right => len - count.min(len)..len,
        }
    }
}

/// Base spec of the commands that read a list.
const READ: Spec = Spec {
    arity: 3,
    syntax: "key index",
    flags: flag::READONLY | flag::COPY_READABLE,
    categories: category::LIST,
    keys: Keys::one(ACCESS_READ),
    group: "list",
    complexity: "O(N) where N is the number of elements",
    ..Spec::PLAIN
};

pub(crate) const LPUSH: Spec = Spec {
    name: "lpush",
    arity: -3,
    syntax: "key element [element ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_INSERT),
    events: EventNames::stored("lpush"),
    summary: "Prepends elements to a list and returns its new length.",
    complexity: "O(N) where N is the number of elements added",
    ..READ
};

pub(crate) fn lpush(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    push(dataset, call, Side::Left, false, reply)
}

pub(crate) const RPUSH: Spec = Spec {
    name: "rpush",
    events: EventNames::stored("rpush"),
    summary: "Appends elements to a list and returns its new length.",
    ..LPUSH
};

pub(crate) fn rpush(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    push(dataset, call, Side::Right, false, reply)
}

pub(crate) const LPUSHX: Spec =
    Spec { name: "lpushx", since: "2.2.0", summary: "Prepends elements to a list only if it exists.", ..LPUSH };

pub(crate) fn lpushx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    push(dataset, call, Side::Left, true, reply)
}

pub(crate) const RPUSHX: Spec =
    Spec { name: "rpushx", since: "2.2.0", summary: "Appends elements to a list only if it exists.", ..RPUSH };

pub(crate) fn rpushx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    push(dataset, call, Side::Right, true, reply)
}

fn push(
    dataset: &mut Dataset,
    call: &Call<'_>,
    side: Side,
    only_existing: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    if only_existing && dataset.elements_to_change(&call.key(), Type::List)?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    let mut add = |added: &[&[u8]]| {
        dataset.edit(&call.key(), Type::List, EditOp::Splice { at: side.insert_index(), removed: 0, added })
    };
    let outcome = with_names(call.args_from(2), |values| match values {
        // LPUSH inserts each element before the previous one.
        [_, _, ..] if side == Side::Left => add(&values.iter().rev().copied().collect::<Vec<_>>()),
        _ => add(values),
    })?;
    reply.integer(outcome.len as i64);
    Ok(())
}

/// The base of BLPOP's spec.
pub const LPOP: Spec = Spec {
    name: "lpop",
    arity: -2,
    syntax: "key [count]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_TAKE),
    events: EventNames::stored("lpop"),
    summary: "Removes and returns the first elements of a list. Deletes the key if none remain.",
    complexity: "O(N) where N is the number of elements returned",
    ..READ
};

pub(crate) fn lpop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_popped(dataset, call, Side::Left, reply)
}

/// The base of BRPOP's spec.
pub const RPOP: Spec = Spec {
    name: "rpop",
    events: EventNames::stored("rpop"),
    summary: "Removes and returns the last elements of a list. Deletes the key if none remain.",
    ..LPOP
};

pub(crate) fn rpop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_popped(dataset, call, Side::Right, reply)
}

fn reply_popped(dataset: &mut Dataset, call: &Call<'_>, side: Side, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let count = match call.args_from(2) {
        [] => None,
        [count] => Some(parse_count(count)?),
        _ => return Err(CommandError::arity(call.command)),
    };
    let begin = |reply: &mut Reply<'_>, found: usize| {
        if count.is_some() {
            reply.array(found);
        }
    };
    if !pop(dataset, &call.key(), side, count.unwrap_or(1), reply, begin)? {
        if count.is_some() { reply.null_array() } else { reply.null() }
    }
    Ok(())
}

/// Pops up to `count` elements and writes them to `reply`. `begin` receives their number and writes the header. Returns
/// false if the key does not exist.
pub fn pop(
    dataset: &mut Dataset,
    key: &Key<'_>,
    side: Side,
    count: usize,
    reply: &mut Reply<'_>,
    begin: impl FnOnce(&mut Reply<'_>, usize),
) -> Result<bool, CommandError> {
    let Some(values) = dataset.elements_to_change(key, Type::List)? else { return Ok(false) };
    let (len, indexes) = (values.len(0), side.indexes(count, values.len(0)));
    begin(reply, indexes.len());
    let (popped, cost) = (indexes.clone(), Cost::of(indexes.len()));
    reply_in_steps(reply, &[Source::Ranks(values)], cost, move |sources, out| {
        write_values(sources[0].elements(), popped.clone(), side == Side::Right, out)
    })?;
    dataset.set_event_name(if side == Side::Left { "lpop" } else { "rpop" });
    remove(dataset, key, indexes, len)?;
    Ok(true)
}

/// Writes the elements at `indexes`, last first if `is_reversed`.
fn write_values(
    values: Elements<'_>,
    indexes: Range<usize>,
    is_reversed: bool,
    out: &mut Output<'_, '_>,
) -> Result<(), CommandError> {
    let _ = values.try_ranked(indexes, is_reversed, |value, _| {
        out.bulk(value);
        continue_if(out.has_room())
    });
    out.check(CommandError::TOO_MANY_ELEMENTS)
}

/// Removes a range from a list of length `len`, and deletes the key if it becomes empty.
fn remove(dataset: &mut Dataset, key: &Key<'_>, indexes: Range<usize>, len: usize) -> Result<(), CommandError> {
    if indexes.len() == len {
        dataset.remove_emptied(key)?;
    } else if !indexes.is_empty() {
        if indexes.len() >= FREED_LATER_MIN {
            dataset.peek_elements(key, Type::List).inspect(|values| dataset.long.free_later(Source::Ranks(*values)));
        }
        let change = EditOp::Splice { at: indexes.start, removed: indexes.len(), added: &[] };
        dataset.edit(key, Type::List, change)?;
    }
    Ok(())
}

/// The base of BLMPOP's spec.
pub const LMPOP: Spec = Spec {
    name: "lmpop",
    arity: -4,
    syntax: "numkeys key [key ...] <where: LEFT | RIGHT> [COUNT count]",
    flags: flag::WRITE | flag::MOVABLEKEYS,
    keys: Keys::counted(1, 1, ACCESS_TAKE),
    since: "7.0.0",
    summary: "Removes and returns elements from the first non-empty list.",
    complexity: "O(N+M) where N is the number of keys and M the number of elements returned",
    ..LPOP
};

pub(crate) fn lmpop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if !pop_first(dataset, call, 1, reply)?.1 {
        reply.null_array();
    }
    Ok(())
}

/// Implements LMPOP on the arguments from `from` on. Returns the keys and whether anything was popped.
pub fn pop_first<'a>(
    dataset: &mut Dataset,
    call: &Call<'a>,
    from: usize,
    reply: &mut Reply<'_>,
) -> Result<(&'a [Arg<'a>], bool), CommandError> {
    let (keys, side, count) = parse_mpop(call, from, Side::parse)?;
    for name in keys {
        let key = dataset.key_of(call, name)?;
        if !dataset.shards.holds_slot(key.place.slot) {
            continue;
        }
        let begin = |reply: &mut Reply<'_>, found: usize| {
            reply.array(2);
            reply.bulk(name.bytes());
            reply.array(found);
        };
        if pop(dataset, &key, side, count, reply, begin)? {
            return Ok((keys, true));
        }
    }
    Ok((keys, false))
}

pub(crate) const LLEN: Spec = Spec {
    name: "llen",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE,
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the length of a list.",
    complexity: "O(1)",
    ..READ
};

pub(crate) fn llen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let values = dataset.elements(&call.key(), Type::List)?;
    reply.integer(values.map_or(0, |values| values.len(0)) as i64);
    Ok(())
}

pub(crate) const LRANGE: Spec = Spec {
    name: "lrange",
    arity: 4,
    syntax: "key start stop",
    summary: "Returns a range of elements by index. Negative indexes count from the end.",
    ..READ
};

pub(crate) fn lrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let [first, last] = bounds(call)?;
    let Some(values) = dataset.elements(&call.key(), Type::List)? else {
        reply.array(0);
        return Ok(());
    };
    let indexes = index_range(first, last, values.len(0));
    reply_in_steps(reply, &[Source::Ranks(values)], Cost::of(indexes.len()), move |sources, out| {
        out.array(indexes.len());
        write_values(sources[0].elements(), indexes.clone(), false, out)
    })
}

fn bounds(call: &Call<'_>) -> Result<[i64; 2], CommandError> {
    let read = |at: usize| number::parse(call.arg(at)).ok_or(CommandError::NOT_INTEGER);
    Ok([read(2)?, read(3)?])
}

/// Resolves an index, where negative values count from the end. Returns `None` if it is out of range.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let at = if index < 0 { index.saturating_add(len as i64) } else { index };
    usize::try_from(at).ok().filter(|at| *at < len)
}

pub(crate) const LINDEX: Spec = Spec { name: "lindex", summary: "Returns the element at an index.", ..READ };

pub(crate) fn lindex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let Some(values) = dataset.elements(&call.key(), Type::List)? else {
        reply.null();
        return Ok(());
    };
    let index = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    match resolve_index(index, values.len(0)) {
        Some(at) => values.ranked(at..at + 1, false, |value, _| reply.bulk(value)),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const LSET: Spec = Spec {
    name: "lset",
    arity: 4,
    syntax: "key index element",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::stored("lset"),
    summary: "Replaces the element at an index.",
    ..READ
};

pub(crate) fn lset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let values = dataset.elements_to_change(&call.key(), Type::List)?.ok_or(CommandError::text("ERR no such key"))?;
    let index = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let at = resolve_index(index, values.len(0)).ok_or(CommandError::text("ERR index out of range"))?;
    dataset.edit(&call.key(), Type::List, EditOp::Splice { at, removed: 1, added: &[call.arg(3)] })?;
    reply.ok();
    Ok(())
}

pub(crate) const LTRIM: Spec = Spec {
    name: "ltrim",
    arity: 4,
    syntax: "key start stop",
    events: EventNames::stored("ltrim"),
    summary: "Trims a list to a range of indexes.",
    complexity: "O(N) where N is the number of elements removed",
    flags: flag::WRITE,
    keys: Keys::one(ACCESS_DELETE),
    ..READ
};

pub(crate) fn ltrim(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let ([first, last], key) = (bounds(call)?, call.key());
    if let Some(values) = dataset.elements_to_change(&key, Type::List)? {
        let len = values.len(0);
        let kept = index_range(first, last, len);
        if kept.is_empty() {
            remove(dataset, &key, 0..len, len)?;
        } else {
            // Send one notification even if both ends are trimmed.
            dataset.notify(&key, "ltrim");
            dataset.set_event_name("");
            remove(dataset, &key, kept.end..len, len)?;
            remove(dataset, &key, 0..kept.start, kept.end)?;
        }
    }
    reply.ok();
    Ok(())
}

/// The base of BLMOVE's spec.
pub const LMOVE: Spec = Spec {
    name: "lmove",
    arity: 5,
    syntax: "source destination <wherefrom: LEFT | RIGHT> <whereto: LEFT | RIGHT>",
    flags: flag::WRITE | flag::DENYOOM | flag::ONLY_MOVES,
    keys: Keys::two(ACCESS_TAKE, ACCESS_INSERT),
    events: EventNames::stored("lpush"),
    since: "6.2.0",
    summary: "Pops an element from one list, pushes it to another, and returns it.",
    complexity: "O(1)",
    ..READ
};

pub(crate) fn lmove(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (from, to) = (Side::parse(call.arg(3))?, Side::parse(call.arg(4))?);
    reply_moved(dataset, call, from, to, reply)
}

/// The base of BRPOPLPUSH's spec.
pub const RPOPLPUSH: Spec = Spec {
    name: "rpoplpush",
    arity: 3,
    syntax: "source destination",
    since: "1.2.0",
    summary: "Moves the last element of a list to the head of another and returns it.",
    ..LMOVE
};

pub(crate) fn rpoplpush(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_moved(dataset, call, Side::Right, Side::Left, reply)
}

fn reply_moved(
    dataset: &mut Dataset,
    call: &Call<'_>,
    from: Side,
    to: Side,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    if !move_one(dataset, call, from, to, reply)? {
        reply.null();
    }
    Ok(())
}

/// Moves one element and writes it to `reply`. Returns false if the source does not exist.
pub fn move_one(
    dataset: &mut Dataset,
    call: &Call<'_>,
    from: Side,
    to: Side,
    reply: &mut Reply<'_>,
) -> Result<bool, CommandError> {
    let (source, target) = (call.key(), dataset.key_of(call, &call.args_from(2)[0])?);
    let Some(values) = dataset.elements_to_change(&call.key(), Type::List)? else { return Ok(false) };
    let (len, mut value) = (values.len(0), Vec::new());
    values.ranked(from.indexes(1, len), false, |found, _| value.extend_from_slice(found));
    let is_same = source.bytes == target.bytes;
    if dataset.shards.peek(&target).is_some_and(|item| Type::of(&item) != Some(Type::List)) {
        return Err(CommandError::WRONG_TYPE);
    }
    dataset.as_one_operation(|dataset| {
        dataset.shards.pin(&source);
        // Push before popping, so that an error leaves both lists unchanged.
        dataset.set_event_name(if to == Side::Left { "lpush" } else { "rpush" });
        dataset.edit(&target, Type::List, EditOp::Splice { at: to.insert_index(), removed: 0, added: &[&value] })?;
        let len = if is_same { len + 1 } else { len };
        // Within one list, the element at that end is now either the original or its copy.
        dataset.set_event_name(if from == Side::Left { "lpop" } else { "rpop" });
        remove(dataset, &source, from.indexes(1, len), len)
    })?;
    reply.bulk(&value);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn elements_are_pushed_read_and_popped() {
        check(&[
            ("RPUSH l a b c", ":3"),
            ("LPUSH l 1 2", ":5"),
            ("LRANGE l 0 -1", "['2' '1' 'a' 'b' 'c']"),
            ("LRANGE l -2 99", "['b' 'c']"),
            ("LRANGE l 3 1", "[]"),
            ("LRANGE none 0 -1", "[]"),
            ("LLEN l", ":5"),
            ("LINDEX l 1", "'1'"),
            ("LINDEX l -1", "'c'"),
            ("LINDEX l 5", "nil"),
            ("LINDEX l x", "-ERR value is not an integer or out of range"),
            ("LINDEX none x", "nil"),
            ("LINDEX l -9223372036854775808", "nil"),
            ("TYPE l", "+list"),
            ("OBJECT ENCODING l", "'listpack'"),
            ("LPOP l", "'2'"),
            ("RPOP l 2", "['c' 'b']"),
            ("LPOP l 0", "[]"),
            ("LPOP l -1", "-ERR value is out of range, must be positive"),
            ("LPOP l 1 1", "-ERR wrong number of arguments for 'lpop' command"),
            ("LPOP l 9", "['1' 'a']"),
            ("EXISTS l", ":0"),
            ("LPOP l", "nil"),
            ("LPOP l 1", "nil"),
            ("LPUSHX l a", ":0"),
            ("RPUSH l a", ":1"),
            ("RPUSHX l b c", ":3"),
            ("LPUSHX l z", ":4"),
            ("LRANGE l 0 -1", "['z' 'a' 'b' 'c']"),
        ]);
    }

    #[test]
    fn elements_are_modified_by_index() {
        check(&[
            ("RPUSH l a b a c a", ":5"),
            ("LSET l 1 B", "+OK"),
            ("LSET l -1 z", "+OK"),
            ("LSET l 5 x", "-ERR index out of range"),
            ("LSET none 0 x", "-ERR no such key"),
            ("LINSERT l BEFORE a 0", ":6"),
            ("LINSERT l after c d", ":7"),
            ("LINSERT l AFTER none x", ":-1"),
            ("LINSERT none AFTER a x", ":0"),
            ("LINSERT l UNDER a x", "-ERR syntax error"),
            ("LRANGE l 0 -1", "['0' 'a' 'B' 'a' 'c' 'd' 'z']"),
            ("LREM l -1 a", ":1"),
            ("LRANGE l 0 -1", "['0' 'a' 'B' 'c' 'd' 'z']"),
            ("RPUSH l a a a", ":9"),
            ("LREM l 2 a", ":2"),
            ("LREM l 0 a", ":2"),
            ("LREM l 0 none", ":0"),
            ("LTRIM l 1 -2", "+OK"),
            ("LRANGE l 0 -1", "['B' 'c' 'd']"),
            ("LTRIM l 5 9", "+OK"),
            ("EXISTS l", ":0"),
            ("RPUSH l a a", ":2"),
            ("LREM l 0 a", ":2"),
            ("EXISTS l", ":0"),
        ]);
    }

    #[test]
    fn lpos_searches_from_either_end() {
        check(&[
            ("RPUSH l a b c 1 2 3 c c", ":8"),
            ("LPOS l c", ":2"),
            ("LPOS l c RANK 2", ":6"),
            ("LPOS l c RANK -1", ":7"),
            ("LPOS l c COUNT 2", "[:2 :6]"),
            ("LPOS l c COUNT 0 RANK -2", "[:6 :2]"),
            ("LPOS l c COUNT 0 MAXLEN 3", "[:2]"),
            ("LPOS l c MAXLEN 2", "nil"),
            ("LPOS l x COUNT 1", "[]"),
            ("LPOS none x", "nil"),
            ("LPOS l c COUNT -1", "-ERR COUNT can't be negative"),
            ("LPOS l c FOO 1", "-ERR syntax error"),
        ]);
        assert!(Rig::new().run("LPOS l c RANK 0").starts_with("-ERR RANK can't be zero"));
    }

    #[test]
    fn an_element_moves_between_lists_or_within_one() {
        check(&[
            ("RPUSH a 1 2 3", ":3"),
            ("LMOVE a b LEFT RIGHT", "'1'"),
            ("RPOPLPUSH a b", "'3'"),
            ("LRANGE b 0 -1", "['3' '1']"),
            ("LMOVE a b LEFT LEFT", "'2'"),
            ("EXISTS a", ":0"),
            ("LMOVE a b LEFT LEFT", "nil"),
            ("LMOVE b b LEFT RIGHT", "'2'"),
            ("LRANGE b 0 -1", "['3' '1' '2']"),
            ("LMOVE b b RIGHT LEFT", "'2'"),
            ("LMOVE b b LEFT LEFT", "'2'"),
            ("LRANGE b 0 -1", "['2' '3' '1']"),
            ("RPUSH one x", ":1"),
            ("EXPIRE one 100", ":1"),
            ("RPOPLPUSH one one", "'x'"),
            ("TTL one", ":100"),
            ("SET s text", "+OK"),
            ("LMOVE b s LEFT LEFT", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("LLEN b", ":3"),
            ("LMOVE b a UP LEFT", "-ERR syntax error"),
            ("LMPOP 2 none b LEFT", "['b' ['2']]"),
            ("LMPOP 2 none b RIGHT COUNT 9", "['b' ['1' '3']]"),
            ("LMPOP 1 b RIGHT", "nil"),
            ("LMPOP 1 b RIGHT COUNT 0 x", "-ERR count should be greater than 0"),
            ("LMPOP 1 b RIGHT COUNT 1 x", "-ERR syntax error"),
            ("LMPOP 0 b RIGHT", "-ERR numkeys should be greater than 0"),
        ]);
    }

    #[test]
    fn a_large_list_behaves_like_a_small_one() {
        let mut rig = Rig::new();
        let all: Vec<String> = (0..5000).map(|i| format!("e:{i}")).collect();
        rig.check(&[
            (&format!("RPUSH l {}", all.join(" ")), ":5000"),
            ("OBJECT ENCODING l", "'quicklist'"),
            ("LINDEX l 2500", "'e:2500'"),
            ("LRANGE l 4998 -1", "['e:4998' 'e:4999']"),
            ("LINSERT l BEFORE e:2500 x", ":5001"),
            ("LRANGE l 2499 2501", "['e:2499' 'x' 'e:2500']"),
            ("LSET l 2500 y", "+OK"),
            ("LPOS l y", ":2500"),
            ("COPY l m", ":1"),
            ("LTRIM l 2499 2501", "+OK"),
            ("LRANGE l 0 -1", "['e:2499' 'y' 'e:2500']"),
            ("LLEN m", ":5001"),
            ("RPOP m 2", "['e:4999' 'e:4998']"),
            ("LPOP m 2", "['e:0' 'e:1']"),
        ]);
        let long = "x".repeat(20_000);
        check(&[
            (&format!("RPUSH l {long} a {long}"), ":3"),
            ("LINDEX l 1", "'a'"),
            ("LINDEX l 2", &format!("'{long}'")),
            ("LPOP l", &format!("'{long}'")),
            ("LLEN l", ":2"),
        ]);
    }

    #[test]
    fn a_key_of_another_type_is_rejected_and_unchanged() {
        const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        for command in [
            "LPUSH k a",
            "RPUSHX k a",
            "LPOP k",
            "RPOP k 2",
            "LLEN k",
            "LRANGE k 0 1",
            "LINDEX k x",
            "LSET k 0 a",
            "LINSERT k BEFORE a b",
            "LREM k 0 a",
            "LTRIM k 0 1",
            "LPOS k a",
            "LMOVE k l LEFT LEFT",
            "RPOPLPUSH l k",
            "LMPOP 1 k LEFT",
        ] {
            check(&[
                ("HSET k a 1", ":1"),
                ("RPUSH l a", ":1"),
                (command, WRONG_TYPE),
                ("HGET k a", "'1'"),
                ("LLEN l", ":1"),
            ]);
        }
    }

    /// A copy or a snapshot shares the list's blocks.
    #[test]
    fn lrem_keeps_the_other_elements_of_a_shared_list() {
        let elements: Vec<String> = (0..1000).map(|number| format!("element:{number}")).collect();
        let mut rig = Rig::new().alone();
        rig.check(&[(&format!("RPUSH k {}", elements.join(" ")), ":1000"), ("COPY k copy", ":1")]);
        rig.check(&[("LREM k 1 element:500", ":1"), ("LRANGE k 499 500", "['element:499' 'element:501']")]);
        rig.check(&[("LINDEX copy 500", "'element:500'")]);
    }
}
