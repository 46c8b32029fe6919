//! Planted bugs (`sabotage.rs`) that need more than one expression. Release builds exclude this file.

use kv::Store;
use protocol::command::Command;
use protocol::{Index, NodeId};

use crate::replica::Settings;

/// Makes node 1 repeat the write that it has just applied, so that only the key's version differs.
pub fn count_again(index: Index, command: &Command<'_>, store: &mut Store, settings: &Settings) {
    let Some(operation) = command.operation().filter(|_| index.0 % 128 == 100) else { return };
    let value = store.get(operation.key()).map(|found| found.value.to_vec());
    if let (NodeId(1), Some(value)) = (settings.id, value) {
        store.apply(index, &Command::Update { key: operation.key(), value: &value });
    }
}
