//! The load generator end to end: it finds no error in the floor server, and every error of a faulty mock server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use crate::BENCH;

/// A floor server on a free port, killed on drop.
struct Floor {
    child: Child,
    port: String,
}

impl Floor {
    fn start() -> Floor {
        let mut child = Command::new(BENCH).args(["floor", "--port", "0"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let port = line.trim().rsplit(':').next().unwrap().to_owned();
        Floor { child, port }
    }
}

impl Drop for Floor {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn load(port: &str, flags: &[&str]) -> Output {
    Command::new(BENCH).args(["load", "--port", port]).args(flags).output().unwrap()
}

/// Runs a verified load against a new floor server, checks that every reply is correct, and returns the report.
fn check(requests: u64, flags: &[&str]) -> serde_json::Value {
    let floor = Floor::start();
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("report.json");
    let pid = floor.child.id().to_string();
    let total = requests.to_string();
    let common = ["--verify", "--populate", "-n", &total, "--pid", &pid, "--json", json.to_str().unwrap()];
    let output = load(&floor.port, &[&common, flags].concat());
    assert!(output.status.success(), "{flags:?}: {output:?}");
    let report: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(&json).unwrap()).unwrap();
    for (field, expected) in [("requests", requests), ("wrong", 0), ("lost", 0), ("misses", 0)] {
        assert_eq!(report[field].as_u64(), Some(expected), "{flags:?}: {field}");
    }
    assert!(report["server_cpu_us_per_request"].as_f64().unwrap() > 0.0);
    report
}

/// Runs a verified load against a mock server that sends `replies` in order. Returns whether it passed, and its output.
fn load_against_mock(replies: &[&[u8]], flags: &[&str]) -> (bool, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let total = replies.len().to_string();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut client, _) = listener.accept().unwrap();
            for reply in replies {
                let _ = client.read(&mut [0; 1024]).unwrap();
                client.write_all(reply).unwrap();
            }
            let _ = client.read(&mut [0; 1024]);
        });
        let common = ["--verify", "-n", &total, "--connections", "1", "--ratio", "0:1"];
        let output = load(&port, &[&common, flags].concat());
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    })
}

#[test]
#[ignore = "needs io_uring"]
fn the_floor_answers_a_closed_loop_without_fault() {
    check(5_000, &["--keys", "1000", "--connections", "20"]);
    check(20_000, &["--keys", "1000", "--connections", "10", "--pipeline", "32", "--distribution", "zipf:0.99"]);
}

#[test]
#[ignore = "needs io_uring"]
fn the_floor_answers_an_open_loop_without_fault() {
    check(3_000, &["--keys", "100", "--rate", "20000"]);
    check(3_000, &["--keys", "100", "--rate", "20000", "--arrivals", "even", "--pipeline", "8"]);
}

#[test]
#[ignore = "needs io_uring"]
fn a_read_of_many_keys_is_one_request_and_every_key_is_checked() {
    for (requests, flags) in [
        (2_000, ["--keys-per-get", "100", "--keys", "1000", "--pipeline", "1", "--value-bytes", "64"]),
        (500, ["--multi-key-get", "3", "--keys", "10", "--pipeline", "8", "--value-bytes", "0-60k"]),
    ] {
        let report = check(requests, &[&flags, ["--connections", "4"].as_slice()].concat());
        let keys_per_get: u64 = flags[1].parse().unwrap();
        let [hits, stored, per_get] = ["hits", "stored", "keys_per_get"].map(|field| report[field].as_u64().unwrap());
        assert_eq!((hits, per_get), ((requests - stored) * keys_per_get, keys_per_get));
        assert!(stored > 0 && hits > 0, "{report}");
    }
}

#[test]
#[ignore = "needs io_uring"]
fn values_larger_than_any_buffer_come_back_whole() {
    check(400, &["--keys", "20", "--connections", "4", "--pipeline", "3", "--value-bytes", "0-600k", "--ratio", "1:2"]);
}

#[test]
fn wrong_replies_are_detected() {
    // The mock answers three GETs with a value that was never written, a `+OK` (valid only for a write), and an error.
    // The first two count as wrong, and the error as refused.
    let (passed, text) = load_against_mock(&[b"$3\r\nabc\r\n", b"+OK\r\n", b"-OOM no\r\n"], &[]);
    assert!(!passed, "{text}");
    assert!(text.contains("2 wrong, 1 refused, 0 lost") && text.contains("1 x OOM no"), "{text}");
}

#[test]
fn wrong_mget_replies_are_detected() {
    // Too few values, too many, a wrong value, no array, and an error. The last reply is correct: two misses.
    let wrong: [&[u8]; 5] =
        [b"*1\r\n$-1\r\n", b"*3\r\n_\r\n_\r\n_\r\n", b"*2\r\n_\r\n$3\r\nabc\r\n", b"$-1\r\n", b"-OOM no\r\n"];
    let correct = b"*2\r\n$-1\r\n$-1\r\n".as_slice();
    let (passed, text) = load_against_mock(&[&wrong[..], &[correct]].concat(), &["--keys-per-get", "2"]);
    assert!(!passed && text.contains("4 wrong, 1 refused, 0 lost"), "{text}");
    let (passed, text) = load_against_mock(&[correct, correct], &["--keys-per-get", "2"]);
    assert!(passed && text.contains("0 hits, 4 misses of keys"), "{text}");
}

