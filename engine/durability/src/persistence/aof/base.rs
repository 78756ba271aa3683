//! The base of the AOF: the snapshot that a rewrite writes, encrypted if `save-key-file` is set.
//!
//! Invariant: an unfinished base leaves no file behind.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use environment::{DataFile, Environment};
use settings::Settings;

use crate::persistence::keep::FILE_MODE;
use crate::persistence::key_file;
use crate::persistence::sealed::Encryptor;

/// Bytes written between two fsyncs. Otherwise everything would be flushed at the end, stalling the host's other
/// writes.
pub const UNSYNCED_BYTES: u64 = 4 << 20;

/// An AOF base that is being written.
pub struct BaseFile {
    file: DataFile,
    path: PathBuf,
    encryptor: Option<Encryptor>,
    /// Encrypted bytes that are not written yet.
    sealed: Vec<u8>,
    unsynced_bytes: u64,
    is_finished: bool,
}

impl BaseFile {
    /// Creates the temporary file at `path`.
    ///
    /// # Errors
    /// The key file cannot be read, or the file cannot be created.
    pub fn create(environment: Environment, path: PathBuf, settings: &Settings) -> Result<BaseFile, String> {
        let mut sealed = Vec::new();
        let encryptor = key_file::save_keys(settings)?.first().map(|key| Encryptor::begin(key, &mut sealed));
        let file = File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(&path);
        let file = file.map_err(|error| format!("cannot create {}: {error}", path.display()))?;
        Ok(BaseFile { file: environment.file(file), path, encryptor, sealed, unsynced_bytes: 0, is_finished: false })
    }

    /// Appends the next bytes of the snapshot.
    ///
    /// # Errors
    /// Writing or syncing failed.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut result = match &mut self.encryptor {
            Some(encryptor) => {
                encryptor.add(bytes, &mut self.sealed);
                self.file.write_all(&self.sealed)
            }
            None => self.file.write_all(bytes),
        };
        self.sealed.clear();
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= UNSYNCED_BYTES {
            self.unsynced_bytes = 0;
            result = result.and_then(|()| self.file.sync_data());
        }
        result.map_err(|error| self.failed(&error))
    }

    /// Completes and syncs the file, and returns its path.
    ///
    /// # Errors
    /// Writing or syncing failed.
    pub fn finish(mut self) -> Result<PathBuf, String> {
        if let Some(encryptor) = self.encryptor.take() {
            encryptor.end(&mut self.sealed);
        }
        self.file.write_all(&self.sealed).and_then(|()| self.file.sync_all()).map_err(|error| self.failed(&error))?;
        self.is_finished = true;
        Ok(self.path.clone())
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path.display())
    }
}

impl Drop for BaseFile {
    fn drop(&mut self) {
        if !self.is_finished {
            let _ = fs::remove_file(&self.path);
        }
    }
}
