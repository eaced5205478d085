//! Clients for the other node's management service. Requests that only that node can handle are forwarded to it.

use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::{Message, message};
use gemel_peer::dial::dial;
use gemel_peer::health::LinkHealth;
use gemel_peer::settings::{PEER_PORT, PeerAddress, PeerSettings, with_port};
use gemel_peer::tls::Keys;
use gemel_rpc as rpc;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_client::ManagementClient;

/// Management clients for the other nodes.
#[derive(Clone)]
pub struct PeerClients {
    keys: Keys,
    nodes: Vec<PeerAddress>,
    health: LinkHealth,
}

impl PeerClients {
    /// Clients for the nodes in the configuration.
    pub fn new(settings: &PeerSettings, keys: Keys) -> Self {
        let nodes = settings.peers.iter().filter(|peer| !peer.witness).cloned().collect();
        Self { keys, nodes, health: LinkHealth::default() }
    }

    /// The same clients, which try a bad link last.
    pub fn steered_by(self, health: LinkHealth) -> Self {
        Self { health, ..self }
    }

    /// The names of the other nodes.
    pub fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.iter().map(|node| &node.name)
    }

    /// A node's addresses. Empty for an unknown node.
    pub fn addresses(&self, name: &str) -> &[String] {
        let node = self.nodes.iter().find(|node| node.name.as_str() == name);
        node.map_or(&[], |node| &node.addresses)
    }

    /// Connects to a node at the first of its addresses that responds.
    pub async fn client(&self, name: &NodeName) -> Result<ManagementClient<Channel>, Status> {
        let mut failures = Vec::new();
        let mut addresses = Vec::from_iter(self.addresses(name.as_str()));
        addresses.sort_by_cached_key(|address| {
            let address = with_port(address, PEER_PORT);
            self.health.choose(&address) != address
        });
        for address in addresses {
            match self.connect(name, &with_port(address, PEER_PORT)).await {
                Ok(channel) => return Ok(rpc::client(channel)),
                Err(reason) => failures.push(message!("node-address-failed", address, reason)),
            }
        }
        // Not UNAVAILABLE, which would refer to the node that received the request.
        let unreachable =
            message!("forward-node-unreachable", node = name, reasons = Message::list(failures));
        Err(rpc::error::status(Code::FailedPrecondition, unreachable))
    }

    /// A node's status, as reported by that node.
    pub async fn status(&self, name: &NodeName) -> Result<messages::Status, Message> {
        let asked =
            async { self.client(name).await?.get_status(forwarded(messages::GetStatusRequest {})).await };
        match tokio::time::timeout(STATUS_TIMEOUT, asked).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => {
                Err(message!("node-status-query-failed", node = name, error = rpc::error::message(&status)))
            }
            Err(_) => Err(message!("node-status-query-timed-out", node = name)),
        }
    }

    /// Starts a scrub on a node, unless one is already running.
    pub async fn scrub(&self, name: &NodeName) -> Result<messages::Scrub, Message> {
        let wanted = messages::ControlScrubRequest { action: "start".to_owned(), node: name.to_string() };
        let asked = async { self.client(name).await?.control_scrub(forwarded(wanted)).await };
        let answer = asked.await.map_err(|status| {
            message!("node-scrub-request-failed", node = name, error = rpc::error::message(&status))
        })?;
        Ok(answer.into_inner())
    }

    async fn connect(&self, name: &NodeName, address: &str) -> Result<Channel, Message> {
        dial(&self.keys, (name, SeatKind::Node), address, |endpoint| endpoint.timeout(CALL_TIMEOUT)).await
    }
}

/// A request marked as forwarded, so that it is not forwarded again.
pub fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(FORWARDED_KEY, tonic::metadata::MetadataValue::from_static("1"));
    request
}

/// Whether the other node forwarded this request.
pub fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED_KEY)
}

/// Removes the forwarded mark from a request.
pub fn clear_forwarded<T>(request: &mut Request<T>) {
    request.metadata_mut().remove(FORWARDED_KEY);
}

const FORWARDED_KEY: &str = "gemel-passed-on";
/// Longer than any command waits for quorum or for a volume move.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
