//! Addresses of servers, and the URLs that name them.
//!
//! Invariant: an error never quotes a URL, because a malformed one can have its password anywhere.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use status::text::printable;

pub const DEFAULT_HOST: &str = "127.0.0.1";
pub const DEFAULT_PORT: u16 = 6379;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(String, u16),
    Unix(PathBuf),
}

/// The parts of a URL.
#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    pub address: Address,
    pub user: Option<String>,
    pub password: Option<String>,
    pub is_tls: bool,
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Address::Tcp(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Address::Tcp(host, port) => format!("{host}:{port}"),
            Address::Unix(path) => path.display().to_string(),
        };
        formatter.write_str(&printable(text.as_bytes()))
    }
}

impl Url {
    /// Reads `redis://user:password@host:port/database` and its variants. The database is ignored.
    pub fn parse(text: &str) -> Result<Url, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("redis", text.trim()));
        let (is_tls, is_unix) = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => (false, false),
            "rediss" | "valkeys" => (true, false),
            "unix" | "redis+unix" => (false, true),
            _ => return Err("it must start with redis://, rediss:// or unix://, and name the port of Redis clients"),
        };
        let (login, place) =
            rest.rsplit_once('@').filter(|_| !(is_unix && rest.starts_with('/'))).unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (user, password) = (decode(user)?, decode(password)?);
        if place.contains(['?', '#']) {
            return Err("it cannot have parameters; use the options instead");
        }
        if is_unix {
            let path = decode(place)?.ok_or("it lacks the path of the socket")?;
            return Ok(Url { address: Address::Unix(path.into()), user, password, is_tls });
        }
        let (authority, database) = place.split_once('/').unwrap_or((place, ""));
        if !database.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err("only a database number may follow the host");
        }
        let (host, port) = split_host(authority)?;
        let host = if host.is_empty() { DEFAULT_HOST } else { host };
        Ok(Url { address: Address::Tcp(host.to_owned(), port.unwrap_or(DEFAULT_PORT)), user, password, is_tls })
    }
}

/// Reads `host`, `host:port`, `::1` or `[::1]:port`.
pub fn split_host(text: &str) -> Result<(&str, Option<u16>), &'static str> {
    let (host, port) = match text.rsplit_once(':') {
        Some(_) if text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok() => (text, None),
        Some((host, port)) => (host, Some(parse_port(port)?)),
        None => (text, None),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_name = host.chars().all(|letter| letter.is_alphanumeric() || "-._".contains(letter));
    let is_ipv6 = host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
    if is_name || is_ipv6 { Ok((host, port)) } else { Err("the host must be one name or IP address") }
}

pub fn parse_port(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|port| *port > 0).ok_or("the port must be a number from 1 to 65535")
}

/// Undoes percent-encoding. `None` for an empty text.
fn decode(text: &str) -> Result<Option<String>, &'static str> {
    let text = percent_decode_str(text).decode_utf8().map_err(|_| "it is not UTF-8 once decoded; write % as %25")?;
    Ok(Some(text.into_owned()).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_and_decoded() {
        for (text, address, user, password, is_tls) in [
            ("redis://cache1", "cache1:6379", None, None, false),
            ("cache1:7000", "cache1:7000", None, None, false),
            ("redis://:7000/", "127.0.0.1:7000", None, None, false),
            ("REDISS://ops@[::1]:6380/0", "[::1]:6380", Some("ops"), None, true),
            ("redis://[::1]", "[::1]:6379", None, None, false),
            ("redis://:p%40ss%25@a:1", "a:1", None, Some("p@ss%"), false),
            ("redis://ops:p@s:s/?#@a", "a:6379", Some("ops"), Some("p@s:s/?#"), false),
            ("unix:///run/a@b.sock", "/run/a@b.sock", None, None, false),
            ("unix://ops:pw@/run/p.sock", "/run/p.sock", Some("ops"), Some("pw"), false),
        ] {
            let url = Url::parse(text).unwrap();
            let parts = (url.address.to_string(), url.user.as_deref(), url.password.as_deref(), url.is_tls);
            assert_eq!(parts, (address.to_owned(), user, password, is_tls), "{text}");
        }
    }

    #[test]
    fn malformed_urls_are_refused() {
        for (text, expected) in [
            ("http://cache1:9121", "must start with"),
            ("redis://a:0", "1 to 65535"),
            ("redis://ops:secret", "1 to 65535"),
            ("redis://a:1,b:2", "one name"),
            ("redis://a/zero", "database number"),
            ("redis://a?password=x", "parameters"),
            ("redis://:%ff@a", "UTF-8"),
            ("unix://", "path"),
        ] {
            assert!(Url::parse(text).unwrap_err().contains(expected), "{text}");
        }
    }
}
