//! The notation for commands with generated arguments. A template is a list of words, separated by spaces.
//!
//! | Notation | Expands to |
//! |---|---|
//! | `$name` | A word of the [`Vocabulary`]. It can be a part of an argument, as in `member:$i` |
//! | `(a\|b)`, `[a\|b]` | One alternative; in brackets, possibly nothing |
//! | `{a\|b}`, `{* a\|b}` | A few alternatives, or many |
//! | `#`, `#?` | Draws a count. `#` also writes it |
//! | `{= a\|b}` | As many alternatives as the last count |
//!
//! Only a bracket at the start of a word opens a group, and a `$` without a name stands for itself.
//!
//! Absent on purpose: errors. Templates are constants, so a mistake in one panics.

/// A parsed template.
#[derive(Clone, Debug, Default)]
pub struct Template(Vec<Node>);

/// The kinds of repetition whose length a [`Vocabulary`] limits.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// `{a}`.
    Few,
    /// `{* a}`.
    Many,
    /// `{= a}`.
    Counted,
}

/// The words and the random choices of one user of templates.
pub trait Vocabulary {
    /// The word that a template calls `$name`.
    fn word(&mut self, name: &str) -> Vec<u8>;

    /// A number below `bound`.
    fn below(&mut self, bound: u64) -> u64;

    /// The most repetitions for the next run.
    fn repetitions_max(&mut self, _: Run) -> u64 {
        1
    }

    /// The argument that `#` writes for `count`.
    fn count_argument(&mut self, count: u64) -> Vec<u8> {
        count.to_string().into_bytes()
    }

    /// True with a probability of one in `times`.
    fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// One of `choices`.
    fn choose<'c, T>(&mut self, choices: &'c [T]) -> &'c T {
        &choices[self.below(choices.len() as u64) as usize]
    }
}

#[derive(Clone, Debug)]
enum Node {
    Word(&'static str),
    Count { is_written: bool },
    Group(Repeat, Vec<Template>),
}

#[derive(Clone, Copy, Debug)]
enum Repeat {
    Once,
    Optional,
    Run(Run),
}

impl Template {
    /// Parses `text`, whose groups must be closed.
    pub fn parse(text: &'static str) -> Template {
        let (mut nodes, mut rest) = (Vec::new(), text.trim_start());
        while !rest.is_empty() {
            let end = match rest.starts_with(['(', '[', '{']) {
                true => 1 + top_level(rest).next().expect("a template closes its groups"),
                false => rest.find(' ').unwrap_or(rest.len()),
            };
            nodes.push(Node::parse(&rest[..end]));
            rest = rest[end..].trim_start();
        }
        Template(nodes)
    }

    /// Draws the arguments of one command.
    pub fn expand(&self, vocabulary: &mut impl Vocabulary) -> Vec<Vec<u8>> {
        let mut args = Vec::new();
        self.append(vocabulary, &mut 0, &mut args);
        args
    }

    /// The text of part number `index`, unless that is a group or a count.
    pub fn word_at(&self, index: usize) -> Option<&'static str> {
        if let Node::Word(word) = self.0.get(index)? { Some(word) } else { None }
    }

    /// One template for each alternative, if part number `index` is a group in parentheses. At 0, that separates the
    /// commands of `(GET|DEL) $key`.
    pub fn split_at(&self, index: usize) -> Vec<Template> {
        let Some(Node::Group(Repeat::Once, choices)) = self.0.get(index) else { return vec![self.clone()] };
        let with = |choice: &Template| Template([&self.0[..index], &choice.0, &self.0[index + 1..]].concat());
        choices.iter().flat_map(|choice| with(choice).split_at(index)).collect()
    }

