//! Client-side caching: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO, and PINION SYNC.

use bytes::Bytes;
use cache::dispatch::{Cache, Job, Outcome, SyncJob, tracking};
use cache::session::{Caching, ClientTracking, TrackingMode};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::{Arg, Reply, Version};

use crate::connection::client::SUBCOMMAND;

/// The options of CLIENT TRACKING ON.
#[derive(Default)]
struct Options {
    redirect: Option<u64>,
    prefixes: Vec<Bytes>,
    by_prefix: bool,
    opt_in: bool,
    opt_out: bool,
    is_noloop: bool,
}

impl Options {
    fn parse(args: &[Arg<'_>]) -> Result<Options, CommandError> {
        let (mut options, mut rest) = (Options::default(), args);
        while let [option, more @ ..] = rest {
            rest = more;
            match (option.bytes().to_ascii_lowercase().as_slice(), more) {
                (b"redirect", [id, more @ ..]) => {
                    if options.redirect.is_some() {
                        return Err(CommandError::text("ERR A client can only redirect to a single other client"));
                    }
                    let id = number::parse(id.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                    // Map a negative ID to `u64::MAX`, which no client has. ID 0 means no redirection.
                    options.redirect = Some(u64::try_from(id).unwrap_or(u64::MAX)).filter(|id| *id > 0);
                    rest = more;
                }
                (b"prefix", [prefix, more @ ..]) => {
                    options.prefixes.push(Bytes::copy_from_slice(prefix.bytes()));
                    rest = more;
                }
                (b"bcast", _) => options.by_prefix = true,
                (b"optin", _) => options.opt_in = true,
                (b"optout", _) => options.opt_out = true,
                (b"noloop", _) => options.is_noloop = true,
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }

    fn scope(&self) -> Result<TrackingMode, CommandError> {
        match (self.by_prefix, self.opt_in, self.opt_out) {
            (false, ..) if !self.prefixes.is_empty() => {
                Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"))
            }
            (true, false, false) => Ok(TrackingMode::Broadcast),
            (true, ..) => Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST")),
            (_, true, true) => Err(CommandError::text("ERR You can't specify both OPTIN mode and OPTOUT mode")),
            (_, true, _) => Ok(TrackingMode::OptIn),
            (_, _, true) => Ok(TrackingMode::OptOut),
            (false, false, false) => Ok(TrackingMode::Default),
        }
    }
}

/// Options up to this size are never refused for lack of memory.
const EXEMPT_BYTES: usize = 1024;

pub(crate) const CLIENT_TRACKING: Spec = Spec {
    name: "client|tracking",
    arity: -3,
    syntax: "<status: ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] \
             [NOLOOP]",
    flags: SUBCOMMAND.flags | flag::BARRIER | flag::QUERIES_CORES,
    since: "6.0.0",
    summary: "Turns invalidation messages for client-side caching on or off.",
    complexity: "O(1)",
    ..SUBCOMMAND
};

pub(crate) fn tracking(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let options = Options::parse(call.args_from(3))?;
    match call.arg(2).to_ascii_lowercase().as_slice() {
        b"on" => {}
        b"off" => {
            cache.disable_tracking(call.client);
            reply.ok();
            return Ok(Outcome::Done);
        }
        _ => return Err(CommandError::SYNTAX),
    }
    let scope = options.scope()?;
    let before = cache.clients.get(call.client).tracking.as_deref();
    if let Some(before) = before {
        let switched = match (before.scope, scope) {
            (TrackingMode::OptIn, TrackingMode::OptOut) | (TrackingMode::OptOut, TrackingMode::OptIn) => {
                Some("OPTIN/OPTOUT mode")
            }
            (old, new) => {
                ((old == TrackingMode::Broadcast) != (new == TrackingMode::Broadcast)).then_some("BCAST mode on/off")
            }
        };
        if let Some(what) = switched {
            return Err(CommandError::new(format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )));
        }
    }
    let known = before.map(|state| state.prefixes.clone()).unwrap_or_default();
    let mut prefixes = [&known[..], &options.prefixes].concat();
    if scope == TrackingMode::Broadcast && prefixes.is_empty() {
        prefixes.push(Bytes::new());
    }
    let Options { redirect, is_noloop, .. } = options;
    let state =
        ClientTracking { scope, is_noloop, redirect, is_redirect_broken: false, prefixes, caching: Caching::default() };
    if state.held_bytes() > EXEMPT_BYTES {
        cache.check_subscription_room(state.held_bytes() - before.map_or(0, ClientTracking::held_bytes))?;
    }
    check_prefixes(&known, &options.prefixes)?;
    Ok(tracking::enable(cache, call.client, call.command, state))
}

pub(crate) const PINION_SYNC: Spec = Spec {
    name: "pinion|sync",
    arity: -2,
    syntax: "[WITHCLASSES]",
    flags: flag::NOSCRIPT | flag::NO_MULTI | flag::FAST | flag::BARRIER | flag::SKIP_MONITOR | flag::SKIP_SLOWLOG,
    since: "8.0.0",
    summary: "Replies after the invalidations of all writes that were acknowledged before it arrived.",
    complexity: "O(N) where N is the number of cores",
    ..SUBCOMMAND
};

pub(crate) fn sync(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let wants_classes = match call.args_from(2) {
        [] => false,
        [option] if option.bytes().eq_ignore_ascii_case(b"withclasses") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let session = cache.clients.get(call.client);
    if session.version() != Version::Resp3 || session.tracking.as_ref().is_none_or(|it| it.redirect.is_some()) {
        return Err(CommandError::text("ERR PINION SYNC needs HELLO 3, and CLIENT TRACKING ON without REDIRECT"));
    }
    if cache.is_replica() {
        return Err(CommandError::text("READONLY a replica cannot confirm that a cache is current; use its primary"));
    }
    // With a lease now, no other node has acknowledged a write to a slot that this one takes for its own.
    cache.cluster.check_leased().map_err(|error| error.into_error(&cache.cluster, &cache.settings, false))?;
    Ok(Outcome::Job(Box::new(Job::event(SyncJob { round: None, wants_classes }))))
}

/// Rejects overlapping prefixes: a key may match at most one prefix per client.
fn check_prefixes(known: &[Bytes], given: &[Bytes]) -> Result<(), CommandError> {
    let overlaps = |a: &Bytes, b: &Bytes| a.starts_with(b) || b.starts_with(a);
    let error = |prefix: &Bytes, other: &Bytes, which: &str| {
        let [prefix, other] = [prefix, other].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        CommandError::new(format!(
            "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not \
             overlap."
        ))
    };
    // In sorted order, a prefix that overlaps with any other also overlaps with a neighbor.
    let mut sorted = Vec::from_iter(given.iter().zip(0_usize..));
    sorted.sort_unstable();
    if let Some(&[one, other]) = sorted.array_windows().find(|[one, other]| overlaps(one.0, other.0)) {
        let (first, second) = if one.1 < other.1 { (one.0, other.0) } else { (other.0, one.0) };
        return Err(error(first, second, "another provided"));
    }
    for other in known {
        let at = sorted.partition_point(|(prefix, _)| *prefix < other);
        if let Some((prefix, _)) = sorted.iter().skip(at.saturating_sub(1)).take(2).find(|it| overlaps(it.0, other)) {
            return Err(error(prefix, other, "an existing"));
        }
    }
    Ok(())
}

pub(crate) const CLIENT_CACHING: Spec = Spec {
    name: "client|caching",
    arity: 3,
    syntax: "<mode: YES | NO>",
    since: "6.0.0",
    summary: "Sets whether the keys read by the next command are tracked.",
    ..SUBCOMMAND
};

pub(crate) fn caching(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    // Inside EXEC, CLIENT CACHING applies to the rest of the transaction instead of only the next command.
    let given = if cache.shards.is_group_held() { Caching::Active } else { Caching::Given };
    let Some(state) = &mut cache.clients.get_mut(call.client).tracking else {
        return Err(CommandError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
             enabled",
        ));
    };
    match (call.arg(2).to_ascii_lowercase().as_slice(), state.scope) {
        (b"yes", TrackingMode::OptIn) | (b"no", TrackingMode::OptOut) => state.caching = given,
        (b"yes", _) => {
            let text = "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
            return Err(CommandError::text(text));
        }
        (b"no", _) => {
            let text = "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
            return Err(CommandError::text(text));
        }
        _ => return Err(CommandError::SYNTAX),
    }
    reply.ok();
    Ok(())
}

/// The ID of the client that receives the invalidations: 0 if not redirected, -1 if tracking is off.
fn redirect_of(state: Option<&ClientTracking>) -> i64 {
    state.map_or(-1, |state| state.redirect.unwrap_or_default() as i64)
}

pub(crate) const CLIENT_GETREDIR: Spec = Spec {
    name: "client|getredir",
    arity: 2,
    since: "6.0.0",
    summary: "Returns the ID of the client that receives this connection's invalidation messages.",
    ..SUBCOMMAND
};

pub(crate) fn getredir(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply.integer(redirect_of(cache.clients.get(call.client).tracking.as_deref()));
}

pub(crate) const CLIENT_TRACKINGINFO: Spec = Spec {
    name: "client|trackinginfo",
    arity: 2,
    since: "6.2.0",
    summary: "Returns the client tracking settings of the connection.",
    ..SUBCOMMAND
};

pub(crate) fn trackinginfo(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let state = cache.clients.get(call.client).tracking.as_deref();
    let mut flags = vec![if state.is_some() { "on" } else { "off" }];
    if let Some(state) = state {
        let (scope, caching) = match state.scope {
            TrackingMode::Default => ("", ""),
            TrackingMode::OptIn => ("optin", "caching-yes"),
            TrackingMode::OptOut => ("optout", "caching-no"),
            TrackingMode::Broadcast => ("bcast", ""),
        };
        let is_given = state.caching != Caching::NotGiven;
        let more = [
            (true, scope),
            (is_given, caching),
            (state.is_noloop, "noloop"),
            (state.is_redirect_broken, "broken_redirect"),
        ];
        flags.extend(more.iter().filter(|(is_on, flag)| *is_on && !flag.is_empty()).map(|(_, flag)| *flag));
    }
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect_of(state));
    reply.bulk(b"prefixes");
    let prefixes = state.map_or(&[][..], |state| &state.prefixes);
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    /// Client 1 has tracking on, and client 2 modifies the keys.
    fn rig(tracking: &str) -> Rig {
        // Test without the SSD tier: evicting a key to it would send an invalidation too.
        let mut rig = Rig::new().in_memory();
        rig.check(&[("HELLO 3", "..."), (&format!("CLIENT TRACKING ON {tracking}"), "+OK")]);
        rig.switch_client();
        rig
    }

    #[test]
    fn sync_needs_a_connection_that_gets_its_own_invalidations() {
        let refusal = ("PINION SYNC", "-ERR PINION SYNC needs HELLO 3, and CLIENT TRACKING ON without REDIRECT");
        let mut rig = rig("BCAST");
        rig.check(&[refusal, ("CLIENT TRACKING ON", "+OK"), refusal, ("HELLO 3", "...")]);
        rig.check(&[("CLIENT TRACKING ON REDIRECT 1", "+OK"), refusal, ("CLIENT TRACKING OFF", "+OK"), refusal]);
    }

    #[test]
    fn a_client_gets_one_invalidation_per_key_it_read() {
        let mut rig = rig("");
        rig.check(&[("MSET a 1 b 1 c 1", "+OK")]);
        rig.check_messages(&[]);
        rig.switch_to(1);
        rig.check(&[("MGET a b", "['1' '1']"), ("GET none", "null"), ("DBSIZE", "...")]);
        rig.switch_to(2);
        rig.check(&[("SET a 2", "+OK"), ("SET a 3", "+OK"), ("SET c 2", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' ['a']]")]);
        rig.check(&[("SET none 1", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' ['none']]")]);
        rig.check(&[("DEL b", ":1")]);
        rig.check_messages(&[(1, "['invalidate' ['b']]")]);
    }

    #[test]
    fn expiry_and_flush_send_invalidations() {
        let mut rig = rig("");
        rig.check(&[("SET a 1 PX 5", "+OK"), ("SET b 1", "+OK")]);
        rig.switch_to(1);
        rig.check(&[("GET a", "'1'"), ("GET b", "'1'")]);
        rig.advance_ms(10);
        rig.maintain();
        rig.check_messages(&[(1, "['invalidate' ['a']]")]);
        rig.check(&[("FLUSHALL", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' null]")]);
        rig.check(&[("SWAPDB 0 1", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' null]")]);
    }

    #[test]
    fn optin_and_optout_select_the_tracked_keys() {
        let mut rig = rig("OPTIN NOLOOP");
        rig.switch_to(1);
        rig.check(&[("GET a", "null"), ("CLIENT CACHING YES", "+OK"), ("CLIENT SETNAME a", "+OK")]);
        rig.check(&[("GET b", "null"), ("GET c", "null")]);
        rig.check(&[("CLIENT CACHING YES", "+OK"), ("MULTI", "+OK"), ("GET d", "+QUEUED"), ("GET e", "+QUEUED")]);
        rig.check(&[("EXEC", "[null null]"), ("SET b 1", "+OK")]);
        rig.check_messages(&[]);
        rig.switch_to(2);
        rig.check(&[("SET a 1", "+OK"), ("SET c 1", "+OK"), ("SET d 1", "+OK"), ("SET e 1", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' ['d']]"), (1, "['invalidate' ['e']]")]);
    }

    #[test]
    fn bcast_invalidates_prefixes_regardless_of_reads() {
        let mut rig = rig("BCAST PREFIX a: PREFIX b: NOLOOP");
        rig.check(&[("SET a:1{t} 1", "+OK"), ("SET a:2{t} 1", "+OK"), ("SET c:1 1", "+OK"), ("SET b:1{t} 1", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' ['a:1{t}' 'a:2{t}']]"), (1, "['invalidate' ['b:1{t}']]")]);
        rig.switch_to(1);
        rig.check(&[("SET a:1{t} 1", "+OK")]);
        rig.check_messages(&[]);
        rig.check(&[
            ("CLIENT TRACKINGINFO", "{'flags' <'on' 'bcast' 'noloop'> 'redirect' :0 'prefixes' ['a:' 'b:']}"),
            ("CLIENT TRACKING ON BCAST PREFIX a", "..."),
            ("CLIENT TRACKING OFF", "+OK"),
            ("CLIENT GETREDIR", ":-1"),
        ]);
        rig.switch_to(2);
        rig.check(&[("SET a:1{t} 1", "+OK")]);
        rig.check_messages(&[]);
    }

    /// The tracking table is dropped once no client needs it. That must not send invalidations.
    #[test]
    fn dropping_tracked_reads_does_not_invalidate_prefixes() {
        let mut rig = rig("");
        rig.switch_to(1);
        rig.check(&[("GET a", "null"), ("CLIENT TRACKING OFF", "+OK"), ("CLIENT TRACKING ON BCAST", "+OK")]);
        rig.sample();
        rig.check_messages(&[]);
    }

    #[test]
    fn invalidations_are_redirected_to_another_client() {
        let mut rig = Rig::new();
        rig.check(&[("SUBSCRIBE __redis__:invalidate", "...")]);
        rig.switch_client();
        rig.check(&[("CLIENT TRACKING ON REDIRECT 1", "+OK"), ("CLIENT GETREDIR", ":1"), ("GET a", "nil")]);
        rig.check(&[("SET a 1", "+OK")]);
        rig.check_messages(&[(1, "['message' '__redis__:invalidate' ['a']]")]);
        rig.check(&[("HELLO 3", "..."), ("GET a", "'1'")]);
        rig.disconnect(1);
        rig.check(&[("SET a 2", "+OK")]);
        rig.check_messages(&[(2, "['tracking-redir-broken' :1]")]);
        rig.check(&[("CLIENT TRACKINGINFO", "{'flags' <'on' 'broken_redirect'> 'redirect' :1 'prefixes' []}")]);
    }

    #[test]
    fn reads_in_scripts_and_transactions_are_tracked() {
        let mut rig = rig("");
        rig.switch_to(1);
        rig.check(&[("EVAL 'redis.call(\"set\", \"a\", 1) return redis.call(\"get\", \"b\")' 2 a b", "null")]);
        rig.check(&[("SET a 2", "+OK"), ("SET b 2", "+OK")]);
        rig.check_messages(&[(1, "['invalidate' ['b']]")]);
    }

    #[test]
    fn tracking_validates_its_options() {
        let switch = "before disabling tracking for this client, and then re-enabling it with a different mode.";
        check(&[
            ("CLIENT TRACKING", "-ERR wrong number of arguments for 'client|tracking' command"),
            ("CLIENT TRACKING maybe", "-ERR syntax error"),
            ("CLIENT TRACKING ON FOO", "-ERR syntax error"),
            ("CLIENT TRACKING ON PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled"),
            ("CLIENT TRACKING ON OPTIN OPTOUT", "-ERR You can't specify both OPTIN mode and OPTOUT mode"),
            ("CLIENT TRACKING ON BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible with BCAST"),
            ("CLIENT TRACKING ON REDIRECT 99", "-ERR The client ID you want redirect to does not exist"),
            ("CLIENT TRACKINGINFO", "['flags' ['off'] 'redirect' :-1 'prefixes' []]"),
            (
                "CLIENT TRACKING ON BCAST PREFIX foo PREFIX fo",
                "-ERR Prefix 'foo' overlaps with another provided prefix 'fo'. Prefixes for a single client must not \
                 overlap.",
            ),
            (
                "CLIENT CACHING YES",
                "-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
                 enabled",
            ),
            ("CLIENT TRACKING ON OPTOUT", "+OK"),
            ("CLIENT CACHING NO", "+OK"),
            ("CLIENT CACHING YES", "-ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
            ("CLIENT TRACKING ON BCAST", &format!("-ERR You can't switch BCAST mode on/off {switch}")),
            ("CLIENT TRACKING ON OPTIN", &format!("-ERR You can't switch OPTIN/OPTOUT mode {switch}")),
        ]);
    }
}
