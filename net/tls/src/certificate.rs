//! The fields of an X.509 certificate that rustls does not expose.

use std::net::IpAddr;

use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{AnyRef, Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, NameConstraints, SubjectAltName};

/// The field of a client certificate that names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameField {
    /// The subject's common name.
    CommonName,
    /// The URIs among the subject alternative names, such as a SPIFFE ID.
    Uri,
    /// The DNS names among them.
    Dns,
}

/// A parsed certificate.
#[derive(Debug)]
pub(crate) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        CertificateInner::from_der(der).ok().map(Certificate)
    }

    /// Parses a certificate only if it has X.509 version 1, which cannot have extensions.
    pub fn parse_version_1(der: &[u8]) -> Option<Certificate> {
        let is_version_1 = |it: &Certificate| {
            it.0.tbs_certificate().version() == Version::V1 && it.0.tbs_certificate().extensions().is_none()
        };
        Certificate::parse(der).filter(is_version_1)
    }

    /// The end of its validity, in Unix seconds.
    pub fn expires_at_s(&self) -> u64 {
        self.0.tbs_certificate().validity().not_after.to_unix_duration().as_secs()
    }

    pub fn check_validity(&self, now: UnixTime) -> Result<(), Error> {
        if now.as_secs() < self.0.tbs_certificate().validity().not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > self.expires_at_s() { Err(CertificateError::Expired.into()) } else { Ok(()) }
    }

    /// True if it may sign certificates. Old CAs have no basic constraints, but are self-signed.
    pub fn is_authority(&self) -> bool {
        let fields = self.0.tbs_certificate();
        match fields.get_extension::<BasicConstraints>() {
            Ok(Some((_, constraints))) => constraints.ca,
            Ok(None) => fields.issuer() == fields.subject(),
            Err(_) => false,
        }
    }

    /// True if it may sign the certificate of another CA.
    pub fn allows_intermediates(&self) -> bool {
        let constraints = self.0.tbs_certificate().get_extension::<BasicConstraints>();
        constraints.is_ok_and(|found| found.is_none_or(|(_, it)| it.path_len_constraint != Some(0)))
    }

    /// Its SubjectPublicKeyInfo in DER.
    pub fn public_key(&self) -> Vec<u8> {
        self.0.tbs_certificate().subject_public_key_info().to_der().unwrap_or_default()
    }

    pub fn names(&self, field: NameField) -> Vec<String> {
        let fields = self.0.tbs_certificate();
        if field == NameField::CommonName {
            return fields
                .subject()
                .common_name()
                .into_iter()
                .flatten()
                .map(|name| name.value().into_owned())
                .collect();
        }
        let alternatives = fields.get_extension::<SubjectAltName>().into_iter().flatten();
        let of_field = |name| match (name, field) {
            (GeneralName::UniformResourceIdentifier(name), NameField::Uri)
            | (GeneralName::DnsName(name), NameField::Dns) => Some(name.to_string()),
            _ => None,
        };
        alternatives.flat_map(|(_, names)| names.0).filter_map(of_field).collect()
    }

    /// The IP addresses among the subject alternative names.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let alternatives = self.0.tbs_certificate().get_extension::<SubjectAltName>().into_iter().flatten();
        let address = |name| {
            let GeneralName::IpAddress(octets) = name else { return None };
            let version_4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            version_4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from)).ok()
        };
        alternatives.flat_map(|(_, names)| names.0).filter_map(address).collect()
    }

    /// The OID of the algorithm that it is signed with, in dotted form.
    pub fn signature_algorithm(&self) -> String {
        self.0.tbs_certificate().signature().oid.to_string()
    }

    /// True if `issuer` has signed this certificate. An issuer with name constraints never counts, because they are
    /// not evaluated here.
    pub fn is_issued_by(&self, issuer: &Certificate, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        let (own, issuers) = (self.0.tbs_certificate(), issuer.0.tbs_certificate());
        let is_constrained = issuers.extensions().into_iter().flatten().any(|it| it.extn_id == NameConstraints::OID);
        let (Ok(signed), Some(signature)) = (own.to_der(), self.0.signature().as_bytes()) else { return false };
        let named = contents(own.signature());
        let mut algorithms = algorithms.iter().filter(|algorithm| *algorithm.signature_alg_id() == named);
        own.issuer() == issuers.subject()
            && !is_constrained
            && algorithms.any(|algorithm| issuer.has_signed(&signed, signature, *algorithm))
    }

    /// True if `signature` over `message` was made with this certificate's key.
    pub fn has_signed(&self, message: &[u8], signature: &[u8], algorithm: &dyn SignatureVerificationAlgorithm) -> bool {
        let key = self.0.tbs_certificate().subject_public_key_info();
        let is_valid = |key| algorithm.verify_signature(key, message, signature).is_ok();
        *algorithm.public_key_alg_id() == contents(&key.algorithm)
            && key.subject_public_key.as_bytes().is_some_and(is_valid)
    }
}

/// The DER encoding of `value` without its tag and length, which is how rustls identifies algorithms.
fn contents(value: &impl Encode) -> Vec<u8> {
    let der = value.to_der().unwrap_or_default();
    AnyRef::from_der(&der).map(|any| any.value().to_vec()).unwrap_or_default()
}
