//! Asks the other members for their reports, and answers theirs, over the peer port.
//!
//! A connection begins like a snapshot transfer, so the same nodes are admitted. It is recognised by a request that is sent with the HELLO. Each
//! connection has a thread at either end, so a node that hangs delays nobody's answer about the others.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base::account::Charge;
use base::limits::MEMBERS_MAX;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};
use diagnostics::Query;
use engine::service::Refusal;
use log::debug;
use protocol::format::{Hello, HelloReply, Purpose};
use protocol::reply::{Effect, NodeStatus, Reason, Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::{Request, RequestHeader};
use protocol::{Group, Index, NodeId, RequestId, frame};

use super::{Diagnostics, node};
use crate::limits::PEER_READ_BUFFER_BYTES;
use crate::limits::diagnostics::{
    NODE_REPORT_BYTES_MAX, PEER_IDLE_MS, PEER_TIMEOUT_MS, PEER_WAIT_MS, REPORT_EXPANSION, THREAD_STACK_BYTES,
};
use crate::net::blocking::Blocking;
use crate::net::peer::PeerConnection;
use crate::net::stream::Stream;
use crate::runtime::shared::process::Process;
use crate::system;

/// The longest request of another node. A witness's place may take three characters for each of its bytes.
const REQUEST_BYTES_MAX: usize = 2048;

/// One member's answer.
pub(super) struct Answer {
    pub(super) status: NodeStatus,
    pub(super) json: String,
    /// The time between sending the query and receiving the report, and the wall clock in the middle of that time.
    pub(super) took: Duration,
    pub(super) middle_ms: u64,
    /// Pays for the report and for all that is made of it. `None` if that does not fit, and `json` is then empty.
    pub(super) charge: Option<Charge>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoAnswer {
    /// The member cannot be reached, or is too slow.
    Silent(String),
    /// The member runs, but gives no report.
    Refused(String),
}

pub(super) type Answered = Result<Answer, NoAnswer>;

/// The threads that ask the other members, by node id and peer addresses.
#[derive(Default)]
pub(super) struct PeerThreads(BTreeMap<(NodeId, Vec<String>), PeerThread>);

struct PeerThread {
    queries: Sender<(Query, Sender<Answered>)>,
    /// The answer to a query that the thread may still be working on.
    pending: Option<Receiver<Answered>>,
}

/// The number of connections on which this node answers.
#[derive(Default)]
pub(super) struct Answering(AtomicUsize);

pub(super) fn thread(name: String, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name).stack_size(THREAD_STACK_BYTES).spawn(run).map(drop)
}

impl PeerThreads {
    /// Asks all members at once, including this node. The answers are sorted by node id.
    pub(super) fn ask_all(&mut self, diagnostics: &Arc<Diagnostics>, query: &Query) -> Vec<(NodeId, Answered)> {
        let process = &diagnostics.process;
        let others = process.published.members().into_iter().filter(|member| member.id != process.config.id);
        let others: Vec<_> = others.map(|member| (member.id, process.published.peer_addresses(&member))).collect();
        self.0.retain(|member, _| others.contains(member));
        let asked: Vec<_> = others
            .iter()
            .map(|member| {
                self.0.entry(member.clone()).or_insert_with(|| PeerThread::spawn(diagnostics, member)).ask(query)
            })
            .collect();
        let mut answers = vec![(process.config.id, own_answer(diagnostics, query))];
        let deadline = Instant::now() + Duration::from_millis(PEER_WAIT_MS);
        for (member, answer) in others.iter().zip(asked) {
            let received = answer.as_ref().and_then(|answer| answer.recv_deadline(deadline).ok());
            self.0
                .entry(member.clone())
                .and_modify(|thread| thread.pending = thread.pending.take().or(answer.filter(|_| received.is_none())));
            answers.push((
                member.0,
                received.unwrap_or_else(|| Err(NoAnswer::Silent("it did not answer in time".to_owned()))),
            ));
        }
        answers.sort_by_key(|(node, _)| *node);
        answers
    }
}

impl PeerThread {
    /// Starts a thread, which ends when the result is dropped. If it cannot be started, the member counts as silent.
    fn spawn(diagnostics: &Arc<Diagnostics>, member: &(NodeId, Vec<String>)) -> PeerThread {
        let (queries, asked) = bounded::<(Query, Sender<Answered>)>(1);
        let (diagnostics, member) = (diagnostics.clone(), member.clone());
        let _ = thread(format!("ask-{}", member.0), move || {
            let mut connection = None;
            loop {
                // The other side closes an idle connection a little later.
                let idle = if connection.is_some() { Duration::from_millis(PEER_IDLE_MS / 2) } else { Duration::MAX };
                match asked.recv_timeout(idle) {
                    Ok((query, answer)) => drop(answer.try_send(ask(&diagnostics, &member, &mut connection, &query))),
                    Err(RecvTimeoutError::Timeout) => connection = None,
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        PeerThread { queries, pending: None }
    }

    /// Passes a query to the thread, unless that still waits for the previous answer.
    fn ask(&mut self, query: &Query) -> Option<Receiver<Answered>> {
        self.pending.take_if(|pending| !matches!(pending.try_recv(), Err(TryRecvError::Empty)));
        let (sender, answer) = self.pending.is_none().then(|| bounded(1))?;
        self.queries.try_send((query.clone(), sender)).ok().map(|()| answer)
    }
}

fn own_answer(diagnostics: &Diagnostics, query: &Query) -> Answered {
    let json = node::report(diagnostics, query).map_err(|refusal| NoAnswer::Refused(refusal.text().to_owned()))?;
    let (json, charge) = charged_copy(&diagnostics.process, &json);
    let status = diagnostics.reporter.status(system::now());
    Ok(Answer { status, json, took: Duration::ZERO, middle_ms: system::wall_clock_ms(), charge })
}

/// Copies a node's report, if the clients' account can pay for its part of the report about the cluster (C-93).
fn charged_copy(process: &Process, json: &str) -> (String, Option<Charge>) {
    let charge = process.published.clients.try_charge(json.len() * REPORT_EXPANSION);
    (if charge.is_some() { json.to_owned() } else { String::new() }, charge)
}

fn ask(
    diagnostics: &Diagnostics,
    member: &(NodeId, Vec<String>),
    kept: &mut Option<Blocking>,
    query: &Query,
) -> Answered {
    let mut reused = kept.take().map(|mut connection| {
        connection.send(encoded(Request::Status))?;
        receive_status(&mut connection).map(|status| (connection, status))
    });
    // The member may have restarted since the last query.
    reused.take_if(|reused| reused.as_ref().is_err_and(|error| error.kind() != ErrorKind::TimedOut));
    let (mut connection, status) = match reused {
        Some(reused) => reused?,
        None => connect(diagnostics, member)?,
    };
    let (sent, sent_ms) = (Instant::now(), system::wall_clock_ms());
    connection.send(encoded(Request::Diagnostics { query: &query.to_string() }))?;
    let mut has_grown = false;
    let report =
        connection.receive(NODE_REPORT_BYTES_MAX, |frame| match Reply::decode(frame).map_err(io::Error::other)? {
            Reply { header, body: ReplyBody::Message(json), .. } if header.status == Status::Ok => {
                has_grown = json.len() > PEER_READ_BUFFER_BYTES;
                Ok(Ok(charged_copy(&diagnostics.process, json)))
            }
            Reply { body: ReplyBody::Message(why), .. } => Ok(Err(NoAnswer::Refused(why.to_owned()))),
            _ => Err(io::Error::other("it sent an unexpected reply")),
        })?;
    // The read buffer of a large report must not outlive the report's charge.
    *kept = (!has_grown).then_some(connection);
    let took = sent.elapsed();
    let (json, charge) = report?;
    Ok(Answer { status, json, took, middle_ms: sent_ms + took.as_millis() as u64 / 2, charge })
}

/// Connects to a member, and reads its status.
fn connect(
    diagnostics: &Diagnostics,
    (node, addresses): &(NodeId, Vec<String>),
) -> Result<(Blocking, NodeStatus), NoAnswer> {
    let process = &diagnostics.process;
    let refused = |why: &str| Err(NoAnswer::Refused(why.to_owned()));
    let Some(own) = diagnostics.raft.run(|replica| replica.hello()) else {
        return Err(NoAnswer::Silent("this node is too busy to ask it".to_owned()));
    };
    let dial = |listed: &str, address| match &process.certificates {
        Some(certificates) if process.dials_with_tls(listed) => certificates.dial(listed, address),
        _ => Stream::dial(address),
    };
    let mut connection = Blocking::connect(addresses, dial, Duration::from_millis(PEER_TIMEOUT_MS))?;
    let (cluster, mut frames) = (own.cluster, Vec::new());
    Hello { purpose: Purpose::Snapshot, ..own }.encode(&mut frames);
    frames.extend(encoded(Request::Status));
    connection.send(frames)?;
    match connection.receive(Hello::FRAME_BYTES_MAX, |frame| HelloReply::decode(frame).map_err(io::Error::other))? {
        HelloReply::Accepted(theirs) if (theirs.node, theirs.cluster) == (*node, cluster) => {}
        HelloReply::Accepted(_) => return Err(NoAnswer::Silent("another node answers at its address".to_owned())),
        HelloReply::Refused(_) if cluster.0 == 0 => {
            return refused("it runs, but gives no report to a node that has no cluster yet");
        }
        HelloReply::Refused(refusal) if refusal.reason == Reason::WrongCluster => {
            return refused("it runs, but does not belong to this cluster yet");
        }
        HelloReply::Refused(refusal) => return refused(&refusal.text),
    }
    match receive_status(&mut connection) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            refused("it runs, but has closed the connection instead of giving a report")
        }
        status => Ok((connection, status?)),
    }
}

fn receive_status(connection: &mut Blocking) -> io::Result<NodeStatus> {
    connection.receive(NODE_REPORT_BYTES_MAX, |frame| match Reply::decode(frame).map_err(io::Error::other)?.body {
        ReplyBody::Status(status) => Ok(*status),
        _ => Err(io::Error::other("it sent no status")),
    })
}

fn encoded(request: Request<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    request.encode(&RequestHeader::default(), &mut frame);
    frame
}

impl From<io::Error> for NoAnswer {
    fn from(error: io::Error) -> NoAnswer {
        NoAnswer::Silent(error.to_string())
    }
}

/// Whether a connection that was admitted for a snapshot transfer asks for reports instead.
pub(in crate::runtime) fn is_query(socket: &PeerConnection) -> bool {
    matches!(frame::split(socket.untaken(), REQUEST_BYTES_MAX), Ok(Some((frame, _))) if Group::of(frame.number()) == Some(Group::Request))
}

/// Starts a thread that answers the queries of `node`. Beyond two connections per member, the connection is closed instead.
pub(in crate::runtime) fn answer(diagnostics: &Arc<Diagnostics>, node: NodeId, socket: PeerConnection) {
    let (open, shared) = (&diagnostics.answering.0, diagnostics.clone());
    let serve = move || {
        let Err(error) = answer_all(&shared, node, socket);
        debug!("node {node} stopped asking for reports: {error}");
        shared.answering.0.fetch_sub(1, Ordering::Relaxed);
    };
    if open.fetch_add(1, Ordering::Relaxed) >= 2 * MEMBERS_MAX || thread(format!("answer-{node}"), serve).is_err() {
        open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Builds this node's report for another member. The charge pays for the report and its frame until they are sent.
fn charged_report(diagnostics: &Diagnostics, query: &Query) -> Result<(String, Charge), Refusal> {
    const NO_MEMORY: &str = "its report does not fit into its memory for clients now: try again, or raise client-bytes";
    let json = node::report(diagnostics, query)?;
    let charge = diagnostics.process.published.clients.try_charge(json.capacity() + json.len());
    Ok((json, charge.ok_or_else(|| Refusal::not_now(Reason::Overload, NO_MEMORY))?))
}

fn answer_all(diagnostics: &Diagnostics, node: NodeId, socket: PeerConnection) -> io::Result<std::convert::Infallible> {
    let mut connection = Blocking::new(socket, Duration::from_millis(PEER_IDLE_MS))?;
    loop {
        let query = connection.receive(REQUEST_BYTES_MAX, |frame| {
            match Request::decode(frame).map_err(io::Error::other)?.request {
                Request::Status => Ok(None),
                Request::Diagnostics { query } => Ok(Some(query.parse::<Query>())),
                other => Err(io::Error::other(format!("it sent {}", other.kind()))),
            }
        })?;
        if diagnostics.process.published.client_address(node).is_none() {
            return Err(io::Error::other("it is not a member"));
        }
        let report = query.map(|query| {
            charged_report(diagnostics, &query.map_err(|why| Refusal::invalid(Reason::Unsupported, why))?)
        });
        let (status, reason, body) = match &report {
            None => (Status::Ok, Reason::None, ReplyBody::Status(Box::new(diagnostics.reporter.status(system::now())))),
            Some(Ok((json, _))) => (Status::Ok, Reason::None, ReplyBody::Message(json)),
            Some(Err(refusal)) => (Status::NotExecuted, refusal.reason(), ReplyBody::Message(refusal.text())),
        };
        connection.send(encoded_reply(status, reason, body))?;
    }
}

pub(super) fn encoded_reply(status: Status, reason: Reason, body: ReplyBody<'_>) -> Vec<u8> {
    let header = ReplyHeader { request: RequestId(0), status, reason, effect: Effect::None, revision: Index(0) };
    let mut frame = Vec::new();
    Reply { header, leader: None, body, trailer: &[] }.encode(&mut frame);
    frame
}
