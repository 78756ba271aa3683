//! What the database has held and what the reader has got, and whether the two agree.
//!
//! Invariant: every time errs in the server's favour. A state counts from before its commit was sent, until the next
//! commit has been acknowledged.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use client::{Connection, Value};

use super::schema::{LAG_MS, keys};
use crate::ops::check::{Check, Outcome};
use harness::timer::TIMEOUT;

/// The server compares whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);
const READ_PAUSE: Duration = Duration::from_millis(4);

/// The values of all keys between two commits.
struct State {
    values: HashMap<String, String>,
    from: Instant,
    until: Option<Instant>,
}

/// A GET that has returned a value or nil.
pub struct Read {
    key: String,
    value: Option<String>,
    sent: Instant,
    received: Instant,
}

#[derive(Default)]
pub struct History(Vec<State>);

impl History {
    /// Adds the state after a change that began at `from` and had ended at `acknowledged`.
    pub fn push(&mut self, values: HashMap<String, String>, from: Instant, acknowledged: Instant) {
        self.0.last_mut().into_iter().for_each(|last| last.until = Some(acknowledged));
        self.0.push(State { values, from, until: None });
    }

    /// The value that a key has now.
    pub fn current(&self, key: &str) -> Option<&String> {
        self.0.last()?.values.get(key)
    }

    /// Checks a read, and returns how long its value had been out of date.
    pub fn check(&self, Read { key, value, sent, received }: &Read) -> Outcome<Duration> {
        let mut states = self.0.iter().rev().filter(|state| state.from <= *received);
        let Some(state) = states.find(|state| state.values.get(key) == value.as_ref()) else {
            let is_other = |state: &State| state.values.iter().any(|it| it.0 != key && Some(it.1) == value.as_ref());
            let check = if self.0.iter().any(is_other) { Check::ValueOfOtherKey } else { Check::WrongData };
            return Err(check.violated(format!("{key} has never had the value {value:?}")));
        };
        let age = state.until.map_or(Duration::ZERO, |until| sent.saturating_duration_since(until));
        if age > Duration::from_millis(LAG_MS) + ROUNDING {
            return Err(Check::StaleRead.violated(format!("{key} was {value:?}, {age:?} after it had changed")));
        }
        Ok(age)
    }
}

/// Reads keys until `is_done`, and connects again whenever the server has gone. Half of the keys are read rarely, so
/// that they are not hot.
pub fn read_until(address: SocketAddr, reads: &Mutex<Vec<Read>>, is_done: &AtomicBool) {
    let (keys, mut connection) = (keys(), None);
    for round in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let due = if round % 60 == 0 { &keys[..] } else { &keys[..keys.len() / 2] };
        connection = connection.or_else(|| Connection::connect(address, TIMEOUT).ok());
        connection.take_if(|connection| read(connection, due, reads).is_err());
        thread::sleep(READ_PAUSE);
    }
}

/// Reads these keys once. Returns how many were answered with an error.
pub fn read(connection: &mut Connection, keys: &[String], reads: &Mutex<Vec<Read>>) -> Result<usize, client::Error> {
    let (sent, mut error_count) = (Instant::now(), 0);
    keys.iter().for_each(|key| connection.send(["GET", key]));
    for key in keys {
        let value = match connection.receive()? {
            Value::Error(_) => {
                error_count += 1;
                continue;
            }
            Value::Bulk(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            _ => None,
        };
        let read = Read { key: key.clone(), value, sent, received: Instant::now() };
        reads.lock().expect("no thread panics while it holds the lock").push(read);
    }
    Ok(error_count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_passes_only_for_its_key_and_within_the_lag() {
        let (start, mut history) = (Instant::now(), History::default());
        let at = |ms| start + Duration::from_millis(ms);
        history.push([("a", "a1"), ("b", "b1")].map(|(key, value)| (key.into(), value.into())).into(), at(0), at(0));
        history.push([("a".into(), "a2".into())].into(), at(100), at(110));
        for (value, ms, expected) in [
            (Some("a1"), 110 + LAG_MS, None),
            (Some("a1"), 120 + LAG_MS, Some(Check::StaleRead)),
            (Some("a2"), 99, Some(Check::WrongData)),
            (Some("a2"), 9000, None),
            (Some("b1"), 50, Some(Check::ValueOfOtherKey)),
            (None, 50, Some(Check::WrongData)),
        ] {
            let read = Read { key: "a".into(), value: value.map(String::from), sent: at(ms), received: at(ms) };
            assert_eq!(history.check(&read).err().map(|violation| violation.check), expected, "{value:?} {ms}");
        }
    }
}
