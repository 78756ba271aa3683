//! Measures round trips of PING, a hit and a miss on one connection. The node is part of a cluster, so that the Raft
//! log can be observed.

use std::io;

use harness::clock::Nanos;
use harness::query::Query;

use super::Context;
use super::outcome::Paths;
use super::servers::Servers;
use crate::load::counters::latency_histogram;
use crate::load::report::Latency;

const SAMPLES_MAX: usize = 5000;
/// A new cluster is still appointing voters. It counts as settled once its log has not grown for this long.
const SETTLED_NS: Nanos = 2_000_000_000;

/// Measures the median of each kind of round trip.
pub fn measure(context: &Context<'_>) -> io::Result<Paths> {
    let (timer, progress) = (&context.timer, context.timer.begin("paths"));
    let nodes = usize::from(context.options.path_nodes);
    let mut servers = Servers::start(context, nodes, "")?;
    let (mut index, mut grown_ns) = (0, timer.now());
    timer.until("the cluster has settled", || {
        let latest = log_index(&mut servers)?;
        if latest != index {
            (index, grown_ns) = (latest, timer.now());
        }
        Ok(timer.now() - grown_ns > SETTLED_NS)
    })?;
    let ids: Vec<u64> = (0..context.options.rows).filter(|id| servers.owner(*id) == 0).take(SAMPLES_MAX).collect();
    let [mut pings, mut hits, mut misses] = [(); 3].map(|()| latency_histogram());
    for (at, id) in ids.iter().enumerate() {
        timer.check()?;
        for reads in [&mut misses, &mut hits] {
            let start = timer.now();
            servers.read(*id, 1)?;
            reads.saturating_record(timer.now() - start);
            // This request is not timed, because the first request after a miss competes with the work that finishes
            // the miss's query.
            servers.connections[0].text(&["PING"])?;
        }
        let start = timer.now();
        servers.connections[0].text(&["PING"])?;
        pings.saturating_record(timer.now() - start);
        progress.set(at as f64 / ids.len() as f64);
    }
    let [ping_us, hit_us, miss_us] = [pings, hits, misses].map(|times| Latency::of(&times).p50_us);
    let query_us = servers.origin_stat("query_p50_us")? as f64;
    let raft_entries = log_index(&mut servers)?.saturating_sub(index);
    Ok(Paths { nodes, samples: ids.len() as u64, ping_us, hit_us, miss_us, query_us, raft_entries })
}

fn log_index(servers: &mut Servers) -> io::Result<u64> {
    let index = servers.nodes.field("cluster_log_index").iter().filter_map(|text| text.parse().ok()).max();
    index.ok_or_else(|| io::Error::other("CLUSTER INFO has no cluster_log_index"))
}
