//! The settings of a running server, behind CONFIG GET, CONFIG SET and CONFIG REWRITE.
//!
//! Invariants
//! - CONFIG SET applies all of its pairs or none.
//! - CONFIG GET returns what CONFIG SET accepted, even if the effective value depends on the host or the setting exists
//!   only in Redis.
//! - `revision` increases with every change, so a reader can cache values until it does.
//!
//! Absent on purpose: glob patterns, which the command handles, and applying a change, which each user of a setting
//! does.

mod files;
mod outgoing;

use super::environment::EnvironmentSecrets;
use super::host::HostLimits;
use super::load::{Invocation, Loaded};
use super::redis_only;
use super::table::{Change, RENAME_COMMAND, Setting};
use super::text_file;
use super::users::{self, USER, UserLines};
use super::{InvalidValue, Secret, Settings, rewrite};
use cache::config::{CacheSettings, Config, NO_ACL_FILE, set_failed};
use cache::{Acl, FailedLogin, NODE_USER, Users};
use environment::Environment;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tls::{LoadError, SharedConfig};

/// The names that CONFIG accepts: Pinion's settings, their aliases, and the Redis-only settings. Users are
/// left to the ACL command. The new names of commands are secrets.
static NAMES: LazyLock<Vec<&'static str>> = LazyLock::new(|| {
    Settings::names().filter(|name| ![USER, RENAME_COMMAND].contains(name)).chain(redis_only::names()).collect()
});

/// Segments, receive buffers and a grown index suit a limit down to the initial one divided by this.
const SUITED_DIVISOR: u64 = 4;

/// The warning about a `requirepass` that the cluster's users override.
pub const REQUIREPASS_IGNORED: &str =
    "requirepass has no effect, because the cluster's users define the default user; change it with ACL SETUSER";

/// A shared handle to the settings of the process.
// All cores share the settings. Each tick a core reads only `revision`, which is written only on a change; the locks
// are taken by CONFIG and after a new revision.
#[derive(Clone, Debug)]
pub struct LiveSettings {
    shared: Arc<Shared>,
    environment: Environment,
}

#[derive(Debug)]
struct Shared {
    state: RwLock<State>,
    /// Held across read, modify and write, so that CONFIG SET and SIGHUP cannot overwrite each other's changes.
    changing: Mutex<()>,
    file: Option<PathBuf>,
    invocation: Invocation,
    host: HostLimits,
    /// The lowest `maxmemory` that suits the sizes chosen at startup.
    suited_bytes_min: u64,
    was_started_as_replica: bool,
    revision: AtomicU64,
    guard: OnceLock<Guard>,
    /// The loaded TLS files.
    tls: SharedConfig,
    acl: Acl,
}

/// Called with the old and the new settings before CONFIG SET applies a change. Acquires the resources that the change
/// needs, or returns the setting that cannot change and the reason.
type GuardFn = dyn Fn(&Settings, &Settings) -> Result<(), (&'static str, String)> + Send + Sync;

struct Guard(Box<GuardFn>);

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

#[derive(Debug)]
struct State {
    settings: Settings,
    /// The settings as requested, before host-dependent values were resolved. CONFIG REWRITE writes these.
    requested: Settings,
    /// The values of Redis-only settings that were set.
    redis_only: BTreeMap<&'static str, String>,
    secrets: EnvironmentSecrets,
    /// The content of `cluster-password-file`.
    cluster_password: Secret,
    /// The users that `aclfile` had when it was last applied.
    file_users: Arc<Users>,
    /// The settings whose changed files cannot be used.
    failed_reloads: Vec<String>,
}

impl State {
    fn get(&self, name: &str) -> Option<String> {
        let Some(setting) = Setting::find(name) else {
            let setting = redis_only::find(name)?;
            return Some(self.redis_only.get(setting.name).map_or(setting.default, String::as_str).to_owned());
        };
        // Left out rather than empty: a tool that writes back what it has read would remove the password.
        if setting.name == "requirepass" && self.settings.requirepass.is_from_file() {
            return None;
        }
        // As in Redis, a `maxmemory` of 0 reads back as 0. INFO shows the effective limit.
        let is_requested = setting.name == "maxmemory" && self.requested.maxmemory == 0;
        Some((setting.show)(if is_requested { &self.requested } else { &self.settings }))
    }

    /// Whether `text` parses to the current value, as `NO` does for `no`.
    fn has(&self, setting: &Setting, text: &str) -> bool {
        let mut settings = self.settings.clone();
        (setting.put)(&mut settings, text).is_ok() && (setting.show)(&settings) == (setting.show)(&self.settings)
    }
}

/// Read access to the current settings.
pub struct SettingsGuard<'a>(RwLockReadGuard<'a, State>);

