//! Rules about what a server depends on: disks and other servers.

use super::{and_more, found};
use crate::Severity::{Critical, Warning};
use crate::text::{bytes, count, duration, plural};
use crate::{Origin, Problem, Status};

const DISK_FULL_SHARE: f64 = 0.97;
/// With less space than this, the next write is about to fail.
const DISK_AVAILABLE_BYTES_MIN: u64 = 1 << 20;
const REPLICA_LAG_S_MAX: f64 = 5.0;
/// A backup may take its whole interval, and at least this long.
const BACKUP_GRACE_S: u64 = 600;

pub(super) fn stalled(status: &Status) -> Option<Problem> {
    let Some(stall) = &status.server.stalled else {
        let outage = status.server.outage.as_ref().filter(|outage| outage.cause == "stuck")?;
        let remedy = "Check the host for a hung disk or a lack of CPU. The node recovers by itself.";
        return found(Critical, format!("This node is stuck: {}", outage.text), remedy);
    };
    found(
        Critical,
        format!("Core {} has not run for {}", stall.core, duration(stall.for_s as u64)),
        "Check the host for swapping, a hung disk or a lack of CPU. If it lasts, restart the server.",
    )
}

pub(super) fn busy_script(status: &Status) -> Option<Problem> {
    status.server.is_script_busy.then_some(())?;
    found(
        Critical,
        "A script has run for longer than busy-reply-threshold, and commands get -BUSY",
        "Stop it with `SCRIPT KILL` or `FUNCTION KILL`. Once it has written, only `SHUTDOWN NOSAVE` does.",
    )
}

pub(super) fn loading(status: &Status) -> Option<Problem> {
    // Waiting does not help a replica that has stopped in its snapshot.
    let percent = status.server.loading_percent.filter(|_| replication_stopped(status).is_none())?;
    found(Warning, format!("The server is loading its data: {percent}%"), "Wait. Clients get `-LOADING` until then.")
}

pub(super) fn disk_full(status: &Status) -> Option<Problem> {
    let persistence = &status.persistence;
    let disk = persistence.disk.as_ref()?;
    // A failed save removes its temporary file, so the disk need not look full.
    let errors = [&persistence.aof_error, &persistence.snapshot_error];
    let has_failed =
        errors.into_iter().flatten().any(|error| error.contains("No space left") || error.contains("quota"));
    let share = disk.used_bytes as f64 / (disk.used_bytes + disk.available_bytes).max(1) as f64;
    let (left, remedy) = (bytes(disk.available_bytes), "Free space on that disk, or enlarge it.");
    if has_failed {
        return found(Critical, "The disk of the data directory is full: a save has run out of space", remedy);
    }
    if disk.available_bytes < DISK_AVAILABLE_BYTES_MIN {
        return found(Critical, format!("The disk of the data directory is full: {left} left"), remedy);
    }
    (share >= DISK_FULL_SHARE).then_some(())?;
    found(Warning, format!("The disk of the data directory is {:.0}% full: {left} left", share * 100.0), remedy)
}

pub(super) fn aof_failing(status: &Status) -> Option<Problem> {
    let error = status.persistence.aof_error.as_ref()?;
    let remedy = "Fix the disk or the permissions of `dir`. The server retries by itself.";
    found(Critical, format!("The AOF cannot be written: {error}"), remedy)
}

pub(super) fn snapshot_failing(status: &Status) -> Option<Problem> {
    let error = status.persistence.snapshot_error.as_ref()?;
    let remedy = "Fix the disk or the permissions of `dir`, then run `BGSAVE` or wait for the next attempt.";
    found(Critical, format!("The last snapshot failed: {error}"), remedy)
}

pub(super) fn backup_failing(status: &Status) -> Option<Problem> {
    let backup = status.persistence.backup.as_ref()?;
    if let Some(error) = &backup.error {
        let remedy = "Fix the bucket or its credentials, then run `pinion-ctl backup`.";
        return found(Warning, format!("Backups fail: {error}"), remedy);
    }
    if backup.overdue_s <= backup.interval_s.max(BACKUP_GRACE_S) {
        let remedy = "Check `l2-backups` and the warnings in the log, then run `pinion-ctl backup`.";
        return found(Warning, backup.warning.as_ref()?, remedy);
    }
    let remedy = "Check the bandwidth to the bucket, or raise `backup-interval`.";
    found(Warning, format!("A backup has been overdue for {}", duration(backup.overdue_s)), remedy)
}

pub(super) fn ssd_failing(status: &Status) -> Option<Problem> {
    let ssd = status.ssd.as_ref().filter(|ssd| ssd.shards_off > 0)?;
    found(
        Critical,
        format!("The SSD tier of {} is off after I/O errors", plural(ssd.shards_off, "shard")),
        "Their keys on the SSD are misses. Check the disk in the kernel's log, replace it, and restart the server.",
    )
}

