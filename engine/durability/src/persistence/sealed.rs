//! Encrypted snapshot files.
//!
//! ```text
//!    8 bytes  "PINSEAL1": the last byte is the version
//!   16 bytes  salt, drawn for this file
//!   chunks    64 KiB of the snapshot each, the last one shorter or empty; each followed by its 16-byte tag
//!
//!   AES-256-GCM. Nonce: the chunk's number in 8 bytes, and in 4 bytes 1 for the last chunk, else 0; big endian.
//!   Key: HKDF-SHA256 of a key of the key file, with the salt, and "pinion snapshot"
//! ```
//!
//! Invariants
//! - Each file has its own key, so no nonce is used twice.
//! - A file that was truncated, or whose chunks were reordered, fails to decrypt.

use std::fs::File;
use std::io::{self, Read};

use l2::DataKey;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

const MAGIC: &[u8; 8] = b"PINSEAL1";
const PURPOSE: &[u8] = b"pinion snapshot";
/// Length of the salt that gives each file its own key.
pub(crate) const SALT_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 * 1024;
/// Length of an authentication tag.
pub(crate) const TAG_BYTES: usize = 16;

/// Derives the encryption key of one file from `key` and the file's salt. `purpose` keeps the keys of different file
/// formats apart.
pub fn derived(key: &DataKey, salt: [u8; SALT_BYTES], purpose: &[u8]) -> LessSafeKey {
    let material = Salt::new(HKDF_SHA256, &salt).extract(&key.0);
    let context = [purpose];
    let key = material.expand(&context, &AES_256_GCM).map(UnboundKey::from);
    LessSafeKey::new(key.expect("a key is shorter than the longest output"))
}

/// A salt for a new file.
pub(crate) fn random_salt() -> [u8; SALT_BYTES] {
    let mut salt = [0; SALT_BYTES];
    SystemRandom::new().fill(&mut salt).expect("the kernel has random bytes");
    salt
}

