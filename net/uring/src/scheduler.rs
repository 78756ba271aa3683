//! The system calls about threads that `rustix` lacks: their scheduling policy, and what the kernel counts for them.

use std::cell::Cell;
use std::io;
use std::time::Duration;

/// The sleep that replaces a yield. It is long enough for a switch to another thread and back.
const YIELD_SLEEP: Duration = Duration::from_micros(20);

thread_local! {
    static SLEEP: Cell<Option<fn(Duration)>> = const { Cell::new(None) };
}

/// Counters of the calling thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadUsage {
    /// Page faults that needed no I/O.
    pub minor_faults: u64,
    /// Page faults that waited for a disk.
    pub major_faults: u64,
    /// Times that it has blocked or slept.
    pub voluntary_switches: u64,
    /// Times that the kernel has taken its CPU.
    pub involuntary_switches: u64,
}

/// Reads the counters of the calling thread.
pub fn thread_usage() -> ThreadUsage {
    // SAFETY: `rusage` has only integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one `rusage`, which is borrowed for the call.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    let counts = [usage.ru_minflt, usage.ru_majflt, usage.ru_nvcsw, usage.ru_nivcsw];
    let [minor_faults, major_faults, voluntary_switches, involuntary_switches] = counts.map(|count| count as u64);
    ThreadUsage { minor_faults, major_faults, voluntary_switches, involuntary_switches }
}

/// The CPU time of a thread of this process, in nanoseconds; `None` if there is no such thread.
pub fn thread_cpu_ns(thread: u32) -> Option<u64> {
    /// The low bits of a clock ID that select the scheduler's count for one thread.
    const THREAD_SCHED_CLOCK: libc::clockid_t = 6;
    // SAFETY: `timespec` has only integers, for which zero is valid.
    let mut time: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one `timespec`, which is borrowed for the call.
    let status = unsafe { libc::clock_gettime(!thread.cast_signed() << 3 | THREAD_SCHED_CLOCK, &raw mut time) };
    (status == 0).then(|| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// Gives a thread (0: the calling one) a `SCHED_FIFO` priority from 1 to 99, or with 0 the normal policy. The threads
/// that it starts do not inherit the priority.
///
/// # Errors
/// `RLIMIT_RTPRIO` is lower and the process lacks `CAP_SYS_NICE`, or its cgroup has no real-time budget.
pub fn set_realtime_priority(thread: u32, priority: u8) -> io::Result<()> {
    let policy = if priority == 0 { libc::SCHED_OTHER } else { libc::SCHED_FIFO };
    set_policy(thread, policy | libc::SCHED_RESET_ON_FORK, priority)
}

/// Lets the calling thread run only while its CPU has nothing else to do.
///
/// # Errors
/// A sandbox forbids it.
pub fn set_idle_priority() -> io::Result<()> {
    set_policy(0, libc::SCHED_IDLE, 0)
}

/// Makes the calling thread `sleep` briefly whenever any library yields on it.
///
/// Channels and allocators yield in a loop while another thread finishes an update. A thread with real-time priority
/// yields only to its equals, so it would never let a thread that it has preempted finish. Without that priority, a
/// yield can cost a whole time slice.
pub fn sleep_instead_of_yielding(sleep: fn(Duration)) {
    SLEEP.set(Some(sleep));
}

// SAFETY: this replaces the C library's function, and has its signature. POSIX allows it to return at any later time.
#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> libc::c_int {
    if let Some(sleep) = SLEEP.get() {
        sleep(YIELD_SLEEP);
    } else {
        // SAFETY: the call has no arguments, and cannot fail.
        unsafe { libc::syscall(libc::SYS_sched_yield) };
    }
    0
}

fn set_policy(thread: u32, policy: libc::c_int, priority: u8) -> io::Result<()> {
    let parameters = libc::c_int::from(priority);
    // SAFETY: the kernel reads its `sched_param`, which is one `int` and is borrowed for the call. musl's wrapper
    // always fails, so the system call is made directly.
    let status = unsafe { libc::syscall(libc::SYS_sched_setscheduler, thread, policy, &raw const parameters) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_yield_of_the_standard_library_gives_up_the_cpu() {
        let yield_often = || {
            sleep_instead_of_yielding(std::thread::sleep);
            (0..200).for_each(|_| std::thread::yield_now());
            thread_usage().voluntary_switches
        };
        // A sleep can end before the thread has left its CPU.
        assert!(std::thread::scope(|scope| scope.spawn(yield_often).join().unwrap()) >= 50);
    }
}
