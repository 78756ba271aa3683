//! State shared by all soak connections: call counts, errors, and the failures found.

use std::collections::{BTreeMap, HashSet};

use harness::clock::Nanos;
use serde::Serialize;

use super::forms::Form;

/// The number of failures kept with their request and reply, taken from the start and the end of the run. The rest are
/// only counted.
const FAULTS_KEPT: usize = 20;

/// An upper bound from sending CLIENT PAUSE to its end. Our longest pause is 20 ms, but it queues behind other work.
const PAUSE_NS_MAX: Nanos = 5_000_000_000;

/// An action that a connection can take.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// A specific template.
    Form(&'static Form),
    /// `Rare`, `Shared`, `Calm` and `Own` each draw a template, by weight, from the table of that name in
    /// `templates.rs`.
    Rare,
    Shared,
    Calm,
    Own,
    /// Invalid requests.
    Faulty,
    /// CLIENT KILL of another soak connection.
    Kill,
    /// CLIENT REPLY, and requests without reply.
    Silence,
    Hello,
    Reset,
    Select,
    /// A transaction, optionally with WATCH, and how it ends.
    Transaction(&'static str),
}

/// Counts of one command.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Calls {
    /// The number of replies, plus requests that get no reply by design.
    pub calls: u64,
    /// Error replies by code; all of them were allowed.
    pub errors: BTreeMap<String, u64>,
}

/// State shared by all connections. Its counts and failures are a part of what `--json` writes.
#[derive(Debug, Default, Serialize)]
pub struct Ledger {
    /// By command.
    pub commands: BTreeMap<String, Calls>,
    /// By verb of memcached's protocol.
    pub verbs: BTreeMap<String, Calls>,
    /// Steps that every run sends once before it draws at random.
    #[serde(skip)]
    pub unsent: Vec<Step>,
    /// Ids of connections that are open.
    #[serde(skip)]
    pub ids: Vec<u64>,
    /// IDs of connections that CLIENT KILL was sent for.
    #[serde(skip)]
    pub killed: HashSet<u64>,
    /// The connections that the server has closed unasked, each with its exchange.
    #[serde(skip)]
    pub dropped: Vec<String>,
    /// Failures, each with its exchange.
    pub faults: Vec<String>,
    /// The total number of failures.
    pub fault_count: u64,
    /// Values that were compared with what was written.
    pub values_verified: u64,
    /// When CLIENT PAUSE was last sent or answered.
    #[serde(skip)]
    pub paused_at: Option<Nanos>,
    /// Lines received by MONITOR clients.
    pub monitor_lines: u64,
    /// Connections by how they ended.
    #[serde(rename = "connections")]
    pub endings: BTreeMap<&'static str, u64>,
}

impl Ledger {
    /// True if clients may have been paused at `since` or later.
    pub fn was_paused(&self, since: Nanos) -> bool {
        self.paused_at.is_some_and(|at| since.saturating_sub(at) < PAUSE_NS_MAX)
    }

    /// Counts a call, and the code if it was answered with an error.
    pub fn count(&mut self, name: &str, code: Option<&str>) {
        count(&mut self.commands, name, code);
    }

    /// Counts a request in memcached's protocol.
    pub fn count_verb(&mut self, verb: &str, code: Option<&str>) {
        count(&mut self.verbs, verb, code);
    }

    /// Records a failure.
    pub fn fault(&mut self, text: String) {
        self.fault_count += 1;
        if self.faults.len() == FAULTS_KEPT {
            self.faults.remove(FAULTS_KEPT / 2);
        }
        self.faults.push(text);
    }

    /// Accepts the dropped connections if the server has evicted at least as many clients. On a slow host, the soak
    /// itself leaves replies unread for seconds, and a server that lacks memory closes such clients.
    pub fn judge_dropped(&mut self, evicted_count: u64) {
        let dropped = std::mem::take(&mut self.dropped);
        if dropped.len() as u64 > evicted_count {
            dropped.into_iter().for_each(|text| self.fault(text));
        } else if !dropped.is_empty() {
            self.endings.insert("evicted", dropped.len() as u64);
        }
    }

    /// Requests that were answered.
    pub fn total(&self) -> u64 {
        self.commands.values().chain(self.verbs.values()).map(|calls| calls.calls).sum()
    }
}

fn count(table: &mut BTreeMap<String, Calls>, name: &str, code: Option<&str>) {
    if !table.contains_key(name) {
        table.insert(name.to_owned(), Calls::default());
    }
    let calls = table.get_mut(name).expect("it was just inserted");
    calls.calls += 1;
    if let Some(code) = code {
        *calls.errors.entry(code.to_owned()).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_connection_is_a_failure_unless_the_server_has_evicted_it() {
        for (evicted_count, fault_count) in [(0, 2), (1, 2), (2, 0), (3, 0)] {
            let mut ledger = Ledger { dropped: vec![String::new(); 2], ..Ledger::default() };
            ledger.judge_dropped(evicted_count);
            assert_eq!(ledger.fault_count, fault_count);
        }
    }
}
