//! Starts and stops MONITOR, and sends its output to all cores with monitors.

use interface::spec::{Command, flag};
use protocol::Request;

use crate::dispatch::Cache;
use crate::session::ClientIndex;

/// Limit on pending output for all monitors together; beyond it commands are skipped and counted. It is needed because
/// EXEC runs all its commands before the server can send any output.
const PENDING_BYTES_MAX: usize = 1 << 20;

impl Cache {
    /// Delivers lines from another core to the monitors on this one.
    pub fn receive_monitor_lines(&mut self, lines: &[u8]) {
        if self.effects.pending_bytes() >= PENDING_BYTES_MAX {
            self.monitors.skipped += lines.iter().filter(|byte| **byte == b'\n').count() as u64;
            return;
        }
        for monitor in &self.monitors.clients {
            self.effects.send(*monitor, lines);
        }
    }
}

/// Makes the client a monitor.
pub fn start(cache: &mut Cache, client: ClientIndex) {
    let session = cache.clients.get_mut(client);
    if session.is_monitor {
        return;
    }
    session.is_monitor = true;
    if cache.monitors.clients.is_empty() {
        let core = cache.shards.core();
        cache.run_on_other_cores(move |cache| {
            cache.monitors.add_remote(&mut cache.dataset.modes, cache.dataset.now, core)
        });
    }
    cache.monitors.activate(&mut cache.dataset.modes, cache.dataset.now);
    cache.monitors.clients.push(client);
}

/// Ends the client's MONITOR, if any.
pub fn stop(cache: &mut Cache, client: ClientIndex) {
    if !std::mem::take(&mut cache.clients.get_mut(client).is_monitor) {
        return;
    }
    cache.monitors.clients.retain(|monitor| *monitor != client);
    // Drop unsent MONITOR lines: one that arrived after the reply to RESET would be mistaken for the reply to the next
    // command.
    cache.effects.forget_sends(client);
    if cache.monitors.clients.is_empty() {
        let core = cache.shards.core();
        cache.run_on_other_cores(move |cache| cache.monitors.remove_remote(&mut cache.dataset.modes, core));
    }
    cache.monitors.deactivate_if_unused(&mut cache.dataset.modes);
}

/// Sends a command that `client` is running to all monitors.
pub(super) fn show(cache: &mut Cache, client: ClientIndex, command: Command, request: Request<'_>) {
    let spec = command.spec();
    // Script commands have `SKIP_MONITOR`, but are shown anyway, before the commands that they call.
    let is_hidden = spec.flags & (flag::SKIP_MONITOR | flag::ADMIN) != 0 && spec.flags & flag::RUNS_SCRIPT == 0;
    if is_hidden
        || !cache.monitors.take_token(&mut cache.dataset.modes, cache.dataset.now, &cache.statistics, &cache.timing)
    {
        return;
    }
    if cache.effects.pending_bytes() >= PENDING_BYTES_MAX {
        cache.monitors.skipped += 1;
        return;
    }
    cache.timing.note_gap();
    let clock_ms = cache.clock_ms();
    cache.monitors.format_line(&cache.clients, cache.now, clock_ms, client, command, request);
    for monitor in &cache.monitors.clients {
        cache.effects.send(*monitor, cache.monitors.line.as_bytes());
    }
    for core in cache.monitors.elsewhere.iter() {
        cache.effects.relay(core, cache.monitors.line.as_bytes());
    }
}
