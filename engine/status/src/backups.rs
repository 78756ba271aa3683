//! Backups as a server lists them, and the rules that choose which to restore and which to delete.
//!
//! For one slot, a backup outranks another if its node got the slot in a later epoch, or else if it was taken later.
//! A late upload from a deposed primary therefore never outranks its successor's, whatever their clocks say.
//!
//! Invariant: backups are compared only within one cluster, or one standalone server.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The last hash slot.
pub const SLOT_LAST: u16 = 16383;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The reply to PINION LIST-BACKUPS.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupList {
    /// `backup-url`.
    pub url: String,
    /// The name under which this server stores its backups.
    pub name: String,
    /// The server's time, in Unix milliseconds.
    pub now_ms: u64,
    /// The backups, by name.
    pub backups: Vec<Backup>,
    /// The names that were left out, because the list would be too long.
    pub unlisted_names: u64,
}

/// One snapshot of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// The name of its server or cluster.
    pub name: String,
    /// Its time in UTC, followed by a hash of `node`.
    pub id: String,
    /// The node's ID, or a standalone server's host name and port.
    pub node: String,
    /// The ID of its cluster; empty for a standalone server.
    pub cluster: String,
    /// The moment of the snapshot, in Unix milliseconds.
    pub taken_ms: u64,
    /// The slots that the node owned, in ascending order.
    pub slots: Vec<OwnedSlots>,
    /// Number of keys.
    pub keys: u64,
    /// Keys on the SSD that it leaves out.
    pub omitted_keys: u64,
    /// Size of the snapshot.
    pub bytes: u64,
    /// The snapshot is encrypted.
    pub is_encrypted: bool,
    /// Why it cannot be restored. If its manifest cannot be read, only `name` and `id` are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Why older backups were not deleted after it. It is in the result of `PINION BACKUP`, but not in the manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_error: Option<String>,
}

impl Backup {
    /// What went wrong, although the backup was stored.
    pub fn warning(&self) -> Option<String> {
        match self.omitted_keys {
            0 => self.retention_error.as_ref().map(|why| format!("Old backups cannot be deleted: {why}")),
            count => Some(format!("The newest backup leaves out {} on the SSD", crate::text::plural(count, "key"))),
        }
    }
}

/// Consecutive slots that a node got in the same epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedSlots {
    /// The first slot.
    pub first: u16,
    /// The last slot.
    pub last: u16,
    /// The epoch in which the node got them; 0 for a standalone server.
    pub epoch: u64,
}

/// What one server has restored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restored {
    /// Keys that are now stored.
    pub keys: u64,
    /// Keys whose TTL had ended.
    pub expired: u64,
    /// Keys that are missing, because neither memory nor the SSD has kept them.
    pub evicted: u64,
    /// The time from the first request for data until clients were served again.
    pub load_ms: u64,
    /// Replicas that were connected before, and have not come back with the new data.
    pub missing_replicas: u64,
}

/// How many backups to keep for each slot. One backup can count for several of these.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// The newest ones.
    pub last: usize,
    /// The newest one with keys of each day in UTC, for this many days that have one.
    pub daily: usize,
    /// Likewise for weeks, which start on Monday.
    pub weekly: usize,
}

impl Backup {
    fn rank(&self, slot: u16) -> Option<(u64, u64, &str)> {
        let run = self.slots.get(self.slots.partition_point(|run| run.last < slot)).filter(|run| run.first <= slot)?;
        Some((run.epoch, self.taken_ms, &self.id))
    }
}

/// Divides all slots into ranges, each with the index of the backup that outranks the others there, if any has it.
pub fn newest_by_slot(backups: &[&Backup]) -> Vec<(RangeInclusive<u16>, Option<usize>)> {
    let mut ranges: Vec<(RangeInclusive<u16>, Option<usize>)> = Vec::new();
    for slots in uniform_ranges(backups) {
        let newest = ranked(backups, *slots.start()).first().copied();
        match ranges.last_mut() {
            Some((range, index)) if *index == newest => *range = *range.start()..=*slots.end(),
            _ => ranges.push((slots, newest)),
        }
    }
    ranges
}

