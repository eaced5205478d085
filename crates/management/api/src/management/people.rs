//! The calls for users and alert recipients.

use futures::FutureExt;

use super::*;

impl Call for messages::SetAlertRequest {
    const ROUTES: &[Route] =
        &[put("/alerts"), put("/alerts/{name}").shaped(Shape::Within("alert")).named("put_alert")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    // The message cannot tell an omitted setting, which stays, from a zero.
    fn complete(request: &mut serde_json::Value, state: &gemel_cluster::state::ControlState) {
        if request.pointer("/alert/webhook").is_some_and(|webhook| webhook.get("token").is_none()) {
            request["keep_token"] = true.into();
        }
        let Some(alert) = request.get_mut("alert").and_then(serde_json::Value::as_object_mut) else { return };
        // Only a recipient that was read has this field.
        if let Some(delivered_ms) = alert.get_mut("delivered_ms").filter(|time| **time == 0) {
            *delivered_ms = 1.into();
        }
        let name = alert.get("name").and_then(serde_json::Value::as_str);
        if let Some((_, stored)) = state.alerts().find(|(known, _)| Some(known.as_str()) == name) {
            alert.entry("severity").or_insert(serde_json::json!(stored.least));
            alert.entry("repeat_hours").or_insert(stored.repeat_hours.into());
            alert.entry("summary_at").or_insert(stored.summary_at().into());
        }
    }

    fn audit(&self) -> Option<String> {
        audited(format!("alert add {}", self.alert.as_ref().map_or("", |alert| alert.name.as_str())))
    }
}

impl Call for messages::RemoveAlertRequest {
    const ROUTES: &[Route] = &[delete("/alerts/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("alert remove {}", self.name))
    }
}

impl Call for messages::ListAlertsRequest {
    const ROUTES: &[Route] = &[
        get("/alerts").list("alerts", &["name"]),
        get("/alerts/{name}").item("get_alert", &[("alerts", BY_NAME)]),
    ];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let with_delivery = |mut alert: messages::Alert| {
            let delivery = alert.name.parse().map(|name| service.alerts.delivery(&name)).unwrap_or_default();
            alert.delivered_ms = delivery.delivered_ms;
            (alert.trouble, alert.trouble_text) = gemel_rpc::text::encode(&delivery.trouble.to_message());
            alert
        };
        let alerts = service.control.recipients.alerts().into_iter().map(with_delivery).collect();
        answer(Ok(messages::ListAlertsResponse { alerts }))
    }
}

/// Tests from this node, and then from the other one.
fn test_on_both(
    service: &ManagementService,
    request: Request<messages::TestAlertsRequest>,
) -> BoxFuture<'_, Answer<messages::TestAlertsResponse>> {
    Box::pin(async move {
        let was_forwarded = is_forwarded(&request);
        let mut tests = carry_out(service, request).await?.into_inner().tests;
        // Each node has its own route to a recipient, and it is the other one that reports the loss of this one.
        let other = service.reachable_others().next().filter(|_| !was_forwarded);
        if let Some(node) = other {
            // It may not know a new recipient yet. If it does not answer, its tests say so.
            let _ = service.confirm_on_other(None).await;
            for test in tests.iter_mut().filter(|test| test.error.is_empty()) {
                let problem = match service
                    .send(&node, messages::TestAlertsRequest { name: test.name.clone() })
                    .await
                {
                    Ok(theirs) => {
                        let theirs =
                            theirs.and_then(|theirs| theirs.into_inner().tests.pop()).unwrap_or_default();
                        gemel_rpc::text::decode(&theirs.error, &theirs.error_text)
                    }
                    Err(refusal) => error::message(&explain_connection_error(refusal)),
                };
                if !problem.is_empty() {
                    (test.error, test.error_text) =
                        gemel_rpc::text::encode(&message!("problem-on-node", node, problem));
                }
            }
        }
        Ok(Response::new(messages::TestAlertsResponse { tests }))
    })
}

