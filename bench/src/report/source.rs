//! Reads a result file of any supported kind.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use harness::about::About;
use harness::print;
use serde::Serialize;
use serde_json::Value;
use serde_json::error::Category;
use system_tests::cluster::outcome::ClusterReport;

use super::details::Details;
use super::hdr::{self, Curve, Latencies, TimeUnit};
use super::memtier;
use crate::compare::report::CompareReport;
use crate::input;
use crate::load::report::{Latency, LoadReport};
use crate::origin::outcome::OriginReport;
use crate::replay::ReplayReport;
use crate::sweep::SweepReport;

/// The suffix of every error message.
const EXPECTED: &str = "expected what --json of load, sweep, compare, replay, cluster or origin writes, \
                        memtier_benchmark's --json-out-file, or an HdrHistogram percentile table or log";

/// The most text in a file, after decompression.
const TEXT_BYTES_MAX: usize = 256 << 20;
/// This many leading bytes decide whether a file is text.
const HEAD_BYTES: usize = 1024;

/// Results under a name.
#[derive(Debug, Serialize)]
pub struct Source {
    /// The label for lines and columns.
    pub name: String,
    /// What was measured.
    pub results: Results,
    /// What the file of another program adds.
    #[serde(skip_serializing_if = "Details::is_empty")]
    pub details: Details,
}

/// The contents of a file.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Results {
    /// Of `compare`.
    Compare(Box<CompareReport>),
    /// Of `load`.
    Load(Box<LoadReport>),
    /// Of `sweep`.
    Sweep(Box<SweepReport>),
    /// Of `replay`.
    Replay(Box<ReplayReport>),
    /// Of `cluster`.
    Cluster(Box<ClusterReport>),
    /// Of `origin`.
    Origin(Box<OriginReport>),
    /// Of HdrHistogram: (quantile, microseconds).
    Curve(Vec<(f64, f64)>),
}

impl Source {
    /// Results without details.
    pub fn new(name: &str, results: Results) -> Source {
        Source { name: name.into(), results, details: Details::default() }
    }

    /// Reads `[NAME=]FILE`; the name defaults to the file's. A report's own JSON and a tagged log contain several
    /// sources. `hdr_unit` overrides the unit of HdrHistogram values.
    ///
    /// # Errors
    /// One line: the file, what is wrong with it, and what was expected.
    pub fn read(input: &str, hdr_unit: Option<TimeUnit>) -> io::Result<Vec<Source>> {
        let is_named = is_named(input);
        let (name, path) = split_name(input, is_named);
        let wrong = |what: String| io::Error::other(format!("{}: {what}", path.display()));
        let text = read_text(&path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => wrong(format!("is not a text file; {EXPECTED}")),
            io::ErrorKind::FileTooLarge => wrong(error.to_string()),
            _ => wrong(format!("{error}; {EXPECTED}")),
        })?;
        if let Some(Latencies { curves, assumed, warning }) = hdr::read(&text, hdr_unit).map_err(wrong)? {
            warning.inspect(|warning| print::stderr(format_args!("{}: {warning}", path.display())));
            if let Some(unit) = assumed {
                let (path, unit) = (path.display(), unit.name());
                print::stderr(format_args!("{path} states no unit: assuming {unit}; override with --hdr-unit"));
            }
            let named = |tag: String| if tag.is_empty() { name.clone() } else { format!("{name}, {tag}") };
            let source =
                |Curve { tag, points, details }| Source { name: named(tag), results: Results::Curve(points), details };
            return Ok(curves.into_iter().map(source).collect());
        }
        let mut sources = parse(&text).map_err(wrong)?;
        for source in &mut sources {
            source.name = match (is_named, source.name.is_empty()) {
                (_, true) => name.clone(),
                (true, false) => format!("{name}, {}", source.name),
                (false, false) => std::mem::take(&mut source.name),
            };
        }
        Ok(sources)
    }

    /// The run's metadata.
    pub fn about(&self) -> Option<&About> {
        match &self.results {
            Results::Compare(report) => report.about.as_ref(),
            Results::Load(report) => report.about.as_ref(),
            Results::Sweep(report) => Some(&report.about),
            Results::Replay(report) => Some(&report.about),
            Results::Cluster(report) => Some(&report.about),
            Results::Origin(report) => Some(&report.about),
            Results::Curve(_) => None,
        }
    }

    /// The latencies of a load.
    pub fn latency(&self) -> Option<&Latency> {
        match &self.results {
            Results::Load(report) => Some(&report.latency),
            Results::Compare(_)
            | Results::Sweep(_)
            | Results::Replay(_)
            | Results::Cluster(_)
            | Results::Origin(_)
            | Results::Curve(_) => None,
        }
    }
}

/// Whether `input` is `NAME=FILE`. An equals sign may also be part of a file's name.
pub fn is_named(input: &str) -> bool {
    input.contains('=') && !Path::new(input).is_file()
}

