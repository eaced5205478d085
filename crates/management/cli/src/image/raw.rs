//! Reads raw images and fixed VHDs, which are raw data followed by a footer.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use super::blocks::{Blocks, PIECE_BYTES};
use super::file::{ImageFile, Stream};
use super::format::{self, VHD_FOOTER_BYTES};
use super::length::ExpectedLength;
use super::refused;
use super::unpack::check_fit;

/// Raw bytes whose length is known only at their end.
pub struct RawStream {
    pub input: Stream,
    /// `None` for a fixed VHD, whose footer has the length and is not part of the disk.
    pub length: Option<ExpectedLength>,
    /// The size of the volume, if it exists.
    pub volume_bytes: Option<u64>,
}

impl RawStream {
    /// Passes the disk to `blocks`.
    pub fn read(mut self, blocks: &mut Blocks<'_>) -> io::Result<()> {
        let (mut offset, mut buffer) = (0, Vec::new());
        while self.input.by_ref().take(PIECE_BYTES).read_to_end(&mut buffer)? > 0 {
            // Hold back the last bytes until it is known whether they are a footer.
            let ready = buffer.len().saturating_sub(VHD_FOOTER_BYTES);
            check_fit(offset + ready as u64, self.volume_bytes)?;
            blocks.data(offset, &buffer[..ready])?;
            buffer.drain(..ready);
            offset += ready as u64;
        }
        match self.length {
            None if format::is_fixed_vhd_footer(&buffer, offset) => Ok(()),
            None => Err(no_footer()),
            Some(expected) => {
                expected.check(offset + buffer.len() as u64)?;
                blocks.data(offset, &buffer)
            }
        }
    }
}

/// Passes a file to `blocks`, without reading its holes.
pub(crate) fn read_file(image: &ImageFile, blocks: &mut Blocks<'_>) -> io::Result<()> {
    use rustix::fs::{SeekFrom, seek};
    let (mut at, end) = (image.offset, image.offset + image.length);
    let mut buffer = vec![0; PIECE_BYTES as usize];
    while at < end {
        // If the file system does not report holes, everything is data.
        at = match seek(&image.file, SeekFrom::Data(at)) {
            Err(rustix::io::Errno::NXIO) => break,
            found => found.unwrap_or(at),
        };
        let hole = seek(&image.file, SeekFrom::Hole(at)).unwrap_or(end).max(at + 1).min(end);
        while at < hole {
            let data = &mut buffer[..(hole - at).min(PIECE_BYTES) as usize];
            image.file.read_exact_at(data, at)?;
            blocks.data(at - image.offset, data)?;
            at += data.len() as u64;
        }
    }
    Ok(())
}

/// The error for a file that should be a fixed VHD.
pub(crate) fn no_footer() -> io::Error {
    refused("it has no VHD footer: it is truncated, or is raw (--format raw)")
}
