//! The commands of the differential test, in the notation of [`harness::template`], each with its weight in its
//! family. The soak test draws from them too, with its own words: see `COMMON` in `soak/templates.rs`.
//!
//! Only [`REDIS_FAMILY`] has commands and options that Valkey lacks.

/// Commands on one data type.
pub struct Family {
    pub name: &'static str,
    /// Sent at the start of every seed.
    pub setup: &'static [&'static str],
    pub templates: &'static [(u64, &'static str)],
}

/// Sent before each seed. Blocks of a stream have no size limit, because the size depends on the encoding.
pub const SETTINGS: [&str; 2] = [
    "HELLO (2|3)",
    "CONFIG SET stream-node-max-bytes 0 \
     (stream-node-max-entries 100 hash-max-listpack-entries 512 set-max-intset-entries 512 set-max-listpack-entries \
      128 zset-max-listpack-entries 128 list-max-listpack-size -2 hll-sparse-max-bytes 3000\
     |stream-node-max-entries 4 hash-max-listpack-entries 4 set-max-intset-entries 6 set-max-listpack-entries 4 \
      zset-max-listpack-entries 4 list-max-listpack-size 4 hll-sparse-max-bytes 100)",
];

pub const FAMILIES: &[Family] = &[
    Family { name: "string", setup: &["MSET str:1 $v str:2 $text num:1 $small"], templates: STRING },
    Family { name: "bitmap", setup: &[], templates: BITMAP },
    Family { name: "hash", setup: &["HSET hash:1 {* $m $v}"], templates: HASH },
    Family { name: "list", setup: &["RPUSH list:1 {* $m}", "RPUSH other-type a"], templates: LIST },
    Family { name: "set", setup: &["SADD set:1 {* $m}", "SADD set:2 {* $small}"], templates: SET },
    Family { name: "zset", setup: &["ZADD zset:1 {* $score $m}", "ZADD lex:1 {* 0 $m}"], templates: ZSET },
    Family {
        name: "stream",
        setup: &["XADD stream:1 1-1 f v", "XGROUP CREATE stream:1 g1 0", "XGROUP CREATE stream:1 g2 $"],
        templates: STREAM,
    },
    Family { name: "geo", setup: &["GEOADD geo:1 {* $near_longitude $near_latitude $plain}"], templates: GEO },
    Family { name: "hyperloglog", setup: &[], templates: HYPERLOGLOG },
    Family {
        name: "key",
        setup: &[
            "MSET w:0 3 w:1 -1.5 w:2 3 w:3 inf w:4 a",
            "HSET h:1 f 2",
            "HSET h:2 f 1",
            "RPUSH sorted:list {* $small}",
        ],
        templates: KEY,
    },
];

/// Commands of Redis 8.8. It is drawn only on request, since it needs that peer. The IDs of `stream:retries` are far in
/// the future, so that both servers generate the same ones, and no message is forgotten for its age.
pub const REDIS_FAMILY: Family = Family {
    name: "redis",
    setup: &["XADD stream:retries 9000000000000-0 f v"],
    templates: &[
        (4, "SET $num ($int|$float) [EX $secs]"),
        (12, "INCREX $num [BYINT $int] [LBOUND $int] [UBOUND $int] [SATURATE] [EX $secs|PXAT $at_ms|PERSIST] [|ENX]"),
        (8, "INCREX $num BYFLOAT $float [LBOUND $float] [UBOUND $float] [SATURATE] [PX $ms|EXAT $at] [|ENX]"),
        (2, "INCREX $num {BYINT $int|BYFLOAT $float|LBOUND $int|SATURATE|ENX|PERSIST|EX $secs}"),
        (6, "(GET|GET|PEXPIRETIME|DEL) $num"),
        (8, "XADD stream:1 $next_id f v"),
        (6, "XREADGROUP GROUP $group $consumer COUNT 2 STREAMS stream:1 (>|>|0)"),
        (10, "XNACK stream:1 $group (SILENT|FAIL|FATAL) IDS # {= $id} [|RETRYCOUNT $count] [FORCE]"),
        (8, "XPENDING stream:1 $group [- + 100 [$consumer]]"),
        (3, "(XCLAIM stream:1 $group $consumer 0 {$id}|XAUTOCLAIM stream:1 $group $consumer 1000000000 - COUNT 2)"),
        (2, "(XACK stream:1 $group {$id}|XINFO CONSUMERS stream:1 $group)"),
        (14, "XADD stream:retries NOMKSTREAM (IDMP $consumer $count|IDMPAUTO $consumer) [MAXLEN 5] * f $count"),
        (1, "XCFGSET (stream:retries|missing) [IDMP-DURATION (5000|9000|0|86401)] [IDMP-MAXSIZE $count]"),
        (2, "XINFO STREAM stream:retries"),
    ],
};

