//! An image file, and the files that it refers to. Those must be inside the image's directory: otherwise an untrusted
//! image could copy any local file into a volume.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use super::format::{self, HEAD_BYTES};
use super::progress::Progress;
use super::refused;

/// A file, a block device, or a member of an archive.
pub struct ImageFile {
    pub file: File,
    /// Where the image begins in the file.
    pub offset: u64,
    pub length: u64,
    /// `None` if the image cannot refer to other files: it is in an archive, on a device, or unpacked.
    path: Option<PathBuf>,
}

impl ImageFile {
    /// The file that was opened as `path`.
    pub fn new(mut file: File, path: &Path) -> io::Result<Self> {
        let length = file.seek(SeekFrom::End(0))?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let path = folder.canonicalize()?.join(path.file_name().unwrap_or_default());
        let path = file.metadata()?.is_file().then_some(path);
        Ok(Self { file, offset: 0, length, path })
    }

    /// Copies a stream to an unnamed temporary file.
    pub fn unpacked(mut input: impl Read) -> io::Result<Self> {
        // /tmp is often in memory.
        let folder = std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from);
        let no_room = |error| {
            io::Error::other(format!(
                "cannot unpack it into {}: {error}; set TMPDIR to another directory",
                folder.display()
            ))
        };
        let mut file = tempfile::tempfile_in(&folder).map_err(no_room)?;
        let (mut progress, mut buffer) = (Progress::new("unpacking:", 0), vec![0; 1 << 20]);
        loop {
            match input.read(&mut buffer)? {
                0 => return Ok(Self { file, offset: 0, length: progress.done(), path: None }),
                count => {
                    file.write_all(&buffer[..count]).map_err(no_room)?;
                    progress.at(0, count as u64);
                }
            }
        }
    }

    /// Selects a disk image from an OVA: the named one, or the only one.
    pub fn disk_of_appliance(self, wanted: Option<&str>) -> io::Result<Self> {
        let mut members = Vec::new();
        (&self.file).rewind()?;
        for entry in tar::Archive::new(&self.file).entries_with_seek()? {
            let entry = entry?;
            if entry.header().entry_type().is_file() {
                members.push((entry.path()?.display().to_string(), entry.raw_file_position(), entry.size()));
            }
        }
        if members.iter().any(|(_, offset, length)| offset.saturating_add(*length) > self.length) {
            return Err(truncated());
        }
        if !members.iter().any(|(name, ..)| name.to_lowercase().ends_with(".ovf")) {
            return Err(refused("it is a tar archive and not an OVA: unpack it first, or use --format raw"));
        }
        members.retain(|(name, ..)| {
            let is_disk =
                format::by_name(Path::new(name)).0.is_some_and(|format| format != super::ImageFormat::Ova);
            is_disk || name.ends_with(".img")
        });
        let chosen: Vec<_> =
            members.iter().filter(|(name, ..)| wanted.is_none_or(|wanted| wanted == name)).collect();
        match chosen[..] {
            [&(_, offset, length)] => Ok(Self { file: self.file, offset, length, path: None }),
            _ if members.is_empty() => Err(refused("the appliance has no disk image")),
            _ => {
                let names: Vec<&str> = members.iter().map(|(name, ..)| name.as_str()).collect();
                Err(refused(format!("choose one of its disks with --disk: {}", names.join(", "))))
            }
        }
    }

    /// Up to `limit` bytes from `at` on.
    pub fn bytes(&self, at: u64, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.length.saturating_sub(at).min(limit) as usize];
        self.file.read_exact_at(&mut bytes, self.offset + at.min(self.length))?;
        Ok(bytes)
    }

    /// The first bytes, for recognizing the format.
    pub fn head(&self) -> io::Result<Vec<u8>> {
        self.bytes(0, HEAD_BYTES)
    }

    /// Reads the whole image as a stream.
    pub fn into_stream(mut self) -> io::Result<Box<dyn Read + Send>> {
        self.file.seek(SeekFrom::Start(self.offset))?;
        Ok(Box::new(self.file.take(self.length)))
    }

    /// QEMU's block device options for the image.
    pub fn options(&self) -> io::Result<serde_json::Value> {
        let by_descriptor = || format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd());
        let name = self.path.as_deref().and_then(Path::to_str).map_or_else(by_descriptor, str::to_owned);
        let driver = if self.file.metadata()?.file_type().is_block_device() { "host_device" } else { "file" };
        let file = serde_json::json!({ "driver": driver, "filename": name });
        Ok(match self.offset {
            0 => file,
            offset => {
                let size = self.length.next_multiple_of(512);
                serde_json::json!({ "driver": "raw", "offset": offset, "size": size, "file": file })
            }
        })
    }

    /// Opens a file that the image refers to.
    pub fn open_referenced(&self, name: &str) -> io::Result<Self> {
        let outside = || refused(format!("it needs the file {name:?}, which is not in its directory"));
        let folder = self.path.as_deref().and_then(Path::parent).ok_or_else(outside)?;
        // QEMU takes what comes before a colon for a protocol.
        let has_protocol = name.split('/').next().is_some_and(|first| first.contains(':'));
        let path = folder.join(name).canonicalize().map_err(|_| outside())?;
        if has_protocol || !path.starts_with(folder) || !path.is_file() {
            return Err(outside());
        }
        Self::new(File::open(&path)?, &path)
    }

    /// Checks the extents of a VMDK before QEMU opens them. Returns whether it has any in other files.
    pub fn check_vmdk_extents(&self) -> io::Result<bool> {
        let Some(descriptor) = self.vmdk_descriptor()? else { return Ok(false) };
        for extent in extents(&descriptor) {
            let file = self.open_referenced(extent.name)?;
            match extent.flat_bytes {
                Some(bytes) if bytes > file.length => {
                    return Err(io::Error::other(format!("its extent {:?} is truncated", extent.name)));
                }
                None if file.vmdk_descriptor()?.is_some() => {
                    return Err(refused(format!("its extent {:?} refers to further files", extent.name)));
                }
                _ => {}
            }
        }
        Ok(true)
    }

    /// The descriptor from which QEMU reads the extents. A sparse file with zero capacity only wraps a descriptor.
    fn vmdk_descriptor(&self) -> io::Result<Option<String>> {
        let mut head = self.head()?;
        head.resize(HEAD_BYTES as usize, 0);
        let number = |at: usize| head[at..].first_chunk().copied().map_or(0, u64::from_le_bytes);
        let at = match &head[..4] {
            b"KDMV" if number(12) == 0 => number(28) << 9,
            b"KDMV" | b"COWD" | b"\xbe\xba\xfe\xca" => return Ok(None),
            _ => 0,
        };
        Ok(Some(String::from_utf8_lossy(&self.bytes(at, 1 << 20)?).into_owned()))
    }
}

