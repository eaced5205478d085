//! Derives the data plane's description of a volume from the control state.

use crate::engine::VolumeSpec;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_scsi::rate_limit::RateLimits;
use gemel_store_api::space::SpaceRule;

/// A volume's description for the data plane.
pub fn volume_spec(state: &ControlState, record: &VolumeRecord) -> VolumeSpec {
    let mut portal_groups: Vec<_> = state.nodes().map(|(_, node)| node.portal_group_tag).collect();
    portal_groups.sort_unstable();
    let (encoded, limits) = (&record.reservations.encoded, record.limits);
    VolumeSpec {
        id: record.id,
        name: record.name.to_string(),
        target: state.target_of(record),
        uuid: state.volume_uuid(record).0,
        portal_groups,
        size_bytes: record.size_bytes,
        sector_bytes: record.sector.bytes(),
        physical_sector_bytes: record.sector.physical_bytes(),
        is_new: record.epoch == 0,
        limits: RateLimits { operations_per_second: limits.iops, bytes_per_second: limits.bytes_per_second },
        space: SpaceRule { quota_bytes: record.quota_in_effect(), reserved_bytes: limits.reserved_bytes },
        tier: record.tier,
        origin: record
            .inherited_origin()
            .map(|origin| (origin.volume, origin.version()))
            .or_else(|| state.source_origin(record.id)),
        reservations: if encoded.is_empty() { None } else { Some(encoded.clone()) },
        label: state.label(record),
    }
}
