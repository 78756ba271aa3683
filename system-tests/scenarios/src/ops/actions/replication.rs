//! Actions on the links between a primary and its replicas.

use harness::check::{Check, Outcome};
use harness::process::Signal;
use harness::proxy::Fault;
use rand::RngExt;

use super::restart::{self, Stop};
use super::roles;
use crate::ops::client::Fields;
use crate::ops::history::Promise;
use crate::ops::run::Run;
use crate::ops::settings::{Product, pick};

/// Longer than the handshake replies, so a stall after this many bytes falls within the snapshot.
const HANDSHAKE_BYTES: usize = 200;
/// Pinion's keys have at most 16 KiB.
const UNSUPPORTED_KEY_BYTES: usize = 20_000;

/// How a stalled full sync continues.
#[derive(Clone, Copy, Debug)]
enum Continuation {
    Resumes,
    IsReset,
    ReplicaIsPromoted,
    ReplicaIsKilled,
}

/// Closes the replicas' links for a few writes. They must resync partially.
pub fn cut_link(run: &mut Run) -> Outcome {
    run.sync()?;
    run.note("close the replicas' links, write, let them reconnect");
    let before = run.primary().info("stats")?;
    reset_links(run)?;
    run.write(20)?;
    run.host.repair();
    expect_partial_resync(run, &before)?;
    run.check_counter(run.primary, "total_net_repl_output_bytes", 1)?;
    let replica = run.any_replica();
    run.check_counter(replica, "total_net_repl_input_bytes", 1)
}

/// Stalls a full sync in the snapshot. Until the sync is complete the replica must keep its old data.
pub fn interrupt_full_sync(run: &mut Run) -> Outcome {
    let sequels =
        [Continuation::Resumes, Continuation::IsReset, Continuation::ReplicaIsPromoted, Continuation::ReplicaIsKilled];
    let (number, continuation) = (run.any_replica(), pick(&mut run.rng, &sequels));
    let bytes = HANDSHAKE_BYTES + run.rng.random_range(0..1000);
    run.sync()?;
    run.note(format_args!("a full sync of node {number} stalls after {bytes} bytes; then: {continuation:?}"));
    let (version, full_syncs) = (run.acknowledged, run.primary().info("stats")?.number("sync_full"));
    // A promotion changes the replication ID, so the next sync is a full one.
    run.nodes[number].call(&["REPLICAOF", "NO", "ONE"])?;
    run.host.damage(run.primary, Fault::StallAfter(bytes));
    roles::follow(run, number)?;
    let has_begun = run.write_until(|run| {
        let fields = run.nodes[number].info("replication")?;
        Ok(fields.number("master_sync_in_progress") == 1 || fields.text("master_link_status") == "up")
    })?;
    if !has_begun {
        return Err(run.nodes[number].violation(Check::SyncIncomplete, "does not begin a full sync"));
    }
    run.write(60)?;
    match continuation {
        Continuation::Resumes => {}
        Continuation::IsReset => reset_links(run)?,
        Continuation::ReplicaIsPromoted => {
            reset_links(run)?;
            roles::make_primary(run, number)?;
            run.verify(number, Promise::since(version), Check::ReplicaLostData)?;
            roles::follow(run, number)?;
        }
        Continuation::ReplicaIsKilled => {
            restart::stop(run, number, Stop::Sigkill)?;
            run.host.repair();
            restart::start(run, number)?;
        }
    }
    run.host.repair();
    run.sync()?;
    run.check_counter(run.primary, "sync_full", full_syncs + 1)
}

/// Stops a replica or the primary with SIGSTOP for a while. A Pinion replica must notice a silent primary.
pub fn freeze(run: &mut Run) -> Outcome {
    let number = run.any_replica();
    if run.rng.random() || !run.nodes[number].settings.is_pinion() {
        run.note(format_args!("freeze node {number} during some writes"));
        run.nodes[number].signal(Signal::STOP)?;
        run.write(40)?;
        return Ok(run.nodes[number].signal(Signal::CONT)?);
    }
    run.sync()?;
    run.note(format_args!("freeze the primary until node {number}, with repl-timeout 1, gives up"));
    run.nodes[number].call(&["CONFIG", "SET", "repl-timeout", "1"])?;
    run.primary().signal(Signal::STOP)?;
    if !run.host.wait_until(|| Ok(!run.is_linked(number)?))? {
        run.report(Check::SilenceUnnoticed.violated(format!("node {number} still reports its link as up")));
    }
    run.nodes[number].call(&["CONFIG", "SET", "repl-timeout", "60"])?;
    Ok(run.primary().signal(Signal::CONT)?)
}

