//! Which server-side statistics a command reports, so that they can be refreshed before it runs.

use interface::spec::{Command, flag};

/// CLIENT LIST describes this many clients of each core per step.
pub const LISTED_PER_STEP: usize = 64;

/// The statistics that the server must copy into the cache before a request runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatsNeeded {
    /// The buffer usage of the caller's connection.
    pub wires: bool,
    /// The same for the clients whose indexes are in this range.
    pub clients: [usize; 2],
    /// The server's counters, which the request reports or resets.
    pub counters: bool,
}

impl StatsNeeded {
    /// The statistics that `command` reports.
    pub(crate) fn by(command: Command) -> StatsNeeded {
        StatsNeeded {
            wires: command.spec().flags & flag::REPORTS_BUFFERS != 0,
            clients: [0, if command == Command::CLIENT_LIST { LISTED_PER_STEP } else { 0 }],
            counters: command.spec().flags & flag::REPORTS_COUNTERS != 0,
        }
    }

    /// The union of both.
    pub fn or(self, other: StatsNeeded) -> StatsNeeded {
        let clients = self.clients.max(other.clients);
        StatsNeeded { clients, wires: self.wires | other.wires, counters: self.counters | other.counters }
    }
}
