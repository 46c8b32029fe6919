//! Encryption with [age](https://age-encryption.org/v1), and the checks of untrusted input that the library leaves to
//! its caller.
#![allow(deprecated, reason = "the library prefers post-quantum keys, but format 1 of the archive has X25519 keys")]

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, pq, tag, tagpq, x25519};
use ring::rand::{SecureRandom as _, SystemRandom};

const HEADER_BYTES_MAX: u64 = 64 * 1024;

/// A public key, which is written as `age1...`.
#[derive(Clone)]
pub(crate) struct Recipient {
    key: Arc<dyn age::Recipient + Send + Sync>,
    /// The names of objects contain a hash of these bytes.
    pub(crate) bytes: Vec<u8>,
    /// Its secret key is in a device, which only a plugin of `age` can use.
    is_in_hardware: bool,
}

/// A secret key, which is written as `AGE-SECRET-KEY-1...` or `AGE-SECRET-KEY-PQ-1...`.
#[derive(Clone)]
pub(crate) struct Identity(Arc<dyn age::Identity + Send + Sync>);

impl Recipient {
    pub(crate) fn parse(text: &str) -> Option<Recipient> {
        let text = text.to_ascii_lowercase();
        let (kind, _) = text.rsplit_once('1')?;
        let key: Arc<dyn age::Recipient + Send + Sync> = match kind {
            "age1pq" => Arc::new(text.parse::<pq::Recipient>().ok()?),
            "age1tag" => Arc::new(text.parse::<tag::Recipient>().ok()?),
            "age1tagpq" => Arc::new(text.parse::<tagpq::Recipient>().ok()?),
            _ => return Recipient::parse_x25519(&text),
        };
        Some(Recipient { key, is_in_hardware: kind != "age1pq", bytes: text.into_bytes() })
    }

    fn parse_x25519(text: &str) -> Option<Recipient> {
        let key = Arc::new(text.parse::<x25519::Recipient>().ok()?);
        let bytes: [u8; 32] = bech32::decode(text).ok()?.1.try_into().ok()?;
        // A point of low order would give everybody the same shared secret. The library panics when it meets one.
        let has_low_order = x25519_dalek::x25519([1; 32], bytes) == [0; 32];
        (!has_low_order).then_some(Recipient { key, bytes: bytes.to_vec(), is_in_hardware: false })
    }
}

impl Identity {
    pub(crate) fn parse(text: &str) -> Option<Identity> {
        let text = text.to_ascii_uppercase();
        match text.parse::<x25519::Identity>() {
            Ok(key) => Some(Identity(Arc::new(key))),
            Err(_) => Some(Identity(Arc::new(text.parse::<pq::Identity>().ok()?))),
        }
    }
}

/// Refuses recipients for which no object could be written, or read again.
pub(crate) fn check(recipients: &[Recipient]) -> Result<(), &'static str> {
    if recipients.iter().all(|recipient| recipient.is_in_hardware) {
        return Err("raftkv cannot restore with a key in hardware, so add a recipient from `age-keygen`");
    }
    match encryptor(recipients, Vec::new()).and_then(StreamWriter::finish) {
        // The size of a header varies a little.
        Ok(empty) if empty.len() as u64 <= HEADER_BYTES_MAX / 2 => Ok(()),
        Ok(_) => Err("there are too many recipients"),
        Err(_) => Err("either all recipients must be post-quantum keys, or none"),
    }
}

/// Returns a writer that encrypts into `out`. The output is complete only after [`StreamWriter::finish`].
pub(crate) fn encryptor<W: Write>(recipients: &[Recipient], out: W) -> io::Result<StreamWriter<W>> {
    let keys = recipients.iter().map(|recipient| &*recipient.key as &dyn age::Recipient);
    Encryptor::with_recipients(keys).map_err(io::Error::other)?.wrap_output(out)
}

