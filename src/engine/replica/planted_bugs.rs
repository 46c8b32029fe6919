//! Planted bugs (`sabotage.rs`) that need more than one expression. Release builds exclude this file.

use protocol::command::Command;
use protocol::{Index, NodeId};

use super::effects::Effects;
use super::Replica;

impl Replica {
    /// Captures a snapshot's sessions too late, after entries beyond its view have been applied.
    pub(super) fn capture_late(&mut self, effects: &mut Effects) {
        let applied = self.store.applied();
        if let Some(mut late) = self.snapshots.late.take_if(|late| late.view.revision < applied) {
            late.contents.sessions = self.store.capture_sessions();
            effects.take_snapshot = Some(late);
        }
    }

    /// Makes node 1 repeat the write that it has just applied, so that only the key's version differs.
    pub(super) fn count_again(&mut self, index: Index, command: &Command<'_>) {
        let Some(operation) = command.operation().filter(|_| index.0 % 128 == 100) else { return };
        let value = self.store.get(operation.key()).map(|found| found.value.to_vec());
        if let (NodeId(1), Some(value)) = (self.settings.id, value) {
            self.store.apply(index, &Command::Update { key: operation.key(), value: &value });
        }
    }
}
