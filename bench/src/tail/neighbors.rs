//! The work that runs beside the load, and the servers that it needs.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use client::{Connection, key_slot};
use harness::host;
use harness::process::{Log, Process};
use harness::program::tied;
use harness::query::{Fields, Query};
use harness::timer::{TIMEOUT, Timer};
use tempfile::TempDir;

use super::PRIORITY;
use crate::load::protocol::Protocol;
use crate::load::target::Target;
use crate::load::workload::Workload;
use crate::load::{self, host_gaps};
use crate::servers::peer::{Kind, Peer};

/// The keys of the load, and the others. Each kind has one slot.
pub const LOAD_PREFIX: &str = "{load}";
const OTHER_PREFIX: &str = "{other}";
/// The connections that come and go.
pub const CONNECTIONS: usize = 10_000;
const LIMIT_MIB: u64 = 2048;
/// A full server has this much memory, and gets values of this size, a few per millisecond.
const FULL_MIB: u64 = 128;
const EVICTING_BYTES: usize = 1000;
const EVICTING_PIPELINE: u64 = 16;

/// Work beside the load, which is repeated for as long as that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Neighbor {
    /// The load alone
    Nothing,
    /// BGSAVE
    Snapshot,
    /// A new replica
    FullSync,
    /// A slot moves to another node and back
    Migration,
    /// New keys are written to a full server
    Eviction,
    /// HGETALL of a large hash
    Hgetall,
    /// 10,000 clients connect, send PING, and disconnect
    Connections,
}

impl Neighbor {
    /// Its name in the table and the chart.
    pub fn title(self) -> &'static str {
        match self {
            Neighbor::Nothing => "nothing",
            Neighbor::Snapshot => "a snapshot",
            Neighbor::FullSync => "a full sync",
            Neighbor::Migration => "a migration",
            Neighbor::Eviction => "eviction",
            Neighbor::Hgetall => "a large HGETALL",
            Neighbor::Connections => "10,000 connections",
        }
    }

    /// True if such a server can do it.
    pub fn suits(self, kind: Kind) -> bool {
        let is_basic = matches!(self, Neighbor::Nothing | Neighbor::Connections);
        is_basic || [Kind::Pinion, Kind::Valkey].contains(&kind) || kind == Kind::Redis && self != Neighbor::Migration
    }
}

/// A server with its files.
struct Server {
    process: Process,
    bus_port: u16,
    _directory: TempDir,
}

impl Server {
    fn start(peer: &Peer, neighbor: Neighbor, cpu: usize, has_priority: bool) -> io::Result<Server> {
        let (directory, mut bus_port) = (tempfile::tempdir()?, 0);
        let limit_mib = if neighbor == Neighbor::Eviction { FULL_MIB } else { LIMIT_MIB };
        let command = |ports: &[u16]| {
            bus_port = ports[1];
            let mut flags = match peer.kind {
                Kind::Pinion if has_priority => format!("--maxclients 11000 --realtime-priority {PRIORITY}"),
                Kind::Valkey | Kind::Redis => format!(
                    "--maxclients 11000 --maxmemory {limit_mib}mb --maxmemory-policy allkeys-lru \
                     --repl-diskless-sync-delay 0"
                ),
                _ => String::new(),
            };
            if neighbor == Neighbor::Migration {
                flags += &format!(" --cluster-enabled yes --cluster-port {bus_port}");
            }
            let words = peer.args(ports[0], &[cpu], limit_mib);
            let mut command = tied(&words[0]);
            command.args(&words[1..]).args(flags.split_whitespace()).current_dir(directory.path());
            Ok(command)
        };
        let started = host::on_cpus(&[cpu], || Process::serve(2, Log::Temporary, command))?;
        let process = started.map_err(|error| io::Error::other(format!("{}: {error}", peer.name)))?;
        if has_priority && peer.kind != Kind::Pinion {
            // Its threads exist once it answers.
            Connection::connect(process.address(), TIMEOUT)?.text(&["PING"])?;
            let threads = fs::read_dir(format!("/proc/{}/task", process.pid()))?;
            let mut threads = threads.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
            threads.try_for_each(|thread| host_gaps::raise_priority(thread, PRIORITY))?;
        }
        Ok(Server { process, bus_port, _directory: directory })
    }

    fn connect(&self) -> io::Result<Connection> {
        Ok(Connection::connect(self.process.address(), TIMEOUT)?)
    }

    fn call(&self, command: &str) -> io::Result<()> {
        self.connect()?.query(&Vec::from_iter(command.split(' ')), |_| Some(()))
    }

    /// Waits until the reply to a command has a field with this value.
    fn wait_for(&self, command: &[&str], [field, value]: [&str; 2], timer: Timer<'_>) -> io::Result<()> {
        let mut connection = self.connect()?;
        let has_value = || Ok(Fields::parse(&connection.text(command)?).text(field) == value);
        timer.until(&format!("{field} is {value}"), has_value)
    }
}

/// The server under load, prepared for one kind of work.
pub struct Subject {
    /// Its name in reports.
    pub name: String,
    /// Its address.
    pub target: Target,
    kind: Kind,
    neighbor: Neighbor,
    server: Server,
    /// Its replica, or the other node.
    other: Option<Server>,
}

