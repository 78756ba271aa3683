//! A table of users, the edits that ACL commands make to it, and its form as the lines of an ACL file.

use std::sync::Arc;

use interface::spec::Command;
use rpds::RedBlackTreeMapSync;

use crate::acl::selector::is_word;
use crate::acl::user::{DEFAULT_USER, Hash, NODE_USER, RuleError, User};

/// The most text that all users' rules may take. A cluster sends the whole table with each change.
const TEXT_BYTES_MAX: usize = 1 << 20;
const TOO_LARGE: &str = "The rules of all users together exceed 1 MiB";

/// Why a line of rules is invalid. It never contains a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub reason: String,
}

/// Users by name. A clone shares their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    by_name: RedBlackTreeMapSync<String, Arc<User>>,
    /// The length of all their lines.
    text_bytes: usize,
}

/// A change of the users.
#[derive(Clone, PartialEq, Eq)]
pub enum UserEdit {
    /// ACL SETUSER. `has_all_channels` is `acl-pubsub-default`.
    #[allow(missing_docs, reason = "the fields are its arguments")]
    Set { name: Vec<u8>, rules: Vec<Vec<u8>>, has_all_channels: bool },
    /// ACL DELUSER.
    Delete(Vec<Vec<u8>>),
    /// ACL LOAD, with a table that has the default user.
    Replace(Users),
}

impl UserEdit {
    /// True unless the edit leaves the passwords of the default user alone.
    pub(super) fn sets_default_password(&self) -> bool {
        let is_about_passwords = |rule: &Vec<u8>| {
            matches!(rule.first(), Some(b'>' | b'<' | b'#' | b'!'))
                || [&b"nopass"[..], b"resetpass", b"reset"].iter().any(|word| rule.eq_ignore_ascii_case(word))
        };
        match self {
            UserEdit::Set { name, rules, .. } => {
                name == DEFAULT_USER.as_bytes() && rules.iter().any(is_about_passwords)
            }
            UserEdit::Delete(_) => false,
            UserEdit::Replace(_) => true,
        }
    }
}

