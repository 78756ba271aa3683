//! The trailer that follows the value in an object that Pinion has written.
//!
//! ```text
//! value:      | value | expiry time, Unix ms, u64 LE; all ones if none | nonce, 16 bytes | 00 "PINION" 01 |
//! tombstone:                                                           | nonce, 16 bytes | 00 "PINION" 00 |
//! ```
//!
//! Any other object is a value as it is. The trailer is in the body, and not in metadata, because the ETag of S3 is a
//! hash of the body alone, and because tools that copy objects may drop metadata.

const VALUE_MARK: &[u8; 8] = b"\0PINION\x01";
const TOMBSTONE_MARK: &[u8; 8] = b"\0PINION\0";
const NONCE_BYTES: usize = 16;
pub(super) const TRAILER_BYTES: usize = size_of::<u64>() + NONCE_BYTES + VALUE_MARK.len();

/// What the end of an object says about it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Plain,
    Trailer { expires_at_ms: Option<u64> },
    Tombstone,
}

impl Ending {
    /// Reads a whole object, or at least its last `TRAILER_BYTES`.
    pub fn of(bytes: &[u8]) -> Ending {
        match bytes.last_chunk::<TRAILER_BYTES>().and_then(|trailer| trailer.first_chunk()) {
            Some(expiry) if bytes.ends_with(VALUE_MARK) => {
                Ending::Trailer { expires_at_ms: Some(u64::from_le_bytes(*expiry)).filter(|at_ms| *at_ms != u64::MAX) }
            }
            _ if bytes.len() == NONCE_BYTES + TOMBSTONE_MARK.len() && bytes.ends_with(TOMBSTONE_MARK) => {
                Ending::Tombstone
            }
            _ => Ending::Plain,
        }
    }

    /// True if the object has a value at this time.
    pub fn is_live(&self, now_ms: u64) -> bool {
        match self {
            Ending::Plain => true,
            Ending::Trailer { expires_at_ms } => expires_at_ms.is_none_or(|at_ms| now_ms < at_ms),
            Ending::Tombstone => false,
        }
    }
}

/// A trailer that makes its object differ from every other.
pub(super) fn trailer(expires_at_ms: Option<u64>) -> Vec<u8> {
    [&expires_at_ms.unwrap_or(u64::MAX).to_le_bytes()[..], &nonce(), VALUE_MARK].concat()
}

/// A trailer if the value needs one: for its TTL, or because it ends like an object that has one.
pub(super) fn trailer_if_needed(value: &[u8], expires_at_ms: Option<u64>) -> Vec<u8> {
    if expires_at_ms.is_none() && Ending::of(value) == Ending::Plain { Vec::new() } else { trailer(expires_at_ms) }
}

pub(super) fn tombstone() -> Vec<u8> {
    [&nonce()[..], TOMBSTONE_MARK].concat()
}

pub(super) fn nonce() -> [u8; NONCE_BYTES] {
    (u128::from(environment::random()) << 64 | u128::from(environment::random())).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_looks_like_an_envelope_gets_another() {
        assert_eq!(trailer_if_needed(b"plain", None), b"");
        assert_eq!(Ending::of(VALUE_MARK), Ending::Plain);
        assert_eq!(Ending::of(&[&b"longer"[..], &tombstone()].concat()), Ending::Plain);
        for value in [tombstone(), trailer(Some(1))] {
            assert!(!Ending::of(&value).is_live(1));
            let object = [value.clone(), trailer_if_needed(&value, None)].concat();
            assert_eq!(Ending::of(&object), Ending::Trailer { expires_at_ms: None });
            assert_eq!(object.len() - TRAILER_BYTES, value.len());
        }
    }
}
