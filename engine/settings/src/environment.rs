//! Settings from environment variables: `PINION_MAXMEMORY`, or `PINION_MASTERAUTH_FILE` for the content of a file.
//!
//! `PINION_DEFAULT_BIND` and the like replace only the default, so a config file overrides them. The image uses these.
//!
//! Invariants
//! - Other programs set variables with our prefix too, so an unknown name is only a warning here. `access` refuses
//!   the ignored variables that would leave the server unprotected.
//! - An empty variable is ignored: templates produce them by accident, and one must not remove a password.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::file::Entry;
use super::table::Setting;
use super::text_file::{self, ReadFile};
use super::{InvalidValue, Settings, SettingsError};

const PREFIX: &str = "PINION_";
const DEFAULT_PREFIX: &str = "PINION_DEFAULT_";
/// Names the config file.
const CONFIG: &str = "PINION_CONFIG";
/// Stands for the empty value.
const EMPTY: &str = "\"\"";

/// What the settings depend on besides the command line and the content of files.
#[derive(Clone)]
pub struct Environment {
    /// The process's environment variables.
    pub variables: Vec<(OsString, OsString)>,
    /// The files that match an `include` pattern of a redis.conf.
    pub matching: fn(&str) -> Vec<PathBuf>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment { variables: Vec::new(), matching: |_| Vec::new() }
    }
}

impl std::fmt::Debug for Environment {
    /// Leaves out the variables, which may be passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Environment")
    }
}

impl Environment {
    /// The config file that a variable names.
    pub(super) fn config_file(&self) -> Option<PathBuf> {
        self.variables.iter().find(|(name, value)| name == CONFIG && !value.is_empty()).map(|(_, path)| path.into())
    }

    /// The settings that variables set. Appends a warning for each name that looks misspelt, or is another
    /// image's.
    pub(super) fn entries(
        &self,
        read_file: ReadFile<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Entry>, SettingsError> {
        for (name, _) in self.variables.iter().filter(|(name, value)| has_foreign_flags(name) && !value.is_empty()) {
            warnings.push(format!("{} is ignored; move its flags to the command line", name.display()));
        }
        self.entries_with(PREFIX, read_file, warnings)
    }

    /// Like `entries`, for the variables that replace defaults.
    pub(super) fn defaults(
        &self,
        read_file: ReadFile<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Entry>, SettingsError> {
        self.entries_with(DEFAULT_PREFIX, read_file, warnings)
    }

    fn entries_with(
        &self,
        prefix: &str,
        read_file: ReadFile<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Entry>, SettingsError> {
        let mut entries: Vec<Entry> = Vec::new();
        for (variable, value) in &self.variables {
            let Some(variable) = variable.to_str().filter(|name| *name != CONFIG) else { continue };
            let name = variable.strip_prefix(prefix).filter(|name| !name.starts_with("DEFAULT_"));
            let Some(name) = name.map(|name| name.replace('_', "-")) else { continue };
            // For a Service named pinion, Kubernetes sets PINION_PORT=tcp://10.0.0.1:6379 in every pod.
            if value.is_empty() || value.as_encoded_bytes().starts_with(b"tcp://") {
                continue;
            }
            let refuse = |reason: String, hint| SettingsError::new(variable, InvalidValue::new(reason, hint));
            let (setting, text) = match (Setting::find(&name), name.strip_suffix("-FILE").and_then(Setting::find)) {
                (Some(setting), _) => {
                    let text = value.to_str().ok_or_else(|| refuse("not valid UTF-8".into(), "correct the value"))?;
                    (setting, if text == EMPTY { String::new() } else { text.to_owned() })
                }
                (None, Some(setting)) => (setting, text_of_file(variable, Path::new(value), read_file)?),
                (None, None) => {
                    let nearest = match name.as_str() {
                        // The names that other servers' images use.
                        "PASSWORD" => Some("requirepass"),
                        "PASSWORD-FILE" => Some("requirepass-file"),
                        // Kubernetes sets these for every Service whose name begins with pinion.
                        _ if name.contains("SERVICE-") || name.contains("-TCP") => None,
                        _ => Setting::nearest(&name),
                    };
                    warnings.extend(nearest.map(|nearest| {
                        let nearest = variable_of(nearest).replacen(PREFIX, prefix, 1);
                        format!("{} is ignored; did you mean {nearest}?", variable.escape_debug())
                    }));
                    continue;
                }
            };
            if let Some(other) = entries.iter().find(|entry| entry.setting.name == setting.name) {
                return Err(refuse(format!("{} is also set", other.location), "remove one of the two"));
            }
            entries.push(Entry { setting, location: variable.to_owned(), text });
        }
        Ok(entries)
    }
}

/// True for the variables that give flags to the container images of Redis and Valkey.
fn has_foreign_flags(name: &OsString) -> bool {
    ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"].iter().any(|it| name == it)
}

/// The passwords that variables have set, which CONFIG REWRITE must not copy into the file.
#[derive(Clone, Default)]
pub struct EnvironmentSecrets(pub(super) Vec<EnvironmentSecret>);

#[derive(Clone)]
pub(super) struct EnvironmentSecret {
    pub setting: &'static Setting,
    pub text: String,
    /// The value in the config file.
    replaced: String,
    /// The variable and its value, if that is the path of a file.
    pub file: Option<(String, PathBuf)>,
}

impl EnvironmentSecrets {
    /// Finds the passwords among the `entries` of variables, which override `earlier`.
    pub(super) fn new<'e>(
        environment: &Environment,
        entries: impl Iterator<Item = &'e Entry>,
        earlier: &[Entry],
    ) -> EnvironmentSecrets {
        let secrets = entries.filter(|entry| entry.setting.is_secret()).map(|Entry { setting, location, text }| {
            let replaced = earlier.iter().rfind(|other| other.setting.name == setting.name);
            let variable = environment.variables.iter().find(|(name, _)| *name == **location);
            EnvironmentSecret {
                setting,
                text: text.clone(),
                replaced: replaced.map(|other| other.text.clone()).unwrap_or_default(),
                file: variable.filter(|_| location.ends_with("_FILE")).map(|(_, path)| (location.clone(), path.into())),
            }
        });
        EnvironmentSecrets(secrets.collect())
    }

    /// Puts back what each password has replaced, unless it has been changed since.
    pub(super) fn remove_from(&self, settings: &mut Settings) {
        for EnvironmentSecret { setting, text, replaced, .. } in &self.0 {
            if (setting.show)(settings) == *text {
                (setting.put)(settings, replaced).expect("the value was accepted at startup");
            }
        }
    }
}

impl std::fmt::Debug for EnvironmentSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EnvironmentSecrets")
    }
}

