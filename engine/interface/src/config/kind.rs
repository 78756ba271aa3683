//! Kinds of values: how a setting is parsed, validated and formatted.
//!
//! Invariants
//! - `parse(show(value))` returns the value.
//! - Errors use Redis's wording wherever Redis has the same kind.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use l1::Policy;

/// Redis's upper bound for `int` settings.
pub const INT_MAX: u32 = i32::MAX as u32;
/// Redis's upper bound for `long` settings.
pub const LONG_MAX: u64 = i64::MAX as u64;
/// The maximum length of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 512;

/// Why a value is invalid for a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue {
    /// The reason, in Redis's wording where Redis has one.
    pub reason: String,
    /// How to fix it; empty if `reason` makes that obvious.
    pub hint: String,
}

impl InvalidValue {
    /// Creates an error. Neither text ends with a full stop.
    pub fn new(reason: impl Into<String>, hint: impl Into<String>) -> InvalidValue {
        InvalidValue { reason: reason.into(), hint: hint.into() }
    }
}

/// The syntax and valid range of a setting's value.
pub trait Kind {
    /// The typed value.
    type Value;
    /// Parses and validates `text`.
    fn parse(&self, text: &str) -> Result<Self::Value, InvalidValue>;
    /// Like `parse`, for kinds where `text` may update only part of the current value.
    fn change(&self, _now: &Self::Value, text: &str) -> Result<Self::Value, InvalidValue> {
        self.parse(text)
    }
    /// Formats a value for CONFIG GET.
    fn show(&self, value: &Self::Value) -> String;
    /// The placeholder for the value in `--help`.
    fn placeholder(&self) -> &'static str;
    /// The value's type in the config file.
    fn form(&self) -> Form {
        Form::Text
    }
    /// The valid range for `--help`; empty if the setting's help text describes it.
    fn range(&self) -> String {
        String::new()
    }
    /// A valid value, for messages and tests.
    fn example(&self) -> String;
}

/// The type of a value in the TOML config file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A string.
    Text,
    /// An integer.
    Number,
    /// A size, written with the largest unit that divides it.
    Bytes,
    /// `true` or `false`.
    Boolean,
    /// An array of strings, one for each line of the value.
    Lines,
}

/// An unsigned integer within a range.
pub struct Unsigned<T>(pub RangeInclusive<T>);

impl<T: Copy + Into<u64> + TryFrom<u64>> Kind for Unsigned<T> {
    type Value = T;

    fn parse(&self, text: &str) -> Result<T, InvalidValue> {
        let (min, max) = ((*self.0.start()).into(), (*self.0.end()).into());
        let number = parse_unsigned(text, min, max)?;
        T::try_from(number).map_err(|_| out_of_range(min, max))
    }

    fn show(&self, value: &T) -> String {
        (*value).into().to_string()
    }

    fn placeholder(&self) -> &'static str {
        "NUMBER"
    }

    fn form(&self) -> Form {
        Form::Number
    }

    fn range(&self) -> String {
        format!("{} to {}", (*self.0.start()).into(), (*self.0.end()).into())
    }

    fn example(&self) -> String {
        (*self.0.end()).into().to_string()
    }
}

/// A signed integer within a range.
pub struct Integer(pub RangeInclusive<i64>);

impl Kind for Integer {
    type Value = i64;

    fn parse(&self, text: &str) -> Result<i64, InvalidValue> {
        let (min, max) = (*self.0.start(), *self.0.end());
        require_digits(text, min, max)?;
        let number = text.parse().ok().filter(|number| self.0.contains(number));
        number.ok_or_else(|| out_of_range(min, max))
    }

    fn show(&self, value: &i64) -> String {
        value.to_string()
    }

    fn placeholder(&self) -> &'static str {
        "NUMBER"
    }

    fn form(&self) -> Form {
        Form::Number
    }

    fn range(&self) -> String {
        format!("{} to {}", self.0.start(), self.0.end())
    }

    fn example(&self) -> String {
        self.0.start().to_string()
    }
}

