//! A change of the replication records while it is planned. The acts of [`crate::roles`] are synchronous functions of a [`Draft`],
//! so they change nothing by themselves.
//!
//! An act that lacks a finding fails with [`FailureKind::Unanswered`]. Whoever plans it then makes the inquiries, and runs it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::admission::refused;
use super::frame::{Control, Holding, Intent, Offer};
use super::records::{Group, MAX_ATTEMPTS, swapped};
use super::sender::{offer_of, too_old};
use super::{Event, Failure, FailureKind, PolicyGroup, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, RemoteName};
use gemel_cluster::state::replication::Replication;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, message};

/// The plan of an administrator's call, or of a step that a [`Replicator`] takes by itself.
pub trait Draft {
    /// The state after the commands so far.
    fn state(&self) -> Arc<ControlState>;
    fn node(&self) -> &NodeName;
    fn now_ms(&self) -> u64;
    /// A random number that is the same each time that the act runs.
    fn seed(&self) -> u64;
    /// The groups that the policies replicate.
    fn policy_groups(&self) -> Vec<PolicyGroup>;
    /// Adds commands, unless the state rejects one.
    fn apply(&mut self, commands: Vec<Command>) -> Result<(), Failure>;
    /// Adds an event, which is logged after the commit.
    fn log(&mut self, volume: VolumeId, event: Event);
    /// Makes an inquiry that changes nothing.
    fn inquire(&mut self, inquiry: Inquiry) -> Result<Finding, Failure>;
    /// Makes one that does, just before the commit. It counts as successful until then.
    fn prepare(&mut self, inquiry: Inquiry) -> Result<(), Failure>;
}

/// What an act needs of a remote, or of the volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inquiry {
    /// Refuses if hosts or an import use one of these volumes.
    CheckUnused(BTreeSet<VolumeId>),
    PointTimes(VolumeId),
    Offer(VolumeId, RemoteName, Box<Offer>),
    DiscardCopy(VolumeId),
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, Default)]
pub struct Finding {
    /// When each recovery point arrived, oldest first.
    pub times_ms: Vec<u64>,
    /// What the remote has, if the offer has asked for that.
    pub holding: Option<Holding>,
}

impl dyn Draft + '_ {
    /// A new number for the group or the job of this volume. Each `purpose` has its own.
    pub(crate) fn random(&self, purpose: &str, volume: VolumeId) -> u64 {
        let digest = Sha256::digest(format!("{} {purpose} {}", self.seed(), volume.0));
        u64::from_le_bytes(digest.first_chunk().copied().unwrap_or_default())
    }

    /// Changes the records of these volumes, together with the commands that `change` returns.
    pub(crate) fn modify<T>(
        &mut self,
        volumes: impl IntoIterator<Item = VolumeId>,
        change: impl FnOnce(&ControlState, &mut Group) -> Result<(T, Vec<Command>), Failure>,
    ) -> Result<T, Failure> {
        let (result, commands) = swapped(&self.state(), None, volumes.into_iter().collect(), change)?;
        self.apply(commands).map(|()| result)
    }

    pub(crate) fn check_unused(&mut self, volumes: BTreeSet<VolumeId>) -> Result<(), Failure> {
        if volumes.is_empty() { Ok(()) } else { self.inquire(Inquiry::CheckUnused(volumes)).map(drop) }
    }

    /// Asks the remote whether it would take a volume, and what it has of it.
    pub(crate) fn ask(&mut self, record: &VolumeRecord, own: &Replication) -> Result<Holding, Failure> {
        let finding = self.inquire(self.offer(record, own, Intent::Check))?;
        finding.holding.ok_or_else(|| too_old(&own.remote))
    }

    pub(crate) fn offer(&self, record: &VolumeRecord, own: &Replication, intent: Intent) -> Inquiry {
        Inquiry::Offer(record.id, own.remote.clone(), Box::new(offer_of(&self.state(), record, own, intent)))
    }
}

