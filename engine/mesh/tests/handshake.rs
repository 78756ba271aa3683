//! Checks the sleep and wake handshake with loom, in every interleaving and with every stale read that the memory model
//! allows.
//!
//! The crate's own handshake source is compiled against loom's atomics, and each queue is modelled as just a tail
//! index. The tests fail without the fence in `Sleeper::begin_sleep`, without the one in `wake_sleepers`, and with a
//! store in place of the compare-exchange. Those of claims also fail if a sender does not mark a claim, if a release
//! ignores the mark or the waiting owner, and if an owner takes a claimed part.

#[path = "../src/handshake.rs"]
mod handshake;

mod atomics {
    use loom::cell::UnsafeCell;
    pub(crate) use loom::sync::atomic::{AtomicU32, Ordering, fence};

    /// A mutex that orders nothing, so loom reports any use of it that the handshake alone does not order.
    pub(crate) struct Mutex<T>(std::sync::Mutex<T>, UnsafeCell<()>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(value.into(), UnsafeCell::new(()))
        }

        pub(crate) fn try_lock(&self) -> Option<std::sync::MutexGuard<'_, T>> {
            self.1.with_mut(|_| ());
            self.0.try_lock().ok()
        }
    }
}

use std::rc::Rc;

use handshake::{Sleeper, wake_sleepers};
use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;

/// The part of a core: how far each of its queues has been drained.
type Heads<const SENDERS: usize> = [usize; SENDERS];

/// A core that may sleep, with a queue from each of its senders.
struct Receiver<const SENDERS: usize> {
    sleeper: Sleeper<Heads<SENDERS>>,
    tails: [AtomicUsize; SENDERS],
    wakes: AtomicUsize,
}

impl<const SENDERS: usize> Receiver<SENDERS> {
    fn new() -> Receiver<SENDERS> {
        let tails = std::array::from_fn(|_| AtomicUsize::new(0));
        Receiver { sleeper: Sleeper::new(), tails, wakes: AtomicUsize::new(0) }
    }

    /// One tick of a sender.
    fn send(&self, sender: usize, tail: usize) {
        self.tails[sender].store(tail, Ordering::Release);
        wake_sleepers([((), &self.sleeper)].into_iter(), |()| {
            self.wakes.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// One tick of a sender that stands in if it can. With `hands_back`, it finds work for the owner.
    fn send_or_stand_in(&self, sender: usize, hands_back: bool) {
        self.tails[sender].store(1, Ordering::Release);
        let Some(mut heads) = self.sleeper.claim() else { return self.send(sender, 1) };
        if hands_back {
            self.wakes.fetch_add(self.sleeper.hand_back(heads).into(), Ordering::Relaxed);
            return;
        }
        loop {
            heads = std::array::from_fn(|sender| self.tails[sender].load(Ordering::Acquire));
            let Some(marked) = self.sleeper.release(heads) else { return };
            assert_eq!(marked, heads);
        }
    }

    fn sees_more_than(&self, head: usize) -> bool {
        self.tails.iter().any(|tail| tail.load(Ordering::Acquire) > head)
    }
}

/// Every sender sends once while the receiver falls asleep.
fn check_one_sleep<const SENDERS: usize>() {
    loom::model(|| {
        let receiver = Rc::new(Receiver::<SENDERS>::new());
        let send = |sender| {
            let receiver = Rc::clone(&receiver);
            thread::spawn(move || receiver.send(sender, 1))
        };
        let senders: Vec<_> = (0..SENDERS).map(send).collect();
        let sleeps = receiver.sleeper.begin_sleep(|| receiver.sees_more_than(0));
        senders.into_iter().for_each(|sender| sender.join().expect("senders do not fail"));
        let wakes = receiver.wakes.load(Ordering::Relaxed);
        if sleeps {
            assert_eq!(wakes, 1, "a sleep that missed a message is ended by one sender");
        } else {
            assert!(wakes <= 1, "a sleep that did not begin is ended by one sender at most");
        }
    });
}

#[test]
fn a_message_is_seen_or_its_sender_wakes_the_receiver() {
    check_one_sleep::<1>();
}

#[test]
fn of_two_senders_exactly_one_wakes_the_receiver() {
    check_one_sleep::<2>();
}

#[test]
fn a_sleep_that_something_else_ended_leaves_the_next_one_safe() {
    loom::model(|| {
        let receiver = Rc::new(Receiver::<1>::new());
        let sender = {
            let receiver = Rc::clone(&receiver);
            thread::spawn(move || {
                receiver.send(0, 1);
                receiver.send(0, 2);
            })
        };
        receiver.sleeper.begin_sleep(|| receiver.sees_more_than(0));
        receiver.sleeper.end_sleep();
        let head = receiver.tails[0].load(Ordering::Acquire);
        let sleeps = receiver.sleeper.begin_sleep(|| receiver.sees_more_than(head));
        sender.join().expect("senders do not fail");
        if sleeps && head < 2 {
            let wakes = receiver.wakes.load(Ordering::Relaxed);
            assert!((1..=2).contains(&wakes), "the message that the second sleep missed is announced");
        }
    });
}

/// Starts two senders, the first of which may hand the part back.
fn start_senders(receiver: &Rc<Receiver<2>>, hands_back: bool) -> [thread::JoinHandle<()>; 2] {
    [0, 1].map(|sender| {
        let receiver = Rc::clone(receiver);
        thread::spawn(move || receiver.send_or_stand_in(sender, hands_back && sender == 0))
    })
}

#[test]
fn a_message_is_run_by_a_stand_in_or_wakes_the_owner() {
    for hands_back in [false, true] {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(move || {
            let receiver = Rc::new(Receiver::<2>::new());
            let senders = start_senders(&receiver, hands_back);
            let sleeps = receiver.sleeper.begin_sleep(|| receiver.sees_more_than(0));
            if sleeps {
                receiver.sleeper.offer([0; 2]);
            }
            senders.into_iter().for_each(|sender| sender.join().expect("senders do not fail"));
            let wakes = receiver.wakes.load(Ordering::Relaxed);
            assert!(wakes <= 1, "one sender at most ends a sleep");
            if sleeps {
                assert!(receiver.sleeper.is_offered() == (wakes == 0), "an owner that was woken must not sleep on");
                let heads = receiver.sleeper.take_back().expect("every claim has ended");
                assert!(heads == [1; 2] || wakes == 1, "a message was neither run nor announced");
            }
        });
    }
}

#[test]
fn an_owner_that_wakes_waits_for_one_claim_at_most() {
    for hands_back in [false, true] {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(move || {
            let receiver = Rc::new(Receiver::<2>::new());
            assert!(receiver.sleeper.begin_sleep(|| false));
            receiver.sleeper.offer([0; 2]);
            let senders = start_senders(&receiver, hands_back);
            let taken = receiver.sleeper.take_back().or_else(|| receiver.sleeper.take_back());
            senders.into_iter().for_each(|sender| sender.join().expect("senders do not fail"));
            assert!(!receiver.sleeper.is_claimable(), "no further sender may claim a core that has woken");
            assert!(taken.is_some() != receiver.sleeper.take_back().is_some(), "the owner gets its part, once");
        });
    }
}
