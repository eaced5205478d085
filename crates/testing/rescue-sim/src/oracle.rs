//! Checks what rescue reads from damaged disks: it may lose data, but must not pass off wrong data as good.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::image::{Image, survey};
use crate::writer::{Contents, STAMP, VOLUME_BYTES, block};
use gemel_base::units::BLOCK_SIZE;
use gemel_rescue::{Depth, Outcome, Piece, View, inspect};

/// What the damage has left intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Whatever passes its checksum is genuine.
    Checksums,
    /// Structures were forged, so they may describe other contents. A block must still come from its own address.
    Nothing,
}

/// What rescue reported.
pub struct Verdict {
    /// The outcome of the inspection.
    pub outcome: Outcome,
    /// The inspection as JSON.
    pub report: Value,
    /// The lost blocks of each volume and snapshot that was found.
    pub lost: BTreeMap<String, Vec<u64>>,
}

/// Inspects `images`, and reads everything that `expected` names.
///
/// # Panics
/// If a block is wrong although it is not listed as lost and no warning says that the pool is partial, or if the
/// inspection disagrees with the reads.
pub fn check(images: &[Image], expected: &BTreeMap<String, Contents>, trust: Trust) -> Verdict {
    let survey = survey(images);
    let inspection = inspect(&survey, None, Depth::Data).unwrap();
    let (text, report) = (inspection.to_string(), serde_json::to_value(&inspection).unwrap());
    let pool = &report["pools"][0];
    let is_exact = trust == Trust::Checksums
        && inspection.outcome != Outcome::Failed
        && pool["warnings"].as_array().unwrap().iter().all(|warning| warning["partial"] == false);
    let mut all_lost = BTreeMap::new();
    for (name, contents) in expected {
        let Ok(view) = survey.view(None, &name.parse().unwrap()) else {
            assert!(!is_exact, "{name} is missing:\n{text}");
            continue;
        };
        let (data, lost) = read(&view);
        if is_exact {
            let kept = contents.iter().filter(|(address, _)| lost.binary_search(address).is_err());
            let kept: BTreeMap<_, _> =
                kept.map(|(address, number)| (*address, block(*address, *number))).collect();
            assert!(data == kept, "{name} has wrong data:\n{text}");
            if let Some(reported) = view_report(pool, name) {
                assert_eq!(reported["lost"]["bytes"], lost.len() * BLOCK_SIZE, "{name}:\n{text}");
                assert!(lost.is_empty() || inspection.outcome == Outcome::Partial, "{text}");
            }
        }
        all_lost.insert(name.clone(), lost);
    }
    Verdict { outcome: inspection.outcome, report, lost: all_lost }
}

/// The part of a pool's report for `VOLUME[@SNAPSHOT]`. Recovery points have none.
pub fn view_report<'r>(pool: &'r Value, name: &str) -> Option<&'r Value> {
    let named = |list: &'r Value, name: &str| list.as_array()?.iter().find(|item| item["name"] == name);
    match name.split_once('@') {
        None => named(&pool["volumes"], name),
        Some((volume, snapshot)) => named(&named(&pool["volumes"], volume)?["snapshots"], snapshot),
    }
}

/// The blocks that are not zeros, and the lost ones.
fn read(view: &View<'_>) -> (BTreeMap<u64, Vec<u8>>, Vec<u64>) {
    let (mut data, mut lost, mut end) = (BTreeMap::new(), Vec::new(), 0);
    for piece in view.pieces(VOLUME_BYTES) {
        let (offset, length) = match &piece {
            Piece::Data { offset, bytes } => (*offset, bytes.len() as u64),
            Piece::Lost(range) => (range.offset, range.length),
        };
        assert!(offset >= end && offset + length <= VOLUME_BYTES, "{length} bytes at {offset}, after {end}");
        end = offset + length;
        let addresses = offset / BLOCK_SIZE as u64..end / BLOCK_SIZE as u64;
        let Piece::Data { bytes, .. } = piece else {
            lost.extend(addresses);
            continue;
        };
        for (address, found) in
            addresses.zip(bytes.chunks(BLOCK_SIZE)).filter(|(_, found)| *found != [0; BLOCK_SIZE])
        {
            assert!(
                found[STAMP].starts_with(&address.to_le_bytes()),
                "block {address} has another block's data"
            );
            data.insert(address, found.to_vec());
        }
    }
    (data, lost)
}
