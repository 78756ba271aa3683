//! TLS for clients, for HTTP and for replication between single servers.

use std::fs;
use std::io::{Read, Write};
use std::process::Command;

use client::{Connection, Stream, Value};
use testkit::{
    Authority, RawConnection, RedisServer, Server, TIMEOUT, TlsFiles, exchange, free_port, info_field, path_text,
    program_from, query, read_to_close, run, wait_for_field, wait_until,
};
use tls::{Config, Options, Target};

/// Starts a server with TLS on a free port, whose number is the value of `port_flag`.
pub fn start(files: &TlsFiles, port_flag: &str, more: &[&str]) -> (Server, u16) {
    Server::retry_if_port_in_use(|| {
        let port = free_port();
        let started =
            Server::try_start(free_port(), &[&files.flags(), &[port_flag, &port.to_string()][..], more].concat());
        started.map(|server| (server, port))
    })
}

pub fn try_open(port: u16, options: &Options) -> std::io::Result<Stream> {
    let session = Config::load(options).unwrap().connect(Target::Server, "").unwrap();
    Stream::connect(("127.0.0.1", port), TIMEOUT)?.with_tls(session)
}

pub fn open(port: u16, files: &TlsFiles) -> Stream {
    try_open(port, &files.options()).unwrap()
}

pub fn ping(port: u16, options: &Options) -> Result<Value, client::Error> {
    Connection::new(try_open(port, options)?).call(["PING"])
}

#[test]
fn pipelines_large_values_and_pushes_travel_over_tls() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (server, port) = start(&files, "--tls-port", &[]);
    let (mut client, mut subscriber) = (Connection::new(open(port, &files)), open(port, &files));
    exchange(&mut subscriber, b"SUBSCRIBE c\r\n", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    let value = |bytes: usize| (0..bytes).map(|at| (at % 251) as u8).collect::<Vec<_>>();
    let sizes = [0, 1, 16_383, 16_384, 65_535, 65_537, 3_000_000];
    for bytes in sizes {
        client.call([b"SET", bytes.to_string().as_bytes(), &value(bytes)]).unwrap();
    }
    sizes.iter().cycle().take(21).for_each(|bytes| client.send(["GET", &bytes.to_string()]));
    for bytes in sizes.into_iter().cycle().take(21) {
        assert!(client.receive().unwrap().as_bytes() == Some(&value(bytes)), "{bytes}");
    }
    (0..5000).for_each(|_| client.send(["INCR", "counter"]));
    client.call(["PUBLISH", "c", "m"]).unwrap();
    assert_eq!(query::<u64>(&mut server.client(), "GET counter"), 5000);
    exchange(&mut subscriber, b"", b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n");
    exchange(&mut subscriber, b"QUIT\r\n", b"+OK\r\n");
    assert!(read_to_close(&mut subscriber).is_empty() && subscriber.tls().unwrap().has_peer_closed());
}

#[test]
fn throttled_tls_clients_get_every_reply_in_order() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (_server, port) = start(&files, "--tls-port", &["--maxmemory", "32mb"]);
    crate::overload::check_heavy_senders(|| open(port, &files));
}

#[test]
fn a_request_that_arrives_with_the_handshake_and_the_end_of_the_stream_is_served() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (_server, port) = start(&files, "--tls-port", &[]);
    let mut session = Config::load(&files.options()).unwrap().connect(Target::Server, "").unwrap();
    let (mut socket, mut buffer, mut output, mut reply) =
        (RawConnection::open(port), [0; 4096], Vec::new(), Vec::new());
    while session.is_handshaking() {
        session.take_output(&mut output);
        socket.write_all(&std::mem::take(&mut output)).unwrap();
        let count = socket.read(&mut buffer).unwrap();
        session.open(&buffer[..count], &mut reply).unwrap();
    }
    session.seal(&[std::io::IoSlice::new(b"ECHO early\r\n")], &mut output);
    session.close(&mut output);
    socket.write_all(&output).unwrap();
    session.open(&read_to_close(&mut socket), &mut reply).unwrap();
    assert_eq!(reply, b"$5\r\nearly\r\n");
}

