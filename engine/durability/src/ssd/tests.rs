//! Starts and shutdowns of the SSD tiers: what is reused, and what is rejected.

use std::os::unix::fs::PermissionsExt;

use l2::Geometry;

use super::plan::{Disk, admission, choose};
use super::recovery::start_state_of;
use super::*;

/// Regression: with 32 MiB of memory and a busy disk, queued writes took all memory and SET failed.
#[test]
fn queued_writes_are_limited_by_maxmemory() {
    for (maxmemory, pieces_max) in [(8 << 20, 1), (32 << 20, 4), (128 << 20, 4), (8 << 30, 8)] {
        assert_eq!(admission(&Settings { maxmemory, ..Settings::default() }, 8).pieces_max, pieces_max);
    }
}

/// A directory on a real disk, since tmpfs may lack direct I/O. `scripts/on-disk` mounts another file system there.
fn dir() -> tempfile::TempDir {
    let test = std::env::current_exe().expect("a test has a file");
    let dir = test.ancestors().nth(6).expect("it is in target/debug/build/PACKAGE/HASH/out").join("tmp");
    fs::create_dir_all(&dir).and_then(|()| tempfile::tempdir_in(dir)).expect("a temporary directory")
}

fn settings(directories: &[&tempfile::TempDir], l2_size: u64) -> Settings {
    Settings {
        maxmemory: 1 << 30,
        l2_path: directories.iter().map(|dir| dir.path().to_owned()).collect(),
        l2_index_path: directories[0].path().to_owned(),
        l2_size,
        ..Settings::default()
    }
}

/// Opens the tiers in these directories. Dropping the result without `stop` simulates a kill.
fn start(directories: &[&tempfile::TempDir], l2_size: u64) -> Opened {
    start_with(&settings(directories, l2_size))
}

fn start_with(settings: &Settings) -> Opened {
    open(settings, 1).expect("there is room").expect("l2-path is set")
}

fn refusal(settings: &Settings) -> String {
    open(settings, 1).err().expect("it is refused")
}

fn stop(Opened { storage, tiers, .. }: Opened) {
    tiers.into_iter().enumerate().for_each(|(shard, tier)| storage.save(shard, tier).expect("there is room"));
}

/// Regression: a server ran with one of two SSDs and was killed. The next one had both again, trusted an old superblock
/// on the first, and served stale values from the second.
#[test]
fn an_ssd_is_discarded_after_a_run_without_it() {
    let (first, second) = (dir(), dir());
    stop(start(&[&first, &second], 64 << 20));
    drop(start(&[&first], 64 << 20));
    let Opened { summary, .. } = start(&[&first, &second], 64 << 20);
    assert!(summary.ends_with("empty, since its files do not belong together"), "{summary}");
}

/// Regression: an old superblock was trusted, so every kill lost all data until the first clean shutdown.
#[test]
fn recreated_files_are_warm_after_a_kill() {
    let dir = dir();
    stop(start(&[&dir], 64 << 20));
    // A different `l2-size` that results in files of the same length.
    assert!(start(&[&dir], 65 << 20).summary.ends_with("empty, since l2-size has changed"));
    let Opened { summary, .. } = start(&[&dir], 65 << 20);
    assert!(summary.ends_with("warm after a kill"), "{summary}");
}

/// Regression: a copy that was made right after a shutdown and restored later was mistaken for the current file.
#[test]
fn a_copied_file_starts_empty() {
    let dir = dir();
    stop(start(&[&dir], 64 << 20));
    let file = dir.path().join("shard-003.l2");
    let copy = dir.path().join("copy");
    fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).expect("there is room");
    let Opened { summary, .. } = start(&[&dir], 64 << 20);
    assert!(summary.contains("7 of 8 shards are warm, the others empty, since its files were copied"), "{summary}");
}

/// Regression: some shards had consumed their saved indexes when another found no space, so the next start had lost
/// half of the keys.
#[test]
fn a_failed_start_consumes_no_saved_index() {
    let (dir, indexes) = (dir(), dir());
    stop(start(&[&dir], 64 << 20));
    let usual = settings(&[&dir], 64 << 20);
    let elsewhere = Settings { l2_index_path: indexes.path().to_owned(), ..usual.clone() };
    let in_the_way = index_path(dir.path(), indexes.path(), 5);
    fs::write(&in_the_way, "somebody else's").expect("there is room");
    fs::set_permissions(&in_the_way, fs::Permissions::from_mode(0o644)).expect("it is ours");
    assert!(refusal(&elsewhere).contains("is open to other users"));
    assert_eq!(fs::read_dir(indexes.path()).expect("it is there").count(), 1, "it takes no room");
    if std::os::unix::fs::chown(&in_the_way, Some(65_534), None).is_ok() {
        assert!(refusal(&elsewhere).contains("belongs to another user"));
    }

    // The index would need ten times the disk's space.
    let too_large = Settings { l2_size: 1 << 42, l2_item_size: 1, maxmemory: 1 << 62, ..usual.clone() };
    let line = refusal(&too_large);
    assert!(line.contains("the SSD tier's index needs") && line.contains(", which has "), "{line}");

    // Simulate a saved index that cannot be read, such as one left by a run as root.
    let saved = dir.path().join("shard-006.index");
    let kept = dir.path().join("kept");
    fs::rename(&saved, &kept).and_then(|()| std::os::unix::fs::symlink(&saved, &saved)).expect("it is ours");
    let line = refusal(&usual);
    assert!(line.contains("shard-006.index: ") && line.ends_with("; give this user access to it"), "{line}");
    fs::rename(&kept, &saved).expect("it is ours");
    let Opened { summary, .. } = start_with(&usual);
    assert!(summary.ends_with("warm after a clean stop"), "{summary}");
}