/// `yes` or `no`.
pub struct YesNo;

impl Kind for YesNo {
    type Value = bool;

    fn parse(&self, text: &str) -> Result<bool, InvalidValue> {
        match text.to_ascii_lowercase().as_str() {
            "yes" => Ok(true),
            "no" => Ok(false),
            _ => Err(InvalidValue::new("argument must be 'yes' or 'no'", "")),
        }
    }

    fn show(&self, value: &bool) -> String {
        if *value { "yes" } else { "no" }.into()
    }

    fn placeholder(&self) -> &'static str {
        "yes|no"
    }

    fn form(&self) -> Form {
        Form::Boolean
    }

    fn example(&self) -> String {
        "no".into()
    }
}

/// An enum whose variants can be selected by name.
pub trait Named: Copy + 'static {
    /// Every variant.
    const ALL: &'static [Self];
    /// The name of this variant.
    fn name(self) -> &'static str;
}

/// One variant of an enum.
pub struct Choice<T>(PhantomData<T>);

impl<T> Choice<T> {
    /// The kind whose values are the variants of `T`.
    pub const fn new() -> Choice<T> {
        Choice(PhantomData)
    }
}

impl<T> Default for Choice<T> {
    fn default() -> Choice<T> {
        Choice::new()
    }
}

impl<T: Named> Kind for Choice<T> {
    type Value = T;

    fn parse(&self, text: &str) -> Result<T, InvalidValue> {
        let known = T::ALL.iter().copied().find(|value| value.name().eq_ignore_ascii_case(text));
        known
            .ok_or_else(|| InvalidValue::new(format!("argument(s) must be one of the following: {}", self.range()), ""))
    }

    fn show(&self, value: &T) -> String {
        value.name().into()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn range(&self) -> String {
        T::ALL.iter().map(|value| value.name()).collect::<Vec<_>>().join(", ")
    }

    fn example(&self) -> String {
        T::ALL.last().map(|value| value.name()).unwrap_or_default().into()
    }
}

impl Named for Policy {
    const ALL: &'static [Policy] = &Policy::ALL;

    fn name(self) -> &'static str {
        Policy::name(self)
    }
}

/// A string that `Debug` output hides.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret {
    text: String,
    from_file: bool,
    /// A second password that is accepted during a rotation.
    second: Option<String>,
}

impl Secret {
    /// A secret that was read from a separate file.
    pub fn from_file(text: String) -> Secret {
        Secret { text, from_file: true, second: None }
    }

    /// Adds a second password, which is accepted but never sent.
    #[must_use]
    pub fn with_second(self, second: Option<String>) -> Secret {
        Secret { second, ..self }
    }

    /// The passwords that are accepted.
    pub fn accepted(&self) -> impl Iterator<Item = &str> {
        self.expose().into_iter().chain(self.second.as_deref())
    }

    /// The secret; `None` if it is empty.
    #[inline]
    pub fn expose(&self) -> Option<&str> {
        Some(self.text.as_str()).filter(|text| !text.is_empty())
    }

    /// Whether it was read from a separate file, in which case it must not be written anywhere else.
    pub fn is_from_file(&self) -> bool {
        self.from_file
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.text.is_empty() { "none" } else { "***" })
    }
}

/// The placeholder for a secret in `--help`.
pub const SECRET_PLACEHOLDER: &str = "PASSWORD";

/// A password, or empty for none.
pub struct SecretText;

impl Kind for SecretText {
    type Value = Secret;

    fn parse(&self, text: &str) -> Result<Secret, InvalidValue> {
        match text.len() <= PASSWORD_BYTES_MAX {
            true => Ok(Secret { text: text.into(), from_file: false, second: None }),
            false => Err(InvalidValue::new(format!("argument must be at most {PASSWORD_BYTES_MAX} bytes long"), "")),
        }
    }

    fn show(&self, value: &Secret) -> String {
        value.text.clone()
    }

