//! The input of an import: detects its format, unpacks it and reads it.
//!
//! A volume can hold any bytes, so its raw export can look like any image. A signature therefore counts only if the file's
//! name or an option says that the input is not raw.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use super::blocks::{BLOCK_BYTES, Blocks};
use super::changes::{Change, ChangeReader};
use super::file::{ImageFile, Stream, truncated};
use super::format::{self, HEAD_BYTES, ImageFormat, Promise, Signature, VHD_FOOTER_BYTES};
use super::length::{Evidence, ExpectedLength, recorded_bytes};
use super::lock::Stamps;
use super::ova::{Appliance, DiskFile};
use super::progress::Progress;
use super::qcow2::{self, ClusterMapping, Image, ImageError};
use super::qemu::{self, QemuImage};
use super::raw::{self, RawStream};
use super::unpack::Spool;
use super::{program, refused};
use crate::args::Sector;
use gemel_base::partitions::PartitionTable;
use gemel_image::BaseDigest;

/// The user's options for the input.
#[derive(Clone, Copy, Default)]
pub struct SourceOptions<'a> {
    pub format: Option<ImageFormat>,
    pub is_increment: bool,
    pub skips_base_check: bool,
    /// The length that a raw image must have.
    pub raw_bytes: Option<u64>,
    /// Which disk of an OVA.
    pub disk: Option<&'a str>,
    /// The size of the volume, if it exists.
    pub volume_bytes: Option<u64>,
}

/// An open input.
pub struct Source {
    pub format: ImageFormat,
    pub is_increment: bool,
    /// The sector size that the disk was written for, if the image or its partition table tells.
    pub sector: Option<Sector>,
    /// For an increment: the digest of its base, if recorded.
    recorded_base: Option<BaseDigest>,
    /// Whether backing files are still to be verified.
    needs_chain_check: bool,
    contents: Contents,
    stamps: Stamps,
}

enum Contents {
    Stream(RawStream),
    /// Raw bytes whose holes may be known.
    Raw(ImageFile),
    /// A plain qcow2 image, which needs no other program.
    Qcow2(Image),
    Qemu(QemuImage),
    Changes(ChangeReader<BufReader<Stream>>),
}

/// What is known about an input before its first bytes are read.
#[derive(Clone, Copy, Default)]
struct Expected<'a> {
    options: SourceOptions<'a>,
    promise: Promise,
    /// The layers of compression and archiving around it.
    depth: u32,
    is_in_appliance: bool,
    /// The length of the file according to an OVF descriptor. Exporters often get it wrong, so it counts only for a raw
    /// disk, which has no other protection against truncation.
    file_bytes: u64,
}

impl Source {
    /// Opens `path`; `-` is standard input.
    pub fn open(path: &Path, options: SourceOptions<'_>) -> io::Result<Self> {
        let promise = match options.format {
            None => Promise::of(path),
            Some(ImageFormat::Raw) if !options.is_increment => {
                Promise { is_compressed: Promise::of(path).is_compressed, ..Promise::default() }
            }
            Some(_) => Promise::default(),
        };
        let (expected, stamps) = (Expected { options, promise, ..Expected::default() }, Stamps::default());
        let source = if path == Path::new("-") {
            stamps.claim(&File::from(io::stdin().as_fd().try_clone_to_owned()?), Path::new("/dev/stdin"))?;
            Self::of_stream(Box::new(io::stdin()), expected)?
        } else {
            let kind = path.metadata()?.file_type();
            match kind.is_file() || kind.is_block_device() {
                true if options.format.is_none() && promise.extension.is_none() && !options.is_increment => {
                    Self::of_file(ImageFile::open(path, &stamps)?.of_guessed_format(), expected)?
                }
                true => Self::of_file(ImageFile::open(path, &stamps)?, expected)?,
                false => Self::of_stream(Box::new(File::open(path)?), expected)?,
            }
        };
        match options.format {
            Some(format) if format != source.format => Err(refused(format!(
                "its format is not {}; it appears to be {}",
                format.name(),
                source.format.name()
            ))),
            _ if options.is_increment && !source.is_increment => {
                Err(io::Error::other("it is a full image, not a change stream: omit --incremental"))
            }
            _ if options.disk.is_some() && source.format != ImageFormat::Ova => {
                Err(refused("--disk applies only to an OVA"))
            }
            _ if options.raw_bytes.is_some() && source.format != ImageFormat::Raw => {
                Err(refused("--size applies only to a raw image"))
            }
            _ => Ok(Self { stamps, needs_chain_check: !options.skips_base_check, ..source }),
        }
    }

