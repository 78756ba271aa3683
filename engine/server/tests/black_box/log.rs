//! Logging, and surviving signals, closed terminals, full disks and descriptor limits.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::fs::OFlags;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use testkit::{RawConnection, Server, TIMEOUT, exchange, path_text, read_to_close, read_until, wait_until};

/// Pings the server until `file` contains `part`. Returns the file's content.
fn wait_for_log(file: &Path, part: &str, stream: &mut (impl Read + Write)) -> String {
    let read = || fs::read_to_string(file).unwrap_or_default();
    wait_until(format_args!("{} contains {part:?}", file.display()), || {
        exchange(stream, b"PING\r\n", b"+PONG\r\n");
        read().contains(part)
    });
    read()
}

/// SIGHUP from logrotate or a closed terminal must not stop the server.
#[test]
fn sighup_reopens_the_log_and_keeps_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let (log, old) = (directory.path().join("pinion.log"), directory.path().join("pinion.log.1"));
    let server = Server::start(&["--logfile", path_text(&log)]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k v\r\n", b"+OK\r\n");
    let name = path_text(&log);
    let expected = format!("*2\r\n$7\r\nlogfile\r\n${}\r\n{name}\r\n", name.len());
    exchange(&mut stream, b"CONFIG GET logfile\r\n", expected.as_bytes());
    wait_for_log(&log, " is listening on 127.0.0.1:", &mut stream);
    fs::rename(&log, &old).unwrap();
    server.signal("-HUP");
    let new = wait_for_log(&log, "SIGHUP: reopened the log", &mut stream);
    assert!(!new.contains(" is listening on ") && !new.contains('\u{1b}'), "{new}");
    assert!(!fs::read_to_string(&old).unwrap().contains("SIGHUP"));
    exchange(&mut stream, b"GET k\r\n", b"$1\r\nv\r\n");
    server.signal("-TERM");
    let (status, _, stderr) = server.wait();
    assert_eq!((status.code(), stderr.as_str()), (Some(0), ""));
    let text = fs::read_to_string(&log).unwrap();
    assert!(text.contains("SIGTERM: shutting down") && text.ends_with("stopped\n"), "{text}");
}

#[test]
fn sighup_reloads_the_password_and_keeps_the_old_one_on_error() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    fs::write(&secret, "first\n").unwrap();
    let mut server = Server::start(&["--requirepass-file", path_text(&secret)]);
    let mut authenticated = server.connect();
    exchange(&mut authenticated, b"AUTH first\r\n", b"+OK\r\n");
    let wrong = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    for (content, line, is_new) in [("second\n", "a new password", true), ("", "keeping the old password", false)] {
        fs::write(&secret, content).unwrap();
        server.signal("-HUP");
        let line = server.log_line(line);
        assert!(line.contains("SIGHUP") && (is_new || line.contains("is empty")), "{line}");
        // The cores apply the password within a tick; authenticated clients stay authenticated.
        let mut new_client = server.connect();
        wait_until("the new password is accepted", || {
            exchange(&mut authenticated, b"PING\r\n", b"+PONG\r\n");
            new_client.write_all(b"AUTH second\r\n").unwrap();
            let reply = read_until(&mut new_client, b"\r\n");
            assert!(reply == b"+OK\r\n" || reply == wrong, "{}", reply.escape_ascii());
            reply != wrong
        });
        exchange(&mut new_client, b"PING\r\n", b"+PONG\r\n");
        exchange(&mut server.connect(), b"AUTH first\r\n", wrong);
    }
    fs::remove_file(&secret).unwrap();
    server.signal("-HUP");
    assert!(server.log_line("keeping the old password").contains("no such file"));
    exchange(&mut server.connect(), b"AUTH second\r\n", b"+OK\r\n");
}

#[test]
fn unused_signals_do_not_stop_the_server() {
    let mut server = Server::start(&[]);
    let mut stream = server.connect();
    for signal in ["-USR1", "-USR2"] {
        server.signal(signal);
        server.log_line(&format!("SIG{} is ignored", &signal[1..]));
    }
    server.signal("-PIPE");
    server.signal("-XFSZ");
    exchange(&mut stream, b"PING\r\n", b"+PONG\r\n");
    server.signal("-QUIT");
    server.log_line("SIGQUIT: shutting down");
    assert_eq!(read_to_close(&mut stream), b"");
    assert_eq!(server.wait().0.code(), Some(0));
}

