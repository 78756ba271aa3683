//! Checks that no certificate makes the parser, name matching or path validation panic, that the order of a peer's
//! certificates does not matter, and that a leaf with a wrong signature is refused. README.md describes the input.

#![cfg_attr(not(test), no_main)]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use ring::signature::Ed25519KeyPair;
use tls::testing::Peer;

/// The start of 2030.
const NOW_S: u64 = 1_893_456_000;
const HEADER_BYTES: usize = 3;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;

/// The seed of each key is its index, repeated.
static KEYS: LazyLock<[Ed25519KeyPair; 16]> = LazyLock::new(|| {
    std::array::from_fn(|index| Ed25519KeyPair::from_seed_unchecked(&[index as u8; 32]).expect("a seed has 32 bytes"))
});

fuzz_target!(|input: &[u8]| {
    let Some((&[flags, listed_count, scheme_index], rest)) = input.split_first_chunk::<HEADER_BYTES>() else { return };
    let (values, tail) = split(rest);
    let [name, signature, leaf, others @ ..] = &values[..] else { return };
    let (listed, sent) = others.split_at(others.len().min(listed_count.into()));
    let mut peer = Peer {
        leaf: signed(leaf),
        sent: sent.iter().map(signed).chain((!tail.is_empty()).then(|| tail.to_vec())).collect(),
        listed: listed.iter().map(signed).collect(),
        is_server: flags & 1 != 0,
        expected_name: (!name.contents.is_empty()).then(|| String::from_utf8_lossy(name.contents).into_owned()),
        now_s: NOW_S,
    };
    let verdict = peer.verify();
    if flags & 2 != 0 {
        peer.inspect(scheme_index.into(), signature.contents);
    }
    // A peer's first 64 certificates are read, and the bounds of the search depend on their order.
    if flags & 4 != 0 && peer.sent.len() <= 64 {
        peer.sent.reverse();
        let verdicts = [verdict.clone(), peer.verify()];
        let is_cut_short = verdicts.contains(&Err("TooComplex".to_owned())) || peer.sent.len() + listed.len() > 4;
        assert!(is_cut_short || verdicts[0].is_ok() == verdicts[1].is_ok(), "the order matters: {verdicts:?}");
    }
    if flags & 8 != 0 && verdict.is_ok() && !peer.listed.contains(&peer.leaf) {
        *peer.leaf.last_mut().expect("an accepted certificate is not empty") ^= 1;
        assert!(peer.verify().is_err() || peer.listed.contains(&peer.leaf), "a wrong signature is accepted");
    }
});

#[cfg(not(test))]
libfuzzer_sys::fuzz_mutator!(|input: &mut [u8], size: usize, size_max: usize, seed: u32| {
    if size > HEADER_BYTES && !seed.is_multiple_of(8) {
        let changed = mutate(&input[HEADER_BYTES..size], u64::from(seed));
        let end = HEADER_BYTES + changed.len();
        if end <= size_max {
            input[HEADER_BYTES..end].copy_from_slice(&changed);
            return end;
        }
    }
    libfuzzer_sys::fuzzer_mutate(input, size, size_max)
});

/// Changes one value at any depth, and corrects the lengths around it. Few plain mutations leave a valid encoding.
#[cfg(not(test))]
fn mutate(bytes: &[u8], mut random: u64) -> Vec<u8> {
    let mut below = |bound: usize| {
        random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (random >> 33) as usize % bound
    };
    let (values, tail) = split(bytes);
    if values.is_empty() || !tail.is_empty() && below(4) != 0 || below(24) == 0 {
        let mut changed = [bytes, &[0; 64]].concat();
        let size = libfuzzer_sys::fuzzer_mutate(&mut changed, bytes.len(), bytes.len() + 64);
        return changed[..size].to_vec();
    }
    let mut parts = Vec::from_iter(values.iter().map(|value| value.encoded.to_vec()));
    // The larger of two, because a large value has more inside it.
    let [one, other] = [below(parts.len()), below(parts.len())];
    let at = if parts[one].len() >= parts[other].len() { one } else { other };
    match below(32) {
        0 => drop(parts.remove(one)),
        1 => parts.insert(other, parts[one].clone()),
        2 => parts.swap(one, other),
        3 => parts[one][0] = below(256) as u8,
        _ => parts[at] = encode(values[at].tag, &mutate(values[at].contents, below(usize::MAX) as u64)),
    }
    [parts.concat(), tail.to_vec()].concat()
}

struct Value<'a> {
    tag: u8,
    contents: &'a [u8],
    encoded: &'a [u8],
}

/// The DER values at the start of `bytes`, and the rest. It shares no code with the parser under test.
fn split(mut bytes: &[u8]) -> (Vec<Value<'_>>, &[u8]) {
    let mut values = Vec::new();
    loop {
        let (tag, start, length) = match *bytes {
            [tag, length @ ..=0x7f, ..] => (tag, 2, usize::from(length)),
            [tag, 0x81, length, ..] => (tag, 3, usize::from(length)),
            [tag, 0x82, high, low, ..] => (tag, 4, usize::from(u16::from_be_bytes([high, low]))),
            _ => return (values, bytes),
        };
        let Some((encoded, rest)) = bytes.split_at_checked(start + length) else { return (values, bytes) };
        values.push(Value { tag, contents: &encoded[start..], encoded });
        bytes = rest;
    }
}

fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [.., high, low] = contents.len().to_be_bytes();
    let length: &[u8] = match contents.len() {
        ..0x80 => &[low],
        0x80..0x100 => &[0x81, low],
        _ => &[0x82, high, low],
    };
    [&[tag], length, contents].concat()
}

/// Replaces a signature of one byte with a signature by the key of that index. Unwraps an octet string.
fn signed(certificate: &Value<'_>) -> Vec<u8> {
    match &split(certificate.contents).0[..] {
        _ if certificate.tag == OCTET_STRING => certificate.contents.to_vec(),
        [body, algorithm, Value { tag: BIT_STRING, contents: [0, index], .. }] => {
            let signature = KEYS[usize::from(*index) % KEYS.len()].sign(body.encoded);
            let signature = encode(BIT_STRING, &[&[0], signature.as_ref()].concat());
            encode(SEQUENCE, &[body.encoded, algorithm.encoded, &signature].concat())
        }
        _ => certificate.encoded.to_vec(),
    }
}
