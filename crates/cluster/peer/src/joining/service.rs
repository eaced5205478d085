//! The join service on a node: issues tokens, and certificates to machines that present one.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic::{Code, Request, Response, Status};

use super::JOINING_PROTOCOL;
use super::rate_limit::RateLimiter;
use super::token::{JoinToken, Secret};
use super::token_store::{Seat, TokenStore, TokenStoreError};
use crate::authority::{Authority, AuthorityError, MemberKey, Subject};
use crate::messages::joining_server::Joining;
use crate::messages::{JoinRequest, JoinResponse, Seat as WireSeat, SeatKind as WireKind};
use crate::settings::{MAX_ADDRESSES, PEER_PORT, PeerAddress, PeerSettings, with_port};
use crate::status;
use crate::tls::fingerprint;
use gemel_base::sync::Mutex;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_message::{Message, ToMessage, message};

/// Issues and redeems join tokens.
pub struct JoinService {
    setup: JoinServiceSetup,
    tokens: TokenStore,
    started: Instant,
    // A lock because requests are concurrent, and each must read and write the token file as one step.
    guard: Mutex<RateLimiter>,
}

/// The configuration of the join service.
pub struct JoinServiceSetup {
    pub cluster: ClusterName,
    pub own: NodeName,
    /// The node's peer settings.
    pub settings: PeerSettings,
    /// The node's state directory.
    pub state_dir: PathBuf,
    /// Receives the service's events.
    pub report: Box<dyn Fn(JoinEvent) + Send + Sync>,
}

/// An event of the join service, for the event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinEvent {
    /// A certificate was issued.
    Joined {
        /// The member that joined.
        name: NodeName,
        /// The client's address.
        from: IpAddr,
    },
    /// A token was rejected, or the cluster did not admit the machine.
    Refused {
        /// The client's address.
        from: IpAddr,
        /// Why it was refused.
        reason: Message,
    },
}

