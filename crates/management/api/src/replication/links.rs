//! Links to remotes: the listener, outgoing channels, and the standby streams on which a listener starts its own sessions.
//!
//! Only the cluster that used the pairing token connects, so one open port at the other is enough for both directions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{Stream, StreamExt};
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Job, NodeReplicator};
use crate::images::Answers;
use gemel_admission::limit_guests;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_control::control::{Control, Refusal, now_ms, status};
use gemel_message::{Message, ToMessage, message};
use gemel_node::last_errors::Attempt;
use gemel_peer::link::root_cause;
use gemel_peer::messages::replication_client::ReplicationClient;
use gemel_peer::messages::replication_server::{Replication, ReplicationServer, SERVICE_NAME};
use gemel_peer::messages::{PairRequest, PairResponse, ReplicationFrame};
use gemel_peer::remote::token::PairingToken;
use gemel_peer::remote::{self, Identity};
use gemel_replication::frame::MAX_FRAME_BYTES;
use gemel_replication::pairing::all_paired;
use gemel_replication::{Failure, FailureKind, Link};
use gemel_service::listen::listen;
use gemel_threads::spawn_local;

/// A node of a remote that this cluster connects to.
type Target = (RemoteName, KeyFingerprint, String);
type Frames = (mpsc::Sender<Bytes>, Streaming<ReplicationFrame>);

/// This node's connections.
pub(super) struct Links {
    control: Arc<Control>,
    listen: Vec<SocketAddr>,
    jobs: tokio::sync::mpsc::WeakSender<Job>,
    /// The key with which the listeners and the channels were opened, as it is stored.
    key: RefCell<Option<gemel_cluster::state::secret::Secret>>,
    /// The standby streams have yet to be opened with it.
    is_key_new: std::cell::Cell<bool>,
    /// Locked while they close, so that the port is not opened again before it is free.
    listeners: tokio::sync::Mutex<Vec<JoinHandle<()>>>,
    channels: RefCell<BTreeMap<Target, ReplicationClient<Channel>>>,
    /// The targets that have an open standby stream from this node.
    reached: RefCell<BTreeSet<Target>>,
    /// The idle standby streams to this node, by the caller's key and route.
    standby: RefCell<BTreeMap<(KeyFingerprint, usize), Frames>>,
}

impl Links {
    pub(super) fn new(
        control: Arc<Control>,
        listen: Vec<SocketAddr>,
        jobs: tokio::sync::mpsc::WeakSender<Job>,
    ) -> Self {
        let (key, is_key_new, listeners, channels, reached, standby) = Default::default();
        Self { control, listen, jobs, key, is_key_new, listeners, channels, reached, standby }
    }

    /// Closes what was opened with a key that has been replaced.
    async fn forget_former_key(&self) {
        let key = self.control.core.state().remote_identity().cloned();
        if self.key.replace(key.clone()).is_some_and(|former| Some(former) != key) {
            self.is_key_new.set(true);
            drop((self.channels.take(), self.reached.take(), self.standby.take()));
            self.stop_listening().await;
        }
    }

    async fn stop_listening(&self) {
        let mut listeners = self.listeners.lock().await;
        for listener in listeners.drain(..) {
            listener.abort();
            // Its port is free once it has ended.
            let _ = listener.await;
        }
    }

