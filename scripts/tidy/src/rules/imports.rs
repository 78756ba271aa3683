//! The table of the dependencies that each crate may have. ARCHITECTURE.md gives the reasons.

use toml::de::{DeTable, DeValue};

use crate::{Finding, RustFile, TextFile, Tree};

/// What a crate may import.
struct Crate {
    /// Its directory.
    directory: &'static str,
    /// Crates that its library or binary may depend on; `None` allows any crate that is not in `NEVER_IMPORTED`.
    dependencies: Option<&'static [&'static str]>,
    /// Modules of std that it must not use outside its tests, because their effects are passed in as arguments.
    std_banned: &'static [&'static str],
}

/// Every crate of the workspace must be listed here.
const CRATES: &[Crate] = &[
    Crate {
        directory: "net/uring",
        // `bytes`: a buffer in flight is owned by its operation.
        dependencies: Some(&["io-uring", "libc", "bytes"]),
        std_banned: &["process", "thread"],
    },
    Crate {
        directory: "net/protocol",
        dependencies: Some(&["bytes", "memchr", "itoa", "base64"]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "net/tls",
        dependencies: Some(&[
            "aes", "base64", "cbc", "der", "des", "md-5", "p256", "p384", "p521", "ring", "rsa", "rustls",
        ]),
        std_banned: &["os", "process", "thread"],
    },
    Crate {
        directory: "net/client",
        // `crc`: the hash slot of a key.
        dependencies: Some(&["protocol", "tls", "crc", "itoa", "percent-encoding"]),
        std_banned: &["fs", "process", "thread"],
    },
    Crate {
        directory: "net/bucket",
        dependencies: Some(&["object_store", "reqwest", "rustls", "tokio", "futures-util"]),
        std_banned: &["process", "thread"],
    },
    Crate {
        directory: "storage/item",
        dependencies: Some(&[]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "storage/compression",
        dependencies: Some(&["zstd-safe", "xxhash-rust"]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "storage/l1",
        // `libc`: NUMA placement.
        dependencies: Some(&["item", "compression", "elsa", "bytes", "libc", "memmap2", "hashbrown"]),
        std_banned: &["fs", "net", "process", "thread", "time"],
    },
    Crate {
        directory: "storage/l2",
        // `xxhash-rust`: checksums. `ring`: encryption at rest.
        dependencies: Some(&["item", "bytes", "compression", "memmap2", "hashbrown", "xxhash-rust", "ring"]),
        std_banned: &["net", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/keyspace",
        // `crc` and `xxhash-rust`: key hashes. `ecow`: collections shared with snapshots.
        dependencies: Some(&[
            "item",
            "compression",
            "l1",
            "l2",
            "bytes",
            "ecow",
            "hashbrown",
            "xxhash-rust",
            "crc",
            "itoa",
        ]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate { directory: "engine/lua", dependencies: Some(&[]), std_banned: &["net", "os", "process", "thread", "time"] },
    Crate {
        directory: "engine/scripts",
        // `ring`: the SHA-1 of scripts.
        dependencies: Some(&["protocol", "lua", "corosensei", "ring", "itoa"]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/interface",
        // `corosensei`: commands that run in steps.
        dependencies: Some(&["protocol", "keyspace", "item", "l1", "bytes", "corosensei", "hashbrown"]),
        std_banned: &["fs", "process", "thread"],
    },
    Crate {
        directory: "engine/data",
        // Not `cache`: a data command cannot name the dispatcher.
        dependencies: Some(&[
            "interface",
            "protocol",
            "keyspace",
            "item",
            "l1",
            "bytes",
            "hashbrown",
            "itoa",
            "xxhash-rust",
        ]),
        std_banned: &["fs", "process", "thread"],
    },
    Crate {
        directory: "engine/bloom",
        dependencies: Some(&["interface", "protocol", "keyspace", "item", "l1"]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/json",
        // `ryu`: the shortest text of a float. `regex-lite`: `=~` in filters. `xxhash-rust`: repeated names.
        dependencies: Some(&["interface", "protocol", "keyspace", "item", "itoa", "regex-lite", "ryu", "xxhash-rust"]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/cache",
        // `slab`: clients by index. `xxhash-rust`: digests of values. `hdrhistogram`: command latencies.
        // `ring`: the hashes of passwords, and random passwords.
        // `rpds`: tables that cores share, and that change without a copy.
        dependencies: Some(&[
            "interface",
            "data",
            "protocol",
            "scripts",
            "cluster",
            "keyspace",
            "item",
            "l1",
            "l2",
            "bytes",
            "hashbrown",
            "slab",
            "xxhash-rust",
            "itoa",
            "hdrhistogram",
            "ring",
            "rpds",
        ]),
        std_banned: &["fs", "process", "thread"],
    },
    Crate {
        directory: "engine/vectors",
        dependencies: Some(&[]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/search",
        // `cache`: a query is a job on all cores. `frostem`: English stems. `xxhash-rust`: the keys of postings.
        dependencies: Some(&[
            "interface",
            "cache",
            "json",
            "vectors",
            "protocol",
            "keyspace",
            "item",
            "l1",
            "bytes",
            "frostem",
            "xxhash-rust",
        ]),
        std_banned: &["fs", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/admin",
        dependencies: Some(&[
            "interface",
            "cache",
            "protocol",
            "keyspace",
            "item",
            "l1",
            "l2",
            "cluster",
            "bytes",
            "itoa",
            "xxhash-rust",
            "ring",
        ]),
        std_banned: &["fs", "process", "thread"],
    },
    Crate { directory: "engine/families", dependencies: None, std_banned: &[] },
    Crate { directory: "engine/rig", dependencies: None, std_banned: &[] },
    Crate {
        directory: "engine/mesh",
        dependencies: Some(&["rtrb"]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/cluster",
        dependencies: Some(&[]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/environment",
        dependencies: Some(&["client", "object_store", "rustix", "thiserror", "tokio"]),
        std_banned: &[],
    },
    Crate {
        directory: "engine/consensus",
        // Raft, its storage and its protocol, none of which the data path uses.
        dependencies: Some(&[
            "cluster",
            "environment",
            "tls",
            "openraft",
            "redb",
            "thiserror",
            "tokio",
            "tokio-stream",
            "tokio-rustls",
            "tower",
            "hyper-util",
            "tonic",
            "tonic-prost",
            "tonic-health",
            "tonic-reflection",
            "prost",
            "futures-util",
            "tracing",
        ]),
        std_banned: &["os", "process", "thread"],
    },
    Crate {
        directory: "engine/origin",
        // PostgreSQL's protocols, and of Pinion only TLS and RESP. `toml`: templates. `serde_json`: query plans.
        dependencies: Some(&[
            "client",
            "environment",
            "protocol",
            "tokio",
            "bucket",
            "tls",
            "tokio-rustls",
            "postgres-protocol",
            "percent-encoding",
            "socket2",
            "whoami",
            "rustix",
            "hashbrown",
            "serde_json",
            "futures-util",
            "bytes",
            "toml",
            "xxhash-rust",
            "hdrhistogram",
            "tracing",
        ]),
        std_banned: &["os", "process", "thread"],
    },
    Crate {
        directory: "engine/status",
        dependencies: Some(&["serde"]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "engine/advisor",
        dependencies: Some(&["keyspace", "l1", "status", "hashbrown"]),
        std_banned: &["fs", "io", "net", "os", "process", "thread", "time"],
    },
    Crate {
        directory: "clients/rust",
        // Applications link it, so it has nothing of the server. `rustix`: a clock that counts suspend.
        dependencies: Some(&[
            "client",
            "protocol",
            "bytes",
            "quick_cache",
            "rustix",
            "rustls",
            "tokio",
            "tokio-rustls",
        ]),
        std_banned: &["process", "thread"],
    },
    Crate {
        directory: "engine/reactor",
        dependencies: Some(&[
            "environment",
            "uring",
            "protocol",
            "tls",
            "client",
            "cache",
            "cluster",
            "l2",
            "mesh",
            "bytes",
            "hashbrown",
            "itoa",
            "libc",
            "memchr",
            "rustix",
            "tikv-jemalloc-sys",
            "tikv-jemallocator",
            "tracing",
            "glommio",
            "glommio-socket2",
            "socket2",
            "futures-io",
        ]),
        std_banned: &["process", "thread"],
    },
    Crate { directory: "engine/allocator", dependencies: Some(&["reactor"]), std_banned: &[] },
    Crate {
        directory: "engine/settings",
        dependencies: Some(&[
            "environment",
            "protocol",
            "tls",
            "client",
            "cache",
            "origin",
            "bucket",
            "status",
            "clap",
            "glob",
            "serde",
            "toml",
            "toml_edit",
            "tracing",
        ]),
        std_banned: &["thread"],
    },
    Crate {
        directory: "engine/durability",
        // `clap`, `httpdate` and `indicatif`: `pinion-l2`.
        dependencies: Some(&[
            "environment",
            "uring",
            "protocol",
            "tls",
            "client",
            "cache",
            "cluster",
            "l2",
            "reactor",
            "settings",
            "clap",
            "httpdate",
            "indicatif",
            "ring",
            "rustix",
            "tempfile",
            "tracing",
            "xxhash-rust",
        ]),
        std_banned: &[],
    },
    Crate {
        directory: "engine/read-through",
        dependencies: Some(&["environment", "cache", "origin", "reactor", "settings", "rustix"]),
        std_banned: &["fs", "net", "process", "thread"],
    },
    Crate { directory: "ctl", dependencies: None, std_banned: &[] },
    Crate { directory: "engine/server", dependencies: None, std_banned: &[] },
    Crate { directory: "engine/sim", dependencies: None, std_banned: &["thread"] },
    Crate { directory: "engine/cluster-sim", dependencies: None, std_banned: &[] },
    Crate { directory: "bench", dependencies: None, std_banned: &[] },
    Crate {
        directory: "system-tests/harness",
        // Nothing of the server, so that a change to it rebuilds neither the benchmarks nor `testkit`.
        dependencies: Some(&[
            "client",
            "status",
            "clap",
            "core_affinity",
            "indicatif",
            "libc",
            "mio",
            "rand",
            "rand_distr",
            "rustix",
            "serde",
            "serde_json",
            "signal-hook",
            "socket2",
            "tempfile",
        ]),
        std_banned: &[],
    },
    Crate { directory: "system-tests/scenarios", dependencies: None, std_banned: &[] },
    Crate { directory: "tuning", dependencies: None, std_banned: &[] },
    Crate { directory: "scripts/tidy", dependencies: None, std_banned: &[] },
    Crate { directory: "scripts/protogen", dependencies: None, std_banned: &[] },
    Crate { directory: "testkit", dependencies: None, std_banned: &[] },
];

/// Top-level crates, which nothing may depend on.
const NEVER_IMPORTED: &[&str] = &[
    "pinion-sim",
    "pinion-cluster-sim",
    "sim",
    "pinion-bench",
    "bench",
    "pinion-tune",
    "tuning",
    "pinion-tidy",
    "tidy",
    "testkit",
    "rig",
];

/// The crates of `pinion-bench`, and what they may not depend on: an edit to a command must not rebuild them.
const BENCH_CRATES: &[&str] = &["bench", "system-tests/scenarios"];
const NOT_FOR_BENCH: &[&str] = &["cache", "reactor", "settings", "durability", "read-through", "pinion"];

/// Finds dependencies that `CRATES` does not allow, and crates that it does not list.
pub fn dependencies(tree: &Tree) -> Vec<Finding> {
    tree.manifests.iter().filter(|manifest| !is_fuzz(&manifest.path)).flat_map(check_manifest).collect()
}

/// Finds uses of banned std modules.
pub fn std_modules(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.rust.iter().filter(|file| !file.path.contains("/fuzz/")) {
        let Some(entry) = CRATES.iter().find(|entry| file.path.starts_with(&format!("{}/", entry.directory))) else {
            continue;
        };
        let used = uses(file, "std");
        let banned = used.iter().filter(|(module, line)| entry.std_banned.contains(module) && !file.is_test_at(*line));
        findings.extend(banned.map(|(module, line)| {
            let what = format!("{} must not use `std::{module}`: pass its effects in as an argument", entry.directory);
            Finding::new(&file.path, *line, what)
        }));
    }
    findings
}

fn check_manifest(manifest: &TextFile) -> Vec<Finding> {
    let directory = manifest.path.trim_end_matches("/Cargo.toml");
    let Some(entry) = CRATES.iter().find(|entry| entry.directory == directory) else {
        let what = "this crate is not in the import table: add it to scripts/tidy/src/rules/imports.rs";
        return vec![Finding::new(&manifest.path, 1, what)];
    };
    let document = match DeTable::parse(&manifest.text) {
        Ok(document) => document.into_inner(),
        Err(error) => return vec![Finding::new(&manifest.path, 1, format!("invalid TOML: {}", error.message()))],
    };
    let mut findings = Vec::new();
    for (name, offset) in named_dependencies(&document) {
        let allowed = match entry.dependencies {
            Some(allowed) => allowed.contains(&name.as_str()),
            None if BENCH_CRATES.contains(&directory) && NOT_FOR_BENCH.contains(&name.as_str()) => false,
            None => !NEVER_IMPORTED.contains(&name.as_str()),
        };
        if !allowed {
            let line = 1 + manifest.text.bytes().take(offset).filter(|&byte| byte == b'\n').count();
            let what = format!(
                "{directory} may not import `{name}`: scripts/tidy/src/rules/imports.rs lists its dependencies"
            );
            findings.push(Finding::new(&manifest.path, line, what));
        }
    }
    findings
}

/// Every entry of `[dependencies]` and `[target.*.dependencies]`, with its byte offset. Dev and build dependencies are
/// left out, since they are not restricted.
fn named_dependencies(document: &DeTable<'_>) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    let mut tables = vec![document];
    if let Some(DeValue::Table(targets)) = document.get("target").map(|value| value.get_ref()) {
        tables.extend(targets.values().filter_map(|value| value.get_ref().as_table()));
    }
    for table in tables {
        if let Some(DeValue::Table(list)) = table.get("dependencies").map(|value| value.get_ref()) {
            found.extend(list.keys().map(|key| (key.get_ref().to_string(), key.span().start)));
        }
    }
    found
}

/// The modules of `root` that a file refers to, with their lines. Finds both `std::fs` and `std::{fs, io::Read}`.
pub fn uses<'a>(file: &'a RustFile, root: &str) -> Vec<(&'a str, usize)> {
    let tokens = &file.tokens;
    let mut found = Vec::new();
    for at in 0..tokens.len().saturating_sub(2) {
        if tokens[at].text != root || tokens[at + 1].text != "::" {
            continue;
        }
        if tokens[at + 2].text != "{" {
            found.push((tokens[at + 2].text.as_str(), tokens[at + 2].line));
            continue;
        }
        let mut depth = 0;
        for pair in tokens[at + 2..].windows(2) {
            match pair[0].text.as_str() {
                "{" => depth += 1,
                "}" => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                break;
            }
            if depth == 1 && matches!(pair[0].text.as_str(), "{" | ",") {
                found.push((pair[1].text.as_str(), pair[1].line));
            }
        }
    }
    found
}

/// True for the manifest of a fuzz target, which is a separate workspace and so is not checked.
fn is_fuzz(path: &str) -> bool {
    path.ends_with("fuzz/Cargo.toml")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::apply_rule;

    #[test]
    fn a_dependency_outside_the_table_is_found_with_its_line() {
        let check = |path, text: &str, expected: &[&str]| {
            let found = apply_rule(dependencies, path, text);
            let places: Vec<_> = found.iter().map(|finding| finding.split(": scripts/tidy").next().unwrap()).collect();
            assert_eq!(places, expected, "{path} {text}");
        };
        let protocol = "net/protocol/Cargo.toml";
        check(protocol, "[dependencies]\nbytes.workspace = true\n", &[]);
        let found = "net/protocol/Cargo.toml:2: net/protocol may not import `uring`";
        check(protocol, "[dependencies]\nuring.workspace = true\n", &[found]);
        check(protocol, "[dependencies]\nuring = { path = \"../uring\" }\n", &[found]);
        check(protocol, "[target.'cfg(unix)'.dependencies]\nuring.workspace = true\n", &[found]);
        check(protocol, "[dependencies.uring]\nworkspace = true\n", &[&found.replace(":2:", ":1:")]);
        check(protocol, "[dev-dependencies]\nproptest.workspace = true\n", &[]);
        let found = "engine/server/Cargo.toml:2: engine/server may not import `pinion-sim`";
        check("engine/server/Cargo.toml", "[dependencies]\npinion-sim.workspace = true\n", &[found]);
        check("engine/server/Cargo.toml", "[dependencies]\nuring.workspace = true\nclap = \"4\"\n", &[]);
        let found = "bench/Cargo.toml:2: bench may not import `cache`";
        check("bench/Cargo.toml", "[dependencies]\ncache.workspace = true\nkeyspace.workspace = true\n", &[found]);
    }

    #[test]
    fn an_unknown_crate_is_found() {
        assert_eq!(apply_rule(dependencies, "engine/new/Cargo.toml", "").len(), 1);
        assert_eq!(apply_rule(dependencies, "net/protocol/fuzz/Cargo.toml", "").len(), 0);
        assert_eq!(apply_rule(dependencies, "net/protocol/Cargo.toml", "[dependencies").len(), 1);
    }

    #[test]
    fn a_sans_io_crate_that_knows_the_world_is_found() {
        let check = |text, expected: usize| {
            assert_eq!(apply_rule(std_modules, "net/protocol/src/lib.rs", text).len(), expected, "{text}");
        };
        check("use std::fmt;", 0);
        check("use std::{fmt, ops::Range};", 0);
        check("use std::time::Instant;", 1);
        check("use std::{fmt, time::{Duration, Instant}, net};", 2);
        check("use std::{fmt::{self, Display}, ops};", 0);
        check("fn a() { std::fs::read(\"a\"); }", 1);
        check("m!(std::thread::yield_now());", 1);
        check("#[cfg(test)]\nmod tests {\n    use std::fs;\n}", 0);
        assert!(apply_rule(std_modules, "engine/server/src/lib.rs", "use std::time::Instant;").is_empty());
    }

    #[test]
    fn every_crate_of_the_table_is_there_once() {
        for entry in CRATES {
            assert_eq!(
                CRATES.iter().filter(|other| other.directory == entry.directory).count(),
                1,
                "{}",
                entry.directory
            );
        }
    }
}
