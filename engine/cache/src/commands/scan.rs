//! SCAN, KEYS and RANDOMKEY.
//!
//! A cursor encodes a slot and a position in that slot's hash order. A full iteration therefore returns every key that
//! exists throughout it, even if the index grows or splits in the meantime. With `l2-scan`, the iteration continues on
//! the SSD.

use data::scan::{INVALID_CURSOR, Options, cursor};
use interface::spec::{Command, Keys, Spec, category, flag};
use interface::{Call, CommandError};
use item::Keyspace;
use keyspace::{CoreSet, SSD_CURSOR, Shards, SsdScan, Type};
use protocol::{Reply, Version};

use crate::cluster::HiddenKeys;
use crate::dispatch::{Cache, CursorForm, Gather, Job, JobState, Outcome, SLICE_KEYS};

/// A SCAN call stops once its reply reaches this size. COUNT is only a hint.
const REPLY_BYTES: usize = 256 * 1024;
/// Keys visited between checks of the reply size.
const STEP_KEYS: usize = 64;

/// One SCAN call. It moves from core to core until it has visited enough keys.
#[derive(Clone)]
struct ScanCall {
    keyspace: Keyspace,
    options: Options,
    visit: Progress,
    form: CursorForm,
}

/// The progress of a SCAN call.
#[derive(Clone, Default)]
struct Progress {
    next: u64,
    /// The cursor's slot has moved to another core, so nothing was visited.
    has_moved: bool,
    /// The visit has ended only because other clients have waited long enough.
    has_yielded: bool,
    /// The remaining budget of keys to visit.
    left: usize,
    /// The matching keys, RESP-encoded.
    found: Vec<u8>,
    found_count: usize,
}

pub(crate) const SCAN: Spec = Spec {
    name: "scan",
    arity: -2,
    syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
    flags: flag::READONLY | flag::QUERIES_SHARDS,
    categories: category::KEYSPACE,
    tips: &["nondeterministic_output", "request_policy:special"],
    group: "generic",
    since: "2.8.0",
    summary: "Iterates over the keys of the database with a cursor.",
    complexity: "O(1) per call. O(N) for a full iteration, where N is the number of keys.",
    ..Spec::PLAIN
};

pub(crate) fn scan(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let cursor = cursor(call.arg(1)).ok_or(INVALID_CURSOR)?;
    run(cache, call, cursor, Options::parse(call.args_from(2), None)?, CursorForm::default(), reply)
}

pub(super) fn run(
    cache: &mut Cache,
    call: &Call<'_>,
    cursor: u64,
    options: Options,
    form: CursorForm,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let cursor = cache.shards.decode_cursor(cursor, cache.has_tiers());
    check_ssd_is_readable(cache, call)?;
    if let Some(scan) = SsdScan::at(cursor).filter(|_| scans_ssd(cache)) {
        // Each call reads the SSD, so it returns at least the keys that one read typically has.
        let count = options.count.max(STEP_KEYS);
        let filter = move |key: &[u8], kind| options.is_of_type(|| kind) && options.matches(key);
        return Ok(Outcome::Job(Box::new(Job::ssd_scan(call.keyspace, scan, Box::new(filter), count, form))));
    }
    let visit = Progress { next: cursor, left: options.count, ..Progress::default() };
    ScanCall { keyspace: call.keyspace, options, visit, form }.advance(cache, reply)
}

pub(crate) const KEYS: Spec = Spec {
    name: "keys",
    arity: 2,
    syntax: "pattern",
    flags: flag::READONLY | flag::BARRIER | flag::QUERIES_SHARDS | flag::EXPENSIVE,
    categories: category::KEYSPACE | category::DANGEROUS,
    keys: Keys::NONE,
    tips: &["request_policy:all_shards", "nondeterministic_output_order"],
    group: "generic",
    summary: "Returns all keys that match a pattern.",
    complexity: "O(N) where N is the number of keys in the database",
    ..Spec::PLAIN
};

