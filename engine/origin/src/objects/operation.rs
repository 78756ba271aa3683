//! One read or write of a key, with its retries.

use super::Bucket;
use super::envelope::{Ending, TRAILER_BYTES};
use super::meter::Turn;
use super::store::{Before, Cause, Error, Got, Put};
use crate::queries::{Member, PendingWrite};
use crate::{Revision, Row, Value};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRIES_MAX: u32 = 3;
/// The mean of the first pause. It doubles with each retry.
const RETRY_PAUSE_MS: u64 = 40;
const IMMUTABLE: &str = "the origin is immutable: an object cannot be deleted or replaced, and has no TTL";

/// What an operation has found.
pub(super) struct Done {
    pub row: Option<Row>,
    pub has_deleted: bool,
}

/// Runs a request for the object `name`. `is_absent` says that the filter lacks it.
pub(super) async fn run(bucket: &Bucket, member: &Member, name: &str, is_absent: bool) -> Result<Done, Error> {
    let turn = &mut Turn::new(&bucket.meter, member.sent_at, bucket.template.timeout);
    if let Some(pending) = &member.write {
        let guess = match member.cached.clone() {
            Some(Revision { etag, expires_at_ms }) => Some(Before { etag, is_live: is_live(expires_at_ms) }),
            None => is_absent.then_some(Before { etag: None, is_live: false }),
        };
        let may_commit = || may_commit(bucket, member, pending);
        let is_create = bucket.template.is_immutable;
        let put = Put { name, write: pending, is_create, guess, may_commit: &may_commit, has_replaced: false };
        match write(bucket, turn, put).await {
            // Readers that have joined the write still need the object.
            Err(Error { cause: Cause::Key, text }) => drop(pending.conclude(&text)),
            result => return result,
        }
    }
    let cached = member.cached.as_ref().filter(|_| member.write.is_none());
    Ok(Done { row: read(bucket, turn, name, cached).await?, has_deleted: false })
}

fn may_commit(bucket: &Bucket, member: &Member, pending: &PendingWrite) -> Result<(), Error> {
    // After a pause of the process, the time may be up although the pool has not noticed yet.
    if pending.result.get().is_some() || Instant::now() >= member.sent_at + bucket.template.timeout {
        return Err(Error::new(Cause::Transient, bucket.context().timeout_text()));
    }
    let deposed = || Error::new(Cause::Key, "this server no longer accepts writes for the key; try again");
    bucket.sink.term(Some(&member.keys[0])).map(drop).ok_or_else(deposed)
}

async fn read(
    bucket: &Bucket,
    turn: &mut Turn<'_>,
    name: &str,
    cached: Option<&Revision>,
) -> Result<Option<Row>, Error> {
    let (etag, mut retry_count) = (cached.and_then(|revision| revision.etag.as_deref()), 0);
    let got = loop {
        match bucket.store.get(turn, name, etag).await {
            Ok(got) => break got,
            Err(error) => pause_or_fail(turn, error, &mut retry_count).await?,
        }
    };
    let (mut bytes, etag) = match got {
        Got::Missing => return Ok(None),
        Got::Unchanged => return Ok(cached.and_then(|revision| row_of(Value::Unchanged, revision.clone()))),
        Got::Object { bytes, etag } => (bytes, etag),
    };
    let expires_at_ms = match Ending::of(&bytes) {
        Ending::Tombstone => return Ok(None),
        Ending::Plain => None,
        Ending::Trailer { expires_at_ms } => {
            bytes.truncate(bytes.len() - TRAILER_BYTES);
            expires_at_ms
        }
    };
    turn.check_size(bytes.len() as u64)?;
    Ok(row_of(Value::String(bytes), Revision { etag, expires_at_ms }))
}

async fn write(bucket: &Bucket, turn: &mut Turn<'_>, mut put: Put<'_>) -> Result<Done, Error> {
    let (value, expires_at_ms) = (put.write.values.first(), put.write.expires_at_ms);
    if put.is_create && (value.is_none() || expires_at_ms.is_some()) {
        return Err(Error::new(Cause::Key, IMMUTABLE));
    }
    turn.check_size(value.map_or(0, |value| value.len() as u64))?;
    let mut retry_count = 0;
    let row = loop {
        let error = match bucket.store.put(turn, &mut put).await {
            Ok(etag) => {
                break value.and_then(|it| row_of(Value::String(it.to_vec()), Revision { etag, expires_at_ms }));
            }
            Err(error) => error,
        };
        // Storing an immutable object again is not a change.
        if put.is_create
            && error.cause == Cause::Conflict
            && let Some(row) = read(bucket, turn, put.name, None).await?
        {
            match (&row.value, value) {
                (Value::String(found), Some(value)) if found[..] == value[..] => break Some(row),
                _ => return Err(Error::new(Cause::Key, IMMUTABLE)),
            }
        }
        pause_or_fail(turn, error, &mut retry_count).await?;
    };
    let _ = put.write.result.set(Ok(()));
    Ok(Done { row, has_deleted: value.is_none() && put.has_replaced })
}

/// Waits for the next attempt, or returns the error if there is to be none.
async fn pause_or_fail(turn: &Turn<'_>, error: Error, retry_count: &mut u32) -> Result<(), Error> {
    let mean_ms = RETRY_PAUSE_MS << *retry_count;
    let pause = match error.cause {
        // The usual cause is an outdated guess.
        Cause::Conflict if *retry_count == 0 => Duration::ZERO,
        Cause::Conflict | Cause::Transient => Duration::from_millis(mean_ms / 2 + environment::random() % mean_ms),
        Cause::Key | Cause::Limit | Cause::Store => return Err(error),
    };
    if *retry_count == RETRIES_MAX || !turn.has_time_for(pause) {
        return Err(error);
    }
    *retry_count += 1;
    sleep(pause).await;
    Ok(())
}

/// The row of a value, unless it has expired.
fn row_of(value: Value, revision: Revision) -> Option<Row> {
    is_live(revision.expires_at_ms).then_some(Row { value, version: None, revision: Some(revision) })
}

fn is_live(expires_at_ms: Option<u64>) -> bool {
    Ending::Trailer { expires_at_ms }.is_live(crate::unix_ms())
}
