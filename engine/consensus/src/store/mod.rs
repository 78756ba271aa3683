//! Stores this node's Raft log, vote and state machine in one file.
//!
//! ```text
//!   log     index -> entry
//!   notes   vote, purged, state, member, joining, users
//!   format  version -> number; a file without it has version 1
//! ```
//!
//! Invariants
//! - Votes and log entries are synced to disk before they are acknowledged.
//! - Writes reach the file in the order in which they were submitted.
//! - The stored state machine may lag behind the log, since missing entries are applied again after a restart. It is
//!   synced before entries are purged, and before new users take effect.
//!
//! The file is a redb database whose values are messages of `proto/cluster.proto`.

mod log;
mod machine;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::{NodeId, UserTable};
use environment::Environment;
use prost::Message;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

pub use self::machine::Machine;
use crate::member::lock;
use crate::{codec, wire};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const NOTES: TableDefinition<&str, &[u8]> = TableDefinition::new("notes");

const FORMAT: TableDefinition<&str, u32> = TableDefinition::new("format");

/// The version of the file format. Raise it when an older Pinion would misread the file.
const FORMAT_VERSION: u32 = 1;

const VERSION: &str = "version";
const VOTE: &str = "vote";
const PURGED: &str = "purged";
const STATE: &str = "state";
const MEMBER: &str = "member";
const JOINING: &str = "joining";
/// The users of a node that has discarded its log.
const USERS: &str = "users";

fn failed(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error @ redb::Error::DatabaseAlreadyOpen => io::Error::new(io::ErrorKind::ResourceBusy, error),
        error => io::Error::other(error),
    }
}

/// Why the file cannot be opened.
#[derive(Debug)]
pub enum StoreError {
    /// It is corrupt, or not a Raft log.
    Damaged(String),
    /// It cannot be accessed, or has a newer version.
    Unusable(String),
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> StoreError {
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::Other => {
                StoreError::Damaged(error.to_string())
            }
            _ => StoreError::Unusable(error.to_string()),
        }
    }
}

/// The file that holds the Raft log, vote and state machine.
// Arc, mutexes: shared with the thread that waits for the disk.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    environment: Environment,
    /// `None` after a failed attempt to open it again.
    database: Mutex<Option<Arc<Database>>>,
    queue: Mutex<writer::Queue>,
    /// Encoded entries, by index, that have been appended and are not on disk yet.
    unsynced: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// The vote that was submitted last, which may not be on disk yet.
    vote: Mutex<Option<wire::Vote>>,
}

impl Store {
    /// Opens the file and verifies its checksums, or creates an empty one.
    ///
    /// # Errors
    /// The file is damaged or cannot be used.
    ///
    /// # Panics
    /// redb panics on some kinds of damage.
    pub fn open(environment: Environment, path: &Path) -> Result<Store, StoreError> {
        let database = Mutex::new(Some(Arc::new(open_checked(path)?)));
        let (queue, unsynced, vote) = Default::default();
        let store = Store(Arc::new(Shared { environment, database, queue, unsynced, vote }));
        store.write(Durability::Immediate, |write| {
            check_format(write)?;
            write.open_table(LOG).map_err(failed)?;
            write.open_table(NOTES).map_err(failed).map(drop)
        })?;
        *lock(&store.0.vote) = store.read(VOTE)?;
        Ok(store)
    }

    /// Opens the file again after a failure, and forgets the writes that have not reached it. Raft must not be running.
    ///
    /// # Errors
    /// It still cannot be written.
    pub(crate) async fn reopen(&self, path: PathBuf) -> io::Result<()> {
        // This fails too, but only after all earlier writes.
        let _ = self.sync().await;
        let store = self.clone();
        let reopen = move || {
            let old = lock(&store.0.database).take();
            drop(old);
            // A file that has been removed would be created empty, and the node would forget its vote.
            std::fs::metadata(&path)?;
            let database = open_checked(&path).map_err(|error| io::Error::other(format!("{error:?}")))?;
            *lock(&store.0.database) = Some(Arc::new(database));
            store.write(Durability::Immediate, check_format)
        };
        let environment = self.0.environment;
        environment.run_job(move || environment.write_with(reopen)).await?;
        lock(&self.0.unsynced).clear();
        *lock(&self.0.vote) = self.read(VOTE)?;
        lock(&self.0.queue).failure = None;
        Ok(())
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        lock(&self.0.database).clone().ok_or_else(|| io::Error::other("the file is closed"))
    }

