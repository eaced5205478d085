//! The calls for protection policies, and the task that carries policies out: both need the other node.

use super::*;
use crate::control::groups_of;
use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;

impl Call for messages::ListPoliciesRequest {
    const ROUTES: &[Route] = &[
        get("/policies").list("policies", &["name"]),
        get("/policies/{name}").item("get_policy", &[("policies", BY_NAME)]),
    ];

    fn role(&self, _: &Actor) -> Role {
        Role::Viewer
    }

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<messages::ListPoliciesResponse> {
        answer(Ok(messages::ListPoliciesResponse { policies: service.control.policies.policies() }))
    }
}

impl Call for messages::SetPolicyRequest {
    const ROUTES: &[Route] = &[
        put("/policies/{name}").named("put_policy"),
        post("/policies").shaped(Shape::Preset("create")).named("add_policy"),
        patch("/policies/{name}").shaped(Shape::Preset("existing")),
    ];

    // Keeping fewer snapshots deletes data, and replication copies it to another site.
    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn warnings(&self, state: &ControlState) -> Vec<Message> {
        policy_warnings::changed_policy(state, self)
    }

    fn audit(&self) -> Option<String> {
        let seconds = |name, seconds: Option<u64>| {
            option(name, &seconds.map(|seconds| format!("{seconds}s")).unwrap_or_default())
        };
        let timing = |own: &messages::PolicySchedule| {
            [
                seconds("every", Some(own.every_seconds).filter(|every| *every > 0)),
                option("at", &own.at),
                option("on", &own.days),
            ]
            .concat()
        };
        let added = self.schedules.iter().chain(&self.schedule).map(|own| {
            let keep = if own.keep > 0 { own.keep.to_string() } else { String::new() };
            [timing(own), option("keep", &keep), seconds("protect-for", own.protect_seconds)].concat()
        });
        let others = [
            self.remove_schedule.as_ref().map(|own| timing(own) + " --off").unwrap_or_default(),
            option("time-zone", self.time_zone.as_deref().unwrap_or_default()),
            option("consistent", self.consistent.map_or("", |is_on| if is_on { "on" } else { "off" })),
            option(
                "group-by",
                self.group_by.as_deref().map_or("", |key| if key.is_empty() { "none" } else { key }),
            ),
            seconds("window", self.retention_seconds),
            option(
                "replicate-to",
                self.remote.as_deref().map_or("", |remote| if remote.is_empty() { "none" } else { remote }),
            ),
            seconds("replicate-every", self.replication_every_seconds),
            seconds("objective", self.replication_objective_seconds),
        ];
        audited(format!(
            "policy {} {}{}",
            if self.create { "add" } else { "set" },
            self.name,
            String::from_iter(added.chain(others))
        ))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Policy> {
        answer(service.control.policies.set_policy(request.into_inner()).await)
    }
}

impl Call for messages::RemovePolicyRequest {
    const ROUTES: &[Route] = &[delete("/policies/{name}")];

    fn role(&self, _: &Actor) -> Role {
        Role::Administrator
    }

    fn audit(&self) -> Option<String> {
        audited(format!("policy remove {}", self.name))
    }

    async fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> Answer<messages::RemovePolicyResponse> {
        answer(
            service
                .control
                .policies
                .remove_policy(&request.into_inner().name)
                .await
                .map(|()| messages::RemovePolicyResponse {}),
        )
    }
}

impl Call for messages::AttachPolicyRequest {
    const ROUTES: &[Route] = &[
        post("/policies/{name}/attach"),
        post("/policies/{name}/detach").shaped(Shape::Preset("detach")).named("detach_policy"),
    ];

    // Detaching ends protection.
    fn role(&self, _: &Actor) -> Role {
        if self.detach { Role::Administrator } else { Role::Operator }
    }

