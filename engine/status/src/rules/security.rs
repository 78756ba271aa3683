//! Rules about certificates, secrets and logins.

use super::found;
use crate::Severity::{Critical, Notice, Warning};
use crate::text::{count, duration};
use crate::{Certificate, Problem, Status};

/// A certificate is reported when its lifetime divided by this is left. The usual tools have renewed it by then.
const LIFETIME_DIVISOR: u64 = 10;
const CERTIFICATE_WARNING_S_MAX: u64 = 14 * 86_400;
const FAILED_LOGINS_MIN: u64 = 5;
const DENIED_MIN: u64 = 10;

pub(super) fn certificate_expiring(status: &Status) -> Option<Problem> {
    let is_due = |it: &&Certificate| {
        let warning_s = (it.lifetime_s.unwrap_or(u64::MAX) / LIFETIME_DIVISOR).min(CERTIFICATE_WARNING_S_MAX);
        it.expires_in_s < warning_s.cast_signed()
    };
    let soonest = status.certificates.iter().filter(is_due).min_by_key(|certificate| certificate.expires_in_s)?;
    let (name, setting) = match soonest.role.as_str() {
        "ca" => ("CA certificate", "tls-ca-cert-file"),
        "client" => ("client certificate", "tls-client-cert-file"),
        _ => ("certificate", "tls-cert-file"),
    };
    let time = duration(soonest.expires_in_s.unsigned_abs());
    let remedy = format!("Replace the file of `{setting}`. The server reads it by itself.");
    match soonest.expires_in_s {
        ..0 => found(Critical, format!("The {name} expired {time} ago"), remedy),
        0.. => found(Warning, format!("The {name} expires in {time}"), remedy),
    }
}

pub(super) fn reload_failed(status: &Status) -> Option<Problem> {
    let failed = Some(&status.security.failed_reloads).filter(|failed| !failed.is_empty())?;
    found(
        Warning,
        format!("A changed file cannot be used: {}", failed.join(", ")),
        "The old content stays in use, but a restart may fail. The server's log says what to correct.",
    )
}

pub(super) fn old_secret_valid(status: &Status) -> Option<Problem> {
    status.security.is_old_secret_valid.then_some(())?;
    found(
        Warning,
        "The cluster's old secret is still valid, because some node lacks the new one",
        "Start the nodes that are down, or remove them with `CLUSTER FORGET`.",
    )
}

pub(super) fn peer_name_unchecked(status: &Status) -> Option<Problem> {
    status.security.is_peer_name_unchecked.then_some(())?;
    found(
        Notice,
        "TLS links to other servers accept a certificate for any name",
        "If the CA also signs certificates for other services, set `tls-expected-peer-name`.",
    )
}

pub(super) fn failed_logins(status: &Status) -> Option<Problem> {
    let failed = Some(status.errors.failed_logins).filter(|failed| *failed >= FAILED_LOGINS_MIN)?;
    found(
        Warning,
        format!("{} logins with a wrong password in the last minute", count(failed)),
        "`ACL LOG` shows the user and the client. Update its password, or block its address.",
    )
}

pub(super) fn access_denied(status: &Status) -> Option<Problem> {
    let denied = Some(status.errors.denied).filter(|denied| *denied >= DENIED_MIN)?;
    found(
        Warning,
        format!("ACL rules denied {} requests in the last minute", count(denied)),
        "`ACL LOG` shows the user and what it tried. Fix the client, or grant the right with `ACL SETUSER`.",
    )
}
