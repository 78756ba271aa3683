//! Tests that generate the settings reference, and keep generated files current.

use std::path::Path;
use std::{env, fs};

use super::{Change, Setting, Settings};

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from the settings tables by `PINION_UPDATE_DOCS=1 cargo test -p pinion --lib`. Do not edit. -->

Every setting is a flag (`--maxmemory 4gb`), a key in the TOML config file (`maxmemory = \"4gb\"`), an environment
variable (`PINION_MAXMEMORY=4gb`) and a parameter of CONFIG GET.
[Configuration](../operate/configuration.md) explains sizes, precedence, CONFIG REWRITE and incompatible settings.
";

/// Compares a file of the repository with `generate(its content)`, or rewrites it if `PINION_UPDATE_DOCS=1` is set.
pub(crate) fn check_generated(name: &str, generate: impl FnOnce(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(name);
    let current = fs::read_to_string(&path).unwrap_or_default();
    let expected = generate(&current);
    if current != expected {
        let may_update = env::var_os("PINION_UPDATE_DOCS").is_some_and(|value| value == "1");
        assert!(may_update, "{name} is out of date; run this test with PINION_UPDATE_DOCS=1 to rewrite it");
        fs::write(&path, expected).unwrap();
    }
}

fn row(setting: &Setting) -> String {
    let default = if setting.default.is_empty() { "empty".to_owned() } else { format!("`{}`", setting.default) };
    let mutable = if setting.change == Change::AnyTime { "yes" } else { "no" };
    let range = (setting.range)();
    let range = if range.is_empty() { range } else { format!(" ({range})") };
    let aliases: String = setting.aliases().map(|alias| format!(" Alias: `{alias}`.")).collect();
    let doc = setting.doc.trim().replace('*', "\\*");
    format!("| `{}` | {default} | {mutable} | {doc}{range}{aliases} |\n", setting.name)
}

#[test]
fn settings_reference_is_current() {
    let (mut page, mut group) = (INTRODUCTION.to_owned(), "");
    for setting in Settings::by_group() {
        if setting.group != group {
            group = setting.group;
            page += &format!("\n## {group}\n\n| Setting | Default | CONFIG SET | Description |\n|---|---|---|---|\n");
        }
        page += &row(setting);
    }
    check_generated("docs/reference/settings.md", |_| page);
}