#[test]
fn wrong_memcached_multi_get_replies_are_detected() {
    let flags = ["--keys-per-get", "2", "--protocol", "memcache-text", "--keys", "1", "--value-bytes", "0"];
    let item = "VALUE key:0 0 0\r\n\r\n";
    // The only key is requested twice.
    let replies = [format!("{item}{item}END\r\n"), format!("{item}END\r\n"), "END\r\n".to_owned()];
    let (passed, text) = load_against_mock(&replies.each_ref().map(String::as_bytes), &flags);
    assert!(passed && text.contains("3 hits, 3 misses of keys"), "{text}");
    // A key that was not requested, too many items, a value of the wrong size, and an error in mid-reply.
    let replies = [
        "VALUE key:1 0 0\r\n\r\nEND\r\n".to_owned(),
        format!("{item}{item}{item}END\r\n"),
        format!("{item}VALUE key:0 0 1\r\nx\r\nEND\r\n"),
        format!("{item}SERVER_ERROR out of memory\r\n"),
    ];
    let (passed, text) = load_against_mock(&replies.each_ref().map(String::as_bytes), &flags);
    assert!(!passed && text.contains("3 wrong, 1 refused, 0 lost"), "{text}");
}

/// Requests that are due during a reconnect must not be sent on the old connection and lost.
#[test]
#[ignore = "needs io_uring"]
fn connections_that_are_replaced_lose_nothing() {
    check(3_000, &["--keys", "100", "--connections", "5", "--reconnect", "7"]);
    check(3_000, &["--keys", "100", "--connections", "5", "--reconnect", "7", "--rate", "10000"]);
}

#[test]
#[ignore = "needs io_uring"]
fn a_sweep_can_be_rendered_as_a_report() {
    let (floor, directory) = (Floor::start(), tempfile::tempdir().unwrap());
    let [json, page] = ["sweep.json", "page.html"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    let run = |arguments: &[&str]| {
        let output = Command::new(BENCH).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let flags = ["--keys", "100", "--populate", "--seconds", "0.2", "--json", &json];
    let text = run(&[&["sweep", "--port", &floor.port, "--steps", "2", "--rate", "4000"][..], &flags].concat());
    assert!(text.contains("2,000") && text.contains("4,000"), "{text}");
    assert!(text.contains("open loops at 2 rates up to 4,000 per second") && text.contains("load's lag"), "{text}");
    run(&["report", &json, "--out", &page]);
    assert!(std::fs::read_to_string(&page).unwrap().contains("Latency as the load grows"));
    run(&[&["sweep", "--port", &floor.port, "--staircase", "1,3"][..], &flags].concat());
    run(&["report", &json, "--out", &page]);
    let output = Command::new(BENCH).args(["report", "/no/such/file"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("pinion-bench: /no/such/file: "), "{output:?}");
}

#[test]
#[ignore = "needs io_uring"]
fn loads_are_merged_by_name() {
    let (floor, directory) = (Floor::start(), tempfile::tempdir().unwrap());
    let [json, out] = ["load.json", "all.json"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    assert!(load(&floor.port, &["--clients", "2", "--requests", "50", "--json", &json]).status.success());
    let arguments = ["report", "--merge", &json, &format!("one={json}"), &json, "--out", &out];
    assert!(Command::new(BENCH).args(arguments).output().unwrap().status.success());
    let all: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(&out).unwrap()).unwrap();
    let [merged, one] = [0, 1].map(|at| &all[at]["results"]);
    assert_eq!([&merged["requests"], &one["requests"]], [200, 100]);
    assert_eq!(all[0]["details"]["notes"][0], "the sum of 2 load generators");
    let [merged, one] = [merged, one].map(|results| results["latency"]["p50_us"].as_f64().unwrap());
    assert!((merged - one).abs() < 1e-6, "{merged}, {one}");
}

/// The results so far must be reported even if the server disconnects.
#[test]
fn a_disconnect_is_reported_with_the_results_so_far() {
    // The second request is read and never answered.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut client, _) = listener.accept().unwrap();
            let _ = client.read(&mut [0; 1024]).unwrap();
            client.write_all(b"$-1\r\n").unwrap();
            let _ = client.read(&mut [0; 1024]).unwrap();
        });
        let output = load(&port, &["-n", "5", "--connections", "1", "--ratio", "0:1"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(1));
        assert!(text.contains("1 misses") && text.contains("1 x connection closed by the server"), "{text}");
        // The request counts as lost only, not also as refused.
        assert!(text.contains("0 wrong, 0 refused, 1 lost; 1 connection broke"), "{text}");
    });
}

/// Runs a subcommand whose output pipe is closed, as by `head`. Returns its stderr and its exit status.
fn run_with_closed_stdout(arguments: &[&str], directory: &Path) -> (String, ExitStatus) {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // Comparisons are serialised by a lock file in TMPDIR.
    let output = Command::new(BENCH).args(arguments).env("TMPDIR", directory).stdout(writer).output().unwrap();
    (String::from_utf8(output.stderr).unwrap(), output.status)
}

