//! The model's state: two data nodes, three voters, the configuration that Raft has committed, and messages in flight.
//!
//! Everything is a small number and nothing is on the heap, so that millions of states fit in memory.
//! Node 0 is A, node 1 is B; voter 2 is the witness. Sets of nodes are bit masks.

use super::oracle::{MAX_WRITES, Oracle, Value};

pub const NODES: usize = 2;
pub const BLOCKS: usize = 2;
pub const VOTERS: usize = 3;
pub const BOTH: u8 = 0b11;

/// The complete state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub nodes: [Node; NODES],
    pub voters: [Voter; VOTERS],
    /// The configuration that Raft committed last.
    pub committed: Config,
    /// Proposed, and neither committed nor impossible yet.
    pub proposals: SmallSet<Config, 4>,
    /// Messages in flight. Each may be delivered any number of times, in any order, or never.
    pub network: SmallSet<Message, 8>,
    /// Value of the next write.
    pub next_value: Value,
    pub oracles: [Oracle; BLOCKS],
    /// For each value: the nodes on which it has ever been durable.
    pub stored: [u8; MAX_WRITES as usize + 1],
    /// An operator has forced a primary. Its data is authoritative once it starts serving.
    pub loss_accepted: bool,
    /// The watermark is recorded: a write was acknowledged, so a member that has lost its writes is behind it.
    pub is_marked: bool,
    /// Nodes whose disks have lost acknowledged writes and that have not been resynced since.
    pub lost: [bool; NODES],
    /// How often each kind of fault has happened.
    pub crashes: u8,
    pub forces: u8,
    pub losses: u8,
    /// The nodes that have ever lost the end of their chain.
    pub lost_tails: u8,
}

/// A configuration, as committed by Raft.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Config {
    /// Zero: none.
    pub epoch: u8,
    pub primary: u8,
    pub in_sync: u8,
    /// Proposed when nothing was in doubt, so the primary may serve without settling (a planned move, or a start after
    /// a planned stop).
    pub is_settled: bool,
    /// The certificate of a planned stop: both replicas are equal.
    pub is_stopped: bool,
    /// Forced by an operator.
    pub is_forced: bool,
    /// Yielded to the other member by a primary that has lost acknowledged writes.
    pub is_yielded: bool,
    /// The proposer's incarnation. Tracked only in scopes with outdated views.
    pub incarnation: u8,
}

/// A node that holds data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Node {
    pub is_up: bool,
    // Durable.
    pub disk: [Value; BLOCKS],
    /// The lowest epoch whose data is still accepted.
    pub promised: u8,
    /// Last sequence number received in the promised epoch.
    pub last_received: u8,
    /// The tag of the data on disk. Tracked only for the mutant that compares tags.
    pub tag: [u8; BLOCKS],
    /// The second newest view of Raft. Tracked only in scopes with outdated views.
    pub known_before: Config,
    /// The number of restarts, and the promise at the last restart. Also tracked only in those scopes.
    pub incarnation: u8,
    pub promised_before: u8,
    // Volatile.
    /// The node's view of Raft. Its epoch is zero after a restart.
    pub view: Config,
    /// The epoch that it serves; zero: none.
    pub serving: u8,
    /// What reads return.
    pub shown: [Value; BLOCKS],
    pub pending: [Pending; BLOCKS],
    /// The copy state of each block on the peer: for settling if both nodes are in sync, otherwise for the resync.
    pub peer: [CopyState; BLOCKS],
    /// Last sequence number sent in this epoch.
    pub sequence: u8,
    /// The node's proposals whose outcome is unknown.
    pub proposed: SmallSet<Config, 2>,
    pub lease: Lease,
    /// The highest epoch that it has ever promised. Used only by the checks.
    pub ever_promised: u8,
}

/// A write that has not been acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Pending {
    /// Zero: none.
    pub value: Value,
    pub is_local: bool,
    /// Sequence number with which it was sent; zero: not yet.
    pub sent: u8,
    pub is_remote: bool,
}

