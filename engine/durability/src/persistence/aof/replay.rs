//! Replays the commands of the AOF on the cores before clients are served.
//!
//! ```text
//!   incremental files --commands--> a socket pair --> first core, as if from a primary, so nothing expires
//!                                   replies <--------- counted, and checked for errors
//! ```
//!
//! Invariant: a transaction runs as a whole or not at all.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self};
use std::time::Duration;

use cache::{PrimaryRole, ReplicaRole};
use client::{Decoder, RawCommand, Reader, Stream, request};
use environment::{Environment, FOREVER};
use l2::DataKey;
use reactor::WakingSender;
use reactor::{AofFiles, CoreMessage};
use settings::Settings;

use super::encrypted::{self, RecordReader};
use super::repair;
use crate::persistence::keep;
use crate::persistence::shard_position::Mark;
use crate::persistence::ssd_commands;

/// Bytes of commands sent to the cores at once.
const FORWARD_BYTES: usize = 64 * 1024;
/// The longest pause of the replay while the SSD tier is behind.
const SSD_WAIT_MAX: Duration = Duration::from_secs(10);
/// The cores report once per millisecond that their SSD is behind.
const SSD_REPORT_DELAY: Duration = Duration::from_millis(2);
/// How often the cores are asked again to end the replay while they compress its values.
const COMPRESSION_POLL_EVERY: Duration = Duration::from_millis(20);
/// How often the progress is logged.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// A file, and the offset at which its commands start.
pub type Commands = (PathBuf, u64);

/// One replay of the AOF's commands.
pub struct Replay {
    /// The environment of the node.
    pub environment: Environment,
    /// The files, in order.
    pub files: Vec<Commands>,
    /// Messages to the first core.
    pub post: WakingSender,
    /// Supplies the current REPLICAOF revision. The replay poses as a primary's link, which the cores accept only with
    /// that revision.
    pub replica_role: ReplicaRole,
    /// The primary role, used to request a rewrite.
    pub primary_role: PrimaryRole,
    /// The last file may end within a command, and is then truncated.
    pub may_be_truncated: bool,
    /// A damaged file is truncated at the damage.
    pub may_be_damaged: bool,
}

/// The buffered stream of commands to the cores.
struct CommandSink<'r, W> {
    cores: W,
    bytes: Vec<u8>,
    /// A transaction is open. The cores queue its commands, so they are not held back here.
    is_open: bool,
    /// Commands sent or buffered so far.
    count: u64,
    /// The last position in the files so far.
    mark: Option<Mark>,
    logged_at: Duration,
    replay: &'r Replay,
}

/// A file of commands that is being read.
struct Source<'a> {
    path: &'a Path,
    /// The file is the AOF's base. It is not open for appending and may have other hard links, so a repair replaces it
    /// instead of truncating it.
    is_base: bool,
    is_encrypted: bool,
    /// The key that decrypts it.
    key: Option<DataKey>,
    /// No later file has commands.
    is_last: bool,
}

/// Where the readable part of a file ends, and why.
struct Truncation {
    /// Bytes of plaintext up to the end of the last complete command or transaction.
    whole: u64,
    /// The file ends within a command or transaction, as opposed to containing invalid bytes.
    is_torn: bool,
}

fn send_error(error: io::Error) -> String {
    format!("cannot send commands to the cores: {error}")
}

impl<W: Write> CommandSink<'_, W> {
    fn add(&mut self, command: &RawCommand) -> io::Result<()> {
        if let Some(mark) = Mark::parse(command) {
            self.mark = if self.is_open { self.mark } else { Some(mark) };
            return Ok(());
        }
        self.is_open = command.is("multi") || self.is_open && !command.is("exec");
        self.count += 1;
        let unwrapped = ssd_commands::unwrapped(command);
        let bytes = unwrapped.as_deref().unwrap_or(command.bytes());
        if self.bytes.len() + bytes.len() < FORWARD_BYTES {
            self.bytes.extend_from_slice(bytes);
            return Ok(());
        }
        self.replay.wait_for_ssd();
        let now = self.replay.environment.now();
        if now >= self.logged_at + LOG_EVERY {
            self.logged_at = now;
            tracing::info!("replaying the append-only file: {} commands so far", self.count);
        }
        self.flush().and_then(|()| self.cores.write_all(bytes))
    }

    /// Discards an unterminated transaction.
    fn discard(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.bytes.extend_from_slice(&request(["DISCARD"]));
            self.count += 1;
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let result = self.cores.write_all(&self.bytes);
        self.bytes.clear();
        result
    }
}

impl Replay {
    /// Prepares a replay of all incremental files.
    pub fn new(
        environment: Environment,
        files: AofFiles,
        settings: &Settings,
        post: WakingSender,
        shared: (ReplicaRole, PrimaryRole),
    ) -> Replay {
        Replay {
            environment,
            files: files.changes.into_iter().map(|path| (path, 0)).collect(),
            post,
            replica_role: shared.0,
            primary_role: shared.1,
            may_be_truncated: settings.aof_load_truncated,
            may_be_damaged: settings.load_damaged,
        }
    }

