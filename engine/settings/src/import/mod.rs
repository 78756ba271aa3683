//! `--import-redis-conf`: converts a redis.conf to a Pinion config file, and reports what it drops.
//!
//! Invariants
//! - The result behaves as Redis would with the original, as far as Pinion supports it. Where the original omits a
//!   setting and the two defaults differ in access or eviction, Redis's default is written explicitly.
//! - The result never listens on more addresses than Redis would, requires a password if Redis would, uses no more
//!   memory than the original allows, and persists and replicates as it does. A value that cannot be converted safely
//!   becomes a placeholder, which fails at startup until the operator fills it in.
//! - Every dropped line is reported with its number and the reason, unless it restates Pinion's behaviour.
//!
//! The notes never quote a directive's value, since it may be a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cache::config::{Kind, format_bytes};

use super::included::{self, Files, Line};
use super::redis_conf::Directive;
use super::table::{RENAME_COMMAND, Setting};
use super::users::{self, USER, UserLines, UserList};
use super::{
    FileText, HostLimits, InvalidValue, MEMORY_BYTES_MIN, Settings, SettingsError, access, file, load, redis_only,
    sample,
};

/// The result of an import.
#[derive(Clone, Debug)]
pub struct Imported {
    /// The Pinion config file.
    pub toml: String,
    /// One line for each directive that was dropped or changed its meaning.
    pub remarks: Vec<String>,
    /// Why the server would not start with the result as it is.
    pub problem: Option<SettingsError>,
}

/// Settings that limit memory or data loss. If one of these, or one that limits access, cannot be converted it becomes
/// a placeholder, since falling back to a default could allow more than the original does.
const SAFETY_LIMITS: &[&str] = &[
    "maxmemory",
    "dir",
    "dbfilename",
    "save",
    "appendonly",
    "appendfsync",
    "appenddirname",
    "appendfilename",
    "replicaof",
    "min-replicas-to-write",
    "cluster-enabled",
];

/// Paths that Redis resolves against `dir`, and Pinion against its working directory.
pub(super) const PATHS: &[&str] = &[
    "aclfile",
    "logfile",
    "unixsocket",
    "tls-cert-file",
    "tls-key-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-ca-cert-file",
    "tls-ca-cert-dir",
];

