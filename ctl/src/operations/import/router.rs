//! Writes keys to their owners in the target cluster, and compares them with what those have.
//!
//! Absent on purpose: following redirections. A new owner may lack keys that have already been compared.

use client::{SLOT_COUNT, key_slot};

use super::entry::Entry;
use super::peer::Peer;
use crate::failure::{Failure, Kind};
use crate::operations::session::Session;

/// The primaries of the target cluster.
#[derive(Clone)]
pub struct Router {
    pub primaries: Vec<Peer>,
    /// For each slot, an index into `primaries`.
    owners: Vec<usize>,
}

impl Router {
    pub fn new(session: &Session<'_>) -> Result<Router, Failure> {
        let view = &session.layout.view;
        let ids: Vec<_> =
            view.nodes().iter().filter(|it| !it.slots.is_empty() && !it.is_down).map(|it| it.id).collect();
        let owner = |slot| view.owner(slot).and_then(|owner| ids.iter().position(|id| *id == owner.id));
        let unserved = || Kind::Refused.because("the cluster does not serve all slots; run pinion-ctl doctor");
        let owners = (0..SLOT_COUNT).map(owner).collect::<Option<_>>().ok_or_else(unserved)?;
        let primaries = ids.iter().map(|id| session.target_of(*id).map(Peer::new)).collect::<Result<_, _>>()?;
        Ok(Router { primaries, owners })
    }

    /// Runs a command on every primary.
    pub fn broadcast(&mut self, command: &[impl AsRef<[u8]>]) -> Result<(), Failure> {
        self.primaries.iter_mut().try_for_each(|primary| primary.call(command).map(drop))
    }

    /// Stores or deletes keys.
    pub fn write(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        for (primary, entries) in self.split(entries) {
            primary.for_keys(&keys_of(&entries), |index, out| entries[index].encode_import(out))?;
        }
        Ok(())
    }

    /// The entries that the cluster does not have as they are.
    pub fn differing(&mut self, entries: &[Entry]) -> Result<Vec<Entry>, Failure> {
        let mut differing = Vec::new();
        for (primary, entries) in self.split(entries) {
            let copies = Entry::export(primary, &keys_of(&entries))?;
            let suspects: Vec<_> = entries.into_iter().zip(copies).filter(|(it, copy)| !it.matches(copy, 0)).collect();
            if !suspects.is_empty() {
                let now_ms = primary.time_ms()?;
                differing.extend(suspects.iter().filter(|(it, copy)| !it.matches(copy, now_ms)).map(|it| it.0.clone()));
            }
        }
        Ok(differing)
    }

    fn split<'e>(&mut self, entries: &'e [Entry]) -> impl Iterator<Item = (&mut Peer, Vec<&'e Entry>)> {
        let mut groups = vec![Vec::new(); self.primaries.len()];
        entries.iter().for_each(|entry| groups[self.owners[usize::from(key_slot(&entry.key))]].push(entry));
        self.primaries.iter_mut().zip(groups)
    }
}

fn keys_of<'e>(entries: &[&'e Entry]) -> Vec<&'e [u8]> {
    entries.iter().map(|entry| &entry.key[..]).collect()
}
