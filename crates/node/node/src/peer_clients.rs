//! Clients for the other node's management service. Requests that only that node can handle are forwarded to it.
//!
//! Every call has a deadline for its response. Pings end all calls and streams of a connection whose other end is silent. A stream
//! that must keep answering is read with [`next_answer`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use gemel_base::sync::Mutex;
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
    idle: IdleConnections,
}

/// A connection that has at most one query at a time, so that a slow one holds up no other.
pub struct QueryConnection {
    /// For that query.
    pub client: ManagementClient<Channel>,
    node: NodeName,
    expiry: Instant,
}

#[derive(Clone, Default)]
struct IdleConnections(Arc<Mutex<Vec<QueryConnection>>>);

impl PeerClients {
    /// Clients for the nodes in the configuration.
    pub fn new(settings: &PeerSettings, keys: Keys) -> Self {
        let nodes = settings.peers.iter().filter(|peer| !peer.witness).cloned().collect();
        Self { keys, nodes, health: LinkHealth::default(), idle: IdleConnections::default() }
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

    /// A connection for one query with a short timeout. One request makes many of those, so this takes an idle one if it can.
    ///
    /// A change needs [`Self::client`], because only a new connection can show that it has not reached the node.
    pub async fn query_connection(&self, name: &NodeName) -> Result<QueryConnection, Status> {
        match self.idle.take(name) {
            Some(connection) => Ok(connection),
            None => Ok(self.idle.admit(name, self.client(name).await?)),
        }
    }

    /// Keeps a connection for the next query, once its own has been answered.
    pub fn keep(&self, connection: QueryConnection) {
        self.idle.keep(connection);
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
        dial(&self.keys, (name, SeatKind::Node), address, |endpoint| with_deadlines(endpoint, CALL_TIMEOUT))
            .await
    }
}

impl IdleConnections {
    fn admit(&self, node: &NodeName, client: ManagementClient<Channel>) -> QueryConnection {
        let (idle, expiry) = (self.0.clone(), Instant::now() + REUSE_TIME);
        tokio::spawn(async move {
            tokio::time::sleep_until(expiry).await;
            idle.lock().retain(|connection| connection.expiry > expiry);
        });
        QueryConnection { client, node: node.clone(), expiry }
    }

    fn take(&self, node: &NodeName) -> Option<QueryConnection> {
        self.0.lock().extract_if(.., |connection| connection.node == *node).next()
    }

    fn keep(&self, connection: QueryConnection) {
        let mut idle = self.0.lock();
        if Instant::now() < connection.expiry {
            idle.push(connection);
        }
    }
}

/// The next message of a node's response stream, with the deadline of a call.
pub async fn next_answer<T>(node: &NodeName, answers: &mut Streaming<T>) -> Result<Option<T>, Status> {
    let late = |_| rpc::error::status(Code::DeadlineExceeded, message!("node-answer-timed-out", node));
    tokio::time::timeout(CALL_TIMEOUT, answers.message()).await.map_err(late)?
}

/// The timeout of a call ends with its response headers, so a stream relies on the pings. None is sent while data arrives.
fn with_deadlines(endpoint: Endpoint, timeout: Duration) -> Endpoint {
    endpoint.timeout(timeout).http2_keep_alive_interval(timeout / 12).keep_alive_timeout(timeout / 3)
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
/// The next connection checks the node's key again, and chooses the best link.
const REUSE_TIME: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_has_one_query_at_a_time_and_expires() {
        let (idle, node) = (IdleConnections::default(), "b".parse().unwrap());
        let connect =
            || idle.admit(&node, rpc::client(Endpoint::from_static("http://127.0.0.1:1").connect_lazy()));
        idle.keep(connect());
        let busy = idle.take(&node).unwrap();
        assert!(idle.take(&node).is_none());
        idle.keep(connect());
        while !idle.0.lock().is_empty() {
            tokio::time::sleep(REUSE_TIME / 10).await;
        }
        idle.keep(busy);
        assert!(idle.take(&node).is_none());
    }

    #[tokio::test]
    async fn a_silent_connection_ends_before_its_calls_time_out() {
        // The kernel accepts the connection, as that of a paused node does.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let mut client =
            rpc::client(with_deadlines(endpoint, Duration::from_secs(6)).connect().await.unwrap());
        let failure = client.get_status(messages::GetStatusRequest {}).await.unwrap_err();
        assert!(format!("{failure:?}").contains("KeepAliveTimedOut"), "{failure:?}");
    }
}
