//! Calls that outlast an outage, and the settling of a write whose outcome is unknown.

use std::time::Duration;

use protocol::command::Command;
use protocol::reply::{Answer, Detail, Effect, Fate, Reason};
use protocol::request::Request;

use super::AsyncClient;
use crate::caller::{self, Call, Read};
use crate::clock::uptime;
use crate::coordination::{OUTAGE_PAUSE_MAX, POLL_INTERVAL};
use crate::driver::Origin;
use crate::error::{Cause, Error, More};
use crate::machine::Number;

/// The pauses between the rounds of a retry. Some errors come back at once, as from a frozen cluster. A round that has
/// waited for its timeout needs no pause.
pub(super) struct Backoff {
    began: Duration,
    /// The least time from the beginning of this round to that of the next.
    interval: Duration,
}

impl AsyncClient {
    /// Returns a clone whose reads and writes go on through an outage, however long it lasts. That includes
    /// transactions, [`Self::modify`], and the pushing and finishing of its queues' jobs. Leases, locks and watches
    /// behave as usual.
    ///
    /// A write that may have been executed is repeated under the same number, so it is executed once and returns its
    /// own result. Dropping a call's future ends its attempts.
    ///
    /// A write fails with an unknown outcome only if it can no longer be settled, and is then never sent anew. That
    /// happens if the client has lost its access, has been closed or has no [sessions](crate::Settings::sessions), and
    /// at these limits, which [`Self::settle`] has too:
    ///
    /// * Sessions and leases belong to their cluster. If a new or restored cluster takes its place, the client opens a
    ///   new session there, and its leases are lost.
    /// * The cluster keeps a session for five minutes after its last use. Time without a leader does not count, so this
    ///   concerns a client that is cut off or paused.
    /// * A session keeps 256 results. Before later writes would displace an unknown outcome, the client gives them
    ///   another session. The old one stays until its writes have their results, or for those five minutes if one was
    ///   dropped or has returned an unknown outcome. A client has up to 16 sessions, and an outage takes one. If all
    ///   are taken, writes go on in the newest, which can then settle only its last 256.
    ///
    /// ```no_run
    /// # async fn example(kv: &raftkv_client::AsyncClient) -> Result<(), raftkv_client::Error> {
    /// // The counter grows by exactly one, whatever fails meanwhile.
    /// let (visits, _) = kv.until_settled().increment("visits", 1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "only the returned clone goes on through an outage"]
    pub fn until_settled(&self) -> Self {
        Self { persists: true, ..self.clone() }
    }

    /// Queries the outcome of an earlier write. After the answer [`Fate::Never`], the write can no longer be executed.
    pub async fn outcome(&self, number: Number) -> Result<Fate, Error> {
        caller::outcome(&mut self.clone(), number).await
    }

