//! Replication between two or three servers, with a network and files that fail.
//!
//! ```text
//!   writer --> leader --wire--> replica --wire--> replica
//!                 |  \--wire--> replica                        faults: cuts, crashes, splits, FAILOVER, eviction
//!                 +--> append-only file                        then:   all must converge on the leader's data
//! ```
//!
//! Invariants, checked
//! - Once the faults stop, every replica has its primary's data, whatever was evicted or expired.
//! - A promoted replica has every write that a replica had acknowledged. After FAILOVER, it has all writes.
//! - A restarted server has everything that was written to its AOF, or an earlier state if that was not fsynced.
//!
//! The cache, the journal, the propagator (which writes to replicas and the AOF), the AOF and the replica's offset
//! accounting are the server's own code. The sockets between servers are real, and one thread drives them all.

mod faults;
mod link;
mod server;
mod state_log;
mod wire;
mod writer;

use std::path::Path;

use cache::{AckCounts, JournalEvent, LinkTarget, Now};
use durability::replication::replica::Position;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use server::Server;
use settings::{AppendSync, Settings};
use tempfile::TempDir;

use self::link::{Event, Link};
use self::state_log::{StateLog, difference};
use self::wire::Wire;
use crate::fault_rates::pick;
use crate::simulation::Violation;
use crate::time::VirtualTime;
use crate::trace;

/// The default number of steps with faults.
pub const STEPS_DEFAULT: u64 = 400;
/// Steps in which the servers must converge after the faults stop.
const CALM_STEPS_MAX: u64 = 4_000;
/// Steps for which they must then stay equal.
const SAME_STEPS: u64 = 30;
/// The port of the first server.
const PORT_FIRST: u16 = 7000;
/// A memory-backed directory, used if it exists.
const FAST_DIRECTORY: &str = "/dev/shm";

macro_rules! summary {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// Counts of what happened in a run.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Summary { $($(#[doc = $doc])+ pub $name: u64,)* }

        impl Summary {
            /// The counts with their names.
            pub fn table(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),*]
            }
        }

        impl std::ops::AddAssign for Summary {
            fn add_assign(&mut self, other: Summary) {
                $(self.$name += other.$name;)*
            }
        }

        impl std::iter::Sum for Summary {
            fn sum<I: Iterator<Item = Summary>>(summaries: I) -> Summary {
                summaries.fold(Summary::default(), |mut sum, summary| {
                    sum += summary;
                    sum
                })
            }
        }
    };
}

summary! {
    /// Writes sent to primaries.
    writes,
    /// States that a replica had acknowledged at a failover.
    acknowledged_moments,
    /// Links that were cut.
    cuts,
    /// Full syncs.
    copies,
    /// Partial resyncs.
    continued_streams,
    /// Servers that crashed.
    crashes,
    /// Servers that restarted from an AOF.
    files_read,
    /// Restarts from an AOF that had lost its end.
    files_cut,
    /// Replicas that were promoted.
    promotions,
    /// Primaries that kept taking writes after a replica had been promoted.
    splits,
    /// Replicas that took over by FAILOVER.
    failovers,
    /// Replicas that were pointed at another primary.
    new_primaries,
    /// Times a primary had to evict everything.
    evictions,
}

/// Identifies the history that a server's data belongs to.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Lineage {
    /// Incremented when the leader starts over without its earlier data.
    data_set: u64,
    /// Incremented with every new or restarted leader. Offsets of different terms cannot be compared.
    term: u64,
}

/// A server's settings and replication state, which outlive its crashes.
struct Site {
    settings: Settings,
    /// `None` while it is down.
    server: Option<Server>,
    /// The latest replication target (set by REPLICAOF) that this server has acted on.
    order: LinkTarget,
    /// Its position in its primary's stream.
    position: Position,
    link: Option<Link>,
    /// The lineage of the data that `link` will deliver. `lineage` is that of the server's current data.
    link_lineage: Lineage,
    lineage: Lineage,
    /// The server is handing over to its former replica, so its next PSYNC must carry the FAILOVER option.
    takes_over: bool,
}

