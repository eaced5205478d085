//! The gRPC management service: declares each call ([`Call`]), and passes it to a service of [`Control`].
//!
//! Any node accepts any call. A call that only the other node can handle, because it serves the volume or has the disk,
//! is forwarded to it, at most one hop. If the volume has just moved, the call is retried on its new primary.

mod answers;
mod chap;
mod cluster;
mod configuration;
mod credentials;
mod disks;
mod events;
mod finishing;
mod forwarding;
mod groups;
mod hosts;
mod impact;
mod jobs;
mod migrations;
mod people;
mod planning;
mod platforms;
mod policies;
mod rebalance;
mod recovery;
mod rehearsal;
mod replication;
mod snapshots;
mod timeline;
mod together;
mod verification;
mod volume_lifecycle;
mod volumes;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

pub use self::forwarding::PEER_QUERY_TIMEOUT;
pub(crate) use self::forwarding::explain_connection_error;
use self::forwarding::{forward_or, merge};
pub(crate) use self::planning::NewEntry;
use self::planning::{Finish, carry_out};
use super::calls::audit::{audited, flag, forced, option, seconds, size, source_argument, switch};
use super::calls::effects::Labelling;
use super::calls::routes::{BY_INITIATOR, BY_NAME, Route, Shape, delete, get, patch, post, put};
use super::calls::scope::{Allowed, Tenant};
use super::calls::{Call, Carrier, Rpc, forwarded_scope, role_of};
use super::images::Answers;
use super::replication::ReplicationHandle;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NameError, NodeName};
use gemel_cluster::state::user::Role;
use gemel_control::actor::{Actor, CallSource};
use gemel_control::alerts::Alerts;
use gemel_control::cluster_stop;
use gemel_control::control::scopes::Need;
use gemel_control::control::{Control, Refusal, status};
use gemel_control::history::History;
use gemel_control::opaque::Opaque;
use gemel_jobs::{JobKind, Runner};
use gemel_message::{Message, ToMessage, message};
use gemel_node::event_log::EventLog;
use gemel_node::peer_clients::{PeerClients, forwarded, is_forwarded};
use gemel_peer::joining::service::JoinService;
use gemel_plan::volumes::deletion::retained_name;
use gemel_plan::{Caller, Plan};
use gemel_rpc::error;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_server::Management;

pub struct ManagementService {
    pub(super) control: Arc<Control>,
    events: Opaque<EventLog>,
    alerts: Opaque<Arc<Alerts>>,
    join_service: Opaque<Option<Arc<JoinService>>>,
    others: Opaque<Option<PeerClients>>,
    /// Addresses of this node's console.
    consoles: Vec<String>,
    history: Opaque<Arc<History>>,
    pub(super) replication: Opaque<ReplicationHandle>,
}

impl ManagementService {
    /// The service of a node. In a pair it also has a join service and clients for the other node.
    pub fn new(
        control: Arc<Control>,
        events: EventLog,
        alerts: Arc<Alerts>,
        join_service: Option<Arc<JoinService>>,
        others: Option<PeerClients>,
        consoles: Vec<String>,
        history: Arc<History>,
    ) -> Self {
        Self {
            control,
            events: events.into(),
            alerts: alerts.into(),
            join_service: join_service.into(),
            others: others.into(),
            consoles,
            history: history.into(),
            replication: ReplicationHandle::default().into(),
        }
    }

    /// Has the runner do the periodic work that needs the other node or the management calls, until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let runner = self.control.runner();
        let work = [
            self.history.run(&self.control).boxed_local(),
            self.clone().send_alerts().boxed_local(),
            self.watch_differences(&runner).boxed_local(),
            self.follow_policies(&runner).boxed_local(),
            self.rebalance_after_outages(&runner).boxed_local(),
            self.copy_peer_events(&runner).boxed_local(),
            self.watch_hosts(&runner).boxed_local(),
        ];
        FuturesUnordered::from_iter(work).count().await;
    }
}

type Answer<T> = Result<Response<T>, Status>;
type Events = Pin<Box<dyn Stream<Item = Result<messages::Event, Status>> + Send>>;

/// Implements the service. Each call is the [`Call`] of its request.
macro_rules! service {
    ($($method:ident($Request:ident) -> $Answer:ident $([$json:ident])?;)*) => {
        #[tonic::async_trait]
        impl Management for ManagementService {
            type StreamEventsStream = Events;
            type ReadVolumeStream = Answers<messages::VolumePiece>;
            type WriteVolumeStream = Answers<messages::WriteVolumeResponse>;
            type JoinSnapshotGroupStream = Answers<messages::JoinSnapshotGroupResponse>;

            $(async fn $method(&self, request: Request<messages::$Request>) -> Answer<messages::$Answer> {
                messages::$Request::run(self, request).await.map_err(explain_connection_error)
            })*

            async fn read_volume(&self, request: Request<messages::ReadVolumeRequest>) -> Answer<Self::ReadVolumeStream> {
                self.read_pieces(request).await
            }

            async fn write_volume(&self, request: Request<Streaming<messages::WriteVolumeRequest>>) -> Answer<Self::WriteVolumeStream> {
                self.write_pieces(request).await
            }

            async fn join_snapshot_group(&self, request: Request<Streaming<messages::JoinSnapshotGroupRequest>>) -> Answer<Self::JoinSnapshotGroupStream> {
                snapshots::join_group(self, request).await
            }

            async fn stream_events(&self, request: Request<messages::StreamEventsRequest>) -> Answer<Self::StreamEventsStream> {
                events::stream(self, request).await
            }
        }
    };
}

gemel_rpc::with_unary_calls!(service);

fn answer<T>(result: Result<T, Refusal>) -> Answer<T> {
    result.map(Response::new).map_err(status)
}

fn invalid_name(cause: NameError) -> Status {
    error::status(Code::InvalidArgument, cause.to_message())
}

fn failed_precondition(message: Message) -> Status {
    error::status(Code::FailedPrecondition, message)
}

fn internal(message: Message) -> Status {
    error::status(Code::Internal, message)
}
