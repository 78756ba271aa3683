//! Random faults and operations on a cluster whose settings the seed chooses.
//!
//! ```text
//!   healthy --> clients write --> up to three faults overlap --> all are repaired --> healthy --> checks --> again
//! ```

mod checks;
mod clients;
mod faults;
mod nodes;

use std::rc::Rc;
use std::time::Duration;

pub use self::checks::{Finding, Property};
use self::clients::Clients;
pub use self::faults::{Fault, Kind};
pub use self::nodes::{Cluster, Settings};
use crate::kernel::{ProcessId, await_sole_owner, now, sleep, spawn};

/// No episode starts after this time. With a node timeout of 60 s, one episode costs as much as ten usual seeds.
const LAST_START: Duration = Duration::from_secs(120);

/// Runs one episode on a healthy cluster, and returns what went wrong.
pub fn episode(cluster: &Rc<Cluster>, faults: &[Fault]) -> Vec<Finding> {
    let (before, clients, running) = (cluster.survey(), Clients::start(cluster), Rc::new(()));
    let log_lengths = Vec::from_iter((0..cluster.members.len()).map(|node| cluster.server(node).log().len()));
    sleep(cluster.settings.lease / 2);
    let began_ms = ProcessId::current().host().with(|host| host.wall_time().as_millis() as u64);
    for &fault in faults {
        let (cluster, running) = (Rc::clone(cluster), Rc::clone(&running));
        spawn(move || _ = (fault.inject(&cluster), running));
    }
    await_sole_owner(&running);
    let recovered = cluster.recover(cluster.settings.lease);
    let history = clients.stop();
    let recovered = recovered.and_then(|()| cluster.recover(Duration::ZERO));
    checks::Episode { cluster, faults, before, log_lengths, began_ms, history }.check(recovered)
}

/// Runs up to `episode_count` random episodes on a random cluster.
pub fn run(episode_count: usize) -> Vec<Finding> {
    let (cluster, mut findings) = (Cluster::form(Settings::random()), Vec::<Finding>::new());
    for _ in 0..episode_count {
        findings.extend(episode(&cluster, &faults::plan(&cluster)));
        if now() > LAST_START || findings.iter().any(|finding| finding.property == Property::Recovers) {
            break;
        }
    }
    findings
}
