//! Settings from an operator's side: --check-config, settings files, CONFIG, log formats and systemd notifications.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};

use testkit::{Server, TIMEOUT, exchange, path_text};

/// Runs `pinion` until it exits.
fn run_pinion(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_pinion")).args(args).output().expect("the binary was built with the tests")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn check_config_reports_ok_or_the_error_and_never_listens() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pinion.toml");
    let check = |content: &str, flags: &[&str], expected: Result<(), &str>| {
        fs::write(&file, content).unwrap();
        let output = run_pinion(&[&["--check-config", path_text(&file), "--maxmemory", "256mb"], flags].concat());
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        match expected {
            Ok(()) => {
                assert_eq!((output.status.code(), err.as_str()), (Some(0), ""), "{content} {flags:?}");
                assert_eq!(out, format!("{}: settings ok\n", file.display()));
            }
            Err(part) => {
                assert_eq!((output.status.code(), out.as_str()), (Some(1), ""), "{content} {flags:?}");
                assert!(err.starts_with("pinion: ") && err.lines().count() == 1 && err.contains(part), "{err}");
            }
        }
    };
    // A busy port is not an error: it may belong to the server that is about to be restarted.
    let server = Server::start(&[]);
    check(&format!("port = {}\n", server.port), &[], Ok(()));
    check("maxmemory = \"1gb\"\n", &["--maxmemory-policy", "allkeys-lru"], Ok(()));
    check("\nmaxmemroy = \"1gb\"\n", &[], Err("pinion.toml:2: maxmemroy"));
    check("port = \n", &[], Err("pinion.toml:1"));
    check("", &["--bind", "192.0.2.1"], Err("192.0.2.1"));
    check("", &["--cores", "4000"], Err("--cores"));
    check("unixsocket = \"/no/such/folder/sock\"\n", &[], Err("/no/such/folder"));
    check("requirepass-file = \"/no/such/file\"\n", &[], Err("requirepass-file"));
    check("logfile = \"/no/such/folder/log\"\n", &[], Err("logfile: cannot open /no/such/folder/log"));
    let log = directory.path().join("log");
    check(&format!("logfile = \"{}\"\n", log.display()), &[], Ok(()));
    assert!(!log.exists());
}

#[test]
fn version_and_sample_are_printed() {
    let output = run_pinion(&["--version"]);
    assert_eq!(output.status.code(), Some(0));
    assert!(text(&output.stdout).starts_with(concat!("pinion ", env!("CARGO_PKG_VERSION"), "\n")));
    let sample = run_pinion(&["--print-config"]);
    assert_eq!(text(&sample.stdout), include_str!("../../../../packaging/pinion.toml"));
}

/// The jemalloc options must be in the binary, since `cargo install` ignores the repository's configuration. Without
/// them values take up to 18 % more than maxmemory.
#[test]
fn huge_pages_are_disabled_unless_each_core_has_a_gibibyte() {
    for (flags, is_enabled) in [("64mb", false), ("4gb", true), ("4gb --huge-pages no", false)] {
        let server = Server::start(&["--maxmemory"].into_iter().chain(flags.split(' ')).collect::<Vec<_>>());
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        assert_eq!(status.contains("THP_enabled:\t1"), is_enabled, "{flags}");
    }
}

#[test]
fn the_jemalloc_options_are_built_into_the_binary() {
    let print = |settings: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinion"));
        let output = command.arg("--version").env("_RJEM_MALLOC_CONF", settings).output().unwrap();
        text(&output.stderr)
    };
    let printed = print("stats_print:true");
    for setting in ["opt.dirty_decay_ms: 0 ", "opt.muzzy_decay_ms: 0 ", "opt.cache_oblivious: false"] {
        assert!(printed.contains(setting), "no {setting:?} in {printed}");
    }
    let printed = print("stats_print:true,dirty_decay_ms:70");
    assert!(printed.contains("opt.dirty_decay_ms: 70 "), "the environment overrides it: {printed}");
}

