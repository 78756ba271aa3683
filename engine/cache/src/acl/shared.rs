//! The users of the process, and each core's copy of them.
//!
//! ```text
//! the settings; on a standalone server, ACL commands --> local users --+--> the users in effect --> each core
//! in a cluster, ACL commands --> Raft --> the cluster's table ---------+
//! ```
//!
//! Once the cluster's table has users, they replace the local ones. The default user stays local until it is changed.
//!
//! A core compares one revision number at the start of each tick. The locks are taken only by ACL commands, by denials,
//! and after a change.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cluster::{SharedUser, UserTable};
use keyspace::CoreId;

use crate::acl::log::Log;
use crate::acl::user::{DEFAULT_USER, Hash, User};
use crate::acl::users::{UserEdit, Users, parse_line};

/// A handle to the users and ACL LOG of the process.
#[derive(Clone, Debug)]
pub struct Acl(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Raised under the lock of `state` with every change.
    revision: AtomicU64,
    state: Mutex<State>,
    log: Mutex<Log>,
    /// The failed logins that had no session, by `Credential`.
    failed_logins: [AtomicU64; 2],
}

#[derive(Debug, Default)]
struct State {
    /// The users in effect. Like `local`, they include the default user.
    users: Arc<Users>,
    local: Users,
    /// `requirepass`.
    passwords: Vec<Hash>,
    /// `cluster-password-file`.
    cluster_passwords: Vec<Hash>,
    table: Arc<UserTable>,
    /// The users of `table`.
    shared: Option<Users>,
    /// The table has rules of a newer version of Pinion. Those users may do nothing here.
    has_unknown_rules: bool,
    /// The revision that each core has applied to its connections.
    applied: BTreeMap<CoreId, u64>,
}

/// The users that a node proposes to its cluster.
pub struct ProposedUsers {
    /// The version of the table that they replace.
    pub base_version: u64,
    /// The users.
    pub users: Vec<SharedUser>,
    /// How many users this deletes.
    pub deleted: usize,
}

