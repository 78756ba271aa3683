//! Finds what a template's `read` depends on, and whether `invalidate` reports every change to it. The configuration
//! check and a running server use the same inspection.
//!
//! Invariant: it changes nothing, and runs none of the template's statements.

use super::digest::{Objects, oids};
use crate::PostgresTemplate;
use crate::postgres::{Cause, Failure, Row, Session, Type, array, quoted};
use crate::queries::{Limit, Plan, Read, describe};
use crate::template::{Published, Watched, sql};
use std::collections::{BTreeSet, HashSet};

const USED: Option<&str> = Some(include_str!("used.sql"));

#[derive(Default)]
pub(crate) struct Report {
    /// One per watched table.
    pub tables: Vec<Table>,
    /// Why changes would be missed.
    pub problem: Option<String>,
    /// Why updates and deletes flush the whole template.
    pub identity_problem: Option<String>,
    /// What else can make a value stale until its TTL ends.
    pub warnings: Vec<String>,
    pub(super) objects: Objects,
}

#[derive(Default)]
pub(crate) struct Table {
    /// The table with its partitions and children.
    pub oids: HashSet<u32>,
    /// Whether the replica identity has the key columns, so that updates and deletes report their old values.
    pub has_identity: bool,
    /// The types to parse `lookup` with.
    pub lookup_types: Vec<u32>,
    /// The schema and the name of each of `oids`.
    names: Vec<[String; 2]>,
}

/// Fails if `read` cannot run.
pub(crate) async fn inspect(
    session: &mut Session,
    template: &PostgresTemplate,
    limit: Limit<'_>,
) -> Result<Report, Failure> {
    let read = Read::prepare(session, template, limit).await?;
    let mut report = Report::default();
    let (mut plan, mut used) = Plan::of(session, template, &read, &[limit], USED).await?;
    if let Some(published) = template.published() {
        for watched in &published.tables {
            let table = report.inspect_table(session, template, (published, watched), limit).await?;
            report.tables.push(table);
        }
        // The samples may fit no partition.
        if report.tables.iter().any(|table| plan.aliases(&table.names).is_empty()) {
            let settings = [limit, ("enable_partition_pruning", "off"), ("constraint_exclusion", "off")];
            (plan, used) = Plan::of(session, template, &read, &settings, USED).await?;
        }
        report.check_mappings(template, published, &plan);
    }
    // Views and policies may call functions that the plan has inlined.
    let definitions = used.iter().map(|relation| relation.text(6));
    let text = Vec::from_iter([template.read.clone(), plan.text].into_iter().chain(definitions)).join("\n;");
    report.note_relations(template, &used)?;
    report.note_functions(session, &text).await?;
    let cast_names = array(BTreeSet::from_iter(sql::cast_names(&text)));
    for row in session.query(include_str!("column_types.sql"), &[&oids(&report.objects.roots), &cast_names]).await? {
        report.objects.types.insert(row.number(0)?);
        report.objects.roots.extend(Some(row.number::<u32>(1)?).filter(|oid| *oid != 0));
    }
    if template.invalidate.is_none() {
        report.warnings.clear();
    }
    if read.is_per_key {
        report
            .warnings
            .push("`read` may combine the rows of several ids, as LIMIT does, so it runs once per key".into());
    }
    Ok(report)
}

/// The statements that give a table a replica identity with these columns. Fails if no plain statement does.
pub(crate) async fn identity_fixes(
    session: &mut Session,
    table: &str,
    columns: &[String],
) -> Result<Vec<String>, Failure> {
    let rows = session.query(include_str!("table.sql"), &[b"", table.as_bytes(), &array(columns)]).await?;
    Ok(rows.iter().filter(|row| !row.is_true(10)).map(identity_fix).collect::<Result<_, _>>()?)
}

/// The statement for the relation in a row of `table.sql`, or else what to do.
fn identity_fix(row: &Row) -> Result<String, String> {
    let part = row.text(11);
    match row.is_true(13) {
        false => Ok(format!("ALTER TABLE {part} REPLICA IDENTITY FULL")),
        true => Err(format!(
            "{part} has generated columns, so REPLICA IDENTITY FULL makes its updates fail; give it a unique index \
             with its key columns, and run ALTER TABLE {part} REPLICA IDENTITY USING INDEX"
        )),
    }
}

impl Report {
    fn refuse(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }

