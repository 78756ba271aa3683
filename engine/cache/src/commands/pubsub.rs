//! Pub/Sub commands: subscribing, publishing, and introspection with PUBSUB.

use protocol::Reply;

use interface::spec::{Command, Spec, category, flag};
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

use crate::dispatch::{Cache, Outcome, proxy, pubsub};
use crate::pubsub::TopicName;
use crate::session::SubscriptionKind;

fn kind_of(command: Command) -> SubscriptionKind {
    match command {
        Command::PSUBSCRIBE | Command::PUNSUBSCRIBE => SubscriptionKind::Pattern,
        _ if command.has(flag::SHARDED) => SubscriptionKind::Shard,
        _ => SubscriptionKind::Channel,
    }
}

/// Base spec of the subscription commands. `BARRIER` makes the client's later requests wait, because subscribing
/// changes how they are handled.
const SUBSCRIPTION: Spec = Spec {
    name: "subscribe",
    arity: -2,
    syntax: "channel [channel ...]",
    flags: flag::PUBSUB | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::BARRIER,
    categories: category::PUBSUB,
    group: "pubsub",
    since: "2.0.0",
    complexity: "O(N) where N is the number of channels",
    summary: "Subscribes to channels.",
    ..Spec::PLAIN
};

pub(crate) const PUBSUB: Spec = Spec {
    name: "pubsub",
    arity: -2,
    group: "pubsub",
    since: "2.8.0",
    summary: "A container for Pub/Sub introspection commands.",
    ..Spec::PLAIN
};

const SUBCOMMAND: Spec = Spec { flags: flag::PUBSUB | flag::LOADING | flag::STALE, ..PUBSUB };

pub(crate) const SUBSCRIBE: Spec = Spec { flags: SUBSCRIPTION.flags | flag::WHILE_SUBSCRIBED, ..SUBSCRIPTION };

pub(crate) const PSUBSCRIBE: Spec = Spec {
    name: "psubscribe",
    syntax: "pattern [pattern ...]",
    complexity: "O(N) where N is the number of patterns",
    summary: "Subscribes to all channels that match the patterns.",
    flags: SUBSCRIPTION.flags | flag::WHILE_SUBSCRIBED,
    ..SUBSCRIPTION
};

pub(crate) const SSUBSCRIBE: Spec = Spec {
    name: "ssubscribe",
    syntax: "shardchannel [shardchannel ...]",
    since: "7.0.0",
    summary: "Subscribes to shard channels.",
    flags: SUBSCRIPTION.flags | flag::SHARDED | flag::WHILE_SUBSCRIBED,
    ..SUBSCRIPTION
};

pub(crate) fn subscribe(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let kind = kind_of(call.command);
    let names = Vec::from_iter(call.args_from(1).iter().map(|name| TopicName::new(&cache.shards, name.bytes())));
    let added = names.iter().map(|name| cache.pubsub.table.added_bytes(kind, name, cache.shards.core_count()));
    cache.check_subscription_room(added.sum())?;
    Ok(pubsub::subscribe(cache, call.client, call.command, kind, names))
}

pub(crate) const UNSUBSCRIBE: Spec = Spec {
    name: "unsubscribe",
    arity: -1,
    syntax: "[channel [channel ...]]",
    summary: "Unsubscribes from the given channels, or from all.",
    flags: SUBSCRIPTION.flags | flag::WHILE_SUBSCRIBED,
    ..SUBSCRIPTION
};

pub(crate) const PUNSUBSCRIBE: Spec = Spec {
    name: "punsubscribe",
    arity: -1,
    syntax: "[pattern [pattern ...]]",
    complexity: "O(N) where N is the number of patterns",
    summary: "Unsubscribes from the given patterns, or from all.",
    flags: SUBSCRIPTION.flags | flag::WHILE_SUBSCRIBED,
    ..SUBSCRIPTION
};

