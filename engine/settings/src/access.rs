//! Keeps a mistyped or unsupported security setting from starting a server that is more open than intended.
//!
//! Flags and TOML refuse every unknown name. A redis.conf and the environment may have names that mean nothing to
//! Pinion, so this module decides which of those must not be ignored.

use super::environment::{Environment, variable_of};
use super::redis_conf::Directive;
use super::table::{RENAME_COMMAND, Setting, distance};
use super::{InvalidValue, Settings, SettingsError, redis_only};

/// The settings that can make clients log in.
const LOGIN: [&str; 4] = ["requirepass", "requirepass-file", "aclfile", "user"];

/// The other settings that limit access, besides those of TLS.
const LIMITS: &[&str] = &[
    "port",
    "bind",
    "admin-bind",
    "metrics-bind",
    "memcached-port",
    "unixsocketperm",
    "protected-mode",
    RENAME_COMMAND,
    "acl-pubsub-default",
    "enable-debug-command",
    "masteruser",
    "masterauth",
    "cluster-password-file",
    "replica-read-only",
    "replica-serve-stale-data",
    "save-key-file",
    "l2-key-file",
    "hide-user-data-from-log",
];

/// An unknown directive with one of these in its name is taken for a security setting.
const SECURITY_WORDS: [&str; 8] = ["acl", "auth", "ldap", "pass", "protect", "rename", "require", "ssl"];

/// Parts of the file names of modules that only add commands. Any other module may check logins or filter commands.
const DATA_MODULES: [&str; 6] = ["bloom", "graph", "json", "lua", "search", "timeseries"];

/// True if the default of a setting can allow more than another value.
pub(super) fn is_limit(name: &str) -> bool {
    LOGIN.contains(&name) || LIMITS.contains(&name) || name.starts_with("tls-") && !name.starts_with("tls-session-")
}

/// Keeps the default memcached port from bypassing a restriction to Unix sockets or TLS. `given` names the settings
/// that the operator has set. Returns a warning if it has closed the port.
pub(super) fn close_default_memcached_port(settings: &mut Settings, given: &[&str]) -> Option<String> {
    let has_socket = settings.unixsocket.is_some() || settings.memcached_unixsocket.is_some();
    let is_restricted = settings.port == 0 && (has_socket || settings.has_tls_ports());
    (is_restricted && settings.memcached_port != 0 && !given.contains(&"memcached-port")).then(|| {
        let port = std::mem::take(&mut settings.memcached_port);
        format!("the memcached port is off because port is 0; set memcached-port to {port} to open it, or to 0")
    })
}

/// The setting that limits access and that an unknown lower-case name is almost certainly meant to be.
pub(super) fn mistyped_limit(name: &str) -> Option<&'static str> {
    let nearest = Settings::names().min_by_key(|known| distance(name, known)).filter(|known| is_typo(name, known))?;
    Setting::find(nearest).map(|setting| setting.name).filter(|name| is_limit(name))
}

/// What to do about a directive that Pinion lacks, if dropping it could widen access.
pub(super) fn remedy(Directive { name, args, .. }: &Directive) -> Option<&'static str> {
    let value = args.first().map_or("", String::as_str);
    let file_name = value.rsplit('/').next().unwrap_or_default();
    match name.as_str() {
        "unixsocketgroup" | "bind-source-addr" if value.is_empty() => None,
        "unixsocketgroup" => Some("give the socket's directory that group and the setgid bit, and remove the line"),
        "bind-source-addr" => Some("choose the source address with a route, and remove the line"),
        "socket-mark-id" if value != "0" => Some("match the port in the firewall's rules, and remove the line"),
        "loadmodule" if !DATA_MODULES.iter().any(|part| file_name.contains(part)) => {
            Some("replace any checks that the module makes with ACL rules, and remove the line")
        }
        _ if Setting::find(name).is_some() || redis_only::find(name).is_some() => None,
        _ if is_typo(name, "include")
            || name.starts_with("tls")
            || SECURITY_WORDS.iter().any(|word| name.contains(word)) =>
        {
            Some("correct its name, or remove the line")
        }
        _ => None,
    }
}