/// The copy state of a block on the peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum CopyState {
    #[default]
    No,
    /// Sent with this sequence number.
    Sent(u8),
    Yes,
}

/// A lease as its holder sees it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Lease {
    pub stage: Stage,
    /// Ticks left on the holder's clock, counted from the request.
    pub left: u8,
    /// The holder's clock has already lost one tick during this lease, which is the maximum drift.
    pub has_slipped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Stage {
    #[default]
    None,
    Asked,
    /// A majority has confirmed; the holder does not know yet.
    Confirmed,
    Held,
}

/// A voter's promise not to commit a deposition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Voter {
    /// Ticks left by its own clock.
    pub left: u8,
    /// Epoch of the lease it confirmed; zero: it has restarted and does not know.
    pub epoch: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Message {
    /// A block from a primary: a mirrored write, a resync or a settlement. All overwrite in the same way.
    Data { to: u8, epoch: u8, sequence: u8, block: u8, value: Value, tag: u8 },
    /// Durable at the other node.
    Ack { to: u8, epoch: u8, sequence: u8 },
    /// The primary of this epoch has stopped serving.
    GiveBack { epoch: u8 },
}

impl Default for Message {
    fn default() -> Self {
        Self::GiveBack { epoch: 0 }
    }
}

/// A small sorted set without a heap.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SmallSet<T, const CAPACITY: usize> {
    items: [T; CAPACITY],
    count: u8,
}

impl<T: Copy + Ord + Default, const CAPACITY: usize> SmallSet<T, CAPACITY> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items[..self.count as usize].iter()
    }

    pub fn contains(&self, item: &T) -> bool {
        self.iter().any(|present| present == item)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn is_full(&self) -> bool {
        self.count as usize == CAPACITY
    }

    /// Adds `item`, or drops it if the set is full. The network and Raft may lose messages too.
    pub fn insert(&mut self, item: T) {
        if self.is_full() || self.contains(&item) {
            return;
        }
        let at = self.iter().take_while(|present| **present < item).count();
        self.items.copy_within(at..self.count as usize, at + 1);
        self.items[at] = item;
        self.count += 1;
    }

    pub fn retain(&mut self, is_kept: impl Fn(&T) -> bool) {
        let mut kept = Self::default();
        self.iter().filter(|item| is_kept(item)).for_each(|item| kept.insert(*item));
        *self = kept;
    }
}

impl<T: Copy + Ord + Default, const CAPACITY: usize> Default for SmallSet<T, CAPACITY> {
    fn default() -> Self {
        Self { items: [T::default(); CAPACITY], count: 0 }
    }
}

impl State {
    /// Both nodes up and in sync, A primary in epoch 1.
    pub fn first() -> Self {
        let committed = Config { epoch: 1, primary: 0, in_sync: BOTH, ..Config::default() };
        let node = Node { is_up: true, promised: 1, ever_promised: 1, view: committed, ..Node::default() };
        let primary = Node { serving: 1, peer: [CopyState::Yes; BLOCKS], ..node };
        Self {
            nodes: [primary, node],
            voters: [Voter::default(); VOTERS],
            committed,
            proposals: SmallSet::default(),
            network: SmallSet::default(),
            next_value: 1,
            oracles: [Oracle::new(); BLOCKS],
            stored: [BOTH, 0, 0, 0],
            loss_accepted: false,
            is_marked: false,
            lost: [false; NODES],
            crashes: 0,
            forces: 0,
            losses: 0,
            lost_tails: 0,
        }
    }
}

impl Node {
    /// Clears the state that a restart or a deposition clears.
    pub fn stop_serving(&mut self) {
        self.serving = 0;
        self.shown = [0; BLOCKS];
        self.pending = [Pending::default(); BLOCKS];
        self.peer = [CopyState::No; BLOCKS];
        self.sequence = 0;
        self.lease = Lease::default();
    }
}

pub fn only(node: usize) -> u8 {
    1 << node
}
