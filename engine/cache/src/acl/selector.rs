//! A selector: one set of commands, keys, channels and databases. A request must fit a single selector.

use std::collections::{BTreeMap, BTreeSet};

use interface::spec::{COMMANDS_MAX, Command, absent};

use crate::acl::pattern::Pattern;

/// Bits for how a key is accessed. A request with neither, such as EXISTS, needs any pattern that matches.
pub(super) const READ: u8 = 1;
pub(super) const WRITE: u8 = 2;
pub(super) const READ_WRITE: u8 = READ | WRITE;

pub(super) const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
                              have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                                  does not have any effect. Try 'resetchannels' to start with an empty list of \
                                  channels";

/// The permissions of a user, or of one of its parenthesized selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub(super) has_all_keys: bool,
    /// Each pattern with the access that it grants; empty with `has_all_keys`.
    pub(super) keys: Vec<(u8, Pattern)>,
    pub(super) has_all_channels: bool,
    pub(super) channels: Vec<Pattern>,
    /// `None` allows all. As in Valkey, it may have numbers beyond the last database.
    pub(super) databases: Option<BTreeSet<usize>>,
    /// One bit per command and subcommand.
    commands: [u64; COMMANDS_MAX.div_ceil(64)],
    /// Commands that are allowed with a certain first argument, as by `+select|0`.
    first_args: Vec<(Command, String)>,
    /// The rules that produce `commands` and `first_args`, starting with `+@all` or `-@all`.
    command_rules: Vec<String>,
}

impl Selector {
    /// A selector without commands and keys.
    pub(super) fn new(has_all_channels: bool) -> Selector {
        Selector {
            has_all_keys: false,
            keys: Vec::new(),
            has_all_channels,
            channels: Vec::new(),
            databases: None,
            commands: [0; COMMANDS_MAX.div_ceil(64)],
            first_args: Vec::new(),
            command_rules: vec!["-@all".to_owned()],
        }
    }

    /// Applies one rule. The error is Redis's text.
    pub(super) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        if !is_word(rule) {
            return Err(SYNTAX);
        }
        let lower = rule.to_ascii_lowercase();
        match lower.as_str() {
            "allkeys" | "~*" => (self.has_all_keys, self.keys) = (true, Vec::new()),
            "resetkeys" => (self.has_all_keys, self.keys) = (false, Vec::new()),
            "allchannels" | "&*" => (self.has_all_channels, self.channels) = (true, Vec::new()),
            "resetchannels" => (self.has_all_channels, self.channels) = (false, Vec::new()),
            "alldbs" => self.databases = None,
            "resetdbs" => self.databases = Some(BTreeSet::new()),
            "allcommands" | "+@all" => self.reset_commands(true),
            "nocommands" | "-@all" => self.reset_commands(false),
            _ if rule.starts_with(['~', '%']) => self.add_key_pattern(rule)?,
            _ if lower.starts_with("db=") => self.databases = Some(parse_databases(&lower[3..])?),
            _ if rule.starts_with('&') => self.add_channel_pattern(&rule[1..])?,
            _ if rule.starts_with(['+', '-']) => self.apply_command_rule(lower)?,
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    /// Merges the patterns that `apply` has added twice. Searching for each as it is added would take quadratic time.
    pub(super) fn merge_patterns(&mut self) {
        let mut granted = BTreeMap::<&str, u8>::new();
        self.keys.iter().for_each(|(access, pattern)| *granted.entry(pattern.text()).or_default() |= access);
        if granted.len() < self.keys.len() {
            let first = |(_, pattern): &(u8, Pattern)| Some((granted.remove(pattern.text())?, pattern.clone()));
            self.keys = self.keys.iter().filter_map(first).collect();
        }
        let mut seen = BTreeSet::new();
        self.channels = self.channels.iter().filter(|pattern| seen.insert(pattern.text())).cloned().collect();
    }

    /// True if it allows `command` with any arguments.
    #[inline]
    pub(super) fn has_command(&self, command: Command) -> bool {
        self.commands[command.index() / 64] >> (command.index() % 64) & 1 != 0
    }

    /// True if it allows `command` with this first argument.
    pub(super) fn has_first_arg(&self, command: Command, arg: &[u8]) -> bool {
        self.first_args.iter().any(|(known, first)| *known == command && first.as_bytes().eq_ignore_ascii_case(arg))
    }

    /// True if one of its patterns grants `access` to `key`. Ignores `has_all_keys`.
    #[inline]
    pub(super) fn has_key(&self, key: &[u8], access: u8) -> bool {
        self.keys.iter().any(|(granted, pattern)| granted & access == access && pattern.matches(key))
    }

    /// True if one of its patterns grants `access` to every key that starts with `prefix`. Ignores `has_all_keys`.
    pub(super) fn has_prefix(&self, prefix: &[u8], access: u8) -> bool {
        self.keys.iter().any(|(granted, pattern)| granted & access == access && pattern.covers(prefix))
    }

    /// True if it allows every request.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.has_all_keys
            && self.has_all_channels
            && self.databases.is_none()
            && Command::all().iter().all(|command| self.has_command(*command))
    }

    /// Its command rules, as ACL GETUSER shows them.
    pub fn commands_text(&self) -> String {
        self.command_rules.join(" ")
    }

    /// Its key patterns, as ACL GETUSER shows them.
    pub fn keys_text(&self) -> String {
        let rule = |(access, pattern): &(u8, Pattern)| match *access {
            READ => format!("%R~{}", pattern.text()),
            WRITE => format!("%W~{}", pattern.text()),
            _ => format!("~{}", pattern.text()),
        };
        if self.has_all_keys { "~*".to_owned() } else { self.keys.iter().map(rule).collect::<Vec<_>>().join(" ") }
    }

