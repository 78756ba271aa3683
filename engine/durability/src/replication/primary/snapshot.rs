//! Sends a snapshot to replicas, and to the base file of an AOF rewrite, while the cores produce it.
//!
//! ```text
//!   $EOF:MARK snapshot MARK      streamed to replicas with `capa eof`
//!   $LENGTH snapshot             sent to other replicas at the end, from a temporary file
//! ```
//!
//! This runs on the snapshot writer's thread, which owns the replicas' connections until the snapshot ends.
//!
//! Invariant: only the connections that received the whole snapshot are handed back.

use std::fs::File;
use std::io::{self, BufReader, Seek, Write};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use cache::rdb::{self, Check, Encoder, FieldTtls, Piece};
use cache::{PrimaryRole, REDIS_VERSION, SaveState};
use client::Stream;
use environment::{Environment, random_name};
use settings::LiveSettings;

use crate::persistence::aof::BaseFile;

/// How often a replica that waits for its snapshot gets a keep-alive newline, in microseconds.
pub const KEEP_ALIVE_EVERY_US: u64 = 1_000_000;
/// How long the propagation thread may take to name a snapshot's recipients. A slow disk can delay it.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of one read from the temporary file, in bytes.
const FILE_READ_BYTES: usize = 256 * 1024;

/// A replica's number and its connection.
type Recipient = (u64, Stream);

/// The recipients of one snapshot.
pub struct SnapshotJob {
    /// The snapshot's number.
    pub number: u64,
    /// The replicas, each with a flag that is true if it announced `capa eof`.
    pub replicas: Vec<(Recipient, bool)>,
    /// The path of the AOF's new base file, if a rewrite uses this snapshot.
    pub base: Option<PathBuf>,
    /// The format of hash field TTLs that all recipients read.
    pub field_ttls: FieldTtls,
}

/// The outcome of a [`SnapshotJob`].
pub struct SnapshotResult {
    /// The snapshot's number.
    pub number: u64,
    /// The replicas that received all of it.
    pub replicas: Vec<Recipient>,
    /// The base file or its error; `None` if the job had none.
    pub base: Option<Result<PathBuf, String>>,
}

/// The snapshot writer's ends of its channels to the propagation thread.
pub struct SnapshotChannels {
    pub(super) jobs: Receiver<SnapshotJob>,
    pub(super) results: Sender<SnapshotResult>,
    /// Counts the bytes sent.
    pub(super) primary_role: PrimaryRole,
    /// Learns of the snapshot's progress.
    pub(super) saves: SaveState,
}

/// Encodes the cores' snapshot pieces and sends them to the recipients.
pub struct SnapshotSender {
    channels: SnapshotChannels,
    live: LiveSettings,
    core_count: usize,
    transfer: Option<(Transfer, Encoder)>,
}

impl crate::persistence::saves::Transfer for SnapshotSender {
    fn add_pieces(&mut self, number: u64, pieces: &[Piece], is_last: bool) -> Result<bool, String> {
        self.take(number, pieces, is_last)
    }

    fn cancel(&mut self) {
        self.abandon();
    }
}

impl SnapshotSender {
    /// Creates an idle sender.
    pub fn new(channels: SnapshotChannels, live: LiveSettings, core_count: usize) -> SnapshotSender {
        SnapshotSender { channels, live, core_count, transfer: None }
    }

