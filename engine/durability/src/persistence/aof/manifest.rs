//! The manifest, which lists the files of the AOF in the format of Redis 7.
//!
//! ```text
//!   file appendonly.aof.2.base.rdb seq 2 type b        the data at the last rewrite
//!   file appendonly.aof.3.incr.aof seq 3 type i        all commands since then, in one or more files
//! ```
//!
//! Invariant: the manifest is replaced atomically, and lists only files that exist.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use environment::Environment;
use reactor::AofFiles;

use crate::persistence::keep;

/// The most files that one interrupted rewrite may leave behind.
const LEFTOVERS_MAX: usize = 16;

/// One file of the AOF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AofPart {
    /// Its name within the directory.
    pub name: String,
    /// Its sequence number.
    pub number: u64,
}

/// The list of files that make up the AOF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The directory of all files.
    pub dir: PathBuf,
    /// The common prefix of their names.
    pub stem: String,
    /// The base, if any.
    pub base: Option<AofPart>,
    /// The incremental files, in order.
    pub changes: Vec<AofPart>,
}

impl Manifest {
    /// An empty manifest.
    pub fn new(dir: PathBuf, stem: &str) -> Manifest {
        Manifest { dir, stem: stem.to_owned(), ..Manifest::default() }
    }

    /// The path of the manifest itself.
    pub fn path(&self) -> PathBuf {
        self.dir.join(format!("{}.manifest", self.stem))
    }

    fn temporary_path(&self) -> PathBuf {
        self.dir.join(format!("temp-{}.manifest", self.stem))
    }

    /// The base, then the incremental files.
    pub fn parts(&self) -> impl Iterator<Item = &AofPart> {
        self.base.iter().chain(&self.changes)
    }

    /// True if it lists no file.
    pub fn is_empty(&self) -> bool {
        self.parts().next().is_none()
    }

    /// Leaves a marker on disk before files are created that only the next manifest will list. The marker is the next
    /// manifest's temporary file, so `write` removes it.
    ///
    /// # Errors
    /// An I/O error.
    pub fn mark_unfinished(&self) -> io::Result<()> {
        File::create(self.temporary_path())?;
        keep::sync_parent(&self.path())
    }

    /// True if the marker of `mark_unfinished` exists.
    pub fn is_unfinished(&self) -> bool {
        self.temporary_path().exists()
    }

    /// Non-empty files that the manifest does not list and that no listed base supersedes.
    pub fn unlisted_files(&self) -> Vec<PathBuf> {
        let last = self.changes.last().map_or(0, |last| last.number);
        let is_unlisted = |name: &str| {
            let (number, kind) = name.strip_prefix(&self.stem)?.strip_prefix('.')?.split_once('.')?;
            let number: u64 = number.parse().ok()?;
            let is_newer = match kind {
                "incr.aof" => number > last,
                // An unlisted base matters only if the manifest is empty. Otherwise it is from an interrupted rewrite,
                // and the listed files contain the same data.
                "base.rdb" | "base.aof" => self.is_empty(),
                _ => false,
            };
            Some(is_newer && self.parts().all(|part| part.name != name))
        };
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let found = entries.filter(|entry| entry.file_name().to_str().and_then(is_unlisted) == Some(true));
        found.filter(|entry| entry.metadata().is_ok_and(|file| file.len() > 0)).map(|entry| entry.path()).collect()
    }

    /// Makes the name of a new part available and returns its path. An existing file with that name is removed if it is
    /// empty, and renamed otherwise.
    ///
    /// # Errors
    /// An I/O error.
    pub fn vacate(&self, part: &AofPart) -> io::Result<PathBuf> {
        let path = self.path_of(part);
        match fs::symlink_metadata(&path) {
            Err(_) => {}
            Ok(file) if file.len() == 0 => fs::remove_file(&path)?,
            Ok(_) => {
                let kept = keep::move_aside(&path, "kept")?;
                tracing::warn!("{} is not in the manifest; it is kept as {}", path.display(), kept.display());
            }
        }
        Ok(path)
    }

    /// The path of a part.
    pub fn path_of(&self, part: &AofPart) -> PathBuf {
        self.dir.join(&part.name)
    }

    /// The paths of all parts.
    pub fn files(&self) -> AofFiles {
        let path = |part: &AofPart| self.path_of(part);
        AofFiles { base: self.base.as_ref().map(path), changes: self.changes.iter().map(path).collect() }
    }

    /// The size of the base, and of all incremental files.
    pub fn lengths(&self) -> (u64, u64) {
        let length = |part: &AofPart| fs::metadata(self.path_of(part)).map_or(0, |file| file.len());
        (self.base.as_ref().map_or(0, length), self.changes.iter().map(length).sum())
    }

