//! Opens the input file or pipe, and detects its format from the first bytes.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::Path;

use flate2::read::MultiGzDecoder;

use super::{Fault, FaultKind};

/// Unsupported formats: the magic bytes, a description, and the command that converts the format to text.
const OTHERS: &[(&[u8], &str, &str)] = &[
    (&[0x28, 0xb5, 0x2f, 0xfd], "compressed with zstd", "zstd -dc"),
    (&[0xfd, b'7', b'z', b'X', b'Z', 0], "compressed with xz", "xz -dc"),
    (&[0x04, 0x22, 0x4d, 0x18], "compressed with lz4", "lz4 -dc"),
    (&[0x1f, 0x9d], "compressed with compress", "gzip -dc"),
    (&[0xff, 0xfe, 0, 0], "text in UTF-32", "iconv -f UTF-32 -t UTF-8"),
    (&[0, 0, 0xfe, 0xff], "text in UTF-32", "iconv -f UTF-32 -t UTF-8"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "7z x -so"),
];
const GZIP: &[u8] = &[0x1f, 0x8b];
/// Workbooks such as `.xlsx` and `.ods` are ZIP archives.
const ZIP: &[u8] = b"PK\x03\x04";
/// The container of `.xls` workbooks.
const COMPOUND_FILE: &[u8] = &[0xd0, 0xcf, 0x11, 0xe0, 0xa1, 0xb1, 0x1a, 0xe1];
/// The magic bytes of a raftkv snapshot.
const SNAPSHOT: &[u8] = b"RKVSNAP\n";
/// The length of the longest signature, which is that of bzip2.
const MAGIC_BYTES: u64 = 10;

/// A file or a pipe.
#[derive(Debug)]
pub(crate) struct Input {
    file: File,
    /// The start and end offsets, if the input is a regular file and can therefore be read twice.
    range: Option<(u64, u64)>,
}

impl Input {
    /// Opens a file, or standard input for `-` or `None`.
    pub(crate) fn open(path: Option<&Path>) -> Result<Self, String> {
        let (name, file) = match path.filter(|path| *path != Path::new("-")) {
            None => ("standard input".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from)),
            Some(path) => (format!("the file `{}`", path.display()), File::open(path)),
        };
        let opened = file.and_then(|mut file| {
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Err(io::Error::from(io::ErrorKind::IsADirectory));
            }
            let range = if metadata.is_file() { Some((file.stream_position()?, metadata.len())) } else { None };
            Ok(Self { file, range })
        });
        opened.map_err(|error| format!("{name} cannot be read: {error}"))
    }

    /// Whether the input is a regular file, which [`Input::rewind`] can restart.
    pub(crate) fn is_regular(&self) -> bool {
        self.range.is_some()
    }

    /// Returns the size in bytes, or `None` for a pipe.
    pub(crate) fn size(&self) -> Option<u64> {
        self.range.map(|(begin, end)| end.saturating_sub(begin))
    }

    /// Returns the number of bytes read so far.
    pub(crate) fn position(&self) -> u64 {
        let begin = self.range.map_or(0, |(begin, _)| begin);
        (&self.file).stream_position().map_or(0, |position| position.saturating_sub(begin))
    }

    /// Returns a second handle that shares the read position.
    pub(crate) fn reader(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    pub(crate) fn rewind(&self) -> io::Result<()> {
        let begin = self.range.map_or(0, |(begin, _)| begin);
        (&self.file).seek(SeekFrom::Start(begin)).map(|_| ())
    }
}

/// How the expected text can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// With a bracket or a header.
    Fixed,
    /// With any printable key, even one that spells the signature of bzip2.
    AnyKey,
}

/// Returns the text in `input`, decompressing gzip. Other known formats produce an error that names the format.
pub(super) fn unpacked<'a>(mut input: impl Read + 'a, start: Start) -> Result<Box<dyn Read + 'a>, Fault> {
    let mut head = Vec::new();
    let read = (&mut input).take(MAGIC_BYTES).read_to_end(&mut head);
    read.map_err(|error| Fault::unread(&error))?;
    let is_key = start == Start::AnyKey && head.iter().all(u8::is_ascii_graphic);
    if let (Some(what), false) = (other_format(&head), is_key) {
        return Err(Fault::new(1, what).with_kind(FaultKind::Format));
    }
    let is_gzip = head.starts_with(GZIP);
    let whole = Cursor::new(head).chain(input);
    Ok(if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) })
}

/// Describes an input that begins with `head`, if it has a format that is not supported.
fn other_format(head: &[u8]) -> Option<String> {
    let (what, program) = match head {
        _ if head.starts_with(SNAPSHOT) => {
            return Some("the input is a raftkv snapshot; see `raftkv snapshot --help`".to_owned());
        }
        _ if head.starts_with(COMPOUND_FILE) => return Some("the input is a workbook".to_owned()),
        _ if head.starts_with(ZIP) => {
            return Some("the input is a workbook, or a ZIP archive that must be unpacked first".to_owned());
        }
        // `BZh` and the block size are plain text. The signature of the first block, or of the end, follows them.
        [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..]
            if rest.starts_with(b"1AY&SY") || rest.starts_with(b"\x17rE8P\x90") =>
        {
            ("compressed with bzip2", "bzip2 -dc")
        }
        _ => OTHERS.iter().find(|(sign, ..)| head.starts_with(sign)).map(|(_, what, program)| (*what, *program))?,
    };
    Some(format!("the input is {what}; use `{program} FILE | raftkv ...`"))
}
