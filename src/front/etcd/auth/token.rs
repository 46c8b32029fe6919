//! The form of a login token, and the rules for its lifetime (C-92).
//!
//! The cluster stores only a hash, which also covers the cluster's id and the user's password hash. A restore or a new
//! password therefore invalidates the token, and a client cannot change any part of it.
//!
//! The entry that stores a token gives it its lifetime, and a further entry gives it that time again.
//!
//! | form | limit |
//! |---|---|
//! | `USER.RANDOM` | none but that of its last entry |
//! | `USER.RANDOM.TIME` | the log time TIME, however much it is used |

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use engine::service::Identity;
use kv::limits::TOKEN_MS;
use protocol::users::Account;
use protocol::{LogTime, UserId};
use ring::digest::{Context as Hasher, SHA256};
use ring::rand::SystemRandom;

use crate::etcd::call::context::Context;
use crate::etcd::status::Status;
use crate::http::decimal;

/// Logins that share a token also share an entry, during the first of this many parts of its lifetime. Every entry takes
/// one of the user's [`kv::limits::TOKENS_PER_USER_MAX`] places, so an entry for each would displace other tokens.
const PARTS: u64 = 9;

/// The lifetime of tokens that the operator has chosen, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenTtl {
    /// The use of a token extends it.
    Idle(u64),
    /// The time counts from the token's creation, as for a JWT.
    Absolute(u64),
}

/// A token of an existing user, without its secret.
#[derive(Clone, Copy, Debug)]
pub struct Token {
    pub user: UserId,
    pub hash: [u8; 32],
    pub login: Identity,
    /// The log time that the token itself names as its end.
    limit: Option<LogTime>,
}

impl Token {
    /// Returns the text of a new token.
    pub fn draw(context: &Context<'_>, user: UserId) -> Result<String, Status> {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new()).map_err(|_| Status::NO_RANDOMNESS)?;
        let limit = match context.shared.settings.access.token_ttl {
            Some(TokenTtl::Absolute(ms)) => format!(".{}", log_time(context).0.saturating_add(ms)),
            _ => String::new(),
        };
        Ok(format!("{}.{}{limit}", user.0, BASE64_URL_SAFE_NO_PAD.encode(random.expose())))
    }

    /// Parses a token, and hashes it for its user's present password. Only [`Token::expiry`] says whether it is genuine.
    pub fn parse(context: &Context<'_>, text: &[u8]) -> Option<Token> {
        let mut parts = text.split(|byte| *byte == b'.');
        let user = UserId(decimal(parts.next()?)?.try_into().ok()?);
        let limit = match parts.nth(1) {
            None => None,
            Some(time) => Some(LogTime(decimal(time)?)),
        };
        let users = context.pinned.users();
        let account = users.account(user)?;
        let login = Identity::new(account, users).with_token_for(account.password.as_ref()?);
        Some(Token { user, hash: hash(context, account, text), login, limit })
    }

    /// The token's expiry, or `None` if the pinned state does not know the token.
    pub fn expiry(&self, context: &Context<'_>) -> Option<LogTime> {
        let stored = context.pinned.users().tokens().expiry_of(self.user, &self.hash)?;
        Some(self.limit.map_or(stored, |time| stored.min(time)))
    }

    pub fn is_renewable(&self, context: &Context<'_>) -> bool {
        let are_all_absolute = matches!(context.shared.settings.access.token_ttl, Some(TokenTtl::Absolute(_)));
        !are_all_absolute && self.limit.is_none()
    }

    /// Whether a login may get this token without a further entry.
    pub fn is_fresh(&self, context: &Context<'_>, expiry: LogTime) -> bool {
        let lifetime_ms = lifetime_ms(context);
        expiry.0.saturating_sub(log_time(context).0) >= lifetime_ms - lifetime_ms / PARTS
    }

    /// The number of places that the token's user holds.
    pub fn places_of_user(&self, context: &Context<'_>) -> usize {
        context.pinned.users().tokens().holders_after(log_time(context)).filter(|user| *user == self.user).count()
    }
}

pub fn log_time(context: &Context<'_>) -> LogTime {
    context.service.published().log_time(context.service.now())
}

/// The time that an entry gives a token. An idle time gets one more of the [`PARTS`], so that each login that shares the
/// entry has the whole time.
pub fn lifetime_ms(context: &Context<'_>) -> u64 {
    match context.shared.settings.access.token_ttl {
        None => TOKEN_MS,
        Some(TokenTtl::Idle(ms)) => ms.saturating_add(ms / (PARTS - 1)),
        Some(TokenTtl::Absolute(ms)) => ms,
    }
}

fn hash(context: &Context<'_>, account: &Account, text: &[u8]) -> [u8; 32] {
    let mut hasher = Hasher::new(&SHA256);
    hasher.update(&context.service.published().cluster().0.to_le_bytes());
    account.password.iter().for_each(|password| hasher.update(password.as_bytes()));
    hasher.update(text);
    hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}
