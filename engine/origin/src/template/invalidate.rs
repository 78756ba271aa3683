//! The `invalidate` setting: how the database reports changes, and which keys a changed row affects.

use super::Pattern;
use super::table::{HOUR_MS, NAME_BYTES_MAX, ParseError, Table, is_name, text};

const TABLES_MAX: usize = 32;

/// How the database reports changes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Invalidate {
    Replication(Published),
    Channel(String),
}

/// Tables in a publication.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Published {
    pub publication: String,
    /// Never empty.
    pub tables: Vec<Watched>,
    pub slot: Option<String>,
}

/// A table, with the mapping from its rows to keys.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Watched {
    /// The table's name as written in SQL: with or without its schema, quoted or not.
    pub table: String,
    /// The columns that hold the values of the key's parameters, or those that `lookup` takes. If there are none, a
    /// change affects every key.
    pub columns: Vec<String>,
    /// A query from arrays of those columns' values to the ids that they affect.
    pub lookup: Option<String>,
}

/// Parses the `invalidate` table of an origin, and returns it with its `max-lag-ms`.
pub(super) fn parse(origin: &Table, key: &Pattern) -> Result<Option<(Invalidate, u64)>, ParseError> {
    let Some(value) = origin.entries.get("invalidate") else { return Ok(None) };
    let no_table = "`invalidate` is not a table; write { publication = ..., table = ..., key = ... }";
    let table = Table::new(value).ok_or_else(|| origin.error_at("invalidate", no_table))?;
    let invalidate = if let Some(channel) = table.text("channel")? {
        table.allow_only("channel, max-lag-ms")?;
        if channel.len() > NAME_BYTES_MAX {
            return Err(table.error_at("channel", "`channel` is too long; use at most 63 bytes"));
        }
        Invalidate::Channel(channel)
    } else {
        table.allow_only("publication, table, key, tables, slot, channel, max-lag-ms")?;
        let slot = table.text("slot")?;
        if slot.as_ref().is_some_and(|slot| !is_name(slot, b"_")) {
            return Err(table.error_at("slot", "`slot` is malformed; use at most 63 of a-z, 0-9 and _"));
        }
        let publication = table.required("publication")?;
        Invalidate::Replication(Published { publication, tables: tables(&table, key)?, slot })
    };
    Ok(Some((invalidate, table.integer("max-lag-ms", 1000, 10..=HOUR_MS)?)))
}

/// The table that `invalidate` names itself, and those of its `tables`.
fn tables(invalidate: &Table, key: &Pattern) -> Result<Vec<Watched>, ParseError> {
    let mut tables = Vec::new();
    if invalidate.get("tables").is_none() || invalidate.get("table").or(invalidate.get("key")).is_some() {
        tables.push(watched(invalidate, key)?);
    }
    let Some(list) = invalidate.get("tables") else { return Ok(tables) };
    let malformed = || {
        invalidate
            .error_at("tables", format!("`tables` is malformed; list 1 to {TABLES_MAX} {{ table = ..., key = ... }}"))
    };
    for entry in list.as_array().filter(|list| (1..=TABLES_MAX).contains(&list.len())).ok_or_else(malformed)?.iter() {
        let table = Table::new(entry).ok_or_else(malformed)?;
        table.allow_only("table, key, lookup")?;
        tables.push(watched(&table, key)?);
    }
    Ok(tables)
}

fn watched(table: &Table, key: &Pattern) -> Result<Watched, ParseError> {
    let (name, lookup, wanted) = (table.required("table")?, table.sql("lookup")?, key.types().len());
    let columns = match table.get("key") {
        None if wanted == 0 => Some(Vec::new()),
        None => {
            let what = "`key` is missing; name the column that holds the id, or write [] to flush on every change";
            return Err(table.error_at("key", what));
        }
        Some(value) => match value.as_array() {
            Some(list) => list.iter().map(|column| text(column.get_ref())).collect(),
            None => text(value).map(|column| vec![column]),
        },
    };
    let columns = columns.ok_or_else(|| table.error_at("key", "`key` is malformed; name a column, or list several"))?;
    if lookup.is_some() && (columns.is_empty() || wanted == 0) {
        return Err(table.error_at("lookup", "`lookup` maps columns to ids; name them in `key`, or remove it"));
    }
    if lookup.is_none() && ![0, wanted].contains(&columns.len()) {
        let count = columns.len();
        let what = format!("`key` names {count} columns for {wanted} parameters; name one for each, or add `lookup`");
        return Err(table.error_at("key", what));
    }
    Ok(Watched { table: name, columns, lookup })
}
