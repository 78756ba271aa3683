//! A PgBouncer in transaction mode, in front of a test's PostgreSQL.

use std::fs;
use std::path::Path;
use std::process::Child;

use super::{Postgres, free_port};
use crate::wait_until;

/// A running PgBouncer, stopped on drop. Every client becomes the superuser.
pub struct PgBouncer {
    port: u16,
    process: Child,
}

impl PgBouncer {
    /// Starts it with at most `pool_size` connections to PostgreSQL.
    pub fn start(postgres: &Postgres, pool_size: usize) -> PgBouncer {
        let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
        let program = path.split(':').map(|directory| Path::new(directory).join("pgbouncer")).find(|it| it.is_file());
        let (program, mut started) = (program.expect("pgbouncer is installed"), None);
        wait_until("PgBouncer has a port", || {
            let port = free_port();
            let [settings, log] =
                ["ini", "log"].map(|extension| postgres.directory().join(format!("{port}.{extension}")));
            let text = format!(
                "[databases]\npostgres = {}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
                 auth_type = any\n\
                 unix_socket_dir =\npool_mode = transaction\ndefault_pool_size = {pool_size}\n\
                     server_login_retry = 0.1\n",
                postgres.dsn()
            );
            fs::write(&settings, text).unwrap();
            let process = postgres.command(&program).arg(settings).stderr(fs::File::create(&log).unwrap()).spawn();
            let mut pooler = PgBouncer { port, process: process.unwrap() };
            let is_up = || fs::read_to_string(&log).unwrap().contains("process up");
            wait_until("PgBouncer is ready", || is_up() || pooler.process.try_wait().unwrap().is_some());
            started = is_up().then_some(pooler);
            started.is_some()
        });
        started.unwrap()
    }

    /// The connection string that leads through it.
    pub fn dsn(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres dbname=postgres", self.port)
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
