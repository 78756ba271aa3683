//! Turns a seed into settings and steps, by expanding templates.

use harness::template::{Template, Vocabulary};

use super::play::is_guided;
use super::step::{Command, Step};
use super::templates::{FAMILIES, REDIS_FAMILY, SETTINGS};
use super::words::{Words, is_key};

const SCRIPTS: [&str; 3] = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
];
/// Words that are not numbers, so that they cannot become a short TTL, a timeout or a huge offset.
const JUNK: [&str; 6] = ["junk", "", "nan", "1x", "NX", "COUNT"];

/// The parsed templates of one family.
struct ParsedFamily {
    name: &'static str,
    setup: Vec<Template>,
    /// Each template with the sum of the weights up to and including its own.
    templates: Vec<(u64, Template)>,
}

/// All templates, parsed.
pub struct Grammar(Vec<ParsedFamily>);

/// The generator of one seed.
pub struct Generator<'a> {
    grammar: &'a Grammar,
    words: Words,
}

impl Grammar {
    /// Includes the commands that only Redis has if their family is the `chosen` one.
    pub fn parse(chosen: Option<&str>) -> Grammar {
        let families =
            FAMILIES.iter().chain(Some(&REDIS_FAMILY).filter(|family| Some(family.name) == chosen)).map(|family| {
                let sums = family.templates.iter().scan(0, |sum, (weight, text)| {
                    *sum += weight;
                    Some((*sum, Template::parse(text)))
                });
                let setup = family.setup.iter().map(|text| Template::parse(text)).collect();
                ParsedFamily { name: family.name, setup, templates: sums.collect() }
            });
        Grammar(families.collect())
    }
}

impl<'a> Generator<'a> {
    pub fn new(grammar: &'a Grammar, seed: u64) -> Generator<'a> {
        Generator { grammar, words: Words::new(seed) }
    }

    /// The commands that choose the protocol and the limits of the encodings.
    pub fn settings(&mut self) -> Vec<Command> {
        SETTINGS.iter().map(|text| self.command(&Template::parse(text))).collect()
    }

    /// Steps that create keys of each type, followed by at least `count` random commands. Without a `family`, the seed
    /// concentrates on one or two, so that its commands build on each other.
    pub fn steps(&mut self, family: Option<&str>, count: usize) -> Vec<Step> {
        let families = &self.grammar.0;
        let only = families.iter().find(|candidate| Some(candidate.name) == family);
        let focus = [(); 2].map(|()| only.unwrap_or(self.words.choose(families)));
        let setup = families.iter().flat_map(|family| &family.setup);
        let mut steps: Vec<Step> = setup.map(|template| Step::Direct(self.command(template))).collect();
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
        let (_, template) = &family.templates[family.templates.partition_point(|(sum, _)| *sum <= point)];
        let mut command = self.command(template);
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

    fn command(&mut self, template: &Template) -> Command {
        Command { args: template.expand(&mut self.words) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_seed_fixes_its_steps() {
        let grammar = Grammar::parse(None);
        let steps = |seed| Generator::new(&grammar, seed).steps(None, 100);
        assert_eq!(steps(5), steps(5));
        assert_ne!(steps(5), steps(6));
    }

    /// A new data command must get a template, or be listed here.
    #[test]
    fn every_data_command_of_valkey_has_a_template() {
        const NOT_IN_VALKEY: &str = "DELEX DIGEST VDEL VGET VSET XACKDEL XDELEX INVALIDATE TAG XIDMPRECORD";
        const NOT_ABOUT_DATA: &str = "PFDEBUG PFSELFTEST WAIT WAITAOF HELP FREQ IDLETIME REFCOUNT MIGRATE CLUSTERSCAN";
        let grammar = Grammar::parse(Some(REDIS_FAMILY.name));
        let mut generator = Generator::new(&grammar, 1);
        let templates = grammar.0.iter().flat_map(|family| &family.templates);
        let names: HashSet<String> = templates
            .flat_map(|(_, template)| [template; 80])
            .map(|template| generator.command(template).name())
            .collect();
        let reference = include_str!("../../../../docs/reference/commands.md");
        let (data, _) = reference.split_once("## Transactions").unwrap();
        let rows = data.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
        let is_exempt = |name: &str| {
            let mut words = NOT_IN_VALKEY.split(' ').chain(NOT_ABOUT_DATA.split(' '));
            // Valkey has the commands with a dot only with its modules.
            name.contains('.') || words.any(|word| name.rsplit(' ').next() == Some(word))
        };
        let missing: Vec<&str> =
            rows.filter(|name| *name != "Command" && !names.contains(*name) && !is_exempt(name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
