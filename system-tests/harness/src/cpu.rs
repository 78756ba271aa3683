//! Reads the CPU time of a process from /proc, in nanoseconds where the kernel tracks them.

use std::fs;
use std::io;
use std::path::Path;

/// The unit of `utime` and `stime`, which the Linux ABI fixes at 10 ms.
const TICK_NS: u64 = 10_000_000;

/// User plus system CPU time of all live threads of `pid`.
pub fn process_ns(pid: u32) -> io::Result<u64> {
    let process = Path::new("/proc").join(pid.to_string());
    let mut total = 0;
    let tasks = fs::read_dir(process.join("task"))
        .map_err(|e| io::Error::new(e.kind(), format!("cannot read the CPU time of process {pid}: {e}")))?;
    for task in tasks {
        match thread_ns(&task?.path()) {
            Ok(spent) => total += spent,
            // The thread exited after it was listed.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(total)
}

/// The number of live threads of `pid`.
pub fn thread_count(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count)
}

/// True if a thread of `pid` is running or waiting for a CPU.
pub fn is_runnable(pid: u32) -> bool {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(')').is_some_and(|(_, behind_name)| behind_name.starts_with(" R")))
}

/// A process's CPU ticks by mode, and its context switches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Ticks in user mode.
    pub user_ticks: u64,
    /// Ticks in the kernel.
    pub system_ticks: u64,
    /// Context switches, voluntary and involuntary.
    pub switches: u64,
}

impl Usage {
    /// Reads the usage of `pid`. Context switches cover live threads only.
    pub fn of(pid: u32) -> Usage {
        let process = Path::new("/proc").join(pid.to_string());
        let ticks = fs::read_to_string(process.join("stat")).ok().and_then(|text| parse_ticks(&text));
        let (user_ticks, system_ticks) = ticks.unwrap_or_default();
        let tasks = fs::read_dir(process.join("task")).into_iter().flatten().flatten();
        let statuses = tasks.filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
        Usage { user_ticks, system_ticks, switches: statuses.map(|status| parse_switches(&status)).sum() }
    }

    /// The usage since `before`.
    pub fn since(&self, before: &Usage) -> Usage {
        Usage {
            user_ticks: self.user_ticks.saturating_sub(before.user_ticks),
            system_ticks: self.system_ticks.saturating_sub(before.system_ticks),
            switches: self.switches.saturating_sub(before.switches),
        }
    }

    /// The share of CPU time spent in the kernel. Ticks are coarse, so this needs a run of a second or more.
    pub fn system_share(&self) -> Option<f64> {
        let ticks = self.user_ticks + self.system_ticks;
        (ticks > 0).then(|| self.system_ticks as f64 / ticks as f64)
    }
}

/// Sums `voluntary_ctxt_switches` and `nonvoluntary_ctxt_switches` from `/proc/PID/task/TID/status`.
fn parse_switches(status: &str) -> u64 {
    let lines = status.lines().filter_map(|line| line.split_once("_ctxt_switches:"));
    lines.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

/// CPU time of the calling thread; 0 if unavailable.
pub fn own_thread_ns() -> u64 {
    thread_ns(Path::new("/proc/thread-self")).unwrap_or(0)
}

/// CPU time of the thread with this directory in /proc.
pub fn thread_ns(task: &Path) -> io::Result<u64> {
    let schedstat = fs::read_to_string(task.join("schedstat")).ok();
    if let Some(spent) = schedstat.as_deref().and_then(parse_schedstat) {
        return Ok(spent);
    }
    let text = fs::read_to_string(task.join("stat"))?;
    parse_stat(&text).ok_or_else(|| io::Error::other(format!("{}/stat has an unknown form", task.display())))
}

/// Parses the run time in nanoseconds from a schedstat line, "run-time wait-time timeslices". A run time of 0 means
/// that the kernel does not track it.
fn parse_schedstat(text: &str) -> Option<u64> {
    text.split_ascii_whitespace().next()?.parse().ok().filter(|&spent| spent > 0)
}

/// Sums fields 14 and 15 of `/proc/PID/stat`. The name (field 2) may contain spaces and parentheses, so fields are
/// counted from its end.
fn parse_stat(text: &str) -> Option<u64> {
    parse_ticks(text).map(|(user, system)| (user + system) * TICK_NS)
}

fn parse_ticks(text: &str) -> Option<(u64, u64)> {
    let (_, behind_name) = text.rsplit_once(')')?;
    let mut fields = behind_name.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user, system))
}

/// Total busy time of one core since boot; `None` if unavailable.
pub fn core_busy_ns(core: usize) -> Option<u64> {
    parse_core_busy(&fs::read_to_string("/proc/stat").ok()?, core)
}

fn parse_core_busy(text: &str, core: usize) -> Option<u64> {
    let name = format!("cpu{core}");
    let line = text.lines().find(|line| line.split_ascii_whitespace().next() == Some(name.as_str()))?;
    let ticks: Vec<u64> = line.split_ascii_whitespace().skip(1).filter_map(|field| field.parse().ok()).collect();
    // user nice system idle iowait irq softirq steal
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else { return None };
    Some((user + nice + system + irq + softirq) * TICK_NS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedstat_gives_nanoseconds() {
        assert_eq!(parse_schedstat("123456789 555 42\n"), Some(123_456_789));
        for text in ["", "0 5 1\n", "x 1 2"] {
            assert_eq!(parse_schedstat(text), None, "{text:?}");
        }
    }

    #[test]
    fn stat_fields_are_counted_after_the_name() {
        let text = "42 (a) b (c)) R 1 2 3 4 5 6 7 8 9 10 150 25 0 0 20 0 1 0 100";
        assert_eq!(parse_stat(text), Some(1_750_000_000));
        assert_eq!(parse_stat("42 (x) R 1 2"), None);
    }

    #[test]
    fn switches_of_both_kinds_count() {
        let status = "Name:\tx\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t7\n";
        assert_eq!(parse_switches(status), 157);
        let usage = Usage { user_ticks: 30, system_ticks: 90, switches: 5 };
        assert_eq!(usage.since(&Usage { user_ticks: 20, ..Usage::default() }).system_share(), Some(0.9));
        assert_eq!(Usage::default().system_share(), None);
    }

    #[test]
    fn a_core_is_found_by_its_whole_name() {
        let text = "cpu  9 9 9 9 9 9 9 9\ncpu1 1 2 3 1000 7 4 5 6 0 0\ncpu10 100 0 0 0 0 0 0 0\n";
        assert_eq!(parse_core_busy(text, 1), Some(15 * TICK_NS));
        assert_eq!(parse_core_busy(text, 10), Some(100 * TICK_NS));
        assert_eq!(parse_core_busy(text, 2), None);
    }

    #[test]
    fn our_own_process_has_used_some_time() {
        let burnt: u64 = (0..20_000_000_u64).fold(1, |acc, n| acc.wrapping_mul(n | 1));
        assert_ne!(burnt, 0);
        assert!(process_ns(std::process::id()).unwrap() > 0);
        assert!(process_ns(u32::MAX).is_err());
    }
}