#[test]
fn a_redis_conf_becomes_a_file_that_loads() {
    let directory = tempfile::tempdir().unwrap();
    let (conf, toml) = (directory.path().join("redis.conf"), directory.path().join("pinion.toml"));
    let content = "# Redis\nbind 127.0.0.1\nport 7001\nmaxmemory 300mb\nmaxmemory-policy volatile-lru\n\
                   requirepass \"a b\"\nsave 3600 1\nrename-command FLUSHALL \"\"\nmaxclients 100\nhz 20\n";
    fs::write(&conf, format!("{content}dir {}\n", directory.path().display())).unwrap();
    let output = run_pinion(&["--import-redis-conf", path_text(&conf)]);
    assert_eq!(output.status.code(), Some(0));
    let remarks = text(&output.stderr);
    assert!(remarks.lines().count() == 1 && remarks.contains("redis.conf:10: hz: "), "{remarks}");
    fs::write(&toml, &output.stdout).unwrap();
    let check = run_pinion(&["--check-config", path_text(&toml)]);
    let warning = "pinion: rename-command hides FLUSHALL, but INVALIDATE and PINION RESTORE can also remove all keys\n";
    assert_eq!((check.status.code(), text(&check.stderr).as_str()), (Some(0), warning));
    let server = Server::start(&["--config", path_text(&toml)]);
    let mut stream = server.connect();
    exchange(&mut stream, b"AUTH \"a b\"\r\n", b"+OK\r\n");
    exchange(&mut stream, b"FLUSHALL\r\n", b"-ERR unknown command 'FLUSHALL', with args beginning with: \r\n");
    exchange(&mut stream, b"CONFIG GET maxclients\r\n", b"*2\r\n$10\r\nmaxclients\r\n$3\r\n100\r\n");
    exchange(&mut stream, b"CONFIG GET save\r\n", b"*2\r\n$4\r\nsave\r\n$6\r\n3600 1\r\n");

    fs::write(&conf, "port 0\n").unwrap();
    let output = run_pinion(&["--import-redis-conf", path_text(&conf)]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("would not start with these settings"), "{}", text(&output.stderr));
    fs::write(&conf, "requirepass \"open\n").unwrap();
    let output = run_pinion(&["--import-redis-conf", path_text(&conf)]);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
}

/// Does what `systemctl reload` does: runs the unit's ExecReload commands in order until one fails.
fn reload(server: &Server, file: &Path) -> bool {
    let unit = include_str!("../../../../packaging/pinion.service");
    let mut commands = unit.lines().filter_map(|line| line.strip_prefix("ExecReload=")).peekable();
    assert!(commands.peek().is_some(), "the unit reloads nothing");
    commands.all(|command| {
        let command = command
            .replace("/usr/bin/pinion", env!("CARGO_BIN_EXE_pinion"))
            .replace("/etc/pinion/pinion.toml", path_text(file))
            .replace("$MAINPID", &server.pid().to_string());
        let mut words = command.split(' ');
        let program = words.next().expect("a command has a program");
        Command::new(program).args(words).output().expect("the unit names programs that exist").status.success()
    })
}

/// Restarting with a broken settings file loses the cache, so a reload must report the error and change nothing.
#[test]
fn a_reload_with_a_broken_file_fails_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (secret, file) = (directory.path().join("secret"), directory.path().join("pinion.toml"));
    let settings = format!("requirepass-file = \"{}\"\nmaxmemory = \"256mb\"\n", secret.display());
    fs::write(&secret, "old\n").unwrap();
    fs::write(&file, &settings).unwrap();
    let mut server = Server::start(&["--config", path_text(&file)]);
    let mut stream = server.connect();
    exchange(&mut stream, b"AUTH old\r\nSET k v\r\n", b"+OK\r\n+OK\r\n");
    fs::write(&secret, "new\n").unwrap();
    fs::write(&file, format!("{settings}maxmemroy = \"1gb\"\n")).unwrap();
    assert!(!reload(&server, &file));
    exchange(&mut stream, b"AUTH old\r\nGET k\r\n", b"+OK\r\n$1\r\nv\r\n");
    fs::write(&file, &settings).unwrap();
    assert!(reload(&server, &file));
    server.log_line("a new password from requirepass-file");
    exchange(&mut stream, b"GET k\r\n", b"$1\r\nv\r\n");
}

#[test]
fn redis_style_arguments_are_accepted_or_explained() {
    let flags = ["--bind", "127.0.0.1", "-::1", "--latency-tracking-info-percentiles", "50", "99", "--save", "60", "1"];
    let server = Server::start(&flags);
    let bind = b"*2\r\n$4\r\nbind\r\n$14\r\n127.0.0.1 -::1\r\n";
    exchange(&mut server.connect(), b"CONFIG GET bind\r\n", bind);
    exchange(&mut server.connect(), b"CONFIG GET save\r\n", b"*2\r\n$4\r\nsave\r\n$4\r\n60 1\r\n");
    let check = |args: &[&str], expected: &str| {
        let output = run_pinion(args);
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(1), format!("pinion: {expected}\n")));
    };
    let host = "cache-host: the config file cannot be read: no such file; specify a readable file, \
                or quote it together with the value of --bind if it is part of that";
    check(&["--bind", "127.0.0.1", "cache-host"], host);
    let directory = tempfile::tempdir().unwrap();
    let conf = directory.path().join("redis.toml");
    fs::write(&conf, "# Redis\nbind 127.0.0.1 -::1\n").unwrap();
    let conf = path_text(&conf);
    let expected = format!(
        "{conf}:2: bind is in redis.conf syntax; write name = value, or convert a redis.conf: \
         pinion --import-redis-conf {conf} > pinion.toml"
    );
    check(&[conf], &expected);
}

