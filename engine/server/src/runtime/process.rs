//! The process's main function: loads the settings, opens the log, and starts the node.
//!
//! The main thread then becomes the admin thread. The signal handler stops the cores through a flag that each checks
//! once per tick, and the admin thread wakes those that sleep.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use durability::persistence::{data_files, key_file};
use durability::ssd;
use settings::{Environment, Files, HostLimits, Imported, Loaded, LogFormat, Runtime, Startup, read_file};

use crate::admin::event_log::EventLog;
use crate::admin::log_writer::write_stream;
use crate::admin::logs::{self, Logs};
use crate::admin::signals::Signals;
use crate::runtime::node::{Node, glommio};
use crate::runtime::numa::NumaNodes;
use crate::runtime::reload::Reloader;
use crate::runtime::start::print_error;
use crate::runtime::{check, placement, umask, uring, writers};

/// Why the server did not start, or had to stop.
#[derive(Debug)]
pub enum Failure {
    /// A message that still has to be printed to standard error.
    Unreported(String),
    /// The reason has already been logged.
    Logged,
}

impl From<String> for Failure {
    fn from(line: String) -> Failure {
        Failure::Unreported(line)
    }
}

/// Runs the server until it is shut down.
///
/// # Errors
/// The server could not start, or had to stop.
pub fn main() -> Result<(), Failure> {
    umask::restrict();
    families::register();
    let (signals, started_ms) = (Signals::install()?, environment::Environment::default().unix_ms());
    let args: Vec<_> = std::env::args_os().collect();
    // This needs nothing from the host, not even /proc.
    if let Some(text) = settings::help_or_version(&args).map_err(|error| error.to_string())? {
        show(&text);
        return Ok(());
    }
    let (facts, environment) = (host_facts()?, Environment { variables: std::env::vars_os().collect(), matching });
    let loaded = match settings::load(args, &environment, &read_file, &facts).map_err(|error| error.to_string())? {
        Startup::Run(loaded) => with_whole_acl_file(*loaded)?,
        Startup::Check { loaded, is_offline } => return Ok(check(&loaded, is_offline)?),
        Startup::HealthCheck(settings) => return Ok(check::health(&settings)?),
        Startup::Draft { table, dsn } => {
            show(&origin::draft(&table, dsn.as_deref()).map_err(|why| format!("--draft-origin: {why}"))?);
            return Ok(());
        }
        Startup::Print(text) => {
            show(&text);
            return Ok(());
        }
        Startup::Import(path) => return Ok(import(&path, &facts)?),
    };
    grow_descriptor_table(loaded.settings.maxclients.min(facts.clients_max));
    let logs = Logs::begin(&loaded.settings)?;
    let hides_user_data = loaded.settings.hide_user_data_from_log;
    let is_json = loaded.settings.log_format == LogFormat::Json;
    let ended = serve(loaded, signals, &logs, facts, started_ms).map_err(|line| {
        if is_json || logs.is_in_file() {
            tracing::error!("{line}");
        }
        // A JSON log on the console must contain only JSON. In all other cases the reason is also printed plainly.
        match is_json && !logs.is_in_file() && tracing::enabled!(tracing::Level::ERROR) {
            true => Failure::Logged,
            false if hides_user_data => Failure::Unreported(logs::without_user_data(line)),
            false => Failure::Unreported(line),
        }
    });
    logs.finish();
    ended
}

/// Waits for a process that is writing the ACL file, and then reads that file again.
fn with_whole_acl_file(mut loaded: Loaded) -> Result<Loaded, String> {
    const POLL_EVERY: Duration = Duration::from_millis(100);
    const POLLS_MAX: u32 = 300;
    let Some(path) = loaded.settings.aclfile.clone().filter(|path| path.is_file()) else { return Ok(loaded) };
    for poll in 0.. {
        let Some(id) = writers::find_writer(&path) else { break };
        let what = format!("process {id} is still writing the ACL file {}", path.display());
        match poll {
            0 => print_error(&format!("waiting, because {what}")),
            POLLS_MAX => return Err(format!("{what}; let it close the file first")),
            _ => environment::Environment::default().sleep(POLL_EVERY),
        }
    }
    loaded.reread_acl_file().map_err(|error| error.to_string())?;
    Ok(loaded)
}

/// Starts all threads, and returns when they have stopped.
fn serve(mut loaded: Loaded, signals: Signals, logs: &Logs, facts: HostLimits, started_ms: u64) -> Result<(), String> {
    let stop = Arc::new(AtomicBool::new(false));
    signals.stop_with(&stop)?;
    let signal_socket = signals.socket()?;
    prepare_process(&mut loaded)?;
    let (node, admin) = Node::start(environment::Environment::default(), loaded, facts, stop, Some(logs))?;
    let storage = node.common.storage.as_ref().map(Arc::downgrade).unwrap_or_default();
    let reloader = Reloader { live: node.live.clone(), origins: Arc::clone(&node.origin_thread), storage };
    let (reloads, requests) = mpsc::channel();
    // It is never joined, so a hung file system cannot delay the exit.
    node.common.environment.spawn("pinion-reload", move || reloader.run(started_ms, &requests))?;
    let event_log = EventLog::new(signals, logs.clone(), node.live.clone(), node.common.incidents.clone(), reloads);
    super::startup_pages::release_stack();
    admin.run(&node.stats, (event_log, signal_socket), || node.cores.iter().all(environment::Thread::is_finished));
    node.join()
}

