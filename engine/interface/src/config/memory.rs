//! Memory sizes in Redis's units: `1k` is 1000 bytes and `1kb` is 1024, as are Kubernetes's `1Ki` and `1KiB`.

use super::kind::{Form, InvalidValue, Kind, LONG_MAX, parse_unsigned};
use std::ops::RangeInclusive;

/// One kibibyte.
pub const KIB: u64 = 1024;
/// One mebibyte.
pub const MIB: u64 = 1024 * KIB;
/// One gibibyte.
pub const GIB: u64 = 1024 * MIB;
/// The maximum `maxmemory`: the address space of a user process.
pub const MEMORY_BYTES_MAX: u64 = 128 * 1024 * GIB;

/// The letters of the units, in ascending order.
const UNIT_LETTERS: &str = "kmgt";
/// The most digits after a decimal point.
const DECIMALS_MAX: usize = 6;

/// A memory size within a range.
pub struct Memory {
    /// The valid sizes, in bytes.
    pub range: RangeInclusive<u64>,
    /// Whether 0 is also valid, with a special meaning.
    pub zero: bool,
}

impl Memory {
    /// Any size up to Redis's limit.
    pub const ANY: Memory = Memory { range: 0..=LONG_MAX, zero: true };
}

impl Kind for Memory {
    type Value = u64;

    fn parse(&self, text: &str) -> Result<u64, InvalidValue> {
        let bytes = parse_bytes(text).ok_or_else(|| {
            let hint = "use a number with an optional unit, such as 4gb, 0.5gb or 64Mi";
            InvalidValue::new("argument must be a memory value", hint)
        })?;
        let valid = self.range.contains(&bytes) || (self.zero && bytes == 0);
        if !valid {
            let (min, max) = (*self.range.start(), *self.range.end());
            let zero = if self.zero { ", or 0" } else { "" };
            let reason = format!("argument must be between {min} and {max} inclusive{zero}");
            return Err(InvalidValue::new(
                reason,
                format!("the range is {} to {}", format_bytes(min), format_bytes(max)),
            ));
        }
        Ok(bytes)
    }

    fn show(&self, value: &u64) -> String {
        value.to_string()
    }

    fn placeholder(&self) -> &'static str {
        "BYTES"
    }

    fn form(&self) -> Form {
        Form::Bytes
    }

    fn range(&self) -> String {
        format!("{} to {}", format_bytes(*self.range.start()), format_bytes(*self.range.end()))
    }

    fn example(&self) -> String {
        format_bytes(*self.range.start())
    }
}

/// The kind of a memory limit: a size, 0, or a share of the host's memory such as `75%`.
///
/// A share is stored as `MEMORY_BYTES_MAX` plus its percentage, until `memory_share` resolves it.
pub struct MemoryLimit {
    /// The smallest size other than 0.
    pub bytes_min: u64,
}

impl MemoryLimit {
    fn size(&self) -> Memory {
        Memory { range: self.bytes_min..=MEMORY_BYTES_MAX, zero: true }
    }
}

impl Kind for MemoryLimit {
    type Value = u64;

    fn parse(&self, text: &str) -> Result<u64, InvalidValue> {
        let Some(percent) = text.strip_suffix('%') else { return self.size().parse(text) };
        match parse_unsigned(percent, 1, 100) {
            Ok(percent) => Ok(MEMORY_BYTES_MAX + percent),
            Err(_) => Err(InvalidValue::new("a percentage must be a whole number from 1 to 100", "for example, 75%")),
        }
    }

    fn show(&self, value: &u64) -> String {
        if *value > MEMORY_BYTES_MAX { format!("{}%", value - MEMORY_BYTES_MAX) } else { value.to_string() }
    }

    fn placeholder(&self) -> &'static str {
        self.size().placeholder()
    }

    fn form(&self) -> Form {
        Form::Bytes
    }

    fn range(&self) -> String {
        self.size().range()
    }

    fn example(&self) -> String {
        self.size().example()
    }
}

/// The bytes that a `MemoryLimit` stands for, if it is a share of `host_bytes`.
pub fn memory_share(limit: u64, host_bytes: u64) -> Option<u64> {
    (limit > MEMORY_BYTES_MAX).then(|| host_bytes / 100 * (limit - MEMORY_BYTES_MAX))
}

