//! MONITOR: streams every command as text to the clients that ask for it.
//!
//! Invariants
//! - At most `LINES_PER_SECOND` commands are shown. When that budget is spent, commands bypass the monitors until it
//!   has refilled to `RESUME_LINES` lines, so monitoring a busy server costs about two percent. The next line reports
//!   how many commands were skipped.
//! - Pending output is limited to `PENDING_BYTES_MAX` plus one line per monitor.
//! - Passwords are redacted.
//! - A line is formatted on its client's core, and sent from there to every core with a monitor.
//!
//! There is no queue: the server drops output that a monitor does not read (see `Effect::Send`).

use std::fmt::Write;

use interface::modes::{Modes, cache_mode};
use interface::spec::Command;
use interface::time::Now;
use keyspace::{CoreId, CoreSet};
use protocol::Request;

use crate::session::{ClientIndex, Clients};
use crate::stats::{Statistics, Timing};

/// The sustained rate limit.
const LINES_PER_SECOND: u64 = 20_000;
/// The burst limit.
const LINES_BURST: u64 = 4_000;
/// The budget at which monitoring resumes after it was exhausted.
const RESUME_LINES: u64 = 100;
/// Longer arguments are truncated, with a count of the omitted bytes.
const ARG_BYTES_MAX: usize = 4096;
/// Once a line is this long, further arguments are omitted and counted.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// The monitors of one core, and their rate limit.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    /// The monitors on this core.
    pub clients: Vec<ClientIndex>,
    /// Other cores that have monitors.
    pub elsewhere: CoreSet,
    /// The token bucket at `filled_us`, in millionths of a line.
    allowance: u64,
    filled_us: u64,
    /// While the budget is exhausted: the command count at which it ran out.
    muted_at: Option<u64>,
    pub skipped: u64,
    pub line: String,
}

const MILLION: u64 = 1_000_000;

impl Monitors {
    /// Number of monitors on this core.
    pub fn count(&self) -> usize {
        self.clients.len()
    }

    fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.elsewhere.is_empty()
    }

    /// True while commands bypass the monitors because the budget is exhausted.
    #[inline]
    pub fn is_muted(&self) -> bool {
        self.muted_at.is_some()
    }

    /// Refills the token bucket.
    fn fill(&mut self, now_us: u64) {
        let grown = now_us.saturating_sub(self.filled_us).saturating_mul(LINES_PER_SECOND);
        self.allowance = self.allowance.saturating_add(grown).min(LINES_BURST * MILLION);
        self.filled_us = now_us;
    }

    /// Records that another core has monitors.
    pub fn add_remote(&mut self, modes: &mut Modes, now: Now, core: CoreId) {
        self.activate(modes, now);
        self.elsewhere = self.elsewhere.with(core);
    }

    /// Records that another core no longer has monitors.
    pub fn remove_remote(&mut self, modes: &mut Modes, core: CoreId) {
        self.elsewhere = self.elsewhere.without(core);
        self.deactivate_if_unused(modes);
    }

    /// Turns monitoring on, with a full budget if there was no monitor before. Call it before adding a local monitor or
    /// a core with monitors.
    pub fn activate(&mut self, modes: &mut Modes, now: Now) {
        if self.is_empty() {
            self.allowance = LINES_BURST * MILLION;
            self.filled_us = now.mono_us;
            self.skipped = 0;
            self.muted_at = None;
        }
        if self.muted_at.is_none() {
            modes.set(cache_mode::MONITORED, true);
        }
    }

    /// Turns monitoring off if no monitor is left on any core. Call it after removing a local monitor or a core with
    /// monitors.
    pub fn deactivate_if_unused(&mut self, modes: &mut Modes) {
        if self.is_empty() {
            modes.set(cache_mode::MONITORED, false);
            self.muted_at = None;
        }
    }

    /// Takes one line from the budget. If there is none, mutes the monitors and returns false.
    pub fn take_token(&mut self, modes: &mut Modes, now: Now, statistics: &Statistics, timing: &Timing) -> bool {
        self.fill(now.mono_us);
        if self.allowance < MILLION {
            let begun = commands_begun(statistics, timing);
            // Keep the earlier count if already muted: EXEC is shown after its commands, one of which may have
            // exhausted the budget.
            self.muted_at.get_or_insert(begun);
            modes.set(cache_mode::MONITORED, false);
            return false;
        }
        self.allowance -= MILLION;
        true
    }

    /// Resumes monitoring if the budget has recovered.
    pub(crate) fn unmute(&mut self, modes: &mut Modes, now: Now, statistics: &Statistics, timing: &Timing) {
        let Some(muted_at) = self.muted_at else { return };
        self.fill(now.mono_us);
        if self.allowance >= RESUME_LINES * MILLION {
            self.muted_at = None;
            // The count can decrease, after CONFIG RESETSTAT.
            self.skipped += commands_begun(statistics, timing).saturating_sub(muted_at);
            modes.set(cache_mode::MONITORED, true);
        }
    }

    /// Formats a command into `line`, after a line that reports any skipped commands.
    pub fn format_line(
        &mut self,
        clients: &Clients,
        now: Now,
        clock_ms: u64,
        client: ClientIndex,
        command: Command,
        request: Request<'_>,
    ) {
        let session = clients.get(client);
        let line = &mut self.line;
        line.clear();
        let head = |line: &mut String, origin: &str| {
            let (seconds, micros) = (clock_ms / 1000, clock_ms % 1000 * 1000 + now.mono_us % 1000);
            let _ = write!(line, "+{seconds}.{micros:06} [{origin}]");
        };
        if self.skipped > 0 {
            head(line, "0 pinion");
            let _ = write!(line, " \"monitor\" \"skipped\" \"{}\"\r\n", self.skipped);
            self.skipped = 0;
        }
        let address = &session.origin().address;
        match address.strip_prefix('/') {
            Some(_) => head(line, &format!("{} unix:{}", session.database(), session.origin().local_address)),
            None if client == ClientIndex::PROXY => head(line, &format!("{} lua", session.database())),
            None => head(line, &format!("{} {address}", session.database())),
        }
        for (index, arg) in request.args().iter().enumerate() {
            line.push(' ');
            if line.len() > LINE_BYTES_MAX {
                let _ = write!(line, "... ({} more arguments)", request.len() - index);
                break;
            }
            if (command.spec().is_secret)(request, index) {
                line.push_str("\"(redacted)\"");
            } else {
                quote(line, arg.bytes());
            }
        }
        line.push_str("\r\n");
    }
}

/// Appends `bytes` in double quotes, with Redis's escapes.
fn quote(line: &mut String, bytes: &[u8]) {
    line.push('"');
    for &byte in &bytes[..bytes.len().min(ARG_BYTES_MAX)] {
        match byte {
            b'\\' | b'"' => {
                line.push('\\');
                line.push(char::from(byte));
            }
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            0x20..0x7f => line.push(char::from(byte)),
            _ => {
                let _ = write!(line, "\\x{byte:02x}");
            }
        }
    }
    if let Some(more @ 1..) = bytes.len().checked_sub(ARG_BYTES_MAX) {
        let _ = write!(line, "... ({more} more bytes)");
    }
    line.push('"');
}

/// Number of commands so far, including those of the current batch.
fn commands_begun(statistics: &Statistics, timing: &Timing) -> u64 {
    statistics.calls() + timing.pending()
}
