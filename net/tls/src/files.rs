//! Reads certificate and key files, in PEM or DER.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;

use crate::certificate::Certificate;
use crate::failure::certificate_fault;
use crate::options::{KeyPairFiles, Options};

/// The largest file that is read. A system's CA bundle has about 200 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Why a configuration cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError {
    /// The setting to change.
    pub setting: &'static str,
    /// One line with the setting, the problem and its fix.
    pub message: String,
}

impl Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for LoadError {}

/// A file, and the setting that names it.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a>(pub &'static str, pub &'a Path);

impl Source<'_> {
    pub fn error(self, problem: impl Display) -> LoadError {
        LoadError { setting: self.0, message: format!("{} {} {problem}", self.0, self.1.display()) }
    }

    fn unreadable(self, error: &io::Error) -> LoadError {
        self.error(format_args!("cannot be read: {error}; name a file that this user may read"))
    }

    fn read(self) -> Result<Vec<u8>, LoadError> {
        // Opening a pipe could block forever.
        if !fs::metadata(self.1).map_err(|error| self.unreadable(&error))?.is_file() {
            return Err(self.error("is not a regular file"));
        }
        let mut bytes = Vec::new();
        let read = File::open(self.1).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| self.unreadable(&error))? as u64 > FILE_BYTES_MAX {
            return Err(self.error("is larger than 4 MiB; name a certificate or key file"));
        }
        Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
    }

    /// The file's certificates; there is at least one.
    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        let bytes = self.read()?;
        match CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.first().is_some_and(|first| Certificate::parse(first).is_some()) => Ok(found),
            _ if Certificate::parse(&bytes).is_some() => Ok(vec![bytes.into()]),
            Ok(_) | Err(_) => Err(self.error("has no certificate in it, or a damaged one; name a file in PEM")),
        }
    }

    fn key(self) -> Result<PrivateKeyDer<'static>, LoadError> {
        let bytes = self.read()?;
        let text = String::from_utf8_lossy(&bytes);
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(self.error("needs a passphrase; remove it with: openssl pkey -in OLD -out NEW"));
        }
        let key = PrivateKeyDer::from_pem_slice(&bytes).ok().or_else(|| PrivateKeyDer::try_from(bytes).ok());
        key.ok_or_else(|| self.error("has no private key in it; name a file in PEM, without a password"))
    }
}

/// A certificate chain with its key.
#[derive(Clone)]
pub(crate) struct Identity<'a> {
    pub source: Source<'a>,
    pub key: Arc<CertifiedKey>,
    pub expires_at_s: u64,
}

impl Identity<'_> {
    /// Reads the files, which the two `settings` name, and checks that they belong together and are valid at `now`.
    pub fn read<'a>(
        files: &'a KeyPairFiles,
        settings: [&'static str; 2],
        provider: &CryptoProvider,
        now: UnixTime,
    ) -> Result<Identity<'a>, LoadError> {
        let (source, key_source) = (Source(settings[0], &files.certificate), Source(settings[1], &files.key));
        let chain = source.certificates()?;
        let key = provider.key_provider.load_private_key(key_source.key()?).map_err(|_| {
            key_source.error("has an unsupported key; use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        let leaf = Certificate::parse(&chain[0]).expect("the first certificate has been parsed before");
        if key.public_key().is_none_or(|public| *public != leaf.public_key()) {
            let (setting, path) = (source.0, source.1.display());
            return Err(
                key_source.error(format_args!("is not the key of {setting} {path}; name the two that belong together"))
            );
        }
        // Later certificates do not count: clients ignore them if they know another path.
        let issuer = chain.get(1).and_then(|der| Certificate::parse(der));
        let validity = issuer.iter().chain([&leaf]).try_for_each(|certificate| certificate.check_validity(now));
        let expires_at_s = issuer.iter().map(Certificate::expires_at_s).fold(leaf.expires_at_s(), u64::min);
        let identity = Identity { source, key: Arc::new(CertifiedKey::new(chain, key)), expires_at_s };
        identity.require(validity).map(|()| identity)
    }

    pub fn chain(&self) -> (&CertificateDer<'_>, &[CertificateDer<'_>]) {
        (&self.key.cert[0], &self.key.cert[1..])
    }

    /// Turns a failed check of the certificate into an error that names its file.
    pub fn require(&self, checked: Result<(), rustls::Error>) -> Result<(), LoadError> {
        checked.map_err(|error| self.source.error(format_args!("has a certificate that {}", certificate_fault(&error))))
    }
}

/// Reads the trusted certificates. In a directory, files without certificates are skipped.
pub(crate) fn authorities(options: &Options, now: UnixTime) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    let mut certificates = Vec::new();
    if let Some(path) = &options.ca_file {
        let source = Source("tls-ca-cert-file", path);
        certificates = source.certificates()?;
        if certificates.iter().filter_map(|der| Certificate::parse(der)).all(|it| it.expires_at_s() < now.as_secs()) {
            return Err(source.error("has expired; add a valid certificate"));
        }
    }
    if let Some(path) = &options.ca_directory {
        let source = Source("tls-ca-cert-dir", path);
        let entries = fs::read_dir(path).map_err(|error| source.unreadable(&error))?.flatten();
        let found: Vec<_> =
            entries.flat_map(|entry| Source(source.0, &entry.path()).certificates()).flatten().collect();
        if found.is_empty() {
            return Err(source.error("has no certificate in it; name a directory with PEM files"));
        }
        certificates.extend(found);
    }
    // OpenSSL's directories have each certificate under two names.
    certificates.sort_unstable_by(|one, other| one[..].cmp(other));
    certificates.dedup();
    Ok(certificates)
}