const STRING: &[(u64, &str)] = &[
    (8, "SET $str $v [NX|XX|IFEQ $m] [GET] [EX $secs|PX $ms|EXAT $at|PXAT $at_ms|KEEPTTL]"),
    (3, "SET $str $m {NX|XX|GET|IFEQ $m|KEEPTTL|EX $secs|PXAT $at_ms}"),
    (4, "SET $num ($int|$float)"),
    (3, "SET $str $text"),
    (3, "(SETNX|GETSET|APPEND) ($str|$num) $v"),
    (2, "(SETEX $str $secs|PSETEX $str $ms) $v"),
    (8, "(GET|GET|STRLEN|TTL|PEXPIRETIME|OBJECT ENCODING) ($str|$num)"),
    (2, "(GETDEL $str|DELIFEQ $str $m)"),
    (3, "GETEX $str [EX $secs|PX $ms|EXAT $at|PXAT $at_ms|PERSIST] [|||PERSIST|EX $secs]"),
    (4, "(GETRANGE|SUBSTR) ($str|$num) $index $index"),
    (3, "SETRANGE ($str|$str|$num) $offset $v"),
    (3, "(INCR|DECR) $num"),
    (4, "(INCRBY|DECRBY) $num $int"),
    (4, "INCRBYFLOAT $num $float"),
    (2, "MGET {$str|$key}"),
    (2, "(MSET|MSETNX) {$str $v}"),
    // No time in the past: Valkey would store the expired keys, and DBSIZE would count them.
    (2, "MSETEX # {= $str $v} [NX|XX] [EX $secs|PX $ms|EXAT 4102444800|PXAT 4102444800000|KEEPTTL] [|||NX|KEEPTTL]"),
    (2, "MSET lcs:1 $text lcs:2 $text"),
    (3, "LCS (lcs:1|lcs:1|lcs:1|lcs:none|other-type) lcs:2 [LEN] [IDX] [MINMATCHLEN $count] [WITHMATCHLEN]"),
    (1, "DEL $str $num"),
];

const BITMAP: &[(u64, &str)] = &[
    (2, "SET $str ($text|$v)"),
    (2, "(GET|GET|DEL|OBJECT ENCODING) $str"),
    (4, "SETBIT $str $bit (0|1|1|1|0|1|2|-1)"),
    (2, "GETBIT $str ($bit|4294967295)"),
    (4, "BITCOUNT $str [$index [$index [BYTE|BIT]]|$index $index BIT]"),
    (6, "BITPOS $str (0|1|0|1|0|1|$int) [$index [$index [BYTE|BIT]]|$index $index BIT]"),
    (3, "BITOP (AND|OR|XOR|NOT) $str {$str}"),
    (8, "BITFIELD $str {GET $field_type $bit|(SET|INCRBY) $field_type $bit $field_value|OVERFLOW (WRAP|SAT|FAIL)}"),
    (4, "BITFIELD $str OVERFLOW (WRAP|SAT|FAIL) {(SET|INCRBY) $field_type (0|#1|3) $field_value}"),
    (2, "BITFIELD_RO $str {GET $field_type $bit|GET u8 0|OVERFLOW SAT|GET i64 1|SET u8 0 1}"),
];

