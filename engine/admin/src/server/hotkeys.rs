//! HOTKEYS, which reports the most requested keys, hot key alerts, and the CPU and network cost per key.
//!
//! START, GET, STOP and RESET follow Redis 8.6. TOP and ALERTS are Pinion's own and report the always-on detection.
//!
//! Intentional differences from Redis
//! - SLOTS is accepted outside cluster mode too, because every key has a slot.
//! - The cost of a multi-key command is split evenly among its keys. The exceptions are MGET, DEL and others that fan
//!   out across cores: each key is charged for its own part, and the shared overhead is not attributed.
//! - A command that spans several ticks, such as KEYS, is charged for its first tick only, without its reply or any
//!   key.
//! - A key longer than 128 bytes is reported as its prefix and the number of bytes omitted.

use keyspace::{CoreSet, SLOT_COUNT};
use protocol::{Arg, Reply};

use cache::dispatch::{Cache, Outcome, hotkeys};
use cache::stats::{COUNT_MAX, HotKey, HotReport, Slots, TrackingOptions, TrackingReport};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

/// Concurrent HOTKEYS commands are applied on this core first and then on the others, so all cores agree on which START
/// is in effect.
const COORDINATOR: CoreSet = CoreSet::FIRST;
/// The default number of keys or alerts in a reply.
const COUNT_DEFAULT: usize = 10;
const METRICS_MAX: i64 = 2;

const ACTIVE: CommandError = CommandError::text("ERR hot key tracking is already active");
const ACTIVE_AT_RESET: CommandError =
    CommandError::text("ERR hot key tracking is still active; run HOTKEYS STOP first");
const NO_METRICS: CommandError = CommandError::text("ERR METRICS parameter is required");
const BAD_METRICS: CommandError =
    CommandError::text("ERR METRICS requires a count of 1 or 2, followed by CPU, NET or both");
const BAD_COUNT: CommandError = CommandError::text("ERR COUNT must be between 1 and 64");
const BAD_DURATION: CommandError = CommandError::text("ERR DURATION must be at least 0");
const BAD_SAMPLE: CommandError = CommandError::text("ERR SAMPLE ratio must be at least 1");
const BAD_SLOTS: CommandError =
    CommandError::text("ERR SLOTS requires a count, followed by that many distinct slots from 0 to 16383");
const BAD_LIMIT: CommandError = CommandError::text("ERR count must be at least 0");

const _: () = assert!(COUNT_MAX == 64 && SLOT_COUNT == 16384, "the error texts state these limits");

const TIPS: &[&str] = &["request_policy:special", "response_policy:special"];

const TRACKING: u64 = flag::ADMIN | flag::NOSCRIPT | flag::BARRIER | flag::QUERIES_CORES | flag::REPORTS_COUNTERS;

pub(crate) const HOTKEYS: Spec =
    Spec { name: "hotkeys", arity: -2, since: "8.6.0", summary: "A container for hot key commands.", ..Spec::PLAIN };

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::QUERIES_CORES,
    tips: TIPS,
    since: "8.6.0",
    ..Spec::PLAIN
};

pub(crate) const HOTKEYS_START: Spec = Spec {
    name: "hotkeys|start",
    arity: -4,
    syntax: "<METRICS count [CPU] [NET]> [COUNT k/integer] [DURATION seconds] [SAMPLE ratio/integer] \
             [SLOTS count slot/integer [slot/integer ...]]",
    flags: TRACKING,
    summary: "Starts tracking the CPU and network cost of keys.",
    ..SUBCOMMAND
};

pub(crate) fn start(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (command, options) = (call.command, options(call.args_from(2))?);
    let own = options.clone();
    let start = move |cache: &mut Cache| {
        let number = (!hotkeys::is_active_now(cache)).then(|| hotkeys::next_number(cache))?;
        hotkeys::start(cache, number, own.clone());
        Some(number)
    };
    cache.gather_from(command, COORDINATOR, reply, start, move |cache, numbers, reply| {
        let number = numbers[0].ok_or(ACTIVE)?;
        let follow = move |cache: &mut Cache| hotkeys::start(cache, number, options.clone());
        cache.gather_from(command, others(cache), reply, follow, reply_ok)
    })
}

