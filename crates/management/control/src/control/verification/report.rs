//! The protocol message about unreadable and differing data.

use std::ops::Range;

use super::{Verification, Verifications};
use crate::control::Refusal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::Job;
use gemel_jobs::damage::AffectedData;
use gemel_message::Message;
use gemel_model::conditions::damage::{different, unreadable, within};
use gemel_node::internal_requests::PoolOutlook;
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

impl Verifications {
    /// Where the copies of volumes are known to differ.
    pub(in crate::control) fn differences(&self) -> Vec<(VolumeId, AffectedData)> {
        self.records
            .lock()
            .volumes
            .iter()
            .filter_map(|(id, verification)| Some((*id, verification.differences()?.clone())))
            .collect()
    }

    /// The running verification of a volume.
    pub(in crate::control) fn job(&self, record: &VolumeRecord) -> Option<Job> {
        self.job_of(record, self.records.lock().volumes.get(&record.id)?)
    }

    /// The last verification of a volume: when it began, and whether it has found all in order, if it has completed.
    pub(in crate::control) fn result(&self, volume: VolumeId) -> Option<(u64, Option<bool>)> {
        let records = self.records.lock();
        let own = records.volumes.get(&volume)?;
        Some((
            own.started_unix_ms,
            (own.finished_unix_ms > 0)
                .then(|| own.differences().is_none() && own.done.unreadable_blocks == 0),
        ))
    }

    fn job_of(&self, record: &VolumeRecord, own: &Verification) -> Option<Job> {
        own.job(&self.core.state(), record, &self.core.progress)
    }

    /// What this node knows: the data that it cannot read, and the verification if it coordinates that. Also returns
    /// whether the damage to its map is known to be in other volumes only.
    pub async fn message(&self, name: &str) -> Result<(messages::Verification, bool), Refusal> {
        let (record, node) = (self.core.record_of(&name.parse()?)?, &self.core.node);
        let own = self.records.lock().volumes.get(&record.id).cloned().unwrap_or_default();
        let current = self.data_plane.outlook_in_time().await;
        let is_elsewhere = is_map_damage_elsewhere(current.as_deref(), record.id);
        let outlook = current.unwrap_or_else(|| self.data_plane.outlook());
        let damaged = outlook.damage.iter().filter(|damage| damage.volume == record.id).map(|damage| {
            let text = unreadable(node, &[(&record, damage)]);
            let kind = if damage.is_in_map { "map" } else { "unreadable" };
            messages::VolumeProblem {
                node: node.to_string(),
                ..problem(kind, &within(&record, damage), &text)
            }
        });
        let differing = own.differences().map(|data| problem("different", data, &different(&[(name, data)])));
        let (waiting, waiting_text) = encode(
            &self.job_of(&record, &own).map(|job| job.waiting(&self.core.state())).unwrap_or_default(),
        );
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
            problems: damaged.chain(differing).collect(),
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

fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_SIZE as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_jobs::damage::VolumeDamage;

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
