//! Replaces the C library's functions for descriptors, so that the cores and Tokio use the objects in memory unchanged.
//! For any other descriptor, and outside of a simulated thread, each function makes its system call.
//!
//! Absent on purpose: blocking. A call that would block fails with EAGAIN, and its thread waits in the simulator.
//!
//! Each function has the signature and the contract of the one that it replaces. The variadic ones name all arguments,
//! which Linux passes in the same registers.

use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
use std::time::Duration;
use std::{ptr, slice};

use environment::FOREVER;
use libc::{c_int, c_long, c_void, epoll_event, iovec, msghdr, pollfd, sockaddr, socklen_t};
use rustix::event::PollFd;
use rustix::io::Errno;

use super::events::{Kind, ObjectId};
use super::libraries::{CLOCKS, LOOP_EXIT, LOOP_SLEEP};
use super::network;

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

/// Makes a system call with the arguments of the replaced function, whose caller vouches for them.
macro_rules! forward {
    ($number:expr $(, $argument:expr)*) => {
        // SAFETY: the caller's arguments go to the kernel unchanged.
        unsafe { real_syscall()($number $(, $argument as c_long)*) as _ }
    };
}

fn real_syscall() -> Syscall {
    static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    if ADDRESS.load(Relaxed).is_null() {
        // SAFETY: the name ends with a null byte.
        ADDRESS.store(unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) }, Relaxed);
    }
    // SAFETY: the C library has this function, with this signature.
    unsafe { std::mem::transmute::<*mut c_void, Syscall>(ADDRESS.load(Relaxed)) }
}

fn is_simulated() -> bool {
    CLOCKS.get().is_some()
}

fn object(descriptor: c_int) -> Option<ObjectId> {
    is_simulated().then(|| ObjectId::of(descriptor))?
}

/// The return value of a function, which sets `errno` if it fails.
fn status(result: Result<usize, Errno>) -> isize {
    result.map_or_else(
        |error| {
            // SAFETY: each thread has an `errno` of its own.
            unsafe { *libc::__errno_location() = error.raw_os_error() };
            -1
        },
        |count| count as isize,
    )
}

/// Gives a socket its descriptor, which is that of a real Unix socket whose peer is closed.
pub(super) fn open(socket: ObjectId, flags: c_int) -> OwnedFd {
    let mut pair: [c_int; 2] = [-1; 2];
    let result: c_int = forward!(libc::SYS_socketpair, libc::AF_UNIX, libc::SOCK_STREAM | flags, 0, &raw mut pair);
    assert_eq!(result, 0, "descriptors are free");
    socket.attach(pair[0]);
    // SAFETY: the kernel has just opened both.
    let [own, _] = pair.map(|descriptor| unsafe { OwnedFd::from_raw_fd(descriptor) });
    own
}

