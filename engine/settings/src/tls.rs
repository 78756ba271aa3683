//! TLS settings: their value types, their cross-checks, and the configuration that follows from them.

use std::path::PathBuf;
use std::time::Duration;

use cache::config::{Named, Secret};
use tls::{ClientAuth, KeyPairFiles, LoadError, NameField, Options};

use super::{InvalidValue, Runtime, Settings};

/// The value of `tls-auth-clients` and of `tls-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Not used.
    No,
    /// Used if the peer does.
    Optional,
    /// Required.
    Yes,
}

impl Named for Requirement {
    const ALL: &'static [Requirement] = &[Requirement::No, Requirement::Yes, Requirement::Optional];

    fn name(self) -> &'static str {
        match self {
            Requirement::No => "no",
            Requirement::Optional => "optional",
            Requirement::Yes => "yes",
        }
    }
}

/// The field of a client certificate that names the client's user, if any does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserField(pub Option<NameField>);

impl Named for UserField {
    const ALL: &'static [UserField] = &[
        UserField(None),
        UserField(Some(NameField::CommonName)),
        UserField(Some(NameField::Uri)),
        UserField(Some(NameField::Dns)),
    ];

    fn name(self) -> &'static str {
        match self.0 {
            None => "off",
            Some(NameField::CommonName) => "CN",
            Some(NameField::Uri) => "URI",
            Some(NameField::Dns) => "DNS",
        }
    }
}

impl Settings {
    /// True if clients can connect with TLS.
    pub fn has_tls_ports(&self) -> bool {
        [self.tls_port, self.tls_memcached_port, self.tls_direct_ports] != [0; 3]
    }

    /// Whether links between this node and others use TLS.
    pub fn node_tls(&self) -> Requirement {
        if self.cluster_enabled { self.tls_cluster } else { Requirement::No }
    }

    /// Reads the certificate and key files; `None` if nothing uses TLS.
    ///
    /// # Errors
    /// A file or a choice cannot be used.
    pub fn load_tls(&self) -> Result<Option<tls::Config>, LoadError> {
        let is_node = self.node_tls() != Requirement::No;
        if !(self.has_tls_ports() || self.tls_metrics || self.tls_replication || is_node) {
            return Ok(None);
        }
        let pair = |certificate: &Option<PathBuf>, key: &Option<PathBuf>, passphrase: &Secret| {
            Some(KeyPairFiles {
                certificate: certificate.clone()?,
                key: key.clone()?,
                passphrase: passphrase.expose().map(str::to_owned),
            })
        };
        let options = Options {
            server: pair(&self.tls_cert_file, &self.tls_key_file, &self.tls_key_file_pass),
            client: pair(&self.tls_client_cert_file, &self.tls_client_key_file, &self.tls_client_key_file_pass),
            ca_file: self.tls_ca_cert_file.clone(),
            ca_directory: self.tls_ca_cert_dir.clone(),
            client_auth: match self.tls_auth_clients {
                Requirement::No => ClientAuth::No,
                Requirement::Optional => ClientAuth::Optional,
                Requirement::Yes => ClientAuth::Required,
            },
            protocols: self.tls_protocols.clone(),
            ciphers: self.tls_ciphers.clone(),
            ciphersuites: self.tls_ciphersuites.clone(),
            session_timeout: if self.tls_session_caching { self.tls_session_cache_timeout } else { Duration::ZERO },
            is_node,
            expected_peer_names: self.tls_expected_peer_name.split_whitespace().map(str::to_owned).collect(),
        };
        tls::Config::load(&options).map(Some)
    }

    /// Rejects a use of TLS that lacks one of its files, or that conflicts with another setting.
    pub(super) fn check_tls(&self) -> Result<(), (&'static str, InvalidValue)> {
        let certificate = ("tls-cert-file", self.tls_cert_file.is_some());
        let key = ("tls-key-file", self.tls_key_file.is_some());
        let ca = ("tls-ca-cert-file", self.tls_ca_cert_file.is_some() || self.tls_ca_cert_dir.is_some());
        let client_certificate = ("tls-client-cert-file", self.tls_client_cert_file.is_some());
        let client_key = ("tls-client-key-file", self.tls_client_key_file.is_some());
        let uses: [(_, _, &[_]); _] = [
            ("tls-cluster", self.tls_cluster != Requirement::No, &[certificate, key, ca]),
            ("tls-port", self.tls_port != 0, &[certificate, key]),
            ("tls-memcached-port", self.tls_memcached_port != 0, &[certificate, key]),
            ("tls-direct-ports", self.tls_direct_ports != 0, &[certificate, key]),
            ("tls-metrics", self.tls_metrics, &[certificate, key]),
            ("tls-replication", self.tls_replication, &[ca]),
            (client_certificate.0, client_certificate.1, &[client_key]),
            (client_key.0, client_key.1, &[client_certificate]),
        ];
        for (setting, _, files) in uses.into_iter().filter(|(_, is_used, _)| *is_used) {
            let missing: Vec<&str> = files.iter().filter(|(_, is_set)| !is_set).map(|(name, _)| *name).collect();
            if !missing.is_empty() {
                let hint = "docs/operate/tls.md explains how to create the files";
                return Err((setting, InvalidValue::new(format!("also requires {}", missing.join(", ")), hint)));
            }
        }
        let conflicts = [
            (
                self.has_tls_ports() && self.tls_auth_clients != Requirement::No && !ca.1,
                ("tls-auth-clients", "needs tls-ca-cert-file to verify client certificates"),
                "name the CA's certificate, or set tls-auth-clients to no",
            ),
            (
                self.tls_auth_clients_user.0.is_some() && self.tls_auth_clients == Requirement::No,
                ("tls-auth-clients-user", "clients are not asked for a certificate"),
                "set tls-auth-clients to yes or optional",
            ),
            (
                self.cluster_enabled && self.tls_replication && self.tls_cluster == Requirement::No,
                ("tls-replication", "in a cluster, tls-cluster encrypts replication"),
                "set tls-cluster to yes",
            ),
            (
                self.tls_port != 0 && self.tls_port == self.port,
                ("tls-port", "it is the same as port"),
                "set port to 0 to accept only TLS, or choose another port",
            ),
            (
                self.tls_memcached_port != 0 && self.tls_memcached_port == self.memcached_port,
                ("tls-memcached-port", "it is the same as memcached-port"),
                "set memcached-port to 0 to accept only TLS, or choose another port",
            ),
            (
                self.runtime == Runtime::Glommio && self.has_tls_ports(),
                ("runtime", "glommio does not support TLS"),
                "set runtime to auto",
            ),
        ];
        match conflicts.into_iter().find(|(is_set, ..)| *is_set) {
            Some((_, (setting, reason), hint)) => Err((setting, InvalidValue::new(reason, hint))),
            None => Ok(()),
        }
    }
}
