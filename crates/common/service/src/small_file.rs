//! Reads inputs that should be small: configuration, keys, certificates, secrets and backups.
//!
//! Guarantee: a disk image, a device or an endless pipe in their place is refused with the reason, in bounded memory.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, fcntl_setfl, open};
use zeroize::Zeroizing;

use crate::text;

/// The usual limit. A bundle of all public CA certificates is a quarter of it.
const MAX_MEBIBYTES: u64 = 1;
const MAX_LINE_KIBIBYTES: usize = 64;

/// The bytes of a file of at most 1 MiB.
///
/// # Errors
/// Also [`ErrorKind::FileTooLarge`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_at_most(path.as_ref(), MAX_MEBIBYTES)
}

/// The contents of a text file of at most 1 MiB.
///
/// # Errors
/// As [`read_text_at_most`].
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    read_text_at_most(path.as_ref(), MAX_MEBIBYTES)
}

/// The contents of a text file of at most `mebibytes`.
///
/// # Errors
/// Also [`ErrorKind::FileTooLarge`], and [`ErrorKind::InvalidData`] if it is not text.
pub fn read_text_at_most(path: &Path, mebibytes: u64) -> io::Result<String> {
    text::decode(&Zeroizing::new(read_at_most(path, mebibytes)?))
}

/// The contents of a PEM file of at most 1 MiB. The comments around its sections may be in any encoding.
///
/// # Errors
/// As [`read`].
pub fn read_pem(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    Ok(text::decode_lossy(&Zeroizing::new(read(path)?)).into_owned().into_bytes())
}

/// The next line of `input`, with its line break. It does not wait for more.
///
/// # Errors
/// Also [`ErrorKind::InvalidData`] if the line is too long or is not text.
pub fn read_line(input: impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    for byte in input.bytes() {
        if bytes.len() == MAX_LINE_KIBIBYTES << 10 {
            let reason =
                format!("the line is longer than {MAX_LINE_KIBIBYTES} KiB, so this is the wrong input");
            return Err(io::Error::new(ErrorKind::InvalidData, reason));
        }
        bytes.push(byte?);
        // A line break has one or two bytes, and other characters can contain the same.
        let may_end = bytes.iter().rev().take(2).any(|byte| *byte == b'\n');
        if may_end && text::decode_lossy(&bytes).ends_with('\n') {
            break;
        }
    }
    text::decode(&bytes)
}

fn read_at_most(path: &Path, mebibytes: u64) -> io::Result<Vec<u8>> {
    // Otherwise, opening a named pipe waits for a writer.
    let file = File::from(open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?);
    fcntl_setfl(&file, OFlags::empty())?;
    // Devices and pipes have no length.
    let (metadata, limit) = (file.metadata()?, mebibytes << 20);
    let length = metadata.len();
    if length <= limit {
        // A buffer that grows would leave copies of a key behind.
        let mut bytes = Vec::with_capacity(length as usize + 1);
        if file.take(limit + 1).read_to_end(&mut bytes)? as u64 <= limit {
            if bytes.is_empty() && metadata.file_type().is_fifo() {
                return Err(io::Error::new(ErrorKind::InvalidData, "it is a pipe that nothing writes to"));
            }
            return Ok(bytes);
        }
    }
    let reason = format!("it is too large (more than {mebibytes} MiB), so this is the wrong file");
    Err(io::Error::new(ErrorKind::FileTooLarge, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_text_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read_back = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_text(file.path()).map(|text| text.len()).map_err(|error| error.kind())
        };
        assert_eq!(read_back(&[b'#'; 1 << 20]), Ok(1 << 20));
        assert_eq!(read_back(&[b'#'; (1 << 20) + 1]), Err(ErrorKind::FileTooLarge));
        assert_eq!(read_back(&[0; 512]), Err(ErrorKind::InvalidData));
        assert_eq!(read_back(b"caf\xe9"), Err(ErrorKind::InvalidData));
        assert_eq!(read(file.path()).unwrap(), b"caf\xe9");
        assert_eq!(read("/dev/zero").unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_line_ends_or_is_refused() {
        let mut input = &b"one\nt\xe9"[..];
        assert_eq!((read_line(&mut input).unwrap().as_str(), input), ("one\n", &b"t\xe9"[..]));
        assert_eq!(read_line(input).unwrap_err().kind(), ErrorKind::InvalidData);
        for mark in [b"\xff\xfe", b"\xfe\xff"] {
            let wide = [mark, &text::encode_after(mark, "Ċ上\r\nnext")[..]].concat();
            assert_eq!(read_line(&wide[..]).unwrap(), "Ċ上\r\n");
        }
        let endless = io::BufReader::new(io::repeat(b'x'));
        assert!(read_line(endless).unwrap_err().to_string().contains("64 KiB"));
    }

    #[test]
    fn a_byte_order_mark_is_left_out_and_a_pipe_without_a_writer_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (file, pipe) = (folder.path().join("file"), folder.path().join("pipe"));
        std::fs::write(&file, "\u{feff}name\n").unwrap();
        assert_eq!(read_text(&file).unwrap(), "name\n");
        assert_eq!(read_pem(&file).unwrap(), b"name\n");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, Mode::RUSR).unwrap();
        assert!(read(pipe).unwrap_err().to_string().contains("nothing writes to"));
    }
}
