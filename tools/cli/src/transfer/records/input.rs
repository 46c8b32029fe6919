//! Opens the input file or pipe, and decompresses gzip.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::Path;

use flate2::read::MultiGzDecoder;

use super::Fault;

const GZIP: &[u8] = &[0x1f, 0x8b];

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

/// Returns the text in `input`, decompressing gzip.
pub(super) fn unpacked<'a>(mut input: impl Read + 'a) -> Result<Box<dyn Read + 'a>, Fault> {
    let mut head = Vec::new();
    let read = (&mut input).take(GZIP.len() as u64).read_to_end(&mut head);
    read.map_err(|error| Fault::unread(&error))?;
    let is_gzip = head == GZIP;
    let whole = Cursor::new(head).chain(input);
    Ok(if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) })
}
