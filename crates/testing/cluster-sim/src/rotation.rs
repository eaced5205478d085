//! Replaces the certificate authority during faults, also without members that are away.
//!
//! A key directory is reduced to the generations of its certificates; `gemel-peer` tests the files. The checks: members that take
//! part always accept each other, every rotation ends, and a member that was left out returns with its data.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use gemel_base::runtime::Runtime;
use gemel_cluster::state::Command;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::authority::{AuthorityCommand, AuthorityState, Grant, Issued, Offer, Rotation};
use gemel_jobs::rotation::{self, KeyDirectory};

use super::room::Incarnation;
use super::{Cluster, NAMES, member_named, micros, name};

/// A member's key directory.
#[derive(Default)]
pub(super) struct Keys {
    /// The generation of the certificate that it presents.
    own: Cell<u32>,
    /// The other generations that it trusts.
    trusted: RefCell<BTreeSet<u32>>,
}

impl Keys {
    fn present(&self, generation: u32) {
        self.trusted.borrow_mut().insert(self.own.replace(generation));
    }
}

/// A certificate is its generation, as text.
impl KeyDirectory for Keys {
    fn generation(&self) -> rotation::Result<u32> {
        Ok(self.own.get())
    }

    fn offer(&self) -> rotation::Result<Offer> {
        Ok(Offer { key: Vec::new(), exchange_key: Vec::new() })
    }

    fn issue(&self, state: &ControlState, rotation: &Rotation) -> rotation::Result<Issued> {
        let next = state.authority().generation + 1;
        let grant = Grant {
            certificate: next.to_string(),
            key: gemel_cluster::state::node::KeyFingerprint(vec![next as u8; 32]),
            authority_key: None,
        };
        Ok(Issued {
            grants: rotation.members.keys().map(|name| (name.clone(), grant.clone())).collect(),
            ..Issued::default()
        })
    }

    fn trust(&self, _: &Issued, grant: &Grant) -> rotation::Result<()> {
        self.trusted.borrow_mut().insert(grant.certificate.parse()?);
        Ok(())
    }

    fn switch(&self, grant: Option<&Grant>) -> rotation::Result<()> {
        Ok(grant
            .map_or(Ok(()), |grant| grant.certificate.parse().map(|generation| self.present(generation)))?)
    }

    fn reseal(&self, _: &ControlState) -> rotation::Result<AuthorityCommand> {
        Ok(AuthorityCommand::Finish)
    }

    fn has_former(&self) -> bool {
        self.trusted.borrow().iter().any(|generation| *generation < self.own.get())
    }

    fn forget_former(&self) -> rotation::Result<()> {
        self.trusted.borrow_mut().retain(|generation| *generation > self.own.get());
        Ok(())
    }
}

impl Incarnation {
    fn keys(&self) -> &Keys {
        &self.cluster.rooms[self.index].keys
    }

    /// Whether this member accepts the certificate of another.
    pub(super) fn accepts(&self, other: &Self) -> bool {
        let (keys, presented) = (self.keys(), other.keys().own.get());
        (presented == keys.own.get() || keys.trusted.borrow().contains(&presented))
            && presented >= self.member.state().authority().generation
    }

    /// Runs until the incarnation ends. It does not wait for its reports, so steps are repeated while those are on their way.
    pub(super) async fn follow_rotations(self: Rc<Self>) {
        let mut generation = self.member.state().authority().generation;
        loop {
            let state = self.member.state();
            let known = state.authority();
            if std::mem::replace(&mut generation, known.generation) < known.generation {
                self.cluster.network.close_connections_of(&self);
            }
            self.world.sleep(micros(500 + self.cluster.random.below(10_000))).await;
            if let Some(command) = rotation::act(self.keys(), &name(self.index), &state).unwrap() {
                let proposal = self.clone().propose(command);
                self.world.spawn(Box::pin(async move { drop(proposal.await) }));
            }
            check_members_accept_each_other(&self.cluster);
        }
    }