    /// Sends a core's next pieces of snapshot `number`. Returns true once every core has delivered its last piece.
    ///
    /// # Errors
    /// No recipient is left, or the temporary file cannot be written.
    pub fn take(&mut self, number: u64, pieces: &[Piece], is_last: bool) -> Result<bool, String> {
        if self.transfer.as_ref().is_none_or(|(transfer, _)| transfer.number != number) {
            self.abandon();
            let job = self.await_job(number)?;
            let has_base = job.base.is_some();
            let started = Transfer::start(job, &self.live, self.channels.primary_role.clone());
            self.transfer = Some(started.inspect_err(|_| self.report_failure(number, has_base))?);
        }
        let Some((transfer, encoder)) = &mut self.transfer else { return Ok(false) };
        // Yield after each chunk, so that a core that shares this CPU does not have to wait until a whole large value
        // is encoded.
        let mut send = |chunk: &[u8]| {
            self.channels.saves.count_written(chunk.len());
            transfer.write(chunk).inspect(|()| std::thread::yield_now())
        };
        pieces.iter().try_for_each(|piece| encoder.encode(piece, &mut send))?;
        transfer.cores_done += usize::from(is_last);
        if transfer.cores_done < self.core_count {
            return Ok(false);
        }
        if let Some((mut transfer, encoder)) = self.transfer.take() {
            if encoder.omitted_ttls() > 0 {
                tracing::warn!(
                    "{} hashes were sent without hash field TTLs: the replica did not announce a format for them. Its \
                     fields expire only while it is a replica; Pinion, Redis 8 and Valkey 9 get the TTLs",
                    encoder.omitted_ttls()
                );
            }
            let replicas = transfer.finish().unwrap_or_default();
            let base = transfer.base.take().map(|base| base?.finish());
            let _ = self.channels.results.send(SnapshotResult { number, replicas, base });
        }
        Ok(true)
    }

    /// Aborts the snapshot in progress, if any.
    pub fn abandon(&mut self) {
        if let Some((transfer, _)) = self.transfer.take() {
            self.report_failure(transfer.number, transfer.base.is_some());
        }
    }

    fn await_job(&self, number: u64) -> Result<SnapshotJob, String> {
        loop {
            match self.live.environment().receive(&self.channels.jobs, JOB_TIMEOUT) {
                Ok(job) if job.number == number => return Ok(job),
                // A job for an earlier snapshot, which was aborted before its first piece arrived.
                Ok(job) => self.report_failure(job.number, job.base.is_some()),
                Err(_) => return Err("timed out waiting for the snapshot's recipients".to_owned()),
            }
        }
    }

    fn report_failure(&self, number: u64, has_base: bool) {
        let base = has_base.then(|| Err("the snapshot was aborted or superseded".to_owned()));
        let _ = self.channels.results.send(SnapshotResult { number, replicas: Vec::new(), base });
    }
}

/// A snapshot that is being sent.
struct Transfer {
    environment: Environment,
    number: u64,
    /// Replicas that get the bytes at once, followed by `eof_mark`.
    streamed: Vec<Recipient>,
    /// Replicas that need the length first, and so get the bytes from `file` at the end.
    deferred: Vec<Recipient>,
    file: Option<File>,
    /// The AOF's base file, or the error that ended it.
    base: Option<Result<BaseFile, String>>,
    eof_mark: String,
    checksum: Check,
    /// Cores that have delivered their last piece.
    cores_done: usize,
    /// How long a replica may take to accept one chunk.
    timeout: Duration,
    /// Counts the bytes sent.
    primary_role: PrimaryRole,
    /// When the deferred replicas last got a keep-alive, in monotonic nanoseconds.
    keep_alive_ns: u64,
}

