//! Merges the results of load generators that ran at the same time.
//!
//! Counts, rates and histograms are added. Percentiles are never averaged: they are read from the summed histogram.

use std::collections::{BTreeMap, BTreeSet};

use harness::about::About;

use super::details::{Command, Details, History};
use super::hdr::encoding::{Decoder, INFLATED_BYTES_MAX};
use super::samples::{Samples, at_or_above};
use super::source::{Results, Source};
use crate::load::caveat::Caveat;
use crate::load::report::{Latency, LoadReport};
use crate::load::timeline::TimelineReport;

/// Rates may be added if all generators ran together for this share of the longest run.
const OVERLAP_MIN: f64 = 0.8;
/// A load's file has its time in whole seconds.
const CLOCK_ERROR_S: f64 = 1.0;

/// Merges the sources that have the same name.
///
/// # Errors
/// Sources of one name are neither all loads nor all histograms, or a histogram has no request count.
pub fn by_name(sources: Vec<Source>) -> Result<Vec<Source>, String> {
    let merge = |mut parts: Vec<Source>| match parts.len() {
        1 => Ok(parts.remove(0)),
        _ => merged(&parts).map_err(|why| format!("cannot merge \"{}\": {why}", parts[0].name)),
    };
    grouped(sources, |source| &source.name).into_iter().map(merge).collect()
}

/// Groups in the order of their first items.
fn grouped<T>(items: impl IntoIterator<Item = T>, name: impl Fn(&T) -> &str) -> Vec<Vec<T>> {
    let (mut groups, mut places): (Vec<Vec<T>>, BTreeMap<String, usize>) = Default::default();
    for item in items {
        let place = *places.entry(name(&item).to_owned()).or_insert(groups.len());
        groups.resize_with(groups.len().max(place + 1), Vec::new);
        groups[place].push(item);
    }
    groups
}

fn merged(parts: &[Source]) -> Result<Source, &'static str> {
    const KINDS: &str = "--merge takes either results of load and memtier_benchmark, or HdrHistogram files";
    let (mut loads, mut details, mut is_exact) = (Vec::new(), Details::default(), true);
    for part in parts {
        let (samples, estimate) = match &part.results {
            Results::Load(report) => {
                loads.push(&**report);
                let mut decoder = Decoder { unit_us: 1e-3, budget_bytes: INFLATED_BYTES_MAX };
                let samples = report.histogram_ns.as_ref().and_then(|encoded| decoder.decode(encoded).ok());
                (samples, estimate(&report.latency))
            }
            Results::Curve(points) if part.details.requests > 0 && at_or_above(points, 1.0).is_some() => {
                (None, Samples::of_curve(points, part.details.requests))
            }
            Results::Curve(_) => return Err("a percentile table lacks its counts or its end: use the complete file"),
            Results::Compare(_) | Results::Sweep(_) | Results::Replay(_) | Results::Cluster(_) | Results::Origin(_) => {
                return Err(KINDS);
            }
        };
        let samples = samples.as_ref().unwrap_or(&part.details.samples);
        is_exact &= samples.total() > 0 || estimate.total() == 0;
        details.samples.add(if samples.total() > 0 { samples } else { &estimate });
    }
    details.notes.push(match is_exact {
        true => format!("the sum of {} load generators", parts.len()),
        false => {
            format!("the sum of {} load generators; without all histograms, percentiles are upper bounds", parts.len())
        }
    });
    // A breakdown of only some generators would contradict the totals.
    if parts.iter().all(|part| !part.details.commands.is_empty()) {
        let commands = grouped(parts.iter().flat_map(|part| &part.details.commands), |command| &command.name);
        details.commands = commands.iter().map(|parts| command(parts)).collect();
    }
    let histories: Vec<&History> = parts.iter().map(|part| &part.details.history).collect();
    if histories.iter().all(|history| !history.intervals.is_empty()) {
        details.history = History::overlay(&histories, histories.iter().map(|it| it.span_s).fold(0.0, f64::max));
        details.notes.push("latency over time shows the slowest generator of each interval".into());
    }
    let results = match loads.len() {
        0 => {
            details.requests = details.samples.total();
            Results::Curve(details.samples.curve())
        }
        count if count == parts.len() => Results::Load(Box::new(load(&loads, &histories, &details.samples))),
        _ => return Err(KINDS),
    };
    Ok(Source { name: parts[0].name.clone(), results, details })
}

/// Stands in for a histogram that the file lacks.
fn estimate(latency: &Latency) -> Samples {
    Samples::of_curve(&[&latency.curve[..], &[(1.0, latency.max_us)]].concat(), latency.count)
}

