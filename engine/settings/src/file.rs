//! The config file: TOML with the settings' names as keys.
//!
//! A value is a string, an integer, a boolean (for `yes` and `no`) or an array of those. Each is converted to the text
//! that the corresponding flag would take.
//!
//! Most syntax errors are an unquoted value, `yes` for `true`, or a line of a redis.conf. In these cases the
//! error shows the correct form.

use std::path::Path;

use super::command_line::unknown;
use super::table::Setting;
use super::{InvalidValue, Settings, SettingsError, redis_conf, redis_only, sample};
use cache::config::Form;
use toml::de::{DeTable, DeValue};

/// A setting with its unparsed value and where it was found.
pub(super) struct Entry {
    /// The setting.
    pub setting: &'static Setting,
    /// File, line and key.
    pub location: String,
    /// The value as text.
    pub text: String,
}

/// The hint for a syntax error that has no more specific one.
const EXAMPLE: &str = "expected a line such as maxmemory = \"4gb\"";

/// Parses the entries of a config file. `name` is the file name for error messages.
pub(super) fn entries(name: &str, content: &str) -> Result<Vec<Entry>, SettingsError> {
    entries_of(name, content, None)
}

/// Parses the entries of the top level or of one section, which may be missing.
pub(super) fn entries_of(name: &str, content: &str, section: Option<&str>) -> Result<Vec<Entry>, SettingsError> {
    let location = |offset: usize| format!("{name}:{}", line_of(content, offset));
    let document = DeTable::parse(content).map_err(|error| {
        let offset = error.span().map_or(content.len(), |span| span.start);
        let line = content.lines().nth(line_of(content, offset) - 1).unwrap_or_default();
        let is_broken = DeTable::parse(line).is_err();
        let invalid =
            is_broken.then(|| explain_unquoted_value(line).or_else(|| explain_redis_line(line, name))).flatten();
        SettingsError::new(location(offset), invalid.unwrap_or_else(|| InvalidValue::new(error.message(), EXAMPLE)))
    })?;
    let table = match section {
        None => Some(document.get_ref()),
        Some(section) => document.get_ref().get(section).and_then(|section| section.get_ref().as_table()),
    };
    let mut entries: Vec<Entry> = Vec::new();
    let mut pairs: Vec<_> =
        table.into_iter().flatten().filter(|(key, _)| section.is_some() || key.get_ref() != "origin").collect();
    // Sort in file order, so that the first of several errors is reported.
    pairs.sort_by_key(|(key, _)| key.span().start);
    for (key, value) in pairs {
        let location = format!("{}: {}", location(key.span().start), key.get_ref());
        let refuse = |invalid| SettingsError::new(&location, invalid);
        let setting = Setting::find(key.get_ref()).ok_or_else(|| match value.get_ref() {
            DeValue::Table(_) if content.get(value.span()) != Some("{}") => {
                refuse(InvalidValue::new("sections are not supported", "write name = value"))
            }
            _ => refuse(unknown(key.get_ref(), "")),
        })?;
        if entries.iter().any(|entry| entry.setting.name == setting.name) {
            return Err(refuse(InvalidValue::new(
                "duplicate setting, in a different case or under an alias",
                "keep only one",
            )));
        }
        let separator = if (setting.form)() == Form::Lines { "\n" } else { " " };
        let text = text_of(value.get_ref(), separator).map_err(refuse)?;
        // A password must be used exactly as written, but unquoted `true` would become "yes", and 1_000 would become
        // "1000".
        let is_as_written = value.get_ref().is_str() || content.get(value.span()) == Some(text.as_str());
        if setting.is_secret() && !is_as_written {
            return Err(refuse(InvalidValue::new("a password must be a string", "put it in quotes")));
        }
        entries.push(Entry { setting, location, text });
    }
    Ok(entries)
}

/// True if a config file is a redis.conf: it is not named `*.toml`, and its first line is a directive, not TOML.
pub(super) fn is_redis_conf(path: &Path, content: &str) -> bool {
    let Some(first) = first_line(content) else { return false };
    let (name, rest) = first.split_once(char::is_whitespace).unwrap_or((first, "="));
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_name && !rest.trim_start().starts_with('=') && !is_named_toml(path)
}

/// True if neither the name nor the content of a config file shows its format.
pub(super) fn has_no_format(path: &Path, content: &str) -> bool {
    first_line(content).is_none() && !is_named_toml(path)
}

/// The first line that is not empty or a comment.
fn first_line(content: &str) -> Option<&str> {
    let mut lines = content.trim_start_matches('\u{feff}').lines().map(str::trim);
    lines.find(|line| !line.is_empty() && !line.starts_with('#'))
}

