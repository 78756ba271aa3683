//! Validates the templates against their databases and buckets before a server relies on them.
//!
//! Invariants
//! - Nothing changes: statements are only planned, no slot is created, and no setting outlasts its transaction. The
//!   exception is the probe object of a bucket that is written.

use crate::catalog::{Report, inspect};
use crate::changes::{Link, open_pair, publication_oid};
use crate::feed::{History, STANDBY_COLUMNS, ServerId, Standby};
use crate::postgres::{CONTROL_TIMEOUT, Failure, Session, within};
use crate::queries::{Limit, Write, describe};
use crate::template::{Format, Invalidate, Published, Servers};
use crate::worker::{Resolved, resolve, runtime};
use crate::{PostgresTemplate, Template, home, objects};
use bucket::Access;

const LIMIT: Limit<'_> = ("statement_timeout", "5s");

/// Connects, plans each statement and checks what invalidation needs. Blocks.
///
/// Returns a line per template, each followed by its warnings, or the first problem as one line.
pub fn check(templates: &[Template], access: &Access) -> Result<Vec<String>, String> {
    let (runtime, mut lines) = (runtime()?, Vec::new());
    let checked = templates.iter().zip(resolve(templates, access)?).try_for_each(|(template, resolved)| {
        let found = runtime.block_on(async {
            match resolved {
                Resolved::Postgres(template, servers) => {
                    within(3 * CONTROL_TIMEOUT, check_one(&template, &servers)).await.map_err(|failure| failure.text)
                }
                Resolved::Bucket(template, store) => {
                    let notice = template.delete_notice().map(|notice| format!("note: {notice}"));
                    objects::check(&template, &store).await.map(|line| [line].into_iter().chain(notice).collect())
                }
                Resolved::Home(template, target) => home::check(&template, &target).await,
            }
        });
        lines.extend(found.map_err(|why| template.labelled(&why))?.iter().map(|line| template.labelled(line)));
        Ok(())
    });
    // A file system that hangs must not keep the result from being shown.
    runtime.shutdown_background();
    checked.map(|()| lines)
}

/// Checks only what a server needs to start: connection strings and credentials, and the files that they name.
pub fn check_offline(templates: &[Template], access: &Access) -> Result<(), String> {
    resolve(templates, access).map(drop)
}

async fn check_one(template: &PostgresTemplate, servers: &Servers) -> Result<Vec<String>, Failure> {
    let mut session = Session::open(&servers.queries).await?;
    let mut control = None;
    if let Some(published) = template.published() {
        publication_oid(control.insert(Session::open(&servers.direct).await?), &published.publication).await?;
    }
    let mut report = inspect(&mut session, template, LIMIT).await?;
    let kind = match template.format {
        Format::String => "strings",
        Format::Hash => "hashes",
        Format::Json | Format::JsonArray => "JSON",
    };
    let mut summary = format!("ok, reads {kind}");
    if let Some(Invalidate::Channel(channel)) = &template.invalidate {
        control = Some(open_pair(&servers.direct).await?.0);
        summary += &format!(", listens on {channel}");
    }
    if let Some(control) = &mut control {
        let sql = format!("SELECT {}", ServerId::COLUMNS);
        if ServerId::of_primary(&session.row(&sql, &[]).await?)?
            != ServerId::of_primary(&control.row(&sql, &[]).await?)?
        {
            return Err("`dsn` and `direct-dsn` lead to different databases; point both at the primary".into());
        }
    }
    if let (Some(published), Some(control)) = (template.published(), &mut control) {
        check_replication(control, servers, &mut report).await?;
        summary += &follows(published);
        summary += if servers.standby.is_some() { ", reads from a standby" } else { "" };
    }
    // Last, because a wrong publication also fails the plan of a write, with a less helpful error.
    if let Some(sql) = &template.write {
        let Write(described) = Write::prepare(&mut session, template, LIMIT).await?;
        plan(&mut session, sql, &described.declared, described.parameters.len()).await?;
        summary += ", writes through";
    }
    for (watched, table) in template.published().iter().flat_map(|it| &it.tables).zip(&report.tables) {
        if let Some(sql) = &watched.lookup {
            plan(&mut session, sql, &table.lookup_types, watched.columns.len()).await?;
        }
    }
    if let Some(sql) = &template.warm {
        let described = describe(&mut session, sql, &[], LIMIT).await?;
        if !described.parameters.is_empty() {
            return Err("`warm` takes no parameter; select the ids to load".into());
        }
        described.check_ids(&mut session, "warm", &template.key).await?;
        plan(&mut session, sql, &[], 0).await?;
        summary += ", is warmed";
    }
    Ok([summary].into_iter().chain(report.warnings.iter().map(|what| format!("warning: {what}"))).collect())
}

fn follows(published: &Published) -> String {
    let tables = Vec::from_iter(published.tables.iter().map(|watched| &watched.table[..])).join(", ");
    format!(", follows {tables} in publication {}", published.publication)
}

/// Checks the privileges that a statement needs by running EXPLAIN on it, since parsing it checks none. Only access
/// errors and a missing replica identity count; others may be caused by the NULL arguments, or by a CALL.
async fn plan(session: &mut Session, sql: &str, types: &[u32], parameter_count: usize) -> Result<(), Failure> {
    session.queue_settings(&[LIMIT, ("transaction_read_only", "on")], "NULL")?;
    session.queue_parse(&format!("EXPLAIN {sql}"), types)?;
    session.queue_bind_nulls(parameter_count)?;
    session.queue_execute()?;
    match session.run(|_, _| ()).await {
        Err(failure) if failure.code.starts_with("42") && failure.code != "42601" => Err(failure),
        Err(failure) if ["", "55000"].contains(&&failure.code[..]) => Err(failure),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Checks that the tables can be followed by logical replication, and adds to the report's warnings.
async fn check_replication(control: &mut Session, servers: &Servers, report: &mut Report) -> Result<(), Failure> {
    if let Some(problem) = report.problem.take().or(report.identity_problem.take()) {
        return Err(problem.into());
    }
    // Test the REPLICATION privilege by connecting, since hosted databases grant it in different ways.
    let link = Link::open(&servers.direct, control).await?;
    if let Some(config) = &servers.standby {
        let asking = async { Session::open(config).await?.row(&format!("SELECT {STANDBY_COLUMNS}"), &[]).await };
        let row = asking.await.map_err(|failure| format!("the standby cannot be used: {}", failure.text))?;
        if (History { timeline: link.history.timeline, ..Standby::parse(&row)?.history }) != link.history {
            return Err("the standby is not a physical copy of the same database; change `standby-dsn`".into());
        }
    }
    let sql = "SELECT current_setting('max_slot_wal_keep_size') = '-1', \
               count(*) >= current_setting('max_replication_slots')::int FROM pg_replication_slots";
    let row = control.row(sql, &[]).await?;
    let warnings = [
        "max_slot_wal_keep_size is -1, so a stopped server's slot can fill the disk; set a limit",
        "all replication slots are taken; raise max_replication_slots unless one is this server's",
    ];
    report.warnings.extend((0..warnings.len()).filter(|index| row.is_true(*index)).map(|index| warnings[index].into()));
    Ok(())
}