#[test]
fn memcached_direct_ports_and_http_can_use_tls() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (_server, port) = start(&files, "--tls-memcached-port", &[]);
    exchange(&mut open(port, &files), b"set k 0 0 1\r\nv\r\nget k\r\n", b"STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");

    let (_server, port) = start(&files, "--tls-direct-ports", &["--cores", "auto"]);
    let nodes = Connection::new(open(port, &files)).call(["CLUSTER", "NODES"]).unwrap();
    assert!(nodes.as_str().unwrap().contains(&format!("127.0.0.1:{port}@")), "{nodes:?}");

    let (_server, port) = Server::retry_if_port_in_use(|| {
        let port = free_port();
        let flags = ["--tls-metrics", "yes", "--metrics-bind", &format!("127.0.0.1:{port}")];
        Server::try_start(free_port(), &[&files.flags()[..], &flags].concat()).map(|server| (server, port))
    });
    let request = b"GET /metrics HTTP/1.0\r\n\r\n";
    wait_until("the metrics have the expiry", || {
        let mut stream = try_open(port, &Options { server: None, ..files.options() }).unwrap();
        stream.write_all(request).unwrap();
        let page = String::from_utf8(read_to_close(&mut stream)).unwrap();
        page.contains("pinion_tls_certificate_expires_in_seconds{certificate=\"server\"}")
    });
    exchange(&mut RawConnection::open(port), request, b"HTTP/1.0 400 Bad Request");
}

#[test]
fn a_certificate_logs_its_client_in_as_the_user_that_it_names() {
    let authority = Authority::default();
    let (files, app, other) = (authority.issue("server"), authority.issue("app"), authority.issue("other"));
    for (field, user) in [("CN", "app"), ("DNS", "app.example"), ("URI", "spiffe://test/app")] {
        let (server, port) = start(&files, "--tls-port", &["--tls-auth-clients-user", field]);
        let mut admin = server.client();
        query::<()>(&mut admin, &format!("ACL SETUSER {user} on ~app:* +@string +acl|whoami"));
        query::<()>(&mut admin, "ACL SETUSER default >secret");
        let mut client = open(port, &app);
        exchange(&mut client, b"ACL WHOAMI\r\n", format!("${}\r\n{user}\r\n", user.len()).as_bytes());
        exchange(&mut client, b"SET app:k v\r\nGET k\r\n", b"+OK\r\n-NOPERM No permissions to access a key\r\n");
        exchange(&mut open(port, &other), b"GET app:k\r\n", b"-NOAUTH Authentication required.\r\n");
        query::<()>(&mut admin, &format!("ACL SETUSER {user} off"));
        exchange(&mut open(port, &app), b"GET app:k\r\n", b"-NOAUTH Authentication required.\r\n");
    }
}

#[test]
fn clients_that_cannot_be_served_are_told_why() {
    let (own, foreign) = (Authority::default(), Authority::default());
    let files = own.issue("server");
    let (mut server, port) = start(&files, "--tls-port", &["--maxclients", "2"]);
    exchange(&mut RawConnection::open(port), b"PING\r\n", b"-ERR this port requires TLS");
    assert!(server.log_line("TLS error with 127.0.0.1").ends_with("it does not use TLS"));
    let error = |options: Options| ping(port, &options).unwrap_err().to_string();
    error(Options { server: None, ..files.options() });
    error(Options { ca_file: Some(files.ca.clone()), ..foreign.issue("client").options() });
    let mut plain = server.client();
    wait_for_field(&mut plain, "tls_failed_handshakes", "3");
    assert!(try_open(server.port, &files.options()).is_err());
    server.log_line("TLS is not supported on this port; use tls-port");

    wait_for_field(&mut plain, "connected_clients", "1");
    let _second = server.connect();
    wait_for_field(&mut plain, "connected_clients", "2");
    assert_eq!(read_to_close(&mut open(port, &files)), b"-ERR max number of clients reached\r\n");
}

#[test]
fn stalled_handshakes_do_not_keep_other_clients_out() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (mut server, port) = start(&files, "--tls-port", &["--maxclients", "150"]);
    let stall = |number: usize| {
        let mut socket = RawConnection::open(port);
        socket.write_all(if number < 140 { &[22, 3, 1] } else { &[] }).unwrap();
        socket
    };
    let _stalled: Vec<_> = (0..250).map(stall).collect();
    assert!(ping(port, &files.options()).is_ok());
    server.log_line("it did not complete the handshake in time");
}

