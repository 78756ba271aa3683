//! The commands that keep another server's SSD tier and compression dictionaries in step with this one's.
//!
//! The replication stream and the AOF are also read by Redis and by older versions, so they carry these commands in a
//! form that such readers can apply. Pinion unwraps them before they run.
//!
//! | Command | In the stream | Other readers |
//! |---|---|---|
//! | `PINION DEMOTE key` | `UNLINK key DEMOTION_MARK` | Delete the key, as after any eviction |
//! | `PINION SSD-STORE` and all others | `PING`, with `WRAPPED_PREFIX` and the encoded command | Ignore it |

use item::{Ban, Class};
use l1::{Item, Stored};

use super::journal::{Digits, Journal, request};
use crate::rdb;
use crate::route::SLOT_COUNT;

/// The second key of an UNLINK that moves its first key to the SSD.
pub const DEMOTION_MARK: &[u8] = b"\0pinion-demote";
/// The start of a PING's argument that continues with an encoded command.
pub const WRAPPED_PREFIX: &[u8] = b"pinion-ssd ";
/// The start of a wrapped PING's argument that continues with an update of the compression dictionaries. Older versions
/// would fail on a new command, but they run a PING.
pub const DICTIONARIES_PREFIX: &[u8] = b"pinion-dictionaries ";

/// What the payload of a string has besides its value: the type, the length and the footer.
const PAYLOAD_EXTRA_BYTES: usize = 20;

/// Encodes the command that stores an item on the SSD; `None` if it is a collection without elements.
pub fn store_command(item: &Item<'_>) -> Option<Vec<u8>> {
    Some(with_store_args(item, &payload_of(item)?, request))
}

/// Appends an item's `store_command` in its wrapped form. The item was decoded from the payload `received`.
pub(super) fn push_store(journal: &mut Journal, item: &Item<'_>, received: &[u8]) {
    let push = |args: &[&[u8]]| journal.push_nested(b"PING", WRAPPED_PREFIX, args);
    // Decoding drops the expired elements of a collection, so only a string is sure to match its payload.
    if item.record.kind().class() == Class::String {
        with_store_args(item, received, push);
    } else if let Some(payload) = payload_of(item) {
        with_store_args(item, &payload, push);
    }
}

fn payload_of(item: &Item<'_>) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    if !matches!(item.value, Stored::Object(_)) {
        payload.reserve(item.value.bytes().len() + PAYLOAD_EXTRA_BYTES);
    }
    let version = rdb::write(item, 0, &mut payload)?;
    rdb::append_footer(&mut payload, version);
    Some(payload)
}

fn with_store_args<T>(item: &Item<'_>, payload: &[u8], encode: impl FnOnce(&[&[u8]]) -> T) -> T {
    let (fields, mut at, mut flags) = (item.record.fields(), Digits::default(), Digits::default());
    let (at, flags) = (at.of(fields.expires_at_ms.unwrap_or(0)), flags.of(fields.flags.into()));
    let args = [b"PINION", b"SSD-STORE".as_slice(), item.record.key(), at, flags, payload, fields.block.bytes()];
    encode(&args[..args.len() - usize::from(fields.block.bytes().is_empty())])
}

/// Encodes the command that precedes or follows those of a promotion.
pub(crate) fn promote_command(key: &[u8], is_end: bool) -> Vec<u8> {
    request(&[b"PINION", b"SSD-PROMOTE", key, if is_end { b"END" } else { b"BEGIN" }])
}

/// Encodes the command that drops the SSD's items in these slots.
pub(crate) fn drop_command(slots: impl Iterator<Item = u16>) -> Vec<u8> {
    let mut bitmap = [0; SLOT_COUNT as usize / 8];
    slots.for_each(|slot| bitmap[usize::from(slot / 8)] |= 0x80 >> (slot % 8));
    request(&[b"PINION", b"SSD-DROP", &bitmap])
}

/// Encodes the command that drops the SSD's items with a tag or prefix.
pub(crate) fn ban_command(ban: Ban<'_>) -> Vec<u8> {
    match ban {
        Ban::Tag(tag) => request(&[b"PINION", b"SSD-BAN", b"TAG", &tag]),
        Ban::Prefix(prefix) => request(&[b"PINION", b"SSD-BAN", b"PREFIX", prefix]),
    }
}

/// Encodes the command that carries an update of the compression dictionaries.
pub(crate) fn dictionaries_command(update: &[u8]) -> Vec<u8> {
    request(&[b"PING", &[DICTIONARIES_PREFIX, update].concat()])
}

/// Appends an encoded command in its wrapped form.
pub(super) fn push_wrapped(journal: &mut Journal, command: &[u8]) {
    journal.push_joined(b"PING", [WRAPPED_PREFIX, command]);
}
