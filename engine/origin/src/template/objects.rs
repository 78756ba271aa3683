//! The settings of a template whose keys are the objects of a bucket, or the files of a directory.

use super::file::{Defaults, common};
use super::names::Names;
use super::table::{ParseError, Table, YEAR_S};
use super::{Common, Pattern, Template};
use bucket::{Access, Url};
use std::ops::Deref;
use std::path::{Path, PathBuf};

const KEYS: &str = "url, object, write, immutable, only-writer, keep-s, max-object-bytes, max-requests-per-second, \
                    warm, warm-rate";
const ACCESS_KEYS: &str = "endpoint, region, access-key-id, secret-key-file, credentials-file, profile, anonymous, \
                           ca-file";
const RATE_MAX: u64 = 1_000_000;
/// The largest value of a Redis string.
const OBJECT_BYTES_MAX: u64 = 512 << 20;

/// A template whose values come from a bucket or a directory.
#[derive(Clone, Debug, PartialEq)]
pub struct BucketTemplate {
    common: Common,
    /// SET and DEL write through.
    pub is_written: bool,
    /// An object never changes once it exists.
    pub is_immutable: bool,
    /// How long a value that is no longer fresh is kept for revalidation.
    pub keep_ms: u64,
    /// How many objects are loaded after a start or a failover.
    pub warm_count: usize,
    pub(crate) url: Url,
    pub(crate) names: Names,
    /// No object is created except through this template, on the primary that serves its key.
    pub(crate) is_only_writer: bool,
    /// `None` for the default, which depends on the size of the cache.
    pub(crate) object_bytes_max: Option<usize>,
    pub(crate) requests_per_s_max: u64,
    /// What replaces the server's settings.
    overrides: Access,
}

impl Deref for BucketTemplate {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl BucketTemplate {
    /// The server's settings with this template's overrides. Credentials are replaced as a whole.
    pub(crate) fn access(&self, server: &Access) -> Access {
        let Access { endpoint, region, ca_file, .. } = self.overrides.clone();
        let credentials = Access { endpoint: None, region: None, ca_file: None, ..self.overrides.clone() };
        // Another service has neither the host names nor the KMS keys of the server's.
        let elsewhere =
            bucket::RequestOptions { omits_checksums: server.requests.omits_checksums, ..Default::default() };
        Access {
            requests: if endpoint.is_some() { elsewhere } else { server.requests.clone() },
            endpoint: endpoint.or_else(|| server.endpoint.clone()),
            region: region.or_else(|| server.region.clone()),
            ca_file: ca_file.or_else(|| server.ca_file.clone()),
            ..if credentials == Access::default() { server.clone() } else { credentials }
        }
    }

    /// A notice for the operator, if DEL does more than drop a cached copy.
    pub(crate) fn delete_notice(&self) -> Option<String> {
        let notice =
            || format!("DEL and UNLINK permanently delete data in {}; INVALIDATE drops only cached copies", self.url);
        (self.is_written && !self.is_immutable).then(notice)
    }

