//! LCS, which finds the longest common subsequence of two strings.
//!
//! The algorithm is bit-parallel (H. Hyyrö, "Bit-Parallel LCS-length Computation Revisited", 2004). Each row of the
//! classic table is stored as one bit per column, which says whether the length increases there, and is computed from
//! the previous row with word additions. The rows suffice for backtracking, which breaks ties as Redis does and so
//! finds the same subsequence.
//!
//! The rows take 1/32 of the memory of Redis's table, and the match masks (`Masks`) at most as much again.
//! `proto-max-bulk-len` still limits the size that the full table would have, as in Redis.

use interface::spec::{ACCESS_READ, Keys, Spec, category, flag};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found, KEY_TOO_LONG, Text};
use item::{KEY_BYTES_MAX, Key};
use keyspace::{Source, Stepper};
use protocol::Reply;

#[derive(Default)]
struct Options {
    only_length: bool,
    with_matches: bool,
    with_match_lengths: bool,
    match_length_min: usize,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut rest = call.args_from(3).iter().map(|arg| arg.bytes());
        while let Some(option) = rest.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"idx" => options.with_matches = true,
                b"len" => options.only_length = true,
                b"withmatchlen" => options.with_match_lengths = true,
                b"minmatchlen" => {
                    let number =
                        number::parse(rest.next().ok_or(CommandError::SYNTAX)?).ok_or(CommandError::NOT_INTEGER)?;
                    options.match_length_min = usize::try_from(number).unwrap_or(0);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        if options.only_length && options.with_matches {
            const AMBIGUOUS: &str = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(CommandError::text(AMBIGUOUS));
        }
        Ok(options)
    }
}

/// The size of a cell in Redis's table, to which the memory limit applies.
const CELL_BYTES: u64 = 4;
/// Computing and storing this many cells is one unit of work.
const CELLS_PER_WORK: u64 = 256;

pub(crate) const LCS: Spec = Spec {
    name: "lcs",
    arity: -3,
    syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
    flags: flag::READONLY,
    categories: category::STRING,
    keys: Keys { first: 1, last: 2, step: 1, access: ACCESS_READ, ..Keys::NONE },
    group: "string",
    since: "7.0.0",
    summary: "Returns the longest common subsequence of two strings.",
    complexity: "O(N*M) where N and M are the lengths of the strings",
    ..Spec::PLAIN
};

pub(crate) fn lcs(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.arg(2).len() > KEY_BYTES_MAX {
        return Err(KEY_TOO_LONG);
    }
    let key_b = Key { keyspace: call.keyspace, place: dataset.shards.place(call.arg(2)), bytes: call.arg(2) };
    // Record an access to each key first, then borrow both values at once.
    dataset.read(&call.key());
    dataset.read(&key_b);
    let (Ok(a), Ok(b)) = (dataset.shards.peek(&call.key()).string(), dataset.shards.peek(&key_b).string()) else {
        return Err(CommandError::text("ERR The specified keys must contain string values"));
    };
    let (options, sources) = (Options::parse(call)?, [a, b].map(|text| text.map_or(Source::Missing, Text::source)));
    let [a, b] = sources.map(Source::bytes);
    let cells = (a.len() as u64 + 1).saturating_mul(b.len() as u64 + 1);
    if cells.saturating_mul(CELL_BYTES) > dataset.settings.proto_max_bulk_len {
        const TOO_LARGE: &str = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
        return Err(CommandError::text(TOO_LARGE));
    }
    // The rows have one bit per cell.
    let work = (cells / CELLS_PER_WORK) as usize + (a.len() + b.len()) / 4;
    reply_in_steps(reply, &sources, Cost { work, kept: work, ..Cost::default() }, move |sources, out| {
        let (a, b) = (sources[0].bytes(), sources[1].bytes());
        let rows = Rows::of(a, b, !options.only_length, out.stepper);
        if options.only_length {
            out.integer(rows.length() as i64);
        } else if options.with_matches {
            reply_matches(&rows.runs(a, b, out.stepper), &options, out);
        } else {
            let runs = rows.runs(a, b, out.stepper);
            out.bulk(&runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.length]).copied().collect::<Vec<u8>>());
        }
        Ok(())
    })
}

