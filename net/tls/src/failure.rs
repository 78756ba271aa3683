//! Why a handshake or a session has failed, in words for the log.

use std::sync::Arc;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, OtherError};

/// A fatal error of a session. Its text is a sentence about the peer, which it calls "it".
#[derive(Clone, Debug, PartialEq)]
pub struct Failure(pub(crate) Error);

impl Failure {
    /// The TLS error inside an I/O error of a stream, if there is one.
    pub fn inside(error: &io::Error) -> Option<Failure> {
        let cause = error.get_ref()?;
        cause.downcast_ref().cloned().or_else(|| cause.downcast_ref().cloned().map(Failure))
    }

    /// True if the peer has presented a certificate that is not accepted.
    pub fn is_of_certificate(&self) -> bool {
        matches!(self.0, Error::InvalidCertificate(_))
    }

    /// True if the peer has sent something other than TLS.
    pub fn is_plaintext(&self) -> bool {
        use rustls::InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
        matches!(self.0, Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA,
        };
        match &self.0 {
            _ if self.is_plaintext() => f.write_str("it does not use TLS"),
            Error::InvalidCertificate(CertificateError::Other(fault)) => write!(f, "its certificate {fault}"),
            Error::InvalidCertificate(error) => match WITH_OWN_ALERT.iter().find(|(_, it)| it == error) {
                Some((fault, _)) => write!(f, "its certificate {fault}"),
                None => write!(f, "its certificate cannot be used: {error}"),
            },
            Error::NoCertificatesPresented => f.write_str("it presented no certificate"),
            Error::AlertReceived(CertificateRequired) => f.write_str("it requires a client certificate"),
            Error::AlertReceived(alert @ (UnknownCA | BadCertificate | CertificateExpired | CertificateUnknown)) => {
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

/// Why a certificate is refused. Its text follows the certificate's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    UnknownIssuer,
    Expired,
    NotValidYet,
    Usage,
    OtherHost,
    UnexpectedName,
    NotItsKey,
    Malformed,
    Key,
    Algorithm,
    Extension,
    IssuerValidity,
    IssuerUsage,
    NotAuthority,
    PathLength,
    NameConstraint,
    TooComplex,
}

/// The faults that the peer learns of by a specific alert.
static WITH_OWN_ALERT: [(Fault, CertificateError); 7] = [
    (Fault::UnknownIssuer, CertificateError::UnknownIssuer),
    (Fault::Expired, CertificateError::Expired),
    (Fault::NotValidYet, CertificateError::NotValidYet),
    (Fault::Usage, CertificateError::InvalidPurpose),
    (Fault::OtherHost, CertificateError::NotValidForName),
    (Fault::NotItsKey, CertificateError::BadSignature),
    (Fault::Malformed, CertificateError::BadEncoding),
];

impl Fault {
    pub fn unless(self, is_fine: bool) -> Result<(), Fault> {
        if is_fine { Ok(()) } else { Err(self) }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::UnknownIssuer => "is not signed by a valid CA of tls-ca-cert-file",
            Fault::Expired => "has expired; make a new one",
            Fault::NotValidYet => "is not valid yet; compare the clocks of the hosts",
            Fault::Usage => {
                "is not valid for this side of a connection; create one with \
                 extendedKeyUsage=serverAuth,clientAuth and keyUsage=digitalSignature, and without nsCertType"
            }
            Fault::OtherHost => "is for another host; connect by a name that it lists",
            Fault::UnexpectedName => "has none of the names in tls-expected-peer-name; add one to either",
            Fault::NotItsKey => "does not belong to the key that signed the handshake",
            Fault::Malformed => "is malformed; make a new one",
            Fault::Key => {
                "depends on an unsupported key; use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519"
            }
            Fault::Algorithm => "depends on an unsupported signature; sign with SHA-256, SHA-384 or SHA-512",
            Fault::Extension => {
                "depends on a malformed extension, or on an unknown critical one; remove that extension"
            }
            Fault::IssuerValidity => "depends on a CA that has expired or is not valid yet; renew that CA",
            Fault::IssuerUsage => "depends on a CA that is not valid for this side of a connection; use another CA",
            Fault::NotAuthority => {
                "has an issuer that is not a CA; a CA needs basicConstraints=CA:TRUE and keyUsage=keyCertSign"
            }
            Fault::PathLength => "exceeds the path length that a CA allows; use fewer intermediate CAs",
            Fault::NameConstraint => "has a name outside the name constraints of a CA; use other names or another CA",
            Fault::TooComplex => "has too many issuers; remove those that it does not need",
        })
    }
}

impl std::error::Error for Fault {}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Error {
        let specific = WITH_OWN_ALERT.iter().find(|(it, _)| *it == fault).map(|(_, error)| error.clone());
        specific.unwrap_or_else(|| CertificateError::Other(OtherError(Arc::new(fault)))).into()
    }
}
