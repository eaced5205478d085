//! Failover, resync and planned moves of a node's mirrored volumes.

pub use crate::adapters::mirroring::{ClusterContext, ReplicaReport};
pub use crate::stores::pair::{Hosts, Node, NodeServices, ServedStore};
pub use gemel_pair::{ForceRefused, Permit, ReplicaState, Timeouts};

#[deprecated(note = "renamed to `ReplicaReport`")]
pub type PartReport = ReplicaReport;
#[deprecated(note = "renamed to `ReplicaState`")]
pub use self::ReplicaState as PartState;
#[deprecated(note = "renamed to `Timeouts`")]
pub type Patience = Timeouts;
#[deprecated(note = "renamed to `ClusterContext`")]
pub use self::ClusterContext as Surroundings;

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_pair::mutant::with;
    pub use gemel_pair::mutant::{Mutant, is};
}
