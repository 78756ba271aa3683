//! The CLIENT subcommands that describe, configure and list connections.

use std::ops::Range;
use std::sync::Arc;

use cache::dispatch::{Cache, Gather, Outcome, blocking};
use cache::session::{LISTED_PER_STEP, Session, UnblockReason, mode};
use interface::spec::{Command, Spec, category, flag};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};
use keyspace::BYTES_PER_WORK;
use protocol::Reply;

use crate::connection::client_filter::{Dialect, Filter};

pub(crate) const CLIENT: Spec = Spec {
    name: "client",
    arity: -2,
    group: "connection",
    since: "2.4.0",
    summary: "A container for connection commands.",
    ..Spec::PLAIN
};

pub(crate) const SUBCOMMAND: Spec = Spec {
    flags: flag::NOSCRIPT | flag::LOADING | flag::STALE,
    categories: category::CONNECTION,
    group: "connection",
    ..Spec::PLAIN
};

pub(crate) const CLIENT_ID: Spec =
    Spec { name: "client|id", arity: 2, since: "5.0.0", summary: "Returns the ID of the connection.", ..SUBCOMMAND };

pub(crate) fn id(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply.integer(cache.clients.get(call.client).id() as i64);
}

pub(crate) const CLIENT_GETNAME: Spec = Spec {
    name: "client|getname",
    arity: 2,
    since: "2.6.9",
    summary: "Returns the name of the connection, or null if it has none.",
    ..SUBCOMMAND
};

pub(crate) fn getname(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    match cache.clients.get(call.client).name() {
        "" => reply.null(),
        name => reply.bulk(name.as_bytes()),
    }
}

pub(crate) const CLIENT_SETNAME: Spec = Spec {
    name: "client|setname",
    arity: 3,
    syntax: "connection-name",
    since: "2.6.9",
    summary: "Sets the name of the connection.",
    ..SUBCOMMAND
};

pub(crate) fn setname(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let name = check_name(call.arg(2), "Client names")?;
    cache.check_name_room(name.as_bytes())?;
    cache.clients.get_mut(call.client).set_name(name);
    cache.clients.recount(call.client);
    reply.ok();
    Ok(())
}

pub(crate) const CLIENT_SETINFO: Spec = Spec {
    name: "client|setinfo",
    arity: 4,
    syntax: "<attr: LIB-NAME libname | LIB-VER libver>",
    since: "7.2.0",
    summary: "Records the name or version of the client library.",
    ..SUBCOMMAND
};

pub(crate) fn setinfo(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (option, value) = (call.arg(2), call.arg(3));
    cache.check_name_room(value)?;
    let session = cache.clients.get_mut(call.client);
    if option.eq_ignore_ascii_case(b"lib-name") {
        session.set_library_name(check_name(value, "lib-name")?);
    } else if option.eq_ignore_ascii_case(b"lib-ver") {
        session.set_library_version(check_name(value, "lib-ver")?);
    } else {
        let option = String::from_utf8_lossy(option);
        return Err(CommandError::new(format!("ERR Unrecognized option '{option}'")));
    }
    cache.clients.recount(call.client);
    reply.ok();
    Ok(())
}

pub(crate) const CLIENT_LIST: Spec = Spec {
    name: "client|list",
    arity: -2,
    syntax: "[client-type: TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]] \
             [USER username] [addr: ADDR ip:port] [laddr: LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] \
             [NAME name] [IDLE idle] [FLAGS flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db] [CAPA capa] [IP ip]",
    flags: SUBCOMMAND.flags | flag::ADMIN | flag::BARRIER | flag::QUERIES_CORES | flag::REPORTS_BUFFERS,
    tips: &["nondeterministic_output"],
    since: "2.4.0",
    summary: "Returns information about client connections. The prefix NOT- negates a filter.",
    complexity: "O(N) where N is the number of connections",
    ..SUBCOMMAND
};

pub(crate) fn list(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let dialect = Dialect { skips_caller: false, bad_id: "ERR Invalid client ID" };
    let filter = Filter::parse(call.args_from(2), dialect, cache.clients.get(call.client).id(), &cache.acl.users)?;
    let filter = Arc::new(filter);
    let own = Arc::clone(&filter);
    cache.gather(
        call.command,
        reply,
        move |cache| Page::of(cache, &own, 0),
        |cache, pages, reply| continue_list(cache, filter, (Vec::new(), 0), pages, reply),
    )
}