    async fn inspect_table(
        &mut self,
        session: &mut Session,
        template: &PostgresTemplate,
        (published, watched): (&Published, &Watched),
        limit: Limit<'_>,
    ) -> Result<Table, Failure> {
        let (publication, name) = (&published.publication, &watched.table);
        let parameters = [publication.as_bytes(), name.as_bytes(), &array(&watched.columns)];
        let rows = session.query(include_str!("table.sql"), &parameters).await?;
        let Some(root) = rows.first() else {
            self.refuse(format!("table {name} does not exist; check its name and schema"));
            return Ok(Table::default());
        };
        let mut table = Table { has_identity: true, ..Table::default() };
        let mut column_types = Vec::new();
        for (column, oid) in watched.columns.iter().zip(root.oids(12)) {
            match oid {
                0 => self.refuse(format!("table {name} has no column {column}; change `key` of `invalidate`")),
                _ => column_types.push(session.type_of(oid).await?),
            }
        }
        for row in &rows {
            table.oids.insert(row.number(0)?);
            table.names.push([row.text(2), row.text(1)]);
            self.objects.published.extend(row.oids(3));
            self.objects.schemas.extend(row.oids(4));
            self.problem = self.problem.take().or_else(|| publication_problem(row, publication, name));
            if !row.is_true(10) {
                let columns = if watched.columns.is_empty() { "a key".into() } else { watched.columns.join(", ") };
                let fix = identity_fix(row).map_or_else(|advice| advice, |sql| format!("run {sql}"));
                table.has_identity = false;
                self.identity_problem.get_or_insert(format!("the replica identity lacks {columns}; {fix}"));
            }
        }
        self.objects.relations.extend(&table.oids);
        self.objects.roots.insert(root.number(0)?);
        self.objects.names.insert(root.text(1));
        match &watched.lookup {
            Some(lookup) => {
                table.lookup_types = self.check_lookup(session, template, (lookup, &column_types), limit).await?
            }
            None => {
                for ((id_type, found), column) in template.key.types().zip(&column_types).zip(&watched.columns) {
                    let checked = id_type.check(&format!("the key column {column} of {name}"), found);
                    checked.err().into_iter().for_each(|problem| self.refuse(problem));
                }
            }
        }
        Ok(table)
    }

    /// Returns the types to parse the lookup with.
    async fn check_lookup(
        &mut self,
        session: &mut Session,
        template: &PostgresTemplate,
        (lookup, column_types): (&str, &[Type]),
        limit: Limit<'_>,
    ) -> Result<Vec<u32>, Failure> {
        let hints = Vec::from_iter(column_types.iter().map(|found| Type::oids(&found.name)[1]));
        let checked = async {
            let described = describe(session, lookup, &hints, limit).await?;
            if described.parameters.len() != hints.len() || described.parameters.iter().any(|it| !it.is_array) {
                return Err(Failure::schema("it must take one array per key column; write WHERE column = ANY($1)"));
            }
            if sql::has_limit(lookup) {
                return Err(Failure::schema("it would miss ids; remove its LIMIT"));
            }
            described.check_ids(session, "lookup", &template.key).await.map(|()| described.declared)
        };
        checked.await.or_else(|failure| {
            if failure.cause != Cause::Schema {
                return Err(failure);
            }
            self.refuse(format!("`lookup` cannot be used: {}", failure.text));
            Ok(Vec::new())
        })
    }

    /// Checks that each watched column is equal to its parameter in the rows that `read` uses.
    fn check_mappings(&mut self, template: &PostgresTemplate, published: &Published, plan: &Plan) {
        let equal = |(index, id_type)| plan.columns_equal_to(index, id_type);
        let equal = Vec::from_iter(template.key.types().enumerate().map(equal));
        let covers = |watched: &Watched, alias: &str| {
            let mut pairs = watched.columns.iter().zip(&equal);
            watched.lookup.is_some() || pairs.all(|(column, equal)| equal.contains(&(alias.into(), column.clone())))
        };
        let tables = Vec::from_iter(published.tables.iter().zip(&self.tables));
        let (mut problems, mut warnings) = (Vec::new(), BTreeSet::new());
        for (watched, table) in &tables {
            let (name, columns, aliases) = (&watched.table, watched.columns.join(", "), plan.aliases(&table.names));
            let is_covered =
                |alias: &&str| tables.iter().any(|(other, its)| its.oids == table.oids && covers(other, alias));
            if aliases.iter().all(is_covered) {
                continue;
            }
            if plan.is_opaque || aliases.iter().any(is_covered) {
                warnings.insert(format!(
                    "it is not certain that `read` uses only rows of {name} whose {columns} is the id; if it uses \
                     others, watch the table with another `key` or a `lookup` too"
                ));
            } else {
                problems.push(format!(
                    "{columns} of {name} is not the id that `read` returns; name the column that is, add a `lookup`, \
                     or write {{id:citext}} for lower()"
                ));
            }
        }
        problems.into_iter().for_each(|problem| self.refuse(problem));
        self.warnings.extend(warnings);
    }

