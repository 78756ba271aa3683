//! What all statements of a template have in common: their description, and ids as their results.

use crate::Pattern;
use crate::postgres::{CONTROL_TIMEOUT, Column, Event, Failure, Row, Session, Type, within};

/// Errors that arise because the type of a parameter cannot be inferred, as in `unnest($1)`.
const UNTYPED_CODES: [&str; 3] = ["42725", "42P18", "42804"];

/// A setting that limits how long a statement waits, and its value.
pub(crate) type Limit<'a> = (&'a str, &'a str);

pub(crate) struct Description {
    /// The types to parse the statement with.
    pub declared: Vec<u32>,
    pub parameter_oids: Vec<u32>,
    pub parameters: Vec<Type>,
    pub columns: Vec<Column>,
}

/// Parses a statement without running it. If it needs them, its parameters get the types in `hints`.
pub(crate) async fn describe(
    session: &mut Session,
    sql: &str,
    hints: &[u32],
    limit: Limit<'_>,
) -> Result<Description, Failure> {
    match describe_with(session, sql, &[], limit).await {
        Err(failure) if !hints.is_empty() && UNTYPED_CODES.contains(&&failure.code[..]) => {
            describe_with(session, sql, hints, limit).await
        }
        result => result,
    }
}

async fn describe_with(
    session: &mut Session,
    sql: &str,
    types: &[u32],
    limit: Limit<'_>,
) -> Result<Description, Failure> {
    session.queue_settings(&[limit], "NULL")?;
    session.queue_parse(sql, types)?;
    session.queue_describe()?;
    let (mut oids, mut columns) = (Vec::new(), Vec::new());
    let note = |_, event| match event {
        Event::Parameters(found) => oids = found,
        Event::Columns(found) => columns = found,
        Event::Row(_) | Event::Done(_) => {}
    };
    session.run(note).await?;
    let mut parameters = Vec::new();
    for oid in oids.iter().copied() {
        parameters.push(within(CONTROL_TIMEOUT, session.type_of(oid)).await?);
    }
    Ok(Description { declared: types.to_vec(), parameter_oids: oids, parameters, columns })
}

impl Description {
    /// Fails unless the first columns hold the values of the key's parameters. `name` is the statement's setting.
    pub async fn check_ids(&self, session: &mut Session, name: &str, key: &Pattern) -> Result<(), Failure> {
        if self.columns.len() < key.types().len() {
            return Err(Failure::schema(&format!("`{name}` returns too few columns; select the ids first")));
        }
        for (index, (id_type, column)) in key.types().zip(&self.columns).enumerate() {
            let place = if index == 0 { "the first column".into() } else { format!("column {}", index + 1) };
            let found = session.type_of(column.type_oid).await?;
            id_type.check(&format!("{place} of `{name}`"), &found).map_err(|what| Failure::schema(&what))?;
        }
        Ok(())
    }
}

/// The canonical id in the first columns of a row. `None` if no key can have it.
pub(crate) fn ids_of(row: &Row, key: &Pattern) -> Option<Vec<u8>> {
    key.id_of(&row.values().take(key.types().len()).collect::<Option<Vec<_>>>()?)
}
