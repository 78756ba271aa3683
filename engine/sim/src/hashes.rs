//! The model of collection commands: their effect on a key, their replies and their wire encoding.
//!
//! Every collection is modelled as a map of fields, since reply order is not guaranteed. Set members have no value,
//! sorted set members have their score, and list elements are named by their index.

use std::collections::BTreeMap;

use bytes::Bytes;
use cache::{Edit, EditOp, Elements, Item, Lifetime, Score, Stream, Type};

use crate::reply::Reply;
use crate::streams::{self, StreamOp};

/// A field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Field {
    /// Its value.
    pub value: Bytes,
    /// Its expiry time, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// All fields, including expired ones that have not been removed yet.
pub type Fields = BTreeMap<Bytes, Field>;

/// An operation on a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectionOp {
    /// HSET.
    Set(Vec<(Bytes, Bytes)>),
    /// HGET.
    Get(Bytes),
    /// HDEL.
    Delete(Vec<Bytes>),
    /// HLEN.
    Len,
    /// HGETALL.
    All,
    /// HINCRBY.
    Add(Bytes, i64),
    /// HPEXPIRE of one field.
    Expire(Bytes, u32),
    /// HPERSIST of one field.
    Persist(Bytes),
    /// HPTTL of one field.
    Ttl(Bytes),
    /// SADD.
    Join(Vec<Bytes>),
    /// SREM.
    Leave(Vec<Bytes>),
    /// SISMEMBER.
    HasMember(Bytes),
    /// SCARD.
    Card,
    /// SMEMBERS.
    Members,
    /// ZADD with CH.
    AddScored(Vec<(i32, Bytes)>),
    /// ZINCRBY.
    IncrementScore(Bytes, i32),
    /// ZREM.
    RemoveScored(Vec<Bytes>),
    /// ZSCORE.
    Score(Bytes),
    /// ZRANK.
    Rank(Bytes),
    /// ZCOUNT.
    CountScored(i32, i32),
    /// ZRANGE of all.
    Ranked,
    /// ZPOPMIN of one.
    PopLeast,
    /// LPUSH, or RPUSH if true.
    Push(bool, Vec<Bytes>),
    /// LPOP, or RPOP if true.
    Pop(bool),
    /// LRANGE.
    Range(i32, i32),
    /// LSET.
    SetAt(i32, Bytes),
    /// LINSERT before an element.
    Insert(Bytes, Bytes),
    /// LREM.
    RemoveEqual(i32, Bytes),
    /// LTRIM.
    Trim(i32, i32),
    /// LLEN.
    Length,
    /// BLPOP, or BRPOP if true, with a timeout in milliseconds; 0 is none.
    AwaitElement(bool, u32),
    /// BZPOPMIN, with a timeout in milliseconds; 0 is none.
    AwaitLeast(u32),
    /// An operation on a stream.
    Stream(StreamOp),
}

