//! Why a handshake or a session has failed, in words for the log.

use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error};

/// A fatal error of a session. Its text is a sentence about the peer, which it calls "it".
#[derive(Clone, Debug, PartialEq)]
pub struct Failure(pub(crate) Error);

impl Failure {
    /// The TLS error inside an I/O error of a stream, if there is one.
    pub fn inside(error: &io::Error) -> Option<Failure> {
        let cause = error.get_ref()?;
        cause.downcast_ref().cloned().or_else(|| cause.downcast_ref().cloned().map(Failure))
    }

    /// True if the peer has sent something other than TLS.
    pub fn is_plaintext(&self) -> bool {
        use rustls::InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
        matches!(self.0, Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, UnknownCA};
        match &self.0 {
            _ if self.is_plaintext() => f.write_str("it does not use TLS"),
            error @ Error::InvalidCertificate(_) => write!(f, "its certificate {}", certificate_fault(error)),
            Error::NoCertificatesPresented => f.write_str("it presented no certificate"),
            Error::AlertReceived(CertificateRequired) => f.write_str("it requires a client certificate"),
            Error::AlertReceived(alert @ (UnknownCA | BadCertificate | CertificateExpired)) => {
                write!(f, "it does not accept our certificate ({alert:?})")
            }
            Error::AlertReceived(alert) => write!(f, "it ended the connection with the alert {alert:?}"),
            Error::PeerIncompatible(why) => {
                write!(f, "it supports none of our protocol versions or ciphers ({why:?})")
            }
            other => other.fmt(f),
        }
    }
}

impl std::error::Error for Failure {}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, failure)
    }
}

/// Describes a certificate error, as a phrase that follows the certificate's name.
pub(crate) fn certificate_fault(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else { return format!("cannot be used: {error}") };
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a valid CA of tls-ca-cert-file".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired; make a new one".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; compare the clocks of the hosts".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not valid for this side of a connection; create one with extendedKeyUsage=serverAuth,clientAuth"
                .to_owned()
        }
        CertificateError::NotValidForName => "is for another host; connect by a name that it lists".to_owned(),
        CertificateError::Other(cause) if cause.to_string().contains("CaUsedAsEndEntity") => {
            "is marked as a CA and is not in tls-ca-cert-file; create one with basicConstraints=CA:FALSE".to_owned()
        }
        CertificateError::Other(cause) => format!("cannot be used: {cause}; see docs/operate/tls.md"),
        other => format!("cannot be used: {other}; see docs/operate/tls.md"),
    }
}
