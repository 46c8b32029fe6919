//! Locks and elections: one holder at a time, in the order of arrival.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "waiting needs a clock")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use protocol::command::Operation;
use protocol::reply::{Effect, Status};
use protocol::transaction::{Comparison, Condition, Fact, Lasts, Step, TransactionBuilder};
use protocol::watch::Start;
use protocol::Index;

use crate::access::Access;
use crate::client::{Client, ScanItem, ScanOptions};
use crate::driver::Settings;
use crate::error::Error;
use crate::session::{lost, Session, LOOK};
use crate::watch::{Event, Watch, WatchOptions};

/// A lock that is held, or an election that is won. It is given up when this is dropped.
///
/// Each who wants it has a key below the name, which its session owns; the oldest one has it. Each waits for the one before it, so that
/// giving it up wakes one.
#[derive(Debug)]
pub struct Lock<'s> {
    session: &'s Session,
    client: Client,
    key: Vec<u8>,
    token: Index,
    /// Set when the key was removed. The thread that watches the key ends when this is dropped.
    is_removed: Arc<AtomicBool>,
}

impl<'s> Lock<'s> {
    /// Waits until this session has the lock, at most for so long; none: somebody else still has it. `value` is for others to read: who
    /// has it. A session has, or waits for, a lock once: [`Status::Exists`] if it does already. It connects with the session's
    /// [`Access`].
    pub fn acquire(
        settings: &Settings,
        session: &'s Session,
        name: &[u8],
        value: &[u8],
        patience: Duration,
    ) -> Result<Option<Self>, Error> {
        let began = Instant::now();
        Self::acquire_while(settings, session, name, value, || began.elapsed() < patience)
    }

    /// The same, for as long as `goes_on` says so, which is asked some times a second.
    pub fn acquire_while(
        settings: &Settings,
        session: &'s Session,
        name: &[u8],
        value: &[u8],
        goes_on: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        let mut client = Client::with_access(settings.clone(), session.access().clone())
            .map_err(|error| Error::cannot_wait(&error))?;
        let key = [name, format!("/{:016x}", session.id().0).as_bytes()].concat();
        if session.is_leaving(&key) {
            return Err(taken());
        }
        let token = queue_up(&mut client, session, &key, value).inspect_err(|error| session.undo(&key, error))?;
        // From here on the place in the queue is given back when this is dropped.
        let lock = Self { session, client, key, token, is_removed: Arc::default() };
        lock.wait(settings, name, goes_on)
    }

    /// Rises with each holder: whoever is asked to do something under the lock refuses a lower one than it has seen.
    pub fn token(&self) -> Index {
        self.token
    }

    /// The key that holds the lock.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether it is held now: its session is alive ([`Session::is_alive`]), and its key was not seen to be removed. A removal by somebody
    /// else is noticed a moment later, and only while a node can be reached.
    pub fn is_held(&self) -> bool {
        self.session.is_alive() && !self.is_removed.load(Ordering::Relaxed)
    }

    /// Changes the value that others read; the token stays. False: the lock is lost, and nothing was written.
    pub fn proclaim(&mut self, value: &[u8]) -> Result<bool, Error> {
        let (key, mut builder) = (&self.key[..], TransactionBuilder::default());
        let is_held = Condition { key, fact: Fact::CreateRevision(self.token), is: Comparison::Equal };
        let is_built = builder.condition(is_held) && builder.then(Step::change(Operation::Update { key, value }));
        assert!(is_built, "it has one condition and one step");
        Ok(self.client.transaction(builder.transaction())?.held)
    }

    fn wait(
        mut self,
        settings: &Settings,
        name: &[u8],
        mut goes_on: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        loop {
            let (waiting, revision) = match holders(&mut self.client, name) {
                Ok(found) => found,
                Err(error) if error.denial().is_some() => return Err(error),
                // The place in the queue is kept for as long as the session.
                Err(_) if goes_on() && !self.session.wait_lost(LOOK) => continue,
                Err(error) => return Err(if self.session.is_alive() { error } else { lost() }),
            };
            if !waiting.iter().any(|item| item.key == self.key && item.entry.create_revision == self.token) {
                return Err(lost());
            }
            let before = waiting.iter().rfind(|item| item.entry.create_revision < self.token);
            let key = before.map_or(&self.key, |before| &before.key);
            let start = Start::After(revision);
            let options = WatchOptions { from: key.clone(), to: [&key[..], &[0]].concat(), start, keys_only: true };
            let mut watch = Watch::with_access(settings.endpoints.clone(), options, self.session.access().clone());
            if before.is_none() {
                let (token, is_removed) = (self.token, Arc::downgrade(&self.is_removed));
                let thread = std::thread::Builder::new().name("lock".to_owned());
                thread.spawn(move || guard(watch, token, &is_removed)).map_err(|error| Error::cannot_wait(&error))?;
                return Ok(Some(self));
            }
            loop {
                if !self.session.is_alive() {
                    return Err(lost());
                }
                if !goes_on() {
                    return Ok(None);
                }
                match watch.next(LOOK) {
                    Ok(Some(Event::Removed { .. })) => break,
                    // The changes are not known any more: look again, but not without end.
                    Ok(Some(Event::Reset)) => {
                        self.session.wait_lost(LOOK);
                        break;
                    }
                    Ok(_) => {}
                    Err(error) if error.denial().is_some() => return Err(error),
                    Err(_) => {
                        self.session.wait_lost(LOOK);
                    }
                }
            }
        }
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.session.give_up(&mut self.client, std::mem::take(&mut self.key), self.token);
    }
}