/// An expected reply.
pub enum Answer {
    /// Exactly this reply.
    Is(Reply),
    /// Null.
    Null,
    /// An error with this prefix.
    Error(&'static str),
    /// These names and values, in any order.
    Pairs(Vec<(Bytes, Bytes)>),
    /// These names, in any order.
    Names(Vec<Bytes>),
    /// A score.
    Score(i64),
    /// A name with its score, or nothing.
    Popped(Option<(Bytes, i64)>),
    /// The key's name, followed by this element and optional score.
    Taken(Bytes, Option<i64>),
    /// The stream's name, followed by these entries.
    Entries(Vec<Reply>),
}

impl Answer {
    /// True if `reply` matches.
    pub fn is(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Answer::Is(expected), reply) => expected == reply,
            (Answer::Null, reply) => matches!(reply, Reply::Null2 | Reply::Null3),
            (Answer::Error(expected), Reply::Error(text)) => text.starts_with(expected.as_bytes()),
            (Answer::Pairs(expected), Reply::Array(elements) | Reply::Map(elements)) => {
                let bulk = |reply: &Reply| if let Reply::Bulk(bytes) = reply { bytes.clone() } else { Bytes::new() };
                let mut found: Vec<(Bytes, Bytes)> =
                    elements.chunks(2).map(|pair| (bulk(&pair[0]), pair.get(1).map_or(Bytes::new(), bulk))).collect();
                found.sort();
                found == *expected
            }
            (Answer::Names(expected), Reply::Array(elements)) => {
                let mut found = elements.clone();
                found.sort();
                found.iter().eq(expected.iter().cloned().map(Reply::Bulk).collect::<Vec<_>>().iter())
            }
            (Answer::Score(expected), Reply::Bulk(text) | Reply::Scalar(text)) => *text == expected.to_string(),
            (Answer::Popped(None), reply) => *reply == Reply::Array(Vec::new()),
            (Answer::Popped(Some((name, score))), Reply::Array(elements)) => {
                matches!(&elements[..], [Reply::Bulk(found), rest] if found == name && Answer::Score(*score).is(rest))
            }
            (Answer::Taken(name, score), Reply::Array(elements)) => match (&elements[..], score) {
                ([_, Reply::Bulk(found)], None) => found == name,
                ([_, Reply::Bulk(found), rest], Some(score)) => found == name && Answer::Score(*score).is(rest),
                _ => false,
            },
            (Answer::Entries(expected), Reply::Map(parts)) => {
                matches!(&parts[..], [_, Reply::Array(found)] if found == expected)
            }
            (Answer::Entries(expected), Reply::Array(streams)) => {
                let [Reply::Array(parts)] = &streams[..] else { return false };
                matches!(&parts[..], [_, Reply::Array(found)] if found == expected)
            }
            (Answer::Error(_) | Answer::Pairs(_) | Answer::Names(_) | Answer::Score(_), _) => false,
            (Answer::Popped(_) | Answer::Taken(..) | Answer::Entries(_), _) => false,
        }
    }
}

impl CollectionOp {
    /// The type that the key must have.
    pub fn kind(&self) -> Type {
        match self {
            CollectionOp::Join(_) | CollectionOp::Leave(_) | CollectionOp::HasMember(_) => Type::Set,
            CollectionOp::Card | CollectionOp::Members => Type::Set,
            CollectionOp::AddScored(_)
            | CollectionOp::IncrementScore(..)
            | CollectionOp::RemoveScored(_)
            | CollectionOp::Score(_) => Type::SortedSet,
            CollectionOp::Rank(_) | CollectionOp::CountScored(..) | CollectionOp::Ranked | CollectionOp::PopLeast => {
                Type::SortedSet
            }
            CollectionOp::AwaitLeast(_) => Type::SortedSet,
            CollectionOp::Push(..) | CollectionOp::Pop(_) | CollectionOp::Range(..) | CollectionOp::SetAt(..) => {
                Type::List
            }
            CollectionOp::Insert(..)
            | CollectionOp::RemoveEqual(..)
            | CollectionOp::Trim(..)
            | CollectionOp::Length => Type::List,
            CollectionOp::AwaitElement(..) => Type::List,
            CollectionOp::Stream(_) => Type::Stream,
            _ => Type::Hash,
        }
    }

    /// True if it may change the key.
    pub fn writes(&self) -> bool {
        if let CollectionOp::Stream(touch) = self {
            return touch.writes();
        }
        !matches!(
            self,
            CollectionOp::Get(_)
                | CollectionOp::Len
                | CollectionOp::All
                | CollectionOp::Ttl(_)
                | CollectionOp::HasMember(_)
                | CollectionOp::Card
                | CollectionOp::Members
                | CollectionOp::Score(_)
                | CollectionOp::Rank(_)
                | CollectionOp::CountScored(..)
                | CollectionOp::Ranked
                | CollectionOp::Range(..)
                | CollectionOp::Length
        )
    }