impl Users {
    /// Parses the lines of an ACL file. Empty lines and lines that start with `#` are skipped. With `has_all_channels`,
    /// users and selectors start with access to all channels.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(text: &str, has_all_channels: bool) -> Result<Users, LineError> {
        let mut users = Users::default();
        // If CR alone did not end a line, a comment would hide all users after it.
        let lines = text.trim_start_matches('\u{feff}').lines().flat_map(|line| line.split('\r'));
        for (line, number) in lines.zip(1..) {
            let error = |reason: String| LineError { line: number, reason };
            if line.trim_ascii_start().starts_with('#') || line.trim_ascii().is_empty() {
                continue;
            }
            let user = parse_line(line, 0, has_all_channels).map_err(error)?;
            if users.by_name.contains_key(user.name()) {
                return Err(error(format!("Duplicate user '{}' found", user.name())));
            }
            users.insert(user);
            if users.text_bytes > TEXT_BYTES_MAX {
                return Err(error(TOO_LARGE.to_owned()));
            }
        }
        Ok(users)
    }

    /// These users with the default user that a server starts with. If they have none, it may do everything. If it
    /// needs no password, it gets `passwords`, from `requirepass`.
    #[must_use]
    pub fn with_default<'p>(self, passwords: impl IntoIterator<Item = &'p str>) -> Users {
        self.with_default_hash(&Hash::of_all(passwords))
    }

    /// The reverse of `with_default`: if the default user has exactly these passwords, it says `nopass`.
    /// Stored like this, it keeps following `requirepass`.
    #[must_use]
    pub fn following<'p>(&self, passwords: impl IntoIterator<Item = &'p str>) -> Users {
        self.clone().following_hash(&Hash::of_all(passwords))
    }

    /// The line of each user in an ACL file, in the order of their names.
    pub fn lines(&self) -> Vec<String> {
        self.iter().map(|user| user.line().to_owned()).collect()
    }

    /// Like `lines`, but without a default user that `requirepass` alone describes.
    pub fn lines_beside(&self, password: Option<&str>) -> Vec<String> {
        let (implied, mut lines) = (Users::default().with_default(password).lines(), self.lines());
        lines.retain(|line| !implied.contains(line));
        lines
    }

    /// True if a client must authenticate before it can run commands.
    pub fn requires_auth(&self) -> bool {
        !self.get(DEFAULT_USER.as_bytes()).is_some_and(|user| user.is_on() && user.is_nopass())
    }

    /// True if the default user, once it exists, is on and may do everything.
    pub fn has_unrestricted_default(&self) -> bool {
        self.default_user().is_none_or(|user| user.is_on() && !user.is_restricted())
    }

    /// True if a user that may not read all keys may run `command`, which names no keys.
    pub fn allow_despite_key_patterns(&self, command: Command) -> bool {
        self.iter().any(|user| user.is_on() && user.check(command, &[], 0).is_ok() && !user.may_read_prefix(b""))
    }

    /// True if the default user can log in with `password`.
    pub fn accepts_default(&self, password: &str) -> bool {
        self.authenticate(DEFAULT_USER.as_bytes(), password.as_bytes()).is_some()
    }

    /// The user with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(str::from_utf8(name).ok()?)
    }

    pub(super) fn default_user(&self) -> Option<&Arc<User>> {
        self.by_name.get(DEFAULT_USER)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// The names, in order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// The user that logs in with this name and password, if any.
    pub(crate) fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        // Hashed first, so that the time does not tell whether the user exists.
        let given = Hash::of(password);
        self.get(name).filter(|user| user.accepts(&given))
    }

    pub(super) fn with_default_hash(mut self, passwords: &[Hash]) -> Users {
        match self.default_user() {
            None => self.insert(User::unrestricted(DEFAULT_USER).with_passwords(passwords)),
            Some(user) if user.is_nopass() && !passwords.is_empty() => {
                self.insert(User::clone(user).with_passwords(passwords))
            }
            Some(_) => {}
        }
        self
    }

    pub(super) fn following_hash(mut self, passwords: &[Hash]) -> Users {
        let Some(user) = self.default_user().map(|user| User::clone(user)) else { return self };
        if user.clone().with_passwords(passwords) == user {
            self.insert(user.with_passwords(&[]));
        }
        self
    }

    pub(super) fn insert(&mut self, user: impl Into<Arc<User>>) {
        let user = user.into();
        self.remove(user.name());
        self.text_bytes += user.line().len() + 1;
        self.by_name.insert_mut(user.name().to_owned(), user);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.text_bytes -= self.by_name.get(name).map_or(0, |user| user.line().len() + 1);
        self.by_name.remove_mut(name);
    }

    /// These users after `edit`, and how many it has deleted. New users get `serial`. The error is an error reply.
    pub(super) fn edited(&self, edit: &UserEdit, serial: u64) -> Result<(Users, usize), String> {
        let mut users = self.clone();
        match edit {
            UserEdit::Set { name, rules, has_all_channels } => {
                if rules.iter().map(|rule| rule.len() + 1).sum::<usize>() > TEXT_BYTES_MAX {
                    return Err(format!("ERR {TOO_LARGE}"));
                }
                let name = check_name(name).map_err(|why| format!("ERR {why}"))?;
                let old = self.by_name.get(name);
                let user = old.map_or_else(|| User::new(name, serial, *has_all_channels), |it| User::clone(it));
                let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
                users.insert(user.with_rules(&rules, *has_all_channels).map_err(setuser_error)?);
            }
            UserEdit::Delete(names) if names.iter().any(|name| name == DEFAULT_USER.as_bytes()) => {
                return Err("ERR The 'default' user cannot be removed".to_owned());
            }
            UserEdit::Delete(names) => {
                names.iter().filter_map(|name| str::from_utf8(name).ok()).for_each(|name| users.remove(name));
            }
            UserEdit::Replace(loaded) => {
                users = Users::default();
                for mut user in loaded.iter().map(|user| User::clone(user)) {
                    user.serial = self.by_name.get(user.name()).map_or(serial, |old| old.serial);
                    users.insert(user);
                }
            }
        }
        let deleted = self.by_name.size().saturating_sub(users.by_name.size());
        let is_too_large = users.text_bytes > TEXT_BYTES_MAX;
        if is_too_large && deleted == 0 { Err(format!("ERR {TOO_LARGE}")) } else { Ok((users, deleted)) }
    }
}

/// Parses `user NAME RULE...`.
pub(super) fn parse_line(line: &str, serial: u64, has_all_channels: bool) -> Result<User, String> {
    let words: Vec<&[u8]> = line.split_ascii_whitespace().map(str::as_bytes).collect();
    let [b"user", name, rules @ ..] = &words[..] else {
        return Err("the line should start with the keyword user, followed by a name".to_owned());
    };
    let name = check_name(name)?;
    User::new(name, serial, has_all_channels).with_rules(rules, has_all_channels).map_err(|error| {
        let why = error.why.unwrap_or("Unmatched parenthesis in acl selector");
        // Any other rule may be a password, or a mistyped one.
        let is_public = error.rule.starts_with(['+', '-']);
        let shown = if is_public { format!(" '{:.64}'", error.rule) } else { String::new() };
        format!("rule {}{shown} of user {name:.64}: {why}", error.at + 1)
    })
}

fn check_name(name: &[u8]) -> Result<&str, &'static str> {
    match str::from_utf8(name) {
        Ok(NODE_USER) => Err("This username is reserved for the nodes of a cluster"),
        Ok(name) if is_word(name) => Ok(name),
        Ok(_) => Err("Usernames can't contain spaces or null characters"),
        Err(_) => Err("Usernames must be valid UTF-8"),
    }
}

