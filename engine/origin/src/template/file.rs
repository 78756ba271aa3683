//! The `[[origin]]` tables of the settings file.
//!
//! Invariants
//! - An error never quotes a value, since a DSN may have been put under the wrong key.

use super::table::{HOUR_MS, ParseError, Table, is_name, text};
use super::{Common, Dsn, Format, Invalidate, Pattern, PostgresTemplate, Template, home, invalidate, objects};
use crate::postgres::one_line;
use std::time::Duration;
use toml::de::DeTable;

const COMMON_KEYS: &str = "ttl-s, jitter, beta, stale-while-revalidate-s, stale-if-error-s, negative-ttl-s, tags, \
                           pool, timeout-ms, max-waiting, slow-ms";
const POSTGRES_KEYS: &str = "dsn, dsn-env, dsn-file, direct-dsn, direct-dsn-env, direct-dsn-file, standby-dsn, \
                             standby-dsn-env, standby-dsn-file, read, type, version, write, invalidate, refetch, \
                             warm, warm-rate";
const TAGS_MAX: usize = 8;

/// The templates in a settings file; its other keys are ignored. Reads neither files nor the environment.
///
/// The error is one line: `file:line: problem; fix`.
pub fn templates(file_name: &str, content: &str) -> Result<Vec<Template>, String> {
    parse(content).map_err(|ParseError { offset, what }| {
        let line = 1 + content.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("{file_name}:{line}: {}", one_line(&what))
    })
}

fn parse(content: &str) -> Result<Vec<Template>, ParseError> {
    let document = DeTable::parse(content).map_err(|error| ParseError {
        offset: error.span().map_or(0, |span| span.start),
        what: format!("{}; fix the TOML", error.message()),
    })?;
    let root = Table { entries: document.get_ref(), offset: 0 };
    let Some(origin) = root.get("origin") else { return Ok(Vec::new()) };
    let no_tables = || root.error_at("origin", "`origin` is not a list of tables; begin each with [[origin]]");
    let mut templates: Vec<Template> = Vec::new();
    for entry in origin.as_array().ok_or_else(no_tables)?.iter() {
        let table = Table::new(entry).ok_or_else(no_tables)?;
        let new = template(&table)?;
        if templates.iter().any(|old| old.name == new.name) {
            return Err(table.error_at("name", "another origin has this name; rename one"));
        }
        if let Some(old) = templates.iter().find(|old| old.key.overlaps(&new.key)) {
            return Err(table.error_at("key", format!("a key may also match origin {}; change a prefix", old.name)));
        }
        if let Some(old) = templates.iter().find(|old| objects::are_rivals(old, &new)) {
            let what = format!("origin {} may use the same objects; give each its own prefix in `url`", old.name);
            return Err(table.error_at("url", what));
        }
        templates.push(new);
    }
    Ok(templates)
}

fn template(table: &Table) -> Result<Template, ParseError> {
    Ok(match table.get("url") {
        Some(url) if url.as_str().is_some_and(|url| url.starts_with("redis")) => {
            Template::Home(Box::new(home::parse(table)?))
        }
        Some(_) => Template::Bucket(Box::new(objects::parse(table)?)),
        None => Template::Postgres(Box::new(postgres(table)?)),
    })
}

/// The defaults in which the kinds of templates differ.
pub(super) struct Defaults {
    pub ttl_s: f64,
    pub pool: u64,
    pub timeout_ms: u64,
    pub slow_ms: u64,
    pub warm_rate: u64,
}

