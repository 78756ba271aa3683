//! Chooses the sizes of the SSD tiers' files and indexes.
//!
//! ```text
//! l2-size / shards -> regions, a power of two each, so that a file has 32 or more if it can
//! l2-size / shards / l2-item-size / fill -> slots of its index, eight to a bucket
//! ```

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use l2::{AdmissionOptions, FILE_BYTES_MAX, Geometry, PIECE_BYTES, REGION_BYTES_MAX};
use settings::Settings;

use super::directories::{self, Directories};
use super::files;

/// The percentage of the free space that the files may take.
const ROOM_PERCENT: u64 = 95;
/// Writes queued for the SSD may take at most `maxmemory` divided by this, so that a slow disk leaves room for items.
const WAITING_DIVISOR: u64 = 16;
/// Each shard may still queue this many writes. A load pauses at half of them, and eviction uses the others.
const PIECES_WANTED: u64 = 4;
/// That holds as long as the writes of all shards fit `maxmemory` divided by this.
const WANTED_DIVISOR: u64 = 3;
/// The target number of regions per file, so that reclaim frees a small share at a time.
const REGIONS_WANTED: u64 = 32;
/// The minimum number of regions per file.
const REGIONS_MIN: u64 = 4;
/// The load factor of the index, in tenths, when the file is full of items of the expected size.
const FILL_TENTHS: u64 = 8;
const SLOTS_PER_BUCKET: u64 = 8;
/// Larger items count as this size. A large value takes many slots, and is lost if a full bucket displaces one.
const ITEM_BYTES_MAX: u64 = 16 * 1024;

/// Sizes of a shard's file and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The sizes of the file.
    pub geometry: Geometry,
    /// The number of index buckets.
    pub buckets: u64,
}

/// The size of the smallest usable file.
fn file_bytes_min() -> u64 {
    Geometry { region_bytes: PIECE_BYTES as u32, region_count: REGIONS_MIN as u32 }.file_bytes()
}

/// The sizes for a shard with `file_bytes` of disk space and items of about `item_bytes`; `None` if that is too little.
fn plan(file_bytes: u64, item_bytes: u64) -> Option<Plan> {
    let head_bytes = Geometry { region_bytes: 0, region_count: 0 }.file_bytes();
    let bytes = file_bytes.checked_sub(head_bytes)?;
    let wanted = (bytes / REGIONS_WANTED).clamp(PIECE_BYTES as u64, REGION_BYTES_MAX.into());
    let region_bytes = 1 << wanted.ilog2();
    let region_count = bytes / region_bytes;
    if region_count < REGIONS_MIN {
        return None;
    }
    let items = region_count * region_bytes / item_bytes.min(ITEM_BYTES_MAX);
    let buckets = (items * 10 / FILL_TENTHS).div_ceil(SLOTS_PER_BUCKET).next_multiple_of(2).max(2);
    let geometry =
        Geometry { region_bytes: region_bytes as u32, region_count: u32::try_from(region_count).unwrap_or(u32::MAX) };
    Some(Plan { geometry, buckets })
}

/// A file system and the shards to be stored on it.
pub struct Disk<'a> {
    pub number: u64,
    pub dir: &'a Path,
    pub shard_count: usize,
    /// The free space plus the space of the existing tier files.
    pub room: u64,
}

/// The file systems of the directories.
pub fn disks(directories: &Directories, shard_count: usize) -> Result<Vec<Disk<'_>>, String> {
    let mut disks: Vec<Disk<'_>> = Vec::new();
    for dir in directories.iter() {
        let failed = |error| format!("--l2-path: cannot access {}: {error}", dir.display());
        let number = fs::metadata(dir).map_err(failed)?.dev();
        // The space of existing tier files counts as available, because the new files replace them.
        let taken: u64 = directories::shard_files(dir)?.iter().map(|(_, path)| files::taken_bytes(path)).sum();
        let own = (0..shard_count).filter(|shard| directories.of(*shard, shard_count) == dir).count();
        if let Some(disk) = disks.iter_mut().find(|disk| disk.number == number) {
            disk.shard_count += own;
            disk.room = disk.room.saturating_add(taken);
        } else {
            let room = files::free_bytes(dir).map_err(failed)?.saturating_add(taken);
            disks.push(Disk { number, dir, shard_count: own, room });
        }
    }
    Ok(disks)
}