const HASH: &[(u64, &str)] = &[
    (8, "(HSET|HSET|HMSET) $hash {$m $v}"),
    (1, "HSET $hash {* $m $m}"),
    (2, "HSETNX $hash $m $v"),
    (6, "(HGET|HEXISTS|HSTRLEN) $hash $m"),
    (5, "(HMGET|HDEL) $hash {$m}"),
    (4, "(HLEN|HGETALL|HKEYS|HVALS|OBJECT ENCODING) $hash"),
    (3, "HINCRBY $hash ($m|n) $int"),
    (3, "HINCRBYFLOAT $hash ($m|n) $float"),
    (3, "HRANDFIELD $hash [$draws [WITHVALUES]]"),
    (2, "HSCAN $hash (0|0|0|0|a|-1) [MATCH $glob] [COUNT 10000|COUNT $count] [NOVALUES]"),
    (1, "EVAL $scan_script 1 $hash HSCAN (1|7|100) $glob"),
    (6, "(HEXPIRE $hash $secs|HPEXPIRE $hash $ms) [NX|XX|GT|LT] FIELDS # {= $m}"),
    (4, "(HEXPIREAT $hash $at|HPEXPIREAT $hash $at_ms) [NX|XX|GT|LT] FIELDS # {= $m}"),
    (8, "(HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME|HPERSIST|HGETDEL) $hash FIELDS # {= $m}"),
    (3, "HGETEX $hash [EX $secs|PX $ms|EXAT $at|PXAT $at_ms|PERSIST] FIELDS # {= $m}"),
    (4, "HSETEX $hash [||NX|XX] [FNX|FXX] [EX $secs|PX $ms|EXAT $at|PXAT $at_ms|KEEPTTL] FIELDS # {= $m $v}"),
    (1, "DEL $hash"),
];

const LIST: &[(u64, &str)] = &[
    (10, "(LPUSH|RPUSH|LPUSH|RPUSH|LPUSHX|RPUSHX) $list {$m|$v}"),
    (1, "(LPUSH|RPUSH) $list {* $m}"),
    (4, "(LPOP|RPOP) $list [$count]"),
    (2, "(LLEN|OBJECT ENCODING) $list"),
    (3, "LINDEX $list $index"),
    (5, "LRANGE $list $index $index"),
    (3, "LSET $list $index $v"),
    (3, "LINSERT $list (BEFORE|AFTER) $m $v"),
    (4, "LREM $list $index $m"),
    (2, "LTRIM $list ($index $index|1 -2)"),
    (6, "LPOS $list $m [RANK $index] [COUNT $count] [MAXLEN $int]"),
    (4, "(LMOVE $list $list (LEFT|RIGHT) (LEFT|RIGHT)|RPOPLPUSH $list $list)"),
    (2, "LMPOP # {= $list} (LEFT|RIGHT) [COUNT $count] [||||COUNT 1]"),
    (2, "(BLPOP|BRPOP) {$list} $timeout"),
    (2, "(BLMOVE $list $list (LEFT|RIGHT) (LEFT|RIGHT)|BRPOPLPUSH $list $list) $timeout"),
    (1, "BLMPOP $timeout # {= $list} (LEFT|RIGHT) [COUNT $count]"),
];

