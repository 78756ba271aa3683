//! Random queries, and their results by a plain scan of all documents.

use std::collections::{BTreeMap, BTreeSet};

use cache::{Elements, Item, Type};
use client::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::workload::{self, Index, NUMBERS, TAGS, TERMS, Words};
use crate::prompt::PromptCore;

#[derive(Debug)]
pub struct Document {
    /// Its fields but the vector, as a reply has them.
    fields: BTreeMap<String, String>,
    vector: Option<Vec<f32>>,
}

pub type Documents = BTreeMap<String, Document>;

/// The fields that queries return.
const RETURNED: [&str; 4] = ["t", "n", "x", "w"];

impl Document {
    /// Reads the documents of an index that exist now from the shards of a server.
    pub fn read_all(cores: &mut [PromptCore], index: &Index, now_ms: u64) -> Documents {
        let (mut all, mut cursor) = (Documents::new(), 0);
        loop {
            let owner = cores[0].core().cache.shards.owner_of_cursor(cursor).expect("the cursor is valid");
            let shards = &cores[owner.index()].core().cache.shards;
            let next = shards.scan(shards.keyspace(0), cursor, 1000, |key, item| {
                let document = key.starts_with(index.prefix.as_bytes()).then(|| Document::of(item, index, now_ms));
                all.extend(document.flatten().map(|document| (text(key), document)));
            });
            cursor = next.expect("the core owns the shard");
            if cursor == 0 {
                return all;
            }
        }
    }