/// Regression: with another size or other directories and no key, the server silently started unencrypted.
#[test]
fn encrypted_files_never_restart_unencrypted() {
    let (first, second) = (dir(), dir());
    let (keys, empty) = (first.path().join("keys"), first.path().join("empty"));
    fs::write(&keys, "01".repeat(32)).and_then(|()| fs::write(&empty, "")).expect("there is room");
    let with_key = Settings { l2_key_file: Some(keys), ..settings(&[&first, &second], 64 << 20) };
    stop(start_with(&with_key));
    for forgetful in [
        settings(&[&first, &second], 64 << 20),
        settings(&[&first, &second], 65 << 20),
        settings(&[&second, &first], 64 << 20),
        settings(&[&second], 64 << 20),
    ] {
        let line = refusal(&forgetful);
        assert!(line.ends_with("is encrypted; specify its key with --l2-key-file"), "{line}");
    }
    // Regression: everything was removed before the key file was checked.
    assert!(refusal(&Settings { l2_key_file: Some(empty), l2_reset: true, ..with_key.clone() }).contains("no key"));
    let Opened { summary, .. } = start_with(&with_key);
    assert!(summary.ends_with("warm after a clean stop"), "{summary}");
    let Opened { summary, .. } = start_with(&Settings { l2_reset: true, ..settings(&[&second], 64 << 20) });
    assert!(summary.ends_with("empty, since l2-reset is set"), "{summary}");
}

/// Regression: on a full disk, the error said that 0 MiB was too little and advised raising `l2-size`.
#[test]
fn a_full_disk_is_reported_as_such() {
    let disk = |room| [Disk { number: 1, dir: Path::new("/ssd"), shard_count: 8, room }];
    let settings = Settings { l2_size: 64 << 20, ..Settings::default() };
    let line = choose(&settings, &disk(1 << 20), 8, &mut Vec::new()).expect_err("it is full");
    assert!(line.contains("/ssd has room for 0 MiB, and the SSD tier needs at least 16; free some space"), "{line}");
    assert!(choose(&settings, &disk(17 << 20), 8, &mut Vec::new()).is_ok());
}

/// The tier must not be reused in these cases: with the clock set back, expired items would become valid again, and a
/// file changed by another program might contain anything.
#[test]
fn i10_a_clock_set_back_a_changed_file_or_a_crash_starts_empty() {
    const HERE: [u8; 16] = [1; 16];
    let before = |saved_words| Superblock {
        sequence: 1,
        identity: 1,
        shard: 0,
        shard_count: 1,
        seed: 1,
        geometry: Geometry { region_bytes: 1 << 20, region_count: 4 },
        buckets: 2,
        asked_bytes: 1 << 26,
        saved_words,
        written_ms: 1_000_000,
        boot: HERE,
        stamp: 1,
        keys: None,
        version: l2::VERSION,
        slot_map: 0,
        inode: 5,
    };
    let (stopped, killed) = (before(Some(7)), before(None));
    for (superblock, boot, changed_ms, now_ms, expected) in [
        (&stopped, HERE, 1_000_000, 1_000_500, "AfterStop"),
        (&stopped, [2; 16], 1_000_000, 2_000_000, "AfterStop"),
        (&stopped, HERE, 1_011_000, 2_000_000, "Empty(\"its files were copied or changed after the last stop\")"),
        (&stopped, HERE, 1_000_000, 998_000, "Empty(\"the clock was set back\")"),
        (&killed, HERE, 5_000_000, 6_000_000, "AfterKill"),
        (&killed, HERE, 5_000_000, 3_000_000, "Empty(\"the clock was set back\")"),
        (&killed, HERE, 1_000_000, 998_000, "Empty(\"the clock was set back\")"),
        (&killed, [2; 16], 1_000_000, 2_000_000, "Empty(\"the machine went down without a clean stop\")"),
    ] {
        let state = start_state_of(superblock, &boot, (5, changed_ms), now_ms);
        assert_eq!(format!("{state:?}"), expected);
    }
}
