//! The PINION subcommands that take, list, verify, delete and restore backups.
//!
//! Each starts a job on another thread and replies with its number at once. PINION BACKUP-JOB reports on the job.

use cache::dispatch::Cache;
use cache::persistence::BackupRequest;
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::Reply;

use crate::server::pinion::SUBCOMMAND;

/// A restore needs at most one backup per slot.
const IDS_MAX: usize = keyspace::SLOT_COUNT as usize;
const WORD_BYTES_MAX: usize = 128;

pub(crate) const PINION_BACKUP: Spec = Spec {
    name: "pinion|backup",
    arity: 2,
    tips: &["nondeterministic_output"],
    summary: "Starts a backup of this primary, and returns the number of the job.",
    ..SUBCOMMAND
};

pub(crate) fn backup(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    submit(cache, BackupRequest::Backup, reply)
}

pub(crate) const PINION_LIST_BACKUPS: Spec = Spec {
    name: "pinion|list-backups",
    arity: -2,
    syntax: "[name]",
    flags: SUBCOMMAND.flags | flag::LOADING | flag::STALE,
    summary: "Starts listing the backups at backup-url, and returns the number of the job.",
    ..PINION_BACKUP
};

pub(crate) fn list_backups(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match call.args_from(2) {
        [] => submit(cache, BackupRequest::List(None), reply),
        [name] => submit(cache, BackupRequest::List(Some(word(name.bytes())?)), reply),
        _ => Err(CommandError::SYNTAX),
    }
}

pub(crate) const PINION_CHECK_BUCKET: Spec = Spec {
    name: "pinion|check-bucket",
    flags: PINION_LIST_BACKUPS.flags,
    summary: "Starts trying the permissions at backup-url, and returns the number of the job.",
    ..PINION_BACKUP
};

pub(crate) fn check_bucket(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    submit(cache, BackupRequest::Check, reply)
}

pub(crate) const PINION_VERIFY_BACKUP: Spec = Spec {
    name: "pinion|verify-backup",
    arity: 4,
    syntax: "name id",
    summary: "Starts verifying a backup, and returns the number of the job.",
    ..PINION_BACKUP
};

pub(crate) fn verify_backup(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    submit(cache, BackupRequest::Verify(word(call.arg(2))?, word(call.arg(3))?), reply)
}

pub(crate) const PINION_DELETE_BACKUP: Spec = Spec {
    name: "pinion|delete-backup",
    arity: 4,
    syntax: "name id",
    summary: "Starts deleting a backup, and returns the number of the job.",
    ..PINION_BACKUP
};

pub(crate) fn delete_backup(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    submit(cache, BackupRequest::Delete(word(call.arg(2))?, word(call.arg(3))?), reply)
}

pub(crate) const PINION_RESTORE: Spec = Spec {
    name: "pinion|restore",
    arity: -5,
    syntax: "name <mode: IF-EMPTY | REPLACE> id [id ...]",
    flags: SUBCOMMAND.flags | flag::NO_MULTI | flag::ALL_DATABASES,
    summary: "Starts loading this primary's slots from backups, and returns the number of the job.",
    complexity: "O(N) where N is the number of backups. The keys are loaded in the background.",
    ..PINION_BACKUP
};

pub(crate) fn restore(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let replaces = match &call.arg(3).to_ascii_lowercase()[..] {
        _ if call.args_from(4).len() > IDS_MAX => return Err(CommandError::text("ERR too many backups")),
        b"if-empty" => false,
        b"replace" => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let ids = call.args_from(4).iter().map(|id| word(id.bytes())).collect::<Result<_, _>>()?;
    submit(cache, BackupRequest::Restore { name: word(call.arg(2))?, ids, replaces }, reply)
}

pub(crate) const PINION_BACKUP_JOB: Spec = Spec {
    name: "pinion|backup-job",
    arity: 3,
    syntax: "job/integer",
    flags: PINION_LIST_BACKUPS.flags | flag::ALLOW_BUSY,
    summary: "Returns the progress or the result of a backup job.",
    ..PINION_BACKUP
};

pub(crate) fn backup_job(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let number = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let job = cache.saves.backups().job(number.cast_unsigned()).cloned();
    let job = job.ok_or(CommandError::text("ERR no such job"))?;
    let (state, result) = match &job.outcome {
        None => ("running", ""),
        Some(Ok(json)) => ("done", json.as_str()),
        Some(Err(why)) => ("failed", why.as_str()),
    };
    reply.map(5);
    for (name, text) in [("state", state), ("step", job.step), ("result", result)] {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
    for (name, bytes) in [("done-bytes", job.done_bytes), ("total-bytes", job.total_bytes)] {
        reply.bulk(name.as_bytes());
        reply.integer(bytes.cast_signed());
    }
    Ok(())
}

fn word(bytes: &[u8]) -> Result<String, CommandError> {
    let text = str::from_utf8(bytes).ok().filter(|text| text.len() <= WORD_BYTES_MAX);
    let text = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/'));
    text.map(str::to_owned).ok_or(CommandError::text("ERR invalid name or ID of a backup"))
}

fn submit(cache: &Cache, request: BackupRequest, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut backups = cache.saves.backups();
    if !backups.stats.is_on {
        return Err(CommandError::text("ERR backups are off; set backup-url and restart the server"));
    }
    let number = backups.submit(request).ok_or(CommandError::text("TRYAGAIN too many backup jobs are running"))?;
    cache.saves.notify();
    reply.integer(number.cast_signed());
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    #[test]
    fn bad_requests_start_no_job() {
        Rig::new().check(&[
            ("PINION BACKUP", "-ERR backups are off; set backup-url and restart the server"),
            ("PINION RESTORE ../other REPLACE id", "-ERR invalid name or ID of a backup"),
            ("PINION RESTORE name MERGE id", "-ERR syntax error"),
            ("PINION BACKUP-JOB 1", "-ERR no such job"),
        ]);
    }
}
