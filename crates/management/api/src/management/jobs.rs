//! The calls that list and control the long work of both nodes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::*;
use gemel_jobs::{Action, parse_name};

impl Call for messages::ListJobsRequest {
    const ROUTES: &[Route] = &[get("/jobs").list("jobs", &["name"])];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (name, others) = (&request.get_ref().name, service.other_nodes(&request));
        let only = Some(name).filter(|name| !name.is_empty()).map(|name| parsed(name)).transpose()?;
        let (mut jobs, mut missing_nodes) = match service.control.jobs.list(only).await {
            Err(Refusal::Silent(_)) => (Vec::new(), vec![service.control.core.node().to_string()]),
            listed => (listed.map_err(status)?, Vec::new()),
        };
        for node in others.iter().filter(|node| service.control.core.is_member(node)) {
            let silent =
                || messages::ListJobsResponse { jobs: Vec::new(), missing_nodes: vec![node.to_string()] };
            let theirs = service.ask_other(request.get_ref().clone()).await.unwrap_or_else(silent);
            jobs.extend(theirs.jobs);
            missing_nodes.extend(theirs.missing_nodes);
        }
        // Where both nodes work, the one counts that needs help, or else is behind.
        jobs.sort_by_cached_key(|job| {
            (
                job.name.clone(),
                job.phase.is_empty(),
                job.advice.is_empty(),
                job.kind == "switch" && job.waiting.is_empty(),
                job.done_bytes,
            )
        });
        jobs.dedup_by(|one, other| one.name == other.name);
        if !is_forwarded(&request) {
            service.add_requesters(&mut jobs);
        }
        Ok(Response::new(messages::ListJobsResponse { jobs, missing_nodes }))
    }
}

impl Call for messages::GetJobRequest {
    const ROUTES: &[Route] = &[get("/jobs/{name}")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        service.job(&request.get_ref().name).await.map(Response::new)
    }
}

impl Call for messages::ControlJobRequest {
    const ROUTES: &[Route] = &[post("/jobs/{name}/control")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::to(&[Effect::Protection]));

    /// Whoever may start a job may control it.
    fn role(&self, _: &Actor) -> Role {
        match parse_name(&self.name) {
            None | Some((JobKind::Verification | JobKind::Scrub | JobKind::Detach, _)) => Self::ROLE,
            _ => Role::Administrator,
        }
    }

    fn audit(&self) -> Option<String> {
        let limit = self.limit_bytes_per_second.map(|limit| format!(" {limit}")).unwrap_or_default();
        audited(format!("job {} {}{limit}", self.action, self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (control, limit) = (&service.control, request.get_ref().limit_bytes_per_second);
        let (action, paused) = match (request.get_ref().action.as_str(), limit) {
            ("pause", None) => (Action::Pause, Some(true)),
            ("resume", None) => (Action::Pause, Some(false)),
            ("limit", Some(_)) => (Action::Limit, None),
            ("cancel", None) => (Action::Cancel, None),
            _ => return Err(error::status(Code::InvalidArgument, message!("job-action-invalid"))),
        };
        let listed = service.job(&request.get_ref().name).await?;
        if let Some(other) = service.named(&request, &listed.node).await? {
            return request.into_inner().forward(other).await;
        }
        let job = control.jobs.check(&listed.name, action).await.map_err(status)?;
        let name = job.subject.clone();
        match (job.id.kind, action) {
            (JobKind::Replication, _) => {
                service
                    .inner(messages::SetReplicationRequest { volume: name, paused, ..Default::default() })
                    .await?
            }
            (JobKind::Resync, _) => {
                service
                    .inner(messages::ChangeSettingsRequest {
                        resync_limit_bytes_per_second: limit,
                        ..Default::default()
                    })
                    .await?
            }
            (_, Action::Pause | Action::Limit) => {
                control.jobs.set_pace(&job, paused, limit).await.map_err(status)?
            }
            (JobKind::Migration, _) => {
                service
                    .inner(messages::MigrateVolumeRequest { name, abandon: true, ..Default::default() })
                    .await?
            }
            (JobKind::Detach, _) => {
                service.inner(messages::DetachCloneRequest { name, cancel: true }).await?
            }
            (JobKind::Verification, _) => {
                service.inner(messages::VerifyVolumeRequest { name, cancel: true, background: false }).await?
            }
            (JobKind::Pairing, _) => control.operation.undo_pairing(&control.config).await.map_err(status)?,
            _ => control.jobs.cancel(&job).await.map_err(status)?,
        }
        Ok(Response::new(match action {
            Action::Cancel => control.jobs.named(job.id.kind, &job.subject, "cancelled", &Message::default()),
            _ => control
                .jobs
                .list(Some((job.id.kind, &job.subject)))
                .await
                .map_err(status)?
                .pop()
                .unwrap_or(listed),
        }))
    }
}

impl ManagementService {
    async fn job(&self, name: &str) -> Result<messages::Job, Status> {
        let (kind, subject) = parsed(name)?;
        let mut listed = self
            .list_jobs(Request::new(messages::ListJobsRequest { name: name.to_owned() }))
            .await?
            .into_inner();
        let state = self.control.core.state();
        let exists = state.nodes().any(|(node, _)| node.as_str() == subject)
            || state.volumes().any(|record| record.name.as_str() == subject);
        let unknown = listed.missing_nodes.pop().filter(|_| exists).map(|node| messages::Job {
            node: node.clone(),
            ..self.control.jobs.named(kind, subject, "waiting", &message!("job-node-silent", node))
        });
        listed.jobs.pop().or(unknown).ok_or_else(|| not_found(name))
    }

    /// Makes another call as a part of this one.
    async fn inner<C: Call>(&self, request: C) -> Result<(), Status> {
        Box::pin(C::run(self, Request::new(request))).await.map(drop)
    }

    /// Looks the running jobs up in the audit entries of both nodes.
    fn add_requesters(&self, jobs: &mut [messages::Job]) {
        if jobs.iter().all(|job| job.phase.is_empty()) {
            return;
        }
        let mut requests = BTreeMap::<String, (u64, String)>::new();
        let mut note = |time_ms, job: Option<&str>, user: Option<&str>| {
            if let Some((job, user)) = job.zip(user) {
                let newest = requests.entry(job.to_owned()).or_default();
                *newest = newest.clone().max((time_ms, user.to_owned()));
            }
            ControlFlow::Continue(())
        };
        self.events.look_back(|event| {
            let value =
                |key| event.evidence.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str());
            note(event.time_ms, value("job"), value("user"))
        });
        self.events.of_peer().look_back(|_, event| {
            let value = |key| event.evidence.iter().find_map(|entry| entry.strip_prefix(key));
            note(event.time_ms, value("job="), value("user="))
        });
        for job in jobs {
            // These also start by themselves. Their IDs end with a time before which no request was for them.
            let is_repeated = matches!(
                parse_name(&job.name),
                Some((JobKind::Scrub | JobKind::Verification | JobKind::Replication, _))
            );
            let since_ms = job
                .id
                .rsplit('.')
                .next()
                .filter(|_| is_repeated)
                .and_then(|time| time.parse().ok())
                .unwrap_or(0);
            job.requested_by =
                requests.remove(&job.name).filter(|(time_ms, _)| *time_ms >= since_ms).unwrap_or_default().1;
        }
    }
}

fn parsed(name: &str) -> Result<(JobKind, &str), Status> {
    parse_name(name).ok_or_else(|| not_found(name))
}

fn not_found(job: &str) -> Status {
    error::status(Code::NotFound, message!("job-not-found", job))
}