/// Reads the common settings, and refuses any other that is not among `own_keys`.
pub(super) fn common(table: &Table, own_keys: &str, defaults: &Defaults) -> Result<Common, ParseError> {
    table.allow_only(&format!("name, key, {own_keys}, {COMMON_KEYS}"))?;
    let name = table.required("name")?;
    if !is_name(&name, b"_-") {
        return Err(table.error_at("name", "`name` is malformed; use at most 63 of a-z, 0-9, _ and -"));
    }
    Ok(Common {
        name,
        key: Pattern::parse(&table.required("key")?).map_err(|what| table.error_at("key", what))?,
        warm_keys_per_s: table.integer("warm-rate", defaults.warm_rate, 1..=1_000_000)?,
        ttl_ms: table.seconds_as_ms("ttl-s", defaults.ttl_s, 0.001)?,
        jitter: table.number("jitter", 0.1, 0.0..=1.0)?,
        beta: table.number("beta", 1.0, 0.0..=1000.0)?,
        stale_while_revalidate_ms: table.seconds_as_ms("stale-while-revalidate-s", 0.0, 0.0)?,
        stale_if_error_ms: table.seconds_as_ms("stale-if-error-s", 0.0, 0.0)?,
        negative_ttl_ms: table.seconds_as_ms("negative-ttl-s", 5.0, 0.0)?,
        tags: tags(table)?,
        connections_max: table.integer("pool", defaults.pool, 1..=1024)? as usize,
        timeout: Duration::from_millis(table.integer("timeout-ms", defaults.timeout_ms, 1..=HOUR_MS)?),
        waiting_max: table.integer("max-waiting", 100_000, 1..=10_000_000)? as usize,
        slow: Duration::from_millis(table.integer("slow-ms", defaults.slow_ms, 0..=HOUR_MS)?),
    })
}

fn postgres(table: &Table) -> Result<PostgresTemplate, ParseError> {
    let defaults = Defaults { ttl_s: 300.0, pool: 4, timeout_ms: 1000, slow_ms: 100, warm_rate: 1000 };
    let common = common(table, POSTGRES_KEYS, &defaults)?;
    let format = format(table)?;
    let (invalidate, lag_ms_max) = invalidate::parse(table, &common.key)?.unzip();
    let standby_dsn = dsn(table, "standby-dsn")?;
    if standby_dsn.is_some() && !matches!(invalidate, Some(Invalidate::Replication(_))) {
        let what = "only a publication tells when a standby is current; add one to `invalidate`, or remove the standby";
        return Err(table.error_at("standby-dsn", what));
    }
    let no_dsn = || table.error_at("dsn", "`dsn` is missing; add it, dsn-env or dsn-file, or for a bucket `url`");
    Ok(PostgresTemplate {
        common,
        dsn: dsn(table, "dsn")?.ok_or_else(no_dsn)?,
        direct_dsn: dsn(table, "direct-dsn")?,
        standby_dsn,
        read: table.sql("read")?.map_or_else(|| table.required("read"), Ok)?,
        format,
        refetches: table.flag("refetch", true)?,
        warm: table.sql("warm")?,
        version: table.text("version")?,
        write: table.text("write")?,
        invalidate,
        lag_ms_max,
    })
}

fn format(table: &Table) -> Result<Format, ParseError> {
    let name = table.text("type")?.unwrap_or_else(|| "string".into());
    let mut formats = [Format::String, Format::Hash, Format::Json, Format::JsonArray].into_iter();
    match formats.find(|format| format.name() == name) {
        None => Err(table.error_at("type", "`type` is unknown; write string, hash, json or json-array")),
        Some(Format::Hash) if table.get("write").is_some() => {
            Err(table.error_at("write", "only strings are written through; remove `write` or `type`"))
        }
        Some(Format::JsonArray) if table.get("version").is_some() => {
            Err(table.error_at("version", "a list of rows has no version; remove `version`"))
        }
        Some(format) => Ok(format),
    }
}

/// The connection string that is set by `key`, `key-env` or `key-file`.
fn dsn(table: &Table, key: &'static str) -> Result<Option<Dsn>, ParseError> {
    match (table.text(key)?, table.text(&format!("{key}-env"))?, table.text(&format!("{key}-file"))?) {
        (Some(text), None, None) => {
            let dsn = Dsn::Text(text);
            dsn.resolve(key).map(|_| Some(dsn)).map_err(|what| table.error_at(key, what))
        }
        (None, Some(name), None) => Ok(Some(Dsn::Env(name))),
        (None, None, path) => Ok(path.map(Dsn::File)),
        _ => {
            Err(table.error_at(key, format!("an origin has one database; set one of {key}, {key}-env and {key}-file")))
        }
    }
}

