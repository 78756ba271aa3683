//! Encodes set and scans replies in the memcached text protocol, and has what it shares with the meta commands.

use std::ops::Range;

use super::reply::{ItemSpan, Items, Reply, Scan, Stop, line_at, value_at};

/// Thirty days. memcached reads a larger TTL as a Unix timestamp.
pub const TTL_S_MAX: u64 = 60 * 60 * 24 * 30;

const END: &[u8] = b"END\r\n";
const VALUE: &[u8] = b"VALUE ";

/// The offsets of an item's key, if the reply has it, and of its value.
pub type ItemOffsets = (Option<Range<usize>>, Range<usize>);

/// Appends a key between two texts.
#[inline]
pub fn write_between(before: &[u8], key: &[u8], after: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(before);
    out.extend_from_slice(key);
    out.extend_from_slice(after);
}

/// Appends `set key 0 expiry bytes` and the value; `write_value` appends exactly `value_bytes`.
pub fn write_set(
    key: &[u8],
    value_bytes: usize,
    expire_s: Option<u64>,
    out: &mut Vec<u8>,
    write_value: impl FnOnce(&mut Vec<u8>),
) {
    let mut digits = itoa::Buffer::new();
    write_between(b"set ", key, b" 0 ", out);
    out.extend_from_slice(digits.format(expire_s.unwrap_or(0).min(TTL_S_MAX)).as_bytes());
    write_between(b" ", digits.format(value_bytes).as_bytes(), b"\r\n", out);
    write_value(out);
    out.extend_from_slice(b"\r\n");
}

/// Reads the first reply.
pub fn scan(input: &[u8]) -> Scan<'_> {
    if input.starts_with(VALUE) {
        let (rest, next) = line_at(input, VALUE.len())?;
        let (_, value) = item(input, rest, next)?;
        let end = value.end + 2 + END.len();
        let is_last = input.get(value.end + 2..end).ok_or(Stop::Incomplete)? == END;
        return if is_last { Ok((Reply::Value(&input[value]), end)) } else { Err(Stop::Broken) };
    }
    let (line, next) = reply_line(input, 0)?;
    match line {
        b"STORED" | b"DELETED" => Ok((Reply::Stored, next)),
        b"END" | b"NOT_FOUND" => Ok((Reply::Miss, next)),
        b"NOT_STORED" | b"ERROR" => Ok((Reply::Refused(line), next)),
        _ if line.starts_with(b"SERVER_ERROR") || line.starts_with(b"CLIENT_ERROR") => Ok((Reply::Refused(line), next)),
        _ => Err(Stop::Broken),
    }
}

/// Scans the reply to a multi-key `get`: items up to END, or any reply that [`scan`] accepts.
pub fn scan_items<'a>(input: &'a [u8], spans: &'a mut Vec<ItemSpan>) -> Scan<'a> {
    scan_list(input, spans, [VALUE, b"END"], item, scan)
}

/// Scans items, whose lines start with `prefix`, up to the line `last`. `item` gets the rest of an item's line and the
/// offset after it. Any other line, such as an error in the middle, is left to `scan` and ends the reply.
#[inline]
pub fn scan_list<'a>(
    input: &'a [u8],
    spans: &'a mut Vec<ItemSpan>,
    [prefix, last]: [&[u8]; 2],
    item: impl Fn(&[u8], &[u8], usize) -> Result<ItemOffsets, Stop>,
    scan: impl Fn(&'a [u8]) -> Scan<'a>,
) -> Scan<'a> {
    let mut at = 0;
    spans.clear();
    while input[at..].starts_with(prefix) {
        let (rest, next) = line_at(input, at + prefix.len())?;
        let (key, value) = item(input, rest, next)?;
        at = value.end + 2;
        spans.push(ItemSpan { key, value: Some(value) });
    }
    match reply_line(input, at)? {
        (line, next) if line == last => Ok((Reply::Items(Items::new(input, spans)), next)),
        _ => scan(&input[at..]).map(|(reply, consumed)| (reply, at + consumed)),
    }
}

