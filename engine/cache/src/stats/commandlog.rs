//! The command logs: the most recent commands that were slow, or had a large request or reply.
//!
//! Invariants
//! - Each log holds its newest entries, up to its `max-len` setting. An entry holds at most `ARGS_MAX` arguments of
//!   `ARG_BYTES_MAX` bytes, plus a note on what was truncated.
//! - Secrets are never copied into a log.
//! - Nothing is copied for a command below the thresholds.
//! - One core keeps the logs for the whole process, so IDs are ordered and the length limits are global. An entry
//!   travels there through its client's core, which knows the client's address.

use std::collections::VecDeque;

use interface::config::CacheSettings;
use interface::spec::Command;
use keyspace::CoreId;
use protocol::Request;

use crate::session::Session;

/// The maximum number of arguments of an entry, including the truncation note.
const ARGS_MAX: usize = 32;
/// The maximum length of an argument, excluding the truncation note.
const ARG_BYTES_MAX: usize = 128;

/// The core that keeps the log.
pub const LOG_CORE: CoreId = CoreId(0);

/// The three logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// By execution time in microseconds. SLOWLOG shows this one.
    Slow,
    /// By the bytes of the request.
    LargeRequest,
    /// By the bytes of the reply.
    LargeReply,
}

impl LogKind {
    /// Every kind, in the order of `Cache::command_logs`.
    pub const ALL: [LogKind; 3] = [LogKind::Slow, LogKind::LargeRequest, LogKind::LargeReply];

    /// The name in COMMANDLOG.
    pub fn name(self) -> &'static str {
        match self {
            LogKind::Slow => "slow",
            LogKind::LargeRequest => "large-request",
            LogKind::LargeReply => "large-reply",
        }
    }

    /// The number of entries that the log keeps.
    pub fn count_max(self, settings: &CacheSettings) -> usize {
        (match self {
            LogKind::Slow => settings.slowlog_max_len,
            LogKind::LargeRequest => settings.commandlog_large_request_max_len,
            LogKind::LargeReply => settings.commandlog_large_reply_max_len,
        }) as usize
    }
}

/// A request and its client, as the logs show them.
#[derive(Clone, Debug)]
pub struct LoggedRequest {
    /// The request's arguments, truncated.
    pub args: Vec<Box<[u8]>>,
    /// The client's address.
    pub address: String,
    /// The client's name, or empty.
    pub client_name: String,
    /// The client's ID, if the client is connected to another core.
    pub origin_id: Option<u64>,
}

impl LoggedRequest {
    /// Copies the parts of a request that the log shows.
    pub(crate) fn new(command: Command, request: Request<'_>, session: &Session) -> LoggedRequest {
        LoggedRequest {
            args: shown(command, request),
            address: session.origin().address.clone(),
            client_name: session.name().to_owned(),
            origin_id: None,
        }
    }

    /// Heap memory in bytes.
    fn held_bytes(&self) -> usize {
        let args: usize = self.args.iter().map(|arg| arg.len() + size_of::<Box<[u8]>>()).sum();
        args + self.address.len() + self.client_name.len()
    }
}

/// An entry of a command log.
#[derive(Clone, Debug)]
pub struct CommandLogEntry {
    /// Increases by one per entry, since startup.
    pub id: u64,
    /// When the command finished, in Unix seconds.
    pub unix_seconds: u64,
    /// The command's duration in microseconds, or the size of its request or reply in bytes.
    pub amount: u64,
    /// The request and its client.
    pub request: LoggedRequest,
}

/// One command log.
#[derive(Debug, Default)]
pub struct CommandLog {
    /// Newest first.
    entries: VecDeque<CommandLogEntry>,
    next_id: u64,
    held_bytes: usize,
}

impl CommandLog {
    /// Adds an entry, and drops the oldest ones beyond `count_max`.
    pub fn add(&mut self, unix_seconds: u64, amount: u64, request: LoggedRequest, count_max: usize) {
        self.held_bytes += size_of::<CommandLogEntry>() + request.held_bytes();
        self.entries.push_front(CommandLogEntry { id: self.next_id, unix_seconds, amount, request });
        self.next_id += 1;
        self.trim(count_max);
    }

