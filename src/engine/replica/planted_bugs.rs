//! Planted bugs (`sabotage.rs`) that need more than one expression. Release builds exclude this file.

use protocol::command::Command;
use protocol::{Index, NodeId};

use super::Replica;

impl Replica {
    /// Makes node 1 repeat the write that it has just applied, so that only the key's version differs.
    pub(super) fn count_again(&mut self, index: Index, command: &Command<'_>) {
        let Some(operation) = command.operation().filter(|_| index.0 % 128 == 100) else { return };
        let value = self.store.get(operation.key()).map(|found| found.value.to_vec());
        if let (NodeId(1), Some(value)) = (self.settings.id, value) {
            self.store.apply(index, &Command::Update { key: operation.key(), value: &value });
        }
    }
}
