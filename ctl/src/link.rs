//! A logged-in connection to one server, whose errors are lines for the operator.

use std::time::{Duration, Instant};
use std::{io, thread};

use client::{Connection, Error, Stream, Value};
use serde::Deserialize;
use status::Status;
use status::text::printable;

use crate::address::Address;
use crate::failure::{Failure, Kind};
use crate::target::{Target, with_option_names};

/// How the failure for a server whose admin thread gets no CPU ends.
pub const IS_STARVED: &str = "but its host has no CPU left for its status";
/// How the failure for a Pinion that is too old ends.
pub const IS_OLDER: &str = "runs an older Pinion without PINION STATUS; upgrade it, or use redis-cli";
/// A plain INFO lacks the section of the SSD tier.
pub const INFO_WITH_SSD: &[&str] = &["INFO", "default", "l2"];

const REPLY_BYTES_MAX: usize = 32 << 20;
/// The wait before a server that has just started is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A connection. It is useless after a failure of the kind `Unreachable`.
pub struct Link {
    pub target: Target,
    connection: Connection,
}

/// A reply to PINION STATUS, with all text escaped.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub status: Status,
    /// The same, with any fields that this version does not know.
    pub json: serde_json::Value,
}

impl Link {
    /// Connects and logs in.
    pub fn open(target: &Target) -> Result<Link, Failure> {
        let stream = connect(target).map_err(|error| explain(target, error.into()))?;
        let mut link = Link { target: target.clone(), connection: Connection::new(stream) };
        link.connection.set_reply_bytes_max(REPLY_BYTES_MAX);
        // A user without a password accepts any.
        if target.user.is_some() || target.password.is_some() {
            link.log_in()?;
        }
        Ok(link)
    }

    /// Runs a command. An ordinary error reply has the kind `Refused`.
    pub fn call(&mut self, command: &[&str]) -> Result<Value, Failure> {
        self.connection.call(command).map_err(|error| explain(&self.target, error))
    }

    /// Runs a command that replies with text. The text is not escaped.
    pub fn text(&mut self, command: &[&str]) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(self.call(command)?.as_bytes().unwrap_or_default()).into_owned())
    }

    /// Asks for the status, and waits for the first one of a server that has just started.
    pub fn report(&mut self) -> Result<Report, Failure> {
        let deadline = Instant::now() + self.target.timeout.mul_f64(0.9);
        let reply = loop {
            match self.connection.call(["PINION", "STATUS"]) {
                Err(Error::Server(text)) if text.starts_with("TRYAGAIN") && Instant::now() < deadline => {
                    thread::sleep(RETRY_DELAY);
                }
                Err(Error::Server(text)) if text.starts_with("ERR unknown") => return Err(self.unsupported(&text)),
                reply => break reply.map_err(|error| explain(&self.target, error))?,
            }
        };
        Report::parse(reply.as_bytes().unwrap_or_default()).map_err(|error| {
            let (address, error) = (&self.target.address, printable(error.to_string().as_bytes()));
            Kind::Unsupported.because(format!("cannot read the status of {address}: {error}; upgrade pinion-ctl"))
        })
    }

    /// The connection, without a limit on the size of replies.
    pub fn into_connection(mut self) -> Connection {
        self.connection.set_reply_bytes_max(usize::MAX);
        self.connection
    }

    fn log_in(&mut self) -> Result<(), Failure> {
        let Target { address, user, password, .. } = &self.target;
        let name = printable(user.as_deref().unwrap_or("default").as_bytes());
        match self.connection.login(user.as_deref().unwrap_or_default(), password.as_deref().unwrap_or_default()) {
            Ok(()) => Ok(()),
            Err(Error::Server(text)) if text.contains("without any password configured") => Ok(()),
            Err(Error::Server(text)) if text.starts_with("WRONGPASS") => Err(Kind::Login.because(match password {
                Some(_) => format!("{address} rejects the password of the user {name}; check both"),
                None => format!("{address} needs the password of the user {name}; {PASSWORD_HINT}"),
            })),
            // This reply quotes the arguments.
            Err(Error::Server(text)) if text.starts_with("ERR unknown") => Err(self.unsupported(&text)),
            Err(error) => Err(explain(&self.target, error)),
        }
    }

    fn unsupported(&self, reply: &str) -> Failure {
        let address = &self.target.address;
        Kind::Unsupported.because(match reply.starts_with("ERR unknown subcommand") {
            true => format!("{address} {IS_OLDER}"),
            false => format!("{address} is not a Pinion server; use redis-cli for Redis and Valkey"),
        })
    }
}

impl Report {
    fn parse(bytes: &[u8]) -> Result<Report, serde_json::Error> {
        let mut json = serde_json::Value::Object(serde_json::from_slice(bytes)?);
        escape(&mut json);
        Ok(Report { status: Status::deserialize(&json)?, json })
    }
}

