//! Generates requests from the documented syntax of each command.
//!
//! A command gets every combination of its required alternatives, alone and with each of its options. The arguments
//! then get values that select little, half or all of a collection.

use std::collections::BTreeSet;

use client::Value;
use interface::Module;
use interface::spec::Command;

use super::entries;

/// A word of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Word {
    Text(String),
    /// The first or second key with a large value.
    Key(usize),
    /// A key that does not exist.
    Destination,
    /// The DUMP of the first key.
    Payload,
}

/// A generated request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// The command's name, such as `xinfo|stream`.
    pub command: String,
    pub(super) words: Vec<Word>,
}

impl Request {
    /// A request from words in which `a` and `b` are the keys with large values.
    pub fn parse(text: &str) -> Request {
        let word = |word: &str| ["a", "b"].iter().position(|it| *it == word).map_or(Word::Text(word.into()), Word::Key);
        Request { command: text.split(' ').take(1).collect(), words: text.split(' ').map(word).collect() }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.words.iter().any(|word| matches!(word, Word::Key(_)))
    }
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words = self.words.iter().map(|word| match word {
            Word::Text(text) => text.as_str(),
            Word::Key(number) => ["a", "b"][*number],
            Word::Destination => "result",
            Word::Payload => "<payload>",
        });
        f.write_str(&words.collect::<Vec<_>>().join(" "))
    }
}

/// A word of a command's syntax.
#[derive(Clone, Copy)]
enum Part<'d> {
    Token(&'d str),
    /// An argument's name and type.
    Argument(&'d str, &'d str),
}

type Form<'d> = Vec<Part<'d>>;

/// The requests for all commands of a COMMAND DOCS reply, for collections of `elements`.
pub(super) fn of_commands(docs: &Value, elements: usize) -> Vec<Request> {
    let mut requests = BTreeSet::new();
    for (name, doc) in entries(docs) {
        if let Some(subcommands) = field(doc, "subcommands") {
            requests.extend(of_commands(subcommands, elements));
            continue;
        }
        let (required, optional) = forms_of_all(field(doc, "arguments").map_or(&[], Value::items));
        let numbers = [0, 1, elements as i64 / 2, elements as i64, -(elements as i64)];
        let ranges =
            [["0", "-1"], ["100", "-100"], ["0", "0"], ["-inf", "+inf"], ["-", "+"], ["+inf", "-inf"], ["+", "-"]];
        for form in required.iter().chain(&optional) {
            for choice in (0..ranges.len()).flat_map(|range| (0..numbers.len()).map(move |number| [range, number])) {
                let mut words = fill(name, form, numbers[choice[1]], ranges[choice[0]]);
                fill_from_sample(name, form, choice, &mut words);
                requests.insert(Request { command: name.to_owned(), words });
            }
        }
    }
    requests.into_iter().collect()
}

fn field<'d>(map: &'d Value, name: &str) -> Option<&'d Value> {
    entries(map).find(|(key, _)| *key == name).map(|(_, value)| value)
}

fn has_flag(argument: &Value, flag: &str) -> bool {
    field(argument, "flags").is_some_and(|flags| flags.items().iter().any(|it| it.as_str() == Some(flag)))
}

/// The forms of a sequence of arguments: those without any option, and those with one.
fn forms_of_all(arguments: &[Value]) -> (Vec<Form<'_>>, Vec<Form<'_>>) {
    let (mut required, mut optional) = (vec![Form::new()], Vec::new());
    for argument in arguments {
        let (mut plain, mut extended) = forms_of(argument);
        if has_flag(argument, "optional") {
            extended.append(&mut plain);
            plain = vec![Form::new()];
        }
        optional = [product(&optional, &plain), product(&required, &extended)].concat();
        required = product(&required, &plain);
    }
    (required, optional)
}

