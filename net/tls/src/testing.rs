//! The certificate checks without files or a handshake, for the fuzz target and for the comparison with OpenSSL.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::{Certificate, Side};
use crate::failure::Fault;
use crate::signatures::SCHEMES;
use crate::trust::Trust;
use crate::{NameField, database, paths};

/// A peer's certificates in DER, and what they are checked against.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its own certificate.
    pub leaf: Vec<u8>,
    /// The other certificates that it sends.
    pub sent: Vec<Vec<u8>>,
    /// The trusted certificates.
    pub listed: Vec<Vec<u8>>,
    /// Otherwise it is a client.
    pub is_server: bool,
    /// An entry of `tls-expected-peer-name`.
    pub expected_name: Option<String>,
    /// In Unix seconds.
    pub now_s: u64,
}

impl Peer {
    /// Checks the certificates as a handshake does.
    ///
    /// # Errors
    /// The name of the fault, such as `Expired`.
    pub fn verify(&self) -> Result<(), String> {
        let listed = self.listed.iter().map(|der| Certificate::parse(der)).collect::<Option<_>>();
        let verdict = listed.ok_or(Fault::Malformed).and_then(|listed| {
            let mut trust = Trust::new(listed);
            trust.expected_names.extend(self.expected_name.clone());
            let sent = Vec::from_iter(self.sent.iter().map(|der| CertificateDer::from(&der[..])));
            trust.check(if self.is_server { Side::Server } else { Side::Client }, &self.leaf, &sent, self.now())
        });
        verdict.map_err(|fault| format!("{fault:?}"))
    }

    /// Runs the other code that reads certificates, and discards the results. `signature` stands for that of the
    /// handshake, in the scheme that `scheme_index` selects.
    pub fn inspect(&self, scheme_index: usize, signature: &[u8]) {
        let Some(leaf) = Certificate::parse(&self.leaf) else { return };
        let host = self.expected_name.as_deref().unwrap_or_default();
        _ = [NameField::CommonName, NameField::Dns, NameField::Uri].map(|field| leaf.names(field));
        _ = (leaf.label(), leaf.has_name(host), database::is_issued_for(&leaf, host));
        _ = database::server_end_point(&self.leaf);
        if let Some((key, (_, algorithm, _))) = leaf.key.as_ref().zip(SCHEMES.get(scheme_index)) {
            key.has_signed(b"handshake", signature, *algorithm);
        }
        let parse = |list: &[Vec<u8>]| Vec::from_iter(list.iter().filter_map(|der| Certificate::parse_trusted(der)));
        let (sent, listed) = (parse(&self.sent), parse(&self.listed));
        paths::issuers(&leaf, &sent, &listed, self.now());
        _ = listed.first().map(|one| paths::verify_listed(one, &listed, self.now()));
    }

    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(self.now_s))
    }
}
