//! One seed: its settings, its processes, and the checks after each action.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, fs, io, thread};

use client::Connection;
use harness::check::{Check, Outcome};
use harness::launch::SHARED_HOST_FLAGS;
use harness::node::Node;
use harness::ports::Ports;
use harness::postgres::instance::Instance;
use harness::process::{Log, Process, Signal};
use harness::query::Query;
use harness::seeds::Trial;
use harness::timer::{TIMEOUT, Timer};
use harness::{host, program};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history::{History, Reader};
use super::schema::{self, LAG_MS};
use super::{Options, Totals, actions};
use crate::ops::action::{self, during};

const ACTION_COUNT: usize = 10;
const DATABASE_SETTINGS: &str = "shared_buffers = 16MB\nwal_keep_size = 64MB\n";

/// The settings that a seed chooses.
pub struct Plan {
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
        Plan { has_two_cores, has_ssd, reads_standby, pooler: pooler.filter(|_| is_pooled).map(Path::to_owned) }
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

pub struct Run<'a> {
    pub rng: StdRng,
    pub trial: &'a Trial<'a>,
    pub timer: Timer<'a>,
    pub server: Node,
    pub primary: Instance,
    pub standby: Instance,
    pub history: History,
    pub commit_count: u64,
    options: &'a Options,
    plan: &'a Plan,
    pooler_port: u16,
    pooler: Option<Process>,
    reader: &'a Reader<'a>,
    totals: &'a Totals,
}

/// Runs a seed until it ends or violates a check.
pub fn play(options: &Options, plan: &Plan, trial: &Trial<'_>, totals: &Totals) -> Outcome {
    trial.describe(plan);
    let (ports, timer, is_done) = (Ports::claim(2)?, trial.timer, AtomicBool::new(false));
    let primary = Instance::create(options.postgres.as_deref(), DATABASE_SETTINGS)?;
    let standby = primary.sibling()?;
    let (address, reader) = (ports.address(0), &Reader { timer, reads: Mutex::default() });
    let mut run = Run {
        rng: StdRng::seed_from_u64(trial.seed),
        trial,
        timer,
        server: Node::new(0, address, trial.directory(), TIMEOUT)?,
        primary,
        standby,
        history: History::default(),
        commit_count: 0,
        options,
        plan,
        pooler_port: ports[1],
        pooler: None,
        reader,
        totals,
    };
    thread::scope(|scope| {
        scope.spawn(|| reader.read_until(address, &is_done));
        let outcome = run.perform_all();
        is_done.store(true, Ordering::Relaxed);
        run.server.kill();
        trial.count_writes(run.commit_count);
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
        ["ssd", "index"].iter().try_for_each(|name| fs::create_dir(self.server.directory.join(name)))?;
        self.start_server()?;
        self.settle()?;
        let (table, options) = (actions::table(), self.options);
        for action in action::choose(&table, self, &options.actions, ACTION_COUNT, |run| &mut run.rng) {
            self.trial.note(action.name);
            (action.perform)(self).and_then(|()| self.settle()).map_err(during(action.name))?;
        }
        Ok(())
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
        let from = self.timer.now();
        work(self)?;
        let (acknowledged, fields) = (self.timer.now(), self.primary.session()?.run(&schema::truth())?);
        self.history.push(
            fields.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
            from,
            acknowledged,
        );
        self.commit_count += 1;
        Ok(())
    }

    /// Leaves time for any value that is out of date to show, and checks the reads so far.
    pub fn observe(&mut self) -> Outcome {
        thread::sleep(Duration::from_millis(LAG_MS + 20));
        if let Ok(mut connection) = self.server.connect() {
            let _ = self.reader.read(&mut connection, &schema::keys());
        }
        for read in self.reader.take_reads() {
            self.totals.stalest_ns.fetch_max(self.history.check(&read)?, Ordering::Relaxed);
            self.totals.read_count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until the server follows the database and answers for every key, and then observes it.
    fn settle(&mut self) -> Outcome {
        let is_well = |connection: &mut Connection| {
            let is_behind = connection.text(&["INFO", "origin"])?.contains("behind=1");
            Ok::<_, io::Error>(!is_behind && self.reader.read(connection, &schema::keys())? == 0)
        };
        let settled = self.timer.until("the server is current", || is_well(&mut self.server.connect()?));
        if let Some(status) = self.server.take_exit() {
            return Err(Check::Crashed.violated(format!("the server has ended ({status}): {}", self.server.log_tail())));
        }
        settled.map_err(|error| Check::NeverReady.violated(error.to_string()))?;
        self.observe()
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
        let templates = schema::templates(&servers, &standby.unwrap_or_default(), 1000 + self.commit_count);
        fs::write(self.server.directory.join("pinion.toml"), templates)
    }

    pub fn start_server(&mut self) -> Outcome {
        let mut cpus = host::allowed_cpus()?;
        cpus.truncate(1 + usize::from(self.plan.has_two_cores));
        let mut command = program::tied(std::path::absolute(&self.options.server)?);
        command.arg("pinion.toml").args(self.server.flags()).args(SHARED_HOST_FLAGS);
        command.args(["--cores", &host::cpu_list(&cpus), "--maxmemory", "64mb"]);
        match self.plan.has_ssd {
            true => command.args(["--l2-path", "ssd", "--l2-index-path", "index", "--l2-size", "64mb"]),
            false => command.args(["--save", "1 1"]),
        };
        self.server.spawn(command.current_dir(&self.server.directory))?;
        let is_up = self.timer.until("the server answers", || Ok(self.server.text(&["PING"]).is_ok()));
        is_up.map_err(|error| Check::StartFailed.violated(format!("{error}: {}", self.server.log_tail())))
    }

    /// Sends the server a signal, and waits for it to end.
    pub fn stop_server(&mut self, signal: Signal) -> Outcome {
        self.server.signal(signal)?;
        let has_ended = self.timer.until("the server has ended", || Ok(self.server.take_exit().is_some()));
        has_ended.map_err(|error| Check::Unresponsive.violated(error))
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
        let log = self.trial.directory().join("pgbouncer.log");
        self.pooler = Some(Process::spawn(self.primary.command(program).arg("pooler.ini"), Log::File(&log))?);
        Ok(())
    }

    pub fn rebuild_standby(&mut self) -> io::Result<()> {
        self.standby.stop(Signal::QUIT);
        self.standby.copy_from(&self.primary)?;
        self.standby.start(&self.timer)
    }
}