impl Transfer {
    fn start(job: SnapshotJob, live: &LiveSettings, primary_role: PrimaryRole) -> Result<(Transfer, Encoder), String> {
        // Cloned so that the settings lock is not held while writing to a slow replica.
        let settings = live.settings().clone();
        let (mut streamed, mut deferred) = (Vec::new(), Vec::new());
        for (replica, has_capa_eof) in job.replicas {
            let _ = replica.1.set_timeout(Some(settings.repl_timeout));
            if has_capa_eof { &mut streamed } else { &mut deferred }.push(replica);
        }
        if !deferred.is_empty() && settings.save_key_file.is_some() {
            tracing::warn!("full sync refused: the replica lacks 'capa eof', which save-key-file requires");
            deferred.clear();
        }
        let file =
            (!deferred.is_empty()).then(|| tempfile::tempfile_in(&settings.dir)).transpose().map_err(|error| {
                format!("cannot write to {}: {error}; choose another directory with --dir", settings.dir.display())
            })?;
        // A replica that announces a format for field TTLs (Redis 8, Valkey 9) also expects the newer encoding of
        // listpack lengths. AOF base files and cluster nodes, which may be older, get the encoding of Redis 7.
        let has_tight_lengths = job.field_ttls != FieldTtls::Omit && job.base.is_none() && !settings.cluster_enabled;
        let mut transfer = Transfer {
            number: job.number,
            streamed,
            deferred,
            file,
            base: job.base.map(|path| BaseFile::create(live.environment(), path, &settings)),
            eof_mark: random_name(),
            checksum: Check::default(),
            cores_done: 0,
            timeout: settings.repl_timeout,
            primary_role,
            keep_alive_ns: live.environment().now_ns(),
            environment: live.environment(),
        };
        transfer.send_to_streamed(format!("$EOF:{}\r\n", transfer.eof_mark).as_bytes());
        let encoder = Encoder::new(rdb::Options {
            compresses: settings.rdbcompression,
            field_ttls: job.field_ttls,
            has_tight_lengths,
        });
        transfer.write(&encoder.head(&[("redis-ver", REDIS_VERSION), ("redis-bits", "64")]))?;
        Ok((transfer, encoder))
    }

    /// Adds bytes to the checksum and sends them.
    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.checksum.add(bytes);
        self.send_to_all(bytes)
    }

    /// Sends the trailer, and returns the replicas that have received everything.
    fn finish(&mut self) -> Result<Vec<Recipient>, String> {
        let trailer = std::mem::take(&mut self.checksum).end();
        self.send_to_all(&trailer)?;
        self.send_to_streamed(self.eof_mark.clone().as_bytes());
        if let Some(mut file) = self.file.take() {
            self.deferred.retain_mut(|(_, stream)| {
                send_file(&mut file, stream).map(|sent| self.primary_role.count_output(sent)).is_ok()
            });
        }
        Ok(self.streamed.drain(..).chain(self.deferred.drain(..)).collect())
    }

    fn send_to_all(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.send_to_streamed(bytes);
        // Keeps the deferred replicas from timing out while the temporary file is written.
        if !self.deferred.is_empty() && self.environment.now_ns() - self.keep_alive_ns >= KEEP_ALIVE_EVERY_US * 1000 {
            self.keep_alive_ns = self.environment.now_ns();
            self.deferred.retain_mut(|(_, stream)| send(self.environment, stream, b"\n", self.timeout).is_ok());
        }
        if let Some(file) = &mut self.file {
            file.write_all(bytes)
                .map_err(|error| format!("cannot write the temporary file of a full sync: {error}"))?;
        }
        if let Some(Ok(base)) = &mut self.base
            && let Err(error) = base.write(bytes)
        {
            self.base = Some(Err(error));
        }
        match self.streamed.is_empty() && self.deferred.is_empty() && !matches!(self.base, Some(Ok(_))) {
            true => Err("the snapshot has no recipient left".to_owned()),
            false => Ok(()),
        }
    }

    fn send_to_streamed(&mut self, bytes: &[u8]) {
        self.streamed.retain_mut(|(_, stream)| send(self.environment, stream, bytes, self.timeout).is_ok());
        self.primary_role.count_output((bytes.len() * self.streamed.len()) as u64);
    }
}

/// Sends all bytes within `timeout`. With only a timeout per write, a trickling replica would stall the others.
fn send(environment: Environment, stream: &mut Stream, mut bytes: &[u8], timeout: Duration) -> io::Result<()> {
    let until_ns = environment.now_ns().saturating_add(timeout.as_nanos() as u64);
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if !bytes.is_empty() && environment.now_ns() > until_ns {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    Ok(())
}

fn send_file(file: &mut File, stream: &mut Stream) -> io::Result<u64> {
    let length = file.stream_position()?.max(file.metadata()?.len());
    file.rewind()?;
    write!(stream, "${length}\r\n")?;
    io::copy(&mut BufReader::with_capacity(FILE_READ_BYTES, file), stream)
}
