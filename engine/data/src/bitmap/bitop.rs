//! BITOP, which combines strings bitwise. Shorter strings are padded with zero bytes.

use bytes::Bytes;
use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, LONG_PASS_BYTES, Spec, category, flag};
use interface::{Call, CommandError, Dataset, Found, KEY_TOO_LONG, Text};
use item::{Fields, KEY_BYTES_MAX, Key};
use keyspace::{BYTES_PER_WORK, Change, Source, Stepper};
use l1::raw::vectorized;
use l1::{Put, Value};
use protocol::Reply;

/// An operation on the source strings X, Y1, Y2, ...
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    /// The complement of a single string.
    Not,
    /// Bits set in X but in no Y.
    Diff,
    /// Bits set in at least one Y but not in X.
    Diff1,
    /// Bits set in X and in at least one Y.
    AndOr,
    /// Bits set in exactly one string.
    One,
}

impl Operation {
    fn parse(name: &[u8]) -> Option<Operation> {
        let names: [(&[u8], Operation); 8] = [
            (b"and", Operation::And),
            (b"or", Operation::Or),
            (b"xor", Operation::Xor),
            (b"not", Operation::Not),
            (b"diff", Operation::Diff),
            (b"diff1", Operation::Diff1),
            (b"andor", Operation::AndOr),
            (b"one", Operation::One),
        ];
        names.iter().find(|(known, _)| name.eq_ignore_ascii_case(known)).map(|(_, operation)| *operation)
    }

    fn check_count(self, sources: usize) -> Result<(), CommandError> {
        let name = match self {
            Operation::Not if sources > 1 => {
                return Err(CommandError::text("ERR BITOP NOT must be called with a single source key."));
            }
            Operation::Diff if sources < 2 => "DIFF",
            Operation::Diff1 if sources < 2 => "DIFF1",
            Operation::AndOr if sources < 2 => "ANDOR",
            Operation::And | Operation::Or | Operation::Xor | Operation::One => return Ok(()),
            Operation::Not | Operation::Diff | Operation::Diff1 | Operation::AndOr => return Ok(()),
        };
        Err(CommandError::new(format!("ERR BITOP {name} must be called with at least two source keys.")))
    }
}

pub(crate) const BITOP: Spec = Spec {
    name: "bitop",
    arity: -4,
    syntax: "<operation: AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::BITMAP,
    keys: Keys { first: 2, last: -1, step: 1, access: ACCESS_READ, access_first: ACCESS_OVERWRITE, ..Keys::NONE },
    group: "bitmap",
    since: "2.6.0",
    summary: "Applies a bitwise operation to strings and stores the result.",
    complexity: "O(N) where N is the total length of the strings",
    may_be_long: Some(|_, bytes| bytes >= LONG_PASS_BYTES),
    ..Spec::PLAIN
};

pub(crate) fn bitop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let operation = Operation::parse(call.arg(1)).ok_or(CommandError::SYNTAX)?;
    let sources = call.args_from(3);
    operation.check_count(sources.len())?;
    if sources.iter().any(|key| key.bytes().len() > KEY_BYTES_MAX) {
        return Err(KEY_TOO_LONG);
    }
    let source = |dataset: &Dataset, index: usize| {
        let bytes = sources[index].bytes();
        Key { keyspace: call.keyspace, place: dataset.shards.place(bytes), bytes }
    };
    let mut length = 0;
    for index in 0..sources.len() {
        let key = source(dataset, index);
        length = length.max(dataset.read(&key).string_bytes()?.len());
    }
    let destination = call.key_at(2);
    if length == 0 {
        dataset.commit(Change::Remove { key: destination })?;
        reply.integer(0);
        return Ok(());
    }
    let string_of =
        |index| Ok(dataset.shards.peek(&source(dataset, index)).string()?.map_or(Source::Missing, Text::source));
    let strings = (0..sources.len()).map(string_of).collect::<Result<Vec<_>, CommandError>>()?;
    let read_bytes: usize = strings.iter().map(|string| string.bytes().len()).sum();
    let work = (length + read_bytes / READS_PER_COPY) / BYTES_PER_WORK;
    let result = dataset.steps(call).compute(&strings, work, move |strings, stepper| {
        combined(operation, strings.iter().map(|string| string.bytes()).collect(), length, stepper)
    })?;
    let value = Value::Large(Bytes::from(result));
    dataset.commit(Change::Put {
        key: destination,
        put: Put { value, fields: Fields { is_edited: true, ..Fields::STRING } },
    })?;
    reply.integer(length as i64);
    Ok(())
}

/// The result is computed in blocks of this size, so a block stays in the CPU cache while every source is applied.
const BLOCK_BYTES: usize = 16 * 1024;
/// Applying a source to a block is this many times as fast as writing the block to fresh pages.
const READS_PER_COPY: usize = 4;

