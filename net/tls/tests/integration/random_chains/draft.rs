//! Encodes and signs certificates, including those that no tool would write.

use std::sync::LazyLock;

use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};

/// Keys with a lower index are Ed25519 keys, as in the fuzz target. The others are P-256 keys.
pub const ED25519_COUNT: u8 = 16;

static P256_KEYS: LazyLock<[EcdsaKeyPair; ED25519_COUNT as usize]> = LazyLock::new(|| {
    let (algorithm, random) = (&ECDSA_P256_SHA256_ASN1_SIGNING, SystemRandom::new());
    std::array::from_fn(|_| {
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap()
    })
});

/// A certificate before it is signed. Its byte strings are complete DER values.
#[derive(Clone)]
pub struct Draft {
    /// One less than in the version's name.
    pub version: u8,
    pub serial: Vec<u8>,
    pub issuer: Vec<u8>,
    pub validity: [Vec<u8>; 2],
    pub subject: Vec<u8>,
    pub extensions: Vec<Vec<u8>>,
    /// The index of its key.
    pub key: u8,
    /// The index of the key that signs it.
    pub signer: u8,
}

impl Draft {
    pub fn sign(&self) -> Vec<u8> {
        let is_ed25519 = self.signer < ED25519_COUNT;
        let algorithm = sequence(&[oid(if is_ed25519 { "1.3.101.112" } else { "1.2.840.10045.4.3.2" })]);
        let body = sequence(&[
            if self.version == 0 { Vec::new() } else { value(0xa0, &[2, 1, self.version]) },
            self.serial.clone(),
            algorithm.clone(),
            self.issuer.clone(),
            sequence(&self.validity),
            self.subject.clone(),
            public_key(self.key),
            if self.extensions.is_empty() { Vec::new() } else { value(0xa3, &sequence(&self.extensions)) },
        ]);
        let signature = match self.signer.checked_sub(ED25519_COUNT) {
            None => ed25519_key(self.signer).sign(&body),
            Some(index) => P256_KEYS[usize::from(index)].sign(&SystemRandom::new(), &body).unwrap(),
        };
        sequence(&[body, algorithm, bits(signature.as_ref())])
    }
}

pub fn value(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [.., high, low] = contents.len().to_be_bytes();
    let length: &[u8] = match contents.len() {
        ..0x80 => &[low],
        0x80..0x100 => &[0x81, low],
        _ => &[0x82, high, low],
    };
    [&[tag], length, contents].concat()
}

pub fn sequence(fields: &[Vec<u8>]) -> Vec<u8> {
    value(0x30, &fields.concat())
}

pub fn bits(bytes: &[u8]) -> Vec<u8> {
    value(0x03, &[&[0], bytes].concat())
}

pub fn oid(dotted: &str) -> Vec<u8> {
    let mut arcs: Vec<u64> = dotted.split('.').map(|arc| arc.parse().unwrap()).collect();
    arcs[1] += 40 * arcs[0];
    let digits = |&arc: &u64| {
        let places = (0..=arc.max(1).ilog2() / 7).rev();
        places.map(move |place| (arc >> (7 * place)) as u8 & 0x7f | if place > 0 { 0x80 } else { 0 })
    };
    value(0x06, &Vec::from_iter(arcs[1..].iter().flat_map(digits)))
}

pub fn extension(id: &str, is_critical: bool, contents: &[u8]) -> Vec<u8> {
    sequence(&[oid(id), if is_critical { vec![1, 1, 0xff] } else { Vec::new() }, value(0x04, contents)])
}

fn ed25519_key(index: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[index; 32]).unwrap()
}

fn public_key(index: u8) -> Vec<u8> {
    match index.checked_sub(ED25519_COUNT) {
        None => sequence(&[sequence(&[oid("1.3.101.112")]), bits(ed25519_key(index).public_key().as_ref())]),
        Some(index) => sequence(&[
            sequence(&[oid("1.2.840.10045.2.1"), oid("1.2.840.10045.3.1.7")]),
            bits(P256_KEYS[usize::from(index)].public_key().as_ref()),
        ]),
    }
}