    /// The disk size, rounded up to whole blocks; `None` if it is known only after reading.
    pub fn size_bytes(&self) -> Option<u64> {
        let size_bytes = match &self.contents {
            Contents::Stream(stream) => stream.length?.given_bytes?,
            Contents::Raw(file) => file.length,
            Contents::Qcow2(image) => image.size_bytes(),
            Contents::Qemu(image) => image.size_bytes(),
            Contents::Changes(reader) => reader.size_bytes(),
        };
        size_bytes.checked_next_multiple_of(BLOCK_BYTES).or(Some(u64::MAX))
    }

    /// The digest of an increment's base: as recorded, or computed from the backing file of another program's overlay.
    pub(crate) fn base_digest(&self) -> io::Result<BaseDigest> {
        let digest = match (self.recorded_base, &self.contents) {
            (None, Contents::Qemu(image)) if !image.is_export() => image.backing_digest()?,
            (recorded, _) => recorded,
        };
        digest.ok_or_else(|| {
            refused(format!(
                "it records no hash of its base, and has no backing file to prove that the volume matches: {}",
                super::base::OVERRIDE
            ))
        })
    }

    /// Verifies the backing files, which reads all of them. [`Self::read`] does so if this was not called.
    pub fn check_chain(&mut self) -> io::Result<()> {
        match &self.contents {
            Contents::Qemu(image) if std::mem::take(&mut self.needs_chain_check) => image.check_chain(),
            _ => Ok(()),
        }
    }

