//! Settings as people give them: environment variables, a redis.conf, `--cores all`, `--threads`, and help.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use testkit::{Server, free_port, info_field, path_text, pinion_program, query, run, wait_until};

fn config(server: &Server, name: &str) -> String {
    query::<Vec<String>>(&mut server.client(), &format!("CONFIG GET {name}")).remove(1)
}

/// Runs `pinion` until it exits, and returns its exit code, output and errors.
fn output(args: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
    let output = Command::new(pinion_program()).args(args).envs(variables.iter().copied()).output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), out, err)
}

#[test]
fn variables_override_the_file_and_their_passwords_stay_out_of_it() {
    let directory = tempfile::tempdir().unwrap();
    let [file, secret] = ["pinion.toml", "secret"].map(|name| directory.path().join(name));
    fs::write(&file, "timeout = 100\ntcp-keepalive = 100\nmaxclients = 100\nmasterauth = \"old\"\n").unwrap();
    fs::write(&secret, "from a file\n").unwrap();
    let variables = [
        ("PINION_CONFIG", path_text(&file)),
        ("PINION_TIMEOUT", "200"),
        ("PINION_MAXCLIENTS", "200"),
        ("PINION_MASTERAUTH_FILE", path_text(&secret)),
        ("PINION_REQUIREPASS", "hunter2"),
        ("PINION_PORT", "tcp://10.0.0.1:6379"),
    ];
    let server = Server::start_under("", &["--maxclients", "300"], &variables);
    let mut client = server.client();
    run(&mut client, "AUTH hunter2");
    let values = ["tcp-keepalive", "timeout", "maxclients", "masterauth"]
        .map(|name| query::<Vec<String>>(&mut client, &format!("CONFIG GET {name}")).remove(1));
    assert_eq!(values, ["100", "200", "300", "from a file"]);
    assert_eq!(run(&mut client, "CONFIG REWRITE"), "ok");
    let content = fs::read_to_string(&file).unwrap();
    assert!(content.contains("masterauth = \"old\"") && !content.contains("hunter2"), "{content}");
    assert!(!content.contains("user ="), "{content}");
}

#[test]
fn an_invalid_variable_is_named() {
    let (code, _, error) = output(&["--check-config"], &[("PINION_MAXMEMORY", "lots")]);
    assert!(code == 1 && error.starts_with("pinion: PINION_MAXMEMORY: argument must be a memory value"), "{error}");
}

#[test]
fn a_percentage_of_memory_reads_back_as_bytes_and_is_rewritten_as_given() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pinion.toml");
    fs::write(&file, "").unwrap();
    let server = Server::start(&[path_text(&file), "--maxmemory", "64Mi"]);
    let mut client = server.client();
    assert_eq!(config(&server, "maxmemory"), "67108864");
    run(&mut client, "CONFIG SET maxmemory 25%");
    let host_bytes: u64 = info_field(&mut client, "total_system_memory").parse().unwrap();
    assert_eq!(config(&server, "maxmemory"), (host_bytes / 100 * 25).to_string());
    run(&mut client, "CONFIG REWRITE");
    assert!(fs::read_to_string(&file).unwrap().contains("maxmemory = \"25%\""));
}

#[test]
fn a_redis_conf_is_a_config_file() {
    let directory = tempfile::tempdir().unwrap();
    let [file, included] = ["redis.conf", "more-1.conf"].map(|name| directory.path().join(name));
    let content =
        format!("bind 127.0.0.1\ndaemonize yes\nsave \"\"\ninclude {}/more-*.conf\n", path_text(directory.path()));
    let content = [content.as_bytes(), b"# Gr\xf6\xdfe\n"].concat();
    fs::write(&file, &content).unwrap();
    fs::write(included, "timeout 77\n").unwrap();
    let mut server = Server::start(&[path_text(&file)]);
    server.log_line("redis.conf:2: daemonize");
    assert_eq!([config(&server, "timeout"), config(&server, "maxmemory-policy")], ["77", "noeviction"]);
    for command in ["CONFIG SET timeout 5 masterauth a\"b#", "ACL SETUSER app on >pw (~a* +get)", "CONFIG REWRITE"] {
        assert_eq!(run(&mut server.client(), command), "ok");
    }
    let saved = fs::read(&file).unwrap();
    assert!(saved.starts_with(&content) && run(&mut server.client(), "CONFIG REWRITE") == "ok");
    assert_eq!(fs::read(&file).unwrap(), saved);
    let users = run(&mut server.client(), "ACL LIST");
    server.signal("-HUP");
    assert!(!server.stop().contains("syntax"));
    let server = Server::start(&[path_text(&file)]);
    assert_eq!([config(&server, "timeout"), config(&server, "masterauth")], ["5", "a\"b#"]);
    assert_eq!(run(&mut server.client(), "ACL LIST"), users);
    // A limit that cannot be converted must not become a more generous default.
    fs::write(&file, "port 7000\nmaxmemory plenty\n").unwrap();
    let (code, _, error) = output(&["--check-config", path_text(&file)], &[]);
    assert!(code == 1 && error.contains("redis.conf:2: maxmemory"), "{error}");
}

