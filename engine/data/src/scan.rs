//! The cursor and the options of SCAN and of the scans of collections.

use interface::CommandError;
use interface::text::glob::{self, Case};
use interface::text::number;
use keyspace::Type;
use protocol::Arg;

/// The most keys that one SCAN call visits regardless of COUNT.
const COUNT_MAX: usize = 10_000;

/// The type names that the TYPE option accepts.
const TYPES: &[&str] = &["string", "list", "set", "zset", "hash", "stream"];

/// The options of SCAN and of the collection scans.
#[derive(Clone)]
pub struct Options {
    pattern: Option<Vec<u8>>,
    /// How many keys or elements to visit.
    pub count: usize,
    only_type: Option<Vec<u8>>,
    /// The slots of a CLUSTERSCAN.
    pub slots: Option<std::ops::Range<u16>>,
    /// Whether NOVALUES or NOSCORES was given.
    pub has_keyword: bool,
}

impl Options {
    /// True if a name passes MATCH, and is in one of the slots.
    pub fn matches(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive))
            && self.slots.as_ref().is_none_or(|slots| slots.contains(&keyspace::slot(name)))
    }

    /// True if a key passes TYPE. Without that option, `kind` is not called.
    pub fn is_of_type(&self, kind: impl FnOnce() -> Option<Type>) -> bool {
        let is = |name: &Vec<u8>| kind().is_some_and(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()));
        self.only_type.as_ref().is_none_or(is)
    }

    /// Parses the options. `word` is the extra keyword of HSCAN or ZSCAN (NOVALUES or NOSCORES). TYPE is accepted only
    /// if `word` is `None`.
    pub fn parse(mut args: &[Arg<'_>], word: Option<&str>) -> Result<Options, CommandError> {
        let mut options = Options { pattern: None, count: 10, only_type: None, slots: None, has_keyword: false };
        while let [name, rest @ ..] = args {
            let name = name.bytes();
            if word.is_some_and(|word| !word.is_empty() && name.eq_ignore_ascii_case(word.as_bytes())) {
                (options.has_keyword, args) = (true, rest);
                continue;
            }
            if name.eq_ignore_ascii_case(b"novalues") {
                return Err(CommandError::text("ERR NOVALUES option can only be used in HSCAN"));
            }
            let [value, rest @ ..] = rest else { return Err(CommandError::SYNTAX) };
            args = rest;
            let value = value.bytes();
            if name.eq_ignore_ascii_case(b"match") {
                options.pattern = Some(value.to_vec()).filter(|pattern| !glob::matches_all(pattern));
            } else if name.eq_ignore_ascii_case(b"count") {
                let count = number::parse(value).ok_or(CommandError::NOT_INTEGER)?;
                let count = usize::try_from(count).ok().filter(|&count| count > 0).ok_or(CommandError::SYNTAX)?;
                options.count = count.min(COUNT_MAX);
            } else if word.is_none() && name.eq_ignore_ascii_case(b"type") {
                let modules = keyspace::module_types().iter().map(|it| it.identity().name);
                if !TYPES.iter().copied().chain(modules).any(|name| value.eq_ignore_ascii_case(name.as_bytes())) {
                    let name = String::from_utf8_lossy(value);
                    return Err(CommandError::new(format!("ERR unknown type name '{name}'")));
                }
                options.only_type = Some(value.to_vec());
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// The error for a cursor that is not a number.
pub const INVALID_CURSOR: CommandError = CommandError::text("ERR invalid cursor");

/// Parses a cursor: decimal digits that fit in 64 bits.
pub fn cursor(text: &[u8]) -> Option<u64> {
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}
