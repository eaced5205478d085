//! Every forgery that a host can put into the row of its own write: for each position of the parity, each set of disks
//! that the forgery may claim, and each missing disk. The forgery has the real header's checksum, so the chain accepts it.

use std::time::Duration;

use gemel_array::geometry::data_columns;
use gemel_array::{Location, MemberSet, parity};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_format::batch::{BatchHeader, Content, ENTRY_BYTES, Entry, FIXED_BYTES, height};
use gemel_format::{mac, narrow};

use super::hostile::{
    ATTACKER, Era, VICTIM, VICTIM_BLOCKS, change, data, end_era, invisible_difference, last_header, noise,
    overwrite, peek, read, with_victim,
};
use super::pool::Pool;
use crate::base::options::StoreOptions;
use crate::pool::PoolError;
use crate::services::recovery::RecoveryError;

#[test]
fn no_forgery_in_a_row_with_macs_has_any_effect() {
    assert_eq!(try_all(Era::Macs), 0);
}

/// With a disk missing, some cannot be told from the real header. The pool then asks for that disk.
#[test]
pub(super) fn no_forgery_in_a_row_without_macs_is_applied() {
    assert!(try_all(Era::Legacy) > 0);
}

/// Returns how often the pool refused to open.
fn try_all(era: Era) -> usize {
    let (mut forgeries, mut refusals) = (0, 0);
    for (disks, writes) in [3, 6].into_iter().flat_map(|disks| (1..=12).map(move |writes| (disks, writes))) {
        let (mut pool, contents) = with_victim(disks, StoreOptions::default());
        (0..writes).for_each(|_| _ = pool.append(ATTACKER, vec![data(0, &invisible_difference(1))]).unwrap());
        let real = last_header(&pool);
        pool.wait(Duration::from_secs(1));
        end_era(&pool, era);
        pool.world.crash();
        let (all, media) = (pool.store.array().live(), pool.media.clone());
        let copies: Vec<_> = media.iter().map(|medium| medium.copy()).collect();
        let real_full = gemel_array::geometry::StripeLayout::new(all, 0);
        let claims = all
            .iter()
            .map(|slot| all.without(slot))
            .chain(narrow::stripes(real_full, real.first_row).map(|stripe| stripe.members()));
        for (members, blocks) in
            claims.chain([all]).flat_map(|members| (0..3).map(move |blocks| (members, blocks)))
        {
            for missing in all.iter().map(Some).chain([None]) {
                pool.world.crash();
                media.iter().for_each(|medium| medium.crash());
                media.iter().zip(&copies).for_each(|(medium, copy)| medium.put_back(copy));
                pool.media.clone_from(&media);
                if !forge(&pool, &real, members, blocks) {
                    break;
                }
                forgeries += 1;
                pool.media
                    .retain(|medium| missing.is_none_or(|slot| medium.name() != format!("disk{}", slot.0)));
                let case = format!(
                    "write {writes} on {disks} disks as {members:?} with {blocks} blocks, without {missing:?}"
                );
                match pool.reopen() {
                    Ok(()) => assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{case}"),
                    Err(PoolError::Recovery(RecoveryError::AcknowledgedBatchLost { .. }))
                        if missing.is_some() =>
                    {
                        refusals += 1;
                    }
                    Err(error) => panic!("{case}: {error}"),
                }
            }
        }
    }
    assert!(forgeries > 300, "{forgeries}");
    refusals
}

/// Makes the row of `real` give a header across `members` with `blocks` blocks that deletes the victim. Returns whether
/// a host can do that: through its block's parity, or with an old block beside a narrow stripe.
fn forge(pool: &Pool, real: &BatchHeader, members: MemberSet, blocks: u64) -> bool {
    let checksum = Crc32::of(&[0; BLOCK_SIZE]);
    let block = |address| {
        let entry = Entry { address: BlockAddress(address), ..real.entries[1].clone() };
        Entry { content: Content::Data { checksum: checksum.bind(&entry.identity()) }, ..entry }
    };
    let drop = Entry { volume: VICTIM, content: Content::VolumeDropped, ..mac::blank_entry() };
    let entries =
        Vec::from_iter([drop].into_iter().chain((0..blocks).map(block)).chain([mac::blank_entry()]));
    if height(entries.len(), blocks as usize, data_columns(members)) > 1 {
        return false;
    }
    let forged = BatchHeader { members, entries, ..real.clone() };
    let mut difference = forged.encode().0;
    parity::xor_into(&mut difference, &real.encode().0);
    difference[8..12].fill(0);
    // The last entry cancels the change of the checksum, as the MACs' filler does.
    let filler = FIXED_BYTES + forged.entries.len() * ENTRY_BYTES - 12;
    let remainder = Crc32::of(&difference[..filler]).0 ^ Crc32::of(&vec![0; filler]).0;
    difference[filler..filler + 4].copy_from_slice(&remainder.to_le_bytes());
    assert_eq!(Crc32::of(&difference), checksum);

    let at = |slot| Location::of_row(real.place.segment, slot, real.first_row);
    let (own, parity) = (real.block_place(1), at(real.layout().parity_slot().unwrap()));
    let beside = members.difference(real.members).iter().next();
    if forged.block_place(0) == real.block_place(0)
        && let Some(beside) = beside
    {
        change(pool, at(beside), &difference);
    } else if members != real.members {
        parity::xor_into(&mut difference, &peek(pool, own));
        [own, parity].into_iter().for_each(|place| change(pool, place, &difference));
    } else {
        return false;
    }
    true
}

/// An old stripe stays intact if it shares only one disk with the new one, and that disk drops the write.
#[test]
fn an_old_stripe_does_not_hide_a_header_that_a_disk_dropped() {
    for writes in 1..=12 {
        let (mut pool, _) = with_victim(6, StoreOptions::default());
        (0..writes).for_each(|block| _ = pool.append(VICTIM, vec![data(0, &noise(block))]).unwrap());
        let real = last_header(&pool);
        pool.wait(Duration::from_secs(1));
        end_era(&pool, Era::Legacy);
        // A seal from when the segment lacked a disk, with its parity on the disk of the new header.
        let (all, own) = (pool.store.array().live(), real.layout().data_slot(0));
        let mut stripes = all.iter().map(|slot| all.without(slot).narrowed(real.first_row, 2));
        if let Some(members) =
            stripes.find(|members| members.intersection(real.members) == MemberSet::EMPTY.with(own))
        {
            let mut old = BatchHeader {
                members,
                entries: Vec::new(),
                number: 1,
                acknowledged_through: 0,
                ..real.clone()
            };
            old.number += u64::from(old.layout().parity_slot() != Some(own));
            let offset = pool.store.array().offset(real.place.segment, real.first_row);
            members.iter().for_each(|slot| overwrite(&pool, slot, offset, &old.encode().0));
            pool.restart();
            assert!(read(&pool, VICTIM, 0..1) == noise(writes - 1), "{members:?} beside {real:?}");
            return;
        }
    }
    panic!("no old stripe fits");
}
