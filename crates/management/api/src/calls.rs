//! Authorization and auditing for the management service. The command line, the console and the REST API all enter
//! here.
//!
//! Each call declares its role, audit entry and REST routes in one place: its [`Call`], in [`crate::management`].
//! The rest is derived from the list of calls in the protocol file.
//!
//! Guarantees:
//! - No call runs for a caller who lacks the required role, or outside the scope of the caller's token.
//! - Every change, successful, refused or interrupted, leaves an `audit` event with the caller, the origin and the result.
//! - Repeated refusals are rate-limited, so that they cannot push other events out of the log.
//!
//! A call that the other node forwards has already been authorized and audited there.

pub(crate) mod audit;
pub(crate) mod effects;
mod losses;
mod pending;
mod refusals;
pub mod routes;
pub(crate) mod scope;

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use futures::{FutureExt, Stream, TryFutureExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Request, Response, Status, Streaming};

use self::audit::{WrittenVolume, audited, flag};
use self::effects::{Authority, Labelling};
use self::losses::refuse_destruction;
use self::pending::{PendingVolumes, Reservation};
use self::refusals::{Refusals, shortened, shortened_message};
use self::routes::Route;
use self::scope::{Allowed, Tenant};
use super::management::{ManagementService, NewEntry, explain_connection_error};
use gemel_base::sync::Mutex;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::user::Role;
use gemel_control::actor::{Actor, CallSource};
use gemel_control::control::scopes::Need;
use gemel_control::control::{Allowance, Refusal, status};
use gemel_message::{Message, message};
use gemel_node::event_log::EventReporter;
use gemel_node::peer_clients::{clear_forwarded, forwarded};
use gemel_plan::Caller;
use gemel_rpc::error;
use gemel_rpc::intent::{self, Intent, plan_of};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::*;

/// The declaration of a call, implemented by its request message.
pub(crate) trait Call: Rpc + Sized + Sync + 'static {
    /// Its routes in the REST API. A call without one cannot be made with JSON.
    const ROUTES: &[Route] = &[];

    /// The lowest role that can make it.
    const ROLE: Role;

    /// `Some(carry_out)` if it changes something by a [`gemel_plan::Planner`]. It then needs no [`Self::run`].
    const PLAN: Option<Carrier<Self>> = None;

    const IS_CHANGE: bool = Self::PLAN.is_some();

    /// Whether a token with a scope can make any such request. [`Self::filter`] still applies to the answer.
    const IS_OPEN_TO_SCOPES: bool = false;

    /// The role that this caller needs for this request. Some options need more than [`Self::ROLE`].
    fn role(&self, _: &Actor) -> Role {
        Self::ROLE
    }

    /// The text in the audit log, written as the equivalent command line. Only a call that changes nothing has none.
    fn audit(&self) -> Option<String> {
        None
    }

    /// The job that it starts, so that the audit entry shows who asked for that. An empty subject stands for this node.
    fn job(&self) -> Option<(gemel_jobs::JobKind, &str)> {
        None
    }

    /// Allows the request for a token with a scope, after changing it if necessary.
    fn restrict(&mut self, tenant: &Tenant) -> Allowed {
        if Self::IS_OPEN_TO_SCOPES { Ok(None) } else { tenant.denied(message!("scope-call")) }
    }

    /// Fills in the omitted settings of a JSON request that its message cannot tell from zero.
    fn complete(_: &mut Value, _: &ControlState) {}

    /// The labels that it gives to a volume. Their effect on policies needs its own permission.
    fn labelling(&self) -> Option<Labelling<'_>> {
        None
    }

    /// Removes what a token with a scope must not see. By default, that is the names of other volumes in a volume.
    fn filter(answer: &mut Self::Response, tenant: &Tenant) {
        if let Some(volume) = (answer as &mut dyn Any).downcast_mut() {
            tenant.hide_others(volume);
        }
    }

    /// Authorizes, runs and audits it.
    fn enter<'a>(
        calls: &'a Calls,
        name: &'static str,
        request: Request<Self>,
    ) -> BoxFuture<'a, Answer<Self::Response>> {
        calls.run_audited(name, request)
    }

    /// The node that has to make its plan, if only one can.
    fn node(&self, _: &ManagementService) -> impl Future<Output = Result<Option<NodeName>, Status>> + Send {
        async { Ok(None) }
    }

    /// Refuses a caller for a reason that the request alone does not show.
    fn authorize(&self, _: &ControlState, _: &Caller) -> Result<(), Refusal> {
        Ok(())
    }

    /// The warnings that are known only once it has been carried out.
    fn later_warnings(
        _: &ManagementService,
        _: &Self::Response,
    ) -> impl Future<Output = Vec<Message>> + Send {
        std::future::ready(Vec::new())
    }

    /// Carries it out, on this node or by forwarding it.
    fn run(
        service: &ManagementService,
        request: Request<Self>,
    ) -> impl Future<Output = Answer<Self::Response>> + Send {
        Self::PLAN.expect("a call has a plan or a handler")(service, request)
    }
}

