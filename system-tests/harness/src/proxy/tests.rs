//! Each fault, between two sockets of the test.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;

use client::Stream;

use super::*;
use crate::ports::Ports;
use crate::query::TIMEOUT;

/// A proxy before a single node.
struct Rig {
    proxy: Proxy,
    node: std::net::TcpListener,
    ports: Ports,
}

impl Rig {
    fn new() -> Rig {
        let ports = Ports::claim(1).unwrap();
        let node = std::net::TcpListener::bind(ports.address(0)).unwrap();
        Rig { proxy: Proxy::between_nodes([&ports[..]]).unwrap(), node, ports }
    }

    /// The client's end and the node's.
    fn connect(&self) -> [Stream; 2] {
        let client = Stream::connect((address_of(0), self.ports[0]), TIMEOUT).unwrap();
        let server = Stream::from(OwnedFd::from(self.node.accept().unwrap().0));
        server.set_timeout(Some(TIMEOUT)).unwrap();
        [client, server]
    }

    /// Sends bytes. True if they have arrived once the proxy has handled all that it can.
    fn passes(&self, from: &mut Stream, to: &mut Stream, text: &str) -> bool {
        from.write_all(text.as_bytes()).unwrap();
        lock(&self.proxy.state).forward_where(|_| true);
        to.set_nonblocking(true).unwrap();
        let has_passed = to.read(&mut [0; 64]).is_ok();
        to.set_nonblocking(false).unwrap();
        has_passed
    }
}

fn read_to_end(mut stream: Stream) -> Vec<u8> {
    let mut received = Vec::new();
    stream.read_to_end(&mut received).unwrap();
    received
}

#[test]
fn a_cut_or_a_delay_loses_no_bytes_in_flight() {
    let (rig, sent) = (Rig::new(), Vec::from_iter((0..300_000_u32).map(|at| at as u8)));
    let [mut client, server] = rig.connect();
    rig.proxy.record();
    thread::scope(|scope| {
        scope.spawn(|| {
            for (at, piece) in sent.chunks(10_000).enumerate() {
                rig.proxy
                    .set([Some(Fault::Cut), Some(Fault::Delay(1_000_000)), None][at % 3].map(|it| (Links::All, it)));
                client.write_all(piece).unwrap();
            }
            client.shutdown(Shutdown::Write).unwrap();
        });
        assert!(read_to_end(server) == sent && rig.proxy.recorded() == sent);
    });
}

#[test]
fn a_fault_holds_only_its_links_and_directions() {
    let own = std::process::id();
    for (links, fault, expected) in [
        (Links::All, Fault::HoldRequests, [false, true]),
        (Links::All, Fault::HoldReplies, [true, false]),
        (Links::To(0), Fault::Cut, [false, false]),
        (Links::To(1), Fault::Cut, [true, true]),
        (Links::From(own), Fault::Cut, [false, false]),
        (Links::Of(1, own), Fault::Cut, [false, false]),
        (Links::Of(1, u32::MAX), Fault::Cut, [true, true]),
        (Links::Greeting("ell"), Fault::Cut, [false, false]),
        (Links::Greeting("bye"), Fault::Cut, [true, true]),
    ] {
        let rig = Rig::new();
        let [mut client, mut server] = rig.connect();
        rig.proxy.inject(links, fault);
        let found = [rig.passes(&mut client, &mut server, "hello"), rig.passes(&mut server, &mut client, "bye")];
        assert_eq!(found, expected, "{links:?} {fault:?}");
    }
}

#[test]
fn delayed_bytes_are_due_after_the_delay_or_once_it_is_lifted() {
    let rig = Rig::new();
    let [mut client, mut server] = rig.connect();
    rig.proxy.inject(Links::All, Fault::Delay(Nanos::MAX / 2));
    assert!(!rig.passes(&mut client, &mut server, "first"));
    rig.proxy.repair();
    server.read_exact(&mut [0; 5]).unwrap();
    rig.proxy.inject(Links::All, Fault::Delay(2_500_000));
    client.write_all(b"second").unwrap();
    server.read_exact(&mut [0; 6]).unwrap();
}

#[test]
fn a_reset_loses_the_bytes_that_a_stall_has_held() {
    let (rig, mut head) = (Rig::new(), [0; 4]);
    rig.proxy.inject(Links::To(0), Fault::StallAfter(4));
    let [mut client, mut server] = rig.connect();
    server.write_all(b"head and rest").unwrap();
    client.read_exact(&mut head).unwrap();
    rig.proxy.inject(Links::To(0), Fault::Reset);
    assert_eq!((&head, read_to_end(client).len()), (b"head", 0));
}

#[test]
fn an_expired_connection_closes_when_it_is_used() {
    let rig = Rig::new();
    let [mut client, server] = rig.connect();
    rig.proxy.expire_connections();
    client.write_all(b"lost").unwrap();
    assert_eq!(read_to_end(server), b"");
    let [mut client, mut server] = rig.connect();
    assert!(rig.passes(&mut client, &mut server, "new"));
}

#[test]
fn a_connection_to_a_target_that_is_down_is_closed() {
    let (rig, unused) = (Rig::new(), Ports::claim(1).unwrap());
    let address = rig.proxy.forward(unused.address(0)).unwrap();
    assert_eq!(read_to_end(Stream::connect(address, TIMEOUT).unwrap()), b"");
    rig.proxy.retarget(address, rig.ports.address(0));
    let _client = Stream::connect(address, TIMEOUT).unwrap();
    rig.node.accept().unwrap();
}