    /// A stable hash of the settings that determine the cached values.
    pub(crate) fn fingerprint(&self, endpoint: Option<&str>) -> u64 {
        let (url, key) = (self.url.to_string(), self.key.text());
        let immutable = if self.is_immutable { "immutable" } else { "" };
        crate::stable_hash(&[endpoint.unwrap_or_default(), &url, &key, &self.names.object_text(), immutable])
    }
}

pub(super) fn parse(table: &Table) -> Result<BucketTemplate, ParseError> {
    let malformed = |what| table.error_at("url", format!("`url`: {what} (another cache is redis://HOST)"));
    let url = Url::parse(&table.required("url")?).map_err(malformed)?;
    let (own_keys, default_rate) = match url {
        Url::S3 { .. } => (format!("{KEYS}, {ACCESS_KEYS}"), 1000),
        Url::File(_) => (KEYS.into(), RATE_MAX),
    };
    let requests_per_s_max = table.integer("max-requests-per-second", default_rate, 1..=RATE_MAX)?;
    let is_immutable = table.flag("immutable", false)?;
    let (ttl_s, warm_rate) = (if is_immutable { YEAR_S } else { 300.0 }, (requests_per_s_max / 2).clamp(1, 1000));
    let common = common(table, &own_keys, &Defaults { ttl_s, pool: 64, timeout_ms: 5000, slow_ms: 1000, warm_rate })?;
    let no_citext = || table.error_at("key", "object names are case-sensitive; write text in place of citext");
    let key = common.key.clone().for_objects().ok_or_else(no_citext)?;
    let object_bytes_max = table.integer("max-object-bytes", 1, 1..=OBJECT_BYTES_MAX)? as usize;
    Ok(BucketTemplate {
        names: Names::new(key.clone(), object(table, &key)?, &url),
        common: Common { key, ..common },
        is_written: table.flag("write", false)?,
        is_immutable,
        keep_ms: table.seconds_as_ms("keep-s", 86_400.0, 0.0)?,
        warm_count: table.integer("warm", 0, 0..=1_000_000)? as usize,
        url,
        is_only_writer: table.flag("only-writer", false)?,
        object_bytes_max: table.get("max-object-bytes").map(|_| object_bytes_max),
        requests_per_s_max,
        overrides: overrides(table)?,
    })
}

/// True if one template may write an object of the other, whose cache or filter would not see that.
pub(super) fn are_rivals(a: &Template, b: &Template) -> bool {
    let (Template::Bucket(a), Template::Bucket(b)) = (a, b) else { return false };
    let place = |it: &BucketTemplate| match &it.url {
        Url::S3 { bucket, prefix } => Path::new(bucket).join(prefix),
        Url::File(root) => root.clone(),
    };
    let is_nested = place(a).starts_with(place(b)) || place(b).starts_with(place(a));
    let misses_writes =
        |it: &BucketTemplate, other: &BucketTemplate| other.is_written && (it.is_written || it.is_only_writer);
    is_nested && a.overrides.endpoint == b.overrides.endpoint && (misses_writes(a, b) || misses_writes(b, a))
}

fn object(table: &Table, key: &Pattern) -> Result<Option<Pattern>, ParseError> {
    let Some(text) = table.text("object")? else {
        let missing = || table.error_at("key", "`key` has no parameter to name an object; add one, or add `object`");
        return if key.types().len() == 0 { Err(missing()) } else { Ok(None) };
    };
    let what = "`object` is malformed; write a relative path with each parameter of `key` once, in their order and \
                with a separator between them, such as img/{id}.png";
    let pattern = Pattern::parse_object(&table.required("key")?, &text).filter(|_| Names::is_plain(&text));
    pattern.map(Some).ok_or_else(|| table.error_at("object", what))
}

fn overrides(table: &Table) -> Result<Access, ParseError> {
    let path = |key| table.text(key).map(|text| text.map(PathBuf::from));
    let access = Access {
        endpoint: table.text("endpoint")?,
        region: table.text("region")?,
        key_id: table.text("access-key-id")?,
        secret_file: path("secret-key-file")?,
        credentials_file: path("credentials-file")?,
        profile: table.text("profile")?,
        ca_file: path("ca-file")?,
        anonymous: table.flag("anonymous", false)?,
        ..Access::default()
    };
    if let Some(Err(what)) = access.endpoint.as_deref().map(bucket::check_endpoint) {
        return Err(table.error_at("endpoint", format!("`endpoint` is invalid; {what}")));
    }
    match (&access.key_id, &access.secret_file) {
        (Some(_), None) => Err(table.error_at("access-key-id", "`secret-key-file` is missing; add it")),
        (None, Some(_)) => Err(table.error_at("secret-key-file", "`access-key-id` is missing; add it")),
        (Some(_), Some(_)) | (None, None) => Ok(access),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::templates;

    const BASE: &str = "[[origin]]\nname = 'o'\nurl = 's3://data/a'\nkey = 'o:{id:text}'\n";

    fn parsed(more: &str) -> BucketTemplate {
        let Template::Bucket(template) = templates("f", &format!("{BASE}{more}")).unwrap().remove(0) else { panic!() };
        *template
    }

    #[test]
    fn an_error_names_its_line_and_no_secret() {
        let with = |more: &str| format!("{BASE}{more}");
        let second = BASE.replace("'o", "'p").replace("/a", "/a/b");
        for (content, expected) in [
            (with("read = 'SELECT 1'"), "f:5: `read` is unknown"),
            (with("write = 'yes'"), "f:5: `write` is invalid"),
            (with("object = 'img/{other}'"), "f:5: `object` is malformed"),
            (with("object = '{id}/{id}'"), "f:5: `object` is malformed"),
            (with("object = 'fixed'"), "f:5: `object` is malformed"),
            (with("object = '../{id}'"), "f:5: `object` is malformed"),
            (with("endpoint = 'https://a:hunter2@b'"), "f:5: `endpoint` is invalid"),
            (with("access-key-id = 'hunter2'"), "f:5: `secret-key-file` is missing"),
            (with("max-requests-per-second = 0"), "f:5: `max-requests-per-second` is invalid"),
            (with(&format!("only-writer = true\n{second}write = true")), "f:8: origin o may use the same objects"),
            (BASE.replace("s3://", "s3://a:hunter2@"), "f:3: `url`"),
            (BASE.replace("s3://", "file:///") + "region = 'a'", "f:5: `region` is unknown"),
            (BASE.replace("text", "citext"), "f:4: object names"),
            (BASE.replace("{id:text}", ""), "f:4: `key` has no parameter"),
        ] {
            let error = templates("f", &content).unwrap_err();
            assert!(error.starts_with(expected) && error.contains("; ") && !error.contains("hunter2"), "{error}");
        }
        let beside = second.replace("/a/b", "/ab");
        assert!(templates("f", &with(&format!("write = true\n{beside}write = true"))).is_ok());
    }

    #[test]
    fn credentials_are_overridden_as_a_whole() {
        let server = Access { region: Some("r".into()), key_id: Some("k".into()), ..Access::default() };
        let endpoint = Some("http://127.0.0.1:1".to_owned());
        assert_eq!(parsed("endpoint = 'http://127.0.0.1:1'").access(&server), Access { endpoint, ..server.clone() });
        let expected = Access { profile: Some("p".into()), key_id: None, ..server.clone() };
        assert_eq!(parsed("profile = 'p'").access(&server), expected);
    }

    #[test]
    fn the_fingerprint_follows_what_decides_the_values() {
        let base = parsed("").fingerprint(None);
        assert_eq!(parsed("ttl-s = 1\nonly-writer = true").fingerprint(None), base);
        assert_ne!(parsed("object = 'b/{id}'").fingerprint(None), base);
        assert_ne!(parsed("immutable = true").fingerprint(None), base);
        assert_ne!(parsed("").fingerprint(Some("http://127.0.0.1:1")), base);
    }
}
