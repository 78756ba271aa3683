//! The seed runner: runs a scenario once for each seed, on several threads, and reports the seeds that fail.
//!
//! Invariant: every failure comes with the command that repeats its seed.

mod summary;

use std::cell::RefCell;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{env, io, thread};

use clap::{Args, value_parser};
use tempfile::TempDir;

pub use self::summary::Summary;
use crate::check::{Check, Outcome, Violation};
use crate::timer::Timer;
use crate::{about, print};

/// The flags that choose seeds and how many run at once. Each takes a value.
const SEED_FLAGS: [&str; 4] = ["--seed", "--seeds", "--first-seed", "--jobs"];

/// The flags that choose the seeds.
#[derive(Args)]
pub struct Seeds {
    /// Number of seeds to run
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    seeds: u64,
    /// The first of these seeds
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Run only this seed, and print its actions as they happen
    #[arg(long, conflicts_with_all = ["seeds", "first_seed"])]
    seed: Option<u64>,
}

impl Seeds {
    /// The number of seeds.
    pub fn count(&self) -> u64 {
        if self.seed.is_some() { 1 } else { self.seeds }
    }

    /// The seed that runs as number `index`.
    pub fn at(&self, index: u64) -> u64 {
        self.seed.unwrap_or(self.first_seed.wrapping_add(index))
    }
}

/// The flags of a scenario whose seeds are independent of each other.
#[derive(Args)]
pub struct Runner {
    #[command(flatten)]
    seeds: Seeds,
    /// Seeds to run at the same time; a seed mostly waits
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Directory for the servers' files and logs, which are kept if a seed fails; it must support direct I/O
    /// [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Runner {
    /// Plays every seed, and reports those that fail at once. `play` must end its servers before it returns.
    ///
    /// # Errors
    /// A directory cannot be created, or stdout cannot be written. [`Summary::finish`] has the result of the seeds.
    pub fn run(&self, stop: &AtomicBool, play: impl Fn(&Trial<'_>) -> Outcome + Sync) -> io::Result<Summary> {
        let (count, next) = (self.seeds.count(), AtomicU64::new(0));
        let summary = Summary::new(count);
        let work = |job| loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count || stop.load(Ordering::Relaxed) {
                return io::Result::Ok(());
            }
            let mut trial = self.trial(self.seeds.at(index), job, stop)?;
            let outcome = play(&trial);
            // SIGINT may reach the servers too, so the result of an interrupted seed is meaningless.
            if !stop.load(Ordering::Relaxed) {
                trial.record.get_mut().violations.extend(outcome.err());
                summary.add(trial)?;
            }
        };
        thread::scope(|scope| {
            let jobs = Vec::from_iter((0..self.jobs.min(count) as usize).map(|job| scope.spawn(move || work(job))));
            jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
        })?;
        Ok(summary)
    }

    fn trial<'a>(&self, seed: u64, job: usize, stop: &'a AtomicBool) -> io::Result<Trial<'a>> {
        let parent = std::path::absolute(self.dir.clone().unwrap_or_else(env::temp_dir))?;
        let directory = TempDir::with_prefix_in(format!("pinion-ops-{seed}-"), &parent).map_err(|error| {
            let parent = parent.display();
            io::Error::other(format!("cannot create a directory in {parent} ({error}): give a writable one with --dir"))
        })?;
        let (timer, is_verbose) = (Timer::new(stop), self.seeds.seed.is_some());
        Ok(Trial { seed, job, timer, directory, is_verbose, record: RefCell::default() })
    }
}

/// The run of one seed, and what is reported if it fails.
pub struct Trial<'a> {
    /// The seed.
    pub seed: u64,
    /// The number of the thread. No two seeds that run at the same time have the same.
    pub job: usize,
    /// Starts with the seed.
    pub timer: Timer<'a>,
    directory: TempDir,
    is_verbose: bool,
    record: RefCell<Record>,
}

