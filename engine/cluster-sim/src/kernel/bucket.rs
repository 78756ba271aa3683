//! The bucket of all hosts. A request can take time, fail before or after its effect, or return half an object.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::random::{chance, random};

thread_local! {
    static OBJECTS: Arc<InMemory> = Arc::default();
    static FAULTS: Cell<(u32, Duration)> = const { Cell::new((0, Duration::ZERO)) };
}

/// Sets the chance of each fault, and the longest time of a request.
pub fn set_bucket_faults(percent: u32, delay_max: Duration) {
    FAULTS.set((percent, delay_max));
}

/// The names of the objects below a directory, in ascending order.
pub fn bucket_objects(directory: &str) -> Vec<String> {
    let names = objects().list(Some(&directory.into())).map_ok(|it| it.location.to_string()).try_collect();
    names.now_or_never().and_then(Result::ok).expect("memory neither waits nor fails")
}

/// Deletes an object, as a lifecycle rule would.
pub fn lose_object(name: &str) {
    objects().delete(&name.into()).now_or_never();
}

#[derive(Debug)]
pub(super) struct Bucket;

fn objects() -> Arc<InMemory> {
    OBJECTS.with(Arc::clone)
}

fn is_faulty() -> bool {
    FAULTS.get().0 > 0 && chance(FAULTS.get().0)
}

async fn request<T>(effect: impl Future<Output = Result<T>>) -> Result<T> {
    let transfer =
        || if is_faulty() { Err(Error::Generic { store: "bucket", source: "a fault".into() }) } else { Ok(()) };
    if !FAULTS.get().1.is_zero() {
        tokio::time::sleep(random(Duration::ZERO..FAULTS.get().1)).await;
    }
    transfer()?;
    effect.await.and_then(|outcome| transfer().map(|()| outcome))
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated bucket")
    }
}

impl ObjectStore for Bucket {
    fn put_opts<'s: 'f, 'p: 'f, 'f>(
        &'s self,
        path: &'p Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> BoxFuture<'f, Result<PutResult>> {
        request(async { objects().put_opts(path, payload, options).await }).boxed()
    }

    fn get_opts<'s: 'f, 'p: 'f, 'f>(&'s self, path: &'p Path, options: GetOptions) -> BoxFuture<'f, Result<GetResult>> {
        Box::pin(request(async {
            let mut found = objects().get_opts(path, options).await?;
            if is_faulty() {
                let bytes = objects().get(path).await?.bytes().await?;
                found.payload = GetResultPayload::Stream(stream::iter([Ok(bytes.slice(..bytes.len() / 2))]).boxed());
            }
            Ok(found)
        }))
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        paths.and_then(|path| request(async { objects().delete(&path).await.map(|()| path) })).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned();
        request(async move { Ok(objects().list(prefix.as_ref())) }).try_flatten_stream().boxed()
    }

    fn list_with_delimiter<'s: 'f, 'p: 'f, 'f>(
        &'s self,
        prefix: Option<&'p Path>,
    ) -> BoxFuture<'f, Result<ListResult>> {
        request(async move { objects().list_with_delimiter(prefix).await }).boxed()
    }

    fn put_multipart_opts<'s: 'f, 'p: 'f, 'f>(
        &'s self,
        _: &'p Path,
        _: PutMultipartOptions,
    ) -> BoxFuture<'f, Result<Box<dyn MultipartUpload>>> {
        unreachable!("backups use no multipart uploads")
    }

    fn copy_opts<'s: 'f, 'p: 'f, 'q: 'f, 'f>(
        &'s self,
        _: &'p Path,
        _: &'q Path,
        _: CopyOptions,
    ) -> BoxFuture<'f, Result<()>> {
        unreachable!("backups copy no objects")
    }
}
