//! Classifies and rewrites the commands of the replication stream.
//!
//! Primaries before Redis 7.0 propagate TTLs relative to the current time. They are rewritten as absolute expiry times,
//! so that a key that has expired on the primary does not live longer here.

use client::{RawCommand, request};

/// Arguments up to this length are valid as a key and as a value under any memory limit.
const PLAIN_ARG_BYTES_MAX: usize = 16 * 1024;
/// Every command accepts expiry times below this one, which is in Unix milliseconds and falls in the year 2248.
const TIME_MS_MAX: u64 = 1 << 43;

/// Commands that can take a relative TTL.
const WITH_RELATIVE_TTL: [&str; 7] = ["set", "setex", "psetex", "getex", "expire", "pexpire", "restore"];

/// Parses the argument at `index` as an unsigned integer.
pub fn number_at(command: &RawCommand, index: usize) -> Option<u64> {
    str::from_utf8(command.arg(index)).ok()?.parse().ok()
}

/// True if the command cannot fail, whatever its keys hold, unless the host is out of memory.
pub fn is_infallible(command: &RawCommand) -> bool {
    let is_time = |index| number_at(command, index).is_some_and(|ms| (1..TIME_MS_MAX).contains(&ms));
    command.args().all(|arg| arg.len() <= PLAIN_ARG_BYTES_MAX)
        && match command.args().len() {
            0 => false,
            1 => command.is("ping"),
            2 if command.is("ping") || command.is("select") || command.is("persist") => true,
            3 if command.is("set") => true,
            3 if command.is("pexpireat") => is_time(2),
            5 if command.is("set") => command.arg(3).eq_ignore_ascii_case(b"pxat") && is_time(4),
            _ => command.is("del") || command.is("unlink"),
        }
}

/// Re-encodes a command that has a relative TTL with an absolute expiry time. `None` for any other command.
pub fn with_absolute_expiry(command: &RawCommand, mut now_ms: impl FnMut() -> u64) -> Option<Vec<u8>> {
    if !WITH_RELATIVE_TTL.iter().any(|name| command.is(name)) {
        return None;
    }
    let mut expiry = |index: usize, unit_ms: u64| -> Option<String> {
        let ttl_ms = number_at(command, index)?.checked_mul(unit_ms)?;
        Some(now_ms().checked_add(ttl_ms)?.to_string())
    };
    let is = |index: usize, option: &[u8]| command.arg(index).eq_ignore_ascii_case(option);
    let (key, arg_count) = (command.arg(1), command.args().len());
    let encode = |args: &[&[u8]]| Some(request(args));
    match command.arg(0).to_ascii_lowercase().as_slice() {
        b"expire" => encode(&[b"PEXPIREAT", key, expiry(2, 1000)?.as_bytes()]),
        b"pexpire" => encode(&[b"PEXPIREAT", key, expiry(2, 1)?.as_bytes()]),
        b"setex" => encode(&[b"SET", key, command.arg(3), b"PXAT", expiry(2, 1000)?.as_bytes()]),
        b"psetex" => encode(&[b"SET", key, command.arg(3), b"PXAT", expiry(2, 1)?.as_bytes()]),
        b"restore" if command.arg(2) != b"0" && !(4..arg_count).any(|index| is(index, b"absttl")) => {
            let at_ms = expiry(2, 1)?;
            let mut args: Vec<&[u8]> = command.args().chain([&b"ABSTTL"[..]]).collect();
            args[2] = at_ms.as_bytes();
            encode(&args)
        }
        b"set" | b"getex" => {
            // The options of SET start after its value.
            let first_option = if command.is("set") { 3 } else { 2 };
            let option = (first_option..arg_count).find(|&index| is(index, b"ex") || is(index, b"px"))?;
            let at_ms = expiry(option + 1, if is(option, b"ex") { 1000 } else { 1 })?;
            let mut args: Vec<&[u8]> = command.args().collect();
            (args[option], args[option + 1]) = (b"PXAT", at_ms.as_bytes());
            encode(&args)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(text: &str) -> Vec<u8> {
        request(text.split(' ').collect::<Vec<_>>())
    }

    fn command(text: &str) -> RawCommand {
        let mut command = RawCommand::default();
        command.read(&mut client::Reader::new(&encode(text)[..])).unwrap();
        command
    }

    #[test]
    fn only_plain_overwrites_and_removals_are_infallible() {
        for text in ["SET k v", "set k v PXAT 5", "DEL a b c", "UNLINK a", "PEXPIREAT k 5", "PERSIST k", "PING"] {
            assert!(is_infallible(&command(text)), "{text}");
        }
        let long_key = format!("DEL a {}", "k".repeat(PLAIN_ARG_BYTES_MAX + 1));
        for text in ["SET k v GET", "SET k v PXAT 0", "SET k v NEW 5", "PEXPIREAT k x", "INCR k", "DEL", &long_key] {
            assert!(!is_infallible(&command(text)), "{text}");
        }
    }

    #[test]
    fn relative_ttls_become_absolute_expiry_times() {
        for (given, expected) in [
            ("EXPIRE k 10", Some("PEXPIREAT k 11000")),
            ("pexpire k 10", Some("PEXPIREAT k 1010")),
            ("SETEX k 2 v", Some("SET k v PXAT 3000")),
            ("SET k v EX 2", Some("SET k v PXAT 3000")),
            ("SET k ex px 5 NX", Some("SET k ex PXAT 1005 NX")),
            ("GETEX k EX 1", Some("GETEX k PXAT 2000")),
            ("SET k ex", None),
            ("SET k v EX", None),
            ("RESTORE k 500 x REPLACE", Some("RESTORE k 1500 x REPLACE ABSTTL")),
            ("RESTORE k 500 x ABSTTL", None),
            ("RESTORE k 0 x", None),
            ("SET k v PXAT 5", None),
            ("DEL k", None),
        ] {
            assert_eq!(with_absolute_expiry(&command(given), || 1000), expected.map(encode), "{given}");
        }
    }
}