pub(crate) fn keys(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    check_ssd_is_readable(cache, call)?;
    let mut job = Job::keys(call.keyspace, call.arg(1), scans_ssd(cache));
    if scans_ssd(cache) || !cache.shards.holds_all_cores() || cache.shards.len(call.keyspace) > SLICE_KEYS as u64 {
        return Ok(Outcome::Job(Box::new(job)));
    }
    job.wait_no_longer();
    while job.run(cache, call.client, reply) == JobState::More {}
    Ok(Outcome::Done)
}

pub(crate) const RANDOMKEY: Spec = Spec {
    name: "randomkey",
    arity: 1,
    flags: flag::READONLY | flag::QUERIES_SHARDS,
    categories: category::KEYSPACE,
    tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
    group: "generic",
    summary: "Returns a random key from the database.",
    ..Spec::PLAIN
};

pub(crate) fn randomkey(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (keyspace, hidden) = (call.keyspace, HiddenKeys::of(&cache.cluster));
    let scans_ssd = scans_ssd(cache);
    let unreadable = check_ssd_is_readable(cache, call);
    let pick = move |shards: &mut Shards| {
        let in_memory = hidden.random_other_key(shards, keyspace).map(|key| (shards.len(keyspace), key));
        let on_ssd = scans_ssd.then(|| shards.sample_ssd(keyspace)).flatten();
        (in_memory, on_ssd.map(|scan| (shards.ssd_len(keyspace), scan)))
    };
    cache.gather_data(call.command, reply, pick, move |cache, picks, reply| {
        let (keys, scans): (Vec<_>, Vec<_>) = picks.into_iter().unzip();
        let ((in_memory, key), (on_ssd, scan)) =
            (weighted(&mut cache.shards, keys), weighted(&mut cache.shards, scans));
        match (scan.filter(|_| cache.shards.random_below(in_memory + on_ssd) < on_ssd), key) {
            (Some(scan), key) => return Ok(Outcome::Job(Box::new(Job::ssd_sample(keyspace, scan, key)))),
            (None, Some(key)) => reply.bulk(&key),
            (None, None) => unreadable.map(|()| reply.null())?,
        }
        Ok(Outcome::Done)
    })
}

/// The sum of the weights, and a choice that is random in proportion to them.
fn weighted<T>(shards: &mut Shards, choices: Vec<Option<(u64, T)>>) -> (u64, Option<T>) {
    choices.into_iter().flatten().fold((0, None), |(total, chosen), (weight, choice)| {
        let is_better = total == 0 || shards.random_below(total + weight) < weight;
        (total + weight, if is_better { Some(choice) } else { chosen })
    })
}

fn scans_ssd(cache: &Cache) -> bool {
    cache.settings.l2_scan && cache.has_tiers() && cache.may_block()
}

/// Fails in a script or transaction if the SSD has keys. Reading them would hold up all other clients.
fn check_ssd_is_readable(cache: &mut Cache, call: &Call<'_>) -> Result<(), CommandError> {
    if !cache.settings.l2_scan || !cache.has_tiers() || cache.may_block() {
        return Ok(());
    }
    let (keyspace, cores) = (call.keyspace, cache.shards.held_cores());
    let have_keys = cache.shards.map_cores(cores, |shards| {
        shards.request_ssd_recount(keyspace);

        // After a restart, only a recount tells the databases apart.
        shards.ssd_len(keyspace) > 0 || shards.ssd_recount_age_ms().is_some()
    });
    match have_keys.contains(&true) {
        false => Ok(()),
        true => Err(CommandError::text(
            "ERR scripts and transactions cannot list the keys on the SSD; send the command by itself, use \
             INVALIDATE, or set l2-scan to no",
        )),
    }
}

