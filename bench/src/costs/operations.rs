//! The operations that `costs` measures, grouped by the data that they need. `template` has the placeholders.
//!
//! The two servers repeat an operation different numbers of times, so an operation must leave the size of its value
//! unchanged. Operations that change what later ones would find come last in their group.

/// Operations that run on one data set, in order.
pub struct Group {
    /// Its name for `--filter`.
    pub name: &'static str,
    fills: &'static [Fill],
    /// The rows of the table.
    pub operations: &'static [Operation],
}

impl Group {
    /// True if the operations run on stored data, so that their cost can depend on the size.
    pub fn is_sized(&self) -> bool {
        !self.fills.is_empty()
    }

    /// The fills of the keys that `operations` name.
    pub fn fills_for(&self, operations: &[&Operation]) -> impl Iterator<Item = &'static Fill> {
        let words = operations.iter().flat_map(|one| [one.before_sample, one.before_each, one.commands]);
        let words: Vec<&str> = words.flat_map(|template| template.split([' ', ';'])).collect();
        self.fills.iter().filter(move |fill| fill.key.is_none_or(|key| words.contains(&key)))
    }
}

/// Commands that store part of a group's data.
pub struct Fill {
    /// The key that it fills; `None` if every operation of the group needs it.
    key: Option<&'static str>,
    /// The start of each command.
    pub command: &'static str,
    /// The words that are appended for each element.
    pub element: &'static str,
    /// How many commands and elements there are.
    pub repeat: Repeat,
}

/// How a fill is repeated.
#[derive(Clone, Copy)]
pub enum Repeat {
    /// One command.
    Once,
    /// One command per element.
    Each,
    /// All elements, many per command.
    Batched,
    /// A hundred elements, evenly spaced.
    Few,
}

/// One row of the table.
pub struct Operation {
    /// The row's name.
    pub name: &'static str,
    /// The commands of one repetition.
    pub commands: &'static str,
    /// Commands that run once before each sample, unmeasured.
    pub before_sample: &'static str,
    /// Commands that run for each repetition before the sample starts, unmeasured.
    pub before_each: &'static str,
    /// The value of `$script`.
    pub script: &'static str,
}

/// All groups, in the order of the table.
pub const GROUPS: &[Group] = &[LIST, SET, HASH, ZSET, STREAM, STRING, HYPERLOGLOG, GEO, KEYSPACE, LUA];

const fn fill(key: &'static str, command: &'static str, element: &'static str, repeat: Repeat) -> Fill {
    Fill { key: Some(key), command, element, repeat }
}

const fn op(name: &'static str, commands: &'static str) -> Operation {
    Operation { name, commands, before_sample: "", before_each: "", script: "" }
}

const fn op_after(name: &'static str, before_sample: &'static str, commands: &'static str) -> Operation {
    Operation { before_sample, ..op(name, commands) }
}

const fn script(name: &'static str, script: &'static str) -> Operation {
    Operation { script, ..op(name, "EVAL $script 1 key:$i") }
}

const LIST: Group = Group {
    name: "list",
    fills: &[fill("list", "RPUSH list", "element:$i", Repeat::Batched)],
    operations: &[
        op("LINDEX mid", "LINDEX list $middle"),
        op("LINDEX -1", "LINDEX list -1"),
        op("LRANGE 100 mid", "LRANGE list $middle $middle_plus_99"),
        op("LREM 1 at head", "LPUSH list head; LREM list 1 head"),
        op("LREM -1 at tail", "RPUSH list tail; LREM list -1 tail"),
        op("LREM 0 absent", "LREM list 0 absent"),
        op("LPOS at head", "LPOS list element:0"),
        op("LINSERT at head", "LINSERT list BEFORE element:0 new; LPOP list"),
        op("SORT ALPHA LIMIT", "SORT list ALPHA LIMIT 0 10"),
        op("SORT BY nosort LIMIT", "SORT list BY nosort LIMIT 0 10"),
        op("OBJECT ENCODING list", "OBJECT ENCODING list"),
        op("MEMORY USAGE list", "MEMORY USAGE list"),
        op("RENAME list", "RENAME list renamed; RENAME renamed list"),
        op("COPY+DEL list", "COPY list copy; DEL copy"),
        op("LSET", "LSET list $middle element:$i"),
        op("RPUSH+LPOP", "RPUSH list element:$i; LPOP list"),
        op("LPUSH+LTRIM", "LPUSH list element:$i; LTRIM list 0 $last"),
        op("LMOVE same", "LMOVE list list LEFT RIGHT"),
        op("EXPIRE list", "EXPIRE list 100000"),
    ],
};

