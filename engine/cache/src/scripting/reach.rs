//! What a core knows, before a script runs, about the keys that it will access.
//!
//! Nothing here compiles code, because a slow script may be using the Lua state.

use hashbrown::{HashMap, HashSet};
use interface::spec::Command;
use protocol::Request;
use scripts::{Flag, Flags};

use super::{Digest, Scripts, flags_of};

/// The most scripts that a core remembers. Beyond that, it starts over.
const KNOWN_MAX: usize = 4096;

/// The keys that a script may access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only keys on the cores of its declared keys. Any other is an error.
    Declared,
    /// Any key, but so far it has needed only the cores of its declared keys.
    Unrestricted,
    /// It has needed other cores before, so it borrows all shards from the start.
    AllCores,
}

/// The scripts that a core has routed.
#[derive(Default)]
pub(super) struct Reaches {
    /// Whether a script has the `declared-keys` flag, so that routing does not lock the script cache.
    is_declared: HashMap<Digest, bool>,
    /// The digests and lower-case function names of the scripts with `Reach::AllCores`.
    spanning: HashSet<Box<[u8]>>,
}

impl Scripts {
    /// The reach of the script or function that a request runs.
    pub(crate) fn reach(&mut self, command: Command, request: Request<'_>) -> Reach {
        let text = request.arg(1);
        let is_function = matches!(command, Command::FCALL | Command::FCALL_RO);
        let is_digest = matches!(command, Command::EVALSHA | Command::EVALSHA_RO);
        let is_declared = match (is_function, is_digest) {
            (true, _) => is_declared(self.function_flags(text)),
            (_, true) => Scripts::digest_of(text, true).is_some_and(|digest| self.is_script_declared(&digest)),
            _ => is_declared(flags_of(text).ok().and_then(|(flags, _)| flags)),
        };
        if is_declared {
            return Reach::Declared;
        }
        let spanning = &self.reaches.spanning;
        let is_spanning = !spanning.is_empty()
            && match is_function {
                true => spanning.contains(&text.to_ascii_lowercase()[..]),
                false => Scripts::digest_of(text, is_digest).is_some_and(|digest| spanning.contains(&digest[..])),
            };
        if is_spanning { Reach::AllCores } else { Reach::Unrestricted }
    }

    /// Records that the script with this digest or function name has needed other cores than those of its keys.
    pub(crate) fn note_spanning(&mut self, name: &str) {
        if self.reaches.spanning.len() == KNOWN_MAX {
            self.reaches.spanning.clear();
        }
        self.reaches.spanning.insert(name.to_ascii_lowercase().into_bytes().into());
    }

    fn is_script_declared(&mut self, digest: &Digest) -> bool {
        if let Some(is_declared) = self.reaches.is_declared.get(digest) {
            return *is_declared;
        }
        let Some(script) = self.script_cache.script(digest) else { return false };
        if self.reaches.is_declared.len() == KNOWN_MAX {
            self.reaches.is_declared.clear();
        }
        *self.reaches.is_declared.entry(*digest).or_insert(is_declared(script.flags))
    }

    fn function_flags(&self, name: &[u8]) -> Option<Flags> {
        if let Some((_, (library, flags))) = self.functions.compiled.get(&name.to_ascii_lowercase())
            && !library.is_removed()
        {
            return Some(*flags);
        }
        let library = self.script_cache.library_of(name)?;
        library.functions.iter().find(|function| function.name.eq_ignore_ascii_case(name)).map(|found| found.flags)
    }
}

fn is_declared(flags: Option<Flags>) -> bool {
    flags.is_some_and(|flags| flags.has(Flag::DeclaredKeys))
}
