//! Finds the values that a path selects.
//!
//! Invariant: each level of recursion is one level deeper in the document or in a filter, so the stack is bounded.

use std::cell::RefCell;

use interface::CommandError;
use regex_lite::{Regex, RegexBuilder};

use super::{Condition, Operator, Path, Segment, Term};
use crate::meter::Result;
use crate::text::{self, Kind, Numbers, Place, Value, string};

const MATCHES_MAX: usize = 1_000_000;
/// A search cannot pause, so the length of the pattern times that of the string is limited.
const REGEX_COST_MAX: usize = 1 << 20;
const REGEX_WEIGHT_MIN: usize = 32;
/// No more states fit into `COMPILED_REGEX_BYTES_MAX`.
const REGEX_WEIGHT_MAX: usize = 1024;
const REGEX_BYTES_MAX: usize = 1024;
const COMPILED_REGEX_BYTES_MAX: usize = 32 * 1024;

impl Path {
    /// The selected values, in the order of the path. One may be selected twice, or lie inside another.
    pub fn select(&self, root: Value<'_>) -> Result<Vec<Place>> {
        let mut places = Vec::new();
        self.select_into(root, &mut places).map(|()| places)
    }

    /// Like `select`, and appends to `places`.
    pub fn select_into(&self, root: Value<'_>, places: &mut Vec<Place>) -> Result<()> {
        Selection::new(self, root)?.collect(&self.segments, places)
    }

    /// The first value of `select`.
    pub fn first<'a>(&self, root: Value<'a>) -> Result<Option<Value<'a>>> {
        let mut first = None;
        Selection::new(self, root)?.any(&self.segments, root, &mut |it| Ok(first.replace(it.place).is_none()))?;
        Ok(first.map(|place| root.at(place)))
    }
}

/// Gets a selected value, and returns true to end the search.
type Visit<'v> = &'v mut dyn FnMut(Value<'_>) -> Result<bool>;

struct Selection<'a> {
    root: Value<'a>,
    /// What each of `Path::rooted` selects.
    rooted: Vec<Vec<Place>>,
    /// The last pattern, with its regex unless it is invalid.
    regex: RefCell<Option<(Vec<u8>, Option<Regex>)>>,
}

impl<'a> Selection<'a> {
    fn new(path: &Path, root: Value<'a>) -> Result<Selection<'a>> {
        let (mut selection, mut count) = (Selection { root, rooted: Vec::new(), regex: RefCell::new(None) }, 0);
        for segments in &path.rooted {
            let mut places = Vec::new();
            selection.collect(segments, &mut places)?;
            count += places.len();
            selection.check_count(count)?;
            selection.rooted.push(places);
        }
        Ok(selection)
    }

    fn check_count(&self, count: usize) -> Result<()> {
        self.root.meter.require(count <= MATCHES_MAX, "ERR the path selects more than 1000000 values; narrow it")
    }

    fn collect(&self, segments: &[Segment], places: &mut Vec<Place>) -> Result<()> {
        let keep: Visit<'_> = &mut |value| {
            self.check_count(places.len() + 1)?;
            value.meter.push(places, value.place);
            Ok(false)
        };
        self.any(segments, self.root, keep).map(drop)
    }

    /// Visits what `segments` select from `value`. Returns true if `visit` has.
    fn any(&self, segments: &[Segment], value: Value<'_>, visit: Visit<'_>) -> Result<bool> {
        value.meter.scan(0);
        value.meter.check()?;
        let Some((segment, rest)) = segments.split_first() else { return visit(value) };
        let mut onward = |child: Option<Value<'_>>| child.map_or(Ok(false), |child| self.any(rest, child, visit));
        // As in Redis, an index before the first element means the first.
        let resolve = |index: i64| match index {
            0.. => index as usize,
            _ => value.len().saturating_sub(index.unsigned_abs() as usize),
        };
        match segment {
            Segment::Names(names) => any_of(names, |name| value.meter.check().and(onward(value.member(name)))),
            Segment::Indexes(_) | Segment::Slice { .. } if value.kind() != Kind::Array => Ok(false),
            Segment::Indexes(indexes) => {
                any_of(indexes, |index| value.meter.check().and(onward(value.children().nth(resolve(*index)))))
            }
            Segment::Slice { start, end, step } => {
                any_of(value.children().take(resolve(*end)).skip(resolve(*start)).step_by(*step), |it| onward(Some(it)))
            }
            Segment::Children => any_of(value.children(), |child| onward(Some(child))),
            Segment::Filter(condition) => {
                any_of(value.children(), |child| onward(self.holds(condition, child)?.then_some(child)))
            }
            Segment::Descendants => {
                Ok(onward(Some(value))? || any_of(value.children(), |child| self.any(segments, child, visit))?)
            }
        }
    }