/// The state of a run.
struct Nodes {
    sites: Vec<Site>,
    /// The server that clients write to.
    leader: usize,
    /// The server that is partitioned from the others.
    is_cut_off: Option<usize>,
    /// No writes are sent before this time.
    quiet_until_us: u64,
    /// The target of a FAILOVER in progress.
    successor: Option<usize>,
    state_log: StateLog,
    /// The leader's change counts at the last check.
    seen_changes: (u64, u64),
    /// The lineage of the leader's data.
    lineage: Lineage,
    time: VirtualTime,
    rng: StdRng,
    is_calm: bool,
    summary: Summary,
    /// Holds all files.
    _directory: TempDir,
}

/// Runs one simulation from `seed`, injecting faults for `steps` steps.
///
/// # Errors
/// The first violated invariant. This thread's trace has the events that led to it.
pub fn run(seed: u64, steps: u64, verbose: bool) -> Result<Summary, Violation> {
    trace::begin(seed, verbose);
    let outcome = Nodes::new(seed).and_then(|mut nodes| {
        for _ in 0..steps {
            nodes.step()?;
            nodes.inject_fault()?;
        }
        nodes.calm()?;
        Ok(nodes.summary)
    });
    outcome.map_err(|what| {
        trace::line(|| format!("VIOLATION: {what}"));
        Violation(what)
    })
}

fn settings(rng: &mut StdRng, directory: &Path, number: usize) -> Settings {
    Settings {
        dir: directory.join(number.to_string()),
        port: PORT_FIRST + number as u16,
        maxmemory: 64 << 20,
        appendonly: rng.random_bool(0.4),
        appendfsync: pick(rng, &[AppendSync::Always, AppendSync::No]),
        auto_aof_rewrite_min_size: pick(rng, &[500, 5_000]),
        auto_aof_rewrite_percentage: pick(rng, &[20, 200]),
        repl_backlog_size: pick(rng, &[1, 1 << 20]),
        ..Settings::default()
    }
}

impl Nodes {
    fn new(seed: u64) -> Result<Nodes, String> {
        let (mut rng, time) = (StdRng::seed_from_u64(seed), VirtualTime::default());
        time.pass(1_000_000);
        let fast = Path::new(FAST_DIRECTORY);
        let directory = if fast.is_dir() { tempfile::tempdir_in(fast) } else { tempfile::tempdir() };
        let directory = directory.map_err(|error| error.to_string())?;
        let mut sites = Vec::new();
        for number in 0..rng.random_range(2..=3) {
            let settings = settings(&mut rng, directory.path(), number);
            std::fs::create_dir_all(&settings.dir).map_err(|error| error.to_string())?;
            let server = Some(Server::start(&settings, time.now())?);
            let (order, position) = (LinkTarget::default(), Position::default());
            sites.push(Site {
                settings,
                server,
                order,
                position,
                link: None,
                link_lineage: Lineage::default(),
                lineage: Lineage::default(),
                takes_over: false,
            });
        }
        let mut nodes = Nodes {
            sites,
            leader: 0,
            is_cut_off: None,
            quiet_until_us: 0,
            successor: None,
            state_log: StateLog::default(),
            seen_changes: (0, 0),
            lineage: Lineage::default(),
            time,
            rng,
            is_calm: false,
            summary: Summary::default(),
            _directory: directory,
        };
        nodes.restart_state_log()?;
        (1..nodes.sites.len()).try_for_each(|number| nodes.order(number, Some(0)))?;
        Ok(nodes)
    }

    fn now(&self) -> Now {
        self.time.now()
    }

    /// Restarts the record of states from the leader's current keys.
    fn restart_state_log(&mut self) -> Result<(), String> {
        let now = self.now();
        self.lineage.data_set += 1;
        let Some(server) = &mut self.sites[self.leader].server else { return Ok(()) };
        self.state_log.begin(server.keys(now)?);
        Ok(())
    }

