//! Derives health signals from the kernel's CPU, memory and disk counters in /proc and the cgroup files.
//!
//! The caller supplies the function that reads a file, so a test is a table of paths and contents.

use std::path::Path;

use cluster::{OUTLOOK_S, Signal};
use settings::{ReadText, cgroups, memory_bound, size_in};
use uring::proc_files::waited_us;

/// The kernel's counters at one moment; `None` where a counter is unavailable.
#[derive(Debug, Default)]
pub struct Counters {
    /// For each core, the time that its thread has spent waiting for a CPU.
    waited_us: Vec<Option<u64>>,
    quota: Option<Quota>,
    memory: Option<Memory>,
    /// The time in which all tasks were stalled on memory.
    stalled_us: Option<u64>,
    /// For each throttled device, its limit in bytes per second and the bytes written so far.
    writes: Vec<(u64, u64)>,
}

/// The tightest CPU quota.
#[derive(Clone, Copy, Debug)]
struct Quota {
    processors: f64,
    period_us: u64,
    throttled_periods: u64,
}

/// The memory of the cgroup or of the host, whichever has less free.
#[derive(Clone, Copy, Debug)]
struct Memory {
    limit_bytes: u64,
    free_bytes: u64,
}

/// The process's activity between two readings.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    /// The time between the readings.
    pub length_us: u64,
    /// The CPU time used.
    pub cpu_us: u64,
    /// The growth of the cached data.
    pub grown_bytes: u64,
    /// The growth that `maxmemory` still allows.
    pub room_bytes: u64,
}

impl Counters {
    /// Reads the counters. `threads` are the thread IDs of the cores.
    pub fn read(threads: impl Iterator<Item = u32>, read: ReadText<'_>) -> Counters {
        let waited = |thread| waited_us(&read(Path::new(&format!("/proc/self/task/{thread}/schedstat")))?);
        let quotas = cgroups("cpu", read).into_iter().filter_map(|cgroup| quota(&cgroup, read));
        let directories = cgroups("memory", read);
        let memories = directories.iter().filter_map(|cgroup| group_memory(cgroup, read)).chain(host_memory(read));
        let pressure = directories.iter().find_map(|cgroup| read(&cgroup.join("memory.pressure")));
        let pressure = pressure.or_else(|| read(Path::new("/proc/pressure/memory"))).unwrap_or_default();
        let stalled = pressure.lines().find_map(|line| line.strip_prefix("full")?.split_once("total="));
        Counters {
            waited_us: threads.map(waited).collect(),
            quota: quotas.min_by(|one, other| one.processors.total_cmp(&other.processors)),
            memory: memories.min_by_key(|memory| memory.free_bytes),
            stalled_us: stalled.and_then(|(_, total)| total.parse().ok()),
            writes: cgroups("blkio", read).iter().flat_map(|cgroup| writes(cgroup, read)).collect(),
        }
    }

    /// The CPU quota, in thousandths of a processor; 0 without one.
    pub fn cpu_quota_millicores(&self) -> u64 {
        self.quota.map_or(0, |quota| (quota.processors * 1000.0).round() as u64)
    }

