//! Actions on snapshots and the AOF while the server keeps running.

use harness::check::{Check, Outcome};
use rand::RngExt;

use super::restart;
use crate::ops::run::{Answer, Run};
use crate::ops::settings::{Fsync, Save, pick, yes_no};

const FULL_DISK_WRITES: usize = 30;

/// SAVE, or BGSAVE with or without waiting for its end.
pub fn save(run: &mut Run) -> Outcome {
    let (command, waits) = pick(&mut run.rng, &[("SAVE", true), ("BGSAVE", true), ("BGSAVE", false)]);
    run.note(format_args!("{command}{}", if waits { "" } else { " without waiting" }));
    let version = run.acknowledged;
    begin(run, command)?;
    if waits {
        await_idle(run, "rdb_last_bgsave_status")?;
        run.durability.snapshot = version;
    }
    Ok(())
}

/// BGREWRITEAOF, with or without waiting for its end.
pub fn rewrite(run: &mut Run) -> Outcome {
    let (waits, version) = (run.rng.random(), run.acknowledged);
    run.note(format_args!("BGREWRITEAOF{}", if waits { "" } else { " without waiting" }));
    begin(run, "BGREWRITEAOF")?;
    if waits {
        await_idle(run, "aof_last_bgrewrite_status")?;
        run.durability.aof = Some(version);
    }
    Ok(())
}

/// BGSAVE SCHEDULE right after BGREWRITEAOF: it must be accepted, and the snapshot must follow.
pub fn schedule_save(run: &mut Run) -> Outcome {
    run.note("BGREWRITEAOF and BGSAVE SCHEDULE");
    run.sync()?;
    await_idle(run, "rdb_last_bgsave_status")?;
    let saves = run.primary().info("persistence")?.number("rdb_saves");
    let reply = run.primary().pipeline(&[vec!["BGREWRITEAOF"], vec!["BGSAVE", "SCHEDULE"]])?.remove(1);
    if let Some(error) = reply.error() {
        // With a save point every second, an error is acceptable: an automatic save may have begun meanwhile.
        if run.primary().settings.save != Save::EverySecond {
            let violation = run.primary().refusal("BGSAVE SCHEDULE", error);
            run.report(violation);
        }
        return Ok(());
    }
    if !run.write_until(|run| Ok(run.primary().info("persistence")?.number("rdb_saves") > saves))? {
        return Err(run.primary().violation(Check::SaveFailed, "does not run the scheduled save"));
    }
    await_idle(run, "rdb_last_bgsave_status")?;
    run.check_counter(run.primary, "aof_rewrite_scheduled", 0)
}

/// Switches the AOF of a Pinion node on or off.
pub fn toggle_aof(run: &mut Run) -> Outcome {
    let number = any_pinion(run);
    let has_aof = !run.nodes[number].settings.has_aof;
    run.note(format_args!("CONFIG SET appendonly {} on node {number}", yes_no(has_aof)));
    run.nodes[number].call(&["CONFIG", "SET", "appendonly", yes_no(has_aof)])?;
    run.nodes[number].settings.has_aof = has_aof;
    if number == run.primary {
        run.durability.aof = None;
    }
    Ok(())
}

/// Changes the save points of a Pinion node.
pub fn set_save(run: &mut Run) -> Outcome {
    let (number, save) = (any_pinion(run), Save::draw(&mut run.rng));
    run.note(format_args!("CONFIG SET save {:?} on node {number}", save.text()));
    run.nodes[number].call(&["CONFIG", "SET", "save", save.text()])?;
    run.nodes[number].settings.save = save;
    Ok(())
}

/// WAITAOF for the primary's own AOF.
pub fn wait_for_fsync(run: &mut Run) -> Outcome {
    run.note("WAITAOF 1 0");
    super::replication::await_count(run, &["WAITAOF", "1", "0"], 1)?;
    run.durability.aof = Some(run.acknowledged);
    Ok(())
}

/// Fills the primary's disk for a while. Once there is room, it must accept writes again.
pub fn fill_disk(run: &mut Run) -> Outcome {
    run.note("fill the disk, then free it");
    if !write_to_full_disk(run)? {
        return restart::after_exit_on_full_disk(run);
    }
    if run.primary().settings.fsync == Fsync::Always && run.primary().settings.has_aof {
        // With `appendfsync always` the primary may exit at any moment now, so stop it to reach a known state.
        return restart::stop_on_full_disk(run);
    }
    let reply = run.primary().ask(&["SAVE"])?;
    if reply.error().is_none() {
        return Err(run.primary().violation(Check::SaveFailed, "confirmed SAVE on a full disk"));
    }
    run.primary().set_disk_full(false)?;
    run.had_full_disk = true;
    // A save that began on the full disk may still fail.
    if !run.host.wait_until(|| Ok(run.primary().ask(&["SAVE"])?.error().is_none()))? {
        return Err(run.primary().violation(Check::SaveFailed, "cannot save although the disk has room again"));
    }
    run.durability.snapshot = run.acknowledged;
    run.write(FULL_DISK_WRITES)
}

/// Fills the primary's disk and sends writes, which it may refuse. False if the connection was lost.
pub fn write_to_full_disk(run: &mut Run) -> Outcome<bool> {
    run.check_memory(run.primary);
    run.clients.allow_errors(&["MISCONF"]);
    run.primary().set_disk_full(true)?;
    for _ in 0..FULL_DISK_WRITES {
        let write = run.draw_write();
        if let Answer::Lost(error) = run.try_send(write) {
            let settings = &run.primary().settings;
            let may_exit = settings.has_aof && settings.fsync == Fsync::Always;
            return if may_exit { Ok(false) } else { Err(run.primary().explain("a write", &error)) };
        }
    }
    Ok(true)
}

/// Picks a Pinion node: usually the primary, otherwise a replica.
fn any_pinion(run: &mut Run) -> usize {
    let mut numbers: Vec<usize> = (0..run.nodes.len()).chain([run.primary; 2]).collect();
    numbers.retain(|number| run.nodes[*number].settings.is_pinion());
    pick(&mut run.rng, &numbers)
}

/// Sends a command that starts a save or rewrite, and retries while another one is in progress.
fn begin(run: &mut Run, command: &str) -> Outcome {
    let has_begun = run.host.wait_until(|| match run.primary().ask(&[command])?.error() {
        None => Ok(true),
        Some(error) if error.contains("in progress") || error.contains("is active") => Ok(false),
        Some(error) => Err(run.primary().violation(Check::SaveFailed, &format!("answered {command} with {error}"))),
    })?;
    if has_begun { Ok(()) } else { Err(run.primary().violation(Check::SaveFailed, "stays busy")) }
}

/// Waits, while clients write, until no save or rewrite is running or scheduled; the INFO field `status` must be ok.
fn await_idle(run: &mut Run, status: &str) -> Outcome {
    let mut text = String::new();
    let is_idle = run.write_until(|run| {
        let fields = run.primary().info("persistence")?;
        text = fields.text(status).to_owned();
        let busy = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        Ok(busy.iter().all(|name| fields.number(name) == 0))
    })?;
    if is_idle && text == "ok" {
        return Ok(());
    }
    let what = if is_idle { format!("has {status}:{text}") } else { "does not finish a save or rewrite".to_owned() };
    Err(run.primary().violation(Check::SaveFailed, &what))
}
