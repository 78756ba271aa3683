//! The SSD tier's files between runs: cloned with a disk image, written in older formats, or rewritten by `pinion-l2`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::Commands;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use testkit::{Server, path_text};
use xxhash_rust::xxh3::xxh3_64;

const SHARDS: usize = 8;
const BLOCK_BYTES: usize = 4096;
const REGIONS_OFFSET: usize = 1 << 20;
/// The size of a frame's header, which precedes its record.
const HEADER_BYTES: usize = 32;
const VALUE_BYTES: usize = 1000;

/// A temporary directory under the target directory, because tmpfs may not support direct I/O.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

/// Starts a server on a directory that also holds its key file. The log must report the tier as `expected_state`.
fn start(directory: &Path, expected_state: &str) -> Server {
    start_with(directory, expected_state, &["--l2-key-file", path_text(&directory.join("keys"))]).0
}

/// Like `start`, with other flags. Also returns whether the log advises `pinion-l2 rewrite`.
fn start_with(directory: &Path, expected_state: &str, more: &[&str]) -> (Server, bool) {
    let path = path_text(directory);
    let usual = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb", "--l2-item-size", "1mb"];
    let mut server = Server::start(&[&usual[..], &["--threads", "2"], more].concat());
    let mut is_advised = false;
    loop {
        let line = server.log_line("");
        is_advised |= line.contains("pinion-l2 rewrite");
        if line.contains("SSD tier: ") {
            assert!(line.contains(expected_state), "{line}");
            return (server, is_advised);
        }
    }
}

fn stop(server: Server, signal: &str) {
    server.signal(signal);
    server.wait();
}

fn data_path(directory: &Path, shard: usize) -> PathBuf {
    directory.join(format!("shard-{shard:03}.l2"))
}

/// Edits the superblocks of a file, and updates their checksums.
fn change_superblocks(path: &Path, change: impl Fn(&mut [u8])) {
    let file = File::options().read(true).write(true).open(path).expect("the file exists");
    for offset in [0, BLOCK_BYTES as u64] {
        let mut block = [0; BLOCK_BYTES];
        file.read_exact_at(&mut block, offset).expect("the file is long enough");
        if block.starts_with(b"pinionS1") {
            change(&mut block);
            let check = xxh3_64(&block[16..]);
            block[8..16].copy_from_slice(&check.to_le_bytes());
            file.write_all_at(&block, offset).expect("the file is writable");
        }
    }
}

/// Sets the inode number and write time in a file's superblocks to its actual ones. The copy then looks like a file in
/// a disk image or file system snapshot, where both are preserved.
fn pretend_to_be_original(path: &Path) {
    let file = fs::metadata(path).expect("the file exists");
    let written_ms = file.ctime().cast_unsigned() * 1000;
    change_superblocks(path, |block| {
        block[704..712].copy_from_slice(&file.ino().to_le_bytes());
        block[88..96].copy_from_slice(&written_ms.to_le_bytes());
    });
}

/// Clones a directory as a disk image would.
fn image(of: &Path) -> tempfile::TempDir {
    let image = directory();
    for entry in fs::read_dir(of).expect("the directory is readable") {
        let entry = entry.expect("the file exists");
        fs::copy(entry.path(), image.path().join(entry.file_name())).expect("the write succeeds");
    }
    (0..SHARDS).for_each(|shard| pretend_to_be_original(&data_path(image.path(), shard)));
    image
}

