//! A node's control state and its durable copy. A single node saves the state itself; a pair replicates it through the
//! quorum.

use std::sync::Arc;

use super::Refusal;
use super::refusal::random_failed;
use gemel_base::sync::Mutex;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome};
use gemel_message::Message;
use gemel_node::state_directory::StateDirectory;
use gemel_peer::quorum::QuorumHandle;

/// Applies commands and makes them durable.
pub enum Machine {
    /// A single node.
    Local(Box<LocalMachine>),
    /// A node of a pair: every change goes through the quorum.
    Pair(QuorumHandle),
}

impl Machine {
    /// This node's copy of the state, as it is now.
    pub fn state(&self) -> Arc<ControlState> {
        match self {
            Self::Local(local) => local.state(),
            Self::Pair(quorum) => quorum.state(),
        }
    }

    /// Applies `commands` and makes them durable. A single node applies all or none; a pair applies them in order and
    /// stops at the first refusal.
    pub async fn apply(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, Refusal> {
        let quorum = match self {
            Self::Local(local) => return local.apply(commands),
            Self::Pair(quorum) => quorum,
        };
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            outcomes.push(quorum.apply(command).await?);
        }
        Ok(outcomes)
    }

    /// The quorum of a pair.
    pub fn quorum(&self) -> Option<&QuorumHandle> {
        match self {
            Self::Local(_) => None,
            Self::Pair(quorum) => Some(quorum),
        }
    }
}

/// The state of a single node, which saves it in its own state directory.
pub struct LocalMachine {
    // A lock because calls may run on several threads. It is held for one command and its save, never while waiting for
    // the data plane.
    state: Mutex<Arc<ControlState>>,
    records: Arc<StateDirectory>,
}

impl LocalMachine {
    /// Loads the state, or creates a cluster of this one node.
    pub fn open(
        records: Arc<StateDirectory>,
        cluster: &ClusterName,
        node: &NodeName,
        now_ms: u64,
    ) -> Result<Self, Refusal> {
        let saved = records.control()?;
        let state = match &saved {
            Some(bytes) => {
                ControlState::decode(bytes).map_err(|error| Refusal::Broken(with_sources(&error)))?
            }
            None => ControlState::new(),
        };
        let machine = Self { state: Mutex::new(Arc::new(state)), records };
        if saved.is_some() {
            // There is no other member that might not support the newest format.
            machine.apply(vec![Command::RaiseFormat { format: NEWEST_FORMAT }])?;
        } else {
            let uuid = random_uuid()?;
            machine.apply(vec![
                Command::CreateCluster { name: cluster.clone(), uuid, created_unix_ms: now_ms },
                Command::AddNode { name: node.clone() },
            ])?;
        }
        check_names(&machine.state(), cluster, node)?;
        Ok(machine)
    }

    fn state(&self) -> Arc<ControlState> {
        self.state.lock().clone()
    }

