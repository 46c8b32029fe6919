//! The Auth service. This file has logins and their tokens (C-92), and its modules manage users and roles.
//!
//! A token is a user's id and 32 random bytes. The cluster stores only a hash, which also covers the cluster's id and the user's password hash. A
//! restore or a new password therefore invalidates the token.
//!
//! The entry that stores a token has its lifetime. Below feature level 8 every entry gives an hour, so a token with a
//! configured lifetime also ends with its own expiry, which the hash covers.
//!
//! A node returns its last token for a user again while that token is young. A token applies to one call, and its
//! expiry ends no stream.

pub mod admin;
pub mod roles;
pub mod users;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::time::Time;
use base64::prelude::{Engine as _, BASE64_URL_SAFE_NO_PAD};
use engine::replica::WriteResult;
use engine::service::{Identity, Route};
use kv::limits::TOKEN_MS;
use kv::Outcome;
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::users::{Account, UserAction, UserChange};
use protocol::{LogTime, UserId};
use ring::digest::{Context as Hasher, SHA256};
use ring::rand::SystemRandom;

use super::call::context::{Context, Halt, Operation};
use super::call::reply::Reply;
use super::call::work::{Task, Work};
use super::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse};
use super::status::Status;
use crate::http::decimal;

/// The token that this node has last issued to each user. It is handed out again, so that frequent logins need no entry
/// each, and a burst of them does not displace its own tokens.
#[derive(Debug, Default)]
pub struct Issued(Mutex<BTreeMap<UserId, IssuedToken>>);

#[derive(Debug)]
struct IssuedToken {
    token: String,
    hash: [u8; 32],
    /// The lifetime that the token has got, which the older entry limits to an hour.
    ttl_ms: u64,
    /// Until this time, the entry that stores the token may still be on its way.
    pending_until: Time,
}

/// The last valid token of a connection.
#[derive(Default)]
pub struct Recognised {
    token: Vec<u8>,
    /// The digest of the users that the token was checked against.
    users: u64,
    valid: Option<(Identity, LogTime)>,
}

/// A login in progress. The token is made before the password is verified, so that a change of the password in between
/// is noticed.
pub struct Login {
    user: Option<UserId>,
    token: String,
    hash: [u8; 32],
    is_verified: bool,
    /// The cluster has refused the entry of level 8, so the token is stored by the older one.
    uses_older_entry: bool,
}

