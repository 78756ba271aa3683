//! `overload` goes through its phases, and counts error replies by prefix.

use crate::run_with_pinion;

#[test]
fn error_replies_are_counted_by_prefix() {
    let phases = ["overload", "--seconds", "0.5", "--peak-seconds", "0.5", "--recovery-seconds", "0.01"];
    let load = ["-c", "4", "-P", "8", "--keys", "100", "--command", "GET __key__", "--command", "EVALSHA 0 0"];
    let text = String::from_utf8(run_with_pinion(&[&phases[..], &load].concat()).stdout).unwrap();
    for part in ["x NOSCRIPT", "0 timed out, 0 broke", "of maxmemory, 128.0 MiB", "  PING ", "  GET "] {
        assert!(text.contains(part), "{part}: {text}");
    }
}
