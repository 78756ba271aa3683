//! Where a server is: `redis://` URLs, and addresses with host names.

use std::fmt;

use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 6379;

/// A node's host and port.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address {
    /// A name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// A parsed URL. It is displayed without its login.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    /// The server.
    pub address: Address,
    /// The user and the password.
    pub login: Option<[Vec<u8>; 2]>,
    /// The database number.
    pub database: u32,
    /// The scheme is `rediss`.
    pub is_tls: bool,
}

impl Address {
    /// Parses `HOST[:PORT]`.
    pub fn parse(text: &str) -> Option<Address> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']')?,
            None => text.split_at(text.find(':').unwrap_or(text.len())),
        };
        let port = if port.is_empty() { DEFAULT_PORT } else { port.strip_prefix(':')?.parse().ok()? };
        (!host.is_empty() && !host.contains(['?', '#', ' '])).then(|| Address { host: host.to_owned(), port })
    }
}

impl Url {
    /// What `parse` accepts, for error messages.
    pub const FORM: &str = "redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or the same with rediss://";

    /// Parses a URL of the form [`Url::FORM`].
    pub fn parse(text: &str) -> Option<Url> {
        let (scheme, rest) = text.split_once("://").filter(|(scheme, _)| ["redis", "rediss"].contains(scheme))?;
        let (login, rest) = rest.rsplit_once('@').map_or((None, rest), |(login, rest)| (Some(login), rest));
        let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
        let login = login.map(|(user, password)| [if user.is_empty() { "default" } else { user }, password]);
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        Some(Url {
            address: Address::parse(address)?,
            login: login.map(|parts| parts.map(|part| percent_decode_str(part).collect())),
            database: if database.is_empty() { 0 } else { database.parse().ok()? },
            is_tls: scheme == "rediss",
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", if self.is_tls { "rediss" } else { "redis" }, self.address, self.database)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed() {
        for (url, expected) in [
            ("redis://h", "redis://h:6379/0 "),
            ("rediss://[::1]:7/3", "rediss://[::1]:7/3 "),
            ("redis://:p%40ss@h:7/", "redis://h:7/0 default p@ss"),
            ("redis://app:a/b@c:d@h", "redis://h:6379/0 app a/b@c:d"),
        ] {
            let url = Url::parse(url).unwrap();
            let login = url.login.as_ref().map(|parts| parts.join(&b' ')).unwrap_or_default();
            assert_eq!(format!("{url:?} {}", login.escape_ascii()), expected);
        }
        for url in ["h:7", "redis://", "redis://h:x", "redis://h/x", "redis://h?db=1", "redis://::1", "http://h"] {
            assert!(Url::parse(url).is_none(), "{url}");
        }
    }
}
