//! CONFIG REWRITE: writes the current settings back to the config file.
//!
//! Invariants
//! - Comments, order and unchanged values are preserved. A file that is already current stays byte for byte the same.
//! - The new content is parsed back and compared before it replaces the file, so the file never describes a different
//!   configuration from the running one.
//! - The command that has started the server accepts the new file, if it accepts the old one.
//! - The file is replaced atomically (a temporary file, then a rename), keeping its owner. It may now hold passwords,
//!   so its mode is narrowed to that of a snapshot.
//!
//! Two values are never written: a password from `requirepass-file`, and `l2-reset`, which would empty the SSD tier at
//! every start if it were persisted.

use super::redis_rewrite::{self, MARK};
use super::table::Setting;
use super::{FILE_BYTES_MAX, Files, HostLimits, Invocation, Settings, SettingsError, file, sample};
use cache::config::Form;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use toml_edit::{DocumentMut, Item, Key, Value};

/// Files with data or secrets are readable only by this user and its group.
pub const FILE_MODE: u32 = 0o640;

/// Writes `settings`, as requested rather than resolved for the host, to the file at `path`. A file without settings
/// becomes a redis.conf if `invocation` is a `redis-server` command line.
///
/// # Errors
/// A one-line message that does not include the path.
pub(super) fn rewrite(
    path: &Path,
    settings: &Settings,
    redis_users: super::users::UserLines,
    invocation: &Invocation,
    host: &HostLimits,
) -> Result<(), String> {
    let failed = |error: io::Error| error.to_string();
    let content = fs::read(path).map_err(failed)?;
    let text = String::from_utf8_lossy(&content);
    let content =
        if file::is_redis_conf(path, &text) || invocation.is_redis_command() && file::has_no_format(path, &text) {
            let matching = |pattern: &str| glob::glob(pattern).into_iter().flatten().flatten().collect();
            let settings = Settings { user: redis_users, ..writable(settings) };
            redis_rewrite::rewritten(
                path,
                &content,
                &settings,
                &Files { read: &|path| fs::read(path), matching: &matching },
            )?
        } else {
            rewritten(&text, settings)?.into()
        };
    if content.len() > FILE_BYTES_MAX {
        return Err(format!("the file would be larger than {FILE_BYTES_MAX} bytes; keep the users in an aclfile"));
    }
    let checked = invocation.check(path, &content, host);
    checked.map_err(|error| format!("the server's command line would refuse the new file: {error}"))?;
    // Replace the target of a symlink, not the link itself.
    replace(&fs::canonicalize(path).map_err(failed)?, &content).map_err(failed)
}

/// Updates the `content` of a config file to `settings`, as requested rather than resolved for the host.
///
/// # Errors
/// The content is no longer a valid config file.
pub fn rewritten(content: &str, settings: &Settings) -> Result<String, String> {
    let settings = writable(settings);
    let mut document: DocumentMut = content.parse().map_err(|_| "the file is no longer valid TOML".to_owned())?;
    let mut in_file = Vec::new();
    for entry in file::entries("file", content).map_err(line)? {
        let mut read = Settings::default();
        let is_same = (entry.setting.put)(&mut read, &entry.text).is_ok()
            && (entry.setting.show)(&read) == (entry.setting.show)(&settings);
        in_file.push((entry.setting.name, is_same));
    }
    let keys: Vec<String> = document.iter().map(|(key, _)| key.to_owned()).collect();
    let mut is_changed = false;
    for setting in Settings::TABLE {
        let shown = (setting.show)(&settings);
        let is_default = shown == (setting.show)(&Settings::default());
        let key = keys.iter().find(|key| Setting::find(key).is_some_and(|found| found.name == setting.name));
        match (key, in_file.iter().find(|(name, _)| *name == setting.name)) {
            (Some(_), Some((_, true))) => continue,
            (Some(key), _) => set(&mut document, key, value((setting.form)(), &shown)?),
            (None, _) if is_default => continue,
            (None, _) => append(&mut document, setting.name, value((setting.form)(), &shown)?),
        }
        is_changed = true;
    }
    if !is_changed {
        return Ok(content.to_owned());
    }
    let content = document.to_string();
    match read_back(&content)? == settings {
        true => Ok(content),
        false => Err("the rewritten file would not match the current settings".to_owned()),
    }
}