    /// Runs all commands, and returns their number and their last position. `keys` decrypt encrypted files. `base` is
    /// the path of the base, which may be among the files.
    ///
    /// # Errors
    /// A file cannot be read, or a command failed.
    pub fn run(&self, keys: &[DataKey], base: Option<&Path>) -> Result<(u64, Option<Mark>), String> {
        if self.files.is_empty() {
            return Ok((0, None));
        }
        let (ours, theirs) = UnixStream::pair().map_err(send_error)?;
        let [answers, mut ours] = [ours.try_clone().map_err(send_error)?, ours].map(|it| self.environment.adopt(it));
        self.post.send(CoreMessage::PrimaryLink(theirs, self.replica_role.revision()));
        let expected = AtomicU64::new(u64::MAX);
        let count_replies = || first_error_reply(answers, &expected);
        let (refused, sent) = self.environment.run_both(count_replies, || {
            let sent = self.write_files(&mut ours, keys, base);
            // Send a final PING. Its reply wakes the thread that counts replies, so that thread can finish even if the
            // cores do not notice that this side of the socket is shut down.

            expected.store(sent.as_ref().map_or(u64::MAX, |(count, _)| count + 1), Ordering::Release);
            let _ = ours.write_all(&request(["PING"]));
            // After an error, do not wait for replies.
            let _ = ours.shutdown(if sent.is_ok() { Shutdown::Write } else { Shutdown::Both });
            sent
        })?;
        let (count, mark) = sent?;
        match refused {
            Some(refused) if !self.may_be_damaged => Err(format!(
                "the append-only file has a command that failed: {refused}; --load-damaged yes continues \
                     without it"
            )),
            Some(refused) => self.keep_all(&refused).map(|()| (count, None)),
            None => Ok((count, mark)),
        }
    }

    /// Writes all commands of plain incremental files to `cores` and returns their number.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn write(&self, cores: impl Write) -> Result<u64, String> {
        self.write_files(cores, &[], None).map(|(count, _)| count)
    }

    fn write_files(
        &self,
        cores: impl Write,
        keys: &[DataKey],
        base: Option<&Path>,
    ) -> Result<(u64, Option<Mark>), String> {
        let (bytes, logged_at) = (Vec::new(), self.environment.now());
        let mut out = CommandSink { cores, bytes, is_open: false, count: 0, mark: None, logged_at, replay: self };
        let mut before_cut = None;
        for (at, (path, from)) in self.files.iter().enumerate() {
            let is_empty = |(path, _): &Commands| fs::metadata(path).is_ok_and(|file| file.len() == 0);
            let is_last = self.files[at + 1..].iter().all(is_empty);
            let mut source = Source { path, is_base: base == Some(path), is_encrypted: false, key: None, is_last };
            let reader = source.open(self.environment, *from, keys).map_err(|error| source.unreadable(&error))?;
            if let Some(cut) = source.send(reader, *from, &mut out)? {
                out.discard();
                self.cut(&source, &cut)?;
                before_cut.get_or_insert(out.mark.map(|mark| Mark { is_complete: false, ..mark }));
            }
        }
        out.flush().map_err(send_error)?;
        Ok((out.count, before_cut.unwrap_or(out.mark)))
    }

    /// Repairs a file that is torn or damaged, if the settings allow that.
    fn cut(&self, source: &Source<'_>, &Truncation { whole, is_torn }: &Truncation) -> Result<(), String> {
        let (path, name) = (source.path, source.path.display());
        let is_short = is_torn && source.is_last;
        let length = fs::metadata(path).map_or(0, |file| file.len());
        let place = match source.is_encrypted {
            true => format!("byte {whole} of its plaintext"),
            false => format!("byte {whole} of {length}"),
        };
        if !(is_short && self.may_be_truncated || self.may_be_damaged) {
            let fix = if is_short { "--aof-load-truncated yes" } else { "--load-damaged yes" };
            return Err(format!(
                "{name} is damaged after {place}; restore it from a backup, or continue without the rest with {fix}"
            ));
        }
        // Without a rewrite, the next start would find the same problem.
        self.primary_role.request_rewrite();
        let kept = match source.is_base || source.is_encrypted {
            true => repair::replace(path, whole, source.key.as_ref()),
            false => repair::truncate(path, whole, is_short),
        };
        let kept = kept.map_err(|error| format!("cannot repair {name} and keep the original: {error}; free space"))?;
        let what = if is_short { "ends in the middle of a command" } else { "is damaged" };
        tracing::warn!("{name} {what}: it is truncated at {place}, and the rest is kept in {}", kept.display());
        Ok(())
    }

    /// Preserves all files of commands, since the next rewrite will lack the commands that failed.
    fn keep_all(&self, refused: &str) -> Result<(), String> {
        tracing::error!("a command of the append-only file failed and is skipped: {refused}");
        for (path, _) in self.files.iter().filter(|(path, _)| fs::metadata(path).is_ok_and(|file| file.len() > 0)) {
            let name = path.display();
            let kept = keep::copy(path, 0, "damaged").map_err(|error| format!("cannot keep {name}: {error}"))?;
            tracing::warn!("{name} is kept as {}", kept.display());
        }
        self.primary_role.request_rewrite();
        Ok(())
    }

    fn wait_for_ssd(&self) {
        self.environment.wait_until(SSD_WAIT_MAX, || !self.replica_role.is_ssd_behind());
    }

    /// Ends the replay on all cores, so that further changes are written to the AOF.
    pub fn settle(&self) {
        // A primary would evict what still waits for the SSD, which then refuses it.
        self.environment.sleep(SSD_REPORT_DELAY);
        self.wait_for_ssd();
        // No more values arrive, so the cores run out of values to compress.
        loop {
            let (answer, has_ended) = mpsc::channel();
            self.post.send(CoreMessage::EndReplay(answer));
            // An error means that the cores have stopped.
            if self.environment.receive(&has_ended, FOREVER) != Ok(false) {
                return;
            }
            self.environment.sleep(COMPRESSION_POLL_EVERY);
        }
    }
}