pub(super) fn replication_stopped(status: &Status) -> Option<Problem> {
    let link = status.replication.primary.as_ref().filter(|link| link.state == "stopped")?;
    if let Some(what) = &link.unsupported {
        let (address, remedy) =
            (&link.address, "`pinion-ctl inspect --from PRIMARY` lists all such data. Remove it there");
        return found(
            Critical,
            format!("This replica has stopped, because {address} has sent {what}, which Pinion does not support"),
            match what.contains("module type") {
                true => format!("{remedy}, or restart this replica with `--module-values skip`."),
                false => format!("{remedy}, and repeat REPLICAOF."),
            },
        );
    }
    found(
        Critical,
        format!("This replica has stopped at a command from {} that it cannot apply", link.address),
        "Its data is getting stale. `INFO replication` shows the error; upgrade the replica or give it more memory.",
    )
}

pub(super) fn primary_link_down(status: &Status) -> Option<Problem> {
    let link = status.replication.primary.as_ref().filter(|link| ["down", "silent"].contains(&link.state.as_str()))?;
    if link.state == "silent" {
        let summary = format!("The primary {} has sent nothing for {}", link.address, duration(link.down_s));
        return found(Warning, summary, "Check whether it hangs, and the network. This replica's data may be stale.");
    }
    let remedy = match status.cluster {
        Some(_) => {
            "Start the primary or repair the link. If it is lost, promote a replica with `pinion-ctl cluster failover`."
        }
        None => "Start the primary, or check the network and `masterauth`. If it is lost, run `REPLICAOF NO ONE` here.",
    };
    found(
        Critical,
        format!("The link to the primary {} has been down for {}", link.address, duration(link.down_s)),
        remedy,
    )
}

pub(super) fn replica_lagging(status: &Status) -> Option<Problem> {
    let lagging = || status.replication.replicas.iter().filter(|replica| replica.lag_s >= REPLICA_LAG_S_MAX);
    let worst = lagging().max_by(|one, other| one.lag_s.total_cmp(&other.lag_s))?;
    let (time, size) = (duration(worst.lag_s as u64), bytes(worst.lag_bytes));
    found(
        Warning,
        format!("The replica {} lags by {time} and {size}{}", worst.address, and_more(lagging().count())),
        "A failover would lose those writes. Check the replica's CPU, disk and network, or write less.",
    )
}

pub(super) fn not_enough_replicas(status: &Status) -> Option<Problem> {
    let refused = Some(status.errors.no_replicas).filter(|refused| *refused > 0)?;
    found(
        Critical,
        format!("Too few replicas are in sync: {} refused in the last 10 s", plural(refused, "write")),
        "Start or reconnect the replicas, or lower `min-replicas-to-write`.",
    )
}

/// The first origin that matches, and the end of its summary.
fn first_origin(status: &Status, matches: fn(&&Origin) -> bool) -> Option<(&Origin, String)> {
    Some((status.origins.iter().find(matches)?, and_more(status.origins.iter().filter(matches).count())))
}

pub(super) fn origin_failing(status: &Status) -> Option<Problem> {
    let (origin, more) = first_origin(status, |origin| origin.is_failing)?;
    found(
        Critical,
        format!("The database of the origin {} does not answer{more}", origin.name),
        "Keys that are not cached cannot be read. Check PostgreSQL; the server's log has the error.",
    )
}

pub(super) fn origin_slow(status: &Status) -> Option<Problem> {
    let (origin, more) = first_origin(status, |origin| {
        let slow = origin.slow_queries.max(origin.timeouts);
        slow >= 2 && slow * 2 >= origin.queries
    })?;
    let detail = match origin.query_ms.filter(|_| origin.slow_queries >= origin.timeouts) {
        Some(ms) => format!("its queries take {} ms", count(ms as u64)),
        None => format!("{} timed out just now", plural(origin.timeouts, "request")),
    };
    found(
        Warning,
        format!("The origin {} is slow: {detail}{more}", origin.name),
        "See `PINION SLOW-QUERIES`. Check PostgreSQL for a missing index, locks or overload.",
    )
}

pub(super) fn origin_behind(status: &Status) -> Option<Problem> {
    let (origin, more) = first_origin(status, |origin| origin.is_behind)?;
    found(
        Warning,
        format!("The change feed of the origin {} is behind{more}", origin.name),
        "Cached rows are read again meanwhile. Check the replication slot in PostgreSQL, and the server's log.",
    )
}

pub(super) fn origin_oversized(status: &Status) -> Option<Problem> {
    let (origin, more) = first_origin(status, |origin| origin.oversized > 0)?;
    found(
        Warning,
        format!("The origin {} has values that are too large to cache{more}", origin.name),
        "They are refused, or fetched for every read. Raise maxmemory to 8 times their size; see max-object-bytes.",
    )
}

pub(super) fn second_writer(status: &Status) -> Option<Problem> {
    let (origin, more) = first_origin(status, |origin| origin.has_second_writer)?;
    found(
        Warning,
        format!("The origin {} has a second writer{more}", origin.name),
        "Its Bloom filter is off, so every miss costs a request. Stop the other writer, or remove only-writer.",
    )
}
