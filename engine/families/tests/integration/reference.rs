//! Generates `docs/reference/commands.md` from the specs, and tests that the committed page is current.

use std::fmt::Write;

use interface::spec::{Command, Spec, syntax};

/// The page's sections in order: the `Spec::group` and its heading. PINION has a section of its own.
const SECTIONS: &[(&str, &str)] = &[
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("stream", "Streams"),
    ("geo", "Geospatial indexes"),
    ("hyperloglog", "HyperLogLog"),
    ("generic", "Keys"),
    ("transactions", "Transactions"),
    ("pubsub", "Pub/Sub"),
    ("scripting", "Scripts and functions"),
    ("connection", "Connection"),
    ("server", "Server"),
    ("cluster", "Cluster"),
    ("pinion", "PINION"),
];

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the command specs. To update: PINION_UPDATE_DOCS=1 cargo test -p pinion-families reference -->

This page lists every command that Pinion accepts over RESP. `COMMAND DOCS name` returns the same information from a
running server, along with the command's time complexity.

Upper-case words are literal. `[a]` is optional, `(a|b)` is a required choice, and `...` repeats what precedes it.
Commands marked \"Internal\" are sent by other servers, not by applications.
";

/// All sections. Those of the modules follow the core types.
fn sections() -> Vec<(&'static str, &'static str)> {
    let (types, others) =
        SECTIONS.split_at(SECTIONS.iter().position(|(group, _)| *group == "generic").expect("a section"));
    let modules = Vec::from_iter(interface::modules().iter().map(|module| (module.name, module.title)));
    [types, &modules, others].concat()
}

fn section_of(spec: &Spec) -> &'static str {
    let group = if spec.container() == Some("pinion") { "pinion" } else { spec.group };
    interface::Module::of(spec).map_or(group, |module| module.name)
}

/// The commands with a row on the page. A container that requires a subcommand has none.
fn listed() -> impl Iterator<Item = &'static Spec> {
    let is_callable = |command: &&Command| !command.shape().is_container || command.shape().takes(1);
    Command::all().iter().filter(is_callable).map(|command| command.spec())
}

fn row(spec: &Spec) -> String {
    let usages = syntax::usages(spec).into_iter().filter(|usage| !usage.is_empty());
    let usages: Vec<_> = usages.map(|it| format!("`{}`", it.replace(['<', '>'], "").replace('|', "\\|"))).collect();
    format!("| {} | {} | {} |\n", spec.name.replace('|', " ").to_uppercase(), usages.join(" or "), spec.summary)
}

fn page() -> String {
    let link =
        |(_, title): &(&str, &str)| format!("[{title}](#{})", title.to_lowercase().replace(' ', "-").replace('/', ""));
    let mut page = format!("{INTRODUCTION}\n{}\n", sections().iter().map(link).collect::<Vec<_>>().join(" ·\n"));
    for (section, title) in sections() {
        let mut specs: Vec<_> = listed().filter(|spec| section_of(spec) == section).collect();
        specs.sort_by_key(|spec| spec.name.replace('|', " "));
        write!(page, "\n## {title}\n\n| Command | Arguments | Summary |\n|---|---|---|\n")
            .expect("writing to a string");
        page.extend(specs.into_iter().map(row));
    }
    page
}

#[test]
fn every_command_belongs_to_a_section() {
    for spec in listed() {
        assert!(sections().iter().any(|(section, _)| *section == section_of(spec)), "{}: {}", spec.name, spec.group);
    }
}

#[test]
fn the_command_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");
    if std::env::var("PINION_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(path, page()).expect("docs/reference is writable");
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|committed| committed == page()),
        "docs/reference/commands.md is out of date; run PINION_UPDATE_DOCS=1 cargo test -p pinion-families reference"
    );
}
