//! The busiest clients of a core and its waiting ones, for the dashboard.
//!
//! Connections from one host with one name count as one client, since applications use pools of them.

use std::cmp::Reverse;

use hashbrown::HashMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Clients, Session};
use crate::wait::Wait;

/// The connections from one host with one name.
#[derive(Clone, Debug)]
pub struct ClientGroup {
    /// Their IP address, or the path of a unix socket.
    pub host: String,
    /// From CLIENT SETNAME.
    pub name: String,
    /// The user of the busiest connection.
    pub user: String,
    /// The last command of that connection; empty for a memcached client.
    pub command: &'static str,
    /// Their number.
    pub connections: u64,
    /// Per second, since the previous report.
    pub requests: f64,
}

/// A connection whose next request waits.
#[derive(Clone, Debug)]
pub struct WaitingClient {
    /// Its client ID.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// From CLIENT SETNAME.
    pub name: String,
    /// What it waits for.
    pub wait: Wait,
    /// For how long it has, in microseconds.
    pub waited_us: u64,
}

impl WaitingClient {
    /// Sorts the longest waits first, and those that their clients have asked for last.
    pub fn rank(&self) -> (bool, Reverse<u64>) {
        (self.wait.reason.is_asked_for(), Reverse(self.waited_us))
    }
}

/// What a session keeps between two reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// A hash of its host and name. It is computed in advance, so that a report reads no strings.
    group: u64,
    reported_us: u64,
    reported_commands: u64,
}

impl Activity {
    pub fn new(address: &str, connected_us: u64) -> Activity {
        Activity { reported_us: connected_us, ..Activity::default() }.named(address, "")
    }

    pub fn named(self, address: &str, name: &str) -> Activity {
        Activity { group: xxh3_64_with_seed(name.as_bytes(), xxh3_64(host_of(address).as_bytes())), ..self }
    }
}

impl Clients {
    /// Up to `count_max` waiting clients, chosen by `WaitingClient::rank`.
    pub(crate) fn waiting(&self, count_max: usize, now_us: u64) -> Vec<WaitingClient> {
        let mut all = Vec::from_iter(self.iter().filter_map(|(_, session)| Some((session.wait()?, session))));
        if all.len() > count_max {
            all.select_nth_unstable_by_key(count_max, |((wait, since_us), _)| (wait.reason.is_asked_for(), *since_us));
        }
        let describe = |((wait, since_us), session): ((Wait, u64), &Session)| WaitingClient {
            id: session.id(),
            address: session.origin().address.clone(),
            name: session.name().to_owned(),
            wait,
            waited_us: now_us.saturating_sub(since_us),
        };
        all.into_iter().take(count_max).map(describe).collect()
    }

    /// Up to `count_max` groups with the most requests since the previous call.
    pub(crate) fn busiest(&self, count_max: usize, now_us: u64) -> Vec<ClientGroup> {
        // The connections and the rate of a group, and its busiest connection with its rate.
        let mut groups = HashMap::<u64, (u64, f64, &Session, f64)>::new();
        for (_, session) in self.iter() {
            let (old, commands) = (session.activity.get(), session.command_count());
            session.activity.set(Activity { reported_us: now_us, reported_commands: commands, ..old });
            let seconds = now_us.saturating_sub(old.reported_us).max(1_000_000) as f64 / 1e6;
            let rate = commands.saturating_sub(old.reported_commands) as f64 / seconds;
            let group = groups.entry(old.group).or_insert((0, 0.0, session, rate));
            let (busiest, highest) = if rate > group.3 { (session, rate) } else { (group.2, group.3) };
            *group = (group.0 + 1, group.1 + rate, busiest, highest);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        if groups.len() > count_max {
            groups.select_nth_unstable_by(count_max, |one, other| other.1.total_cmp(&one.1));
        }
        let describe = |(connections, requests, session, _): (u64, f64, &Session, f64)| ClientGroup {
            host: host_of(&session.origin().address).to_owned(),
            name: session.name().to_owned(),
            user: session.user().name().to_owned(),
            command: session.last_command().map_or("", |command| command.name()),
            connections,
            requests,
        };
        groups.into_iter().take(count_max).map(describe).collect()
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