/// Watches the key of a held lock until it is removed or created anew, or the lock is dropped. A broken watch is no loss.
fn guard(mut watch: Watch, token: Index, is_removed: &Weak<AtomicBool>) {
    // A lock that is held for a moment costs no connection. The watch begins at its revision all the same.
    std::thread::sleep(LOOK);
    let mut is_known = true;
    while is_removed.strong_count() > 0 {
        let is_lost = match watch.next(10 * LOOK) {
            Ok(Some(Event::Removed { .. })) => true,
            Ok(Some(Event::Written { entry, .. })) => {
                is_known = true;
                entry.create_revision != token
            }
            Ok(Some(Event::Reset)) => {
                is_known = false;
                false
            }
            Ok(Some(Event::Complete(_))) => !is_known,
            Ok(None) => false,
            Err(_) => {
                std::thread::sleep(10 * LOOK);
                false
            }
        };
        if let Some(is_removed) = is_removed.upgrade().filter(|_| is_lost) {
            return is_removed.store(true, Ordering::Relaxed);
        }
    }
}

/// An election: a [`Lock`] whose value tells others who leads.
#[derive(Debug)]
pub struct Election {
    client: Client,
    name: Vec<u8>,
}

impl Election {
    /// The election of this name; nothing is sent yet.
    pub fn new(settings: Settings, name: &[u8]) -> std::io::Result<Self> {
        Self::with_access(settings, Access::default(), name)
    }

    /// The same with TLS or a login. Sessions that are used with it must be of the same user.
    pub fn with_access(settings: Settings, access: Access, name: &[u8]) -> std::io::Result<Self> {
        Ok(Self { client: Client::with_access(settings, access)?, name: name.to_vec() })
    }

    /// Waits until this session leads, at most for so long; none: another one still does. Dropping the lock resigns.
    pub fn campaign<'s>(
        &mut self,
        session: &'s Session,
        value: &[u8],
        patience: Duration,
    ) -> Result<Option<Lock<'s>>, Error> {
        Lock::acquire(self.client.pipeline().settings(), session, &self.name, value, patience)
    }

    /// The leader's value and token; none: nobody leads.
    pub fn leader(&mut self) -> Result<Option<(Vec<u8>, Index)>, Error> {
        holder(&mut self.client, &self.name)
    }
}

/// Who has a lock or leads: the value that it gave, and its token. None: nobody.
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<(Vec<u8>, Index)>, Error> {
    let first = holders(client, name)?.0.into_iter().next();
    Ok(first.map(|item| (item.entry.value, item.entry.create_revision)))
}

/// All who have a key below the name, the oldest first, and the revision at which it was so.
fn holders(client: &mut Client, name: &[u8]) -> Result<(Vec<ScanItem>, Index), Error> {
    let (from, to) = ([name, b"/"].concat(), [name, b"0"].concat());
    let mut scan = client.scan(ScanOptions { from, to, ..ScanOptions::default() })?;
    let mut items = scan.by_ref().collect::<Result<Vec<_>, _>>()?;
    let revision = scan.revision().unwrap_or_default();
    // What stands below another name, NAME/MORE, is no key of a session.
    let is_session =
        |key: &[u8]| key.len() == name.len() + 17 && key[name.len() + 1..].iter().all(u8::is_ascii_hexdigit);
    items.retain(|item| is_session(&item.key));
    items.sort_by_key(|item| item.entry.create_revision);
    Ok((items, revision))
}

/// Creates the session's key, and tells since when it is there.
fn queue_up(client: &mut Client, session: &Session, key: &[u8], value: &[u8]) -> Result<Index, Error> {
    let mut builder = TransactionBuilder::default();
    let own = Step::change(Operation::Put { key, value }).lasting(Lasts::With(session.id()));
    let is_built = builder.condition(Condition::missing(key)) && builder.then(own);
    assert!(is_built, "it has one condition and one step");
    let decision = client.transaction(builder.transaction())?;
    // A repeated request gets its first answer, so it is another handle of the same session.
    if decision.held {
        Ok(decision.revision)
    } else {
        Err(taken())
    }
}

/// The session has a key for the lock already.
fn taken() -> Error {
    Error {
        status: Status::Exists,
        effect: Effect::None,
        cause: crate::error::Cause::Answered,
        ..Error::senseless("this session has the lock already, or waits for it")
    }
}
