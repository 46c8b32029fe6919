//! An archive in a bucket of S3 or of a compatible store. Requests go to the endpoint only: there are no redirects and
//! no proxies.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD as BASE64;
use base64::Engine as _;
use ring::digest::{digest, SHA256};
use ureq::http::{Request, Response, StatusCode, Uri};
use ureq::tls::{parse_pem, PemItem, RootCerts, TlsConfig};
use ureq::{Agent, Body, BodyReader};

use super::profile::{variable, Profile};
use super::signature::{encode, sign};
use super::{Names, Storage, PARALLELISM};
use crate::Error;

/// A larger object goes in parts of this size, or larger ones if it would otherwise have too many.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
const PAGE_NAMES_MAX: usize = 1_000;
const ATTEMPTS: u32 = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const SILENCE_MAX: Duration = Duration::from_secs(30);
const REPLY_BYTES_MAX: u64 = 16 << 20;
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

#[derive(Clone)]
pub(super) struct Bucket {
    agent: Agent,
    scheme: String,
    host: String,
    /// The path of the bucket, which is empty if the host names it.
    root: String,
    /// The start of all keys. It is empty, or ends with a slash.
    prefix: String,
    region: String,
    /// A bucket with object lock demands checksums, and some compatible stores refuse them.
    sends_checksums: bool,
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
    pub(super) fn open(location: &str) -> Result<Bucket, Error> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_name = |text: &str| !text.is_empty() && text.bytes().all(is_letter);
        let segments = prefix.split('/').filter(|segment| !segment.is_empty());
        let is_odd = |segment: &str| [".", ".."].contains(&segment) || segment.contains(char::is_control);
        if !is_name(bucket) || segments.clone().any(is_odd) {
            return Err(Error::Usage(format!("`s3://{}` is not s3://BUCKET/PREFIX", location.escape_debug())));
        }
        let profile = Profile::load()?;
        profile.credentials()?;
        let region = profile.get(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or("us-east-1".to_owned());
        if !is_name(&region) {
            return Err(Error::Usage(format!("`{}` is not a region", region.escape_debug())));
        }
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let url = match profile.get(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url") {
            Some(endpoint) => format!("{}/{bucket}", endpoint.trim_end_matches('/')),
            // The certificate's wildcard does not cover a name with dots.
            None if bucket.contains('.') => format!("https://s3.{region}.{domain}/{bucket}"),
            None => format!("https://{bucket}.s3.{region}.{domain}"),
        };
        let is_plain = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && !url.contains(['@', '?']);
        let invalid = || Error::Usage("the endpoint of S3 is not http://HOST:PORT or https://HOST:PORT".to_owned());
        let uri = url.parse().ok().filter(is_plain).ok_or_else(invalid)?;
        let scheme = uri.scheme_str().unwrap_or_default().to_owned();
        let checksums = profile.get(&["AWS_REQUEST_CHECKSUM_CALCULATION"], "request_checksum_calculation");
        Ok(Bucket {
            agent: agent(&profile, scheme == "https")?,
            scheme,
            host: uri.authority().map(ToString::to_string).unwrap_or_default(),
            root: uri.path().trim_end_matches('/').to_owned(),
            prefix: segments.flat_map(|segment| [segment, "/"]).collect(),
            region,
            sends_checksums: !checksums.is_some_and(|when| when.eq_ignore_ascii_case("when_required")),
            shown: format!("s3://{location}"),
        })
    }