const SET: &[(u64, &str)] = &[
    (8, "SADD $set ({$m}|{$small})"),
    (1, "SADD $set ({* $m}|{* $small})"),
    (5, "(SREM|SMISMEMBER) $set {$m}"),
    (2, "SISMEMBER $set $m"),
    (4, "(SCARD|SMEMBERS|OBJECT ENCODING) $set"),
    (3, "SMOVE $set $set $m"),
    (2, "SPOP $set [$count]"),
    (3, "SRANDMEMBER $set [$draws]"),
    (4, "(SINTER|SUNION|SDIFF) {$set}"),
    (3, "(SINTERSTORE|SUNIONSTORE|SDIFFSTORE) $set {$set}"),
    (3, "SINTERCARD # {= $set} [LIMIT $count]"),
    (2, "SSCAN $set (0|0|0|0|a) [MATCH $glob] [COUNT 10000|COUNT $count] [||||NOVALUES|TYPE set]"),
    (1, "EVAL $scan_script 1 $set SSCAN (1|7|100) $glob"),
];

const ZSET: &[(u64, &str)] = &[
    (10, "ZADD $zset [NX|XX] [GT|LT] [CH] {$float $m}"),
    (3, "ZADD $zset {NX|XX|GT|LT|CH|INCR|INCR} $float $m"),
    (2, "ZADD $zset {* $score $m}"),
    (3, "ZINCRBY $zset $float $m"),
    (5, "(ZSCORE $zset $m|ZMSCORE $zset {$m}|ZREM $zset {$m})"),
    (2, "(ZCARD|OBJECT ENCODING) $zset"),
    (3, "(ZRANK|ZREVRANK) $zset $m [WITHSCORE]"),
    (2, "ZCOUNT $zset $bound $bound"),
    (4, "(ZRANGE $zset $index $index [REV] [||||LIMIT $index $index]|ZREVRANGE $zset $index $index) [WITHSCORES]"),
    (4, "ZRANGE $zset $bound $bound BYSCORE [REV] [LIMIT $index $index] [WITHSCORES]"),
    (3, "(ZRANGEBYSCORE|ZREVRANGEBYSCORE) $zset $bound $bound [WITHSCORES] [LIMIT $index $index]"),
    (2, "ZRANGESTORE $zset $zset ($index $index|$bound $bound BYSCORE [LIMIT $index $index]) [REV]"),
    (2, "(ZREMRANGEBYRANK $zset $index $index|ZREMRANGEBYSCORE $zset $bound $bound)"),
    (2, "ZADD $lex ({0 $m}|{* 0 $m})"),
    (2, "ZRANGE $lex $lex_bound $lex_bound BYLEX [REV] [LIMIT $index $index] [|||WITHSCORES|BYSCORE]"),
    (2, "(ZRANGEBYLEX|ZREVRANGEBYLEX) $lex $lex_bound $lex_bound [LIMIT $index $index]"),
    (2, "(ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX) $lex $lex_bound $lex_bound"),
    (1, "ZRANGESTORE $zset $lex $lex_bound $lex_bound BYLEX [REV] [LIMIT $index $index]"),
    (2, "(ZPOPMIN|ZPOPMAX) $zset [$count]"),
    (1, "ZMPOP # {= $zset} (MIN|MAX) [COUNT $count]"),
    (1, "((BZPOPMIN|BZPOPMAX) {$zset} $timeout|BZMPOP $timeout # {= $zset} (MIN|MAX) [COUNT $count])"),
    (2, "ZRANDMEMBER $zset [$draws [WITHSCORES]]"),
    (
        4,
        "(ZUNION|ZINTER) # {= $zset|$zset|$set} [WEIGHTS {= $float}] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES|WITHSCORES]",
    ),
    (3, "(ZUNIONSTORE|ZINTERSTORE) $zset # {= $zset|$zset|$set} [WEIGHTS {= $float}] [AGGREGATE (SUM|MIN|MAX)]"),
    (2, "(ZDIFF|ZDIFFSTORE $zset) # {= $zset|$zset|$set} [WITHSCORES]"),
    (1, "ZINTERCARD # {= $zset|$set} [LIMIT $count]"),
    (1, "ZSCAN $zset 0 [MATCH $glob] [COUNT 10000|COUNT $count] [NOSCORES]"),
    (1, "EVAL $scan_script 1 $lex ZSCAN (1|7|100) $glob"),
];

