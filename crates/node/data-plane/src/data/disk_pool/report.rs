//! Describes the pool on disks to the control thread: its space, its disks and its performance counters.

use super::DiskPool;
use gemel_array::{DiskState, DiskStatus, Slot, Tier};
use gemel_base::units::BLOCK_SIZE;
use gemel_node::engine::{
    DiskReport, DiskState as ReportedState, PerformanceReport, PoolReport, RebuildReport,
};
use gemel_node::internal_requests::PoolOutlook;

impl DiskPool {
    pub(crate) fn report(&self) -> PoolReport {
        let (usage, statistics) = (self.store.usage(), self.store.statistics());
        let array = self.store.array();
        let pages = self.registry.pages();
        PoolReport {
            id: array.pool().to_string(),
            offline: self.store.is_offline(),
            capacity_bytes: usage.capacity_bytes,
            used_bytes: usage.used_bytes,
            deleted_bytes: 0,
            redundancy: if self.store.is_offline() { 0 } else { array.redundancy() },
            cleaned_bytes: statistics.moved_blocks.get() * BLOCK_SIZE as u64,
            repaired_blocks: statistics.rebuilt_blocks.get(),
            disks: self.disks(),
            rebuild_priority: pages.rebuild_priority,
            scrub: pages.scrub,
            segments: array.geometry().segment_count,
            is_to_be_encrypted: self.encryption.is_wanted(),
            map_damage: self.store.map_damage(),
            awaited_blocks: pages.awaited.len(),
            former_paths: pages.optional,
            restripe: self.store.restripe_progress().or_else(|| self.store.conversion_progress()),
            fast_tier: self.store.fast_tier(),
            has_hard_disks: self.store.has_hard_disks(),
        }
    }

    /// What the next write or the next disk failure would meet.
    pub(crate) fn outlook(&self) -> PoolOutlook {
        let array = self.store.array();
        let (disks, needed) = (array.status(), array.needed_disks());
        let ids = |is_wanted: &dyn Fn(Slot) -> bool| {
            disks.iter().filter(|disk| is_wanted(disk.slot)).map(|disk| disk.uuid.to_string()).collect()
        };
        let mut listed = self.disks();
        // A spare may have outlived the fast tier.
        listed.retain(|disk| !disk.is_fast || array.slots(Tier::Fast).width() > 0);
        let spares = self.registry.pages().spares.into_iter().map(|path| path.display().to_string());
        let tier = array.slots(Tier::Capacity);
        let sizes = disks.iter().filter(|disk| tier.contains(disk.slot)).map(|disk| disk.size_bytes);
        let min_bytes = sizes.filter(|bytes| *bytes > 0).min().unwrap_or(0);
        PoolOutlook {
            is_large: gemel_node::parity::is_double_recommended(tier.width(), min_bytes),
            lost_spares: spares.filter(|path| listed.iter().all(|disk| disk.path != *path)).collect(),
            space: self.store.space_outlook(),
            cache: self.store.cache_usage(),
            parity: Tier::ALL.map(|tier| array.parity().columns(array.slots(tier)) as u32),
            is_converting: array.parity().is_converting(array.geometry().all_slots()),
            needed_disks: ids(&|slot| needed.contains(slot)),
            next_failure: array.next_failure(),
            disks_with_spare: ids(&|slot| array.has_spare_for(slot)),
            compression: self.store.compression(),
            is_freeing_space: self.store.is_either_freeing_space(),
            saved_bytes: self.store.saved_bytes_by_volume(),
            damage: self.damage.report(),
            damaged_maps: self.store.volumes_with_damaged_map(),
            is_stopped_on_request: self.is_stopped_on_request.get(),
            is_starved: array.is_starved(),
            is_stuck: self.store.is_stuck(),
            leaving: self.store.array().leaving().iter().map(|slot| slot.0).collect(),
        }
    }

    /// The pool's share of the performance counters: map cache, cleaner and flushes.
    pub(crate) fn performance(&self) -> PerformanceReport {
        let activity = self.store.activity();
        PerformanceReport {
            map_cache_hits: activity.map_cache_hits,
            map_cache_misses: activity.map_cache_misses,
            cleaner_debt_bytes: activity.cleaner_debt_bytes,
            flush_latency: activity.flush_latency,
            ..PerformanceReport::default()
        }
    }

    fn disks(&self) -> Vec<DiskReport> {
        // A successor follows the members, and has the slot of the disk that it replaces.
        let members = Vec::from_iter(
            self.store.array().status().into_iter().chain(self.store.array().successor_status()),
        );
        let spares = self.store.array().spares().into_iter().map(|spare| DiskReport {
            id: spare.path.clone(),
            is_fast: self.store.array().tier_of_spare(&spare.path) == Some(Tier::Fast),
            path: spare.path,
            size_bytes: spare.size_bytes,
            is_encrypted: spare.is_encrypted,
            state: ReportedState::Spare,
            ..DiskReport::default()
        });
        let mut disks: Vec<DiskReport> =
            members.iter().map(|status| self.disk(status)).chain(spares).collect();
        for missing in (0..disks.len()).filter(|disk| disks[*disk].path.is_empty()).collect::<Vec<_>>() {
            let last = self.registry.pages().last_paths.remove(&disks[missing].id);
            let last = last.map_or_else(String::new, |path| path.display().to_string());
            // If another disk has that path now, the path refers to that disk.
            if disks.iter().all(|disk| disk.path != last) {
                disks[missing].path = last;
            }
        }
        disks
    }

    fn disk(&self, status: &DiskStatus) -> DiskReport {
        let segment_bytes = u64::from(self.store.array().geometry().rows) * BLOCK_SIZE as u64;
        let progress =
            self.store.rebuild_progress_of(status.slot).filter(|_| status.state == DiskState::Rebuilding);
        let stalled = self.store.array().stalled_disks();
        let departure = self.departures.of(status);
        DiskReport {
            id: status.uuid.to_string(),
            size_bytes: status.size_bytes,
            is_encrypted: status.is_encrypted,
            path: status.path.clone().unwrap_or_default(),
            slot: Some(status.slot.0),
            is_fast: self.store.array().tier_of_slot(status.slot) == Tier::Fast,
            state: match status.state {
                DiskState::Ok => ReportedState::Ok,
                DiskState::Rebuilding => ReportedState::Rebuilding,
                _ if departure.as_ref().is_some_and(|left| left.is_missing) => ReportedState::Missing,
                DiskState::Failed | DiskState::Missing => ReportedState::Failed,
            },
            reason: departure.map(|left| left.reason).unwrap_or_default(),
            // A disk is failed on its first write error.
            errors: [status.read_errors, 0, status.repairs],
            operations: status.operations,
            health: None,
            reads: self.store.array().reads_of(status.slot),
            silence: stalled.iter().find(|(slot, _)| *slot == status.slot).map(|(_, silence)| *silence),
            rebuild: progress.map(|progress| RebuildReport {
                total_bytes: progress.segments.0 * segment_bytes,
                done_bytes: progress.segments.1 * segment_bytes,
                bytes_per_second: progress.bytes_per_second,
                remaining: progress.remaining,
            }),
        }
    }
}
