//! Runs `pinion-tune disk` on a real file system, and checks its output and cleanup.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use tempfile::TempDir;

/// A directory on the build disk, with an unrelated file in it.
fn directory() -> TempDir {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::write(directory.path().join("theirs"), "precious").unwrap();
    directory
}

fn assert_untouched(directory: &TempDir) {
    let names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["theirs"]);
    assert_eq!(fs::read(directory.path().join("theirs")).unwrap(), b"precious");
}

fn command(path: &Path, seconds: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-tune"));
    command.arg("disk").arg(path).args(["--size", "1mb", "--seconds", seconds]);
    command
}

fn run(path: &Path, flags: &[&str]) -> Output {
    command(path, "0.01").args(flags).output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
#[ignore = "needs io_uring"]
fn a_disk_is_measured_and_left_as_it_was() {
    let directory = directory();
    for path in [directory.path().to_owned(), directory.path().join("new")] {
        let output = run(&path, &["--json", "--cores", "2"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        assert_eq!(text(&output.stderr), "", "no bar where there is no terminal");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["folder"].as_str(), directory.path().to_str());
        let depths = |lines: &serde_json::Value| -> Vec<_> {
            lines.as_array().unwrap().iter().map(|line| line["depth"].as_u64().unwrap()).collect()
        };
        assert_eq!(depths(&report["reads"]), [1, 2, 4, 8, 16, 32, 64, 128, 256]);
        assert_eq!(depths(&report["writes"]), [1, 2, 3, 4]);
        assert_eq!(report["mixed"].as_array().unwrap().len(), 4);
        assert_eq!(report["read_depth"].as_u64(), Some(report["knee"].as_u64().unwrap().div_ceil(2)));
        assert_untouched(&directory);
    }
}

#[test]
#[ignore = "needs io_uring"]
fn people_get_tables_and_the_lines_for_a_plan() {
    let directory = directory();
    let output = run(directory.path(), &[]);
    let shown = text(&output.stdout);
    let (_, plan) = shown.split_once("For the plan:\n").expect(shown);
    let plan: toml::Table = plan.parse().unwrap();
    assert_eq!(plan["ssd"][0]["path"].as_str(), directory.path().to_str());
    assert!(plan["ssd"][0]["read-depth"].as_integer().unwrap() >= 1);
    assert!(shown.contains("◀ knee") && shown.contains('█') && shown.contains('●'), "{shown}");
}

#[test]
#[ignore = "needs io_uring"]
fn each_error_is_one_line_that_says_how_to_fix_it() {
    let directory = directory();
    let check = |path: &Path, remedy: &str| {
        let output = run(path, &[]);
        let line = text(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty());
        assert!(line.contains(remedy) && line.lines().count() == 1, "{line}");
        assert_untouched(&directory);
    };
    check(&directory.path().join("none/new"), "there is no directory");
    check(&directory.path().join("theirs"), "exists and is left alone");
    check(&directory.path().join("theirs/new"), "there is no directory");
    // Not even root can create files there.
    check(Path::new("/sys"), "name a writable directory");
    if Path::new("/dev/shm").is_dir() {
        check(Path::new("/dev/shm"), "O_DIRECT");
    }
}

/// Starts a measurement that would take an hour, and waits until it has made its file.
fn start(directory: &TempDir) -> Child {
    let mut child = command(directory.path(), "3600").stderr(Stdio::piped()).spawn().unwrap();
    let open_files = Path::new("/proc").join(child.id().to_string()).join("fd");
    let is_made = || {
        let links = fs::read_dir(&open_files).unwrap().filter_map(|link| fs::read_link(link.ok()?.path()).ok());
        links.into_iter().any(|target| target.starts_with(directory) && !target.exists())
    };
    while !is_made() {
        assert_eq!(child.try_wait().unwrap(), None, "it runs until it is stopped");
        std::thread::yield_now();
    }
    child
}

#[test]
#[ignore = "needs io_uring"]
fn a_signal_ends_it_and_leaves_nothing_behind() {
    for (signal, line) in [("INT", "stopped by a signal"), ("TERM", "stopped by a signal"), ("KILL", "")] {
        let directory = directory();
        let child = start(&directory);
        let sent = Command::new("kill").args([&format!("-{signal}"), &child.id().to_string()]).status();
        assert!(sent.unwrap().success());
        let output = child.wait_with_output().unwrap();
        assert!(!output.status.success());
        assert!(text(&output.stderr).contains(line), "{}", text(&output.stderr));
        assert_untouched(&directory);
    }
}
