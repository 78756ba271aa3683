//! The flags of a meta command: each is one letter, optionally followed by a token.

use item::Key;
use protocol::Arg;

use crate::memcache::Failure;
use crate::verbs::number::{self, Expiry};

/// Maximum length of an opaque flag (`O` and its token), in bytes.
const OPAQUE_BYTES_MAX: usize = 32;
const FLAGS_MAX: usize = 18;
const BAD_TOKEN: Failure = Failure::new("CLIENT_ERROR bad token in command line format");

/// The key and flags of a request.
pub(super) struct Flags<'a> {
    pub key: Key<'a>,
    /// In request order, which is also the order in the response.
    pub words: &'a [Arg<'a>],
    pub now_ms: u64,
    /// The flags that are present: bit n stands for the letter with ASCII code n.
    letters: u128,
}

impl<'a> Flags<'a> {
    pub fn read(key: Key<'a>, words: &'a [Arg<'a>], now_ms: u64) -> Result<Flags<'a>, Failure> {
        if words.len() > FLAGS_MAX {
            return Err(Failure::new("CLIENT_ERROR options flags are too long"));
        }
        let mut flags = Flags { key, words, now_ms, letters: 0 };
        for (letter, token) in words.iter().filter_map(|word| word.bytes().split_first()) {
            let (is_valid, failure) = match letter {
                b'N' | b'T' | b'R' => (number::exptime(token).is_some(), BAD_TOKEN),
                b'C' | b'E' => (number::unsigned(token).is_some(), BAD_TOKEN),
                b'J' | b'D' => (number::unsigned(token).is_some(), Failure::FORMAT),
                b'F' => (number::flags(token).is_some(), Failure::FORMAT),
                b'O' => (token.len() < OPAQUE_BYTES_MAX, Failure::new("CLIENT_ERROR opaque token too long")),
                b'b' => (!key.bytes.is_empty(), Failure::new("CLIENT_ERROR error decoding key")),
                // P and L are hints for memcached proxies. They are accepted and ignored.
                _ => (b"vcfhklqstuxIMPL".contains(letter), Failure::new("CLIENT_ERROR invalid flag")),
            };
            if !is_valid {
                return Err(failure);
            }
            if flags.has(*letter) {
                return Err(Failure::new("CLIENT_ERROR duplicate flag"));
            }
            flags.letters |= 1 << letter;
        }
        Ok(flags)
    }

    pub fn has(&self, letter: u8) -> bool {
        self.letters >> letter & 1 != 0
    }

    pub fn token(&self, letter: u8) -> Option<&'a [u8]> {
        self.has(letter).then(|| self.words.iter().find_map(|word| word.bytes().strip_prefix(&[letter])))?
    }

    pub fn number(&self, letter: u8) -> Option<u64> {
        number::unsigned(self.token(letter)?)
    }

    pub fn client_flags(&self) -> u32 {
        self.token(b'F').and_then(number::flags).unwrap_or(0)
    }

    /// The expiry time in a flag's token; `None` if the flag is absent, `Some(None)` for no expiry.
    pub fn deadline_ms(&self, letter: u8) -> Option<Option<u64>> {
        Some(Expiry::of(number::exptime(self.token(letter)?)?, self.now_ms).at_ms(self.now_ms))
    }
}
