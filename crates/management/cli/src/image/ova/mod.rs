//! Takes one disk out of an OVA: a tar archive with an OVF descriptor, perhaps a manifest, and the files that they name.
//!
//! The disk is returned only if all its chunks are there, and they and the descriptor match the manifest.

mod descriptor;
mod manifest;

use gemel_service::terminal;
use std::io::{self, Read, Seek};

use super::file::{ImageFile, Stream, truncated};
use super::format::is_disk_name;
use super::refused;
use super::unpack::{SLACK_BYTES, Spool};
pub use descriptor::Disk;
use manifest::Entry;

/// An archive whose members can be read in any order.
pub struct Appliance {
    archive: ImageFile,
    members: Vec<Member>,
}

/// The bytes of a disk's file.
pub enum DiskFile {
    Whole(ImageFile),
    Chunks(Stream),
}

#[derive(Clone)]
struct Member {
    name: String,
    /// The offset and the length. `None` if its bytes are not in one place: a link, a sparse file, or not unpacked.
    place: Option<(u64, u64)>,
}

impl Appliance {
    /// Lists the members of an archive.
    pub(crate) fn of_file(archive: ImageFile) -> io::Result<Self> {
        let mut members = Vec::new();
        (&archive.file).rewind()?;
        for entry in tar::Archive::new(&archive.file).entries_with_seek()? {
            let entry = entry.map_err(damaged)?;
            let place =
                entry.header().entry_type().is_file().then(|| (entry.raw_file_position(), entry.size()));
            if place.is_some_and(|(offset, length)| offset.saturating_add(length) > archive.length) {
                return Err(truncated());
            }
            add(&mut members, Member { name: name_of(&entry), place })?;
        }
        Ok(Self { archive, members })
    }

    /// Unpacks what is needed for the disk `wanted`. Members that come before the descriptor may all be needed.
    pub fn of_stream(input: Stream, wanted: Option<&str>, volume_bytes: Option<u64>) -> io::Result<Self> {
        let (mut spool, mut members) = (Spool::new()?, Vec::new());
        let (mut archive, mut chosen, mut start) = (tar::Archive::new(input), None::<Vec<String>>, 0);
        for entry in archive.entries()? {
            let entry = entry.map_err(damaged)?;
            let (name, length) = (name_of(&entry), entry.size());
            let (file, number) = split_chunk(&name);
            let is_text = is_named(&name, ".ovf") || is_named(&name, ".mf");
            let is_chosen =
                chosen.as_ref().map(|names| names.iter().any(|chosen| chosen == file || *chosen == name));
            let mut place = None;
            if entry.header().entry_type().is_file() && (is_text || is_chosen != Some(false)) {
                if is_text {
                    check_text_length(&name, length)?;
                }
                if number.is_none_or(|number| number == 0) {
                    start = spool.begin();
                }
                place = Some(spool.append(entry, start, volume_bytes.filter(|_| is_chosen.is_some()))?);
            }
            if place.is_some_and(|(_, unpacked_bytes)| unpacked_bytes < length) {
                return Err(truncated());
            }
            let is_descriptor = chosen.is_none() && is_named(&name, ".ovf");
            add(&mut members, Member { name, place })?;
            if is_descriptor {
                let so_far = Self { archive: spool.contents()?, members: members.clone() };
                if let Some(disks) = so_far.described_disks()? {
                    chosen = Some(so_far.spellings(&so_far.choose(disks, wanted)?.href).into());
                }
            }
        }
        // A decompressor verifies its checksum only at the end.
        if io::copy(&mut archive.into_inner().take(SLACK_BYTES), &mut io::sink())? == SLACK_BYTES {
            return Err(refused("it continues far beyond the end of its archive"));
        }
        Ok(Self { archive: spool.finish()?, members })
    }

    /// The disk that has the file name or ID `wanted`, or the only one.
    pub fn disk(&self, wanted: Option<&str>) -> io::Result<(Disk, DiskFile)> {
        let disk = self.choose(self.described_disks()?.unwrap_or_else(|| self.disks_by_name()), wanted)?;
        if let Some(parent) = &disk.parent {
            return Err(refused(format!(
                "its disk {:?} holds only the differences from its parent {parent:?}: export the machine again without \
                 snapshots",
                disk.href
            )));
        }
        let parts = self.parts(&disk)?;
        self.verify(&disk, &parts)?;
        let file = match parts[..] {
            [whole] => DiskFile::Whole(self.open(whole)?),
            _ => DiskFile::Chunks(self.join(&parts)?),
        };
        Ok((disk, file))
    }

