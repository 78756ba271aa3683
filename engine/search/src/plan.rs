//! A parsed FT.SEARCH or FT.AGGREGATE.

use std::sync::Arc;

use bytes::Bytes;

use crate::args::{Args, Result, fail, quoted, require, unsupported};
use crate::pipeline::Pipeline;
use crate::query::{self, Access, Node, Options, Query};
use crate::schema::{self, Kind, Schema};
use crate::source::{self, Load};

/// The most results of FT.SEARCH, with its offset, as in Redis.
const RESULTS_MAX: usize = 1_000_000;
const PARAMETERS_MAX: usize = 2048;
/// The defaults of WITHCURSOR, as in Redis. The time is also the maximum.
const CURSOR_ROWS: usize = 1000;
const CURSOR_IDLE_MS: u64 = 300_000;

pub struct Plan {
    pub schema: Arc<Schema>,
    pub query: Query,
    pub accesses: Vec<Access>,
    pub order: Order,
    /// The first rows in that order to skip, and how many to return.
    pub offset: usize,
    pub limit: usize,
    /// The values to return, and whether all others follow them.
    pub loads: Vec<Load>,
    pub loads_all: bool,
    /// The indexes of the `Query::vectors` whose distances are returned, with their names.
    pub distances: Vec<(usize, Bytes)>,
    pub layout: Layout,
    /// Set for FT.AGGREGATE.
    pub pipeline: Option<Pipeline>,
    pub cursor: Option<CursorOptions>,
    /// 0 for none.
    pub timeout_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The highest first.
    Score,
    /// The least recently written first.
    Serial,
    Field {
        number: u8,
        is_descending: bool,
    },
    Distance {
        vector: usize,
        is_descending: bool,
    },
}

/// What a reply has for each row.
#[derive(Clone, Copy, Default)]
pub struct Layout {
    pub has_keys: bool,
    pub has_scores: bool,
    pub has_sort_keys: bool,
    pub has_fields: bool,
}

#[derive(Clone, Copy)]
pub struct CursorOptions {
    pub rows: usize,
    pub idle_ms: u64,
}

/// The options that both commands have.
#[derive(Default)]
struct Common<'a> {
    options: Options<'a>,
    timeout_ms: u64,
    /// A scorer other than BM25.
    other_scorer: Option<String>,
}

impl Plan {
    /// Parses the arguments of FT.SEARCH after the index's name.
    pub fn search(schema: &Arc<Schema>, mut args: Args<'_>) -> Result<Plan> {
        let (text, mut common) = (args.value("the query")?, Common::default());
        let mut layout = Layout { has_keys: true, has_fields: true, ..Layout::default() };
        let (mut returned, mut sort, mut offset, mut limit) = (None, None, 0, 10);
        while let Some(option) = args.keyword() {
            match option.as_str() {
                "NOCONTENT" => layout.has_fields = false,
                "WITHSCORES" => layout.has_scores = true,
                "WITHSORTKEYS" => layout.has_sort_keys = true,
                "WITHCOUNT" | "WITHOUTCOUNT" => {}
                "RETURN" => returned = Some(args.list("RETURN", source::LOADS_MAX)?),
                "SORTBY" => sort = Some((args.value("SORTBY")?, !args.take("ASC") && args.take("DESC"))),
                "LIMIT" => (offset, limit) = (args.count("LIMIT")?, args.count("LIMIT")?),
                _ => common.parse(&option, &mut args)?,
            }
        }
        require(offset.saturating_add(limit) <= RESULTS_MAX, || format!("LIMIT exceeds maximum of {RESULTS_MAX}"))?;
        let mut plan = Plan { offset, limit, layout, ..common.plan(schema, text)? };
        plan.order = plan.order_of(sort)?;
        common.check_scorer(layout.has_scores || plan.order == Order::Score && plan.query.has_text)?;
        plan.layout.has_fields &= returned.is_none_or(|names| !names.0.is_empty());
        match returned {
            _ if !plan.layout.has_fields => plan.distances.clear(),
            Some(names) => {
                plan.loads = source::parse_loads(schema, names)?;
                plan.distances.retain(|(_, name)| plan.loads.iter().any(|load| load.name == name));
                plan.loads.retain(|load| plan.distances.iter().all(|(_, name)| load.name != name));
            }
            None => {
                plan.loads_all = true;
                if let (Order::Field { number, .. }, true) = (plan.order, schema.is_json()) {
                    plan.loads.push(Load::of_field(&schema.fields[usize::from(number)]));
                }
            }
        }
        Ok(plan)
    }

