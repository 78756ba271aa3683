//! Actions that stop and start nodes: with all of their files, some of them, or none.

use std::fs;
use std::time::Instant;

use harness::check::{Check, Outcome};
use harness::query::is_listening;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::run::Run;

/// Kills a node, and starts it again before or after its failover.
pub fn kill(run: &mut Run) -> Outcome {
    let index = run.choose_target();
    run.note(format_args!("kill node {}", run.number(index)));
    run.nodes[index].kill();
    run.linger(2_500);
    run.start(index)
}

/// Kills all nodes, and starts them in a random order, perhaps at new addresses.
pub fn kill_all(run: &mut Run) -> Outcome {
    let do_move = run.rng.random_bool(0.4);
    run.note(format_args!("kill all nodes{}", if do_move { ", and change their addresses" } else { "" }));
    for node in &mut run.nodes {
        node.kill();
        node.place.has_moved ^= do_move;
    }
    for index in random_order(run) {
        run.start(index)?;
        run.linger(700);
    }
    Ok(())
}

/// Restarts each node with its files as soon as the previous one is ready, perhaps with a new timeout or address.
pub fn rolling_restart(run: &mut Run) -> Outcome {
    let (do_move, timeout_ms) =
        (run.rng.random_bool(0.4), *[1_000, 1_500, 2_500].choose(&mut run.rng).expect("a list"));
    for index in random_order(run) {
        run.nodes[index].place.has_moved ^= do_move;
        restart_with_timeout(run, index, timeout_ms)?;
    }
    Ok(())
}

/// Restarts a node with its files, and waits until it is ready.
pub fn restart_with_timeout(run: &mut Run, index: usize, timeout_ms: u64) -> Outcome {
    let (number, ip) = (run.number(index), run.nodes[index].place.ip());
    run.note(format_args!("restart node {number} at {ip} with cluster-node-timeout {timeout_ms}"));
    run.terminate(index)?;
    run.nodes[index].timeout_ms = timeout_ms;
    run.start(index)?;
    run.await_ready(index)
}

/// Replaces each node by one without files as soon as the previous one is ready.
pub fn rolling_replace(run: &mut Run) -> Outcome {
    let (do_move, do_kill) = (run.rng.random_bool(0.3), run.rng.random_bool(0.5));
    for index in random_order(run) {
        let (how, moved) = (if do_kill { "kill" } else { "stop" }, if do_move { " at a new address" } else { "" });
        run.note(format_args!("{how} node {}, and start it without files{moved}", run.number(index)));
        if do_kill {
            run.nodes[index].kill();
        } else {
            run.terminate(index)?;
        }
        run.nodes[index].remove_files()?;
        run.nodes[index].place.has_moved ^= do_move;
        run.start(index)?;
        run.await_ready(index)?;
    }
    Ok(())
}

/// Kills a node, and removes, truncates or overwrites one of its cluster files. If the node then refuses to start, its
/// advice is followed.
pub fn damage_file(run: &mut Run) -> Outcome {
    let index = run.choose_target();
    let name = *["nodes.log", "nodes.log", "nodes.conf"].choose(&mut run.rng).expect("a list");
    let how = *["remove", "remove", "truncate", "overwrite"].choose(&mut run.rng).expect("a list");
    run.note(format_args!("kill node {}, and {how} its {name}", run.number(index)));
    run.nodes[index].kill();
    let path = run.nodes[index].directory.join(name);
    let mut bytes = fs::read(&path)?;
    let at = run.rng.random_range(0..bytes.len().min(100_000));
    match how {
        "remove" => fs::remove_file(&path)?,
        "truncate" => fs::write(&path, &bytes[..at])?,
        _ => {
            bytes.iter_mut().skip(at).take(8_192).for_each(|byte| *byte = 0xa5);
            fs::write(&path, bytes)?;
        }
    }
    run.linger(2_500);
    run.start(index)?;
    let exit = run.until(Check::StartFailed, |run| match run.nodes[index].take_exit() {
        None if !run.nodes[index].is_ready() => Err("the node neither serves nor exits".to_owned()),
        exit => Ok(exit),
    })?;
    let (Some(status), line) = (exit, run.nodes[index].last_line()) else { return Ok(()) };
    if status.code() != Some(1) || !line.contains(name) || !line.contains("move") {
        return Err(Check::RemedyMissing.violated(format!("{status}: {line}")));
    }
    run.note(format_args!("it exits, and its {name} is moved away"));
    fs::rename(&path, path.with_extension("damaged"))?;
    run.start(index)
}

/// Kills all nodes but one of each shard, and recovers the cluster. The others then return, with or without files.
pub fn lose_majority(run: &mut Run) -> Outcome {
    let mut survivors = Vec::new();
    for owner in run.layout.clone().iter().filter(|member| member.primary.is_none()) {
        let is_replica = |primary: &Option<String>| primary.as_ref() == Some(&owner.id);
        // Among several replicas, any one may lack a write that another has confirmed.
        let is_single = run.layout.iter().filter(|member| is_replica(&member.primary)).count() == 1;
        survivors.extend(run.choose(|member| member.id == owner.id || is_single && is_replica(&member.primary)));
    }
    let lost: Vec<usize> = random_order(run).into_iter().filter(|index| !survivors.contains(index)).collect();
    let keep_files = run.rng.random_bool(0.6);
    run.note(format_args!("kill nodes {:?}", lost.iter().map(|index| run.number(*index)).collect::<Vec<_>>()));
    lost.iter().for_each(|index| run.nodes[*index].kill());
    let (first, killed_at) = (survivors[0], Instant::now());
    run.note(format_args!("node {}: PINION RECOVER, unless the cluster serves", run.number(first)));
    run.until(Check::NotServed, |run| {
        if run.writers.find_unserved(killed_at + run.lease_max()).is_none() {
            return Ok(());
        }
        let reply = run.nodes[first].text(&["PINION", "RECOVER"]).unwrap_or_else(|error| error.to_string());
        Err(format!("some slots are not served; the last reply was {reply}"))
    })?;
    run.note(format_args!("they return {} files", if keep_files { "with their" } else { "without" }));
    for index in lost {
        if !keep_files {
            run.nodes[index].remove_files()?;
        }
        run.start(index)?;
        let address = run.nodes[index].address;
        run.until(Check::StartFailed, |_| is_listening(address).then_some(()).ok_or_else(|| "no port".to_owned()))?;
    }
    Ok(())
}

fn random_order(run: &mut Run) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..run.nodes.len()).collect();
    indexes.shuffle(&mut run.rng);
    indexes
}
