//! Parses the `syntax` of a spec, written as in Redis's documentation, and renders it for COMMAND DOCS and HELP.
//!
//! | notation | meaning |
//! |---|---|
//! | `offset` | an argument; its type is inferred from the name or given as in `value/integer` |
//! | `NX` | a literal token |
//! | `[...]`, `<...>` | an optional group, a required group |
//! | `[a \| b]` | alternatives |
//! | `[EX seconds]` | a token followed by its argument |
//! | `key value [key value ...]` | a sequence given once or more; `[GET x [GET x ...]]` repeats the token too |
//! | `[a \| b] ...` | a repeatable group |
//! | `[range: start end]` | a group with a name, which only COMMAND DOCS shows |
//!
//! Invariants
//! - Only the specs' own syntax strings are parsed, so an error is a panic. A test parses every one of them.
//! - The reply has Redis's fields in Redis's order, except for each argument's `since`.
//!
//! The syntax is not used to parse requests: each command parses its own arguments.

use protocol::Reply;

use crate::spec::Spec;

/// One argument, or a `OneOf` or `Block` group of arguments.
#[derive(Debug)]
pub struct Argument {
    /// Printed in lower case. Empty only while its group is being parsed.
    pub name: &'static str,
    /// The text shown in redis-cli's hints.
    display: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The literal token that precedes it.
    pub token: &'static str,
    /// Bits of `flag`.
    pub flags: u8,
    /// The parts of a block, or the alternatives of a choice.
    pub arguments: Vec<Argument>,
}

/// The type of an argument in COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "Redis documents them")]
pub enum Kind {
    Key,
    Text,
    Integer,
    Double,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

/// The flags of an argument in COMMAND DOCS.
#[allow(missing_docs, reason = "Redis documents them")]
pub mod flag {
    pub const OPTIONAL: u8 = 1;
    pub const MULTIPLE: u8 = 1 << 1;
    /// The token is repeated with each value.
    pub const MULTIPLE_TOKEN: u8 = 1 << 2;

    /// Flag names in output order.
    pub const NAMES: &[(u8, &str)] =
        &[(OPTIONAL, "optional"), (MULTIPLE, "multiple"), (MULTIPLE_TOKEN, "multiple_token")];
}

/// The default name of a repeated sequence.
const REPEATED: &str = "data";

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Key => "key",
            Kind::Text => "string",
            Kind::Integer => "integer",
            Kind::Double => "double",
            Kind::Pattern => "pattern",
            Kind::UnixTime => "unix-time",
            Kind::PureToken => "pure-token",
            Kind::OneOf => "oneof",
            Kind::Block => "block",
        }
    }

    /// Parses an explicit `/type` suffix.
    fn named(name: &str) -> Kind {
        let all = [Kind::Text, Kind::Integer, Kind::Double];
        all.into_iter().find(|kind| kind.name() == name).unwrap_or_else(|| panic!("no type {name:?}"))
    }

    /// Infers the type from an argument's name.
    fn of(word: &str) -> Kind {
        match word {
            "key" | "key1" | "key2" | "destkey" | "newkey" | "source" | "destination" => Kind::Key,
            "pattern" => Kind::Pattern,
            "unix-time-seconds" | "unix-time-milliseconds" => Kind::UnixTime,
            "bit" | "client-id" | "count" | "cursor" | "db" | "decrement" | "destination-db" | "end" | "increment"
            | "index" | "index1" | "index2" | "maxage" | "milliseconds" | "min-match-len" | "numkeys" | "numlocal"
            | "numreplicas" | "offset" | "port" | "protover" | "seconds" | "start" | "timeout" | "version" => {
                Kind::Integer
            }
            _ => Kind::Text,
        }
    }
}

impl Argument {
    fn of_word(word: &'static str) -> Argument {
        let (name, kind) = match word.split_once('/') {
            Some((name, kind)) => (name, Kind::named(kind)),
            None if is_token(word) => (word, Kind::PureToken),
            None => (word, Kind::of(word)),
        };
        let token = if kind == Kind::PureToken { name } else { "" };
        Argument { name, display: name, kind, token, flags: 0, arguments: Vec::new() }
    }

