//! Secondary indexes between cores: their steps, the wake-ups of their queries, and the permission to use them.

use std::sync::Arc;

use interface::{Call, CommandError};
use keyspace::{CoreSet, Index};

use crate::dispatch::{Cache, Effect, access};
use crate::session::ClientIndex;
use crate::wait::WaitReason;

impl Cache {
    /// Makes these cores do the work that their indexes have been given.
    pub fn start_index_work(&mut self, cores: CoreSet) {
        if cores.contains(self.core) {
            self.effects.push(Effect::StepIndexes);
        }
        self.effects.run_on(cores.without(self.core), |cache| cache.effects.push(Effect::StepIndexes));
    }

    /// Does one step of that work. Returns false if none is possible now; `maintain` then asks for another try.
    pub fn step_indexes(&mut self) -> bool {
        self.begin_batch();
        let woken = self.shards.step_indexes();
        self.timing.since_ns = self.timing.read();
        let Some(cores) = woken else { return false };
        if cores.contains(self.core) {
            self.waits.wake(WaitReason::Index);
        }
        self.effects.run_on(cores.without(self.core), |cache| cache.waits.wake(WaitReason::Index));
        true
    }

    /// Adds an index from a snapshot. Returns false in a cluster, which has none.
    pub fn load_index(&mut self, database: usize, index: &Arc<dyn Index>) -> bool {
        if !self.is_clustered() {
            let keyspace = self.shards.keyspace(database);
            self.shards.add_index(keyspace, index);
            self.start_index_work(self.shards.held_cores());
        }
        !self.is_clustered()
    }

    /// Checks that the caller may read all keys with these prefixes, and with `writes` also change them.
    ///
    /// # Errors
    /// `-NOPERM`.
    pub fn check_prefixes(
        &mut self,
        call: &Call<'_>,
        prefixes: &[Box<[u8]>],
        writes: bool,
    ) -> Result<(), CommandError> {
        let session = self.clients.get(call.client);
        let check = |user: &crate::acl::User| user.check_prefixes(call.command, session.database(), prefixes, writes);
        if call.client != ClientIndex::PROXY {
            return check(session.user()).map_err(|it| access::deny(self, call.client, it, call.request.args()));
        }
        let Some((user, client_id)) = self.scripts.calling_user.clone() else { return Ok(()) };
        check(&user).map_err(|violation| access::deny_in_script(self, (&user, client_id), violation, call.request))
    }

    /// True while clients may not write, so that a command in steps has to wait too.
    pub fn are_writes_paused(&self) -> bool {
        self.pause.is_some()
    }
}
