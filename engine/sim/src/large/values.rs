//! The large values, as the requests that create them.

/// How large the values are.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The elements of a collection, and the keys of the database.
    pub elements: usize,
    /// The length of a string.
    pub string_bytes: usize,
}

/// What the keys of a request hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueType {
    /// A string.
    String,
    /// A hash.
    Hash,
    /// A hash whose fields have TTLs.
    ExpiringHash,
    /// A set.
    Set,
    /// A sorted set, whose scores are also positions.
    SortedSet,
    /// A list of two values in turn.
    List,
    /// A stream with a group that has half of the entries pending, and has not read the others.
    Stream,
    /// The sample of the module with this name.
    Module(&'static str),
    /// Many small keys, for the commands that name none.
    Keys,
}

/// The elements that one request adds.
const BATCH: usize = 500;

impl ValueType {
    /// All types.
    pub fn all() -> impl Iterator<Item = ValueType> {
        use ValueType::{ExpiringHash, Hash, Keys, List, Module, Set, SortedSet, Stream, String};
        let modules = interface::modules().iter().map(|module| Module(module.name));
        [String, Hash, ExpiringHash, Set, SortedSet, List, Stream, Keys].into_iter().chain(modules)
    }

    /// The encoded requests that create a value whose elements are the numbers from `first` on.
    pub(super) fn requests(self, key: &str, first: usize, size: Size) -> Vec<u8> {
        let mut encoded = Vec::new();
        if let Some(module) = interface::modules().iter().find(|module| self == ValueType::Module(module.name)) {
            let requests = (module.sample.create)(key, size.elements, size.string_bytes / 2);
            requests.into_iter().for_each(|request| client::encode(request, &mut encoded));
            return encoded;
        }
        let mut send = |text: String| client::encode(text.split_whitespace().collect::<Vec<_>>(), &mut encoded);
        for from in (first..first + size.elements).step_by(BATCH).filter(|_| self != ValueType::String) {
            let numbers = from..(from + BATCH).min(first + size.elements);
            let each = |words: &dyn Fn(usize) -> String| numbers.clone().map(words).collect::<Vec<_>>().join(" ");
            let pairs = || each(&|number| format!("{number} {number}"));
            match self {
                ValueType::Hash => send(format!("HSET {key} {}", pairs())),
                ValueType::ExpiringHash => send(format!("HSETEX {key} EX 100000 FIELDS {} {}", numbers.len(), pairs())),
                ValueType::Set => send(format!("SADD {key} {}", each(&|number| number.to_string()))),
                ValueType::SortedSet => send(format!("ZADD {key} {}", pairs())),
                ValueType::List => send(format!("RPUSH {key} {}", each(&|number| (number % 2).to_string()))),
                ValueType::Stream => numbers.for_each(|number| send(format!("XADD {key} {number}-1 field {number}"))),
                ValueType::Keys => send(format!("MSET {}", each(&|number| format!("key:{number} {number}")))),
                ValueType::String | ValueType::Module(_) => {}
            }
        }
        if self == ValueType::Stream {
            send(format!("XGROUP CREATE {key} group 0"));
            send(format!("XREADGROUP GROUP group consumer COUNT {} STREAMS {key} >", size.elements / 2));
        }
        if self == ValueType::String {
            client::encode([b"SET", key.as_bytes(), &vec![0; size.string_bytes]], &mut encoded);
        }
        encoded
    }
}