const STREAM: &[(u64, &str)] = &[
    (40, "XADD $stream ($next_id|$next_id|$same_ms) (f $m|{$m $v})"),
    (6, "XADD $stream [NOMKSTREAM] [(MAXLEN [=|~] $int|MINID [=|~] $id) [|LIMIT $count]] ($next_id|$valid_id) f $m"),
    (1, "XADD stream:clock [NOMKSTREAM] [MAXLEN 3] (*|*|$id) f $m"),
    (3, "XTRIM $stream (MAXLEN [=|~] ($count|$int)|MINID [=|~] $id) [|LIMIT $count]"),
    (6, "XDEL $stream {$id}"),
    (2, "(XLEN|XLEN|XLEN|OBJECT ENCODING|DEL) $stream"),
    (1, "(XADD stream:clock 18446744073709551615-18446744073709551615 f v|(XLEN|DEL) stream:clock)"),
    (8, "(XRANGE $stream $start $end|XREVRANGE $stream $end $start) [COUNT $count]"),
    (4, "XREAD [COUNT $count] [||BLOCK $block] STREAMS #? {= $stream} {= $id|$id|$|+}"),
    (16, "XREADGROUP GROUP $group $consumer [COUNT $count|COUNT 1] [|NOACK] STREAMS $stream (>|>|>|0|$id)"),
    (2, "XREADGROUP GROUP $group $consumer [COUNT $count] [BLOCK $block] STREAMS #? {= $stream} {= >|>|$id}"),
    (8, "XGROUP CREATE $stream $group ($id|0|$) [MKSTREAM|MKSTREAM] [|ENTRIESREAD $counter]"),
    (4, "XGROUP SETID $stream $group ($id|$start|0|$) [|ENTRIESREAD $counter]"),
    (1, "XGROUP DESTROY $stream $group"),
    (2, "XGROUP (CREATECONSUMER|DELCONSUMER) $stream $group $consumer"),
    (4, "XACK $stream $group {$id}"),
    (6, "XPENDING $stream $group [[IDLE $idle] $start $end $count [$consumer]|- + 10]"),
    (
        6,
        "XCLAIM $stream $group $consumer $idle {$id} [IDLE (0|4320000000|-5)|TIME (1000|-1|9000000000000)] \
         [RETRYCOUNT $int] [FORCE] [JUSTID] [|LASTID $id]",
    ),
    (4, "XAUTOCLAIM $stream $group $consumer $idle $start [COUNT $count] [JUSTID]"),
    (2, "XSETID $stream ($next_id|$valid_id) [ENTRIESADDED $counter] [MAXDELETEDID $id]"),
    (4, "XINFO STREAM $stream [FULL [COUNT $count]]"),
    (8, "(XINFO GROUPS $stream|XINFO GROUPS $stream|XINFO CONSUMERS $stream $group)"),
];

const GEO: &[(u64, &str)] = &[
    (6, "GEOADD $geo [NX|XX] [CH] {$longitude $near_latitude $plain|$near_longitude $latitude $plain}"),
    (1, "GEOADD $geo {* $near_longitude $near_latitude $plain}"),
    (3, "GEODIST $geo $plain $plain [$unit]"),
    (4, "(GEOHASH|GEOPOS|ZMSCORE|ZREM) $geo {$plain}"),
    (
        6,
        "((GEORADIUS|GEORADIUS_RO) $geo $longitude $latitude|(GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO) $geo $plain) \
         $distance $unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT $count] [ASC|DESC]",
    ),
    (
        2,
        "GEORADIUS $geo $longitude $latitude $distance $unit [COUNT $count] (STORE $geo|STOREDIST geo:result) \
         [||WITHDIST]",
    ),
    (
        8,
        "GEOSEARCH $geo (FROMMEMBER $plain|FROMLONLAT $longitude $latitude) (BYRADIUS $distance|BYBOX $distance \
         $distance) $unit [ASC|DESC] [COUNT $count] [WITHCOORD] [WITHDIST] [WITHHASH]",
    ),
    (1, "GEOSEARCH $geo {FROMMEMBER $plain|FROMLONLAT 13 38|BYRADIUS 90 km|BYBOX 90 90 km|ANY} ASC [COUNT 5000 ANY]"),
    (1, "GEOSEARCH $geo BYPOLYGON (3|3|3|2|4) $near_longitude 37 15 $near_latitude 12 39 [ASC] [WITHCOORD] [WITHDIST]"),
    (
        2,
        "GEOSEARCHSTORE geo:result $geo (FROMMEMBER $plain|FROMLONLAT $longitude $latitude) (BYRADIUS $distance|BYBOX \
         $distance $distance) $unit [ASC|DESC] [COUNT $count] [STOREDIST]",
    ),
    (2, "ZRANGE geo:result 0 -1 WITHSCORES"),
];