fn tags(table: &Table) -> Result<Vec<String>, ParseError> {
    let Some(value) = table.get("tags") else { return Ok(Vec::new()) };
    let list = value.as_array().filter(|list| list.len() <= TAGS_MAX);
    list.and_then(|list| list.iter().map(|tag| text(tag.get_ref())).collect()).ok_or_else(|| {
        table.error_at("tags", format!("`tags` is malformed; list at most {TAGS_MAX} non-empty strings"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = "[[origin]]\nname = 'p'\ndsn = 'host=db dbname=shop password=secret'\nkey = 'p:{id:i64}'\n\
                        read = 'SELECT 1'\n";

    #[test]
    fn defaults_and_fractions_are_read_and_other_keys_ignored() {
        assert_eq!(templates("f", "port = 1"), Ok(Vec::new()));
        let content = format!("port = 1\n{BASE}stale-if-error-s = 0.25\ninvalidate = {{ channel = 'c' }}");
        let Template::Postgres(found) = templates("f", &content).unwrap().remove(0) else { panic!() };
        assert_eq!((found.ttl_ms, found.stale_if_error_ms, found.lag_ms_max), (300_000, 250, Some(1000)));
        assert!(!format!("{found:?}").contains("secret"));
    }

    #[test]
    fn an_error_names_its_line_and_no_secret() {
        let with = |more: &str| format!("{BASE}{more}");
        for (content, expected) in [
            (with("ttl = 1"), "f:6: `ttl` is unknown"),
            (with("ttl-s = 0"), "f:6: `ttl-s` is invalid"),
            (with("jitter = nan"), "f:6: `jitter` is invalid"),
            (with("pool = 'password=secret'"), "f:6: `pool` is invalid"),
            (with("dsn-env = 'X'"), "f:3: an origin has one database"),
            (with("type = 'hash'\nwrite = 'x'"), "f:7: only strings"),
            (with("tags = ['1','2','3','4','5','6','7','8','9']"), "f:6: `tags`"),
            (with("invalidate = { channel = 'c', table = 't' }"), "f:6: `table` is unknown"),
            (with("invalidate = { publication = 'c', table = 't' }"), "f:6: `key` is missing"),
            (with("invalidate = { slot = 'a b' }"), "f:6: `slot`"),
            (with(BASE), "f:7: another origin"),
            (with(&BASE.replace("'p'", "'q'")), "f:9: a key may also match origin p"),
            (BASE.replace("'p'", "'P'"), "f:2: `name`"),
            (BASE.replace("secret'", "secret"), "f:3: "),
            (BASE.replace("secret", "a secret=b"), "f:3: the dsn has an unknown parameter"),
            (with("direct-dsn = 'host=a sslmode=x'"), "f:6: the direct-dsn has an invalid sslmode"),
            (with("standby-dsn = 'host=a'"), "f:6: only a publication"),
            (with("invalidate = { publication = 'c', tables = [] }"), "f:6: `tables`"),
            (with("invalidate = { publication = 'c', table = 't', key = ['a', 'b'] }"), "f:6: `key` names 2"),
            (with("invalidate = { publication = 'c', tables = [{ table = 't', lookup = 'x' }] }"), "f:6: `key` is"),
            (BASE.replace("[[origin]]", "[origin]"), "f:1: `origin` is not a list"),
        ] {
            let error = templates("f", &content).unwrap_err();
            assert!(error.starts_with(expected) && error.contains("; ") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn the_fingerprint_follows_what_decides_the_values() {
        let fingerprint = |content: &str| {
            let Template::Postgres(template) = templates("f", content).unwrap().remove(0) else { panic!() };
            template.fingerprint(&crate::template::Servers::of(&template).unwrap())
        };
        // Items on an SSD and in snapshots carry it, so it is the same in every release.
        assert_eq!(fingerprint(BASE), crate::stable_hash(&["shop", "p:", "{id:i64}", "", "SELECT 1", "string", ""]));
        for (old, new, is_same) in [
            ("secret", "other", true),
            ("read", "ttl-s = 1\nread", true),
            ("shop", "other", false),
            ("i64", "text", false),
            ("SELECT 1", "SELECT 2", false),
            ("read", "type = 'hash'\nread", false),
            ("read", "version = 'v'\nread", false),
        ] {
            assert_eq!(fingerprint(&BASE.replace(old, new)) == fingerprint(BASE), is_same, "{new}");
        }
    }
}
