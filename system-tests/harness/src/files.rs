//! Writes result files atomically, through a temporary file and a rename, so a full disk leaves no partial file. Pipes
//! and terminals are written directly.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use serde::Serialize;

use crate::print;

/// Writes a file.
///
/// # Errors
/// An I/O error, with the path in its message.
pub fn write(path: &Path, content: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let name = |error: io::Error| match error.kind() {
        // The reader has closed the pipe, as with `--json /dev/stdout | head`.
        io::ErrorKind::BrokenPipe => print::stdout_closed(),
        kind => io::Error::new(kind, format!("cannot write {}: {error}", path.display())),
    };
    if path.starts_with("/dev") || path.metadata().is_ok_and(|found| !found.is_file()) {
        let mut out = BufWriter::new(File::options().append(true).open(path).map_err(name)?);
        return content(&mut out).and_then(|()| out.flush()).map_err(name);
    }
    // Keep a symlink and replace its target.
    let target = fs::canonicalize(path);
    let path = target.as_deref().unwrap_or(path);
    let mut part_name = path.file_name().unwrap_or_default().to_owned();
    part_name.push(".part");
    let part = path.with_file_name(part_name);
    let written = File::create(&part).and_then(|file| {
        let mut out = BufWriter::new(file);
        content(&mut out)?;
        out.flush()
    });
    written.and_then(|()| fs::rename(&part, path)).map_err(|error| {
        // The file may never have been created.
        let _ = fs::remove_file(&part);
        name(error)
    })
}

/// Writes a value as JSON.
///
/// # Errors
/// As for [`write()`].
pub fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write(path, |out| {
        serde_json::to_writer_pretty(&mut *out, value)?;
        writeln!(out)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        write_json(&path, &[1, 2]).unwrap();
        let failed = write(&path, |out| {
            out.write_all(b"half")?;
            Err(io::ErrorKind::StorageFull.into())
        });
        assert!(failed.unwrap_err().to_string().contains("a.json"));
        assert_eq!(fs::read_to_string(&path).unwrap(), "[\n  1,\n  2\n]\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    /// Regression test: a device must not be replaced by a regular file.
    #[test]
    fn special_files_are_not_replaced() {
        write_json(Path::new("/dev/null"), &1).unwrap();
        assert!(!Path::new("/dev/null").metadata().unwrap().is_file());
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        write_json(&link, &1).unwrap();
        assert!(link.is_symlink() && fs::read_to_string(&file).unwrap() == "1\n");
    }
}