impl Deref for SettingsGuard<'_> {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.0.settings
    }
}

impl LiveSettings {
    /// Starts with the `loaded` settings. Later changes are checked against the host's limits.
    pub fn new(loaded: Loaded, host: HostLimits) -> LiveSettings {
        let Loaded { settings, requested, file, users, cluster_password, from_variables: secrets, invocation, .. } =
            loaded;
        let acl = Acl::new(users.clone(), settings.requirepass.accepted());
        acl.set_cluster_passwords(cluster_password.accepted());
        let (file_users, (redis_only, failed_reloads)) = (Arc::new(users), Default::default());
        let suited_bytes_min = settings.maxmemory / SUITED_DIVISOR;
        let was_started_as_replica = settings.replicaof.is_some();
        let state = RwLock::new(State {
            settings,
            requested,
            redis_only,
            secrets,
            cluster_password,
            file_users,
            failed_reloads,
        });
        let (changing, revision, guard) = (Mutex::new(()), AtomicU64::new(0), OnceLock::new());
        let tls = SharedConfig::default();
        let shared = Arc::new(Shared {
            state,
            changing,
            file,
            invocation,
            host,
            suited_bytes_min,
            was_started_as_replica,
            revision,
            guard,
            tls,
            acl,
        });
        LiveSettings { shared, environment: Environment::default() }
    }

    /// Sets the environment, which is otherwise the host.
    pub fn in_environment(self, environment: Environment) -> LiveSettings {
        LiveSettings { environment, ..self }
    }

    /// The environment of the node. It travels with the settings, since all background work needs both.
    pub fn environment(&self) -> Environment {
        self.environment
    }

    /// Installs `guard` as the last check of CONFIG SET, called with the old and the new settings. Only the first call
    /// has an effect.
    pub fn guard_with(
        &self,
        guard: impl Fn(&Settings, &Settings) -> Result<(), (&'static str, String)> + Send + Sync + 'static,
    ) {
        let _ = self.shared.guard.set(Guard(Box::new(guard)));
    }

    /// The number of changes so far. Cheap enough to call every tick.
    pub fn revision(&self) -> u64 {
        self.shared.revision.load(Ordering::Acquire)
    }

    /// The counter behind `revision`.
    pub fn revision_counter(&self) -> &AtomicU64 {
        &self.shared.revision
    }

    /// The current settings. The guard must be dropped before the next command runs.
    pub fn settings(&self) -> SettingsGuard<'_> {
        SettingsGuard(self.state())
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.shared.state.read().expect("no thread panics while holding the settings lock")
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.shared.state.write().expect("no thread panics while holding the settings lock")
    }

    /// The user and password with which this server logs in to another while they share no secret. Either may be empty.
    pub fn login(&self) -> (String, String) {
        let State { settings, cluster_password, .. } = &*self.state();
        let in_cluster = |password: &Secret| password.expose().filter(|_| settings.cluster_enabled).map(str::to_owned);
        if let Some(password) = in_cluster(cluster_password) {
            return (NODE_USER.to_owned(), password);
        }
        let password = settings.masterauth.expose().map(str::to_owned).or_else(|| in_cluster(&settings.requirepass));
        (settings.masteruser.clone(), password.unwrap_or_default())
    }

