//! A session that a thread keeps alive. Locks, elections and queues are built on it.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where threads and clocks are")]

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use protocol::command::Operation;
use protocol::reply::{Effect, Fate, Reason, Status};
use protocol::transaction::{Comparison, Condition, Fact, Step, TransactionBuilder};
use protocol::{Index, SessionId};

use crate::access::Access;
use crate::client::Client;
use crate::clock::uptime;
use crate::driver::Settings;
use crate::error::{Error, More};
use crate::machine::Number;

/// A session that may own keys. It lasts as long as this value, and its keys go with it; if the process dies, or is cut off from the
/// cluster, after its time.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    access: Access,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    /// Until this [`uptime`] the session exists for certain.
    until: Duration,
    is_lost: bool,
    /// Its owner has no use for it any more.
    ends: bool,
    /// Keys of locks and claims that were given up, and could not be removed then.
    left: Vec<Left>,
    /// There is something to do before the session has to be kept alive again.
    is_called: bool,
}

/// A key of the session that nobody wants any more.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Left {
    key: Vec<u8>,
    created: Created,
}

/// Which life of a key is meant: another handle of the same session may create it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Created {
    At(Index),
    /// By this transaction, if its conditions held. It may still be under way.
    By(Number),
    Unknown,
}

impl Session {
    /// Opens a session that lasts for `ttl` without a sign of life, from two seconds to a day.
    pub fn open(settings: Settings, ttl: Duration) -> Result<Self, Error> {
        Self::open_with(settings, Access::default(), ttl)
    }

    /// The same with TLS or a login. The session belongs to that user.
    pub fn open_with(settings: Settings, access: Access, ttl: Duration) -> Result<Self, Error> {
        let mut client = Client::with_access(settings, access.clone()).map_err(|error| Error::cannot_wait(&error))?;
        let sent = uptime();
        let id = client.open_lease(ttl)?.id;
        let state = Mutex::new(State {
            until: sent + relied_on(ttl),
            is_lost: false,
            ends: false,
            left: Vec::new(),
            is_called: false,
        });
        let shared = Arc::new(Shared { state, changed: Condvar::new() });
        let own = Arc::clone(&shared);
        let keeper = std::thread::Builder::new().name("session".to_owned()).spawn(move || keep(&own, client, id, ttl));
        let thread = Some(keeper.map_err(|error| Error::cannot_wait(&error))?);
        Ok(Self { id, access, shared, thread })
    }

