//! Recognizes image formats: by signature when a file is read, by name when one is written.

use std::path::Path;

use clap::ValueEnum;

/// The format of a disk image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ImageFormat {
    /// Raw disk image.
    Raw,
    /// QEMU, KVM, Proxmox.
    Qcow2,
    /// VMware.
    Vmdk,
    /// Hyper-V, Xen, Azure.
    #[value(alias = "vpc")]
    Vhd,
    /// Hyper-V.
    Vhdx,
    /// VirtualBox.
    Vdi,
    /// A virtual appliance; import only.
    Ova,
}

impl ImageFormat {
    /// The name on the command line, which is also the file extension.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "vmdk",
            Self::Vhd => "vhd",
            Self::Vhdx => "vhdx",
            Self::Vdi => "vdi",
            Self::Ova => "ova",
        }
    }

    /// The name of QEMU's block driver.
    pub fn driver(self) -> &'static str {
        if self == Self::Vhd { "vpc" } else { self.name() }
    }
}

/// A compression program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Gzip,
    Xz,
    Zstd,
    Bzip2,
}

impl Compression {
    fn by_extension(extension: &str) -> Option<Self> {
        match extension {
            "gz" => Some(Self::Gzip),
            "xz" => Some(Self::Xz),
            "zst" | "zstd" => Some(Self::Zstd),
            "bz2" => Some(Self::Bzip2),
            _ => None,
        }
    }

    /// The program, and the Debian package that provides it.
    pub fn program(self) -> (&'static str, &'static str) {
        match self {
            Self::Gzip => ("gzip", "gzip"),
            Self::Xz => ("xz", "xz-utils"),
            Self::Zstd => ("zstd", "zstd"),
            Self::Bzip2 => ("bzip2", "bzip2"),
        }
    }
}

/// The file type, according to the first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signature {
    /// [`ImageFormat::Raw`] where nothing is recognized, and [`ImageFormat::Ova`] for any tar archive.
    Image(ImageFormat),
    Compressed(Compression),
    /// gemel's own change stream.
    Changes,
    /// A recognized but unsupported type, with its description.
    Unsupported(&'static str),
    /// What a failed download leaves: a web page, or a short message.
    Text,
}

/// What a file's name says that it contains. Raw data has no signature, so anything damaged would pass for it.
#[derive(Clone, Copy, Default)]
pub struct Promise {
    /// The extension of a format or an archive other than raw.
    pub extension: Option<&'static str>,
    pub is_compressed: bool,
    /// It holds a guest's bytes, which may imitate any format.
    pub is_raw: bool,
}

impl Promise {
    /// The promise of a name such as `db.qcow2.zst`.
    pub fn of(path: &Path) -> Self {
        const CONTAINERS: [&str; 24] = [
            "qcow2", "qcow", "qcow3", "qed", "vmdk", "vhd", "vpc", "avhd", "vhdx", "avhdx", "vdi", "ova",
            "ovf", "xva", "vma", "tar", "tgz", "zip", "7z", "lz4", "lzo", "lzma", "lz", "e01",
        ];
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        // Downloaders add a query, a number or a mark.
        let is_added = |part: &&str| part.parse::<u32>().is_ok() || matches!(*part, "part" | "crdownload");
        let name = name.split('?').next().unwrap_or_default().trim_end();
        let mut parts = name.rsplit('.').skip_while(is_added).peekable();
        let is_compressed = parts.next_if(|part| Compression::by_extension(part).is_some()).is_some();
        let (extension, is_raw) = match (parts.next(), parts.next()) {
            // ESXi keeps a whole disk in this raw file.
            (Some("vmdk"), Some(stem)) if stem.ends_with("-flat") => (None, true),
            (Some(extension), Some(_)) => {
                (CONTAINERS.into_iter().find(|known| *known == extension), extension == "raw")
            }
            _ => (None, false),
        };
        Self { extension, is_compressed: is_compressed && name.contains('.'), is_raw }
    }