pub(crate) const SUNSUBSCRIBE: Spec = Spec {
    name: "sunsubscribe",
    arity: -1,
    syntax: "[shardchannel [shardchannel ...]]",
    since: "7.0.0",
    summary: "Unsubscribes from the given shard channels, or from all.",
    flags: SUBSCRIPTION.flags | flag::SHARDED | flag::WHILE_SUBSCRIBED,
    ..SUBSCRIPTION
};

pub(crate) fn unsubscribe(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Outcome {
    pubsub::unsubscribe(cache, call.client, call.command, kind_of(call.command), call.args_from(1))
}

/// PUBLISH has the flag `QUERIES_CORES` although it queries no core: the flag keeps it from overtaking the client's
/// earlier requests on other cores.
pub(crate) const PUBLISH: Spec = Spec {
    name: "publish",
    arity: 3,
    syntax: "channel message",
    flags: flag::PUBSUB | flag::LOADING | flag::STALE | flag::FAST | flag::MAY_REPLICATE | flag::QUERIES_CORES,
    complexity: "O(N+M) where N is the number of subscribers and M the number of patterns",
    summary: "Sends a message to the subscribers of a channel.",
    ..SUBSCRIPTION
};

pub(crate) const SPUBLISH: Spec = Spec {
    name: "spublish",
    syntax: "shardchannel message",
    since: "7.0.0",
    complexity: "O(N) where N is the number of subscribers",
    summary: "Sends a message to the subscribers of a shard channel.",
    flags: PUBLISH.flags | flag::SHARDED,
    ..PUBLISH
};

pub(crate) fn publish(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let count = cache.publish(kind_of(call.command), call.arg(1), &call.request.args()[2]);
    if cache.is_clustered() && call.command == Command::PUBLISH {
        proxy::broadcast(cache, call);
    } else {
        cache.propagate_verbatim(call);
    }
    reply.integer(count as i64);
}

pub(crate) const PUBSUB_CHANNELS: Spec = Spec {
    name: "pubsub|channels",
    syntax: "[pattern]",
    summary: "Returns the channels that have subscribers.",
    complexity: "O(N) where N is the number of channels",
    ..SUBCOMMAND
};

pub(crate) const PUBSUB_SHARDCHANNELS: Spec = Spec {
    name: "pubsub|shardchannels",
    since: "7.0.0",
    summary: "Returns the shard channels that have subscribers.",
    flags: PUBSUB_CHANNELS.flags | flag::SHARDED,
    ..PUBSUB_CHANNELS
};

/// PUBSUB CHANNELS and SHARDCHANNELS.
pub(crate) fn channels(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.len() > 3 {
        let name = String::from_utf8_lossy(call.arg(1));
        let text = format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP.");
        return Err(CommandError::new(text));
    }
    let pattern = call.args_from(2).first().map(|pattern| pattern.bytes());
    let names = cache.pubsub.topics(kind_of(call.command), pattern);
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(())
}

pub(crate) const PUBSUB_NUMSUB: Spec = Spec {
    name: "pubsub|numsub",
    syntax: "[channel [channel ...]]",
    summary: "Returns the number of subscribers of each channel.",
    complexity: "O(N) where N is the number of channels",
    ..SUBCOMMAND
};

pub(crate) const PUBSUB_SHARDNUMSUB: Spec = Spec {
    name: "pubsub|shardnumsub",
    syntax: "[shardchannel [shardchannel ...]]",
    since: "7.0.0",
    summary: "Returns the number of subscribers of each shard channel.",
    flags: PUBSUB_NUMSUB.flags | flag::SHARDED,
    ..PUBSUB_NUMSUB
};

/// PUBSUB NUMSUB and SHARDNUMSUB.
pub(crate) fn numsub(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let channels = call.args_from(2);
    reply.array(2 * channels.len());
    for channel in channels {
        reply.bulk(channel.bytes());
        reply.integer(cache.pubsub.count_subscribers(&cache.shards, kind_of(call.command), channel.bytes()) as i64);
    }
}

pub(crate) const PUBSUB_NUMPAT: Spec = Spec {
    name: "pubsub|numpat",
    arity: 2,
    summary: "Returns the number of patterns that have subscribers.",
    ..SUBCOMMAND
};

pub(crate) fn numpat(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply.integer(cache.pubsub.topic_count(SubscriptionKind::Pattern) as i64);
}

pub(crate) const PUBSUB_HELP: Spec = Spec {
    name: "pubsub|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "6.2.0",
    summary: "Returns help text for the subcommands.",
    ..PUBSUB
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn subscriptions_are_confirmed() {
        check(&[
            ("PUBSUB CHANNELS", "[]"),
            ("PUBLISH news x", ":0"),
            ("SUBSCRIBE news", "['subscribe' 'news' :1]"),
            ("PSUBSCRIBE n*", "['psubscribe' 'n*' :2]"),
            ("SSUBSCRIBE news", "['ssubscribe' 'news' :1]"),
            ("SUBSCRIBE news", "['subscribe' 'news' :2]"),
            (
                "GET k",
                "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                       allowed in this context",
            ),
            ("PING", "['pong' '']"),
            ("PING x", "['pong' 'x']"),
            ("UNSUBSCRIBE", "['unsubscribe' 'news' :1]"),
            ("UNSUBSCRIBE", "['unsubscribe' nil :1]"),
            ("PUNSUBSCRIBE x", "['punsubscribe' 'x' :1]"),
            ("RESET", "+RESET"),
            ("PUBLISH news x", ":0"),
            ("PING", "+PONG"),
        ]);
    }

    #[test]
    fn subscriptions_are_visible_on_all_cores() {
        let mut rig = Rig::new();
        rig.check(&[("SUBSCRIBE a", "..."), ("PSUBSCRIBE a* b*", "..."), ("SSUBSCRIBE s", "...")]);
        rig.switch_client();
        rig.check(&[
            ("PUBSUB CHANNELS", "['a']"),
            ("PUBSUB CHANNELS b*", "[]"),
            ("PUBSUB NUMSUB a b", "['a' :1 'b' :0]"),
            ("PUBSUB NUMPAT", ":2"),
            ("PUBSUB SHARDCHANNELS", "['s']"),
            ("PUBSUB SHARDNUMSUB s a", "['s' :1 'a' :0]"),
            ("PUBLISH a x", ":2"),
            ("PUBLISH bc x", ":1"),
            ("SPUBLISH s x", ":1"),
            ("SPUBLISH a x", ":0"),
            ("EVAL 'return redis.call(\"publish\", \"a\", \"x\")' 0", ":2"),
        ]);
    }

    /// This also covers keys that expire on the SSD, because one of the test nodes evicts all keys there before each
    /// command.
    #[test]
    fn subscribers_are_notified_when_a_key_expires() {
        let mut rig = Rig::with(&[("notify-keyspace-events", "Ex")]);
        rig.check(&[("SUBSCRIBE __keyevent@0__:expired", "...")]);
        rig.switch_client();
        rig.check(&[("SET a 1 PX 50", "+OK"), ("SET b 1 PX 50", "+OK"), ("SET b 1", "+OK"), ("SET c 1 PX 90", "+OK")]);
        rig.check_messages(&[]);
        rig.advance_ms(60);
        rig.maintain();
        rig.check_messages(&[(1, "['message' '__keyevent@0__:expired' 'a']")]);
        rig.check(&[("GET b", "'1'"), ("GET c", "'1'")]);
        rig.advance_ms(60);
        rig.maintain();
        rig.check_messages(&[(1, "['message' '__keyevent@0__:expired' 'c']")]);
    }

    #[test]
    fn pubsub_validates_its_arguments() {
        check(&[
            (
                "PUBSUB CHANNELS a b",
                "-ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.",
            ),
            ("PUBSUB NUMSUB", "[]"),
            ("PUBSUB NUMPAT x", "-ERR wrong number of arguments for 'pubsub|numpat' command"),
            ("PUBSUB", "-ERR wrong number of arguments for 'pubsub' command"),
            ("PUBSUB FOO", "-ERR unknown subcommand 'FOO'. Try PUBSUB HELP."),
            ("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command"),
        ]);
        assert!(Rig::new().run("PUBSUB HELP").starts_with("[+PUBSUB <subcommand> "));
    }
}