#[test]
fn maxmemory_above_the_host_memory_logs_a_warning() {
    let mut server = Server::start(&["--maxmemory", "100000gb"]);
    let line = server.log_line("maxmemory is 97.7 TiB");
    assert!(line.contains("this host or its cgroup allows"), "{line}");
    exchange(&mut server.connect(), b"CONFIG SET maxmemory 90000gb\r\n", b"+OK\r\n");
    server.log_line("maxmemory is 87.9 TiB");
    let check = run_pinion(&["--check-config", "--maxmemory", "100000gb"]);
    assert_eq!(check.status.code(), Some(0));
    assert!(text(&check.stderr).starts_with("pinion: maxmemory is 97.7 TiB"), "{}", text(&check.stderr));
}

#[test]
fn config_rewrite_keeps_the_files_comments_and_mode_and_the_next_start_reads_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pinion.toml");
    fs::write(&file, "# ours\nmaxmemory = \"64mb\" # small\ntimeout = 0\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let flags = ["--config", path_text(&file), "--maxmemory", "64mb"];
    let server = Server::start(&flags);
    let mut stream = server.connect();
    exchange(&mut stream, b"CONFIG SET timeout 77 requirepass pass\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG REWRITE\r\n", b"+OK\r\n");
    let content = fs::read_to_string(&file).unwrap();
    assert!(content.starts_with("# ours\nmaxmemory = \"64mb\" # small\ntimeout = 77\n"), "{content}");
    assert!(content.contains("\nrequirepass = \"pass\"\n"), "{content}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let port = server.port;
    drop(server);
    let again = Server::start(&flags);
    let mut stream = again.connect();
    exchange(&mut stream, b"AUTH pass\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG GET TimeOut\r\n", b"*2\r\n$7\r\nTimeOut\r\n$2\r\n77\r\n");
    // Flags are part of the current settings, so the first start's port was persisted.
    assert!(content.contains(&format!("\nport = {port}\n")), "{content}");
    fs::remove_file(&file).unwrap();
    let expected = b"-ERR Rewriting config file: No such file or directory (os error 2)\r\n";
    exchange(&mut stream, b"CONFIG REWRITE\r\n", expected);
}

#[test]
fn maxmemory_can_be_lowered_to_one_byte_and_raised_again() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k v\r\nCONFIG SET maxmemory 1\r\n", b"+OK\r\n+OK\r\n");
    // A lowered limit takes effect gradually, over several ticks.
    let mut client = server.client();
    let refused = (0..10_000).find_map(|n| redis::cmd("SET").arg(n).arg("w").query::<()>(&mut client).err());
    assert!(refused.as_ref().is_some_and(|error| error.code() == Some("OOM")), "{refused:?}");
    exchange(&mut stream, b"GET k\r\n", b"$1\r\nv\r\n");
    exchange(&mut stream, b"CONFIG SET maxmemory 256mb\r\nSET new w\r\n", b"+OK\r\n+OK\r\n");
}

#[test]
fn settings_that_redis_tools_use_are_supported() {
    let server = Server::start(&[]);
    let mut stream = server.connect();
    let get = |name: &str, value: &str| format!("*2\r\n${}\r\n{name}\r\n${}\r\n{value}\r\n", name.len(), value.len());
    let both = [get("save", ""), get("appendonly", "no")].concat();
    exchange(&mut stream, b"CONFIG GET save\r\nCONFIG GET appendonly\r\n", both.as_bytes());
    // Encoding settings have no effect, but can be set and read back under both of their names.
    exchange(&mut stream, b"CONFIG SET hash-max-ziplist-entries 7 hz 100\r\n", b"+OK\r\n");
    let expected = get("hash-max-listpack-entries", "7");
    exchange(&mut stream, b"CONFIG GET hash-max-listpack-entries\r\n", expected.as_bytes());
    // Other Redis settings can be set and read back too. An unsupported value is rejected by name, and the whole CONFIG
    // SET then has no effect.
    exchange(&mut stream, b"CONFIG SET repl-backlog-size 10mb slave-read-only no timeout 7\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG GET repl-backlog-size\r\n", get("repl-backlog-size", "10485760").as_bytes());
    exchange(&mut stream, b"CONFIG GET replica-read-only\r\n", get("replica-read-only", "no").as_bytes());
    let refused =
        "-ERR CONFIG SET failed (possibly related to argument 'maxmemory-clients') - only '0' is supported\r\n";
    exchange(&mut stream, b"CONFIG SET timeout 8 appendfsync always maxmemory-clients 1\r\n", refused.as_bytes());
    let both = [get("timeout", "7"), get("appendfsync", "everysec")].concat();
    exchange(&mut stream, b"CONFIG GET timeout\r\nCONFIG GET appendfsync\r\n", both.as_bytes());
    // CONFIG GET returns 0; INFO has the effective limit.
    exchange(
        &mut stream,
        b"CONFIG SET maxmemory 0\r\nCONFIG GET maxmemory\r\n",
        [b"+OK\r\n", get("maxmemory", "0").as_bytes()].concat().as_slice(),
    );
    let info: String = redis::cmd("INFO").arg("memory").query(&mut server.client()).unwrap();
    assert!(info.contains("\r\nmaxmemory:") && !info.contains("\r\nmaxmemory:0\r\n"), "{info}");
    let twice = "-ERR CONFIG SET failed (possibly related to argument 'primaryuser') - duplicate parameter\r\n";
    exchange(&mut stream, b"CONFIG SET masteruser '' primaryuser ''\r\n", twice.as_bytes());
}

