//! The protocols that the load generator speaks.

use super::memcache::write_between;
use super::reply::{ItemSpan, Scan};
use super::{memcache, meta, resp};

/// A wire protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// RESP2, the Redis protocol
    #[value(aliases = ["redis", "resp2"])]
    Resp,
    /// RESP3
    Resp3,
    /// memcached's text protocol
    #[value(alias = "memcache_text")]
    MemcacheText,
    /// memcached's meta commands
    #[value(alias = "memcache_meta")]
    MemcacheMeta,
}

impl Protocol {
    /// Appends a read of `key`.
    pub fn write_get(self, key: &[u8], out: &mut Vec<u8>) {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::write_get(key, out),
            Protocol::MemcacheText => write_between(b"get ", key, b"\r\n", out),
            Protocol::MemcacheMeta => write_between(b"mg ", key, b" v\r\n", out),
        }
    }

    /// Appends a delete of `key`.
    pub fn write_delete(self, key: &[u8], out: &mut Vec<u8>) {
        match self {
            Protocol::Resp | Protocol::Resp3 => client::encode([b"DEL".as_slice(), key], out),
            Protocol::MemcacheText => write_between(b"delete ", key, b"\r\n", out),
            Protocol::MemcacheMeta => write_between(b"md ", key, b"\r\n", out),
        }
    }

    /// Begins a read of `count` keys: [`Protocol::write_key`] appends each, [`Protocol::end_get_many`] ends it.
    pub fn begin_get_many(self, count: usize, out: &mut Vec<u8>) {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::begin_get_many(count, out),
            Protocol::MemcacheText => out.extend_from_slice(b"get"),
            // It is one quiet `mg` per key, followed by `mn`, whose `MN` ends the reply.
            Protocol::MemcacheMeta => {}
        }
    }

    /// Appends one key of a multi-key read.
    pub fn write_key(self, key: &[u8], out: &mut Vec<u8>) {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::write_key(key, out),
            Protocol::MemcacheText => write_between(b" ", key, b"", out),
            Protocol::MemcacheMeta => write_between(b"mg ", key, b" v k q\r\n", out),
        }
    }

    /// Ends a multi-key read.
    pub fn end_get_many(self, out: &mut Vec<u8>) {
        match self {
            // The array header already gives the number of keys.
            Protocol::Resp | Protocol::Resp3 => {}
            Protocol::MemcacheText => out.extend_from_slice(b"\r\n"),
            Protocol::MemcacheMeta => out.extend_from_slice(b"mn\r\n"),
        }
    }

    /// Whether a multi-key reply echoes the keys that were found. Otherwise it has one item per requested key.
    pub fn names_keys(self) -> bool {
        match self {
            Protocol::Resp | Protocol::Resp3 => false,
            Protocol::MemcacheText | Protocol::MemcacheMeta => true,
        }
    }

    /// Appends a write of `key`; `write_value` appends exactly `value_bytes`.
    pub fn write_set(
        self,
        key: &[u8],
        value_bytes: usize,
        expire_s: Option<u64>,
        out: &mut Vec<u8>,
        write_value: impl FnOnce(&mut Vec<u8>),
    ) {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::write_set(key, value_bytes, expire_s, out, write_value),
            Protocol::MemcacheText => memcache::write_set(key, value_bytes, expire_s, out, write_value),
            Protocol::MemcacheMeta => meta::write_set(key, value_bytes, expire_s, out, write_value),
        }
    }

    /// Scans the reply to a multi-key read. `spans` is scratch space for its items.
    pub fn scan_items<'a>(self, input: &'a [u8], spans: &'a mut Vec<ItemSpan>) -> Scan<'a> {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::scan_items(input, spans),
            Protocol::MemcacheText => memcache::scan_items(input, spans),
            Protocol::MemcacheMeta => meta::scan_items(input, spans),
        }
    }

    /// Scans a reply of any type, and distinguishes only errors, values and misses.
    pub fn scan_any(self, input: &[u8]) -> Scan<'_> {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::scan_any(input),
            Protocol::MemcacheText => memcache::scan(input),
            Protocol::MemcacheMeta => meta::scan(input),
        }
    }

    /// Reads the first reply of `input`.
    pub fn scan(self, input: &[u8]) -> Scan<'_> {
        match self {
            Protocol::Resp | Protocol::Resp3 => resp::scan(input),
            Protocol::MemcacheText => memcache::scan(input),
            Protocol::MemcacheMeta => meta::scan(input),
        }
    }
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Protocol::Resp => "RESP",
            Protocol::Resp3 => "RESP3",
            Protocol::MemcacheText => "memcache text",
            Protocol::MemcacheMeta => "memcache meta",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_written_as_arrays_or_lines() {
        let resp = concat!(
            "*2\r\n$3\r\nGET\r\n$2\r\nk1\r\n",
            "*3\r\n$4\r\nMGET\r\n$2\r\nk1\r\n$5\r\nkey:2\r\n",
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\nab\r\n",
            "*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n$2\r\nEX\r\n$2\r\n10\r\n",
            "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n",
        );
        let text = "get k1\r\nget k1 key:2\r\nset k 0 0 2\r\nab\r\nset k 0 10 0\r\n\r\ndelete k\r\n";
        let meta = "mg k1 v\r\nmg k1 v k q\r\nmg key:2 v k q\r\nmn\r\nms k 2\r\nab\r\nms k 0 T10\r\n\r\nmd k\r\n";
        for (protocol, expected) in
            [(Protocol::Resp, resp), (Protocol::MemcacheText, text), (Protocol::MemcacheMeta, meta)]
        {
            let mut out = Vec::new();
            protocol.write_get(b"k1", &mut out);
            protocol.begin_get_many(2, &mut out);
            protocol.write_key(b"k1", &mut out);
            protocol.write_key(b"key:2", &mut out);
            protocol.end_get_many(&mut out);
            protocol.write_set(b"k", 2, None, &mut out, |out| out.extend_from_slice(b"ab"));
            protocol.write_set(b"k", 0, Some(10), &mut out, |_| {});
            protocol.write_delete(b"k", &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }
}
