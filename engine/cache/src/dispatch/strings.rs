//! Access to string values, with the type check that produces WRONGTYPE.

use bytes::Bytes;
use item::{Class, Record};
use keyspace::Source;
use l1::{Item, Stored};

use crate::error::CommandError;

/// A stored string.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text<'a> {
    /// The value.
    pub bytes: &'a [u8],
    /// The value as a shared buffer, if it is large.
    pub large: Option<&'a Bytes>,
    /// The record, for the item's metadata.
    pub record: Record<'a>,
}

impl<'a> Text<'a> {
    /// The value, as the source of a command that may run in steps.
    #[inline]
    pub fn source(self) -> Source<'a> {
        self.large.map_or(Source::Bytes(self.bytes), Source::Large)
    }
}

/// An argument, as the source of a command that may run in steps.
#[inline]
pub(crate) fn source_of<'a>(arg: &protocol::Arg<'a>) -> Source<'a> {
    arg.as_large().map_or(Source::Bytes(arg.bytes()), Source::Large)
}

/// The result of a key lookup, as string commands use it.
pub(crate) trait Found<'a> {
    /// The string; `None` if the key does not exist.
    fn string(self) -> Result<Option<Text<'a>>, CommandError>;

    /// The bytes of the string; empty if the key does not exist.
    fn string_bytes(self) -> Result<&'a [u8], CommandError>
    where
        Self: Sized,
    {
        Ok(self.string()?.map_or(&[], |text| text.bytes))
    }
}

impl<'a> Found<'a> for Option<Item<'a>> {
    #[inline]
    fn string(self) -> Result<Option<Text<'a>>, CommandError> {
        let Some(Item { value, record, .. }) = self else { return Ok(None) };
        let (bytes, large) = match value {
            _ if record.kind().class() != Class::String => return Err(CommandError::WRONG_TYPE),
            Stored::Inline(bytes) => (bytes, None),
            Stored::Large(value) => (&value[..], Some(value)),
            Stored::Object(_) => return Err(CommandError::WRONG_TYPE),
        };
        Ok(Some(Text { bytes, large, record }))
    }
}

#[cfg(test)]
mod tests {
    use item::{Class, Fields, Key, Keyspace};
    use keyspace::Change;
    use l1::{Put, Value};

    use crate::rig::Rig;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    /// A rig with a collection at `k`.
    fn rig() -> Rig {
        let mut rig = Rig::new().alone();
        let cache = rig.cache();
        let key = Key { keyspace: Keyspace(0), place: cache.shards.place(b"k"), bytes: b"k" };
        let fields = Fields { class: Class::Packed, ..Fields::STRING };
        cache.commit(Change::Put { key, put: Put { value: Value::Inline(b"packed"), fields } }).expect("there is room");
        rig
    }

    #[test]
    fn string_commands_reject_other_types() {
        for command in [
            "GET k",
            "GETSET k v",
            "GETDEL k",
            "GETEX k",
            "SET k v GET",
            "SET k v IFEQ packed",
            "APPEND k v",
            "STRLEN k",
            "SETRANGE k 1 v",
            "SETRANGE k 1 ''",
            "GETRANGE k 0 1",
            "INCR k",
            "INCRBYFLOAT k 1",
            "DIGEST k",
            "DELIFEQ k packed",
            "SETBIT k 1 1",
            "GETBIT k 1",
            "BITCOUNT k",
            "BITPOS k 1",
            "BITFIELD k SET u8 0 1",
            "BITFIELD k GET u8 0",
            "BITOP NOT other k",
        ] {
            rig().check(&[(command, WRONG_TYPE), ("EXISTS k other", ":1")]);
        }
    }

    #[test]
    fn generic_commands_accept_any_type() {
        rig().check(&[("MGET k other", "[nil nil]"), ("SET k v NX", "nil"), ("EXPIRE k 10", ":1"), ("TTL k", ":10")]);
        rig().check(&[
            ("RENAME k other", "+OK"),
            ("GET other", WRONG_TYPE),
            ("COPY other k", ":1"),
            ("GET k", WRONG_TYPE),
        ]);
        rig().check(&[("MOVE k 1", ":1"), ("SELECT 1", "+OK"), ("GET k", WRONG_TYPE)]);
        rig().check(&[("SET k v", "+OK"), ("GET k", "'v'"), ("DEL k", ":1")]);
    }
}
