//! Applies changes of the access rules to the sessions.
//!
//! Guarantees: an initiator that has lost access starts no further command. The drains of different changes do not wait
//! for each other.

use std::rc::Rc;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};

use super::Server;
use super::mailbox::Message;
use super::targets::Attachment;
use crate::data::access_follower::AccessChange;
use gemel_base::units::VolumeId;
use gemel_iscsi::connection::CloseReason;
use gemel_iscsi::sessions::ConnectionId;
use gemel_node::sessions::Validity;
use gemel_node::volume_access::VolumeAccess;
use gemel_scsi::task_set::Drain;

impl Server {
    /// Notifies the logical units and the hosts of a change, and starts to end what it forbids.
    pub(crate) fn enforce(self: &Rc<Self>, change: &AccessChange) {
        let volumes = &self.targets.volumes;
        let changed = change.volumes.iter().filter_map(|id| volumes.get(*id));
        changed.for_each(|volume| volumes.apply_access(volume.id, &volume.unit));
        self.drop_wrongly_admitted();
        if change.narrowed.is_empty() && change.targets.is_empty() {
            return;
        }
        for attachment in self.attachments.borrow().values() {
            if change.targets.contains(attachment.target.as_str()) {
                attachment.session.luns_changed();
                let target = self.targets.access.target_for(&attachment.initiator, &attachment.target);
                attachment.session.throttle().set_luns(&target.unwrap_or_default().luns);
            }
        }
        let mut drains = self.drop_stale_paths(|volume| change.narrowed.contains(&volume));
        // The initiator that asked for a copy may be among those that have lost access.
        let narrowed = Vec::from_iter(change.narrowed.iter().filter_map(|id| volumes.get(*id)));
        drains.extend(narrowed.iter().map(|volume| volume.unit.end_copies()));
        let may_be_writing = |attachment: &Attachment| {
            attachment.session.is_closed() && attachment.volume.is_none() && !change.narrowed.is_empty()
        };
        let ended =
            self.drop_sessions(|attachment| !self.targets.allows(attachment) || may_be_writing(attachment));
        // A session ends without waiting for its commands in doubt.
        let ended =
            ended.then(move |()| join_all(narrowed.iter().map(|volume| volume.unit.drain_doubts().wait())));
        let drained = futures::future::join(ended, join_all(drains.into_iter().map(Drain::wait)));
        let drained = drained.map(drop).boxed_local().shared();
        gemel_threads::spawn_local(drained.clone());
        let mut pending = self.revocations.borrow_mut();
        pending.retain(|earlier| earlier.peek().is_none());
        pending.push(drained);
    }

    /// A session outlasts the revocation of its secret, but not if it began later, on a node that had yet to learn of that.
    /// Such a node executes no commands, so there is nothing to drain.
    fn drop_wrongly_admitted(&self) {
        for id in self.wrongly_admitted() {
            self.send(id, Message::Drop(CloseReason::Dropped));
        }
    }

    /// Once the rules are current, the sessions that they allow are ordinary ones.
    pub(super) fn confirm_sessions(&self) {
        if !self.targets.access.may_be_outdated.get() {
            self.drop_wrongly_admitted();
            self.attachments.borrow().values().for_each(|attachment| attachment.is_provisional.set(false));
        }
    }

    fn wrongly_admitted(&self) -> Vec<ConnectionId> {
        let attachments = self.attachments.borrow();
        let provisional = attachments.iter().filter(|(_, attachment)| attachment.is_provisional.get());
        provisional
            .filter(|(id, attachment)| self.validity(**id, &attachment.initiator) == Validity::Refused)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Completes when the commands that the changes so far have forbidden can no longer take effect.
    pub(crate) fn revocations_drained(&self) -> LocalBoxFuture<'static, ()> {
        join_all(self.revocations.borrow().clone()).map(drop).boxed_local()
    }

    /// Ends the sessions of a volume that is to be deleted, and waits until they have drained.
    pub(crate) async fn end_sessions_of(&self, volume: VolumeId) {
        self.targets.access.set(volume, VolumeAccess::default());
        let drains = self.drop_stale_paths(|id| id == volume);
        self.drop_sessions(|attachment| attachment.volume == Some(volume)).await;
        join_all(drains.into_iter().map(Drain::wait)).await;
    }

    /// Ends the sessions of hosts that can fail over only after losing them, when this node can no longer serve those
    /// hosts.
    pub(super) fn end_stranded(&self) {
        let is_any =
            self.targets.volumes.all().iter().any(|volume| !volume.unit.stranded_registrants().is_empty());
        if is_any {
            drop(self.drop_sessions(|attachment| {
                let target = self.targets.find(&attachment.initiator, &attachment.target);
                target.is_some_and(|target| self.targets.is_stranded(&attachment.initiator, &target))
            }));
        }
    }

