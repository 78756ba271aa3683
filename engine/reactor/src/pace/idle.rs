//! Adaptive spinning: how long an idle core polls for work before it sleeps.
//!
//! Spinning saves a wake-up (and on a virtual machine, a VM exit) if the next request comes soon, and wastes CPU time
//! if not. A spin that finds work doubles the next one, up to `--spin-us`, and one that finds none halves it. After an
//! involuntary context switch, another thread needs the CPU, so the core does not spin for a while.
//!
//! Absent on purpose: the ring and the clock. The caller does the spinning.

/// Spinning is suspended after this many consecutive spins of the shortest length have found no work.
const SKIP_AFTER_FAILURES: u32 = 4;
/// While spinning is suspended, one sleep in this many is preceded by a short spin, to see whether it helps again.
const PROBE_EVERY: u32 = 64;
/// After a preemption, this many sleeps happen without a spin.
const SKIP_AFTER_PREEMPTION: u32 = 4096;

/// Decides how long to spin before each sleep.
#[derive(Debug)]
pub struct Spinner {
    spin_us_max: u32,
    spin_us: u32,
    failures: u32,
    skip: u32,
}

impl Spinner {
    /// Spins up to `spin_us_max` microseconds; 0 never spins.
    pub fn new(spin_us_max: u32) -> Spinner {
        Spinner { spin_us_max, spin_us: spin_us_max, failures: 0, skip: 0 }
    }

    /// Changes the maximum.
    pub fn set_max(&mut self, spin_us_max: u32) {
        if spin_us_max != self.spin_us_max {
            *self = Spinner::new(spin_us_max);
        }
    }

    /// Microseconds to spin before the next sleep.
    pub fn next_us(&mut self) -> u32 {
        if self.spin_us_max == 0 {
            return 0;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return 0;
        }
        self.spin_us.max(1)
    }

    /// Records whether the last spin found work.
    pub fn found_work(&mut self, found: bool) {
        if found {
            self.failures = 0;
            self.spin_us = (self.spin_us * 2).clamp(1, self.spin_us_max);
            return;
        }
        self.spin_us = (self.spin_us / 2).max(1);
        if self.spin_us == 1 {
            self.failures += 1;
            if self.failures >= SKIP_AFTER_FAILURES {
                self.skip = PROBE_EVERY;
            }
        }
    }

    /// Records that the kernel gave the CPU to another thread.
    pub fn preempted(&mut self) {
        self.skip = SKIP_AFTER_PREEMPTION;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn useless_spinning_stops_and_is_probed_again() {
        let mut spinner = Spinner::new(64);
        let mut spun_us = 0;
        for _ in 0..10_000 {
            let us = spinner.next_us();
            if us > 0 {
                spinner.found_work(false);
            }
            spun_us += us;
        }
        assert!(spun_us > 64, "it must probe again");
        assert!(spun_us < 1_000, "spun {spun_us} us for nothing");
    }

    #[test]
    fn useful_spinning_grows_to_the_maximum() {
        let mut spinner = Spinner::new(50);
        for _ in 0..20 {
            spinner.found_work(false);
        }
        for _ in 0..PROBE_EVERY + 20 {
            if spinner.next_us() > 0 {
                spinner.found_work(true);
            }
        }
        assert_eq!(spinner.next_us(), 50);
    }

    #[test]
    fn preemption_suspends_spinning() {
        let mut spinner = Spinner::new(50);
        spinner.preempted();
        assert_eq!(spinner.next_us(), 0);
    }

    #[test]
    fn zero_never_spins() {
        assert_eq!(Spinner::new(0).next_us(), 0);
    }
}
