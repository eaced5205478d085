//! Answers a logical unit's questions about ALUA: whether this node may serve, and moves that hosts request.

use std::rc::Weak;
use std::time::Duration;

use futures::future::LocalBoxFuture;

use super::Mirrored;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_scsi::asymmetric_access::{AccessAuthority, ActivationFailed};

/// Decides on access to a mirrored volume's logical unit.
pub(super) struct Authority {
    pub(super) own_group: u16,
    pub(super) volume: VolumeId,
    pub(super) is_moved_by_hosts: bool,
    pub(super) mirrored: Weak<Mirrored>,
}

impl AccessAuthority for Authority {
    fn is_local(&self, portal_group: u16) -> bool {
        portal_group == self.own_group
    }

    fn may_serve(&self) -> bool {
        self.mirrored.upgrade().is_some_and(|mirrored| mirrored.node.may_serve(self.volume))
    }

    fn is_movable(&self) -> bool {
        true
    }

    fn is_moved_by_hosts(&self) -> bool {
        self.is_moved_by_hosts
    }

    fn activate(&self, portal_group: u16) -> LocalBoxFuture<'_, Result<(), ActivationFailed>> {
        let failed = |why: Message| Err(ActivationFailed(why.to_string()));
        Box::pin(async move {
            let Some(mirrored) = self.mirrored.upgrade() else {
                return failed(message!("activation-node-stopping"));
            };
            if portal_group == self.own_group {
                return match self.may_serve() {
                    true => Ok(()),
                    false => failed(message!("activation-not-primary")),
                };
            }
            if !mirrored.node.hand_over(self.volume, message!("move-reason-host")) {
                return failed(message!("activation-not-in-sync"));
            }
            let moved = |state: &ControlState| {
                let record = state.volume_by_id(self.volume);
                record.is_none_or(|record| record.primary != mirrored.own)
            };
            match mirrored.quorum.state_becomes(MOVE_TIMEOUT, moved).await {
                true => Ok(()),
                false => failed(message!("activation-timed-out")),
            }
        })
    }
}

/// How long a host waits for a move that it has requested.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);
