//! A replication link to one source primary. Its thread copies the snapshot, and then notes which keys are written.
//!
//! Invariant: the link acknowledges only offset 0, so WAIT on the source never takes it for a copy of a write.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use client::{RawCommand, Reader, Stream, Value, request};
use keyspace::rdb::{self, FileEntry, FileError, FileParser};
use status::text::printable;

use super::entry::{BATCH_BYTES_MAX, BATCH_KEYS_MAX, Entry};
use super::peer::{Key, Peer, quoted};
use super::router::Router;
use crate::failure::Failure;
use crate::link::{Link, explain};

/// The channel of the message that marks the end of the source's writes.
pub const END_CHANNEL: &str = "__pinion-ctl__:import";
/// The memory for the names of keys that wait to be copied, and what each takes beside its bytes.
const CHANGED_BYTES_MAX: usize = 1 << 30;
const KEY_OVERHEAD_BYTES: usize = 64;
const ACK_EVERY: Duration = Duration::from_millis(100);
/// A primary sends a keep-alive every 10 s by default.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A handle of the thread, which runs until it fails or the program ends.
#[derive(Clone, Default)]
pub struct Feed(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    /// Keys of the snapshot that the target has stored.
    pub copied_count: u64,
    /// The replication offset up to which changes have been noted; `None` until the snapshot is copied.
    pub offset: Option<u64>,
    pub changes: Changes,
    /// A message to `END_CHANNEL` has arrived.
    pub has_ended: bool,
    /// The modules that have data outside of keys.
    pub modules: Vec<String>,
    failure: Option<Failure>,
}

/// What has happened on the source, and not yet on the target.
#[derive(Default)]
pub struct Changes {
    pub keys: HashSet<Key>,
    /// INVALIDATE commands, each as its arguments.
    pub invalidations: Vec<Vec<Vec<u8>>>,
    pub has_flush: bool,
    bytes: usize,
}

/// Where a command has its keys, as COMMAND describes it. A negative `last` counts from the end.
struct KeyRange {
    first: usize,
    last: i64,
    step: usize,
}

struct Follower {
    feed: Feed,
    source: Peer,
    /// By lower-case name. The source is asked about any other command, each time.
    ranges: HashMap<Vec<u8>, KeyRange>,
    database: u64,
}

/// The stream after the snapshot. Reading from it sends the acknowledgements that keep the link up.
struct Acknowledging {
    input: Reader<Stream>,
    due_at: Instant,
}

impl Feed {
    pub fn start(source: Peer, router: Router) -> Feed {
        let feed = Feed::default();
        let mut follower = Follower { feed: feed.clone(), source, ranges: HashMap::new(), database: 0 };
        thread::spawn(move || {
            let failure = follower.run(router).err();
            follower.feed.lock().failure = failure;
        });
        feed
    }

    /// Fails once the thread has failed.
    pub fn state(&self) -> Result<MutexGuard<'_, State>, Failure> {
        let state = self.lock();
        state.failure.clone().map_or(Ok(state), Err)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

impl Changes {
    fn insert(&mut self, key: &[u8]) {
        if self.keys.insert(key.to_vec()) {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
    }
}

impl Follower {
    fn run(&mut self, router: Router) -> Result<(), Failure> {
        let commands = self.source.call(&["COMMAND"])?;
        let subcommands = commands.items().iter().filter_map(|it| it.items().get(9)).flat_map(Value::items);
        self.ranges = commands.items().iter().chain(subcommands).filter_map(KeyRange::parse).collect();

        let mut connection = Link::open(&self.source.target)?.into_connection();
        // Valkey and Pinion choose the format of the snapshot by these. Redis rejects the second.
        connection.send(["REPLCONF", "capa", "eof", "capa", "psync2", "capa", "pinion"]);
        connection.receive_ok().map_err(|error| explain(&self.source.target, error))?;
        _ = connection.call(["REPLCONF", "version", "9.1.0"]);
        connection.stream().set_timeout(Some(SILENCE_MAX)).map_err(|error| self.broken(error))?;
        connection.send(["PSYNC", "?", "-1"]);
        let reply = connection.receive_line().map_err(|error| self.broken(error))?;
        let offset = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        let refusal = || self.source.refusal(&format!("refuses PSYNC: {}", printable(reply.as_bytes())));
        let mut offset: u64 = offset.ok_or_else(refusal)?;
        let header = connection.receive_line().map_err(|error| self.broken(error))?;

        let input = self.copy_snapshot(connection.into_reader(), router)?;
        input.get_ref().set_timeout(Some(ACK_EVERY)).map_err(|error| self.broken(error))?;
        let mut input = Reader::new(Acknowledging { input, due_at: Instant::now() });
        let marker_bytes = header.strip_prefix("$EOF:").map_or(0, str::len);
        input.append_exact(&mut Vec::new(), marker_bytes).map_err(|error| self.broken(error))?;
        let mut command = RawCommand::default();
        while self.feed.lock().changes.bytes <= CHANGED_BYTES_MAX {
            self.feed.lock().offset = Some(offset);
            command.read(&mut input).map_err(|error| self.broken(error))?;
            self.note(&command)?;
            offset += command.consumed() as u64;
        }
        Err(self.source.refusal("changes keys faster than they can be copied"))
    }

