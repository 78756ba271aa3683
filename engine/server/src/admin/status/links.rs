//! The status of the links to other servers: the primary, the replicas and the origins.

use std::collections::{BTreeMap, VecDeque};

use cache::{Now, Origins, ReplicaStats};
use status::{Origin, PrimaryLink, ReplicaLink, Replication};

use super::rates::{LONG_US, SHORT_US, Window};
use crate::admin::process::Process;

/// A replica acknowledges once a second, so this much silence is no lag.
const ACK_EVERY_MS: u64 = 1000;
/// A primary is silent once its ping is this late.
const PING_LATE_S: u64 = 2;
/// The offsets that are remembered. Beyond that, every other one is dropped, so a long lag is less exact.
const OFFSETS_MAX: usize = 256;

/// An origin with enough queries is judged by this period, or earlier fast ones would hide a slowdown.
const RECENT_US: u64 = 2_500_000;
const RECENT_QUERIES_MIN: u64 = 4;

/// What is needed from earlier samples.
#[derive(Default)]
pub(super) struct Links {
    /// Offsets of the own stream that some replica has not acknowledged, each with the time when it was first seen.
    offsets: VecDeque<(u64, u64)>,
    stream_id: String,
    /// When the link to the primary was first seen not to be up.
    down_since_us: Option<u64>,
    /// By origin: its queries, slow queries, timeouts and query time.
    origins: BTreeMap<String, Window<6>>,
}

impl Links {
    pub fn replication(&mut self, process: &Process, now: Now) -> Replication {
        let (feed, link) = (process.primary_role.stats(), process.replica_role.stats());
        // The primary's period is unknown, and is usually the same.
        let ping_s = process.live.settings().repl_ping_replica_period.as_secs();
        let silent_s = Some(now.unix_ms.saturating_sub(link.heard_ms) / 1000).filter(|it| *it > ping_s + PING_LATE_S);
        if self.stream_id != feed.id {
            (self.stream_id, self.offsets) = (feed.id, VecDeque::new());
        }
        let is_down = link.primary.is_some() && !link.is_connected;
        self.down_since_us = is_down.then(|| self.down_since_us.unwrap_or(now.mono_us));
        let primary = link.primary.map(|primary| PrimaryLink {
            address: address(&primary.host, primary.port),
            state: match (link.is_connected, &link.apply_error, link.is_awaiting_sync) {
                (true, ..) if silent_s.is_some() => "silent",
                (true, ..) => "up",
                (false, Some(_), _) => "stopped",
                (false, None, _) if link.unsupported.is_some() => "stopped",
                (false, None, true) => "syncing",
                (false, None, false) => "down",
            }
            .to_owned(),
            down_s: self.down_since_us.map_or(silent_s.unwrap_or(0), |since_us| (now.mono_us - since_us) / 1_000_000),
            unsupported: link.unsupported.clone(),
        });
        Replication { primary, replicas: self.replicas(feed.offset, &feed.replicas, now) }
    }

    fn replicas(&mut self, offset: u64, replicas: &[ReplicaStats], now: Now) -> Vec<ReplicaLink> {
        // A replica that has never acknowledged is loading its snapshot, or is a tool that only reads the stream.
        let is_streaming = |replica: &ReplicaStats| replica.state == "online" && replica.has_acknowledged;
        let oldest = replicas.iter().filter(|it| is_streaming(it)).map(|it| it.offset).min().unwrap_or(offset);
        if self.offsets.back().is_none_or(|(last, _)| *last < offset) {
            self.offsets.push_back((offset, now.mono_us));
        }
        self.offsets.retain(|(offset, _)| *offset > oldest);
        if self.offsets.len() > OFFSETS_MAX {
            self.offsets = self.offsets.iter().copied().step_by(2).collect();
        }
        let describe = |replica: &ReplicaStats| {
            let unacknowledged = self.offsets.iter().find(|(offset, _)| *offset > replica.offset);
            let age_ms = unacknowledged.map_or(0, |(_, seen_us)| (now.mono_us - seen_us) / 1000);
            let overdue_ms = now.unix_ms.saturating_sub(replica.heard_ms + ACK_EVERY_MS);
            let (lag_bytes, lag_ms) = match is_streaming(replica) {
                true => (offset.saturating_sub(replica.offset), age_ms.max(overdue_ms)),
                false => (0, 0),
            };
            let (address, state) = (address(&replica.host, replica.port), replica.state.to_owned());
            ReplicaLink { address, state, lag_bytes, lag_s: lag_ms as f64 / 1000.0 }
        };
        replicas.iter().map(describe).collect()
    }

    pub fn origins(&mut self, origins: &Origins, now: Now) -> Vec<Origin> {
        let sources = origins.sources();
        self.origins.retain(|name, _| sources.iter().any(|source| source.name() == name));
        let described = sources.iter().map(|source| {
            let (name, stats) = (source.name().to_owned(), source.stats(now.unix_ms));
            let stat = |wanted| stats.iter().find(|(name, _)| *name == wanted).map_or(0, |(_, value)| *value);
            let window = self.origins.entry(name.clone()).or_default();
            let names = ["queries", "slow_queries", "timeouts", "query_us", "oversized_fills", "oversized_refusals"];
            window.add(names.map(stat), now.mono_us);
            let [.., fills, refusals] = window.sum(LONG_US, now.mono_us);
            let oversized = fills + refusals;
            let recent =
                Some(window.sum(RECENT_US, now.mono_us)).filter(|[queries, ..]| *queries >= RECENT_QUERIES_MIN);
            let [queries, slow_queries, timeouts, query_us, ..] =
                recent.unwrap_or_else(|| window.sum(SHORT_US, now.mono_us));
            let query_ms = query_us.checked_div(queries).map(|us| us as f64 / 1000.0);
            let (is_failing, is_behind) = (stat("failing") > 0, stat("behind") > 0);
            let has_second_writer = stat("second_writer") > 0;
            Origin {
                name,
                queries,
                slow_queries,
                timeouts,
                query_ms,
                is_failing,
                is_behind,
                oversized,
                has_second_writer,
            }
        });
        described.collect()
    }
}

/// `host:port`. A host name can come from a client.
pub(super) fn address(host: &str, port: u16) -> String {
    format!("{}:{port}", status::text::printable(host.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag at each second, given the primary's offset and the one that the replica acknowledges then.
    fn lags(offsets: &[(u64, Option<u64>)]) -> Vec<f64> {
        let (mut links, mut replica) =
            (Links::default(), ReplicaStats { state: "online", has_acknowledged: true, ..ReplicaStats::default() });
        let lag = |(second, &(offset, acknowledged)): (u64, &(u64, Option<u64>))| {
            let now = Now { mono_us: second * 1_000_000, unix_ms: second * 1000 };
            if let Some(acknowledged) = acknowledged {
                (replica.offset, replica.heard_ms) = (acknowledged, now.unix_ms);
            }
            links.replicas(offset, std::slice::from_ref(&replica), now)[0].lag_s
        };
        (1..).zip(offsets).map(lag).collect()
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_unacknowledged_write() {
        assert_eq!(lags(&[(10, Some(10)), (10, Some(10)), (20, Some(10)), (20, Some(20))]), [0.0; 4]);
        assert_eq!(lags(&[(20, Some(5)), (30, Some(9)), (40, Some(19)), (50, Some(31))]), [0.0, 1.0, 2.0, 1.0]);
        assert_eq!(lags(&[(10, Some(10)), (10, None), (10, None), (10, None)]), [0.0, 0.0, 1.0, 2.0]);
    }
}
