//! Processes and their threads, which are coroutines. A thread runs, in no time, until it waits.
//!
//! Invariant: a thread that waits for objects checks its condition again after each event on one of them. Any other
//! waiting thread does whenever another thread of its process has run.

use std::cell::{Cell, RefCell};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem::ManuallyDrop;
use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use environment::FOREVER;

use super::events::ObjectId;
use super::host::{Clocks, HostId, now};
use super::libraries::{CLOCKS, LOOP_EXIT};

const STACK_BYTES: usize = 4 << 20;
/// A thread polls while its timeouts are at most this long, and nothing wakes it.
const POLL_MAX: Duration = Duration::from_millis(1);
/// Its timers are then late by this share of the time that it has polled, up to `SLACK_MAX`, which saves many steps.
const SLACK_DIVISOR: u32 = 4;
const SLACK_MAX: Duration = Duration::from_millis(2);

/// Names a process. Each start of a server is another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(usize);

struct Process {
    host: HostId,
    is_alive: bool,
    /// The prefixes of the names of stalled threads, and when each continues.
    stalls: Vec<(&'static str, Duration)>,
}

/// Why a thread has stopped running.
#[derive(Clone, Copy, Default)]
struct Pause {
    until: Duration,
    has_condition: bool,
    /// The condition depends only on the thread's `awaited` objects.
    awaits_events: bool,
    /// It has done more than check its condition.
    has_run: bool,
}

struct Thread {
    process: ProcessId,
    name: String,
    /// `None` while it runs. It is never unwound: a killed process runs no destructors.
    body: Option<ManuallyDrop<Coroutine<bool, Pause, ()>>>,
    pause: Pause,
    awaited: Vec<ObjectId>,
    /// Its condition may have changed since it last checked.
    is_woken: bool,
    stalled_until: Duration,
    polls_since: Option<Duration>,
    /// When it runs next. Every step compares this for all threads, which is much faster with one number.
    due_ns: u64,
}

impl Thread {
    fn schedule(&mut self) {
        let slack = |since| ((self.pause.until - since) / SLACK_DIVISOR).min(SLACK_MAX);
        let timer = || self.pause.until + self.polls_since.map(slack).unwrap_or_default();
        let due = if self.is_woken { self.stalled_until } else { timer().max(self.stalled_until) };
        self.due_ns = due.as_nanos() as u64;
    }

    /// Records a pause after a run, which only a timer has begun unless the thread `was_woken`.
    fn note_pause(&mut self, until: Duration, was_woken: bool) {
        let is_polling = !was_woken && now() < until && until <= now() + POLL_MAX;
        self.polls_since = is_polling.then(|| self.polls_since.unwrap_or(now()));
    }

    fn wake(&mut self) {
        self.is_woken = true;
        self.schedule();
    }
}

thread_local! {
    static PROCESSES: RefCell<Vec<Process>> = const { RefCell::new(Vec::new()) };
    static THREADS: RefCell<Vec<Thread>> = const { RefCell::new(Vec::new()) };
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    static CURRENT: Cell<ProcessId> = const { Cell::new(ProcessId(0)) };
    static LAST_CLOCKS: Cell<Option<(ProcessId, Duration, Clocks)>> = const { Cell::new(None) };
    static YIELDER: Cell<*const Yielder<bool, Pause>> = const { Cell::new(ptr::null()) };
    /// The objects that the running thread is about to wait for.
    static AWAITED: RefCell<Vec<ObjectId>> = const { RefCell::new(Vec::new()) };
    static DIGEST: RefCell<DefaultHasher> = RefCell::default();
}

impl ProcessId {
    /// The process of the running thread.
    pub fn current() -> ProcessId {
        CURRENT.get()
    }

    pub(crate) fn start(host: HostId, main: impl FnOnce() + 'static) -> ProcessId {
        let process = ProcessId(PROCESSES.with_borrow(Vec::len));
        PROCESSES.with_borrow_mut(|all| all.push(Process { host, is_alive: true, stalls: Vec::new() }));
        process.spawn("main", Box::new(main));
        process
    }

    /// Where it runs.
    pub fn host(self) -> HostId {
        self.with(|process| process.host)
    }

    /// False once it has exited or was killed.
    pub fn is_alive(self) -> bool {
        self.with(|process| process.is_alive)
    }

