//! The calls that a node's environment makes.

use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use client::SimulatedNetwork;
use environment::{FOREVER, Simulation};
use object_store::ObjectStore;
use rustix::event::PollFd;
use socket2::SockRef;
use tokio::runtime::Runtime;

use super::bucket::Bucket;
use super::events::{IN, Kind, ObjectId};
use super::host::{Clocks, Host, now};
use super::libraries::{CLOCKS, LOOP_EXIT, LOOP_SLEEP};
use super::threads::{self, ProcessId, sleep};
use super::{network, sockets};

/// The kernel of whichever process is running.
#[derive(Debug)]
pub struct Kernel;

/// Ends a process without running any more of its code.
pub fn kill(process: ProcessId) {
    process.end();
    network::reset_connections(process);
}

fn clocks() -> Clocks {
    CLOCKS.get().expect("a simulated thread is running")
}

fn with_host<T>(use_host: impl FnOnce(&mut Host) -> T) -> T {
    ProcessId::current().host().with(use_host)
}

fn wait_for_disk(time: fn(&mut Host) -> Duration) {
    sleep(with_host(time));
    while let Some(left) = with_host(|host| host.hung_until).checked_sub(now()) {
        sleep(left);
    }
}

/// Repeats a call that does not block, for as long as the socket's own call would.
fn transfer(
    socket: &UnixStream,
    timeout: fn(&UnixStream) -> io::Result<Option<Duration>>,
    mut call: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    let would_block =
        |result: &io::Result<usize>| result.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock);
    let mut result = call();
    if would_block(&result) && !SockRef::from(socket).nonblocking()? {
        threads::wait_for_change(
            &[ObjectId::awaited(socket.as_fd())],
            timeout(socket)?.unwrap_or(FOREVER),
            &mut || {
                result = call();
                !would_block(&result)
            },
        );
    }
    result
}

impl SimulatedNetwork for Kernel {
    fn receive(&self, socket: &UnixStream, out: &mut [u8]) -> io::Result<usize> {
        transfer(socket, UnixStream::read_timeout, || (&*socket).read(out))
    }

    fn send(&self, socket: &UnixStream, bytes: &[u8]) -> io::Result<usize> {
        transfer(socket, UnixStream::write_timeout, || (&*socket).write(bytes))
    }

    fn addresses(&self, socket: BorrowedFd<'_>) -> io::Result<(SocketAddr, SocketAddr)> {
        let addresses = match ObjectId::of(socket.as_raw_fd()).map(ObjectId::kind) {
            Some(Kind::Stream(id)) => network::addresses(id),
            _ => None,
        };
        addresses.ok_or_else(|| io::ErrorKind::Unsupported.into())
    }
}

impl Simulation for Kernel {
    fn stopwatch(&self) -> fn() -> u64 {
        || clocks().boot.as_nanos() as u64
    }

    fn wall_time(&self) -> Duration {
        clocks().wall
    }

    fn sleeper(&self) -> fn(Duration) {
        sleep
    }

    fn wait(&self, timeout: Duration, is_ready: &mut dyn FnMut() -> bool) {
        threads::wait(&[], timeout, is_ready);
    }

    fn poll(&self, descriptors: &mut [PollFd<'_>], timeout: Duration) -> bool {
        let objects = Vec::from_iter(descriptors.iter().map(|descriptor| ObjectId::awaited(descriptor.as_fd())));
        threads::wait(&objects, timeout, &mut || sockets::poll_now(descriptors));
        sockets::poll_now(descriptors)
    }

    fn wait_for_epoll(&self, epoll: BorrowedFd<'_>, timeout: Duration) {
        let epoll = ObjectId::awaited(epoll);
        threads::wait(&[epoll], timeout, &mut || epoll.readiness(IN) != 0);
    }

    fn spawn(&self, name: &str, run: Box<dyn FnOnce() + Send>) {
        ProcessId::current().spawn(name, run);
    }

    fn run_both(&self, side: Box<dyn FnOnce() + Send + '_>, main: Box<dyn FnOnce() + '_>) {
        threads::run_both(side, main);
    }

    fn run_loop(&self, runtime: &Runtime, mut work: Pin<&mut dyn Future<Output = ()>>) {
        let (metrics, inner) = (runtime.metrics(), runtime.block_on(poll_fn(|it| Poll::Ready(it.waker().clone()))));
        let noted = Arc::new(NotingWaker { is_woken: AtomicBool::new(false), inner });
        let waker = Waker::from(Arc::clone(&noted));
        loop {
            let sleep = runtime.block_on(poll_fn(|context| {
                LOOP_EXIT.set(Some(context.waker().clone()));
                if let Some(sleep) = LOOP_SLEEP.take() {
                    return Poll::Ready(Some(sleep));
                }
                noted.is_woken.store(false, Relaxed);
                work.as_mut().poll(&mut Context::from_waker(&waker)).map(|()| None)
            }));
            LOOP_EXIT.set(None);
            let Some((epoll, timeout)) = sleep else { return };
            // Tokio writes to its eventfd only while it is parked, and this loop sleeps outside of it.
            threads::wait_for_either(epoll, timeout, &mut || {
                epoll.readiness(IN) != 0 || noted.is_woken.load(Relaxed) || metrics.global_queue_depth() > 0
            });
        }
    }

    fn fail(&self) -> ! {
        kill(ProcessId::current());
        sleep(FOREVER);
        unreachable!("a killed process does not continue")
    }

    fn listen(&self, address: SocketAddr) -> io::Result<OwnedFd> {
        Ok(sockets::open(network::listen(address)?, 0))
    }

    fn connect(&self, address: SocketAddr) -> Option<io::Result<OwnedFd>> {
        Some(network::connect(address)?.map(|socket| sockets::open(socket, 0)).map_err(io::Error::from))
    }

    fn bucket(&self) -> Arc<dyn ObjectStore> {
        Arc::new(Bucket)
    }

    fn await_disk(&self, is_write: bool) -> io::Result<()> {
        wait_for_disk(if is_write { |host| host.sync_time } else { |host| host.read_time });
        if is_write && with_host(|host| host.is_full) { Err(rustix::io::Errno::NOSPC.into()) } else { Ok(()) }
    }

    fn write_file(&self, file: &File, bytes: &[u8]) -> io::Result<usize> {
        wait_for_disk(|_| Duration::ZERO);
        with_host(|host| host.write(file, bytes))
    }

    fn sync_file(&self, file: &File) -> io::Result<()> {
        wait_for_disk(|host| host.sync_time);
        with_host(|host| host.sync(file))
    }
}

/// The waker of an event loop's main future. It records each wake-up.
struct NotingWaker {
    is_woken: AtomicBool,
    inner: Waker,
}

impl Wake for NotingWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Relaxed);
        self.inner.wake_by_ref();
    }
}
