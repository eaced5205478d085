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
        let flags = [flag(self.local, "local"), flag(self.force, "force"), flag(self.dry_run, "dry-run")];
        audited(format!("volume migrate {source} {}{limit}{}", self.name, flags.concat()))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (control, was_forwarded, request) =
            (&service.control, is_forwarded(&request), request.into_inner());
        let node = control
            .core
            .primary_of(&request.name)
            .or_else(|| request.primary.parse().ok().filter(|_| request.local));
        if let Some(other) = service.forwarding_client(node, was_forwarded).await? {
            return request.forward(other).await;
        }
        let mut planned = control.migrations.plan(&request).await.map_err(status)?;
        match service.names_of_others().next().filter(|_| planned.is_mirrored) {
            Some(node) if !control.core.is_reachable(&node) => {
                planned.lines.push(message!("migration-plan-node-down", node))
            }
            node => {
                if let Some(other) = service.forwarding_client(node, false).await? {
                    messages::CheckSourceRequest { settings: planned.encoded_settings() }
                        .forward(other)
                        .await?;
                }
            }
        }
        if !request.dry_run {
            control.migrations.start(&planned).await.map_err(status)?;
            service.when_usable(answer(control.volumes.volume(&request.name).await)?).await?;
        }
        Ok(Response::new(plan(planned.lines, !request.dry_run)))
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
                .map(|()| plan([], false)),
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
            for own in migrations.iter_mut().filter(|own| own.waiting.is_empty() && own.phase != "done") {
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
