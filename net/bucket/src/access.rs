//! How to reach and authenticate to an S3-compatible service.

use std::fmt;
use std::path::PathBuf;

/// Looks up an environment variable. An empty variable counts as unset.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The endpoint and the credentials. What is `None` comes from the standard `AWS_*` environment variables.
///
/// Credentials come from the first of: `anonymous`; `key_id` with its secret; `credentials_file`; `AWS_ACCESS_KEY_ID`
/// with its secret; the shared credentials file; `instance_role`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The service's URL. Without one, Amazon S3. Only an `http://` endpoint is contacted without TLS.
    pub endpoint: Option<String>,
    /// The region for signatures; `us-east-1` by default.
    pub region: Option<String>,
    /// The access key ID.
    pub key_id: Option<String>,
    /// The secret key of `key_id`.
    pub secret: Option<Hidden>,
    /// A file with the secret key of `key_id`. It is reread while requests are made.
    pub secret_file: Option<PathBuf>,
    /// The session token of `key_id`, if that is a temporary key.
    pub session_token: Option<Hidden>,
    /// A file in the format of `~/.aws/credentials`. It is reread while requests are made.
    pub credentials_file: Option<PathBuf>,
    /// The section of the credentials file; `default` by default.
    pub profile: Option<String>,
    /// The CAs that sign the endpoint's certificate, in place of the system's.
    pub ca_file: Option<PathBuf>,
    /// Sends unsigned requests, for a public bucket.
    pub anonymous: bool,
    /// Allows asking the cloud for the credentials of this instance, task or pod.
    pub instance_role: bool,
    /// The form of the requests.
    pub requests: RequestOptions,
}

/// What services and bucket policies differ in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestOptions {
    /// The bucket's name is in the host name, not in the path.
    pub is_virtual_hosted: bool,
    /// Uploads have no `x-amz-checksum-sha256`, which Object Lock requires and some services refuse.
    pub omits_checksums: bool,
    /// The value of `x-amz-server-side-encryption`.
    pub sse: Option<String>,
    /// The KMS key for uploads. It implies `aws:kms`.
    pub sse_kms_key_id: Option<String>,
    /// The caller detects truncated objects, so a response may end by closing its connection.
    pub detects_truncation: bool,
}

impl RequestOptions {
    /// The kind of server-side encryption.
    ///
    /// # Errors
    /// It is unknown, or takes no KMS key.
    pub fn encryption(&self) -> Result<Option<&str>, &'static str> {
        match (self.sse.as_deref(), &self.sse_kms_key_id) {
            (None, Some(_)) => Ok(Some("aws:kms")),
            (Some("AES256"), Some(_)) => Err("AES256 cannot be combined with bucket-sse-kms-key-id"),
            (kind @ (None | Some("AES256" | "aws:kms" | "aws:kms:dsse")), _) => Ok(kind),
            (Some(_), _) => Err("the encryption must be AES256, aws:kms or aws:kms:dsse"),
        }
    }
}

/// Text that `Debug` output hides.
#[derive(Clone, PartialEq, Eq)]
pub struct Hidden(pub String);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Checks the URL of a service.
///
/// # Errors
/// One line that says what is wrong, without quoting `text`.
pub fn check_endpoint(text: &str) -> Result<(), String> {
    let has_scheme = text.starts_with("https://") || text.starts_with("http://");
    let url = reqwest::Url::parse(text).ok().filter(|_| has_scheme && text.bytes().all(|byte| byte.is_ascii_graphic()));
    match url {
        _ if text.contains('@') => Err("the endpoint must not contain credentials".into()),
        Some(url) if url.query().is_none() && url.fragment().is_none() => Ok(()),
        _ => Err("the endpoint must have the form https://HOST[:PORT] or http://HOST[:PORT]".into()),
    }
}

/// Looks up a variable of this process.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Access {
    pub(crate) fn ca_file(&self, variables: Variables<'_>) -> Option<PathBuf> {
        self.ca_file.clone().or_else(|| variables("AWS_CA_BUNDLE").map(PathBuf::from))
    }

    pub(crate) fn endpoint(&self, variables: Variables<'_>) -> Result<Option<String>, String> {
        let inherited = || variables("AWS_ENDPOINT_URL_S3").or_else(|| variables("AWS_ENDPOINT_URL"));
        let endpoint = self.endpoint.clone().or_else(inherited);
        endpoint.as_deref().map(check_endpoint).transpose()?;
        Ok(endpoint)
    }

    pub(crate) fn region(&self, variables: Variables<'_>) -> Result<String, String> {
        let inherited = || variables("AWS_REGION").or_else(|| variables("AWS_DEFAULT_REGION"));
        let region = self.region.clone().or_else(inherited).unwrap_or_else(|| "us-east-1".into());
        match region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            true => Ok(region),
            false => Err("the region may contain only letters, digits and hyphens; check bucket-region".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_names_its_scheme_and_no_credentials() {
        let cases = [
            ("https://s3.example:9000", true),
            ("http://127.0.0.1:9000/", true),
            ("s3.example:9000", false),
            ("https://id:secret@s3.example", false),
            ("https://s3.example?a=b", false),
            ("https://s3.example ", false),
            ("https://", false),
        ];
        for (text, is_valid) in cases {
            assert_eq!(check_endpoint(text).is_ok(), is_valid, "{text}");
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        let hidden = Some(Hidden("hunter2".into()));
        let access = Access { secret: hidden.clone(), session_token: hidden, ..Access::default() };
        assert!(!format!("{access:?}").contains("hunter2"));
    }
}
