//! Finds the arguments of a request that a server has encoded, without copying or keeping state.
//!
//! Absent on purpose: errors and limits. Anything that is not recognized here is left to a full parser.

/// No count or length has more digits.
const DIGITS_MAX: usize = 10;

/// If `bytes` starts with a complete array of bulk strings, returns its length. Calls `on_arg` for each string, also
/// if a later one turns out to be incomplete.
#[inline]
pub fn scan_request<'a>(bytes: &'a [u8], mut on_arg: impl FnMut(&'a [u8])) -> Option<usize> {
    let (count, mut rest) = header(b'*', bytes)?;
    for _ in 0..count {
        let (len, after) = header(b'$', rest)?;
        let (arg, after) = after.split_at_checked(len)?;
        rest = after.strip_prefix(b"\r\n")?;
        on_arg(arg);
    }
    Some(bytes.len() - rest.len())
}

/// Parses a line such as `$12\r\n`. Returns its number and the bytes after it.
#[inline]
fn header(kind: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut rest) = (0, bytes.strip_prefix(&[kind])?);
    for _ in 0..DIGITS_MAX {
        let [digit @ b'0'..=b'9', after @ ..] = rest else { return None };
        (number, rest) = (number * 10 + usize::from(digit - b'0'), after);
        if let Some(after) = rest.strip_prefix(b"\r\n") {
            return Some((number, after));
        }
    }
    None
}
