//! Parses HdrHistogram's interval logs: comments, a legend, and lines of `[Tag=TAG,]start,length,max,histogram`.
//!
//! Every interval counts, even one that begins before the log's `StartTime`.

use std::collections::BTreeMap;

use super::encoding::{Decoder, TOO_LARGE, VALUES_MAX};
use super::{CURVES_MAX, Curve, numbers};
use crate::report::details::{Details, History, Interval};
use crate::report::samples::Samples;

/// The size of all histograms of a log when inflated.
const BUDGET_BYTES: usize = 2 << 30;
/// A smaller time is not a Unix time, but counts from the log's start.
const UNIX_S_MIN: f64 = 365.0 * 24.0 * 3600.0;
/// The percentiles that are kept of each interval, with their quantiles.
const KEPT: [(f64, f64); 4] = [(50.0, 0.5), (99.0, 0.99), (99.9, 0.999), (100.0, 1.0)];

/// Whether only a log has such a line. Some writers omit the header.
pub fn is_log_line(line: &str) -> bool {
    let is_histogram = |(_, last): (&str, &str)| last.starts_with("HIST") || last.starts_with("DHIST");
    line.starts_with("#[Histogram log format")
        || line.starts_with("\"StartT")
        || line.rsplit_once(',').is_some_and(is_histogram)
}

/// The sum of all intervals of each tag, and a warning if the last line was skipped.
///
/// # Errors
/// A line is invalid, the log has no samples, or it exceeds the limits.
pub fn read(text: &str, unit_us: f64) -> Result<(Vec<Curve>, Option<String>), String> {
    let mut decoder = Decoder { unit_us, budget_bytes: BUDGET_BYTES };
    let mut sums: BTreeMap<&str, (Samples, Vec<Interval>)> = BTreeMap::new();
    let (mut value_count, mut warning) = (0, None);
    let (mut start_s, mut base_s) = (None, None);
    for (at, whole) in text.split_inclusive('\n').enumerate() {
        let (line, wrong) = (whole.trim(), |what: &str| format!("line {} {what}", at + 1));
        if line.is_empty() || line.starts_with(['#', '"']) {
            start_s = time_after("#[StartTime:", line).or(start_s);
            base_s = time_after("#[BaseTime:", line).or(base_s);
            continue;
        }
        let (tag, at_s, samples) = match interval(line, &mut decoder) {
            Ok(interval) => interval,
            // The writer is still running, or was killed.
            Err(what) if what != TOO_LARGE && !whole.ends_with('\n') && value_count > 0 => {
                warning = Some(wrong("is incomplete, and was skipped"));
                break;
            }
            Err(what) => return Err(wrong(what)),
        };
        let (sum, intervals) = sums.entry(tag).or_default();
        let at_s = at_s + base_s.or(start_s.filter(|_| at_s < UNIX_S_MIN)).unwrap_or(0.0);
        let kept = KEPT.iter().filter(|_| samples.total() > 0);
        let percentiles = kept.map(|(percentile, quantile)| (*quantile, samples.at(*percentile))).collect();
        intervals.push(Interval { at_s, requests: samples.total(), percentiles });
        value_count -= sum.iter().len();
        sum.add(&samples);
        value_count += sum.iter().len();
        if value_count > VALUES_MAX || sums.len() > CURVES_MAX {
            return Err(wrong(TOO_LARGE));
        }
    }
    if value_count == 0 {
        return Err("is a histogram log without a latency: the run that wrote it answered nothing".into());
    }
    let first_s = sums.values().flat_map(|(_, intervals)| intervals).fold(f64::MAX, |min, it| it.at_s.min(min));
    let curve = |(tag, (samples, mut intervals)): (&str, (Samples, Vec<Interval>))| {
        intervals.iter_mut().for_each(|interval| interval.at_s -= first_s);
        let history = History::new((first_s >= UNIX_S_MIN).then_some(first_s), intervals);
        let details = Details { requests: samples.total(), samples, history, ..Details::default() };
        Curve { tag: tag.to_owned(), points: details.samples.curve(), details }
    };
    Ok((sums.into_iter().filter(|(_, (sum, _))| sum.total() > 0).map(curve).collect(), warning))
}

fn time_after(label: &str, line: &str) -> Option<f64> {
    let time = line.strip_prefix(label)?.split_whitespace().next()?.replace(',', ".");
    time.parse().ok().filter(|time: &f64| time.is_finite())
}

fn interval<'a>(line: &'a str, decoder: &mut Decoder) -> Result<(&'a str, f64, Samples), &'static str> {
    const INVALID: &str = "is not an interval of a histogram log: correct or remove it";
    let (tag, rest) = match line.strip_prefix("Tag=") {
        Some(tagged) => tagged.split_once(',').ok_or(INVALID)?,
        None => ("", line),
    };
    let (times, histogram) = rest.rsplit_once(',').ok_or(INVALID)?;
    let Some(&[at_s @ -1e100..1e100, _, _]) = numbers(times).as_deref() else { return Err(INVALID) };
    Ok((tag, at_s, decoder.decode(histogram)?))
}
