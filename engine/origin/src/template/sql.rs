//! What the words of a statement tell without a parser.

/// True if the rows of one id may depend on which other ids are asked for: LIMIT, OFFSET, FETCH, DISTINCT ON or a
/// window function applies to a part of the query that contains a parameter, or a parameter is used twice.
pub(crate) fn depends_on_batch(sql: &str) -> bool {
    #[derive(Default)]
    struct Scope {
        has_parameter: bool,
        has_clause: bool,
        is_query: bool,
    }
    let (mut open, mut current, mut has_with) = (Vec::new(), Scope::default(), false);
    let tokens = tokens(sql);
    for (index, token) in tokens.iter().enumerate() {
        match &token[..] {
            "(" => open.push(std::mem::take(&mut current)),
            ")" => {
                let inner = std::mem::replace(&mut current, open.pop().unwrap_or_default());
                current.has_parameter |= inner.has_parameter;
                // A window function inside an expression belongs to the query around it.
                current.has_clause |= inner.has_clause && !inner.is_query;
            }
            _ if token.starts_with('$') && tokens[..index].contains(token) => return true,
            _ if token.starts_with('$') => current.has_parameter = true,
            "on" if tokens[..index].last().is_some_and(|last| last == "distinct") => current.has_clause = true,
            "select" => current.is_query = true,
            "with" => has_with = true,
            "limit" | "offset" | "fetch" | "over" => current.has_clause = true,
            _ => {}
        }
        // The name of a WITH query may stand for a parameter anywhere.
        if current.has_clause && (current.has_parameter || has_with) {
            return true;
        }
    }
    false
}

/// True if a LIMIT, OFFSET or FETCH may leave out rows that belong to a parameter.
pub(crate) fn has_limit(sql: &str) -> bool {
    depends_on_batch(sql) && tokens(sql).iter().any(|token| ["limit", "offset", "fetch"].contains(&&token[..]))
}

/// The names that a parenthesis follows, among them those of all functions that are called.
pub(crate) fn called_names(sql: &str) -> Vec<String> {
    tokens(sql).windows(2).filter(|pair| pair[1] == "(").filter_map(|pair| name(&pair[0])).collect()
}

/// The names after a dot. `row.f` may call the function `f`.
pub(crate) fn field_names(sql: &str) -> Vec<String> {
    tokens(sql).windows(2).filter(|pair| pair[0] == ".").filter_map(|pair| name(&pair[1])).collect()
}

/// The names of the types that are cast to with `::`, and of their schemas.
pub(crate) fn cast_names(sql: &str) -> Vec<String> {
    let tokens = tokens(sql);
    let casts = tokens.split(|token| token == "::").skip(1);
    casts
        .flat_map(|rest| rest.iter().take(if rest.get(1).is_some_and(|it| it == ".") { 3 } else { 1 }))
        .filter_map(|it| name(it))
        .collect()
}

fn name(token: &str) -> Option<String> {
    let is_word = token.starts_with(|letter: char| letter.is_alphanumeric() || letter == '_');
    token.strip_prefix('"').or(is_word.then_some(token)).map(String::from)
}

/// A word that makes the result depend on the time or on chance.
pub(crate) fn unstable_word(sql: &str) -> Option<String> {
    let keywords = [
        "current_date",
        "current_time",
        "current_timestamp",
        "localtime",
        "localtimestamp",
        "'now'",
        "'today'",
        "'tomorrow'",
        "'yesterday'",
    ];
    let functions = ["now", "clock_timestamp", "statement_timestamp", "transaction_timestamp", "random"];
    let keyword = tokens(sql).into_iter().find(|token| keywords.contains(&&token[..]));
    keyword.or_else(|| called_names(sql).into_iter().find(|name| functions.contains(&&name[..])))
}

