//! Settings of buckets and backups: their value types, and the access that follows from them.

use bucket::{Access, Hidden, RequestOptions, Url};
use cache::config::{InvalidValue, Kind, SECRET_PLACEHOLDER};

use super::Settings;

/// The settings whose values CONFIG GET hides, because they grant access to more than this server.
pub(super) const WRITE_ONLY: [&str; 2] = ["bucket-secret-key", "bucket-session-token"];

const WORD_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 100;
/// Session tokens have a few kilobytes.
const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;

/// The URL of an S3-compatible service, or empty for none.
pub(super) struct ServiceUrl;

impl Kind for ServiceUrl {
    type Value = Option<String>;

    fn parse(&self, text: &str) -> Result<Option<String>, InvalidValue> {
        let checked = |text: &str| bucket::check_endpoint(text).map(|()| text.to_owned());
        Some(text).filter(|text| !text.is_empty()).map(checked).transpose().map_err(|it| InvalidValue::new(it, ""))
    }

    fn show(&self, value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "URL"
    }

    fn example(&self) -> String {
        "https://s3.example.com".into()
    }
}

/// The URL of a bucket or a directory, or empty for none.
pub(super) struct BucketUrl;

impl Kind for BucketUrl {
    type Value = Option<Url>;

    fn parse(&self, text: &str) -> Result<Option<Url>, InvalidValue> {
        Some(text).filter(|text| !text.is_empty()).map(Url::parse).transpose().map_err(|it| InvalidValue::new(it, ""))
    }

    fn show(&self, value: &Option<Url>) -> String {
        value.as_ref().map(Url::to_string).unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "URL"
    }

    fn example(&self) -> String {
        "file:///mnt/backups".into()
    }
}

/// Printable ASCII without spaces, or empty for none.
pub(super) struct Word {
    pub example: &'static str,
}

impl Kind for Word {
    type Value = Option<String>;

    fn parse(&self, text: &str) -> Result<Option<String>, InvalidValue> {
        match text.len() <= WORD_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(Some(text.to_owned()).filter(|text| !text.is_empty())),
            false => Err(InvalidValue::new("the value is too long, or has a space or a special character", "")),
        }
    }

    fn show(&self, value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn example(&self) -> String {
        self.example.into()
    }
}

/// The first part of the names of a server's objects, or empty for the default.
pub(super) struct BackupName;

impl Kind for BackupName {
    type Value = Option<String>;

    fn parse(&self, text: &str) -> Result<Option<String>, InvalidValue> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        match text.len() <= NAME_BYTES_MAX && text.bytes().all(is_allowed) && !text.starts_with('.') {
            true => Ok(Some(text.to_owned()).filter(|text| !text.is_empty())),
            false => {
                let hint = format!("use up to {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores");
                Err(InvalidValue::new("invalid name", hint))
            }
        }
    }

    fn show(&self, value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        "NAME"
    }

    fn example(&self) -> String {
        "sessions".into()
    }
}

/// A secret key or a session token, or empty for none.
pub(super) struct Credential;

impl Kind for Credential {
    type Value = Option<Hidden>;

    fn parse(&self, text: &str) -> Result<Option<Hidden>, InvalidValue> {
        match text.len() <= CREDENTIAL_BYTES_MAX {
            true => Ok((!text.is_empty()).then(|| Hidden(text.to_owned()))),
            false => Err(InvalidValue::new(format!("the value is longer than {CREDENTIAL_BYTES_MAX} bytes"), "")),
        }
    }

    fn show(&self, value: &Option<Hidden>) -> String {
        value.clone().map(|hidden| hidden.0).unwrap_or_default()
    }

    fn placeholder(&self) -> &'static str {
        SECRET_PLACEHOLDER
    }

    fn example(&self) -> String {
        "correct-horse".into()
    }
}

impl Settings {
    /// How backups and origins reach S3.
    pub fn bucket_access(&self) -> Access {
        Access {
            endpoint: self.bucket_endpoint.clone(),
            region: self.bucket_region.clone(),
            key_id: self.bucket_access_key_id.clone(),
            secret: self.bucket_secret_key.clone(),
            secret_file: self.bucket_secret_key_file.clone(),
            session_token: self.bucket_session_token.clone(),
            credentials_file: self.bucket_credentials_file.clone(),
            profile: self.bucket_profile.clone(),
            ca_file: self.bucket_ca_file.clone(),
            anonymous: self.bucket_anonymous,
            instance_role: self.bucket_instance_role,
            requests: RequestOptions {
                is_virtual_hosted: !self.bucket_force_path_style,
                omits_checksums: !self.bucket_checksums,
                sse: self.bucket_sse.clone(),
                sse_kms_key_id: self.bucket_sse_kms_key_id.clone(),
                detects_truncation: false,
            },
        }
    }

    /// Rejects an invalid encryption, and `backup-on-shutdown` where its backup could not be proved to be current.
    pub(super) fn check_backups(&self) -> Result<(), (&'static str, InvalidValue)> {
        self.bucket_access().requests.encryption().map_err(|why| ("bucket-sse", InvalidValue::new(why, "")))?;
        let conflicts = [
            (self.backup_url.is_none(), "also requires backup-url"),
            (self.save.is_empty(), "also requires save, because it uploads the snapshot of the shutdown"),
            (self.cluster_enabled, "is not available in a cluster"),
            (self.appendonly, "cannot be combined with appendonly"),
            (!self.l2_path.is_empty(), "cannot be combined with an SSD tier"),
        ];
        match conflicts.into_iter().find(|(is_set, _)| *is_set && self.backup_on_shutdown) {
            Some((_, reason)) => Err(("backup-on-shutdown", InvalidValue::new(reason, "see docs/operate/backups.md"))),
            None => Ok(()),
        }
    }
}
