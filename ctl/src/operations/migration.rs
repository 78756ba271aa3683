//! Follows slot migrations to their end.
//!
//! The owners of the slots decide about success. The nodes' reports on their migrations are up to 3 s old and list
//! earlier ones too, so they only explain a failure.

use std::time::Instant;

use client::Value;
use cluster::Deadline;
use status::text::{count, plural};

use super::layout::address;
use super::plan::{Plan, Transfer};
use super::session::{Poll, Session};
use crate::failure::{Failure, Kind};
use crate::link::{info_field, text_field};
use crate::style::bar;

/// If no node has reported a migration for this long, and no slot has moved, none is running.
const SILENCE_MAX: Deadline = Deadline::new(5000, 100);
const CANCEL_HINT: &str = "CLUSTER CANCELSLOTMIGRATIONS stops it";

/// Waits for migrations that have been started earlier, because the cluster accepts one plan at a time.
pub fn await_idle(session: &mut Session<'_>) -> Result<(), Failure> {
    // The reports of a migration that has just ended take a moment to clear.
    let (started, is_dry_run) = (Instant::now(), session.consent.dry_run);
    let busy =
        || Kind::Refused.because(format!("an earlier migration is still running; wait for it, or {CANCEL_HINT}"));
    let is_idle = session.wait(session.consent.wait, |session| match slots_to_move(session)? {
        0 => Ok(Poll::Ready),
        _ if is_dry_run && started.elapsed() > session.within(SILENCE_MAX) => Err(busy()),
        slots => Ok(Poll::Pending(format!("Waiting for an earlier migration of {}", plural(slots, "slot")))),
    })?;
    if is_idle { session.refresh() } else { Err(busy()) }
}

/// Shows the progress of a plan's moves, and fails if they stop.
pub fn follow(session: &mut Session<'_>, plan: &Plan) -> Result<(), Failure> {
    let total = plan.slot_count();
    let (mut left, mut active_at) = (total, Instant::now());
    let has_ended = session.wait(session.consent.wait, |session| {
        let open: Vec<&Transfer> = plan.moves.iter().filter(|it| it.remaining(&session.layout) > 0).collect();
        let before = std::mem::replace(&mut left, open.iter().map(|it| it.remaining(&session.layout)).sum());
        if left == 0 {
            return Ok(Poll::Ready);
        }
        if left != before || slots_to_move(session)? > 0 {
            active_at = Instant::now();
        }
        let reports = session.read(&["CLUSTER", "GETSLOTMIGRATIONS"])?;
        if active_at.elapsed() > session.within(SILENCE_MAX) {
            let (cause, left) = (cause(session, open[0], &reports), count(left));
            return Err(Kind::Failed.because(format!(
                "{left} of {} did not move: {cause}; repeat the command to continue from here",
                plural(total, "slot")
            )));
        }
        let running = reports.items().iter().filter(|report| text_field(report, "state") == "running");
        let error = running.map(|report| text_field(report, "message")).find(|error| !error.is_empty());
        let retry = error.map(|error| format!(", retrying: {error}")).unwrap_or_default();
        let (moved, bar) = (count(total - left), bar((total - left) as f64 / total as f64, 20));
        Ok(Poll::Pending(format!("{bar} {moved} of {} moved{retry}", plural(total, "slot"))))
    })?;
    has_ended.then_some(()).ok_or_else(|| {
        let (seconds, left) = (session.consent.wait.as_secs_f32(), plural(left, "slot"));
        Kind::Failed.because(format!(
            "no progress for {seconds} s with {left} left; the cluster keeps trying until {CANCEL_HINT}"
        ))
    })
}

fn slots_to_move(session: &mut Session<'_>) -> Result<u64, Failure> {
    let info = session.read_text(&["CLUSTER", "INFO"])?;
    Ok(info_field(&info, "cluster_slots_to_move").and_then(|slots| slots.parse().ok()).unwrap_or(0))
}

/// Why a transfer has stopped.
fn cause(session: &Session<'_>, transfer: &Transfer, reports: &Value) -> String {
    let [from, to] = [transfer.from, Some(transfer.to)].map(|id| session.layout.view.node(id?));
    for node in [from, to].into_iter().flatten() {
        if node.is_down {
            return format!("{} is down", address(node));
        } else if let Some(primary) = node.primary.and_then(|id| session.layout.view.node(id)) {
            let (new, old) = (address(primary), address(node));
            return format!("{new} has taken over from {old} (if the command names the old primary, name the new one)");
        }
    }
    let (Some(from), Some(to)) = (from, to) else { return "the layout has changed".to_owned() };
    let is_between = |report: &&Value| {
        [("source_node", from), ("target_node", to)]
            .iter()
            .all(|(name, it)| text_field(report, name) == it.id.to_string())
    };
    let migration = format!("the migration from {} to {}", address(from), address(to));
    // A node lists its newest migration first.
    match reports.items().iter().find(is_between).map(|it| (text_field(it, "state"), text_field(it, "message"))) {
        Some((state, error)) if state == "failed" => format!("{migration} failed ({error})"),
        Some((state, _)) if state == "cancelled" => format!("{migration} was cancelled"),
        Some(_) | None => format!("{migration} is not running, and the log of its source may say why"),
    }
}