/// What one core adds to CLIENT LIST in one step.
struct Page {
    text: String,
    /// The ID of each client, and where its line is.
    lines: Vec<(u64, Range<usize>)>,
    is_last: bool,
}

impl Page {
    /// Describes the next clients from index `from` on.
    fn of(cache: &Cache, filter: &Filter, from: usize) -> Page {
        let to = from + LISTED_PER_STEP;
        let mut page = Page { text: String::new(), lines: Vec::new(), is_last: to >= cache.clients.index_bound() };
        for session in cache.clients.in_range([from, to]).filter(|session| filter.matches(session, cache.now)) {
            let start = page.text.len();
            page.text.extend([&session.line(cache.now), &session.wait_fields(cache.now), "\n"]);
            page.lines.push((session.id(), start..page.text.len()));
        }
        page
    }
}

/// Asks the cores for the pages after those from index `from` on, or replies if there are none.
fn continue_list(
    cache: &mut Cache,
    filter: Arc<Filter>,
    (mut pages, from): (Vec<Page>, usize),
    latest: Vec<Page>,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let (is_complete, next) = (latest.iter().all(|page| page.is_last), from + LISTED_PER_STEP);
    pages.extend(latest.into_iter().filter(|page| !page.lines.is_empty()));
    if !is_complete {
        let own = Arc::clone(&filter);
        let gather =
            Gather::new(Some(Command::CLIENT_LIST), cache.shards.all_cores(), move |it| Page::of(it, &own, next));
        let gather = gather.showing_clients([next, next + LISTED_PER_STEP]);
        return Ok(gather
            .then(move |cache, latest, reply| continue_list(cache, filter, (pages, next), latest, reply))
            .later());
    }
    let bytes: usize = pages.iter().map(|page| page.text.len()).sum();
    reply_in_steps(reply, &[], Cost::of(bytes / BYTES_PER_WORK), move |_, out| {
        let lines = pages.iter().flat_map(|page| page.lines.iter().map(|(id, at)| (*id, &page.text[at.clone()])));
        let mut lines: Vec<(u64, &str)> = lines.inspect(|_| out.stepper.spend(1)).collect();
        lines.sort_unstable_by_key(|(id, _)| {
            out.stepper.spend(1);
            *id
        });
        out.begin_verbatim("txt", bytes);
        for (_, line) in lines {
            out.raw(line.as_bytes());
            out.check(CommandError::TOO_MANY_ELEMENTS)?;
        }
        out.end_bulk();
        Ok(())
    })?;
    Ok(Outcome::Done)
}

pub(crate) const CLIENT_INFO: Spec = Spec {
    name: "client|info",
    arity: 2,
    flags: SUBCOMMAND.flags | flag::BARRIER | flag::REPORTS_BUFFERS,
    tips: &["nondeterministic_output"],
    since: "6.2.0",
    summary: "Returns the CLIENT LIST line of this connection.",
    ..SUBCOMMAND
};

pub(crate) fn client_info(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let line = cache.clients.get(call.client).line(cache.now);
    reply.verbatim("txt", &(line + "\n"));
}

pub(crate) const CLIENT_REPLY: Spec = Spec {
    name: "client|reply",
    arity: 3,
    syntax: "<action: ON | OFF | SKIP>",
    since: "3.2.0",
    summary: "Turns replies on or off, or skips the next reply.",
    ..SUBCOMMAND
};

pub(crate) fn reply(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let session = cache.clients.get_mut(call.client);
    match call.arg(2).to_ascii_lowercase().as_slice() {
        b"on" => {
            session.set_mode(mode::SILENT | mode::SKIPPED, false);
            reply.ok();
        }
        b"off" => session.set_mode(mode::SILENT, true),
        b"skip" if session.modes() & mode::SILENT == 0 => session.set_mode(mode::SKIP_NEXT, true),
        b"skip" => {}
        _ => return Err(CommandError::SYNTAX),
    }
    Ok(())
}

pub(crate) const CLIENT_UNBLOCK: Spec = Spec {
    name: "client|unblock",
    arity: -3,
    syntax: "client-id [unblock-type: TIMEOUT | ERROR]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::QUERIES_CORES,
    since: "5.0.0",
    summary: "Unblocks a blocked client, as if it had timed out or with an error.",
    ..SUBCOMMAND
};

