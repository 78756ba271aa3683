//! What a bucket and a directory have in common: reading, writing and listing objects by name.

use super::directory::{self, Directory};
use super::meter::Turn;
use super::s3::{self, S3};
use crate::BucketTemplate;
use crate::queries::PendingWrite;
use crate::template::names::CLAIM;
use bucket::{Access, Url};
use bytes::Bytes;
use std::sync::atomic::Ordering::Relaxed;

/// How far a failure reaches, and whether another attempt may help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Only this key or this write is refused.
    Key,
    /// `max-requests-per-second` is reached.
    Limit,
    /// Another write came between preparing and committing.
    Conflict,
    /// The store is unusable until someone fixes it.
    Store,
    /// The store has failed, perhaps only once. A write may have taken effect.
    Transient,
}

#[derive(Clone, Debug)]
pub(super) struct Error {
    pub cause: Cause,
    /// One line without secrets.
    pub text: String,
}

impl Error {
    pub fn new(cause: Cause, text: impl Into<String>) -> Error {
        Error { cause, text: text.into() }
    }
}

/// The result of reading an object.
pub(super) enum Got {
    Missing,
    /// It still has the given ETag.
    Unchanged,
    Object {
        bytes: Vec<u8>,
        etag: Option<String>,
    },
}

/// The state of an object before a write.
pub(super) struct Before {
    /// `None` if there is no object.
    pub etag: Option<String>,
    /// It has a value that has not expired.
    pub is_live: bool,
}

/// A write of one object, over all its attempts.
pub(super) struct Put<'a> {
    pub name: &'a str,
    pub write: &'a PendingWrite,
    /// It fails with `Cause::Conflict` if the object exists.
    pub is_create: bool,
    /// What the object is believed to be, which may save a request.
    pub guess: Option<Before>,
    /// Called after preparing and before committing.
    pub may_commit: &'a (dyn Fn() -> Result<(), Error> + Sync),
    /// An attempt that may have committed has found a value.
    pub has_replaced: bool,
}

impl Put<'_> {
    /// Runs `commit` if that is still allowed, and records whether the write may have taken effect.
    pub async fn commit<T>(
        &mut self,
        is_live: bool,
        commit: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        (self.may_commit)()?;
        let was_sent = self.write.is_sent.swap(true, Relaxed);
        let result = commit.await;
        match result.as_ref().map_err(|error| error.cause) {
            Ok(_) | Err(Cause::Transient) => self.has_replaced |= is_live,
            Err(Cause::Key | Cause::Limit | Cause::Conflict | Cause::Store) => {
                self.write.is_sent.store(was_sent, Relaxed)
            }
        }
        result
    }
}

pub(crate) enum Store {
    S3(Box<S3>),
    Directory(Directory),
}

impl Store {
    /// Reads the credentials. Does not touch the bucket or the directory, which may be down.
    pub fn open(template: &BucketTemplate, server: &Access) -> Result<Store, String> {
        Ok(match &template.url {
            Url::S3 { .. } => Store::S3(Box::new(S3::open(template, template.access(server))?)),
            Url::File(root) => Store::Directory(Directory::new(root, template.connections_max)),
        })
    }

    pub fn endpoint(&self) -> Option<&str> {
        match self {
            Store::S3(s3) => s3.endpoint.as_deref(),
            Store::Directory(_) => None,
        }
    }

    /// True if listings may omit `a/b` while `a` is an object, as those of MinIO do.
    pub(super) fn may_hide_names(&self) -> bool {
        self.endpoint().is_some()
    }

    pub(super) fn noun(&self) -> &'static str {
        match self {
            Store::S3(_) => "bucket",
            Store::Directory(_) => "directory",
        }
    }

    /// Reads an object, unless it has this ETag.
    pub(super) async fn get(&self, turn: &mut Turn<'_>, name: &str, etag: Option<&str>) -> Result<Got, Error> {
        turn.request(|stats| &mut stats.gets).await?;
        let got = match self {
            Store::S3(s3) => s3.get(turn, name, etag).await?,
            Store::Directory(directory) => directory.get(turn, name, etag).await?,
        };
        turn.count(|stats| match &got {
            Got::Missing => {}
            Got::Unchanged => stats.not_modified += 1,
            Got::Object { bytes, .. } => stats.read_bytes += bytes.len() as u64,
        });
        Ok(got)
    }

    /// Makes one attempt at a write. Returns the new ETag, if the store has one.
    pub(super) async fn put(&self, turn: &mut Turn<'_>, put: &mut Put<'_>) -> Result<Option<String>, Error> {
        match self {
            Store::S3(s3) => s3.put(turn, put).await,
            Store::Directory(directory) => directory.put(turn, put).await.map(|()| None),
        }
    }

    /// True if an object exists, and is neither deleted nor expired.
    pub(super) async fn has_value(&self, turn: &mut Turn<'_>, name: &str) -> Result<bool, Error> {
        match self {
            Store::S3(s3) => Ok(s3.head(turn, &s3.path(name)?).await?.is_live),
            Store::Directory(directory) => directory.has_value(name.into()).await,
        }
    }

    /// The content of `CLAIM`; empty if it is missing.
    pub(super) async fn read_claim(&self, turn: &mut Turn<'_>) -> Result<Vec<u8>, Error> {
        turn.request(|stats| &mut stats.writer_checks).await?;
        let got = match self {
            Store::S3(s3) => s3.get(turn, CLAIM, None).await?,
            Store::Directory(directory) => directory.get(turn, CLAIM, None).await?,
        };
        Ok(if let Got::Object { bytes, .. } = got { bytes } else { Vec::new() })
    }

    pub(super) async fn write_claim(&self, turn: &mut Turn<'_>, claim: Bytes) -> Result<(), Error> {
        turn.request(|stats| &mut stats.puts).await?;
        match self {
            Store::S3(s3) => s3.overwrite(CLAIM, claim).await,
            Store::Directory(directory) => directory.overwrite(CLAIM, claim).await,
        }
    }

    /// Fails unless the store can be written safely.
    pub(super) async fn check_writes(&self, turn: &mut Turn<'_>) -> Result<(), Error> {
        match self {
            Store::S3(s3) => s3.check_writes(turn).await,
            Store::Directory(directory) => directory.check_writes().await,
        }
    }

    /// Lists all names. An object that exists from the first page to the last is among them, unless the store
    /// `may_hide_names`.
    pub(super) fn listing(&self) -> Listing<'_> {
        match self {
            Store::S3(s3) => Listing::S3(s3.listing()),
            Store::Directory(directory) => Listing::Directory(directory.listing()),
        }
    }
}

pub(super) enum Listing<'a> {
    S3(s3::Listing<'a>),
    Directory(directory::Listing<'a>),
}

impl Listing<'_> {
    /// The next names, and whether they are the last. Must not be called after the last names or an error.
    pub async fn next_page(&mut self, turn: &mut Turn<'_>) -> Result<(Vec<String>, bool), Error> {
        turn.request(|stats| &mut stats.lists).await?;
        match self {
            Listing::S3(listing) => listing.next_page().await,
            Listing::Directory(listing) => listing.next_page().await,
        }
    }
}
