//! `pinion-l2 inspect` on the files of a real server: while it runs, after a kill and after a clean shutdown.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use testkit::{Server, path_text};

const KEYS: u32 = 50_000;
/// A byte in the first frame of the first region.
const DAMAGED_AT: u64 = (1 << 20) + 40;

fn start(directory: &str) -> Server {
    let server = Server::start(&[
        "--maxmemory",
        "40mb",
        "--l2-path",
        directory,
        "--l2-size",
        "64mb",
        "--l2-index-path",
        directory,
    ]);
    let (mut client, value) = (server.client(), "value ".repeat(150));
    for keys in (0..KEYS).collect::<Vec<_>>().chunks(100) {
        let mut pipe = redis::pipe();
        for key in keys {
            pipe.set(format!("key:{key}"), &value);
        }
        pipe.exec(&mut client).expect("the server answers");
    }
    server
}

/// Runs `pinion-l2 inspect`. Returns its exit code, and its stdout followed by its stderr.
fn inspect(file: &Path, flags: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-l2"));
    let output = command.arg("inspect").arg(file).args(flags).output().expect("the binary was built with the tests");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8 output");
    (output.status.code().expect("a normal exit"), text)
}

/// The totals row of the output: items, KiB and corrupt items.
fn totals(text: &str) -> [u64; 3] {
    let last = text.lines().last().and_then(|line| line.trim().strip_prefix("all")).unwrap_or_else(|| panic!("{text}"));
    let numbers: Vec<u64> = last.split_whitespace().map(|number| number.parse().expect("a number")).collect();
    numbers.try_into().expect("three totals")
}

#[test]
fn inspect_finds_a_single_corrupt_byte() {
    // Under the target directory, because tmpfs may not support direct I/O.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let path = path_text(directory.path());
    let file = directory.path().join("shard-000.l2");
    let check = |flags: &[&str], expected: &str| {
        let (status, text) = inspect(&file, flags);
        let [items, kib, wrong] = totals(&text);
        assert!(status == 0 && items > 500 && kib > 500 && wrong == 0 && text.contains(expected), "{status} {text}");
    };
    for (signal, stopped) in [("-KILL", "no: a server uses it, or was killed"), ("-TERM", "cleanly")] {
        let server = start(path);
        check(&["--index-path", path], "no: a server uses it");
        server.signal(signal);
        server.wait();
        check(&["--index-path", path], stopped);
    }
    check(&["--index", &format!("{path}/shard-000.index")], "cleanly");

    let data = File::options().read(true).write(true).open(&file).expect("the file is writable");
    let with_damage = |at: u64| {
        let mut byte = [0];
        data.read_exact_at(&mut byte, at).expect("the file is long enough");
        data.write_all_at(&[byte[0] ^ 1], at).expect("the file is writable");
        let (status, text) = inspect(&file, &[]);
        (status, totals(&text)[2])
    };
    // Which frames hold live items depends on the speed of the disk, and only those are checked.
    let noticed = (0..24).map(|piece| with_damage(DAMAGED_AT + (piece << 18))).find(|outcome| *outcome != (0, 0));
    assert_eq!(noticed, Some((1, 1)));
}

#[test]
fn inspect_reports_unusable_input_in_one_line() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
    let path = path_text(directory.path());
    let (file, foreign) = (directory.path().join("shard-000.l2"), directory.path().join("foreign"));
    let server = start(path);
    server.signal("-TERM");
    server.wait();
    fs::remove_file(directory.path().join("shard-000.index")).expect("the index was saved");
    fs::write(&foreign, "something else").expect("the disk has space");

    let (status, text) = inspect(&file, &[]);
    assert!(status == 0 && text.contains("Items cannot be checked without the index"), "{status} {text}");
    let (status, text) = inspect(&file, &["--index", &format!("{path}/shard-001.index")]);
    assert!(status == 2 && text.contains("outdated or of another file"), "{status} {text}");
    for (file, expected) in [(&foreign, "it is not an SSD tier file"), (&directory.path().join("none"), "No such file")]
    {
        let (status, text) = inspect(file, &[]);
        assert!(status == 2 && text.lines().count() == 1 && text.contains(expected), "{status} {text}");
    }
}