pub(crate) fn unblock(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let how = match call.args_from(3) {
        [] => UnblockReason::Timeout,
        [reason] if reason.bytes().eq_ignore_ascii_case(b"timeout") => UnblockReason::Timeout,
        [reason] if reason.bytes().eq_ignore_ascii_case(b"error") => UnblockReason::Error,
        _ => return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let id = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    // A client held by CLIENT PAUSE cannot be unblocked.
    let is_blocked = move |session: &Session| i64::try_from(session.id()) == Ok(id) && session.can_be_unblocked();
    let unblock = move |cache: &mut Cache| {
        let found = cache.clients.iter().find(|(_, session)| is_blocked(session)).map(|(client, _)| client);
        found.is_some_and(|client| blocking::unblock(cache, client, how))
    };
    cache.gather(call.command, reply, unblock, |_, found, reply| {
        reply.integer(i64::from(found.contains(&true)));
        Ok(Outcome::Done)
    })
}

pub(crate) const CLIENT_NO_EVICT: Spec = Spec {
    name: "client|no-evict",
    arity: 3,
    syntax: "<enabled: ON | OFF>",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE,
    since: "7.0.0",
    summary: "Sets the no-evict flag of the connection. Pinion does not evict clients.",
    ..SUBCOMMAND
};

pub(crate) fn no_evict(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cache.clients.get_mut(call.client).is_no_evict = on_or_off(call.arg(2))?;
    reply.ok();
    Ok(())
}

pub(crate) const CLIENT_NO_TOUCH: Spec = Spec {
    name: "client|no-touch",
    arity: 3,
    syntax: "<enabled: ON | OFF>",
    since: "7.2.0",
    summary: "Sets whether this connection's reads count as accesses for eviction.",
    ..SUBCOMMAND
};

pub(crate) fn no_touch(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let on = on_or_off(call.arg(2))?;
    cache.clients.get_mut(call.client).set_mode(mode::NO_TOUCH, on);
    reply.ok();
    Ok(())
}

pub(crate) const CLIENT_CAPA: Spec = Spec {
    name: "client|capa",
    arity: -3,
    syntax: "capability [capability ...]",
    since: "8.0.0",
    summary: "Declares client capabilities. They have no effect, except on the CAPA filter.",
    ..SUBCOMMAND
};

pub(crate) fn capa(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let is_declared = call.args_from(2).iter().any(|name| name.bytes().eq_ignore_ascii_case(b"redirect"));
    cache.clients.get_mut(call.client).accepts_redirects |= is_declared;
    reply.ok();
}

fn on_or_off(word: &[u8]) -> Result<bool, CommandError> {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(CommandError::SYNTAX),
    }
}

/// Checks that `name` is safe to print as a CLIENT LIST field. `what` names it in the error.
pub(crate) fn check_name<'a>(name: &'a [u8], what: &str) -> Result<&'a str, CommandError> {
    let error = || CommandError::new(format!("ERR {what} cannot contain spaces, newlines or special characters."));
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(error());
    }
    std::str::from_utf8(name).map_err(|_| error())
}