/// The settings to persist: without a password that came from a file, and without `l2-reset`.
fn writable(settings: &Settings) -> Settings {
    let mut settings = Settings { l2_reset: false, ..settings.clone() };
    settings.drop_stale_file();
    if settings.requirepass.is_from_file() {
        settings.requirepass = Settings::default().requirepass;
    }
    settings
}

fn read_back(content: &str) -> Result<Settings, String> {
    let mut settings = Settings::default();
    for entry in file::entries("file", content).map_err(line)? {
        (entry.setting.put)(&mut settings, &entry.text).map_err(|invalid| invalid.reason)?;
    }
    Ok(settings)
}

fn line(error: SettingsError) -> String {
    error.to_string()
}

fn value(form: Form, shown: &str) -> Result<Value, String> {
    sample::written(form, shown).parse().map_err(|_| "a value cannot be represented in TOML".to_owned())
}

/// Changes a value in place and keeps its trailing comment.
fn set(document: &mut DocumentMut, key: &str, mut value: Value) {
    let Some(item) = document.get_mut(key) else { return };
    if let Some(old) = item.as_value() {
        *value.decor_mut() = old.decor().clone();
    }
    *item = Item::Value(value);
}

/// Appends a setting at the very end, after any trailing comments.
fn append(document: &mut DocumentMut, name: &str, value: Value) {
    let mut before = document.trailing().as_str().unwrap_or_default().to_owned();
    document.set_trailing("");
    let is_marked = document.to_string().contains(MARK) || before.contains(MARK);
    if !is_marked {
        let blank = if document.is_empty() && before.is_empty() { "" } else { "\n" };
        before = format!("{before}{blank}{MARK}\n");
    }
    let mut key = Key::new(name);
    key.leaf_decor_mut().set_prefix(before);
    document.insert_formatted(&key, Item::Value(value));
}

/// Replaces a file atomically and durably.
pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let old = fs::metadata(path)?;
    let directory = path.parent().unwrap_or(Path::new("/"));
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    let temporary = directory.join(name);
    let written = write_new(&temporary, content, &old).and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        // The temporary file may not exist; report the original error.
        let _ = fs::remove_file(&temporary);
    }
    written?;
    // Sync the directory to make the rename durable.
    File::open(directory)?.sync_all()
}

