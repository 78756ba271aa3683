//! Redis settings for which Pinion supports a single value.
//!
//! Tools query these settings and users try to change them. So Pinion knows them, and rejects other values with a hint
//! at the alternative.

use cache::config::{InvalidValue, Kind};

/// The value of a setting that cannot vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fixed;

/// Accepts exactly one value.
pub(super) struct Only {
    /// The accepted value.
    pub value: &'static str,
    /// The hint for any other value.
    pub hint: &'static str,
}

impl Kind for Only {
    type Value = Fixed;

    fn parse(&self, text: &str) -> Result<Fixed, InvalidValue> {
        match text.eq_ignore_ascii_case(self.value) {
            true => Ok(Fixed),
            false => Err(InvalidValue::new(format!("only '{}' is supported", self.value), self.hint)),
        }
    }

    fn show(&self, _: &Fixed) -> String {
        self.value.into()
    }

    fn placeholder(&self) -> &'static str {
        if self.value.is_empty() { "\"\"" } else { self.value }
    }

    fn range(&self) -> String {
        self.hint.into()
    }

    fn example(&self) -> String {
        self.value.into()
    }
}

/// A memory size or a percentage of `maxmemory`, of which only zero is accepted.
pub(super) struct OnlyZero {
    /// The hint for any other value.
    pub hint: &'static str,
}

impl Kind for OnlyZero {
    type Value = Fixed;

    fn parse(&self, text: &str) -> Result<Fixed, InvalidValue> {
        match text.strip_suffix('%').unwrap_or(text).parse::<u64>() {
            Ok(0) => Ok(Fixed),
            Ok(101..) if text.ends_with('%') => {
                Err(InvalidValue::new("percentage argument must be less or equal to 100", self.hint))
            }
            Ok(_) | Err(_) => Err(InvalidValue::new("only '0' is supported", self.hint)),
        }
    }

    fn show(&self, _: &Fixed) -> String {
        "0".into()
    }

    fn placeholder(&self) -> &'static str {
        "0"
    }

    fn range(&self) -> String {
        self.hint.into()
    }

    fn example(&self) -> String {
        "0".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_zero_is_accepted() {
        let kind = OnlyZero { hint: "" };
        for text in ["0", "0%"] {
            assert_eq!(kind.parse(text), Ok(Fixed));
        }
        for (text, reason) in [
            ("200%", "percentage argument must be less or equal to 100"),
            ("100%", "only '0' is supported"),
            ("1gb", "only '0' is supported"),
            ("", "only '0' is supported"),
        ] {
            assert_eq!(kind.parse(text).unwrap_err().reason, reason, "{text}");
        }
    }

    #[test]
    fn other_values_are_rejected_with_a_hint() {
        let kind = Only { value: "no", hint: "use systemd" };
        assert_eq!(kind.parse("NO"), Ok(Fixed));
        assert_eq!(kind.parse("yes"), Err(InvalidValue::new("only 'no' is supported", "use systemd")));
    }
}
