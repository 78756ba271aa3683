//! Parses KNN and VECTOR_RANGE clauses, and the attributes that may follow any clause.

use bytes::Bytes;
use vectors::Probe;

use super::parse::Parser;
use super::{Nearest, Node, VectorClause};
use crate::args::{self, Result, fail, quoted, require, unsupported};
use crate::schema::{Field, Kind};

/// The options that tune an approximate search, and cannot change an exact one.
const TUNING: [&str; 5] = ["ef_runtime", "epsilon", "hybrid_policy", "batch_size", "shard_k_ratio"];
const VECTORS_MAX: usize = 8;

impl Parser<'_> {
    /// Reads `[KNN count @field $vector ...]`.
    pub fn nearest(&mut self) -> Result<()> {
        self.expect("[")?;
        if !self.take_keyword("KNN") {
            return self.syntax_error();
        }
        let count = self.value()?;
        let Some(count) = args::count(count) else {
            return fail(format!("Syntax error: KNN needs a count of 0 or more, not `{}`", quoted(count)));
        };
        self.expect("@")?;
        let field = self.field()?;
        let vector = self.vector(field)?;
        while !self.take("]") {
            let (name, value) = (quoted(&self.word()?).to_ascii_lowercase(), self.value()?);
            self.set_vector_option(vector, if name == "as" { "yield_distance_as" } else { &name }, value)?;
        }
        self.with_attributes(Some(Node::Within(vector, 0.0)))?;
        let clause = &mut self.query.vectors[vector];
        let name = &self.schema.fields[usize::from(clause.field)].name;
        clause.distance_name.get_or_insert_with(|| [b"__", &name[..], b"_score"].concat().into());
        self.query.nearest = Some(Nearest { vector, count });
        Ok(())
    }

    /// Reads what follows `[VECTOR_RANGE`.
    pub fn within(&mut self, field: Option<(u8, &Field)>) -> Result<Node> {
        let radius = self.number()?;
        require(radius >= 0.0, || {
            "Error parsing vector similarity query: negative radius given in a range query".into()
        })?;
        let vector = self.vector(field)?;
        self.expect("]").map(|()| Node::Within(vector, radius))
    }

    /// Reads `=>{$name: value; ...}` if it follows, and applies it to a clause.
    pub fn with_attributes(&mut self, mut node: Option<Node>) -> Result<Option<Node>> {
        let before = self.rest;
        if !(self.take("=>") && self.take("{")) {
            self.rest = before;
            return Ok(node);
        }
        let (vector, mut weight) = (if let Some(Node::Within(vector, _)) = node { Some(vector) } else { None }, None);
        while !self.take("}") {
            self.expect("$")?;
            let name = quoted(&self.word()?).to_ascii_lowercase();
            self.expect(":")?;
            match (name.as_str(), vector) {
                ("weight", _) => weight = Some(self.number()?),
                ("slop" | "inorder" | "phonetic", _) => return unsupported(&format!("the attribute ${name}")),
                (_, Some(vector)) => {
                    let value = self.value()?;
                    self.set_vector_option(vector, &name, value)?;
                }
                (_, None) => return fail(format!("Invalid attribute {name}")),
            }
            self.take(";");
        }
        if let Some(weight) = weight {
            require(weight.is_finite() && weight >= 0.0, || "Invalid value for `weight`: it must be 0 or more".into())?;
            node = node.map(|node| Node::Weighted(weight, Box::new(node)));
        }
        Ok(node)
    }

    /// Reads the parameter with a vector, and returns its index in `Query::vectors`.
    fn vector(&mut self, field: Option<(u8, &Field)>) -> Result<usize> {
        self.check_kind(field, "VECTOR", |kind| matches!(kind, Kind::Vector { .. }))?;
        let (Some((field, Field { kind: Kind::Vector { space, .. }, .. })), Some(bytes)) = (field, self.parameter()?)
        else {
            return self.syntax_error();
        };
        require(self.query.vectors.len() < VECTORS_MAX, || {
            format!("ERR the query has more than {VECTORS_MAX} vectors")
        })?;
        let (found, expected) = (bytes.len(), space.vector_bytes());
        let Some(probe) = Probe::new(*space, bytes) else {
            return fail(format!(
                "Error parsing vector similarity query: {}",
                match found == expected {
                    true => "the query vector has an infinity or NaN.".to_owned(),
                    false =>
                        format!("query vector blob size ({found}) does not match index's expected size ({expected})."),
                }
            ));
        };
        self.query.vectors.push(VectorClause { field, probe, distance_name: None });
        Ok(self.query.vectors.len() - 1)
    }

    fn set_vector_option(&mut self, vector: usize, name: &str, value: &[u8]) -> Result<()> {
        if name != "yield_distance_as" {
            return require(TUNING.contains(&name), || {
                format!("Error parsing vector similarity parameters: Invalid option {name}")
            });
        }
        let is_taken = self.query.vectors.iter().any(|it| it.distance_name.as_deref() == Some(value));
        require(!is_taken, || format!("Property `{}` specified more than once", quoted(value)))?;
        require(self.schema.field(value).is_none(), || {
            format!("Property `{}` already exists in schema", quoted(value))
        })?;
        self.query.vectors[vector].distance_name = Some(Bytes::copy_from_slice(value));
        Ok(())
    }
}