    fn audit(&self) -> Option<String> {
        let volumes = self.volumes.iter().map(|volume| format!(" {volume}"));
        let subjects: String =
            volumes.chain(self.attached_labels.iter().map(|label| option("label", label))).collect();
        audited(format!("policy {} {}{subjects}", if self.detach { "detach" } else { "attach" }, self.name))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<messages::Policy> {
        let name = request.get_ref().name.parse::<PolicyName>().map_err(invalid_name)?;
        let is_replicated = |state: &ControlState| {
            state.policies().get(&name).is_some_and(|own| own.rules.replication.is_some())
        };
        if role_of(&request) < Role::Administrator && service.control.look(is_replicated) {
            return Err(error::status(
                Code::PermissionDenied,
                message!("policy-needs-administrator", policy = name),
            ));
        }
        answer(service.control.policies.attach_policy(request.into_inner()).await)
    }
}

impl ManagementService {
    /// Carries out the policies for the volumes that this node serves, until the task is cancelled.
    pub async fn follow_policies(self: Arc<Self>) {
        let schedules = async {
            let take_group = async |request, mark| {
                let reach = async |node| self.forwarding_client(Some(node), false).await;
                self.control.snapshots.take_group(request, Some(mark), reach).await.map(drop)
            };
            let policies = &self.control.policies;
            tokio::join!(policies.follow_schedules(take_group), policies.expire_former_policies());
        };
        // Apart from the schedules, which must not wait for a remote.
        let replications = async {
            loop {
                tokio::time::sleep(TICK).await;
                let (state, mut has_failed) = (self.control.core.state(), false);
                for (name, policy) in state.policies() {
                    let failure = self.replicate(&state, policy).await.err();
                    has_failed |= failure.is_some();
                    self.control.policies.report(name, None, failure);
                }
                if has_failed {
                    tokio::time::sleep(REPLICATION_RETRY).await;
                }
            }
        };
        tokio::join!(schedules, replications);
    }

    /// Sets up the replication of the groups that this node leads, where it differs from the policy's. A replication that an
    /// administrator has paused, or has set up to another remote or in a larger group, is left alone.
    async fn replicate(&self, state: &ControlState, policy: &Policy) -> Result<(), Message> {
        let Some(wanted) = &policy.rules.replication else { return Ok(()) };
        let mut outcome = Ok(());
        for group in groups_of(state, policy) {
            let of = |record: &VolumeRecord| state.replication(record.id);
            let is_led = group.iter().map(|record| &record.primary).min() == Some(self.control.node());
            let is_other = |record: &&VolumeRecord| {
                of(record).is_some_and(|own| {
                    own.remote != wanted.remote || own.source().is_none_or(|source| source.is_paused)
                })
            };
            // Of several policies, the first decides.
            let is_first = |record: &&VolumeRecord| {
                state
                    .policies_of(record)
                    .find(|(_, own)| own.rules.replication.is_some())
                    .is_some_and(|(_, own)| std::ptr::eq(own, policy))
            };
            let is_done = |record: &&VolumeRecord| {
                of(record).is_some_and(|own| {
                    (group.len() == 1 || of(group[0]).is_some_and(|first| first.group == own.group))
                        && wanted.every_seconds.is_none_or(|every| every == own.every_seconds)
                        && wanted.objective_seconds.is_none_or(|objective| objective == own.objective_seconds)
                })
            };
            // Adding some volumes of a group again would take them out of it.
            let is_in_larger_group = |record: &&VolumeRecord| {
                let mut others = state
                    .replications()
                    .filter(|(other, _)| group.iter().all(|member| member.id != other.id));
                of(record).is_some_and(|own| others.any(|(_, theirs)| own.is_in_group_with(theirs)))
            };
            if !is_led || group.iter().all(is_done) {
                continue;
            }
            if let Some(other) = group
                .iter()
                .find(|record| is_other(record) || !is_first(record) || is_in_larger_group(record))
            {
                if let Some(record) = group.iter().find(|record| of(record).is_none() && is_first(record)) {
                    outcome = outcome.and(Err(message!(
                        "policy-group-not-replicated",
                        volume = record.name,
                        other = other.name
                    )));
                }
                continue;
            }
            let add = messages::AddReplicationRequest {
                volumes: group.iter().map(|record| record.name.to_string()).collect(),
                remote: wanted.remote.to_string(),
                every_seconds: wanted.every_seconds,
                objective_seconds: wanted.objective_seconds,
                remote_volume: String::new(),
            };
            if let Err(refusal) = messages::AddReplicationRequest::run(self, Request::new(add)).await {
                outcome = outcome.and(Err(message!(
                    "policy-volume-failed",
                    volume = group[0].name,
                    reason = error::message(&refusal)
                )));
            }
        }
        outcome
    }
}

const TICK: Duration = Duration::from_secs(1);
const REPLICATION_RETRY: Duration = Duration::from_secs(30);
