//! Reads a redis.conf and the files that it includes, in the order in which Redis applies them.
//!
//! Invariants
//! - An unreadable include fails the import, since it may contain the password.
//!
//! Absent on purpose: file I/O. The caller passes a reader.

use std::io;
use std::path::{Path, PathBuf};

use super::redis_conf::{self, Directive, Malformed};
use super::{FILE_BYTES_MAX, InvalidValue, SettingsError};

/// A generous limit on included files, which also stops a file that includes itself.
const FILES_MAX: usize = 100;

/// File access for an import.
pub struct Files<'a> {
    /// Reads a whole file.
    pub read: &'a dyn Fn(&Path) -> io::Result<Vec<u8>>,
    /// The files that match a pattern such as `conf.d/*.conf`, in order.
    pub matching: &'a dyn Fn(&str) -> Vec<PathBuf>,
}

/// A directive and its location.
pub(super) struct Line {
    /// File name and line number; empty for a flag.
    pub location: String,
    /// The parsed line.
    pub directive: Directive,
}

/// The lines of the file at `path`, and those of the `flags` that follow it, with includes expanded in place.
pub(super) fn lines(
    path: Option<&Path>,
    flags: Vec<Directive>,
    files: &Files<'_>,
) -> Result<[Vec<Line>; 2], SettingsError> {
    let mut reader = Reader { files, count: 0, dir: PathBuf::new(), lines: Vec::new() };
    if let Some(path) = path {
        let refuse = |reason| InvalidValue::new(format!("the redis.conf {reason}"), "specify a readable file");
        let content = reader.read(path).map_err(|why| SettingsError::new(path.display().to_string(), refuse(why)))?;
        reader.take(path, &content)?;
    }
    let of_file = std::mem::take(&mut reader.lines);
    flags.into_iter().try_for_each(|directive| reader.add(Path::new(""), String::new(), directive))?;
    Ok([of_file, reader.lines])
}

/// How a message names the directive `name` at a location.
pub(super) fn place(location: &str, name: &str) -> String {
    if location.is_empty() { format!("--{name}") } else { format!("{location}: {name}") }
}

struct Reader<'a> {
    files: &'a Files<'a>,
    count: usize,
    /// The last `dir` so far, which Redis makes its working directory.
    dir: PathBuf,
    lines: Vec<Line>,
}

