//! Applies the replication stream: passes the primary's commands to the first core, and acknowledges what has run.
//!
//! ```text
//!   primary --commands--> Applier --a socket pair--> the first core, which distributes them
//!   primary <----ACK----- Applier <-----replies----- the first core
//! ```
//!
//! One thread serves both sockets. Whenever it waits for either, it also reads replies and sends acknowledgements.
//!
//! Invariants
//! - Every command sent to the cores is accounted for by a reply, or the position is dropped and a full sync follows.
//! - The published `applied` position is cleared before a command is sent, and set only when none is in flight.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cache::{PrimaryRole, ReplicaRole};
use client::{RawCommand, Reader, Stream, request};
use environment::Environment;
use reactor::{Clock, CoreMessage, HostClock};
use rustix::event::{PollFd, PollFlags};

use super::progress::{Outbox, Progress};
use super::shard::ShardLink;
use super::socket::PrimarySocket;
use super::split::Splitter;
use super::{LinkError, ReplicaLink};
use crate::replication::proof::Asker;

/// The interval between unrequested acknowledgements.
const ACK_EVERY: Duration = Duration::from_secs(1);
/// The timeout of one poll. It bounds how late the primary learns that more of its stream is synced to this replica's
/// AOF.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The pause after sending a small batch, to let more commands accumulate. All cores but the first stop while a batch
/// runs, so a few large batches leave them more time for reads than many small ones.
const BATCH_PAUSE: Duration = Duration::from_micros(500);
/// How often a stream that waits for the SSD checks whether it may continue.
const HELD_POLL: Duration = Duration::from_micros(200);
/// The longest that one chunk waits for the SSD. The writes of clients wait behind it.
const SSD_WAIT_MAX: Duration = Duration::from_millis(50);
/// It is longer by this for each MiB that was applied since the previous wait, up to `UNPACED_BYTES_MAX`.
const SSD_WAIT_PER_MIB: Duration = Duration::from_millis(20);
const UNPACED_BYTES_MAX: usize = 32 << 20;
/// Bytes of commands that are sent to the core at once, and of replies that are read at once.
const CHUNK_BYTES: usize = 64 * 1024;

impl ReplicaLink {
    /// Applies the stream until the link fails or the primary is changed.
    pub(super) fn apply_stream(&mut self, link: Reader<PrimarySocket>, revision: u64) -> Result<Infallible, LinkError> {
        let splitter =
            (self.is_primary_pinion && self.inboxes.len() > 1).then(|| Splitter::new(self.routing, self.inboxes.len()));
        let (ours, cores_end) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        self.inboxes[0].send(CoreMessage::PrimaryLink(cores_end, revision));
        let cluster = self.shard.as_ref().map(|shard| shard.cluster.clone());
        let asker = cluster.filter(|_| self.is_primary_pinion).map(Asker::new);
        let mut outbox =
            Outbox::new(&self.position).for_cores(self.inboxes.len()).for_link(asker.as_ref().map(|it| it.link));
        let mut applier = Applier {
            environment: self.live.environment(),
            asker,
            primary: link,
            shard: self.shard.as_ref(),
            keeps_tail: self.is_primary_pinion,
            core: Some(Stream::from(ours)),
            is_closed: false,
            replies: vec![0; CHUNK_BYTES],
            progress: Progress::new(&self.position),
            acked_ns: 0,
            acked_fsynced: 0,
            replica_role: &self.replica_role,
            primary_role: &self.primary_role,
            revision,
            replication_id: &self.position.id,
            has_ended: &*self.has_ended,
            unpaced_bytes: 0,
        };
        // After a full sync the primary may hold the stream back until the first acknowledgement.
        applier.acknowledge(0);
        let mut input = Reader::new(applier);
        if self.must_drop_ssd_items {
            outbox.drop_ssd_items();
        }
        let Err(error) = forward(&mut input, outbox, splitter);
        let progress = input.into_inner().finish();
        let apply_error = progress.error().map(str::to_owned);
        progress.end(&mut self.position);
        let Some(apply_error) = apply_error else { return Err(error.into()) };
        let message = format!("a command from the primary failed here: {apply_error}; later commands are not applied");
        let unsupported = unsupported(&apply_error);
        self.replica_role.update_stats(revision, |stats| stats.apply_error = Some(apply_error));
        Err(match unsupported {
            Some(what) => LinkError::Unsupported { what, message },
            None => LinkError::Persistent(message),
        })
    }
}

