//! The terminal of `top`: its alternate screen, single keys, and signals.
//!
//! Invariant: the terminal is restored on every exit that a process can notice, including panics and signals.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{panic, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP};

use super::frame::Size;
use crate::output::{Output, styled};

/// Switches to the alternate screen, hides the cursor, and stops long lines from wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// What has happened during a wait.
pub enum Event {
    Nothing,
    Redraw,
    Quit,
}

/// Restores the terminal when it is dropped.
pub struct Terminal {
    /// The modes from before; `None` if standard input is no terminal.
    original: Option<Termios>,
    must_quit: Arc<AtomicBool>,
    must_suspend: Arc<AtomicBool>,
}

impl Terminal {
    pub fn enter() -> io::Result<Terminal> {
        let (must_quit, must_suspend) = (Arc::default(), Arc::default());
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&must_quit))?;
        }
        signal_hook::flag::register(SIGTSTP, Arc::clone(&must_suspend))?;
        let terminal = Terminal { original: tcgetattr(io::stdin()).ok(), must_quit, must_suspend };
        // A release build aborts on a panic, without dropping anything.
        let (original, report) = (terminal.original.clone(), panic::take_hook());
        panic::set_hook(Box::new(move |panic| {
            restore(original.as_ref());
            report(panic);
        }));
        terminal.take_over().map(|()| terminal)
    }

    pub fn size(&self) -> Size {
        let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        size.map_or(Size { columns: 80, rows: 24 }, |it| Size { columns: it.ws_col.into(), rows: it.ws_row.into() })
    }

    /// Replaces the screen with lines that fit on it.
    pub fn draw(&self, lines: &[String], output: &mut Output) {
        let rows = (0..self.size().rows).map(|row| {
            let line = styled(lines.get(row).map_or("", String::as_str), &io::stdout());
            format!("\x1b[{};1H\x1b[K{}", row + 1, line.trim_end())
        });
        output.write(&rows.collect::<String>());
    }

    /// Waits for a key or a signal.
    pub fn wait(&mut self, timeout: Duration) -> Event {
        let is_quit_pressed = self.is_quit_pressed(timeout);
        if is_quit_pressed || self.must_quit.load(Ordering::Relaxed) {
            return Event::Quit;
        }
        if !self.must_suspend.swap(false, Ordering::Relaxed) {
            return Event::Nothing;
        }
        restore(self.original.as_ref());
        let resumed = signal_hook::low_level::emulate_default_handler(SIGTSTP).and_then(|()| self.take_over());
        if resumed.is_ok() { Event::Redraw } else { Event::Quit }
    }

    fn is_quit_pressed(&self, timeout: Duration) -> bool {
        if self.original.is_none() {
            thread::sleep(timeout);
            return false;
        }
        let (stdin, mut keys) = (io::stdin(), [0; 64]);
        let timeout = Timespec::try_from(timeout).expect("the timeout is short");
        if !matches!(poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)), Ok(1..)) {
            return false;
        }
        match rustix::io::read(&stdin, &mut keys) {
            Ok(count @ 1..) => keys[..count].iter().any(|key| key.eq_ignore_ascii_case(&b'q')),
            // The terminal has gone.
            Ok(0) | Err(_) => true,
        }
    }

    fn take_over(&self) -> io::Result<()> {
        if let Some(mut modes) = self.original.clone() {
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            modes.special_codes[SpecialCodeIndex::VMIN] = 1;
            modes.special_codes[SpecialCodeIndex::VTIME] = 0;
            tcsetattr(io::stdin(), OptionalActions::Now, &modes)?;
        }
        io::stdout().write_all(ENTER.as_bytes())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        restore(self.original.as_ref());
    }
}

fn restore(original: Option<&Termios>) {
    let _ = io::stdout().write_all(LEAVE.as_bytes()).and_then(|()| io::stdout().flush());
    if let Some(modes) = original {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, modes);
    }
}
