//! Verifies the signatures of certificates and handshakes: with ring where it has the algorithm, else with RustCrypto.
//!
//! Absent on purpose: SHA-1, and RSA below 2048 bits, which OpenSSL refuses at its security level 2.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use ring::signature::{self as fast, UnparsedPublicKey, VerificationAlgorithm};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::{BoxedUint, Pss};
use rustls::SignatureScheme;

use crate::encoding::{FIELD, Fields, INTEGER, OID, SEQUENCE};

/// 1.2.840.113549.1.1
const PKCS_1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
/// 1.2.840.10045
const X9_62: &[u8] = b"\x2a\x86\x48\xce\x3d";
/// 2.16.840.1.101.3.4.2
const NIST_HASHES: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02";
/// 1.3.101.112
const ED25519: &[u8] = b"\x2b\x65\x70";

/// The handshake signatures that peers may use, in order of preference, with the key that each needs in TLS 1.3.
pub(crate) const SCHEMES: [(SignatureScheme, Algorithm, Option<KeyKind>); 13] = [
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::Ecdsa(Hash::Sha384), Some(KeyKind::P384)),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::Ecdsa(Hash::Sha256), Some(KeyKind::P256)),
    (SignatureScheme::ED25519, Algorithm::Ed25519, Some(KeyKind::Ed25519)),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::Pss(Hash::Sha512, 64), Some(KeyKind::Rsa)),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::Pss(Hash::Sha384, 48), Some(KeyKind::Rsa)),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::Pss(Hash::Sha256, 32), Some(KeyKind::Rsa)),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::Pkcs1(Hash::Sha512), None),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::Pkcs1(Hash::Sha384), None),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::Pkcs1(Hash::Sha256), None),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::Ecdsa(Hash::Sha512), Some(KeyKind::P521)),
    // rsa_pss_pss_* of RFC 8446, for which rustls has no names.
    (SignatureScheme::Unknown(0x0809), Algorithm::Pss(Hash::Sha256, 32), Some(KeyKind::RsaPss)),
    (SignatureScheme::Unknown(0x080a), Algorithm::Pss(Hash::Sha384, 48), Some(KeyKind::RsaPss)),
    (SignatureScheme::Unknown(0x080b), Algorithm::Pss(Hash::Sha512, 64), Some(KeyKind::RsaPss)),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    pub fn of(self, message: &[u8]) -> digest::Digest {
        digest::digest([&digest::SHA256, &digest::SHA384, &digest::SHA512][self as usize], message)
    }

    fn read(fields: &mut Fields<'_>) -> Option<Hash> {
        match fields.enter(SEQUENCE)?.take(OID)?.strip_prefix(NIST_HASHES)? {
            [1] => Some(Hash::Sha256),
            [2] => Some(Hash::Sha384),
            [3] => Some(Hash::Sha512),
            _ => None,
        }
    }
}

/// A signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Ecdsa(Hash),
    Ed25519,
    Pkcs1(Hash),
    /// With the bytes of its salt.
    Pss(Hash, u16),
    /// RSA or ECDSA with SHA-1. It never verifies.
    Sha1,
}

impl Algorithm {
    /// Reads the fields of an AlgorithmIdentifier; `None` if it is unknown.
    pub fn parse(mut fields: Fields<'_>) -> Option<Algorithm> {
        let oid = fields.take(OID)?;
        match (oid.strip_prefix(PKCS_1), oid.strip_prefix(X9_62)) {
            (Some([5]), _) | (_, Some([4, 1])) => Some(Algorithm::Sha1),
            (Some([10]), _) => Algorithm::parse_pss(fields.enter(SEQUENCE)?),
            (Some([11]), _) => Some(Algorithm::Pkcs1(Hash::Sha256)),
            (Some([12]), _) => Some(Algorithm::Pkcs1(Hash::Sha384)),
            (Some([13]), _) => Some(Algorithm::Pkcs1(Hash::Sha512)),
            (_, Some([4, 3, 2])) => Some(Algorithm::Ecdsa(Hash::Sha256)),
            (_, Some([4, 3, 3])) => Some(Algorithm::Ecdsa(Hash::Sha384)),
            (_, Some([4, 3, 4])) => Some(Algorithm::Ecdsa(Hash::Sha512)),
            _ => (oid == ED25519).then_some(Algorithm::Ed25519),
        }
    }

    /// The mask must be MGF1 with the hash function of the message.
    fn parse_pss(mut fields: Fields<'_>) -> Option<Algorithm> {
        let hash = Hash::read(&mut fields.enter(FIELD)?)?;
        let mut mask = fields.enter(FIELD + 1)?.enter(SEQUENCE)?;
        let salt_bytes = fields.enter(FIELD + 2).map_or(Some(20), |mut salt| salt.number()?.try_into().ok())?;
        let is_usual = mask.take(OID)?.strip_prefix(PKCS_1)? == [8] && Hash::read(&mut mask)? == hash;
        is_usual.then_some(Algorithm::Pss(hash, salt_bytes))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    P256,
    P384,
    P521,
    Ed25519,
    Rsa,
    /// An RSA key that is only for PSS.
    RsaPss,
}

/// A public key of a supported kind and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    pub kind: KeyKind,
    pub bytes: Vec<u8>,
}

/// Verifies an ECDSA signature with one of RustCrypto's curves.
macro_rules! ecdsa {
    ($curve:ident, $key:expr, $digest:expr, $signature:expr) => {
        $curve::ecdsa::VerifyingKey::from_sec1_bytes($key)
            .and_then(|key| key.verify_prehash($digest.as_ref(), &$curve::ecdsa::Signature::from_der($signature)?))
            .is_ok()
    };
}

