//! The checks that a store and a key are fit for a witness.

use std::sync::{Barrier, PoisonError};
use std::time::{Duration, Instant};

use super::{ATTEMPT_TIME, Store, is_busy, pause_if_busy};
use crate::Error;
use crate::error::Kind;
use crate::http::Http;
use crate::place::Call;
use crate::retry::Backoff;

const PROBE_CONTENTS: &[u8] = b"raftkv checks that this object cannot be created twice\n";
const OVERWRITE_CONTENTS: &[u8] = b"raftkv checks that the store accepts writes\n";
const RACER_CONTENTS: [&[u8]; 2] = [b"first racer\n", b"second racer\n"];
/// The attempts at one request while the store is busy. The other member may write the same name.
const BUSY_ATTEMPTS: u32 = 3;
const RACE_ATTEMPTS: u32 = 4;
/// No further attempt of a race begins after this time.
const RACE_RETRY_TIME: Duration = Duration::from_secs(5);
const OTHER_STORE: &str = "use a store with atomic conditional writes, such as AWS S3 or a current MinIO";

impl Store {
    /// Looks for the key again, and checks with it each kind of request and answer that a claim needs. The object
    /// `name` is created if it is missing, and `NAME-absent` must not exist.
    pub fn probe(&self, name: &str) -> Result<(), Error> {
        self.keys.renew(Instant::now() + ATTEMPT_TIME)?;
        let create = || repeat_while_busy(|| self.create(name, PROBE_CONTENTS));
        let read = |name: &str| repeat_while_busy(|| self.read(name));
        let is_created = match create() {
            // The other member probes too, or the store has just shown whether it takes checksums.
            Err(error) if matches!(error.kind, Kind::Status(400 | 409 | 501)) => create(),
            result => result,
        }?;
        if is_created && create()? {
            let why = format!("overwrites an object despite `If-None-Match: *`; {OTHER_STORE}");
            return Err(self.unfit("the store ignores If-None-Match", &why));
        }
        if read(name)?.is_none() {
            return Err(self.unreadable(name));
        }
        match read(&format!("{name}-absent")) {
            Ok(None) => Ok(()),
            Ok(Some(_)) => {
                let why = format!("returns the object `{name}-absent`, which raftkv has not written; delete it");
                Err(self.unfit("a missing object is found", &why))
            }
            Err(error) if error.kind == Kind::Status(403) => {
                let why = "answers 403 for a missing object; allow the node's key s3:ListBucket on the bucket";
                Err(self.unfit("the key lacks s3:ListBucket", why))
            }
            Err(error) => Err(error),
        }
    }

    /// Checks that the store accepts a write, which a probe does not show: a store whose disk is full or read-only
    /// still refuses an existing name with 412. Returns whether the bucket keeps each such write as a version.
    pub fn overwrite(&self, name: &str) -> Result<bool, Error> {
        let reply =
            repeat_while_busy(|| self.put(&self.http, name, OVERWRITE_CONTENTS, &[]).inspect_err(pause_if_busy))?;
        // A bucket whose versioning is suspended replaces the version `null`.
        Ok(reply.headers().get("x-amz-version-id").is_some_and(|version| version != "null"))
    }

    /// Lets two writers create the new object `name` at the same time, and fails unless exactly one of them wins. A
    /// race that shows nothing is repeated as `NAME-2`, and so on.
    pub fn race(&self, name: &str) -> Result<(), Error> {
        let mut backoff = Backoff::new(RACE_RETRY_TIME);
        let mut result = self.race_once(name);
        for attempt in 2..=RACE_ATTEMPTS {
            if !result.as_ref().is_err_and(may_pass) || !backoff.wait() {
                break;
            }
            result = self.race_once(&format!("{name}-{attempt}"));
        }
        result
    }

