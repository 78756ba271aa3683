//! Reads latencies in HdrHistogram's two text formats.
//!
//! - A percentile table has a value, its percentile and a count on each line. Ours are in microseconds and say so;
//!   those of memtier_benchmark, wrk2 and HistogramLogProcessor are in milliseconds and do not.
//! - An interval log has an encoded histogram on each line, optionally tagged. memtier_benchmark and YCSB record
//!   microseconds; others record nanoseconds, as HistogramLogProcessor expects.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

use crate::load::report::HDR_TICKS_PER_HALF;

/// The unit of a file's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TimeUnit {
    /// Nanoseconds
    Ns,
    /// Microseconds
    Us,
    /// Milliseconds
    Ms,
    /// Seconds
    S,
}

impl TimeUnit {
    /// The unit's name.
    pub fn name(self) -> &'static str {
        match self {
            TimeUnit::Ns => "nanoseconds",
            TimeUnit::Us => "microseconds",
            TimeUnit::Ms => "milliseconds",
            TimeUnit::S => "seconds",
        }
    }

    fn us(self) -> f64 {
        match self {
            TimeUnit::Ns => 1e-3,
            TimeUnit::Us => 1.0,
            TimeUnit::Ms => 1e3,
            TimeUnit::S => 1e6,
        }
    }
}

/// (quantile, microseconds), from the fastest to the slowest.
pub type Points = Vec<(f64, f64)>;

/// The contents of a file.
#[derive(Debug, PartialEq)]
pub struct Latencies {
    /// One curve per interval tag. The tag is usually empty.
    pub curves: Vec<(String, Points)>,
    /// The unit that was assumed because the file states none.
    pub assumed: Option<TimeUnit>,
}

/// Parses either format; `None` if the text is neither.
///
/// # Errors
/// A log has an invalid line, or no samples.
pub fn read(text: &str, told: Option<TimeUnit>) -> Option<Result<Latencies, String>> {
    let is_log = text.lines().any(|line| line.starts_with("#[Histogram log format") || line.starts_with("\"StartT"));
    let known = told.or_else(|| known_unit(text));
    let latencies = |usual: TimeUnit, curves: Vec<(String, Points)>| {
        let us = known.unwrap_or(usual).us();
        let in_us = |points: Points| points.into_iter().map(|(quantile, value)| (quantile, value * us)).collect();
        Latencies {
            curves: curves.into_iter().map(|(tag, points)| (tag, in_us(points))).collect(),
            assumed: known.is_none().then_some(usual),
        }
    };
    if is_log {
        return Some(intervals(text).map(|curves| latencies(TimeUnit::Ns, curves)));
    }
    let points = table(text).filter(|points| !points.is_empty())?;
    Some(Ok(latencies(TimeUnit::Ms, vec![(String::new(), points)])))
}

/// The unit that the text states, or that its producer is known to use.
fn known_unit(text: &str) -> Option<TimeUnit> {
    let has = |start: &str| text.lines().any(|line| line.starts_with(start));
    // Recognise tables from our older versions, which state no unit: they lack a line that all other tools write.
    let is_ours = has("#[Unit    = microseconds]") || has("#[Max ") && !has("#[Buckets ");
    let is_memtier = text.lines().any(|line| line.ends_with("HDR latency histogram results]"));
    (is_ours || is_memtier || has("#[Logging for: ")).then_some(TimeUnit::Us)
}

/// Parses lines of "value percentile count inverse" into (quantile, value); `None` if a line differs. The table ends at
/// its comments, after which wrk2 prints other text.
fn table(text: &str) -> Option<Points> {
    let fields = |line: &str| {
        let fields = line.split([' ', ',', '\t']).map(|field| field.trim_matches('"').to_owned());
        fields.filter(|field| !field.is_empty()).collect::<Vec<String>>()
    };
    let is_head = |line: &str| fields(line).starts_with(&["Value".to_owned(), "Percentile".to_owned()]);
    let rows = text.lines().skip_while(|line| !is_head(line)).skip(1).filter(|line| !line.trim().is_empty());
    let row = |line: &str| match &fields(line)[..] {
        [value, quantile, ..] => Some((quantile.parse().ok()?, value.parse().ok()?)),
        _ => None,
    };
    rows.take_while(|line| !line.starts_with('#')).map(row).collect()
}

/// (quantile, value) of all intervals together, by their tags.
fn intervals(text: &str) -> Result<Vec<(String, Points)>, String> {
    let mut sums: BTreeMap<String, Histogram<u64>> = BTreeMap::new();
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let wrong = |what: &str| format!("line {} {what}", number + 1);
        let line = format!("{line}\n");
        for entry in IntervalLogIterator::new(line.as_bytes()) {
            let LogEntry::Interval(interval) = entry.map_err(|_| wrong("is not an interval of a histogram log"))?
            else {
                continue;
            };
            let histogram = histogram(interval.encoded_histogram())
                .ok_or_else(|| wrong("has no complete HdrHistogram V2 histogram"))?;
            let tag = interval.tag().map_or_else(String::new, |tag| tag.as_str().to_owned());
            match sums.get_mut(&tag) {
                Some(sum) => sum.add(histogram).map_err(|_| wrong("has latencies beyond those before it"))?,
                None => drop(sums.insert(tag, histogram)),
            }
        }
    }
    sums.retain(|_, histogram| !histogram.is_empty());
    if sums.is_empty() {
        return Err("is a histogram log without a latency: the run that wrote it answered nothing".into());
    }
    Ok(sums.into_iter().map(|(tag, histogram)| (tag, points(&histogram))).collect())
}

