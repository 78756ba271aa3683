//! LATENCY, which reports recent latency spikes and per-command latency histograms.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt::Write;

use protocol::Reply;

use cache::dispatch::{Cache, Outcome};
use cache::stats::{DurationCounts, Event, LateTicks, LatencyMonitor, Sample, Series};
use interface::spec::{Command, Spec, flag};
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

const TIPS: &[&str] = &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];

pub(crate) const LATENCY: Spec = Spec {
    name: "latency",
    arity: -2,
    since: "2.8.13",
    summary: "A container for latency monitoring commands.",
    ..Spec::PLAIN
};

const SUBCOMMAND: Spec = Spec {
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::QUERIES_CORES,
    since: "2.8.13",
    tips: TIPS,
    ..Spec::PLAIN
};

pub(crate) const LATENCY_LATEST: Spec = Spec {
    name: "latency|latest",
    arity: 2,
    summary: "Returns the latest and maximum latency of every event.",
    ..SUBCOMMAND
};

pub(crate) fn latest(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    gather(cache, call, reply, |_, monitor, reply| {
        let seen = monitor.seen();
        reply.array(seen.clone().count());
        for (event, series) in seen {
            let Sample { unix_seconds, ms } = *series.latest().expect("a reported event has a sample");
            reply.array(4);
            reply.bulk(event.name().as_bytes());
            [unix_seconds, ms, series.ms_max].into_iter().for_each(|number| reply.integer(number as i64));
        }
        Ok(())
    })
}

pub(crate) const LATENCY_HISTORY: Spec = Spec {
    name: "latency|history",
    arity: 3,
    syntax: "event",
    summary: "Returns the timestamped latency samples of an event.",
    ..SUBCOMMAND
};

pub(crate) fn history(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let Some(event) = Event::parse(call.arg(2)) else {
        reply.array(0);
        return Ok(Outcome::Done);
    };
    gather(cache, call, reply, move |_, monitor, reply| {
        let samples = monitor.series(event).samples();
        reply.array(samples.len());
        for Sample { unix_seconds, ms } in samples {
            reply.array(2);
            reply.integer(*unix_seconds as i64);
            reply.integer(*ms as i64);
        }
        Ok(())
    })
}

pub(crate) const LATENCY_RESET: Spec = Spec {
    name: "latency|reset",
    arity: -2,
    syntax: "[event [event ...]]",
    tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
    summary: "Clears the latency samples of the given events, or of all.",
    ..SUBCOMMAND
};

pub(crate) fn reset(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let mut events: Vec<Event> = match call.args_from(2) {
        [] => Event::ALL.to_vec(),
        names => names.iter().filter_map(|name| Event::parse(name.bytes())).collect(),
    };
    events.sort_unstable_by_key(|event| *event as usize);
    events.dedup();
    let resets_all = call.len() == 2;
    let forget = move |cache: &mut Cache| -> Vec<Event> {
        if resets_all {
            cache.latency.late = LateTicks::default();
        }
        events.iter().copied().filter(|&event| cache.latency.reset(event)).collect()
    };
    cache.gather(call.command, reply, forget, |_, reset, reply| {
        let count = Event::ALL.into_iter().filter(|event| reset.iter().any(|reset| reset.contains(event))).count();
        reply.integer(count as i64);
        Ok(Outcome::Done)
    })
}

pub(crate) const LATENCY_GRAPH: Spec = Spec {
    name: "latency|graph",
    arity: 3,
    syntax: "event",
    summary: "Returns a text graph of an event's latency samples.",
    ..SUBCOMMAND
};

pub(crate) fn graph(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let name = call.arg(2).to_vec();
    gather(cache, call, reply, move |cache, monitor, reply| {
        let event = Event::parse(&name).filter(|&event| monitor.series(event).latest().is_some());
        let Some(event) = event else {
            let name = String::from_utf8_lossy(&name);
            return Err(CommandError::new(format!("ERR No samples available for event '{name}'")));
        };
        reply.verbatim("txt", &draw_graph(event, monitor.series(event), cache.now.unix_ms / 1000));
        Ok(())
    })
}

pub(crate) const LATENCY_DOCTOR: Spec =
    Spec { name: "latency|doctor", arity: 2, summary: "Returns a readable latency report with advice.", ..SUBCOMMAND };

pub(crate) fn doctor(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    gather(cache, call, reply, |cache, monitor, reply| {
        let mut text = String::new();
        diagnose(cache, monitor, &mut text).expect("writing to a string succeeds");
        reply.verbatim("txt", &text);
        Ok(())
    })
}

