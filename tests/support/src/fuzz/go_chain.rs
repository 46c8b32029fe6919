//! Fuzzes the verification of certificate chains by Go's rules.
//!
//! An input is a trusted CA, a presented certificate and its intermediates, in DER. A mutation would break a signature,
//! and so never reach the rules after it. All certificates of the corpus therefore have one Ed25519 key, with which the
//! target signs them again.

use std::time::Duration;

use ring::signature::Ed25519KeyPair;

const KEY_SEED: [u8; 32] = [1; 32];
const SIGNATURE_BYTES: usize = 64;
/// With more, the verifier's limit on signature checks could make the order of the intermediates matter.
const CERTIFICATES_MAX: usize = 5;
/// A time in 2033, at which the corpus is valid.
const NOW: Duration = Duration::from_secs(2_000_000_000);

/// Returns whether a chain is valid under a CA for a client, and for a server.
type Verify = fn(&[u8], &[Vec<u8>], Duration) -> [bool; 2];

/// Returns whether the chain is valid for any usage.
pub fn go_chain(mut data: &[u8], verify: Verify) -> bool {
    let key = Ed25519KeyPair::from_seed_unchecked(&KEY_SEED).expect("a seed");
    let mut certificates = Vec::new();
    while !data.is_empty() && certificates.len() < CERTIFICATES_MAX {
        let (certificate, contents) = element(data);
        data = &data[certificate.len()..];
        let unsigned = &certificate[..certificate.len().saturating_sub(SIGNATURE_BYTES)];
        certificates.push([unsigned, key.sign(element(contents).0).as_ref()].concat());
    }
    let [ca, chain @ ..] = &mut certificates[..] else { return false };
    let usages = verify(ca, chain, NOW);
    if usages == [false; 2] {
        return false;
    }
    chain[1..].reverse();
    assert_eq!(verify(ca, chain, NOW), usages, "the order of the intermediates does not matter");
    *chain[0].last_mut().expect("it has a signature") ^= 1;
    assert_eq!(verify(ca, chain, NOW), [false; 2], "a wrong signature is refused");
    true
}

/// Returns the first DER element and its contents. A malformed one extends to the end.
fn element(data: &[u8]) -> (&[u8], &[u8]) {
    let (header, length) = match *data {
        [_, 0x82, high, low, ..] => (4, u16::from_be_bytes([high, low]).into()),
        [_, 0x81, length, ..] => (3, length.into()),
        [_, length @ 0..=0x7f, ..] => (2, length.into()),
        _ => (0, data.len()),
    };
    let whole = &data[..data.len().min(header + length)];
    (whole, &whole[header..])
}
