//! A command line that begins with `redis-server` or `valkey-server`. As in Redis, its flags are lines of a redis.conf.
//!
//! Absent on purpose: what a directive means. `import` decides that, for the flags as for a file.

use std::ffi::{OsStr, OsString};
use std::iter::Peekable;
use std::path::Path;

use super::file::Entry;
use super::redis_conf::{self, Directive};
use super::table::{RENAME_COMMAND, Setting};
use super::users::USER;
use super::{InvalidValue, SettingsError, command_line, import};

/// The file that `-` stands for.
const STANDARD_INPUT: &str = "/dev/stdin";

/// Redis's defaults that such a line takes without a file, each with what it does and the flag for Pinion's default.
const DEFAULTS: [(&str, &str, &str); 3] = [
    ("save", "snapshots are saved in dir, and loaded at startup", "--save \"\""),
    ("maxmemory-policy", "writes fail when memory is full", "--maxmemory-policy allkeys-s3fifo"),
    ("memcached-port", "the memcached port is off", "--memcached-port 11211"),
];

/// Flags that make redis-server do something other than serve keys.
const OTHER_TASKS: [&str; 2] = ["check-system", "test-memory"];

/// The two parts of such a command line.
pub(super) struct RedisCommand {
    /// The program's name, the config file, and the flags that are no settings, such as `--check-config`.
    pub args: Vec<OsString>,
    pub directives: Vec<Directive>,
}

/// Splits the arguments, the first of which is the program's name. Returns `None` for any other command line.
pub(super) fn split(all: &[OsString]) -> Result<Option<RedisCommand>, SettingsError> {
    let is_redis =
        |arg: &OsString| Path::new(arg).file_name().is_some_and(|it| it == "redis-server" || it == "valkey-server");
    // A compose file's command follows the image's entry point.
    let Some(at) = all.iter().take(2).rposition(is_redis) else { return Ok(None) };
    let (mut args, mut directives) = (vec![all[0].clone()], Vec::new());
    let mut rest = all[at + 1..].iter().peekable();
    while let Some(arg) = rest.next() {
        match directive(arg, &mut rest)? {
            Some(directive) => directives.push(directive),
            // An unset variable in quotes.
            None if arg.is_empty() => {}
            None => args.push(arg.clone()),
        }
    }
    // Redis reads the standard input after the file and before the flags.
    if let Some(at) = args.iter().position(|arg| arg == "-") {
        args.remove(at);
        directives.insert(0, of_flag("include", vec![STANDARD_INPUT.into()]));
    }
    Ok(Some(RedisCommand { args, directives }))
}

/// Redis's defaults for the settings that are not among `given`. Adds a warning for each.
pub(super) fn defaults(given: &[&str], warnings: &mut Vec<String>) -> Vec<Entry> {
    // An SSD tier receives only evicted items.
    let is_set = |name| given.contains(&name) || name == "maxmemory-policy" && given.contains(&"l2-path");
    let entry = |(name, effect, flag): (&str, &str, &str)| {
        warnings.push(format!("{name} has the default of redis-server, so {effect}; Pinion 0.3 used {flag}"));
        import::redis_default(name)
    };
    DEFAULTS.into_iter().filter(|(name, ..)| !is_set(name)).map(entry).collect()
}

