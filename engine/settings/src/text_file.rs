//! Reads the text files that settings come from, within a size limit.

use super::{InvalidValue, SettingsError};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Maximum size of a config file, far more than every setting with a page of comments needs.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// The content of a file. It does not implement Debug, since it may contain a password.
pub struct FileText {
    /// The whole content.
    pub text: String,
    /// The permission bits.
    pub mode: u32,
}

/// Reads a whole file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<FileText>;

/// Reads a settings file, up to one byte beyond the size limit, so that the loader can detect and reject an oversized
/// one.
pub fn read_file(path: &Path) -> io::Result<FileText> {
    let file = File::open(path)?;
    let mode = file.metadata()?.mode();
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    // Comments may have any encoding. A single line may be a password.
    let has_lines = bytes.trim_ascii().contains(&b'\n');
    let is_valid = |line: &[u8]| str::from_utf8(line).is_ok() || has_lines && line.trim_ascii_start().starts_with(b"#");
    if !bytes.split(|byte| *byte == b'\n').all(is_valid) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Ok(FileText { text, mode })
}

/// Reads a text file. `kind` names the kind of file in error messages.
pub(super) fn content(path: &Path, kind: &str, read_file: ReadFile<'_>) -> Result<String, SettingsError> {
    let refuse = |invalid| SettingsError::new(path.display().to_string(), invalid);
    let FileText { text, .. } = read_file(path).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::InvalidData if path.extension().is_some_and(|extension| extension == "rdb") => {
                "to load a snapshot, pass its directory as --dir and its name as --dbfilename, with --save"
            }
            io::ErrorKind::InvalidData => "save it as UTF-8; convert a redis.conf with --import-redis-conf",
            _ => "specify a readable file",
        };
        refuse(InvalidValue::new(format!("the {kind} cannot be read: {}", describe(&error)), hint))
    })?;
    match text.len() <= FILE_BYTES_MAX {
        true => Ok(text),
        false => Err(refuse(InvalidValue::new(
            format!("the {kind} is larger than {FILE_BYTES_MAX} bytes"),
            "check the path",
        ))),
    }
}

pub(super) fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file".into(),
        io::ErrorKind::InvalidData => "not valid UTF-8".into(),
        _ => error.to_string(),
    }
}
