//! Plain system calls on sockets and files.
//!
//! Socket reads and writes never block; they return `Errno::AGAIN` instead.
//!
//! Absent on purpose: `IORING_OP_SHUTDOWN` and `IORING_OP_CLOSE`. The kernel hands a shutdown to a worker thread, which
//! costs more than the call, and a close has nothing to wait for.

use std::mem::{MaybeUninit, size_of};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::{io, ptr};

use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};

use bytes::BytesMut;

use crate::op::recv_into::RECEIVE_BYTES_MAX;
use crate::op::send::{FLAGS, SEND_BYTES_MAX, Scatter};
use crate::ring::{Errno, FileHandle, Outgoing, Peer, Socket};

impl From<OwnedFd> for Socket {
    /// Transfers ownership of the descriptor to the ring.
    fn from(socket: OwnedFd) -> Socket {
        Socket(socket.into_raw_fd())
    }
}

/// Shuts down both directions. It is not an error if the peer already has.
pub(crate) fn shutdown(socket: Socket) {
    // SAFETY: shutdown(2) touches no memory of ours; a number that is no socket is refused.
    unsafe { libc::shutdown(socket.0, libc::SHUT_RDWR) };
}

/// Shuts down the write direction. It is not an error if the connection is gone.
pub(crate) fn finish_writing(socket: Socket) {
    // SAFETY: shutdown(2) touches no memory of ours; a number that is no socket is refused.
    unsafe { libc::shutdown(socket.0, libc::SHUT_WR) };
}

/// True if the peer has closed or reset the connection, even if unread bytes precede that. Never blocks, and may be
/// called from any thread.
pub fn has_hung_up(socket: Socket) -> bool {
    has_events(socket, libc::POLLRDHUP)
}

/// True if a listener has a connection to accept.
pub(crate) fn is_readable(listener: Socket) -> bool {
    has_events(listener, libc::POLLIN)
}

fn has_events(socket: Socket, events: libc::c_short) -> bool {
    let poll = || {
        let mut watched = libc::pollfd { fd: socket.0, events, revents: 0 };
        // SAFETY: the kernel writes to one `pollfd`, which is borrowed for the call; a number that is no descriptor is
        // reported as POLLNVAL.
        unsafe { libc::poll(&raw mut watched, 1, 0) as isize }
    };
    outcome(poll).is_ok_and(|ready| ready > 0)
}

/// The bytes in a socket's send buffer that the peer has not taken; 0 if that is unknown.
pub fn queued_bytes(socket: Socket) -> usize {
    let mut count: libc::c_int = 0;
    // SAFETY: the kernel writes one `int`, which is borrowed for the call; a number that is no descriptor fails.
    unsafe { libc::ioctl(socket.0, libc::TIOCOUTQ, &raw mut count) };
    usize::try_from(count).unwrap_or(0)
}

/// How many milliseconds ago a TCP socket last received data; `None` for other sockets.
pub fn idle_ms(socket: Socket) -> Option<u32> {
    let (mut info, mut bytes) = (std::mem::MaybeUninit::<libc::tcp_info>::zeroed(), size_of::<libc::tcp_info>() as _);
    // SAFETY: the kernel writes at most `bytes` bytes to `info`, whose fields are all integers and start as zero.
    unsafe {
        let status =
            libc::getsockopt(socket.0, libc::SOL_TCP, libc::TCP_INFO, info.as_mut_ptr().cast(), &raw mut bytes);
        (status == 0).then(|| info.assume_init().tcpi_last_data_recv)
    }
}

/// Closes the descriptor.
pub(crate) fn close(socket: Socket) {
    // SAFETY: the caller owns the descriptor and gives it up here. The result is ignored, since the descriptor is
    // closed even after EINTR or EIO.
    unsafe { libc::close(socket.0) };
}

/// Transfers ownership of the descriptor to the caller.
pub(crate) fn release(socket: Socket) -> OwnedFd {
    // SAFETY: the caller owns the descriptor, which is open, and gives it up here.
    unsafe { OwnedFd::from_raw_fd(socket.0) }
}

