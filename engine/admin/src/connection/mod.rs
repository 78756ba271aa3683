//! Connection commands: PING, ECHO, SELECT, HELLO, AUTH, RESET and QUIT.

pub(crate) mod client;
mod client_filter;
pub(crate) mod client_kill;
pub(crate) mod pause;
pub(crate) mod tracking;

use cache::acl::DEFAULT_USER;
use cache::dispatch::{Cache, Outcome, access, monitor, transaction};
use cache::session::mode;
use cache::stats::REDIS_VERSION;
use interface::spec::keys::follows;
use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
use keyspace::DATABASE_COUNT;
use protocol::{Reply, Version};

use crate::cluster;
use crate::connection::client::check_name;

const CONNECTION: Spec = Spec {
    flags: flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::FAST | flag::NO_AUTH | flag::ALLOW_BUSY,
    categories: category::CONNECTION,
    group: "connection",
    ..Spec::PLAIN
};

pub(crate) const PING: Spec = Spec {
    name: "ping",
    arity: -1,
    syntax: "[message]",
    flags: flag::FAST | flag::WHILE_SUBSCRIBED,
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    summary: "Returns PONG, or the message if one is given.",
    ..CONNECTION
};

pub(crate) fn ping(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match call.args_from(1) {
        // A RESP2 subscriber expects messages, so the reply is formatted as one.
        [] | [_] if cache.clients.get(call.client).is_in_subscriber_mode() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(call.args_from(1).first().map_or(b"", |text| text.bytes()));
        }
        [] => reply.simple("PONG"),
        [text] => match text.bytes().strip_prefix(keyspace::DICTIONARIES_PREFIX) {
            Some(update) if cache.is_replicated(call) => {
                cache.shards.follow_dictionaries(update);
                reply.simple("PONG");
            }
            _ => reply.bulk(text.bytes()),
        },
        _ => return Err(CommandError::arity(call.command)),
    }
    Ok(())
}

pub(crate) const ECHO: Spec = Spec {
    name: "echo",
    arity: 2,
    syntax: "message",
    flags: flag::LOADING | flag::STALE | flag::FAST,
    summary: "Returns the message.",
    ..CONNECTION
};

pub(crate) fn echo(_: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    match call.request.args()[1].as_large() {
        Some(large) => reply.large(large),
        None => reply.bulk(call.arg(1)),
    }
}

pub(crate) const SELECT: Spec = Spec {
    name: "select",
    arity: 2,
    syntax: "index",
    flags: flag::LOADING | flag::STALE | flag::FAST,
    summary: "Selects the database for this connection.",
    ..CONNECTION
};

pub(crate) fn select(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let number = number::parse(call.arg(1)).ok_or(CommandError::NOT_INTEGER)?;
    let number = i32::try_from(number).map_err(|_| CommandError::NOT_INT32)?;
    let database = usize::try_from(number).ok().filter(|&database| database < DATABASE_COUNT);
    let database = database.ok_or(CommandError::text("ERR DB index is out of range"))?;
    if database != 0 && cache.is_clustered() {
        return Err(CommandError::text("ERR SELECT is not allowed in cluster mode"));
    }
    cache.clients.get_mut(call.client).select(database);
    reply.ok();
    Ok(())
}

pub(crate) const QUIT: Spec = Spec {
    name: "quit",
    arity: -1,
    flags: CONNECTION.flags | flag::NO_QUEUE | flag::WHILE_SUBSCRIBED,
    summary: "Closes the connection after sending the pending replies.",
    ..CONNECTION
};

