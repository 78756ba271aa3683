//! Chooses the source of credentials, and rereads those that come from a file, so that keys can be rotated.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use tokio::time::Instant;

use crate::access::{Access, Hidden, Variables};

pub(crate) const REREAD_INTERVAL: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 1 << 20;
const NONE_FOUND: &str = "no credentials for S3; set bucket-access-key-id and bucket-secret-key-file, or \
                          AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or bucket-instance-role to yes";

/// How requests are signed.
#[derive(Debug, PartialEq)]
pub(crate) enum Signing {
    Anonymous,
    InstanceRole,
    Key(Source),
}

/// Where an access key comes from.
#[derive(Debug, PartialEq)]
pub(crate) enum Source {
    Given { key_id: String, secret: Hidden, token: Option<Hidden> },
    SecretFile { key_id: String, path: PathBuf, token: Option<Hidden> },
    Profile { path: PathBuf, name: String },
}

impl Signing {
    /// Applies the order that `Access` documents.
    pub fn choose(access: &Access, variables: Variables<'_>) -> Result<Signing, String> {
        if access.anonymous {
            return Ok(Signing::Anonymous);
        }
        let token = access.session_token.clone();
        let name = access.profile.clone().or_else(|| variables("AWS_PROFILE"));
        let is_profile_named = name.is_some();
        let profile = |path| Source::Profile { path, name: name.unwrap_or_else(|| "default".into()) };
        match (access.key_id.clone(), access.secret.clone(), access.secret_file.clone()) {
            (Some(key_id), Some(secret), None) => return Ok(Signing::Key(Source::Given { key_id, secret, token })),
            (Some(key_id), None, Some(path)) => return Ok(Signing::Key(Source::SecretFile { key_id, path, token })),
            (Some(_), None, None) => return Err("bucket-access-key-id also requires bucket-secret-key-file".into()),
            (_, Some(_), Some(_)) => return Err("set only one of bucket-secret-key and bucket-secret-key-file".into()),
            (None, None, None) => {}
            (None, ..) => return Err("a secret key also requires bucket-access-key-id".into()),
        }
        if let Some(path) = access.credentials_file.clone() {
            return Ok(Signing::Key(profile(path)));
        }
        if let Some(key_id) = variables("AWS_ACCESS_KEY_ID").filter(|_| access.profile.is_none()) {
            let secret = variables("AWS_SECRET_ACCESS_KEY").ok_or("AWS_SECRET_ACCESS_KEY is not set")?;
            let token = variables("AWS_SESSION_TOKEN").map(Hidden);
            return Ok(Signing::Key(Source::Given { key_id, secret: Hidden(secret), token }));
        }
        let in_home = variables("HOME").map(|home| Path::new(&home).join(".aws/credentials"));
        let in_home = in_home.filter(|path| is_profile_named || path.exists());
        match variables("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or(in_home) {
            Some(path) => Ok(Signing::Key(profile(path))),
            None if access.instance_role => Ok(Signing::InstanceRole),
            None => Err(NONE_FOUND.into()),
        }
    }
}

impl Source {
    fn read(&self) -> Result<AwsCredential, String> {
        let text = |hidden: &Option<Hidden>| hidden.clone().map(|hidden| hidden.0);
        let key = match self {
            Source::Given { key_id, secret, token } => {
                AwsCredential { key_id: key_id.clone(), secret_key: secret.0.clone(), token: text(token) }
            }
            Source::SecretFile { key_id, path, token } => {
                let secret_key = read_text(path)?.trim().to_owned();
                if secret_key.is_empty() || secret_key.contains('\n') {
                    return Err(format!("{} must contain the secret key, on one line", path.display()));
                }
                AwsCredential { key_id: key_id.clone(), secret_key, token: text(token) }
            }
            Source::Profile { path, name } => find_profile(&read_text(path)?, name).ok_or_else(|| {
                format!("{} has no aws_access_key_id and aws_secret_access_key in [{name}]", path.display())
            })?,
        };
        // Both go into HTTP headers.
        let is_printable = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        match is_printable(&key.key_id) && key.token.iter().all(is_printable) {
            true => Ok(key),
            false => Err("the access key ID or the session token contains a space or a special character".into()),
        }
    }
}

