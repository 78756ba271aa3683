//! A PgBouncer in transaction mode, in front of a test's PostgreSQL.

use std::path::Path;

use harness::process::{Log, Process};

use super::Postgres;

/// A running PgBouncer, stopped on drop. Every client becomes the superuser.
pub struct PgBouncer(Process);

impl PgBouncer {
    /// Starts it with at most `pool_size` connections to PostgreSQL.
    pub fn start(postgres: &Postgres, pool_size: usize) -> PgBouncer {
        let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
        let program = path.split(':').map(|directory| Path::new(directory).join("pgbouncer")).find(|it| it.is_file());
        let program = program.expect("pgbouncer is installed");
        let command = |ports: &[u16]| {
            let (port, dsn, mut command) = (ports[0], postgres.dsn(), postgres.instance.command(&program));
            let text = format!(
                "[databases]\npostgres = {dsn}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
                 auth_type = any\nunix_socket_dir =\npool_mode = transaction\ndefault_pool_size = {pool_size}\n\
                 server_login_retry = 0.1\n"
            );
            let file = format!("{port}.ini");
            command.arg(&file);
            postgres.instance.write(&file, &text).map(|()| command)
        };
        PgBouncer(Process::serve(1, Log::Temporary, command).expect("PgBouncer starts"))
    }

    /// The connection string that leads through it.
    pub fn dsn(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres dbname=postgres", self.0.ports[0])
    }
}
