//! The state that the threads of a process share. [`process::Process`] holds all of it.

pub(super) mod addresses;
pub(super) mod build;
pub(super) mod certificates;
pub(super) mod client_limits;
pub(super) mod etcd_member;
pub(super) mod events;
pub(super) mod gauges;
pub(super) mod live;
pub(super) mod log_rate;
pub(super) mod past_losses;
pub(super) mod process;
pub(super) mod queries;
pub(super) mod settings;
pub(super) mod time_alone;
