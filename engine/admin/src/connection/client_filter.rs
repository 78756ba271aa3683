//! The filters of CLIENT LIST and CLIENT KILL, with Valkey's names and errors.

use cache::acl::Users;
use cache::session::Session;
use interface::CommandError;
use interface::text::number;
use interface::time::Now;
use protocol::Arg;

/// The letters that the FLAGS filter accepts. Pinion's clients have only some of them.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// The conditions that a client must meet. Of a filter that is given twice the last counts, but IDs add up.
#[derive(Default)]
pub(super) struct Filter {
    conditions: Vec<Condition>,
    /// The caller's own ID, under `SKIPME yes`.
    id_skipped: Option<u64>,
}

struct Condition {
    test: Test,
    /// The filter has the prefix `NOT-`.
    is_negated: bool,
}

enum Test {
    /// Sorted for binary search: a request can hold a million IDs, and every client is checked against them.
    Ids(Vec<u64>),
    Address(Vec<u8>),
    LocalAddress(Vec<u8>),
    Ip(Vec<u8>),
    Class(Class),
    User(Vec<u8>),
    Name(Vec<u8>),
    LibraryName(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(usize),
    /// The client has all of these flags.
    Flags(Vec<u8>),
    /// The client has declared `redirect`, the only capability.
    Redirect,
    AgeMin(u64),
    IdleMin(u64),
}

/// A client type, as given to the TYPE filter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// Any client that is not a subscriber.
    Normal,
    /// A Pub/Sub subscriber.
    Pubsub,
    /// A primary or replica link. These are not sessions, so nothing matches.
    Server,
}

/// What differs between the two commands.
pub(super) struct Dialect {
    /// The default of SKIPME.
    pub skips_caller: bool,
    /// The reply to an invalid ID.
    pub bad_id: &'static str,
}

impl Filter {
    /// Matches the client with this address.
    pub fn address(address: &[u8]) -> Filter {
        let condition = Condition { test: Test::Address(address.to_vec()), is_negated: false };
        Filter { conditions: vec![condition], id_skipped: None }
    }

    /// Parses the filters of the client with the ID `own_id`.
    pub fn parse(mut args: &[Arg<'_>], dialect: Dialect, own_id: u64, users: &Users) -> Result<Filter, CommandError> {
        let (mut conditions, mut skips_caller) = (Vec::<Condition>::new(), dialect.skips_caller);
        while let [name, values @ ..] = args {
            let (name, value) =
                (name.bytes().to_ascii_uppercase(), values.first().ok_or(CommandError::SYNTAX)?.bytes());
            let (is_negated, stem) = name.strip_prefix(b"NOT-").map_or((false, &name[..]), |stem| (true, stem));
            args = &values[1..];
            let test = match stem {
                b"SKIPME" | b"MAXAGE" | b"IDLE" if is_negated => return Err(CommandError::SYNTAX),
                b"SKIPME" if value.eq_ignore_ascii_case(b"yes") || value.eq_ignore_ascii_case(b"no") => {
                    skips_caller = value.eq_ignore_ascii_case(b"yes");
                    continue;
                }
                b"ID" => {
                    let count = 1 + args.iter().take_while(|arg| number::parse(arg.bytes()).is_some()).count();
                    args = &values[count..];
                    Test::Ids(parse_ids(&values[..count]).ok_or(CommandError::text(dialect.bad_id))?)
                }
                _ => Test::parse(stem, is_negated, value, users)?,
            };
            let kind = (std::mem::discriminant(&test), is_negated);
            let same = conditions.iter_mut().find(|old| (std::mem::discriminant(&old.test), old.is_negated) == kind);
            match (same.map(|old| &mut old.test), test) {
                (Some(Test::Ids(ids)), Test::Ids(more)) => ids.extend(more),
                (Some(old), test) => *old = test,
                (None, test) => conditions.push(Condition { test, is_negated }),
            }
        }
        for condition in &mut conditions {
            if let Test::Ids(ids) = &mut condition.test {
                ids.sort_unstable();
            }
        }
        Ok(Filter { conditions, id_skipped: skips_caller.then_some(own_id) })
    }

    pub fn matches(&self, session: &Session, now: Now) -> bool {
        self.id_skipped != Some(session.id())
            && self.conditions.iter().all(|condition| condition.test.matches(session, now) != condition.is_negated)
    }
}

impl Test {
    fn parse(name: &[u8], is_negated: bool, value: &[u8], users: &Users) -> Result<Test, CommandError> {
        let (text, name_text) = (String::from_utf8_lossy(value), String::from_utf8_lossy(name));
        let full_name = if is_negated { format!("NOT-{name_text}") } else { name_text.into_owned() };
        let error = |why: String| CommandError::new(format!("ERR {why}"));
        let unknown = |what: &str| {
            error(format!(
                "Unknown {what} found in the {} filter: {text}",
                if is_negated { &full_name } else { "provided" }
            ))
        };
        let integer =
            |name: &str| number::parse(value).ok_or_else(|| error(format!("{name} is not an integer or out of range")));
        let seconds = |name: &str| {
            let seconds = u64::try_from(integer(name)?).ok().filter(|seconds| *seconds > 0);
            seconds.ok_or_else(|| error(format!("{name} should be greater than 0")))
        };
        Ok(match name {
            b"ADDR" => Test::Address(value.to_vec()),
            b"LADDR" => Test::LocalAddress(value.to_vec()),
            b"IP" => Test::Ip(value.to_vec()),
            b"NAME" => Test::Name(value.to_vec()),
            b"LIB-NAME" => Test::LibraryName(value.to_vec()),
            b"LIB-VER" => Test::LibraryVersion(value.to_vec()),
            b"MAXAGE" => Test::AgeMin(seconds("maxage")?),
            b"IDLE" => Test::IdleMin(seconds("idle")?),
            b"USER" if users.get(value).is_some() => Test::User(value.to_vec()),
            b"USER" => return Err(error(format!("No such user '{text}'"))),
            b"FLAGS" if value.iter().all(|flag| FLAGS.contains(flag)) => {
                Test::Flags(FLAGS.iter().copied().filter(|flag| value.contains(flag)).collect())
            }
            b"FLAGS" => return Err(unknown("flags")),
            b"CAPA" if value == b"r" => Test::Redirect,
            b"CAPA" => return Err(unknown("capa")),
            b"DB" => match usize::try_from(integer(&full_name)?) {
                Ok(database) if database < keyspace::DATABASE_COUNT => Test::Database(database),
                _ => return Err(error(format!("{full_name} number should be between 0 and 15"))),
            },
            b"TYPE" => Test::Class(match &value.to_ascii_lowercase()[..] {
                b"normal" => Class::Normal,
                b"pubsub" => Class::Pubsub,
                b"master" | b"primary" | b"replica" | b"slave" => Class::Server,
                _ => return Err(error(format!("Unknown client type '{text}'"))),
            }),
            _ => return Err(CommandError::SYNTAX),
        })
    }

