//! CLUSTERSCAN: one iteration over all nodes of a cluster, which is a SCAN of one range of slots after another.
//!
//! ```text
//!   fingerprint-{hash tag of the range's first slot}-cursor of SCAN
//! ```
//!
//! The tag leads the client to the right node. If the fingerprint shows another node or range, the range starts again.

use data::scan::{Options, cursor as parse_cursor};
use interface::spec::Spec;
use interface::{Call, CommandError};
use keyspace::SLOT_COUNT;
use protocol::Reply;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::scan::{self, SCAN};
use crate::dispatch::{Cache, CursorForm, Outcome};

pub(crate) const CLUSTERSCAN: Spec = Spec {
    name: "clusterscan",
    syntax: "cursor/string [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
    tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
    group: "cluster",
    since: "9.1.0",
    summary: "Iterates over the keys of the whole cluster. The cursor is routed like a key.",
    ..SCAN
};

/// The cursor that starts at a slot.
fn start_of(slot: u16) -> String {
    const LETTERS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut tags = LETTERS.iter().flat_map(|a| LETTERS.iter().flat_map(|b| LETTERS.iter().map(|c| [*a, *b, *c])));
    let tag = tags.find(|tag| keyspace::slot(tag) == slot).expect("three letters or digits reach every slot");
    format!("0-{{{}}}-0", tag.escape_ascii())
}

pub(crate) fn clusterscan(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    const INVALID: CommandError = CommandError::text("ERR Invalid cursor");
    let state = &cache.cluster.membership.as_ref().ok_or(CommandError::NO_CLUSTER)?.cluster_state;
    let (named, others): (Vec<_>, Vec<_>) =
        call.args_from(2).chunks(2).partition(|pair| pair.len() == 2 && pair[0].bytes().eq_ignore_ascii_case(b"slot"));
    let only = match named[..] {
        [] => None,
        [pair] => {
            let slot = parse_cursor(pair[1].bytes()).filter(|slot| *slot < SLOT_COUNT.into());
            Some(slot.ok_or(CommandError::text("ERR Invalid or out of range slot"))? as u16)
        }
        _ => return Err(CommandError::text("ERR SLOT option can only be specified once")),
    };
    let mut options = Options::parse(&others.concat(), None)?;
    if call.arg(1) == b"0" {
        reply.array(2);
        reply.bulk(start_of(only.unwrap_or(0)).as_bytes());
        reply.array(0);
        return Ok(Outcome::Done);
    }
    let (given, rest) = str::from_utf8(call.arg(1)).ok().and_then(|text| text.split_once("-{")).ok_or(INVALID)?;
    let (tag, cursor) = rest.split_once("}-").ok_or(INVALID)?;
    let (first, cursor) = (keyspace::slot(call.arg(1)), parse_cursor(cursor.as_bytes()).ok_or(INVALID)?);
    if only.is_some_and(|slot| slot != first) {
        return Err(CommandError::text("ERR Cursor slot mismatch with SLOT argument"));
    }
    let end = (first + 1..SLOT_COUNT).find(|slot| only.is_some() || !state.owns(*slot)).unwrap_or(SLOT_COUNT);
    let fingerprint = format!("{:x}", xxh3_64_with_seed(cache.server_info.run_id.as_bytes(), end.into()));
    let last = move || if only.is_some() || end == SLOT_COUNT { "0".to_owned() } else { start_of(end) };
    options.slots = Some(first..end);
    let form = CursorForm(Some((format!("{fingerprint}-{{{tag}}}-"), std::sync::Arc::new(last))));
    scan::run(cache, call, if given == fingerprint { cursor } else { 0 }, options, form, reply)
}