    fn of(item: &Item<'_>, index: &Index, now_ms: u64) -> Option<Document> {
        let mut document = Document { fields: BTreeMap::new(), vector: None };
        if !index.is_json {
            let hash = Elements::of(item, Type::Hash).filter(|hash| hash.len(now_ms) > 0)?;
            hash.each(now_ms, |field| match field.name {
                b"v" => {
                    document.vector = Some(field.value.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect())
                }
                b"p" => {}
                name => _ = document.fields.insert(text(name), text(field.value)),
            });
            return Some(document);
        }
        let bytes = matches!(Type::of(item), Some(Type::Module(_))).then(|| item.value.bytes())?;
        let json: serde_json::Value = serde_json::from_slice(&bytes[item::MODULE_HEADER_BYTES..]).ok()?;
        for (name, value) in RETURNED.into_iter().filter_map(|name| Some((name, json.get(name)?))) {
            document.fields.insert(name.to_owned(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        document.vector =
            json["v"].as_array().map(|all| all.iter().filter_map(|it| Some(it.as_f64()? as f32)).collect());
        Some(document)
    }

    fn number(&self) -> Option<i64> {
        self.fields.get("n")?.parse().ok()
    }

    fn distance(&self, from: &[f32]) -> Option<i64> {
        Some(self.vector.as_ref()?.iter().zip(from).map(|(a, b)| ((a - b) * (a - b)) as i64).sum())
    }
}

#[derive(Debug)]
enum Condition {
    All,
    Tags([&'static str; 2]),
    NoTag,
    Numbers(i64, i64),
    Phrase(Vec<&'static str>),
    Prefix(&'static str),
    Within(i64),
    Not(Box<Condition>),
    And(Box<[Condition; 2]>),
    Or(Box<[Condition; 2]>),
}

impl Condition {
    fn random(rng: &mut StdRng, depth: u32) -> Condition {
        let term = |rng: &mut StdRng| *TERMS.choose(rng).expect("there are some");
        match rng.random_range(0..if depth == 0 { 8 } else { 13 }) {
            0 => Condition::All,
            1 | 2 => Condition::Tags([(); 2].map(|()| *TAGS.choose(rng).expect("there are some"))),
            3 => Condition::NoTag,
            4 => Condition::Numbers(rng.random_range(-1..NUMBERS), rng.random_range(0..2 * NUMBERS)),
            5 => Condition::Phrase((0..rng.random_range(1..4)).map(|_| term(rng)).collect()),
            6 => Condition::Prefix(&term(rng)[..rng.random_range(2..=3)]),
            7 => Condition::Within(rng.random_range(100..2000)),
            8 => Condition::Not(Box::new(Condition::random(rng, depth - 1))),
            9 | 10 => Condition::And(Box::new([(); 2].map(|()| Condition::random(rng, depth - 1)))),
            _ => Condition::Or(Box::new([(); 2].map(|()| Condition::random(rng, depth - 1)))),
        }
    }

    fn text(&self) -> String {
        match self {
            Condition::All => "*".to_owned(),
            Condition::Tags([a, b]) => format!("@t:{{{a}|{b}}}"),
            Condition::NoTag => "ismissing(@t)".to_owned(),
            Condition::Numbers(low, high) => format!("@n:[({low} {high}]"),
            Condition::Phrase(terms) => format!("@x:\"{}\"", terms.join(" ")),
            Condition::Prefix(prefix) => format!("{prefix}*"),
            Condition::Within(radius) => format!("@v:[VECTOR_RANGE {radius} $q]"),
            Condition::Not(inner) => format!("-({})", inner.text()),
            Condition::And(both) => format!("({} {})", both[0].text(), both[1].text()),
            Condition::Or(both) => format!("({} | {})", both[0].text(), both[1].text()),
        }
    }

    fn matches(&self, document: &Document, vector: &[f32]) -> bool {
        let terms = || Vec::from_iter(document.fields.get("x").into_iter().flat_map(|text| text.split(' ')));
        match self {
            Condition::All => true,
            Condition::Tags(tags) => document.fields.get("t").is_some_and(|tag| tags.contains(&tag.as_str())),
            Condition::NoTag => !document.fields.contains_key("t"),
            Condition::Numbers(low, high) => document.number().is_some_and(|it| *low < it && it <= *high),
            Condition::Phrase(phrase) => terms().windows(phrase.len()).any(|window| window == phrase),
            Condition::Prefix(prefix) => terms().iter().any(|term| term.starts_with(prefix)),
            Condition::Within(radius) => document.distance(vector).is_some_and(|it| it <= *radius),
            Condition::Not(inner) => !inner.matches(document, vector),
            Condition::And(both) => both.iter().all(|it| it.matches(document, vector)),
            Condition::Or(both) => both.iter().any(|it| it.matches(document, vector)),
        }
    }
}

#[derive(Debug)]
enum Shape {
    Nearest(usize),
    /// By `n`: whether descending, the offset and the limit.
    Sorted(bool, usize, usize),
    /// The count and the sum of `n` for each tag.
    Grouped,
}

pub struct Query {
    index: &'static str,
    condition: Condition,
    shape: Shape,
    vector: Vec<f32>,
}

impl std::fmt::Display for Query {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {:?}", self.index, self.condition.text(), self.shape)
    }
}

impl Query {
    pub fn random(rng: &mut StdRng, index: &Index) -> Query {
        let count = *[0, 1, 10, 10, 100, 1000].choose(rng).expect("there are some");
        let shape = match rng.random_range(0..5) {
            0 | 1 => Shape::Nearest(count),
            2 | 3 => Shape::Sorted(rng.random(), rng.random_range(0..3), count),
            _ => Shape::Grouped,
        };
        Query { index: index.name, condition: Condition::random(rng, 2), shape, vector: workload::random_vector(rng) }
    }

    pub fn words(&self) -> Words {
        let (condition, returned) = (self.condition.text(), format!("RETURN 4 {}", RETURNED.join(" ")));
        let (command, query, options) = match self.shape {
            Shape::Nearest(count) => {
                ("FT.SEARCH", format!("({condition})=>[KNN {count} @v $q]"), format!("{returned} LIMIT 0 {count}"))
            }
            Shape::Sorted(is_descending, offset, limit) => {
                let order = if is_descending { "DESC" } else { "ASC" };
                ("FT.SEARCH", condition, format!("{returned} SORTBY n {order} LIMIT {offset} {limit}"))
            }
            Shape::Grouped => {
                ("FT.AGGREGATE", condition, "GROUPBY 1 @t REDUCE COUNT 0 AS c REDUCE SUM 1 @n AS s".into())
            }
        };
        let options = workload::words(&format!("{options} DIALECT 2 PARAMS 2 q"));
        [vec![command.into(), self.index.into(), query.into()], options, vec![workload::vector_bytes(&self.vector)]]
            .concat()
    }

    /// Compares a reply with the documents. Returns the number of its rows.
    pub fn check(&self, reply: &Value, documents: &Documents) -> Result<usize, String> {
        let matching = documents.iter().filter(|(_, document)| self.condition.matches(document, &self.vector));
        let (total, rows) = reply.items().split_first().ok_or("the reply is empty")?;
        // Which of the documents that tie are returned is open, so only their ranks are compared.
        let rank = |document: &Document| match self.shape {
            Shape::Nearest(_) | Shape::Grouped => document.distance(&self.vector),
            Shape::Sorted(is_descending, ..) => {
                Some(document.number().map_or(i64::MAX, |it| if is_descending { -it } else { it }))
            }
        };
        let mut ranks = Vec::from_iter(matching.clone().filter_map(|(_, document)| rank(document)));
        ranks.sort_unstable();
        let (expected_total, offset, limit) = match self.shape {
            Shape::Grouped => return check_groups(rows, matching.map(|(_, document)| document)),
            Shape::Nearest(count) => (ranks.len().min(count), 0, count),
            Shape::Sorted(_, offset, limit) => (ranks.len(), offset, limit),
        };
        same("the total", total.as_integer(), Some(expected_total as i64))?;
        let (matching, mut keys, mut found) = (BTreeMap::from_iter(matching), BTreeSet::new(), Vec::new());
        for [key, fields] in rows.as_chunks().0 {
            let key = text(key.as_bytes().unwrap_or_default());
            let document =
                matching.get(&key).ok_or_else(|| format!("{key} does not match: {:?}", documents.get(&key)))?;
            same(&key, &fields_of(fields), &document.fields)?;
            same("whether a key is new", keys.insert(key), true)?;
            found.extend(rank(document));
        }
        same("the ranks", found, ranks.into_iter().skip(offset).take(limit).collect())?;
        Ok(keys.len())
    }
}

fn check_groups<'a>(rows: &[Value], matching: impl Iterator<Item = &'a Document>) -> Result<usize, String> {
    let mut groups = BTreeMap::<Option<&String>, [i64; 2]>::new();
    for document in matching {
        let [count, sum] = groups.entry(document.fields.get("t")).or_default();
        (*count, *sum) = (*count + 1, *sum + document.number().unwrap_or(0));
    }
    let expected = groups.into_iter().map(|(tag, [count, sum])| {
        let fields =
            [("c", count.to_string()), ("s", sum.to_string())].into_iter().chain(tag.map(|it| ("t", it.clone())));
        BTreeMap::from_iter(fields.map(|(name, value)| (name.to_owned(), value)))
    });
    let mut found = Vec::from_iter(rows.iter().map(fields_of));
    found.sort_by_key(|fields| fields.get("t").cloned());
    same("the groups", found, expected.collect()).map(|()| rows.len())
}

fn fields_of(row: &Value) -> BTreeMap<String, String> {
    row.items()
        .as_chunks()
        .0
        .iter()
        .filter_map(|[name, value]| Some((text(name.as_bytes()?), text(value.as_bytes()?))))
        .collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{what}: {found:?} instead of {expected:?}")) }
}
