//! A PostgreSQL server in a temporary directory and on a free loopback port.
//!
//! Its superuser can run programs, so it has a random password, which is kept in a private directory.

use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use super::session::Session;
use crate::program::{on_path, tied};
use crate::timer::Timer;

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
    child: Option<Child>,
    directory: TempDir,
}

impl Instance {
    /// Creates an empty database with these lines of postgresql.conf. `programs` is the directory of initdb.
    pub fn create(programs: Option<&Path>, settings: &str) -> io::Result<Instance> {
        let missing = "PostgreSQL is missing: install it (apt install postgresql), or put its initdb on PATH";
        let programs = programs.map(Path::to_owned).or_else(installed).ok_or_else(|| io::Error::other(missing))?;
        let instance = Instance::empty(programs, RandomState::new().hash_one(0).to_string())?;
        instance.write("password", &instance.password)?;
        instance.run("initdb", "-U postgres -A password --pwfile password -E UTF8 --no-locale --no-sync")?;
        fs::write(instance.directory().join("db/postgresql.conf"), [SETTINGS, settings].concat())?;
        Ok(instance)
    }

    /// An instance with the same password and no files yet, for `copy_from`.
    pub fn sibling(&self) -> io::Result<Instance> {
        Instance::empty(self.programs.clone(), self.password.clone())
    }

    fn empty(programs: PathBuf, password: String) -> io::Result<Instance> {
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("pinion-origin-").permissions(private).tempdir()?;
        let owner = if geteuid().is_root() { Some((account("-u")?, account("-g")?)) } else { None };
        chown(directory.path(), owner.unzip().0, owner.unzip().1)?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        Ok(Instance { port, password, programs, owner, child: None, directory })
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
        let log = self.directory().join("log");
        let mut command = self.command(&self.programs.join("postgres"));
        command.args(["-D", "db", "-p", &self.port.to_string()]).stdout(Stdio::null()).stderr(File::create(&log)?);
        self.child = Some(command.spawn()?);
        timer.until("PostgreSQL is ready", || match self.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
            Some(_) => Err(failure(&fs::read(&log)?)),
            None => Ok(self.session().is_ok()),
        })
    }

    /// Stops it: cleanly with `Signal::INT`, or as in a crash with `Signal::QUIT`. SIGKILL would leave its child
    /// processes and shared memory behind.
    pub fn stop(&mut self, signal: Signal) {
        if let Some(mut child) = self.child.take()
            && let Ok(None) = child.try_wait()
        {
            let _ = kill_process(Pid::from_child(&child), signal);
            let _ = child.wait();
        }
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

    /// A command that runs in its directory, as its user.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = tied(program);
        command.env_clear().current_dir(self.directory()).process_group(0).stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }

    fn run(&self, program: &str, flags: &str) -> io::Result<()> {
        let output = self.command(&self.programs.join(program)).args(["-D", "db"]).args(flags.split(' ')).output()?;
        if output.status.success() { Ok(()) } else { Err(failure(&output.stderr)) }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.stop(Signal::QUIT);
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

fn failure(log: &[u8]) -> io::Error {
    io::Error::other(format!("PostgreSQL did not start: {}", String::from_utf8_lossy(log).trim().replace('\n', " / ")))
}
