//! The calls that delete, restore and clone volumes.

use super::volumes::settings;
use super::*;
use gemel_rpc::claims;

impl Call for messages::DeleteVolumeRequest {
    const ROUTES: &[Route] = &[delete("/volumes/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(delete_volume);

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

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}

/// Only a platform defers a deletion for protected snapshots. For a person it is deferred only if clones are the sole obstacle, which
/// the node that plans it cannot know.
fn delete_volume(
    service: &ManagementService,
    request: Request<messages::DeleteVolumeRequest>,
) -> BoxFuture<'_, Answer<messages::DeleteVolumeResponse>> {
    Box::pin(async move {
        if request.get_ref().deferred && is_by_person(&request) {
            let at_once = messages::DeleteVolumeRequest { deferred: false, ..request.get_ref().clone() };
            match carry_out(service, super::planning::repeated(&request, at_once)).await {
                Err(refusal) if error::code(&refusal) == "volume-has-clones" => {}
                answered => return answered,
            }
        }
        carry_out(service, request).await
    })
}

pub(super) fn is_by_person<T>(request: &Request<T>) -> bool {
    let way = request.extensions().get::<Actor>().map(|actor| actor.way);
    matches!(way, Some(CallSource::CommandLine | CallSource::Console))
}

impl ManagementService {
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
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn labelling(&self) -> Option<Labelling<'_>> {
        Some(Labelling::New(&self.name, &self.labels))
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

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service
            .control
            .core
            .primary_of_source(&retained_name(&service.control.core.state(), &self.volume)))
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