    fn of_several(kind: Kind, arguments: Vec<Argument>) -> Argument {
        Argument { name: "", display: "", kind, token: "", flags: 0, arguments }
    }

    /// Combines a sequence between brackets or bars into one argument.
    fn of_sequence(mut sequence: Vec<Argument>) -> Argument {
        if sequence.len() == 1 {
            return sequence.remove(0);
        }
        let is_word = |argument: &Argument| argument.kind == Kind::PureToken && argument.flags == 0;
        if !is_word(&sequence[0]) || is_word(&sequence[1]) {
            return Argument::of_several(Kind::Block, sequence);
        }
        let token = sequence.remove(0).token;
        let mut argument = Argument::of_sequence(sequence);
        assert!(argument.token.is_empty(), "the token {token} precedes the token {}", argument.token);
        argument.token = token;
        argument.or_named(token)
    }

    /// Combines a repeated sequence into one argument.
    fn of_repeated(sequence: Vec<Argument>) -> Argument {
        let mut argument = Argument::of_sequence(sequence).or_named(REPEATED);
        argument.flags |= flag::MULTIPLE;
        if argument.kind != Kind::PureToken && !argument.token.is_empty() {
            argument.flags |= flag::MULTIPLE_TOKEN;
        }
        argument
    }

    /// Renames the argument to `label`, unless that is empty.
    fn named(self, label: &'static str) -> Argument {
        if label.is_empty() { self } else { Argument { name: label, ..self } }
    }

    fn or_named(self, name: &'static str) -> Argument {
        if self.name.is_empty() { self.named(name) } else { self }
    }
}

fn is_token(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_uppercase())
}

const BRACKETS: &[char] = &['[', ']', '<', '>', '|'];
const ELLIPSIS: &str = "...";

