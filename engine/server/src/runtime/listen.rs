//! Opens TCP and Unix listening sockets.
//!
//! TCP_NODELAY and keepalive are set on the listener. Accepted sockets inherit both, which saves system calls per
//! connection.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use environment::Environment;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};

/// A busy port is retried for five seconds: after SIGKILL, the kernel tears down the old process's ring in the
/// background, and only then releases its port. A busy host delays that.
const BUSY_RETRIES: u32 = 200;
const BUSY_RETRY_EVERY: Duration = Duration::from_millis(25);

/// The options of a TCP listener.
#[derive(Clone, Copy, Debug)]
pub struct TcpOptions {
    /// The length of the accept queue.
    pub backlog: u32,
    /// The idle time after which the kernel probes the peer. `None` disables keepalive.
    pub keepalive: Option<Duration>,
    /// The flag that sets the port, for error messages.
    pub flag: &'static str,
}

/// Opens a listening TCP socket.
///
/// # Errors
/// A one-line message with the problem and its fix.
pub fn tcp(environment: Environment, address: SocketAddr, options: TcpOptions) -> Result<OwnedFd, String> {
    let mut retries = 0;
    loop {
        match environment.listen(address, || try_tcp(address, options)) {
            Ok(socket) => return Ok(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries < BUSY_RETRIES => {
                retries += 1;
                environment.sleep(BUSY_RETRY_EVERY);
            }
            Err(error) => return Err(tcp_failure(address, options.flag, &error)),
        }
    }
}

fn try_tcp(address: SocketAddr, options: TcpOptions) -> io::Result<OwnedFd> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(true)?;
    if domain == Domain::IPV6 {
        socket.set_only_v6(true)?;
    }
    if let Some(idle) = options.keepalive {
        let interval = (idle / 3).max(Duration::from_secs(1));
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(3))?;
    }
    socket.bind(&SockAddr::from(address))?;
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

fn tcp_failure(address: SocketAddr, flag: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!("{address} is in use by another process; stop it, or choose another port with {flag}")
        }
        io::ErrorKind::PermissionDenied => {
            format!("no permission to listen on {address}; choose a port of 1024 or above with {flag}")
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("{address} is not an address of this host; choose one of its addresses with --bind")
        }
        _ => format!("cannot listen on {address}: {error}; check --bind and {flag}"),
    }
}

/// Removes the file of a Unix socket when dropped.
#[derive(Debug)]
pub struct UnixListener {
    path: PathBuf,
}

impl Drop for UnixListener {
    fn drop(&mut self) {
        // It may already have been removed.
        let _ = fs::remove_file(&self.path);
    }
}

/// Opens a listening Unix socket. A stale socket file is replaced, but one that is in use is not.
///
/// # Errors
/// A one-line message with the problem and its fix. It names `flag`, which sets the path.
pub fn unix(
    path: &Path,
    permissions: u32,
    backlog: u32,
    flag: &'static str,
) -> Result<(OwnedFd, UnixListener), String> {
    remove_dead(path, flag)?;
    let shown = path.display();
    let listen = || -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        if permissions != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
        } else if let Some(mode) = super::umask::socket_mode() {
            // Some file systems cannot change the mode of a socket, which then stays narrower.
            let _ = fs::set_permissions(path, fs::Permissions::from_mode(mode));
        }
        socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
        Ok(socket.into())
    };
    let socket =
        listen().map_err(|error| format!("cannot listen on {shown}: {error}; choose a writable path with {flag}"))?;
    Ok((socket, UnixListener { path: path.to_owned() }))
}

/// Waits as long as for a busy port until a killed process has released its Unix socket.
pub fn await_release(environment: Environment, path: &Path) {
    if is_bound(path) {
        tracing::debug!("waiting for {} to be released", path.display());
    }
    (0..BUSY_RETRIES).take_while(|_| is_bound(path)).for_each(|_| environment.sleep(BUSY_RETRY_EVERY));
}

/// Probes with the wrong socket type, which neither enters the listener's queue nor blocks when that is full.
fn is_bound(path: &Path) -> bool {
    let probed = UnixDatagram::unbound().and_then(|probe| probe.connect(path));
    probed.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::PROTOTYPE))
}

fn remove_dead(path: &Path, flag: &str) -> Result<(), String> {
    let shown = path.display();
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(format!("{shown} exists and is not a socket; remove it, or choose another path with {flag}"));
    }
    if is_bound(path) {
        return Err(format!("{shown} is in use by another process; stop it, or choose another with {flag}"));
    }
    fs::remove_file(path).map_err(|error| format!("cannot replace {shown}: {error}; remove it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAG: &str = "--unixsocket";
    const OPTIONS: TcpOptions = TcpOptions { backlog: 16, keepalive: Some(Duration::from_secs(300)), flag: "--port" };

    #[test]
    fn an_address_of_another_host_is_reported_in_one_line() {
        let error = tcp(Environment::default(), "192.0.2.1:0".parse().unwrap(), OPTIONS).unwrap_err();
        assert!(error.contains("192.0.2.1") && error.contains("--bind") && !error.contains('\n'), "{error}");
    }

    #[test]
    fn only_a_stale_socket_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pinion.sock");
        let (socket, listener) = unix(&path, 0o700, 16, FLAG).unwrap();
        assert!(unix(&path, 0, 16, FLAG).unwrap_err().contains("in use"));
        drop(socket);
        std::mem::forget(listener);
        let (_socket, listener) = unix(&path, 0, 16, FLAG).unwrap();
        drop(listener);
        assert!(!path.exists());
    }

    #[test]
    fn a_regular_file_at_the_socket_path_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("precious");
        fs::write(&path, "keep").unwrap();
        assert!(unix(&path, 0, 16, FLAG).unwrap_err().contains("not a socket"));
        assert_eq!(fs::read_to_string(&path).unwrap(), "keep");
    }
}
