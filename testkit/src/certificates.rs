//! Certificate authorities and certificates, as PEM files in temporary directories.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};

/// A CA with a directory for the files that it issues.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: tempfile::TempDir,
}

/// The files of one party.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// Its certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Its own copy of the CA's certificate.
    pub ca: PathBuf,
}

impl Default for Authority {
    fn default() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Authority { issuer, directory: tempfile::tempdir().unwrap() }
    }
}

impl Authority {
    /// The CA's certificate in PEM.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Issues a certificate with the common name `name`, the DNS name `NAME.example` and the URI `spiffe://test/NAME`.
    /// It replaces the files of an earlier one with that name.
    pub fn issue(&self, name: &str) -> TlsFiles {
        self.issue_until(name, 2200)
    }

    /// Like `issue`, for a certificate that expires at the start of `year`.
    pub fn issue_until(&self, name: &str, year: i32) -> TlsFiles {
        self.issue_with(name, |params| params.not_after = rcgen::date_time_ymd(year, 1, 1))
    }

    /// Like `issue`, for a certificate that expires after `lifetime`.
    #[allow(clippy::disallowed_methods, reason = "real servers check it against the host's clock")]
    pub fn issue_for(&self, name: &str, lifetime: Duration) -> TlsFiles {
        let since_epoch = UNIX_EPOCH.elapsed().unwrap() + lifetime;
        self.issue_with(name, |params| params.not_after = rcgen::date_time_ymd(1970, 1, 1) + since_epoch)
    }

    fn issue_with(&self, name: &str, set_expiry: impl FnOnce(&mut CertificateParams)) -> TlsFiles {
        let mut params = CertificateParams::new([format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.push(SanType::URI(format!("spiffe://test/{name}").try_into().unwrap()));
        set_expiry(&mut params);
        let key = KeyPair::generate().unwrap();
        let write = |extension: &str, pem: String| {
            let path = self.directory.path().join(format!("{name}.{extension}"));
            fs::write(&path, pem).unwrap();
            path
        };
        let certificate = write("crt", params.signed_by(&key, &self.issuer).unwrap().pem());
        TlsFiles { certificate, key: write("key", key.serialize_pem()), ca: write("ca", self.pem()) }
    }
}

impl TlsFiles {
    /// The flags with which Pinion or Redis uses these files.
    pub fn flags(&self) -> [&str; 6] {
        let [certificate, key, ca] = [&self.certificate, &self.key, &self.ca].map(|path| path.to_str().unwrap());
        ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", ca]
    }

    /// The options with which a test uses these files itself.
    pub fn options(&self) -> tls::Options {
        let server =
            Some(tls::KeyPairFiles { certificate: self.certificate.clone(), key: self.key.clone(), passphrase: None });
        tls::Options { server, ca_file: Some(self.ca.clone()), ..tls::Options::default() }
    }
}
