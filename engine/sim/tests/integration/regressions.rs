//! Seeds that once showed a violation, each with a description of the bug.
//!
//! A seed reproduces its bug only while the workload draws the same numbers, so where possible the faulty component has
//! its own test too.

use pinion_sim::simulation::{self, STEPS_DEFAULT};
use pinion_sim::trace;
use pinion_sim::world::World;

fn check(seed: u64) {
    trace::install_panic_hook();
    if let Err(violation) = simulation::run(World::OneCore, seed, STEPS_DEFAULT, false) {
        panic!("{}\nviolation: {}", trace::tail(), violation.0);
    }
}

/// In the pipeline `KEYS *`, `DEL k` on 2500 keys, KEYS took several ticks and DEL ran between two of them. The reply
/// omitted `k`, although it existed when KEYS was sent. Later requests must wait for a long command.
#[test]
fn a_request_after_a_long_command_waits_for_it() {
    [4, 12].into_iter().for_each(check);
}

/// `PERSIST k` under `volatile-ttl` made room by evicting the key with the nearest expiry: `k` itself. It replied 1
/// although the key was gone; it must reply 0.
#[test]
fn persist_returns_0_if_it_evicts_its_own_key() {
    [69, 131].into_iter().for_each(check);
}

/// A false alarm: many clients had left with commands of unknown outcome, and the checker exhausted its search budget
/// on their orders before finding one that explained the replies. (Also seed 10152.)
#[test]
fn unknown_outcomes_cause_no_false_alarm() {
    check(21293);
}

fn check_in(world: World, seed: u64, steps: u64) {
    trace::install_panic_hook();
    if let Err(violation) = simulation::run(world, seed, steps, false) {
        panic!("{}\nviolation: {}", trace::tail(), violation.0);
    }
}

/// Before shards move, all cores must stop sending requests (quiesce). One core was told to do so while its shards were
/// still lent out. When they came back, it wrongly resumed, and sent a request to a shard's old owner.
#[test]
fn a_late_loan_return_does_not_end_the_quiesce_before_a_move() {
    check_in(World::Cores, 823, 600);
}

/// A core that had itself requested a quiesce got its shards back from the previous loan, and resumed forwarding with a
/// routing table that was about to change.
#[test]
fn the_core_that_requests_a_quiesce_is_quiesced_too() {
    check_in(World::Cores, 118, 1_000);
}

/// Many clients connected at once and filled the accepting core's outgoing queue. The core then had to lend its shards,
/// and queued them behind those messages. It only waited for them to come back, so they were never sent.
#[test]
fn a_cache_that_waits_for_room_in_a_queue_gets_there() {
    check_in(World::Cores, 10, 1_000);
}

/// The first shard moved away before its core answered a KEYS step. The empty response was taken for the end of all
/// keys.
#[test]
fn a_list_of_keys_follows_a_shard_that_moves() {
    check_in(World::Cores, 14, 1_000);
}

/// A client half-closed while its command waited for the SSD. The connection was closed, and that command and all later
/// ones never ran.
#[test]
fn a_half_closed_client_is_answered_from_the_ssd() {
    [53, 62, 83].into_iter().for_each(|seed| check_in(World::Ssd, seed, 1_000));
}

/// A core without clients exited while it was borrowing or waiting for other cores' shards, so their SSD state was not
/// saved.
#[test]
fn no_core_stops_in_the_middle_of_a_loan() {
    (0..60).for_each(|seed| check_in(World::Ssd, seed, 20));
}

/// The deletion by a rejected memcached `set` was reported under the previous command's name, and `touch` replied
/// TOUCHED for an item that its own update had evicted.
#[test]
fn changes_are_reported_under_the_command_that_made_them() {
    check_in(World::OneCore, 76, 300);
    check_in(World::OneCore, 123, 300);
}

/// A false alarm: a connection was rejected because two earlier rejected ones still counted toward the client limit.
/// Those two closed in the same tick, so the simulator saw no reason for the rejection.
#[test]
fn connections_being_rejected_count_toward_the_limit() {
    check_in(World::OneCore, 5_008_394, 200);
}

/// The server was told to stop while a WAIT was queued after another command. The WAIT then blocked, and the shutdown
/// waited for it.
#[test]
fn a_client_that_blocks_during_shutdown_is_disconnected() {
    check_in(World::OneCore, 5_009_399, 200);
}

/// During CLIENT PAUSE, a key with a blocked client changed, and then its shard moved to another core. The original
/// core still looked for the key in its own shards.
#[test]
fn blocked_clients_follow_a_shard_that_moves_during_a_pause() {
    check_in(World::BadSsd, 5_004_336, 200);
}

/// A false alarm: a failing SSD had lost the list that a client was blocked on, and the simulator considered the server
/// stuck.
#[test]
fn a_client_blocked_on_a_key_lost_by_the_ssd_stays_blocked() {
    check_in(World::BadSsd, 5_008_521, 200);
}

/// A client's commands waited for a script that waited for an SSD. An earlier command of that client was still waiting
/// for a key on another core, and was overtaken.
#[test]
fn requests_waiting_for_a_script_and_for_a_key_keep_their_order() {
    check_in(World::Ssd, 6_001_381, 300);
}

/// A script returned its borrowed shards while it waited for an SSD. The next loan went to commands that waited for the
/// script: a deadlock.
#[test]
fn a_script_that_others_wait_for_gets_its_data_again() {
    check_in(World::Ssd, 6_000_917, 300);
}

/// A client half-closed while its command waited for a script, and the connection was closed without the reply.
#[test]
fn a_half_closed_client_is_answered_after_a_script() {
    check_in(World::Ssd, 6_000_813, 300);
}

/// A script's changes before and after waiting for an SSD were reported as two groups instead of one.
#[test]
fn all_that_a_script_changes_is_one_change() {
    check_in(World::Ssd, 6_000_349, 300);
}

/// A `set` of a local key overtook its client's earlier requests, which were queued behind another client's script.
#[test]
fn a_request_does_not_overtake_those_that_wait_for_the_script_lock() {
    check_in(World::Cores, 1_775_540_997, 200);
}

/// Input and a reset arrived in the microsecond of the accept, and the connection was never closed.
#[test]
fn a_reset_right_after_the_accept_is_noticed() {
    check_in(World::Cores, 1_335_682_475, 3_000);
}

/// During CLIENT PAUSE WRITE, an oversized memcached `set` got its error while the old value could still be read.
#[test]
fn a_rejected_set_is_answered_after_its_delete() {
    check_in(World::Cores, 230_341_725, 3_000);
}

/// Two false alarms: an unanswered transaction set a TTL from the time before it waited for the SSD, and the output
/// buffer limit rejected the reply to CLIENT LIST.
#[test]
fn a_late_ttl_and_a_rejected_client_list_cause_no_false_alarm() {
    check_in(World::BadSsd, 12_154_845, 3_000);
    check_in(World::BadSsd, 1_451_158_220, 3_000);
}