fn product<'d>(heads: &[Form<'d>], tails: &[Form<'d>]) -> Vec<Form<'d>> {
    heads.iter().flat_map(|head| tails.iter().map(move |tail| [&head[..], tail].concat())).collect()
}

/// Like `forms_of_all`, for one argument that is given.
fn forms_of(argument: &Value) -> (Vec<Form<'_>>, Vec<Form<'_>>) {
    let text = |name| field(argument, name).and_then(Value::as_str);
    let (parts, kind) = (field(argument, "arguments").map_or(&[][..], Value::items), text("type").unwrap_or_default());
    let (plain, extended) = match kind {
        "pure-token" => (vec![Form::new()], Vec::new()),
        "block" => forms_of_all(parts),
        "oneof" => {
            let (plain, extended): (Vec<_>, Vec<_>) = parts.iter().map(forms_of).unzip();
            (plain.concat(), extended.concat())
        }
        _ => {
            let count = if kind == "key" && has_flag(argument, "multiple") { 2 } else { 1 };
            let name = text("display_text").or(text("name")).unwrap_or_default();
            (vec![vec![Part::Argument(name, kind); count]], Vec::new())
        }
    };
    let token = [Form::from_iter(text("token").map(Part::Token))];
    (product(&token, &plain), product(&token, &extended))
}

/// Gives the arguments of a form their values. The members of the collections are numbers too.
fn fill(command: &str, form: &Form<'_>, number: i64, range: [&str; 2]) -> Vec<Word> {
    let is_destination = |name: &str| name.starts_with("dest") || name == "newkey";
    let is_source = |part: &&Part<'_>| matches!(part, Part::Argument(name, "key") if !is_destination(name));
    let key_count = form.iter().filter(is_source).count();
    let (mut keys, mut bounds) = ((0..2).cycle(), range.into_iter().cycle());
    let mut words = Vec::from_iter(command.split('|').map(|word| Word::Text(word.to_uppercase())));
    for part in form {
        let (word, count) = match *part {
            Part::Token(token) => (Word::Text(token.to_owned()), 1),
            Part::Argument(name, "key") if is_destination(name) => (Word::Destination, 1),
            Part::Argument(_, "key") => (Word::Key(keys.next().unwrap_or_default()), 1),
            Part::Argument("serialized-value", _) => (Word::Payload, 1),
            Part::Argument(name, kind) => {
                let text = match name {
                    "start" | "stop" | "end" | "min" | "max" => bounds.next().unwrap_or_default().to_owned(),
                    "numkeys" => key_count.to_string(),
                    "numfields" | "numids" | "longitude" | "latitude" | "weight" | "value" | "bit" => "1".to_owned(),
                    "cursor" | "ttl" | "min-idle-time" => "0".to_owned(),
                    "offset" => (number.abs() * 2000).to_string(),
                    "group" | "consumer" => name.to_owned(),
                    _ if name.contains("digest") => "0".repeat(16),
                    "id" if number < 0 => ">".to_owned(),
                    _ if kind == "pattern" || name.ends_with("-pattern") => {
                        if number < 0 { "absent" } else { "*" }.to_owned()
                    }
                    _ => number.to_string(),
                };
                // These come once per key.
                let is_per_key = name == "weight" || name == "id" && command.starts_with("xread");
                (Word::Text(text), if is_per_key { key_count } else { 1 })
            }
        };
        words.extend(std::iter::repeat_n(word, count));
    }
    words
}

/// Gives the arguments of a module's command the values that its sample names. `choice` picks that of the first such
/// argument, and those of the others.
fn fill_from_sample(command: &str, form: &Form<'_>, choice: [usize; 2], words: &mut [Word]) {
    let Some(module) = Command::by_full_name(command.as_bytes()).and_then(|it| Module::of(it.spec())) else { return };
    let first = words.len() - form.len();
    let named = form.iter().zip(&mut words[first..]).filter_map(|(part, word)| match part {
        Part::Argument(name, _) => Some((module.sample.values(name), word)).filter(|(values, _)| !values.is_empty()),
        Part::Token(_) => None,
    });
    for (number, (values, word)) in named.enumerate() {
        *word = Word::Text(values[choice[number.min(1)] % values.len()].to_owned());
    }
}