    /// Finds out whether the write that has failed with `error` has taken effect. After `false`, the same call may be
    /// made again at once, because this has paused if necessary. A transaction counts only if its conditions held, so
    /// one that writes otherwise too needs [`Self::outcome`].
    ///
    /// An unknown outcome is queried until the cluster answers, however long that takes. This returns `error` itself if
    /// another attempt would fail again, or if the outcome can no longer be found out.
    ///
    /// ```no_run
    /// # async fn example(kv: &raftkv_client::AsyncClient) -> Result<(), raftkv_client::Error> {
    /// if let Err(error) = kv.increment("visits", 1).await {
    ///     println!("the visit was counted: {}", kv.settle(error).await?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn settle(&self, error: Error) -> Result<bool, Error> {
        let mut backoff = Backoff::new();
        let number = match (error.effect, &error.more) {
            (Effect::Applied, _) => return Ok(true),
            (Effect::Unknown, More::Number(number)) => *number,
            _ if error.is_retryable() => {
                backoff.pause(self).await;
                return Ok(false);
            }
            _ => return Err(error),
        };
        loop {
            match self.outcome(number).await {
                Ok(Fate::Executed(answer)) => {
                    return Ok(answer.effect == Effect::Applied && answer.detail != Detail::Held(false));
                }
                Ok(Fate::Never) => return Ok(false),
                Err(failure) if failure.is_transient() => backoff.pause(self).await,
                Ok(Fate::Forgotten | Fate::SessionExpired) | Err(_) => return Err(error),
            }
        }
    }

    /// Executes a request in rounds, each of which is an ordinary call with its own timeout and its own turn.
    pub(super) async fn persist<T: Send + 'static>(
        &self,
        request: Request<'_>,
        mut call: Call,
        read: Read<T>,
    ) -> Result<(T, Origin), Error> {
        let background = self.background();
        let mut backoff = Backoff::new();
        // The last error of a write that may have been executed. A round that was not sent does not replace it.
        let mut unknown: Option<Error> = None;
        loop {
            let turn = match background.turn(&request).await {
                Ok(turn) => turn,
                // The line has failed with the error of another call, which says nothing about this one.
                Err(error) if error.is_transient() => {
                    backoff.pause(self).await;
                    continue;
                }
                Err(error) => return Err(unknown.unwrap_or(error)),
            };
            let error = match background.submit(turn, self.cluster, request, call, read).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            match (error.effect, error.more) {
                _ if error.cause == Cause::Local => return Err(unknown.unwrap_or(error)),
                (Effect::Unknown, More::Number(number)) if may_be_settled(&error) => {
                    assert!(
                        call.resumes.is_none_or(|earlier| earlier == number),
                        "an uncertain write keeps its number"
                    );
                    (call.resumes, unknown) = match self.fate_if_refused(&error, number).await {
                        Some(Fate::Forgotten | Fate::SessionExpired) => return Err(error),
                        // The write has changed nothing and never will, so a new one can get the refusal itself.
                        Some(Fate::Never | Fate::Executed(Answer { effect: Effect::None, .. })) => (None, None),
                        Some(Fate::Executed(_)) | None => (Some(number), Some(error)),
                    };
                }
                // No attempt has been executed so far, so the next round may have a new number.
                _ if unknown.is_none() && error.is_retryable() => {}
                _ => return Err(error),
            }
            backoff.pause(self).await;
        }
    }

    /// Queries the outcome of an uncertain write if a node has refused its last attempt for another reason than an
    /// outage. Such a refusal says nothing about the earlier attempts, and every further one may get it too.
    async fn fate_if_refused(&self, error: &Error, Number { cluster, session, sequence }: Number) -> Option<Fate> {
        let is_outage = matches!(
            error.reason,
            Reason::NotLeader | Reason::NoLeader | Reason::LeaderChanged | Reason::Deadline | Reason::Frozen
        );
        if error.cause != Cause::Answered || is_outage {
            return None;
        }
        let query = Request::Write(Command::QueryOutcome { session, sequence });
        let (fate, _) = self.call_once(query, Call { cluster, ..Call::default() }, caller::fate).await.ok()?;
        fate.ok()
    }
}

impl Backoff {
    /// Begins the first round.
    pub(super) fn new() -> Self {
        Self { began: uptime(), interval: POLL_INTERVAL }
    }

    /// Waits for the beginning of the next round.
    pub(super) async fn pause(&mut self, client: &AsyncClient) {
        client.background().sleep_until(self.began + self.interval).await;
        *self = Self { began: uptime(), interval: OUTAGE_PAUSE_MAX.min(2 * self.interval) };
    }
}

/// Returns whether further attempts under the same number can still bring the result of a write with an unknown
/// outcome.
fn may_be_settled(error: &Error) -> bool {
    let is_session_gone = matches!(error.reason, Reason::SessionExpired | Reason::Forgotten | Reason::WrongCluster);
    let is_barred = matches!(error.cause, Cause::Denied | Cause::Incompatible) || error.reason == Reason::LoginFailed;
    !is_session_gone && !is_barred
}
