//! Turns a seed into settings and steps, by expanding templates.
//!
//! | Notation | Expands to |
//! |---|---|
//! | `$name` | A word from `words.rs` |
//! | `(a\|b)`, `[a\|b]` | One alternative; in brackets, possibly nothing |
//! | `{a\|b}` | One to four alternatives |
//! | `{* a}` | Up to several hundred repetitions |
//! | `#`, `#?` | Draws a count. `#` also writes it, and occasionally a wrong one |
//! | `{= a}` | As many repetitions as the last count |

use super::play::is_guided;
use super::step::{Command, Step};
use super::templates::{FAMILIES, SETTINGS};
use super::words::{Words, is_key};
use crate::soak::draw::{alternatives, group};

const SCRIPTS: [&str; 3] = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
];
/// Words that are not numbers, so that they cannot become a short TTL, a timeout or a huge offset.
const JUNK: [&str; 6] = ["junk", "", "nan", "1x", "NX", "COUNT"];

/// A part of a template.
enum Node {
    Literal(&'static str),
    Word(&'static str),
    Count { is_written: bool },
    Group(Repeat, Vec<Vec<Node>>),
}

#[derive(Clone, Copy)]
enum Repeat {
    Once,
    Optional,
    Few,
    Many,
    Counted,
}

/// The parsed templates of one family.
struct ParsedFamily {
    name: &'static str,
    setup: Vec<Vec<Node>>,
    /// Each template with the sum of the weights up to and including its own.
    templates: Vec<(u64, Vec<Node>)>,
}

/// All templates, parsed.
pub struct Grammar(Vec<ParsedFamily>);

/// The generator of one seed.
pub struct Generator<'a> {
    grammar: &'a Grammar,
    words: Words,
    count: u64,
}

impl Grammar {
    pub fn parse() -> Grammar {
        let families = FAMILIES.iter().map(|family| {
            let sums = family.templates.iter().scan(0, |sum, (weight, text)| {
                *sum += weight;
                Some((*sum, parse(text)))
            });
            let setup = family.setup.iter().map(|text| parse(text)).collect();
            ParsedFamily { name: family.name, setup, templates: sums.collect() }
        });
        Grammar(families.collect())
    }
}

impl<'a> Generator<'a> {
    pub fn new(grammar: &'a Grammar, seed: u64) -> Generator<'a> {
        Generator { grammar, words: Words::new(seed), count: 0 }
    }

    /// The commands that choose the protocol and the limits of the encodings.
    pub fn settings(&mut self) -> Vec<Command> {
        SETTINGS.iter().map(|text| self.command(&parse(text))).collect()
    }

    /// Steps that create keys of each type, followed by at least `count` random commands. Without a `family`, the seed
    /// concentrates on one or two, so that its commands build on each other.
    pub fn steps(&mut self, family: Option<&str>, count: usize) -> Vec<Step> {
        let families = &self.grammar.0;
        let only = families.iter().find(|candidate| Some(candidate.name) == family);
        let focus = [(); 2].map(|()| only.unwrap_or(self.words.choose(families)));
        let setup = families.iter().flat_map(|family| &family.setup);
        let mut steps: Vec<Step> = setup.map(|nodes| Step::Direct(self.command(nodes))).collect();
        let draw = |generator: &mut Generator<'_>| {
            let is_any = only.is_none() && generator.words.one_in(5);
            let family = if is_any { generator.words.choose(families) } else { *generator.words.choose(&focus) };
            generator.command_of(family)
        };
        let mut drawn = 0;
        while drawn < count {
            let command = draw(self);
            let step = match self.words.below(20) {
                _ if is_guided(&command) => Step::Direct(command),
                0 | 1 if !command.has("EVAL") => Step::Script(self.words.choose::<&str>(&SCRIPTS), command),
                2 => {
                    let more: Vec<Command> = (0..self.words.below(4)).map(|_| draw(self)).collect();
                    Step::Transaction([command].into_iter().chain(more).filter(|c| !is_guided(c)).collect())
                }
                // A blocking command does not wait in a transaction.
                3..18 if command.may_block() => Step::Transaction(vec![command]),
                _ => Step::Direct(command),
            };
            drawn += step.commands().len();
            steps.push(step);
        }
        steps
    }

    fn command_of(&mut self, family: &ParsedFamily) -> Command {
        let point = self.words.below(family.templates.last().map_or(1, |(sum, _)| *sum));
        let (_, nodes) = &family.templates[family.templates.partition_point(|(sum, _)| *sum <= point)];
        let mut command = self.command(nodes);
        if self.words.one_in(12) && !command.has("EVAL") {
            self.damage(&mut command.args);
        }
        command
    }

