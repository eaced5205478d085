//! Routes calls to the right node. A call that only the other node can handle is forwarded to it, at most one hop, and
//! is retried if the volume has just moved.

use std::time::Duration;

use futures::FutureExt;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{Answer, ManagementService, Rpc, answer, failed_precondition, invalid_name, status};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_control::control::attention::Kind;
use gemel_control::control::{CATCH_UP_TIMEOUT, NextLoss, Refusal};
use gemel_control::history::Activity;
use gemel_message::{ToMessage, message};
use gemel_node::peer_clients::{PeerClients, is_forwarded};
use gemel_peer::link::root_cause;
use gemel_rpc::error;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::text::{decode, encode};

impl ManagementService {
    /// A client for `node` if the call has to be forwarded to it. `None` if this node handles the call.
    pub(crate) async fn forwarding_client(
        &self,
        node: Option<NodeName>,
        is_forwarded: bool,
    ) -> Result<Option<ManagementClient<Channel>>, Status> {
        let node = node.filter(|node| !is_forwarded && *node != *self.control.core.node());
        match (node, &*self.others) {
            (Some(node), Some(others)) => others.client(&node).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Runs a call on the node that `node` chooses for it. Chooses again and retries if the volume has moved.
    pub(super) async fn route<C: Rpc, F: Future<Output = Result<C::Response, Refusal>>>(
        &self,
        request: Request<C>,
        node: impl Fn(&C) -> Option<NodeName>,
        here: impl Fn(C) -> F,
    ) -> Answer<C::Response> {
        let message = request.get_ref().clone();
        let node = move || std::future::ready(Ok(node(&message)));
        self.route_answer(request, node, |message| here(message).map(answer)).await
    }

    /// The same for a call that makes its whole answer, and may have to ask which node that is.
    pub(super) async fn route_answer<C, N, F>(
        &self,
        request: Request<C>,
        node: impl Fn() -> N,
        here: impl Fn(C) -> F,
    ) -> Answer<C::Response>
    where
        C: Rpc,
        N: Future<Output = Result<Option<NodeName>, Status>>,
        F: Future<Output = Answer<C::Response>>,
    {
        let intent = request.extensions().get::<gemel_rpc::intent::Intent>().cloned();
        let (was_forwarded, message, mut tries) = (is_forwarded(&request), request.into_inner(), 0);
        loop {
            let other =
                if was_forwarded { None } else { self.forwarding_client(node().await?, false).await? };
            tries += 1;
            let answered = match other {
                Some(mut other) => {
                    other.intent.clone_from(&intent);
                    message.clone().forward(other).await
                }
                None => here(message.clone()).await,
            };
            match answered {
                Err(status) if status.code() == Code::Aborted && !was_forwarded && tries < MAX_TRIES => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                answered => return answered,
            }
        }
    }

    /// Routes a call to the primary of the volume that it names.
    pub(super) async fn on_primary<C: Rpc, F: Future<Output = Result<C::Response, Refusal>>>(
        &self,
        request: Request<C>,
        volume: fn(&C) -> &str,
        here: impl Fn(C) -> F,
    ) -> Answer<C::Response> {
        self.route(request, |message| self.control.core.primary_of(volume(message)), here).await
    }

    /// The cluster, with the addresses at which this node reaches the other node.
    pub(super) fn cluster(&self) -> messages::Cluster {
        let mut cluster = self.control.members.cluster();
        for member in &mut cluster.members {
            let addresses = self.others.iter().flat_map(|others| others.addresses(&member.name));
            member.addresses = addresses.cloned().collect();
        }
        cluster
    }

    /// The other node's pool, if that node responds.
    pub(crate) async fn peer_pool(&self) -> Option<messages::Pool> {
        let other = self.names_of_others().next()?;
        Some(self.ask(&other, messages::GetPoolRequest { node: other.to_string() }).await?.into_inner())
    }

    /// Asks the other node, if it is reachable. `None` if there is none, or if it does not respond in time.
    pub(super) async fn ask_other<C: Rpc>(&self, message: C) -> Option<C::Response> {
        Some(self.ask(&self.reachable_others().next()?, message).await?.into_inner())
    }

    /// Asks `node`. `None` if that is this node, or if it refuses or does not respond in time.
    pub(super) async fn ask<C: Rpc>(&self, node: &NodeName, message: C) -> Option<Response<C::Response>> {
        let others = self.others.as_ref().filter(|_| node != self.control.core.node())?;
        let asked = async {
            let connection = others.query_connection(node).await?;
            let answer = message.forward(connection.client.clone()).await;
            answer.inspect(|_| others.keep(connection))
        };
        tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await.ok()?.ok()
    }

    /// Makes a call on `node`. `None` if that is this node.
    pub(crate) async fn send<C: Rpc>(
        &self,
        node: &NodeName,
        message: C,
    ) -> Result<Option<Response<C::Response>>, Status> {
        let Some(other) = self.forwarding_client(Some(node.clone()), false).await? else { return Ok(None) };
        message.forward(other).await.map(Some)
    }

    /// Waits until the changes so far have taken effect for the hosts of the other node, and until they can use `volume`.
    /// A node that is down is not waited for.
    pub(super) async fn confirm_on_other(&self, volume: Option<VolumeId>) -> Result<(), Status> {
        let Some(node) = self.reachable_others().next() else {
            return Ok(());
        };
        let applied_index = self.control.core.look(ControlState::applied_index);
        let wanted = messages::CatchUpRequest { applied_index, volume_id: volume.map_or(0, |id| id.0) };
        let lost = async {
            while self.control.core.is_reachable(&node) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let confirmed = async {
            if self.send(&node, wanted).await.is_err() {
                // It may have died a moment ago.
                std::future::pending::<()>().await;
            }
        };
        let ended = futures::future::select(Box::pin(confirmed), Box::pin(lost));
        let late = |_| failed_precondition(message!("change-not-confirmed", node));
        tokio::time::timeout(CATCH_UP_TIMEOUT, ended).await.map(drop).map_err(late)
    }

    /// The set-aside snapshots, which exist on one node only, of one volume or of all. Also returns a node that could
    /// not be queried, if any.
    pub(super) async fn set_aside_snapshots(
        &self,
        volume: &str,
    ) -> (Vec<messages::Snapshot>, Option<NodeName>) {
        if self.control.snapshots.forced_volumes(volume).is_empty() {
            return (Vec::new(), None);
        }
        let (mut snapshots, mut silent) = match self.control.snapshots.set_aside(volume).await {
            Ok(own) => (own, None),
            Err(_) => (Vec::new(), Some(self.control.core.node().clone())),
        };
        for node in self.names_of_others().filter(|node| self.control.core.is_member(node)) {
            let wanted =
                messages::ListSnapshotsRequest { volume: volume.to_owned(), only_here: true, space: false };
            match self.ask(&node, wanted).await.map(|theirs| theirs.into_inner().snapshots) {
                Some(theirs) => snapshots.extend(theirs),
                None => silent = Some(node),
            }
        }
        (snapshots, silent)
    }

    /// The recent activity of this node, followed by that of the other node if it responds.
    pub async fn activities(&self) -> Vec<Activity> {
        let mut activities = vec![self.own_activity()];
        let theirs = self.ask_other(messages::GetActivityRequest {}).await;
        activities.extend(theirs.and_then(|theirs| serde_json::from_slice(&theirs.activity).ok()));
        activities
    }

    pub(super) fn own_activity(&self) -> Activity {
        self.history.activity(self.control.core.node().as_str())
    }

    /// A client for the node that a request names. `None` if it names this node or no node.
    pub(super) async fn named<T>(
        &self,
        request: &Request<T>,
        node: &str,
    ) -> Result<Option<ManagementClient<Channel>>, Status> {
        self.forwarding_client(self.known(node)?, is_forwarded(request)).await
    }

    /// Validates a node name. `None` if the name is empty.
    pub(super) fn known(&self, node: &str) -> Result<Option<NodeName>, Status> {
        if node.is_empty() {
            return Ok(None);
        }
        let node: NodeName = node.parse().map_err(invalid_name)?;
        if node != *self.control.core.node() && self.names_of_others().all(|other| other != node) {
            return Err(error::status(Code::NotFound, message!("node-name-unknown", node)));
        }
        Ok(Some(node))
    }

    /// The named node, or else the node that has the disk. A disk name that matches on both nodes is refused.
    pub(super) async fn node_with_disk(&self, node: &str, disk: &str) -> Result<Option<NodeName>, Status> {
        if !node.is_empty() || disk.is_empty() {
            return self.known(node);
        }
        let (listed, silent) = self.collect_disks(self.names_of_others().collect()).await?;
        let having = listed.node_with(disk).map_err(|reason| error::status(Code::InvalidArgument, reason))?;
        // Only disk IDs are unique: the same path or slot can exist on both nodes.
        match silent.filter(|_| listed.disks.iter().all(|known| known.id != disk)) {
            Some(node) => Err(failed_precondition(message!("disk-owner-unknown", node, disk))),
            // If no node has the disk, this node returns the error.
            None => self.known(having.unwrap_or_default()),
        }
    }

    /// The disks of this node and of `others`. Also returns a node that did not respond, if any.
    pub(super) async fn collect_disks(
        &self,
        others: Vec<NodeName>,
    ) -> Result<(messages::ListDisksResponse, Option<NodeName>), Status> {
        let (mut disks, mut silent) = (self.control.disks.look_at_disks().await.map_err(status)?, None);
        for node in others {
            match self.send(&node, messages::ListDisksRequest {}).await {
                Ok(Some(theirs)) => disks.extend(theirs.into_inner().disks),
                _ => silent = Some(node),
            }
        }
        // The new disk of a replacement stays behind the old one.
        let listed = disks.clone();
        disks.sort_by_cached_key(|disk| {
            let is_in_slot = |old: &&messages::Disk| {
                old.slot.is_some() && (&old.node, old.slot) == (&disk.node, disk.slot)
            };
            (disk.node.clone(), listed.iter().find(is_in_slot).unwrap_or(disk).path.clone())
        });
        Ok((messages::ListDisksResponse { disks }, silent))
    }

    pub(crate) fn names_of_others(&self) -> impl Iterator<Item = NodeName> {
        self.others.iter().flat_map(PeerClients::names).cloned()
    }

    /// The other nodes, or none if the request was forwarded by one of them.
    pub(super) fn other_nodes<T>(&self, request: &Request<T>) -> Vec<NodeName> {
        self.names_of_others().filter(|_| !is_forwarded(request)).collect()
    }

    /// The other nodes that are up.
    pub(crate) fn reachable_others(&self) -> impl Iterator<Item = NodeName> {
        self.names_of_others().filter(|node| self.control.core.is_reachable(node))
    }

    /// Whether the other node has been running for longer than this one.
    pub(crate) async fn has_older_node(&self) -> bool {
        let Some(other) = self.names_of_others().next() else { return false };
        let mut theirs = None;
        for _ in 0..5 {
            theirs = self.ask(&other, messages::GetStatusRequest {}).await;
            if theirs.is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(400)).await;
        }
        let nodes = theirs.map(|status| status.into_inner().nodes).unwrap_or_default();
        let own_seconds = self.control.monitor.uptime().as_secs();
        nodes.iter().any(|node| node.name == other.as_str() && node.uptime_seconds > own_seconds)
    }
}

/// Forwards a request to `other`, or else runs it here.
pub(super) async fn forward_or<C: Rpc, F: Future<Output = Result<C::Response, Refusal>>>(
    other: Option<ManagementClient<Channel>>,
    message: C,
    here: impl FnOnce(C) -> F,
) -> Answer<C::Response> {
    match other {
        Some(other) => message.forward(other).await,
        None => answer(here(message).await),
    }
}

/// Names the cause if the connection of a forwarded call failed. Only such a status has a source.
pub(crate) fn explain_connection_error(status: Status) -> Status {
    let Some(reason) = std::error::Error::source(&status).map(root_cause) else { return status };
    error::status(status.code(), message!("forward-connection-failed", reason))
}

/// Completes the volumes that node `own` does not serve with what only their primary knows.
pub(super) fn merge_states(volumes: &mut [messages::Volume], theirs: Vec<messages::Volume>, own: &str) {
    let mut theirs = std::collections::BTreeMap::from_iter(
        theirs.into_iter().map(|volume| ((volume.id, volume.epoch), volume)),
    );
    for known in volumes.iter_mut().filter(|known| known.primary != own) {
        let Some(volume) = theirs.remove(&(known.id, known.epoch)) else { continue };
        (known.state, known.resync) = (volume.state, volume.resync);
        if known.trouble.is_empty() {
            (known.trouble, known.trouble_text) = (volume.trouble, volume.trouble_text);
        }
        if known.mirrored == Some(false) {
            (known.used_bytes, known.snapshots, known.snapshot_bytes) =
                (volume.used_bytes, volume.snapshots, volume.snapshot_bytes);
        }
    }
}

/// Merges another node's status into this node's.
pub(super) fn merge(status: &mut messages::Status, theirs: messages::Status, node: &str) {
    for volume in theirs.volumes.into_iter().filter(|volume| volume.primary == node) {
        let known = status
            .volumes
            .binary_search_by_key(&volume.id, |known| known.id)
            .ok()
            .map(|index| &mut status.volumes[index]);
        if let Some(known) = known.filter(|known| known.epoch <= volume.epoch) {
            *known = messages::Volume { sessions: known.sessions, ..volume };
        }
    }
    let own = theirs.nodes.into_iter().find(|known| known.name == node);
    if own.as_ref().is_some_and(|reported| reported.uptime_seconds >= CONNECT_SECONDS) {
        add_lost_witness(status, &theirs.attention, node);
    }
    if let (Some(own), Some(known)) = (own, status.nodes.iter_mut().find(|known| known.name == node)) {
        *known = own;
    }
    // Only the up-to-date node knows whether this node's resync is progressing.
    let is_of_resync_here =
        |item: &messages::Attention| item.kind == Kind::NotRedundant.name() && item.about != node;
    if theirs.attention.iter().any(is_of_resync_here) && status.attention.iter().any(is_of_resync_here) {
        status.attention.retain(|item| !is_of_resync_here(item));
        status.attention.extend(theirs.attention.iter().filter(|item| is_of_resync_here(item)).cloned());
    }
    // Only that node knows what keeps it from taking over.
    let has_own_error =
        theirs.attention.iter().any(|item| item.node == node && item.severity() == messages::Severity::Error);
    if [NextLoss::StopsNothing.name(), NextLoss::NodeStopsHosts(Vec::new()).name()]
        .contains(&status.next_loss.as_str())
        && ([NextLoss::NodeStopsService.name(), NextLoss::OneHasAll.name()]
            .contains(&theirs.next_loss.as_str())
            || has_own_error && theirs.next_loss != NextLoss::StopsNothing.name())
    {
        status.next_loss = theirs.next_loss;
        (status.summary, status.summary_text) = (theirs.summary, theirs.summary_text);
    }
    status.attention.extend(theirs.attention.into_iter().filter(|item| item.node == node));
    let pools = theirs.pools.into_iter().filter(|pool| pool.node == node);
    status.pools.extend(pools);
    let is_reduced = status.pools.iter().any(|pool| pool.state() != messages::PoolState::Ok)
        || status.attention.iter().any(|item| item.severity() > messages::Severity::Info);
    let is_lost = status.volumes.iter().any(|volume| volume.state() == messages::VolumeState::Offline);
    if is_lost {
        status.health = messages::Health::Down.into();
        (status.summary, status.summary_text) = encode(&NextLoss::LostInPart.to_message());
        status.next_loss = NextLoss::LostInPart.name().to_owned();
    } else if is_reduced && status.health() == messages::Health::Ok {
        status.health = messages::Health::Degraded.into();
    }
}

/// Adds the alert of a node that alone cannot reach the witness, and so could not take over.
fn add_lost_witness(status: &mut messages::Status, theirs: &[messages::Attention], node: &str) {
    let is_about_witness = |item: &&messages::Attention| {
        item.kind == Kind::MemberUnreachable.name()
            && status.nodes.iter().all(|known| known.name != item.about)
    };
    if let (None, Some(item)) =
        (status.attention.iter().find(is_about_witness), theirs.iter().find(is_about_witness))
    {
        let problem = decode(&item.message, &item.message_text);
        let (message, message_text) = encode(&message!("problem-on-node", node, problem));
        status.attention.push(messages::Attention {
            message,
            message_text,
            node: node.to_owned(),
            ..item.clone()
        });
    }
}

/// Longer than a node that has started takes to connect to the witness.
const CONNECT_SECONDS: u64 = 10;
/// Maximum number of attempts to route a call. With `RETRY_DELAY`, this is long enough to outlast a failover.
const MAX_TRIES: u32 = 10;
/// Timeout of a query to the other node.
pub const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_rpc::management::{Attention, Health, Severity, Volume, VolumeState};

    fn status(health: Health, volume: VolumeState, attention: Vec<Attention>) -> messages::Status {
        let volume = Volume { primary: "b".to_owned(), state: volume.into(), ..Volume::default() };
        messages::Status { health: health.into(), volumes: vec![volume], attention, ..Default::default() }
    }

    #[test]
    fn what_the_other_node_cannot_serve_is_not_served() {
        let item = Attention {
            severity: Severity::Error.into(),
            node: "b".to_owned(),
            kind: "not-served".to_owned(),
            ..Attention::default()
        };
        // From this node the volume looks healthy, because its primary is reachable.
        let mut asked = status(Health::Ok, VolumeState::InSync, Vec::new());
        merge(&mut asked, status(Health::Down, VolumeState::Offline, vec![item]), "b");
        assert_eq!((asked.health(), asked.attention.len()), (Health::Down, 1));
        assert_eq!(asked.summary, NextLoss::LostInPart.to_string());
    }

    #[test]
    fn a_failed_connection_is_explained_and_a_refusal_is_unchanged() {
        let broken = Status::from_error(Box::new(std::io::Error::other("the cable was pulled")));
        let explained = explain_connection_error(broken);
        assert_eq!((explained.code(), error::code(&explained)), (Code::Unknown, "forward-connection-failed"));
        assert!(explained.message().contains("the cable was pulled"), "{explained}");
        let refusal = explain_connection_error(Status::not_found("there is no volume x"));
        assert_eq!((refusal.code(), refusal.message()), (Code::NotFound, "there is no volume x"));
    }

    #[test]
    fn alerts_of_the_other_node_affect_the_health() {
        let item = |severity: Severity| Attention {
            severity: severity.into(),
            node: "b".to_owned(),
            ..Attention::default()
        };
        for (severity, health) in [(Severity::Info, Health::Ok), (Severity::Warning, Health::Degraded)] {
            let mut asked = status(Health::Ok, VolumeState::InSync, Vec::new());
            merge(&mut asked, status(health, VolumeState::InSync, vec![item(severity)]), "b");
            assert_eq!(asked.health(), health);
        }
    }

    #[test]
    fn a_witness_that_only_the_other_node_has_lost_is_an_alert() {
        let lost =
            |about| Kind::MemberUnreachable.item(Severity::Warning, about, "lost".into(), "fix it".into());
        let merged = |ours, theirs| {
            let node = |name: &str| messages::Node {
                name: name.to_owned(),
                uptime_seconds: 60,
                ..Default::default()
            };
            let of = |attention| messages::Status {
                nodes: vec![node("a"), node("b")],
                ..status(Health::Ok, VolumeState::InSync, attention)
            };
            let mut asked = of(ours);
            merge(&mut asked, of(theirs), "b");
            (asked.health(), Vec::from_iter(asked.attention.into_iter().map(|item| item.message)))
        };
        assert_eq!(merged(vec![], vec![lost("w")]), (Health::Degraded, vec!["on node b: lost".to_owned()]));
        assert_eq!(merged(vec![lost("w")], vec![lost("w")]).1, ["lost"]);
        assert_eq!(merged(vec![], vec![lost("a")]), (Health::Ok, vec![]));
    }
}