    /// Whether it is a VHD, which may begin with raw data.
    pub(crate) fn is_vhd(self) -> bool {
        matches!(self.extension, Some("vhd" | "vpc"))
    }

    /// What the file should be, if that cannot begin with raw data.
    pub fn container(self) -> Option<String> {
        match self.extension {
            _ if self.is_compressed => Some("a compressed file".to_owned()),
            _ if self.is_vhd() => None,
            extension => extension.map(|extension| format!("a .{extension} file")),
        }
    }
}

/// How many bytes tell what a file is: enough for a partition table with 4096-byte sectors.
pub(crate) const HEAD_BYTES: u64 = 24 << 10;
/// The shortest message of a web server: a status code.
const MIN_MESSAGE_BYTES: usize = 3;
/// Bytes of a VHD's footer.
pub(crate) const VHD_FOOTER_BYTES: usize = 512;

/// Recognizes a file by its first [`HEAD_BYTES`].
pub(crate) fn signature(head: &[u8]) -> Signature {
    use Signature::{Changes, Compressed, Image, Unsupported};
    const KNOWN: [(usize, &[u8], Signature); 29] = [
        (0, b"QFI\xfb", Image(ImageFormat::Qcow2)),
        (0, b"KDMV", Image(ImageFormat::Vmdk)),
        (0, b"COWD", Image(ImageFormat::Vmdk)),
        (0, b"conectix", Image(ImageFormat::Vhd)),
        (0, b"vhdxfile", Image(ImageFormat::Vhdx)),
        (64, b"\x7f\x10\xda\xbe", Image(ImageFormat::Vdi)),
        (257, b"ustar", Image(ImageFormat::Ova)),
        (0, b"gemelchg", Changes),
        (0, b"\x1f\x8b\x08", Compressed(Compression::Gzip)),
        (0, b"\xfd7zXZ\0", Compressed(Compression::Xz)),
        (0, b"\x28\xb5\x2f\xfd", Compressed(Compression::Zstd)),
        // The skippable frame with which pzstd begins.
        (0, b"\x50\x2a\x4d\x18", Compressed(Compression::Zstd)),
        (4, b"1AY&SY", Compressed(Compression::Bzip2)),
        (0, b"PK\x03\x04", Unsupported("a zip archive")),
        (0, b"7z\xbc\xaf\x27\x1c", Unsupported("a 7z archive")),
        (0, b"Rar!\x1a\x07", Unsupported("a RAR archive")),
        (0, b"\x04\x22\x4d\x18", Unsupported("compressed with lz4")),
        (0, b"\x89LZO\0", Unsupported("compressed with lzop")),
        (0, b"LZIP\x01", Unsupported("compressed with lzip")),
        (0, b"EVF\t\r\n\xff\0", Unsupported("an EnCase image")),
        (0, b"HTTP/1.", Unsupported("a download with its HTTP headers")),
        (0, b"HTTP/2 ", Unsupported("a download with its HTTP headers")),
        (0, b"VMA\0", Unsupported("a Proxmox backup")),
        (0, b"partclone-image", Unsupported("a Partclone image, as Clonezilla writes")),
        (0, b"\0ntfsclone-image", Unsupported("an ntfsclone image")),
        (0, b"QED\0", Unsupported("a QED image")),
        (0, b"WithoutFreeSpace", Unsupported("a Parallels image")),
        (0, b"WithouFreSpacExt", Unsupported("a Parallels image")),
        (0, b"\xbe\xba\xfe\xca\0\0\0\0", Unsupported("a VMDK extent without its descriptor")),
    ];
    let known =
        KNOWN.iter().find(|(at, magic, _)| head.get(*at..).is_some_and(|rest| rest.starts_with(magic)));
    match known {
        Some((_, _, signature)) => *signature,
        None if is_vmdk_descriptor(head) => Image(ImageFormat::Vmdk),
        None => text_signature(head).unwrap_or(Image(ImageFormat::Raw)),
    }
}