/// Makes a Redis or Valkey primary write a key whose name is too long for Pinion. The Pinion replicas must apply
/// nothing after it.
pub fn send_unsupported(run: &mut Run) -> Outcome {
    run.sync()?;
    run.note("write a key that the replicas cannot hold, and another after it");
    let name = "k".repeat(UNSUPPORTED_KEY_BYTES);
    run.primary().pipeline(&[vec!["SELECT", "0"], vec!["SET", &name, "1"], vec!["SET", "later", "1"]])?;
    for number in run.replicas() {
        let has_stopped = run.host.wait_until(|| Ok(!run.is_linked(number)?))?;
        roles::make_primary(run, number)?;
        run.nodes[number].call(&["SELECT", "0"])?;
        if !has_stopped || run.nodes[number].call(&["EXISTS", "later"])?.text() != "0" {
            let violation = run.nodes[number].violation(Check::ReplicaSkippedCommand, "has continued");
            run.report(violation);
        }
    }
    run.primary().call(&["DEL", &name, "later"])?;
    run.replicas().into_iter().try_for_each(|number| roles::follow(run, number))?;
    // Until its full sync is complete, a replica may hold a key that the model does not know.
    run.sync()
}

/// Sends WAIT for all replicas over a slow link. Once WAIT has counted a replica, that replica must have every write.
pub fn wait(run: &mut Run) -> Outcome {
    run.sync()?;
    let replicas = run.replicas();
    run.note(format_args!("WAIT {} over a slow link", replicas.len()));
    run.host.damage(run.primary, Fault::Delay(30_000_000));
    run.write(20)?;
    await_count(run, &["WAIT", &replicas.len().to_string()], replicas.len())?;
    reset_links(run)?;
    for number in replicas {
        run.verify(number, Promise::since(run.acknowledged), Check::WaitCount)?;
    }
    run.host.repair();
    Ok(())
}

/// True if the primary supports WAITAOF and has a replica that fsyncs an AOF.
pub fn can_wait_for_fsync(run: &Run) -> bool {
    run.nodes[run.primary].settings.product != Product::Redis7 && !fsyncing_replicas(run).is_empty()
}

/// WAITAOF for the replicas with an AOF. One of them is then killed, and its files must have every write.
pub fn wait_for_replica_fsync(run: &mut Run) -> Outcome {
    run.sync()?;
    let replicas = fsyncing_replicas(run);
    run.note(format_args!("WAITAOF 0 {}", replicas.len()));
    run.write(10)?;
    await_count(run, &["WAITAOF", "0", &replicas.len().to_string()], replicas.len())?;
    let number = pick(&mut run.rng, &replicas);
    restart::stop(run, number, Stop::Sigkill)?;
    restart::start_replica_alone(run, number, run.acknowledged)
}

/// Writes once more, then sends WAIT or WAITAOF without its timeout argument; the reply must reach `count`.
pub fn await_count(run: &mut Run, words: &[&str], count: usize) -> Outcome {
    // These commands cover the writes of their own connection, so the last write must not be a memcached one.
    let write = run.writer.bulk(0..1, 0);
    run.send(write)?;
    let timeout_ms = (run.host.timeout().as_millis() / 2).to_string();
    let reply = run.primary().call(&[words, &[&timeout_ms]].concat())?;
    let counted = match words {
        ["WAITAOF", "0", _] => reply.item(1),
        ["WAITAOF", ..] => reply.item(0),
        _ => &reply,
    };
    if counted.text().parse().is_ok_and(|counted: usize| counted >= count) {
        return Ok(());
    }
    Err(Check::WaitCount.violated(format!("{} timed out with a count of {}", words.join(" "), counted.text())))
}

/// Closes the replicas' links, and keeps them closed until the next repair.
pub fn reset_links(run: &mut Run) -> Outcome {
    run.host.damage(run.primary, Fault::Reset);
    for number in run.replicas() {
        if !run.host.wait_until(|| Ok(!run.is_linked(number)?))? {
            return Err(run.nodes[number].violation(Check::SilenceUnnoticed, "reports a closed link as up"));
        }
    }
    Ok(())
}

/// Waits for the replicas, and checks that no full sync has happened since the primary's INFO stats were `before`.
pub fn expect_partial_resync(run: &mut Run, before: &Fields) -> Outcome {
    run.sync()?;
    if run.primary().info("stats")?.number("sync_full") > before.number("sync_full") {
        let violation = run.primary().violation(Check::ResyncNotPartial, "has served a full sync");
        run.report(violation);
        return Ok(());
    }
    run.check_counter(run.primary, "sync_partial_ok", before.number("sync_partial_ok") + 1)
}

fn fsyncing_replicas(run: &Run) -> Vec<usize> {
    run.replicas().into_iter().filter(|number| run.nodes[*number].settings.fsyncs_aof()).collect()
}
