//! A naive parser of memcached's protocols, which sees the whole stream at once.
//!
//! The fuzz target shares this file.

use pinion_protocol::memcache::binary::Header;
use pinion_protocol::memcache::{Fault, Limits, Unreadable, encode_key};
use pinion_protocol::{Arg, Foreign, Request};

/// One result of parsing a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// A request: its arguments and why it cannot run.
    Request(Vec<Vec<u8>>, Option<Fault>),
    /// The connection ends here.
    Broken(Unreadable),
}

/// Parses `stream` up to its last complete request.
pub fn read(mut stream: &[u8], limits: &Limits) -> Vec<Seen> {
    let mut seen = Vec::new();
    loop {
        if stream.starts_with(&[0x80]) {
            let Some(rest) = packet(stream, limits, &mut seen) else { return seen };
            stream = rest;
            continue;
        }
        if stream.starts_with(&[0x16]) {
            seen.push(Seen::Broken(Unreadable::Foreign(Foreign::Tls)));
            return seen;
        }
        let end = stream.iter().position(|byte| *byte == b'\n');
        let line = &stream[..end.unwrap_or(stream.len())];
        if let Some(broken) = too_long(line, limits) {
            seen.push(Seen::Broken(broken));
            return seen;
        }
        let Some(end) = end else { return seen };
        let mut words = words(line.strip_suffix(b"\r").unwrap_or(line));
        stream = &stream[end + 1..];
        if words.len() > limits.words_max {
            seen.push(Seen::Broken(Unreadable::Keys));
            return seen;
        }
        let Some(len) = announced(&words) else {
            seen.push(Seen::Request(words, None));
            continue;
        };
        if let Some(fault) = refused(words[1].len(), len, limits) {
            seen.push(Seen::Request(words, Some(fault)));
            let Some(rest) = stream.get(len + 2..) else { return seen };
            stream = rest;
            continue;
        }
        let Some(rest) = stream.get(len + 2..) else { return seen };
        let fault = (&stream[len..len + 2] != b"\r\n").then_some(Fault::BadChunk);
        if fault.is_none() {
            words.push(stream[..len].to_vec());
        }
        seen.push(Seen::Request(words, fault));
        stream = rest;
    }
}

/// Reads a binary request, and returns what follows it.
fn packet<'s>(stream: &'s [u8], limits: &Limits, seen: &mut Vec<Seen>) -> Option<&'s [u8]> {
    let header = stream.get(..24)?;
    let [key, extras, body] =
        [2..4, 4..5, 8..12].map(|at| header[at].iter().fold(0, |sum, it| sum << 8 | *it as usize));
    let has_only_key = key > 0 && body == extras + key;
    let is_allowed = match header[1] {
        0 | 4 | 9 | 12 | 13 | 20 => extras == 0 && has_only_key,
        1..=3 | 17..=19 => extras == 8 && key > 0,
        5 | 6 | 21 | 22 => extras == 20 && has_only_key,
        7 | 10 | 11 | 23 | 32 => body == 0,
        8 | 24 => body == 0 || body == 4 && extras == 4,
        14 | 15 | 25 | 26 | 33 | 34 => extras == 0 && key > 0,
        16 => body == key,
        28..=30 | 35 | 36 => extras == 4 && has_only_key,
        _ => true,
    };
    if !is_allowed || key > 250 || body < extras + key {
        seen.push(Seen::Broken(Unreadable::Packet(Header::of(Request::new(&[Arg::new(header)]))?)));
        return None;
    }
    let (ends, fault) = ([0, 24 + extras, 24 + extras + key, 24 + body], refused(key, body - extras - key, limits));
    let parts = ends.windows(2).take(if fault.is_some() { 2 } else { 3 });
    seen.push(Seen::Request(parts.map(|it| Some(stream.get(it[0]..it[1])?.to_vec())).collect::<Option<_>>()?, fault));
    stream.get(24 + body..)
}

fn too_long(line: &[u8], limits: &Limits) -> Option<Unreadable> {
    let names = ["get ", "gets ", "gat ", "gats "];
    let asks = names.iter().any(|name| line.starts_with(name.as_bytes()));
    let most = if asks { limits.request_bytes_max.max(2048) } else { 2048 };
    (line.len() > most).then_some(if asks { Unreadable::Keys } else { Unreadable::Line })
}

fn words(line: &[u8]) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> =
        line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).map(<[u8]>::to_vec).collect();
    if line.is_empty() || line[0] == b' ' {
        words.insert(0, Vec::new());
    }
    if let [name, key, flags @ ..] = &mut words[..]
        && matches!(&name[..], b"mg" | b"ms" | b"md" | b"ma" | b"me")
        && flags.iter().any(|flag| flag.starts_with(b"b"))
        && key.len() <= 250
    {
        *key = from_base64(key);
    }
    words
}

/// Nothing for a word that is not the encoding of a key.
fn from_base64(word: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits = word.iter().filter_map(|byte| DIGITS.iter().position(|digit| digit == byte));
    let bits = Vec::from_iter(digits.flat_map(|digit| (0..6).rev().map(move |at| (digit >> at) as u8 & 1)));
    let key =
        Vec::from_iter(bits.as_chunks::<8>().0.iter().map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | bit)));
    if encode_key(&key) == word { key } else { Vec::new() }
}

fn announced(words: &[Vec<u8>]) -> Option<usize> {
    let stores: [&[u8]; 6] = [b"set", b"add", b"replace", b"append", b"prepend", b"cas"];
    let size = if words[0] == b"ms" { words.get(2) } else { words.get(4).filter(|_| stores.contains(&&words[0][..])) }?;
    let is_number = !size.is_empty() && size.len() <= 10 && size.iter().all(u8::is_ascii_digit);
    let size: u64 = std::str::from_utf8(size).ok().filter(|_| is_number)?.parse().ok()?;
    usize::try_from(size).ok().filter(|_| size <= 2_147_483_645)
}

/// Why a value is rejected, assuming unlimited memory.
fn refused(key_bytes: usize, len: usize, limits: &Limits) -> Option<Fault> {
    if !limits.authenticated {
        return (len > 16 * 1024).then_some(Fault::AuthenticationTooLong);
    }
    if key_bytes + len + 59 > limits.item_bytes_max {
        return Some(Fault::TooLarge);
    }
    (len >= 16 * 1024 && len > limits.large_bytes_max).then_some(Fault::NoRoom)
}