pub(crate) fn quit(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Outcome {
    cache.stop_pushes(call.client);
    reply.ok();
    Outcome::Close
}

pub(crate) const RESET: Spec = Spec {
    name: "reset",
    arity: 1,
    flags: CONNECTION.flags | flag::NO_QUEUE | flag::WHILE_SUBSCRIBED,
    since: "6.2.0",
    summary: "Resets the connection to its initial state.",
    ..CONNECTION
};

pub(crate) fn reset(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    access::log_out(cache, call.client);
    transaction::take(cache, call.client);
    transaction::unwatch(cache, call.client);
    monitor::stop(cache, call.client);
    cache.pubsub.unsubscribe_all(&mut cache.clients, call.client);
    cache.disable_tracking(call.client);
    // A push sent after this reply would be mistaken for the reply to the next command.
    cache.effects.forget_pushes(call.client);
    let session = cache.clients.get_mut(call.client);
    session.select(0);
    session.set_name("");
    session.set_version(Version::Resp2);
    session.set_mode(mode::SILENT | mode::SKIPPED | mode::NO_TOUCH, false);
    (session.reads_replicas, session.is_peer) = (false, false);
    cache.clients.recount(call.client);
    reply.set_version(Version::Resp2);
    reply.simple("RESET");
}

pub(crate) const AUTH: Spec = Spec {
    name: "auth",
    arity: -2,
    syntax: "[username] password",
    summary: "Authenticates the connection.",
    is_secret: |_, at| at > 0,
    ..CONNECTION
};

pub(crate) fn auth(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match call.args_from(1) {
        [_] if cache.acl.default_user().is_nopass() => {
            return Err(CommandError::text(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        [password] => access::authenticate(cache, call.client, b"AUTH", [DEFAULT_USER.as_bytes(), password.bytes()])?,
        [user, password] => access::authenticate(cache, call.client, b"AUTH", [user.bytes(), password.bytes()])?,
        _ => return Err(CommandError::SYNTAX),
    }
    reply.ok();
    Ok(())
}

/// The options of HELLO.
#[derive(Default)]
struct HelloOptions<'a> {
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

pub(crate) const HELLO: Spec = Spec {
    name: "hello",
    arity: -1,
    syntax: "[arguments: protover [AUTH username password] [SETNAME clientname]]",
    since: "6.0.0",
    summary: "Selects RESP2 or RESP3, and optionally authenticates and names the connection.",
    is_secret: |request, at| follows(request, at, "auth", 2),
    ..CONNECTION
};

pub(crate) fn hello(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let version = match call.args_from(1).first() {
        None => None,
        Some(text) => Some(parse_version(text.bytes())?),
    };
    let options = HelloOptions::parse(call)?;
    if let Some((user, password)) = options.credentials {
        access::authenticate(cache, call.client, b"HELLO", [user, password])?;
    }
    if cache.needs_auth(call.client) {
        return Err(CommandError::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    if let Some(name) = options.name {
        cache.check_name_room(name)?;
        cache.clients.get_mut(call.client).set_name(check_name(name, "Client names")?);
        cache.clients.recount(call.client);
    }
    let session = cache.clients.get_mut(call.client);
    if let Some(version) = version {
        if version != session.version() {
            cache.effects.translate_pushes(call.client, version);
        }
        cache.clients.get_mut(call.client).set_version(version);
        reply.set_version(version);
    }
    let id = cache.clients.get(call.client).id();
    reply_hello(id, cluster::mode(cache), if cache.is_replica() { "replica" } else { "master" }, reply);
    Ok(())
}

fn reply_hello(id: u64, mode: &str, role: &str, reply: &mut Reply<'_>) {
    reply.map(7);
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(match reply.version() {
        Version::Resp2 => 2,
        Version::Resp3 => 3,
    });
    reply.bulk(b"id");
    reply.integer(id as i64);
    for (field, value) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    crate::server::module::reply_modules(reply);
}

fn parse_version(text: &[u8]) -> Result<Version, CommandError> {
    match number::parse(text) {
        Some(2) => Ok(Version::Resp2),
        Some(3) => Ok(Version::Resp3),
        Some(_) => Err(CommandError::text("NOPROTO unsupported protocol version")),
        None => Err(CommandError::text("ERR Protocol version is not an integer or out of range")),
    }
}

impl<'a> HelloOptions<'a> {
    fn parse(call: &Call<'a>) -> Result<HelloOptions<'a>, CommandError> {
        let mut options = HelloOptions::default();
        let mut rest = call.args_from(2);
        while let [option, values @ ..] = rest {
            match (option.bytes().to_ascii_lowercase().as_slice(), values) {
                (b"auth", [user, password, others @ ..]) => {
                    options.credentials = Some((user.bytes(), password.bytes()));
                    rest = others;
                }
                (b"setname", [name, others @ ..]) => {
                    options.name = Some(name.bytes());
                    rest = others;
                }
                _ => {
                    let option = String::from_utf8_lossy(option.bytes());
                    return Err(CommandError::new(format!("ERR Syntax error in HELLO option '{option}'")));
                }
            }
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn ping_and_echo_reply() {
        check(&[
            ("PING", "+PONG"),
            ("PING hello", "'hello'"),
            ("PING a b", "-ERR wrong number of arguments for 'ping' command"),
            ("ECHO hello", "'hello'"),
            ("ECHO", "-ERR wrong number of arguments for 'echo' command"),
            ("QUIT", "+OK"),
        ]);
    }

    #[test]
    fn databases_are_selected() {
        check(&[
            ("SELECT 15", "+OK"),
            ("SELECT 16", "-ERR DB index is out of range"),
            ("SELECT -1", "-ERR DB index is out of range"),
            ("SELECT x", "-ERR value is not an integer or out of range"),
            ("SELECT 99999999999", "-ERR value is out of range, value must between -2147483648 and 2147483647"),
            ("RESET", "+RESET"),
            ("SET k v", "+OK"),
            ("SELECT 0", "+OK"),
            ("GET k", "'v'"),
        ]);
    }

    #[test]
    fn hello_selects_the_protocol_version() {
        let fields = "'server' 'redis' 'version' '7.4.0'";
        let [rest2, rest3] = ["HELLO 2", "HELLO 3"].map(|hello| {
            let mut rig = rig::Rig::new();
            rig.run(hello);
            format!("'mode' 'standalone' 'role' 'master' 'modules' {}", rig.run("MODULE LIST"))
        });
        check(&[
            ("HELLO", &format!("[{fields} 'proto' :2 'id' :1 {rest2}]")),
            ("HELLO 3", &format!("{{{fields} 'proto' :3 'id' :1 {rest3}}}")),
            ("GET none", "null"),
            ("HELLO", &format!("{{{fields} 'proto' :3 'id' :1 {rest3}}}")),
            ("HELLO 2", &format!("[{fields} 'proto' :2 'id' :1 {rest2}]")),
            ("GET none", "nil"),
            ("HELLO 4", "-NOPROTO unsupported protocol version"),
            ("HELLO 1", "-NOPROTO unsupported protocol version"),
            ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
            ("HELLO 3 FOO", "-ERR Syntax error in HELLO option 'FOO'"),
            ("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'"),
            ("HELLO 3 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'"),
            ("GET none", "nil"),
            ("HELLO 2 SETNAME bob AUTH default any", "..."),
            ("CLIENT GETNAME", "'bob'"),
            ("HELLO 2 SETNAME 'b b'", "-ERR Client names cannot contain spaces, newlines or special characters."),
        ]);
    }

    #[test]
    fn no_authentication_is_required_without_a_password() {
        check(&[
            (
                "AUTH x",
                "-ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ),
            ("AUTH default x", "+OK"),
            ("AUTH other x", "-WRONGPASS invalid username-password pair or user is disabled."),
            ("AUTH a b c", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_password_is_required_for_all_commands() {
        let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
        let mut rig = Rig::with(&[("requirepass", "secret")]);
        rig.check(&[
            ("GET k", "-NOAUTH Authentication required."),
            ("PING", "-NOAUTH Authentication required."),
            ("FOO", "-ERR unknown command 'FOO', with args beginning with: "),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("AUTH wrong", wrong),
            ("AUTH secre", wrong),
            ("AUTH secrett", wrong),
            ("AUTH secretsecret", wrong),
            ("AUTH ''", wrong),
            ("AUTH other secret", wrong),
            (
                "HELLO 3",
                "-NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
                 <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
                 the same time",
            ),
            ("HELLO 3 AUTH default wrong", wrong),
            ("GET k", "-NOAUTH Authentication required."),
            ("AUTH secret", "+OK"),
            ("GET k", "nil"),
            ("RESET", "+RESET"),
            ("GET k", "-NOAUTH Authentication required."),
            ("AUTH default secret", "+OK"),
            ("GET k", "nil"),
            ("QUIT", "+OK"),
        ]);
    }

    #[test]
    fn hello_authenticates() {
        let mut rig = Rig::with(&[("requirepass", "secret")]);
        rig.check(&[("HELLO 3 AUTH default secret", "..."), ("GET k", "null")]);
    }

    #[test]
    fn a_new_password_applies_only_to_new_clients() {
        let mut rig = Rig::new();
        rig.check(&[("CONFIG SET requirepass secret", "+OK"), ("GET k", "nil")]);
        rig.reconnect();
        rig.check(&[("GET k", "-NOAUTH Authentication required."), ("AUTH secret", "+OK")]);
        rig.reconnect();
        rig.change_setting("requirepass", "");
        rig.check(&[("GET k", "nil")]);
    }

    #[test]
    fn unknown_commands_are_quoted_as_in_redis() {
        let long = "x".repeat(200);
        check(&[
            ("foo a b", "-ERR unknown command 'foo', with args beginning with: 'a' 'b' "),
            ("foo", "-ERR unknown command 'foo', with args beginning with: "),
            (
                &format!("foo {long} b"),
                &format!("-ERR unknown command 'foo', with args beginning with: '{}' ", &long[..128]),
            ),
            (&format!("{long} b"), &format!("-ERR unknown command '{}', with args beginning with: 'b' ", &long[..128])),
            (
                &format!("foo {} {long} b", &long[..100]),
                &format!("-ERR unknown command 'foo', with args beginning with: '{}' '{}' ", &long[..100], &long[..25]),
            ),
            ("CONFIG FOO", "-ERR unknown subcommand 'FOO'. Try CONFIG HELP."),
            ("CONFIG", "-ERR wrong number of arguments for 'config' command"),
            ("config get", "-ERR wrong number of arguments for 'config|get' command"),
        ]);
    }
}
