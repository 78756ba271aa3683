//! The `pinion-l2` tool. `inspect FILE` describes a shard's SSD file and verifies its items.
//!
//! ```text
//! FILE --superblock--> which index, and where --index slots--> frames, region by region
//! ```
//!
//! Invariant: `inspect` opens files read-only. `pinion-l2 rewrite`, which writes, is in `rewrite.rs`.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use l2::raw::Words;
use l2::{Inspection, RegionFindings, SUPERBLOCKS_BYTES, Superblock};
use rustix::fs::{Advice, fadvise};

use crate::ssd;

/// Index slots loaded at a time: 256 MiB.
const SLOTS_MAX: usize = 1 << 24;
/// The end of the year 9999 in Unix milliseconds, since HTTP dates have four-digit years.
const DATE_MS_MAX: u64 = 253_402_300_799_000;

/// Inspects and rewrites the files of Pinion's SSD tier
#[derive(Parser)]
#[command(name = "pinion-l2", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Describe a shard's file and verify every item in its index
    ///
    /// Nothing is modified, and an encrypted file needs no key. The server may be running: two runs then differ, and a
    /// bad item is counted only if it is still indexed afterwards.
    ///
    /// Exit status: 0 if all items are valid, 1 if any is not, 2 if the file cannot be read.
    Inspect(Options),
    /// Replace a directory's files with copies that btrfs overwrites in place
    ///
    /// Copy-on-write files grow with every write until the disk is full. The server must be stopped, and restarts with
    /// the same data. The disk needs space for one more file. An interrupted rewrite changes nothing and can be
    /// repeated.
    Rewrite {
        /// One or more directories of the server's --l2-path
        #[arg(required = true, value_name = "DIRECTORY")]
        dir: Vec<PathBuf>,
    },
}

#[derive(Args)]
struct Options {
    /// The file, such as shard-000.l2 in the server's --l2-path
    file: PathBuf,
    /// Its index, if it is not in the default location
    #[arg(long, value_name = "FILE")]
    index: Option<PathBuf>,
    /// The server's --l2-index-path, which holds the index while it runs and after a kill
    #[arg(long, value_name = "DIR", default_value = "/dev/shm")]
    index_path: PathBuf,
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let wrong = match Cli::parse().command {
        Command::Inspect(options) => inspect(&options),
        Command::Rewrite { dir } => dir.iter().try_for_each(|dir| rewrite(dir)).map(|()| 0),
    };
    match wrong {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        Err(line) => {
            eprintln!("pinion-l2: {line}");
            ExitCode::from(2)
        }
    }
}

/// Prints the report on a file and returns the number of invalid frames.
fn inspect(options: &Options) -> Result<u64, String> {
    let shown = options.file.display();
    let failed = |error: io::Error| format!("cannot read {shown}: {error}");
    let file = File::open(&options.file).map_err(failed)?;
    let superblock = superblock_of(&file, &options.file)?;
    print(&about(&superblock))?;
    if file.metadata().map_err(failed)?.len() < superblock.geometry.file_bytes() {
        return Err(format!("{shown} is truncated; copy it again, or start over with --l2-reset yes"));
    }
    let mut inspection = match open_index(options, &superblock) {
        Ok(inspection) => inspection,
        Err(why) if options.index.is_none() => {
            print(&format!("\nItems cannot be checked without the index: {why}\n"))?;
            return Ok(0);
        }
        Err(why) => return Err(why),
    };
    let regions = check(&mut inspection, &file, superblock.geometry.region_count).map_err(failed)?;
    let wrong = regions.iter().map(|region| region.wrong).sum();
    // A server may have restarted the file with another index meanwhile.
    if wrong > 0 && superblock_of(&file, &options.file)? != superblock {
        return Err(format!("{shown}: a server has started or stopped meanwhile; inspect it again"));
    }
    print(&table(&regions))?;
    Ok(wrong)
}

/// Rewrites the files of a directory, with a progress bar if standard error is a terminal.
fn rewrite(dir: &Path) -> Result<(), String> {
    let bar = bar("rewriting {msg}", 0);
    let on_progress = |path: &Path, done, all| {
        bar.set_length(all);
        bar.set_message(path.display().to_string());
        bar.set_position(done);
    };
    // Drop the `--l2-path` prefix from errors: this tool takes the directory as an argument.
    let count = ssd::rewrite(dir, on_progress).map_err(|line| line.replacen("--l2-path: ", "", 1))?;
    bar.finish_and_clear();
    let shown = dir.display();
    print(&match count {
        0 => format!("{shown}: nothing to rewrite; the next start creates new files\n"),
        _ => format!("{shown}: {count} files rewritten\n"),
    })
}