/// The directive that begins with `arg`, if it is one.
fn directive<'a>(
    arg: &OsStr,
    rest: &mut Peekable<impl Iterator<Item = &'a OsString>>,
) -> Result<Option<Directive>, SettingsError> {
    let bytes = if arg == "-p" { b"--port" } else { arg.as_encoded_bytes() };
    let Some(line) = bytes.strip_prefix(b"--") else { return Ok(None) };
    let end = line.iter().position(|byte| *byte == b'=' || byte.is_ascii_whitespace()).unwrap_or(line.len());
    let name = String::from_utf8_lossy(&line[..end]).to_ascii_lowercase();
    let refuse = |reason, hint| SettingsError::new(format!("--{name}"), InvalidValue::new(reason, hint));
    if name.is_empty() || command_line::is_task(&name) {
        return Ok(None);
    }
    if OTHER_TASKS.contains(&name.as_str()) {
        return Err(refuse("Pinion has no such check", "remove it"));
    }
    let setting = Setting::find(&name);
    let has_words = setting.is_none_or(|it| it.takes_words() || [USER, RENAME_COMMAND].contains(&it.name));
    let mut values = match &line[end..] {
        [b'=', value @ ..] => vec![value.to_vec()],
        text => redis_conf::arguments(text).map_err(|reason| refuse(reason, "fix the quotes"))?,
    };
    let is_flag = |arg: &&OsString| arg.as_encoded_bytes().starts_with(b"--");
    if values.is_empty() {
        // A value such as a password may begin with `--`.
        let is_needed = setting.is_some_and(|it| it.name != "save");
        values.extend(rest.next_if(|it| is_needed || !is_flag(it)).map(|it| it.as_encoded_bytes().to_vec()));
    }
    let is_file = |arg: &OsStr| Path::new(arg).extension().is_some_and(|it| it == "conf" || it == "toml");
    while let Some(value) = rest.next_if(|it| has_words && !is_flag(it) && *it != "-p" && *it != "-" && !is_file(it)) {
        values.push(value.as_encoded_bytes().to_vec());
    }
    // The words of a value may be in one argument.
    if let Some(words) = values.first().filter(|_| has_words && setting.is_some() && values.len() == 1) {
        let words = words.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        values = words.map(|word| if word == b"\"\"" || word == b"''" { Vec::new() } else { word.to_vec() }).collect();
        values.extend(values.is_empty().then(Vec::new));
    }
    Ok(Some(of_flag(&name, values)))
}

fn of_flag(name: &str, values: Vec<Vec<u8>>) -> Directive {
    Directive::new(0, name.as_bytes(), &values, false)
}

#[cfg(test)]
mod tests {
    use crate::{Environment, FileText, HostLimits, Loaded, Setting, Startup, load};

    const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

    /// `line` has `|` between its arguments. Every file has this content.
    fn start(line: &str, content: &str, variables: &[(&str, &str)]) -> Result<Loaded, String> {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let (environment, args) = (Environment { variables, ..Environment::default() }, format!("pinion|{line}"));
        let read = |_: &std::path::Path| Ok(FileText { text: content.to_owned(), mode: 0o600 });
        match load(args.split('|').map(Into::into), &environment, &read, &HOST).map_err(|error| error.to_string())? {
            Startup::Run(loaded) | Startup::Check { loaded, .. } => Ok(*loaded),
            other => panic!("{other:?}"),
        }
    }

    fn shown(loaded: &Loaded, name: &str) -> String {
        (Setting::find(name).unwrap().show)(&loaded.requested)
    }

    #[test]
    fn every_setting_means_the_same_in_a_flag_and_in_a_file() {
        for setting in crate::Settings::TABLE.iter().filter(|setting| setting.name != "bind") {
            let (name, example) = (setting.name, (setting.example)());
            let is_split = setting.takes_words() || (setting.form)() == cache::config::Form::Lines;
            let value = if is_split { example.clone() } else { format!("{example:?}") };
            let of_flag = start(&format!("redis-server|--{name}|{example}"), "", &[]);
            let read = |path: &std::path::Path| {
                let text =
                    if path.ends_with("r.conf") { format!("bind 127.0.0.1\n{name} {value}") } else { String::new() };
                Ok(FileText { text, mode: 0o600 })
            };
            match (of_flag, load(["pinion", "r.conf"].map(Into::into), &Environment::default(), &read, &HOST)) {
                (Ok(flag), Ok(Startup::Run(file))) => assert_eq!(flag.requested, file.requested, "{name}"),
                (flag, file) => assert!(flag.is_err() && file.is_err(), "{name}: {flag:?} {file:?}"),
            }
        }
    }

