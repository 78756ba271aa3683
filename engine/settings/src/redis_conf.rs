//! Splits a redis.conf or valkey.conf into directives: a name and space-separated, optionally quoted arguments.
//!
//! ```text
//! name argument "argument with \"escapes\" and \x41" 'argument with \' only'   # comment
//! ```
//!
//! Redis reads bytes, and treats `#` as a comment only at the start of a line. This parser also accepts a trailing
//! comment, which Redis would reject, and flags the line so that the import can report it.
//!
//! Absent on purpose: the meaning of directives, and includes.

use super::InvalidValue;

/// The UTF-8 byte order mark, which some editors add.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// One non-empty, non-comment line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Directive {
    /// The 1-based line number.
    pub line: usize,
    /// The name, in lower case.
    pub name: String,
    /// The arguments, unquoted.
    pub args: Vec<String>,
    /// Whether all arguments are valid UTF-8. If not, `args` contains replacement characters.
    pub is_text: bool,
    /// Whether a comment follows the arguments.
    pub has_comment: bool,
}

impl Directive {
    /// The directive with these words.
    pub fn new(line: usize, name: &[u8], args: &[Vec<u8>], has_comment: bool) -> Directive {
        Directive {
            line,
            name: String::from_utf8_lossy(name).to_ascii_lowercase(),
            args: args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect(),
            is_text: args.iter().all(|arg| str::from_utf8(arg).is_ok()),
            has_comment,
        }
    }
}

/// A line that cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    /// The 1-based line number.
    pub line: usize,
    /// The error, in Redis's wording where Redis has one.
    pub invalid: InvalidValue,
}

/// Parses a file, skipping comments and empty lines.
pub(super) fn directives(content: &[u8]) -> Result<Vec<Directive>, Malformed> {
    let content = content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content);
    let mut found = Vec::new();
    for (index, text) in content.split(|&byte| byte == b'\n').enumerate() {
        let line = index + 1;
        let refuse = |reason, hint| Malformed { line, invalid: InvalidValue::new(reason, hint) };
        if text.contains(&0) {
            return Err(refuse("the file contains NUL bytes and may be UTF-16", "save it as UTF-8"));
        }
        let text = trimmed(text);
        // A comment would hide the lines after it.
        if text.contains(&b'\r') {
            return Err(refuse("a line ends with CR alone", "save the file with LF or CRLF line ends"));
        }
        if text.is_empty() || text.starts_with(b"#") {
            continue;
        }
        let (words, has_comment) = words(text).map_err(|reason| refuse(reason, "fix the quotes"))?;
        let Some((name, args)) = words.split_first() else { continue };
        if !name.is_ascii() {
            let hint = "retype it: it may contain a no-break space, or be a comment without its #";
            return Err(refuse("the name contains non-ASCII characters", hint));
        }
        found.push(Directive::new(line, name, args, has_comment));
    }
    Ok(found)
}

/// Splits text that has no comment into arguments.
pub(super) fn arguments(text: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let (mut words, mut rest) = (Vec::new(), trimmed_start(text));
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(word);
        rest = trimmed_start(after);
    }
    Ok(words)
}

/// Matches C's `isspace`.
fn is_space(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || *byte == 0x0b
}

fn trimmed(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., last] = text
        && is_space(last)
    {
        text = rest;
    }
    trimmed_start(text)
}

fn trimmed_start(text: &[u8]) -> &[u8] {
    let blanks = text.iter().take_while(|byte| is_space(byte)).count();
    &text[blanks..]
}

/// Splits a line as Redis does, but stops at a comment after the first argument. Also returns whether there was one.
fn words(line: &[u8]) -> Result<(Vec<Vec<u8>>, bool), &'static str> {
    let mut words: Vec<Vec<u8>> = Vec::new();
    let mut rest = trimmed_start(line);
    while !rest.is_empty() {
        if words.len() >= 2 && rest.starts_with(b"#") && !is_hash(&words[0], rest) {
            return Ok((words, true));
        }
        let (word, after) = word(rest)?;
        words.push(word);
        rest = trimmed_start(after);
    }
    Ok((words, false))
}

/// Whether the `#` that starts `text` begins a password hash. A mistyped hash counts too: as a comment, it would hide
/// the rules after it.
fn is_hash(directive: &[u8], text: &[u8]) -> bool {
    directive.eq_ignore_ascii_case(b"user") && text.get(1).is_some_and(|byte| !is_space(byte))
}