/// Recognizes markup, and any other text that is too short and uneven to be a disk.
fn text_signature(head: &[u8]) -> Option<Signature> {
    let text = gemel_service::text::decode_lossy(head);
    if text.contains(|c: char| c.is_ascii_control() && !c.is_ascii_whitespace()) {
        return None;
    }
    let mut start = text.trim_start().chars();
    let is_markup =
        start.next() == Some('<') && start.next().is_some_and(|c| c.is_alphabetic() || "!?".contains(c));
    let is_message = (head.len() as u64) < HEAD_BYTES
        && head.len() >= MIN_MESSAGE_BYTES
        && !head.len().is_multiple_of(512)
        && head.iter().any(|byte| byte.is_ascii_alphanumeric() && *byte != head[0]);
    match is_markup {
        true if text.contains("Envelope") => Some(Signature::Unsupported("an OVF descriptor")),
        _ => (is_markup || is_message).then_some(Signature::Text),
    }
}

/// Whether this is the beginning of the text file that lists a VMDK's extents.
fn is_vmdk_descriptor(head: &[u8]) -> bool {
    let text = gemel_service::text::decode_lossy(head);
    let text = text.trim_start();
    let first_setting = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    text.starts_with("# Disk DescriptorFile")
        || matches!(first_setting, Some("version=1" | "version=2" | "version=3"))
}

/// Whether this is the footer of a fixed VHD, which is `data_bytes` of raw data and then the footer.
pub(crate) fn is_fixed_vhd_footer(footer: &[u8], data_bytes: u64) -> bool {
    footer.len() == VHD_FOOTER_BYTES
        && footer.starts_with(b"conectix")
        && footer[48..56] == data_bytes.to_be_bytes()
        && footer[60..64] == 2u32.to_be_bytes()
}

/// Whether a member of an OVA is named like a disk.
pub(crate) fn is_disk_name(name: &str) -> bool {
    let name = name.strip_suffix(".gz").unwrap_or(name);
    by_name(Path::new(name)).0.is_some_and(|format| format != ImageFormat::Ova) || name.ends_with(".img")
}

/// The format and compression implied by a name such as `db.qcow2.zst`.
pub(crate) fn by_name(path: &Path) -> (Option<ImageFormat>, Option<Compression>) {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let mut extensions = name.split('.').skip(1).collect::<Vec<_>>().into_iter().rev().peekable();
    let compression = extensions.peek().and_then(|extension| Compression::by_extension(extension));
    let extension = extensions.nth(usize::from(compression.is_some()));
    (extension.and_then(|extension| ImageFormat::from_str(extension, true).ok()), compression)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_format_and_compression() {
        for (name, expected) in [
            ("a/db.qcow2", (Some(ImageFormat::Qcow2), None)),
            ("DB.VHDX", (Some(ImageFormat::Vhdx), None)),
            ("db.v2.raw.zst", (Some(ImageFormat::Raw), Some(Compression::Zstd))),
            ("db.gz", (None, Some(Compression::Gzip))),
            ("vmdk", (None, None)),
            ("db.qcow2.old", (None, None)),
        ] {
            assert_eq!(by_name(Path::new(name)), expected, "{name}");
        }
    }

    #[test]
    fn images_of_file_systems_are_not_raw() {
        for head in [&b"partclone-image\0"[..], b"\0ntfsclone-image\x0a\x01"] {
            assert!(matches!(signature(head), Signature::Unsupported(_)));
        }
    }

    #[test]
    fn short_and_blank_files_are_raw() {
        for head in [&b""[..], b"QF", b"QFI\0", &[b'a'; 100], &[0; 1024]] {
            assert_eq!(signature(head), Signature::Image(ImageFormat::Raw));
        }
        assert!(is_vmdk_descriptor(b"\xef\xbb\xbf# made by a tool\r\nversion=1\r\n"));
    }
}
