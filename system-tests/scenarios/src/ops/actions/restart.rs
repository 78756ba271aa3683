//! Actions that stop and start servers, and checks of the data after a restart.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use harness::check::{Check, Outcome};
use harness::process::Signal;
use harness::proxy::Fault;
use rand::RngExt;

use super::{persistence, replication};
use crate::ops::concurrent::DISCONNECTED;
use crate::ops::history::{Promise, Version};
use crate::ops::host::SPARE;
use crate::ops::node::Node;
use crate::ops::read;
use crate::ops::run::{Answer, Run};
use crate::ops::settings::{NodeSettings, pick};

/// Writes that are sent after the signal, unless the connection ends first.
const LATE_WRITES_MAX: usize = 50;
/// How long the test obstructs a shutdown: long enough that a server which wrongly fails to wait has exited by then. A
/// correct server passes with any value.
const OBSTACLE: Duration = Duration::from_millis(1500);
/// Texts to search for in encrypted files. Every seed writes key names that contain them, and they are too long to
/// occur in ciphertext by chance.
const PLAINTEXTS: [&[u8]; 2] = [b"string:", b"stream:"];
const TORN_COMMAND: &[u8] = b"*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$10\r\nhalf";

/// A way to stop a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Sigterm,
    Shutdown,
    Sigkill,
}

/// Stops the primary in any way while clients write, and starts it again, perhaps on other cores.
pub fn primary(run: &mut Run) -> Outcome {
    let how = draw_stop(run);
    stop(run, run.primary, how)?;
    start_primary(run, how != Stop::Sigkill)
}

/// Stops a replica and starts it again. After a clean stop it must load what it had, and resync partially.
pub fn replica(run: &mut Run) -> Outcome {
    let (number, how, is_synced) = (run.any_replica(), draw_stop(run), run.rng.random_ratio(2, 3));
    if is_synced {
        run.sync()?;
    }
    let (version, settings) = (run.acknowledged, run.nodes[number].settings.clone());
    stop(run, number, how)?;
    run.write(10)?;
    if !is_synced || how == Stop::Sigkill || !settings.persists() {
        return start(run, number);
    }
    let before = run.primary().info("stats")?;
    start_replica_alone(run, number, version)?;
    replication::expect_partial_resync(run, &before)
}

/// SIGTERM while the replicas lag. The primary must wait for them: bytes in flight when it exits are lost.
pub fn with_lagging_replicas(run: &mut Run) -> Outcome {
    run.sync()?;
    run.note("hold the replicas' links, write, SIGTERM to the primary, release the links");
    // A build without this setting refuses it, and fails the check below.
    let timeout = run.host.timeout().as_secs().to_string();
    run.primary().ask(&["CONFIG", "SET", "shutdown-timeout", &timeout])?;
    run.host.damage(run.primary, Fault::Cut);
    run.write(60)?;
    run.check_memory(run.primary);
    run.primary().signal(Signal::TERM)?;
    let status = match run.primary().exit_within(OBSTACLE)? {
        Some(status) => status,
        None => {
            run.host.repair();
            run.primary().await_exit()?
        }
    };
    expect_success(run.primary(), status)?;
    replication::reset_links(run)?;
    for number in run.replicas() {
        if let Err(violation) = run.verify(number, Promise::since(run.acknowledged), Check::ReplicaLeftBehind) {
            run.report(violation);
        }
    }
    run.host.repair();
    start_primary(run, true)
}

/// Starts a second server on the primary's directory, which must refuse to start.
pub fn second_server(run: &mut Run) -> Outcome {
    run.note("start a second server on the primary's directory");
    let settings = NodeSettings { has_ssd: false, ..run.primary().settings.clone() };
    let mut second = Node::new(run.host, &run.root, SPARE, &run.settings, settings)?;
    second.directory = run.primary().directory.clone();
    match second.try_start()? {
        Some(status) if status.code().is_some_and(|code| code != 0) => Ok(()),
        Some(status) => Err(second.violation(Check::ExitStatus, &format!("ended with {status}"))),
        None => Err(Check::DirectoryNotLocked.violated("a second server runs on the primary's directory")),
    }
}

/// Restarts the primary with half a command at the end of its AOF. The repair must keep a copy of the truncated bytes.
pub fn with_torn_aof(run: &mut Run) -> Outcome {
    stop(run, run.primary, Stop::Sigterm)?;
    run.note("append half a command to the AOF");
    let directory = run.primary().directory.join("appendonlydir");
    let manifest = fs::read_to_string(directory.join("appendonly.aof.manifest")).unwrap_or_default();
    // If the manifest lists no incremental AOF file, there is nothing to damage. Just restart, which still checks for
    // lost data.
    let Some(name) = manifest.lines().rfind(|line| line.contains("type i")).and_then(|line| line.split(' ').nth(1))
    else {
        return start_primary(run, true);
    };
    File::options().append(true).open(directory.join(name))?.write_all(TORN_COMMAND)?;
    start_primary(run, true)?;
    if find_in_files(&run.primary().directory, &[TORN_COMMAND])?.is_none() {
        run.report(Check::FileDestroyed.violated(format!("{name} was cut, and no file has the original")));
    }
    Ok(())
}

/// SIGTERM on a full disk.
pub fn on_full_disk(run: &mut Run) -> Outcome {
    run.note("fill the disk");
    if persistence::write_to_full_disk(run)? { stop_on_full_disk(run) } else { after_exit_on_full_disk(run) }
}

