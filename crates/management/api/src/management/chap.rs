//! The calls for the CHAP credentials of initiators, hosts and groups.

use super::*;
use gemel_cluster::state::former_chap::FORMER_PREFIX;
use gemel_cluster::state::scope::Scope;

impl Call for messages::SetChapRequest {
    const ROUTES: &[Route] = &[put("/chap/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!("access chap set {}", self.initiator))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.set_chap(&self.initiator)
    }

    fn is_one_step(&self) -> bool {
        true
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        service.refresh_hosts().await;
        let (entry, is_foreign) =
            (request.get_ref().initiator.clone(), request.extensions().get::<Scope>().is_none());
        let mut set = service.control.hosts.set_chap(request.into_inner()).await;
        if set.is_ok() {
            set = service.control.scopes.follow_chap(&entry, is_foreign).await;
        }
        service.confirmed(set.map(|()| messages::SetChapResponse {})).await
    }
}

impl Call for messages::ListChapRequest {
    const ROUTES: &[Route] = &[
        get("/chap").list("credentials", &["initiator"]),
        get("/chap/{initiator}").item("get_chap", &[("credentials", BY_INITIATOR)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::ListChapResponse { credentials: service.control.hosts.chap_users() }))
    }
}

impl Call for messages::ClearChapRequest {
    const ROUTES: &[Route] = &[delete("/chap/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!("access chap clear {}", self.initiator))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_host(self.initiator.strip_prefix(FORMER_PREFIX).unwrap_or(&self.initiator))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        service.refresh_hosts().await;
        let cleared = service.control.hosts.clear_chap(request.into_inner()).await;
        service.confirmed(cleared.map(|()| messages::ClearChapResponse {})).await
    }
}