/// Appends a number to duplicate names, so that tables are unambiguous.
pub fn disambiguate(sources: &mut [Source]) {
    for at in 1..sources.len() {
        let (before, rest) = sources.split_at_mut(at);
        let is_taken = |name: &str| before.iter().any(|other| other.name == name);
        let name = rest[0].name.clone();
        let names = std::iter::once(name.clone()).chain((2..).map(|number| format!("{name} ({number})")));
        rest[0].name = names.into_iter().find(|name| !is_taken(name)).expect("the sequence is infinite");
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    input::text(input::open(path)?)?.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > TEXT_BYTES_MAX {
        let text = format!("has more than {} MiB of text: split it", TEXT_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    // A date in a log's comments may be in a legacy code page.
    String::from_utf8(bytes).or_else(|error| {
        match input::is_text(&error.as_bytes()[..error.as_bytes().len().min(HEAD_BYTES)]) {
            true => Ok(String::from_utf8_lossy(error.as_bytes()).into_owned()),
            false => Err(io::ErrorKind::InvalidData.into()),
        }
    })
}

fn split_name(input: &str, is_named: bool) -> (String, PathBuf) {
    if let Some((name, path)) = input.split_once('=').filter(|_| is_named) {
        return (name.to_owned(), path.into());
    }
    let path = PathBuf::from(input);
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    (stem, path)
}

fn parse(text: &str) -> Result<Vec<Source>, String> {
    if text.trim().is_empty() {
        return Err(format!("is empty: the run that writes it has not finished; {EXPECTED}"));
    }
    if !text.trim_start().starts_with(['{', '[']) {
        return Err(format!("is neither JSON nor an HdrHistogram file; {EXPECTED}"));
    }
    let repaired = memtier::repaired(text);
    let text = repaired.as_deref().unwrap_or(text);
    let value: Value = serde_json::from_str(text).map_err(|error| match error.classify() {
        Category::Eof if memtier::has_no_results(text) => {
            "has memtier_benchmark's settings but no results: look for an error in its output, and run it again".into()
        }
        Category::Eof => format!("is truncated at line {}: run or copy it again", error.line()),
        Category::Syntax | Category::Data | Category::Io => format!("is not JSON: {error}; {EXPECTED}"),
    })?;
    match value {
        Value::Array(sources) if !sources.is_empty() => sources.into_iter().map(parse_source).collect(),
        value if memtier::stats(&value).is_some() => {
            let (report, details) = memtier::read(&value, text)?;
            Ok(vec![Source { name: String::new(), results: Results::Load(Box::new(report)), details }])
        }
        value => Ok(vec![Source::new("", parse_results(value)?)]),
    }
}

/// Parses one of the sources that `report --out x.json` wrote together.
fn parse_source(mut value: Value) -> Result<Source, String> {
    let (name, results) = (value["name"].as_str().map(str::to_owned), value.get_mut("results").map(Value::take));
    let (Some(name), Some(results)) = (name, results) else { return Err(foreign()) };
    let results = match results {
        Value::Array(_) => Results::Curve(serde_json::from_value(results).map_err(|_| foreign())?),
        results => parse_results(results)?,
    };
    let details = value.get_mut("details").map(|details| serde_json::from_value(details.take()).map_err(|_| foreign()));
    Ok(Source { name, results, details: details.transpose()?.unwrap_or_default() })
}

fn foreign() -> String {
    format!("is JSON of another program; {EXPECTED}")
}

/// Detects the kind by a field unique to it, so that a malformed file gets the error of its own kind.
fn parse_results(value: Value) -> Result<Results, String> {
    let has = |field: &str| value.get(field).is_some();
    let (kind, results) = if has("cells") {
        ("compare", serde_json::from_value(value).map(|report| Results::Compare(Box::new(report))))
    } else if has("steps") {
        ("sweep", serde_json::from_value(value).map(|report: SweepReport| Results::Sweep(Box::new(report.repaired()))))
    } else if has("rows") {
        ("replay", serde_json::from_value(value).map(|report| Results::Replay(Box::new(report))))
    } else if has("pulse") {
        ("cluster", serde_json::from_value(value).map(|report| Results::Cluster(Box::new(report))))
    } else if has("herd") {
        ("origin", serde_json::from_value(value).map(|report| Results::Origin(Box::new(report))))
    } else if has("latency") {
        ("load", serde_json::from_value(value).map(|report| Results::Load(Box::new(memtier::marked(report)))))
    } else {
        return Err(foreign());
    };
    results.map_err(|error| format!("has incomplete results of `{kind}` ({error}); {EXPECTED}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_name_defaults_to_the_file_name() {
        assert_eq!(split_name("out/redis.hdr", false).0, "redis");
        assert_eq!(split_name("out/rate=7.json", false).0, "rate=7");
        assert_eq!(split_name("Redis 7=out/x.json", true), ("Redis 7".to_owned(), PathBuf::from("out/x.json")));
    }

    #[test]
    fn an_unknown_file_gives_a_one_line_error() {
        let load = serde_json::json!({ "latency": { "count": 1 } }).to_string();
        for (text, what) in [
            ("", "is empty"),
            ("hello", "neither JSON nor"),
            ("Value Percentile", "neither JSON nor"),
            ("{\n\"requests\": 1,\n", "is truncated at line"),
            ("{\"configuration\":{\"key_pattern\": \"R:R\"},", "settings but no results"),
            ("{\"requests\": x}", "is not JSON"),
            ("{}", "another program"),
            ("[]", "another program"),
            ("[1]", "another program"),
            ("{\"name\": \"left-pad\", \"version\": \"1.0\"}", "another program"),
            ("{\"cells\":1}", "results of `compare`"),
            (&load, "results of `load`"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(what) && error.lines().count() == 1, "{text}: {error}");
            assert!(error.contains("expected") || error.contains("again"), "the error suggests no fix: {error}");
        }
    }

    #[test]
    fn duplicate_source_names_are_numbered() {
        let source = |name: &&str| Source::new(name, Results::Curve(Vec::new()));
        let mut sources: Vec<Source> = ["a", "a", "b", "a", "a (2)"].iter().map(source).collect();
        disambiguate(&mut sources);
        let names: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
        assert_eq!(names, ["a", "a (2)", "b", "a (3)", "a (2) (2)"]);
    }
}