    fn note_relations(&mut self, template: &PostgresTemplate, used: &[Row]) -> Result<(), Failure> {
        for relation in used {
            let oid = relation.number(0)?;
            self.objects.relations.insert(oid);
            if relation.is_true(5) {
                continue;
            }
            self.objects.roots.insert(oid);
            self.objects.names.insert(relation.text(1));
            self.objects.schemas.insert(relation.number(2)?);
            let (name, is_watched) = (relation.text(3), self.tables.iter().any(|table| table.oids.contains(&oid)));
            match &relation.text(4)[..] {
                "v" => {}
                "r" | "p" if template.published().is_none() && !relation.is_true(7) => self.warnings.push(format!(
                    "`read` uses {name}, which has no enabled trigger; changes without a NOTIFY appear only after ttl-s"
                )),
                "r" | "p" if is_watched || template.published().is_none() => {}
                "r" | "p" => self.warnings.push(format!(
                    "`read` uses {name}, whose changes appear only after ttl-s; add it to `tables` of `invalidate`"
                )),
                _ => self.warnings.push(format!("`read` uses {name}, which cannot be followed; rely on ttl-s")),
            }
        }
        Ok(())
    }

    async fn note_functions(&mut self, session: &mut Session, text: &str) -> Result<(), Failure> {
        let sql = "SELECT proname, bool_or(provolatile <> 'i') FROM pg_proc WHERE oid >= 16384 AND ( \
                   proname = ANY($1::name[]) OR proname = ANY($2::name[]) AND pronargs = 1 \
                   AND proargtypes[0] IN (SELECT reltype FROM pg_class WHERE oid = ANY($3::oid[]))) \
                   GROUP BY 1 ORDER BY 1";
        let [called, fields] =
            [sql::called_names(text), sql::field_names(text)].map(|it| array(BTreeSet::from_iter(it)));
        for row in session.query(sql, &[&called, &fields, &oids(&self.objects.roots)]).await? {
            let name = row.text(0);
            if row.is_true(1) {
                self.warnings
                    .push(format!("`read` calls {name}, which is not immutable; watch the tables that it reads"));
            }
            self.objects.function_names.insert(name);
        }
        if let Some(word) = sql::unstable_word(text) {
            self.warnings.push(format!("`read` uses {word}, so results change without a commit; rely on ttl-s"));
        }
        Ok(())
    }
}

/// Why changes to the relation in a row of `table.sql` are not streamed.
fn publication_problem(row: &Row, publication: &str, table: &str) -> Option<String> {
    let is_plain = publication.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    let (in_sql, part) = (if is_plain { publication.into() } else { quoted(publication) }, row.text(11));
    Some(if !row.is_true(5) {
        format!("{part} is a view, or an unlogged or foreign table; watch a table whose changes are in the WAL")
    } else if row.text(8).is_empty() {
        format!("publication {publication} does not exist; run CREATE PUBLICATION {in_sql} FOR TABLE {table}")
    } else if !row.is_true(6) {
        // Publishing a table that has no replica identity makes its updates fail.
        let first = if row.is_true(10) { "" } else { "give it a replica identity with its key columns, and then " };
        format!("{part} is not published; {first}run ALTER PUBLICATION {in_sql} ADD TABLE {part}")
    } else if row.is_true(14) {
        identity_fix(row).err()?
    } else if row.is_true(7) {
        format!("{publication} reports changes to {part} as those of its parent; watch the partitioned table")
    } else if !row.is_true(8) {
        format!("{publication} leaves out operations; publish insert, update, delete and truncate")
    } else if row.is_true(9) {
        format!("{publication} has a row filter on {part}; remove it")
    } else {
        return None;
    })
}