/// All cores except the coordinator.
fn others(cache: &Cache) -> CoreSet {
    COORDINATOR.iter().fold(cache.shards.all_cores(), CoreSet::without)
}

fn reply_ok(_: &mut Cache, _: Vec<()>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    reply.ok();
    Ok(Outcome::Done)
}

pub(crate) const HOTKEYS_STOP: Spec =
    Spec { name: "hotkeys|stop", flags: TRACKING, summary: "Stops tracking and keeps the results.", ..SUBCOMMAND };

pub(crate) fn stop(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let command = call.command;
    let stop = |cache: &mut Cache| {
        let number = hotkeys::next_number(cache);
        (number, hotkeys::stop(cache, number))
    };
    cache.gather_from(command, COORDINATOR, reply, stop, move |cache, stopped, reply| {
        let (number, was_active) = stopped[0];
        let follow = move |cache: &mut Cache| hotkeys::stop(cache, number);
        cache.gather_from(command, others(cache), reply, follow, move |_, were_active, reply| {
            if was_active || were_active.contains(&true) {
                reply.ok();
            } else {
                reply.null();
            }
            Ok(Outcome::Done)
        })
    })
}

pub(crate) const HOTKEYS_RESET: Spec =
    Spec { name: "hotkeys|reset", flags: TRACKING, summary: "Discards the tracking results.", ..SUBCOMMAND };

pub(crate) fn reset(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let command = call.command;
    let reset = |cache: &mut Cache| {
        let number = (!hotkeys::is_active_now(cache)).then(|| hotkeys::next_number(cache))?;
        hotkeys::reset(cache, number);
        Some(number)
    };
    cache.gather_from(command, COORDINATOR, reply, reset, move |cache, numbers, reply| {
        let number = numbers[0].ok_or(ACTIVE_AT_RESET)?;
        cache.gather_from(command, others(cache), reply, move |cache| hotkeys::reset(cache, number), reply_ok)
    })
}

pub(crate) const HOTKEYS_GET: Spec = Spec {
    name: "hotkeys|get",
    flags: TRACKING | flag::READS_ALL_KEYS,
    tips: &["request_policy:special", "response_policy:special", "nondeterministic_output"],
    summary: "Returns the keys with the highest tracked cost.",
    complexity: "O(K) where K is the number of keys returned",
    ..SUBCOMMAND
};

pub(crate) fn get(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    gather(cache, call, reply, |report, reply| match report.tracking {
        None => reply.null(),
        Some(tracking) => {
            // One element per node, so that a client can concatenate the replies of several nodes.
            reply.array(1);
            reply_tracking(&tracking, reply);
        }
    })
}

pub(crate) const HOTKEYS_TOP: Spec = Spec {
    name: "hotkeys|top",
    arity: -2,
    syntax: "[count]",
    tips: &["request_policy:special", "response_policy:special", "nondeterministic_output"],
    summary: "Returns the most requested keys right now, with their requests per second.",
    complexity: "O(K) where K is the number of keys returned",
    flags: SUBCOMMAND.flags | flag::READS_ALL_KEYS,
    ..SUBCOMMAND
};

pub(crate) fn top(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let limit = limit(call)?;
    gather(cache, call, reply, move |report, reply| {
        let count = limit.min(report.keys.len());
        reply.array(count);
        for key in &report.keys[..count] {
            reply.map(3);
            text("key", &key.key, reply);
            integer("database", key.database as u64, reply);
            integer("requests-per-second", key.weight, reply);
        }
    })
}

