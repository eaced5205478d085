//! Holds the floating addresses while this node is the chosen one or stands in for it, and ends their sessions before it releases them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{Mirrored, RefuseAt};
use crate::floating::vacancy::Vacancy;
use crate::floating::{FloatingAddresses, is_chosen};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::ControlState;
use gemel_node::config::floating::FloatingConfig;
use gemel_peer::quorum::clock_ms;

/// The floating addresses and their state.
pub(super) struct Floating {
    addresses: FloatingAddresses,
    vacancy: Vacancy,
    refuse_at: RefuseAt,
    /// When sessions began to be rejected, in preparation for releasing the addresses.
    refusing_since: Option<Instant>,
}

impl Mirrored {
    /// Enables floating addresses. Hosts connect to them at `port`.
    pub(crate) fn hold_floating(&self, config: FloatingConfig, port: u16, refuse_at: RefuseAt) {
        let vacancy = Vacancy::new(config.addresses.iter().map(|address| SocketAddr::new(address.ip, port)));
        let addresses = FloatingAddresses::new(config);
        *self.floating.borrow_mut() = Some(Floating { addresses, vacancy, refuse_at, refusing_since: None });
    }

    pub(super) fn tick_floating(&self, state: &ControlState) {
        if let Some(floating) = &mut *self.floating.borrow_mut() {
            let serves = || self.luns.known.borrow().keys().any(|volume| self.node.may_serve(*volume));
            // A node that may not serve may have a stale state, in which case the other node may be the chosen one.
            let has_lease = self.quorum.lease().is_held(clock_ms(), self.seen_index.get());
            let is_chosen = is_chosen(state, &self.own);
            // A lost node stays the chosen one if most volumes could not fail over.
            let may_stand_in = !is_chosen
                && (has_lease || floating.vacancy.is_vacant())
                && !self.can_peer_serve()
                && serves();
            floating.vacancy.tick(may_stand_in, Instant::now());
            let may_hold = (has_lease || serves())
                && !self.is_leaving.get()
                && (is_chosen || floating.vacancy.is_vacant());
            if !may_hold && floating.addresses.are_held() {
                // End the sessions while the address is still up, so that hosts notice.
                let refusing_since = *floating.refusing_since.get_or_insert_with(|| {
                    (floating.refuse_at)(&floating.addresses.addresses());
                    Instant::now()
                });
                if refusing_since.elapsed() < RELEASE_DELAY {
                    return;
                }
            }
            if may_hold && floating.refusing_since.take().is_some() {
                (floating.refuse_at)(&[]);
            }
            floating.addresses.tick(may_hold, Instant::now());
        }
    }

    fn can_peer_serve(&self) -> bool {
        let status = self.quorum.status();
        let peer = status.peers.iter().find(|peer| peer.name == self.peer);
        status.view.is_told_of_other_node
            || peer.is_some_and(|peer| peer.is_reachable && peer.store == StoreHealth::Well)
    }
}

/// How long floating addresses stay up for the last packets to hosts.
const RELEASE_DELAY: Duration = Duration::from_millis(20);
