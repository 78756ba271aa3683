//! Effects: what commands do to other clients or to the process.
//!
//! The cache has no access to connections. It queues effects, and the server carries them out before the tick ends.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Change, Move, NodeId};
use keyspace::{CoreId, CoreSet, QueuedInvalidation};
use protocol::Version;

use crate::acl::UserChange;
use crate::dispatch::{Cache, CoreTask, RemoteReply};
use crate::pubsub::{Published, Pushed};
use crate::replication::PendingReplica;
use crate::session::ClientIndex;
use crate::stats::Incidents;

/// An action for the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Close the client's connection immediately, discarding unsent replies.
    Close(ClientIndex),
    /// The client is no longer the primary's connection: report how many commands were applied, then close it.
    DetachPrimary(ClientIndex),
    /// Resume the client's sleeping job.
    Wake(ClientIndex),
    /// Call `Cache::step_indexes` until it returns false.
    StepIndexes,
    /// Append these bytes to the client's output, or drop them if the client has stopped reading.
    Send(ClientIndex, Vec<u8>),
    /// Append a push message to the output of several clients. It is never dropped: a client that does not read is
    /// eventually disconnected, so that it notices the loss.
    Push {
        /// The receivers.
        to: Vec<ClientIndex>,
        /// The message.
        message: Pushed,
        /// The message is a client-tracking invalidation. It must be sent after every reply with a value already
        /// read for these clients, including the replies of commands that are still running.
        is_invalidation: bool,
    },
    /// Pass invalidations to `Cache::receive_invalidations` on another core, after all replies that this core has sent.
    Invalidate {
        /// The receiving core.
        core: CoreId,
        /// The keys to invalidate.
        stale: Vec<QueuedInvalidation>,
    },
    /// Pass a message to `Cache::receive_message` on another core.
    Publish {
        /// The receiving core.
        core: CoreId,
        /// The message, shared by all receiving cores.
        message: Arc<Published>,
    },
    /// Pass MONITOR output to `Cache::receive_monitor_lines` on another core.
    Relay(CoreId, Vec<u8>),
    /// Run a task on these cores and discard the results.
    RunTask {
        /// The cores that run it.
        cores: CoreSet,
        /// The task.
        task: CoreTask,
    },
    /// The client becomes a replica: once its output is flushed, hand its connection to the replication source.
    AttachReplica {
        /// The client.
        client: ClientIndex,
        /// What the client has announced with REPLCONF and PSYNC.
        pending_replica: PendingReplica,
    },
    /// Join the cluster of the node at this address.
    Meet {
        /// The node's host.
        host: String,
        /// The node's port.
        port: u16,
    },
    /// Propose this change to the cluster.
    ChangeCluster(Change),
    /// Propose a change of the users to the cluster, and finish it with the outcome.
    ChangeUsers(UserChange),
    /// Migrate slots with their keys, after the cluster has committed the change, if there is one.
    MoveSlots(Option<Change>, Vec<Move>),
    /// Take over those of these slots that no node can serve, without their keys.
    ClaimSlots(Vec<u16>),
    /// Start a coordinated failover from this replica's primary to this node.
    TakeOver,
    /// Fail over from this primary to the replica at this host and port, or to any replica.
    HandOver(Option<(String, u16)>),
    /// Remove this node from its cluster.
    ResetNode,
    /// Cancel this node's slot migrations.
    CancelMigrations,
    /// Recover the cluster from the loss of its majority.
    RecoverCluster,
    /// Forward a request to another node, and wake the client's job when the reply arrives.
    Forward {
        /// The waiting client.
        client: ClientIndex,
        /// The destination.
        node: NodeId,
        /// The request's arguments.
        words: Vec<Vec<u8>>,
        /// The request uses the memcached protocol.
        is_memcache: bool,
        /// The request ends in `noreply`.
        is_silent: bool,
        /// Receives the reply.
        reply: RemoteReply,
    },
    /// Send this request to all other nodes and discard the replies.
    Broadcast(Vec<Vec<u8>>),
    /// Parse the client's further input as the memcached protocol.
    SwitchToMemcache(ClientIndex),
    /// Block the core for this long, for DEBUG SLEEP.
    Sleep(Duration),
    /// Start the scheduled snapshot, if possible.
    Save,
    /// Shut down: flush pending output, within a timeout, then close all connections.
    Stop {
        /// The client that sent SHUTDOWN.
        client: ClientIndex,
        /// Whether to save a snapshot first; `None`: only if there are save points.
        saves: Option<bool>,
        /// Exit even if the save fails.
        is_forced: bool,
        /// Do not wait for replicas.
        is_immediate: bool,
    },
}