/// Calls `finish` with the merged latency monitors of all cores.
fn gather(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    finish: impl FnOnce(&Cache, &LatencyMonitor, &mut Reply<'_>) -> Result<(), CommandError> + 'static,
) -> Result<Outcome, CommandError> {
    cache.gather(
        call.command,
        reply,
        |cache| cache.latency.clone(),
        |cache, monitors, reply| finish(cache, &LatencyMonitor::merged(&monitors), reply).map(|()| Outcome::Done),
    )
}

pub(crate) const LATENCY_HISTOGRAM: Spec = Spec {
    name: "latency|histogram",
    arity: -2,
    syntax: "[command [command ...]]",
    since: "7.0.0",
    summary: "Returns the cumulative latency distribution of commands.",
    complexity: "O(N) where N is the number of commands",
    ..SUBCOMMAND
};

pub(crate) fn histogram(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let mut commands: Vec<Command> = Vec::new();
    match crate::server::command::names(call)? {
        [] => commands.extend(Command::all()),
        names => names.iter().for_each(|name| add_named(name.bytes(), &mut commands)),
    }
    let wanted: BTreeSet<usize> = commands.iter().map(|command| command.index()).collect();
    let durations = move |cache: &mut Cache| cache.durations(|command| wanted.contains(&command.index()));
    cache.gather(call.command, reply, durations, move |_, durations, reply| {
        let mut merged: BTreeMap<usize, DurationCounts> = BTreeMap::new();
        for (command, durations) in durations.into_iter().flatten() {
            merged.entry(command.index()).and_modify(|merged| merged.add(&durations)).or_insert(durations);
        }
        // Reply in the order of the request.
        reply.map(merged.len());
        for command in commands {
            if let Some(durations) = merged.get(&command.index()) {
                reply.bulk(command.name().as_bytes());
                write_histogram(durations, reply);
            }
        }
        Ok(Outcome::Done)
    })
}

fn write_histogram(durations: &DurationCounts, reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"calls");
    reply.integer(durations.count() as i64);
    reply.bulk(b"histogram_usec");
    let counts = durations.cumulative_us();
    reply.map(counts.len());
    for (us, calls) in counts {
        reply.integer(us as i64);
        reply.integer(calls as i64);
    }
}

/// Adds a command, or a container and its subcommands, skipping duplicates.
fn add_named(name: &[u8], commands: &mut Vec<Command>) {
    let Some(command) = Command::by_full_name(name) else { return };
    for command in command.subcommands().chain([command]) {
        if !commands.contains(&command) {
            commands.push(command);
        }
    }
}

/// The width of a graph, which shows the newest samples.
const COLUMNS_MAX: usize = 80;
/// The height of a graph.
const ROWS: u64 = 4;

/// Draws one bar per sample, scaled between the lowest and highest latency, with the sample's age below it.
fn draw_graph(event: Event, series: &Series, now_seconds: u64) -> String {
    let samples: Vec<&Sample> = series.samples().collect();
    let samples = &samples[samples.len().saturating_sub(COLUMNS_MAX)..];
    let high = samples.iter().map(|sample| sample.ms).max().unwrap_or(0);
    let low = samples.iter().map(|sample| sample.ms).min().unwrap_or(0);
    let (name, ms_max) = (event.name(), series.ms_max);
    let mut text = format!("{name} - high {high} ms, low {low} ms (all time high {ms_max} ms)\n");
    text.push_str(&"-".repeat(COLUMNS_MAX));
    text.push('\n');
    for row in (0..ROWS).rev() {
        let column = |sample: &&Sample| {
            let height = 1 + (sample.ms - low) * (ROWS - 1) / (high - low).max(1);
            if height > row { '#' } else { ' ' }
        };
        text.push_str(samples.iter().map(column).collect::<String>().trim_end());
        text.push('\n');
    }
    text.push('\n');
    let ages: Vec<String> = samples.iter().map(|sample| age(now_seconds.saturating_sub(sample.unix_seconds))).collect();
    for line in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let letter = |age: &String| age.as_bytes().get(line).map_or(' ', |&byte| char::from(byte));
        text.push_str(ages.iter().map(letter).collect::<String>().trim_end());
        text.push('\n');
    }
    text
}

/// Formats an age in its largest unit: `12s`, `3m`, `5h`, `2d`.
fn age(seconds: u64) -> String {
    const UNITS: [(u64, char); 3] = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let unit = UNITS.iter().find(|(unit, _)| seconds >= *unit);
    unit.map_or_else(|| format!("{seconds}s"), |(unit, letter)| format!("{}{letter}", seconds / unit))
}

fn diagnose(cache: &Cache, monitor: &LatencyMonitor, text: &mut String) -> std::fmt::Result {
    monitor.late.describe(text)?;
    let threshold_ms = cache.settings.latency_monitor_threshold;
    if threshold_ms == 0 {
        text.push_str("The latency monitor is off. CONFIG SET latency-monitor-threshold <milliseconds> turns it on.\n");
    }
    let seen = monitor.seen();
    if seen.clone().count() == 0 {
        if threshold_ms > 0 {
            writeln!(text, "Nothing has taken {threshold_ms} ms or longer.")?;
        }
        return Ok(());
    }
    for (event, series) in seen {
        let count = series.samples().len() as u64;
        let mean_ms = series.samples().map(|sample| sample.ms).sum::<u64>() / count.max(1);
        let (name, ms_max) = (event.name(), series.ms_max);
        writeln!(text, "{name}: slow in {count} seconds, {mean_ms} ms on average and {ms_max} ms at worst.")?;
        writeln!(text, "  {}", advice(event))?;
    }
    Ok(())
}