/// The name of a setting's variable.
pub(super) fn variable_of(name: &str) -> String {
    format!("{PREFIX}{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// The content of a file, without the line end that editors add.
pub(super) fn text_of_file(variable: &str, path: &Path, read_file: ReadFile<'_>) -> Result<String, SettingsError> {
    let content = text_file::content(path, "file", read_file)
        .map_err(|error| SettingsError::new(format!("{variable}: {}", path.display()), error.invalid))?;
    match content.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(SettingsError::new(variable, InvalidValue::new("the file is empty", "put the value into it"))),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::FileText;

    fn read(variables: &[(&str, &str)]) -> Result<(Vec<String>, Vec<String>), String> {
        let read_file = |path: &Path| match path.to_str() {
            Some("secret") => Ok(FileText { text: "\u{feff}two words\r\n".into(), mode: 0o600 }),
            Some("empty") => Ok(FileText { text: "\n".into(), mode: 0o600 }),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let mut warnings = Vec::new();
        let entries = Environment { variables, ..Environment::default() }.entries(&read_file, &mut warnings);
        let entries = entries.map_err(|error| error.to_string())?;
        Ok((entries.iter().map(|entry| format!("{}={}", entry.setting.name, entry.text)).collect(), warnings))
    }

    #[test]
    fn every_setting_has_a_variable() {
        for setting in Settings::TABLE {
            let (entries, _) = read(&[(&variable_of(setting.name), "x")]).unwrap();
            assert_eq!(entries, [format!("{}=x", setting.name)]);
        }
    }

    #[test]
    fn a_value_can_come_from_a_file_or_be_empty() {
        let variables =
            [("PINION_MASTERAUTH_FILE", "secret"), ("PINION_REQUIREPASS_FILE", "path"), ("PINION_SAVE", EMPTY)];
        assert_eq!(read(&variables).unwrap().0, ["masterauth=two words", "requirepass-file=path", "save="]);
    }

    #[test]
    fn variables_of_other_programs_and_empty_ones_are_ignored() {
        let variables = [
            ("PINION_PORT", "tcp://10.0.0.1:6379"),
            ("PINION_PORT_6379_TCP_PORT", "6379"),
            ("PINION_SERVICE_HOST", "10.0.0.1"),
            ("PINION_SERVICE_PORT", "6379"),
            ("PINION_REQUIREPASS", ""),
            ("MAXMEMORY", "1"),
        ];
        assert_eq!(read(&variables), Ok((vec![], vec![])));
    }

    #[test]
    fn mistakes_name_the_variable() {
        let (_, warnings) = read(&[("PINION_MAX_MEMORY", "1gb")]).unwrap();
        assert_eq!(warnings, ["PINION_MAX_MEMORY is ignored; did you mean PINION_MAXMEMORY?"]);
        let (_, warnings) = read(&[("PINION_PASSWORD", "a"), ("PINION_CLUSTER_SERVICE_PORT", "6379")]).unwrap();
        assert_eq!(warnings, ["PINION_PASSWORD is ignored; did you mean PINION_REQUIREPASS?"]);
        let (variables, mut warnings) = (vec![("PINION_DEFAULT_BINDD".into(), "::".into())], Vec::new());
        let environment = Environment { variables, ..Environment::default() };
        environment.defaults(&|_| Err(io::ErrorKind::NotFound.into()), &mut warnings).unwrap();
        assert_eq!(warnings, ["PINION_DEFAULT_BINDD is ignored; did you mean PINION_DEFAULT_BIND?"]);
        let error = |variables| read(variables).unwrap_err();
        let both = error(&[("PINION_MASTERAUTH", "a"), ("PINION_MASTERAUTH_FILE", "secret")]);
        assert_eq!(both, "PINION_MASTERAUTH_FILE: PINION_MASTERAUTH is also set; remove one of the two");
        assert!(error(&[("PINION_MASTERAUTH_FILE", "empty")]).contains("the file is empty"));
        assert!(error(&[("PINION_MASTERAUTH_FILE", "gone")]).starts_with("PINION_MASTERAUTH_FILE: gone: "));
    }
}
