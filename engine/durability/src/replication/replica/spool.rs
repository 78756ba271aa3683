//! Holds the snapshot of a full sync between its transfer and its load.
//!
//! It is written to an unnamed file in `dir`, which the kernel removes however the process ends. If the disk fails or
//! is full, the rest stays in memory, up to a bound.
//!
//! Invariant: with `save-key-file` no byte reaches the disk unencrypted.

use std::io::{self, Cursor, Read, Seek, Write};
use std::path::PathBuf;

use environment::{DataFile, Environment};
use l2::DataKey;
use settings::{Settings, human_bytes};

use crate::persistence::key_file;
use crate::persistence::sealed::{self, Encryptor};

/// At most `maxmemory` divided by this is held in memory.
const MEMORY_SHARE: u64 = 4;
/// The most bytes held in memory if `maxmemory` is not set.
const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;

/// A snapshot that is being received.
pub struct Spool {
    directory: PathBuf,
    file: Option<DataFile>,
    /// Bytes at the start of the snapshot that the file holds.
    file_bytes: u64,
    /// The error that stopped writes to the file.
    disk_error: Option<io::Error>,
    /// The bytes after those in the file.
    memory: Vec<u8>,
    memory_bytes_max: u64,
    keys: Vec<DataKey>,
    encryptor: Option<Encryptor>,
}

impl Spool {
    /// Creates an empty spool.
    ///
    /// # Errors
    /// The key file cannot be read.
    pub fn create(environment: Environment, settings: &Settings) -> Result<Spool, String> {
        let memory_bytes_max = match settings.maxmemory {
            0 => MEMORY_BYTES_DEFAULT,
            maxmemory => maxmemory / MEMORY_SHARE,
        };
        Ok(Spool::new(environment, settings.dir.clone(), key_file::save_keys(settings)?, memory_bytes_max))
    }

    fn new(environment: Environment, directory: PathBuf, keys: Vec<DataKey>, memory_bytes_max: u64) -> Spool {
        let (file, disk_error) = match tempfile::tempfile_in(&directory) {
            Ok(file) => (Some(environment.file(file)), None),
            Err(error) => (None, Some(error)),
        };
        let mut memory = Vec::new();
        let encryptor = keys.first().map(|key| Encryptor::begin(key, &mut memory));
        Spool { directory, file, file_bytes: 0, disk_error, memory, memory_bytes_max, keys, encryptor }
    }

    /// Appends received bytes.
    ///
    /// # Errors
    /// Neither the disk nor the memory has room.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        match &mut self.encryptor {
            Some(encryptor) => encryptor.add(bytes, &mut self.memory),
            None => self.memory.extend_from_slice(bytes),
        }
        if let (Some(file), None) = (&mut self.file, &self.disk_error) {
            self.disk_error = file.write_all(&self.memory).err();
            if self.disk_error.is_none() {
                self.file_bytes += self.memory.len() as u64;
                self.memory.clear();
            }
        }
        match &self.disk_error {
            Some(error) if self.memory.len() as u64 > self.memory_bytes_max => Err(format!(
                "cannot store the primary's snapshot in {} ({error}), and it needs more than {} of memory; make room \
                 there, name another directory with --dir, or restart this replica empty",
                self.directory.display(),
                human_bytes(self.memory_bytes_max)
            )),
            _ => Ok(()),
        }
    }

    /// Reads everything that was appended.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn into_reader(mut self) -> io::Result<impl Read> {
        if let Some(encryptor) = self.encryptor.take() {
            encryptor.end(&mut self.memory);
        }
        let head: Box<dyn Read> = match self.file {
            Some(mut file) => {
                file.inner.rewind()?;
                Box::new(file.take(self.file_bytes))
            }
            None => Box::new(io::empty()),
        };
        sealed::open(head.chain(Cursor::new(self.memory)), &self.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: &[u8] = b"a value that is secret. ";

    fn read_all(spool: Spool) -> Vec<u8> {
        let mut bytes = Vec::new();
        spool.into_reader().unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn the_file_is_encrypted_if_there_is_a_key() {
        let directory = tempfile::tempdir().unwrap();
        for keys in [vec![], vec![DataKey([1; 32])]] {
            let is_plain = keys.is_empty();
            let mut spool = Spool::new(Environment::default(), directory.path().to_owned(), keys, 0);
            (0..10_000).for_each(|_| spool.append(PIECE).unwrap());
            let (mut file, mut on_disk) = (spool.file.as_ref().map(|file| &file.inner).unwrap(), Vec::new());
            file.rewind().and_then(|()| file.read_to_end(&mut on_disk)).unwrap();
            assert!(on_disk.len() > 100_000);
            assert_eq!(on_disk.windows(PIECE.len()).any(|bytes| bytes == PIECE), is_plain);
            assert!(read_all(spool) == PIECE.repeat(10_000));
        }
    }

    #[test]
    fn memory_takes_over_from_the_disk_up_to_its_bound() {
        let directory = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(Environment::default(), directory.path().to_owned(), Vec::new(), PIECE.len() as u64);
        spool.append(PIECE).unwrap();
        spool.disk_error = Some(io::ErrorKind::StorageFull.into());
        spool.append(PIECE).unwrap();
        assert_eq!(read_all(spool), PIECE.repeat(2));

        let mut spool =
            Spool::new(Environment::default(), directory.path().join("missing"), Vec::new(), PIECE.len() as u64);
        spool.append(PIECE).unwrap();
        assert!(spool.append(PIECE).unwrap_err().contains("--dir"));
    }
}
