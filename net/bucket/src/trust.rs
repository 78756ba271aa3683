//! An HTTP client that trusts the CAs of a file, and follows its changes.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, ReqwestConnector};
use object_store::{Certificate, ClientOptions};
use tokio::time::Instant;

use crate::credentials::{REREAD_INTERVAL, read_text};

#[derive(Debug)]
pub(crate) struct TrustingClient {
    options: ClientOptions,
    /// `None` trusts the system's CAs.
    ca_file: Option<PathBuf>,
    /// The client, and the file's text that it was made for.
    current: Mutex<(HttpClient, String)>,
    read_at: Mutex<Instant>,
}

/// The text of a CA file that has certificates.
pub(crate) fn read_cas(path: &Path) -> Result<String, String> {
    let text = read_text(path)?;
    match certificates(&text).is_empty() {
        true => Err(format!("{} contains no certificate in PEM format", path.display())),
        false => Ok(text),
    }
}

impl TrustingClient {
    pub fn new(options: &ClientOptions, ca_file: Option<PathBuf>, cas: String) -> object_store::Result<Self> {
        let current = Mutex::new((connect(options, &cas)?, cas));
        Ok(TrustingClient { options: options.clone(), ca_file, current, read_at: Mutex::new(Instant::now()) })
    }

    /// Reads the file again if that is due, and after an error.
    pub async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if lock(&self.read_at).elapsed() >= REREAD_INTERVAL {
            self.reread();
        }
        let client = lock(&self.current).0.clone();
        client.execute(request).await.inspect_err(|_| self.reread())
    }

    fn reread(&self) {
        *lock(&self.read_at) = Instant::now();
        if let Some(Ok(cas)) = self.ca_file.as_deref().map(read_cas)
            && cas != lock(&self.current).1
            && let Ok(client) = connect(&self.options, &cas)
        {
            *lock(&self.current) = (client, cas);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn connect(options: &ClientOptions, cas: &str) -> object_store::Result<HttpClient> {
    let options = certificates(cas).into_iter().fold(options.clone(), ClientOptions::with_root_certificate);
    ReqwestConnector::default().connect(&options)
}

fn certificates(text: &str) -> Vec<Certificate> {
    Certificate::from_pem_bundle(text.as_bytes()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequestBody;
    use testkit::{Authority, free_port};

    use super::*;

    #[test]
    fn a_failed_request_takes_new_cas_but_not_a_damaged_file() {
        #[allow(deprecated, reason = "as in `open_s3`")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let [old, new] = [(); 2].map(|()| Authority::default().pem());
        let file = tempfile::NamedTempFile::new().unwrap();
        let options = ClientOptions::new().with_no_system_certificates(true);
        let client = TrustingClient::new(&options, Some(file.path().into()), old.clone()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for (text, expected) in [("damaged", &old), (&new, &new)] {
            std::fs::write(file.path(), text).unwrap();
            let mut request = HttpRequest::new(HttpRequestBody::empty());
            *request.uri_mut() = format!("https://127.0.0.1:{}/", free_port()).parse().unwrap();
            assert!(runtime.block_on(client.execute(request)).is_err());
            assert_eq!(client.current.lock().unwrap().1.trim(), expected.trim());
        }
    }
}
