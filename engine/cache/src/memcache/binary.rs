//! The commands of the binary protocol, as calls of the text and meta commands' implementations.
//!
//! Every response carries the item's CAS value, so these commands always assign one.

use interface::value_of;
use item::Fields;
use l1::Put;
use protocol::memcache::binary::{self, Header, Op, Status};
use protocol::{Arg, Reply, Request};

use super::meta::write::{self, Step};
use super::{Failure, MemcacheCall, VERSION, auth, keys, retrieve, store};
use crate::dispatch::{Cache, Outcome, access};
use crate::session::ClientIndex;
use crate::verbs::number::Expiry;

/// With this expiry time, an increment or decrement creates no item.
const MUST_EXIST: u32 = u32::MAX;

/// Runs a command with a key.
#[inline(never)]
pub(super) fn run(
    cache: &mut Cache,
    header: Header,
    call: &MemcacheCall<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Failure> {
    let (op, key, request, now_ms) = (header.op(), call.key()?, Request::new(call.words), cache.now.unix_ms);
    let expiry = || Expiry::of_binary(request, now_ms);
    if matches!(op, Op::Get | Op::GetAndTouch | Op::Touch) {
        let name = if header.returns_key() { key.bytes } else { &[] };
        let is_hit = retrieve::read_with_cas(cache, &key, reply, |text, cas, reply| {
            let value =
                if op == Op::Touch { Arg::new(&[]) } else { text.large.map_or(Arg::new(text.bytes), Arg::large) };
            reply.binary(header, Status::OK, cas, [&text.record.flags().to_be_bytes(), name], value);
        })?;
        match is_hit {
            true => {}
            false if name.is_empty() => reply.binary_status(header, Status::NOT_FOUND),
            false => reply.binary(header, Status::NOT_FOUND, 0, [&[], name], Arg::new(&[])),
        }
        if op != Op::Get {
            return retrieve::touch_if(cache, &key, is_hit, expiry());
        }
        retrieve::count(cache, &key, is_hit);
        return Ok(());
    }
    let expected = binary::expected_cas(request);
    if op == Op::Delete {
        let differs =
            expected.is_some() && cache.shards.peek_stored(&key).is_some_and(|it| it.record.cas() != expected);
        if !differs {
            return keys::delete(cache, call, reply);
        }
        reply.binary_status(header, Status::EXISTS);
        return Ok(());
    }
    let (cas, expires_at_ms) = (cache.shards.next_cas(key.place.slot), expiry().at_ms(now_ms));
    if matches!(op, Op::Increment | Op::Decrement) {
        let [delta, initial] = binary::operands(request);
        let initial = (binary::exptime(request) != MUST_EXIST).then_some((initial, expires_at_ms));
        let step = Step { is_increment: op == Op::Increment, delta, initial, expected, cas: Some(cas), expiry: None };
        match step.apply(cache, &key)? {
            Ok((number, _)) => reply.binary(header, Status::OK, cas, [&[], &[]], Arg::new(&number.to_be_bytes())),
            Err(code) => reply.binary_status(header, Status::of(code)),
        }
        return Ok(());
    }
    let fields = Fields { flags: binary::flags(request), cas: Some(cas), ..Fields::until(expires_at_ms) };
    let put = Put { value: value_of(call.value.ok_or(Failure::LINE)?), fields };
    let code = match (op, expected) {
        (Op::Append | Op::Prepend, _) => write::extend(cache, &key, op == Op::Append, (expected, None), put)?.0,
        (Op::Add, None) => write::replace(cache, &key, b'E', (None, false), put)?,
        (Op::Replace, None) => write::replace(cache, &key, b'R', (None, false), put)?,
        (Op::Set, _) => {
            write::replace(cache, &key, b'S', (expected, false), put).inspect_err(|_| write::discard(cache, &key))?
        }
        _ => write::replace(cache, &key, b'S', (expected, false), put)?,
    };
    store::count(cache, &key);
    cache.memcache.counters.items_stored += u64::from(code == b"HD");
    match (code, op) {
        (b"HD", _) => reply.binary(header, Status::OK, cas, [&[], &[]], Arg::new(&[])),
        (b"NS", Op::Add) => reply.binary_status(header, Status::EXISTS),
        (b"NS", Op::Replace) => reply.binary_status(header, Status::NOT_FOUND),
        _ => reply.binary_status(header, Status::of(code)),
    }
    Ok(())
}

/// Runs a command about the connection, or refuses any other for lack of authentication.
pub(super) fn run_for_connection(
    cache: &mut Cache,
    client: ClientIndex,
    header: Header,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let result = match header.op() {
        Op::Quit => Ok(""),
        Op::Version => Ok(VERSION),
        // As from a memcached without SASL, so that clients with leftover credentials go on without them.
        Op::SaslList | Op::SaslAuth if !cache.has_logins() => Err(Status::UNKNOWN_COMMAND),
        Op::SaslList => Ok("PLAIN"),
        // RFC 4616 puts an identity to act as before the user. Clients send anything there, so it is ignored.
        Op::SaslAuth => match (request.arg(1), &Vec::from_iter(request.arg(2).splitn(3, |byte| *byte == 0))[..]) {
            (b"PLAIN", &[_, user, password]) if auth::log_in(cache, client, [user, password]) => Ok("Authenticated"),
            _ => Err(Status::AUTH_ERROR),
        },
        _ if cache.needs_auth(client) => return access::deny_binary(header, reply),
        Op::Noop => Ok(""),
        _ => Err(Status::UNKNOWN_COMMAND),
    };
    match result {
        Ok(text) => reply.binary(header, Status::OK, 0, [&[], &[]], Arg::new(text.as_bytes())),
        Err(status) => reply.binary_status(header, status),
    }
    if header.op() == Op::Quit { Outcome::Close } else { Outcome::Done }
}