pub(crate) type Carrier<C> =
    fn(&ManagementService, Request<C>) -> BoxFuture<'_, Answer<<C as Rpc>::Response>>;

/// A request message, with the response that the protocol file gives it.
pub(crate) trait Rpc: Clone + Send {
    type Response: Any + Send;

    /// Makes the call on another node, as a forwarded one.
    fn forward(self, other: ManagementClient<Channel>)
    -> impl Future<Output = Answer<Self::Response>> + Send;
}

/// The management service behind authorization and auditing.
pub struct Calls {
    service: Arc<ManagementService>,
    events: EventReporter,
    // A lock because calls are tasks that may move between threads. Held only to count.
    refusals: Mutex<Refusals>,
    pending: PendingVolumes,
}

impl Calls {
    /// Wraps `service`.
    pub fn new(service: Arc<ManagementService>, events: EventReporter) -> Self {
        Self { service, events, refusals: Mutex::default(), pending: PendingVolumes::default() }
    }

    /// The underlying service, for read-only queries that any authenticated user may make.
    pub fn look(&self) -> &ManagementService {
        &self.service
    }

    /// Queries the status without a caller.
    ///
    /// # Errors
    /// Those of the service.
    pub async fn status(&self) -> Result<gemel_rpc::management::Status, Status> {
        let answer = self.service.get_status(Request::new(GetStatusRequest {})).await?;
        Ok(answer.into_inner())
    }

    /// Writes an audit event: who requested `act`, and the reason if it was refused.
    pub fn audit(&self, actor: &Actor, act: &str, refusal: Option<Message>) {
        self.audit_outcome(actor, act, refusal.map_or(Outcome::Done(None), Outcome::Refused));
    }

    fn audit_outcome(&self, actor: &Actor, act: &str, outcome: Outcome) {
        if actor.way == CallSource::Member {
            return;
        }
        let Actor { name, role, way, from } = actor;
        let origin =
            if from == THIS_MACHINE { message!("caller-this-machine") } else { Message::plain(from) };
        let caller = message!("audit-caller", name, role, way = source_label(*way), origin);
        let (act, result, message) = match &outcome {
            Outcome::Done(_) => (act.to_owned(), "done".to_owned(), message!("audit-done", caller, act)),
            Outcome::Interrupted => {
                (act.to_owned(), "interrupted".to_owned(), message!("audit-interrupted", caller, act))
            }
            Outcome::Refused(reason) => {
                let mut refusals = self.refusals.lock();
                let Some(is_last) = refusals.count(name, Instant::now()) else { return };
                let (act, reason) = (shortened(act), shortened_message(reason.clone()));
                let message = if is_last {
                    message!("audit-refused-repeatedly", caller, act, reason)
                } else {
                    message!("audit-refused", caller, act, reason)
                };
                (act, format!("refused: {reason}"), message)
            }
        };
        let mut evidence = vec![
            ("user", name.clone()),
            ("role", role.to_string()),
            ("way", source_name(*way).to_owned()),
            ("from", from.clone()),
            ("act", act),
            ("result", result),
        ];
        if let Outcome::Done(Some(job)) = outcome {
            evidence.push(("job", job));
        }
        self.events.log_info("audit", message, &evidence);
    }