/// Like [`line_at`]. Every reply starts with a capital letter, which is enough to detect a desynchronised stream
/// without waiting for the end of a line.
#[inline]
pub fn reply_line(input: &[u8], from: usize) -> Result<(&[u8], usize), Stop> {
    let could_be_reply = || input.get(from).is_none_or(u8::is_ascii_uppercase);
    line_at(input, from).map_err(|stop| if could_be_reply() { stop } else { Stop::Broken })
}

/// `rest` is `key flags bytes [cas]`, and the value starts at `start`.
#[inline(always)]
fn item(input: &[u8], rest: &[u8], start: usize) -> Result<ItemOffsets, Stop> {
    let mut words = rest.split(|byte| *byte == b' ');
    let (key, digits) = words.next().zip(words.nth(1)).ok_or(Stop::Broken)?;
    let key_start = start - 2 - rest.len();
    Ok((Some(key_start..key_start + key.len()), value_at(input, start, digits)?))
}

#[cfg(test)]
mod tests {
    use super::super::reply::check_at_every_cut;
    use super::*;

    #[test]
    fn replies_are_the_same_at_every_cut() {
        check_at_every_cut(
            |input, _| scan(input),
            concat!(
                "STORED\r\nEND\r\nVALUE k 0 4\r\na\r\nb\r\nEND\r\nVALUE k 0 0\r\n\r\nEND\r\n",
                "SERVER_ERROR out of memory\r\nERROR\r\n",
            )
            .as_bytes(),
            &[
                Reply::Stored,
                Reply::Miss,
                Reply::Value(b"a\r\nb"),
                Reply::Value(b""),
                Reply::Refused(b"SERVER_ERROR out of memory"),
                Reply::Refused(b"ERROR"),
            ],
        );
    }

    #[test]
    fn replies_to_many_keys_are_the_same_at_every_cut() {
        let stream = concat!(
            "VALUE k1 0 4\r\na\r\nb\r\nVALUE k22 7 0 9\r\n\r\nEND\r\nEND\r\n",
            "VALUE k 0 1\r\nx\r\nSERVER_ERROR out of memory\r\nSTORED\r\n",
        )
        .as_bytes();
        let two =
            [ItemSpan { key: Some(6..8), value: Some(14..18) }, ItemSpan { key: Some(26..29), value: Some(37..37) }];
        check_at_every_cut(
            scan_items,
            stream,
            &[
                Reply::Items(Items::new(stream, &two)),
                Reply::Items(Items::new(&stream[44..], &[])),
                Reply::Refused(b"SERVER_ERROR out of memory"),
                Reply::Stored,
            ],
        );
        let items: Vec<_> = Items::new(stream, &two).iter().map(|item| (item.key, item.value)).collect();
        assert_eq!(items, [(Some(b"k1".as_slice()), Some(b"a\r\nb".as_slice())), (Some(b"k22"), Some(b""))]);
    }

    #[test]
    fn invalid_items_are_rejected() {
        for input in
            ["+OK\r\n", "VALUE k 0\r\n", "VALUE k 0 1\r\nabc", "VALUE k 0 1\r\na\r\nx", "VALUE k 0 0\r\n\r\nHM\r\n"]
        {
            assert_eq!(scan_items(input.as_bytes(), &mut Vec::new()), Err(Stop::Broken), "{input:?}");
        }
    }

    #[test]
    fn invalid_replies_are_rejected() {
        for input in ["+OK\r\n", "x", "VALUE k 0 x\r\n", "VALUE k\r\n", "HELLO\r\n", "VALUE k 0 1\r\nab\r\nEND\r\n"] {
            assert_eq!(scan(input.as_bytes()), Err(Stop::Broken), "{input:?}");
        }
    }
}