    fn descriptor(&self) -> io::Result<&Member> {
        let found = self.members.iter().find(|member| is_named(&member.name, ".ovf"));
        found.ok_or_else(|| {
            refused("it is a tar archive and not an OVA: unpack it first, or use --format raw")
        })
    }

    fn described_disks(&self) -> io::Result<Option<Vec<Disk>>> {
        descriptor::disks(&self.text(self.descriptor()?)?)
    }

    fn disks_by_name(&self) -> Vec<Disk> {
        let files = self.members.iter().map(|member| split_chunk(&member.name));
        let names =
            files.filter(|(name, chunk)| is_disk_name(name) && chunk.is_none_or(|number| number == 0));
        names.map(|(name, _)| Disk { href: name.to_owned(), ..Disk::default() }).collect()
    }

    fn choose(&self, disks: Vec<Disk>, wanted: Option<&str>) -> io::Result<Disk> {
        let is_called = |disk: &Disk, wanted: &str| {
            let names = self.spellings(&disk.href);
            disk.id.as_deref() == Some(wanted)
                || self.spellings(wanted).iter().any(|name| names.contains(name))
        };
        let chosen: Vec<_> =
            disks.iter().filter(|disk| wanted.is_none_or(|wanted| is_called(disk, wanted))).collect();
        match chosen[..] {
            [disk] => Ok(disk.clone()),
            _ if disks.is_empty() => Err(refused("the appliance has no disk image")),
            _ => {
                let names: Vec<_> = disks.iter().map(|disk| disk.href.escape_debug().to_string()).collect();
                Err(refused(format!("choose one of its disks with --disk: {}", names.join(", "))))
            }
        }
    }

    /// The member names that a reference can mean, the likeliest first. Not every exporter escapes its URLs.
    fn spellings(&self, reference: &str) -> [String; 3] {
        let descriptor = self.descriptor().ok().and_then(|member| member.name.rsplit_once('/'));
        let folder = descriptor.map_or("", |(folder, _)| folder);
        let decoded = percent_encoding::percent_decode_str(reference).decode_utf8_lossy();
        [format!("{folder}/{decoded}"), format!("{folder}/{reference}"), reference.to_owned()]
            .map(|path| normalized(&path))
    }

    /// The members that a reference means: one file, or its chunks in order.
    fn find(&self, reference: &str) -> Vec<&Member> {
        let named = |name: &String| {
            let mut chunks: Vec<_> =
                self.members.iter().filter(|member| split_chunk(&member.name).0 == name).collect();
            chunks.sort_by_key(|member| &member.name);
            let whole = self.members.iter().find(|member| member.name == *name);
            whole.map_or(chunks, |whole| vec![whole])
        };
        self.spellings(reference).iter().map(named).find(|found| !found.is_empty()).unwrap_or_default()
    }

    fn parts(&self, disk: &Disk) -> io::Result<Vec<&Member>> {
        let (parts, href) = (self.find(&disk.href), &disk.href);
        let first =
            parts.first().ok_or_else(|| refused(format!("its disk {href:?} is missing from the archive")))?;
        if split_chunk(&first.name).1.is_none() {
            return Ok(parts);
        }
        let mut found_bytes = 0;
        for (number, part) in parts.iter().enumerate() {
            let length = self.open(part)?.length;
            if split_chunk(&part.name).1 != Some(number) {
                return Err(refused(format!(
                    "chunk {number} of its disk {href:?} is missing from the archive"
                )));
            }
            if number + 1 < parts.len() && disk.chunk_bytes.is_some_and(|chunk_bytes| chunk_bytes != length) {
                return Err(refused(format!("chunk {number} of its disk {href:?} has the wrong length")));
            }
            found_bytes += length;
        }
        match disk.file_bytes {
            Some(file_bytes) if file_bytes != found_bytes => Err(refused(format!(
                "the chunks of its disk {href:?} have {found_bytes} bytes, but the descriptor gives {file_bytes}"
            ))),
            _ => Ok(parts),
        }
    }

