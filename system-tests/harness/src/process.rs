//! The launcher: a child process with its log and ports.
//!
//! Invariants
//! - A process is signalled only before it has been waited for, so its ID is still its own.
//! - Dropping a [`Process`] ends the process and waits for it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tempfile::{NamedTempFile, TempPath};

use crate::ports::Ports;
use crate::query::is_listening;
use crate::timer::Timer;

/// Generous, because tests share the CPUs.
const START_MAX: Duration = Duration::from_secs(60);
const LOG_LINES_SHOWN: usize = 6;
const PORT_TRIES_MAX: usize = 20;

/// Where the output of a process goes.
#[derive(Clone, Copy)]
pub enum Log<'a> {
    /// Appended to this file, after a line with the command. The file is kept.
    File(&'a Path),
    /// To a file that is removed with the [`Process`].
    Temporary,
    /// Wherever the command says, such as to [`Process::pipes`].
    AsGiven,
}

/// A child process.
pub struct Process {
    child: Child,
    status: Option<ExitStatus>,
    /// The log file, and the offset at which the output of this process begins.
    log: Option<(PathBuf, usize)>,
    _temporary_log: Option<TempPath>,
    /// The ports that [`Process::serve`] has claimed for it.
    pub ports: Ports,
    /// Sent on drop. The default is SIGKILL, which bounds the wait and also ends a frozen process.
    pub drop_signal: Signal,
}

impl Process {
    /// Starts a process, and does not wait for it. See [`crate::program::tied`] for the command.
    pub fn spawn(command: &mut Command, log: Log<'_>) -> io::Result<Process> {
        let temporary = matches!(log, Log::Temporary).then(|| NamedTempFile::with_prefix("pinion-log-")).transpose()?;
        let temporary = temporary.map(NamedTempFile::into_temp_path);
        let path = if let Log::File(path) = log { Some(path) } else { temporary.as_deref() };
        let log = path.map(|path| redirect(command, path)).transpose()?;
        let child = command.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot run {}: {error}", command.get_program().display()))
        })?;
        let (ports, drop_signal) = (Ports::default(), Signal::KILL);
        Ok(Process { child, status: None, log, _temporary_log: temporary, ports, drop_signal })
    }

    /// Starts a server on `port_count` free ports, and waits until the first of them accepts connections.
    ///
    /// # Errors
    /// As for [`Process::await_ready`].
    pub fn serve(
        port_count: usize,
        log: Log<'_>,
        mut command: impl FnMut(&[u16]) -> io::Result<Command>,
    ) -> io::Result<Process> {
        let start = || {
            let ports = Ports::claim(port_count)?;
            let mut process = Process::spawn(&mut command(&ports)?, log)?;
            process.ports = ports;
            process.await_ready(START_MAX, |process| is_listening(process.address()))?;
            Ok(process)
        };
        retry_if_port_in_use(start, |error: &io::Error| error.to_string())
    }

    /// Polls `is_ready` for at most `limit`.
    ///
    /// # Errors
    /// The process has exited, or the time is up. The message has the end of the log, and lacks a subject.
    pub fn await_ready(&mut self, limit: Duration, mut is_ready: impl FnMut(&Process) -> bool) -> io::Result<()> {
        let is_in_time = Timer::uninterrupted().within(limit, || match self.exit_status() {
            Some(status) => Err(io::Error::other(format!("did not start ({status}): {}", self.log_tail()))),
            None => Ok(is_ready(self)),
        })?;
        let late = || io::Error::other(format!("is not ready after {limit:?}: {}", self.log_tail()));
        is_in_time.then_some(()).ok_or_else(late)
    }

    /// The first address of a server from [`Process::serve`].
    pub fn address(&self) -> SocketAddr {
        self.ports.address(0)
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The pipes that the command has asked for.
    pub fn pipes(&mut self) -> (&mut Option<ChildStdin>, &mut Option<ChildStdout>, &mut Option<ChildStderr>) {
        (&mut self.child.stdin, &mut self.child.stdout, &mut self.child.stderr)
    }

    /// Sends a signal, unless the process has been seen to exit. Does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.status.is_none() { Ok(kill_process(Pid::from_child(&self.child), signal)?) } else { Ok(()) }
    }

    /// Sends SIGSTOP, and waits until all threads have stopped.
    pub fn freeze(&self) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        let is_stopped = |task: fs::DirEntry| {
            fs::read_to_string(task.path().join("status")).map_or(true, |status| status.contains("T (stopped)"))
        };
        let tasks = format!("/proc/{}/task", self.pid());
        Timer::uninterrupted().until("the process has stopped", || Ok(fs::read_dir(&tasks)?.flatten().all(is_stopped)))
    }

    /// Sends a signal, and waits for the exit.
    pub fn stop(&mut self, signal: Signal) -> io::Result<ExitStatus> {
        self.signal(signal)?;
        self.wait()
    }

    /// Waits for the exit, without a limit.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        Ok(*self.status.insert(self.child.wait()?))
    }

    /// The exit status; `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.status = self.child.try_wait().ok()?;
        self.status
    }

    /// The exit status and the end of the log; `None` while it runs.
    pub fn end(&mut self) -> Option<String> {
        Some(format!("{}: {}", self.exit_status()?, self.log_tail()))
    }

    /// What this process has written to its log file.
    pub fn log(&self) -> String {
        let Some((path, start)) = &self.log else { return String::new() };
        String::from_utf8_lossy(fs::read(path).unwrap_or_default().get(*start..).unwrap_or_default()).into_owned()
    }

    /// The last lines of [`Process::log`], as one line.
    pub fn log_tail(&self) -> String {
        let text = self.log();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join(" / ")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.stop(self.drop_signal);
    }
}

