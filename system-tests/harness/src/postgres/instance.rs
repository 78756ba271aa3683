//! A PostgreSQL server in a temporary directory and on a free loopback port.
//!
//! Its superuser can run programs, so it has a random password, which is kept in a private directory.

use std::fs::{self, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::geteuid;
use tempfile::TempDir;

use super::session::Session;
use crate::ports::Ports;
use crate::process::{Log, Process, Signal};
use crate::program::{on_path, tied};
use crate::timer::Timer;

/// The lines of postgresql.conf that every instance has.
const SETTINGS: &str = "listen_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = off\nautovacuum = off\n\
                        wal_level = logical\n";

/// An instance, stopped on drop.
pub struct Instance {
    /// Its port on 127.0.0.1.
    pub port: u16,
    /// The superuser's password.
    pub password: String,
    programs: PathBuf,
    /// The user and group to run as, because PostgreSQL refuses root.
    owner: Option<(u32, u32)>,
    /// The latest process. It is declared before its directory, so that it is stopped first.
    process: Option<Process>,
    directory: TempDir,
    _claim: Ports,
}

impl Instance {
    /// Creates an empty database with these lines of postgresql.conf. `programs` is the directory of initdb.
    pub fn create(programs: Option<&Path>, settings: &str) -> io::Result<Instance> {
        let instance = Instance::empty(programs)?;
        instance.write("password", &instance.password)?;
        instance.run("initdb", "-U postgres -A password --pwfile password -E UTF8 --no-locale --no-sync")?;
        instance.configure(settings).map(|()| instance)
    }

    /// An instance without files. `programs` is the directory of initdb, by default that of the installed version.
    pub fn empty(programs: Option<&Path>) -> io::Result<Instance> {
        let missing = "PostgreSQL is missing: install it (apt install postgresql), or put its initdb on PATH";
        let programs = programs.map(Path::to_owned).or_else(installed).ok_or_else(|| io::Error::other(missing))?;
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("pinion-origin-").permissions(private).tempdir()?;
        let owner = if geteuid().is_root() { Some((account("-u")?, account("-g")?)) } else { None };
        chown(directory.path(), owner.unzip().0, owner.unzip().1)?;
        let (claim, password) = (Ports::claim(1)?, RandomState::new().hash_one(0).to_string());
        Ok(Instance { port: claim[0], password, programs, owner, process: None, directory, _claim: claim })
    }

    /// An instance with the same password and no files yet, for `copy_from`.
    pub fn sibling(&self) -> io::Result<Instance> {
        Ok(Instance { password: self.password.clone(), ..Instance::empty(Some(&self.programs))? })
    }

    /// Replaces postgresql.conf with the common settings and these lines.
    pub fn configure(&self, settings: &str) -> io::Result<()> {
        self.write("db/postgresql.conf", &[SETTINGS, settings].concat())
    }

    /// Replaces its files by those of a standby of `primary`. It must be stopped.
    pub fn copy_from(&self, primary: &Instance) -> io::Result<()> {
        let _ = fs::remove_dir_all(self.directory().join("db"));
        self.write("passwords", &format!("*:*:*:*:{}", self.password))?;
        let source =
            format!("postgres://postgres@127.0.0.1:{}?passfile={}/passwords", primary.port, self.directory().display());
        self.run("pg_basebackup", &format!("-R -N -c fast -d {source}"))
    }

    /// Starts it, and waits until it takes connections.
    pub fn start(&mut self, timer: &Timer<'_>) -> io::Result<()> {
        let (mut command, log) = (self.command("postgres"), self.directory().join("log"));
        command.args(["-D", "db", "-p", &self.port.to_string()]);
        let process = self.process.insert(Process::spawn(&mut command, Log::File(&log))?);
        process.drop_signal = Signal::QUIT;
        timer.until("PostgreSQL is ready", || match process.end() {
            Some(end) => Err(failure(&end)),
            None => Ok(process.log().contains("is ready to accept")),
        })
    }

    /// Stops it: cleanly with `Signal::INT`, or as in a crash with `Signal::QUIT`. SIGKILL would leave its child
    /// processes and shared memory behind.
    pub fn stop(&mut self, signal: Signal) {
        let _ = self.process.as_mut().map(|process| process.stop(signal));
    }

    /// Its log since the last start.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Its private directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A connection string with its login, for these ports.
    pub fn dsn(&self, ports: &[u16]) -> String {
        let hosts = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",");
        format!("postgres://postgres:{}@{hosts}/postgres", self.password)
    }

    /// A new connection.
    pub fn session(&self) -> io::Result<Session> {
        Session::connect(self.port, &self.password)
    }

    /// Writes a file into its directory that only its user can read.
    pub fn write(&self, name: &str, content: &str) -> io::Result<()> {
        let path = self.directory().join(name);
        fs::write(&path, content)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown(path, self.owner.unzip().0, self.owner.unzip().1)
    }

    /// One of PostgreSQL's programs, or any by its absolute path, that runs in its directory and as its user.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = tied(self.programs.join(program));
        command.env_clear().current_dir(self.directory()).process_group(0).stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }

    /// Runs one of its programs on the data directory, `db`.
    pub fn run(&self, program: &str, flags: &str) -> io::Result<()> {
        let output = self.command(program).args(["-D", "db"]).args(flags.split(' ')).output()?;
        if output.status.success() { Ok(()) } else { Err(failure(&String::from_utf8_lossy(&output.stderr))) }
    }
}

/// The directory of initdb: on PATH, or else that of Debian's newest version.
fn installed() -> Option<PathBuf> {
    let debian = || {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        versions.map(|version| version.path().join("bin/initdb")).filter(|path| path.is_file()).max()
    };
    Some(on_path("initdb").or_else(debian)?.canonicalize().ok()?.parent()?.into())
}

fn account(flag: &str) -> io::Result<u32> {
    let output = Command::new("id").args([flag, "postgres"]).output().ok();
    let id = output.and_then(|output| String::from_utf8_lossy(&output.stdout).trim().parse().ok());
    id.ok_or_else(|| io::Error::other("PostgreSQL refuses root, and there is no user postgres: run as another user"))
}

fn failure(log: &str) -> io::Error {
    io::Error::other(format!("PostgreSQL did not start: {}", log.trim().replace('\n', " / ")))
}