/// Words and plain strings in lower case, quoted names after a `"`, parameters, parentheses, `.` and `::`, and
/// `,` for anything else.
fn tokens(sql: &str) -> Vec<String> {
    let (mut tokens, mut rest) = (Vec::<String>::new(), sql);
    let is_letter = |letter: char| letter.is_alphanumeric() || letter == '_';
    let after = |text: &str, start: usize, end: &str| text[start..].find(end).map(|at| start + at + end.len());
    while let Some(first) = rest.chars().next() {
        let word_bytes = rest[first.len_utf8()..].find(|it| !is_letter(it)).map(|at| at + first.len_utf8());
        let word_bytes = word_bytes.unwrap_or(rest.len());
        let (token, end) = match first {
            _ if first.is_whitespace() => (None, Some(first.len_utf8())),
            '-' if rest.starts_with("--") => (None, after(rest, 2, "\n")),
            '/' if rest.starts_with("/*") => (None, after(rest, 2, "*/")),
            'e' | 'E' if rest[1..].starts_with('\'') => (Some(",".into()), end_of_escaped(rest)),
            '\'' => (after(rest, 1, "'").map(|end| rest[..end].to_ascii_lowercase()), after(rest, 1, "'")),
            ':' if rest.starts_with("::") => (Some("::".into()), Some(2)),
            '"' => (after(rest, 1, "\"").map(|end| rest[..end - 1].into()), after(rest, 1, "\"")),
            '$' if rest[1..].starts_with(|it: char| it.is_ascii_digit()) => {
                (Some(rest[..word_bytes].into()), Some(word_bytes))
            }
            '$' if rest[word_bytes..].starts_with('$') => {
                (Some(",".into()), after(rest, word_bytes + 1, &rest[..=word_bytes]))
            }
            '(' | ')' | '.' => (Some(first.into()), Some(1)),
            _ if is_letter(first) => (Some(rest[..word_bytes].to_ascii_lowercase()), Some(word_bytes)),
            _ => (Some(",".into()), Some(first.len_utf8())),
        };
        tokens.extend(token);
        rest = &rest[end.unwrap_or(rest.len())..];
    }
    tokens
}

/// Where a string of the form `E'...'` ends.
fn end_of_escaped(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    let is_end = |(_, letter): &(usize, char)| {
        let is_end = *letter == '\'' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        is_end
    };
    text.char_indices().skip(2).find(is_end).map(|(at, _)| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_counts_where_it_spans_several_ids() {
        for (sql, expected) in [
            ("SELECT * FROM t WHERE id = ANY($1) LIMIT 1", true),
            ("SELECT * FROM (SELECT * FROM t WHERE id = ANY($1) fetch first row only) x", true),
            ("SELECT rank() OVER (ORDER BY n) FROM t WHERE id = ANY($1)", true),
            ("SELECT round(100 * n / sum(n) OVER ()) FROM t WHERE id = ANY($1)", true),
            ("SELECT DISTINCT ON (a) * FROM t WHERE id = ANY($1)", true),
            ("SELECT (SELECT count(*) FROM t WHERE id = ANY($1)) FROM t WHERE id = ANY($1)", true),
            ("SELECT DISTINCT * FROM t JOIN u ON true WHERE a = ANY($1) AND b = ANY($2)", false),
            ("WITH x AS (SELECT $1) SELECT * FROM (SELECT * FROM x OFFSET 1) y", true),
            ("SELECT id, (SELECT a FROM u WHERE u.t = t.id LIMIT 1) FROM t WHERE id = ANY($1)", false),
            ("SELECT \"limit\", 'limit', E'\\' limit', $é$ limit $é$ /* limit */ FROM t WHERE $1 -- limit", false),
            ("SELECT $1 ') $a$ \" é", false),
        ] {
            assert_eq!(depends_on_batch(sql), expected, "{sql}");
        }
    }

    #[test]
    fn calls_are_found_by_name() {
        assert_eq!(called_names("SELECT s.Price (a), \"Tax\"(b), 'f(x)', 1 + (2)"), ["price", "Tax"]);
        assert_eq!(
            (field_names("t.a, 1"), cast_names("a::b, c::s.\"D\"[]")),
            (vec!["a".into()], ["b", "s", "D"].map(String::from).into())
        );
        assert_eq!(unstable_word("SELECT a > 'Today'").as_deref(), Some("'today'"));
        assert_eq!(unstable_word("SELECT now FROM t"), None);
        assert_eq!(unstable_word("SELECT 1 WHERE NOW() > a").as_deref(), Some("now"));
    }
}
