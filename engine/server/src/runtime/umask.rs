//! The umask of the process, which keeps every file and directory as private as a snapshot, whatever code creates it.
//!
//! Unix sockets are exempt. Their mode decides who may connect, so it follows the umask that the process started with.

use std::sync::OnceLock;

use rustix::fs::Mode;
use rustix::process::umask;
use settings::FILE_MODE;

/// `FILE_MODE`, with the permission to search wherever it has the permission to read.
const DIRECTORY_MODE: u32 = FILE_MODE | (FILE_MODE & 0o444) >> 2;

// A static, because the umask itself belongs to the whole process.
static INHERITED: OnceLock<Mode> = OnceLock::new();

/// Narrows the umask. Call it before any file is created.
pub fn restrict() {
    let narrow = Mode::from(0o777 & !DIRECTORY_MODE);
    umask(narrow | *INHERITED.get_or_init(|| umask(narrow)));
}

/// The mode of a Unix socket under the original umask; `None` if that is still in effect.
pub fn socket_mode() -> Option<u32> {
    INHERITED.get().map(|inherited| 0o777 & !inherited.bits())
}
