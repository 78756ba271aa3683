//! Warns about valid settings and users that give up a protection which the operator may be relying on.
//!
//! Invariant: no warning contains a user's name, a password or the new name of a command.

use std::net::IpAddr;

use cache::{Command, Users};

use super::{BindAddress, Requirement, Settings};

impl Settings {
    /// The warnings that apply while `users`, which include the default user, are in effect.
    pub fn risks(&self, users: &Users) -> Vec<&'static str> {
        let all = self.network_risks(users).into_iter().chain(self.data_risks(users));
        all.filter_map(|(applies, warning)| applies.then_some(warning)).collect()
    }

    fn network_risks(&self, users: &Users) -> [(bool, &'static str); 5] {
        let is_public = |ip: IpAddr| !ip.to_canonical().is_loopback();
        let has_public = |addresses: &[BindAddress]| addresses.iter().any(|it| is_public(it.ip));
        let (is_reachable, has_admin) = (has_public(&self.bind), self.admin_port != 0 && has_public(&self.admin_bind));
        let has_plain = has_admin || is_reachable && [self.port, self.memcached_port, self.direct_ports] != [0; 3];
        let has_http = self.metrics_bind.is_some_and(|it| is_public(it.ip()));
        let has_tls = is_reachable && self.has_tls_ports();
        let lacks_certificates = has_plain || has_tls && self.tls_auth_clients != Requirement::Yes;
        [
            (
                lacks_certificates && !self.protected_mode && !users.requires_auth(),
                "other hosts can connect without a password; set requirepass, or protected-mode yes",
            ),
            (
                has_plain && self.has_tls_ports(),
                "other hosts can also connect without TLS; see port, memcached-port, direct-ports and admin-bind",
            ),
            (
                self.cluster_enabled && is_reachable && self.tls_cluster != Requirement::Yes,
                "the cluster's secret and data can cross the network unencrypted; set tls-cluster yes",
            ),
            (
                has_http,
                "other hosts can read the metrics and the status without a login; restrict who reaches metrics-bind",
            ),
            (
                has_http && !self.tls_metrics && users.requires_auth(),
                "logins to the dashboard cross the network unencrypted; set tls-metrics yes",
            ),
        ]
    }

    fn data_risks(&self, users: &Users) -> [(bool, &'static str); 7] {
        let (has_users, renames) = (users.names().len() > 1, &self.rename_command);
        let is_open = !users.requires_auth() && users.has_unrestricted_default();
        [
            (
                is_open && (has_users || self.tls_auth_clients_user.0.is_some()),
                "a client that does not log in may run every command; set requirepass, or turn the user default off",
            ),
            (
                [Command::FLUSHALL, Command::FLUSHDB, Command::KEYS, Command::MONITOR]
                    .into_iter()
                    .any(|it| !renames.hides(it) && users.allow_despite_key_patterns(it)),
                "a user with key patterns may run FLUSHALL, FLUSHDB, KEYS or MONITOR on all keys; add -@dangerous",
            ),
            (
                renames.hides(Command::FLUSHALL) && !renames.hides(Command::INVALIDATE),
                "rename-command hides FLUSHALL, but INVALIDATE and PINION RESTORE can also remove all keys",
            ),
            (
                self.compression && has_users && self.compression_exclude.is_empty(),
                "compression lets users guess each other's values from memory use; list secrets in compression-exclude",
            ),
            (
                self.save_key_file.is_some() && self.l2_key_file.is_none() && !self.l2_path.is_empty(),
                "save-key-file does not encrypt the SSD tier; set l2-key-file",
            ),
            (
                self.l2_key_file.is_some()
                    && self.save_key_file.is_none()
                    && (self.appendonly || !self.save.is_empty()),
                "l2-key-file does not encrypt snapshots or the AOF; set save-key-file",
            ),
            (
                !self.strict_order,
                "strict-order is off: on several cores, pipelines keep their order only per key, and MGET and DEL are \
                 not atomic",
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Setting;

    #[test]
    fn each_risk_has_one_warning() {
        for (given, users, part) in [
            ("bind=*", "", ""),
            ("protected-mode=no,tls-port=1,cluster-enabled=yes,compression=yes", "", ""),
            ("bind=*,protected-mode=no", "", "without a password"),
            ("bind=*,protected-mode=no,tls-port=1,port=0,memcached-port=0", "", ""),
            ("bind=*,tls-port=1,port=0", "", "without TLS"),
            ("admin-bind=*,admin-port=2,tls-port=1", "", "without TLS"),
            ("bind=*,cluster-enabled=yes,tls-cluster=optional", "", "tls-cluster"),
            ("metrics-bind=0.0.0.0:1", "", "metrics-bind"),
            ("tls-auth-clients-user=CN", "", "does not log in"),
            ("", "user app", "does not log in"),
            ("", "user default on >p ~a:* +@all", "key patterns"),
            ("", "user default on >p ~a:* +@all -@dangerous", ""),
            ("rename-command=FLUSHALL ''", "", "INVALIDATE"),
            ("compression=yes", "user default off\nuser app", "compression-exclude"),
            ("save-key-file=k,l2-path=d", "", "set l2-key-file"),
            ("l2-key-file=k,appendonly=yes", "", "set save-key-file"),
        ] {
            let mut settings = Settings::default();
            for (name, value) in given.split(',').filter_map(|it| it.split_once('=')) {
                (Setting::find(name).unwrap().put)(&mut settings, value).unwrap();
            }
            let risks = settings.risks(&Users::parse(users, false).unwrap().with_default(None));
            assert!(
                risks.len() == usize::from(!part.is_empty()) && risks.concat().contains(part),
                "{given}: {risks:?}"
            );
        }
    }
}
