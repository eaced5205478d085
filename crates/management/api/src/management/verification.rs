//! The calls that verify volumes.

use super::*;
use gemel_control::recreation_watch::MAP_DAMAGE_ELSEWHERE_KEY;

impl Call for messages::VerifyVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/verify")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume verify {}{}", self.name, flag(self.cancel, "cancel")))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.own(&self.name)
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        (!self.cancel).then_some((JobKind::Verification, &self.name))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        service.control.verifications.coordinator_of(&self.name).map(Some).map_err(status)
    }
}

impl Finish<messages::Verification> for gemel_plan::volumes::Verify {
    async fn finish(self, service: &ManagementService) -> Result<messages::Verification, Status> {
        service.control.verifications.control(&self).await;
        Ok(service.verification(self.record.name.to_string(), false).await?.into_inner())
    }
}

impl Call for messages::GetVerificationRequest {
    const ROUTES: &[Route] = &[get("/volumes/{name}/verify")];
    const ROLE: Role = Role::Viewer;

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.visible(&self.name).map(|_| None)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let was_forwarded = is_forwarded(&request);
        service.verification(request.into_inner().name, was_forwarded).await
    }
}

impl Call for messages::VerifyPartRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let Self { volume_id, first_block } = request.into_inner();
        let part = service
            .control
            .verifications
            .verify_part(VolumeId(volume_id), first_block)
            .await
            .map_err(status)?;
        let result = serde_json::to_vec(&part).map_err(|error| internal(Message::plain(error)))?;
        Ok(Response::new(messages::VerifyPartResponse { result }))
    }
}

impl ManagementService {
    /// The coordinator's progress, with the problems that either node knows. The other node gets only this node's part.
    async fn verification(&self, name: String, was_forwarded: bool) -> Answer<messages::Verification> {
        let verifications = &self.control.verifications;
        let (mut own, is_elsewhere) = verifications.message(&name).await.map_err(status)?;
        let other =
            self.names_of_others().find(|node| !was_forwarded && verifications.is_stored_on(&name, node));
        let Some(other) = other else {
            let mut answer = Response::new(own);
            if was_forwarded && is_elsewhere {
                answer.metadata_mut().insert(MAP_DAMAGE_ELSEWHERE_KEY, 1_u64.into());
            }
            return Ok(answer);
        };
        let is_theirs = verifications.coordinator_of(&name).map_err(status)? == other;
        match self.ask_other(messages::GetVerificationRequest { name }).await {
            Some(mut theirs) => {
                if is_theirs {
                    std::mem::swap(&mut own, &mut theirs);
                }
                own.problems.append(&mut theirs.problems);
            }
            None => own.unreachable_node = other.to_string(),
        }
        Ok(Response::new(own))
    }
}
