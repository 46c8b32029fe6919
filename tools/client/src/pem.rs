//! A PEM reader that tolerates common changes made by editors and tools. Nodes use the same reader, so both accept the same files.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::PrivateKeyDer;

/// Returns all sections of one kind, or an error if there are none. `what` names the kind in errors. Errors never quote the input, which
/// may be a key.
pub fn sections<T: PemObject>(bytes: &[u8], what: &str) -> Result<Vec<T>, String> {
    // Concatenated files may contain byte order marks or lack a newline between sections. Pasted files may be indented.
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "").replace("----------", "-----\n-----");
    // Go's programs take any label that ends with `PRIVATE KEY`, so tools have made these up.
    let text = text.replace("ECDSA PRIVATE KEY", "PRIVATE KEY").replace("ED25519 PRIVATE KEY", "PRIVATE KEY");
    let text: String = text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect();
    let is_damaged = match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(sections) if !sections.is_empty() => return Ok(sections),
        sections => sections.is_err(),
    };
    let is_one_line = |line: &str| line.contains("-----BEGIN") && line.contains("-----END");
    let why = match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, _, 0, ..] | [0, _, 0, ..] => {
            "it is UTF-16 or UTF-32; save it as UTF-8"
        }
        [0x30, ..] if std::str::from_utf8(bytes).is_err() => "it is DER or PKCS#12; convert it to PEM",
        _ if text.contains("ENCRYPTED") => "it has a passphrase; remove that with `openssl pkey`",
        _ if text.contains("-----\\n") || text.contains("-----\\r") => {
            "it has `\\n` in place of line ends; `printf %b` restores them"
        }
        _ if text.lines().any(is_one_line) => "its line ends are missing; copy it again, and quote it in the shell",
        _ if text.starts_with("LS0tLS1CRUdJTi") => "it is PEM wrapped in base64; `base64 -d` unwraps it",
        _ if is_damaged => "a PEM section is cut off or damaged; copy the file again",
        _ => return Err(format!("it contains no {what} in PEM")),
    };
    Err(why.to_owned())
}

/// Returns the first private key. As in Go, its contents decide about its format, because labels are often wrong.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let labelled = sections::<PrivateKeyDer<'static>>(bytes, "private key")?.remove(0);
    let recognised = PrivateKeyDer::try_from(labelled.secret_der().to_vec());
    Ok(recognised.unwrap_or(labelled))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";

    fn count(text: &str) -> Result<usize, String> {
        super::sections::<CertificateDer<'static>>(text.as_bytes(), "certificate").map(|sections| sections.len())
    }

    #[test]
    fn joined_and_indented_files_are_read_whole() {
        for text in
            [ONE.repeat(2), format!("\u{feff}{ONE}\n").repeat(2), format!("{ONE}\n").repeat(2).replace('\n', "\r\n  ")]
        {
            assert_eq!(count(&text), Ok(2), "{text}");
        }
    }

    #[test]
    fn the_contents_of_a_key_decide_about_its_format() {
        for kind in ["", "RSA ", "EC ", "ECDSA ", "ED25519 "] {
            let read = |contents: &str| {
                let text = format!("-----BEGIN {kind}PRIVATE KEY-----\n{contents}\n-----END {kind}PRIVATE KEY-----");
                super::private_key(text.as_bytes())
            };
            assert!(matches!(read("MAUCAQAwAA=="), Ok(PrivateKeyDer::Pkcs8(_))), "{kind}");
            assert!(matches!(read("MAYCAQACAQE="), Ok(PrivateKeyDer::Pkcs1(_))), "{kind}");
        }
    }

    #[test]
    fn the_cause_is_named_for_text_that_has_passed_through_a_variable() {
        let wrapped = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCg==".to_owned();
        for (text, cause) in
            [(ONE.replace('\n', " "), "line ends are"), (ONE.replace('\n', "\\n"), "printf"), (wrapped, "base64")]
        {
            assert!(count(&text).is_err_and(|why| why.contains(cause)), "{text}");
        }
    }
}
