//! Key files, which hold the keys for encryption at rest.
//!
//! ```text
//! # comment
//! 64 hex digits      the key in use
//! 64 hex digits      older keys, for data written with them
//! ```
//!
//! Invariant: no part of a key ever appears in a message.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use l2::DataKey;
use settings::Settings;

const KEY_BYTES: usize = 32;

/// A key file's path and modification time, since a new key may be written to the same path.
#[derive(Clone, Debug)]
pub(crate) struct KeyFile {
    path: PathBuf,
    modified: Option<SystemTime>,
}

impl KeyFile {
    /// The current state of the file at `path`.
    pub fn of(path: &Path) -> KeyFile {
        KeyFile { path: path.to_owned(), modified: path.metadata().and_then(|file| file.modified()).ok() }
    }

    /// True if the keys may have changed. A file that was deleted counts as unchanged.
    pub fn differ(before: Option<&KeyFile>, now: Option<&KeyFile>) -> bool {
        match before.zip(now) {
            Some((before, now)) => before.path != now.path || now.modified.is_some() && before.modified != now.modified,
            None => before.is_some() != now.is_some(),
        }
    }
}

/// The permission bit that makes a file world-readable.
const READABLE_BY_ALL: u32 = 0o004;

/// Reads the keys, current one first. `setting` is the option's name for messages.
///
/// # Errors
/// The file cannot be read, has an invalid line, or has no key.
pub fn read(setting: &str, path: &Path, warnings: &mut Vec<String>) -> Result<Vec<DataKey>, String> {
    let shown = path.display();
    let text = fs::read_to_string(path)
        .map_err(|error| format!("--{setting}: cannot read {shown}: {error}; create one with openssl rand -hex 32"))?;
    if fs::metadata(path).is_ok_and(|file| file.permissions().mode() & READABLE_BY_ALL != 0) {
        warnings.push(format!("the key file {shown} is world-readable; restrict it with chmod 600"));
    }
    let mut keys = Vec::new();
    for (number, line) in
        text.trim_start_matches('\u{feff}').lines().enumerate().map(|(at, line)| (at + 1, line.trim()))
    {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = parse(line).ok_or_else(|| {
            format!(
                "--{setting}: line {number} of {shown} is not a key; write 64 hex digits, as openssl rand -hex 32 does"
            )
        })?;
        keys.push(key);
    }
    match keys.is_empty() {
        true => Err(format!("--{setting}: {shown} has no key; create one with openssl rand -hex 32")),
        false => Ok(keys),
    }
}

fn parse(line: &str) -> Option<DataKey> {
    let digits: Vec<u8> = line.chars().map(|digit| Some(digit.to_digit(16)? as u8)).collect::<Option<_>>()?;
    let bytes: Vec<u8> = digits.as_chunks::<2>().0.iter().map(|pair| pair[0] << 4 | pair[1]).collect();
    (digits.len() == 2 * KEY_BYTES).then(|| bytes.try_into().ok().map(DataKey))?
}

/// The keys that each `save-key-file` had when it was last valid.
static LAST_VALID: Mutex<BTreeMap<PathBuf, Vec<DataKey>>> = Mutex::new(BTreeMap::new());

/// The keys that encrypt snapshots and the AOF, current one first. Empty if encryption is off.
///
/// # Errors
/// The key file cannot be read or is invalid, and has never been valid in this process.
pub fn save_keys(settings: &Settings) -> Result<Vec<DataKey>, String> {
    let mut warnings = Vec::new();
    let keys = reload_save_keys(settings, &mut warnings);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let last = || LAST_VALID.lock().ok()?.get(settings.save_key_file.as_ref()?).cloned();
    keys.or_else(|why| last().ok_or(why))
}

/// Like `save_keys`, but only from the file as it is now.
///
/// # Errors
/// The key file cannot be read or is invalid.
pub fn reload_save_keys(settings: &Settings, warnings: &mut Vec<String>) -> Result<Vec<DataKey>, String> {
    let Some(path) = &settings.save_key_file else { return Ok(Vec::new()) };
    let keys = read("save-key-file", path, warnings)?;
    LAST_VALID.lock().unwrap_or_else(PoisonError::into_inner).insert(path.clone(), keys.clone());
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_has_keys_and_comments() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("keys");
        let read = |text: &str| {
            fs::write(&path, text).expect("there is room for a file");
            read("l2-key-file", &path, &mut Vec::new()).map_err(|error| error.replace(&*path.to_string_lossy(), "FILE"))
        };
        let (one, two) = ("01".repeat(32), "fF".repeat(32));
        assert_eq!(read(&format!("# now\n {one} \n\n{two}\n")), Ok(vec![DataKey([1; 32]), DataKey([255; 32])]));
        for text in [&one[1..], &format!("{one}0"), &format!("{}é", &one[2..]), "# now\nsecret"] {
            let error = read(text).expect_err("the line is not a key");
            assert!(error.contains("of FILE is not a key; write 64 hex digits"), "{error}");
            assert!(!error.contains("secret") && !error.contains("0101"), "{error}");
        }
        assert_eq!(read("#\n"), Err("--l2-key-file: FILE has no key; create one with openssl rand -hex 32".to_owned()));
    }
}
