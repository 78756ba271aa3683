//! Logging as text or JSON, to standard error or a file, with a level that can change at run time.
//!
//! ```text
//! core, admin thread --- line (dropped if full) ---> queue ---> writer's thread ---> standard error or file
//! ```
//!
//! Invariants
//! - Logging never blocks. A stopped terminal, a full pipe or a full disk loses lines instead. Lost lines are counted,
//!   and the count is logged as soon as possible.
//! - Lines are written in the order in which they were queued.
//! - A message names a key only as `key "NAME"`, so that `hide-user-data-from-log` finds it.
//!
//! Absent on purpose: rotation. SIGHUP reopens the file, and logrotate does the rest.

use std::io::{self, IsTerminal, Write};
use std::panic;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender, TrySendError};
use std::thread;
use std::time::Duration;

use settings::{LogFormat, LogLevel, Settings};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

use crate::admin::log_writer::{self, LogWriter};

/// The capacity of the queue. Further lines are dropped.
const QUEUE_LINES_MAX: usize = 4096;

/// How long shutdown waits for the writer: a number of attempts and the pause between them.
const FINISH_TRIES: usize = 100;
const FINISH_PAUSE: Duration = Duration::from_millis(10);

/// A request to the writer thread.
pub(super) enum WriterRequest {
    /// Write this to the log.
    Line(Vec<u8>),
    /// Write this to standard output.
    Print(String),
    /// Check `Shared` for a pending reopen.
    Wake,
    /// Signal once all earlier requests are written.
    Finish(SyncSender<()>),
}

/// State shared between the writer thread and the threads that log.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Lines dropped because the queue was full.
    pub lost: AtomicU64,
    /// Whether the file must be reopened.
    pub is_reopening: AtomicBool,
}

/// The sending end of the writer's queue.
#[derive(Clone, Debug)]
struct Queue {
    requests: SyncSender<WriterRequest>,
    // Arc and atomics: touched when a line is lost, and on SIGHUP.
    shared: Arc<Shared>,
    hides_user_data: bool,
}

impl Queue {
    fn push(&self, request: WriterRequest) -> bool {
        self.requests.try_send(request).is_ok()
    }

    /// Waits, with a timeout, until all queued lines are written.
    fn finish(&self) {
        let (done, is_done) = mpsc::sync_channel(1);
        let mut request = WriterRequest::Finish(done);
        for _ in 0..FINISH_TRIES {
            match self.requests.try_send(request) {
                Ok(()) => {
                    let _ = is_done.recv_timeout(FINISH_PAUSE * FINISH_TRIES as u32);
                    return;
                }
                Err(TrySendError::Disconnected(_)) => return,
                Err(TrySendError::Full(back)) => request = back,
            }
            thread::sleep(FINISH_PAUSE);
        }
    }
}

