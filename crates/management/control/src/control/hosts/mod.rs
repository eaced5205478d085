//! The connected hosts: their paths to both nodes, and which of them depend on one node.
//!
//! Each node keeps a copy of both nodes' sessions, at most a few seconds old.

mod key_change;
mod load;
mod luns;
pub(super) mod portals;
mod reach;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::reach::Reach;
use super::Refusal;
use super::core::Core;
use super::core::mirrored;
use super::data_plane::DataPlane;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{HostName, NodeName};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_model::facts::{Session, Target};
use gemel_model::observations::{Observations, SinglePath};
use gemel_node::engine::Request;
use gemel_node::sessions::RefusedLogin;
use gemel_node::sessions::{SessionReport, SessionsReport, Validity};
use gemel_node::volume_names::list;
use gemel_rpc::management::{self as messages, GetSessionsResponse, HostPath};

/// The hosts' sessions and load.
pub struct Hosts {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    known_hosts: Mutex<KnownHosts>,
    /// The other node's sessions, counted by the volumes that they reach.
    other_counts: Mutex<BTreeMap<VolumeId, u64>>,
    /// See [`Observations::served_by_other`].
    pub(super) served_by_other: Mutex<BTreeMap<VolumeId, u32>>,
    load_history: Mutex<load::LoadHistory>,
}

/// An initiator's name, and the name of a volume or of a shared target.
type Attachment = (String, String);

/// The sessions of both nodes.
#[derive(Default)]
pub(super) struct KnownHosts {
    own: Vec<HostPath>,
    /// `None` if there is no other node, or it did not say.
    other: Option<Vec<HostPath>>,
    /// The host of each initiator that is not its host's only one.
    adapters: BTreeMap<String, HostName>,
    /// Logins that a floating address redirected, and when each was last seen in use. Such a host returns to the
    /// floating address when its session fails.
    redirected: BTreeMap<Attachment, Instant>,
    /// Since when each host has reached some mirrored volume through one node only.
    single_path_since: BTreeMap<String, Instant>,
    refused: Vec<RefusedLogin>,
    /// The initiators that have a session on this node with other credentials than their present ones.
    outdated: BTreeMap<String, Validity>,
}

