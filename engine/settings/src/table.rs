//! The macro that generates `Settings` and one descriptor per field, and lookups by name.
//!
//! Invariants
//! - A setting's name is its field's name with `-` for `_`.
//! - A field and its descriptor come from one entry, so neither can exist without the other.

use cache::config::{Form, SECRET_PLACEHOLDER};

use super::{GROUPS, InvalidValue, Settings};

/// When a setting may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Only by flag or config file; CONFIG SET rejects it.
    AtStart,
    /// Like `AtStart`, because changing it would let a client write files anywhere.
    Protected,
    /// Also by CONFIG SET.
    AnyTime,
}

/// Describes one setting for the flags, the config file, CONFIG and `--help`.
pub struct Setting {
    /// The name of the flag (after `--`), config file key and CONFIG parameter.
    pub name: &'static str,
    /// The heading under which `--help` lists it.
    pub group: &'static str,
    /// The help text.
    pub doc: &'static str,
    /// The default, as a user would write it.
    pub default: &'static str,
    /// When it may change.
    pub change: Change,
    /// The placeholder for the value in `--help`.
    pub placeholder: fn() -> &'static str,
    /// The value's type in the config file.
    pub form: fn() -> Form,
    /// The valid range; empty if `doc` describes it.
    pub range: fn() -> String,
    /// A valid value that differs from the default where there is one.
    pub example: fn() -> String,
    /// Parses a value and stores it, without the checks that involve other settings.
    pub put: fn(&mut Settings, &str) -> Result<(), InvalidValue>,
    pub(super) show: fn(&Settings) -> String,
}

/// Aliases from Redis and Valkey, as pairs of alias and name. CONFIG, the config file and the flags accept both.
const ALIASES: &[(&str, &str)] = &[
    ("slaveof", "replicaof"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("primaryuser", "masteruser"),
    ("primaryauth", "masterauth"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("slave-announce-ip", "replica-announce-ip"),
    ("slave-announce-port", "replica-announce-port"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slave-read-only", "replica-read-only"),
    ("slave-priority", "replica-priority"),
    ("cluster-slave-no-failover", "cluster-replica-no-failover"),
    ("cluster-slave-validity-factor", "cluster-replica-validity-factor"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// The name of the setting that renames and disables commands.
pub(super) const RENAME_COMMAND: &str = "rename-command";

/// Settings whose value may be several unquoted words, on the command line and in a redis.conf.
const MULTI_WORD: [&str; 6] =
    ["bind", "client-output-buffer-limit", "cores", "latency-tracking-info-percentiles", "replicaof", "save"];

impl Setting {
    /// Finds a setting by name or alias, ignoring case as Redis does.
    pub fn find(name: &str) -> Option<&'static Setting> {
        let alias = ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name));
        let name = alias.map_or(name, |(_, name)| name);
        Settings::TABLE.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
    }

    /// Whether the value may be several words.
    pub fn takes_words(&self) -> bool {
        MULTI_WORD.contains(&self.name)
    }

    /// Whether the value must be kept out of messages.
    pub fn is_secret(&self) -> bool {
        (self.placeholder)() == SECRET_PLACEHOLDER
    }

    /// The setting's aliases.
    pub fn aliases(&self) -> impl Iterator<Item = &'static str> {
        ALIASES.iter().filter(|(_, name)| *name == self.name).map(|(alias, _)| *alias)
    }

    /// The known name closest to a misspelt one, if any is close.
    pub fn nearest(name: &str) -> Option<&'static str> {
        let name = name.to_ascii_lowercase().replace('_', "-");
        let wrong = |known: &str| match name.len() >= 3 && known.starts_with(&name) {
            true => 1,
            false => distance(&name, known),
        };
        let known = Settings::names().map(|known| (wrong(known), known));
        // Up to a third of the letters may be wrong: `prt` finds `port`, and `foo` finds nothing.
        known.min().filter(|&(wrong, known)| wrong * 3 <= known.len().max(3)).map(|(_, known)| known)
    }
}

/// The edit distance, counting insertions, deletions, substitutions and swaps of adjacent letters.
pub(super) fn distance(from: &str, to: &str) -> usize {
    let (from, to) = (from.as_bytes(), to.as_bytes());
    let at = |i: usize, j: usize| i * (to.len() + 1) + j;
    let mut edits = Vec::with_capacity(at(from.len() + 1, 0));
    edits.extend(0..=to.len());
    for i in 1..=from.len() {
        edits.push(i);
        for j in 1..=to.len() {
            let replaced = edits[at(i - 1, j - 1)] + usize::from(from[i - 1] != to[j - 1]);
            let mut best = replaced.min(edits[at(i - 1, j)] + 1).min(edits[at(i, j - 1)] + 1);
            if i > 1 && j > 1 && from[i - 1] == to[j - 2] && from[i - 2] == to[j - 1] {
                best = best.min(edits[at(i - 2, j - 2)] + 1);
            }
            edits.push(best);
        }
    }
    edits[at(from.len(), to.len())]
}

