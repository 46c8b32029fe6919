//! Version 1 of the [age](https://age-encryption.org/v1) format, for X25519 recipients. The primitives are those of
//! ring and x25519-dalek (D-57).

use std::io::{self, BufRead, ErrorKind, Read, Write};

use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use base64::Engine as _;
use ring::aead::{Aad, LessSafeKey, Nonce, UnboundKey, CHACHA20_POLY1305};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{hkdf, hmac};
use x25519_dalek::{x25519, X25519_BASEPOINT_BYTES};

const INTRO: &str = "age-encryption.org/v1\n";
const BLOCK_BYTES: usize = 64 * 1024;
const TAG_BYTES: usize = 16;
const HEADER_BYTES_MAX: u64 = 64 * 1024;
/// More would not fit into a header.
pub(crate) const RECIPIENTS_MAX: usize = 256;

/// A public key, which is written as `age1...`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recipient(pub(crate) [u8; 32]);

/// A secret key, which is written as `AGE-SECRET-KEY-1...`.
#[derive(Clone)]
pub(crate) struct Identity {
    secret: [u8; 32],
    pub(crate) recipient: Recipient,
}

/// Encrypts what is written to it. The output is complete only after [`Encryptor::finish`].
pub(crate) struct Encryptor<W> {
    out: W,
    key: LessSafeKey,
    blocks: u64,
    /// The last block is marked, so a full one waits here until more follows.
    block: Vec<u8>,
}

/// Decrypts a file. Reading fails unless the file is authentic up to its end.
pub(crate) struct Decryptor<R> {
    input: R,
    key: LessSafeKey,
    blocks: u64,
    block: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Recipient {
    pub(crate) fn parse(text: &str) -> Option<Recipient> {
        // A point of low order would give everybody the same shared secret.
        key_of(text, "age").filter(|key| x25519([1; 32], *key) != [0; 32]).map(Recipient)
    }
}

impl Identity {
    pub(crate) fn new(secret: [u8; 32]) -> Identity {
        Identity { secret, recipient: Recipient(x25519(secret, X25519_BASEPOINT_BYTES)) }
    }

    pub(crate) fn parse(text: &str) -> Option<Identity> {
        key_of(text, "age-secret-key-").map(Identity::new)
    }

    /// Returns the file key, if the stanza with this share and body is for this identity.
    fn unwrap(&self, share: &str, body: &str) -> Option<Vec<u8>> {
        let share: [u8; 32] = BASE64.decode(share).ok()?.try_into().ok()?;
        let mut body = BASE64.decode(body).ok().filter(|body| body.len() == 16 + TAG_BYTES)?;
        let shared = Some(x25519(self.secret, share)).filter(|shared| *shared != [0; 32])?;
        let key = wrapping_key(&shared, &share, &self.recipient);
        key.open_in_place(nonce(0, false), Aad::empty(), &mut body).ok().map(|file_key| file_key.to_vec())
    }
}

impl<W: Write> Encryptor<W> {
    pub(crate) fn new(recipients: &[Recipient], mut out: W) -> io::Result<Self> {
        let file_key: [u8; 16] = random()?;
        let mut header = INTRO.to_owned();
        for recipient in recipients {
            let ephemeral = Identity::new(random()?);
            let share = ephemeral.recipient.0;
            let mut body = file_key.to_vec();
            seal(&wrapping_key(&x25519(ephemeral.secret, recipient.0), &share, recipient), nonce(0, false), &mut body);
            header.extend(["-> X25519 ", &BASE64.encode(share), "\n", &BASE64.encode(body), "\n"]);
        }
        header.push_str("---");
        let mac = hmac::sign(&header_key(&file_key), header.as_bytes());
        let salt: [u8; 16] = random()?;
        writeln!(out, "{header} {}", BASE64.encode(mac))?;
        out.write_all(&salt)?;
        Ok(Encryptor { out, key: cipher(&derive(&file_key, &salt, "payload")), blocks: 0, block: Vec::new() })
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_block(true)?;
        Ok(self.out)
    }

