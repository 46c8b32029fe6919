//! A prefix in a bucket, for objects of any size. A request is repeated after a failure that may pass.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ureq::http::{Response, StatusCode};
use ureq::{Body, BodyReader};

use crate::Error;
use crate::error::{Kind, quoted};
use crate::host::context;
use crate::http::{Http, text_of};
use crate::login::{InstanceRole, Login};
use crate::place::{BucketAddress, CHECKSUM_HEADER, Call, checksum, split};
use crate::profile::Profile;
use crate::replies::{Item, Refusal, Reply};
use crate::retry::{Backoff, Failure};

/// A larger object goes in parts of this size, or larger ones if it would otherwise have too many.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
const PAGE_NAMES_MAX: usize = 1_000;
/// A request is repeated for this long after a failure that may pass.
pub const RETRY_TIME: Duration = Duration::from_secs(60);

/// The objects under a prefix. Its clones share their connections and their login.
#[derive(Clone)]
pub struct Bucket {
    http: Http,
    login: Arc<Login>,
    place: Arc<BucketAddress>,
    /// A bucket with object lock demands checksums, so they are sent until a store refuses one.
    sends_checksums: Arc<AtomicBool>,
    retry_time: Duration,
    /// The location as it was given, for messages.
    shown: String,
}

/// The first `count_max` names that begin with `prefix`, and sort between `after` and `before`.
#[derive(Clone, Copy, Default)]
pub struct Names<'a> {
    pub prefix: &'a str,
    pub after: &'a str,
    pub before: Option<&'a str>,
    pub count_max: Option<usize>,
}

impl Names<'_> {
    pub fn contains(&self, name: &str) -> bool {
        name.starts_with(self.prefix) && name > self.after && self.before.is_none_or(|before| name < before)
    }
}

