//! How this server logs in to another one: with its cluster's secret, or with the credentials of its settings.

use std::io::{Read, Write};

use cache::NODE_USER;
use cache::config::Config;
use client::{Connection, Error};
use settings::LiveSettings;

/// Logs in, unless this server has no credentials.
pub fn log_in<S: Read + Write>(link: &mut Connection<S>, live: &LiveSettings) -> Result<(), Error> {
    for secret in live.acl().table().secrets() {
        match link.login(NODE_USER, secret) {
            // The other node may have yet to join the cluster, or to get this secret.
            Err(Error::Server(_)) => {}
            result => return result,
        }
    }
    let (user, password) = live.login();
    if password.is_empty() { Ok(()) } else { link.login(&user, &password) }
}
