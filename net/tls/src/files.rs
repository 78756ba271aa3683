//! Reads certificate and key files, in PEM or DER.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey};

use crate::certificate::{Certificate, Side, Validity};
use crate::encoding::{self, Section};
use crate::failure::Fault;
use crate::keys::{self, KeyError};
use crate::options::{ClientAuth, KeyPairFiles, Options};
use crate::paths;
use crate::trust::Trust;

/// A longer list of CAs is taken for a system's bundle, which may have some that cannot be used.
const CHOSEN_MAX: usize = 32;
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
        Ok(bytes)
    }

    /// The file's certificates; there is at least one.
    pub fn certificates(self) -> Result<Vec<Certificate>, LoadError> {
        certificates_in(&self.read()?).filter(|found| !found.is_empty()).ok_or_else(|| self.damaged())
    }

    fn damaged(self) -> LoadError {
        self.error("has no certificate in it, or a damaged one; name a complete file in PEM")
    }

    /// Refuses a current certificate among its `own` that would fail every handshake, unless another replaces it.
    pub fn check_listed(self, own: &[Certificate], listed: &[Certificate], now: UnixTime) -> Result<(), LoadError> {
        let check = |one| paths::verify_listed(one, listed, now);
        for one in own.iter().filter(|it| own.len() <= CHOSEN_MAX && it.check_validity(now).is_ok()) {
            let Err(fault) = check(one) else { continue };
            // A CA whose root has expired is left over like the root itself, so any valid CA replaces it.
            let replaces =
                |it: &Certificate| fault == Fault::IssuerValidity || it.subject == one.subject && it.key == one.key;
            if !listed.iter().any(|it| replaces(it) && check(it).is_ok()) {
                return Err(self.error(format_args!("has the certificate {}, which {fault}", one.label())));
            }
        }
        Ok(())
    }

    /// The certificates in a directory, without those that are `known`. Files without certificates are skipped.
    fn directory(self, known: &[Certificate], now: UnixTime) -> Result<Vec<Certificate>, LoadError> {
        let entries = fs::read_dir(self.1).map_err(|error| self.unreadable(&error))?.flatten();
        let mut files: Vec<_> = entries.map(|entry| entry.path()).map(|path| (!is_hashed(&path), path)).collect();
        files.sort_unstable();
        let (mut found, mut has_any, mut has_hashes) = (Vec::<Certificate>::new(), false, false);
        for (is_plain, path) in &files {
            let source = Source(self.0, path);
            let Ok(bytes) = source.read() else { continue };
            for one in certificates_in(&bytes).ok_or_else(|| source.damaged())? {
                (has_any, has_hashes) = (true, has_hashes || !is_plain);
                if known.iter().chain(&found).any(|it| it.encoded == one.encoded) {
                    continue;
                }
                // OpenSSL would not trust this root, so its link may have been removed on purpose.
                if has_hashes && *is_plain && one.is_root() && one.is_authority() && one.check_validity(now).is_ok() {
                    return Err(source
                        .error("has a CA without a hash link, unlike the others; remove it, or run openssl rehash"));
                }
                found.push(one);
            }
        }
        has_any.then_some(found).ok_or_else(|| self.error("has no certificate in it; name a directory with PEM files"))
    }

    /// The key of `leaf`, which is from the file `of`.
    fn key(
        self,
        passphrase: Option<&str>,
        leaf: &Certificate,
        of: Source<'_>,
    ) -> Result<Arc<dyn SigningKey>, LoadError> {
        keys::load(&self.read()?, passphrase, leaf.key.as_ref()).map_err(|error| match error {
            KeyError::Missing => self.error("has no private key in it, or a damaged one; name a complete file in PEM"),
            KeyError::NoPassphrase => {
                // A connection to a database has no such setting.
                let set = if self.0.starts_with("tls-") { format!("set {}-pass, or ", self.0) } else { String::new() };
                self.error(format_args!("needs a passphrase; {set}remove it with: openssl pkey -in OLD -out NEW"))
            }
            KeyError::WrongPassphrase => self.error(format_args!("cannot be decrypted; correct {}-pass", self.0)),
            KeyError::UnsupportedEncryption => {
                self.error("has an unsupported encryption; convert it with: openssl pkey -aes256 -in OLD -out NEW")
            }
            KeyError::Unsupported => self.error(
                "has an unsupported key; use RSA with 2048, 3072 or 4096 bits and the exponent 65537, \
                 or P-256, P-384, P-521 or Ed25519",
            ),
            KeyError::Mismatch => self.error(format_args!(
                "is not the key of {} {}; name the two that belong together",
                of.0,
                of.1.display()
            )),
        })
    }
}

/// A certificate chain with its key.
#[derive(Clone)]
pub(crate) struct Identity<'a> {
    source: Source<'a>,
    pub key: Arc<CertifiedKey>,
    /// That of the certificate that expires first, among those that peers need.
    pub validity: Validity,
}

