//! How threads and tasks wait for each other.
//!
//! A node has one notification for all state that changes rarely: its role, its view, the end of a load or a snapshot.
//! Whoever changes such state calls `notify`, and every waiter checks its own condition again.
//!
//! Invariant: a waiter registers before it checks its condition, so it misses no notification.

use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use crate::handle::Environment;

/// A timeout that never passes.
pub const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

impl Wake for Environment {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}

impl Environment {
    /// Makes all callers of `wait_until` and `until` check their conditions.
    pub fn notify(self) {
        *self.change_count() += 1;
        self.changes.threads.notify_all();
        self.changes.tasks.notify_waiters();
        self.watchers().retain(|watcher| watcher.upgrade().inspect(|waker| waker.wake_by_ref()).is_some());
    }

    /// Makes `notify` wake `waker` too, until the result is dropped.
    #[must_use]
    pub fn watch(self, waker: Waker) -> Arc<Waker> {
        let watcher = Arc::new(waker);
        self.watchers().push(Arc::downgrade(&watcher));
        watcher
    }

    fn watchers(self) -> MutexGuard<'static, Vec<Weak<Waker>>> {
        self.changes.watchers.lock().expect("the lock is not poisoned")
    }

    /// The number of calls of `notify` so far.
    pub fn notification_count(self) -> u64 {
        *self.change_count()
    }

    /// A waker that calls `notify`.
    pub fn waker(self) -> Waker {
        Arc::new(self).into()
    }

    /// Blocks until a condition holds. Returns false after `timeout`.
    pub fn wait_until(self, timeout: Duration, mut holds: impl FnMut() -> bool) -> bool {
        let deadline = self.now() + timeout;
        loop {
            let seen = *self.change_count();
            if holds() {
                return true;
            }
            match (deadline.saturating_sub(self.now()), self.simulation) {
                (Duration::ZERO, _) => return false,
                (left, None) => {
                    drop(self.changes.threads.wait_timeout_while(self.change_count(), left, |it| *it == seen))
                }
                (left, Some(simulation)) => simulation.wait(left, &mut || *self.change_count() != seen),
            }
        }
    }

    /// Completes when a condition holds.
    pub async fn until(self, mut holds: impl FnMut() -> bool) {
        self.until_some(|| holds().then_some(())).await;
    }

    /// Completes when `take` has a value.
    pub async fn until_some<T>(self, mut take: impl FnMut() -> Option<T>) -> T {
        loop {
            let notified = self.changes.tasks.notified();
            if let Some(value) = take() {
                return value;
            }
            notified.await;
        }
    }

    /// Blocks until a message arrives.
    pub fn receive<T>(self, receiver: &Receiver<T>, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let Some(simulation) = self.simulation else { return receiver.recv_timeout(timeout) };
        let mut received = Err(RecvTimeoutError::Timeout);
        simulation.wait(timeout, &mut || match receiver.try_recv() {
            Err(TryRecvError::Empty) => false,
            outcome => {
                received = outcome.map_err(|_| RecvTimeoutError::Disconnected);
                true
            }
        });
        received
    }

    /// Blocks until a task's message arrives; `None` if the sender is gone.
    pub fn receive_from_task<T>(self, receiver: &mut tokio::sync::mpsc::Receiver<T>) -> Option<T> {
        if let Some(simulation) = self.simulation {
            simulation.wait(FOREVER, &mut || !receiver.is_empty() || receiver.is_closed());
        }
        receiver.blocking_recv()
    }

    /// Blocks until a bounded channel takes a message. The message is dropped if the receiver is gone.
    pub fn send<T>(self, sender: &SyncSender<T>, message: T) {
        let Some(simulation) = self.simulation else { return drop(sender.send(message)) };
        let mut unsent = Some(message);
        simulation.wait(FOREVER, &mut || {
            if let Some(Err(TrySendError::Full(message))) = unsent.take().map(|message| sender.try_send(message)) {
                unsent = Some(message);
            }
            unsent.is_none()
        });
    }

    /// Takes a lock whose holder may block.
    pub fn lock<T>(self, mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        if let Some(simulation) = self.simulation {
            simulation.wait(FOREVER, &mut || mutex.try_lock().is_ok());
        }
        mutex.lock().expect("the lock is not poisoned")
    }

    fn change_count(self) -> MutexGuard<'static, u64> {
        self.changes.count.lock().expect("the lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn a_thread_and_a_task_that_take_turns_miss_no_notification() {
        const TURNS: u32 = 2000;
        const PATIENCE: Duration = Duration::from_secs(30);
        let (environment, turn) = (Environment::default(), AtomicU32::new(0));
        let is_turn = |number| turn.load(Ordering::Acquire) == number;
        let pass = || {
            turn.fetch_add(1, Ordering::AcqRel);
            environment.notify();
        };
        let thread =
            || (0..TURNS).all(|it| environment.wait_until(PATIENCE * 2, || is_turn(it * 2)).then(pass).is_some());
        let task = async {
            for number in 0..TURNS {
                let waiting = environment.until(|| is_turn(number * 2 + 1));
                tokio::time::timeout(PATIENCE, waiting).await.unwrap();
                pass();
            }
        };
        assert!(environment.run_both(thread, || environment.run_loop(crate::event_loop().unwrap(), task)).unwrap().0);
        assert!(!environment.wait_until(Duration::from_millis(1), || false));
    }
}
