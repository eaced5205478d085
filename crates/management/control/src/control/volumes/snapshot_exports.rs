//! Read-only access to snapshots. A snapshot is exported as a clone that no host may write to. The clone is created with
//! the first entry of its access list, and purged with the last unless it has clones of its own.

use super::Volumes;
use crate::control::Refusal;
use gemel_cluster::name::{MAX_VOLUME_NAME_BYTES, VolumeName};
use gemel_cluster::state::Rejection;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_rpc::management as messages;

impl Volumes {
    /// The volume that exports a snapshot of a volume that this node serves. It is created if necessary.
    pub async fn export_snapshot(
        &self,
        volume: &str,
        snapshot: &str,
        initiator: &str,
    ) -> Result<VolumeName, Refusal> {
        if let AllowedInitiator::Group(group) = initiator.parse()?
            && self.core.state().host_group(&group).is_none()
        {
            return Err(Rejection::NoSuchHostGroup(group).into());
        }
        if let Ok(known) = self.snapshot_export(volume, snapshot) {
            return Ok(known.name);
        }
        let (id, _) = self.core.find(&volume.parse()?)?;
        self.snapshots.snapshot_named(id, &volume.parse()?, snapshot).await?;
        let stem = export_name(volume, snapshot);
        let names = std::iter::once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
        let is_free = |name: &VolumeName| self.core.state().volumes().all(|record| record.name != *name);
        let name: VolumeName = names
            .map(|name| name.parse())
            .find(|name| name.as_ref().map_or(true, is_free))
            .unwrap_or_else(|| stem.parse())?;
        let (volume, snapshot) = (volume.to_owned(), snapshot.to_owned());
        let clone =
            messages::CloneVolumeRequest { volume, snapshot, name: name.to_string(), ..Default::default() };
        self.clone_as(clone, true).await?;
        Ok(name)
    }

    pub fn snapshot_export(&self, volume: &str, snapshot: &str) -> Result<VolumeRecord, Refusal> {
        let origin = self.core.record_of(&volume.parse()?)?.id;
        let is_it = |record: &&VolumeRecord| {
            record.is_snapshot_export
                && record.origin.as_ref().is_some_and(|origin| origin.snapshot_name == snapshot)
        };
        let found = self.core.state().clones(origin).find(is_it).cloned();
        found.ok_or_else(|| Refusal::NotFound(message!("snapshot-not-exported", volume, snapshot)))
    }

    /// Whether a volume exports a snapshot to nobody, and has no clones. Purging it would take its deleted clones too.
    pub fn is_unused_export(&self, volume: &str) -> bool {
        let record = volume.parse().ok().and_then(|name| self.core.record_of(&name).ok());
        record.is_some_and(|record| {
            record.is_snapshot_export
                && record.access.is_empty()
                && self.core.state().clones(record.id).next().is_none()
        })
    }
}

/// `VOLUME.SNAPSHOT` as a valid volume name, with room for a number.
fn export_name(volume: &str, snapshot: &str) -> String {
    let allowed = |letter: char| {
        if letter.is_ascii_alphanumeric() || letter == '.' { letter.to_ascii_lowercase() } else { '-' }
    };
    let name: String =
        format!("{volume}.{snapshot}").chars().map(allowed).take(MAX_VOLUME_NAME_BYTES - 8).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_snapshot_gives_a_valid_name() {
        assert_eq!(export_name("db", "auto-1h-2026-12-18T14:00:00Z"), "db.auto-1h-2026-12-18t14-00-00z");
        for (volume, snapshot) in [("db", "_"), (&"v".repeat(128), "x"), ("db", "a_B:")] {
            export_name(volume, snapshot).parse::<VolumeName>().unwrap();
        }
    }
}