/// A clone must not reuse the original's keys and nonces: an attacker with both disks could compare the plaintexts.
#[test]
fn a_disk_image_encrypts_with_other_keys_than_its_original() {
    let original = directory();
    fs::write(original.path().join("keys"), "01".repeat(32)).expect("the disk has space");
    let value = "v".repeat(VALUE_BYTES);
    let server = start(original.path(), "it is new");
    let _: () = server.client().set("old", &value).expect("the write succeeds");
    stop(server, "-TERM");

    let image = image(original.path());
    let directories = [original.path(), image.path()];
    let before: Vec<Vec<u8>> =
        (0..SHARDS).map(|shard| fs::read(data_path(directories[0], shard)).expect("the file exists")).collect();
    let servers = directories.map(|directory| start(directory, "warm after a clean stop"));
    for server in &servers {
        let _: () = server.client().set("new", &value).expect("the write succeeds");
    }
    servers.into_iter().for_each(|server| stop(server, "-TERM"));

    let mut written_by_both = 0;
    for (shard, before) in before.iter().enumerate() {
        let [one, other] = directories.map(|directory| fs::read(data_path(directory, shard)).expect("the file exists"));
        for at in (REGIONS_OFFSET..before.len()).step_by(BLOCK_BYTES) {
            let [before, one, other] = [before, &one, &other].map(|file| &file[at..at + BLOCK_BYTES]);
            if one == before || other == before {
                continue;
            }
            written_by_both += 1;
            assert_eq!(one[8..HEADER_BYTES], other[8..HEADER_BYTES], "both wrote the same item");
            let [one, other] = [one, other].map(|block| &block[HEADER_BYTES..HEADER_BYTES + VALUE_BYTES]);
            let same = one.iter().zip(other).filter(|(one, other)| one == other).count();
            assert!(same < VALUE_BYTES / 10, "{same} bytes of {VALUE_BYTES} are the same");
        }
    }
    assert_eq!(written_by_both, 1);
    for directory in directories {
        let server = start(directory, "warm after a clean stop");
        let found: Vec<Option<String>> = server.client().mget(&["old", "new"]).expect("the server answers");
        assert_eq!(found, [Some(value.clone()), Some(value.clone())]);
    }
}

/// A core saves its indexes only while it has its shards, so no loan may outlast the shutdown's wait for replies.
#[test]
fn a_stop_is_clean_although_a_client_keeps_borrowing_shards() {
    let directory = directory();
    let path = path_text(directory.path());
    let flags = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "256mb", "--maxmemory", "64mb"];
    let start = || Server::start(&[&flags[..], &["--threads", "4"]].concat());
    let server = start();
    let (mut client, value) = (server.client(), "v".repeat(40_000));
    let keys = Vec::from_iter((0..2000).map(|number| format!("key:{number}")));
    keys.iter().for_each(|key| client.set(key, &value).expect("the write succeeds"));
    // The values evict each other, so the request keeps trying for much longer than a shutdown waits.
    let mut stream = server.connect();
    stream.write_all(&redis::cmd("MGET").arg(&keys).get_packed_command()).expect("the server reads");
    testkit::wait_until("the first read", || testkit::info_field(&mut client, "l2_hits") != "0");
    stop(server, "-TERM");

    let line = start().log_line("SSD tier: ");
    assert!(line.contains("warm after a clean stop"), "{line}");
}

/// Runs `pinion-l2`. Returns its exit code, and its stdout followed by its stderr.
fn pinion_l2(arguments: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_pinion-l2"))
        .args(arguments)
        .output()
        .expect("the binary was built with the tests");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8 output");
    (output.status.code().expect("a normal exit"), text)
}

/// Directories written by older builds, after a clean shutdown: the version, whether encrypted, and a hex dump.
const OLD_FORMATS: [(&str, bool, &str); 7] = [
    ("1", false, include_str!("ssd_format_1_plain.txt")),
    ("1", true, include_str!("ssd_format_1.txt")),
    ("2", true, include_str!("ssd_format_2.txt")),
    ("3", false, include_str!("ssd_format_3.txt")),
    ("4", false, include_str!("ssd_format_4.txt")),
    ("5", false, include_str!("../fixtures/0.2/ssd_format_5_plain.txt")),
    ("5", true, include_str!("../fixtures/0.2/ssd_format_5.txt")),
];
const OLD_KEYS: u32 = 40;

