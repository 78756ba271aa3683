//! Encodes ms and scans the replies to the memcached meta commands.

use super::memcache::{ItemOffsets, TTL_S_MAX, reply_line, scan_list, write_between};
use super::reply::{ItemSpan, Reply, Scan, Stop, value_at};

const VALUE: &[u8] = b"VA ";

/// Appends `ms key bytes [Tseconds]` and the value; `write_value` appends exactly `value_bytes`.
pub fn write_set(
    key: &[u8],
    value_bytes: usize,
    expire_s: Option<u64>,
    out: &mut Vec<u8>,
    write_value: impl FnOnce(&mut Vec<u8>),
) {
    let mut digits = itoa::Buffer::new();
    write_between(b"ms ", key, b" ", out);
    out.extend_from_slice(digits.format(value_bytes).as_bytes());
    if let Some(seconds) = expire_s {
        out.extend_from_slice(b" T");
        out.extend_from_slice(digits.format(seconds.min(TTL_S_MAX)).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
    write_value(out);
    out.extend_from_slice(b"\r\n");
}

/// Reads the first reply.
pub fn scan(input: &[u8]) -> Scan<'_> {
    let (line, next) = reply_line(input, 0)?;
    if let Some(rest) = line.strip_prefix(VALUE) {
        return item(input, rest, next).map(|(_, value)| (Reply::Value(&input[value.clone()]), value.end + 2));
    }
    match line.split(|byte| *byte == b' ').next().unwrap_or_default() {
        // The password is sent as a classic `set`.
        b"HD" | b"STORED" => Ok((Reply::Stored, next)),
        b"EN" | b"NF" => Ok((Reply::Miss, next)),
        b"NS" | b"EX" | b"ERROR" | b"SERVER_ERROR" | b"CLIENT_ERROR" => Ok((Reply::Refused(line), next)),
        _ => Err(Stop::Broken),
    }
}

/// Scans the reply to a multi-key read: items up to MN, or any reply that [`scan`] accepts.
pub fn scan_items<'a>(input: &'a [u8], spans: &'a mut Vec<ItemSpan>) -> Scan<'a> {
    scan_list(input, spans, [VALUE, b"MN"], item, scan)
}

/// `rest` is `bytes [kKEY]`, and the value starts at `start`.
#[inline]
fn item(input: &[u8], rest: &[u8], start: usize) -> Result<ItemOffsets, Stop> {
    let mut words = rest.split(|byte| *byte == b' ');
    let value = value_at(input, start, words.next().unwrap_or_default())?;
    // The key is the only flag requested, so it extends to the end of the line.
    let key = words.next().and_then(|word| word.strip_prefix(b"k")).map(|key| start - 2 - key.len()..start - 2);
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use super::super::reply::{Items, check_at_every_cut};
    use super::*;

    #[test]
    fn replies_are_the_same_at_every_cut() {
        check_at_every_cut(
            |input, _| scan(input),
            b"HD\r\nEN\r\nVA 4\r\na\r\nb\r\nVA 0 f1\r\n\r\nNF\r\nNS\r\nSERVER_ERROR out of memory\r\n",
            &[
                Reply::Stored,
                Reply::Miss,
                Reply::Value(b"a\r\nb"),
                Reply::Value(b""),
                Reply::Miss,
                Reply::Refused(b"NS"),
                Reply::Refused(b"SERVER_ERROR out of memory"),
            ],
        );
        assert_eq!(scan(b"VALUE k 0 0\r\n"), Err(Stop::Broken));
    }

    #[test]
    fn replies_to_many_keys_are_the_same_at_every_cut() {
        let stream = b"VA 1 kk1\r\na\r\nVA 0 kk22\r\n\r\nMN\r\nMN\r\nERROR\r\n".as_slice();
        let two =
            [ItemSpan { key: Some(6..8), value: Some(10..11) }, ItemSpan { key: Some(19..22), value: Some(24..24) }];
        let expected =
            [Reply::Items(Items::new(stream, &two)), Reply::Items(Items::new(b"", &[])), Reply::Refused(b"ERROR")];
        check_at_every_cut(scan_items, stream, &expected);
    }
}
