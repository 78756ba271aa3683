//! Follow: the thread that talks to a master, and hands its data and commands to the cores.
//!
//! ```text
//!   master --link--> copy: parts --> each core        (reactor/load.rs)
//!                    stream: commands --> a socket pair --> first core, as from a client
//!                                         replies <-- counted: where this replica stands --> REPLCONF ACK
//! ```
//!
//! Invariants
//! - A command counts once it has run. After a cut the stream goes on behind the last one that has, and never in the
//!   middle of a transaction.
//! - What a core refuses ends it: this replica would be another one than its master.

mod command;
mod link;
mod progress;
mod replies;
mod stream;

use std::convert::Infallible;
use std::io;
use std::net::Shutdown;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use cache::rdb::{Part, Parts};
use cache::{Clustering, CoreId, DATABASE_COUNT, Feeding, Following, Master, Routing, Saves};

pub use self::command::Command;
use self::link::Link;
pub use self::link::{Answer, Inbox, Position, understand};
pub use self::progress::{Outbox, Progress};
pub use self::replies::{Replies, Reply};
use crate::pace::clock::{Clock, HostClock};
use crate::reactor::follow::{Homes, Post};
use crate::runtime::deal::Dealer;
use crate::runtime::peers::check_id;
use crate::settings::{Live, ModuleValues};

/// How long it waits before it tries again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The same in a cluster, where a new master is ready a moment after its replicas.
const RETRY_IN_CLUSTER_AFTER: Duration = Duration::from_millis(50);
/// The same after something that a person has to mend.
const FAULT_WAIT: Duration = Duration::from_secs(60);
/// How long the cores may take to answer.
const CORES_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// How often it looks for the end of this server's own stream.
const LAST_WORDS_TRIES: u32 = 1000;
/// How often it looks whether the file of the last snapshot is read.
const FILE_WAIT: Duration = Duration::from_millis(20);
/// How long it waits for an order before it looks whether the server stops.
const ORDER_WAIT: Duration = Duration::from_millis(500);

/// Why a link has ended.
enum End {
    /// The connection; it is made again soon.
    Cut(String),
    /// It would end again, unless somebody changes something.
    Fault(String),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => End::Cut("the master is silent".to_owned()),
            _ => End::Cut(error.to_string()),
        }
    }
}

/// The thread's work.
pub struct Follower {
    following: Following,
    feeding: Feeding,
    saves: Saves,
    clustering: Option<Clustering>,
    live: Live,
    routing: Routing,
    posts: Vec<Sender<Post>>,
    position: Position,
    /// The order by which this server's replica is to take over, until it has.
    takes_over: Option<u64>,
    /// It may have heard of that.
    has_asked: bool,
    /// A copy of a master's data may have begun: if clients are told that data are loaded, it is half.
    may_be_half: bool,
    /// Why the last attempt failed.
    told: String,
    clock: HostClock,
    has_ended: Box<dyn Fn() -> bool + Send>,
}

impl Follower {
    /// One that hands things to the cores by `posts`.
    pub fn new(
        (following, feeding, saves): (Following, Feeding, Saves),
        clustering: Option<Clustering>,
        live: Live,
        routing: Routing,
        posts: Vec<Sender<Post>>,
        has_ended: Box<dyn Fn() -> bool + Send>,
    ) -> Follower {
        following.allow();
        let (position, may_be_half, clock) = (Position::default(), false, HostClock::new());
        Follower {
            following,
            feeding,
            saves,
            clustering,
            live,
            routing,
            posts,
            position,
            takes_over: None,
            has_asked: false,
            may_be_half,
            told: String::new(),
            clock,
            has_ended,
        }
    }

    /// Follows whom REPLICAOF names, until the server ends.
    pub fn run(mut self) {
        let mut order = self.following.await_order(0, ORDER_WAIT);
        while !(self.has_ended)() {
            let patience = match order.master.clone() {
                Some(_) if self.following.must_halt() => {
                    let offset = self.position.offset;
                    self.following.note(order.revision, |figures| {
                        (figures.has_halted, figures.offset) = (true, offset);
                    });
                    LOOK_EVERY
                }
                // The file of the last snapshot is still read.
                _ if self.saves.is_loading() && !self.may_be_half => FILE_WAIT,
                Some(master) => self.follow_for_once(&master, order.revision),
                None if self.is_half() && self.discard(order.revision).is_err() => RETRY_AFTER,
                None => ORDER_WAIT,
            };
            let next = self.following.await_order(order.revision, patience);
            self.position.leave(&order, &next, &self.feeding);
            if next.master.is_some() && self.position.id.is_empty() {
                self.position = self.last_words();
            }
            if next.revision != order.revision {
                (self.takes_over, self.has_asked) = (next.takes_over.then_some(next.revision), false);
                self.told.clear();
            }
            order = next;
        }
    }