    /// Its id: the owner of its keys.
    pub fn id(&self) -> SessionId {
        self.id
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// The transaction that was to create this key has failed: if it has taken effect, or still does, the key is removed.
    pub(crate) fn undo(&self, key: &[u8], error: &Error) {
        if error.effect != Effect::None {
            let created = if let More::Number(number) = error.more { Created::By(number) } else { Created::Unknown };
            self.leave(Left { key: key.to_vec(), created });
        }
    }

    /// Hands a key to the session's thread, which removes it when the cluster answers.
    fn leave(&self, left: Left) {
        let mut state = self.shared.lock();
        state.left.push(left);
        state.is_called = true;
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Whether this key was left, and may still be removed at any moment: it must not be used again yet.
    pub(crate) fn is_leaving(&self, key: &[u8]) -> bool {
        self.shared.lock().left.iter().any(|left| left.key == key)
    }

    /// Removes a key of this session: now, or when the cluster answers again, or with the session at the latest.
    pub(crate) fn give_up(&self, client: &mut Client, key: Vec<u8>, token: Index) {
        let left = Left { key, created: Created::At(token) };
        if !self.is_alive() || release(client, self.id, &left).is_err() {
            self.leave(left);
        }
    }

    /// Whether it is certainly there now. What must not be done twice is to carry the key's create revision along all the same: this
    /// process may stand still behind this call.
    pub fn is_alive(&self) -> bool {
        let state = self.shared.lock();
        !state.is_lost && uptime() < state.until
    }

    /// Waits until the session is not certain to be there any more, at most for so long. True: that is so.
    pub fn wait_lost(&self, patience: Duration) -> bool {
        let end = uptime().saturating_add(patience);
        let mut state = self.shared.lock();
        loop {
            let now = uptime();
            if state.is_lost || now >= state.until {
                return true;
            }
            if now >= end {
                return false;
            }
            // The wait itself does not count suspend.
            let left = LOOK.min(end.min(state.until) - now);
            state = self.shared.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// Its keys are removed at once, if the cluster can be reached.
impl Drop for Session {
    fn drop(&mut self) {
        let may_be_there = self.is_alive();
        let mut state = self.shared.lock();
        (state.ends, state.is_called) = (true, true);
        drop(state);
        self.shared.changed.notify_all();
        // Nobody is to wait for a cluster that has not been heard for the session's time.
        if let Some(thread) = self.thread.take().filter(|_| may_be_there) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How often who waits looks whether it still should.
pub(crate) const LOOK: Duration = Duration::from_millis(100);

/// Log time runs up to a tenth fast on older servers, and clocks differ in rate.
fn relied_on(ttl: Duration) -> Duration {
    ttl * 9 / 10
}

/// Keeps the session alive until its owner has no use for it, or it is lost.
fn keep(shared: &Shared, mut client: Client, id: SessionId, ttl: Duration) {
    let mut pause = ttl / 3;
    loop {
        let state = shared.lock();
        let wait = shared.changed.wait_timeout_while(state, pause, |state| !state.is_called);
        let (mut state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        state.is_called = false;
        if state.ends {
            drop(state);
            // If nobody hears it, the session ends by itself.
            let _ = client.close_lease(id);
            return;
        }
        let left = state.left.clone();
        drop(state);
        let sent = uptime();
        let kept = client.keep_lease(id);
        let mut state = shared.lock();
        match &kept {
            Ok(()) => state.until = sent + relied_on(ttl),
            Err(error) => {
                state.is_lost = error.reason == Reason::SessionExpired || uptime() >= state.until;
                pause = Duration::from_millis(200).min(ttl / 10);
            }
        }
        let is_lost = state.is_lost;
        drop(state);
        shared.changed.notify_all();
        if is_lost {
            return;
        }
        if kept.is_ok() {
            // Left keys get the time until the next keep-alive.
            let in_time = left.iter().take_while(|_| uptime() < sent + ttl / 3);
            let gone: Vec<&Left> = in_time.filter(|left| release(&mut client, id, left).is_ok()).collect();
            shared.lock().left.retain(|left| !gone.contains(&left));
            pause = (sent + ttl / 3).saturating_sub(uptime());
        }
    }
}

/// Removes a key, unless it is gone or was created anew.
fn release(client: &mut Client, session: SessionId, Left { key, created }: &Left) -> Result<(), Error> {
    let fact = match *created {
        Created::At(revision) => Fact::CreateRevision(revision),
        // The question also keeps a late copy from creating the key afterwards (C-24).
        Created::By(number) => match client.outcome(number)? {
            Fate::Executed(answer) => Fact::CreateRevision(answer.revision),
            Fate::Never => return Ok(()),
            Fate::Forgotten | Fate::SessionExpired => Fact::Owner(session),
        },
        Created::Unknown => Fact::Owner(session),
    };
    let mut builder = TransactionBuilder::default();
    let is_own = Condition { key, fact, is: Comparison::Equal };
    let is_built = builder.condition(is_own) && builder.then(Step::change(Operation::Remove { key }));
    assert!(is_built, "it has one condition and one step");
    client.transaction(builder.transaction()).map(drop)
}

/// The session has ended meanwhile.
pub(crate) fn lost() -> Error {
    Error {
        status: Status::NotExecuted,
        reason: Reason::SessionExpired,
        effect: Effect::None,
        cause: crate::error::Cause::Answered,
        ..Error::senseless("the session has ended")
    }
}