    /// True if it may need memory.
    pub fn grows(&self) -> bool {
        if let CollectionOp::Stream(touch) = self {
            return touch.grows();
        }
        let takes = matches!(
            self,
            CollectionOp::Delete(_)
                | CollectionOp::Persist(_)
                | CollectionOp::Leave(_)
                | CollectionOp::RemoveScored(_)
                | CollectionOp::PopLeast
                | CollectionOp::Pop(_)
                | CollectionOp::RemoveEqual(..)
                | CollectionOp::Trim(..)
                | CollectionOp::AwaitElement(..)
                | CollectionOp::AwaitLeast(_)
        );
        self.writes() && !takes
    }

    /// True unless the reply says that nothing was written.
    pub fn has_written(&self, reply: &Reply) -> bool {
        match self {
            CollectionOp::Expire(..) | CollectionOp::Persist(_) => {
                matches!(reply, Reply::Array(answers) if answers.iter().any(|answer| *answer > Reply::Integer(0)))
            }
            CollectionOp::Delete(_) | CollectionOp::Leave(_) | CollectionOp::Join(_) => *reply > Reply::Integer(0),
            CollectionOp::AddScored(_) | CollectionOp::RemoveScored(_) => *reply > Reply::Integer(0),
            CollectionOp::PopLeast => *reply != Reply::Array(Vec::new()),
            CollectionOp::AwaitElement(..) | CollectionOp::AwaitLeast(_) => matches!(reply, Reply::Array(_)),
            CollectionOp::Pop(_) => matches!(reply, Reply::Bulk(_)),
            CollectionOp::SetAt(..) => matches!(reply, Reply::Simple(_)),
            CollectionOp::Insert(..) | CollectionOp::RemoveEqual(..) => *reply > Reply::Integer(0),
            // LTRIM replies OK whether or not it removed anything.
            CollectionOp::Trim(..) => false,
            CollectionOp::Stream(touch) => touch.has_written(reply),
            _ => self.writes(),
        }
    }

    /// Arguments on the wire.
    pub fn args(&self, key: &Bytes) -> Vec<Bytes> {
        let of =
            |name: &'static str, rest: &[Bytes]| [&[Bytes::from_static(name.as_bytes()), key.clone()], rest].concat();
        let (text, fields) = (|number: i64| Bytes::from(number.to_string()), Bytes::from_static(b"FIELDS"));
        match self {
            CollectionOp::Set(pairs) => {
                let pairs: Vec<Bytes> = pairs.iter().flat_map(|(name, value)| [name.clone(), value.clone()]).collect();
                of("HSET", &pairs)
            }
            CollectionOp::Get(name) => of("HGET", std::slice::from_ref(name)),
            CollectionOp::Delete(names) => of("HDEL", names),
            CollectionOp::Len => of("HLEN", &[]),
            CollectionOp::All => of("HGETALL", &[]),
            CollectionOp::Add(name, amount) => of("HINCRBY", &[name.clone(), text(*amount)]),
            CollectionOp::Expire(name, ms) => of("HPEXPIRE", &[text(i64::from(*ms)), fields, text(1), name.clone()]),
            CollectionOp::Persist(name) => of("HPERSIST", &[fields, text(1), name.clone()]),
            CollectionOp::Ttl(name) => of("HPTTL", &[fields, text(1), name.clone()]),
            CollectionOp::Join(names) => of("SADD", names),
            CollectionOp::Leave(names) => of("SREM", names),
            CollectionOp::HasMember(name) => of("SISMEMBER", std::slice::from_ref(name)),
            CollectionOp::Card => of("SCARD", &[]),
            CollectionOp::Members => of("SMEMBERS", &[]),
            CollectionOp::AddScored(scores) => {
                let pairs = scores.iter().flat_map(|(score, name)| [text(i64::from(*score)), name.clone()]);
                of("ZADD", &std::iter::once(Bytes::from_static(b"CH")).chain(pairs).collect::<Vec<_>>())
            }
            CollectionOp::IncrementScore(name, amount) => of("ZINCRBY", &[text(i64::from(*amount)), name.clone()]),
            CollectionOp::RemoveScored(names) => of("ZREM", names),
            CollectionOp::Score(name) => of("ZSCORE", std::slice::from_ref(name)),
            CollectionOp::Rank(name) => of("ZRANK", std::slice::from_ref(name)),
            CollectionOp::CountScored(min, max) => of("ZCOUNT", &[*min, *max].map(|score| text(i64::from(score)))),
            CollectionOp::Ranked => of("ZRANGE", &[text(0), text(-1)]),
            CollectionOp::PopLeast => of("ZPOPMIN", &[]),
            CollectionOp::Push(is_right, values) => of(if *is_right { "RPUSH" } else { "LPUSH" }, values),
            CollectionOp::Pop(is_right) => of(if *is_right { "RPOP" } else { "LPOP" }, &[]),
            CollectionOp::Range(first, last) => of("LRANGE", &[*first, *last].map(|place| text(i64::from(place)))),
            CollectionOp::SetAt(place, value) => of("LSET", &[text(i64::from(*place)), value.clone()]),
            CollectionOp::Insert(pivot, value) => {
                of("LINSERT", &[Bytes::from_static(b"BEFORE"), pivot.clone(), value.clone()])
            }
            CollectionOp::RemoveEqual(count, value) => of("LREM", &[text(i64::from(*count)), value.clone()]),
            CollectionOp::Trim(first, last) => of("LTRIM", &[*first, *last].map(|place| text(i64::from(place)))),
            CollectionOp::Length => of("LLEN", &[]),
            CollectionOp::AwaitElement(true, ms) => of("BRPOP", &[seconds(*ms)]),
            CollectionOp::AwaitElement(false, ms) => of("BLPOP", &[seconds(*ms)]),
            CollectionOp::AwaitLeast(ms) => of("BZPOPMIN", &[seconds(*ms)]),
            CollectionOp::Stream(touch) => touch.args(key),
        }
    }

