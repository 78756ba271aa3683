//! Command-line parsing and `--help`. The values of settings remain text here.
//!
//! Invariants
//! - Every setting is a flag with one value. The last occurrence wins, except where Redis adds them up.
//! - A value that has several words in Redis needs no quotes, as in `--bind 127.0.0.1 ::1`.
//! - An error is one line.

use super::environment::variable_of;
use super::table::{Change, RENAME_COMMAND, Setting};
use super::{InvalidValue, Settings, SettingsError, redis_only, sample};
use cache::config::Form;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::ffi::OsString;
use std::path::PathBuf;

const ABOUT: &str = "Pinion is a Redis- and memcached-compatible cache server for Linux.";

/// The output of `-h` after `ABOUT`. It must fit a terminal of 80 by 24.
const SHORT_HELP: &str = "\
Usage: pinion [FILE] [--SETTING VALUE]...
FILE is TOML or a redis.conf. Variables such as PINION_PORT override it.

  -p, --port NUMBER         Redis protocol port (default 6379)
  --bind ADDRESSES          Addresses to listen on (default 127.0.0.1)
  --requirepass PASSWORD    Password that clients must send with AUTH
  --maxmemory BYTES         Memory limit, such as 4gb or 75% (default 50%)
  --maxmemory-policy NAME   Keys to evict: allkeys-s3fifo (default), noeviction
  --cores all|LIST          CPUs to run on, such as all or 0-3 (default: one)
  --threads NUMBER          How many CPUs to run on, instead of --cores
  --dir PATH                Directory for snapshots and the append-only file
  --save SECONDS CHANGES    When to save a snapshot (default: never)
  --appendonly yes|no       Log every write to disk (default no)
  --replicaof HOST PORT     Replicate from a Pinion, Redis or Valkey server
  --l2-path PATH            Move evicted items to this directory on an SSD
  --l2-size BYTES           Disk space to use in --l2-path

  --check-config            Validate the configuration and exit
  --draft-origin TABLE      Print settings that cache a PostgreSQL table
  --print-config            Print a sample config file with all settings
  --import-redis-conf FILE  Convert a redis.conf to TOML
  -v, --version             Print the version
For all settings, run pinion --help or see docs/reference/settings.md.
";

const EXAMPLES: &str = "\
Every setting is also a key in the TOML config file, as in maxmemory = \"4gb\", and an environment variable, as in
PINION_MAXMEMORY=4gb. Flags override variables, which override the file.
In sizes, k, m and g are powers of 1000; kb, mb, gb, Ki, Mi and Gi are powers of 1024.
Settings marked CONFIG SET can also be changed at run time.

Examples:
  pinion
  pinion --port 7000 --maxmemory 4gb
  pinion /etc/pinion.toml --cores all
  pinion /etc/redis/redis.conf
  pinion help maxmemory
  pinion --print-config > pinion.toml
  pinion --check-config pinion.toml
  pinion --import-redis-conf /etc/redis/redis.conf > pinion.toml";

/// Flags that print or check something instead of starting the server.
const CHECK: &str = "check-config";
const OFFLINE: &str = "offline";
const HEALTH: &str = "health-check";
const DRAFT: &str = "draft-origin";
const SAMPLE: &str = "print-config";
const SHORT: &str = "short-help";
const VERSION: &str = "version";
const IMPORT: &str = "import-redis-conf";

/// Settings whose value is a list of words, to which each occurrence of the flag adds. An empty value clears the list.
const CUMULATIVE: [&str; 2] = ["client-output-buffer-limit", "save"];

/// What to do with the loaded settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Start the server.
    Run,
    /// Only validate the settings.
    Check,
    /// Likewise, without connecting to the databases of origins.
    CheckOffline,
    /// Ask a running server whether it is healthy.
    HealthCheck,
}

