//! Links between members, and joining, with reasons as text.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use crate::cluster::name::{ClusterName, NodeName};
use crate::cluster::quorum::SeatKind;
use crate::convert::{Adapt, convert, counterparts, message_of, wraps};
use crate::message::{Message, ToMessage, message};
use crate::peer::authority::{Authority, AuthorityError, MemberKey};
use crate::peer::hello::LocalIdentity;
use crate::peer::joining::service::RecordKey;
use crate::peer::joining::token::{JoinToken, Secret};
use crate::peer::joining::token_store::Seat;
use crate::peer::link::{ControlService, InboundMessage, Link};
use crate::peer::messages::joining_server::Joining;
use crate::peer::messages::peer_server::PeerServer;
use crate::peer::messages::{JoinRequest, JoinResponse};
use crate::peer::settings::{PeerAddress, PeerSettings};
use crate::peer::tls::Keys;

pub struct Links(pub(crate) Arc<gemel_peer::link::Links>);

wraps!(Links, shared Arc<gemel_peer::link::Links>);

impl Links {
    #[must_use]
    pub fn new(
        introduction: LocalIdentity,
        keys: Keys,
        peers: Vec<PeerAddress>,
        events: mpsc::Sender<LinkEvent>,
    ) -> Arc<Self> {
        convert(gemel_peer::link::Links::new(introduction, convert(keys), peers, convert(events)))
    }

    pub fn refuse_before(&self, version: u32) {
        self.0.refuse_before(version);
    }

    #[must_use]
    pub fn service(self: &Arc<Self>) -> PeerServer<ControlService> {
        self.0.service()
    }

    pub async fn call(self: Arc<Self>, peer: PeerAddress) {
        self.0.clone().call(peer).await;
    }
}

pub enum LinkEvent {
    Up(Link),
    Heard { name: NodeName, link: u64, heard: InboundMessage },
    Down { name: NodeName, link: u64 },
    Failed { name: NodeName, trouble: LinkFailure },
    Probed { name: NodeName, silent: Vec<String>, left: usize },
}

counterparts!(enum LinkEvent = gemel_peer::link::LinkEvent, {
    Up(a), Heard { name, link, heard }, Down { name, link }, Failed { name, trouble },
    Probed { name, silent, left },
});

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFailure {
    pub reason: String,
    pub is_refusal: bool,
}

counterparts!(struct LinkFailure = gemel_peer::link::LinkFailure, {
    reason, is_refusal,
});

impl LinkFailure {
    pub fn unreachable(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_refusal: false }
    }

    pub fn refused(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_refusal: true }
    }

    pub fn at(self, address: &str) -> Self {
        Self {
            reason: convert(message!("link-failure-at", address, reason = message_of(&self.reason))),
            ..self
        }
    }
}

impl From<Status> for LinkFailure {
    fn from(status: Status) -> Self {
        convert(gemel_peer::link::LinkFailure::from(status))
    }
}

