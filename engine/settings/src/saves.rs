//! Value types for persistence settings.

use cache::config::{InvalidValue, Kind, Named};

/// A file name without a directory, for the setting with this name.
pub(super) struct FileName(pub &'static str);

impl Kind for FileName {
    type Value = String;

    fn parse(&self, text: &str) -> Result<String, InvalidValue> {
        match text.is_empty() || text.contains('/') || [".", ".."].contains(&text) {
            true => {
                let reason = format!("{} can't be a path, just a filename", self.0);
                Err(InvalidValue::new(reason, "set the directory with dir"))
            }
            false => Ok(text.to_owned()),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn example(&self) -> String {
        "cache.rdb".into()
    }
}

/// How to load values that only a module can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModuleValues {
    /// Reject the file.
    Refuse,
    /// Skip those keys.
    Skip,
}

impl Named for ModuleValues {
    const ALL: &'static [ModuleValues] = &[ModuleValues::Refuse, ModuleValues::Skip];

    fn name(self) -> &'static str {
        match self {
            ModuleValues::Refuse => "refuse",
            ModuleValues::Skip => "skip",
        }
    }
}

/// When the AOF is flushed to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendSync {
    /// Before the reply to each write.
    Always,
    /// About once per second.
    EverySecond,
    /// When the operating system decides.
    No,
}

impl Named for AppendSync {
    // Redis lists them in this order.
    const ALL: &'static [AppendSync] = &[AppendSync::EverySecond, AppendSync::Always, AppendSync::No];

    fn name(self) -> &'static str {
        match self {
            AppendSync::Always => "always",
            AppendSync::EverySecond => "everysec",
            AppendSync::No => "no",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_must_not_be_a_path() {
        for (text, is_valid) in [("dump.rdb", true), ("a/b", false), ("..", false), ("", false)] {
            assert_eq!(FileName("dbfilename").parse(text).is_ok(), is_valid, "{text}");
        }
    }
}
