//! Single-threaded port tests: order, credits, bounds, wakes and counters, and random steps against a model.

use std::collections::VecDeque;
use std::sync::Arc;

use mesh::{CONTROLS_MAX, CoreId, MeshFacts, Port, REQUESTS_MAX, Received, mesh};
use proptest::prelude::*;

const A: CoreId = CoreId(0);
const B: CoreId = CoreId(1);
const C: CoreId = CoreId(2);

fn pair() -> (Port<u32>, Port<u32>) {
    let mut ports = mesh(2);
    let b = ports.pop().unwrap();
    (ports.pop().unwrap(), b)
}

/// The peers that `port` must wake.
fn published(port: &mut Port<u32>) -> Vec<CoreId> {
    let mut woken = Vec::new();
    port.publish(|core| woken.push(core));
    woken
}

fn fill_requests(from: &mut Port<u32>, to: CoreId) {
    for number in 0..REQUESTS_MAX as u32 {
        from.request(to, number);
    }
}

#[test]
fn ports_know_their_number_and_their_peers() {
    let check = |core_count: usize, core: u16, peers: &[u16]| {
        let ports = mesh::<(), ()>(core_count);
        let port = &ports[usize::from(core)];
        assert_eq!((ports.len(), port.core_count(), port.id()), (core_count, core_count, CoreId(core)));
        assert!(port.peers().eq(peers.iter().copied().map(CoreId)));
    };
    check(1, 0, &[]);
    check(2, 1, &[0]);
    check(4, 0, &[1, 2, 3]);
    check(4, 2, &[0, 1, 3]);
    check(4, 3, &[0, 1, 2]);
}

#[test]
fn what_is_sent_to_a_core_arrives_there_and_nowhere_else() {
    let mut ports = mesh::<(u16, u16), ()>(5);
    for from in 0..5 {
        for to in ports[usize::from(from)].peers() {
            ports[usize::from(from)].request(to, (from, to.0));
        }
    }
    for to in 0..5 {
        let port = &mut ports[usize::from(to)];
        for from in port.peers() {
            assert_eq!(port.receive(from), Some(Received::Request((from.0, to))));
            assert_eq!(port.receive(from), None);
        }
        assert!(!port.has_messages());
    }
}

#[test]
fn messages_of_all_kinds_arrive_in_the_order_they_were_sent() {
    let (mut a, mut b) = pair();
    b.request(A, 1);
    assert_eq!(a.receive(B), Some(Received::Request(1)));
    a.control(B, 2).unwrap();
    a.request(B, 3);
    a.answer(B, 4);
    a.control(B, 5).unwrap();
    assert_eq!(b.receive(A), Some(Received::Control(2)));
    assert_eq!(b.receive(A), Some(Received::Request(3)));
    assert_eq!(b.receive(A), Some(Received::Answer(4)));
    assert_eq!(b.receive(A), Some(Received::Control(5)));
    assert_eq!(b.receive(A), None);
}

#[test]
fn credits_run_out_and_come_back_with_received_answers() {
    let (mut a, mut b) = pair();
    assert_eq!(a.credits(B), REQUESTS_MAX);
    fill_requests(&mut a, B);
    assert_eq!(a.credits(B), 0);

    assert_eq!(b.receive(A), Some(Received::Request(0)));
    assert_eq!(a.credits(B), 0, "a request that was received is not answered yet");
    b.answer(A, 0);
    assert_eq!(a.credits(B), 0, "an answer that was not received brings nothing");
    assert_eq!(a.receive(B), Some(Received::Answer(0)));
    assert_eq!(a.credits(B), 1);
    a.request(B, 99);
    assert_eq!(b.credits(A), REQUESTS_MAX, "each direction has credits of its own");
}

#[test]
fn overdrawn_requests_and_their_answers_arrive_in_order() {
    let (mut a, mut b) = pair();
    (0..1000).for_each(|number| a.request(B, number));
    for number in 0..1000 {
        assert_eq!(b.receive(A), Some(Received::Request(number)));
        b.answer(A, number);
    }
    for number in 0..1000 {
        assert_eq!(a.credits(B), REQUESTS_MAX.saturating_sub(1000 - number as usize));
        assert_eq!(a.receive(B), Some(Received::Answer(number)));
    }
    assert!(a.is_settled(B) && !a.has_messages() && !b.has_messages());
}

#[test]
fn credits_are_per_peer() {
    let mut ports = mesh::<u32, ()>(3);
    fill_requests(&mut ports[0], B);
    assert_eq!((ports[0].credits(B), ports[0].credits(C)), (0, REQUESTS_MAX));
    assert_eq!(ports[0].credits(C), REQUESTS_MAX);
    ports[0].request(C, 1);
}