    /// Passes all contents to `put`. Returns the end of the last range, and the bytes of data.
    pub fn read(
        mut self,
        progress: Progress,
        put: &mut dyn FnMut(Change) -> io::Result<()>,
    ) -> io::Result<(u64, u64)> {
        self.check_chain()?;
        let mut blocks = Blocks::new(self.is_increment, progress, put);
        match self.contents {
            Contents::Stream(stream) => stream.read(&mut blocks)?,
            Contents::Raw(file) => raw::read_file(&file, &mut blocks)?,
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
        self.stamps.check_unchanged()?;
        blocks.finish()
    }

    /// A full image whose disk begins with `head`.
    fn whole(format: ImageFormat, contents: Contents, head: &[u8]) -> Self {
        let sector = PartitionTable::find(head).map(|table| Sector::logical(table.sector_bytes));
        Self {
            format,
            is_increment: false,
            sector,
            recorded_base: None,
            needs_chain_check: false,
            contents,
            stamps: Stamps::default(),
        }
    }

    fn of_stream(mut input: Stream, expected: Expected<'_>) -> io::Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        let (signature, options) = (expected.signature(&head, None)?, expected.options);
        let input: Stream = Box::new(Cursor::new(head.clone()).chain(input));
        match signature {
            Signature::Compressed(compression) => {
                let promise = Promise { is_compressed: false, ..expected.promise };
                let inner = Expected { promise, depth: expected.depth + 1, file_bytes: 0, ..expected };
                Self::of_stream(Box::new(program::decompress(compression, input)?), inner)
            }
            Signature::Changes => {
                let reader = ChangeReader::new(BufReader::new(input))?;
                let (recorded_base, contents) = (reader.base(), Contents::Changes(reader));
                Ok(Self { is_increment: true, recorded_base, ..Self::whole(ImageFormat::Raw, contents, &[]) })
            }
            Signature::Image(ImageFormat::Raw) if options.format != Some(ImageFormat::Vhd) => {
                let (format, length) = match expected.is_vhd() {
                    true => (ImageFormat::Vhd, None),
                    false => (ImageFormat::Raw, Some(expected.length(&head, false))),
                };
                let stream = RawStream { input, length, volume_bytes: options.volume_bytes };
                Ok(Self::whole(format, Contents::Stream(stream), &head))
            }
            Signature::Image(ImageFormat::Ova) => Self::of_appliance(
                &Appliance::of_stream(input, options.disk, options.volume_bytes)?,
                expected,
            ),
            // The other formats need random access.
            _ => Self::of_file(Spool::unpack(input, options.volume_bytes)?, expected),
        }
    }

    fn of_file(mut file: ImageFile, expected: Expected<'_>) -> io::Result<Self> {
        let (head, data_bytes) = (file.head()?, file.length.saturating_sub(VHD_FOOTER_BYTES as u64));
        let has_footer = expected.is_container()
            && !expected.promise.is_raw
            && format::is_fixed_vhd_footer(&file.bytes_at(data_bytes, VHD_FOOTER_BYTES as u64)?, data_bytes);
        // A fixed VHD begins with the guest's data, which may look like anything.
        if has_footer && (expected.is_vhd() || format::signature(&head) == Signature::Image(ImageFormat::Raw))
        {
            file.length = data_bytes;
            return Ok(Self::whole(ImageFormat::Vhd, Contents::Raw(file), &head));
        }
        match expected.signature(&head, Some(file.length))? {
            Signature::Image(ImageFormat::Raw) if expected.is_vhd() => Err(raw::no_footer()),
            Signature::Image(ImageFormat::Raw) => {
                expected.length(&head, file.is_device()).check(file.length)?;
                // Every device can hold a copy of a disk with 512-byte sectors, so only the larger size is a hint.
                let of_device = file.sector_bytes().filter(|bytes| *bytes == 4096).map(Sector::logical);
                let source = Self::whole(ImageFormat::Raw, Contents::Raw(file), &head);
                Ok(Self { sector: source.sector.or(of_device), ..source })
            }
            Signature::Image(ImageFormat::Ova) => Self::of_appliance(&Appliance::of_file(file)?, expected),
            Signature::Image(format) => Self::of_image(file, format, expected.options.is_increment),
            _ => Self::of_stream(Box::new(file), expected),
        }
    }

    fn of_appliance(appliance: &Appliance, outer: Expected<'_>) -> io::Result<Self> {
        let (disk, file) = appliance.disk(outer.options.disk)?;
        let promise = Promise::of(Path::new(&disk.href));
        let expected = Expected {
            options: SourceOptions { volume_bytes: outer.options.volume_bytes, ..SourceOptions::default() },
            promise: Promise { is_compressed: promise.is_compressed || disk.is_compressed, ..promise },
            depth: outer.depth + 1,
            is_in_appliance: true,
            file_bytes: disk.file_bytes.unwrap_or(0),
        };
        let source = match file {
            DiskFile::Whole(file) => Self::of_file(file, expected),
            DiskFile::Chunks(input) => Self::of_stream(input, expected),
        };
        let in_disk =
            |error: io::Error| io::Error::new(error.kind(), format!("its disk {:?}: {error}", disk.href));
        Ok(Self { format: ImageFormat::Ova, ..source.map_err(in_disk)? })
    }

    fn of_image(file: ImageFile, format: ImageFormat, wants_increment: bool) -> io::Result<Self> {
        let mut is_increment = wants_increment && matches!(format, ImageFormat::Qcow2 | ImageFormat::Vmdk);
        let (mut recorded_base, mut recorded_sector, mut plain) = (None, None, None);
        if format == ImageFormat::Qcow2 {
            let image = Image::open(&file)?;
            (recorded_base, recorded_sector) = (image.base(), image.sector());
            // Other programs write increments that name no backing file, but gemel does not.
            is_increment &= !image.is_export() || recorded_base.is_some() || image.backing().is_some();
            // Another program's increment is checked against its backing file, if that is there.
            let needs_backing = image.backing().is_some_and(|name| {
                !is_increment || !image.is_export() && file.open_referenced(name).is_ok()
            });
            match image.check() {
                Ok(()) if !needs_backing => {
                    qemu::check_if_installed(&file)?;
                    plain = Some(image)
                }
                Ok(()) | Err(ImageError::NeedsQemu) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let (head, contents) = match plain {
            Some(image) => (image.head()?, Contents::Qcow2(image)),
            None => {
                let image = QemuImage::open(file, format)?;
                if let Some(child) = image.child() {
                    gemel_service::terminal::notice(&format!(
                        "warning: {} is a snapshot of this disk, and holds what was written later: import the newest snapshot for the current contents",
                        child.display()
                    ));
                }
                let image = if is_increment { image } else { image.with_backing_files()? };
                (image.head()?, Contents::Qemu(image))
            }
        };
        let source = Self::whole(format, contents, &head);
        Ok(Self { is_increment, recorded_base, sector: recorded_sector.or(source.sector), ..source })
    }
}

impl Expected<'_> {
    /// What the input is. `length` is not known of a stream.
    fn signature(&self, head: &[u8], length: Option<u64>) -> io::Result<Signature> {
        const AS_RAW: &str = "import its bytes unchanged with --format raw";
        match (format::signature(head), self.promise.container()) {
            _ if head.is_empty() => Err(refused("it is empty")),
            (signature @ Signature::Compressed(_), _) if self.is_raw() && self.promise.is_compressed => {
                Ok(signature)
            }
            _ if self.is_raw() => Ok(Signature::Image(ImageFormat::Raw)),
            _ if self.depth > MAX_WRAPPINGS => {
                Err(refused("it has too many layers of compression or archiving: unpack it first"))
            }
            (Signature::Image(ImageFormat::Ova), _) if self.is_in_appliance => {
                Err(refused("it contains another archive"))
            }
            (Signature::Unsupported(what), _) => {
                Err(refused(format!("it is {what}: unpack or convert it first, or {AS_RAW}")))
            }
            (Signature::Text, _) => Err(refused(format!(
                "it is a web page or other text, and not a disk image: repeat the download, or {AS_RAW}"
            ))),
            (Signature::Image(ImageFormat::Raw), Some(container)) => Err(refused(format!(
                "it should be {container}, but does not begin like one: repeat the download or the copy, or {AS_RAW}"
            ))),
            (Signature::Changes, _) if !self.options.is_increment => Err(refused(format!(
                "it is a change stream: apply it to its base with --incremental, or {AS_RAW}"
            ))),
            (signature @ (Signature::Image(ImageFormat::Raw) | Signature::Changes), _) => Ok(signature),
            (Signature::Compressed(_) | Signature::Image(_), None) if self.promise.is_raw => Err(refused(
                "its name says that it is raw, but it begins like another format, which a guest can imitate: \
                 import it with --format raw, or give it the extension of its real format",
            )),
            (signature, _) if self.is_container() => Ok(signature),
            (signature @ Signature::Compressed(_), _) if self.promise.is_compressed => Ok(signature),
            (Signature::Compressed(compression), _) => Err(refused(format!(
                "it is compressed with {0}, or is a raw image of a disk that holds such data: pipe it through \
                 `{0} -dc`, or {AS_RAW}",
                compression.program().0
            ))),
            (signature @ Signature::Image(format), _) => match qcow2::recorded_length(head) {
                Some(recorded) if length.is_none_or(|length| length == recorded) => Ok(signature),
                Some(recorded) if length < Some(recorded) => Err(truncated()),
                _ => Err(refused(format!(
                    "it is a {0} image, or a raw image of a disk that holds one: say which with --format {0} or \
                     --format raw",
                    format.name()
                ))),
            },
        }
    }

    /// Whether the options ask for the bytes as they are.
    fn is_raw(&self) -> bool {
        self.options.format == Some(ImageFormat::Raw) && !self.options.is_increment
    }

    /// Whether anything but the input's own bytes says that it has a format.
    fn is_container(&self) -> bool {
        let is_named = self.options.format.is_some() || self.promise.extension.is_some();
        !self.is_raw() && (is_named || self.options.is_increment || self.is_in_appliance)
    }

    fn is_vhd(&self) -> bool {
        self.options.format == Some(ImageFormat::Vhd) || self.promise.is_vhd()
    }

    fn length(&self, head: &[u8], is_device: bool) -> ExpectedLength {
        let evidence = match self.options.volume_bytes {
            _ if is_device || self.is_in_appliance => Evidence::Container,
            Some(volume_bytes) => Evidence::Volume(volume_bytes),
            None if self.is_raw() || self.promise.is_raw => Evidence::Declaration,
            None => Evidence::None,
        };
        let min_bytes = recorded_bytes(head).max(self.file_bytes);
        ExpectedLength { given_bytes: self.options.raw_bytes, min_bytes, evidence }
    }
}

/// The maximum nesting, as in a compressed OVA with a compressed disk.
const MAX_WRAPPINGS: u32 = 3;
