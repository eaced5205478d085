//! What an unfinished import means for its volume's snapshots. The low bits of its ID tell every node how long it waits to
//! be resumed.

use std::time::Duration;

use gemel_base::units::VolumeId;
use gemel_cluster::state::Act;
use gemel_cluster::state::import::{Import, ImportPhase};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::Message;
use gemel_rpc::images::{FAILOVER_WAIT, OUTLASTS_CLIENT, OUTLASTS_NODE, PREVIOUS_PREFIX};
use gemel_rpc::management::WriteVolumeRequest;

/// The snapshot of the contents before an import.
pub fn saved_name(import: Import) -> String {
    format!("{PREVIOUS_PREFIX}{:08x}", import.id)
}

/// The ID of the import that `first` begins.
pub fn import_id(random: u32, first: &WriteVolumeRequest) -> u32 {
    (random & !WAIT_BITS)
        | if first.atomic && first.offset <= OUTLASTS_CLIENT { first.offset as u32 } else { 0 }
}

/// A volume's import, if it can be resumed, and how long it waits for that.
pub fn resumable(state: &ControlState, volume: VolumeId) -> Option<(Import, Duration)> {
    let import = state.volume_by_id(volume)?.import?;
    let wait = match u64::from(import.id & WAIT_BITS) {
        OUTLASTS_NODE => FAILOVER_WAIT,
        OUTLASTS_CLIENT => CLIENT_WAIT,
        _ => return None,
    };
    (import.phase == ImportPhase::Writing).then_some((import, wait))
}

/// Whether the stream that begins with `first` may take over an interrupted import. It has to replace all contents.
pub fn may_resume(import: Import, first: &WriteVolumeRequest) -> bool {
    first.atomic && first.clear && (import.is_new_volume || !first.is_new_volume)
}

/// Refuses a snapshot of a volume that is not whole and current, except for the one that its import takes first.
///
/// # Errors
/// The reason for the refusal.
pub fn check_snapshot(state: &ControlState, id: VolumeId, name: &str) -> Result<(), Message> {
    let record =
        state.volume_by_id(id).filter(|record| record.import.is_none_or(|import| saved_name(import) != name));
    record.and_then(|record| state.obstacle(record, Act::Capture)).map_or(Ok(()), Err)
}

/// Whether a volume's import will be completed or undone without an administrator.
pub fn ends_by_itself(state: &ControlState, record: &VolumeRecord) -> bool {
    record.is_being_imported() && resumable(state, record.id).is_none_or(|(_, wait)| wait != CLIENT_WAIT)
}

/// Prepares a rollback. One to an import's own snapshot returns the command that gives the import up. Any other is
/// refused, because the import would write over a part of it, or revert it when it is undone.
///
/// # Errors
/// The reason for the refusal.
pub fn ending_by_rollback(
    state: &ControlState,
    id: VolumeId,
    target: &str,
) -> Result<Option<Command>, Message> {
    let record = state.volume_by_id(id).filter(|record| record.is_being_imported());
    let Some(import) = record.and_then(|record| record.import) else { return Ok(None) };
    check_snapshot(state, id, target)?;
    let aborted = Import { phase: ImportPhase::Aborted, ..import };
    let command = Command::SetImport { volume: id, expected: Some(import), import: Some(aborted) };
    Ok((import.phase == ImportPhase::Writing).then_some(command))
}

const WAIT_BITS: u32 = 3;
const CLIENT_WAIT: Duration = Duration::from_secs(3600);