/// An error in issuing or redeeming a token. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum JoinServiceError {
    /// No such member is configured.
    NoSuchSeat {
        /// The node that received the request.
        own: NodeName,
        /// The requested member.
        name: NodeName,
    },
    /// The node has no address that another machine could connect to.
    NoAddress(NodeName),
    /// The random number generator failed.
    Random(getrandom::Error),
    /// The CA could not be loaded.
    Authority(#[from] AuthorityError),
    /// The token store failed, or rejected the token.
    #[error(transparent)]
    Book(#[from] TokenStoreError),
}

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

impl JoinService {
    /// Creates the join service of a node.
    pub fn new(setup: JoinServiceSetup) -> Self {
        let tokens = TokenStore::of(&setup.state_dir);
        Self { setup, tokens, started: Instant::now(), guard: Mutex::default() }
    }

    /// Issues a token for a configured member. This revokes any older token for that member.
    ///
    /// # Errors
    /// [`JoinServiceError`].
    pub fn issue(&self, name: &NodeName, validity: Duration) -> Result<JoinToken, JoinServiceError> {
        let JoinServiceSetup { own, settings, .. } = &self.setup;
        let peer = settings.peers.iter().find(|peer| peer.name == *name);
        let peer =
            peer.ok_or_else(|| JoinServiceError::NoSuchSeat { own: own.clone(), name: name.clone() })?;
        let addresses = settings.listen.iter().filter(|address| !address.ip().is_unspecified());
        let addresses: Vec<_> = addresses.map(ToString::to_string).take(2).collect();
        if addresses.is_empty() {
            return Err(JoinServiceError::NoAddress(own.clone()));
        }
        let authority = self.authority()?.public_key()?;
        let mut secret = Secret([0; 16]);
        getrandom::fill(&mut secret.0).map_err(JoinServiceError::Random)?;
        let seat = Seat { name: name.clone(), kind: peer.kind() };
        let _lock = self.guard.lock();
        self.tokens.enter(&seat, &self.bound(&secret)?, gemel_service::now_ms(), validity)?;
        let (cluster, kind) = (settings.cluster_uuid, peer.kind());
        Ok(JoinToken { cluster, authority, secret, kind, name: name.clone(), addresses })
    }

    fn join(&self, request: &JoinRequest, from: IpAddr) -> Result<JoinResponse, Status> {
        let JoinServiceSetup { cluster, settings, report, .. } = &self.setup;
        if request.protocol_version != JOINING_PROTOCOL {
            return Err(status::new(
                Code::FailedPrecondition,
                message!(
                    "join-version-mismatch",
                    node = self.setup.own,
                    version = JOINING_PROTOCOL,
                    requested = request.protocol_version,
                ),
            ));
        }
        // Before the token is redeemed. The links would refuse such a machine only after it had taken the member's place.
        if is_too_old(&request.build) {
            return Err(status::new(Code::FailedPrecondition, message!("join-release-too-old")));
        }
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut guard = self.guard.lock();
        if !guard.may_try(from, now_ms) {
            return Err(status::new(Code::ResourceExhausted, message!("join-rate-limited")));
        }
        let name: NodeName = request.name.parse().map_err(|error| invalid(&error))?;
        let kind = match request.kind() {
            WireKind::Node => SeatKind::Node,
            WireKind::Witness => SeatKind::Witness,
            WireKind::Unspecified => {
                return Err(status::new(Code::InvalidArgument, message!("member-kind-unspecified")));
            }
        };
        let key = MemberKey::from_bytes(&request.public_key).map_err(|error| invalid(&error))?;
        let seat = Seat { name: name.clone(), kind };
        let secret = match request.secret[..].try_into() {
            Ok(secret) => {
                self.bound(&Secret(secret)).map_err(|error| Status::internal(error.to_string()))?.0.to_vec()
            }
            Err(_) => request.secret.clone(),
        };
        if let Err(error) = self.tokens.redeem(&secret, &seat, &key, gemel_service::now_ms()) {
            let is_guess = error == TokenStoreError::Unknown;
            if !is_guess || guard.handle_wrong(from, now_ms) {
                report(JoinEvent::Refused { from, reason: error.to_message() });
            }
            return Err(match error {
                TokenStoreError::File(_) => Status::internal(error.to_string()),
                _ => Status::permission_denied(error.to_string()),
            });
        }
        let failed = |error: AuthorityError| Status::internal(error.to_string());
        let authority = self.authority().map_err(|error| Status::internal(error.to_string()))?;
        let subject = match kind {
            SeatKind::Node => Subject::Node(name.clone()),
            SeatKind::Witness => Subject::Witness(name.clone()),
        };
        let certificate = authority.certify(&subject, &key).map_err(failed)?;
        Ok(JoinResponse {
            cluster_name: cluster.to_string(),
            cluster_uuid: settings.cluster_uuid.to_string(),
            authority_certificate: authority.certificate_pem().to_owned(),
            certificate,
            authority_key: if kind == SeatKind::Node { authority.key_pem() } else { String::new() },
            seats: self.seats(),
        })
    }

    /// Loads the CA.
    ///
    /// # Errors
    /// [`JoinServiceError::Authority`].
    pub fn authority(&self) -> Result<Authority, JoinServiceError> {
        let settings = &self.setup.settings;
        Ok(Authority::load(&settings.tls_dir, settings.cluster_uuid)?)
    }

    /// All members, this node first.
    pub fn members(&self) -> Vec<PeerAddress> {
        let JoinServiceSetup { own, settings, .. } = &self.setup;
        let text = |addresses: &[SocketAddr]| addresses.iter().map(ToString::to_string).collect();
        let listen = reachable_listen(&settings.listen, &settings.peers);
        let first = PeerAddress {
            name: own.clone(),
            addresses: text(&listen),
            mirror: text(&reachable_mirror(settings.mirror_listen(), &listen)),
            witness: false,
        };
        let others = settings.peers.iter().map(|peer| PeerAddress {
            addresses: peer.addresses.iter().map(|address| with_port(address, PEER_PORT)).collect(),
            mirror: if peer.witness { Vec::new() } else { peer.mirror_addresses() },
            ..peer.clone()
        });
        std::iter::once(first).chain(others).collect()
    }

    /// Binds a token's secret to the CA, so that a new CA ends all tokens.
    fn bound(&self, secret: &Secret) -> Result<Secret, JoinServiceError> {
        let generation = crate::authority::generation_of(self.authority()?.certificate_pem());
        let digest = Sha256::new_with_prefix(secret.0).chain_update(generation.to_le_bytes()).finalize();
        Ok(if generation == 0 { secret.clone() } else { Secret(std::array::from_fn(|index| digest[index])) })
    }

    fn seats(&self) -> Vec<WireSeat> {
        let seat = |member: PeerAddress| {
            let kind = if member.witness { WireKind::Witness } else { WireKind::Node };
            let PeerAddress { name, addresses, mirror, .. } = member;
            WireSeat { name: name.to_string(), kind: kind.into(), addresses, mirror }
        };
        self.members().into_iter().map(seat).collect()
    }
}

/// The gRPC service for machines that have no certificate yet.
pub struct JoinRpcService {
    /// The join service, which handles the requests.
    pub desk: Arc<JoinService>,
    /// Records the machine's key in the control state before the machine receives its certificate.
    pub record: RecordKey,
}

/// Records the key of a member. An error is a message for the administrator.
pub type RecordKey = Arc<dyn Fn(NodeName, SeatKind, KeyFingerprint) -> RecordKeyFuture + Send + Sync>;

/// The result of recording a key.
pub type RecordKeyFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

#[tonic::async_trait]
impl Joining for JoinRpcService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let from = request
            .extensions()
            .get::<TlsConnectInfo<TcpConnectInfo>>()
            .and_then(|info| info.get_ref().remote_addr())
            .ok_or_else(|| status::new(Code::Internal, message!("join-no-remote-address")))?;
        let from = from.ip().to_canonical();
        let answer = self.desk.join(request.get_ref(), from)?;
        let request = request.get_ref();
        let name: NodeName = request.name.parse().map_err(|error| invalid(&error))?;
        let kind = if request.kind() == WireKind::Witness { SeatKind::Witness } else { SeatKind::Node };
        let certificate = CertificateDer::from_pem_slice(answer.certificate.as_bytes()).ok();
        let key = certificate.as_ref().and_then(fingerprint);
        let key = key.ok_or_else(|| status::new(Code::Internal, message!("join-certificate-unreadable")))?;
        let recorded = (self.record)(name.clone(), kind, key).await;
        (self.desk.setup.report)(match &recorded {
            Ok(()) => JoinEvent::Joined { name, from },
            Err(reason) => JoinEvent::Refused { from, reason: Message::plain(reason) },
        });
        recorded.map_err(Status::failed_precondition)?;
        Ok(Response::new(answer))
    }
}

