//! What a change or a failure would do: the difference between the facts after it and the facts now.
//!
//! No call is compared with another feature. A call says what it changes and what its [`Purpose`] is, and [`Purpose::verdict`] decides.

mod comparison;
mod consequence;

use std::sync::Arc;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::{Command, ControlState, Rejection};

use self::consequence::Case;
pub use self::consequence::{Consequence, Effect};
use crate::facts::Facts;
use crate::failure::Failure;

/// What is about to happen.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub enum Change {
    /// These commands are applied to the control state.
    Commands(Vec<Command>),
    Move(VolumeId, NodeName),
    /// These parts fail, or are switched off.
    #[serde(skip)]
    Fail(Vec<Failure>),
    /// A node's pool shrinks to this capacity in bytes.
    Shrink(NodeName, u64),
    /// This many bytes are written to the pool of this node, or else of each.
    Write(Option<NodeName>, u64),
    /// Each of these volumes takes this many more bytes, in its pools and of its quota.
    Grow(Vec<(VolumeId, u64)>),
}

impl Change {
    /// The part of it that takes space, if any. It has no secrets.
    pub fn claim(&self) -> Option<Self> {
        match self {
            Self::Commands(commands) => {
                let mut all = Vec::from_iter(commands.iter().flat_map(|command| match command {
                    Command::Batch(commands) => commands.as_slice(),
                    command => std::slice::from_ref(command),
                }));
                all.iter().find(|command| takes_space(command))?;
                all.retain(|command| takes_space(command) || matches!(command, Command::CreateVolume { .. }));
                Some(Self::Commands(all.into_iter().cloned().collect()))
            }
            Self::Shrink(..) => Some(self.clone()),
            Self::Write(..) | Self::Grow(_) | Self::Move(..) | Self::Fail(_) => None,
        }
    }

    /// Whether its consequences may depend on more than the control state. Asking both nodes would slow the commonest calls.
    pub fn needs_reports(&self, state: &ControlState) -> bool {
        match self {
            Self::Commands(commands) => commands.iter().any(|command| needs_reports(state, command)),
            Self::Move(..) | Self::Fail(_) | Self::Write(..) | Self::Grow(_) | Self::Shrink(..) => true,
        }
    }
}

fn takes_space(command: &Command) -> bool {
    match command {
        Command::SetVolumeLimits { limits, .. } => limits.reserved_bytes > 0,
        Command::Redundancy(RedundancyCommand::Set { redundancy, .. }) => *redundancy == Redundancy::Mirrored,
        command => matches!(command, Command::UndeleteVolume { .. }),
    }
}

fn needs_reports(state: &ControlState, command: &Command) -> bool {
    let is_in_use = |volume| state.volume_by_key(volume).is_some_and(|record| !record.access.is_empty());
    match command {
        Command::Batch(commands) => commands.iter().any(|command| needs_reports(state, command)),
        Command::SetVolumeLimits { limits, .. } => limits.reserved_bytes > 0 || limits.quota_bytes > 0,
        // An entry of an access list may replace or override another.
        Command::AllowInitiator { volume, .. }
        | Command::AllowReading { volume, .. }
        | Command::Hosts(HostCommand::Map { volume, .. }) => is_in_use(volume),
        // A policy that comes back takes over the snapshots that it has left.
        Command::DescribeVolume { volume, labels, .. } => state.volume_by_key(volume).is_some_and(|record| {
            let mut after = record.clone();
            after.labels.extend(labels.clone());
            state
                .policies_of(&after)
                .any(|(_, policy)| !policy.rules.schedules.is_empty() && !policy.covers(record))
        }),
        Command::CreateVolume { .. }
        | Command::CloneVolume { .. }
        | Command::KeepLabels(_)
        | Command::RenameVolume { .. }
        | Command::ResizeVolume { .. }
        | Command::Hosts(HostCommand::CheckExclusive { .. } | HostCommand::CheckReleased { .. })
        | Command::Hosts(HostCommand::SetFormatting { .. }) => false,
        _ => true,
    }
}

/// A pool that cannot hold what a change needs, even if everything gives way that can.
pub struct Shortage {
    pub node: NodeName,
    /// With the unused reservations.
    pub needed_bytes: u64,
    pub free_bytes: u64,
}

