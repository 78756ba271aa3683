//! Loads the settings. In descending precedence: flags, environment variables, the config file, the tuning plan, and
//! the environment's defaults.

use super::command_line::{CommandLine, Task};
use super::environment::{Environment, EnvironmentSecrets};
use super::host::HostLimits;
use super::redis_command::{self, RedisCommand};
use super::redis_conf::Directive;
use super::table::Setting;
use super::text_file::{FileText, ReadFile, content, read_file};
use super::{
    Files, InvalidValue, Secret, Settings, SettingsError, access, file, foreign_flags, import, password_file, plan,
    users,
};
use cache::Users;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// What the process should do, according to its command line.
#[derive(Debug)]
pub enum Startup {
    /// Run with these settings.
    Run(Box<Loaded>),
    /// Report whether the server would start with these settings.
    Check {
        /// The settings.
        loaded: Box<Loaded>,
        /// Do not connect to the databases of origins.
        is_offline: bool,
    },
    /// Ask the server with these settings whether it is healthy.
    HealthCheck(Box<Settings>),
    /// Print an origin for a table.
    Draft {
        /// The table's name.
        table: String,
        /// The connection string, if it is not in the environment.
        dsn: Option<String>,
    },
    /// Print this to standard output and exit with 0.
    Print(String),
    /// Convert this redis.conf, print the result, and print the notes to standard error.
    Import(PathBuf),
}

/// The settings and their sources.
#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// The effective settings.
    pub settings: Settings,
    /// The settings as requested, before host-dependent values such as `maxmemory` 0 were resolved.
    pub requested: Settings,
    /// The absolute path of the config file.
    pub file: Option<PathBuf>,
    /// Warnings to log, one line each.
    pub warnings: Vec<String>,
    /// The CPUs of each NUMA node that the tuning plan expects; empty without a plan.
    pub planned_nodes: Vec<(usize, Vec<usize>)>,
    /// The `[[origin]]` tables of the file.
    pub origins: Vec<origin::Template>,
    /// The users of `user` or `aclfile`.
    pub users: Users,
    /// The content of `cluster-password-file`.
    pub cluster_password: Secret,
    /// The passwords from environment variables.
    pub from_variables: EnvironmentSecrets,
    /// The names of the settings that were given, in any way.
    pub given: Vec<&'static str>,
    /// How the server was started.
    pub invocation: Invocation,
}

impl Loaded {
    /// Replaces the users with those that `aclfile` has now.
    ///
    /// # Errors
    /// The file cannot be read, or has an invalid line.
    pub fn reread_acl_file(&mut self) -> Result<(), SettingsError> {
        let Some(path) = &self.settings.aclfile else { return Ok(()) };
        self.users = users::read_acl_file(path, &self.settings, &read_file)?;
        Ok(())
    }
}

/// The arguments and the environment of a process. `Debug` output hides them.
#[derive(Clone, Default)]
pub struct Invocation {
    args: Vec<OsString>,
    environment: Environment,
}

impl Invocation {
    pub(super) fn is_redis_command(&self) -> bool {
        redis_command::split(&self.args).is_ok_and(|command| command.is_some())
    }

    /// Fails if the same command would accept the config file at `path` as it is, but not with this content.
    pub(super) fn check(&self, path: &Path, content: &[u8], host: &HostLimits) -> Result<(), SettingsError> {
        let start = |content: Option<&[u8]>| {
            let read = |named: &Path| match content.filter(|_| std::path::absolute(named).is_ok_and(|it| it == path)) {
                Some(content) => Ok(FileText { text: String::from_utf8_lossy(content).into_owned(), mode: 0 }),
                // A pipe can be read only once, and may block.
                None if !named.is_file() => Err(io::ErrorKind::NotFound.into()),
                None => read_file(named),
            };
            load(self.args.clone(), &self.environment, &read, host).map(drop)
        };
        start(Some(content)).or_else(|error| start(None).map_or(Ok(()), |()| Err(error)))
    }
}