const SET: Group = Group {
    name: "set",
    fills: &[
        fill("set", "SADD set", "member:$i", Repeat::Batched),
        fill("other", "SADD other", "member:$shifted", Repeat::Batched),
        fill("small", "SADD small", "member:$shifted", Repeat::Few),
    ],
    operations: &[
        op("SISMEMBER", "SISMEMBER set member:$i"),
        op("SRANDMEMBER", "SRANDMEMBER set"),
        op("SRANDMEMBER 10", "SRANDMEMBER set 10"),
        op("SSCAN 100", "SSCAN set 0 COUNT 100"),
        op("SINTER small,big", "SINTER small set"),
        op("SINTERCARD LIMIT 10", "SINTERCARD 2 set other LIMIT 10"),
        op("SDIFF small,big", "SDIFF small set"),
        op("SINTERSTORE", "SINTERSTORE intersection set other"),
        op("SUNIONSTORE", "SUNIONSTORE union set other"),
        op("SMOVE", "SMOVE set small member:$i; SMOVE small set member:$i"),
        op("SPOP+SADD", "SPOP set; SADD set new:$serial"),
    ],
};

const HASH: Group = Group {
    name: "hash",
    fills: &[fill("hash", "HSET hash", "field:$i $i", Repeat::Batched)],
    operations: &[
        op("HGET", "HGET hash field:$i"),
        op("HRANDFIELD 10", "HRANDFIELD hash 10"),
        op("HSCAN 100", "HSCAN hash 0 COUNT 100"),
        op("HLEN", "HLEN hash"),
        op("DUMP hash", "DUMP hash"),
        op("HSET", "HSET hash field:$i $serial"),
        op("HINCRBY", "HINCRBY hash field:$i 1"),
        op("EXPIRE hash", "EXPIRE hash 100000"),
        op("HEXPIRE", "HEXPIRE hash 100000 FIELDS 1 field:$i"),
    ],
};

const ZSET: Group = Group {
    name: "zset",
    fills: &[
        fill("zset", "ZADD zset", "$i member:$i", Repeat::Batched),
        fill("other", "ZADD other", "$i member:$shifted", Repeat::Batched),
        fill("small", "ZADD small", "$i member:$shifted", Repeat::Few),
        fill("lex", "ZADD lex", "0 member:$i", Repeat::Batched),
    ],
    operations: &[
        op("ZRANK", "ZRANK zset member:$i"),
        op("ZREVRANGE 0 9", "ZREVRANGE zset 0 9"),
        op("ZCOUNT", "ZCOUNT zset $middle $most"),
        op("ZRANGEBYSCORE LIMIT 0 1", "ZRANGEBYSCORE zset $middle +inf LIMIT 0 1"),
        op("ZRANGEBYLEX LIMIT 10", "ZRANGEBYLEX lex $from_middle + LIMIT 0 10"),
        op("ZRANDMEMBER 10", "ZRANDMEMBER zset 10"),
        op("ZINTERSTORE small,big", "ZINTERSTORE intersection 2 small zset"),
        // All members are in both sets, so the cost does not depend on the order in which a server visits them.
        op_after("ZINTERCARD LIMIT 10", "COPY zset twin", "ZINTERCARD 2 zset twin LIMIT 10"),
        op("ZDIFF small,big", "ZDIFF 2 small zset"),
        op("SORT zset nosort LIMIT", "SORT zset BY nosort LIMIT 0 10"),
        op("ZUNIONSTORE", "ZUNIONSTORE union 2 zset other"),
        op("ZRANGESTORE+ZREMRANGEBYSCORE all", "ZRANGESTORE copy zset 0 -1; ZREMRANGEBYSCORE copy -inf +inf"),
        Operation {
            before_each: "COPY zset copy:$serial",
            ..op("ZREMRANGEBYSCORE 90%+DEL", "ZREMRANGEBYSCORE copy:$serial -inf $most; DEL copy:$serial")
        },
        op("ZINCRBY", "ZINCRBY zset 100 member:$i"),
        op("ZPOPMIN+ZADD", "ZPOPMIN zset; ZADD zset $size$serial new:$serial"),
        op("ZREMRANGEBYRANK 1+ZADD", "ZREMRANGEBYRANK zset 0 0; ZADD zset $size$serial new:$serial"),
    ],
};

