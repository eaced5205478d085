//! What the caller of a task wants: a dry run or the real thing, and whether it accepts losses. The calls that the task makes
//! pass that on.
//!
//! A client's dry run ends at its first call that would change something: that call is sent as a `PlanCall`, and the node answers
//! with its plan.

use std::any::Any;
use std::cell::RefCell;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::task::futures::TaskLocalFuture;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::management::{self as messages, Impact};

/// A caller's wishes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Intent {
    /// Whether a call goes ahead although it loses more than it was asked to.
    pub accepts_loss: bool,
    /// The revision of the configuration on which a condition of the caller was checked. The call is refused on any other.
    pub revision: Option<u64>,
    /// Shows the warnings of the calls. Only a client has one: a node passes them on.
    pub warn: Option<fn(&str)>,
}

/// The outcome of a dry run.
pub struct DryRun<T> {
    /// The plans that nodes have made.
    pub plans: Vec<Impact>,
    /// The result, if the work has ended without reaching a change.
    pub result: Option<T>,
}

#[derive(Default)]
struct Stop {
    // A lock because tasks may move between threads. Held only to add or take plans.
    plans: Mutex<Vec<Impact>>,
    reached: Notify,
}

type Current = Option<(Intent, Option<Arc<Stop>>)>;

tokio::task_local! {
    static CURRENT: Current;
    static SCOPE: String;
    static CLAIMS: RefCell<Vec<u8>>;
}

impl Intent {
    /// The intent that came with a request, if any.
    pub fn of<T>(request: &Request<T>) -> Option<Self> {
        let revision =
            request.metadata().get(REVISION_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
        request.metadata().get(ACCEPT_LOSS_KEY).map(|value| Self {
            accepts_loss: value == "true",
            revision,
            warn: None,
        })
    }

    /// Runs `work` for real.
    pub fn carry_out<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Some((self, None)), work)
    }

    /// Runs `work` up to its first change.
    pub async fn dry_run<T>(self, work: impl Future<Output = T>) -> DryRun<T> {
        let stop = Arc::new(Stop::default());
        let result = tokio::select! {
            biased;
            result = CURRENT.scope(Some((self, Some(stop.clone()))), work) => Some(result),
            () = stop.reached.notified() => None,
        };
        DryRun { plans: stop.take(), result }
    }

    pub(crate) fn is_client(self) -> bool {
        self.warn.is_some()
    }

    /// Sends it with a request. A unary call does that by itself.
    pub fn attach<T>(self, request: &mut Request<T>) {
        if let Some(claims) = Some(claims()).filter(|claims| !claims.is_empty()) {
            request.metadata_mut().insert_bin(CLAIMS_KEY, MetadataValue::from_bytes(&claims));
        }
        let value = MetadataValue::from_static(if self.accepts_loss { "true" } else { "false" });
        request.metadata_mut().insert(ACCEPT_LOSS_KEY, value);
        if let Some(revision) = self.revision {
            request.metadata_mut().insert(REVISION_KEY, revision.into());
        }
        if let Ok(label) = SCOPE.try_with(|label| MetadataValue::from_bytes(label.as_bytes())) {
            request.metadata_mut().insert_bin(SCOPE_KEY, label);
        }
    }
}

impl Stop {
    fn take(&self) -> Vec<Impact> {
        self.plans.lock().map(|mut plans| std::mem::take(&mut *plans)).unwrap_or_default()
    }

    fn add(&self, more: impl IntoIterator<Item = Impact>) {
        if let Ok(mut plans) = self.plans.lock() {
            plans.extend(more);
        }
    }
}

/// The intent of this task, if it works for a caller.
pub fn current() -> Option<Intent> {
    CURRENT.try_with(|current| Some(current.as_ref()?.0)).ok().flatten()
}

/// Runs `work` as with `--accept-loss`, if the user has confirmed its losses in another way.
pub fn accepting_loss_if<F: Future>(is_confirmed: bool, work: F) -> impl Future<Output = F::Output> {
    changed(|intent| intent.accepts_loss |= is_confirmed, work)
}

/// Runs what follows the commit of a conditional call, which has changed the revision.
pub fn unconditionally<F: Future>(work: F) -> impl Future<Output = F::Output> {
    changed(|intent| intent.revision = None, work)
}

fn changed<F: Future>(change: impl FnOnce(&mut Intent), work: F) -> TaskLocalFuture<Current, F> {
    let mut current = CURRENT.try_with(Clone::clone).ok().flatten();
    if let Some((intent, _)) = &mut current {
        change(intent);
    }
    CURRENT.scope(current, work)
}