impl PublicKey {
    /// Reads a SubjectPublicKeyInfo.
    pub fn parse(encoded: &[u8]) -> Option<PublicKey> {
        let mut fields = Fields::of(encoded)?;
        let (mut algorithm, bytes) = (fields.enter(SEQUENCE)?, fields.bits()?);
        let oid = algorithm.take(OID)?;
        let kind = match (oid.strip_prefix(PKCS_1), oid.strip_prefix(X9_62), algorithm.take(OID)) {
            (Some([1]), ..) => rsa_numbers(bytes).map(|_| KeyKind::Rsa)?,
            (Some([10]), ..) => rsa_numbers(bytes).map(|_| KeyKind::RsaPss)?,
            // TLS has only uncompressed points.
            (_, Some([2, 1]), _) if !bytes.starts_with(&[4]) => return None,
            (_, Some([2, 1]), Some(b"\x2a\x86\x48\xce\x3d\x03\x01\x07")) => KeyKind::P256,
            (_, Some([2, 1]), Some(b"\x2b\x81\x04\x00\x22")) => KeyKind::P384,
            (_, Some([2, 1]), Some(b"\x2b\x81\x04\x00\x23")) => KeyKind::P521,
            _ => (oid == ED25519).then_some(KeyKind::Ed25519)?,
        };
        Some(PublicKey { kind, bytes: bytes.to_vec() })
    }

    pub fn has_signed(&self, message: &[u8], signature: &[u8], algorithm: Algorithm) -> bool {
        use KeyKind::{P256, P384, P521, Rsa, RsaPss};
        let key = &self.bytes[..];
        let ring = |algorithm: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
        };
        match (self.kind, algorithm) {
            (P256, Algorithm::Ecdsa(Hash::Sha256)) => ring(&fast::ECDSA_P256_SHA256_ASN1),
            (P256, Algorithm::Ecdsa(Hash::Sha384)) => ring(&fast::ECDSA_P256_SHA384_ASN1),
            (P384, Algorithm::Ecdsa(Hash::Sha256)) => ring(&fast::ECDSA_P384_SHA256_ASN1),
            (P384, Algorithm::Ecdsa(Hash::Sha384)) => ring(&fast::ECDSA_P384_SHA384_ASN1),
            (P256, Algorithm::Ecdsa(hash)) => ecdsa!(p256, key, hash.of(message), signature),
            (P384, Algorithm::Ecdsa(hash)) => ecdsa!(p384, key, hash.of(message), signature),
            (P521, Algorithm::Ecdsa(hash)) => ecdsa!(p521, key, hash.of(message), signature),
            (KeyKind::Ed25519, Algorithm::Ed25519) => ring(&fast::ED25519),
            (Rsa, Algorithm::Pkcs1(Hash::Sha256)) => ring(&fast::RSA_PKCS1_2048_8192_SHA256),
            (Rsa, Algorithm::Pkcs1(Hash::Sha384)) => ring(&fast::RSA_PKCS1_2048_8192_SHA384),
            (Rsa, Algorithm::Pkcs1(Hash::Sha512)) => ring(&fast::RSA_PKCS1_2048_8192_SHA512),
            (Rsa | RsaPss, Algorithm::Pss(Hash::Sha256, 32)) => ring(&fast::RSA_PSS_2048_8192_SHA256),
            (Rsa | RsaPss, Algorithm::Pss(Hash::Sha384, 48)) => ring(&fast::RSA_PSS_2048_8192_SHA384),
            (Rsa | RsaPss, Algorithm::Pss(Hash::Sha512, 64)) => ring(&fast::RSA_PSS_2048_8192_SHA512),
            (Rsa | RsaPss, Algorithm::Pss(hash, salt_bytes)) => {
                verify_pss(key, hash, salt_bytes.into(), message, signature).is_some()
            }
            (P256 | P384 | P521 | KeyKind::Ed25519 | Rsa | RsaPss, _) => false,
        }
    }
}

/// The modulus and the exponent of a key with 2048 to 8192 bits.
fn rsa_numbers(key: &[u8]) -> Option<[&[u8]; 2]> {
    let mut fields = Fields::of(key)?;
    let [modulus, exponent] =
        [fields.take(INTEGER)?, fields.take(INTEGER)?].map(|it| it.strip_prefix(&[0]).unwrap_or(it));
    let is_supported = matches!((modulus.len(), exponent.len()), (256..=1024, 1..=5)) && !modulus.starts_with(&[0]);
    is_supported.then_some([modulus, exponent])
}

fn verify_pss(key: &[u8], hash: Hash, salt_bytes: usize, message: &[u8], signature: &[u8]) -> Option<()> {
    let [modulus, exponent] = rsa_numbers(key)?.map(BoxedUint::from_be_slice_vartime);
    let (key, digest) = (rsa::PublicKey::new(modulus, exponent).ok()?, hash.of(message));
    match hash {
        Hash::Sha256 => key.verify(Pss::<Sha256>::new_with_salt(salt_bytes), digest.as_ref(), signature).ok(),
        Hash::Sha384 => key.verify(Pss::<Sha384>::new_with_salt(salt_bytes), digest.as_ref(), signature).ok(),
        Hash::Sha512 => key.verify(Pss::<Sha512>::new_with_salt(salt_bytes), digest.as_ref(), signature).ok(),
    }
}
