//! A representation of a dataset that serves both for the model and for data read from a server, so that the two can be
//! compared.
//!
//! A value of any type is a map from its parts to short texts. Its digest is a sum over the parts, so a write updates
//! it in constant time, however large the value is.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The databases that clients write to.
pub const DATABASES: [u8; 2] = [0, 5];
/// The start of the keys that a seed with eviction may lose.
pub const FILLER_PREFIX: &str = "filler:";
/// Longer texts are kept as a prefix and a hash.
const TEXT_BYTES_MAX: usize = 32;
const PREFIX_CHARS: usize = 12;

/// All keys of a server, and its function libraries under [`Key::functions`].
pub type Dataset = BTreeMap<Key, Value>;

/// A key and its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub database: u8,
    pub name: String,
}

impl Key {
    /// A key of database 0.
    pub fn new(name: impl Into<String>) -> Key {
        Key { database: 0, name: name.into() }
    }

    /// The pseudo-key of the function libraries, which belong to no database.
    pub fn functions() -> Key {
        Key { database: u8::MAX, name: "functions".into() }
    }

    /// The pseudo-key of the names of the search indexes of database 0.
    pub fn indexes() -> Key {
        Key { database: 0, name: "search indexes".into() }
    }

    /// True if a server may evict it.
    pub fn is_filler(&self) -> bool {
        self.name.starts_with(FILLER_PREFIX)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Key::functions() {
            f.write_str("functions")
        } else {
            write!(f, "db{}/{}", self.database, self.name)
        }
    }
}

/// A part of a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    Type,
    Ttl,
    /// The memcached flags.
    Flags,
    /// The content of a string.
    Content,
    /// A field, member, list element, stream entry or library. Names ascend in the order of a list or stream.
    Element(String),
    FieldTtl(String),
    /// The last delivered ID of a stream's consumer group.
    Group,
    Pending(String),
    /// Never in the model: a list whose elements are duplicated or out of order.
    Disorder,
}

/// The optional parts that a comparison includes: not every server has them.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub flags: bool,
    pub field_ttls: bool,
}

impl Scope {
    fn includes(self, part: &Part) -> bool {
        (self.flags || *part != Part::Flags) && (self.field_ttls || !matches!(part, Part::FieldTtl(_)))
    }
}

/// Sums of hashes over a value's parts. The default is the digest of an absent key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    common: u64,
    flags: u64,
    field_ttls: u64,
}

impl Digest {
    /// True if both values are equal within `scope`.
    pub fn matches(self, other: Digest, scope: Scope) -> bool {
        self.common == other.common
            && (!scope.flags || self.flags == other.flags)
            && (!scope.field_ttls || self.field_ttls == other.field_ttls)
    }

    /// Adds a part, or removes one that was added.
    fn toggle(&mut self, part: &Part, text: &str) {
        let sum = if *part == Part::Flags {
            &mut self.flags
        } else if matches!(part, Part::FieldTtl(_)) {
            &mut self.field_ttls
        } else {
            &mut self.common
        };
        *sum ^= hash(&(part, text));
    }
}

/// The value of a key.
#[derive(Clone, Debug, Default)]
pub struct Value {
    parts: BTreeMap<Part, String>,
    digest: Digest,
}

impl Value {
    /// Sets a part.
    pub fn set(&mut self, part: Part, text: &str) {
        self.unset(&part);
        let text = abbreviate(text);
        self.digest.toggle(&part, &text);
        self.parts.insert(part, text);
    }

    /// Removes a part, if it is there.
    pub fn unset(&mut self, part: &Part) {
        if let Some(text) = self.parts.remove(part) {
            self.digest.toggle(part, &text);
        }
    }

    /// The text of a part, abbreviated if it is long.
    pub fn get(&self, part: &Part) -> Option<&str> {
        self.parts.get(part).map(String::as_str)
    }

    /// The names of the elements, ascending.
    pub fn elements(&self) -> impl Iterator<Item = &str> {
        let rest = self.parts.range(Part::Element(String::new())..);
        rest.map_while(|(part, _)| if let Part::Element(name) = part { Some(name.as_str()) } else { None })
    }

    /// The digest of all parts.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Describes the first part within `scope` in which this value differs from `expected`.
    pub fn difference(&self, expected: &Value, scope: Scope) -> String {
        let mut parts = expected.parts.keys().chain(self.parts.keys());
        match parts.find(|part| scope.includes(part) && self.get(part) != expected.get(part)) {
            Some(part) => {
                let [found, wanted] = [self, expected].map(|value| value.get(part).unwrap_or("absent"));
                format!("has {part:?} = {found:?}, the model has {wanted:?}")
            }
            None => "equals the model".into(),
        }
    }
}

/// The part for an element with this name.
pub fn element(name: &str) -> Part {
    Part::Element(abbreviate(name))
}

fn abbreviate(text: &str) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text.to_owned();
    }
    format!("{}#{:016x}", text.chars().take(PREFIX_CHARS).collect::<String>(), hash(&text))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
