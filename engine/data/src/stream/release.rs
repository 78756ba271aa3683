//! XNACK, with which a consumer gives pending entries back to its group.
//!
//! They then belong to the hidden consumer `RELEASED`, and count as delivered in 1970. Any claim therefore takes them
//! first, and files and replicas need no new format.

use std::collections::BTreeMap;

use interface::spec::{ACCESS_UPDATE, Keys, Spec};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{Delivery, EventNames, RELEASED, StreamEdit};
use protocol::Reply;

use super::group::no_group;
use super::{XDEL, ids};

pub(crate) const XNACK: Spec = Spec {
    name: "xnack",
    arity: -7,
    syntax: "key group <mode: SILENT | FAIL | FATAL> <ids: IDS numids/integer id [id ...]> [RETRYCOUNT count] [FORCE]",
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::SILENT,
    since: "8.8.0",
    summary: "Releases pending entries, so that any consumer can claim them at once.",
    ..XDEL
};

pub(crate) fn xnack(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group, error) = (call.key(), call.arg(2), CommandError::text);
    let found = dataset.peek_stream(&key)?.and_then(|stream| Some((stream, stream.group(group)?)));
    let (stream, own) = found.ok_or_else(|| no_group(key.bytes, group, ""))?;
    let recount: fn(u64) -> u64 = match &call.arg(3).to_ascii_lowercase()[..] {
        b"silent" => |count| count.saturating_sub(1),
        b"fail" => |count| count,
        b"fatal" => |_| i64::MAX.unsigned_abs(),
        _ => return Err(error("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut listed, mut fixed, mut is_forced, mut args) = (None, None, false, call.args_from(4));
    while let Some(word) = args.split_off_first() {
        let has_more = !args.is_empty();
        let mut number = || args.split_off_first().and_then(|it| number::parse(it.bytes()));
        match &word.bytes().to_ascii_lowercase()[..] {
            b"force" => is_forced = true,
            b"retrycount" if has_more => {
                let count = u64::try_from(number().ok_or(CommandError::NOT_INTEGER)?).ok();
                fixed = Some(count.ok_or(error("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
            }
            b"ids" => {
                let count = number()
                    .filter(|it| (1..=i32::MAX.into()).contains(it))
                    .ok_or(error("ERR numids must be a positive integer"))?;
                listed = Some(args.split_off(..count as usize).ok_or(error("ERR number of IDs doesn't match numids"))?);
            }
            _ => {
                return Err(CommandError::new(format!(
                    "ERR Unrecognized XNACK option '{}'",
                    word.bytes().escape_ascii()
                )));
            }
        }
    }
    let mut named = ids(listed.ok_or(error("ERR syntax error, expected IDS keyword"))?)?;
    named.retain(|id| own.pending(*id).is_some() || is_forced && stream.has(*id));
    reply.integer(named.len() as i64);
    // As in a claim, an entry that was deleted stops being pending.
    let (deleted, mut counts) = (Vec::from_iter(named.extract_if(.., |id| !stream.has(*id))), BTreeMap::new());
    for id in named {
        let count = counts.entry(id).or_insert(own.pending(id).map_or(0, |pending| pending.count));
        *count = fixed.unwrap_or(recount(*count));
    }
    let entries = Vec::from_iter(counts.into_iter().map(|(id, count)| Delivery { id, delivered_ms: 0, count }));
    let edits = [
        StreamEdit::Acknowledge { group, ids: &deleted },
        StreamEdit::TouchConsumer { group, consumer: RELEASED, seen_ms: dataset.clock_ms(), is_active: false },
        StreamEdit::Deliver { group, consumer: RELEASED, entries: &entries },
    ];
    dataset.edit_stream(&key, if entries.is_empty() { &edits[..1] } else { &edits })
}
