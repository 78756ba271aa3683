//! Replaces a replica's data with a snapshot from its primary.
//!
//! ```text
//!   the replica has data:  primary --checked while it arrives--> spool --complete--> data removed --> cores
//!   it has none:           primary ---------------------------------------------------------------> cores
//! ```
//!
//! Invariants
//! - A truncated or corrupt transfer leaves the old data and the old position intact.
//! - From the removal of the old data until the last key is loaded there is no position, and clients get `-LOADING`.

use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use cache::rdb::{FileEntry, FileError, FileParser};
use cache::{DATABASE_COUNT, Primary};
use environment::Environment;
use reactor::{Clock, CoreMessage};
use settings::ModuleValues;

use super::handshake::Position;
use super::socket::PrimaryConnection;
use super::spool::Spool;
use super::{LinkError, ReplicaLink};
use crate::persistence::distributor::Distributor;

/// The RDB type code of Redis 8.8's arrays.
const ARRAY_TYPE: u8 = 28;
/// How long the cores may take to clear their data.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest key that the cores store.
const KEY_BYTES_MAX: usize = 16 * 1024;
/// How often the keep-alive thread checks whether a newline is due.
const KEEP_ALIVE_CHECK_EVERY: Duration = Duration::from_millis(100);

const STOPPING: &str = "this server is shutting down";
const PRIMARY_CHANGED: &str = "the primary was changed";

/// How the primary delimits its snapshot.
enum Framing {
    /// It is preceded by its length in bytes.
    Length(u64),
    /// It is followed by this end mark.
    Mark(String),
}

impl Framing {
    fn read(link: &mut PrimaryConnection) -> Result<Framing, LinkError> {
        let head = link.receive_line()?;
        if let Some(mark) = head.strip_prefix("$EOF:") {
            return Ok(Framing::Mark(mark.to_owned()));
        }
        let length = head.strip_prefix('$').and_then(|length| length.parse().ok());
        length
            .map(Framing::Length)
            .ok_or_else(|| LinkError::Transient(format!("expected a snapshot from the primary, got {head}")))
    }

    fn bytes_max(&self) -> u64 {
        match self {
            Framing::Length(length) => *length,
            Framing::Mark(_) => u64::MAX,
        }
    }

    /// Checks that the transfer ends where the snapshot ended, and leaves the link at the start of the stream.
    fn end(&self, link: SharedLink<'_, '_>, ending: SnapshotEnd) -> Result<(), LinkError> {
        let mut link = link.lock();
        link.reader().unread(ending.rest);
        let is_complete = match self {
            Framing::Length(length) => *length == ending.length,
            Framing::Mark(mark) => {
                let mut end = Vec::new();
                link.reader().append_exact(&mut end, mark.len())?;
                end == mark.as_bytes()
            }
        };
        if is_complete {
            Ok(())
        } else {
            Err(LinkError::Transient("the snapshot has the wrong length or end mark".to_owned()))
        }
    }
}

/// The reader's state at the end of a snapshot.
struct SnapshotEnd {
    length: u64,
    /// Bytes that were read past the end.
    rest: Vec<u8>,
    /// The database that is selected at the start of the stream.
    stream_database: u64,
    /// It has data of Redis's search module.
    has_search_data: bool,
}

impl SnapshotEnd {
    fn of(parts: FileParser<impl Read>) -> SnapshotEnd {
        let (length, stream_database) = (parts.position(), parts.stream_database());
        SnapshotEnd { length, rest: parts.into_rest().0, stream_database, has_search_data: false }
    }
}

/// Copies everything that is read into a spool.
struct Tee<'a, R> {
    source: R,
    spool: &'a mut Spool,
    /// The spool's error, once it is full.
    failure: Option<String>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(into)?;
        self.failure = self.spool.append(&into[..count]).err();
        if self.failure.is_some() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(count) }
    }
}

/// The connection to the primary, shared with the keep-alive thread, which may use it between two reads.
#[derive(Clone, Copy)]
struct SharedLink<'a, 'link>(&'a Mutex<&'link mut PrimaryConnection>, Environment);

impl<'a, 'link> SharedLink<'a, 'link> {
    fn lock(self) -> MutexGuard<'a, &'link mut PrimaryConnection> {
        self.1.lock(self.0)
    }
}

impl Read for SharedLink<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.lock().reader().read(out)
    }
}

impl ReplicaLink {
    /// Receives and loads the primary's snapshot. Returns the database that is selected at the start of the stream.
    pub(super) fn full_sync(
        &mut self,
        link: &mut PrimaryConnection,
        (primary, stream_id): (&Primary, &str),
        revision: u64,
    ) -> Result<u64, LinkError> {
        let framing = Framing::read(link)?;
        let began_us = self.clock.now().mono_us;
        tracing::info!("replica of {}:{}: full sync started", primary.host, primary.port);
        let (keys, stream_database) = with_keep_alive(self.live.environment(), link, |link| {
            self.replace_data(link, &framing, (primary, stream_id), revision)
        })?;
        let took_ms = (self.clock.now().mono_us - began_us) / 1000;
        tracing::info!("replica of {}:{}: full sync loaded {keys} keys in {took_ms} ms", primary.host, primary.port);
        Ok(stream_database)
    }

