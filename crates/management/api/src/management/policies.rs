//! The calls for protection policies, and the task that carries policies out: both need the other node.

use super::*;
use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;

impl Call for messages::ListPoliciesRequest {
    const ROUTES: &[Route] = &[
        get("/policies").list("policies", &["name"]),
        get("/policies/{name}").item("get_policy", &[("policies", BY_NAME)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let policies =
            gemel_plan::policies::list(&service.control.core.state(), gemel_control::control::now_ms());
        answer(Ok(messages::ListPoliciesResponse { policies }))
    }
}

impl Call for messages::SetPolicyRequest {
    const ROUTES: &[Route] = &[
        put("/policies/{name}").named("put_policy"),
        post("/policies").shaped(Shape::Preset("create")).named("add_policy"),
        patch("/policies/{name}").shaped(Shape::Preset("existing")),
    ];
    // Keeping fewer snapshots deletes data, and replication copies it to another site.
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    // JSON tells a protection of 0 from an omitted one, which the message's field cannot.
    fn complete(request: &mut serde_json::Value, _: &ControlState) {
        let mark = |schedule: &mut serde_json::Value| {
            if schedule["protect_seconds"] == 0 {
                schedule["unprotect"] = true.into();
            }
        };
        request.get_mut("schedule").into_iter().for_each(mark);
        request
            .get_mut("schedules")
            .and_then(|list| list.as_array_mut())
            .into_iter()
            .flatten()
            .for_each(mark);
    }

    fn audit(&self) -> Option<String> {
        let timing = |schedule: &messages::PolicySchedule| {
            [
                seconds("every", Some(schedule.every_seconds).filter(|every| *every > 0)),
                option("at", &schedule.at),
                option("on", &schedule.days),
            ]
            .concat()
        };
        let added = self.schedules.iter().chain(&self.schedule).map(|schedule| {
            let keep = if schedule.keep > 0 { schedule.keep.to_string() } else { String::new() };
            [timing(schedule), option("keep", &keep), seconds("protect-for", schedule.protection())].concat()
        });
        let others = [
            self.remove_schedule.as_ref().map(|schedule| timing(schedule) + " --off").unwrap_or_default(),
            option("time-zone", self.time_zone.as_deref().unwrap_or_default()),
            switch("consistent", self.consistent),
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
}

impl Call for messages::RemovePolicyRequest {
    const ROUTES: &[Route] = &[delete("/policies/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("policy remove {}", self.name))
    }
}

impl Call for messages::AttachPolicyRequest {
    const ROUTES: &[Route] = &[
        post("/policies/{name}/attach"),
        post("/policies/{name}/detach").shaped(Shape::Preset("detach")).named("detach_policy"),
    ];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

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

    fn authorize(&self, state: &ControlState, caller: &Caller) -> Result<(), Refusal> {
        let name: PolicyName = self.name.parse()?;
        let is_replicated =
            state.policies().get(&name).is_some_and(|policy| policy.rules.replication.is_some());
        if caller.role < Role::Administrator && is_replicated {
            return Err(Refusal::Denied(message!("policy-needs-administrator", policy = name)));
        }
        Ok(())
    }
}

impl ManagementService {
    /// Carries out the policies for the volumes that this node serves, and scheduled rehearsals, until the task is cancelled.
    pub(super) async fn follow_policies(&self, runner: &Runner<'_>) {
        let schedules = async {
            let take_group = async |request, mark| {
                let reach = async |node| self.forwarding_client(Some(node), false).await;
                self.control.snapshots.take_group(request, Some(mark), reach).await
            };
            let policies = &self.control.policies;
            tokio::join!(
                policies.follow_schedules(self.control.runner(), take_group),
                policies.expire_former_policies(self.control.runner())
            );
        };
        // Apart from the schedules, which must not wait for a remote.
        let replications = async {
            runner
                .repeat(TICK, async || {
                    let state = self.control.core.state();
                    let is_replicated =
                        state.policies().values().any(|policy| policy.rules.replication.is_some());
                    if !is_replicated
                        && (state.policies().is_empty() || state.replications().next().is_none())
                    {
                        return;
                    }
                    let followed = self
                        .replication
                        .call(async |replicator| Ok(replicator.follow_policies().await))
                        .await;
                    for name in state.policies().keys() {
                        let failure = match &followed {
                            Ok(failures) => failures.get(name).cloned(),
                            Err(refusal) => Some(refusal.to_message()),
                        };
                        self.control.policies.report(name, None, failure);
                    }
                })
                .await;
        };

        tokio::join!(schedules, replications, runner.every(2.0, "rehearse", || self.rehearse_due()));
    }
}

const TICK: Duration = Duration::from_secs(1);