    /// Keeps the listener and the standby streams in line with the control state.
    pub(super) async fn run(replicator: NodeReplicator) {
        let links = &replicator.site().links;
        let mut tasks: BTreeMap<Target, JoinHandle<()>> = BTreeMap::new();
        let mut reported = None;
        loop {
            links.forget_former_key().await;
            if links.is_key_new.take() {
                std::mem::take(&mut tasks).values().for_each(JoinHandle::abort);
            }
            let (targets, is_called) = links.control.core.look(|state| {
                let targets = state.remotes().flat_map(|(name, remote)| {
                    remote.addresses.iter().map(|address| (name.clone(), remote.key.clone(), address.clone()))
                });
                let is_called = all_paired(state).any(|(_, remote)| remote.addresses.is_empty());
                (
                    targets.collect::<BTreeSet<_>>(),
                    is_called || state.remote_invitations(now_ms()).next().is_some(),
                )
            });
            tasks.iter().filter(|(target, _)| !targets.contains(target)).for_each(|(_, task)| task.abort());
            tasks.retain(|target, _| targets.contains(target));
            links.channels.borrow_mut().retain(|target, _| targets.contains(target));
            links.reached.borrow_mut().retain(|target| targets.contains(target));
            links.standby.borrow_mut().retain(|_, (outgoing, _)| !outgoing.is_closed());
            for target in targets {
                tasks
                    .entry(target.clone())
                    .or_insert_with(|| spawn_local(Self::stand_by(replicator.clone(), target)));
            }
            let refusal = if is_called {
                links.start_listening().await.err()
            } else {
                links.stop_listening().await;
                None
            };
            let fault = refusal.as_ref().map(Refusal::to_message);
            links.control.core.events.last_errors().set(Attempt::Use, "replication.listen", fault);
            if let Some(refusal) = refusal
                && reported.replace(refusal.to_string()) != reported
            {
                links.control.core.events.log_warning(
                    "replication-port-unavailable",
                    refusal.to_message(),
                    &[],
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Opens the replication port, unless it is open. Returns its addresses.
    pub(super) async fn start_listening(&self) -> Result<Vec<SocketAddr>, Refusal> {
        self.forget_former_key().await;
        if self.listeners.lock().await.is_empty() {
            let identity = self.control.remotes.remote_identity().await?;
            self.forget_former_key().await;
            let mut listeners = self.listeners.lock().await;
            let unavailable = Refusal::Impossible;
            let open = |address: &SocketAddr| {
                let listener = listen(*address, "replication", "replication.listen").map_err(Message::plain);
                listener.and_then(|listener| identity.accept(listener)).map_err(unavailable)
            };
            let wanted = self.listen.iter().filter(|_| listeners.is_empty());
            for incoming in wanted.map(open).collect::<Result<Vec<_>, _>>()? {
                let control = self.control.clone();
                let incoming = limit_guests(incoming, move |certificates| {
                    let key = certificates.first().and_then(gemel_peer::tls::fingerprint);
                    key.is_some_and(|key| control.core.state().remote_with_key(&key).is_some())
                });
                let routes = Service { control: self.control.clone(), jobs: self.jobs.clone() }.into_routes();
                listeners.push(spawn_local(async move {
                    // With a signal, even one that never comes, its connections close when the task is aborted.
                    let serving = remote::server()
                        .add_routes(routes)
                        .serve_with_incoming_shutdown(incoming, std::future::pending());
                    if let Err(error) = serving.await {
                        tracing::error!(%error, "the replication port has closed");
                    }
                }));
            }
        }
        Ok(self.listen.clone())
    }

    /// The remotes that this node has a connection to.
    pub(super) fn connected(&self) -> Vec<RemoteName> {
        let (reached, standby) = (self.reached.borrow(), self.standby.borrow());
        let callers = standby.iter().filter(|(_, (outgoing, _))| !outgoing.is_closed());
        let callers =
            callers.filter_map(|((key, _), _)| self.control.core.state().remote_with_key(key).cloned());
        reached.iter().map(|(remote, ..)| remote.clone()).chain(callers).collect()
    }

    pub(super) fn routes(&self, remote: &RemoteName) -> usize {
        let addresses = self.control.core.state().remote(remote).map_or(0, |remote| remote.addresses.len());
        if addresses == 0 { CALLER_ROUTES } else { addresses }
    }

    pub(super) async fn connect(&self, name: &RemoteName, route: usize) -> Result<Link, Failure> {
        let remote = self.control.core.state().remote(name).cloned()?;
        let Some(address) = remote.addresses.get(route) else {
            // The remote opens a new standby stream as soon as one is used.
            for _ in 0..STANDBY_WAIT.as_millis() / 20 {
                let found = self.standby.borrow_mut().remove(&(remote.key.clone(), route));
                match found.filter(|(outgoing, _)| !outgoing.is_closed()) {
                    Some((outgoing, incoming)) => return Ok(link(outgoing, incoming)),
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
            return Err(FailureKind::Link.because(message!("remote-not-connected")));
        };
        let mut client = self.client(&(name.clone(), remote.key.clone(), address.clone())).await?;
        let mut open = async || {
            let (outgoing, frames) = channel();
            client.send(frames).await.map(|incoming| link(outgoing, incoming.into_inner()))
        };
        let opened = match open().await {
            // The channel learns only from this that the remote has closed its connection, and then makes a new one.
            Err(error) if error.code() == Code::Cancelled => open().await,
            opened => opened,
        };
        opened.map_err(|error| failure(address, &error))
    }

    async fn client(&self, target: &Target) -> Result<ReplicationClient<Channel>, Failure> {
        if let Some(client) = self.channels.borrow().get(target) {
            return Ok(client.clone());
        }
        let channel = self.control.remotes.remote_identity().await?.channel(&target.1, &target.2);
        let client = ReplicationClient::new(channel.map_err(|error| FailureKind::Refused.because(error))?);
        let client = client.max_decoding_message_size(MAX_FRAME_BYTES);
        Ok(self.channels.borrow_mut().entry(target.clone()).or_insert(client).clone())
    }

    /// Keeps one idle stream open to a remote's node, and serves the sessions that it starts.
    async fn stand_by(replicator: NodeReplicator, target: Target) {
        let links = &replicator.site().links;
        loop {
            let started = async {
                let (outgoing, frames) = channel();
                let mut request = Request::new(frames);
                request.metadata_mut().insert(ROUTE_KEY, (links.control.core.portal_group_tag() - 1).into());
                let mut incoming =
                    links.client(&target).await.ok()?.standby(request).await.ok()?.into_inner();
                links.reached.borrow_mut().insert(target.clone());
                let first = incoming.message().await.ok()??;
                Some(link(outgoing, futures::stream::iter([Ok(first)]).chain(incoming)))
            };
            match started.await {
                Some(link) => drop(spawn_local(replicator.clone().serve(target.0.clone(), link))),
                None => {
                    links.reached.borrow_mut().remove(&target);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Presents a token to the cluster that issued it, at the first of its addresses that responds.
pub(crate) async fn pair(identity: Identity, token: PairingToken, cluster: String) -> Result<(), Refusal> {
    let (mut failures, began) = (Vec::new(), tokio::time::Instant::now());
    for address in token.addresses.iter().cycle() {
        if failures.len() == token.addresses.len() {
            // The other node of a pair opens its port only when it has noticed the token.
            if began.elapsed() > 2 * RETRY_DELAY {
                break;
            }
            failures.clear();
            tokio::time::sleep(RETRY_DELAY / 4).await;
        }
        let channel = identity.channel(&token.key, address).map_err(Refusal::Broken)?;
        let request = PairRequest { secret: token.secret.0.to_vec(), cluster: cluster.clone() };
        match ReplicationClient::new(channel).pair(request).await.map_err(|error| failure(address, &error)) {
            Ok(_) => return Ok(()),
            Err(failure) if failure.kind == FailureKind::Link => failures.push(failure.message),
            Err(failure) => return Err(failure.into()),
        }
    }
    Err(Refusal::Impossible(message!("remote-pairing-unreachable", reasons = Message::clauses(failures))))
}

/// The service on the replication port.
struct Service {
    control: Arc<Control>,
    jobs: tokio::sync::mpsc::WeakSender<Job>,
}

impl Service {
    /// `Pair` has its own size limit, because it is the only call that is decoded for an unknown key.
    fn into_routes(self) -> Routes {
        let server = ReplicationServer::new(self);
        let pair = server.clone().max_decoding_message_size(MAX_PAIR_BYTES);
        let routes = Routes::new(server.max_decoding_message_size(MAX_FRAME_BYTES));
        routes.into_axum_router().route_service(&format!("/{SERVICE_NAME}/Pair"), pair).into()
    }

    /// Passes a stream of a known remote to the replicator.
    async fn open(
        &self,
        request: Request<Streaming<ReplicationFrame>>,
        then: impl FnOnce(NodeReplicator, (RemoteName, KeyFingerprint), Frames) + Send + 'static,
    ) -> Result<Response<Answers<ReplicationFrame>>, Status> {
        let unknown = || gemel_rpc::error::status(Code::PermissionDenied, message!("remote-not-paired"));
        let key = key_of(&request).ok_or_else(unknown)?;
        let remote = self.control.core.state().remote_with_key(&key).cloned().ok_or_else(unknown)?;
        let ((outgoing, frames), incoming) = (channel(), request.into_inner());
        if let Some(jobs) = self.jobs.upgrade() {
            // Without the replicator, the stream just ends.
            let _ = jobs
                .send(Box::new(move |replicator| then(replicator, (remote, key), (outgoing, incoming))))
                .await;
        }
        Ok(Response::new(Box::pin(frames.map(Ok))))
    }
}

#[tonic::async_trait]
impl Replication for Service {
    type SendStream = Answers<ReplicationFrame>;
    type StandbyStream = Answers<ReplicationFrame>;

    async fn pair(&self, request: Request<PairRequest>) -> Result<Response<PairResponse>, Status> {
        let key = key_of(&request).ok_or_else(|| Status::unauthenticated(""))?;
        let PairRequest { secret, cluster } = request.get_ref();
        self.control.remotes.admit_remote(secret, cluster, key).await.map_err(status)?;
        Ok(Response::new(PairResponse {}))
    }

    async fn send(
        &self,
        request: Request<Streaming<ReplicationFrame>>,
    ) -> Result<Response<Self::SendStream>, Status> {
        let serve = |replicator: NodeReplicator, (remote, _), (outgoing, incoming)| {
            spawn_local(replicator.serve(remote, link(outgoing, incoming)));
        };
        self.open(request, serve).await
    }

    async fn standby(
        &self,
        request: Request<Streaming<ReplicationFrame>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        let route = usize::from(request.metadata().get(ROUTE_KEY).is_some_and(|route| route != "0"));
        let keep = move |replicator: NodeReplicator, (_, key), frames: Frames| {
            replicator.site().links.standby.borrow_mut().insert((key, route), frames);
        };
        self.open(request, keep).await
    }
}

fn key_of<T>(request: &Request<T>) -> Option<KeyFingerprint> {
    gemel_peer::tls::fingerprint(request.peer_certs()?.first()?)
}

fn channel() -> (mpsc::Sender<Bytes>, impl Stream<Item = ReplicationFrame> + Send + 'static) {
    let (outgoing, frames) = mpsc::channel(1);
    (outgoing, frames.map(|data| ReplicationFrame { data }))
}

fn link(
    outgoing: mpsc::Sender<Bytes>,
    incoming: impl Stream<Item = Result<ReplicationFrame, Status>> + 'static,
) -> Link {
    let incoming = incoming
        .map(|frame| frame.map(|frame| frame.data).map_err(|error| Message::plain(root_cause(&error))));
    Link::new(outgoing, incoming.boxed_local())
}

/// Tells a refusal from a connection that failed.
fn failure(address: &str, error: &Status) -> Failure {
    match error.code() {
        Code::PermissionDenied | Code::FailedPrecondition | Code::InvalidArgument => {
            FailureKind::Refused.because(gemel_rpc::error::message(error))
        }
        Code::Unimplemented => FailureKind::Refused.because(message!("remote-release-differs", address)),
        _ => FailureKind::Link.because(message!(
            "remote-address-failed",
            address,
            reason = Message::plain(root_cause(error))
        )),
    }
}

const MAX_PAIR_BYTES: usize = 4 << 10;
const ROUTE_KEY: &str = "gemel-route";
/// A remote has at most two nodes.
const CALLER_ROUTES: usize = 2;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const STANDBY_WAIT: Duration = Duration::from_secs(3);
