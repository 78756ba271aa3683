//! PINION STATUS, PINION BIGKEYS and PINION ADVISE, on which pinion-ctl is built.

use cache::dispatch::{Cache, Outcome};
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use keyspace::{LargeKey, Shards};
use protocol::Reply;

use crate::server::pinion::SUBCOMMAND;

/// The thread that samples the status has the lowest priority. An old sample must not pass for the current state.
const AGE_S_MAX: u64 = 15;
/// The number of keys that PINION BIGKEYS lists.
const BIGKEYS_MAX: usize = 32;

pub(crate) const PINION_STATUS: Spec = Spec {
    name: "pinion|status",
    arity: 2,
    flags: SUBCOMMAND.flags | flag::LOADING | flag::STALE | flag::ALLOW_BUSY,
    tips: &["nondeterministic_output"],
    summary: "Returns the server's problems, load and cluster state as JSON, up to a second old.",
    ..SUBCOMMAND
};

pub(crate) fn status(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (json, sampled_us) = cache.status.get().ok_or(CommandError::text("TRYAGAIN there is no status sample yet"))?;
    let age_s = cache.now.mono_us.saturating_sub(sampled_us) / 1_000_000;
    if age_s > AGE_S_MAX {
        return Err(CommandError::new(format!("TRYAGAIN the last status sample is {age_s} s old; the host lacks CPU")));
    }
    reply.bulk(json.as_bytes());
    Ok(())
}

pub(crate) const PINION_ADVISE: Spec = Spec {
    name: "pinion|advise",
    arity: -2,
    syntax: "[JSON]",
    summary: "Says what more or less memory, an SSD tier and other TTLs would do to the hit ratio.",
    ..PINION_STATUS
};

pub(crate) fn advise(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let is_json = match call.args_from(2) {
        [] => false,
        [word] if word.bytes().eq_ignore_ascii_case(b"json") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let (advice, _) = cache.advice[usize::from(is_json)].get().ok_or(CommandError::text("TRYAGAIN no advice yet"))?;
    if is_json {
        reply.bulk(advice.as_bytes());
    } else {
        reply.array(advice.lines().count());
        advice.lines().for_each(|sentence| reply.bulk(sentence.as_bytes()));
    }
    Ok(())
}

pub(crate) const PINION_BIGKEYS: Spec = Spec {
    name: "pinion|bigkeys",
    arity: 2,
    flags: SUBCOMMAND.flags | flag::STALE | flag::QUERIES_SHARDS | flag::READS_ALL_KEYS,
    tips: &["nondeterministic_output"],
    summary: "Returns the largest keys in memory, from 1 KiB on, without a scan.",
    complexity: "O(N) where N is the number of shards",
    ..SUBCOMMAND
};

pub(crate) fn bigkeys(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let each = |shards: &mut Shards| shards.largest_keys(BIGKEYS_MAX);
    cache.gather_data(call.command, reply, each, |_, lists, reply| {
        let keys = LargeKey::merge(lists, BIGKEYS_MAX);
        reply.array(keys.len());
        for LargeKey { key, database, kind, bytes } in keys {
            reply.map(4);
            reply.bulk(b"key");
            reply.bulk(&key);
            reply.bulk(b"db");
            reply.integer(database as i64);
            reply.bulk(b"type");
            reply.bulk(kind.name().as_bytes());
            reply.bulk(b"bytes");
            reply.integer(bytes as i64);
        }
        Ok(Outcome::Done)
    })
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    fn listed(rig: &mut Rig) -> Vec<String> {
        let reply = rig.run("PINION BIGKEYS");
        reply.split("'key' '").skip(1).map(|entry| entry.split('\'').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn the_largest_keys_are_listed_however_they_grew() {
        let mut rig = Rig::on_cores(3);
        for number in 0..1000 {
            rig.run(&format!("SET filler{number} {}", "x".repeat(2000)));
            rig.run(&format!("RPUSH list {}", "x".repeat(300)));
            rig.run(&format!("APPEND appended {}", "x".repeat(100)));
        }
        rig.run(&format!("SET string {}", "x".repeat(5000)));
        assert_eq!(listed(&mut rig)[..3], ["list", "appended", "string"]);
        let bytes = rig.run("MEMORY USAGE list");
        assert!(rig.run("PINION BIGKEYS").contains(&format!("'list' 'db' :0 'type' 'list' 'bytes' {bytes}")));
        rig.check(&[("RENAME list renamed", "+OK"), ("DEL appended", ":1")]);
        assert_eq!(listed(&mut rig)[..2], ["renamed", "string"]);
        rig.check(&[("SWAPDB 0 5", "+OK")]);
        assert!(rig.run("PINION BIGKEYS").contains("'renamed' 'db' :5"));
    }

    #[test]
    fn the_list_is_refilled_when_its_keys_are_removed() {
        let mut rig = Rig::new();
        for number in 0..8000 {
            rig.run(&format!("SET key{number} {}", "x".repeat(1100)));
        }
        // Of keys with the same size, each shard lists those that were written first.
        for number in 0..1000 {
            rig.run(&format!("DEL key{number}"));
        }
        assert_eq!(listed(&mut rig).len(), 0);
        for _ in 0..20 {
            rig.advance_ms(100);
            rig.sample();
        }
        assert_eq!(listed(&mut rig).len(), 32);
    }

    #[test]
    fn keys_that_are_gone_make_room_for_smaller_ones() {
        let mut rig = Rig::new();
        for number in 0..1000 {
            rig.run(&format!("SET old{number} {} PX 1000", "x".repeat(4000)));
        }
        rig.advance_ms(1001);
        rig.check(&[("SET small x", "+OK")]);
        assert_eq!(listed(&mut rig), [""; 0]);
        rig.check(&[("FLUSHALL", "+OK")]);
        for _ in 0..20 {
            rig.advance_ms(100);
            rig.sample();
        }
        rig.run(&format!("SET new {}", "x".repeat(2000)));
        assert_eq!(listed(&mut rig), ["new"]);
    }
}
