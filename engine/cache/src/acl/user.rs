//! A user: its passwords and selectors, and the rules that change them.

use std::fmt;
use std::hint::black_box;

use interface::spec::{COMMANDS_MAX, Command};
use ring::digest::{SHA256, digest};

use crate::acl::check::Shortcut;
use crate::acl::selector::{SYNTAX, Selector};

/// The user of a new connection.
pub const DEFAULT_USER: &str = "default";
/// The identity of the server's own connections, and of other nodes. No rule can name it.
pub const NODE_USER: &str = "(node)";

/// A node names its connections to other nodes with this, followed by its ID.
pub const NODE_NAME_PREFIX: &str = "node-";

/// The SHA-256 hash of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hash([u8; 32]);

impl Hash {
    pub fn of(password: &[u8]) -> Hash {
        Hash(digest(&SHA256, password).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    pub fn of_all<'p>(passwords: impl IntoIterator<Item = &'p str>) -> Vec<Hash> {
        passwords.into_iter().map(|password| Hash::of(password.as_bytes())).collect()
    }

    /// Compares in constant time.
    pub fn matches(&self, other: &Hash) -> bool {
        self.0.iter().zip(other.0).fold(0, |difference, (one, other)| black_box(difference | (one ^ other))) == 0
    }

    fn parse(text: &[u8]) -> Result<Hash, &'static str> {
        const INVALID: &str =
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
        let digit = |digit: u8| b"0123456789abcdef".iter().position(|known| *known == digit).ok_or(INVALID);
        let (pairs, []) = text.as_chunks::<2>() else { return Err(INVALID) };
        let bytes = pairs.iter().map(|[high, low]| Ok((digit(*high)? << 4 | digit(*low)?) as u8));
        bytes.collect::<Result<Vec<u8>, &str>>()?.try_into().map(Hash).map_err(|_| INVALID)
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("***")
    }
}

/// `bytes` as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A rule that cannot be applied.
#[derive(Debug)]
pub(super) struct RuleError {
    /// The index of its first word.
    pub at: usize,
    /// The rule, which may contain a password.
    pub rule: String,
    /// Redis's text; `None` for a selector that is never closed.
    pub why: Option<&'static str>,
}

/// A user. Sessions share it, and a change replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub(super) shortcuts: [Shortcut; COMMANDS_MAX],
    pub(super) root: Selector,
    selectors: Vec<Selector>,
    name: String,
    /// Tells this user from an earlier one with the same name, whose connections must be closed.
    pub(super) serial: u64,
    is_on: bool,
    is_nopass: bool,
    /// Only reported: Pinion always validates the payload of RESTORE.
    skips_sanitizing: bool,
    passwords: Vec<Hash>,
    is_restricted: bool,
    line: Line,
}

/// A user's rules, which have the hashes of its passwords.
#[derive(Clone, Default, PartialEq, Eq)]
struct Line(String);

impl fmt::Debug for Line {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("***")
    }
}

impl User {
    /// A user that is off and may do nothing.
    pub(super) fn new(name: &str, serial: u64, has_all_channels: bool) -> User {
        User {
            shortcuts: [Shortcut::None; COMMANDS_MAX],
            root: Selector::new(has_all_channels),
            selectors: Vec::new(),
            name: name.to_owned(),
            serial,
            is_on: false,
            is_nopass: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            is_restricted: true,
            line: Line::default(),
        }
    }

    /// A user that may do everything, and needs no password.
    pub(super) fn unrestricted(name: &str) -> User {
        let rules = ["on", "nopass", "~*", "+@all"].map(str::as_bytes);
        User::new(name, 0, true).with_rules(&rules, true).expect("the rules are valid")
    }

    /// The identity of the server's own connections, and of other nodes.
    pub fn node() -> User {
        User::unrestricted(NODE_USER)
    }

    /// What remains of this user once it is deleted, until its connections are closed.
    pub fn deleted(&self) -> User {
        User::new(&self.name, u64::MAX, false)
    }

    /// This user with `words` applied as rules. New selectors start with all channels if `has_all_channels` is set.
    pub(super) fn with_rules(mut self, words: &[&[u8]], has_all_channels: bool) -> Result<User, RuleError> {
        let mut at = 0;
        while let Some(first) = words.get(at) {
            let error = |rule: &[u8], why| RuleError { at, rule: String::from_utf8_lossy(rule).into_owned(), why };
            // A selector may be spread over several words.
            let last =
                if first.starts_with(b"(") { words[at..].iter().position(|it| it.ends_with(b")")) } else { Some(0) };
            let end = at + 1 + last.ok_or_else(|| error(first, None))?;
            let rule = words[at..end].join(&b' ');
            self.apply(&rule, has_all_channels).map_err(|why| error(&rule, Some(why)))?;
            at = end;
        }
        Ok(self.compiled())
    }

