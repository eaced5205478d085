//! Checks a VMDK's descriptor and extents before QEMU opens them.
//!
//! QEMU skips the extents that it does not know, overlooks most ways of naming a parent, and reads zeros beyond the end
//! of a file. Each would give a wrong disk without an error.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::file::ImageFile;
use super::header::field;
use super::refused;

/// The checked descriptor of a VMDK.
pub struct Descriptor {
    text: String,
    /// Whether the data is in other files.
    pub has_extents: bool,
}

impl Descriptor {
    /// Reads the descriptor, and checks that its extents are whole and in the image's directory.
    pub fn read(file: &ImageFile) -> io::Result<Self> {
        let (text, has_extents) = text_of(file)?;
        let descriptor = Self { text, has_extents };
        if descriptor.setting("encryption.keySafe").is_some() {
            return Err(refused("it is encrypted: decrypt it in VMware first"));
        }
        if !has_extents && (descriptor.text.trim().is_empty() || descriptor.extent_lines().count() > 1) {
            return Err(refused(
                "it is one extent of a VMDK: import the descriptor, the small .vmdk file that lists it",
            ));
        }
        if has_extents {
            descriptor.check_extents(file)?;
        }
        Ok(descriptor)
    }

    /// Fails unless QEMU has found the disk size that the extents add up to.
    pub(crate) fn check_size(&self, size_bytes: u64) -> io::Result<()> {
        let sectors = self.extent_lines().filter_map(|words| words.get(1)?.parse::<u64>().ok());
        let listed_bytes = sectors.fold(0, u64::saturating_add).saturating_mul(512);
        if self.has_extents && listed_bytes != size_bytes {
            return Err(refused(format!(
                "its descriptor lists {listed_bytes} bytes, but its extents hold {size_bytes}"
            )));
        }
        Ok(())
    }

    /// The file name of the parent, if this is a child disk.
    pub fn parent(&self) -> io::Result<Option<&str>> {
        let name = self.setting("parentFileNameHint").filter(|name| !name.is_empty());
        let has_parent_id = self.id("parentCID").is_some_and(|id| id != u32::MAX);
        // VirtualBox links its snapshots by UUID alone.
        let has_parent_uuid =
            self.setting("ddb.uuid.parent").is_some_and(|id| id.contains(|c: char| !"0- ".contains(c)));
        if name.is_none() && (has_parent_id || has_parent_uuid) {
            return Err(refused(
                "it is a child disk that does not name its parent's file: consolidate the snapshots or clone the disk first",
            ));
        }
        Ok(name)
    }

    /// Whether this is the parent of `child`, and has not been written to since.
    pub(crate) fn is_parent_of(&self, child: &Self) -> bool {
        self.id("CID").is_some_and(|id| Some(id) == child.id("parentCID"))
    }

    /// A snapshot of this disk in `folder`, which has what was written since.
    pub(crate) fn child_in(&self, folder: &Path) -> Option<PathBuf> {
        let is_child = |path: &Path| {
            let file = File::open(path)?;
            let (text, has_extents) = text_of(&ImageFile::part_of(&file, 0, file.metadata()?.len())?)?;
            let other = Self { text, has_extents };
            Ok::<_, io::Error>(other.parent()?.is_some() && self.is_parent_of(&other))
        };
        let paths = folder.read_dir().ok()?.flatten().map(|entry| entry.path());
        paths
            .filter(|path| {
                path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("vmdk"))
                    && path.is_file()
            })
            .find(|path| is_child(path).unwrap_or(false))
    }

    fn check_extents(&self, descriptor_file: &ImageFile) -> io::Result<()> {
        for words in self.extent_lines() {
            if !matches!(words[..], ["RW", _, "FLAT" | "VMFS" | "SPARSE" | "VMFSSPARSE" | "SESPARSE", ..]) {
                let line = words.join(" ");
                return Err(refused(format!(
                    "QEMU cannot read its extent {line:?}: clone the disk in VMware first"
                )));
            }
        }
        for Extent { name, flat_bytes } in extents(&self.text) {
            let file = descriptor_file.open_referenced(name)?;
            if flat_bytes.is_none() && text_of(&file)?.1 {
                return Err(refused(format!("its extent {name:?} refers to further files")));
            }
            if flat_bytes.map_or_else(|| end_of_grains(&file), Ok)? > file.length {
                return Err(io::Error::other(format!("its extent {name:?} is truncated")));
            }
        }
        Ok(())
    }

    /// The words of each line that describes an extent.
    fn extent_lines(&self) -> impl Iterator<Item = Vec<&str>> {
        let is_access =
            |word: &&str| ["RW", "RDONLY", "NOACCESS"].iter().any(|known| word.eq_ignore_ascii_case(known));
        let lines = self.text.split(['\n', '\r']).map(|line| line.split_whitespace().collect::<Vec<_>>());
        lines.filter(move |words| words.first().is_some_and(is_access))
    }

    fn setting(&self, key: &str) -> Option<&str> {
        let mut settings = self.text.split(['\n', '\r']).filter_map(|line| line.split_once('='));
        let (_, value) = settings.find(|(name, _)| name.trim().eq_ignore_ascii_case(key))?;
        Some(value.trim().trim_matches('"'))
    }

    fn id(&self, key: &str) -> Option<u32> {
        u32::from_str_radix(self.setting(key)?, 16).ok()
    }
}

