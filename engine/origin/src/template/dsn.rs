//! The sources of a template's connection strings, and which server is used for what.

use super::PostgresTemplate;
use crate::postgres::{Config, Target};
use std::path::PathBuf;
use std::{env, fmt, fs};

#[derive(Clone, PartialEq)]
pub(crate) enum Dsn {
    Text(String),
    Env(String),
    File(String),
}

impl Dsn {
    /// Reads and parses the connection string of the setting `key`.
    pub fn resolve(&self, key: &str) -> Result<Config, String> {
        let text = match self {
            Dsn::Text(text) => text.clone(),
            Dsn::Env(name) => {
                env::var(name).map_err(|_| format!("the variable that `{key}-env` names is not set; set it"))?
            }
            Dsn::File(path) => fs::read_to_string(path)
                .map_err(|error| format!("`{key}-file` cannot be read: {error}; check its path and permissions"))?,
        };
        if matches!(self, Dsn::File(_)) && text.trim().is_empty() {
            return Err(format!("`{key}-file` is empty; write the connection string into it"));
        }
        Config::parse(text.trim_start_matches('\u{feff}'))
            .map_err(|what| what.replacen("the dsn", &format!("the {key}"), 1))
    }
}

impl fmt::Debug for Dsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// The resolved connection strings of a template.
#[derive(Clone, PartialEq)]
pub(crate) struct Servers {
    /// For reads and writes. It may lead through a pooler.
    pub queries: Config,
    /// For replication and LISTEN.
    pub direct: Config,
    /// For reads, while it has replayed their keys' changes.
    pub standby: Option<Config>,
}

impl Servers {
    /// The files that these were read from, and those that they name.
    pub fn files(&self, template: &PostgresTemplate) -> Vec<PathBuf> {
        let dsns = [&template.dsn].into_iter().chain(&template.direct_dsn).chain(&template.standby_dsn);
        let read = dsns.filter_map(|dsn| if let Dsn::File(path) = dsn { Some(path.into()) } else { None });
        read.chain([&self.queries, &self.direct].into_iter().chain(&self.standby).flat_map(Config::files)).collect()
    }

    /// Reads the variables and files that the template names.
    pub fn of(template: &PostgresTemplate) -> Result<Servers, String> {
        let given = template.dsn.resolve("dsn")?;
        let direct = template.direct_dsn.as_ref().map(|dsn| dsn.resolve("direct-dsn")).transpose()?;
        let standby = template.standby_dsn.as_ref().map(|dsn| dsn.resolve("standby-dsn")).transpose()?;
        [Some(&given), direct.as_ref(), standby.as_ref()].into_iter().flatten().try_for_each(Config::check_files)?;
        let wants_standby = matches!(given.target, Target::Standby | Target::PreferStandby | Target::ReadOnly);
        let needs_primary = template.write.is_some() || template.invalidate.is_some();
        Ok(Servers {
            queries: if needs_primary { given.for_primary() } else { given.clone() },
            direct: direct.as_ref().unwrap_or(&given).for_primary(),
            standby: standby.or((wants_standby && template.published().is_some()).then_some(given)),
        })
    }
}