    /// Refuses a token with a scope, for what is no call: the event log and the metrics.
    ///
    /// # Errors
    /// If the token has a scope.
    pub fn check_unscoped(&self, actor: &Actor) -> Result<(), Status> {
        self.tenant(actor)?.map_or(Ok(()), |tenant| tenant.denied(message!("scope-call")))
    }

    /// Waits until this node knows every change that the cluster has acknowledged so far.
    ///
    /// # Errors
    /// Without quorum.
    pub async fn refresh(&self) -> Result<(), Status> {
        self.service.control.core.refresh().await.map_err(status)
    }

    /// The name of the caller's volume with this WWID. Otherwise `wwid` itself.
    pub fn volume_name(&self, actor: &Actor, wwid: &str) -> String {
        match self.tenant(actor) {
            Ok(Some(tenant)) => tenant.identified(wwid),
            Ok(None) => self.service.control.volumes.volume_name_of(wwid),
            Err(_) => wwid.to_owned(),
        }
    }

    /// The scope of the caller's token, if any. A token that has just been removed is refused, not taken as unrestricted.
    fn tenant(&self, actor: &Actor) -> Result<Option<Tenant>, Status> {
        let Some((user, token)) = actor.name.split_once('/').filter(|_| actor.way == CallSource::Script)
        else {
            return Ok(None);
        };
        let state = self.service.control.core.state();
        let names = user.parse().ok().zip(token.parse().ok());
        let names = names
            .filter(|(user, token)| state.user(user).is_some_and(|user| user.tokens.contains_key(token)));
        let (user, token) =
            names.ok_or_else(|| error::status(Code::Unauthenticated, message!("caller-unauthenticated")))?;
        Ok(state.scope_of(&user, &token).cloned().map(|scope| Tenant {
            state,
            scope,
            role: actor.role,
            added: AtomicUsize::new(0),
        }))
    }

    /// Reserves the volumes that a call adds, under the default limit. The control state enforces any other.
    fn reserve_volumes(&self, tenant: &Tenant) -> Result<Option<Reservation>, Status> {
        let (label, count) = (tenant.scope.label(), tenant.added.load(Ordering::Relaxed));
        if count == 0 || tenant.state.volume_limit_of(&label).is_some() {
            return Ok(None);
        }
        let check =
            |total: usize| self.service.control.core.state().check_scope_volumes(&tenant.scope, total);
        self.pending.reserve(label, count, check).map(Some).map_err(|full| status(full.into()))
    }

