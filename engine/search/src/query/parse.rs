//! The parser of the query language.
//!
//! ```text
//! query         union ["=>" "[" "KNN" ... "]"]
//! union         intersection {"|" intersection}
//! intersection  unary {unary}
//! unary         "-" unary | "~" unary | atom ["=>" "{" attributes "}"]
//! atom          "*" | "(" union ")" | "@" fields ":" condition | "ismissing(@" field ")" | term | phrase | pattern
//! ```
//!
//! In dialect 1, `|` binds tighter than an intersection of anything but terms, and `-` and a field apply to as much as
//! they can.

use std::collections::BTreeMap;

use super::{Node, Query, Term};
use crate::args::{self, Result, fail, quoted, require, unsupported};
use crate::schema::{Field, Kind, Schema};
use crate::text::{self, Pattern};

const QUERY_BYTES_MAX: usize = 128 * 1024;
const DEPTH_MAX: usize = 64;
/// The most terms, patterns and conditions. Exact tags do not count.
const CLAUSES_MAX: usize = 1024;
/// A shorter prefix matches nothing, as in Redis.
const PREFIX_BYTES_MIN: usize = 2;
const GLOB_BYTES_MAX: usize = 256;

/// The options of a command that affect its query.
#[derive(Default)]
pub struct Options<'a> {
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub is_dialect_2: bool,
    pub is_verbatim: bool,
    pub keeps_stop_words: bool,
}

pub(super) struct Parser<'a> {
    text: &'a [u8],
    pub rest: &'a [u8],
    pub schema: &'a Schema,
    pub options: &'a Options<'a>,
    pub query: Query,
    depth: usize,
    clause_count: usize,
    /// The bytes of the parameters that have been used, each time.
    substituted_bytes: usize,
}

/// `None` stands for stop words, which are left out of what contains them.
type Parsed = Result<Option<Node>>;

pub fn parse(text: &[u8], schema: &Schema, options: &Options<'_>) -> Result<Query> {
    require(text.len() <= QUERY_BYTES_MAX, || format!("ERR the query is longer than {QUERY_BYTES_MAX} bytes"))?;
    let query = Query::default();
    let mut parser =
        Parser { text, rest: text, schema, options, query, depth: 0, clause_count: 0, substituted_bytes: 0 };
    let is_text = |(number, field): (u8, &Field)| matches!(field.kind, Kind::Text { .. }).then_some(number);
    let fields = Vec::from_iter(schema.numbered().filter_map(is_text));
    let mut root = if parser.peek().is_none() { None } else { parser.expression(&fields)? };
    if options.is_dialect_2 && parser.take("=>") {
        parser.nearest()?;
        root = root.or(Some(Node::Nothing));
    }
    if parser.peek().is_some() {
        return parser.syntax_error();
    }
    Ok(Query { root: root.unwrap_or_default(), ..parser.query })
}

impl<'a> Parser<'a> {
    pub fn syntax_error<T>(&self) -> Result<T> {
        let near = self.rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let offset = self.text.len() - self.rest.len();
        let near =
            if near.is_empty() { self.text.rsplit(u8::is_ascii_whitespace).next().unwrap_or_default() } else { near };
        fail(format!("Syntax error at offset {offset} near {}", quoted(near)))
    }