    /// The node that this log belongs to, if it says so.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn node_id(&self) -> Result<Option<NodeId>, StoreError> {
        let Some(log) = self.log()? else { return Ok(None) };
        let mut memberships = Vec::from_iter(self.read::<wire::State>(STATE)?.and_then(|state| state.membership));
        let entries = self.database()?.begin_read().map_err(failed)?.open_table(LOG).map_err(failed)?;
        for entry in entries.iter().map_err(failed)? {
            let entry = wire::Entry::decode(entry.map_err(failed)?.1.value()).map_err(io::Error::other)?;
            if let Some(wire::entry::Payload::Membership(membership)) = entry.payload {
                memberships.push(membership);
            }
        }
        let own = memberships.iter().flat_map(|membership| &membership.members).find(|member| member.id == log.member);
        Ok(own.and_then(|member| NodeId::parse(&member.node)))
    }

    fn write(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut write = self.database()?.begin_write().map_err(failed)?;
        write.set_durability(durability).map_err(failed)?;
        change(&write)?;
        write.commit().map_err(failed)
    }

    fn read<M: Message + Default>(&self, name: &str) -> io::Result<Option<M>> {
        let notes = self.database()?.begin_read().map_err(failed)?.open_table(NOTES).map_err(failed)?;
        let note = notes.get(name).map_err(failed)?;
        note.map(|note| M::decode(note.value()).map_err(io::Error::other)).transpose()
    }

    /// The identity of the log; `None` for a new file.
    pub(crate) fn log(&self) -> io::Result<Option<wire::Log>> {
        self.read(MEMBER)
    }

    /// The newest users in the file, apart from those in entries that have yet to be applied.
    pub(crate) fn users(&self) -> io::Result<Arc<UserTable>> {
        let (first, applied) = (self.log()?.and_then(|log| log.users), self.read::<wire::State>(STATE)?);
        Ok(codec::read_users([first, applied.and_then(|state| state.users), self.read(USERS)?].into_iter().flatten()))
    }

    /// This node's pending join request, if any.
    pub(crate) fn joining(&self) -> io::Result<Option<wire::Joining>> {
        Ok(self.read::<wire::Joining>(JOINING)?.filter(|joining| joining.request.is_some()))
    }

    /// Records a pending join, during which this node must not decide anything alone. `None` clears it.
    pub(crate) async fn set_joining(&self, joining: Option<wire::Joining>) -> io::Result<()> {
        self.write_synced(move |write| note(write, JOINING, &joining.unwrap_or_default())).await
    }

    /// Discards everything, and starts an empty log if one is given. Without one, the users are kept.
    pub(crate) async fn begin(&self, log: Option<wire::Log>) -> io::Result<()> {
        *lock(&self.0.vote) = None;
        let kept = if log.is_none() { codec::users(&*self.users()?) } else { wire::Users::default() };
        let begin = move |write: &WriteTransaction| {
            write.delete_table(LOG).map_err(failed)?;
            write.delete_table(NOTES).map_err(failed)?;
            write.open_table(LOG).map_err(failed)?;
            write.open_table(NOTES).map_err(failed)?;
            log.map_or_else(|| note(write, USERS, &kept), |log| note(write, MEMBER, &log))
        };
        self.write_synced(begin).await
    }

    /// Waits until everything submitted so far is on disk, which also measures the disk.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.write_synced(|_| Ok(())).await
    }

    /// How long the latest sync took.
    pub(crate) fn sync_time(&self) -> Duration {
        lock(&self.0.queue).sync_time
    }
}

