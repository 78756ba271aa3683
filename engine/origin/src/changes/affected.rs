//! The keys of one template that transactions have affected.
//!
//! Invariant: a change whose keys are not known for certain affects all of them.

use super::pgoutput::{Change, Column};
use crate::catalog::{LOCK_TIMEOUT, Report, Review};
use crate::postgres::{CONTROL_TIMEOUT, Event, Failure, Session, array, within};
use crate::queries::ids_of;
use crate::state::Origin;
use crate::template::Watched;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of changed ids kept for one template in one transaction, about two million ids of seven digits.
const ID_BYTES_MAX: usize = 16 << 20;
/// The most distinct rows whose keys are looked up at once.
const LOOKUPS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Affected {
    pub is_all: bool,
    /// Each id ends with NUL.
    ids: Vec<u8>,
    /// By index of the watched table: the values to look up.
    lookups: BTreeMap<usize, BTreeSet<Vec<Vec<u8>>>>,
}

impl Affected {
    /// Notes a change to a row of the relation `oid`.
    pub fn note_row(
        &mut self,
        origin: &Origin,
        report: &Report,
        oid: u32,
        change: &Change,
        columns: Option<&[Column]>,
    ) {
        let key = &origin.template.key;
        for (index, (watched, table)) in super::slot::published(origin).tables.iter().zip(&report.tables).enumerate() {
            if self.is_all || !table.oids.contains(&oid) {
                continue;
            }
            let is_mapped =
                (change.is_insert || table.has_identity) && watched.columns.is_empty() == (key.types().len() == 0);
            let rows = columns.filter(|_| is_mapped).and_then(|columns| change.values(columns, &watched.columns));
            self.is_all = rows.is_none();
            for values in rows.into_iter().flatten().flatten() {
                if watched.lookup.is_none() {
                    self.add_id(key.id_of(&values));
                    continue;
                }
                let lookups = self.lookups.entry(index).or_default();
                lookups.insert(values.into_iter().map(Vec::from).collect());
                self.is_all |= lookups.len() > LOOKUPS_MAX;
            }
        }
    }

    fn add_id(&mut self, id: Option<Vec<u8>>) {
        self.is_all |= self.ids.len() >= ID_BYTES_MAX;
        self.ids.extend(id.filter(|_| !self.is_all).into_iter().flat_map(|id| id.into_iter().chain([0])));
    }

    pub fn append(&mut self, other: Affected) {
        self.is_all |= other.is_all;
        self.ids.extend(other.ids);
        other.lookups.into_iter().for_each(|(index, values)| self.lookups.entry(index).or_default().extend(values));
    }

    /// Turns the values to look up into ids. The changes must be visible.
    pub async fn look_up(&mut self, origin: &Origin, review: &mut Review, control: &mut Session) {
        for (index, values) in std::mem::take(&mut self.lookups) {
            let types = review.report.as_ref().map(|report| report.tables[index].lookup_types.clone());
            let (watched, types) = (&super::slot::published(origin).tables[index], types.unwrap_or_default());
            let lookup = async {
                let session = review.session(control).await?;
                self.run_lookup(session, origin, (watched, &types), &values).await
            };
            if let Err(failure) = within(CONTROL_TIMEOUT, lookup).await {
                tracing::warn!(
                    origin = origin.template.name,
                    error = failure.text,
                    "`lookup` failed; flushing all keys"
                );
                self.is_all = true;
            }
        }
    }

    async fn run_lookup(
        &mut self,
        session: &mut Session,
        origin: &Origin,
        (watched, types): (&Watched, &[u32]),
        values: &BTreeSet<Vec<Vec<u8>>>,
    ) -> Result<(), Failure> {
        let Some(lookup) = watched.lookup.as_ref().filter(|_| !self.is_all) else { return Ok(()) };
        let arrays = Vec::from_iter((0..watched.columns.len()).map(|at| array(values.iter().map(|row| &row[at]))));
        let timeout_ms = origin.template.timeout.min(CONTROL_TIMEOUT / 2).as_millis().to_string();
        session.queue_settings(&[LOCK_TIMEOUT, ("statement_timeout", &timeout_ms)], "NULL")?;
        session.queue_parse(lookup, types)?;
        session.queue_bind(&Vec::from_iter(arrays.iter().map(Vec::as_slice)), &[], &[])?;
        session.queue_execute()?;
        let note = |index, event| {
            if let (1, Event::Row(row)) = (index, event) {
                self.add_id(ids_of(&row, &origin.template.key));
            }
        };
        session.run(note).await
    }

    /// The ids. One that was changed several times in a row, as by the lines of an order, appears once.
    pub fn ids(&self) -> impl Iterator<Item = &[u8]> {
        let mut last = None;
        let ids = self.ids.split_inclusive(|byte| *byte == 0).map(|id| &id[..id.len() - 1]);
        ids.filter(move |id| last.replace(*id) != Some(*id))
    }
}
