//! Objects as the files of a directory, which several servers may have mounted.
//!
//! File systems have no conditional rename, but a rename fails once its source or its target directory is gone. So a
//! write is prepared by removing and creating the name's staging directory, and a directory of its own in that:
//!
//! ```text
//! .pinion/staging/<hash of the name>/<nonce>/object  <-- rename -->  name     towards the name for SET, away for DEL
//! ```
//!
//! Its exclusive `mkdir` succeeds only after the directories of all writes that were prepared earlier are gone, so
//! none of them can commit any more. That depends on no lock and on no cached listing.
//!
//! Invariants
//! - No symbolic link below the root is followed.
//! - A root that is missing or empty counts as not mounted, which is an error.
//! - A write is confirmed only after the file and its directory are synced.
//! - A delete removes the directories that it empties, and a replaced file keeps its permissions.
//! - A file system that hangs holds at most `pool` threads.

use super::envelope::{self, Ending, TRAILER_BYTES};
use super::meter::Turn;
use super::store::{Cause, Error, Got, Put};
use crate::template::names::{PROBE, RESERVED};
use bytes::Bytes;
use rustix::fd::OwnedFd;
use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;
use std::fs::{File, ReadDir};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Semaphore;

const STAGING: &str = ".pinion/staging";
const STAGED: &str = "object";
/// How often a write creates its directories again, because deletes of other names have removed them.
const RECREATIONS_MAX: usize = 16;
const PAGE_ENTRIES: usize = 1000;
/// A file that has changed this recently gets no ETag, because its next change may have the same timestamps.
const SETTLED_S: u64 = 2;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// `NONBLOCK` keeps the opening of a FIFO from waiting.
const READ: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

pub(crate) struct Directory {
    root: Arc<Root>,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub fn new(path: &Path, thread_count: usize) -> Directory {
        Directory { root: Arc::new(Root(path.into())), threads: Arc::new(Semaphore::new(thread_count)) }
    }

    pub(super) async fn get(&self, turn: &Turn<'_>, name: &str, etag: Option<&str>) -> Result<Got, Error> {
        let name = name.to_owned();
        let Some((file, stat)) = self.run(move |root| root.open_file(&name)).await? else { return Ok(Got::Missing) };
        let is_settled = (stat.st_ctime as u64).saturating_add(SETTLED_S) < crate::unix_ms() / 1000;
        let found = is_settled.then(|| etag_of(&stat));
        if etag.is_some() && found.as_deref() == etag {
            return Ok(Got::Unchanged);
        }
        let reserved = turn.reserve(stat.st_size as u64).await?;
        self.run(move |root| {
            let (_reserved, mut bytes) = (reserved, Vec::with_capacity(stat.st_size as usize));
            (&file).take(stat.st_size as u64).read_to_end(&mut bytes).map_err(|error| root.error(error))?;
            // Not the change time, which also moves when the file is replaced by a rename.
            let content = |stat: &Stat| (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
            let after = fs::fstat(&file).map_err(|error| root.error(error))?;
            match bytes.len() == stat.st_size as usize && content(&after) == content(&stat) {
                true => Ok(Got::Object { bytes, etag: found }),
                false => {
                    Err(root.failure(Cause::Conflict, "the file changed while it was read; replace files by rename"))
                }
            }
        })
        .await
    }

    pub(super) async fn put(&self, turn: &mut Turn<'_>, put: &mut Put<'_>) -> Result<(), Error> {
        let (name, is_create) = (put.name.to_owned(), put.is_create);
        let content = put
            .write
            .values
            .first()
            .map(|value| [value.clone(), envelope::trailer_if_needed(value, put.write.expires_at_ms).into()]);
        let byte_count = content.iter().flatten().map(Bytes::len).sum::<usize>() as u64;
        let reserved = turn.reserve(byte_count).await?;
        turn.request(if content.is_some() { |stats| &mut stats.puts } else { |stats| &mut stats.deletes }).await?;
        turn.count(|stats| stats.written_bytes += byte_count);
        let (staged, _reserved) = self.run(move |root| Ok((root.stage(name, content)?, reserved))).await?;
        let (is_live, stage_path) = (staged.is_live, staged.path.clone());
        let result = put.commit(is_live, self.run(move |root| root.commit(&staged, is_create))).await;
        // What a crash leaves behind is removed by the next write of the name.
        let clean = move |_: &Root| {
            unstage(&stage_path);
            Ok(())
        };
        self.run(clean).await?;
        result
    }

    pub(super) async fn check_writes(&self) -> Result<(), Error> {
        self.run(|root| root.stage(PROBE.into(), Some(Default::default())).map(|staged| unstage(&staged.path))).await
    }

    pub(super) async fn has_value(&self, name: String) -> Result<bool, Error> {
        self.run(move |root| root.has_value(&name)).await
    }

    pub(super) async fn overwrite(&self, name: &'static str, content: Bytes) -> Result<(), Error> {
        self.run(move |root| {
            let staged = root.stage(name.into(), Some([content, Bytes::new()]))?;
            let result = root.commit(&staged, false);
            unstage(&staged.path);
            result
        })
        .await
    }

    pub(super) fn listing(&self) -> Listing<'_> {
        Listing { directory: self, open: Vec::new() }
    }

