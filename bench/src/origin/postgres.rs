//! The benchmark's PostgreSQL, with its table of products.

use std::io;
use std::path::Path;

use client::Value;
use harness::postgres::instance::Instance;
use harness::postgres::session::Session;
use harness::query::shown;
use harness::timer::Timer;

use super::NODES_MAX;

/// The query that is counted.
pub const READ: &str = "SELECT id, body, version FROM product WHERE id = ANY($1)";
const SETTINGS: &str = "shared_buffers = 256MB\nmax_connections = 300\nshared_preload_libraries = pg_stat_statements\n";
const INSERT_ROWS_MAX: u64 = 50_000;

/// A running instance, stopped on drop.
pub struct Postgres(Instance);

impl Postgres {
    /// Starts it with the products `0..row_count`, each at version 1.
    pub fn start(row_count: u64, timer: &Timer<'_>) -> io::Result<Postgres> {
        let progress = timer.begin("starting PostgreSQL");
        // Allow spare WAL senders: a node that reconnects briefly holds two.
        let slots = 2 * NODES_MAX;
        let settings = format!("{SETTINGS}max_wal_senders = {slots}\nmax_replication_slots = {slots}\n");
        let mut postgres = Postgres(Instance::create(None, &settings)?);
        postgres.0.start(timer)?;
        let mut session = postgres.session()?;
        session.run("CREATE TABLE product (id bigint PRIMARY KEY, body text, version bigint)")?;
        for first in (0..row_count).step_by(INSERT_ROWS_MAX as usize) {
            timer.check()?;
            let ids = format!("generate_series({first}, {}) id", row_count.min(first + INSERT_ROWS_MAX) - 1);
            session.run(&format!("INSERT INTO product SELECT id, 'product ' || id || ' version 1', 1 FROM {ids}"))?;
            progress.set(first as f64 / row_count as f64);
        }
        session.run("ANALYZE product; CREATE EXTENSION pg_stat_statements")?;
        session.run("CREATE PUBLICATION cache_pub FOR TABLE product")?;
        Ok(postgres)
    }

    /// Its private directory.
    pub fn directory(&self) -> &Path {
        self.0.directory()
    }

    /// The connection string for the servers.
    pub fn dsn(&self) -> String {
        self.0.dsn(&[self.0.port])
    }

    /// A new connection.
    pub fn session(&self) -> io::Result<Session> {
        self.0.session()
    }

    /// Drops the replication slots of servers that have ended.
    pub fn drop_slots(&self, timer: &Timer<'_>) -> io::Result<()> {
        let mut session = self.session()?;
        let active = "SELECT 1 FROM pg_replication_slots WHERE active";
        timer.until("the replication slots are free", || Ok(session.run(active)?.is_empty()))?;
        session.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots").map(drop)
    }
}

/// The key of a product.
pub fn key(id: u64) -> String {
    format!("product:{id}")
}

/// The value of a product.
pub fn body(id: u64, version: u64) -> String {
    format!("product {id} version {version}")
}

/// An error unless `reply` is this version of the product.
pub fn check(reply: &Value, id: u64, version: u64) -> io::Result<()> {
    expect(reply, &Value::Bulk(body(id, version).into()))
}

/// An error unless the two are equal.
pub fn expect(reply: &Value, expected: &Value) -> io::Result<()> {
    let text = |value: &Value| match value {
        Value::Bulk(text) | Value::Simple(text) | Value::Error(text) => shown(text),
        other => format!("{other:?}"),
    };
    match reply == expected {
        true => Ok(()),
        false => Err(io::Error::other(format!("wrong reply: `{}` instead of `{}`", text(reply), text(expected)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_version_of_the_right_product_passes() {
        assert!(check(&Value::Bulk("product 7 version 2".into()), 7, 2).is_ok());
        for reply in [Value::Bulk("product 7 version 1".into()), Value::Bulk("product 8 version 2".into()), Value::Null]
        {
            assert!(check(&reply, 7, 2).is_err(), "{reply:?}");
        }
    }
}
