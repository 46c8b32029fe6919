//! The hashes of login tokens (C-92). They are replicated with the users, so that every node accepts a token that one node has issued.
//!
//! Each entry takes a *place*, also one that renews a token, and at a limit it displaces the oldest. The renewals of
//! some tokens can therefore displace another one just before its own renewal. Old entries must keep that result, so
//! each process remembers the displaced tokens beside the replicated state, and accepts them until they expire.

use bytes::{Buf, BufMut};
use protocol::{LogTime, UserId};

use crate::limits;

const TOKEN_BYTES: usize = 44;

/// The tokens. Both lists have the oldest first.
#[derive(Clone, Debug, Default, Eq)]
pub struct Tokens {
    places: Vec<Token>,
    /// The tokens that have lost their last place. Neither snapshots nor the digest contain them.
    displaced: Vec<Token>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Token {
    user: UserId,
    expiry: LogTime,
    hash: [u8; 32],
}

impl Tokens {
    /// The log time at which the user's token with this hash expires, if there is such a token.
    pub fn expiry_of(&self, user: UserId, hash: &[u8; 32]) -> Option<LogTime> {
        let mut all = self.displaced.iter().chain(&self.places);
        all.rfind(|token| token.is(user, hash)).map(|token| token.expiry)
    }

    /// The user of each place that is taken until after `time`.
    pub fn holders_after(&self, time: LogTime) -> impl Iterator<Item = UserId> + '_ {
        self.places.iter().filter(move |token| token.expiry > time).map(|token| token.user)
    }

    pub(super) fn last_expiry(&self) -> LogTime {
        self.places.iter().map(|token| token.expiry).max().unwrap_or(LogTime(0))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Adds a token and drops the expired ones. At a limit, it takes the user's oldest place, or else the oldest of all.
    pub(super) fn add(&mut self, user: UserId, hash: [u8; 32], log_time: LogTime, ttl_ms: u64) {
        self.places.retain(|token| token.expiry > log_time);
        self.displaced.retain(|token| token.expiry > log_time && !token.is(user, &hash));
        let own = self.places.iter().filter(|token| token.user == user).count();
        let is_full = own >= limits::TOKENS_PER_USER_MAX || self.places.len() >= limits::TOKENS_MAX;
        let oldest = self.places.iter().position(|token| token.user == user).unwrap_or(0);
        let displaced = is_full.then(|| self.places.remove(oldest));
        self.places.push(Token { user, expiry: LogTime(log_time.0.saturating_add(ttl_ms)), hash });

        let has_no_place = |lost: &Token| !self.places.iter().any(|token| token.is(lost.user, &lost.hash));
        self.displaced.extend(displaced.filter(has_no_place));
        if self.displaced.len() > limits::DISPLACED_TOKENS_MAX {
            self.displaced.remove(0);
        }
    }

    /// Appends the number of tokens (4), and for each its user (4), expiry (8) and hash (32).
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.places.len() as u32);
        for Token { user, expiry, hash } in &self.places {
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
        let places = bytes.split_off(..count as usize * TOKEN_BYTES)?.chunks(TOKEN_BYTES).map(token).collect();
        Some(Tokens { places, displaced: Vec::new() })
    }
}

/// Tokens are equal if their replicated state is.
impl PartialEq for Tokens {
    fn eq(&self, other: &Tokens) -> bool {
        self.places == other.places
    }
}

impl Token {
    fn is(&self, user: UserId, hash: &[u8; 32]) -> bool {
        self.user == user && self.hash == *hash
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
        let mut bytes = Vec::new();
        tokens.encode(&mut bytes);
        let replicated = Tokens::decode(&mut &bytes[..]).expect("it was encoded");
        assert_eq!(replicated, tokens);
        assert_eq!(Tokens::decode(&mut &bytes[..bytes.len() - 1]), None);

        let known = |tokens: &Tokens| {
            [(ann, 0), (bob, 0), (bob, 1), (ann, 1)].map(|(user, byte)| tokens.expiry_of(user, &[byte; 32]).is_some())
        };
        assert_eq!(known(&replicated), [true, false, true, false]);
        assert_eq!(known(&tokens), [true, true, true, false]);

        tokens.add(ann, [9; 32], LogTime(101), 100);
        assert_eq!((tokens.places.len(), tokens.displaced.len()), (1, 0), "the others have expired");
    }

    #[test]
    fn displaced_tokens_keep_their_expiry_and_are_limited_c92() {
        let mut tokens = Tokens::default();
        let user = UserId(2);
        let hash = |number: u64| number.to_le_bytes().repeat(4).try_into().expect("32 bytes");
        for number in 0..=(limits::TOKENS_PER_USER_MAX + limits::DISPLACED_TOKENS_MAX) as u64 {
            tokens.add(user, hash(number), LogTime(number), 1_000_000);
        }
        assert_eq!([0, 1].map(|number| tokens.expiry_of(user, &hash(number))), [None, Some(LogTime(1_000_001))]);
        tokens.add(user, hash(1), LogTime(5_000), 1_000_000);
        assert_eq!(tokens.expiry_of(user, &hash(1)), Some(LogTime(1_005_000)));
    }
}