    /// Keeps the threads whose names start with `prefix` from running for a time. Replaces an earlier such stall.
    pub fn stall(self, prefix: &'static str, time: Duration) {
        if !self.is_alive() {
            return;
        }
        self.with(|process| {
            process.stalls.retain(|(other, _)| *other != prefix);
            process.stalls.push((prefix, now() + time));
        });
        self.each_thread(|thread| {
            thread.stalled_until = self.stalled_until(&thread.name);
            thread.schedule();
        });
    }

    /// Stalls all threads, and stops the host's `CLOCK_MONOTONIC` meanwhile.
    pub fn suspend_host(self, time: Duration) {
        self.stall("", time);
        self.host().with(|host| host.suspend(time));
    }

    pub(super) fn end(self) {
        self.stall("", FOREVER);
        self.with(|process| process.is_alive = false);
    }

    /// Makes its threads check their conditions.
    fn wake(self) {
        self.each_thread(|thread| {
            if thread.pause.has_condition && !thread.pause.awaits_events {
                thread.wake();
            }
        });
    }

    pub(super) fn spawn(self, name: &str, run: Box<dyn FnOnce()>) {
        let stack = STACKS.with_borrow_mut(Vec::pop).map_or_else(|| DefaultStack::new(STACK_BYTES), Ok);
        let body = Coroutine::with_stack(stack.expect("there is memory for a stack"), |yielder, _| {
            YIELDER.set(yielder);
            run();
        });
        let (body, stalled_until, name) = (Some(ManuallyDrop::new(body)), self.stalled_until(name), name.to_owned());
        let (pause, awaited, is_woken, polls_since, due_ns) = Default::default();
        let mut thread =
            Thread { process: self, name, body, pause, awaited, is_woken, stalled_until, polls_since, due_ns };
        thread.schedule();
        THREADS.with_borrow_mut(|all| all.push(thread));
    }

    /// Most threads only check their conditions, which changes neither the time nor a host.
    fn clocks(self) -> Clocks {
        let known = LAST_CLOCKS.get().filter(|(process, at, _)| (*process, *at) == (self, now()));
        known.map(|(.., clocks)| clocks).unwrap_or_else(|| {
            let clocks = self.host().with(|host| host.clocks());
            LAST_CLOCKS.set(Some((self, now(), clocks)));
            clocks
        })
    }

    fn stalled_until(self, name: &str) -> Duration {
        let of_thread = |(prefix, until): &(&str, Duration)| name.starts_with(prefix).then_some(*until);
        self.with(|process| process.stalls.iter().filter_map(of_thread).max()).unwrap_or_default()
    }

    fn with<T>(self, use_process: impl FnOnce(&mut Process) -> T) -> T {
        PROCESSES.with_borrow_mut(|all| use_process(&mut all[self.0]))
    }

