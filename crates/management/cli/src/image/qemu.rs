//! Reads and creates images with QEMU's tools. Every format and backing file is passed explicitly, so QEMU never probes
//! a format or follows a backing file by itself.

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::{Value, json};

use super::blocks::{BLOCK_BYTES, Blocks, PIECE_BYTES};
use super::changes::Change;
use super::file::{ImageFile, truncated};
use super::format::{self, HEAD_BYTES, ImageFormat, Signature};
use super::length::recorded_bytes;
use super::nbd::NbdImage;
use super::program::{Program, ProgramOutput};
use super::progress::Progress;
use super::qcow2::{Image, ImageError};
use super::vmdk::Descriptor;
use super::{base, header, refused};
use gemel_image::BaseDigest;
use gemel_volume::digest::Digest;

/// An image, and the part of its backing chain that has been added.
pub struct QemuImage {
    /// From the top down.
    layers: Vec<Layer>,
}

struct Layer {
    file: ImageFile,
    format: ImageFormat,
    descriptor: Option<Descriptor>,
    info: Info,
    /// Its header, if gemel exported it.
    export: Option<Image>,
}

/// From `qemu-img info`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Info {
    virtual_size: u64,
    backing_filename: Option<String>,
    backing_filename_format: Option<String>,
}

/// From `qemu-img map`.
#[derive(Deserialize)]
struct MapEntry {
    start: u64,
    length: u64,
    depth: usize,
    present: Option<bool>,
    zero: bool,
    offset: Option<u64>,
}

impl QemuImage {
    /// Opens and checks one image, without its backing file.
    pub fn open(file: ImageFile, format: ImageFormat) -> io::Result<Self> {
        Ok(Self { layers: vec![Layer::open(file, format)?] })
    }

    /// Adds the backing files, down to the last one.
    pub(crate) fn with_backing_files(mut self) -> io::Result<Self> {
        while let Some(below) = self.layers.last().map_or(Ok(None), Layer::backing)? {
            if self.layers.len() == MAX_LAYERS {
                return Err(refused(format!(
                    "it has more than {MAX_LAYERS} backing files, or they form a loop"
                )));
            }
            self.layers.push(below);
        }
        Ok(self)
    }

    /// The digest of the image's backing chain, if it has one and the files are in its directory.
    pub fn backing_digest(&self) -> io::Result<Option<BaseDigest>> {
        let Ok(Some(below)) = self.layers[0].backing() else { return Ok(None) };
        let chain = Self { layers: vec![below] }.with_backing_files()?;
        chain.check_chain()?;
        digest(&chain.layers, self.size_bytes()).map(Some)
    }

    /// Refuses backing files that are not those which an export was made for. The topmost export's hash covers all
    /// layers below it. Other programs' overlays record only a name.
    pub fn check_chain(&self) -> io::Result<()> {
        let overlays = self.layers[..self.layers.len() - 1].iter().enumerate();
        let mut exports = overlays.filter_map(|(index, layer)| Some((index, layer, layer.export.as_ref()?)));
        let Some((index, layer, export)) = exports.next() else { return Ok(()) };
        let name = export.backing().unwrap_or_default();
        let Some(hash) = export.base().and_then(|base| base.hash) else {
            return Err(refused(format!(
                "no hash was recorded of its backing file {name:?}, so that cannot be verified: {}",
                base::OVERRIDE
            )));
        };
        if digest(&self.layers[index + 1..], layer.info.virtual_size)?.hash != Some(hash) {
            return Err(refused(format!(
                "its backing file {name:?} does not match the base that the increment was exported from: that file, or \
                 one below it, was replaced or changed. Put the original files back"
            )));
        }
        Ok(())
    }

    /// Whether gemel exported the topmost layer.
    pub fn is_export(&self) -> bool {
        self.layers[0].export.is_some()
    }

    /// A VMDK snapshot beside the image that has newer contents of its disk.
    pub fn child(&self) -> Option<PathBuf> {
        let top = &self.layers[0];
        top.descriptor.as_ref()?.child_in(top.file.folder()?)
    }

    /// Bytes of the disk.
    pub fn size_bytes(&self) -> u64 {
        self.layers[0].info.virtual_size
    }

