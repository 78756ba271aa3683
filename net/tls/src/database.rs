//! The client side of TLS to a database, with the levels of verification that libpq has.
//!
//! Unlike links between cache servers, it can check the name that was dialed, or check nothing at all.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate::{Certificate, NameField, Side};
use crate::config::OwnKey;
use crate::failure::Fault;
use crate::files::{Identity, LoadError, Source};
use crate::names::matches_host;
use crate::options::{KeyPairFiles, Options};
use crate::signatures::{Algorithm, Hash};
use crate::trust::Trust;

/// What a connection to a database checks and presents. Errors use libpq's names for the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseOptions {
    /// The trusted certificates. Without them any certificate is accepted.
    pub ca_file: Option<PathBuf>,
    /// The certificate must also be issued for the host that is connected to.
    pub checks_name: bool,
    /// The client's certificate.
    pub client: Option<KeyPairFiles>,
    /// TLS 1.2 is refused.
    pub needs_version_1_3: bool,
}

impl DatabaseOptions {
    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn load(&self) -> Result<ClientConfig, LoadError> {
        let (provider, now) = (Arc::new(crate::suites::provider(&Options::default())?), UnixTime::now());
        let mut listed = Vec::new();
        if let Some(source) = self.ca_file.as_deref().map(|path| Source("sslrootcert", path)) {
            listed = source.certificates()?;
            source.check_listed(&listed, &listed, now)?;
        }
        let client = self.client.as_ref().map(|files| Identity::read(files, ["sslcert", "sslkey"], &listed, now));
        let trust = Trust::new(listed);
        let key = OwnKey(client.transpose()?.map(|identity| identity.key));
        let verifier = Verifier { trust, checks_chain: self.ca_file.is_some(), checks_name: self.checks_name };
        let versions = if self.needs_version_1_3 { &[&TLS13][..] } else { &[&TLS13, &TLS12] };
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
        let builder = builder.expect("the default provider has suites for both versions").dangerous();
        let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = builder.with_client_cert_resolver(Arc::new(key));
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// The `tls-server-end-point` channel binding of RFC 5929: a hash of the server's certificate. `None` if its signature
/// algorithm has no hash function of its own.
pub fn server_end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let hash = match Certificate::parse(certificate)?.algorithm? {
        Algorithm::Ecdsa(hash) | Algorithm::Pkcs1(hash) => hash,
        Algorithm::Sha1 => Hash::Sha256,
        Algorithm::Ed25519 | Algorithm::Pss(..) => return None,
    };
    Some(hash.of(certificate).as_ref().to_vec())
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    checks_chain: bool,
    checks_name: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.checks_chain {
            self.trust.check(Side::Server, leaf, intermediates, now)?;
        }
        if self.checks_name && !Certificate::parse(leaf).is_some_and(|leaf| is_issued_for(&leaf, &name.to_str())) {
            return Err(Fault::OtherHost.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

/// As in libpq, the common name counts only if there is no alternative name of the host's kind.
pub(crate) fn is_issued_for(certificate: &Certificate, host: &str) -> bool {
    let (mut names, addresses) = (certificate.names(NameField::Dns), certificate.addresses());
    let address = host.parse::<IpAddr>().ok();
    if if address.is_some() { addresses.is_empty() } else { names.is_empty() } {
        names.extend(certificate.names(NameField::CommonName));
    }
    match address {
        Some(address) => addresses.contains(&address) || names.iter().any(|name| name == host),
        None => names.iter().any(|name| matches_host(name, host)),
    }
}