    /// Where this server's own stream was, if it had one: the new master may have been its replica.
    fn last_words(&self) -> Position {
        let mut tries = 0..LAST_WORDS_TRIES;
        let place = loop {
            match self.feeding.take_last_words() {
                Some(place) => break place,
                None if tries.next().is_some() => thread::sleep(LOOK_EVERY),
                None => break None,
            }
        };
        place.map_or_else(Position::default, |(id, offset)| Position { id, offset, database: 0 })
    }

    /// Follows until something ends it, says what, and returns how long to wait before the next attempt.
    fn follow_for_once(&mut self, master: &Master, revision: u64) -> Duration {
        let Err(end) = self.follow(master, revision);
        if self.takes_over == Some(revision) && !self.has_asked {
            // If it has only fallen silent it may be the master already.
            tracing::warn!("{}:{} does not take over: this server stays the master", master.host, master.port);
            self.takes_over = None;
            let _ = self.posts[0].send(Post::Order(None));
        }
        let (now_ms, offset) = (self.clock.now().unix_ms, self.position.offset);
        self.following.note(revision, |figures| {
            if figures.is_connected || figures.down_since_ms == 0 {
                figures.down_since_ms = now_ms;
            }
            (figures.is_connected, figures.is_copying) = (false, false);
            // More may have run than the master was told of: whoever chooses the next master looks at it.
            figures.offset = offset;
        });
        let (why, patience) = match end {
            // The first attempt after a cut comes at once: a master keeps little of its stream.
            End::Cut(why) if self.told.is_empty() => (why, Duration::ZERO),
            End::Cut(why) if self.live.settings().cluster_enabled => (why, RETRY_IN_CLUSTER_AFTER),
            End::Cut(why) => (why, RETRY_AFTER),
            End::Fault(why) => (format!("{why}; the next attempt is in {} s", FAULT_WAIT.as_secs()), FAULT_WAIT),
        };
        if why != self.told && !(self.has_ended)() && self.following.stands(revision) {
            tracing::warn!("replica of {}:{}: {why}", master.host, master.port);
        }
        self.told = why;
        patience
    }

    fn follow(&mut self, master: &Master, revision: u64) -> Result<Infallible, End> {
        // A clone: a silent master must not hold the settings.
        let settings = self.live.settings().clone();
        let mut link = Link::connect(master, &settings)?;
        let socket = link.socket()?;
        self.following.interrupt_with(revision, Box::new(move || _ = socket.shutdown(Shutdown::Both)));
        let ip = link.peer_ip();
        self.following.note(revision, |figures| (figures.ip, figures.has_halted) = (ip, false));
        link.greet(&settings)?;
        if let Some(clustering) = &self.clustering {
            // An empty node may have got the master's address, and its copy would wipe what is here.
            let id = clustering.standing().myself().master.ok_or(End::Cut("the view is changing".to_owned()))?;
            check_id(&mut link.socket()?, id)?;
        }
        let answer = match self.takes_over == Some(revision) {
            true => link.hand_over(&self.position, &mut self.has_asked)?,
            false => link.ask_stream(&self.position)?,
        };
        self.takes_over = None;
        self.feeding.set_failing_over(false);
        match answer {
            Answer::Continues(id) => {
                self.position.id = id.unwrap_or_else(|| self.position.id.clone());
                tracing::info!("replica of {}:{}: goes on at {}", master.host, master.port, self.position.offset);
            }
            Answer::Copy(position) => {
                self.following.note(revision, |figures| {
                    (figures.is_copying, figures.offset, figures.whole_until_ms) = (true, 0, 0);
                });
                self.position = Position::default();
                let database = self.copy(&mut link, master, revision)?;
                self.position = Position { database, ..position };
            }
        }
        self.told.clear();
        let (position, now_ms) = (self.position.clone(), self.clock.now().unix_ms);
        self.following.note(revision, |figures| {
            (figures.is_connected, figures.is_copying, figures.heard_ms) = (true, false, now_ms);
            (figures.offset, figures.replication_id) = (position.offset, position.id);
        });
        self.stream(&mut link, revision)
    }

