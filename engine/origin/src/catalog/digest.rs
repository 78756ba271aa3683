//! Hashes of the catalog rows that a template depends on. They change with every DDL statement that affects it.
//!
//! Invariants
//! - The query reads only catalogs, by index, and so locks no table of the application.
//! - A catalog row's `xmin` changes with every update, so a change that was undone between two looks still shows.
//!   Only an object that has come and gone in between leaves no trace.

use crate::postgres::{Failure, Session, array};
use crate::stable_hash;
use std::collections::BTreeSet;

const SHAPE: &str = "concat(\
    ARRAY(SELECT (oid, xmin) FROM pg_class WHERE oid = ANY($1::oid[]) ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_attribute WHERE attrelid = ANY($2::oid[]) AND attnum > 0 ORDER BY attrelid, attnum), \
    ARRAY(SELECT (inhrelid, xmin) FROM pg_inherits WHERE inhparent = ANY($1) ORDER BY inhrelid, inhparent), \
    ARRAY(SELECT xmin FROM pg_rewrite WHERE ev_class = ANY($2) ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_policy WHERE polrelid = ANY($2) ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_enum WHERE enumtypid = ANY($3::oid[]) ORDER BY oid), \
    ARRAY(SELECT (oid, xmin) FROM pg_proc WHERE proname = ANY($4::name[]) AND oid >= 16384 ORDER BY oid))";
const CONTEXT: &str = "concat(\
    ARRAY(SELECT oid FROM pg_class WHERE relname = ANY($5::name[]) ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_trigger WHERE tgrelid = ANY($2) AND NOT tgisinternal ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_namespace WHERE oid = ANY($6::oid[]) ORDER BY oid), \
    ARRAY(SELECT xmin FROM pg_index WHERE indrelid = ANY($2) AND (indisprimary OR indisreplident) \
        ORDER BY indexrelid), \
    ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = ANY($7::oid[]) ORDER BY inhrelid, inhparent))";
const MEMBERSHIP: &str = "(SELECT concat(p.xmin, \
    ARRAY(SELECT oid FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = ANY($7) ORDER BY oid), \
    ARRAY(SELECT oid FROM pg_publication_namespace WHERE pnpubid = p.oid AND pnnspid = ANY($6) ORDER BY oid)) \
    FROM pg_publication p WHERE pubname = $8::name)";

/// What a template depends on.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Objects {
    /// Tables with their partitions, and views.
    pub relations: BTreeSet<u32>,
    /// Those that are not partitions or children, and composite types.
    pub roots: BTreeSet<u32>,
    /// Their names, which another relation may take.
    pub names: BTreeSet<String>,
    pub schemas: BTreeSet<u32>,
    pub types: BTreeSet<u32>,
    pub function_names: BTreeSet<String>,
    /// The watched tables, and those that they are partitions of.
    pub published: BTreeSet<u32>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct Digest {
    /// Changes when results may: with tables, columns, partitions, views, policies, enums and functions.
    pub shape: u64,
    /// Changes when a name may mean something else, or a table has another replica identity, parent or trigger.
    context: u64,
    /// Changes with the publication's options, and when a table is added to it or removed from it.
    pub membership: u64,
}

impl Objects {
    pub fn add(mut self, other: &Objects) -> Objects {
        self.relations.extend(&other.relations);
        self.roots.extend(&other.roots);
        self.names.extend(other.names.iter().cloned());
        self.schemas.extend(&other.schemas);
        self.types.extend(&other.types);
        self.function_names.extend(other.function_names.iter().cloned());
        self.published.extend(&other.published);
        self
    }

    pub async fn digest(&self, session: &mut Session, publication: Option<&str>) -> Result<Digest, Failure> {
        let mut parameters = vec![oids(&self.relations), oids(&self.roots), oids(&self.types)];
        parameters.extend([
            array(&self.function_names),
            array(&self.names),
            oids(&self.schemas),
            oids(&self.published),
        ]);
        parameters.extend(publication.map(Vec::from));
        let sql = format!("SELECT {SHAPE}, {CONTEXT}, {}", publication.map_or("NULL", |_| MEMBERSHIP));
        let row = session.row(&sql, &Vec::from_iter(parameters.iter().map(Vec::as_slice))).await?;
        let [shape, context, membership] = [0, 1, 2].map(|index| stable_hash(&[&row.text(index)]));
        Ok(Digest { shape, context, membership })
    }
}

pub(super) fn oids(set: &BTreeSet<u32>) -> Vec<u8> {
    array(set.iter().map(u32::to_string))
}