/// Parses a size such as `4gb`, `64Mi` or `0.5gb`. A fraction of a byte is dropped.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.bytes().take_while(|b| b.is_ascii_digit() || *b == b'.').count());
    let unit = unit_of(&suffix.to_ascii_lowercase())?;
    let (whole, decimals) = number.split_once('.').unwrap_or((number, "0"));
    if decimals.len() > DECIMALS_MAX || unit == 1 && whole != number {
        return None;
    }
    let fraction = decimals.parse::<u64>().ok()? * unit / 10_u64.pow(decimals.len() as u32);
    whole.parse::<u64>().ok()?.checked_mul(unit)?.checked_add(fraction)
}

fn unit_of(suffix: &str) -> Option<u64> {
    if matches!(suffix, "" | "b") {
        return Some(1);
    }
    let (letter, rest) = suffix.split_at_checked(1)?;
    let power = UNIT_LETTERS.find(letter)? as u32 + 1;
    match rest {
        "" => Some(1000_u64.pow(power)),
        "b" | "i" | "ib" => Some(KIB.pow(power)),
        _ => None,
    }
}

/// Formats a size exactly, with the largest unit that divides it.
pub fn format_bytes(bytes: u64) -> String {
    for (suffix, unit) in [("gb", GIB), ("mb", MIB), ("kb", KIB)] {
        if bytes != 0 && bytes.is_multiple_of(unit) {
            return format!("{}{suffix}", bytes / unit);
        }
    }
    bytes.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_redis_unit_parses() {
        let check = |text, expected| assert_eq!(parse_bytes(text), expected, "{text:?}");
        check("0", Some(0));
        check("7", Some(7));
        check("7b", Some(7));
        check("7k", Some(7_000));
        check("7kb", Some(7 * 1024));
        check("7m", Some(7_000_000));
        check("7mb", Some(7 * 1024 * 1024));
        check("7g", Some(7_000_000_000));
        check("7gb", Some(7 * 1024 * 1024 * 1024));
        check("7GB", Some(7 * 1024 * 1024 * 1024));
        check("18446744073709551615", Some(u64::MAX));
    }

    #[test]
    fn kubernetes_units_fractions_and_shares_parse() {
        let sizes = ["64Mi", "64MiB", "0.5gb", "1.5k", "0.999999Ti", "2t"].map(|text| parse_bytes(text).unwrap());
        assert_eq!(sizes, [64 * MIB, 64 * MIB, 512 * MIB, 1500, 1_099_510_528_264, 2_000_000_000_000]);
        let share = MemoryLimit { bytes_min: 1 }.parse("75%").unwrap();
        assert_eq!(
            (MemoryLimit { bytes_min: 1 }.show(&share).as_str(), memory_share(share, 2000)),
            ("75%", Some(1500))
        );
        assert_eq!(memory_share(MEMORY_BYTES_MAX, 2000), None);
        assert!(["0%", "101%", "7.5%", "%"].iter().all(|text| MemoryLimit { bytes_min: 1 }.parse(text).is_err()));
    }

    #[test]
    fn malformed_sizes_are_rejected() {
        for text in [
            "",
            "b",
            "gb",
            "-1",
            "+1",
            "1.5",
            "1.gb",
            ".5gb",
            "1.2.3gb",
            "1.1234567gb",
            "1é",
            " 1",
            "1 ",
            "1 gb",
            "1pb",
            "1gbb",
            "18446744073709551616",
            "99999999999gb",
        ] {
            assert_eq!(parse_bytes(text), None, "{text:?}");
        }
    }

    #[test]
    fn range_error_shows_bytes_and_units() {
        let kind = Memory { range: 32 * MIB..=GIB, zero: true };
        let invalid = kind.parse("31mb").unwrap_err();
        assert_eq!(invalid.reason, "argument must be between 33554432 and 1073741824 inclusive, or 0");
        assert_eq!(invalid.hint, "the range is 32mb to 1gb");
        assert_eq!(kind.parse("0"), Ok(0));
        assert_eq!(kind.parse("32mb"), Ok(32 * MIB));
        assert_eq!(kind.parse("1gb"), Ok(GIB));
        assert!(Memory { range: 1..=2, zero: false }.parse("0").is_err());
        assert_eq!(kind.parse("4pb").unwrap_err().reason, "argument must be a memory value");
    }

    #[test]
    fn sizes_are_formatted_in_their_largest_unit() {
        let check = |bytes, expected| assert_eq!(format_bytes(bytes), expected);
        check(0, "0");
        check(1000, "1000");
        check(1024, "1kb");
        check(32 * MIB, "32mb");
        check(128 * 1024 * GIB, "131072gb");
    }
}