    /// Reads the manifest, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// It cannot be read or parsed.
    pub fn read(dir: &Path, stem: &str) -> Result<Option<Manifest>, String> {
        let mut manifest = Manifest::new(dir.to_owned(), stem);
        let path = manifest.path();
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('#') && !line.is_empty()) {
            let broken = || format!("{} is damaged in line {}; restore it from a backup", path.display(), number + 1);
            let (kind, part) = parse(line).ok_or_else(broken)?;
            match kind {
                'b' if manifest.base.is_none() => manifest.base = Some(part),
                'i' => manifest.changes.push(part),
                // History files from earlier rewrites.
                'h' => {}
                _ => return Err(broken()),
            }
        }
        Ok(Some(manifest))
    }

    /// Atomically replaces the manifest on disk.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write(&self, environment: Environment) -> io::Result<()> {
        let path = self.path();
        let temporary = self.temporary_path();
        let mut file = environment.file(File::create(&temporary)?);
        let parts = self.base.iter().map(|part| ('b', part)).chain(self.changes.iter().map(|part| ('i', part)));
        for (kind, part) in parts {
            writeln!(file, "file {} seq {} type {kind}", quoted(&part.name), part.number)?;
        }
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(&self.dir)?.sync_all()
    }

    /// Removes superseded files that a server left behind because it was killed during a rewrite.
    pub fn remove_leftovers(&self) {
        let Some(first) = self.base.as_ref().and(self.changes.first()) else { return };
        let old = (1..first.number).map(|number| format!("{}.{number}.incr.aof", self.stem));
        let last_base = self.base.as_ref().map_or(0, |base| base.number);
        let bases = (1..last_base).map(|number| format!("{}.{number}.base.rdb", self.stem));
        // Check only the latest ones; older ones were removed earlier.
        let names = old.rev().take(LEFTOVERS_MAX).chain(bases.rev().take(LEFTOVERS_MAX));
        names
            .filter(|name| self.parts().all(|part| part.name != *name))
            .for_each(|name| _ = fs::remove_file(self.dir.join(name)));
    }

    /// The next incremental file, not yet listed.
    pub fn next_changes(&self) -> AofPart {
        let number = self.changes.last().map_or(1, |last| last.number + 1);
        AofPart { name: format!("{}.{number}.incr.aof", self.stem), number }
    }

    /// The next base.
    pub fn next_base(&self) -> AofPart {
        let number = self.base.as_ref().map_or(1, |base| base.number + 1);
        AofPart { name: format!("{}.{number}.base.rdb", self.stem), number }
    }
}

/// Quotes a name that contains whitespace.
fn quoted(name: &str) -> String {
    if name.contains(char::is_whitespace) { format!("\"{name}\"") } else { name.to_owned() }
}

fn parse(line: &str) -> Option<(char, AofPart)> {
    let rest = line.trim().strip_prefix("file ")?.trim_start();
    let (name, rest) = match rest.strip_prefix('"') {
        Some(rest) => rest.split_once('"')?,
        None => rest.split_once(' ')?,
    };
    // Reject paths that could lead out of the directory.
    let is_plain = !name.contains('/') && !name.is_empty();
    let mut words = rest.split_ascii_whitespace();
    let (mut number, mut kind) = (None, None);
    while let (Some(word), Some(value)) = (words.next(), words.next()) {
        match word {
            "seq" => number = value.parse().ok(),
            "type" => kind = value.parse().ok(),
            _ => {}
        }
    }
    is_plain.then_some((kind?, AofPart { name: name.to_owned(), number: number? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut manifest = Manifest::new(dir.path().to_owned(), "a b.aof");
        assert_eq!(Manifest::read(dir.path(), "a b.aof"), Ok(None));
        manifest.base = Some(manifest.next_base());
        manifest.changes.push(manifest.next_changes());
        manifest.changes.push(manifest.next_changes());
        manifest.write(Environment::default()).expect("the directory is writable");
        assert_eq!(manifest.changes[1].name, "a b.aof.2.incr.aof");
        assert_eq!(Manifest::read(dir.path(), "a b.aof"), Ok(Some(manifest)));
    }

    #[test]
    fn redis_lines_are_read() {
        let part = |name: &str, number| AofPart { name: name.to_owned(), number };
        for (line, expected) in [
            ("file appendonly.aof.1.base.rdb seq 1 type b", Some(('b', part("appendonly.aof.1.base.rdb", 1)))),
            ("file \"a b.2.incr.aof\" seq 2 type i startoffset 7", Some(('i', part("a b.2.incr.aof", 2)))),
            ("file ../x seq 1 type b", None),
            ("file x type b", None),
            ("file x seq 1 type binary", None),
            ("x", None),
        ] {
            assert_eq!(parse(line), expected, "{line}");
        }
    }
}