    /// Takes all data of the master over.
    fn copy(&mut self, link: &mut Link, master: &Master, revision: u64) -> Result<u64, End> {
        let head = link.line()?;
        let mark = head.strip_prefix("$EOF:").map(str::to_owned);
        if mark.is_none() && !head.starts_with('$') {
            return Err(End::Cut(format!("the master sends no copy, but {head}")));
        }
        let began_us = self.clock.now().mono_us;
        tracing::info!("replica of {}:{}: a copy of all data begins", master.host, master.port);
        let mut dealer = self.begin_copy(revision)?;
        let read = self.deal(link, &mut dealer, mark.as_deref());
        let fault = self.end_copy(&mut dealer);
        // Half a copy is none: clients go on being told that it comes.
        let stream_database = read?;
        if let Some(fault) = fault {
            return Err(End::Fault(fault));
        }
        self.complete_copy();
        let keys = dealer.report.stored.load(Ordering::Relaxed);
        let took_ms = (self.clock.now().mono_us - began_us) / 1000;
        tracing::info!("replica of {}:{}: {keys} keys copied in {took_ms} ms", master.host, master.port);
        Ok(stream_database)
    }

    /// Removes all data, and makes the cores ready for others.
    fn begin_copy(&mut self, revision: u64) -> Result<Dealer, End> {
        let (answer, homes) = mpsc::channel();
        self.may_be_half = true;
        let _ = self.posts[0].send(Post::Empty(answer, revision));
        let homes: Homes =
            homes.recv_timeout(CORES_MAX).map_err(|_| End::Cut("the cores are busy with other things".to_owned()))?;
        let routing = self.routing;
        let core_of = move |key: &[u8]| {
            let slot = routing.place(key).slot;
            homes.iter().find(|(slots, _)| slots.contains(&slot)).map_or(CoreId(0), |(_, core)| *core)
        };
        let (dealer, intakes) = Dealer::new(self.posts.len(), Box::new(core_of));
        for (post, intake) in self.posts.iter().zip(intakes) {
            let _ = post.send(Post::Intake(intake));
        }
        Ok(dealer)
    }

    /// Waits until the cores have taken over what was dealt, and returns what they could not.
    fn end_copy(&self, dealer: &mut Dealer) -> Option<String> {
        dealer.finish();
        while !dealer.is_done() && !(self.has_ended)() {
            thread::sleep(LOOK_EVERY);
        }
        dealer.fault()
    }

    /// Clients are served again.
    fn complete_copy(&mut self) {
        self.may_be_half = false;
        self.saves.set_loading(false);
    }

    fn is_half(&self) -> bool {
        self.may_be_half && self.saves.is_loading()
    }

    /// Nobody is followed any more, and half a copy is here: that is no data at all.
    fn discard(&mut self, revision: u64) -> Result<(), End> {
        let mut dealer = self.begin_copy(revision)?;
        self.end_copy(&mut dealer);
        self.complete_copy();
        tracing::warn!("the copy of a master's data was not complete: this server is empty now");
        Ok(())
    }

    /// Deals a copy out. Returns the database that the first commands behind it are about.
    fn deal(&self, link: &mut Link, dealer: &mut Dealer, mark: Option<&str>) -> Result<u64, End> {
        let mut parts = Parts::new(&mut *link).map_err(|fault| End::Cut(format!("the copy {fault}")))?;
        let mut database = 0;
        loop {
            if (self.has_ended)() {
                return Err(End::Cut("this server stops".to_owned()));
            }
            match parts.next().map_err(|fault| End::Cut(format!("the copy {fault}, {}", parts.place())))? {
                None => break,
                Some(Part::Database(number)) if number < DATABASE_COUNT as u64 => database = number as usize,
                Some(Part::Database(number)) => {
                    return Err(End::Fault(format!(
                        "the master has keys in database {number}, and there is none here"
                    )));
                }
                Some(Part::Library(code)) => dealer.library(code),
                Some(Part::Item { key, expires_at_ms, notes, value }) => {
                    dealer.item(database, key, expires_at_ms, notes, value)
                }
                Some(Part::Module { key: Some(key), name }) => {
                    let key = String::from_utf8_lossy(&key).escape_debug().to_string();
                    if self.live.settings().module_values == ModuleValues::Refuse {
                        let mend = "--module-values skip leaves such values out";
                        return Err(End::Fault(format!("key \"{key}\" has a value of the module type {name}; {mend}")));
                    }
                    tracing::warn!("left out: key \"{key}\", a value of the module type {name}");
                }
                Some(Part::Module { key: None, .. }) => {}
            }
        }
        let stream_database = parts.stream_database();
        let (rest, _) = parts.into_rest();
        link.put_back(rest);
        if let Some(mark) = mark {
            let mut end = Vec::new();
            link.bytes_into(&mut end, mark.len())?;
            if end != mark.as_bytes() {
                return Err(End::Cut("the copy does not end as it should".to_owned()));
            }
        }
        Ok(stream_database)
    }
}