pub(crate) const HOTKEYS_ALERTS: Spec = Spec {
    name: "hotkeys|alerts",
    arity: -2,
    syntax: "[count]",
    tips: &["request_policy:special", "response_policy:special", "nondeterministic_output"],
    summary: "Returns the keys that exceeded hotkeys-alert-threshold, newest first.",
    complexity: "O(N) where N is the number of alerts",
    flags: SUBCOMMAND.flags | flag::READS_ALL_KEYS,
    ..SUBCOMMAND
};

pub(crate) fn alerts(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let limit = limit(call)?;
    gather(cache, call, reply, move |report, reply| {
        let count = limit.min(report.alerts.len());
        reply.array(count);
        for alert in &report.alerts[..count] {
            reply.map(4);
            integer("time-unix-ms", alert.unix_ms, reply);
            text("key", &alert.key, reply);
            integer("database", alert.database as u64, reply);
            integer("requests-per-second", alert.rate, reply);
        }
    })
}

/// Merges the reports of all cores and replies from the result.
fn gather(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    write_reply: impl FnOnce(HotReport, &mut Reply<'_>) + 'static,
) -> Result<Outcome, CommandError> {
    let report = |cache: &mut Cache| {
        hotkeys::stop_if_overdue(cache);
        cache.hot_report()
    };
    cache.gather(call.command, reply, report, |_, reports, reply| {
        write_reply(HotReport::merge(reports), reply);
        Ok(Outcome::Done)
    })
}

/// Parses the optional count argument.
fn limit(call: &Call<'_>) -> Result<usize, CommandError> {
    match call.args_from(2) {
        [] => Ok(COUNT_DEFAULT),
        [count] => number::parse(count.bytes()).and_then(|count| usize::try_from(count).ok()).ok_or(BAD_LIMIT),
        _ => Err(CommandError::arity(call.command)),
    }
}

fn reply_tracking(tracking: &TrackingReport, reply: &mut Reply<'_>) {
    let TrackingReport { all, selected, sampled, used, .. } = *tracking;
    let has_slots = tracking.slots.is_some();
    let is_sampled = has_slots && tracking.sample_ratio > 1;
    let us = |ns: u64| ns / 1000;
    let integers = [
        (is_sampled, "sampled-commands-selected-slots-us", us(sampled.ns)),
        (has_slots, "all-commands-selected-slots-us", us(selected.ns)),
        (true, "all-commands-all-slots-us", us(all.ns)),
        (is_sampled, "net-bytes-sampled-commands-selected-slots", sampled.bytes),
        (has_slots, "net-bytes-all-commands-selected-slots", selected.bytes),
        (true, "net-bytes-all-commands-all-slots", all.bytes),
        (true, "collection-start-time-unix-ms", tracking.started_unix_ms),
        (true, "collection-duration-ms", tracking.duration_ms),
        (tracking.by_cpu.is_some(), "total-cpu-time-user-ms", used.cpu_user_us / 1000),
        (tracking.by_cpu.is_some(), "total-cpu-time-sys-ms", used.cpu_system_us / 1000),
        (tracking.by_net.is_some(), "total-net-bytes", used.net_bytes),
    ];
    let lists = [("by-cpu-time-us", &tracking.by_cpu, 1000), ("by-net-bytes", &tracking.by_net, 1)];
    let integers = || integers.iter().filter(|(is_present, _, _)| *is_present);
    let lists = || lists.iter().filter_map(|&(name, keys, unit)| Some((name, keys.as_ref()?, unit)));
    reply.map(3 + integers().count() + lists().count());
    integer("tracking-active", u64::from(tracking.is_active), reply);
    integer("sample-ratio", u64::from(tracking.sample_ratio), reply);
    reply_slots(tracking.slots.as_deref().unwrap_or(&[(0, SLOT_COUNT - 1)]), reply);
    integers().for_each(|&(_, name, value)| integer(name, value, reply));
    lists().for_each(|(name, keys, unit)| reply_keys(name, keys, unit, reply));
}

/// Writes each slot range as `[first, last]`, or as `[slot]` if it has one slot.
fn reply_slots(ranges: &[(u16, u16)], reply: &mut Reply<'_>) {
    reply.bulk(b"selected-slots");
    reply.array(ranges.len());
    for &(first, last) in ranges {
        reply.array(if first == last { 1 } else { 2 });
        reply.integer(i64::from(first));
        if first != last {
            reply.integer(i64::from(last));
        }
    }
}

/// Writes alternating keys and weights.
fn reply_keys(name: &str, keys: &[HotKey], unit: u64, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.array(2 * keys.len());
    for key in keys {
        reply.bulk(&key.key);
        reply.integer((key.weight / unit) as i64);
    }
}

fn integer(name: &str, value: u64, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.integer(value as i64);
}

fn text(name: &str, value: &[u8], reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.bulk(value);
}

/// Parses the arguments of START.
fn options(args: &[Arg<'_>]) -> Result<TrackingOptions, CommandError> {
    let (metrics, mut rest) = match args {
        [word, count, rest @ ..] if is(word, "METRICS") => (number::parse(count.bytes()), rest),
        _ => return Err(NO_METRICS),
    };
    let count = metrics.filter(|count| (1..=METRICS_MAX).contains(count)).ok_or(BAD_METRICS)? as usize;
    let (metrics, others) = rest.split_at_checked(count).ok_or(BAD_METRICS)?;
    rest = others;
    let names = |name| metrics.iter().filter(|metric| is(metric, name)).count();
    let (cpu, net) = (names("CPU"), names("NET"));
    let follows = |name| rest.first().is_some_and(|word| is(word, name));
    if cpu > 1 || net > 1 || cpu + net != count || follows("CPU") || follows("NET") {
        return Err(BAD_METRICS);
    }
    let (mut wanted, mut duration_s, mut ratio, mut slots) = (None, None, None, None);
    while let [word, value, others @ ..] = rest {
        let value = || number::parse(value.bytes());
        rest = others;
        if is(word, "COUNT") && wanted.is_none() {
            wanted = Some(value().filter(|count| (1..=COUNT_MAX as i64).contains(count)).ok_or(BAD_COUNT)?);
        } else if is(word, "DURATION") && duration_s.is_none() {
            duration_s = Some(value().and_then(|seconds| u64::try_from(seconds).ok()).ok_or(BAD_DURATION)?);
        } else if is(word, "SAMPLE") && ratio.is_none() {
            let value = value().and_then(|ratio| u32::try_from(ratio).ok());
            ratio = Some(value.filter(|&ratio| ratio > 0).ok_or(BAD_SAMPLE)?);
        } else if is(word, "SLOTS") && slots.is_none() {
            let count = value().and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0);
            let (named, others) = count.and_then(|count| rest.split_at_checked(count)).ok_or(BAD_SLOTS)?;
            slots = Some(slots_of(named)?);
            rest = others;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if !rest.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    Ok(TrackingOptions {
        cpu: cpu == 1,
        net: net == 1,
        count: wanted.map_or(COUNT_DEFAULT, |count| count as usize),
        // As in Redis, 0 means no limit.
        duration_ms: duration_s.filter(|&seconds| seconds > 0).map(|seconds| seconds.saturating_mul(1000)),
        sample_ratio: ratio.unwrap_or(1),
        slots,
    })
}

fn slots_of(args: &[Arg<'_>]) -> Result<Slots, CommandError> {
    let mut slots = Slots::none();
    for arg in args {
        let slot = number::parse(arg.bytes()).and_then(|slot| u16::try_from(slot).ok());
        let slot = slot.filter(|&slot| slot < SLOT_COUNT).ok_or(BAD_SLOTS)?;
        if !slots.add(slot) {
            return Err(BAD_SLOTS);
        }
    }
    Ok(slots)
}

fn is(arg: &Arg<'_>, word: &str) -> bool {
    arg.bytes().eq_ignore_ascii_case(word.as_bytes())
}

pub(crate) const HOTKEYS_HELP: Spec = Spec {
    name: "hotkeys|help",
    flags: flag::LOADING | flag::STALE,
    tips: &[],
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use cache::stats::Report;
    use keyspace::CoreId;
    use rig::Rig;

    #[test]
    fn tracking_is_started_stopped_and_reset() {
        Rig::new().in_memory().check(&[
            ("HOTKEYS GET", "nil"),
            ("HOTKEYS STOP", "nil"),
            ("HOTKEYS RESET", "+OK"),
            ("HOTKEYS START METRICS 1 NET", "+OK"),
            ("HOTKEYS START METRICS 1 NET", "-ERR hot key tracking is already active"),
            ("HOTKEYS RESET", "-ERR hot key tracking is still active; run HOTKEYS STOP first"),
            ("SET k v", "+OK"),
            ("HOTKEYS STOP", "+OK"),
            ("GET k", "'v'"),
            (
                "HOTKEYS GET",
                // Three commands were tracked: two rejected ones, and a SET with a 27-byte request and a 5-byte reply.
                "[['tracking-active' :0 'sample-ratio' :1 'selected-slots' [[:0 :16383]] \
                 'all-commands-all-slots-us' :0 'net-bytes-all-commands-all-slots' :221 \
                 'collection-start-time-unix-ms' :1700000000000 \
                 'collection-duration-ms' :0 'total-net-bytes' :0 'by-net-bytes' ['k' :32]]]",
            ),
            ("HOTKEYS STOP", "nil"),
            ("HOTKEYS START METRICS 2 NET CPU", "+OK"),
            ("HOTKEYS STOP", "+OK"),
            ("HOTKEYS RESET", "+OK"),
            ("HOTKEYS GET", "nil"),
        ]);
    }

    #[test]
    fn the_reply_is_a_resp3_map_of_the_requested_metrics() {
        let mut rig = Rig::new().in_memory();
        rig.check(&[
            ("HELLO 3", "..."),
            ("HOTKEYS START METRICS 2 CPU NET COUNT 1 SAMPLE 2 SLOTS 3 12182 5 6", "+OK"),
            ("HOTKEYS STOP", "+OK"),
            (
                "HOTKEYS GET",
                "[{'tracking-active' :0 'sample-ratio' :2 'selected-slots' [[:5 :6] [:12182]] \
                 'sampled-commands-selected-slots-us' :0 'all-commands-selected-slots-us' :0 \
                 'all-commands-all-slots-us' :0 'net-bytes-sampled-commands-selected-slots' :0 \
                 'net-bytes-all-commands-selected-slots' :0 'net-bytes-all-commands-all-slots' :0 \
                 'collection-start-time-unix-ms' :1700000000000 \
                 'collection-duration-ms' :0 \
                 'total-cpu-time-user-ms' :0 'total-cpu-time-sys-ms' :0 'total-net-bytes' :0 'by-cpu-time-us' [] \
                 'by-net-bytes' []}]",
            ),
        ]);
    }

    /// Returns one list from HOTKEYS GET, with keys and weights, for each node.
    fn listed(rig: &mut Rig, name: &str) -> Vec<String> {
        let list = |reply: String| {
            let (_, list) = reply.split_once(&format!("'{name}' [")).expect("the reply contains the list");
            list.split_once(']').expect("the list is closed").0.to_owned()
        };
        rig.replies("HOTKEYS GET").into_iter().map(list).collect()
    }

    #[test]
    fn command_time_is_attributed_to_its_keys() {
        let mut rig = Rig::new().in_memory();
        rig.use_stopwatch(10_000);
        rig.check(&[("MSET a 1 b 1 {a}c 1", "+OK"), ("HOTKEYS START METRICS 1 CPU COUNT 2", "+OK")]);
        rig.batch(&["GET a", "GET a", "GET a", "MGET a b", "PING", "GET b"]);
        // The fake clock advances 10 us per reading, so each command costs 10 us, which MGET splits between its two
        // keys. On three cores (second list), MGET is timed per key, so each key gets the full 10 us.
        assert_eq!(listed(&mut rig, "by-cpu-time-us"), ["'a' :35 'b' :15", "'a' :40 'b' :20"]);
        rig.check(&[("MULTI", "+OK"), ("GET b", "+QUEUED"), ("GET b", "+QUEUED"), ("EXEC", "['1' '1']")]);
        assert_eq!(
            listed(&mut rig, "by-cpu-time-us"),
            ["'a' :35 'b' :35", "'a' :40 'b' :40"],
            "what EXEC runs counts once"
        );
    }

    #[test]
    fn only_selected_slots_are_listed() {
        let mut rig = Rig::new().in_memory();
        rig.check(&[("HOTKEYS START METRICS 1 NET SLOTS 1 12182", "+OK"), ("SET foo 1", "+OK"), ("SET bar 1", "+OK")]);
        assert_eq!(listed(&mut rig, "by-net-bytes"), ["'foo' :34"; 2]);
        for reply in rig.replies("HOTKEYS GET") {
            assert!(reply.contains("'net-bytes-all-commands-selected-slots' :34"), "{reply}");
        }
    }

    #[test]
    fn tracking_stops_after_its_duration() {
        let mut rig = Rig::new().in_memory();
        rig.check(&[("HOTKEYS START METRICS 1 NET DURATION 2", "+OK"), ("SET k v", "+OK")]);
        rig.advance_ms(1999);
        rig.check(&[("HOTKEYS RESET", "..."), ("GET k", "'v'")]);
        rig.advance_ms(1);
        rig.check(&[("GET k", "'v'"), ("HOTKEYS STOP", "nil")]);
        for reply in rig.replies("HOTKEYS GET") {
            assert!(
                reply.contains("'tracking-active' :0") && reply.contains("'collection-duration-ms' :2000"),
                "{reply}"
            );
        }
        assert_eq!(listed(&mut rig, "by-net-bytes"), ["'k' :59"; 2]);
        rig.check(&[("HOTKEYS START METRICS 1 NET DURATION 1", "+OK")]);
        rig.advance_ms(1500);
        rig.sample();
        rig.check(&[("HOTKEYS RESET", "+OK")]);
    }

    #[test]
    fn start_validates_its_options() {
        const METRICS: &str = "-ERR METRICS requires a count of 1 or 2, followed by CPU, NET or both";
        const SLOTS: &str = "-ERR SLOTS requires a count, followed by that many distinct slots from 0 to 16383";
        const COUNT: &str = "-ERR COUNT must be between 1 and 64";
        let table = [
            ("COUNT 5", "-ERR METRICS parameter is required"),
            ("METRICS 0", METRICS),
            ("METRICS x CPU", METRICS),
            ("METRICS 3 CPU NET CPU", METRICS),
            ("METRICS 2 CPU", METRICS),
            ("METRICS 2 CPU CPU", METRICS),
            ("METRICS 1 CPU NET", METRICS),
            ("METRICS 1 MEM", METRICS),
            ("METRICS 1 COUNT 5", METRICS),
            ("METRICS 1 CPU COUNT", "-ERR syntax error"),
            ("METRICS 1 CPU COUNT 0", COUNT),
            ("METRICS 1 CPU COUNT 65", COUNT),
            ("METRICS 1 CPU COUNT 5 COUNT 5", "-ERR syntax error"),
            ("METRICS 1 CPU DURATION -1", "-ERR DURATION must be at least 0"),
            ("METRICS 1 CPU SAMPLE 0", "-ERR SAMPLE ratio must be at least 1"),
            ("METRICS 1 CPU SAMPLE 99999999999", "-ERR SAMPLE ratio must be at least 1"),
            ("METRICS 1 CPU SLOTS 0", SLOTS),
            ("METRICS 1 CPU SLOTS 2 1", SLOTS),
            ("METRICS 1 CPU SLOTS 2 1 1", SLOTS),
            ("METRICS 1 CPU SLOTS 1 16384", SLOTS),
            ("METRICS 1 CPU SLOTS 1 -1", SLOTS),
            ("METRICS 1 CPU SLOTS 1 1 2", "-ERR syntax error"),
            ("METRICS 1 CPU FOO 1", "-ERR syntax error"),
        ];
        let mut rig = Rig::new();
        for (options, expected) in table {
            rig.check(&[(&format!("HOTKEYS START {options}"), expected), ("HOTKEYS GET", "nil")]);
        }
        rig.check(&[
            ("hotkeys start metrics 2 net cpu slots 1 1 sample 5 duration 0 count 64", "+OK"),
            ("HOTKEYS", "-ERR wrong number of arguments for 'hotkeys' command"),
            ("HOTKEYS START", "-ERR wrong number of arguments for 'hotkeys|start' command"),
            ("HOTKEYS TOP 1 2", "-ERR wrong number of arguments for 'hotkeys|top' command"),
            ("HOTKEYS ALERTS -1", "-ERR count must be at least 0"),
        ]);
    }

    #[test]
    fn top_lists_the_hottest_keys_with_their_database() {
        let mut rig = Rig::with(&[("hotkeys-sample-ratio", "1"), ("hotkeys-alert-threshold", "40")]);
        rig.check(&[("HOTKEYS TOP", "[]"), ("HOTKEYS ALERTS", "[]")]);
        // Advance to the start of a second, then by one window.
        rig.advance_ms(1000);
        rig.sample();
        for (database, key, times) in [(0, "a", 20), (3, "a", 100), (0, "b", 60)] {
            rig.run(&format!("SELECT {database}"));
            (0..times).for_each(|_| _ = rig.run(&format!("GET {key}")));
        }
        rig.advance_ms(1000);
        rig.sample();
        rig.check(&[
            (
                "HOTKEYS TOP 2",
                "[['key' 'a' 'database' :3 'requests-per-second' :50] ['key' 'b' 'database' :0 'requests-per-second' \
                 :30]]",
            ),
            ("HOTKEYS ALERTS", "[['time-unix-ms' :1700000002000 'key' 'a' 'database' :3 'requests-per-second' :50]]"),
            ("SWAPDB 3 5", "+OK"),
            ("HELLO 3", "..."),
            ("HOTKEYS TOP 1", "[{'key' 'a' 'database' :5 'requests-per-second' :50}]"),
            ("HOTKEYS TOP 0", "[]"),
        ]);
        for text in rig.replies("INFO hotkeys") {
            for line in ["sample_ratio:1", "alert_threshold:40", "alerts:1", "top_rate:50", "tracking:0"] {
                assert!(text.contains(&format!("pinion_hotkeys_{line}\r\n")), "{line} in {text}");
            }
        }
        rig.on_each(|node| {
            let mut reports = Vec::new();
            node.each(|cache| reports.push(cache.report()));
            let report = Report::merge(reports).expect("there are cores");
            assert_eq!((report.hot_alerts, &report.hot_rates[..]), (1, &[50, 30, 10][..]));
        });
    }

    /// Returns one key owned by each core, indexed by core.
    fn keys_of_cores(rig: &mut Rig) -> Vec<String> {
        let cache = rig.node().cache(CoreId(0));
        let key_of =
            |core| (0..).map(|i| format!("k{i}")).find(|key| cache.shards.owner(cache::slot(key.as_bytes())) == core);
        (0..cache.shards.core_count())
            .map(|core| key_of(CoreId(core as u16)).expect("every core owns some key"))
            .collect()
    }

    #[test]
    fn a_key_is_counted_on_its_owner_regardless_of_the_clients_core() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("CONFIG SET hotkeys-sample-ratio 1 hotkeys-alert-threshold 40", "+OK")]);
        let keys = keys_of_cores(&mut rig);
        let [_, hot, other] = &keys[..] else { panic!("three cores") };
        // The client is on the first core.
        rig.check(&[(&format!("MSET {hot} v {other} v"), "+OK")]);
        rig.advance_ms(1000);
        rig.sample();
        rig.check(&[("HOTKEYS START METRICS 1 NET", "+OK")]);
        for _ in 0..20 {
            let (get, mget) = (format!("GET {hot}"), format!("MGET {hot} {other}"));
            rig.check(&[(&get, "'v'"), (&mget, "['v' 'v']"), (&format!("MSETNX {hot} w {other} w"), ":0")]);
            rig.check(&[
                ("MULTI", "+OK"),
                (&get, "+QUEUED"),
                (&format!("GET {other}"), "+QUEUED"),
                ("EXEC", "['v' 'v']"),
            ]);
            let own = rig.switch_client();
            rig.check(&[(&get, "'v'")]);
            rig.leave_for(own);
        }
        rig.check(&[("HOTKEYS STOP", "+OK")]);
        assert_eq!([hot.len(), other.len()], [2, 2]);
        // The bytes of each GET, of one key's part of MGET, and of half of MSETNX.
        let (get, mget, msetnx) = (21 + 7, 8 + 7, (46 + 4) / 2);
        let (hot_bytes, other_bytes) = (20 * (3 * get + mget + msetnx), 20 * (get + mget + msetnx));
        assert_eq!(listed(&mut rig, "by-net-bytes"), [format!("'{hot}' :{hot_bytes} '{other}' :{other_bytes}")]);
        rig.advance_ms(1000);
        rig.sample();
        let mut by_core = Vec::new();
        rig.node().each(|cache| {
            let report = cache.hot_report();
            by_core.push((report.keys.iter().map(|key| key.weight).collect::<Vec<_>>(), report.alerts_total));
        });
        assert_eq!(by_core, [(vec![], 0), (vec![50], 1), (vec![30], 0)]);
        let alert = format!("[['time-unix-ms' :1700000002000 'key' '{hot}' 'database' :0 'requests-per-second' :50]]");
        rig.check(&[("HOTKEYS ALERTS", &alert)]);
    }

    #[test]
    fn tracking_state_is_consistent_across_cores() {
        let mut rig = Rig::on_cores(3);
        let active = |rig: &mut Rig| {
            let mut active = Vec::new();
            rig.node().each(|cache| active.push(cache::dispatch::hotkeys::is_active(cache)));
            active
        };
        rig.check(&[("HOTKEYS START METRICS 1 NET DURATION 2", "+OK")]);
        assert_eq!(active(&mut rig), [true; 3]);
        rig.advance_ms(2000);
        // One core notices the end of the duration before the others.
        rig.node().cache(CoreId(1)).sample();
        assert_eq!(active(&mut rig), [true, false, true]);
        let own = rig.switch_client();
        rig.check(&[("HOTKEYS STOP", "nil"), ("HOTKEYS START METRICS 1 NET", "+OK")]);
        rig.leave_for(own);
        rig.check(&[
            ("HOTKEYS START METRICS 1 NET", "-ERR hot key tracking is already active"),
            ("MULTI", "+OK"),
            ("HOTKEYS STOP", "+QUEUED"),
            ("HOTKEYS RESET", "+QUEUED"),
            ("HOTKEYS GET", "+QUEUED"),
            ("HOTKEYS TOP", "+QUEUED"),
            ("EXEC", "[+OK +OK nil []]"),
        ]);
        assert_eq!(active(&mut rig), [false; 3]);
    }

    /// Regression test: commands took a different code path while tracking was active.
    #[test]
    fn tracking_does_not_change_replies() {
        let mut rig = Rig::new();
        rig.check(&[
            ("HOTKEYS START METRICS 2 CPU NET", "+OK"),
            ("SET k v", "+OK"),
            ("GET k", "'v'"),
            ("FOO", "..."),
            ("MULTI", "+OK"),
            ("INCR n", "+QUEUED"),
            ("DISCARD", "+OK"),
            ("KEYS *", "['k']"),
            ("CLIENT REPLY SKIP", ""),
            ("GET k", ""),
            ("GET k", "'v'"),
        ]);
    }
}