#[test]
fn an_answer_fits_when_everything_else_is_full() {
    let (mut a, mut b) = pair();
    // Repeat often enough that the ring buffer is full at every starting position.
    for _round in 0..100 {
        fill_requests(&mut a, B);
        fill_requests(&mut b, A);
        for number in 0..CONTROLS_MAX as u32 {
            assert_eq!(b.control(A, number), Ok(()));
        }
        for number in 0..REQUESTS_MAX as u32 {
            assert_eq!(b.receive(A), Some(Received::Request(number)));
            b.answer(A, number);
        }
        for number in 0..REQUESTS_MAX as u32 {
            assert_eq!(a.receive(B), Some(Received::Request(number)));
            a.answer(B, number);
        }
        while a.receive(B).is_some() {}
        while b.receive(A).is_some() {}
        assert_eq!((a.credits(B), b.credits(A)), (REQUESTS_MAX, REQUESTS_MAX));
    }
}

#[test]
fn controls_are_bounded_by_those_that_were_not_received() {
    let (mut a, mut b) = pair();
    for number in 0..CONTROLS_MAX as u32 {
        assert_eq!(a.control(B, number), Ok(()));
    }
    assert_eq!(a.control(B, 99), Err(99));
    fill_requests(&mut a, B);
    assert_eq!(a.control(B, 99), Err(99));
    assert_eq!(b.receive(A), Some(Received::Control(0)));
    assert_eq!(a.control(B, 99), Ok(()));
    assert_eq!(a.control(B, 99), Err(99));
    assert_eq!(a.facts().controls_sent, CONTROLS_MAX as u64 + 1);
}

#[test]
#[should_panic(expected = "an answer goes to a core that has asked")]
fn an_answer_that_is_not_owed_panics() {
    let (mut a, mut b) = pair();
    a.request(B, 1);
    assert_eq!(b.receive(A), Some(Received::Request(1)));
    b.answer(A, 1);
    b.answer(A, 1);
}

#[test]
#[should_panic(expected = "no queue to itself")]
fn a_message_to_oneself_panics() {
    let (mut a, _b) = pair();
    a.request(A, 1);
}

#[test]
fn publish_names_each_sleeping_peer_once() {
    let mut ports = mesh::<u32, ()>(3);
    assert!(ports[1].begin_sleep() && ports[2].begin_sleep());
    let a = &mut ports[0];
    assert_eq!(published(a), [], "nothing was sent");
    a.request(C, 1);
    a.request(B, 2);
    a.control(C, 3).unwrap();
    assert_eq!(published(a), [C, B]);
    assert_eq!(published(a), [], "nothing was sent since");
    a.request(B, 4);
    assert_eq!(published(a), [], "the wake is on its way");
    assert_eq!(a.facts().wakes_sent, 2);
}

#[test]
fn of_two_senders_one_wakes() {
    let mut ports = mesh::<u32, ()>(3);
    assert!(ports[2].begin_sleep());
    ports[0].request(C, 1);
    ports[1].request(C, 1);
    assert_eq!(published(&mut ports[1]), [C]);
    assert_eq!(published(&mut ports[0]), []);
}

#[test]
fn a_core_that_is_awake_is_not_woken() {
    let (mut a, mut b) = pair();
    a.request(B, 1);
    assert_eq!(published(&mut a), []);
    assert!(b.receive(A).is_some());
    assert!(b.begin_sleep());
    b.end_sleep(false);
    a.request(B, 2);
    assert_eq!(published(&mut a), []);
}

#[test]
fn a_sleep_is_refused_while_messages_wait() {
    let (mut a, mut b) = pair();
    a.request(B, 1);
    assert!(!b.begin_sleep(), "a message is there before it is published");
    assert_eq!(published(&mut a), [], "the refused sleep left no trace");
    assert!(b.has_messages());
    assert!(b.receive(A).is_some());
    assert!(!b.has_messages());
    assert!(b.begin_sleep());
    assert_eq!(b.facts().sleeps, 1);
}

#[test]
#[should_panic(expected = "published before a sleep")]
fn a_sleep_on_unpublished_messages_panics() {
    let (mut a, _b) = pair();
    a.request(B, 1);
    a.begin_sleep();
}

#[test]
fn a_lost_wake_is_a_sleep_that_ended_by_its_bound_with_messages() {
    let check = |sends: bool, timed_out: bool, lost_wakes: u64| {
        let (mut a, mut b) = pair();
        assert!(b.begin_sleep());
        if sends {
            a.request(B, 1);
            assert_eq!(published(&mut a), [B]);
        }
        b.end_sleep(timed_out);
        assert_eq!(b.facts().lost_wakes, lost_wakes, "{sends} {timed_out}");
    };
    check(true, true, 1);
    check(true, false, 0);
    check(false, true, 0);
    check(false, false, 0);
}

#[test]
fn stats_count_messages_and_sleeps() {
    let (mut a, mut b) = pair();
    a.request(B, 1);
    a.request(B, 2);
    a.control(B, 3).unwrap();
    assert_eq!(published(&mut a), []);
    while b.receive(A).is_some() {}
    assert!(a.begin_sleep());
    b.answer(A, 4);
    assert_eq!(published(&mut b), [A]);
    a.end_sleep(false);
    assert!(a.receive(B).is_some());
    let sent = MeshFacts { requests_sent: 2, controls_sent: 1, received: 1, sleeps: 1, ..MeshFacts::default() };
    assert_eq!(a.facts(), sent);
    let answered = MeshFacts { answers_sent: 1, received: 3, wakes_sent: 1, ..MeshFacts::default() };
    assert_eq!(b.facts(), answered);
}