#[test]
fn sigint_during_a_shutdown_exits_immediately() {
    let mut server = Server::start(&[]);
    let mut stream = server.connect();
    let value = "v".repeat(16_000);
    exchange(&mut stream, format!("SET k {value}\r\n").as_bytes(), b"+OK\r\n");
    // A client that does not read keeps the shutdown draining.
    stream.write_all("GET k\r\n".repeat(2000).as_bytes()).unwrap();
    stream.read_exact(&mut [0; 8]).unwrap();
    server.signal("-TERM");
    server.log_line("SIGTERM: shutting down");
    server.signal("-INT");
    assert_eq!(server.wait().0.code(), Some(1));
}

/// A server without standard streams, or on a terminal. It reports readiness through NOTIFY_SOCKET.
struct Detached {
    /// The shell that runs the script; killed on drop.
    shell: Child,
    directory: tempfile::TempDir,
    pid: String,
}

impl Detached {
    /// Starts the server through `script`, where `"$0" "$@"` is its command line and `$PID` the file for its process
    /// id.
    fn start(program: &[&str], script: &str, streams: impl Fn() -> Stdio) -> Detached {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let inside = |name: &str| path_text(&directory.path().join(name)).to_owned();
        let listener = UnixDatagram::bind(inside("notify")).expect("a short path");
        listener.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).args([script, env!("CARGO_BIN_EXE_pinion")]);
        command.args(["--port", "0", "--memcached-port", "0", "--metrics-bind", "", "--maxmemory", "64mb"]);
        command.args(["--unixsocket", &inside("sock")]);
        command.env("NOTIFY_SOCKET", inside("notify")).env("PID", inside("pid"));
        let shell = command.stdin(streams()).stdout(streams()).stderr(streams()).spawn().expect("there is a shell");
        let mut message = [0; 64];
        let received = listener.recv(&mut message);
        let pid = fs::read_to_string(inside("pid")).expect("the script writes the process id").trim().to_owned();
        let server = Detached { shell, directory, pid };
        assert_eq!(&message[..received.expect("the server gets ready")], b"READY=1");
        server
    }

    fn connect(&self) -> UnixStream {
        let stream = UnixStream::connect(self.directory.path().join("sock")).expect("the server listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        stream
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args([name, &self.pid]).status().expect("kill(1) exists").success());
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        // The server and the shell may have exited already.
        let _ = Command::new("kill").args(["-KILL", &self.pid]).stderr(Stdio::null()).status();
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

/// If a client's socket got descriptor 1 or 2, the log would be written to that client.
#[test]
fn closed_standard_streams_never_become_a_clients_socket() {
    let script = "echo $$ > \"$PID\"; exec \"$0\" \"$@\" <&- >&- 2>&-";
    let server = Detached::start(&["sh", "-c"], script, Stdio::null);
    let mut clients: Vec<UnixStream> = (0..4).map(|_| server.connect()).collect();
    for client in &mut clients {
        exchange(client, b"PING\r\n", b"+PONG\r\n");
    }
    for descriptor in 0..3 {
        let target = fs::read_link(format!("/proc/{}/fd/{descriptor}", server.pid)).unwrap();
        assert_eq!(target, Path::new("/dev/null"), "{descriptor}");
    }
    server.signal("-TERM");
    assert_eq!(read_to_close(&mut clients[0]), b"");
}

/// The server runs in the background of a terminal with `tostop`, which is closed later.
#[test]
fn a_terminal_neither_stops_nor_ends_the_server() {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let name = ptsname(&controller, Vec::new()).unwrap();
    let no_controlling_terminal = OFlags::NOCTTY.bits().cast_signed();
    let open =
        || File::options().read(true).write(true).custom_flags(no_controlling_terminal).open(name.to_str().unwrap());
    let script = "stty tostop; \"$0\" \"$@\" & echo $! > \"$PID\"; wait";
    let server = Detached::start(&["setsid", "--ctty", "sh", "-mc"], script, || open().unwrap().into());
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k v\r\n", b"+OK\r\n");
    drop(controller);
    // A shell sends SIGHUP to its jobs when the terminal closes.
    server.signal("-HUP");
    // The command and the signal below produce log lines, which can no longer be written to the closed terminal.
    exchange(&mut server.connect(), b"CONFIG SET maxmemory-policy allkeys-lru\r\n", b"+OK\r\n");
    server.signal("-USR1");
    exchange(&mut stream, b"GET k\r\n", b"$1\r\nv\r\n");
    server.signal("-TERM");
    assert_eq!(read_to_close(&mut stream), b"");
}

#[test]
fn a_full_log_disk_does_not_stop_the_server() {
    let server = Server::start(&["--logfile", "/dev/full"]);
    let mut stream = server.connect();
    server.signal("-HUP");
    exchange(&mut stream, b"CONFIG SET maxmemory-policy allkeys-lru\r\nPING\r\n", b"+OK\r\n+PONG\r\n");
    server.signal("-TERM");
    let (status, _, stderr) = server.wait();
    assert_eq!((status.code(), stderr.as_str()), (Some(0), ""));
}

#[test]
fn a_log_in_a_file_may_be_json_and_has_no_colours() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let server = Server::start(&["--logfile", path_text(&log), "--log-format", "json"]);
    server.signal("-INT");
    assert_eq!(server.wait().0.code(), Some(0));
    let text = fs::read_to_string(&log).unwrap();
    let is_object = |line: &str| serde_json::from_str::<serde_json::Value>(line).is_ok_and(|line| line.is_object());
    assert!(text.lines().count() >= 3 && text.lines().all(is_object), "{text}");
}