    /// Reports a failed login that had no session in INFO and ACL LOG.
    pub fn note_failed_login(&self, login: FailedLogin<'_>) {
        let len_max = self.settings().acllog_max_len as usize;
        self.shared.acl.note_failed_login(login, self.environment.unix_ms(), len_max);
    }

    /// The absolute path of the config file.
    pub fn file(&self) -> Option<&std::path::Path> {
        self.shared.file.as_deref()
    }

    /// The TLS configuration that follows from the settings. It is empty until the server has stored the first one.
    pub fn tls(&self) -> &SharedConfig {
        &self.shared.tls
    }

    fn begin_change(&self) -> MutexGuard<'_, ()> {
        self.shared.changing.lock().expect("no thread panics while holding the settings lock")
    }
}

impl Config for LiveSettings {
    fn names(&self) -> &[&'static str] {
        &NAMES
    }

    fn get(&self, name: &str) -> Option<String> {
        let is_hidden = super::buckets::WRITE_ONLY.iter().any(|hidden| hidden.eq_ignore_ascii_case(name));
        self.state().get(name).map(|value| if is_hidden && !value.is_empty() { "(redacted)".into() } else { value })
    }

    fn cache_settings(&self) -> CacheSettings {
        self.state().settings.for_cache()
    }

    fn set(&mut self, pairs: &[(&str, &str)]) -> Result<(), String> {
        let _changing = self.begin_change();
        let Found { own, redis_only } = self.find(pairs)?;
        let mut requested = self.state().requested.clone();
        for &(setting, text) in &own {
            (setting.put)(&mut requested, text)
                .map_err(|InvalidValue { reason, .. }| set_failed(setting.name, &reason))?;
        }
        requested.keep_password_file(&self.state().requested);
        // The number of cores does not follow a change of `maxmemory`.
        let mut settings = Settings { threads: self.state().settings.threads, ..requested.clone() };
        let refused = |(name, InvalidValue { reason, .. }): (&str, InvalidValue)| set_failed(name, &reason);
        settings.resolve(&self.shared.host).map_err(refused)?;
        let sets = |name| own.iter().any(|(setting, _)| setting.name == name);
        if sets("maxclients")
            && let Some(reason) = settings.too_many_clients(&self.shared.host)
        {
            return Err(set_failed("maxclients", &reason));
        }
        // Discard the warning about a lowered `maxclients`: it was already logged at startup.
        settings.fit_clients(&self.shared.host).map_err(refused)?;
        // As in Redis, setting a file to its current path reloads it.
        let tls = own.iter().any(|(setting, _)| setting.group == "TLS").then(|| settings.load_tls()).transpose();
        let tls = tls.map_err(|LoadError { setting, message }| {
            set_failed(setting, &format!("Unable to update TLS configuration: {message}"))
        })?;
        if let Some(Guard(guard)) = self.shared.guard.get() {
            guard(&self.state().settings, &settings).map_err(|(name, reason)| set_failed(name, &reason))?;
        }
        if (sets("maxmemory") || sets("script-memory-limit"))
            && let Some(warning) = settings.memory_warning(&self.shared.host)
        {
            tracing::warn!("{warning}");
        }
        if self.state().settings.appendonly && !settings.appendonly {
            tracing::warn!("appendonly is now off; a restart with it on would load outdated data: see CONFIG REWRITE");
        }
        if sets("maxmemory") && settings.maxmemory < self.shared.suited_bytes_min {
            tracing::warn!(
                "segments and receive buffers were sized at startup for a maxmemory of {} or more, and the index is \
                 not compacted: fewer keys may fit, and the server may exceed the new limit; restart with that limit",
                super::human_bytes(self.shared.suited_bytes_min)
            );
        }
        tls.into_iter().for_each(|config| self.tls().replace(config));
        let mut state = self.state_mut();
        (state.settings, state.requested) = (settings, requested);
        state.redis_only.extend(redis_only);
        drop(state);
        self.shared.revision.fetch_add(1, Ordering::Release);
        self.environment.notify();
        Ok(())
    }

