//! The Auth service. This file issues, checks and renews [tokens](token) (C-92), and the other modules manage users and
//! roles.
//!
//! A login gets a token of its own, which expires unless its holder uses it. The cluster has only a few places for each
//! user's tokens, and renewals need places too. Once half of them are taken, a node therefore gives all further logins of
//! the user one shared token. A token applies to one call, and its expiry ends no stream.

pub mod admin;
pub mod roles;
pub mod token;
pub mod users;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::time::{Span, Time};
use engine::replica::WriteResult;
use engine::service::{Identity, Route};
use etcd_wire::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use kv::Outcome;
use kv::limits::{TOKENS_MAX, TOKENS_PER_USER_MAX};
use protocol::command::Command;
use protocol::users::{UserAction, UserChange};
use protocol::{LogTime, UserId};

use super::call::context::{Context, Halt, Operation};
use super::call::pool::submit_detached;
use super::call::reply::Reply;
use super::call::work::{Task, Work};
use super::limits::TIMEOUT_MS;
use super::status::Status;
use token::{Token, lifetime_ms, log_time};

/// The tokens that this node shares or is storing. With these, a burst of logins or calls needs only a few entries.
#[derive(Debug, Default)]
pub struct Issued(Mutex<IssuedTokens>);

#[derive(Debug, Default)]
struct IssuedTokens {
    /// The text of each user's shared token. No login has got it as its own.
    shared: BTreeMap<UserId, String>,
    /// The submitted entries, by the hash of their token.
    submitted: BTreeMap<[u8; 32], Submitted>,
}

/// An entry that stores a token.
#[derive(Debug)]
struct Submitted {
    token: Token,
    /// The token's expiry before the entry. A later expiry shows that an entry has been applied.
    replaces: Option<LogTime>,
    /// The time from which the entry counts as lost.
    until: Time,
}

/// The last token of a connection.
#[derive(Default)]
pub struct Recognised {
    text: Vec<u8>,
    /// The digest of the users that the token was checked against.
    users: u64,
    known: Option<Known>,
}

/// A token that the cluster has stored.
struct Known {
    login: Identity,
    expiry: LogTime,
    /// The time from which a call stores the token again. It is the expiry if the token is not renewable.
    renewal: LogTime,
}

/// A login in progress.
pub struct Login {
    /// The token is made before the password is verified, so that a change of the password in between is noticed. It is
    /// `None` if no user of this name has a password.
    new: Option<Token>,
    text: String,
    is_verified: bool,
    /// The hash and the text of the token whose entry the login waits for: the new one, or the shared one.
    storing: ([u8; 32], String),
    /// The login has offered its new token for sharing, so a second attempt must not make that its own.
    is_sharing: bool,
}

impl Recognised {
    /// Returns the login of a call's token, and renews the token if less than half of its TTL is left. A token counts
    /// as invalid only after a read permit, because another node may have just stored it.
    #[inline]
    pub fn login(&mut self, context: &mut Context<'_>, text: &[u8], work: &mut Work) -> Result<Identity, Halt> {
        let users = context.pinned.users();
        let log_time = log_time(context);
        let Some(known) = self.valid(context, text, log_time) else {
            work.confirm_before_login(context)?;
            return (!users.is_restricted()).then_some(Identity::NONE).ok_or(Status::INVALID_TOKEN.into());
        };
        if !matches!(work.operation, Operation::None) {
            match work.confirm_before_login(context) {
                // A valid token needs the permit only for its renewal, which a later call makes instead.
                Err(Halt::Failed(_)) => return Ok(known.login),
                other => other?,
            }
        }
        // Without a leader, a serializable read must still be served.
        if known.renewal <= log_time && context.service.published().leader().is_some() {
            known.renew(context, text, work)?;
        }
        Ok(known.login)
    }

    /// Returns the login of a token that this node knows to be valid. Neither waits nor renews the token.
    #[cold]
    pub fn known_login(&mut self, context: &Context<'_>, text: &[u8]) -> Option<Identity> {
        self.valid(context, text, log_time(context)).map(|known| known.login)
    }

    #[inline]
    fn valid(&mut self, context: &Context<'_>, text: &[u8], log_time: LogTime) -> Option<&mut Known> {
        let users = context.pinned.users().digest();
        if self.text != text || self.users != users {
            *self = Recognised { text: text.to_vec(), users, known: Known::of(context, text) };
        }
        self.known.as_mut().filter(|known| known.expiry > log_time)
    }
}