/// The parsed command line.
pub(super) enum CommandLine {
    /// Load the settings, with these flags.
    Start {
        /// Whether to start the server or only validate.
        task: Task,
        /// The config file, if one is given.
        file: Option<PathBuf>,
        /// The flag whose value directly precedes the file name, for error messages: the user may have meant the "file
        /// name" as part of that value.
        flag_before_file: Option<&'static Setting>,
        /// The settings given as flags, with their unparsed values.
        values: Vec<(&'static Setting, String)>,
    },
    /// Print this text and exit.
    Print(String),
    /// Convert this redis.conf to a config file, print it and exit.
    Import(PathBuf),
    /// Print an origin for this table and exit.
    Draft { table: String, dsn: Option<String> },
}

impl CommandLine {
    /// Parses the arguments, the first of which is the program name.
    pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<CommandLine, SettingsError> {
        let args: Vec<OsString> = args.into_iter().collect();
        if let Some(text) = help_or_version(&args)? {
            return Ok(CommandLine::Print(text));
        }
        let (args, flag_before_file) = joined(args);
        let matches = command().try_get_matches_from(args).map_err(refusal)?;
        if matches.get_flag(SAMPLE) {
            return Ok(CommandLine::Print(sample::toml()));
        }
        if let Some(path) = matches.get_one::<PathBuf>(IMPORT) {
            return Ok(CommandLine::Import(path.clone()));
        }
        if let Some(mut values) = matches.get_many::<String>(DRAFT).map(Iterator::cloned) {
            return Ok(CommandLine::Draft { table: values.next().unwrap_or_default(), dsn: values.next() });
        }
        let given = |setting: &'static Setting| {
            let values: Vec<&str> = matches.get_many::<String>(setting.name)?.map(String::as_str).collect();
            Some((setting, combined(setting, &values)))
        };
        let values = Settings::by_group().filter_map(given).collect();
        let task = match (matches.get_flag(CHECK), matches.get_flag(OFFLINE)) {
            (true, true) => Task::CheckOffline,
            (true, false) => Task::Check,
            (false, false) if matches.get_flag(HEALTH) => Task::HealthCheck,
            (false, false) => Task::Run,
            (false, true) => {
                let invalid = InvalidValue::new("it applies only to a check", "add --check-config, or remove it");
                return Err(SettingsError::new("--offline", invalid));
            }
        };
        Ok(CommandLine::Start { task, file: file(&matches)?, flag_before_file, values })
    }
}

/// The help text or the version, if an argument asks for it. The other arguments may then be invalid.
///
/// # Errors
/// `pinion help` names an unknown setting.
pub fn help_or_version(args: &[OsString]) -> Result<Option<String>, SettingsError> {
    let args: Vec<&str> = args.iter().map(|arg| arg.to_str().unwrap_or_default()).collect();
    let short_help = || format!("{ABOUT}\n{SHORT_HELP}");
    match args.get(1..).unwrap_or_default() {
        ["help"] => return Ok(Some(short_help())),
        ["version"] => return Ok(Some(version())),
        ["help", name, ..] => {
            let name = name.trim_start_matches('-');
            let setting = Setting::find(name).ok_or_else(|| SettingsError::new(name, unknown(name, "")))?;
            let (value, variable) = ((setting.placeholder)(), variable_of(setting.name));
            return Ok(Some(format!("--{} {value}, or {variable}\n{}\n", setting.name, help(setting))));
        }
        _ => {}
    }
    Ok(args.windows(2).find_map(|pair| {
        // The value of a setting may begin with a hyphen, and a password may be anything.
        let setting = pair[0].strip_prefix("--").and_then(Setting::find);
        match (pair[1], setting.map(Setting::is_secret)) {
            ("--help", None | Some(false)) => Some(command().render_help().to_string()),
            ("--version", None | Some(false)) | ("-v" | "-V", None) => Some(version()),
            ("-h", None) => Some(short_help()),
            _ => None,
        }
    }))
}

/// True for the name of a flag that is not a setting.
pub(super) fn is_task(name: &str) -> bool {
    [CHECK, OFFLINE, HEALTH, DRAFT, SAMPLE, VERSION, IMPORT, "config", "help"].contains(&name)
}

