//! The result of a dry run.

use futures::future::BoxFuture;
use tonic::{Code, Status};

use gemel_message::{Message, message};
use gemel_model::impact::{Effect, Verdict};
use gemel_rpc::error;
use gemel_rpc::intent::{DryRun, Intent};
use gemel_rpc::management::Impact;
use gemel_rpc::text::decode;

/// Makes a dry run of a call whose caller accepts losses, but may not destroy data that way.
pub(super) async fn refuse_destruction(
    call: Option<BoxFuture<'_, Result<(), Status>>>,
) -> Result<(), Status> {
    let Some(call) = call else { return Ok(()) };
    let losses = destruction(&plan_of(Intent::default().dry_run(call).await)?);
    losses.map_or(Ok(()), |losses| {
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

/// The plan of a dry run, with all its steps. One that has ended before its call began takes nothing away.
///
/// # Errors
/// Those of the call.
pub fn plan_of<T, E>(DryRun { plans, result }: DryRun<Result<T, E>>) -> Result<Impact, E> {
    result.transpose()?;
    let is_any = |verdict: &Verdict| plans.iter().any(|plan| plan.verdict == verdict.name());
    let verdict = [Verdict::Stops, Verdict::Warns].into_iter().find(is_any).unwrap_or(Verdict::GoesAhead);
    Ok(Impact {
        act: Vec::from_iter(plans.iter().map(|plan| plan.act.as_str())).join("; "),
        lines: plans.iter().flat_map(|plan| plan.lines.clone()).collect(),
        consequences: plans.iter().flat_map(|plan| plan.consequences.clone()).collect(),
        verdict: verdict.name().to_owned(),
        unchanged: !plans.is_empty() && plans.iter().all(|plan| plan.unchanged),
        claims: plans.iter().flat_map(|plan| plan.claims.clone()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use gemel_rpc::intent;
    use gemel_rpc::management::Consequence;

    #[test]
    fn an_operator_may_accept_a_cut_host_but_no_loss_of_data() {
        let is_refused = |effect: Effect, verdict: Verdict| {
            let consequences =
                vec![Consequence { effect: effect.name().to_owned(), ..Consequence::default() }];
            let plan = Impact { consequences, verdict: verdict.name().to_owned(), ..Impact::default() };
            let checked = refuse_destruction(Some(intent::end_with(plan).boxed())).now_or_never().unwrap();
            checked.is_err_and(|refusal| refusal.code() == Code::PermissionDenied)
        };
        assert!(is_refused(Effect::DeletedVolume, Verdict::Stops));
        assert!(is_refused(Effect::RecoveryPoints, Verdict::Stops));
        assert!(!is_refused(Effect::HostPath, Verdict::Stops));
        assert!(!is_refused(Effect::RecoveryPoints, Verdict::Warns));
    }
}
