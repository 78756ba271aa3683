//! The clients of an episode. Every node gets writes for every tag, whether or not it should own the slot.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use cluster::NodeId;
use redis::{ConnectionLike, Value};

use super::nodes::{Cluster, TAGS};
use crate::connection::Connection;
use crate::kernel::{ProcessId, await_sole_owner, now, random, sleep, spawn};

/// The pause between two rounds of a client, in thousandths of a lease.
const PAUSE_PERMILLE: std::ops::Range<u32> = 20..100;
const WATCHES_PER_LEASE: u32 = 200;
const TIMEOUT_LEASES: u32 = 2;

/// An acknowledged write of a new key.
#[derive(Clone, Debug)]
pub struct Write {
    pub key: String,
    pub tag: usize,
    pub node: usize,
    pub id: NodeId,
    /// When it was sent and answered, and the node's epoch at those times.
    pub times: [Duration; 2],
    pub epochs: [u64; 2],
    /// The node's wall clock at the answer.
    pub unix_ms: u64,
    /// WAIT has counted a replica.
    pub is_confirmed: bool,
    /// A client has asked to move it to the SSD.
    pub is_demoted: bool,
    /// The replicas that were seen to have it.
    pub holders: Vec<(usize, ProcessId)>,
}

/// What the clients have seen.
#[derive(Default)]
pub struct History {
    /// In the order of their answers.
    pub writes: Vec<Write>,
    /// The tag, node and text of each error reply but redirections.
    pub refusals: Vec<(usize, usize, String)>,
    /// The node of each connection that was closed or has timed out.
    pub closed: Vec<usize>,
    /// A primary that was replaced while its lease was valid, and when.
    pub early_failover: Option<(usize, Duration)>,
    pub ended: Duration,
}

#[derive(Default)]
pub struct Clients {
    history: RefCell<History>,
    must_stop: Cell<bool>,
}

impl Clients {
    pub fn start(cluster: &Rc<Cluster>) -> Rc<Clients> {
        let clients = Rc::new(Clients::default());
        let lease = cluster.settings.lease;
        for node in 0..cluster.members.len() {
            let (clients, cluster) = (Rc::clone(&clients), Rc::clone(cluster));
            spawn(move || {
                while !clients.must_stop.get() {
                    let mut connection = Connection::open(cluster.server(node).port, lease * TIMEOUT_LEASES);
                    connection.send(&["READONLY"]);
                    sleep(lease * PAUSE_PERMILLE.start / 1000);
                    while connection.is_open() && !clients.must_stop.get() {
                        clients.write(&cluster, node, &mut connection);
                        sleep(lease * random(PAUSE_PERMILLE) / 1000);
                    }
                    clients.history.borrow_mut().closed.extend((!connection.is_open()).then_some(node));
                }
            });
        }
        let (watcher, cluster) = (Rc::clone(&clients), Rc::clone(cluster));
        spawn(move || {
            while !watcher.must_stop.get() {
                if let Some(node) = cluster.replaced_with_lease() {
                    watcher.history.borrow_mut().early_failover.get_or_insert((node, now()));
                }
                sleep(lease / WATCHES_PER_LEASE);
            }
        });
        clients
    }

    pub fn stop(self: Rc<Self>) -> History {
        self.must_stop.set(true);
        let ended = now();
        await_sole_owner(&self);
        History { ended, ..self.history.take() }
    }

    /// Writes a key for each tag, and looks for the last confirmed key of each.
    fn write(&self, cluster: &Cluster, node: usize, connection: &mut Connection) -> Option<()> {
        let (member, sent, process) = (&cluster.members[node], now(), cluster.server(node).process);
        let keys = TAGS.map(|tag| format!("{{{tag}}}{}.", sent.as_nanos()));
        let last = |tag| self.history.borrow().writes.iter().rposition(|write| write.tag == tag && write.is_confirmed);
        let sought = Vec::from_iter((0..TAGS.len()).filter_map(last));
        let mut commands = Vec::from_iter(keys.iter().map(|key| format!("SET {key} {:0200}", 0)));
        commands.extend(sought.iter().map(|at| format!("EXISTS {}", self.history.borrow().writes[*at].key)));
        let clustering = member.server().state()?.clustering.clone()?;
        let before = clustering.cluster_state();
        let replies = connection.send(&Vec::from_iter(commands.iter().map(String::as_str)));
        let (times, epochs) = ([sent, now()], [before.view.epoch(), clustering.cluster_state().view.epoch()]);
        let (id, unix_ms) = (before.own, member.host.with(|host| host.wall_time().as_millis() as u64));
        let mut history = self.history.borrow_mut();
        for (at, reply) in sought.iter().zip(replies.get(TAGS.len()..)?) {
            let write = &mut history.writes[*at];
            write.holders.extend((*reply == Value::Int(1) && write.node != node).then_some((node, process)));
        }
        let first = history.writes.len();
        for (tag, (key, reply)) in keys.into_iter().zip(replies).enumerate() {
            match reply {
                Value::ServerError(error) if error.code() == "MOVED" => {}
                Value::Okay => history.writes.push(Write {
                    key,
                    tag,
                    node,
                    id,
                    times,
                    epochs,
                    unix_ms,
                    is_confirmed: false,
                    is_demoted: false,
                    holders: Vec::new(),
                }),
                other => history.refusals.push((tag, node, format!("{other:?}"))),
            }
        }
        let own = first..history.writes.len();
        drop(history);
        if !own.is_empty()
            && matches!(
                connection.send(&[&format!("WAIT 1 {}", cluster.settings.lease.as_millis() / 5)])[..],
                [Value::Int(1..)]
            )
        {
            self.history.borrow_mut().writes[own].iter_mut().for_each(|write| write.is_confirmed = true);
        }
        if cluster.settings.has_ssd {
            let (mut history, tag) = (self.history.borrow_mut(), random(0..TAGS.len()));
            let write = history.writes.iter_mut().rfind(|write| write.tag == tag)?;
            write.is_demoted = true;
            let command = format!("PINION DEMOTE {}", write.key);
            drop(history);
            connection.send(&[&command]);
        }
        Some(())
    }
}
