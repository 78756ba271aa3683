//! Operator actions and host failures.
//!
//! An action logs what it does, runs its checks, and restores the invariant of [`Run`] before it returns.

mod backlog;
pub mod backups;
mod overload;
mod persistence;
mod replication;
pub mod restart;
mod roles;
pub mod values;

use rand::RngExt;

use super::check::Outcome;
use super::run::Run;
use super::settings::NodeSettings;

/// A row of the table of actions.
pub struct Action {
    pub perform: fn(&mut Run) -> Outcome,
    /// The chance, in percent, that the primary restarts right after the action, interrupting whatever it started.
    pub restart_percent: u32,
    /// How often it is drawn, relative to the others.
    weight: u32,
    applies: fn(&Run) -> bool,
}

const fn action(perform: fn(&mut Run) -> Outcome, applies: fn(&Run) -> bool, weight: u32, restart: u32) -> Action {
    Action { perform, restart_percent: restart, weight, applies }
}

/// All actions. The columns are the function, its precondition, its weight and its `restart_percent`.
const ACTIONS: &[Action] = &[
    action(values::compare, always, 1, 0),
    action(values::fill, always, 2, 20),
    action(values::write_large, |run| run.settings.large_bytes > 0, 1, 30),
    action(backlog::drain, backlog::applies, 4, 20),
    action(overload::flood, |run| primary(run).is_pinion() && !run.had_full_disk, 1, 30),
    action(values::flush, always, 1, 60),
    action(restart::primary, always, 4, 10),
    action(restart::replica, has_replicas, 5, 0),
    action(restart::with_lagging_replicas, |run| has_replicas(run) && primary(run).is_pinion(), 2, 0),
    action(restart::second_server, |run| primary(run).is_pinion() && primary(run).persists(), 1, 0),
    action(restart::with_torn_aof, |run| primary(run).has_aof && !primary(run).is_encrypted, 1, 30),
    action(restart::on_full_disk, can_fill_disk, 2, 0),
    action(persistence::fill_disk, can_fill_disk, 1, 30),
    action(persistence::save, |run| primary(run).is_pinion(), 3, 40),
    action(persistence::rewrite, |run| primary(run).has_aof, 3, 40),
    action(persistence::schedule_save, |run| primary(run).has_aof, 1, 20),
    action(persistence::toggle_aof, always, 3, 50),
    action(persistence::set_save, |run| !primary(run).has_ssd, 1, 30),
    action(persistence::wait_for_fsync, |run| primary(run).fsyncs_aof(), 2, 60),
    action(backups::take, |run| run.settings.has_bucket && !run.had_full_disk, 7, 20),
    action(backups::restore, backups::can_restore, 14, 40),
    action(replication::cut_link, has_replicas, 2, 0),
    action(replication::interrupt_full_sync, has_replicas, 4, 10),
    action(replication::freeze, has_replicas, 2, 0),
    action(replication::send_unsupported, |run| !primary(run).is_pinion(), 1, 0),
    action(replication::wait, has_replicas, 1, 0),
    action(replication::wait_for_replica_fsync, replication::can_wait_for_fsync, 3, 0),
    action(roles::failover, has_replicas, 3, 20),
    action(roles::promote, has_replicas, 2, 20),
];

/// Draws one of the actions that apply now.
pub fn draw(run: &mut Run) -> &'static Action {
    let possible = ACTIONS.iter().filter(|action| (action.applies)(run));
    let tickets: Vec<&Action> = possible.flat_map(|action| (0..action.weight).map(move |_| action)).collect();
    tickets[run.rng.random_range(0..tickets.len())]
}

fn always(_: &Run) -> bool {
    true
}

fn has_replicas(run: &Run) -> bool {
    run.nodes.len() > 1
}

/// A full disk is simulated with a file size limit. That rules out an SSD tier: the limit would also block its
/// overwrites, which a real full disk allows.
fn can_fill_disk(run: &Run) -> bool {
    primary(run).is_pinion() && primary(run).persists() && !primary(run).has_ssd
}

fn primary<'a>(run: &'a Run) -> &'a NodeSettings {
    &run.nodes[run.primary].settings
}