    /// The first bytes of the disk.
    pub fn head(&self) -> io::Result<Vec<u8>> {
        let mut head = vec![0; self.size_bytes().min(HEAD_BYTES) as usize];
        if !head.is_empty() {
            NbdImage::open(&["--read-only", &name(&self.layers)?])?.read(0, &mut head)?;
        }
        Ok(head)
    }

    /// Passes the contents of the layers to `blocks`.
    pub fn read(&self, blocks: &mut Blocks<'_>) -> io::Result<()> {
        read(&self.layers, blocks)
    }
}

impl Layer {
    fn open(file: ImageFile, format: ImageFormat) -> io::Result<Self> {
        let descriptor = (format == ImageFormat::Vmdk).then(|| Descriptor::read(&file)).transpose()?;
        header::check(&file, format)?;
        let qcow2 = (format == ImageFormat::Qcow2).then(|| Image::open(&file)).transpose()?;
        match qcow2.as_ref().map_or(Ok(()), Image::check) {
            Ok(()) | Err(ImageError::NeedsQemu) => {}
            Err(error) => return Err(error.into()),
        }
        let name = format!("json:{}", options(&file, format, Value::Null)?);
        let info =
            io::read_to_string(qemu_img_output(&["info", "--output=json", &name])?).map_err(damaged)?;
        if matches!(format, ImageFormat::Qcow2 | ImageFormat::Vmdk) {
            check(qemu_img(&["check", "-q", &name], Stdio::null())?)?;
        }
        let info: Info = serde_json::from_str(&info)?;
        if let Some(descriptor) = &descriptor {
            descriptor.check_size(info.virtual_size)?;
        }
        Ok(Self { file, format, descriptor, info, export: qcow2.filter(Image::is_export) })
    }

    fn backing(&self) -> io::Result<Option<Self>> {
        let name = match &self.descriptor {
            Some(descriptor) => descriptor.parent()?,
            None => self.info.backing_filename.as_deref(),
        };
        let Some(name) = name else { return Ok(None) };
        let file = self.file.open_referenced(name).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => refused(format!(
                "it has a backing file, and {error}: copy the file there, or use --incremental"
            )),
            _ => error,
        })?;
        let declared =
            self.descriptor.as_ref().map(|_| "vmdk").or(self.info.backing_filename_format.as_deref());
        let format = match (declared, format::signature(&file.head()?)) {
            (Some("raw"), _) => ImageFormat::Raw,
            (declared, Signature::Image(format))
                if format != ImageFormat::Ova
                    && declared.is_none_or(|declared| declared == format.driver()) =>
            {
                format
            }
            _ => return Err(refused(format!("its backing file {name:?} has an unexpected format"))),
        };
        if format == ImageFormat::Raw {
            let head = file.head()?;
            if head.is_empty()
                || format::signature(&head) == Signature::Text
                || file.length < recorded_bytes(&head)
            {
                return Err(refused(format!(
                    "its backing file {name:?} is truncated, or is not a disk image"
                )));
            }
        }
        let below = Self::open(file, format)?;
        match (&self.descriptor, &below.descriptor) {
            (Some(child), Some(parent)) if !parent.is_parent_of(child) => Err(refused(format!(
                "{name:?} is not its parent, or was written to after the snapshot: the content IDs differ"
            ))),
            _ => Ok(Some(below)),
        }
    }
}

/// Passes the contents of a chain to `blocks`.
fn read(layers: &[Layer], blocks: &mut Blocks<'_>) -> io::Result<()> {
    let name = name(layers)?;
    let (mut image, mut buffer) = (NbdImage::open(&["--read-only", &name])?, vec![0; PIECE_BYTES as usize]);
    // One entry per line. A large image has millions.
    for line in BufReader::new(qemu_img_output(&["map", "--output=json", &name])?).lines() {
        let line = line?;
        let line = line.trim_matches(['[', ']', ',', ' ']);
        if line.is_empty() {
            continue;
        }
        let entry: MapEntry = serde_json::from_str(line)?;
        if entry.zero {
            let too_old = || io::Error::other("this increment needs qemu-img 6.1 or later");
            if blocks.is_increment() && entry.present.ok_or_else(too_old)? {
                blocks.zeros(entry.start, entry.length)?;
            }
            continue;
        }
        // QEMU reads zeros beyond the end of a file.
        let has_extents = |layer: &Layer| layer.descriptor.as_ref().is_some_and(|found| found.has_extents);
        let layer = layers.get(entry.depth).filter(|layer| !has_extents(layer));
        if layer
            .zip(entry.offset)
            .is_some_and(|(layer, at)| at + entry.length > layer.file.length.next_multiple_of(512))
        {
            return Err(truncated());
        }
        let end = entry.start + entry.length;
        for offset in (entry.start..end).step_by(buffer.len()) {
            let data = &mut buffer[..(end - offset).min(PIECE_BYTES) as usize];
            image.read(offset, data).map_err(damaged)?;
            blocks.data(offset, data)?;
        }
    }
    Ok(())
}