fn is_named_toml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "toml")
}

/// Parses the `[[origin]]` tables, which `entries` skips.
pub(super) fn origins(name: &str, content: &str) -> Result<Vec<origin::Template>, SettingsError> {
    origin::templates(name, content).map_err(|line| {
        let (location, reason) = line.split_once(": ").unwrap_or((name, &line));
        SettingsError::new(location, InvalidValue::new(reason, ""))
    })
}

/// The error for an unquoted value, such as `protected-mode = no` or `maxmemory = 4gb`.
fn explain_unquoted_value(line: &str) -> Option<InvalidValue> {
    let (key, value) = line.split_once('=')?;
    let setting = Setting::find(key.trim().trim_matches(['"', '\'']))?;
    let value = value.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);
    let mut settings = Settings::default();
    let is_valid = !value.is_empty() && (setting.put)(&mut settings, value).is_ok();
    let written = match (is_valid, setting.default) {
        _ if setting.is_secret() => "\"...\"".to_owned(),
        _ if (setting.form)() == Form::Lines => "[\"...\"]".to_owned(),
        (true, _) => sample::written((setting.form)(), &(setting.show)(&settings)),
        (false, "") => sample::written((setting.form)(), &(setting.example)()),
        (false, default) => sample::written((setting.form)(), default),
    };
    Some(InvalidValue::new("the value is not valid TOML", format!("write {} = {written}", setting.name)))
}

/// The error for a line in redis.conf syntax, such as `port 6379`.
fn explain_redis_line(line: &str, name: &str) -> Option<InvalidValue> {
    let directive = redis_conf::directives(line.as_bytes()).ok()?.pop()?;
    let is_known = Setting::find(&directive.name).is_some()
        || redis_only::find(&directive.name).is_some()
        || redis_only::explain(&directive.name).is_some();
    let hint = format!("write name = value, or convert a redis.conf: pinion --import-redis-conf {name} > pinion.toml");
    is_known.then(|| InvalidValue::new(format!("{} is in redis.conf syntax", directive.name), hint))
}

/// Converts a TOML value to the text of the corresponding flag. `separator` joins the elements of an array.
fn text_of(value: &DeValue<'_>, separator: &str) -> Result<String, InvalidValue> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().to_string()),
        DeValue::Integer(_) => Err(InvalidValue::new("numbers must be decimal", "do not use 0x, 0o or 0b")),
        DeValue::Boolean(true) => Ok("yes".into()),
        DeValue::Boolean(false) => Ok("no".into()),
        DeValue::Array(values) => {
            let texts: Result<Vec<_>, _> = values.iter().map(|value| text_of(value.get_ref(), separator)).collect();
            texts.map(|texts| texts.join(separator))
        }
        // `--import-redis-conf` writes `{}` where the operator must choose a value.
        DeValue::Table(table) if table.is_empty() => Err(InvalidValue::new("missing value", "replace {} with a value")),
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => {
            let reason = format!("a {} is not a valid value", value.type_str());
            Err(InvalidValue::new(reason, "use a string, an integer, a boolean or an array"))
        }
    }
}