/// This node's addresses for another machine. A wildcard stands for those from which it reaches the other members, one for each
/// link. It stays if there is no route to any.
fn reachable_listen(listen: &[SocketAddr], peers: &[PeerAddress]) -> Vec<SocketAddr> {
    let (wildcards, mut named): (Vec<SocketAddr>, Vec<_>) =
        listen.iter().partition(|address| address.ip().is_unspecified());
    let towards = |wildcard: &SocketAddr, peer: &String| {
        // Connecting a UDP socket chooses the route, and sends nothing.
        let socket = UdpSocket::bind((wildcard.ip(), 0)).ok()?;
        socket.connect(with_port(peer, PEER_PORT).parse::<SocketAddr>().ok()?).ok()?;
        Some(SocketAddr::new(socket.local_addr().ok()?.ip().to_canonical(), wildcard.port()))
    };
    let mut peers = Vec::from_iter(peers);
    peers.sort_by_key(|peer| peer.witness);
    for peer in peers.into_iter().flat_map(|peer| &peer.addresses) {
        let found = wildcards.iter().find_map(|wildcard| towards(wildcard, peer));
        let found = found.filter(|address| named.len() < MAX_ADDRESSES && !named.contains(address));
        named.extend(found);
    }
    if named.is_empty() { wildcards } else { named }
}

/// The mirror addresses for another machine. A wildcard would lead it to itself, so it stands for the addresses in `listen`.
fn reachable_mirror(mirror: Vec<SocketAddr>, listen: &[SocketAddr]) -> Vec<SocketAddr> {
    let Some(wildcard) = mirror.iter().find(|address| address.ip().is_unspecified()) else { return mirror };
    listen.iter().map(|address| SocketAddr::new(address.ip(), wildcard.port())).collect()
}

fn invalid(error: &dyn std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Whether a version of gemel is older than 1.1.0.
fn is_too_old(build: &str) -> bool {
    build.starts_with("0.") || build.starts_with("1.0.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_1_1_0_are_too_old_to_join() {
        let builds = ["0.2.0", "1.0.0", "1.1.0", "10.0.0", env!("CARGO_PKG_VERSION")];
        assert_eq!(builds.map(is_too_old), [true, true, false, false, false]);
    }

    #[test]
    fn a_wildcard_is_backed_up_as_the_address_that_leads_to_the_peers() {
        let at = |address: &str| vec![address.parse::<SocketAddr>().unwrap()];
        let peers = [PeerAddress {
            name: "b".parse().unwrap(),
            addresses: vec!["127.0.0.1".to_owned(), "127.0.0.1:5000".to_owned()],
            mirror: Vec::new(),
            witness: false,
        }];
        assert_eq!(reachable_listen(&at("0.0.0.0:4000"), &peers), at("127.0.0.1:4000"));
        assert_eq!(reachable_listen(&at("192.0.2.1:3261"), &peers), at("192.0.2.1:3261"));
    }

    #[test]
    fn a_joining_node_is_not_told_to_mirror_to_a_wildcard() {
        let at = |address: &str| vec![address.parse::<SocketAddr>().unwrap()];
        let listen = at("192.0.2.1:3261");
        assert_eq!(reachable_mirror(at("0.0.0.0:5000"), &listen), at("192.0.2.1:5000"));
        assert_eq!(reachable_mirror(at("198.51.100.1:3263"), &listen), at("198.51.100.1:3263"));
    }
}
