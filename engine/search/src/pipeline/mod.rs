//! The steps of FT.AGGREGATE, which turn the rows of the matching documents into those of the reply.

mod early;
mod expression;
mod reducer;

use std::collections::VecDeque;

use bytes::Bytes;
use keyspace::{BYTES_PER_WORK, Stepper};

use self::early::Early;
use self::expression::Expression;
use self::reducer::Reducer;
use crate::args::{Args, Result, fail, quoted, require};
use crate::memory::Charge;
use crate::schema::Schema;
use crate::source::{self, Load};
use crate::value::{Fields, Row};

/// The name of the value that ADDSCORES adds.
pub const SCORE: &[u8] = b"__score";
/// The most steps, and the most properties or reducers of one.
const STEPS_MAX: usize = 64;
/// SORTBY keeps this many rows unless MAX or LIMIT says otherwise, as in Redis.
const SORTED_ROWS: usize = 10;

#[derive(Default)]
pub struct Pipeline {
    loads: Vec<Load>,
    loads_all: bool,
    pub adds_scores: bool,
    steps: Vec<Step>,
    pub early: Early,
}

enum Step {
    Apply(Expression, Bytes),
    Filter(Expression),
    Group(Vec<Bytes>, Vec<Reducer>),
    /// Properties, each with whether it is descending, and MAX.
    Sort(Vec<(Bytes, bool)>, Option<usize>),
    Limit(usize, usize),
}

impl Pipeline {
    /// Reads the arguments of a step. Returns false if `option` names none.
    pub fn parse_step(&mut self, option: &str, args: &mut Args<'_>, schema: &Schema) -> Result<bool> {
        match option {
            "ADDSCORES" => self.adds_scores = true,
            "LOAD" => {
                let has_groups = self.steps.iter().any(|step| matches!(step, Step::Group(..)));
                require(!has_groups, || "LOAD cannot be applied after projectors or reducers".into())?;
                match args.take("*") {
                    true => self.loads_all = true,
                    false => self.loads.extend(source::parse_loads(schema, args.list("LOAD", source::LOADS_MAX)?)?),
                }
            }
            "APPLY" => {
                let text = args.value("APPLY")?;
                let name = Bytes::copy_from_slice(if args.take("AS") { args.value("AS")? } else { text });
                self.steps.push(Step::Apply(Expression::parse(text)?, name));
            }
            "FILTER" => self.steps.push(Step::Filter(Expression::parse(args.value("FILTER")?)?)),
            "GROUPBY" => {
                let (names, mut reducers) =
                    (args.list("GROUPBY", STEPS_MAX)?.0.iter().map(|it| property(it)), Vec::new());
                while reducers.len() < STEPS_MAX && args.take("REDUCE") {
                    reducers.push(Reducer::parse(args)?);
                }
                self.steps.push(Step::Group(names.collect(), reducers));
            }
            "SORTBY" => {
                let (mut list, mut keys) = (args.list("SORTBY", 2 * STEPS_MAX)?, Vec::new());
                while let Some(name) = list.next() {
                    keys.push((property(name), !list.take("ASC") && list.take("DESC")));
                }
                let count = args.take("MAX").then(|| args.count("MAX")).transpose()?;
                self.steps.push(Step::Sort(keys, count.filter(|count| *count > 0)));
            }
            "LIMIT" => self.steps.push(Step::Limit(args.count("LIMIT")?, args.count("LIMIT")?)),
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            _ => return Ok(false),
        }
        let is_small = self.steps.len() <= STEPS_MAX && self.loads.len() <= source::LOADS_MAX;
        require(is_small, || {
            format!("ERR FT.AGGREGATE takes at most {STEPS_MAX} steps and {} fields", source::LOADS_MAX)
        })?;
        Ok(true)
    }

    /// Checks the properties that the steps name. Returns what to load from each document, and whether that is all.
    pub fn resolve(&mut self, schema: &Schema, distances: &[Bytes]) -> Result<(Vec<Load>, bool)> {
        let mut loads = std::mem::take(&mut self.loads);
        loads.retain(|load| !distances.contains(&load.name));
        let mut known = Vec::from_iter(loads.iter().map(|load| &load.name).chain(distances).cloned());
        known.extend(self.adds_scores.then_some(Bytes::from_static(SCORE)));
        let mut has_documents = true;
        for step in &self.steps {
            for name in step.inputs() {
                match schema.field(&name) {
                    _ if known.contains(&name) => continue,
                    Some((_, field)) if has_documents => loads.push(Load::of_field(field)),
                    None if has_documents && name == b"__key"[..] => {
                        loads.extend(source::parse_loads(schema, Args(&[&name]))?)
                    }
                    None if has_documents && self.loads_all && !schema.is_json() => {}
                    Some(_) | None => return fail(format!("Property `{}` not loaded nor in schema", quoted(&name))),
                }
                known.push(name);
            }
            match step {
                Step::Apply(_, name) => known.push(name.clone()),
                Step::Group(names, reducers) => {
                    known = names.iter().chain(reducers.iter().map(|reducer| &reducer.name)).cloned().collect();
                    has_documents = false;
                }
                Step::Filter(_) | Step::Sort(..) | Step::Limit(..) => {}
            }
        }
        Ok((loads, self.loads_all))
    }

