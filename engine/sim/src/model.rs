//! The model of a single key: its states and the effect of each operation.
//!
//! `touch` specifies the commands: given a state and the server's reply, it returns all possible next states. Usually
//! there is one; there is none if the reply is wrong.
//!
//! Absent on purpose: the server's implementation, and the order of operations, which `checker` determines.

use std::fmt;

use bytes::Bytes;
use cache::Type;

use crate::command::{Deadline, ExpireIf, KeyOp, SetIf};
use crate::hashes::{self, CollectionOp, Fields};
use crate::reply::Reply;
use crate::trace;

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Value {
    /// A string.
    Text(Bytes),
    /// A collection of this type, which has at least one element.
    Elements(Type, Fields),
}

/// A key's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// There is no such key.
    Missing,
    /// The key exists.
    Present {
        /// Its value.
        value: Value,
        /// Its expiry time, in Unix milliseconds.
        expires_at_ms: Option<u64>,
    },
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::Missing => f.write_str("missing"),
            State::Present { value, expires_at_ms: None } => write!(f, "{value}"),
            State::Present { value, expires_at_ms: Some(at_ms) } => write!(f, "{value} until {at_ms} ms"),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Value::Elements(_, fields) = self else { return f.write_str(&trace::shown(self.text())) };
        f.write_str("{")?;
        for (name, field) in fields {
            write!(f, "{} {}", trace::shown(name), trace::shown(&field.value))?;
            if let Some(at_ms) = field.expires_at_ms {
                write!(f, " until {at_ms}")?;
            }
            f.write_str(", ")?;
        }
        f.write_str("}")
    }
}

impl Value {
    /// The string value; empty for other types.
    pub fn text(&self) -> &Bytes {
        static NONE: Bytes = Bytes::new();
        match self {
            Value::Text(text) => text,
            Value::Elements(..) => &NONE,
        }
    }
}

/// The behaviour that the server is allowed at a moment.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The time of the tick.
    pub now_ms: u64,
    /// The monotonic time, in microseconds.
    pub now_us: u64,
    /// An existing key may be missed, because its SSD is failing.
    pub forgets: bool,
    /// Any write may be refused with OOM: memory is small.
    pub refuses: bool,
    /// A long reply may be rejected by the output buffer limit.
    pub limits_replies: bool,
    /// The time that the command sees at every moment, if it is a transaction that was suspended.
    pub frozen_ms: Option<u64>,
}

impl Rules {
    /// Nothing is ever refused or missed.
    pub fn strict(now_ms: u64) -> Rules {
        Rules { now_ms, now_us: 0, forgets: false, refuses: false, limits_replies: false, frozen_ms: None }
    }
}

impl State {
    /// True if the key exists at `now_ms`.
    pub fn is_alive(&self, now_ms: u64) -> bool {
        match self {
            State::Missing => false,
            State::Present { expires_at_ms, .. } => expires_at_ms.is_none_or(|at_ms| at_ms > now_ms),
        }
    }
}

impl State {
    /// True for a hash whose fields have all expired. Active expiry or an SSD read then deletes the key.
    fn is_spent(&self, now_ms: u64) -> bool {
        let State::Present { value: Value::Elements(_, fields), .. } = self else { return false };
        fields.values().all(|field| field.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms))
    }
}

/// An expected reply.
enum Expect {
    Ok,
    Integer(i64),
    Bulk(Bytes),
    Null,
    Simple(&'static str),
    Error(&'static str),
    Hash(hashes::Answer),
}

impl Expect {
    fn is(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Expect::Ok, Reply::Simple(text)) => &text[..] == b"OK",
            (Expect::Simple(expected), Reply::Simple(text)) => text == expected.as_bytes(),
            (Expect::Integer(expected), Reply::Integer(number)) => number == expected,
            (Expect::Bulk(expected), Reply::Bulk(bytes)) => bytes == expected,
            (Expect::Null, Reply::Null2 | Reply::Null3) => true,
            (Expect::Error(expected), Reply::Error(text)) => text.starts_with(expected.as_bytes()),
            (Expect::Hash(answer), reply) => answer.is(reply),
            _ => false,
        }
    }
}