impl Known {
    fn of(context: &Context<'_>, text: &[u8]) -> Option<Known> {
        let token = Token::parse(context, text)?;
        let expiry = token.expiry(context)?;
        let margin_ms = if token.is_renewable(context) { lifetime_ms(context) / 2 } else { 0 };
        Some(Known { login: token.login, expiry, renewal: LogTime(expiry.0.saturating_sub(margin_ms)) })
    }

    /// Stores the token again. The call does not wait for the entry, and a later call repeats one that was lost.
    #[cold]
    fn renew(&mut self, context: &mut Context<'_>, text: &[u8], work: &mut Work) -> Result<(), Halt> {
        let token = Token::parse(context, text).ok_or(Status::INVALID_TOKEN)?;
        let retry_ms = (lifetime_ms(context) / 8).min(TIMEOUT_MS);
        let shared = context.shared;
        let mut issued = shared.issued.tokens();
        if !issued.is_storing(context, &token) {
            // A node that is behind would otherwise revive a token that has expired.
            work.confirm_before_login(context)?;
            if !context.service.may_renew() {
                return Ok(());
            }
            encode_entry(context, &token);
            submit_detached(context.service, &context.scratch.command, UserId::LOCAL);
            issued.note_entry(context, &token, context.service.now() + Span::millis(retry_ms));
        }
        self.renewal = LogTime(log_time(context).0.saturating_add(retry_ms));
        Ok(())
    }
}

pub fn authenticate(context: &mut Context<'_>, request: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    let request = AuthenticateRequest::decode(request)?;
    let name = str::from_utf8(request.name).map_err(|_| Status::AUTH_FAILED)?;
    work.confirm(context)?;
    if let Task::New = work.task {
        work.task = Task::Login(Box::new(Login::begin(context, name)?));
    }
    let Task::Login(login) = &mut work.task else { unreachable!("set above") };
    if !login.is_verified {
        work.operation.result(|| {
            context.check_credit()?;
            let tag = context.call(0).tag;
            Ok(context.service.log_in(context.connection, tag, name, request.password)?)
        })?;
        login.is_verified = true;
    }
    let new = login.new.ok_or(Status::AUTH_FAILED)?;
    let text = login.issue(context, &mut work.operation, &new)?;
    context.connection.caller.set_login(new.login.confirmed());
    AuthenticateResponse::write(&mut reply.bytes).header(&context.header()).token(&text);
    Ok(())
}

pub fn status(context: &mut Context<'_>, _: &[u8], work: &mut Work, reply: &mut Reply) -> Result<(), Halt> {
    work.confirm(context)?;
    if context.shared.settings.is_under_etcd_flags {
        admin::check_admin(context, None)?;
    }
    let users = context.pinned.users();
    AuthStatusResponse::write(&mut reply.bytes)
        .header(&context.header())
        .enabled(users.is_restricted())
        .auth_revision(users.auth_revision().0);
    Ok(())
}

/// Refuses a gateway call with a certificate that names a user, as etcd does. etcd's gateway cannot pass that name on,
/// so a certificate alone never identifies a user there (C-125).
#[cold]
pub fn check_gateway_caller(context: &Context<'_>) -> Result<(), Status> {
    let would_identify = context.connection.caller.has_certificate_name() && context.pinned.users().is_restricted();
    let is_refused = would_identify && context.shared.settings.is_under_etcd_flags;
    (!is_refused).then_some(()).ok_or(Status::COMMON_NAME_AT_GATEWAY)
}

impl Issued {
    fn tokens(&self) -> MutexGuard<'_, IssuedTokens> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IssuedTokens {
    /// Whether an entry for the token may still be on its way.
    fn is_storing(&self, context: &Context<'_>, token: &Token) -> bool {
        self.submitted.get(&token.hash).is_some_and(|entry| entry.is_pending(context))
    }