    /// Returns the input that follows the snapshot.
    fn copy_snapshot(&mut self, input: Reader<Stream>, mut router: Router) -> Result<Reader<Stream>, Failure> {
        let mut parser = FileParser::new(input).map_err(|error| self.unreadable(error))?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = parser.next().map_err(|error| self.unreadable(error))? {
            match entry {
                FileEntry::Database(number) => self.database = number,
                FileEntry::Library(_) | FileEntry::Dictionaries(_) | FileEntry::Index { .. } => {}
                FileEntry::Module { key: None, name } => self.feed.lock().modules.push(name),
                FileEntry::Module { key: Some(key), name } => {
                    let key = quoted(&key);
                    return Err(self.source.refusal(&format!("has the key {key} of the module type {name}")));
                }
                FileEntry::Item { key, expires_at_ms, notes, value: mut payload } => {
                    self.check_database(&key)?;
                    // Pinion decodes a value by its type, whatever the version.
                    rdb::append_footer(&mut payload, 0);
                    bytes += key.len() + payload.len();
                    let expires_at_ms = expires_at_ms.map_or(0, |at_ms| at_ms.max(1));
                    batch.push(Entry { key, payload, expires_at_ms, flags: notes.flags.into(), marks: notes.marks });
                }
            }
            if batch.len() >= BATCH_KEYS_MAX || bytes >= BATCH_BYTES_MAX {
                router.write(&batch)?;
                self.feed.lock().copied_count += batch.len() as u64;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
        router.write(&batch)?;
        self.feed.lock().copied_count += batch.len() as u64;
        self.database = parser.stream_database();
        let (rest, mut input) = parser.into_rest();
        input.unread(rest);
        Ok(input)
    }

    fn note(&mut self, command: &RawCommand) -> Result<(), Failure> {
        let name = command.arg(0).to_ascii_lowercase();
        match &name[..] {
            b"ping" | b"replconf" | b"multi" | b"exec" | b"spublish" | b"script" | b"function" => {}
            b"publish" => self.feed.lock().has_ended |= command.arg(1) == END_CHANNEL.as_bytes(),
            b"select" => self.database = String::from_utf8_lossy(command.arg(1)).parse().unwrap_or(u64::MAX),
            b"flushdb" | b"invalidate" if self.database != 0 => {}
            b"flushdb" | b"flushall" => self.feed.lock().changes.has_flush = true,
            b"invalidate" => {
                let changes = &mut self.feed.lock().changes;
                changes.invalidations.push(command.args().map(<[u8]>::to_vec).collect());
                changes.bytes += command.consumed() + KEY_OVERHEAD_BYTES;
            }
            _ => {
                for key in self.keys_of(&name, command)? {
                    self.check_database(&key)?;
                    self.feed.lock().changes.insert(&key);
                }
            }
        }
        Ok(())
    }

    /// Fails for a command without keys, because its effect is unknown.
    fn keys_of(&mut self, name: &[u8], command: &RawCommand) -> Result<Vec<Key>, Failure> {
        let of_subcommand = || self.ranges.get(&[name, b"|", &command.arg(1).to_ascii_lowercase()].concat());
        if let Some(&KeyRange { first, last, step }) = self.ranges.get(name).or_else(of_subcommand) {
            let end = if last < 0 { command.args().len() as i64 + last + 1 } else { last + 1 };
            return Ok(command.args().take(end as usize).skip(first).step_by(step).map(<[u8]>::to_vec).collect());
        }
        let question: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(command.args()).collect();
        let keys = self.source.call(&question).map_err(|Failure { message, .. }| {
            self.source.refusal(&format!("has run {}, which cannot be imported ({message})", quoted(name)))
        })?;
        Ok(keys.items().iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect())
    }

    fn check_database(&self, key: &[u8]) -> Result<(), Failure> {
        let problem = || format!("has the key {} in db{}, and a cluster has only db0", quoted(key), self.database);
        if self.database == 0 { Ok(()) } else { Err(self.source.refusal(&problem())) }
    }

    fn unreadable(&self, error: FileError) -> Failure {
        if matches!(error, FileError::Read(_) | FileError::Truncated) {
            return self.broken(format_args!("the snapshot {error}"));
        } else if let FileError::Unknown(code) = error {
            return self.source.refusal(&format!("has a value of the RDB type {code}, which Pinion does not support"));
        }
        self.source.refusal(&format!("has sent a snapshot that {error}"))
    }

    fn broken(&self, error: impl fmt::Display) -> Failure {
        let causes = "a failover, a restart or client-output-buffer-limit";
        self.source.refusal(&format!("has stopped replicating ({error}); check its log for {causes}"))
    }
}

impl KeyRange {
    /// Reads an element of the reply to COMMAND. `None` if the keys have no fixed positions.
    fn parse(command: &Value) -> Option<(Vec<u8>, KeyRange)> {
        let [name, _, flags, first, last, step, ..] = command.items() else { return None };
        let positive = |value: &Value| usize::try_from(value.as_integer()?).ok().filter(|number| *number > 0);
        let range = KeyRange { first: positive(first)?, last: last.as_integer()?, step: positive(step)? };
        let is_fixed = flags.items().iter().all(|flag| flag.as_str() != Some("movablekeys"));
        is_fixed.then_some((name.as_bytes()?.to_ascii_lowercase(), range))
    }
}

impl Read for Acknowledging {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let deadline = Instant::now() + SILENCE_MAX;
        while Instant::now() < deadline {
            if Instant::now() >= self.due_at {
                self.input.get_mut().write_all(&request(["REPLCONF", "ACK", "0"]))?;
                self.input.get_mut().flush()?;
                self.due_at = Instant::now() + ACK_EVERY;
            }
            match self.input.read(out) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
