//! Reads the arguments of a command from left to right, and words its errors as Redis's module does.

use interface::CommandError;

pub type Result<T> = std::result::Result<T, CommandError>;

/// An error quotes at most this many bytes of an argument.
const QUOTED_BYTES_MAX: usize = 128;

/// The arguments that have not been read.
#[derive(Clone, Copy)]
pub struct Args<'a>(pub &'a [&'a [u8]]);

impl<'a> Args<'a> {
    pub fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// The next argument in upper case, to be matched against keywords.
    pub fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| quoted(word).to_ascii_uppercase())
    }

    /// Skips the next argument if it is this keyword.
    pub fn take(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|next| next.eq_ignore_ascii_case(keyword.as_bytes())) && self.next().is_some()
    }

    /// The value of an option.
    pub fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    pub fn count(&mut self, option: &str) -> Result<usize> {
        count(self.value(option)?).ok_or_else(|| bad(option, "Could not convert argument to expected type"))
    }

    pub fn number(&mut self, option: &str) -> Result<f64> {
        number(self.value(option)?).ok_or_else(|| bad(option, "Could not convert argument to expected type"))
    }

    /// A count of at most `count_max`, followed by that many arguments.
    pub fn list(&mut self, option: &str, count_max: usize) -> Result<Args<'a>> {
        let count = self.count(option)?;
        require(count <= count_max, || format!("Bad arguments for {option}: it takes at most {count_max} arguments"))?;
        self.0.split_off(..count).map(Args).ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }
}

pub fn count(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A decimal number or an infinity.
pub fn number(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= 1024)?;
    // Adding zero turns -0 into 0.
    text.trim_ascii_start().parse().ok().filter(|it: &f64| !it.is_nan()).map(|it| it + 0.0)
}

/// A client's text for an error message.
pub fn quoted(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).replace(char::is_control, " ")
}

pub fn fail<T>(text: String) -> Result<T> {
    Err(CommandError::new(text))
}

pub fn require(is_true: bool, text: impl FnOnce() -> String) -> Result<()> {
    if is_true { Ok(()) } else { fail(text()) }
}

/// Refuses a feature of Redis's module by name.
pub fn unsupported<T>(feature: &str) -> Result<T> {
    fail(format!("ERR Pinion does not support {feature}"))
}

fn bad(option: &str, why: &str) -> CommandError {
    CommandError::new(format!("Bad arguments for {option}: {why}"))
}
