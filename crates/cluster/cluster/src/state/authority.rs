//! Replaces the cluster's certificate authority (CA), and every member's key.
//!
//! Each CA has a *generation*; a new cluster's is 0. A member takes the next [`Step`] when all have taken the one before.
//!
//! Invariant: no member presents a certificate of the new CA before all trust it, and the old CA is refused only when all present
//! one. So the members that take part can always connect.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::node::KeyFingerprint;
use super::secret::Secret;
use super::{Category, Command, ControlState, Rejection};
use crate::name::NodeName;
use gemel_message::message;

/// The CA in the control state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthorityState {
    /// Certificates of earlier generations are refused. The members' recorded keys belong to this one.
    pub generation: u32,
    /// The change to the next generation, while it runs.
    pub rotation: Option<Rotation>,
}

/// A change of the CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    /// The members that take part. The others need a join token afterwards.
    pub members: BTreeMap<NodeName, Progress>,
    /// The new certificates, once all members have offered a key.
    pub issued: Option<Issued>,
}

/// How far a member is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Progress {
    /// The step that it has to take next.
    pub step: Step,
    /// Its new keys, after [`Step::Offer`].
    pub offer: Option<Offer>,
    /// Why it could not take the step.
    pub failure: Option<String>,
}

/// What a member does, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Creates its new keys.
    #[default]
    Offer,
    /// Trusts the new CA beside the old one.
    Trust,
    /// Presents its new certificate.
    Switch,
    /// A node seals the secrets with the new key, and ends the rotation.
    Finish,
}

/// A member's new public keys, as SEC 1 points.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Offer {
    /// For its certificate.
    #[serde(with = "super::hexadecimal")]
    pub key: Vec<u8>,
    /// For receiving the CA's key.
    #[serde(with = "super::hexadecimal")]
    pub exchange_key: Vec<u8>,
}

/// The new CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issued {
    /// Its certificate, as PEM.
    pub certificate: String,
    /// The issuing node's side of the key exchange.
    #[serde(with = "super::hexadecimal")]
    pub exchange_key: Vec<u8>,
    /// What each member gets.
    pub grants: BTreeMap<NodeName, Grant>,
}

/// A member's new identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Its certificate, as PEM.
    pub certificate: String,
    pub key: KeyFingerprint,
    /// For a node, the CA's key, sealed for it alone.
    pub authority_key: Option<Secret>,
}

/// A change on the way to one generation. It has no effect on another, and can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AuthorityCommand {
    /// Begins with these members, or goes on with only these.
    Rotate(BTreeSet<NodeName>),
    /// Records a member's progress.
    Report(NodeName, Progress),
    /// Records the new CA, unless the other node was first.
    Issue(Issued),
    /// Replaces sealed secrets, which it names by their text.
    Reseal(BTreeMap<String, String>),
    /// Ends the rotation. Without one, records the generation with which the cluster was restored.
    Finish,
}

impl AuthorityCommand {
    /// The command for `generation`.
    pub fn toward(self, generation: u32) -> Command {
        Command::Authority(generation, Box::new(self))
    }
}

impl AuthorityState {
    /// A member's progress, if its next step is due. Its certificate has `generation`, which may be newer than this state.
    pub fn due(&self, member: &NodeName, generation: u32) -> Option<&Progress> {
        let (rotation, next) = (self.rotation.as_ref()?, self.generation + 1);
        rotation.members.get(member).filter(|progress| {
            progress.step == rotation.step()
                && (generation < next || generation == next && progress.step >= Step::Switch)
        })
    }
}

impl Rotation {
    /// The step that is due.
    pub fn step(&self) -> Step {
        self.members.values().map(|member| member.step).min().unwrap_or_default()
    }
}

impl ControlState {
    /// The CA's generation and rotation.
    pub fn authority(&self) -> &AuthorityState {
        &self.work.authority
    }

    /// Refuses work that needs one CA while there are two.
    pub fn check_not_rotating(&self) -> Result<(), Rejection> {
        match self.authority().rotation {
            Some(_) => Err(Category::Conflict.because(message!("rotation-running"))),
            None => Ok(()),
        }
    }

    /// Returns whether anything may have changed.
    pub(super) fn change_authority(
        &mut self,
        generation: u32,
        command: AuthorityCommand,
    ) -> Result<bool, Rejection> {
        let own = &mut self.work.authority;
        let is_next = own.generation.checked_add(1) == Some(generation);
        match (command, &mut own.rotation) {
            (AuthorityCommand::Finish, None) if generation > own.generation => own.generation = generation,
            _ if !is_next => return Ok(false),
            (AuthorityCommand::Rotate(names), rotation) => {
                let begun = || Rotation {
                    members: names.iter().map(|name| (name.clone(), Progress::default())).collect(),
                    issued: None,
                };
                let mut next = rotation.clone().unwrap_or_else(begun);
                next.members.retain(|name, _| names.contains(name));
                // Only a majority can let the others back in.
                if next.members.len() * 2 <= self.nodes.len() + usize::from(self.witness.is_some()) {
                    return Err(Category::Conflict.because(message!("rotation-needs-majority")));
                }
                *rotation = Some(next);
            }
            (AuthorityCommand::Report(name, progress), Some(rotation)) => {
                let Some(known) = rotation.members.get_mut(&name).filter(|known| known.step <= progress.step)
                else {
                    return Ok(false);
                };
                *known = Progress { offer: known.offer.take().or(progress.offer), ..progress };
            }
            (AuthorityCommand::Issue(issued), Some(Rotation { issued: place @ None, .. })) => {
                *place = Some(issued)
            }
            (AuthorityCommand::Reseal(texts), Some(_)) => self.change_secrets(|(_, secret)| {
                if let Secret::Sealed { sealed } = secret
                    && let Some(text) = texts.get(sealed)
                {
                    sealed.clone_from(text);
                }
            }),
            (AuthorityCommand::Finish, Some(rotation)) if rotation.step() == Step::Finish => {
                let rotation = std::mem::take(rotation);
                *own = AuthorityState { generation, rotation: None };
                self.record_new_keys(rotation);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// A member that was left out keeps its recorded key, for which the new CA has no certificate.
    fn record_new_keys(&mut self, Rotation { members, issued }: Rotation) {
        let grants = issued.into_iter().flat_map(|issued| issued.grants);
        for (name, grant) in grants.filter(|(name, _)| members.contains_key(name)) {
            // The member may have been removed.
            let _ = self.set_key(grant.authority_key.map(|_| name), grant.key, false);
        }
    }
}
