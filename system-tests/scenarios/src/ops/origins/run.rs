//! One seed: its settings, its processes, and the checks after each action.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use client::Connection;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};

use super::history::{self, History, Read};
use super::schema::{self, LAG_MS};
use super::{Options, actions};
use crate::cluster::ports;
use crate::ops::check::{Check, Outcome, Violation};
use crate::print;
use crate::query::Query;
use harness::postgres::instance::Instance;
use harness::program::tied;
use harness::timer::{TIMEOUT, Timer};

const ACTION_COUNT: usize = 10;
const DATABASE_SETTINGS: &str = "shared_buffers = 16MB\nwal_keep_size = 64MB\n";

/// The settings that a seed chooses.
pub struct Plan {
    seed: u64,
    has_two_cores: bool,
    has_ssd: bool,
    reads_standby: bool,
    /// The PgBouncer program, if queries go through it.
    pooler: Option<PathBuf>,
}

impl Plan {
    pub fn of(seed: u64, pooler: Option<&Path>) -> Plan {
        let mut rng = StdRng::seed_from_u64(!seed);
        let [has_two_cores, has_ssd, reads_standby, is_pooled] = [0; 4].map(|_| rng.random_bool(0.5));
        Plan { seed, has_two_cores, has_ssd, reads_standby, pooler: pooler.filter(|_| is_pooled).map(Path::to_owned) }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts =
            [(self.has_ssd, ", SSD"), (self.reads_standby, ", standby reads"), (self.pooler.is_some(), ", PgBouncer")];
        f.write_str(if self.has_two_cores { "two cores" } else { "one core" })?;
        parts.iter().filter(|(is_on, _)| *is_on).try_for_each(|(_, name)| f.write_str(name))
    }
}

/// What a seed has done.
#[derive(Default)]
pub struct Record {
    pub steps: Vec<String>,
    pub commit_count: u64,
    pub read_count: u64,
    /// The longest time for which a value that was read had been out of date.
    pub stalest: Duration,
}

/// A process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Run<'a> {
    pub rng: StdRng,
    pub timer: Timer<'a>,
    pub primary: Instance,
    pub standby: Instance,
    pub history: History,
    pub record: &'a mut Record,
    options: &'a Options,
    plan: &'a Plan,
    directory: &'a Path,
    address: SocketAddr,
    pooler_port: u16,
    server: Option<Process>,
    pooler: Option<Process>,
    reads: &'a Mutex<Vec<Read>>,
}

/// Runs a seed until it ends or violates a check.
pub fn play(options: &Options, plan: &Plan, directory: &Path, stop: &AtomicBool, record: &mut Record) -> Outcome {
    let (reads, is_done) = (Mutex::default(), AtomicBool::new(false));
    let mut primary = Instance::create(options.postgres.as_deref(), DATABASE_SETTINGS)?;
    let mut standby = primary.sibling()?;
    // These ports stay unused during restarts, so they are not from the range that the kernel hands out.
    let ports = ports::free(4, &mut StdRng::seed_from_u64(plan.seed ^ u64::from(std::process::id()) << 32))?;
    (primary.port, standby.port) = (ports[0], ports[1]);
    let (address, pooler_port) = (SocketAddr::from(([127, 0, 0, 1], ports[2])), ports[3]);
    let (rng, timer, history) = (StdRng::seed_from_u64(plan.seed), Timer::new(stop), History::default());
    let (server, pooler, reads) = (None, None, &reads);
    let mut run = Run {
        rng,
        timer,
        primary,
        standby,
        history,
        record,
        options,
        plan,
        directory,
        address,
        pooler_port,
        server,
        pooler,
        reads,
    };
    thread::scope(|scope| {
        scope.spawn(|| history::read_until(address, reads, &is_done));
        let outcome = run.perform_all();
        is_done.store(true, Ordering::Relaxed);
        run.server = None;
        outcome
    })
}

