//! MEMORY, which reports the memory usage of keys and of the server.

use std::fmt::Write;

use cache::accounts::Account;
use cache::dispatch::{Cache, Outcome};
use cache::stats::{DatabaseReport, Report};
use interface::spec::{ACCESS_METADATA, Keys, Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};
use l1::Usage;
use protocol::Reply;

pub(crate) const MEMORY: Spec = Spec {
    name: "memory",
    arity: -2,
    since: "4.0.0",
    summary: "A container for memory diagnostics commands.",
    ..Spec::PLAIN
};

pub(crate) const MEMORY_USAGE: Spec = Spec {
    name: "memory|usage",
    arity: -3,
    syntax: "key [SAMPLES count]",
    flags: flag::READONLY,
    categories: 0,
    keys: Keys::at(2, ACCESS_METADATA),
    summary: "Returns the bytes used by a key and its value, including index and padding.",
    ..MEMORY
};

/// SAMPLES is validated but ignored, because the size of every value is known.
pub(crate) fn usage(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match call.args_from(3) {
        [] => {}
        [name, count] if name.bytes().eq_ignore_ascii_case(b"samples") => {
            let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
            if count < 0 {
                return Err(CommandError::SYNTAX);
            }
        }
        _ => return Err(CommandError::SYNTAX),
    }
    match cache.shards.footprint(&call.key_at(2)) {
        Some(footprint) => reply.integer(footprint.total_bytes() as i64),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const MEMORY_STATS: Spec = Spec {
    name: "memory|stats",
    arity: 2,
    flags: flag::QUERIES_CORES,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    summary: "Returns a breakdown of the server's memory usage.",
    ..MEMORY
};

pub(crate) fn stats(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.gather_report(Some(call.command), reply, |_, report, reply| write_stats(report, reply))
}

/// Writes the Redis fields that apply to Pinion, followed by Pinion's own.
fn write_stats(report: &Report, reply: &mut Reply<'_>) {
    let (usage, allocated, databases) = (&report.usage, report.used_bytes, &report.databases);
    let dataset = usage.live_bytes + usage.heap_bytes;
    let keys: u64 = databases.iter().map(|database| database.keys).sum();
    let numbers = [
        ("total.allocated", allocated),
        ("clients.normal", report.client_bytes()),
        ("overhead.total", usage.index_bytes + usage.wheel_bytes + usage.ghost_bytes + usage.other_bytes),
        ("keys.count", keys),
        ("keys.bytes-per-key", (usage.charged_bytes - usage.other_bytes).checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", dataset),
        ("log.live-bytes", usage.live_bytes),
        ("log.dead-bytes", usage.dead_bytes),
        ("heap.bytes", usage.heap_bytes),
        ("index.bytes", usage.index_bytes),
        ("wheel.bytes", usage.wheel_bytes),
        ("ghost.bytes", usage.ghost_bytes),
        ("limit.bytes", usage.limit_bytes),
        ("limit.effective-bytes", usage.effective_limit_bytes),
    ];
    let ratio = |part: u64, whole: u64| if whole > 0 { part as f64 / whole as f64 } else { 0.0 };
    let ratios = [
        ("dataset.percentage", 100.0 * ratio(dataset, allocated)),
        ("fragmentation", ratio(report.server_info.rss_bytes, allocated)),
    ];
    reply.map(databases.len() + numbers.len() + 2 * Account::ALL.len() + ratios.len());
    for DatabaseReport { index, index_bytes, .. } in databases {
        reply.bulk(format!("db.{index}").as_bytes());
        reply.map(1);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(*index_bytes as i64);
    }
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
    for account in Account::ALL {
        for (field, table) in [("bytes", &report.accounts), ("limit", &report.account_bounds)] {
            reply.bulk(format!("account.{}.{field}", account.name().replace('_', "-")).as_bytes());
            reply.integer(table[account] as i64);
        }
    }
    for (name, ratio) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(ratio);
    }
}

pub(crate) const MEMORY_DOCTOR: Spec =
    Spec { name: "memory|doctor", summary: "Returns a readable report of memory problems.", ..MEMORY_STATS };

pub(crate) fn doctor(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.gather_report(Some(call.command), reply, |_, report, reply| {
        let findings = findings(report);
        let text = if findings.is_empty() { "No memory problems detected.\n" } else { &*findings };
        reply.verbatim("txt", text);
    })
}

pub(crate) const MEMORY_MALLOC_STATS: Spec =
    Spec { name: "memory|malloc-stats", summary: "Returns segment and heap statistics as text.", ..MEMORY_STATS };

pub(crate) fn malloc_stats(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.gather_report(Some(call.command), reply, |_, report, reply| write_malloc_stats(&report.usage, reply))
}

fn write_malloc_stats(usage: &Usage, reply: &mut Reply<'_>) {
    let mut text = String::new();
    let lines = [
        ("segment bytes", usage.segment_bytes),
        ("segments used", usage.segments_used),
        ("segments kept free", usage.segments_retained),
        ("segments allowed", usage.segments_allowed),
        ("live bytes in segments", usage.live_bytes),
        ("dead bytes in segments", usage.dead_bytes),
        ("bytes of large values on the heap", usage.heap_bytes),
    ];
    for (name, number) in lines {
        writeln!(text, "{name}: {number}").expect("writing to a string succeeds");
    }
    reply.verbatim("txt", &text);
}

pub(crate) const MEMORY_PURGE: Spec = Spec {
    name: "memory|purge",
    arity: 2,
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    summary: "Has no effect. Free memory stays reserved for new keys, within maxmemory.",
    ..MEMORY
};

/// Nothing to purge: the heap retains no free pages, and the pool of free segments follows the memory limit.
pub(crate) fn purge(_: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply.ok();
}

/// Describes memory problems for an operator. Empty if there are none.
fn findings(report: &Report) -> String {
    /// Below this size, ratios are not meaningful.
    const BYTES_MIN: u64 = 64 << 20;
    let (usage, allocated) = (&report.usage, report.used_bytes);
    let mut text = String::new();
    // Every process has some megabytes of code and stacks, which matter only once the keys need the room.
    let excess_bytes = usage.limit_bytes.saturating_sub(usage.effective_limit_bytes);
    if excess_bytes > BYTES_MIN.max(usage.limit_bytes / 10) && allocated > usage.effective_limit_bytes / 2 {
        text.push_str(
            "Resident memory exceeds the accounted memory, so keys get less than maxmemory allows. See \
             pinion_effective_limit_bytes in INFO memory.\n",
        );
    }
    if allocated > BYTES_MIN && report.client_bytes() > usage.limit_bytes / 4 {
        text.push_str("Client buffers use more than a quarter of maxmemory. See CLIENT LIST.\n");
    }
    if usage.statistics.stalls > 0 {
        text.push_str(
            "Writes stalled because memory fills faster than it is reclaimed. See pinion_reclaim_stalls in \
             INFO stats.\n",
        );
    }
    text
}

pub(crate) const MEMORY_HELP: Spec = Spec {
    name: "memory|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    ..MEMORY
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    fn number(reply: &str) -> u64 {
        reply[1..].parse().expect("a number")
    }

    #[test]
    fn usage_reports_the_size_of_a_key() {
        let mut rig = Rig::new();
        rig.check(&[("MEMORY USAGE none", "nil"), ("SET k v", "+OK")]);
        assert!((16..200).contains(&number(&rig.run("MEMORY USAGE k"))));
        let values = [("a", 1000), ("b", 100_000)];
        for (key, length) in values {
            rig.check(&[(&format!("SET {key} {}", "v".repeat(length)), "+OK")]);
            let usage = number(&rig.run(&format!("MEMORY USAGE {key} SAMPLES 0")));
            assert!((length as u64..length as u64 * 11 / 10 + 100).contains(&usage), "{usage}");
        }
        rig.check(&[
            ("MEMORY USAGE k SAMPLES x", "-ERR value is not an integer or out of range"),
            ("MEMORY USAGE k SAMPLES -1", "-ERR syntax error"),
            ("MEMORY USAGE k SAMPLES", "-ERR syntax error"),
            ("MEMORY USAGE k FOO 1", "-ERR syntax error"),
            ("MEMORY USAGE", "-ERR wrong number of arguments for 'memory|usage' command"),
        ]);
    }

    #[test]
    fn stats_list_non_empty_databases() {
        let mut rig = Rig::new();
        rig.check(&[("MSET a 1 b 2", "+OK"), ("SELECT 9", "+OK"), ("SET c 3", "+OK"), ("HELLO 3", "...")]);
        let text = rig.run("MEMORY STATS");
        assert!(text.starts_with("{'db.0' {'overhead.hashtable.main' :"), "{text}");
        assert!(text.contains("'db.9' {") && !text.contains("'db.1' {"), "{text}");
        assert!(text.contains("'keys.count' :3"), "{text}");
    }

    #[test]
    fn doctor_and_malloc_stats_reply_with_text() {
        let mut rig = Rig::new();
        rig.check(&[
            ("MEMORY PURGE", "+OK"),
            ("MEMORY DOCTOR", "'No memory problems detected.\n'"),
            ("MEMORY", "-ERR wrong number of arguments for 'memory' command"),
        ]);
        assert!(rig.run("MEMORY MALLOC-STATS").contains("segments used: "));
        assert!(rig.run("MEMORY HELP").starts_with("[+MEMORY <subcommand> "));
        check(&[("MEMORY FOO", "-ERR unknown subcommand 'FOO'. Try MEMORY HELP.")]);
    }
}
