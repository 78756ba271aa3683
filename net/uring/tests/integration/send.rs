//! Sending: order, splices, slow and vanishing readers, bursts beyond the submission queue.

use std::io::Read;
use std::net::Shutdown;

use crate::support::{
    Fixture, every_ring, has_io_uring, outgoing, pattern, small, socket, tcp_pair, token, unix_pair, wire,
};
use pinion_uring::{Errno, Event, Op, Outgoing, Ring, Setup};

#[test]
#[ignore = "needs io_uring"]
fn a_big_reply_reaches_a_slow_reader_whole_in_steps_of_256_kib() {
    let mut fixture = Fixture::new();
    let (near, mut far) = tcp_pair();
    let bytes = pattern((4 << 20) + 12_345);
    let mut out = Some(outgoing(&bytes, &[]));
    let mut got = Vec::new();
    let mut piece = vec![0; 10_000];
    let mut steps = Vec::new();
    while steps.iter().sum::<usize>() < bytes.len() {
        if let Some(out) = out.take() {
            fixture.ring.push(token(0), Op::Send { socket: socket(&near), out });
        }
        fixture.ring.enter(pinion_uring::Wait::No).unwrap();
        match fixture.poll().map(|completion| completion.event) {
            Some(Event::Sent { out: back, result }) => {
                steps.push(result.expect("the reader is there"));
                assert_eq!(back.sent, steps.iter().sum::<usize>());
                out = Some(back);
            }
            Some(other) => panic!("{other:?}"),
            None => {
                let count = far.read(&mut piece).unwrap();
                got.extend_from_slice(&piece[..count]);
            }
        }
    }
    while got.len() < bytes.len() {
        let count = far.read(&mut piece).unwrap();
        got.extend_from_slice(&piece[..count]);
    }
    assert!(got == bytes);
    assert_eq!(steps, [[256 << 10; 16].as_slice(), &[12_345]].concat());
}

#[test]
fn a_reader_that_leaves_makes_the_send_short_and_the_next_one_fail() {
    for mut fixture in every_ring() {
        let (near, mut far) = unix_pair();
        let bytes = pattern(16 << 20);
        fixture.ring.push(token(0), Op::Send { socket: socket(&near), out: outgoing(&bytes, &[]) });
        fixture.ring.enter(pinion_uring::Wait::No).unwrap();
        far.read_exact(&mut vec![0; 1000]).unwrap();
        drop(far);
        let (out, result) = fixture.next_sent();
        let sent = result.expect("the first part went out");
        assert!(sent >= 1000 && sent < bytes.len());
        assert_eq!(out.sent, sent);
        assert!(out.bytes == bytes, "the buffer comes back as it was");
        fixture.ring.push(token(0), Op::Send { socket: socket(&near), out });
        let (out, result) = fixture.next_sent();
        assert_eq!((result, out.sent), (Err(Errno(libc::EPIPE)), sent));
    }
}

/// Sends all of `out` and compares the received data with its wire order. Returns the number of sends.
fn check_arrives<R: Ring + ?Sized>(mut fixture: Fixture<R>, mut out: Outgoing) -> usize {
    let (near, mut far) = tcp_pair();
    let expected = wire(&out)[out.sent..].to_vec();
    let length = out.len();
    std::thread::scope(|threads| {
        threads.spawn(|| {
            let mut got = vec![0; expected.len()];
            far.read_exact(&mut got).unwrap();
            assert!(got == expected);
        });
        let mut send_count = 0;
        while out.sent < length {
            let before = out.sent;
            fixture.ring.push(token(0), Op::Send { socket: socket(&near), out });
            let result;
            (out, result) = fixture.next_sent();
            assert_eq!(result.unwrap(), out.sent - before);
            assert!(out.sent > before);
            send_count += 1;
        }
        send_count
    })
}

#[test]
fn splices_arrive_in_wire_order_from_wherever_sending_had_stopped() {
    let value = pattern(50_000);
    for sent in [0, 1, 5, 6, 25_000, 50_005, 50_006, 100_000, 100_009] {
        let out = || Outgoing { sent, ..outgoing(b"abcdefghij", &[(5, &value), (5, &value), (10, b"")]) };
        if has_io_uring() {
            assert_eq!(check_arrives(Fixture::new(), out()), 1);
        }
        check_arrives(every_ring().last().unwrap(), out());
    }
}