    /// Sends a request and reads its reply, again after a failure that may pass. Returns `None` for a missing object.
    fn call<T>(&self, call: Call<'_>, read: fn(Response<Body>) -> Result<T, ureq::Error>) -> Result<Option<T>, Error> {
        let mut attempt = 0;
        loop {
            let request = self.request(call)?;
            let has_body = matches!(call.method, "PUT" | "POST");
            let sent = if has_body { self.agent.run(request) } else { self.agent.run(request.map(|_| ())) };
            let (why, may_pass) = match sent {
                Ok(response) if response.status().is_success() => match read(response) {
                    Ok(reply) => return Ok(Some(reply)),
                    Err(error) => (error.to_string(), true),
                },
                Ok(response) => {
                    let status = response.status().as_u16();
                    let reply = text_of(response).unwrap_or_default();
                    let [code, message] = ["Code", "Message"].map(|tag| first(&reply, tag).unwrap_or_default());
                    if code == "NoSuchKey" {
                        return Ok(None);
                    }
                    let why = format!("{status} {code} {message:.300}").replace(notation::is_unprintable, " ");
                    (why, status >= 500 || [408, 429].contains(&status) || code == "RequestTimeout")
                }
                Err(error) => (error.to_string(), true),
            };
            attempt += 1;
            if !may_pass || attempt == ATTEMPTS {
                return Err(self.failed(call.method, why.trim_end()));
            }
            std::thread::sleep(FIRST_PAUSE * 3_u32.pow(attempt - 1));
        }
    }

    /// Like [`Bucket::call`], for a request whose reply is a document.
    fn document(&self, call: Call<'_>) -> Result<String, Error> {
        self.call(call, text_of)?.ok_or_else(|| self.failed(call.method, "404 NoSuchKey"))
    }

    fn request<'b>(&self, Call { method, name, query, header, body }: Call<'b>) -> Result<Request<&'b [u8]>, Error> {
        let key = name.map(|name| format!("{}{name}", self.prefix)).unwrap_or_default();
        let path = format!("{}/{}", self.root, Vec::from_iter(key.split('/').map(encode)).join("/"));
        let query = Vec::from_iter(query.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let mut headers = vec![("host", self.host.clone())];
        headers.extend(header.map(|(name, value)| (name, value.to_owned())));
        // The files are read for each request, because temporary credentials in them get replaced.
        let credentials = Profile::load()?.credentials()?;
        let url = format!("{}://{}{path}{}{query}", self.scheme, self.host, if query.is_empty() { "" } else { "?" });
        let headers = sign([method, path.as_str(), query.as_str()], headers, body, &credentials, &self.region);
        let request = Request::builder().method(method).uri(url);
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        request.body(body).map_err(|error| self.failed(method, error))
    }

    /// Uploads an object or a part. Returns the elements by which the end of a multipart upload names it.
    fn upload(&self, name: &str, query: &[(&str, &str)], body: &[u8]) -> Result<String, Error> {
        let checksum = self.sends_checksums.then(|| BASE64.encode(digest(&SHA256, body)));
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
        // This request can fail after its status was sent.
        match first(&reply, "CompleteMultipartUploadResult") {
            Some(_) => Ok(()),
            None => Err(self.failed("POST", first(&reply, "Code").unwrap_or_default().escape_debug())),
        }
    }

    fn failed(&self, method: &str, why: impl std::fmt::Display) -> Error {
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
            let page = elements(&page, "ListBucketResult").next().ok_or_else(invalid)?;
            for item in elements(page, "Contents") {
                let key = first(item, "Key").ok_or_else(invalid)?;
                let bytes = first(item, "Size").and_then(|size| size.parse().ok()).ok_or_else(invalid)?;
                let Some(name) = key.strip_prefix(&self.prefix).filter(|name| *name > names.after) else { continue };
                if left == 0 || !names.contains(name) {
                    return Ok(());
                }
                visit(name, bytes);
                left -= 1;
            }
            if left == 0 || first(page, "IsTruncated").ok_or_else(invalid)? == "false" {
                return Ok(());
            }
            let next = first(page, "NextContinuationToken").map(|token| ("continuation-token", token));
            start = Some(next.filter(|next| Some(next) != start.as_ref()).ok_or_else(invalid)?);
        }
    }

    fn put(&self, name: &str, contents: &mut dyn Read, bytes: u64) -> Result<(), Error> {
        if bytes <= PART_BYTES {
            return self.upload(name, &[], &read_part(contents, bytes)?).map(drop);
        }
        let header = self.sends_checksums.then_some(("x-amz-checksum-algorithm", "SHA256"));
        let begun =
            self.document(Call { method: "POST", name: Some(name), query: &[("uploads", "")], header, body: &[] })?;
        let id = first(&begun, "UploadId").ok_or_else(|| self.failed("POST", "the reply names no upload"))?;
        let abort = Call { method: "DELETE", name: Some(name), query: &[("uploadId", &id)], ..Call::default() };
        self.upload_parts(name, &id, contents, bytes).inspect_err(|_| drop(self.call(abort, Ok)))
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
        for attempt in 1..ATTEMPTS {
            let Err(broken) = result else { break };
            std::thread::sleep(FIRST_PAUSE * 3_u32.pow(attempt - 1));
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

fn agent(profile: &Profile, uses_tls: bool) -> Result<Agent, Error> {
    let mut certificates = Vec::new();
    if uses_tls {
        let named = profile.get(&["AWS_CA_BUNDLE"], "ca_bundle").or_else(|| variable("SSL_CERT_FILE"));
        let files = named.as_deref().map_or(SYSTEM_CA_FILES.to_vec(), |file| vec![file]);
        let pem = files.iter().find_map(|file| std::fs::read(file).ok()).unwrap_or_default();
        certificates.extend(parse_pem(&pem).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        }));
        if certificates.is_empty() {
            return Err(Error::Usage(format!("{} has no CA certificates; AWS_CA_BUNDLE names others", files[0])));
        }
    }
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, which no other connection has either")]
    let provider = rustls::crypto::ring::default_provider();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&certificates))
        .unversioned_rustls_crypto_provider(Arc::new(provider));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("raftkv/", env!("CARGO_PKG_VERSION")))
        .max_idle_connections(PARALLELISM)
        .max_idle_connections_per_host(PARALLELISM)
        .timeout_resolve(Some(SILENCE_MAX))
        .timeout_connect(Some(SILENCE_MAX))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX));
    Ok(config.build().new_agent())
}

