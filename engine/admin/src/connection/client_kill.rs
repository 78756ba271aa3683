//! CLIENT KILL, which closes the connections that match a filter.

use cache::dispatch::{Cache, Effect, Outcome};
use cache::session::ClientIndex;
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use protocol::Reply;

use crate::connection::client::SUBCOMMAND;
use crate::connection::client_filter::{Dialect, Filter};

const DIALECT: Dialect = Dialect { skips_caller: true, bad_id: "ERR client-id should be greater than 0" };

pub(crate) const CLIENT_KILL: Spec = Spec {
    name: "client|kill",
    arity: -3,
    syntax: "<filter: old-format: ip:port | new-format: <[ID client-id] \
             | [client-type: TYPE <NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB>] | [USER username] \
             | [addr: ADDR ip:port] | [laddr: LADDR ip:port] | [SKIPME <YES | NO>] | [MAXAGE maxage] \
             | [NAME name] | [IDLE idle] | [FLAGS flags] | [LIB-NAME lib-name] | [LIB-VER lib-ver] | [DB db] \
             | [CAPA capa] | [IP ip]> ...>",
    // `BARRIER` makes later requests wait for this one, so that no request of a killed client runs after the kill.
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::BARRIER | flag::QUERIES_CORES,
    since: "2.4.0",
    summary: "Closes the connection with an address, or all connections that match the filters.",
    complexity: "O(N) where N is the number of connections",
    ..SUBCOMMAND
};

pub(crate) fn kill(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let own_id = cache.clients.get(call.client).id();
    let (filter, is_legacy_form) = match call.args_from(2) {
        [address] => (Filter::address(address.bytes()), true),
        args => (Filter::parse(args, DIALECT, own_id, &cache.acl.users)?, false),
    };
    let replica_count = if is_legacy_form { 0 } else { kill_replicas(cache, call) };
    cache.gather(
        call.command,
        reply,
        move |cache| close(cache, own_id, &filter),
        move |_, closed, reply| {
            let count = replica_count + closed.iter().map(|(count, _)| count).sum::<usize>();
            match (is_legacy_form, count) {
                (true, 0) => return Err(CommandError::text("ERR No such client")),
                (true, _) => reply.ok(),
                (false, _) => reply.integer(count as i64),
            }
            Ok(if closed.iter().any(|(_, has_own)| *has_own) { Outcome::Close } else { Outcome::Done })
        },
    )
}

/// Replicas have no session, so they match only by their type and their user.
fn kill_replicas(cache: &Cache, call: &Call<'_>) -> usize {
    let mut user = None;
    for pair in call.args_from(2).as_chunks::<2>().0 {
        match (&pair[0].bytes().to_ascii_lowercase()[..], &pair[1].bytes().to_ascii_lowercase()[..]) {
            (b"type", b"replica" | b"slave") | (b"skipme", _) => {}
            (b"user", _) => user = Some(pair[1].bytes()),
            _ => return 0,
        }
    }
    cache.primary_role.kill_replicas(user)
}

/// Closes this core's matching clients. Returns their count and whether the caller matched; the caller is closed only
/// after its reply.
fn close(cache: &mut Cache, own_id: u64, filter: &Filter) -> (usize, bool) {
    let matching = cache.clients.iter().filter(|(_, session)| filter.matches(session, cache.now));
    let found: Vec<(ClientIndex, bool)> = matching.map(|(client, session)| (client, session.id() == own_id)).collect();
    for (client, _) in found.iter().filter(|(_, is_own)| !is_own) {
        cache.stop_pushes(*client);
        cache.effects.push(Effect::Close(*client));
    }
    (found.len(), found.iter().any(|(_, is_own)| *is_own))
}

#[cfg(test)]
mod tests {
    use cache::dispatch::Effect;
    use cache::session::ClientIndex;
    use keyspace::CoreId;
    use rig::Rig;

    #[test]
    fn filters_select_the_clients_to_kill() {
        let own = "127.0.0.1:50001";
        let table: &[(&str, &str, &[u32])] = &[
            ("CLIENT KILL 127.0.0.1:50002", "+OK", &[2]),
            ("CLIENT KILL ID 2", ":1", &[2]),
            ("CLIENT KILL ID 99", ":0", &[]),
            ("CLIENT KILL ADDR 127.0.0.1:50003 TYPE normal USER default", ":1", &[3]),
            ("CLIENT KILL TYPE normal", ":2", &[2, 3]),
            ("CLIENT KILL TYPE normal SKIPME no", ":3", &[2, 3]),
            ("CLIENT KILL TYPE pubsub", ":0", &[]),
            ("CLIENT KILL LADDR 127.0.0.1:6379", ":2", &[2, 3]),
            ("CLIENT KILL MAXAGE 1", ":1", &[2]),
            ("CLIENT KILL MAXAGE 100", ":0", &[]),
            (&format!("CLIENT KILL {own}"), "+OK", &[]),
        ];
        for (command, expected, closed) in table {
            let mut rig = Rig::new();
            rig.connect_another();
            rig.advance_ms(1500);
            rig.connect_another();
            rig.check(&[(command, expected)]);
            let closed: Vec<Effect> = closed.iter().map(|client| Effect::Close(ClientIndex(*client))).collect();
            assert_eq!(rig.cache().take_effects(), closed, "{command}");
        }
    }

    #[test]
    fn clients_on_other_cores_are_killed() {
        let mut rig = Rig::on_cores(3);
        (0..3).for_each(|_| rig.connect_another());
        // Clients 1 and 4 are on the first core, client 2 on the second and client 3 on the third.
        rig.check(&[("CLIENT KILL ID 3", ":1")]);
        let closed = |core, index| (CoreId(core), Effect::Close(ClientIndex(index)));
        assert_eq!(rig.node().effects(), [closed(2, 1)]);
        rig.check(&[("CLIENT KILL 127.0.0.1:50002", "+OK")]);
        assert_eq!(rig.node().effects(), [closed(1, 1)]);
        rig.check(&[("CLIENT KILL TYPE normal SKIPME no", ":4")]);
        assert_eq!(rig.node().effects(), [closed(0, 2), closed(1, 1), closed(2, 1)]);
    }

    #[test]
    fn invalid_filters_are_rejected_as_in_redis() {
        rig::check(&[
            ("CLIENT KILL", "-ERR wrong number of arguments for 'client|kill' command"),
            ("CLIENT KILL 000.123.321.567:0000", "-ERR No such client"),
            ("CLIENT KILL ID 10 FOO", "-ERR syntax error"),
            ("CLIENT KILL FOO bar", "-ERR syntax error"),
            ("CLIENT KILL ID x", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL TYPE foo", "-ERR Unknown client type 'foo'"),
            ("CLIENT KILL USER foo", "-ERR No such user 'foo'"),
            ("CLIENT KILL SKIPME x", "-ERR syntax error"),
            ("CLIENT KILL MAXAGE x", "-ERR maxage is not an integer or out of range"),
            ("CLIENT KILL MAXAGE -1", "-ERR maxage should be greater than 0"),
        ]);
    }
}
