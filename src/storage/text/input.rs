//! Opens and reads a command's input files. Special files are refused instead of waited for: a
//! pipe without a writer would hang the program. Text is read with a size limit, with or without a
//! byte order mark.

use std::ffi::OsStr;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Error, ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

/// How long to wait for a pipe to get a writer.
const PATIENCE: Duration = Duration::from_secs(1);
/// The size limit of [`read_settings`].
const SETTINGS_BYTES_MAX: u64 = 16 << 20;

/// Opens a regular file.
///
/// # Errors
/// When it cannot be opened, or is something else.
pub fn open(path: &Path) -> io::Result<File> {
    check(&std::fs::metadata(path)?)?;
    // The path may have been replaced by a pipe since the check.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    check(&file.metadata()?)?;
    Ok(file)
}

/// Opens a regular file or a pipe, to be read once from start to end.
///
/// # Errors
/// As [`open`]; and when nobody writes to the pipe.
pub fn open_stream(path: &Path) -> io::Result<File> {
    if !std::fs::metadata(path)?.file_type().is_fifo() {
        return open(path);
    }
    let (send, opened) = channel();
    let pipe = path.to_owned();
    // Opening waits for a writer, and cannot be told to end.
    std::thread::Builder::new().spawn(move || send.send(File::open(pipe)))?;
    let nobody = |_| Error::new(ErrorKind::TimedOut, "no program is writing to this pipe");
    opened.recv_timeout(PATIENCE).map_err(nobody)?
}

/// Reads a text of at most `bytes_max` bytes. Drops a byte order mark, and converts UTF-16, which
/// Windows PowerShell writes, to UTF-8. Other bytes are returned unchanged.
pub fn read_text(from: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let problem = format!("it is larger than the limit of {} MiB", bytes_max >> 20);
        return Err(Error::new(ErrorKind::FileTooLarge, problem));
    }
    let decode = match bytes[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => {
            bytes.drain(..bytes.len() - without_bom(&bytes).len());
            return Ok(bytes);
        }
    };
    let (pairs, odd) = bytes[2..].as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(decode)).collect::<Result<String, _>>();
    let text = text.ok().filter(|_| odd.is_empty()).map(String::into_bytes);
    text.ok_or_else(|| Error::new(ErrorKind::InvalidData, "it is invalid UTF-16; save it as UTF-8"))
}

/// Reads a configuration file or a similar small document as [`read_text`] does.
pub fn read_settings(from: impl Read) -> io::Result<String> {
    String::from_utf8(read_text(from, SETTINGS_BYTES_MAX)?)
        .map_err(|_| Error::new(ErrorKind::InvalidData, "it is not UTF-8; save it as UTF-8"))
}

/// Drops the UTF-8 byte order mark from the start of a text or a line.
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Drops the byte order mark from a line of a streamed file; concatenated files have one in the
/// middle. Fails for UTF-16, which cannot be split at line feed bytes.
pub fn clean_line(line: &[u8]) -> Result<&[u8], String> {
    match line {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            Err("the file starts with a UTF-16 byte order mark; save it as UTF-8".to_owned())
        }
        _ => Ok(without_bom(line)),
    }
}

fn check(meta: &Metadata) -> io::Result<()> {
    if meta.is_file() {
        Ok(())
    } else if meta.is_dir() {
        Err(ErrorKind::IsADirectory.into())
    } else {
        Err(Error::new(ErrorKind::InvalidInput, "it is not a regular file"))
    }
}

pub fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension))
}

pub fn file_name(path: &Path) -> String {
    path.file_name().map_or_default(OsStr::to_string_lossy).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_reads_the_same_with_any_byte_order_mark() {
        for saved in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(read_text(saved, 6).expect("a text"), "a\u{e9}".as_bytes());
        }
        assert!(read_text(&b"\xff\xfea"[..], 6).is_err());
    }

    #[test]
    fn endless_input_ends_at_the_limit() {
        let error = read_text(io::repeat(b'y'), 1 << 20).expect_err("too large");
        assert_eq!(error.to_string(), "it is larger than the limit of 1 MiB");
    }
}