    fn write_block(&mut self, is_last: bool) -> io::Result<()> {
        seal(&self.key, nonce(self.blocks, is_last), &mut self.block);
        self.blocks += 1;
        let written = self.out.write_all(&self.block);
        self.block.clear();
        written
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES && !bytes.is_empty() {
            self.write_block(false)?;
        }
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<R: BufRead> Decryptor<R> {
    /// Reads the header. Returns `None` if it is for none of the identities.
    pub(crate) fn new(identities: &[Identity], mut input: R) -> io::Result<Option<Self>> {
        let mut header = String::new();
        let mut limited = input.by_ref().take(HEADER_BYTES_MAX);
        let mac = loop {
            let start = header.len();
            if limited.read_line(&mut header)? == 0 || !header.starts_with(INTRO) {
                return Err(invalid("it has no header of age"));
            }
            if let Some(mac) = header[start..].strip_prefix("--- ") {
                let mac = BASE64.decode(mac.trim_end_matches('\n')).map_err(|_| invalid("its header is invalid"))?;
                header.truncate(start + "---".len());
                break mac;
            }
        };
        let stanzas = header.lines().zip(header.lines().skip(1));
        let mut stanzas = stanzas.filter_map(|(first, body)| Some((first.strip_prefix("-> X25519 ")?, body)));
        let unwrap = |(share, body)| identities.iter().find_map(|identity| identity.unwrap(share, body));
        let Some(file_key) = stanzas.find_map(unwrap) else { return Ok(None) };
        hmac::verify(&header_key(&file_key), header.as_bytes(), &mac).map_err(|_| invalid("its header was changed"))?;
        let mut salt = [0; 16];
        input.read_exact(&mut salt)?;
        let key = cipher(&derive(&file_key, &salt, "payload"));
        Ok(Some(Decryptor { input, key, blocks: 0, block: io::Cursor::default(), has_ended: false }))
    }

    fn read_block(&mut self) -> io::Result<()> {
        let mut block = std::mem::take(&mut self.block).into_inner();
        block.clear();
        self.input.by_ref().take((BLOCK_BYTES + TAG_BYTES) as u64).read_to_end(&mut block)?;
        let is_last = self.input.fill_buf()?.is_empty();
        let opened = self.key.open_in_place(nonce(self.blocks, is_last), Aad::empty(), &mut block);
        let bytes = opened.map_err(|_| invalid("it cannot be decrypted"))?.len();
        if bytes == 0 && self.blocks > 0 {
            return Err(invalid("it ends with an empty block"));
        }
        block.truncate(bytes);
        self.block = io::Cursor::new(block);
        self.blocks += 1;
        self.has_ended = is_last;
        Ok(())
    }
}

impl<R: BufRead> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.fill_buf()?.is_empty() && !self.has_ended {
            self.read_block()?;
        }
        self.block.read(buffer)
    }
}

fn key_of(text: &str, prefix: &str) -> Option<[u8; 32]> {
    let (found, bytes) = bech32::decode(text).ok()?;
    bytes.try_into().ok().filter(|_| found.to_lowercase() == prefix)
}

fn derive(secret: &[u8], salt: &[u8], label: &str) -> [u8; 32] {
    let mut key = [0; 32];
    let label = [label.as_bytes()];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    extracted.expand(&label, hkdf::HKDF_SHA256).and_then(|okm| okm.fill(&mut key)).expect("SHA-256 has 32 bytes");
    key
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("its keys have 32 bytes"))
}

fn wrapping_key(shared: &[u8; 32], share: &[u8; 32], recipient: &Recipient) -> LessSafeKey {
    cipher(&derive(shared, &[*share, recipient.0].concat(), "age-encryption.org/v1/X25519"))
}

fn header_key(file_key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], "header"))
}

/// Every key is derived from fresh random bytes, and seals each block number once.
fn nonce(block: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; 12];
    bytes[3..11].copy_from_slice(&block.to_be_bytes());
    bytes[11] = is_last.into();
    Nonce::assume_unique_for_key(bytes)
}

fn seal(key: &LessSafeKey, nonce: Nonce, bytes: &mut Vec<u8>) {
    key.seal_in_place_append_tag(nonce, Aad::empty(), bytes).expect("a block is far below the cipher's limit");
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

    fn encrypt(recipient: Recipient, plain: &[u8]) -> Vec<u8> {
        let mut encryptor = Encryptor::new(&[Identity::new([9; 32]).recipient, recipient], Vec::new()).expect("begun");
        encryptor.write_all(plain).expect("written");
        encryptor.finish().expect("finished")
    }

    fn decrypt(identity: &Identity, file: &[u8]) -> Option<Vec<u8>> {
        let mut plain = Vec::new();
        Decryptor::new(std::slice::from_ref(identity), file).ok()??.read_to_end(&mut plain).ok()?;
        Some(plain)
    }

    #[test]
    fn a_changed_cut_or_extended_file_and_another_key_are_refused() {
        let identity = Identity::new([7; 32]);
        let file = encrypt(identity.recipient, &vec![1; BLOCK_BYTES + 1]);
        assert_eq!(decrypt(&identity, &file), Some(vec![1; BLOCK_BYTES + 1]));
        assert_eq!(decrypt(&Identity::new([8; 32]), &file), None);
        assert_eq!(decrypt(&identity, &file[..file.len() - 1 - TAG_BYTES]), None, "it ends after a whole block");
        assert_eq!(decrypt(&identity, &[&file[..], &[0]].concat()), None);
        for offset in [0, 40, 140, 230, 275, 1_000, file.len() - 1] {
            let mut changed = file.clone();
            changed[offset] ^= 1;
            assert_eq!(decrypt(&identity, &changed), None, "byte {offset}");
        }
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
        assert_eq!(Recipient::parse(public), Some(identity.recipient));
        for bytes in [0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 5] {
            let plain: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
            std::fs::write(dir.path().join("ours"), encrypt(identity.recipient, &plain)).expect("written");
            assert!(run("age", &["-d", "-i", "key", "ours"]) == plain, "{bytes} bytes");
            std::fs::write(dir.path().join("plain"), &plain).expect("written");
            assert!(decrypt(&identity, &run("age", &["-r", public, "plain"])) == Some(plain), "{bytes} bytes");
        }
    }
}
