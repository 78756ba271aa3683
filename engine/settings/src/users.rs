//! The users that the settings define, either in `user` or in `aclfile`.
//!
//! Invariant: no message contains a password, or a rule that may be a mistyped one.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use cache::config::{Form, InvalidValue, Kind, PubsubDefault};
use cache::{LineError, Users};

use super::text_file::{self, ReadFile};
use super::{Settings, SettingsError};

/// The name of the setting that holds users.
pub(super) const USER: &str = "user";

/// The value of `user`: one line per user, with its name and rules. `Debug` output hides it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct UserLines(String);

impl UserLines {
    /// The value for these lines of an ACL file.
    pub(super) fn of(lines: &[String]) -> UserLines {
        UserLines(lines.iter().map(|line| line.strip_prefix("user ").unwrap_or(line)).collect::<Vec<_>>().join("\n"))
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter(|line| !line.trim().is_empty())
    }
}

impl fmt::Debug for UserLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users", self.lines().count())
    }
}

/// A list of users. Their rules depend on `acl-pubsub-default`, so `read` checks them once all settings are known.
pub(super) struct UserList;

impl Kind for UserList {
    type Value = UserLines;

    fn parse(&self, text: &str) -> Result<UserLines, InvalidValue> {
        self.change(&UserLines::default(), text)
    }

    /// Flags add users to those of the config file, since replacing all could bring back a default user that was off.
    /// They replace a user of the same name, which CONFIG REWRITE may have copied into the file.
    fn change(&self, now: &UserLines, text: &str) -> Result<UserLines, InvalidValue> {
        let new = UserLines(text.to_owned());
        let names = BTreeSet::from_iter(new.lines().map(|line| line.split_whitespace().next()));
        let kept = now.lines().filter(|line| !names.contains(&line.split_whitespace().next()));
        Ok(UserLines(kept.chain(new.lines()).collect::<Vec<_>>().join("\n")))
    }

    fn show(&self, value: &UserLines) -> String {
        value.0.clone()
    }

    fn placeholder(&self) -> &'static str {
        "RULES"
    }

    fn form(&self) -> Form {
        Form::Lines
    }

    fn example(&self) -> String {
        "app on nopass ~app:* +@read".into()
    }
}

/// Fails if other nodes with these settings could not log in to this one before they have the cluster's secret.
pub(super) fn check_node_login(users: &Users, settings: &Settings) -> Result<(), InvalidValue> {
    let has_own = settings.cluster_password_file.is_some() || settings.masterauth.expose().is_some();
    if !settings.cluster_enabled || has_own || users.has_unrestricted_default() {
        return Ok(());
    }
    let reason = "new nodes cannot join as the default user, because it is off or restricted";
    Err(InvalidValue::new(reason, "give all nodes the same cluster-password-file"))
}

/// Reads the users that a server starts with. `locate` adds the location of a setting to its error.
pub(super) fn read(
    settings: &Settings,
    read_file: ReadFile<'_>,
    locate: impl Fn((&'static str, InvalidValue)) -> SettingsError,
) -> Result<Users, SettingsError> {
    match &settings.aclfile {
        Some(_) if settings.user != UserLines::default() => {
            Err(locate((USER, InvalidValue::new("aclfile is also set", "define all users in one of the two"))))
        }
        Some(path) => read_acl_file(path, settings, read_file),
        None => {
            let text: String = settings.user.lines().map(|line| format!("user {line}\n")).collect();
            let invalid = |LineError { line, reason }| InvalidValue::new(format!("entry {line}: {reason}"), "");
            parse(&text, settings).map_err(|error| locate((USER, invalid(error))))
        }
    }
}

/// Reads an ACL file. An error names the file and the line.
pub(super) fn read_acl_file(path: &Path, settings: &Settings, read_file: ReadFile<'_>) -> Result<Users, SettingsError> {
    parse(&text_file::content(path, "ACL file", read_file)?, settings).map_err(|LineError { line, reason }| {
        SettingsError::new(format!("{}:{line}", path.display()), InvalidValue::new(reason, ""))
    })
}

/// Parses the lines of an ACL file.
pub(super) fn parse(text: &str, settings: &Settings) -> Result<Users, LineError> {
    Users::parse(text, settings.acl_pubsub_default == PubsubDefault::AllChannels)
}

/// A warning if `requirepass` is set, but the rules of the default user override it.
pub(super) fn password_warning(users: &Users, settings: &Settings) -> Option<String> {
    let password = settings.requirepass.expose()?;
    let is_overridden = !users.clone().with_default(Some(password)).accepts_default(password);
    is_overridden.then(|| "requirepass does not log in the default user, whose own rules override it".to_owned())
}