    /// Sends REPLICAOF to a server. `None` means NO ONE.
    fn order(&mut self, number: usize, primary: Option<usize>) -> Result<(), String> {
        let now = self.now();
        let Some(server) = &mut self.sites[number].server else { return Ok(()) };
        trace::line(|| format!("{number} is to follow {primary:?}"));
        let (host, port) = match primary {
            Some(primary) => (format!("n{primary}"), (PORT_FIRST + primary as u16).to_string()),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        let reply = server.run(&[b"REPLICAOF", host.as_bytes(), port.as_bytes()], now)?;
        if reply.starts_with(b"+OK") { Ok(()) } else { Err(format!("REPLICAOF: {}", trace::shown(&reply))) }
    }

    /// Advances time, sends writes, and lets a random subset of the servers run.
    fn step(&mut self) -> Result<(), String> {
        self.time.pass(self.rng.random_range(0..20_000));
        if !self.is_calm {
            self.write()?;
        }
        for number in 0..self.sites.len() {
            if self.is_calm || self.rng.random_bool(0.7) {
                let now = self.now();
                self.sites[number].server.iter_mut().for_each(|server| server.step(now));
                self.follow(number)?;
            }
        }
        self.record_leader()
    }

    /// Records the leader's state if background work, such as expiry or eviction, has changed it.
    fn record_leader(&mut self) -> Result<(), String> {
        let now = self.now();
        if let Some(server) = &mut self.sites[self.leader].server
            && std::mem::replace(&mut self.seen_changes, server.changes()) != server.changes()
        {
            self.state_log.note(server.keys(now)?, true);
        }
        self.state_log.acknowledged();
        Ok(())
    }

    fn write(&mut self) -> Result<(), String> {
        let now = self.now();
        let may_write = self.successor.is_none() && now.mono_us >= self.quiet_until_us;
        let Some(server) = self.sites[self.leader].server.as_mut().filter(|_| may_write) else { return Ok(()) };
        for _ in 0..self.rng.random_range(0..3) {
            let requests = writer::next(&mut self.rng);
            // Not every replica can run HPEXPIRE and HPERSIST inside a transaction, so they are propagated separately,
            // and a replica may see only part of this write.
            let is_split = requests.iter().any(|words| words[0].starts_with(b"HP"));
            for words in requests {
                let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
                let reply = server.run(&words, now)?;
                trace::line(|| format!("{} -> {}", shown(&words), trace::shown(&reply)));
            }
            self.summary.writes += 1;
            self.state_log.note(server.keys(now)?, is_split);
            self.seen_changes = server.changes();
        }
        if self.rng.random_bool(0.3) {
            let question = AckCounts::default();
            server.mark(JournalEvent::AckRequest(question.clone()), now);
            self.state_log.ask(question);
        }
        Ok(())
    }

    /// Does one step of a server's replica thread.
    fn follow(&mut self, number: usize) -> Result<(), String> {
        let now = self.now();
        self.apply_target(number)?;
        let site = &mut self.sites[number];
        let Some(server) = &mut site.server else { return Ok(()) };
        let Some(mut link) = site.link.take() else { return self.connect(number) };
        let most = if self.is_calm { Wire::ALL } else { pick(&mut self.rng, &[0, 30, 1_000, Wire::ALL]) };
        let commands = if self.is_calm { usize::MAX } else { self.rng.random_range(0..20) };
        if let Err(error) = link.wire.pass(most, &mut self.rng) {
            trace::line(|| format!("{number} has lost its primary: {error}"));
            return link.end(server, &mut site.position, false);
        }
        let event = link.step(server, &mut site.position, commands, now);
        let event = event.map_err(|fault| format!("{number}: {fault}"))?;
        site.link = Some(link);
        if matches!(event, Event::Continued | Event::Copied) {
            site.lineage = site.link_lineage;
        }
        match event {
            Event::None => return Ok(()),
            Event::Continued => self.summary.continued_streams += 1,
            Event::Copied => self.summary.copies += 1,
            Event::Emptied => self.state_log.forget_acknowledged(),
        }
        trace::line(|| format!("{number}: {event:?} at {:?}", self.sites[number].position));
        Ok(())
    }

    /// Applies a change of a server's replication target.
    fn apply_target(&mut self, number: usize) -> Result<(), String> {
        let now = self.now();
        let site = &mut self.sites[number];
        let Some(server) = &mut site.server else { return Ok(()) };
        let next = server.core.cache.replica_role.target();
        if next.revision == site.order.revision {
            return Ok(());
        }
        if let Some(link) = site.link.take() {
            link.end(server, &mut site.position, next.promotions != site.order.promotions)?;
        }
        site.position.retire_if_promoted(&site.order, &next, &server.core.cache.primary_role);
        if next.primary.is_some() && site.position.id.is_empty() {
            let place = server.own_stream_end(now);
            site.position = place.map_or_else(Position::default, |(id, offset)| Position { id, offset, database: 0 });
        }
        (site.takes_over, site.lineage) = (next.takes_over, Lineage::default());
        site.order = next;
        Ok(())
    }

    /// Connects a replica to its primary and sends PSYNC.
    fn connect(&mut self, number: usize) -> Result<(), String> {
        let now = self.now();
        let Some(primary) = &self.sites[number].order.primary else { return Ok(()) };
        let primary = usize::from(primary.port - PORT_FIRST);
        let is_cut_off = self.is_cut_off.is_some_and(|one| one == number || one == primary);
        let Position { id, offset, .. } = self.sites[number].position.clone();
        let takes_over = std::mem::take(&mut self.sites[number].takes_over);
        let Some(server) = self.sites[primary].server.as_mut().filter(|_| !is_cut_off) else {
            return if takes_over { self.stay(number) } else { Ok(()) };
        };
        let (host, port) = (format!("n{number}"), (PORT_FIRST + number as u16).to_string());
        let next = (offset + 1).to_string();
        let psync: &[&[u8]] = match &*id {
            "" => &[b"PSYNC", b"?", b"-1"],
            id if takes_over => &[b"PSYNC", id.as_bytes(), next.as_bytes(), b"FAILOVER"],
            id => &[b"PSYNC", id.as_bytes(), next.as_bytes()],
        };
        let port: &[&[u8]] = &[b"REPLCONF", b"listening-port", port.as_bytes()];
        let host: &[&[u8]] = &[b"REPLCONF", b"ip-address", host.as_bytes()];
        let answer =
            server.handshake(&[port, host, &[b"REPLCONF", b"capa", b"eof", b"capa", b"pinion"], psync], now)?;
        trace::line(|| format!("{number} asks {primary}: {} -> {answer:?}", shown(psync)));
        match answer {
            Ok(pending_replica) => {
                let (wire, socket) = Wire::new().map_err(|error| error.to_string())?;
                server.attach_replica(socket, pending_replica, now);
                let site = &mut self.sites[number];
                site.link = Some(Link::new(wire, site.order.revision));
                if takes_over {
                    self.succeed(number, primary)?;
                    // After a FAILOVER, the old primary has all data.
                    self.sites[number].lineage = self.lineage;
                }
                self.sites[number].link_lineage = self.lineage;
                Ok(())
            }
            Err(_) if takes_over => self.stay(number),
            Err(_) => Ok(()),
        }
    }

    /// Stops the faults, and checks that all servers converge.
    fn calm(&mut self) -> Result<(), String> {
        trace::line(|| "the faults have stopped".to_owned());
        self.is_calm = true;
        self.is_cut_off = None;
        let mut same_steps = 0;
        for _ in 0..CALM_STEPS_MAX {
            // A FAILOVER may still be in progress, and it decides which server leads.
            self.watch_failover()?;
            (0..self.sites.len()).try_for_each(|number| self.restart(number))?;
            self.step()?;
            let fault = self.fault()?;
            same_steps = if fault.is_none() { same_steps + 1 } else { 0 };
            if same_steps == SAME_STEPS {
                return Ok(());
            }
        }
        let fault = self.fault()?;
        Err(fault.unwrap_or_else(|| "replicas do not stay equal to their primary".to_owned()))
    }

    /// Describes why the servers have not converged, or returns `None` if they have.
    fn fault(&mut self) -> Result<Option<String>, String> {
        let now = self.now();
        if self.successor.is_some() {
            return Ok(Some("a FAILOVER does not end".to_owned()));
        }
        let expected = self.state_log.latest();
        for (number, site) in self.sites.iter_mut().enumerate().filter(|(number, _)| *number != self.leader) {
            if site.link.as_ref().is_none_or(|link| !link.is_online()) {
                return Ok(Some(format!("{number} does not read the stream of {:?}", site.order.primary)));
            }
            let Some(server) = &mut site.server else { return Ok(Some(format!("{number} is down"))) };
            let found = difference(&server.keys(now)?, expected, now.unix_ms);
            if let Some(found) = found {
                return Ok(Some(format!("{number} is not the same as {}: {found}", self.leader)));
            }
        }
        Ok(None)
    }
}

fn shown(words: &[&[u8]]) -> String {
    words.iter().map(|word| trace::shown(word)).collect::<Vec<_>>().join(" ")
}