/// The states that may follow `state` after `touch` was answered with `reply` (`None`: the answer is unknown).
pub fn touch(state: &State, touch: &KeyOp, reply: Option<&Reply>, rules: Rules) -> Vec<State> {
    let is = |expected: &Expect| reply.is_none_or(|reply| expected.is(reply));
    let is_alive = state.is_alive(rules.now_ms);
    let mut next = Vec::new();
    if is_alive {
        let (after, expected) = apply(state, touch, rules.now_ms);
        next.extend(is(&expected).then_some(after));
    }
    if !is_alive || rules.forgets || state.is_spent(rules.now_ms) {
        let (after, expected) = apply(&State::Missing, touch, rules.now_ms);
        // A read that missed the key leaves it as it was.
        let after = if touch.writes() { after } else { state.clone() };
        next.extend(is(&expected).then_some(after));
    }
    if rules.refuses && is_write(touch) && is(&Expect::Error("OOM ")) {
        next.push(state.clone());
    }
    next
}

/// True if an operation may need memory, and so may be rejected with OOM.
fn is_write(touch: &KeyOp) -> bool {
    match touch {
        KeyOp::Set { .. } | KeyOp::Add(_) | KeyOp::Append(_) | KeyOp::Incr(_) | KeyOp::Decr(_) => true,
        KeyOp::ExpireSeconds(..) | KeyOp::ExpireMillis(..) | KeyOp::Persist => true,
        KeyOp::Get
        | KeyOp::Element
        | KeyOp::Strlen
        | KeyOp::Delete
        | KeyOp::GetDel
        | KeyOp::Exists
        | KeyOp::TtlSeconds
        | KeyOp::TtlMillis => false,
        KeyOp::Type => false,
        KeyOp::Hash(touch) => touch.grows(),
    }
}

const WRONG_TYPE: Expect = Expect::Error("WRONGTYPE ");

/// True if an operation requires a string.
fn is_of_text(touch: &KeyOp) -> bool {
    match touch {
        KeyOp::Set { answer_old, .. } => *answer_old,
        KeyOp::Get | KeyOp::GetDel | KeyOp::Append(_) | KeyOp::Strlen => true,
        KeyOp::Add(_) | KeyOp::Incr(_) | KeyOp::Decr(_) => true,
        _ => false,
    }
}

/// Returns the next state and the expected reply.
fn apply(state: &State, touch: &KeyOp, now_ms: u64) -> (State, Expect) {
    if let State::Present { value: Value::Elements(..), .. } = state
        && is_of_text(touch)
    {
        return (state.clone(), WRONG_TYPE);
    }
    match touch {
        KeyOp::Hash(touch) => touch_hash(state, touch, now_ms),
        KeyOp::Set { value, condition, deadline, answer_old } => {
            set(state, value, *condition, *deadline, *answer_old, now_ms)
        }
        KeyOp::Add(amount) => add(state, *amount),
        KeyOp::Incr(delta) => change(state, |number| number.wrapping_add(*delta)),
        KeyOp::Decr(delta) => change(state, |number| number.saturating_sub(*delta)),
        KeyOp::Append(tail) => append(state, tail),
        KeyOp::ExpireSeconds(seconds, condition) => {
            expire(state, now_ms as i64 + i64::from(*seconds) * 1000, *condition, now_ms)
        }
        KeyOp::ExpireMillis(millis, condition) => expire(state, now_ms as i64 + i64::from(*millis), *condition, now_ms),
        KeyOp::Persist => persist(state),
        KeyOp::Delete => (State::Missing, presence(state)),
        KeyOp::GetDel => (State::Missing, value_of(state)),
        KeyOp::Exists => (state.clone(), presence(state)),
        KeyOp::Element if matches!(state, State::Present { value: Value::Elements(..), .. }) => {
            (state.clone(), Expect::Null)
        }
        KeyOp::Get | KeyOp::Element => (state.clone(), value_of(state)),
        KeyOp::Strlen => (state.clone(), Expect::Integer(bytes_of(state).len() as i64)),
        KeyOp::TtlSeconds => (state.clone(), ttl(state, |left_ms| (left_ms + 500) / 1000, now_ms)),
        KeyOp::TtlMillis => (state.clone(), ttl(state, |left_ms| left_ms, now_ms)),
        KeyOp::Type => {
            let name = match state {
                State::Missing => "none",
                State::Present { value: Value::Text(_), .. } => "string",
                State::Present { value: Value::Elements(kind, _), .. } => kind.name(),
            };
            (state.clone(), Expect::Simple(name))
        }
    }
}

