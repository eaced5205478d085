//! Carries out a call that has a plan ([`Planner`]): on the right node, for real or as a dry run, and up to its response.

use std::any::Any;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::*;
use gemel_cluster::state::Command;
use gemel_cluster::state::scope::{Scope, ScopeCommand};
use gemel_control::control::{Review, Terms};
use gemel_message::{ToMessage, message};
use gemel_plan::Planner;
use gemel_plan::questions::SiteQuestion;
use gemel_rpc::intent::{self, Intent};
use std::time::{Duration, Instant};

/// An extension of a request that creates this host or group for the caller's scope.
#[derive(Clone)]
pub(crate) struct NewEntry(pub gemel_cluster::state::access::AllowedInitiator);

/// An extension of a request that this node has to plan, in place of [`Call::node`].
#[derive(Clone)]
pub(super) struct At(pub NodeName);

/// The outcome of a plan, which becomes the response `R` after the commit.
pub(crate) trait Finish<R>: Send + Sized {
    fn finish(self, service: &ManagementService) -> impl Future<Output = Result<R, Status>> + Send;

    /// The responses of several requests that were planned together.
    fn finish_all(
        outcomes: Vec<Self>,
        service: &ManagementService,
    ) -> impl Future<Output = Result<Vec<R>, Status>> + Send
    where
        R: Send,
    {
        futures::future::try_join_all(outcomes.into_iter().map(|outcome| outcome.finish(service)))
    }

    /// The response to a request whose own `dry_run` field is set, unless that is a [`messages::Plan`].
    fn preview(self) -> Option<R> {
        None
    }
}

pub(super) fn carry_out<C>(
    service: &ManagementService,
    request: Request<C>,
) -> BoxFuture<'_, Answer<C::Response>>
where
    C: Call<Response: Default> + Planner<Outcome: Finish<C::Response>>,
{
    Box::pin(async move {
        let caller = caller_of(&request);
        // The other node does not know the caller.
        request.get_ref().authorize(&service.control.core.state(), &caller).map_err(status)?;
        let intent = request.extensions().get::<Intent>().cloned();
        let new_entry = request.extensions().get::<NewEntry>().cloned().zip(caller.scope.as_ref());
        let own = new_entry.map(|(NewEntry(entry), scope)| ScopeCommand::Own { entry, label: scope.label() });
        let here = |message: C| run_here(service, message, &caller, own.clone(), intent.as_ref());
        let (message, at) = (request.get_ref().clone(), request.extensions().get::<At>().cloned());
        let node = || async {
            if let Some(At(node)) = &at { Ok(Some(node.clone())) } else { message.node(service).await }
        };
        service.route_answer(request, node, here).await
    })
}

/// A node's own call has no `intent`, and its consequences are not judged.
async fn run_here<C>(
    service: &ManagementService,
    mut request: C,
    caller: &Caller,
    own: Option<ScopeCommand>,
    intent: Option<&Intent>,
) -> Answer<C::Response>
where
    C: Call<Response: Default> + Planner<Outcome: Finish<C::Response>>,
{
    let act = request.audit().unwrap_or_default();
    let Intent { is_dry_run: wants_plan, revision, claims, .. } = intent.cloned().unwrap_or_default();
    let is_dry_run = intent::dry_run_field(&mut request).map_or(wants_plan, |field| {
        *field |= wants_plan;
        *field
    });
    let planner = |plan: &mut Plan| {
        if revision.is_some_and(|revision| revision != plan.state().revision()) {
            return Err(Refusal::Impossible(message!("condition-outdated")));
        }
        plan.purpose = C::PURPOSE;
        if C::READS_SECRETS {
            service.control.commits.open_secrets(plan);
        }
        request.authorize(&plan.state(), caller)?;
        own.clone().map(|own| plan.apply(Command::Scopes(own))).transpose()?;
        request.plan(plan)
    };
    let (facts, site) = (|| service.facts().boxed(), |question: SiteQuestion| question.put_to(service));
    let review = (intent.is_some() || is_dry_run).then_some(Review { is_dry_run, claims, facts: &facts });
    let terms = Terms { caller, is_ordered: C::IS_ORDERED, site: Some(&site), review };

    let (plan, outcome) = match service.control.commits.run(&terms, planner).await {
        // It may repeat a removal that was not confirmed.
        Err(refusal @ Refusal::NotFound(_)) if C::CHANGES_ACCESS && !is_dry_run => {
            return service.confirm_access().await.and(Err(status(refusal)));
        }
        committed => committed.map_err(status)?,
    };
    let shortfall = plan.shortfall.clone().map_or(Ok(()), |refusal| Err(status(refusal)));
    let mut response = Response::new(if is_dry_run {
        shortfall?;
        if wants_plan {
            return Err(intent::planned(&messages::Impact { act, ..plan.impact() }));
        }
        outcome.preview().unwrap_or_default()
    } else {
        if C::CHANGES_ACCESS {
            service.confirm_access().await.map_err(error::after_commit)?;
        }
        outcome
            .finish(service)
            .boxed()
            .await
            .and_then(|response| shortfall.map(|()| response))
            .map_err(error::after_commit)?
    });
    match (response.get_mut() as &mut dyn Any).downcast_mut() {
        Some(description) => *description = plan.description(is_dry_run),
        None if is_dry_run => gemel_rpc::warnings::attach(&mut response, plan.warnings()),
        None => {}
    }
    if let Some(joined) =
        (response.get_mut() as &mut dyn Any).downcast_mut::<messages::ChangeVolumesResponse>()
    {
        joined.warnings = plan.warnings().iter().map(ToString::to_string).collect();
    } else if !is_dry_run {
        let later = C::later_warnings(service, response.get_ref()).await;
        gemel_rpc::warnings::attach(&mut response, [plan.warnings(), later].concat());
    }
    Ok(response)
}

