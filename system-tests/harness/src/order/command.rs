//! The commands of the order check, and their effect on a model of a few keys. Each write stores a unique number.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;

/// The number of string keys that all connections share.
pub const KEY_COUNT: usize = 8;
/// The numbers of the keys that clients block on. Each is a sorted set with one member, whose score is its value.
pub(super) const QUEUES: Range<usize> = KEY_COUNT..KEY_COUNT + 2;
pub(super) const MEMBER: &str = "member";
/// The timeout of a blocking command, in seconds.
const TIMEOUT: &str = "0.003";

const SCRIPT: &str = "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[2], ARGV[1]) return old";

/// A key's value, or a count in a reply.
pub(super) type Value = Option<u32>;
/// The values of all keys.
pub(super) type Store = [Value; QUEUES.end];

/// One request, with the numbers of its keys.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Get(usize),
    Set(usize, u32),
    Getset(usize, u32),
    /// A script that reads the first key and sets the second.
    Script([usize; 2], u32),
    Mget(Vec<usize>),
    Exists(Vec<usize>),
    Del(Vec<usize>),
    Mset(Vec<(usize, u32)>),
    Msetnx(Vec<(usize, u32)>),
    Push(usize, u32),
    /// Takes the value of the first queue that has one, and may block.
    Pop(Vec<usize>),
}

/// What must be atomic: one request, or a transaction of several.
#[derive(Clone, Debug)]
pub(super) struct Command(pub Vec<Step>);

/// The name of the key with this number.
pub fn key_name(key: usize) -> String {
    format!("order:{key}")
}

impl Step {
    fn random(rng: &mut StdRng, new_value: &mut impl FnMut() -> u32) -> Step {
        let keys: Vec<usize> = (0..rng.random_range(2..=4)).map(|_| rng.random_range(0..KEY_COUNT)).collect();
        let queues: Vec<usize> = (0..rng.random_range(1..=2)).map(|_| rng.random_range(QUEUES)).collect();
        match rng.random_range(0..35) {
            0..9 => Step::Get(keys[0]),
            9..17 => Step::Set(keys[0], new_value()),
            17 => Step::Getset(keys[0], new_value()),
            18 => Step::Script([keys[0], keys[0]], new_value()),
            19 => Step::Script([keys[0], keys[1]], new_value()),
            20..26 => Step::Mget(keys),
            26 => Step::Exists(keys),
            27..29 => Step::Del(keys),
            29..31 => Step::Mset(keys.iter().map(|key| (*key, new_value())).collect()),
            31 => Step::Msetnx(keys.iter().map(|key| (*key, new_value())).collect()),
            32 => Step::Push(queues[0], new_value()),
            _ => Step::Pop(queues),
        }
    }

    fn words(&self) -> Vec<String> {
        let pair = |(key, value): &(usize, u32)| [key_name(*key), value.to_string()];
        let names = |keys: &[usize]| keys.iter().copied().map(key_name).collect();
        let (name, args): (_, Vec<String>) = match self {
            Step::Get(key) => ("GET", names(&[*key])),
            Step::Set(key, value) => ("SET", pair(&(*key, *value)).into()),
            Step::Getset(key, value) => ("GETSET", pair(&(*key, *value)).into()),
            Step::Script(keys, value) => {
                ("EVAL", [vec![SCRIPT.into(), "2".into()], names(keys), vec![value.to_string()]].concat())
            }
            Step::Mget(keys) => ("MGET", names(keys)),
            Step::Exists(keys) => ("EXISTS", names(keys)),
            Step::Del(keys) => ("DEL", names(keys)),
            Step::Mset(pairs) => ("MSET", pairs.iter().flat_map(pair).collect()),
            Step::Msetnx(pairs) => ("MSETNX", pairs.iter().flat_map(pair).collect()),
            Step::Push(queue, value) => ("ZADD", vec![key_name(*queue), value.to_string(), MEMBER.into()]),
            Step::Pop(queues) => ("BZPOPMIN", [names(queues), vec![TIMEOUT.into()]].concat()),
        };
        std::iter::once(name.to_owned()).chain(args).collect()
    }

    fn apply(&self, store: &mut Store, seen: &mut Vec<Value>) {
        let set_all = |store: &mut Store, pairs: &[(usize, u32)]| pairs.iter().for_each(|it| store[it.0] = Some(it.1));
        match self {
            Step::Get(key) => seen.push(store[*key]),
            Step::Set(key, value) => store[*key] = Some(*value),
            Step::Getset(key, value) => seen.push(store[*key].replace(*value)),
            Step::Script([read, written], value) => {
                seen.push(store[*read]);
                store[*written] = Some(*value);
            }
            Step::Mget(keys) => seen.extend(keys.iter().map(|key| store[*key])),
            Step::Exists(keys) => seen.push(Some(keys.iter().filter_map(|key| store[*key]).count() as u32)),
            Step::Del(keys) => seen.push(Some(keys.iter().filter_map(|key| store[*key].take()).count() as u32)),
            Step::Mset(pairs) => set_all(store, pairs),
            Step::Msetnx(pairs) => {
                let is_free = pairs.iter().all(|(key, _)| store[*key].is_none());
                set_all(store, if is_free { pairs } else { &[] });
                seen.push(Some(is_free.into()));
            }
            Step::Push(queue, value) => seen.push(Some(store[*queue].replace(*value).is_none().into())),
            Step::Pop(queues) => seen.push(queues.iter().find_map(|queue| store[*queue].take())),
        }
    }
}

impl Command {
    /// Draws a command. `new_value` returns numbers of at least 100 that no other write has.
    pub fn random(rng: &mut StdRng, mut new_value: impl FnMut() -> u32) -> Command {
        let count = if rng.random_ratio(1, 16) { 2 } else { 1 };
        Command((0..count).map(|_| Step::random(rng, &mut new_value)).collect())
    }

    /// Its requests, each of which gets one reply.
    pub fn requests(&self) -> Vec<Vec<String>> {
        let steps = self.0.iter().map(Step::words).collect();
        if self.0.len() == 1 { steps } else { [vec![vec!["MULTI".into()]], steps, vec![vec!["EXEC".into()]]].concat() }
    }

    /// Runs it on the model. Returns true if its replies can have the values `seen`.
    pub fn apply(&self, store: &mut Store, seen: &[Value]) -> bool {
        // A client that has blocked is served by whichever core claims it first, not by the order of its keys.
        if let ([Step::Pop(queues)], [value @ Some(_)]) = (&self.0[..], seen) {
            return queues.iter().any(|queue| store[*queue].take_if(|it| Some(*it) == *value).is_some());
        }
        let mut expected = Vec::new();
        self.0.iter().for_each(|step| step.apply(store, &mut expected));
        expected == seen
    }

    /// True if it changes no key.
    pub fn is_read(&self) -> bool {
        self.0.iter().all(|step| matches!(step, Step::Get(_) | Step::Mget(_) | Step::Exists(_)))
    }
}

/// Appends the numbers and nulls of a RESP2 reply.
pub(super) fn parse_values(reply: &[u8], values: &mut Vec<Value>) -> Result<(), String> {
    for line in String::from_utf8_lossy(reply).lines() {
        match line.as_bytes().first() {
            _ if line == "$-1" || line == "*-1" => values.push(None),
            _ if line == MEMBER || QUEUES.map(key_name).any(|name| name == line) => {}
            Some(b'+' | b'*' | b'$') => {}
            _ => values.push(Some(line.trim_start_matches(':').parse().map_err(|_| format!("a reply has {line}"))?)),
        }
    }
    Ok(())
}
