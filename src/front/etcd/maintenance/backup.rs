//! The Snapshot call, which sends a snapshot of this node in raftkv's format (C-42).

use base::time::{Span, Time};
use engine::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use engine::node::download::{BackupPart, WantedPart};
use engine::service::Call;
use etcd_wire::messages::SnapshotResponse;
use kv::Users;
use protocol::reply::{Reason, Role};

use crate::BackupRead;
use crate::etcd::call::context::{Context, Halt, Operation};
use crate::etcd::call::reply::Reply;
use crate::etcd::call::work::{Task, Work};
use crate::etcd::limits::SNAPSHOT_WAIT_MS;
use crate::etcd::status::{Code, Status};

/// The state of a Snapshot call.
pub enum Save {
    /// The call waits for a read permit until this time.
    Confirming(Time),
    Taking,
    Sending(WantedPart),
    /// The node has no majority, and sends its log too. The log is read for its users before the first byte is sent.
    SendingLog {
        wanted: WantedPart,
        is_authorised: bool,
    },
}

/// Has the node take a snapshot that contains every acknowledged write, and replies with its next part. A node without
/// a majority sends all that it has instead.
pub fn save(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    if let Task::New = work.task {
        context.service.check_logged_in(context.connection)?;
        work.task = Task::Saving(Box::new(Save::Confirming(Time::NEVER)));
    }
    let Task::Saving(save) = &mut work.task else { unreachable!("set above") };
    let BackupPart { remaining_bytes, bytes, .. } = loop {
        if let Some(part) = save.step(context, &mut work.operation)? {
            break part;
        }
    };
    if remaining_bytes == 0 {
        work.task = Task::Finished;
    }
    SnapshotResponse::write(&mut reply.bytes)
        .header(&context.header_of_node())
        .remaining_bytes(remaining_bytes)
        .blob(&bytes)
        .version(super::API_VERSION);
    Ok(())
}

impl Save {
    /// Completes one operation. Returns the part to send, if that operation has read one.
    fn step(&mut self, context: &mut Context<'_>, operation: &mut Operation) -> Result<Option<BackupPart>, Halt> {
        match self {
            Save::Confirming(until) => *self = confirm(context, operation, until)?,
            Save::Taking => {
                take_snapshot(context, operation)?;
                *self = Save::Sending(WantedPart::Snapshot);
            }
            Save::Sending(wanted) => {
                context.service.authorise(context.connection, None)?;
                return read_part(context, operation, wanted).map(Some);
            }
            Save::SendingLog { wanted, is_authorised } => {
                // Only a leader can change the users after those in the log.
                if context.service.published().leader().is_some() {
                    context.service.authorise(context.connection, None)?;
                }
                let part = read_part(context, operation, wanted)?;
                if *is_authorised {
                    return Ok(Some(part));
                }
                if let Some(users) = &part.users {
                    authorise_by_log(context, users)?;
                    *is_authorised = true;
                }
            }
        }
        Ok(None)
    }
}

/// Waits for a read permit, or until the node gives up on a leader. Returns the next state.
fn confirm(context: &mut Context<'_>, operation: &mut Operation, until: &mut Time) -> Result<Save, Halt> {
    let now = context.service.now();
    let gives_up_at = context.gives_up_on_leader_at();
    if matches!(operation, Operation::None) && gives_up_at.is_some_and(|at| at <= now) {
        return without_majority(context);
    }
    let start = || {
        context.check_credit()?;
        *until = gives_up_at.unwrap_or(context.deadline());
        context.service.permit(context.connection, Call::new(context.call(0).tag, *until));
        Ok(())
    };
    match operation.result(start) {
        Ok(_) => {
            context.check_token()?;
            context.service.authorise(context.connection, Some("snapshot save".to_owned()))?;
            Ok(Save::Taking)
        }
        Err(Halt::Failed(_)) if gives_up_at.is_some() && now >= *until => Ok(Save::Confirming(Time::NEVER)),
        // A node that has just started may yet form its cluster. Until it gives up, its error is one that clients
        // retry.
        Err(Halt::Failed(_)) if gives_up_at.is_none() && context.service.published().cluster().0 == 0 => {
            without_majority(context)
        }
        Err(halt) => Err(halt),
    }
}

/// Refuses at a node whose data may be far older than that of the other survivors.
fn without_majority(context: &Context<'_>) -> Result<Save, Halt> {
    let published = context.service.published();
    if published.cluster().0 == 0 {
        return Err(failed("this node belongs to no cluster yet, or has set its data aside").into());
    }
    if published.role() == Role::Learner || published.lacks_log() {
        return Err(failed("this node has no leader, and is a learner or lacks a part of the log").into());
    }
    Ok(Save::SendingLog { wanted: WantedPart::SnapshotAndLog(published.cluster()), is_authorised: false })
}

fn authorise_by_log(context: &mut Context<'_>, users: &Users) -> Result<(), Halt> {
    // The token was checked against the applied users, and a new password in the log invalidates it.
    if !context.connection.caller.login().has_password_in(users) {
        return Err(Status::INVALID_TOKEN.into());
    }
    Ok(context.service.authorise_by(context.connection, users, "snapshot save without a majority")?)
}

/// Reads the part `wanted`, and replaces that with the next one.
fn read_part(
    context: &mut Context<'_>,
    operation: &mut Operation,
    wanted: &mut WantedPart,
) -> Result<BackupPart, Halt> {
    let start = || {
        context.claim_at_most(2 * SNAPSHOT_CHUNK_BYTES_MAX)?;
        let read = BackupRead { connection: context.connection.id, tag: context.call(0).tag, wanted: wanted.clone() };
        context.host.read_backup(read);
        Ok(())
    };
    let part = match operation.result(start)? {
        Operation::BackupPart(part) => (*part).map_err(|why| failed(&why))?,
        other => return Err(other.failure()),
    };
    *wanted = WantedPart::Next(part.handle.clone());
    Ok(part)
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
