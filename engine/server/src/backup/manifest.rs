//! The manifest: a JSON document that describes one backup, with a checksum for each of its parts.

use std::sync::Arc;

use cluster::{NodeId, View};
use serde::{Deserialize, Serialize};
use status::backups::{Backup, OwnedSlots, SLOT_LAST};
use xxhash_rust::xxh3::xxh3_64;

use super::Identity;

const FORMAT: u32 = 1;
/// The size of all parts but the last.
pub const PART_BYTES: u64 = 8 << 20;
const PART_BYTES_MAX: u64 = 64 << 20;
/// Enough for a snapshot of 6 TB.
pub const MANIFEST_BYTES_MAX: u64 = 16 << 20;
/// A transfer has one part in flight for this much of `maxmemory`, and at most `PARTS_IN_FLIGHT_MAX`.
const MEMORY_BYTES_PER_PART: u64 = 256 << 20;
const PARTS_IN_FLIGHT_MAX: u64 = 8;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    #[serde(flatten)]
    pub backup: Backup,
    /// The version of Pinion that wrote it.
    pub version: String,
    /// A position in the replication stream shortly before the snapshot. The ID is empty without a stream.
    pub replication_id: String,
    pub replication_offset: u64,
    /// Set if the backup has every write of this start of its server; see `handover`.
    pub ends_start: Option<u64>,
    pub part_bytes: u64,
    /// The XXH3 of each part, in hexadecimal.
    pub checksums: Vec<String>,
}

impl Manifest {
    /// The manifest of a snapshot whose content is not yet known.
    pub fn new(identity: &Identity, taken_ms: u64, slots: Vec<OwnedSlots>) -> Manifest {
        let Identity { name, node, cluster, .. } = identity.clone();
        let id = format!("{}-{}", timestamp(taken_ms), node_tag(&node));
        Manifest {
            format: FORMAT,
            backup: Backup { name, id, node, cluster, taken_ms, slots, ..Backup::default() },
            version: cache::PINION_VERSION.to_owned(),
            replication_id: String::new(),
            replication_offset: 0,
            ends_start: None,
            part_bytes: PART_BYTES,
            checksums: Vec::new(),
        }
    }

    /// Parses the manifest that is stored under `name` and `id`. An error completes "the backup ...".
    pub fn parse(name: &str, id: &str, json: &[u8]) -> Result<Manifest, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let damaged = || "has a damaged manifest".to_owned();
        let Head { format } = serde_json::from_slice(json).map_err(|_| damaged())?;
        if format != FORMAT {
            return Err(format!("has format {format}, and this Pinion reads format {FORMAT}; upgrade Pinion"));
        }
        let mut manifest: Manifest = serde_json::from_slice(json).map_err(|_| damaged())?;
        let Backup { slots, bytes, .. } = &manifest.backup;
        let is_valid = manifest.backup.id == id
            && (1..=PART_BYTES_MAX).contains(&manifest.part_bytes)
            && *bytes > 0
            && bytes.div_ceil(manifest.part_bytes) == manifest.checksums.len() as u64
            && !slots.is_empty()
            && slots.iter().all(|run| run.first <= run.last && run.last <= SLOT_LAST)
            && slots.is_sorted_by(|one, next| one.last < next.first);
        // A directory of backups may be copied under another name.
        name.clone_into(&mut manifest.backup.name);
        is_valid.then_some(manifest).ok_or_else(damaged)
    }

    pub fn part_name(&self, index: u64) -> String {
        format!("{}/{index:06}", data_directory(&self.backup.name, &self.backup.id))
    }

    pub fn part_length(&self, index: u64) -> u64 {
        self.part_bytes.min(self.backup.bytes - index * self.part_bytes)
    }

    pub fn part_count(&self) -> u64 {
        self.backup.bytes.div_ceil(self.part_bytes)
    }
}

pub fn manifest_name(name: &str, id: &str) -> String {
    format!("{name}/manifests/{id}.json")
}

pub fn data_directory(name: &str, id: &str) -> String {
    format!("{name}/data/{id}")
}