/// The digest of the first `size_bytes` of a chain.
fn digest(layers: &[Layer], size_bytes: u64) -> io::Result<BaseDigest> {
    let (mut digest, end) = (Digest::default(), size_bytes.next_multiple_of(BLOCK_BYTES));
    let mut add = |change| {
        if let Change::Data(offset, data) = change {
            let within = end.saturating_sub(offset).min(data.len() as u64) as usize;
            digest += Digest::of(offset / BLOCK_BYTES, &data[..within]);
        }
        Ok(())
    };
    let progress = Progress::new("reading the base:", layers[0].info.virtual_size);
    let mut blocks = Blocks::new(false, progress, &mut add);
    read(layers, &mut blocks)?;
    blocks.finish()?;
    Ok(base::recorded(&digest))
}

/// QEMU's name for a chain.
fn name(layers: &[Layer]) -> io::Result<String> {
    let mut layers = layers.iter().rev();
    let options = layers.try_fold(Value::Null, |below, layer| options(&layer.file, layer.format, below))?;
    Ok(format!("json:{options}"))
}

/// Checks the reference counts of a qcow2 image that can be read without QEMU.
pub(crate) fn check_if_installed(file: &ImageFile) -> io::Result<()> {
    let name = format!("json:{}", options(file, ImageFormat::Qcow2, Value::Null)?);
    qemu_img(&["check", "-q", &name], Stdio::null()).map_or(Ok(()), check)
}

fn check(mut program: Program) -> io::Result<()> {
    // 3: clusters are leaked, which does no harm.
    program.finish(&[0, 3]).map_err(damaged)
}

/// Leaves out the options that QEMU quotes before its reason.
fn damaged(error: io::Error) -> io::Error {
    let text = error.to_string();
    let reason = text.rsplit_once("}': ").map_or(&*text, |(_, reason)| reason);
    io::Error::other(format!("the image is damaged or truncated ({reason})"))
}

/// Creates an empty image, and opens it for writing.
pub fn create(path: &Path, format: ImageFormat, size_bytes: u64) -> io::Result<NbdImage> {
    let path = std::path::absolute(path)?;
    let path = path.to_str().ok_or_else(|| refused("the path is not UTF-8"))?;
    let mut settings = format!("size={size_bytes}");
    if format == ImageFormat::Vhd {
        // Otherwise the size is rounded to whole cylinders.
        settings.push_str(",force_size=on");
    }
    qemu_img(&["create", "-q", "-f", format.driver(), "-o", &settings, path], Stdio::null())?.finish(&[0])?;
    NbdImage::open(&["--format", format.driver(), path])
}

fn options(file: &ImageFile, format: ImageFormat, backing: Value) -> io::Result<Value> {
    let mut options = json!({ "driver": format.driver(), "file": file.options()?, "backing": backing });
    if format == ImageFormat::Vhd {
        options["force_size_calc"] = header::vhd_size(&file.head()?).1.into();
    }
    Ok(options)
}

fn qemu_img(arguments: &[&str], output: Stdio) -> io::Result<Program> {
    let mut command = Command::new("qemu-img");
    command.args(arguments).stdin(Stdio::null()).stdout(output);
    Program::start(command, ("qemu-img", "qemu-utils"))
}

fn qemu_img_output(arguments: &[&str]) -> io::Result<ProgramOutput> {
    qemu_img(arguments, Stdio::piped())?.into_output()
}

const MAX_LAYERS: usize = 100;
