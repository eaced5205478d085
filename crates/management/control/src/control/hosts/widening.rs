//! An initiator that may only read, and that a change would let write because another entry of the access list then applies.

use crate::control::{Refusal, gate};
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::conditions::troubles::shown_name;
use gemel_model::impact::Consequence;
use gemel_rpc::intent;

/// Refuses such a change, unless the caller accepts it. The plan of a dry run has it as a loss.
pub(super) fn check(before: &ControlState, after: &ControlState) -> Result<(), Refusal> {
    let Some((volume, initiator)) = before.first_new_writer(after) else { return Ok(()) };
    let host = shown_name(after, &initiator);
    if let Some(record) = after.volume(&volume).filter(|_| intent::is_dry_run()) {
        let records = after.shared_volume(record.id).into_iter().cloned().collect();
        gate::announce(Consequence::widening(records, message!("impact-access-widened", host, volume)));
    } else if !intent::current().is_some_and(|intent| intent.accepts_loss) {
        return Err(Refusal::Impossible(message!("access-would-widen", host, volume)));
    }
    Ok(())
}
