//! The options and fields of an index, as FT.CREATE and FT.ALTER give them.

use std::sync::Arc;

use bytes::Bytes;
use json::Selector;
use keyspace::{Coverage, Type};
use vectors::{Element, Metric, Space};

use crate::args::{Args, Result, fail, quoted, require, unsupported};
use crate::text;

/// A field's number is one byte.
pub const FIELDS_MAX: usize = 256;
const PREFIXES_MAX: usize = 256;
const STOP_WORDS_MAX: usize = 1024;

pub const ELEMENTS: [(&str, Element); 4] = [
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BFloat16),
];
pub const METRICS: [(&str, Metric); 3] = [("COSINE", Metric::Cosine), ("IP", Metric::InnerProduct), ("L2", Metric::L2)];

#[derive(Clone)]
pub struct Schema {
    pub coverage: Coverage,
    /// The factor of every document's score.
    pub score: f64,
    /// Sorted.
    stop_words: Vec<Vec<u8>>,
    /// The words of STOPWORDS, in their order.
    pub given_stop_words: Option<Vec<Vec<u8>>>,
    /// The options that only save memory in Redis, and have no effect.
    pub ignored_options: Vec<String>,
    pub fields: Vec<Field>,
}

#[derive(Clone)]
pub struct Field {
    /// Its name in queries.
    pub name: Bytes,
    pub locator: Locator,
    pub kind: Kind,
    pub is_sortable: bool,
    /// UNF: it sorts by its exact value, not in lower case.
    pub is_unnormalized: bool,
    /// NOINDEX: no query matches it.
    pub is_unindexed: bool,
    pub indexes_missing: bool,
    pub indexes_empty: bool,
    pub has_suffix_trie: bool,
}

/// Where a value is in a document: a field of a hash, or a JSON path.
#[derive(Clone)]
pub struct Locator {
    pub text: Bytes,
    pub path: Option<Arc<Selector>>,
}

#[derive(Clone, Debug)]
pub enum Kind {
    Text {
        weight: f64,
        is_stemmed: bool,
    },
    Tag {
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Numeric,
    /// `graph` has M and EF_CONSTRUCTION if the algorithm is HNSW. It is searched exactly too.
    Vector {
        space: Space,
        graph: Option<[usize; 2]>,
    },
}

impl Schema {
    /// Parses the arguments of FT.CREATE after the index's name.
    pub fn parse(mut args: Args<'_>) -> Result<Schema> {
        let mut schema = Schema {
            coverage: Coverage { kind: Type::Hash, prefixes: Vec::new() },
            score: 1.0,
            stop_words: text::STOP_WORDS.split(' ').map(Vec::from).collect(),
            given_stop_words: None,
            ignored_options: Vec::new(),
            fields: Vec::new(),
        };
        while !args.take("SCHEMA") {
            schema.parse_option(&mut args)?;
        }
        if schema.coverage.prefixes.is_empty() {
            schema.coverage.prefixes.push(Box::default());
        }
        schema.stop_words.sort_unstable();
        schema.add_fields(args, false)?;
        Ok(schema)
    }

    /// Parses fields. With `skips_known`, one whose name exists is no error.
    pub fn add_fields(&mut self, mut args: Args<'_>, skips_known: bool) -> Result<()> {
        require(!args.0.is_empty(), || "Fields arguments are missing".into())?;
        while let Some(identifier) = args.next() {
            let field = Field::parse(self.locator(identifier)?, self.is_json(), &mut args)?;
            match self.field(&field.name) {
                Some(_) if skips_known => continue,
                Some(_) => return fail(format!("Duplicate field in schema - {}", quoted(&field.name))),
                None => self.fields.push(field),
            }
            require(self.fields.len() <= FIELDS_MAX, || format!("Schema is limited to {FIELDS_MAX} fields"))?;
        }
        Ok(())
    }

    pub fn is_json(&self) -> bool {
        self.coverage.kind == json::TYPE
    }

    /// The field with this name, and its number.
    pub fn field(&self, name: &[u8]) -> Option<(u8, &Field)> {
        self.numbered().find(|(_, field)| field.name == name)
    }

