//! Reads the headers of VHD, VHDX and VDI images, for what QEMU gets wrong or does not explain.

use std::io;

use super::file::{ImageFile, truncated};
use super::format::{ImageFormat, VHD_FOOTER_BYTES};
use super::refused;
pub use gemel_base::partitions::field;

/// Refuses a child disk, and other images whose header rules out a correct import.
pub fn check(file: &ImageFile, format: ImageFormat) -> io::Result<()> {
    let head = file.head()?;
    let child = |tool| refused(format!("it is a differencing disk: merge it with its parent first ({tool})"));
    match format {
        ImageFormat::Vhd => {
            let footer =
                file.bytes_at(file.length.saturating_sub(VHD_FOOTER_BYTES as u64), VHD_FOOTER_BYTES as u64)?;
            // QEMU reads only the copy at the start, and takes a differencing disk for a full one.
            if u32::from_be_bytes(field(&head, 60)) == 4 {
                return Err(child("Merge-VHD"));
            }
            // Virtual PC before 2004 wrote a footer of 511 bytes.
            if !footer.starts_with(b"conectix") && field(&footer, 1) != *b"conectix" {
                return Err(refused("it is damaged or truncated: the footer at its end is missing"));
            }
            if footer.starts_with(b"conectix") && field::<16>(&footer, 48) != field(&head, 48) {
                return Err(refused("it is damaged: the two copies of its footer differ in size or type"));
            }
        }
        ImageFormat::Vhdx => {
            if vhdx_item(file, VHDX_FILE_PARAMETERS)?[4] & 2 != 0 {
                return Err(child("Merge-VHD"));
            }
            let sector_bytes = u32::from_le_bytes(field(&vhdx_item(file, VHDX_LOGICAL_SECTOR_SIZE)?, 0));
            if sector_bytes != 512 {
                return Err(refused(format!(
                    "it has {sector_bytes}-byte sectors, which QEMU cannot read: attach it in Windows, copy the disk \
                     to a raw image, and import that with --sector {sector_bytes}"
                )));
            }
        }
        // The types "undo" and "differencing", or the UUIDs that link to a parent.
        ImageFormat::Vdi if matches!(head.get(0x4c), Some(3 | 4)) || field(&head, 0x1a8) != [0; 32] => {
            return Err(child("VBoxManage clonemedium"));
        }
        // QEMU reports what is missing of a fixed-size image as zeros.
        ImageFormat::Vdi => {
            let [data_at, block_bytes, blocks] =
                [0x158, 0x178, 0x184].map(|at| u64::from(u32::from_le_bytes(field(&head, at))));
            if file.length < data_at + blocks * block_bytes {
                return Err(truncated());
            }
        }
        _ => {}
    }
    Ok(())
}

/// The size of the disk according to the header; `None` for a format that has no header.
pub fn disk_bytes(file: &ImageFile, format: ImageFormat) -> io::Result<Option<u64>> {
    let head = file.head()?;
    Ok(Some(match format {
        ImageFormat::Raw | ImageFormat::Ova => return Ok(None),
        ImageFormat::Qcow2 => u64::from_be_bytes(field(&head, 24)),
        ImageFormat::Vmdk if head.starts_with(b"KDMV") => {
            u64::from_le_bytes(field(&head, 12)).saturating_mul(512)
        }
        // A descriptor, or an extent that is refused without one.
        ImageFormat::Vmdk => 0,
        ImageFormat::Vhd => vhd_size(&head).0,
        ImageFormat::Vhdx => u64::from_le_bytes(vhdx_item(file, VHDX_DISK_SIZE)?),
        ImageFormat::Vdi => u64::from_le_bytes(field(&head, 0x170)),
    }))
}

/// The size of a VHD's disk, and QEMU's name for the field that gives it.
///
/// The geometry is usually rounded down, and QEMU before version 10 trusts it for most creators. It counts only where
/// it is larger and the creator let guests use all of it.
pub(crate) fn vhd_size(footer: &[u8]) -> (u64, &'static str) {
    let current_bytes = u64::from_be_bytes(field(footer, 48));
    let [high, low, heads, sectors] = field(footer, 56);
    let cylinders = u16::from_be_bytes([high, low]);
    let geometry_bytes = u64::from(cylinders) * u64::from(heads) * u64::from(sectors) * 512;
    let is_placeholder = (cylinders, heads, sectors) == (65535, 16, 255);
    match &field::<4>(footer, 28) {
        b"vpc " | b"qemu" if geometry_bytes > current_bytes && !is_placeholder => (geometry_bytes, "chs"),
        _ => (current_bytes, "current_size"),
    }
}

/// The first bytes of a metadata item (MS-VHDX, sections 2.2.3 and 2.6).
fn vhdx_item(file: &ImageFile, id: u128) -> io::Result<[u8; 8]> {
    let damaged = || refused("it is damaged or truncated: its VHDX metadata is missing");
    // Both tables have entries of 32 bytes: a GUID, then an offset.
    let find = |table_at: u64, header_bytes: usize, id: u128| {
        let table = file.bytes_at(table_at, 64 << 10)?;
        let mut entries = table.get(header_bytes..).unwrap_or_default().as_chunks::<32>().0.iter();
        entries.find(|entry| guid(*entry) == id).map(|entry| field::<8>(entry, 16)).ok_or_else(damaged)
    };
    let region = u64::from_le_bytes(find(192 << 10, 16, VHDX_METADATA_REGION)?);
    let offset = u32::from_le_bytes(field(&find(region, 32, id)?, 0));
    let mut item = file.bytes_at(region.saturating_add(offset.into()), 8)?;
    item.resize(8, 0);
    Ok(field(&item, 0))
}

/// Windows stores the first three parts of a GUID little-endian.
fn guid(bytes: &[u8]) -> u128 {
    let mut guid: [u8; 16] = field(bytes, 0);
    [0..4, 4..6, 6..8].into_iter().for_each(|part| guid[part].reverse());
    u128::from_be_bytes(guid)
}

const VHDX_METADATA_REGION: u128 = 0x8b7ca206_4790_4b9a_b8fe_575f050f886e;
const VHDX_FILE_PARAMETERS: u128 = 0xcaa16737_fa36_4d43_b3b6_33f0aa44e76b;
const VHDX_DISK_SIZE: u128 = 0x2fa54224_cd1b_4876_b211_5dbed83bf4b8;
const VHDX_LOGICAL_SECTOR_SIZE: u128 = 0x8141bf1d_a96f_4709_ba47_f233a8faab5f;
