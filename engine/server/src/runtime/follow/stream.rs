//! Stream: hands a master's commands to the cores, and knows how far they have run.
//!
//! ```text
//!   forwarder: master --> socket pair --> first core
//!   counter:   master <-- REPLCONF ACK <-- replies of the cores, counted against what was handed over
//! ```
//!
//! Invariants
//! - Whatever was handed over has either run and is counted, or the position is lost and a whole copy comes next.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use cache::Following;

use super::command::Command;
use super::link::{Link, request};
use super::progress::{Outbox, Progress};
use super::{End, Follower};
use crate::pace::clock::{Clock, HostClock};
use crate::reactor::follow::Post;

/// How often the master hears where this replica stands.
const ACK_EVERY: Duration = Duration::from_secs(1);
/// Commands that are handed over at once, in bytes.
const FORWARD_BYTES: usize = 64 * 1024;

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("nobody panics with it")
}

impl Follower {
    /// Hands the master's commands over, until the link ends or another order comes.
    pub(super) fn stream(&mut self, link: &mut Link, revision: u64) -> Result<Infallible, End> {
        let (ours, theirs) = UnixStream::pair()?;
        let _ = self.posts[0].send(Post::Master(theirs, revision));
        let progress = Mutex::new(Progress::new(&self.position));
        let (answers, master) = (ours.try_clone()?, link.socket()?);
        let counter = Counter { master, progress: &progress, following: &self.following, revision };
        let outbox = Outbox::new(&self.position);
        let result = thread::scope(|scope| {
            scope.spawn(move || counter.run(answers));
            let Err(error) = forward(link, outbox, &ours, &progress);
            // What was handed over still runs; then the cores close their end.
            let _ = ours.shutdown(Shutdown::Write);
            error
        });
        let progress = progress.into_inner().expect("nobody panics with it");
        let refused = progress.refused().map(str::to_owned);
        progress.end(&mut self.position);
        match refused {
            Some(refused) => Err(End::Fault(format!("a command of the master is refused here: {refused}"))),
            None => Err(result.into()),
        }
    }
}

/// Hands over what the master sends, until something ends it.
fn forward(
    link: &mut Link,
    mut outbox: Outbox,
    mut cores: &UnixStream,
    progress: &Mutex<Progress>,
) -> io::Result<Infallible> {
    let (mut command, mut clock) = (Command::default(), HostClock::new());
    loop {
        if !outbox.is_empty() && (link.is_drained() || outbox.len() >= FORWARD_BYTES) {
            cores.write_all(outbox.hand_over(&mut lock(progress)))?;
            outbox.clear();
        }
        command.read(link)?;
        outbox.add(&command, || clock.now().unix_ms);
    }
}

struct Counter<'a> {
    master: TcpStream,
    progress: &'a Mutex<Progress>,
    following: &'a Following,
    revision: u64,
}

impl Counter<'_> {
    /// Counts the cores' replies, until they close or refuse something, and tells the master where this replica stands.
    fn run(self, mut answers: UnixStream) {
        let _ = answers.set_read_timeout(Some(ACK_EVERY));
        let (mut buffer, mut clock) = (vec![0; FORWARD_BYTES], HostClock::new());
        let (mut told_us, mut noted_ms) = (clock.now().mono_us, 0);
        // A master may wait for it before it sends more.
        self.tell(clock.now().unix_ms);
        while lock(self.progress).refused().is_none() {
            let count = match answers.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => 0,
                Err(_) => break,
            };
            let must_tell = lock(self.progress).feed(&buffer[..count]);
            let time_ms = lock(self.progress).time_ms();
            if std::mem::replace(&mut noted_ms, time_ms) != time_ms && lock(self.progress).refused().is_none() {
                self.following.note(self.revision, |figures| figures.whole_until_ms = time_ms);
            }
            let now = clock.now();
            if must_tell || now.mono_us - told_us >= ACK_EVERY.as_micros() as u64 {
                told_us = now.mono_us;
                self.tell(now.unix_ms);
            }
        }
        // The forwarder may be waiting for it.
        let _ = self.master.shutdown(Shutdown::Both);
    }

    fn tell(&self, now_ms: u64) {
        let offset = lock(self.progress).offset();
        self.following.note(self.revision, |figures| (figures.offset, figures.heard_ms) = (offset, now_ms));
        // If the link is cut, the forwarder ends, and then the cores close.
        let _ = (&self.master).write_all(&request(&["REPLCONF", "ACK", &offset.to_string()]));
    }
}
