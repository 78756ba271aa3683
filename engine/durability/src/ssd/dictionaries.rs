//! The file with the dictionaries of the values on the SSD. With a key file, it is encrypted like a snapshot.
//!
//! Invariant: a trained dictionary is durable before any value is compressed with it. One that arrives with a load or
//! from the primary is written at once, but its values do not wait: a crash in between makes them misses.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::PathBuf;
use std::sync::PoisonError;

use l2::{DataKey, Tier};

use super::Storage;
use crate::persistence::{keep, sealed};

impl Storage {
    /// Writes all dictionaries.
    ///
    /// # Errors
    /// The file cannot be written, and is unchanged.
    pub fn save_dictionaries(&self) -> Result<(), String> {
        self.write_dictionaries(self.openers.lock().unwrap_or_else(PoisonError::into_inner).last())
    }

    /// Gives tiers that start warm their dictionaries. Returns a warning if those are lost.
    pub(super) fn load_dictionaries(&self, tiers: &mut [Tier], keys: &[DataKey]) -> Result<(), String> {
        let (path, mut bytes) = (self.dictionaries_path(), Vec::new());
        if !tiers.iter().any(Tier::has_used_regions) {
            // They consist of parts of the values that are gone.
            let _ = fs::remove_file(path);
            return Ok(());
        }
        let loaded = match File::open(&path).and_then(|file| sealed::open(file, keys)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Ok(sealed::Opened::Plain(_)) if !keys.is_empty() => None,
            opened => {
                opened.and_then(|mut it| it.read_to_end(&mut bytes)).ok().and_then(|_| self.dictionaries.load(&bytes))
            }
        };
        let lost =
            || format!("{} is unreadable or damaged, so the compressed values on the SSD are lost", path.display());
        let _held = loaded.ok_or_else(lost)?;
        tiers.iter_mut().for_each(|tier| tier.use_dictionaries(&self.dictionaries));
        // The first key may be a new one.
        keys.first().map_or(Ok(()), |key| self.write_dictionaries(Some(key)))
    }

    pub(super) fn write_dictionaries(&self, key: Option<&DataKey>) -> Result<(), String> {
        let (path, mut bytes) = (self.dictionaries_path(), self.dictionaries.to_file());
        if let Some(key) = key {
            let plain = std::mem::take(&mut bytes);
            let mut encryptor = sealed::Encryptor::begin(key, &mut bytes);
            encryptor.add(&plain, &mut bytes);
            encryptor.end(&mut bytes);
        }
        let temporary = path.with_extension("new");
        let _ = fs::remove_file(&temporary);
        let written = keep::write_new(&temporary, &mut &bytes[..]).and_then(|()| fs::rename(&temporary, &path));
        let failed = |error: io::Error| format!("cannot write {}: {error}", path.display());
        written.and_then(|()| keep::sync_parent(&path)).map_err(failed)
    }

    pub(super) fn dictionaries_path(&self) -> PathBuf {
        self.data_path(0).with_file_name("dictionaries")
    }
}
