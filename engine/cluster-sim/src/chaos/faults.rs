//! The faults and operations, and how an episode combines them.

use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use super::nodes::{Cluster, Member, SHARED_MEMORY, TAGS};
use crate::kernel::{self, LinkFault, chance, now, pick, random, sleep};
use crate::node::files;

/// The threads that can stall alone.
const THREADS: [&str; 8] = [
    "pinion-core-0",
    "pinion-control",
    "pinion-feed",
    "pinion-aof",
    "pinion-follow",
    "pinion-saves",
    "pinion-io",
    "pinion-files",
];
/// How long a service manager waits for a shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const PLANNED_FAILOVER: Kind = Kind::Command("CLUSTER FAILOVER");

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The process is killed, and restarted.
    Crash,
    /// The same, with torn writes and a silent host.
    PowerLoss,
    /// It is killed, and restarted without its data files.
    DataLoss,
    /// It is killed, and restarted without any file.
    Replacement,
    /// It is shut down, and restarted.
    Restart,
    /// The threads whose names have this prefix stall.
    Stall(&'static str),
    /// The process stalls for this long, again and again, and runs briefly in between.
    Stutter(Duration),
    /// The host is suspended.
    Suspend,
    /// This percentage of its links to and from other nodes is impaired.
    Network(LinkFault, u32),
    /// Its connections are reset.
    Reset,
    /// Its disk hangs.
    HungDisk,
    /// Each read takes this long.
    SlowReads(Duration),
    /// Each sync takes this long.
    SlowSyncs(Duration),
    /// Its disk is full.
    FullDisk,
    /// Its wall clock jumps by this many milliseconds, and back.
    ClockJump(i64),
    /// Its files get the current time, as by a copy.
    TouchFiles,
    /// The operator sends it this command.
    Command(&'static str),
    /// The operator moves the slot of this tag from it to another primary.
    Migrate(usize),
}

impl Kind {
    /// True if it ends the process.
    pub fn ends_process(self) -> bool {
        matches!(
            self,
            Kind::Crash | Kind::PowerLoss | Kind::DataLoss | Kind::Replacement | Kind::Restart | Kind::FullDisk
        )
    }

    /// What it adds to a round trip between two nodes, if it only delays.
    pub fn delay(self) -> Option<Duration> {
        match self {
            Kind::Stutter(time) => Some(time),
            Kind::Network(LinkFault::Delay(time), _) => Some(time * 2),
            _ => None,
        }
    }

    fn random_end() -> Kind {
        pick(&[
            Kind::Crash,
            Kind::Crash,
            Kind::Crash,
            Kind::PowerLoss,
            Kind::DataLoss,
            Kind::Replacement,
            Kind::Restart,
        ])
    }

    fn random(lease: Duration) -> Kind {
        let (time, percent) = (lease * pick(&[1, 4, 12]) / 8, pick(&[100, 100, 50]));
        match random(0..16) {
            0 => Kind::random_end(),
            1..4 => pick(&[Kind::Stall(""), Kind::Suspend, Kind::Stutter(time), Kind::Stall(pick(&THREADS))]),
            4..7 => Kind::Network(LinkFault::Cut, percent),
            7 => pick(&[Kind::Network(LinkFault::Delay(time), percent), Kind::Reset]),
            8..10 => Kind::HungDisk,
            10..13 => pick(&[Kind::SlowReads(time * 4), Kind::SlowSyncs(time), Kind::FullDisk]),
            13 => pick(&[Kind::ClockJump(pick(&[-3_600_000, -2000, 2000, 3_600_000])), Kind::TouchFiles]),
            14 => pick(&[PLANNED_FAILOVER, Kind::Command(pick(&["BGSAVE", "BGREWRITEAOF"]))]),
            _ => Kind::Migrate(random(0..TAGS.len())),
        }
    }
}

/// One fault of an episode.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The index of its node.
    pub node: usize,
    /// What happens.
    pub kind: Kind,
    /// When it begins in the episode.
    pub after: Duration,
    /// When it is repaired after that.
    pub lasts: Duration,
}

/// Chooses the faults of an episode: one or two that last, and often the end of a process meanwhile. Most hit one shard
/// or the leader, since faults matter where they meet.
pub(super) fn plan(cluster: &Cluster) -> Vec<Fault> {
    let (survey, lease, mut faults) = (cluster.survey(), cluster.settings.lease, Vec::<Fault>::new());
    let (shard, any) = (pick(&survey.shards), random(0..cluster.members.len()));
    let (main, hits_one_node) = (pick(&[shard[0], shard[0], shard[0], survey.leader.unwrap_or(any)]), chance(45));
    let mut add = |node, kind, after, longest: Duration| {
        let node = if let Kind::Migrate(tag) = kind { survey.shards[tag][0] } else { node };
        // Two lost Raft logs can be a lost majority, which needs PINION RECOVER.
        let loses_majority = kind == Kind::Replacement && faults.iter().any(|other| other.kind == kind);
        // Two stutters of one process would add up to a stall.
        let stutters = |kind| matches!(kind, Kind::Stutter(_));
        let is_stall = stutters(kind) && faults.iter().any(|other| other.node == node && stutters(other.kind));
        if !loses_majority && !is_stall {
            faults.push(Fault { node, kind, after, lasts: random(longest * 2 / 3..longest) });
        }
    };
    if chance(12) {
        // Delays that together stay below a quarter of the timeout.
        let count = random(1..=3);
        for _ in 0..count {
            let time = cluster.shortest_lease() * random(18..25) / 100 / count;
            let kind = pick(&[Kind::Stutter(time), Kind::Network(LinkFault::Delay(time / 2), 100)]);
            add(pick(&[main, survey.leader.unwrap_or(any), any]), kind, random(Duration::ZERO..lease), lease * 4);
        }
        return faults;
    }
    if cluster.settings.has_ssd && chance(15) {
        // A planned failover during a migration that waits for the disk.
        let tag = survey.shards.iter().position(|it| *it == shard).expect("it is one of them");
        add(shard[0], Kind::SlowReads(lease * pick(&[1, 8])), Duration::ZERO, lease * 6);
        add(shard[0], Kind::Migrate(tag), lease / 4, lease);
        add(shard[shard.len() - 1], PLANNED_FAILOVER, random(lease / 4..lease), lease * 12);
        return faults;
    }
    for _ in 0..random(1..=2) {
        let node = if hits_one_node { main } else { pick(&[pick(&shard), shard[shard.len() - 1], any]) };
        add(node, Kind::random(lease), random(Duration::ZERO..lease), lease * pick(&[1, 3, 9, 9]));
    }
    if chance(if hits_one_node { 40 } else { 80 }) {
        add(main, Kind::random_end(), random(Duration::ZERO..lease * 2), lease * pick(&[1, 1, 8, 24]) / 8);
    }
    faults
}