    /// Runs blocking calls on another thread. If this future is dropped, they still run to their end.
    async fn run<T: Send + 'static>(
        &self,
        calls: impl FnOnce(&Root) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let thread = self.threads.clone().acquire_owned().await.expect("the semaphore is never closed");
        let root = self.root.clone();
        let result = tokio::task::spawn_blocking(move || (calls(&root), thread).0).await;
        result.unwrap_or_else(|_| Err(Error::new(Cause::Transient, "the server is stopping")))
    }
}

/// The path of the root. It is opened again for each operation, so that a new mount is seen.
struct Root(PathBuf);

/// A write that is prepared.
struct Staged {
    name: String,
    /// Its own directory.
    path: PathBuf,
    directory: OwnedFd,
    is_delete: bool,
    /// It is a delete, and the name has a value.
    is_live: bool,
}

impl Root {
    fn open(&self) -> Result<OwnedFd, Error> {
        fs::open(&self.0, DIRECTORY, Mode::empty()).map_err(|errno| {
            self.failure(
                Cause::Store,
                &format!("cannot open the directory: {errno}; create it, or mount its file system"),
            )
        })
    }

    fn check_mounted(&self, root: &OwnedFd) -> Result<(), Error> {
        let is_entry = |entry: fs::DirEntry| ![c".", c".."].contains(&entry.file_name());
        if fs::statat(root, RESERVED, AtFlags::SYMLINK_NOFOLLOW).is_ok()
            || fs::Dir::read_from(root).map_err(|error| self.error(error))?.map_while(Result::ok).any(is_entry)
        {
            return Ok(());
        }
        Err(self.failure(Cause::Store, "the directory is empty; mount its file system, or run mkdir .pinion in it"))
    }

