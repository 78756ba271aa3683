//! Channels: messages from whoever publishes to all who listen.
//!
//! ```text
//! PUBLISH --> the channel's home core, which orders --> every core with listeners --> its clients
//! ```
//!
//! Invariants
//! - Every core knows how many clients of each core have chosen a name, before these are told that they listen. So
//!   PUBLISH answers at once, whoever publishes: a client, a transaction or a script.
//! - All who listen to a channel get its messages in one order.
//! - A client gets what its core hands out between the answers to SUBSCRIBE and UNSUBSCRIBE, and nothing else. These
//!   run in a turn of their own, when all that was handed out before has its place among the client's replies.
//!
//! Absent on purpose: a copy for who was not there. Streams are for that.

use std::sync::Arc;

use bytes::Bytes;
use keyspace::{CoreId, CoreSet};
use protocol::{Arg, Reply, Version};

use crate::serve::membership::Misplaced;
use crate::serve::{Cache, Effect, Outcome};
use crate::session::{ClientIndex, Directory, Kind, Name, SubscriberCount, mode};
use crate::spec::Command;
use crate::words::glob::{self, Case};

/// Choices of clients that have left that are forgotten in a tick: some tens of microseconds.
const SWEPT_PER_TICK: usize = 200;

/// Who listens to what.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    directory: Directory,
    /// Clients of this core that listen.
    pub listener_count: usize,
}

/// A message on its way.
#[derive(Debug, PartialEq, Eq)]
pub struct Published {
    kind: Kind,
    channel: Name,
    slot: u16,
    payload: Bytes,
}

/// What a client is told when it listens, no longer listens, and when there is a message.
fn words(kind: Kind) -> [&'static [u8]; 3] {
    match kind {
        Kind::Channel => [b"subscribe", b"unsubscribe", b"message"],
        Kind::Pattern => [b"psubscribe", b"punsubscribe", b"pmessage"],
        Kind::Shard => [b"ssubscribe", b"sunsubscribe", b"smessage"],
    }
}

impl Cache {
    fn name(&self, bytes: &[u8]) -> Name {
        Name { bytes: Bytes::copy_from_slice(bytes), hash: self.shards.place(bytes).hash }
    }