fn latency<'a>(parts: impl Iterator<Item = &'a Latency> + Clone, samples: &Samples) -> Latency {
    let count = parts.clone().map(|part| part.count).fold(0, u64::saturating_add);
    Latency { count, mean_us: Latency::mean_us(parts), ..samples.latency() }
}

fn command(parts: &[&Command]) -> Command {
    let mut samples = Samples::default();
    for part in parts {
        match part.samples.total() {
            0 => samples.add(&estimate(&part.latency)),
            _ => samples.add(&part.samples),
        }
    }
    let rates = std::array::from_fn(|at| parts.iter().map(|part| part.rates[at]).sum());
    let latency = latency(parts.iter().map(|part| &part.latency), &samples);
    Command { name: parts[0].name.clone(), rates, latency, samples }
}

/// CPU times and host gaps are left out: they belong to one process or machine.
fn load(parts: &[&LoadReport], histories: &[&History], samples: &Samples) -> LoadReport {
    let sum = |count: fn(&LoadReport) -> u64| parts.iter().map(|part| count(part)).fold(0, u64::saturating_add);
    let most = |figure: fn(&LoadReport) -> Option<f64>| parts.iter().filter_map(|part| figure(part)).reduce(f64::max);
    let mut errors: BTreeMap<String, u64> = BTreeMap::new();
    for (text, count) in parts.iter().flat_map(|part| &part.errors) {
        errors.entry(text.clone()).and_modify(|sum| *sum = sum.saturating_add(*count)).or_insert(*count);
    }
    let mut caveats: BTreeSet<Caveat> = parts.iter().flat_map(|part| part.caveats()).collect();
    if !are_concurrent(parts, histories) {
        caveats.insert(Caveat::NotConcurrent);
    }
    LoadReport {
        requests: sum(|part| part.requests),
        seconds: most(|part| Some(part.seconds)).unwrap_or(0.0),
        rate: parts.iter().map(|part| part.rate).sum(),
        keys_per_get: parts[0].keys_per_get,
        hits: sum(|part| part.hits),
        misses: sum(|part| part.misses),
        stored: sum(|part| part.stored),
        deleted: sum(|part| part.deleted),
        commands: sum(|part| part.commands),
        reconnects: sum(|part| part.reconnects),
        wrong: sum(|part| part.wrong),
        wrong_values: parts.iter().flat_map(|part| part.wrong_values.clone()).collect(),
        lost: sum(|part| part.lost),
        broken: parts.iter().all(|part| part.broken.is_some()).then(|| sum(|part| part.broken.unwrap_or(0))),
        out_of_memory: sum(|part| part.out_of_memory),
        errors,
        are_faults_unknown: parts.iter().any(|part| part.are_faults_unknown),
        stated_caveats: caveats.into_iter().collect(),
        asked_rate: parts.iter().map(|part| part.asked_rate).sum(),
        lag_p999_us: most(|part| part.lag_p999_us),
        latency: latency(parts.iter().map(|part| &part.latency), samples),
        timeline: timeline(parts).unwrap_or_default(),
        about: about(parts),
        ..LoadReport::default()
    }
}

/// A run without a time is assumed to have started with the others.
fn are_concurrent(parts: &[&LoadReport], histories: &[&History]) -> bool {
    let started_s = |(part, history): (&&LoadReport, &&History)| {
        let ended_s = part.about.as_ref().map(|about| about.at_unix_s as f64).filter(|ended_s| *ended_s > 0.0);
        history.started_s.or(ended_s.map(|ended_s| ended_s - part.seconds))
    };
    let starts: Vec<Option<f64>> = parts.iter().zip(histories).map(started_s).collect();
    let last_start_s = starts.iter().flatten().copied().fold(0.0, f64::max);
    let longest_s = parts.iter().map(|part| part.seconds).fold(0.0, f64::max);
    parts.iter().zip(starts).all(|(part, start_s)| {
        start_s.unwrap_or(last_start_s) + part.seconds - last_start_s + CLOCK_ERROR_S >= OVERLAP_MIN * longest_s
    })
}

/// Aligns the timelines at their starts; `None` unless all runs have one.
fn timeline(parts: &[&LoadReport]) -> Option<TimelineReport> {
    let timelines = parts.iter().map(|part| &part.timeline);
    let span_ms = timelines.clone().try_fold(0, |widest, it| (it.span_ms > 0).then(|| it.span_ms.max(widest)))?;
    let mut columns: Vec<BTreeMap<u8, u32>> = Vec::new();
    for timeline in timelines {
        for (at, column) in timeline.columns.chunks((span_ms / timeline.span_ms) as usize).enumerate() {
            columns.resize_with(columns.len().max(at + 1), BTreeMap::new);
            for (band, count) in column.iter().flatten() {
                columns[at].entry(*band).and_modify(|sum| *sum = sum.saturating_add(*count)).or_insert(*count);
            }
        }
    }
    let columns = columns.into_iter().map(Vec::from_iter).collect();
    Some(TimelineReport { span_ms, bands_us: parts[0].timeline.bands_us.clone(), columns })
}

