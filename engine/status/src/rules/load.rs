//! Rules about capacity: memory, cores and connections.

use super::found;
use crate::Severity::{Critical, Notice, Warning};
use crate::text::{bytes, count, plural};
use crate::{Problem, Status};

/// Writes are refused from about 90 % of the effective limit on; the rest is a reserve.
const FULL_SHARE: f64 = 0.85;
/// The resident size normally stays below this share of `maxmemory`.
const RESIDENT_SHARE_MAX: f64 = 1.02;
/// A key is hot from this request rate on, if it also has this share of all requests.
const HOT_REQUESTS_MIN: u64 = 5000;
const HOT_SHARE_MIN: f64 = 0.25;
/// The mean load from which more cores would help.
const BUSY_LOAD: f64 = 0.7;
/// The load is uneven if one core is above the first value and the mean of the others is below the second.
const UNEVEN_LOADS: [f64; 2] = [0.8, 0.3];
/// An index that is sized right also displaces a few items.
const DROPPED_SHARE_MAX: f64 = 0.05;
/// One percent of a minute, from which late ticks show in the 99th percentile.
const LATE_MS_PER_CORE: f64 = 600.0;
/// A tenth of a minute, from which they are a warning.
const VERY_LATE_MS_PER_CORE: f64 = 6000.0;

pub(super) fn memory_full(status: &Status) -> Option<Problem> {
    let (memory, refused) = (&status.memory, status.errors.out_of_memory);
    let overhead_bytes = memory.limit_bytes.saturating_sub(memory.effective_limit_bytes);
    let [used, overhead, limit] = [memory.used_bytes, overhead_bytes, memory.limit_bytes].map(bytes);
    let usage = format!("{used} used and {overhead} overhead, of {limit}");
    let remedy = match memory.policy.as_str() {
        "noeviction" => {
            "Raise `maxmemory`, delete keys, or let the server evict with an `allkeys-*` `maxmemory-policy`."
        }
        policy if policy.starts_with("volatile") => {
            "Only keys with a TTL are evicted. Set TTLs, raise `maxmemory`, or use an `allkeys-*` `maxmemory-policy`."
        }
        _ => "Eviction cannot make room. Raise `maxmemory`, or trim the keys that `PINION BIGKEYS` lists.",
    };
    if refused > 0 {
        let refused = format!("{} refused in the last 10 s", plural(refused, "write"));
        if memory.used_bytes < memory.effective_limit_bytes / 2 {
            let summary = format!("Requests do not fit in memory: {refused} ({usage})");
            return found(Critical, summary, "Send smaller values or fewer at once, or raise `maxmemory`.");
        }
        return found(Critical, format!("Memory is full: {refused} ({usage})"), remedy);
    }
    // A replica has no limit.
    let is_limited = memory.policy == "noeviction" && status.replication.primary.is_none();
    (is_limited && memory.used_bytes as f64 >= memory.effective_limit_bytes as f64 * FULL_SHARE).then_some(())?;
    found(Warning, format!("Memory is almost full, and nothing is evicted ({usage})"), remedy)
}

pub(super) fn memory_over_limit(status: &Status) -> Option<Problem> {
    let memory = &status.memory;
    (memory.resident_bytes as f64 > memory.limit_bytes as f64 * RESIDENT_SHARE_MAX).then_some(())?;
    let [resident, limit, data] = [memory.resident_bytes, memory.limit_bytes, memory.data_bytes].map(bytes);
    let remedy = match status.replication.primary {
        Some(_) => "A replica does not evict. Give it at least the `maxmemory` of its primary.",
        None => "`INFO memory` shows what holds the memory. Raise `maxmemory`, or delete keys.",
    };
    found(Warning, format!("Resident memory is {resident}, above the limit of {limit}; data takes {data}"), remedy)
}

pub(super) fn hot_key(status: &Status) -> Option<Problem> {
    let (requests, threshold) = (status.memory.hottest_key_requests, status.memory.hot_key_threshold);
    // The key's rate is a moving average, which outlasts the load.
    let share = requests as f64 / status.now.requests.max(1.0);
    let is_dominant = requests >= HOT_REQUESTS_MIN && share >= HOT_SHARE_MIN;
    (if threshold > 0 { requests >= threshold } else { is_dominant }).then_some(())?;
    found(
        Warning,
        format!("One key gets {} requests per second, {:.0}% of all", count(requests), share.min(1.0) * 100.0),
        "Find it with `HOTKEYS TOP`. Cache it in the clients, or spread it over several keys.",
    )
}

