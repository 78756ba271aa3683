//! Suspends `numa bind` while a NUMA node is almost full.
//!
//! If a bound page finds no room on its node, the kernel kills the process, even though other nodes have room. All
//! cores are relaxed together, because the pages of one full node then fill the others.
//!
//! Invariant: the next reading comes before a node can have used up its room at `FILL_BYTES_PER_MS`.

use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use cache::Territories;

/// A node is almost full with less than its size divided by this, within `RESERVE_BYTES`.
const RESERVE_DIVISOR: u64 = 16;
const RESERVE_BYTES: [u64; 2] = [96 << 20, 2 << 30];
/// Faster than a node's cores can receive data.
const FILL_BYTES_PER_MS: u64 = 20 << 20;
const PAUSE_MS: [u64; 2] = [10, 1000];

/// Starts the thread that watches `nodes`. It ends when the result is dropped.
///
/// # Errors
/// The thread cannot be created.
pub fn start(territories: &'static Territories, nodes: Vec<usize>) -> Result<Sender<()>, String> {
    let (stop, stopped) = mpsc::channel();
    let watch = move || {
        let mut is_strict = true;
        loop {
            let read = |node| fs::read_to_string(format!("/sys/devices/system/node/node{node}/meminfo")).ok();
            let rooms = nodes.iter().filter_map(|&node| Some((room_bytes(&read(node)?, is_strict)?, node)));
            let Some((room_bytes, node)) = rooms.min() else { return };
            if is_strict != (room_bytes > 0) {
                is_strict = !is_strict;
                territories.set_strict(is_strict);
                report(node, is_strict);
            }
            let pause_ms = if is_strict { room_bytes / FILL_BYTES_PER_MS } else { u64::MAX };
            let pause = Duration::from_millis(pause_ms.clamp(PAUSE_MS[0], PAUSE_MS[1]));
            if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    };
    let spawned = thread::Builder::new().name("pinion-numa".to_owned()).spawn(watch);
    spawned.map(|_| stop).map_err(|error| format!("cannot start a thread: {error}; raise its limit (ulimit -u)"))
}

fn report(node: usize, is_strict: bool) {
    if is_strict {
        tracing::info!("all NUMA nodes have room again, so numa bind applies to new data");
    } else {
        tracing::warn!(
            "NUMA node {node} is almost full, so new data may be stored on other nodes despite numa bind; \
             lower maxmemory, or spread the keys over more hash tags"
        );
    }
}

/// What a node can still give beyond its reserve, by its `meminfo`. To resume binding takes twice the reserve.
fn room_bytes(meminfo: &str, is_strict: bool) -> Option<u64> {
    let bytes = |name: &str| {
        let kib = meminfo.split_once(name)?.1.split_ascii_whitespace().next()?;
        kib.parse::<u64>().ok().map(|kib| kib * 1024)
    };
    let reserve = (bytes(" MemTotal:")? / RESERVE_DIVISOR).clamp(RESERVE_BYTES[0], RESERVE_BYTES[1]);
    let clean_files = (bytes(" Active(file):")? + bytes(" Inactive(file):")?).saturating_sub(bytes(" Dirty:")?);
    Some((bytes(" MemFree:")? + clean_files).saturating_sub(if is_strict { reserve } else { 2 * reserve }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_files_count_as_room_and_binding_resumes_later_than_it_ends() {
        let meminfo = |free_mib: u64| {
            let mib = [16_384, free_mib, 300, 400, 200];
            let names = ["MemTotal", "MemFree", "Active(file)", "Inactive(file)", "Dirty"];
            String::from_iter(names.iter().zip(mib).map(|(name, mib)| format!("Node 1 {name}: {} kB\n", mib << 10)))
        };
        for (free_mib, is_strict, room_mib) in
            [(500, true, 0), (1524, true, 1000), (1524, false, 0), (2000, false, 452)]
        {
            assert_eq!(room_bytes(&meminfo(free_mib), is_strict), Some(room_mib << 20));
        }
        assert_eq!(room_bytes("", true), None);
    }
}
