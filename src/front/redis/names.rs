//! Charges the names that a connection keeps: its own, its library's, and those of its subscriptions (C-180).

use base::account::Share;

use super::call::Call;
use super::errors::{Done, Halt};
use super::subscriptions::Subscription;

/// The memory of a name beside its bytes: its place in a list, and the allocator's header.
const OVERHEAD_BYTES: usize = size_of::<Subscription>() + 16;
/// The charge of a connection includes this much, so the names that a library sets on connecting are never refused.
const INCLUDED_BYTES: usize = 384;

impl Call<'_, '_> {
    /// Refuses the command if the connection cannot keep these names too.
    pub(super) fn check_names<'n>(&self, names: impl IntoIterator<Item = &'n [u8]>) -> Done {
        let more: usize = names.into_iter().map(memory).sum();
        let growth = (self.names_bytes() + more).saturating_sub(INCLUDED_BYTES + self.client.names_charged);
        if growth <= self.turn.service.ledger.free(Share::Connections) {
            return Ok(());
        }
        self.turn.service.ledger.note_refusal();
        Err(Halt::failed(
            "OOM this node has no memory for more names or subscriptions; not executed, use another node or raise client-bytes",
        ))
    }

    /// Brings the charge up to date after a name was added or removed.
    pub(super) fn count_names(&mut self) {
        self.client.subscriptions.shrink_to_fit();
        let held = self.names_bytes().saturating_sub(INCLUDED_BYTES);
        self.turn.service.holder(self.turn.connection).count(Share::Connections, &mut self.client.names_charged, held);
    }

    fn names_bytes(&self) -> usize {
        let own: usize = self.edit_info(|info| info.names().map(|name| memory(name.as_bytes())).sum());
        own + self.client.subscriptions.iter().map(|(_, name)| memory(name)).sum::<usize>()
    }
}

fn memory(name: &[u8]) -> usize {
    if name.is_empty() { 0 } else { OVERHEAD_BYTES + name.len() }
}
