//! `rename-command`: the names under which clients and scripts can call commands.
//!
//! Invariants
//! - A request gets its command's original name where it enters. So other cores, nodes, replicas, the AOF and all logs
//!   see only original names.
//! - A new name is never the original name of another command, so the server's own links can use both.
//! - No message contains a new name, which may be a secret.

use std::borrow::Cow;
use std::fmt;

use protocol::Arg;

use super::kind::{Form, InvalidValue, Kind};
use crate::spec::{Command, absent};

/// Is put before a name that may not be used, which makes the request an unknown command.
pub const HIDDEN_MARK: &[u8] = b"\0hidden";

/// The renamed and disabled commands. `Debug` output hides them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Renames(Vec<Rename>);

#[derive(Clone, PartialEq, Eq)]
struct Rename {
    original: String,
    /// `None` if only Redis or Valkey has it.
    command: Option<Command>,
    /// `None` if it is disabled.
    name: Option<String>,
}

impl Rename {
    fn is_named(&self, name: &[u8]) -> bool {
        self.name.as_ref().is_some_and(|own| own.as_bytes().eq_ignore_ascii_case(name))
    }
}

impl Renames {
    /// True if every command has its original name.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a command, or the container of a subcommand, is renamed or disabled.
    pub fn hides(&self, command: Command) -> bool {
        self.of(command).is_some()
    }

    /// The commands and subcommands that are not disabled.
    pub fn enabled(&self) -> impl Iterator<Item = Command> {
        Command::all().iter().copied().filter(|command| self.of(*command).is_none_or(|rename| rename.name.is_some()))
    }

    /// Like `Command::by_full_name`, for the names that clients use.
    pub fn find(&self, name: &[u8]) -> Option<Command> {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        let command = Command::find(self.restored(&[Arg::new(parts.next()?)])[0].bytes())?;
        parts.next().map_or(Some(command), |sub| command.subcommand(sub))
    }

    /// Gives the request in `args[from..]` its original name. One that already has that name, although its command is
    /// renamed or disabled, becomes an unknown command unless `is_trusted` is set.
    pub fn restore(&self, args: &mut Vec<Arg<'_>>, from: usize, is_trusted: bool) {
        let name = args[from].bytes();
        if let Some(command) = self.0.iter().find(|rename| rename.is_named(name)).and_then(|rename| rename.command) {
            args[from] = Arg::new(command.name().as_bytes());
        } else if !is_trusted
            && let found @ Some(_) = Command::find(name)
            && self.0.iter().any(|rename| rename.command == found)
        {
            args.insert(from, Arg::new(HIDDEN_MARK));
        }
    }

    /// Like `restore`, for a request of a client or script that cannot be changed in place.
    #[inline]
    pub fn restored<'r, 'a>(&self, args: &'r [Arg<'a>]) -> Cow<'r, [Arg<'a>]> {
        let mut args = Cow::Borrowed(args);
        if !self.is_empty() {
            self.restore(args.to_mut(), 0, false);
        }
        args
    }

    fn of(&self, command: Command) -> Option<&Rename> {
        let original = command.spec().container().unwrap_or(command.name());
        self.0.iter().find(|rename| rename.original.eq_ignore_ascii_case(original))
    }

    /// Adds one line. As in Redis, `old` may be the new name from an earlier line.
    fn add(&mut self, old: &str, new: Option<&str>) -> Result<(), InvalidValue> {
        let earlier = self.0.iter().position(|rename| rename.is_named(old.as_bytes()));
        let original = earlier.map_or_else(|| old.to_ascii_uppercase(), |at| self.0.remove(at).original);
        let command = Command::find(original.as_bytes());
        if command.is_none() && (original.contains('|') || !absent::is_command(&original.to_ascii_lowercase())) {
            return Err(InvalidValue::new("No such command in rename-command", "check the spelling of the first name"));
        }
        let rename = Rename { original, command, name: new.map(str::to_owned) };
        // After CONFIG REWRITE, the file repeats the flags.
        if self.0.contains(&rename) || rename.is_named(rename.original.as_bytes()) {
            return Ok(());
        }
        if self.0.iter().any(|other| other.original == rename.original) {
            return Err(InvalidValue::new(format!("{} is renamed twice", rename.original), "keep only one"));
        }
        let is_taken = |name: &str| {
            Command::find(name.as_bytes()).is_some()
                || absent::is_command(&name.to_ascii_lowercase())
                || self.0.iter().any(|other| other.is_named(name.as_bytes()))
        };
        if new.is_some_and(is_taken) {
            let hint = format!("give {} a name that no command has or had", rename.original);
            return Err(InvalidValue::new("Target command name already exists", hint));
        }
        self.0.push(rename);
        Ok(())
    }
}

impl fmt::Debug for Renames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} renamed commands", self.0.len())
    }
}

/// Lines with a command and its new name, which is `""` to disable it.
pub struct RenameList;

impl Kind for RenameList {
    type Value = Renames;

    fn parse(&self, text: &str) -> Result<Renames, InvalidValue> {
        self.change(&Renames::default(), text)
    }

    /// Flags add to the lines of the config file. Replacing them would bring back a disabled command.
    fn change(&self, now: &Renames, text: &str) -> Result<Renames, InvalidValue> {
        let mut renames = now.clone();
        for line in text.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                [old, "\"\"" | "''"] => renames.add(old, None)?,
                [old, new] => renames.add(old, Some(new))?,
                _ => {
                    let hint = "give a command and a new name without spaces, or \"\" to disable it";
                    return Err(InvalidValue::new("wrong number of arguments", hint));
                }
            }
        }
        Ok(renames)
    }

    fn show(&self, value: &Renames) -> String {
        let line = |rename: &Rename| format!("{} {}", rename.original, rename.name.as_deref().unwrap_or("\"\""));
        value.0.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn placeholder(&self) -> &'static str {
        "NAMES"
    }

    fn form(&self) -> Form {
        Form::Lines
    }

    fn example(&self) -> String {
        "CONFIG new-name".into()
    }
}