    #[test]
    fn values_are_read_as_redis_reads_them() {
        for (line, content, name, expected) in [
            ("--appendonly yes|--MAXMEMORY|1gb", "", "appendonly", "yes"),
            ("--requirepass|--port 1", "", "requirepass", "--port 1"),
            ("--requirepass 'a b'|-p|1", "", "requirepass", "a b"),
            ("--requirepass|a #b", "", "requirepass", "a #b"),
            ("--port=1|--save|60|1|-p|2", "", "port", "2"),
            ("--save|--port|1", "", "save", ""),
            ("--save|\"\"", "", "save", ""),
            ("r.conf|--save|60 1|--save|9|9", "save 60 1", "save", "60 1 9 9"),
            ("--save|60|1|r.conf", "port 1", "port", "1"),
            ("r.conf|--replicaof|no|one", "replicaof a 1", "replicaof", ""),
            ("--rename-command|KEYS||--rename-command|INFO I", "", "rename-command", "KEYS \"\"\nINFO I"),
            ("--include|r.conf|--port|2", "port 1\ntimeout 5", "timeout", "5"),
            ("-|--port|2", "port 1", "port", "2"),
            ("--daemonize|yes|--loadmodule|rejson.so|A|1|--io-threads|4|--check-config", "", "daemonize", "no"),
            ("--dir|/data|--aclfile|users.acl", "", "aclfile", "/data/users.acl"),
            ("|--port|2", "", "port", "2"),
            ("--threads|4", "", "bind", "127.0.0.1"),
            ("r.conf", "# empty", "bind", "127.0.0.1"),
            ("r.conf", "# empty", "maxmemory-policy", "noeviction"),
            ("r.conf", "port 1", "bind", "* -::*"),
            ("p.toml|--timeout|1", "port = 1", "save", ""),
            ("--l2-path|/ssd|--l2-size|1gb", "", "maxmemory-policy", "allkeys-s3fifo"),
        ] {
            let loaded = start(&format!("/bin/valkey-server|{line}"), content, &[]).unwrap_or_else(|it| panic!("{it}"));
            assert_eq!(shown(&loaded, name), expected, "{line}");
        }
    }

    #[test]
    fn variables_override_the_file_and_the_defaults_but_not_the_flags() {
        let variables = [("PINION_PORT", "3"), ("PINION_TIMEOUT", "3"), ("PINION_DEFAULT_MEMCACHED_PORT", "4")];
        let loaded = start("redis-server|r.conf|--port|2", "port 1\ntimeout 1", &variables).unwrap();
        assert_eq!(["port", "timeout"].map(|name| shown(&loaded, name)), ["2", "3"]);
        assert_eq!(start("redis-server", "", &variables).unwrap().settings.memcached_port, 4);
    }

    #[test]
    fn each_default_of_redis_is_logged_with_the_flag_that_undoes_it() {
        let warnings = start("redis-server|--maxmemory|1gb", "", &[]).unwrap().warnings;
        let flags = Vec::from_iter(warnings.iter().map(|it| it.split_once(" used ").unwrap().1));
        let undone = start(&format!("redis-server|--maxmemory|1gb|{}", flags.join("|")), "", &[]).unwrap();
        assert_eq!((flags.len(), undone.warnings), (3, Vec::new()));
        assert_eq!(undone.requested, start("--maxmemory|1gb", "", &[]).unwrap().requested);
    }

    #[test]
    fn a_user_of_a_flag_replaces_that_of_the_file() {
        for (line, content) in [
            ("redis-server|r.conf|--user|a|on|>new", "user a on >old"),
            ("redis-server|p.toml|--user|a on >new", "user = ['a on >old']"),
            ("r.conf|--user|a on >new", "user a on >old"),
        ] {
            let expected = start("--user|a on >new", "", &[]).unwrap().users;
            assert_eq!(start(line, content, &[]).unwrap().users, expected, "{line}");
        }
        let warnings = start("redis-server|r.conf|--user|a|on", "user a off", &[]).unwrap().warnings;
        assert!(
            warnings.iter().any(|it| it.contains("r.conf:1") && it.contains("a flag also defines")),
            "{warnings:?}"
        );
    }

    #[test]
    fn flags_in_the_variables_of_other_images_are_not_ignored_silently() {
        let with = |flags| start("redis-server", "", &[("VALKEY_EXTRA_FLAGS", flags)]);
        let warnings = with("--appendonly yes").unwrap().warnings;
        assert!(warnings.iter().any(|it| it.starts_with("VALKEY_EXTRA_FLAGS is ignored")), "{warnings:?}");
        assert!(with("--include secret").unwrap_err().contains("clients would need no password"));
    }

    #[test]
    fn what_could_open_the_server_or_is_no_cache_is_refused() {
        for (line, expected) in [
            ("--requirpass|a", "--requirpass: "),
            ("--requirepass", "--requirepass: wrong number of arguments"),
            ("--loadmodule|auth.so", "--loadmodule: "),
            ("s.conf|--sentinel", "--sentinel: "),
            ("--threads|many", "--threads: "),
            ("--maxmemory-policy|lru", "--maxmemory-policy: "),
            ("--port 'a", "--port: Unbalanced quotes"),
            ("--cluster-config-file|/a/nodes.conf", "--cluster-config-file: cluster-config-file can't be a path"),
            ("--test-memory|1", "--test-memory: "),
        ] {
            let error = start(&format!("redis-server|{line}"), "", &[]).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