fn setuser_error(RuleError { rule, why, .. }: RuleError) -> String {
    match why {
        Some(why) => format!("ERR Error in ACL SETUSER modifier '{rule}': {why}"),
        None => format!("ERR Unmatched parenthesis in acl selector starting at '{rule}'."),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FOO: &str = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

    #[test]
    fn rules_are_listed_in_canonical_form() {
        let check = |rules: &str, expected: &str| {
            let lines = Users::parse(&format!("user u {rules}"), false).expect(rules).lines();
            assert_eq!(lines, [format!("user u {expected}")], "{rules}");
        };
        check("", "off sanitize-payload resetchannels -@all");
        check("ON >foo >foo allkeys allchannels allcommands", &format!("on sanitize-payload #{FOO} ~* &* +@all"));
        check(&format!(">foo !{FOO} nopass"), "off nopass sanitize-payload resetchannels -@all");
        check("%R~a %W~a %r~b &c &c", "off sanitize-payload ~a %R~b resetchannels &c -@all");
        check("~a %R~* %W~*", "off sanitize-payload ~* resetchannels -@all");
        check(
            "+config|get +@HASH +CONFIG -@hash -migrate",
            "off sanitize-payload resetchannels -@all +config -@hash -migrate",
        );
        check(
            "( +get ~a ) ()",
            "off sanitize-payload resetchannels -@all (~a resetchannels -@all +get) (resetchannels -@all)",
        );
        check("db=1 alldbs -vadd +@json", "off sanitize-payload resetchannels -@all -vadd +@json");
        check("db=3 DB=2,01,2", "off sanitize-payload resetchannels db=1,2 -@all");
        check("resetdbs", "off sanitize-payload resetchannels resetdbs -@all");
        check("on >foo ~a (+get) reset", "off sanitize-payload resetchannels -@all");
    }

    #[test]
    fn an_invalid_line_is_reported_without_its_passwords() {
        let check = |line: &str, expected: &str| {
            let error = Users::parse(&format!("# users\r\n\nuser a\n{line}"), false).expect_err(line);
            assert!(error.line == 4 && error.reason.starts_with(expected), "{line}: {error:?}");
            assert!(!error.reason.contains("hush"), "{error:?}");
        };
        check("user b on hush", "rule 2 of user b: Syntax error");
        check("user b <hush", "rule 1 of user b: The password you are trying to remove");
        check("user b #hush", "rule 1 of user b: The password hash must be exactly 64");
        check("user b on (>hush)", "rule 2 of user b: Syntax error");
        check("user b (+get >hush", "rule 1 of user b: Unmatched parenthesis");
        check("user b +@raed", "rule 1 '+@raed' of user b: Unknown command or category name in ACL");
        check("user b -flushal", "rule 1 '-flushal' of user b: Unknown command");
        check("user b db=1,", "rule 1 of user b: Syntax error");
        check("user b db=-1", "rule 1 of user b: The provided database ID is out of range");
        check("user b (~a))", "rule 1 of user b: Syntax error");
        check("usr b >hush", "the line should start with the keyword user");
        check("user a", "Duplicate user 'a' found");
        check("user (node)", "This username is reserved");
        check(&format!("user b ~{}", "k".repeat(TEXT_BYTES_MAX)), TOO_LARGE);
    }

    #[test]
    fn requirepass_applies_unless_the_default_user_has_passwords() {
        let users = |text| Users::parse(text, false).expect("valid").with_default(Some("pass"));
        for text in ["", "user default on nopass +get"] {
            assert!(users(text).accepts_default("pass") && !users(text).accepts_default("other"), "{text}");
        }
        assert!(!users("user default on >own").accepts_default("pass"));
        assert!(!users("user default off nopass").accepts_default("pass"));
        assert_eq!(users("user a").lines_beside(Some("pass")).len(), 1);
        assert_eq!(users("user a").lines_beside(None).len(), 2);
    }

    const RULE: &str = concat!(
        r"on|off|nopass|reset|resetkeys|resetchannels|[><][ab]|(~|%R~|%W~|&)[ab*()]{0,2}|\(|\)|",
        r"alldbs|resetdbs|db=[01],[12]|",
        r"[+-](@all|@read|@slow|get|config|config\|get|select|select\|[01)])",
    );

    proptest! {
        #[test]
        fn a_users_line_parses_to_the_same_user(rules in prop::collection::vec(RULE, 0..8), all: [bool; 2]) {
            if let Ok(users) = Users::parse(&format!("user u {}", rules.join(" ")), all[0]) {
                prop_assert_eq!(Users::parse(&users.lines().concat(), all[1]), Ok(users));
            }
        }
    }
}