/// Redis's defaults for the settings where Pinion's would differ in access, eviction or persistence.
const REDIS_DEFAULTS: [(&str, &str); 5] = [
    ("bind", "* -::*"),
    ("memcached-port", "0"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("save", "3600 1 300 100 60 10000"),
];

/// Converts the redis.conf at `path`.
///
/// # Errors
/// A line cannot be parsed, or a required file cannot be read.
pub fn import(path: &Path, files: &Files<'_>, host: &HostLimits) -> Result<Imported, SettingsError> {
    let (importer, name) = (Importer::read(Some(path), Vec::new(), files)?, path.display().to_string());
    let toml = importer.toml(&name);
    let problem = problem(&toml, files, host).err();
    Ok(Imported { toml, remarks: importer.remarks, problem })
}

/// The settings of a redis.conf and of the flags of a `redis-server` command line.
#[derive(Default)]
pub(super) struct Entries {
    pub of_file: Vec<file::Entry>,
    /// Those that a flag has changed. They include what the file has contributed, such as its save points.
    pub of_flags: Vec<file::Entry>,
    /// The notes of the conversion.
    pub remarks: Vec<String>,
}

/// Reads the redis.conf at `path` as the config file, followed by `flags`.
///
/// # Errors
/// As `import`, or a value cannot be converted safely.
pub(super) fn entries(path: Option<&Path>, flags: Vec<Directive>, files: &Files<'_>) -> Result<Entries, SettingsError> {
    let importer = Importer::read(path, flags, files)?;
    if let Some(error) = importer.refused.values().next() {
        return Err(error.clone());
    }
    let mut entries = Entries::default();
    for setting in Settings::by_group() {
        let is_of_flag = importer.flagged.as_ref().is_some_and(|names| names.contains(&setting.name));
        let text = match importer.value(setting.name) {
            Some(Value::Text(text)) => Some(text.as_str()),
            Some(Value::Missing(error)) => return Err(error.clone()),
            None if is_of_flag => Some(setting.default),
            None => path.and(importer.redis_defaults().find(|it| it.0.name == setting.name)).map(|it| it.1),
        };
        let source = path.filter(|_| !is_of_flag).map(|path| path.display().to_string()).unwrap_or_default();
        let location = included::place(&source, setting.name);
        let entry = text.map(|text| file::Entry { setting, location, text: text.to_owned() });
        if is_of_flag { entries.of_flags.extend(entry) } else { entries.of_file.extend(entry) }
    }
    Ok(Entries { remarks: importer.remarks, ..entries })
}

/// The entry that gives a setting its value in `REDIS_DEFAULTS`.
pub(super) fn redis_default(name: &str) -> file::Entry {
    let (setting, text) = Importer::default().redis_defaults().find(|it| it.0.name == name).expect("it is listed");
    file::Entry { setting, location: name.to_owned(), text: text.to_owned() }
}

/// Checks whether the server would start with `toml`.
fn problem(toml: &str, files: &Files<'_>, host: &HostLimits) -> Result<(), SettingsError> {
    let mut settings = Settings::default();
    for file::Entry { setting, location, text } in file::entries("the result", toml)? {
        (setting.put)(&mut settings, &text).map_err(|invalid| SettingsError::new(location, invalid))?;
    }
    let located = |(name, invalid)| SettingsError::new(format!("the result: {name}"), invalid);
    let read_file = |path: &Path| {
        let text = String::from_utf8((files.read)(path)?).map_err(|_| std::io::ErrorKind::InvalidData)?;
        Ok(FileText { text, mode: 0 })
    };
    users::read(&settings, &read_file, located)?;
    load::resolve(&mut settings, host).map_err(located)
}

/// The converted value of a setting.
enum Value {
    /// The value, in Pinion's syntax.
    Text(String),
    /// A placeholder that the operator must fill in, with the note that explains why.
    Missing(SettingsError),
}

/// The state of an import. The last line for a setting wins.
#[derive(Default)]
struct Importer {
    values: Vec<(&'static str, Value)>,
    remarks: Vec<String>,
    /// The directives that Pinion lacks and that may limit access, by name.
    refused: BTreeMap<String, SettingsError>,
    /// The file, line and directive that the next note refers to.
    location: String,
    /// Set by `bind ""`, which disables TCP.
    has_no_tcp: bool,
    /// The location of each `user` directive, and its line for an ACL file.
    users: Vec<(String, String)>,
    /// The settings that flags have changed; `None` while the file is read.
    flagged: Option<Vec<&'static str>>,
}

impl Importer {
    fn read(path: Option<&Path>, flags: Vec<Directive>, files: &Files<'_>) -> Result<Importer, SettingsError> {
        let (mut importer, [of_file, of_flags]) = (Importer::default(), included::lines(path, flags, files)?);
        of_file.into_iter().for_each(|line| importer.take(line));
        path.into_iter().for_each(|path| importer.override_included_users(path));
        importer.take_flags(of_flags);
        let flagged = importer.flagged.take();
        importer.resolve_users();
        importer.resolve_listeners();
        importer.flagged = flagged;
        importer.resolve_paths();
        path.into_iter().for_each(|path| importer.note_memory_limit(&path.display().to_string()));
        Ok(importer)
    }

    /// Takes the lines of the flags. Their users replace those of the file, which CONFIG REWRITE may have copied.
    fn take_flags(&mut self, lines: Vec<Line>) {
        let users = std::mem::take(&mut self.users);
        self.flagged = Some(Vec::new());
        lines.into_iter().for_each(|line| self.take(line));
        self.flagged.iter_mut().for_each(|names| names.extend((!self.users.is_empty()).then_some(USER)));
        let name = |(_, line): &(String, String)| line.split_whitespace().nth(1).map(str::to_owned);
        let (replaced, kept): (Vec<_>, _) =
            users.into_iter().partition(|old| self.users.iter().any(|new| name(new) == name(old)));
        self.users.splice(..0, kept);
        for (location, _) in replaced {
            self.location = location;
            self.remark(InvalidValue::new("a flag also defines this user", "the flag overrides this line"));
        }
    }

    /// The entries of `REDIS_DEFAULTS` that apply.
    fn redis_defaults(&self) -> impl Iterator<Item = (&'static Setting, &'static str)> {
        let applies = |(name, _): &(&str, &str)| self.value(name).is_none() && !(*name == "bind" && self.has_no_tcp);
        let defaults = REDIS_DEFAULTS.into_iter().filter(applies);
        defaults.map(|(name, text)| (Setting::find(name).expect("a test checks these names"), text))
    }

    /// Converts a line, or adds a note on why it was dropped.
    fn take(&mut self, Line { location, directive }: Line) {
        // In `requirepass=PASSWORD`, the value is part of the name.
        let name =
            directive.name.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c)).find(|it| !it.is_empty());
        let name = name.unwrap_or_default();
        self.location = included::place(&location, name);
        if directive.has_comment {
            self.remark(InvalidValue::new("Redis does not accept trailing comments", "the comment is dropped"));
        }
        if let Err(invalid) = self.take_directive(&directive) {
            // Redis would not start with such a flag either, and Pinion's own flags are as strict after that word.
            let is_wrong_flag = |it: &&Setting| location.is_empty() && !is_inert(it);
            let flag = Setting::find(name).filter(is_wrong_flag).map(|setting| setting.name);
            match (safety_limit(&directive).or(flag), access::remedy(&directive)) {
                _ if name == "sentinel" => {
                    let hint = "keep Redis Sentinel, which can monitor Pinion, or use a Pinion cluster";
                    self.refuse(name, InvalidValue::new("Pinion cannot run as a Sentinel", hint));
                }
                (Some(name), _) => self.set_placeholder(name, invalid),
                (None, Some(remedy)) => {
                    self.refuse(name, InvalidValue::new("Pinion lacks this directive, which may limit access", remedy));
                }
                (None, None) => self.remark(invalid),
            }
        }
    }

    fn refuse(&mut self, name: &str, invalid: InvalidValue) {
        self.refused.insert(name.to_owned(), SettingsError::new(&self.location, invalid.clone()));
        self.remark(invalid);
    }

    fn take_directive(&mut self, directive: &Directive) -> Result<(), InvalidValue> {
        let Directive { name, args, is_text, .. } = directive;
        let is_text = if *is_text {
            Ok(())
        } else {
            Err(InvalidValue::new("the value is not valid UTF-8", "convert it to UTF-8"))
        };
        let setting = Setting::find(name).ok_or_else(|| unknown(name))?;
        is_text?;
        match (setting.name, args.as_slice()) {
            ("client-output-buffer-limit", _) => self.take_output_limits(setting, args),
            ("logfile", [path]) if path == "stdout" => self.put(setting, ""),
            (RENAME_COMMAND, _) => self.add_rename(setting, args),
            (USER, [_, ..]) => self.take_user(args),
            ("replicaof", [no, one]) if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => {
                self.unset(setting.name);
                Ok(())
            }
            ("save", []) => self.put(setting, ""),
            ("save", words) if !words.iter().all(String::is_empty) => self.add_save_points(setting, &words.join(" ")),
            ("tls-protocols" | "tls-expected-peer-name", [_, ..]) => self.put(setting, &args.join(" ")),
            ("bind", []) => self.take_addresses(setting, ""),
            ("bind", _) => self.take_addresses(setting, &args.join(" ")),
            (_, [_]) => self.put(setting, &args[0]),
            (_, [_, _, ..]) if setting.takes_words() => self.put(setting, &args.join(" ")),
            _ => Err(InvalidValue::new("wrong number of arguments", "")),
        }
    }

    fn put(&mut self, setting: &'static Setting, text: &str) -> Result<(), InvalidValue> {
        let mut settings = Settings::default();
        (setting.put)(&mut settings, text)?;
        let is_default = (setting.show)(&settings) == (setting.show)(&Settings::default());
        if setting.group == super::FIXED_VALUE || setting.group == super::NO_EFFECT && is_default {
            return Ok(());
        }
        if setting.group == super::NO_EFFECT {
            return Err(InvalidValue::new("has no effect in Pinion", "dropped"));
        }
        self.set(setting.name, Value::Text((setting.show)(&settings)));
        if (1..MEMORY_BYTES_MIN).contains(&settings.maxmemory) {
            let least = format_bytes(MEMORY_BYTES_MIN);
            self.remark(InvalidValue::new("too little memory to start", format!("set {least} or more")));
        }
        Ok(())
    }

    /// Each `save` line adds save points; an empty one clears the earlier ones.
    fn add_save_points(&mut self, setting: &'static Setting, text: &str) -> Result<(), InvalidValue> {
        if self.is_placeholder(setting.name) {
            return Ok(());
        }
        let before = self.text(setting.name).unwrap_or_default().to_owned();
        self.put(setting, text)?;
        // After CONFIG REWRITE, the file repeats the flags.
        let all = format!("{before} {}", self.text(setting.name).unwrap_or_default());
        let (words, mut seen) = (Vec::from_iter(all.split_whitespace()), std::collections::BTreeSet::new());
        self.put(setting, &Vec::from_iter(words.chunks(2).filter(|it| seen.insert(*it)).flatten().copied()).join(" "))
    }

    fn add_rename(&mut self, setting: &'static Setting, args: &[String]) -> Result<(), InvalidValue> {
        let [old, new] = args else { return Err(InvalidValue::new("wrong number of arguments", "")) };
        if args.iter().any(|name| name.contains(char::is_whitespace)) {
            return Err(InvalidValue::new("a name contains a space", "choose one without"));
        }
        if self.is_placeholder(setting.name) {
            return Ok(());
        }
        let (before, new) = (self.text(setting.name).unwrap_or_default(), if new.is_empty() { "\"\"" } else { new });
        self.put(setting, &format!("{before}\n{old} {new}"))
    }

    fn take_addresses(&mut self, setting: &'static Setting, text: &str) -> Result<(), InvalidValue> {
        self.has_no_tcp = text.is_empty();
        if self.has_no_tcp {
            self.unset(setting.name);
            return Ok(());
        }
        self.put(setting, text)
    }

    /// Each line changes only the classes that it names.
    fn take_output_limits(&mut self, setting: &'static Setting, args: &[String]) -> Result<(), InvalidValue> {
        let (classes, rest) = args.as_chunks::<4>();
        if classes.is_empty() || !rest.is_empty() {
            return Err(InvalidValue::new("wrong number of arguments", ""));
        }
        let mut outcome = Ok(());
        for class in classes {
            let result = match class.each_ref().map(String::as_str) {
                // Without a limit, a client that does not read could use up all memory.
                [normal, "0", "0", "0"] if normal.eq_ignore_ascii_case("normal") => {
                    let hint = format!("using {}", setting.default);
                    self.remark(InvalidValue::new("Redis's unlimited default is not imported", hint));
                    Ok(())
                }
                _ => {
                    let before = self.text(setting.name).unwrap_or(setting.default);
                    self.put(setting, &format!("{before} {}", class.join(" ")))
                }
            };
            outcome = outcome.and(result);
        }
        outcome
    }

    fn take_user(&mut self, args: &[String]) -> Result<(), InvalidValue> {
        // Only a selector may be several words in one argument. Any other would turn into several rules.
        if args
            .iter()
            .any(|arg| arg.contains(['\n', '\r']) || arg.contains(char::is_whitespace) && !arg.starts_with('('))
        {
            return Err(InvalidValue::new("a rule contains a space", "write such a password as #HASH, its SHA-256"));
        }
        self.users.push((self.location.clone(), format!("user {}\n", args.join(" "))));
        Ok(())
    }

    /// Lets a user in the file at `path` replace one from an earlier include. `user NAME reset` deletes that user.
    fn override_included_users(&mut self, path: &Path) {
        let own = format!("{}:", path.display());
        let mut included = std::collections::BTreeSet::new();
        for (location, line) in std::mem::take(&mut self.users) {
            let name = line.split_whitespace().nth(1).unwrap_or_default();
            if !location.starts_with(&own) {
                included.insert(name.to_owned());
            } else if included.remove(name) {
                self.users.retain(|(_, earlier)| earlier.split_whitespace().nth(1) != Some(name));
                self.location.clone_from(&location);
                self.remark(InvalidValue::new("an included file also defines this user", "this line overrides it"));
                // Without a line, the default user would admit everyone.
                if name != "default" && line == format!("user {name} reset\n") {
                    continue;
                }
            }
            self.users.push((location, line));
        }
    }

    /// Converts the users, with their passwords replaced by hashes.
    fn resolve_users(&mut self) {
        if self.users.is_empty() || self.is_placeholder(USER) {
            return;
        }
        let mut settings = Settings::default();
        if let Some((setting, text)) = Setting::find("acl-pubsub-default").zip(self.text("acl-pubsub-default")) {
            (setting.put)(&mut settings, text).expect("the value was converted");
        }
        match users::parse(&self.users.iter().map(|(_, line)| line.as_str()).collect::<String>(), &settings) {
            Ok(users) => {
                let lines = users.lines_beside(self.text("requirepass").filter(|password| !password.is_empty()));
                if !lines.is_empty() {
                    self.set(USER, Value::Text(UserList.show(&UserLines::of(&lines))));
                }
            }
            Err(error) => {
                self.location = self.users[error.line - 1].0.clone();
                self.set_placeholder(USER, InvalidValue::new(error.reason, ""));
            }
        }
    }

    fn resolve_listeners(&mut self) {
        if self.has_no_tcp {
            self.set("port", Value::Text("0".to_owned()));
            self.unset("tls-port");
        }
    }

    fn resolve_paths(&mut self) {
        let Some(dir) = self.text("dir").map(PathBuf::from).filter(|dir| dir != Path::new(".")) else { return };
        for (name, value) in &mut self.values {
            if let Value::Text(path) = value
                && PATHS.contains(name)
                && !path.is_empty()
            {
                *path = dir.join(&path).display().to_string();
            }
        }
    }

    /// Adds a note if the original sets no memory limit, since Pinion always has one.
    fn note_memory_limit(&mut self, name: &str) {
        if !matches!(self.text("maxmemory"), None | Some("0")) || self.is_placeholder("maxmemory") {
            return;
        }
        self.location = format!("{name}: maxmemory");
        let refuses = match self.text("maxmemory-policy") {
            None | Some("noeviction") => ", and rejects writes above it",
            Some(_) => "",
        };
        let reason = format!("the file sets no limit; by default Pinion uses half of the host's memory{refuses}");
        self.remark(InvalidValue::new(reason, "set maxmemory and maxmemory-policy"));
    }

    fn remark(&mut self, invalid: InvalidValue) {
        self.remarks.push(SettingsError::new(&self.location, invalid).to_string());
    }

    /// Sets a placeholder for the operator to fill in, and adds a note on why.
    fn set_placeholder(&mut self, name: &'static str, invalid: InvalidValue) {
        let error = SettingsError::new(&self.location, invalid);
        self.remarks.push(error.to_string());
        self.set(name, Value::Missing(error));
    }

    fn set(&mut self, name: &'static str, value: Value) {
        self.unset(name);
        self.values.push((name, value));
    }

    fn unset(&mut self, name: &'static str) {
        self.flagged.iter_mut().for_each(|names| names.push(name));
        self.values.retain(|(other, _)| *other != name);
    }

    fn value(&self, name: &str) -> Option<&Value> {
        self.values.iter().find(|(setting, _)| *setting == name).map(|(_, value)| value)
    }

    fn text(&self, name: &str) -> Option<&str> {
        match self.value(name) {
            Some(Value::Text(text)) => Some(text),
            Some(Value::Missing(_)) | None => None,
        }
    }

    fn is_placeholder(&self, name: &str) -> bool {
        matches!(self.value(name), Some(Value::Missing(_)))
    }

    fn toml(&self, name: &str) -> String {
        let name: String = name.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        let mut toml = format!("# Converted from {name} by pinion --import-redis-conf.\n\n");
        for setting in Settings::by_group() {
            match self.value(setting.name) {
                Some(Value::Text(text)) => toml.push_str(&line(setting, text)),
                // An empty table is rejected at startup.
                Some(Value::Missing(remark)) => toml.push_str(&format!("\n# {remark}\n{} = {{}}\n\n", setting.name)),
                None => {}
            }
        }
        for (name, remark) in &self.refused {
            toml.push_str(&format!("\n# {remark}\n\"{name}\" = {{}}\n"));
        }
        for (setting, text) in self.redis_defaults() {
            toml.push_str("\n# Not set in the original; this is Redis's default.\n");
            toml.push_str(&line(setting, text));
        }
        toml
    }
}

