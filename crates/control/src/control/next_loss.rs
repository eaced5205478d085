//! What the loss of a node or of the witness would do, as things are: the sentence at the end of a status.

use gemel_cluster::name::NodeName;

/// What the next loss would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextLoss {
    /// Some of it has happened.
    LostInPart,
    /// Both nodes are there, and cut off from each other.
    NodesApart,
    /// Nothing.
    StopsNothing,
    /// That of a node stops service, for want of the witness.
    NodeStopsService,
    /// That of a node may stop service, as one member takes no part in decisions.
    VoteMissing,
    /// That of the node which alone has all data of a volume stops it.
    OneHasAll,
    /// That of this node, which is alone, stops everything.
    Alone(NodeName),
    /// The same, and it cannot begin again by itself, without the other node or the witness.
    LastOne(NodeName, NodeName),
}

impl NextLoss {
    /// Its name, which never changes its meaning: programs go by it.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::LostInPart => "lost-in-part",
            Self::NodesApart => "nodes-apart",
            Self::StopsNothing => "stops-nothing",
            Self::NodeStopsService | Self::VoteMissing => "node-stops-service",
            Self::OneHasAll => "one-has-all",
            Self::Alone(_) => "alone",
            Self::LastOne(..) => "last-one",
        }
    }
}

impl std::fmt::Display for NextLoss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::LostInPart => "Service is lost in part: see above what to do.",
            Self::NodesApart => {
                "The nodes do not reach each other, only the witness reaches both: volumes stop with the node that serves \
                 them. Switch neither off, and mend the network between them."
            }
            Self::StopsNothing => {
                "Every mirrored volume is on both nodes: the loss of a node, or of the witness, stops nothing."
            }
            Self::NodeStopsService => {
                "Every mirrored volume is on both nodes, but without the witness the loss of a node stops service until \
                 the witness or that node is back."
            }
            Self::VoteMissing => {
                "Every mirrored volume is on both nodes, but not all three members take part in decisions: the loss of a node \
                 may stop service."
            }
            Self::OneHasAll => {
                "Some volumes have all data on one node alone: its loss stops them until it is \
                 back. The loss of the other node or of the witness stops nothing."
            }
            Self::Alone(node) => {
                return write!(
                    f,
                    "Node {node} is alone: its loss stops everything until it is back. The loss of the witness stops nothing."
                );
            }
            Self::LastOne(node, other) => {
                return write!(
                    f,
                    "Node {node} is alone and cannot restart service by itself if it stops: node {other} or the witness has to \
                     be back before."
                );
            }
        })
    }
}
