//! Reads the disks from an OVF descriptor (DMTF DSP0243, "File references" and "DiskSection").
//!
//! Namespaces are ignored, because exporters disagree about them.

use std::collections::BTreeMap;
use std::io;

use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};

use crate::image::format::is_disk_name;
use crate::image::refused;

/// A disk that has a file.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The file's URL, relative to the descriptor.
    pub href: String,
    pub id: Option<String>,
    /// The length of the file as it is stored: compressed, and all chunks together.
    pub file_bytes: Option<u64>,
    pub chunk_bytes: Option<u64>,
    pub is_compressed: bool,
    /// The disk that this one holds the differences from.
    pub parent: Option<String>,
}

type Attributes = BTreeMap<String, String>;

/// The disks of a descriptor; `None` if it refers to no file at all.
pub fn disks(text: &str) -> io::Result<Option<Vec<Disk>>> {
    let damaged = |error| refused(format!("its OVF descriptor is damaged: {error}"));
    let (files, disks) = elements(text).map_err(damaged)?;
    let disk_in = |file: &Attributes| Disk {
        href: file.get("href").cloned().unwrap_or_default(),
        file_bytes: file.get("size").and_then(|size| size.parse().ok()),
        chunk_bytes: file.get("chunkSize").and_then(|size| size.parse().ok()).filter(|size| *size > 0),
        is_compressed: file.get("compression").is_some_and(|method| method != "identity"),
        ..Disk::default()
    };
    if files.is_empty() {
        return Ok(None);
    }
    if disks.is_empty() {
        let may_be_disk =
            |disk: &Disk| is_disk_name(&disk.href) || files.len() == 1 && !disk.href.ends_with(".iso");
        return Ok(Some(files.iter().map(disk_in).filter(may_be_disk).collect()));
    }
    // A disk without a file is blank.
    let stored = disks.iter().filter_map(|disk| Some((disk, disk.get("fileRef")?)));
    let found = stored.map(|(disk, reference)| {
        let by = |key| files.iter().find(|file| file.get(key) == Some(reference));
        let file = by("id")
            .or_else(|| by("href"))
            .ok_or_else(|| damaged(format!("no file has the ID {reference:?}")))?;
        Ok(Disk { id: disk.get("diskId").cloned(), parent: disk.get("parentRef").cloned(), ..disk_in(file) })
    });
    found.collect::<io::Result<_>>().map(Some)
}

/// The `File` elements in `References`, and the `Disk` elements in a section.
fn elements(text: &str) -> Result<(Vec<Attributes>, Vec<Attributes>), String> {
    let (mut files, mut disks, mut open) = (Vec::new(), Vec::new(), Vec::<String>::new());
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    loop {
        match reader.read_event().map_err(|error| error.to_string())? {
            Event::Start(element) => {
                let name = element.local_name().into_inner().to_owned();
                match (open.last().map(String::as_str), name.as_str()) {
                    (Some("References"), "File") => files.push(attributes(&element)?),
                    // oVirt and OVF 0.9 give the section's type in an attribute.
                    (Some("DiskSection" | "Section"), "Disk") => disks.push(attributes(&element)?),
                    _ => {}
                }
                open.push(name);
            }
            Event::End(_) => drop(open.pop()),
            Event::Eof => {
                return open.pop().map_or(Ok((files, disks)), |name| Err(format!("it ends inside <{name}>")));
            }
            _ => {}
        }
    }
}

/// The attributes that are not empty.
fn attributes(element: &BytesStart<'_>) -> Result<Attributes, String> {
    let mut all = Attributes::new();
    for attribute in element.attributes() {
        let attribute = attribute.map_err(|error| error.to_string())?;
        let value = attribute.normalized_value(XmlVersion::Implicit1_0).map_err(|error| error.to_string())?;
        if !value.trim().is_empty() {
            all.insert(attribute.key.local_name().into_inner().to_owned(), value.trim().to_owned());
        }
    }
    Ok(all)
}
