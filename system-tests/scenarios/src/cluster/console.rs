//! Terminal interaction: key presses, and a status line that is redrawn in place.

use std::io::{self, IsTerminal, Write};
use std::sync::Mutex;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// The original terminal settings, for the panic hook: a panic does not run `Drop`.
static BEFORE: Mutex<Option<Termios>> = Mutex::new(None);

/// The terminal. Its settings are restored on drop.
pub struct Console {
    has_keys: bool,
    has_line: bool,
}

impl Console {
    /// Opens the terminal, if there is one. Key presses are read only with `wants_keys`.
    pub fn open(wants_keys: bool) -> io::Result<Console> {
        let console = Console { has_keys: wants_keys, has_line: io::stderr().is_terminal() };
        if wants_keys {
            let before = tcgetattr(io::stdin())?;
            let mut modes = before.clone();
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            *BEFORE.lock().expect("the lock is not poisoned") = Some(before);
            let report_violation = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                restore();
                report_violation(panic);
            }));
            tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
        }
        Ok(console)
    }

    /// True if key presses are read.
    pub fn has_keys(&self) -> bool {
        self.has_keys
    }

    /// The next key that was pressed.
    pub fn key(&self) -> Option<u8> {
        let (stdin, mut key) = (io::stdin(), [0]);
        let is_pressed = || poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
        (self.has_keys && is_pressed() && rustix::io::read(&stdin, &mut key) == Ok(1)).then_some(key[0])
    }

    /// Redraws the status line.
    pub fn draw(&self, line: &str) {
        if self.has_line {
            let _ = write!(io::stderr(), "\r{line}\x1b[K");
        }
    }

    /// Clears the status line, so that normal output can be printed.
    pub fn clear(&self) {
        self.draw("");
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.clear();
        restore();
    }
}

fn restore() {
    if let Some(before) = BEFORE.lock().ok().and_then(|mut before| before.take()) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &before);
    }
}
