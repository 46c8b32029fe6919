//! The finding of a node that withholds its vote (C-280).

use protocol::Index;
use raft::safety::short_copy::WithheldVote;
use storage::wal::KEPT_MARK;

/// Says whom a short copy waits for, and how to go on without them. Its log ends at `last`.
pub(super) fn explain(WithheldVote { mark, awaited }: &WithheldVote, last: Index) -> String {
    let cause = format!(
        "runs on a copy that lacks the entries {} to {}, which may have been acknowledged",
        last.next().min(mark.index),
        mark.index
    );
    if awaited.is_empty() {
        return format!("{cause}. It has heard from all voters, and votes for the best of their logs");
    }
    format!(
        "{cause}. It votes for no log without them until it has heard from {}. Start every voter. If that is impossible, \
         accept the loss: stop this node, remove {KEPT_MARK} from its data directory (under etcd's flags, from \
         member/raftkv in it), and start it again",
        health::named(awaited)
    )
}