    /// Runs the steps after the early ones, which `total` documents have passed. Returns the number of rows that there
    /// would be without MAX and LIMIT at the end.
    pub fn run(
        &self,
        rows: &mut VecDeque<Row>,
        mut total: usize,
        charge: &Charge,
        stepper: &Stepper<'_>,
    ) -> Result<usize> {
        for (at, step) in self.steps.iter().enumerate().skip(self.early.step_count) {
            match step {
                Step::Group(..) if self.early.folds && at == self.early.step_count => {
                    for row in rows.iter_mut() {
                        stepper.spend(4 * row.fields.0.len());
                        charge.release(row.held_bytes());
                        self.finish_group(row);
                        charge.add(row.held_bytes())?;
                    }
                    total = rows.len();
                }
                Step::Apply(expression, name) => rows.iter_mut().try_for_each(|row| {
                    let (value, before_bytes) = (expression.evaluate(&row.fields, stepper)?, row.held_bytes());
                    row.fields.set(name, value);
                    charge.release(before_bytes);
                    charge.add(row.held_bytes())
                })?,
                Step::Filter(expression) => {
                    retain(rows, charge, stepper, |row| {
                        Ok(expression::is_true(&expression.evaluate(&row.fields, stepper)?))
                    })?;
                    total = rows.len();
                }
                Step::Group(names, reducers) => {
                    group(rows, (names, reducers), charge, stepper)?;
                    total = rows.len();
                }
                Step::Sort(keys, count) => {
                    sort(rows, keys, stepper);
                    let has_limit = self.steps[at..].iter().any(|step| matches!(step, Step::Limit(..)));
                    slice(rows, 0, count.unwrap_or(if has_limit { usize::MAX } else { SORTED_ROWS }), charge, stepper);
                }
                Step::Limit(offset, count) => slice(rows, *offset, *count, charge, stepper),
            }
        }
        Ok(total)
    }
}

impl Step {
    /// The properties that it reads.
    fn inputs(&self) -> Vec<Bytes> {
        match self {
            Step::Apply(expression, _) | Step::Filter(expression) => expression.properties.clone(),
            Step::Group(names, reducers) => {
                names.iter().chain(reducers.iter().flat_map(Reducer::inputs)).cloned().collect()
            }
            Step::Sort(keys, _) => keys.iter().map(|(name, _)| name.clone()).collect(),
            Step::Limit(..) => Vec::new(),
        }
    }
}

/// Keeps `count` rows after the first `offset`.
pub fn slice(rows: &mut VecDeque<Row>, offset: usize, count: usize, charge: &Charge, stepper: &Stepper<'_>) {
    for _ in 0..offset.min(rows.len()) {
        rows.pop_front().into_iter().for_each(|row| free(row, charge, stepper));
    }
    while rows.len() > count {
        rows.pop_back().into_iter().for_each(|row| free(row, charge, stepper));
    }
}

/// Sorts rows. Those that tie are in the order of their serials.
pub fn sort_by(rows: &mut VecDeque<Row>, stepper: &Stepper<'_>, compare: &dyn Fn(&Row, &Row) -> std::cmp::Ordering) {
    // The rows are contiguous already, since none is added after the first has been removed.
    stepper.sort(rows.make_contiguous(), |a, b| {
        stepper.spend(2);
        compare(a, b).then(a.serial.cmp(&b.serial))
    });
}

fn property(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(name.strip_prefix(b"@").unwrap_or(name))
}

fn free(row: Row, charge: &Charge, stepper: &Stepper<'_>) {
    stepper.spend(2 + row.fields.0.len());
    charge.release(row.held_bytes());
}

fn retain(
    rows: &mut VecDeque<Row>,
    charge: &Charge,
    stepper: &Stepper<'_>,
    is_kept: impl Fn(&Row) -> Result<bool>,
) -> Result<()> {
    let mut kept = 0;
    for at in 0..rows.len() {
        if is_kept(&rows[at])? {
            rows.swap(kept, at);
            kept += 1;
        }
    }
    slice(rows, 0, kept, charge, stepper);
    Ok(())
}

fn compare(a: &Fields, b: &Fields, keys: &[(Bytes, bool)], stepper: &Stepper<'_>) -> std::cmp::Ordering {
    let mut orders = keys.iter().map(|(name, is_descending)| {
        stepper.spend(1 + a.get(name).held_bytes() / BYTES_PER_WORK / 8);
        a.get(name).compare_for_sort(b.get(name), *is_descending)
    });
    orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
}

fn sort(rows: &mut VecDeque<Row>, keys: &[(Bytes, bool)], stepper: &Stepper<'_>) {
    sort_by(rows, stepper, &|a, b| compare(&a.fields, &b.fields, keys, stepper));
}

/// Replaces each run of rows with equal properties by one row.
fn group(
    rows: &mut VecDeque<Row>,
    (names, reducers): (&[Bytes], &[Reducer]),
    charge: &Charge,
    stepper: &Stepper<'_>,
) -> Result<()> {
    let keys = Vec::from_iter(names.iter().map(|name| (name.clone(), false)));
    sort(rows, &keys, stepper);
    let (all, mut start, mut count) = (rows.make_contiguous(), 0, 0);
    while let Some(first) = all.get(start) {
        let is_member = |row: &&Row| compare(&first.fields, &row.fields, &keys, stepper).is_eq();
        let members = &all[start..][..all[start..].iter().inspect(|_| stepper.spend(1)).take_while(is_member).count()];
        let mut fields = Fields(names.iter().map(|name| (name.clone(), first.fields.get(name).clone())).collect());
        reducers.iter().for_each(|reducer| fields.set(&reducer.name, reducer.reduce(members, stepper)));
        let row = Row { serial: first.serial, fields, ..Row::default() };
        charge.add(row.held_bytes())?;
        start += members.len();
        free(std::mem::replace(&mut all[count], row), charge, stepper);
        count += 1;
    }
    slice(rows, 0, count, charge, stepper);
    Ok(())
}
