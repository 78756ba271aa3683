//! Turns rows of `templates.rs` into forms: one for each command that a row names.
//!
//! Forms are leaked, so that requests can refer to them. That happens once per run.

use harness::template::Template;

use super::templates::{ANY, COMMON, CONTAINERS, Row};
use crate::diff::templates::FAMILIES;

/// One way to call a command.
#[derive(Debug)]
pub struct Form {
    /// The command name as in COMMAND LIST.
    pub name: String,
    /// The frequency relative to the other forms of its table; 0 means rarely.
    pub weight: u64,
    /// The request.
    pub template: Template,
    /// The allowed reply types, separated by spaces.
    pub replies: &'static str,
    /// The allowed error codes, separated by spaces.
    pub codes: &'static str,
}

/// The part of a command's entry in COMMAND INFO that the soak uses.
#[derive(Debug, Default)]
pub struct CommandInfo {
    /// The number of arguments including the name, or minus the minimum.
    pub arity: i64,
    /// The command flags, such as `write`.
    pub flags: Vec<String>,
    /// The position of the first key, or 0.
    pub first_key: i64,
    /// The position of the last key, counted from the end if negative.
    pub last_key: i64,
    /// The distance between keys.
    pub key_step: i64,
}

impl Form {
    /// The forms of a row, each with the row's weight.
    pub fn parse(&(weight, text, replies, codes): &Row) -> Vec<&'static Form> {
        let forms = commands(text).into_iter().map(|(name, template)| Form { name, weight, template, replies, codes });
        forms.map(Form::leak).collect()
    }

    /// True if the request may block.
    pub fn may_block(&self) -> bool {
        self.codes.contains("UNBLOCKED")
    }

    /// The forms that the differential test has for the commands in `COMMON`. A row's commands share its weight.
    pub fn common() -> Vec<&'static Form> {
        let mut forms = Vec::new();
        for (weight, text) in FAMILIES.iter().flat_map(|family| family.templates) {
            let commands = commands(text);
            let weight = weight.div_ceil(commands.len() as u64);
            for (name, template) in commands {
                let row = COMMON.iter().find(|(names, _, _)| names.split(' ').any(|known| known == name));
                forms.extend(row.map(|(_, replies, codes)| Form { name, weight, template, replies, codes }.leak()));
            }
        }
        forms
    }

    /// Derives a form for a command that no table covers: its minimum number of arguments, with `$str` keys and `1`
    /// for the rest. It accepts any reply or `-ERR`.
    ///
    /// Returns `None` unless the command only works on keys, since any other could block or change the connection's
    /// state.
    pub fn derive(name: &str, info: &CommandInfo) -> Option<&'static Form> {
        const UNSAFE_FLAGS: [&str; 4] = ["admin", "blocking", "pubsub", "no_multi"];
        if info.first_key <= 0 || info.flags.iter().any(|flag| UNSAFE_FLAGS.contains(&flag.as_str())) {
            return None;
        }
        let (count, first_key) = (info.arity.abs(), info.first_key);
        let last_key = if info.last_key < 0 { count + info.last_key } else { info.last_key };
        let is_key = |at| (first_key..=last_key).contains(&at) && (at - first_key) % info.key_step.max(1) == 0;
        let mut text = name.to_uppercase().replace('|', " ");
        text.extend((name.split('|').count() as i64..count).map(|at| if is_key(at) { " $str" } else { " 1" }));
        let template = Template::parse(text.leak());
        Some(Form { name: name.to_owned(), weight: 1, template, replies: ANY, codes: "ERR" }.leak())
    }

    fn leak(self) -> &'static Form {
        Box::leak(Box::new(self))
    }
}

/// Separates the commands and subcommands of a template, and names them as COMMAND LIST does.
fn commands(text: &'static str) -> Vec<(String, Template)> {
    let mut found = Vec::new();
    for template in Template::parse(text).split_at(0) {
        let is_container = CONTAINERS.split(' ').any(|name| template.word_at(0) == Some(name));
        let last = usize::from(is_container);
        for template in template.split_at(last) {
            let words: Vec<&str> = (0..=last).map_while(|index| template.word_at(index)).collect();
            found.push((words.join("|").to_lowercase(), template));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::draw::Draw;
    use crate::soak::templates::{CALM, NEVER, OF_CONVERSATIONS, OWN, RARE, SHARED};

    fn all_forms() -> Vec<&'static Form> {
        let own = OWN.iter().map(|&(weight, text)| (weight, text, "", ""));
        let rows = [SHARED, CALM, RARE].concat().into_iter().chain(own);
        rows.flat_map(|row| Form::parse(&row)).chain(Form::common()).collect()
    }

    #[test]
    fn every_template_expands_to_its_command() {
        let mut draw = Draw::new(1, 1);
        for form in all_forms().repeat(20) {
            for (word, spoken) in form.template.expand(&mut draw).iter().zip(form.name.split('|')) {
                assert!(word.eq_ignore_ascii_case(spoken.as_bytes()), "{form:?}");
            }
        }
    }

    #[test]
    fn every_common_command_has_a_template_in_the_differential_test() {
        let forms = Form::common();
        for name in COMMON.iter().flat_map(|(names, _, _)| names.split(' ')) {
            assert!(forms.iter().any(|form| form.name == name), "{name}");
        }
    }

    #[test]
    fn excluded_commands_have_no_template() {
        let mut names = all_forms().into_iter().map(|form| form.name.as_str()).chain(OF_CONVERSATIONS.iter().copied());
        assert!(names.all(|name| !NEVER.contains(&name)));
    }
}
