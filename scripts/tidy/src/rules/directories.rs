//! Forbids import cycles between the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use super::file_cycles::aliases;
use super::imports::uses;
use crate::{Finding, Tree};

/// The crates to which this rule applies.
const LAYERED: &[&str] =
    &["engine/keyspace", "engine/interface", "engine/cache", "engine/reactor", "engine/durability", "engine/server"];

/// Finds the imports that are part of a cycle.
pub fn cycles(tree: &Tree) -> Vec<Finding> {
    LAYERED.iter().flat_map(|directory| cycles_of(tree, &format!("{directory}/src/"))).collect()
}

fn cycles_of(tree: &Tree, root: &str) -> Vec<Finding> {
    // For each module, the modules that it imports, each with the file and line of the first import.
    let mut imports: BTreeMap<&str, BTreeMap<&str, (&str, usize)>> = BTreeMap::new();
    let files = || tree.rust.iter().filter_map(|file| Some((file, module_of(file.path.strip_prefix(root)?)?)));
    let modules: BTreeSet<&str> = files().map(|(_, module)| module).collect();
    let crate_root = tree.rust.iter().find(|file| file.path == format!("{root}lib.rs"));
    let aliases = crate_root.map(|file| aliases(file, &vec![String::new()], true)).unwrap_or_default();
    // A name that the crate root imports stands for the module that it comes from.
    let resolve = |name| aliases.get(name).and_then(|path| path.get(1)).map_or(name, String::as_str);
    for (file, module) in files() {
        let used = uses(file, "crate").into_iter().filter(|(_, line)| !file.is_test_at(*line));
        let used = used.map(|(name, line)| (resolve(name), line));
        for (other, line) in used.filter(|(other, _)| *other != module && modules.contains(other)) {
            imports.entry(module).or_default().entry(other).or_insert((&file.path, line));
        }
    }
    let reaches = |from: &str, to: &str| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
        while let Some(module) = open.pop() {
            if seen.insert(module) {
                open.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys));
            }
        }
        seen.contains(to)
    };
    let all =
        imports.iter().flat_map(|(module, others)| others.iter().map(move |(other, place)| (module, other, place)));
    let closing = all.filter(|(module, other, _)| reaches(other, module));
    let finding = |(module, other, (path, line)): (&&str, &&str, &(&str, usize))| {
        Finding::new(path, *line, format!("`{module}` imports `{other}`, which depends on `{module}`: break the cycle"))
    };
    closing.map(finding).collect()
}

/// The top-level module of a file; `None` for the crate root.
fn module_of(path: &str) -> Option<&str> {
    let first = path.split('/').next().expect("a path has a part");
    let module = first.strip_suffix(".rs").unwrap_or(first);
    (!matches!(module, "lib" | "main" | "bin")).then_some(module)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], expected: &[&str]) {
        let mut tree = Tree::default();
        files.iter().for_each(|(path, text)| tree.add(&format!("engine/cache/src/{path}"), text));
        let found: Vec<String> = cycles(&tree).iter().map(Finding::to_string).collect();
        let places: Vec<&str> = found.iter().map(|finding| finding.split(": ").next().expect("a place")).collect();
        assert_eq!(places, expected, "{found:?}");
    }

    #[test]
    fn an_import_cycle_is_found() {
        let low = ("low/mod.rs", "pub struct Low;");
        let middle = ("middle.rs", "use crate::low::Low;");
        let high = ("high/part.rs", "use crate::{middle, low::Low};\nuse crate::high::other;");
        check(&[low, middle, high], &[]);
        let circle = ("low/more.rs", "\nfn a() { crate::high::b() }");
        let found = ["high/part.rs:1", "high/part.rs:1", "low/more.rs:2", "middle.rs:1"];
        check(
            &[low, middle, high, circle],
            &found.map(|place| format!("engine/cache/src/{place}")).each_ref().map(|place| &**place),
        );
    }

    #[test]
    fn a_cycle_through_the_crate_root_is_found() {
        let (low, high) = (("low.rs", "use crate::TABLE;"), ("high.rs", "use crate::low::Low;"));
        check(&[low, high, ("lib.rs", "pub use other::TABLE;")], &[]);
        for root in ["use high::TABLE;", "pub use self::high::{A, B as TABLE};"] {
            check(&[low, high, ("lib.rs", root)], &["engine/cache/src/high.rs:1", "engine/cache/src/low.rs:1"]);
        }
    }

    #[test]
    fn tests_may_import_what_they_like() {
        let low = ("low.rs", "#[cfg(test)]\nmod tests {\n    use crate::high::High;\n}");
        check(&[low, ("high.rs", "use crate::low::Low;")], &[]);
    }
}
