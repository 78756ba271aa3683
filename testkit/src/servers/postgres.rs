//! A PostgreSQL server for one test, with `wal_level = logical`.
//!
//! The superuser `postgres` needs no password; other roles do. `PINION_TEST_POSTGRES` names the `postgres` program of
//! another version. With `PINION_TEST_PGBOUNCER` set, origins query through PgBouncer.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::{env, fs, thread};

use harness::postgres::instance::Instance;
use harness::process::{Log, Process, Signal};
use harness::timer::Timer;

use super::PgBouncer;
use crate::wait_until;

const SETTINGS: &str = "shared_buffers = 16MB\ntimezone = UTC\n";
const SUPERUSER_HBA: &str = "host all,replication postgres 127.0.0.1/32 trust\n";
const OTHERS_HBA: &str = "host all all 127.0.0.1/32 scram-sha-256\n";

/// A running PostgreSQL, stopped on drop.
pub struct Postgres {
    /// Its TCP port on 127.0.0.1.
    pub port: u16,
    pooler: OnceLock<PgBouncer>,
    pub(super) instance: Instance,
}

impl Postgres {
    /// Creates a database cluster and starts a server on it.
    pub fn start() -> Postgres {
        let program = env::var_os("PINION_TEST_POSTGRES").map(|program| PathBuf::from(program).canonicalize().unwrap());
        let instance = Instance::empty(program.as_deref().and_then(Path::parent)).unwrap();
        create_files(&instance);
        configure(&instance, "", OTHERS_HBA);
        Postgres::of(instance)
    }

    /// Starts a standby that streams from this server.
    pub fn standby(&self) -> Postgres {
        // Without a slot, a small WAL would be recycled under it.
        self.set("wal_keep_size", "64MB");
        let standby = self.instance.sibling().unwrap();
        standby.copy_from(&self.instance).unwrap();
        Postgres::of(standby)
    }

    fn of(instance: Instance) -> Postgres {
        let mut postgres = Postgres { port: instance.port, pooler: OnceLock::new(), instance };
        postgres.restart();
        postgres
    }

    /// The connection string of the superuser.
    pub fn dsn(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres dbname=postgres", self.port)
    }

    /// The settings with which an origin reaches it.
    pub fn settings(&self) -> String {
        if env::var_os("PINION_TEST_PGBOUNCER").is_none() {
            return format!("dsn = '{}'", self.dsn());
        }
        format!(
            "dsn = '{}'\ndirect-dsn = '{}'",
            self.pooler.get_or_init(|| PgBouncer::start(self, 20)).dsn(),
            self.dsn()
        )
    }

    /// Restarts it with TLS. `hba` has the rules for all roles but the superuser.
    #[cfg(feature = "certificates")]
    pub fn enable_tls(&mut self, files: &crate::TlsFiles, hba: &str) {
        for (from, name) in [(&files.certificate, "server.crt"), (&files.key, "server.key"), (&files.ca, "root.crt")] {
            self.instance.write(&format!("db/{name}"), &fs::read_to_string(from).unwrap()).unwrap();
        }
        configure(&self.instance, "ssl = on\nssl_ca_file = 'root.crt'\n", hba);
        self.restart();
    }

    /// Runs statements in one transaction. Returns a line per row, with `|` between columns.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        self.sql_at(&self.dsn(), sql)
    }

    /// Like `sql`, with another connection string.
    #[track_caller]
    pub fn sql_at(&self, dsn: &str, sql: &str) -> String {
        let output = self.psql(dsn).args(["-c", sql]).output().unwrap();
        assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim_end().into()
    }

    /// Polls until the query returns true.
    #[track_caller]
    pub fn wait_for(&self, sql: &str) {
        wait_until(sql, || self.sql(sql) == "t");
    }

    /// Changes a setting that needs no restart.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.sql("SELECT pg_reload_conf()");
        self.wait_for(&format!("SELECT current_setting('{name}') = '{value}'"));
    }

    /// A connection that stays open, for transactions and for many statements.
    pub fn session(&self) -> Session {
        Session(
            Process::spawn(self.psql(&self.dsn()).stdin(Stdio::piped()).stdout(Stdio::piped()), Log::AsGiven).unwrap(),
        )
    }

    /// A fast shutdown.
    pub fn stop(&mut self) {
        self.instance.stop(Signal::INT);
    }

    /// An immediate shutdown, after which PostgreSQL recovers from its WAL.
    pub fn crash(&mut self) {
        self.instance.stop(Signal::QUIT);
    }

    /// Stops the server if it is running, and starts it on the same port.
    pub fn restart(&mut self) {
        self.stop();
        wait_until("PostgreSQL has its port", || match self.instance.start(&Timer::uninterrupted()) {
            Err(error) if error.to_string().contains("in use") => false,
            outcome => outcome.map(|()| true).unwrap(),
        });
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        self.instance.log()
    }

    fn psql(&self, dsn: &str) -> Command {
        let mut command = self.instance.command("psql");
        command.args(["-XqAt", "-v", "ON_ERROR_STOP=1", dsn]);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}

/// A running psql.
pub struct Session(Process);

impl Session {
    /// Sends statements without waiting for their results.
    pub fn send(&mut self, sql: &str) {
        writeln!(self.0.pipes().0.as_mut().unwrap(), "{sql};").unwrap();
    }

    /// Runs statements, each in its own transaction unless one was begun, and returns their rows.
    pub fn sql(&mut self, sql: &str) -> String {
        self.send(&format!("{sql};\n\\echo end"));
        let mut rows = Vec::new();
        for line in BufReader::new(self.0.pipes().1.as_mut().unwrap()).lines().map(Result::unwrap) {
            if line == "end;" {
                return rows.join("\n");
            }
            rows.push(line);
        }
        panic!("psql failed at {sql}");
    }
}

/// initdb takes longer than most tests, so it runs once per test program and its files are kept in memory.
fn create_files(instance: &Instance) {
    static ARCHIVE: OnceLock<Vec<u8>> = OnceLock::new();
    let tar = |arguments: [&str; 3]| {
        assert!(Command::new("tar").args(arguments).current_dir(instance.directory()).status().unwrap().success());
    };
    let path = instance.directory().join("db.tar");
    let archive = ARCHIVE.get_or_init(|| {
        instance.run("initdb", "-U postgres -A trust -E UTF8 --no-locale --no-sync --wal-segsize=1").unwrap();
        tar(["-cf", "db.tar", "db"]);
        fs::read(&path).unwrap()
    });
    fs::write(&path, archive).unwrap();
    tar(["-xf", "db.tar", "db"]);
    fs::remove_file(path).unwrap();
}

/// Writes the settings, and the rules for all roles but the superuser.
fn configure(instance: &Instance, settings: &str, hba: &str) {
    instance.configure(&[SETTINGS, settings].concat()).unwrap();
    instance.write("db/pg_hba.conf", &[SUPERUSER_HBA, hba].concat()).unwrap();
}
