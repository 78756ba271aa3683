//! Samples the server's resident memory and open descriptors over time.
//!
//! Memory growth is measured from the median of the second tenth of the samples to the median of the last tenth. The
//! first tenth is warm-up.

use std::fs;
use std::io;

use harness::clock::Nanos;
use serde::Serialize;

/// The largest allowed growth, as a share of maxmemory.
const GROWTH_MAX: f64 = 0.02;
/// Consecutive samples (two per second) above 101 % of maxmemory that trigger a note.
const ABOVE_MAX: usize = 3;
/// With fewer samples, no trend is checked.
const SAMPLES_MIN: usize = 40;

/// One sample of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Sample {
    /// Since the start of the run.
    pub at_ns: Nanos,
    /// Resident memory.
    pub resident_bytes: u64,
    /// Open descriptors.
    pub descriptors: u64,
}

/// Samples process `pid`. Fails if it has exited.
pub fn sample(pid: u32, at_ns: Nanos) -> io::Result<Sample> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let resident_bytes =
        resident_bytes(&status).ok_or_else(|| io::Error::other("/proc/PID/status has no line VmRSS"))?;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
    Ok(Sample { at_ns, resident_bytes, descriptors })
}

/// Parses VmRSS, which is in kB for any page size. A zombie process has no such line.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// The targets of the open descriptors of `pid`, sorted. Sockets are reduced to their kind.
pub fn descriptors(pid: u32) -> io::Result<Vec<String>> {
    let mut links = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // The descriptor was closed after it was listed.
        let Ok(link) = fs::read_link(entry?.path()) else { continue };
        let link = link.to_string_lossy().into_owned();
        links.push(link.split(":[").next().unwrap_or_default().to_owned());
    }
    // Ignore one snapshot lock file: the server opens it at the first SAVE and keeps it. A second one would be a leak.
    if let Some(at) = links.iter().position(|link| link.ends_with(".rdb.lock")) {
        links.remove(at);
    }
    // The server has one of these files open for a moment whenever it reads it.
    if let Some(at) = links.iter().position(|link| link.ends_with("/smaps") || link.ends_with("/numa_maps")) {
        links.remove(at);
    }
    links.sort();
    Ok(links)
}

/// Statistics over the samples.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Trend {
    /// Peak resident memory.
    pub resident_bytes_max: u64,
    /// Median of the second tenth.
    pub resident_bytes_early: u64,
    /// Median of the last tenth.
    pub resident_bytes_late: u64,
    /// Peak number of descriptors.
    pub descriptors_max: u64,
    /// Longest run of samples above 101 % of maxmemory.
    pub samples_above_limit: usize,
    /// Number of samples.
    pub samples: usize,
}

/// What a full server may have resident: half of the 2% above `maxmemory` that the manual allows.
fn resident_limit(maxmemory: u64) -> u64 {
    maxmemory + maxmemory / 100
}

impl Trend {
    /// The trend of `samples` under a limit of `maxmemory` bytes.
    pub fn of(samples: &[Sample], maxmemory: u64) -> Trend {
        let resident = |part: &[Sample]| median(part.iter().map(|sample| sample.resident_bytes).collect());
        let tenth = samples.len() / 10;
        let limit = resident_limit(maxmemory);
        let runs = samples.split(|sample| sample.resident_bytes <= limit).map(<[Sample]>::len);
        Trend {
            resident_bytes_max: samples.iter().map(|sample| sample.resident_bytes).max().unwrap_or(0),
            resident_bytes_early: resident(&samples[tenth..2 * tenth]),
            resident_bytes_late: resident(&samples[samples.len() - tenth..]),
            descriptors_max: samples.iter().map(|sample| sample.descriptors).max().unwrap_or(0),
            samples_above_limit: runs.max().unwrap_or(0),
            samples: samples.len(),
        }
    }

    /// Fails if resident memory ends above the limit and has grown by more than `GROWTH_MAX`. Growth below
    /// the limit is normal, because the cache refills after each flush.
    pub fn check(&self, maxmemory: u64) -> Result<(), String> {
        let grown = self.resident_bytes_late.saturating_sub(self.resident_bytes_early);
        let is_within =
            self.resident_bytes_late <= resident_limit(maxmemory) || grown as f64 <= GROWTH_MAX * maxmemory as f64;
        if self.samples < SAMPLES_MIN || is_within {
            return Ok(());
        }
        Err(format!("resident memory grew from {} to {} bytes", self.resident_bytes_early, self.resident_bytes_late))
    }

    /// True if more than maxmemory was resident for over a second.
    pub fn is_above_limit(&self) -> bool {
        self.samples_above_limit >= ABOVE_MAX
    }
}

fn median(mut numbers: Vec<u64>) -> u64 {
    numbers.sort_unstable();
    numbers.get(numbers.len() / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(resident: impl Fn(u64) -> u64) -> Trend {
        let sample = |at| Sample { at_ns: at, resident_bytes: resident(at), descriptors: 7 };
        Trend::of(&(0..100).map(sample).collect::<Vec<_>>(), 1000)
    }

    #[test]
    fn growth_after_the_warm_up_is_an_error() {
        trend(|at| at.min(10) * 100).check(1000).expect("flat since the warm-up");
        trend(|at| 900 + at % 3 * 30).check(1000).expect("it goes up and down");
        trend(|at| 850 + at).check(1000).expect("it fills");
        trend(|at| 950 + at).check(1000).expect_err("9 % in a run, beyond the limit");
    }

    #[test]
    fn a_short_run_has_no_trend() {
        assert_eq!(Trend::of(&[], 1000).check(1000), Ok(()));
    }

    #[test]
    fn sustained_excess_is_distinguished_from_a_peak() {
        assert!(!trend(|at| if at % 4 == 0 { 1100 } else { 900 }).is_above_limit());
        assert!(trend(|at| if (20..23).contains(&at) { 1100 } else { 900 }).is_above_limit());
        assert!(!trend(|_| 1010).is_above_limit());
    }

    #[test]
    fn resident_memory_is_parsed_as_kib() {
        assert_eq!(resident_bytes("Name:\tpinion\nVmHWM:\t  900 kB\nVmRSS:\t  832 kB\n"), Some(832 * 1024));
        assert_eq!(resident_bytes("Name:\tpinion\nState:\tZ (zombie)\n"), None);
    }

    #[test]
    fn this_process_has_memory_and_descriptors() {
        let sample = sample(std::process::id(), 5).expect("this process");
        assert!(sample.resident_bytes > 100_000 && sample.descriptors >= 3);
    }
}