fn reply_matches(runs: &[Run], options: &Options, reply: &mut Reply<'_>) {
    let long_enough = || runs.iter().filter(|run| run.length >= options.match_length_min);
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(long_enough().count());
    for run in long_enough() {
        reply.array(if options.with_match_lengths { 3 } else { 2 });
        for first in [run.a, run.b] {
            reply.array(2);
            reply.integer(first as i64);
            reply.integer((first + run.length - 1) as i64);
        }
        if options.with_match_lengths {
            reply.integer(run.length as i64);
        }
    }
    reply.bulk(b"len");
    reply.integer(runs.iter().map(|run| run.length).sum::<usize>() as i64);
}

/// A substring common to both strings, at offset `a` in the first and `b` in the second.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    a: usize,
    b: usize,
    length: usize,
}

/// The table's rows, one per byte of `a`. Bit `j` of a row is 0 if the length increases at byte `j` of `b`.
struct Rows {
    words_per_row: usize,
    /// All rows, or only the last. There is at least one, for the empty prefix of `a`.
    words: Vec<u64>,
}

impl Rows {
    fn of(a: &[u8], b: &[u8], keep_all: bool, stepper: &Stepper<'_>) -> Rows {
        let words_per_row = b.len().div_ceil(64);
        let masks = Masks::of(a, b, words_per_row);
        let mut words = Vec::with_capacity(words_per_row * if keep_all { a.len() + 1 } else { 1 });
        // Bits past the end of `b` match nothing and so remain 1.
        words.resize(words_per_row, u64::MAX);
        for byte in a {
            stepper.spend(1 + b.len() / CELLS_PER_WORK as usize);
            let last = if keep_all {
                words.extend_from_within(words.len() - words_per_row..);
                words.len() - words_per_row
            } else {
                0
            };
            advance(&mut words[last..], masks.of_byte(*byte));
        }
        Rows { words_per_row, words }
    }

    /// The length of the longest common subsequence.
    fn length(&self) -> usize {
        let last = &self.words[self.words.len() - self.words_per_row..];
        last.iter().map(|word| word.count_zeros() as usize).sum()
    }

    /// Backtracks to find the common runs, last one first. Requires all rows.
    fn runs(&self, a: &[u8], b: &[u8], stepper: &Stepper<'_>) -> Vec<Run> {
        let grows = |i: usize, j: usize| self.words[i * self.words_per_row + (j - 1) / 64] >> ((j - 1) % 64) & 1 == 0;
        let mut runs: Vec<Run> = Vec::new();
        let (mut i, mut j) = (a.len(), b.len());
        while i > 0 && j > 0 {
            stepper.spend(1);
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                match runs.last_mut() {
                    Some(run) if (run.a, run.b) == (i + 1, j + 1) => *run = Run { a: i, b: j, length: run.length + 1 },
                    Some(_) | None => runs.push(Run { a: i, b: j, length: 1 }),
                }
            } else if grows(i, j) {
                // Dropping the last byte of `b` would shorten the subsequence, so drop the last byte of `a` instead.
                i -= 1;
            } else {
                j -= 1;
            }
        }
        runs
    }
}

/// Computes the next row in place, for a byte of `a` whose positions in `b` are the set bits of `mask`.
fn advance(row: &mut [u64], mask: &[u64]) {
    let mut carry = false;
    for (word, mask) in row.iter_mut().zip(mask) {
        let common = *word & mask;
        let (sum, over) = word.overflowing_add(common);
        let (sum, over_again) = sum.overflowing_add(u64::from(carry));
        carry = over || over_again;
        *word = sum | (*word & !mask);
    }
}

/// The positions in `b` of each distinct byte of `a`. Other bytes get no mask, so the masks are no larger than the
/// rows.
struct Masks {
    words: Vec<u64>,
    words_per_mask: usize,
    /// The index of each byte's mask.
    numbers: [u16; 256],
}

impl Masks {
    fn of(a: &[u8], b: &[u8], words_per_mask: usize) -> Masks {
        const NONE: u16 = u16::MAX;
        let (mut numbers, mut count) = ([NONE; 256], 0);
        for byte in a {
            let number = &mut numbers[usize::from(*byte)];
            if *number == NONE {
                *number = count;
                count += 1;
            }
        }
        let mut words = vec![0; usize::from(count) * words_per_mask];
        for (at, byte) in b.iter().enumerate() {
            let number = numbers[usize::from(*byte)];
            if number != NONE {
                words[usize::from(number) * words_per_mask + at / 64] |= 1 << (at % 64);
            }
        }
        Masks { words, words_per_mask, numbers }
    }

