//! The names in certificates, and the constraints that CAs put on them (RFC 5280, 4.2.1.10).
//!
//! Invariant: a name that cannot be compared with a constraint of its kind is refused.

use std::mem::discriminant;

use crate::encoding::{FIELD, Fields, OID, SEQUENCE, SET, UNIVERSAL_STRING, Value};

pub(crate) const COMMON_NAME: &[u8] = b"\x55\x04\x03";
pub(crate) const EMAIL_ADDRESS: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01";

/// Bounds the product of one certificate's names and one CA's constraints.
const COMPARISONS_MAX: usize = 1 << 16;

/// An attribute's type, and its text or else its encoding.
type Attribute = (Vec<u8>, Result<String, Vec<u8>>);

/// A subject or an issuer. Comparisons ignore the string type, case, and repeated spaces.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryName {
    pub encoded: Vec<u8>,
    /// `None` if the name cannot be decoded.
    canonical: Option<Vec<Vec<Attribute>>>,
}

impl PartialEq for DirectoryName {
    fn eq(&self, other: &DirectoryName) -> bool {
        self.encoded == other.encoded || self.canonical.is_some() && self.canonical == other.canonical
    }
}

impl DirectoryName {
    pub fn new(encoded: &[u8]) -> DirectoryName {
        let mut canonical = components(encoded);
        for component in canonical.iter_mut().flatten() {
            for text in component.iter_mut().flat_map(|(_, value)| value) {
                *text = Vec::from_iter(text.split_ascii_whitespace()).join(" ").to_ascii_lowercase();
            }
            component.sort_unstable();
        }
        DirectoryName { encoded: encoded.to_vec(), canonical }
    }

    pub fn is_empty(&self) -> bool {
        self.canonical.as_ref().is_some_and(Vec::is_empty)
    }

    /// The texts of its attributes of one type.
    pub fn texts(&self, kind: &'static [u8]) -> impl Iterator<Item = String> {
        let attributes = components(&self.encoded).into_iter().flatten().flatten();
        attributes.filter(move |(oid, _)| oid == kind).flat_map(|(_, value)| value)
    }
}

fn components(encoded: &[u8]) -> Option<Vec<Vec<Attribute>>> {
    let attribute = |set: &mut Fields<'_>| {
        let mut fields = set.enter(SEQUENCE)?;
        let (oid, value) = (fields.take(OID)?, fields.any()?);
        Some((oid.to_vec(), text(value).ok_or_else(|| value.encoded.to_vec())))
    };
    Fields::of(encoded)?.list(|name| name.enter(SET)?.list(attribute))
}

fn text(value: Value<'_>) -> Option<String> {
    let utf8 = || String::from_utf8(value.contents.to_vec()).ok();
    match (value.tag, value.contents.as_chunks()) {
        // UTF8String, PrintableString, IA5String and VisibleString.
        (0x0c | 0x13 | 0x16 | 0x1a, _) => utf8(),
        // TeletexString, which is Latin-1 in practice.
        (0x14, _) => utf8().or_else(|| Some(value.contents.iter().copied().map(char::from).collect())),
        (UNIVERSAL_STRING, _) => match value.contents.as_chunks() {
            (units, []) => units.iter().copied().map(u32::from_be_bytes).map(char::from_u32).collect(),
            _ => None,
        },
        // BMPString.
        (0x1e, (units, [])) => {
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => None,
    }
}

/// A subject alternative name, or a constraint on such names.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Name {
    Email(String),
    Dns(String),
    Directory(DirectoryName),
    Uri(String),
    /// In a constraint, a mask follows the address.
    Address(Vec<u8>),
    /// Identifies a kind of name that is not understood.
    Other(Vec<u8>),
}

impl Name {
    pub fn read(fields: &mut Fields<'_>) -> Option<Name> {
        let Value { tag, contents, .. } = fields.any()?;
        let text = || String::from_utf8_lossy(contents).into_owned();
        Some(match tag {
            0xa0 => Name::Other(Fields(contents).value(OID)?.encoded.to_vec()),
            0x81 => Name::Email(text()),
            0x82 => Name::Dns(text()),
            0xa4 => Name::Directory(DirectoryName::new(contents)),
            0x86 => Name::Uri(text()),
            0x87 => Name::Address(contents.to_vec()),
            0xa3 | 0xa5 | 0x88 => Name::Other(vec![tag]),
            _ => return None,
        })
    }

