//! The calls of the site's model: notices, the impact of failures, and dry runs.

use futures::future::BoxFuture;

use super::*;
use crate::calls::Calls;
use gemel_model::conditions::nodes::pool_differences;
use gemel_model::facts::Facts;
use gemel_model::impact::Change;
use gemel_plan::silent_nodes;

impl Call for messages::ListNoticesRequest {
    const ROUTES: &[Route] = &[get("/notices")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let mut notices = service.control.monitor.notices();
        if !is_forwarded(&request) {
            let (theirs, pool) = tokio::join!(service.ask_other(Self {}), service.peer_pool());
            notices.extend(
                theirs.unwrap_or_default().notices.into_iter().filter(|notice| !notice.node.is_empty()),
            );
            if let Some(other) = pool
                && let Ok(Ok(own)) = tokio::time::timeout(
                    super::forwarding::PEER_QUERY_TIMEOUT,
                    service.control.disks.look_at_pool(),
                )
                .await
            {
                notices.extend([pool_differences(&own, &other), pool_differences(&other, &own)].concat());
            }
        }
        answer(Ok(messages::ListNoticesResponse { notices }))
    }
}

impl Call for messages::GetImpactRequest {
    const ROUTES: &[Route] = &[get("/impact")];
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let (facts, Self { failures: named, written_bytes, written_node }) =
            (service.facts().await, request.into_inner());
        let failures = named.iter().map(|text| facts.failures(text)).collect::<Result<Vec<_>, _>>();
        let failures = failures.map_err(|reason| error::status(Code::InvalidArgument, reason))?.concat();
        let change = match failures.is_empty() {
            true => Change::Write(service.known(&written_node)?, written_bytes),
            false => Change::Fail(failures),
        };
        let consequences = facts.impact(&change).map_err(|rejection| status(rejection.into()))?;
        answer(Ok(messages::Impact {
            act: named.join(", "),
            lines: gemel_rpc::text::plan(silent_nodes(&facts), false).lines,
            consequences: consequences.iter().map(|consequence| consequence.encode(None, false)).collect(),
            ..Default::default()
        }))
    }
}

impl Call for messages::PlanCallRequest {
    /// The call that is planned needs its own role.
    const ROLE: Role = Role::Viewer;

    fn enter<'a>(
        calls: &'a Calls,
        _: &'static str,
        request: Request<Self>,
    ) -> BoxFuture<'a, Answer<Self::Response>> {
        calls.plan_encoded(request)
    }

    async fn run(_: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        Err(error::status(Code::Unauthenticated, message!("caller-unauthenticated")))
    }
}

impl Call for messages::GetFactsRequest {
    const ROLE: Role = Role::Viewer;

    async fn run(service: &ManagementService, _: Request<Self>) -> Answer<Self::Response> {
        let facts = serde_json::to_vec(&service.control.monitor.own_facts().await);
        let facts = facts.map_err(|error| internal(Message::plain(error)))?;
        Ok(Response::new(messages::GetFactsResponse { facts }))
    }
}

impl ManagementService {
    /// The facts of the site, as both nodes report them now.
    pub(crate) async fn facts(&self) -> Facts {
        let monitor = &self.control.monitor;
        let (own, theirs, ()) = tokio::join!(
            monitor.own_facts(),
            self.ask_other(messages::GetFactsRequest {}),
            self.refresh_hosts()
        );
        monitor.facts(own, theirs.and_then(|theirs| serde_json::from_slice(&theirs.facts).ok())).await
    }

    /// The notices of both nodes.
    pub async fn notices(&self) -> Vec<messages::Attention> {
        let listed =
            messages::ListNoticesRequest::run(self, Request::new(messages::ListNoticesRequest {})).await;
        listed.map(|listed| listed.into_inner().notices).unwrap_or_default()
    }
}
