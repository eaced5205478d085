//! The oracles for a host's paths: a write that its host has given up never lands on that host's newer data (I26), and a node
//! that cannot complete a command answers it in time.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::oracle::{Kind, Operation};
use super::room::Incarnation;
use super::{Cluster, NAMES};
use gemel_base::runtime::Runtime;
use gemel_cluster::lease::StoreHealth;

/// The writes that hosts have given up and not yet overwritten, each with the number of the newest command at that time.
#[derive(Default)]
pub(super) struct Abandoned(RefCell<Vec<(Rc<Operation>, u64)>>);

impl Cluster {
    /// Records that a host has given up a write: it was refused, or the host has closed its path.
    pub(super) fn abandon(&self, operation: &Rc<Operation>) {
        self.abandoned.0.borrow_mut().push((operation.clone(), self.oracle.last_number()));
    }

    /// Checks a write that reaches the device of the current service period.
    pub(super) fn check_paths(&self, write: &Operation, period: u64) {
        if write.is_overwritten.get() {
            self.fail(format!("an abandoned write follows its host's newer one (I26): {write:?}"));
        }
        let is_overwritten = |(old, newest): &mut (Rc<Operation>, u64)| {
            (old.host, old.volume) == (write.host, write.volume)
                && *newest < write.number
                && old.first < write.first + write.count
                && write.first < old.first + old.count
        };
        for (old, _) in self.abandoned.0.borrow_mut().extract_if(.., is_overwritten) {
            old.is_overwritten.set(true);
            if old.uses.get() > 0 && old.is_in_period(period) {
                self.fail(format!("{write:?} may overtake its host's abandoned write (I26): {old:?}"));
            }
        }
    }
}

impl Incarnation {
    /// Runs as long as a command does. Fails the run if the node holds it although it cannot complete it.
    pub(super) async fn watch_answer_time(&self, operation: &Operation) {
        let mut held = Duration::ZERO;
        // A change of reservations waits for the quorum, and not for this node's disks.
        if operation.kind == Kind::Other {
            return std::future::pending().await;
        }
        loop {
            self.world.sleep(LOOK).await;
            let Some(unit) = self.data().and_then(|data| data.unit(operation.volume)) else { break };
            let is_able = match unit.has_device() {
                true => unit.serves() && self.member.store.get() != StoreHealth::Stuck,
                false => unit.is_forwarding(),
            };
            held = if is_able { Duration::ZERO } else { held + LOOK };
            if held > unit.answer_time() + MARGIN {
                let node = NAMES[self.index];
                self.cluster.fail(format!("{node} does not answer what it cannot complete: {operation:?}"));
            }
        }
        std::future::pending().await
    }
}

const LOOK: Duration = Duration::from_millis(2);
/// The rest of the three seconds, in simulated time.
const MARGIN: Duration = Duration::from_millis(5);
