//! An archive in a bucket of S3 or of a compatible store.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD as BASE64;
use base64::Engine as _;
use percent_encoding::{utf8_percent_encode, AsciiSet, NON_ALPHANUMERIC};
use ring::digest::{digest, SHA256};
use ureq::http::{Request, Response, StatusCode, Uri};
use ureq::{Body, BodyReader};

use super::host::context;
use super::http::{text_of, Http};
use super::login::{InstanceRole, Login};
use super::profile::Profile;
use super::replies::{Item, Reply};
use super::retry::{Backoff, Failure};
use super::{Names, Storage};
use crate::Error;

/// A larger object goes in parts of this size, or larger ones if it would otherwise have too many.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
const PAGE_NAMES_MAX: usize = 1_000;
/// A request is repeated for this long after a failure that may pass.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(60);
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone)]
pub(super) struct Bucket {
    http: Http,
    login: Arc<Login>,
    /// The URL of the bucket, without a final slash.
    url: String,
    host: String,
    /// The start of all keys. It is empty, or ends with a slash.
    prefix: String,
    /// A bucket with object lock demands checksums, so they are sent until a store refuses one.
    sends_checksums: Arc<AtomicBool>,
    retry_time: Duration,
    /// The location as it was given, for messages.
    shown: String,
}

#[derive(Clone, Copy, Default)]
struct Call<'a> {
    method: &'a str,
    /// The name of an object, or `None` for the bucket.
    name: Option<&'a str>,
    /// Sorted by name.
    query: &'a [(&'a str, &'a str)],
    header: Option<(&'static str, &'a str)>,
    body: &'a [u8],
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
    pub(super) fn open(location: &str, role: InstanceRole, retry_time: Duration) -> Result<Bucket, Error> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_name = |text: &str| !text.is_empty() && text.bytes().all(is_letter);
        let segments = prefix.split('/').filter(|segment| !segment.is_empty());
        let is_odd = |segment: &str| [".", ".."].contains(&segment) || segment.contains(char::is_control);
        if !is_name(bucket) || segments.clone().any(is_odd) {
            return Err(Error::Usage(format!("`s3://{}` is not s3://BUCKET/PREFIX", location.escape_debug())));
        }
        let profile = Profile::load(context())?;
        let region = &profile.region();
        if !is_name(region) {
            return Err(Error::Usage(format!("`{}` is not a region", region.escape_debug())));
        }
        let url = profile.bucket_url(bucket);
        let is_plain = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && !url.contains(['@', '?']);
        let invalid = || Error::Usage("the endpoint of S3 is not http://HOST:PORT or https://HOST:PORT".to_owned());
        let uri = url.parse().ok().filter(is_plain).ok_or_else(invalid)?;
        let http = Http::new(&profile, uri.scheme_str() == Some("https"))?;
        let checksums = profile.get("request_checksum_calculation");
        let sends_checksums = !checksums.is_some_and(|when| when.eq_ignore_ascii_case("when_required"));
        Ok(Bucket {
            login: Arc::new(Login::new(http.clone(), region, role)),
            http,
            url,
            host: uri.authority().map(ToString::to_string).unwrap_or_default(),
            prefix: segments.flat_map(|segment| [segment, "/"]).collect(),
            sends_checksums: Arc::new(AtomicBool::new(sends_checksums)),
            retry_time,
            shown: format!("s3://{location}"),
        })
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
                Err(Failure::Usage(why)) => return Err(Error::Usage(why)),
                Err(Failure::Temporary(why) | Failure::Refused(why) | Failure::Permanent(why)) => {
                    return Err(self.failed(call.method, &why));
                }
            }
        }
    }

    fn attempt(&self, call: Call<'_>) -> Result<Option<Response<Body>>, Failure> {
        let response = self.http.send(self.request(call)?)?;
        if response.status().is_success() {
            return Ok(Some(response));
        }
        let status = response.status().as_u16();
        let (code, message) = match Reply::parse(&text_of(response).unwrap_or_default()) {
            Some(Reply::Error { code, message }) => (code, message),
            _ => Default::default(),
        };
        let why = format!("{status} {code} {message}");
        let has_checksum = call.header.is_some_and(|(name, _)| name.starts_with("x-amz-checksum"));
        let is_mismatch = code == "BadDigest" || code.ends_with("Mismatch");
        let is_unsupported = status == 501 || status == 400 && !is_mismatch && why.to_lowercase().contains("checksum");
        if has_checksum && is_unsupported {
            // The signature still covers a hash of the bytes.
            self.sends_checksums.store(false, Ordering::Relaxed);
            return Err(Failure::Permanent(format!("{why}; further uploads have no SHA-256 checksum")));
        }
        match (status, code.as_str()) {
            (_, "NoSuchKey") => Ok(None),
            (408 | 429 | 500 | 502.., _) | (_, "RequestTimeout") => Err(Failure::Temporary(why)),
            (400 | 401 | 403, _) => Err(Failure::Refused(why)),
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

    fn request<'b>(&self, Call { method, name, query, header, body }: Call<'b>) -> Result<Request<&'b [u8]>, Failure> {
        let key = name.map(|name| format!("{}{name}", self.prefix)).unwrap_or_default();
        let path = Vec::from_iter(key.split('/').map(encode)).join("/");
        let query = Vec::from_iter(query.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let url = format!("{}/{path}{}{query}", self.url, if query.is_empty() { "" } else { "?" });
        let hash: String = digest(&SHA256, body).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let request = Request::builder().method(method).uri(url).header("x-amz-content-sha256", hash);
        let request = header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let (mut head, body) = request.body(body).map_err(|error| Failure::Permanent(error.to_string()))?.into_parts();
        self.login.sign(&mut head)?;
        Ok(Request::from_parts(head, body))
    }

    fn sends_checksums(&self) -> bool {
        self.sends_checksums.load(Ordering::Relaxed)
    }

    /// Uploads an object or a part. Returns the elements by which the end of a multipart upload names it.
    fn upload(&self, name: &str, query: &[(&str, &str)], body: &[u8]) -> Result<String, Error> {
        let checksum = self.sends_checksums().then(|| BASE64.encode(digest(&SHA256, body)));
        let header = checksum.as_deref().map(|checksum| ("x-amz-checksum-sha256", checksum));
        let response = self.call(Call { method: "PUT", name: Some(name), query, header, body }, Ok)?;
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
            self.document(Call { method: "POST", name: Some(name), query, header: None, body: body.as_bytes() })?;
        match reply {
            Some(Reply::CompleteMultipartUploadResult {}) => Ok(()),
            _ => Err(self.failed("POST", "the reply does not confirm the upload")),
        }
    }

    fn failed(&self, method: &str, why: &str) -> Error {
        let why = format!("{:.500}", why.trim_end()).replace(notation::is_unprintable, " ");
        Error::Storage(format!("{method} in {} at {} failed: {why}", self.shown, self.host))
    }
}

