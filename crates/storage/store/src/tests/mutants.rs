//! The seeded bugs that are found by a scenario, or by random histories of the store's state (`versions`).

use gemel_array::mutant::{FOUND_BY_UNIT_TESTS, Mutant, with};
use gemel_test_support::mutant_search as search;
use gemel_test_support::mutant_search::Found;

use super::versions::{self, Coverage};
use super::{
    compaction, forged_rows, healing, hostile, liveness, recovery, restore, space, stale_headers,
    superblocks, views,
};

#[test]
fn every_mutant_is_found() {
    search::all_are_found("store (unit tests)", FOUND_BY_UNIT_TESTS, find);
}

fn find(mutant: Mutant) -> Option<Found> {
    let scenario: fn() = match mutant {
        Mutant::HostsNotPaced => space::hosts_that_outrun_the_cleaner_cost_no_checkpoint_for_each_segment,
        Mutant::AcceptOldIncarnation | Mutant::KeepIncarnation => {
            recovery::a_discarded_batch_stays_discarded_when_its_data_is_readable_again
        }
        Mutant::OrderTakesAllRoom => {
            space::hosts_that_resume_during_defragmentation_leave_it_the_room_that_it_needs
        }
        Mutant::WriteOvertakesBarrier => crate::io::log::tests::nothing_crosses_a_barrier,
        Mutant::BitmapUsedBeforeIndexed => liveness::blocks_survive_cleaning_while_bitmaps_are_rebuilt,
        Mutant::BlindMoveOverLostBlock => liveness::cleaning_does_not_replace_a_lost_block_with_earlier_data,
        Mutant::AllPinned => space::copies_in_flight_leave_the_cleaner_enough_victims,
        Mutant::SharedWhileCleaned => space::what_is_copied_while_its_segment_is_cleaned_stays,
        Mutant::SharedPlacesNotPinned => space::a_copy_survives_an_overwrite_of_its_source,
        Mutant::MoveUnverified => healing::the_cleaner_repairs_the_corrupt_blocks_that_it_moves,
        Mutant::LateSnapshotUnprepared => space::a_late_snapshot_shows_only_retained_data,
        Mutant::WrittenOverOneDisk => healing::degraded_writes_to_one_of_two_disks_are_rebuilt,
        Mutant::RestoredGivenUp => restore::a_block_restored_during_cleaning_survives,
        Mutant::RebuildSkipsOpenSegment => healing::what_the_log_is_writing_to_is_rebuilt_too,
        Mutant::RebuildFromUnproven => healing::a_rebuild_does_not_overwrite_a_later_batch,
        Mutant::ScrubNotFlushed => healing::what_a_scrub_has_repaired_stays_so_when_the_power_fails,
        Mutant::ScrubRepairsFromGarbage => healing::a_scrub_repairs_nothing_from_rotten_parity,
        Mutant::TableNotRebuilt => healing::tables_of_the_map_are_rebuilt_too,
        Mutant::SuperblockOverUnflushed => {
            superblocks::a_disk_is_flushed_before_its_older_superblock_is_overwritten
        }
        Mutant::HeaderOfFormerMember => stale_headers::the_cleaner_does_not_go_by_a_discarded_batch,
        Mutant::ViewNotCheckedAgain => views::a_query_fails_if_its_snapshot_is_deleted_meanwhile,
        Mutant::CheckpointsStarveCompaction => compaction::writes_resume_after_compaction_could_not_read,
        Mutant::CompactionStopsAtBudget => compaction::a_map_that_is_over_its_budget_is_compacted,
        Mutant::HeaderWithoutKey => hostile::a_header_of_an_earlier_release_needs_the_log_key,
        Mutant::MacOptional => hostile::the_parity_of_a_torn_stripe_is_not_taken_for_a_header,
        Mutant::PayloadMacNotVerified => hostile::a_torn_stripe_is_not_completed_with_an_old_block,
        Mutant::StaleBlockDiscardsBatch => hostile::recovery_repairs_an_old_block_with_the_right_checksum,
        Mutant::ScrubKeepsStaleBlock => hostile::a_scrub_repairs_an_old_block_with_the_right_checksum,
        Mutant::LegacyHeaderBelieved => hostile::parity_is_not_taken_for_a_header_of_an_earlier_release,
        Mutant::AmbiguousHeaderBelieved => forged_rows::no_forgery_in_a_row_without_macs_is_applied,
        Mutant::TableNumbersPredictable => hostile::a_table_is_not_read_from_old_blocks_made_for_it,
        Mutant::SuperblockWithoutKey => hostile::a_superblock_needs_the_log_key,
        Mutant::HeaderMacNotVerified => hostile::parity_is_not_taken_for_a_header,
        Mutant::NarrowStripeReadAsFull => {
            hostile::a_narrow_stripe_is_reconstructed_without_the_blocks_beside_it
        }
        Mutant::HoleForgottenUnderLateWrite => {
            versions::a_hole_stays_while_replay_reaches_a_late_write_under_it
        }
        _ => return find_by_seed(mutant),
    };
    with(mutant, || Found::by_test(scenario))
}

fn find_by_seed(mutant: Mutant) -> Option<Found> {
    let run = |seed| {
        versions::run(seed, &mut Coverage::default());
        Ok::<(), ()>(())
    };
    let (first, count) = (search::first(), search::seeds().unwrap_or(200));
    Found::by_seed(first..=first + count - 1, |seed| with(mutant, || run(seed)), run)
}
