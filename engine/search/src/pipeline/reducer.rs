//! The functions of REDUCE, which turn the rows of a group into one value.

use bytes::Bytes;
use keyspace::Stepper;

use super::property;
use crate::args::{Args, Result, quoted, require, unsupported};
use crate::value::{Fields, Row, Value};

pub struct Reducer {
    function: Function,
    /// The property that it reads, unless it is COUNT.
    input: Option<Bytes>,
    /// The property that it writes.
    pub name: Bytes,
}

enum Function {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile(f64),
    List,
    /// With BY: its property, and whether it is descending.
    First(Option<(Bytes, bool)>),
}

impl Reducer {
    /// Reads the arguments after REDUCE.
    pub fn parse(args: &mut Args<'_>) -> Result<Reducer> {
        let function_name = args.keyword().unwrap_or_default();
        let mut list = args.list("REDUCE", 4)?;
        let words = Vec::from_iter(list.0.iter().map(|word| quoted(&property(word))));
        let generated = format!("__generated_alias{function_name}{}", words.join(",")).to_lowercase();
        let input = (function_name != "COUNT").then(|| list.value(&function_name).map(property)).transpose()?;
        let function = match function_name.as_str() {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "QUANTILE" => Function::Quantile(list.number("QUANTILE")?),
            "TOLIST" => Function::List,
            "FIRST_VALUE" if list.take("BY") => {
                Function::First(Some((property(list.value("BY")?), !list.take("ASC") && list.take("DESC"))))
            }
            "FIRST_VALUE" => Function::First(None),
            _ => return unsupported(&format!("the reducer {function_name}")),
        };
        let is_valid = !matches!(function, Function::Quantile(share) if !(0.0..=1.0).contains(&share));
        require(is_valid && list.0.is_empty(), || format!("Bad arguments for {function_name}"))?;
        let name = if args.take("AS") { Bytes::copy_from_slice(args.value("AS")?) } else { generated.into() };
        Ok(Reducer { function, input, name })
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Bytes> {
        let order = if let Function::First(Some((name, _))) = &self.function { Some(name) } else { None };
        self.input.iter().chain(order)
    }

    /// True if it can work with `partial`, `fold` and `finish` instead of `reduce`.
    pub fn can_fold(&self) -> bool {
        matches!(self.function, Function::Count | Function::Sum | Function::Min | Function::Max | Function::Average)
    }

    /// The partial result of one row: a number, and how many numbers it stands for.
    pub fn partial(&self, fields: &Fields) -> Value {
        let number = self.input.as_ref().map_or(Some(1.0), |input| fields.get(input).as_number());
        Value::List(vec![Value::Number(number.unwrap_or(0.0)), Value::Number(u8::from(number.is_some()).into())])
    }

    /// Adds one partial result to another.
    pub fn fold(&self, partial: &mut Value, more: &Value) {
        let ([number, count], [more, more_count]) = (numbers_of(partial), numbers_of(more));
        let number = match self.function {
            Function::Min if count > 0.0 && more_count > 0.0 => number.min(more),
            Function::Max if count > 0.0 && more_count > 0.0 => number.max(more),
            _ => number + more,
        };
        *partial = Value::List(vec![Value::Number(number), Value::Number(count + more_count)]);
    }

    pub fn finish(&self, partial: &Value) -> Value {
        let [number, count] = numbers_of(partial);
        Value::Number(if matches!(self.function, Function::Average) { number / count.max(1.0) } else { number })
    }

    /// A group has at least one row.
    pub fn reduce(&self, rows: &[Row], stepper: &Stepper<'_>) -> Value {
        let Some(input) = &self.input else { return Value::Number(rows.len() as f64) };
        let rows = rows.iter().inspect(|_| stepper.spend(2));
        let values = rows.clone().map(|row| row.fields.get(input)).filter(|value| !matches!(value, Value::Null));
        let numbers = values.clone().filter_map(Value::as_number);
        let mean = || numbers.clone().fold(0.0, |sum, it| sum + it) / numbers.clone().count().max(1) as f64;
        Value::Number(match &self.function {
            Function::Count => unreachable!("COUNT has no input"),
            Function::CountDistinct => distinct(values, stepper).len() as f64,
            Function::Sum => numbers.fold(0.0, |sum, it| sum + it),
            Function::Min => numbers.reduce(f64::min).unwrap_or(0.0),
            Function::Max => numbers.reduce(f64::max).unwrap_or(0.0),
            Function::Average => mean(),
            Function::Deviation => {
                let (mean, count) = (mean(), numbers.clone().count().max(2));
                (numbers.fold(0.0, |sum, it| sum + (it - mean).powi(2)) / (count - 1) as f64).sqrt()
            }
            Function::Quantile(share) => {
                let numbers = Vec::from_iter(numbers.map(Value::Number));
                let rank = ((share * numbers.len() as f64).ceil() as usize).saturating_sub(1);
                return sorted(numbers.iter(), stepper).get(rank).copied().cloned().unwrap_or_default();
            }
            Function::List => {
                return Value::List(
                    distinct(values, stepper).into_iter().inspect(|_| stepper.spend(1)).cloned().collect(),
                );
            }
            Function::First(order) => {
                let compare = |a: &&Row, b: &&Row| match order {
                    Some((name, is_descending)) => {
                        a.fields.get(name).compare_for_sort(b.fields.get(name), *is_descending)
                    }
                    None => std::cmp::Ordering::Equal,
                };
                return rows.min_by(compare).map(|row| row.fields.get(input).clone()).unwrap_or_default();
            }
        })
    }
}

fn numbers_of(partial: &Value) -> [f64; 2] {
    let Value::List(numbers) = partial else { return [0.0; 2] };
    [0, 1].map(|at| numbers[at].as_number().unwrap_or(0.0))
}

fn sorted<'a>(values: impl Iterator<Item = &'a Value>, stepper: &Stepper<'_>) -> Vec<&'a Value> {
    let mut values = Vec::from_iter(values);
    sort(&mut values, stepper);
    values
}

fn sort(values: &mut [&Value], stepper: &Stepper<'_>) {
    stepper.sort(values, |a, b| {
        stepper.spend(1);
        a.compare(b)
    });
}

fn distinct<'a>(values: impl Iterator<Item = &'a Value>, stepper: &Stepper<'_>) -> Vec<&'a Value> {
    let mut values = sorted(values, stepper);
    values.dedup_by(|a, b| {
        stepper.spend(1);
        a.compare(b).is_eq()
    });
    values
}