    /// Deletes the objects of the races so far, if the key may do that. An object that stays only takes space.
    ///
    /// A deletion at the end of each race would need a pause each time, in a store that limits the writes of a name.
    pub fn delete_races(&self) {
        let names = std::mem::take(&mut *self.raced.lock().unwrap_or_else(PoisonError::into_inner));
        for name in &names {
            if repeat_while_busy(|| self.delete(name).inspect_err(pause_if_busy)).is_err() {
                return;
            }
        }
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let call = Call { method: "DELETE", name: Some(name), ..Call::default() };
        self.attempt(&self.http, call)?.map(drop).map_err(|refusal| self.refused(call, &refusal))
    }

    fn race_once(&self, name: &str) -> Result<(), Error> {
        let start = Barrier::new(2);
        let racer = |http: &Http, contents| {
            // The read opens the connection, so that no handshake comes between the two writes.
            let warmed = self.read_over(http, name);
            start.wait();
            match warmed {
                // A key without s3:ListBucket is for the probe to report.
                Err(error) if !matches!(error.kind, Kind::Status(_)) => Err(error),
                _ => self.create_over(http, name, contents),
            }
        };
        let results = std::thread::scope(|scope| {
            let rival = std::thread::Builder::new().spawn_scoped(scope, || racer(&self.rival, RACER_CONTENTS[1]));
            let rival = rival.map_err(|error| {
                Error::new(Kind::Unanswered, "no thread", &format!("cannot start a second writer: {error}"))
            })?;
            Ok([racer(&self.http, RACER_CONTENTS[0]), rival.join().expect("a request does not panic")])
        })?;
        if results.iter().any(Result::is_ok) {
            self.raced.lock().unwrap_or_else(PoisonError::into_inner).push(name.to_owned());
        }
        self.judge(name, results).inspect_err(pause_if_busy)
    }

    fn judge(&self, name: &str, results: [Result<bool, Error>; 2]) -> Result<(), Error> {
        let not_atomic = |what: &str| {
            let why = format!("{what}, so both nodes could go on alone; {OTHER_STORE}");
            self.unfit("conditional writes are not atomic", &why)
        };
        let (winner, loser) = match results {
            [Ok(true), Ok(true)] => return Err(not_atomic("has let two simultaneous writers create the same object")),
            [Ok(true), loser] => (0, loser),
            [loser, Ok(true)] => (1, loser),
            [Err(error), _] | [_, Err(error)] => return Err(error),
            [Ok(false), Ok(false)] => {
                let why = format!("{} has refused both writers of the new object `{name}`; try again", self.shown());
                return Err(Error::new(Kind::Status(412), "412 for a new object", &why));
            }
        };
        if self.read_over(&self.http, name)?.ok_or_else(|| self.unreadable(name))? != RACER_CONTENTS[winner] {
            return Err(not_atomic("has confirmed one of two simultaneous writes, but has stored the other"));
        }
        match loser {
            // A store may refuse a write because another one of that object is in progress, or has just ended.
            Err(error) if error.kind == Kind::Status(409) || is_busy(&error) => Ok(()),
            loser => loser.map(drop),
        }
    }

    fn unreadable(&self, name: &str) -> Error {
        let why = format!("does not return the object `{name}`, which it has stored; {OTHER_STORE}, without a cache");
        self.unfit("a written object is missing", &why)
    }

    fn unfit(&self, brief: &str, why: &str) -> Error {
        Error::new(Kind::Other, brief, &format!("{} {why}", self.shown()))
    }
}

/// Repeats a request, which has paused if the store was busy. Unlike a claim, a check does not count its writes.
fn repeat_while_busy<T>(request: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 1..BUSY_ATTEMPTS {
        match request() {
            Err(error) if is_busy(&error) => {}
            result => return result,
        }
    }
    request()
}

/// Whether another attempt may succeed. After 400 and 501, it differs in its checksum.
fn may_pass(error: &Error) -> bool {
    matches!(error.kind, Kind::Unanswered | Kind::Status(400 | 408 | 409 | 412 | 429 | 500..))
}
