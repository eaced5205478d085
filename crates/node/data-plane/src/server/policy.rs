//! The login policy: authentication, authorization and discovery.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::hosts::Hosts;
use super::portals::Portals;
use super::refusals::Refusals;
use super::targets::{Target, Targets};
use gemel_base::units::VolumeId;
use gemel_iscsi::names::IscsiName;
use gemel_iscsi::policy::{
    Authentication, Authorization, ChapCredential, Credentials, DiscoveredTarget, LoginPolicy, Portal,
};

/// The policy of a node, from its access rules and volumes.
pub struct Policy {
    targets: Rc<Targets>,
    portals: Portals,
    refusals: Rc<Refusals>,
    hosts: Rc<Hosts>,
    /// A random secret that makes CHAP fail for initiators that have no secret and must be rejected.
    impossible: [u8; 32],
}

impl Policy {
    /// The policy for initiators on these portals. `random` must be secret random bytes.
    pub fn new(
        targets: Rc<Targets>,
        portals: Portals,
        refusals: Rc<Refusals>,
        hosts: Rc<Hosts>,
        random: [u8; 32],
    ) -> Self {
        Self { targets, portals, refusals, hosts, impossible: random }
    }
}

impl LoginPolicy for Policy {
    fn former_credentials(&self, initiator: &IscsiName) -> Vec<Credentials> {
        self.targets.access.former_chap(initiator.as_str())
    }

    fn may_be_outdated(&self) -> bool {
        self.targets.access.may_be_outdated.get()
    }

    fn authentication(&self, initiator: &IscsiName, _target: Option<&IscsiName>) -> Authentication {
        let rule = self.targets.access.chap(initiator.as_str());
        let is_refused =
            rule.as_ref().map_or(self.targets.access.require_chap, |rule| rule.secrets.is_none());
        match rule.and_then(|rule| rule.secrets) {
            Some(Credentials { incoming, outgoing }) => Authentication::Chap { incoming, outgoing },
            // Fail like a wrong secret, so as not to reveal which initiators have one.
            None if is_refused => Authentication::Chap {
                incoming: ChapCredential { name: initiator.to_string(), secret: self.impossible.into() },
                outgoing: None,
            },
            None => Authentication::None,
        }
    }

    fn authorize(&self, initiator: &IscsiName, target: &IscsiName, portal: &Portal) -> Authorization {
        // A target that the initiator may not use appears not to exist.
        match self.targets.find(initiator.as_str(), target.as_str()) {
            // Its LUNs may be served by either node.
            Some(Target::Shared(_)) => Authorization::Granted,
            Some(Target::Own(volume)) => {
                // Redirect only if the other node is known to serve; otherwise the nodes could redirect in a loop.
                let moved = self.portals.redirection(portal).filter(|_| volume.unit.is_forwarding());
                // libiscsi cannot begin a login again after CHAP, and an earlier redirection would reveal the target.
                let moved = moved.filter(|_| self.targets.access.chap(initiator.as_str()).is_none());
                if let (Some(_), Ok(reached)) = (&moved, portal.address.parse()) {
                    self.hosts.note_redirection((initiator.to_string(), volume.id), reached);
                }
                moved.map_or(Authorization::Granted, Authorization::Moved)
            }
            None => Authorization::NotFound,
        }
    }

    fn targets(&self, initiator: &IscsiName, portal: &Portal) -> Vec<DiscoveredTarget> {
        let Targets { volumes, access, .. } = &*self.targets;
        let shared = access.targets.borrow();
        let shared: Vec<_> =
            shared.iter().filter(|(_, target)| target.members.contains(initiator.as_str())).collect();
        // The own target of a LUN still accepts the host, so that it can change over by multipath, but is not offered.
        let luns = shared
            .iter()
            .flat_map(|(_, target)| target.luns.iter().chain(&target.elsewhere))
            .map(|(_, id)| id);
        let luns: BTreeSet<&VolumeId> = luns.collect();
        let may_use =
            |volume: VolumeId| !luns.contains(&volume) && access.may_use(initiator.as_str(), volume);
        let own = self.portals.own(portal);
        let here = volumes.all().into_iter().filter(|volume| may_use(volume.id));
        let mut found: BTreeMap<VolumeId, (String, Vec<Portal>)> =
            here.map(|volume| (volume.id, (volume.target(), own.clone()))).collect();
        let elsewhere = self.portals.elsewhere(portal);
        for target in elsewhere.targets.into_iter().filter(|target| may_use(target.volume)) {
            // This node may have just started, and not export the volume yet.
            let own = if target.is_on_both { own.clone() } else { Vec::new() };
            let (_, portals) = found.entry(target.volume).or_insert((target.name, own));
            portals.extend_from_slice(&elsewhere.portals);
        }
        // Target names are built from validated names, so they are all valid.
        let target = |(name, portals): (String, _)| {
            IscsiName::new(&name).ok().map(|name| DiscoveredTarget { name, portals })
        };
        let both = [own, elsewhere.portals].concat();
        let shared = shared.iter().map(|(name, _)| (name.to_string(), both.clone()));
        let targets: Vec<_> = shared.chain(found.into_values()).filter_map(target).collect();
        if targets.is_empty() {
            self.refusals.report_empty_discovery(initiator.as_str(), &portal.address);
        }
        targets
    }
}
