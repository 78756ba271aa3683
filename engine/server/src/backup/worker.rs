//! The backup thread. Backups, listings and the list of hot keys are tasks of one event loop, so a slow upload delays
//! none of the others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cache::BackupRequest;
use status::backups::{Backup, BackupList};
use tokio::time::timeout;

use super::catalog::{self, Catalog};
use super::manifest::owned_slots;
use super::schedule::Schedule;
use super::store::{Store, block_on};
use super::{Context, Progress, handover, probe, upload, warm};

/// The thread's nice value: a lower priority than the cores, but higher than idle work.
const NICE: i32 = 10;
/// How often the schedule is checked.
const SCHEDULE_EVERY: Duration = Duration::from_millis(100);
/// The pause before a bucket that could not be read at startup is tried again.
const SURVEY_RETRY_MS: u64 = 10_000;

/// Runs until the cores have stopped, and then takes the final backup if there is a `start_number`.
pub fn run(
    context: &Context,
    store: &Store,
    start_number: Option<u64>,
    has_replicated: &AtomicBool,
) -> Result<(), String> {
    if !store.environment.is_simulated() {
        let _ = rustix::process::setpriority_process(None, NICE);
    }
    let watch = context.live.environment().until(|| {
        let (is_replicating, has_ended) = (handover::is_replicating(context), context.has_ended());
        // Stopping the replication threads looks like a change of role.
        has_replicated.fetch_or(is_replicating && !has_ended, Ordering::Relaxed);
        has_ended
    });
    let tasks = async {
        let marks = handover::invalidate_earlier(context, store, start_number);
        tokio::join!(
            take_backups(context, store),
            serve_catalog(context, store),
            check_bucket(context),
            warm::run(context, store),
            marks
        )
    };
    let outcome = block_on(context.live.environment(), async {
        tokio::select! {
            () = watch => {}
            _ = tasks => {}
        }
        match start_number {
            Some(number) => {
                handover::upload_final(context, store, (!has_replicated.load(Ordering::Relaxed)).then_some(number))
                    .await
            }
            None => Ok(()),
        }
    });
    outcome.map_err(|why| format!("the backup at shutdown failed: {why}"))
}

async fn take_backups(context: &Context, store: &Store) {
    let (mut schedule, mut survey_at_ms) = (Schedule::new(context.now_ms()), Some(0));
    loop {
        let next = || context.saves.backups().take(|request| *request == BackupRequest::Backup);
        let first = timeout(SCHEDULE_EVERY, context.live.environment().until_some(next)).await;
        let jobs = first.into_iter().chain(std::iter::from_fn(next)).map(|(number, _)| number).collect();
        let (now_ms, owns_data) = (context.now_ms(), context.owns_data());
        let interval_ms = context.live.settings().backup_interval.as_millis() as u64;
        let progress = Progress { context, jobs };
        schedule.note_time(now_ms);
        let restored_ms = context.saves.backups().take_restored_ms();
        schedule.note_restore(restored_ms.min(now_ms));
        context.saves.backups().stats.due_ms = schedule.due_ms(interval_ms).filter(|_| owns_data);
        if !owns_data {
            (schedule, survey_at_ms) = (Schedule::new(now_ms), Some(0));
            context.saves.backups().stats.failure = None;
            context.saves.backups().stats.warning = None;
            context.saves.backups().stats.last_ms = None;
            progress.end(Err::<(), _>(upload::NOT_PRIMARY.to_owned()));
        } else if !progress.jobs.is_empty() || schedule.should_start(interval_ms, now_ms) && context.is_serving() {
            take_backup(context, store, &mut schedule, &progress).await;
            survey_at_ms = None;
        } else if survey_at_ms.is_some_and(|at_ms| at_ms <= now_ms || at_ms > now_ms + SURVEY_RETRY_MS) {
            let has_surveyed = survey(context, store, &mut schedule).await;
            survey_at_ms = (!has_surveyed).then(|| context.now_ms() + SURVEY_RETRY_MS);
        }
    }
}

async fn take_backup(context: &Context, store: &Store, schedule: &mut Schedule, progress: &Progress<'_>) {
    context.saves.backups().stats.is_running = true;
    let outcome = upload::take(context, store, progress).await;
    let mut backups = context.saves.backups();
    let stats = &mut backups.stats;
    (stats.is_running, stats.failure) = (false, outcome.clone().err());
    match &outcome {
        Ok(backup) => {
            schedule.note_success(backup.taken_ms);
            stats.warning = backup.warning();
            (stats.last_ms, stats.last_bytes, stats.completed) = (schedule.last_ms, backup.bytes, stats.completed + 1);
        }
        Err(_) => {
            schedule.note_failure(context.now_ms());
            stats.failed += 1;
        }
    }
    drop(backups);
    outcome.as_ref().err().into_iter().for_each(|why| tracing::error!("backup failed: {why}"));
    progress.end(outcome);
}

/// Finds the newest backup of this server's slots, and reports a bucket that cannot be read long before a backup is
/// due. Returns whether it could be read.
async fn survey(context: &Context, store: &Store, schedule: &mut Schedule) -> bool {
    let (identity, slots) = (context.own_identity(), owned_slots(context.view().as_ref()));
    let is_own =
        |backup: &Backup| backup.damage.is_none() && backup.cluster == identity.cluster && backup.slots == slots;
    let newest = Catalog::read(store, &identity.name).await.map(|it| it.backups.into_iter().rfind(is_own));
    if let Ok(Some(backup)) = &newest {
        // The clock that wrote it may have been ahead.
        schedule.last_ms = Some(backup.taken_ms.min(context.now_ms()));
        let stats = &mut context.saves.backups().stats;
        (stats.last_ms, stats.last_bytes, stats.warning) = (schedule.last_ms, backup.bytes, backup.warning());
    }
    let earlier = std::mem::replace(&mut context.saves.backups().stats.failure, newest.clone().err());
    if let (Err(why), None) = (&newest, earlier) {
        tracing::error!("backups cannot be read: {why}");
    }
    newest.is_ok()
}

async fn serve_catalog(context: &Context, store: &Store) {
    loop {
        let next =
            || context.saves.backups().take(|it| matches!(it, BackupRequest::List(_) | BackupRequest::Delete(..)));
        let (number, request) = context.live.environment().until_some(next).await;
        let progress = Progress { context, jobs: vec![number] };
        if let BackupRequest::Delete(name, id) = request {
            progress.step("deleting", 0);
            progress.end(catalog::delete(store, &name, &id, context.now_ms()).await);
        } else if let BackupRequest::List(name) = request {
            progress.step("listing", 0);
            progress.end(list(context, store, name).await);
        }
    }
}

async fn list(context: &Context, store: &Store, wanted: Option<String>) -> Result<BackupList, String> {
    let (url, name) = (store.url().to_string(), context.own_identity().name);
    let names = match wanted {
        Some(wanted) => vec![if wanted.is_empty() { name.clone() } else { wanted }],
        None => store.directories("").await?,
    };
    let (backups, unlisted_names) = catalog::list(store, names).await?;
    Ok(BackupList { url, name, now_ms: context.now_ms(), backups, unlisted_names })
}

async fn check_bucket(context: &Context) {
    loop {
        let next = || context.saves.backups().take(|request| *request == BackupRequest::Check);
        let (number, _) = context.live.environment().until_some(next).await;
        let (settings, progress) = (context.live.settings().clone(), Progress { context, jobs: vec![number] });
        progress.end(probe::check(&settings, context.live.environment(), &context.own_identity().name).await);
    }
}