    /// Drops the oldest entries beyond `count_max`.
    pub fn trim(&mut self, count_max: usize) {
        while self.entries.len() > count_max {
            let oldest = self.entries.pop_back().expect("the log is not empty");
            self.held_bytes -= size_of::<CommandLogEntry>() + oldest.request.held_bytes();
        }
    }

    /// Drops all entries. IDs keep increasing.
    pub fn reset(&mut self) {
        self.trim(0);
    }

    /// The number of entries.
    #[allow(clippy::len_without_is_empty, reason = "nothing asks")]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &CommandLogEntry> {
        self.entries.iter()
    }

    /// Heap memory in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

fn shown(command: Command, request: Request<'_>) -> Vec<Box<[u8]>> {
    let count = request.len();
    let kept = if count > ARGS_MAX { ARGS_MAX - 1 } else { count };
    let mut args: Vec<Box<[u8]>> = (0..kept)
        .map(|index| match (command.spec().is_secret)(request, index) {
            true => REDACTED.into(),
            false => shortened(request.arg(index)),
        })
        .collect();
    if count > kept {
        args.push(format!("... ({} more arguments)", count - kept).into_bytes().into());
    }
    args
}

fn shortened(arg: &[u8]) -> Box<[u8]> {
    if arg.len() <= ARG_BYTES_MAX {
        return arg.into();
    }
    let note = format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX);
    [&arg[..ARG_BYTES_MAX], note.as_bytes()].concat().into()
}

/// The replacement for a secret argument.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

#[cfg(test)]
mod tests {
    use protocol::Arg;
    use rig::words;

    use super::*;

    fn check(line: &str, expected: &[&str]) {
        let words = words(line);
        let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
        let request = Request::new(&args);
        let mut command = Command::find(request.name()).expect("a command");
        if command.shape().is_container {
            command = command.subcommand(request.arg(1)).expect("a subcommand");
        }
        let shown = shown(command, request);
        let shown: Vec<_> = shown.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        assert_eq!(shown, expected, "{line}");
    }

    #[test]
    fn secrets_are_not_shown() {
        check("AUTH secret", &["AUTH", "(redacted)"]);
        check("auth user secret", &["auth", "(redacted)", "(redacted)"]);
        check(
            "HELLO 3 auth user secret SETNAME n",
            &["HELLO", "3", "auth", "(redacted)", "(redacted)", "SETNAME", "n"],
        );
        check(
            "CONFIG SET RequirePass secret timeout 5 masterauth x",
            &["CONFIG", "SET", "RequirePass", "(redacted)", "timeout", "5", "masterauth", "(redacted)"],
        );
        check("ACL SETUSER app on >secret", &["ACL", "SETUSER", "(redacted)", "(redacted)", "(redacted)"]);
        check("ACL DRYRUN app AUTH secret", &["ACL", "DRYRUN", "app", "AUTH", "(redacted)"]);
        check("SET requirepass secret", &["SET", "requirepass", "secret"]);
    }

    #[test]
    fn long_requests_are_truncated() {
        let keys: Vec<String> = (1..32).map(|i| i.to_string()).collect();
        let all: Vec<&str> = ["DEL"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        check(&all.join(" "), &all);
        let mut cut = all[..31].to_vec();
        cut.push("... (2 more arguments)");
        check(&format!("{} 32", all.join(" ")), &cut);
        check(&format!("GET {}", "a".repeat(128)), &["GET", &"a".repeat(128)]);
        check(&format!("GET {}", "a".repeat(130)), &["GET", &format!("{}... (2 more bytes)", "a".repeat(128))]);
    }

    #[test]
    fn only_the_newest_entries_stay() {
        let request = || LoggedRequest {
            args: vec![b"get".as_slice().into()],
            address: "a".into(),
            client_name: String::new(),
            origin_id: None,
        };
        let mut log = CommandLog::default();
        for second in 0..5 {
            log.add(second, 7, request(), 3);
        }
        let ids: Vec<u64> = log.entries().map(|entry| entry.id).collect();
        assert_eq!(ids, [4, 3, 2]);
        log.reset();
        assert_eq!((log.len(), log.held_bytes()), (0, 0));
        log.add(9, 7, request(), 0);
        assert_eq!(log.len(), 0);
        log.add(9, 7, request(), 1);
        assert_eq!(log.entries().next().map(|entry| entry.id), Some(6));
    }
}
