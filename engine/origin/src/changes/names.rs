//! The names of replication slots, and the removal of those that no server uses any more.
//!
//! ```text
//! pinion_<server>_<group>_<source>     the server's identity; database, user and publication; those and the hosts
//! ```
//!
//! Invariants
//! - Only inactive slots with such a name are dropped, and those of earlier releases that this server has used. A slot
//!   named by `slot` never is.
//! - Dropping the slot of a server that returns costs it a flush, never a stale value.

use super::random_stamp;
use crate::postgres::{Config, Failure, Purpose, Session};
use crate::{Options, stable_hash};
use std::collections::HashMap;
use std::convert::Infallible;
use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

pub(super) const SWEEP_PAUSE: Duration = Duration::from_secs(60);
/// How long another server's slot may be inactive.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// When slots are scarce, it only has to outlast the pause between creating a slot and streaming from it.
const SCARCE_AFTER: Duration = Duration::from_millis(300);
const ID_DIGITS: usize = 16;

/// The identity of this server. It is kept in a file, so it lasts as long as the checkpoints do, whatever the host is
/// called. Without a writable directory it follows from the host's name.
pub(crate) fn server_id(options: &Options) -> String {
    let path = options.dir.join(format!("origin-{}.id", readable(&options.place)));
    let is_id =
        |text: &String| text.len() == ID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let stored = fs::read_to_string(&path).ok().map(|text| text.trim().to_owned()).filter(is_id);
    let created = || {
        let id = random_id();
        fs::create_dir_all(&options.dir).and_then(|()| fs::write(&path, format!("{id}\n"))).ok().map(|()| id)
    };
    stored.or_else(created).unwrap_or_else(|| format!("{:016x}", stable_hash(&[&options.host, &options.place])))
}

pub(super) fn random_id() -> String {
    format!("{:016x}", random_stamp())
}

/// A hash of the hosts, database, user and publication, which is equal for templates that can share a slot.
pub(super) fn source_hash(config: &Config, publication: &str) -> u64 {
    let hosts = Vec::from_iter(config.hosts.iter().map(|host| format!("{}\0{}", host.address, host.port))).join(",");
    stable_hash(&[&hosts, &config.database, &config.user, &config.options, publication])
}

pub(super) fn slot_name(server_id: &str, config: &Config, publication: &str) -> String {
    format!("pinion_{server_id}_{}_{:08x}", group(config, publication), source_hash(config, publication) as u32)
}

fn group(config: &Config, publication: &str) -> String {
    format!("{:08x}", stable_hash(&[&config.database, &config.user, publication]) as u32)
}

fn readable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '_' }).collect()
}

/// Keeps dropping the group's slots on the DSN's standbys, where a former primary would retain WAL for them. No server
/// streams from a standby, or resumes a slot after a promotion.
pub(super) async fn sweep_standbys(config: &Config, publication: &str, primary_index: usize) -> Infallible {
    let sql = "SELECT slot_name, pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
               WHERE pg_is_in_recovery() AND NOT active AND plugin = 'pgoutput' AND slot_name ~ $1::text";
    let pattern = format!("^pinion_[0-9a-f]{{{ID_DIGITS}}}_{}_[0-9a-f]{{8}}$", group(config, publication));
    let mut pause = Duration::from_secs(1);
    loop {
        for (index, host) in config.hosts.iter().enumerate().filter(|(index, _)| *index != primary_index) {
            // A former primary may be down for a long time.
            let Ok(mut session) = Session::open_at(config, index, Purpose::Queries).await else { continue };
            let host = format!("{}:{}", host.name, host.port);
            match session.query(sql, &[pattern.as_bytes()]).await {
                Ok(rows) => {
                    for slot in rows.iter().map(|row| row.text(0)) {
                        tracing::info!(slot, host, "dropped an unused replication slot");
                    }
                }
                Err(failure) => tracing::warn!(host, error = failure.text, "cannot drop unused replication slots"),
            }
        }
        tokio::time::sleep(pause).await;
        pause = SWEEP_PAUSE.min(pause * 2);
    }
}

/// Finds and drops the unused slots of one database and publication.
pub(super) struct Orphans {
    options: Options,
    server_id: String,
    group: String,
    source_hash: u64,
    /// The slots that this server's templates use.
    in_use: Arc<Mutex<Vec<String>>>,
    inactive_since: HashMap<String, Instant>,
}

impl Orphans {
    pub fn new(
        options: &Options,
        server_id: &str,
        (config, publication): (&Config, &str),
        in_use: Arc<Mutex<Vec<String>>>,
    ) -> Orphans {
        let (group, source_hash) = (group(config, publication), source_hash(config, publication));
        let (options, server_id) = (options.clone(), server_id.into());
        Orphans { options, server_id, group, source_hash, in_use, inactive_since: HashMap::new() }
    }

    /// The checkpoint file of a slot.
    pub fn path(&self, slot: &str) -> PathBuf {
        self.options.dir.join(format!("{slot}-{:08x}.stamp", self.source_hash as u32))
    }

    /// Drops this server's own unused slots, and those of the group that have been inactive for long. If `needs_slot`
    /// and half of all slots are taken, it does not wait that long.
    pub async fn sweep(&mut self, control: &mut Session, needs_slot: bool) -> Result<(), Failure> {
        if !self.sweep_once(control, ABANDONED_AFTER).await? || !needs_slot || self.inactive_since.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(SCARCE_AFTER).await;
        self.sweep_once(control, SCARCE_AFTER).await.map(drop)
    }

    /// Returns whether slots are scarce.
    async fn sweep_once(&mut self, control: &mut Session, patience: Duration) -> Result<bool, Failure> {
        let sql = "SELECT slot_name, NOT active AND plugin = 'pgoutput', \
                   2 * count(*) OVER () >= current_setting('max_replication_slots')::int FROM pg_replication_slots";
        let (rows, before) = (control.query(sql, &[]).await?, std::mem::take(&mut self.inactive_since));
        for name in rows.iter().filter(|row| row.is_true(1)).map(|row| row.text(0)) {
            let since = before.get(&name).copied().unwrap_or_else(Instant::now);
            let is_orphan = match Vec::from_iter(name.split('_'))[..] {
                _ if self.in_use.lock().unwrap_or_else(PoisonError::into_inner).contains(&name) => continue,
                ["pinion", server, _, _] if server == self.server_id => true,
                ["pinion", _, group, _] if group == self.group => {
                    self.inactive_since.insert(name.clone(), since);
                    since.elapsed() >= patience
                }
                _ => self.is_of_earlier_release(&name),
            };
            // This fails if the slot has become active, or another server has dropped it.
            if is_orphan && control.query("SELECT pg_drop_replication_slot($1)", &[name.as_bytes()]).await.is_ok() {
                tracing::info!(slot = name, "dropped an unused replication slot");
                let _ = fs::remove_file(self.path(&name));
            }
        }
        Ok(rows.first().is_some_and(|row| row.is_true(2)))
    }

    /// Earlier releases named slots after the host and the port.
    fn is_of_earlier_release(&self, name: &str) -> bool {
        let instance = format!("{}_{}", self.options.host, self.options.place);
        let own_hash = format!("{:016x}", stable_hash(&[&instance, &self.source_hash.to_string()]));
        let hash = name.strip_prefix("pinion_").and_then(|rest| rest.rsplit_once('_')).map(|(_, hash)| hash);
        let is_hash = |hash: &&str| hash.len() == ID_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        hash.filter(is_hash).is_some_and(|hash| hash == own_hash || self.path(name).exists())
    }
}
