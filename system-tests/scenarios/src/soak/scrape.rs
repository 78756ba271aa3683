//! Scrapes /metrics and /healthz during the soak, as a monitoring system would.

use std::io::{self, Read, Write};
use std::net::SocketAddr;

use client::Stream;
use harness::query::TIMEOUT;

/// The paths to request in turn, with their allowed statuses. A starved server may report itself unhealthy.
pub const PATHS: &[(&str, &[u16])] = &[("/metrics", &[200]), ("/healthz", &[200, 503]), ("/nothing", &[404])];

/// The number of clients that the server has closed for lack of memory. Unlike INFO, the metric is never reset.
pub fn evicted_clients(address: SocketAddr) -> io::Result<u64> {
    let answer = get(address, "/metrics")?;
    let count = |line: &str| line.strip_prefix("pinion_evicted_clients_total")?.rsplit(' ').next()?.parse::<u64>().ok();
    Ok(String::from_utf8_lossy(&answer).lines().filter_map(count).sum())
}

/// Requests `path`. Fails unless the response is complete and has one of these statuses.
pub fn scrape(address: SocketAddr, path: &str, statuses: &[u16]) -> io::Result<()> {
    check(&get(address, path)?, statuses).map_err(|why| io::Error::other(format!("{path}: {why}")))
}

fn get(address: SocketAddr, path: &str) -> io::Result<Vec<u8>> {
    let mut stream = Stream::connect(address, TIMEOUT)?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: soak\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}

fn check(answer: &[u8], statuses: &[u16]) -> Result<(), String> {
    let text = std::str::from_utf8(answer).map_err(|_| "the response is not UTF-8")?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or("the response header is truncated")?;
    if !statuses.iter().any(|status| head.starts_with(&format!("HTTP/1.1 {status} "))) {
        return Err(format!("expected {statuses:?}: {}", head.lines().next().unwrap_or_default()));
    }
    let field =
        head.lines().find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length:").map(str::to_owned));
    let length: Option<usize> = field.and_then(|field| field.trim().parse().ok());
    match length {
        Some(length) if length != body.len() => Err(format!("{} bytes of {length}", body.len())),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn a_response_must_be_complete_and_have_an_allowed_status() {
        assert_eq!(check(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", &[200, 503]), Ok(()));
        check(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok", &[200, 503]).expect_err("a byte is missing");
        check(b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n", &[200]).expect_err("another status");
        check(b"HTTP/1.1 200 OK\r\nContent-Le", &[200]).expect_err("it was cut");
    }
}
