//! Overload: turns for light and heavy clients, rejected expensive commands, slower accepts and the admin port.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use client::{Connection, Stream, Value};
use testkit::{
    RawConnection, Server, TIMEOUT, connect, exchange, free_port, info_field, query, read_to_close, run,
    wait_for_field, wait_until,
};

/// Takes about a millisecond, and counts its runs in a key of the first core, which also accepts connections.
const SLOW: &str = "for i = 1, 200000 do end return redis.call('INCR', KEYS[1])";
const SENDERS: usize = 40;

fn start(flags: &[&str]) -> (Server, u16) {
    Server::retry_if_port_in_use(|| {
        let port = free_port();
        // INFO asks the flooded core too. With four event loops on a busy host, that can outlast a test's timeout.
        let own = ["--admin-port", &port.to_string(), "--threads", if cfg!(feature = "glommio") { "1" } else { "2" }];
        let started = Server::try_start(free_port(), &[&own[..], flags].concat());
        started.map(|server| (server, port))
    })
}

fn open(port: u16) -> Stream {
    Stream::connect(("127.0.0.1", port), TIMEOUT).unwrap()
}

/// Runs `work` while many clients pipeline slow scripts. Returns how many scripts succeeded, and the errors.
fn with_flood(server: &Server, work: impl FnOnce()) -> (u64, Vec<String>) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    let send = |mut sender: Connection| {
        let mut replies = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            (0..10).for_each(|_| sender.send(["EVAL", SLOW, "1", "{b}runs"]));
            replies.extend((0..10).map(|_| sender.receive().unwrap()));
        }
        replies
    };
    let senders: Vec<Connection> = (0..SENDERS).map(|_| Connection::new(open(server.port))).collect();
    let replies: Vec<Value> = thread::scope(|scope| {
        let stop = Stop(&is_over);
        let senders: Vec<_> = senders.into_iter().map(|sender| scope.spawn(|| send(sender))).collect();
        work();
        drop(stop);
        senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect()
    });
    let errors: Vec<String> = replies
        .iter()
        .filter_map(|reply| if let Value::Error(text) = reply { Some(text.escape_ascii().to_string()) } else { None })
        .collect();
    ((replies.len() - errors.len()) as u64, errors)
}

fn counter(client: &mut redis::Connection, name: &str) -> u64 {
    info_field(client, name).parse().unwrap()
}

#[test]
fn a_light_client_does_not_wait_for_the_backlog_of_heavy_ones() {
    let (server, admin_port) = start(&["--overload-timeout", "0"]);
    // A connection goes to the core with the fewest, so only the first is sure to be on the core of the key.
    let mut light = server.client();
    run(&mut light, "SET {b}runs 0");
    let (mut admin, mut forwarded) = (connect(admin_port).unwrap(), server.client());
    let scripts_between_reads = |client: &mut redis::Connection| {
        let [before, after] = [(); 2].map(|()| query::<usize>(client, "GET {b}runs"));
        after - before
    };
    let (served, errors) = with_flood(&server, || {
        wait_until("overload", || counter(&mut admin, "pinion_overloaded_cores") > 0);
        wait_until("a read overtakes heavy clients", || (1..SENDERS).contains(&scripts_between_reads(&mut light)));
        // From another core, a read waits for about one script of each heavy client, but not for their pipelines.
        wait_until("a read overtakes pipelines", || (1..2 * SENDERS).contains(&scripts_between_reads(&mut forwarded)));
    });
    assert_eq!((served, errors), (query(&mut light, "GET {b}runs"), vec![]));
    wait_for_field(&mut admin, "pinion_overloaded_cores", "0");
}

#[test]
fn only_expensive_commands_are_rejected_and_they_do_not_run() {
    let (server, admin_port) = start(&["--overload-timeout", "0"]);
    let (mut admin, mut light) = (connect(admin_port).unwrap(), server.client());
    let (served, errors) = with_flood(&server, || {
        wait_until("overload", || counter(&mut admin, "pinion_overloaded_cores") > 0);
        run(&mut admin, "CONFIG SET overload-timeout 1");
        wait_until("a rejection", || {
            assert_eq!(run(&mut light, "SET k v"), "ok");
            assert_eq!(query::<Vec<String>>(&mut admin, "KEYS k"), ["k"]);
            counter(&mut admin, "pinion_overload_rejections") > 0
        });
    });
    assert!(errors.iter().all(|error| error.starts_with("TRYAGAIN The server is overloaded")), "{errors:?}");
    assert_eq!(errors.len() as u64, counter(&mut admin, "pinion_overload_rejections"));
    assert_eq!(served, query::<u64>(&mut light, "GET {b}runs"));
}

