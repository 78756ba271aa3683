//! Whatever clients can make the server keep is counted at its real cost, and refused before it exceeds the limit.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use testkit::{Server, info_field, run};

use crate::accounts::encode;

const LIMIT_BYTES: u64 = 96 << 20;
/// The usual size of the program's own resident pages. The real size depends on the page cache, and can be 9 MB more.
const PROGRAM_BYTES: u64 = 30_000_000;

/// Sends `first`, and then `command` with `count` new names of `bytes` for each `#`, until the server refuses that.
fn check(first: &str, command: &str, [count, bytes]: [usize; 2], is_per_connection: bool) {
    let server = Server::start(&["--maxmemory", &LIMIT_BYTES.to_string()]);
    let (mut client, mut streams) = (server.client(), Vec::new());
    let resident_before = server.status_bytes("VmRSS:");
    for round in 0..100_000 {
        if is_per_connection || streams.is_empty() {
            streams.push(UnixStream::connect(server.unix_path()).unwrap());
        }
        let mut stream = streams.last().unwrap();
        let names =
            Vec::from_iter((0..count).map(|number| format!("{:07}", round * count + number) + &"n".repeat(bytes - 7)));
        let requests = match command.split_once(" [") {
            // One request has all names.
            Some((head, rest)) => {
                let (repeated, tail) = rest.split_once(']').unwrap();
                let middle =
                    names.iter().flat_map(|name| repeated.split(' ').map(move |it| if it == "#" { name } else { it }));
                encode(&Vec::from_iter(head.split(' ').chain(middle).chain(tail.split_whitespace())))
            }
            None => {
                names.iter().flat_map(|name| encode(&Vec::from_iter(command.replace('#', name).split(' ')))).collect()
            }
        };
        let head = if round == 0 || is_per_connection { first } else { "" };
        stream.write_all(&[head.as_bytes(), &requests].concat()).unwrap();
        if command.starts_with("BLPOP") {
            testkit::wait_until("it has run", || {
                is_refused(&mut client) || info_field(&mut client, "blocked_clients") == streams.len().to_string()
            });
        } else {
            stream.write_all(b"PING end\r\n").unwrap();
            let ends = if first.contains("MULTI") { count + 1 } else { 1 };
            let lines = BufReader::new(stream).lines().map(Result::unwrap);
            lines
                .filter(|line| line == "end" || line == "+QUEUED" || ends > 1 && line.starts_with('-'))
                .take(ends)
                .count();
        }
        if is_refused(&mut client) {
            break;
        }
        assert!(server.status_bytes("VmRSS:") < 2 * LIMIT_BYTES, "{command} is never refused");
    }
    let counted: u64 =
        ["requests", "subscriptions", "replies", "messages"].map(|it| account_bytes(&mut client, it)).iter().sum();
    let grown = server.status_bytes("VmRSS:") - resident_before;
    let peak = server.status_bytes("VmHWM:") - server.status_bytes("RssFile:") + PROGRAM_BYTES;
    println!("{command}: counted {counted}, grown {grown}, peak {peak}");
    assert!(peak <= LIMIT_BYTES + LIMIT_BYTES / 20, "{command}: a peak of {peak} bytes");
    assert!(grown <= counted + counted / 4 + (12 << 20), "{command}: {counted} bytes are counted, of {grown}");
}

fn is_refused(client: &mut redis::Connection) -> bool {
    run(client, "INFO errorstats").contains("errorstat_OOM")
}

fn account_bytes(client: &mut redis::Connection, name: &str) -> u64 {
    let text = info_field(client, &format!("pinion_account_{name}"));
    text["bytes=".len()..text.find(',').unwrap()].parse().unwrap()
}

#[test]
fn watches_and_transactions() {
    check("", "WATCH [#]", [500, 30], false);
    check("MULTI\r\n", "GET #", [1000, 8], false);
}

#[test]
fn names_and_tracking_prefixes() {
    check("", "CLIENT SETNAME #", [1, 500_000], true);
    check("", "CLIENT SETINFO LIB-VER #", [1, 500_000], true);
    check("", "HELLO 2 SETNAME #", [1, 500_000], true);
    check("", "CLIENT TRACKING ON BCAST [PREFIX #]", [50, 2000], true);
}

#[test]
fn subscriptions_and_blocked_commands() {
    check("", "SUBSCRIBE [#]", [500, 8], false);
    check("", "PSUBSCRIBE [#]", [10, 10_000], true);
    check("", "BLPOP [#] 0", [1000, 8], true);
}
