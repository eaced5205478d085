//! The alerts and the protocol message about unreadable and differing data.

use std::ops::Range;
use std::sync::Arc;

use super::Verifications;
use crate::control::Refusal;
use crate::control::attention::Kind;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::damage::{AffectedData, VolumeDamage};
use gemel_node::internal_requests::PoolOutlook;
use gemel_rpc::management::{self as messages, Attention, Severity};
use gemel_rpc::text::encode;

impl Verifications {
    /// One alert for all that this node cannot read, and one for all that differs.
    pub(in crate::control) fn damage_alerts(&self, state: &ControlState) -> Vec<Attention> {
        let all = self.unreadable_alert(state).into_iter().chain(self.difference_alert(state));
        all.map(|alert| Attention { node: self.core.node.to_string(), ..alert }).collect()
    }

    fn unreadable_alert(&self, state: &ControlState) -> Option<Attention> {
        let (node, outlook) = (&self.core.node, self.data_plane.outlook());
        let all = Vec::from_iter(
            outlook.damage.iter().filter_map(|damage| Some((state.volume_by_id(damage.volume)?, damage))),
        );
        let volume = &all.first()?.0.name;
        let data =
            Message::clauses(shortened(all.iter().map(|(record, damage)| describe_damage(record, damage))));
        let (severity, action) =
            match all.iter().find(|(record, _)| record.in_sync.iter().all(|other| other == node)) {
                Some((record, _)) => {
                    (Severity::Error, message!("action-restore-unreadable", volume = record.name))
                }
                None => (Severity::Warning, message!("action-await-repair", volume)),
            };
        Some(Kind::DataUnrecoverable.item(
            severity,
            "",
            message!("status-data-unreadable", node, data),
            action,
        ))
    }

    fn difference_alert(&self, state: &ControlState) -> Option<Attention> {
        let records = self.records.lock();
        let all = Vec::from_iter(
            records
                .volumes
                .iter()
                .filter_map(|(id, own)| Some((own.differences()?, &state.volume_by_id(*id)?.name))),
        );
        let action = message!("action-rewrite-differences", volume = all.first()?.1);
        let data =
            Message::clauses(shortened(all.iter().map(|(data, volume)| describe(volume.as_str(), data))));
        Some(Kind::CopiesDiffer.item(Severity::Error, "", message!("status-copies-differ", data), action))
    }

    /// What this node knows: the data that it cannot read, and the verification if it coordinates that. Also returns
    /// whether the damage to its map is known to be in other volumes only.
    pub async fn message(&self, name: &str) -> Result<(messages::Verification, bool), Refusal> {
        let (record, node) = (self.core.record_of(&name.parse()?)?, &self.core.node);
        let own = self.records.lock().volumes.get(&record.id).cloned().unwrap_or_default();
        let current = self.data_plane.outlook_in_time().await;
        let is_elsewhere = is_map_damage_elsewhere(current.as_ref(), record.id);
        let outlook = current.map_or_else(|| self.data_plane.outlook(), Arc::new);
        let unreadable = outlook.damage.iter().filter(|damage| damage.volume == record.id).map(|damage| {
            let text = message!("status-data-unreadable", node, data = describe_damage(&record, damage));
            let kind = if damage.is_in_map { "map" } else { "unreadable" };
            messages::VolumeProblem {
                node: node.to_string(),
                ..problem(kind, &within(&record, damage), &text)
            }
        });
        let different = own.differences().map(|data| {
            problem("different", data, &message!("status-copies-differ", data = describe(name, data)))
        });
        let (waiting, waiting_text) = encode(&own.waiting);
        let verification = messages::Verification {
            volume: record.name.to_string(),
            running: own.done.next.is_some(),
            percent: match own.done.next {
                Some(next) => (bytes(next) / record.size_bytes.div_ceil(100)).min(99) as u32,
                None if own.finished_unix_ms > 0 => 100,
                None => 0,
            },
            started_ms: own.started_unix_ms,
            finished_ms: own.finished_unix_ms,
            verified_bytes: bytes(own.done.compared_blocks),
            unreadable_bytes: bytes(own.done.unreadable_blocks),
            problems: unreadable.chain(different).collect(),
            waiting,
            waiting_text,
            unreachable_node: String::new(),
        };
        Ok((verification, is_elsewhere))
    }
}

/// Damage that has not been located yet may be in any volume.
fn is_map_damage_elsewhere(current: Option<&PoolOutlook>, volume: VolumeId) -> bool {
    current.is_some_and(|outlook| {
        !outlook.damaged_maps.is_empty()
            && !outlook.damaged_maps.contains(&volume)
            && !outlook.damage.iter().any(|damage| damage.is_in_map && damage.volume == volume)
    })
}

fn problem(kind: &str, data: &AffectedData, text: &Message) -> messages::VolumeProblem {
    let range = |blocks: &Range<u64>| messages::ByteRange {
        offset_bytes: bytes(blocks.start),
        length_bytes: bytes(blocks.end - blocks.start),
    };
    let (message, message_text) = encode(text);
    messages::VolumeProblem {
        kind: kind.to_owned(),
        node: String::new(),
        current: data.is_current,
        snapshots: data.snapshots.iter().cloned().collect(),
        recovery_points: data.recovery_points,
        ranges: data.ranges.iter().map(range).collect(),
        message,
        message_text,
    }
}

/// The damaged data. A range of the map ends with the volume, unless it starts beyond.
fn within(record: &VolumeRecord, damage: &VolumeDamage) -> AffectedData {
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
pub(super) fn describe(volume: &str, data: &AffectedData) -> Message {
    let has_other_views = !data.snapshots.is_empty() || data.recovery_points > 0;
    let current = (data.is_current || !has_other_views).then(|| message!("damage-volume", volume));
    let snapshots =
        shortened(data.snapshots.iter().map(|snapshot| message!("damage-snapshot", volume, snapshot)));
    let points = (data.recovery_points > 0).then(|| message!("damage-recovery-points", volume));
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

fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_SIZE as u64)
}

const MAX_NAMED: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_counts_as_intact_only_if_the_damage_is_located_elsewhere() {
        let (volume, other, mut outlook) = (VolumeId(1), VolumeId(2), PoolOutlook::default());
        assert!(!is_map_damage_elsewhere(None, volume), "no current outlook");
        assert!(!is_map_damage_elsewhere(Some(&outlook), volume), "not located");
        outlook.damaged_maps.push(other);
        assert!(is_map_damage_elsewhere(Some(&outlook), volume));
        assert!(!is_map_damage_elsewhere(Some(&outlook), other));
        outlook.damage.push(VolumeDamage { volume, is_in_map: true, data: AffectedData::default() });
        assert!(!is_map_damage_elsewhere(Some(&outlook), volume), "a clone of the damaged volume");
    }
}