    /// This user with only these passwords; without any, it accepts all.
    pub(super) fn with_passwords(mut self, passwords: &[Hash]) -> User {
        (self.is_nopass, self.passwords) = (passwords.is_empty(), passwords.to_vec());
        self.compiled()
    }

    /// The name with which it logs in.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// True for the user that cluster nodes and the server's own connections have.
    pub fn is_node(&self) -> bool {
        self.name == NODE_USER
    }

    /// True if both are versions of one user, which was not deleted in between.
    pub fn is_same(&self, other: &User) -> bool {
        self.serial == other.serial && self.name == other.name
    }

    /// False if it may not log in.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// True if it accepts any password.
    pub fn is_nopass(&self) -> bool {
        self.is_nopass
    }

    /// False if it may send every request.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// True if it can log in with this password. The time does not depend on which of its passwords matches.
    pub fn accepts(&self, given: &Hash) -> bool {
        self.is_on && self.passwords.iter().fold(self.is_nopass, |found, known| found | known.matches(given))
    }

    /// True if every way to log in as `older`, an earlier version of this user, still works.
    pub fn keeps_logins_of(&self, older: &User) -> bool {
        let keeps_passwords = !older.is_nopass && older.passwords.iter().all(|hash| self.passwords.contains(hash));
        (self.is_on || !older.is_on) && (self.is_nopass || keeps_passwords)
    }

    /// Its flags, as ACL GETUSER shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let flags = [Some(if self.is_on { "on" } else { "off" }), self.is_nopass.then_some("nopass"), Some(sanitizing)];
        flags.into_iter().flatten().collect()
    }

    /// The hashes of its passwords, in hexadecimal.
    pub fn hashes(&self) -> Vec<String> {
        self.passwords.iter().map(|hash| hex(&hash.0)).collect()
    }

    /// The root selector, followed by the others.
    pub fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        [&self.root].into_iter().chain(&self.selectors)
    }

    /// Its line in ACL LIST and in an ACL file.
    pub fn line(&self) -> &str {
        &self.line.0
    }

    fn rules_text(&self) -> String {
        let mut words = vec![format!("user {} {}", self.name, self.flags().join(" "))];
        words.extend(self.hashes().iter().map(|hash| format!("#{hash}")));
        words.push(self.root.text());
        words.extend(self.selectors.iter().map(|selector| format!("({})", selector.text())));
        words.join(" ")
    }

    pub(super) fn compiled(mut self) -> User {
        self.root.merge_patterns();
        self.is_restricted = !self.root.is_unrestricted();
        for command in Command::all() {
            self.shortcuts[command.index()] = Shortcut::of(&self.root, *command);
        }
        self.line = Line(self.rules_text());
        self
    }

    fn apply(&mut self, rule: &[u8], has_all_channels: bool) -> Result<(), &'static str> {
        match rule {
            [] => {}
            [b'>', password @ ..] => self.add_password(Hash::of(password)),
            [b'#', hash @ ..] => self.add_password(Hash::parse(hash)?),
            [b'<', password @ ..] => self.remove_password(Hash::of(password))?,
            [b'!', hash @ ..] => self.remove_password(Hash::parse(hash)?)?,
            [b'(', rules @ .., b')'] => self.add_selector(text(rules)?, has_all_channels)?,
            _ => match &rule.to_ascii_lowercase()[..] {
                b"on" => self.is_on = true,
                b"off" => self.is_on = false,
                b"nopass" => (self.is_nopass, self.passwords) = (true, Vec::new()),
                b"resetpass" => (self.is_nopass, self.passwords) = (false, Vec::new()),
                b"sanitize-payload" => self.skips_sanitizing = false,
                b"skip-sanitize-payload" => self.skips_sanitizing = true,
                b"clearselectors" => self.selectors.clear(),
                b"reset" => *self = User::new(&self.name, self.serial, has_all_channels),
                _ => self.root.apply(text(rule)?)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) {
        self.is_nopass = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: Hash) -> Result<(), &'static str> {
        let at = self.passwords.iter().position(|known| *known == hash);
        self.passwords.remove(at.ok_or("The password you are trying to remove from the user does not exist")?);
        Ok(())
    }

    fn add_selector(&mut self, rules: &str, has_all_channels: bool) -> Result<(), &'static str> {
        let mut selector = Selector::new(has_all_channels);
        for rule in rules.split_ascii_whitespace() {
            // In the user's line, such a rule would end the selector.
            if rule.ends_with(')') {
                return Err(SYNTAX);
            }
            selector.apply(rule)?;
        }
        selector.merge_patterns();
        self.selectors.push(selector);
        Ok(())
    }
}

fn text(rule: &[u8]) -> Result<&str, &'static str> {
    str::from_utf8(rule).map_err(|_| SYNTAX)
}