/// The value that all occurrences of a flag give together.
fn combined(setting: &Setting, values: &[&str]) -> String {
    if !CUMULATIVE.contains(&setting.name) {
        return values.join("\n");
    }
    let kept = values.rsplit(|value| value.trim().is_empty()).next().unwrap_or_default();
    // An invalid value is reported by itself. Joined to another, it could pass.
    let invalid = kept.iter().find(|value| (setting.put)(&mut Settings::default(), value).is_err());
    invalid.map_or_else(|| kept.join(" "), |value| (*value).to_owned())
}

/// Joins multi-word values into single arguments. Also returns the flag whose value precedes the config file.
fn joined(args: impl IntoIterator<Item = OsString>) -> (Vec<OsString>, Option<&'static Setting>) {
    let mut joined = Vec::new();
    let mut flag_before_file = None;
    let mut args = args.into_iter().peekable();
    while let Some(arg) = args.next() {
        let setting = arg.to_str().and_then(|text| text.strip_prefix("--")).and_then(Setting::find);
        joined.push(arg);
        let Some(setting) = setting else { continue };
        let Some(mut value) = args.next() else { break };
        while let Some(word) = args.next_if(|word| setting.takes_words() && continues_value(setting, &value, word)) {
            value.push(" ");
            value.push(word);
        }
        let lacks_new_name = setting.name == RENAME_COMMAND && value.to_string_lossy().split_whitespace().count() == 1;
        if let Some(name) = args.next_if(|name| lacks_new_name && !name.as_encoded_bytes().starts_with(b"--")) {
            value.push(if name.is_empty() { " \"\"" } else { " " });
            value.push(name);
        }
        joined.push(value);
        if args.peek().is_some_and(|next| !next.as_encoded_bytes().starts_with(b"-")) {
            flag_before_file = Some(setting);
        }
    }
    (joined, flag_before_file)
}

/// Whether `word` continues `value`, as opposed to being the config file.
fn continues_value(setting: &Setting, value: &OsString, word: &OsString) -> bool {
    let (Some(value), Some(word)) = (value.to_str(), word.to_str()) else { return false };
    let is_amount = word.starts_with(|c: char| c.is_ascii_digit())
        && word.bytes().all(|byte| byte.is_ascii_digit() || b".:bikmgtBKMGT".contains(&byte));
    // Numbers always continue the value, so that an invalid `--save 60 1 5` is reported for that flag.
    is_amount || (setting.put)(&mut Settings::default(), &format!("{value} {word}")).is_ok()
}

/// The config file, given either as a positional argument or with `--config`.
fn file(matches: &ArgMatches) -> Result<Option<PathBuf>, SettingsError> {
    let named = |id| matches.get_one::<PathBuf>(id).cloned();
    match (named("FILE"), named("config")) {
        (Some(_), Some(_)) => {
            let invalid =
                InvalidValue::new("the config file is given twice", "remove the flag or the positional argument");
            Err(SettingsError::new("--config", invalid))
        }
        (file, config) => Ok(file.or(config)),
    }
}

