//! A fuzz target for the texts that the client of S3 reads. It opens no file and no socket, and looks up no name.

use std::net::IpAddr;

use protocol::pair::Witness;
use reqsign_aws_v4::Credential;
use ureq::http::{Response, Uri};

use super::{key_file, locate, location};
use crate::error::{Kind, quoted};
use crate::files::sections;
use crate::http::uses_proxy;
use crate::place::{Call, plain_url};
use crate::replies::{Refusal, Reply};
use crate::{Error, SCHEME};

/// Passes the input to each parser. Returns whether one of them has accepted it.
pub fn witness(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let parsers = [reply, typed_location, stored_location, key, profiles, proxy_exceptions];
    parsers.map(|accepts| accepts(&text)).contains(&true)
}

/// Reads a store's reply. One that is cut short must not pass for another, such as a shorter listing.
fn reply(text: &str) -> bool {
    let (head, ()) = Response::new(()).into_parts();
    let refusal = Refusal { status: 400, ..Refusal::new(&head, text) };
    assert!(refusal.demands_checksum() || !refusal.may_be_about_checksum());
    assert_is_one_line(&Error::new(Kind::Status(400), &refusal.code, &quoted(&refusal.message)));
    let Some(whole) = Reply::parse(text) else { return false };
    for (end, _) in text.rmatch_indices('<').take(4) {
        assert!(Reply::parse(&text[..end]).is_none_or(|part| part == whole), "a reply of {end} bytes is accepted");
    }
    true
}

/// Reads three lines as an operator's location, endpoint and region. With all three, no profile is loaded.
fn typed_location(text: &str) -> bool {
    let [location, endpoint, region] = Vec::from_iter(text.splitn(3, '\n'))[..] else { return false };
    let Ok(witness) = locate(location, Some(endpoint), Some(region)).inspect_err(assert_is_one_line) else {
        return false;
    };
    let shown = format!("{SCHEME}{}/{}", witness.bucket, witness.prefix);
    assert_eq!(locate(&shown, Some(&witness.endpoint), Some(&witness.region)).as_ref(), Ok(&witness));
    assert!(has_place(&witness));
    true
}

/// Reads four lines as the witness of a configuration entry.
fn stored_location(text: &str) -> bool {
    let lines = Vec::from_iter(text.splitn(4, '\n').map(str::to_owned));
    let Ok([endpoint, region, bucket, prefix]) = <[String; 4]>::try_from(lines) else { return false };
    has_place(&Witness { endpoint, region, bucket, prefix, id: 0 })
}

/// Signs a request for a valid witness, but does not send it. No bucket or prefix may lead it away from the endpoint.
fn has_place(witness: &Witness) -> bool {
    let Ok(place) = location::place_of(witness).inspect_err(assert_is_one_line) else { return false };
    let key = key_file::parse(b"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret").expect("it has a key");
    let call = Call { method: "GET", name: Some("ticket"), ..Call::default() };
    let Ok(request) = place.request(call, &key) else { return false };
    let uri = request.uri();
    let endpoint = plain_url(&witness.endpoint).expect("a valid witness has an endpoint");
    let authority = endpoint.authority().expect("an endpoint has a host");
    let allowed = [authority.to_string(), format!("{}.{authority}", witness.bucket)];
    assert!(uri.authority().is_some_and(|own| allowed.iter().any(|name| own == name)), "{uri}");
    assert_eq!(uri.scheme(), endpoint.scheme());
    assert!(uri.path().ends_with("/ticket") && uri.query().is_none(), "{uri}");
    true
}

/// Reads a file with a key. The key must fit a header, and come back from a file that quotes it.
fn key(text: &str) -> bool {
    let values = |key: Credential| [Some(key.access_key_id), Some(key.secret_access_key), key.session_token];
    let Ok(found) = key_file::parse(text.as_bytes()).map(values) else { return false };
    let [id, _, token] = &found;
    assert!(id.iter().chain(token).all(|value| value.bytes().all(|byte| byte.is_ascii_graphic())));
    let mut file = String::new();
    for (name, value) in ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"].into_iter().zip(&found) {
        let Some(value) = value else { continue };
        // The format has no escapes.
        let Some(quote) = ['"', '\''].into_iter().find(|quote| !value.contains(*quote)) else { return true };
        file += &format!("export AWS_{name}={quote}{value}{quote}\n");
    }
    assert_eq!(key_file::parse(file.as_bytes()).map(values), Ok(found));
    true
}

/// Reads a file of AWS's profiles. No text may hide or change a section that follows it.
fn profiles(text: &str) -> bool {
    let Ok(mut found) = sections(text.as_bytes()) else { return false };
    let has_settings = found.values().any(|settings| !settings.is_empty());
    assert!(found.keys().all(|name| !name.contains('\n')), "{found:?}");
    if found.insert("last".to_owned(), [("region".to_owned(), "own".to_owned())].into()).is_none() {
        assert_eq!(sections(format!("{text}\n[profile last]\n  region=own").as_bytes()), Ok(found));
    }
    has_settings
}

/// Reads the first line as a URL, and the rest as `NO_PROXY`. Returns whether a range covers the URL's address.
fn proxy_exceptions(text: &str) -> bool {
    let Some((url, exceptions)) = text.split_once('\n') else { return false };
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let is_proxied = uses_proxy(&uri, exceptions);
    if uri.scheme_str() != Some("https") {
        assert!(!is_proxied, "a proxy would see the credentials");
        return false;
    }
    assert_eq!(is_proxied, exceptions.split(',').all(|exception| uses_proxy(&uri, exception)));
    let mut is_covered = false;
    for range in exceptions.split(',').filter(|exception| exception.contains('/')) {
        let is_in_range = covers(range.trim(), uri.host().unwrap_or_default()) == Some(true);
        assert_eq!(uses_proxy(&uri, range), !is_in_range, "{range:?}");
        is_covered |= is_in_range;
    }
    is_covered
}

/// A model of a range of addresses, which compares binary digits.
fn covers(range: &str, host: &str) -> Option<bool> {
    let digits = |address: &str| match address.trim_matches(['[', ']']).parse().ok()? {
        IpAddr::V4(address) => Some(format!("{:032b}", address.to_bits())),
        IpAddr::V6(address) => Some(format!("{:0128b}", address.to_bits())),
    };
    let (network, bits) = range.split_once('/')?;
    let network = digits(network)?;
    let host = digits(host)?;
    Some(host.len() == network.len() && host.starts_with(network.get(..bits.parse().ok()?)?))
}

fn assert_is_one_line(error: &Error) {
    assert!(!format!("{error}{}", error.brief()).contains(notation::is_unprintable), "{error:?}");
}

#[cfg(test)]
mod tests {
    /// The whole target, as `fuzz/fuzz_targets` has it.
    fn accepts(data: &[u8]) -> bool {
        super::witness(data) | support::fuzz::reads_object_or_query(data)
    }

    #[test]
    fn the_corpus_and_random_inputs_pass() {
        support::fuzz::replay("witness", |data| _ = accepts(data), testkit::amount(500, 20_000));
        support::fuzz::assert_accepts_valid_seeds("witness", accepts);
    }
}