pub async fn dial(
    keys: &Keys,
    (member, kind): (&NodeName, SeatKind),
    address: &str,
    set: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<Channel, String> {
    gemel_peer::dial::dial(keys.product(), (member, kind), address, set).await.map_err(convert)
}

pub struct JoinService(pub(crate) Arc<gemel_peer::joining::service::JoinService>);

wraps!(JoinService, shared Arc<gemel_peer::joining::service::JoinService>);

impl JoinService {
    #[must_use]
    pub fn new(setup: JoinServiceSetup) -> Self {
        convert(gemel_peer::joining::service::JoinService::new(convert(setup)))
    }

    pub fn issue(&self, name: &NodeName, validity: Duration) -> Result<JoinToken, JoinServiceError> {
        self.0.issue(name, validity).map_err(convert)
    }

    pub fn authority(&self) -> Result<Authority, JoinServiceError> {
        self.0.authority().map_err(convert)
    }

    #[must_use]
    pub fn members(&self) -> Vec<PeerAddress> {
        self.0.members()
    }
}

pub struct JoinServiceSetup {
    pub cluster: ClusterName,
    pub own: NodeName,
    pub settings: PeerSettings,
    pub state_dir: PathBuf,
    pub report: Box<dyn Fn(JoinEvent) + Send + Sync>,
}

counterparts!(struct JoinServiceSetup = gemel_peer::joining::service::JoinServiceSetup, {
    cluster, own, settings, state_dir, report,
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinEvent {
    Joined { name: NodeName, from: IpAddr },
    Refused { from: IpAddr, reason: String },
}

counterparts!(enum JoinEvent = gemel_peer::joining::service::JoinEvent, {
    Joined { name, from }, Refused { from, reason },
});

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum JoinServiceError {
    NoSuchSeat {
        own: NodeName,
        name: NodeName,
    },
    NoAddress(NodeName),
    Random(getrandom::Error),
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Book(#[from] TokenStoreError),
}

counterparts!(enum JoinServiceError = gemel_peer::joining::service::JoinServiceError, {
    NoSuchSeat { own, name }, NoAddress(a), Random(a), Authority(a), Book(a),
});

impl ToMessage for JoinServiceError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoSuchSeat { own, name } => message!("join-member-not-configured", node = own, name),
            Self::NoAddress(node) => message!("join-no-listen-address", node),
            Self::Random(error) => message!("peer-random-failed", error),
            Self::Authority(error) => message!("join-ca-unavailable", error),
            Self::Book(error) => error.to_message(),
        }
    }
}

pub struct JoinRpcService {
    pub desk: Arc<JoinService>,
    pub record: RecordKey,
}

#[tonic::async_trait]
impl Joining for JoinRpcService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let (desk, record) = (self.desk.0.clone(), self.record.clone());
        gemel_peer::joining::service::JoinRpcService { desk, record }.join(request).await
    }
}

impl<A: 'static, B: Adapt<A>> Adapt<Box<dyn Fn(B) + Send + Sync>> for Box<dyn Fn(A) + Send + Sync> {
    fn adapt(self) -> Box<dyn Fn(B) + Send + Sync> {
        Box::new(move |event| self(event.adapt()))
    }
}

#[derive(Clone, Debug)]
pub struct TokenStore(pub(crate) gemel_peer::joining::token_store::TokenStore);

wraps!(TokenStore, gemel_peer::joining::token_store::TokenStore);

impl TokenStore {
    #[must_use]
    pub fn of(state_dir: &Path) -> Self {
        convert(gemel_peer::joining::token_store::TokenStore::of(state_dir))
    }

    pub fn enter(
        &self,
        seat: &Seat,
        secret: &Secret,
        now_unix_ms: u64,
        validity: Duration,
    ) -> Result<(), TokenStoreError> {
        self.0.enter(seat, secret, now_unix_ms, validity).map_err(convert)
    }

    pub fn redeem(
        &self,
        secret: &[u8],
        asked: &Seat,
        key: &MemberKey,
        now_unix_ms: u64,
    ) -> Result<(), TokenStoreError> {
        self.0.redeem(secret, asked, key, now_unix_ms).map_err(convert)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum TokenStoreError {
    Unknown,
    Expired { name: NodeName },
    Used { name: NodeName },
    OtherSeat { is: Seat, asked: Seat },
    File { path: PathBuf, reason: String },
}

counterparts!(enum TokenStoreError = gemel_peer::joining::token_store::TokenStoreError, {
    Unknown, Expired { name }, Used { name }, OtherSeat { is, asked }, File { path, reason },
});

impl ToMessage for TokenStoreError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unknown => message!("join-token-unknown"),
            Self::Expired { name } => message!("join-token-expired", name),
            Self::Used { name } => message!("join-token-used", name),
            Self::OtherSeat { is, asked } => message!(
                "join-token-other-member",
                name = is.name,
                is_witness = is.kind == SeatKind::Witness,
                requested = asked.name,
                requested_witness = asked.kind == SeatKind::Witness,
            ),
            Self::File { path, reason } => {
                message!("join-token-store-failed", path = path.display(), reason = message_of(reason))
            }
        }
    }
}
