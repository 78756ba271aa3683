//! memcached's ASCII authentication: the first request is a `set` of any key, with the value `user password`.

use protocol::memcache::split_value;
use protocol::{Reply, Request};

use crate::acl::NODE_USER;
use crate::dispatch::{Cache, Outcome, access};
use crate::session::ClientIndex;
use crate::verbs::Verb;

/// No user has this name, because it contains a space.
const UNKNOWN_USER: &[u8] = b"(unknown user)";

/// Handles a request of an unauthenticated client.
#[cold]
pub(super) fn first_request(
    cache: &mut Cache,
    client: ClientIndex,
    verb: Verb,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let (words, value) = split_value(request);
    if verb == Verb::Quit || super::is_too_short(words) {
        return Outcome::Close;
    }
    let answer: &[u8] = match (verb, value) {
        (Verb::Set, Some(value)) => {
            let mut parts = value.bytes().splitn(2, |&byte| byte == b' ');
            // A client without credentials sends an ordinary value here, which must stay out of ACL LOG.
            let is_user = |name: &[u8]| name == NODE_USER.as_bytes() || cache.acl.users.get(name).is_some();
            let user = parts.next().map(|name| if is_user(name) { name } else { UNKNOWN_USER });
            match (user, parts.next()) {
                (Some(user), Some(password)) if log_in(cache, client, [user, password]) => b"STORED",
                (Some(_), Some(_)) => b"CLIENT_ERROR authentication failure",
                (_, None) | (None, _) => b"CLIENT_ERROR bad authentication token format",
            }
        }
        _ => b"CLIENT_ERROR unauthenticated",
    };
    reply.memcache_line(answer);
    Outcome::Done
}

/// Authenticates a client with a user's name and password.
pub(super) fn log_in(cache: &mut Cache, client: ClientIndex, credentials: [&[u8]; 2]) -> bool {
    let is_right = access::authenticate(cache, client, b"AUTH", credentials).is_ok();
    let counters = &mut cache.memcache.counters;
    counters.auth_commands += 1;
    counters.auth_errors += u64::from(!is_right);
    is_right
}