/// An access key that follows its source.
pub(crate) struct Rotating {
    source: Source,
    current: Mutex<(Instant, Arc<AwsCredential>)>,
}

impl Rotating {
    pub fn new(source: Source) -> Result<Rotating, String> {
        Ok(Rotating { current: Mutex::new((Instant::now(), Arc::new(source.read()?))), source })
    }

    fn key_at(&self, now: Instant) -> Arc<AwsCredential> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if now.duration_since(current.0) >= REREAD_INTERVAL {
            // A file that is being replaced may be missing or empty for a moment.
            *current = (now, self.source.read().map_or_else(|_| current.1.clone(), Arc::new));
        }
        current.1.clone()
    }
}

impl fmt::Debug for Rotating {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

impl CredentialProvider for Rotating {
    type Credential = AwsCredential;

    fn get_credential<'a, 'future>(&'a self) -> BoxFuture<'future, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'future,
    {
        Box::pin(async { Ok(self.key_at(Instant::now())) })
    }
}

/// Reads a small text file, without its byte order mark.
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn find_profile(text: &str, name: &str) -> Option<AwsCredential> {
    let header = |line: &str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim().to_owned());
    let after = text.lines().map(str::trim).skip_while(|line| header(line).as_deref() != Some(name)).skip(1);
    let pairs: Vec<_> = after.take_while(|line| header(line).is_none()).filter_map(|it| it.split_once('=')).collect();
    let value = |key: &str| {
        let (_, value) = pairs.iter().find(|(name, _)| name.trim().eq_ignore_ascii_case(key))?;
        Some(value.trim().to_owned()).filter(|value| !value.is_empty())
    };
    let (key_id, secret_key) = (value("aws_access_key_id")?, value("aws_secret_access_key")?);
    Some(AwsCredential { key_id, secret_key, token: value("aws_session_token") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(access: &Access, variables: &[(&str, &str)]) -> Result<Signing, String> {
        Signing::choose(access, &|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
    }

    fn given(key_id: &str, secret: &str) -> Result<Signing, String> {
        Ok(Signing::Key(Source::Given { key_id: key_id.into(), secret: Hidden(secret.into()), token: None }))
    }

    #[test]
    fn the_instance_role_is_chosen_only_when_it_is_allowed() {
        let variables = [("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/a")];
        assert_eq!(choose(&Access::default(), &variables), Err(NONE_FOUND.into()));
        assert_eq!(choose(&Access { instance_role: true, ..Access::default() }, &variables), Ok(Signing::InstanceRole));
    }

    #[test]
    fn settings_override_variables_and_are_not_mixed_with_them() {
        let variables = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        assert_eq!(choose(&Access::default(), &variables), given("a", "b"));
        let mut access = Access { key_id: Some("c".into()), ..Access::default() };
        assert!(choose(&access, &variables).unwrap_err().contains("requires"));
        access.secret = Some(Hidden("d".into()));
        assert_eq!(choose(&access, &variables), given("c", "d"));
    }

    #[test]
    fn a_profile_is_read_from_its_own_section() {
        let text = "[default]\r\naws_access_key_id=a\r\n[ other ]\r\n# x\r\naws_access_key_id = b\r\n\
                    aws_secret_access_key = c=\r\n";
        assert!(find_profile(text, "default").is_none());
        let key = find_profile(text, "other").unwrap();
        assert_eq!((key.key_id.as_str(), key.secret_key.as_str()), ("b", "c="));
    }

    #[test]
    fn a_rotated_secret_is_picked_up_and_a_half_written_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        std::fs::write(&path, "old\n").unwrap();
        let key = Rotating::new(Source::SecretFile { key_id: "a".into(), path: path.clone(), token: None }).unwrap();
        let start = key.current.lock().unwrap().0;
        for (step, (content, expected)) in (1..).zip([("", "old"), ("\u{feff}new\r\n", "new")]) {
            std::fs::write(&path, content).unwrap();
            assert_eq!(key.key_at(start + REREAD_INTERVAL * step).secret_key, expected);
        }
    }
}
