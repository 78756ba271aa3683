//! Finds the causes of a core's late ticks, between ticks.
//!
//! The kernel's counters explain a late tick only if they were also read shortly before it. So they are read in
//! proportion to the core's CPU time, which costs about 0.1 % of that, and nothing while the core is idle.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use cache::{Cause, CauseTimes};
use rustix::time::{ClockId, clock_gettime};
use uring::proc_files::{read_again, waited_us};
use uring::scheduler::thread_usage;

use crate::pace::late::{Counters, Evidence};
use crate::pace::tick::Activity;
use crate::reactor::core::Core;

/// The CPU time between two readings of the thread's CPU clock.
const CLOCK_EVERY_US: u64 = 300;
/// The other counters are read with one in this many of those readings.
const COUNTERS_EVERY: u32 = 8;

/// The last readings of one core.
pub struct LateTicks {
    schedstat: Option<File>,
    /// The statistics of the cgroup that has a CPU quota.
    cpu_stat: Option<File>,
    cpu_us: u64,
    /// The last reading.
    pub(super) counters: Counters,
    throttled_us: u64,
    readings: u32,
}

impl LateTicks {
    /// Call on the core's thread. It opens its files now, since a busy server may have no descriptor left.
    /// `groups` are the directories of the process's CPU cgroups, innermost first.
    pub fn open(groups: &[PathBuf]) -> LateTicks {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let has_quota = |group: &Path| {
            let quota = read(&group.join("cpu.max")).or_else(|| read(&group.join("cpu.cfs_quota_us")));
            quota.is_some_and(|text| text.starts_with(|first: char| first.is_ascii_digit()))
        };
        // A quota that is set later is most likely set on the process's own group.
        let with_stat =
            || groups.iter().filter(|group| read(&group.join("cpu.stat")).as_deref().and_then(throttled_us).is_some());
        let group = with_stat().find(|group| has_quota(group)).or_else(|| with_stat().next());
        let mut late = LateTicks {
            schedstat: File::open("/proc/thread-self/schedstat").ok(),
            cpu_stat: group.and_then(|group| File::open(group.join("cpu.stat")).ok()),
            cpu_us: cpu_us(),
            counters: Counters::default(),
            throttled_us: 0,
            readings: 0,
        };
        late.read_counters(0);
        late.read_throttling();
        late
    }

    /// Call after each tick.
    #[inline]
    pub(super) fn after_tick(&mut self, core: &mut Core) {
        let Activity { busy_us, late_us, awaited_us, .. } = core.ticks.activity;
        if busy_us + late_us + awaited_us >= CLOCK_EVERY_US {
            self.readings += 1;
            self.explain(core, self.readings.is_multiple_of(COUNTERS_EVERY));
        }
    }

    /// Takes readings, and records what was late since the last. Call it with `reads_all` with each sweep.
    #[cold]
    pub(super) fn explain(&mut self, core: &mut Core, reads_all: bool) {
        let Activity { busy_us, late_us, lent_us, paused_us, has_overslept, awaited_us, .. } =
            std::mem::take(&mut core.ticks.activity);
        let before_us = std::mem::replace(&mut self.cpu_us, cpu_us());
        if late_us + awaited_us == 0 && !reads_all {
            return;
        }
        let (cpu_us, counters) =
            ((self.cpu_us - before_us).saturating_sub(busy_us), self.read_counters(core.ticks.sleeps()));
        let mut evidence = Evidence { late_us, lent_us, paused_us, has_overslept, cpu_us, throttled_us: 0, counters };
        if late_us > 0 || evidence.of_wake_ups() != CauseTimes::default() {
            evidence.throttled_us = self.read_throttling();
        }
        let mut times = if late_us > 0 { evidence.of_tick() } else { evidence.of_wake_ups() };
        // A core that waits for its CPU is also slow to see the replies of others.
        times[Cause::OtherCore as usize] += awaited_us.saturating_sub(times.iter().sum());
        if times != CauseTimes::default() {
            let command = core.cache.note_late_tick(times);
            core.ticks.record_late(times, command);
        }
    }

    /// Returns the previous counters and the new ones.
    fn read_counters(&mut self, sleeps: u64) -> [Counters; 2] {
        let queued_us = read_again(self.schedstat.as_ref(), &mut [0; 128]).and_then(waited_us).unwrap_or(0);
        let counters = Counters { usage: thread_usage(), queued_us, sleeps };
        [std::mem::replace(&mut self.counters, counters), counters]
    }

    /// Returns for how long the cgroup was throttled since the last call.
    fn read_throttling(&mut self) -> u64 {
        let total_us = read_again(self.cpu_stat.as_ref(), &mut [0; 1024]).and_then(throttled_us).unwrap_or(0);
        total_us.saturating_sub(std::mem::replace(&mut self.throttled_us, total_us))
    }
}

fn cpu_us() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    (time.tv_sec * 1_000_000 + time.tv_nsec / 1000) as u64
}

/// Parses the throttled time from the cpu.stat of cgroup version 2 or 1.
fn throttled_us(stat: &str) -> Option<u64> {
    let field = |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    field("throttled_usec ").or_else(|| Some(field("throttled_time ")? / 1000))
}