    /// Returns the number of keys loaded, and the database that is selected at the start of the stream.
    fn replace_data(
        &mut self,
        link: SharedLink<'_, '_>,
        framing: &Framing,
        (primary, stream_id): (&Primary, &str),
        revision: u64,
    ) -> Result<(u64, u64), LinkError> {
        let direct = if self.position.id.is_empty() { self.remove_data(revision)? } else { None };
        let (mut distributor, read) = match direct {
            Some(mut distributor) => {
                let read = self.distribute(link.take(framing.bytes_max()), &mut distributor).and_then(|ending| {
                    let found = (ending.stream_database, ending.has_search_data);
                    framing.end(link, ending).map(|()| found)
                });
                (distributor, read)
            }
            None => {
                let snapshot = self.receive(link, framing)?.into_reader()?;
                if self.clustering.is_none() && stream_id != self.position.id {
                    tracing::warn!("the primary has another replication ID: writes that only this server has are lost");
                }
                self.replica_role.update_stats(revision, |stats| stats.has_snapshot = true);
                let distributor = self.remove_data(revision)?;
                let mut distributor = distributor.ok_or_else(|| LinkError::Transient(PRIMARY_CHANGED.to_owned()))?;
                let read =
                    self.distribute(snapshot, &mut distributor).map(|it| (it.stream_database, it.has_search_data));
                (distributor, read)
            }
        };
        if matches!(read, Ok((_, true))) {
            self.copy_indexes(primary, revision, &mut distributor);
        }
        let store_error = self.await_cores(&mut distributor);
        // A partial load is not served: clients get -LOADING until the next attempt succeeds.
        let (stream_database, _) = read?;
        if let Some(error) = store_error {
            return Err(LinkError::Persistent(error));
        }
        // A shutdown that started during the load keeps the old files, so the new data must not be served.
        if !self.replica_role.clone().unless_stopping(|| self.end_loading()) {
            return Err(LinkError::Transient(STOPPING.to_owned()));
        }
        Ok((distributor.report.stored.load(Ordering::Relaxed), stream_database))
    }

    /// Receives the whole snapshot, and checks its structure, its checksum and that its keys can be stored here.
    fn receive(&self, link: SharedLink<'_, '_>, framing: &Framing) -> Result<Spool, LinkError> {
        let settings = self.live.settings().clone();
        let mut spool = Spool::create(self.live.environment(), &settings).map_err(LinkError::Persistent)?;
        let mut tee = Tee { source: link.take(framing.bytes_max()), spool: &mut spool, failure: None };
        let checked = self.verify(&mut tee);
        if let Some(failure) = tee.failure {
            return Err(LinkError::Persistent(failure));
        }
        framing.end(link, checked?)?;
        Ok(spool)
    }

    fn verify(&self, source: impl Read) -> Result<SnapshotEnd, LinkError> {
        let mut parts = FileParser::new(source).map_err(|error| unreadable(&error, ""))?;
        while self.next_part(&mut parts, None)?.is_some() {}
        Ok(SnapshotEnd::of(parts))
    }

    /// Distributes a snapshot to the cores.
    fn distribute(&self, source: impl Read, distributor: &mut Distributor) -> Result<SnapshotEnd, LinkError> {
        let mut parts = FileParser::new(source).map_err(|error| unreadable(&error, ""))?;
        let (mut database, mut has_search_data) = (0, false);
        while let Some(part) = self.next_part(&mut parts, Some(distributor))? {
            match part {
                FileEntry::Database(number) => database = number as usize,
                FileEntry::Library(code) => distributor.library(code),
                FileEntry::Index { database, definition } => distributor.index(database, &definition),
                FileEntry::Dictionaries(update) => distributor.dictionaries(&update),
                FileEntry::Item { key, expires_at_ms, notes, value } => {
                    distributor.item(database, key, expires_at_ms, notes, value);
                }
                FileEntry::Module { key: Some(key), name } => {
                    tracing::warn!("skipped key \"{}\": its value has the module type {name}", key.escape_ascii());
                }
                FileEntry::Module { key: None, name } => has_search_data |= name == cache::rdb::SEARCH_MODULE,
            }
        }
        Ok(SnapshotEnd { has_search_data, ..SnapshotEnd::of(parts) })
    }

