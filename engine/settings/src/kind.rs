//! Kinds of values that only the server's settings use. The common ones are in `cache::config`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use cache::config::{Form, INT_MAX, InvalidValue, Kind, Named, parse_unsigned};
use tracing::level_filters::LevelFilter;

use super::PATH_BYTES_MAX;

/// A number of seconds within a range.
pub(super) struct Seconds(pub RangeInclusive<u64>);

impl Seconds {
    /// Redis's usual range.
    pub const ANY: Seconds = Seconds(0..=INT_MAX as u64);
}

impl Kind for Seconds {
    type Value = Duration;

    fn parse(&self, text: &str) -> Result<Duration, InvalidValue> {
        parse_unsigned(text, *self.0.start(), *self.0.end()).map(Duration::from_secs)
    }

    fn show(&self, value: &Duration) -> String {
        value.as_secs().to_string()
    }

    fn placeholder(&self) -> &'static str {
        "SECONDS"
    }

    fn form(&self) -> Form {
        Form::Number
    }

    fn range(&self) -> String {
        format!("{} to {}", self.0.start(), self.0.end())
    }

    fn example(&self) -> String {
        "60".into()
    }
}

/// How memory is allocated on a host with several NUMA nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumaPolicy {
    /// From the core's own node while it has free memory, then from others.
    Prefer,
    /// Only from the core's own node.
    Bind,
    /// As the kernel decides.
    None,
}

impl Named for NumaPolicy {
    const ALL: &'static [NumaPolicy] = &[NumaPolicy::Prefer, NumaPolicy::Bind, NumaPolicy::None];

    fn name(self) -> &'static str {
        match self {
            NumaPolicy::Prefer => "prefer",
            NumaPolicy::Bind => "bind",
            NumaPolicy::None => "none",
        }
    }
}

/// Log verbosity, with Redis's level names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Details beyond routine operation.
    Verbose,
    /// Routine operational events.
    Notice,
    /// Only events that need attention.
    Warning,
    /// Nothing at all.
    Nothing,
}

impl Named for LogLevel {
    const ALL: &'static [LogLevel] =
        &[LogLevel::Debug, LogLevel::Verbose, LogLevel::Notice, LogLevel::Warning, LogLevel::Nothing];

    fn name(self) -> &'static str {
        match self {
            LogLevel::Debug => "debug",
            LogLevel::Verbose => "verbose",
            LogLevel::Notice => "notice",
            LogLevel::Warning => "warning",
            LogLevel::Nothing => "nothing",
        }
    }
}

impl LogLevel {
    /// The most verbose `tracing` level that is logged.
    pub fn level(self) -> LevelFilter {
        match self {
            LogLevel::Debug => LevelFilter::TRACE,
            LogLevel::Verbose => LevelFilter::DEBUG,
            LogLevel::Notice => LevelFilter::INFO,
            LogLevel::Warning => LevelFilter::WARN,
            LogLevel::Nothing => LevelFilter::OFF,
        }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Named for LogFormat {
    const ALL: &'static [LogFormat] = &[LogFormat::Text, LogFormat::Json];

    fn name(self) -> &'static str {
        match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }
    }
}

/// Text that another part of the server interprets.
pub(super) struct Text {
    pub example: &'static str,
}

impl Kind for Text {
    type Value = String;

    fn parse(&self, text: &str) -> Result<String, InvalidValue> {
        match text.len() <= PATH_BYTES_MAX && !text.contains(char::is_control) {
            true => Ok(text.to_owned()),
            false => Err(InvalidValue::new("the text is too long or has a control character", "")),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn placeholder(&self) -> &'static str {
        "LIST"
    }

    fn example(&self) -> String {
        self.example.into()
    }
}

/// A path, or empty for none.
pub(super) struct Path {
    /// Maximum length in bytes.
    pub bytes_max: usize,
}

impl Path {
    pub const FILE: Path = Path { bytes_max: PATH_BYTES_MAX };
    /// `sockaddr_un` holds 108 bytes, including the terminating NUL.
    pub const SOCKET: Path = Path { bytes_max: 107 };
}

impl Kind for Path {
    type Value = Option<PathBuf>;