    /// Applies the operation and returns the expected reply.
    pub fn apply(&self, fields: &mut Fields, now_ms: u64) -> Answer {
        if let CollectionOp::Stream(touch) = self {
            return touch.apply(fields);
        }
        match self.kind() {
            Type::List => {
                let mut values: Vec<Bytes> = fields.values().map(|field| field.value.clone()).collect();
                let answer = self.apply_to_list(&mut values);
                *fields = listed(values);
                answer
            }
            Type::Set => self.apply_to_set(fields),
            Type::SortedSet => self.apply_to_sorted_set(fields),
            Type::Hash | Type::String | Type::Stream | Type::Module(_) => self.apply_to_hash(fields, now_ms),
        }
    }

    fn apply_to_set(&self, fields: &mut Fields) -> Answer {
        let integer = |number: i64| Answer::Is(Reply::Integer(number));
        match self {
            CollectionOp::Join(names) => {
                let member = || Field { value: Bytes::new(), expires_at_ms: None };
                integer(names.iter().filter(|name| fields.insert((*name).clone(), member()).is_none()).count() as i64)
            }
            CollectionOp::HasMember(name) => integer(i64::from(fields.contains_key(name))),
            CollectionOp::Members => Answer::Names(fields.keys().cloned().collect()),
            CollectionOp::Leave(names) => {
                integer(names.iter().filter(|name| fields.remove(*name).is_some()).count() as i64)
            }
            _ => integer(fields.len() as i64),
        }
    }