fn bar(what: &str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(&format!("{what} {{bar:40.cyan/dim}} {{percent:>3}} %  {{eta}} left"))
        .expect("the template is well-formed")
        .progress_chars("━━─");
    ProgressBar::new(length).with_style(style)
}

fn print(text: &str) -> Result<(), String> {
    io::stdout().write_all(text.as_bytes()).map_err(|error| format!("cannot write to standard output: {error}"))
}

fn superblock_of(file: &File, path: &Path) -> Result<Superblock, String> {
    let mut bytes = vec![0; SUPERBLOCKS_BYTES];
    let length = file.read_at(&mut bytes, 0).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Superblock::read(&bytes[..length]).map_err(|why| format!("{}: {why}", path.display()))
}

fn about(superblock: &Superblock) -> String {
    let Superblock { geometry, identity, .. } = superblock;
    let written = UNIX_EPOCH + Duration::from_millis(superblock.written_ms.min(DATE_MS_MAX));
    let stopped = if superblock.saved_words.is_some() { "cleanly" } else { "no: a server uses it, or was killed" };
    let encrypted = superblock.keys.as_ref().map_or("no".to_owned(), |keys| format!("yes, data keys: {}", keys.len()));
    let rows = [
        ("format", superblock.version.to_string()),
        ("shard", format!("{} of {}", superblock.shard, superblock.shard_count)),
        ("size", format!("{} MiB", geometry.file_bytes() >> 20)),
        ("regions", format!("{} of {} KiB", geometry.region_count, geometry.region_bytes >> 10)),
        ("index", format!("{} KiB", (Inspection::words_for(superblock) * size_of::<u64>()) >> 10)),
        ("identity", format!("{identity:016x}")),
        ("written", httpdate::fmt_http_date(written)),
        ("stopped", stopped.to_owned()),
        ("encrypted", encrypted),
    ];
    rows.iter().map(|(name, value)| format!("{name:<10} {value}\n")).collect()
}

fn open_index(options: &Options, superblock: &Superblock) -> Result<Inspection, String> {
    let dir = options.file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let path = match (&options.index, superblock.saved_words) {
        (Some(path), _) => path.clone(),
        (None, Some(_)) => options.file.with_extension("index"),
        (None, None) => ssd::index_path(dir, &options.index_path, superblock.shard as usize),
    };
    let words = File::open(&path).and_then(|file| Words::view(&file, Inspection::words_for(superblock)));
    let words = words.map_err(|error| format!("cannot read {}: {error}; specify it with --index", path.display()))?;
    Inspection::new(superblock, words, SLOTS_MAX)
        .ok_or_else(|| format!("{} is damaged, outdated or of another file; choose another --index", path.display()))
}

/// Checks all regions, with a progress bar if standard error is a terminal.
fn check(inspection: &mut Inspection, file: &File, region_count: u32) -> io::Result<Vec<RegionFindings>> {
    let bar = bar("checking", u64::from(region_count));
    let read = |into: &mut [u8], at: u64| {
        file.read_exact_at(into, at)?;
        // The data is not read again, so drop it from the page cache. A failure is harmless.
        let _ = fadvise(file, at, std::num::NonZeroU64::new(into.len() as u64), Advice::DontNeed);
        Ok(())
    };
    let regions = (0..region_count).map(|region| {
        bar.inc(1);
        inspection.region(region, read)
    });
    let regions = regions.collect();
    bar.finish_and_clear();
    regions
}

fn table(regions: &[RegionFindings]) -> String {
    let mut text =
        format!("\n{:>6} {:>12} {:<5} {:>10} {:>12} {:>8}\n", "region", "generation", "state", "items", "KiB", "wrong");
    let mut row = |name: &str, generation: &str, state: &str, [items, bytes, wrong]: [u64; 3]| {
        let kib = bytes.div_ceil(1024);
        writeln!(text, "{name:>6} {generation:>12} {state:<5} {items:>10} {kib:>12} {wrong:>8}")
            .expect("writing to a string cannot fail");
    };
    let mut sums = [0; 3];
    for (number, region) in regions.iter().enumerate() {
        let stats = [region.frames, region.frame_bytes, region.wrong];
        sums.iter_mut().zip(stats).for_each(|(sum, value)| *sum += value);
        let state = if region.is_free { "free" } else { "used" };
        row(&number.to_string(), &region.generation.to_string(), state, stats);
    }
    row("all", "", "", sums);
    text
}
