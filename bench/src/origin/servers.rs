//! Starts one server or a cluster with a read-through template for products, and reads server and database counters.

use std::net::SocketAddr;
use std::{fs, io};

use client::Connection;
use harness::cluster::Launch;
use harness::cluster::shards::shard_of;
use harness::cluster::{Nodes, setup};
use harness::postgres::session::Session;
use harness::query::Query;
use harness::timer::TIMEOUT;

use super::outcome::Counts;
use super::postgres::{READ, check, key};
use super::{Context, SPARE_FILES};

/// A generous node timeout: with the default, many nodes on a few busy cores can fail to renew their leases in time.
const NODE_TIMEOUT_MS: &str = "5000";
const MEMORY_MB: u64 = 128;
/// Memory for each row, so that nothing is evicted.
const ITEM_BYTES_MAX: u64 = 256;

/// The running servers, killed on drop.
pub struct Servers {
    /// Their processes.
    pub nodes: Nodes,
    /// A connection to each.
    pub connections: Vec<Connection>,
    /// A connection to their database.
    pub session: Session,
}

impl Servers {
    /// Starts the servers with extra template `settings`, and waits until they are ready.
    pub fn start(context: &Context<'_>, count: usize, settings: &str) -> io::Result<Servers> {
        let Context { postgres, timer, .. } = context;
        postgres.drop_slots(timer)?;
        let mut nodes = Nodes::start(count, count, launch(context, count, settings)?)?;
        setup::await_listening(&mut (&mut nodes, timer), 0..count)?;
        if count > 1 {
            setup::form(&mut (&mut nodes, timer), count)?;
            timer.until("the cluster is up", || {
                Ok(nodes.field("cluster_state") == vec!["ok"; count] && nodes.problem().is_none())
            })?;
        }
        let connections =
            nodes.all.iter().map(|node| Connection::connect(node.address, TIMEOUT)).collect::<Result<_, _>>()?;
        let mut servers = Servers { nodes, connections, session: postgres.session()? };
        for connection in &mut servers.connections {
            timer.until("a server follows its slot", || {
                Ok(!connection.text(&["INFO", "origin"])?.contains("behind=1"))
            })?;
        }
        Ok(servers)
    }

    /// The address of the first server.
    pub fn address(&self) -> SocketAddr {
        self.nodes.all[0].address
    }

    /// Index of the node that owns a product.
    pub fn owner(&self, id: u64) -> usize {
        shard_of(client::key_slot(key(id).as_bytes()), self.connections.len())
    }

    /// Reads a product from its owner, and checks it.
    pub fn read(&mut self, id: u64, version: u64) -> io::Result<()> {
        let owner = self.owner(id);
        self.connections[owner].send(["GET", &key(id)]);
        check(&self.connections[owner].receive()?, id, version)
    }

    /// A numeric field from the first server's INFO origin.
    pub fn origin_stat(&mut self, name: &str) -> io::Result<u64> {
        let text = self.connections[0].text(&["INFO", "origin"])?;
        let value = |field: &str| field.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
        let origin_stat = text.split([':', ',', '\r']).find_map(value);
        origin_stat.ok_or_else(|| io::Error::other(format!("INFO origin has no {name}")))
    }

    /// The totals so far.
    pub fn counts(&mut self) -> io::Result<Counts> {
        let sums = self.session.run(&format!(
            "SELECT coalesce(sum(calls), 0), coalesce(sum(rows), 0) FROM pg_stat_statements \
             WHERE strpos(query, '{READ}') > 0"
        ))?;
        let sum = |at: usize| sums.get(at).map_or("", String::as_str).parse().map_err(io::Error::other);
        let (misses, refreshes) = (self.origin_stat("misses")?, self.origin_stat("refreshes")?);
        Ok(Counts { queries: sum(0)?, rows: sum(1)?, misses, refreshes })
    }
}

fn launch(context: &Context<'_>, count: usize, settings: &str) -> io::Result<Launch> {
    let (file, dsn) = (context.postgres.directory().join("pinion.toml"), context.postgres.dsn());
    let text = format!(
        "maxclients = {}\n[[origin]]\nname = 'product'\ndsn = '{dsn}'\nkey = 'product:{{id:i64}}'\nread = '{READ}'\n\
         version = 'version'\ntimeout-ms = {}\n{settings}\n",
        context.options.clients + SPARE_FILES,
        TIMEOUT.as_millis()
    );
    fs::write(&file, text)?;
    Ok(Launch {
        servers: [context.server.clone(), context.server.clone()],
        group_size: 1,
        zone_count: None,
        node_core_count: context.options.cores.into(),
        memory_mb: MEMORY_MB + ((context.options.rows * ITEM_BYTES_MAX / count as u64) >> 20),
        logs: None,
        core_count: context.core_count,
        is_cluster: count > 1,
        is_proxied: false,
        flags: vec!["--cluster-node-timeout".into(), NODE_TIMEOUT_MS.into(), file.to_string_lossy().into_owned()],
    })
}
