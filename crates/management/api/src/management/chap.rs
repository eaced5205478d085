//! The calls for the CHAP credentials of initiators, hosts and groups.

use super::*;
use gemel_cluster::state::former_chap::FORMER_PREFIX;
use gemel_plan::hosts::chap_users;

impl Call for messages::SetChapRequest {
    const ROUTES: &[Route] = &[put("/chap/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("access chap set {}", self.initiator))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.set_chap(&self.initiator)
    }
}

impl Call for messages::ListChapRequest {
    const ROUTES: &[Route] = &[
        get("/chap").list("credentials", &["initiator"]),
        get("/chap/{initiator}").item("get_chap", &[("credentials", BY_INITIATOR)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::ListChapResponse { credentials: service.control.core.look(chap_users) }))
    }
}

impl Call for messages::ClearChapRequest {
    const ROUTES: &[Route] = &[delete("/chap/{initiator}")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("access chap clear {}", self.initiator))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own_host(self.initiator.strip_prefix(FORMER_PREFIX).unwrap_or(&self.initiator))
    }
}