fn restore_dump(files: &str) -> tempfile::TempDir {
    let directory = directory();
    for line in files.lines().filter(|line| !line.starts_with('#')) {
        let [name, offset, digits] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let digit = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("two hex digits");
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(digit).collect();
        let file = File::options().create(true).truncate(false).write(true).open(directory.path().join(name));
        file.expect("the disk has space")
            .write_all_at(&bytes, offset.parse().expect("a number"))
            .expect("the write succeeds");
    }
    (0..SHARDS).for_each(|shard| pretend_to_be_original(&data_path(directory.path(), shard)));
    fs::write(directory.path().join("keys"), "02".repeat(32)).expect("the disk has space");
    directory
}

/// Makes a directory look as if its server had been killed: the indexes are in shared memory, not in saved files.
fn simulate_kill(directory: &Path) {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("a readable /proc");
    let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).expect("hex digits").to_le_bytes();
    let hash = xxh3_64(path_text(&directory.canonicalize().expect("the file exists")).as_bytes());
    for shard in 0..SHARDS {
        let data = data_path(directory, shard);
        change_superblocks(&data, |block| {
            block[20] &= !1;
            block[96..112].copy_from_slice(&boot);
        });
        let index = directory.join(format!("pinion-{hash:016x}-{shard:03}"));
        fs::rename(data.with_extension("index"), &index).expect("the index was saved");
        fs::set_permissions(&index, fs::Permissions::from_mode(0o600)).expect("the file is writable");
    }
}

#[test]
fn released_dictionaries_decompress_their_items() {
    for compression in ["yes", "no"] {
        let directory = restore_dump(include_str!("../fixtures/0.3/ssd_compressed.txt"));
        let (server, _) = start_with(directory.path(), "warm after a clean stop", &["--compression", compression]);
        crate::formats::check_users(&mut server.client());
    }
}

#[test]
fn older_formats_are_read_and_upgraded() {
    type Prepare = fn(&Path);
    let endings: [(Prepare, &str); 2] = [(|_| {}, "warm after a clean stop"), (simulate_kill, "warm after a kill")];
    let all = OLD_FORMATS.into_iter().flat_map(|old| endings.map(|ending| (old, ending)));
    for ((format, is_encrypted, files), (prepare, expected_state)) in all {
        let directory = restore_dump(files);
        let start = |expected_state| match is_encrypted {
            true => start(directory.path(), expected_state),
            false => start_with(directory.path(), expected_state, &[]).0,
        };
        prepare(directory.path());
        let first = data_path(directory.path(), 0);
        let inspect = |format: &str| {
            let (status, output) =
                pinion_l2(&["inspect", path_text(&first), "--index-path", path_text(directory.path())]);
            let is_right =
                output.lines().last().is_some_and(|sums| sums.trim().starts_with("all") && sums.ends_with(" 0"));
            assert!(status == 0 && is_right && output.starts_with(&format!("format     {format}\n")), "{output}");
        };
        inspect(format);
        let check = |server: &Server, expected: &[u32]| {
            let mut client = server.client();
            for key in expected {
                let found: Option<String> = client.get(format!("key:{key}")).expect("the server answers");
                assert_eq!(
                    found,
                    Some(format!("value {key} ").repeat(3)),
                    "key:{key} of format {format}, {expected_state}"
                );
            }
        };
        let all: Vec<u32> = (0..OLD_KEYS).collect();
        let server = start(expected_state);
        inspect("5");
        check(&server, &all);
        for key in OLD_KEYS..2 * OLD_KEYS {
            let _: () = server
                .client()
                .set(format!("key:{key}"), format!("value {key} ").repeat(3))
                .expect("the write succeeds");
        }
        stop(server, "-TERM");
        let all: Vec<u32> = (0..2 * OLD_KEYS).collect();
        let server = start("warm after a clean stop");
        check(&server, &all);
        stop(server, "-KILL");
        inspect("5");
        check(&start("warm after a kill"), &all);
    }
}

