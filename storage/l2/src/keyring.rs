//! The data keys of a file. Its superblock stores them wrapped with a key from a separate key file.
//!
//! ```text
//! key file --unwraps--> data keys --selected by a generation's sequence, plus its salt--> frame keys
//! ```
//!
//! Invariants
//! - A data key is random, and exists only in memory and, wrapped, in superblocks.
//! - Each process draws its own salt, which is not secret. Two processes with the same data keys thus encrypt with
//!   different keys (see `cipher.rs`).

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::cipher::DataKey;
use crate::superblock::{KEYS_MAX, WrappedKey};

/// Makes one process's encryption keys differ from those of any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub [u64; 2]);

impl Salt {
    /// The salt of generations from before format 2.
    pub(crate) const UNSET: Salt = Salt([0; 2]);

    /// Draws a random salt for one start of a tier.
    pub fn draw() -> Salt {
        Salt([random(), random()].map(u64::from_le_bytes))
    }
}

/// The sequence number of a key that encrypts nothing, and only asks the next start for a new data key.
const ROTATION_MARK: u64 = u64::MAX;

/// The unwrapped data keys of one file.
#[derive(Clone, Debug)]
pub struct Keyring {
    /// Each key with the sequence number of the first region generation that uses it, ascending from 0.
    keys: Vec<(u64, DataKey)>,
}

impl Keyring {
    /// Creates a keyring with one random key, for an empty file.
    pub fn draw() -> Keyring {
        Keyring { keys: vec![(0, DataKey(random()))] }
    }

    /// Decrypts the data keys of a superblock, trying each of the key-file keys in `openers`. `files` is the
    /// superblock's identity and shard. Also returns whether the first of `openers` decrypted them all. Returns `None`
    /// if there are no data keys, or one cannot be decrypted.
    pub fn unwrap(wrapped: &[WrappedKey], files: (u64, u32), openers: &[DataKey]) -> Option<(Keyring, bool)> {
        let mut is_current = true;
        let mut keys = Vec::new();
        for key in wrapped {
            let opened = openers.iter().enumerate().find_map(|(at, opener)| Some((at, open(key, files, opener)?)));
            let (at, opened) = opened?;
            is_current &= at == 0;
            keys.push((key.from_sequence, opened));
        }
        is_current &= keys.pop_if(|(from, _)| *from == ROTATION_MARK).is_none();
        keys.first().is_some_and(|(from, _)| *from == 0).then_some((Keyring { keys }, is_current))
    }

    /// Encrypts the data keys with `opener`, the key from the key file, for storing in a superblock.
    pub fn wrap(&self, files: (u64, u32), opener: &DataKey) -> Vec<WrappedKey> {
        self.keys.iter().map(|(from_sequence, key)| seal(*from_sequence, key, files, opener)).collect()
    }

    /// Like `wrap`, for a new key in the key file of a running tier. `unwrap` then reports that a rotation is due.
    pub fn rewrap(mut self, files: (u64, u32), opener: &DataKey) -> Vec<WrappedKey> {
        if self.keys.len() < KEYS_MAX {
            self.keys.push((ROTATION_MARK, DataKey(random())));
        }
        self.wrap(files, opener)
    }

    /// Drops the keys used only by generations before sequence number `oldest`, and adds a new key for the generations
    /// after `last`. If there is still no room for a new key, the newest one stays in use.
    pub fn rotate(&mut self, last: u64, oldest: u64) {
        while self.keys.get(1).is_some_and(|(from, _)| *from <= oldest) {
            self.keys.remove(0);
        }
        self.keys[0].0 = 0;
        if self.keys.len() < KEYS_MAX {
            self.keys.push((last + 1, DataKey(random())));
        }
    }

    /// The keys in the form that `Tier::encrypt` takes.
    pub fn keys(&self) -> &[(u64, DataKey)] {
        &self.keys
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random bytes");
    bytes
}

/// The associated data that binds a wrapped key to its file, shard and sequence.
fn binding((identity, shard): (u64, u32), from_sequence: u64) -> Aad<[u8; 20]> {
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(&identity.to_le_bytes());
    bytes[8..12].copy_from_slice(&shard.to_le_bytes());
    bytes[12..].copy_from_slice(&from_sequence.to_le_bytes());
    Aad::from(bytes)
}

fn sealer(opener: &DataKey) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &opener.0).expect("it has 32 bytes"))
}

fn seal(from_sequence: u64, key: &DataKey, files: (u64, u32), opener: &DataKey) -> WrappedKey {
    let (nonce, mut wrapped) = (random(), [0; 48]);
    let (secret, tag_bytes) = wrapped.split_at_mut(32);
    secret.copy_from_slice(&key.0);
    let binding = binding(files, from_sequence);
    let tag = sealer(opener).seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), binding, secret);
    tag_bytes.copy_from_slice(tag.expect("32 bytes are not too many").as_ref());
    WrappedKey { from_sequence, nonce, wrapped }
}

fn open(key: &WrappedKey, files: (u64, u32), opener: &DataKey) -> Option<DataKey> {
    let mut wrapped = key.wrapped;
    let nonce = Nonce::assume_unique_for_key(key.nonce);
    let secret = sealer(opener).open_in_place(nonce, binding(files, key.from_sequence), &mut wrapped).ok()?;
    secret.try_into().ok().map(DataKey)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: (u64, u32) = (7, 3);

    #[test]
    fn only_the_key_file_opens_a_keyring_and_only_where_it_belongs() {
        let (old, new) = (DataKey([1; 32]), DataKey([2; 32]));
        let ring = Keyring::draw();
        let wrapped = ring.wrap(FILES, &old);
        let opened = |files, openers: &[DataKey]| {
            Keyring::unwrap(&wrapped, files, openers).map(|(ring, is_current)| (ring.keys, is_current))
        };
        assert_eq!(opened(FILES, std::slice::from_ref(&old)), Some((ring.keys.clone(), true)));
        assert_eq!(opened(FILES, &[new.clone(), old.clone()]), Some((ring.keys.clone(), false)));
        assert_eq!(opened(FILES, std::slice::from_ref(&new)), None);
        assert_eq!(opened((7, 4), std::slice::from_ref(&old)), None);
        assert_eq!(opened((8, 3), std::slice::from_ref(&old)), None);
        assert!(Keyring::unwrap(&[], FILES, &[old]).is_none());
        assert_ne!(ring.wrap(FILES, &new), ring.wrap(FILES, &new), "no nonce is used twice");
    }

    #[test]
    fn rotation_adds_a_key_and_drops_unused_ones() {
        let mut ring = Keyring::draw();
        let first = ring.keys[0].1.clone();
        ring.rotate(10, 1);
        assert_eq!(ring.keys.iter().map(|(from, _)| *from).collect::<Vec<_>>(), [0, 11]);
        assert_eq!(ring.keys[0].1, first);
        ring.rotate(20, 11);
        assert_eq!(ring.keys.iter().map(|(from, _)| *from).collect::<Vec<_>>(), [0, 21]);
        assert_ne!(ring.keys[0].1, first);
        (3..20).for_each(|time| ring.rotate(time * 10, 1));
        assert_eq!(ring.keys.len(), KEYS_MAX);
    }
}
