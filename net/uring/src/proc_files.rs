//! Reads the kernel's counters from /proc and /sys without allocating.

use std::fs::File;
use std::os::unix::fs::FileExt;

/// Reads a short file of /proc or /sys from its start.
pub fn read_again<'a>(file: Option<&File>, text: &'a mut [u8]) -> Option<&'a str> {
    let count = file?.read_at(text, 0).ok()?;
    str::from_utf8(&text[..count]).ok()
}

/// Parses the time on the run queue from /proc/PID/schedstat, whose second field has it in nanoseconds.
pub fn waited_us(schedstat: &str) -> Option<u64> {
    let ns: u64 = schedstat.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(ns / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_is_the_second_field_of_schedstat() {
        assert_eq!(waited_us("90120000 2345678 17\n"), Some(2345));
    }
}
