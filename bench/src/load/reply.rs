//! Protocol-independent replies, as the load generator sees them.

use std::ops::Range;

/// One reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// The write succeeded.
    Stored,
    /// The value of the key.
    Value(&'a [u8]),
    /// The server does not hold the key.
    Miss,
    /// The items of a multi-key read.
    Items(Items<'a>),
    /// An error reply, without the protocol's framing.
    Refused(&'a [u8]),
}

/// The items of a multi-key read, in the server's order.
#[derive(Debug)]
pub struct Items<'a> {
    /// Starts at the reply's first byte.
    input: &'a [u8],
    spans: &'a [ItemSpan],
}

impl<'a> Items<'a> {
    /// The items that `spans` marks in `input`.
    pub fn new(input: &'a [u8], spans: &'a [ItemSpan]) -> Items<'a> {
        Items { input, spans }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Each item.
    pub fn iter(&self) -> impl Iterator<Item = Item<'a>> {
        let input = self.input;
        let slice = move |span: &Option<Range<usize>>| span.clone().map(|span| &input[span]);
        self.spans.iter().map(move |span| Item { key: slice(&span.key), value: slice(&span.value) })
    }
}

/// Compares the items' contents, not their offsets.
impl PartialEq for Items<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Items<'_> {}

/// One item of a multi-key read.
#[derive(Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// The key, if the protocol echoes it. Otherwise the item's position identifies the key.
    pub key: Option<&'a [u8]>,
    /// The value; `None` for a miss.
    pub value: Option<&'a [u8]>,
}

/// The offsets of an item, relative to the start of the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemSpan {
    /// See [`Item::key`].
    pub key: Option<Range<usize>>,
    /// See [`Item::value`].
    pub value: Option<Range<usize>>,
}

/// The first reply of some input, and its length in bytes.
pub type Scan<'a> = Result<(Reply<'a>, usize), Stop>;

/// Why scanning found no reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Stop {
    /// More input is needed.
    Incomplete,
    /// Not a valid reply to a GET or SET.
    Broken,
}

/// The line that starts at `from`, without its CRLF, and the offset after it.
#[inline]
pub fn line_at(input: &[u8], from: usize) -> Result<(&[u8], usize), Stop> {
    let mut end = from;
    while input.get(end..end + 2).ok_or(Stop::Incomplete)? != b"\r\n" {
        end += 1;
    }
    Ok((&input[from..end], end + 2))
}

/// The offsets of the value at `start`, whose length is given in `digits`. A CRLF must follow it.
#[inline(always)]
pub fn value_at(input: &[u8], start: usize, digits: &[u8]) -> Result<Range<usize>, Stop> {
    let end = start + parse_length(digits).ok_or(Stop::Broken)?;
    match input.get(end..end + 2) {
        None => Err(Stop::Incomplete),
        Some(b"\r\n") => Ok(start..end),
        Some(_) => Err(Stop::Broken),
    }
}

/// Parses a decimal length. Rejects other characters, and values above 2^32.
pub fn parse_length(digits: &[u8]) -> Option<usize> {
    if digits.is_empty() || digits.len() > 10 {
        return None;
    }
    digits
        .iter()
        .try_fold(0_usize, |number, digit| digit.is_ascii_digit().then(|| number * 10 + usize::from(digit - b'0')))
}

/// A function that scans one reply and stores the spans of any items.
#[cfg(test)]
type ScanReply = for<'a> fn(&'a [u8], &'a mut Vec<ItemSpan>) -> Scan<'a>;

/// Feeds `stream` split at every offset, and expects the same replies each time.
#[cfg(test)]
pub fn check_at_every_cut(scan: ScanReply, stream: &[u8], expected: &[Reply<'_>]) {
    for cut in 0..=stream.len() {
        let mut at = 0;
        let mut replies = 0;
        for end in [cut, stream.len()] {
            loop {
                match scan(&stream[at..end], &mut Vec::new()) {
                    Ok((answer, consumed)) => {
                        assert!(consumed > 0 && at + consumed <= end);
                        assert_eq!(answer, expected[replies], "cut {cut}");
                        at += consumed;
                        replies += 1;
                    }
                    Err(Stop::Incomplete) => break,
                    Err(Stop::Broken) => panic!("cut {cut}: broken at {at}"),
                }
            }
        }
        assert_eq!((at, replies), (stream.len(), expected.len()), "cut {cut}");
    }
}
