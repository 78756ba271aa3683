//! The file descriptor budget: how many clients fit in the open file limit.
//!
//! Each client takes one descriptor. The rest go to listeners, cores, the SSD tier's files and a fixed reserve. As in
//! Redis, a low limit reduces `maxclients` at startup with a warning, and CONFIG SET rejects a value that does not fit.
//!
//! Absent on purpose: reading the limit. `HostLimits` holds it, minus `DESCRIPTORS_RESERVED`.

use super::{HostLimits, InvalidValue, Requirement, Settings};

/// Descriptors that every server needs: the standard streams and the log, files in /proc, the admin thread's event
/// loop and signal sockets, and 80 that HTTP connections share with those that are being rejected or wait for the peer
/// to close.
pub const DESCRIPTORS_RESERVED: u32 = 4 + 6 + 6 + 7 + 80;
/// Connections to the HTTP port. A browser opens up to six.
pub const HTTP_CONNECTIONS_MAX: u32 = 48;
/// Connections to the admin port that are admitted even if `maxclients` has been reached.
pub const ADMIN_RESERVED: usize = 16;

/// A core's ring or epoll instance and its helpers, its doorbell, and two files that explain its late ticks.
const PER_CORE: u32 = 8;
/// The socket pair that passes a primary's stream to the first core.
const PRIMARY_STREAM: u32 = 2;
/// A shard's data file on the SSD. Its index file is closed once it is mapped.
const PER_SHARD: u32 = 1;
/// The event loop of the TLS handshake thread.
const HANDSHAKE_THREAD: u32 = 2;
/// The event loops, connections and files of a backup, a listing, a verification and a restore at the same time.
const BACKUPS: u32 = 96;
/// In a cluster: the connections that are accepted beyond `maxclients`, since they may come from other nodes.
const NODE_LINKS: u32 = 256;

impl Settings {
    /// Descriptors that these settings need, excluding clients.
    fn descriptors(&self) -> u32 {
        let ports = [self.port, self.memcached_port, self.tls_port, self.tls_memcached_port];
        let ports = ports.iter().filter(|port| **port != 0).count() * self.bind.len();
        let paths = [&self.unixsocket, &self.memcached_unixsocket].iter().filter(|path| path.is_some()).count();
        let listeners = ports + paths + usize::from(self.metrics_bind.is_some());
        let ssd = match self.l2_path.len() {
            0 => 0,
            // Each directory has a lock file.
            directories => cache::shard_count(self.core_count()) as u32 * PER_SHARD + directories as u32,
        };
        let has_handshakes = self.has_tls_ports() || self.node_tls() != Requirement::No;
        let tls = if has_handshakes { HANDSHAKE_THREAD } else { 0 };
        let admin = if self.admin_port == 0 { 0 } else { self.admin_bind.len() + ADMIN_RESERVED };
        let backups = if self.backup_url.is_some() { BACKUPS } else { 0 };
        let node_links = if self.cluster_enabled { NODE_LINKS } else { 0 };
        (listeners + admin) as u32
            + backups
            + node_links
            + PRIMARY_STREAM
            + self.direct_listener_count()
            + self.core_count() as u32 * PER_CORE
            + ssd
            + tls
    }

    /// The number of clients that fit in the open file limit.
    pub(super) fn clients_possible(&self, host: &HostLimits) -> u32 {
        host.clients_max.saturating_sub(self.descriptors())
    }

    /// Lowers `maxclients` to fit the open file limit, and returns a warning if it did.
    ///
    /// # Errors
    /// Not even one client fits.
    pub(super) fn fit_clients(&mut self, host: &HostLimits) -> Result<Option<String>, (&'static str, InvalidValue)> {
        let (requested, possible) = (self.maxclients, self.clients_possible(host));
        if requested <= possible {
            return Ok(None);
        }
        let wanted = u64::from(requested) + u64::from(self.descriptors() + DESCRIPTORS_RESERVED);
        if possible == 0 {
            let reason = "the limit of open files leaves no room for clients";
            let hint = format!("raise it to {wanted} (ulimit -n, LimitNOFILE=)");
            return Err(("maxclients", InvalidValue::new(reason, hint)));
        }
        self.maxclients = possible;
        let limit = u64::from(host.clients_max) + u64::from(DESCRIPTORS_RESERVED);
        Ok(Some(format!(
            "maxclients is {possible} instead of {requested}, because this process may open only {limit} files; \
             raise that limit to {wanted} (ulimit -n, LimitNOFILE=)"
        )))
    }

    /// Redis's CONFIG SET error if `maxclients` exceeds the open file limit.
    pub(super) fn too_many_clients(&self, host: &HostLimits) -> Option<String> {
        let most = self.clients_possible(host);
        (self.maxclients > most).then(|| {
            format!("The operating system is not able to handle the specified number of clients, try with {most}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cores;

    fn host(limit: u32) -> HostLimits {
        HostLimits { memory_bytes: 8 << 30, clients_max: limit.saturating_sub(DESCRIPTORS_RESERVED), cpus: 256 }
    }

    #[test]
    fn low_file_limit_lowers_maxclients_with_a_warning() {
        let mut settings = Settings::default();
        let warning = settings.fit_clients(&host(1024)).unwrap().unwrap();
        assert!((900..1000).contains(&settings.maxclients), "{}", settings.maxclients);
        let wanted = 10_000 + 1024 - settings.maxclients;
        let expected = format!(
            "maxclients is {} instead of 10000, because this process may open only 1024 files; \
             raise that limit to {wanted} (ulimit -n, LimitNOFILE=)",
            settings.maxclients
        );
        assert_eq!(warning, expected);
        let mut settings = Settings::default();
        assert_eq!(settings.fit_clients(&host(wanted)), Ok(None));
        assert_eq!(settings.maxclients, 10_000);
        assert!(settings.fit_clients(&host(wanted - 1)).unwrap().is_some());
    }

    #[test]
    fn listeners_cores_and_ssd_files_reduce_the_client_budget() {
        let check = |change: fn(&mut Settings), taken: u32| {
            let mut settings = Settings::default();
            let before = settings.clients_possible(&host(1024));
            change(&mut settings);
            assert_eq!(before - settings.clients_possible(&host(1024)), taken);
        };
        check(|_| {}, 0);
        check(|settings| settings.unixsocket = Some("/tmp/a".into()), 1);
        check(|settings| settings.cores = Cores::List(vec![0, 1, 2, 3]), 3 * PER_CORE);
        check(|settings| settings.direct_ports = 7000, 1);
        check(|settings| settings.l2_path = vec!["/mnt/a".into(), "/mnt/b".into()], 8 + 2);
    }

    #[test]
    fn file_limit_too_low_for_any_client_is_rejected() {
        let (setting, InvalidValue { reason, hint }) = Settings::default().fit_clients(&host(64)).unwrap_err();
        assert_eq!((setting, reason.as_str()), ("maxclients", "the limit of open files leaves no room for clients"));
        assert!(hint.starts_with("raise it to 101") && hint.ends_with("(ulimit -n, LimitNOFILE=)"), "{hint}");
    }
}
