//! Interactions between clients: transactions, CLIENT PAUSE, CLIENT KILL, MONITOR and SHUTDOWN.

use std::io::{Read, Write};

use testkit::{RawConnection, Server, exchange, read_to_close, read_until, wait_until};

/// Sends a command inline and reads its reply, which must be one bulk string.
fn bulk(stream: &mut RawConnection, command: &str) -> String {
    stream.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    read_bulk(stream)
}

fn read_bulk(stream: &mut RawConnection) -> String {
    let header = String::from_utf8(read_until(stream, b"\r\n")).unwrap();
    let length: usize = header.trim_end().strip_prefix('$').expect(&header).parse().unwrap();
    let mut body = vec![0; length + 2];
    stream.read_exact(&mut body).unwrap();
    String::from_utf8_lossy(&body[..length]).into_owned()
}

/// Polls CLIENT LIST until it satisfies `is_expected`.
fn wait_for_list(stream: &mut RawConnection, condition: &str, is_expected: impl Fn(&str) -> bool) {
    wait_until(condition, || is_expected(&bulk(stream, "CLIENT LIST")));
}

#[test]
fn exec_runs_what_was_queued_unless_a_watched_key_changed() {
    let server = Server::start(&[]);
    let (mut first, mut second) = (server.connect(), server.connect());
    exchange(&mut first, b"SET n 1\r\nWATCH n\r\nMULTI\r\nINCR n\r\n", b"+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n");
    exchange(&mut second, b"GET n\r\nSET n 10\r\n", b"$1\r\n1\r\n+OK\r\n");
    exchange(&mut first, b"EXEC\r\n", b"*-1\r\n");
    exchange(
        &mut first,
        b"WATCH n\r\nMULTI\r\nINCR n\r\nGET n\r\nNOTHING\r\n",
        b"+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n-ERR",
    );
    exchange(&mut first, b"", b" unknown command 'NOTHING', with args beginning with: \r\n");
    exchange(&mut first, b"EXEC\r\n", b"-EXECABORT Transaction discarded because of previous errors.\r\n");
    exchange(
        &mut first,
        b"MULTI\r\nINCR n\r\nGET n\r\nEXEC\r\n",
        b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:11\r\n$2\r\n11\r\n",
    );
}

#[test]
fn a_client_library_retries_its_transaction() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    let mut attempts = 0;
    let (value,): (i64,) = redis::transaction(&mut client, &["count"], |client, pipeline| {
        attempts += 1;
        let old: Option<i64> = redis::cmd("GET").arg("count").query(client)?;
        if attempts == 1 {
            let _: () = redis::cmd("SET").arg("count").arg(41).query(&mut other)?;
        }
        pipeline.cmd("SET").arg("count").arg(old.unwrap_or(0) + 1).ignore().cmd("GET").arg("count").query(client)
    })
    .unwrap();
    assert_eq!((value, attempts), (42, 2));
}

#[test]
fn a_paused_write_keeps_its_place_and_runs_when_the_pause_ends() {
    let server = Server::start(&[]);
    let (mut writer, mut other) = (server.connect(), server.connect());
    exchange(&mut writer, b"SET k 1\r\n", b"+OK\r\n");
    exchange(&mut other, b"CLIENT PAUSE 1000000 WRITE\r\n", b"+OK\r\n");
    writer.write_all(b"GET k\r\nSET k 2\r\nGET k\r\nINCR k\r\nPING\r\n").unwrap();
    exchange(&mut writer, b"", b"$1\r\n1\r\n");
    wait_for_list(&mut other, "the writer is blocked", |list| list.contains("flags=b"));
    exchange(&mut other, b"GET k\r\nCLIENT UNPAUSE\r\n", b"$1\r\n1\r\n+OK\r\n");
    exchange(&mut writer, b"", b"+OK\r\n$1\r\n2\r\n:3\r\n+PONG\r\n");
}

#[test]
fn a_pause_times_out_and_applies_to_memcached_clients() {
    let server = Server::start(&[]);
    let (mut client, mut memcached) = (server.connect(), server.connect_memcached());
    exchange(&mut client, b"CLIENT PAUSE 50\r\n", b"+OK\r\n");
    exchange(&mut memcached, b"set k 0 0 1\r\nv\r\nget k\r\n", b"STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");
    exchange(&mut client, b"GET k\r\n", b"$1\r\nv\r\n");
}