fn command() -> Command {
    let path = clap::value_parser!(PathBuf);
    let switch = |name, help| Arg::new(name).long(name).help(help).action(ArgAction::SetTrue);
    let mut command = Command::new("pinion")
        .about(ABOUT)
        .after_help(EXAMPLES)
        .next_line_help(true)
        .args_override_self(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(Arg::new("FILE").help("Config file: TOML, or a redis.conf").value_parser(path.clone()))
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .help("Config file: TOML, or a redis.conf")
                .value_parser(path.clone()),
        )
        .arg(Arg::new(SHORT).short('h').help("Prints the most common flags").action(ArgAction::SetTrue))
        .arg(Arg::new("help").long("help").help("Prints all flags").action(ArgAction::SetTrue))
        .arg(switch(VERSION, "Prints the version and Redis compatibility").short('v'))
        .arg(switch(CHECK, "Validates the flags and the config file, and exits without listening"))
        .arg(switch(
            OFFLINE,
            "Makes --check-config skip origins and the bucket of backups, which the server can start without",
        ))
        .arg(switch(HEALTH, "Exits with 0 if /livez at metrics-bind reports a live server, and with 1 otherwise"))
        .arg(Arg::new(DRAFT).long(DRAFT).value_names(["TABLE", "DSN"]).num_args(1..=2).help(
            "Prints an origin that caches the rows of a PostgreSQL table. DSN defaults to the variable DATABASE_URL",
        ))
        .arg(
            Arg::new(IMPORT)
                .long(IMPORT)
                .value_name("FILE")
                .help("Converts a redis.conf or valkey.conf to a config file, and reports dropped directives")
                .value_parser(path),
        )
        .arg(switch(SAMPLE, "Prints a sample config file with every setting, its description and its default"));
    for setting in Settings::by_group() {
        let flag = Arg::new(setting.name)
            .long(setting.name)
            .aliases(setting.aliases())
            .value_name((setting.placeholder)())
            .help(help(setting))
            .help_heading(setting.group)
            .short((setting.name == "port").then_some('p'))
            .allow_hyphen_values(true);
        let repeats = (setting.form)() == Form::Lines || CUMULATIVE.contains(&setting.name);
        command = command.arg(if repeats { flag.action(ArgAction::Append) } else { flag });
    }
    command
}

/// The output of `--version`.
fn version() -> String {
    format!(
        "pinion {}\nRESP2 and RESP3; commands, replies and errors as in Redis {}; io_uring (Linux 6.1), else epoll\n",
        env!("CARGO_PKG_VERSION"),
        cache::REDIS_VERSION
    )
}

fn help(setting: &Setting) -> StyledStr {
    let default = match setting.default {
        "" => "default empty".into(),
        default => format!("default {default}"),
    };
    let change = match setting.change {
        Change::AtStart | Change::Protected => "",
        Change::AnyTime => "CONFIG SET",
    };
    let details = [(setting.range)(), default, change.into()];
    let details: Vec<_> = details.iter().filter(|detail| !detail.is_empty()).map(String::as_str).collect();
    format!("{} [{}]", setting.doc.trim(), details.join("; ")).into()
}

/// Converts a clap error to a one-line error.
fn refusal(error: clap::Error) -> SettingsError {
    let context = |kind| error.get(kind).map(|value| value.to_string()).unwrap_or_default();
    let argument = context(ContextKind::InvalidArg);
    // Reduces `--port <NUMBER>` to `--port`.
    let flag = argument.split([' ', '=']).next().unwrap_or_default().to_string();
    match error.kind() {
        ErrorKind::UnknownArgument if flag.starts_with('-') => {
            SettingsError::new(&flag, unknown(flag.trim_start_matches('-'), "--"))
        }
        ErrorKind::UnknownArgument => {
            let invalid = InvalidValue::new("unexpected argument", "quote values that contain spaces");
            SettingsError::new(argument, invalid)
        }
        ErrorKind::InvalidValue if context(ContextKind::InvalidValue).is_empty() => {
            let example = Setting::find(flag.trim_start_matches('-')).map(|setting| (setting.example)());
            let hint = match example {
                Some(example) if example.contains(' ') => format!("for example, {flag} \"{example}\""),
                Some(example) if !example.is_empty() => format!("for example, {flag} {example}"),
                _ => format!("write {flag} \"...\""),
            };
            SettingsError::new(flag, InvalidValue::new("missing value", hint))
        }
        kind => {
            let reason = kind.as_str().unwrap_or("invalid argument");
            let location = if flag.is_empty() { "command line" } else { flag.as_str() };
            SettingsError::new(location, InvalidValue::new(reason, "see pinion --help"))
        }
    }
}

