//! The client, with its reads and writes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Value;

use crate::builder::Options;
use crate::router::{Access, Answer, Router};
use crate::store::{Entry, Fill};
use crate::{Builder, Error};

/// A local cache, and one connection to each primary. Clones share both.
///
/// A client reads its own writes: a read that begins after a write has returned sees that write or a later one.
#[derive(Clone)]
pub struct Client {
    pub(crate) router: Arc<Router>,
}

/// Runs a function when a write ends, even by cancellation.
struct AfterWrite<F: FnMut()>(F);

impl<F: FnMut()> Drop for AfterWrite<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Client {
    /// Starts with the default options for `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`. The host is a single
    /// server, or any node of a cluster.
    pub fn builder(url: &str) -> Builder {
        Builder::new(url)
    }

    /// Connects with the default options.
    ///
    /// # Errors
    /// As for [`Builder::connect`].
    pub async fn connect(url: &str) -> Result<Client, Error> {
        Builder::new(url).connect().await
    }

    pub(crate) async fn start(options: Options) -> Result<Client, Error> {
        Ok(Client { router: Arc::new(Router::start(options).await?) })
    }

    /// Reads a string. Missing keys are cached too.
    ///
    /// A local hit does not yield. A loop of hits that starves the runtime gets no invalidations, so its values can be
    /// as old as `max_staleness`, but no older.
    ///
    /// # Errors
    /// There is no local value with a valid proof, and the server does not answer or refuses.
    #[inline]
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        if let Some(entry) = self.router.store.get(key.as_ref()) {
            return Ok(entry.value.clone());
        }
        // Boxed, so that a hit does not pay for the size of this future.
        Box::pin(self.fetch(key.as_ref())).await
    }

    /// Stores a string, which expires after `ttl` if there is one.
    ///
    /// # Errors
    /// The server does not answer or refuses.
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let (key, ttl_ms) = (key.as_ref(), ttl.map(millis));
        let mut args = vec![&b"SET"[..], key, value.as_ref()];
        args.extend(ttl_ms.iter().flat_map(|ttl_ms| [b"PX", ttl_ms.as_bytes()]));
        self.write(key, &args).await.map(drop)
    }

    /// Deletes a key, and returns whether it existed. A value that is being loaded for it will not be stored.
    ///
    /// # Errors
    /// The server does not answer or refuses.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.write(key.as_ref(), &[b"DEL", key.as_ref()]).await? == Value::Integer(1))
    }

    /// Deletes a key unless it has a higher [version](crate::Loaded::version), and keeps lower versions out for a
    /// minute. Call it after changing the source of the value, with the new version.
    ///
    /// # Errors
    /// The server does not answer or refuses.
    pub async fn delete_version(&self, key: impl AsRef<[u8]>, version: u64) -> Result<bool, Error> {
        let (key, version) = (key.as_ref(), version.to_string());
        Ok(self.write(key, &[b"VDEL", key, b"VER", version.as_bytes()]).await? == Value::Integer(1))
    }

    /// Deletes all keys with this [tag](crate::Loaded::tag). That empties the local caches of all clients.
    ///
    /// # Errors
    /// The server does not answer or refuses.
    pub async fn invalidate_tag(&self, tag: impl AsRef<[u8]>) -> Result<(), Error> {
        let _after = AfterWrite(|| self.router.store.clear());
        self.router.call(tag.as_ref(), &[&[b"INVALIDATE", b"TAG", tag.as_ref()]], Access::Read).await.map(drop)
    }

    /// Drops the local value of a key. Call it after writing the key with another client, to see that write at once.
    pub fn forget(&self, key: impl AsRef<[u8]>) {
        self.router.store.invalidate(key.as_ref());
    }

    /// The size of the local cache, as counted for [`Builder::max_bytes`].
    pub fn used_bytes(&self) -> u64 {
        self.router.store.used_bytes()
    }

    async fn fetch(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let fill = self.router.store.begin_fill(key);
        let answer = self.router.call(key, &[&[b"GET", key], &[b"PTTL", key]], Access::Read).await?;
        let value = string(&answer.replies[0])?;
        keep(fill, value.clone(), answer);
        Ok(value)
    }

    pub(crate) async fn write(&self, key: &[u8], args: &[&[u8]]) -> Result<Value, Error> {
        // The invalidation may follow the reply.
        let _after = AfterWrite(|| self.forget(key));
        Ok(self.router.call(key, &[args], Access::Write).await?.replies.swap_remove(0))
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("seeds", &self.router.options.seeds).finish_non_exhaustive()
    }
}

/// Caches a value whose answer ends with the reply to PTTL. The server may report its expiry late.
pub(crate) fn keep(fill: Fill<'_>, value: Option<Bytes>, answer: Answer) {
    let expires_ns = match (&value, answer.replies.last().and_then(Value::as_integer)) {
        (Some(_), Some(-1)) | (None, Some(-2)) => u64::MAX,
        (Some(_), Some(ttl_ms @ 0..)) => answer.sent_ns.saturating_add((ttl_ms as u64).saturating_mul(1_000_000)),
        _ => return,
    };
    if let Some(bound_ns) = answer.proof.bound_ns(fill.key) {
        fill.complete(Entry { value, expires_ns, bound_ns, proof: answer.proof, generation: answer.generation });
    }
}

pub(crate) fn string(reply: &Value) -> Result<Option<Bytes>, Error> {
    match reply {
        Value::Bulk(bytes) => Ok(Some(bytes.clone())),
        Value::Null => Ok(None),
        _ => Err(Error::unexpected_reply()),
    }
}

/// Rounds up, since the server refuses 0.
pub(crate) fn millis(time: Duration) -> String {
    time.as_nanos().div_ceil(1_000_000).to_string()
}