    /// Reads the next part, and rejects one that this server cannot store.
    fn next_part(
        &self,
        parts: &mut FileParser<impl Read>,
        distributor: Option<&mut Distributor>,
    ) -> Result<Option<FileEntry>, LinkError> {
        if (self.has_ended)() {
            return Err(LinkError::Transient(STOPPING.to_owned()));
        }
        let part = match distributor {
            Some(distributor) => distributor.next_part(parts),
            None => parts.next_in_chunks(&mut |_, _| {}),
        };
        let part = part.map_err(|error| unreadable(&error, &format!(", {}", parts.location())))?;
        let (what, detail) = match &part {
            Some(FileEntry::Database(number)) if *number >= DATABASE_COUNT as u64 => {
                (format!("keys in database {number}"), format!("the last database here is {}", DATABASE_COUNT - 1))
            }
            Some(FileEntry::Item { key, .. }) if key.len() > KEY_BYTES_MAX => {
                (format!("a key of {} bytes", key.len()), format!("that exceeds the limit of {KEY_BYTES_MAX}"))
            }
            Some(FileEntry::Module { key: Some(key), name })
                if self.live.settings().module_values == ModuleValues::Refuse =>
            {
                let fix = "--module-values skip leaves such values out";
                (
                    format!("a value of the module type {name}"),
                    format!("it is in key \"{}\"; {fix}", key.escape_ascii()),
                )
            }
            _ => return Ok(part),
        };
        Err(LinkError::Unsupported { message: format!("the primary has {what}: {detail}"), what })
    }

    /// Removes all data, and prepares the cores for a snapshot. `None` if the cores keep their data: the primary was
    /// changed, the server is stopping, or there is data and no complete snapshot to replace it.
    fn remove_data(&mut self, revision: u64) -> Result<Option<Distributor>, LinkError> {
        // A local snapshot that starts from here on may hold the old data or none, so it must not record a position.
        self.replica_role.update_stats(revision, |stats| stats.applied = None);
        let (reply, slot_owners) = mpsc::channel();
        self.inboxes[0].send(CoreMessage::ClearForFullSync(reply, revision));
        let slot_owners = self.live.environment().receive(&slot_owners, CLEAR_TIMEOUT);
        if slot_owners == Err(RecvTimeoutError::Disconnected) {
            return Ok(None);
        }
        // Treat the old data as gone even after a timeout, since the cores may still handle the request later.
        (self.has_started_load, self.position) = (true, Position::default());
        if let Some(clustering) = &self.clustering {
            // In this order, since a new view can restore `has_copy` from the position.
            clustering.copy().clear();
            clustering.set_has_copy(false);
        }
        self.replica_role.update_stats(revision, |stats| (stats.offset, stats.whole_until_ms) = (0, 0));
        let slot_owners = slot_owners
            .map_err(|_| LinkError::Transient("timed out waiting for the cores to remove the old data".to_owned()))?;
        let (distributor, inputs) =
            Distributor::for_owners(self.live.environment(), self.inboxes.len(), self.routing, slot_owners);
        for (inbox, input) in self.inboxes.iter().zip(inputs) {
            inbox.send(CoreMessage::Load(Box::new(input)));
        }
        Ok(Some(distributor))
    }

    /// Waits until the cores have stored everything that was distributed, and returns their first error.
    fn await_cores(&self, distributor: &mut Distributor) -> Option<String> {
        if distributor.finish(&self.has_ended) { distributor.take_error() } else { Some(STOPPING.to_owned()) }
    }

    /// Lets the cores serve clients again.
    fn end_loading(&mut self) {
        self.has_started_load = false;
        self.saves.set_loading(false);
    }

    /// True if the cores hold only a part of a snapshot.
    pub(super) fn has_partial_data(&self) -> bool {
        self.has_started_load && self.saves.is_loading()
    }

    /// Removes a partial load once this server is no longer a replica.
    pub(super) fn discard_partial_data(&mut self, revision: u64) -> Result<(), LinkError> {
        let mut distributor =
            self.remove_data(revision)?.ok_or_else(|| LinkError::Transient(PRIMARY_CHANGED.to_owned()))?;
        self.await_cores(&mut distributor);
        self.end_loading();
        tracing::warn!("discarded the data of an incomplete full sync: this server is now empty");
        Ok(())
    }
}

/// Runs `work` while sending keep-alive newlines to the primary. Each read from the link sends one if it is due; a
/// timer thread sends them while `work` is blocked on the disk or the cores.
fn with_keep_alive<T>(
    environment: Environment,
    link: &mut PrimaryConnection,
    work: impl FnOnce(SharedLink<'_, '_>) -> Result<T, LinkError>,
) -> Result<T, LinkError> {
    link.reader().get_mut().set_keep_alive(true);
    let (mutex, (running, ended)) = (Mutex::new(link), mpsc::channel::<()>());
    let link = SharedLink(&mutex, environment);
    let keep_alive = move || {
        while environment.receive(&ended, KEEP_ALIVE_CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            link.lock().reader().get_mut().keep_alive();
        }
    };
    let results = environment.run_both(keep_alive, || {
        let result = work(link);
        drop(running);
        result
    });
    link.lock().reader().get_mut().set_keep_alive(false);
    results.map_err(|error| LinkError::Transient(error.into()))?.1
}

/// The error for a snapshot that cannot be parsed at `location`.
fn unreadable(error: &FileError, location: &str) -> LinkError {
    let message = format!("the snapshot {error}{location}");
    let what = match error {
        FileError::Unknown(ARRAY_TYPE) => "an array".to_owned(),
        FileError::Unknown(code) => format!("a value of RDB type {code}"),
        FileError::TooNew(version) => format!("RDB version {version}"),
        _ => return LinkError::Transient(message),
    };
    LinkError::Unsupported { message: format!("the primary has sent {what}, which is not supported: {message}"), what }
}