    fn holds(&self, condition: &Condition, current: Value<'_>) -> Result<bool> {
        match condition {
            Condition::Any(all) => any_of(all, |it| self.holds(it, current)),
            Condition::All(all) => any_of(all, |it| self.holds(it, current).map(|holds| !holds)).map(|fails| !fails),
            Condition::Exists(term) => self.any_of_term(term, current, &mut |_| Ok(true)),
            Condition::Compare(left, operator, right) => {
                let (Term::Current(segments), Term::Current(_)) = (left, right) else {
                    return self.compare(|visit| self.any_of_term(left, current, visit), *operator, right, current);
                };
                // Only one side at a time may be on the stack.
                let mut lefts = Vec::new();
                self.any(segments, current, &mut |it| {
                    current.meter.push(&mut lefts, it.place);
                    self.check_count(lefts.len()).map(|()| false)
                })?;
                self.compare(|visit| any_of(&lefts, |it| visit(current.at(*it))), *operator, right, current)
            }
        }
    }

    /// A comparison holds if it does for any pair of values. `!=` holds if `==` does not.
    fn compare(
        &self,
        lefts: impl Fn(Visit<'_>) -> Result<bool>,
        operator: Operator,
        right: &Term,
        current: Value<'_>,
    ) -> Result<bool> {
        let is_found = self.any_of_term(right, current, &mut |right| {
            lefts(&mut |left| {
                left.meter.scan(0);
                left.meter.check()?;
                match operator {
                    Operator::Equal | Operator::NotEqual => text::are_equal(left, right, Numbers::ByValue),
                    Operator::Order(is_wanted) => Ok(text::order(left, right).is_some_and(is_wanted)),
                    Operator::Matches => self.matches(left, right),
                }
            })
        })?;
        Ok(is_found != matches!(operator, Operator::NotEqual))
    }

    fn any_of_term(&self, term: &Term, current: Value<'_>, visit: Visit<'_>) -> Result<bool> {
        match term {
            Term::Current(segments) => self.any(segments, current, visit),
            Term::Rooted(number) => any_of(&self.rooted[*number], |place| {
                current.meter.scan(0);
                current.meter.check().and(visit(self.root.at(*place)))
            }),
            Term::Literal(text) => {
                current.meter.scan(text.len());
                current.meter.check().and(visit(Value::root(text, current.meter)))
            }
        }
    }

    fn matches(&self, text: Value<'_>, pattern: Value<'_>) -> Result<bool> {
        if text.kind() != Kind::String || pattern.kind() != Kind::String {
            return Ok(false);
        }
        let (meter, pattern, text) = (text.meter, pattern.bytes(), text.bytes());
        let content = |quoted| String::from_utf8(string::unquote(quoted, meter).collect::<Vec<_>>().concat());
        meter.require(pattern.len() <= REGEX_BYTES_MAX + 2, "ERR the regular expression is longer than 1024 bytes")?;
        let weight = weight(pattern);
        meter.require(weight * text.len() <= REGEX_COST_MAX, "ERR a string is too long for the regular expression")?;
        let mut last = self.regex.borrow_mut();
        if last.as_ref().is_none_or(|(known, _)| known != pattern) {
            meter.scan(weight * 16);
            *last = Some((pattern.to_vec(), compile(&content(pattern).unwrap_or_default())?));
        }
        meter.scan(text.len() * weight / 8);
        meter.stepper.spend(text.len());
        let regex = last.as_ref().and_then(|(_, regex)| regex.as_ref());
        Ok(regex.is_some_and(|regex| regex.is_match(&content(text).unwrap_or_default())))
    }
}

/// As in Redis, an invalid pattern matches nothing. One that is valid there, and not here, is refused.
/// About how many states a pattern is compiled to. A counted repetition makes copies, and can be inside another.
fn weight(pattern: &[u8]) -> usize {
    let count = |text: &[u8]| {
        let inside = text.split(|it| *it == b'}').next()?;
        inside.split(|it| *it == b',').filter_map(|it| str::from_utf8(it).ok()?.trim().parse().ok()).max()
    };
    let counts = pattern.split(|it| *it == b'{').skip(1).filter_map(count);
    let states = counts.fold(pattern.len(), |states, count: usize| states.saturating_mul(count.max(1)));
    states.clamp(REGEX_WEIGHT_MIN, REGEX_WEIGHT_MAX)
}

fn compile(pattern: &str) -> Result<Option<Regex>> {
    match RegexBuilder::new(pattern).size_limit(COMPILED_REGEX_BYTES_MAX).build().map_err(|error| error.to_string()) {
        Err(why) if ["not supported", "exceeded", "too much"].iter().any(|it| why.contains(it)) => {
            Err(CommandError::new(format!("ERR the regular expression cannot be used: {why}")))
        }
        result => Ok(result.ok()),
    }
}

/// `Iterator::any` with a test that can fail.
#[inline]
fn any_of<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Result<bool>) -> Result<bool> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}