    /// Skips whitespace and the punctuation that means nothing, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let is_skipped = |byte: &&u8| text::is_separator(**byte) && !b"|(){}[]\"'@:;-~*$%=".contains(byte);
        self.rest = &self.rest[self.rest.iter().take_while(is_skipped).count()..];
        self.rest.first().copied()
    }

    /// Skips a token if it follows after whitespace.
    pub fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.take_adjacent(token)
    }

    fn take_adjacent(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    pub fn expect(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { self.syntax_error() }
    }

    /// Reads a word that is not empty.
    pub fn word(&mut self) -> Result<Vec<u8>> {
        self.rest = self.rest.trim_ascii_start();
        Some(text::take_word(&mut self.rest)).filter(|word| !word.is_empty()).map_or_else(|| self.syntax_error(), Ok)
    }

    /// Reads `$name`, if that follows, and returns the value of the parameter.
    pub fn parameter(&mut self) -> Result<Option<&'a [u8]>> {
        if !self.options.is_dialect_2 || !self.take("$") {
            return Ok(None);
        }
        let name = self.word()?;
        let Some(value) = self.options.parameters.get(&name[..]).copied() else {
            return fail(format!("No such parameter `{}`", quoted(&name)));
        };
        self.substituted_bytes += value.len();
        require(self.substituted_bytes <= 8 * QUERY_BYTES_MAX, || "ERR the query's parameters exceed 1 MiB".into())?;
        Ok(Some(value))
    }

    /// Reads a parameter, or else the bytes that a number, a name or a keyword may have.
    pub fn value(&mut self) -> Result<&'a [u8]> {
        if let Some(value) = self.parameter()? {
            return Ok(value);
        }
        self.rest = self.rest.trim_ascii_start();
        let length = self.rest.iter().take_while(|it| !text::is_separator(**it) || b"+-.".contains(it)).count();
        self.rest.split_off(..length).filter(|value| !value.is_empty()).map_or_else(|| self.syntax_error(), Ok)
    }

    pub fn number(&mut self) -> Result<f64> {
        let is_negated = self.rest.trim_ascii_start().starts_with(b"-$") && self.take("-");
        let value = self.value()?;
        let number = args::number(value).map(|it| if is_negated { -it } else { it });
        number.map_or_else(|| fail(format!("Syntax error: expected a number, but found `{}`", quoted(value))), Ok)
    }

    /// Reads the name of a field after its `@`. Dialect 1 has no error for an unknown one.
    pub fn field(&mut self) -> Result<Option<(u8, &'a Field)>> {
        let (offset, name) = (self.text.len() - self.rest.len() - 1, self.word()?);
        let field = self.schema.field(&name);
        require(field.is_some() || !self.options.is_dialect_2, || {
            format!("Unknown field at offset {offset} near {}", quoted(&name))
        })?;
        Ok(field)
    }

    pub fn count_clause(&mut self) -> Result<()> {
        self.clause_count += 1;
        require(self.clause_count <= CLAUSES_MAX, || format!("ERR the query has more than {CLAUSES_MAX} clauses"))
    }

    fn expression(&mut self, fields: &[u8]) -> Parsed {
        if self.options.is_dialect_2 { self.union(fields) } else { self.intersection(fields) }
    }

    fn union(&mut self, fields: &[u8]) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(if self.options.is_dialect_2 { self.intersection(fields)? } else { self.term_run(fields)? });
            if self.peek() != Some(b'|') {
                return Ok(joined(nodes, Node::Or));
            }
            self.take("|");
        }
    }

    fn intersection(&mut self, fields: &[u8]) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            nodes.extend(if self.options.is_dialect_2 { self.unary(fields)? } else { self.union(fields)? });
            if matches!(self.peek(), None | Some(b'|' | b')' | b'=')) {
                // Vectors are compared last, since that costs most.
                nodes.sort_by_key(|node| matches!(node, Node::Within(..)));
                return Ok(joined(nodes, Node::And));
            }
        }
    }

    /// In dialect 1: consecutive terms, or one other operand.
    fn term_run(&mut self, fields: &[u8]) -> Parsed {
        let is_term = |byte: Option<u8>| byte.is_some_and(|it| !text::is_separator(it) || it == b'"');
        let (is_run, mut nodes) = (is_term(self.peek()), Vec::from_iter(self.unary(fields)?));
        while is_run && is_term(self.peek()) {
            nodes.extend(self.unary(fields)?);
        }
        Ok(joined(nodes, Node::And))
    }

    fn unary(&mut self, fields: &[u8]) -> Parsed {
        self.depth += 1;
        require(self.depth <= DEPTH_MAX, || format!("ERR the query is nested more than {DEPTH_MAX} levels deep"))?;
        self.count_clause()?;
        self.peek();
        let node = if self.take("-") {
            let node = if self.options.is_dialect_2 { self.unary(fields)? } else { self.intersection(fields)? };
            node.map(|node| Node::Not(Box::new(node)))
        } else if self.take("~") {
            self.unary(fields)?.map(|node| Node::Optional(Box::new(node)))
        } else {
            let node = self.atom(fields)?;
            self.with_attributes(node)?
        };
        self.depth -= 1;
        Ok(node)
    }

    fn atom(&mut self, fields: &[u8]) -> Parsed {
        if self.take("(") {
            let node = self.expression(fields)?;
            self.peek();
            return self.expect(")").map(|()| node);
        } else if self.take("@") {
            return self.condition();
        } else if self.options.is_dialect_2 && self.take("ismissing(") {
            return self.missing().map(Some);
        } else if self.take("%") {
            return unsupported("fuzzy matching");
        } else if let Some(value) = self.parameter()? {
            let value = text::lower_case(value.to_vec());
            return if self.take_adjacent("*") {
                self.like(fields, Pattern::Prefix(value))
            } else {
                self.phrase(fields, [value], false)
            };
        } else if let Some(quoted) = self.quoted_text()? {
            return match quoted {
                [] => self.empty_text(fields),
                _ => self.phrase(fields, text::terms(quoted), true),
            };
        } else if self.take("'") {
            return Ok(None);
        }
        match self.word_or_pattern(true)? {
            Ok(word) => self.phrase(fields, [word], false),
            Err(Some(pattern)) => self.like(fields, pattern),
            Err(None) => Ok(Some(Node::All)),
        }
    }

    /// Reads the text between quotes, if they follow. It keeps its backslashes.
    fn quoted_text(&mut self) -> Result<Option<&'a [u8]>> {
        self.rest = self.rest.trim_ascii_start();
        let Some(quote @ (b'"' | b'\'')) = self.rest.first().copied() else { return Ok(None) };
        let mut end = 1;
        while self.rest.get(end).is_some_and(|byte| *byte != quote) {
            end += if self.rest[end] == b'\\' { 2 } else { 1 };
        }
        match self.rest.split_off(..=end) {
            Some(quoted) => Ok(Some(&quoted[1..end])),
            None if quote == b'\'' => Ok(None),
            None => self.syntax_error(),
        }
    }

    /// Reads a word, or else a pattern. A lone `*` has none.
    fn word_or_pattern(&mut self, is_lowered: bool) -> Result<std::result::Result<Vec<u8>, Option<Pattern>>> {
        let normal = |word: Vec<u8>| if is_lowered { text::lower_case(word) } else { word };
        if self.options.is_dialect_2 && self.rest.starts_with(b"w'") && self.take("w") {
            let Some(glob) = self.quoted_text()?.filter(|it| it.len() <= GLOB_BYTES_MAX) else {
                return self.syntax_error();
            };
            let literal = glob.iter().flat_map(|byte| (*byte == b'[').then_some(b'\\').into_iter().chain([*byte]));
            return Ok(Err(Some(Pattern::Glob(normal(literal.collect())))));
        }
        let is_suffix = self.take("*");
        if is_suffix && self.rest.first().is_none_or(|byte| text::is_separator(*byte)) {
            return Ok(Err(None));
        }
        let mut word = self.word()?;
        if word.iter().all(u8::is_ascii_digit) && matches!(self.rest, [b'.', b'0'..=b'9', ..]) && !is_lowered {
            self.take(".");
            word.extend(std::iter::once(b'.').chain(self.word()?));
        }
        let word = normal(word);
        Ok(match (is_suffix, self.take_adjacent("*")) {
            (false, false) => Ok(word),
            (false, true) => Err(Some(Pattern::Prefix(word))),
            (true, false) => Err(Some(Pattern::Suffix(word))),
            (true, true) => Err(Some(Pattern::infix(&word))),
        })
    }

    fn phrase(&mut self, fields: &[u8], words: impl IntoIterator<Item = Vec<u8>>, is_quoted: bool) -> Parsed {
        let first = self.query.terms.len();
        for text in words.into_iter().filter(|it| self.options.keeps_stop_words || !self.schema.is_stop_word(it)) {
            let (stem, is_verbatim) = (text::stem(&text).into_owned(), is_quoted || self.options.is_verbatim);
            self.query.terms.push(Term { text, stem, is_verbatim });
            require(self.query.terms.len() <= CLAUSES_MAX, || {
                format!("ERR the query has more than {CLAUSES_MAX} terms")
            })?;
        }
        let terms = Some(first..self.query.terms.len()).filter(|terms| !terms.is_empty());
        self.query.has_text |= terms.is_some() && !fields.is_empty();
        Ok(terms.map(|terms| Node::Phrase(fields.to_vec(), terms)))
    }

    fn empty_text(&mut self, fields: &[u8]) -> Parsed {
        let indexes_empty = fields.iter().any(|field| self.schema.fields[usize::from(*field)].indexes_empty);
        require(indexes_empty, || NO_INDEXEMPTY.into())?;
        self.phrase(fields, [Vec::new()], true)
    }

    fn like(&mut self, fields: &[u8], pattern: Pattern) -> Parsed {
        if fields.is_empty() || matches!(&pattern, Pattern::Prefix(prefix) if prefix.len() < PREFIX_BYTES_MIN) {
            return Ok(Some(Node::Nothing));
        }
        self.query.has_text = true;
        Ok(Some(Node::TermsLike(fields.to_vec(), pattern)))
    }

    fn missing(&mut self) -> Result<Node> {
        self.expect("@")?;
        let Some((number, field)) = self.field()? else { return self.syntax_error() };
        require(field.indexes_missing, || {
            format!("'ismissing' requires field to be defined with 'INDEXMISSING' field: {}", quoted(&field.name))
        })?;
        self.expect(")").map(|()| Node::Missing(number))
    }

    /// Reads what follows `@`.
    fn condition(&mut self) -> Parsed {
        let mut fields = Vec::from_iter(self.field()?);
        while self.take_adjacent("|") {
            fields.extend(self.field()?);
        }
        let field = fields.first().copied();
        if let Some(operator) =
            ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| self.options.is_dialect_2 && self.take(it))
        {
            let number = self.number()?;
            let node = self.numbers(
                field,
                match operator {
                    ">=" => [number, f64::INFINITY],
                    "<=" => [f64::NEG_INFINITY, number],
                    ">" => [above(number), f64::INFINITY],
                    "<" => [f64::NEG_INFINITY, -above(-number)],
                    _ => [number; 2],
                },
            )?;
            return Ok(Some(if operator == "!=" { Node::Not(Box::new(node)) } else { node }));
        }
        self.expect(":")?;
        if self.take("{") {
            return self.tags(field).map(Some);
        } else if self.take("[") {
            return self.range(field).map(Some);
        }
        for field in &fields {
            self.check_kind(Some(*field), "TEXT", |kind| matches!(kind, Kind::Text { .. }))?;
        }
        let mut fields =
            Vec::from_iter(fields.iter().filter(|it| matches!(it.1.kind, Kind::Text { .. })).map(|it| it.0));
        fields.sort_unstable();
        fields.dedup();
        if self.options.is_dialect_2 {
            return self.unary(&fields);
        }
        self.depth += 1;
        let node = self.union(&fields);
        self.depth -= 1;
        node
    }

    /// The number of a field, if it has the right type. Otherwise dialect 1 has no error.
    pub fn check_kind(&self, field: Option<(u8, &Field)>, name: &str, is_it: fn(&Kind) -> bool) -> Result<Option<u8>> {
        let Some((number, field)) = field else { return Ok(None) };
        require(is_it(&field.kind) || !self.options.is_dialect_2, || {
            format!("Expected a {name} field near {}", quoted(&field.name))
        })?;
        Ok(is_it(&field.kind).then_some(number))
    }

    /// Reads what follows `{`.
    fn tags(&mut self, field: Option<(u8, &Field)>) -> Result<Node> {
        let number = self.check_kind(field, "TAG", |kind| matches!(kind, Kind::Tag { .. }))?;
        let is_lowered = !field.is_some_and(|it| matches!(it.1.kind, Kind::Tag { is_case_sensitive: true, .. }));
        let normal = |tag: Vec<u8>| if is_lowered { text::lower_case(tag) } else { tag };
        let (mut values, mut patterns) = (Vec::new(), Vec::new());
        loop {
            match self.tag()? {
                Ok(tag) => {
                    require(!tag.is_empty() || field.is_none_or(|it| it.1.indexes_empty), || NO_INDEXEMPTY.into())?;
                    values.push(normal(tag));
                }
                Err(Pattern::Prefix(prefix)) if prefix.len() < PREFIX_BYTES_MIN => {}
                Err(Pattern::Prefix(it)) => patterns.push(Pattern::Prefix(normal(it))),
                Err(Pattern::Suffix(it)) => patterns.push(Pattern::Suffix(normal(it))),
                Err(Pattern::Glob(it)) => patterns.push(Pattern::Glob(normal(it))),
            }
            if !self.take("|") {
                break;
            }
        }
        self.expect("}")?;
        patterns.iter().try_for_each(|_| self.count_clause())?;
        values.sort_unstable();
        Ok(number.map_or(Node::Nothing, |number| Node::Tags(number, values, patterns)))
    }

    /// Reads one tag, or else a pattern.
    fn tag(&mut self) -> Result<std::result::Result<Vec<u8>, Pattern>> {
        let mut tag = if let Some(value) = self.parameter()? {
            value.to_vec()
        } else if let Some(quoted) = self.quoted_text()? {
            unescaped(quoted)
        } else {
            match self.word_or_pattern(false)? {
                Ok(word) => word,
                Err(pattern) => return pattern.map_or_else(|| self.syntax_error(), |it| Ok(Err(it))),
            }
        };
        // Several words are one tag.
        while self.rest.trim_ascii_start().first().is_some_and(|byte| !text::is_separator(*byte)) {
            tag.extend(std::iter::once(b' ').chain(self.word()?));
        }
        Ok(if self.take_adjacent("*") { Err(Pattern::Prefix(tag)) } else { Ok(tag) })
    }

    /// Reads what follows `[`.
    fn range(&mut self, field: Option<(u8, &Field)>) -> Result<Node> {
        if self.options.is_dialect_2 && self.take_keyword("VECTOR_RANGE") {
            return self.within(field);
        } else if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].iter().any(|it| self.take_keyword(it)) {
            return unsupported("GEOSHAPE queries");
        }
        let (is_low_open, low) = (self.take("("), self.number()?);
        self.take(",");
        let is_single = self.rest.trim_ascii_start().starts_with(b"]") && !is_low_open;
        let (is_high_open, high) = if is_single { (false, low) } else { (self.take("("), self.number()?) };
        if !self.take("]") {
            return if self.number().is_ok() { unsupported("GEO queries") } else { self.syntax_error() };
        }
        self.numbers(
            field,
            [if is_low_open { above(low) } else { low }, if is_high_open { -above(-high) } else { high }],
        )
    }

    fn numbers(&self, field: Option<(u8, &Field)>, range: [f64; 2]) -> Result<Node> {
        let number = self.check_kind(field, "NUMERIC", |kind| matches!(kind, Kind::Numeric))?;
        Ok(number.filter(|_| range[0] <= range[1]).map_or(Node::Nothing, |number| Node::Numbers(number, range)))
    }

    /// Skips a word in any case, if it follows.
    pub fn take_keyword(&mut self, keyword: &str) -> bool {
        let mut rest = self.rest.trim_ascii_start();
        let is_it = text::take_word(&mut rest).eq_ignore_ascii_case(keyword.as_bytes());
        if is_it {
            self.rest = rest;
        }
        is_it
    }
}

const NO_INDEXEMPTY: &str = "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";

/// The smallest greater number, or NaN if there is none.
fn above(number: f64) -> f64 {
    if number == f64::INFINITY { f64::NAN } else { number.next_up() }
}

fn joined(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() }
}

fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied();
    std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next() } else { Some(byte) })).collect()
}