fn read_part(contents: &mut dyn Read, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut part = Vec::with_capacity(bytes_max as usize);
    contents.take(bytes_max).read_to_end(&mut part).map_err(Error::storage("read", "a temporary file"))?;
    Ok(part)
}

fn text_of(response: Response<Body>) -> Result<String, ureq::Error> {
    response.into_body().into_with_config().limit(REPLY_BYTES_MAX).lossy_utf8(true).read_to_string()
}

/// The contents of the elements with this tag. S3's replies nest no element in another of the same name.
fn elements<'a>(xml: &'a str, tag: &str) -> impl Iterator<Item = &'a str> {
    let start = format!("<{tag}");
    let end = format!("</{tag}>");
    let mut rest = xml;
    std::iter::from_fn(move || loop {
        rest = rest.split_once(&start)?.1;
        if rest.starts_with(['>', ' ']) {
            let (contents, after) = rest.split_once('>')?.1.split_once(&end)?;
            rest = after;
            return Some(contents);
        }
    })
}

/// The text of the first element with this tag.
fn first(xml: &str, tag: &str) -> Option<String> {
    let text = elements(xml, tag).next()?.replace("&lt;", "<").replace("&gt;", ">");
    let text = text.replace("&quot;", "\"").replace("&#34;", "\"").replace("&apos;", "'").replace("&#39;", "'");
    Some(text.replace("&amp;", "&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_is_found_by_its_whole_name_and_only_if_it_ends() {
        let xml = r#"<R xmlns="x"><KeyCount>2</KeyCount><C><Key>a&amp;lt;b</Key></C><C><Key>c</Key></C><C><Key>d"#;
        assert_eq!(Vec::from_iter(elements(xml, "C").filter_map(|item| first(item, "Key"))), ["a&lt;b", "c"]);
        assert_eq!(first(xml, "R"), None);
    }
}