#[test]
fn overload_is_logged_and_slows_accepts_without_losing_any() {
    // The kernel delivers about 20 accepts per tick. With another core's scripts in each, a slow host would not reach
    // the limit on accepts.
    let (mut server, admin_port) = start(&["--overload-timeout", "0", "--threads", "1"]);
    let (mut admin, port) = (connect(admin_port).unwrap(), server.port);
    with_flood(&server, || {
        wait_until("a pause of accepts", || {
            let mut clients: Vec<RawConnection> = (0..250).map(|_| RawConnection::open(port)).collect();
            clients.iter_mut().for_each(|client| client.write_all(b"PING\r\n").unwrap());
            clients.iter_mut().for_each(|client| exchange(client, b"", b"+PONG\r\n"));
            counter(&mut admin, "pinion_accept_pauses") > 0
        });
        // The log reports overload once it has lasted a second.
        let runs = query::<u64>(&mut admin, "GET {b}runs");
        let began = counter(&mut admin, "uptime_in_seconds");
        wait_until("three more seconds", || counter(&mut admin, "uptime_in_seconds") >= began + 3);
        assert!(query::<u64>(&mut admin, "GET {b}runs") > runs);
    });
    server.log_line("overloaded: requests arrive faster");
}

#[test]
fn a_pipeline_behind_auth_is_not_held_against_the_client_during_overload() {
    let (server, admin_port) = start(&["--overload-timeout", "0", "--maxmemory", "32mb", "--threads", "1"]);
    let (mut admin, port) = (connect(admin_port).unwrap(), server.port);
    let request = ["AUTH secret\r\n", &"PING\r\n".repeat(2500)].concat();
    let replies = ["+OK\r\n", &"+PONG\r\n".repeat(2500)].concat();
    with_flood(&server, || {
        wait_until("overload", || counter(&mut admin, "pinion_overloaded_cores") > 0);
        run(&mut admin, "CONFIG SET requirepass secret");
        let mut clients: Vec<RawConnection> = (0..300).map(|_| RawConnection::open(port)).collect();
        clients.iter_mut().for_each(|client| client.write_all(request.as_bytes()).unwrap());
        clients.iter_mut().for_each(|client| exchange(client, b"", replies.as_bytes()));
    });
}

/// Each client writes far more than a turn serves, so all but the first are throttled.
pub fn check_heavy_senders(open: impl Fn() -> Stream + Sync) {
    const REQUESTS: i64 = 20_000;
    thread::scope(|scope| {
        for number in 0..16 {
            let mut sender = Connection::new(open());
            scope.spawn(move || {
                let (key, padding) = (format!("counter:{number}"), "x".repeat(40_000));
                for request in 0..REQUESTS {
                    sender.send(["INCR", &key]);
                    if request % 1000 == 0 {
                        sender.send(["SET", &format!("large:{number}"), &padding]);
                    }
                }
                for request in 0..REQUESTS {
                    assert_eq!(sender.receive().unwrap(), Value::Integer(request + 1));
                    if request % 1000 == 0 {
                        assert_eq!(sender.receive().unwrap().as_bytes(), Some(&b"OK"[..]));
                    }
                }
                let read = sender.call(["GET", &format!("large:{number}")]).unwrap();
                assert!(read.as_bytes() == Some(padding.as_bytes()));
            });
        }
    });
}

#[test]
fn throttled_clients_get_every_reply_in_order() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let port = server.port;
    check_heavy_senders(|| open(port));
}

#[test]
fn accepts_do_not_pause_without_overload() {
    let server = Server::start(&[]);
    server.freeze();
    let mut clients: Vec<RawConnection> = (0..150).map(|_| server.connect()).collect();
    server.signal("-CONT");
    clients.iter_mut().for_each(|client| exchange(client, b"PING\r\n", b"+PONG\r\n"));
    assert_eq!(counter(&mut server.client(), "pinion_accept_pauses"), 0);
}

#[test]
fn a_burst_beyond_maxclients_fills_every_slot() {
    let server = Server::start(&["--maxclients", "20"]);
    // The connections wait in the kernel, so the server accepts them all at once.
    server.freeze();
    let mut clients: Vec<RawConnection> = (0..40).map(|_| server.connect()).collect();
    server.signal("-CONT");
    clients[..20].iter_mut().for_each(|client| exchange(client, b"PING\r\n", b"+PONG\r\n"));
    assert_eq!(read_to_close(&mut clients[20]), b"-ERR max number of clients reached\r\n");
}

#[test]
fn the_admin_port_must_differ_from_the_others() {
    let port = free_port();
    let failure = Server::try_start(port, &["--admin-port", &port.to_string()]).err().unwrap();
    assert!(failure.stderr.contains("port is the same port"), "{}", failure.stderr);
}

#[test]
fn the_admin_port_admits_a_few_clients_beyond_maxclients_and_needs_the_password() {
    let (server, admin_port) = start(&["--maxclients", "1", "--requirepass", "secret"]);
    let mut only = server.connect();
    exchange(&mut only, b"AUTH secret\r\n", b"+OK\r\n");
    assert_eq!(read_to_close(&mut server.connect()), b"-ERR max number of clients reached\r\n");
    let mut admins: Vec<RawConnection> = (0..16).map(|_| RawConnection::open(admin_port)).collect();
    for admin in &mut admins {
        exchange(admin, b"PING\r\nAUTH secret\r\nPING\r\n", b"-NOAUTH Authentication required.\r\n+OK\r\n+PONG\r\n");
    }
    assert_eq!(read_to_close(&mut RawConnection::open(admin_port)), b"-ERR max number of clients reached\r\n");
}
