//! Slots that are being imported, and their lines in nodes.conf.
//!
//! The source commits a migration and deletes its keys whether or not the target is still running. A target that
//! restarts must therefore remember its imports, or it would delete the only copy of those keys as another node's.

use crate::cluster::{ClusterState, Clustering};

const LINE_START: &str = "vars importing ";
/// No connection has this ID, so an import from before a restart accepts no more keys.
const NO_CLIENT: u64 = u64::MAX;

/// Slots that are being imported: their keys arrive before their ownership.
#[derive(Clone, Debug)]
pub(crate) struct IncomingSlots {
    /// The id of the migration.
    pub session: u64,
    /// The id of the client that sends the keys.
    pub client: u64,
    /// In ascending order.
    pub slots: Vec<u16>,
}

impl ClusterState {
    /// A line of nodes.conf for each import, such as `vars importing 77:0-255,300-300`.
    pub fn import_lines(&self) -> String {
        let line = |import: &IncomingSlots| {
            let runs = cluster::runs(import.slots.iter().copied());
            let runs: Vec<String> = runs.iter().map(|run| format!("{}-{}", run.start(), run.end())).collect();
            format!("{LINE_START}{}:{}\n", import.session, runs.join(","))
        };
        self.expected.iter().map(line).collect()
    }

    /// Restores the imports from the text of nodes.conf.
    ///
    /// # Errors
    /// Which line is invalid.
    pub fn restore_imports(&mut self, text: &str) -> Result<(), String> {
        for (number, line) in (1..).zip(text.lines()) {
            if let Some(word) = line.strip_prefix(LINE_START) {
                let import = parse(word.trim()).ok_or_else(|| format!("line {number}: '{word}' is not an import"))?;
                self.expected.push(import);
            }
        }
        Ok(())
    }
}

impl Clustering {
    /// Records that a client has disconnected, in case it was sending keys.
    pub(crate) fn end_imports_of(&self, client: u64) {
        let state = self.cluster_state();
        let sessions = state.expected.iter().filter(|import| import.client == client).map(|import| import.session);
        self.disconnected_imports().extend(sessions);
    }

    /// The ID of a migration that has not ended, but whose source is no longer connected.
    pub fn interrupted_import(&self) -> Option<u64> {
        let mut disconnected = self.disconnected_imports();
        let state = self.cluster_state();
        disconnected.retain(|session| state.expected.iter().any(|import| import.session == *session));
        let is_interrupted = |it: &&IncomingSlots| it.client == NO_CLIENT || disconnected.contains(&it.session);
        state.expected.iter().find(is_interrupted).map(|import| import.session)
    }
}

fn parse(word: &str) -> Option<IncomingSlots> {
    let (session, runs) = word.split_once(':')?;
    let mut slots: Vec<u16> = Vec::new();
    for run in runs.split(',') {
        let (first, last) = run.split_once('-')?;
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last >= cluster::SLOT_COUNT || slots.last().is_some_and(|previous| *previous >= first) {
            return None;
        }
        slots.extend(first..=last);
    }
    Some(IncomingSlots { session: session.parse().ok()?, client: NO_CLIENT, slots })
}

#[cfg(test)]
mod tests {
    use cluster::{Node, NodeId, View};

    use super::*;
    use crate::cluster::NoPersistence;

    fn restored(text: &str) -> Result<ClusterState, String> {
        let own = NodeId::parse(&"1".repeat(40)).unwrap();
        let mut state = ClusterState::new(View::new(0, vec![Node::new(own, 1)]).unwrap(), own);
        state.restore_imports(text).map(|()| state)
    }

    #[test]
    fn an_import_is_interrupted_by_a_restart_or_a_disconnection() {
        let mut state = restored("vars importing 77:0-9").unwrap();
        let clustering = Clustering::new(Box::new(NoPersistence), state.clone());
        assert_eq!(clustering.interrupted_import(), Some(77));
        state.expected[0].client = 4;
        clustering.replace(state);
        clustering.end_imports_of(3);
        assert_eq!(clustering.interrupted_import(), None);
        clustering.end_imports_of(4);
        assert_eq!(clustering.interrupted_import(), Some(77));
        clustering.replace(restored("").unwrap());
        assert!(clustering.interrupted_import().is_none() && clustering.disconnected_imports().is_empty());
    }

    #[test]
    fn imports_are_read_as_they_are_written() {
        let lines = "vars importing 77:0-255,300-300\nvars importing 5:16383-16383\n";
        let state = restored(&format!("vars currentEpoch 3\n{lines}")).unwrap();
        assert_eq!(state.import_lines(), lines);
        for word in ["7", "7:", "x:1-2", "7:2-1", "7:0-16384", "7:5-6,6-7"] {
            let error = restored(&format!("{LINE_START}{word}")).unwrap_err();
            assert_eq!(error, format!("line 1: '{word}' is not an import"));
        }
    }
}