    fn placeholder(&self) -> &'static str {
        SECRET_PLACEHOLDER
    }

    fn example(&self) -> String {
        "correct horse".into()
    }
}

/// Parses an integer in `min..=max`, with Redis's error messages.
pub fn parse_unsigned(text: &str, min: u64, max: u64) -> Result<u64, InvalidValue> {
    require_digits(text, min, max)?;
    let number = text.parse().ok().filter(|number| (min..=max).contains(number));
    number.ok_or_else(|| out_of_range(min, max))
}

fn require_digits(text: &str, min: impl fmt::Display, max: impl fmt::Display) -> Result<(), InvalidValue> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        let reason = "argument couldn't be parsed into an integer";
        return Err(InvalidValue::new(reason, format!("use an integer from {min} to {max}, without a unit")));
    }
    Ok(())
}

fn out_of_range(min: impl fmt::Display, max: impl fmt::Display) -> InvalidValue {
    InvalidValue::new(format!("argument must be between {min} and {max} inclusive"), "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::DebugAccess;

    fn check<K: Kind>(kind: &K, text: &str, expected: Result<&str, &str>) {
        let shown = kind.parse(text).map(|value| kind.show(&value)).map_err(|invalid| invalid.reason);
        assert_eq!(shown.as_deref().map_err(String::as_str), expected, "{text:?}");
    }

    const NO_INTEGER: &str = "argument couldn't be parsed into an integer";

    #[test]
    fn unsigned_integers_are_range_checked() {
        let port = Unsigned::<u16>(0..=65535);
        check(&port, "0", Ok("0"));
        check(&port, "65535", Ok("65535"));
        check(&port, "007", Ok("7"));
        for outside in ["65536", "-1", "99999999999999999999", "-99999999999999999999"] {
            check(&port, outside, Err("argument must be between 0 and 65535 inclusive"));
        }
        for text in ["", "-", " 1", "1 ", "+1", "1kb", "0x10", "1.5", "abc"] {
            check(&port, text, Err(NO_INTEGER));
        }
        check(&Unsigned::<u32>(1..=9), "0", Err("argument must be between 1 and 9 inclusive"));
    }

    #[test]
    fn integers_may_be_below_zero() {
        let size = Integer(-5..=10);
        for (text, expected) in [("-5", "-5"), ("0", "0"), ("-0", "0"), ("10", "10")] {
            check(&size, text, Ok(expected));
        }
        for outside in ["-6", "11", "-99999999999999999999", "99999999999999999999"] {
            check(&size, outside, Err("argument must be between -5 and 10 inclusive"));
        }
        for text in ["", "-", "--1", "1.5", "+1"] {
            check(&size, text, Err(NO_INTEGER));
        }
    }

    #[test]
    fn booleans_are_yes_or_no() {
        check(&YesNo, "yes", Ok("yes"));
        check(&YesNo, "NO", Ok("no"));
        for text in ["", "true", "1", "maybe"] {
            check(&YesNo, text, Err("argument must be 'yes' or 'no'"));
        }
    }

    #[test]
    fn choices_accept_only_listed_names() {
        let access = Choice::<DebugAccess>::new();
        check(&access, "Local", Ok("local"));
        check(&access, "x", Err("argument(s) must be one of the following: no, yes, local"));
    }

    #[test]
    fn every_policy_has_its_name() {
        for policy in Policy::ALL {
            check(&Choice::<Policy>::new(), policy.name(), Ok(policy.name()));
        }
    }

    #[test]
    fn secrets_are_shown_to_clients_and_hidden_from_logs() {
        let kind = SecretText;
        check(&kind, "pass", Ok("pass"));
        check(&kind, &"a".repeat(513), Err("argument must be at most 512 bytes long"));
        let secret = kind.parse("pass").unwrap();
        assert_eq!(format!("{secret:?}"), "***");
        assert_eq!(secret.expose(), Some("pass"));
        assert_eq!(kind.parse("").unwrap().expose(), None);
    }
}
