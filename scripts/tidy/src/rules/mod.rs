//! The rules. A new one is one function with its tests, and one line in `RULES`.

mod deadlines;
mod directories;
mod file_cycles;
mod header;
mod imports;
mod names;
mod profiles;
mod safety;
mod size;
mod sockets;
mod testing;
mod text;
mod unsafety;

use crate::{Finding, Tree};

/// A rule, which returns its violations in a tree.
pub type Rule = fn(&Tree) -> Vec<Finding>;

/// Every rule with its name.
pub const RULES: &[(&str, Rule)] = &[
    ("files parse", |tree| tree.unparsed.clone()),
    ("functions fit a screen", size::functions),
    ("files have at most 800 lines", size::files),
    ("files open with a header", header::headers),
    ("crates import what the table allows", imports::dependencies),
    ("crates avoid banned std modules", imports::std_modules),
    ("top-level modules have no import cycles", directories::cycles),
    ("import cycles are small", file_cycles::sizes),
    ("dist optimizes everything", profiles::dist_overrides),
    ("connections use net/client", sockets::tcp_streams),
    ("deadlines between nodes follow the node timeout", deadlines::bare_durations),
    ("unsafe stays in its place", unsafety::places),
    ("crate roots bound unsafe", unsafety::roots),
    ("unsafe is justified", safety::comments),
    ("names say what things are", names::names),
    ("nothing is left undone", names::unfinished),
    ("tests do not sleep", testing::sleeps),
    ("text is clean", text::whitespace),
    ("lines fit", text::columns),
    ("no machine-specific paths", text::machines),
    ("links resolve", text::links),
];

/// Applies a rule to a single file, for the rules' own tests.
#[cfg(test)]
fn apply_rule(rule: Rule, path: &str, text: &str) -> Vec<String> {
    let mut tree = Tree::default();
    tree.add(path, text);
    assert!(tree.unparsed.is_empty(), "{:?}", tree.unparsed);
    rule(&tree).iter().map(Finding::to_string).collect()
}