    fn matches(&self, session: &Session, now: Now) -> bool {
        let seconds_since = |us: u64| now.mono_us.saturating_sub(us) / 1_000_000;
        let origin = session.origin();
        match self {
            Test::Ids(ids) => ids.binary_search(&session.id()).is_ok(),
            Test::Address(address) => address == origin.address.as_bytes(),
            Test::LocalAddress(address) => address == origin.local_address.as_bytes(),
            Test::Ip(ip) => {
                origin.address.rsplit_once(':').is_some_and(|(host, _)| ip == host.trim_matches(['[', ']']).as_bytes())
            }
            Test::Class(class) => *class == if session.is_subscriber() { Class::Pubsub } else { Class::Normal },
            Test::User(name) => name == session.user().name().as_bytes(),
            // An empty value, as from an unset shell variable, must not select all clients that have set none.
            Test::Name(text) | Test::LibraryName(text) | Test::LibraryVersion(text) if text.is_empty() => false,
            Test::Name(name) => name == session.name().as_bytes(),
            Test::LibraryName(name) => name == session.library()[0].as_bytes(),
            Test::LibraryVersion(version) => version == session.library()[1].as_bytes(),
            Test::Database(database) => *database == session.database(),
            Test::Flags(flags) => flags.iter().all(|flag| session.flags().as_bytes().contains(flag)),
            Test::Redirect => session.accepts_redirects,
            Test::AgeMin(seconds) => seconds_since(session.connected_us()) >= *seconds,
            Test::IdleMin(seconds) => seconds_since(session.active_us()) >= *seconds,
        }
    }
}

fn parse_ids(args: &[Arg<'_>]) -> Option<Vec<u64>> {
    let id = |arg: &Arg<'_>| number::parse(arg.bytes()).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
    args.iter().map(id).collect()
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn filters_combine_and_can_be_negated() {
        let mut rig = Rig::on_cores(2);
        for command in ["CLIENT SETNAME one", "SELECT 3", "CLIENT NO-TOUCH on", "CLIENT CAPA redirect"] {
            rig.check(&[(command, "+OK")]);
        }
        rig.advance_ms(5000);
        rig.switch_client();
        for command in ["CLIENT SETNAME two", "CLIENT SETINFO lib-name py", "CLIENT SETINFO lib-ver 7"] {
            rig.check(&[(command, "+OK")]);
        }
        for (filters, expected) in [
            ("NAME one", "one"),
            ("NOT-NAME one", "two"),
            ("NAME one NAME two", "two"),
            ("DB 3 FLAGS T CAPA r IDLE 5 MAXAGE 5 USER default", "one"),
            ("FLAGS N LIB-NAME py LIB-VER 7 NOT-DB 3 NOT-CAPA r", "two"),
            ("NOT-ID 1 2 3 4 NOT-ID 99", ""),
            ("FLAGS Tb", ""),
            ("IDLE 6", ""),
            ("SKIPME yes", "one"),
            ("NOT-ID 98 99 NOT-TYPE pubsub NOT-IP 10.9.9.9", "one two"),
        ] {
            let list = rig.run(&format!("CLIENT LIST {filters}"));
            let names: Vec<_> = ["one", "two"].into_iter().filter(|it| list.contains(&format!("name={it}"))).collect();
            assert_eq!(names.join(" "), expected, "{filters}");
        }
        rig.check(&[("CLIENT KILL NAME two", ":0"), ("CLIENT KILL NOT-LIB-NAME py", ":1")]);
    }

    #[test]
    fn invalid_filters_are_rejected_as_in_valkey() {
        check(&[
            ("CLIENT LIST IDLE 0", "-ERR idle should be greater than 0"),
            ("CLIENT LIST FLAGS Q", "-ERR Unknown flags found in the provided filter: Q"),
            ("CLIENT LIST NOT-CAPA x", "-ERR Unknown capa found in the NOT-CAPA filter: x"),
            ("CLIENT LIST NOT-DB 99", "-ERR NOT-DB number should be between 0 and 15"),
            ("CLIENT LIST DB x", "-ERR DB is not an integer or out of range"),
            ("CLIENT LIST ID 5 x", "-ERR syntax error"),
            ("CLIENT LIST NOT-IDLE 1", "-ERR syntax error"),
        ]);
    }
}
