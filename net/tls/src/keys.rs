//! Decrypts private keys, and turns them into signers.

use std::num::NonZeroU32;
use std::sync::Arc;

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use p521::ecdsa::signature::Signer as _;
use ring::pbkdf2;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use crate::encoding::{self, BIT_STRING, FIELD, Fields, INTEGER, OCTET_STRING, OID, SEQUENCE, encode};
use crate::signatures::{KeyKind, PublicKey};

const PBES2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
const PBKDF2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0c";
/// 1.2.840.113549.2
const HMACS: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02";

/// A few seconds of work. OpenSSL's default is 2048.
const ITERATIONS_MAX: u32 = 10_000_000;

/// Takes the key, the initialization vector and the ciphertext.
type Decrypt = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

/// Each cipher's name, object identifier and key size in bytes.
const CIPHERS: [(&str, &[u8], usize, Decrypt); 4] = [
    ("AES-128-CBC", b"\x60\x86\x48\x01\x65\x03\x04\x01\x02", 16, decrypt::<aes::Aes128Dec>),
    ("AES-192-CBC", b"\x60\x86\x48\x01\x65\x03\x04\x01\x16", 24, decrypt::<aes::Aes192Dec>),
    ("AES-256-CBC", b"\x60\x86\x48\x01\x65\x03\x04\x01\x2a", 32, decrypt::<aes::Aes256Dec>),
    ("DES-EDE3-CBC", b"\x2a\x86\x48\x86\xf7\x0d\x03\x07", 24, decrypt::<des::TdesEde3>),
];

/// Why a key file cannot be used.
#[derive(Clone, Copy)]
pub(crate) enum KeyError {
    Missing,
    NoPassphrase,
    WrongPassphrase,
    UnsupportedEncryption,
    Unsupported,
    Mismatch,
}

/// Reads the private key that belongs to `public` from a file in PEM or DER.
pub(crate) fn load(
    file: &[u8],
    passphrase: Option<&str>,
    public: Option<&PublicKey>,
) -> Result<Arc<dyn SigningKey>, KeyError> {
    let plain = plain_key(file, passphrase)?;
    let public = public.ok_or(KeyError::Unsupported)?;
    if matches!(public.kind, KeyKind::P256 | KeyKind::P384 | KeyKind::P521) {
        return ecdsa_key(plain.secret_der(), public).ok_or(KeyError::Mismatch);
    }
    let key = any_supported_type(&plain).map_err(|_| KeyError::Unsupported)?;
    let is_matching = key.public_key().and_then(|own| PublicKey::parse(&own)).as_ref() == Some(public);
    is_matching.then_some(key).ok_or(KeyError::Mismatch)
}

fn plain_key(file: &[u8], passphrase: Option<&str>) -> Result<PrivateKeyDer<'static>, KeyError> {
    let section = encoding::sections(file).into_iter().flatten().find(|it| it.label.ends_with("PRIVATE KEY"));
    let (bytes, header) = section.as_ref().map_or((file, None), |it| (&it.bytes, it.encryption.as_deref()));
    let parse = |plain: Vec<u8>| Fields::of(&plain).is_some().then(|| PrivateKeyDer::try_from(plain).ok())?;
    let encrypted = Fields::of(bytes).and_then(|mut it| Some((it.enter(SEQUENCE)?, it.take(OCTET_STRING)?)));
    let passphrase = passphrase.map(str::as_bytes).ok_or(KeyError::NoPassphrase);
    let (secret, ciphertext) = match (header, encrypted) {
        (Some(header), _) => (Secret::traditional(header, passphrase?), bytes),
        (None, Some((scheme, ciphertext))) => (Secret::pbes2(scheme, passphrase?), ciphertext),
        (None, None) => return parse(bytes.to_vec()).ok_or(KeyError::Missing),
    };
    let Secret { decrypt, key, vector } = secret.ok_or(KeyError::UnsupportedEncryption)?;
    decrypt(&key, &vector, ciphertext).and_then(parse).ok_or(KeyError::WrongPassphrase)
}

/// What decrypts a private key.
struct Secret {
    decrypt: Decrypt,
    key: Vec<u8>,
    vector: Vec<u8>,
}

