//! Unplanned faults: nodes are killed or paused, or their connections are cut or delayed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use harness::clock::{Nanos, nanos};
use harness::cluster::map::Member;
use harness::cluster::shards::shard_of;
use harness::cluster::zone_of;
use harness::process::Signal;
use harness::proxy::{self, Links, Proxy};

use super::history::{Event, KeyId};
use super::outcome::Fault;
use super::run::Run;
use super::stale_client::StaleClient;

/// The number of clients that query a replaced primary while it is isolated. As many more query it once it is back.
const STALE_CLIENTS: usize = 30;
/// A failover in progress may still complete this long after the connections are restored.
const LATE_FAILOVER: Duration = Duration::from_secs(1);

/// How a primary is kept from the other nodes.
#[derive(Clone, Copy)]
pub enum Isolation {
    Pause,
    Cut,
    CutOutgoing,
    CutIncoming,
    Delay(Nanos),
}

/// Kills a primary.
pub fn kill_primary(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    let primary = run.member(is_primary)?;
    kill(run, &[primary], fault)
}

/// Kills the Raft leader and a primary that can fail over without it; two primaries if the leader is unknown.
pub fn kill_with_leader(run: &mut Run<'_>, leader: Option<SocketAddr>, fault: &mut Fault) -> io::Result<()> {
    let first = run.member(|member| leader.map_or(is_primary(member), |leader| member.address == leader))?;
    let has_more_replicas = run.nodes.launch.group_size > 2;
    let keeps_successor = |primary: &Member| has_more_replicas || first.primary.as_ref() != Some(&primary.id);
    // No other primary exists if the leader is the only one.
    let second = run.member(|member| is_primary(member) && member.id != first.id && keeps_successor(member)).ok();
    kill(run, &second.into_iter().chain([first]).collect::<Vec<Member>>(), fault)
}

/// Kills all nodes of a zone that has a primary.
pub fn kill_zone(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    let (primary, mut victims) = (run.member(is_primary)?, run.members());
    let launch = &run.nodes.launch;
    let zone =
        |member: &Member| Some(zone_of(run.nodes.at(member.address).ok()?, launch.group_size, launch.zone_count?));
    victims.retain(|member| zone(member) == zone(&primary));
    kill(run, &victims, fault)
}

/// Cuts a primary's outgoing connections, or on alternate calls its incoming ones.
pub fn cut_one_way(run: &mut Run<'_>, hold: Nanos, fault: &mut Fault) -> io::Result<()> {
    let count = run.faults.iter().filter(|earlier| earlier.kind.starts_with(&fault.kind)).count();
    let (how, way) = [(Isolation::CutOutgoing, " (outgoing)"), (Isolation::CutIncoming, " (incoming)")][count % 2];
    fault.kind.push_str(way);
    isolate(run, how, hold, fault)
}

/// Isolates a primary for a while. A pause or a full cut lasts until the primary is replaced; after the other faults it
/// may still be the primary.
pub fn isolate(run: &mut Run<'_>, how: Isolation, hold: Nanos, fault: &mut Fault) -> io::Result<()> {
    let primary = run.member(is_primary)?;
    let (at, end) = (run.nodes.at(primary.address)?, run.traffic.clock.now() + hold);
    let pid = run.nodes.all[at].pid().unwrap_or_default();
    let inject = |links, fault| run.nodes.proxy.iter().for_each(|proxy| proxy.inject(links, fault));
    match how {
        Isolation::Pause => run.nodes.all[at].signal(Signal::STOP)?,
        Isolation::Cut => inject(Links::Of(at, pid), proxy::Fault::Cut),
        Isolation::CutOutgoing => inject(Links::From(pid), proxy::Fault::Cut),
        Isolation::CutIncoming => inject(Links::To(at), proxy::Fault::Cut),
        Isolation::Delay(delay) => inject(Links::Of(at, pid), proxy::Fault::Delay(delay)),
    }
    if matches!(how, Isolation::Pause | Isolation::Cut) {
        run.await_successor(&primary)?;
    }
    while run.successor(&primary).is_none() && run.traffic.clock.now() < end {
        run.idle()?;
    }
    if run.successor(&primary).is_some() {
        run.await_writes()?;
        wake(run, &primary, end)?;
    } else {
        run.nodes.proxy.iter().for_each(Proxy::repair);
        run.wait_until_time(end + nanos(LATE_FAILOVER))?;
    }
    run.take_gaps(&run.shards_of(primary.each_slot()), fault)?;
    fault.masters.push(primary.address.port());
    fault.successors.extend(run.successor(&primary).map(|successor| successor.port()));
    Ok(())
}

fn is_primary(member: &Member) -> bool {
    !member.slots.is_empty()
}

fn kill(run: &mut Run<'_>, victims: &[Member], fault: &mut Fault) -> io::Result<()> {
    let numbers = victims.iter().map(|victim| run.nodes.at(victim.address)).collect::<io::Result<Vec<usize>>>()?;
    // Signal all victims before waiting for any.
    numbers.iter().try_for_each(|at| run.nodes.all[*at].signal(Signal::KILL))?;
    numbers.iter().for_each(|at| run.nodes.all[*at].kill());
    for victim in victims {
        if is_primary(victim) {
            fault.masters.push(victim.address.port());
            fault.successors.push(run.await_successor(victim)?.port());
        } else {
            fault.replicas.push(victim.address.port());
        }
    }
    run.take_gaps(&run.shards_of(victims.iter().flat_map(Member::each_slot)), fault).map(drop)
}

/// Ends the isolation of a replaced primary. Sends it requests just before and just after, to check that it serves
/// none.
fn wake(run: &mut Run<'_>, primary: &Member, end: Nanos) -> io::Result<()> {
    let traffic = run.traffic;
    let mut known = run.history.keys();
    known.retain(|(_, name)| primary.slots.iter().any(|slots| slots.contains(&client::key_slot(name.as_bytes()))));
    known.truncate(STALE_CLIENTS);
    let ask = |(other, name): &(KeyId, String)| {
        let (own, own_name) = traffic.open_key(name);
        traffic.shared().events.push(Event::Abandoned(own));
        let shard = shard_of(client::key_slot(name.as_bytes()), traffic.shard_count);
        StaleClient::send(traffic, shard, primary.address, [(own, &own_name), (*other, name)])
    };
    let asleep = known.iter().map(ask).collect::<io::Result<Vec<StaleClient<'_>>>>()?;
    run.wait_until_time(end)?;
    run.nodes.proxy.iter().for_each(Proxy::repair);
    let at = run.nodes.at(primary.address)?;
    run.nodes.all[at].signal(Signal::CONT)?;
    asleep.into_iter().for_each(StaleClient::receive_replies);
    for key in &known {
        // A refused connection is unexpected, but not a violation.
        ask(key)?.receive_replies();
        run.idle()?;
    }
    Ok(())
}
