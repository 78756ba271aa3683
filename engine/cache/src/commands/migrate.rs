//! MIGRATE, which sends keys to another server with RESTORE.
//!
//! It runs in steps: writes to its keys wait, other clients are served, and a thread of the server talks to the target.
//!
//! Invariants
//! - The keys are sent once, however often the handler runs.
//! - A key is removed only if the target has confirmed the value that it has now.

use std::sync::Arc;
use std::time::Duration;

use interface::spec::keys::follows;
use interface::spec::{ACCESS_TAKE, Keys, Spec, category, flag};
use interface::steps::Computed;
use interface::text::number;
use interface::{Call, CommandError};
use keyspace::{Change, Shared, Source, rdb};
use l1::Item;
use protocol::{Reply, Version};

use crate::dispatch::Cache;
use crate::outgoing::{Pipeline, Replies};

const TIMEOUT_MS_DEFAULT: u64 = 1000;

pub(crate) const MIGRATE: Spec = Spec {
    name: "migrate",
    arity: -6,
    syntax: "host port key destination-db timeout [COPY] [REPLACE] [authentication: AUTH password \
             | auth2: AUTH2 username password] [keys: KEYS key [key ...]]",
    flags: flag::WRITE | flag::MOVABLEKEYS | flag::COMPLEX_ROUTING | flag::BARRIER,
    categories: category::KEYSPACE | category::DANGEROUS,
    keys: Keys { keyword: "keys", ..Keys::at(3, ACCESS_TAKE) },
    may_be_long: Some(|_, _| true),
    tips: &["nondeterministic_output"],
    group: "generic",
    since: "2.6.0",
    summary: "Moves or copies keys to another server. To name several after KEYS, leave the first key empty.",
    complexity: "O(N) where N is the size of the values",
    is_secret: |request, at| at > 6 && (follows(request, at, "auth", 1) || follows(request, at, "auth2", 2)),
    ..Spec::PLAIN
};

#[derive(Default)]
struct Options<'a> {
    copies: bool,
    replaces: bool,
    names: &'a [protocol::Arg<'a>],
    /// It has AUTH and SELECT so far.
    pipeline: Pipeline,
}

