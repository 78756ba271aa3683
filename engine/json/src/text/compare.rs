//! Equality and order of values, which may be of different documents.

use std::cmp::Ordering;

use super::{Kind, Members, Number, Value, string};
use crate::meter::{Meter, Result, SCANNED_AT_ONCE};

/// Whether 1 equals 1.0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Numbers {
    ByValue,
    ByValueAndType,
}

/// Compares bytes in steps.
pub(super) fn order_of_bytes(a: &[u8], b: &[u8], meter: &Meter<'_>) -> Ordering {
    let a = a.chunks(SCANNED_AT_ONCE).inspect(|part| meter.stepper.visit(part.len()));
    a.cmp(b.chunks(SCANNED_AT_ONCE))
}

/// The order of two scalars of the same kind; `None` for any other values.
pub fn order(a: Value<'_>, b: Value<'_>) -> Option<Ordering> {
    match Some(a.kind()).filter(|kind| *kind == b.kind())? {
        Kind::Null | Kind::Boolean => Some(a.is_true().cmp(&b.is_true())),
        Kind::Number => a.number().compare(b.number()),
        Kind::String => {
            Some(string::unquote(a.onward(), a.meter).flatten().cmp(string::unquote(b.onward(), b.meter).flatten()))
        }
        Kind::Array | Kind::Object => None,
    }
}

/// The order of an object's members does not count.
pub fn are_equal(a: Value<'_>, b: Value<'_>, numbers: Numbers) -> Result<bool> {
    a.meter.scan(0);
    a.meter.check()?;
    match a.kind() {
        kind if kind != b.kind() => Ok(false),
        Kind::Null | Kind::Boolean => Ok(a.is_true() == b.is_true()),
        Kind::String => Ok(order_of_bytes(a.bytes(), b.bytes(), a.meter).is_eq()),
        Kind::Number => {
            let (a, b) = (a.number(), b.number());
            let is_same_type = matches!(a, Number::Float(_)) == matches!(b, Number::Float(_));
            Ok(a.compare(b) == Some(Ordering::Equal) && (is_same_type || numbers == Numbers::ByValue))
        }
        Kind::Array => {
            let mut others = b.children();
            let are_same = all_equal(a.children().map(|child| (child, others.next())), numbers)?;
            Ok(are_same && others.next().is_none())
        }
        Kind::Object if a.len() != b.len() => Ok(false),
        Kind::Object => {
            let others = Members::of(b);
            all_equal(a.children().map(|child| (child, others.find(child.name()).map(|at| others.get(at)))), numbers)
        }
    }
}

fn all_equal<'a, 'b>(pairs: impl Iterator<Item = (Value<'a>, Option<Value<'b>>)>, numbers: Numbers) -> Result<bool> {
    for (own, other) in pairs {
        if !other.map_or(Ok(false), |other| are_equal(own, other, numbers))? {
            return Ok(false);
        }
    }
    Ok(true)
}
