//! Carries out a call that has a plan ([`Planner`]): on the right node, for real or as a dry run, and up to its response.

use std::any::Any;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::*;
use gemel_cluster::name::{HostGroupName, HostName};
use gemel_cluster::state::Command;
use gemel_cluster::state::scope::{Scope, ScopeCommand};
use gemel_control::control::{Review, gate};
use gemel_plan::cluster::{Maintenance, Votes};
use gemel_plan::disks::{ChangedDisk, ChangedPool};
use gemel_plan::hosts::reservations::Clearing;
use gemel_plan::hosts::{access, names};
use gemel_plan::volumes::placement::Move;
use gemel_plan::volumes::{NewVolume, Purged};
use gemel_plan::{Planner, users};
use gemel_rpc::intent;

/// An extension of a request that a caller has made, as opposed to a step of another call.
#[derive(Clone)]
pub(crate) struct Direct;

/// An extension of a request that creates this host or group for the caller's scope.
#[derive(Clone)]
pub(crate) struct NewEntry(pub gemel_cluster::state::access::AllowedInitiator);

/// The outcome of a plan, which becomes the response `R` after the commit.
pub(crate) trait Finish<R>: Send {
    fn finish(self, service: &ManagementService) -> impl Future<Output = Result<R, Status>> + Send;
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
        let is_direct = request.extensions().get::<Direct>().is_some() && intent::current().is_some();
        let new_entry = request.extensions().get::<NewEntry>().cloned().zip(caller.scope.as_ref());
        let own = new_entry.map(|(NewEntry(entry), scope)| ScopeCommand::Own { entry, label: scope.label() });
        let here = |message: C| run_here(service, message, &caller, own.clone(), is_direct);
        let message = request.get_ref().clone();
        service.route_answer(request, || message.node(service), here).await
    })
}

async fn run_here<C>(
    service: &ManagementService,
    mut request: C,
    caller: &Caller,
    own: Option<ScopeCommand>,
    is_direct: bool,
) -> Answer<C::Response>
where
    C: Call<Response: Default> + Planner<Outcome: Finish<C::Response>>,
{
    // Such a request is answered with its plan.
    let is_own_dry_run = intent::dry_run_field(&mut request).is_some_and(|field| *field);
    let is_dry_run = is_own_dry_run || intent::is_dry_run();
    let mut input = Input::default();
    request.prepare(service, caller, &mut input).await.map_err(status)?;
    let (purpose, request, own, input) = (<C as Planner>::PURPOSE, &request, &own, &input);
    let facts = || service.facts().boxed();
    let review = (is_direct || is_own_dry_run).then_some(Review { purpose, is_dry_run, facts: &facts });
    let attempt = |mut plan: Plan| async move {
        plan.input = Input { quorum: plan.input.quorum.take(), ..input.clone() };
        let outcome = gate::aside(request.gather(service, &mut plan)).await.and_then(|()| {
            request.authorize(&plan.state(), caller)?;
            own.clone().map(|own| plan.apply(Command::Scopes(own))).transpose()?;
            request.plan(&mut plan)
        });
        (plan, outcome)
    };
    let (plan, outcome) = match service.control.commits.run(caller, review.as_ref(), attempt).await {
        // It may repeat a removal that was not confirmed.
        Err(refusal @ Refusal::NotFound(_)) if C::CHANGES_ACCESS && !is_dry_run => {
            return service.confirm_access().await.and(Err(status(refusal)));
        }
        committed => committed.map_err(status)?,
    };
    if intent::is_dry_run() {
        let act = request.audit().unwrap_or_default();
        return intent::end_with(messages::Impact { act, ..plan.impact(purpose) }).await;
    }
    if C::CHANGES_ACCESS {
        service.confirm_access().await?;
    }
    let mut response =
        Response::new(if is_dry_run { C::Response::default() } else { outcome.finish(service).await? });
    if let Some(description) = (response.get_mut() as &mut dyn Any).downcast_mut() {
        *description = plan.description(purpose, is_dry_run);
    }
    if !is_dry_run {
        gemel_rpc::warnings::attach(&mut response, plan.warnings(purpose));
    }
    Ok(response)
}

fn caller_of<T>(request: &Request<T>) -> Caller {
    let way = request.extensions().get::<Actor>().map(|actor| actor.way);
    Caller {
        role: role_of(request),
        scope: request.extensions().get::<Scope>().cloned().or_else(|| forwarded_scope(request)),
        needs_user: matches!(way, Some(CallSource::Console | CallSource::Script)),
        accepts_loss: intent::current().is_none_or(|intent| intent.accepts_loss),
    }
}

impl ManagementService {
    /// Waits until the access rules are in force on both nodes.
    async fn confirm_access(&self) -> Result<(), Status> {
        self.control.data_plane.catch_up().await.map_err(status)?;
        self.confirm_on_other(None).await
    }
}