    /// Makes a mistake in the syntax, or changes the case. Keys stay keys.
    fn damage(&mut self, args: &mut Vec<Vec<u8>>) {
        let index = 1 + self.words.below(args.len() as u64) as usize;
        let junk = self.words.choose(&JUNK).as_bytes().to_vec();
        let is_after_keys = !args[index..].iter().any(|arg| is_key(arg));
        match self.words.below(4) {
            0 => args.truncate(index),
            1 if is_after_keys => args.insert(index, junk),
            2 if is_after_keys && index < args.len() => args[index] = junk,
            _ => args.iter_mut().for_each(|arg| arg.make_ascii_lowercase()),
        }
    }

    fn command(&mut self, nodes: &[Node]) -> Command {
        let mut args = Vec::new();
        self.expand(nodes, &mut args);
        Command { args }
    }

    fn expand(&mut self, nodes: &[Node], args: &mut Vec<Vec<u8>>) {
        for node in nodes {
            match node {
                Node::Literal(text) => args.push(text.as_bytes().to_vec()),
                Node::Word(name) => args.push(self.words.word(name)),
                Node::Count { is_written } => {
                    self.count = 1 + self.words.below(3);
                    args.extend(is_written.then(|| self.words.count_near(self.count)));
                }
                Node::Group(repeat, choices) => {
                    for _ in 0..self.repetitions(*repeat) {
                        let choice = self.words.choose(choices);
                        self.expand(choice, args);
                    }
                }
            }
        }
    }

    fn repetitions(&mut self, repeat: Repeat) -> u64 {
        let bound = match repeat {
            Repeat::Once => return 1,
            Repeat::Optional => return self.words.below(2),
            Repeat::Counted => return self.count,
            Repeat::Few => *self.words.choose(&[1, 2, 4]),
            Repeat::Many => *self.words.choose(&[8, 8, 30, 30, 200, 700]),
        };
        1 + self.words.below(bound)
    }
}

fn parse(template: &'static str) -> Vec<Node> {
    let (mut nodes, mut rest) = (Vec::new(), template.trim_start());
    while !rest.is_empty() {
        let (node, behind) = match group(rest) {
            Some((inner, behind)) => {
                let (repeat, inner) = match (rest.as_bytes()[0], inner.split_at_checked(2)) {
                    (b'(', _) => (Repeat::Once, inner),
                    (b'[', _) => (Repeat::Optional, inner),
                    (_, Some(("* ", inner))) => (Repeat::Many, inner),
                    (_, Some(("= ", inner))) => (Repeat::Counted, inner),
                    _ => (Repeat::Few, inner),
                };
                (Node::Group(repeat, alternatives(inner).into_iter().map(parse).collect()), behind)
            }
            None => {
                let (word, behind) = rest.split_once(' ').unwrap_or((rest, ""));
                let node = match word.strip_prefix('$') {
                    Some(name) if !name.is_empty() => Node::Word(name),
                    _ if word == "#" || word == "#?" => Node::Count { is_written: word == "#" },
                    _ => Node::Literal(word),
                };
                (node, behind)
            }
        };
        nodes.push(node);
        rest = behind.trim_start();
    }
    nodes
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_seed_fixes_its_steps() {
        let grammar = Grammar::parse();
        let steps = |seed| Generator::new(&grammar, seed).steps(None, 100);
        assert_eq!(steps(5), steps(5));
        assert_ne!(steps(5), steps(6));
    }

    /// A new data command must get a template, or be listed here.
    #[test]
    fn every_data_command_of_valkey_has_a_template() {
        const NOT_IN_VALKEY: &str = "DELEX DIGEST VDEL VGET VSET XACKDEL XDELEX INVALIDATE TAG";
        const NOT_ABOUT_DATA: &str = "PFDEBUG PFSELFTEST WAIT WAITAOF HELP FREQ IDLETIME REFCOUNT";
        let grammar = Grammar::parse();
        let mut generator = Generator::new(&grammar, 1);
        let templates = grammar.0.iter().flat_map(|family| &family.templates);
        let names: HashSet<String> =
            templates.flat_map(|(_, nodes)| [nodes; 80]).map(|nodes| generator.command(nodes).name()).collect();
        let reference = include_str!("../../../../docs/reference/commands.md");
        let (data, _) = reference.split_once("## Transactions").unwrap();
        let rows = data.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
        let is_exempt = |name: &str| {
            NOT_IN_VALKEY.split(' ').chain(NOT_ABOUT_DATA.split(' ')).any(|word| name.rsplit(' ').next() == Some(word))
        };
        let missing: Vec<&str> =
            rows.filter(|name| *name != "Command" && !names.contains(*name) && !is_exempt(name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