    /// The command with `--force`: it leaves out the members that are not connected.
    pub(super) fn rotation_command(&self) -> Command {
        let present = (0..3).filter(|other| *other == self.index || self.member.is_linked_to(*other));
        AuthorityCommand::Rotate(present.map(name).collect())
            .toward(self.member.state().authority().generation + 1)
    }
}

/// Sometimes begins a rotation, forces one, or brings a member back.
pub(super) fn maybe_rotate(cluster: &Rc<Cluster>, node: usize) -> Result<(), String> {
    if let Some(own) = cluster
        .incarnation(node)
        .filter(|incarnation| !incarnation.world.is_paused() && cluster.random.below(3) == 0)
    {
        drop(own.member.propose(own.rotation_command()));
    }
    if cluster.random.coin() { rejoin(cluster) } else { Ok(()) }
}

/// Rotates once more, without faults.
pub(super) async fn rotate(cluster: &Rc<Cluster>) -> Result<(), String> {
    let before = authority(cluster).generation;
    for _ in 0..100 {
        if authority(cluster).generation > before {
            cluster.count_event("rotations finished");
            return Ok(());
        }
        let command = AuthorityCommand::Rotate((0..3).map(name).collect()).toward(before + 1);
        drop(cluster.incarnation(0).ok_or("the first node is down")?.member.propose(command));
        cluster.clock.sleep(micros(20_000)).await;
    }
    Err(format!("the rotation does not end: {:?}", authority(cluster)))
}

/// Once all machines run again, follows the manual until no rotation runs and every member is back.
pub(super) async fn complete(cluster: &Rc<Cluster>) -> Result<(), String> {
    for _ in 0..100 {
        cluster.clock.sleep(micros(20_000)).await;
        rejoin(cluster)?;
        let mut has_answers = true;
        for own in
            (0..2).filter(|node| !is_left_out(cluster, *node)).filter_map(|node| cluster.incarnation(node))
        {
            let is_waiting =
                authority(cluster).rotation.is_some() && (0..3).any(|member| is_left_out(cluster, member));
            // The empty command shows that no earlier one is still on its way.
            let command = if is_waiting { own.rotation_command() } else { Command::Batch(Vec::new()) };
            has_answers &= matches!(own.member.propose(command).await, Ok(Ok(_)));
        }
        if has_answers
            && authority(cluster).rotation.is_none()
            && !(0..3).any(|member| is_left_out(cluster, member))
        {
            return Ok(());
        }
    }
    Err(format!("the rotation does not end: {:?}", authority(cluster)))
}

fn rejoin(cluster: &Rc<Cluster>) -> Result<(), String> {
    let known = authority(cluster);
    for member in (0..3).filter(|member| known.rotation.is_none() && is_left_out(cluster, *member)) {
        cluster.count_event("members that rejoined");
        cluster.rooms[member].keys.present(known.generation);
        cluster.kill(member);
        cluster.start(member)?;
    }
    Ok(())
}

fn check_members_accept_each_other(cluster: &Cluster) {
    let members = authority(cluster)
        .rotation
        .map_or(vec![0, 1, 2], |rotation| rotation.members.keys().map(member_named).collect());
    let current = members.into_iter().filter(|member| !is_left_out(cluster, *member));
    let running = Vec::from_iter(current.filter_map(|member| cluster.incarnation(member)));
    for one in &running {
        for other in running.iter().filter(|other| !one.accepts(other)) {
            cluster.fail(format!(
                "{} refuses {} in {:?}",
                NAMES[one.index],
                NAMES[other.index],
                authority(cluster)
            ));
        }
    }
}

fn is_left_out(cluster: &Cluster, member: usize) -> bool {
    cluster.rooms[member].keys.own.get() < authority(cluster).generation
}

fn authority(cluster: &Cluster) -> AuthorityState {
    cluster.newest_state.borrow().authority().clone()
}