pub(super) fn idle_cores(status: &Status) -> Option<Problem> {
    let (cores, cpus) = (status.cores.len() as u64, status.server.cpus_available);
    let load = status.cores.iter().map(|core| core.load).sum::<f64>() / cores.max(1) as f64;
    let in_use = format!("{cores} of {cpus} cores in use");
    if cores > 0 && cores < cpus && load >= BUSY_LOAD {
        let summary = format!("{in_use}, at {:.0}% load", load * 100.0);
        return found(Warning, summary, "Restart the server with `--cores all`, or with a longer list of CPUs.");
    }
    (cores > 0 && cores * 4 <= cpus).then_some(())?;
    found(Notice, in_use, "If this host is for Pinion alone, restart the server with `--cores all`.")
}

pub(super) fn uneven_cores(status: &Status) -> Option<Problem> {
    let (number, busiest) = status.cores.iter().enumerate().max_by(|one, other| one.1.load.total_cmp(&other.1.load))?;
    let others = status.cores.len() - 1;
    let rest = (status.cores.iter().map(|core| core.load).sum::<f64>() - busiest.load) / others.max(1) as f64;
    (others > 0 && busiest.load >= UNEVEN_LOADS[0] && rest < UNEVEN_LOADS[1]).then_some(())?;
    found(
        Warning,
        format!("Core {number} is at {:.0}% load, and the others at {:.0}%", busiest.load * 100.0, rest * 100.0),
        "Look for a hot key with `HOTKEYS TOP`. Otherwise open more connections, or `CONFIG SET rebalance yes`.",
    )
}

pub(super) fn overloaded(status: &Status) -> Option<Problem> {
    let overloaded = status.cores.iter().filter(|core| core.is_overloaded).count();
    (overloaded > 0).then_some(())?;
    found(
        Warning,
        format!("Requests queue on {overloaded} of {}", plural(status.cores.len() as u64, "core")),
        "Look for slow commands with `SLOWLOG GET`. Otherwise add cores or nodes, or send less.",
    )
}

pub(super) fn late_ticks(status: &Status) -> Option<Problem> {
    let reaches = |ms_per_core: f64| status.late.ms() >= ms_per_core * status.cores.len() as f64;
    let severity = reaches(LATE_MS_PER_CORE).then(|| if reaches(VERY_LATE_MS_PER_CORE) { Warning } else { Notice })?;
    found(severity, format!("Ticks were late for {}", status.late.summary()?), &status.late.causes.first()?.remedy)
}

pub(super) fn ssd_dropping(status: &Status) -> Option<Problem> {
    let ssd = status.ssd.as_ref()?;
    let causes = [
        (
            ssd.oversized,
            "they are too large",
            "Raise `l2-max-value-size` if you have set it, or `l2-size`: a value must fit half a shard's file.",
        ),
        (ssd.displaced, "its index is full", "Lower `l2-item-size`, and start once with `--l2-reset yes`."),
        (ssd.late, "the disk is too slow", "Raise `maxmemory` or `l2-seen-min`, or add a disk to `l2-path`."),
        (ssd.throttled, "of its write limit", "Raise `l2-write-rate`, or `l2-seen-min` to write fewer items."),
    ];
    let (dropped, cause, remedy) = causes.into_iter().max_by_key(|(count, ..)| *count)?;
    // One large value counts for more than its share of the items.
    let (dropped, cause, remedy) = match dropped as f64 > ssd.admitted as f64 * DROPPED_SHARE_MAX {
        true => (dropped, cause, remedy),
        false => (ssd.oversized > 0).then_some(causes[0])?,
    };
    let summary = format!("The SSD tier has dropped {} in the last minute, because {cause}", plural(dropped, "item"));
    found(if dropped == ssd.throttled { Notice } else { Warning }, summary, remedy)
}

pub(super) fn ssd_overloaded(status: &Status) -> Option<Problem> {
    status.ssd.as_ref().filter(|ssd| ssd.is_overloaded)?;
    found(Warning, "Reads arrive faster than the SSD serves them", "Raise `maxmemory`, or add a disk to `l2-path`.")
}

pub(super) fn too_many_clients(status: &Status) -> Option<Problem> {
    let (connected, limit) = (status.clients.connected, status.clients.limit);
    (limit > 0 && connected * 10 >= limit * 9).then_some(())?;
    found(
        Warning,
        format!("{} of {} connections are in use", count(connected), count(limit)),
        "Raise `maxclients`, or find the leak with `CLIENT LIST IDLE 600` and set `timeout`.",
    )
}
