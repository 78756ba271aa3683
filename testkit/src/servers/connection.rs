//! Raw connections, for tests that control and check every byte.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::ops::Deref;
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The limit for one read or write, so that a hanging server fails its test instead of blocking the run.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A loopback TCP connection with `TIMEOUT` and `TCP_NODELAY`. Dereferences to the socket for its options.
pub struct RawConnection(TcpStream);

impl RawConnection {
    /// Connects to a loopback port.
    pub fn open(port: u16) -> RawConnection {
        RawConnection::new(TcpStream::connect(("127.0.0.1", port)).expect("the port accepts connections"))
    }

    /// Waits for the next connection to a mock server.
    pub fn accept(listener: &TcpListener) -> RawConnection {
        RawConnection::new(listener.accept().expect("accept").0)
    }

    /// Another handle to the same socket.
    pub fn duplicate(&self) -> RawConnection {
        RawConnection(self.0.try_clone().unwrap())
    }

    fn new(stream: TcpStream) -> RawConnection {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        RawConnection(stream)
    }
}

impl Deref for RawConnection {
    type Target = TcpStream;

    fn deref(&self) -> &TcpStream {
        &self.0
    }
}

impl Read for RawConnection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for RawConnection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A loopback port that is free now. Another process may take it before the caller does.
///
/// It is below Linux's ephemeral range, as is the cluster port 10,000 above it. Within that range, a connection of
/// another test could take it for a minute.
pub fn free_port() -> u16 {
    const FIRST: u32 = 12_000;
    const COUNT: u32 = 10_000;
    /// Leaves room for a range of ports that begins with the result. It has no common factor with `COUNT`.
    const STEP: u32 = 17;
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let next = |_| FIRST + (process::id() % COUNT * 3001 + CALLS.fetch_add(1, Ordering::Relaxed) * STEP) % COUNT;
    let mut ports = (0..COUNT).map(next).map(|port| port as u16);
    // A system test claims the ports of its stopped nodes by their UDP twins.
    let is_free = |address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok();
    ports.find(|port| is_free(("127.0.0.1", *port))).expect("a free port")
}

/// Sends `request`, and asserts that the next bytes received are `expected`.
///
/// It fails at the first wrong byte. Waiting for the full length would turn a short, wrong reply into a timeout.
#[track_caller]
pub fn exchange(stream: &mut (impl Read + Write), request: &[u8], expected: &[u8]) {
    stream.write_all(request).expect("the server reads the request");
    let mut reply = vec![0; expected.len()];
    let (mut received, mut matched) = (0, 0);
    while received < reply.len() && matched == received {
        let count = stream.read(&mut reply[received..]).expect("the server replies");
        if count == 0 {
            break;
        }
        received += count;
        matched += reply[matched..received].iter().zip(&expected[matched..]).take_while(|(a, b)| a == b).count();
    }
    if matched < received && received == reply.len() && !reply.ends_with(b"\n") {
        // An error is usually longer than the expected reply.
        let mut rest = [0; 300];
        let count = stream.read(&mut rest).unwrap_or(0);
        reply.extend_from_slice(&rest[..count]);
        received += count;
    }
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(300)]).into_owned();
    let (wrong, wanted) = (shown(&reply[matched..received]), shown(&expected[matched..]));
    assert!(matched == expected.len(), "got {wrong:?}, expected {wanted:?}, after {matched} matching bytes");
}

/// Reads up to and including the first occurrence of `end`, and no further.
#[track_caller]
pub fn read_until(stream: &mut impl Read, end: &[u8]) -> Vec<u8> {
    let mut received = Vec::new();
    while !received.ends_with(end) {
        let mut byte = [0];
        if let Err(error) = stream.read_exact(&mut byte) {
            panic!("no {} in {}: {error}", end.escape_ascii(), received.escape_ascii());
        }
        received.push(byte[0]);
    }
    received
}

/// Reads until the server closes the connection.
pub fn read_to_close(stream: &mut impl Read) -> Vec<u8> {
    let mut all = Vec::new();
    // A reset after the last reply counts as a close.
    let _ = stream.read_to_end(&mut all);
    all
}