#[test]
fn config_rewrite_fails_without_a_settings_file() {
    let server = Server::start(&[]);
    let expected = b"-ERR The server is running without a config file\r\n";
    exchange(&mut server.connect(), b"CONFIG REWRITE\r\n", expected);
}

#[test]
fn a_password_from_a_file_is_required_and_never_written() {
    let directory = tempfile::tempdir().unwrap();
    let (secret, file) = (directory.path().join("secret"), directory.path().join("pinion.toml"));
    fs::write(&secret, "open-sesame\n").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(&file, format!("requirepass-file = \"{}\"\nloglevel = \"debug\"\n", secret.display())).unwrap();
    let server = Server::start(&["--config", path_text(&file)]);
    let mut stream = server.connect();
    exchange(&mut stream, b"PING\r\n", b"-NOAUTH Authentication required.\r\n");
    exchange(&mut stream, b"AUTH open-sesame\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG GET requirepass\r\n", b"*0\r\n");
    exchange(&mut stream, b"CONFIG REWRITE\r\n", b"+OK\r\n");
    let content = fs::read_to_string(&file).unwrap();
    assert!(content.starts_with("requirepass-file = ") && !content.contains("open-sesame"), "{content}");
    server.signal("-TERM");
    let (_, out, err) = server.wait();
    assert!(err.contains("accessible to all users") && err.contains("mode 644"), "{err}");
    assert!(!err.contains("open-sesame") && !out.contains("open-sesame"), "{out}{err}");
    let both = run_pinion(&["--requirepass-file", path_text(&secret), "--requirepass", "x"]);
    let expected = "pinion: --requirepass-file: requirepass is also set; remove one of the two\n";
    assert_eq!((both.status.code(), text(&both.stderr).as_str()), (Some(1), expected));
}

#[test]
fn logs_can_be_json_and_the_level_changes_at_run_time() {
    let server = Server::start(&["--log-format", "json", "--loglevel", "nothing"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"CONFIG SET maxmemory-policy allkeys-lru\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG SET loglevel notice\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG SET maxmemory-policy volatile-ttl\r\n", b"+OK\r\n");
    exchange(&mut stream, b"CONFIG SET maxmemory-policy allkeys-lfu\r\n", b"+OK\r\n");
    server.signal("-TERM");
    let (_, _, err) = server.wait();
    assert!(err.contains("allkeys-lfu") && !err.contains("allkeys-lru"), "{err}");
    let is_object = |line: &str| {
        line.starts_with("{\"timestamp\":\"") && line.contains("\"level\":\"INFO\"") && line.ends_with('}')
    };
    assert!(err.lines().all(is_object), "{err}");
}

#[test]
fn systemd_is_notified_of_start_and_stop() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let listener = UnixDatagram::bind(&path).unwrap();
    listener.set_read_timeout(Some(TIMEOUT)).unwrap();
    let server = Server::start_under("", &[], &[("NOTIFY_SOCKET", path_text(&path))]);
    let receive = || {
        let mut message = [0; 64];
        let count = listener.recv(&mut message).expect("the server notifies systemd");
        text(&message[..count])
    };
    assert_eq!(receive(), "READY=1");
    exchange(&mut server.connect(), b"PING\r\n", b"+PONG\r\n");
    server.signal("-TERM");
    assert_eq!(receive(), "STOPPING=1");
    let (status, _, _) = server.wait();
    assert_eq!(status.code(), Some(0));
}