    fn apply_to_sorted_set(&self, fields: &mut Fields) -> Answer {
        let integer = |number: i64| Answer::Is(Reply::Integer(number));
        match self {
            CollectionOp::AddScored(scores) => {
                let changed = scores.iter().filter(|(score, name)| {
                    let new = rated(f64::from(*score));
                    fields.insert(name.clone(), new.clone()) != Some(new)
                });
                integer(changed.count() as i64)
            }
            CollectionOp::IncrementScore(name, amount) => {
                let score = fields.get(name).map_or(0.0, |field| Score::read(&field.value)) + f64::from(*amount);
                fields.insert(name.clone(), rated(score));
                Answer::Score(score as i64)
            }
            CollectionOp::Score(name) => {
                fields.get(name).map_or(Answer::Null, |field| Answer::Score(Score::read(&field.value) as i64))
            }
            CollectionOp::Rank(name) => {
                let rank = ranked(fields).iter().position(|(_, other)| other == name);
                rank.map_or(Answer::Null, |rank| integer(rank as i64))
            }
            CollectionOp::CountScored(min, max) => {
                let scores = ranked(fields).into_iter().map(|(score, _)| score);
                integer(scores.filter(|score| (i64::from(*min)..=i64::from(*max)).contains(score)).count() as i64)
            }
            CollectionOp::Ranked => {
                Answer::Is(Reply::Array(ranked(fields).into_iter().map(|(_, name)| Reply::Bulk(name)).collect()))
            }
            CollectionOp::PopLeast => {
                let least = ranked(fields).into_iter().next();
                Answer::Popped(least.map(|(score, name)| {
                    fields.remove(&name);
                    (name, score)
                }))
            }
            CollectionOp::AwaitLeast(_) => match ranked(fields).into_iter().next() {
                None => Answer::Null,
                Some((score, name)) => {
                    fields.remove(&name);
                    Answer::Taken(name, Some(score))
                }
            },
            CollectionOp::RemoveScored(names) => {
                integer(names.iter().filter(|name| fields.remove(*name).is_some()).count() as i64)
            }
            _ => unreachable!("all that is of a sorted set is above"),
        }
    }

    fn apply_to_hash(&self, fields: &mut Fields, now_ms: u64) -> Answer {
        let is_alive = |field: &Field| field.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms);
        let alive = |fields: &Fields, name: &Bytes| fields.get(name).filter(|field| is_alive(field)).cloned();
        let integer = |number: i64| Answer::Is(Reply::Integer(number));
        let one = |number: i64| Answer::Is(Reply::Array(vec![Reply::Integer(number)]));
        match self {
            CollectionOp::Set(pairs) => {
                let mut added = 0;
                for (name, value) in pairs {
                    added += i64::from(alive(fields, name).is_none());
                    fields.insert(name.clone(), Field { value: value.clone(), expires_at_ms: None });
                }
                integer(added)
            }
            CollectionOp::Get(name) => {
                alive(fields, name).map_or(Answer::Null, |field| Answer::Is(Reply::Bulk(field.value)))
            }
            CollectionOp::Delete(names) => {
                let is_there = |name: &&Bytes| fields.remove(*name).is_some_and(|field| is_alive(&field));
                integer(names.iter().filter(is_there).count() as i64)
            }
            CollectionOp::Len => integer(fields.values().filter(|field| is_alive(field)).count() as i64),
            CollectionOp::All => {
                let alive = fields.iter().filter(|(_, field)| is_alive(field));
                Answer::Pairs(alive.map(|(name, field)| (name.clone(), field.value.clone())).collect())
            }
            CollectionOp::Add(name, amount) => {
                let old = alive(fields, name);
                let number = old.as_ref().map_or(Some(0), |field| std::str::from_utf8(&field.value).ok()?.parse().ok());
                let Some(number) = number else { return Answer::Error("ERR hash value is not an integer") };
                let new: i64 = number + amount;
                let expires_at_ms = old.and_then(|field| field.expires_at_ms);
                fields.insert(name.clone(), Field { value: Bytes::from(new.to_string()), expires_at_ms });
                integer(new)
            }
            CollectionOp::Expire(name, ms) => {
                if alive(fields, name).is_none() {
                    return one(-2);
                }
                if *ms == 0 {
                    fields.remove(name);
                    return one(2);
                }
                let field = fields.get_mut(name).expect("it is alive");
                field.expires_at_ms = Some(now_ms + u64::from(*ms));
                one(1)
            }
            CollectionOp::Persist(name) => match alive(fields, name) {
                None => one(-2),
                Some(Field { expires_at_ms: None, .. }) => one(-1),
                Some(field) => {
                    fields.insert(name.clone(), Field { expires_at_ms: None, ..field });
                    one(1)
                }
            },
            CollectionOp::Ttl(name) => one(match alive(fields, name) {
                None => -2,
                Some(Field { expires_at_ms: None, .. }) => -1,
                Some(Field { expires_at_ms: Some(at_ms), .. }) => (at_ms - now_ms) as i64,
            }),
            _ => unreachable!("all that is of a hash is above"),
        }
    }
}