    /// Runs a call if the caller has its role, and audits it. Boxed, so that the compiler proves once that it is `Send`.
    fn run_audited<C: Call + 'static>(
        &self,
        name: &'static str,
        mut request: Request<C>,
    ) -> BoxFuture<'_, Answer<C::Response>> {
        Box::pin(async move {
            let actor = actor_of(&mut request)?;
            let (required, act) = (request.get_ref().role(&actor), request.get_ref().audit());
            self.admit(&actor, required, act.as_deref(), name)?;
            // A node's own calls come without an intent and are not judged.
            let given = Intent::of(&request).or((actor.way != CallSource::Member).then(Intent::default));
            let Intent { is_dry_run, accepts_loss, .. } = given.clone().unwrap_or_default();
            if let Some(given) = given {
                request.extensions_mut().insert(given);
            }
            let job = request.get_ref().job().map(|(kind, subject)| {
                let is_own = subject.is_empty() && kind < gemel_jobs::JobKind::Rotation;
                gemel_jobs::name_of(
                    kind,
                    if is_own { self.service.control.core.node().as_str() } else { subject },
                )
            });
            let may_destroy = actor.way == CallSource::Member
                || actor.role == Role::Administrator && self.check_unscoped(&actor).is_ok();
            let mut entry = act.filter(|_| !is_dry_run).map(|act| AuditEntry {
                calls: self,
                actor: &actor,
                act: act + &flag(accepts_loss && C::IS_CHANGE, "accept-loss"),
                outcome: Outcome::Interrupted,
            });
            let running = async {
                if accepts_loss && !may_destroy && C::IS_CHANGE {
                    let mut trial = Request::new(request.get_ref().clone());
                    trial.extensions_mut().insert(actor.clone());
                    trial.extensions_mut().insert(Intent { is_dry_run: true, ..Intent::default() });
                    refuse_destruction(&plan_of(self.run(&actor, trial).boxed().await)?)?;
                }
                self.run(&actor, request).boxed().await
            };
            let answered = running.await;
            if let Some(entry) = &mut entry {
                entry.outcome = match &answered {
                    Ok(_) => Outcome::Done(job),
                    Err(refusal) => Outcome::Refused(error::message(refusal)),
                };
            }
            answered
        })
    }

    /// Runs a call within the scope of the caller's token.
    async fn run<C: Call>(&self, actor: &Actor, mut request: Request<C>) -> Answer<C::Response> {
        let Some(tenant) = self.tenant(actor)? else { return self.run_checked(actor, None, request).await };
        let control = &self.service.control;
        let need = request.get_mut().restrict(&tenant)?;
        let _reservation = self.reserve_volumes(&tenant)?;
        let claim = match need {
            Some(Need::Ownership(entry)) => {
                request.extensions_mut().insert(NewEntry(entry));
                None
            }
            Some(need) => {
                let peer = self.service.peer_usage(&tenant.scope);
                control
                    .scopes
                    .provide(&tenant.scope, need, peer, is_dry_run(&request))
                    .boxed()
                    .await
                    .map_err(status)?
            }
            None => None,
        };
        request.extensions_mut().insert(tenant.scope.clone());
        if let Some(intent) = request.extensions_mut().get_mut::<Intent>() {
            intent.scope = Some(tenant.scope.label());
        }
        let answered = self.run_checked(actor, Some(&tenant.scope), request).await;
        if let Some(claim) = claim {
            control.scopes.release(claim).await;
        }
        let tenant = Tenant { state: control.core.state(), ..tenant };
        let mut answer = answered.map_err(|refusal| tenant.hide_in_error(refusal))?;
        C::filter(answer.get_mut(), &tenant);
        Ok(answer)
    }

    /// Runs a call if the caller may cause its effect on policies.
    async fn run_checked<C: Call>(
        &self,
        actor: &Actor,
        scope: Option<&Scope>,
        request: Request<C>,
    ) -> Answer<C::Response> {
        if let Some(labelling) = request.get_ref().labelling().filter(|_| actor.way != CallSource::Member) {
            let checked =
                Authority { role: actor.role, scope }.check(&self.service.control.core.state(), labelling);
            checked.map_err(|reason| error::status(Code::PermissionDenied, reason))?;
        }
        if is_dry_run(&request) {
            // Some dry runs are audited, because they connect to something.
            let mut own = request.get_ref().clone();
            if intent::dry_run_field(&mut own).map(|field| *field = true).is_some() {
                self.audit_result(actor, own.audit(), None);
            }
        }
        C::run(&self.service, request).map_err(explain_connection_error).boxed().await
    }

    fn allowance(&self, wanted: &Intent) -> Allowance {
        let service = self.service.clone();
        let facts = move || {
            let service = service.clone();
            async move { service.facts().await }.boxed()
        };
        if wanted.accepts_loss { Allowance::Unlimited } else { Allowance::ByFacts(Arc::new(facts)) }
    }

    fn audit_result(&self, actor: &Actor, act: Option<String>, refusal: Option<&Status>) {
        if let Some(act) = act {
            self.audit(actor, &act, refusal.map(error::message));
        }
    }

    fn admit(&self, actor: &Actor, required: Role, act: Option<&str>, call: &str) -> Result<(), Status> {
        if actor.role >= required {
            return Ok(());
        }
        let reason = message!("role-insufficient", required, name = actor.name, role = actor.role);
        self.audit(actor, act.unwrap_or(call), Some(reason.clone()));
        Err(error::status(Code::PermissionDenied, reason))
    }
}

