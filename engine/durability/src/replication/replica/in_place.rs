//! Finds a write of one key in received bytes, without copying it.
//!
//! One thread splits the stream for all cores, so its cost per command limits a replica. See the `replica` workload of
//! the `hand_over` bench.
//!
//! Absent on purpose: errors. Anything that is not recognized here is left to `RawCommand::read`.

use protocol::scan_request;

/// If `bytes` starts with a complete command that writes exactly one key, returns the command and that key.
#[inline]
pub fn single_key_write(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // The name, and the key or a subcommand and its key.
    let (mut args, mut count): ([&[u8]; 3], _) = ([&[]; 3], 0);
    let len = scan_request(bytes, |arg| {
        args.get_mut(count).into_iter().for_each(|place| *place = arg);
        count += 1;
    })?;
    let key = args.get(cache::only_written_key(args[0], args[1], count)?)?;
    Some((&bytes[..len], key))
}

#[cfg(test)]
mod tests {
    use client::request;

    use super::*;

    #[test]
    fn only_a_complete_write_of_one_key_is_found() {
        for (text, key) in [
            ("SET k a\r\nb", Some("k")),
            ("set  v PXAT 1234567890123", Some("")),
            ("UNLINK k", Some("k")),
            ("XGROUP SETID k g 0", Some("k")),
            ("DEL a b", None),
            ("GET k", None),
            ("MULTI", None),
            ("SELECT 1", None),
        ] {
            let command = request(Vec::from_iter(text.split(' ')));
            let expected = key.map(|key| (&command[..], key.as_bytes()));
            assert_eq!(single_key_write(&command.repeat(2)), expected, "{text}");
            assert!((0..command.len()).all(|len| single_key_write(&command[..len]).is_none()), "{text}");
        }
    }

    #[test]
    fn malformed_commands_are_not_found() {
        for input in [
            "*0\r\n",
            "*\r\n",
            "#TS:1\r\n*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n",
            "*2\r\n$3\r\nDEL\r\n$\r\n\r\n",
            "*2\r\n$3\r\nDEL\r\n$-1\r\n\r\n",
            "*2\r\n$3\r\nDEL\r\n$1\r\nkey\r\n",
            "*2\r\n$3\r\nDEL\r\n$18446744073709551617\r\nk\r\n",
        ] {
            assert_eq!(single_key_write(input.as_bytes()), None, "{input:?}");
        }
    }
}