impl Reader<'_> {
    fn take(&mut self, path: &Path, content: &[u8]) -> Result<(), SettingsError> {
        let location = |line: usize| format!("{}:{line}", path.display());
        let directives = redis_conf::directives(content)
            .map_err(|Malformed { line, invalid }| SettingsError::new(location(line), invalid))?;
        directives.into_iter().try_for_each(|directive| self.add(path, location(directive.line), directive))
    }

    fn add(&mut self, from: &Path, location: String, directive: Directive) -> Result<(), SettingsError> {
        match (directive.name.as_str(), directive.args.as_slice()) {
            ("include", [pattern]) => return self.include(from, pattern, &location),
            ("include", _) => {
                let invalid = InvalidValue::new("wrong number of arguments", "use one include line per file");
                return Err(SettingsError::new(place(&location, "include"), invalid));
            }
            ("dir", [dir]) => self.dir = dir.into(),
            _ => {}
        }
        self.lines.push(Line { location, directive });
        Ok(())
    }

    /// Reads the files that match `pattern`. Redis resolves the pattern against its working directory, which is `dir`,
    /// or before that usually the directory of the including file. So this tries `dir`, our working directory, and then
    /// the including file's.
    fn include(&mut self, from: &Path, pattern: &str, location: &str) -> Result<(), SettingsError> {
        let refuse = |path: &Path, reason| {
            let hint = "provide the file, or remove the line if it is not needed";
            let invalid = InvalidValue::new(format!("{} {reason}", path.display()), hint);
            SettingsError::new(place(location, "include"), invalid)
        };
        let mut candidates = vec![self.dir.join(pattern), pattern.into(), from.with_file_name(pattern)];
        candidates.dedup();
        if pattern.contains(['*', '?', '[']) {
            let mut matches = candidates.iter().map(|pattern| (self.files.matching)(&pattern.to_string_lossy()));
            let found = matches.find(|found| !found.is_empty()).unwrap_or_default();
            // As in Redis, a pattern may match nothing.
            return found.iter().try_for_each(|path| {
                let content = self.read(path).map_err(|reason| refuse(path, reason))?;
                self.take(path, &content)
            });
        }
        let mut first_error = None;
        for path in &candidates {
            match self.read(path) {
                Ok(content) => return self.take(path, &content),
                Err(reason) => first_error = first_error.or(Some(refuse(path, reason))),
            }
        }
        Err(first_error.expect("there is a candidate"))
    }

    /// Reads a file. The error is worded to follow the file's name, as in "cannot be read: ...".
    fn read(&mut self, path: &Path) -> Result<Vec<u8>, String> {
        self.count += 1;
        if self.count > FILES_MAX {
            return Err(format!("exceeds the limit of {FILES_MAX} files, possibly an include loop"));
        }
        let content = (self.files.read)(path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "cannot be read: no such file".to_owned(),
            _ => format!("cannot be read: {error}"),
        })?;
        match content.len() <= FILE_BYTES_MAX {
            true => Ok(content),
            false => Err(format!("is larger than {FILE_BYTES_MAX} bytes")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `files` are pairs of path and content.
    fn check(files: &[(&str, &str)], expected: Result<&[(&str, &str)], &str>) {
        let read = |path: &Path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, content)| content.as_bytes().to_vec()).ok_or_else(|| io::ErrorKind::NotFound.into())
        };
        let matching = |pattern: &str| {
            let directory = pattern.strip_suffix("*.conf").expect("the one pattern of these tests");
            files.iter().filter(|(name, _)| name.starts_with(directory)).map(|(name, _)| PathBuf::from(name)).collect()
        };
        let lines = lines(Some(Path::new("/etc/redis.conf")), Vec::new(), &Files { read: &read, matching: &matching });
        let lines = lines.map_err(|error| error.to_string());
        let found = lines.as_ref().map(|[lines, _]| {
            lines.iter().map(|line| (line.location.as_str(), line.directive.name.as_str())).collect::<Vec<_>>()
        });
        assert_eq!(found.as_deref().map_err(|error| error.as_str()), expected);
    }

    #[test]
    fn includes_are_expanded_in_place() {
        let own = ("/etc/redis.conf", "port 1\ninclude /a.conf\ninclude b.conf\ntimeout 1");
        let (there, beside) = (("/a.conf", "\nbind ::1"), ("/etc/b.conf", "hz 1"));
        let expected = [
            ("/etc/redis.conf:1", "port"),
            ("/a.conf:2", "bind"),
            ("/etc/b.conf:1", "hz"),
            ("/etc/redis.conf:4", "timeout"),
        ];
        check(&[own, there, beside], Ok(&expected));
    }

    #[test]
    fn pattern_may_match_several_files_or_none() {
        let parts = [("/etc/redis.conf", "include d/*.conf"), ("/etc/d/1.conf", "port 1"), ("/etc/d/2.conf", "hz 1")];
        check(&parts, Ok(&[("/etc/d/1.conf:1", "port"), ("/etc/d/2.conf:1", "hz")]));
        check(&parts[..1], Ok(&[]));
    }

    #[test]
    fn includes_are_relative_to_an_earlier_dir() {
        for own in ["dir /data\ninclude d/*.conf", "dir /data\ninclude d/1.conf"] {
            let parts = [("/etc/redis.conf", own), ("/etc/d/1.conf", "hz 1"), ("/data/d/1.conf", "port 1")];
            check(&parts, Ok(&[("/etc/redis.conf:1", "dir"), ("/data/d/1.conf:1", "port")]));
        }
    }

    /// The missing file may contain the password.
    #[test]
    fn unreadable_include_fails_the_import() {
        let gone = "/etc/redis.conf:1: include: b.conf cannot be read: no such file; \
                    provide the file, or remove the line if it is not needed";
        check(&[("/etc/redis.conf", "include b.conf")], Err(gone));
        let itself = "/etc/redis.conf:1: include: /etc/redis.conf exceeds the limit of 100 files, \
                      possibly an include loop; provide the file, or remove the line if it is not needed";
        check(&[("/etc/redis.conf", "include /etc/redis.conf")], Err(itself));
        check(&[], Err("/etc/redis.conf: the redis.conf cannot be read: no such file; specify a readable file"));
        let two = "/etc/redis.conf:1: include: wrong number of arguments; use one include line per file";
        check(&[("/etc/redis.conf", "include a b")], Err(two));
    }
}
