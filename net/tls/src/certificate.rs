//! An X.509 certificate (RFC 5280), and the checks that need at most its issuer.

use std::net::IpAddr;
use std::sync::OnceLock;

use der::Decode;
use der::asn1::{GeneralizedTime, UtcTime};
use rustls::pki_types::UnixTime;

use crate::encoding::{BIT_STRING, FIELD, Fields, INTEGER, OCTET_STRING, OID, SEQUENCE, Value};
use crate::failure::Fault;
use crate::names::{self, COMMON_NAME, Constraints, DirectoryName, EMAIL_ADDRESS, Name};
use crate::signatures::{Algorithm, PublicKey};

// Extensions.
const SUBJECT_KEY_ID: &[u8] = b"\x55\x1d\x0e";
const KEY_USAGE: &[u8] = b"\x55\x1d\x0f";
const ALTERNATIVE_NAMES: &[u8] = b"\x55\x1d\x11";
const BASIC_CONSTRAINTS: &[u8] = b"\x55\x1d\x13";
const NAME_CONSTRAINTS: &[u8] = b"\x55\x1d\x1e";
const AUTHORITY_KEY_ID: &[u8] = b"\x55\x1d\x23";
const EXTENDED_KEY_USAGE: &[u8] = b"\x55\x1d\x25";
const NETSCAPE_TYPE: &[u8] = b"\x60\x86\x48\x01\x86\xf8\x42\x01\x01";
const OCSP_NO_CHECK: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x30\x01\x05";

// Extended key usages.
const SERVER_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x01";
const CLIENT_AUTH: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x02";
const ANY_USAGE: &[u8] = b"\x55\x1d\x25\x00";

// Bits of the key usage, and of Netscape's certificate type.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
const KEY_CERT_SIGN: u8 = 0x04;
const SSL_CLIENT: u8 = 0x80;
const SSL_SERVER: u8 = 0x40;

/// The field of a client certificate that names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameField {
    /// The subject's common name.
    CommonName,
    /// The URIs among the subject alternative names, such as a SPIFFE ID.
    Uri,
    /// The DNS names among them.
    Dns,
}

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    Client,
}

/// In Unix seconds, with both ends included.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub from_s: u64,
    pub until_s: u64,
}

/// A parsed certificate.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub encoded: Vec<u8>,
    pub subject: DirectoryName,
    pub validity: Validity,
    /// `None` if it is not supported.
    pub key: Option<PublicKey>,
    /// How it is signed; `None` if that is not supported.
    pub algorithm: Option<Algorithm>,
    pub extensions: Extensions,
    issuer: DirectoryName,
    is_version_1: bool,
    /// The key that is known to have signed it, so that a listed CA is verified only once.
    signer: OnceLock<PublicKey>,
}

#[derive(Debug, Default)]
pub(crate) struct Extensions {
    /// How many more CAs may be below this one.
    pub path_length: Option<u32>,
    pub constraints: Option<Constraints>,
    pub is_ca: Option<bool>,
    key_usage: Option<u8>,
    netscape_type: Option<u8>,
    /// Indexed by [`Side`].
    excludes_side: [bool; 2],
    names: Vec<Name>,
    key_id: Option<Vec<u8>>,
    issuer_key_id: Option<Vec<u8>>,
    /// None of them is malformed, repeated, or critical and unknown.
    are_understood: bool,
}

impl Certificate {
    pub fn parse(encoded: &[u8]) -> Option<Certificate> {
        let (signed, algorithm, _) = envelope(encoded)?;
        let mut fields = Fields(signed.contents);
        let version = fields.enter(FIELD).map_or(Some(0), |mut version| version.number())?;
        let _serial_number = fields.take(INTEGER)?;
        fields.take(SEQUENCE).filter(|inner| *inner == algorithm.0)?;
        let (issuer, mut times) = (fields.value(SEQUENCE)?, fields.enter(SEQUENCE)?);
        let (subject, key) = (fields.value(SEQUENCE)?, fields.value(SEQUENCE)?);
        let _unique_ids = (fields.take(0x81), fields.take(0x82));
        let extensions = fields.take(FIELD + 3).map_or(Some(Fields::default()), Fields::of)?;
        fields.0.is_empty().then_some(Certificate {
            encoded: encoded.to_vec(),
            subject: DirectoryName::new(subject.encoded),
            validity: Validity { from_s: time_s(times.any()?)?, until_s: time_s(times.any()?)? },
            key: PublicKey::parse(key.encoded),
            algorithm: Algorithm::parse(algorithm),
            extensions: Extensions::parse(extensions)?,
            issuer: DirectoryName::new(issuer.encoded),
            is_version_1: version == 0,
            signer: OnceLock::new(),
        })
    }

