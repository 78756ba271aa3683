//! The requests that backups make, each with a deadline and a one-line error.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use bucket::object_store::path::Path;
use bucket::object_store::{self, GetResult, GetResultPayload, ObjectStoreExt, PutMode};
use bucket::{Bucket, Failure, FailureKind, Limits, Url};
use bytes::Bytes;
use environment::Environment;
use futures_util::{StreamExt, TryStreamExt, stream};
use settings::{LiveSettings, Settings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRIES: usize = 5;
/// Small requests that are in flight at once.
pub const REQUESTS_MAX: usize = 8;
/// Bounds the threads that a hung file system can hold.
const FILE_THREADS_MAX: usize = 16;

/// The bucket of `backup-url`. Its connections belong to the runtime that first uses it.
#[derive(Clone)]
pub struct Store {
    pub environment: Environment,
    bucket: Bucket,
    timeout: Duration,
}

/// An object in a listing.
#[derive(Clone, Copy)]
pub struct Listed {
    pub bytes: u64,
    /// By the bucket's clock.
    pub modified_ms: i64,
}

/// Runs `work` on a runtime of its own.
pub fn block_on<T>(environment: Environment, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime =
        builder.enable_all().max_blocking_threads(FILE_THREADS_MAX).thread_name(environment::JOB_THREAD).build();
    let runtime = runtime.map_err(|error| format!("{error}; raise the limit of open files (ulimit -n)"))?;
    environment.keep_job_thread(&runtime)?;
    environment.run_loop(runtime, work)
}

async fn read_into(mut buffer: Vec<u8>, found: GetResult) -> object_store::Result<Vec<u8>> {
    let size = found.meta.size;
    buffer.reserve_exact(size as usize);
    match found.payload {
        GetResultPayload::File(file, _) => {
            let read = tokio::task::spawn_blocking(move || file.take(size).read_to_end(&mut buffer).map(|_| buffer));
            read.await?.map_err(|error| object_store::Error::Generic { store: "file", source: error.into() })
        }
        GetResultPayload::Stream(mut chunks) => {
            while let Some(chunk) = chunks.try_next().await? {
                buffer.extend_from_slice(&chunk);
            }
            Ok(buffer)
        }
    }
}

/// What a directory has, down to `depth` more levels. In `object_store`, one foreign name would fail the listing.
fn read_directory(path: &std::path::Path, depth: u32) -> io::Result<Vec<(String, Metadata)>> {
    let entries = match fs::read_dir(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        // The temporary file of a write has a `#`.
        let is_valid = |name: &String| Path::parse(name).is_ok() && !name.contains('#') && name != "lost+found";
        let Some(name) = entry.file_name().into_string().ok().filter(is_valid) else { continue };
        match fs::metadata(entry.path()) {
            Ok(metadata) if metadata.is_dir() && depth > 0 => {
                let below = read_directory(&entry.path(), depth - 1)?.into_iter();
                found.extend(below.map(|(rest, metadata)| (format!("{name}/{rest}"), metadata)));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            metadata => found.push((name, metadata?)),
        }
    }
    Ok(found)
}

impl Store {
    pub fn open(live: &LiveSettings) -> Result<Store, String> {
        let settings = live.settings().clone();
        Store::with_retries(&settings, live.environment(), RETRIES)
    }

    pub fn with_retries(settings: &Settings, environment: Environment, retries: usize) -> Result<Store, String> {
        let mut access = settings.bucket_access();
        access.requests.detects_truncation = true;
        let (url, timeout) = (settings.backup_url.as_ref().ok_or("not set")?, settings.backup_timeout);
        let limits = Limits { connect_timeout: CONNECT_TIMEOUT.min(timeout), request_timeout: timeout, retries };
        let mut bucket = bucket::open(url, &access, limits)?;
        bucket.store = environment.simulated_bucket().unwrap_or(bucket.store);
        Ok(Store { environment, bucket, timeout })
    }

    pub fn url(&self) -> &Url {
        &self.bucket.url
    }

    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), String> {
        let path = self.bucket.path(name)?;
        self.bucket.check_root().map_err(|it| it.message)?;
        self.request(self.bucket.store.put(&path, content.into())).await.map(drop).map_err(|it| it.message)
    }

    /// Fails with a conflict if the object exists.
    pub async fn put_if_absent(&self, name: &str, content: Bytes) -> Result<(), Failure> {
        let path = self.bucket.path(name).map_err(|message| Failure { kind: FailureKind::Other, message })?;
        self.bucket.check_root()?;
        self.request(self.bucket.store.put_opts(&path, content.into(), PutMode::Create.into())).await.map(drop)
    }

    /// Writes an object unless one exists. Returns false if one with another content does.
    pub async fn create(&self, name: &str, content: Bytes) -> Result<bool, String> {
        match self.put_if_absent(name, content.clone()).await {
            Ok(()) => Ok(true),
            // A retry collides with its own first attempt if only the response to that was lost.
            Err(failure) if failure.kind == FailureKind::Conflict => {
                Ok(self.get(name, content.len() as u64).await?.is_some_and(|found| found == content))
            }
            Err(failure) => Err(failure.message),
        }
    }

    /// Reads an object; `None` if it does not exist. One that exceeds `bytes_max` is read as empty.
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
        self.get_into(Vec::new(), name, bytes_max).await
    }

    /// Like `get`, but reuses a buffer. Faulting in a new one for each part takes longer than reading the part.
    pub async fn get_into(&self, mut buffer: Vec<u8>, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
        buffer.clear();
        let path = self.bucket.path(name)?;
        let read = async {
            let found = self.bucket.store.get(&path).await?;
            if found.meta.size > bytes_max { Ok(buffer) } else { read_into(buffer, found).await }
        };
        match self.request(read).await {
            Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
            outcome => outcome.map(Some).map_err(|it| it.message),
        }
    }

    /// Calls `visit` for each object below `directory`, with its name from there on.
    pub async fn list(&self, directory: &str, mut visit: impl FnMut(&str, Listed)) -> Result<(), String> {
        if let Some(entries) = self.on_directory(directory, |path| read_directory(path, 1)).await {
            for (name, file) in entries?.iter().filter(|(_, entry)| entry.is_file()) {
                visit(name, Listed { bytes: file.len(), modified_ms: file.mtime().saturating_mul(1000) });
            }
            return Ok(());
        }
        let path = self.bucket.path(directory)?;
        let mut objects = self.bucket.store.list(Some(&path));
        while let Some(object) = self.request(objects.try_next()).await.map_err(|it| it.message)? {
            let name = object.location.as_ref().strip_prefix(path.as_ref()).and_then(|it| it.strip_prefix('/'));
            let listed = Listed { bytes: object.size, modified_ms: object.last_modified.timestamp_millis() };
            name.into_iter().for_each(|name| visit(name, listed));
        }
        Ok(())
    }

    /// The directories in `directory`, or at the top if that is empty.
    pub async fn directories(&self, directory: &str) -> Result<Vec<String>, String> {
        if let Some(entries) = self.on_directory(directory, |path| read_directory(path, 0)).await {
            return Ok(entries?.into_iter().filter_map(|(name, entry)| entry.is_dir().then_some(name)).collect());
        }
        let path = if directory.is_empty() { self.bucket.prefix.clone() } else { self.bucket.path(directory)? };
        let found = self.request(self.bucket.store.list_with_delimiter(Some(&path))).await.map_err(|it| it.message)?;
        Ok(found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub async fn delete(&self, name: &str) -> Result<(), String> {
        match self.request(self.bucket.store.delete(&self.bucket.path(name)?)).await {
            Err(failure) if failure.kind != FailureKind::NotFound => Err(failure.message),
            _ => Ok(()),
        }
    }

    /// Deletes everything below `directory`.
    pub async fn delete_all(&self, directory: &str) -> Result<(), String> {
        // A listing omits the temporary file of an interrupted write.
        let remove = |path: &std::path::Path| match fs::remove_dir_all(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        };
        if let Some(outcome) = self.on_directory(directory, remove).await {
            return outcome;
        }
        let mut names = Vec::new();
        self.list(directory, |name, _| names.push(format!("{directory}/{name}"))).await?;
        stream::iter(&names).map(|name| self.delete(name)).buffer_unordered(REQUESTS_MAX).try_collect().await
    }

    /// Runs blocking `work` on the path of `directory`; `None` unless this is a file system.
    pub async fn on_directory<T: Send + 'static>(
        &self,
        directory: &str,
        work: fn(&std::path::Path) -> io::Result<T>,
    ) -> Option<Result<T, String>> {
        let (Url::File(root), false) = (self.url(), self.environment.is_simulated()) else { return None };
        let run = async {
            let path =
                if directory.is_empty() { root.clone() } else { root.join(self.bucket.path(directory)?.as_ref()) };
            let outcome = self.request(async { Ok(tokio::task::spawn_blocking(move || work(&path)).await?) }).await;
            let outcome = outcome.and_then(|it| self.bucket.check_root().map(|()| it)).map_err(|it| it.message)?;
            outcome.map_err(|error| format!("{}: {error}", self.url()))
        };
        Some(run.await)
    }

    async fn request<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<T, Failure> {
        // The last retry may start just before `timeout` has passed.
        match tokio::time::timeout(self.timeout * 2, request).await {
            Ok(outcome) => outcome.map_err(|error| self.bucket.failure(&error)),
            Err(_) => {
                Err(Failure { kind: FailureKind::Timeout, message: format!("{}: the request timed out", self.url()) })
            }
        }
    }
}
