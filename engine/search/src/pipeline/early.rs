//! The first steps of a pipeline, which the scans run on each document. Only what they leave takes memory.

use keyspace::Stepper;

use super::{Pipeline, SORTED_ROWS, Step, expression};
use crate::args::Result;
use crate::value::{Fields, Rank, Row, Value};

/// The scans evaluate expressions with at most this many operations in all, because they cannot pause in a document.
const OPERATIONS_MAX: usize = 256;

#[derive(Default)]
pub struct Early {
    /// The number of APPLY and FILTER steps at the start, and their operations.
    pub step_count: usize,
    pub operations: usize,
    /// The step after them needs only this many rows.
    pub kept_count: Option<usize>,
    /// The step after them is a GROUPBY whose reducers need no list of values.
    pub folds: bool,
}

impl Pipeline {
    /// Decides what the scans do. Without this call, they only load the rows.
    pub fn plan_early_steps(&mut self) {
        let early = &mut self.early;
        for step in &self.steps {
            let (Step::Apply(expression, _) | Step::Filter(expression)) = step else { break };
            if early.operations + expression.operation_count() > OPERATIONS_MAX {
                return;
            }
            early.step_count += 1;
            early.operations += expression.operation_count();
        }
        let rest = &self.steps[early.step_count..];
        early.folds = matches!(rest, [Step::Group(_, reducers), ..] if reducers.iter().all(|it| it.can_fold()));
        early.kept_count = match rest {
            [Step::Sort(keys, _), ..] if keys.len() != 1 => None,
            [Step::Sort(_, Some(count)), ..] => Some(*count),
            [Step::Limit(offset, count), ..] | [Step::Sort(..), Step::Limit(offset, count), ..] => {
                Some(offset.saturating_add(*count))
            }
            [Step::Sort(..)] => Some(SORTED_ROWS),
            _ => None,
        };
    }

    /// The row of a document after the early steps, with its rank; `None` if a FILTER has rejected it. The rows of one
    /// folded group have the same rank.
    pub fn begin(&self, mut fields: Fields, serial: u64) -> Result<Option<(Rank, Row)>> {
        let (early, rest) = self.steps.split_at(self.early.step_count);
        for step in early {
            let (Step::Apply(expression, _) | Step::Filter(expression)) = step else { continue };
            let value = expression.evaluate(&fields, &Stepper::at_once())?;
            match step {
                Step::Apply(_, name) => fields.set(name, value),
                _ if expression::is_true(&value) => {}
                _ => return Ok(None),
            }
        }
        let mut rank = Rank { value: Value::Null, is_descending: false, serial };
        match rest.first() {
            Some(Step::Group(names, reducers)) if self.early.folds => {
                let value = Value::List(names.iter().map(|name| fields.get(name).clone()).collect());
                let keys = names.iter().map(|name| (name.clone(), fields.get(name).clone()));
                fields = Fields(keys.chain(reducers.iter().map(|it| (it.name.clone(), it.partial(&fields)))).collect());
                rank = Rank { value, serial: 0, ..rank };
            }
            Some(Step::Sort(keys, _)) if self.early.kept_count.is_some() => {
                // Among ties, SORTBY keeps the lowest serials in both directions.
                let (value, is_descending) = (fields.get(&keys[0].0).clone(), keys[0].1);
                rank = Rank { value, is_descending, serial: if is_descending { !serial } else { serial } };
            }
            _ => {}
        }
        Ok(Some((rank, Row { serial, fields, ..Row::default() })))
    }

    /// Adds a row to the row of its group.
    pub fn fold(&self, group: &mut Row, row: &Row) {
        let Some(Step::Group(names, reducers)) = self.steps.get(self.early.step_count) else { return };
        group.serial = group.serial.min(row.serial);
        for (reducer, at) in reducers.iter().zip(names.len()..) {
            reducer.fold(&mut group.fields.0[at].1, &row.fields.0[at].1);
        }
    }

    /// Turns the partial results of a folded group into its values.
    pub(super) fn finish_group(&self, group: &mut Row) {
        let Some(Step::Group(names, reducers)) = self.steps.get(self.early.step_count) else { return };
        let partials = group.fields.0.split_off(names.len());
        reducers.iter().zip(partials).for_each(|(it, (_, partial))| group.fields.set(&it.name, it.finish(&partial)));
    }
}
