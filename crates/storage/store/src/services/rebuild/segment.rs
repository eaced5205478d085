//! Rebuilds one segment on the disks that lack it.
//!
//! The segment is scrubbed, and each row that passes gives the new disks their blocks. The disk that is being replaced, a former one or
//! a second parity thus corrects errors on the other disks. A row that fails is written as reconstructed, which makes its parity consistent again,
//! and its blocks are reported. Reading them stays an error and never returns wrong data.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::Uuid;
use gemel_array::{Location, MemberSet, SegmentIndex, Slot};
use gemel_base::buffer::AlignedBuf;
use gemel_base::event::Severity;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_format::stripe::reconstruct;
use gemel_message::message;

use super::Rebuilder;
use crate::base::statistics::add;
use crate::io::image::SegmentImage;
use crate::services::scrub::{Scope, Scrubbed, Verified};
use gemel_segments::{Segment, SegmentState};

/// The result of an attempt to rebuild one segment.
pub(super) enum Outcome {
    Done,
    /// It is still being written to.
    NotYet,
    /// Another disk had read errors in it. Data that stays unreadable while the disks work otherwise counts as damaged.
    Unread {
        is_permanent: bool,
    },
}

/// What a disk gets.
struct Column {
    slot: Slot,
    disk: Uuid,
    data: AlignedBuf,
    /// By row.
    is_verified: Vec<bool>,
}

impl Rebuilder {
    /// Rebuilds a segment on the disks of the current pass, and marks it as proven. `None` if the store has stopped or the array
    /// is offline.
    pub(super) async fn rebuild_segment(
        self: &Rc<Self>,
        index: SegmentIndex,
        was_unread: bool,
    ) -> Option<Outcome> {
        // While this lock is held, no segment is freed and no checkpoint is written.
        let _no_release = self.checkpoints.lock().await;
        let (array, info) = (&self.env.array, self.segments.get(index));
        let mut lacking = self.disks();
        lacking.retain(|(rebuild, _)| array.unproven_on(index).contains(rebuild.slot));
        let members = lacking.iter().filter(|(rebuild, _)| info.members.contains(rebuild.slot));
        let members = Vec::from_iter(members.map(|(rebuild, disk)| (rebuild.slot, *disk)));
        let outcome = match self.has_contents(index, &info) {
            _ if members.is_empty() => Outcome::Done,
            Some(false) => Outcome::Done,
            Some(true) => self.write_columns(index, &members, was_unread).await?,
            None => Outcome::NotYet,
        };
        if matches!(outcome, Outcome::Done) {
            let same =
                self.disks().into_iter().filter(|(_, disk)| lacking.iter().any(|(_, other)| other == disk));
            array.proven_on(
                same.fold(MemberSet::EMPTY, |slots, (rebuild, _)| slots.with(rebuild.slot)),
                index,
            );
        }
        (!self.env.is_offline()).then_some(outcome)
    }

    /// Whether a segment has anything to rebuild; `None` while it is being written.
    fn has_contents(&self, index: SegmentIndex, info: &Segment) -> Option<bool> {
        let heads = self.log.position().heads;
        let is_current = heads.iter().any(|head| head.current.is_some_and(|open| open.segment == index));
        match info.state {
            SegmentState::Free => Some(false),
            // It is a head's next segment, and still empty.
            SegmentState::Open if !is_current || mutant::is(Mutant::RebuildSkipsOpenSegment) => Some(false),
            SegmentState::Open if !mutant::is(Mutant::RebuildFromUnproven) => None,
            SegmentState::Sealed if info.last_batch > self.log.durable() => None,
            SegmentState::Table if mutant::is(Mutant::TableNotRebuilt) => Some(false),
            SegmentState::Table if self.contents.borrow().is_table_begun(index) => None,
            SegmentState::Open | SegmentState::Sealed | SegmentState::Checkpoint | SegmentState::Table => {
                Some(true)
            }
        }
    }