/// How an audited call has ended.
enum Outcome {
    /// With the job that it has started, if any.
    Done(Option<String>),
    Refused(Message),
    /// Its client has gone. It may have taken effect.
    Interrupted,
}

/// Writes its audit event when it is dropped, because a call whose client has gone is dropped too.
struct AuditEntry<'a> {
    calls: &'a Calls,
    actor: &'a Actor,
    act: String,
    outcome: Outcome,
}

impl Drop for AuditEntry<'_> {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Interrupted);
        self.calls.audit_outcome(self.actor, &self.act, outcome);
    }
}

/// The origin of a call through the Unix socket.
const THIS_MACHINE: &str = "this machine";

fn source_name(source: CallSource) -> &'static str {
    match source {
        CallSource::CommandLine => "command line",
        CallSource::Console => "console",
        CallSource::Script => "REST API",
        CallSource::Member => "the other node",
    }
}

fn source_label(source: CallSource) -> Message {
    match source {
        CallSource::CommandLine => message!("caller-via-command-line"),
        CallSource::Console => message!("caller-via-console"),
        CallSource::Script => message!("caller-via-rest-api"),
        CallSource::Member => message!("caller-via-other-node"),
    }
}

/// The caller's role, as determined by [`Calls`]. The lowest role if the caller is unknown.
pub(crate) fn role_of<T>(request: &Request<T>) -> Role {
    request.extensions().get::<Actor>().map_or(Role::Viewer, |actor| actor.role)
}

fn is_dry_run<T>(request: &Request<T>) -> bool {
    request.extensions().get::<Intent>().is_some_and(|intent| intent.is_dry_run)
}

/// The scope of the token whose call the other node has forwarded.
pub(crate) fn forwarded_scope<T>(request: &Request<T>) -> Option<Scope> {
    let label = Intent::of(request)?.scope?;
    let (key, value) = label.split_once('=')?;
    Some(Scope { key: key.to_owned(), value: value.to_owned(), quota_bytes: None })
}

/// The caller of a request: set by the layer that authenticated it, or taken from the Unix socket's peer credentials.
fn actor_of<T>(request: &mut Request<T>) -> Result<Actor, Status> {
    let extensions = request.extensions();
    let local = extensions.get::<UdsConnectInfo>().map(|socket| {
        let name = match socket.peer_cred.map(|account| account.uid()) {
            Some(0) => "root".to_owned(),
            Some(number) => format!("user {number}"),
            None => "somebody".to_owned(),
        };
        let from = THIS_MACHINE.to_owned();
        Actor { name, role: Role::Administrator, way: CallSource::CommandLine, from }
    });
    let actor = extensions.get::<Actor>().cloned().or(local);
    let actor =
        actor.ok_or_else(|| error::status(Code::Unauthenticated, message!("caller-unauthenticated")))?;
    request.extensions_mut().insert(actor.clone());
    if actor.way != CallSource::Member {
        // Only a node may forward requests.
        clear_forwarded(request);
    }
    Ok(actor)
}

type Answer<T> = Result<Response<T>, Status>;