/// The 1-based number of the line that contains the byte at `offset`.
pub(super) fn line_of(content: &str, offset: usize) -> usize {
    1 + content.bytes().take(offset).filter(|&byte| byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(content: &str, expected: &[(&str, &str)]) {
        let entries = entries("f.toml", content).unwrap_or_else(|error| panic!("{content}: {error}"));
        let mut found: Vec<_> = entries.iter().map(|entry| (entry.setting.name, entry.text.as_str())).collect();
        found.sort_unstable();
        assert_eq!(found, expected, "{content}");
    }

    fn check_error(content: &str, expected: &str) {
        let error = entries("f.toml", content).err().unwrap_or_else(|| panic!("{content} was understood"));
        assert_eq!(error.to_string(), expected, "{content}");
    }

    #[test]
    fn a_redis_conf_is_told_by_its_first_directive() {
        for content in ["port 7000", "\u{feff}# port = 1\r\n\r\n  include a.conf\r\n", "requirepass a=b"] {
            assert!(is_redis_conf(Path::new("redis.conf"), content), "{content}");
            assert!(!is_redis_conf(Path::new("pinion.toml"), content), "{content}");
        }
        for content in ["", "# port 1", "port = 1\nbind *", "port=1", "maxmemory =4gb", "[[origin]]", "port"] {
            assert!(!is_redis_conf(Path::new("pinion.conf"), content), "{content}");
        }
    }

    #[test]
    fn toml_values_convert_to_flag_text() {
        check("", &[]);
        check("# nothing\n\n", &[]);
        check("maxmemory = \"4gb\"\nport = 7000", &[("maxmemory", "4gb"), ("port", "7000")]);
        check("maxclients = 10_000", &[("maxclients", "10000")]);
        check("protected-mode = false", &[("protected-mode", "no")]);
        check("protected-mode = \"yes\"", &[("protected-mode", "yes")]);
        check("bind = [\"127.0.0.1\", \"::1\"]\ncores = [0, 1]", &[("bind", "127.0.0.1 ::1"), ("cores", "0 1")]);
    }

    #[test]
    fn errors_name_the_line_and_the_key() {
        check_error("\nmaxmemroy = 1", "f.toml:2: maxmemroy: there is no such setting; did you mean maxmemory?");
        check_error("[server]\nport = 1", "f.toml:1: server: sections are not supported; write name = value");
        let kinds = "use a string, an integer, a boolean or an array";
        check_error("port = 1.5", &format!("f.toml:1: port: a float is not a valid value; {kinds}"));
        check_error("port = 0x10", "f.toml:1: port: numbers must be decimal; do not use 0x, 0o or 0b");
    }

    #[test]
    fn duplicates_are_rejected_across_case_and_aliases() {
        let twice = "duplicate setting, in a different case or under an alias; keep only one";
        check_error("port = 1\ntimeout = 1\nPort = 2", &format!("f.toml:3: Port: {twice}"));
        check_error(
            "hash-max-ziplist-value = 1\nhash-max-listpack-value = 1",
            &format!("f.toml:2: hash-max-listpack-value: {twice}"),
        );
    }

    #[test]
    fn syntax_errors_are_one_line() {
        for content in ["a = ", "a 7000", "a = \"", "a = 1\na = 2", "port = 1\nport = 2", "\u{0}", "= 1"] {
            let error = entries("f.toml", content).err().map(|error| error.to_string()).unwrap_or_default();
            let parts = error.starts_with("f.toml:") && error.ends_with("maxmemory = \"4gb\"");
            assert!(parts && !error.contains('\n'), "{content}: {error}");
        }
    }

    #[test]
    fn unquoted_value_gets_the_correct_form_as_hint() {
        let check = |line: &str, right: &str| {
            let expected = format!("f.toml:2: the value is not valid TOML; write {right}");
            check_error(&format!("timeout = 1\n{line}\nport = 1"), &expected);
        };
        check("protected-mode = no", "protected-mode = false");
        check("Protected-Mode = YES # as in Redis", "protected-mode = true");
        check("maxmemory = 4gb", "maxmemory = \"4gb\"");
        check("bind = 127.0.0.1 -::1", "bind = \"127.0.0.1 -::1\"");
        check("maxmemory-policy = allkeys-lru", "maxmemory-policy = \"allkeys-lru\"");
        check("logfile = \"/var/log/pinion", "logfile = \"/var/log/pinion\"");
        // An invalid or empty value gets the default or an example as its hint.
        check("protected-mode = maybe", "protected-mode = true");
        check("port = ", "port = 6379");
        check("unixsocket =", "unixsocket = \"/run/pinion.sock\"");
        // A password is never echoed.
        check("requirepass = hush", "requirepass = \"...\"");
        check("user = app on >hush", "user = [\"...\"]");
    }

    #[test]
    fn redis_conf_gets_the_import_command_as_hint() {
        for (content, line, name) in
            [("# Redis\n\nbind 127.0.0.1 -::1\nport 1", 3, "bind"), ("include /a", 1, "include"), ("dir ./", 1, "dir")]
        {
            let expected = format!(
                "redis.conf:{line}: {name} is in redis.conf syntax; \
                 write name = value, or convert a redis.conf: pinion --import-redis-conf redis.conf > pinion.toml"
            );
            let error = entries("redis.conf", content).err().map(|error| error.to_string());
            assert_eq!(error, Some(expected), "{content}");
        }
    }

    #[test]
    fn password_is_taken_verbatim() {
        check("requirepass = 1234", &[("requirepass", "1234")]);
        check("requirepass = \"1_2\"", &[("requirepass", "1_2")]);
        for value in ["1_2", "true", "[\"a\", \"b\"]"] {
            let expected = "f.toml:1: requirepass: a password must be a string; put it in quotes";
            check_error(&format!("requirepass = {value}"), expected);
        }
    }

    /// An import writes `{}` for a value that it could not convert.
    #[test]
    fn import_placeholder_is_rejected() {
        check_error("bind = {}", "f.toml:1: bind: missing value; replace {} with a value");
    }
}
