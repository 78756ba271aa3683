//! Keeps the `dist` profile fully optimized, although it inherits the overrides of `release`.

use crate::{Finding, Tree};

const MANIFEST: &str = "Cargo.toml";

/// Finds the packages whose optimization level `release` lowers and `dist` does not restore.
pub fn dist_overrides(tree: &Tree) -> Vec<Finding> {
    let Some(manifest) = tree.texts.iter().find(|file| file.path == MANIFEST) else { return Vec::new() };
    let levels = |header: &'static str| {
        let lines = manifest.text.lines().zip(1..).skip_while(move |(line, _)| *line != header).skip(1);
        let table = lines.take_while(|(line, _)| !line.starts_with('['));
        table.filter_map(|(line, number)| Some((line.split_once(".opt-level = ")?, number)))
    };
    let is_restored = |name| levels("[profile.dist.package]").any(|(entry, _)| entry == (name, "3"));
    let lowered = levels("[profile.release.package]").filter(|((name, _), _)| !is_restored(*name));
    let what = |name| format!("`dist` inherits this: add `{name}.opt-level = 3` to [profile.dist.package]");
    lowered.map(|((name, _), line)| Finding::new(MANIFEST, line, what(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::apply_rule;

    #[test]
    fn an_override_that_dist_does_not_undo_is_found() {
        let text = "[profile.release.package]\na.opt-level = 0\nb.opt-level = 0\n[profile.dist.package]\n\
                    a.opt-level = 3\n[profile.dev.package]\nb.opt-level = 3\n";
        let found = apply_rule(dist_overrides, MANIFEST, text);
        assert!(matches!(&found[..], [only] if only.starts_with("Cargo.toml:3: ")), "{found:?}");
    }
}