#[test]
fn a_blocked_client_is_removed_on_disconnect() {
    let server = Server::start(&[]);
    let mut other = server.connect();
    for command in ["SET k 2\r\n", "WAIT 1 0\r\n"] {
        exchange(&mut other, b"CLIENT PAUSE 1000000 WRITE\r\n", b"+OK\r\n");
        let mut waiting = server.connect();
        waiting.write_all(command.as_bytes()).unwrap();
        wait_for_list(&mut other, "the client is blocked", |list| list.contains("flags=b"));
        drop(waiting);
        wait_for_list(&mut other, "the client is removed", |list| list.lines().count() == 1);
        exchange(&mut other, b"CLIENT UNPAUSE\r\nEXISTS k\r\n", b"+OK\r\n:0\r\n");
    }
}

#[test]
fn wait_ends_on_its_timeout_or_on_client_unblock() {
    let server = Server::start(&[]);
    let (mut waiting, mut other) = (server.connect(), server.connect());
    exchange(&mut waiting, b"WAIT 1 10\r\nPING\r\nCLIENT ID\r\n", b":0\r\n+PONG\r\n:1\r\n");
    waiting.write_all(b"WAIT 1 0\r\nPING\r\n").unwrap();
    wait_for_list(&mut other, "the client is blocked", |list| list.contains("flags=b"));
    exchange(&mut other, b"CLIENT UNBLOCK 1 ERROR\r\n", b":1\r\n");
    exchange(&mut waiting, b"", b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n+PONG\r\n");
}

#[test]
fn client_kill_closes_at_once_and_replies_to_the_caller() {
    let server = Server::start(&[]);
    let (mut first, mut second) = (server.connect(), server.connect());
    exchange(&mut first, b"PING\r\n", b"+PONG\r\n");
    exchange(&mut second, b"CLIENT KILL ID 1\r\n", b":1\r\n");
    assert_eq!(read_to_close(&mut first), b"");
    exchange(&mut second, b"CLIENT KILL TYPE normal SKIPME no\r\n", b":1\r\n");
    assert_eq!(read_to_close(&mut second), b"");
    exchange(&mut server.connect(), b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn a_monitor_sees_the_commands_of_other_clients() {
    let server = Server::start(&[]);
    let (mut monitor, mut other) = (server.connect(), server.connect());
    exchange(&mut monitor, b"MONITOR\r\n", b"+OK\r\n");
    exchange(&mut other, b"SET k 'a b'\r\nGET k\r\n", b"+OK\r\n$3\r\na b\r\n");
    exchange(&mut other, b"CLIENT KILL ID 1\r\n", b":1\r\n");
    let seen = String::from_utf8(read_to_close(&mut monitor)).unwrap();
    let ends: Vec<&str> = seen.lines().filter_map(|line| line.split_once("] ")).map(|(_, end)| end).collect();
    // The kill may drop lines that were not sent yet.
    assert!(["\"SET\" \"k\" \"a b\"", "\"GET\" \"k\""].starts_with(&ends), "{seen}");
}

/// A request that spans several receives must reach monitors at once, not with the next request.
#[test]
fn a_monitor_sees_a_large_request_although_nothing_follows_it() {
    let server = Server::start(&[]);
    let (mut monitor, mut other) = (server.connect(), server.connect());
    exchange(&mut monitor, b"MONITOR\r\n", b"+OK\r\n");
    let request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n", "x".repeat(100_000));
    exchange(&mut other, request.as_bytes(), b"+OK\r\n");
    exchange(&mut monitor, b"", b"+");
}

/// A command that was paused must reach monitors when it starts, even if it then blocks.
#[test]
fn a_monitor_sees_a_paused_command_that_then_blocks() {
    let server = Server::start(&[]);
    let (mut monitor, mut waiting) = (server.connect(), server.connect());
    exchange(&mut monitor, b"MONITOR\r\n", b"+OK\r\n");
    // Sent in one write, so that the pause applies to WAIT.
    waiting.write_all(b"CLIENT PAUSE 50 ALL\r\nWAIT 1 0\r\n").unwrap();
    exchange(&mut monitor, b"", b"+");
}

/// CLIENT LIST inside a transaction must report the connections' current counters.
#[test]
fn client_list_in_a_transaction_is_current() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.connect(), server.connect());
    exchange(&mut client, b"MULTI\r\nCLIENT LIST\r\n", b"+OK\r\n+QUEUED\r\n");
    (0..2).for_each(|_| exchange(&mut other, b"PING\r\n", b"+PONG\r\n"));
    exchange(&mut client, b"EXEC\r\n", b"*1\r\n");
    let list = read_bulk(&mut client);
    // A send is counted when its completion is handled, which the last reply can precede.
    assert!([7, 14].iter().any(|sent| list.contains(&format!("tot-net-in=12 tot-net-out={sent} "))), "{list}");
}

/// SHUTDOWN must take effect even if it spans several receives and no other request follows.
#[test]
fn a_shutdown_split_across_receives_stops_the_server() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.connect(), server.connect());
    client.write_all(b"*1\r\n$8\r\nSHUT").unwrap();
    wait_for_list(&mut other, "the first part is received", |list| list.contains("tot-net-in=12 "));
    drop(other);
    client.write_all(b"DOWN\r\n").unwrap();
    assert_eq!(read_to_close(&mut client), b"");
    let (status, _, stderr) = server.wait();
    assert!(status.success(), "{stderr}");
}

