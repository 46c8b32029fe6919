//! The bucket that decides which of two voters may go on alone (C-380).
//!
//! A claim counts its own successful writes, so [`Store::create`] sends one request and reports what became of it. The
//! HTTP library repeats nothing, not even on a kept-alive connection that turns out to be closed, and follows no
//! redirect. If a gateway repeats a write, the caller sees a refusal and then reads its own ticket, as after a lost
//! reply. Only a read is repeated here, because MinIO closes the connection after a 412, and that news takes time to
//! arrive.
//!
//! A store that answers 429 or 503 is *busy*. A call that gets such an answer pauses before it returns the error, so no
//! caller's next attempt comes too early. A pause before the next request would instead use up that request's time.

mod checks;
mod explain;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod key_file;
mod keys;
mod location;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use protocol::pair::Witness;
use ureq::http::Response;

use self::keys::Keys;
use crate::error::Kind;
use crate::host::{context, context_without_files};
use crate::http::Http;
use crate::place::{BucketAddress, CHECKSUM_HEADER, Call, checksum};
use crate::profile::Profile;
use crate::replies::{Refusal, Reply};
use crate::{Error, InstanceRole};
pub use location::locate;

/// The most time for one request, with its login, the lookup of the name, the connection and the whole reply.
pub const ATTEMPT_TIME: Duration = Duration::from_secs(2);
/// The pause after the answer of a busy store. Cloudflare R2 allows one write a second to one name.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// The witness's objects have one line.
const OBJECT_BYTES_MAX: u64 = 4 << 10;
/// A page of a listing has up to 1,000 names.
const PAGE_BYTES_MAX: u64 = 4 << 20;
const REFUSAL_BYTES_MAX: u64 = 64 << 10;
/// Each of the two threads that share a store may have left a connection that the store is closing.
const STALE_CONNECTIONS_MAX: u32 = 2;
const CLOSED: &str = "connection closed";

/// The sources of a node's credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// A file with a key. If it is set, no other source is used.
    pub credentials_file: Option<PathBuf>,
    /// Whether the role of the machine, task or pod is used if the `AWS_` variables give no login.
    pub role: InstanceRole,
}

impl Access {
    /// Fails if there is a file that gives no key.
    pub fn check_file(&self) -> Result<(), Error> {
        self.credentials_file.iter().try_for_each(|path| key_file::read(path).map(drop))
    }
}

/// The objects under a witness's prefix. Threads may share it, and no call waits for another one's request.
pub struct Store {
    witness: Witness,
    place: BucketAddress,
    keys: Keys,
    http: Http,
    /// Has connections of its own, for the second writer of a race.
    rival: Http,
    /// A bucket with object lock demands checksums, and some stores refuse them. The last such answer decides.
    sends_checksums: AtomicBool,
    /// The objects of races that [`Store::delete_races`] has yet to delete.
    raced: Mutex<Vec<String>>,
}

/// A part of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The names, without the witness's prefix.
    pub names: Vec<String>,
    /// The token of the next page, unless this one is the last.
    pub next: Option<String>,
}

/// A successful reply, or the reason for another one.
type Answer = Result<Response<Vec<u8>>, Refusal>;

impl Store {
    /// Sends no request, and ignores the witness's id. The environment has no say in where requests go, so that two
    /// members cannot use two copies of a bucket.
    pub fn open(witness: &Witness, access: &Access) -> Result<Store, Error> {
        let place = location::place_of(witness)?;
        // A node with a file of its own must not fail because of a profile.
        let profile =
            Profile::load(if access.credentials_file.is_some() { context_without_files() } else { context() })?;
        let http = Http::new(&profile, place.has_tls)?;
        Ok(Store {
            witness: witness.clone(),
            place,
            keys: Keys::new(access, http.clone()),
            rival: http.with_own_connections(),
            http,
            sends_checksums: AtomicBool::new(profile.wants_checksums()),
            raced: Mutex::default(),
        })
    }

    /// Makes one attempt to create an object. Returns false if the store refuses because the object exists.
    ///
    /// After an error, the write may have landed, or may still land.
    pub fn create(&self, name: &str, contents: &[u8]) -> Result<bool, Error> {
        self.create_over(&self.http, name, contents).inspect_err(pause_if_busy)
    }

