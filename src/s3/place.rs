//! A prefix in a bucket, and the signed requests for its objects.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pollster::block_on;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, SignRequest as _};
use ring::digest::{SHA256, digest};
use ureq::http::{Request, Uri};

use crate::Error;
use crate::host::context;
use crate::retry::Failure;

pub(crate) const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) struct BucketAddress {
    /// The URL of the bucket, without a final slash.
    url: String,
    pub(crate) host: String,
    pub(crate) has_tls: bool,
    /// The start of all keys. It is empty, or ends with a slash.
    pub(crate) prefix: String,
    signer: RequestSigner,
    context: Context,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Call<'a> {
    pub(crate) method: &'a str,
    /// The name of an object, or `None` for the bucket.
    pub(crate) name: Option<&'a str>,
    /// Sorted by name.
    pub(crate) query: &'a [(&'a str, &'a str)],
    pub(crate) headers: &'a [(&'static str, &'a str)],
    pub(crate) body: &'a [u8],
}

impl BucketAddress {
    pub(crate) fn new(bucket_url: String, region: &str, prefix: &str) -> Result<BucketAddress, Error> {
        if !is_name(region) {
            return Err(Error::usage(format!("`{}` is not a region", region.escape_debug())));
        }
        // The message does not quote the URL, which may have a password.
        let invalid = || Error::usage("the endpoint of S3 is not http://HOST:PORT or https://HOST:PORT");
        let uri = plain_url(&bucket_url).ok_or_else(invalid)?;
        Ok(BucketAddress {
            url: bucket_url,
            host: uri.authority().map(ToString::to_string).unwrap_or_default(),
            has_tls: uri.scheme_str() == Some("https"),
            prefix: segments(prefix).flat_map(|segment| [segment, "/"]).collect(),
            signer: RequestSigner::new("s3", region),
            context: context(),
        })
    }

    pub(crate) fn request<'b>(&self, call: Call<'b>, key: &Credential) -> Result<Request<&'b [u8]>, Failure> {
        let Call { method, name, query, headers, body } = call;
        let path = name.map(|name| format!("{}{name}", self.prefix)).unwrap_or_default();
        let path = Vec::from_iter(path.split('/').map(encode)).join("/");
        let query = Vec::from_iter(query.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let url = format!("{}/{path}{}{query}", self.url, if query.is_empty() { "" } else { "?" });
        let hash = hex::encode(digest(&SHA256, body));
        let request = Request::builder().method(method).uri(url).header("x-amz-content-sha256", hash);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let (mut head, body) = request.body(body).map_err(|error| Failure::Permanent(error.to_string()))?.into_parts();
        block_on(self.signer.sign_request(&self.context, &mut head, Some(key), None))?;
        Ok(Request::from_parts(head, body))
    }
}

/// Splits `BUCKET/PREFIX`. The prefix has no slash at either end.
pub(crate) fn split(location: &str) -> Result<(&str, String), Error> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_odd = |segment: &str| [".", ".."].contains(&segment) || segment.contains(char::is_control);
    if !is_name(bucket) || segments(location).any(is_odd) {
        return Err(Error::usage(format!("`s3://{}` is not s3://BUCKET/PREFIX", location.escape_debug())));
    }
    Ok((bucket, Vec::from_iter(segments(prefix)).join("/")))
}

/// The value of [`CHECKSUM_HEADER`].
pub(crate) fn checksum(body: &[u8]) -> String {
    BASE64.encode(digest(&SHA256, body))
}

/// Parses a URL of HTTP that has no user, query or fragment.
pub(crate) fn plain_url(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok().filter(|_| !url.contains(['@', '?', '#']))?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    // The library would take an invalid port for the default.
    let has_valid_port = uri.port_u16().is_some() || uri.authority()?.as_str() == host;
    (matches!(uri.scheme_str(), Some("http" | "https")) && has_valid_port).then_some(uri)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty())
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
