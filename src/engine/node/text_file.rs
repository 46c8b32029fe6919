//! Small text files in a data directory, which end with a line that has the checksum of all others.

use std::io;
use std::path::Path;

use base::disk::{self, Disk, Failed, File, RestartFiles};

/// The maximum size of a valid file.
const BYTES_MAX: u64 = 64 * 1024;
/// Enough for the longest start history.
const RESTART_FILE_BYTES: u64 = 8 * 1024;

/// Like [`replace`], and adds the checksum. `lines` must end with a line break.
pub fn write(disk: &Disk, dir: &Path, name: &str, mut lines: String) -> Result<(), Failed> {
    lines.push_str(&format!("end {:08x}\n", crc32c::crc32c(lines.as_bytes())));
    replace(disk, dir, name, &lines)
}

/// Replaces the file `name` atomically and durably.
pub fn replace(disk: &Disk, dir: &Path, name: &str, text: &str) -> Result<(), Failed> {
    let path = dir.join(name);
    let unfinished = path.with_extension("tmp");
    let _ = disk.unlink(&unfinished); // left by an interrupted write
    let created = disk.create(&unfinished).map_err(Failed::to("create", &unfinished));
    match created.and_then(|file| store(&file, &unfinished, text)) {
        Ok(()) => disk.rename(&unfinished, &path).map_err(Failed::to("rename", &unfinished))?,
        Err(failed) if disk::is_full(&failed.source) => {
            let restart_files = restart_files(dir, name);
            let (restart_file, file) = restart_files.open(disk).ok().flatten().ok_or(failed)?;
            // Blanks fill the file, because a truncation would give away blocks that a longer version needs.
            let size = file.size().map_err(Failed::to("read", restart_file))? as usize;
            store(&file, restart_file, &format!("{text}{}", " ".repeat(size.saturating_sub(text.len()))))?;
            disk.exchange(restart_file, &path).map_err(Failed::to("rename", restart_file))?;
        }
        Err(failed) => return Err(failed),
    }
    disk.sync_dir(dir).map_err(Failed::to("sync", dir))
}

fn store(file: &File, path: &Path, text: &str) -> Result<(), Failed> {
    file.write_at(0, text.as_bytes()).map_err(Failed::to("write", path))?;
    file.sync().map_err(Failed::to("sync", path))
}

/// The files that [`replace`] writes over on a full disk, if they have been provided.
pub fn restart_files(dir: &Path, name: &str) -> RestartFiles {
    RestartFiles::new(dir, name, RESTART_FILE_BYTES)
}

/// Returns the lines before the checksum, or `None` if they do not match it.
pub fn read(disk: &Disk, path: &Path) -> io::Result<Option<String>> {
    let file = disk.open_to_read(path)?;
    let mut bytes = vec![0; usize::try_from(file.size()?.min(BYTES_MAX)).expect("it is small")];
    file.read_at(0, &mut bytes)?;
    Ok(std::str::from_utf8(&bytes).ok().and_then(verified_lines).map(str::to_owned))
}

fn verified_lines(text: &str) -> Option<&str> {
    let lines = text.get(..text.trim_end().rfind('\n')? + 1)?;
    let checksum = text[lines.len()..].trim_end().strip_prefix("end ")?;
    (u32::from_str_radix(checksum, 16).ok()? == crc32c::crc32c(lines.as_bytes())).then_some(lines)
}