impl Storage for Bucket {
    fn list(&self, names: Names<'_>, visit: &mut dyn FnMut(&str, u64)) -> Result<(), Error> {
        let prefix = format!("{}{}", self.prefix, names.prefix);
        let mut start = (!names.after.is_empty()).then(|| ("start-after", format!("{}{}", self.prefix, names.after)));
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
                let Some(name) = key.strip_prefix(&self.prefix).filter(|name| *name > names.after) else { continue };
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

    fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error> {
        if bytes <= PART_BYTES {
            return self.upload(name, &[], &read_part(contents, bytes)?).map(drop);
        }
        let header = self.sends_checksums().then_some(("x-amz-checksum-algorithm", "SHA256"));
        let begun =
            self.document(Call { method: "POST", name: Some(name), query: &[("uploads", "")], header, body: &[] })?;
        let Some(Reply::InitiateMultipartUploadResult { upload_id: id }) = begun else {
            return Err(self.failed("POST", "the reply names no upload"));
        };
        // The caller's own retry would begin with the first part again.
        let bucket = Bucket { retry_time: RETRY_TIME, ..self.clone() };
        let abort = Call { method: "DELETE", name: Some(name), query: &[("uploadId", &id)], ..Call::default() };
        bucket.upload_parts(name, &id, contents, bytes).inspect_err(|_| drop(self.call(abort, Ok)))
    }

    fn get(&self, name: &str) -> Result<Option<Box<dyn Read>>, Error> {
        let response = self.call(Call { method: "GET", name: Some(name), ..Call::default() }, Ok)?;
        let download = |body| Download { bucket: self.clone(), name: name.to_owned(), body, offset: 0 };
        Ok(response.map(|response| Box::new(download(response.into_body().into_reader())) as Box<dyn Read>))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.call(Call { method: "DELETE", name: Some(name), ..Call::default() }, Ok).map(drop)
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
            let header = Some(("range", range.as_str()));
            let call = Call { method: "GET", name: Some(&self.name), header, ..Call::default() };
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
    contents.take(bytes_max).read_to_end(&mut part).map_err(Error::storage("read", "a temporary file"))?;
    Ok(part)
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