impl std::fmt::Debug for Invocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Invocation")
    }
}

/// Loads the settings from the process's arguments, program name first. Files are read through `read_file`.
///
/// The error is one line, to be printed after `pinion: ` with exit code 1.
pub fn load(
    args: impl IntoIterator<Item = OsString>,
    environment: &Environment,
    read_file: ReadFile<'_>,
    host: &HostLimits,
) -> Result<Startup, SettingsError> {
    let invocation = Invocation { args: args.into_iter().collect(), environment: environment.clone() };
    let ((args, mut ignored), directives) = match redis_command::split(&invocation.args)? {
        Some(RedisCommand { args, directives }) => ((args, Vec::new()), Some(directives)),
        None => (foreign_flags::translate(invocation.args.clone())?, None),
    };
    let (task, path, flag_before_file, flags) = match CommandLine::parse(args)? {
        CommandLine::Print(text) => return Ok(Startup::Print(text)),
        CommandLine::Import(path) => return Ok(Startup::Import(path)),
        CommandLine::Draft { table, dsn } => return Ok(Startup::Draft { table, dsn }),
        CommandLine::Start { task, file, flag_before_file, values } => (task, file, flag_before_file, values),
    };
    let path = path.or_else(|| environment.config_file());
    let content = path.as_deref().map(|path| config_content(path, flag_before_file.map(|flag| flag.name), read_file));
    let file = path.as_deref().zip(content.transpose()?);
    let ConfigFile { mut entries, of_flags, origins, mut warnings, lacks_redis_defaults } =
        config_file(file, directives, environment, read_file)?;
    warnings.append(&mut ignored);
    let variables = environment.entries(read_file, &mut warnings)?;
    let mut defaults = environment.defaults(read_file, &mut warnings)?;
    let from_variables = EnvironmentSecrets::new(environment, defaults.iter().chain(&variables), &entries);
    warnings.extend(save_warning(&flags, &entries));
    entries.extend(variables.into_iter().chain(of_flags).chain(flags.into_iter().map(of_flag)));
    let planned_nodes = apply_plan(&mut entries, read_file, &mut warnings)?;
    if lacks_redis_defaults {
        let given = Vec::from_iter(defaults.iter().chain(&entries).map(|entry| entry.setting.name));
        defaults.extend(redis_command::defaults(&given, &mut warnings));
    }
    let default_count = defaults.len();
    let (mut requested, locations) = apply(defaults.into_iter().chain(entries))?;
    let located = |(name, invalid): (&'static str, InvalidValue)| {
        let location = locations.iter().rfind(|(set, _)| *set == name).map_or(name, |(_, location)| location.as_str());
        SettingsError::new(location, invalid)
    };
    read_password(&mut requested, read_file, &mut warnings)
        .map_err(|invalid| located(("requirepass-file", invalid)))?;
    let given: Vec<_> = locations.iter().map(|(name, _)| *name).collect();
    warnings.extend(access::close_default_memcached_port(&mut requested, &given[default_count..]));
    let users = users::read(&requested, read_file, located)?;
    warnings.extend(users::password_warning(&users, &requested));
    let mut settings = plan::group_cores(requested.clone(), &planned_nodes);
    warnings.extend(fit_host(&mut settings, host).map_err(located)?);
    // A health check has the server's variables, but not its flags.
    if task != Task::HealthCheck {
        let is_open = !users.clone().with_default(settings.requirepass.expose()).requires_auth();
        access::check_variables(environment, is_open, &given[default_count..])?;
    }
    let cluster_password = read_cluster_password(&settings, &users, read_file, &mut warnings)
        .map_err(|invalid| located(("cluster-password-file", invalid)))?;
    let loaded = Box::new(Loaded {
        settings,
        requested,
        // This fails only if the working directory was removed; the path then stays relative.
        file: path.map(|path| std::path::absolute(&path).unwrap_or(path)),
        warnings,
        planned_nodes,
        origins,
        users,
        cluster_password,
        from_variables,
        given,
        invocation,
    });
    Ok(startup(task, loaded))
}