/// The effects that the server has not taken yet.
#[derive(Debug, Default)]
pub struct Effects {
    /// Events for the server to log.
    pub incidents: Incidents,
    list: Vec<Effect>,
    /// Total size of the `Send` and `Relay` effects.
    bytes: usize,
}

impl Effects {
    /// Queues an effect.
    pub fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    /// Bytes of queued MONITOR output.
    pub fn pending_bytes(&self) -> usize {
        self.bytes
    }

    /// Queues bytes for a client, appending to the last effect if possible.
    pub fn send(&mut self, client: ClientIndex, bytes: &[u8]) {
        self.bytes += bytes.len();
        if let Some(Effect::Send(last, pending)) = self.list.last_mut()
            && *last == client
        {
            pending.extend_from_slice(bytes);
            return;
        }
        self.list.push(Effect::Send(client, bytes.to_vec()));
    }

    /// Queues MONITOR output for another core, appending to the last effect if possible.
    pub fn relay(&mut self, core: CoreId, bytes: &[u8]) {
        self.bytes += bytes.len();
        if let Some(Effect::Relay(last, pending)) = self.list.last_mut()
            && *last == core
        {
            pending.extend_from_slice(bytes);
            return;
        }
        self.list.push(Effect::Relay(core, bytes.to_vec()));
    }

    /// Drops the `Send` effects for a client.
    pub fn forget_sends(&mut self, client: ClientIndex) {
        let bytes = &mut self.bytes;
        self.list.retain(|effect| match effect {
            Effect::Send(to, pending) if *to == client => {
                *bytes -= pending.len();
                false
            }
            _ => true,
        });
    }

    /// Drops the push messages for a client.
    pub fn forget_pushes(&mut self, client: ClientIndex) {
        for effect in &mut self.list {
            if let Effect::Push { to, .. } = effect {
                to.retain(|other| *other != client);
            }
        }
    }

    /// Converts the queued push messages for a client to its new RESP version.
    pub fn translate_pushes(&mut self, client: ClientIndex, version: Version) {
        let mut own = Vec::new();
        for effect in &mut self.list {
            if let Effect::Push { to, message, is_invalidation } = effect
                && to.contains(&client)
            {
                to.retain(|other| *other != client);
                // RESP2 has no invalidation messages.
                if !*is_invalidation {
                    own.push(translated(message.clone(), version));
                }
            }
        }
        let push = |message| Effect::Push { to: vec![client], message, is_invalidation: false };
        self.list.extend(own.into_iter().map(push));
    }

    /// Drops all effects for a disconnected client.
    pub fn forget(&mut self, client: ClientIndex) {
        self.forget_sends(client);
        self.forget_pushes(client);
        self.list.retain(|effect| match effect {
            Effect::Close(of)
            | Effect::DetachPrimary(of)
            | Effect::Wake(of)
            | Effect::AttachReplica { client: of, .. } => *of != client,
            _ => true,
        });
    }

    /// Takes all effects.
    pub fn take(&mut self) -> Vec<Effect> {
        self.bytes = 0;
        std::mem::take(&mut self.list)
    }

    /// True if no effect is queued.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Runs `task` on `cores` without waiting for it.
    pub fn run_on(&mut self, cores: CoreSet, task: impl Fn(&mut Cache) + Send + Sync + 'static) {
        if !cores.is_empty() {
            self.list.push(Effect::RunTask { cores, task: CoreTask::new(task) });
        }
    }
}

/// Converts a pub/sub message to another RESP version: an array in RESP2, a push in RESP3.
fn translated(mut message: Pushed, version: Version) -> Pushed {
    message.bytes[0] = if version == Version::Resp3 { b'>' } else { b'*' };
    message
}
