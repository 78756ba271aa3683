//! BITFIELD and BITFIELD_RO, which access integers of 1 to 64 bits at any bit offset of a string.
//!
//! Invariants
//! - All operations are parsed, and the string is grown to the highest bit written, before the first one runs. A
//!   rejected command therefore changes nothing.
//! - Bits past the end of the string read as zero.

use interface::spec::{ACCESS_READ, ACCESS_VARIABLE, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found};
use item::Key;
use keyspace::EventNames;
use protocol::{Arg, Reply};

use crate::bitmap::bit_offset;
use crate::string::edit;

/// The position and encoding of an integer.
#[derive(Clone, Copy, Debug)]
struct Field {
    /// Offset of the first bit.
    offset: u64,
    is_signed: bool,
    /// 1 to 64 bits if signed, 1 to 63 if unsigned.
    width: u32,
}

/// How to handle a value that does not fit in its field.
#[derive(Clone, Copy, Debug)]
enum Overflow {
    Wrap,
    Saturate,
    /// Write nothing and reply with null.
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

/// Incremental parser of a request's operations. It runs twice: to validate them, then to execute them.
#[derive(Clone)]
struct Operations<'a> {
    rest: &'a [Arg<'a>],
    overflow: Overflow,
}

impl Operations<'_> {
    fn next(&mut self, dataset: &Dataset) -> Result<Option<(Field, Action)>, CommandError> {
        loop {
            let [name, args @ ..] = self.rest else { return Ok(None) };
            let is = |word: &[u8]| name.bytes().eq_ignore_ascii_case(word);
            match args {
                [kind, offset, rest @ ..] if is(b"get") => {
                    self.rest = rest;
                    return Ok(Some((Field::parse(dataset, kind.bytes(), offset.bytes())?, Action::Get)));
                }
                [kind, offset, number, rest @ ..] if is(b"set") || is(b"incrby") => {
                    self.rest = rest;
                    let field = Field::parse(dataset, kind.bytes(), offset.bytes())?;
                    let number = number::parse(number.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                    let action = if is(b"set") { Action::Set } else { Action::Add };
                    return Ok(Some((field, action(number, self.overflow))));
                }
                [name, rest @ ..] if is(b"overflow") => {
                    self.rest = rest;
                    self.overflow = Overflow::parse(name.bytes())?;
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
    }
}

impl Overflow {
    fn parse(name: &[u8]) -> Result<Overflow, CommandError> {
        let is = |word: &[u8]| name.eq_ignore_ascii_case(word);
        match () {
            () if is(b"wrap") => Ok(Overflow::Wrap),
            () if is(b"sat") => Ok(Overflow::Saturate),
            () if is(b"fail") => Ok(Overflow::Fail),
            () => Err(CommandError::text("ERR Invalid OVERFLOW type specified")),
        }
    }
}

/// The most bytes that a 64-bit field can span.
const WINDOW_BYTES: usize = 9;
const WINDOW_BITS: u32 = 8 * WINDOW_BYTES as u32;

impl Field {
    fn parse(dataset: &Dataset, kind: &[u8], offset: &[u8]) -> Result<Field, CommandError> {
        const INVALID_TYPE: CommandError = CommandError::text(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        );
        let (is_signed, width_max, digits) = match kind {
            [b'i', digits @ ..] => (true, 64, digits),
            [b'u', digits @ ..] => (false, 63, digits),
            _ => return Err(INVALID_TYPE),
        };
        let width = number::parse(digits).filter(|width| (1..=width_max).contains(width)).ok_or(INVALID_TYPE)? as u32;
        Ok(Field { offset: bit_offset(dataset, offset, Some(width))?, is_signed, width })
    }

    fn first_byte(self) -> usize {
        (self.offset / 8) as usize
    }

    fn last_byte(self) -> usize {
        ((self.offset + u64::from(self.width) - 1) / 8) as usize
    }

    /// Returns the bytes that contain the field, as one big-endian number.
    fn window(self, bytes: &[u8]) -> u128 {
        let mut window = [0; 16];
        let around = bytes.get(self.first_byte()..).unwrap_or_default();
        let around = &around[..around.len().min(WINDOW_BYTES)];
        window[16 - WINDOW_BYTES..][..around.len()].copy_from_slice(around);
        u128::from_be_bytes(window)
    }

    /// The number of bits after the field in the number that `window` returns.
    fn shift(self) -> u32 {
        WINDOW_BITS - (self.offset % 8) as u32 - self.width
    }

    fn mask(self) -> u128 {
        (1 << self.width) - 1
    }

    fn read(self, bytes: &[u8]) -> i64 {
        self.decode(self.window(bytes) >> self.shift() & self.mask())
    }

    /// Converts the field's bits to an integer, sign-extending if needed.
    fn decode(self, bits: u128) -> i64 {
        let unused = i64::BITS - self.width;
        if self.is_signed { (bits as i64) << unused >> unused } else { bits as i64 }
    }

    /// The minimum and maximum values of the field.
    fn bounds(self) -> (i128, i128) {
        match self.is_signed {
            true => (-(1 << (self.width - 1)), (1 << (self.width - 1)) - 1),
            false => (0, (1 << self.width) - 1),
        }
    }

    /// Applies the overflow policy to `number`. Returns `None` if it overflows under `Overflow::Fail`.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (min_value, max_value) = self.bounds();
        if (min_value..=max_value).contains(&number) {
            return Some(number as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.decode(number as u128 & self.mask())),
            Overflow::Saturate => Some(number.clamp(min_value, max_value) as i64),
            Overflow::Fail => None,
        }
    }
}

pub(crate) const BITFIELD: Spec = Spec {
    name: "bitfield",
    arity: -2,
    syntax: "key [operation: get-block: GET encoding offset \
             | write: [overflow-block: OVERFLOW <WRAP | SAT | FAIL>] \
             <write-operation: set-block: SET encoding offset value/integer \
             | incrby-block: INCRBY encoding offset increment>] ...",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::BITMAP,
    keys: Keys::one(ACCESS_VARIABLE),
    events: EventNames::stored("setbit"),
    group: "bitmap",
    since: "3.2.0",
    summary: "Gets, sets and increments integer fields of arbitrary width in a string.",
    complexity: "O(1) per operation",
    ..Spec::PLAIN
};

pub(crate) const BITFIELD_RO: Spec = Spec {
    name: "bitfield_ro",
    syntax: "key [get-block: GET encoding offset [GET encoding offset ...]]",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_READ),
    since: "6.0.0",
    summary: "Returns integer fields of arbitrary width from a string.",
    ..BITFIELD
};

pub(crate) fn bitfield(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let operations = Operations { rest: call.args_from(2), overflow: Overflow::Wrap };
    let (mut count, mut last_byte) = (0, None);
    let mut checked = operations.clone();
    while let Some((field, action)) = checked.next(dataset)? {
        count += 1;
        match action {
            Action::Get => {}
            Action::Set(..) | Action::Add(..) => last_byte = last_byte.max(Some(field.last_byte())),
        }
    }
    if let Some(last_byte) = last_byte {
        if call.command.spec().flags & flag::WRITE == 0 {
            return Err(CommandError::text("ERR BITFIELD_RO only supports the GET subcommand"));
        }
        let length = dataset.shards.get(&key).string_bytes()?.len();
        if last_byte >= length {
            edit::write_in_steps(dataset, call, last_byte, &[0])?;
        } else {
            edit::mark(dataset, &key)?;
        }
    } else {
        // The command counts as one access, and one hit or miss, regardless of the number of fields.
        dataset.read(&key).string()?;
    }
    reply.array(count);
    let mut operations = operations;
    while let Some((field, action)) = operations.next(dataset)? {
        match run(dataset, &key, field, action)? {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
    Ok(())
}

/// Executes one operation and returns the value to reply with.
fn run(dataset: &mut Dataset, key: &Key<'_>, field: Field, action: Action) -> Result<Option<i64>, CommandError> {
    let bytes = dataset.shards.peek(key).string_bytes()?;
    let old = field.read(bytes);
    let (new, result) = match action {
        Action::Get => return Ok(Some(old)),
        Action::Set(number, overflow) => {
            // Like Redis, reinterpret a negative value as unsigned for an unsigned field.
            let number = if field.is_signed { i128::from(number) } else { i128::from(number as u64) };
            (field.fit(number, overflow), old)
        }
        Action::Add(number, overflow) => {
            let new = field.fit(i128::from(old) + i128::from(number), overflow);
            (new, new.unwrap_or_default())
        }
    };
    let Some(new) = new else { return Ok(None) };
    if new != old {
        let cleared = field.window(bytes) & !(field.mask() << field.shift());
        let window = cleared | (new as u128 & field.mask()) << field.shift();
        let touched = field.last_byte() - field.first_byte() + 1;
        edit::write_at(dataset, key, field.first_byte(), &window.to_be_bytes()[16 - WINDOW_BYTES..][..touched])?;
    }
    Ok(Some(result))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rig::{Rig, check};

    #[test]
    fn an_increment_that_changes_nothing_does_not_abort_a_transaction() {
        check(&[
            ("BITFIELD k SET i8 0 5", "[:0]"),
            ("WATCH k", "+OK"),
            ("BITFIELD k INCRBY i8 0 256", "[:5]"),
            ("MULTI", "+OK"),
            ("EXEC", "[]"),
        ]);
    }

    #[test]
    fn fields_are_written_and_read() {
        check(
            &[
                ("BITFIELD k", "[]"),
                ("BITFIELD k GET u8 0", "[:0]"),
                ("EXISTS k", ":0"),
                ("BITFIELD k SET i8 0 -100", "[:0]"),
                ("BITFIELD k SET i8 0 101", "[:-100]"),
                ("BITFIELD k GET i8 0", "[:101]"),
                ("DEL k", ":1"),
                ("BITFIELD k SET i8 0 255 SET i8 0 100 GET i8 0", "[:0 :-1 :100]"),
                ("BITFIELD k SET u8 0 255 INCRBY u8 0 100 GET u8 0", "[:100 :99 :99]"),
                ("BITFIELD k SET u8 #0 65 SET u8 #1 66 SET u8 #2 67", "[:99 :0 :0]"),
                ("GET k", "'ABC'"),
                (
                    "BITFIELD k SET i64 3 -1 GET i64 3 GET u63 4 GET u3 0 GET i64 1000",
                    "[:... :-1 :9223372036854775807 :2 :0]",
                ),
            ]
            .map(|(command, expected)| (command, if expected.contains("...") { "..." } else { expected })),
        );
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        check(&[
            ("BITFIELD k SET u8 0 100", "[:0]"),
            ("BITFIELD k OVERFLOW WRAP INCRBY u8 0 257", "[:101]"),
            ("BITFIELD k INCRBY u8 0 255", "[:100]"),
            ("BITFIELD k OVERFLOW SAT INCRBY u8 0 257", "[:255]"),
            ("BITFIELD k OVERFLOW SAT INCRBY u8 0 -256", "[:0]"),
            ("BITFIELD k SET i8 0 100 OVERFLOW SAT INCRBY i8 0 257 INCRBY i8 0 -256", "[:0 :127 :-128]"),
            ("BITFIELD k OVERFLOW FAIL INCRBY i8 0 -1 SET i8 0 128 GET i8 0", "[nil nil :-128]"),
            ("BITFIELD k OVERFLOW SAT SET u8 0 -1 GET u8 0", "[:128 :255]"),
            ("BITFIELD k OVERFLOW FAIL INCRBY u8 100 -1", "[nil]"),
            ("STRLEN k", ":14"),
            ("BITFIELD n SET i64 0 9223372036854775807 INCRBY i64 0 1", "[:0 :-9223372036854775808]"),
            ("BITFIELD n OVERFLOW SAT INCRBY i64 0 -1", "[:-9223372036854775808]"),
            ("BITFIELD n OVERFLOW FAIL INCRBY i64 0 -1", "[nil]"),
        ]);
    }

    #[test]
    fn invalid_operations_are_rejected_and_change_nothing() {
        let kind = "-ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let offset = "-ERR bit offset is not an integer or out of range";
        check(&[
            ("BITFIELD k SET u8 0 1 FOO", "-ERR syntax error"),
            ("BITFIELD k GET u8", "-ERR syntax error"),
            ("BITFIELD k SET u8 0", "-ERR syntax error"),
            ("BITFIELD k OVERFLOW", "-ERR syntax error"),
            ("BITFIELD k OVERFLOW x", "-ERR Invalid OVERFLOW type specified"),
            ("BITFIELD k SET u8 0 1 GET u64 0", kind),
            ("BITFIELD k GET i65 0", kind),
            ("BITFIELD k GET i0 0", kind),
            ("BITFIELD k GET x8 0", kind),
            ("BITFIELD k GET U8 0", kind),
            ("BITFIELD k GET u8 -1", offset),
            ("BITFIELD k GET u8 #-1", offset),
            ("BITFIELD k GET u8 4294967296", offset),
            ("BITFIELD k GET u8 #536870912", offset),
            ("BITFIELD k GET u8 #9223372036854775807", offset),
            ("BITFIELD k SET u8 0 x", "-ERR value is not an integer or out of range"),
            ("BITFIELD_RO k SET u8 0 1 GET u8 0", "-ERR BITFIELD_RO only supports the GET subcommand"),
            ("BITFIELD_RO k GET u8 0 OVERFLOW SAT GET i8 7", "[:0 :0]"),
            ("BITFIELD_RO k", "[]"),
            ("EXISTS k", ":0"),
        ]);
    }

    /// Reference implementation that reads and writes a field one bit at a time.
    struct Naive(Vec<bool>);

    impl Naive {
        fn read(&self, offset: usize, width: usize, is_signed: bool) -> i128 {
            let bit = |i: usize| self.0.get(offset + i).copied().unwrap_or(false);
            let bits = (0..width).fold(0i128, |number, i| number << 1 | i128::from(bit(i)));
            if is_signed && bit(0) { bits - (1 << width) } else { bits }
        }

        fn write(&mut self, offset: usize, width: usize, number: i128) {
            self.grow(offset, width);
            for i in 0..width {
                self.0[offset + i] = number >> (width - 1 - i) & 1 == 1;
            }
        }

        fn grow(&mut self, offset: usize, width: usize) {
            let bits = (offset + width).next_multiple_of(8);
            self.0.resize(self.0.len().max(bits), false);
        }
    }

    proptest! {
        #[test]
        fn fields_match_the_bitwise_reference(
            steps in prop::collection::vec(
                (0usize..200, 1usize..=64, any::<bool>(), any::<bool>(), 0usize..3, any::<i64>(), 0u32..64),
                1..40,
            ),
        ) {
            let (mut rig, mut naive) = (Rig::new(), Naive(Vec::new()));
            for (offset, width, is_signed, adds, overflow, number, shift) in steps {
                let width = if is_signed { width } else { width.min(63) };
                let number = number >> shift;
                let old = naive.read(offset, width, is_signed);
                let (min_value, most): (i128, i128) =
                    if is_signed { (-(1 << (width - 1)), (1 << (width - 1)) - 1) } else { (0, (1 << width) - 1) };
                let set = if is_signed { i128::from(number) } else { i128::from(number as u64) };
                let wanted = if adds { old + i128::from(number) } else { set };
                let range = 1i128 << width;
                let new = match overflow {
                    0 => Some((wanted - min_value).rem_euclid(range) + min_value),
                    1 => Some(wanted.clamp(min_value, most)),
                    _ => Some(wanted).filter(|wanted| (min_value..=most).contains(wanted)),
                };
                naive.grow(offset, width);
                let result = new.map_or("nil".to_owned(), |new| {
                    naive.write(offset, width, new);
                    format!(":{}", if adds { new } else { old })
                });
                let kind = format!("{}{width}", if is_signed { 'i' } else { 'u' });
                let verb = if adds { "INCRBY" } else { "SET" };
                let policy = ["WRAP", "SAT", "FAIL"][overflow];
                let line = format!("BITFIELD k OVERFLOW {policy} {verb} {kind} {offset} {number} GET {kind} {offset}");
                let now = naive.read(offset, width, is_signed);
                prop_assert_eq!(rig.run(&line), format!("[{result} :{now}]"), "{}", line);
                prop_assert_eq!(rig.run("STRLEN k"), format!(":{}", naive.0.len() / 8));
            }
        }
    }
}
