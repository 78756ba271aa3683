//! Access to the /sys and /proc files of a host: the local one, a copy, or a test fixture.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// A size limit above that of any real file. The largest is /proc/cpuinfo, with 2 KiB per CPU for up to several
/// thousand CPUs.
const FILE_BYTES_MAX: usize = 1 << 24;

/// The source of a host's files.
#[derive(Clone, Debug)]
pub enum Tree {
    /// A directory that contains `sys` and `proc`; "/" is the local host.
    Directory {
        /// Its path.
        root: PathBuf,
        /// The paths in it that could not be read so far, each with the reason.
        unreadable: RefCell<BTreeMap<String, String>>,
    },
    /// Files by path, such as `sys/devices/system/cpu/online`. A link's content is its target.
    Files(BTreeMap<String, String>),
}

impl Tree {
    /// The files under `root`.
    pub fn directory(root: &Path) -> Tree {
        Tree::Directory { root: root.to_owned(), unreadable: RefCell::default() }
    }

    /// The paths that exist but could not be read so far, each with the reason.
    pub fn unreadable(&self) -> BTreeMap<String, String> {
        match self {
            Tree::Directory { unreadable, .. } => unreadable.borrow().clone(),
            Tree::Files(_) => BTreeMap::new(),
        }
    }

    /// True for the local host.
    pub fn is_here(&self) -> bool {
        matches!(self, Tree::Directory { root, .. } if root == Path::new("/"))
    }

    /// A file's trimmed content; `None` if it is missing, empty, binary or unreadable.
    pub fn text(&self, path: &str) -> Option<String> {
        let text = match self {
            Tree::Directory { root, .. } => self.noted(path, read_text(&root.join(path)))?,
            Tree::Files(files) => files.get(path)?.clone(),
        };
        let text = text.trim();
        (!text.is_empty()).then(|| text.to_owned())
    }

    /// A file's content as a number.
    pub fn number<T: std::str::FromStr>(&self, path: &str) -> Option<T> {
        self.text(path)?.parse().ok()
    }

    /// The last component of a link's target, such as a driver's name.
    pub fn link_name(&self, path: &str) -> Option<String> {
        let target = match self {
            Tree::Directory { root, .. } => fs::read_link(root.join(path)).ok()?.to_str()?.to_owned(),
            Tree::Files(files) => files.get(path)?.trim().to_owned(),
        };
        target.rsplit('/').next().map(str::to_owned)
    }

    /// The sorted names in a directory; none if it is missing.
    pub fn names(&self, directory: &str) -> Vec<String> {
        let mut names: Vec<String> = match self {
            Tree::Directory { root, .. } => {
                let entries = self.noted(directory, fs::read_dir(root.join(directory))).into_iter().flatten().flatten();
                entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
            }
            Tree::Files(files) => {
                let prefix = format!("{directory}/");
                let below = files.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
                below.filter_map(|(path, _)| path[prefix.len()..].split('/').next().map(str::to_owned)).collect()
            }
        };
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Remembers why `path` could not be read, unless it is merely absent.
    fn noted<T>(&self, path: &str, outcome: io::Result<T>) -> Option<T> {
        // The kernel answers EINVAL if a file has no value, such as the speed of a card without a link.
        const ABSENT: [ErrorKind; 3] = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::InvalidInput];
        if let (Tree::Directory { unreadable, .. }, Err(error)) = (self, &outcome)
            && !ABSENT.contains(&error.kind())
        {
            unreadable.borrow_mut().insert(path.to_owned(), error.to_string());
        }
        outcome.ok()
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    // A copy may contain anything, and opening a FIFO would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("too large"));
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("not text"))
}
