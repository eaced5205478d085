//! An initiator that may only read, and that a change would let write because another entry of the access list then applies.

use crate::control::Refusal;
use crate::control::core::Core;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::conditions::troubles::shown_name;
use gemel_rpc::intent;

/// Refuses such a change, unless the caller accepts it. The plan of a dry run has it as a loss.
pub(super) fn check(core: &Core, after: &ControlState) -> Result<(), Refusal> {
    let Some((volume, initiator)) = core.state().first_new_writer(after) else { return Ok(()) };
    let host = shown_name(after, &initiator);
    if let Some(record) = after.volume(&volume).filter(|_| intent::is_dry_run()) {
        core.announce_discard(record.id, message!("impact-access-widened", host, volume));
    } else if !intent::current().is_some_and(|intent| intent.accepts_loss) {
        return Err(Refusal::Impossible(message!("access-would-widen", host, volume)));
    }
    Ok(())
}
