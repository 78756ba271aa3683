//! Measures what changes cost: the rate of writing through, the waits for a hot key that keeps changing, and the load
//! that watching an idle database puts on it.

use std::fmt::Write;
use std::time::Duration;
use std::{io, thread};

use client::Value;
use harness::clock::Nanos;
use harness::cpu;

use super::Context;
use super::outcome::{Changing, Idle, Writes};
use super::postgres::{body, key};
use super::servers::Servers;

const PIPELINE: u64 = 1000;
const WRITE: &str = "write = 'UPDATE product SET body = $2 WHERE id = $1'";
const INVALIDATE: &str = "invalidate = { publication = 'cache_pub', table = 'product', key = 'id' }";
const READ_PAUSE_NS: Nanos = 1_000_000;
const READS_PER_CHANGE: u64 = 100;
const TEMPLATE_COUNT: u64 = 20;
const TABLE_COUNT: u64 = 1000;

/// Writes every row's own value back, in pipelines of SETs on one connection.
pub fn writes(context: &Context<'_>) -> io::Result<Writes> {
    let (timer, progress) = (&context.timer, context.timer.begin("writes"));
    let mut servers = Servers::start(context, 1, &format!("{WRITE}\n{INVALIDATE}"))?;
    let (start, length, mut writes, mut errors) = (timer.now(), duration_ns(context), 0, 0);
    while timer.now() - start < length {
        timer.check()?;
        let connection = &mut servers.connections[0];
        let ids = (writes..writes + PIPELINE).map(|count| count % context.options.rows);
        ids.for_each(|id| connection.send(["SET", &key(id), &body(id, 1)]));
        for _ in 0..PIPELINE {
            errors += u64::from(matches!(connection.receive()?, Value::Error(_)));
        }
        writes += PIPELINE;
        progress.set((timer.now() - start) as f64 / length as f64);
    }
    let seconds = (timer.now() - start) as f64 / 1e9;
    Ok(Writes { pipeline: PIPELINE, writes, errors, seconds, transactions: servers.origin_stat("writes")? })
}

/// Reads one key 1,000 times a second while its row is updated 10 times a second.
pub fn changing(context: &Context<'_>) -> io::Result<Changing> {
    let (timer, progress) = (&context.timer, context.timer.begin("changing"));
    let mut servers = Servers::start(context, 1, INVALIDATE)?;
    servers.read(0, 1)?;
    let (start, reads, first_misses) =
        (timer.now(), duration_ns(context) / READ_PAUSE_NS, servers.origin_stat("misses")?);
    // Each reply is read a little later, so that a read that waits does not hold back the next ones.
    for count in 0..reads {
        timer.check()?;
        thread::sleep(Duration::from_nanos((start + count * READ_PAUSE_NS).saturating_sub(timer.now())));
        servers.connections[0].send(["GET", &key(0)]);
        servers.connections[0].flush()?;
        if count % READS_PER_CHANGE == 0 {
            servers.session.send("UPDATE product SET version = 1 WHERE id = 0")?;
        } else if count % READS_PER_CHANGE == READS_PER_CHANGE - 1 {
            servers.session.receive()?;
            (0..READS_PER_CHANGE).try_for_each(|_| super::postgres::check(&servers.connections[0].receive()?, 0, 1))?;
            progress.set(count as f64 / reads as f64);
        }
    }
    let (misses, changes) = (servers.origin_stat("misses")? - first_misses, servers.origin_stat("changes")?);
    Ok(Changing { reads, changes, misses })
}

/// The CPU time of PostgreSQL with 20 templates and 1,000 published tables: with no other load, and while another
/// table gets 20 commits a second, each of which makes the server look at the catalog.
pub fn idle(context: &Context<'_>) -> io::Result<Idle> {
    let (timer, progress, mut session) = (&context.timer, context.timer.begin("idle"), context.postgres.session()?);
    let mut settings = format!("{INVALIDATE}\n");
    for table in 0..TABLE_COUNT {
        let sql = format!(
            "CREATE TABLE t{table} (id int PRIMARY KEY, body text); ALTER PUBLICATION cache_pub ADD TABLE t{table}"
        );
        session.run(&sql)?;
    }
    for table in 1..TEMPLATE_COUNT {
        let (dsn, invalidate) = (context.postgres.dsn(), INVALIDATE.replace("product", &format!("t{table}")));
        let read = format!("SELECT id, body FROM t{table} WHERE id = ANY($1)");
        let _ = writeln!(
            settings,
            "[[origin]]\nname = 't{table}'\ndsn = '{dsn}'\nkey = 't{table}:{{id:i64}}'\nread = '{read}'\n{invalidate}"
        );
    }
    let _servers = Servers::start(context, 1, &settings)?;
    let pids = session.run("SELECT pid FROM pg_stat_activity WHERE application_name = 'pinion'")?;
    let mut percents = [0.0; 2];
    for (phase, percent) in percents.iter_mut().enumerate() {
        let (start, spent_ns) = (timer.now(), cpu_ns(&pids)?);
        while timer.now() - start < duration_ns(context) {
            timer.check()?;
            if phase == 1 {
                session.run("INSERT INTO t999 VALUES (1); DELETE FROM t999")?;
            }
            thread::sleep(Duration::from_millis(50));
        }
        *percent = 100.0 * (cpu_ns(&pids)? - spent_ns) as f64 / (timer.now() - start) as f64;
        progress.set(0.5);
    }
    Ok(Idle { templates: TEMPLATE_COUNT, tables: TABLE_COUNT, idle_percent: percents[0], busy_percent: percents[1] })
}

fn duration_ns(context: &Context<'_>) -> Nanos {
    context.options.seconds * 1_000_000_000
}

/// The CPU time that these processes have used.
fn cpu_ns(pids: &[String]) -> io::Result<u64> {
    pids.iter().map(|pid| cpu::process_ns(pid.parse().map_err(io::Error::other)?)).sum()
}
