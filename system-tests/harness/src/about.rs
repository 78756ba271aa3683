//! Run metadata for reports: the command, machine, version and date.

use std::env;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::host::Machine;

/// Metadata of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct About {
    /// A description of what was measured.
    pub title: String,
    /// The command line, without passwords.
    pub command: String,
    /// The machine that ran the load.
    pub machine: Machine,
    /// Version of this program.
    pub version: String,
    /// The time of the run, in Unix seconds.
    pub at_unix_s: u64,
}

impl About {
    /// Describes the current process.
    #[allow(clippy::disallowed_methods, reason = "the date on a report is the wall clock's")]
    pub fn new(title: String) -> About {
        let at_unix_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let command = command(env::args());
        About { title, command, machine: Machine::read(0), version: env!("CARGO_PKG_VERSION").into(), at_unix_s }
    }
}

/// Quotes the arguments for a shell, and omits the values of password flags.
pub(crate) fn command(words: impl Iterator<Item = String>) -> String {
    let (mut line, mut is_secret) = (Vec::new(), false);
    for word in words {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,%@+".contains(c);
        line.push(match word.split_once('=') {
            _ if is_secret => "***".to_owned(),
            Some(("--authenticate", _)) => "--authenticate=***".to_owned(),
            _ if word.starts_with("-a") && !word.starts_with("--") && word.len() > 2 => "-a***".to_owned(),
            _ if let Some((scheme, rest)) = word.split_once("://")
                && let Some((_, address)) = rest.rsplit_once('@') =>
            {
                format!("{scheme}://***@{address}")
            }
            _ if !word.is_empty() && word.chars().all(is_plain) => word.clone(),
            _ => format!("'{}'", word.replace('\'', r"'\''")),
        });
        is_secret = word == "-a" || word == "--authenticate";
    }
    line.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_quoted_and_omits_passwords() {
        let line = |words: &[&str]| command(words.iter().map(|word| (*word).to_owned()));
        assert_eq!(
            line(&["b", "load", "-d", "64", "--command", "GET __key__"]),
            "b load -d 64 --command 'GET __key__'"
        );
        for words in [
            &["b", "-a", "secret", "-n"][..],
            &["b", "--authenticate=secret"],
            &["b", "-asecret"],
            &["--uri=rediss://me:secret@h"],
        ] {
            let line = line(words);
            assert!(!line.contains("secret") && line.contains("***"), "{line}");
        }
    }
}