/// Reads commands from the primary and sends them to the cores, until either side fails.
fn forward(
    input: &mut Reader<Applier<'_>>,
    mut outbox: Outbox,
    mut splitter: Option<Splitter>,
) -> io::Result<Infallible> {
    let (mut command, mut clock) = (RawCommand::default(), HostClock::new(input.get_ref().environment));
    loop {
        if !outbox.is_empty() && (input.buffered().is_empty() || outbox.len() >= CHUNK_BYTES) {
            let may_pause = outbox.may_pause() && outbox.len() < CHUNK_BYTES / 2;
            input.get_mut().send(&mut outbox)?;
            if may_pause {
                input.get_mut().pause()?;
            }
        }
        if let Some(splitter) = &mut splitter
            && let len @ 1.. = splitter.split_writes(input.buffered(), &mut outbox)
        {
            input.consume(len);
            continue;
        }
        if let Err(error) = command.read(input) {
            // Apply the complete commands received before the disconnect: this replica may be promoted next.
            if !input.get_ref().is_closed {
                input.get_mut().send(&mut outbox)?;
            }
            return Err(error);
        }
        match &mut splitter {
            Some(splitter) => splitter.push(&mut command, &mut outbox),
            None => outbox.add(&command, || clock.now().unix_ms),
        }
    }
}

/// What [`Applier::wait`] waits for, in addition to replies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interest {
    PrimaryReadable,
    CoreWritable,
    RepliesOnly,
}

/// Owns all sockets. Reading from it yields the replication stream.
struct Applier<'a> {
    environment: Environment,
    primary: Reader<PrimarySocket>,
    /// The nonblocking socket to the first core; `None` once that has closed it.
    core: Option<Stream>,
    /// The core will run no more commands: it has closed its end, it has stopped, or a command has failed.
    is_closed: bool,
    replies: Vec<u8>,
    progress: Progress,
    /// `None` outside a cluster.
    asker: Option<Asker>,
    shard: Option<&'a ShardLink>,
    /// False if no backlog is kept. Other replicas would take the commands of a Redis primary for those of Pinion.
    keeps_tail: bool,
    /// When the last acknowledgement was sent, in monotonic nanoseconds, and the fsynced offset in it.
    acked_ns: u64,
    acked_fsynced: u64,
    replica_role: &'a ReplicaRole,
    primary_role: &'a PrimaryRole,
    revision: u64,
    replication_id: &'a str,
    has_ended: &'a dyn Fn() -> bool,
    /// The bytes that were applied since the last wait for the SSD.
    unpaced_bytes: usize,
}

impl Read for Applier<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.receive(out)?;
        self.replica_role.tail().push(&out[..count], self.keeps_tail);
        Ok(count)
    }
}

