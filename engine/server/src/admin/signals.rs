//! Handles the signals that the server receives.
//!
//! | signal | effect |
//! |---|---|
//! | TERM, INT, QUIT | sends pending replies and shuts down; during a shutdown, INT exits immediately |
//! | HUP | reopens the log and rereads the origins and all secrets; a closing terminal also sends it |
//! | USR1, USR2 | ignored, with a log line |
//! | XFSZ | ignored, so a log that reaches `ulimit -f` fails as on a full disk |
//!
//! Rust's runtime ignores SIGPIPE from the start. A handler only sets a flag, and writes to a socket that wakes the
//! admin thread.
//!
//! Absent on purpose: SIGTSTP and SIGCONT, which a shell uses to suspend and resume a job.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXFSZ};
use signal_hook::flag;

/// The signals that were received and not yet handled.
// A signal handler may touch only atomics.
#[derive(Debug, Default)]
pub struct Signals {
    ended_by: Arc<AtomicUsize>,
    reload_requested: Arc<AtomicBool>,
    unused: Arc<AtomicUsize>,
}

impl Signals {
    /// Installs the handlers for signals that must not terminate the process.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn install() -> Result<Signals, String> {
        let signals = Signals::default();
        let register = || -> io::Result<()> {
            flag::register(SIGHUP, Arc::clone(&signals.reload_requested))?;
            for signal in [SIGUSR1, SIGUSR2] {
                flag::register_usize(signal, Arc::clone(&signals.unused), signal as usize)?;
            }
            flag::register(SIGXFSZ, Arc::default())?;
            Ok(())
        };
        register().map_err(failure)?;
        Ok(signals)
    }

    /// Makes the termination signals set `stop`, for a graceful shutdown.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn stop_with(&self, stop: &Arc<AtomicBool>) -> Result<(), String> {
        // Only a second Ctrl-C gives up the last snapshot. SIGTERM often arrives twice: from a wrapper script, and
        // through the process group.
        flag::register_conditional_shutdown(SIGINT, 1, Arc::clone(stop)).map_err(failure)?;
        let register = |signal| -> io::Result<()> {
            // Record the signal before setting `stop`, so that a thread that sees the flag also finds its cause.
            flag::register_usize(signal, Arc::clone(&self.ended_by), signal as usize)?;
            flag::register(signal, Arc::clone(stop)).map(drop)
        };
        [SIGINT, SIGTERM, SIGQUIT].into_iter().try_for_each(register).map_err(failure)
    }

    /// A socket that receives a byte after each signal. Call it once, after `stop_with`.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn socket(&self) -> Result<UnixStream, String> {
        let open = || -> io::Result<UnixStream> {
            let (receiver, sender) = UnixStream::pair()?;
            for signal in [SIGINT, SIGTERM, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2] {
                signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
            }
            receiver.set_nonblocking(true).map(|()| receiver)
        };
        open().map_err(failure)
    }

    /// Takes the signal that requested the shutdown.
    pub fn take_stop_signal(&self) -> Option<&'static str> {
        name(self.ended_by.swap(0, Ordering::Relaxed))
    }

    /// Whether a SIGHUP arrived since the last call.
    pub fn take_reload(&self) -> bool {
        self.reload_requested.swap(false, Ordering::Relaxed)
    }

    /// Takes the last ignored signal.
    pub fn take_unused(&self) -> Option<&'static str> {
        name(self.unused.swap(0, Ordering::Relaxed))
    }
}

fn failure(error: io::Error) -> String {
    format!("cannot handle signals: {error}")
}

fn name(signal: usize) -> Option<&'static str> {
    match i32::try_from(signal).ok()? {
        SIGINT => Some("SIGINT"),
        SIGTERM => Some("SIGTERM"),
        SIGQUIT => Some("SIGQUIT"),
        SIGUSR1 => Some("SIGUSR1"),
        SIGUSR2 => Some("SIGUSR2"),
        _ => None,
    }
}