/// Computes the result, which is as long as the longest source.
fn combined(operation: Operation, mut strings: Vec<&[u8]>, length: usize, stepper: &Stepper<'_>) -> Vec<u8> {
    // DIFF, DIFF1 and ANDOR treat the first source specially: they combine all others, then apply it at the end.
    let first = match operation {
        Operation::Diff | Operation::Diff1 | Operation::AndOr => strings.remove(0),
        Operation::And | Operation::Or | Operation::Xor | Operation::Not | Operation::One => &[],
    };
    // Past the end of the shortest string, AND yields only zeros.
    let computed_bytes = match operation {
        Operation::And => strings.iter().map(|bytes| bytes.len()).min().unwrap_or(0),
        Operation::Or | Operation::Xor | Operation::Not | Operation::One => length,
        Operation::Diff | Operation::Diff1 | Operation::AndOr => length,
    };
    let mut output = Vec::with_capacity(length);
    let mut repeated = Vec::new();
    while output.len() < computed_bytes {
        let start = output.len();
        let end = computed_bytes.min(start + BLOCK_BYTES);
        // An exhausted string contributes only zeros, which have no effect.
        strings.retain(|bytes| bytes.len() > start);
        stepper.visit(end - start);
        let parts = strings.iter().map(|bytes| &bytes[start..end.min(bytes.len())]);
        let mut parts = parts.inspect(|part| stepper.visit(part.len() / READS_PER_COPY));
        output.extend_from_slice(parts.next().unwrap_or_default());
        output.resize(end, 0);
        let mut block = Block { operation, output: &mut output[start..], repeated: &mut repeated };
        parts.for_each(|part| block.add(part));
        block.finish(&first[start.min(first.len())..end.min(first.len())]);
    }
    stepper.extend(&mut output, &[], length);
    output
}

/// One block of the result while it is being computed.
struct Block<'a> {
    operation: Operation,
    /// The combination of the sources applied so far.
    output: &'a mut [u8],
    /// Bits set in two or more sources. Only `Operation::One` uses it.
    repeated: &'a mut Vec<u8>,
}

impl Block<'_> {
    /// Applies the next source's bytes for this block.
    fn add(&mut self, bytes: &[u8]) {
        match self.operation {
            Operation::And => combine(self.output, bytes, |a, b| a & b),
            Operation::Xor => combine(self.output, bytes, |a, b| a ^ b),
            Operation::Or | Operation::Not | Operation::Diff | Operation::Diff1 | Operation::AndOr => {
                combine(self.output, bytes, |a, b| a | b);
            }
            Operation::One => {
                self.repeated.resize(self.output.len(), 0);
                for ((repeated, output), byte) in self.repeated.iter_mut().zip(&*self.output).zip(bytes) {
                    *repeated |= output & byte;
                }
                combine(self.output, bytes, |a, b| a | b);
            }
        }
    }

    /// Completes the block. `first` holds the first source's bytes, for the operations that apply that source last.
    fn finish(self, first: &[u8]) {
        match self.operation {
            Operation::And | Operation::Or | Operation::Xor => {}
            Operation::Not => self.output.iter_mut().for_each(|byte| *byte = !*byte),
            Operation::Diff => {
                combine(self.output, first, |others, first| first & !others);
                self.output[first.len()..].fill(0);
            }
            Operation::Diff1 => combine(self.output, first, |others, first| others & !first),
            Operation::AndOr => {
                combine(self.output, first, |others, first| others & first);
                self.output[first.len()..].fill(0);
            }
            Operation::One => {
                combine(self.output, self.repeated, |any, repeated| any & !repeated);
                self.repeated.clear();
            }
        }
    }
}