/// Splits a syntax string into brackets, bars, ellipses and words.
fn words(mut syntax: &'static str) -> Vec<&'static str> {
    let mut words = Vec::new();
    loop {
        syntax = syntax.trim_start();
        let is_end = |at: char| BRACKETS.contains(&at) || at.is_whitespace();
        let Some(first) = syntax.chars().next() else { return words };
        let end = if BRACKETS.contains(&first) { 1 } else { syntax.find(is_end).unwrap_or(syntax.len()) };
        words.push(&syntax[..end]);
        syntax = &syntax[end..];
    }
}

struct Parser {
    words: Vec<&'static str>,
    at: usize,
}

/// Parses a `Spec::syntax`.
pub fn parse(syntax: &'static str) -> Vec<Argument> {
    let mut parser = Parser { words: words(syntax), at: 0 };
    let arguments = parser.sequence();
    assert!(parser.peek().is_none(), "{syntax}: more than one alternative, or a bracket, outside brackets");
    arguments
}

impl Parser {
    fn peek(&self) -> Option<&'static str> {
        self.words.get(self.at).copied()
    }

    fn take(&mut self, word: &str) -> bool {
        let is_next = self.peek() == Some(word);
        self.at += usize::from(is_next);
        is_next
    }

    /// Parses up to the end, a bar or a closing bracket.
    fn sequence(&mut self) -> Vec<Argument> {
        // Each argument with the index of its first word.
        let mut sequence: Vec<(usize, Argument)> = Vec::new();
        while let Some(word) = self.peek().filter(|word| !["|", "]", ">"].contains(word)) {
            let start = self.at;
            if let Some(length) = self.repetition() {
                let from = sequence.iter().position(|(at, _)| {
                    let before = &self.words[*at..start];
                    self.words[start + 1..].starts_with(before) && before.len() == length
                });
                let from =
                    from.unwrap_or_else(|| panic!("{:?}: a repetition does not match the words before it", self.words));
                let repeated = sequence.split_off(from).into_iter().map(|(_, argument)| argument).collect();
                sequence.push((start, Argument::of_repeated(repeated)));
                // Skip the repeated words, the two brackets and the ellipsis.
                self.at += length + 3;
            } else if self.take(ELLIPSIS) {
                sequence.last_mut().expect("an ellipsis follows what it repeats").1.flags |= flag::MULTIPLE;
            } else if self.take("[") {
                let mut argument = self.group("]");
                argument.flags |= flag::OPTIONAL;
                sequence.push((start, argument));
            } else if self.take("<") {
                sequence.push((start, self.group(">")));
            } else {
                self.at += 1;
                sequence.push((start, Argument::of_word(word)));
            }
        }
        assert!(!sequence.is_empty() || self.words.is_empty(), "{:?}: nothing between brackets", self.words);
        sequence.into_iter().map(|(_, argument)| argument).collect()
    }

    /// If the next group is a repetition such as `[key value ...]`, returns how many words it repeats.
    fn repetition(&self) -> Option<usize> {
        let inside = self.words[self.at..].strip_prefix(&["["])?;
        let length =
            inside.iter().position(|word| *word == ELLIPSIS || BRACKETS.iter().any(|&at| word.contains(at)))?;
        inside[length..].starts_with(&[ELLIPSIS, "]"]).then_some(length)
    }

    /// Parses a group whose opening bracket has been consumed.
    fn group(&mut self, end: &str) -> Argument {
        let label = self.label();
        let mut alternatives = vec![self.alternative()];
        while self.take("|") {
            alternatives.push(self.alternative());
        }
        assert!(self.take(end), "{:?}: {end} is missing", self.words);
        let group = match alternatives.len() {
            1 => alternatives.remove(0),
            _ => Argument::of_several(Kind::OneOf, alternatives),
        };
        group.named(label)
    }

    fn alternative(&mut self) -> Argument {
        let label = self.label();
        Argument::of_sequence(self.sequence()).named(label)
    }

    fn label(&mut self) -> &'static str {
        let label = self.peek().and_then(|word| word.strip_suffix(':')).unwrap_or("");
        self.at += usize::from(!label.is_empty());
        label
    }
}

/// Renders a command's arguments for HELP, as in `<key> [SAMPLES <count>]`. Returns one line per top-level alternative,
/// or a single empty line for a command without arguments.
pub fn usages(spec: &Spec) -> Vec<String> {
    let arguments = parse(spec.syntax);
    match &arguments[..] {
        [Argument { kind: Kind::OneOf, token: "", flags: 0, arguments: ways, .. }]
            if ways.iter().any(|way| way.kind != Kind::PureToken) =>
        {
            ways.iter().map(usage).collect()
        }
        all => vec![joined(all, " ", usage)],
    }
}

