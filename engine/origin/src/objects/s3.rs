//! Objects in an S3-compatible bucket.
//!
//! A write is prepared by learning the object's ETag, and committed by a PUT with `If-Match`, or with
//! `If-None-Match: *` if there is no object. That is safe only if an object never returns to an earlier state:
//! - The ETag is usually a hash of the body, so each body ends in a nonce.
//! - A delete stores a tombstone, also over a missing object. A late `If-None-Match` would otherwise succeed.
//!
//! Immutable objects are only ever created, so they need neither.

use super::envelope::{self, TRAILER_BYTES};
use super::meter::Turn;
use super::store::{Before, Cause, Error, Got, Put};
use crate::template::names::PROBE;
use crate::{BucketTemplate, Stats};
use bucket::object_store::path::Path;
use bucket::object_store::{
    self, Attribute, Attributes, GetOptions, ObjectMeta, PutMode, PutOptions, PutPayload, UpdateVersion,
};
use bucket::{Access, FailureKind, Limits};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use std::time::Duration;
use tokio::sync::OnceCell;

/// Repeats the trailer's expiry time for HEAD requests; 0 on a tombstone. Only the reply to DEL depends on it.
const EXPIRY: Attribute = Attribute::Metadata(std::borrow::Cow::Borrowed("pinion-expires-ms"));
const ENDPOINT_VARIABLES: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];
/// A policy may refuse single objects, an object may be archived, and the response to HEAD gives no reason.
const REFUSALS_OF_ONE_OBJECT: [&str; 3] = ["AccessDenied", "InvalidObjectState", "(HTTP 403)"];
const LIST_LIMITS: Limits =
    Limits { connect_timeout: Duration::from_secs(10), request_timeout: Duration::from_secs(60), retries: 3 };

pub(crate) struct S3 {
    /// `None` for Amazon S3.
    pub endpoint: Option<String>,
    /// Never retries by itself, so that every request is metered and every write is checked before it is sent.
    objects: bucket::Bucket,
    /// Retries a page, because a listing cannot be resumed after an error.
    listings: bucket::Bucket,
    /// Set once the service has been seen to refuse writes whose conditions do not hold.
    has_conditions: OnceCell<()>,
}

