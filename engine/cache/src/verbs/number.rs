//! Parses numbers and expiry times the way memcached does.

/// The expiry that a client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The item never expires.
    Never,
    /// The item expires immediately.
    Past,
    /// Unix milliseconds.
    AtMs(u64),
}

/// An `exptime` of up to 30 days is relative to now. A larger one is a Unix timestamp.
const RELATIVE_SECONDS_MAX: i64 = 60 * 60 * 24 * 30;

impl Expiry {
    /// The expiry of a binary request, which is never negative.
    pub fn of_binary(request: protocol::Request<'_>, now_ms: u64) -> Expiry {
        Expiry::of(protocol::memcache::binary::exptime(request).into(), now_ms)
    }

    /// The time to store with an item.
    pub fn at_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Expiry::Never => None,
            Expiry::Past => Some(now_ms),
            Expiry::AtMs(at_ms) => Some(at_ms),
        }
    }

    /// Interprets `exptime`, which is in seconds, at time `now_ms`.
    #[inline]
    pub fn of(exptime: i64, now_ms: u64) -> Expiry {
        match exptime {
            0 => Expiry::Never,
            ..0 => Expiry::Past,
            1..=RELATIVE_SECONDS_MAX => Expiry::AtMs(now_ms + exptime.unsigned_abs() * 1000),
            _ => match exptime.unsigned_abs().saturating_mul(1000) {
                at_ms if at_ms <= now_ms => Expiry::Past,
                at_ms => Expiry::AtMs(at_ms),
            },
        }
    }
}

/// Parses decimal digits that fit in a `u64`.
#[inline]
pub(crate) fn unsigned(text: &[u8]) -> Option<u64> {
    if text.is_empty() {
        return None;
    }
    text.iter().try_fold(0u64, |value, byte| {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 { None } else { value.checked_mul(10)?.checked_add(u64::from(digit)) }
    })
}

/// Parses an `exptime`: seconds with an optional sign.
#[inline]
pub(crate) fn exptime(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => Some(0),
        [b'-', digits @ ..] => i64::try_from(unsigned(digits)?).ok().map(i64::wrapping_neg),
        [b'+', digits @ ..] => i64::try_from(unsigned(digits)?).ok(),
        digits => i64::try_from(unsigned(digits)?).ok(),
    }
}

/// Parses the 32-bit client flags.
#[inline]
pub(crate) fn flags(text: &[u8]) -> Option<u32> {
    match text {
        b"0" => Some(0),
        text => u32::try_from(unsigned(text.strip_prefix(b"+").unwrap_or(text))?).ok(),
    }
}

/// Parses a stored value for `incr` and `decr`. Skips leading whitespace and stops at the next whitespace.
#[inline]
pub(crate) fn stored(value: &[u8]) -> Option<u64> {
    let is_blank = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0x0b;
    let value = &value[value.iter().take_while(|byte| is_blank(byte)).count()..];
    let value = value.strip_prefix(b"+").unwrap_or(value);
    let end = value.iter().position(is_blank).unwrap_or(value.len());
    unsigned(&value[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn exptime_is_relative_or_a_unix_timestamp() {
        for (exptime, expected) in [
            (0, Expiry::Never),
            (-1, Expiry::Past),
            (i64::MIN, Expiry::Past),
            (1, Expiry::AtMs(NOW_MS + 1000)),
            (2_592_000, Expiry::AtMs(NOW_MS + 2_592_000_000)),
            (2_592_001, Expiry::Past),
            (1_700_000_000, Expiry::Past),
            (1_700_000_001, Expiry::AtMs(NOW_MS + 1000)),
            (i64::MAX, Expiry::AtMs(u64::MAX)),
        ] {
            assert_eq!(Expiry::of(exptime, NOW_MS), expected, "{exptime}");
        }
    }

    #[test]
    fn only_valid_numbers_are_parsed() {
        for (text, expected) in [
            ("0", Some(0)),
            ("007", Some(7)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("", None),
            ("-1", None),
            ("+1", None),
            ("1x", None),
        ] {
            assert_eq!(unsigned(text.as_bytes()), expected, "{text}");
        }
        assert_eq!(flags(b"4294967295"), Some(u32::MAX));
        assert_eq!(flags(b"+1"), Some(1));
        assert_eq!(flags(b"4294967296"), None);
        assert_eq!(flags(b"-1"), None);
        assert_eq!(exptime(b"-5"), Some(-5));
        assert_eq!(exptime(b"abc"), None);
        assert_eq!(exptime(b"-"), None);
    }

    #[test]
    fn a_stored_number_may_be_padded_with_whitespace() {
        for (text, expected) in [
            ("10", Some(10)),
            (" 10", Some(10)),
            ("10  ", Some(10)),
            ("12 x", Some(12)),
            ("+5", Some(5)),
            ("-5", None),
            ("12x", None),
            ("", None),
            (" ", None),
            ("18446744073709551616", None),
        ] {
            assert_eq!(stored(text.as_bytes()), expected, "{text:?}");
        }
    }
}
