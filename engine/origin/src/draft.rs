//! Drafts a template from a table's definition: its rows as JSON, with those of the tables that belong to it.
//!
//! Invariant: the draft never contains the connection string, which may have a password.

use crate::catalog::identity_fixes;
use crate::postgres::{Config, Failure, Row, Session, array, one_line};
use crate::template::IdType;

const DSN_VARIABLE: &str = "DATABASE_URL";
const PUBLICATION: &str = "cache_pub";
/// PostgreSQL cuts names to 63 bytes, which must leave a name's number intact.
const STEM_BYTES_MAX: usize = 56;

/// The table's name in SQL and alone, and each column of its primary key: quoted, plain, its type and its number.
const PRIMARY_KEY: &str = "\
    SELECT c.oid::regclass::text, c.relname, quote_ident(a.attname), a.attname, a.atttypid, a.attnum \
    FROM pg_class c LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary \
    LEFT JOIN unnest(i.indkey[0:i.indnkeyatts - 1]) WITH ORDINALITY k(attnum, place) ON true \
    LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.attnum \
    WHERE c.oid = to_regclass($1::text) ORDER BY k.place";
/// All its columns, those of the primary key first.
const COLUMNS: &str = "\
    SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = to_regclass($1::text) AND attnum > 0 \
    AND NOT attisdropped ORDER BY array_position($2::int2[], attnum), attnum";
/// The columns of the foreign keys to that primary key, in its order. A table belongs to the one that it refers to if
/// it is deleted with it, or if its own primary key begins with the reference.
const PARTS: &str = "\
    SELECT DISTINCT ON (1, array_position($2::int2[], k.parent)) f.conrelid::regclass::text, quote_ident(c.relname), \
        quote_ident(a.attname), a.attname, \
        (SELECT string_agg('part.' || quote_ident(attname), ', ' ORDER BY array_position(i.indkey::int2[], attnum)) \
            FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY(i.indkey)) \
    FROM pg_constraint f JOIN pg_class c ON c.oid = f.conrelid \
    LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary \
    CROSS JOIN unnest(f.conkey, f.confkey) k(own, parent) \
    JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.own \
    WHERE f.contype = 'f' AND f.confrelid = to_regclass($1::text) AND f.conrelid <> f.confrelid \
        AND NOT c.relispartition AND f.confkey @> $2::int2[] AND f.confkey <@ $2::int2[] \
        AND (f.confdeltype = 'c' OR i.indkey[0:cardinality(f.conkey) - 1] @> f.conkey) \
    ORDER BY 1, array_position($2::int2[], k.parent), f.oid";
const UNPUBLISHED: &str = "\
    SELECT string_agg(name, ', '), EXISTS (SELECT FROM pg_publication WHERE pubname = $1::text) \
    FROM unnest($2::text[]) name WHERE NOT EXISTS (SELECT FROM pg_publication p \
        WHERE pubname = $1::text AND (puballtables \
        OR EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = to_regclass(name))))";

/// Returns an `[[origin]]` table for `table`, after comments with the statements that the database still needs. It
/// connects to `dsn`, or else to `DATABASE_URL`. Blocks.
///
/// # Errors
/// One line.
pub fn draft(table: &str, dsn: Option<&str>) -> Result<String, String> {
    if table.contains("://") || table.contains("password=") {
        return Err("the table is missing; name it before the dsn".into());
    }
    let dsn = dsn.map(String::from).or_else(|| std::env::var(DSN_VARIABLE).ok());
    let config = Config::parse(&dsn.ok_or("no database is named; set DATABASE_URL, or put a dsn after the table")?)?;
    let drafting = async { draft_in(&mut Session::open(&config).await?, table).await };
    crate::worker::runtime()?.block_on(drafting).map_err(|failure| failure.text)
}

