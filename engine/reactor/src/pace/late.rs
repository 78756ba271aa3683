//! Divides the time of a late tick among its causes, from what the kernel has counted for the core's thread.
//!
//! ```text
//! on the CPU    page faults, at an estimated cost each; the rest is the core's own work
//! off the CPU   throttled; on the run queue; waiting for a page or a lock; what is left is the hypervisor's
//! ```
//!
//! Absent on purpose: system calls. `serve::late_ticks` reads the counters.

use cache::{Cause, CauseTimes, LATE_US};
use uring::scheduler::ThreadUsage;

/// The usual cost of a page fault in a virtual machine, with the clearing of its page. It is less on bare metal.
const FAULT_US: u64 = 2;
/// Up to this much time on the run queue per wake-up is not a delay.
const WAKE_US: u64 = 25;

/// A thread's counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Its faults and switches.
    pub usage: ThreadUsage,
    /// Its time on the run queue.
    pub queued_us: u64,
    /// The sleeps that the core has asked for.
    pub sleeps: u64,
}

/// What has happened during a late tick, and for a short time before it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    /// The time for which the core did not look for requests.
    pub late_us: u64,
    /// The part of it in which it waited for shards.
    pub lent_us: u64,
    /// The part of it in DEBUG SLEEP. Context switches do not always show that: an idle sleep may return at once.
    pub paused_us: u64,
    /// It should have woken from a sleep then.
    pub has_overslept: bool,
    /// Its CPU time.
    pub cpu_us: u64,
    /// The time for which its cgroup was throttled.
    pub throttled_us: u64,
    /// The counters before and after.
    pub counters: [Counters; 2],
}

impl Evidence {
    /// The causes of a late tick. Their sum is `late_us`.
    pub fn of_tick(&self) -> CauseTimes {
        let (mut times, mut left_us) = (CauseTimes::default(), self.late_us);
        let mut assign = |cause: Cause, us: u64| {
            times[cause as usize] += us.min(left_us);
            left_us -= us.min(left_us);
        };
        let all_if = |is_cause: bool| if is_cause { u64::MAX } else { 0 };
        let fault_us = (self.growth(|it| it.usage.minor_faults) * FAULT_US).min(self.cpu_us);
        let was_preempted = self.growth(|it| it.usage.involuntary_switches) > 0;
        assign(Cause::OtherCore, self.lent_us);
        assign(Cause::PageFaults, fault_us);
        assign(Cause::OwnWork, (self.cpu_us - fault_us).saturating_add(self.paused_us));
        assign(Cause::CpuQuota, self.throttled_us);
        assign(Cause::RunQueue, if was_preempted { self.growth(|it| it.queued_us) } else { 0 });
        assign(Cause::PageFaults, all_if(self.growth(|it| it.usage.major_faults) > 0));
        let was_blocked = self.growth(|it| it.usage.voluntary_switches) > self.growth(|it| it.sleeps);
        assign(Cause::OwnWork, all_if(was_blocked && !self.has_overslept));
        assign(Cause::Hypervisor, u64::MAX);
        times
    }

    /// The time that the core has waited for its CPU after it was woken, which no tick shows. Zero unless that is late.
    pub fn of_wake_ups(&self) -> CauseTimes {
        let usual_us = WAKE_US * self.growth(|it| it.usage.voluntary_switches + it.usage.involuntary_switches);
        let waited_us = self.growth(|it| it.queued_us).saturating_sub(usual_us);
        let mut times = CauseTimes::default();
        if waited_us >= LATE_US {
            times[Cause::CpuQuota as usize] = self.throttled_us.min(waited_us);
            times[Cause::RunQueue as usize] = waited_us.saturating_sub(self.throttled_us);
        }
        times
    }

    fn growth(&self, counter: fn(&Counters) -> u64) -> u64 {
        counter(&self.counters[1]).saturating_sub(counter(&self.counters[0]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Evidence, &mut Counters);

    fn causes(change: Change, times: fn(&Evidence) -> CauseTimes) -> String {
        let (mut evidence, mut after) =
            (Evidence { late_us: 5000, cpu_us: 100, ..Evidence::default() }, Counters::default());
        (after.sleeps, after.usage.voluntary_switches, after.queued_us) = (40, 40, 200);
        change(&mut evidence, &mut after);
        evidence.counters[1] = after;
        let named = Cause::ALL.into_iter().zip(times(&evidence)).filter(|(_, us)| *us > 0);
        named.map(|(cause, us)| format!("{} {us}", cause.name())).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_late_tick_is_divided_among_its_causes() {
        let cases: [(Change, &str); 9] = [
            (|it, _| it.cpu_us = 5200, "own-work 5000"),
            (|it, after| (it.cpu_us, after.usage.minor_faults) = (5000, 2000), "own-work 1000, page-faults 4000"),
            (|_, after| after.usage.major_faults = 1, "own-work 100, page-faults 4900"),
            (
                |_, after| (after.usage.involuntary_switches, after.queued_us) = (1, 5100),
                "own-work 100, run-queue 4900",
            ),
            (|it, after| (it.throttled_us, after.queued_us) = (9000, 5100), "own-work 100, cpu-quota 4900"),
            (|_, after| after.usage.voluntary_switches = 41, "own-work 5000"),
            (|it, _| it.lent_us = 4950, "own-work 50, other-core 4950"),
            (|it, _| it.paused_us = 4900, "own-work 5000"),
            (|_, _| {}, "own-work 100, hypervisor 4900"),
        ];
        for (change, expected) in cases {
            assert_eq!(causes(change, Evidence::of_tick), expected);
        }
    }

    #[test]
    fn only_unusual_waits_after_wake_ups_count() {
        assert_eq!(causes(|_, after| after.queued_us = 1900, Evidence::of_wake_ups), "");
        assert_eq!(causes(|_, after| after.queued_us = 4000, Evidence::of_wake_ups), "run-queue 3000");
        let throttled: Change = |it, after| (it.throttled_us, after.queued_us) = (3500, 4000);
        assert_eq!(causes(throttled, Evidence::of_wake_ups), "cpu-quota 3000");
    }
}
