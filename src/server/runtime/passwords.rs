//! The passwords thread. It computes one slow hash at a time, so logins and new passwords use at most one core and 64 MiB
//! (C-62). A password that has been verified once is recognised by a fast keyed hash on the calling thread.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use base::time::{Span, Time};
use engine::audit::{AuditResult, Audited};
use engine::replica::Published;
use engine::service::{Caller, Identity, RequestLogs, Verification};
use front::NewPassword;
use kv::Users;
use protocol::UserId;
use protocol::password::PasswordHash;
use ring::hmac;

use super::memory;
use crate::logging::lock;
use crate::net::stream::{Origin, Remote, Stream};
use crate::{limits, system};

/// State shared by the passwords thread and the threads that request verifications.
pub(super) struct Passwords {
    published: Arc<Published>,
    logs: Arc<RequestLogs>,
    /// The random key of the fast hash. The key never leaves the process.
    key: hmac::Key,
    /// Fast hashes of verified passwords. The map's key is the stored slow hash, so an old password is not recognised after a change.
    recognised: Mutex<BTreeMap<PasswordHash, hmac::Tag>>,
    /// Hosts that recently sent a wrong password, by host and user. Until the stored time, that host's logins as that user need the slow hash.
    /// Otherwise an attacker could test guesses quickly against `recognised`.
    suspects: Mutex<BTreeMap<(Option<IpAddr>, UserId), Time>>,
    queue: Mutex<Queue>,
    has_work: Condvar,
}

/// A login attempt.
pub(super) struct Attempt {
    pub(super) name: String,
    pub(super) password: Box<[u8]>,
    pub(super) address: Option<SocketAddr>,
}

struct Waiting {
    host: Option<IpAddr>,
    job: Job,
}

/// Does the work and reports its result. Without the thread's state, it reports that the queue is full.
type Job = Box<dyn FnOnce(Option<&Passwords>) + Send>;

/// Pending logins and new passwords. Hosts are served round-robin, so a host that floods the queue delays another host's login by at most one hash.
#[derive(Default)]
struct Queue {
    hosts: VecDeque<(Option<IpAddr>, VecDeque<Waiting>)>,
    len: usize,
}

/// The credentials that a connection has before any login.
pub(super) fn caller_of(stream: &Stream) -> Caller {
    let mut caller = match (stream.remote(), stream.origin()) {
        (Remote::Local, _) => Caller::local(),
        (Remote::At(address), Origin::Certified(names)) => Caller::remote(Some(address), names.to_vec()),
        (Remote::At(address), _) => Caller::remote(Some(address), Vec::new()),
    };
    caller.is_encrypted = stream.tls().is_some();
    caller
}

/// Starts the passwords thread, which is never joined.
pub(super) fn spawn(passwords: Arc<Passwords>) -> io::Result<()> {
    let run = move || loop {
        passwords.run_next();
    };
    std::thread::Builder::new().name("passwords".to_owned()).spawn(run).map(drop)
}

impl Passwords {
    pub(super) fn new(published: Arc<Published>, logs: Arc<RequestLogs>) -> Passwords {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        let key = key.expect("the system has given random numbers to this process before");
        Passwords {
            published,
            logs,
            key,
            recognised: Mutex::default(),
            suspects: Mutex::default(),
            queue: Mutex::default(),
            has_work: Condvar::new(),
        }
    }

    /// Verifies a login. If no slow hash is needed, returns the result. Otherwise returns `None` and passes the result to `on_result`,
    /// which may run on any thread.
    pub(super) fn verify(
        &self,
        now: Time,
        attempt: Attempt,
        on_result: impl FnOnce(Verification) + Send + 'static,
    ) -> Option<Verification> {
        if let Some(result) = self.recognise(now, &attempt) {
            return Some(result);
        }
        let deadline = now + Span::millis(limits::LOGIN_WAIT_MS);
        let address = attempt.address;
        let job = move |passwords: Option<&Passwords>| {
            on_result(passwords.map_or(Verification::Busy, |passwords| passwords.verify_queued(&attempt, deadline)));
        };
        self.enqueue(address, Box::new(job));
        None
    }

