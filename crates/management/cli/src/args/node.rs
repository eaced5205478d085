//! The commands and options of `gemel node`.

use clap::Subcommand;

/// `gemel node`
#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    /// List the nodes.
    List,
    /// Turn maintenance mode on or off for a node.
    ///
    /// Turning it on moves the node's volumes to the other node. Turning it off returns the node to service.
    Maintenance {
        /// Enter or leave maintenance mode.
        switch: Switch,
        /// Node name (default: the connected node).
        node: Option<String>,
        /// Do not ask, even if hosts would lose their last path.
        #[arg(long, short)]
        yes: bool,
    },
    /// Set the room in which a node or the witness is located.
    ///
    /// The room is shown in the console, in `gemel status` and in alerts.
    Room {
        /// Name of the node or witness.
        name: String,
        /// Room name, such as 'Building B, basement'; '' clears it.
        room: String,
    },
    /// Move a node's volumes to the other node, then stop its service.
    Shutdown {
        /// Node name (default: the connected node).
        node: Option<String>,
        /// Shut down even if volumes go offline.
        #[arg(long)]
        force: bool,
        /// Do not ask, even if hosts would lose their last path.
        #[arg(long, short)]
        yes: bool,
    },
    /// Give a node or the witness its vote back after it has lost its Raft log or its machine was replaced.
    Replace {
        /// Name of the node or witness.
        name: String,
    },
}

/// The argument of `gemel node maintenance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    /// Enter maintenance mode.
    On,
    /// Leave maintenance mode.
    Off,
}