    pub fn numbered(&self) -> impl Iterator<Item = (u8, &Field)> {
        (0..=u8::MAX).zip(&self.fields)
    }

    pub fn is_stop_word(&self, term: &[u8]) -> bool {
        self.stop_words.binary_search_by(|word| word[..].cmp(term)).is_ok()
    }

    /// Parses a field of a hash or a JSON path, whichever the documents have.
    pub fn locator(&self, text: &[u8]) -> Result<Locator> {
        let path = self.is_json().then(|| Selector::parse(text).map(Arc::new)).transpose();
        let path = path.or_else(|_| fail(format!("Invalid JSONPath '{}'", quoted(text))))?;
        Ok(Locator { text: Bytes::copy_from_slice(text), path })
    }

    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<()> {
        let Some(option) = args.keyword() else { return fail("No schema found".into()) };
        match option.as_str() {
            "ON" if args.take("HASH") => self.coverage.kind = Type::Hash,
            "ON" if args.take("JSON") => self.coverage.kind = json::TYPE,
            "ON" => return fail("Invalid rule type: it must be HASH or JSON".into()),
            "PREFIX" => {
                self.coverage.prefixes = args.list("PREFIX", PREFIXES_MAX)?.0.iter().map(|it| (*it).into()).collect()
            }
            "SCORE" => {
                self.score = args.number("SCORE")?;
                require((0.0..=1.0).contains(&self.score), || "Invalid score: it must be from 0 to 1".into())?;
            }
            "STOPWORDS" => {
                let words = args.list("STOPWORDS", STOP_WORDS_MAX)?.0.iter();
                self.stop_words = words.map(|word| text::lower_case(word.to_vec())).collect();
                self.given_stop_words = Some(self.stop_words.clone());
            }
            "LANGUAGE" => parse_language(args)?,
            "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" => {
                self.ignored_options.retain(|it| *it != option);
                self.ignored_options.push(option);
            }
            "FILTER" | "LANGUAGE_FIELD" | "SCORE_FIELD" | "PAYLOAD_FIELD" | "TEMPORARY" | "SKIPINITIALSCAN"
            | "INDEXALL" => {
                return unsupported(&format!("the option {option} of FT.CREATE"));
            }
            _ => return fail(format!("Unknown argument `{option}`")),
        }
        Ok(())
    }
}

/// Reads the value of LANGUAGE.
pub fn parse_language(args: &mut Args<'_>) -> Result<()> {
    if args.take("english") { Ok(()) } else { unsupported(&format!("LANGUAGE {}", quoted(args.value("LANGUAGE")?))) }
}

impl Field {
    fn parse(locator: Locator, is_json: bool, args: &mut Args<'_>) -> Result<Field> {
        let name = if args.take("AS") { Bytes::copy_from_slice(args.value("AS")?) } else { locator.text.clone() };
        let kind = match args.keyword().as_deref() {
            Some("TEXT") => Kind::Text { weight: 1.0, is_stemmed: true },
            Some("TAG") => Kind::Tag { separator: (!is_json).then_some(b','), is_case_sensitive: false },
            Some("NUMERIC") => Kind::Numeric,
            Some("VECTOR") => parse_vector(args)?,
            Some(kind @ ("GEO" | "GEOSHAPE")) => return unsupported(&format!("{kind} fields")),
            Some(_) => return fail(format!("Invalid field type for field `{}`", quoted(&name))),
            None => return fail(format!("Field `{}` does not have a type", quoted(&name))),
        };
        let mut field = Field {
            name,
            locator,
            kind,
            is_sortable: false,
            is_unnormalized: false,
            is_unindexed: false,
            indexes_missing: false,
            indexes_empty: false,
            has_suffix_trie: false,
        };
        while field.parse_option(args)? {}
        let is_exact = matches!(field.kind, Kind::Numeric | Kind::Tag { is_case_sensitive: true, .. }) || is_json;
        field.is_unnormalized |= field.is_sortable && is_exact;
        Ok(field)
    }

