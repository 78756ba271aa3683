//! Bitmap commands: SETBIT, GETBIT, BITCOUNT and BITPOS. Bit 0 is the most significant bit of the first byte.

pub(crate) mod bitfield;
pub(crate) mod bitop;

use interface::spec::{ACCESS_MODIFY, ACCESS_READ, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found, Text};
use keyspace::{EventNames, STEP_BYTES, Source, Stepper};
use l1::raw::vectorized;
use protocol::Reply;

use crate::string::range::{clamp_ordered_range, clamp_range};
use crate::string::{SCANNED_AT_ONCE_BYTES_MAX, edit, scan_work};

pub(crate) const SETBIT: Spec = Spec {
    name: "setbit",
    arity: 4,
    syntax: "key offset value/integer",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::BITMAP,
    keys: Keys::one(ACCESS_MODIFY),
    events: EventNames::stored("setbit"),
    group: "bitmap",
    since: "2.2.0",
    summary: "Sets or clears the bit at an offset and returns its previous value.",
    may_be_long: Some(|request, bytes| {
        number::parse(request.arg(2)).is_some_and(|at| edit::may_extend_long(at as usize / 8, bytes))
    }),
    ..Spec::PLAIN
};

pub(crate) fn setbit(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const INVALID_BIT: CommandError = CommandError::text("ERR bit is not an integer or out of range");
    let offset = bit_offset(dataset, call.arg(2), None)?;
    let bit = number::parse(call.arg(3)).filter(|bit| (0..=1).contains(bit)).ok_or(INVALID_BIT)?;
    let key = call.key();
    let (at, mask) = ((offset / 8) as usize, 0x80 >> (offset % 8));
    let old = dataset.shards.get(&key).string_bytes()?.get(at).copied();
    let byte = old.unwrap_or(0);
    let new = if bit == 1 { byte | mask } else { byte & !mask };
    if old != Some(new) {
        edit::write_in_steps(dataset, call, at, &[new])?;
    } else {
        edit::mark(dataset, &key)?;
    }
    reply.integer(i64::from(byte & mask != 0));
    Ok(())
}

pub(crate) const GETBIT: Spec = Spec {
    name: "getbit",
    arity: 3,
    syntax: "key offset",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_READ),
    summary: "Returns the bit at an offset.",
    may_be_long: None,
    ..SETBIT
};

pub(crate) fn getbit(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let offset = bit_offset(dataset, call.arg(2), None)?;
    let byte = dataset.read(&call.key()).string_bytes()?.get((offset / 8) as usize).copied();
    reply.integer(i64::from(byte.unwrap_or(0) & 0x80 >> (offset % 8) != 0));
    Ok(())
}

pub(crate) const BITCOUNT: Spec = Spec {
    name: "bitcount",
    arity: -2,
    syntax: "key [range: start [end-unit-block: end [unit: BYTE | BIT]]]",
    flags: flag::READONLY,
    keys: Keys::one(ACCESS_READ),
    since: "2.6.0",
    summary: "Returns the number of set bits in a string or a range of it.",
    complexity: "O(N) where N is the number of bytes examined",
    may_be_long: Some(|_, bytes| bytes >= SCANNED_AT_ONCE_BYTES_MAX),
    ..SETBIT
};

pub(crate) fn bitcount(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let range = Range::parse(call, 2)?;
    let steps = dataset.steps(call);
    let value = dataset.read(&call.key()).string()?.map_or(Source::Missing, Text::source);
    let Some((first, last)) = range.bits_of(value.bytes(), clamp_ordered_range) else {
        reply.integer(0);
        return Ok(());
    };
    let total = steps.compute(&[value], scan_work((last - first) as usize / 8), move |sources, stepper| {
        in_steps(first, last, stepper).map(|(first, last)| count(sources[0].bytes(), first, last)).sum::<u64>()
    })?;
    reply.integer(total as i64);
    Ok(())
}

pub(crate) const BITPOS: Spec = Spec {
    name: "bitpos",
    arity: -3,
    syntax: "key bit [range: start [end-unit-block: end [unit: BYTE | BIT]]]",
    since: "2.8.7",
    summary: "Returns the position of the first set or clear bit.",
    ..BITCOUNT
};

