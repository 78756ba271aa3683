//! Reads latencies in HdrHistogram's two text formats.
//!
//! - A percentile table has a value, its percentile and a count on each line. Ours are in microseconds and say so;
//!   those of memtier_benchmark, wrk2 and HistogramLogProcessor are in milliseconds and do not.
//! - An interval log has an encoded histogram on each line, optionally tagged. memtier_benchmark and YCSB record
//!   microseconds; others record nanoseconds, as HistogramLogProcessor expects.

pub mod encoding;
mod log;
mod table;

use super::details::Details;
use super::samples::Points;

/// The most tags or tables in a file.
const CURVES_MAX: usize = 1000;
/// No line of numbers is longer.
const NUMBERS_BYTES_MAX: usize = 1000;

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

/// The contents of a file.
#[derive(Debug)]
pub struct Latencies {
    /// One curve per table, or per tag of a log.
    pub curves: Vec<Curve>,
    /// The unit that was assumed because the file states none.
    pub assumed: Option<TimeUnit>,
    /// What was skipped.
    pub warning: Option<String>,
}

/// One latency distribution.
#[derive(Debug, Default)]
pub struct Curve {
    /// What distinguishes it from the others of its file; usually empty.
    pub tag: String,
    /// Its percentiles.
    pub points: Points,
    /// The number of requests, and for a log its histogram and history.
    pub details: Details,
}

/// Parses either format; `None` if the text is neither.
///
/// # Errors
/// A line is invalid, or the text has no samples or exceeds the limits.
pub fn read(text: &str, told: Option<TimeUnit>) -> Result<Option<Latencies>, String> {
    if text.trim_start().starts_with('{') {
        return Ok(None);
    }
    let is_log = text.lines().map(str::trim).any(log::is_log_line);
    let known = told.or_else(|| known_unit(text));
    let unit = known.unwrap_or(if is_log { TimeUnit::Ns } else { TimeUnit::Ms });
    let (curves, warning) = if is_log { log::read(text, unit.us())? } else { (table::read(text, unit.us())?, None) };
    Ok((!curves.is_empty()).then(|| Latencies { curves, assumed: known.is_none().then_some(unit), warning }))
}

/// The unit that the text states, or that its producer is known to use.
fn known_unit(text: &str) -> Option<TimeUnit> {
    let has = |start: &str| text.lines().any(|line| line.trim_start().starts_with(start));
    // Recognise tables from our older versions, which state no unit: they lack a line that all other tools write.
    let is_ours = has("#[Unit    = microseconds]") || has("#[Max ") && !has("#[Buckets ");
    let is_memtier = text.lines().any(|line| line.ends_with("HDR latency histogram results]"));
    (is_ours || is_memtier || has("#[Logging for: ")).then_some(TimeUnit::Us)
}

/// Parses numbers that are separated by spaces, semicolons or commas. Some locales write a decimal comma.
fn numbers(line: &str) -> Option<Vec<f64>> {
    if line.len() > NUMBERS_BYTES_MAX {
        return None;
    }
    let is_csv = !line.contains([' ', '\t', ';', '"']) || line.contains(',') && line.contains('.');
    let mut fields: Vec<String> = match is_csv {
        true => line.split(',').map(|field| field.trim().replace('"', "")).collect(),
        false => line.split([' ', '\t', ';', '"']).filter(|it| *it != ",").map(|it| it.replace(',', ".")).collect(),
    };
    fields.retain(|field| !field.is_empty());
    if is_csv && fields.len() >= 6 && !line.contains('.') {
        // Decimal commas in CSV. Only the first two numbers are used, and both have a fraction.
        fields = fields.chunks(2).map(|parts| parts.join(".")).collect();
    }
    let number = |(at, field): (usize, &String)| field.parse().ok().or((at > 1).then_some(f64::NAN));
    fields.iter().enumerate().map(number).collect()
}

#[cfg(test)]
pub mod tests {
    use hdrhistogram::Histogram;

    use super::*;
    use crate::load::counters::latency_histogram;
    use crate::load::report::{Latency, encoded, hgrm};

    /// Encodes a histogram of these values as in a log.
    pub fn packed(values: impl IntoIterator<Item = u64>) -> String {
        let mut histogram = Histogram::<u64>::new_with_bounds(1, 6_000_000_000, 3).unwrap();
        values.into_iter().for_each(|value| histogram.record(value).unwrap());
        encoded(&histogram)
    }