/// Encodes arguments, after the header of a request that has `count` of them.
fn encode(count: Option<usize>, args: &[&[u8]]) -> Vec<u8> {
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut request = Reply::new(&mut bytes, &mut splices, Version::Resp2);
    count.into_iter().for_each(|count| request.array(count));
    args.iter().for_each(|arg| request.bulk(arg));
    bytes
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>) -> Result<Options<'a>, CommandError> {
        let (mut options, mut args) =
            (Options { names: &call.args_from(3)[..1], ..Options::default() }, call.args_from(6));
        while let Some(word) = args.split_off_first() {
            let mut next = || args.split_off_first().map(|arg| arg.bytes()).ok_or(CommandError::SYNTAX);
            match &word.bytes().to_ascii_lowercase()[..] {
                b"copy" => options.copies = true,
                b"replace" => options.replaces = true,
                b"auth" => options.pipeline.setup = vec![encode(Some(2), &[b"AUTH", next()?])],
                b"auth2" => options.pipeline.setup = vec![encode(Some(3), &[b"AUTH", next()?, next()?])],
                b"keys" if call.arg(3).is_empty() => options.names = std::mem::take(&mut args),
                b"keys" => {
                    return Err(CommandError::text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        let timeout_ms = number::parse(call.arg(4)).and(number::parse(call.arg(5))).ok_or(CommandError::NOT_INTEGER)?;
        let port = number::parse(call.arg(2)).and_then(|port| port.try_into().ok()).unwrap_or(0);
        options.pipeline.address = (String::from_utf8_lossy(call.arg(1)).into(), port);
        options.pipeline.timeout =
            Duration::from_millis(if timeout_ms > 0 { timeout_ms as u64 } else { TIMEOUT_MS_DEFAULT });
        options.pipeline.setup.push(encode(Some(2), &[b"SELECT", call.arg(4)]));
        Ok(options)
    }
}

/// The keys that are on their way to the target.
struct Sent {
    /// Each name, with its large value or its payload.
    keys: Vec<(Box<[u8]>, Shared)>,
    /// The time for which the payloads were written, in Unix milliseconds.
    unix_ms: u64,
    replies: Replies,
}

impl Computed for Sent {
    fn is_pending(&self) -> bool {
        self.replies.get().is_none()
    }
}

/// The payload of RESTORE, or an empty one for a large value. `None` if all fields of a hash have expired.
fn small_payload(item: &Item<'_>, now_ms: u64) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    if Source::of_large(item).is_none() {
        let version = rdb::write(item, now_ms, &mut payload)?;
        rdb::append_footer(&mut payload, version);
    }
    Some(payload)
}

pub(crate) fn migrate(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (Options { copies, replaces, names, mut pipeline }, now_ms) = (Options::parse(call)?, cache.now.unix_ms);
    if let Some(sent) = cache.steps(call).take_performed() {
        return finish(cache, call, sent, copies).map(|()| reply.ok());
    }
    let restore: &[u8] = if cache.is_clustered() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let (mut found, mut frames, mut bytes) = (Vec::new(), Vec::new(), 0);
    for name in names {
        let key = cache.key_of(call, name)?;
        let Some(item) = cache.shards.peek(&key) else { continue };
        let (large, Some(payload)) = (Source::of_large(&item), small_payload(&item, now_ms)) else { continue };
        bytes += payload.len() + large.map_or(0, |value| value.size().1);
        if bytes > cache.value_bytes_max() && !found.is_empty() {
            return Err(CommandError::text("ERR the values are too large for one MIGRATE; name fewer keys at a time"));
        }
        let ttl_ms = item.record.expires_at_ms().map_or(0, |at_ms| at_ms.saturating_sub(now_ms).max(1));
        // Pinion's RESTORE reads memcached flags from the first of two IDLETIME options.
        let flags = item.record.flags().to_string();
        let more: [&[u8]; 5] = [b"REPLACE", b"IDLETIME", flags.as_bytes(), b"IDLETIME", b"0"];
        let more = &more[usize::from(!replaces)..if flags == "0" { 1 } else { 5 }];
        let head = encode(Some(4 + more.len()), &[restore, key.bytes, ttl_ms.to_string().as_bytes()]);
        frames.push((head, [&b"\r\n"[..], &encode(None, more)].concat()));
        found.push((key, large, payload));
    }
    if found.is_empty() {
        reply.simple("NOKEY");
        return Ok(());
    }
    let Some(send) = cache.config.pipeline_sender().filter(|_| !cache.steps(call).is_at_once(usize::MAX)) else {
        return Err(CommandError::text("ERR MIGRATE cannot run in a script or transaction; send it by itself"));
    };
    let sources = Vec::from_iter(found.iter().map(|(_, large, payload)| large.unwrap_or(Source::Bytes(payload))));
    let are_large = Vec::from_iter(found.iter().map(|(_, large, _)| large.is_some()));
    let payloads = cache.steps(call).compute(&sources, usize::MAX, move |sources, stepper| {
        let payload_of = |(value, is_large): (&Source<'_>, bool)| {
            stepper.visit(value.bytes().len());
            if is_large { rdb::dump_large(*value, now_ms, stepper) } else { vec![value.bytes().to_vec()] }
        };
        Vec::from_iter(sources.iter().zip(are_large).map(payload_of))
    })?;
    for ((head, tail), parts) in frames.into_iter().zip(payloads) {
        let length = format!("${}\r\n", parts.iter().map(Vec::len).sum::<usize>());
        pipeline.requests.push([head, length.into()].into_iter().chain(parts).chain([tail]).collect());
    }
    let keys = found.iter().zip(&sources).map(|((key, ..), value)| (key.bytes.into(), value.share())).collect();
    let sent = Sent { keys, unix_ms: now_ms, replies: Arc::clone(&pipeline.replies) };
    send(pipeline);
    Err(cache.steps(call).perform_once(sent))
}

/// Removes the keys that the target has confirmed. One that has expired meanwhile counts as moved.
fn finish(cache: &mut Cache, call: &Call<'_>, sent: Sent, copies: bool) -> Result<(), CommandError> {
    const CHANGED: &str = "ERR a key was changed during MIGRATE, so it stays here; the target has its earlier value";
    let (replies, mut has_changed) = (sent.replies.get().expect("the handler runs once the replies are there"), false);
    for (number, (name, value)) in sent.keys.into_iter().enumerate() {
        let key = cache.shards.key_of(call.keyspace, &name);
        let is_same = |item: Item<'_>| {
            let payload = small_payload(&item, sent.unix_ms).unwrap_or_default();
            value.is_same(Source::of_large(&item).unwrap_or(Source::Bytes(&payload)))
        };
        let is_moved = !copies && replies.get(number).is_some_and(Result::is_ok);
        let is_same = is_moved.then(|| cache.shards.peek(&key).map(is_same)).flatten();
        cache.long.free_object_later(value.release());
        has_changed |= is_same == Some(false);
        if is_same == Some(true) {
            cache.commit(Change::Remove { key })?;
        }
    }
    replies.iter().try_for_each(Result::clone).map_err(CommandError::new)?;
    if has_changed { Err(CommandError::text(CHANGED)) } else { Ok(()) }
}