pub(crate) fn bitpos(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let bit = match number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::text("ERR The bit argument must be 1 or 0.")),
    };
    let range = Range::parse(call, 3)?;
    const NOT_FOUND: i64 = -1;
    let steps = dataset.steps(call);
    let Some(text) = dataset.read(&call.key()).string()? else {
        // A missing key behaves as an infinite run of zeros.
        reply.integer(if bit { NOT_FOUND } else { 0 });
        return Ok(());
    };
    let Some((first, last)) = range.bits_of(text.bytes, clamp_range) else {
        reply.integer(NOT_FOUND);
        return Ok(());
    };
    // The bit is usually near the start.
    let nearby_last = last.min(first + 8 * STEP_BYTES as u64);
    let mut found = position(text.bytes, bit, first, nearby_last);
    if found.is_none() && nearby_last < last {
        found = steps.compute(&[text.source()], scan_work((last - first) as usize / 8), move |sources, stepper| {
            in_steps(nearby_last, last, stepper)
                .find_map(|(first, last)| position(sources[0].bytes(), bit, first, last))
        })?;
    }
    reply.integer(match found {
        Some(position) => position as i64,
        // The string is implicitly padded with zeros unless the client gave an end.
        None if !bit && range.end.is_none() => text.bytes.len() as i64 * 8,
        None => NOT_FOUND,
    });
    Ok(())
}

/// Splits the bits `first..=last` into such ranges, and pauses between them.
fn in_steps(first: u64, last: u64, stepper: &Stepper<'_>) -> impl Iterator<Item = (u64, u64)> {
    /// Scanning is several times as fast as copying.
    const STEP_BITS: u64 = 4 * 8 * STEP_BYTES as u64;
    (first..=last).step_by(STEP_BITS as usize).map(move |start| {
        if start > first {
            item::work::count_bytes(STEP_BITS as usize / 8);
            stepper.pause();
        }
        (start, last.min(start + STEP_BITS - 1))
    })
}

/// Parses a bit offset, which must be within the maximum string length. Given a `width`, `#n` means `n * width`.
pub(crate) fn bit_offset(dataset: &Dataset, text: &[u8], width: Option<u32>) -> Result<u64, CommandError> {
    const INVALID_OFFSET: CommandError = CommandError::text("ERR bit offset is not an integer or out of range");
    let (digits, unit) = match (text, width) {
        ([b'#', digits @ ..], Some(width)) => (digits, i64::from(width)),
        (digits, _) => (digits, 1),
    };
    let offset = number::parse(digits).and_then(|number| number.checked_mul(unit)).ok_or(INVALID_OFFSET)?;
    let offset = u64::try_from(offset).map_err(|_| INVALID_OFFSET)?;
    if offset / 8 < dataset.string_bytes_max() as u64 { Ok(offset) } else { Err(INVALID_OFFSET) }
}

/// The range argument of BITCOUNT and BITPOS.
struct Range {
    start: i64,
    /// `None` means the last byte.
    end: Option<i64>,
    /// Whether `start` and `end` index bits instead of bytes.
    in_bits: bool,
}

impl Range {
    /// Parses `[start [end [BYTE | BIT]]]`, starting at argument `from`.
    fn parse(call: &Call<'_>, from: usize) -> Result<Range, CommandError> {
        let number = |text: &[u8]| number::parse(text).ok_or(CommandError::NOT_INTEGER);
        let args = call.args_from(from);
        let start = args.first().filter(|_| args.len() <= 3).map_or(Ok(0), |arg| number(arg.bytes()))?;
        let in_bits = match args {
            [] | [_] | [_, _] => false,
            [_, _, unit] if unit.bytes().eq_ignore_ascii_case(b"bit") => true,
            [_, _, unit] if unit.bytes().eq_ignore_ascii_case(b"byte") => false,
            _ => return Err(CommandError::SYNTAX),
        };
        let end = args.get(1).map(|arg| number(arg.bytes())).transpose()?;
        Ok(Range { start, end, in_bits })
    }

    /// Returns the first and last bit of the range in `bytes`, as clamped by `within`, or `None` if it is empty.
    fn bits_of(&self, bytes: &[u8], within: fn(i64, i64, u64) -> Option<(u64, u64)>) -> Option<(u64, u64)> {
        let length = bytes.len() as u64;
        if self.in_bits {
            return within(self.start, self.end?, length * 8);
        }
        let (first, last) = within(self.start, self.end.unwrap_or(length as i64 - 1), length)?;
        Some((first * 8, last * 8 + 7))
    }
}

/// Counts the set bits in `first..=last`.
fn count(bytes: &[u8], first: u64, last: u64) -> u64 {
    let bytes = &bytes[(first / 8) as usize..=(last / 8) as usize];
    let (words, rest) = bytes.as_chunks();
    let in_words = vectorized(
        #[inline(always)]
        || count_in_words(words),
    );
    let in_rest: u64 = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    let before = bytes[0] & !(0xff >> (first % 8));
    let after = bytes[bytes.len() - 1] & (0x7f >> (last % 8));
    in_words + in_rest - u64::from(before.count_ones() + after.count_ones())
}

