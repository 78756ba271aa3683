//! Slots that migrate back and forth between the two nodes of [`crate::forwarding`], while their clients keep writing.
//!
//! The server's own handover code runs here. It expects blocking connections, so each read or write that has to wait
//! advances the simulation instead. Raft is a view that both nodes apply after delays of their own.
//!
//! Invariants, checked
//! - Those of forwarding: every reply is right, on whichever node its key is.
//! - A large list that is appended to throughout ends with every acknowledged element, once and in order.
//! - Once the faults stop, a migration succeeds.

use std::cell::{Cell, RefCell};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use cache::Clustering;
use client::{Connection, Error};
use cluster::{Change, Node, View};
use rand::RngExt;
use reactor::CoreMessage;
use server::cluster::migration::handover::{Batch, Handover, SourceNode};

use crate::dialer::{self, LISTENER};
use crate::fault_rates::pick;
use crate::forwarding::{TwoNodes, node_id};
use crate::network::{LinkId, Network};
use crate::simulation::Violation;
use crate::trace;

/// Attempts with faults.
const ATTEMPTS: u64 = 6;
/// The list, and the number of elements of 1,000 bytes that make it migrate in pieces.
const LIST: &str = "list";
const PADDING_COUNT: usize = 140;
/// The size of the socket buffers of a migration's connections.
const WINDOW_BYTES: usize = 4096;
/// The longest step, and the most steps that a commit or the delivery of a view takes.
const STEP_US_MAX: u64 = 400;
const DELAY_STEPS_MAX: u64 = 40;
const TIMEOUT: Duration = Duration::from_secs(30);

/// What happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Batches that moved.
    pub moved: u64,
    /// Batches that failed.
    pub failed: u64,
    /// Elements that were appended to the list.
    pub appended: usize,
}

struct World {
    nodes: TwoNodes,
    /// The committed view.
    view: Arc<View>,
    /// The views on their way to a node, each with the steps until it arrives.
    deliveries: Vec<(u64, usize, Arc<View>)>,
    /// The probability that the connection to the target is reset, per step that it waits.
    reset_rate: f64,
    violation: Option<String>,
}

impl World {
    /// Advances time. False after a violation.
    fn step(&mut self) -> bool {
        let nodes = &mut self.nodes;
        self.deliveries.retain_mut(|(steps, number, view)| {
            *steps -= 1;
            if *steps == 0 {
                nodes.nodes[*number].inbox.send(CoreMessage::View(Arc::clone(view))).expect("the core runs");
                nodes.nodes[*number].clustering.announce();
            }
            *steps > 0
        });
        if nodes.rng.random_bool(0.02) {
            // The leader's grants tell which views all nodes have applied.
            let settled = nodes.nodes.iter().map(|node| node.clustering.cluster_state().view.epoch()).min();
            nodes.nodes.iter().for_each(|node| node.clustering.extend_lease(u64::MAX, settled.unwrap_or(0)));
        }
        nodes.send_some_requests(0.1);
        let step_us = nodes.rng.random_range(1..STEP_US_MAX);
        self.violation = self.violation.take().or_else(|| nodes.step(step_us).err());
        self.violation.is_none()
    }
}

/// A connection to a simulated node.
struct SimStream<'w> {
    world: &'w RefCell<World>,
    node: usize,
    link: LinkId,
    may_break: bool,
    timeout: Cell<Duration>,
}

impl SimStream<'_> {
    /// Advances the simulation until `transfer` moves some bytes.
    fn wait(&self, mut transfer: impl FnMut(&mut Network) -> usize) -> io::Result<usize> {
        let world = &mut *self.world.borrow_mut();
        let deadline_us = world.nodes.time.us() + self.timeout.get().as_micros() as u64;
        while world.nodes.time.us() < deadline_us {
            let breaks = self.may_break && world.nodes.rng.random_bool(world.reset_rate);
            let network = &mut world.nodes.nodes[self.node].reactor.ring().network;
            if breaks {
                network.reset(self.link, false);
            }
            if network.link(self.link).client_reset {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            match transfer(network) {
                0 if world.step() => {}
                0 => break,
                count => return Ok(count),
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Read for SimStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.wait(|network| {
            let count = dialer::unread(network, self.link).read(buffer).unwrap_or(0);
            network.read(self.link, count);
            count
        })
    }
}

impl Write for SimStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|network| network.write(self.link, bytes, WINDOW_BYTES))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for SimStream<'_> {
    fn drop(&mut self) {
        let mut world = self.world.borrow_mut();
        let network = &mut world.nodes.nodes[self.node].reactor.ring().network;
        if !network.link(self.link).client_reset {
            network.reset(self.link, true);
        }
    }
}

/// The node that gives slots away.
struct Source<'w> {
    world: &'w RefCell<World>,
    number: usize,
    clustering: Clustering,
}

fn connect(world: &RefCell<World>, node: usize, may_break: bool) -> Connection<SimStream<'_>> {
    let mut borrowed = world.borrow_mut();
    let network = &mut borrowed.nodes.nodes[node].reactor.ring().network;
    let link = dialer::connect(network, LISTENER);
    // Large enough for the replies to a pipeline that is still being written.
    network.link_mut(link).window = 16 * WINDOW_BYTES;
    Connection::new(SimStream { world, node, link, may_break, timeout: Cell::new(TIMEOUT) })
}

