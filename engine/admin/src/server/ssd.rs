//! The PINION subcommands that move items to the SSD tier or drop them there. A primary sends them to its replicas and
//! its AOF, and the source of a slot migration to the target.

use cache::dispatch::Cache;
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use item::Ban;
use keyspace::{Built, EventNames, SLOT_COUNT};
use protocol::Reply;

use crate::cluster::migration::{PINION_IMPORT, decode_import};
use crate::server::pinion::SUBCOMMAND;

const WRITE_FLAGS: u64 = flag::ADMIN | flag::WRITE | flag::NOSCRIPT;

/// Fails unless there is an SSD tier. The commands of a primary, which run at time 0, delete their keys instead.
fn check_tier(cache: &Cache) -> Result<(), CommandError> {
    const NO_TIER: CommandError = CommandError::text("ERR this server has no SSD tier; start it with l2-path");
    if cache.has_tiers() || cache.now.unix_ms == 0 { Ok(()) } else { Err(NO_TIER) }
}

pub(crate) const PINION_DEMOTE: Spec = Spec {
    name: "pinion|demote",
    arity: 3,
    syntax: "key",
    flags: WRITE_FLAGS | flag::BYPASSES_ORIGIN,
    events: EventNames::SILENT,
    summary: "Evicts a key to the SSD tier. Returns 0 if it was not in memory.",
    complexity: "O(N) where N is the size of the value",
    ..PINION_IMPORT
};

pub(crate) fn demote(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_tier(cache)?;
    reply.integer(cache.shards.demote(&call.key_at(2)).into());
    Ok(())
}

pub(crate) const PINION_SSD_STORE: Spec = Spec {
    name: "pinion|ssd-store",
    flags: WRITE_FLAGS | flag::BYPASSES_ORIGIN | flag::CHANGES_ALL_KEYS | flag::IMPORTS,
    events: EventNames::SILENT,
    summary: "Internal: like PINION IMPORT, but stores the key on the SSD. Returns 1 if the SSD is behind.",
    ..PINION_IMPORT
};

pub(crate) fn store(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_tier(cache)?;
    let mut block = Vec::new();
    let (built, fields) = match cache.has_tiers() {
        true => decode_import(cache, call, &mut block)?,
        // The value is only counted as skipped.
        false => (Built::String(Vec::new()), item::Fields::STRING),
    };
    reply.integer(cache.shards.store_on_ssd(&call.key_at(2), built, fields, call.arg(5)).into());
    Ok(())
}

pub(crate) const PINION_SSD_PROMOTE: Spec = Spec {
    name: "pinion|ssd-promote",
    arity: 4,
    syntax: "key <step: BEGIN | END>",
    flags: WRITE_FLAGS,
    summary: "Internal: encloses the commands that propagate a key which was read from the SSD.",
    complexity: "O(1)",
    ..PINION_DEMOTE
};

pub(crate) fn promote(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    // Around any other write, it would bring an old value back.
    if cache.now.unix_ms != 0 {
        return Err(CommandError::text("ERR only a primary may send this command"));
    }
    let is_end = match &call.arg(3).to_ascii_lowercase()[..] {
        b"begin" => false,
        b"end" => true,
        _ => return Err(CommandError::SYNTAX),
    };
    cache.shards.mark_promotion(&call.key_at(2), is_end);
    reply.ok();
    Ok(())
}

pub(crate) const PINION_SSD_DROP: Spec = Spec {
    name: "pinion|ssd-drop",
    arity: -2,
    syntax: "[slot-bitmap]",
    flags: WRITE_FLAGS | flag::BORROWS_ALL | flag::CHANGES_ALL_KEYS,
    summary: "Internal: drops the SSD's items in these slots, or in all.",
    complexity: "O(N) where N is the number of slots",
    ..SUBCOMMAND
};

pub(crate) fn drop_slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_tier(cache)?;
    let bitmap = match call.args_from(2) {
        [] => &[0xff; SLOT_COUNT as usize / 8],
        [bitmap] => bitmap.bytes().as_array().ok_or(CommandError::SYNTAX)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let is_set = |slot: &u16| bitmap[usize::from(slot / 8)] & 0x80 >> (slot % 8) != 0;
    cache.shards.drop_slots_on_ssd(&Vec::from_iter((0..SLOT_COUNT).filter(is_set)));
    reply.ok();
    Ok(())
}

pub(crate) const PINION_SSD_BAN: Spec = Spec {
    name: "pinion|ssd-ban",
    arity: 4,
    syntax: "<kind: TAG | PREFIX> name",
    summary: "Internal: drops the SSD's items with this hashed tag or this prefix.",
    complexity: "O(1)",
    ..PINION_SSD_DROP
};

pub(crate) fn ban(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_tier(cache)?;
    let ban = match (&call.arg(2).to_ascii_lowercase()[..], call.arg(3)) {
        (b"tag", tag) => Ban::Tag(tag.try_into().map_err(|_| CommandError::SYNTAX)?),
        (b"prefix", prefix @ [_, ..]) => Ban::Prefix(prefix),
        _ => return Err(CommandError::SYNTAX),
    };
    cache.shards.ban_on_ssd(call.keyspace, ban);
    reply.ok();
    Ok(())
}
