//! The place of a witness, from what an operator has typed.

use protocol::pair::Witness;
use reqsign_core::Context;

use crate::host::context;
use crate::place::{BucketAddress, plain_url, split};
use crate::profile::{Profile, aws_endpoint, bucket_url};
use crate::{Error, SCHEME};

/// The most bytes in the endpoint, the region, the bucket and the prefix together. Each configuration entry has them.
const BYTES_MAX: usize = 300;

/// Parses `s3://BUCKET/PREFIX`, without sending a request. The result has the id 0.
///
/// A missing endpoint or region comes from this process's `AWS_` variables and profile, as for an archive.
pub fn locate(location: &str, endpoint: Option<&str>, region: Option<&str>) -> Result<Witness, Error> {
    locate_in(context(), location, endpoint, region)
}

fn locate_in(context: Context, location: &str, endpoint: Option<&str>, region: Option<&str>) -> Result<Witness, Error> {
    // This message does not quote the location, which may have a password or a signature.
    let invalid = || Error::usage("the witness is not s3://BUCKET/PREFIX, without a user, a port or a query");
    let is_plain = |rest: &&str| !rest.contains(['@', '?']) && !rest.split('/').take(1).any(|name| name.contains(':'));
    let (bucket, prefix) = split(location.strip_prefix(SCHEME).filter(is_plain).ok_or_else(invalid)?)?;
    let profile = || Profile::load(context.clone());
    let region = match region {
        Some(region) => region.to_owned(),
        None => profile()?.region(),
    };
    let endpoint = match endpoint {
        Some(endpoint) => endpoint.to_owned(),
        None => profile()?.endpoint().unwrap_or_else(|| aws_endpoint(&region)),
    };
    let endpoint = endpoint.trim_end_matches('/').to_owned();
    let witness = Witness { endpoint, region, bucket: bucket.to_owned(), prefix, id: 0 };
    place_of(&witness)?;
    Ok(witness)
}

/// Validates a witness, which may come from a client or a disk.
pub(super) fn place_of(witness: &Witness) -> Result<BucketAddress, Error> {
    let Witness { endpoint, region, bucket, prefix, id: _ } = witness;
    let parts = [endpoint, region, bucket, prefix];
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    if bytes > BYTES_MAX {
        return Err(Error::usage(format!(
            "the witness's endpoint, region, bucket and prefix have {bytes} bytes, but may have only {BYTES_MAX}; \
             choose a shorter prefix"
        )));
    }
    if parts.iter().any(|part| part.contains(notation::is_unprintable)) {
        return Err(Error::usage("the witness's endpoint, region or location has a control character; remove it"));
    }
    if split(&format!("{bucket}/{prefix}"))?.0 != bucket {
        return Err(Error::usage(format!("`{bucket}` is not the name of a bucket")));
    }
    // A certificate's wildcard does not cover a name with dots, and a host's name has no case.
    let fits_host = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let is_in_host = fits_host && *endpoint == aws_endpoint(region);
    let place = BucketAddress::new(bucket_url(endpoint, bucket, is_in_host), region, prefix)?;
    // With the bucket after it, an endpoint without a host can pass for a URL.
    plain_url(endpoint).ok_or_else(|| Error::usage("the endpoint of S3 has no host; write https://HOST:PORT"))?;
    Ok(place)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::tests::home;

    fn found(config: &str, variables: &[(&str, &str)], endpoint: Option<&str>, region: Option<&str>) -> String {
        let (_dir, context) = home(config, "", variables);
        let witness = locate_in(context, "s3://b//one/two/", endpoint, region).expect("it is valid");
        assert_eq!((witness.bucket.as_str(), witness.prefix.as_str(), witness.id), ("b", "one/two", 0));
        format!("{} {} {}", witness.endpoint, witness.region, place_of(&witness).expect("it is valid").host)
    }

    #[test]
    fn flags_come_before_variables_and_the_profile_and_those_before_aws() {
        let config = "[default]\nregion = filed\nendpoint_url = http://filed/";
        let variables = [("AWS_REGION", "set"), ("AWS_ENDPOINT_URL", "http://set:1")];
        assert_eq!(found(config, &variables, Some("https://typed/"), Some("typed")), "https://typed typed typed");
        assert_eq!(found(config, &variables, None, None), "http://set:1 set set:1");
        assert_eq!(found(config, &[], None, None), "http://filed filed filed");
        assert_eq!(
            found("", &[], None, None),
            "https://s3.us-east-1.amazonaws.com us-east-1 b.s3.us-east-1.amazonaws.com"
        );
        assert_eq!(
            found("", &variables[..1], None, Some("cn-north-1")),
            "https://s3.cn-north-1.amazonaws.com.cn cn-north-1 b.s3.cn-north-1.amazonaws.com.cn"
        );
        assert_eq!(
            found("", &[("AWS_PROFILE", "gone")], Some("http://[::1]:9"), Some("r")),
            "http://[::1]:9 r [::1]:9"
        );
    }

    #[test]
    fn an_invalid_place_is_refused_without_quoting_a_secret() {
        let refuse = |location: &str, endpoint: &str, region: &str| {
            let error = locate(location, Some(endpoint), Some(region)).expect_err(&format!("{location} {endpoint}"));
            assert!(error.is_usage() && !error.to_string().contains("secret"), "{error}");
        };
        for location in ["", "b/p", "https://b/p", "s3://", "s3:///p", "s3://../p", "s3://b/../p", "s3://b/p\n"] {
            refuse(location, "http://h", "r");
        }
        for location in ["s3://u:secret@b/p", "s3://u:secret/secret@b/p", "s3://b/p?secret", "s3://b/\u{202e}"] {
            refuse(location, "http://h", "r");
        }
        for endpoint in ["", "h:1", "ftp://h", "http://", "http:/", "http://:1", "http://h:65536", "http://h\t"] {
            refuse("s3://b/p", endpoint, "r");
        }
        for endpoint in ["http://u:secret@h", "http://h?secret", "http://h/#secret"] {
            refuse("s3://b/p", endpoint, "r");
        }
        for region in ["", "a b", "a/b", "a\n"] {
            refuse("s3://b/p", "http://h", region);
        }
        let longest = format!("s3://b/{}", "p".repeat(BYTES_MAX - "http://hrb".len()));
        assert!(locate(&longest, Some("http://h"), Some("r")).is_ok());
        refuse(&format!("{longest}p"), "http://h", "r");
    }
}
