//! Selects the keys that decrypt and encrypt the SSD tiers.

use std::fmt;

use l2::{DataKey, Keyring, Salt, Superblock, Tier, WrappedKey};

/// Unwraps each shard's keyring with the keys from the key file.
///
/// # Errors
/// The data's encryption does not match the settings, or no key unwraps it.
pub fn open(
    found: &[Superblock],
    openers: Option<&[DataKey]>,
    shown: impl fmt::Display,
) -> Result<Vec<(Keyring, bool)>, String> {
    let mut rings = Vec::new();
    for superblock in found {
        let ring = match (&superblock.keys, openers) {
            (None, None) => continue,
            (Some(_), None) => {
                return Err(format!("--l2-path: the data in {shown} is encrypted; specify its key with --l2-key-file"));
            }
            (None, Some(_)) => {
                return Err(format!(
                    "--l2-key-file: the data in {shown} is not encrypted; start over with --l2-reset yes"
                ));
            }
            (Some(wrapped), Some(openers)) => {
                Keyring::unwrap(wrapped, (superblock.identity, superblock.shard), openers)
            }
        };
        rings.push(ring.ok_or_else(|| {
            format!(
                "--l2-key-file: the key of the data in {shown} is missing; add it as another line, or start over \
                 with --l2-reset yes"
            )
        })?);
    }
    Ok(rings)
}

/// Enables encryption on a tier, and returns its wrapped data keys for the superblock. The tier reads with its existing
/// data keys, and writes with a key that is derived from the newest one and is unique to this start. A new data key is
/// generated if the tier starts empty or the key file's first key has changed.
pub fn enable_encryption(
    tier: &mut Tier,
    ring: Option<(Keyring, bool)>,
    files: (u64, u32),
    openers: Option<&[DataKey]>,
) -> Option<Vec<WrappedKey>> {
    let key_encryption_key = openers?.first()?;
    let (mut ring, is_current) = ring.unwrap_or_else(|| (Keyring::draw(), true));
    if !is_current {
        ring.rotate(tier.sequence(), tier.oldest_sequence());
    }
    tier.encrypt(ring.keys(), Salt::draw());
    Some(ring.wrap(files, key_encryption_key))
}