fn open_checked(path: &Path) -> Result<Database, StoreError> {
    let mut database = Database::create(path).map_err(failed)?;
    match database.check_integrity().map_err(failed)? {
        true => Ok(database),
        false => Err(StoreError::Damaged("a checksum does not match".to_owned())),
    }
}

/// Refuses a file of a newer version, and marks any other with ours.
fn check_format(write: &WriteTransaction) -> io::Result<()> {
    let mut format = write.open_table(FORMAT).map_err(failed)?;
    let found = format.get(VERSION).map_err(failed)?.map(|version| version.value());
    if let Some(version) = found.filter(|version| *version > FORMAT_VERSION) {
        let what = format!("it has format version {version}, and this Pinion reads version {FORMAT_VERSION}");
        return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{what}; upgrade Pinion")));
    }
    format.insert(VERSION, FORMAT_VERSION).map_err(failed).map(drop)
}

fn note(write: &WriteTransaction, name: &str, message: &impl Message) -> io::Result<()> {
    let mut notes = write.open_table(NOTES).map_err(failed)?;
    notes.insert(name, &message.encode_to_vec()[..]).map_err(failed)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::StorageError;
    use openraft::storage::{RaftLogReader, RaftLogStorage};
    use openraft::testing::log::{StoreBuilder, Suite};
    use tempfile::TempDir;

    use super::log::read_entry;
    use super::*;
    use crate::codec;
    use crate::raft::Types;

    impl Default for crate::raft::Member {
        fn default() -> crate::raft::Member {
            let node = cluster::NodeId::parse(&"0".repeat(40)).expect("a valid value");
            crate::raft::Member { node, host: String::new(), port: 0 }
        }
    }

    struct Builder;

    impl StoreBuilder<Types, Store, Machine, TempDir> for Builder {
        async fn build(&self) -> Result<(TempDir, Store, Machine), StorageError<Types>> {
            let directory = tempfile::tempdir().expect("there is room");
            let store = Store::open(Environment::default(), &directory.path().join("log")).expect("it is new");
            let machine = Machine::open(store.clone()).expect("it is empty");
            Ok((directory, store, machine))
        }
    }

    #[tokio::test]
    async fn it_does_what_openraft_expects() {
        Suite::test_all(Builder).await.expect("all hold");
    }

    #[test]
    fn a_file_of_a_newer_version_is_refused_by_name() {
        let directory = tempfile::tempdir().expect("there is room");
        let path = directory.path().join("log");
        let store = Store::open(Environment::default(), &path).expect("it is new");
        let raise = |write: &WriteTransaction| {
            write.open_table(FORMAT).map_err(failed)?.insert(VERSION, 2).map_err(failed).map(drop)
        };
        store.write(Durability::Immediate, raise).expect("there is room");
        drop(store);
        for _ in 0..2 {
            let error = Store::open(Environment::default(), &path).map(drop).expect_err("it is newer");
            assert!(matches!(&error, StoreError::Unusable(why) if why.contains("format version 2")), "{error:?}");
        }
    }

    #[test]
    fn an_entry_of_an_unknown_kind_is_not_blank() {
        let blank = wire::Entry { id: Some(wire::LogId { term: 1, index: 2 }), payload: None }.encode_to_vec();
        assert!(read_entry(&blank).is_ok());
        // Append an unknown payload: protobuf field 4, holding an empty message.
        assert!(read_entry(&[&blank[..], &[0x22, 0]].concat()).is_err());
    }

    #[tokio::test]
    async fn acknowledged_state_survives_a_crash() {
        let directory = tempfile::tempdir().expect("there is room");
        let path = directory.path().join("log");
        let mut store = Store::open(Environment::default(), &path).expect("it is new");
        let vote = codec::read_vote(Some(wire::Vote { term: 3, member: 7, committed: true })).expect("a valid value");
        store.save_vote(&vote).await.expect("there is room");
        // Copy the file while it is still open, to get what a crash would leave.
        let copy = directory.path().join("copy");
        std::fs::copy(&path, &copy).expect("there is room");
        let mut left = Store::open(Environment::default(), &copy).expect("it is whole");
        assert_eq!(left.read_vote().await.expect("it is whole"), Some(vote));
    }
}