/// A field of a map, which RESP2 sends as an array of names and values.
pub fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    map.items().as_chunks::<2>().0.iter().find(|[key, _]| key.as_str() == Some(name)).map(|[_, value]| value)
}

/// A string field of a map, escaped.
pub fn text_field(map: &Value, name: &str) -> String {
    printable(field(map, name).and_then(Value::as_bytes).unwrap_or_default())
}

/// A field of a map that is a number and not negative.
pub fn number_field(map: &Value, name: &str) -> Option<u64> {
    field(map, name)?.as_integer()?.try_into().ok()
}

/// A field of INFO or CLUSTER INFO.
pub fn info_field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// A numeric field of INFO; 0 if it is missing.
pub fn info_number(info: &str, name: &str) -> u64 {
    info_field(info, name).and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub fn has_ssd_tier(info: &str) -> bool {
    info_field(info, "l2_state").is_some_and(|state| state != "none")
}

/// The failure of a server that has been silent for the whole timeout.
pub fn timed_out(target: &Target) -> Failure {
    Kind::Unreachable.because(format!("{} does not answer within {} s", target.address, target.timeout.as_secs_f32()))
}

const PASSWORD_HINT: &str = "set PINION_PASSWORD, or give --password-file";

fn connect(target: &Target) -> io::Result<Stream> {
    let (stream, host) = match &target.address {
        Address::Tcp(host, port) => (Stream::connect((host.as_str(), *port), target.timeout)?, host.as_str()),
        Address::Unix(path) => (Stream::connect_unix(path, target.timeout)?, ""),
    };
    let Some(tls) = &target.tls else { return Ok(stream) };
    stream.with_tls(tls.connect(tls::Target::Server, target.server_name.as_deref().unwrap_or(host))?)
}

/// Turns an error of a connection into a line for the operator.
pub fn explain(target: &Target, error: Error) -> Failure {
    let address = &target.address;
    let closed = || {
        let hint = if target.tls.is_some() { "is this its TLS port?" } else { "if this is a TLS port, add --tls" };
        Kind::Unreachable.because(format!("{address} closed the connection; {hint}"))
    };
    match error {
        Error::Timeout => timed_out(target),
        Error::Closed => closed(),
        Error::Io(error) if error.kind() == io::ErrorKind::ConnectionReset => closed(),
        Error::Io(error) => match tls::Failure::inside(&error) {
            Some(failure) => explain_tls(address, &failure),
            None => {
                let error = error.to_string();
                let cause = error.split(" (os error").next().unwrap_or_default();
                Kind::Unreachable.because(format!("{address} does not answer: {}", cause.to_lowercase()))
            }
        },
        Error::Protocol(_) | Error::Unexpected(_) => Kind::Unsupported.because(format!(
            "{address} does not speak the Redis protocol; name the port of Redis clients, with --tls if it uses TLS"
        )),
        Error::Server(text) => explain_reply(address, &printable(text.as_bytes())),
    }
}

fn explain_tls(address: &Address, failure: &tls::Failure) -> Failure {
    let cause = with_option_names(&failure.to_string());
    let hint = match &cause {
        _ if failure.is_plaintext() => "; name its TLS port, or connect without TLS",
        cause if cause.contains("requires a client certificate") => "; give --cert and --key",
        _ => "",
    };
    Kind::Login.because(format!("no TLS connection to {address}: {cause}{hint}"))
}

fn explain_reply(address: &Address, reply: &str) -> Failure {
    match reply.split_once(' ').unwrap_or((reply, "")) {
        ("NOAUTH", _) => Kind::Login.because(format!("{address} needs a password; {PASSWORD_HINT}")),
        ("NOPERM", why) => Kind::Login.because(format!("{address} denies access: {why}; grant it with ACL SETUSER")),
        ("ERR", why) if why.starts_with("max number of clients") => {
            Kind::Unreachable.because(format!("{address} accepts no more clients; raise maxclients"))
        }
        ("TRYAGAIN", why) if why.starts_with("the last status sample") => {
            Kind::Unreachable.because(format!("{address} answers requests, {IS_STARVED}"))
        }
        ("ERR", why) => Kind::Refused.because(format!("{address} refuses: {why}")),
        _ => Kind::Refused.because(format!("{address} refuses: {reply}")),
    }
}

/// Escapes all text in a document from a server.
pub fn escape(json: &mut serde_json::Value) {
    match json {
        serde_json::Value::String(text) => *text = printable(text.as_bytes()),
        serde_json::Value::Array(items) => items.iter_mut().for_each(escape),
        serde_json::Value::Object(fields) => fields.values_mut().for_each(escape),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_escaped_and_keeps_unknown_fields() {
        let report = Report::parse(br#"{"problems":[{"summary":"a\u001b[2J"}],"later":1}"#).unwrap();
        assert_eq!(report.status.problems[0].summary, "a\\x1b[2J");
        assert_eq!(report.json["later"], 1);
        assert!(Report::parse(b"[]").is_err() && Report::parse(br#"{"problems":"#).is_err());
    }
}
