//! Tells whether another process is in the middle of writing the ACL file, whose first half would be a valid file too.
//!
//! Neither method sees a writer on another host. Polling until the file has stopped changing remains the fallback.

use std::ffi::OsString;
use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::fd::OwnedFd;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// At startup, a file that has not changed for this long counts as complete.
const COMPLETE_AFTER: Duration = Duration::from_secs(60);

/// Follows the writes to one file, by any user.
pub struct WriteWatch {
    events: OwnedFd,
    /// The file's name in the watched directory.
    name: OsString,
    is_open: bool,
}

impl WriteWatch {
    /// `None` if the host has no inotify instance left.
    pub fn new() -> Option<WriteWatch> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        Some(WriteWatch { events, name: OsString::new(), is_open: false })
    }

    /// True if the file has been written to, and not closed or replaced since. Call it often, to follow a new file.
    pub fn is_being_written(&mut self, path: &Path) -> bool {
        // The directory reports on a new file, and the file on writes through another mount.
        if let Ok(path) = fs::canonicalize(path) {
            let kinds = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO | WatchFlags::DELETE;
            path.ancestors().take(2).for_each(|path| _ = inotify::add_watch(&self.events, path, kinds));
            self.name = path.file_name().unwrap_or_default().to_owned();
        }
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.events, &mut buffer);
        while let Ok(event) = events.next() {
            if event.file_name().is_none_or(|name| name.to_bytes() == self.name.as_encoded_bytes()) {
                self.is_open = event.events().contains(ReadFlags::MODIFY);
            }
        }
        self.is_open
    }
}

/// The ID of a process that has recently changed the file and has it open for writing. It sees the processes of other
/// users only as root.
pub fn find_writer(path: &Path) -> Option<u32> {
    let path = fs::canonicalize(path).ok()?;
    let file = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
    file.modified().ok()?.elapsed().ok().is_none_or(|age| age < COMPLETE_AFTER).then_some(())?;
    // The mode of such a link tells how its file was opened.
    let writes = |link: &fs::DirEntry| {
        fs::read_link(link.path()).is_ok_and(|it| it == path) && link.metadata().is_ok_and(|it| it.mode() & 0o200 != 0)
    };
    let ids = fs::read_dir("/proc").ok()?.flatten().filter_map(|it| it.file_name().to_str()?.parse().ok());
    let links = |id: &u32| fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
    ids.filter(|id| *id != std::process::id()).find(|id| links(id).any(|link| writes(&link)))
}