/// Whether a file has the NOCOW flag, so that a copy-on-write file system overwrites it in place.
fn is_in_place(path: &Path) -> bool {
    ioctl_getflags(File::open(path).expect("the file exists")).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Without NOCOW every overwrite on btrfs takes new space until the disk is full. `scripts/on-disk` runs this test
/// there; on other file systems it checks that no rewrite is advised.
#[test]
fn copy_on_write_files_are_detected_and_rewritten() {
    let (directory, value) = (directory(), "v".repeat(VALUE_BYTES));
    let probe = directory.path().join("probe");
    let file = File::create(&probe).expect("the disk has space");
    let _ = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
    let can_be_in_place = is_in_place(&probe);
    let count_in_place = || (0..SHARDS).filter(|shard| is_in_place(&data_path(directory.path(), *shard))).count();
    let expected = if can_be_in_place { SHARDS } else { 0 };

    let start = |expected_state| start_with(directory.path(), expected_state, &[]);
    let rewrite = || pinion_l2(&["rewrite", path_text(directory.path())]);
    let get = |server: &Server| server.client().get::<_, Option<String>>("key").expect("the server answers");
    let (server, is_advised) = start("it is new");
    let _: () = server.client().set("key", &value).expect("the write succeeds");
    assert_eq!((count_in_place(), is_advised), (expected, false));
    let (status, output) = rewrite();
    assert!(status == 2 && output.starts_with("pinion-l2: another server uses"), "{output}");
    stop(server, "-TERM");

    let copy_all = || {
        for shard in 0..SHARDS {
            let (path, copy) = (data_path(directory.path(), shard), directory.path().join("copy"));
            fs::copy(&path, &copy).and_then(|_| fs::rename(&copy, &path)).expect("the write succeeds");
        }
    };
    for signal in ["-TERM", "-KILL"] {
        // Simulates files from a version that did not set the flag.
        copy_all();
        (0..SHARDS).for_each(|shard| pretend_to_be_original(&data_path(directory.path(), shard)));
        // Simulates an interrupted rewrite.
        let unfinished = directory.path().join("shard-003.new");
        fs::write(&unfinished, "half of it").expect("the disk has space");
        let (server, is_advised) = start("warm after a clean stop");
        assert!(!unfinished.exists(), "the leftover file is removed");
        assert_eq!((get(&server).as_ref(), is_advised), (Some(&value), can_be_in_place));
        stop(server, signal);

        let numbers = || {
            (0..SHARDS).map(|shard| fs::metadata(data_path(directory.path(), shard)).expect("the file exists").ino())
        };
        let before: Vec<u64> = numbers().collect();
        let (status, output) = rewrite();
        assert!(status == 0 && output.ends_with(": 8 files rewritten\n"), "{output}");
        assert!(numbers().zip(before).all(|(new, old)| new != old) && count_in_place() == expected);
        let (server, is_advised) =
            start(if signal == "-TERM" { "warm after a clean stop" } else { "warm after a kill" });
        assert_eq!((get(&server).as_ref(), is_advised), (Some(&value), false));
        stop(server, "-TERM");
    }
    copy_all();
    let (_server, is_advised) = start("empty, since its files were copied");
    assert_eq!((count_in_place(), is_advised), (expected, false), "a reset creates files with the flag");
}

#[test]
fn rewrite_reports_an_unusable_directory_in_one_line() {
    let directory = directory();
    let none = path_text(directory.path()).to_owned() + "/none";
    for (path, expected) in [(path_text(directory.path()), "has no files of an SSD tier"), (&none, "does not exist")] {
        let (status, output) = pinion_l2(&["rewrite", path]);
        assert!(status == 2 && output.lines().count() == 1 && output.contains(expected), "{output}");
    }
    assert_eq!(fs::read_dir(directory.path()).expect("the directory is readable").count(), 0, "no file is left behind");
}
