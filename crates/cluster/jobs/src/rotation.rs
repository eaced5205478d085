//! A member's steps in [replacing the CA](gemel_cluster::state::authority). The witness takes them too, so they need no [`crate::Node`].

use crate::{Job, JobKind, Remedy};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::authority::{AuthorityCommand, Grant, Issued, Offer, Progress, Rotation, Step};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;

/// The result of work on keys.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A member's keys. Each change can be repeated.
pub trait KeyDirectory {
    /// The generation of the certificate that it presents.
    fn generation(&self) -> Result<u32>;
    /// Its next keys, which the first call creates.
    fn offer(&self) -> Result<Offer>;
    /// On a node, creates the next CA and the members' certificates.
    fn issue(&self, state: &ControlState, rotation: &Rotation) -> Result<Issued>;
    /// Trusts that CA too.
    fn trust(&self, issued: &Issued, grant: &Grant) -> Result<()>;
    /// Presents the new certificate. Without one, only completes a switch that was interrupted.
    fn switch(&self, grant: Option<&Grant>) -> Result<()>;
    /// On a node, seals some of the old key's secrets with the new one, or finishes if none is left.
    fn reseal(&self, state: &ControlState) -> Result<AuthorityCommand>;
    /// Whether it still trusts the CA before its own.
    fn has_former(&self) -> bool;
    /// Ends that trust.
    fn forget_former(&self) -> Result<()>;
}

/// Does what `state` asks of a member, and returns what to propose. The state may be older than the member's keys.
pub fn act(keys: &dyn KeyDirectory, member: &NodeName, state: &ControlState) -> Result<Option<Command>> {
    let (own, known) = (keys.generation()?, state.authority());
    let Some(rotation) = &known.rotation else {
        keys.switch(None)?;
        if own == known.generation {
            keys.forget_former()?;
        }
        // A restored cluster has not recorded its generation. A member that is only behind still has the former CA.
        return Ok(
            (own > known.generation && !keys.has_former()).then(|| AuthorityCommand::Finish.toward(own))
        );
    };
    let next = known.generation + 1;
    let Some(progress) = known.due(member, own) else { return Ok(None) };
    let command = take_step(keys, member, (state, rotation), own == next).unwrap_or_else(|error| {
        let failed = Progress { failure: Some(error.to_string()), ..progress.clone() };
        (failed != *progress).then(|| AuthorityCommand::Report(member.clone(), failed))
    });
    Ok(command.map(|command| command.toward(next)))
}

/// The rotation that runs.
pub fn job(state: &ControlState) -> Option<Job> {
    let own = state.authority().rotation.as_ref()?;
    let late = own.members.iter().filter(|(_, member)| member.step == own.step());
    let late = late.map(|(name, member)| {
        member.failure.as_ref().map_or(name.to_string(), |cause| format!("{name} ({cause})"))
    });
    let wait = Some(
        Remedy::LeaveOut.because(message!("job-rotation-waits", members = Vec::from_iter(late).join(", "))),
    );
    let phase = if own.issued.is_some() { "finishing" } else { "preparing" };
    Some(Job { wait, ..Job::new(JobKind::Rotation.on(0, state.authority().generation.into()), "", phase) })
}

fn take_step(
    keys: &dyn KeyDirectory,
    member: &NodeName,
    (state, rotation): (&ControlState, &Rotation),
    has_switched: bool,
) -> Result<Option<AuthorityCommand>> {
    let report = |step, offer| {
        Ok(Some(AuthorityCommand::Report(member.clone(), Progress { step, offer, failure: None })))
    };
    let granted = rotation.issued.as_ref().and_then(|issued| Some((issued, issued.grants.get(member)?)));
    match (rotation.step(), granted) {
        (Step::Offer, _) => report(Step::Trust, Some(keys.offer()?)),
        (Step::Switch, _) if has_switched => keys.switch(None).and(report(Step::Finish, None)),
        (step @ (Step::Trust | Step::Switch), Some((issued, grant))) => {
            if rotation.members[member].offer != Some(keys.offer()?) {
                return Err(message!("rotation-keys-lost").to_string().into());
            }
            keys.trust(issued, grant)?;
            if step == Step::Trust {
                report(Step::Switch, None)
            } else {
                keys.switch(Some(grant)).and(report(Step::Finish, None))
            }
        }
        _ if state.nodes().all(|(node, _)| node != member) => Ok(None),
        (Step::Finish, _) => keys.reseal(state).map(Some),
        _ => Ok(Some(AuthorityCommand::Issue(keys.issue(state, rotation)?))),
    }
}
