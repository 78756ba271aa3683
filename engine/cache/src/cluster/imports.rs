//! Slots that are being imported, and their lines in nodes.conf.
//!
//! The source commits a migration and deletes its keys whether or not the target is still running. A target that
//! restarts must therefore remember its imports, or it would delete the only copy of those keys as another node's.

use crate::cluster::ClusterState;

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

    /// The IDs of the migrations that were being imported before the restart, and have not ended.
    pub fn restored_imports(&self) -> impl Iterator<Item = u64> {
        self.expected.iter().filter(|import| import.client == NO_CLIENT).map(|import| import.session)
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

    fn restored(text: &str) -> Result<ClusterState, String> {
        let own = NodeId::parse(&"1".repeat(40)).unwrap();
        let mut state = ClusterState::new(View::new(0, vec![Node::new(own, 1)]).unwrap(), own);
        state.restore_imports(text).map(|()| state)
    }

    #[test]
    fn imports_are_read_as_they_are_written() {
        let lines = "vars importing 77:0-255,300-300\nvars importing 5:16383-16383\n";
        let state = restored(&format!("vars currentEpoch 3\n{lines}")).unwrap();
        assert_eq!((state.import_lines(), state.restored_imports().collect()), (lines.to_owned(), vec![77, 5]));
        for word in ["7", "7:", "x:1-2", "7:2-1", "7:0-16384", "7:5-6,6-7"] {
            let error = restored(&format!("{LINE_START}{word}")).unwrap_err();
            assert_eq!(error, format!("line 1: '{word}' is not an import"));
        }
    }
}