impl Identity<'_> {
    /// Reads the files, which the two `settings` name, and checks that they belong together and are valid at `now`.
    /// Missing intermediate certificates are taken from the `listed` ones.
    pub fn read<'a>(
        files: &'a KeyPairFiles,
        settings: [&'static str; 2],
        listed: &[Certificate],
        now: UnixTime,
    ) -> Result<Identity<'a>, LoadError> {
        let source = Source(settings[0], &files.certificate);
        let own = source.certificates()?;
        let (leaf, rest) = own.split_first().ok_or_else(|| source.damaged())?;
        let key = Source(settings[1], &files.key).key(files.passphrase.as_deref(), leaf, source)?;
        require(source, leaf.check_validity(now))?;
        let mut issuers = paths::issuers(leaf, rest, listed, now);
        let is_in = |list: &[Certificate], one: &Certificate| list.iter().any(|it| it.encoded == one.encoded);
        let missing = issuers.iter().copied().filter(|it| !it.is_root() && !is_in(rest, it));
        let chain = own.iter().chain(missing).map(|it| CertificateDer::from(it.encoded.clone())).collect();
        // Without a known root only the first issuer is certain: a later one may be a cross-certificate of the root.
        let is_known = |it: &&Certificate| it.check_validity(now).is_ok() && (it.is_root() || is_in(listed, it));
        issuers.truncate(issuers.iter().rposition(is_known).unwrap_or(0) + 1);
        require(source, Fault::NotAuthority.unless(issuers.iter().all(|it| it.is_authority())))?;
        // Peers have their own copy of the root.
        issuers.retain(|it| !it.is_root());
        require(source, Fault::IssuerValidity.unless(issuers.iter().all(|it| it.check_validity(now).is_ok())))?;
        let first = [leaf].into_iter().chain(issuers).min_by_key(|it| it.validity.until_s).unwrap_or(leaf);
        Ok(Identity { source, key: Arc::new(CertifiedKey::new(chain, key)), validity: first.validity })
    }

    /// Checks that a peer with this `trust` accepts it.
    pub fn check(&self, trust: &Trust, side: Side, now: UnixTime) -> Result<(), LoadError> {
        require(self.source, trust.check(side, &self.key.cert[0], &self.key.cert[1..], now))
    }
}

/// Reads the trusted certificates.
pub(crate) fn authorities(options: &Options, now: UnixTime) -> Result<Vec<Certificate>, LoadError> {
    let file = options.ca_file.as_deref().map(|path| Source("tls-ca-cert-file", path));
    let directory = options.ca_directory.as_deref().map(|path| Source("tls-ca-cert-dir", path));
    let Some(source) = file.or(directory) else { return Ok(Vec::new()) };
    let mut listed = file.map(Source::certificates).transpose()?.unwrap_or_default();
    let file_count = listed.len();
    listed.extend(directory.map(|it| it.directory(&listed, now)).transpose()?.unwrap_or_default());
    file.iter().try_for_each(|it| it.check_listed(&listed[..file_count], &listed, now))?;
    directory.iter().try_for_each(|it| it.check_listed(&listed[file_count..], &listed, now))?;
    let mut current = listed.iter().filter(|it| it.check_validity(now).is_ok()).peekable();
    if current.peek().is_none() {
        return Err(source.error("has expired or is not valid yet; add a valid certificate"));
    }
    let verifies_clients = options.server.is_some() && options.client_auth == ClientAuth::Required;
    if verifies_clients && !current.any(|it| it.allows(Side::Client)) {
        return Err(
            source.error("has no certificate that is valid for clients; add one, or set tls-auth-clients to no")
        );
    }
    Ok(listed)
}

/// Turns a failed check of our own certificate into an error that names its file.
fn require(source: Source<'_>, checked: Result<(), Fault>) -> Result<(), LoadError> {
    checked.map_err(|fault| source.error(format_args!("has a certificate that {fault}")))
}

/// `None` if the file is damaged.
fn certificates_in(file: &[u8]) -> Option<Vec<Certificate>> {
    if let Some(only) = Certificate::parse(file) {
        return Some(vec![only]);
    }
    let parse = |section: &Section| match &section.label[..] {
        "CERTIFICATE" | "X509 CERTIFICATE" => Some(Certificate::parse(&section.bytes)),
        "TRUSTED CERTIFICATE" => Some(Certificate::parse_trusted(&section.bytes)),
        _ => None,
    };
    let sections = encoding::sections(file)?;
    sections.iter().filter_map(parse).filter(|it| it.is_some() || sections.len() <= CHOSEN_MAX).collect()
}

/// True for a name that `openssl rehash` gives, such as `1a2b3c4d.0`.
fn is_hashed(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
    parts.is_some_and(|(hash, count)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && count.parse::<u8>().is_ok()
    })
}
