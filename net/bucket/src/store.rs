//! Opens a bucket or a directory as an `ObjectStore`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};

use crate::access::{Variables, variable};
use crate::credentials::{Rotating, Signing, Source};
use crate::responses::CheckingConnector;
use crate::trust::read_cas;
use crate::{Access, Failure, FailureKind, RequestOptions, Url, role};

/// Deadlines and retries of S3 requests. File operations run on tokio's blocking threads, and have no deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The deadline for opening a connection.
    pub connect_timeout: Duration,
    /// The deadline of one attempt, from connecting to the last byte of the response.
    pub request_timeout: Duration,
    /// Further attempts after a connection error, throttling or a server error. None starts after `request_timeout`.
    pub retries: usize,
}

/// An open bucket or directory.
#[derive(Clone)]
pub struct Bucket {
    /// The objects. Their names must start with `prefix`.
    pub store: Arc<dyn ObjectStore>,
    /// The prefix from the URL. It is empty for a directory.
    pub prefix: Path,
    /// The location.
    pub url: Url,
}

/// Reads the credentials and prepares a client. Sends no request.
///
/// # Errors
/// One line: there are no credentials, a file cannot be read, or the directory does not exist.
pub fn open(url: &Url, access: &Access, limits: Limits) -> Result<Bucket, String> {
    let opened = match url {
        Url::S3 { bucket, prefix } => {
            let prefix = Path::parse(prefix).map_err(|_| "invalid prefix".to_owned());
            prefix.and_then(|prefix| Ok((Arc::new(open_s3(bucket, access, limits, &variable)?) as _, prefix)))
        }
        Url::File(root) => check_directory(root).and_then(|()| {
            let files = LocalFileSystem::new_with_prefix(root).map_err(|error| error.to_string())?;
            Ok((Arc::new(files.with_fsync(true)) as Arc<dyn ObjectStore>, Path::default()))
        }),
    };
    let (store, prefix) = opened.map_err(|reason| format!("{url}: {reason}"))?;
    Ok(Bucket { store, prefix, url: url.clone() })
}

impl Access {
    /// The files with its credentials and CAs.
    pub fn files(&self) -> Vec<PathBuf> {
        let key_file = match Signing::choose(self, &variable) {
            Ok(Signing::Key(Source::SecretFile { path, .. } | Source::Profile { path, .. })) => Some(path),
            _ => None,
        };
        key_file.into_iter().chain(self.ca_file(&variable)).collect()
    }

    /// Reads those files.
    ///
    /// # Errors
    /// One line that says why a file cannot be used.
    pub fn check_files(&self) -> Result<(), String> {
        if let Signing::Key(source) = Signing::choose(self, &variable)? {
            Rotating::new(source)?;
        }
        self.ca_file(&variable).as_deref().map(read_cas).transpose().map(drop)
    }
}

impl Bucket {
    /// The path of the object `name` below the prefix. The name is taken literally, and may contain slashes.
    ///
    /// # Errors
    /// `name` has an empty segment, a `.` or `..` segment, or a control character.
    pub fn path(&self, name: &str) -> Result<Path, String> {
        let path = Path::parse(name).ok().filter(|path| !name.is_empty() && path.as_ref() == name);
        Ok(self.prefix.parts().chain(path.ok_or("invalid object name")?.parts()).collect())
    }

    /// Classifies and describes an error of `store`. Use it instead of matching on `Error::NotFound`, which a missing
    /// bucket also causes, and instead of the error's own text, which may contain a session token.
    pub fn failure(&self, error: &object_store::Error) -> Failure {
        self.check_root().err().unwrap_or_else(|| Failure::new(&self.url, error))
    }

    /// Checks that a directory still exists. Without it, a listing is empty and a write creates it again.
    ///
    /// # Errors
    /// It is missing or unreadable. For S3 this never fails, because the requests themselves do.
    pub fn check_root(&self) -> Result<(), Failure> {
        let Url::File(root) = &self.url else { return Ok(()) };
        let missing = |reason| Failure { kind: FailureKind::NoSuchBucket, message: format!("{}: {reason}", self.url) };
        check_directory(root).map_err(missing)
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Bucket({})", self.url)
    }
}

fn check_directory(root: &std::path::Path) -> Result<(), String> {
    std::fs::read_dir(root).map(drop).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => "the directory does not exist; create it, or mount its file system".into(),
        _ => format!("cannot read the directory: {error}"),
    })
}

pub(crate) fn open_s3(
    bucket: &str,
    access: &Access,
    limits: Limits,
    variables: Variables<'_>,
) -> Result<AmazonS3, String> {
    // reqwest uses the process's default provider. The call fails only if there already is one.
    #[allow(deprecated, reason = "the other provider needs a long C build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let endpoint = access.endpoint(variables)?;
    let is_plain = endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    let ca_file = access.ca_file(variables);
    let cas = ca_file.as_deref().map(read_cas).transpose()?.unwrap_or_default();
    let options = ClientOptions::new()
        .with_connect_timeout(limits.connect_timeout)
        .with_timeout(limits.request_timeout)
        .with_allow_http(is_plain)
        .with_no_system_certificates(ca_file.is_some() || is_plain);
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(2), ..BackoffConfig::default() };
    let common = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(access.region(variables)?)
        .with_retry(RetryConfig { backoff, max_retries: limits.retries, retry_timeout: limits.request_timeout })
        .with_client_options(options);
    let detects_truncation = access.requests.detects_truncation;
    let mut builder = with_requests(common.clone(), &access.requests)?
        .with_http_connector(CheckingConnector { ca_file: ca_file.clone(), cas: cas.clone(), detects_truncation })
        // Not every S3-compatible service has it, and its errors are reported per object.
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = endpoint {
        let is_virtual_hosted = access.requests.is_virtual_hosted;
        builder = builder.with_endpoint(if is_virtual_hosted { virtual_host(&endpoint, bucket)? } else { endpoint });
    }
    // A builder without credentials falls back to the metadata service, so even unsigned access gets a key.
    builder = match Signing::choose(access, variables)? {
        Signing::Anonymous => builder.with_skip_signature(true).with_access_key_id("").with_secret_access_key(""),
        Signing::Key(source) => builder.with_credentials(Arc::new(Rotating::new(source)?)),
        Signing::InstanceRole => {
            let of_role = build(role::configure(common, ca_file, cas, variables)?)?;
            builder.with_credentials(Arc::clone(of_role.credentials()))
        }
    };
    build(builder)
}

fn with_requests(mut builder: AmazonS3Builder, requests: &RequestOptions) -> Result<AmazonS3Builder, String> {
    if !requests.omits_checksums {
        // The signature needs the same hash.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(key_id) = &requests.sse_kms_key_id {
        builder = builder.with_sse_kms_encryption(key_id);
    }
    if let Some(kind) = requests.encryption()? {
        builder = builder.with_config("aws_server_side_encryption".parse().expect("a key of object_store"), kind);
    }
    Ok(builder.with_virtual_hosted_style_request(requests.is_virtual_hosted))
}

fn virtual_host(endpoint: &str, bucket: &str) -> Result<String, String> {
    match reqwest::Url::parse(endpoint).is_ok_and(|url| url.domain().is_some()) {
        true => Ok(endpoint.trim_end_matches('/').replacen("://", &format!("://{bucket}."), 1)),
        false => Err("an endpoint with an IP address requires bucket-force-path-style yes".into()),
    }
}

fn build(builder: AmazonS3Builder) -> Result<AmazonS3, String> {
    builder.build().map_err(|error| {
        format!("cannot set up the client: {}; if this host has no CA certificates, set bucket-ca-file", error)
    })
}