impl Subject {
    /// Starts a server on the first of `cpus`, and a second one on the other if the work needs it.
    pub fn start(
        peer: &Peer,
        neighbor: Neighbor,
        cpus: [usize; 2],
        size: u64,
        stop: &AtomicBool,
    ) -> io::Result<Subject> {
        let (server, timer) = (Server::start(peer, neighbor, cpus[0], true)?, Timer::new(stop));
        let has_other = matches!(neighbor, Neighbor::FullSync | Neighbor::Migration);
        let other = has_other.then(|| Server::start(peer, neighbor, cpus[1], false)).transpose()?;
        if let Some(other) = other.as_ref().filter(|_| neighbor == Neighbor::Migration) {
            form_cluster(&server, other, timer)?;
        }
        let target = Target::Tcp(server.process.address());
        let others = Workload { key_prefix: OTHER_PREFIX.to_owned(), key_count: size, ..Workload::default() };
        match neighbor {
            Neighbor::Nothing | Neighbor::Connections => {}
            Neighbor::Snapshot | Neighbor::FullSync | Neighbor::Migration => {
                load::fill_with(&target, Protocol::Resp, &others, stop)?;
            }
            Neighbor::Eviction => {
                let (mut connection, count) = (server.connect()?, (FULL_MIB << 20) / EVICTING_BYTES as u64);
                (0..count / EVICTING_PIPELINE).try_for_each(|_| write_new_keys(&mut connection))?;
            }
            Neighbor::Hgetall => {
                let mut connection = server.connect()?;
                for first in (0..size).step_by(1000) {
                    let pairs =
                        (first..size.min(first + 1000)).flat_map(|it| [format!("field:{it}"), format!("value:{it}")]);
                    connection.call(Vec::from_iter(["HSET".to_owned(), "hash".to_owned()].into_iter().chain(pairs)))?;
                }
            }
        }
        Ok(Subject { name: peer.name.clone(), target, kind: peer.kind, neighbor, server, other })
    }

    /// Repeats the work until `has_ended`. Returns how often it was done.
    pub fn work_until(&self, has_ended: &AtomicBool, stop: &AtomicBool) -> io::Result<u64> {
        let (mut connection, timer, mut count) = (self.server.connect()?, Timer::new(stop), 0);
        connection.set_reply_bytes_max(usize::MAX);
        while !has_ended.load(Ordering::Relaxed) {
            match (self.neighbor, &self.other) {
                (Neighbor::Snapshot, _) => {
                    connection.text(&["BGSAVE"])?;
                    self.server.wait_for(&["INFO", "persistence"], ["rdb_bgsave_in_progress", "0"], timer)?;
                }
                (Neighbor::FullSync, Some(replica)) => {
                    replica.call(&format!("REPLICAOF 127.0.0.1 {}", self.server.process.address().port()))?;
                    replica.wait_for(&["INFO", "replication"], ["master_link_status", "up"], timer)?;
                    replica.call("REPLICAOF NO ONE")?;
                    replica.call("FLUSHALL")?;
                }
                (Neighbor::Migration, Some(other)) => self.move_slot(other, timer)?,
                (Neighbor::Eviction, _) => {
                    write_new_keys(&mut connection)?;
                    thread::sleep(Duration::from_millis(1));
                }
                (Neighbor::Hgetall, _) => {
                    connection.send(["HGETALL", "hash"]);
                    connection.receive_raw()?;
                }
                (Neighbor::Connections, _) => connect_and_disconnect(&self.server)?,
                (Neighbor::Nothing | Neighbor::FullSync | Neighbor::Migration, _) => break,
            }
            count += 1;
        }
        Ok(count)
    }

    /// Moves the slot of the other keys to the node that does not have it.
    fn move_slot(&self, other: &Server, timer: Timer<'_>) -> io::Result<()> {
        let slot = key_slot(OTHER_PREFIX.as_bytes());
        let serves = |node: &Server| node.call(&format!("EXISTS {OTHER_PREFIX}")).is_ok() && has_keys(node, slot);
        let (from, to) = if has_keys(other, slot) { (other, &self.server) } else { (&self.server, other) };
        let id = to.connect()?.text(&["CLUSTER", "MYID"])?;
        from.call(&match self.kind {
            Kind::Pinion => format!("PINION MOVE-SLOTS {id} {slot} {slot}"),
            _ => format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}"),
        })?;
        timer.until("the slot has moved", || Ok(serves(to) && !has_keys(from, slot)))
    }
}

fn has_keys(node: &Server, slot: u16) -> bool {
    let count =
        |mut it: Connection| it.query(&["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()], client::Value::as_integer);
    node.connect().and_then(count).is_ok_and(|count| count > 0)
}

/// Gives `other` the last slot, and `server` all before it.
fn form_cluster(server: &Server, other: &Server, timer: Timer<'_>) -> io::Result<()> {
    for (node, slots, count) in [(server, "0 16382", "16383"), (other, "16383 16383", "1")] {
        node.call(&format!("CLUSTER ADDSLOTSRANGE {slots}"))?;
        node.wait_for(&["CLUSTER", "INFO"], ["cluster_slots_assigned", count], timer)?;
    }
    server.call(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.process.address().port(), other.bus_port))?;
    [server, other].iter().try_for_each(|node| node.wait_for(&["CLUSTER", "INFO"], ["cluster_state", "ok"], timer))
}

fn write_new_keys(connection: &mut Connection) -> io::Result<()> {
    for _ in 0..EVICTING_PIPELINE {
        connection.send([
            b"SET",
            format!("new:{}", RandomState::new().hash_one(())).as_bytes(),
            &[b'v'; EVICTING_BYTES],
        ]);
    }
    Ok(connection.drain()?)
}

fn connect_and_disconnect(server: &Server) -> io::Result<()> {
    let connect = |_| {
        let mut connection = server.connect()?;
        connection.text(&["PING"]).map(|_| connection)
    };
    (0..CONNECTIONS).map(connect).collect::<io::Result<Vec<Connection>>>().map(drop)
}