    /// Computes the signals for the interval since `before`.
    pub fn since(&self, before: &Counters, interval: Interval) -> Vec<(Signal, f64)> {
        let share = |us: u64| us as f64 / interval.length_us as f64;
        let added = |now: Option<u64>, before: Option<u64>| Some(now?.saturating_sub(before?));
        let waits = self.waited_us.iter().zip(&before.waited_us).filter_map(|(now, before)| added(*now, *before));
        let mut signals = Vec::from_iter(waits.max().map(|us| (Signal::CpuWait, share(us))));
        if let Some((now, before)) = self.quota.zip(before.quota) {
            let periods = now.throttled_periods.saturating_sub(before.throttled_periods);
            signals.push((Signal::CpuQuota, share(interval.cpu_us) / now.processors));
            signals.push((Signal::CpuThrottled, share(periods * now.period_us).min(1.0)));
        }
        if let Some((now, before)) = self.memory.zip(before.memory) {
            let ahead = |bytes: u64| bytes as f64 * OUTLOOK_S * 1e6 / interval.length_us as f64;
            let taken_bytes = before.free_bytes.saturating_sub(now.free_bytes);
            // Extrapolate memory use. The cache's own growth stops at maxmemory. Other growth is the drop in free
            // memory minus twice the cache's growth, because the cache touches pages somewhat ahead of its accounted
            // size.
            let own = ahead(interval.grown_bytes).min(interval.room_bytes as f64);
            let others = ahead(taken_bytes.saturating_sub(2 * interval.grown_bytes));
            let used = 1.0 - now.free_bytes as f64 / now.limit_bytes as f64;
            signals.push((Signal::Memory, used));
            signals.push((Signal::MemoryOutlook, used + (own + others) / now.limit_bytes as f64));
        }
        signals.extend(added(self.stalled_us, before.stalled_us).map(|us| (Signal::MemoryStall, share(us))));
        if self.writes.len() == before.writes.len() {
            let limits = self.writes.iter().zip(&before.writes);
            let used = limits.map(|((limit, now), (_, then))| share(now.saturating_sub(*then)) * 1e6 / *limit as f64);
            signals.extend(used.max_by(f64::total_cmp).map(|used| (Signal::DiskQuota, used)));
        }
        signals
    }
}

/// Looks up a number in a file of `name value` lines.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn quota(cgroup: &Path, read: ReadText<'_>) -> Option<Quota> {
    let file = |name: &str| read(&cgroup.join(name));
    let both = file("cpu.max").or_else(|| Some(file("cpu.cfs_quota_us")? + " " + &file("cpu.cfs_period_us")?))?;
    // Without a quota the first field is `max` or -1.
    let mut numbers = both.split_ascii_whitespace().map(|word| word.parse::<u64>().ok());
    let (quota_us, period_us) = (numbers.next()??, numbers.next()??);
    let throttled_periods = field(&file("cpu.stat")?, "nr_throttled")?;
    Some(Quota { processors: quota_us as f64 / period_us as f64, period_us, throttled_periods })
}

fn writes(cgroup: &Path, read: ReadText<'_>) -> Vec<(u64, u64)> {
    // For cgroup v2 and v1: the limits file and the counters file, each with the prefix of its number.
    const FILES: [[&str; 4]; 2] = [
        ["io.max", "wbps=", "io.stat", "wbytes="],
        ["blkio.throttle.write_bps_device", " ", "blkio.throttle.io_service_bytes", "Write "],
    ];
    let number = |line: &str, mark: &str| line.split_once(mark)?.1.split(' ').next()?.parse().ok();
    let file = |name: &str| read(&cgroup.join(name)).unwrap_or_default();
    let mut found = Vec::new();
    for [limits, limit_mark, counts, count_mark] in FILES {
        for line in file(limits).lines() {
            let is_of_device = |other: &&str| other.split(' ').next() == line.split(' ').next();
            let written = file(counts).lines().filter(is_of_device).find_map(|line| number(line, count_mark));
            found.extend(number(line, limit_mark).zip(written));
        }
    }
    found
}

fn group_memory(cgroup: &Path, read: ReadText<'_>) -> Option<Memory> {
    let (file, limit_bytes) = (|name: &str| read(&cgroup.join(name)), memory_bound(cgroup, read)?);
    let charged: u64 = file("memory.current").or_else(|| file("memory.usage_in_bytes"))?.trim().parse().ok()?;
    let stat = file("memory.stat")?;
    // Count the page cache as free, since the kernel reclaims it before it invokes the OOM killer.
    let pages = |name: &str| field(&stat, &format!("total_{name}")).or_else(|| field(&stat, name)).unwrap_or(0);
    let used_bytes = charged.saturating_sub(pages("active_file") + pages("inactive_file"));
    Some(Memory { limit_bytes, free_bytes: limit_bytes.saturating_sub(used_bytes) })
}

