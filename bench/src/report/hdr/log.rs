//! Parses HdrHistogram's interval logs: comments, a legend, and lines of `[Tag=TAG,]start,length,max,histogram`.
//!
//! Every interval counts, even one that begins before the log's `StartTime`.

use std::collections::BTreeMap;

use super::encoding::{Decoder, TOO_LARGE, VALUES_MAX};
use super::{CURVES_MAX, Curve, numbers};
use crate::report::samples::Samples;

/// The size of all histograms of a log when inflated.
const BUDGET_BYTES: usize = 2 << 30;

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
    let mut sums: BTreeMap<&str, Samples> = BTreeMap::new();
    let (mut value_count, mut warning) = (0, None);
    for (at, whole) in text.split_inclusive('\n').enumerate() {
        let (line, wrong) = (whole.trim(), |what: &str| format!("line {} {what}", at + 1));
        if line.is_empty() || line.starts_with(['#', '"']) {
            continue;
        }
        let (tag, samples) = match interval(line, &mut decoder) {
            Ok(interval) => interval,
            // The writer is still running, or was killed.
            Err(what) if what != TOO_LARGE && !whole.ends_with('\n') && value_count > 0 => {
                warning = Some(wrong("is incomplete, and was skipped"));
                break;
            }
            Err(what) => return Err(wrong(what)),
        };
        let sum = sums.entry(tag).or_default();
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
    let curve = |(tag, sum): (&str, Samples)| Curve { tag: tag.to_owned(), points: sum.curve() };
    Ok((sums.into_iter().filter(|(_, sum)| sum.total() > 0).map(curve).collect(), warning))
}

fn interval<'a>(line: &'a str, decoder: &mut Decoder) -> Result<(&'a str, Samples), &'static str> {
    const INVALID: &str = "is not an interval of a histogram log: correct or remove it";
    let (tag, rest) = match line.strip_prefix("Tag=") {
        Some(tagged) => tagged.split_once(',').ok_or(INVALID)?,
        None => ("", line),
    };
    let (times, histogram) = rest.rsplit_once(',').ok_or(INVALID)?;
    let Some([_start, _, _]) = numbers(times).as_deref() else { return Err(INVALID) };
    Ok((tag, decoder.decode(histogram)?))
}
