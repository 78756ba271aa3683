//! Restricts where unsafe code may appear.

use crate::{Finding, RustFile, Tree};

/// Files and directories that may contain unsafe code.
const PLACES: &[&str] = &[
    // System calls and memory that the kernel writes to.
    "net/uring/src/",
    // Reads and writes the arena's raw bytes as records.
    "storage/l1/src/raw/",
    // Buffers for disk I/O, and mapped words that outlive the process.
    "storage/l2/src/raw/",
    // Calls Lua's C code, and reads its values in place.
    "engine/lua/",
    // The allocator reads its settings from a symbol that the program exports.
    "engine/reactor/src/heap/",
    // Unmaps clean pages of the executable, and unused pages of stacks.
    "engine/server/src/runtime/startup_pages.rs",
    // Calls zstd's trainer with parameters, which zstd-safe cannot.
    "storage/compression/src/cover.rs",
    // SIMD instructions that are chosen at run time.
    "engine/vectors/src/kernels.rs",
    // Switches stacks, and replaces functions of the C library.
    "engine/cluster-sim/src/kernel/",
    // The baseline server: a bare io_uring loop.
    "bench/src/floor.rs",
    // The tests' counting allocator.
    "testkit/src/allocator.rs",
    // Registers the commands in test programs before `main`.
    "engine/rig/src/startup.rs",
    // Sets the signal mask of test programs before `main`.
    "testkit/src/servers/signals.rs",
];

/// The `unsafe_code` lint level that a crate's root must declare.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bound {
    /// `forbid`: no module may contain unsafe code.
    Forbid,
    /// `deny`: only the modules in `PLACES` may allow unsafe code.
    Deny,
    /// No lint is required, because the crate exists to wrap unsafe code.
    Open,
}

/// Every crate and its required lint level.
const ROOTS: &[(&str, Bound)] = &[
    ("net/uring", Bound::Open),
    ("net/protocol", Bound::Forbid),
    ("net/tls", Bound::Forbid),
    ("net/client", Bound::Forbid),
    ("net/bucket", Bound::Forbid),
    ("storage/item", Bound::Forbid),
    ("storage/compression", Bound::Deny),
    ("storage/l1", Bound::Deny),
    ("storage/l2", Bound::Deny),
    ("engine/keyspace", Bound::Forbid),
    ("engine/lua", Bound::Open),
    ("engine/scripts", Bound::Forbid),
    ("engine/interface", Bound::Forbid),
    ("engine/data", Bound::Forbid),
    ("engine/bloom", Bound::Forbid),
    ("engine/json", Bound::Forbid),
    ("engine/vectors", Bound::Deny),
    ("engine/search", Bound::Forbid),
    ("engine/cache", Bound::Forbid),
    ("engine/admin", Bound::Forbid),
    ("engine/families", Bound::Forbid),
    ("engine/rig", Bound::Deny),
    ("engine/mesh", Bound::Forbid),
    ("engine/cluster", Bound::Forbid),
    ("engine/consensus", Bound::Forbid),
    ("engine/origin", Bound::Forbid),
    ("engine/status", Bound::Forbid),
    ("engine/advisor", Bound::Forbid),
    ("clients/rust", Bound::Forbid),
    ("ctl", Bound::Forbid),
    ("engine/reactor", Bound::Deny),
    ("engine/allocator", Bound::Forbid),
    ("engine/settings", Bound::Forbid),
    ("engine/durability", Bound::Forbid),
    ("engine/read-through", Bound::Forbid),
    ("engine/server", Bound::Deny),
    ("engine/sim", Bound::Deny),
    ("engine/cluster-sim", Bound::Deny),
    ("engine/environment", Bound::Forbid),
    ("bench", Bound::Deny),
    ("system-tests/harness", Bound::Forbid),
    ("system-tests/scenarios", Bound::Forbid),
    ("tuning", Bound::Forbid),
    ("scripts/tidy", Bound::Forbid),
    ("scripts/protogen", Bound::Forbid),
    ("testkit", Bound::Deny),
];

/// Finds unsafe code, and attributes that allow it, outside `PLACES`.
pub fn places(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.rust.iter().filter(|file| !may_be_unsafe(file)) {
        let words = file.tokens.iter().filter(|token| token.text == "unsafe");
        let what = "unsafe code outside of its places: call net/uring or l1's raw module, or use a safe crate";
        findings.extend(words.map(|token| Finding::new(&file.path, token.line, what)));
        let lifts = lifted(file);
        let what = "the bound on unsafe code is lifted outside of its places: remove the attribute";
        findings.extend(lifts.map(|line| Finding::new(&file.path, line, what)));
    }
    findings
}

