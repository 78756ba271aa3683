//! Measures the time from sending COMMIT until tracking clients on all nodes have received the invalidation.
//!
//! Invariant: earlier pushes, such as that of the fill, are drained before the clock starts.

use std::collections::HashMap;
use std::io;

use client::{Connection, Value};
use harness::clock::Nanos;
use harness::keys::{KeyDraw, Popularity};
use harness::query::Query;
use harness::timer::{TIMEOUT, Timer};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::Context;
use super::outcome::Invalidation;
use super::postgres::{body, check, expect, key};
use super::servers::Servers;
use crate::load::counters::latency_histogram;
use crate::load::report::Latency;

const SETTINGS: &str = "invalidate = { publication = 'cache_pub', table = 'product', key = 'id' }";

/// Adds a result for each number of nodes and key distribution.
pub fn measure(context: &Context<'_>, results: &mut Vec<Invalidation>) -> io::Result<()> {
    let Context { options, timer, .. } = context;
    let popularities = [
        ("uniform", Popularity::Uniform),
        ("zipf", Popularity::Zipf { alpha: 0.99 }),
        ("drifting", Popularity::Hotspot { keys: 16.0 / options.rows as f64, requests: 0.9, every: 4 }),
    ];
    let (mut versions, mut rng) = (HashMap::new(), Xoshiro256PlusPlus::seed_from_u64(1));
    for &nodes in &options.nodes {
        let progress = timer.begin(&format!("invalidation, nodes: {nodes}"));
        let servers = Servers::start(context, nodes.into(), SETTINGS)?;
        let readers = track(&servers, &["CLIENT", "TRACKING", "ON"])?;
        let broadcast_trackers = track(&servers, &["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "product:"])?;
        let mut trackers = Trackers { servers, readers, broadcast_trackers };
        for (at, (keys, popularity)) in popularities.iter().enumerate() {
            let (mut draw, mut times) = (KeyDraw::new(popularity.clone(), options.rows), latency_histogram());
            for sample in 0..options.samples {
                timer.check()?;
                let id = draw.draw(&mut rng);
                let version = versions.entry(id).or_insert(1);
                *version += 1;
                times.saturating_record(trackers.update(id, *version, timer)?);
                progress.set((at as f64 + sample as f64 / options.samples as f64) / popularities.len() as f64);
            }
            results.push(Invalidation { nodes, keys: (*keys).into(), latency: Latency::of(&times) });
        }
    }
    Ok(())
}

struct Trackers {
    servers: Servers,
    /// One client per node that tracks the keys that it reads.
    readers: Vec<Connection>,
    /// One client per node that tracks all product keys in BCAST mode.
    broadcast_trackers: Vec<Connection>,
}

impl Trackers {
    /// Updates a cached and tracked product to `version`, and returns the time until all clients are notified.
    fn update(&mut self, id: u64, version: u64, timer: &Timer<'_>) -> io::Result<Nanos> {
        let (key, body, reader) = (key(id), body(id, version), &mut self.readers[self.servers.owner(id)]);
        // A tracked read that misses is invalidated at once, so another connection fills the key.
        self.servers.read(id, version - 1)?;
        ask(reader, &["GET", &key], |reply| check(reply, id, version - 1))?;
        let session = &mut self.servers.session;
        session.run(&format!("BEGIN; UPDATE product SET body = '{body}', version = {version} WHERE id = {id}"))?;
        for connection in self.broadcast_trackers.iter_mut().chain([&mut *reader]) {
            ask(connection, &["PING"], |reply| expect(reply, &Value::Simple("PONG".into())))?;
        }
        let start = timer.now();
        session.send("COMMIT")?;
        await_invalidation(reader, &key, "tracking")?;
        self.broadcast_trackers.iter_mut().try_for_each(|connection| await_invalidation(connection, &key, "BCAST"))?;
        let took_ns = timer.now() - start;
        self.servers.read(id, version)?;
        self.servers.session.receive()?;
        Ok(took_ns)
    }
}

fn track(servers: &Servers, args: &[&str]) -> io::Result<Vec<Connection>> {
    let connect = |address| {
        let mut connection = Connection::connect(address, TIMEOUT)?;
        connection.call(["HELLO", "3"])?;
        connection.text(args).map(|_| connection)
    };
    servers.nodes.all.iter().map(|node| node.address).map(connect).collect()
}

/// Sends a request, skips pushes, and checks the reply.
fn ask(connection: &mut Connection, args: &[&str], check: impl Fn(&Value) -> io::Result<()>) -> io::Result<()> {
    connection.send(args);
    loop {
        match connection.receive()? {
            Value::Push(_) => {}
            reply => return check(&reply),
        }
    }
}

/// Waits for a push that names the key.
fn await_invalidation(connection: &mut Connection, key: &str, client: &str) -> io::Result<()> {
    let names_key =
        |push: Value| matches!(push.items(), [_, keys] if keys.items().iter().any(|item| item.as_str() == Some(key)));
    let unheard = |error| io::Error::other(format!("a {client} client got no invalidation of {key}: {error}"));
    while !connection.receive().map(names_key).map_err(unheard)? {}
    Ok(())
}