impl Facts {
    /// The pools that a change does not fit into. Nobody can accept that. Only pools that are [known](Self::knows_space) count.
    ///
    /// # Errors
    /// If the control state rejects the change.
    pub fn shortages(&self, change: &Change) -> Result<Vec<Shortage>, Rejection> {
        let after = self.after(change)?;
        let shortage = |node: &NodeName| {
            let (now, then, pool) = (self.forecast(node), after.forecast(node), self.pool(node)?);
            let needed_bytes = then.promised_bytes.saturating_sub(now.used_bytes);
            let free_bytes = pool.capacity_bytes.saturating_sub(now.used_bytes.max(pool.used_bytes));
            let is_short = then.promised_bytes > now.promised_bytes && needed_bytes > free_bytes;
            is_short.then(|| Shortage { node: node.clone(), needed_bytes, free_bytes })
        };
        Ok(self.nodes.keys().filter_map(shortage).collect())
    }

    /// The consequences of a change, the worst first.
    ///
    /// # Errors
    /// If the control state rejects it.
    pub fn impact(&self, change: &Change) -> Result<Vec<Consequence>, Rejection> {
        Ok(comparison::compare(self, &self.after(change)?, change))
    }

    /// Takes the claims of the other node as granted. One that is rejected has been applied already, or never will be.
    pub fn grant_claims_except(&mut self, own: &NodeName) {
        let others = self.nodes.iter().filter(|(node, _)| *node != own);
        self.grant(Vec::from_iter(others.flat_map(|(_, other)| other.claims.clone())));
    }

    /// Takes these claims as granted.
    pub fn grant(&mut self, claims: impl IntoIterator<Item = Change>) {
        for claim in claims {
            if let Ok(after) = self.after(&claim) {
                *self = after;
            }
        }
    }

    fn after(&self, change: &Change) -> Result<Self, Rejection> {
        let mut after = self.clone();
        match change {
            Change::Commands(commands) => {
                let state = Arc::make_mut(&mut after.state);
                commands.iter().try_for_each(|command| {
                    state.apply(state.applied_index() + 1, command.clone()).map(drop)
                })?;
            }
            Change::Move(volume, node) => after.moved = Some((*volume, node.clone())),
            Change::Fail(failures) => failures.iter().for_each(|failure| after.fail(failure)),
            Change::Write(only, bytes) => {
                let written =
                    after.nodes.iter_mut().filter(|(node, _)| only.as_ref().is_none_or(|only| only == *node));
                written
                    .filter_map(|(_, node)| node.pool.as_mut())
                    .for_each(|pool| pool.incoming_bytes = *bytes);
            }
            Change::Grow(volumes) => {
                for (id, bytes) in volumes {
                    let record = self.state.volume_by_id(*id).ok_or(Rejection::NoSuchVolumeId(*id))?;
                    let copies = after.nodes.iter_mut().filter(|(node, _)| {
                        record.redundancy == Redundancy::Mirrored || **node == record.primary
                    });
                    for pool in copies.filter_map(|(_, node)| node.pool.as_mut()) {
                        pool.incoming_bytes += *bytes;
                        *pool.counted_bytes.entry(*id).or_default() += *bytes;
                        *pool.data_bytes.entry(*id).or_default() += *bytes;
                    }
                }
            }
            Change::Shrink(node, bytes) => {
                after.pool_mut(node).into_iter().for_each(|pool| pool.capacity_bytes = *bytes)
            }
        }
        Ok(after)
    }

    /// What the other node could not serve without this one, although it is in sync.
    pub fn dependence_on(&self, node: &NodeName) -> Option<gemel_message::Message> {
        let impact = self.impact(&Change::Fail(vec![Failure::Shutdown(node.clone())])).ok()?;
        Some(
            impact
                .iter()
                .find(|consequence| matches!(consequence.case, Case::WithoutSource(_)))?
                .message(None),
        )
    }

    /// The volumes that are in sync on both nodes, and would still go offline if this one were shut down.
    pub fn not_taken_over(&self, node: &NodeName) -> Vec<String> {
        let impact = self.impact(&Change::Fail(vec![Failure::Shutdown(node.clone())])).unwrap_or_default();
        let offline = impact
            .iter()
            .filter(|consequence| consequence.case == Case::Offline)
            .flat_map(|consequence| &consequence.volumes);
        offline.filter(|record| record.in_sync.len() == 2).map(|record| record.name.to_string()).collect()
    }

    /// Whether a node may by itself give up one of its disks for a spare: its pool has all its parity, and nothing is lost.
    pub fn may_retire(&self, node: &NodeName, disk: &str) -> bool {
        let is_whole = self
            .pool(node)
            .is_some_and(|pool| !pool.is_offline && pool.disks.iter().all(|disk| disk.is_whole));
        let impact = self.impact(&Change::Fail(vec![Failure::Disk(node.clone(), disk.to_owned())]));
        is_whole
            && impact.is_ok_and(|all| {
                all.iter().all(|consequence| matches!(consequence.case, Case::LessParity(..)))
            })
    }
}

