//! The test that generates the settings reference.

use testkit::check_generated;

use super::{Change, Setting, Settings};

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from the settings tables by `PINION_UPDATE_DOCS=1 cargo test -p pinion-settings`. Do not edit. -->

Every setting is a flag (`--maxmemory 4gb`), a key in the TOML config file (`maxmemory = \"4gb\"`), an environment
variable (`PINION_MAXMEMORY=4gb`) and a parameter of CONFIG GET.
[Configuration](../operate/configuration.md) explains sizes, precedence, CONFIG REWRITE and incompatible settings.
";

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