    /// Has a client listen to `names`, and tells it so.
    pub(crate) fn listen(&mut self, client: ClientIndex, command: Command, kind: Kind, names: &[Arg<'_>]) -> Outcome {
        let listener = match self.clients.get(client).listening.listener {
            Some(listener) => listener,
            None => {
                let listener = self.channels.directory.begin(client);
                self.clients.get_mut(client).listening.listener = Some(listener);
                listener
            }
        };
        let names: Vec<Name> = names.iter().map(|name| self.name(name.bytes())).collect();
        let choose = |name| self.channels.directory.choose(listener, kind, name);
        let counts: Vec<SubscriberCount> = names.iter().filter_map(choose).collect();
        self.send_subscriber_counts(counts);
        // When the other cores answer they have heard it.
        let job = self.gather_in_turn(
            command,
            |_| (),
            move |cache, _, reply| {
                for name in &names {
                    if cache.channels.directory.enter(listener, kind, name) {
                        cache.count_names(client, |counts| counts[kind as usize] += 1);
                    }
                    let count = cache.clients.get(client).listening.count(kind);
                    confirm(reply, words(kind)[0], Some(&name.bytes), count);
                }
                Ok(Outcome::Done)
            },
        );
        Outcome::Job(Box::new(job.heard()))
    }

    /// Has a client no longer listen to `names`, or to anything of the kind, and tells it so.
    pub(crate) fn listen_no_longer(
        &mut self,
        client: ClientIndex,
        command: Command,
        kind: Kind,
        names: &[Arg<'_>],
    ) -> Outcome {
        let names: Vec<Name> = names.iter().map(|name| self.name(name.bytes())).collect();
        let job = self.gather_in_turn(
            command,
            |_| (),
            move |cache, _, reply| {
                cache.leave_channels(client, kind, names, reply);
                Ok(Outcome::Done)
            },
        );
        // As it is a message.
        Outcome::Job(Box::new(job.heard()))
    }

    /// Ends subscriptions to sharded channels that another node has now, and says so, as Redis does.
    pub(super) fn end_moved_subscriptions(&mut self) {
        let directory = &self.channels.directory;
        let has_moved = |name: &&Name| {
            matches!(self.check_slot(keyspace::slot(&name.bytes), true, false, false), Err(Misplaced::Moved { .. }))
        };
        let mut ended = Vec::new();
        for name in directory.topics(Kind::Shard).filter(has_moved) {
            ended.extend(directory.receivers(Kind::Shard, name).map(|client| (client, name.clone())));
        }
        for (client, name) in ended {
            let (mut bytes, mut splices) = (Vec::new(), Vec::new());
            let mut message = Reply::new(&mut bytes, &mut splices, self.clients.get(client).version());
            self.leave_channels(client, Kind::Shard, vec![name], &mut message);
            self.effects.push(Effect::Push { to: vec![client], bytes: bytes.into(), is_about_reads: false });
        }
    }

    fn leave_channels(&mut self, client: ClientIndex, kind: Kind, mut names: Vec<Name>, reply: &mut Reply<'_>) {
        let listening = self.clients.get(client).listening;
        if let (Some(listener), true) = (listening.listener, names.is_empty()) {
            names = self.channels.directory.names(listener, kind).cloned().collect();
        }
        if names.is_empty() {
            return confirm(reply, words(kind)[1], None, listening.count(kind));
        }
        let mut counts = Vec::new();
        for name in names {
            if let Some(count) =
                listening.listener.and_then(|listener| self.channels.directory.leave(listener, kind, &name))
            {
                counts.push(count);
                self.count_names(client, |counts| counts[kind as usize] -= 1);
            }
            let count = self.clients.get(client).listening.count(kind);
            confirm(reply, words(kind)[1], Some(&name.bytes), count);
        }
        self.send_subscriber_counts(counts);
    }

    /// Changes how many names a client listens to.
    fn count_names(&mut self, client: ClientIndex, change: impl FnOnce(&mut [usize; 3])) {
        let session = self.clients.get_mut(client);
        let was_any = session.listening.is_any();
        change(&mut session.listening.counts);
        let is_any = session.listening.is_any();
        session.set_mode(mode::LISTENING, is_any);
        self.channels.listener_count += usize::from(is_any);
        self.channels.listener_count -= usize::from(was_any);
    }

    /// A client listens to nothing any more.
    pub(crate) fn end_listening(&mut self, client: ClientIndex) {
        let session = self.clients.get_mut(client);
        let listening = std::mem::take(&mut session.listening);
        session.set_mode(mode::LISTENING, false);
        self.channels.listener_count -= usize::from(listening.is_any());
        if let Some(listener) = listening.listener {
            self.channels.directory.dismiss(listener);
        }
    }

    /// True if `maintain` has something to forget of clients that have left.
    #[inline]
    pub fn must_sweep_channels(&self) -> bool {
        self.channels.directory.must_sweep()
    }

    /// Forgets what clients that have left had chosen, a bounded part; true if there is more.
    #[inline]
    pub(crate) fn sweep_channels(&mut self) -> bool {
        self.channels.directory.must_sweep() && self.sweep_choices()
    }

    #[cold]
    fn sweep_choices(&mut self) -> bool {
        let counts = self.channels.directory.sweep(SWEPT_PER_TICK);
        self.send_subscriber_counts(counts);
        self.channels.directory.must_sweep()
    }

    fn send_subscriber_counts(&mut self, counts: Vec<SubscriberCount>) {
        if counts.is_empty() {
            return;
        }
        // Events of keys are noted while somebody listens.
        self.update_interest();
        let own = self.core();
        self.tell_other_cores(move |cache| {
            counts.iter().for_each(|count| cache.channels.directory.note_elsewhere(own, count));
            cache.update_interest();
        });
    }

    /// Sends a message to all who listen, and returns how many they are.
    pub(crate) fn publish(&mut self, kind: Kind, channel: &[u8], payload: &Arg<'_>) -> usize {
        // What has happened before comes before it.
        self.publish_notices();
        self.send_out(kind, channel, || {
            payload.as_large().map_or_else(|| Bytes::copy_from_slice(payload.bytes()), Bytes::clone)
        })
    }

    /// Sends a message to all who listen, if anybody does, and returns how many they are.
    pub(super) fn send_out(&mut self, kind: Kind, channel: &[u8], payload: impl FnOnce() -> Bytes) -> usize {
        let channel = self.name(channel);
        let (count, _) = self.audience(kind, &channel);
        if count > 0 {
            let slot = self.shards.place(&channel.bytes).slot;
            let message = Arc::new(Published { kind, channel, slot, payload: payload() });
            let home = self.home_of(&message);
            if home == self.core() {
                self.hand_on(message);
            } else {
                self.effects.push(Effect::Publish { core: home, message });
            }
        }
        count
    }

    /// The core that orders a channel's messages: one for all channels, as a pattern may see any of them; those of a
    /// slot are seen by no pattern.
    fn home_of(&self, message: &Published) -> CoreId {
        match message.kind {
            Kind::Shard => CoreId(message.slot % self.core_count() as u16),
            Kind::Channel | Kind::Pattern => CoreId(0),
        }
    }

    /// Takes a message from another core: to order it, or for clients of this one.
    pub fn take_message(&mut self, message: Arc<Published>) {
        if self.home_of(&message) == self.core() { self.hand_on(message) } else { self.hand_out(&message) }
    }

    /// Gives a message its place among those of its channel.
    fn hand_on(&mut self, message: Arc<Published>) {
        let (_, cores) = self.audience(message.kind, &message.channel);
        for core in cores.without(self.core()).iter() {
            self.effects.push(Effect::Publish { core, message: Arc::clone(&message) });
        }
        if cores.contains(self.core()) {
            self.hand_out(&message);
        }
    }

    /// How many clients a message is for, and on which cores.
    fn audience(&self, kind: Kind, channel: &Name) -> (usize, CoreSet) {
        let directory = &self.channels.directory;
        let (mut count, mut cores) = (0, CoreSet::default());
        let mut add = |kind, name: &Name| {
            for (core, clients) in directory.audience(self.core(), kind, name) {
                (count, cores) = (count + clients as usize, cores.with(core));
            }
        };
        add(kind, channel);
        for pattern in directory.patterns_of(kind, channel) {
            add(Kind::Pattern, pattern);
        }
        (count, cores)
    }

    /// Puts a message among what clients of this core are sent.
    fn hand_out(&mut self, message: &Published) {
        let Cache { channels, clients, effects, .. } = self;
        let directory = &channels.directory;
        let mut push = |kind, name: &Name| {
            for version in [Version::Resp2, Version::Resp3] {
                let speaks = |client: &ClientIndex| clients.get(*client).version() == version;
                let to: Vec<ClientIndex> = directory.receivers(kind, name).filter(speaks).collect();
                if !to.is_empty() {
                    let bytes = message.encode(kind, name, version);
                    effects.push(Effect::Push { to, bytes, is_about_reads: false });
                }
            }
        };
        push(message.kind, &message.channel);
        for pattern in directory.patterns_of(message.kind, &message.channel) {
            push(Kind::Pattern, pattern);
        }
    }

    /// Names of one kind that somebody listens to, of those that match.
    pub(crate) fn channels(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let matches = |name: &&Name| pattern.is_none_or(|pattern| glob::matches(pattern, &name.bytes, Case::Sensitive));
        let mut names: Vec<Bytes> =
            self.channels.directory.topics(kind).filter(matches).map(|name| name.bytes.clone()).collect();
        names.sort_unstable();
        names
    }

    /// True if somebody listens to anything.
    pub fn has_channels(&self) -> bool {
        self.channels.directory.has_topics()
    }

    /// True if somebody listens to anything, here or at a replica.
    pub fn has_listeners(&self) -> bool {
        self.has_channels() || self.shards.is_journaled()
    }

    /// How many names of one kind somebody listens to.
    pub(crate) fn channel_count(&self, kind: Kind) -> usize {
        self.channels.directory.topics(kind).len()
    }

    /// How many clients listen to a name.
    pub(crate) fn listener_count(&self, kind: Kind, name: &[u8]) -> usize {
        let name = self.name(name);
        let audience = self.channels.directory.audience(self.core(), kind, &name);
        audience.map(|(_, clients)| clients as usize).sum()
    }
}

impl Channels {
    /// What is noted, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.directory.held_bytes
    }
}

impl Published {
    /// The message as those get it who have chosen `name`.
    fn encode(&self, kind: Kind, name: &Name, version: Version) -> Bytes {
        let (mut bytes, mut splices) = (Vec::with_capacity(self.payload.len() + 128), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, version);
        reply.push(if kind == Kind::Pattern { 4 } else { 3 });
        reply.bulk(words(kind)[2]);
        if kind == Kind::Pattern {
            reply.bulk(&name.bytes);
        }
        reply.bulk(&self.channel.bytes);
        reply.bulk(&self.payload);
        bytes.into()
    }
}

fn confirm(reply: &mut Reply<'_>, word: &[u8], name: Option<&Bytes>, count: usize) {
    reply.push(3);
    reply.bulk(word);
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.integer(count as i64);
}
