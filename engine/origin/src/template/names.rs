//! The object names of keys.
//!
//! A name that every store takes literally is *plain*, and is used as it is. Any other key is escaped, and stored in a
//! directory that no plain name can reach:
//!
//! ```text
//! img/a b+é%.png  -->  img/a b+é%.png
//! ../a//b         -->  .pinion/keys/<hash of the patterns>/%2E%2E%2Fa%2F%2Fb.v
//! ```
//!
//! Invariants
//! - Different keys have different names: `key_of` undoes `name_of`.
//! - No name leaves the template's `url`.

use crate::Pattern;
use bucket::Url;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The directory of everything that is not a plain name.
pub(crate) const RESERVED: &str = ".pinion";
/// An object that belongs to no key.
pub(crate) const PROBE: &str = ".pinion/probe";
/// The object that says which server or cluster is the only writer.
pub(crate) const CLAIM: &str = ".pinion/writer";
/// The limit of S3, which includes the prefix.
const NAME_BYTES_MAX: usize = 1024;
/// The limit of file systems, and of the S3 servers that store objects in one.
const SEGMENT_BYTES_MAX: usize = 255;
const ESCAPED_SEGMENT_BYTES: usize = 240;
/// Ends an escaped name, so that it is never the directory of another one.
const ESCAPED_END: &str = ".v";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Names {
    key: Pattern,
    /// The pattern of names, after a slash. Without one, the name is the key's id.
    object: Option<Pattern>,
    escaped_prefix: String,
    name_bytes_max: usize,
}

impl Names {
    pub fn new(key: Pattern, object: Option<Pattern>, url: &Url) -> Names {
        let name_bytes_max = match url {
            Url::S3 { prefix, .. } if !prefix.is_empty() => NAME_BYTES_MAX - prefix.len() - 1,
            Url::S3 { .. } | Url::File(_) => NAME_BYTES_MAX,
        };
        // Templates share escaped names exactly if they share plain ones.
        let patterns = crate::stable_hash(&[&key.signature(), &object.as_ref().map(Pattern::text).unwrap_or_default()]);
        Names { key, object, escaped_prefix: format!("{RESERVED}/keys/{:08x}/", patterns as u32), name_bytes_max }
    }

    /// True if a name is stored as it is.
    pub fn is_plain(name: &str) -> bool {
        // Some servers also split at backslashes, and trim segments.
        let is_relative = |part: &str| matches!(part.trim(), "." | "..");
        !name.contains(|letter: char| letter.is_ascii_control())
            && name.split('/').next() != Some(RESERVED)
            && name.split('/').all(|segment| (1..=SEGMENT_BYTES_MAX).contains(&segment.len()))
            && !name.split(['/', '\\']).any(is_relative)
    }

    pub fn object_text(&self) -> String {
        self.object.as_ref().map(Pattern::text).unwrap_or_default()
    }

    /// The name of a key's object, relative to `url`.
    pub fn name_of(&self, key: &[u8]) -> Result<String, String> {
        let id = self.key.id(key).ok_or("the key does not match the template")?;
        let too_long = || format!("the key is too long; an object's name may have {} bytes", self.name_bytes_max);
        if id.len() > NAME_BYTES_MAX {
            return Err(too_long());
        }
        let name = self.plain_name(id).unwrap_or_else(|| self.escaped_name(id));
        if name.len() <= self.name_bytes_max { Ok(name) } else { Err(too_long()) }
    }

    /// The key of an object, if it has one.
    pub fn key_of(&self, name: &str) -> Option<Vec<u8>> {
        let id = match (name.strip_prefix(&self.escaped_prefix), &self.object) {
            (Some(escaped), _) => percent_decode_str(&escaped.strip_suffix(ESCAPED_END)?.replace('/', "")).collect(),
            (None, Some(object)) => self.key.id_of(&object.values(object.id(format!("/{name}").as_bytes())?)?)?,
            (None, None) => name.into(),
        };
        Some(self.key.key(&id)).filter(|key| self.name_of(key).as_deref() == Ok(name))
    }

    fn plain_name(&self, id: &[u8]) -> Option<String> {
        let name = match &self.object {
            // `id_of` fails if a value contains the separator that follows it, which would make the name ambiguous.
            Some(object) => object.key(&object.id_of(&self.key.values(id)?)?).split_off(1),
            None => id.into(),
        };
        String::from_utf8(name).ok().filter(|name| Names::is_plain(name))
    }

    fn escaped_name(&self, id: &[u8]) -> String {
        let escaped = percent_encode(id, NON_ALPHANUMERIC).to_string();
        let segments = Vec::from_iter(escaped.as_bytes().chunks(ESCAPED_SEGMENT_BYTES).map(String::from_utf8_lossy));
        format!("{}{}{ESCAPED_END}", self.escaped_prefix, segments.join("/"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(key: &str, object: Option<&str>) -> Names {
        let object = object.map(|object| Pattern::parse_object(key, object).unwrap());
        Names::new(Pattern::parse(key).unwrap().for_objects().unwrap(), object, &Url::parse("s3://data/p").unwrap())
    }

    #[test]
    fn ordinary_objects_have_their_own_names() {
        for name in ["img/a b+é.png", "100%", "%2E%2E", "a#123", "a?b=c&d", ".hidden", "a/.pinion", "a..b", "a\\b"] {
            assert_eq!(names("o:{id:text}", None).name_of(format!("o:{name}").as_bytes()).as_deref(), Ok(name));
        }
        let names = names("t:{shop:i64}:{id:text}!", Some("{shop}/{{img}}/{id}.png"));
        assert_eq!(names.name_of(b"t:7:a/b!").as_deref(), Ok("7/{img}/a/b.png"));
        assert_eq!(names.key_of("7/{img}/a/b.png").as_deref(), Some(&b"t:7:a/b!"[..]));
        assert_eq!(names.key_of("07/{img}/a.png"), None);
    }

    #[test]
    fn escaped_names_are_the_same_in_every_release() {
        let name = names("o:{id:text}", None).name_of(b"o:../\xff").unwrap();
        let hash = crate::stable_hash(&["{id:text}", ""]) as u32;
        assert_eq!(name, format!(".pinion/keys/{hash:08x}/%2E%2E%2F%FF.v"));
    }

    #[test]
    fn every_key_has_a_safe_name_of_its_own() {
        let long = [b'x'; 256];
        let pieces: [&[u8]; 12] =
            [b"", b"a", b"/", b".", b"..", b"%2F", b"\\", b" ", b"\0", b"\xff", b".pinion", &long];
        let ids = pieces.iter().flat_map(|a| pieces.iter().flat_map(move |b| pieces.map(|c| [a, b, c].concat())));
        for id in ids.filter(|id| !id.is_empty()) {
            for (names, key) in [
                (names("o:{id:text}", None), [b"o:", &id[..]].concat()),
                (names("o:{a:text}:{b:text}", Some("{a}/{b}")), [b"o:", &id[..], b":z"].concat()),
            ] {
                let name = names.name_of(&key).unwrap();
                assert_eq!(names.key_of(&name), Some(key), "{name}");
                assert!(Names::is_plain(name.strip_prefix(".pinion/keys/").unwrap_or(&name)), "{name}");
            }
        }
    }

    #[test]
    fn the_prefix_counts_towards_the_length_limit() {
        let key = |length| [&b"o:"[..], &b"abcdefg/".repeat(200)[..length]].concat();
        let names = names("o:{id:text}", None);
        assert!(names.name_of(&key(1022)).is_ok());
        assert!([1023, 1500].iter().all(|length| names.name_of(&key(*length)).unwrap_err().contains("too long")));
    }
}