/// The required arguments of a command, and the optional texts for which `given` has a value. Any other value is the
/// lowest useful number. The checks that cover all commands build their requests from it.
pub fn example(spec: &Spec, given: &mut dyn FnMut(&Argument) -> Option<&'static str>) -> Vec<&'static str> {
    type Given<'a> = &'a mut dyn FnMut(&Argument) -> Option<&'static str>;
    fn add(argument: &Argument, given: Given<'_>, words: &mut Vec<&'static str>) {
        let (is_optional, is_group) = (argument.flags & flag::OPTIONAL != 0, !argument.arguments.is_empty());
        let first = argument.arguments.first().filter(|_| argument.kind == Kind::Block).unwrap_or(argument);
        let is_wanted = is_optional && first.kind == Kind::Text && given(first).is_some();
        if is_optional && !is_wanted {
            return;
        }
        words.extend(Some(argument.token).filter(|token| !token.is_empty()));
        match argument.kind {
            Kind::UnixTime => words.push("4000000000000"),
            Kind::PureToken => {}
            Kind::OneOf => add(&argument.arguments[0], given, words),
            _ if is_group => argument.arguments.iter().for_each(|part| add(part, given, words)),
            _ => words.push(given(argument).unwrap_or("1")),
        }
    }
    let mut words = Vec::from_iter(spec.name.split('|'));
    parse(spec.syntax).iter().for_each(|argument| add(argument, given, &mut words));
    words
}

fn joined(arguments: &[Argument], between: &str, write: fn(&Argument) -> String) -> String {
    arguments.iter().map(write).collect::<Vec<String>>().join(between)
}

fn usage(argument: &Argument) -> String {
    let given = usage_if_given(argument);
    if argument.flags & flag::OPTIONAL != 0 { format!("[{given}]") } else { given }
}

/// Renders an argument without the brackets that mark it as optional.
fn usage_if_given(argument: &Argument) -> String {
    let is = |flag: u8| argument.flags & flag != 0;
    let has_keyword = !argument.token.is_empty() && argument.kind != Kind::PureToken;
    // The brackets of an optional argument already group its parts.
    let is_in_brackets = is(flag::OPTIONAL) && !has_keyword;
    let own = match argument.kind {
        Kind::PureToken => argument.token.to_owned(),
        Kind::Block => joined(&argument.arguments, " ", usage),
        Kind::OneOf => {
            let ways = joined(&argument.arguments, "|", usage_if_given);
            if is_in_brackets { ways } else { format!("({ways})") }
        }
        Kind::Key | Kind::Text | Kind::Integer | Kind::Double | Kind::Pattern | Kind::UnixTime => {
            format!("<{}>", argument.display)
        }
    };
    let whole = if has_keyword { format!("{} {own}", argument.token) } else { own.clone() };
    if !is(flag::MULTIPLE) {
        whole
    } else if is_in_brackets || argument.kind == Kind::OneOf {
        format!("{whole} ...")
    } else {
        format!("{whole} [{} ...]", if is(flag::MULTIPLE_TOKEN) { &whole } else { &own })
    }
}

/// Whether COMMAND DOCS lists arguments for this command.
pub fn has_arguments(spec: &Spec) -> bool {
    !spec.syntax.is_empty()
}

/// Writes a command's arguments as an array of maps.
pub fn reply_arguments(spec: &Spec, reply: &mut Reply<'_>) {
    reply_argument_list(&parse(spec.syntax), &mut KeySpecIndex { spec, seen: 0 }, reply);
}

/// Tracks which key specification the next key argument belongs to.
struct KeySpecIndex<'a> {
    spec: &'a Spec,
    seen: i64,
}

impl KeySpecIndex<'_> {
    fn next(&mut self) -> i64 {
        self.seen += 1;
        // With `access_first` there are two specifications: one for the first key and one for the rest.
        if self.spec.keys.access_first.is_empty() { 0 } else { (self.seen - 1).min(1) }
    }
}

fn reply_argument_list(arguments: &[Argument], keys: &mut KeySpecIndex<'_>, reply: &mut Reply<'_>) {
    reply.array(arguments.len());
    arguments.iter().for_each(|argument| reply_argument(argument, keys, reply));
}

fn reply_argument(argument: &Argument, keys: &mut KeySpecIndex<'_>, reply: &mut Reply<'_>) {
    assert!(!argument.name.is_empty(), "{}: a group without a name", keys.spec.name);
    let is_key = argument.kind == Kind::Key;
    let is_group = !argument.arguments.is_empty();
    let (has_token, has_flags) = (!argument.token.is_empty(), argument.flags != 0);
    reply.map(3 + [is_key, has_token, has_flags].into_iter().filter(|is_present| *is_present).count());
    field("name", &argument.name.to_lowercase(), reply);
    field("type", argument.kind.name(), reply);
    if !is_group {
        field("display_text", &argument.display.to_lowercase(), reply);
    }
    if is_key {
        reply.bulk(b"key_spec_index");
        reply.integer(keys.next());
    }
    if has_token {
        field("token", argument.token, reply);
    }
    if has_flags {
        let flags = || flag::NAMES.iter().filter(|(bit, _)| argument.flags & bit != 0);
        reply.bulk(b"flags");
        reply.set(flags().count());
        flags().for_each(|(_, name)| reply.simple(name));
    }
    if is_group {
        reply.bulk(b"arguments");
        reply_argument_list(&argument.arguments, keys, reply);
    }
}

