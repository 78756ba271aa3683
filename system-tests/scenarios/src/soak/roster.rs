//! Discovers the commands that the server supports and selects the request templates to send.
//!
//! A command without a template gets one derived from COMMAND INFO if that is safe, and is skipped otherwise.

use std::collections::{BTreeMap, HashSet};
use std::io;

use client::{Connection, Value};
use harness::query::Query;

use super::conversation::TRANSACTION_ENDS;
use super::forms::{CommandInfo, Form};
use super::ledger::Step;
use super::templates::{CALM, OF_CONVERSATIONS, OWN, RARE, SHARED};

/// The templates to send to this server, each repeated according to its weight.
#[derive(Debug, Default)]
pub struct Roster {
    /// The server's `maxmemory` at the start of the run.
    pub maxmemory: u64,
    /// Whether the server has an SSD tier.
    pub has_tier: bool,
    /// The arity of each command from COMMAND INFO. Subcommands are named `container|sub`.
    pub arities: BTreeMap<String, i64>,
    /// Commands on shared keys.
    pub shared: Vec<&'static Form>,
    /// Server and connection commands that are safe at any time.
    pub calm: Vec<&'static Form>,
    /// Commands that are sent rarely.
    pub rare: Vec<&'static Form>,
    /// Commands on a connection's private keys.
    pub own: Vec<&'static Form>,
    /// Every template and step once. Each run starts with these.
    pub each: Vec<Step>,
    /// The commands that must get a reply during a run.
    pub wanted: Vec<String>,
}

impl Roster {
    /// Queries COMMAND LIST, INFO and DOCS, and checks that they agree.
    pub fn ask(connection: &mut Connection) -> io::Result<Roster> {
        let names = connection.query(&["COMMAND", "LIST"], names_of)?;
        let documented = connection.query(&["COMMAND", "DOCS"], documented_of)?;
        let undocumented: Vec<&String> =
            names.iter().filter(|name| !name.contains('|') && !documented.contains(name)).collect();
        if !undocumented.is_empty() {
            return Err(io::Error::other(format!("COMMAND DOCS lacks {undocumented:?}")));
        }
        let words = ["COMMAND", "INFO"].into_iter().chain(names.iter().map(String::as_str));
        let commands = connection.query(&words.collect::<Vec<_>>(), |value| commands_of(&names, value))?;
        let roster = Roster::of(&commands);
        let maxmemory = connection.setting("maxmemory")?.parse();
        let maxmemory = maxmemory.map_err(|_| io::Error::other("maxmemory is not a number"))?;
        let has_tier = connection.text(&["INFO", "l2"])?.contains("l2_state:on");
        Ok(Roster { maxmemory, has_tier, ..roster })
    }

    fn of(commands: &BTreeMap<String, CommandInfo>) -> Roster {
        let [mut shared, mut calm, mut rare] =
            [SHARED, CALM, RARE].map(|table| table.iter().flat_map(Form::parse).collect::<Vec<_>>());
        let mut own: Vec<_> = OWN.iter().flat_map(|&(weight, text)| Form::parse(&(weight, text, "", ""))).collect();
        shared.extend(Form::common());
        for forms in [&mut shared, &mut calm, &mut rare, &mut own] {
            forms.retain(|form| commands.contains_key(&form.name));
        }
        let all = [&shared, &calm, &rare, &own].into_iter().flatten().map(|form| form.name.as_str());
        let covered: HashSet<&str> = all.chain(OF_CONVERSATIONS.iter().copied()).collect();
        let mut wanted = Vec::new();
        for (name, info) in commands {
            let derived = if covered.contains(name.as_str()) { None } else { Form::derive(name, info) };
            wanted.extend((covered.contains(name.as_str()) || derived.is_some()).then(|| name.clone()));
            shared.extend(derived);
        }
        let each = [&shared[..], &calm, &rare].concat();
        let [shared, calm, mut rare, own] = [shared, calm, rare, own].map(|forms| {
            forms.into_iter().flat_map(|form| std::iter::repeat_n(form, form.weight as usize)).collect::<Vec<_>>()
        });
        rare.extend(each.iter().filter(|form| form.weight == 0));
        let steps = [Step::Reset, Step::Hello, Step::Silence, Step::Select, Step::Kill];
        let transactions = TRANSACTION_ENDS.iter().map(|end| Step::Transaction(end));
        let each = each.into_iter().map(Step::Form).chain(steps).chain(transactions).collect();
        let arities = commands.iter().map(|(name, info)| (name.clone(), info.arity)).collect();
        Roster { arities, shared, calm, rare, own, each, wanted, ..Roster::default() }
    }

    /// Whether the server supports this command.
    pub fn has(&self, name: &str) -> bool {
        self.arities.contains_key(name)
    }
}

fn text_of(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn names_of(value: &Value) -> Option<Vec<String>> {
    let Value::Array(values) = value else { return None };
    let mut names = values.iter().map(text_of).collect::<Option<Vec<String>>>()?;
    names.sort();
    Some(names)
}

/// The keys of a RESP2 map, which are its even elements.
fn documented_of(value: &Value) -> Option<Vec<String>> {
    let Value::Array(values) = value else { return None };
    values.iter().step_by(2).map(text_of).collect()
}

fn commands_of(names: &[String], value: &Value) -> Option<BTreeMap<String, CommandInfo>> {
    use Value::{Array, Integer};
    let Array(entries) = value else { return None };
    let mut commands = BTreeMap::new();
    for entry in entries {
        let Array(fields) = entry else { return None };
        let [name, Integer(arity), Array(flags), Integer(first), Integer(last), Integer(step), ..] = &fields[..] else {
            return None;
        };
        let flags = flags.iter().map(text_of).collect::<Option<_>>()?;
        let info = CommandInfo { arity: *arity, flags, first_key: *first, last_key: *last, key_step: *step };
        commands.insert(text_of(name)?, info);
    }
    names.iter().all(|name| commands.contains_key(name)).then_some(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_without_a_template_gets_a_derived_one_if_it_only_works_on_keys() {
        let command = |name: &str, arity, flag: &str, [first_key, last_key, key_step]: [i64; 3]| {
            (name.to_owned(), CommandInfo { arity, flags: vec![flag.to_owned()], first_key, last_key, key_step })
        };
        let roster = Roster::of(&BTreeMap::from([
            command("keys", 2, "readonly", [0; 3]),
            command("shutdown", -1, "admin", [0; 3]),
            command("newpairs", -5, "write", [1, -1, 2]),
            command("new|sub", 4, "readonly", [2, 2, 1]),
            command("newblocking", 3, "blocking", [1, 1, 1]),
            command("newkeyless", 1, "fast", [0; 3]),
        ]));
        let text = |form: &Form| (0..).map_while(|at| form.template.word_at(at)).collect::<Vec<_>>().join(" ");
        let texts: Vec<_> = roster.shared.iter().map(|form| text(form)).collect();
        assert_eq!(texts, ["NEWPAIRS $str 1 $str 1", "NEW SUB $str 1"]);
        assert_eq!(roster.wanted, ["keys", "newpairs", "new|sub"]);
        assert_eq!(roster.rare[0].name, "keys");
    }
}