    async fn write_columns(
        self: &Rc<Self>,
        index: SegmentIndex,
        disks: &[(Slot, Uuid)],
        was_unread: bool,
    ) -> Option<Outcome> {
        let scope = Scope::of(&self.scrubber, index).await?;
        let (array, info) = (&self.env.array, self.segments.get(index));
        let image = SegmentImage::read_beside_hosts(&self.env, array, index, &|_| ()).await.ok()?;
        // Unreadable rows would be rebuilt as zeros permanently.
        let is_permanent = !image.is_partial() || !array.is_silent().await;
        let has_fallback = array.fallbacks(index).next().is_some();
        if image.is_partial() && !(was_unread && is_permanent || has_fallback) {
            return Some(Outcome::Unread { is_permanent });
        }
        let may_give_up = !image.is_partial() || was_unread && is_permanent;
        let rows = array.geometry().rows as usize;
        let blank = |&(slot, disk)| Column {
            slot,
            disk,
            data: AlignedBuf::zeroed(rows * BLOCK_SIZE),
            is_verified: vec![false; rows],
        };
        let columns = RefCell::new(Vec::from_iter(disks.iter().map(blank)));
        let on_block = |place: Location, block: &[u8], _: Verified| {
            let is_ignored = mutant::is(Mutant::NarrowStripeRebuiltAsFull)
                || mutant::is(Mutant::RebuildIgnoresSpareParity);
            if let Some(column) =
                columns.borrow_mut().iter_mut().find(|column| column.slot == place.slot() && !is_ignored)
            {
                column.set(place.row(), block);
                column.is_verified[place.row() as usize] = true;
            }
        };
        let Scrubbed { image, mut report, is_complete, is_whole, .. } =
            scope.scrub(image, &on_block).await.ok()?;
        if !is_whole && !may_give_up {
            return Some(Outcome::Unread { is_permanent });
        }
        if !is_complete {
            scope.scrub_later(&image, &mut report, &on_block).await;
            self.damage.note_segment(index);
        }
        self.report_damage(index, report.unrecoverable);
        let write = async |mut column: Column| {
            column.reconstruct_the_rest(&image, index, &info);
            array.write_rebuilt_column((column.slot, column.disk), index, column.data.freeze()).await;
        };
        // Another disk may have taken a slot in the meantime, and must not get this late write.
        let is_current = |column: &Column| array.rebuilds().any(|(_, disk)| disk == column.disk);
        join_all(columns.into_inner().into_iter().filter(is_current).map(write)).await;
        add(&self.env.statistics.rebuilt_segments, 1);
        Some(Outcome::Done)
    }

    /// Reports the segment's live blocks that are in rows with more errors than parity covers.
    fn report_damage(&self, index: SegmentIndex, damaged: Vec<(VolumeId, BlockAddress)>) {
        let Some((volume, address)) = damaged.first() else { return };
        self.env.report(
            Severity::Critical,
            "rebuild-damage",
            message!(
                "store-rebuild-damage",
                count = damaged.len(),
                segment = index.0,
                block = address.0,
                volume = volume.0
            ),
        );
        self.damage.note_damaged(damaged);
    }
}

impl Column {
    fn set(&mut self, row: u32, block: &[u8]) {
        self.data[row as usize * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(block);
    }

    /// Fills the rows that could not be verified: from the disk that is being replaced, or else from parity. The others stay zeros.
    fn reconstruct_the_rest(&mut self, image: &SegmentImage, index: SegmentIndex, info: &Segment) {
        if !self.is_verified.contains(&false) {
            return;
        }
        for (row, stripe) in (0..).zip(image.stripes(info, self.slot)) {
            let from_parity =
                || reconstruct(&image.blocks(), stripe, Location::of_row(index, self.slot, row), |_| true);
            if !self.is_verified[row as usize]
                && let Some(block) = image.raw(self.slot, row).or_else(from_parity)
            {
                self.set(row, &block);
            }
        }
    }
}
