//! Runs a changing call inside its gate, for real or as a dry run.

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use tonic::{Code, Request, Response, Status};

use super::{Answer, Call, Calls};
use crate::management::explain_connection_error;
use gemel_cluster::state::scope::Scope;
use gemel_control::control::gate::Gate;
use gemel_message::{Message, message};
use gemel_model::impact::{Effect, Purpose, Verdict};
use gemel_rpc::error;
use gemel_rpc::intent::{self, DryRun, Intent};
use gemel_rpc::management::{Impact, Plan};
use gemel_rpc::text::{decode, plan};

impl Calls {
    /// Runs a call, and adds `warnings` and the consequences that it was not asked for to the reply. A dry run ends with its plan.
    pub(super) async fn run_gated<C: Call>(
        &self,
        mut request: Request<C>,
        scope: Option<&Scope>,
        mut warnings: Vec<Message>,
    ) -> Answer<C::Response> {
        let run = |request| {
            intent::with_claims(intent::claims_of(&request), C::run(&self.service, request))
                .map_err(explain_connection_error)
                .boxed()
        };
        let (Some(purpose), Some(wanted)) = (C::PURPOSE, intent::current()) else {
            return run(request).await;
        };
        let act = request.get_ref().audit().unwrap_or_default();
        let is_one_step = request.get_ref().is_one_step();
        let is_own_dry_run = intent::dry_run_field(request.get_mut()).is_some_and(|field| {
            *field |= intent::is_dry_run();
            *field
        });
        let forwarded = super::forwarded_scope(&request);
        let gate = self.gate(purpose, scope.or(forwarded.as_ref()), is_own_dry_run);
        if intent::is_dry_run() {
            // Some dry runs are audited, because they connect to something.
            if let Some((actor, act)) =
                request.extensions().get().zip(request.get_ref().audit()).filter(|_| is_own_dry_run)
            {
                self.audit(actor, &act, None);
            }
            let DryRun { mut plans, result } = wanted.dry_run(gate.around(run(request))).await;
            let mut answer = result.transpose()?;
            let own = answer.as_mut().and_then(as_plan).map(|plan| std::mem::take(&mut plan.lines));
            let unchanged = is_one_step && (answer.is_some() || gate.is_no_change());
            let impact = plans.pop().unwrap_or_else(|| Impact { unchanged, ..gate.impact() });
            return intent::end_with(completed(impact, act, own.unwrap_or_default(), warnings)).await;
        }
        let mut answer = gate.around(run(request)).await?;
        match as_plan(&mut answer).filter(|_| is_own_dry_run) {
            Some(own) if own.verdict.is_empty() => {
                own.lines.extend(plan(gate.plan_lines(), false).lines);
                Impact { verdict: own.verdict, claims: own.claims, .. } = gate.impact();
            }
            // The other node has made it.
            Some(_) => {}
            None => warnings.extend(gate.warnings()),
        }
        gemel_rpc::warnings::attach(&mut answer, warnings);
        Ok(answer)
    }

    pub(super) fn gate(&self, purpose: Purpose, scope: Option<&Scope>, is_own_dry_run: bool) -> Arc<Gate> {
        let service = self.service.clone();
        let source = Box::new(move || {
            let service = service.clone();
            async move { service.facts().await }.boxed()
        });
        Gate::new(purpose, scope.cloned(), is_own_dry_run, source)
    }
}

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

/// Adds what the call has said itself to the model's prediction.
fn completed(
    mut impact: Impact,
    act: String,
    lines: Vec<gemel_rpc::management::PlanLine>,
    warnings: Vec<Message>,
) -> Impact {
    if !warnings.is_empty() && impact.verdict == Verdict::GoesAhead.name() {
        impact.verdict = Verdict::Warns.name().to_owned();
    }
    Impact { act, lines: [lines, plan(warnings, false).lines, impact.lines].concat(), ..impact }
}

fn as_plan<T: Any>(answer: &mut Response<T>) -> Option<&mut Plan> {
    (answer.get_mut() as &mut dyn Any).downcast_mut()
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