/// Repeats `start` while it fails because another program took a port first. `output` is what the server printed.
pub fn retry_if_port_in_use<T, E>(
    mut start: impl FnMut() -> Result<T, E>,
    output: impl Fn(&E) -> String,
) -> Result<T, E> {
    for _ in 1..PORT_TRIES_MAX {
        match start() {
            Err(error) if output(&error).contains("in use") => {}
            outcome => return outcome,
        }
    }
    start()
}

/// Appends the command to the log, and sends its output there. Returns where that output will begin.
fn redirect(command: &mut Command, path: &Path) -> io::Result<(PathBuf, usize)> {
    let cannot = |error: io::Error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()));
    let mut file = File::options().create(true).append(true).open(path).map_err(cannot)?;
    let words = Vec::from_iter([command.get_program()].into_iter().chain(command.get_args()));
    file.write_all(format!("--- {words:?}\n").as_bytes()).map_err(cannot)?;
    let start = file.metadata()?.len() as usize;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
    Ok((path.to_owned(), start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tied;

    fn shell(script: &str) -> Command {
        let mut command = tied("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn a_server_that_exits_at_once_is_reported_with_its_log() {
        let error = Process::serve(1, Log::Temporary, |_| Ok(shell("echo no such flag >&2; exit 3"))).err().unwrap();
        assert_eq!(error.to_string(), "did not start (exit status: 3): no such flag");
    }

    #[test]
    fn a_server_whose_port_is_taken_gets_another() {
        let mut listener = None;
        let mut tries = 0;
        let process = Process::serve(2, Log::Temporary, |ports| {
            tries += 1;
            if tries < 3 {
                return Ok(shell("echo address already in use; exit 1"));
            }
            // The child of another test can hold the socket that probed the port, until its `exec`.
            Timer::uninterrupted().within::<io::Error>(START_MAX, || {
                listener = std::net::TcpListener::bind(("127.0.0.1", ports[0])).ok();
                Ok(listener.is_some())
            })?;
            Ok(shell("exec sleep 600"))
        });
        assert_eq!((process.unwrap().address(), tries), (listener.unwrap().local_addr().unwrap(), 3));
    }

    #[test]
    fn dropping_ends_even_a_frozen_process() {
        let process = Process::spawn(&mut shell("exec sleep 600"), Log::AsGiven).unwrap();
        let pid = process.pid();
        process.freeze().unwrap();
        drop(process);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }

    #[test]
    fn a_log_is_kept_across_starts_and_each_process_shows_its_own_part() {
        let file = NamedTempFile::new().unwrap();
        for word in ["first", "second"] {
            let mut process = Process::spawn(&mut shell(&format!("echo {word}")), Log::File(file.path())).unwrap();
            process.wait().unwrap();
            assert_eq!(process.end().unwrap(), format!("exit status: 0: {word}"));
            process.signal(Signal::TERM).expect("nothing is sent after the exit");
        }
        assert!(fs::read_to_string(file.path()).unwrap().contains("\nfirst\n"));
    }
}