/// The backups that `own`'s node may delete: those of its server or cluster that share a slot with `own`, and that
/// `keep` needs for none of their slots. The newest backup with keys stays regardless, so that a node
/// which has restarted empty does not push it out. So do the newest with the keys of the SSD, and `own`.
pub fn expendable<'b>(backups: &'b [Backup], own: &Backup, keep: Retention) -> Vec<&'b Backup> {
    let peers: Vec<&Backup> = backups.iter().filter(|it| it.name == own.name && it.cluster == own.cluster).collect();
    let (mut is_needed, mut is_shared) = (vec![false; peers.len()], vec![false; peers.len()]);
    for slot in uniform_ranges(&peers).map(|slots| *slots.start()) {
        let (mut intact_count, mut has_keys, mut has_all_keys) = (0, false, false);
        let (mut days, mut weeks) = (Vec::new(), Vec::new());
        for index in ranked(&peers, slot) {
            // One from a clock that ran ahead takes no place from the others.
            let is_intact = peers[index].damage.is_none() && peers[index].taken_ms < own.taken_ms + DAY_MS;
            let is_complete = peers[index].omitted_keys == 0;
            let is_first_with_keys = is_intact && peers[index].keys > 0 && (!has_keys || is_complete && !has_all_keys);
            is_needed[index] |= intact_count < keep.last || is_first_with_keys || peers[index].id == own.id;
            let day = peers[index].taken_ms / DAY_MS;
            // Day 0 was a Thursday.
            for (kept, period, count_max) in [(&mut days, day, keep.daily), (&mut weeks, (day + 3) / 7, keep.weekly)] {
                if is_intact && peers[index].keys > 0 && kept.len() < count_max && !kept.contains(&period) {
                    kept.push(period);
                    is_needed[index] = true;
                }
            }
            is_shared[index] |= own.rank(slot).is_some();
            intact_count += usize::from(is_intact);
            has_keys |= is_first_with_keys;
            has_all_keys |= is_first_with_keys && is_complete;
        }
    }
    (0..peers.len()).filter(|index| is_shared[*index] && !is_needed[*index]).map(|index| peers[index]).collect()
}

/// The indexes of the backups that have `slot`, the highest rank first.
fn ranked(backups: &[&Backup], slot: u16) -> Vec<usize> {
    let mut ranks: Vec<_> = backups.iter().enumerate().filter_map(|(at, it)| Some((it.rank(slot)?, at))).collect();
    ranks.sort_unstable();
    ranks.into_iter().rev().map(|(_, index)| index).collect()
}

