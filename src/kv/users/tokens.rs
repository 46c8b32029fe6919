//! The hashes of login tokens (C-92). They are replicated with the users, so that every node accepts a token that one node has issued.

use bytes::{Buf, BufMut};
use protocol::{LogTime, UserId};

use crate::limits;

const TOKEN_BYTES: usize = 44;

/// The tokens, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(Vec<Token>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Token {
    user: UserId,
    expiry: LogTime,
    hash: [u8; 32],
}

impl Tokens {
    /// The log time at which the user's token with this hash expires, if there is such a token.
    pub fn expiry_of(&self, user: UserId, hash: &[u8; 32]) -> Option<LogTime> {
        self.0.iter().rfind(|token| token.user == user && token.hash == *hash).map(|token| token.expiry)
    }

    pub(super) fn last_expiry(&self) -> LogTime {
        self.0.iter().map(|token| token.expiry).max().unwrap_or(LogTime(0))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a token and drops the expired ones. At a limit, the user's oldest token is dropped, or else the oldest of all.
    pub(super) fn add(&mut self, user: UserId, hash: [u8; 32], log_time: LogTime, ttl_ms: u64) {
        self.0.retain(|token| token.expiry > log_time);
        let own = self.0.iter().filter(|token| token.user == user).count();
        if own >= limits::TOKENS_PER_USER_MAX || self.0.len() >= limits::TOKENS_MAX {
            self.0.remove(self.0.iter().position(|token| token.user == user).unwrap_or(0));
        }
        self.0.push(Token { user, expiry: LogTime(log_time.0.saturating_add(ttl_ms)), hash });
    }

    /// Appends the number of tokens (4), and for each its user (4), expiry (8) and hash (32).
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.0.len() as u32);
        for Token { user, expiry, hash } in &self.0 {
            out.put_u32_le(user.0);
            out.put_u64_le(expiry.0);
            out.put_slice(hash);
        }
    }

    /// Takes the tokens from the start of `bytes`.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Tokens> {
        let count = bytes.try_get_u32_le().ok().filter(|count| *count as usize <= limits::TOKENS_MAX)?;
        let token = |mut bytes: &[u8]| {
            let (user, expiry) = (UserId(bytes.get_u32_le()), LogTime(bytes.get_u64_le()));
            Token { user, expiry, hash: bytes.try_into().expect("the rest is the hash") }
        };
        Some(Tokens(bytes.split_off(..count as usize * TOKEN_BYTES)?.chunks(TOKEN_BYTES).map(token).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_logs_in_often_displaces_only_its_own_tokens_c92() {
        let (mut tokens, [ann, bob]) = (Tokens::default(), [UserId(2), UserId(3)]);
        tokens.add(ann, [0; 32], LogTime(0), 100);
        (0..=limits::TOKENS_PER_USER_MAX as u8).for_each(|number| tokens.add(bob, [number; 32], LogTime(1), 100));
        let known =
            [(ann, 0), (bob, 0), (bob, 1), (ann, 1)].map(|(user, byte)| tokens.expiry_of(user, &[byte; 32]).is_some());
        assert_eq!(known, [true, false, true, false]);

        let mut bytes = Vec::new();
        tokens.encode(&mut bytes);
        assert_eq!(Tokens::decode(&mut &bytes[..]).as_ref(), Some(&tokens));
        assert_eq!(Tokens::decode(&mut &bytes[..bytes.len() - 1]), None);

        tokens.add(ann, [9; 32], LogTime(101), 100);
        assert_eq!(tokens.0.len(), 1, "the others have expired");
    }
}
