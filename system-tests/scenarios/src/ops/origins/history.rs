//! What the database has held and what the reader has got, and whether the two agree.
//!
//! Invariant: a value counts from before its commit was sent, until the commit that replaces it has been acknowledged.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use client::{Connection, Value};
use harness::check::{Check, Outcome};
use harness::clock::Nanos;
use harness::history::Timeline;
use harness::timer::{TIMEOUT, Timer};

use super::schema::{LAG_MS, keys};

const NS_PER_MS: Nanos = 1_000_000;
/// The server compares whole milliseconds.
const ROUNDING_MS: u64 = 2;
const READ_PAUSE: Duration = Duration::from_millis(4);

/// A GET that has returned a value or nil.
pub struct Read {
    key: String,
    value: Option<String>,
    sent: Nanos,
    received: Nanos,
}

/// By key.
#[derive(Default)]
pub struct History(HashMap<String, Timeline<String>>);

impl History {
    /// Adds the values of all keys after a change that began at `from` and had ended at `acknowledged`.
    pub fn push(&mut self, values: HashMap<String, String>, from: Nanos, acknowledged: Nanos) {
        let is_first = self.0.is_empty();
        values.keys().for_each(|key| _ = self.0.entry(key.clone()).or_default());
        for (key, timeline) in self.0.iter_mut().filter(|(key, timeline)| timeline.newest() != values.get(*key)) {
            timeline.write(values.get(key).cloned(), from, acknowledged);
            // The server has not seen the database before its first change.
            if is_first {
                timeline.forget_replaced();
            }
        }
    }

    /// The value that a key has now.
    pub fn current(&self, key: &str) -> Option<&String> {
        self.0.get(key)?.newest()
    }

    /// Checks a read, and returns how long its value had been out of date.
    pub fn check(&self, Read { key, value, sent, received }: &Read) -> Outcome<Nanos> {
        let (matches, unwritten) = (|then: Option<&String>| then == value.as_ref(), Timeline::default());
        let Some(age) = self.0.get(key).unwrap_or(&unwritten).judge(*sent, *received, matches).age(*sent) else {
            let is_other = value.is_some() && self.0.iter().any(|it| it.0 != key && it.1.spans(matches).count() > 0);
            let check = if is_other { Check::ValueOfOtherKey } else { Check::WrongData };
            return Err(check.violated(format!("{key} has never had the value {value:?}")));
        };
        if age > (LAG_MS + ROUNDING_MS) * NS_PER_MS {
            let age = Duration::from_nanos(age);
            return Err(Check::StaleRead.violated(format!("{key} was {value:?}, {age:?} after it had changed")));
        }
        Ok(age)
    }
}

/// The reads that are not checked yet.
pub struct Reader<'a> {
    pub timer: Timer<'a>,
    pub reads: Mutex<Vec<Read>>,
}

impl Reader<'_> {
    /// Reads keys until `is_done`, and connects again whenever the server has gone. Half of the keys are read rarely,
    /// so that they are not hot.
    pub fn read_until(&self, address: SocketAddr, is_done: &AtomicBool) {
        let (keys, mut connection) = (keys(), None);
        for round in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let due = if round % 60 == 0 { &keys[..] } else { &keys[..keys.len() / 2] };
            connection = connection.or_else(|| Connection::connect(address, TIMEOUT).ok());
            connection.take_if(|connection| self.read(connection, due).is_err());
            thread::sleep(READ_PAUSE);
        }
    }

    /// Reads these keys once. Returns how many were answered with an error.
    pub fn read(&self, connection: &mut Connection, keys: &[String]) -> Result<usize, client::Error> {
        let (sent, mut error_count) = (self.timer.now(), 0);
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
            let read = Read { key: key.clone(), value, sent, received: self.timer.now() };
            self.reads.lock().expect("no thread panics while it holds the lock").push(read);
        }
        Ok(error_count)
    }

    pub fn take_reads(&self) -> Vec<Read> {
        std::mem::take(&mut *self.reads.lock().expect("no thread panics while it holds the lock"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_passes_only_for_its_key_and_within_the_lag() {
        let (at, mut history) = (|ms| ms * NS_PER_MS, History::default());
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
