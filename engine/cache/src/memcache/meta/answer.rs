//! The line that answers a meta command: a code, and a word for each flag that asks for one.

use protocol::Reply;
use protocol::memcache::encode_key;

use super::Flags;

/// What flags may ask of an item.
#[derive(Clone, Copy, Default)]
pub(super) struct Facts {
    /// The letters that this command answers.
    pub letters: &'static [u8],
    pub cas: u64,
    pub client_flags: u32,
    pub value_bytes: usize,
    /// Before the flag T has changed it.
    pub expires_at_ms: Option<u64>,
    pub was_used: bool,
    pub idle_s: u64,
}

/// A line that tells nothing of an item.
pub(super) fn bare(code: &[u8], flags: &Flags<'_>, reply: &mut Reply<'_>) {
    begin(code, flags, Facts::default(), reply);
    reply.memcache_line(b"");
}

/// A line without its end.
pub(super) fn begin(code: &[u8], flags: &Flags<'_>, mut facts: Facts, reply: &mut Reply<'_>) {
    let mut digits = itoa::Buffer::new();
    reply.raw(code);
    let mut word = |head: &[u8], tail: &[u8]| [b" ", head, tail].iter().for_each(|part| reply.raw(part));
    if code == b"VA" {
        word(b"", digits.format(facts.value_bytes).as_bytes());
    }
    for flag in flags.words.iter().map(|flag| flag.bytes()) {
        match flag {
            [b'O', ..] => word(flag, b""),
            [b'k', ..] if flags.has(b'b') => word(b"k", &[&encode_key(flags.key.bytes)[..], b" b"].concat()),
            [b'k', ..] => word(b"k", flags.key.bytes),
            [b'T', ..] => facts.expires_at_ms = flags.deadline_ms(b'T').flatten(),
            [letter, ..] if facts.letters.contains(letter) => {
                let number = match letter {
                    b'c' => digits.format(facts.cas),
                    b'f' => digits.format(facts.client_flags),
                    b's' => digits.format(facts.value_bytes),
                    b'h' => digits.format(u8::from(facts.was_used)),
                    b'l' => digits.format(facts.idle_s),
                    _ => digits.format(ttl_s(facts.expires_at_ms, flags.now_ms)),
                };
                word(&[*letter], number.as_bytes());
            }
            _ => {}
        }
    }
}

/// Seconds that have begun count; -1 is for ever.
pub(super) fn ttl_s(expires_at_ms: Option<u64>, now_ms: u64) -> i64 {
    expires_at_ms.map_or(-1, |at_ms| at_ms.saturating_sub(now_ms).div_ceil(1000) as i64)
}
