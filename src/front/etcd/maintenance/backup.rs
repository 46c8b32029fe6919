//! The Snapshot call, which sends a snapshot of this node in raftkv's format.

use engine::node::snapshot_server::BackupPart;
use engine::service::Call;
use engine::time::Span;
use protocol::reply::Reason;

use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::limits::SNAPSHOT_WAIT_MS;
use crate::etcd::messages::SnapshotResponse;
use crate::etcd::status::{Code, Status};
use crate::BackupRead;

/// Has the node take a snapshot that contains every acknowledged write, and replies with its next part.
pub fn save(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let is_new = matches!(work.task, Task::New);
    context.service.authorise(context.connection, is_new.then(|| "snapshot save".to_owned()))?;
    if is_new {
        work.task = Task::TakingSnapshot;
    }
    work.confirm(context)?;
    if let Task::TakingSnapshot = work.task {
        take_snapshot(context, &mut work.operation)?;
        work.task = Task::Saving(None);
    }
    let Task::Saving(ticket) = &work.task else { unreachable!("set above") };
    let start = || {
        context.host.read_backup(BackupRead {
            connection: context.connection.id,
            tag: context.call(0).tag,
            ticket: ticket.clone(),
        });
        Ok(())
    };
    let BackupPart { ticket, remaining_bytes, bytes } = match work.operation.result(start)? {
        Operation::BackupPart(part) => (*part).map_err(|why| failed(&why))?,
        other => return Err(other.failure()),
    };
    work.task = if remaining_bytes > 0 { Task::Saving(Some(ticket)) } else { Task::Finished };
    SnapshotResponse::write(&mut reply.bytes)
        .header(&context.header())
        .remaining_bytes(remaining_bytes)
        .blob(&bytes)
        .version(super::API_VERSION);
    Ok(())
}

fn take_snapshot(context: &mut Context<'_>, operation: &mut Operation) -> Result<(), Halt> {
    let start = || {
        context.check_credit()?;
        let call = Call::new(context.call(0).tag, context.service.now() + Span::millis(SNAPSHOT_WAIT_MS));
        Ok(context.service.take_snapshot(context.connection, call)?)
    };
    match operation.result(start)? {
        Operation::SnapshotTaken(Ok(())) => Ok(()),
        Operation::SnapshotTaken(Err(Reason::NoSpace | Reason::None)) => {
            Err(failed(context.host.snapshot_failure().as_deref().unwrap_or("it could not be written")).into())
        }
        Operation::SnapshotTaken(Err(reason)) => Err(Status::of(reason).into()),
        other => Err(other.failure()),
    }
}

/// The code is not Unavailable, because etcd's clients would repeat the call at once, many times.
fn failed(why: &str) -> Status {
    Status::new(
        Code::FailedPrecondition,
        format!("raftkv: the snapshot was not saved ({why}); try again, or use another node"),
    )
}
