//! A PEM reader that tolerates common changes made by editors and tools. Nodes and clients both use it, so
//! they accept the same files.

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

/// Returns all sections of one kind, or an error if there are none. `what` names the kind in errors. Errors never quote the input, which
/// may be a key.
pub fn sections<T: PemObject>(bytes: &[u8], what: &str) -> Result<Vec<T>, String> {
    // Concatenated files may contain byte order marks or lack a newline between sections. Pasted files may be indented.
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "").replace("----------", "-----\n-----");
    // Go's programs take any label that ends with `PRIVATE KEY`, so tools have made these up.
    let text = text.replace("ECDSA PRIVATE KEY", "PRIVATE KEY").replace("ED25519 PRIVATE KEY", "PRIVATE KEY");
    let text: String = text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect();
    // The parser's own errors quote lines.
    let why = match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(sections) if !sections.is_empty() => return Ok(sections),
        Ok(_) => format!("it contains no {what} in PEM"),
        Err(_) => "a PEM section is cut off or damaged".to_owned(),
    };
    Err(format!("{why}; use a whole PEM file with its line ends and without a passphrase, not DER, PKCS#12 or UTF-16"))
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
    fn text_that_has_lost_its_line_ends_is_refused_and_not_quoted() {
        for text in [ONE.replace('\n', " "), ONE.replace('\n', "\\n")] {
            assert!(count(&text).is_err_and(|why| why.contains("line ends") && !why.contains("AAAA")), "{text}");
        }
    }

    #[test]
    fn surrounding_text_is_ignored_in_any_code_page() {
        let bytes = [b"friendlyName: Z\xfcrich\n", ONE.as_bytes()].concat();
        assert!(super::sections::<CertificateDer<'static>>(&bytes, "certificate").is_ok());
    }
}