/// The descriptor in a file, and whether QEMU reads the extents from it. A sparse file with zero capacity only wraps a
/// descriptor.
fn text_of(file: &ImageFile) -> io::Result<(String, bool)> {
    let head = file.head()?;
    let number = |at| u64::from_le_bytes(field(&head, at));
    let (at, has_extents) = match &field::<4>(&head, 0) {
        b"KDMV" if number(28) != 0 => (number(28) << 9, number(12) == 0),
        b"KDMV" | b"COWD" | b"\xbe\xba\xfe\xca" => return Ok((String::new(), false)),
        _ => (0, true),
    };
    let bytes = file.bytes_at(at, 1 << 20)?;
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok((String::from_utf8_lossy(text).into_owned(), has_extents))
}

/// The length that an uncompressed sparse extent needs for its tables and grains. `qemu-img check` tests only where a
/// grain begins.
fn end_of_grains(file: &ImageFile) -> io::Result<u64> {
    let head = file.head()?;
    let number = |at| u64::from_le_bytes(field(&head, at));
    let (capacity, grain, entries) =
        (number(12), number(20), u64::from(u32::from_le_bytes(field(&head, 44))));
    let is_compressed = field(&head, 77) != [0; 2];
    if !head.starts_with(b"KDMV")
        || is_compressed
        || !(1..=512).contains(&entries)
        || !(1..1 << 32).contains(&grain)
    {
        return Ok(0);
    }
    let sectors = |sector: u64, count: u64| -> io::Result<Vec<u64>> {
        let bytes = file.bytes_at(sector.saturating_mul(512), count.min(MAX_TABLES) * 4)?;
        Ok(bytes.as_chunks().0.iter().map(|entry| u32::from_le_bytes(*entry).into()).collect())
    };
    let mut end = 0;
    for (index, table) in (0..).zip(sectors(number(56), capacity.div_ceil(grain * entries))?) {
        if table == 0 {
            continue;
        }
        end = end.max(table * 512 + entries * 4);
        // Sector 1 stands for a grain of zeros.
        for (entry, sector) in (0..).zip(sectors(table, entries)?).filter(|(_, sector)| *sector > 1) {
            let used = capacity.saturating_sub((index * entries + entry) * grain).min(grain);
            end = end.max((sector + used) * 512);
        }
    }
    Ok(end)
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

/// Enough for an extent of 2 TiB, the limit of the format, with grains of 4 KiB.
const MAX_TABLES: u64 = 1 << 20;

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
    fn a_snapshot_beside_its_base_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let (base, child) =
            ("CID=1a\nparentCID=ffffffff\n", "CID=2b\nparentCID=1a\nparentFileNameHint=\"vm.vmdk\"\n");
        std::fs::write(folder.path().join("vm.vmdk"), base).unwrap();
        std::fs::write(folder.path().join("vm-000001.vmdk"), child).unwrap();
        let child_of =
            |text: &str| Descriptor { text: text.to_owned(), has_extents: true }.child_in(folder.path());
        assert_eq!([base, child].map(child_of), [Some(folder.path().join("vm-000001.vmdk")), None]);
    }
}