impl<'w> Source<'w> {
    fn connect_as_peer(&self, node: usize) -> Result<Connection<SimStream<'w>>, Error> {
        let mut connection = connect(self.world, node, node != self.number);
        connection.call(["PINION", "PEER"]).map(|_| connection)
    }
}

impl<'w> SourceNode for Source<'w> {
    type Stream = SimStream<'w>;

    fn clustering(&self) -> &Clustering {
        &self.clustering
    }

    fn connect_local(&self) -> Result<Connection<SimStream<'w>>, Error> {
        self.connect_as_peer(self.number)
    }

    fn connect_to(&self, _: &Node) -> Result<Connection<SimStream<'w>>, Error> {
        self.connect_as_peer(1 - self.number)
    }

    fn set_timeout(&self, stream: &SimStream<'w>, timeout: Duration) -> Result<(), Error> {
        stream.timeout.set(timeout);
        Ok(())
    }

    fn commit(&self, change: &Change) -> Option<Result<u64, String>> {
        let world = &mut *self.world.borrow_mut();
        (0..world.nodes.rng.random_range(1..DELAY_STEPS_MAX)).for_each(|_| _ = world.step());
        Some(world.view.apply(change).map(|view| {
            world.view = Arc::new(view);
            for number in 0..2 {
                let steps = world.nodes.rng.random_range(1..DELAY_STEPS_MAX);
                world.deliveries.push((steps, number, Arc::clone(&world.view)));
            }
            world.view.epoch()
        }))
    }

    fn has_consensus_stopped(&self) -> bool {
        false
    }

    fn has_ended(&self) -> bool {
        self.world.borrow().violation.is_some()
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.world.borrow().nodes.time.us())
    }

    fn sleep(&self, time: Duration) {
        let until = self.now() + time;
        while self.now() < until && self.world.borrow_mut().step() {}
    }
}

/// Runs one seed.
///
/// # Errors
/// The first violated invariant. This thread's trace has the events that led to it.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    trace::begin(seed, false);
    let mut nodes = TwoNodes::new(seed);
    let (view, reset_rate) = (nodes.nodes[0].clustering.cluster_state().view.clone(), [0.0, 0.002, 0.01]);
    let reset_rate = pick(&mut nodes.rng, &reset_rate);
    let world = RefCell::new(World { nodes, view, deliveries: Vec::new(), reset_rate, violation: None });
    let outcome = play(&world);
    world.into_inner().violation.map_or(outcome, Err).map_err(Violation)
}

fn play(world: &RefCell<World>) -> Result<Summary, String> {
    let (slot, padding) = (cache::slot(LIST.as_bytes()), "x".repeat(1000));
    let owner = || usize::from(world.borrow().view.owner(slot).is_some_and(|owner| owner.id == node_id(1)));
    let fill = ["RPUSH", LIST].into_iter().chain(vec![&padding[..]; PADDING_COUNT]).collect::<Vec<_>>();
    connect(world, owner(), false).call(fill).map_err(|error| error.to_string())?;
    world.borrow_mut().nodes.list = Some(LIST);
    let mut summary = Summary::default();
    for attempt in 0..=ATTEMPTS {
        if attempt == ATTEMPTS {
            world.borrow_mut().reset_rate = 0.0;
        }
        let (number, view) = (owner(), Arc::clone(&world.borrow().view));
        let source = Source { world, number, clustering: world.borrow().nodes.nodes[number].clustering.clone() };
        // A forwarded request follows its slot only once, so the next move waits until both nodes have caught up.
        source.sleep(Duration::from_millis(100));
        let target = view.node(node_id(1 - number)).expect("the view has both nodes");
        let slots: Vec<u16> = (slot - 127..slot + 128).collect();
        let (session, timeout) = (attempt + 1, Duration::from_secs(1));
        let batch = Batch { target, slots: &slots, session, has_functions: attempt == 0, timeout };
        match (Handover { source: &source, local: None }).migrate(&batch) {
            Ok(_) => summary.moved += 1,
            Err(error) if world.borrow().reset_rate == 0.0 => return Err(format!("without a fault: {error}")),
            Err(_) => summary.failed += 1,
        }
    }
    let appended = {
        let world = &mut *world.borrow_mut();
        (0..DELAY_STEPS_MAX).for_each(|_| _ = world.step());
        world.nodes.finish()?;
        std::mem::take(&mut world.nodes.appended)
    };
    let list = connect(world, owner(), false).call(["LRANGE", LIST, "0", "-1"]).map_err(|error| error.to_string())?;
    let element = |length: usize| list.items().get(length - 1)?.as_str()?.parse::<u64>().ok();
    match appended.iter().find(|(n, length)| element(*length) != Some(*n)) {
        Some((n, length)) => Err(format!("element {length} of the list is {:?}, not {n}", element(*length))),
        None => Ok(Summary { appended: appended.len(), ..summary }),
    }
}
