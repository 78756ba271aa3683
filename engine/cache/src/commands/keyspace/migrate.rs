//! MIGRATE, which sends keys to another server with RESTORE.
//!
//! It runs in steps: writes to its keys wait, other clients are served, and a thread of the server talks to the target.
//!
//! Invariant: a key is removed only if the target has confirmed the value that it has now.

use std::sync::Arc;
use std::time::Duration;

use keyspace::{Change, Source, rdb};
use protocol::{Reply, Version};

use crate::dispatch::{Cache, Call, CommandError};
use crate::outgoing::Pipeline;
use crate::spec::{ACCESS_TAKE, Keys, Spec, category, flag};
use crate::text::number;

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

pub(crate) fn migrate(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (Options { copies, replaces, names, mut pipeline }, now_ms) = (Options::parse(call)?, cache.now.unix_ms);
    let restore: &[u8] = if cache.is_clustered() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let (mut found, mut frames, mut bytes) = (Vec::new(), Vec::new(), 0);
    for name in names {
        let (key, mut payload) = (cache.key_of(call, name)?, Vec::new());
        let Some(item) = cache.shards.peek(&key) else { continue };
        let large = Source::of_large(&item);
        if large.is_none() {
            let Some(version) = rdb::write(&item, now_ms, &mut payload) else { continue };
            rdb::append_footer(&mut payload, version);
        }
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
        frames.push((head, large.is_some(), [&b"\r\n"[..], &encode(None, more)].concat()));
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
    let replies = cache.steps(call).compute(&sources, usize::MAX, move |sources, stepper| {
        for ((head, is_large, tail), value) in frames.into_iter().zip(sources) {
            let parts = if is_large { rdb::dump_large(*value, now_ms, stepper) } else { vec![value.bytes().to_vec()] };
            stepper.visit(value.bytes().len());
            let length = format!("${}\r\n", parts.iter().map(Vec::len).sum::<usize>());
            pipeline.requests.push([head, length.into()].into_iter().chain(parts).chain([tail]).collect());
        }
        let replies = Arc::clone(&pipeline.replies);
        if !stepper.is_at_once() {
            send(pipeline);
        }
        replies
    })?;
    let replies = replies.get().ok_or(CommandError::text("TRYAGAIN the keys kept changing during MIGRATE"))?;
    let moved = found.iter().zip(replies).filter(|(_, reply)| reply.is_ok() && !copies);
    for key in Vec::from_iter(moved.map(|((key, ..), _)| *key)) {
        cache.commit(Change::Remove { key })?;
    }
    replies.iter().try_for_each(Result::clone).map(|()| reply.ok()).map_err(CommandError::new)
}