impl Finish<messages::TestAlertsResponse> for gemel_plan::nodes::Checked<messages::TestAlertsRequest> {
    async fn finish(self, service: &ManagementService) -> Result<messages::TestAlertsResponse, Status> {
        Ok(messages::TestAlertsResponse { tests: service.alerts.test(&self.0.name).await })
    }
}

impl Call for messages::TestAlertsRequest {
    const ROUTES: &[Route] = &[post("/alerts/test")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(test_on_both);

    fn audit(&self) -> Option<String> {
        audited(format!("alert test {}", self.name))
    }
}

impl ManagementService {
    /// Sends this node's alerts, until the task is cancelled.
    pub async fn send_alerts(self: Arc<Self>) {
        let alerts = Arc::clone(&*self.alerts);
        let other_status = move || {
            let service = self.clone();
            async move { service.ask_other(messages::GetStatusRequest {}).await }.boxed()
        };
        alerts.run(Box::new(other_status)).await;
    }
}

impl Call for messages::ListUsersRequest {
    const ROUTES: &[Route] = &[
        get("/users").list("users", &["name"]),
        get("/users/{name}").item("get_user", &[("users", BY_NAME)]),
        get("/users/{user}/tokens/{name}")
            .item("get_api_token", &[("users", &[("user", "name")]), ("tokens", BY_NAME)]),
    ];
    const ROLE: Role = Role::Administrator;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        answer(Ok(messages::ListUsersResponse { users: service.control.core.look(gemel_plan::users::list) }))
    }
}

impl Call for messages::AddUserRequest {
    const ROUTES: &[Route] = &[post("/users")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("user add {} --role {}", self.name, self.role))
    }
}

impl Call for messages::RemoveUserRequest {
    const ROUTES: &[Route] = &[delete("/users/{name}")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("user remove {}", self.name))
    }
}

impl Call for messages::SetUserRoleRequest {
    const ROUTES: &[Route] = &[put("/users/{name}/role")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("user role {} {}", self.name, self.role))
    }
}

impl Call for messages::SetPasswordRequest {
    const ROUTES: &[Route] = &[put("/users/{name}/password")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        let link = if self.password.is_empty() { " --link" } else { "" };
        audited(format!("user password {}{link}", self.name))
    }
}

impl Call for messages::RemoveSecondFactorRequest {
    const ROUTES: &[Route] = &[delete("/users/{name}/second-factor")];
    const ROLE: Role = Role::Administrator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("user reset-totp {}", self.name))
    }
}

impl Call for messages::CreateApiTokenRequest {
    const ROUTES: &[Route] = &[post("/users/{user}/tokens")];
    const ROLE: Role = Role::Viewer;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, actor: &Actor) -> Role {
        own(&self.user, actor)
    }

    fn audit(&self) -> Option<String> {
        let quota = option("quota", &self.quota_bytes.map(size).unwrap_or_default());
        audited(format!(
            "user token create {} {}{}{}{quota}",
            self.user,
            self.name,
            option("role", &self.role),
            option("scope", &self.scope)
        ))
    }
}

impl Call for messages::RemoveApiTokenRequest {
    const ROUTES: &[Route] = &[delete("/users/{user}/tokens/{name}")];
    const ROLE: Role = Role::Viewer;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn role(&self, actor: &Actor) -> Role {
        own(&self.user, actor)
    }

    fn audit(&self) -> Option<String> {
        audited(format!("user token remove {} {}", self.user, self.name))
    }
}

/// Any console user may create and remove their own API tokens. A token does not grant that right.
fn own(user: &str, actor: &Actor) -> Role {
    if user == actor.name && actor.way == CallSource::Console { Role::Viewer } else { Role::Administrator }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_entry_of_a_token_has_its_role() {
        let [user, name, role] = ["anne", "backup", "viewer"].map(str::to_owned);
        let request = messages::CreateApiTokenRequest { user, name, role, ..Default::default() };
        assert_eq!(request.audit().as_deref(), Some("user token create anne backup --role viewer"));
    }
}