/// Every entry of the stream is pending in one consumer group.
const STREAM: Group = Group {
    name: "stream",
    fills: &[
        fill("stream", "XADD stream", "$i-1 field value:$i", Repeat::Each),
        fill("stream", "XGROUP CREATE stream group 0", "", Repeat::Once),
        fill("stream", "XREADGROUP GROUP group reader COUNT 100 STREAMS stream >", "", Repeat::Batched),
    ],
    operations: &[
        op("XRANGE COUNT 10", "XRANGE stream $middle + COUNT 10"),
        op("XREVRANGE COUNT 1", "XREVRANGE stream + - COUNT 1"),
        op("XPENDING", "XPENDING stream group"),
        op("XPENDING 10", "XPENDING stream group - + 10"),
        op("XPENDING IDLE none", "XPENDING stream group IDLE 100000000 - + 10"),
        op("XAUTOCLAIM 10", "XAUTOCLAIM stream group reader 0 $middle COUNT 10"),
        op("XAUTOCLAIM none idle", "XAUTOCLAIM stream group reader 100000000 0 COUNT 10"),
        op("XINFO STREAM", "XINFO STREAM stream"),
        op("XINFO GROUPS", "XINFO GROUPS stream"),
        op("XINFO STREAM FULL", "XINFO STREAM stream FULL"),
        op("MEMORY USAGE stream", "MEMORY USAGE stream"),
        Operation {
            before_each: "XCLAIM stream group reader 0 $i-1 FORCE JUSTID",
            ..op("XACK", "XACK stream group $i-1")
        },
        Operation {
            before_each: "XADD stream $size-$serial field value:$i",
            ..op("XDEL", "XDEL stream $size-$serial")
        },
        op(
            "XADD MAXLEN~ +XREADGROUP",
            "XADD stream MAXLEN ~ $size * field value:$i; XREADGROUP GROUP group reader COUNT 1 STREAMS stream >",
        ),
        op("XADD MAXLEN=", "XADD stream MAXLEN = $size * field value:$i"),
    ],
};

const RESET_LOG: &str = "DEL log; SETRANGE log $last x";

const STRING: Group = Group {
    name: "string",
    fills: &[
        fill("string", "SETRANGE string $last x", "", Repeat::Once),
        fill("other", "SETRANGE other $last y", "", Repeat::Once),
    ],
    operations: &[
        op_after("APPEND", RESET_LOG, "APPEND log x"),
        op_after("APPEND+GETRANGE", RESET_LOG, "APPEND log x; GETRANGE log -10 -1"),
        op("BITPOS last", "BITPOS string 1"),
        op("BITCOUNT", "BITCOUNT string"),
        op("BITOP", "BITOP AND result string other"),
        op("SETRANGE", "SETRANGE string $i x"),
        op("SETBIT", "SETBIT string $i 1"),
        op("BITFIELD", "BITFIELD string INCRBY u8 #$i 1"),
        op("EXPIRE string", "EXPIRE string 100000"),
        op("SETBIT+EXPIRE", "SETBIT string $i 1; EXPIRE string 100000"),
    ],
};

