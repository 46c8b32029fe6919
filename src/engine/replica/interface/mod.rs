//! The data types that enter and leave the replica. They are its lowest layer, so every part may name them.

mod bucket;
mod credential;
mod enrolment;
mod inputs;
mod listing;
mod messages;
mod outputs;
mod recent_changes;
mod requester;
mod settings;

pub use bucket::{
    BucketAction, BucketAnswer, BucketObject, BucketRequest, EpochState, Holder, PairCondition, new_witness_id,
    witness_names_of,
};
pub use credential::{Credential, may_change_password};
pub use enrolment::{Enrolment, InitialFlags, Intent, Token};
pub use inputs::{Change, Input, MemberChange, NotTaken, Request, SpaceLimits};
pub use listing::{awaits_promotion, is_listed_as_learner, peer_addresses};
pub use messages::{Control, PeerMessage};
pub use outputs::{
    Called, Completion, ConditionChange, Effect, Effects, FetchSnapshot, Mark, NotChanged, NotLed, ReadOnlyLeader,
    Stop, TakeSnapshot, WriteResult,
};
pub use recent_changes::RecentChanges;
pub use requester::{ConnectionId, ReplyTo};
pub(super) use requester::{ForwardEnd, ForwardId, Requester, Wants};
pub use settings::{ClockRecord, Recovered, Seen, Settings, SnapshotFile};
