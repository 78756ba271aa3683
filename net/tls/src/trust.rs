//! Decides which certificates of peers are accepted.
//!
//! rustls's own verifier comes first. It rejects two kinds of certificates that `openssl` makes by default and that
//! Redis accepts, so these are checked here:
//!
//! - A certificate that is itself in the CA file, such as a self-signed one.
//! - An X.509 version 1 certificate that a CA in that file has signed directly.
//!
//! Invariants
//! - In every case the certificate is within its validity, and the peer proves that it has the key.
//! - A listed certificate vouches for others only if it is a CA and has not expired. rustls checks neither.

use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use crate::certificate::Certificate;

/// With more CAs than this, their names are not sent to clients. A system's bundle would add tens of kilobytes to
/// every handshake.
const HINTS_MAX: usize = 16;

/// A set of trusted certificates. An empty set rejects every peer.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    certificates: Arc<[CertificateDer<'static>]>,
    /// Rebuilt when one of them expires.
    authorities: Arc<Mutex<Arc<Authorities>>>,
    hints: Vec<DistinguishedName>,
    provider: Arc<CryptoProvider>,
    algorithms: WebPkiSupportedAlgorithms,
    /// A client without a certificate is rejected.
    pub is_mandatory: bool,
}

/// The trusted certificates that may sign others at some time.
#[derive(Debug)]
struct Authorities {
    parsed: Vec<Certificate>,
    roots: Arc<RootCertStore>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    /// When the first of them expires, in Unix seconds.
    until_s: u64,
}

impl Authorities {
    fn among(certificates: &[CertificateDer<'static>], provider: &Arc<CryptoProvider>, now: UnixTime) -> Authorities {
        let (parsed, encoded): (Vec<_>, Vec<_>) = certificates
            .iter()
            .filter_map(|der| Some((Certificate::parse(der)?, der.clone())))
            .filter(|(certificate, _)| certificate.is_authority() && certificate.expires_at_s() >= now.as_secs())
            .unzip();
        let roots = Arc::new(root_store(encoded));
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let until_s = parsed.iter().map(Certificate::expires_at_s).min().unwrap_or(u64::MAX);
        Authorities { parsed, roots, clients: clients.build().ok(), until_s }
    }
}

fn root_store(certificates: Vec<CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}

impl Trust {
    /// Certificates that cannot be parsed are skipped.
    pub fn new(certificates: Vec<CertificateDer<'static>>, provider: &Arc<CryptoProvider>, now: UnixTime) -> Trust {
        let authorities = Arc::new(Mutex::new(Arc::new(Authorities::among(&certificates, provider, now))));
        let is_few = certificates.len() <= HINTS_MAX;
        Trust {
            hints: if is_few { root_store(certificates.clone()).subjects() } else { Vec::new() },
            certificates: certificates.into(),
            authorities,
            provider: Arc::clone(provider),
            algorithms: provider.signature_verification_algorithms,
            is_mandatory: true,
        }
    }

    pub fn check_server(
        &self,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
    ) -> Result<(), Error> {
        let roots = &self.authorities(now).roots;
        let verify = |leaf| verify_server_cert_signed_by_trust_anchor(&leaf, roots, chain.1, now, self.algorithms.all);
        ParsedCertificate::try_from(chain.0)
            .and_then(verify)
            .or_else(|error| self.check_exceptions(chain.0, now, error))
    }

    /// True for a version 1 certificate that a trusted CA has signed through one intermediate, which is what
    /// PostgreSQL's manual makes.
    pub fn has_version_1_chain(&self, chain: (&CertificateDer<'_>, &[CertificateDer<'_>]), now: UnixTime) -> bool {
        let Some(leaf) = Certificate::parse_version_1(chain.0) else { return false };
        let (roots, algorithms) = (&self.authorities(now).parsed, self.algorithms.all);
        let is_link = |middle: Certificate| {
            middle.is_authority()
                && middle.check_validity(now).is_ok()
                && leaf.is_issued_by(&middle, algorithms)
                && roots.iter().any(|root| root.allows_intermediates() && middle.is_issued_by(root, algorithms))
        };
        leaf.check_validity(now).is_ok() && chain.1.first().and_then(|der| Certificate::parse(der)).is_some_and(is_link)
    }

    pub fn check_client(
        &self,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
    ) -> Result<(), Error> {
        let verified = match &self.authorities(now).clients {
            Some(clients) => clients.verify_client_cert(chain.0, chain.1, now).map(drop),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        verified.or_else(|error| self.check_exceptions(chain.0, now, error))
    }

    fn authorities(&self, now: UnixTime) -> Arc<Authorities> {
        let mut current = self.authorities.lock().unwrap_or_else(PoisonError::into_inner);
        if now.as_secs() > current.until_s {
            *current = Arc::new(Authorities::among(&self.certificates, &self.provider, now));
        }
        Arc::clone(&current)
    }

    /// Decides on a certificate that rustls has rejected with `error`.
    fn check_exceptions(&self, leaf: &CertificateDer<'_>, now: UnixTime, error: Error) -> Result<(), Error> {
        if self.certificates.iter().any(|trusted| trusted == leaf) {
            return Certificate::parse(leaf).ok_or(error)?.check_validity(now);
        }
        let leaf = Certificate::parse_version_1(leaf).ok_or(error)?;
        if !self.authorities(now).parsed.iter().any(|issuer| leaf.is_issued_by(issuer, self.algorithms.all)) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        leaf.check_validity(now)
    }

    fn check_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms).or_else(|error| {
            let leaf = Certificate::parse_version_1(leaf).ok_or(error)?;
            let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
            let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
            match algorithms.any(|algorithm| leaf.has_signed(message, signed.signature(), *algorithm)) {
                true => Ok(HandshakeSignatureValid::assertion()),
                false => Err(CertificateError::BadSignature.into()),
            }
        })
    }

    fn check_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms).or_else(|error| {
            let key = Certificate::parse_version_1(leaf).ok_or(error)?.public_key();
            crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
        })
    }
}

/// Implements the methods that both verifier traits have.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_tls12_signature(message, leaf, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_tls13_signature(message, leaf, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// The server's name is not checked. Nodes keep their certificates when their addresses change.
impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_server((leaf, intermediates), now).map(|()| ServerCertVerified::assertion())
    }

    signature_checks!();
}

impl ClientCertVerifier for Trust {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_client((leaf, intermediates), now).map(|()| ClientCertVerified::assertion())
    }

    signature_checks!();
}
