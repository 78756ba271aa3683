//! `pinion-tune plan`: decides how Pinion should run on a host, with reasons.
//!
//! ```text
//! Facts + Wishes --cores--> Roles --propose--> Plan, Reasons --format--> TOML
//!                                                 +--differences--> what this host, or a new plan, has otherwise
//! ```
//!
//! Invariants
//! - Changes nothing but the file that --output names, and replaces that one only with --force.

mod cores;
mod differences;
mod format;
mod irqs;
mod latency;
mod memory;
mod propose;
mod ssd;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use console::Style;
use serde::de::DeserializeOwned;

use crate::apply::Preparation;
use crate::disk::parse_size;
use crate::facts::HostLimits;
use crate::jitter::Jitter;
use crate::probe;
use crate::tree::Tree;
use crate::words::{counted, print, wrapped};

pub use differences::{differences, foreign};
pub use format::{Core, Host, Irq, Memory, Node, Plan, Reasons, Ssd};
pub use propose::{Proposal, propose};
pub use ssd::Measured;
pub(crate) use ssd::disk_of;

/// Columns of the explanation.
const COLUMNS: usize = 100;

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Options,
    /// Plan for another host, from the output of `pinion-tune probe --json` there
    #[arg(long, value_name = "FILE", conflicts_with = "root")]
    facts: Option<PathBuf>,
    /// The output of `pinion-tune disk --json`, for read-depth; repeat for several SSDs
    #[arg(long, value_name = "FILE")]
    disk: Vec<PathBuf>,
    /// The output of `pinion-tune jitter --json`, for quiet CPUs, real-time priority, idle states and busy polling
    #[arg(long, value_name = "FILE")]
    jitter: Option<PathBuf>,
    /// Write the plan to a new file
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace the file if it exists
    #[arg(long, requires = "output")]
    force: bool,
    /// Explain the decisions instead of printing the plan
    #[arg(long, conflicts_with_all = ["output", "diff"])]
    explain: bool,
    /// Compare a plan with this host and with a fresh plan; pass the flags that it was made with. Exits with 1 if they
    /// differ
    #[arg(long, value_name = "PLAN", conflicts_with_all = ["output", "facts"])]
    diff: Option<PathBuf>,
    /// Read a copy of another host's sys and proc directories
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// The user's options for a plan.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Number of event loops; chosen from the host by default
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub cores: Option<usize>,
    /// Cores dedicated to network interrupts; 0 shares them with the event loops
    #[arg(long, value_name = "N")]
    pub irq_cores: Option<usize>,
    /// The network card that carries the cache's traffic; repeat for several. The fastest ones by default
    #[arg(long, value_name = "NAME")]
    pub nic: Vec<String>,
    /// The server's memory, such as 64gb; half of the host's by default
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub memory: Option<u64>,
    /// Directory for the SSD tier; repeat to spread the keys over several disks
    #[arg(long, value_name = "DIR", value_parser = parse_directory)]
    pub l2_path: Vec<PathBuf>,
    /// Total size of the SSD tier, such as 500gb
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub l2_size: Option<u64>,
    /// The SSD measurements.
    #[arg(skip)]
    pub measured: Vec<Measured>,
    /// The delays of the CPUs.
    #[arg(skip)]
    pub jitter: Option<Jitter>,
}

/// Prints or writes a plan, explains it, or compares one.
///
/// # Errors
/// One line that says what is wrong and how to fix it.
pub fn run(args: &Args) -> Result<(), String> {
    let tree = Tree::directory(&args.root);
    let facts: HostLimits = match &args.facts {
        Some(file) => read_json(file, "pinion-tune probe --json")?,
        None => probe::read(&tree),
    };
    let mut options = args.options.clone();
    for file in &args.disk {
        options.measured.push(read_json(file, "pinion-tune disk --json")?);
    }
    options.jitter = args.jitter.as_ref().map(|file| read_json(file, "pinion-tune jitter --json")).transpose()?;
    let proposal = propose(&facts, &options)?;
    if let Some(file) = &args.diff {
        let plan = read(file)?;
        let preparation = Preparation::new(&plan, &facts, &tree);
        return compare(file, &differences(&plan, &proposal.plan, &facts, &preparation));
    }
    if args.explain {
        return print(&explanation(&proposal));
    }
    match &args.output {
        Some(file) => write(file, &proposal.toml(), args.force),
        None => print(&proposal.toml()),
    }
}

/// Reads a plan from a file.
///
/// # Errors
/// One line that names the file.
pub fn read(file: &Path) -> Result<Plan, String> {
    let text = fs::read_to_string(file).map_err(|error| {
        format!("cannot read {}: {error}; `pinion-tune plan -o FILE` writes a plan", file.display())
    })?;
    Plan::read(&text).map_err(|why| format!("{}: {why}; `pinion-tune plan` writes a new one", file.display()))
}

/// Reads a plan, and checks that it is for the host with these facts.
///
/// # Errors
/// One line that names the file.
pub fn read_for(file: &Path, facts: &HostLimits) -> Result<Plan, String> {
    let plan = read(file)?;
    match foreign(&plan, facts) {
        None => Ok(plan),
        Some(why) => {
            Err(format!("{} is for another host: {why}; `pinion-tune plan` writes one for this host", file.display()))
        }
    }
}

/// Reads the JSON that the command `maker` prints.
pub(crate) fn read_json<T: DeserializeOwned>(file: &Path, maker: &str) -> Result<T, String> {
    let text = fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}; make it with `{maker}`", file.display()))
}

fn compare(file: &Path, differences: &[String]) -> Result<(), String> {
    print(&differences.iter().map(|line| format!("{line}\n")).collect::<String>())?;
    match differences.len() {
        0 => Ok(()),
        count => Err(format!("{} between {} and this host", counted(count, "difference"), file.display())),
    }
}

fn explanation(proposal: &Proposal) -> String {
    let mut text = String::new();
    let mut paragraph = |title: &str, body: &str| {
        if !title.is_empty() {
            text.push_str(&format!("{}\n", Style::new().bold().apply_to(title)));
        }
        body.lines().flat_map(|line| wrapped(line, COLUMNS)).for_each(|line| text.push_str(&(line + "\n")));
        text.push('\n');
    };
    proposal.head.iter().for_each(|line| paragraph("", line));
    proposal.story.iter().for_each(|(title, body)| paragraph(title, body));
    text.trim_end().to_owned() + "\n"
}

fn write(file: &Path, text: &str, replaces: bool) -> Result<(), String> {
    let opened = if replaces { File::create(file) } else { File::create_new(file) };
    opened.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => format!("{} exists; --force replaces it", file.display()),
        _ => format!("cannot write {}: {error}; name a file in a writable directory", file.display()),
    })
}

fn parse_count(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|&count| count > 0).ok_or_else(|| "use a number of at least 1".to_owned())
}

/// Makes the path absolute, since the server may start in another directory.
fn parse_directory(text: &str) -> Result<PathBuf, String> {
    std::path::absolute(text).map_err(|error| format!("invalid path: {error}"))
}
