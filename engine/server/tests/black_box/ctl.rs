//! `pinion-ctl` against one server: verdicts, exit codes, logins, TLS and `top`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::process::{Child, Command, Stdio};

use redis::Commands;
use rustix::fs::OFlags;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use serde_json::Value;
use testkit::{RedisServer, Server, info_field, path_text, run, wait_until};

/// Hides the problems that depend on the host of the test.
pub const QUIET: [&str; 2] =
    ["--ignore-problems", "idle-cores uneven-cores overloaded stalled node-degraded disk-full hot-key late-ticks"];

/// A finished run.
#[derive(Debug)]
pub struct Finished {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Finished {
    pub fn of(command: &mut Command) -> Finished {
        let output = command.output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Finished { code: output.status.code().unwrap(), stdout, stderr }
    }

    /// Standard output, which must be one JSON document.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The IDs of the problems in its JSON.
    pub fn problems(&self) -> Vec<String> {
        let id = |problem: &Value| problem["id"].as_str().unwrap().to_owned();
        self.json()["problems"].as_array().into_iter().flatten().map(id).collect()
    }

    /// Checks the exit code, and that standard output contains `part`.
    #[track_caller]
    pub fn prints(&self, code: i32, part: &str) {
        assert!(self.code == code && self.stdout.contains(part), "{self:#?}");
    }

    /// Checks the exit code, and that standard error is one line that contains `part`.
    #[track_caller]
    pub fn fails(&self, code: i32, part: &str) {
        assert!(self.code == code && self.stderr.contains(part) && self.stderr.lines().count() == 1, "{self:#?}");
    }
}

/// The program with arguments that are separated by spaces, and with a timeout that suits a busy host.
pub fn command(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-ctl"));
    command.env_clear().stdin(Stdio::null()).args(arguments.split(' '));
    if !arguments.contains("--timeout") {
        command.args(["--timeout", "30"]);
    }
    command
}

pub fn ctl(server: &Server, arguments: &str) -> Finished {
    Finished::of(&mut command(&format!("-p {} {arguments}", server.port)))
}

/// Starts the program on a new terminal. Returns the side of the terminal that a user has.
pub fn on_terminal(mut command: Command) -> (Child, File) {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let (name, flags) = (ptsname(&controller, Vec::new()).unwrap(), OFlags::NOCTTY.bits().cast_signed());
    let open = || File::options().read(true).write(true).custom_flags(flags).open(name.to_str().unwrap()).unwrap();
    (command.stdin(open()).stdout(open()).stderr(open()).spawn().unwrap(), controller.into())
}

/// Reads from a terminal until it has shown `end`.
#[track_caller]
pub fn watch_until(terminal: &mut File, end: &str) {
    let (mut seen, mut buffer) = (Vec::new(), [0; 4096]);
    wait_until(format_args!("the terminal shows {end:?}"), || {
        let count = terminal.read(&mut buffer).unwrap_or(0);
        seen.extend_from_slice(&buffer[..count]);
        let text = String::from_utf8_lossy(&seen);
        assert!(count > 0, "the program has ended: {text}");
        text.contains(end)
    });
}

#[test]
fn the_exit_code_follows_the_verdict() {
    let server = Server::start(&QUIET);
    ctl(&server, "status").prints(0, "HEALTHY");
    assert_eq!(ctl(&server, "status --json").json()["server"]["port"], server.port);
    assert_eq!(ctl(&server, "doctor --json").json()["verdict"], "healthy");
    let mut client = server.client();
    (0..5).for_each(|_| assert!(run(&mut client, "AUTH nobody wrong").contains("WRONGPASS")));
    wait_until("the failed logins are a warning", || ctl(&server, "status").code == 1);
    ctl(&server, "doctor").prints(1, "runbooks.md#failed-logins");
    assert_eq!(run(&mut client, "CONFIG SET min-replicas-to-write 1"), "ok");
    wait_until("the refused writes are critical", || {
        assert!(run(&mut client, "SET k v").contains("NOREPLICAS"));
        let doctor = ctl(&server, "doctor --json");
        doctor.code == 2 && doctor.problems() == ["not-enough-replicas", "failed-logins"]
    });
}

#[test]
fn a_frozen_or_dead_server_is_critical() {
    let mut server = Server::start(&[]);
    server.freeze();
    ctl(&server, "status --timeout 0.2").prints(2, "does not answer within 0.2 s");
    server.kill();
    let doctor = ctl(&server, "doctor --json");
    assert_eq!((doctor.code, doctor.problems()), (2, vec!["unreachable".to_owned()]));
    ctl(&server, "top").fails(2, "connection refused");
}

#[test]
fn a_password_comes_from_a_url_a_file_or_a_variable_and_is_never_printed() {
    let server = Server::start(&[&QUIET[..], &["--requirepass", "s3cr@t"]].concat());
    let (directory, port) = (tempfile::tempdir().unwrap(), server.port);
    let file = directory.path().join("secret");
    fs::write(&file, "s3cr@t\r\n").unwrap();
    for arguments in [
        format!("redis://:s3cr%40t@127.0.0.1:{port}"),
        format!("-h 127.0.0.1:{port} --password-file {}", path_text(&file)),
        format!("-s {} -a s3cr@t", path_text(&server.unix_path())),
    ] {
        let status = Finished::of(&mut command(&format!("status {arguments}")));
        assert!(status.code == 0 && !status.stdout.contains("s3cr"), "{arguments}: {status:?}");
    }
    for variable in ["PINION_PASSWORD", "REDISCLI_AUTH", "PINION_REQUIREPASS"] {
        Finished::of(command(&format!("status -p {port}")).env(variable, "s3cr@t")).prints(0, "HEALTHY");
    }
    ctl(&server, "status").fails(3, "needs a password");
    let wrong = ctl(&server, "doctor --json -a mistyped");
    assert!(wrong.code == 3 && wrong.json()["error"]["kind"] == "login" && !wrong.stdout.contains("mistyped"));
}

#[test]
fn top_shows_keys_as_text_and_only_to_a_user_who_may_see_them() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let () = client.set("large\x1b[2J", "x".repeat(100_000)).unwrap();
    let top = ctl(&server, "top --count 1");
    assert!(top.stdout.contains("large\\x1b[2J") && !top.stdout.contains('\x1b'), "{top:?}");
    assert_eq!(run(&mut client, "ACL SETUSER viewer on >pw +pinion|status"), "ok");
    let top = ctl(&server, "top --json --count 3 --interval 0.1 --user viewer -a pw");
    let samples: Vec<Value> = top.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(samples.len() == 3 && samples.iter().all(|it| it["largest_keys"]["denied"].is_string()), "{top:?}");
    // Each of the two lists was asked for once.
    assert_eq!(info_field(&mut client, "acl_access_denied_cmd"), "2");
    assert_eq!(run(&mut client, "ACL SETUSER viewer -pinion|status"), "ok");
    ctl(&server, "status --user viewer -a pw").fails(3, "pinion|status");
}

