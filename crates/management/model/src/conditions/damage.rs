//! The conditions of unreadable and differing data.

use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::damage::{AffectedData, VolumeDamage};
use gemel_message::{Message, message};
use gemel_rpc::management::{Attention, Severity};

use crate::attention::Kind;
use crate::facts::Facts;

impl Facts {
    /// One alert for all that this node cannot read, and one for all that differs.
    pub(super) fn damage_alerts(&self) -> Vec<Attention> {
        self.unreadable_data().into_iter().chain(self.differing_data()).collect()
    }

    fn unreadable_data(&self) -> Option<Attention> {
        let damage = self.own.report.outlook.damage.iter();
        let all = Vec::from_iter(
            damage.filter_map(|damage| Some((self.state.volume_by_id(damage.volume)?, damage))),
        );
        let volume = &all.first()?.0.name;
        let (severity, action) =
            match all.iter().find(|(record, _)| record.in_sync.iter().all(|node| node == &self.node)) {
                Some((record, _)) => {
                    (Severity::Error, message!("action-restore-unreadable", volume = record.name))
                }
                None => (Severity::Warning, message!("action-await-repair", volume)),
            };
        Some(Kind::DataUnrecoverable.item(severity, "", unreadable(&self.node, &all), action))
    }

    fn differing_data(&self) -> Option<Attention> {
        let differences = self.own.differences.iter();
        let all = Vec::from_iter(
            differences.filter_map(|(id, data)| Some((self.state.volume_by_id(*id)?.name.as_str(), data))),
        );
        let action = message!("action-rewrite-differences", volume = all.first()?.0);
        Some(Kind::CopiesDiffer.item(Severity::Error, "", different(&all), action))
    }
}

/// The message that a node cannot read this data.
pub fn unreadable(node: &NodeName, all: &[(&VolumeRecord, &VolumeDamage)]) -> Message {
    let data =
        Message::clauses(shortened(all.iter().map(|(record, damage)| describe_damage(record, damage))));
    message!("status-data-unreadable", node, data)
}

/// The message that the copies of these volumes differ.
pub fn different(all: &[(&str, &AffectedData)]) -> Message {
    let data = Message::clauses(shortened(all.iter().map(|(volume, data)| describe(volume, data))));
    message!("status-copies-differ", data)
}

/// The damaged data. A range of the map ends with the volume, unless it starts beyond.
pub fn within(record: &VolumeRecord, damage: &VolumeDamage) -> AffectedData {
    let (mut data, end) = (damage.data.clone(), record.size_bytes.div_ceil(BLOCK_SIZE as u64));
    for blocks in data.ranges.iter_mut().filter(|_| damage.is_in_map) {
        blocks.end = blocks.end.min(end.max(blocks.start + 1));
    }
    data
}

fn describe_damage(record: &VolumeRecord, damage: &VolumeDamage) -> Message {
    let data = describe(record.name.as_str(), &within(record, damage));
    if damage.is_in_map { message!("damage-in-map", data) } else { data }
}

/// Names the views and the ranges.
fn describe(volume: &str, data: &AffectedData) -> Message {
    let has_other_views = !data.snapshots.is_empty() || data.recovery_points > 0;
    let current = (data.is_current || !has_other_views).then(|| message!("damage-volume", volume));
    let snapshots =
        shortened(data.snapshots.iter().map(|snapshot| message!("damage-snapshot", volume, snapshot)));
    let points = (data.recovery_points > 0).then(|| message!("damage-recovery-points", volume));
    let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_SIZE as u64);
    let ranges = data.ranges.iter().map(|blocks| {
        Message::plain(format!("{}-{}", bytes(blocks.start), bytes(blocks.end).saturating_sub(1)))
    });
    message!(
        "damage-ranges",
        views = Message::list(current.into_iter().chain(snapshots).chain(points)),
        ranges = Message::list(shortened(ranges))
    )
}

/// The first items, and the number of the others.
fn shortened(items: impl ExactSizeIterator<Item = Message>) -> Vec<Message> {
    let count = items.len().saturating_sub(MAX_NAMED);
    items.take(MAX_NAMED).chain((count > 0).then(|| message!("damage-more", count))).collect()
}

const MAX_NAMED: usize = 8;
