//! Commands, and steps: the ways in which commands reach a server.

use std::fmt;

use crate::wire;

/// Longer arguments are abbreviated in reports.
const ARGUMENT_BYTES_SHOWN: usize = 400;

/// A command with its arguments. It has at least a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    pub args: Vec<Vec<u8>>,
}

/// The unit that a seed sends, and that shrinking removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Direct(Command),
    /// The command is the ARGV of a script, which returns its reply.
    Script(&'static str, Command),
    /// Between MULTI and EXEC.
    Transaction(Vec<Command>),
}

impl Command {
    /// The command with these arguments.
    pub fn of<A: AsRef<[u8]>>(args: impl IntoIterator<Item = A>) -> Command {
        Command { args: args.into_iter().map(|arg| arg.as_ref().to_vec()).collect() }
    }

    /// The name in upper case, with the subcommand if the command is a container.
    pub fn name(&self) -> String {
        let word = |index| String::from_utf8_lossy(self.arg(index)).to_ascii_uppercase();
        match word(0) {
            name if matches!(name.as_str(), "OBJECT" | "XGROUP" | "XINFO") => format!("{name} {}", word(1)),
            name => name,
        }
    }

    /// The argument at `index`; empty if there is none.
    pub fn arg(&self, index: usize) -> &[u8] {
        self.args.get(index).map_or(&[], Vec::as_slice)
    }

    /// The argument at `index` as an integer.
    pub fn number(&self, index: usize) -> Option<i64> {
        wire::number(self.arg(index))
    }

    /// Whether the command is one of `names`, which are separated by spaces.
    pub fn is_one_of(&self, names: &str) -> bool {
        names.split(' ').any(|name| self.arg(0).eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Whether the command waits for its timeout if there is no data.
    pub fn may_block(&self) -> bool {
        self.has("0.001") || self.has("BLOCK")
    }

    /// Whether an argument is `word`, in any case.
    pub fn has(&self, word: &str) -> bool {
        self.args.iter().any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }
}

impl Step {
    /// The commands under test.
    pub fn commands(&self) -> &[Command] {
        match self {
            Step::Direct(command) | Step::Script(_, command) => std::slice::from_ref(command),
            Step::Transaction(commands) => commands,
        }
    }

    /// Appends the requests that a client sends for this step.
    pub fn write_requests(&self, requests: &mut Vec<Command>) {
        match self {
            Step::Direct(command) => requests.push(command.clone()),
            Step::Script(source, command) => {
                let mut eval = Command::of(["EVAL", source, "0"]);
                eval.args.extend_from_slice(&command.args);
                requests.push(eval);
            }
            Step::Transaction(commands) => {
                requests.push(Command::of(["MULTI"]));
                requests.extend_from_slice(commands);
                requests.push(Command::of(["EXEC"]));
            }
        }
    }
}

/// Prints the command as `valkey-cli` reads it.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.args.iter().map(|arg| quoted(arg)).collect();
        f.write_str(&words.join(" "))
    }
}

/// A string as one word: in quotes and with escapes if it needs them.
pub fn quoted(bytes: &[u8]) -> String {
    let text = bytes[..bytes.len().min(ARGUMENT_BYTES_SHOWN)].escape_ascii().to_string().replace("\\'", "'");
    if bytes.len() > ARGUMENT_BYTES_SHOWN {
        format!("\"{text:.20}...\"({} bytes)", bytes.len())
    } else if text.is_empty() || text.contains([' ', '\\', '\'']) {
        format!("\"{text}\"")
    } else {
        text
    }
}