    /// Parses the arguments of FT.AGGREGATE after the index's name.
    pub fn aggregate(schema: &Arc<Schema>, mut args: Args<'_>) -> Result<Plan> {
        let (text, mut common) = (args.value("the query")?, Common::default());
        let (mut pipeline, mut cursor) = (Pipeline::default(), None);
        while let Some(option) = args.keyword() {
            match (option.as_str(), &mut cursor) {
                ("WITHCURSOR", _) => cursor = Some(CursorOptions { rows: CURSOR_ROWS, idle_ms: CURSOR_IDLE_MS }),
                ("COUNT", Some(cursor)) => cursor.rows = args.count("COUNT")?.max(1),
                ("MAXIDLE", Some(cursor)) => cursor.idle_ms = (args.count("MAXIDLE")? as u64).clamp(1, CURSOR_IDLE_MS),
                _ if pipeline.parse_step(&option, &mut args, schema)? => {}
                _ => common.parse(&option, &mut args)?,
            }
        }
        let mut plan = Plan { cursor, order: Order::Serial, limit: usize::MAX, ..common.plan(schema, text)? };
        common.check_scorer(pipeline.adds_scores)?;
        let distances = Vec::from_iter(plan.distances.iter().map(|(_, name)| name.clone()));
        (plan.loads, plan.loads_all) = pipeline.resolve(schema, &distances)?;
        if plan.query.nearest.is_none() {
            pipeline.plan_early_steps();
            plan.limit = pipeline.early.kept_count.unwrap_or(usize::MAX);
        }
        plan.layout.has_fields = true;
        Ok(Plan { pipeline: Some(pipeline), ..plan })
    }

    /// How many documents the scans have to keep.
    pub fn kept_count(&self) -> usize {
        match &self.query.nearest {
            Some(nearest) => nearest.count,
            None if self.limit == 0 => 0,
            None => self.offset.saturating_add(self.limit),
        }
    }

    fn order_of(&self, sort: Option<(&[u8], bool)>) -> Result<Order> {
        let Some((name, is_descending)) = sort else {
            let nearest = self.query.nearest.as_ref();
            return Ok(nearest.map_or(Order::Score, |it| Order::Distance { vector: it.vector, is_descending: false }));
        };
        let name = name.strip_prefix(b"@").unwrap_or(name);
        match (self.distances.iter().find(|(_, own)| own == name), self.schema.field(name)) {
            (Some((vector, _)), _) => Ok(Order::Distance { vector: *vector, is_descending }),
            (None, Some((number, field))) if !matches!(field.kind, Kind::Vector { .. }) => {
                Ok(Order::Field { number, is_descending })
            }
            (None, _) if name == b"__score" && is_descending => Ok(Order::Score),
            (None, _) => fail(format!("Property `{}` not loaded nor in schema", quoted(name))),
        }
    }
}

impl Order {
    pub fn is_descending(self) -> bool {
        matches!(self, Order::Field { is_descending: true, .. } | Order::Distance { is_descending: true, .. })
    }
}

impl<'a> Common<'a> {
    fn parse(&mut self, option: &str, args: &mut Args<'a>) -> Result<()> {
        match option {
            "VERBATIM" => self.options.is_verbatim = true,
            "NOSTOPWORDS" => self.options.keeps_stop_words = true,
            "LANGUAGE" => schema::parse_language(args)?,
            "TIMEOUT" => self.timeout_ms = args.count("TIMEOUT")? as u64,
            "DIALECT" => match args.count("DIALECT")? {
                dialect @ (1 | 2) => self.options.is_dialect_2 = dialect == 2,
                dialect => return unsupported(&format!("DIALECT {dialect}")),
            },
            "SCORER" => self.other_scorer = args.keyword().filter(|name| !matches!(&**name, "BM25STD" | "BM25")),
            "FORMAT" if args.take("STRING") => {}
            "FORMAT" => return unsupported(&format!("FORMAT {}", args.keyword().unwrap_or_default())),
            "PARAMS" => {
                let (pairs, []) = args.list("PARAMS", PARAMETERS_MAX)?.0.as_chunks() else {
                    return fail("Parameters must be specified in PARAM VALUE pairs".into());
                };
                for [name, value] in pairs {
                    let is_new = self.options.parameters.insert(name, value).is_none();
                    require(is_new, || format!("Duplicate parameter `{}`", quoted(name)))?;
                }
            }
            "FILTER" | "GEOFILTER" | "INKEYS" | "INFIELDS" | "SUMMARIZE" | "HIGHLIGHT" | "SLOP" | "INORDER"
            | "EXPANDER" | "EXPLAINSCORE" | "PAYLOAD" | "WITHPAYLOADS" | "WITHSCHEMA" => {
                return unsupported(&format!("the option {option}"));
            }
            _ => return fail(format!("Unknown argument `{option}`")),
        }
        Ok(())
    }

    /// redis-py names TFIDF in every FT.AGGREGATE, so another scorer is refused only if it would change the reply.
    fn check_scorer(&self, uses_scores: bool) -> Result<()> {
        match &self.other_scorer {
            Some(name) if uses_scores => unsupported(&format!("SCORER {name}; use SCORER BM25STD")),
            _ => Ok(()),
        }
    }

    fn plan(&self, schema: &Arc<Schema>, text: &[u8]) -> Result<Plan> {
        let mut query = query::parse(text, schema, &self.options)?;
        if query.nearest.as_ref().is_some_and(|nearest| nearest.count == 0) {
            query.root = Node::Nothing;
        }
        let names = query.vectors.iter().enumerate().filter_map(|(at, it)| Some((at, it.distance_name.clone()?)));
        Ok(Plan {
            schema: Arc::clone(schema),
            accesses: query.accesses(),
            distances: names.collect(),
            query,
            order: Order::Score,
            offset: 0,
            limit: 0,
            loads: Vec::new(),
            loads_all: false,
            layout: Layout::default(),
            pipeline: None,
            cursor: None,
            timeout_ms: self.timeout_ms,
        })
    }
}
