//! The conditions of hosts: their paths, their refused logins and their credentials.

use std::time::Duration;

use super::MAX_HOST_ALERTS;
use crate::attention::Kind;
use crate::facts::Facts;
use crate::observations::SinglePath;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_node::sessions::{RefusedLogin, Validity};
use gemel_node::volume_access::volume_access;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};

impl Facts {
    pub(super) fn host_alerts(&self) -> Vec<Attention> {
        let single = self.single_paths().filter(|path| !self.state.is_single_path_accepted(&path.host));
        let single = single.map(|SinglePath { host, node, volumes, lasted }| {
            let severity = if *lasted < MAX_LOGIN_TIME { Severity::Info } else { Severity::Warning };
            let message = message!("status-single-path", host, node, volumes = list(volumes));
            Kind::SinglePath.item(severity, host, message, message!("action-add-path", host))
        });
        let outdated = &self.own.credentials;
        let awaited = self.state.former_chap().iter().filter(|(initiator, former)| {
            former.awaited.contains_key(&self.node) && !outdated.contains_key(initiator.as_str())
        });
        let awaited = awaited.map(|(initiator, _)| self.host_key(initiator.as_str(), Validity::Current));
        let keys =
            outdated.iter().map(|(initiator, validity)| self.host_key(initiator, *validity)).chain(awaited);
        let own = self.refused_hosts().into_iter().chain(keys.take(MAX_HOST_ALERTS));
        single.chain(own.map(|alert| self.own(alert))).collect()
    }

    /// Those that have lasted.
    pub(super) fn single_paths(&self) -> impl Iterator<Item = &SinglePath> {
        self.own.single_paths.iter().filter(|path| path.lasted >= NOTICE_DELAY)
    }

    /// Anyone can fail to log in under any name. So that counts only for a host that has a volume, keeps trying, and is not connected.
    fn refused_hosts(&self) -> Vec<Attention> {
        let node = &self.node;
        let is_persistent = |login: &&RefusedLogin| {
            login.reason.is_none() || login.count >= MIN_REFUSALS && login.age < MAX_RETRY_TIME
        };
        let logins = Vec::from_iter(self.own.refused_logins.iter().filter(is_persistent));
        let volumes = self.state.live_volumes().filter(|_| logins.iter().any(|login| login.reason.is_some()));
        let mut awaited = std::collections::BTreeSet::from_iter(
            volumes.flat_map(|record| volume_access(&self.state, record).allowed),
        );
        self.sessions
            .iter()
            .filter(|session| session.node == *node)
            .for_each(|session| _ = awaited.remove(&session.initiator));
        let mut alerts =
            Vec::from_iter(logins.into_iter().filter_map(|RefusedLogin { initiator, reason, .. }| {
                let host = shown_name(&self.state, initiator);
                let (kind, message, action) = match reason {
                    None => (
                        Kind::HostLimit,
                        message!("status-host-limit", host, node),
                        message!("action-host-limit"),
                    ),
                    Some(_) if !awaited.contains(initiator) => return None,
                    Some([reason, action]) => (
                        Kind::HostRefused,
                        message!("status-host-refused", host, node, reason),
                        action.clone(),
                    ),
                };
                Some(kind.item(Severity::Warning, initiator, message, action))
            }));
        alerts.dedup_by(|one, other| one.about == other.about);
        alerts.truncate(MAX_HOST_ALERTS);
        alerts
    }

    /// With its current credentials, an initiator has not logged in on all paths.
    fn host_key(&self, initiator: &str, validity: Validity) -> Attention {
        let (host, node, action) =
            (shown_name(&self.state, initiator), &self.node, message!("action-host-key"));
        let (severity, message, action) = match validity {
            Validity::Refused => (Severity::Warning, message!("status-host-key-refused", host, node), action),
            Validity::Former => (Severity::Warning, message!("status-host-key-former", host, node), action),
            Validity::Current => (
                Severity::Info,
                message!("status-host-key-awaited", host, node),
                message!("action-host-key-revoke", initiator),
            ),
        };
        Kind::HostKey.item(severity, initiator, message, action)
    }
}

/// An initiator's name, after that of its host if it has one.
pub fn shown_name(state: &ControlState, initiator: &str) -> String {
    let name = initiator.parse().ok().and_then(|initiator| state.host_of(&initiator));
    name.map_or_else(|| initiator.to_owned(), |name| format!("{name} ({initiator})"))
}

/// Hosts log in to their paths one after the other, and need time to return to a restarted node.
const MAX_LOGIN_TIME: Duration = Duration::from_secs(300);
/// How long a host must depend on one node before the status says so.
const NOTICE_DELAY: Duration = Duration::from_secs(3);
const MIN_REFUSALS: u32 = 3;
/// Longer than an initiator waits before it tries again.
const MAX_RETRY_TIME: Duration = Duration::from_secs(300);