/// The error for an unknown setting. For a Redis setting it says why Pinion lacks it; otherwise it suggests the closest
/// known name.
pub(super) fn unknown(name: &str, prefix: &str) -> InvalidValue {
    let nearest = Setting::nearest(name).filter(|_| redis_only::find(name).is_none());
    match (nearest, redis_only::explain(name)) {
        (Some(nearest), _) => InvalidValue::new("there is no such setting", format!("did you mean {prefix}{nearest}?")),
        (None, Some((reason, ""))) => InvalidValue::new(reason, "remove it"),
        (None, Some((reason, hint))) => InvalidValue::new(reason, format!("remove it: {hint}")),
        (None, None) => InvalidValue::new("there is no such setting", "pinion --help lists them all"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &[&str]) -> Result<CommandLine, SettingsError> {
        CommandLine::parse(["pinion"].iter().chain(line).map(OsString::from))
    }

    fn check(line: &[&str], expected_file: Option<&str>, expected: &[(&str, &str)]) {
        let Ok(CommandLine::Start { task: Task::Run, file, values, .. }) = parse(line) else { panic!("{line:?}") };
        let values: Vec<_> = values.iter().map(|(setting, text)| (setting.name, text.as_str())).collect();
        assert_eq!((file, values.as_slice()), (expected_file.map(PathBuf::from), expected), "{line:?}");
    }

    fn check_error(line: &[&str], expected: &str) {
        let error = parse(line).err().unwrap_or_else(|| panic!("{line:?} was understood")).to_string();
        assert_eq!(error, expected, "{line:?}");
    }

    #[test]
    fn clap_definition_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn flags_and_file_parse_in_any_order() {
        check(&[], None, &[]);
        check(&["a.toml", "--port", "1"], Some("a.toml"), &[("port", "1")]);
        check(&["--port=1", "a.toml"], Some("a.toml"), &[("port", "1")]);
        check(&["--config", "a.toml"], Some("a.toml"), &[]);
        check(&["--port", "1", "--port", "2"], None, &[("port", "2")]);
        check(&["--bind", "-::*", "--save", ""], None, &[("bind", "-::*"), ("save", "")]);
        check(&["--port", "-1"], None, &[("port", "-1")]);
    }

    /// redis-server accepts unquoted values of several words, and container images rely on that.
    #[test]
    fn a_value_of_several_words_needs_no_quotes() {
        check(
            &["--bind", "127.0.0.1", "::1", "-10.0.0.1", "--port", "1"],
            None,
            &[("port", "1"), ("bind", "127.0.0.1 ::1 -10.0.0.1")],
        );
        check(&["--bind", "::1", "a.toml"], Some("a.toml"), &[("bind", "::1")]);
        check(&["--bind", "::1", "7.toml"], Some("7.toml"), &[("bind", "::1")]);
        check(
            &["--cores", "0", "1", "--save", "60", "1", "900", "10"],
            None,
            &[("cores", "0 1"), ("save", "60 1 900 10")],
        );
        check(&["--slaveof", "10.0.0.1", "6379"], None, &[("replicaof", "10.0.0.1 6379")]);
        let limits = "client-output-buffer-limit";
        check(&["--client-output-buffer-limit", "normal", "64mb", "1mb", "0"], None, &[(limits, "normal 64mb 1mb 0")]);
        // After a single-word setting, the next argument is the config file.
        check(&["--port", "1", "2"], Some("2"), &[("port", "1")]);
        check(&["--requirepass", "a", "b"], Some("b"), &[("requirepass", "a")]);
    }

    #[test]
    fn repeated_save_points_and_output_limits_add_up() {
        check(&["--save", "900", "1", "--save", "60 10000"], None, &[("save", "900 1 60 10000")]);
        check(&["--save", "900 1", "--save", ""], None, &[("save", "")]);
        check(&["--save", "900 1", "--save", "", "--save", "60 5"], None, &[("save", "60 5")]);
        check(&["--save", "900", "--save", "60"], None, &[("save", "900")]);
        let flag = "--client-output-buffer-limit";
        let limits = [(&flag[2..], "pubsub 1mb 0 0 replica 2mb 0 0")];
        check(&[flag, "pubsub 1mb 0 0", flag, "replica 2mb 0 0"], None, &limits);
    }

    #[test]
    fn flag_before_the_config_file_is_recorded() {
        let check = |line: &[&str], expected: Option<&str>| {
            let Ok(CommandLine::Start { flag_before_file, .. }) = parse(line) else { panic!("{line:?}") };
            assert_eq!(flag_before_file.map(|setting| setting.name), expected, "{line:?}");
        };
        check(&["--bind", "::1", "host"], Some("bind"));
        check(&["a.toml", "--bind", "::1"], None);
        check(&["--port", "1", "--config", "a.toml"], None);
    }

    #[test]
    fn errors_are_one_line_with_a_hint() {
        check_error(&["--prt", "1"], "--prt: there is no such setting; did you mean --port?");
        check_error(&["--max_memory=1"], "--max_memory: there is no such setting; did you mean --maxmemory?");
        check_error(&["--foo"], "--foo: there is no such setting; pinion --help lists them all");
        check_error(
            &["--rdbchecksum", "no"],
            "--rdbchecksum: snapshots are always checksummed and never block clients; remove it",
        );
        let threads = "--bio_cpulist: Pinion has no such threads; remove it: use the cores setting to choose CPUs";
        check_error(&["--bio_cpulist", "1"], threads);
        check_error(&["-x", "1"], "-x: there is no such setting; pinion --help lists them all");
        check_error(&["--port"], "--port: missing value; for example, --port 65535");
        check_error(&["--bind"], "--bind: missing value; for example, --bind \"* -::*\"");
        check_error(&["--save"], "--save: missing value; for example, --save \"3600 1 300 100\"");
        check_error(&["a", "b"], "b: unexpected argument; quote values that contain spaces");
        let twice = "--config: the config file is given twice; remove the flag or the positional argument";
        check_error(&["a", "--config", "b"], twice);
    }

    #[test]
    fn non_utf8_flag_is_rejected() {
        use std::os::unix::ffi::OsStringExt;
        let args = ["pinion".into(), "--requirepass".into(), OsString::from_vec(vec![0xff])];
        let error = CommandLine::parse(args).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains("UTF-8") && error.ends_with("; see pinion --help"), "{error}");
    }

    #[test]
    fn short_help_fits_one_screen_and_lists_only_real_flags() {
        let Ok(CommandLine::Print(help)) = parse(&["-h"]) else { panic!("no help") };
        assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 80), "{help}");
        let command = command();
        for flag in help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next()) {
            assert!(command.get_arguments().any(|arg| arg.get_long() == Some(flag)), "{flag}");
        }
    }

    #[test]
    fn the_configuration_page_opens_with_the_settings_of_the_short_help() {
        let rows =
            include_str!("../../../docs/operate/configuration.md").lines().skip_while(|it| *it != "|---|---|---|");
        let listed = rows.skip(1).map_while(|row| row.strip_prefix("| `")?.split('`').next());
        let flags = SHORT_HELP.lines().filter_map(|line| line.split_once(" --")?.1.split(' ').next());
        let settings = Vec::from_iter(flags.filter(|flag| Setting::find(flag).is_some()));
        assert_eq!(Vec::from_iter(listed), settings);
        assert!(settings.contains(&"save") && settings.contains(&"maxmemory-policy"));
    }

    #[test]
    fn help_and_version_are_printed() {
        let Ok(CommandLine::Print(help)) = parse(&["--help"]) else { panic!("no help") };
        for setting in Settings::TABLE {
            assert!(help.contains(&format!("--{} <", setting.name)), "{}", setting.name);
        }
        let Ok(CommandLine::Print(version)) = parse(&["-v"]) else { panic!("no version") };
        assert_eq!(version.lines().next(), Some(concat!("pinion ", env!("CARGO_PKG_VERSION"))));
        assert!(version.contains(cache::REDIS_VERSION));
        let Ok(CommandLine::Print(sample)) = parse(&["--print-config", "--port", "1"]) else { panic!("no sample") };
        assert!(sample.contains("\n#port = 6379\n"), "{sample}");
    }

    #[test]
    fn a_check_takes_the_same_flags() {
        let Ok(CommandLine::Start { task, file, values, .. }) = parse(&["--check-config", "a.toml", "--port", "1"])
        else {
            panic!("not understood");
        };
        assert_eq!((task, file, values.len()), (Task::Check, Some(PathBuf::from("a.toml")), 1));
    }
}