    /// Opens a file; `None` if there is none.
    fn open_file(&self, name: &str) -> Result<Option<(File, Stat)>, Error> {
        let root = self.open()?;
        let opened = walk(&root, name, false).and_then(|(parent, last)| fs::openat(parent, last, READ, Mode::empty()));
        let file = match opened {
            Ok(file) => File::from(file),
            Err(Errno::NOENT | Errno::NOTDIR) => return self.check_mounted(&root).map(|()| None),
            Err(errno) => return Err(self.error(errno)),
        };
        let stat = fs::fstat(&file).map_err(|error| self.error(error))?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok(Some((file, stat))),
            FileType::Directory => Ok(None),
            _ => Err(self.failure(Cause::Key, "the name is not that of a regular file")),
        }
    }

    /// Voids all writes of `name` that are prepared, and prepares one. Without content it is a delete.
    fn stage(&self, name: String, content: Option<[Bytes; 2]>) -> Result<Staged, Error> {
        let root = self.open()?;
        self.check_mounted(&root)?;
        let hash = format!("{STAGING}/{:032x}", xxhash_rust::xxh3::xxh3_128(name.as_bytes()));
        let nonce = format!("{:032x}", u128::from_le_bytes(envelope::nonce()));
        let (path, is_delete) = (self.0.join(&hash).join(&nonce), content.is_none());
        let prepare = || -> io::Result<OwnedFd> {
            let (staging, last) = walk(&root, &hash, true)?;
            match std::fs::remove_dir_all(self.0.join(&hash)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => fs::mkdirat(&staging, last, Mode::from(0o777))?,
            }
            let own = format!("{last}/{nonce}");
            fs::mkdirat(&staging, &own, Mode::from(0o777))?;
            let directory = fs::openat(&staging, &own, DIRECTORY, Mode::empty())?;
            if let Some(parts) = content {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = File::from(fs::openat(&directory, STAGED, flags, Mode::from(0o666))?);
                inherit_access(&root, &name, &file);
                parts.iter().try_for_each(|part| file.write_all(part))?;
                file.sync_all()?;
            }
            Ok(directory)
        };
        let directory = prepare().map_err(|error| self.write_error(error)).inspect_err(|_| unstage(&path))?;
        let is_live = is_delete && self.has_value(&name).inspect_err(|_| unstage(&path))?;
        Ok(Staged { name, path, directory, is_delete, is_live })
    }

    fn has_value(&self, name: &str) -> Result<bool, Error> {
        let Some((mut file, stat)) = self.open_file(name)? else { return Ok(false) };
        let (mut end, start) = (Vec::new(), (stat.st_size as u64).saturating_sub(TRAILER_BYTES as u64));
        let read =
            file.seek(SeekFrom::Start(start)).and_then(|_| file.take(TRAILER_BYTES as u64).read_to_end(&mut end));
        read.map(|_| Ending::of(&end).is_live(crate::unix_ms())).map_err(|error| self.error(error))
    }

    fn commit(&self, staged: &Staged, is_create: bool) -> Result<(), Error> {
        let (root, own) = (self.open()?, &staged.directory);
        self.check_mounted(&root)?;
        let is_file = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        let change = || {
            let (parent, last) = walk(&root, &staged.name, !staged.is_delete)?;
            match (staged.is_delete, is_create) {
                (false, false) => fs::renameat(own, STAGED, &parent, last)?,
                (false, true) => fs::linkat(own, STAGED, &parent, last, AtFlags::empty())?,
                (true, _) => match fs::statat(&parent, last, AtFlags::SYMLINK_NOFOLLOW).map(is_file) {
                    Ok(true) => fs::renameat(&parent, last, own, STAGED)?,
                    Ok(false) | Err(Errno::NOENT) => {}
                    Err(errno) => return Err(errno),
                },
            }
            Ok(Some(parent))
        };
        let has_file = || fs::statat(own, STAGED, AtFlags::empty()).is_ok();
        let mut changed = change();
        for _ in 0..RECREATIONS_MAX {
            if matches!(changed, Err(Errno::NOENT)) && has_file() {
                changed = change();
            }
        }
        if changed.is_err() && !staged.is_delete {
            prune(&root, &staged.name);
        }
        let parent = match changed {
            Err(Errno::NOENT | Errno::NOTDIR) if staged.is_delete && !staged.is_live => None,
            changed => changed.map_err(|errno| self.write_error(errno.into()))?,
        };
        let unsynced = |errno| self.failure(Cause::Transient, &format!("cannot sync the directory: {errno}"));
        parent.map_or(Ok(()), |parent| fs::fsync(parent).map_err(unsynced))?;
        if staged.is_delete && has_file() {
            prune(&root, &staged.name);
        }
        Ok(())
    }

    fn write_error(&self, error: io::Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound
            | ErrorKind::AlreadyExists
            | ErrorKind::DirectoryNotEmpty
            | ErrorKind::StaleNetworkFileHandle => {
                self.failure(Cause::Conflict, "another write of the file came first")
            }
            _ => self.error(error),
        }
    }

    fn error(&self, error: impl Into<io::Error>) -> Error {
        let error = error.into();
        match Errno::from_io_error(&error) {
            Some(Errno::LOOP) => {
                self.failure(Cause::Key, "the name leads through a symbolic link, which is not followed")
            }
            Some(Errno::ISDIR | Errno::NOTDIR) => {
                self.failure(Cause::Key, "a name cannot be both a file and a directory")
            }
            // Reads may well work.
            Some(
                Errno::ACCESS
                | Errno::PERM
                | Errno::ROFS
                | Errno::NOSPC
                | Errno::DQUOT
                | Errno::FBIG
                | Errno::XDEV
                | Errno::NAMETOOLONG
                | Errno::INVAL
                | Errno::NXIO,
            ) => self.failure(Cause::Key, &error.to_string()),
            _ => self.failure(Cause::Transient, &error.to_string()),
        }
    }

    fn failure(&self, cause: Cause, what: &str) -> Error {
        Error::new(cause, format!("file://{}: {what}", self.0.display()))
    }
}

