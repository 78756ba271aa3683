//! Checks the writes that were really lost against the loss windows in CLUSTER FAILOVERS.
//!
//! Invariants
//! - A planned change must lose no acknowledged write, whatever CLUSTER FAILOVERS reports.
//! - For every lost write, a failover of its primary must be reported, with a `lost-from-ms` no later than the write's
//!   acknowledgement.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use client::Value;
use harness::clock::{Clock, Nanos, nanos};
use harness::node::State;
use harness::query::shown;
use serde::{Deserialize, Serialize};

use super::history::{Findings, Loss};
use super::outcome::Fault;
use super::run::Run;

const NS_PER_MS: u64 = 1_000_000;

/// An entry of CLUSTER FAILOVERS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// The cluster's epoch.
    pub epoch: u64,
    /// The time of the failover, in Unix milliseconds.
    pub time_ms: u64,
    /// The primary that was replaced.
    #[serde(rename = "master")]
    pub primary: SocketAddr,
    /// The reason for the failover: planned, forced, silent or restarted.
    pub cause: String,
    /// Writes acknowledged from this Unix time on may have been lost. `None` means that none were, and 0 that any may
    /// have been.
    pub lost_from_ms: Option<u64>,
}

/// Checks the writes lost since the last call against the server's reports, and records in `fault` the failovers
/// reported since the time `began`.
pub fn audit(run: &mut Run<'_>, is_planned: bool, began: Nanos, fault: &mut Fault) -> io::Result<()> {
    let losses = std::mem::take(&mut run.history.losses);
    let (mut failovers, origin) = (fetch_reports(run)?, unix_origin(run.traffic.clock));
    let windows = losses
        .iter()
        .filter_map(|loss| check_loss(loss, is_planned, failovers.as_deref(), origin, &mut run.history.findings));
    fault.lost_window_ms = windows.max();
    if let Some(failovers) = &mut failovers {
        failovers.retain(|failover| failover.time_ms >= (origin + began) / NS_PER_MS);
    }
    fault.failovers = failovers;
    Ok(())
}

/// Records a violation in `findings` if `loss` happened in a planned change or outside the reported loss window.
/// Returns the milliseconds from the first lost write's acknowledgement to the reported failover.
fn check_loss(
    loss: &Loss,
    is_planned: bool,
    failovers: Option<&[Failover]>,
    origin: Nanos,
    findings: &mut Findings,
) -> Option<u64> {
    let Loss { key, terms, acknowledged_at } = loss;
    let (primary, count) = (terms[0].node, acknowledged_at.len() as u64);
    if is_planned {
        findings.lost_planned += count;
        findings
            .report_violation(format!("a planned change lost {count} writes of {key} that {primary} had acknowledged"));
    }
    let failovers = failovers?;
    let ends = terms.iter().filter_map(|term| {
        let later = failovers.iter().filter(|failover| failover.primary == term.node && failover.epoch >= term.epoch);
        later.min_by_key(|failover| failover.epoch)
    });
    let widest = ends.min_by_key(|failover| failover.lost_from_ms.unwrap_or(u64::MAX));
    let from_ms = widest.and_then(|failover| failover.lost_from_ms);
    let unix_ms = |at: Nanos| (origin + at) / NS_PER_MS;
    let first_ms = unix_ms(acknowledged_at[0]);
    let early = acknowledged_at.iter().filter(|at| from_ms.is_none_or(|from_ms| unix_ms(**at) < from_ms)).count();
    if early > 0 && !is_planned {
        let reported = match (widest, from_ms) {
            (None, _) => "no failover".to_owned(),
            (Some(_), None) => "no loss".to_owned(),
            (Some(_), Some(from_ms)) => format!("losses from {from_ms} on"),
        };
        findings.lost_unreported += early as u64;
        findings.report_violation(format!(
            "{primary} lost a write of {key} acknowledged at {first_ms}; the report has {reported}"
        ));
    }
    widest.map(|failover| failover.time_ms.saturating_sub(first_ms))
}

/// Merges CLUSTER FAILOVERS from all nodes, since any one node may lag. `None` if the server lacks the command.
fn fetch_reports(run: &Run<'_>) -> io::Result<Option<Vec<Failover>>> {
    let mut all = Vec::new();
    for node in run.nodes.all.iter().filter(|node| node.state() == State::Running) {
        let reply = node.connect().and_then(|mut connection| {
            connection.send(["CLUSTER", "FAILOVERS"]);
            Ok(connection.receive()?)
        });
        let reply = reply.and_then(|reply| parse(&reply, &run.addresses));
        let reply = reply.map_err(|error| io::Error::other(format!("CLUSTER FAILOVERS of {}: {error}", node.address)));
        let Some(mut failovers) = reply? else { return Ok(None) };
        failovers.retain(|failover| !all.contains(failover));
        all.extend(failovers);
    }
    Ok(Some(all))
}

