//! The settings of an edge: a template whose keys are those of another cache.

use super::Common;
use super::file::{Defaults, common};
use super::table::{HOUR_MS, ParseError, Table, text};
use client::{Address, Url};
use std::ops::Deref;
use std::path::PathBuf;
use tls::KeyPairFiles;

const KEYS: &str = "url, seeds, password-file, write, max-lag-ms";
const TLS_KEYS: &str = "ca-file, cert-file, key-file, server-name";

/// A template whose values come from another Pinion or from Redis, the *home*.
#[derive(Clone, Debug, PartialEq)]
pub struct HomeTemplate {
    common: Common,
    /// SET and DEL are passed on.
    pub is_written: bool,
    /// How stale a value may be.
    pub lag_ms_max: u64,
    pub(crate) url: Url,
    /// The address in the URL, and other nodes to ask.
    pub(crate) seeds: Vec<Address>,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) identity: Option<KeyPairFiles>,
    pub(crate) server_name: Option<String>,
}

impl Deref for HomeTemplate {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

pub(super) fn parse(table: &Table) -> Result<HomeTemplate, ParseError> {
    let malformed = || table.error_at("url", format!("`url` is malformed; write {}", Url::FORM));
    let url = Url::parse(&table.required("url")?).ok_or_else(malformed)?;
    if let Some(key) = TLS_KEYS.split(", ").find(|key| !url.is_tls && table.get(key).is_some()) {
        return Err(table.error_at(key, format!("`{key}` needs TLS; begin `url` with rediss://")));
    }
    let defaults = Defaults { ttl_s: 86_400.0, pool: 1024, timeout_ms: 2000, slow_ms: 1000, warm_rate: 1 };
    let common = common(table, &format!("{KEYS}, {TLS_KEYS}"), &defaults)?;
    let no_citext = || table.error_at("key", "keys are case-sensitive; write text in place of citext");
    let path = |key| table.text(key).map(|text| text.map(PathBuf::from));
    let identity = match (path("cert-file")?, path("key-file")?) {
        (Some(certificate), Some(key)) => Some(KeyPairFiles { certificate, key, passphrase: None }),
        (None, None) => None,
        _ => return Err(table.error_at("cert-file", "`cert-file` and `key-file` belong together; set both")),
    };
    Ok(HomeTemplate {
        common: Common { key: common.key.clone().for_objects().ok_or_else(no_citext)?, ..common },
        is_written: table.flag("write", false)?,
        lag_ms_max: table.integer("max-lag-ms", 1000, 10..=HOUR_MS)?,
        seeds: [vec![url.address.clone()], seeds(table)?].concat(),
        url,
        password_file: path("password-file")?,
        ca_file: path("ca-file")?,
        identity,
        server_name: table.text("server-name")?,
    })
}

fn seeds(table: &Table) -> Result<Vec<Address>, ParseError> {
    let Some(value) = table.get("seeds") else { return Ok(Vec::new()) };
    let seeds = value.as_array().and_then(|it| it.iter().map(|seed| Address::parse(&text(seed.get_ref())?)).collect());
    seeds.ok_or_else(|| table.error_at("seeds", "`seeds` is malformed; list strings such as \"10.0.0.2:6379\""))
}

#[cfg(test)]
mod tests {
    use crate::templates;

    #[test]
    fn neither_an_error_nor_the_template_shows_the_password() {
        let base = "[[origin]]\nname = 'e'\nurl = 'redis://app:hunter2@home'\nkey = 'e:{id:text}'\n";
        assert!(!format!("{:?}", templates("f", base).unwrap()).contains("hunter2"));
        for (content, expected) in [
            (base.replace("@home", "@home:x"), "f:3: `url` is malformed"),
            (format!("{base}ca-file = 'ca.pem'"), "f:5: `ca-file` needs TLS"),
            (format!("{}cert-file = 'a.pem'", base.replace("redis:", "rediss:")), "f:5: `cert-file` and"),
            (format!("{base}seeds = ['redis://:hunter2@b']"), "f:5: `seeds` is malformed"),
            (format!("{base}max-lag-ms = 0"), "f:5: `max-lag-ms` is invalid"),
            (format!("{base}warm = 10"), "f:5: `warm` is unknown"),
        ] {
            let error = templates("f", &content).unwrap_err();
            assert!(error.starts_with(expected) && error.contains("; ") && !error.contains("hunter2"), "{error}");
        }
    }
}
