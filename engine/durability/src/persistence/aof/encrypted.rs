//! Encrypted incremental AOF files: commands in authenticated records, so that a file can be read while it grows.
//!
//! ```text
//!    8 bytes  "PINSLOG1": the last byte is the version
//!   16 bytes  salt, drawn for this file
//!   records   4 bytes length of the plaintext (1 to 65536, little endian), the ciphertext, a tag of 16 bytes
//!
//!   AES-256-GCM. Nonce: the record's number in 8 bytes, big endian, then 4 zero bytes.
//!   Key: HKDF-SHA256 of a key of the key file, with the salt, and "pinion append-only file"
//! ```
//!
//! Invariants
//! - No nonce is used twice: only one `RecordWriter` ever writes a file. A restart starts the next file, and a repair
//!   writes a new one with a new salt.
//! - A record that was modified or moved fails to decrypt.
//!
//! Absent on purpose: an end marker. As with a plain file, a file truncated between two records looks complete.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use l2::DataKey;
use ring::aead::{Aad, LessSafeKey};

use crate::persistence::sealed::{self, SALT_BYTES, TAG_BYTES};

const MAGIC: &[u8; 8] = b"PINSLOG1";
const PURPOSE: &[u8] = b"pinion append-only file";
const RECORD_BYTES_MAX: usize = 64 * 1024;

/// True if a file that starts with these bytes is encrypted, in any version, or was truncated within its magic.
pub fn is_encrypted(head: &[u8]) -> bool {
    let length = head.len().min(MAGIC.len() - 1);
    length > 0 && head[..length] == MAGIC[..length]
}

/// Encrypts the commands appended to one file.
pub struct RecordWriter {
    key: LessSafeKey,
    salt: [u8; SALT_BYTES],
    number: u64,
}

impl RecordWriter {
    /// A writer for an empty file. The header comes with the first record, so a file without commands stays empty.
    pub fn new(key: &DataKey) -> RecordWriter {
        let salt = sealed::random_salt();
        RecordWriter { key: sealed::derived(key, salt, PURPOSE), salt, number: 0 }
    }

    /// Appends `bytes` to `out` as records.
    pub fn add(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        for record in bytes.chunks(RECORD_BYTES_MAX) {
            if self.number == 0 {
                out.extend_from_slice(MAGIC);
                out.extend_from_slice(&self.salt);
            }
            out.extend_from_slice(&(record.len() as u32).to_le_bytes());
            let start = out.len();
            out.extend_from_slice(record);
            let nonce = sealed::nonce(self.number, false);
            let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
            out.extend_from_slice(tag.expect("a record is far shorter than the cipher's limit").as_ref());
            self.number += 1;
        }
    }
}

/// Decrypts one file. Reading fails with `UnexpectedEof` at a torn record, and with `InvalidData` at a damaged one.
pub struct RecordReader<R> {
    source: BufReader<R>,
    /// The key-file key that decrypts the file, and the key derived from it. `None` if the first record is torn.
    keys: Option<(DataKey, LessSafeKey)>,
    record: Vec<u8>,
    /// Bytes of `record` already returned.
    at: usize,
    number: u64,
}

