//! The thundering herd: all clients miss the same key, alternately with cache-aside and with read-through.
//!
//! Invariant: in both variants no query finishes until every client has missed. Sending 10,000 GETs takes longer than a
//! query, so most would otherwise be hits.

use std::io;

use client::Value;
use harness::postgres::session::Session;
use harness::timer::Timer;
use hdrhistogram::Histogram;

use super::Context;
use super::client_pool::ClientPool;
use super::outcome::{Herd, Side};
use super::postgres::{READ, check, key};
use super::servers::Servers;
use crate::load::counters::latency_histogram;
use crate::load::report::Latency;

const WAVES: u64 = 5;
const POOL: usize = 32;

/// Runs all waves.
pub fn measure(context: &Context<'_>) -> io::Result<Herd> {
    let (timer, clients) = (&context.timer, context.options.clients);
    let progress = timer.begin("herd");
    let mut servers = Servers::start(context, 1, "")?;
    let client_pool = ClientPool::connect(servers.address(), clients as usize, timer)?;
    // Warm up both variants, so that connecting to the database and preparing the query are not measured.
    let mut pool = (0..POOL).map(|_| context.postgres.session()).collect::<io::Result<Vec<_>>>()?;
    pool.iter_mut().try_for_each(|session| session.run(&format!("PREPARE product AS {READ}")).map(drop))?;
    servers.read(WAVES, 1)?;
    let mut waves = Waves { servers, client_pool, pool, timer };
    let mut sides = [Waves::cache_aside, Waves::read_through].map(|wave| (wave, 0, latency_histogram()));
    for id in 0..WAVES {
        for (wave, queries, times) in &mut sides {
            let before = waves.servers.counts()?;
            wave(&mut waves, id, times)?;
            *queries += waves.servers.counts()?.since(before).queries;
        }
        progress.set((id + 1) as f64 / WAVES as f64);
    }
    let [without, with] = sides.map(|(_, queries, times)| Side { queries, latency: Latency::of(&times) });
    Ok(Herd { clients, waves: WAVES, pool: POOL, without, with })
}

struct Waves<'a> {
    servers: Servers,
    client_pool: ClientPool<'a>,
    pool: Vec<Session>,
    timer: &'a Timer<'a>,
}

impl Waves<'_> {
    fn cache_aside(&mut self, id: u64, times: &mut Histogram<u64>) -> io::Result<()> {
        let (key, query) = (format!("plain:{id}"), format!("EXECUTE product('{{{id}}}')"));
        self.client_pool.clients.iter_mut().for_each(|client| client.queue(id, &["GET", &key]));
        let (start, count) = (self.timer.now(), self.client_pool.clients.len());
        self.client_pool.expect(&Value::Null)?;
        self.pool.iter_mut().take(count).try_for_each(|session| session.send(&query))?;
        for (at, client) in self.client_pool.clients.iter_mut().enumerate() {
            let session = &mut self.pool[at % POOL];
            let row = session.receive()?;
            times.saturating_record(self.timer.now() - start);
            if at + POOL < count {
                session.send(&query)?;
            }
            let body = row.get(1).map_or("", String::as_str);
            check(&Value::Bulk(body.to_owned().into()), id, 1)?;
            client.queue(id, &["SET", &key, body]);
            client.flush()?;
        }
        self.client_pool.expect(&Value::Simple("OK".into()))
    }

    fn read_through(&mut self, id: u64, times: &mut Histogram<u64>) -> io::Result<()> {
        let misses = self.servers.origin_stat("misses")? + self.client_pool.clients.len() as u64;
        self.servers.session.run("BEGIN; LOCK product")?;
        self.client_pool.clients.iter_mut().for_each(|client| client.queue(id, &["GET", &key(id)]));
        let start = self.timer.now();
        self.client_pool.flush()?;
        self.timer.until("all clients have missed", || Ok(self.servers.origin_stat("misses")? >= misses))?;
        self.servers.session.run("COMMIT")?;
        self.client_pool.run(|_, id, reply| {
            times.saturating_record(self.timer.now() - start);
            check(reply, id, 1)
        })
    }
}
