//! Bounds the number of files in an import cycle.
//!
//! A file imports the deepest module that each of its `use` paths names. A name that a module or the crate root only
//! re-exports stands for the file that defines it.
//!
//! Absent on purpose: the imports of a file from the directories that contain it. Those are how the files of a
//! directory share their main type.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, UseTree, Visibility};

use crate::{Finding, RustFile, Tree};

const FILES_MAX: usize = 10;
/// A name is followed through at most this many modules.
const RE_EXPORTS_MAX: usize = 8;

/// The directory of a crate, followed by the path of a module in it.
type Module = Vec<String>;

/// Finds the cycles with too many files.
pub fn sizes(tree: &Tree) -> Vec<Finding> {
    let files: BTreeMap<_, _> = tree.rust.iter().filter_map(|file| Some((module_of(file)?, file))).collect();
    let imports: BTreeMap<_, _> =
        files.iter().map(|(module, file)| (&*file.path, imports_of(module, &files))).collect();
    let reached_from = |path| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![path]);
        while let Some(path) = open.pop() {
            if seen.insert(path) {
                open.extend(imports[path].iter().copied());
            }
        }
        (path, seen)
    };
    let reached: BTreeMap<&str, BTreeSet<&str>> = imports.keys().copied().map(reached_from).collect();
    let mut findings = Vec::new();
    for (path, others) in &reached {
        let cycle: Vec<&str> = others.iter().copied().filter(|other| reached[other].contains(path)).collect();
        if cycle.len() > FILES_MAX && cycle[0] == *path {
            let what = format!("more than {FILES_MAX} files import each other: {}", cycle.join(", "));
            findings.push(Finding::new(path, 1, what));
        }
    }
    findings
}

fn module_of(file: &RustFile) -> Option<Module> {
    let (directory, path) = file.path.strip_suffix(".rs")?.split_once("/src/").filter(|_| !file.is_test_file())?;
    let names = path.split('/').filter(|name| !matches!(*name, "lib" | "mod"));
    Some([directory].into_iter().chain(names).map(str::to_owned).collect())
}

/// The paths of the files that a module imports.
fn imports_of<'t>(module: &Module, files: &BTreeMap<Module, &'t RustFile>) -> Vec<&'t str> {
    let mut paths = Vec::new();
    for item in &files[module].syntax.items {
        match item {
            Item::Use(item) if matches!(item.vis, Visibility::Inherited) => {
                expand(&item.tree, module, &mut |_, path| paths.push(path));
            }
            _ => {}
        }
    }
    // A module needs no `use` for its children.
    let tokens =
        files[module].tokens.windows(3).filter(|it| it[2].text == "::" && !matches!(&*it[0].text, "::" | "use"));
    paths.extend(tokens.map(|it| join(module, &it[1].text)));
    paths.into_iter().filter_map(|path| file_of(path, module, files)).collect()
}

/// The file that defines what `path` names. `None` if that is in another crate, or contains `importer`.
fn file_of<'t>(mut path: Module, importer: &Module, files: &BTreeMap<Module, &'t RustFile>) -> Option<&'t str> {
    for _ in 0..RE_EXPORTS_MAX {
        let (module, file) = (1..=path.len()).rev().find_map(|len| files.get_key_value(&path[..len]))?;
        let (contains_importer, is_root) = (importer.starts_with(module), module.len() == 1);
        match path.get(module.len()).and_then(|name| aliases(file, module, is_root).remove(name)) {
            Some(original) if is_root || !contains_importer => path = original,
            Some(_) | None => return (!contains_importer).then_some(&file.path),
        }
    }
    None
}

/// The names that the `use` items of a module's file give, each with its path. The crate root's private
/// ones count too, since every module can name them.
pub fn aliases(file: &RustFile, module: &Module, is_root: bool) -> BTreeMap<String, Module> {
    let mut aliases = BTreeMap::new();
    for item in &file.syntax.items {
        if let Item::Use(item) = item
            && (is_root || !matches!(item.vis, Visibility::Inherited))
        {
            expand(&item.tree, module, &mut |name, path| _ = aliases.insert(name, path));
        }
    }
    aliases
}

/// Calls `each` with every name that `tree` imports, and its path.
fn expand(tree: &UseTree, base: &Module, each: &mut dyn FnMut(String, Module)) {
    match tree {
        UseTree::Path(path) => expand(&path.tree, &join(base, &path.ident.to_string()), each),
        UseTree::Name(name) => each(name.ident.to_string(), join(base, &name.ident.to_string())),
        UseTree::Rename(rename) => each(rename.rename.to_string(), join(base, &rename.ident.to_string())),
        UseTree::Glob(_) => each("*".to_owned(), base.clone()),
        UseTree::Group(group) => group.items.iter().for_each(|tree| expand(tree, base, each)),
    }
}

fn join(base: &Module, name: &str) -> Module {
    let mut path = base.clone();
    match name {
        "crate" => path.truncate(1),
        "super" => _ = path.pop(),
        "self" => {}
        _ => path.push(name.to_owned()),
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a ring of `count` files, in each of which `NEXT` stands for the next one.
    fn check(count: usize, text: &str, expected: usize) {
        let mut tree = Tree::default();
        for index in 0..count {
            let next = format!("f{}", (index + 1) % count);
            tree.add(&format!("a/src/ring/f{index}.rs"), &text.replace("NEXT", &next));
        }
        assert_eq!(sizes(&tree).len(), expected, "{count} {text}");
    }

    #[test]
    fn a_large_cycle_is_found_once() {
        for text in ["use super::NEXT::A;", "use crate::ring::{A, NEXT};", "use super::NEXT::*;"] {
            check(FILES_MAX, text, 0);
            check(FILES_MAX + 1, text, 1);
        }
    }

    #[test]
    fn a_cycle_through_re_exports_is_found() {
        for (exporter, prefix, expected) in
            [("lib", "crate", 1), ("other", "crate::other", 1), ("ring/mod", "super", 0)]
        {
            let (mut tree, mut exports) = (Tree::default(), String::new());
            for index in 0..=FILES_MAX {
                exports += &format!("pub use crate::ring::f{index}::A as A{index};");
                let next = (index + 1) % (FILES_MAX + 1);
                tree.add(&format!("a/src/ring/f{index}.rs"), &format!("use {prefix}::A{next};"));
            }
            tree.add(&format!("a/src/{exporter}.rs"), &exports);
            assert_eq!(sizes(&tree).len(), expected, "{exporter}");
        }
    }

    #[test]
    fn tests_and_other_crates_make_no_cycle() {
        check(FILES_MAX + 1, "#[cfg(test)]\nmod tests { use crate::ring::NEXT; }", 0);
        check(FILES_MAX + 1, "use other::ring::NEXT;", 0);
    }
}
