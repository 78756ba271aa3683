//! What applications and operators do to the database and to the server.

use clap::builder::PossibleValuesParser;
use client::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::process::{Pid, Signal, kill_process};

use super::run::Run;
use super::schema;
use crate::ops::check::{Check, Outcome};

type Action = fn(&mut Run<'_>) -> Outcome;

/// Each action with its weight.
const ACTIONS: [(&str, u32, Action); 11] = [
    ("dml", 3, dml),
    ("ddl", 8, ddl),
    ("write-through", 2, write_through),
    ("reload", 1, reload),
    ("restart-server", 3, restart_server),
    ("restart-database", 2, restart_database),
    ("switchover", 1, switchover),
    ("failover", 1, failover),
    ("stall-stream", 1, stall_stream),
    ("drop-slot", 1, drop_slot),
    ("pause-standby", 1, pause_standby),
];

pub fn all() -> impl Iterator<Item = &'static str> {
    ACTIONS.into_iter().map(|(name, ..)| name)
}

pub fn names() -> PossibleValuesParser {
    all().into()
}

pub fn draw(rng: &mut StdRng) -> &'static str {
    ACTIONS.choose_weighted(rng, |(_, weight, _)| *weight).expect("the weights are positive").0
}

pub fn perform(run: &mut Run<'_>, name: &str) -> Outcome {
    ACTIONS.iter().filter(|(known, ..)| *known == name).try_for_each(|(.., action)| action(run))
}

fn dml(run: &mut Run<'_>) -> Outcome {
    for _ in 0..run.rng.random_range(1..20) {
        let sql = schema::dml(&mut run.rng, run.record.commit_count);
        run.commit(&sql)?;
    }
    Ok(())
}

/// The last step is not followed by other changes, which could hide that it was missed.
fn ddl(run: &mut Run<'_>) -> Outcome {
    for (index, sql) in schema::ddl(&mut run.rng, run.record.commit_count).iter().enumerate() {
        if index > 0 {
            run.observe()?;
            dml(run)?;
        }
        run.note(&format!("  {}", sql.lines().next().unwrap_or_default()));
        run.commit(sql)?;
    }
    Ok(())
}

/// Writes with MSET or SET, and reads the write back at once.
fn write_through(run: &mut Run<'_>) -> Outcome {
    let mut connection = run.connect()?;
    for _ in 0..5 {
        let [key, other] = [0; 2].map(|_| format!("item:{}", run.rng.random_range(1..=4)));
        let (value, mut read) = (format!("v{}", run.record.commit_count), Value::Null);
        let words = if key == other { vec!["SET", &key, &value] } else { vec!["MSET", &key, &value, &other, &value] };
        run.change(|_| {
            connection.send(words);
            connection.send(["GET", &key]);
            read = connection.receive().and_then(|_| connection.receive()).map_err(std::io::Error::from)?;
            Ok(())
        })?;
        if read != run.history.current(&key).map_or(Value::Null, |value| Value::Bulk(value.clone().into())) {
            return Err(Check::StaleRead.violated(format!("{key} was {read:?} after its own write")));
        }
    }
    Ok(())
}

fn reload(run: &mut Run<'_>) -> Outcome {
    run.write_settings()?;
    run.signal_server(Signal::HUP)?;
    dml(run)
}

fn restart_server(run: &mut Run<'_>) -> Outcome {
    dml(run)?;
    let signal = if run.rng.random_bool(0.5) { Signal::TERM } else { Signal::KILL };
    run.signal_server(signal)?;
    if run.rng.random_bool(0.3) { ddl(run) } else { dml(run) }?;
    run.start_server()
}

/// A crash loses the last asynchronous commits.
fn restart_database(run: &mut Run<'_>) -> Outcome {
    dml(run)?;
    let signal = if run.rng.random_bool(0.5) { Signal::INT } else { Signal::QUIT };
    run.change(|run| {
        run.primary.stop(signal);
        Ok(run.primary.start(&run.timer)?)
    })?;
    dml(run)
}

fn switchover(run: &mut Run<'_>) -> Outcome {
    dml(run)?;
    promote(run, Signal::INT)
}

/// The standby lacks the last commits, which the server has already seen.
fn failover(run: &mut Run<'_>) -> Outcome {
    run.standby.stop(Signal::INT);
    dml(run)?;
    run.observe()?;
    run.primary.stop(Signal::QUIT);
    run.standby.start(&run.timer)?;
    promote(run, Signal::QUIT)
}

fn promote(run: &mut Run<'_>, signal: Signal) -> Outcome {
    run.change(|run| {
        run.primary.stop(signal);
        run.standby.session()?.run("SELECT pg_promote()")?;
        std::mem::swap(&mut run.primary, &mut run.standby);
        Ok(())
    })?;
    run.start_pooler()?;
    Ok(run.rebuild_standby()?)
}

/// Freezes the process that sends the changes.
fn stall_stream(run: &mut Run<'_>) -> Outcome {
    let pids = run.primary.session()?.run("SELECT active_pid FROM pg_replication_slots WHERE active")?;
    let pids = Vec::from_iter(pids.iter().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)));
    let signal = |signal| pids.iter().for_each(|pid| _ = kill_process(*pid, signal));
    signal(Signal::STOP);
    let outcome = dml(run).and_then(|()| run.observe());
    signal(Signal::CONT);
    outcome
}

/// Ends all connections of the server, and drops its slot if that is quicker than the server.
fn drop_slot(run: &mut Run<'_>) -> Outcome {
    let _ = run.primary.session()?.run(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pinion';
         SELECT pg_sleep(0.01); SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots",
    );
    dml(run)
}

fn pause_standby(run: &mut Run<'_>) -> Outcome {
    run.standby.session()?.run("SELECT pg_wal_replay_pause()")?;
    if run.rng.random_bool(0.3) { ddl(run) } else { dml(run) }?;
    run.observe()?;
    write_through(run)?;
    run.standby.session()?.run("SELECT pg_wal_replay_resume()")?;
    Ok(())
}