/// A copy of a request with another message, or for another attempt.
pub(super) fn repeated<C>(request: &Request<C>, message: C) -> Request<C> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), message)
}

fn caller_of<T>(request: &Request<T>) -> Caller {
    let way = request.extensions().get::<Actor>().map(|actor| actor.way);
    Caller {
        role: role_of(request),
        scope: request.extensions().get::<Scope>().cloned().or_else(|| forwarded_scope(request)),
        is_forwarded: is_forwarded(request),
        needs_user: matches!(way, Some(CallSource::Console | CallSource::Script)),
        accepts_loss: accepts_loss(request.extensions().get()),
    }
}

impl ManagementService {
    /// Plans and commits what this node does by itself.
    pub(super) async fn act<T: Send>(
        &self,
        planner: impl Fn(&mut Plan) -> Result<T, Refusal> + Sync,
    ) -> Result<T, Refusal> {
        let site = |question: SiteQuestion| question.put_to(self);
        Ok(self.control.commits.run(&Terms { site: Some(&site), ..Terms::NODE }, planner).await?.1)
    }

    /// Plans the import that `first` begins, and commits that unless this is a dry run. Returns whether it resumes one.
    pub(crate) async fn plan_import(
        &self,
        first: &messages::WriteVolumeRequest,
        intent: Option<&Intent>,
    ) -> Result<bool, Status> {
        let caller = Caller { accepts_loss: accepts_loss(intent), ..Caller::NODE };
        let (is_dry_run, began) = (intent.is_some_and(|intent| intent.is_dry_run), Instant::now());
        let (facts, site) = (|| self.facts().boxed(), |question: SiteQuestion| question.put_to(self));
        let review = Some(Review { is_dry_run, claims: Vec::new(), facts: &facts });
        let terms = Terms { caller: &caller, is_ordered: false, site: Some(&site), review };
        let planner = |plan: &mut Plan| {
            plan.purpose = messages::WriteVolumeRequest::PURPOSE;
            first.plan(plan)
        };
        loop {
            match self.control.commits.run(&terms, planner).await {
                Err(refusal)
                    if refusal.to_message().id().starts_with("import-undo-")
                        && began.elapsed() < COMPRESSION_WAIT
                        && self.control.data_plane.free_by_compression(1).await =>
                {
                    tokio::time::sleep(COMPRESSION_WAIT / 100).await
                }
                Ok((plan, _)) if is_dry_run => {
                    let act = format!("volume import {}", first.volume);
                    return Err(intent::planned(&messages::Impact { act, ..plan.impact() }));
                }
                planned => return planned.map(|(_, resumes)| resumes).map_err(status),
            }
        }
    }

    /// Waits until the access rules are in force on both nodes.
    async fn confirm_access(&self) -> Result<(), Status> {
        self.control.data_plane.catch_up().await.map_err(status)?;
        self.confirm_on_other(None).await
    }
}

fn accepts_loss(intent: Option<&Intent>) -> bool {
    intent.is_none_or(|intent| intent.accepts_loss)
}

/// How long an import waits for compression to free the space for undoing it.
const COMPRESSION_WAIT: Duration = Duration::from_secs(10);