fn of_flag((setting, text): (&'static Setting, String)) -> file::Entry {
    file::Entry { setting, location: format!("--{}", setting.name), text }
}

fn startup(task: Task, loaded: Box<Loaded>) -> Startup {
    match task {
        Task::Run => Startup::Run(loaded),
        Task::HealthCheck => Startup::HealthCheck(Box::new(loaded.settings)),
        Task::Check | Task::CheckOffline => Startup::Check { loaded, is_offline: task == Task::CheckOffline },
    }
}

/// Redis adds the flag's save points to those of the file.
fn save_warning(flags: &[(&'static Setting, String)], entries: &[file::Entry]) -> Option<String> {
    let has_save_points = |setting: &Setting, text: &str| setting.name == "save" && !text.is_empty();
    let (_, given) = flags.iter().find(|(setting, text)| has_save_points(setting, text))?;
    let differs = entries.iter().any(|it| has_save_points(it.setting, &it.text) && it.text != *given);
    differs.then(|| "--save replaces the save points of the configuration file".to_owned())
}

struct ConfigFile {
    entries: Vec<file::Entry>,
    of_flags: Vec<file::Entry>,
    origins: Vec<origin::Template>,
    warnings: Vec<String>,
    /// This is a `redis-server` command line whose file, if any, has no settings.
    lacks_redis_defaults: bool,
}

/// Parses the config file, which is in TOML or in the format of redis.conf, and the `directives` of a `redis-server`
/// command line.
fn config_file(
    file: Option<(&Path, String)>,
    directives: Option<Vec<Directive>>,
    environment: &Environment,
    read_file: ReadFile<'_>,
) -> Result<ConfigFile, SettingsError> {
    let redis_conf = file.as_ref().filter(|(path, content)| file::is_redis_conf(path, content)).map(|(path, _)| *path);
    let (read, is_redis) = (|path: &Path| read_file(path).map(|file| file.text.into_bytes()), directives.is_some());
    let files = Files { read: &read, matching: &environment.matching };
    let import::Entries { of_file: mut entries, of_flags, remarks: warnings } =
        import::entries(redis_conf, directives.unwrap_or_default(), &files)?;
    let (mut origins, mut has_settings) = (Vec::new(), redis_conf.is_some());
    if let Some((path, content)) = file.filter(|_| redis_conf.is_none()) {
        let name = path.display().to_string();
        let of_toml = file::entries(&name, &content)?;
        origins = file::origins(&name, &content)?;
        has_settings = !of_toml.is_empty() || !origins.is_empty();
        entries.splice(..0, of_toml);
    }
    let lacks_redis_defaults = is_redis && !has_settings;
    Ok(ConfigFile { entries, of_flags, origins, warnings, lacks_redis_defaults })
}

/// Reads the config file. `flag` precedes its name on the command line.
fn config_content(path: &Path, flag: Option<&str>, read_file: ReadFile<'_>) -> Result<String, SettingsError> {
    content(path, "config file", read_file).map_err(|mut error| {
        if let Some(flag) = flag {
            let also = format!(", or quote it together with the value of --{flag} if it is part of that");
            error.invalid.hint.push_str(&also);
        }
        error
    })
}

/// Puts the entries of the tuning plan, if one is set, before the others. Returns the NUMA nodes that it expects.
fn apply_plan(
    entries: &mut Vec<file::Entry>,
    read_file: ReadFile<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<(usize, Vec<usize>)>, SettingsError> {
    let plan = entries.iter().rfind(|entry| entry.setting.name == "plan").filter(|entry| !entry.text.is_empty());
    let Some(plan) = plan else { return Ok(Vec::new()) };
    let plan = plan::read(&plan.text, &content(Path::new(&plan.text), "plan", read_file)?)?;
    warnings.extend(plan.override_warnings(entries));
    entries.splice(..0, plan.entries);
    Ok(plan.nodes)
}

/// Reads the `[[origin]]` tables of a config file.
///
/// # Errors
/// The file cannot be read, or a table is invalid.
pub fn read_origins(path: &Path, read_file: ReadFile<'_>) -> Result<Vec<origin::Template>, SettingsError> {
    let content = content(path, "config file", read_file)?;
    if file::is_redis_conf(path, &content) {
        Ok(Vec::new())
    } else {
        file::origins(&path.display().to_string(), &content)
    }
}

/// Resolves host-dependent values and runs the startup checks.
pub(super) fn resolve(settings: &mut Settings, host: &HostLimits) -> Result<(), (&'static str, InvalidValue)> {
    settings.resolve(host)?;
    settings.require_memory()
}

/// Adapts the settings to the host, and returns the warnings.
fn fit_host(settings: &mut Settings, host: &HostLimits) -> Result<Vec<String>, (&'static str, InvalidValue)> {
    resolve(settings, host)?;
    let of_clients = settings.fit_clients(host)?;
    Ok(of_clients.into_iter().chain(settings.memory_warning(host)).chain(settings.threads_warning(host)).collect())
}

/// The name of each setting that was given, and where.
type Locations = Vec<(&'static str, String)>;

/// Applies the entries to the default settings, in order.
fn apply(entries: impl Iterator<Item = file::Entry>) -> Result<(Settings, Locations), SettingsError> {
    let (mut settings, mut locations) = (Settings::default(), Vec::new());
    for file::Entry { setting, location, text } in entries {
        (setting.put)(&mut settings, &text).map_err(|invalid| SettingsError::new(&location, invalid))?;
        locations.push((setting.name, location));
    }
    Ok((settings, locations))
}

/// Reads the password from `requirepass-file`, if that is set.
fn read_password(
    settings: &mut Settings,
    read_file: ReadFile<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), InvalidValue> {
    let Some(path) = &settings.requirepass_file else { return Ok(()) };
    if settings.requirepass.expose().is_some() {
        return Err(InvalidValue::new("requirepass is also set", "remove one of the two"));
    }
    settings.requirepass = password_file::read("requirepass-file", path, read_file, warnings)?;
    Ok(())
}

/// Reads `cluster-password-file`, and refuses a new node that could never join its seeds without one.
fn read_cluster_password(
    settings: &Settings,
    users: &Users,
    read_file: ReadFile<'_>,
    warnings: &mut Vec<String>,
) -> Result<Secret, InvalidValue> {
    if let Err(invalid) = users::check_node_login(users, settings) {
        let is_new = read_file(&settings.dir.join(&settings.cluster_config_file)).is_err();
        if is_new && !settings.cluster_seeds.is_empty() {
            return Err(invalid);
        }
        warnings.push(format!("{}; {}", invalid.reason, invalid.hint));
    }
    let Some(path) = &settings.cluster_password_file else { return Ok(Secret::default()) };
    password_file::read("cluster-password-file", path, read_file, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BindAddress, Cores, FILE_BYTES_MAX, MEMORY_BYTES_MIN};
    use cache::Policy;

    const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

    fn load_with(line: &[&str], content: &str, host: &HostLimits) -> Result<Startup, SettingsError> {
        let read = |path: &Path| match path.to_str() {
            Some("f.toml") => Ok(FileText { text: content.to_string(), mode: 0o644 }),
            Some("open") => Ok(FileText { text: "hunter2\n".into(), mode: 0o604 }),
            Some("closed") => Ok(FileText { text: "hunter2\r\n".into(), mode: 0o640 }),
            Some("bare") => Ok(FileText { text: "two words ".into(), mode: 0o600 }),
            Some("empty") => Ok(FileText { text: "\n".into(), mode: 0o600 }),
            Some("lines") => Ok(FileText { text: "# a\nb\n".into(), mode: 0o600 }),
            Some("long") => Ok(FileText { text: "a".repeat(513), mode: 0o600 }),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        load(["pinion"].iter().chain(line).map(OsString::from), &Environment::default(), &read, host)
    }

    fn loaded(line: &[&str], content: &str) -> Loaded {
        match load_with(line, content, &HOST) {
            Ok(Startup::Run(loaded)) => *loaded,
            other => panic!("{line:?} {content}: {other:?}"),
        }
    }

    fn run(line: &[&str], content: &str) -> Settings {
        loaded(line, content).settings
    }

    fn check_error(line: &[&str], content: &str, expected: &str) {
        let error = load_with(line, content, &HOST).err().unwrap_or_else(|| panic!("{line:?} {content}"));
        assert_eq!(error.to_string(), expected, "{line:?} {content}");
    }

    /// A variable of the image must never widen what a mounted file allows.
    #[test]
    fn the_variables_of_the_image_yield_to_a_file() {
        let file = include_str!("../../../packaging/image/Containerfile").replace("* -::*", "*");
        let words = file.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(|line| line.split(' '));
        let variables = words.filter_map(|word| word.split_once('='));
        let variables = variables.map(|(name, value)| (name.into(), value.trim_matches('"').into())).collect();
        let environment = Environment { variables, ..Environment::default() };
        for (name, text, bind, cores) in [
            ("f.toml", "", "0.0.0.0", Cores::All),
            ("f.toml", "bind = \"127.0.0.1\"\ncores = \"auto\"", "127.0.0.1", Cores::Auto),
            ("redis.conf", "bind 127.0.0.1", "127.0.0.1", Cores::All),
        ] {
            let read = |_: &Path| Ok(FileText { text: text.to_owned(), mode: 0o644 });
            let loaded = load(["pinion", name].map(OsString::from), &environment, &read, &HOST);
            let Ok(Startup::Run(loaded)) = loaded else { panic!("{text}: {loaded:?}") };
            let addresses: Vec<_> = loaded.settings.bind.iter().map(|it| it.ip.to_string()).collect();
            assert_eq!((addresses, loaded.settings.cores), (vec![bind.to_owned()], cores), "{text}");
            assert!(!loaded.warnings.iter().any(|it| it.contains("PINION_")), "{:?}", loaded.warnings);
        }
    }

    #[test]
    fn defaults_apply_without_flags() {
        let settings = run(&[], "");
        assert_eq!(settings.port, 6379);
        assert_eq!(settings.bind, [BindAddress { ip: [127, 0, 0, 1].into(), optional: false }]);
        assert_eq!(settings.maxmemory, 4 << 30);
        assert_eq!(settings.maxmemory_policy, Policy::AllkeysS3fifo);
        assert_eq!(settings.requirepass.expose(), None);
        assert_eq!(settings.cores, Cores::Auto);
        assert!(settings.protected_mode);
    }

    #[test]
    fn flags_override_the_file_which_overrides_defaults() {
        let file = "port = 7001\nmaxclients = 7";
        let settings = run(&["f.toml", "--port", "7002"], file);
        assert_eq!((settings.port, settings.maxclients, settings.timeout.as_secs()), (7002, 7, 0));
        assert_eq!(run(&["--config", "f.toml"], file).port, 7001);
    }

    #[test]
    fn a_bad_value_names_its_flag_or_its_line() {
        let units = "use a number with an optional unit, such as 4gb, 0.5gb or 64Mi";
        let memory = format!("argument must be a memory value; {units}");
        check_error(&["--maxmemory", "4pb"], "", &format!("--maxmemory: {memory}"));
        check_error(&["f.toml"], "\n\nmaxmemory = \"4pb\"", &format!("f.toml:3: maxmemory: {memory}"));
        check_error(&["--port", "70000"], "", "--port: argument must be between 0 and 65535 inclusive");
        check_error(&["--cores", "0-1,1"], "", "--cores: core 1 is listed twice; remove the duplicate");
        let background = "only 'no' is supported; start it with systemd, or with & in a shell";
        check_error(&["--daemonize", "yes"], "", &format!("--daemonize: {background}"));
    }

    #[test]
    fn a_bad_file_is_refused_even_where_a_flag_overrides_it() {
        let expected = "f.toml:1: port: argument must be between 0 and 65535 inclusive";
        check_error(&["f.toml", "--port", "1"], "port = 70000", expected);
    }

    #[test]
    fn unreadable_file_gives_a_one_line_error() {
        let expected = "no.toml: the config file cannot be read: no such file; specify a readable file";
        check_error(&["no.toml"], "", expected);
        check_error(
            &["f.toml"],
            &" ".repeat(FILE_BYTES_MAX + 1),
            "f.toml: the config file is larger than 1048576 bytes; check the path",
        );
    }

    #[test]
    fn conflicts_are_reported_at_the_setting_that_causes_them() {
        let no_listener = "--port: port and memcached-port are 0, and there is no Unix socket: no client could \
             connect; \
                      set one of them";
        check_error(&["--port", "0", "--memcached-port", "0"], "", no_listener);
        assert_eq!(run(&["--port", "0"], "").memcached_port, 11211);
        assert_eq!(run(&["--port", "0", "--unixsocket", "/tmp/p.sock"], "").port, 0);
    }

    #[test]
    fn a_server_without_a_plaintext_port_opens_the_memcached_port_only_if_asked() {
        const TLS: &str = "--tls-cert-file c --tls-key-file k --tls-auth-clients no";
        for (line, file, port) in [
            ("--port 0", "", 11211),
            ("--unixsocket s", "", 11211),
            ("--port 0 --unixsocket s", "", 0),
            ("--port 0 --memcached-unixsocket s", "", 0),
            ("--config f.toml", "port = 0\nunixsocket = 's'", 0),
            (&format!("--port 0 --tls-port 1 {TLS}"), "", 0),
            (&format!("--port 0 --tls-memcached-port 1 {TLS}"), "", 0),
            ("--port 0 --unixsocket s --memcached-port 11211", "", 11211),
            ("--config f.toml --port 0 --unixsocket s", "memcached-port = 11211", 11211),
        ] {
            let Loaded { settings, warnings, .. } = loaded(&Vec::from_iter(line.split(' ')), file);
            let is_explained = warnings.iter().any(|it| it.contains("set memcached-port"));
            assert_eq!((settings.memcached_port, is_explained), (port, port == 0), "{line}");
        }
    }

    #[test]
    fn maxclients_above_the_file_limit_is_a_warning() {
        for (line, requested) in [(&[] as &[&str], 10_000), (&["--maxclients", "5000"], 5000)] {
            let host = HostLimits { memory_bytes: 8 << 30, clients_max: 1000, cpus: 256 };
            let Ok(Startup::Run(loaded)) = load_with(line, "", &host) else { panic!("{line:?} is refused") };
            assert!((900..1000).contains(&loaded.settings.maxclients), "{}", loaded.settings.maxclients);
            assert_eq!(loaded.requested.maxclients, requested);
            let warning = loaded.warnings.concat();
            assert!(loaded.warnings.len() == 1 && warning.contains(&format!(" instead of {requested}")), "{warning}");
        }
        let host = HostLimits { memory_bytes: 8 << 30, clients_max: 0, cpus: 256 };
        let error = load_with(&["--maxclients", "5"], "", &host).err().unwrap().to_string();
        assert!(error.starts_with("--maxclients: the limit of open files leaves no room for clients; "), "{error}");
    }

    #[test]
    fn tiny_host_needs_an_explicit_maxmemory() {
        let host = HostLimits { memory_bytes: 48 << 20, clients_max: 20_000, cpus: 256 };
        let error = load_with(&[], "", &host).err().map(|error| error.to_string());
        let expected = "maxmemory: half of the 50331648 bytes that this host allows is too little; \
                        give the process twice 32mb, or set it to 32mb";
        assert_eq!(error.as_deref(), Some(expected));
        let Ok(Startup::Run(loaded)) = load_with(&["--maxmemory", "32mb"], "", &host) else { panic!("refused") };
        assert_eq!(loaded.settings.maxmemory, MEMORY_BYTES_MIN);
    }

    #[test]
    fn check_config_loads_like_startup() {
        let Ok(Startup::Check { loaded, .. }) = load_with(&["--check-config", "f.toml"], "port = 1", &HOST) else {
            panic!()
        };
        assert_eq!(loaded.settings.port, 1);
        assert!(loaded.file.is_some_and(|path| path.is_absolute() && path.ends_with("f.toml")));
        let expected = "f.toml:1: port: argument must be between 0 and 65535 inclusive";
        check_error(&["--check-config", "f.toml"], "port = 70000", expected);
    }

    #[test]
    fn a_password_comes_from_the_first_line_of_its_file() {
        let check = |path: &str, expected: &str, warned: bool| {
            let loaded = loaded(&["--requirepass-file", path], "");
            assert_eq!(loaded.settings.requirepass.expose(), Some(expected), "{path}");
            assert_eq!(loaded.warnings.len(), usize::from(warned), "{:?}", loaded.warnings);
            assert!(!loaded.warnings.concat().contains(expected) && !format!("{loaded:?}").contains(expected));
        };
        check("open", "hunter2", true);
        check("closed", "hunter2", false);
        check("bare", "two words ", false);
        assert_eq!(loaded(&["f.toml"], "requirepass-file = \"closed\"").settings.requirepass.expose(), Some("hunter2"));
    }

    #[test]
    fn users_of_the_file_and_of_all_flags_add_up() {
        let loaded = loaded(&["f.toml", "--user", "a on >hush", "--user", "b"], "user = ['default off', 'c']");
        assert_eq!(loaded.users.lines().len(), 4);
        assert!(loaded.users.requires_auth() && !format!("{loaded:?}").contains("hush"));
    }

    #[test]
    fn invalid_users_are_reported_with_their_place() {
        let syntax = "rule 2 of user b: Syntax error";
        check_error(&["f.toml"], "\nuser = ['a', 'b on hush']", &format!("f.toml:2: user: entry 2: {syntax}"));
        check_error(&["--aclfile", "f.toml"], "user a\nuser b on hush", &format!("f.toml:2: {syntax}"));
        check_error(&["--aclfile", "no"], "", "no: the ACL file cannot be read: no such file; specify a readable file");
        let both = "--user: aclfile is also set; define all users in one of the two";
        check_error(&["--aclfile", "f.toml", "--user", "a"], "", both);
    }

    #[test]
    fn invalid_password_file_is_reported_at_its_setting() {
        let unreadable = "--requirepass-file: no cannot be read: no such file; \
                          specify a readable file with the password on its first line";
        check_error(&["--requirepass-file", "no"], "", unreadable);
        let empty = "f.toml:1: requirepass-file: empty is empty; add a password to it, or remove the setting";
        check_error(&["f.toml"], "requirepass-file = \"empty\"", empty);
        let lines = "--requirepass-file: lines has more than two lines, or a comment; keep only the password in it, \
                     and during a rotation a second one";
        check_error(&["--requirepass-file", "lines"], "", lines);
        let long = "--requirepass-file: long holds a password of more than 512 bytes; use a shorter one";
        check_error(&["--requirepass-file", "long"], "", long);
        let state = "--requirepass-file: requirepass is also set; remove one of the two";
        check_error(&["f.toml", "--requirepass-file", "closed"], "requirepass = \"x\"", state);
    }
}