/// What a seed has done.
#[derive(Default)]
struct Record {
    settings: String,
    steps: Vec<String>,
    violations: Vec<Violation>,
    write_count: u64,
}

impl Trial<'_> {
    /// An empty directory, which is kept if the seed fails.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Records the settings that the seed has drawn.
    pub fn describe(&self, settings: impl Display) {
        self.record.borrow_mut().settings = settings.to_string();
        if self.is_verbose {
            print::stderr(format_args!("seed {}: {settings}", self.seed));
        }
    }

    /// Records a step.
    pub fn note(&self, step: impl Display) {
        let line = format!("  {:6.2} s  {step}", self.timer.now() as f64 / 1e9);
        if self.is_verbose {
            print::stderr(&line);
        }
        self.record.borrow_mut().steps.push(line);
    }

    /// Adds to the total of the writes that were checked.
    pub fn count_writes(&self, count: u64) {
        self.record.borrow_mut().write_count += count;
    }

    /// Records a violation after which the seed can continue. Only the first of each check is kept.
    pub fn report(&self, violation: Violation) {
        if !self.has_violated(violation.check) {
            self.note(format_args!("violated {}", violation.check.name()));
            self.record.borrow_mut().violations.push(violation);
        }
    }

    /// True if a violation of this check has been reported.
    pub fn has_violated(&self, check: Check) -> bool {
        self.record.borrow().violations.iter().any(|earlier| earlier.check == check)
    }
}

/// The command line of this process, changed to run only `seed`.
pub fn repeat_command(seed: u64) -> String {
    about::command(with_seed(env::args_os().map(|word| word.to_string_lossy().into_owned()), seed).into_iter())
}

/// Adds [`repeat_command`] to the error of a scenario that runs a single seed.
pub fn with_repeat_command(error: io::Error, seed: u64) -> io::Error {
    if print::is_stdout_closed(&error) {
        return error;
    }
    io::Error::new(error.kind(), format!("{error}\n  to repeat: {}", repeat_command(seed)))
}

fn with_seed(mut words: impl Iterator<Item = String>, seed: u64) -> Vec<String> {
    let (mut kept, mut separator) = (Vec::new(), None);
    while let Some(word) = words.next() {
        match word.split_once('=') {
            _ if word == "--" => {
                separator = Some(word);
                break;
            }
            Some((flag, _)) if SEED_FLAGS.contains(&flag) => {}
            None if SEED_FLAGS.contains(&word.as_str()) => drop(words.next()),
            _ => kept.push(word),
        }
    }
    kept.into_iter().chain(["--seed".to_owned(), seed.to_string()]).chain(separator).chain(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_repeats_a_seed_keeps_all_other_flags() {
        for (given, expected) in [
            ("b ops --seeds 9 --ssd --first-seed=3 --jobs 2", "b ops --ssd --seed 7"),
            ("b kill --seed 1 --dir=a -- --seed 2", "b kill --dir=a --seed 7 -- --seed 2"),
        ] {
            assert_eq!(with_seed(given.split(' ').map(String::from), 7).join(" "), expected);
        }
    }

    #[test]
    fn only_a_seed_that_fails_keeps_its_files() {
        let parent = tempfile::tempdir().unwrap();
        let seeds = Seeds { seeds: 5, first_seed: 11, seed: None };
        let runner = Runner { seeds, jobs: 2, dir: Some(parent.path().into()) };
        let play = |trial: &Trial<'_>| if trial.seed == 13 { Err(Check::WrongData.violated("a")) } else { Ok(()) };
        let error = runner.run(&AtomicBool::new(false), play).unwrap().finish(None).unwrap_err();
        assert_eq!(error.to_string(), "1 of 5 seeds failed: wrong-data");
        let kept = Vec::from_iter(parent.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()));
        assert!(kept.len() == 1 && kept[0].to_string_lossy().starts_with("pinion-ops-13-"), "{kept:?}");
    }
}
