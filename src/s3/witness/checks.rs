//! The checks that a store and a key are fit for a witness.

use std::sync::Barrier;
use std::time::{Duration, Instant};

use super::{ATTEMPT_TIME, Store};
use crate::Error;
use crate::error::Kind;
use crate::http::Http;
use crate::place::Call;
use crate::retry::Backoff;

const PROBE_CONTENTS: &[u8] = b"raftkv checks that this object cannot be created twice\n";
const OVERWRITE_CONTENTS: &[u8] = b"raftkv checks that the store accepts writes\n";
const RACER_CONTENTS: [&[u8]; 2] = [b"first racer\n", b"second racer\n"];
const RACE_ATTEMPTS: u32 = 4;
/// No further attempt of a race begins after this time.
const RACE_RETRY_TIME: Duration = Duration::from_secs(5);
const OTHER_STORE: &str = "use a store with atomic conditional writes, such as AWS S3 or a current MinIO";

impl Store {
    /// Looks for the key again, and checks with it each kind of request and answer that a claim needs. The object
    /// `name` is created if it is missing, and `NAME-absent` must not exist.
    pub fn probe(&self, name: &str) -> Result<(), Error> {
        self.keys.renew(Instant::now() + ATTEMPT_TIME)?;
        let is_created = match self.create(name, PROBE_CONTENTS) {
            // The other member probes too, or the store has just shown whether it takes checksums.
            Err(error) if matches!(error.kind, Kind::Status(400 | 409 | 501)) => self.create(name, PROBE_CONTENTS),
            result => result,
        }?;
        if is_created && self.create(name, PROBE_CONTENTS)? {
            let why = format!("overwrites an object despite `If-None-Match: *`; {OTHER_STORE}");
            return Err(self.unfit("the store ignores If-None-Match", &why));
        }
        if self.read(name)?.is_none() {
            return Err(self.unreadable(name));
        }
        match self.read(&format!("{name}-absent")) {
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
        let reply = self.put(&self.http, name, OVERWRITE_CONTENTS, &[])?;
        // A bucket whose versioning is suspended replaces the version `null`.
        Ok(reply.headers().get("x-amz-version-id").is_some_and(|version| version != "null"))
    }

    /// Lets two writers create the new object `name` at the same time, and fails unless exactly one of them wins. The
    /// object is deleted if the key may do that. A race that shows nothing is repeated as `NAME-2`, and so on.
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
        let has_object = results.iter().any(Result::is_ok);
        let result = self.judge(name, results);
        if has_object {
            // An object that stays only takes space.
            let _ = self.attempt(&self.http, Call { method: "DELETE", name: Some(name), ..Call::default() });
        }
        result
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
        if self.read(name)?.ok_or_else(|| self.unreadable(name))? != RACER_CONTENTS[winner] {
            return Err(not_atomic("has confirmed one of two simultaneous writes, but has stored the other"));
        }
        match loser {
            // A store may refuse a write because another one of that object is in progress.
            Err(error) if !matches!(error.kind, Kind::Status(409 | 429)) => Err(error),
            _ => Ok(()),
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

/// Whether another attempt may succeed. After 400 and 501, it differs in its checksum.
fn may_pass(error: &Error) -> bool {
    matches!(error.kind, Kind::Unanswered | Kind::Status(400 | 408 | 409 | 412 | 429 | 500..))
}
