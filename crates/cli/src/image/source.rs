//! The input of an import: detects its format, unpacks it and reads it.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;

use super::blocks::{BLOCK_BYTES, Blocks, PIECE_BYTES};
use super::changes::{Change, ChangeReader};
use super::file::ImageFile;
use super::format::{self, HEAD_BYTES, ImageFormat, Signature, VHD_FOOTER_BYTES};
use super::progress::Progress;
use super::qcow2::{ClusterMapping, Image, ImageError};
use super::qemu::QemuImage;
use super::{program, refused};

/// The user's options for the input.
#[derive(Clone, Copy)]
pub struct SourceOptions<'a> {
    pub format: Option<ImageFormat>,
    pub is_increment: bool,
    /// Which disk of an OVA.
    pub disk: Option<&'a str>,
}

/// An open input.
pub struct Source {
    pub format: ImageFormat,
    pub is_increment: bool,
    /// For an increment: the digest of its base, if recorded.
    recorded_base: Option<u64>,
    contents: Contents,
}

type Stream = Box<dyn Read + Send>;

enum Contents {
    /// Raw bytes. If `may_be_vhd` is set, a trailing fixed VHD footer is dropped.
    Stream {
        input: Stream,
        may_be_vhd: bool,
    },
    /// Raw bytes whose holes may be known.
    Raw(ImageFile),
    /// A plain qcow2 image, which needs no other program.
    Qcow2(Image),
    Qemu(QemuImage),
    Changes(ChangeReader<BufReader<Stream>>),
}

impl Source {
    /// Opens `path`; `-` is standard input.
    pub fn open(path: &Path, wanted: SourceOptions<'_>) -> io::Result<Self> {
        let source = if path == Path::new("-") {
            Self::of_stream(Box::new(io::stdin()), wanted, 0)?
        } else {
            let file = File::open(path)?;
            let kind = file.metadata()?.file_type();
            match kind.is_file() || kind.is_block_device() {
                true => Self::of_file(ImageFile::new(file, path)?, wanted, 0)?,
                false => Self::of_stream(Box::new(file), wanted, 0)?,
            }
        };
        let is_named_vhd = wanted.format.is_none() && format::by_name(path) == (Some(ImageFormat::Vhd), None);
        match wanted.format {
            Some(format) if format != source.format => Err(refused(format!(
                "its format is not {}; it appears to be {}",
                format.name(),
                source.format.name()
            ))),
            None if is_named_vhd && source.format == ImageFormat::Raw => {
                Err(refused("it has no VHD footer: it is truncated, or is raw (--format raw)"))
            }
            _ if wanted.is_increment && !source.is_increment => {
                Err(io::Error::other("it is a full image, not a change stream: omit --incremental"))
            }
            _ if wanted.disk.is_some() && source.format != ImageFormat::Ova => {
                Err(refused("--disk applies only to an OVA"))
            }
            _ => Ok(source),
        }
    }

    /// The disk size, rounded up to whole blocks; `None` if it is known only after reading.
    pub fn size_bytes(&self) -> Option<u64> {
        let size_bytes = match &self.contents {
            Contents::Stream { .. } => return None,
            Contents::Raw(file) => file.length,
            Contents::Qcow2(image) => image.size_bytes(),
            Contents::Qemu(image) => image.size_bytes(),
            Contents::Changes(reader) => reader.size_bytes(),
        };
        size_bytes.checked_next_multiple_of(BLOCK_BYTES).or(Some(u64::MAX))
    }

    /// The digest of an increment's base: as recorded, or computed from its backing file.
    pub fn base_digest(&self) -> io::Result<Option<u64>> {
        let (None, Contents::Qemu(image)) = (self.recorded_base, &self.contents) else {
            return Ok(self.recorded_base);
        };
        let Some(base) = image.base() else { return Ok(None) };
        let (mut digest, end) = (0u64, image.size_bytes().next_multiple_of(BLOCK_BYTES));
        let mut add = |change| {
            if let Change::Data(offset, data) = change {
                let within = end.saturating_sub(offset).min(data.len() as u64) as usize;
                digest =
                    digest.wrapping_add(gemel_volume::digest::of_data(offset / BLOCK_BYTES, &data[..within]));
            }
            Ok(())
        };
        let mut blocks = Blocks::new(false, Progress::new("reading the base:", base.size_bytes()), &mut add);
        base.read(&mut blocks)?;
        blocks.finish()?;
        Ok(Some(digest))
    }

    /// Passes all contents to `put`. Returns the end of the last range, and the bytes of data.
    pub fn read(
        self,
        progress: Progress,
        put: &mut dyn FnMut(Change) -> io::Result<()>,
    ) -> io::Result<(u64, u64)> {
        let mut blocks = Blocks::new(self.is_increment, progress, put);
        match self.contents {
            Contents::Stream { input, may_be_vhd } => read_stream(input, may_be_vhd, &mut blocks)?,
            Contents::Raw(file) => read_raw(&file, &mut blocks)?,
            Contents::Qemu(image) => image.read(&mut blocks)?,
            Contents::Qcow2(image) => image.parts(|offset, part| match part {
                ClusterMapping::Zeros { length } => blocks.zeros(offset, length),
                ClusterMapping::Data { at, length } => blocks.data(offset, &image.read(at, length)?),
                ClusterMapping::Compressed => Err(ImageError::NeedsQemu.into()),
            })?,
            Contents::Changes(mut reader) => {
                while let Some(change) = reader.next()? {
                    match change {
                        Change::Data(offset, data) => blocks.data(offset, &data)?,
                        Change::Zeros(offset, length) => blocks.zeros(offset, length)?,
                    }
                }
            }
        }
        blocks.finish()
    }