/// Sets the events of each descriptor, without waiting. Returns true if any has one.
pub(super) fn poll_now(descriptors: &mut [PollFd<'_>]) -> bool {
    // SAFETY: a `PollFd` has the layout of a `pollfd`, because rustix passes it to the kernel.
    unsafe { poll(descriptors.as_mut_ptr().cast(), descriptors.len() as _, 0) > 0 }
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    // SAFETY: without an address, these system calls have the contracts of the functions.
    unsafe {
        match number {
            libc::SYS_recvfrom if e == 0 => return recv(a as _, b as _, c, d as _) as _,
            libc::SYS_sendto if e == 0 => return send(a as _, b as _, c, d as _) as _,
            _ => {}
        }
    }
    forward!(number, a, b, c, d, e, f)
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn close(descriptor: c_int) -> c_int {
    if let Some(object) = object(descriptor).filter(|object| object.detach(descriptor)) {
        network::close(object.kind());
    }
    forward!(libc::SYS_close, descriptor)
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(descriptor: c_int, command: c_int, argument: usize) -> c_int {
    let result = forward!(libc::SYS_fcntl, descriptor, command, argument);
    if let Some(object) = object(descriptor).filter(|_| command == libc::F_DUPFD_CLOEXEC && result >= 0) {
        object.attach(result);
    }
    result
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn socketpair(domain: c_int, kind: c_int, protocol: c_int, out: *mut [c_int; 2]) -> c_int {
    if !is_simulated() {
        return forward!(libc::SYS_socketpair, domain, kind, protocol, out);
    }
    // SAFETY: the caller provides room for two descriptors.
    unsafe { out.write(network::pair().map(|socket| open(socket, kind).into_raw_fd())) };
    0
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(listener: c_int, peer: *mut sockaddr, peer_bytes: *mut socklen_t, flags: c_int) -> c_int {
    let Some(Kind::Listener(address)) = object(listener).map(ObjectId::kind) else {
        return forward!(libc::SYS_accept4, listener, peer, peer_bytes, flags);
    };
    if !peer.is_null() {
        // SAFETY: the caller provides room for an address. That of an unnamed Unix socket has only its family.
        unsafe { ((*peer).sa_family, *peer_bytes) = (libc::AF_UNIX as _, size_of::<libc::sa_family_t>() as _) };
    }
    status(network::accept(address).map(|socket| open(socket, flags).into_raw_fd() as usize)) as c_int
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn shutdown(socket: c_int, how: c_int) -> c_int {
    let Some(Kind::Stream(id)) = object(socket).map(ObjectId::kind) else {
        return forward!(libc::SYS_shutdown, socket, how);
    };
    network::shut_down(id, how);
    0
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn read(descriptor: c_int, out: *mut c_void, len: usize) -> isize {
    let Some(object) = object(descriptor) else { return forward!(libc::SYS_read, descriptor, out, len) };
    match object.kind() {
        Kind::Counter(0) => status(Err(Errno::AGAIN)),
        Kind::Counter(count) => {
            // SAFETY: the caller provides room for the value of an eventfd.
            unsafe { out.cast::<u64>().write_unaligned(count) };
            object.set_count(0);
            status(Ok(size_of::<u64>()))
        }
        // SAFETY: it has the same contract.
        _ => unsafe { recv(descriptor, out.cast(), len, 0) },
    }
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn recv(socket: c_int, out: *mut u8, len: usize, flags: c_int) -> isize {
    let Some(Kind::Stream(id)) = object(socket).map(ObjectId::kind) else {
        return forward!(libc::SYS_recvfrom, socket, out, len, flags, 0, 0);
    };
    // SAFETY: the caller provides room for `len` bytes, which are only written.
    status(network::receive(id, unsafe { slice::from_raw_parts_mut(out, len) }, flags & libc::MSG_PEEK != 0))
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, bytes: *const c_void, len: usize) -> isize {
    let Some(object) = object(descriptor) else { return forward!(libc::SYS_write, descriptor, bytes, len) };
    let Kind::Counter(count) = object.kind() else {
        // SAFETY: it has the same contract.
        return unsafe { send(descriptor, bytes.cast(), len, 0) };
    };
    // SAFETY: the caller provides the value to add.
    object.set_count(count + unsafe { bytes.cast::<u64>().read_unaligned() });
    status(Ok(size_of::<u64>()))
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn send(socket: c_int, bytes: *const u8, len: usize, flags: c_int) -> isize {
    if object(socket).is_none() {
        return forward!(libc::SYS_sendto, socket, bytes, len, flags, 0, 0);
    }
    // SAFETY: the one part is the caller's buffer.
    unsafe { writev(socket, &iovec { iov_base: bytes.cast_mut().cast(), iov_len: len }, 1) }
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(socket: c_int, message: *const msghdr, flags: c_int) -> isize {
    if object(socket).is_none() {
        return forward!(libc::SYS_sendmsg, socket, message, flags);
    }
    // SAFETY: the caller provides a header with its parts.
    unsafe { writev(socket, (*message).msg_iov, (*message).msg_iovlen as _) }
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn writev(descriptor: c_int, parts: *const iovec, count: c_int) -> isize {
    let Some(Kind::Stream(id)) = object(descriptor).map(ObjectId::kind) else {
        return forward!(libc::SYS_writev, descriptor, parts, count);
    };
    // SAFETY: the caller provides `count` parts.
    let parts = unsafe { slice::from_raw_parts(parts, count as usize) }.iter().filter(|part| part.iov_len > 0);
    // SAFETY: each part points to as many bytes as it says.
    status(network::send(id, parts.map(|part| unsafe { slice::from_raw_parts(part.iov_base.cast(), part.iov_len) })))
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn poll(descriptors: *mut pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
    if !is_simulated() {
        let timeout =
            libc::timespec { tv_sec: (timeout_ms / 1000).into(), tv_nsec: (timeout_ms % 1000 * 1_000_000).into() };
        let timeout = if timeout_ms < 0 { ptr::null() } else { &raw const timeout };
        // SAFETY: the caller's descriptors go to the kernel unchanged. There is no signal mask.
        return unsafe { libc::ppoll(descriptors, count, timeout, ptr::null()) };
    }
    assert_eq!(timeout_ms, 0, "a simulated thread waits only in its environment");
    // SAFETY: the caller provides `count` entries.
    let descriptors = unsafe { slice::from_raw_parts_mut(descriptors, count as usize) };
    for it in descriptors.iter_mut() {
        // SAFETY: the caller keeps its descriptors open.
        it.revents = ObjectId::awaited(unsafe { BorrowedFd::borrow_raw(it.fd) }).readiness(it.events as u32) as _;
    }
    descriptors.iter().filter(|it| it.revents != 0).count() as c_int
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_create1(flags: c_int) -> c_int {
    let descriptor = forward!(libc::SYS_epoll_create1, flags);
    if is_simulated() && descriptor >= 0 {
        ObjectId::new(Kind::Epoll, 0).attach(descriptor);
    }
    descriptor
}

// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(epoll: c_int, operation: c_int, target: c_int, event: *const epoll_event) -> c_int {
    let Some(instance) = object(epoll) else { return forward!(libc::SYS_epoll_ctl, epoll, operation, target, event) };
    // SAFETY: the caller keeps its descriptor open, and provides an event unless it deletes one.
    let (target, event) = unsafe { (ObjectId::awaited(BorrowedFd::borrow_raw(target)), event.as_ref()) };
    let (interest, data) = event.map_or((0, 0), |event| (event.events, event.u64));
    status(instance.control(operation, target, interest, data).map(|()| 0)) as c_int
}

/// An event loop that would sleep is made to return instead. Tokio keeps state in thread-locals, so a simulated thread
/// cannot be suspended inside it.
// SAFETY: see the module.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(epoll: c_int, out: *mut epoll_event, room: c_int, timeout_ms: c_int) -> c_int {
    let Some(instance) = object(epoll) else {
        return forward!(libc::SYS_epoll_pwait, epoll, out, room, timeout_ms, 0, 0);
    };
    // SAFETY: the caller provides room for `room` events.
    let store = |at, events, data| unsafe { out.add(at).write(epoll_event { events, u64: data }) };
    let take = || instance.take_events(room as usize, store) as c_int;
    let count = take();
    let Some(exit) = LOOP_EXIT.with_borrow(Clone::clone).filter(|_| count == 0 && timeout_ms != 0) else {
        return count;
    };
    LOOP_SLEEP.set(Some((instance, u64::try_from(timeout_ms).map_or(FOREVER, Duration::from_millis))));
    exit.wake();
    // The wake-up may be an event itself.
    take()
}
