//! Runs all sessions of a soak in one event loop, and replaces each session when it ends.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::clock::{Clock, Nanos, nanos};
use mio::{Events, Poll, Token};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Options;
use super::conversation::Conversation;
use super::ledger::Ledger;
use super::memcache::MemcacheClient;
use super::protocol_client::ProtocolClient;
use super::resources::{Sample, sample};
use super::roster::Roster;
use super::scrape::{PATHS, scrape};
use super::server::Server;
use super::session::{Session, Turn};

const READ_BYTES: usize = 64 * 1024;
const POLL_MAX: Duration = Duration::from_millis(5);
const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// One HTTP scrape every two seconds.
const SAMPLES_PER_SCRAPE: usize = 4;
/// How long sessions may take to finish after the run; the rest are then closed.
const FINISH_MAX: Duration = Duration::from_secs(90);
/// One connection in this many uses the memcached text protocol.
const TEXT_EVERY: u64 = 4;
/// How long a run may continue past its duration, waiting for every command to have been answered at least once.
const COVER_MAX: Duration = Duration::from_secs(60);
/// Connections opened per iteration, so that open sessions are not starved.
const OPENED_PER_TURN: usize = 4;

/// The sessions of a run.
pub struct EventLoop<'a> {
    server: &'a Server,
    seed: u64,
    roster: Rc<Roster>,
    ledger: Rc<RefCell<Ledger>>,
    poll: Poll,
    slots: Vec<Option<Session>>,
    rng: StdRng,
    serial: u64,
    samples: Vec<Sample>,
}

impl<'a> EventLoop<'a> {
    /// Creates the loop, without connecting yet.
    pub fn new(options: &Options, server: &'a Server, roster: Roster) -> io::Result<EventLoop<'a>> {
        let ledger = Ledger { unsent: roster.each.clone(), ..Ledger::default() };
        Ok(EventLoop {
            server,
            seed: options.seed,
            roster: Rc::new(roster),
            ledger: Rc::new(RefCell::new(ledger)),
            poll: Poll::new()?,
            slots: (0..options.connections).map(|_| None).collect(),
            rng: StdRng::seed_from_u64(options.seed),
            serial: 0,
            samples: Vec::new(),
        })
    }

    /// Runs until the time is up or `stop` is set. `look` is called twice a second with the progress.
    pub fn run(
        mut self,
        clock: &Clock,
        duration: Duration,
        stop: &AtomicBool,
        mut look: impl FnMut(Nanos, &Ledger, &Sample),
    ) -> io::Result<(Ledger, Vec<Sample>)> {
        let (mut buffer, mut events) = (vec![0; READ_BYTES], Events::with_capacity(1024));
        let (mut next_sample, mut wound_up_at) = (0, None);
        loop {
            let now = clock.now();
            if now >= next_sample {
                next_sample = now + nanos(SAMPLE_EVERY);
                let sample =
                    sample(self.server.pid, now).map_err(|e| io::Error::other(format!("the server is gone: {e}")))?;
                self.samples.push(sample);
                self.scrape();
                look(now, &self.ledger.borrow(), &sample);
            }
            if wound_up_at.is_none() && (self.is_done(now, nanos(duration)) || stop.load(Ordering::Relaxed)) {
                wound_up_at = Some(now);
                self.slots.iter_mut().flatten().for_each(Session::finish);
            }
            match wound_up_at {
                None => self.open_some(now)?,
                Some(since) => {
                    let is_late = now > since + nanos(FINISH_MAX);
                    if is_late || self.slots.iter().all(Option::is_none) {
                        break;
                    }
                }
            }
            self.turn(&mut events, &mut buffer, clock)?;
        }
        drop(self.slots);
        let ledger =
            Rc::try_unwrap(self.ledger).map_err(|_| io::Error::other("a session has outlived the event loop"))?;
        Ok((ledger.into_inner(), self.samples))
    }

    /// Scrapes the metrics periodically. This blocks all sessions, which also exercises slow clients.
    fn scrape(&self) {
        let Some(address) = self.server.metrics else { return };
        let (turn, rest) = (self.samples.len() / SAMPLES_PER_SCRAPE, self.samples.len() % SAMPLES_PER_SCRAPE);
        let (path, statuses) = PATHS[turn % PATHS.len()];
        if rest != 0 {
            return;
        }
        let outcome = scrape(address, path, statuses);
        let mut ledger = self.ledger.borrow_mut();
        ledger.count_verb(path, None);
        if let Err(e) = outcome {
            ledger.fault(e.to_string());
        }
    }

    /// True once the time is up, and every command has been answered or the grace period has passed.
    fn is_done(&self, now: Nanos, end: Nanos) -> bool {
        let ledger = self.ledger.borrow();
        let is_covered = || self.roster.wanted.iter().all(|name| ledger.commands.contains_key(name));
        now >= end && (now >= end + nanos(COVER_MAX) || is_covered())
    }

    fn open_some(&mut self, now: Nanos) -> io::Result<()> {
        let empty: Vec<usize> = (0..self.slots.len()).filter(|slot| self.slots[*slot].is_none()).collect();
        for slot in empty.into_iter().take(OPENED_PER_TURN) {
            self.serial += 1;
            let rng = StdRng::seed_from_u64(self.rng.random());
            let (target, protocol_client) = self.protocol_client();
            let context = |e: io::Error| io::Error::other(format!("cannot connect to {target}: {e}"));
            let mut session = Session::open(target, protocol_client, rng, now).map_err(context)?;
            session.register(self.poll.registry(), Token(slot))?;
            self.slots[slot] = Some(session);
        }
        Ok(())
    }

    /// Chooses the target and protocol of the next session.
    fn protocol_client(&mut self) -> (SocketAddr, Box<dyn ProtocolClient>) {
        let ledger = Rc::clone(&self.ledger);
        match self.server.text {
            Some(target) if self.serial.is_multiple_of(TEXT_EVERY) => {
                (target, Box::new(MemcacheClient::new(self.seed, self.serial, self.roster.has_tier, ledger)))
            }
            _ => {
                let protocol_client = Conversation::new(self.seed, self.serial, Rc::clone(&self.roster), ledger);
                (self.server.resp, Box::new(protocol_client))
            }
        }
    }

    fn turn(&mut self, events: &mut Events, buffer: &mut [u8], clock: &Clock) -> io::Result<()> {
        let now = clock.now();
        let has_work = self.slots.iter().flatten().any(|session| session.has_work(now));
        let timeout = if has_work { Duration::ZERO } else { POLL_MAX };
        match self.poll.poll(events, Some(timeout)) {
            Err(e) if e.kind() != io::ErrorKind::Interrupted => return Err(e),
            _ => {}
        }
        for event in &*events {
            let Token(slot) = event.token();
            if let Some(session) = &mut self.slots[slot] {
                let is_over = event.is_error() || event.is_read_closed() || event.is_write_closed();
                session.ready(event.is_readable() || is_over, event.is_writable());
            }
        }
        for slot in 0..self.slots.len() {
            let Some(session) = &mut self.slots[slot] else { continue };
            match session.turn(clock.now(), buffer) {
                Turn::On => continue,
                Turn::Gone(how) => *self.ledger.borrow_mut().endings.entry(how).or_default() += 1,
                Turn::Dropped(text) => self.ledger.borrow_mut().dropped.push(text),
                Turn::Wrong(text) => self.ledger.borrow_mut().fault(text),
            }
            self.slots[slot] = None;
        }
        Ok(())
    }
}
