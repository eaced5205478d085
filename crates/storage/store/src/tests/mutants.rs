//! The seeded bugs that are found by a scenario, or by random histories of the store's state (`versions`).

use gemel_array::mutant::{FOUND_BY_UNIT_TESTS, Mutant, with};
use gemel_test_support::mutant_search as search;
use gemel_test_support::mutant_search::Found;

use super::versions::{self, Coverage};
use super::{
    compaction, compression, dense, discarded, double_parity, forged_rows, healing, hostile, keying,
    large_pool, liveness, map_repair, pressure, recovery, released, restore, scrub, space, stale_headers,
    stuck, superblocks, views,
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
        Mutant::DiscardedStripeEndsSegment => {
            discarded::the_cleaner_does_not_take_a_discarded_stripe_for_the_last_batch
        }
        Mutant::DiscardedBatchReturns => {
            discarded::a_discarded_stripe_that_a_checkpoint_lists_is_no_damage_after_a_second_recovery
        }
        Mutant::RewriteNeedsSpareSegments => keying::a_pool_without_spare_segments_is_converted_and_restriped,
        Mutant::ChainedBeforeStaged => dense::hosts_do_not_wait_for_the_payload_of_moves,
        Mutant::RebuildIgnoresSpareParity => double_parity::a_rebuild_corrects_bad_blocks_on_the_other_disks,
        Mutant::TablesNotConverted => double_parity::tables_are_converted_although_no_merge_is_due,
        Mutant::ConvertedWithoutMac => keying::a_conversion_repairs_an_old_page,
        Mutant::ConvertedWithoutParity => keying::without_a_mac_a_row_that_contradicts_its_parity_is_lost,
        Mutant::RepairNeedsSpareSegments | Mutant::SurvivorsNotMoved => {
            scrub::the_blocks_beside_a_lost_one_get_parity_again
        }
        Mutant::NoLookAfterDeferral | Mutant::StuckDespiteDamagedMap => {
            map_repair::a_pool_stops_if_lost_rows_leave_it_no_space
        }
        Mutant::UnkeyedReadTrustsCrc => {
            keying::without_a_key_no_reader_or_mover_takes_an_old_page_for_the_right_one
        }
        Mutant::CrcTrustedBesideDamage => keying::without_a_key_and_a_disk_no_part_of_a_dropped_write_is_read,
        Mutant::DirectoryNotReplayed => compression::compressed_blocks_survive_a_power_cut,
        Mutant::LostDirectoryUnnoticed => compression::the_cleaner_moves_the_blocks_of_a_lost_directory,
        Mutant::SkippedSectorsIgnored => pressure::the_cleaner_comes_to_rest_on_poorly_compressible_data,
        Mutant::CompressionNotAwaited => pressure::writes_wait_for_the_space_that_compression_frees,
        Mutant::CopyNotPaced => pressure::a_copy_leaves_room_for_hosts_and_ends_compressed,
        Mutant::NoReserveForPages => released::the_cleaner_leaves_the_space_for_pages,
        Mutant::ConvertedWithoutRoom => {
            released::a_pool_converts_with_the_fewest_free_segments_and_a_power_cut_at_any_point
        }
        Mutant::UnwrittenBlocksInPages | Mutant::HolesJoinedUnderPages | Mutant::InheritedBlocksNotHidden => {
            released::pages_have_the_holes_that_a_peer_or_a_clone_needs_and_no_others
        }
        Mutant::ReplayNotSpilled => released::a_long_log_is_replayed_within_the_memory_of_the_map,
        Mutant::SegmentsStayGivenUp => map_repair::a_shrink_that_waits_for_the_map_resumes_without_a_restart,
        Mutant::MergeTakesLastSegments => stuck::a_merge_leaves_the_segments_of_the_next_checkpoint,
        Mutant::TornStripeCountsAsError => hostile::recovery_repairs_an_old_block_with_the_right_checksum,
        Mutant::FixedShareYields => dense::only_work_that_may_yield_waits_for_lone_writes,
        Mutant::RestOnOneDisk => || {
            let pool = healing::with_data_on_one_disk();
            with(Mutant::RestOnOneDisk, || healing::assert_moved_without_rests(pool));
        },
        Mutant::DetachCountsExtents => pressure::the_blocks_that_detaching_copies_count_as_a_long_copy,
        Mutant::BaseFreed | Mutant::ChangedCountNotSaved => {
            large_pool::a_checkpoint_writes_only_what_has_changed
        }
        Mutant::LostHeaderInRowUnnoticed => dense::the_cleaner_moves_the_blocks_behind_a_lost_header_in_a_row,
        Mutant::DiscardedStripeInRowKept => dense::a_torn_stripe_in_a_shared_row_is_no_damage_after_recovery,
        Mutant::HiddenNarrowStripeReadAsFull => {
            double_parity::a_narrow_stripe_without_its_header_is_not_read_as_a_full_one
        }
        Mutant::SecondParityClaimedTooEarly => {
            double_parity::a_conversion_covers_one_old_disk_and_the_new_one
        }
        Mutant::EitherHalfOpens => {
            double_parity::two_of_four_disks_do_not_open_a_pool_that_went_on_with_the_others
        }
        Mutant::SecondRebuildForgotten => double_parity::two_rebuilds_resume_after_a_power_failure,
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