fn advice(event: Event) -> &'static str {
    match event {
        Event::Command => {
            "See SLOWLOG GET for the slow commands. Request fewer keys at once, and use SCAN instead of KEYS."
        }
        Event::FastCommand => {
            "These commands are normally fast: look for other processes on this core (INFO tick), swapping, and \
             very large values."
        }
        Event::ExpireCycle => "Many keys expire at the same moment; add a few seconds of jitter to their TTLs.",
        Event::EvictionCycle => "maxmemory was lowered or writes outrun eviction; give the cache more memory.",
    }
}

pub(crate) const LATENCY_HELP: Spec = Spec {
    name: "latency|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    tips: &[],
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use cache::CoreId;
    use rig::{Rig, check};

    use super::*;

    #[test]
    fn histograms_report_per_command_latency() {
        let mut rig = Rig::new();
        rig.check(&[
            ("CONFIG RESETSTAT", "+OK"),
            ("LATENCY HISTOGRAM", "['config|resetstat' ['calls' :1 'histogram_usec' [:1 :1]]]"),
            ("CONFIG RESETSTAT", "+OK"),
            ("SET a b", "+OK"),
            ("SET c d", "+OK"),
            ("GET a", "'b'"),
            (
                "LATENCY HISTOGRAM blabla set hset get SET",
                "['set' ['calls' :2 'histogram_usec' [:1 :2]] 'get' ['calls' :1 'histogram_usec' [:1 :1]]]",
            ),
            ("CLIENT ID", ":1"),
            ("CLIENT LIST", "..."),
            (
                "LATENCY HISTOGRAM client",
                "['client|id' ['calls' :1 'histogram_usec' [:1 :1]] \
                 'client|list' ['calls' :1 'histogram_usec' [:1 :1]]]",
            ),
            ("LATENCY HISTOGRAM client|id", "['client|id' ['calls' :1 'histogram_usec' [:1 :1]]]"),
            ("LATENCY HISTOGRAM blabla", "[]"),
            ("CONFIG SET latency-tracking no", "+OK"),
            ("CONFIG RESETSTAT", "+OK"),
            ("GET a", "'b'"),
            ("LATENCY HISTOGRAM", "[]"),
        ]);
    }

    #[test]
    fn latency_spikes_are_recorded_per_second() {
        let mut rig = Rig::with(&[("latency-monitor-threshold", "200")]);
        rig.check(&[
            ("LATENCY LATEST", "[]"),
            ("LATENCY GRAPH command", "-ERR No samples available for event 'command'"),
            ("LATENCY HISTORY blabla", "[]"),
            ("LATENCY RESET blabla", ":0"),
            ("LATENCY DOCTOR", "'No late ticks (1 ms or longer).\nNothing has taken 200 ms or longer.\n'"),
        ]);
        for (ms, pause_ms) in [(300, 1100), (199, 0), (400, 1100), (500, 0)] {
            rig.cache().note_latency(Event::Command, ms * 1_000_000);
            rig.advance_ms(pause_ms);
        }
        rig.check(&[
            ("LATENCY HISTORY command", "[[:1700000000 :300] [:1700000001 :400] [:1700000002 :500]]"),
            ("LATENCY LATEST", "[['command' :1700000002 :500 :500]]"),
        ]);
        let graph = rig.run("LATENCY GRAPH command");
        assert!(graph.starts_with("'command - high 500 ms, low 300 ms (all time high 500 ms)\n---"), "{graph}");
        assert!(graph.ends_with("\n  #\n  #\n ##\n###\n\n210\nsss\n'"), "{graph}");
        assert!(rig.run("LATENCY DOCTOR").contains("command: slow in 3 seconds, 400 ms on average and 500 ms"));
        rig.check(&[("LATENCY RESET command fast-command", ":1"), ("LATENCY LATEST", "[]")]);
    }

    #[test]
    fn any_core_reports_the_events_of_all_cores() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("CONFIG SET latency-monitor-threshold 1", "+OK")]);
        for (core, ms) in [(1, 30), (2, 20)] {
            rig.node().cache(CoreId(core)).note_latency(Event::Command, ms * 1_000_000);
            rig.check(&[("LATENCY HISTORY command", "[[:1700000000 :30]]")]);
        }
        rig.check(&[
            ("LATENCY LATEST", "[['command' :1700000000 :30 :30]]"),
            ("LATENCY RESET", ":1"),
            ("LATENCY LATEST", "[]"),
            ("LATENCY GRAPH command", "-ERR No samples available for event 'command'"),
        ]);
        for i in 0..20 {
            rig.run(&format!("SET key:{i} v"));
        }
        rig.check(&[("LATENCY HISTOGRAM set get", "['set' ['calls' :20 'histogram_usec' [:1 :20]]]")]);
    }

    #[test]
    fn help_takes_no_argument() {
        check(&[("LATENCY HELP x", "-ERR wrong number of arguments for 'latency|help' command")]);
    }
}
