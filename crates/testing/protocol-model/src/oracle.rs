//! Checks what an initiator observes of one block: linearizability, and no resurrected writes.
//!
//! Every write has its own value, 1 to 3; the initial value is 0. The oracle tracks every *world* that is consistent
//! with all observations. A world is the block's current value and the set of writes that have happened. If no world is
//! left, some read or acknowledgement contradicted the others (I15).
//!
//! This is stricter than linearizability (I16): if a server loses a write or is replaced, the write may take effect
//! only until the successor serves the block.

/// A value; also the number of the write that wrote it.
pub type Value = u8;

/// The maximum number of writes in a run, over all blocks.
pub const MAX_WRITES: u8 = 3;

/// What is known of one block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Oracle {
    /// Bit `4 * happened + value` for each world, where `happened` has bit `write - 1`.
    worlds: u32,
    /// Writes that may still happen: bit `write - 1`.
    open: u8,
}

impl Oracle {
    pub fn new() -> Self {
        Self { worlds: 1, open: 0 }
    }

    /// Forgets the history: an operator has accepted data loss, and `value` remains.
    pub fn lose_all_but(&mut self, value: Value) {
        // No earlier write may reappear or be acknowledged.
        *self = Self { worlds: 1 << value, open: 0 };
    }

    /// The block is served by a node that has write `own` in flight (0: none). No other open write may take effect
    /// afterwards.
    pub fn served_by_holder_of(&mut self, own: Value) {
        self.worlds = self.closure();
        self.open &= bit(own);
    }

    pub fn invoked(&mut self, write: Value) {
        self.open |= bit(write);
    }

    pub fn acknowledged(&mut self, write: Value) {
        self.worlds = self.closure() & worlds_where(|_, happened| happened & bit(write) != 0);
        self.open &= !bit(write);
    }

    pub fn read(&mut self, value: Value) {
        self.worlds = self.closure() & worlds_where(|present, _| present == value);
    }

    pub fn is_contradicted(&self) -> bool {
        self.worlds == 0
    }

    /// Worlds reached when any of the open writes happen, in any order.
    fn closure(&self) -> u32 {
        let mut worlds = self.worlds;
        for _ in 0..MAX_WRITES {
            for write in (1..=MAX_WRITES).filter(|write| self.open & bit(*write) != 0) {
                for happened in (0..8).filter(|happened| happened & bit(write) == 0) {
                    if (worlds >> (4 * happened)) & 0b1111 != 0 {
                        worlds |= 1 << (4 * (happened | bit(write)) + write);
                    }
                }
            }
        }
        worlds
    }
}

fn bit(write: Value) -> u8 {
    if write == 0 { 0 } else { 1 << (write - 1) }
}

fn worlds_where(is_kept: impl Fn(Value, u8) -> bool) -> u32 {
    let kept = (0..32u8).filter(|world| is_kept(world % 4, world / 4));
    kept.fold(0, |worlds, world| worlds | 1 << world)
}

#[test]
fn an_unacknowledged_write_may_appear_once_and_never_late() {
    let mut oracle = Oracle::new();
    oracle.served_by_holder_of(0);
    oracle.invoked(1);
    let mut appeared = oracle;
    appeared.read(1);
    assert!(!appeared.is_contradicted());
    appeared.read(0);
    assert!(appeared.is_contradicted(), "flipped back");
    // The server crashed, and a read from its successor lacks the write. The write must never appear after that.
    oracle.served_by_holder_of(0);
    oracle.read(0);
    assert!(!oracle.is_contradicted());
    oracle.read(1);
    assert!(oracle.is_contradicted(), "resurrected");
}

#[test]
fn an_acknowledged_write_stays() {
    let mut oracle = Oracle::new();
    oracle.invoked(1);
    oracle.acknowledged(1);
    let mut lost = oracle;
    lost.read(0);
    assert!(lost.is_contradicted());
    oracle.invoked(2);
    oracle.acknowledged(2);
    oracle.read(1);
    assert!(oracle.is_contradicted(), "overwritten data came back");
}