pub(crate) const CLIENT_HELP: Spec = Spec {
    name: "client|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn a_connection_describes_itself() {
        check(&[
            ("CLIENT ID", ":1"),
            ("CLIENT GETNAME", "nil"),
            ("CLIENT SETNAME bob", "+OK"),
            ("CLIENT GETNAME", "'bob'"),
            ("CLIENT SETNAME 'b b'", "-ERR Client names cannot contain spaces, newlines or special characters."),
            ("CLIENT SETNAME ''", "+OK"),
            ("CLIENT GETNAME", "nil"),
            ("CLIENT SETINFO LIB-NAME test", "+OK"),
            ("CLIENT SETINFO lib-ver 1.0", "+OK"),
            ("CLIENT SETINFO lib-ver '1 0'", "-ERR lib-ver cannot contain spaces, newlines or special characters."),
            ("CLIENT SETINFO foo 1.0", "-ERR Unrecognized option 'foo'"),
            ("CLIENT SETNAME", "-ERR wrong number of arguments for 'client|setname' command"),
            ("CLIENT", "-ERR wrong number of arguments for 'client' command"),
            ("CLIENT FOO", "-ERR unknown subcommand 'FOO'. Try CLIENT HELP."),
        ]);
    }

    #[test]
    fn client_reply_turns_replies_off_and_on() {
        check(&[
            ("CLIENT REPLY OFF", ""),
            ("PING", ""),
            ("FOO", ""),
            ("KEYS *", ""),
            ("CLIENT REPLY SKIP", ""),
            ("CLIENT REPLY ON", "+OK"),
            ("PING", "+PONG"),
            ("CLIENT REPLY SKIP", ""),
            ("FOO", ""),
            ("PING", "+PONG"),
            ("CLIENT REPLY SKIP", ""),
            ("CLIENT REPLY ON", "+OK"),
            ("CLIENT REPLY OFF", ""),
            ("RESET", "+RESET"),
            ("PING", "+PONG"),
            ("CLIENT REPLY FOO", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn no_touch_reads_do_not_update_access_time() {
        let mut rig = Rig::new();
        let frequency = |rig: &mut Rig| rig.run("OBJECT FREQ k");
        rig.check(&[("SET k v", "+OK"), ("CLIENT NO-TOUCH ON", "+OK"), ("CLIENT NO-TOUCH x", "-ERR syntax error")]);
        let before = frequency(&mut rig);
        rig.check(&[("GET k", "'v'"), ("GET k", "'v'")]);
        assert_eq!(frequency(&mut rig), before);
        rig.check(&[("CLIENT NO-TOUCH OFF", "+OK"), ("CLIENT NO-EVICT ON", "+OK")]);
        assert!(rig.run("CLIENT LIST").contains("flags=e "));
        rig.check(&[("CLIENT NO-EVICT x", "-ERR syntax error")]);
    }

    /// Regression test: under NO-TOUCH, TOUCH did not touch keys that other cores own.
    #[test]
    fn touch_overrides_no_touch_on_any_core() {
        let mut rig = Rig::new().in_memory();
        rig.check(&[("MSET key:1 1 key:2 2 key:3 3", "+OK"), ("CLIENT NO-TOUCH ON", "+OK")]);
        rig.check(&[("MGET key:1 key:2 key:3", "['1' '2' '3']"), ("OBJECT FREQ key:1", ":0")]);
        rig.check(&[("TOUCH key:1 key:2 key:3", ":3"), ("TOUCH key:3", ":1")]);
        rig.check(&[("OBJECT FREQ key:1", ":1"), ("OBJECT FREQ key:2", ":1"), ("OBJECT FREQ key:3", ":2")]);
        let script = "EVAL redis.call('touch',KEYS[1])redis.call('get',KEYS[1]) 1 key:1";
        rig.check(&[(script, "nil"), ("OBJECT FREQ key:1", ":2")]);
    }

    #[test]
    fn client_list_covers_all_cores() {
        let mut rig = Rig::on_cores(3);
        (0..6).for_each(|_| rig.connect_another());
        let ids = |text: &str| -> Vec<String> {
            text.split("id=").skip(1).map(|rest| rest.split(' ').next().unwrap_or_default().to_owned()).collect()
        };
        assert_eq!(ids(&rig.run("CLIENT LIST")), ["1", "2", "3", "4", "5", "6", "7"]);
        assert_eq!(ids(&rig.run("CLIENT LIST ID 6 2 99")), ["2", "6"]);
        rig.check(&[("MULTI", "+OK"), ("CLIENT LIST", "+QUEUED")]);
        assert_eq!(ids(&rig.run("EXEC")).len(), 7);
    }

    #[test]
    fn client_list_has_one_line_per_client() {
        let mut rig = Rig::new();
        rig.check(&[("CLIENT SETNAME bob", "+OK"), ("SELECT 3", "+OK")]);
        rig.advance_ms(2500);
        rig.check(&[(
            "CLIENT LIST",
            "'id=1 addr=127.0.0.1:50001 laddr=127.0.0.1:6379 fd=8 name=bob age=2 idle=0 flags=N db=3 sub=0 psub=0 \
             ssub=0 multi=-1 watch=0 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 \
             tot-mem=0 events=r cmd=client|list user=default redir=-1 resp=2 lib-name= \
             lib-ver= tot-net-in=0 tot-net-out=0 tot-cmds=3\n'",
        )]);
        rig.connect_another();
        let both = rig.run("CLIENT LIST");
        assert_eq!(both.matches("id=").count(), 2);
        assert!(both.contains("cmd=NULL"));
        rig.check(&[
            ("CLIENT LIST TYPE pubsub", "''"),
            ("CLIENT LIST ID 7", "''"),
            ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'"),
            ("CLIENT LIST ID x", "-ERR Invalid client ID"),
            ("CLIENT LIST ID", "-ERR syntax error"),
            ("CLIENT LIST FOO", "-ERR syntax error"),
        ]);
        assert!(rig.run("CLIENT LIST ID 2 3").starts_with("'id=2 "));
        assert!(rig.run("CLIENT INFO").starts_with("'id=1 "));
    }
}