fn write_new(path: &Path, content: &[u8], like: &fs::Metadata) -> io::Result<()> {
    // The file may contain a password, so it stays private until it gets the old file's mode.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    // Only root can change the owner; other users may still be able to keep the group.
    let _ = fchown(&file, Some(like.uid()), Some(like.gid())).or_else(|_| fchown(&file, None, Some(like.gid())));
    file.set_permissions(fs::Permissions::from_mode(like.mode() & FILE_MODE))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Environment, Secret, Startup, load, read_file};

    const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 4 };

    fn with(pairs: &[(&str, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (name, text) in pairs {
            (Setting::find(name).unwrap().put)(&mut settings, text).unwrap();
        }
        settings
    }

    fn check(content: &str, pairs: &[(&str, &str)], expected: &str) {
        assert_eq!(rewritten(content, &with(pairs)).as_deref(), Ok(expected), "{content}");
    }

    #[test]
    fn current_file_is_left_unchanged() {
        for content in
            ["", "# nothing\n", "port = 6379 # the default\n", "  maxclients=10_000\n\n#end", "Port = '6379'\n"]
        {
            check(content, &[], content);
        }
        let memory = "# ours\nmaxmemory = \"4gb\" # half\nbind = [ \"127.0.0.1\",\n  \"-::1\" ]\n";
        check(memory, &[("maxmemory", "4294967296"), ("bind", "127.0.0.1 -::1")], memory);
    }

    #[test]
    fn changed_values_are_updated_in_place() {
        let content = "# a\nmaxmemory = \"4gb\"   # ours\n\ntimeout = 0\n";
        let expected = "# a\nmaxmemory = \"8gb\"   # ours\n\ntimeout = 60\n";
        check(content, &[("maxmemory", "8gb"), ("timeout", "60")], expected);
        check("MaxMemory = 1073741824\n", &[("maxmemory", "0")], "MaxMemory = 0\n");
        check(
            "hash-max-ziplist-value = 1 # old\n",
            &[("hash-max-listpack-value", "2")],
            "hash-max-ziplist-value = 2 # old\n",
        );
        check("protected-mode = true\n", &[("protected-mode", "no")], "protected-mode = false\n");
        check("# a\nrequirepass = \"x\" # b\nport = 1\n", &[("port", "1")], "# a\nrequirepass = \"\" # b\nport = 1\n");
    }

    #[test]
    fn new_settings_are_appended() {
        let mark = MARK;
        check("", &[("timeout", "60")], &format!("{mark}\ntimeout = 60\n"));
        check(
            "port = 1\n# end\n",
            &[("port", "1"), ("timeout", "60")],
            &format!("port = 1\n# end\n\n{mark}\ntimeout = 60\n"),
        );
        let once = format!("{mark}\ntimeout = 60\n");
        let more = [("timeout", "60"), ("spin-us", "7"), ("requirepass", "a\"b")];
        let twice = rewritten(&once, &with(&more)).unwrap();
        assert_eq!(twice.matches(mark).count(), 1, "{twice}");
        check(&twice, &more, &twice);
    }

    #[test]
    fn every_setting_survives_a_rewrite() {
        for setting in Settings::TABLE {
            let example = (setting.example)();
            let settings = match setting.name {
                "requirepass-file" | "l2-reset" => continue,
                name => with(&[(name, &example)]),
            };
            let content =
                rewritten("# comment\n", &settings).unwrap_or_else(|e| panic!("{} {example}: {e}", setting.name));
            assert_eq!(read_back(&content).as_ref(), Ok(&settings), "{content}");
        }
    }

    #[test]
    fn only_a_password_from_config_set_is_written() {
        let mut settings = with(&[("requirepass-file", "/etc/secret")]);
        settings.requirepass = Secret::from_file("hidden".to_owned());
        let content = "requirepass-file = \"/etc/secret\"\n";
        assert_eq!(rewritten(content, &settings).as_deref(), Ok(content));
        assert!(!rewritten("", &settings).unwrap().contains("hidden"));
        settings.requirepass = with(&[("requirepass", "other")]).requirepass;
        let expected = format!("requirepass-file = \"\"\n\n{MARK}\nrequirepass = \"other\"\n");
        assert_eq!(rewritten(content, &settings).as_deref(), Ok(expected.as_str()));
    }

    /// A rewrite after `--l2-reset yes` must not make every later restart discard the SSD tier.
    #[test]
    fn l2_reset_is_not_persisted() {
        let reset = ("l2-reset", "yes");
        check("port = 1\n", &[("port", "1"), reset], "port = 1\n");
        check("", &[("timeout", "60"), reset], &format!("{MARK}\ntimeout = 60\n"));
        check("l2-reset = true # once\n", &[reset], "l2-reset = false # once\n");
    }

    #[test]
    fn invalid_file_is_not_rewritten() {
        for content in ["port = ", "foo = 1\n", "[section]\nport = 1\n"] {
            assert!(rewritten(content, &with(&[("port", "7")])).is_err(), "{content}");
        }
    }

    #[test]
    fn file_is_replaced_atomically_with_its_mode() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("pinion.toml"), directory.path().join("link.toml"));
        fs::write(&path, "# mine\ntimeout = 1\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let rewrite = |path: &Path, settings| rewrite(path, &settings, Default::default(), &Default::default(), &HOST);
        rewrite(&link, with(&[("timeout", "2")])).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "# mine\ntimeout = 2\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2, "a temporary file is left behind");
        assert!(rewrite(&directory.path().join("none"), Settings::default()).is_err());
    }

    #[test]
    fn the_empty_file_of_a_redis_server_command_line_becomes_a_redis_conf() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (path, limit) = (file.path(), "pubsub 1000000 0 0");
        let start = |flags: &[&str]| {
            let args = ["redis-server", path.to_str().unwrap()].into_iter().chain(flags.iter().copied());
            match load(args.map(Into::into), &Environment::default(), &read_file, &HOST).unwrap() {
                Startup::Run(loaded) => loaded,
                other => panic!("{other:?}"),
            }
        };
        let loaded = start(&["--timeout", "2", "--client-output-buffer-limit", limit]);
        rewrite(path, &loaded.requested, Default::default(), &loaded.invocation, &HOST).unwrap();
        let content = fs::read_to_string(path).unwrap();
        assert!(
            content.contains("\ntimeout 2\n") && content.contains(limit) && !content.contains("normal"),
            "{content}"
        );
        assert_eq!(start(&[]).requested, loaded.requested);
    }
}