    /// Hashes a new password. `on_result` may run on any thread, and gets `None` if the password has waited too long.
    pub(super) fn hash_new(
        &self,
        address: Option<SocketAddr>,
        new: NewPassword,
        on_result: impl FnOnce(Option<PasswordHash>) + Send + 'static,
    ) {
        let job = move |passwords: Option<&Passwords>| {
            let is_in_time = passwords.is_some() && system::now() <= new.call.deadline;
            on_result(is_in_time.then(|| new.hash()));
        };
        self.enqueue(address, Box::new(job));
    }

    fn enqueue(&self, address: Option<SocketAddr>, job: Job) {
        let pushed_out = lock(&self.queue).push(Waiting { host: address.map(|address| address.ip()), job });
        self.has_work.notify_one();
        if let Some(Waiting { job, .. }) = pushed_out {
            job(None);
        }
    }

    /// Waits for the next job and runs it.
    fn run_next(&self) {
        let queue = self.has_work.wait_while(lock(&self.queue), |queue| queue.len == 0);
        let next = queue.unwrap_or_else(PoisonError::into_inner).pop();
        if let Some(Waiting { job, .. }) = next {
            job(Some(self));
        }
    }

    fn verify_queued(&self, attempt: &Attempt, deadline: Time) -> Verification {
        // Try the fast hash again, because after a failover many queued logins have the same password.
        let now = system::now();
        let result = self.recognise(now, attempt).or((deadline < now).then_some(Verification::Busy));
        result.unwrap_or_else(|| self.hash(attempt))
    }

    fn recognise(&self, now: Time, attempt: &Attempt) -> Option<Verification> {
        let users = self.published.users.known().users;
        let account = users.named(&attempt.name)?;
        let Some(hash) = &account.password else {
            return (account.user.id == UserId::DEFAULT).then_some(Verification::Accepted(Identity::NONE));
        };
        let tag = *lock(&self.recognised).get(hash)?;
        let (mut suspects, asker) =
            (lock(&self.suspects), (attempt.address.map(|address| address.ip()), account.user.id));
        suspects.retain(|_, until| now < *until);
        if suspects.contains_key(&asker) || suspects.len() >= limits::LOGINS_WAITING_MAX {
            return None;
        }
        let is_same = hmac::verify(&self.key, &attempt.password, tag.as_ref()).is_ok();
        if !is_same {
            suspects.insert(asker, now + Span::millis(limits::LOGIN_SUSPECT_MS));
        }
        is_same.then(|| Verification::Accepted(Identity::new(account, &users).only_with(hash)))
    }

    fn hash(&self, attempt: &Attempt) -> Verification {
        let users = self.published.users.known().users;
        let account = users.named(&attempt.name);
        let own = account.and_then(|account| account.password);
        let hash = own.unwrap_or_else(|| self.decoy(&users, &attempt.name));
        let Some(is_match) = memory::borrow(hash.memory_bytes(), || hash.verify(&attempt.password)) else {
            return Verification::Busy;
        };
        if let (true, Some(account)) = (is_match && own.is_some(), account) {
            let mut recognised = lock(&self.recognised);
            if recognised.len() >= 2 * kv::limits::USERS_MAX {
                recognised.clear(); // most entries belong to passwords that have since changed
            }
            recognised.insert(hash, hmac::sign(&self.key, &attempt.password));
            return Verification::Accepted(Identity::new(account, &users).only_with(&hash));
        }
        // Do not log an unknown name: it may be a password typed into the wrong field.
        let name = if account.is_some() { &attempt.name } else { "(unknown)" };
        let audited = Audited::login(name, attempt.address);
        self.logs.audit.write(system::now(), audited, AuditResult::Refused, self.published.applied());
        Verification::Wrong
    }

    /// Returns a hash that is as slow as a real user's, for a name without a password. Hashes differ in kind and cost, so
    /// it is one of theirs, and always the same for one name.
    fn decoy(&self, users: &Users, name: &str) -> PasswordHash {
        let hashes: Vec<PasswordHash> = users.table().accounts.iter().filter_map(|account| account.password).collect();
        let tag = hmac::sign(&self.key, name.as_bytes());
        let choice = usize::from_le_bytes(*tag.as_ref().first_chunk().expect("a tag has 32 bytes"));
        choice.checked_rem(hashes.len()).map_or_else(PasswordHash::decoy, |place| hashes[place])
    }
}