#[test]
fn messages_outlive_the_port_that_sent_them_and_go_with_the_last() {
    let counted = Arc::new(());
    let mut ports = mesh::<_, ()>(2);
    ports[0].request(B, Arc::clone(&counted));
    ports[0].control(B, Arc::clone(&counted)).unwrap();
    ports.remove(0);
    assert!(matches!(ports[0].receive(A), Some(Received::Request(_))));
    assert_eq!(Arc::strong_count(&counted), 2);
    drop(ports);
    assert_eq!(Arc::strong_count(&counted), 1);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Request,
    Answer,
    Control,
    Receive,
    Publish,
    Sleep,
}

const CORES: u16 = 3;

/// The expected behaviour of the mesh: a queue per ordered pair, and counters.
#[derive(Default)]
struct Model {
    queues: [[VecDeque<Received<u32>>; CORES as usize]; CORES as usize],
    unanswered: [[usize; CORES as usize]; CORES as usize],
    owed: [[usize; CORES as usize]; CORES as usize],
    is_asleep: [bool; CORES as usize],
    unpublished: [[bool; CORES as usize]; CORES as usize],
}

impl Model {
    fn step(&mut self, port: &mut Port<u32>, peer: CoreId, step: Step, number: u32) {
        let (own, other) = (usize::from(port.id().0), usize::from(peer.0));
        let queue = &mut self.queues[own][other];
        match step {
            Step::Request => {
                let fits = self.unanswered[own][other] < REQUESTS_MAX;
                assert_eq!(port.credits(peer) > 0, fits);
                if fits {
                    port.request(peer, number);
                    self.unanswered[own][other] += 1;
                    queue.push_back(Received::Request(number));
                    self.unpublished[own][other] = true;
                }
            }
            Step::Answer if self.owed[own][other] == 0 => {}
            Step::Answer => {
                self.owed[own][other] -= 1;
                port.answer(peer, number);
                queue.push_back(Received::Answer(number));
                self.unpublished[own][other] = true;
            }
            Step::Control => {
                let queued = queue.iter().filter(|message| matches!(message, Received::Control(_))).count();
                let fits = queued < CONTROLS_MAX;
                assert_eq!(port.control(peer, number), if fits { Ok(()) } else { Err(number) });
                if fits {
                    queue.push_back(Received::Control(number));
                    self.unpublished[own][other] = true;
                }
            }
            Step::Receive => self.receive(port, peer),
            Step::Publish => self.publish(port),
            Step::Sleep => {
                self.publish(port);
                let sleeps = (0..CORES as usize).all(|from| self.queues[from][own].is_empty());
                assert_eq!(port.begin_sleep(), sleeps);
                self.is_asleep[own] = sleeps;
            }
        }
        assert_eq!(port.credits(peer), REQUESTS_MAX - self.unanswered[own][other]);
        assert_eq!(port.has_messages(), (0..CORES as usize).any(|from| !self.queues[from][own].is_empty()));
    }

    fn receive(&mut self, port: &mut Port<u32>, peer: CoreId) {
        let (own, other) = (usize::from(port.id().0), usize::from(peer.0));
        let expected = self.queues[other][own].pop_front();
        assert_eq!(port.receive(peer), expected);
        match expected {
            Some(Received::Request(_)) => self.owed[own][other] += 1,
            Some(Received::Answer(_)) => self.unanswered[own][other] -= 1,
            Some(Received::Control(_)) | None => {}
        }
    }

    fn publish(&mut self, port: &mut Port<u32>) {
        let unpublished = std::mem::take(&mut self.unpublished[usize::from(port.id().0)]);
        let mut woken = published(port);
        woken.sort();
        let expected = (0..CORES as usize).filter(|&to| unpublished[to] && std::mem::take(&mut self.is_asleep[to]));
        assert!(woken.into_iter().map(|core| usize::from(core.0)).eq(expected));
    }
}

fn steps() -> impl Strategy<Value = Vec<(u16, u16, Step)>> {
    let step = prop_oneof![
        6 => Just(Step::Request),
        4 => Just(Step::Answer),
        4 => Just(Step::Control),
        6 => Just(Step::Receive),
        2 => Just(Step::Publish),
        1 => Just(Step::Sleep),
    ];
    proptest::collection::vec((0..CORES, 1..CORES, step), 0..1000)
}

proptest! {
    #[test]
    fn a_mesh_does_what_its_model_does(steps in steps()) {
        let mut ports = mesh(usize::from(CORES));
        let mut model = Model::default();
        for (number, (own, distance, step)) in steps.into_iter().enumerate() {
            let port = &mut ports[usize::from(own)];
            if std::mem::take(&mut model.is_asleep[usize::from(own)]) {
                port.end_sleep(false);
            }
            model.step(port, CoreId((own + distance) % CORES), step, number as u32);
        }
    }
}
