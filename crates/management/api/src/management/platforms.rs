//! The calls with which a platform's driver learns what it may do, and a host connects its own disks. Also those
//! that limit a platform's scope.

use super::*;
use gemel_cluster::state::scope::{Scope, Usage};
use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_control::control::scopes::PeerUsage;

impl Call for messages::GetCallerRequest {
    const ROUTES: &[Route] = &[get("/caller")];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::Caller {
            name: request.extensions().get::<Actor>().map(|actor| actor.name.clone()).unwrap_or_default(),
            role: role_of(&request).to_string(),
            scope: request.extensions().get::<Scope>().map(Scope::label).unwrap_or_default(),
            cluster_uuid: service.control.members.cluster().uuid,
        }))
    }
}

impl Call for messages::GetCapacityRequest {
    const ROUTES: &[Route] = &[get("/capacity")];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let theirs = service.ask_other(messages::GetPoolRequest::default());
        let (own, theirs) = tokio::join!(service.control.disks.look_at_pool(), theirs);
        let pools = [own.map_err(status)?].into_iter().chain(theirs);
        let pools = pools.filter(|pool| pool.state() != messages::PoolState::Offline);
        let mut limits =
            Vec::from_iter(pools.map(|pool| limit("pool", pool.capacity_bytes, pool.used_bytes)));
        let mut max_volume_bytes = MAX_VOLUME_BYTES;
        if let Some(scope @ Scope { quota_bytes: Some(quota_bytes), .. }) = request.extensions().get() {
            let peer = service.peer_usage(scope).await;
            let quota = limit(
                "quota",
                *quota_bytes,
                service.control.scopes.used_bytes(scope, peer).await.map_err(status)?,
            );
            max_volume_bytes = max_volume_bytes.min(quota.available_bytes);
            limits.push(quota);
        }
        let tightest = limits.into_iter().min_by_key(|limit| limit.available_bytes);
        answer(Ok(messages::Capacity { max_volume_bytes, ..tightest.unwrap_or_else(|| limit("pool", 0, 0)) }))
    }
}

impl Call for messages::GetAllocationRequest {
    const ROUTES: &[Route] = &[get("/volumes/{name}/allocation")];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.visible(&self.name).map(|_| None)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        // A node that was cut off may still take itself for the primary.
        service.control.core.refresh().await.map_err(status)?;
        let ask = async |message: Self| service.control.imports.allocation(&message.name).await;
        service.on_primary(request, |message| &message.name, ask).await
    }
}

impl Call for messages::SetFormattingRequest {
    const ROUTES: &[Route] = &[put("/volumes/{name}/formatting")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume formatting {}{}", self.name, option("host", &self.host)))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.name)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

impl Call for messages::GetHostLunsRequest {
    const ROUTES: &[Route] = &[get("/named-hosts/{name}/luns")];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.use_host(&self.name)
    }

    // The host would remove a disk that is not listed. It can read the WWID from the disk.
    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        for lun in answer.luns.iter_mut().filter(|lun| tenant.visible(&lun.volume).is_err()) {
            lun.volume.clone_from(&lun.wwid);
        }
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(service.control.hosts.luns(&request.get_ref().name).await)
    }
}

impl Call for messages::ReleaseLunsRequest {
    const ROUTES: &[Route] = &[post("/named-hosts/{name}/luns/release")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let luns: String = self.luns.iter().map(|lun| format!(" {lun}")).collect();
        audited(format!("host release {}{luns}", self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.use_host(&self.name)
    }
}

impl Call for messages::ListScopesRequest {
    const ROUTES: &[Route] = &[get("/scopes").list("scopes", &["label"])];
    const ROLE: Role = Role::Viewer;
    const IS_OPEN_TO_SCOPES: bool = true;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (mut scopes, own) =
            (service.control.core.look(gemel_plan::scopes::list), request.extensions().get::<Scope>());
        scopes.retain(|scope| own.is_none_or(|callers| callers.label() == scope.label));
        answer(Ok(messages::ListScopesResponse { scopes }))
    }
}

impl Call for messages::SetScopeRequest {
    const ROUTES: &[Route] = &[patch("/scopes/{label}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let limit = self.max_volumes.map(|limit| limit.to_string()).unwrap_or_default();
        audited(format!("user scope set {}{}", self.label, option("max-volumes", &limit)))
    }
}

impl ManagementService {
    /// The space of a scope's volumes that only the other node has, if that node responds.
    pub(crate) async fn peer_usage(&self, scope: &Scope) -> PeerUsage {
        let (state, mut usage) = (self.control.core.state(), PeerUsage::new());
        for deleted in [false, true] {
            let is_any = state.volumes_in_use().any(|record| {
                record.is_deleted() == deleted
                    && self.control.scopes.is_only_on_peer(record)
                    && scope.contains(record)
                    && !record.is_replica()
            });
            if !is_any {
                continue;
            }
            let labels = [(scope.key.clone(), scope.value.clone())].into();
            let theirs =
                self.ask_other(messages::ListVolumesRequest { labels, deleted, ..Default::default() });
            for messages::Volume { id, used_bytes, snapshot_bytes, .. } in
                theirs.await.unwrap_or_default().volumes
            {
                usage.insert(VolumeId(id), Usage { used_bytes, snapshot_bytes });
            }
        }
        usage
    }
}

fn limit(limited_by: &str, capacity_bytes: u64, used_bytes: u64) -> messages::Capacity {
    let available_bytes = capacity_bytes.saturating_sub(used_bytes);
    messages::Capacity {
        capacity_bytes,
        used_bytes,
        available_bytes,
        limited_by: limited_by.to_owned(),
        max_volume_bytes: 0,
    }
}