    fn each_thread(self, change: impl FnMut(&mut Thread)) {
        THREADS.with_borrow_mut(|all| all.iter_mut().filter(|thread| thread.process == self).for_each(change));
    }
}

/// Starts a client on the caller's host. Its end makes the caller check its condition.
pub fn spawn(run: impl FnOnce() + 'static) {
    let parent = ProcessId::current();
    ProcessId::start(parent.host(), move || {
        run();
        parent.wake();
    });
}

/// Waits until the threads and clients that the caller has started have dropped their copies of `shared`.
pub fn await_sole_owner<T>(shared: &Rc<T>) {
    wait(&[], FOREVER, &mut || Rc::strong_count(shared) == 1);
}

/// Lets simulated time pass.
pub fn sleep(time: Duration) {
    suspend(Pause { until: now() + time, has_run: true, ..Pause::default() });
}

/// Waits for a condition. If there are `objects`, only their events can change it. A wait with a timeout always
/// lets other threads run first, so that no loop stops the time.
pub(super) fn wait(objects: &[ObjectId], timeout: Duration, is_ready: &mut dyn FnMut() -> bool) {
    if !is_ready() {
        wait_for_change(objects, timeout, is_ready);
    } else if timeout != FOREVER {
        sleep(Duration::ZERO);
    }
}

/// Like `wait`, for a condition that has just been false.
pub(super) fn wait_for_change(objects: &[ObjectId], timeout: Duration, is_ready: &mut dyn FnMut() -> bool) {
    suspend_until(objects, !objects.is_empty(), timeout, is_ready);
}

/// Like `wait`, for a condition that both the events of `object` and the other threads of the process can change.
pub(super) fn wait_for_either(object: ObjectId, timeout: Duration, is_ready: &mut dyn FnMut() -> bool) {
    if is_ready() { sleep(Duration::ZERO) } else { suspend_until(&[object], false, timeout, is_ready) }
}

fn suspend_until(objects: &[ObjectId], awaits_events: bool, timeout: Duration, is_ready: &mut dyn FnMut() -> bool) {
    let mut pause = Pause { until: now() + timeout, has_condition: true, awaits_events, has_run: true };
    AWAITED.with_borrow_mut(|all| all.extend(objects));
    loop {
        objects.iter().for_each(|object| object.note_awaited());
        if suspend(pause) && is_ready() || now() >= pause.until {
            return;
        }
        pause.has_run = false;
    }
}

pub(super) fn run_both(side: Box<dyn FnOnce() + '_>, main: Box<dyn FnOnce() + '_>) {
    // SAFETY: only the lifetime changes. This returns after `side` has; a killed thread's stack is never freed, and a
    // panic ends the program.
    let side: Box<dyn FnOnce()> = unsafe { std::mem::transmute(side) };
    let running = Rc::new(());
    let watched = Rc::clone(&running);
    ProcessId::current().spawn("side", Box::new(move || _ = (side(), running)));
    main();
    await_sole_owner(&watched);
}

/// Returns true if the thread was woken, and false if only its time has come.
fn suspend(pause: Pause) -> bool {
    assert!(LOOP_EXIT.with_borrow(Option::is_none), "a task blocks the control loop; make it a job");
    let yielder = YIELDER.get();
    // SAFETY: the pointer is null outside of `resume`. Within, it is that of the running coroutine, on whose stack the
    // yielder lives.
    let is_woken = unsafe { yielder.as_ref() }.expect("only a simulated thread can wait").suspend(pause);
    YIELDER.set(yielder);
    is_woken
}

/// Makes the threads that wait for an object check their conditions.
pub(super) fn wake_for(object: ObjectId) {
    THREADS.with_borrow_mut(|all| {
        let waiting = all.iter_mut().filter(|thread| thread.awaited.contains(&object) && thread.body.is_some());
        waiting.for_each(Thread::wake);
    });
}

/// Lists the threads that can run now, and returns when the next one can.
pub(super) fn find_due(due: &mut Vec<usize>) -> Duration {
    let (now_ns, mut next_ns) = (now().as_nanos() as u64, u64::MAX);
    THREADS.with_borrow(|all| {
        for (index, thread) in all.iter().enumerate() {
            next_ns = next_ns.min(thread.due_ns);
            if thread.due_ns <= now_ns {
                due.push(index);
            }
        }
    });
    Duration::from_nanos(next_ns)
}

/// Runs a thread until it waits. Returns false if it has only checked its condition.
pub(super) fn resume(index: usize) -> bool {
    let take = |thread: &mut Thread| (thread.process, thread.body.take(), std::mem::take(&mut thread.is_woken));
    let (process, body, is_woken) = THREADS.with_borrow_mut(|all| take(&mut all[index]));
    let mut body = body.expect("one thread runs at a time");
    CURRENT.set(process);
    CLOCKS.set(Some(process.clocks()));
    let outcome = body.resume(is_woken);
    CLOCKS.set(None);
    YIELDER.set(ptr::null());
    let has_run = THREADS.with_borrow_mut(|all| {
        let CoroutineResult::Yield(pause) = outcome else {
            STACKS.with_borrow_mut(|stacks| stacks.push(ManuallyDrop::into_inner(body).into_stack()));
            all.retain(|thread| thread.body.is_some() && thread.process.is_alive());
            return true;
        };
        let thread = &mut all[index];
        (thread.body, thread.pause) = (Some(body), pause);
        if pause.has_run {
            thread.note_pause(pause.until, is_woken);
            thread.awaited.clear();
            AWAITED.with_borrow_mut(|awaited| thread.awaited.append(awaited));
        }
        thread.schedule();
        pause.has_run
    });
    if has_run {
        add_to_digest((now(), index));
        process.wake();
    }
    has_run
}

pub fn add_to_digest(event: impl Hash) {
    DIGEST.with_borrow_mut(|digest| event.hash(digest));
}

/// A hash of when each thread has run, and of the logs.
pub fn digest() -> u64 {
    DIGEST.with_borrow(Hasher::finish)
}
