//! What a plan does about the delays that `pinion-tune jitter` has measured.

use std::collections::BTreeSet;

use crate::facts::HostLimits;
use crate::jitter::{IDLE_EXIT_US_MAX, PRIORITY};
use crate::plan::cores::{self, Interrupts, Roles};
use crate::plan::irqs::Cards;
use crate::plan::{Options, Proposal};
use crate::{cpus, probe};

const BUSY_POLL_US: i64 = 50;
const BUSY_POLL_KERNEL_MIN: (u32, u32) = (6, 9);

/// Adds the settings that the measurements call for.
pub(super) fn propose(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let Some(jitter) = &options.jitter else { return };
    let (mut lines, mut noisy) = (Vec::new(), jitter.noisy_cpus());
    let used: BTreeSet<usize> = roles.loops.iter().map(|(cpu, _)| *cpu).collect();
    noisy.retain(|cpu| !used.contains(cpu));
    if !noisy.is_empty() {
        let line = format!("CPUs {} have no event loop: threads wake far later there.", cpus::shown(&noisy));
        proposal.head.push(line.clone());
        lines.push(line);
    }
    // A quota does not apply to real-time threads, so they would take more than the host has granted.
    let gain = jitter.gain_of_priority().filter(|_| facts.limits.cpu_quota.is_none());
    if let Some([normal_us, realtime_us]) = gain {
        let reason = format!(
            "Other threads delay a wake-up by {normal_us} µs at p99.9, and by {realtime_us} µs with this priority."
        );
        proposal.set("realtime-priority", i64::from(PRIORITY), &reason);
        lines.push(format!("{reason} (realtime-priority = {PRIORITY})"));
    }
    if let Some(us) = jitter.cost_of_idle_states().filter(|_| !cores::is_shared(facts)) {
        let reason = format!("A wake-up takes {us} µs. Avoiding deep idle states shortens that, and costs power.");
        proposal.plan.host.idle_exit_us = Some(IDLE_EXIT_US_MAX);
        proposal.reason("host.idle-exit-us", reason);
    }
    // With dedicated interrupt cores, every event loop would poll the same queues.
    let has_queues =
        Cards::of(facts, options).queue_count() >= roles.loops.len() && roles.interrupts == Interrupts::Shared;
    let is_supported = facts.kernel.as_deref().and_then(probe::version).is_some_and(|it| it >= BUSY_POLL_KERNEL_MIN);
    if has_queues && is_supported && gain.is_none() {
        let reason = "Polls the network card before sleeping, which saves an interrupt and a wake-up per request.";
        proposal.set("busy-poll-us", BUSY_POLL_US, reason);
        proposal.set("spin-us", 0, "The kernel polls instead.");
        lines.push(format!("{reason} (busy-poll-us = {BUSY_POLL_US})"));
    }
    let text = if lines.is_empty() {
        "The measured delays call for no change to the server.".to_owned()
    } else {
        lines.join("\n")
    };
    proposal.tell("Jitter", text);
}