impl<R: Read> RecordReader<R> {
    /// Reads the header and finds the key.
    ///
    /// # Errors
    /// The version is unknown, or no key decrypts the file. Neither counts as damage that a repair may truncate.
    pub fn open(source: R, keys: &[DataKey]) -> io::Result<RecordReader<R>> {
        let mut reader =
            RecordReader { source: BufReader::new(source), keys: None, record: Vec::new(), at: 0, number: 1 };
        match reader.find_key(keys) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => reader.record.clear(),
            found => found?,
        }
        Ok(reader)
    }

    /// The key that decrypts the file, or `None` if it has no complete record.
    pub fn key(&self) -> Option<&DataKey> {
        self.keys.as_ref().map(|(key, _)| key)
    }

    fn find_key(&mut self, keys: &[DataKey]) -> io::Result<()> {
        let (mut magic, mut salt) = ([0; MAGIC.len()], [0; SALT_BYTES]);
        self.source.read_exact(&mut magic)?;
        sealed::check_header(&magic, MAGIC, keys)?;
        self.source.read_exact(&mut salt)?;
        if !self.read_record()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for key in keys {
            let (derived, mut record) = (sealed::derived(key, salt, PURPOSE), self.record.clone());
            if derived.open_in_place(sealed::nonce(0, false), Aad::empty(), &mut record).is_ok() {
                record.truncate(record.len() - TAG_BYTES);
                (self.keys, self.record) = (Some((key.clone(), derived)), record);
                return Ok(());
            }
        }
        Err(sealed::no_key())
    }

    /// Reads the next record, still encrypted. False at the end of the file.
    fn read_record(&mut self) -> io::Result<bool> {
        let mut length = [0; 4];
        if self.source.read(&mut length[..1])? == 0 {
            return Ok(false);
        }
        self.source.read_exact(&mut length[1..])?;
        let length = u32::from_le_bytes(length) as usize;
        if !(1..=RECORD_BYTES_MAX).contains(&length) {
            return Err(damaged());
        }
        self.record.resize(length + TAG_BYTES, 0);
        self.source.read_exact(&mut self.record).map(|()| true)
    }

    fn advance(&mut self) -> io::Result<()> {
        self.at = 0;
        self.record.clear();
        let has_record = self.keys.is_some() && self.read_record()?;
        let Some((_, key)) = &self.keys else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        if has_record {
            let nonce = sealed::nonce(self.number, false);
            let length = key.open_in_place(nonce, Aad::empty(), &mut self.record).map_err(|_| damaged())?.len();
            self.record.truncate(length);
            self.number += 1;
        }
        Ok(())
    }
}

impl<R: Read> Read for RecordReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at == self.record.len() {
            self.advance().inspect_err(|_| self.record.clear())?;
        }
        let count = into.len().min(self.record.len() - self.at);
        into[..count].copy_from_slice(&self.record[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an encrypted record is damaged")
}

/// The first bytes of a file, enough to detect its format.
pub fn head_of(path: &Path) -> io::Result<Vec<u8>> {
    let (file, mut head) = (File::open(path)?, Vec::new());
    let length = file.metadata()?.len().min(8);
    file.take(length).read_to_end(&mut head).map(|_| head)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: DataKey = DataKey([1; 32]);

    fn encrypted(pieces: &[&[u8]]) -> Vec<u8> {
        let (mut writer, mut file) = (RecordWriter::new(&KEY), Vec::new());
        pieces.iter().for_each(|piece| writer.add(piece, &mut file));
        file
    }

    /// The readable bytes, and the kind of error that follows them.
    fn read(file: &[u8]) -> (Vec<u8>, Option<io::ErrorKind>) {
        let mut bytes = Vec::new();
        let keys = [DataKey([2; 32]), KEY];
        let result = RecordReader::open(file, &keys).and_then(|mut reader| reader.read_to_end(&mut bytes));
        (bytes, result.err().map(|error| error.kind()))
    }

    #[test]
    fn records_of_any_length_round_trip() {
        let long = vec![7; 2 * RECORD_BYTES_MAX + 1];
        assert_eq!(read(&encrypted(&[b"a", b"", &long])), ([b"a", &long[..]].concat(), None));
        assert_ne!(encrypted(&[b"a"])[24..], encrypted(&[b"a"])[24..], "each file has its own key");
    }

    #[test]
    fn a_torn_record_ends_the_file_and_a_changed_one_is_damage() {
        let file = encrypted(&[b"first", b"other"]);
        let first_end = encrypted(&[b"first"]).len();
        for length in (1..file.len()).filter(|length| *length != first_end) {
            let whole = if length > first_end { b"first".to_vec() } else { Vec::new() };
            assert_eq!(read(&file[..length]), (whole, Some(io::ErrorKind::UnexpectedEof)), "{length} bytes");
        }
        for at in first_end + 4..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(read(&changed), (b"first".to_vec(), Some(io::ErrorKind::InvalidData)), "byte {at}");
        }
        let repeated = [&file[..], &file[first_end..]].concat();
        assert_eq!(read(&repeated), (b"firstother".to_vec(), Some(io::ErrorKind::InvalidData)));
    }
}
