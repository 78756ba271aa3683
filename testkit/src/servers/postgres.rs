//! A PostgreSQL server for one test, with `wal_level = logical`.
//!
//! The superuser `postgres` needs no password; other roles do. `PINION_TEST_POSTGRES` names the `postgres` program of
//! another version. With `PINION_TEST_PGBOUNCER` set, origins query through PgBouncer.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::{env, fs, thread};
use tempfile::TempDir;

use super::{PgBouncer, free_port};
use crate::wait_until;

const PORT_TRIES_MAX: usize = 5;
const POSTGRESQL_CONF: &str = "listen_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = off\n\
                        wal_level = logical\nshared_buffers = 16MB\nautovacuum = off\ntimezone = UTC\n";
const SUPERUSER_HBA: &str = "host all,replication postgres 127.0.0.1/32 trust\n";
const OTHERS_HBA: &str = "host all all 127.0.0.1/32 scram-sha-256\n";

/// A running PostgreSQL, stopped on drop.
pub struct Postgres {
    /// Its TCP port on 127.0.0.1.
    pub port: u16,
    programs: PathBuf,
    directory: TempDir,
    /// User and group to run as: PostgreSQL refuses root.
    owner: Option<(u32, u32)>,
    process: Option<Child>,
    pooler: OnceLock<PgBouncer>,
}

impl Postgres {
    /// Creates a database cluster and starts a server on it.
    pub fn start() -> Postgres {
        Postgres::start_with(|postgres| {
            postgres.create_files();
            fs::write(postgres.directory().join("db/postgresql.conf"), POSTGRESQL_CONF).unwrap();
            fs::write(postgres.directory().join("db/pg_hba.conf"), [SUPERUSER_HBA, OTHERS_HBA].concat()).unwrap();
        })
    }

    /// Starts a standby that streams from this server.
    pub fn standby(&self) -> Postgres {
        // Without a slot, a small WAL would be recycled under it.
        self.set("wal_keep_size", "64MB");
        Postgres::start_with(|standby| {
            let arguments = ["-D", "db", "-R", "-N", "-c", "fast", "-d", &self.dsn()];
            assert!(standby.command("pg_basebackup").args(arguments).status().unwrap().success());
        })
    }

    fn start_with(create_files: impl FnOnce(&Postgres)) -> Postgres {
        let directory = tempfile::tempdir().unwrap();
        let is_root = directory.path().metadata().unwrap().uid() == 0;
        let owner = is_root.then(|| id("-u").zip(id("-g")).expect("a user `postgres`, since PostgreSQL refuses root"));
        let programs = programs().expect("PostgreSQL is installed, with initdb on the PATH");
        chown(directory.path(), owner.map(|(user, _)| user), owner.map(|(_, group)| group)).unwrap();
        let mut postgres = Postgres { port: 0, programs, directory, owner, process: None, pooler: OnceLock::new() };
        create_files(&postgres);
        for _ in 0..PORT_TRIES_MAX {
            postgres.port = free_port();
            if postgres.launch() {
                return postgres;
            }
        }
        panic!("PostgreSQL does not start: {}", postgres.log());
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
            let path = self.directory().join("db").join(name);
            fs::copy(from, &path).unwrap();
            fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
            chown(path, self.owner.map(|(user, _)| user), None).unwrap();
        }
        let settings = format!("{POSTGRESQL_CONF}ssl = on\nssl_ca_file = 'root.crt'\n");
        fs::write(self.directory().join("db/postgresql.conf"), settings).unwrap();
        fs::write(self.directory().join("db/pg_hba.conf"), [SUPERUSER_HBA, hba].concat()).unwrap();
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
        Session(self.psql(&self.dsn()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// A fast shutdown.
    pub fn stop(&mut self) {
        self.stop_with("INT");
    }

    /// An immediate shutdown, after which PostgreSQL recovers from its WAL.
    pub fn crash(&mut self) {
        self.stop_with("QUIT");
    }

    /// Stops the server if it is running, and starts it on the same port.
    pub fn restart(&mut self) {
        self.stop();
        wait_until("PostgreSQL has its port again", || self.launch());
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.path().join("log")).unwrap_or_default()).into()
    }

    /// initdb takes longer than most tests, so it runs once per test program and its files are kept in memory.
    fn create_files(&self) {
        static ARCHIVE: OnceLock<Vec<u8>> = OnceLock::new();
        let tar = |arguments: [&str; 3]| {
            assert!(Command::new("tar").args(arguments).current_dir(self.directory.path()).status().unwrap().success());
        };
        let path = self.directory.path().join("db.tar");
        let archive = ARCHIVE.get_or_init(|| {
            let arguments = "-D db -U postgres -A trust -E UTF8 --no-locale --no-sync --wal-segsize=1".split(' ');
            let output = self.command("initdb").args(arguments).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            tar(["-cf", "db.tar", "db"]);
            fs::read(&path).unwrap()
        });
        fs::write(&path, archive).unwrap();
        tar(["-xf", "db.tar", "db"]);
        fs::remove_file(path).unwrap();
    }

    fn launch(&mut self) -> bool {
        let log = fs::File::create(self.directory.path().join("log")).unwrap();
        let mut command = self.command("postgres");
        self.process = Some(command.args(["-D", "db", "-p", &self.port.to_string()]).stderr(log).spawn().unwrap());
        wait_until("PostgreSQL is ready", || {
            self.process.take_if(|process| process.try_wait().unwrap().is_some());
            self.process.is_none() || self.log().contains("is ready to accept")
        });
        self.process.is_some()
    }

    fn stop_with(&mut self, signal: &str) {
        if let Some(mut process) = self.process.take() {
            let _ = self.command("pg_ctl").args(["kill", signal, &process.id().to_string()]).status();
            let _ = process.wait();
        }
    }

    fn psql(&self, dsn: &str) -> Command {
        let mut command = self.command("psql");
        command.args(["-XqAt", "-v", "ON_ERROR_STOP=1", dsn]);
        command
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// One of PostgreSQL's programs, or any by its absolute path, to be run as its user.
    pub(super) fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env_clear().current_dir(self.directory.path()).stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}

/// A running psql.
pub struct Session(Child);

impl Session {
    /// Sends statements without waiting for their results.
    pub fn send(&mut self, sql: &str) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{sql};").unwrap();
    }

    /// Runs statements, each in its own transaction unless one was begun, and returns their rows.
    pub fn sql(&mut self, sql: &str) -> String {
        self.send(&format!("{sql};\n\\echo end"));
        let mut rows = Vec::new();
        for line in BufReader::new(self.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap) {
            if line == "end;" {
                return rows.join("\n");
            }
            rows.push(line);
        }
        panic!("psql failed at {sql}");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The directory of initdb: from the PATH, or else from Debian's newest installed version.
fn programs() -> Option<PathBuf> {
    if let Some(program) = env::var_os("PINION_TEST_POSTGRES") {
        return Some(Path::new(&program).canonicalize().ok()?.parent()?.into());
    }
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut debian: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    debian.sort();
    let path = env::var_os("PATH").unwrap_or_default();
    let mut directories = env::split_paths(&path).chain(debian.into_iter().rev());
    directories.find_map(|directory| Some(directory.join("initdb").canonicalize().ok()?.parent()?.into()))
}

fn id(flag: &str) -> Option<u32> {
    let output = Command::new("id").args([flag, "postgres"]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}