/// The server must start under the common limit of 1024 descriptors.
#[test]
fn a_low_descriptor_limit_lowers_maxclients() {
    for flags in [&[] as &[&str], &["--maxclients", "5000"]] {
        let mut server = Server::start_under("ulimit -n 1024", flags, &[]);
        let warning = server.log_line("maxclients is ");
        assert!(warning.contains("ulimit -n") && warning.contains(" may open only 1024 files"), "{warning}");
        let count: usize = warning.split("maxclients is ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        assert!(count > 880, "{warning}");
        let mut clients: Vec<RawConnection> = (0..count).map(|_| server.connect()).collect();
        for client in &mut clients {
            exchange(client, b"PING\r\n", b"+PONG\r\n");
        }
        let stream = &mut clients[0];
        stream.write_all(b"CONFIG SET maxclients 1020\r\n").unwrap();
        let expected = "-ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is \
                        not able to handle the specified number of clients";
        exchange(stream, b"", format!("{expected}, try with {count}\r\n").as_bytes());
    }
}

#[test]
fn the_log_names_rejected_clients_and_the_client_that_sent_shutdown() {
    let flags = ["--requirepass", "secret", "--maxclients", "2", "--client-output-buffer-limit", "normal 2mb 0 0"];
    let mut server =
        Server::start(&[&flags[..], &["--maxmemory-policy", "noeviction", "--loglevel", "verbose"]].concat());
    let mut stream = server.connect();
    let address = stream.local_addr().unwrap().to_string();
    server.log_line(&format!("accepted {address} on 127.0.0.1:{}", server.port));
    stream.write_all("AUTH guess\r\n".repeat(3000).as_bytes()).unwrap();
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n".repeat(3000);
    exchange(&mut stream, b"AUTH secret\r\n", format!("{wrong}+OK\r\n").as_bytes());
    let attempts_in = |line: &str| {
        let more = line.split_once(", and ").and_then(|(_, rest)| rest.strip_suffix(" more in the last 10 s"));
        1 + more.map_or(0, |more| more.replace(',', "").parse::<u64>().unwrap())
    };
    let first = attempts_in(&server.log_line(&format!("wrong password from {address}")));
    // Larger than the limit for one request.
    let mut request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 100 << 20).into_bytes();
    request.resize(request.len() + (100 << 20), b'x');
    request.extend_from_slice(b"\r\n");
    exchange(&mut stream, &request, b"-OOM command not allowed when a value exceeds 33554432 bytes");
    testkit::read_until(&mut stream, b"\r\n");
    server.log_line(&format!("-OOM for a request from {address}"));
    let mut second = server.connect();
    exchange(&mut second, b"AUTH secret\r\n", b"+OK\r\n");
    assert_eq!(read_to_close(&mut server.connect()), b"-ERR max number of clients reached\r\n");
    server.log_line("maxclients (2) is reached: refused 127.0.0.1:");
    second.write_all(b"*1\r\n!\r\n").unwrap();
    read_to_close(&mut second);
    let line = format!("closed {}: protocol error", second.local_addr().unwrap());
    server.log_line(&line);
    stream.write_all(b"SHUTDOWN\r\n").unwrap();
    let (status, _, stderr) = server.wait();
    assert_eq!(status.code(), Some(0));
    assert!(stderr.contains(&format!("SHUTDOWN by {address}: shutting down")), "{stderr}");
    // The rate-limited lines add up to all attempts, and contain no password.
    let others: Vec<&str> = stderr.lines().filter(|line| line.contains("wrong password from")).collect();
    assert!(others.len() <= 1 && first + others.iter().map(|line| attempts_in(line)).sum::<u64>() == 3000, "{stderr}");
    assert!(!stderr.contains("guess") && !stderr.contains("secret"), "{stderr}");
}

