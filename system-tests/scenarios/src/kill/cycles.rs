//! The random sequence of starts and stops in a run, kept so that a failure can be reported with its history.

use std::fmt::Write;
use std::io;
use std::path::Path;

use harness::host;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::directories::{self, Directories};
use super::end::StopMethod;
use super::start::Start;

/// After each stop, a directory is backed up with a probability of one in this many.
const COPIED_ONE_IN: u32 = 3;
/// Cycles shown with a failure.
const CYCLES_SHOWN: usize = 20;

/// One server lifetime: a start, some writes and a stop.
struct Cycle {
    start: Start,
    /// The number of its first write.
    first_write: u64,
    end: Option<StopMethod>,
    copied: Option<usize>,
}

/// The cycles so far.
pub struct Cycles {
    /// Separate from the request generator, so a seed gives the same history for any number of requests.
    rng: StdRng,
    directories: Directories,
    cores: Vec<usize>,
    cycles: Vec<Cycle>,
}

impl Cycles {
    /// Creates an empty history, with all directories under `root`.
    pub fn new(root: &Path, seed: u64) -> io::Result<Cycles> {
        let cores = host::allowed_cpus()?;
        let directories = Directories::new(root)?;
        Ok(Cycles { rng: StdRng::seed_from_u64(seed), directories, cores, cycles: Vec::new() })
    }

    /// Picks the next start, prepares its directories and returns its flags. `first_write` is the number of the next
    /// write.
    pub fn start(&mut self, first_write: u64) -> io::Result<Vec<String>> {
        let start = match self.cycles.last() {
            Some(last) => last.start.next(&mut self.rng, self.cores.len(), self.directories.copied()),
            None => Start::first(&mut self.rng),
        };
        let mut flags = self.directories.prepare(&start)?;
        if let Some(cores) = self.cores.get(..start.cores) {
            flags.extend(["--cores".to_owned(), host::cpu_list(cores)]);
        }
        self.cycles.push(Cycle { start, first_write, end: None, copied: None });
        Ok(flags)
    }

    /// Whether the last start had the same settings as the previous one, so that only data held solely in memory may be
    /// lost.
    pub fn is_unchanged(&self) -> bool {
        match self.cycles.as_slice() {
            [.., before, last] => last.start == Start { restored: None, ..before.start.clone() },
            _ => false,
        }
    }

    /// Picks how the server is stopped.
    pub fn end(&mut self) -> StopMethod {
        let end = StopMethod::draw(&mut self.rng);
        self.cycles.last_mut().expect("one has started").end = Some(end);
        end
    }

    /// Possibly backs up a directory. Call it after the server has exited.
    pub fn copy(&mut self) -> io::Result<()> {
        let number = self.rng.random_range(0..directories::COUNT);
        if self.rng.random_ratio(1, COPIED_ONE_IN) {
            self.directories.copy(number)?;
            self.cycles.last_mut().expect("one has started").copied = Some(number);
        }
        Ok(())
    }

    /// Describes the last cycles, one per line.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        let first = self.cycles.len().saturating_sub(CYCLES_SHOWN);
        for (number, Cycle { start, first_write, end, copied }) in self.cycles.iter().enumerate().skip(first) {
            let _ = write!(text, "\n  cycle {number}: {start}; writes from {first_write} on");
            let _ = end.map_or(Ok(()), |end| write!(text, "; {end}"));
            let _ = copied.map_or(Ok(()), |directory| write!(text, "; directory {directory} backed up"));
        }
        text
    }
}
