//! The error for an invalid flag or config file.

use std::fmt;

use cache::config::InvalidValue;

/// An invalid setting and its location. It displays as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsError {
    /// The flag, or the file name, line and key.
    pub location: String,
    /// What is wrong, and how to fix it.
    pub invalid: InvalidValue,
}

impl SettingsError {
    /// Attaches a location to an invalid value.
    pub fn new(location: impl Into<String>, invalid: InvalidValue) -> SettingsError {
        SettingsError { location: location.into(), invalid }
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = match self.invalid.hint.as_str() {
            "" => format!("{}: {}", self.location, self.invalid.reason),
            hint => format!("{}: {}; {hint}", self.location, self.invalid.reason),
        };
        // Names and paths from the user may contain control characters, which must not break the line.
        f.write_str(&line.replace(|c: char| c.is_control(), " "))
    }
}

impl std::error::Error for SettingsError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_do_not_break_the_line() {
        let error = SettingsError::new("a\nb.toml", InvalidValue::new("reason\r\n", "hint"));
        assert_eq!(error.to_string(), "a b.toml: reason  ; hint");
        assert_eq!(SettingsError::new("--port", InvalidValue::new("bad", "")).to_string(), "--port: bad");
    }
}
