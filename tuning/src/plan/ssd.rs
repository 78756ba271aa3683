//! Chooses the directories of the SSD tier and the read depth of each.
//!
//! Invariants
//! - An SSD tier is added only on request, since it allocates its disk space immediately.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::facts::{Disk, HostLimits, Mount};
use crate::plan::cores::{self, Roles};
use crate::plan::format::Ssd;
use crate::plan::{Options, memory};
use crate::words::{counted, size as size_text};

/// The queue depth that saturates a typical NVMe disk.
const KNEE_USUAL: usize = 128;
/// The minimum read depth per event loop. The loops seldom all read at once, so a lower depth would needlessly delay
/// one loop's burst.
const DEPTH_MIN: usize = 16;
/// The highest read depth that the server accepts.
const DEPTH_MAX: usize = 1024;
/// The most SSD bytes to plan per byte of `maxmemory`. With 1 KiB items, the tier's in-memory index takes 1 % of the
/// SSD size, which at this ratio is a quarter of `maxmemory`.
const SSD_PER_MEMORY: u64 = 25;
const SIZE_MIN: u64 = 64 << 20;

/// The relevant part of the output of `pinion-tune disk --json`.
#[derive(Clone, Debug, Deserialize)]
pub struct Measured {
    /// Where it was measured.
    #[serde(rename = "folder")]
    pub directory: PathBuf,
    /// The queue depth that saturates the disk.
    pub knee: usize,
}

/// A directory of the plan, with its reason.
pub struct Choice {
    /// The directory.
    pub ssd: Ssd,
    /// What is known of its disk.
    pub reason: String,
    /// The size of the partition or volume that it is on.
    pub bytes: Option<u64>,
}

/// The directories that the user requested.
pub fn choose(facts: &HostLimits, options: &Options, roles: &Roles) -> Vec<Choice> {
    let mut paths = options.l2_path.clone();
    if paths.is_empty() {
        paths = options.measured.iter().map(|measured| measured.directory.clone()).collect();
    }
    // The server spreads its shards over the directories, so each directory serves only its share of the event loops.
    let loop_count = roles.loops.len().div_ceil(paths.len().max(1));
    paths.into_iter().map(|path| choice(facts, options, loop_count, path)).collect()
}

fn choice(facts: &HostLimits, options: &Options, loop_count: usize, path: PathBuf) -> Choice {
    let (disk, mount) = disk_of(facts, &path).unzip();
    let is_same_disk =
        |directory: &Path| directory == path || (mount.is_some() && disk_of(facts, directory).unzip().1 == mount);
    let bytes = mount.and_then(|mount| mount.bytes).or_else(|| disk.and_then(|disk| disk.bytes));
    let knee = options.measured.iter().find(|measured| is_same_disk(&measured.directory)).map(|measured| measured.knee);
    let name = match disk {
        Some(Disk { name, model: Some(model), .. }) => format!("{name} ({model})"),
        Some(disk) => disk.name.clone(),
        None => "an unknown disk".to_owned(),
    };
    let turns = disk.is_some_and(|disk| disk.is_rotational == Some(true));
    let turns = if turns { " The kernel reports it as rotational, as it does for some virtual disks." } else { "" };
    let on = disk.and_then(|disk| disk.node).filter(|_| facts.nodes.len() > 1);
    let on = on.map(|node| format!(" on node {node}")).unwrap_or_default();
    let part = knee.unwrap_or(KNEE_USUAL).div_ceil(loop_count);
    let depth = part.clamp(DEPTH_MIN, DEPTH_MAX);
    let least = if part < depth { format!(", {depth} each as they seldom all read at once") } else { String::new() };
    let share = format!("shared by {}{least}", counted(loop_count, "event loop"));
    let reason = match knee {
        Some(knee) => format!("On {name}{on}: measured, {knee} reads in flight saturate it, {share}.{turns}"),
        None => format!(
            "On {name}{on}: not measured. {KNEE_USUAL} reads in flight suit most NVMe disks, {share}; `pinion-tune \
             disk {} --json` finds out, and --disk takes what it says.{turns}",
            path.display()
        ),
    };
    let ssd = Ssd { node: disk.and_then(|disk| disk.node), path, read_depth: u16::try_from(depth).ok() };
    Choice { ssd, reason, bytes }
}

/// The disk and the mount that hold a directory.
pub fn disk_of<'a>(facts: &'a HostLimits, path: &Path) -> Option<(&'a Disk, &'a Mount)> {
    let mounts = facts.disks.iter().flat_map(|disk| disk.mounts.iter().map(move |mount| (disk, mount)));
    mounts.filter(|(_, mount)| path.starts_with(&mount.path)).max_by_key(|(_, mount)| mount.path.len())
}

/// Chooses `l2-size`, with the reason: half of the smallest file system for each directory, reduced if the index would
/// not fit in memory.
pub fn size(facts: &HostLimits, options: &Options, roles: &Roles, choices: &[Choice]) -> Option<(u64, String)> {
    if let Some(bytes) = options.l2_size {
        return Some((bytes, "Given on the command line.".to_owned()));
    }
    let half = choices.iter().filter_map(|choice| choice.bytes).min()? / 2;
    let half = half.saturating_mul(choices.len() as u64);
    let by_index = memory::taken_bytes(facts, options, roles).map(|bytes| bytes.saturating_mul(SSD_PER_MEMORY));
    let (bytes, reason) = match by_index {
        Some(most) if most < half => {
            (most, "As much as a quarter of the cache's memory can index, with items of 1 KiB")
        }
        _ if choices.len() > 1 => (half, "Half of the smallest file system, on each of them"),
        _ => (half, "Half of the file system"),
    };
    Some((
        memory::rounded(bytes.max(SIZE_MIN)),
        format!("{reason}; allocated at the first start. --l2-size overrides it."),
    ))
}

/// Unmounted SSDs on a dedicated host, as cloud instances come with.
pub fn idle(facts: &HostLimits) -> Vec<String> {
    let is_idle =
        |disk: &&Disk| disk.is_rotational == Some(false) && disk.mounts.is_empty() && disk.bytes >= Some(2 * SIZE_MIN);
    let disks = facts.disks.iter().filter(|_| !cores::is_shared(facts)).filter(is_idle);
    disks.map(|disk| format!("{} ({})", disk.name, size_text(disk.bytes.unwrap_or(0)))).collect()
}

/// Suitable directories to suggest when none was requested.
pub fn candidates(facts: &HostLimits) -> Vec<String> {
    /// System mounts, with which a tier would compete.
    const SYSTEM: [&str; 4] = ["/", "/boot", "/boot/efi", "/usr"];
    let disks = facts.disks.iter().filter(|disk| disk.is_rotational != Some(true));
    let mounts = disks.flat_map(|disk| disk.mounts.iter().map(move |mount| (disk, mount)));
    let fitting = mounts.filter(|(_, mount)| {
        !SYSTEM.contains(&mount.path.as_str()) && ["ext4", "xfs", "btrfs"].contains(&mount.kind.as_str())
    });
    let mut names: Vec<String> = fitting.map(|(_, mount)| mount.path.clone()).collect();
    names.sort_unstable();
    names.dedup();
    names
}