/// The nonce of a chunk.
pub(crate) fn nonce(number: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    bytes[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts a file while it is written.
pub struct Encryptor {
    key: LessSafeKey,
    chunk: Vec<u8>,
    number: u64,
}

impl Encryptor {
    /// Starts a new file by appending its header to `out`.
    pub fn begin(key: &DataKey, out: &mut Vec<u8>) -> Encryptor {
        Encryptor::with_salt(key, random_salt(), out)
    }

    fn with_salt(key: &DataKey, salt: [u8; SALT_BYTES], out: &mut Vec<u8>) -> Encryptor {
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&salt);
        Encryptor { key: derived(key, salt, PURPOSE), chunk: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES), number: 0 }
    }

    /// Adds plaintext, and appends any completed chunks to `out`.
    pub fn add(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        while !bytes.is_empty() {
            let (now, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = rest;
            if self.chunk.len() == CHUNK_BYTES {
                self.seal(false, out);
            }
        }
    }

    /// Appends the final chunk.
    pub fn end(mut self, out: &mut Vec<u8>) {
        self.seal(true, out);
    }

    fn seal(&mut self, is_last: bool, out: &mut Vec<u8>) {
        let sealed = self.key.seal_in_place_append_tag(nonce(self.number, is_last), Aad::empty(), &mut self.chunk);
        sealed.expect("a chunk is far shorter than what a key may encrypt at once");
        out.extend_from_slice(&self.chunk);
        self.chunk.clear();
        self.number += 1;
    }
}

/// A reader of a snapshot's plaintext.
pub enum Opened<R> {
    /// An unencrypted file, with the bytes already read put back in front.
    Plain(io::Chain<io::Cursor<Vec<u8>>, R>),
    /// An encrypted file.
    Sealed(Box<Decryptor<R>>),
}

/// Decrypts a file while it is read.
pub struct Decryptor<R> {
    source: R,
    key: LessSafeKey,
    chunk: Vec<u8>,
    /// Bytes of `chunk` already returned.
    at: usize,
    number: u64,
    is_last: bool,
}

fn invalid_data(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Checks the magic of an encrypted file, whose last byte is its version, against the `known` one.
///
/// # Errors
/// The version differs, or there are no keys.
pub(crate) fn check_header(found: &[u8], known: &[u8; 8], keys: &[DataKey]) -> io::Result<()> {
    if let Some(version) = found.get(known.len() - 1).filter(|_| found != known) {
        let (version, known) = (version.escape_ascii(), known[known.len() - 1].escape_ascii());
        return Err(invalid_data(&format!(
            "it is encrypted in format version {version}, and this Pinion reads version {known}; upgrade Pinion"
        )));
    }
    if keys.is_empty() {
        return Err(invalid_data("it is encrypted; specify the file with its key in --save-key-file"));
    }
    Ok(())
}

/// The error for a file that none of the keys decrypts.
pub(crate) fn no_key() -> io::Error {
    invalid_data("it is encrypted, and no key in --save-key-file opens it, or its beginning is damaged")
}

/// True if a snapshot file is encrypted.
///
/// # Errors
/// It cannot be read.
pub fn is_sealed(file: &File) -> io::Result<bool> {
    let mut head = [0; MAGIC.len()];
    std::os::unix::fs::FileExt::read_exact_at(file, &mut head, 0).map(|()| head == *MAGIC)
}

/// Opens a snapshot file, encrypted or not.
///
/// # Errors
/// It cannot be read, or no key decrypts it.
pub fn open<R: Read>(mut source: R, keys: &[DataKey]) -> io::Result<Opened<R>> {
    let mut head = Vec::new();
    (&mut source).take(MAGIC.len() as u64).read_to_end(&mut head)?;
    if !head.starts_with(&MAGIC[..MAGIC.len() - 1]) {
        return Ok(Opened::Plain(io::Cursor::new(head).chain(source)));
    }
    check_header(&head, MAGIC, keys)?;
    let (mut salt, mut first) = ([0; SALT_BYTES], Vec::new());
    source.read_exact(&mut salt)?;
    let is_last = read_chunk(&mut source, &mut first)?;
    for key in keys {
        let (key, mut chunk) = (derived(key, salt, PURPOSE), first.clone());
        if let Ok(opened) = key.open_in_place(nonce(0, is_last), Aad::empty(), &mut chunk) {
            let length = opened.len();
            chunk.truncate(length);
            return Ok(Opened::Sealed(Box::new(Decryptor { source, key, chunk, at: 0, number: 1, is_last })));
        }
    }
    Err(no_key())
}

/// Reads a chunk with its tag. Returns true if it is short, which marks the last chunk.
fn read_chunk(source: &mut impl Read, chunk: &mut Vec<u8>) -> io::Result<bool> {
    chunk.clear();
    source.take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(chunk)?;
    Ok(chunk.len() < CHUNK_BYTES + TAG_BYTES)
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at == self.chunk.len() && !self.is_last {
            self.at = 0;
            self.is_last = read_chunk(&mut self.source, &mut self.chunk)?;
            let opened = self.key.open_in_place(nonce(self.number, self.is_last), Aad::empty(), &mut self.chunk);
            let Ok(length) = opened.map(|opened| opened.len()) else {
                (self.is_last, self.chunk) = (true, Vec::new());
                return Err(invalid_data("it is encrypted, and truncated or damaged"));
            };
            self.chunk.truncate(length);
            self.number += 1;
        }
        let count = into.len().min(self.chunk.len() - self.at);
        into[..count].copy_from_slice(&self.chunk[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}

impl<R: Read> Read for Opened<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Opened::Plain(source) => source.read(into),
            Opened::Sealed(decryptor) => decryptor.read(into),
        }
    }
}

/// The plaintext of a snapshot file on disk.
pub(crate) type SnapshotSource = Opened<environment::DataFile>;

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(bytes: &[u8], key: &DataKey) -> Vec<u8> {
        let mut out = Vec::new();
        let mut encryptor = Encryptor::begin(key, &mut out);
        // The result must not depend on how the input is split.
        bytes.chunks(9_999).for_each(|piece| encryptor.add(piece, &mut out));
        encryptor.end(&mut out);
        out
    }

    fn opened(file: &[u8], keys: &[DataKey]) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        open(file, keys).and_then(|mut source| source.read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    #[test]
    fn only_the_right_key_decrypts_a_file() {
        let (old, new) = (DataKey([1; 32]), DataKey([2; 32]));
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let bytes: Vec<u8> = (0..length).map(|at| (at * 7 + at / 251) as u8).collect();
            let file = sealed(&bytes, &old);
            assert_ne!(file, sealed(&bytes, &old), "each file has its own key");
            assert_eq!(opened(&file, &[new.clone(), old.clone()]), Ok(bytes), "{length}");
            assert!(opened(&file, std::slice::from_ref(&new)).unwrap_err().contains("no key in --save-key-file"));
            assert!(opened(&file, &[]).unwrap_err().contains("specify the file with its key"));
        }
        assert_eq!(opened(b"REDIS0011 and so on", &[]), Ok(b"REDIS0011 and so on".to_vec()));
        assert_eq!(opened(b"RED", &[old]), Ok(b"RED".to_vec()));
    }

    #[test]
    fn a_changed_file_does_not_open() {
        let key = [DataKey([1; 32])];
        let bytes = vec![7; 2 * CHUNK_BYTES + 5];
        let file = sealed(&bytes, &key[0]);
        let head = MAGIC.len() + SALT_BYTES;
        let chunk = CHUNK_BYTES + TAG_BYTES;
        for length in [head - 1, head, head + 1, head + chunk, head + chunk + 1, head + 2 * chunk, file.len() - 1] {
            assert!(opened(&file[..length], &key).is_err(), "{length} bytes of it");
        }
        for at in [MAGIC.len(), head, head + CHUNK_BYTES, head + chunk + 9, file.len() - 1] {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(opened(&changed, &key).is_err(), "byte {at}");
        }
        let mut swapped = file.clone();
        swapped[head..head + 2 * chunk].rotate_left(chunk);
        assert!(opened(&swapped, &key).is_err());
    }

    /// A file from the first release with encryption, which must stay readable.
    #[test]
    fn version_1_opens() {
        let mut out = Vec::new();
        let key = DataKey(std::array::from_fn(|at| at as u8));
        let mut encryptor = Encryptor::with_salt(&key, *b"sixteen of salt!", &mut out);
        encryptor.add(b"hello", &mut out);
        encryptor.end(&mut out);
        let shown: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(shown, "50494e5345414c317369787465656e206f662073616c7421cb182967fb0e93d4041a1d27bc7d884bd32d9ef393");
        assert_eq!(opened(&out, &[key]), Ok(b"hello".to_vec()));
    }
}
