//! Observability: /metrics, /healthz, SLOWLOG, LATENCY and INFO.

use std::io::Write;

use testkit::{RawConnection, Server, TIMEOUT, exchange, free_port, read_to_close, wait_until};

use crate::cluster::{Member, join};

/// Starts a server with its HTTP endpoint on a free port. Returns it and that port.
fn start() -> (Server, u16) {
    start_with(&[])
}

pub fn start_with(flags: &[&str]) -> (Server, u16) {
    Server::retry_if_port_in_use(|| {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        Ok((Server::try_start(free_port(), &[&["--metrics-bind", &address], flags].concat())?, port))
    })
}

/// Sends raw bytes to the HTTP port, and returns everything received until the server closes.
pub fn raw(port: u16, request: &str) -> String {
    let mut stream = RawConnection::open(port);
    stream.write_all(request.as_bytes()).expect("the server reads");
    String::from_utf8(read_to_close(&mut stream)).expect("text")
}

pub fn get(port: u16, path: &str) -> String {
    raw(port, &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
}

/// The value of the sample that begins with `name`.
pub fn value(page: &str, name: &str) -> f64 {
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in {page}")).parse().expect("a number")
}

#[test]
fn response_times_count_each_request_once_and_include_the_wait_for_a_stalled_core() {
    const READERS: usize = 24;
    let (server, port) = start_with(&["--threads", "4", "--enable-debug-command", "yes"]);
    let (mut sleeper, mut readers) = (server.connect(), [(); READERS].map(|()| server.connect()));
    // All responses, and those above 67 ms.
    let counts = || {
        let page = get(port, "/metrics");
        let all = value(&page, "pinion_response_duration_seconds_count");
        [all, all - value(&page, "pinion_response_duration_seconds_bucket{le=\"0.067108864\"}")].map(|it| it as usize)
    };
    // A round in which the readers come before or after the stall is repeated.
    wait_until("all requests of a round count as slow", || {
        let [all, slow] = counts();
        exchange(&mut sleeper, b"PING\r\n", b"+PONG\r\n");
        sleeper.write_all(b"DEBUG SLEEP 0.4\r\n").unwrap();
        let keys = String::from_iter((0..200).map(|key| format!(" {key}")));
        readers.iter_mut().for_each(|reader| reader.write_all(format!("EXISTS{keys}\r\n").as_bytes()).unwrap());
        readers.iter_mut().for_each(|reader| exchange(reader, b"", b":0\r\n"));
        exchange(&mut sleeper, b"", b"+OK\r\n");
        wait_until("every request is counted", || counts()[0] == all + READERS + 2);
        counts()[1] > slow + READERS
    });
}

#[test]
fn a_memcached_get_of_keys_on_several_cores_is_one_request() {
    let (server, port) = start_with(&["--threads", "4"]);
    exchange(&mut server.connect_memcached(), b"get a b c d e f g h\r\n", b"END\r\n");
    assert_eq!(value(&get(port, "/metrics"), "pinion_memcached_requests_total"), 1.0);
}

#[test]
fn a_scrape_reports_the_commands_served() {
    let (server, port) = start();
    let mut client = server.client();
    for _ in 0..3 {
        redis::cmd("SET").arg("k").arg("v").exec(&mut client).unwrap();
    }
    let _: Option<String> = redis::cmd("GET").arg("none").query(&mut client).unwrap();
    let page = get(port, "/metrics");
    assert!(page.starts_with("HTTP/1.1 200 OK\r\n"), "{page}");
    assert!(page.contains("content-type: text/plain; version=0.0.4"), "{page}");
    assert_eq!(value(&page, "pinion_command_calls_total{command=\"set\"}"), 3.0);
    assert_eq!(value(&page, "pinion_command_duration_seconds_count{command=\"set\"}"), 3.0);
    assert_eq!(value(&page, "pinion_keyspace_misses_total"), 1.0);
    assert_eq!(value(&page, "pinion_keys{database=\"0\"}"), 1.0);
    assert!(value(&page, "pinion_memory_used_bytes") > 0.0);
    assert!(page.contains("# TYPE pinion_command_duration_seconds histogram\n"), "{page}");
}

#[test]
fn a_server_that_takes_long_to_stop_is_live_but_not_healthy() {
    let (server, port) = start();
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    testkit::wait_for_info(&mut server.client(), &["state=online"]);
    replica.freeze();
    assert_eq!(
        ["CONFIG SET shutdown-timeout 600", "SET k v"].map(|it| testkit::run(&mut server.client(), it)),
        ["ok", "ok"]
    );
    server.signal("-TERM");
    testkit::wait_until("the server is not healthy", || get(port, "/healthz").ends_with("stopping\n"));
    assert!(get(port, "/livez").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_server_that_cannot_save_is_live_but_not_ready_and_recovers_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let (server, port) = start_with(&["--dir", testkit::path_text(&data), "--save", "3600 1"]);
    std::fs::rename(&data, directory.path().join("moved")).unwrap();
    testkit::run(&mut server.client(), "BGSAVE");
    testkit::wait_until("it is not ready", || get(port, "/readyz").ends_with("the last snapshot has failed\n"));
    assert!(["/livez", "/healthz"].iter().all(|path| get(port, path).starts_with("HTTP/1.1 200")));
    testkit::wait_until("PING fails", || testkit::run(&mut server.client(), "PING").contains("MISCONF"));
    std::fs::rename(directory.path().join("moved"), &data).unwrap();
    testkit::wait_until("it is ready", || get(port, "/readyz").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_cluster_replica_that_cannot_save_is_not_ready_and_refuses_a_planned_failover() {
    let port = free_port();
    let flags = ["--metrics-bind", &format!("127.0.0.1:{port}"), "--save", "3600 1", "--threads", "4"];
    let members = [Member::start(), Member::start_with(&flags)];
    let [primary, replica] = &members;
    assert_eq!(primary.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    replica.wait_for_reply(&format!("CLUSTER REPLICATE {}", primary.id()), |reply| reply == "ok");
    wait_until("it is ready", || get(port, "/readyz").starts_with("HTTP/1.1 200"));
    // No snapshot can be renamed to a directory.
    let snapshot = replica.directory.path().join("dump.rdb");
    let _ = std::fs::remove_file(&snapshot);
    std::fs::create_dir(&snapshot).unwrap();
    replica.wait_for_reply("BGSAVE", |reply| reply.contains("started"));
    wait_until("it is not ready", || get(port, "/readyz").ends_with("it would refuse writes as a primary\n"));
    assert!(get(port, "/healthz").starts_with("HTTP/1.1 200"));
    replica.wait_for_reply("CLUSTER FAILOVER", |reply| reply.contains("cannot write its append-only file or snapshot"));
    std::fs::remove_dir(&snapshot).unwrap();
    wait_until("it is ready again", || get(port, "/readyz").starts_with("HTTP/1.1 200"));
    replica.fail_over();
}

#[test]
fn a_replica_is_ready_from_its_first_sync_on_unless_it_refuses_stale_reads() {
    let primary = Server::start(&[]);
    primary.freeze();
    let (replica, port) = start_with(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    testkit::wait_until("it is not ready", || get(port, "/readyz").ends_with("its primary's data yet\n"));
    assert!(get(port, "/healthz").starts_with("HTTP/1.1 200"));
    primary.signal("-CONT");
    testkit::wait_until("it is ready", || get(port, "/readyz").starts_with("HTTP/1.1 200"));
    drop(primary);
    testkit::wait_for_info(&mut replica.client(), &["master_link_status:down"]);
    assert!(get(port, "/readyz").starts_with("HTTP/1.1 200"));
    assert_eq!(testkit::run(&mut replica.client(), "CONFIG SET replica-serve-stale-data no"), "ok");
    wait_until("it is not ready", || get(port, "/readyz").ends_with("no link to its primary\n"));
}

#[test]
fn the_http_endpoint_returns_the_right_status_codes() {
    let (_server, port) = start();
    // A successful scrape shows that the cores are running.
    assert!(get(port, "/metrics").starts_with("HTTP/1.1 200"));
    let health = get(port, "/healthz");
    assert!(health.starts_with("HTTP/1.1 200") && health.ends_with("\r\n\r\nok\n"), "{health}");
    assert!(get(port, "/missing").starts_with("HTTP/1.1 404"));
    assert!(
        raw(port, "POST /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            .contains(" 405 ")
    );
    assert!(raw(port, "HEAD /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").ends_with("\r\n\r\n"));
    assert!(raw(port, "nonsense\r\n\r\n").starts_with("HTTP/1.1 400"));
    assert!(raw(port, &format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(100_000))).contains(" 4"));
}

#[test]
fn idle_http_clients_do_not_block_others() {
    let (_server, port) = start();
    let silent: Vec<RawConnection> = (0..8).map(|_| RawConnection::open(port)).collect();
    assert!(get(port, "/metrics").starts_with("HTTP/1.1 200"));
    drop(silent);
}

#[test]
fn a_busy_metrics_address_fails_the_start() {
    let (_server, port) = start();
    let bind = format!("127.0.0.1:{port}");
    let refused = Server::try_start(free_port(), &["--metrics-bind", &bind]).err().expect("the port is taken");
    assert!(refused.stderr.contains(&format!("metrics-bind: cannot listen on {bind}")), "{}", refused.stderr);
    assert_eq!(refused.stderr.trim_end().lines().count(), 1);
    let refused = Server::try_start(free_port(), &["--metrics-bind", &bind, "--log-format", "json"]).err().unwrap();
    assert!(refused.stderr.starts_with("{\"timestamp\":\"") && refused.stderr.ends_with("}\n"), "{}", refused.stderr);
    assert!(refused.stderr.contains("\"level\":\"ERROR\"") && refused.stderr.contains(&bind), "{}", refused.stderr);
    let silent = ["--metrics-bind", &bind, "--log-format", "json", "--loglevel", "nothing"];
    let refused = Server::try_start(free_port(), &silent).err().unwrap();
    assert!(refused.stderr.starts_with("pinion: metrics-bind: "), "{}", refused.stderr);
}

#[test]
fn slow_commands_are_logged_with_their_clients() {
    let server = Server::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = server.client();
    redis::cmd("CLIENT").arg("SETNAME").arg("me").exec(&mut client).unwrap();
    redis::cmd("SLOWLOG").arg("RESET").exec(&mut client).unwrap();
    redis::cmd("SET").arg("k").arg("x".repeat(200)).exec(&mut client).unwrap();
    type Entry = (i64, i64, i64, Vec<String>, String, String);
    let entries: Vec<Entry> = redis::cmd("SLOWLOG").arg("GET").query(&mut client).unwrap();
    let (_, unix_seconds, spent_us, args, address, name) = &entries[0];
    assert!(*unix_seconds > 1_700_000_000 && (0..TIMEOUT.as_micros() as i64).contains(spent_us));
    assert_eq!(args[..2], ["SET", "k"]);
    assert!(args[2].ends_with("x... (72 more bytes)"), "{}", args[2]);
    assert!(address.starts_with("127.0.0.1:") && name == "me", "{address} {name}");
    assert_eq!(entries[1].3, ["SLOWLOG", "RESET"]);
}

#[test]
fn command_latencies_are_recorded() {
    let server = Server::start(&[]);
    let mut client = server.client();
    for _ in 0..100 {
        redis::cmd("GET").arg("k").exec(&mut client).unwrap();
    }
    let info: String = redis::cmd("INFO").arg("commandstats").arg("latencystats").query(&mut client).unwrap();
    assert!(info.contains("cmdstat_get:calls=100,") && info.contains("latency_percentiles_usec_get:p50="), "{info}");
    type Histogram = Vec<(String, (String, i64, String, Vec<i64>))>;
    let found: Histogram = redis::cmd("LATENCY").arg("HISTOGRAM").arg("get").query(&mut client).unwrap();
    let (name, (_, calls, _, buckets)) = &found[0];
    assert_eq!((name.as_str(), *calls, buckets.last()), ("get", 100, Some(&100)));
}

/// INFO and CONFIG RESETSTAT must act on current counters, not on a periodic sample.
#[test]
fn info_counters_are_current() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let mut field = |name: &str| -> u64 {
        let info: String = redis::cmd("INFO").arg("stats").query(&mut client).unwrap();
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.expect(name).parse().unwrap()
    };
    let before = field("total_connections_received");
    let others: Vec<_> = (0..5).map(|_| server.client()).collect();
    assert_eq!(field("total_connections_received"), before + 5);
    let mut other = server.client();
    redis::cmd("SET").arg("k").arg("x".repeat(100_000)).exec(&mut other).unwrap();
    assert!(field("total_net_input_bytes") > 100_000);
    redis::cmd("CONFIG").arg("RESETSTAT").exec(&mut other).unwrap();
    assert!(field("total_net_input_bytes") < 1000);
    drop(others);
}

#[test]
fn info_has_every_section() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let all: String = redis::cmd("INFO").arg("everything").query(&mut client).unwrap();
    let titles: Vec<&str> = all.lines().filter_map(|line| line.strip_prefix("# ")).collect();
    for title in ["Server", "Clients", "Memory", "Stats", "Keyspace", "Commandstats", "Errorstats", "CPU", "Tick"] {
        assert!(titles.contains(&title), "{title} in {titles:?}");
    }
}
