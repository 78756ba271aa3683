//! pinion-json: JSON documents, with the commands and paths of Redis 8.
//!
//! A document is stored as its text in normal form, so it takes no more memory than a string, is compressed like one,
//! and is returned without being serialized. A path is evaluated by scanning that text, and an edit writes a new one.
//!
//! ```text
//! commands          one file for each kind of command
//! selector          what search indexes read
//! encoding, cbor    the value type: RDB fields
//! render, patch     replies, and edits
//! path              JSONPath and legacy paths
//! text              the normal form: parsing, navigating and comparing
//! meter             steps, and the limit of a path's cost
//! ```
//!
//! Invariants
//! - Stored text is in normal form. All other text passes `text::parse` first.
//! - A command that fails changes nothing.
#![forbid(unsafe_code)]

mod cbor;
mod commands;
mod encoding;
mod meter;
mod patch;
mod path;
mod render;
mod selector;
#[cfg(test)]
mod tests;
mod text;

use interface::{Family, Module, Sample};

pub use self::selector::{Content, Selected, Selector};

/// The type of documents.
pub const TYPE: keyspace::Type = keyspace::Type::Module(encoding::IDENTITY.code);

/// The `JSON.*` commands.
pub static FAMILY: Family = Family { commands: commands::COMMANDS, module: Some(&MODULE) };

static MODULE: Module = Module {
    name: "ReJSON",
    version: 80800,
    category: "@json",
    title: "JSON",
    types: &[&encoding::Json],
    sample: Sample {
        create: sample,
        arguments: &[
            ("path", &["$", "$.list", "$.list[*].id", "$..flag", ".text", "$.list[?(@.id>1)]", "$.new"]),
            ("value", &["7", "\"more\"", "{\"list\": null, \"other\": [1.50]}"]),
            ("number", &["2", "0.5"]),
        ],
    },
};

/// A document of which about half is a list of objects, and half is one string.
fn sample(key: &str, elements: usize, bytes: usize) -> Vec<Vec<String>> {
    let name = "n".repeat((bytes / 2 / elements).saturating_sub(22));
    let list = Vec::from_iter((0..elements).map(|id| format!(r#"{{"id":{id},"name":"{name}"}}"#))).join(",");
    let document = format!(r#"{{"list":[{list}],"text":"{}","flag":true}}"#, "t".repeat(bytes / 2));
    vec![vec!["JSON.SET".to_owned(), key.to_owned(), "$".to_owned(), document]]
}