    fn has_kind_of(&self, base: &Name) -> bool {
        discriminant(self) == discriminant(base) && (!matches!(self, Name::Other(_)) || self == base)
    }

    /// `None` if the two cannot be compared.
    fn is_within(&self, base: &Name) -> Option<bool> {
        let is_at = |host: &str, base: &str| {
            if base.starts_with('.') { is_below(host, base) } else { host.eq_ignore_ascii_case(base) }
        };
        Some(match (self, base) {
            (Name::Dns(name), Name::Dns(base)) => {
                base.is_empty() || name.eq_ignore_ascii_case(base) || is_below(name, base)
            }
            (Name::Email(name), Name::Email(base)) => {
                let ((user, host), (base_user, base)) =
                    (name.rsplit_once('@')?, base.rsplit_once('@').unwrap_or(("", base)));
                (base_user.is_empty() || user == base_user) && is_at(host, base)
            }
            (Name::Uri(name), Name::Uri(base)) => is_at(host_of(name)?, base),
            (Name::Directory(name), Name::Directory(base)) => {
                name.canonical.as_ref()?.starts_with(base.canonical.as_ref()?)
            }
            (Name::Address(name), Name::Address(base)) if matches!((name.len(), base.len()), (4 | 16, 8 | 32)) => {
                let (network, mask) = base.split_at(base.len() / 2);
                name.len() == mask.len()
                    && name.iter().zip(network).zip(mask).all(|((one, other), mask)| (one ^ other) & mask == 0)
            }
            _ => return None,
        })
    }
}

/// The names that a CA may certify.
#[derive(Clone, Debug)]
pub(crate) struct Constraints {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
}

impl Constraints {
    pub fn parse(encoded: &[u8]) -> Option<Constraints> {
        let subtree = |list: &mut Fields<'_>| {
            let mut fields = list.enter(SEQUENCE)?;
            // RFC 5280 allows only a minimum distance of zero, and no maximum.
            Name::read(&mut fields).filter(|_| matches!(fields.0, [] | [0x80, 1, 0]))
        };
        let mut fields = Fields::of(encoded)?;
        let [permitted, excluded] = [FIELD, FIELD + 1].map(|tag| fields.enter(tag).unwrap_or_default().list(subtree));
        fields.0.is_empty().then_some(Constraints { permitted: permitted?, excluded: excluded? })
    }

    pub fn allow(&self, names: &[Name]) -> bool {
        let is_allowed = |name: &Name| {
            let mut permitted = self.permitted.iter().filter(|base| name.has_kind_of(base)).peekable();
            let mut excluded = self.excluded.iter().filter(|base| name.has_kind_of(base));
            let covers =
                |base: &Name| matches!((name, base), (Name::Dns(name), Name::Dns(base)) if matches_host(name, base));
            (permitted.peek().is_none() || permitted.any(|base| name.is_within(base) == Some(true)))
                && excluded.all(|base| name.is_within(base) == Some(false) && !covers(base))
        };
        names.len().saturating_mul(self.permitted.len() + self.excluded.len()) <= COMPARISONS_MAX
            && names.iter().all(is_allowed)
    }
}

/// True if a certificate's `name` is for `host`. A leading `*` stands for exactly one label.
pub(crate) fn matches_host(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && rest.eq_ignore_ascii_case(domain),
        _ => name.eq_ignore_ascii_case(host),
    }
}

/// True if `host` is in a subdomain of `domain`, which may begin with a dot.
pub(crate) fn is_below(host: &str, domain: &str) -> bool {
    let domain = domain.strip_prefix('.').unwrap_or(domain);
    let parts = host.len().checked_sub(domain.len()).and_then(|at| host.split_at_checked(at));
    parts.is_some_and(|(labels, rest)| labels.len() > 1 && labels.ends_with('.') && rest.eq_ignore_ascii_case(domain))
}

/// True if `text` has only the characters of a host name.
pub(crate) fn is_host_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    authority.rsplit('@').next()?.split(':').next().filter(|host| is_host_name(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        for (name, host, expected) in [
            ("db.example", "DB.example", true),
            ("*.example", "db.example", true),
            ("*.example", "a.db.example", false),
            ("*.example", "example", false),
            ("d*.example", "db.example", false),
            ("db.example", "db.example.org", false),
        ] {
            assert_eq!(matches_host(name, host), expected, "{name} {host}");
        }
    }
}