    fn note_primary(&mut self, address: &str) {
        let _changing = self.begin_change();
        let Some(setting) = Setting::find("replicaof") else { return };
        let mut state = self.state_mut();
        if address.is_empty() && state.settings.replicaof.is_some() && self.shared.was_started_as_replica {
            tracing::warn!(
                "this server is now a primary, but was started with replicaof: after a restart, a full sync would \
                 replace its data; run CONFIG REWRITE, or remove the setting"
            );
        }
        // A host name that does not parse is not recorded, so it is forgotten on restart.
        let _ = (setting.put)(&mut state.settings, address);
        let _ = (setting.put)(&mut state.requested, address);
    }

    /// Implements CONFIG REWRITE. It does file I/O on the core's thread: the command is rare, and later commands must
    /// not see a partial file.
    fn rewrite(&mut self) -> Result<(), String> {
        let Some(path) = self.file() else { return Err("ERR The server is running without a config file".to_owned()) };
        let mut requested = self.state().requested.clone();
        if requested.aclfile.is_none() {
            requested.user =
                UserLines::of(&self.shared.acl.users().following(requested.requirepass.accepted()).lines_beside(None));
        }
        self.state().secrets.remove_from(&mut requested);
        // Redis would take `nopass` literally, despite requirepass.
        let lines = self.shared.acl.users().lines_beside(self.settings().requirepass.expose());
        let redis_users = if requested.aclfile.is_none() { UserLines::of(&lines) } else { requested.user.clone() };
        rewrite::rewrite(path, &requested, redis_users, &self.shared.invocation, &self.shared.host).map_err(
            |error| {
                tracing::warn!("CONFIG REWRITE of {} failed: {error}", path.display());
                format!("ERR Rewriting config file: {error}")
            },
        )?;
        tracing::info!("CONFIG REWRITE wrote {}", path.display());
        Ok(())
    }

    fn acl(&self) -> Acl {
        self.shared.acl.clone()
    }

    fn pipeline_sender(&self) -> Option<cache::outgoing::PipelineSender> {
        let live = self.clone();
        Some(Box::new(|pipeline| outgoing::start(live, pipeline)))
    }

    fn read_acl_file(&self) -> Result<Users, String> {
        let settings = self.settings().clone();
        let path = settings.aclfile.as_ref().ok_or(NO_ACL_FILE)?;
        let users = users::read_acl_file(path, &settings, &text_file::read_file).map_err(|error| {
            tracing::warn!("ACL LOAD failed: {error}");
            format!(
                "ERR {error}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
            )
        })?;
        users::password_warning(&users, &settings).inspect(|warning| tracing::warn!("ACL LOAD: {warning}"));
        let opens = !users.clone().with_default(settings.requirepass.expose()).requires_auth();
        if opens && self.shared.acl.users().requires_auth() {
            tracing::warn!(
                "ACL LOAD lets clients in without a password; add \"user default off\" to {}",
                path.display()
            );
        }
        Ok(users)
    }

    fn write_acl_file(&self) -> Result<(), String> {
        let _changing = self.begin_change();
        let Settings { aclfile, requirepass, .. } = self.settings().clone();
        let path = aclfile.ok_or(NO_ACL_FILE)?;
        // The password from `requirepass-file` is left out, so that the default user keeps following that file.
        let users = self.shared.acl.users();
        let lines = if requirepass.is_from_file() {
            users.following(requirepass.accepted()).lines_beside(None)
        } else {
            // Without the hash, the file would admit everyone once `requirepass` is gone, or when Redis reads it.
            if requirepass.expose().is_some_and(|password| users.accepts_default(password)) {
                tracing::warn!(
                    "ACL SAVE stores the password of requirepass, which then overrides that setting at startup; \
                     to change it, use CONFIG SET and ACL SAVE"
                );
            }
            users.lines()
        };
        let text: String = lines.into_iter().map(|line| line + "\n").collect();
        std::fs::canonicalize(&path).and_then(|path| rewrite::replace(&path, text.as_bytes())).map_err(|error| {
            tracing::warn!("ACL SAVE cannot write {}: {error}", path.display());
            "ERR There was an error trying to save the ACLs. Please check the server logs for more information"
                .to_owned()
        })
    }
}