    /// Checks the assumed unit and the p50 of the only curve.
    fn check(text: &str, told: Option<TimeUnit>, p50_us: f64, assumed: Option<TimeUnit>) {
        let read = read(text, told).unwrap().unwrap();
        assert_eq!(read.assumed, assumed, "{text}");
        let [Curve { tag, points, .. }] = &read.curves[..] else { panic!("{:?}", read.curves) };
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
    fn tables_are_read_in_every_layout() {
        let (header, rows) = C_TABLE.split_once('\n').unwrap();
        for text in [
            C_TABLE.replace("\n#", "\n    #"),
            C_TABLE.replace('\n', " \r\n"),
            C_TABLE.replace('.', ",").replace("inf", "∞"),
            rows.to_owned(),
            format!("{header}\n1.371,0.5,2,2.00\n2.0,1.0,4,Infinity\nRequests/sec: 9\n"),
            format!("{header}\n1,371,0,500,2,2,00\n2,000,1,000,4,Infinity\n"),
            format!("{header}\n\"1,371\",\"0,5\",2,\"2,00\"\n"),
            "Value;Percentile\n1,371;0,5\n".to_owned(),
        ] {
            check(&text, None, 1371.0, Some(TimeUnit::Ms));
        }
        for row in ["oops", "1.371 50.0 9 2.0", "-1.371 0.5 9 2.0"] {
            let error = read(&C_TABLE.replace("1.371     0.500000", row), None).unwrap_err();
            assert!(error.starts_with("line 4 is not a row"), "{row}: {error}");
        }
    }

    #[test]
    fn a_table_without_requests_has_no_latency_of_zero() {
        let empty = "Value Percentile TotalCount 1/(1-Percentile)\n0.000 1.000000 0 inf\n#[Mean = -nan]\n";
        assert!(read(empty, None).unwrap_err().contains("without a latency"));
        check(&format!("{empty}{C_TABLE}"), None, 1371.0, Some(TimeUnit::Ms));
    }

    #[test]
    fn both_tables_of_wrk2_are_read() {
        let text = format!("{C_TABLE}---\n Latency Distribution (HdrHistogram - Uncorrected Latency (x))\n{C_TABLE}");
        let curves = read(&text, None).unwrap().unwrap().curves;
        let tables: Vec<(&str, usize)> = curves.iter().map(|curve| (&curve.tag[..], curve.points.len())).collect();
        assert_eq!(tables, [("", 3), ("uncorrected", 3)]);
    }

    #[test]
    fn a_log_needs_no_header_and_may_end_in_the_middle_of_a_line() {
        let line = format!("1,000,2,000,0,5,{} \n", packed(1..=1000));
        for (text, is_cut) in [(line.clone(), false), (format!("{line}{}", &line[..40]), true)] {
            check(&text, None, 0.5, Some(TimeUnit::Ns));
            assert_eq!(read(&text, None).unwrap().unwrap().warning.is_some(), is_cut);
        }
        let error = read(&format!("{line}{}\n{line}", &line[..40]), None).unwrap_err();
        assert!(error.starts_with("line 2 has no complete"), "{error}");
    }

    #[test]
    fn intervals_are_placed_by_the_times_in_the_header() {
        for (header, first_s, started_s) in [
            ("", 7.0, None),
            ("#[StartTime: 1600000000.000 (seconds since epoch)]", 7.0, Some(1_600_000_007.0)),
            ("#[StartTime: 1600000000.000 (seconds since epoch)]", 1_599_999_990.0, Some(1_599_999_990.0)),
            ("#[StartTime: 1600000000.000 (s)]\n#[BaseTime: 1500000000.000 (s)]", 7.0, Some(1_500_000_007.0)),
        ] {
            let line = |at_s: f64, value| format!("{:.3},5.000,0.000,{}\n", first_s + at_s, packed([value; 3]));
            let text = format!("{header}\n{}{}", line(0.0, 10), line(5.0, 20));
            let history = read(&text, Some(TimeUnit::Us)).unwrap().unwrap().curves.remove(0).details.history;
            assert_eq!((history.started_s, history.span_s), (started_s, 5.0), "{header}");
            let last = &history.intervals[1];
            assert_eq!((last.at_s, last.requests, last.percentiles[0]), (5.0, 3, (0.5, 20.0)), "{header}");
        }
    }

    #[test]
    fn too_many_tags_or_tables_are_refused() {
        let histogram = packed([1]);
        let log: String = (0..=CURVES_MAX).map(|tag| format!("Tag={tag},1.0,1.0,1.0,{histogram}\n")).collect();
        for text in [log, C_TABLE.repeat(CURVES_MAX + 1)] {
            assert!(read(&text, None).unwrap_err().contains("exceeds the limits"));
        }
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
        let tags: Vec<String> = read(&tagged, None).unwrap().unwrap().curves.into_iter().map(|it| it.tag).collect();
        assert_eq!(tags, ["GET", "SET"]);

        for (intervals, what) in [
            ("", "without a latency"),
            ("1.000,2.000,9.0,HISTF\n", "line 5 has no complete HdrHistogram"),
            ("hello\n", "line 5 is not an interval"),
        ] {
            let error = read(&log("x", intervals), None).unwrap_err();
            assert!(error.contains(what), "{error}");
        }
    }

    #[test]
    fn other_texts_are_neither() {
        for text in ["", "hello", "Value Percentile\n", "Value Percentile\n1 x\n", "{}"] {
            assert!(matches!(read(text, None), Ok(None)), "{text}");
        }
    }
}