/// Decodes a histogram from an interval log or from memtier_benchmark's JSON.
pub fn histogram(encoded: &str) -> Option<Histogram<u64>> {
    let bytes = STANDARD.decode(encoded.trim()).ok()?;
    let mut histogram = Deserializer::new().deserialize(&mut bytes.as_slice()).ok()?;
    histogram.auto(true);
    Some(histogram)
}

/// (quantile, value) on the grid of HdrHistogram's tools.
pub fn points(histogram: &Histogram<u64>) -> Points {
    let steps = histogram.iter_quantiles(HDR_TICKS_PER_HALF);
    steps.map(|step| (step.quantile_iterated_to(), step.value_iterated_to() as f64)).collect()
}

#[cfg(test)]
pub mod tests {
    use hdrhistogram::serialization::{Serializer as _, V2DeflateSerializer};

    use super::*;
    use crate::load::counters::latency_histogram;
    use crate::load::report::{Latency, hgrm};

    /// Encodes a histogram of these values as in a log.
    pub fn packed(values: impl IntoIterator<Item = u64>) -> String {
        let mut histogram = Histogram::<u64>::new_with_bounds(1, 6_000_000_000, 3).unwrap();
        values.into_iter().for_each(|value| histogram.record(value).unwrap());
        let mut bytes = Vec::new();
        V2DeflateSerializer::new().serialize(&histogram, &mut bytes).unwrap();
        STANDARD.encode(bytes)
    }

    /// Checks the assumed unit and the p50 of the only curve.
    fn check(text: &str, told: Option<TimeUnit>, p50_us: f64, assumed: Option<TimeUnit>) {
        let read = read(text, told).unwrap().unwrap();
        assert_eq!(read.assumed, assumed, "{text}");
        let [(tag, points)] = &read.curves[..] else { panic!("{:?}", read.curves) };
        let (_, us) = points.iter().find(|(quantile, _)| *quantile >= 0.5).unwrap();
        assert!(tag.is_empty() && (us - p50_us).abs() <= p50_us / 1000.0, "{us}, not {p50_us}: {text}");
    }

    /// As the C library prints it for memtier_benchmark and wrk2.
    const C_TABLE: &str = "       Value   Percentile   TotalCount 1/(1-Percentile)

       0.067     0.000000            1         1.00
       1.371     0.500000        49680         2.00
      12.935     1.000000        99360          inf
#[Mean    =        1.439, StdDeviation   =        0.706]
#[Max     =       12.928, Total count    =        99360]
#[Buckets =           27, SubBuckets     =         2048]
";

    #[test]
    fn tables_are_in_milliseconds_unless_they_are_ours() {
        check(C_TABLE, None, 1371.0, Some(TimeUnit::Ms));
        check(C_TABLE, Some(TimeUnit::Us), 1.371, None);
        let wrk2 = format!("Running 1m test\n  Detailed Percentile spectrum:\n{C_TABLE}-----\n  9 requests in 1.00m\n");
        check(&wrk2, None, 1371.0, Some(TimeUnit::Ms));
        let csv = "\"Value\",\"Percentile\",\"TotalCount\",\"1/(1-Percentile)\"\n1.371,0.5,2,2.00\n2,1.0,4,Infinity\n";
        check(csv, None, 1371.0, Some(TimeUnit::Ms));
        let mut histogram = latency_histogram();
        (1..=1000_u64).for_each(|us| histogram.saturating_record(us * 1000));
        let ours = hgrm(&Latency::of(&histogram));
        check(&ours, None, 500.0, None);
        let unit = ours.lines().last().unwrap();
        check(&ours.replace(unit, ""), None, 500.0, None);
    }

    #[test]
    fn logs_of_every_producer_are_read() {
        let log = |comment: &str, intervals: &str| {
            let legend = "\"StartTimestamp\",\"EndTimestamp\",\"Interval_Max\",\"Interval_Compressed_Histogram\"";
            let head = "#[Histogram log format version 1.2]\n#[StartTime: 1.000 (seconds since epoch)]";
            format!("#[{comment}]\n{head}\n{legend}\n{intervals}")
        };
        let interval = |values: std::ops::RangeInclusive<u64>| format!("1.000,2.000,1000.0,{}\n", packed(values));
        let whole = interval(1..=1000);
        check(&log("Full Run command HDR latency histogram results", &whole), None, 500.0, None);
        check(&log("Logging for: READ", &whole), None, 500.0, None);
        check(&log("Logged with jHiccup", &whole), None, 0.5, Some(TimeUnit::Ns));
        check(&log("x", &whole), Some(TimeUnit::Ms), 500_000.0, None);
        let parts = interval(1..=300) + "\r\n" + interval(301..=1000).trim_end();
        check(&log("Logging for: READ", &parts), None, 500.0, None);

        let tagged = log("x", &format!("Tag=GET,{whole}Tag=SET,{whole}"));
        let tags: Vec<String> = read(&tagged, None).unwrap().unwrap().curves.into_iter().map(|(tag, _)| tag).collect();
        assert_eq!(tags, ["GET", "SET"]);

        for (intervals, what) in [
            ("", "without a latency"),
            ("1.000,2.000,9.0,HISTF\n", "line 5 has no complete HdrHistogram"),
            ("hello\n", "line 5 is not an interval"),
        ] {
            let error = read(&log("x", intervals), None).unwrap().unwrap_err();
            assert!(error.contains(what), "{error}");
        }
    }

    #[test]
    fn other_texts_are_neither() {
        for text in ["", "hello", "Value Percentile\n", "Value Percentile\n1 x\n", "{}"] {
            assert_eq!(read(text, None), None, "{text}");
        }
    }
}