fn touch_hash(state: &State, touch: &CollectionOp, now_ms: u64) -> (State, Expect) {
    let (mut fields, expires_at_ms) = match state {
        State::Missing => (Fields::new(), None),
        State::Present { value: Value::Elements(kind, fields), expires_at_ms } if *kind == touch.kind() => {
            (fields.clone(), *expires_at_ms)
        }
        State::Present { .. } => return (state.clone(), WRONG_TYPE),
    };
    let answer = touch.apply(&mut fields, now_ms);
    let is_gone = fields.is_empty();
    let value = Value::Elements(touch.kind(), fields);
    let after = if is_gone { State::Missing } else { State::Present { value, expires_at_ms } };
    (after, Expect::Hash(answer))
}

fn presence(state: &State) -> Expect {
    Expect::Integer(i64::from(*state != State::Missing))
}

fn value_of(state: &State) -> Expect {
    match state {
        State::Missing => Expect::Null,
        State::Present { value, .. } => Expect::Bulk(value.text().clone()),
    }
}

fn bytes_of(state: &State) -> &[u8] {
    match state {
        State::Missing => b"",
        State::Present { value, .. } => value.text(),
    }
}

fn deadline_of(state: &State) -> Option<u64> {
    match state {
        State::Missing => None,
        State::Present { expires_at_ms, .. } => *expires_at_ms,
    }
}

fn set(
    state: &State,
    value: &Bytes,
    condition: SetIf,
    deadline: Deadline,
    answer_old: bool,
    now_ms: u64,
) -> (State, Expect) {
    let exists = *state != State::Missing;
    let writes = match condition {
        SetIf::Always => true,
        SetIf::Missing => !exists,
        SetIf::Exists => exists,
    };
    let expected = match (answer_old, writes) {
        (true, _) => value_of(state),
        (false, true) => Expect::Ok,
        (false, false) => Expect::Null,
    };
    if !writes {
        return (state.clone(), expected);
    }
    let expires_at_ms = match deadline {
        Deadline::Never => None,
        Deadline::Keep => deadline_of(state),
        Deadline::Seconds(seconds) => Some(now_ms + u64::from(seconds) * 1000),
        Deadline::Millis(millis) => Some(now_ms + u64::from(millis)),
        Deadline::AtMs(at_ms) => Some(at_ms),
    };
    if expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        return (State::Missing, expected);
    }
    (State::Present { value: Value::Text(value.clone()), expires_at_ms }, expected)
}

fn add(state: &State, amount: i64) -> (State, Expect) {
    let old = match state {
        State::Missing => Some(0),
        State::Present { value, .. } => number(value.text()),
    };
    let Some(old) = old else {
        return (state.clone(), Expect::Error("ERR value is not an integer or out of range"));
    };
    match old.checked_add(amount) {
        None => (state.clone(), Expect::Error("ERR increment or decrement would overflow")),
        Some(new) => {
            let value = Value::Text(Bytes::from(new.to_string()));
            (State::Present { value, expires_at_ms: deadline_of(state) }, Expect::Integer(new))
        }
    }
}

/// memcached's incr and decr. A shorter result is padded with spaces to the old length.
fn change(state: &State, new: impl Fn(u64) -> u64) -> (State, Expect) {
    let State::Present { value, expires_at_ms } = state else { return (State::Missing, Expect::Null) };
    let old = value.text();
    let text = String::from_utf8_lossy(old);
    let text = text.trim_start_matches([' ', '\t', '\n', '\r', '\x0b', '\x0c']);
    let text = text.split([' ', '\t', '\n', '\r', '\x0b', '\x0c']).next().unwrap_or_default();
    let Ok(number) = text.parse::<u64>() else {
        return (state.clone(), Expect::Error("CLIENT_ERROR cannot increment or decrement non-numeric value"));
    };
    let digits = new(number).to_string();
    let value = Value::Text(Bytes::from(format!("{digits:width$}", width = old.len())));
    (State::Present { value, expires_at_ms: *expires_at_ms }, Expect::Bulk(Bytes::from(digits)))
}

/// Parses a value that is the canonical decimal form of an integer.
fn number(value: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}