impl Hosts {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            known_hosts: Mutex::default(),
            other_counts: Mutex::default(),
            served_by_other: Mutex::default(),
            load_history: Mutex::default(),
        }
    }

    /// This node's sessions, fresh from the data plane, for a node whose control state has this index.
    pub async fn own_sessions(&self, applied_index: u64) -> Result<GetSessionsResponse, Refusal> {
        let report = self.session_report().await?;
        let outdated = report.sessions.iter().filter(|session| session.credentials != Validity::Current);
        // Sorted, so that the worst of an initiator's sessions counts.
        let outdated =
            BTreeSet::from_iter(outdated.map(|session| (session.initiator.clone(), session.credentials)));
        let name = |id: VolumeId| self.core.look(|state| Some(state.volume_by_id(id)?.name.to_string()));
        let path = |session: SessionReport| {
            Some(HostPath {
                initiator: session.initiator,
                volume: session.volume.map_or(Some(String::new()), name)?,
                target: session.target,
                node: self.core.node.to_string(),
                address: session.peer.ip().to_string(),
                portal: session.portal.to_string(),
                floating: session.is_floating,
                chap: session.uses_chap,
                since_ms: session.since_unix_ms,
            })
        };
        let paths: Vec<HostPath> = report.sessions.into_iter().filter_map(path).collect();
        let redirected: Vec<Attachment> =
            report.redirected.into_iter().filter_map(|(host, id)| Some((host, name(id)?))).collect();
        let mut known = self.known_hosts.lock();
        known.own.clone_from(&paths);
        known.refused = report.refused;
        known.outdated = outdated.into_iter().collect();
        known.redirected.extend(redirected.into_iter().map(|attachment| (attachment, Instant::now())));
        let login = |(initiator, volume): Attachment| HostPath { initiator, volume, ..HostPath::default() };
        let state = self.core.state();
        let is_ahead = state.applied_index() > applied_index;
        let served = mirrored(&state).filter(|record| is_ahead && record.primary == self.core.node);
        let served = served
            .map(|record| messages::ServedEpoch { volume_id: record.id.0, epoch: record.epoch })
            .collect();
        Ok(GetSessionsResponse {
            paths,
            redirected: known.redirected.keys().cloned().map(login).collect(),
            served,
        })
    }

    async fn session_report(&self) -> Result<SessionsReport, Refusal> {
        let asked = tokio::time::timeout(
            REPORT_TIMEOUT,
            self.data_plane.raw_report(gemel_node::engine::ReportScope::Sessions),
        )
        .await;
        Ok(asked.map_err(|_| Refusal::Silent(self.core.not_responding_message()))??.hosts)
    }

    /// Records the other node's sessions, or that they are unknown.
    pub fn set_other_sessions(&self, other: Option<GetSessionsResponse>) {
        let state = self.core.state();
        let reach = Reach::new(
            &state,
            self.known_hosts.lock().own.iter().chain(other.iter().flat_map(|other| &other.paths)),
        );
        let counts = reach.count(other.iter().flat_map(|other| &other.paths));
        *self.other_counts.lock() = counts;
        let served = other.iter().flat_map(|other| &other.served);
        *self.served_by_other.lock() =
            served.map(|served| (VolumeId(served.volume_id), served.epoch)).collect();
        let several = state.hosts().filter(|(_, initiators)| initiators.len() > 1);
        let adapters = several
            .flat_map(|(host, all)| all.iter().map(move |adapter| (adapter.to_string(), host.clone())));
        let mut known = self.known_hosts.lock();
        known.adapters = adapters.collect();
        known.update(other, &reach.mirrored(), Instant::now());
    }

    /// The other node's sessions that reach a volume.
    pub(crate) fn other_session_count(&self, volume: VolumeId) -> u64 {
        self.other_counts.lock().get(&volume).copied().unwrap_or(0)
    }

    /// This node's sessions that reach a volume, as last reported.
    pub fn own_session_count(&self, volume: VolumeId) -> u64 {
        let (state, known) = (self.core.state(), self.known_hosts.lock());
        Reach::new(&state, &known.own).count(&known.own).get(&volume).copied().unwrap_or(0)
    }

    /// The initiators that are connected or belong to a named host, without their load. With `volume`, only those that are
    /// connected to it, and their paths to it.
    pub fn hosts(&self, volume: &str) -> Result<messages::ListHostsResponse, Refusal> {
        let only = if volume.is_empty() { None } else { Some(self.core.record_of(&volume.parse()?)?) };
        let (state, known) = (self.core.state(), self.known_hosts.lock());
        let reach = Reach::new(&state, known.paths());
        let single = known.single_paths(&reach.mirrored());
        let named = state.hosts().flat_map(|(_, initiators)| initiators).filter(|_| only.is_none());
        let mut by_host: BTreeMap<String, Vec<HostPath>> =
            named.map(|name| (name.to_string(), Vec::new())).collect();
        for path in known.paths() {
            if only.as_ref().is_none_or(|only| reach.volumes(path).any(|record| record.id == only.id)) {
                let path = HostPath { floating: known.is_floating(path), ..path.clone() };
                by_host.entry(path.initiator.clone()).or_default().push(path);
            }
        }
        let host =
            |(initiator, paths)| host(&reach, (initiator, paths), only.as_ref().map(|only| only.id), &single);
        let is_missing = |node: &&NodeName| **node != self.core.node && known.other.is_none();
        Ok(messages::ListHostsResponse {
            hosts: by_host.into_iter().map(host).collect(),
            missing_nodes: state
                .nodes()
                .map(|(name, _)| name)
                .filter(is_missing)
                .map(ToString::to_string)
                .collect(),
            acknowledged: state.accepted_single_paths().map(ToString::to_string).collect(),
        })
    }

    /// Removes all reservations and registrations of a volume that this node serves.
    pub async fn clear_reservations(&self, id: VolumeId, volume: String) -> Result<(), Refusal> {
        self.data_plane.ask(|reply| Request::ClearReservations(id, reply)).await?;
        self.core.events.log_info(
            "reservations-cleared",
            message!("reservations-cleared", volume),
            &[("volume", volume)],
        );
        Ok(())
    }

    /// The sessions of both nodes, for the model.
    pub(super) fn session_facts(&self, state: &ControlState) -> Vec<Session> {
        let known = self.known_hosts.lock();
        let session = |path: &HostPath| {
            let target = match path.volume.as_str() {
                "" => Target::Shared(path.target.clone()),
                name => Target::Volume(state.volume(&name.parse().ok()?)?.id),
            };
            let (node, is_floating) = (path.node.parse().ok()?, known.is_floating(path));
            Some(Session { initiator: path.initiator.clone(), node, is_floating, target })
        };
        known.paths().filter_map(session).collect()
    }

    /// The observations of hosts, and what came with the other node's sessions.
    pub(super) fn observations(&self, state: &ControlState) -> Observations {
        let known = self.known_hosts.lock();
        let reach = Reach::new(state, known.paths());
        let single = known.single_paths(&reach.mirrored());
        let single_path = |(host, since): (&String, &Instant)| {
            let mut own = single.iter().filter(|((initiator, _), _)| initiator == host).peekable();
            let node = *own.peek()?.1;
            let volumes =
                own.filter(|(_, of)| **of == node).flat_map(|((_, name), _)| reach.mirrored_names(name));
            Some(SinglePath {
                host: host.clone(),
                node: node.to_owned(),
                volumes: volumes.collect(),
                lasted: since.elapsed(),
            })
        };
        Observations {
            single_paths: known.single_path_since.iter().filter_map(single_path).collect(),
            refused_logins: known.refused.clone(),
            credentials: known.outdated.clone(),
            served_by_other: self.served_by_other.lock().clone(),
            ..Observations::default()
        }
    }

    /// The volumes that some host reaches through their primary only, as far as is known.
    pub fn tied_volumes(&self, state: &ControlState) -> BTreeSet<VolumeId> {
        let known = self.known_hosts.lock();
        if known.other.is_none() {
            return state.live_volumes().map(|record| record.id).collect();
        }
        let reach = Reach::new(state, known.paths());
        let single = known.single_paths(&reach.mirrored());
        let paths = known.paths().filter(|path| single.contains_key(&attachment(path)));
        let tied =
            paths.flat_map(|path| reach.volumes(path).filter(|record| record.primary.as_str() == path.node));
        tied.map(|record| record.id).collect()
    }

    /// The hosts that would lose their last path to some volume if `node` stopped.
    pub(super) fn last_path_hosts(&self, state: &ControlState, node: &NodeName) -> Vec<String> {
        let is_alone = !state.nodes().any(|(other, _)| other != node && self.core.is_reachable(other));
        let known = self.known_hosts.lock();
        let reach = Reach::new(state, known.paths());
        let single = known.single_paths(&reach.mirrored());
        let is_last = |path: &&HostPath| {
            let is_only_path = is_alone || single.contains_key(&attachment(path));
            reach.volumes(path).any(|record| is_only_path || record.redundancy == Redundancy::Local)
        };
        let last = known.paths().filter(|path| path.node == node.as_str()).filter(is_last);
        last.map(|path| path.initiator.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// What would stop with `node`. Empty if it can be switched off safely.
    pub fn stop_warning(&self, state: &ControlState, node: &NodeName) -> Message {
        let only_here = state.live_volumes().filter(|record| record.in_sync.iter().eq([node]));
        let volumes: Vec<String> = only_here.map(|record| record.name.to_string()).collect();
        let data = if !state.nodes().any(|(other, _)| other != node && self.core.is_reachable(other)) {
            message!("stop-warning-only-node", node)
        } else if !volumes.is_empty() {
            message!("stop-warning-volumes", volumes = list(&volumes))
        } else {
            Message::default()
        };
        let hosts = match &self.last_path_hosts(state, node)[..] {
            [] => Message::default(),
            hosts => message!("stop-warning-hosts", count = hosts.len(), hosts = hosts.join(", ")),
        };
        Message::clauses([data, hosts])
    }
}

impl KnownHosts {
    fn paths(&self) -> impl Iterator<Item = &HostPath> {
        self.own.iter().chain(self.other.iter().flatten())
    }

    fn is_floating(&self, path: &HostPath) -> bool {
        path.floating || self.redirected.contains_key(&attachment(path))
    }

    /// The `mirrored` volumes and targets that hosts reach through one node only, each with that node. Empty while the other node's
    /// sessions are unknown. The paths of a host's initiators count together.
    fn single_paths(&self, mirrored: &BTreeSet<String>) -> BTreeMap<Attachment, &str> {
        let paths =
            || self.paths().filter(|path| self.other.is_some() && mirrored.contains(reach::name(path)));
        let key = |path: &HostPath| {
            let (initiator, name) = attachment(path);
            (self.adapters.get(&initiator).ok_or(initiator), name)
        };
        let mut nodes = BTreeMap::<_, Option<&str>>::new();
        for path in paths() {
            let only = nodes.entry(key(path)).or_insert(Some(&path.node));
            *only = only.filter(|node| *node == path.node && !self.is_floating(path));
        }
        paths().filter_map(|path| Some((attachment(path), (*nodes.get(&key(path))?)?))).collect()
    }

    fn update(&mut self, other: Option<GetSessionsResponse>, mirrored: &BTreeSet<String>, now: Instant) {
        let (paths, redirected) = other.map(|other| (other.paths, other.redirected)).unzip();
        self.other = paths;
        let in_use: BTreeSet<Attachment> = self.paths().map(attachment).collect();
        let known = self.redirected.keys().cloned().chain(redirected.iter().flatten().map(attachment));
        let used: Vec<_> = known.filter(|attachment| in_use.contains(attachment)).collect();
        self.redirected.extend(used.into_iter().map(|attachment| (attachment, now)));
        self.redirected.retain(|_, seen| now.duration_since(*seen) < REDIRECTION_TIMEOUT);
        let hosts: BTreeSet<String> = self.single_paths(mirrored).into_keys().map(|(host, _)| host).collect();
        let since = |host: String| {
            let since = self.single_path_since.get(&host).copied().unwrap_or(now);
            (host, since)
        };
        self.single_path_since = hosts.into_iter().map(since).collect();
    }
}

fn attachment(path: &HostPath) -> Attachment {
    (path.initiator.clone(), reach::name(path).clone())
}

/// The message for an initiator with these sessions, which are to be shown as paths to `only` if that is given.
fn host(
    reach: &Reach<'_>,
    (initiator, mut paths): (String, Vec<HostPath>),
    only: Option<VolumeId>,
    single: &BTreeMap<Attachment, &str>,
) -> messages::Host {
    let state = reach.state;
    let (mut volumes, mut single_path_volumes) = (BTreeSet::new(), BTreeSet::new());
    for path in &mut paths {
        let is_single = single.contains_key(&attachment(path));
        let is_shown = |record: &&VolumeRecord| only.is_none_or(|only| only == record.id);
        for record in reach.volumes(&path.clone()).filter(is_shown) {
            volumes.insert(&record.name);
            single_path_volumes
                .extend((is_single && record.redundancy == Redundancy::Mirrored).then_some(&record.name));
            if only.is_some() {
                path.volume = record.name.to_string();
            }
        }
    }
    paths.sort_by(|one, other| {
        (&one.volume, &one.target, &one.node).cmp(&(&other.volume, &other.target, &other.node))
    });
    let node = |node: &NodeName| messages::HostNode {
        node: node.to_string(),
        paths: paths.iter().filter(|path| path.node == node.as_str()).count() as u32,
    };
    let name = initiator.parse().ok().and_then(|initiator| state.host_of(&initiator));
    messages::Host {
        name: name.map(ToString::to_string).unwrap_or_default(),
        addresses: BTreeSet::from_iter(paths.iter().map(|path| path.address.clone())).into_iter().collect(),
        nodes: state.nodes().map(|(name, _)| node(name)).collect(),
        chap: !paths.is_empty() && paths.iter().all(|path| path.chap),
        since_ms: paths.iter().map(|path| path.since_ms).min().unwrap_or_default(),
        load: None,
        single_path_volumes: single_path_volumes.iter().map(ToString::to_string).collect(),
        acknowledged: state.is_single_path_accepted(&initiator),
        volumes: volumes.iter().map(ToString::to_string).collect(),
        initiator,
        paths,
    }
}

/// How long a redirected login is remembered without a session.
const REDIRECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter than the timeout with which the other node asks.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

#[cfg(test)]
mod tests {
    use super::*;

    fn path(initiator: &str, volume: &str, node: &str) -> HostPath {
        HostPath {
            initiator: initiator.to_owned(),
            volume: volume.to_owned(),
            node: node.to_owned(),
            ..HostPath::default()
        }
    }

    #[test]
    fn a_host_depends_on_one_node_unless_it_has_both_or_a_floating_address() {
        let own = vec![
            path("both", "data", "a"),
            path("twice", "data", "a"),
            path("twice", "data", "a"),
            HostPath { floating: true, ..path("floating", "data", "a") },
            path("redirected", "data", "a"),
            path("both", "scratch", "a"),
        ];
        let mut known = KnownHosts { own, ..KnownHosts::default() };
        let (mirrored, start) = (BTreeSet::from(["data".to_owned(), "logs".to_owned()]), Instant::now());
        let other = |redirected| {
            Some(GetSessionsResponse {
                served: Vec::new(),
                paths: vec![path("both", "data", "b"), path("both", "logs", "b")],
                redirected,
            })
        };
        let single = |known: &KnownHosts| -> Vec<String> {
            known
                .single_paths(&mirrored)
                .into_iter()
                .map(|((host, volume), node)| format!("{host} {volume} {node}"))
                .collect()
        };
        known.update(other(vec![path("redirected", "data", "")]), &mirrored, start);
        assert_eq!(single(&known), ["both logs b", "twice data a"]);
        // The node that redirected the login has restarted.
        known.update(other(Vec::new()), &mirrored, start + 2 * REDIRECTION_TIMEOUT);
        assert_eq!(single(&known), ["both logs b", "twice data a"]);
        assert_eq!(known.single_path_since["twice"], start);
        known.update(None, &mirrored, start + 3 * REDIRECTION_TIMEOUT);
        assert!(
            single(&known).is_empty() && known.single_path_since.is_empty(),
            "the node's own alert says more"
        );
    }

    #[test]
    fn the_adapters_of_a_host_count_together() {
        let adapters = ["one", "two"].map(|name| (name.to_owned(), "h".parse().unwrap())).into();
        let own = vec![path("one", "data", "a"), path("one", "logs", "a"), path("h", "data", "a")];
        let other = Some(vec![path("two", "data", "b")]);
        let known = KnownHosts { own, other, adapters, ..KnownHosts::default() };
        let single = known.single_paths(&["data", "logs"].map(str::to_owned).into());
        assert_eq!(
            Vec::from_iter(single.keys().map(|(host, name)| format!("{host} {name}"))),
            ["h data", "one logs"]
        );
    }
}