/// Derives authorization, auditing, routes and calls by name from the declarations.
macro_rules! calls {
    ($($method:ident($Request:ident) -> $Answer:ident $([$json:ident])?;)*) => {
        $(impl Rpc for $Request {
            type Response = gemel_rpc::management::$Answer;

            async fn forward(self, mut other: ManagementClient<Channel>) -> Answer<Self::Response> {
                other.$method(forwarded(self)).await
            }
        })*

        fn declared_routes() -> Vec<(&'static str, &'static [Route])> {
            vec![$((stringify!($method), $Request::ROUTES)),*]
        }

        #[cfg(test)]
        fn calls_without_audit() -> Vec<&'static str> {
            let calls = [$((stringify!($method), $Request::default().audit())),*];
            calls.into_iter().filter(|(_, act)| act.is_none()).map(|(name, _)| name).collect()
        }

        #[cfg(test)]
        fn declared_plans() -> Vec<(&'static str, bool)> {
            vec![$((stringify!($method), $Request::IS_CHANGE)),*]
        }

        #[tonic::async_trait]
        impl Management for Calls {
            type StreamEventsStream = Pin<Box<dyn Stream<Item = Result<Event, Status>> + Send>>;
            type ReadVolumeStream = <ManagementService as Management>::ReadVolumeStream;
            type WriteVolumeStream = <ManagementService as Management>::WriteVolumeStream;
            type JoinSnapshotGroupStream = <ManagementService as Management>::JoinSnapshotGroupStream;

            $(async fn $method(&self, request: Request<$Request>) -> Answer<gemel_rpc::management::$Answer> {
                Call::enter(self, stringify!($method), request).await
            })*

            async fn stream_events(
                &self,
                mut request: Request<StreamEventsRequest>,
            ) -> Answer<Self::StreamEventsStream> {
                actor_of(&mut request)?;
                self.service.stream_events(request).await
            }

            async fn read_volume(
                &self,
                mut request: Request<ReadVolumeRequest>,
            ) -> Answer<Self::ReadVolumeStream> {
                let (actor, message) = (actor_of(&mut request)?, request.get_ref());
                let (required, act) = if message.ranges_only {
                    // Digests of single blocks reveal information about their contents.
                    (if message.digests { Role::Operator } else { Role::Viewer }, None)
                } else {
                    (Role::Operator, audited(format!("volume export {}@{}", message.volume, message.snapshot)))
                };
                self.admit(&actor, required, act.as_deref(), "read_volume")?;
                let answered = self.service.read_volume(request).await;
                self.audit_result(&actor, act, answered.as_ref().err());
                answered
            }

            async fn join_snapshot_group(
                &self,
                mut request: Request<Streaming<JoinSnapshotGroupRequest>>,
            ) -> Answer<Self::JoinSnapshotGroupStream> {
                match actor_of(&mut request)?.way {
                    CallSource::Member => self.service.join_snapshot_group(request).await,
                    _ => Err(error::status(Code::PermissionDenied, message!("call-reserved-for-nodes"))),
                }
            }

            async fn write_volume(
                &self,
                mut request: Request<Streaming<WriteVolumeRequest>>,
            ) -> Answer<Self::WriteVolumeStream> {
                let actor = actor_of(&mut request)?;
                let wanted = Intent::of(&request).unwrap_or_default();
                let act = |volume: &str| {
                    audited(format!("volume import{volume}{}", flag(wanted.accepts_loss, "accept-loss")))
                };
                self.admit(&actor, Role::Administrator, act("").as_deref(), "write_volume")?;
                request.extensions_mut().insert(self.allowance(&wanted));
                request.extensions_mut().insert(wanted.clone());
                let answered = self.service.write_volume(request).await;
                let written = answered.as_ref().ok().and_then(|answer| answer.extensions().get::<WrittenVolume>());
                let volume = written.map(|written| format!(" {}", written.0)).unwrap_or_default();
                self.audit_result(&actor, act(&volume), answered.as_ref().err());
                answered
            }
        }

        impl Calls {
            /// Makes a call by name, with the request and response as JSON.
            ///
            /// # Errors
            /// Those of the service. A malformed request is an invalid argument.
            pub async fn call(&self, actor: Actor, name: &str, request: Value) -> Result<JsonAnswer, Status> {
                self.call_with(Intent::default(), actor, name, request).await
            }

            /// The same under an intent.
            ///
            /// # Errors
            /// A dry run ends with its plan: see [`plan_of`].
            pub async fn call_with(&self, intent: Intent, actor: Actor, name: &str, mut request: Value) -> Result<JsonAnswer, Status> {
                match name {
                    $($(stringify!($method) if !$Request::ROUTES.is_empty() => {
                        $Request::complete(&mut request, &self.service.control.core.state());
                        let mut request = parsed::<$Request>(request, actor)?;
                        request.extensions_mut().insert(intent);
                        $json(Management::$method(self, request).await?)
                    })?)*
                    _ => Err(error::status(Code::Unimplemented, message!("call-unknown", name))),
                }
            }

            /// Makes the call within a request as a dry run.
            pub(crate) fn plan_encoded(&self, request: Request<PlanCallRequest>) -> BoxFuture<'_, Answer<Impact>> {
                let wanted = Intent { is_dry_run: true, ..Intent::of(&request).unwrap_or_default() };
                let (metadata, mut extensions, PlanCallRequest { call: name, request }) = request.into_parts();
                extensions.insert(wanted.clone());
                let call = async move {
                    match name.as_str() {
                        $(stringify!($method) if $Request::IS_CHANGE => {
                            let request = Request::from_parts(metadata, extensions, intent::decode::<$Request>(&request)?);
                            self.run_audited(stringify!($method), request).await.map(drop)
                        })*
                        "write_volume" => {
                            let actor = actor_of(&mut Request::from_parts(metadata, extensions, ()))?;
                            self.admit(&actor, Role::Administrator, None, &name)?;
                            self.service.plan_import(&intent::decode(&request)?, Some(&wanted)).await.map(drop)
                        }
                        _ => Err(error::status(Code::InvalidArgument, message!("call-unknown", name))),
                    }
                };
                Box::pin(async move { plan_of(call.await).map(Response::new) })
            }

            /// Whether a call can be made by name.
            pub fn has(name: &str) -> bool {
                declared_routes().into_iter().any(|(call, routes)| call == name && !routes.is_empty())
            }
        }
    };
}