fn append(state: &State, tail: &Bytes) -> (State, Expect) {
    let value = Bytes::from([bytes_of(state), &tail[..]].concat());
    let length = value.len() as i64;
    (State::Present { value: Value::Text(value), expires_at_ms: deadline_of(state) }, Expect::Integer(length))
}

fn expire(state: &State, at_ms: i64, condition: ExpireIf, now_ms: u64) -> (State, Expect) {
    let State::Present { value, expires_at_ms } = state else { return (State::Missing, Expect::Integer(0)) };
    let old_ms = expires_at_ms.map(|old_ms| old_ms as i64);
    let changes = match condition {
        ExpireIf::Always => true,
        ExpireIf::None => old_ms.is_none(),
        ExpireIf::Any => old_ms.is_some(),
        ExpireIf::Later => old_ms.is_some_and(|old_ms| at_ms > old_ms),
        ExpireIf::Earlier => old_ms.is_none_or(|old_ms| at_ms < old_ms),
    };
    if !changes {
        return (state.clone(), Expect::Integer(0));
    }
    if at_ms <= now_ms as i64 {
        return (State::Missing, Expect::Integer(1));
    }
    (State::Present { value: value.clone(), expires_at_ms: Some(at_ms as u64) }, Expect::Integer(1))
}

fn persist(state: &State) -> (State, Expect) {
    match state {
        State::Present { value, expires_at_ms: Some(_) } => {
            (State::Present { value: value.clone(), expires_at_ms: None }, Expect::Integer(1))
        }
        State::Present { expires_at_ms: None, .. } | State::Missing => (state.clone(), Expect::Integer(0)),
    }
}

fn ttl(state: &State, unit: impl Fn(i64) -> i64, now_ms: u64) -> Expect {
    Expect::Integer(match state {
        State::Missing => -2,
        State::Present { expires_at_ms: None, .. } => -1,
        State::Present { expires_at_ms: Some(at_ms), .. } => unit((at_ms - now_ms) as i64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Rules =
        Rules { now_ms: 1_000, now_us: 0, forgets: false, refuses: false, limits_replies: false, frozen_ms: None };

    fn present(value: &'static str, expires_at_ms: Option<u64>) -> State {
        State::Present { value: Value::Text(Bytes::from_static(value.as_bytes())), expires_at_ms }
    }

    fn bulk(value: &'static str) -> Reply {
        Reply::Bulk(Bytes::from_static(value.as_bytes()))
    }

    #[test]
    fn a_wrong_answer_leaves_no_state() {
        let state = present("a", None);
        assert_eq!(touch(&state, &KeyOp::Get, Some(&bulk("a")), CALM), std::slice::from_ref(&state));
        assert!(touch(&state, &KeyOp::Get, Some(&bulk("b")), CALM).is_empty());
        assert!(touch(&state, &KeyOp::Get, Some(&Reply::Null2), CALM).is_empty());
    }

    #[test]
    fn an_expired_key_is_missing_from_its_expiry_time_on() {
        let at = |expires_at_ms| touch(&present("a", Some(expires_at_ms)), &KeyOp::Get, Some(&Reply::Null2), CALM);
        assert!(at(1_001).is_empty());
        assert_eq!(at(1_000), [present("a", Some(1_000))]);
    }

    #[test]
    fn a_missed_key_stays_unless_it_is_written() {
        let rules = Rules { forgets: true, ..CALM };
        let state = present("1", None);
        assert_eq!(touch(&state, &KeyOp::Get, Some(&Reply::Null2), rules), std::slice::from_ref(&state));
        assert_eq!(touch(&present("7", None), &KeyOp::Add(1), Some(&Reply::Integer(1)), rules), [state]);
        assert!(touch(&State::Missing, &KeyOp::Get, Some(&bulk("a")), rules).is_empty());
    }

    #[test]
    fn a_refused_write_leaves_the_old_value() {
        let rules = Rules { refuses: true, ..CALM };
        let refusal = Reply::Error(Bytes::from_static(b"OOM command not allowed"));
        let add = KeyOp::Add(1);
        assert_eq!(touch(&present("1", None), &add, Some(&refusal), rules), [present("1", None)]);
        assert!(touch(&present("1", None), &add, Some(&refusal), CALM).is_empty());
        assert_eq!(touch(&present("1", None), &add, None, rules), [present("2", None), present("1", None)]);
    }
}