/// Chooses the sizes from the settings and the available space.
pub fn choose(
    settings: &Settings,
    disks: &[Disk<'_>],
    shard_count: usize,
    warnings: &mut Vec<String>,
) -> Result<Plan, String> {
    let mut bytes = settings.l2_size / shard_count as u64;
    for disk in disks {
        let room = disk.room / 100 * ROOM_PERCENT;
        let wanted = settings.l2_size / shard_count as u64 * disk.shard_count as u64;
        if room < wanted {
            let (dir, has, wants) = (disk.dir.display(), room >> 20, wanted >> 20);
            let least = file_bytes_min() * disk.shard_count as u64;
            if room < least {
                return Err(format!(
                    "--l2-path: {dir} has room for {has} MiB, and the SSD tier needs at least {}; free some space, \
                     or choose another directory",
                    least >> 20
                ));
            }
            if settings.l2_strict {
                return Err(format!("--l2-size: {dir} has room for {has} MiB, not for {wants}; lower it"));
            }
            warnings.push(format!("{dir} has room for {has} MiB, not for {wants}: the SSD tier is smaller"));
            bytes = bytes.min(room / disk.shard_count as u64);
        }
    }
    if bytes > FILE_BYTES_MAX {
        return Err(format!("--l2-size: {shard_count} shards hold at most 1 TiB each; lower it, or use more --cores"));
    }
    plan(bytes, settings.l2_item_size).ok_or_else(|| {
        format!("--l2-size: {} MiB for each of {shard_count} shards is too little; raise it", bytes >> 20)
    })
}

pub fn admission(settings: &Settings, shard_count: usize) -> AdmissionOptions {
    let (bytes_per_second, usual) =
        ((settings.l2_write_rate != 0).then_some(settings.l2_write_rate), AdmissionOptions::default());
    let all_pieces = settings.maxmemory / PIECE_BYTES as u64 / shard_count as u64;
    let pieces = (all_pieces / WAITING_DIVISOR).max((all_pieces / WANTED_DIVISOR).min(PIECES_WANTED));
    let pieces_max = usize::try_from(pieces).unwrap_or(usize::MAX).clamp(1, usual.pieces_max);
    AdmissionOptions { bytes_per_second, seen_min: settings.l2_seen_min, pieces_max, ..usual }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_from_the_available_space() {
        let sizes = |file_bytes: u64, item_bytes: u64| {
            plan(file_bytes, item_bytes).map(|plan| {
                assert!(plan.geometry.file_bytes() <= file_bytes && plan.buckets.is_multiple_of(2));
                (plan.geometry.region_bytes >> 10, plan.geometry.region_count, plan.buckets)
            })
        };
        assert_eq!(sizes(1 << 20, 1024), None);
        assert_eq!(sizes(2 << 20, 1024), Some((256, 4, 160)));
        assert_eq!(sizes(file_bytes_min(), 1024), Some((256, 4, 160)));
        assert_eq!(sizes(file_bytes_min() - 1, 1024), None);
        assert_eq!(sizes(65 << 20, 1024), Some((2048, 32, 10_240)));
        let (region_kib, regions, buckets) = sizes(100 << 30, 1024).expect("it is large");
        assert_eq!((region_kib, regions), (16 * 1024, 6399));
        let bytes_per_item = buckets as f64 * 64.0 / (f64::from(regions) * f64::from(region_kib));
        assert!(bytes_per_item < 13.0, "{bytes_per_item}");
    }
}