const HYPERLOGLOG: &[(u64, &str)] = &[
    (8, "PFADD $hll [{$m}|{$unique}]"),
    (2, "PFADD $hll {* $unique}"),
    (4, "PFCOUNT ($hll|{$hll})"),
    (2, "PFMERGE $hll [{$hll}]"),
    (1, "(PFADD|PFCOUNT|PFMERGE) (str:1|w:0)"),
    (2, "(DEL|STRLEN|GET) (hll:1|hll:2|hll:3)"),
];

const KEY: &[(u64, &str)] = &[
    (12, "(SET $str $v|RPUSH $list $m|SADD $set $m|HSET $hash $m $v|ZADD $zset $score $m|XADD $stream $next_id f v)"),
    (4, "(DEL|UNLINK|EXISTS|EXISTS|TOUCH) {$key}"),
    (12, "(TYPE|TTL|PTTL|EXPIRETIME|PEXPIRETIME|PERSIST|DUMP|OBJECT ENCODING) $key"),
    (10, "(EXPIRE $key $secs|PEXPIRE $key $ms|EXPIREAT $key $at|PEXPIREAT $key $at_ms) [NX|XX|GT|LT|{NX|XX|GT|LT}]"),
    (4, "(RENAME|RENAMENX) $key $key"),
    (4, "COPY $key $key [DB (0|1|0|1|-1|16|a)] [REPLACE]"),
    (2, "MOVE $key (0|1|1|1|-1|16|a|4294967296)"),
    (2, "EVAL $restore_script 2 $key restored"),
    (1, "(TYPE|SMEMBERS|HGETALL|GET) restored"),
    (1, "(LRANGE|ZRANGE) restored 0 -1"),
    (2, "RESTORE $key (0|$ms|$at_ms ABSTTL) ($payload|$payload|$m) [REPLACE] [IDLETIME $int] [|FREQ $int]"),
    (3, "(KEYS $glob|DBSIZE|RANDOMKEY)"),
    (2, "SCAN (0|0|0|0|a) [MATCH $glob] [COUNT 10000|COUNT $count] [TYPE $type]"),
    (1, "(SELECT (0|0|0|1|16|a)|SWAPDB 0 (0|1|16|a)|UNWATCH)"),
    (1, "WATCH {$key}"),
    (3, "(RPUSH sorted:list ($small|$small|$score)|SADD sorted:set $small|ZADD sorted:zset $score $small)"),
    (1, "DEL sorted:list"),
    (3, "(SORT|SORT_RO) ($key|sorted:set) [LIMIT $index $index] [ASC|DESC] [ALPHA]"),
    (
        6,
        "(SORT|SORT_RO) $sorted [BY (w:*|h:*->f|nosort)] [LIMIT $index $index] \
         [{GET ($element_itself|w:*|h:*->f|h:*|a)}] [DESC]",
    ),
    (2, "SORT ($sorted|sorted:set) [BY w:*|BY nosort|ALPHA] [GET w:*] [DESC] STORE sorted:result"),
    (1, "LRANGE sorted:result 0 -1"),
];