fn host_memory(read: ReadText<'_>) -> Option<Memory> {
    let text = read(Path::new("/proc/meminfo"))?;
    Some(Memory { limit_bytes: size_in(&text, "MemTotal:")?, free_bytes: size_in(&text, "MemAvailable:")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Interval = Interval { length_us: 1_000_000, cpu_us: 400_000, grown_bytes: 0, room_bytes: 0 };

    /// Samples `files` twice, a second apart: `N` in their contents is 1 at first, and then 2.
    fn check(files: &[(&str, &str)], interval: Interval, expected: &str) {
        let [before, now] = ["1", "2"].map(|digit| {
            let find = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
            Counters::read([7].into_iter(), &|path| find(path).map(|(_, text)| text.replace('N', digit)))
        });
        let signals = now.since(&before, interval);
        let shown: Vec<String> = signals.iter().map(|(signal, value)| format!("{signal:?} {value:.2}")).collect();
        assert_eq!(shown.join(", "), expected);
    }

    #[test]
    fn both_versions_of_cgroups_give_the_same_signals() {
        let host = [
            ("/proc/self/task/7/schedstat", "5 N00000000 9\n"),
            ("/proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 70 kB\n"),
            ("/proc/pressure/memory", "some avg10=0.00 total=N00000\nfull avg10=0.00 total=N0000\n"),
        ];
        let first = [
            ("/proc/self/cgroup", "4:memory:/a\n1:cpu,cpuacct:/a\n"),
            ("/sys/fs/cgroup/cpu/a/cpu.cfs_quota_us", "50000\n"),
            ("/sys/fs/cgroup/cpu/a/cpu.cfs_period_us", "100000\n"),
            ("/sys/fs/cgroup/cpu/a/cpu.stat", "nr_periods 9\nnr_throttled N\n"),
            ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "1000\n"),
            ("/sys/fs/cgroup/memory/a/memory.usage_in_bytes", "9N0\n"),
            ("/sys/fs/cgroup/memory/a/memory.stat", "active_file 1\ntotal_active_file 300\n"),
        ];
        let second = [
            ("/proc/self/cgroup", "0::/a/b\n"),
            ("/sys/fs/cgroup/a/b/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/a/cpu.max", "50000 100000\n"),
            ("/sys/fs/cgroup/a/cpu.stat", "nr_throttled N\n"),
            ("/sys/fs/cgroup/a/memory.max", "1000\n"),
            ("/sys/fs/cgroup/a/memory.current", "9N0\n"),
            ("/sys/fs/cgroup/a/memory.stat", "inactive_file 100\nactive_file 200\n"),
        ];
        check(&[], SECOND, "");
        check(&host, SECOND, "CpuWait 0.10, Memory 0.30, MemoryOutlook 0.30, MemoryStall 0.01");
        let all = "CpuWait 0.10, CpuQuota 0.80, CpuThrottled 0.10, Memory 0.62, MemoryOutlook 0.82, MemoryStall 0.01";
        for group in [first, second] {
            let files = [&host[..], &group].concat();
            check(&files, SECOND, all);
            // The memory growth is the cache's own, and stops soon because the cache is nearly at maxmemory.
            check(&files, Interval { grown_bytes: 10, room_bytes: 30, ..SECOND }, &all.replace("0.82", "0.65"));
        }
    }

    #[test]
    fn writes_are_compared_with_the_limit_of_their_device() {
        let first = [
            ("/proc/self/cgroup", "7:blkio:/\n"),
            ("/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device", "8:1 400\n"),
            ("/sys/fs/cgroup/blkio/blkio.throttle.io_service_bytes", "8:16 Write N000\n8:1 Read N\n8:1 Write N00\n"),
        ];
        let second = [
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/io.max", "8:16 rbps=5 wbps=max\n8:1 rbps=max wbps=400 riops=max\n"),
            ("/sys/fs/cgroup/io.stat", "8:16 rbytes=0 wbytes=N000\n8:1 rbytes=N wbytes=N00 rios=1\n"),
        ];
        check(&first, SECOND, "DiskQuota 0.25");
        check(&second, SECOND, "DiskQuota 0.25");
    }
}