impl<S: Site> Replicator<S> {
    /// Plans an act, and applies its commands. It is planned again if the records have changed meanwhile.
    ///
    /// # Errors
    /// Those of the act.
    pub async fn perform<T>(&self, act: impl Fn(&mut dyn Draft) -> Result<T, Failure>) -> Result<T, Failure> {
        let (mut findings, seed, mut attempts) = (Vec::new(), self.runtime.random(), 0);
        loop {
            let (commands, events, open, preparations) = Default::default();
            let (site, state) = (&self.site, self.site.shared_state());
            let mut draft =
                Step { site, state, seed, findings: &findings, commands, events, open, preparations };
            let result = act(&mut draft);
            let Step { commands, events, open, preparations, .. } = draft;
            let due = match result {
                Err(failure) if failure.kind == FailureKind::Unanswered => open,
                Ok(_) if !preparations.is_empty() => preparations,
                Ok(result) => match Box::pin(self.commit(commands)).await {
                    Err(failure) if failure.kind == FailureKind::Stale && attempts < MAX_ATTEMPTS => {
                        attempts += 1;
                        self.back_off().await;
                        continue;
                    }
                    applied => {
                        applied?;
                        events.into_iter().for_each(|(volume, event)| self.site.log(volume, event));
                        return Ok(result);
                    }
                },
                Err(failure) => return Err(failure),
            };
            for inquiry in due {
                let finding = Box::pin(self.inquire(inquiry.clone())).await;
                let is_cut_off = finding.as_ref().is_err_and(|failure| failure.kind == FailureKind::Link);
                findings.push((inquiry, finding));
                if is_cut_off {
                    break;
                }
            }
        }
    }

    /// Makes an inquiry.
    ///
    /// # Errors
    /// If it is refused.
    pub async fn inquire(&self, inquiry: Inquiry) -> Result<Finding, Failure> {
        let mut finding = Finding::default();
        match inquiry {
            Inquiry::CheckUnused(volumes) => {
                if let Some(used) = self.site.in_use(&volumes).await?.first() {
                    let volume = self.site.state(|state| crate::switch::names(state, [used]));
                    return Err(refused(message!("replica-in-use", volume)));
                }
            }
            Inquiry::PointTimes(volume) => finding.times_ms = self.site.recovery_point_times(volume).await?,
            Inquiry::DiscardCopy(copy) => drop(self.discard_copy(copy).await?),
            Inquiry::Offer(volume, remote, offer) => {
                // A remote pair may have to move the incoming copy that a reversal creates.
                let deadline = self.after(if offer.intent == Intent::Reverse { REVERSAL_SECONDS } else { 0 });
                let answer = loop {
                    match self.send_offer(volume, &remote, (*offer).clone()).await {
                        Err(failure)
                            if failure.kind == FailureKind::Elsewhere && self.runtime.now() < deadline =>
                        {
                            self.runtime.sleep(self.second / 4).await;
                        }
                        answered => break answered?.1,
                    }
                };
                if let Control::Holds(holding) = answer {
                    finding.holding = Some(holding);
                }
            }
        }
        Ok(finding)
    }
}

/// The draft of a step that a replicator takes by itself.
struct Step<'a, S> {
    site: &'a S,
    state: Arc<ControlState>,
    seed: u64,
    findings: &'a [(Inquiry, Result<Finding, Failure>)],
    commands: Vec<Command>,
    events: Vec<(VolumeId, Event)>,
    open: Vec<Inquiry>,
    preparations: Vec<Inquiry>,
}

impl<S> Step<'_, S> {
    fn finding(&self, inquiry: &Inquiry) -> Option<Result<Finding, Failure>> {
        self.findings.iter().find(|(known, _)| known == inquiry).map(|(_, finding)| finding.clone())
    }
}

impl<S: Site> Draft for Step<'_, S> {
    fn state(&self) -> Arc<ControlState> {
        self.state.clone()
    }

    fn node(&self) -> &NodeName {
        self.site.node()
    }

    fn now_ms(&self) -> u64 {
        self.site.clocks().unix_ms
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn policy_groups(&self) -> Vec<PolicyGroup> {
        self.site.policy_groups(&self.state)
    }

    fn apply(&mut self, commands: Vec<Command>) -> Result<(), Failure> {
        let state = Arc::make_mut(&mut self.state);
        state.apply(state.applied_index() + 1, Command::Batch(commands.clone()))?;
        self.commands.extend(commands);
        Ok(())
    }

    fn log(&mut self, volume: VolumeId, event: Event) {
        self.events.push((volume, event));
    }

    fn inquire(&mut self, inquiry: Inquiry) -> Result<Finding, Failure> {
        self.finding(&inquiry).unwrap_or_else(|| {
            self.open.push(inquiry);
            Err(FailureKind::Unanswered.because(Message::default()))
        })
    }

    fn prepare(&mut self, inquiry: Inquiry) -> Result<(), Failure> {
        let finding = self.finding(&inquiry);
        self.preparations.extend(finding.is_none().then_some(inquiry));
        finding.transpose().map(drop)
    }
}

/// The results of all `items`, or the first failure. None is skipped, so that their inquiries are made in one round.
///
/// # Errors
/// The first.
pub fn all<T, E>(items: impl IntoIterator<Item = Result<T, E>>) -> Result<Vec<T>, E> {
    Vec::from_iter(items).into_iter().collect()
}

const REVERSAL_SECONDS: u32 = 15;
