//! The calls that delete, restore and clone volumes.

use super::volumes::settings;
use super::*;
use gemel_rpc::claims;

impl Call for messages::DeleteVolumeRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{name}")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::REMOVES);

    fn audit(&self) -> Option<String> {
        let flags = [forced(self.force), flag(self.purge, "purge"), flag(self.deferred, "deferred")];
        audited(format!("volume delete {}{}", self.name, flags.concat()))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let record = tenant.visible(&self.name)?;
        // A deleted clone outside the scope keeps its day.
        self.purge &= tenant.deletion(record, false).is_ok();
        tenant.deletion(record, self.deferred)
    }

    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        if tenant.visible(&answer.needed_by).is_err() {
            answer.needed_by.clear();
        }
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        // The sessions on both nodes count.
        let messages::DeleteVolumeRequest { name, force, .. } = request.get_ref();
        let sessions = if *force { 0 } else { service.sessions_of(name).await? };
        if sessions > 0 {
            return Err(failed_precondition(message!("volume-delete-has-sessions", volume = name, sessions)));
        }
        let is_person = |actor: &Actor| matches!(actor.way, CallSource::CommandLine | CallSource::Console);
        if request.get_ref().deferred && request.extensions().get().is_some_and(is_person) {
            // Only a platform defers a deletion for protected snapshots. These are checked before the clones.
            match service
                .delete_on_primary(Request::new(Self { deferred: false, ..request.get_ref().clone() }))
                .await
            {
                Err(refusal) if error::code(&refusal) == "volume-has-clones" => {}
                answered => return answered,
            }
        }
        service.delete_on_primary(request).await
    }
}

impl ManagementService {
    async fn delete_on_primary(
        &self,
        request: Request<messages::DeleteVolumeRequest>,
    ) -> Answer<messages::DeleteVolumeResponse> {
        let delete = async |message: messages::DeleteVolumeRequest| {
            let until_ms = self.check_set_aside_snapshots(&message).await?;
            self.control.volumes.delete_with_set_aside(message, until_ms).await
        };
        self.on_primary(request, |message| &message.name, delete).await
    }

    /// Deletes a volume that this node serves, if it is retired and no snapshot keeps it. The driver does not learn that an
    /// administrator has deleted the last one.
    pub(super) async fn delete_if_retired(&self, name: String) -> Result<(), Status> {
        let volume = name.parse().map_err(invalid_name)?;
        if !self.control.core.state().volume(&volume).is_some_and(|record| record.is_retired()) {
            return Ok(());
        }
        let snapshots = self.control.snapshots.snapshots(&name).await.map_err(status)?;
        if !snapshots.iter().any(|snapshot| claims::keeps_volume(&snapshot.kind, &snapshot.name)) {
            let delete = messages::DeleteVolumeRequest { name, deferred: true, ..Default::default() };
            self.delete_volume(Request::new(delete)).await?;
        }
        Ok(())
    }
}

impl Call for messages::UndeleteVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/undelete")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn labelling(&self) -> Option<Labelling<'_>> {
        Some(Labelling::Undelete(&self.name))
    }

    fn audit(&self) -> Option<String> {
        audited(format!("volume undelete {}", self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let record = tenant.deleted_volume(&self.name)?;
        tenant.check_undeletion()?;
        Ok(Some(Need::Inherited(record.name.clone(), record.size_bytes, record.id)))
    }
}

impl Call for messages::PurgeVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/purge")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume purge {}", self.name))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        tenant.deletion(tenant.deleted_volume(&self.name)?, false)
    }
}

impl Call for messages::CloneVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{volume}/clone")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::ASSIGNS);

    fn labelling(&self) -> Option<Labelling<'_>> {
        Some(Labelling::New(&self.name, &self.labels))
    }

    fn warnings(&self, state: &gemel_cluster::state::ControlState) -> Vec<Message> {
        gemel_plan::policies::warnings::joined_groups(state, &self.name, &self.labels)
    }

    fn audit(&self) -> Option<String> {
        audited(format!(
            "volume clone {}{} {}{}",
            self.volume,
            source_argument(&self.snapshot, self.at_ms),
            self.name,
            settings(&messages::SetVolumeRequest {
                size_bytes: (self.size_bytes > 0).then_some(self.size_bytes),
                labels: self.labels.clone(),
                ..Default::default()
            })
        ))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        let origin = tenant.retained(&self.volume).map_or_else(|| tenant.volume(&self.volume), Ok)?;
        if self.size_bytes == 0 {
            self.size_bytes = origin.size_bytes;
        }
        Ok(
            match tenant.new_volume(&self.name, self.size_bytes, &mut self.labels, &mut self.if_not_exists)? {
                Some(Need::Size(name, size_bytes)) => Some(Need::Inherited(name, size_bytes, origin.id)),
                need => need,
            },
        )
    }

    async fn run(service: &ManagementService, mut request: Request<Self>) -> Answer<Self::Response> {
        request.get_mut().volume = retained_name(&service.control.core.state(), &request.get_ref().volume);
        let was_forwarded = is_forwarded(&request);
        let created = service
            .route(
                request,
                |message| service.control.core.primary_of_source(&message.volume),
                |message| service.control.volumes.clone_volume(message),
            )
            .await?;
        if was_forwarded { Ok(created) } else { service.when_usable(created).await }
    }
}

impl Call for messages::DetachCloneRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/detach")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume detach {}{}", self.name, flag(self.cancel, "cancel")))
    }

    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        if self.cancel { tenant.own(&self.name) } else { tenant.in_use(&self.name) }
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        (!self.cancel).then_some((JobKind::Detach, &self.name))
    }
}