/// A response that the plan has made itself.
impl<R: serde::Serialize + Send> Finish<R> for R {
    async fn finish(self, _: &ManagementService) -> Result<R, Status> {
        Ok(self)
    }
}

impl Finish<messages::Volume> for VolumeId {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        service.control.data_plane.catch_up().await.map_err(status)?;
        service.control.volumes.volume_by_id(self).await.map_err(status)
    }
}

impl Finish<messages::Volume> for NewVolume {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        if self.is_created {
            service.control.volumes.serve(self.id).await.map_err(status)?;
        }
        let created = Response::new(Finish::<messages::Volume>::finish(self.id, service).await?);
        Ok(service.when_usable(created).await?.into_inner())
    }
}

impl Finish<messages::Volume> for Move {
    async fn finish(self, service: &ManagementService) -> Result<messages::Volume, Status> {
        let reason = gemel_node::engine::moved_by_administrator();
        service.control.volumes.hand_over(&self, reason).await.map_err(status)?;
        service.control.volumes.volume_by_id(self.volume).await.map_err(status)
    }
}

impl Finish<messages::UserAccess> for users::Access {
    async fn finish(self, service: &ManagementService) -> Result<messages::UserAccess, Status> {
        Ok(messages::UserAccess { consoles: service.consoles.clone(), ..self.0 })
    }
}

impl Finish<messages::NamedHost> for HostName {
    async fn finish(self, service: &ManagementService) -> Result<messages::NamedHost, Status> {
        names::named_host(&service.control.core.state(), &self).map_err(status)
    }
}

impl Finish<messages::HostGroup> for HostGroupName {
    async fn finish(self, service: &ManagementService) -> Result<messages::HostGroup, Status> {
        names::host_group(&service.control.core.state(), self).map_err(status)
    }
}

impl Finish<messages::AllowAccessResponse> for access::Allowed {
    async fn finish(self, service: &ManagementService) -> Result<messages::AllowAccessResponse, Status> {
        if let Some(id) = self.export {
            NewVolume { id, is_created: true }.finish(service).await?;
        }
        self.response(&service.control.core.state()).map_err(status)
    }
}

impl Finish<messages::DenyAccessResponse> for access::Denied {
    async fn finish(self, service: &ManagementService) -> Result<messages::DenyAccessResponse, Status> {
        if access::is_unused_export(&service.control.core.state(), &self.volume) {
            let name = self.volume.to_string();
            let delete =
                messages::DeleteVolumeRequest { name, force: true, purge: true, ..Default::default() };
            service.delete_volume(Request::new(delete)).await?;
        }
        Ok(self.response)
    }
}

impl Finish<messages::ClearReservationsResponse> for Clearing {
    async fn finish(
        self,
        service: &ManagementService,
    ) -> Result<messages::ClearReservationsResponse, Status> {
        if let Some((id, volume)) = self.0 {
            service.control.hosts.clear_reservations(id, volume).await.map_err(status)?;
        }
        Ok(messages::ClearReservationsResponse {})
    }
}

impl Finish<messages::PurgeVolumeResponse> for Purged {
    async fn finish(self, service: &ManagementService) -> Result<messages::PurgeVolumeResponse, Status> {
        service.control.volumes.free_purged().await.map_err(status)?;
        Ok(messages::PurgeVolumeResponse {})
    }
}

impl Finish<messages::Disk> for ChangedDisk {
    async fn finish(self, service: &ManagementService) -> Result<messages::Disk, Status> {
        service.control.disks.changed_disk(self).await.map_err(status)
    }
}

impl Finish<messages::Pool> for ChangedPool {
    async fn finish(self, service: &ManagementService) -> Result<messages::Pool, Status> {
        service.control.disks.pool().await.map_err(status)
    }
}

impl Finish<messages::Scrub> for ChangedPool {
    async fn finish(self, service: &ManagementService) -> Result<messages::Scrub, Status> {
        Ok(service.control.disks.pool().await.map_err(status)?.scrub.unwrap_or_default())
    }
}

impl Finish<messages::Cluster> for Votes {
    async fn finish(self, service: &ManagementService) -> Result<messages::Cluster, Status> {
        service.control.members.change_votes(self).await.map_err(status)?;
        Ok(service.control.members.cluster())
    }
}

impl Finish<messages::Node> for Maintenance {
    async fn finish(self, service: &ManagementService) -> Result<messages::Node, Status> {
        let other = self.node.clone();
        let mut node = service.control.operation.await_maintenance(self).await.map_err(status)?;
        // Only the node itself knows these.
        if service.control.core.is_reachable(&other)
            && let Some(theirs) = service.ask(&other, messages::GetStatusRequest {}).await
            && let Some(own) = theirs.into_inner().nodes.into_iter().find(|listed| listed.name == node.name)
        {
            (node.uptime_seconds, node.sessions) = (own.uptime_seconds, own.sessions);
            (node.engine, node.portals) = (own.engine, own.portals);
        }
        Ok(node)
    }
}