/// The error for a file that ends too early.
pub fn truncated() -> io::Error {
    io::Error::other("the file is truncated")
}

#[derive(Debug, PartialEq, Eq)]
struct Extent<'a> {
    name: &'a str,
    /// The minimum length of the file, unless it is sparse.
    flat_bytes: Option<u64>,
}

/// Finds everything that could be parsed as `SECTORS TYPE "NAME" OFFSET`. Like QEMU, it ignores line breaks.
fn extents(descriptor: &str) -> impl Iterator<Item = Extent<'_>> {
    descriptor.match_indices('"').filter_map(|(at, _)| {
        let mut before = descriptor[..at].split_whitespace().rev();
        let kind = before.next()?;
        let is_flat = kind.ends_with("FLAT") || kind.ends_with("VMFS");
        let (name, after) =
            descriptor[at + 1..].split_once(['"', '\n', '\r', '\0']).unwrap_or((&descriptor[at + 1..], ""));
        let sectors = |word: Option<&str>| word.and_then(|word| word.parse::<u64>().ok()).unwrap_or(0);
        let end = sectors(before.next()).saturating_add(sectors(after.split_whitespace().next()));
        (is_flat || kind.ends_with("SPARSE"))
            .then(|| Extent { name, flat_bytes: is_flat.then(|| end.saturating_mul(512)) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_are_found_however_they_are_laid_out() {
        let descriptor =
            "createType=\"monolithicFlat\"\nRW 8 FLAT \"a b\" 2\r\nRW\n9\nVMFSSPARSE\n\"/c\nddb.x = \"y\"";
        let expected =
            [Extent { name: "a b", flat_bytes: Some(5120) }, Extent { name: "/c", flat_bytes: None }];
        assert_eq!(extents(descriptor).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn only_files_inside_the_folder_are_opened() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        std::fs::create_dir_all(at("vm/disks")).unwrap();
        for name in ["private", "vm/image", "vm/disks/base", "vm/file:base"] {
            std::fs::write(at(name), name).unwrap();
        }
        std::os::unix::fs::symlink("../private", at("vm/link")).unwrap();
        let image = ImageFile::new(File::open(at("vm/image")).unwrap(), &at("vm/image")).unwrap();
        for name in ["disks/base", "./file:base", at("vm/disks/base").to_str().unwrap()] {
            assert!(image.open_referenced(name).is_ok(), "{name}");
        }
        for name in ["../private", "link", "file:base", "disks", "missing", at("private").to_str().unwrap()] {
            assert!(
                image.open_referenced(name).err().unwrap().to_string().contains("not in its directory"),
                "{name}"
            );
        }
    }
}
