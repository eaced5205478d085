//! Which losses a caller may accept.

use tonic::{Code, Status};

use gemel_message::{Message, message};
use gemel_model::impact::{Effect, Verdict};
use gemel_rpc::error;

use gemel_rpc::management::Impact;
use gemel_rpc::text::decode;

/// Checks the plan of a call whose caller accepts losses, but may not destroy data that way.
pub(super) fn refuse_destruction(plan: &Impact) -> Result<(), Status> {
    destruction(plan).map_or(Ok(()), |losses| {
        Err(error::status(Code::PermissionDenied, message!("loss-needs-administrator", losses)))
    })
}

/// The first loss of data in a plan that stops.
fn destruction(plan: &Impact) -> Option<Message> {
    let effects = [Effect::Data, Effect::DeletedVolume, Effect::RecoveryPoints].map(Effect::name);
    let lost = plan
        .consequences
        .iter()
        .find(|consequence| !consequence.intended && effects.contains(&consequence.effect.as_str()))?;
    (plan.verdict == Verdict::Stops.name()).then(|| decode(&lost.message, &lost.message_text))
}

#[cfg(test)]
mod tests {
    use super::*;

    use gemel_rpc::management::Consequence;

    #[test]
    fn an_operator_may_accept_a_cut_host_but_no_loss_of_data() {
        let is_refused = |effect: Effect, verdict: Verdict| {
            let consequences =
                vec![Consequence { effect: effect.name().to_owned(), ..Consequence::default() }];
            let plan = Impact { consequences, verdict: verdict.name().to_owned(), ..Impact::default() };
            refuse_destruction(&plan).is_err_and(|refusal| refusal.code() == Code::PermissionDenied)
        };
        assert!(is_refused(Effect::DeletedVolume, Verdict::Stops));
        assert!(is_refused(Effect::RecoveryPoints, Verdict::Stops));
        assert!(!is_refused(Effect::HostPath, Verdict::Stops));
        assert!(!is_refused(Effect::RecoveryPoints, Verdict::Warns));
    }
}