impl Queue {
    /// Queues a login. If the queue is full, evicts and returns the newest login of the host with the most pending logins.
    fn push(&mut self, waiting: Waiting) -> Option<Waiting> {
        let host = waiting.host;
        match self.hosts.iter_mut().find(|(other, _)| *other == host) {
            Some((_, logins)) => logins.push_back(waiting),
            None => self.hosts.push_back((host, [waiting].into())),
        }
        if self.len < limits::LOGINS_WAITING_MAX {
            self.len += 1;
            return None;
        }
        let pushed_out = self.hosts.iter_mut().max_by_key(|(_, logins)| logins.len())?.1.pop_back();
        self.hosts.retain(|(_, logins)| !logins.is_empty());
        pushed_out
    }

    fn pop(&mut self) -> Option<Waiting> {
        let (host, mut logins) = self.hosts.pop_front()?;
        let next = logins.pop_front();
        if !logins.is_empty() {
            self.hosts.push_back((host, logins));
        }
        self.len -= 1;
        next
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use kv::Store;
    use protocol::Index;
    use protocol::command::Command;
    use protocol::users::{UserAction, UserChange};

    use super::*;

    /// Makes `app` the only added user, with this password.
    fn set_password(passwords: &Passwords, password: &[u8]) {
        let (mut store, hash) = (Store::new(), PasswordHash::new(password, [1; 16]));
        let change = UserChange { name: "app", action: UserAction::Add(Some(hash.as_bytes())) };
        store.execute(Index(1), Default::default(), &Command::ChangeUsers(change));
        passwords.published.users.set(store.users().clone(), false);
    }

    /// Attempts a login at a fixed time. Returns `Err` if the login was queued for the passwords thread.
    fn ask(
        passwords: &Passwords,
        host: u8,
        name: &str,
        password: &[u8],
    ) -> Result<Verification, Receiver<Verification>> {
        let attempt =
            Attempt { name: name.to_owned(), password: password.into(), address: Some(([127, 0, 0, host], 1).into()) };
        let (on_result, results) = channel();
        passwords.verify(Time(u64::MAX / 2), attempt, move |result| drop(on_result.send(result))).ok_or(results)
    }

    #[test]
    fn only_the_current_password_is_recognised_without_hashing_c62() {
        let passwords = Passwords::new(Arc::new(Published::new(Time(0))), Arc::default());
        let hashed = |name, password| {
            let results = ask(&passwords, 1, name, password).expect_err("C-62: it needs a hash");
            passwords.run_next();
            results.recv().expect("a result")
        };
        let current = || {
            let users = passwords.published.users.known().users;
            let account = users.named("app").expect("it was added");
            Verification::Accepted(Identity::new(account, &users).only_with(&account.password.expect("it was set")))
        };
        set_password(&passwords, b"old");
        let accepted = current();
        assert_eq!(hashed("app", b"old"), accepted);
        assert_eq!(ask(&passwords, 1, "app", b"old").ok(), Some(accepted.clone()));
        assert_eq!([hashed("app", b"new"), hashed("nobody", b"old")], [Verification::Wrong, Verification::Wrong]);
        assert_eq!(hashed("app", b"old"), accepted, "a host that has guessed pays for a hash");
        assert_eq!(ask(&passwords, 2, "app", b"old").ok(), Some(accepted));
        set_password(&passwords, b"new");
        assert_eq!([hashed("app", b"old"), hashed("app", b"new")], [Verification::Wrong, current()]);
        assert_eq!(ask(&passwords, 1, "default", b"any").ok(), Some(Verification::Accepted(Identity::NONE)));
    }

    #[test]
    fn a_guessing_host_does_not_block_other_logins_c62() {
        let passwords = Passwords::new(Arc::new(Published::new(Time(0))), Arc::default());
        set_password(&passwords, b"right");
        let guess = |_| ask(&passwords, 1, "app", b"guess").expect_err("it waits");
        let guesses: Vec<_> = (0..limits::LOGINS_WAITING_MAX).map(guess).collect();
        let honest = ask(&passwords, 2, "app", b"right").expect_err("it waits");
        assert_eq!(guesses[guesses.len() - 1].try_recv(), Ok(Verification::Busy));
        passwords.run_next();
        passwords.run_next();
        assert!(matches!(honest.try_recv(), Ok(Verification::Accepted(login)) if login != Identity::NONE));
    }
}
