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
    let (importer, name) = (Importer::read(path, files)?, path.display().to_string());
    let toml = importer.toml(&name);
    let problem = problem(&toml, files, host).err();
    Ok(Imported { toml, remarks: importer.remarks, problem })
}

/// Reads the redis.conf at `path` as the config file. Returns its settings, and the notes of the conversion.
///
/// # Errors
/// As `import`, or a value cannot be converted safely.
pub(super) fn entries(path: &Path, files: &Files<'_>) -> Result<(Vec<file::Entry>, Vec<String>), SettingsError> {
    let importer = Importer::read(path, files)?;
    if let Some(error) = importer.refused.values().next() {
        return Err(error.clone());
    }
    let entry = |setting: &'static Setting, text: &str| file::Entry {
        setting,
        location: format!("{}: {}", path.display(), setting.name),
        text: text.to_owned(),
    };
    let mut entries: Vec<_> = importer.redis_defaults().map(|(setting, text)| entry(setting, text)).collect();
    for setting in Settings::by_group() {
        match importer.value(setting.name) {
            Some(Value::Text(text)) => entries.push(entry(setting, text)),
            Some(Value::Missing(error)) => return Err(error.clone()),
            None => {}
        }
    }
    Ok((entries, importer.remarks))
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
}

impl Importer {
    fn read(path: &Path, files: &Files<'_>) -> Result<Importer, SettingsError> {
        let mut importer = Importer::default();
        for line in included::lines(path, files)? {
            importer.take(line);
        }
        importer.override_included_users(path);
        importer.resolve_users();
        importer.resolve_listeners();
        importer.resolve_paths();
        importer.note_memory_limit(&path.display().to_string());
        Ok(importer)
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
        self.location = format!("{location}: {name}");
        if directive.has_comment {
            self.remark(InvalidValue::new("Redis does not accept trailing comments", "the comment is dropped"));
        }
        if let Err(invalid) = self.take_directive(&directive) {
            match (safety_limit(&directive), access::remedy(&directive)) {
                (Some(name), _) => self.set_placeholder(name, invalid),
                (None, Some(remedy)) => {
                    let invalid = InvalidValue::new("Pinion lacks this directive, which may limit access", remedy);
                    self.refused.insert(name.to_owned(), SettingsError::new(&self.location, invalid.clone()));
                    self.remark(invalid);
                }
                (None, None) => self.remark(invalid),
            }
        }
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
        self.put(setting, &format!("{before} {text}"))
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
                [normal, "0", "0", "0"] if normal.eq_ignore_ascii_case("normal") => Err(InvalidValue::new(
                    "Redis's unlimited default is not imported",
                    format!("using {}", setting.default),
                )),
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
        for name in PATHS {
            if let Some(path) = self.text(name).filter(|path| !path.is_empty()) {
                self.set(name, Value::Text(dir.join(path).display().to_string()));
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

    fn unset(&mut self, name: &str) {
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
mod tests {
    use super::*;

    const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

    /// Imports a redis.conf with this content, next to a `users.acl` that contains `users`.
    fn import_with(content: &str, users: &str) -> Result<Imported, SettingsError> {
        let read = |path: &Path| match path.to_str() {
            Some("redis.conf") => Ok(content.as_bytes().to_vec()),
            Some("users.acl") => Ok(users.as_bytes().to_vec()),
            _ => Err(std::io::ErrorKind::NotFound.into()),
        };
        import(Path::new("redis.conf"), &Files { read: &read, matching: &|_| Vec::new() }, &HOST)
    }

    fn imported(content: &str) -> Imported {
        import_with(content, "").unwrap_or_else(|error| panic!("{content}: {error}"))
    }

    /// Checks the settings of the result, ignoring comments and Redis's defaults.
    fn check(content: &str, expected: &[&str]) {
        let Imported { toml, problem, .. } = imported(content);
        let own = toml.split("\n# Not set in the original").next().unwrap();
        let lines: Vec<_> = own.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        assert_eq!((lines.as_slice(), problem), (expected, None), "{content}");
    }

    /// Checks the notes, except for the one on memory, which has its own test.
    fn check_remarks(content: &str, expected: &[&str]) {
        let mut remarks = imported(content).remarks;
        remarks.retain(|remark| !remark.contains("the file sets no limit"));
        assert_eq!(remarks, expected, "{content}");
    }

    #[test]
    fn shared_settings_are_imported() {
        check("port 7000\nbind 10.0.0.1 -::1", &["port = 7000", "bind = \"10.0.0.1 -::1\""]);
        check(
            "MAXMEMORY 2gb\nmaxmemory-policy allkeys-lru",
            &["maxmemory = \"2gb\"", "maxmemory-policy = \"allkeys-lru\""],
        );
        check("requirepass \"pa\\\"ss #1\"", &["requirepass = 'pa\"ss #1'"]);
        check("unixsocket /run/r.sock\nunixsocketperm 0770", &["unixsocket = \"/run/r.sock\"", "unixsocketperm = 770"]);
        check("protected-mode no\ntimeout 60", &["timeout = 60", "protected-mode = false"]);
        check("proto-max-bulk-len 1mb", &["proto-max-bulk-len = \"1mb\""]);
        check("timeout 1\ntimeout 2", &["timeout = 2"]);
    }

    #[test]
    fn differing_redis_defaults_are_written_explicitly() {
        let toml = imported("").toml;
        assert!(
            toml.contains("\nbind = \"* -::*\"\n") && toml.contains("\nmaxmemory-policy = \"noeviction\"\n"),
            "{toml}"
        );
        let toml = imported("bind ::1\nmaxmemory-policy volatile-lfu").toml;
        assert!(toml.contains("\nmemcached-port = 0\n"), "{toml}");
        assert!(!toml.contains('*') && !toml.contains("noeviction"), "{toml}");
        for (name, text) in REDIS_DEFAULTS {
            (Setting::find(name).unwrap().put)(&mut Settings::default(), text).unwrap();
        }
    }

    #[test]
    fn directives_that_match_pinion_need_no_remark() {
        check(
            "save \"\"\nappendonly no\ndatabases 16\nio-threads 1\ndaemonize no",
            &["save = \"\"", "appendonly = false"],
        );
        check("slave-serve-stale-data no", &["replica-serve-stale-data = false"]);
        check("save", &["save = \"\""]);
        check("save 60 5\nsave 3600 1", &["save = \"60 5 3600 1\""]);
        check("save 60 5\nsave \"\"\nsave 3600 1", &["save = \"3600 1\""]);
        check_remarks("save \"\"\nappendonly no\ndatabases 16\nio-threads 1\ndaemonize no", &[]);
    }

    #[test]
    fn dropped_directives_are_reported_with_line_and_reason() {
        check_remarks(
            "\nsave 3600",
            &["redis.conf:2: save: Invalid save parameters; \
                 use pairs of seconds and changes, such as \"3600 1 300 100\""],
        );
        check_remarks("foo bar", &["redis.conf:1: foo: Pinion has no such setting"]);
        check_remarks("hz 10", &[]);
        check_remarks("hz 20", &["redis.conf:1: hz: has no effect in Pinion; dropped"]);
        check_remarks("timeout 1 2", &["redis.conf:1: timeout: wrong number of arguments"]);
        check_remarks("timeout", &["redis.conf:1: timeout: wrong number of arguments"]);
        let range = "redis.conf:1: maxclients: argument must be between 1 and 1000000 inclusive";
        check_remarks("maxclients 0", &[range]);
        let little = "redis.conf:1: maxmemory: too little memory to start; set 32mb or more";
        check_remarks("maxmemory 1mb", &[little]);
        check("replicaof 10.0.0.1 6379\nreplicaof no one", &[]);
        check_remarks("replicaof no one", &[]);
    }

    #[test]
    fn missing_maxmemory_is_reported() {
        let check = |content: &str, refuses: &str| {
            let Imported { toml, remarks, .. } = imported(content);
            let expected = format!(
                "redis.conf: maxmemory: the file sets no limit; by default Pinion uses half of the host's \
                 memory{refuses}; set maxmemory and maxmemory-policy"
            );
            assert_eq!(remarks, [expected]);
            assert!(toml.contains("\nmaxmemory = 0\n"), "{toml}");
        };
        check("", ", and rejects writes above it");
        check("maxmemory 0", ", and rejects writes above it");
        check("maxmemory-policy allkeys-lru", "");
        assert!(imported("maxmemory 1gb").remarks.is_empty());
    }

    /// Checks that `name` becomes a placeholder, so that the result does not start.
    fn check_missing(content: &str, name: &str, why: &str) {
        let Imported { toml, remarks, problem } = imported(content);
        assert!(toml.contains(&format!("\n{name} = {{}}\n")), "{content}: {toml}");
        assert!(remarks.iter().any(|remark| remark.contains(why) && toml.contains(remark)), "{content}: {remarks:?}");
        let problem = problem.map(|problem| problem.to_string()).unwrap_or_default();
        assert!(problem.starts_with("the result:") && problem.contains("missing value"), "{content}: {problem}");
    }

    #[test]
    fn unconvertible_limits_become_placeholders() {
        check_missing("bind 127.0.0.1 cache-host-7", "bind", "'cache-host-7' is not an IP address");
        check_missing("bind 127.0.0.1\nbind fe80::1%eth0", "bind", "redis.conf:2: bind: ");
        check_missing("maxmemory 1,5gb", "maxmemory", "argument must be a memory value");
        check_missing("maxmemory 100 mb", "maxmemory", "wrong number of arguments");
        check_missing("port 70000", "port", "between 0 and 65535");
        check_missing("unixsocketperm 888", "unixsocketperm", "octal");
        check_missing("requirepass two words", "requirepass", "wrong number of arguments");
        check_missing("requirepass", "requirepass", "wrong number of arguments");
        check_missing(&format!("requirepass {}", "a".repeat(513)), "requirepass", "at most 512 bytes");
        // Redis does not start with a misspelt name.
        check_missing("requirepas hush", "requirepass", "did you mean requirepass?");
        check_missing("bnd 127.0.0.1", "bind", "did you mean bind?");
        // The last line wins.
        check("bind host\nbind ::1", &["bind = \"::1\""]);
        check("requirepas x\nrequirepass y", &["requirepass = \"y\""]);
        // A limit that is too low is kept, and rejected at startup.
        let Imported { toml, problem, .. } = imported("maxmemory 10mb");
        assert!(toml.contains("\nmaxmemory = \"10mb\"\n") && problem.is_some(), "{toml}");
    }

    #[test]
    fn a_typo_does_not_turn_off_persistence_or_replication() {
        check_missing("appendonly yse", "appendonly", "redis.conf:1: appendonly: ");
        check_missing("apendonly yes", "appendonly", "did you mean appendonly?");
        check_missing("appendfsync alway", "appendfsync", "redis.conf:1: appendfsync: ");
        check_missing("dir /my data", "dir", "wrong number of arguments");
        check_missing("save 60\nsave 900 1", "save", "Invalid save parameters");
        check_missing("slaveof 10.0.0.1", "replicaof", "redis.conf:1: slaveof: ");
        for name in [SAFETY_LIMITS, PATHS].concat() {
            assert_eq!(Setting::find(name).map(|setting| setting.name), Some(name));
        }
    }

    #[test]
    fn trailing_comments_are_dropped() {
        check("bind 127.0.0.1 ::1   # loopback only", &["bind = \"127.0.0.1 ::1\""]);
        check("requirepass hush # don't tell", &["requirepass = \"hush\""]);
        check("maxmemory 64mb #mb", &["maxmemory = \"64mb\""]);
        let comment = "redis.conf:1: port: Redis does not accept trailing comments; the comment is dropped";
        check_remarks("port 1 # one", &[comment]);
    }

    #[test]
    fn empty_bind_disables_tcp() {
        for none in ["bind \"\"", "bind", "bind 127.0.0.1\nbind ''"] {
            let Imported { toml, problem, .. } = imported(&format!("{none}\nport 7000\nunixsocket /tmp/r.sock"));
            assert!(toml.contains("\nport = 0\n") && !toml.contains("\nbind") && problem.is_none(), "{toml}");
        }
        check("bind \"\"\nbind ::1\nport 7", &["port = 7", "bind = \"::1\""]);
    }

    #[test]
    fn users_are_imported_with_hashed_passwords() {
        let hash = "#2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
        let app = format!("    \"app on sanitize-payload {hash} ~app:* resetchannels -@all +@read\",");
        let off = "    \"default off sanitize-payload resetchannels -@all\",";
        check("user default off\nuser app on >foo ~app:* +@read", &["user = [", &app, off, "]"]);
        let open = "    \"app off sanitize-payload &* -@all\",";
        check(
            "user app\nacl-pubsub-default allchannels",
            &["acl-pubsub-default = \"allchannels\"", "user = [", open, "]"],
        );
        // This is what Redis's CONFIG REWRITE writes.
        let rewritten = format!("requirepass foo\nuser default on sanitize-payload {hash} ~* &* +@all");
        check(&rewritten, &["requirepass = \"foo\""]);
        check_remarks(&rewritten, &[]);
    }

    #[test]
    fn invalid_users_become_a_placeholder() {
        check_missing("user a on\nuser b +@jsno\nuser c", "user", "redis.conf:2: user: rule 1 '+@jsno' of user b");
        check_missing("user a on \">x +@all\"\nuser c", "user", "a rule contains a space");
        check_missing("user default on nopass +@all #abc123 -flushall", "user", "rule 4");
        check_missing("usr default off", "user", "did you mean user?");
    }

    #[test]
    fn aclfile_is_kept_and_checked() {
        let check = |users: &str, expected: Option<&str>| {
            let Imported { toml, problem, .. } = import_with("aclfile users.acl", users).unwrap();
            assert!(toml.contains("\naclfile = \"users.acl\"\n"), "{toml}");
            assert_eq!(problem.map(|problem| problem.to_string()).as_deref(), expected);
        };
        check("user bob on >x ~* +@all\nuser default off\n", None);
        check("user bob\nuser default of\n", Some("users.acl:2: rule 1 of user default: Syntax error"));
    }

    #[test]
    fn remarks_never_contain_values() {
        let content =
            "masterauth hush hush\nuser bob on hush\ntls-key-file-pass hush hush\nmaxmemory 1gb\nrequirepass hush hush";
        let Imported { toml, remarks, .. } = imported(content);
        assert_eq!(remarks.len(), 4, "{remarks:?}");
        assert!(!remarks.concat().contains("hush") && !toml.contains("hush"), "{remarks:?}");
    }

    #[test]
    fn output_limits_keep_the_classes_of_earlier_lines() {
        let both = "client-output-buffer-limit normal 64mb 1mb 10\nclient-output-buffer-limit replica 2kb 1kb 60";
        check(both, &["client-output-buffer-limit = \"normal 67108864 1048576 10 slave 2048 1024 60\""]);
        check_remarks(both, &[]);
        let stock = "client-output-buffer-limit normal 0 0 0\nclient-output-buffer-limit pubsub 2kb 1kb 60";
        check(stock, &["client-output-buffer-limit = \"normal 1073741824 1048576 0 pubsub 2048 1024 60\""]);
        let pubsub = "client-output-buffer-limit pubsub 1mb 1kb 10 normal 64mb 1mb 10";
        check(pubsub, &["client-output-buffer-limit = \"normal 67108864 1048576 10 pubsub 1048576 1024 10\""]);
        let unbounded = "redis.conf:1: client-output-buffer-limit: Redis's unlimited default is not imported; \
                         using normal 1gb 1mb 0";
        check_remarks("client-output-buffer-limit normal 0 0 0", &[unbounded]);
        let count = "redis.conf:1: client-output-buffer-limit: wrong number of arguments";
        check_remarks("client-output-buffer-limit normal 0 0", &[count]);
    }

    #[test]
    fn logfile_is_imported() {
        check("logfile /var/log/redis.log", &["logfile = \"/var/log/redis.log\""]);
        check("logfile redis.log", &["logfile = \"redis.log\""]);
        for stream in ["logfile stdout", "logfile \"\"", "logfile /a\nlogfile stdout"] {
            check(stream, &["logfile = \"\""]);
            check_remarks(stream, &[]);
        }
    }

    #[test]
    fn relative_paths_are_resolved_against_dir() {
        let toml = imported("unixsocket r.sock\ndir /data\naclfile u.acl\nlogfile \"\"\ntls-key-file /k").toml;
        for line in ["unixsocket = \"/data/r.sock\"", "aclfile = \"/data/u.acl\"", "logfile = \"\"", "file = \"/k\""] {
            assert!(toml.contains(line), "no {line} in {toml}");
        }
    }

    #[test]
    fn result_that_would_not_start_is_reported() {
        let problem = |content| imported(content).problem.map(|problem| problem.to_string()).unwrap_or_default();
        assert!(problem("port 0").starts_with("the result: port: port and memcached-port are 0"));
        assert_eq!(problem("port 0\nunixsocket /tmp/x"), "");
    }

    #[test]
    fn a_line_that_cannot_be_split_is_refused() {
        let error = import_with("\nrequirepass \"x", "").unwrap_err();
        assert_eq!(error.to_string(), "redis.conf:2: Unbalanced quotes in configuration line; fix the quotes");
    }

    #[test]
    fn renamed_commands_are_imported() {
        check(
            "rename-command keys ''\nrename-command CONFIG c1",
            &["rename-command = [", "    'KEYS \"\"',", "    \"CONFIG c1\",", "]"],
        );
        check_missing("rename-command flushal ''\nrename-command keys ''", RENAME_COMMAND, "No such command");
        check_missing("rename-comand keys ''", RENAME_COMMAND, "did you mean rename-command?");
        check_missing("rename-command keys", RENAME_COMMAND, "wrong number of arguments");
    }

    #[test]
    fn no_directive_that_may_limit_access_is_dropped() {
        check_missing("tls-replicaton yes", "tls-replication", "did you mean tls-replication?");
        check_missing("masterauht hush", "masterauth", "did you mean masterauth?");
        check_missing("protected-mode no\nprotected-mode yse", "protected-mode", "redis.conf:2: ");
        for line in [
            "unixsocketgroup web",
            "socket-mark-id 7",
            "bind-source-addr 127.0.0.2",
            "loadmodule /search/ldap.so",
            "password hush",
            "requirepass=hush-hush-hush",
            "tls-verify-everything yes",
            "inclde hush.conf",
        ] {
            let Imported { toml, remarks, problem } = imported(line);
            assert!(problem.is_some() && toml.contains("may limit access"), "{line}: {toml}");
            assert!(!remarks.concat().contains("hush") && !toml.contains("hush"), "{toml}");
            let files = Files { read: &|_| Ok(line.as_bytes().to_vec()), matching: &|_| Vec::new() };
            assert!(entries(Path::new("redis.conf"), &files).is_err(), "{line}");
        }
        check("rdma-bind ::1\nmax-new-tls-connections-per-cycle 1\ncluster-announce-client-tls-port 1", &[]);
        check("socket-mark-id 0\nloadmodule /lib/rejson.so\nenable-protected-configs no\ntls-dh-params-file d", &[]);
    }
}