pub fn checksum(part: &[u8]) -> String {
    format!("{:016x}", durability::persistence::checksum(part))
}

/// The end of the IDs of a node's backups.
pub fn node_tag(node: &str) -> String {
    format!("{:08x}", xxh3_64(node.as_bytes()) as u32)
}

/// True if `text` has the form of an ID. Nothing else in the bucket is ever deleted.
pub fn is_id(text: &str) -> bool {
    const FORM: &[u8] = b"0000-00-00T00-00-00.000Z-00000000";
    let fits = |(byte, form): (u8, &u8)| if *form == b'0' { byte.is_ascii_hexdigit() } else { byte == *form };
    text.len() == FORM.len() && text.bytes().zip(FORM).all(fits)
}

pub fn parts_in_flight(memory_bytes: u64) -> usize {
    (memory_bytes / MEMORY_BYTES_PER_PART).clamp(1, PARTS_IN_FLIGHT_MAX) as usize
}

/// The slots of a node, or all slots for a standalone server.
pub fn owned_slots(view: Option<&(Arc<View>, NodeId)>) -> Vec<OwnedSlots> {
    let Some((view, own)) = view else { return vec![OwnedSlots { first: 0, last: SLOT_LAST, epoch: 0 }] };
    let mut runs: Vec<OwnedSlots> = Vec::new();
    for slot in (0..=SLOT_LAST).filter(|slot| view.owner(*slot).is_some_and(|owner| owner.id == *own)) {
        let epoch = view.owned_since(slot);
        match runs.last_mut() {
            Some(run) if run.last + 1 == slot && run.epoch == epoch => run.last = slot,
            _ => runs.push(OwnedSlots { first: slot, last: slot, epoch }),
        }
    }
    runs
}

/// A time in UTC as `2031-02-28T23-59-59.999Z`. Not every file system allows colons.
fn timestamp(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    let (mut year, mut month, mut day) = (1970, 1, seconds / 86_400);
    loop {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let days = [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month - 1];
        if day < days {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - days);
    }
    let [hour, minute, second] = [seconds / 3600 % 24, seconds / 60 % 60, seconds % 60];
    format!("{year}-{month:02}-{:02}T{hour:02}-{minute:02}-{second:02}.{:03}Z", day + 1, unix_ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Format 1, which every later version must read.
    const RELEASED: &str = r#"{"format":1,"name":"a","id":"2024-02-29T23-59-59.007Z-00c0ffee","node":"h-1","cluster":"",
        "taken_ms":1709251199007,"slots":[{"first":0,"last":16383,"epoch":0}],"keys":2,"bytes":9,"is_encrypted":false,
        "version":"0.1.0","replication_id":"","replication_offset":0,"ends_start":null,"part_bytes":5,
        "checksums":["0000000000000001","0000000000000002"]}"#;
    const ID: &str = "2024-02-29T23-59-59.007Z-00c0ffee";

    #[test]
    fn a_manifest_of_format_1_is_read() {
        let manifest = Manifest::parse("b", ID, RELEASED.as_bytes()).unwrap();
        assert_eq!((manifest.part_name(1), manifest.part_length(1)), (format!("b/data/{ID}/000001"), 4));
        assert!(ID.starts_with(&timestamp(manifest.backup.taken_ms)) && is_id(ID) && !is_id(&ID[1..]));
    }

    #[test]
    fn an_inconsistent_or_newer_manifest_is_refused() {
        let cases = [
            (r#""format":1"#, r#""format":2"#, "upgrade"),
            (r#""bytes":9"#, r#""bytes":11"#, "damaged"),
            (r#""part_bytes":5"#, r#""part_bytes":0"#, "damaged"),
            ("16383", "16384", "damaged"),
            ("c0ffee", "c0ffe0", "damaged"),
            ("]}", "", "damaged"),
        ];
        for (old, new, part) in cases {
            let error = Manifest::parse("a", ID, RELEASED.replace(old, new).as_bytes()).unwrap_err();
            assert!(error.contains(part), "{new}: {error}");
        }
    }
}
