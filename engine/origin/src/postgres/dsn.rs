//! The syntax of connection strings: libpq's keywords and URLs, the URLs of JDBC and SQLAlchemy, and Npgsql's keywords.
//!
//! Invariant: an error never quotes the string, which may contain a password.

pub(super) const DEFAULT_PORT: &str = "5432";
const MALFORMED: &str = "the dsn is malformed; write \"host=... user=... dbname=...\" or postgresql://user@host/dbname";
const MALFORMED_URL: &str = "the dsn is a malformed URL; write special characters in its password as %XX";

/// A parameter of a connection string.
pub(super) struct Parameter {
    pub name: String,
    pub value: String,
    /// It may be a piece of a password that lacks quotes or escapes.
    pub may_be_secret: bool,
}

pub(super) fn parameters(text: &str) -> Result<Vec<Parameter>, &'static str> {
    let text = text.trim_start_matches('\u{feff}').trim();
    // An env file passes its quotes on.
    let unquoted = |quote| text.strip_prefix(quote).and_then(|inner| inner.strip_suffix(quote));
    let text = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(text);
    let is_scheme = |scheme: &str| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+:_".contains(&byte));
    let first_value = text.split_once('=').map_or("", |(_, rest)| rest.split('=').next().unwrap_or(rest));
    match text.split_once("://").filter(|(scheme, _)| is_scheme(scheme)) {
        _ if text.contains('\0') => Err(MALFORMED),
        Some((scheme, rest)) if scheme.contains("postg") || scheme == "pgsql" => url(rest).ok_or(MALFORMED_URL),
        Some(_) => Err("the dsn is the URL of another kind of database; begin it with postgresql://"),
        // A semicolon before any space or quote in the first value marks Npgsql's form.
        None if first_value.split([' ', '\'', '\n']).next().is_some_and(|word| word.contains(';'))
            && !text.starts_with("password") =>
        {
            keywords(text, |letter| letter == ';').ok_or(MALFORMED)
        }
        None => keywords(text, char::is_whitespace).ok_or(MALFORMED),
    }
}

fn keywords(mut rest: &str, is_separator: fn(char) -> bool) -> Option<Vec<Parameter>> {
    let (is_libpq, mut found, mut may_be_secret) = (is_separator(' '), Vec::new(), false);
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (name, after) = (name.trim(), after.trim_start());
        if !is_name(name) || name.contains(is_separator) {
            return None;
        }
        let quote = after.chars().next().filter(|first| *first == '\'' || (*first == '"' && !is_libpq));
        let (mut letters, mut value) = (after[usize::from(quote.is_some())..].chars(), String::new());
        loop {
            match letters.next() {
                None if quote.is_some() => return None,
                None => break,
                Some('\\') if is_libpq => value.push(letters.next()?),
                Some(letter) if Some(letter) == quote && !is_libpq && letters.as_str().starts_with(letter) => {
                    value.extend(letters.next());
                }
                Some(letter) if quote.map_or(is_separator(letter), |quote| letter == quote) => break,
                Some(letter) => value.push(letter),
            }
        }
        let value = if quote.is_some() { value } else { value.trim_end().into() };
        found.push(Parameter { name: name.into(), value, may_be_secret });
        may_be_secret = quote.is_none() && name.eq_ignore_ascii_case("password");
        rest = letters.as_str().trim_start_matches(is_separator).trim_start();
    }
    Some(found)
}

/// Parses what follows the scheme.
fn url(text: &str) -> Option<Vec<Parameter>> {
    let mut found = Vec::new();
    let mut add = |name: &str, value: &str, may_be_secret| {
        found.push(Parameter { name: decoded(name)?, value: decoded(value)?, may_be_secret });
        Some(())
    };
    let (login, rest) = match text.split('/').next()?.rfind('@').filter(|at| !is_in_query(&text[..*at])) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    if database.contains('@') {
        return None;
    }
    // Hosts and ports are separate parameters, since the query may replace either.
    let hosts = Vec::from_iter(hosts.split(',').map(host_and_port));
    let names = Vec::from_iter(hosts.iter().map(|(name, _)| *name)).join(",");
    let ports = Vec::from_iter(hosts.iter().map(|(_, port)| port.unwrap_or(DEFAULT_PORT))).join(",");
    let ports = if hosts.iter().any(|(_, port)| port.is_some()) { &ports[..] } else { "" };
    for (name, value) in
        [("user", user), ("password", password), ("host", &names), ("port", ports), ("dbname", database)]
    {
        if !value.is_empty() {
            add(name, value, false)?;
        }
    }
    let mut follows_password = false;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').filter(|(name, _)| is_name(name))?;
        add(name, value, follows_password || query.contains('@'))?;
        follows_password = name == "password";
    }
    Some(found)
}

/// Anything else is not shown in an error, since it may be a whole URL.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_- ".contains(&byte))
}

/// Splits `host:port` or `[address]:port`.
pub(super) fn host_and_port(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((name, port)) if name.ends_with(']') || !name.contains([':', '/']) => (name, Some(port)),
        _ => (text, None),
    }
}

/// True if an `@` after this text belongs to a parameter, as in `host?user=name@server`.
fn is_in_query(before: &str) -> bool {
    before.contains("?user=") || before.contains("&user=")
}

fn decoded(text: &str) -> Option<String> {
    let text = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    (!text.contains('\0')).then(|| text.into())
}