impl CollectionOp {
    fn apply_to_list(&self, values: &mut Vec<Bytes>) -> Answer {
        let len = values.len() as i64;
        let from_start = |place: i32| if place < 0 { i64::from(place) + len } else { i64::from(place) };
        let range = |first: i32, last: i32| {
            let (first, end) = (from_start(first).max(0), (from_start(last) + 1).min(len));
            if first < end { first as usize..end as usize } else { 0..0 }
        };
        let integer = |number: usize| Answer::Is(Reply::Integer(number as i64));
        match self {
            CollectionOp::Push(true, added) => {
                values.extend_from_slice(added);
                integer(values.len())
            }
            CollectionOp::Push(false, added) => {
                added.iter().for_each(|value| values.insert(0, value.clone()));
                integer(values.len())
            }
            CollectionOp::Pop(_) | CollectionOp::AwaitElement(..) if values.is_empty() => Answer::Null,
            CollectionOp::AwaitElement(is_right, _) => {
                Answer::Taken(values.remove(if *is_right { values.len() - 1 } else { 0 }), None)
            }
            CollectionOp::Pop(is_right) => {
                Answer::Is(Reply::Bulk(values.remove(if *is_right { values.len() - 1 } else { 0 })))
            }
            CollectionOp::Range(first, last) => {
                Answer::Is(Reply::Array(values[range(*first, *last)].iter().cloned().map(Reply::Bulk).collect()))
            }
            CollectionOp::SetAt(..) if values.is_empty() => Answer::Error("ERR no such key"),
            CollectionOp::SetAt(place, value) => match usize::try_from(from_start(*place)) {
                Ok(place) if place < values.len() => {
                    values[place] = value.clone();
                    Answer::Is(Reply::Simple(Bytes::from_static(b"OK")))
                }
                _ => Answer::Error("ERR index out of range"),
            },
            CollectionOp::Insert(..) if values.is_empty() => integer(0),
            CollectionOp::Insert(pivot, value) => match values.iter().position(|other| other == pivot) {
                Some(place) => {
                    values.insert(place, value.clone());
                    integer(values.len())
                }
                None => Answer::Is(Reply::Integer(-1)),
            },
            CollectionOp::RemoveEqual(count, value) => {
                let mut places: Vec<usize> = (0..values.len()).filter(|place| values[*place] == *value).collect();
                if *count < 0 {
                    places.reverse();
                }
                places.truncate(if *count == 0 { usize::MAX } else { count.unsigned_abs() as usize });
                places.sort_unstable();
                places.iter().rev().for_each(|place| _ = values.remove(*place));
                integer(places.len())
            }
            CollectionOp::Trim(first, last) => {
                *values = values[range(*first, *last)].to_vec();
                Answer::Is(Reply::Simple(Bytes::from_static(b"OK")))
            }
            _ => integer(values.len()),
        }
    }
}

/// Number of distinct field names.
const NAMES: u32 = 12;

/// Every string that the workload uses as a field name, set member or list element.
pub fn names() -> impl Iterator<Item = Bytes> {
    (0..NAMES).map(|number| Bytes::from(format!("f{number}")))
}

/// Formats a timeout in seconds, as blocking commands take it.
pub fn seconds(ms: u32) -> Bytes {
    Bytes::from((f64::from(ms) / 1000.0).to_string())
}

/// Converts list elements to fields named by index.
fn listed(values: Vec<Bytes>) -> Fields {
    let places = (0..).map(|place: u32| Bytes::copy_from_slice(&place.to_be_bytes()));
    places.zip(values.into_iter().map(|value| Field { value, expires_at_ms: None })).collect()
}