/// The effects that a call may have without being confirmed.
#[derive(Clone, Copy, Debug)]
pub struct Purpose {
    /// What it is for. It says nothing of these.
    pub intends: &'static [Effect],
    /// The losses that its description announces. It goes ahead, and names them.
    pub accepts: &'static [Effect],
    /// Whether it goes ahead although other volumes give way to it.
    pub may_shed: bool,
}

/// What happens to a call that has a consequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It is carried out.
    GoesAhead,
    /// It is carried out, and its reply names the consequence.
    Warns,
    /// It is refused until the loss is accepted.
    Stops,
}

impl Purpose {
    /// A call that is meant to take nothing away.
    pub const HARMLESS: Self = Self::to(&[]);
    /// A call that removes, stops or disconnects something, and has a confirmation of its own where that is needed.
    pub const REMOVES: Self = Self { may_shed: true, ..Self::to(&Effect::ALL) };
    /// A call that removes a lost member. The volumes that only it has are not its purpose.
    pub const REMOVES_MEMBER: Self = Self::to(&[
        Effect::DeletedVolume,
        Effect::RecoveryPoints,
        Effect::Service,
        Effect::HostPath,
        Effect::Space,
        Effect::Mirror,
        Effect::Parity,
        Effect::Failover,
        Effect::Protection,
        Effect::ThirdSite,
    ]);
    /// A call that stops a node. It has checks of its own for the volumes, but the hosts are not its purpose.
    pub const STOPS_NODE: Self = Self::to(&[
        Effect::Data,
        Effect::DeletedVolume,
        Effect::RecoveryPoints,
        Effect::Service,
        Effect::Space,
        Effect::Mirror,
        Effect::Parity,
        Effect::Failover,
        Effect::Protection,
        Effect::ThirdSite,
    ]);
    /// A call that sets how volumes are protected.
    pub const SETS_PROTECTION: Self = Self::to(&[Effect::RecoveryPoints, Effect::Protection]);
    /// A call that assigns a name or a quota, to which a deleted volume of that name or the volume's own recovery points give way.
    pub const ASSIGNS: Self =
        Self { accepts: &[Effect::DeletedVolume, Effect::RecoveryPoints, Effect::Space], ..Self::HARMLESS };
    /// A call that changes who may access what. It names the hosts that lose a volume.
    pub const SETS_ACCESS: Self = Self { accepts: &[Effect::HostPath], ..Self::HARMLESS };

    /// A call that makes replicas the volumes in use. It withdraws a rehearsal's clones, and must work after any disaster.
    pub const PROMOTES: Self = Self { accepts: &Effect::ALL, may_shed: true, ..Self::SETS_PROTECTION };

    /// A call that replaces the contents of volumes. It waits or fails by itself if they do not fit.
    pub const RESTORES: Self = Self { accepts: &[Effect::Space], ..Self::to(&[Effect::Data]) };

    /// A call that is meant to have these effects.
    pub const fn to(intends: &'static [Effect]) -> Self {
        Self { intends, accepts: &[], may_shed: false }
    }

    /// Whether no consequence could stop it, or be named in its reply.
    pub fn intends_all(self) -> bool {
        self.intends == Effect::ALL
    }

    /// The verdict on one consequence. What a full pool takes from other volumes is no call's purpose, nor what a new schedule
    /// takes from a former one.
    pub fn verdict(self, consequence: &Consequence) -> Verdict {
        let is_incidental = matches!(
            consequence.case,
            Case::PurgedForSpace(_) | Case::PointsShed(_) | Case::Overfull(..) | Case::LeftSnapshotsExpire
        );
        let is_unasked = is_incidental && !self.may_shed;
        match is_unasked || consequence.case == Case::Widened {
            true => Verdict::Stops,
            false => self.verdict_on(consequence.effect()),
        }
    }

    pub(crate) fn verdict_on(self, effect: Effect) -> Verdict {
        match effect {
            _ if self.intends.contains(&effect) => Verdict::GoesAhead,
            _ if effect.is_loss() && !self.accepts.contains(&effect) => Verdict::Stops,
            _ => Verdict::Warns,
        }
    }
}

impl Verdict {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::GoesAhead => "goes-ahead",
            Self::Warns => "warns",
            Self::Stops => "stops",
        }
    }
}