impl Acl {
    /// Starts with `users`. `passwords` are from `requirepass`; see [`Users::with_default`].
    pub fn new<'p>(users: Users, passwords: impl IntoIterator<Item = &'p str>) -> Acl {
        let passwords = Hash::of_all(passwords);
        let local = users.with_default_hash(&passwords);
        let state = Mutex::new(State { users: Arc::new(local.clone()), local, passwords, ..State::default() });
        let (revision, log, failed_logins) = Default::default();
        Acl(Arc::new(Shared { revision, state, log, failed_logins }))
    }

    /// The users in effect.
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.state().users)
    }

    /// Gives the default user the passwords of a changed `requirepass`. Without any, that user accepts all.
    pub fn set_requirepass<'p>(&self, passwords: impl IntoIterator<Item = &'p str>) {
        let (passwords, mut state) = (Hash::of_all(passwords), self.state());
        if std::mem::replace(&mut state.passwords, passwords.clone()) == passwords {
            return;
        }
        let user = User::clone(default_of(&state.local)).with_passwords(&passwords);
        state.local.insert(user);
        self.publish(&mut state);
    }

    /// Sets the passwords with which nodes join, in place of those of users.
    pub fn set_cluster_passwords<'p>(&self, passwords: impl IntoIterator<Item = &'p str>) {
        self.state().cluster_passwords = Hash::of_all(passwords);
    }

    /// Applies an ACL file that has changed from `before` to `now`. Returns false if its users are in effect already.
    ///
    /// # Errors
    /// Why this takes an operator's ACL LOAD.
    pub fn follow_file(&self, before: &Users, now: &Users) -> Result<bool, String> {
        let (current, passwords) = (self.users(), self.state().passwords.clone());
        let [old, new] = [before, now].map(|users| users.clone().with_default_hash(&passwords));
        if before == now || current.lines() == new.lines() {
            return Ok(false);
        }
        let is_edited = current.lines() != old.lines();
        let mut state = self.state();
        let obstacles = [
            (now.names().len() == 0, "it has no users"),
            (current.requires_auth() && !new.requires_auth(), "it would let clients in without a password"),
            (state.shared.is_some(), "the cluster's users are in its Raft log"),
            (is_edited || !Arc::ptr_eq(&current, &state.users), "users were changed with ACL commands"),
        ];
        if let Some((_, why)) = obstacles.iter().find(|(applies, _)| *applies) {
            return Err(format!("{why}; ACL LOAD applies it anyway"));
        }
        state.local = state.local.edited(&UserEdit::Replace(new), self.revision() + 1)?.0;
        self.publish(&mut state);
        Ok(true)
    }

    /// True if the cluster's table has the passwords of the default user, so that `requirepass` has no effect.
    pub fn ignores_requirepass(&self) -> bool {
        self.state().shared.as_ref().and_then(Users::default_user).is_some_and(|user| !user.is_nopass())
    }

    /// Applies a version of the cluster's table.
    pub fn apply_table(&self, table: Arc<UserTable>) {
        // Parsed outside the lock, which cores take.
        let (known, mut has_unknown_rules) = (self.state().shared.clone().unwrap_or_default(), false);
        let shared = table.users.as_ref().map(|listed| {
            let read = |SharedUser { serial, line }: &SharedUser| {
                let name = line.split(' ').nth(1).unwrap_or_default();
                let unchanged = known.get(name.as_bytes()).filter(|user| user.serial == *serial && user.line() == line);
                let user = unchanged.cloned().or_else(|| parse_line(line, *serial, false).ok().map(Arc::new));
                has_unknown_rules |= user.is_none();
                user.unwrap_or_else(|| Arc::new(User::new(name, *serial, false).compiled()))
            };
            let mut users = Users::default();
            listed.iter().map(read).for_each(|user| users.insert(user));
            users
        });
        let mut state = self.state();
        (state.table, state.shared, state.has_unknown_rules) = (table, shared, has_unknown_rules);
        self.publish(&mut state);
    }

    /// The cluster's table; version 0 on a standalone server.
    pub fn table(&self) -> Arc<UserTable> {
        Arc::clone(&self.state().table)
    }

    /// True if every core has applied the users in effect to its connections.
    pub fn is_applied(&self) -> bool {
        self.state().applied.values().all(|revision| *revision == self.revision())
    }

    /// True if a node that lacks the cluster's secret may join with these credentials. Without a cluster password, they
    /// are those of an unrestricted user or, until the cluster has users, this node's `masterauth`. An empty name
    /// stands for the default user.
    pub fn admits_node(&self, name: &[u8], password: &[u8], masterauth: Option<&str>) -> bool {
        if !self.state().cluster_passwords.is_empty() {
            return self.is_cluster_password(&Hash::of(password));
        }
        let is_masterauth = masterauth.is_some_and(|own| Hash::of(own.as_bytes()).matches(&Hash::of(password)));
        let (name, state) = (if name.is_empty() { DEFAULT_USER.as_bytes() } else { name }, self.state());
        match state.users.authenticate(name, password).filter(|user| !user.is_restricted()) {
            Some(user) => !user.is_nopass() || masterauth.is_none() || is_masterauth,
            None => is_masterauth && state.shared.is_none(),
        }
    }

    /// True if `password` logs in a node: it is a secret of the cluster, or the cluster password.
    pub(crate) fn is_secret(&self, password: &[u8]) -> bool {
        let given = Hash::of(password);
        self.table().secrets().any(|it| Hash::of(it.as_bytes()).matches(&given)) || self.is_cluster_password(&given)
    }

    fn is_cluster_password(&self, given: &Hash) -> bool {
        self.state().cluster_passwords.iter().any(|known| known.matches(given))
    }

    /// Applies an edit on a standalone server, and returns how many users it has deleted. The error is an error reply.
    pub fn edit(&self, edit: &UserEdit) -> Result<usize, String> {
        let mut state = self.state();
        let (users, deleted) = state.local.edited(edit, self.revision() + 1)?;
        state.local = users;
        self.publish(&mut state);
        Ok(deleted)
    }

    /// The cluster's users after an edit. The error is an error reply.
    pub(super) fn propose(&self, edit: &UserEdit) -> Result<ProposedUsers, String> {
        let state = self.state();
        if state.has_unknown_rules {
            return Err("ERR some users have rules that only newer nodes know; send the command to one of them".into());
        }
        let (current, passwords, base_version) =
            (Arc::clone(&state.users), state.passwords.clone(), state.table.version);
        let has_default = state.shared.as_ref().and_then(Users::default_user).is_some()
            || matches!(edit, UserEdit::Set { name, .. } if name == DEFAULT_USER.as_bytes());
        drop(state);
        let keeps_requirepass = !edit.sets_default_password() && !self.ignores_requirepass();
        let (mut users, deleted) = current.edited(edit, base_version + 1)?;
        if !has_default && users.default_user() == Users::default().with_default_hash(&passwords).default_user() {
            users.remove(DEFAULT_USER);
        } else if keeps_requirepass {
            users = users.following_hash(&passwords);
        }
        let users = users.iter().map(|user| SharedUser { serial: user.serial, line: user.line().to_owned() }).collect();
        Ok(ProposedUsers { base_version, users, deleted })
    }

    /// Locks ACL LOG.
    pub fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log.lock().expect("the lock is not poisoned")
    }

    pub(super) fn failed_logins(&self) -> &[AtomicU64; 2] {
        &self.0.failed_logins
    }

    #[inline]
    fn revision(&self) -> u64 {
        self.0.revision.load(Ordering::Acquire)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("the lock is not poisoned")
    }

    fn publish(&self, state: &mut State) {
        state.users = Arc::new(match state.shared.clone() {
            None => state.local.clone(),
            Some(users) if users.default_user().is_some() => users.with_default_hash(&state.passwords),
            Some(mut users) => {
                users.insert(Arc::clone(default_of(&state.local)));
                users
            }
        });
        self.0.revision.fetch_add(1, Ordering::Release);
    }
}