    /// Whether a login may have this new token as its own. Pauses while that depends on entries that are on their way.
    fn has_place_for(&self, context: &Context<'_>, new: &Token) -> Result<bool, Halt> {
        let of_user = new.places_of_user(context);
        let of_all = context.pinned.users().tokens().holders_after(log_time(context)).count();
        if of_user >= TOKENS_PER_USER_MAX / 2 || of_all >= TOKENS_MAX / 2 {
            return Ok(false);
        }
        let is_pending = |entry: &&Submitted| entry.token.user == new.user && entry.is_pending(context);
        let pending = self.submitted.values().filter(is_pending).count();
        // A burst of logins reaches all nodes, and each of them may have as many entries on their way as this one.
        let expected = of_user + pending * context.service.published().members().len();
        (expected < TOKENS_PER_USER_MAX / 2).then_some(true).ok_or(Halt::Paused)
    }

    fn note_entry(&mut self, context: &Context<'_>, token: &Token, until: Time) {
        self.submitted.retain(|_, entry| context.service.now() < entry.until);
        self.submitted.insert(token.hash, Submitted { token: *token, replaces: token.expiry(context), until });
    }
}

impl Submitted {
    fn is_pending(&self, context: &Context<'_>) -> bool {
        // Another io thread may have seen a later state than the pinned one.
        context.service.now() < self.until && self.token.expiry(context) <= self.replaces
    }
}

impl Login {
    fn begin(context: &Context<'_>, name: &str) -> Result<Login, Status> {
        let users = context.pinned.users();
        let text = match users.named(name).filter(|account| account.password.is_some()) {
            Some(account) => Token::draw(context, account.user.id)?,
            // The password of an unknown user is verified too, so that the time of the answer reveals nothing.
            None if users.is_restricted() => String::new(),
            None => return Err(Status::AUTH_NOT_ENABLED),
        };
        let new = Token::parse(context, text.as_bytes());
        Ok(Login { new, text, is_verified: false, storing: Default::default(), is_sharing: false })
    }

    /// Returns a stored token for a user whose password has been verified.
    fn issue(&mut self, context: &mut Context<'_>, operation: &mut Operation, new: &Token) -> Result<String, Halt> {
        if let Operation::None = operation {
            if let Some(text) = self.share_or_store(context, new)? {
                return Ok(text);
            }
            *operation = Operation::Started;
        }
        let (hash, text) = &self.storing;
        let failure = match operation.result(|| Ok(())) {
            Ok(Operation::Written(WriteResult::Done(Outcome::Updated, _))) => return Ok(text.clone()),
            Err(Halt::Wait) => return Err(Halt::Wait),
            failure => failure,
        };
        context.shared.issued.tokens().submitted.remove(hash);
        Err(failure?.failure())
    }

    /// Submits an entry, unless the login gets a shared token that is fresh, which this returns. Pauses while the
    /// shared token is being stored.
    fn share_or_store(&mut self, context: &mut Context<'_>, new: &Token) -> Result<Option<String>, Halt> {
        let has_same_password = Token::parse(context, self.text.as_bytes()).is_some_and(|now| now.hash == new.hash);
        if !has_same_password {
            return Err(Status::AUTH_FAILED.into());
        }
        let shared = context.shared;
        let mut issued = shared.issued.tokens();
        let mut chosen = (*new, self.text.clone());
        let is_own = !self.is_sharing && issued.has_place_for(context, new)?;
        let last = issued.shared.get(&new.user).filter(|_| !is_own);
        if let Some((last, text)) = last.and_then(|text| Some((Token::parse(context, text.as_bytes())?, text))) {
            // A token that has expired, or is for an earlier password, is never stored again.
            match last.expiry(context).filter(|expiry| *expiry > log_time(context)) {
                Some(expiry) if last.is_fresh(context, expiry) => return Ok(Some(text.clone())),
                _ if issued.is_storing(context, &last) => return Err(Halt::Paused),
                Some(_) if last.is_renewable(context) => chosen = (last, text.clone()),
                _ => {}
            }
        }
        let (token, text) = chosen;
        encode_entry(context, &token);
        context.submit(0, Route::ForwardAndApply, Some(UserId::LOCAL))?;
        issued.note_entry(context, &token, context.deadline());
        if !is_own {
            self.is_sharing = true;
            issued.shared.retain(|user, _| context.pinned.users().account(*user).is_some());
            issued.shared.insert(token.user, text.clone());
        }
        self.storing = (token.hash, text);
        Ok(None)
    }
}

fn encode_entry(context: &mut Context<'_>, token: &Token) {
    let name = context.pinned.users().name_of(token.user);
    let action = UserAction::AddTokenWithTtl(&token.hash, lifetime_ms(context));
    context.encode(&Command::ChangeUsers(UserChange { name, action }));
}
