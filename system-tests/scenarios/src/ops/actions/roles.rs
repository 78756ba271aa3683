//! Actions that make a replica the primary.

use harness::check::{Check, Outcome};

use super::replication;
use super::restart::{self, Stop};
use crate::ops::concurrent::DISCONNECTED;
use crate::ops::durability::Durability;
use crate::ops::history::{Promise, Version};
use crate::ops::run::Run;
use crate::ops::settings::Product;

/// FAILOVER to a replica, which must lose no write.
pub fn failover(run: &mut Run) -> Outcome {
    run.sync()?;
    let target = run.any_replica();
    run.note(format!("FAILOVER from node {} to node {target}", run.primary));
    run.write(20)?;
    run.clients.allow_errors(&["READONLY", "LOADING"]);
    let address = run.host.addresses(target)[0];
    run.primary().call(&["FAILOVER", "TO", &address.ip().to_string(), &address.port().to_string()])?;
    let is_over = run.host.wait_until(|| {
        let fields = run.primary().info("replication")?;
        Ok(fields.text("master_failover_state") == "no-failover" && fields.text("role") == "slave")
    })?;
    if !is_over {
        return Err(run.primary().violation(Check::FailoverLostData, "does not complete the failover"));
    }
    take_over(run, target, run.acknowledged)?;
    run.replicas().into_iter().try_for_each(|number| follow(run, number))
}

/// Kills the primary and promotes a replica. The old primary returns as a replica, and must drop what only it had.
pub fn promote(run: &mut Run) -> Outcome {
    run.sync()?;
    let (old, target, floor) = (run.primary, run.any_replica(), run.acknowledged);
    run.write(20)?;
    run.clients.allow_errors(&[DISCONNECTED]);
    run.clients.allow_loss();
    restart::stop(run, old, Stop::Sigkill)?;
    replication::reset_links(run)?;
    run.note(format_args!("REPLICAOF NO ONE on node {target}"));
    make_primary(run, target)?;
    run.host.repair();
    take_over(run, target, floor)?;
    for number in run.replicas().into_iter().filter(|number| *number != old) {
        follow(run, number)?;
    }
    run.nodes[old].primary = Some(target);
    restart::start(run, old)
}

/// Points a running node to the current primary, through the proxy.
pub fn follow(run: &mut Run, number: usize) -> Outcome {
    let [host, port] = run.host.proxy(run.primary);
    run.nodes[number].primary = Some(run.primary);
    run.nodes[number].call(&["REPLICAOF", &host, &port]).map(drop)
}

/// REPLICAOF NO ONE; waits until the node serves data.
pub fn make_primary(run: &mut Run, number: usize) -> Outcome {
    let node = &mut run.nodes[number];
    node.call(&["REPLICAOF", "NO", "ONE"])?;
    let serves = run.host.wait_until(|| Ok(node.ask(&["DBSIZE"])?.error().is_none()))?;
    if serves { Ok(()) } else { Err(node.violation(Check::Unresponsive, "serves no data after its promotion")) }
}

/// Continues with `target` as the primary; it must hold every write up to `floor`.
fn take_over(run: &mut Run, target: usize, floor: Version) -> Outcome {
    (run.primary, run.has_failed_over, run.durability) = (target, true, Durability::default());
    run.primary().primary = None;
    *run.clients.target.pause() = run.host.addresses(target);
    run.scope.flags = false;
    run.scope.field_ttls &= run.nodes[target].settings.product != Product::Redis7;
    let found = run.verify(target, Promise::since(floor), Check::FailoverLostData)?;
    run.adopt(found);
    Ok(())
}
