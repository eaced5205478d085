//! Reads raw images and fixed VHDs, which are raw data followed by a footer.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use gemel_rpc::size::show as show_size;

use super::blocks::{Blocks, PIECE_BYTES};
use super::file::{ImageFile, Stream};
use super::format::{self, VHD_FOOTER_BYTES};
use super::refused;
use super::unpack::check_fit;

/// The length of a disk is a multiple of this.
pub const SECTOR_BYTES: u64 = 512;

/// Raw bytes whose length is known only at their end.
pub struct RawStream {
    pub input: Stream,
    pub footer: Footer,
    /// The least that the disk is known to hold.
    pub min_bytes: u64,
    /// Whether an end inside a sector is taken for truncation.
    pub needs_whole_sectors: bool,
    /// The size of the volume, if it exists.
    pub volume_bytes: Option<u64>,
}

/// Whether a stream ends with the footer of a fixed VHD, which is not part of the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Footer {
    Never,
    Possible,
    Required,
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
        match self.footer {
            Footer::Possible | Footer::Required if format::is_fixed_vhd_footer(&buffer, offset) => Ok(()),
            Footer::Required => Err(no_footer()),
            Footer::Possible | Footer::Never => {
                let length = offset + buffer.len() as u64;
                check_length(length, self.min_bytes)?;
                if self.needs_whole_sectors && !length.is_multiple_of(SECTOR_BYTES) {
                    return Err(refused(format!(
                        "it is truncated: it ends inside a sector, after {length} bytes; to import it anyway, use --format raw"
                    )));
                }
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

/// Refuses a raw image that ends before its last partition does, or before the length that an OVA gives.
pub(crate) fn check_length(length: u64, min_bytes: u64) -> io::Result<()> {
    if length >= min_bytes {
        return Ok(());
    }
    Err(refused(format!(
        "it is truncated: its partition table or descriptor needs {}, and {} bytes of that are missing; to import the \
         rest anyway, use --format raw",
        show_size(min_bytes),
        min_bytes - length
    )))
}

/// The error for a file that should be a fixed VHD.
pub(crate) fn no_footer() -> io::Error {
    refused("it has no VHD footer: it is truncated, or is raw (--format raw)")
}
