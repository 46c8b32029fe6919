//! Version 4 of AWS's request signatures.

use percent_encoding::{utf8_percent_encode, AsciiSet, NON_ALPHANUMERIC};
use ring::{digest, hmac};

use super::profile::Credentials;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// With names in lower case.
type Headers = Vec<(&'static str, String)>;

pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Adds the headers that sign a request to `headers`, which must include `host`. `target` is the method, the encoded
/// path, and the encoded and sorted query.
pub(super) fn sign(target: [&str; 3], mut headers: Headers, body: &[u8], key: &Credentials, region: &str) -> Headers {
    let [method, path, query] = target;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let body_hash = hex(digest::digest(&digest::SHA256, body).as_ref());
    headers.extend([("x-amz-content-sha256", body_hash.clone()), ("x-amz-date", time.clone())]);
    headers.extend(key.token.clone().map(|token| ("x-amz-security-token", token)));
    headers.sort();
    let names = Vec::from_iter(headers.iter().map(|(name, _)| *name)).join(";");
    let lines = Vec::from_iter(headers.iter().map(|(name, value)| format!("{name}:{value}"))).join("\n");
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n\n{names}\n{body_hash}");

    let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
    let request_hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request_hash}");
    // Each part of the scope derives the next key, and the last key signs the text.
    let mac = |secret: Vec<u8>, part: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), part.as_bytes()).as_ref().to_vec()
    };
    let signature = hex(&scope.split('/').chain([&*text]).fold(format!("AWS4{}", key.secret).into_bytes(), mac));
    let id = &key.id;
    headers.push((
        "authorization",
        format!("AWS4-HMAC-SHA256 Credential={id}/{scope},SignedHeaders={names},Signature={signature}"),
    ));
    headers
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
