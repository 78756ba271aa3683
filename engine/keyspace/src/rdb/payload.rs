//! The DUMP payload: an encoded value followed by a version and a checksum.
//!
//! ```text
//!   | type | content | version | checksum |       CRC-64 (Jones) of all preceding bytes
//!   |  1   |         |    2    |    8     |
//! ```

use crc::{CRC_64_REDIS, Crc, Table};

use crate::stepper::Stepper;

pub(super) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

const VERSION_BYTES: usize = 2;
const CHECK_BYTES: usize = 8;
/// The newest supported Redis RDB version.
const REDIS_VERSION_MAX: u16 = 15;
/// Valkey numbers its versions separately.
const VALKEY_VERSIONS: std::ops::RangeInclusive<u16> = 80..=81;

/// Appends the version and checksum to an encoded value.
pub fn append_footer(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&CRC.checksum(payload).to_le_bytes());
}

/// Returns the encoded value in a payload, or `None` if the payload is corrupt or too new.
pub fn strip_footer(payload: &[u8]) -> Option<&[u8]> {
    strip_footer_in_steps(payload, &Stepper::at_once())
}

/// Like `strip_footer`, and counts its work.
pub fn strip_footer_in_steps<'p>(payload: &'p [u8], stepper: &Stepper<'_>) -> Option<&'p [u8]> {
    let (sealed, check) = payload.split_last_chunk::<CHECK_BYTES>()?;
    let (value, version) = sealed.split_last_chunk::<VERSION_BYTES>()?;
    let version = u16::from_le_bytes(*version);
    let is_known = version <= REDIS_VERSION_MAX || VALKEY_VERSIONS.contains(&version);
    // Redis writes 0 when checksums are disabled.
    let check = u64::from_le_bytes(*check);
    let checksum = || {
        let mut digest = CRC.digest();
        stepper.parts(sealed).for_each(|part| digest.update(part));
        digest.finalize()
    };
    (is_known && (check == 0 || check == checksum())).then_some(value)
}
