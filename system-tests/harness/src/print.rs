//! Human-readable output on stdout and stderr.
//!
//! The reader of stdout may exit early, as `head` does. Printing then returns an error that [`is_stdout_closed`]
//! recognises, cleanup runs as after any error, and [`exit`] terminates the process with SIGPIPE.

use std::error::Error;
use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;

/// The exit status that a shell reports for a process killed by SIGPIPE.
const SIGPIPE_STATUS: u8 = 128 + signal_hook::consts::SIGPIPE as u8;

/// The reader has closed stdout.
#[derive(Debug)]
struct StdoutClosed;

impl fmt::Display for StdoutClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("standard output is closed")
    }
}

impl Error for StdoutClosed {}

/// Creates the error for a closed stdout.
pub fn stdout_closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, StdoutClosed)
}

/// True for the error from [`stdout_closed`], but not for a broken connection to a server.
pub fn is_stdout_closed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| error.is::<StdoutClosed>())
}

/// Prints a line, or several.
///
/// # Errors
/// Stdout is closed or cannot be written, for example on a full disk.
pub fn line(text: impl fmt::Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => stdout_closed(),
        kind => io::Error::new(kind, format!("cannot write to standard output: {error}")),
    })
}

/// Prints the preamble of a run. A closed stdout aborts the run, unless the run also `writes` a file.
///
/// # Errors
/// As for [`line()`].
pub fn opening(text: impl fmt::Display, writes: bool) -> io::Result<()> {
    match line(text) {
        Err(error) if writes && is_stdout_closed(&error) => Ok(()),
        outcome => outcome,
    }
}

/// Prints a line on stderr, ignoring errors.
pub fn stderr(text: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Reports the error of a failed run, and returns the exit code.
pub fn exit(outcome: io::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_stdout_closed(&error) => {
            // This call terminates the process, and returns only if SIGPIPE is blocked.
            let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGPIPE);
            ExitCode::from(SIGPIPE_STATUS)
        }
        Err(error) => {
            stderr(format_args!("pinion-bench: {error}"));
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_is_not_a_closed_stdout() {
        assert!(is_stdout_closed(&stdout_closed()));
        assert!(!is_stdout_closed(&io::ErrorKind::BrokenPipe.into()));
    }
}
