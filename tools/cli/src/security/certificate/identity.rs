//! The facts by which an issued certificate is recognised: its serial number, its issuer and its holder.

use std::fmt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use x509_parser::pem::Pem;
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Extension, X509Name};

use crate::connection::access::read_pem;
use crate::output::report::Report;

/// A serial number, as big-endian bytes without leading zeros.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Serial(pub(super) Vec<u8>);

/// A CA as certificates and revocation lists name it.
#[derive(Clone, Debug)]
pub(super) struct CaName {
    /// The name in DER, exactly as it was read.
    pub(super) subject: Vec<u8>,
    pub(super) key_id: Option<Vec<u8>>,
}

/// An issued certificate.
pub(super) struct Certificate {
    der: Vec<u8>,
    pub(super) serial: Serial,
    pub(super) issuer: CaName,
    pub(super) common_name: String,
    /// The certificate has alternative names, as a node's has.
    pub(super) has_hosts: bool,
    pub(super) has_expired: bool,
    /// The expiry date, in UTC.
    pub(super) expires: String,
}

impl Serial {
    /// Fewer bare digits are more likely a name, such as `db1`, than a serial number.
    const BARE_DIGITS_MIN: usize = 16;
    /// RFC 5280 allows 20 bytes.
    const DIGITS_MAX: usize = 40;

    pub(super) fn of(bytes: &[u8]) -> Serial {
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        Serial(bytes[zeros.min(bytes.len().saturating_sub(1))..].to_vec())
    }

    /// Parses a hexadecimal number, also in the forms that `openssl x509` prints.
    pub(super) fn parse(text: &str) -> Option<Serial> {
        let text = text.trim();
        let digits = text.strip_prefix("serial=").or(text.strip_prefix("0x")).unwrap_or(text).replace(':', "");
        let is_marked = digits != text;
        let least = if is_marked { 1 } else { Self::BARE_DIGITS_MIN };
        let is_hexadecimal = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        let significant = digits.trim_start_matches('0');
        if !is_hexadecimal || digits.len() < least || significant.len() > Self::DIGITS_MAX {
            return None;
        }
        let padded = format!("{significant:0>width$}", width = Self::DIGITS_MAX);
        Some(Serial::of(&hex::decode(padded).ok()?))
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode_upper(&self.0))
    }
}

impl CaName {
    pub(super) fn of_ca(ca: &X509Certificate<'_>) -> CaName {
        let key_id = ca.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
            _ => None,
        });
        CaName { subject: ca.subject().as_raw().to_vec(), key_id }
    }

    /// The issuer of a certificate or a list that has these extensions.
    pub(super) fn of_issuer(issuer: &X509Name<'_>, extensions: &[X509Extension<'_>]) -> CaName {
        let key_id = extensions.iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(ca) => Some(ca.key_identifier.as_ref()?.0.to_vec()),
            _ => None,
        });
        CaName { subject: issuer.as_raw().to_vec(), key_id }
    }

    /// Compares two names as a node does: key identifiers count only if both have one.
    pub(super) fn matches(&self, other: &CaName) -> bool {
        let key_ids = self.key_id.as_ref().zip(other.key_id.as_ref());
        self.subject == other.subject && key_ids.is_none_or(|(own, other)| own == other)
    }
}

impl Certificate {
    /// Reads the first certificate of a file.
    pub(super) fn read(path: &Path) -> Result<Certificate, Report> {
        let invalid = || Report::usage(format!("{} has no certificate in PEM", path.display()));
        Certificate::parse(&read_pem("the certificate", path)?)
            .ok_or_else(|| invalid().with_hint("name the .crt file, or the certificate's serial number"))
    }

    pub(super) fn parse(text: &[u8]) -> Option<Certificate> {
        let pem = Pem::iter_from_buffer(text).map_while(Result::ok).find(|pem| pem.label == "CERTIFICATE")?;
        let parsed = pem.parse_x509().ok()?;
        let common_name = parsed.subject().iter_common_name().find_map(|name| name.as_str().ok());
        Some(Certificate {
            der: pem.contents.clone(),
            serial: Serial::of(parsed.raw_serial()),
            issuer: CaName::of_issuer(parsed.issuer(), parsed.extensions()),
            common_name: common_name.unwrap_or_default().to_owned(),
            has_hosts: matches!(parsed.subject_alternative_name(), Ok(Some(_))),
            has_expired: parsed.validity().not_after < x509_parser::time::ASN1Time::now(),
            expires: parsed.validity().not_after.to_datetime().date().to_string(),
        })
    }

    /// The certificate alone in PEM. The file that it came from may also have had the key.
    pub(super) fn pem(&self) -> String {
        pem("CERTIFICATE", &self.der)
    }
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    const BYTES_PER_LINE: usize = 48;
    let lines: String = der.chunks(BYTES_PER_LINE).map(|bytes| BASE64_STANDARD.encode(bytes) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_is_hexadecimal_and_no_short_name_is_one() {
        let long = "0A1B2C3D4E5F6071";
        for (typed, serial) in [
            ("0a1b2c3d4e5f6071", long),
            ("serial=A1B2C3D4E5F6071", long),
            ("00:81:07", "8107"),
            ("0x7", "07"),
            ("0x0", "00"),
        ] {
            assert_eq!(Serial::parse(typed).map(|serial| serial.to_string()).as_deref(), Some(serial));
        }
        for typed in ["", "0x", ":", "db1", "cafe", "app1.crt", "0x+1", "0xé", &"1".repeat(41)] {
            assert_eq!(Serial::parse(typed), None, "{typed}");
        }
    }
}