gemel_rpc::with_unary_calls!(calls);

/// The response of [`Calls::call`].
pub struct JsonAnswer {
    /// The response, including its warnings in English.
    pub value: Value,
    pub warnings: Vec<Message>,
}

fn parsed<T: DeserializeOwned>(message: Value, actor: Actor) -> Result<Request<T>, Status> {
    let message = serde_path_to_error::deserialize(message)
        .map_err(|cause| error::status(Code::InvalidArgument, Message::plain(cause)))?;
    let mut request = Request::new(message);
    request.extensions_mut().insert(actor);
    Ok(request)
}

fn json(response: Response<impl Serialize>) -> Result<JsonAnswer, Status> {
    let mut answer = serde_json::to_value(response.get_ref())
        .map_err(|cause| error::status(Code::Internal, Message::plain(cause)))?;
    let warnings = gemel_rpc::warnings::messages(&response);
    if !warnings.is_empty() {
        answer["warnings"] = warnings.iter().map(Message::as_str).collect();
    }
    Ok(JsonAnswer { value: answer, warnings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queries_are_left_out_of_the_audit_log() {
        let calls = calls_without_audit();
        assert!(calls.contains(&"list_volumes") && !calls.contains(&"get_backup"), "{calls:?}");
        assert!(calls.iter().all(|name| !intent::changes(name)), "{calls:?}");
    }

    #[test]
    fn every_changing_call_has_a_plan() {
        declared_plans()
            .into_iter()
            .for_each(|(name, is_declared)| assert_eq!(is_declared, intent::changes(name), "{name}"));
    }
}