fn rated(score: f64) -> Field {
    Field { value: Bytes::copy_from_slice(Score::new(score).as_bytes()), expires_at_ms: None }
}

/// The members of a sorted set in their order. All scores are integers here.
fn ranked(fields: &Fields) -> Vec<(i64, Bytes)> {
    let mut ranked: Vec<(i64, Bytes)> =
        fields.iter().map(|(name, field)| (Score::read(&field.value) as i64, name.clone())).collect();
    ranked.sort();
    ranked
}

/// Decodes a serialized collection; `None` if it is not one.
pub fn read(bytes: &[u8]) -> Option<(Type, Fields)> {
    let elements = Elements::of_bytes(bytes).map(|elements| (elements.kind(), fields_of(elements)));
    elements.or_else(|| Some((Type::Stream, streams::fields_of(&Stream::read(bytes)?))))
}

/// The collection in an item; `None` for a string.
pub fn held(item: &Item<'_>) -> Option<(Type, Fields)> {
    if let Some(elements) = Elements::of_any(item) {
        return Some((elements.kind(), fields_of(elements)));
    }
    Some((Type::Stream, streams::fields_of(Stream::of(item)?)))
}

/// Converts a stored collection to fields.
fn fields_of(elements: Elements<'_>) -> Fields {
    if elements.kind() == Type::List {
        let mut values = Vec::new();
        elements.each(0, |element| values.push(Bytes::copy_from_slice(element.name)));
        return listed(values);
    }
    let mut fields = Fields::new();
    elements.each(0, |element| {
        let (name, value) = (Bytes::copy_from_slice(element.name), Bytes::copy_from_slice(element.value));
        fields.insert(name, Field { value, expires_at_ms: element.expires_at_ms });
    });
    fields
}

/// Applies an edit from the change stream.
pub fn edit(fields: &mut Fields, edit: &Edit<'_>) {
    let is_alive = |field: &Field| field.expires_at_ms.is_none_or(|at_ms| at_ms > edit.now_ms);
    match &edit.op {
        EditOp::Put { elements, lifetime } => {
            for (name, value) in *elements {
                let old = fields.get(*name).filter(|field| is_alive(field));
                let expires_at_ms = match lifetime {
                    Lifetime::Forever => None,
                    Lifetime::Kept => old.and_then(|field| field.expires_at_ms),
                    Lifetime::Until(at_ms) => Some(*at_ms),
                };
                let value = Bytes::copy_from_slice(value.bytes());
                fields.insert(Bytes::copy_from_slice(name), Field { value, expires_at_ms });
            }
        }
        EditOp::Remove(names) => names.iter().for_each(|name| _ = fields.remove(*name)),
        EditOp::Expire { names, at_ms } => {
            for name in *names {
                if let Some(field) = fields.get_mut(*name) {
                    field.expires_at_ms = *at_ms;
                }
            }
        }
        EditOp::Splice { at, removed, .. } if edit.kind == Type::SortedSet => {
            let mut members: Vec<_> =
                fields.iter().map(|(name, field)| (Score::read(&field.value), name.clone())).collect();
            members.sort_by(|a, b| a.partial_cmp(b).expect("no score is NaN"));
            members[*at..at + removed].iter().for_each(|(_, name)| _ = fields.remove(name));
        }
        EditOp::Splice { at, removed, added } => {
            let mut values: Vec<Bytes> = fields.values().map(|field| field.value.clone()).collect();
            let at = (*at).min(values.len());
            values.splice(at..at + removed, added.iter().map(|value| Bytes::copy_from_slice(value)));
            *fields = listed(values);
        }
        EditOp::Cut(places) => {
            let mut values: Vec<Bytes> = fields.values().map(|field| field.value.clone()).collect();
            places.iter().rev().for_each(|place| _ = values.remove(*place));
            *fields = listed(values);
        }
        EditOp::Purge => fields.retain(|_, field| is_alive(field)),
        EditOp::Stream(ops) => streams::edit(fields, ops),
        EditOp::Module(_) => unreachable!("the model has no module values"),
    }
}