impl Recognised {
    /// Returns the login of a call's token. A token counts as invalid only after a read permit, because another node
    /// may have just issued it.
    #[inline]
    pub fn login(&mut self, context: &mut Context<'_>, token: &[u8], work: &mut Work) -> Result<Identity, Halt> {
        let users = context.pinned.users();
        if self.token != token || self.users != users.digest() {
            *self = Recognised { token: token.to_vec(), users: users.digest(), valid: check(context, token) };
        }
        let valid = self.valid.filter(|(_, expiry)| *expiry > log_time(context));
        if valid.is_none() || !matches!(work.operation, Operation::None) {
            work.confirm_before_login(context)?;
        }
        (valid.is_some() || !users.is_restricted())
            .then_some(valid.map_or(Identity::NONE, |(login, _)| login))
            .ok_or(Status::INVALID_TOKEN.into())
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
    let user = login.user.ok_or(Status::AUTH_FAILED)?;
    let token = login.issue(context, &mut work.operation, user, name)?;
    context.connection.caller.set_login(Identity::new(user, name));
    AuthenticateResponse::write(&mut reply.bytes).header(&context.header()).token(&token);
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
    fn tokens(&self) -> MutexGuard<'_, BTreeMap<UserId, IssuedToken>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Login {
    /// Returns a stored token for a user whose password has been verified.
    fn issue(
        &mut self,
        context: &mut Context<'_>,
        operation: &mut Operation,
        user: UserId,
        name: &str,
    ) -> Result<String, Halt> {
        let shared = context.shared;
        if let Operation::None = operation {
            let mut issued = shared.issued.tokens();
            let earlier = issued.get(&user).filter(|earlier| earlier.hash != self.hash);
            if let Some(token) = self.reuse(context, user, earlier)? {
                return Ok(token);
            }
            let ttl_ms = shared.settings.access.token_ttl_ms.unwrap_or(TOKEN_MS);
            let (action, ttl_ms) = match self.uses_older_entry {
                true => (UserAction::AddToken(&self.hash), ttl_ms.min(TOKEN_MS)),
                false => (UserAction::AddTokenWithTtl(&self.hash, ttl_ms), ttl_ms),
            };
            context.encode(&Command::ChangeUsers(UserChange { name, action }));
            context.submit(0, Route::ForwardAndApply, Some(UserId::LOCAL))?;
            *operation = Operation::Started;
            issued.retain(|user, _| context.pinned.users().account(*user).is_some());
            issued.insert(
                user,
                IssuedToken { token: self.token.clone(), hash: self.hash, ttl_ms, pending_until: context.deadline() },
            );
        }
        let failure = match operation.result(|| Ok(())) {
            Ok(Operation::Written(WriteResult::Done(Outcome::Updated, _))) => return Ok(self.token.clone()),
            // An older leader does not know the entry.
            Ok(Operation::Written(WriteResult::NotExecuted {
                reason: Reason::Version | Reason::UnknownKind, ..
            })) if !self.uses_older_entry => {
                self.uses_older_entry = true;
                return self.issue(context, operation, user, name);
            }
            Err(Halt::Wait) => return Err(Halt::Wait),
            Ok(other) => other.failure(),
            Err(refusal) => refusal,
        };
        shared.issued.tokens().retain(|_, issued| issued.hash != self.hash);
        Err(failure)
    }

    /// Returns the user's `earlier` token if it is still good, and pauses while another login stores it.
    fn reuse(
        &self,
        context: &Context<'_>,
        user: UserId,
        earlier: Option<&IssuedToken>,
    ) -> Result<Option<String>, Halt> {
        let account = context.pinned.users().account(user).ok_or(Status::AUTH_FAILED)?;
        if hash(context, account, self.token.as_bytes()) != self.hash {
            return Err(Status::AUTH_FAILED.into());
        }
        let is_for_this_password =
            |earlier: &&IssuedToken| hash(context, account, earlier.token.as_bytes()) == earlier.hash;
        let Some(earlier) = earlier.filter(is_for_this_password) else { return Ok(None) };
        // Clients count on most of a lifetime that their operator has chosen.
        let is_chosen = context.shared.settings.access.token_ttl_ms.is_some();
        let left_ms_min = earlier.ttl_ms - earlier.ttl_ms / if is_chosen { 8 } else { 2 };
        match check(context, earlier.token.as_bytes()) {
            Some((_, expiry)) => {
                let is_young = expiry.0.saturating_sub(log_time(context).0) > left_ms_min;
                Ok(is_young.then(|| earlier.token.clone()))
            }
            None if context.service.now() < earlier.pending_until => Err(Halt::Paused),
            None => Ok(None),
        }
    }

    fn begin(context: &Context<'_>, name: &str) -> Result<Login, Status> {
        let users = context.pinned.users();
        let Some(account) = users.named(name).filter(|account| account.password.is_some()) else {
            // The password of an unknown user is verified too, so that the time of the answer reveals nothing.
            let unknown =
                Login { user: None, token: String::new(), hash: [0; 32], is_verified: false, uses_older_entry: false };
            return users.is_restricted().then_some(unknown).ok_or(Status::AUTH_NOT_ENABLED);
        };
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| Status::NO_RANDOMNESS)?;
        let mut token = format!("{}.{}", account.user.id.0, BASE64_URL_SAFE_NO_PAD.encode(random.expose()));
        if let Some(ttl_ms) = context.shared.settings.access.token_ttl_ms {
            token += &format!(".{}", log_time(context).0.saturating_add(ttl_ms));
        }
        Ok(Login {
            user: Some(account.user.id),
            hash: hash(context, account, token.as_bytes()),
            token,
            is_verified: false,
            uses_older_entry: false,
        })
    }
}

/// Returns the login and the expiry of a token that the pinned state knows.
fn check(context: &Context<'_>, token: &[u8]) -> Option<(Identity, LogTime)> {
    let mut parts = token.split(|byte| *byte == b'.');
    let user = UserId(decimal(parts.next()?)?.try_into().ok()?);
    let own_expiry = parts.nth(1).and_then(decimal).unwrap_or(u64::MAX);
    let users = context.pinned.users();
    let account = users.account(user)?;
    let expiry = users.tokens().expiry_of(user, &hash(context, account, token))?;
    let login = Identity::new(user, &account.user.name).with_token_for(account.password.as_ref()?);
    Some((login, expiry.min(LogTime(own_expiry))))
}

fn hash(context: &Context<'_>, account: &Account, token: &[u8]) -> [u8; 32] {
    let mut hasher = Hasher::new(&SHA256);
    hasher.update(&context.service.published().cluster().0.to_le_bytes());
    account.password.iter().for_each(|password| hasher.update(password.as_bytes()));
    hasher.update(token);
    hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn log_time(context: &Context<'_>) -> LogTime {
    context.service.published().log_time(context.service.now())
}