/// The bytes of an object. If the connection breaks, the rest is requested.
struct Download {
    bucket: Bucket,
    name: String,
    body: BodyReader<'static>,
    offset: u64,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`, without sending a request.
    pub fn open(location: &str, role: InstanceRole, retry_time: Duration) -> Result<Bucket, Error> {
        let (bucket, prefix) = split(location)?;
        let profile = Profile::load(context())?;
        let place = BucketAddress::new(profile.bucket_url(bucket), &profile.region(), &prefix)?;
        let http = Http::new(&profile, place.has_tls)?;
        Ok(Bucket {
            login: Arc::new(Login::new(http.clone(), role)),
            http,
            place: Arc::new(place),
            sends_checksums: Arc::new(AtomicBool::new(profile.wants_checksums())),
            retry_time,
            shown: format!("s3://{location}"),
        })
    }

    /// Passes the selected names to `visit` in order, with their sizes.
    pub fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error> {
        let prefix = format!("{}{}", self.place.prefix, names.prefix);
        let mut start =
            (!names.after.is_empty()).then(|| ("start-after", format!("{}{}", self.place.prefix, names.after)));
        let mut left = names.count_max.unwrap_or(usize::MAX);
        loop {
            let count = left.min(PAGE_NAMES_MAX).to_string();
            let mut query = vec![("list-type", "2"), ("max-keys", count.as_str()), ("prefix", prefix.as_str())];
            query.extend(start.as_ref().map(|(name, value)| (*name, value.as_str())));
            query.sort_unstable();
            let page = self.document(Call { method: "GET", query: &query, ..Call::default() })?;
            // A listing that is taken for complete although it is not would hide a part of the archive.
            let invalid = || self.failed("GET", "the reply is no complete listing");
            let Some(Reply::ListBucketResult { contents, is_truncated, next_continuation_token }) = page else {
                return Err(invalid());
            };
            for Item { key, size } in contents {
                let Some(name) = key.strip_prefix(&self.place.prefix).filter(|name| *name > names.after) else {
                    continue;
                };
                if left == 0 || !names.contains(name) {
                    return Ok(());
                }
                visit(name, size);
                left -= 1;
            }
            if left == 0 || !is_truncated {
                return Ok(());
            }
            let next = next_continuation_token.map(|token| ("continuation-token", token));
            start = Some(next.filter(|next| Some(next) != start.as_ref()).ok_or_else(invalid)?);
        }
    }

    /// Stores `bytes` bytes. The name appears only with all of them, and possibly even after an error.
    pub fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error> {
        if bytes <= PART_BYTES {
            return self.upload(name, &[], &read_part(contents, bytes)?).map(drop);
        }
        let header = self.sends_checksums().then_some(("x-amz-checksum-algorithm", "SHA256"));
        let begun = self.document(Call {
            method: "POST",
            name: Some(name),
            query: &[("uploads", "")],
            headers: header.as_slice(),
            body: &[],
        })?;
        let Some(Reply::InitiateMultipartUploadResult { upload_id: id }) = begun else {
            return Err(self.failed("POST", "the reply names no upload"));
        };
        // The caller's own retry would begin with the first part again.
        let bucket = Bucket { retry_time: RETRY_TIME, ..self.clone() };
        let abort = Call { method: "DELETE", name: Some(name), query: &[("uploadId", &id)], ..Call::default() };
        bucket.upload_parts(name, &id, contents, bytes).inspect_err(|_| drop(self.call(abort, Ok)))
    }

    /// Returns `None` if there is no such name.
    pub fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error> {
        let response = self.call(Call { method: "GET", name: Some(name), ..Call::default() }, Ok)?;
        let download = |body| Download { bucket: self.clone(), name: name.to_owned(), body, offset: 0 };
        Ok(response.map(|response| Box::new(download(response.into_body().into_reader())) as Box<dyn Read>))
    }

    /// Succeeds also if there is no such name.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        self.call(Call { method: "DELETE", name: Some(name), ..Call::default() }, Ok).map(drop)
    }

    /// Sends a request and reads its reply, again after a failure that may pass. Returns `None` for a missing object.
    fn call<T>(&self, call: Call<'_>, read: fn(Response<Body>) -> Result<T, ureq::Error>) -> Result<Option<T>, Error> {
        let mut backoff = Backoff::new(self.retry_time);
        let mut was_refused = false;
        loop {
            match self.attempt(call).and_then(|response| Ok(response.map(read).transpose()?)) {
                Ok(reply) => return Ok(reply),
                Err(Failure::Temporary(_)) if backoff.wait() => {}
                Err(Failure::Refused(_)) if !was_refused => {
                    was_refused = true;
                    self.login.forget();
                }
                Err(failure @ (Failure::Usage(_) | Failure::NoLogin)) => return Err(Error::usage(failure.to_string())),
                Err(Failure::Temporary(why) | Failure::Refused(why) | Failure::Permanent(why)) => {
                    return Err(self.failed(call.method, &why));
                }
            }
        }
    }

    fn attempt(&self, call: Call<'_>) -> Result<Option<Response<Body>>, Failure> {
        let response = self.http.send(self.place.request(call, &self.login.credential()?)?)?;
        if response.status().is_success() {
            return Ok(Some(response));
        }
        let (head, body) = response.into_parts();
        let refusal = Refusal::new(&head, &text_of(Response::new(body)).unwrap_or_default());
        let why = format!("{} {} {}", refusal.status, refusal.code, refusal.message);
        let has_checksum = call.headers.iter().any(|(name, _)| name.starts_with("x-amz-checksum"));
        if has_checksum && refusal.may_be_about_checksum() {
            // The signature still covers a hash of the bytes.
            self.sends_checksums.store(false, Ordering::Relaxed);
            return Err(Failure::Permanent(format!("{why}; further uploads have no SHA-256 checksum")));
        }
        match (refusal.status, refusal.code.as_str()) {
            (_, "NoSuchKey") => Ok(None),
            (408 | 429 | 500 | 502.., _) | (_, "RequestTimeout") => Err(Failure::Temporary(why)),
            _ if refusal.may_be_about_key() => Err(Failure::Refused(why)),
            _ => Err(Failure::Permanent(why)),
        }
    }

    /// Like [`Bucket::call`], for a request whose reply is a document. Returns `None` if that is invalid.
    fn document(&self, call: Call<'_>) -> Result<Option<Reply>, Error> {
        match Reply::parse(&self.call(call, text_of)?.ok_or_else(|| self.failed(call.method, "404 NoSuchKey"))?) {
            // A request can fail after its status was sent.
            Some(Reply::Error { code, message }) => Err(self.failed(call.method, &format!("{code} {message}"))),
            reply => Ok(reply),
        }
    }

    fn sends_checksums(&self) -> bool {
        self.sends_checksums.load(Ordering::Relaxed)
    }

    /// Uploads an object or a part. Returns the elements by which the end of a multipart upload names it.
    fn upload(&self, name: &str, query: &[(&str, &str)], body: &[u8]) -> Result<String, Error> {
        let checksum = self.sends_checksums().then(|| checksum(body));
        let header = checksum.as_deref().map(|checksum| (CHECKSUM_HEADER, checksum));
        let response =
            self.call(Call { method: "PUT", name: Some(name), query, headers: header.as_slice(), body }, Ok)?;
        let response = response.ok_or_else(|| self.failed("PUT", "404 NoSuchKey"))?;
        let tag = response.headers().get("etag").and_then(|tag| tag.to_str().ok()).unwrap_or_default();
        let checksum = checksum.map(|checksum| format!("<ChecksumSHA256>{checksum}</ChecksumSHA256>"));
        Ok(format!("{}<ETag>{tag}</ETag>", checksum.unwrap_or_default()))
    }

    fn upload_parts(&self, name: &str, id: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error> {
        let part_bytes = PART_BYTES.max(bytes.div_ceil(PARTS_MAX));
        let mut parts = Vec::new();
        for number in 1..=bytes.div_ceil(part_bytes) {
            let query = [("partNumber", &*number.to_string()), ("uploadId", id)];
            let elements = self.upload(name, &query, &read_part(contents, part_bytes)?)?;
            parts.push(format!("<Part>{elements}<PartNumber>{number}</PartNumber></Part>"));
        }
        let body = format!("<CompleteMultipartUpload>{}</CompleteMultipartUpload>", parts.concat());
        let query = &[("uploadId", id)];
        let reply =
            self.document(Call { method: "POST", name: Some(name), query, headers: &[], body: body.as_bytes() })?;
        match reply {
            Some(Reply::CompleteMultipartUploadResult {}) => Ok(()),
            _ => Err(self.failed("POST", "the reply does not confirm the upload")),
        }
    }

    fn failed(&self, method: &str, why: &str) -> Error {
        let text = format!("{method} in {} at {} failed: {}", self.shown, self.place.host, quoted(why));
        Error::new(Kind::Other, why, &text)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut result = self.body.read(buffer);
        let mut backoff = Backoff::new(self.bucket.retry_time);
        while let Err(broken) = result {
            if !backoff.wait() {
                return Err(broken);
            }
            let range = format!("bytes={}-", self.offset);
            let headers = &[("range", range.as_str())];
            let call = Call { method: "GET", name: Some(&self.name), headers, ..Call::default() };
            let rest = self.bucket.call(call, Ok).map_err(|error| io::Error::other(error.to_string()))?;
            let rest = rest.filter(|rest| rest.status() == StatusCode::PARTIAL_CONTENT).ok_or(broken)?;
            self.body = rest.into_body().into_reader();
            result = self.body.read(buffer);
        }
        result.inspect(|count| self.offset += *count as u64)
    }
}

fn read_part(contents: &mut dyn Read, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut part = Vec::with_capacity(bytes_max as usize);
    let unreadable =
        |error| Error::new(Kind::Other, "unreadable file", &format!("cannot read a temporary file: {error}"));
    contents.take(bytes_max).read_to_end(&mut part).map_err(unreadable)?;
    Ok(part)
}
