//! Tests of ports on real threads: a million round trips, and sleeping cores that depend on being woken.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use mesh::{CoreId, Port, Received, mesh};

/// How long a sleeper waits for its wake: a lost one fails the test instead of hanging it.
const SLEEP_MAX: Duration = Duration::from_secs(20);

/// The channels that deliver wakes in these tests.
struct Wakers {
    own: Receiver<()>,
    peers: Vec<Sender<()>>,
}

fn wakers(core_count: usize) -> Vec<Wakers> {
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..core_count).map(|_| channel()).unzip();
    receivers.into_iter().map(|own| Wakers { own, peers: senders.clone() }).collect()
}

impl Wakers {
    fn publish(&self, port: &mut Port<u64>) {
        // Ignore a send error: the peer may have seen its last message without a wake and already exited.
        port.publish(|core| _ = self.peers[usize::from(core.0)].send(()));
    }

    /// Sleeps until woken, unless messages are there.
    fn wait(&self, port: &mut Port<u64>) {
        if !port.begin_sleep() {
            return;
        }
        let ended = self.own.recv_timeout(SLEEP_MAX);
        port.end_sleep(ended == Err(RecvTimeoutError::Timeout));
        assert_eq!(ended, Ok(()), "a message wakes the sleeper");
    }
}

/// Sends `count` numbers to `to` as requests, all credits in use, and checks that the answers come in order.
fn ask(port: &mut Port<u64>, to: CoreId, count: u64, mut publish_or_wait: impl FnMut(&mut Port<u64>, bool)) {
    let (mut asked, mut answered) = (0, 0);
    while answered < count {
        while asked < count && port.credits(to) > 0 {
            port.request(to, asked);
            asked += 1;
        }
        publish_or_wait(port, false);
        let before = answered;
        while let Some(received) = port.receive(to) {
            assert_eq!(received, Received::Answer(answered + 1));
            answered += 1;
        }
        if answered == before {
            publish_or_wait(port, true);
        }
    }
}

/// Answers `count` requests from each peer, each with the request's number plus one.
fn serve(port: &mut Port<u64>, count: u64, mut publish_or_wait: impl FnMut(&mut Port<u64>, bool)) {
    let mut served = vec![0; port.core_count()];
    while port.peers().any(|from| served[usize::from(from.0)] < count) {
        let mut is_idle = true;
        for from in port.peers() {
            while let Some(received) = port.receive(from) {
                let next = &mut served[usize::from(from.0)];
                assert_eq!(received, Received::Request(*next));
                *next += 1;
                port.answer(from, *next);
                is_idle = false;
            }
        }
        publish_or_wait(port, false);
        if is_idle && port.peers().any(|from| served[usize::from(from.0)] < count) {
            publish_or_wait(port, true);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_million_messages_of_two_spinning_threads_come_in_order() {
    const COUNT: u64 = 1_000_000;
    let spin = |port: &mut Port<u64>, waits: bool| {
        port.publish(|_| panic!("no core sleeps"));
        // The other thread may need this processor.
        if waits && !port.has_messages() {
            std::thread::yield_now();
        }
    };
    let mut ports = mesh(2);
    let mut server = ports.pop().unwrap();
    let mut client = ports.pop().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| serve(&mut server, COUNT, spin));
        ask(&mut client, CoreId(1), COUNT, spin);
    });
    assert_eq!((client.facts().requests_sent, client.facts().received), (COUNT, COUNT));
    assert_eq!((server.facts().answers_sent, server.facts().received), (COUNT, COUNT));
}

/// Core 0 serves the others; all sleep whenever they find nothing to do.
fn check_sleepers(core_count: usize, count: u64) {
    let mut cores = mesh(core_count).into_iter().zip(wakers(core_count));
    let (mut server, server_bells) = cores.next().unwrap();
    let act = |wakers: Wakers| {
        move |port: &mut Port<u64>, waits: bool| if waits { wakers.wait(port) } else { wakers.publish(port) }
    };
    std::thread::scope(|scope| {
        for (mut client, client_bells) in cores {
            scope.spawn(move || {
                ask(&mut client, CoreId(0), count, act(client_bells));
                assert_eq!(client.facts().lost_wakes, 0);
            });
        }
        serve(&mut server, count, act(server_bells));
    });
    assert_eq!(server.facts().lost_wakes, 0);
    assert_eq!(server.facts().answers_sent, count * (core_count as u64 - 1));
}

#[test]
fn no_wake_of_two_sleeping_threads_is_lost() {
    check_sleepers(2, 100_000);
}

#[test]
fn no_wake_of_a_sleeper_with_three_senders_is_lost() {
    check_sleepers(4, 50_000);
}
