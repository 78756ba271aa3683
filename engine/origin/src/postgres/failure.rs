//! Errors of PostgreSQL and of its connections, classified by what the caller can do about them.

use super::Reader;
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// Error messages are cut to this length, because PostgreSQL quotes an invalid value in full.
const ERROR_CHARS_MAX: usize = 400;

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub cause: Cause,
    /// A one-line message that is safe to show to clients.
    pub text: String,
    /// The SQLSTATE; empty unless PostgreSQL has reported the error.
    pub code: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The connection broke, hangs, or leads to the wrong server.
    Lost,
    /// The statement does not fit the schema.
    Schema,
    /// A parameter or a row caused it; the database is healthy.
    Value,
    Other,
}

impl Failure {
    pub fn new(cause: Cause, text: &str) -> Failure {
        Failure { cause, text: one_line(text), code: String::new() }
    }

    pub fn lost(text: &str) -> Failure {
        Failure::new(Cause::Lost, text)
    }

    pub fn schema(text: &str) -> Failure {
        Failure::new(Cause::Schema, text)
    }

    pub fn malformed() -> Failure {
        Failure::lost("the database sent a malformed message; check that the dsn names a PostgreSQL server")
    }

    /// Decodes an ErrorResponse. The detail is left out: it may quote columns that a template does not expose.
    pub fn reported(body: &[u8]) -> Failure {
        let (mut reader, mut is_fatal, mut code, mut message) = (Reader(body), false, String::new(), String::new());
        while let (Some(field), Some(value)) = (reader.byte(), reader.name()) {
            match field {
                b'S' | b'V' => is_fatal |= matches!(value, b"FATAL" | b"PANIC"),
                b'C' => code = one_line(&String::from_utf8_lossy(value)),
                b'M' => message = one_line(&String::from_utf8_lossy(value)),
                _ => {}
            }
        }
        let cause = match code.get(..2) {
            _ if is_fatal => Cause::Lost,
            Some("0A" | "26" | "3F" | "42") => Cause::Schema,
            Some("21" | "22" | "23" | "2F" | "38" | "39" | "44" | "54" | "P0") => Cause::Value,
            _ => Cause::Other,
        };
        Failure { cause, text: format!("{message} (SQLSTATE {code})"), code }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::lost(&format!("error communicating with the database: {error}"))
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        Failure::new(Cause::Other, text)
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        text.as_str().into()
    }
}

/// Gives a connection up as lost if `work` takes longer than `limit`.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(Failure::lost("the database does not answer")))
}

pub(crate) fn one_line(text: &str) -> String {
    text.chars().take(ERROR_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}
