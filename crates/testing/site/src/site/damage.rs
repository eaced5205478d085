//! Damage to the disks of a running node. Blocks are recognized by their contents (docs/internals/on-disk-format.md).

use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::contents::{MARK, NOISE, PAGE, ZEROS};

/// Returns whether there was anything to damage. `choice` selects the disk and the rows.
///
/// - `rot`: written blocks of one disk become noise.
/// - `misdirected`: hosts' pages on one disk are replaced by others, as after a misdirected or dropped write.
/// - `rows`: hosts' pages become noise in rows that have several, which single parity cannot repair.
/// - `map`: a row of a map table becomes noise on all disks.
pub fn inflict(kind: &str, paths: &[String], choice: usize) -> bool {
    let disks =
        Vec::from_iter(paths.iter().map(|path| File::options().read(true).write(true).open(path).unwrap()));
    let one = &disks[choice % disks.len()];
    let is_page = |head: &[u8]| head.starts_with(MARK.as_bytes());
    let is_table = |head: &[u8]| matches!(head[4..12], [1 | 2, 0, 1..=255, 0, 1..=64, 0, 0, 0]);
    let some =
        |rows: Vec<u64>| Vec::from_iter(rows.iter().copied().skip(choice % 2).step_by(rows.len() / 16 + 1));
    let blocks: Vec<(&File, u64)> = match kind {
        "rot" => {
            some(rows(one, |head| head != &ZEROS[..head.len()])).into_iter().map(|row| (one, row)).collect()
        }
        "misdirected" => some(rows(one, is_page)).into_iter().map(|row| (one, row)).collect(),
        "rows" => {
            let all = some(rows(one, is_page))
                .into_iter()
                .flat_map(|row| disks.iter().map(move |disk| (disk, row)));
            all.filter(|(disk, row)| is_page(&read::<16>(disk, *row))).collect()
        }
        "map" => {
            let last = disks.iter().flat_map(|disk| rows(disk, is_table)).max();
            disks.iter().filter_map(|disk| Some((disk, last?))).collect()
        }
        other => panic!("{other} is no kind of damage"),
    };
    for (index, (disk, row)) in blocks.iter().enumerate() {
        let next = read::<{ PAGE as usize }>(disk, blocks[(index + 1) % blocks.len()].1);
        disk.write_all_at(if kind == "misdirected" { &next } else { &NOISE[index..][..next.len()] }, *row)
            .unwrap();
    }
    !blocks.is_empty()
}

/// The offsets of the blocks in a disk's segments that start in a certain way.
fn rows(disk: &File, is_wanted: impl Fn(&[u8]) -> bool) -> Vec<u64> {
    let offsets = (1 << 20..disk.metadata().unwrap().len()).step_by(PAGE as usize);
    offsets.filter(|offset| is_wanted(&read::<16>(disk, *offset))).collect()
}

fn read<const BYTES: usize>(disk: &File, offset: u64) -> [u8; BYTES] {
    let mut data = [0; BYTES];
    disk.read_exact_at(&mut data, offset).unwrap();
    data
}