impl Applier<'_> {
    fn receive(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.primary.buffered().is_empty() {
            return self.primary.read(out);
        }
        let started_ns = self.environment.now_ns();
        loop {
            let has_input = self.primary.get_ref().stream.has_input();
            let is_readable =
                self.wait(Interest::PrimaryReadable, if has_input { Duration::ZERO } else { POLL_EVERY })?;
            match if has_input || is_readable { self.primary.get_mut().read_ready(out)? } else { None } {
                Some(count) => return Ok(count),
                None => self.primary.get_ref().check_timeout(started_ns)?,
            }
        }
    }

    /// Writes the whole outbox to the cores.
    fn send(&mut self, outbox: &mut Outbox) -> io::Result<()> {
        if outbox.has_ssd_items() {
            self.wait_for_ssd(SSD_WAIT_MAX + SSD_WAIT_PER_MIB * (self.unpaced_bytes >> 20) as u32)?;
            self.unpaced_bytes = 0;
        }
        if let Some((asker, epoch)) = self.asker.as_ref().zip(outbox.take_primary_epoch()) {
            asker.proof().note_primary_epoch(epoch);
        }
        outbox.mark_in_flight(&mut self.progress);
        self.publish();
        let mut bytes = outbox.bytes();
        self.unpaced_bytes = (self.unpaced_bytes + bytes.len()).min(UNPACED_BYTES_MAX);
        while !bytes.is_empty() {
            match self.core.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if is_retryable(&error) => _ = self.wait(Interest::CoreWritable, POLL_EVERY)?,
                Err(error) => return Err(error),
            }
        }
        outbox.clear();
        if outbox.take_last_ssd_item() {
            self.replica_role.set_lacks_ssd_items(false);
            self.replica_role.update_stats(self.revision, |stats| stats.is_receiving_ssd_items = false);
        }
        Ok(())
    }

    /// Leaves the stream unread while the SSD is behind, which makes the primary send its SSD items more slowly. During
    /// their transfer it also waits for this server's own replicas.
    fn wait_for_ssd(&mut self, wait_max: Duration) -> io::Result<()> {
        let (started_ns, replica_role, primary_role) =
            (self.environment.now_ns(), self.replica_role, self.primary_role);
        let is_relay_behind = || primary_role.is_stream_behind() && replica_role.stats().is_receiving_ssd_items;
        while (replica_role.is_ssd_behind() || is_relay_behind())
            && Duration::from_nanos(self.environment.now_ns() - started_ns) < wait_max
        {
            self.wait(Interest::RepliesOnly, HELD_POLL)?;
        }
        Ok(())
    }

    /// Leaves the primary's socket unread for `BATCH_PAUSE`.
    fn pause(&mut self) -> io::Result<()> {
        let started_ns = self.environment.now_ns();
        while let Some(left) = BATCH_PAUSE.checked_sub(Duration::from_nanos(self.environment.now_ns() - started_ns)) {
            self.wait(Interest::RepliesOnly, left)?;
        }
        Ok(())
    }

    /// Lets the cores run the commands in flight, and closes all sockets.
    fn finish(mut self) -> Progress {
        // The core closes its end once it has replied to everything.
        self.core.iter().for_each(|core| _ = core.shutdown(Shutdown::Write));
        while self.core.is_some()
            && self.progress.error().is_none()
            && self.poll(Interest::RepliesOnly, POLL_EVERY).is_ok()
        {}
        let _ = self.primary.get_ref().stream.shutdown(Shutdown::Both);
        self.progress
    }

    /// Polls once, handles replies, and acknowledges if that is due. True if the primary's socket is readable.
    /// Fails once `is_closed` is set.
    fn wait(&mut self, interest: Interest, timeout: Duration) -> io::Result<bool> {
        let timeout = self.asker.as_ref().map_or(timeout, |asker| asker.time_left().min(timeout));
        let (has_input, is_ack_requested) = self.poll(interest, timeout)?;
        if self.is_closed {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the connection was closed by this server"));
        }
        // Until it has the SSD's items, it would report their keys as missing.
        if let Some(question) = self.asker.as_mut().and_then(Asker::ask)
            && !self.replica_role.stats().is_receiving_ssd_items
        {
            // The next read reports a broken link.
            let _ = self.primary.get_mut().write_all(&question);
        }
        let since_ack = Duration::from_nanos(self.environment.now_ns() - self.acked_ns);
        if is_ack_requested || since_ack >= POLL_EVERY {
            let fsynced = self.replica_role.stats().fsynced_offset;
            if is_ack_requested || since_ack >= ACK_EVERY || fsynced != self.acked_fsynced {
                self.acknowledge(fsynced);
            }
        }
        Ok(has_input)
    }

    /// Polls once, and handles replies. Returns whether the primary's socket is readable, and whether the primary
    /// expects an acknowledgement now.
    fn poll(&mut self, interest: Interest, timeout: Duration) -> io::Result<(bool, bool)> {
        // Check for shutdown before reading replies, so that the last replies of stopping cores are not missed.
        let has_ended = (self.has_ended)();
        let events = if interest == Interest::CoreWritable { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let mut sockets: Vec<_> = self.core.iter().map(|socket| PollFd::new(socket, events)).collect();
        if interest == Interest::PrimaryReadable {
            sockets.push(PollFd::new(&self.primary.get_ref().stream, PollFlags::IN));
        }
        self.environment.poll(&mut sockets, timeout)?;
        let is_readable = |socket: &PollFd<'_>| !(socket.revents() - PollFlags::OUT).is_empty();
        let has_input = interest == Interest::PrimaryReadable && sockets.last().is_some_and(is_readable);
        if self.core.is_none() || !has_ended && !is_readable(&sockets[0]) {
            return Ok((has_input, false));
        }
        let is_ack_requested = self.read_replies(has_ended);
        self.publish();
        Ok((has_input, is_ack_requested))
    }

    /// Reads replies once. True if all commands before a REPLCONF GETACK have now run, so an acknowledgement is due.
    fn read_replies(&mut self, has_ended: bool) -> bool {
        let Some(socket) = &mut self.core else { return false };
        match socket.read(&mut self.replies) {
            Ok(count @ 1..) => {
                let is_ack_requested = self.progress.feed(&self.replies[..count]);
                self.is_closed |= self.progress.error().is_some();
                return is_ack_requested;
            }
            // No reply yet. If the server has stopped, treat the socket as closed: a core that stops before it has
            // adopted the socket never closes it.
            Err(error) if is_retryable(&error) && !has_ended => {}
            Ok(0) | Err(_) => (self.core, self.is_closed) = (None, true),
        }
        false
    }

    /// Publishes how far the stream is applied.
    fn publish(&self) {
        let progress = &self.progress;
        self.shard.iter().for_each(|shard| shard.note_applied(progress.written_offset()));
        if let Some((asker, (sent_us, epoch))) = self.asker.as_ref().zip(progress.confirmed()) {
            asker.proof().confirm(sent_us, epoch);
        }
        let applied =
            progress.exact_position().map(|(offset, database)| ((self.replication_id.to_owned(), offset), database));
        self.replica_role.update_stats(self.revision, |stats| {
            (stats.offset, stats.applied) = (progress.offset(), applied);
            if progress.time_ms() > 0 {
                stats.whole_until_ms = progress.time_ms();
            }
        });
    }

    /// Acknowledges the applied offset, and the offset that is synced to the AOF unless that is 0.
    fn acknowledge(&mut self, fsynced: u64) {
        (self.acked_ns, self.acked_fsynced) = (self.environment.now_ns(), fsynced);
        let (offset, on_disk) = (self.progress.offset().to_string(), fsynced.to_string());
        let args = ["REPLCONF", "ACK", &offset, "FACK", &on_disk];
        // The next read reports a broken link.
        let _ = self.primary.get_mut().write_all(&request(&args[..if fsynced > 0 { 5 } else { 3 }]));
    }
}

fn is_retryable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// What a command needs that Pinion lacks, if its error shows that. The result names no key.
fn unsupported(error: &str) -> Option<String> {
    if let Some(rest) = error.strip_prefix("ERR unknown command '") {
        return Some(format!("the command {}", rest.split('\'').next()?.to_ascii_uppercase().escape_default()));
    }
    let limits = [
        ("ERR DB index is out of range", "keys in a database above 15"),
        ("ERR key is longer than", "a key above 16 KiB"),
    ];
    limits.iter().find(|(start, _)| error.starts_with(start)).map(|(_, what)| (*what).to_owned())
}