impl Source<'_> {
    /// The plaintext of the file from byte `from` on.
    fn open(&mut self, environment: Environment, from: u64, keys: &[DataKey]) -> io::Result<Box<dyn Read>> {
        let mut file = environment.file(File::open(self.path)?);
        self.is_encrypted = from == 0 && encrypted::is_encrypted(&encrypted::head_of(self.path)?);
        if self.is_encrypted {
            let reader = RecordReader::open(file, keys)?;
            self.key = reader.key().cloned();
            return Ok(Box::new(reader));
        }
        let length = file.inner.metadata()?.len().saturating_sub(from);
        file.inner.seek(SeekFrom::Start(from))?;
        Ok(Box::new(file.take(length)))
    }

    /// Sends the file's commands to `out`. If the file does not end after a complete command or transaction, returns
    /// where to truncate it.
    fn send(
        &self,
        reader: impl Read,
        from: u64,
        out: &mut CommandSink<'_, impl Write>,
    ) -> Result<Option<Truncation>, String> {
        let mut reader = Counted { source: BufReader::new(reader), bytes: from, has_ended: false };
        // A power failure may leave zeroes. Any other unexpected first byte indicates another format.
        let first = reader.source.fill_buf().map(|bytes| bytes.first().copied());
        let (mut command, mut at, mut whole) = (RawCommand::default(), from, from);
        let error = match first {
            Ok(None | Some(b'*' | b'#' | 0)) => {
                let mut input = Reader::new(&mut reader);
                loop {
                    if let Err(error) = command.read(&mut input) {
                        break error;
                    }
                    at += command.consumed() as u64;
                    out.add(&command).map_err(send_error)?;
                    whole = if out.is_open { whole } else { at };
                }
            }
            Ok(Some(_)) => io::ErrorKind::InvalidData.into(),
            Err(error) => error,
        };
        match error.kind() {
            io::ErrorKind::UnexpectedEof if reader.has_ended && reader.bytes == whole => Ok(None),
            io::ErrorKind::UnexpectedEof => Ok(Some(Truncation { whole, is_torn: true })),
            io::ErrorKind::InvalidData => Ok(Some(Truncation { whole, is_torn: false })),
            // Any other error is a failure to read. The file itself may be intact, so it is not repaired.
            _ => Err(self.unreadable(&error)),
        }
    }

    fn unreadable(&self, error: &io::Error) -> String {
        format!("cannot read {}: {error}", self.path.display())
    }
}

/// A reader that tracks its position and whether it reached the end without an error.
struct Counted<R> {
    source: R,
    bytes: u64,
    has_ended: bool,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(into)?;
        self.bytes += count as u64;
        self.has_ended = count == 0;
        Ok(count)
    }
}

/// Reads replies until `expected` have arrived or the cores close the socket. Returns the first error reply.
fn first_error_reply(mut answers: Stream, expected: &AtomicU64) -> Option<String> {
    let (mut replies, mut buffer, mut refused) = (Decoder::default(), vec![0; FORWARD_BYTES], None);
    let mut seen = 0;
    while seen < expected.load(Ordering::Acquire) {
        match answers.read(&mut buffer) {
            Ok(0) => return refused,
            Ok(count) => replies.feed(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return refused,
        }
        let mut on_error =
            |error: &[u8]| _ = refused.get_or_insert_with(|| String::from_utf8_lossy(error).into_owned());
        while let Ok(Some(_)) = replies.next_reply(&mut on_error) {
            seen += 1;
        }
    }
    refused
}