#[test]
fn threads_and_all_cores_serve_and_the_banner_names_idle_cpus() {
    let all = Server::start(&["--cores", "all"]);
    let count: usize = config(&all, "threads").parse().unwrap();
    assert_eq!(count > 1, std::thread::available_parallelism().unwrap().get() > 1);
    assert!(!all.banner.contains("  idle "), "{}", all.banner);
    let one = Server::start(&["--cores", "auto"]);
    assert_eq!(one.banner.contains("CPUs; --cores all uses them"), count > 1, "{}", one.banner);
    let five = Server::start(&["--cores", "auto", "--threads", "5"]);
    for (server, count) in [(&all, count), (&one, 1), (&five, 5)] {
        let names = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten();
        let names = names.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
        assert_eq!(names.filter(|name| name.starts_with("pinion-core-")).count(), count);
        let mut client = server.client();
        run(&mut client, "MSET a 1 b 2 c 3 d 4");
        assert_eq!(query::<Vec<u32>>(&mut client, "MGET a b c d"), [1, 2, 3, 4]);
    }
}

#[test]
fn the_banner_names_the_http_address_which_a_health_check_asks() {
    let (server, address) = Server::retry_if_port_in_use(|| {
        let address = format!("127.0.0.1:{}", free_port());
        Server::try_start(free_port(), &["--metrics-bind", &address]).map(|server| (server, address))
    });
    assert!(server.banner.contains(&format!("  http     http://{address}/metrics\n")), "{}", server.banner);
    let check = || output(&["--health-check"], &[("PINION_METRICS_BIND", &address)]);
    wait_until("a healthy server", || check().0 == 0);
    server.freeze();
    let (code, _, error) = check();
    assert!(code == 1 && error.starts_with("pinion: no answer from"), "{error}");
}

#[test]
fn a_memcached_port_that_was_asked_for_must_be_free() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let failure = Server::try_start(free_port(), &["--memcached-port", &port]).err().unwrap();
    assert!(failure.stderr.contains("in use"), "{}", failure.stderr);
}

#[test]
fn help_and_version_work_among_other_arguments() {
    for (args, expected) in [
        (&["help"][..], "Usage: pinion"),
        (&["--no-such-flag", "-h"], "Usage: pinion"),
        (&["missing.toml", "--port", "x", "--help"], "--maxmemory <BYTES>"),
        (&["--maxmemory", "--help"], "-p, --port"),
        (&["help", "maxmemory"], "or PINION_MAXMEMORY\nMemory limit"),
        (&["-p", "7000", "--version"], "pinion 0."),
        (&["--check-config", "-p", "7000", "--requirepass", "--version"], "settings ok"),
    ] {
        let (code, text, error) = output(args, &[]);
        assert!(code == 0 && text.contains(expected), "{args:?}: {text}{error}");
    }
}

#[test]
fn rewrite_saves_changes_of_included_users() {
    let directory = tempfile::tempdir().unwrap();
    let [file, included] = ["redis.conf", "users.conf"].map(|name| directory.path().join(name));
    fs::write(&file, format!("bind 127.0.0.1\nsave \"\"\nrequirepass a\ninclude {}\n", path_text(&included))).unwrap();
    fs::write(included, "user app on >old +get\nuser unchanged on\nuser default on >a ~* &* +@all -keys\n").unwrap();
    let mut users = None;
    for change in [
        "ACL SETUSER other on",
        "ACL SETUSER app resetpass >new",
        "ACL DELUSER app",
        "ACL SETUSER default +@all",
        "CONFIG SET requirepass b",
        "ACL SETUSER app",
        "PING",
    ] {
        let server = Server::start(&[path_text(&file)]);
        let mut client = server.client();
        assert!(["AUTH a", "AUTH b"].iter().any(|login| run(&mut client, login) == "ok"));
        users.inspect(|users: &String| assert_eq!(*users, run(&mut client, "ACL LIST"), "before {change}"));
        run(&mut client, change);
        assert_eq!(run(&mut client, "CONFIG REWRITE"), "ok", "{change}");
        users = Some(run(&mut client, "ACL LIST"));
    }
    assert!(!fs::read_to_string(&file).unwrap().contains("unchanged"));
}