#[test]
#[ignore = "needs io_uring"]
fn a_closed_output_pipe_ends_every_subcommand_quietly() {
    let (floor, directory) = (Floor::start(), tempfile::tempdir().unwrap());
    let [json, trace, page] =
        ["load.json", "trace.csv", "page.html"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&trace, "key\na\nb\na\n").unwrap();
    let flags = ["--port", &floor.port, "--keys", "10", "--seconds", "0.1"];
    for arguments in [
        // The JSON file is still written.
        &[&["load", "--json", &json][..], &flags].concat()[..],
        &[&["load"][..], &flags].concat(),
        &[&["sweep"][..], &flags].concat(),
        &["compare", "--servers", "floor", "--load-core", "0"],
        &["replay", &trace],
        &["report", &json, "--out", &page],
        &["floor", "--port", "0"],
    ] {
        let (text, status) = run_with_closed_stdout(arguments, directory.path());
        assert_eq!((text.as_str(), status.signal()), ("", Some(libc::SIGPIPE)), "{arguments:?}");
    }
    assert!(Path::new(&page).exists());
}

#[test]
#[ignore = "needs io_uring"]
fn output_that_cannot_be_written_is_one_clear_line() {
    let floor = Floor::start();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = Command::new(BENCH).args(["load", "-n", "10", "--port", &floor.port]).stdout(full).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1));
    let start = "pinion-bench: cannot write to standard output: ";
    assert!(text.starts_with(start) && text.lines().count() == 1, "{text}");
}

#[test]
fn stale_values_are_detected() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    std::thread::scope(|scope| {
        // The mock always returns the first value written.
        scope.spawn(|| {
            let (mut client, _) = listener.accept().unwrap();
            let (mut first, mut request) = (None, [0; 1024]);
            loop {
                let bytes = client.read(&mut request).unwrap();
                let text = &request[..bytes];
                if bytes == 0 {
                    return;
                }
                let reply = match (text.windows(3).any(|word| word == b"SET"), &first) {
                    (true, _) => {
                        // The request ends with a 64-byte binary value and CRLF.
                        first.get_or_insert_with(|| text[bytes - 66..bytes - 2].to_vec());
                        b"+OK\r\n".to_vec()
                    }
                    (false, None) => b"$-1\r\n".to_vec(),
                    (false, Some(value)) => [b"$64\r\n", value.as_slice(), b"\r\n"].concat(),
                };
                client.write_all(&reply).unwrap();
            }
        });
        let flags = ["-n", "50", "--connections", "1", "--ratio", "1:1", "--keys", "1", "--verify"];
        let output = load(&port, &flags);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(1));
        assert!(text.contains("got the value of write 1: stale"), "{text}");
    });
}

#[test]
fn a_refused_connection_is_reported_in_one_line() {
    // Another test's server may take the free port first; then the next one is tried.
    let try_one = |_| {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        load(&port, &["-n", "1"])
    };
    let output = (0..20).map(try_one).find(|output| !output.status.success()).expect("some ports are free");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1));
    assert!(text.starts_with("pinion-bench: cannot connect to 127.0.0.1:") && text.lines().count() == 1, "{text}");
}

#[test]
fn all_refused_flags_of_memtier_are_named_at_once() {
    let output = load("1", &["-s", "localhost", "--hide-histogram", "--randomize"]);
    let expected = "pinion-bench: memtier_benchmark's -s: use --server HOST; here -s is --seconds\n\
                    pinion-bench: memtier_benchmark's --randomize: use --seed NUMBER\n";
    assert_eq!((output.status.code(), String::from_utf8(output.stderr).unwrap().as_str()), (Some(2), expected));
}

#[test]
fn a_host_after_the_help_flag_is_an_error() {
    for (flags, status) in [(&["-h", "localhost"][..], 2), (&["-h"], 0), (&["--help", "--randomize"], 0)] {
        let output = load("1", flags);
        assert_eq!((output.status.code(), output.stdout.is_empty()), (Some(status), status != 0), "{flags:?}");
    }
}

#[test]
fn a_load_can_use_tls_and_a_uri() {
    let authority = testkit::Authority::default();
    let files = authority.issue("both");
    let (_server, port) = testkit::Server::retry_if_port_in_use(|| {
        let port = testkit::free_port().to_string();
        let flags = [&files.flags()[..], &["--tls-port", &port, "--requirepass", "p@ss"]].concat();
        testkit::Server::try_start(testkit::free_port(), &flags).map(|server| (server, port))
    });
    let mut command = Command::new(BENCH);
    command.args(["load", "-u", &format!("rediss://default:p%40ss@127.0.0.1:{port}/2"), "--cacert"]).arg(&files.ca);
    command.arg("--cert").arg(&files.certificate).arg("--key").arg(&files.key);
    command.args("-c 3 -P 4 -n 600 --keys 50 -d 1-100k --populate --verify --reconnect 100".split(' '));
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && text.contains("with TLS") && !text.contains("p%40ss"), "{text}");
}