    fn parse(&self, text: &str) -> Result<Option<PathBuf>, InvalidValue> {
        match text.len() {
            0 => Ok(None),
            len if len > self.bytes_max => {
                let reason = format!("the path is {len} bytes long, but the maximum is {}", self.bytes_max);
                Err(InvalidValue::new(reason, "use a shorter one"))
            }
            _ => Ok(Some(PathBuf::from(text))),
        }
    }

    fn show(&self, value: &Option<PathBuf>) -> String {
        value.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "PATH"
    }

    fn example(&self) -> String {
        "/run/pinion.sock".into()
    }
}

/// A comma-separated list of directories, possibly empty.
pub(super) struct Directories;

impl Kind for Directories {
    type Value = Vec<PathBuf>;

    fn parse(&self, text: &str) -> Result<Vec<PathBuf>, InvalidValue> {
        let mut directories = Vec::new();
        for text in text.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let directory = Path::FILE.parse(text)?;
            if directory.as_ref().is_some_and(|directory| directories.contains(directory)) {
                return Err(InvalidValue::new(format!("{text} is listed twice"), "remove the duplicate"));
            }
            directories.extend(directory);
        }
        Ok(directories)
    }

    fn show(&self, value: &Vec<PathBuf>) -> String {
        value.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(",")
    }

    fn placeholder(&self) -> &'static str {
        "PATH[,PATH...]"
    }

    fn example(&self) -> String {
        "/mnt/ssd/pinion".into()
    }
}

/// A directory, which must not be empty.
pub(super) struct Directory;

impl Kind for Directory {
    type Value = PathBuf;

    fn parse(&self, text: &str) -> Result<PathBuf, InvalidValue> {
        match text.is_empty() {
            true => Err(InvalidValue::new("the directory must not be empty", "")),
            false => Ok(PathBuf::from(text)),
        }
    }

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }

    fn placeholder(&self) -> &'static str {
        "PATH"
    }

    fn example(&self) -> String {
        "/dev/shm".into()
    }
}

/// The IDs of problems, separated by spaces or commas.
pub struct ProblemIds;

impl Kind for ProblemIds {
    type Value = Vec<&'static str>;

    fn parse(&self, text: &str) -> Result<Self::Value, InvalidValue> {
        let find = |word: &str| {
            let known = || status::problem_ids(true);
            let hint = || format!("choose from {}", known().collect::<Vec<_>>().join(", "));
            known().find(|id| id.eq_ignore_ascii_case(word)).ok_or_else(|| InvalidValue::new("unknown problem", hint()))
        };
        text.split([' ', ',']).filter(|word| !word.is_empty()).map(find).collect()
    }

    fn show(&self, ids: &Self::Value) -> String {
        ids.join(" ")
    }

    fn placeholder(&self) -> &'static str {
        "IDS"
    }

    fn example(&self) -> String {
        "idle-cores hot-key".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<K: Kind>(kind: &K, text: &str, expected: Result<&str, &str>) {
        let shown = kind.parse(text).map(|value| kind.show(&value)).map_err(|invalid| invalid.reason);
        assert_eq!(shown.as_deref().map_err(String::as_str), expected, "{text:?}");
    }

    #[test]
    fn seconds_are_integers() {
        check(&Seconds(0..=10), "10", Ok("10"));
        check(&Seconds(0..=10), "11", Err("argument must be between 0 and 10 inclusive"));
        check(&Seconds(0..=10), "1s", Err("argument couldn't be parsed into an integer"));
        assert_eq!(Seconds(0..=10).parse("7"), Ok(Duration::from_secs(7)));
    }

    #[test]
    fn paths_fit_a_socket_address() {
        let path = Path { bytes_max: 5 };
        check(&path, "", Ok(""));
        check(&path, "/run", Ok("/run"));
        check(&path, "/run/x", Err("the path is 6 bytes long, but the maximum is 5"));
    }
}
