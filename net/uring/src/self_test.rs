//! A startup test of the io_uring behaviour that the server relies on.
//!
//! On a socketpair it requires that a multishot receive delivers data and continues, that it ends with ENOBUFS when the
//! buffers run out, that a new receive delivers the rest, and that a half-close ends it with end of stream. It then
//! detects two optional features: whether data and end of stream that arrive together are both delivered, and whether
//! wakes work. The ring wakes itself, which needs no thread and takes the same path in recent kernels.
//!
//! Invariants
//! - The ring is restored: nothing in flight, no chunk outstanding, no page of a large buffer resident.
//! - Every wait has a timeout.

use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::kernel_ring::KernelRing;
use crate::ring::{Chunk, Completion, Errno, Event, Op, Ring, Socket, Token, Wait};
use crate::setup::{Setup, SetupError};

const TOKEN: Token = Token { slot: 0, generation: 0 };

/// Attempts to wait for an expected completion: 50 of 20 ms, one second in total.
const WAIT_COUNT_MAX: usize = 50;
const WAIT: Duration = Duration::from_millis(20);

/// Bytes per write while running out of buffers.
const FILLER_BYTES: usize = 64 * 1024;

/// A receive completion: its result, and whether more follow.
type Received = (Result<Option<Chunk>, Errno>, bool);

/// Tests the ring on a socketpair and restores its state.
///
/// # Errors
/// The step at which the kernel misbehaved.
///
/// # Panics
/// If operations are in flight: the test needs an idle ring.
pub fn self_test(ring: &mut KernelRing) -> Result<(), SetupError> {
    assert!(ring.in_flight() == 0, "the self-test needs an idle ring");
    Trial::on_new_pair(ring, Trial::run)?;
    let seen = Trial::on_new_pair(ring, Trial::sees_simultaneous_end)?;
    ring.features_mut().unix_end_of_stream = seen;
    ring.features_mut().wakes = receives_wakes(ring)?;
    // Buffers of up to the default size stay resident, so that a server with little memory accounts for them from the
    // start.
    if ring.features().buffer_bytes > Setup::default().buffer_bytes {
        ring.discard_buffers();
    }
    Ok(())
}

fn receives_wakes(ring: &mut KernelRing) -> Result<bool, SetupError> {
    let step = "a wake from ring to ring";
    let target = ring.handle();
    ring.reset_wake_counters();
    ring.push(TOKEN, Op::Wake { target });
    for _wait in 0..WAIT_COUNT_MAX {
        ring.enter(Wait::AtMost(WAIT)).map_err(|error| failed(step, error))?;
        ring.reap(&mut Vec::new(), 1);
        let usage = ring.usage();
        if usage.woken + usage.wake_failures > 0 {
            break;
        }
    }
    let heard = ring.usage().woken > 0;
    ring.reset_wake_counters();
    Ok(heard)
}

struct Trial<'a> {
    ring: &'a mut KernelRing,
    socket: Socket,
    far: UnixStream,
    reaped: Vec<Completion>,
    held: Vec<Chunk>,
    written_bytes: usize,
    received_bytes: usize,
}

