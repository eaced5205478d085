//! The calls that take over foreign disks, and that turn a volume's mirror on or off.

use super::*;
use gemel_control::control::OtherCopy;
use gemel_rpc::text::plan;

impl Call for messages::MigrateVolumeRequest {
    const ROUTES: &[Route] = &[post("/volumes/{name}/migrate")];
    const ROLE: Role = Role::Administrator;
    const PURPOSE: Option<Purpose> = Some(Purpose::ASSIGNS);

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

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (control, was_forwarded, mut request) =
            (&service.control, is_forwarded(&request), request.into_inner());
        if request.dry_run
            && let Some(lines) = control.migrations.list_disks(&request).await.map_err(status)?
        {
            return Ok(Response::new(plan(lines, false)));
        }
        if request.finish || request.abandon {
            return service.end_migration(request, was_forwarded).await;
        }
        let node = control
            .core
            .primary_of(&request.name)
            .or_else(|| request.primary.parse().ok().filter(|_| request.local));
        let is_local = control.core.look(|state| {
            let record = request.name.parse().ok().and_then(|name| state.volume(&name));
            record.map_or(request.local, |record| {
                record.redundancy == gemel_cluster::state::volume::Redundancy::Local
            })
        });
        let is_unreachable =
            |refusal: &Status| !is_local && error::code(refusal) == "migration-source-unusable";
        let mut untried = service.reachable_others().next();
        if let Some(other) = service.forwarding_client(node, was_forwarded).await? {
            match request.clone().forward(other).await {
                Err(refusal) if is_unreachable(&refusal) => untried = None,
                answered => return answered,
            }
        }
        let mut planned = match (control.migrations.plan(&request).await.map_err(status), untried) {
            (Err(refusal), Some(other)) if is_unreachable(&refusal) && !was_forwarded => {
                return match service.send(&other, request).await {
                    Err(theirs) if is_unreachable(&theirs) => Err(refusal),
                    answered => answered?.ok_or(refusal),
                };
            }
            (planned, _) => planned?,
        };
        let mut theirs = Vec::new();
        match service.names_of_others().next().filter(|_| planned.is_mirrored) {
            Some(node) if !control.core.is_reachable(&node) => {
                planned.lines.push(message!("migration-plan-node-down", node))
            }
            Some(node) => match service
                .send(&node, messages::CheckSourceRequest { settings: planned.encoded_settings() })
                .await
            {
                Err(refusal) if is_unreachable(&refusal) => {
                    if request.primary.is_empty() {
                        request.primary = control.core.node().to_string();
                        planned = control.migrations.plan(&request).await.map_err(status)?;
                    }
                    planned.lines.push(message!(
                        "migration-plan-relayed",
                        reason = error::message(&refusal),
                        node = control.core.node()
                    ));
                }
                checked => theirs = checked?.map(|answer| answer.into_inner().lines).unwrap_or_default(),
            },
            None => {}
        }
        if !request.dry_run {
            control.migrations.start(&planned).await.map_err(status)?;
            service.when_usable(answer(control.volumes.volume(&request.name).await)?).await?;
        }
        let mut answer = plan(planned.lines, !request.dry_run);
        answer.lines.extend(theirs);
        Ok(Response::new(answer))
    }
}

impl ManagementService {
    /// Finishes or abandons a migration, on the node that serves its volume.
    async fn end_migration(
        &self,
        request: messages::MigrateVolumeRequest,
        was_forwarded: bool,
    ) -> Answer<messages::Plan> {
        let state = self.control.core.state();
        let found =
            gemel_jobs::migration::running(&state).find(|(record, _)| record.name.as_str() == request.name);
        if let Some(other) =
            self.forwarding_client(found.map(|(record, _)| record.primary.clone()), was_forwarded).await?
        {
            return request.forward(other).await;
        }
        if request.abandon {
            self.check_unused(&request.name).await?;
        }
        let lines = self.control.migrations.end(&request).await.map_err(status)?;
        if request.abandon && !request.dry_run {
            self.delete_volume(Request::new(messages::DeleteVolumeRequest {
                name: request.name,
                ..Default::default()
            }))
            .await?;
        }
        Ok(Response::new(plan(lines, !request.dry_run)))
    }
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
    const PURPOSE: Option<Purpose> = Some(Purpose::to(&[Effect::Mirror]));

    fn role(&self, _: &Actor) -> Role {
        if self.mirrored == Some(false) { Role::Administrator } else { Self::ROLE }
    }

    fn audit(&self) -> Option<String> {
        let setting = if self.mirrored == Some(true) { "on" } else { "off" };
        audited(format!("volume set {} --mirror {setting}", self.name)).filter(|_| !self.dry_run)
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let set = async |message: Self| {
            let migrated = match service.control.volumes.migrated_from_bad_source(&message.name) {
                Some(name) => service.ask_other(messages::GetVerificationRequest { name }).await,
                None => None,
            };
            service
                .control
                .volumes
                .set_mirror(message, OtherCopy { pool: service.other_pool().await, migrated })
                .await
        };
        service.route(request, |message| service.control.core.primary_of(&message.name), set).await
    }
}
