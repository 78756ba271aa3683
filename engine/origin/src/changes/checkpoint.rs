//! The checkpoint file, which lets a restarted server resume its replication slot and keep its cached items. It stores
//! each template's stamp: the random number that an item must carry to be valid.
//!
//! ```text
//! identity | lsn | per template: name, stamp, shape, membership | xxh3 of the above     (little-endian u64 each)
//! ```
//!
//! Invariants
//! - The file is replaced atomically. A damaged one is treated as missing, which only costs a flush.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Checkpoint {
    /// Hash of PostgreSQL's system ID, timeline, last crash and publication; 0 while there is no slot to resume.
    pub identity: u64,
    /// Every change before this WAL position is applied, and no later position has been confirmed to PostgreSQL.
    pub lsn: u64,
    pub entries: Vec<Entry>,
}

/// A template's stamp, with hashes of the definitions that it uses (`shape`) and of how its tables are published
/// (`membership`) for which the stamp is valid. The hashes are 0 if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Entry {
    /// Hash of the template's name, and of its tables with their mappings.
    pub name: u64,
    pub stamp: u64,
    pub shape: u64,
    pub membership: u64,
}

impl Checkpoint {
    pub fn load(path: &Path) -> Option<Checkpoint> {
        Checkpoint::decode(&fs::read(path).ok()?)
    }

    /// Replaces the file atomically. The directory is not synced, so a power failure may bring back the older file.
    /// That is safe: either changes are replayed, or the gap is detected and the templates are flushed.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&self.encode())?;
        file.sync_data()?;
        fs::rename(temporary, path)
    }

    fn encode(&self) -> Vec<u8> {
        let entries = self.entries.iter().flat_map(|entry| [entry.name, entry.stamp, entry.shape, entry.membership]);
        let words = [self.identity, self.lsn].into_iter().chain(entries);
        let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Checkpoint> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| xxh3_64(body).to_le_bytes() == **sum)?;
        let words: Vec<u64> = body.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let (&[identity, lsn], rest) = words.split_first_chunk()?;
        let entry = |&[name, stamp, shape, membership]: &[u64; 4]| Entry { name, stamp, shape, membership };
        Some(Checkpoint { identity, lsn, entries: rest.as_chunks().0.iter().map(entry).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_damaged_file_reads_as_none() {
        let entries = vec![Entry { name: 3, stamp: 4, shape: 5, membership: 6 }];
        let checkpoint = Checkpoint { identity: 1, lsn: 2, entries };
        let bytes = checkpoint.encode();
        assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((Checkpoint::decode(&bytes[..at]), Checkpoint::decode(&damaged)), (None, None));
        }
    }
}