const UNBALANCED: &str = "Unbalanced quotes in configuration line";

/// Splits off the first word. A quote may open inside a word, but must be followed by whitespace or the end of the line
/// when it closes.
fn word(line: &[u8]) -> Result<(Vec<u8>, &[u8]), &'static str> {
    let plain_bytes = line.iter().take_while(|byte| !is_space(byte) && !matches!(byte, b'"' | b'\'')).count();
    match line.split_at(plain_bytes) {
        (_, [b'"' | b'\'', ..]) => protocol::resp::first_word(line).ok_or(UNBALANCED),
        (word, rest) => Ok((word.to_vec(), rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &[&str]) {
        let found = directives(line.as_bytes()).unwrap_or_else(|error| panic!("{line}: {error:?}"));
        let words: Vec<_> =
            found.iter().flat_map(|d| std::iter::once(&d.name).chain(&d.args)).map(String::as_str).collect();
        assert_eq!(words, expected, "{line}");
    }

    #[test]
    fn words_are_split_as_redis_does() {
        check("", &[]);
        check("   # port 1", &[]);
        check("port 6379", &["port", "6379"]);
        check("\t PORT\t6379  \r", &["port", "6379"]);
        check("port\x0b6379\x0c", &["port", "6379"]);
        check("save \"\"", &["save", ""]);
        check("save ''", &["save", ""]);
        check(r#"requirepass "a b\"\\\n\x41\q""#, &["requirepass", "a b\"\\\nAq"]);
        check(r"requirepass 'a\'b\n'", &["requirepass", "a'b\\n"]);
        check(r#"requirepass pre"fix""#, &["requirepass", "prefix"]);
        check(r#"requirepass "\xZZ""#, &["requirepass", "xZZ"]);
        // Only ASCII whitespace separates words.
        check("requirepass a\u{a0}b", &["requirepass", "a\u{a0}b"]);
    }

    #[test]
    fn trailing_comments_are_flagged() {
        let hash = format!("#{}", "0a".repeat(32));
        let check = |line: &str, args: &[&str], has_comment| {
            let found = directives(line.as_bytes()).unwrap();
            assert!(found[0].args == args && found[0].has_comment == has_comment, "{line}: {found:?}");
        };
        check("bind 127.0.0.1 -::1 # that's all", &["127.0.0.1", "-::1"], true);
        check("port 1 #2", &["1"], true);
        check("requirepass #1", &["#1"], false);
        check("requirepass # 1", &["#", "1"], false);
        check("rename-command a \"#1\"", &["a", "#1"], false);
        check(&format!("user default {hash} on # 0a"), &["default", &hash, "on"], true);
        check("USER default #0a -flushall", &["default", "#0a", "-flushall"], false);
    }

    #[test]
    fn lines_are_counted_from_1() {
        let found = directives(b"# a\n\nport 1\r\n\n  timeout 2\n").unwrap();
        assert_eq!(found.iter().map(|directive| directive.line).collect::<Vec<_>>(), [3, 5]);
    }

    #[test]
    fn invalid_utf8_affects_only_its_line() {
        let found = directives(b"\xef\xbb\xbf# \xc4\xda\xb4\xe6\nport 1\ndir /gr\xf6\xdfe\n").unwrap();
        let found: Vec<_> = found.iter().map(|d| (d.name.as_str(), d.is_text)).collect();
        assert_eq!(found, [("port", true), ("dir", false)]);
        assert_eq!(directives(b"\xef\xbb\xbfport 1").unwrap()[0].name, "port");
    }

    #[test]
    fn malformed_line_is_reported_with_its_number() {
        let check = |content: &[u8], line, reason: &str| {
            let Malformed { line: found, invalid } = directives(content).unwrap_err();
            assert!(found == line && invalid.reason.starts_with(reason), "{found} {invalid:?}");
        };
        check(b"\nrequirepass \"a", 2, UNBALANCED);
        check(b"requirepass 'a", 1, UNBALANCED);
        check(b"port 1\n# a\rrequirepass a\r", 2, "a line ends with CR alone");
        check(b"requirepass \"a\"b", 1, UNBALANCED);
        check(b"requirepass \"a\\", 1, UNBALANCED);
        check("requirepass\u{a0}x".as_bytes(), 1, "the name contains non-ASCII characters");
        check(b"#\n\xff\xfep\0o\0r\0t\0 \x001\0", 2, "the file contains NUL bytes");
    }
}