#[test]
fn silenced_replies_are_not_sent() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    exchange(
        &mut client,
        b"CLIENT REPLY OFF\r\nSET k v\r\nKEYS *\r\nNOTHING\r\nCLIENT REPLY ON\r\n\
          CLIENT REPLY SKIP\r\nGET k\r\nGET k\r\n",
        b"+OK\r\n$1\r\nv\r\n",
    );
}

#[test]
fn client_info_counts_bytes_and_commands() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let field = |text: &str, name: &str| -> i64 {
        let field = text.split_whitespace().find_map(|field| field.strip_prefix(name)).expect(name);
        field.parse().unwrap()
    };
    let (first, second) = (bulk(&mut client, "CLIENT INFO"), bulk(&mut client, "CLIENT INFO"));
    let grown = |name| field(&second, name) - field(&first, name);
    assert_eq!(grown("tot-net-in="), "CLIENT INFO\r\n".len() as i64);
    assert!(grown("tot-net-out=") > 200);
    assert_eq!(grown("tot-cmds="), 1);
}

#[test]
fn shutdown_sends_pending_replies_first() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    exchange(&mut client, b"SET k v\r\n", b"+OK\r\n");
    let mut waiting = server.connect();
    waiting.write_all(b"PING\r\nWAIT 1 0\r\n").unwrap();
    exchange(&mut waiting, b"", b"+PONG\r\n");
    client.write_all(b"GET k\r\nSHUTDOWN\r\n").unwrap();
    assert_eq!(read_to_close(&mut client), b"$1\r\nv\r\n");
    let (status, _, stderr) = server.wait();
    assert!(status.success(), "{stderr}");
}

/// When a transaction runs CLIENT PAUSE WRITE, a GET pipelined after its EXEC must not overtake an earlier SET that the
/// pause holds.
#[test]
fn requests_after_a_transaction_that_pauses_keep_their_order() {
    let server = Server::start(&[]);
    let (mut writer, mut other) = (server.connect(), server.connect());
    let pipeline = b"MULTI\r\nCLIENT PAUSE 1000000 WRITE\r\nEXEC\r\nSET k 1\r\nGET k\r\n";
    writer.write_all(pipeline).unwrap();
    exchange(&mut writer, b"", b"+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
    wait_for_list(&mut other, "the writer is blocked", |list| list.contains("flags=b"));
    exchange(&mut other, b"CLIENT UNPAUSE\r\n", b"+OK\r\n");
    exchange(&mut writer, b"", b"+OK\r\n$1\r\n1\r\n");
}

/// A monitor that has sent QUIT must get no further lines, or its output would never drain.
#[test]
fn a_monitor_that_leaves_gets_no_more_lines() {
    let server = Server::start(&[]);
    let (mut monitor, mut other) = (server.connect(), server.connect());
    exchange(&mut monitor, b"MONITOR\r\n", b"+OK\r\n");
    monitor.write_all(b"QUIT\r\n").unwrap();
    wait_for_list(&mut other, "the monitor is gone", |list| list.lines().count() == 1);
    let seen = String::from_utf8(read_to_close(&mut monitor)).unwrap();
    assert!(seen.ends_with("+OK\r\n"), "{seen}");
}

/// The server must notice a disconnect even when it has stopped reading from a blocked client.
#[test]
fn a_blocked_client_with_a_full_input_buffer_is_removed_on_disconnect() {
    let server = Server::start(&[]);
    let (mut waiting, mut other) = (server.connect(), server.connect());
    waiting.write_all(&[&b"WAIT 1 0\r\n"[..], &b"PING\r\n".repeat(30_000)].concat()).unwrap();
    wait_for_list(&mut other, "the client is blocked", |list| list.contains("flags=b"));
    drop(waiting);
    wait_for_list(&mut other, "the client is removed", |list| list.lines().count() == 1);
}