impl Run<'_> {
    fn perform_all(&mut self) -> Outcome {
        self.primary.start(&self.timer)?;
        self.commit(schema::SCHEMA)?;
        self.rebuild_standby()?;
        self.start_pooler()?;
        self.write_settings()?;
        ["ssd", "index"].iter().try_for_each(|name| fs::create_dir(self.directory.join(name)))?;
        self.start_server()?;
        self.settle()?;
        let names = match &self.options.actions[..] {
            [] => Vec::from_iter((0..ACTION_COUNT).map(|_| actions::draw(&mut self.rng))),
            given => given.iter().filter_map(|name| actions::all().find(|known| known == name)).collect(),
        };
        for name in names {
            self.note(name);
            let outcome = actions::perform(self, name).and_then(|()| self.settle());
            outcome.map_err(|violation| Violation { action: Some(name), ..violation })?;
        }
        Ok(())
    }

    pub fn note(&mut self, step: &str) {
        let line = format!("{:>7.2} s  {step}", self.timer.now() as f64 / 1e9);
        if self.options.seeds.seed.is_some() {
            print::stderr(&line);
        }
        self.record.steps.push(line);
    }

    /// Runs a transaction on the primary. One that loses a deadlock against the server's queries is run again.
    pub fn commit(&mut self, sql: &str) -> Outcome {
        self.change(|run| {
            let is_deadlock = |error: &io::Error| error.to_string().contains("deadlock");
            loop {
                match run.primary.session()?.run(sql) {
                    Err(error) if is_deadlock(&error) => run.timer.check()?,
                    result => return Ok(result.map(drop)?),
                }
            }
        })
    }

    /// Does something that may change what the keys should hold, and records what they hold afterwards.
    pub fn change(&mut self, work: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let from = Instant::now();
        work(self)?;
        let (acknowledged, fields) = (Instant::now(), self.primary.session()?.run(&schema::truth())?);
        self.history.push(
            fields.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
            from,
            acknowledged,
        );
        self.record.commit_count += 1;
        Ok(())
    }

    /// Leaves time for any value that is out of date to show, and checks the reads so far.
    pub fn observe(&mut self) -> Outcome {
        thread::sleep(Duration::from_millis(LAG_MS + 20));
        if let Ok(mut connection) = self.connect() {
            let _ = history::read(&mut connection, &schema::keys(), self.reads);
        }
        let reads = std::mem::take(&mut *self.reads.lock().expect("no thread panics while it holds the lock"));
        for read in &reads {
            self.record.stalest = self.record.stalest.max(self.history.check(read)?);
        }
        self.record.read_count += reads.len() as u64;
        Ok(())
    }

    /// Waits until the server follows the database and answers for every key, and then observes it.
    fn settle(&mut self) -> Outcome {
        let is_well = |connection: &mut Connection| {
            let is_behind = connection.text(&["INFO", "origin"])?.contains("behind=1");
            Ok::<_, io::Error>(!is_behind && history::read(connection, &schema::keys(), self.reads)? == 0)
        };
        let settled = self.timer.until("the server is current", || is_well(&mut self.connect()?));
        if self.server.as_mut().is_none_or(|server| !matches!(server.0.try_wait(), Ok(None))) {
            return Err(Check::Crashed.violated("the server has ended"));
        }
        settled.map_err(|error| Check::NeverReady.violated(error.to_string()))?;
        self.observe()
    }

    pub fn connect(&self) -> io::Result<Connection> {
        Ok(Connection::connect(self.address, TIMEOUT)?)
    }

    /// Writes the config file. Each time the TTL differs, so that a reload replaces the templates.
    pub fn write_settings(&mut self) -> io::Result<()> {
        let mut ports = [self.primary.port, self.standby.port];
        ports.sort_unstable();
        let direct = self.primary.dsn(&ports);
        let servers = match self.plan.pooler {
            Some(_) => format!("dsn = '{}'\ndirect-dsn = '{direct}'", self.primary.dsn(&[self.pooler_port])),
            None => format!("dsn = '{direct}'"),
        };
        let standby = self.plan.reads_standby.then(|| format!("standby-dsn = '{direct}?target_session_attrs=standby'"));
        let templates = schema::templates(&servers, &standby.unwrap_or_default(), 1000 + self.record.commit_count);
        fs::write(self.directory.join("pinion.toml"), templates)
    }

    pub fn start_server(&mut self) -> Outcome {
        let cpus = core_affinity::get_core_ids().unwrap_or_default();
        let cores =
            Vec::from_iter(cpus.iter().take(1 + usize::from(self.plan.has_two_cores)).map(|it| it.id.to_string()));
        let mut command = tied(std::path::absolute(&self.options.server)?);
        command.args(["pinion.toml", "--port", &self.address.port().to_string(), "--cores", &cores.join(",")]);
        command.args(["--memcached-port", "0", "--metrics-bind", "", "--maxmemory", "64mb", "--spin-us", "0"]);
        match self.plan.has_ssd {
            true => command.args(["--l2-path", "ssd", "--l2-index-path", "index", "--l2-size", "64mb"]),
            false => command.args(["--save", "1 1"]),
        };
        let log = File::options().create(true).append(true).open(self.directory.join("pinion.log"))?;
        command.current_dir(self.directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.server = Some(Process(command.spawn()?));
        let is_up = || Ok(self.connect().is_ok_and(|mut connection| connection.text(&["PING"]).is_ok()));
        self.timer.until("the server answers", is_up).map_err(|error| Check::StartFailed.violated(error.to_string()))
    }

    /// Sends the server a signal. Waits for it to end, unless that is SIGHUP.
    pub fn signal_server(&mut self, signal: Signal) -> io::Result<()> {
        let Some(Process(child)) = &mut self.server else { return Ok(()) };
        kill_process(Pid::from_child(child), signal)?;
        if signal == Signal::HUP { Ok(()) } else { child.wait().map(drop) }
    }

    /// Starts PgBouncer in front of the current primary, if the seed has one.
    pub fn start_pooler(&mut self) -> io::Result<()> {
        let Some(program) = &self.plan.pooler else { return Ok(()) };
        self.pooler = None;
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = plain\nauth_file = users\npool_mode = transaction\ndefault_pool_size = 3\n\
             server_login_retry = 0.1\n",
            self.primary.port, self.pooler_port
        );
        self.primary.write("users", &format!("\"postgres\" \"{}\"\n", self.primary.password))?;
        self.primary.write("pooler.ini", &settings)?;
        let log = File::create(self.directory.join("pgbouncer.log"))?;
        self.pooler = Some(Process(self.primary.command(program).arg("pooler.ini").stderr(log).spawn()?));
        Ok(())
    }

    pub fn rebuild_standby(&mut self) -> io::Result<()> {
        self.standby.stop(Signal::QUIT);
        self.standby.copy_from(&self.primary)?;
        self.standby.start(&self.timer)
    }
}
