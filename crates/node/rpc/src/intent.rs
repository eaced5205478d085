//! What a caller wants of a changing call: a dry run or the change, and whether it accepts losses.
//!
//! A client sends its intent with each such call. In a dry run it sends the call as a `PlanCall`. The call then has no response,
//! so it ends with its plan in the place of an error: see [`planned`].

use std::any::Any;

use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::management::{self as messages, Impact};

/// A caller's wishes. Within a node, they are an extension of the request.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    pub is_dry_run: bool,
    /// Whether a call goes ahead although it loses more than it was asked to.
    pub accepts_loss: bool,
    /// The revision of the configuration on which a condition of the caller was checked. The call is refused on any other.
    pub revision: Option<u64>,
    /// The label of the only volumes that the caller may know of.
    pub scope: Option<String>,
    /// The space that the caller's earlier dry runs would take, as a sequence of JSON values.
    pub claims: Vec<u8>,
}

impl Intent {
    /// The intent that came with a request, if any.
    pub fn of<T>(request: &Request<T>) -> Option<Self> {
        let metadata = request.metadata();
        let bytes = |key| Some(Vec::from(metadata.get_bin(key)?.to_bytes().ok()?));
        request.extensions().get().cloned().or_else(|| {
            Some(Self {
                is_dry_run: false,
                accepts_loss: metadata.get(ACCEPT_LOSS_KEY)? == "true",
                revision: metadata.get(REVISION_KEY).and_then(|value| value.to_str().ok()?.parse().ok()),
                scope: bytes(SCOPE_KEY).and_then(|label| String::from_utf8(label).ok()),
                claims: bytes(CLAIMS_KEY).unwrap_or_default(),
            })
        })
    }

    /// Sends it with a request. A unary call does that by itself.
    pub fn attach<T>(&self, request: &mut Request<T>) {
        let metadata = request.metadata_mut();
        let accepts_loss = if self.accepts_loss { "true" } else { "false" };
        metadata.insert(ACCEPT_LOSS_KEY, MetadataValue::from_static(accepts_loss));
        if let Some(revision) = self.revision {
            metadata.insert(REVISION_KEY, revision.into());
        }
        if let Some(label) = &self.scope {
            metadata.insert_bin(SCOPE_KEY, MetadataValue::from_bytes(label.as_bytes()));
        }
        if !self.claims.is_empty() {
            metadata.insert_bin(CLAIMS_KEY, MetadataValue::from_bytes(&self.claims));
        }
    }

    /// Adds the claims of a plan, as long as they fit into a header.
    pub(crate) fn add_claims(&mut self, more: &[u8]) {
        if self.is_dry_run && self.claims.len() + more.len() <= MAX_CLAIMS_BYTES {
            self.claims.extend(more);
        }
    }

    /// Asks for the plan of a stream that begins with this message.
    pub fn plan_call(&self, call: &str, first: &impl Message) -> Request<messages::PlanCallRequest> {
        let mut request =
            Request::new(messages::PlanCallRequest { call: call.to_owned(), request: first.encode_to_vec() });
        self.attach(&mut request);
        request
    }
}

impl<T> messages::management_client::ManagementClient<T> {
    /// Whether its changing calls are only planned.
    pub fn is_dry_run(&self) -> bool {
        self.intent.as_ref().is_some_and(|intent| intent.is_dry_run)
    }
}

/// Ends a dry run with its plan. This status stays within the process.
pub fn planned(plan: &Impact) -> Status {
    let mut status = Status::new(Code::Ok, "");
    status.metadata_mut().insert_bin(PLAN_KEY, MetadataValue::from_bytes(&plan.encode_to_vec()));
    status
}

/// The plan with which a dry run has ended. A call that has answered instead had nothing to change.
///
/// # Errors
/// The refusal of the call.
pub fn plan_of<T>(answered: Result<T, Status>) -> Result<Impact, Status> {
    match answered {
        Ok(_) => Ok(Impact { verdict: "goes-ahead".to_owned(), ..Impact::default() }),
        Err(status) => match status.metadata().get_bin(PLAN_KEY).and_then(|plan| plan.to_bytes().ok()) {
            Some(plan) => decode(&plan),
            None => Err(status),
        },
    }
}

/// Whether the call with this name may change something.
pub fn changes(call: &str) -> bool {
    // With `catch_up`, a node only waits for the other. With `verify_part` and `check_source`, it has the other read.
    // `join_cut` only times the other's recovery points.
    let is_query = ["catch_up", "check_source", "join_cut", "plan_call", "verify_part"].contains(&call);
    !(is_query || call.starts_with("get_") || call.starts_with("list_"))
}

/// The request within a [`messages::PlanCallRequest`].
///
/// # Errors
/// If it is malformed.
pub fn decode<M: Message + Default>(request: &[u8]) -> Result<M, Status> {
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

const ACCEPT_LOSS_KEY: &str = "gemel-accept-loss";
const REVISION_KEY: &str = "gemel-revision";
const CLAIMS_KEY: &str = "gemel-claims-bin";
const MAX_CLAIMS_BYTES: usize = 10 << 10;
const SCOPE_KEY: &str = "gemel-scope-bin";
const PLAN_KEY: &str = "gemel-plan-bin";