    fn whole(format: ImageFormat, contents: Contents) -> Self {
        Self { format, is_increment: false, recorded_base: None, contents }
    }

    fn of_stream(mut input: Stream, wanted: SourceOptions<'_>, depth: u32) -> io::Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        let signature = wanted.signature(&head, depth)?;
        let input: Stream = Box::new(Cursor::new(head).chain(input));
        match signature {
            Signature::Compressed(compression) => {
                Self::of_stream(Box::new(program::decompress(compression, input)?), wanted, depth + 1)
            }
            Signature::Changes => {
                let reader = ChangeReader::new(BufReader::new(input))?;
                if reader.base().is_none() && !wanted.is_increment {
                    return Err(refused("it is a change stream: apply it to its base with --incremental"));
                }
                let (recorded_base, contents) = (reader.base(), Contents::Changes(reader));
                Ok(Self { format: ImageFormat::Raw, is_increment: true, recorded_base, contents })
            }
            Signature::Image(ImageFormat::Raw) if wanted.format != Some(ImageFormat::Vhd) => Ok(Self::whole(
                ImageFormat::Raw,
                Contents::Stream { input, may_be_vhd: wanted.format.is_none() },
            )),
            // The other formats need random access.
            _ => Self::of_file(ImageFile::unpacked(input)?, wanted, depth),
        }
    }

    fn of_file(mut file: ImageFile, wanted: SourceOptions<'_>, depth: u32) -> io::Result<Self> {
        let Signature::Image(format) = wanted.signature(&file.head()?, depth)? else {
            return Self::of_stream(file.into_stream()?, wanted, depth);
        };
        match format {
            ImageFormat::Raw => {
                let data_bytes = file.length.saturating_sub(VHD_FOOTER_BYTES as u64);
                let footer = file.bytes(data_bytes, VHD_FOOTER_BYTES as u64)?;
                if wanted.format == Some(ImageFormat::Raw)
                    || !format::is_fixed_vhd_footer(&footer, data_bytes)
                {
                    return Ok(Self::whole(ImageFormat::Raw, Contents::Raw(file)));
                }
                file.length = data_bytes;
                Ok(Self::whole(ImageFormat::Vhd, Contents::Raw(file)))
            }
            ImageFormat::Ova if file.offset > 0 => Err(refused("it contains another archive")),
            ImageFormat::Ova => {
                let inner = SourceOptions { format: None, is_increment: false, disk: None };
                let disk = Self::of_file(file.disk_of_appliance(wanted.disk)?, inner, depth + 1)?;
                Ok(Self { format, ..disk })
            }
            _ => Self::of_image(file, format, wanted.is_increment),
        }
    }

    fn of_image(file: ImageFile, format: ImageFormat, wants_increment: bool) -> io::Result<Self> {
        let is_increment = wants_increment && matches!(format, ImageFormat::Qcow2 | ImageFormat::Vmdk);
        let mut recorded_base = None;
        if format == ImageFormat::Qcow2 {
            let image = Image::open(&file)?;
            recorded_base = image.base();
            // Without a recorded base, an increment is checked against its backing file, if that is there.
            let needs_backing = image.backing().is_some_and(|name| {
                !is_increment || recorded_base.is_none() && file.open_referenced(name).is_ok()
            });
            match image.check() {
                Ok(()) if !needs_backing => {
                    return Ok(Self {
                        format,
                        is_increment,
                        recorded_base,
                        contents: Contents::Qcow2(image),
                    });
                }
                Ok(()) | Err(ImageError::NeedsQemu) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let image = QemuImage::open(file, format)?;
        let image = if is_increment { image } else { image.with_backing_files()? };
        Ok(Self { format, is_increment, recorded_base, contents: Contents::Qemu(image) })
    }
}

impl SourceOptions<'_> {
    fn signature(&self, head: &[u8], depth: u32) -> io::Result<Signature> {
        match format::signature(head) {
            _ if head.is_empty() => Err(refused("it is empty")),
            _ if self.format == Some(ImageFormat::Raw) && !self.is_increment => {
                Ok(Signature::Image(ImageFormat::Raw))
            }
            _ if depth > MAX_WRAPPINGS => {
                Err(refused("it has too many layers of compression or archiving: unpack it first"))
            }
            Signature::Unsupported(what) => Err(refused(format!(
                "it is {what}: unpack or convert it first, or import its bytes unchanged with --format raw"
            ))),
            signature => Ok(signature),
        }
    }
}

fn read_stream(mut input: Stream, may_be_vhd: bool, blocks: &mut Blocks<'_>) -> io::Result<()> {
    let (mut offset, mut buffer) = (0, Vec::new());
    while input.by_ref().take(PIECE_BYTES).read_to_end(&mut buffer)? > 0 {
        // Hold back the last bytes until it is known whether they are a footer.
        let ready = buffer.len().saturating_sub(VHD_FOOTER_BYTES);
        blocks.data(offset, &buffer[..ready])?;
        buffer.drain(..ready);
        offset += ready as u64;
    }
    if may_be_vhd && format::is_fixed_vhd_footer(&buffer, offset) {
        Ok(())
    } else {
        blocks.data(offset, &buffer)
    }
}

fn read_raw(image: &ImageFile, blocks: &mut Blocks<'_>) -> io::Result<()> {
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

/// The maximum nesting, as in a compressed OVA with a compressed disk.
const MAX_WRAPPINGS: u32 = 3;