impl Secret {
    /// OpenSSL's `EVP_BytesToKey` with MD5. The vector begins with the salt.
    fn traditional(header: &str, passphrase: &[u8]) -> Option<Secret> {
        let (name, hex) = header.split_once(',')?;
        let (_, _, key_bytes, decrypt) = CIPHERS.into_iter().find(|it| it.0.eq_ignore_ascii_case(name))?;
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let vector: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        let salted = [passphrase, vector.get(..8)?].concat();
        let first = Md5::digest(&salted);
        let second = Md5::digest([&first[..], &salted].concat());
        Some(Secret { decrypt, key: first.into_iter().chain(second).take(key_bytes).collect(), vector })
    }

    /// PBES2 with PBKDF2, from RFC 8018.
    fn pbes2(mut scheme: Fields<'_>, passphrase: &[u8]) -> Option<Secret> {
        scheme.take(OID).filter(|oid| *oid == PBES2)?;
        let mut parts = scheme.enter(SEQUENCE)?;
        let (mut derivation, mut cipher) = (parts.enter(SEQUENCE)?, parts.enter(SEQUENCE)?);
        derivation.take(OID).filter(|oid| *oid == PBKDF2)?;
        let mut fields = derivation.enter(SEQUENCE)?;
        let (salt, iterations, _key_bytes) = (fields.take(OCTET_STRING)?, fields.number()?, fields.number());
        let iterations = NonZeroU32::new(iterations).filter(|_| iterations <= ITERATIONS_MAX)?;
        let function = match fields.enter(SEQUENCE).map(|mut it| it.take(OID)?.strip_prefix(HMACS)) {
            None | Some(Some([7])) => pbkdf2::PBKDF2_HMAC_SHA1,
            Some(Some([9])) => pbkdf2::PBKDF2_HMAC_SHA256,
            Some(Some([10])) => pbkdf2::PBKDF2_HMAC_SHA384,
            Some(Some([11])) => pbkdf2::PBKDF2_HMAC_SHA512,
            Some(_) => return None,
        };
        let (oid, vector) = (cipher.take(OID)?, cipher.take(OCTET_STRING)?.to_vec());
        let (_, _, key_bytes, decrypt) = CIPHERS.into_iter().find(|it| it.1 == oid)?;
        let mut key = vec![0; key_bytes];
        pbkdf2::derive(function, iterations, salt, passphrase, &mut key);
        Some(Secret { decrypt, key, vector })
    }
}

fn decrypt<C: BlockCipherDecrypt + KeyInit>(key: &[u8], vector: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let cipher = cbc::Decryptor::<C>::new_from_slices(key, vector).ok()?;
    cipher.decrypt_padded::<Pkcs7>(&mut ciphertext.to_vec()).ok().map(<[u8]>::to_vec)
}

/// Takes only the secret number from a key in PKCS #8 or SEC 1, because Java omits the public key, which ring needs.
fn ecdsa_key(encoded: &[u8], public: &PublicKey) -> Option<Arc<dyn SigningKey>> {
    let after_version = |encoded| Fields::of(encoded).and_then(|mut fields| fields.number().map(|_| fields));
    let mut fields = after_version(encoded)?;
    if fields.enter(SEQUENCE).is_some() {
        fields = after_version(fields.take(OCTET_STRING)?)?;
    }
    let secret = fields.take(OCTET_STRING)?;
    if public.kind == KeyKind::P521 {
        let key = p521::ecdsa::SigningKey::from_slice(secret).ok()?;
        let is_matching = *key.verifying_key() == p521::ecdsa::VerifyingKey::from_sec1_bytes(&public.bytes).ok()?;
        return is_matching.then(|| Arc::new(P521Key(key)) as _);
    }
    let point = encode(FIELD + 1, &[&encode(BIT_STRING, &[&[0], &public.bytes])?])?;
    let complete = encode(SEQUENCE, &[&[INTEGER, 1, 1], &encode(OCTET_STRING, &[secret])?, &point])?;
    // ring checks that the two belong together.
    any_supported_type(&PrivateKeyDer::Sec1(complete.into())).ok()
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
