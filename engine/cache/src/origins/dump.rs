//! A value of any type, as an edge gets it from its home.

use bytes::Bytes;
use item::{Class, Fields, Key};
use keyspace::rdb::{self, DecodeOptions, Decoder};
use keyspace::{Built, ItemCopy, PackingLimits, Type};
use l1::Stored;

/// An item of another cache.
#[derive(Clone, Debug)]
pub struct Dump {
    /// Its value, as DUMP returns it.
    pub payload: Bytes,
    /// Its memcached flags.
    pub flags: u32,
    /// When it expires, in Unix milliseconds on this host.
    pub expires_at_ms: Option<u64>,
    /// The most memory that the decoded value may take.
    pub bytes_max: usize,
}

impl Dump {
    /// Decodes it, and adds its own fields to `fields`. `None` if all its elements have expired.
    pub(super) fn item(&self, key: &Key<'_>, fields: Fields<'_>, now_ms: u64) -> Result<Option<ItemCopy>, String> {
        const UNKNOWN: &str = "the value at the home has a type or a format that this version cannot read";
        let options = DecodeOptions { now_ms, seed: key.place.hash, limits: &limits };
        let value = rdb::strip_footer(&self.payload).ok_or(UNKNOWN)?;
        let decoder = Decoder::begin_within(value, options, self.bytes_max, &keyspace::Stepper::at_once());
        if decoder.is_too_large() {
            return Err(format!("the value is larger than {} bytes; raise maxmemory", self.bytes_max));
        }
        let fields = |class| Fields { class, flags: self.flags, expires_at_ms: self.expires_at_ms, ..fields };
        let (class, bytes) = match decoder.finish().ok_or(UNKNOWN)? {
            Built::Empty => return Ok(None),
            Built::String(bytes) => (Class::String, bytes),
            Built::Packed(bytes) => (Class::Packed, bytes),
            Built::Object(object) => {
                return Ok(Some(ItemCopy::new(key, Stored::Object(&*object), fields(Class::Object))));
            }
        };
        Ok(Some(ItemCopy::new(key, Stored::Large(&bytes.into_boxed_slice().into()), fields(class))))
    }
}

/// The defaults of the settings. A copy is never edited, so they decide only how fast an element is found.
fn limits(kind: Type) -> PackingLimits {
    PackingLimits { count: 128, bytes: if kind == Type::List { 8192 } else { 64 }, numbers: 512 }
}
