//! Consensus: the thread on which this node agrees with others, and what its cores hear of that.
//!
//! ```text
//!   PINION, CLUSTER commands --Order--> pinion-cluster --view--> first core, for all
//!                                              |-----lease, settled--> every core, once per tick
//!                                              +-----halt--> the thread that follows a master
//! ```
//!
//! Absent on purpose: anything that a client's request waits for.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use ::cluster::{Change, Health, Healths, NodeId, Report, Timing, View};
use ::consensus::{Host, Member, Order, Plan, Tls};
use cache::{Clustering, Feeding, Following};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use crate::pace::clock::{Clock, HostClock};
use crate::reactor::follow::Post;
use crate::runtime::core::Common;
use crate::runtime::feed::Appoint;
use crate::runtime::listen::{self, TcpOptions};
use crate::settings::Settings;

/// How soon it is seen that the server has ended.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Connections from other nodes that are not accepted yet.
const BACKLOG: u32 = 128;

/// The cores, as the consensus sees them.
struct Cores {
    clustering: Clustering,
    following: Following,
    feeding: Feeding,
    first: Sender<Post>,
    clock: HostClock,
    /// It was started as the master of slots: a replica may have more of their items.
    lacks_items: AtomicBool,
}

impl Cores {
    /// For whoever spreads clients over the nodes.
    fn note_readiness(&self) {
        let figures = self.following.figures();
        let is_leased = || self.clustering.leased_until_us() > self.clock.clone().now().mono_us;
        self.clustering.set_ready(if figures.master.is_some() { figures.is_connected } else { is_leased() });
    }
}

impl Host for Cores {
    fn report(&self) -> Report {
        self.note_readiness();
        let epoch = self.clustering.standing().view.epoch();
        let figures = self.following.figures();
        if figures.master.is_none() {
            let stale_for = (!self.lacks_items.load(Ordering::Relaxed)).then_some(Duration::ZERO);
            return Report { epoch, offset: self.feeding.figures().offset, stale_for, has_halted: false };
        }
        if figures.is_connected {
            // What it lacked its master has brought.
            self.lacks_items.store(false, Ordering::Relaxed);
        }
        let now_ms = self.clock.clone().now().unix_ms;
        let down_for = Some(figures.down_since_ms).filter(|since| *since > 0).map(|since| now_ms.saturating_sub(since));
        let stale_for = match (figures.is_connected, figures.is_copying) {
            (true, _) => Some(Duration::ZERO),
            (false, true) => None,
            (false, false) => down_for.map(Duration::from_millis),
        };
        Report { epoch, offset: figures.offset, stale_for, has_halted: figures.has_halted }
    }

    fn allow(&self, until: Instant, settled: u64) {
        if !self.clustering.standing().myself().slots.is_empty() {
            // It serves what it has: no replica has more.
            self.lacks_items.store(false, Ordering::Relaxed);
        }
        #[allow(clippy::disallowed_methods, reason = "the lease is told by this clock")]
        let left = until.saturating_duration_since(Instant::now());
        let now_us = self.clock.clone().now().mono_us;
        self.clustering.allow(now_us + left.as_micros() as u64, settled);
    }

    fn halt(&self, must_halt: bool) {
        self.following.halt(must_halt);
    }

    fn obey(&self, view: Arc<View>) {
        // The cores may have ended.
        let _ = self.first.send(Post::View(view));
        self.clustering.announce();
    }

    fn note_leader(&self, leader: Option<NodeId>, voter_count: usize) {
        let mut figures = self.clustering.figures();
        (figures.leader, figures.voter_count) = (leader, voter_count);
    }

    fn health(&self) -> Option<Health> {
        self.clustering.figures().health.clone()
    }

    fn note_healths(&self, healths: Healths) {
        self.clustering.figures().healths = healths;
    }
}

/// Has the nodes make a replica of this one the master in its place.
pub fn appoint(orders: UnboundedSender<Order>, clustering: Clustering) -> Appoint {
    Box::new(move |host, port| {
        let standing = clustering.standing();
        let replicas = || standing.view.replicas_of(standing.own).filter(|replica| replica.port == port);
        // It may be known by another address than it comes from.
        let replica = replicas().find(|replica| replica.host() == host).or_else(|| replicas().next());
        let change = |replica: NodeId| Change::Failover { master: standing.own, replica, is_down: false };
        replica.is_some_and(|replica| orders.send(Order::Change(change(replica.id))).is_ok())
    })
}

/// What is to run on the thread.
pub struct Consensus {
    member: Member,
    orders: UnboundedReceiver<Order>,
    has_ended: Box<dyn Fn() -> bool + Send>,
}

/// What this node shows others; `None` where they speak plain TCP.
///
/// # Errors
/// One line: a file is not there, or not what it should be.
pub fn tls(settings: &Settings) -> Result<Option<Tls>, String> {
    let files = (&settings.tls_cert_file, &settings.tls_key_file, &settings.tls_ca_cert_file);
    match files {
        (Some(certificate), Some(key), Some(authorities)) if settings.cluster_enabled && settings.tls_cluster => {
            Tls::read(certificate, key, authorities).map(Some)
        }
        _ => Ok(None),
    }
}

/// Opens the log of this node and its port for others.
///
/// # Errors
/// One line: the file or the port cannot be used.
pub fn open(
    common: &Common,
    clustering: &Clustering,
    settings: &Settings,
    first: Sender<Post>,
    has_ended: Box<dyn Fn() -> bool + Send>,
) -> Result<(Consensus, UnboundedSender<Order>), String> {
    let options = TcpOptions { backlog: BACKLOG, keepalive: None, flag: "--cluster-port" };
    let mut listeners = Vec::new();
    for bind in &settings.bind {
        match listen::tcp((bind.ip, settings.bus_port()).into(), options) {
            Ok(socket) => listeners.push(socket.into()),
            Err(_) if bind.optional => {}
            Err(line) => return Err(line),
        }
    }
    let plan = Plan {
        path: settings.dir.join(Path::new(&settings.cluster_config_file).with_extension("log")),
        own: clustering.standing().myself().clone(),
        epoch: clustering.standing().view.epoch(),
        listeners,
        password: settings.masterauth.expose().or_else(|| settings.requirepass.expose()).map(str::to_owned),
        tls: tls(settings)?,
        timing: Timing { lease: settings.lease() },
    };
    let cores = Cores {
        clustering: clustering.clone(),
        following: common.following.clone(),
        feeding: common.feeding.clone(),
        first,
        clock: common.clock.clone(),
        lacks_items: AtomicBool::new(!clustering.standing().myself().slots.is_empty()),
    };
    let member = Member::open(plan, Box::new(cores))?;
    let (order, orders) = unbounded_channel();
    Ok((Consensus { member, orders, has_ended }, order))
}

impl Consensus {
    /// Takes part until the cores have ended.
    pub fn run(self) {
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return tracing::error!("this node takes no part in its cluster: {error}"),
        };
        let has_ended = async {
            while !(self.has_ended)() {
                sleep(LOOK_EVERY).await;
            }
        };
        runtime.block_on(async {
            tokio::select! {
                () = has_ended => {}
                ended = self.member.run(self.orders) => if let Err(why) = ended {
                    tracing::error!("this node takes no part in its cluster any more: {why}");
                },
            }
        });
        // Nothing is lost that was acknowledged.
        runtime.shutdown_background();
    }
}
