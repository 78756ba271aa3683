//! Writes text from a client, a setting or another server into a line that programs parse, such as one of INFO.

use std::fmt::{self, Write};

/// A value in which line breaks and other control characters are replaced. So are the `separators` of its line.
pub struct Field<'a, T> {
    value: T,
    separators: &'a [char],
    replacement: char,
}

/// A value that takes the rest of its line.
pub fn rest<T: fmt::Display>(value: T) -> Field<'static, T> {
    Field { value, separators: &[], replacement: ' ' }
}

/// A value that ends at one of `separators`.
pub fn until<T: fmt::Display>(separators: &[char], value: T) -> Field<'_, T> {
    Field { value, separators, replacement: '_' }
}

impl<T: fmt::Display> fmt::Display for Field<'_, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        struct Replacing<'a, 'f>(&'a mut fmt::Formatter<'f>, &'a [char], char);
        impl Write for Replacing<'_, '_> {
            fn write_str(&mut self, text: &str) -> fmt::Result {
                // Python's `splitlines` also splits at Unicode's line and paragraph separators.
                let is_special =
                    |it: char| it.is_control() || matches!(it, '\u{2028}' | '\u{2029}') || self.1.contains(&it);
                for (at, part) in text.split(is_special).enumerate() {
                    if at > 0 {
                        self.0.write_char(self.2)?;
                    }
                    self.0.write_str(part)?;
                }
                Ok(())
            }
        }
        write!(Replacing(formatter, self.separators, self.replacement), "{}", self.value)
    }
}