/// Defines `Settings` from the cache's table, followed by the server's. The `@all` arm shows the syntax of both tables.
macro_rules! define_settings {
    (cache { $($cache:tt)+ } $($server:tt)+) => {
        define_settings! { @all $($cache)+ $($server)+ }
        define_settings! { @cache $($cache)+ }
    };
    (@cache $($group:tt { $(
        $(#[$doc:meta])+
        $field:ident: $type:ty = $default:literal in $kind:expr, $change:ident;
    )+ })+) => {
        impl Settings {
            /// A copy of the settings that the cache reads.
            pub fn for_cache(&self) -> CacheSettings {
                CacheSettings { $($( $field: Clone::clone(&self.$field), )+)+ }
            }
        }
    };
    (@all $($group:tt { $(
        $(#[doc = $doc:literal])+
        $field:ident: $type:ty = $default:literal in $kind:expr, $change:ident;
    )+ })+) => {
        /// The parsed values of all settings.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Settings {
            $($( $(#[doc = $doc])+ pub $field: $type, )+)+
        }

        impl Default for Settings {
            fn default() -> Settings {
                Settings { $($( $field: $kind.parse($default).expect("a test parses every default"), )+)+ }
            }
        }

        impl Settings {
            /// The descriptors of all settings.
            pub const TABLE: &'static [Setting] = &[$($(Setting {
                name: cache::name_of_setting!($field),
                group: $group,
                doc: concat!($($doc),+),
                default: $default,
                change: Change::$change,
                placeholder: || $kind.placeholder(),
                form: || $kind.form(),
                range: || $kind.range(),
                example: || $kind.example(),
                put: |settings, text| {
                    settings.$field = $kind.change(&settings.$field, text)?;
                    Ok(())
                },
                show: |settings| $kind.show(&settings.$field),
            },)+)+];
        }
    };
}
pub(super) use define_settings;

impl Settings {
    /// All settings in the order of `--help`.
    pub(super) fn by_group() -> impl Iterator<Item = &'static Setting> {
        GROUPS.iter().flat_map(|group| Settings::TABLE.iter().filter(move |setting| setting.group == *group))
    }

    /// The names of all settings, followed by the aliases.
    pub(super) fn names() -> impl Iterator<Item = &'static str> {
        Settings::by_group().map(|setting| setting.name).chain(ALIASES.iter().map(|(alias, _)| *alias))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_use_dashes_and_are_unique() {
        let names: HashSet<_> = Settings::names().collect();
        assert!(names.contains("client-output-buffer-limit"));
        assert_eq!(
            names.len(),
            Settings::TABLE.len() + ALIASES.len(),
            "a duplicate name, or a group missing from GROUPS"
        );
    }

    #[test]
    fn every_alias_finds_its_setting() {
        for (alias, name) in ALIASES {
            assert_eq!(Setting::find(&alias.to_uppercase()).map(|setting| setting.name), Some(*name));
            assert!(Setting::find(name).unwrap().aliases().any(|known| known == *alias));
        }
    }

    #[test]
    fn every_setting_has_a_sentence_of_documentation() {
        for setting in Settings::TABLE {
            assert!(setting.doc.trim().len() > 8 && setting.doc.trim_end().ends_with('.'), "{}", setting.name);
        }
    }

    #[test]
    fn defaults_and_examples_round_trip() {
        for setting in Settings::TABLE {
            for text in [setting.default.to_string(), (setting.example)()] {
                let mut settings = Settings::default();
                (setting.put)(&mut settings, &text).unwrap_or_else(|e| panic!("{} {text}: {e:?}", setting.name));
                let shown = (setting.show)(&settings);
                let mut again = Settings::default();
                (setting.put)(&mut again, &shown).unwrap_or_else(|e| panic!("{} {shown}: {e:?}", setting.name));
                assert_eq!(again, settings, "{} {text} shown as {shown}", setting.name);
            }
        }
    }

    #[test]
    fn a_name_is_found_in_any_case() {
        assert_eq!(Setting::find("MaxMemory").map(|s| s.name), Some("maxmemory"));
        assert!(Setting::find("max-memory").is_none());
    }

    #[test]
    fn typos_find_the_nearest_setting() {
        let check = |typed, expected: Option<&str>| assert_eq!(Setting::nearest(typed), expected, "{typed}");
        check("prt", Some("port"));
        check("maxmemroy", Some("maxmemory"));
        check("max-memory", Some("maxmemory"));
        check("maxmemory_policy", Some("maxmemory-policy"));
        check("MAXCLIENT", Some("maxclients"));
        check("spin", Some("spin-us"));
        check("foo", None);
        check("", None);
        check("replicof", Some("replicaof"));
        check("loadmodule", None);
    }

    #[test]
    fn distance_counts_edits() {
        let check = |from, to, expected| assert_eq!(distance(from, to), expected, "{from} {to}");
        check("", "", 0);
        check("", "abc", 3);
        check("abc", "abc", 0);
        check("abc", "abd", 1);
        check("abc", "acb", 1);
        check("abc", "bc", 1);
        check("kitten", "sitting", 3);
    }
}
