//! Types of parameters and columns, and the text forms of names and arrays.

use super::{Failure, Session};

/// Resolves arrays and domains, through any nesting.
const BASE_TYPE: &str = "\
    WITH RECURSIVE chain(oid, is_array, depth) AS (SELECT $1::oid, false, 0 UNION ALL \
        SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_array OR typtype <> 'd', depth + 1 \
        FROM chain JOIN pg_type USING (oid) WHERE typtype = 'd' OR typcategory = 'A') \
    SELECT CASE typtype WHEN 'e' THEN 'enum' ELSE typname END, is_array FROM chain JOIN pg_type USING (oid) \
    ORDER BY depth DESC LIMIT 1";
/// The names of common types, with their OIDs and those of their arrays.
const BUILT_IN: [(&str, u32, u32); 9] = [
    ("bytea", 17, 1001),
    ("int8", 20, 1016),
    ("int2", 21, 1005),
    ("int4", 23, 1007),
    ("text", 25, 1009),
    ("json", 114, 199),
    ("varchar", 1043, 1015),
    ("uuid", 2950, 2951),
    ("jsonb", 3802, 3807),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Type {
    /// The name of the base type, or of that of the elements. Every enum is called `enum`.
    pub name: String,
    pub is_array: bool,
}

impl Type {
    /// The OIDs of a common type and of its array; 0 for any other.
    pub fn oids(name: &str) -> [u32; 2] {
        BUILT_IN.iter().find(|(known, ..)| *known == name).map_or([0; 2], |(_, plain, array)| [*plain, *array])
    }

    pub fn is(&self, name: &str) -> bool {
        self.name == name && !self.is_array
    }

    /// Its name in messages.
    pub fn label(&self) -> String {
        format!("{}{}", self.name, if self.is_array { "[]" } else { "" })
    }
}

impl Session {
    /// Looks up a type. Nothing may be queued.
    pub async fn type_of(&mut self, oid: u32) -> Result<Type, Failure> {
        if let Some((name, _, array)) = BUILT_IN.iter().find(|(_, plain, array)| [*plain, *array].contains(&oid)) {
            return Ok(Type { name: (*name).into(), is_array: oid == *array });
        }
        if !self.types.contains_key(&oid) {
            let row = self.query(BASE_TYPE, &[oid.to_string().as_bytes()]).await?.pop();
            let row = row.ok_or_else(|| Failure::schema("a type was dropped while a statement was checked"))?;
            self.types.insert(oid, Type { name: row.text(0), is_array: row.is_true(1) });
        }
        Ok(self.types[&oid].clone())
    }
}

/// A name as an SQL identifier.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The text form of an array.
pub(crate) fn array(elements: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut text = vec![b'{'];
    for element in elements {
        text.push(b'"');
        for byte in element.as_ref() {
            if matches!(byte, b'"' | b'\\') {
                text.push(b'\\');
            }
            text.push(*byte);
        }
        text.extend(b"\",");
    }
    text.pop_if(|last| *last == b',');
    text.push(b'}');
    text
}