/// Opens the directory of `name`, and returns it with the last segment.
fn walk<'n>(root: &OwnedFd, name: &'n str, creates: bool) -> Result<(OwnedFd, &'n str), Errno> {
    let (path, last) = name.rsplit_once('/').unwrap_or(("", name));
    let mut parent = rustix::io::fcntl_dupfd_cloexec(root, 0)?;
    for segment in path.split_terminator('/') {
        let open = || fs::openat(&parent, segment, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
        let is_link = |stat: Stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
        parent = match open() {
            Err(Errno::NOENT) if creates => match fs::mkdirat(&parent, segment, Mode::from(0o777)) {
                Ok(()) | Err(Errno::EXIST) => fs::fsync(&parent).and_then(|()| open())?,
                Err(errno) => return Err(errno),
            },
            Err(Errno::NOTDIR) if fs::statat(&parent, segment, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(is_link) => {
                return Err(Errno::LOOP);
            }
            opened => opened?,
        };
    }
    Ok((parent, last))
}

/// Gives `file` the permissions, group and owner of the file `name`, as far as this process may set them.
fn inherit_access(root: &OwnedFd, name: &str, file: &File) {
    let old = walk(root, name, false).and_then(|(parent, last)| fs::statat(parent, last, AtFlags::SYMLINK_NOFOLLOW));
    if let Some(old) = old.ok().filter(|old| FileType::from_raw_mode(old.st_mode) == FileType::RegularFile) {
        let _ = fs::fchown(file, None, Some(Gid::from_raw(old.st_gid)));
        // Without setuid and setgid, since a client has chosen the content.
        let _ = fs::fchmod(file, Mode::from(old.st_mode & 0o777));
        let _ = fs::fchown(file, Some(Uid::from_raw(old.st_uid)), None);
    }
}

/// Removes the empty directories between the root and `name`.
fn prune(root: &OwnedFd, name: &str) {
    let _ = name.rmatch_indices('/').try_for_each(|(at, _)| {
        walk(root, &name[..at], false).and_then(|(parent, last)| fs::unlinkat(parent, last, AtFlags::REMOVEDIR))
    });
}

/// Removes the directory of a write, and the one above unless another write is in it.
fn unstage(path: &Path) {
    let _ = std::fs::remove_dir_all(path);
    let _ = path.parent().map(std::fs::remove_dir);
}

fn etag_of(stat: &Stat) -> String {
    format!("{:x}-{:x}-{:x}.{:x}", stat.st_ino, stat.st_size, stat.st_ctime, stat.st_ctime_nsec)
}

pub(super) struct Listing<'a> {
    directory: &'a Directory,
    /// The directories from the root to the one that is being read, each with the prefix of its names.
    open: Vec<(String, ReadDir)>,
}

impl Listing<'_> {
    pub async fn next_page(&mut self) -> Result<(Vec<String>, bool), Error> {
        let mut open = std::mem::take(&mut self.open);
        let read = move |root: &Root| {
            if open.is_empty() {
                root.check_mounted(&root.open()?)?;
                open.push((String::new(), std::fs::read_dir(&root.0).map_err(|error| root.error(error))?));
            }
            let names = read_page(&mut open).map_err(|error| root.error(error))?;
            root.check_mounted(&root.open()?).map(|()| (names, open))
        };
        let (names, open) = self.directory.run(read).await?;
        self.open = open;
        Ok((names, self.open.is_empty()))
    }
}

fn read_page(open: &mut Vec<(String, ReadDir)>) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for _ in 0..PAGE_ENTRIES {
        let Some((prefix, entries)) = open.last_mut() else { break };
        let Some(entry) = entries.next().transpose()? else {
            open.pop();
            continue;
        };
        let Some(name) = entry.file_name().to_str().map(|last| format!("{prefix}{last}")) else { continue };
        let entered = entry.file_type().and_then(|it| it.is_dir().then(|| std::fs::read_dir(entry.path())).transpose());
        match entered {
            _ if name == STAGING || name == "lost+found" && entered.is_err() => {}
            Ok(Some(entries)) => open.push((name + "/", entries)),
            Ok(None) => names.push(name),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each write is a value, or `None` for a delete.
    #[test]
    fn a_write_cannot_commit_after_a_later_one() {
        let writes = [Some("a"), Some("b"), None];
        let cases = writes.iter().flat_map(|a| writes.iter().flat_map(move |b| writes.map(|c| [*a, *b, c])));
        for [first, late, later] in cases {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir(dir.path().join(RESERVED)).unwrap();
            let root = Root(dir.path().into());
            let stage = |value: Option<&'static str>| root.stage("d/k".into(), value.map(|it| [it.into(), "".into()]));
            root.commit(&stage(first).unwrap(), false).unwrap();
            let stalled = stage(late).unwrap();
            root.commit(&stage(later).unwrap(), false).unwrap();
            let _ = root.commit(&stalled, false);
            let found = std::fs::read_to_string(dir.path().join("d/k")).ok();
            assert_eq!(found.as_deref(), later, "{first:?}, {late:?}, {later:?}");
        }
    }
}