/// Applies `operation` bytewise. The compiler vectorizes this loop.
#[inline]
fn combine(output: &mut [u8], bytes: &[u8], operation: impl Fn(u8, u8) -> u8) {
    vectorized(
        #[inline(always)]
        move || {
            for (byte, other) in output.iter_mut().zip(bytes) {
                *byte = operation(*byte, *other);
            }
        },
    );
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rig::check;

    use super::*;

    #[test]
    fn strings_are_combined() {
        check(&[
            ("SET a abc", "+OK"),
            ("SET b aB", "+OK"),
            ("BITOP AND d a b", ":3"),
            ("GET d", "'aB\0'"),
            ("BITOP or d a none b", ":3"),
            ("GET d", "'abc'"),
            ("BITOP XOR d a b", ":3"),
            ("GET d", "'\0 c'"),
            ("BITOP AND d a none", ":3"),
            ("GET d", "'\0\0\0'"),
            ("BITOP DIFF d a b", ":3"),
            ("GET d", "'\0 c'"),
            ("BITOP DIFF1 d a b", ":3"),
            ("GET d", "'\0\0\0'"),
            ("BITOP ANDOR d a b none", ":3"),
            ("GET d", "'aB\0'"),
            ("BITOP ONE d a b a", ":3"),
            ("GET d", "'\0\0\0'"),
            ("BITOP ONE d a none b", ":3"),
            ("GET d", "'\0 c'"),
            ("BITOP XOR a a b EX", ":3"),
            ("GET a", "'\0 c'"),
        ]);
    }

    #[test]
    fn an_empty_result_removes_the_destination() {
        check(&[
            ("SET d v EX 10", "+OK"),
            ("SET s ''", "+OK"),
            ("BITOP NOT d s", ":0"),
            ("EXISTS d", ":0"),
            ("SET d v", "+OK"),
            ("BITOP AND d none none", ":0"),
            ("EXISTS d", ":0"),
            ("SET d v EX 10", "+OK"),
            ("SET s x", "+OK"),
            ("BITOP OR d s", ":1"),
            ("TTL d", ":-1"),
        ]);
    }

    #[test]
    fn invalid_operations_are_rejected() {
        check(&[
            ("BITOP FOO d a", "-ERR syntax error"),
            ("BITOP AND d", "-ERR wrong number of arguments for 'bitop' command"),
            ("BITOP NOT d a b", "-ERR BITOP NOT must be called with a single source key."),
            ("BITOP DIFF d a", "-ERR BITOP DIFF must be called with at least two source keys."),
            ("BITOP DIFF1 d a", "-ERR BITOP DIFF1 must be called with at least two source keys."),
            ("BITOP andor d a", "-ERR BITOP ANDOR must be called with at least two source keys."),
            ("BITOP ONE d a", ":0"),
            (&format!("BITOP AND d a {}", "k".repeat(16_385)), "-ERR key is longer than 16384 bytes"),
        ]);
    }

    /// Computes one bit of the result from the corresponding bit of each source.
    fn naive(operation: Operation, bits: &[bool]) -> bool {
        let (first, others) = (bits[0], bits[1..].contains(&true));
        match operation {
            Operation::And => !bits.contains(&false),
            Operation::Or => bits.contains(&true),
            Operation::Xor => bits.iter().fold(false, |a, b| a ^ b),
            Operation::Not => !first,
            Operation::Diff => first && !others,
            Operation::Diff1 => others && !first,
            Operation::AndOr => first && others,
            Operation::One => bits.iter().filter(|bit| **bit).count() == 1,
        }
    }

    /// Sources end before, at and after a block boundary.
    #[test]
    fn results_are_correct_across_block_boundaries() {
        let lengths = [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES, 3 * BLOCK_BYTES + 5];
        let string = |seed: usize, length: usize| -> Vec<u8> {
            (0..length).map(|index| (index.wrapping_mul(2_654_435_761) >> (seed * 5)) as u8).collect()
        };
        for operation in [
            Operation::And,
            Operation::Or,
            Operation::Xor,
            Operation::Diff,
            Operation::Diff1,
            Operation::AndOr,
            Operation::One,
        ] {
            for (a, b) in lengths.iter().flat_map(|a| lengths.map(|b| (*a, b))) {
                let strings = [string(0, a), string(1, b), string(2, BLOCK_BYTES / 2)];
                let length = strings.iter().map(Vec::len).max().expect("there are three strings");
                let found =
                    combined(operation, strings.iter().map(|bytes| &bytes[..]).collect(), length, &Stepper::at_once());
                assert_eq!(found.len(), length);
                for index in
                    (0..length).filter(|index| index % BLOCK_BYTES < 3 || index % BLOCK_BYTES > BLOCK_BYTES - 3)
                {
                    for mask in [0x80, 0x08, 0x01] {
                        let bit = |bytes: &[u8]| bytes.get(index).is_some_and(|byte| byte & mask != 0);
                        let bits: Vec<bool> = strings.iter().map(|bytes| bit(bytes)).collect();
                        assert_eq!(bit(&found), naive(operation, &bits), "{operation:?} of {a} and {b} at {index}");
                    }
                }
            }
        }
    }

    proptest! {
        #[test]
        fn every_bit_matches_the_reference(
            strings in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6),
        ) {
            for name in ["and", "or", "xor", "not", "diff", "diff1", "andor", "one"] {
                let operation = Operation::parse(name.as_bytes()).expect("a valid operation");
                let strings = if operation == Operation::Not { &strings[..1] } else { &strings[..] };
                let length = strings.iter().map(Vec::len).max().expect("at least one string");
                let sources = strings.iter().map(|bytes| &bytes[..]).collect();
                let found = combined(operation, sources, length, &Stepper::at_once());
                prop_assert_eq!(found.len(), length);
                for index in 0..length * 8 {
                    let bit = |bytes: &[u8]| bytes.get(index / 8).is_some_and(|byte| byte & 0x80 >> (index % 8) != 0);
                    let bits: Vec<bool> = strings.iter().map(|bytes| bit(bytes)).collect();
                    prop_assert_eq!(bit(&found), naive(operation, &bits), "{} of {:?}", name, bits);
                }
            }
        }
    }
}