/// Refuses a variable that is ignored, but looks as if it should protect the server. `is_open` says that clients need
/// no password, and `given` has the settings that were set in any way.
pub(super) fn check_variables(environment: &Environment, is_open: bool, given: &[&str]) -> Result<(), SettingsError> {
    for (variable, value) in &environment.variables {
        let (variable, value) = (variable.to_string_lossy(), value.to_string_lossy());
        let Some(meant) = meant_by(&variable, &value) else { continue };
        let state = if value.is_empty() { "it is empty" } else { "the server does not read it" };
        let reason = match LOGIN.contains(&meant) {
            true if is_open => format!("{state}, so clients would need no password"),
            false if !given.contains(&meant) => format!("{state}, so {meant} would have its default"),
            true | false => continue,
        };
        let hint = format!("give {} a value, or unset {variable}", variable_of(meant));
        return Err(SettingsError::new(variable, InvalidValue::new(reason, hint)));
    }
    Ok(())
}

/// The setting that limits access and that a variable seems meant to set, but does not.
fn meant_by(variable: &str, value: &str) -> Option<&'static str> {
    let name = variable.to_ascii_lowercase().replace('_', "-");
    let (program, name) =
        name.split_once('-').filter(|(program, _)| ["pinion", "redis", "valkey"].contains(program))?;
    let name = name.strip_prefix("default-").unwrap_or(name);
    let stem = name.strip_suffix("-file").unwrap_or(name);
    if let Some(setting) = Setting::find(name).or(Setting::find(stem)).filter(|_| variable.starts_with("PINION_")) {
        return (value.is_empty() && LOGIN.contains(&setting.name)).then_some(setting.name);
    }
    match stem {
        // Kubernetes sets variables with such addresses for each Service.
        _ if value.is_empty() || value.starts_with("tcp://") => None,
        "pass" | "passwd" | "password" | "auth" | "requirepass" | "requirepassword" | "require-password" => {
            Some(if stem == name { "requirepass" } else { "requirepass-file" })
        }
        // The container images of Redis and Valkey read these.
        "acl" | "aclfile" => Some("aclfile"),
        "args" | "extra-flags" => {
            let named = LOGIN.into_iter().chain([RENAME_COMMAND]).find(|it| value.contains(&format!("--{it}")));
            named.or((value.contains("--include") || value.contains(".conf")).then_some("requirepass"))
        }
        "disable-commands" => Some(RENAME_COMMAND),
        _ if program != "pinion" => None,
        "users" => Some("user"),
        _ if is_typo(stem, "password") => Some("requirepass"),
        _ => mistyped_limit(name),
    }
}

/// Stricter than `Setting::nearest`, which only suggests. Short names such as `bin` and `host` may mean anything.
fn is_typo(name: &str, known: &str) -> bool {
    name.len() >= 5 && distance(name, known) <= if known.len() > 6 { 2 } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(assignment: &str, is_open: bool) -> Option<String> {
        let (name, value) = assignment.split_once('=').unwrap();
        let environment = Environment { variables: vec![(name.into(), value.into())], ..Environment::default() };
        check_variables(&environment, is_open, &["tls-port"]).err().map(|error| error.to_string())
    }

    #[test]
    fn an_ignored_password_does_not_start_an_open_server() {
        for assignment in [
            "PINION_REQUIREPASS=",
            "PINION_REQUIREPASS_FILE=",
            "PINION_REQUIRE_PASS=hush",
            "PINION_PASSWORD=hush",
            "pinion_requirepass=hush",
            "PINION_ACL_FILE=hush",
            "REDIS_PASSWORD=hush",
            "VALKEY_PASSWORD_FILE=hush",
            "REDIS_ARGS=--requirepass hush",
        ] {
            let error = refusal(assignment, true).expect(assignment);
            assert!(error.contains("would need no password") && !error.contains("hush"), "{error}");
            assert_eq!(refusal(assignment, false), None);
        }
    }

    #[test]
    fn only_variables_that_look_like_missing_limits_are_refused() {
        for assignment in ["PINION_TLS_CLUSTR=yes", "PINION_RENAME_COMMANDS=x", "REDIS_DISABLE_COMMANDS=KEYS"] {
            assert!(refusal(assignment, false).is_some(), "{assignment}");
        }
        for assignment in [
            "PINION_TLS_PROT=1",
            "PINION_REQUIREPASS=\"\"",
            "PINION_BIN=x",
            "PINION_HOST=x",
            "PINION_DB_PASSWORD=x",
            "PINION_MAX_MEMORY=1",
            "PINION_TLS2_PORT=tcp://x",
            "PINION_BIND=",
            "REDIS_PASSWORD=",
            "REDISCLI_AUTH=x",
        ] {
            assert_eq!(refusal(assignment, true), None);
        }
        assert!(LOGIN.iter().chain(LIMITS).all(|name| Setting::find(name).is_some_and(|it| it.name == *name)));
    }
}
