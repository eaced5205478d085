//! The calls that take over foreign disks, and that turn a volume's mirror on or off.

use super::planning::{At, repeated};
use super::*;
use gemel_cluster::state::volume::Redundancy;
use gemel_rpc::text::plan;

impl Call for messages::MigrateVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/migrate")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(migrate);

    /// A dry run also connects to the source.
    fn audit(&self) -> Option<String> {
        // Such a URL is refused, because it may contain a secret.
        let source = if self.source.contains(['@', '?']) && !self.source.starts_with('/') {
            "(withheld)"
        } else {
            &self.source
        };
        let limit = self.limit_bytes_per_second.map(|limit| format!(" --limit {limit}")).unwrap_or_default();
        let flags = [
            flag(self.local, "local"),
            flag(self.force, "force"),
            flag(self.finish, "finish"),
            flag(self.zeros, "zeros"),
            flag(self.trust_holes, "trust-holes"),
            flag(self.abandon, "abandon"),
            flag(self.dry_run, "dry-run"),
        ];
        audited(format!("volume migrate {source} {}{limit}{}", self.name, flags.concat()))
    }

    fn job(&self) -> Option<(JobKind, &str)> {
        (!self.source.is_empty() && !self.dry_run).then_some((JobKind::Migration, &self.name))
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(match self.finish || self.abandon {
            true => migrating_node(service, &self.name),
            false => service
                .control
                .core
                .primary_of(&self.name)
                .or_else(|| self.primary.parse().ok().filter(|_| self.local)),
        })
    }
}

/// If the source of a mirrored volume cannot be reached from one node, the other one plans the migration.
fn migrate(
    service: &ManagementService,
    request: Request<messages::MigrateVolumeRequest>,
) -> BoxFuture<'_, Answer<messages::Plan>> {
    Box::pin(async move {
        let (state, wanted, own) =
            (service.control.core.state(), request.get_ref(), service.control.core.node());
        let record = wanted.name.parse().ok().and_then(|name| state.volume(&name));
        let is_local = record.map_or(wanted.local, |record| record.redundancy == Redundancy::Local);
        let second = match record.is_some_and(|record| record.primary != *own) {
            true => Some(own.clone()),
            false => service.reachable_others().next(),
        };
        let mut again = repeated(&request, wanted.clone());
        let second = second.filter(|_| !is_local && !is_forwarded(&request));
        match (carry_out(service, request).await, second) {
            (Err(refusal), Some(node)) if is_source_unreachable(&refusal) => {
                again.extensions_mut().insert(At(node));
                carry_out(service, again)
                    .await
                    .map_err(|theirs| if is_source_unreachable(&theirs) { refusal } else { theirs })
            }
            (answered, _) => answered,
        }
    })
}

pub(super) fn is_source_unreachable(refusal: &Status) -> bool {
    error::code(refusal) == "migration-source-unusable"
}

/// The primary of a volume that is being migrated, and may be deleted.
pub(super) fn migrating_node(service: &ManagementService, volume: &str) -> Option<NodeName> {
    let state = service.control.core.state();
    gemel_jobs::migration::running(&state)
        .find(|(record, _)| record.name.as_str() == volume)
        .map(|(record, _)| record.primary.clone())
}

impl Call for messages::GetSourceDataRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        if !is_forwarded(&request) {
            return Err(error::status(Code::PermissionDenied, message!("call-reserved-for-nodes")));
        }
        answer(service.control.migrations.source_data(request.into_inner()).await)
    }
}

impl Call for messages::CheckSourceRequest {
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        answer(
            service
                .control
                .migrations
                .check_source(&request.get_ref().settings)
                .await
                .map(|lines| plan(lines, false)),
        )
    }
}

impl Call for messages::ListMigrationsRequest {
    const ROUTES: &[Route] = &[get("/migrations").list("migrations", &["volume"])];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let mut migrations = service.control.migrations.list(&request.get_ref().volume).map_err(status)?;
        if !is_forwarded(&request) && !migrations.is_empty() {
            let theirs = service.ask_other(request.into_inner()).await.unwrap_or_default().migrations;
            for own in migrations
                .iter_mut()
                .filter(|migration| migration.waiting.is_empty() && migration.phase != "done")
            {
                if let Some(waiting) =
                    theirs.iter().find(|other| other.volume == own.volume && !other.waiting.is_empty())
                {
                    *own = waiting.clone();
                }
            }
        }
        Ok(Response::new(messages::ListMigrationsResponse { migrations }))
    }
}

impl Call for messages::SetMirrorRequest {
    const ROUTES: &[Route] = &[put("/volumes/{name}/mirror")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, _: &Actor) -> Role {
        if self.mirrored == Some(false) { Role::Administrator } else { Self::ROLE }
    }

    fn audit(&self) -> Option<String> {
        let setting = if self.mirrored == Some(true) { "on" } else { "off" };
        audited(format!("volume set {} --mirror {setting}", self.name)).filter(|_| !self.dry_run)
    }

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        Ok(service.control.core.primary_of(&self.name))
    }
}
