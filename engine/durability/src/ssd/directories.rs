//! The directories of the SSD tiers' files, one per SSD.
//!
//! Shards are assigned to directories in order, as they are to cores: with two SSDs, the first half of the cores has
//! its shards on the first. If the SSDs are listed by NUMA node, most reads thus stay on their node.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use reactor::ssd_file_name;
use xxhash_rust::xxh3::xxh3_64;

/// The extension of a data file while it is being rewritten.
pub const UNFINISHED: &str = "new";

/// A non-empty list of directories.
#[derive(Clone, Debug)]
pub struct Directories(Vec<PathBuf>);

impl Directories {
    /// Returns `None` if the list is empty.
    pub fn new(directories: &[PathBuf]) -> Option<Directories> {
        (!directories.is_empty()).then(|| Directories(directories.to_vec()))
    }

    /// Iterates over the directories.
    pub fn iter(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(PathBuf::as_path)
    }

    /// The directory of a shard.
    pub fn of(&self, shard: usize, shard_count: usize) -> &Path {
        &self.0[self.number_of(shard, shard_count)]
    }

    /// The index of a shard's directory.
    pub fn number_of(&self, shard: usize, shard_count: usize) -> usize {
        shard * self.0.len() / shard_count
    }

    /// The path of a shard's data file.
    pub fn data_path(&self, shard: usize, shard_count: usize) -> PathBuf {
        self.of(shard, shard_count).join(ssd_file_name(shard))
    }

    /// The path of a shard's index after a clean shutdown.
    pub fn saved_path(&self, shard: usize, shard_count: usize) -> PathBuf {
        self.data_path(shard, shard_count).with_extension("index")
    }

    /// All data files in the directories, including those in the wrong one.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn data_files(&self) -> Result<Vec<PathBuf>, String> {
        let mut files = Vec::new();
        for dir in self.iter() {
            files.extend(shard_files(dir)?.into_iter().map(|(_, path)| path));
        }
        files.retain(|path| path.extension().is_some_and(|extension| extension == "l2"));
        Ok(files)
    }

    /// The possible index paths of `shard_count` shards and of any other shard that has files here.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn index_paths(&self, shard_count: usize, index_directory: &Path) -> Result<BTreeSet<PathBuf>, String> {
        let mut paths = BTreeSet::new();
        for dir in self.iter() {
            let there = shard_files(dir)?.into_iter().map(|(shard, _)| shard);
            paths.extend((0..shard_count).chain(there).map(|shard| index_path(dir, index_directory, shard)));
        }
        Ok(paths)
    }

    /// Removes all tier files and their indexes, whatever they contain.
    ///
    /// # Errors
    /// A directory cannot be read, or a file cannot be removed.
    pub fn remove_all(&self, index_directory: &Path) -> Result<(), String> {
        for dir in self.iter() {
            for (shard, path) in shard_files(dir)? {
                remove(&path)?;
                let _ = fs::remove_file(index_path(dir, index_directory, shard));
            }
        }
        Ok(())
    }

    /// Removes the leftovers of an interrupted rewrite.
    ///
    /// # Errors
    /// A directory cannot be read, or a file cannot be removed.
    pub fn remove_unfinished(&self) -> Result<(), String> {
        for dir in self.iter() {
            let files = shard_files(dir)?.into_iter().map(|(_, path)| path);
            let is_unfinished = |path: &PathBuf| path.extension().is_some_and(|extension| extension == UNFINISHED);
            files.filter(is_unfinished).try_for_each(|path| remove(&path))?;
        }
        Ok(())
    }

    /// Removes the files of shards that no longer belong in their directory, which would otherwise waste space forever.
    /// Only files whose data file passes `is_ours` are removed.
    ///
    /// # Errors
    /// A directory cannot be read, or a file cannot be removed.
    pub fn remove_strays(
        &self,
        shard_count: usize,
        index_directory: &Path,
        is_ours: impl Fn(&Path) -> bool,
    ) -> Result<(), String> {
        for dir in self.iter() {
            for (shard, path) in shard_files(dir)? {
                let is_in_its_directory = shard < shard_count && self.of(shard, shard_count) == dir;
                if !is_in_its_directory && is_ours(&path.with_extension("l2")) {
                    remove(&path)?;
                    let _ = fs::remove_file(index_path(dir, index_directory, shard));
                }
            }
        }
        Ok(())
    }
}

impl fmt::Display for Directories {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, dir) in self.iter().enumerate() {
            write!(f, "{}{}", if number > 0 { ", " } else { "" }, dir.display())?;
        }
        Ok(())
    }
}

/// The path of a shard's live index. It depends on the data directory, so a later server finds and reuses it.
pub fn index_path(dir: &Path, index_directory: &Path, shard: usize) -> PathBuf {
    let whole = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let hash = xxh3_64(whole.as_os_str().as_encoded_bytes());
    index_directory.join(format!("pinion-{hash:016x}-{shard:03}"))
}

/// Lists the data files, saved indexes and unfinished files in a directory, with their shards. A saved index sorts
/// before its data file, so the data file that identifies it still exists when they are removed in order.
pub fn shard_files(dir: &Path) -> Result<Vec<(usize, PathBuf)>, String> {
    let entries = fs::read_dir(dir).map_err(|error| format!("--l2-path: cannot read {}: {error}", dir.display()))?;
    let shard_of = |path: &Path| {
        let number = path.file_name()?.to_str()?.strip_prefix("shard-")?;
        let (number, extension) = number.split_once('.')?;
        ["l2", "index", UNFINISHED].contains(&extension).then(|| number.parse().ok())?
    };
    let mut files: Vec<(usize, PathBuf)> =
        entries.flatten().filter_map(|entry| Some((shard_of(&entry.path())?, entry.path()))).collect();
    files.sort_unstable();
    Ok(files)
}

fn remove(path: &Path) -> Result<(), String> {
    fs::remove_file(path).map_err(|error| format!("--l2-path: cannot remove {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_assigned_to_directories_in_order() {
        let directories =
            |names: &[&str]| Directories::new(&names.iter().map(PathBuf::from).collect::<Vec<_>>()).expect("some");
        let assigned = |directories: &Directories, count| -> String {
            (0..count).map(|shard| directories.of(shard, count).display().to_string()).collect()
        };
        assert_eq!(assigned(&directories(&["a"]), 8), "aaaaaaaa");
        assert_eq!(assigned(&directories(&["a", "b"]), 8), "aaaabbbb");
        assert_eq!(assigned(&directories(&["a", "b", "c"]), 8), "aaabbbcc");
        assert_eq!(directories(&["a", "b"]).to_string(), "a, b");
        assert!(Directories::new(&[]).is_none());
    }
}
