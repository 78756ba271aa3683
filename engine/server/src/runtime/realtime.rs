//! `realtime-priority`: a thread of still higher priority gives it to the cores, and takes it from those that use up
//! their CPUs.
//!
//! Invariant: no core keeps other threads off its CPU for longer than two intervals, whatever it does.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use environment::monotonic_ns;
use uring::scheduler::{set_realtime_priority, thread_cpu_ns};

use crate::runtime::admin_thread::HostStats;

const INTERVAL: Duration = Duration::from_millis(50);
/// A core loses the priority above the first share of an interval, in percent, and gets it back below the second.
const BUSY_PERCENT: [u64; 2] = [92, 88];

/// Starts the thread, which ends when the result is dropped. With priority 0 there is none.
///
/// # Errors
/// The process may not use the priority.
pub fn start(priority: u8, stats: &Arc<HostStats>) -> Result<Option<Sender<()>>, String> {
    if priority == 0 {
        return Ok(None);
    }
    let ((keep, kept), (report, reported), stats) = (mpsc::channel::<()>(), mpsc::channel(), Arc::clone(stats));
    let run = move || {
        let (result, mut cores) = (set_realtime_priority(0, priority + 1), vec![(0, false); stats.cores.len()]);
        let (is_allowed, mut then_ns) = (result.is_ok(), monotonic_ns());
        let _ = report.send(result);
        while is_allowed && kept.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let before_ns = std::mem::replace(&mut then_ns, monotonic_ns());
            for (core, state) in stats.cores.iter().zip(&mut cores) {
                adjust(core.thread.load(Ordering::Relaxed), state, then_ns - before_ns, priority);
            }
        }
    };
    let started = thread::Builder::new().name("pinion-priority".to_owned()).spawn(run);
    started.and_then(|_| reported.recv().map_err(std::io::Error::other)?).map_err(|error| {
        let needed = priority + 1;
        format!(
            "--realtime-priority: cannot use it: {error}; raise the limit to {needed} (ulimit -r, LimitRTPRIO=), or \
             grant CAP_SYS_NICE"
        )
    })?;
    Ok(Some(keep))
}

/// Gives a thread the priority or takes it away. `state` is its CPU time an interval ago, and whether it has it.
fn adjust(thread: u32, state: &mut (u64, bool), interval_ns: u64, priority: u8) {
    let Some(cpu_ns) = Some(thread).filter(|thread| *thread != 0).and_then(thread_cpu_ns) else { return };
    let (before_ns, had_priority) = *state;
    let deserves = (cpu_ns - before_ns) * 100 <= interval_ns * BUSY_PERCENT[usize::from(!had_priority)];
    let is_changed =
        deserves != had_priority && set_realtime_priority(thread, if deserves { priority } else { 0 }).is_ok();
    *state = (cpu_ns, had_priority != is_changed);
}
