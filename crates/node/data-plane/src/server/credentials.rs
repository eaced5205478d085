//! A host's secrets in the forms of both protocols, and whether those of a session would still be accepted.

use super::Server;
use gemel_base::dhchap_key::DhchapKey;
use gemel_iscsi::policy::Credentials;
use gemel_iscsi::sessions::ConnectionId;
use gemel_node::sessions::Validity;
use gemel_nvme::authentication::Keys;

impl Server {
    /// The validity of the credentials that a session has used.
    pub(super) fn validity(&self, connection: ConnectionId, initiator: &str) -> Validity {
        let access = &self.targets.access;
        let Some(rule) = access.chap(initiator) else {
            return if access.require_chap { Validity::Refused } else { Validity::Current };
        };
        let Some(present) = rule.secrets else { return Validity::Refused };
        let accepted = [present].into_iter().chain(access.former_chap(initiator));
        if let Some((_, queue)) = self.admin_queues.borrow().get(&connection) {
            let texts = |keys: Keys| (keys.host.to_text(), keys.controller.map(|key| key.to_text()));
            // Without a usable key, Connect fails before any former one is tried.
            return validity(queue.used_keys().map(texts), accepted.map_while(for_nvme).map(texts));
        }
        let pair = |credentials: Credentials| (credentials.incoming, credentials.outgoing);
        let used =
            self.attachments.borrow().get(&connection).and_then(|attachment| attachment.credentials.clone());
        validity(used.map(pair), accepted.map(pair))
    }
}

/// `None` unless all are keys.
pub(super) fn for_nvme(secrets: Credentials) -> Option<Keys> {
    let controller = match secrets.outgoing {
        Some(outgoing) => Some(DhchapKey::parse(&outgoing.secret)?),
        None => None,
    };
    Some(Keys { host: DhchapKey::parse(&secrets.incoming.secret)?, controller })
}

/// As in a login, the first match of the host's secret selects the target's.
fn validity<S: PartialEq>(
    used: Option<(S, Option<S>)>,
    accepted: impl Iterator<Item = (S, Option<S>)>,
) -> Validity {
    let Some((host, target)) = used else { return Validity::Refused };
    let selected = accepted.enumerate().find(|(_, rule)| rule.0 == host);
    match selected.filter(|(_, rule)| target.is_none() || rule.1 == target) {
        Some((0, _)) => Validity::Current,
        Some(_) => Validity::Former,
        None => Validity::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_of_the_target_counts_only_if_the_host_checks_it() {
        let of = |used| validity(used, [(2, Some(21)), (2, Some(20)), (1, Some(10))].into_iter());
        assert_eq!([Some((2, Some(21))), Some((2, None))].map(of), [Validity::Current; 2]);
        assert_eq!([Some((1, Some(10))), Some((1, None))].map(of), [Validity::Former; 2]);
        assert_eq!([Some((2, Some(20))), Some((3, None)), None].map(of), [Validity::Refused; 3]);
    }
}
