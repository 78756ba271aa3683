//! `cluster failover`, and the steps of syncing and promoting a replica, which `cluster replace` shares.

use std::time::Duration;

use cluster::{Deadline, FAILOVER_EXPIRY, Node, NodeId};
use status::text::{bytes, plural};

use super::Outcome;
use super::layout::{address, label, short, slots};
use super::plan::Plan;
use super::session::{CHANGE_TIMEOUT, Poll, Session};
use crate::failure::{Failure, Kind};
use crate::link::{INFO_WITH_SSD, has_ssd_tier, info_field, info_number, number_field, text_field};
use crate::nodes::loss;

/// How long the commit of a planned failover may take after `FAILOVER_EXPIRY`.
const COMMIT_TIMEOUT: Deadline = Deadline::new(4000, 200);

pub fn run(session: &mut Session<'_>, name: &str, is_forced: bool) -> Result<Outcome, Failure> {
    let named = session.layout.find(name)?.clone();
    if is_forced && named.primary.is_none() {
        // Repeating such a command after it has succeeded would promote the old primary again, with its old data.
        let command = format!(
            "pinion-ctl cluster failover {} --force",
            address(session.layout.node(best_replica(session, &named)?)?)
        );
        return Err(
            Kind::Refused.because(format!("{} is a primary, and --force needs a replica: {command}", address(&named)))
        );
    }
    let id = if named.primary.is_some() { named.id } else { best_replica(session, &named)? };
    let primary = named.primary.unwrap_or(named.id);
    session.await_verdict_on(id)?;
    if !is_forced {
        session.await_verdict_on(primary)?;
    }
    let replica = address(session.layout.node(id)?);
    if session.layout.node(id)?.primary.is_none() {
        return Ok(Outcome::Unchanged(format!("the cluster has promoted {replica} by itself.")));
    }
    if !session.agree(|session| plan(session, id, primary, is_forced))? {
        return Ok(Outcome::Planned);
    }
    let mut losses = Vec::new();
    if !is_forced {
        losses = await_sync(session, id, primary, session.consent.wait.min(session.within(CHANGE_TIMEOUT)))?;
    }
    promote(session, id, is_forced)?;
    // A user who may fail over need not be allowed to list failovers.
    let failovers = session.read(&["CLUSTER", "FAILOVERS"]).ok();
    let own = failovers.iter().flat_map(|it| it.items()).find(|it| text_field(it, "heir") == id.to_string());
    let lost = own.map(|failover| match number_field(failover, "lost-window-ms") {
        Some(0) => " No write was lost.".to_owned(),
        window_ms => format!(" It may have lost {}.", loss(window_ms)),
    });
    Ok(Outcome::done(vec![format!("{replica} is the primary.{}", lost.unwrap_or_default())], losses))
}

/// Waits until a replica has everything that its primary had written when their link came up, and its SSD items.
/// Returns a note if some of those have not arrived.
pub fn await_sync(
    session: &mut Session<'_>,
    id: NodeId,
    primary: NodeId,
    patience: Duration,
) -> Result<Vec<String>, Failure> {
    let [replica_name, primary_name] = [address(session.layout.node(id)?), address(session.layout.node(primary)?)];
    let (mut replica_link, mut primary_link, mut goal) = (session.connect(id)?, session.connect(primary)?, None);
    let mut missing = 0;
    let is_synced = session.wait(patience, |session| {
        if session.layout.node(id)?.primary != Some(primary) {
            let problem = format!("{replica_name} no longer replicates {primary_name}");
            return Err(Kind::Failed.because(format!("{problem}; run pinion-ctl cluster status")));
        }
        let (ours, theirs) = (replica_link.text(INFO_WITH_SSD)?, primary_link.text(INFO_WITH_SSD)?);
        let numbers = |name| [&ours, &theirs].map(|info| info_number(info, name));
        // The replication ID tells the link to this primary from one to an earlier primary.
        let is_linked = info_field(&ours, "master_link_status") == Some("up")
            && info_field(&ours, "master_replid") == info_field(&theirs, "master_replid");
        if !is_linked {
            let [used, expected] = numbers("used_memory").map(bytes);
            return Ok(Poll::Pending(format!("{replica_name} syncs with {primary_name}: {used} of about {expected}")));
        }
        if numbers("l2_sync_in_progress")[0] == 1 {
            // The items travel in the stream, and may still be arriving after the primary has read the last one.
            let ([_, unsent], [received, _]) = (numbers("l2_sync_left_bytes"), numbers("l2_admitted"));
            let progress = format!("{} stored, {} to go", plural(received, "item"), bytes(unsent));
            return Ok(Poll::Pending(format!("{replica_name} copies the SSD tier of {primary_name}: {progress}")));
        }
        // Each tier evicts by itself, so a difference alone is no loss.
        let dropped = if has_ssd_tier(&ours) { numbers("l2_transfer_dropped").iter().sum() } else { u64::MAX };
        missing = dropped.min(numbers("l2_keys")[1].saturating_sub(numbers("l2_keys")[0]));
        let [offset, latest]: [u64; 2] = numbers("master_repl_offset");
        Ok(match goal.get_or_insert(latest).saturating_sub(offset) {
            0 => Poll::Ready,
            behind => Poll::Pending(format!("{replica_name} catches up: {} to go", bytes(behind))),
        })
    })?;
    let note = format!("{replica_name} lacks {} of the SSD tier of {primary_name}.", plural(missing, "key"));
    is_synced.then(|| Vec::from_iter((missing > 0).then_some(note))).ok_or_else(|| {
        let problem = format!("{replica_name} has made no progress in syncing for {} s", patience.as_secs_f32());
        Kind::Failed.because(format!("{problem}, and {primary_name} stays the primary; run pinion-ctl doctor"))
    })
}

