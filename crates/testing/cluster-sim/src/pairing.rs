//! A site that starts as a single node. It becomes a pair and mirrors its volumes, while hosts work and machines fail.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::{Command, ControlState, Outcome};

use super::faults::disturb;
use super::{Cluster, WITNESS, member, name, redundancy};

/// What the first node keeps in its state directory until it has a consensus log.
#[derive(Default)]
pub(super) struct SingleNode {
    /// Its encoded control state.
    saved: RefCell<Option<Vec<u8>>>,
    /// The command has saved the pair's settings, which take effect at the next start.
    has_pair_settings: Cell<bool>,
}

impl SingleNode {
    fn load(&self) -> Option<ControlState> {
        self.saved.borrow().as_deref().map(|bytes| ControlState::decode(bytes).unwrap())
    }

    /// Its state, if it starts as a single node.
    pub(super) fn state(&self) -> Option<ControlState> {
        self.load().filter(|_| !self.has_pair_settings.get())
    }

    /// Applies a command, and saves the new state before anything sees it.
    pub(super) fn apply(&self, command: Command) -> Result<(ControlState, Outcome), ProposalError> {
        let mut state = self.load().expect("it is a single node");
        let outcome = state.apply(state.applied_index() + 1, command).map_err(ProposalError::Rejected)?;
        self.saved.replace(Some(state.encode()));
        Ok((state, outcome))
    }

    /// The state with which the pair's log begins.
    pub(super) fn founding_state(&self) -> Option<ControlState> {
        self.load().map(|state| state.beginning_with([]).unwrap())
    }
}

/// Leaves only the first node installed.
pub(super) fn prepare(cluster: &Cluster) {
    let state = member::founding_state().beginning_with([Command::AddNode { name: name(0) }]);
    cluster.single.saved.replace(Some(state.unwrap().encode()));
    cluster.rooms[1..].iter().for_each(|room| room.is_installed.set(false));
}

pub(super) async fn form_pair(cluster: &Rc<Cluster>) -> Result<(), String> {
    disturb(cluster).await?;
    cluster.single.has_pair_settings.set(true);
    if cluster.random.coin() {
        cluster.crash(0)
    } else {
        cluster.kill(0)
    }
    // The log's entries are numbered from the start.
    cluster.newest_state.replace(cluster.single.founding_state().ok_or("it is no single node")?);
    cluster.start(0)?;
    for member in if cluster.random.coin() { [1, WITNESS] } else { [WITNESS, 1] } {
        disturb(cluster).await?;
        cluster.rooms[member].is_installed.set(true);
        cluster.start(member)?;
    }
    disturb(cluster).await?;
    cluster.until_all_vote().await?;
    redundancy::set(cluster, Redundancy::Mirrored).await?;
    cluster.count_event("pairs formed");
    disturb(cluster).await
}
