//! Decides which certificates of peers are accepted, as rustls's verifier on both sides.
//!
//! Invariant: a peer needs a valid path to a listed certificate, and proves that it has the key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};

use crate::certificate::{Certificate, Side};
use crate::failure::Fault;
use crate::signatures::SCHEMES;
use crate::{paths, sni};

/// With more CAs than this, their names are not sent to clients. A system's bundle would add tens of kilobytes to
/// every handshake.
const HINTS_MAX: usize = 16;
/// A peer's further certificates are ignored.
const SENT_MAX: usize = 64;

/// A set of trusted certificates. An empty set rejects every peer.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    listed: Arc<[Certificate]>,
    hints: Vec<DistinguishedName>,
    /// A peer needs one of these names, unless there are none.
    pub expected_names: Vec<String>,
    /// A client without a certificate is rejected.
    pub is_mandatory: bool,
    /// The handshake is behind a [`sni::Filter`].
    pub restores_hello: bool,
}

impl Trust {
    pub fn new(listed: Vec<Certificate>) -> Trust {
        let hints = listed.iter().filter(|_| listed.len() <= HINTS_MAX).map(|it| it.subject.encoded.clone().into());
        Trust {
            hints: hints.collect(),
            listed: listed.into(),
            expected_names: Vec::new(),
            is_mandatory: true,
            restores_hello: false,
        }
    }

    pub fn check(&self, side: Side, leaf: &[u8], sent: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Fault> {
        let leaf = Certificate::parse(leaf).ok_or(Fault::Malformed)?;
        let unlisted = sent.iter().take(SENT_MAX).filter(|der| self.listed.iter().all(|it| it.encoded != der[..]));
        paths::verify(
            &leaf,
            &Vec::from_iter(unlisted.filter_map(|der| Certificate::parse(der))),
            &self.listed,
            side,
            now,
        )?;
        let names = &self.expected_names;
        Fault::UnexpectedName.unless(names.is_empty() || names.iter().any(|name| leaf.has_name(name)))
    }
}

fn check_handshake(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Certificate::parse(leaf).ok_or(Fault::Malformed)?.key.ok_or(Fault::Key)?;
    let found = SCHEMES.iter().find(|(scheme, _, kind)| {
        u16::from(*scheme) == u16::from(signed.scheme) && (!is_tls13 || *kind == Some(key.kind))
    });
    let (_, algorithm, _) = found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    Fault::NotItsKey.unless(key.has_signed(message, signed.signature(), *algorithm))?;
    Ok(HandshakeSignatureValid::assertion())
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
            // In this version a client signs the messages themselves, not their hash.
            let restored = self.restores_hello.then(|| sni::restore(message));
            check_handshake(restored.as_deref().unwrap_or(message), leaf, signed, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_handshake(message, leaf, signed, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            SCHEMES.map(|(scheme, ..)| scheme).to_vec()
        }
    };
}

/// The address that was dialed is not checked. Nodes keep their certificates when their addresses change.
impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(Side::Server, leaf, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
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
        self.check(Side::Client, leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}