    /// Parses OpenSSL's `TRUSTED CERTIFICATE`, which appends the usages that it is trusted and rejected for.
    pub fn parse_trusted(encoded: &[u8]) -> Option<Certificate> {
        let mut parts = Fields(encoded);
        let mut certificate = Certificate::parse(parts.any()?.encoded)?;
        let mut settings = if parts.0.is_empty() { parts } else { Fields::of(parts.0)? };
        let mut usages = |tag| settings.enter(tag).unwrap_or_default().list(|list| list.take(OID));
        let (trusted, rejected) = (usages(SEQUENCE)?, usages(FIELD)?);
        for (is_excluded, usage) in certificate.extensions.excludes_side.iter_mut().zip([SERVER_AUTH, CLIENT_AUTH]) {
            let is_in = |list: &[&[u8]]| list.contains(&usage) || list.contains(&ANY_USAGE);
            *is_excluded |= is_in(&rejected) || !trusted.is_empty() && !is_in(&trusted);
        }
        Some(certificate)
    }

    /// Its common name in quotes, for a message.
    pub fn label(&self) -> String {
        self.subject.texts(COMMON_NAME).next().map_or("without a common name".to_owned(), |name| format!("{name:?}"))
    }

    pub fn check_validity(&self, now: UnixTime) -> Result<(), Fault> {
        Fault::NotValidYet.unless(now.as_secs() >= self.validity.from_s)?;
        Fault::Expired.unless(now.as_secs() <= self.validity.until_s)
    }

    /// Checks what every certificate of a path needs.
    pub fn check_usable(&self, now: UnixTime) -> Result<(), Fault> {
        self.check_validity(now)?;
        Fault::Key.unless(self.key.is_some())?;
        Fault::Extension.unless(self.extensions.are_understood)
    }

    /// True if it may be anywhere in the path of that side's certificate.
    pub fn allows(&self, side: Side) -> bool {
        !self.extensions.excludes_side[side as usize]
    }

    /// True if that side may present it as its own.
    pub fn may_identify(&self, side: Side) -> bool {
        let (usages, netscape_type) = match side {
            Side::Server => (DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT, SSL_SERVER),
            Side::Client => (DIGITAL_SIGNATURE | KEY_AGREEMENT, SSL_CLIENT),
        };
        self.allows(side)
            && permits(self.extensions.key_usage, usages)
            && permits(self.extensions.netscape_type, netscape_type)
    }

    /// True if it may sign certificates. Old roots have no basic constraints.
    pub fn is_authority(&self) -> bool {
        let Extensions { is_ca, key_usage, .. } = self.extensions;
        permits(key_usage, KEY_CERT_SIGN)
            && is_ca.unwrap_or_else(|| self.is_root() && (self.is_version_1 || key_usage.is_some()))
    }

    /// True for a root, and for a CA's new key that its old key has signed.
    pub fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    pub fn is_root(&self) -> bool {
        self.names_as_issuer(self)
    }

    /// Compares names and key identifiers, but checks no signature.
    pub fn names_as_issuer(&self, issuer: &Certificate) -> bool {
        let key_ids = self.extensions.issuer_key_id.as_ref().zip(issuer.extensions.key_id.as_ref());
        self.issuer == issuer.subject && key_ids.is_none_or(|(wanted, found)| wanted == found)
    }

    pub fn check_signed_by(&self, issuer: &Certificate) -> Result<(), Fault> {
        let key = issuer.key.as_ref().ok_or(Fault::Key)?;
        let algorithm = self.algorithm.filter(|it| *it != Algorithm::Sha1).ok_or(Fault::Algorithm)?;
        if self.signer.get() != Some(key) {
            let (signed, _, signature) = envelope(&self.encoded).ok_or(Fault::Malformed)?;
            Fault::UnknownIssuer.unless(key.has_signed(signed.encoded, signature, algorithm))?;
            self.signer.get_or_init(|| key.clone());
        }
        Ok(())
    }

    pub fn names(&self, field: NameField) -> Vec<String> {
        if field == NameField::CommonName {
            return self.subject.texts(COMMON_NAME).take(1).collect();
        }
        let of_field = |name: &Name| match (name, field) {
            (Name::Uri(name), NameField::Uri) | (Name::Dns(name), NameField::Dns) => Some(name.clone()),
            _ => None,
        };
        self.extensions.names.iter().filter_map(of_field).collect()
    }