    /// Its channel patterns, as ACL GETUSER shows them.
    pub fn channels_text(&self) -> String {
        let rules = self.channels.iter().map(|pattern| format!("&{}", pattern.text()));
        if self.has_all_channels { "&*".to_owned() } else { rules.collect::<Vec<_>>().join(" ") }
    }

    /// Its databases, as ACL GETUSER shows them; `None` if it allows all.
    pub fn databases_text(&self) -> Option<String> {
        let numbers: Vec<_> = self.databases.as_ref()?.iter().map(usize::to_string).collect();
        Some(if numbers.is_empty() { String::new() } else { format!("db={}", numbers.join(",")) })
    }

    /// The rules that rebuild it. `alldbs` is implied, because Redis and older nodes of a cluster cannot parse it.
    pub(super) fn text(&self) -> String {
        let reset = if self.has_all_channels { "" } else { "resetchannels" };
        let databases = self.databases_text().map(|text| if text.is_empty() { "resetdbs".to_owned() } else { text });
        let parts = [
            self.keys_text(),
            reset.to_owned(),
            self.channels_text(),
            databases.unwrap_or_default(),
            self.commands_text(),
        ];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }

    fn add_key_pattern(&mut self, rule: &str) -> Result<(), &'static str> {
        if self.has_all_keys {
            return Err(AFTER_ALL_KEYS);
        }
        let (letters, text) = rule.split_once('~').ok_or(SYNTAX)?;
        let mut access = if letters.is_empty() { READ_WRITE } else { 0 };
        for letter in letters.bytes().skip(1) {
            access |= match letter.to_ascii_uppercase() {
                b'R' => READ,
                b'W' => WRITE,
                _ => return Err(SYNTAX),
            };
        }
        if access == 0 {
            return Err(SYNTAX);
        }
        match (text == "*").then(|| self.keys.iter_mut().find(|(_, pattern)| pattern.text() == text)).flatten() {
            Some((granted, _)) => *granted |= access,
            None => self.keys.push((access, Pattern::new(text))),
        }
        if text == "*" && self.keys.iter().any(|(granted, pattern)| *granted == READ_WRITE && pattern.text() == "*") {
            (self.has_all_keys, self.keys) = (true, Vec::new());
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, text: &str) -> Result<(), &'static str> {
        if self.has_all_channels {
            return Err(AFTER_ALL_CHANNELS);
        }
        self.channels.push(Pattern::new(text));
        Ok(())
    }

    fn reset_commands(&mut self, is_allowed: bool) {
        self.commands.fill(if is_allowed { u64::MAX } else { 0 });
        self.first_args.clear();
        self.command_rules = vec![if is_allowed { "+@all" } else { "-@all" }.to_owned()];
    }

    /// Applies a lower-case rule that starts with `+` or `-`.
    fn apply_command_rule(&mut self, rule: String) -> Result<(), &'static str> {
        let (is_allowed, name) = (rule.starts_with('+'), &rule[1..]);
        if let Some((bit, _)) = interface::categories().find(|(_, known)| *known == name) {
            let members = Command::all().iter().filter(|command| command.spec().all_categories() & bit != 0);
            members.for_each(|command| self.set_command(*command, is_allowed));
        } else if let Some(command) = Command::by_full_name(name.as_bytes()) {
            command.subcommands().chain([command]).for_each(|command| self.set_command(command, is_allowed));
        } else if !absent::is_command(name) && !absent::is_category(name) {
            self.add_first_arg(name, is_allowed)?;
        }
        // The rule overrides the earlier ones for the same name, and for its subcommands.
        let is_overridden = |old: &str| old.strip_prefix(name).is_some_and(|it| it.is_empty() || it.starts_with('|'));
        self.command_rules.retain(|old| !is_overridden(&old[1..]));
        self.command_rules.push(rule);
        Ok(())
    }

    fn add_first_arg(&mut self, name: &str, is_allowed: bool) -> Result<(), &'static str> {
        let (name, arg) = name.rsplit_once('|').filter(|_| is_allowed).ok_or(UNKNOWN)?;
        let command = Command::by_full_name(name.as_bytes()).ok_or(UNKNOWN)?;
        if command.spec().container().is_some() {
            return Err("Allowing first-arg of a subcommand is not supported");
        }
        if arg.is_empty() {
            return Err(SYNTAX);
        }
        if command.shape().is_container {
            return Err(UNKNOWN);
        }
        self.first_args.retain(|(known, first)| (*known, first.as_str()) != (command, arg));
        self.first_args.push((command, arg.to_owned()));
        Ok(())
    }

    fn set_command(&mut self, command: Command, is_allowed: bool) {
        let (word, bit) = (&mut self.commands[command.index() / 64], 1 << (command.index() % 64));
        *word = if is_allowed { *word | bit } else { *word & !bit };
        self.first_args.retain(|(known, _)| *known != command);
    }
}

fn parse_databases(list: &str) -> Result<BTreeSet<usize>, &'static str> {
    let parse = |text: &str| {
        let number = i32::try_from(text.parse::<i64>().map_err(|_| SYNTAX)?).ok();
        number.and_then(|number| usize::try_from(number).ok()).ok_or("The provided database ID is out of range")
    };
    list.split(',').map(parse).collect()
}

/// True if `text` stays one word on one line of an ACL file.
pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|letter: char| letter.is_whitespace() || letter.is_control())
}