/// Makes a replica the primary of its shard.
pub fn promote(session: &mut Session<'_>, id: NodeId, is_forced: bool) -> Result<(), Failure> {
    let name = address(session.layout.node(id)?);
    session.change_on(id, if is_forced { &["CLUSTER", "FAILOVER", "FORCE"] } else { &["CLUSTER", "FAILOVER"] })?;
    let timeout = session.within(FAILOVER_EXPIRY) + session.within(COMMIT_TIMEOUT);
    let is_promoted = session.wait(timeout, |session| match session.layout.node(id)?.primary {
        Some(_) => Ok(Poll::Pending(format!("Waiting until {name} takes over"))),
        None => Ok(Poll::Ready),
    })?;
    is_promoted.then_some(()).ok_or_else(|| {
        let problem = format!("{name} has not taken over within {} s", timeout.as_secs());
        session.unfinished(&problem, "its log and that of its primary say why")
    })
}

/// The live replica that has data and has heard from the primary last.
fn best_replica(session: &Session<'_>, primary: &Node) -> Result<NodeId, Failure> {
    let lag_ms = |id| session.health(id).and_then(|node| node.lag_s).map_or(u64::MAX, |lag_s| (lag_s * 1e3) as u64);
    let replicas = session.layout.live_replicas(primary.id).map(|replica| replica.id);
    replicas.min_by_key(|id| (!session.has_data(*id), lag_ms(*id))).ok_or_else(|| {
        let hint = if primary.is_down { "start, replace or drain it" } else { "add one first" };
        Kind::Refused.because(format!("{} is a primary without a live replica; {hint}", address(primary)))
    })
}

/// True if a replica itself says that it has the data of `primary`. What other nodes say about it can be seconds old.
fn confirms_data(session: &Session<'_>, id: NodeId, primary: NodeId) -> Result<bool, Failure> {
    let cluster = session.connect(id)?.report()?.status.cluster.unwrap_or_default();
    let own = cluster.node(&id.to_string());
    Ok(own.is_some_and(|own| own.primary == Some(primary.to_string()) && own.has_data == Some(true)))
}

fn plan(session: &Session<'_>, id: NodeId, primary: NodeId, is_forced: bool) -> Result<Plan, Failure> {
    let (replica, primary) = (session.layout.node(id)?, session.layout.node(primary)?);
    let (new, old, refuse) = (address(replica), address(primary), |why: String| Err(Kind::Refused.because(why)));
    if replica.primary != Some(primary.id) {
        return refuse(format!("{new} no longer replicates {old}; run pinion-ctl cluster status"));
    } else if replica.is_down {
        return refuse(format!("{new} is down; start it, or name another replica"));
    } else if primary.is_down && !is_forced {
        let command = format!("pinion-ctl cluster failover {} --force", short(replica));
        return refuse(format!(
            "{old} is down, so it cannot hand over; to promote {new} with what it has, run {command}"
        ));
    }
    let owned = plural(slots(primary), "slot");
    let promotion = format!("Make {} the primary of {owned}, and {} its replica.", label(replica), label(primary));
    if !is_forced {
        let pause = format!("Pause the clients of {old} until {new} has every write.");
        return Ok(Plan { steps: vec![pause, promotion], ..Plan::default() });
    }
    let abandons_data = !confirms_data(session, id, primary.id)? && !primary.slots.is_empty();
    let warning = match (abandons_data, primary.is_down) {
        (true, _) => format!("{new} has not synced yet. ALL KEYS in these {owned} ARE LOST."),
        (false, true) => format!("Writes that {new} has not received from {old} are lost."),
        (false, false) => format!("Writes that {new} has not received yet are lost. Without --force, none are."),
    };
    Ok(Plan { steps: vec![promotion], warnings: vec![warning], abandons_data, ..Plan::default() })
}
