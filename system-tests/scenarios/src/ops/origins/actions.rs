//! What applications and operators do to the database and to the server.

use client::Value;
use harness::check::{Check, Outcome};
use rand::RngExt;
use rustix::process::{Pid, Signal, kill_process};

use super::run::Run;
use super::schema;
use crate::ops::action::{Action, action};

/// All actions.
pub fn table<'a>() -> Vec<Action<Run<'a>>> {
    vec![
        action("dml", dml).weight(3),
        action("ddl", ddl).weight(8),
        action("write-through", write_through).weight(2),
        action("reload", reload),
        action("restart-server", restart_server).weight(3),
        action("restart-database", restart_database).weight(2),
        action("switchover", switchover),
        action("failover", failover),
        action("stall-stream", stall_stream),
        action("drop-slot", drop_slot),
        action("pause-standby", pause_standby),
    ]
}

fn dml(run: &mut Run<'_>) -> Outcome {
    for _ in 0..run.rng.random_range(1..20) {
        let sql = schema::dml(&mut run.rng, run.commit_count);
        run.commit(&sql)?;
    }
    Ok(())
}

/// The last step is not followed by other changes, which could hide that it was missed.
fn ddl(run: &mut Run<'_>) -> Outcome {
    for (index, sql) in schema::ddl(&mut run.rng, run.commit_count).iter().enumerate() {
        if index > 0 {
            run.observe()?;
            dml(run)?;
        }
        run.trial.note(format_args!("  {}", sql.lines().next().unwrap_or_default()));
        run.commit(sql)?;
    }
    Ok(())
}

/// Writes with MSET or SET, and reads the write back at once.
fn write_through(run: &mut Run<'_>) -> Outcome {
    let mut connection = run.server.connect()?;
    for _ in 0..5 {
        let [key, other] = [0; 2].map(|_| format!("item:{}", run.rng.random_range(1..=4)));
        let (value, mut read) = (format!("v{}", run.commit_count), Value::Null);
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
    run.server.signal(Signal::HUP)?;
    dml(run)
}

fn restart_server(run: &mut Run<'_>) -> Outcome {
    dml(run)?;
    let signal = if run.rng.random_bool(0.5) { Signal::TERM } else { Signal::KILL };
    run.stop_server(signal)?;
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
