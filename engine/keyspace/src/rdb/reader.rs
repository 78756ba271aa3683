//! Reads RDB lengths and strings from a byte slice.

use std::borrow::Cow;

use super::{lzf, special};

/// A cursor over RDB bytes. Each method returns `None` if they are corrupt or truncated.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    /// The longest string that may be decompressed.
    pub inflated_bytes_max: usize,
    /// Reading has failed because of a limit, not because of corruption.
    pub is_too_large: bool,
}

/// A string's prefix: its length or a special encoding.
enum Length {
    Plain(u64),
    Special(u8),
}

impl<'a> Reader<'a> {
    pub fn new(rest: &'a [u8]) -> Reader<'a> {
        Reader { rest, inflated_bytes_max: usize::MAX, is_too_large: false }
    }

    /// The number of unread bytes.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    /// True if all bytes have been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*taken)
    }

    #[inline]
    pub fn slice(&mut self, count: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(usize::try_from(count).ok()?)?;
        self.rest = rest;
        Some(taken)
    }

    #[inline]
    fn length_or_special(&mut self) -> Option<Length> {
        let [first] = self.take()?;
        Some(Length::Plain(match first >> 6 {
            0 => u64::from(first & 0x3F),
            1 => u64::from(u16::from_be_bytes([first & 0x3F, self.take::<1>()?[0]])),
            2 if first == 0x80 => u64::from(u32::from_be_bytes(self.take()?)),
            2 if first == 0x81 => u64::from_be_bytes(self.take()?),
            3 => return Some(Length::Special(first & 0x3F)),
            _ => return None,
        }))
    }

    /// Fails, and records why, unless a size `fits` its limit.
    #[inline]
    pub fn check_size(&mut self, fits: bool) -> Option<()> {
        self.is_too_large |= !fits;
        fits.then_some(())
    }

    pub fn length(&mut self) -> Option<u64> {
        match self.length_or_special()? {
            Length::Plain(length) => Some(length),
            Length::Special(_) => None,
        }
    }

    /// The length of a string that has no special encoding. Otherwise nothing is read.
    pub fn plain_length(&mut self) -> Option<u64> {
        self.rest.first().filter(|first| *first >> 6 != 3)?;
        self.length()
    }

    #[inline]
    pub fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        let number = match self.length_or_special()? {
            Length::Plain(length) => return self.slice(length).map(Cow::Borrowed),
            Length::Special(special::INT8) => i32::from(i8::from_le_bytes(self.take()?)),
            Length::Special(special::INT16) => i32::from(i16::from_le_bytes(self.take()?)),
            Length::Special(special::INT32) => i32::from_le_bytes(self.take()?),
            Length::Special(special::LZF) => {
                let (compressed_bytes, bytes) = (self.length()?, self.length()?);
                let (compressed, bytes) = (self.slice(compressed_bytes)?, usize::try_from(bytes).ok()?);
                self.check_size(bytes <= self.inflated_bytes_max)?;
                return lzf::inflate(compressed, bytes).map(Cow::Owned);
            }
            Length::Special(_) => return None,
        };
        Some(Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec()))
    }
}
