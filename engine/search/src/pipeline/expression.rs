//! The expressions of APPLY and FILTER. One with a missing operand has no value, which FILTER takes as false.

use std::cmp::Ordering;

use bytes::Bytes;
use keyspace::{BYTES_PER_WORK, Stepper};

use crate::args::{self, Result, fail, quoted, require, unsupported};
use crate::text;
use crate::value::{Fields, Value};

const EXPRESSION_BYTES_MAX: usize = 16 * 1024;
/// The most levels of parentheses and calls.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy)]
enum Operator {
    Logic(fn(bool, bool) -> bool),
    Compare(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// Each with its precedence. One that begins with another comes before it.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Logic(|a, b| a || b)),
    ("&&", 2, Operator::Logic(|a, b| a && b)),
    ("==", 3, Operator::Compare(Ordering::is_eq)),
    ("!=", 3, Operator::Compare(Ordering::is_ne)),
    ("<=", 3, Operator::Compare(Ordering::is_le)),
    (">=", 3, Operator::Compare(Ordering::is_ge)),
    ("<", 3, Operator::Compare(Ordering::is_lt)),
    (">", 3, Operator::Compare(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, Operator::Arithmetic(|a, b| a * b)),
    ("/", 5, Operator::Arithmetic(|a, b| a / b)),
    ("%", 5, Operator::Arithmetic(|a, b| a % b)),
    ("^", 6, Operator::Arithmetic(f64::powf)),
];

#[derive(Clone, Copy)]
enum Function {
    Test(fn(&Value) -> bool),
    Numeric(fn(f64) -> f64),
    Textual(fn(&[u8]) -> Value),
    TextTest(fn(&[u8], &[u8]) -> bool),
}

const FUNCTIONS: [(&str, Function); 15] = [
    ("exists", Function::Test(|value| !matches!(value, Value::Null))),
    ("abs", Function::Numeric(f64::abs)),
    ("ceil", Function::Numeric(f64::ceil)),
    ("floor", Function::Numeric(f64::floor)),
    ("sqrt", Function::Numeric(f64::sqrt)),
    ("exp", Function::Numeric(f64::exp)),
    ("log", Function::Numeric(f64::ln)),
    ("log2", Function::Numeric(f64::log2)),
    ("to_number", Function::Numeric(|number| number)),
    ("to_str", Function::Textual(Value::text)),
    ("lower", Function::Textual(|text| Value::text(&text.to_ascii_lowercase()))),
    ("upper", Function::Textual(|text| Value::text(&text.to_ascii_uppercase()))),
    ("strlen", Function::Textual(|text| Value::Number(text.len() as f64))),
    ("startswith", Function::TextTest(<[u8]>::starts_with)),
    (
        "contains",
        Function::TextTest(|text, part| String::from_utf8_lossy(text).contains(&*String::from_utf8_lossy(part))),
    ),
];

/// An expression in postfix order, so that its evaluation does not recurse.
pub struct Expression {
    operations: Vec<Operation>,
    /// The properties that it reads.
    pub properties: Vec<Bytes>,
}

enum Operation {
    Literal(Value),
    Property(Bytes),
    Binary(Operator),
    Call(Function),
}

impl Expression {
    pub fn operation_count(&self) -> usize {
        self.operations.len()
    }

    pub fn parse(text: &[u8]) -> Result<Expression> {
        require(text.len() <= EXPRESSION_BYTES_MAX, || {
            format!("ERR the expression exceeds {EXPRESSION_BYTES_MAX} bytes")
        })?;
        let mut parser =
            Parser { rest: text, expression: Expression { operations: Vec::new(), properties: Vec::new() } };
        parser.operand_with_operators(0, 0)?;
        if parser.rest.trim_ascii().is_empty() { Ok(parser.expression) } else { parser.syntax_error() }
    }

    pub fn evaluate(&self, fields: &Fields, stepper: &Stepper<'_>) -> Result<Value> {
        let mut stack: Vec<Value> = Vec::new();
        for operation in &self.operations {
            let mut pop =
                || stack.pop().inspect(|it| stepper.spend(it.held_bytes() / BYTES_PER_WORK)).unwrap_or_default();
            let value = match operation {
                Operation::Literal(value) => Some(value.clone()),
                Operation::Property(name) => Some(fields.get(name).clone()),
                Operation::Binary(operator) => {
                    let (right, left) = (pop(), pop());
                    apply(*operator, &left, &right)?
                }
                Operation::Call(Function::Test(function)) => Some(truth(function(&pop()))),
                Operation::Call(Function::Numeric(function)) => number_of(&pop())?.map(function).map(Value::Number),
                Operation::Call(Function::Textual(function)) => pop().as_text().map(|text| function(&text)),
                Operation::Call(Function::TextTest(function)) => {
                    pop().as_text().zip(pop().as_text()).map(|(second, first)| truth(function(&first, &second)))
                }
            };
            stepper.spend(1);
            stack.push(value.unwrap_or_default());
        }
        Ok(stack.pop().unwrap_or_default())
    }
}

pub fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::List(values) => !values.is_empty(),
    }
}