/// Runs `work` for a caller who may know only of the volumes with this label. The other node is told so.
pub fn within_scope<F: Future>(label: String, work: F) -> impl Future<Output = F::Output> {
    SCOPE.scope(label, work)
}

/// The label that came with a request from [`within_scope`].
pub fn scope_of<T>(request: &Request<T>) -> Option<String> {
    String::from_utf8(request.metadata().get_bin(SCOPE_KEY)?.to_bytes().ok()?.into()).ok()
}

/// Runs `work`, whose dry runs take the space of `claims` as granted, and that of each dry run before them.
pub fn with_claims<F: Future>(claims: Vec<u8>, work: F) -> impl Future<Output = F::Output> {
    CLAIMS.scope(claims.into(), work)
}

/// The claims that came with a request from [`with_claims`].
pub fn claims_of<T>(request: &Request<T>) -> Vec<u8> {
    request.metadata().get_bin(CLAIMS_KEY).and_then(|value| value.to_bytes().ok()).unwrap_or_default().into()
}

/// The claims of this task's earlier dry runs, as a sequence of JSON values.
pub fn claims() -> Vec<u8> {
    CLAIMS.try_with(|claims| claims.borrow().clone()).unwrap_or_default()
}

/// Adds the claims of a plan, as long as they fit into a header.
pub fn add_claims(more: &[u8]) {
    if claims().len() + more.len() <= MAX_CLAIMS_BYTES {
        _ = CLAIMS.try_with(|claims| claims.borrow_mut().extend(more));
    }
}

/// Whether this task is a dry run.
pub fn is_dry_run() -> bool {
    stop().is_some()
}

/// Ends a dry run. Any other task goes on.
pub async fn end_dry_run() {
    if let Some(stop) = stop() {
        stop.reached.notify_one();
        std::future::pending().await
    }
}

/// Ends a dry run with its plan. It must be called in one.
pub async fn end_with<T>(plan: Impact) -> T {
    add_claims(&plan.claims);
    stop().inspect(|stop| stop.add([plan]));
    end_dry_run().await;
    unreachable!("a plan is made only in a dry run")
}

/// Runs one of several independent steps. In a dry run, its first change ends only this step, and `None` is returned.
pub async fn step<T>(work: impl Future<Output = T>) -> Option<T> {
    let Some((intent, stop)) = current().zip(stop()) else { return Some(work.await) };
    let DryRun { plans, result } = intent.dry_run(work).await;
    stop.add(plans);
    result
}

/// Runs work that is no part of the call, also in a dry run.
pub fn aside<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(None, work)
}

/// Whether the call with this name may change something.
pub fn changes(call: &str) -> bool {
    // With `catch_up`, a node only waits for the other. With `verify_part` and `check_source`, it has the other read.
    // `join_cut` only times the other's recovery points.
    let is_query = ["catch_up", "check_source", "join_cut", "plan_call", "verify_part"].contains(&call);
    !(is_query || call.starts_with("get_") || call.starts_with("list_"))
}

/// Asks for the plan of a stream that begins with this message.
pub fn plan_call(call: &str, first: &impl prost::Message) -> Request<messages::PlanCallRequest> {
    let mut request =
        Request::new(messages::PlanCallRequest { call: call.to_owned(), request: first.encode_to_vec() });
    current().unwrap_or_default().attach(&mut request);
    request
}

/// The request within a [`messages::PlanCallRequest`].
///
/// # Errors
/// If it is malformed.
pub fn decode<M: prost::Message + Default>(request: &[u8]) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

macro_rules! dry_runs {
    ($($Request:ident)*) => {
        /// The `dry_run` field of a request that has one. Its call then answers with a plan of its own.
        pub fn dry_run_field(request: &mut dyn Any) -> Option<&mut bool> {
            $(if request.is::<messages::$Request>() {
                return request.downcast_mut::<messages::$Request>().map(|request| &mut request.dry_run);
            })*
            None
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/dry_runs.rs"));

fn stop() -> Option<Arc<Stop>> {
    CURRENT.try_with(|current| current.as_ref()?.1.clone()).ok().flatten()
}

const ACCEPT_LOSS_KEY: &str = "gemel-accept-loss";
const REVISION_KEY: &str = "gemel-revision";
const CLAIMS_KEY: &str = "gemel-claims-bin";
const MAX_CLAIMS_BYTES: usize = 10 << 10;
const SCOPE_KEY: &str = "gemel-scope-bin";