/// Makes a listener non-blocking. Accepted connections do not inherit the flag.
pub(crate) fn set_nonblocking(listener: Socket) {
    // SAFETY: fcntl(2) with these commands touches no memory of ours; a number that is no descriptor is refused.
    unsafe {
        let flags = libc::fcntl(listener.0, libc::F_GETFL);
        libc::fcntl(listener.0, libc::F_SETFL, flags | libc::O_NONBLOCK);
    }
}

/// Accepts the next connection of a listener that is readable or does not block.
pub(crate) fn accept(listener: Socket) -> Result<Socket, Errno> {
    let accept = || {
        // SAFETY: accept4(2) takes no address here, so it touches no memory of ours.
        unsafe { libc::accept4(listener.0, ptr::null_mut(), ptr::null_mut(), libc::SOCK_CLOEXEC) as isize }
    };
    outcome(accept).map(|socket| Socket(socket as i32))
}

/// Receives into `room`; 0 bytes are the end of the stream.
#[inline]
pub(crate) fn receive(socket: Socket, room: &mut [u8]) -> Result<usize, Errno> {
    let (to, len) = (room.as_mut_ptr(), room.len());
    // SAFETY: the kernel writes at most `len` bytes to memory that is borrowed for the call.
    outcome(|| unsafe {
        libc::syscall(libc::SYS_recvfrom, socket.0, to, len, libc::MSG_DONTWAIT, 0_usize, 0_usize) as isize
    })
}

/// Receives into the spare capacity of `into` and appends there; 0 bytes are the end of the stream.
pub(crate) fn receive_into(socket: Socket, into: &mut BytesMut) -> Result<usize, Errno> {
    append(into, RECEIVE_BYTES_MAX, |to, len| {
        // SAFETY: the kernel writes at most `len` bytes to spare capacity of as many.
        unsafe { libc::recv(socket.0, to, len, libc::MSG_DONTWAIT) }
    })
}

/// Sends as much of `out` as fits, up to `SEND_BYTES_MAX`, and advances `out.sent`.
#[inline(always)]
pub(crate) fn send(socket: Socket, out: &mut Outgoing, scatter: &mut Scatter) -> Result<usize, Errno> {
    let flags = FLAGS | libc::MSG_DONTWAIT;
    let sent = if out.splices.is_empty() {
        let rest = &out.bytes[out.sent..];
        let len = rest.len().min(SEND_BYTES_MAX);
        // SAFETY: the kernel reads `len` initialised bytes that are borrowed for the call.
        outcome(|| unsafe {
            libc::syscall(libc::SYS_sendto, socket.0, rest.as_ptr(), len, flags, 0_usize, 0_usize) as isize
        })
    } else {
        scatter.fill(out);
        // SAFETY: the header and everything that its parts point to (the bytes of `out`) outlive the call.
        outcome(|| unsafe { libc::sendmsg(socket.0, scatter.header(), flags) })
    }?;
    out.sent += sent;
    Ok(sent)
}

/// Reads `bytes` at an offset of a file into the spare capacity of `into`, which has room for them. May be short.
pub(crate) fn read_at(file: FileHandle, at: u64, bytes: usize, into: &mut BytesMut) -> Result<usize, Errno> {
    append(into, bytes, |to, len| {
        // SAFETY: the kernel writes at most `len` bytes to spare capacity of as many.
        unsafe { libc::pread(file.0, to, len, at as libc::off_t) }
    })
}

/// Writes at an offset of a file. May be short.
pub(crate) fn write_at(file: FileHandle, at: u64, bytes: &[u8]) -> Result<usize, Errno> {
    // SAFETY: the kernel reads initialised bytes that are borrowed for the call.
    outcome(|| unsafe { libc::pwrite(file.0, bytes.as_ptr().cast(), bytes.len(), at as libc::off_t) })
}

