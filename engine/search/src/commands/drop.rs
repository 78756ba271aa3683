//! FT.DROPINDEX. With DD it first deletes the documents, a few per loan, and drops the index after the last.

use std::sync::Arc;

use cache::dispatch::Event;
use cache::{Cache, ClientIndex, Incident, Job, JobState, Outcome, Wait, WaitReason};
use interface::spec::{Command, Spec, category};
use interface::{Call, CommandError};
use item::Keyspace;
use keyspace::{Change, Index};
use protocol::Reply;

use super::{WRITE, find, open};
use crate::args::{Args, Result, require};
use crate::index::{SearchIndex, locked};
use crate::run::{self, BuildWait};

/// One loan deletes at most this many documents, and looks at this many IDs.
const SLICE_DOCUMENTS: usize = 32;
const SLICE_IDS: usize = 4096;

pub const DROP_INDEX: Spec = Spec {
    name: "ft.dropindex",
    arity: -2,
    syntax: "index/string [DD]",
    summary: "Deletes an index, and with DD its documents.",
    categories: category::DANGEROUS,
    ..WRITE
};

pub const DROP_INDEX_IF_EXISTS: Spec =
    Spec { name: "ft._dropindexifx", summary: "Like FT.DROPINDEX, but a missing index is no error.", ..DROP_INDEX };

pub const DROP: Spec = Spec {
    name: "ft.drop",
    syntax: "index/string [KEEPDOCS]",
    summary: "Deletes an index, and without KEEPDOCS its documents.",
    ..DROP_INDEX
};

pub const DROP_IF_EXISTS: Spec =
    Spec { name: "ft._dropifx", summary: "Like FT.DROP, but a missing index is no error.", ..DROP };

pub fn drop_index(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome> {
    if find(cache, call, call.arg(1)).is_none() {
        // Clients compare the text, which has a capital I only here.
        require(call.is(&DROP_INDEX_IF_EXISTS) || call.is(&DROP_IF_EXISTS), || "Unknown Index name".into())?;
        if cache.is_replicated(call) {
            // The name may be an alias that was not copied from Redis, and the index then stays.
            let example = || format!("\"{}\": no index has this name, so none was dropped", call.arg(1).escape_ascii());
            cache.incidents().note(Incident::IndexChangeSkipped, example);
        }
        reply.ok();
        return Ok(Outcome::Done);
    }
    let (index, words) = (open(cache, call, call.arg(1))?, super::words(call));
    let mut args = Args(&words[2..]);
    let deletes = match call.is(&DROP) || call.is(&DROP_IF_EXISTS) {
        true => !(args.take("KEEPDOCS") || args.take("_FORCEKEEPDOCS")),
        false => !args.take("_FORCEKEEPDOCS") && args.take("DD"),
    };
    require(args.0.iter().all(|arg| arg.is_empty()), || "Unknown argument".into())?;
    cache.check_prefixes(call, &index.coverage().prefixes, deletes)?;
    let (command, keyspace, is_at_once) = (call.command, call.keyspace, !cache.steps(call).are_allowed());
    let mut job =
        Dropping { index, command, keyspace, deletes, has_begun: false, is_at_once, wait: BuildWait::default() };
    Ok(match job.advance(cache, call.client, reply)? {
        JobState::Done => Outcome::Done,
        _ => Outcome::Job(Box::new(Job::event(job))),
    })
}

struct Dropping {
    index: Arc<SearchIndex>,
    command: Command,
    keyspace: Keyspace,
    /// Documents are left to delete.
    deletes: bool,
    has_begun: bool,
    is_at_once: bool,
    wait: BuildWait,
}

impl Dropping {
    fn advance(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> Result<JobState> {
        if let Some(state) = self.obstacle(cache, client)? {
            return Ok(state);
        }
        while self.deletes {
            self.delete_some(cache)?;
            if self.deletes && !self.is_at_once {
                return Ok(JobState::More);
            }
        }
        self.index.visit(&mut cache.shards, |_, _| {})?;
        cache.shards.drop_index(&*self.index);
        cache.shards.propagate_index_change(self.keyspace, &[b"FT._DROPINDEXIFX", self.index.name()]);
        cache.start_index_work(cache.shards.all_cores());
        let cursors = locked(&self.index.cursors).take_expired(u64::MAX);
        cursors.into_iter().for_each(|cursor| run::free(&cache.long, cursor.rows.into_iter(), cursor.charge));
        reply.ok();
        Ok(JobState::Done)
    }

    /// What the next deletions wait for, if anything.
    fn obstacle(&mut self, cache: &mut Cache, client: ClientIndex) -> Result<Option<JobState>> {
        if let Some(state) = self.wait.obstacle(cache, self.is_at_once).filter(|_| self.deletes) {
            return Ok(Some(state));
        } else if self.deletes && !self.is_at_once {
            if cache.is_replica() {
                return Err(CommandError::text("READONLY You can't write against a read only replica."));
            } else if cache.are_writes_paused() {
                return Ok(Some(JobState::Waits(Wait::new(WaitReason::Index).retry_at(cache.now.mono_us + 10_000))));
            }
            let client_id = cache.clients.get(client).id();
            cache.shards.begin_group(client_id, self.command.spec().events);
        }
        if self.deletes && !self.has_begun {
            let mut is_ready = true;
            cache.shards.build_index(&*self.index, if self.is_at_once { usize::MAX } else { run::LOAN_BUILD_STEPS });
            self.index.visit(&mut cache.shards, |part, _| {
                is_ready &= part.is_complete;
                part.deleted_from = part.contents.documents.id_bound();
            })?;
            // A primary's command cannot fail or wait, and its documents are in memory.
            if !is_ready && !cache.is_replaying() {
                return self.wait.again(cache, &self.index, self.is_at_once).map(Some);
            }
            self.has_begun = true;
        }
        Ok(None)
    }

    fn delete_some(&mut self, cache: &mut Cache) -> Result<()> {
        let (mut keys, mut id_count) = (Vec::new(), 0);
        self.deletes = false;
        self.index.visit(&mut cache.shards, |part, _| {
            while part.deleted_from > 0 && keys.len() < SLICE_DOCUMENTS && id_count < SLICE_IDS {
                (part.deleted_from, id_count) = (part.deleted_from - 1, id_count + 1);
                keys.extend(part.contents.documents.get(part.deleted_from).map(|document| document.key().to_vec()));
            }
            self.deletes |= part.deleted_from > 0;
        })?;
        for key in &keys {
            let key = cache.shards.key_of(self.keyspace, key);
            cache.commit(Change::Remove { key })?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Dropping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dropping").field("deletes", &self.deletes).finish_non_exhaustive()
    }
}

impl Event for Dropping {
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let state = self.advance(cache, client, reply);
        run::finish(cache, self.command, state, reply)
    }

    fn wait_no_longer(&mut self) {
        self.is_at_once = true;
    }
}