#[test]
fn top_ends_quietly_when_its_reader_has_gone() {
    let server = Server::start(&[]);
    let mut top = command(&format!("top --interval 0.1 -p {}", server.port));
    let mut top = top.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    assert!(BufReader::new(top.stdout.take().unwrap()).lines().next().unwrap().unwrap().contains("Pinion"));
    let output = top.wait_with_output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn top_restores_the_terminal_after_a_key_or_a_signal() {
    let server = Server::start(&[]);
    for signal in [None, Some("-INT"), Some("-TERM")] {
        let (mut top, mut terminal) = on_terminal(command(&format!("top -p {}", server.port)));
        let is_echoing = |terminal: &File| tcgetattr(terminal).unwrap().local_modes.contains(LocalModes::ECHO);
        watch_until(&mut terminal, "HAND-OFFS");
        assert!(!is_echoing(&terminal));
        match signal {
            None => terminal.write_all(b"q").unwrap(),
            Some(name) => assert!(Command::new("kill").args([name, &top.id().to_string()]).status().unwrap().success()),
        }
        watch_until(&mut terminal, "\x1b[?25h\x1b[?1049l");
        assert!(top.wait().unwrap().success() && is_echoing(&terminal), "{signal:?}");
    }
}

#[test]
fn tls_works_and_its_mistakes_name_the_option() {
    use testkit::{Authority, free_port};

    let (authority, stranger) = (Authority::default(), Authority::default());
    let (files, foreign) = (authority.issue("server"), stranger.issue("server"));
    let (server, port) = Server::retry_if_port_in_use(|| {
        let port = free_port().to_string();
        let started = Server::try_start(free_port(), &[&files.flags()[..], &QUIET, &["--tls-port", &port]].concat());
        started.map(|server| (server, port))
    });
    let identity = format!("--cert {} --key {}", path_text(&files.certificate), path_text(&files.key));
    let status = |options: String| Finished::of(&mut command(&format!("status rediss://127.0.0.1:{port} {options}")));
    status(format!("--cacert {} {identity}", path_text(&files.ca))).prints(0, "server expires in");
    status(format!("--cacert {} {identity}", path_text(&foreign.ca))).fails(3, "valid CA of --cacert");
    status(format!("--cacert {}", path_text(&files.key))).fails(3, "has no certificate in it");
    assert!(Finished::of(&mut command(&format!("status -p {port}"))).code >= 2);
    ctl(&server, "status").prints(0, "HEALTHY");
}

#[test]
fn bad_input_gets_one_line_or_one_document() {
    let server = Server::start(&[]);
    for (arguments, expected) in [
        ("statsu", "'status'"),
        ("status -u redis://127.0.0.1", "in one way"),
        ("status --password-file /dev/null", "is empty"),
        ("cluster replace one", "<NEW>"),
        ("cluster status", "is not a cluster node"),
        ("cluster rebalance --yes", "is not a cluster node"),
    ] {
        ctl(&server, arguments).fails(3, expected);
        let json = ctl(&server, &format!("--json {arguments}")).json();
        assert!(json["error"]["message"].as_str().unwrap().contains(expected), "{json}");
    }
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn redis_is_recognized() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, _client) = RedisServer::start(directory.path(), &[]);
    Finished::of(&mut command(&format!("doctor -p {}", redis.port))).fails(3, "is not a Pinion server");
}