fn truth(is_true: bool) -> Value {
    Value::Number(u8::from(is_true).into())
}

fn number_of(value: &Value) -> Result<Option<f64>> {
    let number = value.as_number();
    let is_valid = number.is_some() || matches!(value, Value::Null);
    require(is_valid, || format!("Could not convert `{}` to a number", quoted(&value.as_text().unwrap_or_default())))?;
    Ok(number)
}

fn apply(operator: Operator, left: &Value, right: &Value) -> Result<Option<Value>> {
    Ok(match (operator, left, right) {
        (Operator::Logic(join), ..) => Some(truth(join(is_true(left), is_true(right)))),
        (Operator::Arithmetic(join), ..) => {
            number_of(left)?.zip(number_of(right)?).map(|(a, b)| Value::Number(join(a, b)))
        }
        (Operator::Compare(_), Value::Null, _) | (Operator::Compare(_), _, Value::Null) => None,
        (Operator::Compare(is_it), Value::Text(a), Value::Text(b)) => Some(truth(is_it(a.cmp(b)))),
        (Operator::Compare(is_it), ..) => match left.as_number().zip(right.as_number()) {
            Some((a, b)) => a.partial_cmp(&b).map(is_it).map(truth),
            None => Some(truth(is_it(left.compare(right)))),
        },
    })
}

struct Parser<'a> {
    rest: &'a [u8],
    expression: Expression,
}

impl Parser<'_> {
    fn syntax_error<T>(&self) -> Result<T> {
        fail(format!("Syntax error in the expression near `{}`", quoted(self.rest)))
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { self.syntax_error() }
    }

    /// Reads an operand, and the operators with a precedence above `weakest` that follow it.
    fn operand_with_operators(&mut self, weakest: u8, depth: usize) -> Result<()> {
        require(depth <= DEPTH_MAX, || format!("ERR the expression is nested more than {DEPTH_MAX} levels deep"))?;
        self.operand(depth)?;
        while let Some((_, precedence, operator)) = OPERATORS.iter().find(|it| it.1 > weakest && self.take(it.0)) {
            self.operand_with_operators(*precedence, depth)?;
            self.expression.operations.push(Operation::Binary(*operator));
        }
        Ok(())
    }

    fn operand(&mut self, depth: usize) -> Result<()> {
        let operation = if self.take("(") {
            self.operand_with_operators(0, depth + 1)?;
            return self.expect(")");
        } else if self.take("!") {
            self.operand_with_operators(u8::MAX, depth + 1)?;
            Operation::Call(Function::Test(|value| !is_true(value)))
        } else if self.take("-") {
            self.operand_with_operators(u8::MAX, depth + 1)?;
            Operation::Call(Function::Numeric(|number| -number))
        } else if self.take("@") {
            let name = Bytes::from(text::take_word(&mut self.rest));
            self.expression.properties.push(name.clone());
            Operation::Property(name)
        } else if let [quote @ (b'"' | b'\''), rest @ ..] = self.rest {
            self.rest = rest;
            Operation::Literal(self.string(*quote)?)
        } else {
            self.number_or_call(depth)?
        };
        self.expression.operations.push(operation);
        Ok(())
    }

    fn string(&mut self, quote: u8) -> Result<Value> {
        let mut string = Vec::new();
        loop {
            match self.rest.split_off_first() {
                Some(b'\\') => string.extend(self.rest.split_off_first()),
                Some(byte) if *byte != quote => string.push(*byte),
                Some(_) => return Ok(Value::Text(string.into())),
                None => return self.syntax_error(),
            }
        }
    }

    fn number_or_call(&mut self, depth: usize) -> Result<Operation> {
        let is_in_word = |(at, byte): &(usize, &u8)| match byte {
            b'+' | b'-' => matches!(self.rest[..*at], [b'0'..=b'9', .., b'e' | b'E']),
            _ => byte.is_ascii_alphanumeric() || b"._".contains(byte),
        };
        let (word, rest) = self.rest.split_at(self.rest.iter().enumerate().take_while(is_in_word).count());
        self.rest = rest;
        if let Some(number) = args::number(word) {
            return Ok(Operation::Literal(Value::Number(number)));
        }
        self.expect("(")?;
        let Some((_, function)) = FUNCTIONS.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())) else {
            return unsupported(&format!("the function {}", quoted(word)));
        };
        self.operand_with_operators(0, depth + 1)?;
        if matches!(function, Function::TextTest(_)) {
            self.expect(",")?;
            self.operand_with_operators(0, depth + 1)?;
        }
        self.expect(")").map(|()| Operation::Call(*function))
    }
}
