//! Checks of the listeners, without listening: whether they could be opened, and whether a running server answers.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use settings::Settings;

/// The limit for each step of a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Implements `--health-check`, for images that have no HTTP client.
///
/// # Errors
/// The server is not healthy, or cannot be asked.
pub fn health(settings: &Settings) -> Result<(), String> {
    let Some(address) = settings.metrics_bind.filter(|_| !settings.tls_metrics) else {
        return Err("--health-check needs plain HTTP; set metrics-bind, and leave out tls-metrics".to_owned());
    };
    let ask = || -> io::Result<String> {
        // Linux takes an unspecified address to mean this host.
        let mut stream = client::Stream::connect(address, HEALTH_TIMEOUT)?;
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut status_line = *b"HTTP/1.1 000";
        stream.read_exact(&mut status_line)?;
        Ok(status_line.escape_ascii().to_string())
    };
    match ask() {
        Ok(line) if line.ends_with(" 200") => Ok(()),
        Ok(line) => Err(format!("{address} answers {line}; see the server's log")),
        Err(error) => Err(format!("no answer from {address}: {error}; is the server running with this metrics-bind?")),
    }
}

/// Checks that the listeners could be opened. Ports are not checked, because a running server may be using them.
///
/// # Errors
/// A one-line message with the problem and its fix.
pub fn listeners(settings: &Settings) -> Result<(), String> {
    if [settings.port, settings.memcached_port, settings.direct_ports] != [0; 3] || settings.has_tls_ports() {
        addresses(settings)?;
    }
    if let Some(address) = settings.metrics_bind {
        // Port 0 checks only the address.
        TcpListener::bind(SocketAddr::new(address.ip(), 0)).map_err(|error| {
            format!("metrics-bind: cannot listen on {}: {error}; name an address of this host", address.ip())
        })?;
    }
    let sockets = [("unixsocket", &settings.unixsocket), ("memcached-unixsocket", &settings.memcached_unixsocket)];
    sockets.into_iter().try_for_each(|(setting, path)| match path {
        Some(path) => directory_of(setting, path),
        None => Ok(()),
    })
}

fn addresses(settings: &Settings) -> Result<(), String> {
    let mut found = 0;
    for bind in &settings.bind {
        // Port 0 means any free port, so this checks only that the host has the address.
        match TcpListener::bind(SocketAddr::new(bind.ip, 0)) {
            Ok(_) => found += 1,
            Err(_) if bind.optional => {}
            Err(error) => {
                return Err(format!("bind: cannot listen on {}: {error}; name an address of this host", bind.ip));
            }
        }
    }
    match found {
        0 => Err("none of the addresses in bind exists on this host; name one with --bind".to_owned()),
        _ => Ok(()),
    }
}

fn directory_of(setting: &str, path: &Path) -> Result<(), String> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match directory.is_dir() {
        true => Ok(()),
        false => Err(format!("{setting}: there is no directory {}; create it", directory.display())),
    }
}

#[cfg(test)]
mod tests {
    use settings::BindAddress;

    use super::*;

    fn check(bind: &[(&str, bool)], unixsocket: Option<&str>, expected: Result<(), &str>) {
        let bind = bind.iter().map(|&(ip, optional)| BindAddress { ip: ip.parse().unwrap(), optional }).collect();
        let settings = Settings { bind, unixsocket: unixsocket.map(Into::into), ..Settings::default() };
        match (listeners(&settings), expected) {
            (Ok(()), Ok(())) => {}
            (Err(line), Err(part)) => assert!(line.contains(part), "{line}"),
            (other, expected) => panic!("{other:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn addresses_that_this_host_lacks_are_named() {
        check(&[("127.0.0.1", false)], None, Ok(()));
        check(&[("127.0.0.1", false), ("192.0.2.1", true)], None, Ok(()));
        check(&[("192.0.2.1", false)], None, Err("cannot listen on 192.0.2.1"));
        check(&[("192.0.2.1", true)], None, Err("none of the addresses"));
    }

    #[test]
    fn the_metrics_address_is_checked() {
        let check =
            |bind: &str| listeners(&Settings { metrics_bind: Some(bind.parse().unwrap()), ..Settings::default() });
        assert_eq!(check("127.0.0.1:9121"), Ok(()));
        assert!(check("192.0.2.1:9121").unwrap_err().starts_with("metrics-bind: cannot listen on 192.0.2.1: "));
    }

    #[test]
    fn a_socket_needs_a_directory() {
        check(&[("127.0.0.1", false)], Some("relative.sock"), Ok(()));
        check(&[("127.0.0.1", false)], Some("/no/such/folder/sock"), Err("there is no directory /no/such/folder"));
    }
}
