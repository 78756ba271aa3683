//! The inputs of a TLS configuration. They correspond to Redis's `tls-*` settings.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// They are not asked for one.
    No,
    /// A certificate is verified if the client presents one.
    Optional,
    /// A client without a valid certificate is rejected.
    #[default]
    Required,
}

/// A certificate and its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPairFiles {
    /// The certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The key. It may be the same file.
    pub key: PathBuf,
    /// Decrypts the key. It is ignored if the key is not encrypted.
    pub passphrase: Option<String>,
}

impl fmt::Debug for KeyPairFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPairFiles")
            .field("certificate", &self.certificate)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

/// The files and choices of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The identity on incoming connections. Without one, every incoming handshake fails.
    pub server: Option<KeyPairFiles>,
    /// The identity on outgoing connections, if it differs.
    pub client: Option<KeyPairFiles>,
    /// A file of trusted certificates.
    pub ca_file: Option<PathBuf>,
    /// A directory of such files.
    pub ca_directory: Option<PathBuf>,
    /// The certificate of a server or of another node must have one of these names or addresses. Empty allows all.
    pub expected_peer_names: Vec<String>,
    /// Applies to [`crate::Service::Clients`].
    pub client_auth: ClientAuth,
    /// Protocol versions, separated by spaces. Empty allows TLS 1.2 and 1.3.
    pub protocols: String,
    /// An OpenSSL cipher list for TLS 1.2. Empty allows all.
    pub ciphers: String,
    /// The cipher suites for TLS 1.3, separated by colons. Empty allows all.
    pub ciphersuites: String,
    /// How long a client can resume a session. Zero disables resumption.
    pub session_timeout: Duration,
    /// This server is a cluster node, so nodes with the same CAs must accept both of its identities.
    pub is_node: bool,
}
