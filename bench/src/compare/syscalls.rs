//! Counts a server's system calls with perf, if perf is installed and permitted.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use harness::program::on_path;

/// A running `perf stat`.
pub struct SyscallCounter {
    perf: Child,
    duration: Duration,
}

impl SyscallCounter {
    /// Starts counting the system calls of `pid` for `duration`.
    pub fn count(pid: u32, duration: Duration) -> Option<SyscallCounter> {
        let (pid, seconds) = (pid.to_string(), duration.as_secs_f64().to_string());
        let mut command = Command::new(on_path("perf")?);
        command.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &pid, "--", "sleep", &seconds]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        Some(SyscallCounter { perf: command.spawn().ok()?, duration })
    }

    /// Waits for perf and returns the calls per second.
    pub fn per_second(self) -> Option<f64> {
        let output = self.perf.wait_with_output().ok()?;
        Some(parse(&String::from_utf8_lossy(&output.stderr))? as f64 / self.duration.as_secs_f64())
    }
}

/// Parses the count from perf's CSV output, such as `3151,,raw_syscalls:sys_enter,...`.
fn parse(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.contains("raw_syscalls:sys_enter"))?;
    line.split(',').next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_perf_counters_give_none() {
        assert_eq!(parse("3151,,raw_syscalls:sys_enter,642601759,100.00,,\n"), Some(3151));
        assert_eq!(parse("<not supported>,,raw_syscalls:sys_enter,0,100.00,,\n"), None);
        assert_eq!(parse("event syntax error"), None);
    }
}
