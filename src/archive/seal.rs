//! Turns contents into the bytes of an object and back: zstd, then age, and a checksum that needs no key.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use ring::digest::{Context, SHA256};

use crate::Error;
use crate::age::{Identity, Recipient, decryptor, encryptor};
use crate::object::Object;

const ZSTD_LEVEL: i32 = 3;
const COPY_BYTES: u64 = 1 << 20;
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// The public keys to which an archiver encrypts. Without any, objects are not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<Recipient>);

/// Hashes and counts the bytes that pass.
pub(crate) struct Summed<T> {
    inner: T,
    context: Context,
    bytes: u64,
    /// An error was the reader's or the writer's own, so it says nothing about the bytes.
    has_failed: bool,
}

impl Recipients {
    /// Parses the public keys in `texts` and in `file`.
    pub fn read(texts: &[String], file: Option<&Path>) -> Result<Recipients, Error> {
        // The message does not quote the text, which may be the secret key.
        let invalid =
            || Error::Usage("--recipient takes a public key such as age1..., as `age-keygen` prints it".to_owned());
        let typed = texts.iter().map(|text| Recipient::parse(text.trim()).ok_or_else(invalid));
        let mut all = typed.collect::<Result<Vec<_>, _>>()?;
        if let Some(file) = file {
            all.extend(read_keys(file, Recipient::parse, "age1...")?);
        }
        if !all.is_empty() {
            crate::age::check(&all).map_err(|why| Error::Usage(why.to_owned()))?;
        }
        Ok(Recipients::new(all))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn new(mut all: Vec<Recipient>) -> Recipients {
        all.sort_by(|one, other| one.bytes.cmp(&other.bytes));
        all.dedup_by(|one, other| one.bytes == other.bytes);
        Recipients(all)
    }

    /// See [`Object::recipients`].
    pub(crate) fn hash(&self) -> u64 {
        let mut context = Context::new(&SHA256);
        self.0.iter().for_each(|recipient| context.update(&recipient.bytes));
        self.0.first().map_or(0, |_| first_word(context).max(1))
    }

    /// Compresses and encrypts contents into `out`, and completes the fields of `object` that describe them. `write`
    /// writes the contents, and returns their size. [`Object::bytes`] may announce that size.
    pub(crate) fn seal(
        &self,
        object: Object,
        out: impl Write,
        write: impl FnOnce(&mut dyn Write) -> io::Result<u64>,
    ) -> io::Result<Object> {
        let mut summed = Summed::new(out);
        let compress = |out: &mut dyn Write| -> io::Result<u64> {
            let mut encoder = zstd::Encoder::new(out, ZSTD_LEVEL)?;
            encoder.include_checksum(true)?;
            // With the size, zstd sets up tables that fit it.
            encoder.set_pledged_src_size(Some(object.bytes).filter(|bytes| *bytes > 0))?;
            let bytes = write(&mut encoder)?;
            encoder.finish().map(|_| bytes)
        };
        let bytes = if self.0.is_empty() {
            compress(&mut summed)?
        } else {
            let mut encryptor = encryptor(&self.0, &mut summed)?;
            let bytes = compress(&mut encryptor)?;
            encryptor.finish()?;
            bytes
        };
        let object = Object { bytes, recipients: self.hash(), stored_bytes: summed.bytes, ..object };
        Ok(Object { checksum: checksum(summed.context, &object), ..object })
    }
}

/// Reads the keys in a file as `age-keygen` writes it. No message quotes a line, which may be a secret.
pub(crate) fn read_keys<K>(path: &Path, parse: fn(&str) -> Option<K>, form: &str) -> Result<Vec<K>, Error> {
    let shown = path.display();
    let mut text = String::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|error| Error::Usage(format!("cannot read {shown}: {error}")))?;
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let key = |(line, number): (&str, u32)| {
        parse(line).ok_or_else(|| Error::Usage(format!("line {number} of {shown} is not a key such as {form}")))
    };
    let keys = lines.map(key).collect::<Result<Vec<K>, Error>>()?;
    Some(keys).filter(|keys| !keys.is_empty()).ok_or_else(|| Error::Usage(format!("{shown} has no key")))
}

/// Writes the contents of an object to `out`. They may be used only if this succeeds.
pub(crate) fn open(
    object: &Object,
    stored: impl Read,
    identities: &[Identity],
    out: &mut dyn Write,
) -> Result<(), Error> {
    let mut stored = Summed::new(stored);
    let mut is_unwritable = false;
    let mut unpack = |compressed: &mut dyn Read| {
        let mut contents = zstd::Decoder::new(compressed)?.take(object.bytes + 1);
        let mut buffer = vec![0; object.bytes.clamp(1, COPY_BYTES) as usize];
        loop {
            match contents.read(&mut buffer)? {
                0 => return Ok(object.bytes + 1 - contents.limit()),
                count => out.write_all(&buffer[..count]).inspect_err(|_| is_unwritable = true)?,
            }
        }
    };
    let unpacked = match object.recipients {
        0 => unpack(&mut stored).map(Some),
        _ => decryptor(identities, BufReader::new(&mut stored))
            .and_then(|decryptor| decryptor.map(|mut decryptor| unpack(&mut decryptor)).transpose()),
    };
    if let (Err(error), true) = (&unpacked, stored.has_failed || is_unwritable) {
        return Err(Error::storage("copy", &object.to_string())(error));
    }
    // A changed header looks like one for another key, so the checksum decides first.
    stored.check_rest(object)?;
    match unpacked {
        Ok(Some(bytes)) if bytes == object.bytes => Ok(()),
        Ok(Some(_)) => Err(Error::damaged(object, "its contents have another size than its name says")),
        Ok(None) => Err(Error::Locked(object.to_string())),
        Err(error) => Err(Error::damaged(object, error)),
    }
}

fn checksum(mut of_bytes: Context, object: &Object) -> u64 {
    of_bytes.update(object.stem().as_bytes());
    first_word(of_bytes)
}

fn first_word(context: Context) -> u64 {
    u64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("a digest has 32 bytes"))
}

impl<T> Summed<T> {
    pub(crate) fn new(inner: T) -> Summed<T> {
        Summed { inner, context: Context::new(&SHA256), bytes: 0, has_failed: false }
    }

    fn note(&mut self, result: io::Result<usize>, bytes: &[u8]) -> io::Result<usize> {
        let count = result.inspect_err(|_| self.has_failed = true)?;
        self.context.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}

impl<R: Read> Summed<R> {
    pub(crate) fn check_rest(mut self, object: &Object) -> Result<(), Error> {
        io::copy(&mut self, &mut io::sink()).map_err(Error::storage("read", &object.to_string()))?;
        let is_intact = checksum(self.context, object) == object.checksum;
        is_intact.then_some(()).ok_or_else(|| Error::damaged(object, "its checksum is not the one in its name"))
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.inner.read(buffer);
        self.note(result, buffer)
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.inner.write(bytes);
        self.note(result, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With another hash, an upgraded archiver would take its recipients for new ones.
    #[test]
    fn recipients_have_the_hash_that_the_last_release_gave_them_c195() {
        let texts = [
            "age1u9szk2kyz7w256nq689n8y0dux7ndnml75yujwy9q2x7t5krc5kqc49ekv".to_owned(),
            "age15auvyx99vrnpy5f08rpt0ekdhxglpmnu3t6904yehyeu0796sc7srrqy87".to_uppercase(),
        ];
        assert_eq!(Recipients::read(&texts, None).expect("public keys").hash(), 0x1d62_487c_23e9_478d);
    }
}
