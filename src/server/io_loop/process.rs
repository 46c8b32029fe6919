//! Replies that only the process can give: its status, its log levels, why it took no snapshot.

use engine::node::replies;
use engine::node::requests::SnapshotEnd;
use engine::time::Time;
use log::info;
use protocol::reply::{Reason, ReplyBody, Status};
use protocol::request::LogLevel;
use protocol::{Index, RequestId};

use crate::background::Task;
use crate::logging;
use crate::server::process::Process;

/// This node's status.
pub(super) fn status(now: Time, out: &mut Vec<u8>, request: RequestId, process: &Process) {
    let status = process.status(now);
    replies::body(out, request, status.applied_index, ReplyBody::Status(Box::new(status)));
}

/// The cluster's members, as this node knows them.
pub(super) fn members(now: Time, out: &mut Vec<u8>, request: RequestId, process: &Process) {
    let members = process.members(now);
    replies::body(out, request, members.commit, ReplyBody::Members(Box::new(members)));
}

/// Shows or changes what this node logs.
pub(super) fn log_level(out: &mut Vec<u8>, request: RequestId, wanted: LogLevel<'_>) {
    let filter = match wanted {
        LogLevel::Show => Ok(logging::filter()),
        LogLevel::Reset => Ok(logging::reset_filter()),
        LogLevel::Change(directives) => logging::change_filter(directives),
    };
    match filter {
        Ok(filter) => {
            if wanted != LogLevel::Show {
                info!("a client changed what is logged: {filter}");
            }
            replies::body(out, request, Index(0), ReplyBody::Message(&filter.to_string()));
        }
        Err(error) => replies::refused(out, request, Status::BadRequest, Reason::Malformed, &error.to_string()),
    }
}

/// A snapshot was taken, or was not.
pub(super) fn snapshot(out: &mut Vec<u8>, (request, result): SnapshotEnd, process: &Process) {
    let failure = result.is_err().then(|| process.background.failure(Task::TakeSnapshot)).flatten();
    replies::snapshot(out, request, process.config.id, result, failure, &process.published);
}