    fn append(&self, vocabulary: &mut impl Vocabulary, count: &mut u64, args: &mut Vec<Vec<u8>>) {
        for node in &self.0 {
            match node {
                Node::Word(word) => args.push(fill(word, vocabulary)),
                Node::Count { is_written } => {
                    *count = draw_length(Run::Counted, vocabulary);
                    args.extend(is_written.then(|| vocabulary.count_argument(*count)));
                }
                Node::Group(repeat, choices) => {
                    let repetitions = match *repeat {
                        Repeat::Once => 1,
                        Repeat::Optional => vocabulary.below(2),
                        Repeat::Run(Run::Counted) => *count,
                        Repeat::Run(run @ (Run::Few | Run::Many)) => draw_length(run, vocabulary),
                    };
                    for _ in 0..repetitions {
                        vocabulary.choose(choices).append(vocabulary, count, args);
                    }
                }
            }
        }
    }
}

impl Node {
    fn parse(text: &'static str) -> Node {
        let (repeat, mut start) = match text.as_bytes() {
            b"#" | b"#?" => return Node::Count { is_written: text == "#" },
            [b'(', ..] => (Repeat::Once, 1),
            [b'[', ..] => (Repeat::Optional, 1),
            [b'{', b'*', b' ', ..] => (Repeat::Run(Run::Many), 3),
            [b'{', b'=', b' ', ..] => (Repeat::Run(Run::Counted), 3),
            [b'{', ..] => (Repeat::Run(Run::Few), 1),
            _ => return Node::Word(text),
        };
        let inner = &text[std::mem::take(&mut start)..text.len() - 1];
        let ends = top_level(inner).filter(|at| inner.as_bytes()[*at] == b'|').chain([inner.len()]);
        let choices = ends.map(|end| Template::parse(&inner[std::mem::replace(&mut start, end + 1)..end]));
        Node::Group(repeat, choices.collect())
    }
}

/// The indexes of the bytes after which no bracket is open.
fn top_level(text: &str) -> impl Iterator<Item = usize> {
    let mut depth = 0;
    text.bytes().enumerate().filter_map(move |(at, byte)| {
        depth += i32::from(b"([{".contains(&byte)) - i32::from(b")]}".contains(&byte));
        (depth == 0).then_some(at)
    })
}

fn draw_length(run: Run, vocabulary: &mut impl Vocabulary) -> u64 {
    let max = vocabulary.repetitions_max(run);
    1 + vocabulary.below(max)
}

/// Replaces each `$name` in a word.
fn fill(word: &str, vocabulary: &mut impl Vocabulary) -> Vec<u8> {
    let mut parts = word.split('$');
    let mut arg = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let rest = part.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || letter == '_');
        match &part[..part.len() - rest.len()] {
            "" => arg.push(b'$'),
            name => arg.append(&mut vocabulary.word(name)),
        }
        arg.extend_from_slice(rest.as_bytes());
    }
    arg
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Always makes the last choice, and writes names in upper case.
    struct Last;

    impl Vocabulary for Last {
        fn word(&mut self, name: &str) -> Vec<u8> {
            name.to_uppercase().into_bytes()
        }

        fn below(&mut self, bound: u64) -> u64 {
            bound - 1
        }

        fn repetitions_max(&mut self, run: Run) -> u64 {
            2 + run as u64
        }
    }

    fn expanded(template: &Template) -> String {
        String::from_utf8(template.expand(&mut Last).join(&b' ')).unwrap()
    }

    #[test]
    fn each_part_of_the_notation_expands() {
        for (text, expected) in [
            ("GET $key m:$i-$j$k $ #1", "GET KEY m:I-JK $ #1"),
            ("(a|b [c|d (e|f)]) [g|] f(x[1])", "b d f f(x[1])"),
            ("{a|b} {* c}", "b b c c c"),
            ("# {= a} #? {= b|c}", "4 a a a a c c c c"),
        ] {
            assert_eq!(expanded(&Template::parse(text)), expected);
        }
    }

    #[test]
    fn splitting_separates_nested_alternatives() {
        let templates = Template::parse("((A|B) x|C (y|z)) $k").split_at(0);
        assert_eq!(templates.iter().map(expanded).collect::<Vec<_>>(), ["A x K", "B x K", "C z K"]);
    }
}