    /// A manifest may list a file's chunks, the whole file, or both.
    fn verify(&self, disk: &Disk, parts: &[&Member]) -> io::Result<()> {
        let descriptor = self.descriptor()?;
        let manifests: Vec<_> = self.members.iter().filter(|member| is_named(&member.name, ".mf")).collect();
        let (mut unverified, mut absent) = (parts.to_vec(), None);
        for manifest in &manifests {
            for entry in Entry::parse_all(&self.text(manifest)?)? {
                let listed = self.find(&entry.name);
                let Some(first) = listed.first() else {
                    if self.find(split_chunk(&entry.name).0).iter().any(|member| member.name == parts[0].name)
                    {
                        return Err(refused(format!("{:?} is missing from the archive", entry.name)));
                    }
                    absent = Some(entry.name);
                    continue;
                };
                if parts.iter().chain([&descriptor]).any(|needed| needed.name == first.name) {
                    entry.verify(self.join(&listed)?)?;
                    unverified.retain(|part| listed.iter().all(|member| member.name != part.name));
                }
            }
        }
        match absent {
            _ if manifests.is_empty() => terminal::notice(&format!(
                "warning: cannot verify {:?}, because the archive has no manifest",
                disk.href
            )),
            _ if unverified.is_empty() => {}
            Some(name) => {
                return Err(refused(format!(
                    "its manifest lists {name:?}, but not its disk {:?}",
                    disk.href
                )));
            }
            None => terminal::notice(&format!(
                "warning: cannot verify {:?}, because the manifest does not list it",
                disk.href
            )),
        }
        Ok(())
    }

    fn open(&self, member: &Member) -> io::Result<ImageFile> {
        let (offset, length) = member.place.ok_or_else(|| {
            refused(format!(
                "{:?} is stored as a link or a sparse file: unpack the archive first",
                member.name
            ))
        })?;
        ImageFile::part_of(&self.archive.file, offset, length)
    }

    fn join(&self, members: &[&Member]) -> io::Result<Stream> {
        let empty: Stream = Box::new(io::empty());
        members
            .iter()
            .try_fold(empty, |before, member| Ok(Box::new(before.chain(self.open(member)?)) as Stream))
    }

    /// The text of a descriptor or a manifest.
    fn text(&self, member: &Member) -> io::Result<String> {
        let file = self.open(member)?;
        check_text_length(&member.name, file.length)?;
        let text = gemel_service::text::decode_lossy(&file.bytes_at(0, file.length)?).into_owned();
        match text.contains('\0') {
            true => {
                Err(refused(format!("its file {:?} is not UTF-8, and has no byte order mark", member.name)))
            }
            false => Ok(text),
        }
    }
}

fn add(members: &mut Vec<Member>, member: Member) -> io::Result<()> {
    if members.len() == MAX_MEMBERS {
        return Err(refused(format!("it is an archive of more than {MAX_MEMBERS} files, and not an OVA")));
    }
    if member.place.is_some() && members.iter().any(|other| other.name == member.name) {
        return Err(refused(format!("it contains {:?} twice", member.name)));
    }
    // macOS stores a file's attributes in another, whose name ends in the same way.
    if !member.name.rsplit('/').next().is_some_and(|name| name.starts_with("._")) {
        members.push(member);
    }
    Ok(())
}

fn name_of(entry: &tar::Entry<'_, impl Read>) -> String {
    normalized(&String::from_utf8_lossy(&entry.path_bytes()))
}

fn normalized(path: &str) -> String {
    path.split(['/', '\\']).filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

fn is_named(name: &str, extension: &str) -> bool {
    name.to_lowercase().ends_with(extension)
        && !name.rsplit('/').next().is_some_and(|name| name.starts_with("._"))
}

/// The file that a member belongs to, and its number if it is a chunk such as `disk.vmdk.000000002`.
fn split_chunk(name: &str) -> (&str, Option<usize>) {
    match name.rsplit_once('.') {
        Some((file, digits)) if digits.len() == 9 && digits.bytes().all(|digit| digit.is_ascii_digit()) => {
            (file, digits.parse().ok())
        }
        _ => (name, None),
    }
}

fn check_text_length(name: &str, length: u64) -> io::Result<()> {
    match length {
        0..=MAX_TEXT_BYTES => Ok(()),
        _ => Err(refused(format!("{name:?} is too large for a descriptor or a manifest"))),
    }
}

fn damaged(error: io::Error) -> io::Error {
    io::Error::other(format!("the archive is damaged or truncated: {error}"))
}

const MAX_MEMBERS: usize = 4096;
const MAX_TEXT_BYTES: u64 = 16 << 20;