impl ScanCall {
    /// Continues the scan on the core that owns the cursor.
    fn advance(self, cache: &mut Cache, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
        let core = cache.shards.owner_of_cursor(self.visit.next).unwrap_or(cache.shards.core());
        let yields = self.visit.has_yielded && !cache.shards.is_group_held();
        let hidden = HiddenKeys::of(&cache.cluster);
        let visit = move |shards: &mut Shards| {
            let mut step = self.clone();
            step.visit(shards, &hidden);
            step
        };
        let end = |cache: &mut Cache, mut steps: Vec<ScanCall>, reply: &mut Reply<'_>| {
            steps.pop().expect("exactly one core was queried").end(cache, reply)
        };
        if yields {
            let gather = Gather::new(Some(Command::SCAN), CoreSet::only(core), move |cache| visit(&mut cache.shards));
            return Ok(gather.then(end).later());
        }
        cache.gather_data_from(Command::SCAN, CoreSet::only(core), reply, visit, end)
    }

    /// Replies, or continues on the next core if budget remains.
    fn end(self, cache: &mut Cache, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
        let Progress { next, has_moved, left, found, found_count, .. } = &self.visit;
        if *has_moved || *next != 0 && *left > 0 && found.len() < REPLY_BYTES {
            return self.advance(cache, reply);
        }
        let next = if *next == 0 && scans_ssd(cache) { SSD_CURSOR } else { *next };
        reply.array(2);
        self.form.write(cache.shards.encode_cursor(next, cache.has_tiers()), reply);
        reply.array(*found_count);
        reply.raw(found);
        Ok(Outcome::Done)
    }

    /// Scans the keys of one core.
    fn visit(&mut self, shards: &Shards, hidden: &HiddenKeys) {
        let (options, visit, mut splices) = (&self.options, &mut self.visit, Vec::new());
        let left_before = visit.left;
        loop {
            let (step, mut visited) = (visit.left.min(STEP_KEYS), 0);
            let mut elements = Reply::new(&mut visit.found, &mut splices, Version::Resp2);
            let next = shards.scan(self.keyspace, visit.next, step, |key, item| {
                visited += 1;
                if options.is_of_type(|| Type::of(item)) && options.matches(key) && !hidden.contains(key) {
                    elements.bulk(key);
                    visit.found_count += 1;
                }
            });
            visit.has_moved = next.is_none();
            let Some(next) = next else { return };
            visit.next = options.slots.as_ref().map_or(next, |slots| shards.skip_to_slots(next, slots));
            if visit.next == 0 || shards.owner_of_cursor(visit.next) != Some(shards.core()) {
                visit.left = visit.left.saturating_sub(visited);
                return;
            }
            // Deduct the full step from the budget even if fewer keys were found, because skipping expired keys costs
            // time too.
            visit.left -= step;
            visit.has_yielded = left_before - visit.left >= SLICE_KEYS;
            if visit.left == 0 || visit.has_yielded || visit.found.len() >= REPLY_BYTES {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn random_keys_are_equally_likely() {
        let mut rig = Rig::new();
        rig.check(&[("RANDOMKEY", "nil")]);
        // Half of the keys share one slot and the rest are scattered.
        for i in 0..15 {
            rig.check(&[(&format!("MSET {{tag}}{i} 1 key:{i} 1"), "+OK")]);
        }
        let mut counts = std::collections::BTreeMap::new();
        for _ in 0..3_000 {
            *counts.entry(rig.run("RANDOMKEY")).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 30);
        assert!(counts.values().all(|count| (50..170).contains(count)), "{counts:?}");
    }

    #[test]
    fn randomkey_never_returns_an_expired_key() {
        let mut rig = Rig::new();
        for i in 0..200 {
            rig.check(&[(&format!("SET key:{i} 1 PX 10"), "+OK")]);
        }
        rig.check(&[("SET alive 1", "+OK")]);
        rig.advance_ms(10);
        for _ in 0..20 {
            rig.check(&[("RANDOMKEY", "'alive'")]);
        }
        rig.check(&[("DEL alive", ":1"), ("RANDOMKEY", "nil")]);
    }

    #[test]
    fn a_small_scan_finishes_in_one_call() {
        check(&[
            ("CONFIG SET l2-scan no", "+OK"),
            ("SCAN 0 COUNT 100", "['0' []]"),
            ("SET k v", "+OK"),
            ("SCAN 0 COUNT 100", "['0' ['k']]"),
            ("SCAN 0 MATCH x* COUNT 100", "['0' []]"),
            ("SCAN 0 MATCH k? COUNT 100", "['0' []]"),
            ("SCAN 0 MATCH * COUNT 100", "['0' ['k']]"),
            ("SCAN 0 TYPE string COUNT 100", "['0' ['k']]"),
            ("SCAN 0 TYPE list COUNT 100", "['0' []]"),
            ("SCAN 0 TYPE foo", "-ERR unknown type name 'foo'"),
            ("KEYS *", "['k']"),
            ("KEYS x*", "[]"),
            ("SELECT 1", "+OK"),
            ("KEYS *", "[]"),
            ("SCAN 0 COUNT 100", "['0' []]"),
        ]);
    }

    #[test]
    fn scan_and_keys_cover_all_cores() {
        let mut rig = Rig::on_cores(3);
        let mut expected: Vec<String> = (0..3000).map(|i| format!("key:{i}")).collect();
        for key in &expected {
            rig.check(&[(&format!("SET {key} v"), "+OK")]);
        }
        expected.sort_unstable();
        for count in [1, 7, 1000] {
            let mut found = rig.scan(&format!("COUNT {count}"));
            found.sort_unstable();
            assert_eq!(found, expected, "{count}");
        }
        let listed = rig.run("KEYS *");
        assert_eq!(listed.matches("key:").count(), 3000);
        rig.check(&[("DBSIZE", ":3000"), ("FLUSHALL", "+OK"), ("KEYS *", "[]"), ("DBSIZE", ":0")]);
    }

    #[test]
    fn invalid_scans_are_rejected_as_in_redis() {
        check(&[
            ("SCAN x", "-ERR invalid cursor"),
            ("SCAN -1", "-ERR invalid cursor"),
            ("SCAN 18446744073709551616", "-ERR invalid cursor"),
            ("SCAN 0 COUNT 0", "-ERR syntax error"),
            ("SCAN 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("SCAN 0 COUNT", "-ERR syntax error"),
            ("SCAN 0 FOO 1", "-ERR syntax error"),
            ("SCAN", "-ERR wrong number of arguments for 'scan' command"),
        ]);
    }

    #[test]
    fn a_full_scan_returns_every_key_once() {
        let mut rig = Rig::new();
        for i in 0..2000 {
            rig.check(&[(&format!("SET key:{i} v"), "+OK")]);
        }
        let mut keys = rig.scan("COUNT 37");
        keys.sort_unstable();
        assert_eq!(keys.len(), 2000);
        keys.dedup();
        assert_eq!(keys.len(), 2000);
        assert_eq!(rig.scan("MATCH key:12?? COUNT 1000").len(), 100);
    }

    #[test]
    fn a_scan_returns_stable_keys_while_others_are_added_and_deleted() {
        let mut rig = Rig::new();
        for i in 0..1000 {
            rig.check(&[(&format!("SET stays:{i} v"), "+OK")]);
        }
        let mut step = 0;
        let keys = rig.scan_while("COUNT 20", |rig| {
            for i in 0..30 {
                rig.check(&[(&format!("SET comes:{} v", step * 30 + i), "+OK")]);
            }
            rig.check(&[(&format!("DEL comes:{}", step * 15), ":1")]);
            step += 1;
        });
        let stayed: std::collections::BTreeSet<_> = keys.iter().filter(|key| key.starts_with("stays:")).collect();
        assert_eq!(stayed.len(), 1000);
    }

    #[test]
    fn keys_processes_a_large_keyspace_in_slices() {
        let mut rig = Rig::new();
        for i in 0..3000 {
            rig.check(&[(&format!("SET key:{i} v"), "+OK")]);
        }
        let (slices, reply) = rig.run_as_job("KEYS key:1*");
        assert!(slices >= 3, "{slices}");
        assert_eq!(reply.matches("'key:1").count(), 1111);
    }
}