fn field(name: &str, text: &str, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.bulk(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prints arguments on one line: token, name, type, flags and nested arguments.
    fn print(arguments: &[Argument]) -> String {
        let one = |argument: &Argument| {
            let flags = flag::NAMES.iter().filter(|(bit, _)| argument.flags & bit != 0);
            let flags: String = flags.map(|(_, name)| format!(" {name}")).collect();
            let token = if argument.token.is_empty() { String::new() } else { format!("{} ", argument.token) };
            let inside = print(&argument.arguments);
            let inside = if inside.is_empty() { inside } else { format!(" ({inside})") };
            format!("{token}{}:{}{flags}{inside}", argument.name.to_lowercase(), argument.kind.name())
        };
        arguments.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_notation_is_parsed() {
        let table = [
            ("", ""),
            ("key value", "key:key, value:string"),
            ("key value/integer", "key:key, value:integer"),
            ("[message]", "message:string optional"),
            ("key [key ...]", "key:key multiple"),
            ("[section [section ...]]", "section:string optional multiple"),
            ("key value [key value ...]", "data:block multiple (key:key, value:string)"),
            ("[ID client-id [client-id ...]]", "ID id:integer optional multiple"),
            ("[GET a b [GET a b ...]]", "GET get:block optional multiple multiple_token (a:string, b:string)"),
            (
                "[what: NX | XX] [GET]",
                "what:oneof optional (NX nx:pure-token, XX xx:pure-token), GET get:pure-token optional",
            ),
            ("<a: TYPE <b: X | Y>>", "TYPE a:oneof (X x:pure-token, Y y:pure-token)"),
            ("[TYPE <X | Y>] ...", "TYPE type:oneof optional multiple (X x:pure-token, Y y:pure-token)"),
            (
                "<a: b: NO ONE | EX seconds>",
                "a:oneof (b:block (NO no:pure-token, ONE one:pure-token), EX seconds:integer)",
            ),
        ];
        for (syntax, expected) in table {
            let expected = expected.replace("ID id:", "ID client-id:");
            assert_eq!(print(&parse(syntax)), expected, "{syntax}");
        }
    }

    #[test]
    fn help_uses_redis_notation() {
        let table: &[(&str, &[&str])] = &[
            ("", &[""]),
            ("key [SAMPLES count]", &["<key> [SAMPLES <count>]"]),
            ("[event [event ...]]", &["[<event> ...]"]),
            ("sha1 [sha1 ...]", &["<sha1> [<sha1> ...]"]),
            ("parameter value [parameter value ...]", &["<parameter> <value> [<parameter> <value> ...]"]),
            ("[ID client-id [client-id ...]]", &["[ID <client-id> [<client-id> ...]]"]),
            ("a [GET b [GET b ...]]", &["<a> [GET <b> [GET <b> ...]]"]),
            ("timeout [mode: WRITE | ALL]", &["<timeout> [WRITE|ALL]"]),
            ("<action: ON | OFF | SKIP>", &["(ON|OFF|SKIP)"]),
            ("[filterby: FILTERBY <MODULE name | PATTERN pattern>]", &["[FILTERBY (MODULE <name>|PATTERN <pattern>)]"]),
            ("<attr: LIB-NAME libname | LIB-VER libver>", &["LIB-NAME <libname>", "LIB-VER <libver>"]),
            ("<a: b: ip:port | c: <[ID id] | [type: TYPE <X | Y>]> ...>", &["<ip:port>", "(ID <id>|TYPE (X|Y)) ..."]),
        ];
        for (syntax, expected) in table {
            assert_eq!(usages(&Spec { syntax, ..Spec::PLAIN }), *expected, "{syntax}");
        }
    }
}
