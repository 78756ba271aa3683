//! `pinion-bench report`: renders the results of `load`, `compare`, `sweep`, `replay`, `cluster` and `origin` as one
//! page.
//!
//! ```text
//! JSON, hdr ---> source ---> merge ---> headline, sections ---> page of grids and charts ---> .html, .txt, .csv
//!                              '---> .json, .hgrm of a load
//! ```

mod breakdown;
mod chart;
mod clusters;
mod compares;
mod details;
mod grid;
pub mod hdr;
mod headline;
pub mod memtier;
mod merge;
mod origins;
mod page;
mod samples;
mod sections;
mod sla;
mod source;
mod unit;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use harness::{files, print};
use system_tests::cluster::outcome::ClusterReport;

use self::hdr::TimeUnit;
use self::page::Page;
use self::sla::Sla;
use self::source::{Results, Source};
use crate::load::report::hgrm;
use crate::origin::outcome::OriginReport;

/// Flags of `pinion-bench report`.
#[derive(clap::Args)]
pub struct Options {
    /// JSON from load, compare, sweep, replay, cluster, origin or memtier_benchmark, or an HdrHistogram percentile
    /// table or log. Two files of the same kind are also compared side by side
    #[arg(required = true, value_name = "[NAME=]FILE")]
    inputs: Vec<String>,
    /// Output file: a page (.html), tables (.txt, .csv), data (.json), or the latencies of a load (.hgrm)
    #[arg(long, short, default_value = "report.html", value_name = "FILE")]
    out: PathBuf,
    /// Add up load generators that ran at the same time: all files, or those with the same NAME
    #[arg(long)]
    merge: bool,
    /// Latency limits to draw as lines on the page's charts: 2ms, or p99=2ms,p99.9=5ms
    #[arg(long, value_delimiter = ',', value_name = "[PERCENTILE=]LATENCY")]
    sla: Vec<Sla>,
    /// Title of the report
    #[arg(long)]
    title: Option<String>,
    /// Unit of HdrHistogram files [default: detected from the program that wrote them]
    #[arg(long, value_enum, value_name = "UNIT")]
    hdr_unit: Option<TimeUnit>,
}

/// The page for a single `cluster` run.
pub fn of_cluster(report: &ClusterReport) -> Page {
    let results = Results::Cluster(Box::new(report.clone()));
    sections::page(Some("What faults cost this cluster"), &[Source::new("all faults", results)])
}

/// The page for a single `origin` run.
pub fn of_origin(report: &OriginReport) -> Page {
    let results = Results::Origin(Box::new(report.clone()));
    sections::page(Some("Pinion in front of PostgreSQL"), &[Source::new("read-through", results)])
}

/// Writes the report.
///
/// # Errors
/// An input is unreadable or in an unknown format, or inputs cannot be merged.
pub fn run(options: &Options) -> io::Result<()> {
    let read = |input: &String| match options.merge && !source::is_named(input) {
        true => Source::read(&format!("merged={input}"), options.hdr_unit),
        false => Source::read(input, options.hdr_unit),
    };
    let sources = options.inputs.iter().map(read).collect::<io::Result<Vec<Vec<Source>>>>()?;
    let mut sources: Vec<Source> = sources.into_iter().flatten().collect();
    if options.merge {
        sources = merge::by_name(sources).map_err(io::Error::other)?;
    }
    source::disambiguate(&mut sources);
    let extension = options.out.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    let mut page = sections::page(options.title.as_deref(), &sources);
    sla::draw(&options.sla, &mut page);
    let write = |text: String| files::write(&options.out, |out| out.write_all(text.as_bytes()));
    match extension.as_str() {
        "html" | "htm" => write(page.html())?,
        "txt" => write(page.text())?,
        "csv" => write(page.csv())?,
        "json" => files::write_json(&options.out, &sources)?,
        "hgrm" | "hdr" => {
            let latency = sources.iter().find_map(Source::latency);
            let latency = latency.ok_or_else(|| io::Error::other("there are no latencies of a load in these files"))?;
            write(hgrm(latency))?;
        }
        _ => return Err(io::Error::other("--out must end in .html, .txt, .csv, .json or .hgrm")),
    }
    print::line(format_args!("wrote {}", options.out.display()))
}