/// Finds crate roots that lack the `unsafe_code` lint attribute that `ROOTS` requires.
pub fn roots(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in &tree.rust {
        let Some((directory, root)) = file.path.rsplit_once("/src/") else { continue };
        if !matches!(root, "lib.rs" | "main.rs") && !root.starts_with("bin/") {
            continue;
        }
        let Some((_, bound)) = ROOTS.iter().find(|(name, _)| *name == directory) else {
            findings.push(Finding::new(
                &file.path,
                1,
                "this crate has no bound on unsafe code: add it to the tidy rule's table",
            ));
            continue;
        };
        let words: &[&str] = match bound {
            Bound::Open => continue,
            Bound::Forbid => &["forbid"],
            Bound::Deny => &["deny", "forbid"],
        };
        if !words.iter().any(|word| file.text.lines().any(|line| line == format!("#![{word}(unsafe_code)]"))) {
            let what = format!("the crate's root does not bound unsafe code: write #![{}(unsafe_code)]", words[0]);
            findings.push(Finding::new(&file.path, 1, what));
        }
    }
    findings
}

fn may_be_unsafe(file: &RustFile) -> bool {
    // A test or bench may count allocations, which takes an allocator.
    file.is_test_file() || PLACES.iter().any(|place| file.path.starts_with(place))
}

/// Lines with `allow(unsafe_code)` or `expect(unsafe_code)`.
fn lifted(file: &RustFile) -> impl Iterator<Item = usize> {
    let words = file.tokens.windows(3);
    words.filter_map(|words| {
        let lifts = matches!(words[0].text.as_str(), "allow" | "expect") && words[1].text == "(";
        (lifts && words[2].text == "unsafe_code").then_some(words[2].line)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::apply_rule;

    #[test]
    fn unsafe_outside_of_its_places_is_found() {
        let check =
            |path, text, expected: usize| assert_eq!(apply_rule(places, path, text).len(), expected, "{path} {text}");
        check("engine/cache/src/a.rs", "fn a() { unsafe { b() } }", 1);
        check("engine/cache/src/a.rs", "unsafe impl Send for A {}", 1);
        check("engine/cache/src/a.rs", "m!(unsafe { b() });", 1);
        check("engine/cache/src/a.rs", "// unsafe\nconst A: &str = \"unsafe\";", 0);
        check("engine/server/src/a.rs", "#[allow(unsafe_code)]\nmod a;", 1);
        check("storage/l1/src/a.rs", "fn a() { unsafe { b() } }", 1);
        check("storage/l1/src/raw/a.rs", "fn a() { unsafe { b() } }", 0);
        check("storage/l1/src/rawer.rs", "fn a() { unsafe { b() } }", 1);
        check("net/uring/src/a.rs", "#![allow(unsafe_code)]\nfn a() { unsafe { b() } }", 0);
        check("bench/src/floor.rs", "fn a() { unsafe { b() } }", 0);
        check("bench/src/load.rs", "fn a() { unsafe { b() } }", 1);
        check("engine/server/tests/allocations.rs", "unsafe impl GlobalAlloc for A {}", 0);
    }

    #[test]
    fn a_root_without_its_bound_is_found() {
        let check =
            |path, text, expected: usize| assert_eq!(apply_rule(roots, path, text).len(), expected, "{path} {text}");
        check("engine/cache/src/lib.rs", "#![forbid(unsafe_code)]\n", 0);
        check("engine/cache/src/lib.rs", "#![deny(unsafe_code)]\n", 1);
        check("engine/cache/src/lib.rs", "// #![forbid(unsafe_code)]\n", 1);
        check("engine/cache/src/table.rs", "", 0);
        check("engine/server/src/lib.rs", "#![deny(unsafe_code)]\n", 0);
        check("engine/server/src/lib.rs", "#![forbid(unsafe_code)]\n", 0);
        check("engine/server/src/main.rs", "fn main() {}", 1);
        check("net/uring/src/lib.rs", "", 0);
        check("engine/new/src/lib.rs", "#![forbid(unsafe_code)]\n", 1);
    }
}