#[test]
fn a_busy_client_with_many_connections_loses_none() {
    let authority = Authority::default();
    let files = authority.issue("server");
    let (_server, port) = start(&files, "--tls-port", &["--tls-auth-clients", "no"]);
    let (config, mut buffer) = (Config::load(&files.options()).unwrap(), [0; 4096]);
    let begin = |_| {
        let (mut socket, mut session) = (RawConnection::open(port), config.connect(Target::Server, "").unwrap());
        let mut hello = Vec::new();
        session.take_output(&mut hello);
        socket.write_all(&hello).unwrap();
        (socket, session)
    };
    // The server answers all of them only after some have given up their places.
    let mut clients: Vec<_> = (0..140).map(begin).collect();
    for (socket, session) in &mut clients {
        socket.read_exact(&mut buffer[..1]).unwrap();
        session.open(&buffer[..1], &mut Vec::new()).unwrap();
    }
    // On a busy host, client certificates or a round trip for each would outlast the timeout of handshakes.
    for (socket, session) in &mut clients {
        while session.is_handshaking() {
            let count = socket.read(&mut buffer).unwrap();
            assert!(count > 0 && session.open(&buffer[..count], &mut Vec::new()).is_ok());
        }
        let mut output = Vec::new();
        session.seal(&[std::io::IoSlice::new(b"QUIT\r\n")], &mut output);
        socket.write_all(&output).unwrap();
    }
    for (mut socket, mut session) in clients {
        let mut reply = Vec::new();
        session.open(&read_to_close(&mut socket), &mut reply).unwrap();
        assert_eq!(reply, b"+OK\r\n");
    }
}