/// Returns a reader that fails unless the file is authentic up to its end, or `None` if the file is for none of the
/// identities.
pub(crate) fn decryptor(identities: &[Identity], mut input: impl BufRead) -> io::Result<Option<impl Read>> {
    // The library would buffer a header of any size, so the header's last line must be found first.
    let mut header = Vec::new();
    let mut limited = input.by_ref().take(HEADER_BYTES_MAX);
    loop {
        let start = header.len();
        limited.read_until(b'\n', &mut header)?;
        let line = &header[start..];
        if !line.ends_with(b"\n") {
            return Err(invalid("it has no header of age"));
        }
        if line.starts_with(b"--- ") {
            break;
        }
    }
    let keys = identities.iter().map(|identity| &*identity.0 as &dyn age::Identity);
    match Decryptor::new_buffered(io::Cursor::new(header).chain(input)).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(reader) => Ok(Some(reader)),
        Err(DecryptError::NoMatchingKeys) => Ok(None),
        Err(DecryptError::Io(error)) => Err(error),
        Err(DecryptError::InvalidMac) => Err(invalid("its header was changed")),
        Err(_) => Err(invalid("its header is invalid")),
    }
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system has no random numbers"))?;
    Ok(bytes)
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const BLOCK_BYTES: usize = 64 * 1024;
    const TAG_BYTES: usize = 16;

    impl Identity {
        pub(crate) fn generate() -> (Identity, Recipient) {
            let key = x25519::Identity::generate();
            let recipient = Recipient::parse(&key.to_public().to_string()).expect("a public key");
            (Identity(Arc::new(key)), recipient)
        }
    }

    #[test]
    fn a_post_quantum_key_works_but_not_beside_a_classic_one() {
        use age::secrecy::ExposeSecret as _;

        let key = pq::Identity::generate();
        let identity = Identity::parse(key.to_string().expose_secret()).expect("a secret key");
        let mut recipients = vec![Recipient::parse(&key.to_public().to_string()).expect("a public key")];
        assert_eq!(check(&recipients), Ok(()));
        let file = encryptor(&recipients, Vec::new()).and_then(StreamWriter::finish).expect("encrypted");
        assert_eq!(decrypt(&identity, &file), Some(Vec::new()));
        recipients.push(Identity::generate().1);
        assert!(check(&recipients).is_err());
    }

    #[test]
    fn a_key_in_hardware_is_accepted_only_beside_one_that_can_restore() {
        // P-256 has a point whose x is 0.
        let point = [&[2][..], &[0; 32]].concat();
        let text = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age1tag"), &point).expect("short");
        let recipients = [Recipient::parse(&text).expect("a public key"), Identity::generate().1];
        assert!(check(&recipients[..1]).is_err());
        assert_eq!(check(&recipients), Ok(()));
    }

    fn encrypt(recipient: Recipient, plain: &[u8]) -> Vec<u8> {
        let mut encryptor = encryptor(&[Identity::generate().1, recipient], Vec::new()).expect("begun");
        encryptor.write_all(plain).expect("written");
        encryptor.finish().expect("finished")
    }

    fn decrypt(identity: &Identity, file: &[u8]) -> Option<Vec<u8>> {
        let mut plain = Vec::new();
        decryptor(std::slice::from_ref(identity), file).ok()??.read_to_end(&mut plain).ok()?;
        Some(plain)
    }

    #[test]
    fn a_changed_cut_or_extended_file_and_another_key_are_refused() {
        let (identity, recipient) = Identity::generate();
        let file = encrypt(recipient, &vec![1; BLOCK_BYTES + 1]);
        assert_eq!(decrypt(&identity, &file), Some(vec![1; BLOCK_BYTES + 1]));
        assert_eq!(decrypt(&Identity::generate().0, &file), None);
        assert_eq!(decrypt(&identity, &file[..file.len() - 1 - TAG_BYTES]), None, "it ends after a whole block");
        assert_eq!(decrypt(&identity, &[&file[..], &[0]].concat()), None);
        for offset in [0, 40, 140, 230, 275, 1_000, file.len() - 1] {
            let mut changed = file.clone();
            changed[offset] ^= 1;
            assert_eq!(decrypt(&identity, &changed), None, "byte {offset}");
        }
    }

    #[test]
    fn an_endless_header_and_a_key_of_low_order_are_refused() {
        let endless = b"age-encryption.org/v1\n-> ".chain(io::repeat(b'x'));
        assert!(decryptor(&[], io::BufReader::new(endless)).is_err());
        let zero =
            bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age"), &[0; 32]).expect("it is short");
        assert!(Recipient::parse(&zero).is_none());
    }

    #[test]
    fn the_real_age_reads_our_files_and_we_read_its() {
        if !testkit::is_installed_for("age", "age-keygen") {
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let run = |program: &str, arguments: &[&str]| {
            let output = Command::new(program).args(arguments).current_dir(&dir).output().expect("it runs");
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        let keys = String::from_utf8(run("age-keygen", &[])).expect("text");
        std::fs::write(dir.path().join("key"), &keys).expect("written");
        let identity = keys.lines().find_map(Identity::parse).expect("a secret key");
        let public = keys.split_whitespace().find(|word| word.starts_with("age1")).expect("a public key");
        let recipient = Recipient::parse(public).expect("it is valid");
        for bytes in [0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 5] {
            let plain: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
            std::fs::write(dir.path().join("ours"), encrypt(recipient.clone(), &plain)).expect("written");
            assert!(run("age", &["-d", "-i", "key", "ours"]) == plain, "{bytes} bytes");
            std::fs::write(dir.path().join("plain"), &plain).expect("written");
            assert!(decrypt(&identity, &run("age", &["-r", public, "plain"])) == Some(plain), "{bytes} bytes");
        }
    }
}
