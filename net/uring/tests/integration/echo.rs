//! Connections end to end: accept, receive in pieces, answer, end of stream.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};

use crate::support::{Fixture, every_ring, pattern, small, socket, token, unix_pair};
use pinion_uring::{Errno, Event, Op, Outgoing, Peer, Ring, self_test};

/// Accepts one connection, echoes until end of stream, and closes it. Returns the number of receives.
fn echo_one(fixture: &mut Fixture<dyn Ring>, slot: u32) -> usize {
    let (accepted, more) = fixture.next_accepted();
    assert!(more, "an accept continues");
    let peer = accepted.unwrap();
    fixture.recv(token(slot), peer);
    let (mut waiting, mut sending, mut ended) = (Vec::new(), false, false);
    let mut receive_count = 0;
    while !ended || sending {
        let completion = fixture.next();
        assert_eq!(completion.token, token(slot));
        match completion.event {
            Event::Received { result: Ok(Some(chunk)), more } => {
                receive_count += 1;
                waiting.extend_from_slice(fixture.ring.chunk(&chunk));
                fixture.ring.recycle(chunk);
                if !more {
                    fixture.recv(token(slot), peer);
                }
            }
            Event::Received { result: Ok(None), more: false } => ended = true,
            // A fast sender can fill all buffers, which ends the receive.
            Event::Received { result: Err(Errno(libc::ENOBUFS)), more: false } => fixture.recv(token(slot), peer),
            Event::Sent { out, result } => {
                assert!(result.unwrap() > 0);
                sending = out.sent < out.bytes.len();
                if sending {
                    fixture.ring.push(token(slot), Op::Send { socket: peer, out });
                }
            }
            other => panic!("{other:?}"),
        }
        if !sending && !waiting.is_empty() {
            let bytes = std::mem::take(&mut waiting);
            fixture.ring.push(token(slot), Op::Send { socket: peer, out: Outgoing { bytes, ..Outgoing::default() } });
            sending = true;
        }
    }
    fixture.ring.shutdown(peer);
    fixture.ring.close(peer);
    receive_count
}

#[test]
fn bytes_one_at_a_time_come_back_over_tcp() {
    for mut fixture in every_ring() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        fixture.ring.push(token(0), Op::Accept { listener: socket(&listener) });
        std::thread::scope(|threads| {
            threads.spawn(|| {
                let mut client = TcpStream::connect(address).unwrap();
                client.set_nodelay(true).unwrap();
                for byte in b"one at a time" {
                    client.write_all(&[*byte]).unwrap();
                    let mut back = [0];
                    client.read_exact(&mut back).unwrap();
                    assert_eq!(back, [*byte]);
                }
                client.shutdown(Shutdown::Write).unwrap();
                assert_eq!(client.read(&mut [0]).unwrap(), 0);
            });
            assert_eq!(echo_one(&mut fixture, 1), b"one at a time".len());
        });
        fixture.ring.push(token(0), Op::Cancel);
        assert_eq!(fixture.next_accepted(), (Err(Errno(libc::ECANCELED)), false));
    }
}

#[test]
fn a_megabyte_comes_back_over_a_unix_socket() {
    for mut fixture in every_ring() {
        let directory = std::env::temp_dir().join(format!("pinion-uring-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("echo.sock");
        let _stale = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path).unwrap();
        fixture.ring.push(token(0), Op::Accept { listener: socket(&listener) });
        std::thread::scope(|threads| {
            threads.spawn(|| {
                let sent = pattern(1 << 20);
                let mut client = UnixStream::connect(&path).unwrap();
                let mut reader = client.try_clone().unwrap();
                let mut back = vec![0; sent.len()];
                std::thread::scope(|inner| {
                    inner.spawn(|| reader.read_exact(&mut back).unwrap());
                    client.write_all(&sent).unwrap();
                });
                assert!(back == sent);
                client.shutdown(Shutdown::Write).unwrap();
            });
            echo_one(&mut fixture, 1);
        });
        std::fs::remove_dir_all(&directory).unwrap();
    }
}

#[test]
fn peer_addresses_are_reported_by_family() {
    for fixture in every_ring() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else {
                assert!(address.starts_with('['), "every machine has IPv4 on loopback");
                continue;
            };
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (near, _address) = listener.accept().unwrap();
            assert_eq!(fixture.ring.peer(socket(&near)), Some(Peer::Inet(client.local_addr().unwrap())));
        }
        let (near, _far) = unix_pair();
        assert_eq!(fixture.ring.peer(socket(&near)), Some(Peer::Unix));
        let unconnected = TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(fixture.ring.peer(socket(&unconnected)), None);
    }
}

#[test]
fn a_burst_of_connections_is_accepted_by_one_operation() {
    for mut fixture in every_ring() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        fixture.ring.push(token(0), Op::Accept { listener: socket(&listener) });
        let address = listener.local_addr().unwrap();
        let clients: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(address).unwrap()).collect();
        let mut peers = Vec::new();
        for _client in &clients {
            let (accepted, more) = fixture.next_accepted();
            assert!(more);
            let accepted = accepted.unwrap();
            // SAFETY: fcntl(2) with F_GETFD touches no memory.
            assert_eq!(unsafe { libc::fcntl(accepted.0, libc::F_GETFD) } & libc::FD_CLOEXEC, libc::FD_CLOEXEC);
            peers.push(fixture.ring.peer(accepted).unwrap());
            fixture.ring.close(accepted);
        }
        peers.sort_by_key(|peer| format!("{peer:?}"));
        let mut expected: Vec<Peer> = clients.iter().map(|client| Peer::Inet(client.local_addr().unwrap())).collect();
        expected.sort_by_key(|peer| format!("{peer:?}"));
        assert_eq!(peers, expected);
    }
}

#[test]
#[ignore = "needs io_uring"]
fn the_self_test_passes_twice_and_leaves_nothing() {
    for setup in [pinion_uring::Setup::default(), small()] {
        let mut fixture = Fixture::with(setup);
        for _time in 0..2 {
            self_test(&mut fixture.ring).unwrap();
            assert_eq!(fixture.ring.in_flight(), 0);
            assert!(fixture.poll().is_none());
        }
    }
}