fn parse(reply: &Value, addresses: &HashMap<String, SocketAddr>) -> io::Result<Option<Vec<Failover>>> {
    let entry = |entry| parse_entry(entry, addresses).ok_or_else(|| io::Error::other(format!("bad entry {entry:?}")));
    match reply {
        Value::Array(entries) => entries.iter().map(entry).collect::<io::Result<_>>().map(Some),
        Value::Error(text) if text.to_ascii_lowercase().starts_with(b"err unknown") => Ok(None),
        Value::Error(text) => Err(io::Error::other(shown(text))),
        other => Err(io::Error::other(format!("{other:?} is not an array"))),
    }
}

fn parse_entry(entry: &Value, addresses: &HashMap<String, SocketAddr>) -> Option<Failover> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let number = |value: &Value| u64::try_from(value.as_integer()?).ok();
    let field =
        |name: &str| entry.items().as_chunks::<2>().0.iter().find(|pair| pair[0].as_str() == Some(name))?.last();
    Some(Failover {
        epoch: number(field("epoch")?)?,
        time_ms: number(field("time-ms")?)?,
        primary: *addresses.get(&text(field("master")?)?)?,
        cause: text(field("cause")?)?,
        lost_from_ms: match field("lost-from-ms")? {
            Value::Null => None,
            time => Some(number(time)?),
        },
    })
}

/// The Unix time at which `clock` read zero. The result can only be slightly too late, which moves writes into the
/// reported loss window and so never causes a false violation.
#[allow(clippy::disallowed_methods, reason = "the server reports wall-clock times")]
fn unix_origin(clock: Clock) -> Nanos {
    let now = clock.now();
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, nanos).saturating_sub(now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::history::Term;

    fn node(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn failover(port: u16, epoch: u64, lost_from_ms: Option<u64>) -> Failover {
        Failover { epoch, time_ms: 2000, primary: node(port), cause: "silent".to_owned(), lost_from_ms }
    }

    /// Checks a loss of two writes, acknowledged at 1010 and 1020 ms by node 1, which has been primary since epoch 5.
    /// `expected` is [lost_planned, lost_unreported].
    #[track_caller]
    fn check(is_planned: bool, failovers: Option<&[Failover]>, expected: [u64; 2]) -> Option<u64> {
        let loss = Loss {
            key: "k".to_owned(),
            terms: vec![Term { epoch: 5, node: node(1) }],
            acknowledged_at: vec![10 * NS_PER_MS, 20 * NS_PER_MS],
        };
        let mut findings = Findings::default();
        let window_ms = check_loss(&loss, is_planned, failovers, 1000 * NS_PER_MS, &mut findings);
        assert_eq!([findings.lost_planned, findings.lost_unreported], expected);
        assert_eq!(findings.descriptions.is_empty(), findings.violations() == 0, "each violation is described");
        window_ms
    }

    #[test]
    fn a_lost_write_from_before_the_reported_window_is_a_violation() {
        for (from_ms, unreported) in [(Some(0), 0), (Some(1010), 0), (Some(1011), 1), (Some(1021), 2), (None, 2)] {
            assert_eq!(check(false, Some(&[failover(1, 6, from_ms)]), [0, unreported]), Some(990));
        }
    }

    #[test]
    fn the_report_of_another_failover_excuses_nothing() {
        check(false, Some(&[]), [0, 2]);
        check(false, Some(&[failover(2, 6, Some(0)), failover(1, 4, Some(0))]), [0, 2]);
        check(false, Some(&[failover(1, 9, Some(0)), failover(1, 6, None)]), [0, 2]);
    }

    #[test]
    fn a_planned_change_may_lose_nothing_whatever_is_reported() {
        check(true, None, [2, 0]);
        check(true, Some(&[failover(1, 6, Some(0))]), [2, 0]);
    }

    #[test]
    fn only_a_server_without_the_command_is_not_checked() {
        assert_eq!(parse(&Value::Error("ERR unknown subcommand 'FAILOVERS'".into()), &HashMap::new()).unwrap(), None);
        assert!(parse(&Value::Error("CLUSTERDOWN".into()), &HashMap::new()).is_err());
        check(false, None, [0, 0]);
    }

    #[test]
    fn an_entry_may_have_more_fields_but_not_fewer() {
        use Value::{Array, Bulk, Integer, Null};
        let read = |skipped: usize, from: Value| {
            let fields = [
                ("more", Null),
                ("lost-from-ms", from),
                ("epoch", Integer(6)),
                ("time-ms", Integer(2000)),
                ("master", Bulk("a".into())),
                ("cause", Bulk("silent".into())),
            ];
            let flat = fields.into_iter().skip(skipped).flat_map(|(name, value)| [Bulk(name.into()), value]);
            parse_entry(&Array(flat.collect()), &HashMap::from([("a".to_owned(), node(1))]))
        };
        assert_eq!(read(0, Null), Some(failover(1, 6, None)));
        assert_eq!(read(1, Integer(7)), Some(failover(1, 6, Some(7))));
        assert_eq!([read(2, Null), read(0, Integer(-1))], [None, None]);
    }
}