    /// The IP addresses among the subject alternative names.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let address = |name: &Name| {
            let Name::Address(octets) = name else { return None };
            let version_4 = <[u8; 4]>::try_from(&octets[..]).map(IpAddr::from);
            version_4.or_else(|_| <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from)).ok()
        };
        self.extensions.names.iter().filter_map(address).collect()
    }

    /// The names that the constraints of CAs apply to.
    pub fn constrained_names(&self, is_leaf: bool) -> Vec<Name> {
        let mut all = self.extensions.names.clone();
        all.extend((!self.subject.is_empty()).then(|| Name::Directory(self.subject.clone())));
        all.extend(self.subject.texts(EMAIL_ADDRESS).map(Name::Email));
        if is_leaf && self.names(NameField::Dns).is_empty() {
            let is_host = |name: &String| name.contains('.') && names::is_host_name(name.trim_start_matches('*'));
            all.extend(self.subject.texts(COMMON_NAME).filter(is_host).map(Name::Dns));
        }
        all
    }

    /// Matches an entry of `tls-expected-peer-name`. The common name counts only if there is no DNS name.
    pub fn has_name(&self, expected: &str) -> bool {
        if let Ok(address) = expected.parse() {
            return self.addresses().contains(&address);
        }
        let mut own = self.names(NameField::Dns);
        if own.is_empty() {
            own.extend(self.subject.texts(COMMON_NAME));
        }
        // A wildcard cannot cover a top-level domain.
        own.retain(|name| match name.strip_prefix("*.") {
            Some(domain) => names::is_host_name(domain) && domain.contains('.'),
            None => names::is_host_name(name) || name.eq_ignore_ascii_case(expected),
        });
        let matches = if expected.starts_with('.') { names::is_below } else { names::matches_host };
        own.iter().any(|name| matches(name, expected))
    }
}

impl Extensions {
    fn parse(list: Fields<'_>) -> Option<Extensions> {
        let (mut extensions, mut seen) = (Extensions { are_understood: true, ..Extensions::default() }, Vec::new());
        for mut fields in list.list(|list| list.enter(SEQUENCE))? {
            let (oid, is_critical, value) = (fields.take(OID)?, fields.flag(), fields.take(OCTET_STRING)?);
            match extensions.read(oid, value) {
                Some(true) if !seen.contains(&oid) => seen.push(oid),
                Some(false) if !is_critical => {}
                Some(_) | None => extensions.are_understood = false,
            }
        }
        Some(extensions)
    }

    /// Returns whether the extension is known, or `None` if it is malformed.
    fn read(&mut self, oid: &[u8], value: &[u8]) -> Option<bool> {
        let first_bits = || Fields(value).take(BIT_STRING).map(|bits| bits.get(1).copied().unwrap_or(0));
        match oid {
            SUBJECT_KEY_ID => self.key_id = Some(Fields(value).take(OCTET_STRING)?.to_vec()),
            AUTHORITY_KEY_ID => self.issuer_key_id = Fields::of(value)?.take(0x80).map(<[u8]>::to_vec),
            KEY_USAGE => self.key_usage = Some(first_bits()?),
            NETSCAPE_TYPE => self.netscape_type = Some(first_bits()?),
            ALTERNATIVE_NAMES => self.names = Fields::of(value)?.list(Name::read)?,
            NAME_CONSTRAINTS => self.constraints = Some(Constraints::parse(value)?),
            BASIC_CONSTRAINTS => {
                let mut fields = Fields::of(value)?;
                self.is_ca = Some(fields.flag());
                self.path_length = if fields.0.is_empty() { None } else { Some(fields.number()?) };
            }
            EXTENDED_KEY_USAGE => {
                let usages = Fields::of(value)?.list(|list| list.take(OID))?;
                self.excludes_side = [SERVER_AUTH, CLIENT_AUTH].map(|usage| !usages.contains(&usage));
            }
            // CRL distribution points, and the four extensions about policies. Redis evaluates none of them.
            [0x55, 0x1d, 31 | 32 | 33 | 36 | 54] | OCSP_NO_CHECK => {}
            _ => return Some(false),
        }
        Some(true)
    }
}

/// The signed part, the signature's algorithm, and the signature.
fn envelope(encoded: &[u8]) -> Option<(Value<'_>, Fields<'_>, &[u8])> {
    let mut fields = Fields::of(encoded)?;
    let parts = (fields.value(SEQUENCE)?, fields.enter(SEQUENCE)?, fields.bits()?);
    fields.0.is_empty().then_some(parts)
}

/// A time before 1970 becomes zero.
fn time_s(value: Value<'_>) -> Option<u64> {
    match (value.tag, value.contents) {
        (0x17, [b'5' | b'6', ..]) => Some(0),
        (0x17, _) => Some(UtcTime::from_der(value.encoded).ok()?.to_unix_duration().as_secs()),
        (0x18, text) if text < &b"1970"[..] => Some(0),
        _ => Some(GeneralizedTime::from_der(value.encoded).ok()?.to_unix_duration().as_secs()),
    }
}

/// An absent extension permits everything.
fn permits(bits: Option<u8>, any_of: u8) -> bool {
    bits.is_none_or(|bits| bits & any_of != 0)
}