/// Logs the warnings about the settings, and applies those that concern the whole process.
fn prepare_process(loaded: &mut Loaded) -> Result<(), String> {
    // CONFIG GET must report a path that does not depend on the working directory.
    if let Ok(dir) = std::path::absolute(&loaded.settings.dir) {
        (loaded.settings.dir, loaded.requested.dir) = (dir.clone(), dir);
    }
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    // These keys stay in use if their file breaks before the first save.
    let _ = key_file::reload_save_keys(&loaded.settings, &mut Vec::new());
    check_host(loaded)
}

/// Implements `--check-config`: reports whether the server would start, without listening.
fn check(loaded: &Loaded, is_offline: bool) -> Result<(), String> {
    check_host(loaded)?;
    check::listeners(&loaded.settings)?;
    logs::check(&loaded.settings)?;
    data_files::check_directory("--dir", &loaded.settings.dir)?;
    loaded.settings.load_tls().map_err(|error| error.to_string())?;
    placement::choose(&loaded.settings, &placement::allowed_cpus())?;
    let mut warnings = loaded.warnings.clone();
    let users = loaded.users.clone().with_default(loaded.settings.requirepass.expose());
    warnings.extend(loaded.settings.risks(&users).into_iter().map(str::to_owned));
    ssd::check(&loaded.settings, &mut warnings)?;
    match loaded.settings.runtime {
        Runtime::Auto | Runtime::Epoll => {}
        Runtime::Uring => uring::check().map_err(|error| error.to_string())?,
        Runtime::Glommio => glommio().1(&loaded.settings)?,
    }
    let access = loaded.settings.bucket_access();
    match is_offline {
        true => origin::check_offline(&loaded.origins, &access)?,
        false => origin::check(&loaded.origins, &access)?.iter().for_each(|line| show(&format_args!("{line}\n"))),
    }
    if !is_offline && loaded.settings.backup_url.is_some() {
        warnings.extend(crate::backup::check_config(&loaded.settings).map_err(|why| format!("backup-url: {why}"))?);
    }
    for warning in &warnings {
        print_error(warning);
    }
    match &loaded.file {
        Some(file) => show(&format_args!("{}: settings ok\n", file.display())),
        None => show(&"settings ok\n"),
    }
    Ok(())
}

/// Rejects a tuning plan (`--plan`) that was made for a host with other CPUs or NUMA nodes.
fn check_host(loaded: &Loaded) -> Result<(), String> {
    let Some(plan) = loaded.settings.plan.as_ref().filter(|_| !loaded.planned_nodes.is_empty()) else { return Ok(()) };
    match NumaNodes::read(&|path| fs::read_to_string(path).ok()).difference(&loaded.planned_nodes) {
        None => Ok(()),
        Some(what) => {
            Err(format!("--plan: {} is for another host: {what}; run pinion-tune plan on this host", plan.display()))
        }
    }
}

/// Translates a redis.conf to TOML. Prints the TOML to standard output, and notes on the conversion to standard error.
fn import(path: &Path, facts: &HostLimits) -> Result<(), String> {
    let files = Files { read: &read_bytes, matching: &matching };
    let Imported { toml, remarks, problem } =
        settings::import(path, &files, facts).map_err(|error| error.to_string())?;
    show(&toml);
    for remark in remarks {
        // A closed standard error is not a failure.
        let _ = write_stream(io::stderr(), format!("{remark}\n").as_bytes());
    }
    match problem {
        None => Ok(()),
        Some(problem) => Err(format!("the server would not start with these settings: {problem}")),
    }
}

/// The files that match a pattern, by the rules of glob(3).
fn matching(pattern: &str) -> Vec<PathBuf> {
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    glob::glob_with(pattern, options).map(|found| found.flatten().collect()).unwrap_or_default()
}

/// Like `read_file`, for a file that may not be UTF-8.
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(settings::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Prints to standard output, ignoring errors such as a closed pipe.
pub fn show(text: &dyn std::fmt::Display) {
    let mut out = io::stdout();
    let _ = write!(out, "{text}").and_then(|()| out.flush());
}

fn host_facts() -> Result<HostLimits, String> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let memory_bytes = settings::memory_allowed(&read).ok_or("cannot read /proc/meminfo; mount /proc")?;
    let files = raise_descriptor_limit().map_err(|error| format!("cannot read the limit of open files: {error}"))?;
    let clients_max = u32::try_from(files).unwrap_or(u32::MAX).saturating_sub(settings::DESCRIPTORS_RESERVED);
    let cpus = (placement::allowed_cpus().len() as u32).clamp(1, settings::cpu_quota(&read).unwrap_or(u32::MAX));
    Ok(HostLimits { memory_bytes, clients_max, cpus })
}

/// Makes the kernel allocate its table of descriptors now. Once there are threads, each growth stops the accepting core
/// for milliseconds.
fn grow_descriptor_table(clients: u32) {
    /// The table takes 8 bytes per descriptor.
    const DESCRIPTORS_MAX: u32 = 128 * 1024;
    let last = (clients + settings::DESCRIPTORS_RESERVED).min(DESCRIPTORS_MAX) - 1;
    let _ = rustix::io::fcntl_dupfd_cloexec(io::stderr(), last as i32);
}

/// Raises the soft limit on open files to the hard limit, and returns the limit in effect.
fn raise_descriptor_limit() -> io::Result<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    if limit.current != limit.maximum {
        // Some containers refuse this, and the soft limit then stays.
        if setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).is_err() {
            return Ok(limit.current.unwrap_or(hard));
        }
    }
    Ok(hard)
}
