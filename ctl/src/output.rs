//! Writes text or JSON, shows progress, and asks questions.
//!
//! Invariant: a failed write never stops the program, so an operation runs to its end when its reader has gone.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::style::{clip, plain};

/// The time between lines of progress where they cannot overwrite each other.
const LOGGED_PROGRESS_EVERY: Duration = Duration::from_secs(2);
const ERASE_LINE: &str = "\r\x1b[K";

/// Standard output and standard error.
pub struct Output {
    pub is_json: bool,
    /// Nobody reads standard output any more.
    pub is_closed: bool,
    /// Fields that the JSON of a failure has beside the error.
    pub context: Value,
    /// The progress that was shown last, and when.
    progress: Option<(String, Instant)>,
}

impl Output {
    pub fn new(is_json: bool) -> Output {
        Output { is_json, is_closed: false, context: json!({}), progress: None }
    }

    /// Prints the result of a command in the form that was asked for.
    pub fn result(&mut self, document: &Value, lines: &[String]) {
        match self.is_json {
            true => self.write(&format!("{document}\n")),
            false => lines.iter().for_each(|line| self.say(line)),
        }
    }

    /// Prints a line for people. With `--json` it goes to standard error, if that is a terminal.
    pub fn say(&mut self, line: &str) {
        self.end_progress();
        if !self.is_json {
            self.write(&styled(line, &io::stdout()));
        } else if io::stderr().is_terminal() {
            to_stderr(&styled(line, &io::stderr()));
        }
    }

    /// Shows what the program is waiting for, until the next line replaces it.
    pub fn progress(&mut self, line: &str) {
        if is_capable(&io::stderr()) {
            let columns = rustix::termios::tcgetwinsize(io::stderr()).map_or(0, |size| usize::from(size.ws_col));
            let line = clip(line, if columns == 0 { 79 } else { columns - 1 });
            to_stderr(&format!("{ERASE_LINE}{}", styled(&line, &io::stderr()).trim_end()));
        } else {
            // A log gets no line for a short wait.
            let (last, at) = self.progress.get_or_insert_with(|| (String::new(), Instant::now()));
            if last == line || at.elapsed() < LOGGED_PROGRESS_EVERY {
                return;
            }
            self.say(line);
        }
        self.progress = Some((line.to_owned(), Instant::now()));
    }

    /// Asks on the terminal, and returns the answer in lower case. `None` without a terminal.
    pub fn ask(&mut self, question: &str) -> Option<String> {
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return None;
        }
        self.end_progress();
        to_stderr(question);
        let mut answer = String::new();
        if !io::stdin().read_line(&mut answer).is_ok_and(|_| answer.ends_with('\n')) {
            to_stderr("\n");
            answer.clear();
        }
        Some(answer.trim().to_lowercase())
    }

    pub fn failure(&mut self, failure: &Failure) {
        self.end_progress();
        if self.is_json {
            self.context["error"] = json!(failure);
            self.write(&format!("{}\n", self.context));
        } else {
            to_stderr(&format!("pinion-ctl: {}\n", failure.message));
        }
    }

    /// Writes to standard output as it is.
    pub fn write(&mut self, text: &str) {
        let mut stdout = io::stdout().lock();
        self.is_closed |= stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()).is_err();
    }

    fn end_progress(&mut self) {
        if self.progress.take().is_some() && is_capable(&io::stderr()) {
            to_stderr(ERASE_LINE);
        }
    }
}

/// True for a terminal that understands ANSI sequences.
pub fn is_capable(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// A line with its end, and with its colours if `stream` should get them.
pub fn styled(line: &str, stream: &impl IsTerminal) -> String {
    let has_colour = is_capable(stream) && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    if has_colour { format!("{line}\n") } else { plain(line) + "\n" }
}

fn to_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}