fn line(setting: &Setting, text: &str) -> String {
    format!("{} = {}\n", setting.name, sample::written((setting.form)(), text))
}

/// True if a setting exists only for Redis's sake.
fn is_inert(setting: &Setting) -> bool {
    [super::FIXED_VALUE, super::NO_EFFECT].contains(&setting.group)
}

/// The limit that this directive sets, if any. Misspelt names count too, since Redis would not start with them.
fn safety_limit(Directive { name, .. }: &Directive) -> Option<&'static str> {
    let setting = match Setting::find(name) {
        Some(setting) => setting.name,
        None if redis_only::find(name).is_some() => return None,
        None if redis_only::explain(name).is_some() => access::mistyped_limit(name)?,
        None => Setting::nearest(name)?,
    };
    (SAFETY_LIMITS.contains(&setting) || access::is_limit(setting)).then_some(setting)
}

/// The note for a directive that Pinion lacks.
fn unknown(name: &str) -> InvalidValue {
    let explanation = redis_only::explain(name).filter(|_| access::mistyped_limit(name).is_none());
    match (explanation, Setting::nearest(name)) {
        (Some((reason, hint)), _) => InvalidValue::new(reason, hint),
        (None, Some(nearest)) => InvalidValue::new("Pinion has no such setting", format!("did you mean {nearest}?")),
        (None, None) => InvalidValue::new("Pinion has no such setting", ""),
    }
}

#[cfg(test)]
mod tests;