    /// Applies `commands`, all or none, and makes them durable.
    pub fn apply(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, Refusal> {
        let mut state = self.state.lock();
        let (next, outcomes) = applied(&state, commands)?;
        if outcomes.iter().all(|outcome| *outcome == Outcome::Unchanged) {
            return Ok(outcomes);
        }
        self.records.save_control(&next.encode())?;
        *state = Arc::new(next);
        Ok(outcomes)
    }
}

/// Refuses if the state of a single node was created with other names.
pub fn check_names(state: &ControlState, cluster: &ClusterName, node: &NodeName) -> Result<(), Refusal> {
    check_cluster(state, cluster)?;
    if !state.nodes().any(|(name, _)| name == node) {
        let names: Vec<_> = state.nodes().map(|(name, _)| name.to_string()).collect();
        return Err(Refusal::Impossible(Message::plain(format!(
            "the state directory belongs to node {}, but the configuration says {node}: restore the original name",
            names.join(", ")
        ))));
    }
    Ok(())
}

/// Refuses if the configured cluster name differs from the recorded one.
pub fn check_cluster(state: &ControlState, cluster: &ClusterName) -> Result<(), Refusal> {
    let known = state.cluster().map(|cluster| &cluster.name);
    if known == Some(cluster) {
        return Ok(());
    }
    let known = known.map_or("none", ClusterName::as_str);
    Err(Refusal::Impossible(Message::plain(format!(
        "the state directory belongs to cluster {known}, but the configuration says {cluster}. The cluster name is \
         part of every target name: change it back to {known}, or start over with a different state_dir"
    ))))
}

/// The state after `commands`, with the refusals that their proposal would get.
pub(super) fn applied(
    state: &ControlState,
    commands: Vec<Command>,
) -> Result<(ControlState, Vec<Outcome>), Refusal> {
    let mut next = state.clone();
    let outcomes = commands.into_iter().map(|command| {
        next.check_format(&command)?;
        next.apply(next.applied_index() + 1, command)
    });
    let outcomes = outcomes.collect::<Result<Vec<_>, _>>()?;
    Ok((next, outcomes))
}

fn random_uuid() -> Result<ClusterUuid, Refusal> {
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid).map_err(random_failed)?;
    Ok(ClusterUuid(uuid))
}

fn with_sources(error: &dyn std::error::Error) -> Message {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(source) = cause {
        text = format!("{text}: {source}");
        cause = source.source();
    }
    Message::plain(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &std::path::Path, cluster: &str, node: &str) -> Result<LocalMachine, Refusal> {
        let records = Arc::new(StateDirectory::open(path).unwrap());
        LocalMachine::open(records, &cluster.parse().unwrap(), &node.parse().unwrap(), 1)
    }

    #[test]
    fn the_state_survives_and_belongs_to_its_names() {
        let place = tempfile::tempdir().unwrap();
        let uuid = |machine: &LocalMachine| machine.state().cluster().unwrap().uuid;
        let first = uuid(&open(place.path(), "demo", "a").unwrap());
        assert_eq!(uuid(&open(place.path(), "demo", "a").unwrap()), first);
        let error = open(place.path(), "other", "a").err().unwrap().to_string();
        assert!(error.contains("belongs to cluster demo"), "{error}");
        let error = open(place.path(), "demo", "b").err().unwrap().to_string();
        assert!(error.contains("belongs to node a"), "{error}");
    }

    #[test]
    fn commands_are_applied_all_or_none() {
        let place = tempfile::tempdir().unwrap();
        let machine = open(place.path(), "demo", "a").unwrap();
        let before = machine.state().encode();
        let node = |name: &str| Command::AddNode { name: name.parse().unwrap() };
        let removed = Command::DeleteVolume { name: "v".parse().unwrap(), force: false, deleted_unix_ms: 1 };
        assert!(matches!(machine.apply(vec![node("b"), removed]), Err(Refusal::NotFound(_))));
        assert_eq!(machine.state().encode(), before);
    }

    #[test]
    fn a_dry_run_waits_for_the_format_like_the_change() {
        let place = tempfile::tempdir().unwrap();
        let cluster = open(place.path(), "demo", "a").unwrap().state().cluster().unwrap().clone();
        let create = Command::CreateCluster { name: cluster.name, uuid: cluster.uuid, created_unix_ms: 1 };
        let old = ControlState::in_format(22).beginning_with([create]).unwrap();
        let refusal = applied(&old, vec![Command::SetRebalance { is_on: true }]).unwrap_err();
        assert!(refusal.to_string().contains("raised from format 22 to 23"), "{refusal}");
    }

    #[test]
    fn a_damaged_state_is_refused() {
        let place = tempfile::tempdir().unwrap();
        drop(open(place.path(), "demo", "a").unwrap());
        StateDirectory::open(place.path()).unwrap().save_control(b"{\"format\":99}").unwrap();
        assert!(open(place.path(), "demo", "a").err().unwrap().to_string().contains("newer"));
    }
}