/// The settings that a CONFIG SET changes.
struct Found<'a> {
    own: Vec<(&'static Setting, &'a str)>,
    /// Settings that exist only in Redis, with their values already validated and formatted.
    redis_only: Vec<(&'static str, String)>,
}

impl LiveSettings {
    /// Looks up the settings of `pairs`, and rejects duplicates and immutable ones.
    fn find<'a>(&self, pairs: &[(&str, &'a str)]) -> Result<Found<'a>, String> {
        let state = self.state();
        let mut found = Found { own: Vec::with_capacity(pairs.len()), redis_only: Vec::new() };
        for &(name, text) in pairs {
            let Some(setting) = Setting::find(name) else {
                let setting = redis_only::find(name)
                    .ok_or_else(|| format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))?;
                if found.redis_only.iter().any(|(other, _)| *other == setting.name) {
                    return Err(set_failed(name, "duplicate parameter"));
                }
                let now = state.get(name).unwrap_or_default();
                let text = setting.set(text, &now).map_err(|InvalidValue { reason, .. }| set_failed(name, &reason))?;
                found.redis_only.push((setting.name, text));
                continue;
            };
            match setting.change {
                // Setting the current value is allowed, so a tool can write back everything that it read.
                Change::AtStart | Change::Protected if state.has(setting, text) => {}
                Change::Protected => return Err(set_failed(name, "can't set protected config")),
                Change::AtStart => return Err(set_failed(name, "can't set immutable config")),
                Change::AnyTime if found.own.iter().any(|(other, _)| other.name == setting.name) => {
                    return Err(set_failed(name, "duplicate parameter"));
                }
                Change::AnyTime => found.own.push((setting, text)),
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileText, Secret};

    const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

    fn live() -> LiveSettings {
        let requested = Settings::default();
        let mut settings = requested.clone();
        settings.resolve(&HOST).unwrap();
        LiveSettings::new(Loaded { settings, requested, ..Loaded::default() }, HOST)
    }

    #[test]
    fn the_default_script_memory_fits_the_host_and_an_explicit_one_is_checked() {
        let warning = |host_mib: u64, maxmemory: &str, scripts: &str| {
            let host = HostLimits { memory_bytes: host_mib << 20, ..HOST };
            let mut live = LiveSettings::new(Loaded::default(), host);
            live.set(&[("maxmemory", maxmemory), ("script-memory-limit", scripts)]).unwrap();
            let warning = live.settings().memory_warning(&host);
            warning.map(|text| text.split(", but").next().unwrap().to_owned())
        };
        for host_mib in [64, 256, 1024, 65_536] {
            assert_eq!([warning(host_mib, "0", "0"), warning(host_mib, "75%", "6%")], [None, None], "{host_mib}");
        }
        let expected = "the server may need 1.1 GiB (maxmemory 768.0 MiB, scripts 336.0 MiB, socket buffers 24.0 MiB)";
        assert_eq!(warning(1024, "75%", "128mb").as_deref(), Some(expected));
    }

    #[test]
    fn mutable_settings_round_trip_and_immutable_ones_are_rejected() {
        for setting in Settings::TABLE {
            let mut live = live();
            let (before, example) = (live.get(setting.name).unwrap(), (setting.example)());
            match setting.change {
                // These settings have a single value.
                Change::AtStart if before == example => {}
                Change::AtStart | Change::Protected => {
                    let kind = if setting.change == Change::AtStart { "immutable" } else { "protected" };
                    let expected = set_failed(setting.name, &format!("can't set {kind} config"));
                    assert_eq!(live.set(&[(setting.name, &example)]), Err(expected));
                    assert_eq!((live.get(setting.name).unwrap(), live.revision()), (before, 0));
                }
                // The largest `maxclients` is more than this host allows; it has its own test.
                Change::AnyTime if setting.name == "maxclients" => {}
                // These need other settings, or files.
                Change::AnyTime if setting.name.starts_with("tls-client") || setting.name == "tls-replication" => {}
                Change::AnyTime => {
                    live.set(&[(setting.name, &example)]).unwrap_or_else(|e| panic!("{e}"));
                    let shown = live.get(setting.name).unwrap();
                    live.set(&[(setting.name, &shown)]).unwrap_or_else(|e| panic!("{e}"));
                    assert_eq!((live.get(setting.name).unwrap(), live.revision()), (shown, 2));
                }
            }
        }
    }

    /// The input is the output of CONFIG GET * on Redis 7.0.15.
    #[test]
    fn redis_config_dump_can_be_written_back() {
        let mut refused = Vec::new();
        for line in include_str!("../../tests/redis-7.0.config").lines() {
            let (name, value) = line.split_once(' ').unwrap_or((line, ""));
            let mut live = live();
            assert!(live.names().contains(&name) && live.get(name).is_some(), "{name}");
            match live.set(&[(name, value)]) {
                Ok(()) if name == "client-output-buffer-limit" => {}
                Ok(()) => assert_eq!(live.get(name).as_deref(), Some(value), "{name}"),
                Err(error) => refused.push((name, error)),
            }
        }
        assert_eq!(refused, [("bind", set_failed("bind", "can't set immutable config"))]);
    }

    #[test]
    fn redis_only_settings_are_validated_and_stored() {
        let mut live = live();
        live.set(&[("Repl-Backlog-Size", "10mb"), ("timeout", "5"), ("slave-priority", "7")]).unwrap();
        let shown = ["repl-backlog-size", "timeout", "replica-priority"].map(|name| live.get(name).unwrap());
        assert_eq!(shown, ["10485760", "5", "7"]);
        let mut check = |name: &str, value: &str, reason: &str| {
            let pairs = [("timeout", "6"), ("hz", "20"), ("repl-timeout", "9"), (name, value)];
            assert_eq!(live.set(&pairs), Err(set_failed(name, reason)), "{name} {value}");
            let shown = ["timeout", "hz", "repl-timeout"].map(|name| live.get(name).unwrap());
            assert_eq!(shown, ["5", "10", "60"], "{name} {value}");
        };
        check("repl-backlog-size", "0", "argument must be between 1 and 1099511627776 inclusive");
        check("appendfsync", "never", "argument(s) must be one of the following: everysec, always, no");
        check("oom-score-adj-values", "0 200", "wrong number of arguments");
        check("replica-priority", "high", "argument couldn't be parsed into an integer");
        check("ignore-warnings", &"a".repeat(5000), "argument must be at most 4095 bytes long");
        check("aclfile", "/etc/users.acl", "can't set immutable config");
        check("dir", "/tmp", "can't set protected config");
        check("shutdown-on-sigterm", "save", "argument(s) must be one of the following: default, nosave, now, force");
        check("tls-replication", "yes", "also requires tls-ca-cert-file");
        check("tls-client-cert-file", "/etc/cert", "also requires tls-client-key-file");
        let twice = live.set(&[("slave-priority", "1"), ("replica-priority", "2")]);
        assert_eq!(twice, Err(set_failed("replica-priority", "duplicate parameter")));
    }

    #[test]
    fn immutable_settings_accept_only_their_current_value() {
        let mut live = live();
        let same = [("tls-cluster", "NO"), ("tls-cert-file", ""), ("tls-key-file", ""), ("tls-ca-cert-file", "")];
        assert_eq!(live.set(&same), Ok(()));
        for (name, text) in [("tls-cluster", "yes"), ("tls-cluster", "maybe"), ("tls-port", "6380")] {
            assert_eq!(live.set(&[(name, text)]), Err(set_failed(name, "can't set immutable config")));
        }
    }

    #[test]
    fn errors_match_redis() {
        let check = |pairs: &[(&str, &str)], expected: &str| {
            let mut live = live();
            let before = live.settings().clone();
            assert_eq!(live.set(pairs), Err(expected.to_string()));
            assert_eq!((&*live.settings(), live.revision()), (&before, 0), "{pairs:?} changed something");
        };
        check(&[("foo", "bar")], "ERR Unknown option or number of arguments for CONFIG SET - 'foo'");
        check(&[("timeout", "1"), ("foo", "bar")], "ERR Unknown option or number of arguments for CONFIG SET - 'foo'");
        check(&[("maxmemory", "abc")], &set_failed("maxmemory", "argument must be a memory value"));
        check(&[("maxmemory", "")], &set_failed("maxmemory", "argument must be a memory value"));
        check(&[("port", "1")], &set_failed("port", "can't set immutable config"));
        check(&[("timeout", "1"), ("timeout", "2")], &set_failed("timeout", "duplicate parameter"));
        check(&[("timeout", "1"), ("databases", "2")], &set_failed("databases", "can't set immutable config"));
        check(&[("timeout", "-1")], &set_failed("timeout", "argument must be between 0 and 2147483647 inclusive"));
        check(&[("timeout", "1kb")], &set_failed("timeout", "argument couldn't be parsed into an integer"));
        check(&[("protected-mode", "maybe")], &set_failed("protected-mode", "argument must be 'yes' or 'no'"));
        let bulk = "argument must be between 1048576 and 1073741824 inclusive";
        check(&[("proto-max-bulk-len", "1000")], &set_failed("proto-max-bulk-len", bulk));
        let clients = "The operating system is not able to handle the specified number of clients, try with 19987";
        check(&[("maxclients", "19994")], &set_failed("maxclients", clients));
    }

    #[test]
    fn all_pairs_take_effect_together_or_none_does() {
        let mut live = live();
        live.set(&[("Timeout", "5"), ("maxclients", "19987")]).unwrap();
        assert_eq!((live.get("TIMEOUT").as_deref(), live.get("maxclients").as_deref()), (Some("5"), Some("19987")));
        assert!(live.set(&[("timeout", "6"), ("maxmemory", "1pb")]).is_err());
        assert_eq!((live.get("timeout").as_deref(), live.revision()), (Some("5"), 1));
    }

    #[test]
    fn clones_see_the_change() {
        let mut live = live();
        let other = live.clone();
        live.set(&[("spin-us", "0")]).unwrap();
        assert_eq!((other.settings().spin_us, other.revision()), (0, 1));
    }

    #[test]
    fn maxmemory_0_resolves_to_half_of_the_host() {
        let mut live = live();
        live.set(&[("maxmemory", "64mb")]).unwrap();
        assert_eq!(live.get("maxmemory").as_deref(), Some("67108864"));
        live.set(&[("maxmemory", "0")]).unwrap();
        assert_eq!(live.settings().maxmemory, 4 << 30);
        // CONFIG GET returns the requested value, while the cache gets the effective one.
        assert_eq!(live.get("maxmemory").as_deref(), Some("0"));
        assert_eq!(live.cache_settings().maxmemory, 4 << 30);
    }

    #[test]
    fn unchanged_immutable_settings_do_not_block_others() {
        let mut live = live();
        live.set(&[("port", "6379"), ("timeout", "7"), ("daemonize", "no")]).unwrap();
        assert_eq!(live.get("timeout").as_deref(), Some("7"));
    }

    #[test]
    fn password_file_stays_the_source_until_the_password_changes() {
        let requirepass = Secret::from_file("pass".to_owned());
        let requirepass_file = Some("/etc/secret".into());
        let requested = Settings { requirepass, requirepass_file, ..Settings::default() };
        let loaded = Loaded { settings: requested.clone(), requested, ..Loaded::default() };
        let mut live = LiveSettings::new(loaded, HOST);
        live.set(&[("requirepass", "pass"), ("requirepass-file", "/etc/secret")]).unwrap();
        assert!(live.settings().requirepass.is_from_file());
        assert_eq!(live.get("requirepass"), None);
        live.set(&[("requirepass", "other")]).unwrap();
        assert!(!live.settings().requirepass.is_from_file());
        assert_eq!(live.get("requirepass-file").as_deref(), Some(""));
    }

    /// A `maxclients` that was lowered at startup must not make CONFIG SET of other settings fail.
    #[test]
    fn lowered_maxclients_does_not_block_other_changes() {
        let host = HostLimits { clients_max: 907, ..HOST };
        let requested = Settings::default();
        let mut settings = requested.clone();
        settings.resolve(&host).unwrap();
        settings.fit_clients(&host).unwrap().unwrap();
        let mut live = LiveSettings::new(Loaded { settings, requested, ..Loaded::default() }, host);
        live.set(&[("timeout", "5")]).unwrap();
        assert_eq!(live.get("maxclients").as_deref(), Some("894"));
        live.set(&[("maxclients", "894")]).unwrap();
        assert!(live.set(&[("maxclients", "895")]).unwrap_err().ends_with("try with 894"));
    }

    #[test]
    fn password_file_is_reread_and_errors_keep_the_old_password() {
        let requirepass = Secret::from_file("old".to_owned());
        let requested = Settings { requirepass, requirepass_file: Some("/secret".into()), ..Settings::default() };
        let live = LiveSettings::new(Loaded { settings: requested.clone(), requested, ..Loaded::default() }, HOST);
        let read = |text: &'static str| {
            let read_file = move |path: &std::path::Path| {
                assert_eq!(path, std::path::Path::new("/secret"));
                match text {
                    "" => Err(std::io::ErrorKind::PermissionDenied.into()),
                    _ => Ok(FileText { text: text.to_owned(), mode: 0o600 }),
                }
            };
            let read = live.reread_password(&read_file, &mut Vec::new()).map_err(|error| error.to_string());
            (read, live.settings().requirepass.expose().unwrap().to_owned(), live.revision())
        };
        assert_eq!(read("old\n"), (Ok(false), "old".into(), 0));
        assert_eq!(read("new\n"), (Ok(true), "new".into(), 1));
        for (text, reason) in [("", "cannot be read: permission denied"), ("\n", "is empty")] {
            let (outcome, password, revision) = read(text);
            let error = outcome.unwrap_err();
            assert!(error.starts_with("requirepass-file: /secret ") && error.contains(reason), "{error}");
            assert_eq!((password.as_str(), revision), ("new", 1));
        }
        // After CONFIG SET requirepass the file is ignored.
        live.clone().set(&[("requirepass", "own")]).unwrap();
        assert_eq!(read("new\n"), (Ok(false), "own".into(), 2));
    }

    #[test]
    fn a_server_without_a_file_has_nothing_to_rewrite() {
        assert_eq!(live().rewrite(), Err("ERR The server is running without a config file".to_owned()));
    }

    #[test]
    fn rewrite_persists_requested_values() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pinion.toml");
        std::fs::write(&path, "maxmemory = 0 # half\n").unwrap();
        let requested = Settings::default();
        let mut settings = requested.clone();
        settings.resolve(&HOST).unwrap();
        let mut live =
            LiveSettings::new(Loaded { settings, requested, file: Some(path.clone()), ..Loaded::default() }, HOST);
        live.set(&[("timeout", "9")]).unwrap();
        live.rewrite().unwrap();
        let expected = "maxmemory = 0 # half\n\n# Generated by CONFIG REWRITE\ntimeout = 9\n";
        assert_eq!(std::fs::read_to_string(&path).unwrap(), expected);
        std::fs::remove_file(&path).unwrap();
        let error = live.rewrite().unwrap_err();
        assert!(error.starts_with("ERR Rewriting config file: No such file"), "{error}");
    }

    #[test]
    fn an_unknown_name_has_no_value() {
        assert_eq!(live().get("foo"), None);
    }
}