#[test]
fn more_splices_than_one_message_holds_take_several_sends() {
    let value = pattern(5000);
    let splices: Vec<(usize, &[u8])> = (0..100).map(|at| (at, &value[at..])).collect();
    // The output has 100 values and 100 pieces between them, and one send takes at most 64 parts.
    if has_io_uring() {
        assert_eq!(check_arrives(Fixture::new(), outgoing(&pattern(100), &splices)), 4);
    }
    assert!(check_arrives(every_ring().last().unwrap(), outgoing(&pattern(100), &splices)) >= 4);
}

#[test]
#[ignore = "needs io_uring"]
fn a_burst_beyond_the_submission_queue_is_submitted_in_order() {
    let mut fixture = Fixture::with(small());
    let pairs: Vec<_> = (0..200).map(|_| unix_pair()).collect();
    for (slot, (near, _far)) in pairs.iter().enumerate() {
        fixture.send(token(slot as u32), socket(near), format!("reply {slot}").as_bytes());
    }
    let completions = fixture.settle();
    // 200 completions went through a queue of 64: the kernel kept the rest, and none was lost or overtaken.
    let slots: Vec<u32> = completions.iter().map(|completion| completion.token.slot).collect();
    assert_eq!(slots, (0..200).collect::<Vec<u32>>());
    for (slot, (_near, far)) in pairs.iter().enumerate() {
        let mut got = [0; 64];
        let count = (&*far).read(&mut got).unwrap();
        assert_eq!(&got[..count], format!("reply {slot}").as_bytes());
    }
}

#[test]
#[ignore = "needs io_uring"]
fn completions_are_reaped_in_portions() {
    let mut fixture = Fixture::with(Setup { sq_entries: 64, cq_entries: 512, ..small() });
    let pairs: Vec<_> = (0..30).map(|_| unix_pair()).collect();
    for (slot, (near, _far)) in pairs.iter().enumerate() {
        fixture.send(token(slot as u32), socket(near), b"x");
    }
    fixture.ring.enter(pinion_uring::Wait::No).unwrap();
    let mut reaped = Vec::new();
    for round in 1..=3 {
        assert!(fixture.ring.is_ready());
        fixture.ring.reap(&mut reaped, 10);
        assert_eq!(reaped.len(), round * 10);
    }
    assert!(!fixture.ring.is_ready());
    fixture.ring.reap(&mut reaped, 10);
    assert_eq!(reaped.len(), 30);
}

#[test]
#[ignore = "needs io_uring"]
fn shutdown_ends_a_blocked_send_and_the_receive() {
    let mut fixture = Fixture::new();
    for (near, far) in [tcp_pair()] {
        fixture.recv(token(0), socket(&near));
        fixture.send(token(0), socket(&near), &pattern(64 << 20));
        fixture.ring.enter(pinion_uring::Wait::No).unwrap();
        assert_eq!(fixture.ring.in_flight(), 2);
        fixture.ring.shutdown(socket(&near));
        let mut ended = Vec::new();
        for completion in fixture.settle() {
            match completion.event {
                Event::Received { result: Ok(None), more: false } => ended.push("receive"),
                Event::Sent { out, .. } if out.sent < out.bytes.len() => ended.push("send"),
                other => panic!("{other:?}"),
            }
        }
        ended.sort_unstable();
        assert_eq!(ended, ["receive", "send"]);
        far.shutdown(Shutdown::Both).ok();
    }
}

#[test]
fn sending_to_a_connection_that_is_shut_down_is_an_error_without_a_signal() {
    for mut fixture in every_ring() {
        for out in [outgoing(b"late", &[]), outgoing(b"late", &[(0, b"value")])] {
            let (near, _far) = tcp_pair();
            fixture.ring.shutdown(socket(&near));
            fixture.ring.push(token(0), Op::Send { socket: socket(&near), out });
            let (out, result) = fixture.next_sent();
            assert_eq!((result, out.sent), (Err(Errno(libc::EPIPE)), 0));
        }
    }
}

#[test]
#[should_panic(expected = "one send in flight per token")]
fn a_second_send_of_a_token_panics() {
    let mut fixture = every_ring().last().unwrap();
    let (near, _far) = tcp_pair();
    // With epoll, whatever fits in the socket buffer is sent at once, so only a larger send stays in flight.
    let more_than_fits = pattern(16 << 20);
    for _ in 0..64 {
        fixture.send(token(0), socket(&near), &more_than_fits);
    }
}
