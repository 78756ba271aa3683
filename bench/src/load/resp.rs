//! Allocation-free encoding and scanning of GET, MGET and SET, specialised for the load generator's hot loop.

use super::reply::{ItemSpan, Items, Reply, Scan, Stop, line_at, parse_length, value_at};

/// Appends `GET key`.
pub fn write_get(key: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
    write_key(key, out);
}

/// Starts an `MGET` of `count` keys. Add them with [`write_key`].
pub fn begin_get_many(count: usize, out: &mut Vec<u8>) {
    out.push(b'*');
    out.extend_from_slice(itoa::Buffer::new().format(count + 1).as_bytes());
    out.extend_from_slice(b"\r\n$4\r\nMGET\r\n");
}

/// Appends one key of an `MGET`.
#[inline]
pub fn write_key(key: &[u8], out: &mut Vec<u8>) {
    write_header(b'$', key.len(), out);
    out.extend_from_slice(key);
    out.extend_from_slice(b"\r\n");
}

/// Appends `SET key value [EX seconds]`; `write_value` appends exactly `value_bytes`.
pub fn write_set(
    key: &[u8],
    value_bytes: usize,
    expire_s: Option<u64>,
    out: &mut Vec<u8>,
    write_value: impl FnOnce(&mut Vec<u8>),
) {
    out.extend_from_slice(if expire_s.is_some() { b"*5\r\n$3\r\nSET\r\n" } else { b"*3\r\n$3\r\nSET\r\n" });
    write_key(key, out);
    write_header(b'$', value_bytes, out);
    write_value(out);
    if let Some(seconds) = expire_s {
        let mut digits = itoa::Buffer::new();
        let seconds = digits.format(seconds).as_bytes();
        out.extend_from_slice(b"\r\n$2\r\nEX\r\n");
        write_header(b'$', seconds.len(), out);
        out.extend_from_slice(seconds);
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends the line that starts an array (`*`) or a bulk string (`$`).
#[inline]
pub fn write_header(kind: u8, length: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Scans the reply to a GET or SET. Other types, such as arrays, count as a broken stream.
pub fn scan(input: &[u8]) -> Scan<'_> {
    let kind = *input.first().ok_or(Stop::Incomplete)?;
    if !b"+-$_".contains(&kind) {
        return Err(Stop::Broken);
    }
    let (line, next) = line_at(input, 1)?;
    match kind {
        b'+' => Ok((Reply::Stored, next)),
        b'-' => Ok((Reply::Refused(line), next)),
        _ if kind == b'_' || line == b"-1" => Ok((Reply::Miss, next)),
        _ => value_at(input, next, line).map(|value| (Reply::Value(&input[value.clone()]), value.end + 2)),
    }
}

/// Scans a reply of any type. Anything but an error, a value or a null counts as success.
pub fn scan_any(input: &[u8]) -> Scan<'_> {
    if input.first().is_some_and(|kind| b"-$_".contains(kind)) {
        return scan(input);
    }
    let end = client::Scanner::default().scan(input).map_err(|_| Stop::Broken)?;
    Ok((Reply::Stored, end.ok_or(Stop::Incomplete)?))
}

/// Scans the reply to an MGET: an array of values and nulls, or any reply that [`scan`] accepts.
pub fn scan_items<'a>(input: &'a [u8], spans: &'a mut Vec<ItemSpan>) -> Scan<'a> {
    if input.first() != Some(&b'*') {
        return scan(input);
    }
    let (count, mut at) = line_at(input, 1)?;
    spans.clear();
    for _ in 0..parse_length(count).ok_or(Stop::Broken)? {
        let (item, consumed) = scan(&input[at..])?;
        at += consumed;
        let value = match item {
            Reply::Value(value) => Some(at - 2 - value.len()..at - 2),
            Reply::Miss => None,
            Reply::Stored | Reply::Refused(_) | Reply::Items(_) => return Err(Stop::Broken),
        };
        spans.push(ItemSpan { key: None, value });
    }
    Ok((Reply::Items(Items::new(input, spans)), at))
}

#[cfg(test)]
mod tests {
    use super::super::reply::check_at_every_cut;
    use super::*;

    #[test]
    fn replies_are_the_same_at_every_cut() {
        check_at_every_cut(
            |input, _| scan(input),
            b"+OK\r\n$-1\r\n$0\r\n\r\n$4\r\na\r\nb\r\n_\r\n-OOM command not allowed\r\n$1\r\nx\r\n",
            &[
                Reply::Stored,
                Reply::Miss,
                Reply::Value(b""),
                Reply::Value(b"a\r\nb"),
                Reply::Miss,
                Reply::Refused(b"OOM command not allowed"),
                Reply::Value(b"x"),
            ],
        );
    }

    #[test]
    fn replies_to_many_keys_are_the_same_at_every_cut() {
        let stream = b"*3\r\n$1\r\na\r\n$-1\r\n$4\r\nb\r\nb\r\n*0\r\n-OOM no\r\n+OK\r\n*1\r\n_\r\n";
        let found = |value| ItemSpan { key: None, value: Some(value) };
        let missed = || ItemSpan { key: None, value: None };
        let three = [found(8..9), missed(), found(20..24)];
        check_at_every_cut(
            scan_items,
            stream,
            &[
                Reply::Items(Items::new(stream, &three)),
                Reply::Items(Items::new(&stream[26..], &[])),
                Reply::Refused(b"OOM no"),
                Reply::Stored,
                Reply::Items(Items::new(&stream[44..], &[missed()])),
            ],
        );
        let values: Vec<_> = Items::new(stream, &three).iter().map(|item| item.value).collect();
        assert_eq!(values, [Some(b"a".as_slice()), None, Some(b"b\r\nb")]);
    }

    #[test]
    fn replies_of_any_type_are_the_same_at_every_cut() {
        check_at_every_cut(
            |input, _| scan_any(input),
            b":1\r\n*2\r\n:1\r\n*1\r\n$1\r\na\r\n%1\r\n+k\r\n,1.5\r\n*-1\r\n-ERR no\r\n$1\r\nv\r\n_\r\n",
            &[
                Reply::Stored,
                Reply::Stored,
                Reply::Stored,
                Reply::Stored,
                Reply::Refused(b"ERR no"),
                Reply::Value(b"v"),
                Reply::Miss,
            ],
        );
        assert_eq!(scan_any(b"hello\r\n"), Err(Stop::Broken));
    }

    #[test]
    fn invalid_items_are_rejected() {
        for input in ["*x\r\n", "*-1\r\n", "*1\r\n+OK\r\n", "*1\r\n*1\r\n", "*1\r\n-ERR\r\n", "*1\r\n:1\r\n", ":1\r\n"]
        {
            assert_eq!(scan_items(input.as_bytes(), &mut Vec::new()), Err(Stop::Broken), "{input:?}");
        }
    }

    #[test]
    fn invalid_replies_are_rejected() {
        for input in ["*1\r\n", ":1\r\n", "x", "\r\n", "$x\r\n", "$99999999999\r\n", "$1\r\nabc", "$-2\r\n"] {
            assert_eq!(scan(input.as_bytes()), Err(Stop::Broken), "{input:?}");
        }
    }
}