async fn draft_in(session: &mut Session, table: &str) -> Result<String, Failure> {
    let ids = session.query(PRIMARY_KEY, &[table.as_bytes()]).await?;
    let first = ids.first().ok_or_else(|| format!("table {table} does not exist; check its name and schema"))?;
    let (table, name) = (first.text(0), plain(&first.text(1)));
    let (mut key, mut taken) = (name.clone(), Vec::new());
    for id in &ids {
        let oid =
            id.number(4).map_err(|_| format!("{table} has no primary key; add one, or write the origin by hand"))?;
        let found = session.type_of(oid).await?;
        let unfit = || format!("{} has the type {}; a key needs integers, uuid or text", id.text(3), found.label());
        let parameter = unique(plain(&id.text(3)), &mut taken);
        key += &format!(":{{{parameter}:{}}}", IdType::for_column(&found).ok_or_else(unfit)?.name());
    }
    let parameters = [table.as_bytes(), &array(ids.iter().map(|id| id.text(5)))];
    let (columns, parts) = (session.query(COLUMNS, &parameters).await?, session.query(PARTS, &parameters).await?);
    let parts = Vec::from_iter(parts.chunks(ids.len()));
    let tables = Vec::from_iter([&ids[..]].into_iter().chain(parts.iter().copied()));
    let names = array(tables.iter().map(|columns| columns[0].text(0)));
    let unpublished = session.row(UNPUBLISHED, &[PUBLICATION.as_bytes(), &names]).await?;
    // These come first: publishing a table that has no replica identity makes its updates fail.
    let mut needed = Vec::new();
    for columns in &tables {
        let names = Vec::from_iter(columns.iter().map(|column| column.text(3)));
        needed.extend(identity_fixes(session, &columns[0].text(0), &names).await?);
    }
    match (unpublished.text(0), unpublished.is_true(1)) {
        (names, _) if names.is_empty() => {}
        (names, true) => needed.push(format!("ALTER PUBLICATION {PUBLICATION} ADD TABLE {names}")),
        (names, false) => needed.push(format!("CREATE PUBLICATION {PUBLICATION} FOR TABLE {names}")),
    }
    let needed: String = needed.iter().map(|sql| format!("# Run first: {};\n", one_line(sql))).collect();
    let watched = Vec::from_iter(tables.iter().map(|columns| watched(columns))).join(", ");
    Ok(format!(
        "{needed}[[origin]]\nname = \"{name}\"\ndsn-env = \"{DSN_VARIABLE}\"\nkey = \"{key}\"\ntype = \"json\"\n\
         read = \"\"\"{}\"\"\"\ninvalidate = {{ publication = \"{PUBLICATION}\", tables = [{watched}] }}\n",
        escaped(&read(&table, &columns, &ids, &parts)).replace("\\u000A", "\n"),
    ))
}

fn read(table: &str, columns: &[Row], ids: &[Row], parts: &[&[Row]]) -> String {
    let mut taken = Vec::from_iter(columns.iter().map(|column| column.text(0)));
    let columns = format!("t.{}", taken.join(", t."));
    let list =
        |alias: &str, columns: &[Row]| Vec::from_iter(columns.iter().map(|it| format!("{alias}.{}", it.text(2))));
    let tuple = |items: Vec<String>| if items.len() == 1 { items.concat() } else { format!("({})", items.join(", ")) };
    let part = |columns: &&[Row]| {
        let order = Some(columns[0].text(4)).filter(|it| !it.is_empty()).map(|it| format!(" ORDER BY {it}"));
        let (own, parent) = (tuple(list("part", columns)), tuple(list("t", ids)));
        let (table, name, order) =
            (columns[0].text(0), unique(columns[0].text(1), &mut taken), order.unwrap_or_default());
        format!(",\n  ARRAY(SELECT to_json(part.*) FROM {table} part WHERE {own} = {parent}{order}) AS {name}")
    };
    let wanted = match ids.len() {
        1 => "= ANY($1)".into(),
        count => {
            format!("IN (SELECT * FROM unnest({}))", Vec::from_iter((1..=count).map(|n| format!("${n}"))).join(", "))
        }
    };
    let (parts, id) = (parts.iter().map(part).collect::<String>(), tuple(list("t", ids)));
    format!("SELECT {columns}{parts}\n  FROM {table} t WHERE {id} {wanted}")
}

/// Takes a name, which may be quoted. It gets a number if it is already taken.
fn unique(name: String, taken: &mut Vec<String>) -> String {
    let stem = name[..name.floor_char_boundary(STEM_BYTES_MAX)].replace('"', "");
    let quote = if name.starts_with('"') { "\"" } else { "" };
    let mut names = [name].into_iter().chain((2..).map(|number: u32| format!("{quote}{stem}_{number}{quote}")));
    let is_free = |name: &String| taken.iter().all(|other| other.trim_matches('"') != name.trim_matches('"'));
    let name = names.find(is_free).expect("there are more numbers than names");
    taken.push(name.clone());
    name
}

fn watched(columns: &[Row]) -> String {
    let names = Vec::from_iter(columns.iter().map(|column| format!("\"{}\"", escaped(&column.text(3)))));
    let key = if names.len() == 1 { names.concat() } else { format!("[{}]", names.join(", ")) };
    format!("{{ table = \"{}\", key = {key} }}", escaped(&columns[0].text(0)))
}

/// A name with only the letters that an origin's may have.
fn plain(name: &str) -> String {
    name.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' }).collect()
}

/// Text for a string in TOML.
fn escaped(text: &str) -> String {
    let one = |letter: char| match letter {
        '"' | '\\' => format!("\\{letter}"),
        _ if letter.is_control() => format!("\\u{:04X}", u32::from(letter)),
        _ => letter.into(),
    };
    text.chars().map(one).collect()
}