/// The users as one core knows them.
#[derive(Debug)]
pub struct CoreAcl {
    pub shared: Acl,
    pub users: Arc<Users>,
    /// See [`Users::requires_auth`].
    pub requires_auth: bool,
    /// The cluster's table. Once its version is above 0, all nodes support users.
    pub table: Arc<UserTable>,
    /// The users are the cluster's, so a node without a lease may have missed a change.
    pub are_shared: bool,
    /// The user of the server's own connections, and of other nodes.
    pub node: Arc<User>,
    core: CoreId,
    revision: u64,
}

impl CoreAcl {
    pub fn new(shared: Acl, core: CoreId) -> CoreAcl {
        let (users, requires_auth, table, are_shared, revision) = Default::default();
        let node = Arc::new(User::node());
        let mut acl = CoreAcl { shared, users, requires_auth, table, are_shared, node, core, revision };
        acl.refresh();
        acl.confirm();
        acl
    }

    /// True if the users have changed since `refresh`.
    #[inline]
    pub fn is_stale(&self) -> bool {
        self.shared.revision() != self.revision
    }

    /// Fetches the users in effect.
    pub fn refresh(&mut self) {
        let state = self.shared.state();
        (self.users, self.revision) = (Arc::clone(&state.users), self.shared.revision());
        (self.table, self.are_shared) = (Arc::clone(&state.table), state.shared.is_some());
        self.requires_auth = self.users.requires_auth();
    }

    /// Records that this core has applied what it has fetched to its connections.
    pub fn confirm(&self) {
        self.shared.state().applied.insert(self.core, self.revision);
    }

    pub fn default_user(&self) -> &Arc<User> {
        default_of(&self.users)
    }
}