#[test]
fn certificates_are_reloaded_and_a_broken_file_changes_nothing() {
    let (old, new) = (Authority::default(), Authority::default());
    let (files, new_files) = (old.issue_until("server", 2100), new.issue("server"));
    let old_client = old.issue("client");
    let (mut server, port) = start(&files, "--tls-port", &[]);
    let (mut admin, mut established) = (server.client(), open(port, &old_client));
    let expires_in = |admin: &mut _| info_field(admin, "tls_server_cert_expires_in_seconds").parse().unwrap_or(0_u64);
    wait_until("INFO has the expiry", || expires_in(&mut admin) > 0);
    let before = expires_in(&mut admin);

    fs::copy(&new_files.certificate, &files.certificate).unwrap();
    server.signal("-HUP");
    assert!(server.log_line("keeping the old TLS certificates").contains("is not the key of tls-cert-file"));
    let refused = run(&mut admin, "CONFIG SET timeout 9 tls-auth-clients no");
    assert!(refused.contains("Unable to update TLS configuration"), "{refused}");
    assert_eq!(query::<Vec<String>>(&mut admin, "CONFIG GET timeout"), ["timeout", "0"]);
    assert!(ping(port, &old_client.options()).is_ok());
    assert!(ping(port, &Options { server: None, ..old_client.options() }).is_err());

    fs::copy(&new_files.key, &files.key).unwrap();
    server.signal("-HUP");
    server.log_line("reloaded the TLS certificates");
    wait_until("INFO has the new expiry", || expires_in(&mut admin) > before);
    assert!(ping(port, &new_files.options()).is_err(), "the old CA still decides on clients");
    assert_eq!(run(&mut admin, &format!("CONFIG SET tls-ca-cert-file {}", path_text(&new_files.ca))), "ok");
    assert!(ping(port, &new_files.options()).is_ok() && ping(port, &old_client.options()).is_err());
    exchange(&mut established, b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn incomplete_tls_settings_are_one_line_at_startup() {
    let authority = Authority::default();
    let (files, expired) = (authority.issue("server"), authority.issue_until("expired", 2001));
    for (flags, expected) in [
        (&[][..], "also requires tls-cert-file, tls-key-file"),
        (&files.flags()[..4], "set tls-auth-clients to no"),
        (&expired.flags(), "has expired"),
        (&[&files.flags()[..], &["--tls-protocols", "TLSv1.1"]].concat(), "allows no supported version"),
    ] {
        let flags = [flags, &["--tls-port", "1"]].concat();
        let failure = Server::try_start(free_port(), &flags).err().unwrap().stderr;
        assert!(failure.contains(expected) && failure.lines().count() == 1, "{failure}");
    }
}

/// Checks a full sync and the stream after it, with more data than a socket buffer holds.
fn check_replication(primary: &mut redis::Connection, replica: &mut redis::Connection, tls_port: u16) {
    let write = |primary: &mut redis::Connection, prefix: &str| {
        let mut pipeline = redis::pipe();
        (0..100).for_each(|key| _ = pipeline.set(format!("{prefix}{key}"), key.to_string().repeat(key * 1000)));
        pipeline.exec(primary).unwrap();
    };
    write(primary, "before");
    assert_eq!(run(replica, &format!("REPLICAOF 127.0.0.1 {tls_port}")), "ok");
    wait_for_field(replica, "master_link_status", "up");
    write(primary, "after");
    wait_until("the replica acknowledges", || run(primary, "WAIT 1 1000") == "int(1)");
    assert_eq!(query::<u64>(replica, "DBSIZE"), 200);
    for key in ["before99", "after99"] {
        assert!(query::<String>(replica, &format!("GET {key}")) == "99".repeat(99_000), "{key}");
    }
    assert_eq!(info_field(primary, "sync_full"), "1");
}

#[test]
fn replication_uses_tls_and_names_a_wrong_port() {
    let authority = Authority::default();
    let (primary, primary_port) = start(&authority.issue("primary"), "--tls-port", &["--rdbcompression", "no"]);
    let (mut replica, replica_port) = start(&authority.issue("replica"), "--tls-port", &[]);
    let mut admin = replica.client();
    assert_eq!(run(&mut admin, &format!("REPLICAOF 127.0.0.1 {primary_port}")), "ok");
    replica.log_line("the primary requires TLS: set tls-replication to yes");
    assert_eq!([run(&mut admin, "REPLICAOF NO ONE"), run(&mut admin, "CONFIG SET tls-replication yes")], ["ok"; 2]);
    assert_eq!(run(&mut admin, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "ok");
    replica.log_line("it does not answer a TLS handshake; name its tls-port");

    let mut client = primary.client();
    check_replication(&mut client, &mut admin, primary_port);
    assert!(info_field(&mut client, "slave0").contains(&format!("port={replica_port},")));
}

#[test]
#[ignore = "needs redis-server, PINION_TEST_REDIS_NEWEST and PINION_TEST_VALKEY"]
fn redis_and_valkey_replicate_over_tls_in_both_directions() {
    let authority = Authority::default();
    let files = authority.issue("server");
    for program in ["redis-server".into(), program_from("PINION_TEST_REDIS_NEWEST"), program_from("PINION_TEST_VALKEY")]
    {
        for is_pinion_primary in [true, false] {
            let (directory, stock_port) = (tempfile::tempdir().unwrap(), free_port());
            let flags = ["--tls-port", &stock_port.to_string(), "--tls-replication", "yes"];
            let flags = [&files.flags()[..], &flags, &["--repl-diskless-sync-delay", "0"]].concat();
            let (_stock, mut stock) = RedisServer::start_program(&program, directory.path(), &flags);
            let (pinion, port) = start(&files, "--tls-port", &["--tls-replication", "yes"]);
            match is_pinion_primary {
                true => check_replication(&mut pinion.client(), &mut stock, port),
                false => check_replication(&mut stock, &mut pinion.client(), stock_port),
            }
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn openssl_resumes_a_session_until_the_files_are_reloaded() {
    let (authority, directory) = (Authority::default(), tempfile::tempdir().unwrap());
    let (files, session, input) = (authority.issue("server"), directory.path().join("a"), directory.path().join("b"));
    let (server, port) = start(&files, "--tls-port", &[]);
    fs::write(&input, "QUIT\r\n").unwrap();
    for version in ["-tls1_2", "-tls1_3"] {
        let is_resumed = |session_flag: &str| {
            let mut command = Command::new("openssl");
            command.args(["s_client", "-ign_eof", version, "-connect", &format!("127.0.0.1:{port}"), session_flag]);
            command.arg(&session).arg("-cert").arg(&files.certificate).arg("-key").arg(&files.key);
            let output = command.stdin(fs::File::open(&input).unwrap()).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains("+OK"), "{text}");
            assert!(!text.contains("secp384r1"), "an expensive key exchange: {text}");
            text.contains("\nReused, ")
        };
        assert_eq!([is_resumed("-sess_out"), is_resumed("-sess_in")], [false, true], "{version}");
        assert_eq!(run(&mut server.client(), "CONFIG SET tls-auth-clients yes"), "ok");
        assert!(!is_resumed("-sess_in"), "{version}");
    }
    wait_for_field(&mut server.client(), "tls_resumed_handshakes", "2");
}

#[test]
#[ignore = "needs openssl"]
fn openssl_cannot_resume_a_session_once_its_certificate_has_expired() {
    let (authority, directory) = (Authority::default(), tempfile::tempdir().unwrap());
    let ((_server, port), input) = (start(&authority.issue("server"), "--tls-port", &[]), directory.path().join("in"));
    fs::write(&input, "QUIT\r\n").unwrap();
    let files = authority.issue_for("client", std::time::Duration::from_secs(5));
    let is_served = |version: &str, session_flag: &str| {
        let mut command = Command::new("openssl");
        command.args(["s_client", "-ign_eof", version, "-connect", &format!("127.0.0.1:{port}"), session_flag]);
        command.arg(directory.path().join(version)).arg("-cert").arg(&files.certificate).arg("-key").arg(&files.key);
        let output = command.stdin(fs::File::open(&input).unwrap()).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("+OK\r\n")
    };
    let versions = ["-tls1_2", "-tls1_3"];
    assert!(versions.iter().all(|version| is_served(version, "-sess_out")));
    testkit::wait_until("it is refused", || !versions.iter().any(|version| is_served(version, "-sess_in")));
}