#[inline(always)]
fn count_in_words(words: &[[u8; 8]]) -> u64 {
    let mut total = 0;
    for word in words {
        total += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    total
}

/// Finds the first bit in `first..=last` that equals `bit`.
fn position(bytes: &[u8], bit: bool, first: u64, last: u64) -> Option<u64> {
    // Inverting the bytes turns a search for 0 into a search for 1.
    let flip = if bit { 0 } else { 0xff };
    let (at, end) = ((first / 8) as usize, (last / 8) as usize);
    let head = (bytes[at] ^ flip) & 0xff >> (first % 8);
    let found = if head != 0 {
        at as u64 * 8 + u64::from(head.leading_zeros())
    } else {
        let tail = &bytes[at + 1..=end];
        let skipped = vectorized(
            #[inline(always)]
            || skip_blocks_of(flip, tail),
        );
        let byte = skipped + tail[skipped..].iter().position(|byte| *byte != flip)?;
        (at + 1 + byte) as u64 * 8 + u64::from((tail[byte] ^ flip).leading_zeros())
    };
    if found > last { None } else { Some(found) }
}

/// The length of the leading blocks that consist only of `byte`.
#[inline(always)]
fn skip_blocks_of(byte: u8, bytes: &[u8]) -> usize {
    const BLOCK_BYTES: usize = 128;
    let mut skipped = 0;
    for block in bytes.as_chunks::<BLOCK_BYTES>().0 {
        let mut differences = 0;
        for other in block {
            differences |= other ^ byte;
        }
        if differences != 0 {
            break;
        }
        skipped += BLOCK_BYTES;
    }
    skipped
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rig::{Rig, check};

    use super::*;

    #[test]
    fn bits_are_written_and_read() {
        check(&[
            ("SETBIT k 1 1", ":0"),
            ("GET k", "'@'"),
            ("SETBIT k 2 1", ":0"),
            ("GET k", "'`'"),
            ("SETBIT k 1 0", ":1"),
            ("GET k", "' '"),
            ("SETBIT k 20 0", ":0"),
            ("STRLEN k", ":3"),
            ("SETBIT k 2 1", ":1"),
            ("GETBIT k 2", ":1"),
            ("GETBIT k 3", ":0"),
            ("GETBIT k 100000", ":0"),
            ("GETBIT none 0", ":0"),
            ("EXISTS none", ":0"),
            ("SETBIT new 0 0", ":0"),
            ("STRLEN new", ":1"),
            ("SET n 1", "+OK"),
            ("SETBIT n 6 1", ":0"),
            ("GET n", "'3'"),
        ]);
    }

    #[test]
    fn invalid_offsets_and_bits_are_rejected() {
        let (offset, bit) =
            ("-ERR bit offset is not an integer or out of range", "-ERR bit is not an integer or out of range");
        check(&[
            ("SETBIT k 4294967296 1", offset),
            ("SETBIT k -1 1", offset),
            ("SETBIT k x 1", offset),
            ("SETBIT k #1 1", offset),
            ("GETBIT k -1", offset),
            ("GETBIT k 4294967296", offset),
            ("GETBIT k 4294967295", ":0"),
            ("SETBIT k 0 -1", bit),
            ("SETBIT k 0 2", bit),
            ("SETBIT k 0 10", bit),
            ("SETBIT k 0 x", bit),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn bits_are_counted_in_ranges() {
        check(&[
            ("BITCOUNT none", ":0"),
            ("BITCOUNT none 0 1000 BIT", ":0"),
            ("SET k foobar", "+OK"),
            ("BITCOUNT k", ":26"),
            ("BITCOUNT k 0 0", ":4"),
            ("BITCOUNT k 1 1 BYTE", ":6"),
            ("BITCOUNT k 5 30 bit", ":17"),
            ("BITCOUNT k 1", ":22"),
            ("BITCOUNT k -1000", ":26"),
            ("BITCOUNT k 1000", ":0"),
            ("BITCOUNT k -2 1", ":0"),
            ("BITCOUNT k -6 -7", ":0"),
            ("BITCOUNT k 0 4294967296", ":26"),
            ("SET k __PPxxxxxxxxxxxxxxxxRR__", "+OK"),
            ("BITCOUNT k 2 -3", ":74"),
            ("BITCOUNT k a b", "-ERR value is not an integer or out of range"),
            ("BITCOUNT none a b", "-ERR value is not an integer or out of range"),
            ("BITCOUNT k 0 1 hello", "-ERR syntax error"),
            ("BITCOUNT k 0 1 hello hello2", "-ERR syntax error"),
            ("BITCOUNT none 0 1 hello", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn the_first_bit_is_found() {
        check(&[
            ("BITPOS none 0", ":0"),
            ("BITPOS none 1", ":-1"),
            ("BITPOS none 0 0 -1 bit", ":0"),
            ("SET k ''", "+OK"),
            ("BITPOS k 0", ":-1"),
            ("BITPOS k 1", ":-1"),
            ("SET k '\0\0\0'", "+OK"),
            ("BITPOS k 1", ":-1"),
            ("SETBIT k 12 1", ":0"),
            ("BITPOS k 1", ":12"),
            ("BITPOS k 1 1", ":12"),
            ("BITPOS k 1 2", ":-1"),
            ("BITPOS k 1 0 11 BIT", ":-1"),
            ("BITPOS k 1 12 12 BIT", ":12"),
            ("BITPOS k 0 12 12 BIT", ":-1"),
            ("BITOP NOT k k", ":3"),
            ("SETBIT k 12 1", ":0"),
            ("BITPOS k 0", ":24"),
            ("BITPOS k 0 1", ":24"),
            ("BITPOS k 0 0 -1", ":-1"),
            ("BITPOS k 0 0 -1 BIT", ":-1"),
            ("BITPOS k 2", "-ERR The bit argument must be 1 or 0."),
            ("BITPOS k x", "-ERR value is not an integer or out of range"),
            ("BITPOS k 0 a b", "-ERR value is not an integer or out of range"),
            ("BITPOS k 0 0 1 hello", "-ERR syntax error"),
            ("BITPOS none 0 0 1 hello hello2", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_single_bit_is_found_and_counted_anywhere_in_a_long_string() {
        const BITS: u64 = 8 * 600;
        for (bit, at) in (0..BITS).step_by(7).flat_map(|at| [(false, at), (true, at)]) {
            let mut bytes = vec![if bit { 0 } else { 0xff }; BITS as usize / 8];
            bytes[at as usize / 8] ^= 0x80 >> (at % 8);
            assert_eq!(position(&bytes, bit, 0, BITS - 1), Some(at));
            assert_eq!(count(&bytes, 0, BITS - 1), if bit { 1 } else { BITS - 1 });
        }
    }

    #[test]
    fn setbit_does_not_copy_a_large_string() {
        let mut rig = Rig::new();
        rig.check(&[("SETBIT k 8000000 1", ":0")]);
        let address = |rig: &mut Rig| rig.splices("GET k")[0].as_ptr();
        let before = address(&mut rig);
        rig.check(&[
            ("SETBIT k 77 1", ":0"),
            ("SETBIT k 77 1", ":1"),
            ("BITCOUNT k", ":2"),
            ("BITPOS k 1 10", ":8000000"),
        ]);
        assert_eq!(address(&mut rig), before);
    }

    fn bit_at(bytes: &[u8], index: u64) -> bool {
        bytes[(index / 8) as usize] & 0x80 >> (index % 8) != 0
    }

    /// Generates a string with long runs of equal bytes, and a range in it.
    fn string_and_range() -> impl Strategy<Value = (Vec<u8>, u64, u64)> {
        let byte = prop_oneof![4 => Just(0u8), 4 => Just(0xff), 1 => any::<u8>()];
        let runs = prop::collection::vec((byte, 1usize..30), 1..4);
        let string = runs.prop_map(|runs| runs.into_iter().flat_map(|(byte, n)| vec![byte; n]).collect::<Vec<u8>>());
        (string, any::<prop::sample::Index>(), any::<prop::sample::Index>()).prop_map(|(bytes, a, b)| {
            let (a, b) = (a.index(bytes.len() * 8) as u64, b.index(bytes.len() * 8) as u64);
            (bytes, a.min(b), a.max(b))
        })
    }

    proptest! {
        #[test]
        fn bitcount_and_bitpos_match_the_reference((bytes, first, last) in string_and_range()) {
            prop_assert_eq!(count(&bytes, first, last), (first..=last).filter(|i| bit_at(&bytes, *i)).count() as u64);
            for bit in [false, true] {
                let walked = (first..=last).find(|i| bit_at(&bytes, *i) == bit);
                prop_assert_eq!(position(&bytes, bit, first, last), walked);
            }
        }

        #[test]
        fn setbit_matches_the_reference(bits in prop::collection::vec((0usize..300_000, 0u8..2), 1..60)) {
            let (mut rig, mut model) = (Rig::new(), Vec::new());
            for (offset, bit) in bits {
                let (at, mask) = (offset / 8, 0x80u8 >> (offset % 8));
                model.resize(model.len().max(at + 1), 0u8);
                let old = u8::from(model[at] & mask != 0);
                model[at] = if bit == 1 { model[at] | mask } else { model[at] & !mask };
                prop_assert_eq!(rig.run(&format!("SETBIT k {offset} {bit}")), format!(":{old}"));
                prop_assert_eq!(rig.run(&format!("GETBIT k {offset}")), format!(":{bit}"));
            }
            let ones: u32 = model.iter().map(|byte| byte.count_ones()).sum();
            prop_assert_eq!(rig.run("BITCOUNT k"), format!(":{ones}"));
            prop_assert_eq!(rig.run("STRLEN k"), format!(":{}", model.len()));
        }
    }
}