    /// Drops the selected sessions at once. The future completes when they have drained.
    pub(super) fn drop_sessions(
        &self,
        is_meant: impl Fn(&Attachment) -> bool,
    ) -> LocalBoxFuture<'static, ()> {
        let attachments = self.attachments.borrow();
        let meant: Vec<ConnectionId> =
            attachments.iter().filter(|(_, attachment)| is_meant(attachment)).map(|(id, _)| *id).collect();
        meant.iter().for_each(|id| self.send(*id, Message::Drop(CloseReason::Dropped)));
        let (attachments, connection_ended) = (self.attachments.clone(), self.connection_ended.clone());
        Box::pin(async move {
            for id in meant {
                while attachments.borrow().contains_key(&id) {
                    connection_ended.notified().await;
                }
            }
        })
    }

    fn drop_stale_paths(&self, is_affected: impl Fn(VolumeId) -> bool) -> Vec<Drain> {
        let attachments = self.attachments.borrow();
        let shared = attachments.values().filter(|attachment| attachment.volume.is_none());
        shared.flat_map(|attachment| attachment.session.drop_stale_paths(&is_affected)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::data::access::{Access, SharedTarget};
    use crate::data::disk_pool::DiskPool;
    use crate::data::driver;
    use crate::data::runtime::TokioRuntime;
    use crate::data::volumes::{Volumes, target_port};
    use gemel_base::buffer::BufferPool;
    use gemel_cluster::state::ControlState;
    use gemel_disk::{Engine, EnginePreference};
    use gemel_node::config::Config;
    use gemel_node::control_requests::ControlHandle;
    use gemel_node::engine::ChapRule;
    use gemel_node::state_directory::StateDirectory;
    use gemel_scsi::identity::{InitiatorPort, Nexus};

    fn with_server(test: impl FnOnce(&Rc<Server>)) {
        let folder = tempfile::tempdir().unwrap();
        let directory = Arc::new(StateDirectory::open(folder.path()).unwrap());
        let disks = [0, 1, 2].map(|number| folder.path().join(format!("disk-{number}")));
        for disk in &disks {
            std::fs::File::create(disk).unwrap().set_len(128 << 20).unwrap();
        }
        let text = format!(
            "node = 'a'\ncluster = 'demo'\nstate_dir = {:?}\n[pool]\ndisks = {disks:?}\n",
            folder.path()
        );
        let config = Config::parse("gemeld.toml".as_ref(), &text).unwrap();
        crate::data::format(&config, false).unwrap();
        let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&tokio, async {
            let (runtime, buffers, access) =
                (TokioRuntime::start(), BufferPool::new(0), Rc::new(Access::new(false, Default::default())));
            let target = SharedTarget { members: ["host".to_owned()].into(), ..SharedTarget::default() };
            access.targets.borrow_mut().insert("subsystem".to_owned(), target.into());
            let (events, ..) = gemel_node::event_log::open(directory, 10).unwrap();
            let engine = Engine::start(EnginePreference::Threads).unwrap();
            let (state, kick) = (ControlState::default(), driver::spawn(engine.clone(), Duration::ZERO));
            let opening = DiskPool::open_for(
                &state,
                (&engine, &kick),
                &config,
                runtime.clone(),
                buffers.clone(),
                &events,
            );
            let (pool, control) = (Rc::new(opening.await.unwrap()), ControlHandle::channel().0);
            let volumes = Volumes::new(pool, runtime.clone(), buffers.clone(), access.clone(), control, 80);
            let server = Server::new(&config, 1, volumes, access, runtime, buffers, events);
            test(&server);
        });
    }

    fn begin_session(server: &Server, number: u8) -> Rc<Attachment> {
        let initiator = InitiatorPort { name: "host".to_owned(), isid: [number; 6] };
        let (nexus, address) =
            (Nexus { initiator, target_port: target_port(1) }, SocketAddr::from(([127, 0, 0, 1], 1)));
        let attachment = Rc::new(server.targets.attach(("host", "subsystem"), nexus, address).unwrap());
        server.session_began(ConnectionId(number.into()), (address, address), &attachment);
        attachment
    }

    /// A reset closes the session of an NVMe controller, and not its connection. The session then has no path that a denial
    /// could drain, although its writes may still be running (I16).
    #[test]
    fn a_denial_waits_for_a_controller_that_was_reset() {
        with_server(|server| {
            let attachment = begin_session(server, 0);
            let denial = AccessChange { narrowed: [VolumeId(1)].into(), ..AccessChange::default() };
            let is_confirmed = || server.revocations_drained().now_or_never().is_some();

            server.enforce(&denial);
            assert!(is_confirmed(), "a live session that does not use the volume delays nothing");
            drop(attachment.session.close());
            server.enforce(&denial);
            assert!(!is_confirmed());
            server.ended(ConnectionId(0), true);
            assert!(is_confirmed());
        });
    }

    #[test]
    fn a_session_that_outdated_rules_have_admitted_ends_if_its_secret_was_revoked() {
        with_server(|server| {
            let access = &server.targets.access;
            begin_session(server, 0);
            access.may_be_outdated.set(true);
            begin_session(server, 1);
            access.may_be_outdated.set(false);
            server.confirm_sessions();
            access.may_be_outdated.set(true);
            begin_session(server, 2);
            assert!(server.wrongly_admitted().is_empty());
            access.may_be_outdated.set(false);
            access.set_chap(vec![ChapRule { initiator: "host".to_owned(), secrets: None }]);
            assert_eq!(server.wrongly_admitted(), [ConnectionId(2)]);
        });
    }
}
