//! The sample config file: every setting commented out, with its help text, range and default.
//!
//! A test keeps `packaging/pinion.toml` equal to this text.

use super::Settings;
use super::table::{Change, Setting};
use cache::config::{Form, format_bytes, parse_bytes};

/// The maximum length of a comment line.
const LINE_BYTES_MAX: usize = 96;

const HEADER: &str = "\
# Pinion configuration. Each commented-out setting shows its default.
#
#   pinion FILE                  starts with this file; flags and variables such as PINION_PORT override it
#   pinion --check-config FILE   validates the file without starting
#   pinion --help                lists the same settings as flags
#
# In sizes, k, m and g are powers of 1000; kb, mb, gb, Ki, Mi and Gi are powers of 1024.
# Settings marked CONFIG SET can be changed at run time; CONFIG REWRITE saves them to this file.
";

/// The text of the sample file.
pub(super) fn toml() -> String {
    let mut text = HEADER.to_owned();
    let mut group = "";
    for setting in Settings::by_group() {
        if setting.group != group {
            group = setting.group;
            text += &format!("\n\n## {group}\n");
        }
        text += "\n";
        for line in wrapped(&comment(setting)) {
            text += &format!("# {line}\n");
        }
        text += &format!("#{} = {}\n", setting.name, written((setting.form)(), setting.default));
    }
    text
}

/// Converts a value from its flag or CONFIG GET syntax to TOML.
pub(super) fn written(form: Form, text: &str) -> String {
    match form {
        Form::Number if text.parse::<i64>().is_ok_and(|number| number.to_string() == text) => text.to_owned(),
        Form::Bytes => match parse_bytes(text) {
            Some(bytes) => written(Form::Number, &format_bytes(bytes)),
            None => quoted(text),
        },
        Form::Boolean if text == "yes" => "true".to_owned(),
        Form::Boolean if text == "no" => "false".to_owned(),
        Form::Lines if text.is_empty() => "[]".to_owned(),
        Form::Lines => {
            format!("[\n{}]", text.lines().map(|line| format!("    {},\n", quoted(line))).collect::<String>())
        }
        Form::Number | Form::Boolean | Form::Text => quoted(text),
    }
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn comment(setting: &Setting) -> String {
    let mut details = Vec::new();
    let range = (setting.range)();
    if !range.is_empty() {
        details.push(range);
    }
    if setting.change == Change::AnyTime {
        details.push("CONFIG SET".to_owned());
    }
    match details.is_empty() {
        true => setting.doc.trim().to_owned(),
        false => format!("{} [{}]", setting.doc.trim(), details.join("; ")),
    }
}

/// Wraps `text` at word boundaries.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_ascii_whitespace() {
        let line = lines.last_mut().expect("there is always a line");
        if !line.is_empty() && line.len() + 1 + word.len() > LINE_BYTES_MAX {
            lines.push(word.to_owned());
        } else {
            line.push_str(if line.is_empty() { "" } else { " " });
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::entries;

    #[test]
    fn the_packaged_file_is_the_sample() {
        testkit::check_generated("packaging/pinion.toml", |_| toml());
    }

    #[test]
    fn sample_sets_nothing() {
        assert_eq!(entries("sample", &toml()).unwrap().len(), 0);
    }

    #[test]
    fn uncommented_sample_gives_the_defaults() {
        let is_setting = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && !line.starts_with("##");
        let text = toml();
        let settings: Vec<&str> =
            text.lines().filter(is_setting).map(|line| &line[1..]).filter(|l| !l.is_empty()).collect();
        assert_eq!(settings.len(), Settings::TABLE.len());
        let mut loaded = Settings::default();
        for entry in entries("sample", &settings.join("\n")).unwrap() {
            (entry.setting.put)(&mut loaded, &entry.text).unwrap();
        }
        assert_eq!(loaded, Settings::default());
    }

    #[test]
    fn values_are_written_as_toml() {
        let check = |form, text, expected: &str| assert_eq!(written(form, text), expected);
        check(Form::Number, "7", "7");
        check(Form::Number, "-2", "-2");
        check(Form::Number, "007", "\"007\"");
        check(Form::Boolean, "yes", "true");
        check(Form::Bytes, "4294967296", "\"4gb\"");
        check(Form::Bytes, "1000", "1000");
        check(Form::Bytes, "0", "0");
        check(Form::Text, "a\"b\\c", "'a\"b\\c'");
        check(Form::Text, "", "\"\"");
    }
}