    /// The mask of a byte of `a`.
    fn of_byte(&self, byte: u8) -> &[u64] {
        let first = usize::from(self.numbers[usize::from(byte)]) * self.words_per_mask;
        &self.words[first..first + self.words_per_mask]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rig::check;

    use super::*;

    #[test]
    fn subsequences_are_found() {
        check(&[
            ("MSET a ohmytext b mynewtext", "+OK"),
            ("LCS a b", "'mytext'"),
            ("LCS a b LEN", ":6"),
            ("LCS a b IDX", "['matches' [[[:4 :7] [:5 :8]] [[:2 :3] [:0 :1]]] 'len' :6]"),
            ("LCS a b IDX MINMATCHLEN 4", "['matches' [[[:4 :7] [:5 :8]]] 'len' :6]"),
            ("LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN", "['matches' [[[:4 :7] [:5 :8] :4]] 'len' :6]"),
            (
                "LCS a b idx minmatchlen -1 withmatchlen",
                "['matches' [[[:4 :7] [:5 :8] :4] [[:2 :3] [:0 :1] :2]] 'len' :6]",
            ),
            ("LCS a none", "''"),
            ("LCS none b LEN", ":0"),
            ("LCS none none IDX", "['matches' [] 'len' :0]"),
            ("LCS a a", "'ohmytext'"),
            ("LCS a b WITHMATCHLEN", "'mytext'"),
            ("HELLO 3", "..."),
            ("LCS a b IDX", "{'matches' [[[:4 :7] [:5 :8]] [[:2 :3] [:0 :1]]] 'len' :6}"),
        ]);
    }

    #[test]
    fn other_types_are_rejected_before_the_options() {
        let wrong = "-ERR The specified keys must contain string values";
        check(&[("RPUSH list a", ":1"), ("LCS list none", wrong), ("LCS none list NOSUCH", wrong)]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        check(&[
            ("LCS a b FOO", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN x", "-ERR value is not an integer or out of range"),
            ("LCS a b LEN IDX", "-ERR If you want both the length and indexes, please just use IDX."),
            ("LCS a", "-ERR wrong number of arguments for 'lcs' command"),
            (&format!("LCS a {}", "k".repeat(16_385)), "-ERR key is longer than 16384 bytes"),
        ]);
    }

    #[test]
    fn a_table_larger_than_proto_max_bulk_len_is_rejected() {
        check(&[
            ("CONFIG SET proto-max-bulk-len 1048576", "+OK"),
            (&format!("SET a {}", "x".repeat(511)), "+OK"),
            (&format!("SET b {}", "x".repeat(511)), "+OK"),
            ("LCS a b LEN", ":511"),
            ("APPEND b x", ":512"),
            ("LCS a b LEN", "-ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"),
        ]);
    }

    /// Reference implementation: the classic table with Redis's backtracking.
    fn naive(a: &[u8], b: &[u8]) -> Vec<Run> {
        let mut table = vec![vec![0usize; b.len() + 1]; a.len() + 1];
        for i in 1..=a.len() {
            for j in 1..=b.len() {
                table[i][j] = match a[i - 1] == b[j - 1] {
                    true => table[i - 1][j - 1] + 1,
                    false => table[i - 1][j].max(table[i][j - 1]),
                };
            }
        }
        let (mut i, mut j, mut runs) = (a.len(), b.len(), Vec::<Run>::new());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                match runs.last_mut() {
                    Some(run) if (run.a, run.b) == (i, j) => *run = Run { a: i - 1, b: j - 1, length: run.length + 1 },
                    _ => runs.push(Run { a: i - 1, b: j - 1, length: 1 }),
                }
                (i, j) = (i - 1, j - 1);
            } else if table[i - 1][j] > table[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        runs
    }

    proptest! {
        #[test]
        fn bit_parallel_rows_match_the_reference(
            a in prop::collection::vec(0u8..4, 0..200),
            b in prop::collection::vec(0u8..5, 0..200),
        ) {
            let rows = Rows::of(&a, &b, true, &Stepper::at_once());
            let expected = naive(&a, &b);
            prop_assert_eq!(rows.length(), expected.iter().map(|run| run.length).sum::<usize>());
            prop_assert_eq!(Rows::of(&a, &b, false, &Stepper::at_once()).length(), rows.length());
            prop_assert_eq!(rows.runs(&a, &b, &Stepper::at_once()), expected);
        }
    }
}
