//! The SSD tier directories of a run, with backups to restore later.
//!
//! ```text
//! DIR/ssd-0, ssd-1     for --l2-path
//! DIR/copy-0, copy-1   backups taken after a server stopped
//! DIR/index            for --l2-index-path, so that nothing is left in memory
//! DIR/keys             for --l2-key-file
//! ```

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::start::Start;

/// The maximum number of tier directories per server.
pub const COUNT: usize = 2;

/// The tier directories and their backups.
pub struct Directories {
    root: PathBuf,
    /// The originals of the copied files. The server detects a copy by its inode number, and keeping the original open
    /// prevents that number from being reused.
    copied: [Vec<File>; COUNT],
}

impl Directories {
    /// Creates the directories.
    pub fn new(root: &Path) -> io::Result<Directories> {
        let directories = Directories { root: root.to_owned(), copied: Default::default() };
        (0..COUNT).try_for_each(|number| fs::create_dir_all(directories.ssd(number)))?;
        fs::create_dir_all(root.join("index"))?;
        Ok(directories)
    }

    /// Which directories have a backup.
    pub fn copied(&self) -> [bool; COUNT] {
        self.copied.each_ref().map(|files| !files.is_empty())
    }

    /// Backs up a directory that no server is using.
    pub fn copy(&mut self, number: usize) -> io::Result<()> {
        let (from, to) = (self.ssd(number), self.copy_of(number));
        if to.exists() {
            fs::remove_dir_all(&to)?;
        }
        fs::create_dir(&to)?;
        self.copied[number].clear();
        for name in files_in(&from)? {
            self.copied[number].push(File::open(from.join(&name))?);
            fs::copy(from.join(&name), to.join(&name))?;
        }
        Ok(())
    }

    /// Prepares the directories for `start`, and returns the server's flags.
    pub fn prepare(&self, start: &Start) -> io::Result<Vec<String>> {
        if let Some(number) = start.restored {
            self.restore(number)?;
        }
        let paths: Vec<String> =
            start.directories.iter().map(|number| self.ssd(*number).display().to_string()).collect();
        let index = self.root.join("index").display().to_string();
        let mut flags: Vec<String> =
            ["--l2-path", &paths.join(","), "--l2-index-path", &index].map(str::to_owned).to_vec();
        flags.extend(["--l2-size", start.size, "--l2-item-size", start.item_size].map(str::to_owned));
        if start.keys > 0 {
            let file = self.root.join("keys");
            let keys: Vec<String> = (1..=start.keys).rev().map(|key| format!("{key:064x}")).collect();
            fs::write(&file, keys.join("\n"))?;
            flags.extend(["--l2-key-file".to_owned(), file.display().to_string()]);
        }
        Ok(flags)
    }

    fn restore(&self, number: usize) -> io::Result<()> {
        let (from, to) = (self.copy_of(number), self.ssd(number));
        let names = files_in(&from)?;
        for name in &names {
            // Create a new inode, as most restore tools do.
            let new = to.join("new");
            fs::copy(from.join(name), &new)?;
            fs::rename(&new, to.join(name))?;
        }
        let later = files_in(&to)?.into_iter().filter(|name| !names.contains(name));
        later.into_iter().try_for_each(|name| fs::remove_file(to.join(name)))
    }

    fn ssd(&self, number: usize) -> PathBuf {
        self.root.join(format!("ssd-{number}"))
    }

    fn copy_of(&self, number: usize) -> PathBuf {
        self.root.join(format!("copy-{number}"))
    }
}

/// Names of a tier's files in a directory.
fn files_in(directory: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().filter(|name| name.starts_with("shard-")).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn a_restore_gives_the_same_content_in_new_inodes() {
        let root = tempfile::tempdir().unwrap();
        let mut directories = Directories::new(root.path()).unwrap();
        let path = |name: &str| directories.ssd(1).join(name);
        let [kept, later, lock] = ["shard-004.l2", "shard-005.l2", "lock"].map(path);
        fs::write(&kept, "before").unwrap();
        let number = fs::metadata(&kept).unwrap().ino();
        directories.copy(1).unwrap();
        assert_eq!(directories.copied(), [false, true]);
        [&kept, &later, &lock].iter().for_each(|file| fs::write(file, "after").unwrap());
        let start = Start { restored: Some(1), ..Start::first(&mut StdRng::seed_from_u64(1)) };
        directories.prepare(&start).unwrap();
        assert_eq!(fs::read_to_string(&kept).unwrap(), "before");
        assert_ne!(fs::metadata(&kept).unwrap().ino(), number);
        assert!(!later.exists() && lock.exists(), "only tier files are removed");
    }
}