/// Lets `write` fill up to `most` bytes of the spare capacity of `into`, and extends `into` by the count it returns.
fn append(into: &mut BytesMut, most: usize, write: impl Fn(*mut libc::c_void, usize) -> isize) -> Result<usize, Errno> {
    let spare = into.spare_capacity_mut();
    let (to, len) = (spare.as_mut_ptr().cast(), spare.len().min(most));
    let got = outcome(|| write(to, len))?;
    assert!(got <= len, "the kernel respects the length");
    // SAFETY: `got` bytes directly after the initialised part were written, within the capacity as asserted.
    unsafe { into.set_len(into.len() + got) };
    Ok(got)
}

/// Runs a system call, retrying on EINTR, and returns its count or error number.
#[inline]
fn outcome(call: impl Fn() -> isize) -> Result<usize, Errno> {
    loop {
        if let Ok(count) = usize::try_from(call()) {
            return Ok(count);
        }
        match Errno(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)) {
            Errno::INTERRUPTED => {}
            error => return Err(error),
        }
    }
}

/// The peer's address, even if it has reset the connection; `None` if there is none, or it is neither IP nor unix.
pub(crate) fn peer(socket: Socket) -> Option<Peer> {
    end(socket, libc::getpeername).or_else(|| end(socket, former_peer_name))
}

/// Like getpeername(2), which fails after a reset.
///
/// # Safety
/// `address` has room for an IPv6 address, and `len` is valid.
unsafe extern "C" fn former_peer_name(
    socket: libc::c_int,
    address: *mut libc::sockaddr,
    len: *mut libc::socklen_t,
) -> libc::c_int {
    // The option takes no length above that of the address.
    let succeeds = |bytes: usize| {
        // SAFETY: the kernel writes at most `bytes` bytes, for which the caller guarantees room.
        unsafe {
            len.write(bytes as libc::socklen_t);
            libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERNAME, address.cast(), len) == 0
        }
    };
    if succeeds(size_of::<libc::sockaddr_in6>()) || succeeds(size_of::<libc::sockaddr_in>()) { 0 } else { -1 }
}

/// The local address; `None` unless it is a TCP socket.
pub(crate) fn local(socket: Socket) -> Option<SocketAddr> {
    match end(socket, libc::getsockname)? {
        Peer::Inet(address) => Some(address),
        Peer::Unix => None,
    }
}

/// The signature of getpeername(2) and getsockname(2).
type NameOf = unsafe extern "C" fn(libc::c_int, *mut libc::sockaddr, *mut libc::socklen_t) -> libc::c_int;

/// The address that `name_of` reports for a socket.
fn end(socket: Socket, name_of: NameOf) -> Option<Peer> {
    let mut address = MaybeUninit::<libc::sockaddr_storage>::zeroed();
    let mut len = size_of::<libc::sockaddr_storage>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `address`, which has as many.
    if unsafe { name_of(socket.0, address.as_mut_ptr().cast(), &mut len) } != 0 {
        return None;
    }
    // SAFETY: an address is plain numbers, for which the zeroes it was made of are values.
    let family = unsafe { address.assume_init_ref() }.ss_family;
    match i32::from(family) {
        libc::AF_INET => {
            // SAFETY: storage is large and aligned enough for every family, and the family says that this one is in it.
            let v4 = unsafe { &*address.as_ptr().cast::<libc::sockaddr_in>() };
            let ip = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
            Some(Peer::Inet(SocketAddr::V4(SocketAddrV4::new(ip, u16::from_be(v4.sin_port)))))
        }
        libc::AF_INET6 => {
            // SAFETY: as above.
            let v6 = unsafe { &*address.as_ptr().cast::<libc::sockaddr_in6>() };
            let (ip, port) = (Ipv6Addr::from(v6.sin6_addr.s6_addr), u16::from_be(v6.sin6_port));
            Some(Peer::Inet(SocketAddr::V6(SocketAddrV6::new(ip, port, v6.sin6_flowinfo, v6.sin6_scope_id))))
        }
        libc::AF_UNIX => Some(Peer::Unix),
        _foreign => None,
    }
}
