//! Turns an error of `object_store` into a kind and one line for the operator.
//!
//! The body of an S3 error may echo the signed request, including its session token. Only its error code is kept.

use std::error::Error;
use std::fmt;

use object_store::client::{HttpError, HttpErrorKind};

use crate::Url;
use crate::responses::Rejected;

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The object does not exist. The response to a HEAD request does not tell this from `NoSuchBucket`.
    NotFound,
    /// The bucket or the root directory does not exist.
    NoSuchBucket,
    /// The object exists already, or a condition of the request does not hold.
    Conflict,
    /// The object still has the ETag that the request names.
    NotModified,
    /// The credentials are wrong or lack a permission.
    Refused,
    /// The service asks for fewer requests.
    Throttled,
    /// There was no complete response in time. A write may still take effect.
    Timeout,
    /// No connection could be opened.
    Unreachable,
    /// Anything else, such as a truncated response. A write may have taken effect.
    Other,
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The cause.
    pub kind: FailureKind,
    /// One line that names the bucket and the cause. It contains no secret and no S3 object name.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Failure {
    pub(crate) fn new(url: &Url, error: &object_store::Error) -> Failure {
        let (kind, reason) = match url {
            Url::S3 { .. } => of_s3(error),
            Url::File(_) => of_file(error),
        };
        Failure { kind, message: format!("{url}: {reason}") }
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source())
}

/// The innermost cause, as one short line without a response body. Parsers quote the text that they reject.
fn root_cause(error: &object_store::Error) -> String {
    let text = causes(error).last().map(ToString::to_string).unwrap_or_default();
    text.chars().take_while(|it| !matches!(it, '<' | '"' | '`') && !it.is_control()).take(200).collect()
}

fn of_object(error: &object_store::Error) -> Option<(FailureKind, String)> {
    let (kind, reason) = match error {
        object_store::Error::NotFound { .. } => (FailureKind::NotFound, "no such object"),
        object_store::Error::AlreadyExists { .. } => (FailureKind::Conflict, "the object exists already"),
        object_store::Error::Precondition { .. } => (FailureKind::Conflict, "the object has changed"),
        object_store::Error::NotModified { .. } => (FailureKind::NotModified, "the object has not changed"),
        _ => return None,
    };
    Some((kind, reason.into()))
}

fn of_file(error: &object_store::Error) -> (FailureKind, String) {
    let mut of_system = causes(error).filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    let is_refused = of_system.any(|error| error.kind() == std::io::ErrorKind::PermissionDenied);
    let kind = if is_refused { FailureKind::Refused } else { FailureKind::Other };
    of_object(error).unwrap_or_else(|| (kind, root_cause(error)))
}

fn of_s3(error: &object_store::Error) -> (FailureKind, String) {
    if let Some(Rejected(why)) = causes(error).find_map(|cause| cause.downcast_ref()) {
        return (FailureKind::Other, format!("{why}; check bucket-endpoint, and any proxy in front of it"));
    }
    if let Some(http) = causes(error).find_map(|cause| cause.downcast_ref::<HttpError>()) {
        return match http.kind() {
            HttpErrorKind::Timeout => (FailureKind::Timeout, "the request timed out".into()),
            HttpErrorKind::Connect => {
                let cause = root_cause(error);
                let setting = if cause.contains("UnknownIssuer") { "bucket-ca-file" } else { "bucket-endpoint" };
                (FailureKind::Unreachable, format!("cannot connect: {cause}; check {setting}"))
            }
            _ => (FailureKind::Other, format!("the transfer was interrupted: {}", root_cause(error))),
        };
    }
    // `object_store` keeps the type that holds the status and the body private.
    let text = error.to_string();
    let word_after = |marker: &str| -> String {
        let rest = text.rsplit_once(marker).map_or("", |(_, rest)| rest);
        rest.chars().take_while(char::is_ascii_alphanumeric).take(64).collect()
    };
    let (status, code) = (word_after("non-2xx status code: "), word_after("<Code>"));
    let detail = format!("HTTP {status} {code}");
    let (kind, reason, hint) = match (status.as_str(), code.as_str()) {
        (_, "NoSuchBucket") => (FailureKind::NoSuchBucket, "the bucket does not exist", "; create it"),
        (_, "RequestTimeTooSkewed") => (FailureKind::Refused, "the request was refused", "; correct this host's clock"),
        (_, "AuthorizationHeaderMalformed" | "PermanentRedirect") => return wrong_region(),
        _ if text.contains("redirect without LOCATION") => return wrong_region(),
        (_, "InvalidObjectState") => (FailureKind::Refused, "the object is archived", "; restore it"),
        ("507", _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            (FailureKind::Other, "the bucket is full", "; free some space")
        }
        ("401" | "403", _) | (_, "ExpiredToken" | "InvalidToken" | "InvalidTokenId") => {
            (FailureKind::Refused, "access was refused", "; check the access key and its permissions")
        }
        ("429" | "503", _) | (_, "SlowDown") => (FailureKind::Throttled, "the service is throttling requests", ""),
        _ if let Some(known) = of_object(error) => return known,
        ("", "") => return (FailureKind::Other, root_cause(error)),
        _ => (FailureKind::Other, "the request failed", ""),
    };
    (kind, format!("{reason} ({}){hint}", detail.trim_end()))
}

fn wrong_region() -> (FailureKind, String) {
    (FailureKind::Refused, "the bucket is in another region; set bucket-region".into())
}