/// Divides all slots into ranges within which no backup's run begins or ends.
fn uniform_ranges(backups: &[&Backup]) -> impl Iterator<Item = RangeInclusive<u16>> {
    let runs = backups.iter().flat_map(|backup| &backup.slots);
    let mut starts: Vec<u16> = runs.flat_map(|run| [run.first, run.last.saturating_add(1)]).chain([0]).collect();
    starts.retain(|slot| *slot <= SLOT_LAST);
    starts.sort_unstable();
    starts.dedup();
    (0..starts.len()).map(move |at| starts[at]..=starts.get(at + 1).map_or(SLOT_LAST, |next| next - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(id: &str, taken_ms: u64, slots: RangeInclusive<u16>, epoch: u64) -> Backup {
        let slots = vec![OwnedSlots { first: *slots.start(), last: *slots.end(), epoch }];
        Backup { id: id.into(), taken_ms, slots, keys: 1, ..Backup::default() }
    }

    fn deleted(backups: &[Backup], last: usize) -> Vec<&str> {
        let keep = Retention { last, ..Retention::default() };
        expendable(backups, &backups[backups.len() - 1], keep).iter().map(|it| it.id.as_str()).collect()
    }

    #[test]
    fn a_later_epoch_outranks_a_later_time() {
        let backups = [backup("successor", 1, 0..=99, 8), backup("deposed", 2, 0..=199, 3)];
        let expected = [(0..=99, Some(0)), (100..=199, Some(1)), (200..=SLOT_LAST, None)];
        assert_eq!(newest_by_slot(&[&backups[0], &backups[1]]), expected);
        assert_eq!(deleted(&backups, 1), [""; 0]);
        let [successor, deposed] = [backup("successor", 1, 0..=99, 8), backup("deposed", 2, 0..=99, 3)];
        assert_eq!(deleted(&[successor.clone(), deposed.clone()], 1), [""; 0]);
        assert_eq!(deleted(&[deposed, successor], 1), ["deposed"]);
    }

    #[test]
    fn retention_keeps_the_last_backup_of_slots_that_have_moved() {
        let mut backups = vec![backup("a", 1, 0..=199, 1), backup("b", 2, 0..=199, 1), backup("c", 3, 0..=99, 1)];
        assert_eq!(deleted(&backups, 1), ["a"]);
        backups.push(backup("d", 4, 100..=199, 5));
        assert_eq!(deleted(&backups, 1), ["a", "b"]);
        assert_eq!(deleted(&backups, 2), ["a"]);
    }

    #[test]
    fn retention_counts_neither_damaged_backups_nor_those_of_others() {
        let all = |id, taken_ms| backup(id, taken_ms, 0..=SLOT_LAST, 0);
        let damaged = Backup { damage: Some("truncated".into()), ..all("b", 2) };
        assert_eq!(deleted(&[all("a", 1), damaged, all("c", 3)], 2), [""; 0]);
        let others = [Backup { name: "x".into(), ..all("a", 1) }, Backup { cluster: "x".into(), ..all("b", 2) }];
        assert_eq!(deleted(&[&others[..], &[all("c", 3)]].concat(), 1), [""; 0]);
        assert_eq!(
            deleted(&[backup("a", 1, 0..=9, 1), backup("b", 2, 0..=9, 1), backup("c", 3, 10..=19, 1)], 1),
            [""; 0]
        );
    }

    #[test]
    fn hourly_backups_thin_out_to_daily_and_weekly_ones() {
        let mut backups = Vec::new();
        for hour in 0..=21 * 24 + 5 {
            let own = backup(&format!("{} {}h", hour / 24, hour % 24), hour * DAY_MS / 24, 0..=9, 0);
            backups.push(own.clone());
            let keep = Retention { last: 2, daily: 3, weekly: 3 };
            let gone = Vec::from_iter(expendable(&backups, &own, keep).into_iter().cloned());
            backups.retain(|backup| !gone.contains(backup));
        }
        let kept = Vec::from_iter(backups.iter().map(|it| it.id.as_str()));
        assert_eq!(kept, ["10 23h", "17 23h", "19 23h", "20 23h", "21 4h", "21 5h"]);
    }

    #[test]
    fn neither_partial_nor_future_backups_push_out_a_good_one() {
        let with = |id, taken_ms, omitted_keys| Backup { omitted_keys, ..backup(id, taken_ms, 0..=9, 0) };
        assert_eq!(deleted(&[with("a", 1, 0), with("b", 2, 0), with("c", 3, 5), with("d", 4, 5)], 1), ["a", "c"]);
        assert_eq!(deleted(&[with("a", 1, 0), with("b", 2, 0), with("c", 9 * DAY_MS, 0), with("d", 4, 0)], 2), ["a"]);
    }

    #[test]
    fn empty_backups_do_not_push_out_the_last_one_with_keys() {
        let with = |id, taken_ms, keys| Backup { keys, ..backup(id, taken_ms, 0..=9, 0) };
        assert_eq!(deleted(&[with("a", 1, 5), with("b", 2, 5), with("c", 3, 0), with("d", 4, 0)], 1), ["a", "c"]);
    }
}
