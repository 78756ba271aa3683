//! PINION FETCH and PINION STORE, with which an edge reads and writes its home's items with their memcached flags.

use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, value_of};
use item::Fields;
use keyspace::{Change, EventNames, rdb};
use l1::Put;
use protocol::Reply;

use crate::server::pinion::SUBCOMMAND;

pub(crate) const PINION_FETCH: Spec = Spec {
    name: "pinion|fetch",
    arity: 4,
    syntax: "key max-bytes/integer",
    flags: flag::READONLY | flag::READS_ORIGIN,
    categories: category::KEYSPACE,
    keys: Keys::at(2, ACCESS_READ),
    tips: &["nondeterministic_output"],
    summary: "Internal: returns a key's DUMP payload, PTTL, memcached flags and version, for an edge.",
    complexity: "O(N) where N is the size of the value",
    ..SUBCOMMAND
};

pub(crate) fn fetch(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (bytes_max, now_ms, mut payload) = (unsigned::<usize>(call.arg(3))?, dataset.now.unix_ms, Vec::new());
    let item = dataset.read(&call.key_at(2));
    let Some((record, version)) = item.and_then(|it| Some((it.record, rdb::write(&it, now_ms, &mut payload)?))) else {
        reply.null();
        return Ok(());
    };
    if payload.len() > bytes_max {
        return Err(CommandError::new(format!("ERR the value is larger than {bytes_max} bytes")));
    }
    rdb::append_footer(&mut payload, version);
    reply.array(4);
    reply.bulk(&payload);
    reply.integer(record.expires_at_ms().map_or(-1, |at_ms| at_ms.saturating_sub(now_ms) as i64));
    reply.integer(record.fields().flags.into());
    match record.marks().version {
        Some(version) => reply.bulk(version.to_string().as_bytes()),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const PINION_STORE: Spec = Spec {
    name: "pinion|store",
    arity: 6,
    syntax: "key flags/integer milliseconds/integer value",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::at(2, ACCESS_OVERWRITE),
    overwrites: |_| true,
    events: EventNames::stored("set"),
    summary: "Internal: sets a string with memcached flags and a TTL, unless that is 0, for an edge.",
    complexity: "O(1)",
    ..SUBCOMMAND
};

pub(crate) fn store(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (flags, ttl_ms) = (unsigned(call.arg(3))?, unsigned::<u64>(call.arg(4))?);
    let expires_at_ms = (ttl_ms > 0).then(|| (dataset.now.unix_ms + ttl_ms).min(i64::MAX as u64));
    let put = Put { value: value_of(call.request.args()[5]), fields: Fields { flags, ..Fields::until(expires_at_ms) } };
    dataset.commit(Change::Put { key: call.key_at(2), put })?;
    reply.ok();
    Ok(())
}

fn unsigned<T: TryFrom<i64>>(word: &[u8]) -> Result<T, CommandError> {
    number::parse(word).and_then(|number| number.try_into().ok()).ok_or(CommandError::NOT_INTEGER)
}