/// Each distinct description with its number of generators, and all command lines.
fn about(parts: &[&LoadReport]) -> Option<About> {
    let abouts: Vec<&About> = parts.iter().filter_map(|part| part.about.as_ref()).collect();
    let titles = grouped(&abouts, |about| &about.title);
    let titles: Vec<String> = titles.iter().map(|same| format!("{} x {}", same.len(), same[0].title)).collect();
    let commands: Vec<&str> = abouts.iter().map(|about| about.command.as_str()).filter(|it| !it.is_empty()).collect();
    (!abouts.is_empty()).then(|| About { title: titles.join("\n"), command: commands.join("\n"), ..About::default() })
}

#[cfg(test)]
mod tests {
    use super::super::hdr::tests::packed;
    use super::super::sections::page;
    use super::super::tests::{load, memtier, read};
    use super::*;

    fn merge(texts: &[String]) -> Result<Source, String> {
        let mut merged = by_name(texts.iter().flat_map(|text| read("a", text)).collect())?;
        assert_eq!(merged.len(), 1);
        Ok(merged.remove(0))
    }

    fn report(source: &Source) -> &LoadReport {
        let Results::Load(report) = &source.results else { panic!("{source:?}") };
        report
    }

    #[test]
    fn percentiles_come_from_the_summed_histogram() {
        let merged = merge(&[memtier(100, 1..=100), memtier(101, 901..=1000)]).unwrap();
        let (report, [first, _]) = (report(&merged), &merged.details.commands[..]) else { panic!("two commands") };
        assert_eq!(
            (report.requests, report.rate, report.latency.p50_us, report.latency.p99_us),
            (400, 40.0, 100.0, 998.0)
        );
        assert_eq!((first.latency.count, first.rates[0], first.latency.p90_us), (200, Some(20.0), 980.0));
        assert!(report.are_faults_unknown && report.caveats().is_empty());
        assert_eq!(merged.details.history.intervals[1].percentiles, [(0.5, 10.0), (1.0, 1000.0)]);
    }

    #[test]
    fn runs_in_sequence_are_marked() {
        let merged = merge(&[memtier(100, 1..=100), memtier(110, 1..=100)]).unwrap();
        assert_eq!(report(&merged).caveats(), [Caveat::NotConcurrent]);
    }

    #[test]
    fn loads_keep_their_faults_and_timelines() {
        for (histogram_ns, is_estimate) in [(Some(packed([1000; 10_000])), false), (None, true)] {
            let mut loads = [load(50), load(50)].map(|it| LoadReport { histogram_ns: histogram_ns.clone(), ..it });
            (loads[1].lost, loads[1].timeline.span_ms) = (3, 200);
            let merged = merge(&loads.map(|load| serde_json::to_string(&load).unwrap())).unwrap();
            let report = report(&merged);
            assert_eq!((report.requests, report.faults(), report.caveats()), (20_000, 3, vec![Caveat::Faults]));
            assert_eq!(report.latency.p50_us.round(), if is_estimate { 50.0 } else { 1.0 });
            assert_eq!(merged.details.notes[0].contains("upper bounds"), is_estimate);
            let requests = |at: usize| report.timeline.columns[at].iter().map(|(_, count)| count).sum::<u32>();
            assert_eq!((report.timeline.span_ms, requests(0), requests(49)), (200, 600, 200));
        }
    }

    #[test]
    fn histograms_are_weighted_by_their_counts_and_merged_by_tag() {
        let table = "Value Percentile\n0.001 0.5 450 2\n0.002 1.0 900\n";
        let log = format!("1.0,1.0,1.0,{0}\nTag=x,1.0,1.0,1.0,{0}\n", packed([2047; 100]));
        let merged = by_name([table, &log].iter().flat_map(|text| read("a", text)).collect()).unwrap();
        let csv = page(None, &merged).csv();
        assert!(csv.ends_with("Load,a,2,2.047,2.047,2.047\nLoad,\"a, x\",2.047,2.047,2.047,2.047\n"), "{csv}");
        for (other, why) in [(memtier(1, 1..=100), "either"), ("Value Percentile\n1 0.5 9 2\n".into(), "its end")] {
            assert!(merge(&[table.into(), other]).unwrap_err().contains(why), "{why}");
        }
    }
}
