//! The calls that list and control the long work of both nodes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::*;
use gemel_jobs::{Action, parse_name};
use gemel_plan::jobs::{ChangedJob, Rest, action_of};

impl Call for messages::ListJobsRequest {
    const ROUTES: &[Route] = &[get("/jobs").list("jobs", &["name"])];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (name, others) = (&request.get_ref().name, service.other_nodes(&request));
        let only = Some(name).filter(|name| !name.is_empty()).map(|name| parsed(name)).transpose()?;
        let (mut jobs, mut missing_nodes) = match service.control.jobs.list(only, &request.get_ref().id).await
        {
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
        service.job_named(&request.get_ref().name, &request.get_ref().id).await.map(Response::new)
    }
}

impl Call for messages::ControlJobRequest {
    const ROUTES: &[Route] = &[post("/jobs/{name}/control")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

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

    async fn node(&self, service: &ManagementService) -> Result<Option<NodeName>, Status> {
        let (action, _) = action_of(self).map_err(status)?;
        let listed = service.job_named(&self.name, "").await?;
        match (parsed(&self.name)?, action) {
            ((JobKind::Migration, volume), Action::Cancel) => {
                Ok(super::migrations::migrating_node(service, volume))
            }
            ((JobKind::Verification, volume), Action::Cancel) => {
                service.control.verifications.coordinator_of(volume).map(Some).map_err(status)
            }
            _ => service.known(&listed.node),
        }
    }
}

impl Finish<messages::Job> for ChangedJob {
    async fn finish(self, service: &ManagementService) -> Result<messages::Job, Status> {
        let (Self { job, is_cancelled, rest }, control) = (self, &service.control);
        match rest {
            Some(Rest::WakeReplication) => service.replication.wake().await.map_err(status)?,
            Some(Rest::FreeSpace) => control.volumes.free_purged().await.map_err(status)?,
            Some(Rest::Verify(verify)) => control.verifications.control(&verify).await,
            Some(Rest::UndoPairing) => control.operation.undo_pairing(),
            Some(Rest::CancelImport(volume)) => control.imports.cancel(volume).await.map_err(status)?,
            None => {}
        }
        // A node that restarts may no longer answer.
        let now = if job.id.kind == JobKind::Pairing {
            None
        } else {
            control.jobs.follow(&job).await.map_err(status)?
        };
        let state = if is_cancelled { "cancelled" } else { "done" };
        Ok(now
            .filter(|_| !is_cancelled)
            .unwrap_or_else(|| control.jobs.named(job.id.kind, &job.subject, state, &Message::default())))
    }
}

impl ManagementService {
    pub(super) async fn job_named(&self, name: &str, id: &str) -> Result<messages::Job, Status> {
        let (kind, subject) = parsed(name)?;
        let mut listed = self
            .list_jobs(Request::new(messages::ListJobsRequest { name: name.to_owned(), id: id.to_owned() }))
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
