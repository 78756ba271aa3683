//! Keeps the generated files of the repository current.

use std::path::Path;
use std::{env, fs};

/// Compares a file of the repository with `generate(its content)`, or rewrites it if `PINION_UPDATE_DOCS=1` is set.
pub fn check_generated(name: &str, generate: impl FnOnce(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
    let current = fs::read_to_string(&path).unwrap_or_default();
    let expected = generate(&current);
    if current != expected {
        let may_update = env::var_os("PINION_UPDATE_DOCS").is_some_and(|value| value == "1");
        assert!(may_update, "{name} is out of date; run this test with PINION_UPDATE_DOCS=1 to rewrite it");
        fs::write(&path, expected).unwrap();
    }
}