/// Inherited descriptors leave fewer free ones than the server expects.
#[test]
fn a_failed_accept_is_logged_and_retried() {
    let inherits = "for i in $(seq 10 149); do eval \"exec $i</dev/null\"; done; exec \"$0\" \"$@\"";
    let limits = format!("ulimit -n 200; exec bash -c '{inherits}' \"$0\" \"$@\"");
    let mut server = Server::start_under(&limits, &[], &[]);
    let mut early: Vec<RawConnection> = (0..60).map(|_| server.connect()).collect();
    server.log_line("cannot accept a connection: Too many open files");
    exchange(&mut early[0], b"PING\r\n", b"+PONG\r\n");
    let mut late = early.pop().unwrap();
    drop(early);
    exchange(&mut late, b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn the_banner_is_json_if_the_log_is() {
    let server = Server::start(&["--log-format", "json"]);
    let banner: serde_json::Value = serde_json::from_str(&server.banner).unwrap();
    assert!(banner["timestamp"].is_string() && banner["message"].as_str().unwrap().starts_with("Pinion "), "{banner}");
}

#[test]
fn a_setting_that_gives_up_a_protection_is_logged_when_it_takes_effect() {
    let directory = tempfile::tempdir().unwrap();
    let [config, users] = ["pinion.toml", "users.acl"].map(|name| directory.path().join(name));
    fs::write(&config, "save = '900 1'").and_then(|()| fs::write(&users, "user app")).unwrap();
    let mut server = Server::start(&["--config", path_text(&config), "--aclfile", path_text(&users), "--save", "60 9"]);
    server.log_line("--save replaces the save points");
    server.log_line("a client that does not log in may run every command");
    let mut client = server.client();
    for (commands, warning) in [
        ("CONFIG SET strict-order no", "strict-order is off"),
        ("CONFIG SET requirepass old,ACL SAVE", "ACL SAVE stores the password of requirepass"),
        ("CONFIG SET requirepass new,ACL LOAD", "ACL LOAD: requirepass does not log in"),
    ] {
        commands.split(',').for_each(|command| assert_eq!(testkit::run(&mut client, command), "ok"));
        server.log_line(warning);
    }
}

#[test]
fn key_names_can_be_hidden() {
    let directory = tempfile::tempdir().unwrap();
    // The snapshot ends within the value of the key `a"hush`.
    fs::write(directory.path().join("dump.rdb"), b"REDIS0009\x00\x06a\"hush\x09v").unwrap();
    for (format, hides, part) in [("text", "no", "hush"), ("text", "yes", "*redacted*"), ("json", "yes", "*redacted*")]
    {
        let flags = ["--dir", path_text(directory.path()), "--log-format", format, "--hide-user-data-from-log", hides];
        let flags = [&flags[..], &["--save", "900 1"]].concat();
        let log = Server::try_start(testkit::free_port(), &flags).map_or_else(|it| it.stderr, |it| it.wait().2);
        assert!(log.contains(part) && log.contains("hush") == (hides == "no"), "{log}");
        assert!(
            format == "text" || log.lines().all(|it| serde_json::from_str::<serde_json::Value>(it).is_ok()),
            "{log}"
        );
    }
}