    /// Reads an object. Returns `None` only if the store says that the bucket lacks it.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        self.read_over(&self.http, name).inspect_err(pause_if_busy)
    }

    /// Lists the names that begin with `beginning`. `token` is the [`Page::next`] of the previous page, if any.
    pub fn list(&self, beginning: &str, token: Option<&str>) -> Result<Page, Error> {
        let prefix = format!("{}{beginning}", self.place.prefix);
        let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
        query.extend([("list-type", "2"), ("prefix", prefix.as_str())]);
        let call = Call { method: "GET", query: &query, ..Call::default() };
        let answer = self.attempt(&self.http, call)?;
        let reply = answer.map_err(|refusal| self.refused(call, &refusal)).inspect_err(pause_if_busy)?;
        let invalid = || self.failed(call, Kind::Other, "invalid listing", "the reply is no complete listing");
        let document = Reply::parse(&String::from_utf8_lossy(reply.body()));
        let Some(Reply::ListBucketResult { contents, is_truncated, next_continuation_token }) = document else {
            return Err(invalid());
        };
        let next = if is_truncated { Some(next_continuation_token.ok_or_else(invalid)?) } else { None };
        let names = contents.iter().filter_map(|item| item.key.strip_prefix(&self.place.prefix));
        Ok(Page { names: names.map(str::to_owned).collect(), next })
    }

    fn create_over(&self, http: &Http, name: &str, contents: &[u8]) -> Result<bool, Error> {
        match self.put(http, name, contents, &[("if-none-match", "*")]) {
            Ok(_) => Ok(true),
            Err(error) if error.kind == Kind::Status(412) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn put(
        &self,
        http: &Http,
        name: &str,
        contents: &[u8],
        conditions: &[(&'static str, &str)],
    ) -> Result<Response<Vec<u8>>, Error> {
        let has_checksum = self.sends_checksums.load(Ordering::Relaxed);
        let checksum = checksum(contents);
        let mut headers = conditions.to_vec();
        headers.extend(has_checksum.then_some((CHECKSUM_HEADER, checksum.as_str())));
        let call = Call { method: "PUT", name: Some(name), query: &[], headers: &headers, body: contents };
        match self.attempt(http, call)? {
            Ok(reply) => Ok(reply),
            Err(refusal) => {
                if has_checksum && refusal.may_be_about_checksum() {
                    self.sends_checksums.store(false, Ordering::Relaxed);
                } else if refusal.demands_checksum() {
                    self.sends_checksums.store(true, Ordering::Relaxed);
                }
                Err(self.refused(call, &refusal))
            }
        }
    }

    fn read_over(&self, http: &Http, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let call = Call { method: "GET", name: Some(name), ..Call::default() };
        let began = Instant::now();
        let mut answer = self.attempt(http, call);
        for _ in 0..STALE_CONNECTIONS_MAX {
            if !answer.as_ref().is_err_and(|error| error.brief() == CLOSED) || began.elapsed() > ATTEMPT_TIME / 2 {
                break;
            }
            answer = self.attempt(http, call);
        }
        match answer? {
            Ok(reply) => Ok(Some(reply.into_body())),
            Err(refusal) if refusal.status == 404 && refusal.code == "NoSuchKey" => Ok(None),
            Err(refusal) => Err(self.refused(call, &refusal)),
        }
    }

    fn attempt(&self, http: &Http, call: Call<'_>) -> Result<Answer, Error> {
        let deadline = Instant::now() + ATTEMPT_TIME;
        let key = self.keys.get(deadline)?;
        let unsigned = |failure| self.failed(call, Kind::Usage, "invalid credentials", &format!("{failure}"));
        let request = self.place.request(call, &key).map_err(unsigned)?;
        let response = http.send_by(request, deadline).map_err(|error| self.unanswered(call, &error))?;
        let (head, body) = response.into_parts();
        // A connection is used again only after its reply was read to the end.
        let success_bytes_max = if call.name.is_some() { OBJECT_BYTES_MAX } else { PAGE_BYTES_MAX };
        let bytes_max = if head.status.is_success() { success_bytes_max } else { REFUSAL_BYTES_MAX };
        let body = body.into_with_config().limit(bytes_max).read_to_vec();
        if head.status.is_success() {
            let body = body.map_err(|error| self.unanswered(call, &error))?;
            return Ok(Ok(Response::from_parts(head, body)));
        }
        let mut refusal = Refusal::new(&head, &String::from_utf8_lossy(&body.unwrap_or_default()));
        refusal.message = keys::without_key(&refusal.message, &key);
        if refusal.may_be_about_key() && call.method != "DELETE" {
            self.keys.distrust();
        }
        Ok(Err(refusal))
    }
}

fn is_busy(error: &Error) -> bool {
    matches!(error.kind, Kind::Status(429 | 503))
}

fn pause_if_busy(error: &Error) {
    if is_busy(error) {
        std::thread::sleep(BUSY_PAUSE);
    }
}
