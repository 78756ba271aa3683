//! A template's `write` statement. All writes of a batch run in one transaction.
//!
//! Invariants
//! - A write is sent again only if PostgreSQL has reported that its transaction was rolled back.
//! - The writes of one request take effect together or not at all.
//! - A transaction of several requests gives up a lock wait long before PostgreSQL looks for deadlocks, so batching
//!   never aborts a transaction of the application.

use super::queue::Member;
use super::statement::{Description, Limit, describe};
use crate::Template;
use crate::postgres::{Cause, Event, Failure, Session, Type};
use std::sync::atomic::Ordering::Relaxed;

const BATCH_LOCK_TIMEOUT: &str = "20ms";
const NO_ROW: &str = "the write changed no row";

pub(crate) struct Write(pub Description);

/// A transaction that did not commit.
pub(super) struct RolledBack {
    /// The member that has caused it, if one has.
    pub member_index: Option<usize>,
    pub failure: Failure,
}

impl Write {
    /// Describes the statement and checks it.
    pub async fn prepare(session: &mut Session, template: &Template, limit: Limit<'_>) -> Result<Write, Failure> {
        let sql = template.write.as_deref().ok_or("the template has no `write`")?;
        let hints = Vec::from_iter(template.key.types().map(|id_type| Type::oids(id_type.sql_types()[0])[0]));
        let described = describe(session, sql, &hints, limit).await?;
        if described.parameters.len() != hints.len() + 1 {
            return Err(Failure::schema(&match hints.len() {
                0 => "`write` must take one parameter; use $1 for the value".into(),
                1 => "`write` must take two parameters; use $1 for the id and $2 for the value".into(),
                count => format!("`write` must take the ids as $1 to ${count}; use ${} for the value", count + 1),
            }));
        }
        for (index, (id_type, found)) in template.key.types().zip(&described.parameters).enumerate() {
            id_type.check(&format!("${} of `write`", index + 1), found).map_err(|what| Failure::schema(&what))?;
        }
        Ok(Write(described))
    }

    /// Runs the writes that have no result yet, and sets their results if the transaction commits. The outer error
    /// means that the connection is lost.
    pub(super) async fn run(
        &self,
        session: &mut Session,
        template: &Template,
        members: &[Member],
    ) -> Result<Result<(), RolledBack>, Failure> {
        let is_due = |member: &Member| member.write.as_ref().is_some_and(|write| write.result.get().is_none());
        let due = Vec::from_iter(members.iter().enumerate().filter(|(_, member)| is_due(member)));
        let writes = || due.iter().filter_map(|(_, member)| member.write.as_ref());
        // A write that changes no row must undo the others of its request, so the commit waits for their counts.
        let is_explicit = due.iter().any(|(_, member)| member.keys.len() > 1);
        let statements = self.queue(session, template, &due, is_explicit)?;
        writes().for_each(|write| write.is_sent.store(true, Relaxed));
        let mut unchanged = Vec::new();
        let note = |index: usize, event| {
            if let Event::Done(Some(0)) = event {
                unchanged.extend(statements.get(index).copied().flatten());
            }
        };
        let mut result = session.run(note).await;
        let mut member_index = statements.get(session.completed_count).copied().flatten();
        if is_explicit && result.is_ok() {
            member_index = unchanged.iter().copied().find(|index| members[*index].keys.len() > 1);
            session.queue(if member_index.is_some() { "ROLLBACK" } else { "COMMIT" }, &[])?;
            result = session.run(|_, _| ()).await.and(member_index.map_or(Ok(()), |_| Err(NO_ROW.into())));
        }
        match result {
            Err(failure) if failure.cause == Cause::Lost => Err(failure),
            Err(failure) => {
                writes().for_each(|write| write.is_sent.store(false, Relaxed));
                Ok(Err(RolledBack { member_index, failure }))
            }
            Ok(()) => {
                for ((index, _), write) in due.iter().zip(writes()) {
                    let is_unchanged = unchanged.binary_search(index).is_ok();
                    let _ = write.result.set(if is_unchanged { Err(NO_ROW.into()) } else { Ok(()) });
                }
                Ok(Ok(()))
            }
        }
    }

    /// Queues the transaction. Returns, for each of its statements, the index of the member that it belongs to.
    fn queue(
        &self,
        session: &mut Session,
        template: &Template,
        due: &[(usize, &Member)],
        is_explicit: bool,
    ) -> Result<Vec<Option<usize>>, Failure> {
        let timeout_ms = template.timeout.as_millis().to_string();
        let mut settings = vec![("statement_timeout", &timeout_ms[..])];
        settings.extend((due.len() > 1).then_some(("lock_timeout", BATCH_LOCK_TIMEOUT)));
        if is_explicit {
            settings.push(("idle_in_transaction_session_timeout", "5s"));
            session.queue("BEGIN", &[])?;
        }
        session.queue_settings(&settings, "NULL")?;
        session.queue_parse(template.write.as_deref().unwrap_or_default(), &self.0.declared)?;
        let binary = Vec::from_iter(self.0.parameters.iter().map(|parameter| parameter.is("bytea")));
        let mut statements = vec![None; 1 + usize::from(is_explicit)];
        for (index, member) in due {
            for (key, value) in member.keys.iter().zip(member.write.iter().flat_map(|write| &write.values)) {
                let mut parameters = template.key.id(key).and_then(|id| template.key.values(id)).unwrap_or_default();
                parameters.push(value);
                session.queue_bind(&parameters, &binary, &[])?;
                session.queue_execute()?;
                statements.push(Some(*index));
            }
        }
        Ok(statements)
    }
}