impl S3 {
    pub fn open(template: &BucketTemplate, access: Access) -> Result<S3, String> {
        // The pool's own timeout comes first.
        let timeout = template.timeout * 2;
        let limits = Limits { connect_timeout: timeout, request_timeout: timeout, retries: 0 };
        let objects = bucket::open(&template.url, &access, limits)?;
        let listings = bucket::open(&template.url, &access, LIST_LIMITS)?;
        let inherited =
            || ENDPOINT_VARIABLES.iter().find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()));
        Ok(S3 { endpoint: access.endpoint.or_else(inherited), objects, listings, has_conditions: OnceCell::new() })
    }

    pub(super) async fn get(&self, turn: &Turn<'_>, name: &str, etag: Option<&str>) -> Result<Got, Error> {
        let options = GetOptions { if_none_match: etag.map(String::from), ..GetOptions::default() };
        let response = match self.objects.store.get_opts(&self.path(name)?, options).await {
            Ok(response) => response,
            Err(error) => {
                return match self.objects.failure(&error).kind {
                    FailureKind::NotFound if error.to_string().contains("<Code>NoSuchKey</Code>") => Ok(Got::Missing),
                    FailureKind::NotModified if etag.is_some() => Ok(Got::Unchanged),
                    _ => Err(self.error(&error)),
                };
            }
        };
        let (size, etag) = (response.meta.size, response.meta.e_tag.clone());
        // A proxy's own page has none.
        let etag = Some(etag.ok_or_else(|| self.foreign_response())?);
        let _reserved = turn.reserve(size).await?;
        let (mut bytes, mut body) = (Vec::with_capacity(size as usize), response.into_stream());
        let wrong_size = || Error::new(Cause::Transient, format!("{}: the object was cut short", self.objects.url));
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| self.error(&error))?;
            if (bytes.len() + chunk.len()) as u64 > size {
                return Err(wrong_size());
            }
            bytes.extend_from_slice(&chunk);
        }
        if bytes.len() as u64 == size { Ok(Got::Object { bytes, etag }) } else { Err(wrong_size()) }
    }

    pub(super) async fn put(&self, turn: &mut Turn<'_>, put: &mut Put<'_>) -> Result<Option<String>, Error> {
        self.check_writes(turn).await?;
        let (path, value) = (self.path(put.name)?, put.write.values.first().cloned());
        let _reserved = turn.reserve(value.as_ref().map_or(0, |value| value.len() + TRAILER_BYTES) as u64).await?;
        let Before { etag, is_live } = match put.guess.take() {
            _ if put.is_create => Before { etag: None, is_live: false },
            Some(guess) => guess,
            None => self.head(turn, &path).await?,
        };
        let (end, expires_at_ms) = match &value {
            Some(value) if put.is_create => (envelope::trailer_if_needed(value, None), None),
            Some(_) => (envelope::trailer(put.write.expires_at_ms), put.write.expires_at_ms),
            None => (envelope::tombstone(), Some(0)),
        };
        let counter: fn(&mut Stats) -> &mut u64 =
            if value.is_some() { |stats| &mut stats.puts } else { |stats| &mut stats.deletes };
        let payload = PutPayload::from_iter(value.into_iter().chain([end.into()]).filter(|part| !part.is_empty()));
        let attributes = Attributes::from_iter(expires_at_ms.map(|at_ms| (EXPIRY, at_ms.to_string())));
        let options = PutOptions { mode: etag.map_or(PutMode::Create, if_match), attributes, ..PutOptions::default() };
        turn.request(counter).await?;
        let send = async {
            turn.count(|stats| stats.written_bytes += payload.content_length() as u64);
            self.objects.store.put_opts(&path, payload, options).await.map_err(|error| self.error(&error))
        };
        Ok(put.commit(is_live, send).await?.e_tag)
    }

    /// Some services accept conditional headers and ignore them.
    pub(super) async fn check_writes(&self, turn: &mut Turn<'_>) -> Result<(), Error> {
        let probe = move || async move {
            for mode in [PutMode::Overwrite, PutMode::Create, if_match(format!("\"{}\"", "0".repeat(32)))] {
                let mut result = self.put_probe(turn, &mode).await?;
                // MinIO may close a connection after it has refused a condition, which fails the next request.
                if result.as_ref().is_err_and(|error| error.cause == Cause::Transient) {
                    result = self.put_probe(turn, &mode).await?;
                }
                match result {
                    Ok(()) if mode != PutMode::Overwrite => {
                        let fix = "the service ignores If-Match or If-None-Match on PUT; upgrade it, or remove `write`";
                        return Err(Error::new(Cause::Key, format!("{}: {fix}", self.objects.url)));
                    }
                    Err(error) if error.cause != Cause::Conflict => return Err(error),
                    Ok(()) | Err(_) => {}
                }
            }
            Ok(())
        };
        self.has_conditions.get_or_try_init(probe).await.copied()
    }

    /// The inner result is the service's answer.
    async fn put_probe(&self, turn: &mut Turn<'_>, mode: &PutMode) -> Result<Result<(), Error>, Error> {
        turn.request(|stats| &mut stats.puts).await?;
        let payload = PutPayload::from(envelope::tombstone());
        let result = self.objects.store.put_opts(&self.path(PROBE)?, payload, mode.clone().into()).await;
        Ok(result.map(drop).map_err(|error| self.error(&error)))
    }

    pub(super) async fn overwrite(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let result = self.objects.store.put_opts(&self.path(name)?, content.into(), PutOptions::default()).await;
        result.map(drop).map_err(|error| self.error(&error))
    }

    pub(super) fn listing(&self) -> Listing<'_> {
        Listing { s3: self, objects: self.listings.store.list(Some(&self.listings.prefix)) }
    }

    pub(super) async fn head(&self, turn: &mut Turn<'_>, path: &Path) -> Result<Before, Error> {
        turn.request(|stats| &mut stats.heads).await?;
        match self.objects.store.get_opts(path, GetOptions { head: true, ..GetOptions::default() }).await {
            Ok(response) => {
                let expires_at_ms = response.attributes.get(&EXPIRY).and_then(|text| text.parse::<u64>().ok());
                let is_live = expires_at_ms.is_none_or(|at_ms| crate::unix_ms() < at_ms);
                Ok(Before { etag: response.meta.e_tag, is_live })
            }
            // If it is the bucket that is missing, the PUT says so.
            Err(object_store::Error::NotFound { .. }) => Ok(Before { etag: None, is_live: false }),
            Err(error) => Err(self.error(&error)),
        }
    }

    pub(super) fn path(&self, name: &str) -> Result<Path, Error> {
        self.objects.path(name).map_err(|text| Error::new(Cause::Key, text))
    }

    fn foreign_response(&self) -> Error {
        Error::new(Cause::Store, format!("{}: the response is not one of S3; check the endpoint", self.objects.url))
    }

    fn error(&self, error: &object_store::Error) -> Error {
        let bucket::Failure { kind, message } = self.objects.failure(error);
        let cause = match kind {
            FailureKind::NotFound | FailureKind::NotModified => return self.foreign_response(),
            FailureKind::Conflict => Cause::Conflict,
            FailureKind::Refused if REFUSALS_OF_ONE_OBJECT.iter().any(|text| message.contains(text)) => Cause::Key,
            FailureKind::Refused | FailureKind::NoSuchBucket => Cause::Store,
            // For example a name that this service does not allow.
            FailureKind::Other if message.contains("(HTTP 400") && !message.contains("RequestTimeout") => Cause::Key,
            FailureKind::Throttled | FailureKind::Timeout | FailureKind::Unreachable | FailureKind::Other => {
                Cause::Transient
            }
        };
        Error::new(cause, message)
    }
}

fn if_match(etag: String) -> PutMode {
    PutMode::Update(UpdateVersion { e_tag: Some(etag), version: None })
}

pub(super) struct Listing<'a> {
    s3: &'a S3,
    objects: BoxStream<'static, object_store::Result<ObjectMeta>>,
}

impl Listing<'_> {
    /// The stream hides its pages. One ends where the next object is not there without waiting.
    pub async fn next_page(&mut self) -> Result<(Vec<String>, bool), Error> {
        let (mut names, mut next) = (Vec::new(), Some(self.objects.next().await));
        while let Some(Some(object)) = next {
            let location = object.map_err(|error| self.s3.error(&error))?.location;
            let name = location.as_ref().strip_prefix(self.s3.listings.prefix.as_ref());
            names.extend(name.map(|name| name.trim_start_matches('/').to_owned()));
            next = self.objects.next().now_or_never();
        }
        Ok((names, next.is_some()))
    }
}