impl<'a> Trial<'a> {
    fn on_new_pair<T>(
        ring: &'a mut KernelRing,
        steps: fn(&mut Trial<'a>) -> Result<T, SetupError>,
    ) -> Result<T, SetupError> {
        let (near, far) = UnixStream::pair().map_err(|error| failed("socketpair", error))?;
        far.set_nonblocking(true).map_err(|error| failed("socketpair", error))?;
        let socket = Socket(near.as_raw_fd());
        let (reaped, held) = (Vec::new(), Vec::new());
        let mut trial = Trial { ring, socket, far, reaped, held, written_bytes: 0, received_bytes: 0 };
        let outcome = steps(&mut trial);
        trial.clean_up();
        outcome
    }

    fn run(&mut self) -> Result<(), SetupError> {
        self.ring.push(TOKEN, Op::Recv { socket: self.socket });
        self.receive_one("multishot receive")?;
        self.run_out_of_buffers("running out of buffers")?;
        self.recover("receiving again after ENOBUFS")?;
        self.end("half-close")
    }

    fn receive_one(&mut self, step: &'static str) -> Result<(), SetupError> {
        self.write(b"ping", step)?;
        match self.next(step)? {
            (Ok(Some(chunk)), true) => {
                let intact = self.ring.chunk(&chunk) == b"ping";
                self.hold(chunk);
                if intact { Ok(()) } else { Err(failed(step, "the bytes differ")) }
            }
            other => Err(unexpected(step, &other)),
        }
    }

    /// Sends data without recycling buffers until the receive ends with ENOBUFS.
    fn run_out_of_buffers(&mut self, step: &'static str) -> Result<(), SetupError> {
        let filler = vec![b'.'; FILLER_BYTES];
        let buffer_count = usize::from(self.ring.features().buffer_count);
        while self.held.len() <= buffer_count {
            self.write(&filler, step)?;
            match self.next(step)? {
                (Ok(Some(chunk)), more) => self.hold_and_continue(chunk, more),
                (Err(Errno(libc::ENOBUFS)), false) => return Ok(()),
                other => return Err(unexpected(step, &other)),
            }
        }
        Err(failed(step, "more pieces arrived than there are buffers"))
    }

    /// Recycles the buffers, restarts the receive, and reads the remaining data.
    fn recover(&mut self, step: &'static str) -> Result<(), SetupError> {
        self.release();
        self.ring.push(TOKEN, Op::Recv { socket: self.socket });
        while self.received_bytes < self.written_bytes {
            match self.next(step)? {
                (Ok(Some(chunk)), more) => self.hold_and_continue(chunk, more),
                (Err(Errno(libc::ENOBUFS)), false) => {
                    self.ring.push(TOKEN, Op::Recv { socket: self.socket });
                }
                other => return Err(unexpected(step, &other)),
            }
            self.release();
        }
        Ok(())
    }

    fn end(&mut self, step: &'static str) -> Result<(), SetupError> {
        self.far.shutdown(Shutdown::Write).map_err(|error| failed(step, error))?;
        match self.next(step)? {
            (Ok(None), false) => Ok(()),
            other => Err(unexpected(step, &other)),
        }
    }

    /// Returns whether the kernel reports an end of stream that arrives together with data. Both events occur before it
    /// runs the receive, so a kernel that checks the socket only once misses the end.
    fn sees_simultaneous_end(&mut self) -> Result<bool, SetupError> {
        let step = "bytes and half-close together";
        self.ring.push(TOKEN, Op::Recv { socket: self.socket });
        self.ring.enter(Wait::No).map_err(|error| failed(step, error))?;
        self.write(b"last words", step)?;
        self.far.shutdown(Shutdown::Write).map_err(|error| failed(step, error))?;
        match self.next(step)? {
            (Ok(Some(chunk)), true) => self.hold(chunk),
            other => return Err(unexpected(step, &other)),
        }
        self.ring.enter(Wait::AtMost(WAIT)).map_err(|error| failed(step, error))?;
        Ok(self.ring.is_ready())
    }

    fn write(&mut self, bytes: &[u8], step: &'static str) -> Result<(), SetupError> {
        match self.far.write(bytes) {
            Ok(count) => self.written_bytes += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(failed(step, error)),
        }
        Ok(())
    }

    fn hold(&mut self, chunk: Chunk) {
        self.received_bytes += chunk.len as usize;
        self.held.push(chunk);
    }

    /// A receive may end with a chunk, at its limit of bytes.
    fn hold_and_continue(&mut self, chunk: Chunk, more: bool) {
        self.hold(chunk);
        if !more {
            self.ring.push(TOKEN, Op::Recv { socket: self.socket });
        }
    }

    fn release(&mut self) {
        for chunk in self.held.drain(..) {
            self.ring.recycle(chunk);
        }
    }

    fn next(&mut self, step: &'static str) -> Result<Received, SetupError> {
        for _wait in 0..WAIT_COUNT_MAX {
            self.ring.reap(&mut self.reaped, 1);
            match self.reaped.pop() {
                Some(Completion { event: Event::Received { result, more }, .. }) => return Ok((result, more)),
                Some(other) => return Err(failed(step, format_args!("{:?}", other.event))),
                None => self.ring.enter(Wait::AtMost(WAIT)).map_err(|error| failed(step, error))?,
            }
        }
        Err(failed(step, "no completion came"))
    }

    fn clean_up(&mut self) {
        self.release();
        self.ring.push(TOKEN, Op::Cancel);
        for _wait in 0..WAIT_COUNT_MAX {
            if self.ring.in_flight() == 0 {
                break;
            }
            match self.next("cancel") {
                Ok((Ok(Some(chunk)), _more)) => self.ring.recycle(chunk),
                Ok((Ok(None) | Err(_), _more)) => {}
                Err(_silent) => break,
            }
        }
        self.ring.narrow_window();
    }
}

fn unexpected(step: &'static str, (result, more): &Received) -> SetupError {
    failed(step, format_args!("{result:?}, more: {more}"))
}

fn failed(step: &'static str, outcome: impl Display) -> SetupError {
    SetupError::SelfTest { step, outcome: outcome.to_string() }
}
