//! Drives the client's state machine step by step, without sockets or a real clock.

use protocol::RequestId;
use protocol::reply::{Effect, Reason, SessionTerms, Status};
use raftkv_client::internal::machine::{
    Action, ConnectionId, Failure, Input, Kind, Machine, Number, OperationResult, Settings, Span, Time, Token,
};

pub const MS: u64 = 1_000_000;

/// A machine, and a clock that the test moves.
pub struct Rig {
    pub machine: Machine,
    pub now: Time,
}

/// A request that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    pub connection: ConnectionId,
    pub request: RequestId,
    pub number: Option<Number>,
}

impl Rig {
    /// Creates a machine with three endpoints and without sessions.
    pub fn new() -> Rig {
        Rig::with(|settings| settings)
    }

    pub fn with(change: impl FnOnce(Settings) -> Settings) -> Rig {
        let settings = Settings {
            endpoints: vec!["a:1".to_owned(), "b:1".to_owned(), "c:1".to_owned()],
            follow_redirects: true,
            sessions: false,
            may_forward: true,
            connect_timeout: Span(500 * MS),
            read_attempt_timeout: Span(1000 * MS),
            unreachable_patience: None,
            seed: 7,
        };
        Rig { machine: Machine::new(change(settings)), now: Time(MS) }
    }

    pub fn step(&mut self, input: Input<'_>) -> Vec<Action> {
        self.machine.step(self.now, input);
        std::iter::from_fn(|| self.machine.next_action()).collect()
    }

    pub fn submit(&mut self, token: u64, kind: Kind) -> Vec<Action> {
        let deadline = Time(self.now.0 + 5000 * MS);
        self.step(Input::Submit { token: Token(token), kind, deadline, only: None })
    }

    /// Advances the clock from deadline to deadline until the machine produces actions.
    pub fn wait(&mut self) -> Vec<Action> {
        for _ in 0..1000 {
            self.now = self.machine.next_deadline().expect("something is due").max(self.now);
            let actions = self.step(Input::Tick);
            if !actions.is_empty() {
                return actions;
            }
        }
        panic!("nothing happens any more");
    }

    /// Submits an operation and drives the machine until the operation is sent.
    pub fn sent(&mut self, kind: Kind) -> Sent {
        let connection = connect(&self.submit(1, kind));
        send(&self.step(Input::Connected(connection)))
    }

    pub fn reply(&mut self, sent: Sent, status: Status, reason: Reason) -> Vec<Action> {
        self.reply_with(sent, status, reason, None, None)
    }

    pub fn redirect(&mut self, sent: Sent, leader: &str) -> Vec<Action> {
        self.reply_with(sent, Status::Redirect, Reason::NotLeader, Some(leader), None)
    }

    pub fn reply_with(
        &mut self,
        sent: Sent,
        status: Status,
        reason: Reason,
        leader: Option<&str>,
        session: Option<SessionTerms>,
    ) -> Vec<Action> {
        let Sent { connection, request, .. } = sent;
        let effect = if status == Status::Unknown { Effect::Unknown } else { Effect::None };
        self.step(Input::Reply {
            connection,
            request,
            status,
            reason,
            effect,
            leader,
            session,
            cluster: protocol::ClusterId(0),
        })
    }

    /// Closes a connection after the requests up to `sent` were passed to the kernel.
    pub fn close(&mut self, connection: ConnectionId, sent: RequestId) -> Vec<Action> {
        self.step(Input::Closed { connection, sent, incompatible: false })
    }

    /// Drives the machine until an operation fails. Only reachable endpoints accept connections, and `answer` replies
    /// to each request.
    pub fn run_to_failure(
        &mut self,
        mut actions: Vec<Action>,
        is_reachable: impl Fn(ConnectionId) -> bool,
        mut answer: impl FnMut(&mut Rig, &[Action]) -> Vec<Action>,
    ) -> Failure {
        loop {
            actions.retain(|action| !matches!(action, Action::Disconnect(_)));
            actions = match actions[..] {
                [] => self.wait(),
                [Action::Connect(connection)] if is_reachable(connection) => self.step(Input::Connected(connection)),
                [Action::Connect(connection)] => self.close(connection, RequestId(0)),
                [Action::Send { .. } | Action::SendOwn { .. }] => answer(self, &actions),
                _ => return failure(&actions),
            };
        }
    }
}

pub fn connect(actions: &[Action]) -> ConnectionId {
    match actions {
        [Action::Connect(connection)] => *connection,
        other => panic!("not one connect: {other:?}"),
    }
}

pub fn send(actions: &[Action]) -> Sent {
    match *actions {
        [Action::Send { connection, request, number, .. }] => Sent { connection, request, number },
        _ => panic!("not one send: {actions:?}"),
    }
}

pub fn failure(actions: &[Action]) -> Failure {
    match actions {
        [.., Action::Done { end: OperationResult::Failed(failure), .. }]
        | [Action::Done { end: OperationResult::Failed(failure), .. }, ..] => *failure,
        other => panic!("no failure: {other:?}"),
    }
}

pub fn answered(actions: &[Action]) -> bool {
    matches!(actions, [Action::Done { end: OperationResult::Answered { .. }, .. }])
}