/// Receives one line per call from the formatter. It never fails, because the formatter would report a failure on
/// standard error, and panic if standard error is closed.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let hidden = self.hides_user_data.then(|| without_user_data(String::from_utf8_lossy(line).into_owned()));
        if !self.push(WriterRequest::Line(on_one_line(hidden.as_ref().map_or(line, String::as_bytes)))) {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes key names, arguments and the errors of origins from a line of text or JSON. Each is taken to reach to the
/// line's last quote, so its content cannot end it early.
pub fn without_user_data(mut line: String) -> String {
    let marks = [("key ", "\""), ("key ", "\\\""), ("beginning with: ", "'"), ("error=", "\""), ("\"error\":", "\"")];
    for (mark, quote) in marks {
        if let Some(start) = line.find(&[mark, quote].concat()).map(|at| at + mark.len() + quote.len())
            && let Some(length) = line[start..].rfind(quote)
        {
            line.replace_range(start..start + length, "*redacted*");
        }
    }
    line
}

/// Escapes the line breaks inside a message, so that text from a client cannot forge a line. The formatter has already
/// escaped terminal control sequences.
fn on_one_line(line: &[u8]) -> Vec<u8> {
    let message = line.strip_suffix(b"\n").unwrap_or(line);
    let mut escaped = Vec::with_capacity(line.len());
    for byte in message {
        match byte {
            b'\n' | b'\r' | b'\x0b' | b'\0' => escaped.extend(byte.escape_ascii()),
            _ => escaped.push(*byte),
        }
    }
    escaped.extend_from_slice(&line[message.len()..]);
    escaped
}

impl<'a> MakeWriter<'a> for Queue {
    type Writer = &'a Queue;

    fn make_writer(&'a self) -> &'a Queue {
        self
    }
}

/// Text for standard output, which log collectors read too, in the format of the log.
pub fn in_format(format: LogFormat, text: String) -> String {
    match format {
        LogFormat::Text => text,
        LogFormat::Json => {
            let (mut time, message) = (String::new(), serde_json::Value::from(text.trim_end()));
            SystemTime.format_time(&mut fmt::format::Writer::new(&mut time)).expect("a string accepts any text");
            format!("{{\"timestamp\":\"{time}\",\"level\":\"INFO\",\"message\":{message}}}\n")
        }
    }
}

/// The filter for `level`. Messages from libraries appear only at the debug level.
fn filter_for(level: LogLevel) -> Targets {
    let of_libraries = if level == LogLevel::Debug { LevelFilter::INFO } else { LevelFilter::OFF };
    let libraries = ["openraft", "h2", "hyper", "hyper_util", "tonic", "tower", "object_store", "reqwest"];
    Targets::new().with_default(level.level()).with_targets(libraries.map(|name| (name, of_libraries)))
}

/// A handle to the logging of the process.
#[derive(Clone, Debug)]
pub struct Logs {
    level: LogLevel,
    handle: reload::Handle<Targets, Registry>,
    queue: Queue,
    is_in_file: bool,
}

impl Logs {
    /// Starts logging as configured in `settings`.
    ///
    /// # Errors
    /// The log file cannot be opened, or the writer thread cannot start.
    pub fn begin(settings: &Settings) -> Result<Logs, String> {
        let writer = LogWriter::open(settings.logfile.as_deref())?;
        let (requests, taken) = mpsc::sync_channel(QUEUE_LINES_MAX);
        let queue = Queue { requests, shared: Arc::default(), hides_user_data: settings.hide_user_data_from_log };
        let shared = Arc::clone(&queue.shared);
        #[allow(clippy::disallowed_methods, reason = "the runtime is where threads begin")]
        let thread = thread::Builder::new().name("pinion-log".to_owned()).spawn(move || writer.run(&taken, &shared));
        thread.map_err(|error| format!("cannot start the log thread: {error}; raise the process limit (ulimit -u)"))?;
        let level = settings.loglevel;
        let (filter, handle) = reload::Layer::new(filter_for(level));
        let lines = fmt::layer().with_writer(queue.clone()).with_target(false);
        let filtered = tracing_subscriber::registry().with(filter);
        let is_in_file = settings.logfile.is_some();
        // Color codes would split the marks that `without_user_data` looks for.
        let has_colors = !is_in_file && io::stderr().is_terminal() && !queue.hides_user_data;
        match settings.log_format {
            LogFormat::Text => filtered.with(lines.with_ansi(has_colors)).init(),
            LogFormat::Json => filtered.with(lines.json().flatten_event(true)).init(),
        }
        let logs = Logs { level, handle, queue, is_in_file };
        if is_in_file {
            logs.note_panics();
        }
        Ok(logs)
    }

    /// Logs panics to the file, in addition to standard error.
    fn note_panics(&self) {
        let (queue, previous_hook) = (self.queue.clone(), panic::take_hook());
        panic::set_hook(Box::new(move |panic| {
            previous_hook(panic);
            tracing::error!("{}", panic.to_string().replace('\n', " "));
            queue.finish();
        }));
    }

    /// Whether the log goes to a file instead of standard error.
    pub fn is_in_file(&self) -> bool {
        self.is_in_file
    }

    /// Applies a changed `loglevel`.
    pub fn apply_settings(&mut self, settings: &Settings) {
        if settings.loglevel == self.level {
            return;
        }
        self.level = settings.loglevel;
        if self.handle.reload(filter_for(self.level)).is_err() {
            tracing::error!("cannot change loglevel; restart the server to apply it");
        }
    }

    /// Prints to standard output without blocking.
    pub fn show(&self, text: String) {
        self.queue.push(WriterRequest::Print(text));
    }

    /// Reopens the file before the next line, since it may have been rotated.
    pub fn reopen(&self) {
        self.queue.shared.is_reopening.store(true, Ordering::Release);
        // If the queue is full, the writer sees the flag with its next request.
        self.queue.push(WriterRequest::Wake);
    }

    /// Waits at most about two seconds until all queued lines are written.
    pub fn finish(&self) {
        self.queue.finish();
    }
}

/// Checks whether logging could start, without creating the file.
///
/// # Errors
/// The log file could not be opened.
pub fn check(settings: &Settings) -> Result<(), String> {
    settings.logfile.as_deref().map_or(Ok(()), |path: &Path| log_writer::check(path))
}