fn default_of(users: &Users) -> &Arc<User> {
    users.default_user().expect("the local users and those in effect include the default user")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, rules: &str) -> UserEdit {
        UserEdit::Set { name: name.into(), rules: rules.split(' ').map(Vec::from).collect(), has_all_channels: false }
    }

    /// Proposes an edit on the first node, and applies the result on all.
    fn commit(nodes: &[&Acl], edit: &UserEdit) {
        let ProposedUsers { base_version, users, .. } = nodes[0].propose(edit).expect("a valid edit");
        let table = Arc::new(UserTable {
            version: base_version + 1,
            secret: "secret".into(),
            users: Some(users),
            ..UserTable::default()
        });
        nodes.iter().for_each(|node| node.apply_table(Arc::clone(&table)));
    }

    #[test]
    fn the_default_user_follows_requirepass_until_the_cluster_changes_it() {
        let local = Users::parse("user local on nopass", false).expect("valid");
        let (one, other) = (Acl::new(Users::default(), Some("one")), Acl::new(local, Some("other")));
        commit(&[&one, &other], &set("app", "on"));
        assert_eq!(other.users().names().collect::<Vec<_>>(), ["app", "default"]);
        other.set_requirepass(Some("next"));
        assert!(other.users().accepts_default("next") && !other.ignores_requirepass());
        commit(&[&one, &other], &set("default", ">more"));
        assert!(other.users().accepts_default("one") && !other.users().accepts_default("next"));
        assert!(other.ignores_requirepass());
        commit(&[&one, &other], &set("default", "nopass"));
        assert!(other.users().requires_auth() && other.users().accepts_default("next"));
    }

    #[test]
    fn requirepass_can_be_rotated_after_a_change_of_the_other_rules_of_the_default_user() {
        let acl = Acl::new(Users::default(), Some("old"));
        commit(&[&acl], &set("default", "-flushall"));
        commit(&[&acl], &set("app", "on"));
        acl.set_requirepass(Some("new"));
        assert!(acl.users().accepts_default("new") && !acl.users().accepts_default("old"));
        let saved = acl.users().following(Some("new")).lines_beside(None).join("\n");
        let restarted = Acl::new(Users::parse(&saved, false).expect("valid"), Some("newer")).users();
        assert!(saved.contains("-flushall") && restarted.accepts_default("newer") && !restarted.accepts_default("new"));
    }

    #[test]
    fn a_user_that_was_deleted_and_created_again_is_another_user() {
        let (one, other) = (Acl::new(Users::default(), None), Acl::new(Users::default(), None));
        commit(&[&one, &other], &set("app", "on"));
        let old = Arc::clone(other.users().get(b"app").unwrap());
        commit(&[&one, &other], &set("app", "+get"));
        assert!(old.is_same(other.users().get(b"app").unwrap()));
        commit(&[&one], &UserEdit::Delete(vec!["app".into()]));
        commit(&[&one, &other], &set("app", "on"));
        assert!(!old.is_same(other.users().get(b"app").unwrap()));
    }

    #[test]
    fn a_user_with_rules_of_a_newer_version_may_do_nothing() {
        let acl = Acl::new(Users::default(), None);
        let users = Some(vec![SharedUser { serial: 0, line: "user default on nopass ~* +@all -@future".into() }]);
        acl.apply_table(Arc::new(UserTable { version: 1, secret: "secret".into(), users, ..UserTable::default() }));
        assert!(acl.users().requires_auth() && acl.propose(&set("app", "on")).is_err());
    }

    #[test]
    fn only_an_unrestricted_user_lets_a_node_join() {
        let acl = Acl::new(Users::default(), None);
        assert!(acl.admits_node(b"", b"", None) && !acl.admits_node(b"", b"", Some("shared")));
        acl.set_requirepass(Some("pass"));
        assert!(acl.admits_node(b"", b"pass", None) && acl.admits_node(b"", b"shared", Some("shared")));
        commit(&[&acl], &set("admin", "on >a ~* &* +@all"));
        commit(&[&acl], &set("app", "on >a ~* &* +@all -acl"));
        commit(&[&acl], &set("default", "off"));
        assert!(acl.admits_node(b"admin", b"a", None) && !acl.admits_node(b"app", b"a", None));
        assert!(!acl.admits_node(b"", b"pass", None) && !acl.admits_node(b"", b"shared", Some("shared")));
    }
}