const HYPERLOGLOG: Group = Group {
    name: "hyperloglog",
    fills: &[
        fill("visitors", "PFADD visitors", "member:$i", Repeat::Batched),
        fill("other", "PFADD other", "member:$shifted", Repeat::Batched),
    ],
    operations: &[
        op_after("PFADD", "COPY visitors copy REPLACE", "PFADD copy new:$serial"),
        op_after("PFADD+PFCOUNT", "COPY visitors copy REPLACE", "PFADD copy new:$serial; PFCOUNT copy"),
        op("PFCOUNT 2 keys", "PFCOUNT visitors other"),
        op("PFMERGE", "PFMERGE union visitors other"),
    ],
};

const GEO: Group = Group {
    name: "geo",
    fills: &[fill("places", "GEOADD places", "$longitude $latitude place:$i", Repeat::Batched)],
    operations: &[
        op("GEOSEARCH 1 km", "GEOSEARCH places FROMLONLAT 13.5 48.5 BYRADIUS 1 km"),
        op("GEOSEARCH 20 km COUNT 10", "GEOSEARCH places FROMLONLAT 13.5 48.5 BYRADIUS 20 km ASC COUNT 10"),
        op("GEOSEARCH 50 km COUNT 10 ANY", "GEOSEARCH places FROMLONLAT 13.5 48.5 BYRADIUS 50 km COUNT 10 ANY"),
        op("GEOSEARCH BOX 5 km", "GEOSEARCH places FROMLONLAT 13.5 48.5 BYBOX 5 5 km"),
    ],
};

const KEYSPACE: Group = Group {
    name: "keyspace",
    fills: &[Fill { key: None, command: "MSET", element: "key:$i $i", repeat: Repeat::Batched }],
    operations: &[
        op("SCAN 100", "SCAN 0 COUNT 100"),
        op("KEYS none", "KEYS absent:*"),
        op("RANDOMKEY", "RANDOMKEY"),
        op("DBSIZE", "DBSIZE"),
        op("INFO", "INFO"),
        op("MGET 10", "MGET key:$i key:$middle key:$last key:$most key:0 key:1 key:2 key:3 key:4 key:5"),
        op("MULTI 2 keys", "MULTI; INCR key:$i; INCR key:0; EXEC"),
        script("EVAL 1 key", "return redis.call('GET', KEYS[1])"),
    ],
};

/// A script that runs `$statement` a hundred times after `$setup`, with `job` as a typical document.
macro_rules! hundred_times {
    ($setup:literal, $statement:literal) => {
        concat!(
            "local job = {id = 123456, name = 'send-email', attempts = 3, delay = 1.5, done = false, ",
            "tags = {'mail', 'daily', 'eu'}, data = {to = 'user@example.com', subject = 'Your weekly report'}} ",
            $setup,
            " for i = 1, 100 do ",
            $statement,
            " end"
        )
    };
}

const LUA: Group = Group {
    name: "lua",
    fills: &[],
    operations: &[
        script("redis.call", hundred_times!("", "redis.call('INCR', KEYS[1])")),
        script("cjson.decode", hundred_times!("local text = cjson.encode(job)", "cjson.decode(text)")),
        script("cjson.encode", hundred_times!("", "cjson.encode(job)")),
        script("cmsgpack", hundred_times!("", "cmsgpack.unpack(cmsgpack.pack(job))")),
        script("struct", hundred_times!("", "struct.unpack('>I4Hd', struct.pack('>I4Hd', i, 7, 1.5))")),
        script("bit", hundred_times!("", "bit.bxor(bit.band(i, 255), bit.lshift(i, 3))")),
    ],
};
