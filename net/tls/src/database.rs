//! The client side of TLS to a database, with the levels of verification that libpq has.
//!
//! Unlike links between cache servers, it can check the host name, or check nothing at all.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate::{Certificate, NameField};
use crate::config::OwnKey;
use crate::files::{Identity, LoadError, Source};
use crate::options::{KeyPairFiles, Options};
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
        let read = |path: &Path| Source("sslrootcert", path).certificates();
        let trust = Trust::new(self.ca_file.as_deref().map(read).transpose()?.unwrap_or_default(), &provider, now);
        let client = self.client.as_ref().map(|files| Identity::read(files, ["sslcert", "sslkey"], &provider, now));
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
    use ring::digest::{SHA256, SHA384, SHA512, digest};
    let algorithm = match &Certificate::parse(certificate)?.signature_algorithm()[..] {
        // RSA and ECDSA. SHA-256 also stands in for SHA-1.
        "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" | "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => &SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &SHA512,
        _ => return None,
    };
    Some(digest(algorithm, certificate).as_ref().to_vec())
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
        if self.checks_chain && !self.trust.has_version_1_chain((leaf, intermediates), now) {
            self.trust.check_server((leaf, intermediates), now)?;
        }
        if self.checks_name && !Certificate::parse(leaf).is_some_and(|leaf| is_issued_for(&leaf, &name.to_str())) {
            return Err(CertificateError::NotValidForName.into());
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
fn is_issued_for(certificate: &Certificate, host: &str) -> bool {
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

/// A leading `*` stands for exactly one label.
fn matches_host(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && rest.eq_ignore_ascii_case(domain),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        for (name, host, expected) in [
            ("db.example", "DB.example", true),
            ("*.example", "db.example", true),
            ("*.example", "a.db.example", false),
            ("*.example", "example", false),
            ("d*.example", "db.example", false),
            ("db.example", "db.example.org", false),
        ] {
            assert_eq!(matches_host(name, host), expected, "{name} {host}");
        }
    }
}