/// Stops a primary whose disk is full. It may stay up or exit with an error, but if it exits with status 0 it must have
/// saved all data.
pub fn stop_on_full_disk(run: &mut Run) -> Outcome {
    run.note("SIGTERM on the full disk, and again with room if the primary stays up");
    let (host, node, mut status) = (run.host, run.primary(), None);
    host.wait_until(|| {
        node.signal(Signal::TERM)?;
        status = node.exit_within(OBSTACLE)?;
        node.set_disk_full(false)?;
        Ok(status.is_some())
    })?;
    match status {
        Some(status) if status.code().is_some() => {
            run.note(format_args!("the primary ended with {status}"));
            start_primary(run, status.success())
        }
        Some(status) => Err(node.violation(Check::Crashed, &format!("ended with {status}"))),
        None => Err(node.violation(Check::ExitStatus, "does not exit")),
    }
}

/// Restarts a primary that exits by itself, as `appendfsync always` does on a full disk.
pub fn after_exit_on_full_disk(run: &mut Run) -> Outcome {
    let status = run.primary().await_exit()?;
    if status.code().is_none_or(|code| code == 0) {
        return Err(run.primary().violation(Check::ExitStatus, &format!("ended with {status} on a full disk")));
    }
    run.note(format_args!("the primary ended with {status}"));
    start_primary(run, false)
}

/// Stops a node and checks its exit status. A primary gets writes until its connection ends.
pub fn stop(run: &mut Run, number: usize, how: Stop) -> Outcome {
    run.note(format_args!("{how:?} to node {number}{}", if number == run.primary { ", the primary" } else { "" }));
    run.check_memory(number);
    let node = &mut run.nodes[number];
    match how {
        Stop::Sigterm => node.signal(Signal::TERM)?,
        Stop::Sigkill => node.signal(Signal::KILL)?,
        Stop::Shutdown => {
            // The connection ends instead of a reply.
            if let Ok(replies) = node.client().and_then(|client| client.pipeline(&[vec!["SHUTDOWN"]])) {
                return Err(node.violation(Check::ExitStatus, &format!("answered SHUTDOWN with {:?}", replies[0])));
            }
        }
    }
    for _ in 0..if number == run.primary && how != Stop::Shutdown { LATE_WRITES_MAX } else { 0 } {
        let write = run.draw_write();
        if matches!(run.try_send(write), Answer::Lost(_)) {
            break;
        }
    }
    let node = &mut run.nodes[number];
    let status = node.await_exit()?;
    if how != Stop::Sigkill {
        expect_success(node, status)?;
    }
    if node.settings.is_encrypted
        && run.settings.import.is_none()
        && let Some(name) = find_in_files(&node.directory, &PLAINTEXTS)?
    {
        run.report(Check::PlaintextOnDisk.violated(format!("{name} has key names in the clear")));
    }
    Ok(())
}

/// Starts a stopped node. One time in three, a Pinion node moves on to its next possible number of cores.
pub fn start(run: &mut Run, number: usize) -> Outcome {
    let (changes, settings) = (run.rng.random_ratio(1, 3), &mut run.nodes[number].settings);
    if changes && settings.is_pinion() {
        settings.cores = settings.cores % run.settings.cores_max + 1;
    }
    let cores = settings.cores;
    run.note(format_args!("start node {number}, cores {cores}"));
    run.nodes[number].start()
}

/// Starts a replica that cannot reach its primary, and checks that its own files hold every write up to `floor`.
pub fn start_replica_alone(run: &mut Run, number: usize, floor: Version) -> Outcome {
    run.host.damage(run.primary, Fault::Reset);
    start(run, number)?;
    run.verify(number, Promise::since(floor), Check::RestartLostData)?;
    run.host.repair();
    Ok(())
}

/// Starts the stopped primary, checks what it has loaded, and continues from that.
fn start_primary(run: &mut Run, is_clean: bool) -> Outcome {
    let settings = run.primary().settings.clone();
    run.clients.allow_errors(&[DISCONNECTED, "LOADING"]);
    if !run.durability.keeps_all(&settings, is_clean) {
        run.clients.allow_loss();
    }
    let promise = run.durability.stop(&settings, is_clean, run.acknowledged);
    start(run, run.primary)?;
    let found = match promise {
        // After a failover, do not require an atomic snapshot. The node may have saved it as a replica, and writes from
        // different cores of its primary can reach a replica out of order.
        Some(promise) => {
            let is_atomic = promise.is_atomic && !run.has_failed_over;
            run.verify(run.primary, Promise { is_atomic, ..promise }, Check::RestartLostData)?
        }
        None => read::dataset(&mut run.nodes[run.primary], run.scope)?,
    };
    if let (None, Some(key)) = (promise, found.keys().next()) {
        return Err(Check::WrongData.violated(format!("a server without persistence has started with {key}")));
    }
    run.adopt(found);
    run.durability.aof = settings.has_aof.then_some(run.acknowledged);
    Ok(())
}

fn draw_stop(run: &mut Run) -> Stop {
    pick(&mut run.rng, &[Stop::Sigterm, Stop::Sigterm, Stop::Shutdown, Stop::Sigkill, Stop::Sigkill])
}

fn expect_success(node: &Node, status: ExitStatus) -> Outcome {
    if status.success() { Ok(()) } else { Err(node.violation(Check::ExitStatus, &format!("ended with {status}"))) }
}

/// The path of a file below `directory` that contains one of `texts`.
fn find_in_files(directory: &Path, texts: &[&[u8]]) -> io::Result<Option<String>> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let found = if path.is_dir() {
            find_in_files(&path, texts)?
        } else {
            // A running server may have removed it meanwhile.
            let content = fs::read(&path).unwrap_or_default();
            let contains =
                |text: &&[u8]| content.windows(text.len()).any(|bytes| bytes[0] == text[0] && bytes == *text);
            texts.iter().any(contains).then(|| path.display().to_string())
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
