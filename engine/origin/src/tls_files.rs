//! The certificate files of databases and homes. They are read for every connection, so new ones apply at once.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use tls::DatabaseOptions;
use tokio_rustls::rustls::ClientConfig;

/// What each set of files held when it was last valid.
static LAST_VALID: Mutex<Vec<(DatabaseOptions, ClientConfig)>> = Mutex::new(Vec::new());

/// Reads the files.
pub(crate) fn load(options: &DatabaseOptions) -> Result<ClientConfig, String> {
    let config = options.load().map_err(|error| error.message)?;
    let mut all = LAST_VALID.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(known, _)| known != options);
    all.push((options.clone(), config.clone()));
    Ok(config)
}

/// Like `load`, but files that have become invalid keep their old content.
pub(crate) fn load_or_keep(options: &DatabaseOptions) -> Result<ClientConfig, String> {
    load(options).or_else(|why| {
        let all = LAST_VALID.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().find(|(known, _)| known == options).map(|(_, config)| config.clone()).ok_or(why)
    })
}

pub(crate) fn paths(options: DatabaseOptions) -> impl Iterator<Item = PathBuf> {
    options.client.into_iter().flat_map(|files| [files.certificate, files.key]).chain(options.ca_file)
}