    /// Returns false if the next argument is no option of this field.
    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        let mut rest = *args;
        let is_vector = matches!(self.kind, Kind::Vector { .. });
        match (rest.keyword().unwrap_or_default().as_str(), &mut self.kind) {
            ("WEIGHT", Kind::Text { weight, .. }) => {
                *weight = rest.number("WEIGHT")?;
                require(weight.is_finite() && *weight >= 0.0, || "Invalid WEIGHT: it must be 0 or more".into())?;
            }
            ("NOSTEM", Kind::Text { is_stemmed, .. }) => *is_stemmed = false,
            ("PHONETIC", Kind::Text { .. }) => return unsupported("PHONETIC matching"),
            ("SEPARATOR", Kind::Tag { separator, .. }) => match rest.value("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                other => return fail(format!("Tag separator must be a single character. Got `{}`", quoted(other))),
            },
            ("CASESENSITIVE", Kind::Tag { is_case_sensitive, .. }) => *is_case_sensitive = true,
            ("WITHSUFFIXTRIE", Kind::Text { .. } | Kind::Tag { .. }) => self.has_suffix_trie = true,
            ("INDEXEMPTY", Kind::Text { .. } | Kind::Tag { .. }) => self.indexes_empty = true,
            ("INDEXMISSING", _) => self.indexes_missing = true,
            ("SORTABLE", _) if !is_vector => self.is_sortable = true,
            ("UNF", _) if self.is_sortable => self.is_unnormalized = true,
            ("NOINDEX", _) if !is_vector => self.is_unindexed = true,
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }
}

fn parse_vector(args: &mut Args<'_>) -> Result<Kind> {
    let algorithm = args.keyword().unwrap_or_default();
    let mut graph = match algorithm.as_str() {
        "FLAT" => None,
        "HNSW" => Some([16, 200]),
        "SVS-VAMANA" => return unsupported("the vector algorithm SVS-VAMANA"),
        _ => return fail("Bad arguments for vector similarity algorithm: it must be FLAT or HNSW".into()),
    };
    let (mut args, mut element, mut dimensions, mut metric) = (args.list("vector similarity", 32)?, None, None, None);
    while let Some(option) = args.keyword() {
        match (option.as_str(), &mut graph) {
            ("TYPE", _) => element = Some(choose(&ELEMENTS, "the vector TYPE", &mut args)?),
            ("DISTANCE_METRIC", _) => metric = Some(choose(&METRICS, "the DISTANCE_METRIC", &mut args)?),
            ("DIM", _) => dimensions = Some(args.count("vector similarity DIM")?),
            ("M", Some([m, _])) => *m = args.count("vector similarity M")?,
            ("EF_CONSTRUCTION", Some([_, ef])) => *ef = args.count("vector similarity EF_CONSTRUCTION")?,
            ("INITIAL_CAP" | "BLOCK_SIZE", _) | ("EF_RUNTIME" | "EPSILON", Some(_)) => _ = args.number(&option)?,
            _ => return fail(format!("Bad arguments for algorithm {algorithm}: {option}")),
        }
    }
    let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
        let missing = if element.is_none() {
            "TYPE"
        } else if dimensions.is_none() {
            "DIM"
        } else {
            "DISTANCE_METRIC"
        };
        return fail(format!(
            "Missing mandatory parameter: cannot create {algorithm} index without specifying {missing} argument"
        ));
    };
    require((1..=Space::DIMENSIONS_MAX).contains(&dimensions), || {
        format!("Bad arguments for vector similarity DIM: it must be from 1 to {}", Space::DIMENSIONS_MAX)
    })?;
    Ok(Kind::Vector { space: Space { element, dimensions, metric }, graph })
}

fn choose<T: Copy>(choices: &[(&str, T)], what: &str, args: &mut Args<'_>) -> Result<T> {
    let name = args.keyword().unwrap_or_default();
    choices.iter().find(|(own, _)| *own == name).map_or_else(|| unsupported(&format!("{what} {name}")), |it| Ok(it.1))
}