impl Fault {
    /// Waits, injects the fault, waits, and repairs it.
    pub(super) fn inject(self, cluster: &Cluster) {
        let (member, sync_time) = (&cluster.members[self.node], cluster.settings.sync_time);
        sleep(self.after);
        tracing::info!("host {}: {:?} for {:?}", member.host.0, self.kind, self.lasts);
        self.begin(cluster, member);
        if let Kind::Stutter(time) = self.kind {
            let until = now() + self.lasts;
            while now() < until {
                // Another name than that of `Stall`, whose longer stall it would replace.
                member.server().process.stall("pinion", time);
                sleep(time + random(time / 20..time / 5));
            }
        } else {
            sleep(self.lasts);
        }
        match self.kind {
            Kind::Network(..) => kernel::heal_links(member.host),
            Kind::SlowReads(time) => {
                member.host.with(|host| host.read_time = Duration::ZERO);
                // The SSD tier has misses until the reads in flight have ended.
                sleep(if cluster.settings.has_ssd { time } else { Duration::ZERO });
            }
            Kind::SlowSyncs(_) => member.host.with(|host| host.sync_time = sync_time),
            Kind::FullDisk => member.host.with(|host| host.is_full = false),
            Kind::ClockJump(ms) => member.host.with(|host| host.wall_offset_ms -= ms),
            kind if kind.ends_process() => member.start_if_stopped(),
            _ => {}
        }
    }

    fn begin(self, cluster: &Cluster, member: &Member) {
        let (server, host, began) = (member.server(), member.host, now());
        match self.kind {
            Kind::Crash => server.kill(),
            Kind::PowerLoss => {
                server.kill();
                host.with(|host| host.lose_power());
                files(&member.directory.join(SHARED_MEMORY)).iter().for_each(|index| _ = fs::remove_file(index));
            }
            Kind::DataLoss | Kind::Replacement => {
                server.kill();
                let mut lost = files(&member.directory);
                lost.retain(|file| self.kind == Kind::Replacement || file.file_stem().is_some_and(|it| it != "nodes"));
                lost.iter().try_for_each(fs::remove_file).expect("the directory is writable");
            }
            Kind::Restart => {
                server.terminate();
                while server.process.is_alive() && now() - began < STOP_TIMEOUT.max(cluster.settings.lease * 4) {
                    sleep(Duration::from_millis(10));
                }
                server.kill();
            }
            Kind::Stall(threads) => server.process.stall(threads, self.lasts),
            Kind::Stutter(_) => {}
            Kind::Suspend => server.process.suspend_host(self.lasts),
            Kind::Network(fault, percent) => {
                let links = cluster.members.iter().flat_map(|other| [(host, other.host), (other.host, host)]);
                links
                    .filter(|(from, to)| from != to && chance(percent))
                    .for_each(|(from, to)| kernel::set_link(from, to, fault));
            }
            Kind::Reset => kernel::reset_connections(server.process),
            Kind::HungDisk => host.with(|host| host.hung_until = host.hung_until.max(began + self.lasts)),
            Kind::SlowReads(time) => host.with(|host| host.read_time = time),
            Kind::SlowSyncs(time) => host.with(|host| host.sync_time = time),
            Kind::FullDisk => host.with(|host| host.is_full = true),
            Kind::ClockJump(ms) => host.with(|host| host.wall_offset_ms += ms),
            Kind::TouchFiles => {
                let touch = |file| File::open(file)?.set_modified(UNIX_EPOCH + host.with(|host| host.wall_time()));
                files(&member.directory).iter().try_for_each(touch).expect("the files are ours");
            }
            Kind::Command(command) => _ = server.client().send(&[command]),
            Kind::Migrate(tag) => {
                let (Some(state), slot) = (member.cluster_state(), cache::slot(TAGS[tag].as_bytes())) else { return };
                if let Some(to) = state.view.nodes().iter().find(|it| it.id != state.own && !it.slots.is_empty()) {
                    server.client().send(&[&format!("PINION MOVE-SLOTS {} {slot} {slot}", to.id)]);
                }
            }
        }
    }
}
