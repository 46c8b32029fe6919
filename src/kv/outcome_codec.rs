//! The encoding of a write's result, in a session's snapshot record and in the reply to a forwarded write.
//!
//! | size | field |
//! |---|---|
//! | 8 | revision |
//! | 1 each | outcome, flag, position, why |
//! | 4 | reserved |
//! | 8 | number |
//! | 8 | revision found |

use protocol::Index;

use crate::UsersRefusal;
use crate::outcome::{Executed, Outcome, Refusal};

/// The highest number of an outcome that a session stores.
const LAST_OF_OPERATIONS: u8 = 13;

impl Executed {
    pub const BYTES: usize = 32;

    pub fn encode(&self) -> [u8; Self::BYTES] {
        let (code, number, found) = self.outcome.fields();
        let words = [self.revision.0, u32::from_le_bytes(code).into(), number, found].map(u64::to_le_bytes);
        words.as_flattened().try_into().expect("four words")
    }

    /// Returns `None` unless [`Executed::encode`] could have written these bytes.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let (words, _) = bytes.as_chunks::<8>();
        let [outcome, flag, position, why, ..] = words[1];
        let number = u64::from_le_bytes(words[2]);
        let found = Index(u64::from_le_bytes(words[3]));
        let refusal = || {
            Some(match why {
                1 => Refusal::Exists,
                2 => Refusal::NotFound,
                3 => Refusal::Mismatch(found),
                4 => Refusal::NotANumber,
                5 => Refusal::Overflow,
                6 => Refusal::OwnerEnded,
                7 => Refusal::OwnsTooMany,
                8 => Refusal::ResultsTooLarge,
                9 => Refusal::Compacted,
                10 => Refusal::FutureRevision,
                11 => Refusal::HistoryOff,
                _ => return None,
            })
        };
        let outcome = match outcome {
            1 => Outcome::Created,
            2 => Outcome::Updated,
            3 => Outcome::Removed,
            4 => Outcome::Number { sum: number.cast_signed(), created: flag != 0 },
            5 => Outcome::BatchApplied,
            6 if why <= 5 => refusal()?.into(),
            7 => Outcome::BatchRefused { position, why: refusal()? },
            8 => Outcome::Never,
            9 => Outcome::TransactionResult { held: flag != 0 },
            10 => Outcome::TransactionRefused { position: number.try_into().ok()?, why: refusal()? },
            11 => Outcome::Denied,
            13 if why >= 9 => Outcome::HistoryRefused(refusal()?),
            12 => Outcome::UsersRefused(UsersRefusal::ALL.into_iter().find(|refusal| *refusal as u8 == why)?),
            14 => Outcome::SessionOpened,
            15 => Outcome::SessionOffered,
            16 => Outcome::LeaseOpened { ttl_ms: number },
            17 => Outcome::Ended,
            18 => Outcome::SessionClosed,
            19 => Outcome::SessionKept,
            20 => Outcome::SessionsFull,
            21 => Outcome::SessionExpired,
            22 => Outcome::Forgotten,
            _ => return None,
        };
        let executed = Executed { outcome, revision: Index(u64::from_le_bytes(words[0])) };
        // The encoding is canonical: unused bytes must be zero.
        (executed.encode() == *bytes).then_some(executed)
    }
}

impl Outcome {
    /// Whether a write in a session can have this outcome stored for its retries.
    pub(crate) fn is_of_operation(self) -> bool {
        let ([outcome, ..], ..) = self.fields();
        outcome <= LAST_OF_OPERATIONS
    }

    /// The four code bytes (outcome, flag, position, why), the number, and the revision found.
    #[inline(always)]
    pub(crate) fn fields(self) -> ([u8; 4], u64, u64) {
        let refused = |outcome, position, refusal| match refusal {
            Refusal::OwnerEnded => ([outcome, 0, position, 6], 0, 0),
            Refusal::OwnsTooMany => ([outcome, 0, position, 7], 0, 0),
            Refusal::ResultsTooLarge => ([outcome, 0, position, 8], 0, 0),
            Refusal::Compacted => ([outcome, 0, position, 9], 0, 0),
            Refusal::FutureRevision => ([outcome, 0, position, 10], 0, 0),
            Refusal::HistoryOff => ([outcome, 0, position, 11], 0, 0),
            Refusal::Exists => ([outcome, 0, position, 1], 0, 0),
            Refusal::NotFound => ([outcome, 0, position, 2], 0, 0),
            Refusal::Mismatch(found) => ([outcome, 0, position, 3], 0, found.0),
            Refusal::NotANumber => ([outcome, 0, position, 4], 0, 0),
            Refusal::Overflow => ([outcome, 0, position, 5], 0, 0),
        };
        match self {
            Outcome::Created => ([1, 0, 0, 0], 0, 0),
            Outcome::Updated => ([2, 0, 0, 0], 0, 0),
            Outcome::Removed => ([3, 0, 0, 0], 0, 0),
            Outcome::Number { sum, created } => ([4, u8::from(created), 0, 0], sum.cast_unsigned(), 0),
            Outcome::BatchApplied => ([5, 0, 0, 0], 0, 0),
            Outcome::Exists => refused(6, 0, Refusal::Exists),
            Outcome::NotFound => refused(6, 0, Refusal::NotFound),
            Outcome::Mismatch(found) => refused(6, 0, Refusal::Mismatch(found)),
            Outcome::NotANumber => refused(6, 0, Refusal::NotANumber),
            Outcome::Overflow => refused(6, 0, Refusal::Overflow),
            Outcome::BatchRefused { position, why } => refused(7, position, why),
            Outcome::Never => ([8, 0, 0, 0], 0, 0),
            Outcome::TransactionResult { held } => ([9, u8::from(held), 0, 0], 0, 0),
            Outcome::TransactionRefused { position, why } => {
                let (code, _, found) = refused(10, 0, why);
                (code, position.into(), found)
            }
            Outcome::Denied => ([11, 0, 0, 0], 0, 0),
            Outcome::UsersRefused(why) => ([12, 0, 0, why as u8], 0, 0),
            Outcome::HistoryRefused(why) => refused(13, 0, why),
            Outcome::SessionOpened => ([14, 0, 0, 0], 0, 0),
            Outcome::SessionOffered => ([15, 0, 0, 0], 0, 0),
            Outcome::LeaseOpened { ttl_ms } => ([16, 0, 0, 0], ttl_ms, 0),
            Outcome::Ended => ([17, 0, 0, 0], 0, 0),
            Outcome::SessionClosed => ([18, 0, 0, 0], 0, 0),
            Outcome::SessionKept => ([19, 0, 0, 0], 0, 0),
            Outcome::SessionsFull => ([20, 0, 0, 0], 0, 0),
            Outcome::SessionExpired => ([21, 0, 0, 0], 0, 0),
            Outcome::Forgotten => ([22, 0, 0, 0], 0, 0),
        }
    }
}
