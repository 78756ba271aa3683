//! Actions that take and restore backups.

use harness::check::{Check, Outcome};
use rand::RngExt;

use crate::ops::durability::Durability;
use crate::ops::history::{History, Promise};
use crate::ops::objects::BACKUP_NAME;
use crate::ops::read;
use crate::ops::run::Run;

/// A completed backup.
pub struct Backup {
    id: String,
    /// Its newest version is the data at the time of the backup.
    history: History,
    is_encrypted: bool,
    has_ssd: bool,
}

/// Takes a backup. One time in four it does not wait, so that the next action may interrupt the upload.
pub fn take(run: &mut Run) -> Outcome {
    let waits = run.rng.random_ratio(3, 4);
    run.note(format_args!("PINION BACKUP{}", if waits { "" } else { " without waiting" }));
    run.has_taken_backup = true;
    let job = run.primary().call(&["PINION", "BACKUP"])?;
    if !waits {
        return Ok(());
    }
    let result = serde_json::from_str::<serde_json::Value>(&await_job(run, job.text())?).unwrap_or_default();
    let (mut history, node) = (History::default(), &run.nodes[run.primary]);
    history.adopt(run.history.dataset().clone());
    run.backup = Some(Backup {
        id: result["id"].as_str().unwrap_or_default().to_owned(),
        history,
        is_encrypted: node.settings.is_encrypted,
        has_ssd: node.settings.has_ssd,
    });
    Ok(())
}

/// True if there is a backup that the primary can decrypt.
pub fn can_restore(run: &Run) -> bool {
    let has_key = run.nodes[run.primary].settings.is_encrypted;
    !run.had_full_disk && run.backup.as_ref().is_some_and(|backup| has_key || !backup.is_encrypted)
}

/// Replaces the data with the last backup. Nothing that was written since may remain, in memory, in files or on SSDs.
pub fn restore(run: &mut Run) -> Outcome {
    let Some(backup) = run.backup.take() else { return Ok(()) };
    run.sync()?;
    run.note(format_args!("PINION RESTORE of {}", backup.id));
    run.clients.allow_errors(&["LOADING"]);
    run.clients.allow_loss();
    let job = run.primary().call(&["PINION", "RESTORE", BACKUP_NAME, "REPLACE", &backup.id])?;
    let result = serde_json::from_str::<serde_json::Value>(&await_job(run, job.text())?).unwrap_or_default();
    let mut found = read::dataset(&mut run.nodes[run.primary], run.scope)?;
    let promise =
        Promise { may_miss: backup.has_ssd && result["evicted"] != 0, ..Promise::since(backup.history.version()) };
    backup.history.verify(&found, promise, run.scope, Check::RestoreDiffers)?;
    // A filler key that was evicted after the restore may still be in the snapshot that the restore has saved.
    for (key, value) in backup.history.dataset().iter().filter(|(key, _)| key.is_filler()) {
        found.entry(key.clone()).or_insert_with(|| value.clone());
    }
    run.adopt(found);
    let version = run.acknowledged;
    run.durability = Durability { snapshot: version, aof: run.primary().settings.has_aof.then_some(version) };
    run.backup = Some(backup);
    Ok(())
}

/// The result of a job that must succeed.
fn await_job(run: &mut Run, job: &str) -> Outcome<String> {
    let (host, node, mut state, mut result) = (run.host, run.primary(), String::new(), String::new());
    host.wait_until(|| {
        let reply = node.call(&["PINION", "BACKUP-JOB", job])?;
        (state, result) = (reply.field("state").text().to_owned(), reply.field("result").text().to_owned());
        Ok(state != "running")
    })?;
    match state.as_str() {
        "done" => Ok(result),
        _ => Err(node.violation(Check::SaveFailed, &format!("has a backup job in the state {state}: {result}"))),
    }
}
