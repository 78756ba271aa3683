//! The parts that send GETs to one server and count the database queries: expiry, zipf and hot.

use std::time::Duration;
use std::{io, thread};

use harness::keys::{KeyDraw, Popularity};
use harness::stats::grouped;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::Context;
use super::client_pool::{Client, ClientPool, DEPTH_MAX};
use super::outcome::Reads;
use super::postgres::{check, key};
use super::servers::Servers;

const EXPIRY_KEYS: u64 = 1000;
const EXPIRY_CONNECTIONS: usize = 1000;
/// Much longer than it takes to answer all GETs in flight.
const EXPIRY_TTL_S: f64 = 2.0;
const ZIPF_CONNECTIONS: usize = 50;
const ZIPF_DEPTH: usize = 16;
const HOT_RATE: u64 = 50_000;
const HOT_TTL_S: f64 = 0.2;
const HOT_CONNECTIONS: usize = 4;
const HOT_PAUSE: Duration = Duration::from_micros(200);
const HOT_SETTINGS: [(&str, &str); 3] = [
    ("early refresh, stale-while-revalidate 1 s", "stale-while-revalidate-s = 1"),
    ("early refresh", ""),
    ("none", "beta = 0"),
];

/// Keys that were filled together expire under load. The first fill is not counted.
pub fn expiry(context: &Context<'_>) -> io::Result<Reads> {
    let (progress, ttl_s) = (context.timer.begin("expiry"), EXPIRY_TTL_S);
    let expiries = (context.options.seconds as f64 / 2.0 / ttl_s).ceil();
    let mut servers = Servers::start(context, 1, &format!("ttl-s = {ttl_s}\nbeta = 0\njitter = 0"))?;
    let mut client_pool = ClientPool::connect(servers.address(), EXPIRY_CONNECTIONS, &context.timer)?;
    let (elapsed_s, mut rng) = (stopwatch(context), Xoshiro256PlusPlus::seed_from_u64(1));
    get_all(&mut client_pool, 1, 0..EXPIRY_KEYS)?;
    let before = servers.counts()?;
    // End the run halfway between two expiries, so that the number of expiries is unambiguous.
    let shares = std::iter::repeat_with(|| elapsed_s() / ttl_s / (expiries + 0.5)).take_while(|share| *share < 1.0);
    let ids = shares.inspect(|share| progress.set(*share)).flat_map(|_| 0..EXPIRY_KEYS);
    let reads = get_all(&mut client_pool, DEPTH_MAX, ids.map(|_| rng.random_range(0..EXPIRY_KEYS)))?;
    let (seconds, counts) = (elapsed_s(), servers.counts()?.since(before));
    Ok(Reads { name: load_name(&client_pool, DEPTH_MAX), keys: EXPIRY_KEYS, ttl_s, seconds, reads, counts })
}

/// Skewed reads of the whole table; nothing expires.
pub fn zipf(context: &Context<'_>) -> io::Result<Reads> {
    let (progress, keys, ttl_s) = (context.timer.begin("zipf"), context.options.rows, 86_400.0);
    let mut servers = Servers::start(context, 1, &format!("ttl-s = {ttl_s}"))?;
    let mut client_pool = ClientPool::connect(servers.address(), ZIPF_CONNECTIONS, &context.timer)?;
    let mut draw = KeyDraw::new(Popularity::Zipf { alpha: 0.99 }, keys);
    let (before, elapsed_s, mut rng) = (servers.counts()?, stopwatch(context), Xoshiro256PlusPlus::seed_from_u64(1));
    let ids = (0..context.options.reads).map(|sent| {
        progress.set(sent as f64 / context.options.reads as f64);
        draw.draw(&mut rng)
    });
    let reads = get_all(&mut client_pool, ZIPF_DEPTH, ids)?;
    let (seconds, counts) = (elapsed_s(), servers.counts()?.since(before));
    Ok(Reads { name: load_name(&client_pool, ZIPF_DEPTH), keys, ttl_s, seconds, reads, counts })
}

/// Reads one key at a fixed rate, in one run for each kind of stampede protection. The first fill is not counted.
pub fn hot(context: &Context<'_>) -> io::Result<Vec<Reads>> {
    let (progress, length_s, mut runs) = (context.timer.begin("hot"), context.options.seconds as f64, Vec::new());
    for (name, settings) in HOT_SETTINGS {
        let mut servers = Servers::start(context, 1, &format!("ttl-s = {HOT_TTL_S}\njitter = 0\n{settings}"))?;
        let mut client_pool = ClientPool::connect(servers.address(), HOT_CONNECTIONS, &context.timer)?;
        // Read a different key first, to open the database connection. Otherwise the hot key's first fill would be
        // slow, and its first refresh would start too early.
        servers.read(1, 1)?;
        servers.read(0, 1)?;
        let (before, elapsed_s, mut reads) = (servers.counts()?, stopwatch(context), 0);
        while elapsed_s() < length_s {
            thread::sleep(HOT_PAUSE);
            let due = (elapsed_s() * HOT_RATE as f64) as u64;
            reads += get_all(&mut client_pool, DEPTH_MAX, (reads..due).map(|_| 0).take(HOT_CONNECTIONS * DEPTH_MAX))?;
            progress.set((runs.len() as f64 + elapsed_s() / length_s) / HOT_SETTINGS.len() as f64);
        }
        let (seconds, counts) = (elapsed_s(), servers.counts()?.since(before));
        runs.push(Reads { name: name.into(), keys: 1, ttl_s: HOT_TTL_S, seconds, reads, counts });
    }
    Ok(runs)
}

/// Reads and checks products, with `depth` GETs in flight on each connection. Returns their number.
fn get_all(client_pool: &mut ClientPool<'_>, depth: usize, ids: impl Iterator<Item = u64>) -> io::Result<u64> {
    let (mut ids, mut reads) = (ids.fuse(), 0);
    let mut ask = |client: &mut Client| {
        if let Some(id) = ids.next() {
            client.queue(id, &["GET", &key(id)]);
        }
    };
    (0..depth).for_each(|_| client_pool.clients.iter_mut().for_each(&mut ask));
    client_pool.run(|client, id, reply| {
        reads += 1;
        ask(client);
        check(reply, id, 1)
    })?;
    Ok(reads)
}

/// Returns a function that gives the seconds since this call.
fn stopwatch(context: &Context<'_>) -> impl Fn() -> f64 {
    let start = context.timer.now();
    move || (context.timer.now() - start) as f64 / 1e9
}

fn load_name(client_pool: &ClientPool<'_>, depth: usize) -> String {
    format!("{} connections × {depth} GETs", grouped(client_pool.clients.len() as u64))
}
