//! Follows the files of all secrets, keys and certificates. It has its own thread, since a file system may hang.
//!
//! Files are polled by path, because inotify misses swapped symbolic links and network file systems.
//!
//! Invariants
//! - The files of a source are read only once they have stopped changing, so a certificate is read with its new key.
//! - If they cannot be used, the old content stays in effect, the status has a problem, and each round tries again.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use durability::persistence::{key_file, sealed};
use durability::ssd::Storage;
use read_through::OriginThread;
use settings::{LiveSettings, Settings, read_file, read_origins};

use super::writers::{WriteWatch, find_writer};

const STILL_OPEN: &str = "the file is still being written; it is applied when it is closed, or by ACL LOAD";
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How long changed files must stay as they are.
const SETTLE_FOR: Duration = Duration::from_millis(500);

/// Files that are read together.
struct Source {
    /// Its name in the status.
    name: &'static str,
    /// What it holds, and what a reload has done, for the log.
    texts: [&'static str; 2],
    paths: fn(&Reloader, &Settings) -> Vec<PathBuf>,
    /// Adds any warnings, and returns whether something has changed.
    reload: fn(&Reloader, &Settings, &mut Vec<String>) -> Result<bool, String>,
}

const ACL_FILE: &str = "aclfile";
const TLS: &str = "TLS";
const ORIGINS: &str = "origins";

/// A variable may have the passphrase of a TLS key, so variables come first.
const SOURCES: [Source; 9] = [
    Source {
        name: "environment variables",
        texts: ["secrets of environment variables", "reloaded the files of environment variables"],
        paths: |it, _| it.live.variable_files(),
        reload: |it, _, _| it.live.reread_variables(),
    },
    Source {
        name: "requirepass-file",
        texts: ["password", "loaded a new password from requirepass-file"],
        paths: |_, settings| Vec::from_iter(settings.requirepass_file.clone()),
        reload: |it, _, warnings| it.live.reread_password(&read_file, warnings).map_err(|error| error.to_string()),
    },
    Source {
        name: "cluster-password-file",
        texts: ["cluster password", "loaded a new password from cluster-password-file"],
        paths: |_, settings| Vec::from_iter(settings.cluster_password_file.clone()),
        reload: |it, _, warnings| it.live.reread_cluster_password(warnings),
    },
    Source {
        name: ACL_FILE,
        texts: ["users", "loaded new users from aclfile"],
        paths: |_, settings| Vec::from_iter(settings.aclfile.clone()),
        reload: |it, _, _| it.live.reread_users(),
    },
    Source {
        name: TLS,
        texts: ["TLS certificates", "reloaded the TLS certificates"],
        paths: |_, settings| tls_paths(settings),
        reload: |it, _, _| it.live.reload_tls().map_err(|error| error.to_string()),
    },
    Source {
        name: "save-key-file",
        texts: ["encryption", "reloaded save-key-file"],
        paths: |_, settings| Vec::from_iter(settings.save_key_file.clone()),
        reload: |_, settings, warnings| reload_save_keys(settings, warnings).map(|()| true),
    },
    Source {
        name: "l2-key-file",
        texts: ["key of the SSD tier", "the SSD tier now opens with the first key of l2-key-file"],
        paths: |_, settings| Vec::from_iter(settings.l2_key_file.clone()),
        reload: |it, settings, warnings| match it.storage.upgrade().zip(settings.l2_key_file.as_ref()) {
            Some((storage, path)) => storage.change_key(&key_file::read("l2-key-file", path, warnings)?[0]),
            None => Ok(false),
        },
    },
    // Requests read these files themselves, and keep the old content silently.
    Source {
        name: "bucket access",
        texts: ["bucket credentials and CAs", "reloaded the bucket credentials and CAs"],
        paths: |_, settings| backup_access(settings).map(|access| access.files()).unwrap_or_default(),
        reload: |_, settings, _| backup_access(settings).map_or(Ok(false), |it| it.check_files().map(|()| true)),
    },
    Source {
        name: ORIGINS,
        texts: ["origins", "reloaded the files of the origins"],
        paths: |it, _| it.origins().files(),
        reload: |it, _, _| it.origins().reload().map(|_| true),
    },
];

fn tls_paths(settings: &Settings) -> Vec<PathBuf> {
    let Settings { tls_cert_file, tls_key_file, tls_client_cert_file, tls_client_key_file, .. } = settings;
    let own = [tls_cert_file, tls_key_file, tls_client_cert_file, tls_client_key_file];
    let named = own.into_iter().chain([&settings.tls_ca_cert_file, &settings.tls_ca_cert_dir]).flatten().cloned();
    let listed = settings.tls_ca_cert_dir.iter().flat_map(fs::read_dir).flatten().flatten();
    named.chain(listed.map(|entry| entry.path())).collect()
}

/// Also fails while the next start could not open the snapshot.
fn reload_save_keys(settings: &Settings, warnings: &mut Vec<String>) -> Result<(), String> {
    let (keys, path) = (key_file::reload_save_keys(settings, warnings)?, settings.dir.join(&settings.dbfilename));
    match fs::File::open(&path).map(|file| sealed::open(file, &keys)) {
        Ok(Err(_)) => Err(format!("no key in save-key-file opens {}; add the old key, or run BGSAVE", path.display())),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}

fn backup_access(settings: &Settings) -> Option<bucket::Access> {
    matches!(settings.backup_url, Some(bucket::Url::S3 { .. })).then(|| settings.bucket_access())
}

/// What tells the versions of a file apart: the Unix time in ms of its last change, its inode and its size.
type Stamp = Option<[u64; 3]>;

/// The stamps of files; none if one is a pipe, which can be read only once.
fn stamps(paths: Vec<PathBuf>) -> Vec<Stamp> {
    let files = Vec::from_iter(paths.iter().map(|path| fs::metadata(path).ok()));
    if files.iter().flatten().any(|it| !it.is_file() && !it.is_dir()) {
        return Vec::new();
    }
    let stamp = |it: Metadata| [(it.ctime() * 1000 + it.ctime_nsec() / 1_000_000).cast_unsigned(), it.ino(), it.len()];
    files.into_iter().map(|file| file.map(stamp)).collect()
}

/// The state of one source.
struct Followed {
    source: &'static Source,
    stamps: Vec<Stamp>,
    has_changed: bool,
    has_failed: bool,
    writes: Option<WriteWatch>,
}

/// The parts of the server that files can change.
pub struct Reloader {
    pub live: LiveSettings,
    pub origins: Arc<Mutex<OriginThread>>,
    pub storage: Weak<Storage>,
}

impl Reloader {
    /// Runs until `signals`, which has a message for each SIGHUP, is closed. No file was read before `started_ms`.
    pub fn run(&self, started_ms: u64, signals: &Receiver<()>) {
        let (environment, settings) = (self.live.environment(), self.live.settings().clone());
        let mut all = Vec::from_iter(SOURCES.iter().map(|source| {
            let stamps = stamps((source.paths)(self, &settings));
            let has_changed = stamps.iter().flatten().any(|[changed_ms, ..]| *changed_ms > started_ms);
            let mut writes = (source.name == ACL_FILE && !stamps.is_empty()).then(WriteWatch::new).flatten();
            writes.as_mut().zip(settings.aclfile.as_ref()).map(|(writes, path)| writes.is_being_written(path));
            Followed { source, stamps, has_changed, has_failed: false, writes }
        }));
        let mut checked_s = started_ms / 1000;
        loop {
            let pause = if all.iter().any(|it| it.has_changed) { SETTLE_FOR } else { POLL_EVERY };
            let is_signal = match environment.receive(signals, pause) {
                Err(RecvTimeoutError::Disconnected) => return,
                received => received.is_ok(),
            };
            let elapsed_s = std::mem::replace(&mut checked_s, environment.unix_ms() / 1000)..checked_s;
            // A reload stops reporting an expired CA that has a successor.
            let has_ca_expired =
                self.live.tls().current().and_then(|it| it.expiries.ca_s).is_some_and(|at_s| elapsed_s.contains(&at_s));
            let settings = self.live.settings().clone();
            for followed in &mut all {
                followed.has_changed |= has_ca_expired && followed.source.name == TLS;
                if is_signal && followed.source.name == ORIGINS {
                    self.reload_config_file();
                    environment.notify();
                } else {
                    self.follow(followed, &settings, is_signal);
                }
            }
            let failed = Vec::from_iter(all.iter().filter(|it| it.has_failed).map(|it| it.source.name.into()));
            if failed != self.live.failed_reloads() {
                self.live.set_failed_reloads(failed);
            }
        }
    }

    fn origins(&self) -> MutexGuard<'_, OriginThread> {
        self.origins.lock().expect("the lock is not poisoned")
    }

    fn follow(&self, followed: &mut Followed, settings: &Settings, is_signal: bool) {
        let Source { texts: [content, done], paths, reload, .. } = followed.source;
        let is_settled = std::mem::replace(&mut followed.stamps, stamps(paths(self, settings))) == followed.stamps;
        let had_changed = std::mem::replace(&mut followed.has_changed, !is_settled && !is_signal);
        if followed.stamps.is_empty() {
            followed.has_failed = false;
            return;
        }
        let watched = followed.writes.as_mut().zip(settings.aclfile.as_ref());
        let is_open = watched.is_some_and(|(writes, path)| writes.is_being_written(path));
        let is_due = is_signal || is_settled && (had_changed || followed.has_failed);
        if !is_due {
            return;
        }
        let (mut warnings, cause) = (Vec::new(), if is_signal { "SIGHUP" } else { "a file has changed" });
        // The watch misses a write that began before it did.
        let has_writer = |path: &PathBuf| followed.source.name == ACL_FILE && find_writer(path).is_some();
        let is_open = is_open || settings.aclfile.as_ref().is_some_and(has_writer);
        let outcome = if is_open { Err(STILL_OPEN.to_owned()) } else { reload(self, settings, &mut warnings) };
        match &outcome {
            Ok(true) => tracing::info!("{cause}: {done}"),
            Err(why) if is_signal || had_changed => tracing::warn!("{cause}: keeping the old {content}: {why}"),
            Ok(false) | Err(_) => warnings.clear(),
        }
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        followed.has_failed = outcome.is_err();
    }

    /// Applies the origins in the config file. That takes a signal, since the file may be edited for the next start.
    fn reload_config_file(&self) {
        let Some(path) = self.live.file() else { return };
        let templates = read_origins(path, &read_file).map_err(|error| error.to_string());
        match templates.and_then(|templates| self.origins().configure(templates)) {
            Ok(Some(changes)) => tracing::info!("SIGHUP: reloaded the origins: {changes}"),
            Ok(None) => {}
            Err(why) => tracing::warn!("SIGHUP: keeping the old origins: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use settings::{HostLimits, Loaded, Setting};

    use super::*;

    #[test]
    fn every_setting_that_names_a_file_is_followed() {
        let without_secrets = ["logfile", "pidfile", "cluster-config-file", "bucket-profile"];
        let live = LiveSettings::new(Loaded::default(), HostLimits { memory_bytes: 1 << 30, clients_max: 9, cpus: 1 });
        let origins = Arc::new(Mutex::new(OriginThread::new(&Settings::default(), 1)));
        let reloader = Reloader { live, origins, storage: Weak::new() };
        let names =
            Settings::TABLE.iter().map(|it| it.name).filter(|name| name.ends_with("file") || name.ends_with("-dir"));
        for name in names.filter(|name| !without_secrets.contains(name)) {
            let mut settings = Settings::default();
            let key_id = if name == "bucket-secret-key-file" { "id" } else { "" };
            for (name, value) in [("backup-url", "s3://backups"), ("bucket-access-key-id", key_id), (name, "/file")] {
                (Setting::find(name).unwrap().put)(&mut settings, value).unwrap();
            }
            assert!(SOURCES.iter().any(|it| (it.paths)(&reloader, &settings).contains(&"/file".into())), "{name}");
        }
    }
}
