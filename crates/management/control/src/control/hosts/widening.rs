//! An initiator that may only read, and that a change would let write because another entry of the access list then applies.

use crate::control::Refusal;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::conditions::troubles::shown_name;

/// Refuses such a change, unless the caller accepts it.
pub(super) fn check(before: &ControlState, after: &ControlState) -> Result<(), Refusal> {
    if gemel_rpc::intent::current().is_some_and(|intent| intent.accepts_loss) {
        return Ok(());
    }
    match before.first_new_writer(after) {
        Some((volume, initiator)) => Err(Refusal::Impossible(message!(
            "access-would-widen",
            host = shown_name(after, &initiator),
            volume
        ))),
        None => Ok(()),
    }
}
